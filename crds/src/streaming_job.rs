//! `StreamingJob`: one job, `tiderace.dev/v1alpha1`.
#![allow(dead_code, reason = "`KubeSchema` copies the spec, and never reads the copy's `unknown`")]

use std::collections::BTreeMap;

use kube_derive::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::de::Error as _;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::autoscale::Autoscale;
use crate::resources::{Cores, CpuAmount, MemorySize};
use crate::serving::ServingSpec;
use crate::sql::{ConfigMapKey, Sql};
use crate::state_spec::{RestoreFrom, SnapshotSettings};
use crate::status::StreamingJobStatus;

/// Annotation that makes the operator restart the job when its value changes. `kubectl tiderace restart` sets it to the current
/// time.
pub const RESTART_ANNOTATION: &str = "tiderace.dev/restart";

/// The desired state of a job. Fields marked "Cluster only" have no effect on `tiderace run`.
//
// A new field must have no default in the schema: the API server would write it into every job, and older operators reject
// fields that they do not know.
#[derive(CustomResource, KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[kube(
    group = "tiderace.dev",
    version = "v1alpha1",
    kind = "StreamingJob",
    namespaced,
    cel,
    derive = "PartialEq",
    shortname = "sj",
    category = "all",
    category = "streaming",
    status = "StreamingJobStatus",
    scale(
        spec_replicas_path = ".spec.replicas",
        status_replicas_path = ".status.replicas",
        label_selector_path = ".status.selector"
    ),
    selectable = ".spec.state",
    selectable = ".status.phase",
    doc = "A streaming SQL job: its statements and its resources.",
    printcolumn(name = "Phase", type_ = "string", json_path = ".status.phase"),
    printcolumn(name = "Ready", type_ = "string", json_path = ".status.conditions[?(@.type==\"Ready\")].status"),
    printcolumn(name = "Reason", type_ = "string", json_path = ".status.conditions[?(@.type==\"Ready\")].reason"),
    printcolumn(name = "Restarts", type_ = "integer", json_path = ".status.restarts.count"),
    printcolumn(name = "CPU", type_ = "string", json_path = ".spec.resources.cpu"),
    printcolumn(name = "Memory", type_ = "string", json_path = ".spec.resources.memory"),
    printcolumn(name = "Workers", type_ = "string", json_path = ".status.workers.ready"),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"),
    printcolumn(name = "Epoch", type_ = "integer", json_path = ".status.deployed.epoch", priority = "1"),
    printcolumn(name = "Image", type_ = "string", json_path = ".status.deployed.image", priority = "1"),
    printcolumn(name = "Partitions", type_ = "integer", json_path = ".spec.maxParallelism", priority = "1"),
    printcolumn(
        name = "Message",
        type_ = "string",
        json_path = ".status.conditions[?(@.type==\"Ready\")].message",
        priority = "1"
    ),
    validation = Rule::new("self.metadata.name.size() <= 45")
        .message("metadata.name may have at most 45 characters, because pod names are derived from it"),
    validation = Rule::new("self.metadata.name.matches('^[a-z]([-a-z0-9]*[a-z0-9])?$')")
        .message("metadata.name must consist of a-z, 0-9 and '-', begin with a letter and not end with '-'")
)]
#[serde(rename_all = "camelCase", remote = "StreamingJobSpec")]
#[x_kube(
    validation = Rule::new("!has(self.resources) || !has(self.resources.cpu) || !quantity(string(self.resources.cpu)).isInteger() || \
        int(self.resources.cpu) <= self.maxParallelism")
        .message("resources.cpu may not be more than maxParallelism: each core owns at least one partition of the state"),
    validation = Rule::new("self.replicas <= self.maxParallelism")
        .message("replicas may not be more than maxParallelism: each worker owns at least one partition of the state"),
    validation = Rule::new("!has(self.autoscale) || (has(self.storage) && (!has(self.storage.checkpoints) || self.storage.checkpoints))")
        .message("autoscale needs storage with checkpoints, which carry the job's state through a rescale"),
    validation = Rule::new("!has(self.autoscale) || self.autoscale.maxReplicas * (has(self.resources) && has(self.resources.cpu) && \
        quantity(string(self.resources.cpu)).isInteger() ? int(self.resources.cpu) : 1) <= (self.maxParallelism < 256 ? self.maxParallelism : 256)")
        .message("autoscale.maxReplicas times resources.cpu may not be more than maxParallelism, or than 256"),
    validation = Rule::new("has(self.storage) == has(oldSelf.storage)")
        .message("storage can't be added or removed after the job is created; create a new job instead")
)]
#[non_exhaustive]
pub struct StreamingJobSpec {
    /// The job's SQL statements.
    pub sql: Sql,

