//! Whether a job with copies would survive the loss of any one node, and the move of a worker that makes it so.

use std::collections::BTreeMap;

use tiderace_crds::FAILOVER_AT_RISK;
use tiderace_crds::v1alpha1::WorkersStatus;

use super::{Event, Pass, PodFacts, REQUEUE_MS, Reason, keeps_copies, worker_count};
use crate::model::conditions::Wanted;

/// The fewest workers that still are a majority after the loss of one.
pub(crate) const FAILOVER_WORKERS_MIN: u32 = 3;
/// The reason of [`FAILOVER_AT_RISK`] for a job that has fewer.
pub(super) const TOO_FEW_WORKERS: &str = "TooFewWorkers";

/// Whether the others take over from a lost worker, with their copies.
pub(crate) fn has_failover(status: &WorkersStatus) -> bool {
    keeps_copies(status) && worker_count(status) >= FAILOVER_WORKERS_MIN
}

/// The node that has at least half of the workers of a job with copies, and how many it has.
pub(crate) fn crowded_node<'a>(status: &WorkersStatus, pods: impl Iterator<Item = &'a PodFacts>) -> Option<(&'a str, u32)> {
    let mut nodes = BTreeMap::<&str, u32>::new();
    for node in pods.filter(|_| keeps_copies(status)).filter_map(|pod| pod.node.as_deref()) {
        *nodes.entry(node).or_default() += 1;
    }

    nodes.into_iter().find(|(_, pods)| *pods > 1 && pods * 2 >= worker_count(status))
}

impl Pass<'_> {
    /// Warns of a node whose loss the job would not survive, although it keeps copies.
    pub(super) fn shared_node(&self) -> Option<Reason> {
        let (node, pods) = crowded_node(&self.status.workers, self.pods())?;
        let message = format!(
            "{pods} of {} workers are on the node {node}, so the job would stop with it: add a node. If no worker moves there, \
             wait until the job is not UnderReplicated, and delete the volume claim and the pod of one of them",
            self.count()
        );
        Some(Reason::new("WorkersShareNode", message))
    }

    /// Warns if workers that wait for each other have no cores of their own.
    pub(super) fn shared_cores(&self) -> Option<Reason> {
        let request = self.job.spec.shared_cpu().filter(|_| self.has_several())?;
        let message = format!(
            "each worker requests only {request} of CPU, and one that gets too little holds up the others: set \
             spec.resources.cpuRequest to the value of cpu"
        );
        Some(Reason::new("WorkersShareCores", message))
    }

    /// Whether a worker would move to a new node. No watch reports one.
    pub(super) fn awaits_node(&self) -> bool {
        has_failover(&self.status.workers) && self.shared_node().is_some()
    }

    /// The condition of a running job that asks for copies, but has too few workers for a failover.
    pub(super) fn too_few_workers(&self) -> Option<Wanted> {
        let runs = self.status.outcome.is_none() && self.status.deployed.as_ref().is_some_and(|deployed| !deployed.suspended);
        let count = self.count();
        if !runs || self.job.spec.copies() < 2 || count >= FAILOVER_WORKERS_MIN {
            return None;
        }

        let effect = match count {
            1 => "one worker has only one copy of its state, and the job would lose that with its volume",
            _ => "two workers keep their state if one is lost, but the job would wait for it",
        };
        let field = match &self.job.spec.autoscale {
            Some(autoscale) if autoscale.max_replicas < FAILOVER_WORKERS_MIN => "spec.autoscale.minReplicas and maxReplicas",
            Some(_) => "spec.autoscale.minReplicas",
            None => "spec.replicas",
        };
        let message = format!("{effect}: set {field} to at least {FAILOVER_WORKERS_MIN}");
        Some(Wanted { kind: FAILOVER_AT_RISK, status: "True", reason: TOO_FEW_WORKERS, message })
    }

    /// Replaces the pod of a worker that has found a node of its own. Its standby does its work meanwhile, and it keeps its volume.
    pub(super) fn move_to_free_node(&mut self) {
        let Some((pod, node)) = self.pods().find_map(|pod| Some((pod.clone(), pod.free_node.clone()?))) else { return };
        let is_steady = self.status.operation.is_none() && self.status.outcome.is_none() && self.observed.foreign.is_none();
        let is_whole = self.is_serving() && self.hosts.is_empty() && !self.awaits_copies() && !self.awaits_change();
        let is_at_risk = self.notices().any(|notice| notice.kind == FAILOVER_AT_RISK);
        if !is_steady || !is_whole || is_at_risk || self.observed.namespace_is_terminating {
            return;
        }

        let message =
            format!("the pod {} is replaced, because it shares its node, and the node {node} has room for it", pod.name);
        self.events.push(Event { is_warning: false, reason: "WorkerMoved", message });
        self.replaced_pods.push(pod);
        self.requeue(REQUEUE_MS);
    }
}
