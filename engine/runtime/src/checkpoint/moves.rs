//! Which records of the stored cores each core of a rescaled job starts with.

use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use tiderace_storage::{TableId, vnode_of};

use super::{NodeNote, Start};
use crate::graph::{Graph, Route};
use crate::ids::CoreId;
use crate::state::{TableIds, TableKind, TableSpec, Timers, hash_of_prefix};

/// The number of *prefixes*: the top 16 bits of a hash, which all records of a key share.
pub(crate) const PREFIXES: usize = 1 << 16;

/// What the cores of one volume keep and import.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Moves {
    /// For each node of the run, its index in the stored plan.
    pub origins: Vec<Option<usize>>,
    /// By stored core that something is imported from: the numbers and tables of each node of the run.
    pub sources: BTreeMap<usize, Vec<NodeNote>>,
    pub cores: BTreeMap<u16, CoreMoves>,
}

/// What one core keeps and imports.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct CoreMoves {
    /// What it loads from its own folder, on which its checkpoints then build. Only whole vnodes are kept.
    pub kept: Option<Share>,
    pub imports: Vec<Share>,
}

/// A part of a stored core's records.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Share {
    pub worker: usize,
    pub core: usize,
    /// The version of its tables; 0 for the newest, whichever that is.
    pub version: u64,
    pub prefixes: Vec<RangeInclusive<u16>>,
    /// The nodes whose tables it has, by their indexes in the stored plan.
    pub nodes: Vec<usize>,
    /// Their ordered tables whose keys don't begin with a prefix.
    pub layouts: Vec<(Range<u64>, Layout)>,
}

/// Where the records of an ordered table have their prefix.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Layout {
    /// After the time.
    Timers,
    /// They have none, and every share needs all of them.
    Shared,
    /// Only their operator can tell. They are never kept, and every import has all of them for it to choose from.
    Opaque,
}

impl Layout {
    pub(super) fn of(table: &TableSpec) -> Option<Self> {
        match table.kind {
            TableKind::Timers => Some(Self::Timers),
            TableKind::Local => Some(if table.is_shared { Self::Shared } else { Self::Opaque }),
            _ => None,
        }
    }
}

impl Moves {
    /// The folder for a core's import with this index.
    pub(crate) fn folder(volume: &Path, core: CoreId, index: usize) -> PathBuf {
        Start::folder(volume).join(format!("import-{core}-{index}"))
    }

    /// Whether `core` can never use a key of a vnode that it doesn't keep in this stored table, so that such records may be freed
    /// later. That holds if rows reach the table's node by key, the table isn't the core's own, and nothing is imported into it.
    pub(crate) fn is_done_with_others(&self, graph: &Graph, core: CoreId, table: TableId) -> bool {
        let Some(CoreMoves { kept: Some(kept), imports }) = self.cores.get(&core.0) else { return false };
        let stored = TableIds::node_of(table).0 as usize;
        let node = self.origins.iter().position(|origin| *origin == Some(stored)).and_then(|at| graph.nodes.get(at));

        node.is_some_and(|node| node.inputs.iter().all(|input| matches!(input.route, Route::Hash(_))))
            && kept.layouts.iter().all(|(ids, _)| !ids.contains(&table.0))
            && imports.iter().all(|share| share.prefixes.is_empty() || !share.nodes.contains(&stored))
    }

    /// Each import of the volume, with its folder.
    pub(crate) fn imports(&self, volume: &Path) -> impl Iterator<Item = (&Share, PathBuf)> {
        self.cores.iter().flat_map(move |(core, moves)| {
            moves.imports.iter().enumerate().map(move |(index, share)| (share, Self::folder(volume, CoreId(*core), index)))
        })
    }
}

/// A set of prefixes.
#[derive(Clone, Debug)]
pub(crate) struct PrefixSet(Vec<bool>);

impl PrefixSet {
    pub(crate) fn of<'a>(shares: impl IntoIterator<Item = &'a Share>) -> Self {
        let mut set = vec![false; PREFIXES];
        for range in shares.into_iter().flat_map(|share| &share.prefixes).filter(|range| !range.is_empty()) {
            set[usize::from(*range.start())..=usize::from(*range.end())].fill(true);
        }
        Self(set)
    }

    pub(crate) fn contains(&self, hash: u64) -> bool {
        self.0[(hash >> 48) as usize]
    }
}

impl Share {
    pub(crate) fn of_newest(&self) -> Self {
        Self { version: 0, ..self.clone() }
    }

    /// Whether any of its hashes is in a vnode of the stored core's checkpoints, which have `count`.
    pub(crate) fn has_vnode(&self, vnode: u32, count: u32) -> bool {
        self.prefixes.iter().any(|range| {
            let first = u64::from(*range.start()) << 48;
            let last = u64::from(*range.end()) << 48 | u64::MAX >> 16;
            (vnode_of(first, count)..=vnode_of(last, count)).contains(&vnode)
        })
    }

    /// Tells whether it has a record, given its table, its hash unless that is ordered, and its key.
    pub(crate) fn filter(&self, has_opaque: bool) -> impl FnMut(TableId, Option<u64>, &[u8]) -> bool {
        let prefixes = PrefixSet::of([self]);
        let mut last = None::<(TableId, bool, Option<Layout>)>;

        move |table, hash, key| {
            last.take_if(|(known, ..)| *known != table);
            let (_, has_node, layout) = *last.get_or_insert_with(|| {
                let layout = self.layouts.iter().find(|(ids, _)| ids.contains(&table.0)).map(|(_, layout)| *layout);
                (table, self.nodes.contains(&(TableIds::node_of(table).0 as usize)), layout)
            });

            // A key that is too short goes with prefix 0, so that one core reports it.
            let has = |hash: Option<u64>| prefixes.contains(hash.unwrap_or(0));
            has_node
                && match (hash, layout) {
                    (Some(_), _) => has(hash),
                    (None, None) => has(hash_of_prefix(key)),
                    (None, Some(Layout::Timers)) => has(Timers::hash_of(key)),
                    (None, Some(Layout::Shared)) => true,
                    (None, Some(Layout::Opaque)) => has_opaque,
                }
        }
    }
}
