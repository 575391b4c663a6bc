//! The snapshot routes of the admin API. Worker 0 answers them, also after the job has stopped or finished.
//!
//! A *pin* is a published checkpoint that every worker keeps on its volume. A snapshot is a pin that is copied elsewhere, as an
//! ordinary savepoint.
//!
//! ```text
//! POST   /v1/snapshots           Pending ─▶ Pinned, or with a URI ─▶ Complete; or ─▶ Failed
//! GET    /v1/snapshots/{name}    404 if the worker doesn't know it, as after a restart: send the request again
//! DELETE /v1/snapshots/{name}    releases the pin, and forgets a failure; never touches the copy
//! ```

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Problem;

/// The path of the snapshot routes.
pub const SNAPSHOTS_PATH: &str = "/v1/snapshots";
/// DNS name in the client certificate of `tiderace snapshot-copy`, which may only read the files of snapshots.
pub const COPY_NAME: &str = "tiderace-snapshot";
/// The longest name of a snapshot or a pin, in bytes.
pub const NAME_BYTES_MAX: usize = 253;

/// Whether a snapshot or a pin may have this name: letters, digits, `-`, `_` and `.`, but no `.` first.
#[must_use]
pub fn is_valid_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    (1..=NAME_BYTES_MAX).contains(&name.len()) && !name.starts_with('.') && name.bytes().all(is_allowed)
}

/// `POST /v1/snapshots`. Repeating it changes nothing, and returns the current state.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct SnapshotRequest {
    /// Identifies the snapshot in later requests.
    pub name: String,
    /// The intended deploy epoch. A worker of another epoch returns 409.
    pub epoch: u64,
    /// A pin that a start has made, to use instead of the job's next checkpoint.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pin: Option<String>,
    /// `s3://BUCKET/PREFIX` to upload the savepoint to. Without it, the checkpoint is only pinned, for `tiderace snapshot-copy`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uri: Option<String>,
    /// The job, as NAMESPACE/NAME, for the savepoint to record as its owner.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
}

impl SnapshotRequest {
    /// A request to pin the job's next checkpoint.
    #[must_use]
    pub fn new(name: impl Into<String>, epoch: u64) -> Self {
        Self { name: name.into(), epoch, pin: None, uri: None, owner: None }
    }
}

/// How far a snapshot has come.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SnapshotState {
    /// Waiting for a checkpoint, for other workers, or for the upload.
    Pending,
    /// Ready for `tiderace snapshot-copy`. A request with a URI skips this state.
    Pinned,
    /// The savepoint is durable.
    Complete,
    /// It stays failed until it is deleted or the worker restarts.
    Failed,
}

/// The state of a snapshot. `tiderace snapshot-copy` writes one to its termination log.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct SnapshotReply {
    /// The name from the request.
    pub name: String,
    /// How far it has come.
    pub state: SnapshotState,
    /// What a pending snapshot is doing or waiting for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// The version of its checkpoint.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checkpoint: Option<u64>,
    /// The job's time at that checkpoint, in Unix milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_ms: Option<i64>,
    /// The size of its files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes: Option<u64>,
    /// The number of workers that wrote the checkpoint.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub workers: Option<u32>,
    /// The number of vnodes in the checkpoint.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_parallelism: Option<u32>,
    /// Where the savepoint is, if it was uploaded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uri: Option<String>,
    /// Why it failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<Problem>,
}

impl SnapshotReply {
    /// A reply without details.
    #[must_use]
    pub fn new(name: impl Into<String>, state: SnapshotState) -> Self {
        Self {
            name: name.into(),
            state,
            message: None,
            checkpoint: None,
            time_ms: None,
            bytes: None,
            workers: None,
            max_parallelism: None,
            uri: None,
            error: None,
        }
    }
}