    /// `sql.include`.
    #[serde(skip)]
    pub sql_include: Vec<ConfigMapKey>,

    /// Container image of the workers. Defaults to the operator's default image. Cluster only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 512))]
    pub image: Option<String>,

    /// Secrets in the job's namespace for pulling the image. Cluster only.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 8))]
    pub image_pull_secrets: Vec<ObjectName>,

    /// Whether the job runs. A suspended job has no pods, but keeps its other objects and its volumes. Cluster only.
    #[serde(default)]
    pub state: DesiredState,

    /// Number of workers, from 1 to 32. More than one requires `storage`. A change rescales the job with its state. With
    /// `autoscale`, it is only the first size. Cluster only.
    #[serde(default = "replicas_default")]
    #[schemars(schema_with = "replicas_schema")]
    #[x_kube(validation = Rule::new("self >= 1").message("replicas must be 1 or more; to stop a job, set `state: Suspended`"))]
    pub replicas: u32,

    /// Engine settings, as with SET. For example `engine.tick: 100ms`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(extend("maxProperties" = CONFIG_KEYS_MAX), schema_with = "config_schema")]
    pub config: BTreeMap<String, String>,

    /// CPU cores and memory of each worker.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resources: Option<Resources>,

    /// Number of partitions of the state, and so the most cores that the job can use. Cannot be changed.
    #[serde(default = "max_parallelism_default")]
    #[schemars(schema_with = "max_parallelism_schema")]
    #[x_kube(validation = Rule::new("self == oldSelf").message("maxParallelism can't change: it determines how the state is partitioned"))]
    pub max_parallelism: u32,

    /// A persistent volume for each worker. Defaults to an emptyDir. Cluster only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub storage: Option<Storage>,

    /// How a changed job replaces the running one. Cluster only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upgrade: Option<Upgrade>,

    /// How often and how soon a failed worker is restarted. Cluster only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restart_policy: Option<RestartPolicy>,

    /// Maximum run time in seconds. A job that has not finished by then is stopped and marked as failed. Cluster only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 315_360_000))]
    pub active_deadline_seconds: Option<u32>,

    /// Seconds after which a finished job is deleted. Cluster only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0, max = 315_360_000))]
    pub ttl_seconds_after_finished: Option<u32>,

    /// How the job is stopped when it is deleted. Cluster only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deletion: Option<Deletion>,

    /// NetworkPolicy for the worker pods. Cluster only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub network_policy: Option<NetworkPolicySettings>,

    /// PodDisruptionBudget for the worker pods. Cluster only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod_disruption_budget: Option<DisruptionBudgetSettings>,

    /// Prometheus monitoring. Cluster only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub monitoring: Option<Monitoring>,

    /// Seccomp profile of the pods. Defaults to the container runtime's profile. Cluster only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seccomp: Option<Seccomp>,

    /// A PodTemplateSpec that is merged over the operator's: maps by key, and lists of named items by name. It cannot override
    /// the worker's image, command, ports, resources, or the mounts of the operator's volumes. Cluster only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "template_schema")]
    pub template: Option<Value>,

    /// Seconds for which the pod of a finished job is kept, so that its log and files can be read. Defaults to 600; 0 removes the
    /// pod at once. Cluster only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0, max = 31_536_000))]
    pub pod_ttl_seconds_after_finished: Option<u32>,

    /// ServiceAccount of the job's pods. By default the operator creates one without permissions. Cluster only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service_account: Option<ServiceAccount>,

    /// A snapshot or savepoint to start from, instead of the job's own checkpoint. Each value is applied once, so it can stay in
    /// the manifest. Cluster only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore_from: Option<RestoreFrom>,

    /// Snapshots that the operator takes: on a schedule, before upgrades and on deletion. Cluster only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshots: Option<SnapshotSettings>,

    /// Whether to restart the workers when a Secret that they use changes. Defaults to false. Cluster only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restart_on_secret_change: Option<bool>,

