//! The admin API's types of version 0.1.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::mirror::same_json;
use crate::admin::{Notice, Problem, SilentSource, StopMode, WorkerState, v1};

same_json!(v1: PlanCheckRequest, PlanCheckReply, StopRequest);

crate::mirror! {
    #[derive(Clone, Debug, PartialEq)]
    struct PlanCheckRequest => v1::PlanCheckRequest { job: serde_json::Value, sql: Option<String>, }
    with { previous: None, }
}

crate::mirror! {
    #[derive(Clone, Debug, PartialEq)]
    struct PlanCheckReply => v1::PlanCheckReply {
        valid: bool, plan_hash: Option<String>, engine_version: String, errors: Vec<Problem>, warnings: Vec<Problem>,
    }
    with { state: None, checkpoint_format: None, has_checkpoints: None, }
}

crate::mirror! {
    #[derive(Clone, Debug, PartialEq, Eq)]
    struct StopRequest => v1::StopRequest { operation_id: String, epoch: u64, mode: StopMode, }
}

crate::mirror! {
    #[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, PartialEq)]
    #[serde(rename_all = "camelCase")]
    struct StatusReply => v1::StatusReply {
        job: String, epoch: u64, state: WorkerState,
        #[serde(skip_serializing_if = "Option::is_none")] plan_hash: Option<String>,
        cores: u32, rows_in: u64, rows_out: u64, rows_dropped: u64, state_bytes: u64, state_budget_bytes: u64,
        #[serde(skip_serializing_if = "Option::is_none")] lag_ms: Option<i64>,
        #[serde(skip_serializing_if = "Option::is_none")] watermark_us: Option<i64>,
        started_ms: i64,
        #[serde(skip_serializing_if = "Option::is_none")] error: Option<Problem>,
        #[serde(skip_serializing_if = "Option::is_none")] operation_id: Option<String>,
    }
    with {
        silent_sources: Vec::new(), checkpoints_completed: None, last_checkpoint_ms: None, running_since_ms: None,
        notices: Vec::new(), notices_version: 0, unsent_rows: BTreeMap::new(), cluster: None, started_from: None,
        checkpoint_format: None, plan_version: None, last_checkpoint_version: None, last_checkpoint_bytes: None,
        standing_still: None, behind_records: None, has_shared_checkpoints: false, can_rescale: false, moving_vnodes: None,
        prefetch: None, has_waiting_connector: false,
    }
}

/// A [`StatusReply`] with the fields that it could not gain.
#[deprecated(since = "0.2.0", note = "use `admin::v1::StatusReply`")]
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, PartialEq)]
#[serde(from = "v1::StatusReply", into = "v1::StatusReply")]
#[non_exhaustive]
pub struct FullStatusReply {
    pub status: StatusReply,
    pub silent_sources: Vec<SilentSource>,
    pub checkpoints_completed: Option<u64>,
    pub last_checkpoint_ms: Option<i64>,
    pub running_since_ms: Option<i64>,
    pub notices: Vec<Notice>,
    pub notices_version: u64,
    pub unsent_rows: BTreeMap<String, u64>,
    pub cluster: Option<crate::admin::ClusterStatus>,
}

impl FullStatusReply {
    pub fn new(status: StatusReply, silent_sources: Vec<SilentSource>) -> Self {
        v1::StatusReply { silent_sources, ..status.into() }.into()
    }
}

impl From<v1::StatusReply> for FullStatusReply {
    fn from(new: v1::StatusReply) -> Self {
        Self {
            status: new.clone().into(),
            silent_sources: new.silent_sources,
            checkpoints_completed: new.checkpoints_completed,
            last_checkpoint_ms: new.last_checkpoint_ms,
            running_since_ms: new.running_since_ms,
            notices: new.notices,
            notices_version: new.notices_version,
            unsent_rows: new.unsent_rows,
            cluster: new.cluster,
        }
    }
}

impl From<FullStatusReply> for v1::StatusReply {
    fn from(old: FullStatusReply) -> Self {
        Self {
            silent_sources: old.silent_sources,
            checkpoints_completed: old.checkpoints_completed,
            last_checkpoint_ms: old.last_checkpoint_ms,
            running_since_ms: old.running_since_ms,
            notices: old.notices,
            notices_version: old.notices_version,
            unsent_rows: old.unsent_rows,
            cluster: old.cluster,
            ..old.status.into()
        }
    }
}
