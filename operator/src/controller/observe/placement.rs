//! Looks for a node of its own for a worker of a job with copies, which should survive the loss of any one node.
//!
//! The scheduler only prefers such a node, so that a job also runs on fewer nodes than it has workers. But it never revises its
//! choice, and a local volume makes that choice permanent.

use std::collections::BTreeSet;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Node, Pod};
use kube::ResourceExt;
use kube::api::{Api, ListParams};

use super::Subject;
use crate::cluster::node_affinity::{admits, is_selected};
use crate::controller::context::Context;
use crate::controller::decide::{Observed, crowded_node, has_failover};
use crate::controller::preflight::NODES_READ_MAX;
use crate::model::names;

/// For how long a node counts as new. Only a new node makes a worker move, so a placement that has lasted is left alone.
const NEW_FOR: SignedDuration = SignedDuration::from_hours(1);

impl Context {
    /// Whether a successor of `pod` would be the first worker that has to share a node.
    ///
    /// One that fits nowhere would not: it waits in the scheduler, where a node autoscaler sees it.
    pub(super) async fn would_share_node(&self, pod: &Pod, workers: &[&Pod], nodes: &[Node]) -> bool {
        let others = Vec::from_iter(workers.iter().filter(|other| other.name_any() != pod.name_any()).filter_map(node_of));
        let taken = BTreeSet::from_iter(others.iter().copied());
        if taken.len() < others.len() || requires_distance(pod) {
            return false;
        }

        let (shared, free) = nodes.iter().partition(|node| taken.contains(node.name_any().as_str()));
        self.first_fitting(pod, free).await.is_none() && self.first_fitting(pod, shared).await.is_some()
    }

    /// Sets `free_node` of a pod that could leave a crowded node with its volume. A job without such a node costs no call.
    pub(super) async fn find_free_node(&self, subject: Subject<'_>, observed: &mut Observed) {
        let Subject { job, status, own, now, .. } = subject;
        let crowded = crowded_node(&status.workers, observed.pods.iter()).filter(|_| has_failover(&status.workers));
        let Some((crowded, _)) = crowded else { return };
        let Ok(nodes) = Api::<Node>::all(self.client.clone()).list(&ListParams::default()).await else { return };

        let sharing = own.iter().filter(|pod| node_of(pod) == Some(crowded));
        let Some(pod) = sharing.max_by_key(|pod| pod.creation_timestamp()) else { return };
        let Some(ordinal) = names::ordinal(&job.name, &pod.name_any()) else { return };
        let tied_to = self.nodes_of_claim(&job.namespace, &names::claim(&job.name, ordinal)).await;

        // If the scheduler puts the next pod back all the same, that one is younger than the node, and stays.
        let created_at = pod.creation_timestamp().map_or(now, |at| at.0);
        let is_new =
            |node: &&Node| ready_since(node).is_some_and(|since| since > created_at && now.duration_since(since) < NEW_FOR);
        let is_free = |node: &&Node| own.iter().all(|worker| node_of(worker) != node.metadata.name.as_deref());
        let can_attach = |node: &&Node| tied_to.as_ref().is_none_or(|selector| is_selected(node, selector));
        let candidates = nodes.items.iter().filter(is_new).filter(is_free).filter(can_attach).collect();
        let free_node = self.first_fitting(pod, candidates).await.map(ResourceExt::name_any);

        if let Some(facts) = observed.pods.iter_mut().find(|facts| facts.name == pod.name_any()) {
            facts.free_node = free_node;
        }
    }

    /// The first of `nodes` on which a pod like `pod` could start now.
    async fn first_fitting<'a>(&self, pod: &Pod, mut nodes: Vec<&'a Node>) -> Option<&'a Node> {
        let spec = pod.spec.as_ref()?;
        nodes.retain(|node| ready_since(node).is_some() && admits(node, spec));
        nodes.truncate(NODES_READ_MAX);

        for node in nodes {
            if self.has_room_for(node, pod).await {
                return Some(node);
            }
        }

        None
    }
}

fn node_of<'a>(pod: &&'a Pod) -> Option<&'a str> {
    pod.spec.as_ref()?.node_name.as_deref()
}

/// Whether the user's template leaves it to the scheduler to keep pods apart.
fn requires_distance(pod: &Pod) -> bool {
    let rules = pod.spec.as_ref().and_then(|spec| spec.affinity.as_ref()?.pod_anti_affinity.as_ref());
    let required = rules.and_then(|rules| rules.required_during_scheduling_ignored_during_execution.as_ref());
    required.is_some_and(|required| !required.is_empty())
}

fn ready_since(node: &Node) -> Option<Timestamp> {
    let conditions = node.status.as_ref()?.conditions.as_ref()?;
    let ready = conditions.iter().find(|condition| condition.type_ == "Ready" && condition.status == "True")?;
    Some(ready.last_transition_time.as_ref()?.0)
}
