//! Moves the state of the stored cores to the cores of the next run, one node at a time.

use std::ops::Range;
use std::path::{Path, PathBuf};

use tiderace_protocol::CorePart;
use tiderace_storage::{Shard, TableId};

use super::backfill::BackfillWriter;
use super::load::{CoreImage, STORED_FOLDER, open_state};
use super::replay::Replayed;
use super::{Backfill, Migration, Origin, StoredCheckpoint, Target};
use crate::checkpoint::core_state::CoreState;
use crate::checkpoint::{NodeState, staged};
use crate::control::at_node;
use crate::cores::{make_operators, source};
use crate::error::{Diagnostic, Result};
use crate::exchange::scatter::VnodeMap;
use crate::graph::{Graph, NodeSpec, Role, Route};
use crate::ids::{CoreId, NodeId};
use crate::operators::SLICE_ROWS;
use crate::state::{Redistribution, StatePart, TableIds, copy_table};

/// Names the spill folder of the node that is being moved.
const TRANSIT_FOLDER: CoreId = CoreId(u16::MAX - 1);

/// The state of the new cores, while the stored ones are added.
pub(super) struct Transfer<'a> {
    stored: &'a StoredCheckpoint,
    old: &'a Graph,
    graph: &'a Graph,
    migration: &'a Migration,
    target: &'a Target,
    /// The memory is shared by the own new cores, all other new ones together, one stored core and the node in transit.
    shares: usize,
    pub cores: Vec<CoreImage>,
    pub backfills: BackfillWriter<'a>,
}

/// The states of a stored core's nodes, and whether it keeps its keys as nothing about their routing changes.
pub(super) type StoredStates = (Vec<NodeState>, bool);

impl<'a> Transfer<'a> {
    /// Only the `own` cores stay here. The others get their part in files.
    pub fn new(
        stored: &'a StoredCheckpoint,
        old: &'a Graph,
        graph: &'a Graph,
        migration: &'a Migration,
        target: &'a Target,
        owners: &[u16],
        own: Range<usize>,
    ) -> Result<Self> {
        let others = target.shape.cores - own.len();
        let shares = own.len() + others.min(1) + 2;
        let owners = VnodeMap::new(owners.to_vec(), target.shape.cores);
        let empty = |core: usize| {
            let id = CoreId(core as u16);
            let nodes = graph.nodes.iter().map(|node| NodeState { name: node.name.clone(), ..NodeState::default() }).collect();
            let shares = if own.contains(&core) { shares } else { shares * others };
            let state = open_state(&target.scratch, shares, id)?;
            let (_, catalog) = make_operators(graph, id)?;
            Ok(CoreImage { id, state, nodes, catalog, owners: owners.clone() })
        };

        let cores = (0..target.shape.cores).map(empty).collect::<Result<_>>()?;
        Ok(Self { stored, old, graph, migration, target, shares, cores, backfills: BackfillWriter::new(target, owners) })
    }

    /// Adds the tables and numbers of a stored core. Call it in ascending order.
    pub fn add_core(&mut self, core: usize) -> Result<StoredStates> {
        let graph = self.graph;
        let migration = self.migration;
        let mut from = CoreImage::load(self.stored, core, self.old, &self.target.scratch, self.shares)?;

        // First, as a node's tables are dropped once they are moved.
        for source in migration.backfills.iter().filter_map(Backfill::stored_source) {
            self.backfills.gather_sources(&mut from, self.old, source)?;
        }

        let stays = self.cores.get(core).is_some_and(|new| new.owners.routes_like(&from.owners));
        let mut transit = open_state(&self.target.scratch, self.shares, TRANSIT_FOLDER)?;
        for (at, origin) in migration.nodes.iter().enumerate() {
            let (Some(old), Role::Operator(_)) = (origin.old(), &graph.nodes[at].role) else { continue };
            let moved = self.move_operator(&mut from, &mut transit, at, origin, stays);
            moved.map_err(|failure| at_node(failure, "operator", &graph.nodes[at].name))?;
            if !self.is_needed_after(old, at) {
                drop_tables(&mut from.state.shard, old);
            }
        }

        // Last, as opening an operator may change its tables.
        for backfill in &migration.backfills {
            self.backfills.add_stored_rows(backfill, &mut from, self.old, graph)?;
        }

        Ok((from.nodes, stays))
    }

