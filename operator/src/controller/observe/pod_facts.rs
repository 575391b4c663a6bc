//! Extracts the facts that `decide` needs from a pod.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{ContainerStatus, Event, Pod, PodCondition};
use kube::ResourceExt;

use crate::controller::decide::{PodFacts, Reason};
use crate::model::names::{EPOCH_LABEL, RESTARTED_ANNOTATION, WORKER_CONTAINER};

/// Seconds that a pod may stay unscheduled, while its volumes are bound, before this counts as a problem.
const SCHEDULING_SECONDS: i64 = 5;
/// Seconds that an init container may run before the job's conditions name it.
const INITIALIZING_SECONDS: i64 = 30;
/// Seconds that a pod's termination may be overdue before this counts as a problem.
const TERMINATING_SECONDS: i64 = 20;
/// Reasons of warnings that don't explain why a pod doesn't start.
const HARMLESS: [&str; 7] =
    ["Unhealthy", "ProbeWarning", "BackOff", "Preempted", "Evicted", "TaintManagerEviction", "NodeNotReady"];
/// The containers that service meshes inject.
const MESH_PROXIES: [&str; 2] = ["istio-proxy", "linkerd-proxy"];
/// How many log lines are kept if a container reported no cause.
const LAST_LINES: usize = 3;
/// The size limit of a stored termination message.
const MESSAGE_BYTES_MAX: usize = 2048;

/// A worker's pod.
#[must_use]
pub fn worker(pod: &Pod, now: Timestamp) -> PodFacts {
    let status = pod.status.as_ref();
    let container = containers(pod).find(|c| c.name == WORKER_CONTAINER);
    let is_running = container.is_some_and(is_running);
    let is_ready = condition(pod, "Ready").is_some_and(|ready| ready.status == "True") || is_only_worker_ready(pod);
    let is_deleting = pod.metadata.deletion_timestamp.is_some();

    PodFacts {
        name: pod.name_any(),
        uid: pod.uid().unwrap_or_default(),
        epoch: pod.labels().get(EPOCH_LABEL).and_then(|e| e.parse().ok()).unwrap_or_default(),
        is_ready: !is_deleting && is_ready,
        is_deleting,
        is_stray: false,
        is_running,
        restarts: container.map_or(0, |c| c.restart_count),
        last_end: container.and_then(termination_message),
        is_backing_off: container.and_then(waiting_reason) == Some("CrashLoopBackOff"),
        problem: problem(pod, now),
        created_at: pod.metadata.creation_timestamp.as_ref().map(|t| t.0),
        restarted_at: pod.annotations().get(RESTARTED_ANNOTATION).cloned(),
        address: status.and_then(|s| s.pod_ip.clone()),
        warnings: if is_only_worker_ready(pod) { unready_parts(pod) } else { Vec::new() },
        has_stale_secrets: false,
        has_proxy_before_peers: has_proxy_before_peers(pod),
        node: pod.spec.as_ref().and_then(|spec| spec.node_name.clone()),
        lost_node: None,
        free_node: None,
    }
}

/// Only the template of several workers has a port for peers, and keeps it out of the mesh.
fn has_proxy_before_peers(pod: &Pod) -> bool {
    let all = || pod.spec.iter().flat_map(|spec| spec.containers.iter().chain(spec.init_containers.iter().flatten()));
    let ports = all().filter(|container| container.name == WORKER_CONTAINER).flat_map(|worker| worker.ports.iter().flatten());
    all().any(|container| MESH_PROXIES.contains(&container.name.as_str()))
        && !ports.filter_map(|port| port.name.as_deref()).any(|name| name == "peer")
}

/// The names of the ConfigMaps in a pod's volumes.
pub(super) fn mounted_config_maps(pod: &Pod) -> impl Iterator<Item = String> {
    pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten()).flat_map(|volume| {
        let sources = volume.projected.iter().flat_map(|projected| projected.sources.iter().flatten());
        let projected = sources.filter_map(|source| Some(source.config_map.as_ref()?.name.clone()));
        projected.chain(volume.config_map.as_ref().map(|map| map.name.clone()))
    })
}