    /// Opens ports for SQL clients, webhook tables and the console. Cluster only; `tiderace run` has `--listen`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub serving: Option<ServingSpec>,

    /// Several workers reach each other on this port and the next, instead of 8444 and 8443. A service mesh is bypassed for them,
    /// so set it if the job connects to a server on one of those. Cluster only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 10_000, max = 32_000))]
    pub peer_port: Option<u16>,

    /// Lets the operator choose the number of workers from the job's backlog and its busiest core. Requires `storage`. Cluster
    /// only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub autoscale: Option<Autoscale>,

    /// Fields of a newer version. Clients that only list jobs ignore them; `from_json` rejects them.
    #[serde(flatten, skip_serializing)]
    #[schemars(skip)]
    pub(crate) unknown: BTreeMap<String, Value>,
}

impl StreamingJobSpec {
    /// A spec with these statements and the default of every other field.
    #[must_use]
    pub fn new(sql: Sql) -> Self {
        Self {
            sql,
            sql_include: Vec::new(),
            image: None,
            image_pull_secrets: Vec::new(),
            state: DesiredState::default(),
            replicas: replicas_default(),
            config: BTreeMap::new(),
            resources: None,
            max_parallelism: max_parallelism_default(),
            storage: None,
            upgrade: None,
            restart_policy: None,
            active_deadline_seconds: None,
            ttl_seconds_after_finished: None,
            deletion: None,
            network_policy: None,
            pod_disruption_budget: None,
            monitoring: None,
            seccomp: None,
            template: None,
            pod_ttl_seconds_after_finished: None,
            service_account: None,
            restore_from: None,
            snapshots: None,
            restart_on_secret_change: None,
            serving: None,
            peer_port: None,
            autoscale: None,
            unknown: BTreeMap::new(),
        }
    }

    /// Parses a spec in order to run it. An unknown field is an error, because it would be ignored.
    pub fn from_json(spec: &Value) -> Result<Self, serde_json::Error> {
        let spec = <Self as Deserialize>::deserialize(spec)?;
        match spec.unknown.keys().next() {
            Some(name) => Err(serde_json::Error::custom(format_args!("unknown field `{name}`"))),
            None => Ok(spec),
        }
    }

    /// The ConfigMaps that its statements come from, in their order.
    pub fn sql_config_maps(&self) -> impl Iterator<Item = &ConfigMapKey> {
        self.sql_include.iter().chain(&self.sql.config_map_key_ref)
    }

    /// `podTtlSecondsAfterFinished`, or its default.
    #[must_use]
    pub fn pod_ttl_seconds(&self) -> u32 {
        self.pod_ttl_seconds_after_finished.unwrap_or(POD_TTL_SECONDS_DEFAULT)
    }

    /// `resources.ephemeralStorage`.
    #[must_use]
    pub fn ephemeral_storage(&self) -> Option<&MemorySize> {
        self.resources.as_ref()?.ephemeral_storage.as_ref()
    }

    /// `resources.cpuRequest`, if it is less than the worker's cores.
    #[must_use]
    pub fn shared_cpu(&self) -> Option<&CpuAmount> {
        let resources = self.resources.as_ref()?;
        let cores = resources.cpu.map_or(1, Cores::count);
        resources.cpu_request.as_ref().filter(|request| (request.millicores() as usize) < cores * 1000)
    }

    /// Whether a snapshot is taken when the job is deleted.
    #[must_use]
    pub fn has_final_snapshot(&self) -> bool {
        self.snapshots.as_ref().is_some_and(|snapshots| snapshots.on_deletion == Some(true))
    }

    /// Whether checkpoints would outlive a pod: the job has volumes, or keeps its checkpoints in a bucket.
    #[must_use]
    pub fn has_durable_storage(&self) -> bool {
        let is_in_bucket = self.config.get("checkpoint.directory").is_some_and(|at| crate::bucket_of(at).is_some());
        self.allows_checkpoints() && (self.storage.is_some() || is_in_bucket)
    }

    /// Whether `storage.checkpoints` leaves checkpoints on.
    #[must_use]
    pub fn allows_checkpoints(&self) -> bool {
        self.storage.as_ref().is_none_or(|storage| storage.checkpoints != Some(false))
    }

    /// `storage.copies`, or its default. A job with fewer workers keeps one copy on each.
    #[must_use]
    pub fn copies(&self) -> u32 {
        self.storage.as_ref().and_then(|storage| storage.copies).unwrap_or(1).max(1)
    }