    /// Adds the state that a side job has made, and the rows that it has for sinks. Sets the watermarks of its nodes in `nodes`,
    /// which has the states of all new cores.
    pub fn add_replayed(&mut self, replayed: &Replayed, nodes: &mut [Vec<NodeState>]) -> Result<()> {
        let graph = self.graph;
        let migration = self.migration;
        let is_replayed = |at: &usize| matches!(migration.nodes[*at], Origin::Replayed);

        for core in 0..replayed.checkpoint.shape().cores {
            let mut from = CoreImage::load(&replayed.checkpoint, core, &replayed.graph, &self.target.scratch, self.shares)?;
            let stays = self.cores[core].owners.routes_like(&from.owners);
            let mut transit = open_state(&self.target.scratch, self.shares, TRANSIT_FOLDER)?;
            for at in (0..graph.nodes.len()).filter(is_replayed) {
                // All cores of a side job end at the same watermark.
                nodes[core][at].watermark_us = from.nodes[at].watermark_us;
                if matches!(graph.nodes[at].role, Role::Operator(_)) {
                    let moved = self.move_operator(&mut from, &mut transit, at, &Origin::Kept(at), stays);
                    moved.map_err(|failure| at_node(failure, "operator", &graph.nodes[at].name))?;
                    drop_tables(&mut from.state.shard, at);
                }
            }

            for backfill in &migration.backfills {
                self.backfills.add_replayed_rows(backfill, replayed, core)?;
            }
        }

        Ok(())
    }

    /// Adds what another worker has made of its stored cores for the new core at `index`, and written to `folder` as `version`.
    pub fn add_part(&mut self, index: usize, folder: &Path, version: u64) -> Result<()> {
        let graph = self.graph;
        let core = &mut self.cores[index];
        let state = open_state(&self.target.scratch, self.shares, STORED_FOLDER)?;
        let note = staged::read_note(folder, core.id, version)?;
        let tables = folder.join(format!("core-{}", core.id));
        let mut part = CoreImage::load_from(tables, version, core.id, note, core.owners.clone(), graph, state)?;
        let with_tables = Vec::from_iter(part.state.shard.table_bytes().map(|(table, _)| TableIds::node_of(table).0 as usize));
        for at in 0..graph.nodes.len() {
            let has_state = with_tables.contains(&at) || !part.nodes[at].numbers.is_empty();
            let Some(mut operator) = has_state.then(|| core.placed(graph, at)).transpose()?.flatten() else { continue };
            let parts = vec![StatePart::new(&mut core.state.shard, &mut core.nodes[at].numbers)];
            let from = StatePart::new(&mut part.state.shard, &mut part.nodes[at].numbers);
            let moved = operator.redistribute(from, &mut Redistribution::new(parts, core.id, &|_| 0));
            moved.map_err(|failure| at_node(failure, "operator", &graph.nodes[at].name))?;
            drop_tables(&mut part.state.shard, at);
        }

        self.backfills.append(folder, usize::from(core.id.0), &self.migration.backfills)
    }

    /// Whether a stored node's tables are read again after those of the new node `at` are made.
    fn is_needed_after(&self, old: usize, at: usize) -> bool {
        self.migration.nodes[at + 1..].iter().any(|later| later.old() == Some(old))
            || self.migration.backfills.iter().any(|backfill| backfill.stored_source() == Some(old))
    }

    fn move_operator(
        &mut self,
        from: &mut CoreImage,
        transit: &mut CoreState,
        at: usize,
        origin: &Origin,
        stays: bool,
    ) -> Result<()> {
        let not_operator = || Diagnostic::internal("an operator is paired with another kind of node");
        let mut operator = from.placed(self.graph, at)?.ok_or_else(not_operator)?;
        let mut saved = Vec::new();
        match origin {
            Origin::Empty | Origin::Replayed => return Ok(()),
            Origin::Kept(old) => {
                let state = from.nodes[*old].with_entry(from.catalog.entry(*old));
                let moves = self.cores[0].catalog.moves(&state, *old, at, &from.state.shard)?;
                let to = if stays { &mut self.cores[usize::from(from.id.0)].state.shard } else { &mut transit.shard };
                for (table, to_table) in moves {
                    copy_table(&mut from.state.shard, table, to, to_table)?;
                }

                if stays {
                    self.cores[usize::from(from.id.0)].nodes[at].numbers = state.numbers;
                    return Ok(());
                }

                saved = state.numbers;
            }
            Origin::Converted(old, edit) => {
                let mut earlier = from.opened(self.old, *old)?.ok_or_else(not_operator)?;
                let mut numbers = from.nodes[*old].numbers.clone();
                let before = StatePart::new(&mut from.state.shard, &mut numbers);
                operator.convert(&mut *earlier, edit, before, StatePart::new(&mut transit.shard, &mut saved))?;
                operator = from.placed(self.graph, at)?.ok_or_else(not_operator)?;
            }
        }

        let owners = self.cores[0].owners.clone();
        let is_single = runs_on_one_core(self.graph, at);
        let owner = |hash: u64| if is_single { 0 } else { usize::from(owners.owner(hash).0) };
        let parts = self.cores.iter_mut().map(|new| StatePart::new(&mut new.state.shard, &mut new.nodes[at].numbers));
        let mut to = Redistribution::new(parts.collect(), from.id, &owner);
        operator.redistribute(StatePart::new(&mut transit.shard, &mut saved), &mut to)?;
        drop_tables(&mut transit.shard, at);
        Ok(())
    }