/// Whether the worker is ready, and only a sidecar or a readiness gate keeps its pod from being so. On a lost node the
/// containers keep their last status, but the pod's condition has no such reason.
pub(super) fn is_only_worker_ready(pod: &Pod) -> bool {
    let reason = condition(pod, "Ready").filter(|ready| ready.status == "False").and_then(|ready| ready.reason.as_deref());
    matches!(reason, Some("ContainersNotReady" | "ReadinessGatesNotReady"))
        && containers(pod).any(|container| container.name == WORKER_CONTAINER && container.ready)
}

/// Why the pod of a ready worker isn't ready.
fn unready_parts(pod: &Pod) -> Vec<Reason> {
    let name = pod.name_any();
    let describe = |container: &ContainerStatus| {
        let waiting = waiting_reason(container).map(|reason| format!("cannot start ({reason})"));
        // The last exit comes first, so that the message stays the same throughout a crash loop.
        let what = termination_message(container).map(|end| format!("has failed: {end}")).or(waiting);
        let what = what.unwrap_or_else(|| "is not ready".to_owned());
        Reason::new("SidecarFailed", format!("container {} of pod {name} {what}", container.name))
    };

    let sidecars: Vec<Reason> = containers(pod).filter(|container| !container.ready).map(describe).collect();
    if !sidecars.is_empty() {
        return sidecars;
    }

    let why = condition(pod, "Ready").and_then(|ready| ready.message.as_deref()).unwrap_or_default();
    vec![Reason::new("PodNotReady", format!("the worker runs, but pod {name} is not ready: {why}"))]
}

/// What keeps a pod from running, or from going away.
#[must_use]
pub fn problem(pod: &Pod, now: Timestamp) -> Option<Reason> {
    let name = pod.name_any();
    if let Some(due) = &pod.metadata.deletion_timestamp {
        let node = pod.spec.as_ref().and_then(|s| s.node_name.clone()).unwrap_or_else(|| "no node".to_owned());
        return is_overdue(pod, now).then(|| {
            let message = format!(
                "pod {name} should have terminated at {:.0}, but node {node} has not confirmed it: the job restarts elsewhere once the node recovers, is removed from the cluster, or has the taint node.kubernetes.io/out-of-service",
                due.0
            );
            Reason::new("PodNotTerminating", message)
        });
    }

    if containers(pod).any(|container| container.name == WORKER_CONTAINER && is_running(container)) {
        return None;
    }

    if let Some(status) = pod.status.as_ref().filter(|status| status.phase.as_deref() == Some("Failed"))
        && let Some(reason) = &status.reason
    {
        let why = status.message.as_deref().unwrap_or_default();
        return Some(Reason::new("PodRefused", format!("the node has rejected or evicted pod {name} ({reason}): {why}")));
    }

    for container in containers(pod) {
        let Some(reason) = waiting_reason(container) else { continue };
        let message = container.state.as_ref().and_then(|s| s.waiting.as_ref()?.message.clone()).unwrap_or_default();
        let image = &container.image;
        match reason {
            "ImagePullBackOff"
            | "ErrImagePull"
            | "ErrImageNeverPull"
            | "InvalidImageName"
            | "ImageInspectError"
            | "RegistryUnavailable" => {
                let text = format!("cannot pull image {image} for pod {name} ({reason}): {message}");
                return Some(Reason::new("ImagePullFailed", text));
            }
            "CreateContainerConfigError" | "CreateContainerError" | "RunContainerError" => {
                let text = format!("container {} of pod {name} cannot start ({reason}): {message}", container.name);
                return Some(Reason::new("ContainerCannotStart", text));
            }
            _ => {}
        }
    }

    initialization_problem(pod, now).or_else(|| scheduling_problem(pod, now))
}

/// Whether a pod should have terminated, and its node has not confirmed that.
pub(super) fn is_overdue(pod: &Pod, now: Timestamp) -> bool {
    pod.metadata.deletion_timestamp.as_ref().is_some_and(|due| now > due.0 + SignedDuration::from_secs(TERMINATING_SECONDS))
}

