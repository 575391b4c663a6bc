//! The worker's pod template.
//!
//! It meets the "restricted" Pod Security Standard, and unless it shares cores its requests equal its limits, so that the
//! kubelet's static CPU manager gives it cores of its own.

use serde_json::{Value, json};
use tiderace_crds::admin::v1::{RESCALE_VARIABLE, StartOrder};
use tiderace_crds::admin::{
    ADMIN_PORT, CHECKPOINTED_FILE, EPOCH_VARIABLE, HEALTH_PORT, JOB_DIRECTORY, JOB_UID_VARIABLE, NODE_VARIABLE,
    OTLP_ATTRIBUTES_VARIABLE, OTLP_VARIABLE, PEER_PORT, PEERS_VARIABLE, POD_IP_VARIABLE, POD_NAME_VARIABLE, PREVIOUS_DIRECTORY,
    PREVIOUS_PLAN_VERSION_VARIABLE, SECRETS_DIRECTORY, SHARES_CORES_VARIABLE, START_VARIABLE, TLS_DIRECTORY, WORK_DIRECTORY,
    ZONE_VARIABLE,
};
use tiderace_crds::v1alpha1::StreamingJobSpec;

use super::merge::merge;
use super::{CHECKPOINT_MARKER_VERSION, IN_PLACE_VERSION, START_ORDER_VERSION, Start, TemplateInput, job_files};
use crate::model::names::{self, EPOCH_LABEL, JOB_LABEL, REVISION_ANNOTATION, WORK_VOLUME, WORKER_CONTAINER};

/// The minimum drain time on SIGTERM, in seconds. From version 2 on the worker gets `deletion.timeoutSeconds`, because foreground
/// deletion, which GitOps tools use, removes the pod before the operator can order a drain.
const DRAIN_SECONDS: u32 = 25;
/// How long after that the kubelet waits before SIGKILL, seconds.
const END_SECONDS: u32 = 5;
/// How long a worker may take to plan and to load its state, seconds: for version 1, and from version 2 on.
const START_SECONDS: [u32; 2] = [300, 1800];
/// The user that the image runs as.
const USER: u32 = 65532;

pub(super) const SAFE_TO_EVICT_ANNOTATION: &str = "cluster-autoscaler.kubernetes.io/safe-to-evict";

/// The argument of `tiderace serve` with the number of workers.
const WORKERS_FLAG: &str = "--workers";

/// Container fields that a user's template may not override.
const OWNED_CONTAINER_FIELDS: [&str; 5] = ["command", "args", "image", "ports", "resources"];
/// Volumes that are the operator's, and their mounts in the worker.
const OWNED_VOLUMES: [&str; 6] = ["job", "tls", WORK_VOLUME, "secrets", PREVIOUS_VOLUME, SERVING_VOLUME];
/// The volume with the roles and the certificate for clients.
pub(super) const SERVING_VOLUME: &str = "tiderace-serving";
/// The volume with the revision that wrote the job's state.
const PREVIOUS_VOLUME: &str = "tiderace-previous";

