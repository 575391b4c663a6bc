//! What a worker's admin API says and takes: the wire types that `tiderace serve` answers with and the operator reads.
//!
//! JSON over HTTPS with the job's own CA on both sides ([`ADMIN_PORT`]); probes and metrics go in plain text on [`HEALTH_PORT`], as neither the
//! kubelet nor Prometheus has a certificate of the job's. Fields are only ever added; a reader ignores those that it doesn't know.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Port of the admin API, mTLS.
pub const ADMIN_PORT: u16 = 8443;
/// Port of `/livez`, `/readyz`, `/startupz` and `/metrics`, plain HTTP.
pub const HEALTH_PORT: u16 = 8080;
/// Port for Raft and rows between the workers of a job, mTLS. A job with one worker doesn't open it.
pub const PEER_PORT: u16 = 8444;
/// DNS name in every worker certificate of a job with several workers. Peers verify it in both directions.
pub const PEER_NAME: &str = "tiderace-worker";
/// The most workers that a job can have.
pub const WORKERS_MAX: u32 = 32;
/// The most cores that all workers of a job can have together, if there are several workers.
pub const CORES_MAX: u32 = 256;

/// Folder in the pod with the manifest: `job.yaml`, and `job.sql` with the statements where the manifest takes them from a ConfigMap.
pub const JOB_DIRECTORY: &str = "/etc/tiderace/job";
/// File in [`JOB_DIRECTORY`] that exists once this revision of the job has had a checkpoint. A worker that sees it never starts with empty state.
pub const CHECKPOINTED_FILE: &str = "checkpointed";
/// Folder in the pod with `ca.crt`, `tls.crt` and `tls.key`, read anew when they change.
pub const TLS_DIRECTORY: &str = "/etc/tiderace/tls";
/// Folder in the pod with one file for each name of `spec.sql.secretRefs`.
pub const SECRETS_DIRECTORY: &str = "/etc/tiderace/secrets";
/// The worker's working directory: its volume, or an emptyDir.
pub const WORK_DIRECTORY: &str = "/var/lib/tiderace";

/// Environment variable with the deploy epoch of the pod: it grows with every start that the operator orders, and a worker refuses calls of another epoch.
pub const EPOCH_VARIABLE: &str = "TIDERACE_DEPLOY_EPOCH";

/// Environment variable with the uid of the pod's job. A job that is deleted and made again has the same name and begins at the first epoch again: only by
/// its uid does a worker tell what an earlier job left on the volume. Pods of older operators have none.
pub const JOB_UID_VARIABLE: &str = "TIDERACE_JOB_UID";

/// Environment variable with the pod's name, which ends with the worker's ordinal. Set only for a job with several workers.
pub const POD_NAME_VARIABLE: &str = "TIDERACE_POD_NAME";

/// Environment variable with the pod's IP address. Set only for a job with several workers.
pub const POD_IP_VARIABLE: &str = "TIDERACE_POD_IP";

/// Environment variable with the collector that a worker's spans go to, `http://HOST:PORT`; none are sent without it.
pub const OTLP_VARIABLE: &str = "TIDERACE_OTLP_ENDPOINT";

/// Environment variable with what the spans' resource is called besides, `KEY=VALUE,KEY=VALUE`, as OpenTelemetry has it.
pub const OTLP_ATTRIBUTES_VARIABLE: &str = "OTEL_RESOURCE_ATTRIBUTES";

/// Header of any call with the deploy epoch that the caller means; a worker of another one answers 409 and does nothing.
pub const EPOCH_HEADER: &str = "tiderace-deploy-epoch";

/// Header of an operator's call with its fencing token: it grows with each change of hands among operators. A worker answers 409 to an order with a
/// lower one than it has heard, and keeps the highest in its working directory.
pub const TOKEN_HEADER: &str = "tiderace-operator-token";

/// Header of any call with the uid of the job that the caller means; a worker that knows its job's uid answers 409 to another one and does nothing.
pub const JOB_UID_HEADER: &str = "tiderace-job-uid";

/// Header of the answer of `/readyz` with [`FullStatusReply::notices_version`], so that a cheap poll tells when to ask for the status.
pub const NOTICES_HEADER: &str = "tiderace-notices-version";

/// The largest body of a request, bytes; a larger one is answered with 413.
pub const REQUEST_BYTES_MAX: usize = 4 << 20;

/// The body of every answer that is no success.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct ErrorReply {
    /// What is wrong.
    pub error: Problem,
}