    /// The user's own ServiceAccount, whether `serviceAccount` or `template` names it.
    #[must_use]
    pub fn service_account_name(&self) -> Option<&str> {
        let named = self.service_account.as_ref().and_then(|account| account.name.as_deref());
        named.or_else(|| self.template.as_ref()?.pointer("/spec/serviceAccountName")?.as_str())
    }

    /// Annotations for the ServiceAccount that the operator creates.
    #[must_use]
    pub fn service_account_annotations(&self) -> &BTreeMap<String, String> {
        self.service_account.as_ref().map_or(&EMPTY, |account| &account.annotations)
    }

    /// Additional labels for the job's PodMonitor.
    #[must_use]
    pub fn pod_monitor_labels(&self) -> &BTreeMap<String, String> {
        self.monitoring.as_ref().map_or(&EMPTY, |monitoring| &monitoring.pod_monitor_labels)
    }

    /// `template`, with `serviceAccount.name` written into it: everything that the user adds to the pod.
    #[must_use]
    pub fn pod_template(&self) -> Option<Value> {
        let Some(name) = self.service_account.as_ref().and_then(|account| account.name.as_ref()) else {
            return self.template.clone();
        };

        let mut template = self.template.clone().unwrap_or_else(|| json!({}));
        // A template whose parts are not maps stays as it is, and is rejected later.
        if let Some(pod) = template.as_object_mut().and_then(|map| map.entry("spec").or_insert_with(|| json!({})).as_object_mut())
        {
            pod.insert("serviceAccountName".to_owned(), json!(name));
        }

        Some(template)
    }
}

/// The ServiceAccount of a job's pods.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Default)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[x_kube(
    validation = Rule::new("!has(self.name) || !has(self.annotations)")
        .message("annotations apply only to the ServiceAccount that the operator creates; if name is set, annotate that ServiceAccount directly")
)]
#[non_exhaustive]
pub struct ServiceAccount {
    /// Name of an existing ServiceAccount in the job's namespace. Its token is mounted only if `template` asks for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub name: Option<String>,

    /// Annotations for the ServiceAccount that the operator creates, such as a cloud role.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "annotations_schema")]
    pub annotations: BTreeMap<String, String>,
}

/// A reference to an object in the job's namespace.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ObjectName {
    /// Name of the object.
    #[schemars(length(min = 1, max = 253))]
    pub name: String,
}

/// Whether a job should run.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum DesiredState {
    /// The job runs.
    #[default]
    Running,
    /// The job has no pods, but keeps its other objects and its volumes.
    Suspended,
}

/// CPU cores and memory of a worker.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Default)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[x_kube(
    validation = Rule::new("!has(self.cpu) || quantity(string(self.cpu)).isInteger()")
        .message("cpu must be whole cores, such as 2, because each core runs one thread")
)]
#[non_exhaustive]
pub struct Resources {
    /// Number of cores, an integer. Defaults to 1 in a cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cpu: Option<Cores>,
    /// The CPU that is reserved for a worker, such as `100m`, so that small jobs share cores. `cpu` remains its limit and its
    /// number of threads. Defaults to `cpu`. Cluster only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cpu_request: Option<CpuAmount>,
    /// An amount such as `8Gi` or `512Mi`. For `tiderace run`, the limit on state in memory. In a cluster, the memory of the
    /// worker's container, part of which holds state: at least 96Mi, and 1Gi by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory: Option<MemorySize>,
    /// The worker's share of its node's disk, such as `10Gi`. Without `storage`, state that exceeds memory spills there. Cluster
    /// only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ephemeral_storage: Option<MemorySize>,
}

/// A volume for each worker.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[x_kube(
    validation = Rule::new("has(self.storageClassName) == has(oldSelf.storageClassName)")
        .message("storage.storageClassName can't change: volumes don't move between classes"),
    validation = Rule::new("!has(self.copies) || self.copies <= 1 || !has(self.checkpoints) || self.checkpoints")
        .message("copies above 1 needs checkpoints: remove storage.copies or storage.checkpoints")
)]
#[non_exhaustive]
pub struct Storage {
    /// Size of each volume. Volumes never shrink, but a size that the StorageClass cannot provide can be reverted.
    pub size: MemorySize,

