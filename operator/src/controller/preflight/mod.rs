//! Uses dry runs to check that the API server would accept a new worker's pod before the running worker is stopped.

mod capacity;

pub(crate) use capacity::NODES_READ_MAX;

use std::collections::BTreeMap;

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{Container, Node, NodeSelector, PersistentVolume, PersistentVolumeClaim, Pod, PodSpec};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kube::Resource;
use kube::api::{Api, ListParams, PostParams};
use kube::core::Request;
use serde_json::Value;

use crate::cluster::node_affinity::admits;
use crate::controller::context::Context;
use crate::controller::decide::Reason;
use crate::controller::execute::{ExecuteError, at};
use crate::controller::observe::pod_changes::broken_part;
use crate::controller::render::TemplateInput;
use crate::model::names::{self, FIELD_MANAGER};
use tiderace_crds::quantity;

/// Amounts by the names that a ResourceQuota gives them, in thousandths.
pub(crate) type Amounts = BTreeMap<String, u64>;

/// The resources by which the scheduler decides whether a worker fits on a node.
const NODE_RESOURCES: [&str; 3] = ["cpu", "memory", "ephemeral-storage"];

/// Where a changed worker can be scheduled.
pub(crate) enum Room {
    /// On the node of the worker that it replaces.
    InPlace,
    /// On another node, which needs capacity while the old worker still runs and must be able to attach the volume.
    Elsewhere(Option<NodeSelector>),
}

/// The API server's response to a dry run.
enum DryRun {
    /// Contains the object as admission policies have changed it; null if that is unknown.
    Yes(Value),
    /// The quota is exhausted; contains the server's message.
    NoQuota(String),
    No(String),
}

impl Context {
    /// Why the namespace would reject a worker, if it would. `freed` is the quota that the replaced worker releases.
    pub(crate) async fn refusal(
        &self,
        input: &TemplateInput<'_>,
        freed: Option<&Amounts>,
    ) -> Result<Option<Reason>, ExecuteError> {
        Ok(self.admit(input, freed).await?.err())
    }

    /// Why the namespace or the nodes would not take all the workers that replace `running`, if they wouldn't. The
    /// `absent` ones need no node.
    pub(crate) async fn refusal_of_change(
        &self,
        input: &TemplateInput<'_>,
        running: &[&Pod],
        absent: &[u32],
    ) -> Result<Option<Reason>, ExecuteError> {
        Ok(match self.admit(input, Some(&amounts(running.iter().copied()))).await? {
            Ok(pod) => self.shortage(input, &pod, running, absent).await,
            Err(problem) => Some(problem),
        })
    }

    /// A worker's pod as the namespace would admit it.
    async fn admit(&self, input: &TemplateInput<'_>, freed: Option<&Amounts>) -> Result<Result<Pod, Reason>, ExecuteError> {
        let forbidden = |message: String| Ok(Err(Reason::new("ForbiddenTemplate", message)));
        let pod = input.pod();
        let rendered = match serde_json::from_value::<Pod>(pod.clone()) {
            Ok(rendered) => rendered,
            Err(error) => return forbidden(format!("spec.template is not a valid pod template: {error}")),
        };

        let path = Pod::url_path(&(), Some(input.namespace));
        let admitted = match self.dry_run(&path, &pod, "creating the worker's pod (dry run)").await? {
            DryRun::No(message) => return forbidden(message),
            // For a new job, a lack of quota may be temporary and is left to the real pod.
            DryRun::NoQuota(message) if freed.is_some_and(|freed| !has_room(&message, freed)) => {
                let text = format!("the updated worker would exceed the quota, so the current one keeps running: {message}");
                return Ok(Err(Reason::new("QuotaExceeded", text)));
            }
            DryRun::Yes(admitted) => serde_json::from_value::<Pod>(admitted).ok(),
            DryRun::NoQuota(_) => None,
        };

        if let Some(part) = admitted.as_ref().and_then(|admitted| broken_part(&rendered, admitted)) {
            return forbidden(format!("an admission policy changes {part}, which the operator needs: exempt the job's pods"));
        }

        // A StatefulSet is validated differently from its pod, and is only written after the running worker is gone.
        let path = StatefulSet::url_path(&(), Some(input.namespace));
        match self.dry_run(&path, &input.set_for_dry_run(), "creating the StatefulSet (dry run)").await? {
            DryRun::No(message) => forbidden(message),
            DryRun::Yes(_) | DryRun::NoQuota(_) => Ok(Ok(admitted.unwrap_or(rendered))),
        }
    }

