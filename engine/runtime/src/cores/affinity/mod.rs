//! Where the cores of a job run: a CPU for each, and the NUMA node for its memory.

mod memory;
mod topology;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use crate::options::RunOptions;

pub(crate) use memory::prefer_node;
pub(crate) use topology::Cpu;

/// A CPU for each core of this worker, or none if they aren't pinned.
///
/// By default they are pinned only if the process has exactly that many. With more, other processes would pick the same ones.
pub(crate) fn cpus_for(options: &RunOptions, worker: usize) -> Vec<Cpu> {
    let is_pinned = |allowed: usize| allowed == options.cores || options.tuning.always_pins && allowed > options.cores;
    let allowed = options.pin.then(core_affinity::get_core_ids).flatten().filter(|allowed| is_pinned(allowed.len()));
    let Some(allowed) = allowed else {
        if options.tuning.always_pins {
            tracing::warn!("'engine.pin' has no effect: pinning is off for this process, or it has fewer CPUs than cores");
        }
        return Vec::new();
    };

    choose(topology::describe(allowed.iter().map(|cpu| cpu.id), topology::read_sysfs), options.cores, worker)
}

/// Chooses `count` of the CPUs, ordered by node. Workers that share a machine get different ones, while there are enough.
fn choose(mut free: Vec<Cpu>, count: usize, worker: usize) -> Vec<Cpu> {
    let groups = free.len().checked_div(count).unwrap_or(0);
    let Some(group) = worker.checked_rem(groups) else { return Vec::new() };
    let mut chosen = Vec::new();
    for _ in 0..=group {
        chosen = take(&mut free, count);
    }
    chosen.sort_by_key(|cpu| (cpu.node, cpu.id));
    chosen
}

/// Takes `count` CPUs: one of each physical core before any sibling, and among those from as few nodes as possible.
fn take(free: &mut Vec<Cpu>, count: usize) -> Vec<Cpu> {
    let mut taken: Vec<Cpu> = Vec::new();
    while taken.len() < count {
        let rank = free.iter().map(|cpu| cpu.sibling_rank).min();
        let mut by_node = BTreeMap::<_, Vec<Cpu>>::new();
        for cpu in free.iter().filter(|cpu| Some(cpu.sibling_rank) == rank) {
            by_node.entry(cpu.node).or_default().push(*cpu);
        }

        let missing = count - taken.len();
        let used = BTreeSet::from_iter(taken.iter().map(|cpu| cpu.node));
        let best = by_node.into_iter().min_by_key(|(node, cpus)| (!used.contains(node), Reverse(cpus.len().min(missing))));
        let Some((_, cpus)) = best else { break };
        taken.extend(cpus.into_iter().take(missing));
        free.retain(|cpu| !taken.contains(cpu));
    }

    taken
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Files below `/sys/devices/system`, as `grep . FILES` prints them. The first is recorded, and the others are made up.
    const RECORDED_VM: &str = include_str!("topologies/recorded-two-cpu-vm.txt");
    /// Two nodes of four physical cores. The siblings of CPUs 0 to 7 are 8 to 15.
    const TWO_SOCKETS: &str = include_str!("topologies/synthetic-two-sockets.txt");
    /// Nodes 0 and 2 have two and three physical cores with adjacent siblings. Node 3 has only memory.
    const UNEVEN: &str = include_str!("topologies/synthetic-uneven-nodes.txt");

    fn chosen(files: &str, allowed: impl IntoIterator<Item = usize>, count: usize, worker: usize) -> Vec<Cpu> {
        let read = |path: &str| {
            files.lines().find_map(|line| line.strip_prefix(path)?.strip_prefix(':')).map(|text| format!("{text}\n"))
        };
        choose(topology::describe(allowed, read), count, worker)
    }

    fn ids(files: &str, allowed: impl IntoIterator<Item = usize>, count: usize, worker: usize) -> Vec<usize> {
        chosen(files, allowed, count, worker).iter().map(|cpu| cpu.id).collect()
    }

    #[test]
    fn physical_cores_come_before_siblings_on_as_few_nodes_as_possible() {
        assert_eq!(ids(RECORDED_VM, 0..2, 1, 0), [0]);
        assert_eq!(ids(TWO_SOCKETS, 0..16, 4, 0), [0, 1, 2, 3]);
        assert_eq!(ids(TWO_SOCKETS, 0..16, 6, 0), [0, 1, 2, 3, 4, 5]);
        assert_eq!(ids(TWO_SOCKETS, 0..16, 10, 0), [0, 1, 2, 3, 8, 9, 4, 5, 6, 7]);
        assert_eq!(ids(UNEVEN, 0..10, 2, 0), [0, 2]);
        assert_eq!(ids(UNEVEN, 0..10, 3, 0), [4, 6, 8]);
        assert_eq!(ids(UNEVEN, 0..10, 4, 0), [0, 4, 6, 8]);
    }

    #[test]
    fn only_allowed_cpus_count() {
        assert_eq!(ids(TWO_SOCKETS, 2..8, 3, 0), [4, 5, 6]);
        // The sibling of 9 isn't allowed, so 9 has its physical core to itself.
        assert_eq!(ids(TWO_SOCKETS, [0, 8, 9], 2, 0), [0, 9]);
        assert!(ids(TWO_SOCKETS, 0..2, 3, 0).is_empty());
    }

    #[test]
    fn workers_get_different_cpus_until_all_are_taken() {
        let groups = Vec::from_iter((0..5).map(|worker| ids(TWO_SOCKETS, 0..16, 4, worker)));
        assert_eq!(groups, [[0, 1, 2, 3], [4, 5, 6, 7], [8, 9, 10, 11], [12, 13, 14, 15], [0, 1, 2, 3]]);
    }

    #[test]
    fn each_cpu_has_its_node_unless_the_topology_is_unknown() {
        let nodes = |files| Vec::from_iter(chosen(files, [1, 4], 2, 0).iter().map(|cpu| (cpu.id, cpu.node)));
        assert_eq!(nodes(UNEVEN), [(1, Some(0)), (4, Some(2))]);
        assert_eq!(nodes(""), [(1, None), (4, None)]);
        assert_eq!(nodes("node/online:0-x\ncpu/cpu1/topology/thread_siblings_list:-"), [(1, None), (4, None)]);
    }
}
