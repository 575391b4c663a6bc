//! The planner's decision on how a job's state gets from its stored plan to a new one.

use std::collections::{BTreeMap, BTreeSet};

use crate::graph::{Graph, Role, Route};
use crate::state::InputEdit;

/// How the nodes of a new plan relate to those of the stored one.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Migration {
    /// The planner's description of the new job, as JSON. It is stored with the job's checkpoints.
    pub record: String,
    /// For each node of the new plan.
    pub nodes: Vec<Origin>,
    /// Rows that nodes get before any live row.
    pub backfills: Vec<Backfill>,
    /// The sink tables that get all their rows again, and whose next commit deletes all others.
    pub replaced: Vec<String>,
    /// The sink tables whose unpublished output is dropped, as it is part of a load that will not end, or the target refuses it.
    #[doc(hidden)]
    pub discarded: Vec<String>,
    /// By sink table; see [`JobRun::with_query_hash`](crate::connect::JobRun::with_query_hash).
    #[doc(hidden)]
    pub query_hashes: BTreeMap<String, u64>,
    /// The nodes that run in the side job of a replay.
    #[doc(hidden)]
    pub side_nodes: BTreeSet<usize>,
    /// The tables among them, which are read again.
    #[doc(hidden)]
    pub side_sources: Vec<usize>,
    /// The stored job's plan. Needed whenever state is rewritten.
    pub old: Option<Graph>,
    /// The time since the checkpoint doesn't count towards times to live.
    pub skips_downtime: bool,
}

/// Where a node's state comes from. Nodes of the stored plan are named by their index.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Origin {
    /// It starts without state.
    Empty,
    /// It takes the records of this node as they are.
    Kept(usize),
    /// It converts the records of this node.
    Converted(usize, InputEdit),
    /// It takes the records that it has made in the side job.
    #[doc(hidden)]
    Replayed,
}

/// Rows that are made from state, for input `input` of the new node `node`.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Backfill {
    /// The current rows of the nearest stateful nodes upstream, passed through the stateless ones in between.
    Insert {
        /// The reader.
        node: usize,
        /// Its input.
        input: usize,
    },
    /// The current rows of a stateful node of the stored plan.
    Copy {
        /// The reader.
        node: usize,
        /// Its input.
        input: usize,
        /// The stored node.
        from: usize,
        /// Its column for each column of the input.
        columns: Vec<Option<usize>>,
    },
    /// The rows that the stored plan had sent there, negated.
    Retract {
        /// The reader.
        node: usize,
        /// Its input.
        input: usize,
        /// A stateful node of the stored plan, and the stateless ones that followed it.
        path: Vec<usize>,
        /// The old column for each column of the input, `None` for NULL; empty if they are the same.
        columns: Vec<Option<usize>>,
        /// How the input is partitioned.
        route: Route,
    },
    /// Like `Insert`, but some nodes upstream have their rows listed by another.
    #[doc(hidden)]
    Listed {
        /// The reader.
        node: usize,
        /// Its input.
        input: usize,
        /// For each such node, the view or the stored table that has its rows.
        listers: BTreeMap<usize, usize>,
    },
    /// The rows that have reached a sink's only input in the side job.
    #[doc(hidden)]
    Replayed {
        /// The sink.
        node: usize,
        /// How the input is partitioned.
        route: Route,
    },
}

impl Migration {
    /// A migration without backfills.
    #[must_use]
    pub fn new(record: String, nodes: Vec<Origin>) -> Self {
        Self {
            record,
            nodes,
            backfills: Vec::new(),
            replaced: Vec::new(),
            discarded: Vec::new(),
            query_hashes: BTreeMap::new(),
            side_nodes: BTreeSet::new(),
            side_sources: Vec::new(),
            old: None,
            skips_downtime: false,
        }
    }

    /// Whether it converts records. That may still be refused because of what they are.
    #[must_use]
    pub fn converts(&self) -> bool {
        self.nodes.iter().any(|origin| matches!(origin, Origin::Converted(..)))
    }

    /// Whether it needs a side job.
    #[doc(hidden)]
    #[must_use]
    pub fn replays(&self) -> bool {
        !self.side_nodes.is_empty()
    }

    /// Whether there may be rows to process although the stored job had read all its input.
    pub(super) fn has_new_work(&self, graph: &Graph) -> bool {
        let is_new_source =
            |(origin, node): (&Origin, &crate::graph::NodeSpec)| matches!((origin, &node.role), (Origin::Empty, Role::Source(_)));
        !self.backfills.is_empty() || self.replays() || self.nodes.iter().zip(&graph.nodes).any(is_new_source)
    }
}

impl Origin {
    pub(super) fn old(&self) -> Option<usize> {
        match self {
            Self::Empty | Self::Replayed => None,
            Self::Kept(old) | Self::Converted(old, _) => Some(*old),
        }
    }
}

impl Backfill {
    /// The node of the stored plan whose rows it reads.
    pub(super) fn stored_source(&self) -> Option<usize> {
        match self {
            Self::Insert { .. } | Self::Listed { .. } | Self::Replayed { .. } => None,
            Self::Copy { from, .. } => Some(*from),
            Self::Retract { path, .. } => path.first().copied(),
        }
    }

    /// The node and its input.
    pub(super) fn target(&self) -> (usize, usize) {
        match self {
            Self::Insert { node, input }
            | Self::Listed { node, input, .. }
            | Self::Copy { node, input, .. }
            | Self::Retract { node, input, .. } => (*node, *input),
            Self::Replayed { node, .. } => (*node, 0),
        }
    }
}
