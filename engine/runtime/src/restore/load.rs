//! Loads a stored core's state outside a running job.

use std::collections::BTreeMap;
use std::path::PathBuf;

use tiderace_storage::{Shard, read_checkpoint};

use super::{Scratch, StoredCheckpoint};
use crate::checkpoint::core_state::CoreState;
use crate::checkpoint::{Catalog, CoreNote, NodeState, restore_tables, tables_failed};
use crate::connect::Position;
use crate::control::at_node;
use crate::cores::make_operators;
use crate::error::Result;
use crate::exchange::scatter::VnodeMap;
use crate::graph::{Graph, Role};
use crate::ids::{CoreId, NodeId};
use crate::operators::Operator;
use crate::options::RunOptions;
use crate::spill::BUDGET_BYTES_MIN;
use crate::state::TableIds;

/// Names the spill folder of a stored core, apart from those of the job's cores.
pub(super) const STORED_FOLDER: CoreId = CoreId(u16::MAX);

/// A node of a stored checkpoint on one core.
#[non_exhaustive]
pub struct StoredNode<'a> {
    /// The core.
    pub core: usize,
    /// The node's index in the graph.
    pub node: usize,
    /// The number of records in its tables.
    pub records: u64,
    /// The memory that its tables take.
    pub bytes: u64,
    /// The watermark of its last mark, µs.
    pub watermark_us: Option<i64>,
    /// A source's position.
    pub position: &'a Position,
    /// An operator, restored and opened, and the shard with its tables.
    pub operator: Option<(&'a mut dyn Operator, &'a mut Shard)>,
}

impl std::fmt::Debug for StoredNode<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StoredNode").field("core", &self.core).field("node", &self.node).finish_non_exhaustive()
    }
}

/// A core's state, numbered for a graph.
pub(super) struct CoreImage {
    pub id: CoreId,
    pub state: CoreState,
    /// In the order of the graph.
    pub nodes: Vec<NodeState>,
    pub catalog: Catalog,
    pub owners: VnodeMap,
}

impl CoreImage {
    /// Loads a core of `stored`. `graph` is the plan that wrote it, and the core gets one of `shares` parts of the memory.
    pub fn load(stored: &StoredCheckpoint, core: usize, graph: &Graph, scratch: &Scratch, shares: usize) -> Result<Self> {
        let note = stored.note(core)?;
        let owners = VnodeMap::new(stored.checkpoint().owners.clone(), stored.shape().cores).by_prefix(note.routes_by_prefix);
        let (folder, version) = stored.tables_of(core);
        Self::load_from(folder, version, CoreId(core as u16), note, owners, graph, open_state(scratch, shares, STORED_FOLDER)?)
    }

    /// Loads the tables of a `version` in `folder` into an empty `state`.
    pub fn load_from(
        folder: PathBuf,
        version: u64,
        id: CoreId,
        mut note: CoreNote,
        owners: VnodeMap,
        graph: &Graph,
        mut state: CoreState,
    ) -> Result<Self> {
        let (mut checkpoints, tables) = read_checkpoint(&folder, version).map_err(|error| tables_failed(&folder, &error))?;
        restore_tables(&folder, &mut checkpoints, &tables, &mut note, &mut state.shard)?;
        let (_, catalog) = make_operators(graph, id)?;
        let nodes = catalog.restore(graph, states(note), &mut state.shard)?;
        Ok(Self { id, state, nodes, catalog, owners })
    }

    /// The state's part of a checkpoint, other than its tables.
    pub fn note(&self) -> CoreNote {
        let nodes = self
            .nodes
            .iter()
            .enumerate()
            .map(|(at, state)| state.note(self.catalog.entry(at).map(|entry| entry.stored(&self.state.shard))));
        CoreNote { records: self.state.shard.records(), nodes: nodes.collect(), routes_by_prefix: true }
    }

    /// A new instance of a node's operator that knows its core; `None` if the node is no operator.
    pub fn placed(&self, graph: &Graph, at: usize) -> Result<Option<Box<dyn Operator>>> {
        let Role::Operator(factory) = &graph.nodes[at].role else { return Ok(None) };
        let mut operator = factory(self.id).map_err(|failure| at_node(failure, "operator", &graph.nodes[at].name))?;
        operator.place(&|hash| self.owners.owner(hash) == self.id);
        Ok(Some(operator))
    }

    /// Like [`Self::placed`], and restored and opened as in a running job.
    pub fn opened(&mut self, graph: &Graph, at: usize) -> Result<Option<Box<dyn Operator>>> {
        let Some(mut operator) = self.placed(graph, at)? else { return Ok(None) };
        let saved = &self.nodes[at].numbers;
        let restored = if saved.is_empty() { Ok(()) } else { operator.restore(saved) };
        let opened = restored.and_then(|()| operator.open(&mut self.state.shard));
        opened.map_err(|failure| at_node(failure, "operator", &graph.nodes[at].name))?;
        Ok(Some(operator))
    }
}

impl StoredCheckpoint {
    /// The positions on the first core, which reads the logs of databases, by the names of their nodes.
    #[doc(hidden)]
    pub fn first_positions(&self) -> Result<BTreeMap<String, Position>> {
        Ok(states(self.note(0)?).into_iter().map(|state| (state.name, state.position)).collect())
    }

    /// Loads one core after the other, and calls `visit` for each node of `graph`, the plan that wrote the checkpoint.
    pub fn visit(&self, graph: &Graph, scratch: &Scratch, visit: &mut dyn FnMut(StoredNode<'_>) -> Result<()>) -> Result<()> {
        for core in 0..self.shape().cores {
            let mut image = CoreImage::load(self, core, graph, scratch, 1)?;
            for node in 0..graph.nodes.len() {
                let shard = &image.state.shard;
                let own = shard.table_bytes().filter(|(table, _)| TableIds::node_of(*table) == NodeId(node as u32));
                let sum = |(records, bytes), (table, held)| (records + shard.table_records(table), bytes + held as u64);
                let (records, bytes) = own.fold((0, 0), sum);
                let mut operator = image.opened(graph, node)?;
                let NodeState { watermark_us, position, .. } = &image.nodes[node];
                let operator = operator.as_mut().map(|operator| (&mut **operator as &mut dyn Operator, &mut image.state.shard));
                visit(StoredNode { core, node, records, bytes, watermark_us: *watermark_us, position, operator })?;
            }
        }

        Ok(())
    }
}

/// An empty shard with one of `shares` parts of the memory.
pub(super) fn open_state(scratch: &Scratch, shares: usize, folder: CoreId) -> Result<CoreState> {
    let memory_bytes = (scratch.memory_bytes / shares).max(BUDGET_BYTES_MIN);
    CoreState::open(&RunOptions { memory_bytes, state_directory: scratch.directory.clone(), ..RunOptions::default() }, folder)
}

pub(super) fn states(note: CoreNote) -> Vec<NodeState> {
    note.nodes.into_iter().map(NodeState::from).collect()
}
