//! Builds every pod of a job. All are made from the worker's, so that a namespace that admits and schedules one does so for all.

use serde_json::{Value, json};
use tiderace_crds::admin::{HEALTH_PORT, HTTPS_PORT, JOB_DIRECTORY, RoleEntry, SERVING_DIRECTORY, SQL_PORT};
use tiderace_crds::v1alpha1::ServingSpec;

use super::pod::{self, SAFE_TO_EVICT_ANNOTATION, module_mounts, push};
use super::{RENDERER_VERSION, Start, TemplateInput, job_files, serving};
use crate::model::names::{self, EPOCH_LABEL, JOB_LABEL};

/// The only container of the pods that copy, serve and delete snapshots.
pub(crate) const SNAPSHOT_CONTAINER: &str = "snapshot";
const LOST_NODE_TAINTS: [&str; 2] = ["node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable"];
/// What a pod that runs once leaves out of the worker's.
const WORKER_ONLY_FIELDS: [&str; 6] =
    ["initContainers", "topologySpreadConstraints", "readinessGates", "resourceClaims", "resources", "hostname"];
/// What readers take from a worker's pod, so that they are admitted and scheduled alike. They get none of its secrets or rights.
const SHARED_FIELDS: [&str; 6] =
    ["securityContext", "imagePullSecrets", "nodeSelector", "tolerations", "priorityClassName", "runtimeClassName"];

/// What a pod is for.
#[derive(Clone, Copy)]
pub(super) enum PodKind<'a> {
    Worker {
        epoch: u64,
        version: u32,
        start: Start<'a>,
    },
    Reader(&'a ServingSpec),
    Check(CheckSize),
    /// It has no arguments yet.
    Snapshot(CheckSize),
}

/// The resource requests of a check pod, never more than its worker's. Which sizes a namespace admits depends on its LimitRanges.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CheckSize {
    /// Small requests with higher limits, so that it fits next to running pods.
    Small,
    /// Requests equal to its limits.
    Even,
    /// As much as the worker.
    Worker,
}

/// All sizes, the best first.
pub(crate) const CHECK_SIZES: [CheckSize; 3] = [CheckSize::Small, CheckSize::Even, CheckSize::Worker];

impl CheckSize {
    fn resources(self, worker: &Value) -> Value {
        let memory = |bytes: u64, text: &str| {
            let has = worker["limits"]["memory"].as_str().and_then(tiderace_crds::quantity::bytes);
            if has.is_some_and(|has| has < bytes) { worker["limits"]["memory"].clone() } else { json!(text) }
        };
        let requested = &worker["requests"]["cpu"];
        let is_less = requested.as_str().and_then(tiderace_crds::quantity::thousandths).is_some_and(|has| has < 100);
        let cpu = if is_less { requested.clone() } else { json!("100m") };

        // Set a CPU limit: a namespace with a CPU quota rejects pods without one.
        let most = json!({"cpu": "1", "memory": memory(512 << 20, "512Mi")});
        match self {
            Self::Small => json!({"requests": {"cpu": cpu, "memory": memory(128 << 20, "128Mi")}, "limits": most}),
            Self::Even => json!({"requests": most, "limits": most}),
            Self::Worker => worker.clone(),
        }
    }
}

/// Removes the rules that keep workers apart, and the labels by which those of the running workers would keep this pod away.
fn allow_beside_workers(template: &mut Value) {
    let affinity = template.pointer_mut("/spec/affinity").and_then(Value::as_object_mut);
    let Some(rules) = affinity.and_then(|affinity| affinity.remove("podAntiAffinity")) else { return };
    let Some(labels) = template["metadata"]["labels"].as_object_mut() else { return };
    for rule in rules["requiredDuringSchedulingIgnoredDuringExecution"].as_array().into_iter().flatten() {
        let selector = &rule["labelSelector"];
        let tests = |key: &str| selector["matchExpressions"].as_array().into_iter().flatten().any(|test| test["key"] == key);
        labels.retain(|key, value| selector["matchLabels"].get(key) != Some(value) && !tests(key));
    }
}