/// `GET /v1/version`.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct VersionReply {
    /// Version of the engine, `0.1.0`.
    pub version: String,
    /// Commit it was built from, where known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit: Option<String>,
}

/// What a worker is doing.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum WorkerState {
    /// Reading the manifest, planning, loading state, opening sources.
    Starting,
    /// Rows flow.
    Running,
    /// Asked to stop; rows that were taken in go to the sinks.
    Draining,
    /// Stopped as asked: everything taken in is at the sinks.
    Stopped,
    /// A bounded job came to its end. The process stays until its pod is taken away, and doesn't run the job again after a restart in the same pod.
    Finished,
    /// The job failed. The process writes the cause to the termination log and exits with 3 after its last status was readable.
    Failed,
}

/// `GET /v1/status`.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct StatusReply {
    /// `metadata.name` of the job.
    pub job: String,
    /// Deploy epoch the worker was started with.
    pub epoch: u64,
    /// What it is doing.
    pub state: WorkerState,
    /// SHA-256 of the plan (`sha256:…`), once there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub plan_hash: Option<String>,
    /// Pinned cores.
    pub cores: u32,
    /// Rows taken in since the start.
    pub rows_in: u64,
    /// Rows given to sinks since the start.
    pub rows_out: u64,
    /// Rows dropped since the start, for whatever cause (`/metrics` splits them).
    pub rows_dropped: u64,
    /// Bytes of state in memory.
    pub state_bytes: u64,
    /// Bound of the state in memory.
    pub state_budget_bytes: u64,
    /// How long ago the newest row was read against its event time, milliseconds; of the source that is furthest behind. Absent where no source has event time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lag_ms: Option<i64>,
    /// Lowest watermark over the sources, microseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub watermark_us: Option<i64>,
    /// Unix milliseconds of the process's start.
    pub started_ms: i64,
    /// Why it failed, when it did.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<Problem>,
    /// `operationId` of the last [`StopRequest`] that was taken.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub operation_id: Option<String>,
}

/// `GET /v1/status` as a worker answers it: the status, and what it says besides.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct FullStatusReply {
    /// The status.
    #[serde(flatten)]
    pub status: StatusReply,
    /// Sources that have been without rows for some seconds, and hold windows open by that.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub silent_sources: Vec<SilentSource>,
    /// How many checkpoints this process has completed; absent where the job writes none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checkpoints_completed: Option<u64>,
    /// The time of the last of them, Unix milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_checkpoint_ms: Option<i64>,
    /// Since when rows flow, Unix milliseconds: state is loaded and all sources are open.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub running_since_ms: Option<i64>,
    /// What the job's conditions should say of its sources and sinks. They change rarely.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notices: Vec<Notice>,
    /// How often they have changed in this process.
    #[serde(default)]
    pub notices_version: u64,
    /// By sink, the rows that its server hasn't confirmed; without sinks that have none.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub unsent_rows: BTreeMap<String, u64>,
    /// The job's workers as this one sees them; absent in replies of version 0.1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster: Option<ClusterStatus>,
}

impl FullStatusReply {
    /// A status, with the sources that windows wait for.
    #[must_use]
    pub fn new(status: StatusReply, silent_sources: Vec<SilentSource>) -> Self {
        Self {
            status,
            silent_sources,
            checkpoints_completed: None,
            last_checkpoint_ms: None,
            running_since_ms: None,
            notices: Vec::new(),
            notices_version: 0,
            unsent_rows: BTreeMap::new(),
            cluster: None,
        }
    }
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
    /// All workers of the job, by ordinal.
    pub workers: Vec<PeerStatus>,
}

/// A worker in [`ClusterStatus`].
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase", default)]
#[non_exhaustive]
pub struct PeerStatus {
    /// Its ordinal.
    pub ordinal: u32,
    /// How many vnodes its cores own.
    pub vnodes: u32,
    /// Since when the answering worker has not heard from it, Unix milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub missing_since_ms: Option<i64>,
}

/// Something that lasts, about one source or sink.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct Notice {
    /// The type of the job's condition: `WatermarkHeld`, `ConnectorWaiting`, `ReplicationSlot`.
    pub condition: String,
    /// For people; without figures that move.
    pub message: String,
}

impl Notice {
    /// A silent partition or file keeps windows open.
    pub const WATERMARK_HELD: &str = "WatermarkHeld";
    /// A source or sink waits for its server.
    pub const CONNECTOR_WAITING: &str = "ConnectorWaiting";
    /// A server keeps its log for the job.
    pub const REPLICATION_SLOT: &str = "ReplicationSlot";
}