/// Renders the pod template for `epoch` with the given template version, and merges the user's template over it.
#[must_use]
pub(super) fn template(plan: &TemplateInput<'_>, epoch: u64, version: u32, start: Start<'_>) -> Value {
    let spec = plan.spec;
    let start = if version >= START_ORDER_VERSION { start } else { Start::default() };
    let is_first = version == 1;
    let drain_seconds =
        if is_first { DRAIN_SECONDS } else { spec.deletion.clone().unwrap_or_default().timeout_seconds.max(DRAIN_SECONDS) };

    let mut labels = json!(names::labels(plan.job));
    labels[EPOCH_LABEL] = json!(epoch.to_string());

    let mut mounts = vec![
        json!({"name": "job", "mountPath": JOB_DIRECTORY, "readOnly": true}),
        json!({"name": "tls", "mountPath": TLS_DIRECTORY, "readOnly": true}),
        json!({"name": WORK_VOLUME, "mountPath": WORK_DIRECTORY}),
        json!({"name": "tmp", "mountPath": "/tmp"}),
    ];

    let mut volumes = vec![
        job_volume(plan, version),
        json!({"name": "tls", "secret": {"secretName": names::worker_secret(plan.job), "defaultMode": 0o440}}),
        json!({"name": "tmp", "emptyDir": {"sizeLimit": "64Mi"}}),
    ];

    if !spec.sql.secret_refs.is_empty() {
        mounts.push(json!({"name": "secrets", "mountPath": SECRETS_DIRECTORY, "readOnly": true}));
        volumes.push(secrets_volume(plan));
    }

    if spec.storage.is_none() {
        volumes.push(json!({"name": WORK_VOLUME, "emptyDir": {}}));
    }

    let container = worker_container(plan, epoch, version, drain_seconds, &mounts);
    let mut pod = json!({
        "automountServiceAccountToken": false,
        "serviceAccountName": plan.job,
        "enableServiceLinks": false,
        "terminationGracePeriodSeconds": drain_seconds + END_SECONDS,
        "securityContext": pod_security(plan),
        "containers": [container],
        "volumes": volumes,
        "topologySpreadConstraints": [{
            "maxSkew": 1, "topologyKey": "topology.kubernetes.io/zone", "whenUnsatisfiable": "ScheduleAnyway",
            "labelSelector": {"matchLabels": names::selector(plan.job)},
        }],
    });

    if !spec.image_pull_secrets.is_empty() {
        pod["imagePullSecrets"] = json!(spec.image_pull_secrets);
    } else if !is_first && !plan.image_pull_secrets.is_empty() {
        pod["imagePullSecrets"] = plan.image_pull_secrets.iter().map(|name| json!({"name": name})).collect();
    }

    let mut annotations =
        json!({REVISION_ANNOTATION: plan.revision, "kubectl.kubernetes.io/default-container": WORKER_CONTAINER});
    if !is_first {
        // Both ports end at the worker: one has its own mTLS, the other is for the kubelet.
        let ports = json!(format!("{HEALTH_PORT},{ADMIN_PORT}"));
        annotations["traffic.sidecar.istio.io/excludeInboundPorts"] = ports.clone();
        annotations["config.linkerd.io/skip-inbound-ports"] = ports;
    }

    if version >= START_ORDER_VERSION {
        if spec.has_durable_storage() {
            // The cluster autoscaler never removes the node of a pod with an emptyDir unless it is told that it may.
            annotations[SAFE_TO_EVICT_ANNOTATION] = json!("true");
        }
        if let Some(architecture) = plan.architecture.filter(|_| spec.image.is_none()) {
            pod["nodeSelector"] = json!({"kubernetes.io/arch": architecture});
        }
    }

    let mut base = json!({"metadata": {"labels": labels, "annotations": annotations}, "spec": pod});
    if spec.replicas > 1 || start.order.is_some_and(|order| order.previous_workers > 1) {
        add_peers(&mut base, plan, version);
    } else if version >= IN_PLACE_VERSION && can_grow_in_place(spec) {
        // For a rescale. Older images would refuse an argument, but ignore a variable and then don't offer to follow.
        push(&mut base["spec"]["containers"][0]["env"], json!({"name": PEERS_VARIABLE, "value": peers(plan)}));
        add_identity(&mut base, plan.job, version);
    }

    if spec.copies() > 1 {
        add_placement(&mut base, plan.job);
    }

    if spec.serving.is_some() {
        super::serving::add_to_pod(&mut base, plan.job);
    }

    if let Some(order) = start.order {
        add_order(&mut base, order);
    }

    if let Some(revision) = start.previous_revision {
        add_previous(&mut base, revision, None);
    }

    let mut template = match &spec.pod_template() {
        Some(over) => merge(base, over),
        None => base,
    };
    if !is_first {
        super::restricted::hold(&mut template);
    }
    plan.labels.put(&mut template["metadata"], true);
    template
}