impl PodKind<'_> {
    /// A worker as the next change would start it, but in no epoch.
    pub(super) fn newest_worker() -> Self {
        Self::Worker { epoch: 0, version: RENDERER_VERSION, start: Start::default() }
    }
}

impl TemplateInput<'_> {
    pub(super) fn pod_template(&self, kind: PodKind<'_>) -> Value {
        let worker = || self.pod_template(PodKind::newest_worker());
        match kind {
            PodKind::Worker { epoch, version, start } => pod::template(self, epoch, version, start),
            PodKind::Reader(serving) => reader(self, &worker(), serving),
            PodKind::Check(size) => check(self, worker(), size),
            PodKind::Snapshot(size) => {
                let labels =
                    json!({"app.kubernetes.io/name": "streamingjob-snapshot", "app.kubernetes.io/component": "snapshot"});
                running_once(self, worker(), SNAPSHOT_CONTAINER, size, &labels)
            }
        }
    }
}

/// A container with the worker's image and restrictions, and only a folder for temporary files.
fn container(plan: &TemplateInput<'_>, worker: &Value, name: &str, resources: &Value) -> Value {
    let mut container = json!({
        "name": name,
        "image": plan.image,
        "resources": resources,
        "volumeMounts": [{"name": "tmp", "mountPath": "/tmp"}],
        "terminationMessagePolicy": "FallbackToLogsOnError",
    });
    copy(&["securityContext", "imagePullPolicy"], pod::worker_of(worker).unwrap_or(&Value::Null), &mut container);
    container
}

fn copy(fields: &[&str], from: &Value, to: &mut Value) {
    for field in fields.iter().filter(|field| !from[field].is_null()) {
        to[field] = from[field].clone();
    }
}

/// Turns the worker's `template` into that of a small pod with one container, which no selector of the workers matches.
fn running_once(plan: &TemplateInput<'_>, mut template: Value, name: &str, size: CheckSize, labels: &Value) -> Value {
    let mut container = container(plan, &template, name, &size.resources(&pod::resources_of(plan.spec)));
    container["terminationMessagePath"] = json!("/dev/termination-log");

    if let Some(pod) = template["spec"].as_object_mut() {
        pod.retain(|field, _| !WORKER_ONLY_FIELDS.contains(&field.as_str()));
        pod.insert("restartPolicy".to_owned(), json!("Never"));
        pod.insert("terminationGracePeriodSeconds".to_owned(), json!(1));
        pod.insert("containers".to_owned(), json!([container]));
        pod.insert("volumes".to_owned(), json!([{"name": "tmp", "emptyDir": {"sizeLimit": "64Mi"}}]));

        // By default a pod stays on a lost node for five minutes.
        let evicted =
            LOST_NODE_TAINTS.map(|key| json!({"key": key, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 0}));
        let own = pod.get("tolerations").and_then(Value::as_array).into_iter().flatten().cloned();
        pod.insert("tolerations".to_owned(), evicted.into_iter().chain(own).collect());
    }

    if let Some(all) = template["metadata"]["labels"].as_object_mut() {
        all.extend(labels.as_object().cloned().unwrap_or_default());
        all.remove(EPOCH_LABEL);
        all.remove(JOB_LABEL);
        // A mesh's sidecar would outlive the container.
        all.insert("sidecar.istio.io/inject".to_owned(), json!("false"));
    }

    if let Some(annotations) = template["metadata"]["annotations"].as_object_mut() {
        annotations.insert("kubectl.kubernetes.io/default-container".to_owned(), json!(name));
        annotations.insert("linkerd.io/inject".to_owned(), json!("disabled"));
        annotations.remove(SAFE_TO_EVICT_ANNOTATION);
    }

    plan.labels.put(&mut template["metadata"], true);
    allow_beside_workers(&mut template);
    template
}

