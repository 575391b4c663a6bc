//! `status.state`, `status.history` and `status.advice`: what a job's state is, which revisions it has run, and how large it
//! should be.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::admin::v1::{AbsentWorker, RestoreOrder, StartSource, StatePolicy};

/// How many revisions `status.history` keeps.
pub const HISTORY_MAX: usize = 10;

/// The job's state.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct StateStatus {
    /// The revision that wrote the newest checkpoint.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<String>,

    /// The number of volumes that may hold a part of it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volumes: Option<u32>,

    /// Its format. An image that cannot read this format is refused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checkpoint_format: Option<u32>,

    /// The version of the rules by which that revision was planned.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub plan_version: Option<u32>,

    /// Whether checkpoints are in an object store. If so, a lost volume loses no state.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub shared: bool,

    /// Whether the running workers hold state that no checkpoint keeps.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub volatile: bool,

    /// The last checkpoint. Updated every few minutes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_checkpoint: Option<LastCheckpoint>,

    /// What the latest start resumed from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resumed_from: Option<ResumedFrom>,

    /// The state that the latest change dropped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dropped: Option<DroppedState>,

    /// Hashes of the last values of `spec.restoreFrom` that were applied. None of them is applied again.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub restored: Vec<String>,

    /// What the deployed workers were told to start from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub order: Option<Order>,
}

impl StateStatus {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// A job's last checkpoint.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct LastCheckpoint {
    /// Its version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<u64>,
    /// When it was taken.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time: Option<Time>,
    /// Its size in bytes, summed over all workers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes: Option<u64>,
}

/// What a start resumed from.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct ResumedFrom {
    /// Where the state came from.
    pub source: StartSource,
    /// The version of the checkpoint or savepoint.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checkpoint: Option<u64>,
    /// The savepoint's URI.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uri: Option<String>,
    /// A human-readable summary.
    pub message: String,
    /// The deploy epoch of the start.
    pub epoch: u64,
    /// When the worker started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at: Option<Time>,
}

/// State that a change dropped.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct DroppedState {
    /// The id of the order that dropped it.
    pub order_id: String,
    /// What was dropped, and how to get it back.
    pub message: String,
    /// The pin that holds the state from before the change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pin: Option<String>,
}

/// What the workers of one change start from. It is recorded before they start, and stays until the next change.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct Order {
    /// Identifies the change.
    pub id: String,
    /// The number of workers.
    pub workers: u32,
    /// What the workers do with state that does not fit.
    pub policy: StatePolicy,
    /// How far the change has come.
    pub stage: OrderStage,
    /// The savepoint that replaces the state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore: Option<RestoreOrder>,
    /// The StreamingSnapshot of the state from before the change, and the name of its pin.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshot: Option<String>,
    /// The revision that wrote the state from before the change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous_revision: Option<String>,
    /// The number of volumes that may hold that state. Pods beyond `workers` run only to hand over their part.
    #[serde(default)]
    pub previous_workers: u32,
    /// Whether the workers must find a checkpoint.
    #[serde(default)]
    pub expects_state: bool,
    /// The job, as NAMESPACE/NAME, that the checkpoints record as their owner.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    /// Another owner whose checkpoints the workers may take over.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub take_over_from: Option<String>,
    /// The checkpoint whose remaining copies the workers may resume from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resume_from_copies: Option<u64>,
    /// The IDs of `spec.restoreFrom`, if an earlier change has applied it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub applied_restores: Vec<String>,
    /// The workers that the change does not wait for. The others share their vnodes until they are back.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub absent: Vec<AbsentWorker>,
    /// Whether the change only moves vnodes from workers that are missing, or back to them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_rebalance: bool,
}

/// How far a change has come.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum OrderStage {
    /// The changed job has no checkpoint yet, so the previous one can resume exactly where it stopped.
    #[default]
    Ordered,
    /// The changed job has a checkpoint. The snapshot of the previous state is still to be created.
    Committed,
    /// The pods and volumes that only the previous state needed are being removed.
    Releasing,
    /// Nothing is left to do.
    Done,
}

/// A revision that was deployed.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct HistoryEntry {
    /// Name of the ConfigMap with its manifest. It is kept as long as this entry.
    pub revision: String,
    /// Its image, with the operator's default applied.
    pub image: String,
    /// When it was started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at: Option<Time>,
    /// The generation of the manifest at that time.
    #[serde(default)]
    pub generation: i64,
    /// Its number of workers.
    #[serde(default)]
    pub replicas: u32,
    /// Whether it has been ready.
    #[serde(default)]
    pub was_ready: bool,
    /// The newest checkpoint format that its image reads, if that is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checkpoint_format: Option<u32>,
    /// What it first started from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resumed_from: Option<String>,
    /// Whether it is the entry before it at a size that the autoscaler chose.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub autoscaled: bool,
}

/// The size that suits a job's load. The operator does not act on it.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct Advice {
    /// The advised number of workers, each with the current number of cores.
    pub replicas: u32,
    /// One of `WithinTarget`, `Overloaded`, `FallingBehind`, `Underused` and `AtLimit`.
    pub reason: String,
    /// A human-readable explanation.
    pub message: String,
}
