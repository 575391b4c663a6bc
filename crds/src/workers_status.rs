//! `status.workers`: how many workers a job has, and what the operator remembers about their pods and volumes.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use schemars::generate::SchemaSettings;
use schemars::{JsonSchema, Schema};
use serde::{Deserialize, Serialize};

/// Annotation whose changed value makes the operator delete the volumes of a job in `StateLost` and start it with empty state.
pub const FRESH_START_ANNOTATION: &str = "tiderace.dev/fresh-start";

/// The job's workers and their volumes.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct WorkersStatus {
    /// The number of workers that the job was deployed with.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub count: Option<u32>,

    /// Ready workers and all workers, such as `2/3`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ready: Option<String>,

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

/// One worker of several.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct MemberStatus {
    /// The uid of its pod.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod_uid: Option<String>,

    /// The uid of its volume claim.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub claim_uid: Option<String>,

    /// The container restarts of that pod that have been counted.
    #[serde(default)]
    pub pod_restarts: i32,

    /// Its failures since rows last flowed. Workers that fail together count as one failure of the job.
    #[serde(default)]
    pub recent_failures: u32,

    /// When the operator replaces its pod, whose container is in CrashLoopBackOff.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replace_at: Option<Time>,

    /// Since when it has been missing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub missing_since: Option<Time>,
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

    /// The uids of the volume claims that held the checkpoint, by ordinal.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub claim_uids: Vec<String>,

    /// Whether the workers check a replaced volume themselves. Those of version 0.1 do not.
    #[serde(default)]
    pub verified_by_workers: bool,
}

/// Adds `workers` to the schema of the status. [`crate::StreamingJobStatus`] cannot hold it, because programs build that struct
/// field by field.
pub(crate) fn add_to_schema(schema: &mut Schema) {
    // The derive macro also calls this with single fields that have rules of their own.
    let fields = schema.get_mut("properties").and_then(serde_json::Value::as_object_mut).filter(|fields| fields.len() > 1);
    if let Some(fields) = fields {
        let mut generator = SchemaSettings::openapi3().with(|settings| settings.inline_subschemas = true).into_generator();
        fields.insert("workers".to_owned(), WorkersStatus::json_schema(&mut generator).to_value());
    }
}