fn worker_container(plan: &TemplateInput<'_>, epoch: u64, version: u32, drain_seconds: u32, mounts: &[Value]) -> Value {
    let is_first = version == 1;
    let probe = |path: &str, period: u32, failures: u32| {
        json!({
            "httpGet": {"path": path, "port": "health", "scheme": "HTTP"},
            "periodSeconds": period, "timeoutSeconds": 3, "successThreshold": 1, "failureThreshold": failures,
        })
    };

    let mut container = json!({
        "name": WORKER_CONTAINER,
        "image": plan.image,
        "args": ["serve"],
        "env": [
            {"name": EPOCH_VARIABLE, "value": epoch.to_string()},
            {"name": "TIDERACE_DRAIN_SECONDS", "value": drain_seconds.to_string()},
        ],
        "ports": [
            {"name": "admin", "containerPort": ADMIN_PORT, "protocol": "TCP"},
            {"name": "health", "containerPort": HEALTH_PORT, "protocol": "TCP"},
        ],
        "resources": resources_of(plan.spec),
        "volumeMounts": mounts,
        "startupProbe": probe("/startupz", 1, START_SECONDS[usize::from(!is_first)]),
        "livenessProbe": probe("/livez", 10, 6),
        "readinessProbe": probe("/readyz", 1, 3),
        "terminationMessagePath": "/dev/termination-log",
        "terminationMessagePolicy": "FallbackToLogsOnError",
        "securityContext": container_security(),
    });

    if let Some(policy) = plan.image_pull_policy {
        container["imagePullPolicy"] = json!(policy);
    }

    if let (false, Some(environment)) = (is_first, container["env"].as_array_mut()) {
        environment.push(json!({"name": JOB_UID_VARIABLE, "value": plan.uid}));
    }

    if let (3.., Some(environment)) = (version, container["env"].as_array_mut()) {
        // Tells jobs of one name apart in Kafka's consumer groups.
        environment.push(json!({"name": "POD_NAMESPACE", "value": plan.namespace}));
    }

    if version >= START_ORDER_VERSION {
        // Files of an object store are cached here; the root file system is read-only.
        push(&mut container["env"], json!({"name": "XDG_CACHE_HOME", "value": format!("{WORK_DIRECTORY}/.cache")}));
    }

    if plan.spec.shared_cpu().is_some() {
        push(&mut container["env"], json!({"name": SHARES_CORES_VARIABLE, "value": "true"}));
    }

    if let (Some(endpoint), Some(environment)) = (plan.otlp_endpoint, container["env"].as_array_mut()) {
        environment.push(json!({"name": OTLP_VARIABLE, "value": endpoint}));
        let attributes = format!("k8s.namespace.name={},tiderace.deploy_epoch={epoch}", plan.namespace);
        environment.push(json!({"name": OTLP_ATTRIBUTES_VARIABLE, "value": attributes}));
    }

    container
}

/// The requests and limits of the worker's container.
pub(super) fn resources_of(spec: &StreamingJobSpec) -> Value {
    let limits = amounts_of(spec);
    let mut requests = limits.clone();
    if let Some(request) = spec.shared_cpu() {
        requests["cpu"] = json!(format!("{}m", request.millicores()));
    }
    json!({"requests": requests, "limits": limits})
}

/// The limits of the worker's container.
pub(crate) fn amounts_of(spec: &StreamingJobSpec) -> Value {
    let resources = spec.resources.clone().unwrap_or_default();
    let cpu = resources.cpu.map_or_else(|| names::CPU_DEFAULT.to_owned(), |cpu| cpu.to_string());
    let memory = resources.memory.map_or_else(|| names::MEMORY_DEFAULT.to_owned(), |memory| memory.to_string());
    let mut amounts = json!({"cpu": cpu, "memory": memory});
    if let Some(size) = spec.ephemeral_storage() {
        amounts["ephemeral-storage"] = json!(size.to_string());
    }
    amounts
}

/// Whether the pod of a single worker can get peers later. Another `peerPort` needs arguments and named ports.
pub(crate) fn can_grow_in_place(spec: &StreamingJobSpec) -> bool {
    spec.has_durable_storage() && spec.peer_port.is_none()
}

/// Whether `spec.config` puts the checkpoints in an object store.
pub(crate) fn has_shared_checkpoints(spec: &StreamingJobSpec) -> bool {
    spec.config.get("checkpoint.directory").is_some_and(|directory| tiderace_crds::bucket_of(directory).is_some())
}

