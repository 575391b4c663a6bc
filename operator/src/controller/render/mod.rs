//! Renders the objects that a job owns as JSON, exactly as they are applied.
//!
//! ```text
//! TemplateInput ──▶ ServiceAccount, Services, NetworkPolicy, PodDisruptionBudget, PodMonitor      (settings: written whenever they differ)
//!      ──▶ ConfigMap of the revision                                                     (immutable, one for each revision)
//!      ──▶ StatefulSet of an epoch                                                       (written by an operation alone)
//!      ──▶ Job that checks the plan
//! ```
//! Rendering is versioned: a job's StatefulSet keeps the version that rendered its running epoch until the job is changed. So a
//! new operator restarts nothing.

pub mod job_labels;
mod merge;
mod pod;
mod pod_kinds;
mod readers;
mod restricted;
mod serving;

pub(crate) use merge::merge;
pub(crate) use pod::forbidden as forbidden_in_template;
pub(crate) use pod::{amounts_of, can_grow_in_place, has_shared_checkpoints, module_mounts, order_of, workers_of};
pub use pod_kinds::CheckSize;
pub(crate) use pod_kinds::{CHECK_SIZES, SNAPSHOT_CONTAINER};
pub use restricted::beyond_restricted;

use std::collections::BTreeMap;

use serde_json::{Value, json};
use tiderace_crds::admin::v1::StartOrder;
use tiderace_crds::admin::{ADMIN_PORT, HEALTH_PORT, PEER_PORT};
use tiderace_crds::v1alpha1::{NetworkPolicyMode, StreamingJobSpec, StreamingJobStatus};

use crate::controller::decide::{SINGLE_COPY, UNDER_REPLICATED, find, keeps_copies};
use crate::controller::render::job_labels::JobLabels;
use crate::controller::render::pod_kinds::PodKind;
use crate::model::names::{self, RENDERED_ANNOTATION, REVISION_ANNOTATION, WORK_VOLUME};

/// The version used for new epochs. Raise it with every change of [`pod`] or of the StatefulSet, and keep the old one.
pub const RENDERER_VERSION: u32 = 5;

/// The first version whose pods mount the checkpoint marker.
pub(crate) const CHECKPOINT_MARKER_VERSION: u32 = 3;

/// The first version whose pods are given a [`StartOrder`].
pub(crate) const START_ORDER_VERSION: u32 = 4;

/// The first version whose pods can follow a rescale.
pub(crate) const IN_PLACE_VERSION: u32 = 5;

/// Label with the job's name on the pods that copy its snapshots.
const SNAPSHOT_OF_LABEL: &str = "tiderace.dev/snapshot-of";

/// A ConfigMap may hold this many bytes in total; the rest is for the other key and the object itself.
pub const CONFIG_MAP_BYTES_MAX: usize = 1 << 20;

/// The input from which objects are rendered.
#[derive(Clone, Copy, Debug)]
pub struct TemplateInput<'a> {
    /// The job's name.
    pub job: &'a str,
    /// Its namespace.
    pub namespace: &'a str,
    /// Its uid, for owner references.
    pub uid: &'a str,
    /// The labels that it propagates.
    pub labels: JobLabels<'a>,
    /// The spec that workers are rendered from: the manifest's, or the stored one of a revision.
    pub spec: &'a StreamingJobSpec,
    /// The statements, whether inline or from a ConfigMap.
    pub statements: &'a str,
    /// The revision of the spec and statements.
    pub revision: &'a str,
    /// The image, with the default applied.
    pub image: &'a str,
    /// The operator's setting.
    pub image_pull_policy: Option<&'a str>,
    /// The namespace that the operator's own pods are in, for the NetworkPolicy.
    pub operator_namespace: &'a str,
    /// A collector for the worker's spans: the operator's setting.
    pub otlp_endpoint: Option<&'a str>,
    /// The operator's default image pull secrets.
    pub image_pull_secrets: &'a [String],
    /// Labels of every job's PodMonitor: the operator's setting.
    pub pod_monitor_labels: &'a BTreeMap<String, String>,
    /// The only CPU architecture that the operator's default image runs on.
    pub architecture: Option<&'a str>,
}

/// What an epoch's workers start from. Versions before [`START_ORDER_VERSION`] ignore it.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Start<'a> {
    pub order: Option<&'a StartOrder>,
    /// The revision that wrote the job's state.
    pub previous_revision: Option<&'a str>,
}

/// The per-deployment parameters of a StatefulSet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Scale<'a> {
    /// The deploy epoch of its pods.
    pub epoch: u64,
    /// The number of pods.
    pub replicas: u32,
    /// The size that its claims request; immutable in an existing StatefulSet.
    pub claim_size: Option<&'a str>,
    /// The version of the templates.
    pub renderer_version: u32,
}

/// Why rendering failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RenderError {
    /// The user's template overrides something that the operator needs.
    #[error("{0}")]
    ForbiddenTemplate(String),
    /// The manifest and its statements don't fit into a ConfigMap.
    #[error(
        "the manifest and its statements are {bytes} bytes, but the limit for a ConfigMap is {CONFIG_MAP_BYTES_MAX}: shorten the statements"
    )]
    TooLarge {
        /// Their size.
        bytes: usize,
    },
    /// It couldn't be written as YAML.
    #[error("cannot serialize the manifest as YAML: {0}")]
    Unwritable(String),
}