/// `POST /v1/slots:drop`: the job is deleted, and its working directory with it.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct DropSlotsRequest {
    /// Deploy epoch that the caller means; another one is refused with 409.
    pub epoch: u64,
}

/// What became of the job's replication slots.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct DropSlotsReply {
    /// A sentence for each that is gone.
    pub dropped: Vec<String>,
    /// Why others stay.
    pub kept: Vec<String>,
}

/// A source without rows that windows wait for.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct SilentSource {
    /// The table.
    pub source: String,
    /// The file or partition that is without rows; absent where the source has none open and waits for one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub split: Option<String>,
    /// The core that reads it.
    pub core: u32,
    /// For how long no row has come, milliseconds.
    pub silent_ms: u64,
    /// What that means for the job's windows, and what can be done.
    pub message: String,
}

/// One error, as `tiderace check` shows it.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct Problem {
    /// `TR-nnnn`.
    pub code: String,
    /// One sentence that names the object.
    pub message: String,
    /// What to do.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hint: Option<String>,
    /// Line in the SQL, from 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub line: Option<u32>,
    /// Column in that line, in characters, from 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub column: Option<u32>,
}

/// `POST /v1/plan:check`: plan a job that is not run. The planner mode of the image answers this alone.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct PlanCheckRequest {
    /// The whole manifest as JSON (`apiVersion`, `kind`, `metadata`, `spec`).
    pub job: serde_json::Value,
    /// The statements, where the manifest takes them from a ConfigMap.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sql: Option<String>,
}

/// What came of a plan check.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct PlanCheckReply {
    /// Whether the job can be run.
    pub valid: bool,
    /// SHA-256 of the plan, when it is valid.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub plan_hash: Option<String>,
    /// Version of the engine that planned.
    pub engine_version: String,
    /// All that is wrong, in the order of the text.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub errors: Vec<Problem>,
    /// What should be looked at.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<Problem>,
}

/// How to stop.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopMode {
    /// Bring all that was taken in to the sinks, then stop.
    Drain,
    /// Stop at once.
    Cancel,
}

/// `POST /v1/stop`: idempotent by `operationId`; answers 202 at once, the state in [`StatusReply`] tells when it is done.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct StopRequest {
    /// `status.operation.id` of the order.
    pub operation_id: String,
    /// Deploy epoch that the caller means; another one is refused with 409.
    pub epoch: u64,
    /// How.
    pub mode: StopMode,
}

/// `GET /v1/exceptions`: what went wrong, by cause, the cause that came last at the end; at most [`EXCEPTIONS_MAX`] causes.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct ExceptionsReply {
    /// One entry for each cause at each operator.
    pub exceptions: Vec<Exception>,
    /// Whether causes that came earlier had to make room.
    #[serde(default)]
    pub truncated: bool,
}

/// How many causes a worker keeps.
pub const EXCEPTIONS_MAX: usize = 100;
/// How many occurrences of a cause a worker keeps.
pub const OCCURRENCES_MAX: usize = 16;
/// Refused rows of one cause within so long are one occurrence, milliseconds.
pub const OCCURRENCE_SPAN_MS: i64 = 60_000;

/// Errors or refused rows of one cause at one operator.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct Exception {
    /// When it first came, Unix milliseconds.
    #[serde(default)]
    pub first_ms: i64,
    /// When it last came, Unix milliseconds.
    pub at_ms: i64,
    /// The operator, source or sink of the plan that it came from; absent where it is the whole job's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub operator: Option<String>,
    /// What it was; of several, the last. For a bad row where it came from; the row itself only where the job failed on it.
    pub problem: Problem,
    /// How often it came: rows, or failures of the job. A restart of the process doesn't begin anew.
    pub count: u64,
    /// The last occurrences, the newest last, at most [`OCCURRENCES_MAX`]. Each failure of the job is one; refused rows of a process within
    /// [`OCCURRENCE_SPAN_MS`] are one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub occurrences: Vec<Occurrence>,
}

/// One time that a cause came up.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct Occurrence {
    /// When it began, Unix milliseconds.
    pub first_ms: i64,
    /// When its last row came, Unix milliseconds; the same as `firstMs` for a failure.
    pub at_ms: i64,
    /// The deploy epoch of the worker that saw it.
    pub epoch: u64,
    /// How many rows, or failures.
    pub count: u64,
    /// What was said; of several rows, of the last.
    pub message: String,
}