    /// Whether the namespace admits a pod now, in addition to the running ones.
    pub(crate) async fn takes_pod(&self, namespace: &str, pod: &Value) -> Result<bool, ExecuteError> {
        let path = Pod::url_path(&(), Some(namespace));
        Ok(matches!(self.dry_run(&path, pod, "creating the plan check's pod (dry run)").await?, DryRun::Yes(_)))
    }

    /// Whether a worker fits on the node of the one that it replaces.
    pub(crate) async fn room(&self, input: &TemplateInput<'_>, ordinal: u32) -> Result<Room, ExecuteError> {
        let pods = Api::<Pod>::namespaced(self.client.clone(), input.namespace);
        let running = pods.get_opt(&names::pod(input.job, ordinal)).await.or_else(at("reading the worker's pod"))?;
        let node = running.as_ref().and_then(|pod| pod.spec.as_ref()?.node_name.clone());
        let (Some(running), Some(node), Ok(new)) = (running, node, serde_json::from_value::<Pod>(input.pod())) else {
            return Ok(Room::InPlace);
        };
        if new.spec.as_ref().zip(running.spec.as_ref()).is_some_and(|(new, old)| is_placed_differently(new, old)) {
            return Ok(Room::Elsewhere(self.nodes_of_volume(input, ordinal).await));
        }

        // An operator without these permissions leaves it to the scheduler.
        let Ok(Some(found)) = Api::<Node>::all(self.client.clone()).get_opt(&node).await else { return Ok(Room::InPlace) };
        let is_admitted = new.spec.as_ref().is_none_or(|pod| admits(&found, pod));
        if is_admitted && self.has_room_on(&node, &found, &running, &new).await {
            return Ok(Room::InPlace);
        }

        Ok(Room::Elsewhere(self.nodes_of_volume(input, ordinal).await))
    }

    /// Why no node could fit a worker even if nothing else ran there, if so. Used when the quota doesn't allow a trial pod.
    pub(crate) async fn no_node_for(&self, input: &TemplateInput<'_>) -> Option<String> {
        let new: Pod = serde_json::from_value(input.pod()).ok()?;
        // An operator without permission to list nodes leaves it to the scheduler.
        let nodes = Api::<Node>::all(self.client.clone()).list(&ListParams::default()).await.ok()?.items;
        no_node_for(&nodes, &new)
    }

    /// The nodes that a worker's volume is tied to: a disk of one node, or of a zone.
    async fn nodes_of_volume(&self, input: &TemplateInput<'_>, ordinal: u32) -> Option<NodeSelector> {
        input.spec.storage.as_ref()?;
        self.nodes_of_claim(input.namespace, &names::claim(input.job, ordinal)).await
    }

    /// The nodes that the volume of a claim is tied to, if it is, and the operator may read it.
    pub(crate) async fn nodes_of_claim(&self, namespace: &str, name: &str) -> Option<NodeSelector> {
        let claim = Api::<PersistentVolumeClaim>::namespaced(self.client.clone(), namespace).get_opt(name).await.ok()??;
        let volume = Api::<PersistentVolume>::all(self.client.clone()).get_opt(&claim.spec?.volume_name?).await.ok()??;
        volume.spec?.node_affinity?.required
    }

    /// Whether a node has the capacity for `new` in place of `running`.
    async fn has_room_on(&self, node: &str, found: &Node, running: &Pod, new: &Pod) -> bool {
        let (old, new) = (amounts([running]), amounts([new]));
        let of = |amounts: &Amounts, name: &str| amounts.get(name).copied().unwrap_or_default();
        let more: Vec<&str> = NODE_RESOURCES.into_iter().filter(|name| of(&new, name) > of(&old, name)).collect();
        if more.is_empty() {
            return true;
        }
        let Some(beside) = self.pods_on(node).await else { return true };

        let taken = amounts(&beside);
        more.into_iter().all(|name| {
            let needed = of(&taken, name).saturating_sub(of(&old, name)).saturating_add(of(&new, name));
            allocatable(found, name).is_none_or(|has| needed <= has)
        })
    }

    /// The pods that take up a node's resources, if the operator may list them.
    async fn pods_on(&self, node: &str) -> Option<Vec<Pod>> {
        let of_node = ListParams::default().fields(&format!("spec.nodeName={node}"));
        let mut pods = Api::<Pod>::all(self.client.clone()).list(&of_node).await.ok()?.items;
        pods.retain(|pod| {
            let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
            node_of(pod) == Some(node) && !matches!(phase, Some("Succeeded" | "Failed"))
        });
        Some(pods)
    }