/// Since when a pod has not been ready, if it isn't.
pub(super) fn unready_since(pod: &Pod) -> Option<Timestamp> {
    let ready = condition(pod, "Ready");
    if ready.is_some_and(|ready| ready.status == "True") {
        return None;
    }

    let since = ready.and_then(|ready| ready.last_transition_time.as_ref()).or(pod.metadata.creation_timestamp.as_ref());
    since.map(|since| since.0)
}

/// How a container of the pod last ended, if one has.
pub(super) fn last_failure(pod: &Pod) -> Option<String> {
    containers(pod).find_map(termination_message)
}

/// The init container that keeps the others from starting.
fn initialization_problem(pod: &Pod, now: Timestamp) -> Option<Reason> {
    condition(pod, "Initialized").filter(|initialized| initialized.status == "False")?;
    let container = pod.status.as_ref()?.init_container_statuses.iter().flatten().find(|container| !container.ready)?;
    let which = format!("init container {} of pod {}", container.name, pod.name_any());
    if let Some(end) = termination_message(container) {
        return Some(Reason::new("InitContainerFailed", format!("{which} has failed: {end}")));
    }

    let since = container.state.as_ref()?.running.as_ref()?.started_at.as_ref()?.0;
    (now.duration_since(since).as_secs() > INITIALIZING_SECONDS)
        .then(|| Reason::new("PodInitializing", format!("{which} has been running since {since:.0}; the worker starts after it")))
}

fn scheduling_problem(pod: &Pod, now: Timestamp) -> Option<Reason> {
    let since = pod.metadata.creation_timestamp.as_ref().map_or(now, |t| t.0);
    if now < since + SignedDuration::from_secs(SCHEDULING_SECONDS) {
        return None;
    }

    let name = pod.name_any();
    let spec = pod.spec.as_ref()?;
    let why = match condition(pod, "PodScheduled") {
        Some(scheduled) if scheduled.status == "False" => scheduled.message.clone().unwrap_or_default(),
        None if spec.node_name.is_none() => {
            let scheduler = spec.scheduler_name.as_deref().filter(|name| *name != "default-scheduler")?;
            format!("the scheduler {scheduler} has not picked it up")
        }
        _ => return None,
    };

    let is_volume = ["persistentvolumeclaim", "storageclass", "unbound", "volume node affinity"]
        .iter()
        .any(|w| why.to_lowercase().contains(w));
    let reason = if is_volume { "VolumeNotBound" } else { "PodUnschedulable" };
    Some(Reason::new(reason, format!("pod {name} cannot be scheduled: {why}")))
}

/// The newest warning among a pod's events, for a pod that waits without saying why.
#[must_use]
pub fn problem_from_events(name: &str, events: &[Event]) -> Option<Reason> {
    let time = |e: &Event| e.last_timestamp.as_ref().map(|t| t.0).or_else(|| e.event_time.as_ref().map(|t| t.0));
    // Failed probes and pod relocations don't keep a pod from starting.
    let is_cause =
        |e: &&Event| e.type_.as_deref() == Some("Warning") && !e.reason.as_deref().is_some_and(|r| HARMLESS.contains(&r));
    let newest = events.iter().filter(is_cause).max_by_key(|e| time(e))?;
    let why = newest.message.clone().unwrap_or_default();

    let reason = match newest.reason.as_deref() {
        Some("FailedMount" | "FailedAttachVolume" | "FailedMapVolume") => "VolumeNotMounted",
        Some("FailedCreate") => "PodRefused",
        Some("FailedScheduling") => "PodUnschedulable",
        Some("ProvisioningFailed" | "FailedBinding") => "VolumeNotBound",
        _ => "ContainerCannotStart",
    };
    Some(Reason::new(reason, format!("{name}: {why}")))
}

fn containers(pod: &Pod) -> impl Iterator<Item = &ContainerStatus> {
    let status = pod.status.as_ref();
    let init = status.and_then(|s| s.init_container_statuses.as_ref());
    let main = status.and_then(|s| s.container_statuses.as_ref());
    init.into_iter().flatten().chain(main.into_iter().flatten())
}

fn condition<'a>(pod: &'a Pod, kind: &str) -> Option<&'a PodCondition> {
    pod.status.as_ref()?.conditions.as_ref()?.iter().find(|condition| condition.type_ == kind)
}

