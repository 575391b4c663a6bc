//! Watermark alignment (`max_drift`) across the sources, cores and workers of a job.

use std::collections::BTreeMap;

use crate::graph::{Graph, NodeSpec, Role};
use crate::ids::CoreId;
use crate::operators::Watermark;
use crate::placement::Placement;
use crate::time::{DriftGroups, DriftSlot};

/// The alignment groups of a job. A group has a slot for each of its sources on each local core, then one for each other worker.
#[derive(Debug)]
pub(crate) struct Alignment {
    placement: Placement,
    slots: DriftGroups,
    /// The source nodes of each group.
    sources: BTreeMap<String, Vec<usize>>,
}

fn max_drift(node: &NodeSpec) -> Option<&(String, i64)> {
    let Role::Source(spec) = &node.role else { return None };
    spec.watermark.as_ref()?.max_drift.as_ref()
}

impl Alignment {
    pub fn new(graph: &Graph, placement: Placement) -> Self {
        let mut sources = BTreeMap::<String, Vec<usize>>::new();
        for (at, node) in graph.nodes.iter().enumerate() {
            if let Some((group, _)) = max_drift(node) {
                sources.entry(group.clone()).or_default().push(at);
            }
        }

        let size = |nodes: &Vec<usize>| nodes.len() * placement.cores_each + placement.workers - 1;
        let slots = DriftGroups::new(&sources.iter().map(|(group, nodes)| (group.clone(), size(nodes))).collect());
        Self { placement, slots, sources }
    }

    pub fn groups(&self) -> usize {
        self.sources.len()
    }

    /// The slot of a node on a local core, if it is an aligned source.
    pub fn slot(&self, node: &NodeSpec, core: CoreId) -> Option<DriftSlot> {
        let (group, drift_us) = max_drift(node)?;
        let source = self.sources.get(group)?.iter().position(|at| *at == node.id.0 as usize)?;
        self.slots.slot(group, source * self.placement.cores_each + self.placement.index(core), *drift_us)
    }

    /// This worker's lowest watermark in each group, µs.
    pub fn local_minimums(&self) -> Vec<i64> {
        let minimum = |(group, nodes): (&String, &Vec<usize>)| {
            let local = 0..nodes.len() * self.placement.cores_each;
            local.filter_map(|index| self.slots.slot(group, index, 0)?.published()).min().unwrap_or(Watermark::MAX).0
        };
        self.sources.iter().map(minimum).collect()
    }

    /// Takes another worker's [`Self::local_minimums`].
    pub fn set_remote(&self, worker: usize, minimums: &[i64]) {
        let peer = worker - usize::from(worker > self.placement.worker);
        for ((group, nodes), us) in self.sources.iter().zip(minimums) {
            if let Some(slot) = self.slots.slot(group, nodes.len() * self.placement.cores_each + peer, 0) {
                slot.publish(Some(Watermark(*us)));
            }
        }
    }
}