    async fn dry_run(&self, path: &str, object: &Value, asking: &str) -> Result<DryRun, ExecuteError> {
        // Send the object as rendered, with strict validation; otherwise unknown fields would be dropped silently.
        let params = PostParams { dry_run: true, field_manager: Some(FIELD_MANAGER.to_owned()) };
        let mut request = match Request::new(path).create(&params, object.to_string().into_bytes()) {
            Ok(request) => request,
            Err(error) => return at(asking)(kube::Error::BuildRequest(error)),
        };
        if let Ok(uri) = format!("{}&fieldValidation=Strict", request.uri()).parse() {
            *request.uri_mut() = uri;
        }

        let status = match self.client.request::<Value>(request).await {
            Ok(admitted) => return Ok(DryRun::Yes(admitted)),
            Err(kube::Error::Api(status)) => status,
            Err(error) => return at(asking)(error),
        };

        match status.code {
            409 => Ok(DryRun::Yes(Value::Null)),
            // A webhook that doesn't support dry runs gives no verdict on the pod.
            400 if status.message.contains("does not support dry run") => Ok(DryRun::Yes(Value::Null)),
            403 if status.message.contains("exceeded quota") => Ok(DryRun::NoQuota(status.message.clone())),
            // The operator lacks a permission; the job is not at fault.
            403 if status.message.contains("cannot create resource") => at(asking)(kube::Error::Api(status)),
            400 | 403 | 422 => {
                let message = status.message.clone();
                let error = ExecuteError::Kube { what: String::new(), error: Box::new(kube::Error::Api(status)) };
                if error.is_namespace_terminating() { Err(error) } else { Ok(DryRun::No(message)) }
            }
            _ => at(asking)(kube::Error::Api(status)),
        }
    }
}

fn node_of(pod: &Pod) -> Option<&str> {
    pod.spec.as_ref()?.node_name.as_deref()
}

fn allocatable(node: &Node, name: &str) -> Option<u64> {
    quantity::thousandths(&node.status.as_ref()?.allocatable.as_ref()?.get(name)?.0)
}

/// Whether a pod names a scheduler, node or runtime that the running one doesn't use. Only a trial shows whether it works.
fn is_placed_differently(new: &PodSpec, old: &PodSpec) -> bool {
    [
        (&new.scheduler_name, &old.scheduler_name),
        (&new.node_name, &old.node_name),
        (&new.runtime_class_name, &old.runtime_class_name),
    ]
    .into_iter()
    .any(|(new, old)| new.is_some() && new != old)
}

fn no_node_for(nodes: &[Node], new: &Pod) -> Option<String> {
    let wanted = amounts([new]);
    let admitting: Vec<_> = nodes.iter().filter(|node| new.spec.as_ref().is_none_or(|pod| admits(node, pod))).collect();
    if nodes.is_empty() {
        return None;
    }

    if admitting.is_empty() {
        return Some(format!(
            "the updated worker cannot be scheduled, so the current one keeps running: none of {} nodes matches its selector, affinity and tolerations",
            nodes.len()
        ));
    }

    let wants = |name: &str| wanted.get(name).copied().unwrap_or_default();
    let fits =
        |node: &&Node| ["cpu", "memory"].into_iter().all(|name| allocatable(node, name).is_none_or(|has| wants(name) <= has));
    if admitting.iter().any(fits) {
        return None;
    }

    let parts = ["cpu", "memory"].map(|name| {
        let most = admitting.iter().filter_map(|node| allocatable(node, name)).max().unwrap_or_default();
        format!("{name} {} of {}", amount_text(name, wants(name)), amount_text(name, most))
    });
    let parts = parts.join(", ");

    Some(format!(
        "the updated worker does not fit on any node, so the current one keeps running: it requests {parts} allocatable"
    ))
}

/// Formats an amount given in thousandths.
fn amount_text(name: &str, thousandths: u64) -> String {
    const MEBI: u64 = 1 << 20;
    match name {
        _ if name.ends_with("memory") || name.ends_with("storage") => format!("{}Mi", thousandths / 1000 / MEBI),
        _ if thousandths.is_multiple_of(1000) => (thousandths / 1000).to_string(),
        _ => format!("{thousandths}m"),
    }
}