/// Appends to a list, which is created if it is missing.
pub(super) fn push(list: &mut Value, item: Value) {
    match list.as_array_mut() {
        Some(items) => items.push(item),
        None => *list = json!([item]),
    }
}

fn add_order(template: &mut Value, order: &StartOrder) {
    // The kubelet would expand `$(NAME)` in a URI.
    let text = json!(order).to_string().replace('$', "\\u0024");
    push(&mut template["spec"]["containers"][0]["env"], json!({"name": START_VARIABLE, "value": text}));
}

/// Mounts the revision that wrote the job's state. It is optional, as the pod may outlive that ConfigMap.
pub(super) fn add_previous(template: &mut Value, revision: &str, plan_version: Option<u32>) {
    push(&mut template["spec"]["volumes"], json!({"name": PREVIOUS_VOLUME, "configMap": {"name": revision, "optional": true}}));
    let container = &mut template["spec"]["containers"][0];
    push(&mut container["volumeMounts"], json!({"name": PREVIOUS_VOLUME, "mountPath": PREVIOUS_DIRECTORY, "readOnly": true}));
    if let Some(version) = plan_version {
        push(&mut container["env"], json!({"name": PREVIOUS_PLAN_VERSION_VARIABLE, "value": version.to_string()}));
    }
}

/// The volume with the manifest and, once the job has had a checkpoint, the file that says so.
fn job_volume(plan: &TemplateInput<'_>, version: u32) -> Value {
    let manifest = json!({"name": plan.revision, "items": job_files(plan.spec)});
    if version < CHECKPOINT_MARKER_VERSION || plan.spec.storage.is_none() {
        return json!({"name": "job", "configMap": manifest});
    }
    let item = json!({"key": names::definition(plan.spec, plan.statements), "path": CHECKPOINTED_FILE});
    let marker = json!({"name": names::checkpoint_marker(plan.job), "optional": true, "items": [item]});
    json!({"name": "job", "projected": {"sources": [{"configMap": manifest}, {"configMap": marker}]}})
}

/// A variable with the value of a field of the pod.
fn field(name: &str, path: &str) -> Value {
    json!({"name": name, "valueFrom": {"fieldRef": {"apiVersion": "v1", "fieldPath": path}}})
}

/// Keeps workers with copies apart, and tells them where they are, so that they choose standbys elsewhere.
fn add_placement(template: &mut Value, job: &str) {
    let environment = &mut template["spec"]["containers"][0]["env"];
    push(environment, field(NODE_VARIABLE, "spec.nodeName"));
    // Kubernetes copies this label from the node since 1.35. Before that the variable is empty.
    push(environment, field(ZONE_VARIABLE, "metadata.labels['topology.kubernetes.io/zone']"));
    // A spread constraint alone is often outweighed by a node with more room, and a local volume makes that choice last.
    let term = json!({"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": names::selector(job)}});
    template["spec"]["affinity"]["podAntiAffinity"]["preferredDuringSchedulingIgnoredDuringExecution"] =
        json!([{"weight": 100, "podAffinityTerm": term}]);
}

/// The pattern of the workers' addresses.
fn peers(plan: &TemplateInput<'_>) -> String {
    let port = plan.spec.peer_port.unwrap_or(PEER_PORT);
    format!("{}-{{ordinal}}.{}.{}.svc:{port}", plan.job, names::headless_service(plan.job), plan.namespace)
}

/// Tells each pod which one it is, and spreads them over the nodes.
fn add_identity(template: &mut Value, job: &str, version: u32) {
    let environment = &mut template["spec"]["containers"][0]["env"];
    push(environment, field(POD_NAME_VARIABLE, "metadata.name"));
    push(environment, field(POD_IP_VARIABLE, "status.podIP"));

    if version >= IN_PLACE_VERSION {
        // The kubelet reads the annotation anew for each start of the container.
        push(environment, field(RESCALE_VARIABLE, &format!("metadata.annotations['{}']", names::RESCALE_ANNOTATION)));
    }

    let by_host = json!({
        "maxSkew": 1, "topologyKey": "kubernetes.io/hostname", "whenUnsatisfiable": "ScheduleAnyway",
        "labelSelector": {"matchLabels": names::selector(job)},
    });
    push(&mut template["spec"]["topologySpreadConstraints"], by_host);
}