fn check(plan: &TemplateInput<'_>, worker: Value, size: CheckSize) -> Value {
    let mut labels = check_labels(plan.job);
    labels[names::CHECK_LABEL] = json!(plan.job);
    let mut template = running_once(plan, worker, "check", size, &labels);
    let pod = &mut template["spec"];
    pod["containers"][0]["args"] =
        json!(["check", "--format", "json", "--termination-log", "/dev/termination-log", JOB_DIRECTORY]);

    let job_volume = json!({"name": "job", "configMap": {"name": plan.revision, "items": job_files(plan.spec)}});
    let job_mount = json!({"name": "job", "mountPath": JOB_DIRECTORY, "readOnly": true});
    pod["volumes"] = json!([job_volume, pod["volumes"][0]]);
    pod["containers"][0]["volumeMounts"] = json!([job_mount, pod["containers"][0]["volumeMounts"][0]]);

    for (volume, mount) in module_mounts(plan) {
        if pod["volumes"].as_array().is_some_and(|all| all.iter().all(|known| known["name"] != volume["name"])) {
            push(&mut pod["volumes"], volume.clone());
        }
        push(&mut pod["containers"][0]["volumeMounts"], mount.clone());
    }

    template
}

/// Labels of a check's Job; they don't match the workers' selector.
#[must_use]
pub(super) fn check_labels(job: &str) -> Value {
    let mut labels = json!(names::labels(job));
    labels["app.kubernetes.io/name"] = json!(names::CHECK_NAME);
    labels["app.kubernetes.io/component"] = json!("check");
    labels
}

fn reader(plan: &TemplateInput<'_>, worker: &Value, serving: &ServingSpec) -> Value {
    let size = serving.resources.clone().unwrap_or_default();
    let mut resources = pod::resources_of(plan.spec);
    for bound in ["requests", "limits"] {
        if let Some(cpu) = &size.cpu {
            resources[bound]["cpu"] = json!(cpu.to_string());
        }
        if let Some(memory) = &size.memory {
            resources[bound]["memory"] = json!(memory.to_string());
        }
    }

    let probe = |path: &str, period: u32| json!({"httpGet": {"path": path, "port": "health"}, "periodSeconds": period, "timeoutSeconds": 3, "failureThreshold": 6});
    let mut container = container(plan, worker, "reader", &resources);
    container["args"] = json!([
        "read",
        format!("https://{}:{HTTPS_PORT}", names::sql_host(plan.job, plan.namespace)),
        format!("--role={}", RoleEntry::READER),
        format!("--serving-directory={SERVING_DIRECTORY}"),
        format!("--sql-port={SQL_PORT}"),
        format!("--http-port={HTTPS_PORT}"),
        format!("--health-port={HEALTH_PORT}"),
        "--shutdown-delay=5s",
        "--log=json",
    ]);
    container["ports"] = json!([{"name": "health", "containerPort": HEALTH_PORT, "protocol": "TCP"}]);
    container["livenessProbe"] = probe("/livez", 10);
    container["readinessProbe"] = probe("/readyz", 1);

    let spread = ["topology.kubernetes.io/zone", "kubernetes.io/hostname"].map(|key| {
        let selector = json!({"matchLabels": names::reader_selector(plan.job)});
        json!({"maxSkew": 1, "topologyKey": key, "whenUnsatisfiable": "ScheduleAnyway", "labelSelector": selector})
    });
    let mut template = json!({
        "metadata": {"labels": names::labels(plan.job), "annotations": {SAFE_TO_EVICT_ANNOTATION: "true"}},
        "spec": {
            "automountServiceAccountToken": false, "enableServiceLinks": false, "containers": [container],
            "volumes": [{"name": "tmp", "emptyDir": {}}], "topologySpreadConstraints": spread,
        },
    });

    copy(&SHARED_FIELDS, &worker["spec"], &mut template["spec"]);
    if let Some(nodes) = worker.pointer("/spec/affinity/nodeAffinity") {
        template["spec"]["affinity"]["nodeAffinity"] = nodes.clone();
    }

    serving::add_to_pod(&mut template, plan.job);
    label_as_reader(plan.job, &mut template);
    plan.labels.put(&mut template["metadata"], true);
    template
}

pub(super) fn label_as_reader(job: &str, object: &mut Value) {
    let component = ("app.kubernetes.io/component".to_owned(), "reader".to_owned());
    for (key, value) in names::reader_selector(job).into_iter().chain([component]) {
        object["metadata"]["labels"][key] = json!(value);
    }
}