/// The amounts that pods count against a ResourceQuota.
pub(crate) fn amounts<'a>(pods: impl IntoIterator<Item = &'a Pod>) -> Amounts {
    let mut all = Amounts::new();
    for pod in pods {
        for name in ["pods", "count/pods"] {
            *all.entry(name.to_owned()).or_default() += 1000;
        }

        let Some(spec) = &pod.spec else { continue };
        let stays = |container: &&Container| container.restart_policy.as_deref() == Some("Always");
        let beside = spec.init_containers.iter().flatten().filter(stays);
        for resources in spec.containers.iter().chain(beside).filter_map(|container| container.resources.as_ref()) {
            let mut add = |prefix: &str, name: &str, amount: &Quantity| {
                *all.entry(format!("{prefix}{name}")).or_default() += quantity::thousandths(&amount.0).unwrap_or_default();
            };
            for (name, amount) in resources.requests.iter().flatten() {
                add("requests.", name, amount);
                add("", name, amount);
            }
            for (name, amount) in resources.limits.iter().flatten() {
                add("limits.", name, amount);
            }
        }
    }

    all
}

/// Whether an exceeded quota suffices once `freed` is released. The API server names the exceeded resources:
/// `exceeded quota: small, requested: limits.cpu=2, used: limits.cpu=1, limited: limits.cpu=2`.
fn has_room(message: &str, freed: &Amounts) -> bool {
    let part = |name: &str| -> Amounts {
        let text = message.split_once(name).map_or("", |(_, rest)| rest.split(", ").next().unwrap_or_default());
        let pair = |pair: &str| {
            let (name, amount) = pair.split_once('=')?;
            Some((name.trim().to_owned(), quantity::thousandths(amount.trim())?))
        };
        text.split(',').filter_map(pair).collect()
    };

    let requested = part("requested: ");
    let used = part("used: ");
    let limited = part("limited: ");

    requested.iter().all(|(name, more)| {
        let (Some(used), Some(limit)) = (used.get(name), limited.get(name)) else { return true };
        used.saturating_sub(freed.get(name).copied().unwrap_or_default()).saturating_add(*more) <= *limit
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use serde_json::json;

    use super::*;

    #[test]
    fn a_worker_takes_the_place_of_the_one_that_it_replaces() {
        let container = |cpu: &str, memory: &str| json!({"name": "a", "resources": {"requests": {"cpu": cpu, "memory": memory}, "limits": {"cpu": cpu}}});
        let pod: Pod =
            serde_json::from_value(json!({"spec": {"containers": [container("1", "1Gi"), container("500m", "512Mi")]}})).unwrap();
        let freed = amounts([&pod]);
        assert_eq!(freed["requests.cpu"], 1500);
        assert_eq!(freed["pods"], 1000);

        let message = |requested: &str, limited: &str| {
            format!(
                "pods \"x\" is forbidden: exceeded quota: q, requested: {requested}, used: requests.cpu=2,requests.memory=2Gi, limited: {limited}"
            )
        };

        for (requested, limited, expected) in [
            ("requests.cpu=1500m", "requests.cpu=2", true),
            ("requests.cpu=1501m", "requests.cpu=2", false),
            ("requests.cpu=1,requests.memory=3Gi", "requests.cpu=2,requests.memory=2Gi", false),
            ("requests.cpu=1,requests.memory=1Gi", "requests.cpu=2,requests.memory=2Gi", true),
        ] {
            assert_eq!(has_room(&message(requested, limited), &freed), expected, "{requested} of {limited}");
        }

        assert!(has_room("exceeded quota, in other words", &freed));
    }

    #[test]
    fn a_worker_that_no_node_could_take_is_told_by_its_amounts() {
        let node = |cpu: &str, memory: &str| json!({"metadata": {"name": "n"}, "status": {"allocatable": {"cpu": cpu, "memory": memory}}});
        let nodes: Vec<Node> = serde_json::from_value(json!([node("2", "8Gi"), node("4", "1Gi")])).unwrap();
        let pod = |cpu: &str, memory: &str, zone: Value| -> Pod {
            let containers = json!([{"name": "worker", "resources": {"requests": {"cpu": cpu, "memory": memory}}}]);
            serde_json::from_value(json!({"spec": {"containers": containers, "nodeSelector": zone}})).unwrap()
        };
        assert_eq!(no_node_for(&nodes, &pod("2", "8Gi", json!({}))), None);
        assert_eq!(no_node_for(&[], &pod("64", "8Gi", json!({}))), None, "nothing is known of the nodes");

        let text = no_node_for(&nodes, &pod("2500m", "2Gi", json!({}))).unwrap();
        assert!(text.contains("cpu 2500m of 4, memory 2048Mi of 8192Mi"), "{text}");
        let text = no_node_for(&nodes, &pod("1", "1Gi", json!({"zone": "b"}))).unwrap();
        assert!(text.contains("none of 2"), "{text}");
    }
}
