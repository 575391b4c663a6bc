//! Finds out whether the node or the volume of a worker that a survivor hosts is lost for good.
//!
//! What the operator may not read, or fails to read, is not lost.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Node, NodeSelector};
use kube::ResourceExt;
use kube::api::{Api, ListParams};

use super::Subject;
use crate::cluster::node_affinity::is_selected;
use crate::controller::context::Context;
use crate::controller::decide::{Observed, Reason, hosts, keeps_copies};
use crate::model::names;

/// How long a node may be away before its volumes are given up. A reboot takes less.
const LOST_AFTER: SignedDuration = SignedDuration::from_mins(5);
/// The taint by which an administrator declares a node gone.
const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";

impl Context {
    /// Sets `lost_node` of pods and `stranded` of claims. A job whose workers all do their own work costs no call.
    ///
    /// A claim is not given up while its successor would be bound to the node of another worker.
    pub(super) async fn find_lost_nodes(&self, subject: Subject<'_>, observed: &mut Observed) {
        let Subject { job, status, own, now, .. } = subject;
        let nodes = Api::<Node>::all(self.client.clone());
        for ordinal in hosts(&observed.replies).into_keys().filter(|_| keeps_copies(&status.workers)) {
            let pod = names::pod(&job.name, ordinal);
            let claim = names::claim(&job.name, ordinal);
            let Some(pod) = observed.pods.iter_mut().find(|found| found.name == pod) else { continue };

            let answers = observed.replies.get(&ordinal).is_some_and(Result::is_ok);
            if let Some(name) = pod.node.as_ref().filter(|_| !answers) {
                pod.lost_node = match nodes.get_opt(name).await {
                    Ok(Some(node)) => loss(&node, now),
                    Ok(None) => Some(format!("the node {name} was deleted")),
                    Err(_) => None,
                };
            }

            let Some(claim) = observed.claims.iter_mut().find(|found| found.name == claim) else { continue };
            if claim.loss.as_ref().is_some_and(|loss| loss.reason == "VolumeLost") {
                claim.stranded = Some("the claim has lost its PersistentVolume".to_owned());
            } else if (pod.node.is_none() || pod.lost_node.is_some())
                && let Some(selector) = self.nodes_of_claim(&job.namespace, &claim.name).await
                && let Ok(all) = nodes.list(&ListParams::default()).await
            {
                let member = status.workers.members.get(ordinal as usize);
                let since = member.and_then(|member| member.missing_since.as_ref()).map_or(now, |since| since.0);
                let Some(why) = stranded(&selector, &all.items, since, now) else { continue };

                if let Some(lost) = own.iter().find(|lost| lost.name_any() == pod.name)
                    && self.would_share_node(lost, own, &all.items).await
                {
                    observed.warnings.push(waiting_for_node(ordinal, &pod.name, &claim.name, &why));
                } else {
                    claim.stranded = Some(why);
                }
            }
        }
    }
}

fn waiting_for_node(ordinal: u32, pod: &str, claim: &str, why: &str) -> Reason {
    let message = format!(
        "worker {ordinal} needs a new volume, because {why}, and waits for a node without another worker: add one. To let it \
         share a node instead, delete the volume claim {claim} and the pod {pod}"
    );
    Reason::new("WaitingForNode", message)
}

/// Why a node counts as lost, if it does.
fn loss(node: &Node, now: Timestamp) -> Option<String> {
    let conditions = node.status.as_ref()?.conditions.as_ref()?;
    let ready = conditions.iter().find(|condition| condition.type_ == "Ready").filter(|ready| ready.status != "True")?;
    let mut taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
    if taints.any(|taint| taint.key == OUT_OF_SERVICE) {
        return Some(format!("the node {} is out of service", node.name_any()));
    }
    let since = ready.last_transition_time.as_ref()?.0;
    (now.duration_since(since) >= LOST_AFTER).then(|| format!("the node {} has not been ready since {since:.0}", node.name_any()))
}

/// Why no node will attach a volume that is tied to `selector`, if none will. Its worker has been missing since `since`.
fn stranded(selector: &NodeSelector, nodes: &[Node], since: Timestamp, now: Timestamp) -> Option<String> {
    let losses: Vec<String> =
        nodes.iter().filter(|node| is_selected(node, selector)).map(|node| loss(node, now)).collect::<Option<_>>()?;
    match losses.as_slice() {
        [] => {
            let mut rules = selector.node_selector_terms.iter().flat_map(|term| term.match_expressions.iter().flatten());
            // An autoscaler may be adding a node to the volume's zone.
            let is_zonal = rules.any(|rule| rule.key.ends_with("zone") || rule.key.ends_with("region"));
            (!is_zonal || now.duration_since(since) >= LOST_AFTER)
                .then(|| "no node that can attach the volume is left".to_owned())
        }
        [only] => Some(only.clone()),
        all => Some(format!("all {} nodes that can attach the volume are lost", all.len())),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn a_volume_is_stranded_only_if_no_node_will_attach_it() {
        let now: Timestamp = "2026-11-21T12:00:00Z".parse().unwrap();
        let ago = |seconds| now - SignedDuration::from_secs(seconds);
        let node = |name: &str, zone: &str, ready: &str, seconds, taint: &str| -> Node {
            let labels = json!({"kubernetes.io/hostname": name, "topology.kubernetes.io/zone": zone});
            let ready = json!({"type": "Ready", "status": ready, "lastTransitionTime": ago(seconds).to_string()});
            let spec = json!({"taints": [{"key": taint, "effect": "NoSchedule"}]});
            from_value(json!({"metadata": {"name": name, "labels": labels}, "spec": spec, "status": {"conditions": [ready]}}))
                .unwrap()
        };

        let nodes = [
            node("drained", "a", "True", 9000, "node.kubernetes.io/unschedulable"),
            node("dead", "a", "Unknown", 300, "node.kubernetes.io/unreachable"),
            node("rebooting", "b", "Unknown", 299, "node.kubernetes.io/unreachable"),
            node("declared", "c", "Unknown", 1, OUT_OF_SERVICE),
            node("broken", "c", "False", 400, "node.kubernetes.io/not-ready"),
            node("mistaken", "d", "True", 9000, OUT_OF_SERVICE),
        ];

        let host = "kubernetes.io/hostname";
        let zone = "topology.kubernetes.io/zone";
        for (key, value, missing_seconds, words) in [
            (host, "drained", 9000, None),
            (host, "rebooting", 9000, None),
            (host, "mistaken", 9000, None),
            (host, "dead", 0, Some("the node dead has not been ready since")),
            (host, "declared", 0, Some("out of service")),
            (host, "deleted", 0, Some("no node")),
            (zone, "a", 9000, None),
            (zone, "c", 0, Some("all 2 nodes")),
            (zone, "empty", 299, None),
            (zone, "empty", 300, Some("no node")),
        ] {
            let rule = json!({"key": key, "operator": "In", "values": [value]});
            let selector = from_value(json!({"nodeSelectorTerms": [{"matchExpressions": [rule]}]})).unwrap();
            let why = stranded(&selector, &nodes, ago(missing_seconds), now);
            assert_eq!(why.is_some(), words.is_some(), "{value}: {why:?}");
            assert!(why.unwrap_or_default().contains(words.unwrap_or_default()), "{value}");
        }
    }
}