fn is_running(container: &ContainerStatus) -> bool {
    container.state.as_ref().is_some_and(|state| state.running.is_some())
}

fn waiting_reason(container: &ContainerStatus) -> Option<&str> {
    container.state.as_ref()?.waiting.as_ref()?.reason.as_deref()
}

/// How the container's last run ended: `exit 3: TR-2002: …`.
fn termination_message(container: &ContainerStatus) -> Option<String> {
    let ended = |state: &k8s_openapi::api::core::v1::ContainerState| state.terminated.clone();
    let end = container.state.as_ref().and_then(ended).or_else(|| container.last_state.as_ref().and_then(ended))?;
    let mut text = match (end.reason.as_deref(), end.signal) {
        (Some("OOMKilled"), _) if container.name == WORKER_CONTAINER => {
            "OOMKilled: the container used more memory than resources.memory".to_owned()
        }
        (Some("OOMKilled"), _) => "OOMKilled: the container used more memory than its limit".to_owned(),
        (_, Some(signal)) if signal > 0 => format!("killed by signal {signal}"),
        _ if (129..160).contains(&end.exit_code) => format!("killed by signal {}", end.exit_code - 128),
        _ => format!("exit {}", end.exit_code),
    };

    // The last log lines of a killed worker don't explain the kill and may contain row data. A worker that exited by itself wrote
    // its cause, or its last log lines show it.
    let message = end.message.filter(|m| !m.trim().is_empty() && end.exit_code < 129);
    if let Some(message) = message {
        let lines: Vec<&str> = message.trim().lines().collect();
        let is_cause = lines.iter().all(|line| line.starts_with("TR-"));
        let kept = if is_cause { &lines[..] } else { &lines[lines.len().saturating_sub(LAST_LINES)..] };
        text = format!("{text}: {}", kept.join("\n"));
    }

    text.truncate(text.floor_char_boundary(MESSAGE_BYTES_MAX));
    Some(text)
}

