//! The wire types of a worker's admin API, which `tiderace serve` provides and the operator calls.
//!
//! The API is JSON over mutual TLS with the job's own CA ([`ADMIN_PORT`]). Probes and metrics use plain HTTP ([`HEALTH_PORT`]),
//! since neither the kubelet nor Prometheus has a certificate of the job. Fields are only ever added, and readers ignore unknown
//! ones.

pub mod snapshots;
mod start;
pub mod v1;

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::start::{CHECKPOINT_FORMAT, PREVIOUS_DIRECTORY, PREVIOUS_PLAN_VERSION_VARIABLE, START_VARIABLE};
#[allow(deprecated, reason = "released paths")]
pub use crate::legacy::admin::{FullStatusReply, PlanCheckReply, PlanCheckRequest, StatusReply, StopRequest};
pub use crate::serving::RoleEntry;

/// Port of the admin API, mTLS.
pub const ADMIN_PORT: u16 = 8443;
/// Port of `/livez`, `/readyz`, `/startupz` and `/metrics`, plain HTTP.
pub const HEALTH_PORT: u16 = 8080;
/// Port for Raft and rows between the workers of a job, mTLS. A job with one worker doesn't open it.
pub const PEER_PORT: u16 = 8444;
/// Port of the PostgreSQL protocol, TLS. Only worker 0 of a job with `spec.serving` opens it.
pub const SQL_PORT: u16 = 5432;
/// Port of the webhook tables and the console; opened with [`SQL_PORT`].
pub const HTTPS_PORT: u16 = 8445;
/// DNS name in every worker certificate of a job with several workers. Peers verify it in both directions.
pub const PEER_NAME: &str = "tiderace-worker";
/// The most workers that a job can have.
pub const WORKERS_MAX: u32 = 32;
/// The most cores that all workers of a job can have together, if there are several workers.
pub const CORES_MAX: u32 = 256;

/// Directory in the pod with `job.yaml`, and with `job.sql` if the manifest takes its statements from a ConfigMap.
pub const JOB_DIRECTORY: &str = "/etc/tiderace/job";
/// File in [`JOB_DIRECTORY`] that exists once this revision of the job has had a checkpoint. A worker that sees it never starts with empty state.
pub const CHECKPOINTED_FILE: &str = "checkpointed";
/// Directory in the pod with `ca.crt`, `tls.crt` and `tls.key`, which are reloaded when they change.
pub const TLS_DIRECTORY: &str = "/etc/tiderace/tls";
/// Folder in the pod with one file for each name of `spec.sql.secretRefs`.
pub const SECRETS_DIRECTORY: &str = "/etc/tiderace/secrets";
/// Directory in the pod with [`ROLES_FILE`], and the `tls.crt` and `tls.key` for clients. All are reloaded when they change.
pub const SERVING_DIRECTORY: &str = "/etc/tiderace/serving";
/// File in [`SERVING_DIRECTORY`] with a JSON list of [`RoleEntry`].
pub const ROLES_FILE: &str = "roles.json";
/// The worker's working directory: its volume, or an emptyDir.
pub const WORK_DIRECTORY: &str = "/var/lib/tiderace";

/// Environment variable with the pod's deploy epoch. It increases with every start, and a worker rejects calls for another epoch.
pub const EPOCH_VARIABLE: &str = "TIDERACE_DEPLOY_EPOCH";

/// Environment variable with the job's uid. A recreated job has the same name and starts at the first epoch again, so only the
/// uid tells a worker that files on its volume belong to an earlier job. Pods of older operators lack it.
pub const JOB_UID_VARIABLE: &str = "TIDERACE_JOB_UID";

/// Environment variable with the pod's name, which ends with the worker's ordinal. Set only for a job with several workers.
pub const POD_NAME_VARIABLE: &str = "TIDERACE_POD_NAME";

/// Environment variable with the pod's IP address. Set only for a job with several workers.
pub const POD_IP_VARIABLE: &str = "TIDERACE_POD_IP";

/// Environment variable with the addresses that a job's only worker finds its peers at after a rescale.
pub const PEERS_VARIABLE: &str = "TIDERACE_PEERS";

/// Set to `true` for a worker that requests less than its cores.
pub const SHARES_CORES_VARIABLE: &str = "TIDERACE_SHARES_CORES";
/// The name of the worker's node. Standbys are chosen on other nodes.
pub const NODE_VARIABLE: &str = "TIDERACE_NODE";

/// The zone of the worker's node; empty if it is unknown. Standbys are chosen in other zones, if there are any.
pub const ZONE_VARIABLE: &str = "TIDERACE_ZONE";

/// Environment variable with the collector for a worker's spans, `http://HOST:PORT`. Without it, none are sent.
pub const OTLP_VARIABLE: &str = "TIDERACE_OTLP_ENDPOINT";

