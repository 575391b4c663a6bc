//! Whether quotas and nodes have room for all pods of a changed job. A dry run or a trial pod shows that only for one.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Node, Pod, ResourceQuota};
use kube::ResourceExt;
use kube::api::{Api, ListParams};
use tiderace_crds::quantity;

use super::{Amounts, NODE_RESOURCES, allocatable, amount_text, amounts, node_of};
use crate::cluster::node_affinity::{admits, is_selected};
use crate::controller::context::Context;
use crate::controller::decide::Reason;
use crate::controller::render::{TemplateInput, has_shared_checkpoints};
use crate::model::names;

/// The most nodes whose pods are listed for one change. If they don't settle it, it is left to the scheduler.
pub(crate) const NODES_READ_MAX: usize = 64;

impl Context {
    /// What is lacking for the pods, each like `new`, that replace `running`. What the operator may not read doesn't count.
    pub(super) async fn shortage(
        &self,
        input: &TemplateInput<'_>,
        new: &Pod,
        running: &[&Pod],
        absent: &[u32],
    ) -> Option<Reason> {
        let before = u32::try_from(running.len()).unwrap_or(u32::MAX);
        // On a scale-down, every volume is mounted once more to hand over its state.
        let count = if has_shared_checkpoints(input.spec) { input.spec.replicas } else { input.spec.replicas.max(before) };
        if count > 1
            && let Some(why) = self.quota_shortage(input, new, count, running).await
        {
            return Some(Reason::new("QuotaExceeded", format!("the current workers keep running, because {why}")));
        }

        let spec = new.spec.as_ref()?;
        // The trial pod has no sidecars.
        let is_tried = count == 1 && spec.containers.len() == 1 && spec.init_containers.is_none();

        // An autoscaler adds nodes, and the scheduler preempts, only for pods that exist.
        if is_tried || self.has_node_autoscaler || spec.priority.is_some_and(|priority| priority > 0) {
            return None;
        }

        let ordinals = Vec::from_iter((0..count).filter(|ordinal| !absent.contains(ordinal)));
        let count = ordinals.len();
        let fitting = self.fitting(input, new, &ordinals, running).await.filter(|fitting| *fitting < count)?;
        let each = amounts([new]);
        let [cpu, memory] = ["cpu", "memory"].map(|name| amount_text(name, each.get(name).copied().unwrap_or_default()));
        let message = format!(
            "the current workers keep running, because the nodes have room for only {fitting} of {count} pods with cpu {cpu} and \
             memory {memory}: free or add nodes. If nodes are added on demand, set the chart's jobs.nodeAutoscaler"
        );
        Some(Reason::new("PodUnschedulable", message))
    }

    async fn quota_shortage(&self, input: &TemplateInput<'_>, new: &Pod, count: u32, running: &[&Pod]) -> Option<String> {
        let quotas = Api::<ResourceQuota>::namespaced(self.client.clone(), input.namespace);
        let quotas = quotas.list(&ListParams::default()).await.ok()?.items;
        let mut wanted = amounts(std::iter::repeat_n(new, count as usize));
        if let Some(storage) = input.spec.storage.as_ref().filter(|_| !quotas.is_empty()) {
            let claims = self.api("v1", "PersistentVolumeClaim", input.namespace);
            let mut more = 0;
            for ordinal in 0..count {
                more += 1000 * u64::from(claims.get_metadata_opt(&names::claim(input.job, ordinal)).await.ok()?.is_none());
            }

            let class = storage.storage_class_name.iter().map(|class| format!("{class}.storageclass.storage.k8s.io/"));
            for prefix in class.chain([String::new()]) {
                wanted.insert(format!("{prefix}persistentvolumeclaims"), more);
                wanted.insert(format!("{prefix}requests.storage"), more.saturating_mul(storage.size.bytes()));
            }
            wanted.insert("count/persistentvolumeclaims".to_owned(), more);
        }

        let freed = amounts(running.iter().copied());
        quotas.iter().find_map(|quota| exceeded(quota, &wanted, &freed))
    }

    /// Whether a node can take one more pod like `new`. It can, if the operator may not list its pods.
    pub(crate) async fn has_room_for(&self, node: &Node, new: &Pod) -> bool {
        let others = self.pods_on(&node.name_any()).await;
        others.is_none_or(|others| pods_that_fit(node, &amounts(&others), &amounts([new])) > 0)
    }