impl TemplateInput<'_> {
    /// Objects that may change while workers run, in the order in which they are applied. `wanted` is the manifest as it is now.
    #[must_use]
    pub fn settings(&self, wanted: &StreamingJobSpec) -> Vec<Value> {
        let mut objects = Vec::new();
        if wanted.service_account_name().is_none() {
            let account = self.object("v1", "ServiceAccount", self.job, json!({"automountServiceAccountToken": false}));
            objects.push(with_metadata(account, "annotations", wanted.service_account_annotations()));
        }

        objects.push(self.object("v1", "Service", &names::headless_service(self.job), self.headless()));
        objects.push(self.object("v1", "Service", &names::api_service(self.job), self.api()));
        objects.extend(wanted.serving.as_ref().map(|_| self.sql_service(names::first_pod(self.job))));

        if wanted.network_policy.clone().unwrap_or_default().mode == NetworkPolicyMode::Restricted {
            let mut policy = self.network_policy();
            if let Some(serving) = &wanted.serving {
                pod::push(&mut policy["spec"]["ingress"], serving::ingress(serving));
                pod::push(&mut policy["spec"]["ingress"], serving::own_ingress(self.job));
            }
            objects.push(self.object("networking.k8s.io/v1", "NetworkPolicy", self.job, policy));
        }

        if wanted.pod_disruption_budget.as_ref().is_none_or(|budget| budget.enabled) {
            let body = json!({"spec": {
                "maxUnavailable": 1,
                "unhealthyPodEvictionPolicy": "AlwaysAllow",
                "selector": {"matchLabels": names::selector(self.job)},
            }});
            objects.push(self.object("policy/v1", "PodDisruptionBudget", self.job, body));
        }

        if wanted.monitoring.as_ref().is_some_and(|m| m.pod_monitor) {
            let body = json!({"spec": {
                "selector": {"matchLabels": names::selector(self.job)},
                "podMetricsEndpoints": [{"port": "health", "path": "/metrics"}],
            }});
            let monitor = self.object("monitoring.coreos.com/v1", "PodMonitor", self.job, body);
            let monitor = with_metadata(monitor, "labels", self.pod_monitor_labels);
            objects.push(with_metadata(monitor, "labels", wanted.pod_monitor_labels()));
        }

        objects.into_iter().map(|object| self.finish(object)).collect()
    }

    /// [`Self::settings`] and the checkpoint marker, once the job has one.
    ///
    /// The marker has a key for the definition that has had a checkpoint. A pod mounts the key of its own definition as an
    /// optional file, which therefore appears without a restart; the revision's ConfigMap is immutable and cannot hold it.
    pub(crate) fn settings_with_marker(&self, wanted: &StreamingJobSpec, status: &StreamingJobStatus) -> Vec<Value> {
        let mut objects = self.settings(wanted);
        let workers = &status.workers;

        if let Some(unavailable) = exceptional_budget(status)
            && let Some(budget) = objects.iter_mut().find(|object| object["kind"] == "PodDisruptionBudget")
        {
            budget["spec"]["maxUnavailable"] = unavailable;
            *budget = self.finish(budget.take());
        }

        if let Some(service) = objects.iter_mut().find(|object| object["metadata"]["name"] == names::sql_service(self.job)) {
            *service = self.finish(self.sql_service(names::serving_pod(self.job, status)));
        }

        if wanted.has_final_snapshot() {
            objects.push(self.finish(self.object("v1", "ConfigMap", &names::deletion_marker(self.job), json!({}))));
        }

        if workers.checkpointed.is_some() || (workers.fresh_start_nonce.is_some() && wanted.storage.is_some()) {
            let data: BTreeMap<&str, &str> = workers.checkpointed.iter().map(|c| (c.definition.as_str(), "true")).collect();
            objects.push(self.finish(self.object("v1", "ConfigMap", &names::checkpoint_marker(self.job), json!({"data": data}))));
        }

        objects
    }

    /// The revision's ConfigMap: the manifest that the worker reads, and from which the operator renders the revision again.
    pub fn config_map(&self) -> Result<Value, RenderError> {
        if let Some(reason) = self.spec.pod_template().as_ref().and_then(pod::forbidden) {
            return Err(RenderError::ForbiddenTemplate(reason));
        }

        let manifest = json!({
            "apiVersion": names::API_VERSION, "kind": "StreamingJob",
            "metadata": {"name": self.job, "namespace": self.namespace},
            "spec": names::worker_spec(self.spec),
        });

        let manifest = serde_saphyr::to_string(&manifest).map_err(|error| RenderError::Unwritable(error.to_string()))?;
        let mut data = json!({"job.yaml": manifest});
        let mut bytes = manifest.len();
        if self.spec.sql_config_maps().next().is_some() {
            data["job.sql"] = json!(self.statements);
            bytes += self.statements.len();
        }

        if let Some(request) = self.spec.shared_cpu() {
            data[names::CPU_REQUEST_KEY] = json!(request);
        }

        if bytes > CONFIG_MAP_BYTES_MAX - 4096 {
            return Err(RenderError::TooLarge { bytes });
        }

        Ok(self.finish(self.object("v1", "ConfigMap", self.revision, json!({"immutable": true, "data": data}))))
    }

    /// The StatefulSet of an epoch.
    #[must_use]
    pub fn stateful_set(&self, scale: Scale<'_>) -> Value {
        self.stateful_set_for(scale, Start::default())
    }

    /// The StatefulSet of an epoch whose workers are told what to start from. Pods beyond `spec.replicas` only hand over state.
    pub(crate) fn stateful_set_for(&self, scale: Scale<'_>, start: Start<'_>) -> Value {
        let mut spec = json!({
            "serviceName": names::headless_service(self.job),
            "replicas": scale.replicas,
            "podManagementPolicy": "Parallel",
            "updateStrategy": {"type": "OnDelete"},
            "revisionHistoryLimit": 3,
            "persistentVolumeClaimRetentionPolicy": {"whenDeleted": "Retain", "whenScaled": "Retain"},
            "selector": {"matchLabels": names::selector(self.job)},
            "template": self.pod_template(PodKind::Worker { epoch: scale.epoch, version: scale.renderer_version, start }),
        });

        if let Some(storage) = &self.spec.storage {
            let size = scale.claim_size.map_or_else(|| storage.size.to_string(), ToOwned::to_owned);
            let mut claim = json!({
                "accessModes": ["ReadWriteOnce"],
                "volumeMode": "Filesystem",
                "resources": {"requests": {"storage": size}},
            });
            if let Some(class) = &storage.storage_class_name {
                claim["storageClassName"] = json!(class);
            }

            spec["volumeClaimTemplates"] = json!([{
                "apiVersion": "v1", "kind": "PersistentVolumeClaim",
                "metadata": {"name": WORK_VOLUME, "labels": names::claim_labels(self.job)},
                "spec": claim,
            }]);
        }

        let mut set = self.finish(self.object("apps/v1", "StatefulSet", self.job, json!({"spec": spec})));
        set["metadata"]["annotations"][REVISION_ANNOTATION] = json!(self.revision);
        set["metadata"]["labels"][names::EPOCH_LABEL] = json!(scale.epoch.to_string());
        set
    }

    /// A standalone worker pod, for a dry run that reveals what the namespace forbids.
    #[must_use]
    pub fn pod(&self) -> Value {
        let mut pod = self.standalone(PodKind::newest_worker());
        if self.spec.storage.is_some()
            && let Some(volumes) = pod["spec"]["volumes"].as_array_mut()
        {
            volumes.push(json!({"name": WORK_VOLUME, "emptyDir": {}}));
        }

        pod
    }

    /// A standalone check pod, for a dry run.
    #[must_use]
    pub fn check_pod(&self, size: CheckSize) -> Value {
        self.standalone(PodKind::Check(size))
    }

    /// A standalone pod that works on snapshots, for a dry run and as a template.
    pub(crate) fn snapshot_pod(&self, size: CheckSize) -> Value {
        self.standalone(PodKind::Snapshot(size))
    }

    fn standalone(&self, kind: PodKind<'_>) -> Value {
        let mut pod = self.pod_template(kind);
        pod["apiVersion"] = json!("v1");
        pod["kind"] = json!("Pod");
        pod["metadata"]["name"] = json!(format!("{}-dry-run", self.job));
        pod["metadata"]["namespace"] = json!(self.namespace);
        pod
    }

    /// The StatefulSet under an unused name, for a dry run: it is validated differently from its pod.
    #[must_use]
    pub fn set_for_dry_run(&self) -> Value {
        let mut set = self.stateful_set(Scale { epoch: 0, replicas: 1, claim_size: None, renderer_version: RENDERER_VERSION });
        set["metadata"]["name"] = json!(format!("{}-dry-run", self.job));
        set
    }

    /// The Job that plans the revision with its own image.
    #[must_use]
    pub fn check_job(&self) -> Value {
        self.check_job_of(CheckSize::Small)
    }

    /// The check Job, with a pod of the given size.
    #[must_use]
    pub fn check_job_of(&self, size: CheckSize) -> Value {
        self.check_job_after(size, None, None)
    }

    /// The check Job that also says what the change does to the state of `previous_revision`.
    pub(crate) fn check_job_after(&self, size: CheckSize, previous_revision: Option<&str>, plan_version: Option<u32>) -> Value {
        let mut template = self.pod_template(PodKind::Check(size));
        if let Some(revision) = previous_revision {
            pod::add_previous(&mut template, revision, plan_version);
        }

        let body = json!({"spec": {
            "backoffLimit": 0,
            "ttlSecondsAfterFinished": 3600,
            "completions": 1,
            "parallelism": 1,
            "template": template,
        }});

        let mut job = self.object("batch/v1", "Job", &names::check_job(self.revision, self.image), body);
        job["metadata"]["labels"] = pod_kinds::check_labels(self.job);
        self.finish(job)
    }

    /// A Secret of the job.
    #[must_use]
    pub fn secret(&self, name: &str, kind: &str, data: &BTreeMap<&str, String>) -> Value {
        self.finish(self.object("v1", "Secret", name, json!({"type": kind, "stringData": data})))
    }

    /// An object with the operator's labels, and the job as its owner; pass it to `finish` afterwards.
    fn object(&self, api_version: &str, kind: &str, name: &str, body: Value) -> Value {
        let mut object = json!({
            "apiVersion": api_version,
            "kind": kind,
            "metadata": {
                "name": name,
                "namespace": self.namespace,
                "labels": names::labels(self.job),
                "ownerReferences": [owner_reference(self.job, self.uid)],
            },
        });

        if let (Some(object), Value::Object(body)) = (object.as_object_mut(), body) {
            object.extend(body);
        }

        object
    }

    /// Adds the job's own labels to an object, and stores the hash of the result in its annotations.
    fn finish(&self, mut object: Value) -> Value {
        self.labels.put(&mut object["metadata"], false);
        let hash = names::hash_object(&object);
        object["metadata"]["annotations"][RENDERED_ANNOTATION] = json!(hash);
        object
    }

    fn headless(&self) -> Value {
        json!({"spec": {
            "clusterIP": "None",
            "publishNotReadyAddresses": true,
            "selector": names::selector(self.job),
            // The peer port is here and in the NetworkPolicy for every job, so that a refused change of `replicas` cannot close it.
            "ports": [
                {"name": "admin", "port": ADMIN_PORT, "targetPort": "admin", "protocol": "TCP"},
                {"name": "peer", "port": PEER_PORT, "targetPort": PEER_PORT, "protocol": "TCP"},
            ],
        }})
    }

    fn api(&self) -> Value {
        json!({"spec": {
            "type": "ClusterIP",
            "selector": names::selector(self.job),
            "ports": [
                {"name": "admin", "port": ADMIN_PORT, "targetPort": "admin", "protocol": "TCP"},
                {"name": "health", "port": HEALTH_PORT, "targetPort": "health", "protocol": "TCP"},
            ],
        }})
    }

    fn network_policy(&self) -> Value {
        json!({"spec": {
            "podSelector": {"matchLabels": names::selector(self.job)},
            "policyTypes": ["Ingress"],
            "ingress": [
                {
                    "from": [
                        {"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": self.operator_namespace}}},
                        {"podSelector": {"matchLabels": names::selector(self.job)}},
                        {"podSelector": {"matchLabels": {SNAPSHOT_OF_LABEL: self.job}}},
                    ],
                    "ports": [{"port": "admin", "protocol": "TCP"}],
                },
                {
                    "from": [{"podSelector": {"matchLabels": names::selector(self.job)}}],
                    // By name, so that they follow the running pods through a change of `peerPort`.
                    "ports": ([json!(PEER_PORT), json!("peer"), json!("transfer")].map(|port| json!({"port": port, "protocol": "TCP"}))),
                },
                {"ports": [{"port": "health", "protocol": "TCP"}]},
            ],
        }})
    }
}