/// OpenTelemetry's environment variable with additional resource attributes, `KEY=VALUE,KEY=VALUE`.
pub const OTLP_ATTRIBUTES_VARIABLE: &str = "OTEL_RESOURCE_ATTRIBUTES";

/// Request header with the intended deploy epoch. A worker of another epoch returns 409.
pub const EPOCH_HEADER: &str = "tiderace-deploy-epoch";

/// Request header with the operator's fencing token, which increases with each new leader. A worker stores the highest token in
/// its working directory, and returns 409 for a command with a lower one.
pub const TOKEN_HEADER: &str = "tiderace-operator-token";

/// Request header with the uid of the intended job. A worker that knows its job's uid returns 409 for another one.
pub const JOB_UID_HEADER: &str = "tiderace-job-uid";

/// Response header of `/readyz` with [`v1::StatusReply::notices_version`], so that a cheap poll shows when to fetch the status.
pub const NOTICES_HEADER: &str = "tiderace-notices-version";

/// Size limit of a request body, in bytes. A larger one gets the status 413.
pub const REQUEST_BYTES_MAX: usize = 4 << 20;

/// The body of every error response.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct ErrorReply {
    /// The error.
    pub error: Problem,
}

/// `GET /v1/version`.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct VersionReply {
    /// Version of the engine, such as `0.2.0`.
    pub version: String,
    /// The commit that it was built from, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit: Option<String>,
}

/// The state of a worker.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum WorkerState {
    /// Reading the manifest, planning, loading state, opening sources.
    Starting,
    /// Processing rows.
    Running,
    /// Flushing rows to the sinks after a stop request.
    Draining,
    /// Stopped on request, with all rows flushed.
    Stopped,
    /// A bounded job has finished. The process stays until its pod is removed, and does not run the job again if it is restarted
    /// in the same pod.
    Finished,
    /// The job failed. The process writes the cause to the termination log, serves its last status, and exits with code 3.
    Failed,
}

/// One worker's view of its Raft group, and its own share of the work.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase", default)]
#[non_exhaustive]
pub struct ClusterStatus {
    /// The ordinal of the worker that answers.
    pub ordinal: u32,
    /// The ordinal of the Raft leader; absent while there is none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub leader: Option<u32>,
    /// The Raft term.
    pub term: u64,
    /// The number of the current or last run. It grows each time the workers start from a checkpoint.
    pub run: u64,
    /// `Forming` until the Raft group exists, then `Join`, `Store`, `Publish`, `Restore` or `Run`.
    pub phase: String,
    /// What the job is waiting for, as a phrase such as `worker 2 to join`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub waiting_for: Option<String>,
    /// Why this worker cannot take over from a lost one, although the checkpoints are in S3 or have copies.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub takeover_obstacle: Option<String>,
    /// The version of the newest checkpoint that all workers have published, also one that was restored; absent if there is none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_complete_checkpoint: Option<u64>,
    /// Why the last run ended.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_run_ended: Option<String>,
    /// By source, the partitions or splits that this worker reads.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub partitions: BTreeMap<String, Vec<String>>,
    /// The share of the last few seconds that this worker's cores were busy, from 0 to 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub busy: Option<f64>,
    /// On how many volumes each worker's state should be, counting its own: `spec.storage.copies`, and at most the number of
    /// workers. Absent for a job without copies.
    #[serde(skip_serializing_if = "is_zero")]
    pub copies: u32,
    /// By worker whose state this one keeps loaded as a standby, how many complete checkpoints that state is behind.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub standby_lag: BTreeMap<String, u64>,
    /// All workers of the job, by ordinal.
    pub workers: Vec<PeerStatus>,
}

impl ClusterStatus {
    /// The fewest current copies of any worker's state; `None` for a job without copies.
    #[must_use]
    pub fn fewest_copies(&self) -> Option<u32> {
        self.workers.iter().map(PeerStatus::copies).min().filter(|_| self.copies > 1)
    }
}

fn is_zero(number: &u32) -> bool {
    *number == 0
}

/// A worker in [`ClusterStatus`].
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase", default)]
#[non_exhaustive]
pub struct PeerStatus {
    /// Its ordinal.
    pub ordinal: u32,
    /// How many state partitions (vnodes) its cores own.
    pub vnodes: u32,
    /// When the responding worker lost contact with it, in Unix milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub missing_since_ms: Option<i64>,
    /// The ordinal of the worker that does its work while it is lost.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hosted_by: Option<u32>,
    /// The ordinals of the other workers that have a current copy of its state.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub standbys: Vec<u32>,
}

impl PeerStatus {
    /// How many current copies its state has: that of the worker that does its work, unless it is missing, and its standbys'.
    #[must_use]
    pub fn copies(&self) -> u32 {
        let holder = self.hosted_by.or(self.missing_since_ms.is_none().then_some(self.ordinal));
        let others = self.standbys.iter().filter(|standby| Some(**standby) != holder);
        others.count() as u32 + u32::from(holder.is_some())
    }
}