    /// How many of these pods the nodes can take once `running` are gone; `None` if that is unknown.
    async fn fitting(&self, input: &TemplateInput<'_>, new: &Pod, ordinals: &[u32], running: &[&Pod]) -> Option<usize> {
        let each = amounts([new]);
        let spec = new.spec.as_ref()?;
        let grows = |old: &&Pod| {
            let old = amounts([*old]);
            NODE_RESOURCES.iter().any(|name| each.get(*name) > old.get(*name))
        };
        let moves = |old: &&Pod| {
            old.spec.as_ref().is_some_and(|old| old.node_selector != spec.node_selector || old.affinity != spec.affinity)
        };
        if ordinals.len() <= running.len() && !running.iter().any(|old| grows(old) || moves(old)) {
            return None;
        }

        let mut nodes = Api::<Node>::all(self.client.clone()).list(&ListParams::default()).await.ok()?.items;
        if nodes.is_empty() {
            return None;
        }

        nodes.retain(|node| admits(node, spec));
        // The nodes that the old pods leave are the likeliest to have room.
        nodes.sort_by_key(|node| !running.iter().any(|pod| node_of(pod) == node.metadata.name.as_deref()));

        let mut choices: Vec<Vec<&Node>> = Vec::new();
        for &ordinal in ordinals {
            let tied_to = self.nodes_of_volume(input, ordinal).await;
            choices
                .push(nodes.iter().filter(|node| tied_to.as_ref().is_none_or(|selector| is_selected(node, selector))).collect());
        }

        // Volumes are tied to a node, a zone or nothing, so placing the most restricted pods first wastes no room.
        choices.sort_by_key(Vec::len);
        let mut free = BTreeMap::<String, u64>::new();
        let mut fitting = 0;
        for choice in choices {
            for node in choice {
                let name = node.name_any();
                if !free.contains_key(&name) {
                    if free.len() == NODES_READ_MAX {
                        return None;
                    }
                    let mut others = self.pods_on(&name).await?;
                    others.retain(|pod| !is_worker(input, pod));
                    free.insert(name.clone(), pods_that_fit(node, &amounts(&others), &each));
                }

                if let Some(left) = free.get_mut(&name).filter(|left| **left > 0) {
                    *left -= 1;
                    fitting += 1;
                    break;
                }
            }
        }

        Some(fitting)
    }
}

/// Goes by name, as a rescale may have added the pod after the job's pods were listed.
fn is_worker(input: &TemplateInput<'_>, pod: &Pod) -> bool {
    pod.metadata.namespace.as_deref() == Some(input.namespace) && names::is_worker_pod(input.job, &pod.name_any())
}

fn pods_that_fit(node: &Node, taken: &Amounts, each: &Amounts) -> u64 {
    let by = |name: &str| {
        let free = allocatable(node, name)?.saturating_sub(taken.get(name).copied().unwrap_or_default());
        free.checked_div(*each.get(name)?)
    };
    NODE_RESOURCES.into_iter().chain(["pods"]).filter_map(by).min().unwrap_or(u64::MAX)
}

/// How a quota is exceeded if `wanted` takes the place of `freed`. A quota with scopes may not apply, and is skipped.
fn exceeded(quota: &ResourceQuota, wanted: &Amounts, freed: &Amounts) -> Option<String> {
    let spec = quota.spec.as_ref().filter(|spec| spec.scopes.is_none() && spec.scope_selector.is_none())?;
    let used = quota.status.as_ref()?.used.as_ref()?;
    spec.hard.as_ref()?.iter().find_map(|(name, limit)| {
        let more = wanted.get(name)?.checked_sub(freed.get(name).copied().unwrap_or_default()).filter(|more| *more > 0)?;
        let total = quantity::thousandths(&used.get(name)?.0)?.saturating_add(more);
        (total > quantity::thousandths(&limit.0)?).then(|| {
            let quota = quota.name_any();
            let total = amount_text(name, total);
            format!("the change would raise {name} to {total}, and the quota {quota} allows {}", limit.0)
        })
    })
}
