//! The dataflow as the runtime sees it: nodes and edges, the same on every core. Built by the planner; knows no SQL.

use std::fmt;
use std::sync::Arc;

use arrow::datatypes::SchemaRef;
pub use tiderace_base::route::Route;

use crate::connect::{ChangelogMode, LinkedSource, Ring, SinkRef, SourceRef};
use crate::error::{Code, Diagnostic, Result};
use crate::ids::{CoreId, NodeId};
use crate::operators::chain::FusedChain;
use crate::operators::{Operator, Port, RowPolicy};
use crate::time::WatermarkSpec;

/// A planned dataflow. `nodes[i].id == NodeId(i)`; inputs come before the nodes that read them.
#[derive(Debug, Clone, Default)]
pub struct Graph {
    /// The nodes.
    pub nodes: Vec<NodeSpec>,
}

impl Graph {
    /// The sources, with their nodes' names.
    pub fn sources(&self) -> impl Iterator<Item = (&str, &SourceRef)> {
        self.nodes.iter().filter_map(|node| match &node.role {
            Role::Source(spec) => Some((node.name.as_str(), &spec.source)),
            _ => None,
        })
    }

    /// The sinks, each once however many statements write to it, with the name of its first node.
    #[must_use]
    pub fn sinks(&self) -> Vec<(&str, &SinkRef)> {
        let mut sinks = Vec::<(&str, &SinkRef)>::new();
        let mut seen = std::collections::BTreeSet::new();
        for node in &self.nodes {
            if let Role::Sink(spec) = &node.role
                && seen.insert(Arc::as_ptr(&spec.sink).addr())
            {
                sinks.push((&node.name, &spec.sink));
            }
        }

        sinks
    }

    /// The name of the source at the start of a node's first inputs.
    pub(crate) fn first_source<'a>(&'a self, node: &'a NodeSpec) -> Option<&'a str> {
        let first_input = |node: &&NodeSpec| node.inputs.first().map(|input| &self.nodes[input.from.0 as usize]);
        let first = std::iter::successors(Some(node), first_input).last()?;
        matches!(first.role, Role::Source(_)).then_some(first.name.as_str())
    }

    /// Lets the sources find each other ([`crate::connect::LinkedSource::link`]); returns their warnings.
    #[must_use]
    pub fn link_sources(&self) -> Vec<Diagnostic> {
        let sources: Vec<_> = self.sources().map(|(_, source)| &**source).collect();
        let sinks: Vec<_> = self.sinks().into_iter().map(|(name, _)| name.split('#').next().unwrap_or(name)).collect();
        let linked = self.sources().filter_map(|(_, source)| source.capabilities().linked);
        linked.flat_map(|source| source.link(&sources, &sinks)).collect()
    }

    /// The indexes of the source nodes of each [lockstep group](crate::connect::LinkedSource::lockstep_group).
    pub(crate) fn lockstep_groups(&self) -> Vec<Vec<usize>> {
        let mut groups = std::collections::BTreeMap::<usize, Vec<usize>>::new();
        for (at, node) in self.nodes.iter().enumerate() {
            if let Role::Source(spec) = &node.role
                && let Some(group) = spec.source.capabilities().linked.and_then(LinkedSource::lockstep_group)
            {
                groups.entry(group).or_default().push(at);
            }
        }

        groups.into_values().collect()
    }

    /// Refuses a job with a source or sink that cannot run on several workers.
    pub fn check_workers(&self) -> Result<()> {
        let source = self.sources().find(|(_, source)| !source.capabilities().supports_workers);
        let sink = self.sinks().into_iter().find(|(_, sink)| !sink.capabilities().supports_workers);
        match source.map(|(name, _)| ("source", name)).or(sink.map(|(name, _)| ("sink", name))) {
            None => Ok(()),
            Some((kind, name)) => {
                Err(Diagnostic::new(Code::NeedsOneWorker, format!("{kind} `{name}` cannot run on several workers"))
                    .hint("run the job on one worker with more cores, or use another connector or other options for this table"))
            }
        }
    }

    /// Refuses a job that would never publish its rows without checkpoints.
    pub(crate) fn check_without_checkpoints(&self) -> Result<()> {
        let sink = self.sinks().into_iter().find(|(_, sink)| sink.capabilities().commits_globally);
        let source = self.sources().find(|(_, source)| !source.capabilities().is_bounded);
        let Some(((sink, _), (source, _))) = sink.zip(source) else { return Ok(()) };
        let message = format!("sink `{sink}` would never commit: the job has no checkpoints, and source `{source}` does not end");
        Err(Diagnostic::new(Code::CheckpointUnsupported, message).hint("add SET 'checkpoint.directory' = 'checkpoints';"))
    }

