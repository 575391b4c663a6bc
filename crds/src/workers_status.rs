//! `status.workers`: how many workers a job has, and what the operator remembers about their pods and volumes.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Annotation whose changed value makes the operator delete the volumes of a job in `StateLost` and start it with empty state.
pub const FRESH_START_ANNOTATION: &str = "tiderace.dev/fresh-start";

/// The job's workers and their volumes.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct WorkersStatus {
    /// The number of workers of the deployed revision.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub count: Option<u32>,

    /// Ready workers and all workers, such as `2/3`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ready: Option<String>,

    /// On how many volumes the workers keep each one's state. Absent for a job without copies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copies: Option<u32>,

    /// How many vnodes a rescale is moving to other workers. Absent once it has a checkpoint.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moving_vnodes: Option<u32>,

    /// The workers of the current deploy epoch, by ordinal. Only for a job with several workers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub members: Vec<MemberStatus>,

    /// Set once the job has completed a checkpoint. From then on it does not start with empty state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checkpointed: Option<Checkpointed>,

    /// The last value of the annotation `tiderace.dev/fresh-start` that was seen.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fresh_start_nonce: Option<String>,
}

impl WorkersStatus {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// One worker of several.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct MemberStatus {
    /// UID of its pod.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod_uid: Option<String>,

    /// UID of its volume claim.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub claim_uid: Option<String>,

    /// The container restarts of that pod that have been counted.
    #[serde(default)]
    pub pod_restarts: i32,

    /// Its failures since the job last ran. Workers that fail together count as one failure of the job.
    #[serde(default)]
    pub recent_failures: u32,

    /// When the operator replaces its pod, whose container is in CrashLoopBackOff.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replace_at: Option<Time>,

    /// When the worker became unavailable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub missing_since: Option<Time>,

    /// The ordinals of the other workers that had a current copy of its state when rows last flowed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub standbys: Vec<u32>,

    /// What the operator deletes because the worker's node or volume is lost. Set until the worker has taken its work back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub discarded: Option<Discarded>,
}

/// The objects of a lost worker that are replaced.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct Discarded {
    /// UID of its pod.
    pub pod_uid: String,

    /// UID of its volume claim, unless another node can attach that volume.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub claim_uid: Option<String>,
}

/// Which checkpoints the job's volumes must hold.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct Checkpointed {
    /// The last revision that was seen with a checkpoint.
    pub revision: String,

    /// A hash of its statements, settings and core counts. Revisions with the same hash share their checkpoints.
    pub definition: String,

    /// UIDs of the volume claims that held the checkpoint, by ordinal.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub claim_uids: Vec<String>,

    /// Whether the workers can detect that a volume was replaced. Workers of version 0.1 cannot.
    #[serde(default)]
    pub verified_by_workers: bool,
}