    /// Name of the StorageClass. Defaults to the cluster's default class.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    #[x_kube(validation = Rule::new("self == oldSelf").message("storage.storageClassName can't change: volumes don't move between classes"))]
    pub storage_class_name: Option<String>,

    /// What happens to the volumes when the job is deleted.
    #[serde(default)]
    pub retention: Retention,

    /// Set it to false for a job that needs its volume only for files or spilled state. It then starts empty after each
    /// restart. Defaults to true.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checkpoints: Option<bool>,

    /// On how many workers' volumes each worker's state is kept, counting its own: 1 to 5, and at most one for each worker. With
    /// 2 or more, the job survives a lost volume; with three or more workers, the others also take over from a lost one. Defaults
    /// to 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 5))]
    pub copies: Option<u32>,
}

impl Storage {
    /// Volumes of this size and the default class, which outlive the job.
    #[must_use]
    pub fn new(size: MemorySize) -> Self {
        Self { size, storage_class_name: None, retention: Retention::default(), checkpoints: None, copies: None }
    }
}

/// What happens to a job's volumes when it is deleted.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum Retention {
    /// The volumes are kept, and a new job of the same name uses them.
    #[default]
    Retain,
    /// The volumes are deleted with the job.
    Delete,
}

/// How a changed job replaces the running one.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[non_exhaustive]
pub struct Upgrade {
    /// Which state the changed job starts from. Defaults to the operator's default mode. If there is none, state is kept
    /// whenever all of it fits, and otherwise the job acts as with Stateless.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mode: Option<UpgradeMode>,

    /// The name of a revision that may drop state. The Stalled condition names it when a change waits for this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 63))]
    pub allow_dropped_state: Option<String>,

    /// The job, as NAMESPACE/NAME, whose checkpoint directory this one may take over. That job must not be running.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 3, max = 317), regex(pattern = r"^[a-z0-9-]+/[a-z0-9.-]+$"))]
    pub take_over_from: Option<String>,

    /// The number of a checkpoint whose copies the job may resume from after most of its volumes were lost. The error TR-5003 names
    /// it. If the job has had a later checkpoint, the output since then repeats, and rows that webhooks have acknowledged are lost.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(max = 1_000_000_000_000_000_u64))]
    pub resume_from_copies: Option<u64>,

    /// Seconds within which the workers must become ready. After that the Stalled condition reports the cause, and the operator
    /// keeps trying.
    #[serde(default = "progress_deadline_default")]
    #[schemars(range(min = 10, max = 86_400))]
    pub progress_deadline_seconds: u32,

    /// Whether to roll back a changed job that is not ready within progressDeadlineSeconds.
    #[serde(default)]
    pub rollback: Rollback,
}

impl Default for Upgrade {
    fn default() -> Self {
        Self {
            mode: None,
            allow_dropped_state: None,
            take_over_from: None,
            resume_from_copies: None,
            progress_deadline_seconds: progress_deadline_default(),
            rollback: Rollback::default(),
        }
    }
}

/// Which state a changed job starts from.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum UpgradeMode {
    /// Like LastState, and the state from before the change is also kept as a StreamingSnapshot.
    Savepoint,
    /// The latest checkpoint. A change that would drop state waits until allowDroppedState names its revision.
    LastState,
    /// Empty state, unless the statements, settings and cores are unchanged. The old checkpoint is pinned.
    #[default]
    Stateless,
}

/// Whether to roll back a changed job that does not become ready.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum Rollback {
    /// Restart the previous revision. The Stalled condition reports this until the manifest changes.
    Automatic,
    /// Keep trying the changed job.
    #[default]
    Never,
}

/// How often and how soon a failed worker is restarted.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[x_kube(
    validation = Rule::new("self.initialBackoffSeconds <= self.maxBackoffSeconds")
        .message("restartPolicy.initialBackoffSeconds may not be more than maxBackoffSeconds")
)]
pub struct RestartPolicy {
    /// Maximum restarts within windowSeconds. After one more failure the job stays down until the manifest changes or a restart
    /// is requested.
    #[serde(default = "max_restarts_default")]
    #[schemars(range(min = 0, max = 100))]
    pub max_restarts: u32,

    /// Length in seconds of the window in which failures are counted.
    #[serde(default = "restart_window_default")]
    #[schemars(range(min = 1, max = 86_400))]
    pub window_seconds: u32,