/// Adds what several workers need to find and reach each other.
fn add_peers(template: &mut Value, plan: &TemplateInput<'_>, version: u32) {
    add_identity(template, plan.job, version);
    let peer_port = plan.spec.peer_port.unwrap_or(PEER_PORT);
    let container = &mut template["spec"]["containers"][0];

    // Arguments rather than variables: an older image would ignore a variable, and each pod would run the whole job.
    container["args"] = json!(["serve", WORKERS_FLAG, plan.spec.replicas.to_string(), "--peers", peers(plan)]);
    push(&mut container["ports"], json!({"name": "peer", "containerPort": peer_port, "protocol": "TCP"}));
    let mut inbound_ports = format!("{HEALTH_PORT},{ADMIN_PORT},{peer_port}");

    // Workers that are given an order fetch checkpoint files from each other's admin API.
    let mut outbound_ports =
        if version >= START_ORDER_VERSION { format!("{ADMIN_PORT},{PEER_PORT}") } else { PEER_PORT.to_string() };
    if plan.spec.peer_port.is_some() {
        let port = peer_port.saturating_add(1);
        push(&mut container["args"], json!(format!("--transfer-port={port}")));
        push(&mut container["ports"], json!({"name": "transfer", "containerPort": port, "protocol": "TCP"}));
        inbound_ports = format!("{inbound_ports},{port}");
        outbound_ports = format!("{peer_port},{port}");
    }

    // Peers have their own mTLS, and a proxy would hide a broken connection.
    let annotations = &mut template["metadata"]["annotations"];
    for (inbound, outbound) in [
        ("traffic.sidecar.istio.io/excludeInboundPorts", "traffic.sidecar.istio.io/excludeOutboundPorts"),
        ("config.linkerd.io/skip-inbound-ports", "config.linkerd.io/skip-outbound-ports"),
    ] {
        annotations[inbound] = json!(inbound_ports);
        annotations[outbound] = json!(outbound_ports);
    }
}

/// The number of workers that a rendered template starts, unless it is a single one without peers.
pub(crate) fn workers_of(template: &Value) -> Option<u32> {
    worker_of(template)?["args"]
        .as_array()?
        .iter()
        .skip_while(|argument| *argument != WORKERS_FLAG)
        .nth(1)?
        .as_str()?
        .parse()
        .ok()
}

/// The order that a rendered template gives its workers.
pub(crate) fn order_of(template: &Value) -> Option<StartOrder> {
    let variable = worker_of(template)?["env"].as_array()?.iter().find(|variable| variable["name"] == START_VARIABLE)?;
    serde_json::from_str(variable["value"].as_str()?).ok()
}

pub(super) fn worker_of(template: &Value) -> Option<&Value> {
    template.pointer("/spec/containers")?.as_array()?.iter().find(|container| container["name"] == WORKER_CONTAINER)
}

/// The volumes of the user's template that may hold the job's WASM modules, with their mounts. Planning reads the modules. Only
/// kinds that a second pod can always mount are included.
pub(crate) fn module_mounts<'a>(plan: &TemplateInput<'a>) -> Vec<(&'a Value, &'a Value)> {
    let Some(template) = plan.spec.template.as_ref().filter(|_| plan.statements.to_lowercase().contains("wasm")) else {
        return Vec::new();
    };

    let with_volume = |mount: &'a Value| {
        let volume = template["spec"]["volumes"].as_array()?.iter().find(|volume| volume["name"] == mount["name"])?;
        ["configMap", "image"].iter().any(|kind| volume[kind].is_object()).then_some((volume, mount))
    };

    worker_of(template)
        .and_then(|worker| worker["volumeMounts"].as_array())
        .into_iter()
        .flatten()
        .filter_map(with_volume)
        .collect()
}

