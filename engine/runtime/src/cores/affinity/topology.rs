//! The NUMA nodes and hardware threads of a machine, as Linux describes them in sysfs.

use std::collections::{BTreeMap, BTreeSet};

const SYSFS: &str = "/sys/devices/system";
/// A list with a higher number of a CPU or a node is taken as malformed.
const NUMBER_MAX: usize = 1 << 16;

/// A CPU that the process may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Cpu {
    pub id: usize,
    /// `None` if the system doesn't tell.
    pub node: Option<usize>,
    /// How many allowed CPUs of the same physical core precede it.
    pub sibling_rank: usize,
}

pub(super) fn read_sysfs(path: &str) -> Option<String> {
    std::fs::read_to_string(format!("{SYSFS}/{path}")).ok()
}

pub(super) fn has_several_nodes() -> bool {
    read_sysfs("node/online").and_then(|text| parse_list(&text)).is_some_and(|nodes| nodes.len() > 1)
}

/// Describes the allowed CPUs, in order. `read` returns a file below [`SYSFS`]. Without files, each CPU is a physical core.
pub(super) fn describe(allowed: impl IntoIterator<Item = usize>, read: impl Fn(&str) -> Option<String>) -> Vec<Cpu> {
    let allowed = BTreeSet::from_iter(allowed);
    let list = |path: &str| read(path).and_then(|text| parse_list(&text)).unwrap_or_default();
    let cpus_of = |node| list(&format!("node/node{node}/cpulist")).into_iter().map(move |cpu| (cpu, node));
    let nodes = BTreeMap::from_iter(list("node/online").into_iter().flat_map(cpus_of));
    let describe_one = |&id: &usize| {
        let siblings = list(&format!("cpu/cpu{id}/topology/thread_siblings_list"));
        let sibling_rank = siblings.iter().filter(|sibling| **sibling < id && allowed.contains(sibling)).count();
        Cpu { id, node: nodes.get(&id).copied(), sibling_rank }
    };
    allowed.iter().map(describe_one).collect()
}

/// Parses a list such as `0-3,8`.
fn parse_list(text: &str) -> Option<Vec<usize>> {
    let number = |text: &str| text.parse::<usize>().ok().filter(|number| *number <= NUMBER_MAX);
    let mut numbers = Vec::new();
    for range in text.trim().split_terminator(',') {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        numbers.extend(number(first)?..=number(last)?);
    }
    Some(numbers)
}