/// The exit code and message of a terminated container.
#[must_use]
pub fn end_of(pod: &Pod, container: &str) -> Option<(i32, String)> {
    let status = containers(pod).find(|c| c.name == container)?;
    let end = status.state.as_ref()?.terminated.as_ref()?;
    Some((end.exit_code, end.message.clone().unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use serde_json::{Value, json};

    use super::*;

    fn now() -> Timestamp {
        "2026-11-21T12:00:00Z".parse().unwrap()
    }

    fn pod(metadata: Value, status: Value) -> Pod {
        let mut base = json!({"name": "orders-0", "uid": "u", "creationTimestamp": "2026-11-21T11:59:00Z", "labels": {"tiderace.dev/epoch": "7"}});
        for (key, value) in metadata.as_object().unwrap() {
            base[key] = value.clone();
        }
        serde_json::from_value(json!({"metadata": base, "spec": {"nodeName": "n1", "containers": []}, "status": status})).unwrap()
    }

    fn container(state: Value) -> Value {
        json!({"containerStatuses": [
            {"name": "worker", "image": "a:1", "imageID": "", "ready": false, "restartCount": 2, "state": state,
             "lastState": {"terminated": {"exitCode": 3, "message": "TR-2002: division by zero\n"}}},
        ]})
    }

    #[test]
    fn causes_are_told_apart() {
        let waiting = |reason: &str| container(json!({"waiting": {"reason": reason, "message": "because"}}));
        let unscheduled = |why: &str| json!({"conditions": [{"type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": why}]});
        for (status, reason) in [
            (waiting("ImagePullBackOff"), Some("ImagePullFailed")),
            (waiting("ErrImageNeverPull"), Some("ImagePullFailed")),
            (waiting("CreateContainerConfigError"), Some("ContainerCannotStart")),
            (waiting("CrashLoopBackOff"), None),
            (waiting("ContainerCreating"), None),
            (unscheduled("0/3 nodes are available: 3 Insufficient cpu."), Some("PodUnschedulable")),
            (unscheduled("pod has unbound immediate PersistentVolumeClaims"), Some("VolumeNotBound")),
            (json!({}), None),
        ] {
            let found = problem(&pod(json!({}), status.clone()), now());
            assert_eq!(found.map(|t| t.reason), reason, "{status}");
        }

        let fresh = pod(json!({"creationTimestamp": "2026-11-21T11:59:58Z"}), unscheduled("Insufficient cpu"));
        assert_eq!(problem(&fresh, now()), None, "a pod gets time to be scheduled");
    }

    #[test]
    fn pods_that_never_start_say_why() {
        let init = |state: Value| {
            let container =
                json!({"name": "fetch", "image": "", "imageID": "", "ready": false, "restartCount": 0, "state": state});
            let status =
                json!({"conditions": [{"type": "Initialized", "status": "False"}], "initContainerStatuses": [container]});
            pod(json!({}), status)
        };

        let mut unscheduled = pod(json!({}), json!({"phase": "Pending"}));
        unscheduled.spec = serde_json::from_value(json!({"containers": [], "schedulerName": "volcano"})).unwrap();

        let evicted = pod(json!({}), json!({"phase": "Failed", "reason": "Evicted", "message": "ephemeral local storage"}));
        for (pod, reason, words) in [
            (init(json!({"terminated": {"exitCode": 2}})), "InitContainerFailed", "fetch of pod orders-0 has failed: exit 2"),
            (init(json!({"running": {"startedAt": "2026-11-21T11:59:00Z"}})), "PodInitializing", "fetch"),
            (unscheduled, "PodUnschedulable", "the scheduler volcano"),
            (evicted, "PodRefused", "ephemeral local storage"),
        ] {
            let found = problem(&pod, now()).unwrap();
            assert!(found.reason == reason && found.message.contains(words), "{found:?}");
        }

        assert_eq!(problem(&init(json!({"running": {"startedAt": "2026-11-21T11:59:50Z"}})), now()), None);
    }

    #[test]
    fn a_ready_container_counts_unless_its_node_is_lost() {
        let facts = |reason: Value| {
            let mut status = container(json!({"running": {}}));
            status["containerStatuses"][0]["ready"] = json!(true);
            status["conditions"] = json!([{"type": "Ready", "status": "False", "reason": reason, "message": "no target group"}]);
            worker(&pod(json!({}), status), now())
        };
        assert!(!facts(Value::Null).is_ready);

        let gated = facts(json!("ReadinessGatesNotReady"));
        assert!(gated.is_ready && gated.warnings[0].message.contains("no target group"), "{gated:?}");
    }

    #[test]
    fn a_probe_that_fails_is_no_cause() {
        let event = |reason: &str| {
            serde_json::from_value::<Event>(
                json!({"metadata": {}, "involvedObject": {}, "type": "Warning", "reason": reason, "message": "m"}),
            )
            .unwrap()
        };
        assert_eq!(problem_from_events("x", &[event("Unhealthy")]), None);

        let reason = |reason| problem_from_events("x", &[event("Unhealthy"), event(reason)]).unwrap().reason;
        assert_eq!((reason("FailedMount"), reason("Failed")), ("VolumeNotMounted", "ContainerCannotStart"));
    }

    #[test]
    fn a_pod_that_does_not_go_names_its_node() {
        let leaving = |at: &str| problem(&pod(json!({"deletionTimestamp": at}), json!({})), now());
        assert_eq!(leaving("2026-11-21T11:59:50Z"), None);
        assert!(leaving("2026-11-21T11:59:30Z").unwrap().message.contains("node n1"));
    }

    #[test]
    fn last_words_are_kept() {
        let facts = worker(&pod(json!({}), container(json!({"waiting": {"reason": "CrashLoopBackOff"}}))), now());
        assert_eq!(facts.last_end.as_deref(), Some("exit 3: TR-2002: division by zero"));
        assert!(facts.is_backing_off && facts.restarts == 2 && facts.epoch == 7 && !facts.is_running);
        let killed = container(json!({"terminated": {"exitCode": 137, "reason": "OOMKilled"}}));
        assert!(worker(&pod(json!({}), killed), now()).last_end.unwrap().starts_with("OOMKilled"));
    }
}