/// Why a user's template can't be merged, if it would override something that a worker needs.
#[must_use]
pub(crate) fn forbidden(template: &Value) -> Option<String> {
    let refuse =
        |field: &str| Some(format!("spec.template cannot set {field}: the operator derives it from other fields of the job"));

    for part in ["/metadata", "/metadata/labels", "/spec", "/spec/containers", "/spec/volumes"] {
        if template.pointer(part).is_some_and(Value::is_null) {
            return Some(format!("spec.template cannot remove {}: the worker needs it", part[1..].replace('/', ".")));
        }
    }

    if let Some(labels) = template.pointer("/metadata/labels").and_then(Value::as_object) {
        for label in [JOB_LABEL, EPOCH_LABEL, names::MANAGED_BY_LABEL, "app.kubernetes.io/name"] {
            if labels.contains_key(label) {
                return refuse(&format!("metadata.labels[{label}]"));
            }
        }
    }

    for field in ["restartPolicy", "hostname", "subdomain", "imagePullSecrets"] {
        if template.pointer(&format!("/spec/{field}")).is_some() {
            return refuse(&format!("spec.{field}"));
        }
    }

    for (list, owned) in [("containers", [WORKER_CONTAINER].as_slice()), ("volumes", &OWNED_VOLUMES)] {
        let Some(value) = template.pointer(&format!("/spec/{list}")).filter(|v| !v.is_null()) else { continue };
        let Some(items) = value.as_array() else { return Some(format!("spec.template.spec.{list} must be a list")) };

        for item in items {
            let Some(name) = item["name"].as_str() else {
                return Some(format!("spec.template.spec.{list}: every item must have a name, because items are merged by name"));
            };
            if !owned.contains(&name) {
                continue;
            }
            if list == "volumes" {
                return refuse(&format!("the volume {name}"));
            }
            if let Some(field) = OWNED_CONTAINER_FIELDS.iter().find(|field| item.get(**field).is_some()) {
                return refuse(&format!("{field} of the container {name}"));
            }
            if let Some(field) = ["env", "volumeMounts"].iter().find(|field| item.get(**field).is_some_and(Value::is_null)) {
                return Some(format!("spec.template cannot remove {field} of the container {name}: the worker needs it"));
            }

            let mounts = item["volumeMounts"].as_array().cloned().unwrap_or_default();
            if mounts.iter().any(|mount| mount["name"].is_null()) {
                return Some("spec.template: every volumeMount must have a name".to_owned());
            }

            if let Some(mount) =
                mounts.iter().filter_map(|mount| mount["name"].as_str()).find(|name| OWNED_VOLUMES.contains(name))
            {
                return refuse(&format!("the mount of the volume {mount} in the container {name}"));
            }

            let variables = item["env"].as_array().cloned().unwrap_or_default();
            let is_given = |name: &str| variables.iter().any(|variable| variable["name"] == name);
            if let Some(name) =
                [EPOCH_VARIABLE, JOB_UID_VARIABLE, START_VARIABLE, RESCALE_VARIABLE].into_iter().find(|name| is_given(name))
            {
                return refuse(&format!("the variable {name}"));
            }
        }
    }

    None
}

fn secrets_volume(plan: &TemplateInput<'_>) -> Value {
    let sources: Vec<Value> = plan
        .spec
        .sql
        .secret_refs
        .iter()
        .map(|(name, at)| json!({"secret": {"name": at.name, "items": [{"key": at.key, "path": name}]}}))
        .collect();
    json!({"name": "secrets", "projected": {"defaultMode": 0o440, "sources": sources}})
}

fn pod_security(plan: &TemplateInput<'_>) -> Value {
    let seccomp = match &plan.spec.seccomp {
        Some(seccomp) => json!({"type": "Localhost", "localhostProfile": seccomp.localhost_profile}),
        None => json!({"type": "RuntimeDefault"}),
    };
    json!({
        "runAsNonRoot": true, "runAsUser": USER, "runAsGroup": USER, "fsGroup": USER, "fsGroupChangePolicy": "OnRootMismatch",
        "seccompProfile": seccomp,
    })
}

fn container_security() -> Value {
    json!({"allowPrivilegeEscalation": false, "readOnlyRootFilesystem": true, "capabilities": {"drop": ["ALL"]}})
}