    /// Routes all rows of sinks that need one publisher to core 0.
    pub(crate) fn route_for_workers(&mut self, has_checkpoints: bool) {
        let has_transactions = self.sources().any(|(_, source)| source.capabilities().has_transactions);
        for node in &mut self.nodes {
            let Role::Sink(SinkSpec { sink, .. }) = &node.role else { continue };
            let sink = sink.capabilities();
            // Only a checkpoint brings the pieces of several workers together.
            let commits_alone = if sink.commits_globally { !has_checkpoints } else { has_transactions && sink.may_hold_back };
            if commits_alone || sink.needs_one_publisher {
                for input in &mut node.inputs {
                    input.route = Route::Single;
                }
            }
        }
    }

    /// How many sources and sinks have dedicated threads.
    pub(crate) fn io_tables(&self) -> usize {
        let of_sinks = self.sinks().into_iter().map(|(_, sink)| sink.capabilities().ring);
        self.sources().map(|(_, source)| source.capabilities().ring).chain(of_sinks).filter(|ring| *ring == Ring::Io).count()
    }

    /// Whether nobody uses the output any more ([`crate::connect::PlannedSink::is_abandoned`]), so that the job can stop. A node whose
    /// rows can be queried, such as a materialized view, is always in use.
    #[must_use]
    pub fn is_abandoned(&self) -> bool {
        let mut is_read = vec![false; self.nodes.len()];
        for input in self.nodes.iter().flat_map(|node| &node.inputs) {
            is_read[input.from.0 as usize] = true;
        }
        let mut ends = self.nodes.iter().zip(is_read).filter(|(_, is_read)| !is_read).map(|(node, _)| node).peekable();
        ends.peek().is_some() && ends.all(|node| matches!(&node.role, Role::Sink(spec) if spec.sink.planned().is_abandoned()))
    }
}

/// One node.
#[derive(Debug, Clone)]
pub struct NodeSpec {
    /// Its index in [`Graph::nodes`].
    pub id: NodeId,
    /// Unique, readable: `orders`, `GroupAggregate#3`. In metrics and messages.
    pub name: String,
    /// What it does.
    pub role: Role,
    /// The incoming edges; input `i` is port `i` of `Operator::on_delta`. Sources have none.
    pub inputs: Vec<Input>,
    /// How rows that fail here are handled.
    pub policy: RowPolicy,
    /// The columns of its main output.
    pub schema: SchemaRef,
}

/// An edge, seen from its reader.
#[derive(Debug, Clone)]
pub struct Input {
    /// The node that writes.
    pub from: NodeId,
    /// Which of its outputs.
    pub port: Port,
    /// Which core gets a row.
    pub route: Route,
}

/// Creates a core's instance of an operator.
pub type OperatorFactory = Arc<dyn Fn(CoreId) -> Result<Box<dyn Operator>> + Send + Sync>;

/// What a node does.
#[derive(Clone)]
pub enum Role {
    /// Reads from an external system; computed columns, watermark and `on_error` belong to it.
    Source(SourceSpec),
    /// An intermediate operator.
    Operator(OperatorFactory),
    /// Passes all inputs on: UNION ALL.
    Union,
    /// Writes to an external system.
    Sink(SinkSpec),
}

/// A source node.
#[derive(Clone, Debug)]
pub struct SourceSpec {
    /// The connector.
    pub source: SourceRef,
    /// Computed columns: from the source's schema to the table's. `None`: the same columns.
    pub chain: Option<FusedChain>,
    /// The watermark, over the chain's output; `None`: there is none, and it stays at [`crate::operators::Watermark::MIN`] until the end.
    pub watermark: Option<WatermarkSpec>,
}

/// A sink node.
#[derive(Clone, Debug)]
pub struct SinkSpec {
    /// The connector.
    pub sink: SinkRef,
    /// Which kinds of change it gets; the sink stage nets each epoch accordingly.
    pub mode: ChangelogMode,
    /// The columns by which changes of an epoch are paired into updates; empty: by the whole row.
    pub key: Vec<usize>,
}

impl fmt::Debug for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Source(spec) => spec.fmt(f),
            Self::Operator(_) => f.write_str("Operator"),
            Self::Union => f.write_str("Union"),
            Self::Sink(spec) => spec.fmt(f),
        }
    }
}
