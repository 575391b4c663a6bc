//! The requests and replies of the admin API that gain fields over time. Create one with `new`, then set its other fields.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use super::start::{
    AbsentWorker, CHECKPOINT_FORMAT, OperatorChange, PREVIOUS_DIRECTORY, PREVIOUS_PLAN_VERSION_VARIABLE, PrefetchRequest,
    PrefetchStatus, PreviousJob, RESCALE_VARIABLE, RescaleRequest, RestoreMode, RestoreOrder, START_VARIABLE, StartOrder,
    StartSource, StartedFrom, StateDiff, StateOutcome, StatePolicy,
};
use super::{ClusterStatus, Notice, Problem, SilentSource, StopMode, WorkerState};

/// `GET /v1/status`.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct StatusReply {
    /// `metadata.name` of the job.
    pub job: String,
    /// The deploy epoch that the worker was started with.
    pub epoch: u64,
    /// The worker's state.
    pub state: WorkerState,
    /// SHA-256 of the plan (`sha256:…`), once the job is planned.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub plan_hash: Option<String>,
    /// Number of cores.
    pub cores: u32,
    /// Rows read from sources since the start.
    pub rows_in: u64,
    /// Rows written to sinks since the start.
    pub rows_out: u64,
    /// Rows dropped since the start, for any reason. `/metrics` splits them by cause.
    pub rows_dropped: u64,
    /// Bytes of state in memory.
    pub state_bytes: u64,
    /// Limit on the state in memory, in bytes.
    pub state_budget_bytes: u64,
    /// Time between the latest row's event time and its arrival, in milliseconds, for the source that is furthest behind. Absent
    /// if no source has an event time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lag_ms: Option<i64>,
    /// The lowest watermark of all sources, in Unix microseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub watermark_us: Option<i64>,
    /// When the process started, in Unix milliseconds.
    pub started_ms: i64,
    /// Why the job failed, if it did.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<Problem>,
    /// `operationId` of the last accepted stop request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub operation_id: Option<String>,
    /// Sources that have had no rows for some seconds and so keep windows open.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub silent_sources: Vec<SilentSource>,
    /// Number of checkpoints that this process has completed. Absent if the job writes none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checkpoints_completed: Option<u64>,
    /// Time of the last checkpoint, in Unix milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_checkpoint_ms: Option<i64>,
    /// When the state was loaded and all sources were open, in Unix milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub running_since_ms: Option<i64>,
    /// Messages about sources and sinks for the job's conditions. They change rarely.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notices: Vec<Notice>,
    /// Number of times that the notices have changed in this process.
    #[serde(default)]
    pub notices_version: u64,
    /// Rows that a sink's server has not acknowledged, by sink. Sinks without any are omitted.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub unsent_rows: BTreeMap<String, u64>,
    /// The job's workers as this one sees them. Absent in replies of version 0.1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster: Option<ClusterStatus>,
    /// What the job started from. Absent without a [`StartOrder`], and until the state is found.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started_from: Option<StartedFrom>,
    /// The format of the job's newest checkpoint. Absent if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checkpoint_format: Option<u32>,
    /// The version of the rules by which the job was planned.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub plan_version: Option<u32>,
    /// The version of the last checkpoint.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_checkpoint_version: Option<u64>,
    /// The size of this worker's part of the last checkpoint, in bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_checkpoint_bytes: Option<u64>,
    /// Why no rows can flow, such as all sources waiting for their servers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub standing_still: Option<String>,
    /// How many records this worker's sources have yet to read. Absent if none of them knows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub behind_records: Option<u64>,
    /// Whether checkpoints are in an object store, where every worker can read them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_shared_checkpoints: bool,
    /// Whether the worker accepts a [`RescaleRequest`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub can_rescale: bool,
    /// How many vnodes of the job are moving to other workers. Present from the plan of a rescale until its first checkpoint.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moving_vnodes: Option<u32>,
    /// Present while the pod follows a [`PrefetchRequest`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prefetch: Option<PrefetchStatus>,
    /// Whether the job runs while a source or sink of this pod waits for its server.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_waiting_connector: bool,
}

impl StatusReply {
    /// The status of a worker that has processed nothing yet.
    #[must_use]
    pub fn new(job: impl Into<String>, epoch: u64, state: WorkerState) -> Self {
        Self {
            job: job.into(),
            epoch,
            state,
            plan_hash: None,
            cores: 0,
            rows_in: 0,
            rows_out: 0,
            rows_dropped: 0,
            state_bytes: 0,
            state_budget_bytes: 0,
            lag_ms: None,
            watermark_us: None,
            started_ms: 0,
            error: None,
            operation_id: None,
            silent_sources: Vec::new(),
            checkpoints_completed: None,
            last_checkpoint_ms: None,
            running_since_ms: None,
            notices: Vec::new(),
            notices_version: 0,
            unsent_rows: BTreeMap::new(),
            cluster: None,
            started_from: None,
            checkpoint_format: None,
            plan_version: None,
            last_checkpoint_version: None,
            last_checkpoint_bytes: None,
            standing_still: None,
            behind_records: None,
            has_shared_checkpoints: false,
            can_rescale: false,
            moving_vnodes: None,
            prefetch: None,
            has_waiting_connector: false,
        }
    }
}

/// `POST /v1/plan:check`: plans a job without running it. This is the only route of a worker in planner mode.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct PlanCheckRequest {
    /// The whole manifest as JSON (`apiVersion`, `kind`, `metadata`, `spec`).
    pub job: serde_json::Value,
    /// The statements, if the manifest takes them from a ConfigMap.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sql: Option<String>,
    /// The revision that wrote the job's state. With it, the reply says what the change does to that state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous: Option<PreviousJob>,
}

impl PlanCheckRequest {
    /// A request to check a manifest with inline statements.
    #[must_use]
    pub fn new(job: serde_json::Value) -> Self {
        Self { job, sql: None, previous: None }
    }
}

/// The result of a plan check.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct PlanCheckReply {
    /// Whether the job can run.
    pub valid: bool,
    /// SHA-256 of the plan, if it is valid.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub plan_hash: Option<String>,
    /// Version of the engine that checked the plan.
    pub engine_version: String,
    /// All errors, in source order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub errors: Vec<Problem>,
    /// All warnings.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<Problem>,
    /// What the change does to the state of the previous revision. Absent if none was given, or it wrote no checkpoints.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<StateDiff>,
    /// The newest checkpoint format that this image reads. Absent for an image that can't read format 3.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checkpoint_format: Option<u32>,
    /// Whether the job writes checkpoints.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub has_checkpoints: Option<bool>,
}

impl PlanCheckReply {
    /// A result without a hash, errors or warnings.
    #[must_use]
    pub fn new(valid: bool, engine_version: impl Into<String>) -> Self {
        Self {
            valid,
            plan_hash: None,
            engine_version: engine_version.into(),
            errors: Vec::new(),
            warnings: Vec::new(),
            state: None,
            checkpoint_format: None,
            has_checkpoints: None,
        }
    }
}

/// `POST /v1/stop`: idempotent by `operationId`. Returns 202 at once; `state` in the status shows when the job has stopped.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct StopRequest {
    /// `status.operation.id` of the job.
    pub operation_id: String,
    /// The deploy epoch to stop. A worker of another epoch returns 409.
    pub epoch: u64,
    /// How to stop.
    pub mode: StopMode,
}

impl StopRequest {
    /// A request to stop the workers of `epoch`.
    #[must_use]
    pub fn new(operation_id: impl Into<String>, epoch: u64, mode: StopMode) -> Self {
        Self { operation_id: operation_id.into(), epoch, mode }
    }
}