/// A lasting condition of one source or sink.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct Notice {
    /// The type of the job's condition: `WatermarkHeld`, `ConnectorWaiting`, `ReplicationSlot`.
    pub condition: String,
    /// A human-readable message, without numbers that keep changing.
    pub message: String,
}

impl Notice {
    /// A silent partition or file keeps windows open.
    pub const WATERMARK_HELD: &str = "WatermarkHeld";
    /// A source or sink is waiting for its server.
    pub const CONNECTOR_WAITING: &str = "ConnectorWaiting";
    /// A server retains its log for the job.
    pub const REPLICATION_SLOT: &str = "ReplicationSlot";
    /// A sink has not found files of a completed checkpoint. It becomes a reason of the condition `Warning`.
    pub const OUTPUT_MISSING: &str = "OutputMissing";
    /// A worker that shares its cores gets too little of them. It becomes a reason of the condition `Warning`.
    pub const THROTTLED: &str = "Throttled";
    /// A view that a role may read cannot be queried.
    pub const VIEW_NOT_SERVED: &str = "ViewNotServed";
    /// The tables of a copied database have changed, so the workers need another start order.
    pub const TABLES_CHANGED: &str = "TablesChanged";
    /// A table of a copied database gets no rows. It becomes a reason of the condition `Warning`.
    #[doc(hidden)]
    pub const TABLE_PAUSED: &str = "TablePaused";
}

/// `POST /v1/slots:drop`: drops the replication slots of a job that is being deleted with its working directory.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct DropSlotsRequest {
    /// The intended deploy epoch. A worker of another epoch returns 409.
    pub epoch: u64,
}

/// What happened to the job's replication slots.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct DropSlotsReply {
    /// A message for each slot that was dropped.
    pub dropped: Vec<String>,
    /// A reason for each slot that was kept.
    pub kept: Vec<String>,
}

/// An idle source that keeps windows open.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct SilentSource {
    /// The table.
    pub source: String,
    /// The idle file or partition. Absent if the source has none open and is waiting for one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub split: Option<String>,
    /// The core that reads it.
    pub core: u32,
    /// Time since its last row, in milliseconds.
    pub silent_ms: u64,
    /// The effect on the job's windows, and what to do about it.
    pub message: String,
}

/// In a worker's termination message, follows the code of an error that passes when a server is back.
pub const OUTAGE_MARK: &str = " (outage)";

/// One error, as `tiderace check` shows it.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct Problem {
    /// `TR-nnnn`.
    pub code: String,
    /// The error message.
    pub message: String,
    /// How to fix it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hint: Option<String>,
    /// Line in the SQL, from 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub line: Option<u32>,
    /// Column in that line, in characters, from 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub column: Option<u32>,
}

/// How to stop a job.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopMode {
    /// Flush all rows to the sinks, then stop.
    Drain,
    /// Stop at once.
    Cancel,
}

/// `GET /v1/exceptions`: the job's errors by cause, with the most recent cause last. At most 100 causes are kept.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct ExceptionsReply {
    /// One entry for each cause at each operator.
    pub exceptions: Vec<Exception>,
    /// Whether older causes were discarded.
    #[serde(default)]
    pub truncated: bool,
}

/// How many causes a worker keeps.
pub const EXCEPTIONS_MAX: usize = 100;
/// How many occurrences of a cause a worker keeps.
pub const OCCURRENCES_MAX: usize = 16;
/// Rejected rows with the same cause within this many milliseconds count as one occurrence.
pub const OCCURRENCE_SPAN_MS: i64 = 60_000;

/// Errors or rejected rows with one cause at one operator.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct Exception {
    /// Time of the first occurrence, in Unix milliseconds.
    #[serde(default)]
    pub first_ms: i64,
    /// Time of the last occurrence, in Unix milliseconds.
    pub at_ms: i64,
    /// The operator, source or sink that raised it. Absent if it concerns the whole job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub operator: Option<String>,
    /// The most recent error. For a bad row it gives the row's origin, and includes the row only if the job failed on it.
    pub problem: Problem,
    /// Number of rows, or of job failures. Restarting the process does not reset it.
    pub count: u64,
    /// The last 16 occurrences, oldest first. Each job failure is one occurrence, and so are the rows that one process rejects
    /// within a minute.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub occurrences: Vec<Occurrence>,
}

/// One occurrence of a cause.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct Occurrence {
    /// When it began, in Unix milliseconds.
    pub first_ms: i64,
    /// Time of its last row, in Unix milliseconds. Equal to `firstMs` for a failure.
    pub at_ms: i64,
    /// The deploy epoch of the worker that saw it.
    pub epoch: u64,
    /// Number of rows, or of failures.
    pub count: u64,
    /// The error message; for several rows, that of the last.
    pub message: String,
}