/// Adds the user's labels or annotations to an object; the operator's take precedence.
fn with_metadata(mut object: Value, field: &str, more: &BTreeMap<String, String>) -> Value {
    let owned = object["metadata"][field].clone();
    for (key, value) in more.iter().filter(|(key, _)| owned[key.as_str()].is_null()) {
        object["metadata"][field][key] = json!(value);
    }
    object
}

/// The `maxUnavailable` of a job's disruption budget, if it is not the usual one.
pub(crate) fn exceptional_budget(status: &StreamingJobStatus) -> Option<Value> {
    if keeps_copies(&status.workers) {
        // A drained node is often deleted next, and must not take the last copy of some state with it.
        let is_single = find(&status.conditions, UNDER_REPLICATED).is_some_and(|condition| condition.reason == SINGLE_COPY);
        return is_single.then(|| json!(0));
    }
    waits_for_a_node(status).then(|| json!("100%"))
}

/// Whether a job of several workers stands still until one of them is scheduled. It then has no availability to protect, and the
/// others must not block the drain that has evicted that one. A job that can fail over needs its majority.
fn waits_for_a_node(status: &StreamingJobStatus) -> bool {
    let count = status.workers.count.unwrap_or(1);
    let is_running = status.conditions.iter().any(|condition| condition.type_ == "Running" && condition.status == "True");
    let lacks_node =
        status.conditions.iter().any(|condition| matches!(&*condition.reason, "PodUnschedulable" | "VolumeNotBound"));
    count > 1 && !(status.state.shared && count > 2) && !is_running && lacks_node
}

