//! What the operator tells a worker to start from, and what the worker reports back.
//!
//! The operator chooses, and the worker verifies and confirms. Create a type with `default` or `new`, then set its fields.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Environment variable with a [`StartOrder`] as JSON. Without it, a worker resumes only from a checkpoint of the same job.
pub const START_VARIABLE: &str = "TIDERACE_START";

/// Environment variable with the last [`RescaleRequest`] for the pod as JSON, so that a restarted container follows it too. Empty
/// before the first, and absent from pods that can't follow one.
pub const RESCALE_VARIABLE: &str = "TIDERACE_RESCALE";

/// Optional directory in a worker's pod and in a check's pod, with `job.yaml` and `job.sql` of the revision that wrote the state.
pub const PREVIOUS_DIRECTORY: &str = "/etc/tiderace/previous";

/// Environment variable of a check's pod with [`PreviousJob::plan_version`].
pub const PREVIOUS_PLAN_VERSION_VARIABLE: &str = "TIDERACE_PREVIOUS_PLAN_VERSION";

/// The newest checkpoint format that this version reads and writes.
pub const CHECKPOINT_FORMAT: u32 = 4;

/// Which state a job starts with. It is idempotent: once an order has a checkpoint of its own, a worker resumes from that.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase", default)]
#[non_exhaustive]
pub struct StartOrder {
    /// Identifies the change. It stays the same across restarts and epochs, until the next change.
    pub id: String,
    /// What to do with state that doesn't fit the job.
    pub state: StatePolicy,
    /// A savepoint to start from, instead of the newest checkpoint.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restore: Option<RestoreOrder>,
    /// Pin the checkpoint that the worker finds under this name, before anything is changed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pin: Option<String>,
    /// How many workers' volumes hold the state. 0 means as many as run now.
    pub previous_workers: u32,
    /// Whether the job has had a checkpoint. If so, a worker that finds none fails with TR-5003.
    pub expects_state: bool,
    /// Whether the working directory is a persistent volume. If so, checkpoints are on by default.
    pub has_volume: bool,
    /// The job, as NAMESPACE/NAME. Its checkpoints record it, and the worker refuses those of another in a shared directory.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    /// Another owner whose checkpoints the job may take over.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub take_over_from: Option<String>,
    /// IDs of restores that earlier orders have carried out, for the checkpoints to record.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub applied_restores: Vec<String>,
    /// The checkpoint whose copies the job may resume from, although too few volumes are left to confirm that it is the last.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resume_from_copies: Option<u64>,
    /// The workers that the start doesn't wait for, also among those that a rescale removes. The others share their vnodes. Ignored
    /// by a job without failover.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub absent: Vec<AbsentWorker>,
}

/// A worker whose pod is not there for a start.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Copy, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct AbsentWorker {
    /// Its ordinal.
    pub ordinal: u32,
    /// The worker that does its work, from a copy of its state or from the bucket.
    pub hosted_by: u32,
}

impl AbsentWorker {
    /// A worker, and the one that does its work.
    #[must_use]
    pub fn new(ordinal: u32, hosted_by: u32) -> Self {
        Self { ordinal, hosted_by }
    }
}

impl StartOrder {
    /// An order to resume from the newest checkpoint, if there is one.
    #[must_use]
    pub fn new(id: impl Into<String>, state: StatePolicy) -> Self {
        Self { id: id.into(), state, ..Self::default() }
    }
}

/// `POST /v1/rescale`: has a stopped worker's process go on in a later deploy epoch, with another number of workers.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct RescaleRequest {
    /// The deploy epoch to begin. A worker that is in it already does nothing.
    pub epoch: u64,
    /// The number of workers in that epoch.
    pub workers: u32,
    /// What they start from.
    pub order: StartOrder,
}

impl RescaleRequest {
    /// A request to begin `epoch`.
    #[must_use]
    pub fn new(epoch: u64, workers: u32, order: StartOrder) -> Self {
        Self { epoch, workers, order }
    }
}

/// `POST /v1/prefetch`: has a pod fetch the vnodes that a rescale will give it, while rows still flow.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct PrefetchRequest {
    /// The running deploy epoch. A worker of another one returns 409.
    pub epoch: u64,
    /// The number of workers after the rescale.
    pub workers: u32,
    /// As in the rescale's [`StartOrder`].
    #[serde(default)]
    pub absent: Vec<AbsentWorker>,
}

impl PrefetchRequest {
    /// A request to the pods of `epoch`.
    #[must_use]
    pub fn new(epoch: u64, workers: u32, absent: Vec<AbsentWorker>) -> Self {
        Self { epoch, workers, absent }
    }
}

/// How far a pod has come with a [`PrefetchRequest`].
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct PrefetchStatus {
    /// The request.
    pub request: PrefetchRequest,
    /// The bytes that it has fetched so far.
    pub bytes: u64,
    /// Whether waiting longer would not shorten the rescale: it has caught up with the job's checkpoints, or cannot.
    pub is_done: bool,
}

impl PrefetchStatus {
    /// The status before anything is fetched.
    #[must_use]
    pub fn new(request: PrefetchRequest) -> Self {
        Self { request, bytes: 0, is_done: false }
    }
}

