//! Says which records of a stored core it keeps in a rescale, and which each core imports.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::Path;

use super::load::states;
use super::transfer::runs_on_one_core;
use super::{ExpectedImport, Shape, StoredCheckpoint, owners};
use crate::checkpoint::{Catalog, CoreMoves, Layout, NodeState, PREFIXES, Share, VNODES_MAX};
use crate::cores::make_operators;
use crate::error::Result;
use crate::exchange::scatter::VnodeMap;
use crate::graph::{Graph, Role};
use crate::ids::CoreId;

type Prefixes = Vec<RangeInclusive<u16>>;

/// A change of vnode owners.
pub(super) struct Shares<'a> {
    stored: &'a StoredCheckpoint,
    catalog: &'a Catalog,
    /// For each node of the run, its index in the stored plan.
    origins: &'a [Option<usize>],
    to: Shape,
    /// The core of each prefix.
    before: Vec<usize>,
    after: Vec<usize>,
    /// The operators that keep their state, and those of them that run on one core or on all.
    all: Vec<usize>,
    single: Vec<usize>,
    keyed: Vec<usize>,
}

impl<'a> Shares<'a> {
    /// `owners` are those of a run in the shape `to`.
    pub fn new(
        stored: &'a StoredCheckpoint,
        graph: &Graph,
        catalog: &'a Catalog,
        origins: &'a [Option<usize>],
        to: Shape,
        owners: &[u16],
    ) -> Self {
        let before = by_prefix(&stored.checkpoint().owners, stored.shape().cores);
        let after = by_prefix(owners, to.cores);
        let is_kept = |at: &usize| origins[*at].is_some() && matches!(graph.nodes[*at].role, Role::Operator(_));
        let all = Vec::from_iter((0..origins.len()).filter(is_kept));
        let (single, keyed) = all.iter().partition(|at| runs_on_one_core(graph, **at));
        Self { stored, catalog, origins, to, before, after, all, single, keyed }
    }

    /// Adds the records of a stored core to the `cores` of the run. `states` are those of the run's nodes on it, and `keeps_volume`
    /// says that the run's core of that number has its folder.
    pub fn add(&self, core: usize, states: &[NodeState], keeps_volume: bool, cores: &mut [CoreMoves]) {
        let (from, to) = (self.stored.shape(), self.to);
        let share = |prefixes: Prefixes, nodes: &[usize]| Share {
            worker: from.worker_of(core),
            core,
            version: self.stored.tables_of(core).1,
            prefixes,
            nodes: nodes.iter().filter_map(|at| self.origins[*at]).collect(),
            layouts: nodes.iter().flat_map(|at| self.catalog.layouts(*at, &states[*at])).collect(),
        };

        let has_tables = |nodes: &[usize]| nodes.iter().any(|at| self.catalog.has_tables(*at));
        // The records of a key may be in two of the checkpoint's vnodes unless their number is a power of two.
        let has_same_vnodes = from.max_parallelism == to.max_parallelism && to.max_parallelism.is_power_of_two();
        let vnode_prefixes = PREFIXES / to.max_parallelism.min(VNODES_MAX) as usize;

        let (heir, destinations) = destinations(core, &self.before, &self.after);
        let builds_on_folder = has_same_vnodes && heir == core && keeps_volume;
        let is_whole = |vnode: &[usize]| builds_on_folder && vnode.iter().all(|to| *to == core);
        let kept = destinations.chunks(vnode_prefixes).flat_map(|vnode| std::iter::repeat_n(is_whole(vnode), vnode.len()));
        let mut leaving = ranges(destinations.iter().zip(kept).map(|(to, is_kept)| (!is_kept).then_some(*to)));
        let kept = leaving.remove(&None).unwrap_or_default();

        if builds_on_folder {
            cores[core].kept = Some(share(kept, &self.all));
        }

        if share(Vec::new(), &self.keyed).layouts.iter().any(|(_, layout)| *layout == Layout::Opaque) {
            leaving.entry(Some(heir)).or_default();
        }

        if core == 0 && has_tables(&self.single) {
            cores[0].imports.push(share(leaving.values().flatten().cloned().collect(), &self.single));
        }

        for (to, prefixes) in leaving.into_iter().filter(|_| has_tables(&self.keyed)) {
            cores[to.unwrap_or(heir)].imports.push(share(prefixes, &self.keyed));
        }
    }
}

impl ExpectedImport {
    /// What worker `to` will import from the running worker `from`, whose checkpoint folder is `volume`, if the job gets this many
    /// `workers`, of which the `idle` ones own no vnodes. `graph` is the job's plan, and must not have been started.
    pub fn all(volume: &Path, graph: &Graph, (from, to): (usize, usize), workers: usize, idle: &[usize]) -> Result<Vec<Self>> {
        let Some(stored) = StoredCheckpoint::of_worker(volume, from)? else { return Ok(Vec::new()) };
        let before = stored.shape();
        let each = before.cores / before.workers;
        let shape = Shape::new(workers, workers * each, before.max_parallelism);
        let Some(owners) = owners::of_start(&stored, graph, shape, idle).filter(|_| stored.has_movable_vnodes()) else {
            return Ok(Vec::new());
        };

        let (_, catalog) = make_operators(graph, CoreId(0))?;
        let origins = Vec::from_iter((0..graph.nodes.len()).map(Some));
        let shares = Shares::new(&stored, graph, &catalog, &origins, shape, &owners);

        let mut cores = vec![CoreMoves::default(); shape.cores];
        for core in from * each..(from + 1) * each {
            let mut states = states(stored.note(core)?);
            states.resize_with(origins.len(), NodeState::default);
            shares.add(core, &states, true, &mut cores);
        }

        Ok(cores
            .into_iter()
            .skip(to * each)
            .take(each)
            .flat_map(|core| core.imports)
            .map(|share| Self(share.of_newest()))
            .collect())
    }
}

/// The core of each prefix.
fn by_prefix(owners: &[u16], cores: usize) -> Vec<usize> {
    let owners = VnodeMap::new(owners.to_vec(), cores);
    (0..PREFIXES as u64).map(|prefix| usize::from(owners.owner(prefix << 48).0)).collect()
}

/// Where the records of a stored core go, by prefix, and its heir. That gets those outside the core's vnodes, such as the rows of
/// a view, which may be on any core: the core itself if it goes on with any vnode, otherwise the one that takes most.
fn destinations(core: usize, before: &[usize], after: &[usize]) -> (usize, Vec<usize>) {
    let mut taken = BTreeMap::<usize, usize>::new();
    for (_, to) in before.iter().zip(after).filter(|(from, _)| **from == core) {
        *taken.entry(*to).or_default() += 1;
    }
    let heir = taken.into_iter().max_by_key(|(to, prefixes)| (*to == core, *prefixes)).map_or(0, |(to, _)| to);
    (heir, before.iter().zip(after).map(|(from, to)| if *from == core { *to } else { heir }).collect())
}

/// The prefixes that have each value, given the value of each in turn.
fn ranges(values: impl Iterator<Item = Option<usize>>) -> BTreeMap<Option<usize>, Prefixes> {
    let values = Vec::from_iter(values);
    let mut ranges = BTreeMap::<_, Prefixes>::new();
    let mut first = 0;
    for run in values.chunk_by(PartialEq::eq) {
        ranges.entry(run[0]).or_default().push(first as u16..=(first + run.len() - 1) as u16);
        first += run.len();
    }
    ranges
}