/// The owner reference that points to the job.
pub(crate) fn owner_reference(job: &str, uid: &str) -> Value {
    json!({
        "apiVersion": names::API_VERSION, "kind": "StreamingJob", "name": job, "uid": uid, "controller": true, "blockOwnerDeletion": true,
    })
}

/// The items of a revision's ConfigMap that pods mount.
fn job_files(spec: &StreamingJobSpec) -> Value {
    let mut items = vec![json!({"key": "job.yaml", "path": "job.yaml"})];
    if spec.sql_config_maps().next().is_some() {
        items.push(json!({"key": "job.sql", "path": "job.sql"}));
    }
    Value::Array(items)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use tiderace_crds::admin::v1::StatePolicy;
    use tiderace_crds::v1alpha1::Manifest;

    use super::*;

    fn spec(json: Value) -> StreamingJobSpec {
        serde_json::from_value(json).unwrap()
    }

    static NO_LABELS: BTreeMap<String, String> = BTreeMap::new();

    fn plan(spec: &StreamingJobSpec) -> TemplateInput<'_> {
        TemplateInput {
            job: "orders",
            namespace: "shop",
            uid: "uid-1",
            labels: JobLabels::default(),
            spec,
            statements: "SELECT 1",
            revision: "orders-0123456789",
            image: "tiderace:1",
            image_pull_policy: None,
            operator_namespace: "tiderace-system",
            otlp_endpoint: None,
            image_pull_secrets: &[],
            pod_monitor_labels: &NO_LABELS,
            architecture: None,
        }
    }

    #[test]
    fn a_collector_is_told_to_the_worker() {
        let spec = spec(json!({"sql": {"inline": "SELECT 1"}}));
        let plain = plan(&spec).stateful_set(scale());
        let traced =
            TemplateInput { otlp_endpoint: Some("http://collector:4318/v1/traces"), ..plan(&spec) }.stateful_set(scale());
        let variables =
            |set: &Value| set.pointer("/spec/template/spec/containers/0/env").and_then(Value::as_array).unwrap().clone();
        assert_eq!(variables(&traced).len(), variables(&plain).len() + 2);
        assert!(variables(&traced).iter().any(|v| v["value"] == "http://collector:4318/v1/traces"));
        assert!(variables(&traced).iter().any(|v| v["value"] == "k8s.namespace.name=shop,tiderace.deploy_epoch=7"));
    }

    #[test]
    fn no_rule_that_keeps_workers_apart_selects_a_check_pod() {
        let team = BTreeMap::from([("team".to_owned(), "shop".to_owned())]);
        for (key, value) in
            [("app.kubernetes.io/instance", "orders"), ("app.kubernetes.io/component", "worker"), ("team", "shop")]
        {
            let rule = json!({"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": {key: value}}});
            let affinity = json!({"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [rule]}});
            let spec = spec(json!({"sql": {"inline": "SELECT 1"}, "template": {"spec": {"affinity": affinity}}}));
            let plan = TemplateInput { labels: JobLabels::new(&team, "tiderace:1"), ..plan(&spec) };

            let check = plan.check_pod(CheckSize::Small);
            assert_eq!(plan.pod()["metadata"]["labels"][key], value);
            assert_ne!(check["metadata"]["labels"][key], value);
            assert_eq!(check["metadata"]["labels"]["app.kubernetes.io/name"], names::CHECK_NAME);
            assert!(check["spec"]["affinity"]["podAntiAffinity"].is_null());
        }
    }

    fn scale() -> Scale<'static> {
        Scale { epoch: 7, replicas: 1, claim_size: None, renderer_version: RENDERER_VERSION }
    }

    fn full() -> StreamingJobSpec {
        spec(json!({
            "sql": {"inline": "SELECT 1\nFROM t", "secretRefs": {"kafka_pw": {"name": "kafka", "key": "password"}}},
            "image": "tiderace:1", "imagePullSecrets": [{"name": "regcred"}],
            "resources": {"cpu": 4, "memory": "8Gi"},
            "config": {"engine.tick": "50ms"},
            "storage": {"size": "50Gi", "storageClassName": "fast"},
            "monitoring": {"podMonitor": true},
            "template": {"spec": {"nodeSelector": {"disk": "nvme"}, "containers": [{"name": "worker", "env": [{"name": "A", "value": "b"}]}]}},
        }))
    }

    /// All that a full job owns, as it is applied. A change here restarts jobs or rewrites objects: see `RENDERER_VERSION`.
    #[test]
    fn rendered_objects_are_as_reviewed() {
        let full = full();
        let labels = BTreeMap::from([("team".to_owned(), "shop".to_owned())]);
        let plan = TemplateInput { labels: JobLabels::new(&labels, "tiderace:1"), ..plan(&full) };
        let mut all = plan.settings(&full);
        all.push(plan.config_map().unwrap());
        all.push(plan.check_job());
        all.push(plan.stateful_set(scale()));

        let text: String = all.iter().map(|o| format!("---\n{}", serde_saphyr::to_string(o).unwrap())).collect();
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/children.yaml");
        if std::env::var_os("UPDATE").is_some() {
            std::fs::create_dir_all(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden")).unwrap();
            std::fs::write(path, &text).unwrap();
        }

        assert!(
            std::fs::read_to_string(path).unwrap_or_default() == text,
            "operator/tests/golden/children.yaml: look at it, then UPDATE=1"
        );
    }

    /// A job that runs keeps the pod that it was started with.
    #[test]
    fn earlier_versions_render_what_they_did() {
        let full = full();
        let template = |plan: TemplateInput<'_>, renderer_version| {
            plan.stateful_set(Scale { renderer_version, ..scale() })["spec"]["template"].clone()
        };
        let text = serde_saphyr::to_string(&template(plan(&full), 1)).unwrap();
        assert_eq!(text, include_str!("../../../tests/golden/pod_of_version_1.yaml"));

        let labels = BTreeMap::from([("team".to_owned(), "shop".to_owned())]);
        let second = template(TemplateInput { labels: JobLabels::new(&labels, "tiderace:1"), ..plan(&full) }, 2);
        assert_eq!(serde_saphyr::to_string(&second).unwrap(), include_str!("../../../tests/golden/pod_of_version_2.yaml"));

        let order = StartOrder::new("change-1", StatePolicy::Keep);
        let start = Start { order: Some(&order), previous_revision: Some("orders-9876543210") };
        let third = TemplateInput { labels: JobLabels::new(&labels, "tiderace:1"), architecture: Some("arm64"), ..plan(&full) }
            .stateful_set_for(Scale { renderer_version: 3, ..scale() }, start);
        let text = serde_saphyr::to_string(&third["spec"]["template"]).unwrap();
        assert_eq!(text, include_str!("../../../tests/golden/pod_of_version_3.yaml"));

        // The next version adds a variable for several workers, and gives a single one theirs.
        let mut several = full.clone();
        several.replicas = 3;

        let mut fifth = template(plan(&several), 5);
        let variables = fifth["spec"]["containers"][0]["env"].as_array_mut().unwrap();
        assert_eq!(variables.extract_if(.., |variable| variable["name"] == "TIDERACE_RESCALE").count(), 1);
        assert_eq!(template(plan(&several), 4), fifth);

        let mut single = template(plan(&full), 5);
        let added = ["TIDERACE_PEERS", "TIDERACE_POD_NAME", "TIDERACE_POD_IP", "TIDERACE_RESCALE"];
        let variables = single["spec"]["containers"][0]["env"].as_array_mut().unwrap();
        variables.retain(|variable| !added.iter().any(|name| variable["name"] == *name));
        single["spec"]["topologySpreadConstraints"].as_array_mut().unwrap().pop();
        assert_eq!(template(plan(&full), 4), single);
    }

    fn named<'a>(list: &'a Value, name: &str) -> &'a Value {
        list.as_array().unwrap().iter().find(|item| item["name"] == name).unwrap_or_else(|| panic!("no {name} in {list}"))
    }

    #[test]
    fn workers_and_checks_are_given_the_order_and_the_previous_revision() {
        let full = full();
        let order = StartOrder::new("$(POD_NAMESPACE)", StatePolicy::AllowDropped);
        let start = Start { order: Some(&order), previous_revision: Some("orders-9876543210") };
        let set = plan(&full).stateful_set_for(scale(), start);
        let check = plan(&full).check_job_after(CheckSize::Small, start.previous_revision, Some(2));
        let worker = &set["spec"]["template"]["spec"];
        let check = &check["spec"]["template"]["spec"];

        let text = named(&worker["containers"][0]["env"], "TIDERACE_START")["value"].as_str().unwrap();
        assert!(!text.contains('$'), "the kubelet would expand it");
        assert_eq!(order_of(&set["spec"]["template"]).as_ref(), Some(&order));
        assert_eq!(named(&check["containers"][0]["env"], "TIDERACE_PREVIOUS_PLAN_VERSION")["value"], "2");

        for pod in [worker, check] {
            let volume = named(&pod["volumes"], "tiderace-previous");
            assert_eq!(volume["configMap"], json!({"name": "orders-9876543210", "optional": true}));
            assert_eq!(named(&pod["containers"][0]["volumeMounts"], "tiderace-previous")["mountPath"], "/etc/tiderace/previous");
        }
    }

    #[test]
    fn a_scale_down_to_one_worker_reaches_the_other_volumes() {
        let full = full();
        let mut order = StartOrder::new("change-1", StatePolicy::Keep);
        order.previous_workers = 3;
        let start = Start { order: Some(&order), previous_revision: None };
        let template = |replicas| plan(&full).stateful_set_for(Scale { replicas, ..scale() }, start)["spec"]["template"].clone();
        assert_eq!(workers_of(&template(3)), Some(1));
        assert_eq!(template(3), template(1));
    }

    #[test]
    fn the_autoscaler_may_evict_only_workers_whose_checkpoints_outlive_the_pod() {
        for (mut fields, expected) in [
            (json!({}), Value::Null),
            (json!({"config": {"checkpoint.directory": "checkpoints"}}), Value::Null),
            (json!({"storage": {"size": "1Gi"}}), json!("true")),
            (json!({"config": {"checkpoint.directory": "s3://bucket/orders"}}), json!("true")),
        ] {
            fields["sql"] = json!({"inline": "SELECT 1"});
            let pod = plan(&spec(fields)).pod();
            assert_eq!(pod["metadata"]["annotations"]["cluster-autoscaler.kubernetes.io/safe-to-evict"], expected);
        }
    }

    #[test]
    fn ephemeral_storage_is_requested_and_limited() {
        let spec = spec(json!({"sql": {"inline": "SELECT 1"}, "resources": {"ephemeralStorage": "20Gi"}}));
        let resources = plan(&spec).pod()["spec"]["containers"][0]["resources"].clone();
        assert_eq!(resources["limits"], json!({"cpu": "1", "memory": "1Gi", "ephemeral-storage": "20Gi"}));
        assert_eq!(resources["requests"], resources["limits"]);
    }

    #[test]
    fn only_the_default_image_is_tied_to_its_architecture() {
        let selector = |spec: &StreamingJobSpec| {
            let input = TemplateInput { architecture: Some("arm64"), ..plan(spec) };
            let selector = input.pod()["spec"]["nodeSelector"].clone();
            assert_eq!(input.check_pod(CheckSize::Small)["spec"]["nodeSelector"], selector);
            selector
        };
        assert_eq!(selector(&spec(json!({"sql": {"inline": "SELECT 1"}}))), json!({"kubernetes.io/arch": "arm64"}));
        assert_eq!(selector(&full()), json!({"disk": "nvme"}));
    }

    #[test]
    fn a_peer_port_leaves_the_usual_ports_to_the_mesh() {
        let moved = spec(json!({"sql": {"inline": "SELECT 1"}, "replicas": 2, "storage": {"size": "1Gi"}, "peerPort": 17000}));
        let template = plan(&moved).stateful_set(Scale { replicas: 2, ..scale() })["spec"]["template"].clone();
        let worker = &template["spec"]["containers"][0];
        let annotations = &template["metadata"]["annotations"];

        let arguments = ["orders-{ordinal}.orders-workers.shop.svc:17000", "--transfer-port=17001"];
        assert_eq!(worker["args"].as_array().unwrap()[4..], arguments);
        assert_eq!(worker["ports"][3], json!({"name": "transfer", "containerPort": 17001, "protocol": "TCP"}));
        assert_eq!(annotations["traffic.sidecar.istio.io/excludeOutboundPorts"], "17000,17001");
        assert_eq!(annotations["config.linkerd.io/skip-inbound-ports"], "8080,8443,17000,17001");
        assert_eq!(names::worker_spec(&moved).peer_port, Some(17000), "a change must restart the workers");
    }

    #[test]
    fn several_workers_can_find_and_reach_each_other() {
        let three = spec(json!({"sql": {"inline": "SELECT 1"}, "replicas": 3, "storage": {"size": "1Gi"}}));
        let template = plan(&three).stateful_set(Scale { replicas: 3, ..scale() })["spec"]["template"].clone();
        let worker = &template["spec"]["containers"][0];
        assert_eq!(
            worker["args"],
            json!(["serve", "--workers", "3", "--peers", "orders-{ordinal}.orders-workers.shop.svc:8444"])
        );
        assert_eq!(workers_of(&template), Some(3));

        let variable = |name: &str| worker["env"].as_array().unwrap().iter().find(|v| v["name"] == name).unwrap().clone();
        assert_eq!(variable("TIDERACE_POD_NAME")["valueFrom"]["fieldRef"]["fieldPath"], "metadata.name");
        assert_eq!(variable("TIDERACE_POD_IP")["valueFrom"]["fieldRef"]["fieldPath"], "status.podIP");
        assert_eq!(template["spec"]["topologySpreadConstraints"][1]["topologyKey"], "kubernetes.io/hostname");

        let annotations = &template["metadata"]["annotations"];
        assert_eq!(annotations["traffic.sidecar.istio.io/excludeInboundPorts"], "8080,8443,8444");
        assert_eq!(annotations["config.linkerd.io/skip-outbound-ports"], "8443,8444");
        assert_eq!(beyond_restricted(&template), None);

        let map = plan(&three).config_map().unwrap();
        assert_eq!(
            Manifest::parse(map["data"]["job.yaml"].as_str().unwrap()).unwrap().job.spec.replicas,
            3,
            "for the plan check"
        );
    }

    /// A volume may hold data of an earlier job of the same name; and a pod gets the deletion's drain time however it is removed.
    #[test]
    fn a_worker_knows_its_job_and_how_long_it_may_drain() {
        let spec = spec(json!({"sql": {"inline": "SELECT 1"}, "deletion": {"timeoutSeconds": 600}}));
        let pod = plan(&spec).stateful_set(scale())["spec"]["template"]["spec"].clone();
        let variables = pod["containers"][0]["env"].as_array().unwrap();
        assert!(variables.contains(&json!({"name": "TIDERACE_JOB_UID", "value": "uid-1"})), "{variables:?}");
        assert!(variables.contains(&json!({"name": "POD_NAMESPACE", "value": "shop"})), "{variables:?}");
        assert!(variables.contains(&json!({"name": "TIDERACE_DRAIN_SECONDS", "value": "600"})), "{variables:?}");
        assert_eq!(pod["terminationGracePeriodSeconds"], 605);
    }

    #[test]
    fn the_worker_reads_the_manifest_that_the_operator_writes() {
        let full = full();
        let map = plan(&full).config_map().unwrap();
        let manifest = Manifest::parse(map["data"]["job.yaml"].as_str().unwrap()).unwrap();
        assert_eq!(manifest.job.spec, names::worker_spec(&full));
        assert_eq!(names::revision("orders", &manifest.job.spec, "x"), names::revision("orders", &full, "x"));
    }

    #[test]
    fn requests_equal_limits_in_whole_cores() {
        let full = full();
        let set = plan(&full).stateful_set(scale());
        let resources = &set["spec"]["template"]["spec"]["containers"][0]["resources"];
        assert_eq!(resources["requests"], resources["limits"]);
        assert_eq!(resources["limits"], json!({"cpu": "4", "memory": "8Gi"}));
    }

    #[test]
    fn a_template_is_laid_over_by_name() {
        let full = full();
        let set = plan(&full).stateful_set(scale());
        let pod = &set["spec"]["template"]["spec"];
        assert_eq!(pod["nodeSelector"], json!({"disk": "nvme"}));
        let worker = &pod["containers"][0];
        assert!(worker["env"].as_array().unwrap().contains(&json!({"name": "A", "value": "b"})));
        assert!(worker["env"].as_array().unwrap().contains(&json!({"name": "TIDERACE_DEPLOY_EPOCH", "value": "7"})));
        assert_eq!(plan(&full).check_job()["spec"]["template"]["spec"]["nodeSelector"], json!({"disk": "nvme"}));
    }

    /// A namespace that admits the worker also admits its check.
    #[test]
    fn a_check_is_made_like_its_worker() {
        let template = json!({
            "metadata": {"labels": {"team": "shop"}, "annotations": {"a": "b"}},
            "spec": {
                "securityContext": {"runAsUser": 1000650000, "fsGroup": 1000650000}, "schedulerName": "other",
                "affinity": {"nodeAffinity": {}}, "tolerations": [{"key": "t"}], "initContainers": [{"name": "i"}],
                "containers": [{"name": "worker", "imagePullPolicy": "Never", "securityContext": {"runAsUser": 7}}, {"name": "side"}],
            },
        });

        let spec = spec(json!({"sql": {"inline": "SELECT 1"}, "resources": {"memory": "256Mi"}, "template": template}));
        let of = |size| plan(&spec).check_job_of(size)["spec"]["template"].clone();
        let check = of(CheckSize::Small);
        let metadata = &check["metadata"];
        let pod = &check["spec"];

        assert_eq!((&metadata["labels"]["team"], &metadata["annotations"]["a"]), (&json!("shop"), &json!("b")));
        assert!(metadata["labels"]["tiderace.dev/job"].is_null(), "people look for workers by it");
        assert_eq!(pod["securityContext"]["runAsUser"], 1_000_650_000);
        assert_eq!((&pod["schedulerName"], &pod["tolerations"][2]), (&json!("other"), &json!({"key": "t"})));
        assert_eq!(pod["tolerations"][1]["tolerationSeconds"], 0, "it leaves a lost node at once");
        assert!(pod["initContainers"].is_null() && !pod["affinity"].is_null());

        let containers = pod["containers"].as_array().unwrap();
        assert_eq!((containers.len(), &containers[0]["imagePullPolicy"]), (1, &json!("Never")));
        assert_eq!(containers[0]["securityContext"]["runAsUser"], 7);
        assert_eq!(containers[0]["resources"]["limits"]["memory"], "256Mi", "no more than the worker");

        let even = &of(CheckSize::Even)["spec"]["containers"][0]["resources"];
        assert_eq!(even["requests"], even["limits"]);
    }

    #[test]
    fn a_check_may_share_a_node_with_workers_that_may_not() {
        let rule = json!({"labelSelector": {"matchLabels": {"alone": "yes"}}, "topologyKey": "kubernetes.io/hostname"});
        let template = json!({
            "metadata": {"labels": {"team": "shop", "alone": "yes"}},
            "spec": {"affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [rule]}}},
        });
        let spec = spec(json!({"sql": {"inline": "SELECT 1"}, "template": template}));
        let check = &plan(&spec).check_job_of(CheckSize::Small)["spec"]["template"];
        assert_eq!((&check["metadata"]["labels"]["team"], &check["metadata"]["labels"]["alone"]), (&json!("shop"), &Value::Null));
        assert!(check["spec"]["affinity"]["podAntiAffinity"].is_null());
    }

    #[test]
    fn empty_lists_take_nothing_away() {
        let empty = json!({"spec": {"volumes": [], "containers": [{"name": "worker", "env": [], "volumeMounts": []}]}});
        let with = spec(json!({"sql": {"inline": "SELECT 1"}, "template": empty}));
        let without = spec(json!({"sql": {"inline": "SELECT 1"}}));
        let pod = |spec: &StreamingJobSpec| plan(spec).stateful_set(scale())["spec"]["template"].clone();
        assert_eq!(pod(&with), pod(&without));
    }

    #[test]
    fn a_template_can_not_take_away_what_a_worker_needs() {
        for (template, word) in [
            (json!({"spec": {"containers": [{"name": "worker", "args": ["sleep"]}]}}), "args"),
            (json!({"spec": {"containers": [{"name": "worker", "image": "x"}]}}), "image"),
            (json!({"spec": {"containers": [{"image": "x"}]}}), "name"),
            (json!({"spec": {"containers": {}}}), "list"),
            (json!({"spec": {"volumes": [{"name": "tls", "emptyDir": {}}]}}), "volume tls"),
            (
                json!({"spec": {"containers": [{"name": "worker", "env": [{"name": "TIDERACE_DEPLOY_EPOCH", "value": "1"}]}]}}),
                "EPOCH",
            ),
            (json!({"spec": {"restartPolicy": "Never"}}), "restartPolicy"),
            (json!({"metadata": {"labels": {"tiderace.dev/job": "other"}}}), "tiderace.dev/job"),
            (json!({"metadata": {"labels": null}}), "metadata.labels"),
            (json!({"spec": null}), "remove spec"),
            (json!({"spec": {"containers": [{"name": "worker", "env": null}]}}), "env"),
            (json!({"spec": {"containers": [{"name": "worker", "volumeMounts": null}]}}), "volumeMounts"),
            (
                json!({"spec": {"containers": [{"name": "worker", "volumeMounts": [{"name": "tls", "mountPath": "/x"}]}]}}),
                "volume tls",
            ),
        ] {
            let spec = spec(json!({"sql": {"inline": "SELECT 1"}, "template": template}));
            let error = plan(&spec).config_map().unwrap_err();
            assert!(matches!(&error, RenderError::ForbiddenTemplate(text) if text.contains(word)), "{error}");
        }
    }

    #[test]
    fn settings_follow_the_manifest() {
        let kinds = |change: Value| {
            let spec = spec(change);
            plan(&spec).settings(&spec).iter().map(|o| o["kind"].as_str().unwrap().to_owned()).collect::<Vec<_>>()
        };
        let all = kinds(json!({"sql": {}, "monitoring": {"podMonitor": true}}));
        assert_eq!(all, ["ServiceAccount", "Service", "Service", "NetworkPolicy", "PodDisruptionBudget", "PodMonitor"]);
        let few = kinds(json!({"sql": {}, "networkPolicy": {"mode": "Disabled"}, "podDisruptionBudget": {"enabled": false}}));
        assert_eq!(few, ["ServiceAccount", "Service", "Service"]);
    }

    #[test]
    fn the_operators_settings_fill_in_what_a_manifest_leaves_out() {
        let plain = spec(json!({"sql": {"inline": "SELECT 1"}, "monitoring": {"podMonitor": true}}));
        let secrets = ["regcred".to_owned()];
        let labels = BTreeMap::from([("release".to_owned(), "prometheus".to_owned())]);
        let set = |spec: &StreamingJobSpec| TemplateInput { image_pull_secrets: &secrets, ..plan(spec) }.stateful_set(scale());
        let pulled_with = |set: Value| set["spec"]["template"]["spec"]["imagePullSecrets"].clone();
        assert_eq!(pulled_with(set(&plain)), json!([{"name": "regcred"}]));
        assert_eq!(pulled_with(set(&spec(json!({"sql": {}, "imagePullSecrets": [{"name": "own"}]})))), json!([{"name": "own"}]));

        let rendered = |labels| TemplateInput { pod_monitor_labels: labels, ..plan(&plain) }.settings(&plain).pop().unwrap();
        let with = rendered(&labels);
        let without = rendered(&NO_LABELS);
        assert_eq!((&with["kind"], &with["metadata"]["labels"]["release"]), (&json!("PodMonitor"), &json!("prometheus")));
        assert_ne!(with["metadata"]["annotations"], without["metadata"]["annotations"], "it is written anew");
    }

    #[test]
    fn a_manifest_that_is_too_large_for_a_config_map_is_refused() {
        let large = spec(json!({"sql": {"inline": "é".repeat(524_288)}}));
        assert!(matches!(plan(&large).config_map(), Err(RenderError::TooLarge { .. })));
    }
}
