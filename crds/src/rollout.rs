//! What reaches a job from outside its manifest: the operator's defaults, and the rollout of their changes.

use kube_derive::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::v1alpha1::{Monitoring, Resources, RestartPolicy, Seccomp};

/// Values for the fields that a job's manifest leaves out.
#[derive(Serialize, Deserialize, Clone, Debug, PartialEq, Default)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[non_exhaustive]
pub struct Defaults {
    /// Each of its fields is a default by itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resources: Option<Resources>,
    /// The job's own template is merged over it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub template: Option<Value>,
    /// `spec.seccomp`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seccomp: Option<Seccomp>,
    /// `spec.monitoring`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub monitoring: Option<Monitoring>,
    /// `spec.restartPolicy`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restart_policy: Option<RestartPolicy>,
    /// The operator's default image, once a rollout has brought it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
}

/// A change that comes from outside the job's manifest, and has not been completed.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct Rollout {
    /// How far the job is with it.
    pub stage: RolloutStage,
    /// What changes: the default image, the defaults, or included statements.
    pub changes: Vec<String>,
    /// The revision that the job would then run.
    pub revision: String,
    /// Why it has failed, or needs consent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
}

impl Rollout {
    /// A rollout without a message.
    #[must_use]
    pub fn new(stage: RolloutStage, changes: Vec<String>, revision: String) -> Self {
        Self { stage, changes, revision, message: None }
    }
}

/// How far a job is with a rollout.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum RolloutStage {
    /// The change did not work. No other job gets it.
    Failed,
    /// The change would drop state, so the job is left out.
    NeedsConsent,
    /// The change is being applied.
    Running,
    /// The job waits for its turn.
    Waiting,
    /// Rollouts are paused.
    Paused,
    /// Rollouts are off, so the job gets the change with its next edit.
    Outdated,
}

/// The operator has validated them, and their rules would cost the API server time at each write of a status.
pub(crate) fn defaults_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
    schemars::json_schema!({"type": "array", "items": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}})
}