    /// Writes each core to the folder of its worker, with the watermarks and positions of `nodes`, and then the rows that it has
    /// for backfills. Returns the cores' parts in checkpoint `version`.
    pub fn write_cores(
        &mut self,
        nodes: Vec<Vec<NodeState>>,
        folders: &[PathBuf],
        version: u64,
        progress: &dyn Fn(&str),
    ) -> Result<Vec<CorePart>> {
        let shape = self.target.shape;
        let mut parts = Vec::new();
        self.backfills.drop_gathered();

        for (core, nodes) in self.cores.iter_mut().zip(nodes) {
            progress(&format!("writing the state of core {} of {}", core.id.0 + 1, shape.cores));
            for ((own, state), node) in core.nodes.iter_mut().zip(nodes).zip(&self.graph.nodes) {
                let numbers = if matches!(node.role, Role::Source(_)) { state.numbers } else { std::mem::take(&mut own.numbers) };
                *own = NodeState { numbers, ..state };
            }
            let folder = &folders[shape.worker_of(usize::from(core.id.0))];
            let note = core.note();
            parts.push(staged::write_core(folder, core.id, version, shape.max_parallelism, &mut core.state.shard, &note)?);
        }

        // Last, as it opens their operators.
        let origins = &self.migration.nodes;
        for backfill in &self.migration.backfills {
            for core in &mut self.cores {
                self.backfills.add_insertions(backfill, core, self.graph, origins)?;
            }
        }

        self.backfills.flush().map(|()| parts)
    }
}

/// The watermark and the position of each node on each core of the next run, given the states of all stored cores.
pub(super) fn deal_nodes(
    stored: &StoredCheckpoint,
    graph: &Graph,
    migration: &Migration,
    target: &Target,
    old: &[StoredStates],
) -> Result<Vec<Vec<NodeState>>> {
    let mut cores = vec![Vec::new(); target.shape.cores];
    for (node, origin) in graph.nodes.iter().zip(&migration.nodes) {
        let old = origin
            .old()
            .map(|from| old.iter().map(move |(states, stays)| (states.get(from).cloned().unwrap_or_default(), *stays)));
        let old = Vec::from_iter(old.into_iter().flatten());

        // A node waits for the slowest core that it takes keys from.
        let of_core = |core: usize| {
            let givers = old.iter().enumerate().filter(|(from, (_, stays))| !stays || *from == core);
            NodeState { watermark_us: givers.filter_map(|(_, (state, _))| state.watermark_us).min(), ..NodeState::default() }
        };
        let mut states = Vec::from_iter((0..cores.len()).map(of_core));
        if matches!(node.role, Role::Source(_)) && !old.is_empty() {
            states = deal_source(stored, target, node, old.into_iter().map(|(state, _)| state).collect())?;
        }

        for (core, state) in cores.iter_mut().zip(states) {
            core.push(NodeState { name: node.name.clone(), ..state });
        }
    }

    Ok(cores)
}

/// The state of a source on each core of the next run, from its `states` on the stored ones.
pub(super) fn deal_source(
    stored: &StoredCheckpoint,
    target: &Target,
    node: &NodeSpec,
    states: Vec<NodeState>,
) -> Result<Vec<NodeState>> {
    let (from, to) = (stored.shape(), target.shape);
    let Role::Source(spec) = &node.role else { return Ok(states) };

    if stored.directory() != target.directory {
        source::check_positions(spec, &states, target.new_job).map_err(|failure| at_node(failure, "source", &node.name))?;
    }

    match (from.workers, from.cores) == (to.workers, to.cores) {
        true => Ok(states),
        false => {
            source::redistribute(spec, &states, to.cores, to.workers).map_err(|failure| at_node(failure, "source", &node.name))
        }
    }
}

/// Whether all rows reach a node on core 0, also by way of nodes before it that don't exchange them.
pub(super) fn runs_on_one_core(graph: &Graph, at: usize) -> bool {
    let mut is_single = Vec::with_capacity(at + 1);
    for node in &graph.nodes[..=at] {
        let all = node.inputs.iter().all(|input| match input.route {
            Route::Single => true,
            Route::Local => is_single[input.from.0 as usize],
            Route::Hash(_) => false,
        });
        is_single.push(all && !node.inputs.is_empty());
    }

    is_single[at]
}

fn drop_tables(shard: &mut Shard, node: usize) {
    let tables = shard.table_bytes().map(|(table, _)| table);
    let own: Vec<TableId> = tables.filter(|table| TableIds::node_of(*table) == NodeId(node as u32)).collect();
    for table in own {
        shard.drop_table(table);
    }
    while shard.reclaim(SLICE_ROWS) {}
}