/// What to do with state that doesn't fit the changed job.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum StatePolicy {
    /// Fail rather than drop any state.
    #[default]
    Keep,
    /// Keep what fits and drop the rest. Start empty if nothing can be restored.
    AllowDropped,
    /// Keep the state if all of it fits. Otherwise act like `Stateless`.
    KeepOrEmpty,
    /// Resume only from a checkpoint of this same job, otherwise start empty. The old checkpoint is pinned.
    Stateless,
}

/// A savepoint to start from.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase", default)]
#[non_exhaustive]
pub struct RestoreOrder {
    /// Identifies the request. A worker carries out each one once.
    pub id: String,
    /// `s3://…`, `https://HOST:8443` of a pod that serves a snapshot, or `pin:NAME`. Empty while the snapshot is missing: the
    /// worker then waits, unless it has carried the request out before.
    pub uri: String,
    /// How the job relates to the one that wrote the savepoint.
    pub mode: RestoreMode,
    /// Identifies the request also in a copy of the job in another namespace.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub portable_id: Option<String>,
    /// If set, `uri` is a folder of snapshots, and the newest of this job is restored: NAME or NAMESPACE/NAME.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub newest_of: Option<String>,
    /// Whether the sinks' targets may have updates from after the savepoint.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub allow_stale_rows: bool,
}

impl RestoreOrder {
    /// An order to start from the savepoint at `uri`.
    #[must_use]
    pub fn new(id: impl Into<String>, uri: impl Into<String>, mode: RestoreMode) -> Self {
        Self { id: id.into(), uri: uri.into(), mode, ..Self::default() }
    }

    /// All IDs of the request.
    pub fn ids(&self) -> impl Iterator<Item = &String> {
        self.portable_id.iter().chain([&self.id])
    }
}

/// How a restored job relates to the one that wrote the savepoint.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum RestoreMode {
    /// The same job, which has written nothing since the savepoint.
    #[default]
    Continue,
    /// The same job, taken back to the savepoint. Output written since then is written again.
    Rewind,
    /// A new job that starts with a copy of the state.
    Fork,
}

/// The revision that wrote a job's state.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase", default)]
#[non_exhaustive]
pub struct PreviousJob {
    /// The whole manifest as JSON.
    pub job: serde_json::Value,
    /// The statements, if the manifest takes them from a ConfigMap.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sql: Option<String>,
    /// The plan version that its worker reported. Absent for a worker that reports none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub plan_version: Option<u32>,
}

impl PreviousJob {
    /// A manifest with inline statements.
    #[must_use]
    pub fn new(job: serde_json::Value) -> Self {
        Self { job, ..Self::default() }
    }
}

/// What a change would do to a job's state.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase", default)]
#[non_exhaustive]
pub struct StateDiff {
    /// The result for the whole job.
    pub outcome: StateOutcome,
    /// The verdicts, the worst first. A long list is truncated.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub operators: Vec<OperatorChange>,
}

impl StateDiff {
    /// A result with its verdicts.
    #[must_use]
    pub fn new(outcome: StateOutcome, operators: Vec<OperatorChange>) -> Self {
        Self { outcome, operators }
    }
}

/// Whether a change keeps a job's state.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum StateOutcome {
    /// All state is kept.
    #[default]
    Kept,
    /// Some state is dropped, which needs consent.
    Dropped,
    /// The changed job can only start empty.
    Refused,
}

/// What a change does to the state of one operator, source or sink.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase", default)]
#[non_exhaustive]
pub struct OperatorChange {
    /// The operator, as `tiderace diff` names it.
    pub name: String,
    /// The verdict, as `tiderace diff` prints it.
    pub verdict: String,
    /// Why. Empty if there is nothing to explain.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub reason: String,
}

impl OperatorChange {
    /// A verdict with its reason.
    #[must_use]
    pub fn new(name: impl Into<String>, verdict: impl Into<String>, reason: impl Into<String>) -> Self {
        Self { name: name.into(), verdict: verdict.into(), reason: reason.into() }
    }
}

/// What a worker started from.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase", default)]
#[non_exhaustive]
pub struct StartedFrom {
    /// [`StartOrder::id`].
    pub order_id: String,
    /// Where the state came from.
    pub source: StartSource,
    /// The version of the checkpoint or savepoint.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub checkpoint: Option<u64>,
    /// The savepoint's URI.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub uri: Option<String>,
    /// One sentence for the job's status and events.
    pub message: String,
    /// The operators whose state was not simply kept.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub changes: Vec<OperatorChange>,
    /// The operators whose state was dropped.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub dropped: Vec<String>,
    /// The pin that holds the state from before this start.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pin: Option<String>,
    /// What the loss of state means and what to do, if restoring the pin would not undo it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub advice: Option<String>,
    /// How many vnodes a rescale gives to other workers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub moved_vnodes: Option<u32>,
    /// Whether this order has a checkpoint of its own.
    pub is_committed: bool,
}

impl StartedFrom {
    /// A report without details.
    #[must_use]
    pub fn new(order_id: impl Into<String>, source: StartSource, message: impl Into<String>) -> Self {
        Self { order_id: order_id.into(), source, message: message.into(), ..Self::default() }
    }
}

/// Where a job's state came from.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum StartSource {
    /// Nowhere: the job started without state.
    #[default]
    Empty,
    /// The newest checkpoint.
    Checkpoint,
    /// A savepoint.
    Savepoint,
    /// A checkpoint that is not the newest, so output is repeated.
    EarlierCheckpoint,
}