    /// Delay in seconds before the second restart; the first is immediate. Doubles with each failure in the window.
    #[serde(default = "initial_backoff_default")]
    #[schemars(range(min = 1, max = 3_600))]
    pub initial_backoff_seconds: u32,

    /// Maximum delay in seconds before a restart.
    #[serde(default = "max_backoff_default")]
    #[schemars(range(min = 1, max = 3_600))]
    pub max_backoff_seconds: u32,
}

impl Default for RestartPolicy {
    fn default() -> Self {
        Self {
            max_restarts: max_restarts_default(),
            window_seconds: restart_window_default(),
            initial_backoff_seconds: initial_backoff_default(),
            max_backoff_seconds: max_backoff_default(),
        }
    }
}

/// How a job is stopped when it is deleted.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[non_exhaustive]
pub struct Deletion {
    /// Drain timeout in seconds: how long the workers may flush rows to the sinks before the job is removed.
    #[serde(default = "deletion_timeout_default")]
    #[schemars(range(min = 0, max = 3_600))]
    pub timeout_seconds: u32,
}

impl Default for Deletion {
    fn default() -> Self {
        Self { timeout_seconds: deletion_timeout_default() }
    }
}

/// NetworkPolicy for the worker pods.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Default)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct NetworkPolicySettings {
    /// Whether to create a NetworkPolicy.
    #[serde(default)]
    pub mode: NetworkPolicyMode,
}

/// Whether to create a NetworkPolicy for the worker pods.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum NetworkPolicyMode {
    /// Only the operator and the job's own pods can reach the admin API. Probes and metrics are open to all, and outgoing
    /// connections are not restricted.
    #[default]
    Restricted,
    /// No NetworkPolicy.
    Disabled,
}

/// PodDisruptionBudget for the worker pods.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct DisruptionBudgetSettings {
    /// Whether to create a PodDisruptionBudget. It allows one worker to be unavailable, so a healthy job never blocks a node drain.
    #[serde(default = "enabled_default")]
    pub enabled: bool,
}

/// Prometheus monitoring.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Default)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[non_exhaustive]
pub struct Monitoring {
    /// Whether to create a PodMonitor. Requires the CRD of the Prometheus Operator.
    #[serde(default)]
    pub pod_monitor: bool,

    /// Additional labels for the PodMonitor. Prometheus often selects only those with a certain label, such as `release:
    /// prometheus`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "labels_schema")]
    pub pod_monitor_labels: BTreeMap<String, String>,
}

/// The pod's seccomp profile.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Seccomp {
    /// Path of a profile in the kubelet's seccomp directory, such as `profiles/tiderace-io-uring.json`, which allows io_uring.
    /// Workers cannot start on a node that lacks the file.
    #[schemars(length(min = 1, max = 253))]
    pub localhost_profile: String,
}

const CONFIG_KEYS_MAX: u32 = 64;
const POD_TTL_SECONDS_DEFAULT: u32 = 600;
static EMPTY: BTreeMap<String, String> = BTreeMap::new();

fn annotations_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
    schemars::json_schema!({
        "type": "object", "maxProperties": 32, "additionalProperties": {"type": "string", "maxLength": 2048},
    })
}

fn labels_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
    schemars::json_schema!({
        "type": "object", "maxProperties": 32, "additionalProperties": {"type": "string", "maxLength": 63},
    })
}

fn config_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
    schemars::json_schema!({
        "type": "object",
        "additionalProperties": {"type": "string", "maxLength": 1024},
    })
}

fn template_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
    schemars::json_schema!({"type": "object", "x-kubernetes-preserve-unknown-fields": true})
}

fn replicas_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
    schemars::json_schema!({"type": "integer", "format": "int32", "minimum": 0, "maximum": 1024})
}

fn max_parallelism_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
    schemars::json_schema!({"type": "integer", "format": "int32", "minimum": 1, "maximum": 32768})
}

fn max_parallelism_default() -> u32 {
    256
}

fn replicas_default() -> u32 {
    1
}

fn progress_deadline_default() -> u32 {
    600
}

fn max_restarts_default() -> u32 {
    10
}

fn restart_window_default() -> u32 {
    600
}

fn initial_backoff_default() -> u32 {
    5
}

fn max_backoff_default() -> u32 {
    300
}

fn deletion_timeout_default() -> u32 {
    60
}

fn enabled_default() -> bool {
    true
}

#[cfg(test)]
mod tests;
