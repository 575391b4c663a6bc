//! Plans a rescale that rewrites no state: which vnodes each core keeps, and which it imports. It reads only the cores' notes.

use tiderace_storage::{Shard, ShardOptions};

use super::load::states;
use super::shares::Shares;
use super::transfer::deal_source;
use super::{Migration, Origin, StoredCheckpoint, Target};
use crate::checkpoint::{CoreMoves, CoreNote, Moves, NodeState};
use crate::control::at_node;
use crate::cores::make_operators;
use crate::error::Result;
use crate::graph::{Graph, Role};
use crate::ids::CoreId;
use crate::operators::Operator;
use crate::state::{Redistribution, StatePart};

/// How the next run gets its state.
pub(super) struct Rescale {
    /// By core. They are in the run's plan, but name the tables of the stored one.
    pub notes: Vec<CoreNote>,
    /// By worker.
    pub moves: Vec<Moves>,
}

struct Planning<'a> {
    stored: &'a StoredCheckpoint,
    graph: &'a Graph,
    target: &'a Target,
    origins: Vec<Option<usize>>,
    /// For each stored core, the state of each node of the run.
    old: Vec<Vec<NodeState>>,
}

impl Rescale {
    /// `None` if the state must be rewritten. No node may be converted or get a backfill. `owners` are those of the run.
    pub fn plan(
        stored: &StoredCheckpoint,
        graph: &Graph,
        migration: &Migration,
        target: &Target,
        owners: &[u16],
    ) -> Result<Option<Self>> {
        let origins = Vec::from_iter(migration.nodes.iter().map(Origin::old));
        let in_run_order = |core| {
            let states = states(stored.note(core)?);
            let state = |origin: &Option<usize>| origin.and_then(|old| states.get(old)).cloned().unwrap_or_default();
            Ok(Vec::from_iter(origins.iter().map(state)))
        };

        let old: Vec<Vec<NodeState>> = (0..stored.shape().cores).map(in_run_order).collect::<Result<_>>()?;
        let (operators, catalog) = make_operators(graph, CoreId(0))?;

        // A program's own operator may send any record anywhere, so it must see all of them.
        let is_known = |(at, operator): (usize, &Option<Box<dyn Operator>>)| {
            operator.as_deref().is_none_or(|operator| {
                operator.moves_by_vnode() || operator.tables().is_none() && old.iter().all(|core| core[at].numbers.is_empty())
            })
        };

        if !operators.iter().enumerate().all(is_known) {
            return Ok(None);
        }

        let shares = Shares::new(stored, graph, &catalog, &origins, target.shape, owners);
        let mut cores = vec![CoreMoves::default(); target.shape.cores];
        for (core, states) in old.iter().enumerate() {
            let volume = target.volumes.get(target.shape.worker_of(core));
            shares.add(core, states, volume == Some(&stored.volumes()[stored.shape().worker_of(core)]), &mut cores);
        }

        let planning = Planning { stored, graph, target, origins, old };
        let notes = planning.notes(&cores, operators)?;

        let mut moves = vec![Moves { origins: planning.origins.clone(), ..Moves::default() }; target.shape.workers];
        for (core, own) in cores.into_iter().enumerate() {
            let moves = &mut moves[target.shape.worker_of(core)];
            for share in &own.imports {
                let note = |state: &NodeState| {
                    NodeState { numbers: state.numbers.clone(), name: state.name.clone(), ..NodeState::default() }
                        .note(state.catalog.clone())
                };
                moves.sources.entry(share.core).or_insert_with(|| planning.old[share.core].iter().map(note).collect());
            }
            moves.cores.insert(core as u16, own);
        }

        Ok(Some(Self { notes, moves }))
    }
}

impl Planning<'_> {
    /// The watermarks, positions and saved numbers of each core of the run. One that keeps vnodes goes on from its own numbers.
    fn notes(&self, cores: &[CoreMoves], operators: Vec<Option<Box<dyn Operator>>>) -> Result<Vec<CoreNote>> {
        let keeps = |core: usize| cores.get(core).is_some_and(|moves| moves.kept.is_some());
        let mut new = vec![Vec::new(); cores.len()];
        for (at, (node, operator)) in self.graph.nodes.iter().zip(operators).enumerate() {
            let old = Vec::from_iter(self.old.iter().map(|core| core[at].clone()));
            // A node waits for the slowest core that it may take keys from.
            let empty =
                NodeState { watermark_us: old.iter().filter_map(|state| state.watermark_us).min(), ..NodeState::default() };

            let mut states = vec![empty; cores.len()];
            match (&node.role, operator) {
                _ if self.origins[at].is_none() => {}
                (Role::Source(_), _) => states = deal_source(self.stored, self.target, node, old)?,
                (_, Some(mut operator)) => {
                    for (core, state) in states.iter_mut().enumerate().filter(|(core, _)| keeps(*core)) {
                        state.numbers = old[core].numbers.clone();
                        state.catalog = old[core].catalog.clone();
                    }
                    let merged = merge_numbers(&mut *operator, old, &mut states, &keeps);
                    merged.map_err(|failure| at_node(failure, "operator", &node.name))?;
                }
                (_, None) => {}
            }

            for (notes, state) in new.iter_mut().zip(states) {
                let catalog = state.catalog.clone();
                notes.push(NodeState { name: node.name.clone(), ..state }.note(catalog));
            }
        }

        Ok(new.into_iter().map(|nodes| CoreNote { records: 0, nodes, routes_by_prefix: true }).collect())
    }
}

/// Redistributes an operator's state as if its tables were empty.
fn merge_numbers(
    operator: &mut dyn Operator,
    old: Vec<NodeState>,
    new: &mut [NodeState],
    keeps: &dyn Fn(usize) -> bool,
) -> Result<()> {
    operator.place(&|_| true);
    let empty = || Shard::new(ShardOptions { budget_bytes: usize::MAX });
    let mut shards = Vec::from_iter(new.iter().map(|_| empty()));
    for (core, mut state) in old.into_iter().enumerate() {
        let parts = shards.iter_mut().zip(&mut *new).map(|(shard, state)| StatePart::new(shard, &mut state.numbers));
        let to = Redistribution::new(parts.collect(), CoreId(core as u16), &|_| 0);
        let mut to = if keeps(core) { to.already_counted() } else { to };
        operator.redistribute(StatePart::new(&mut empty(), &mut state.numbers), &mut to)?;
    }

    Ok(())
}
