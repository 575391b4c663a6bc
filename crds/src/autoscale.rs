//! `spec.autoscale` and `status.autoscale`: the bounds within which the operator sizes a job, and what it has decided.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube_derive::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// How the operator chooses the number of workers.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[x_kube(
    validation = Rule::new("!has(self.minReplicas) || self.minReplicas <= self.maxReplicas")
        .message("autoscale.minReplicas may not be more than maxReplicas")
)]
#[non_exhaustive]
pub struct Autoscale {
    /// The least number of workers. Defaults to 1; with `storage.copies` above 1, to 3 or that many, up to `maxReplicas`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 32))]
    pub min_replicas: Option<u32>,

    /// The most workers.
    #[schemars(range(min = 1, max = 32))]
    pub max_replicas: u32,

    /// The percentage of its time that the busiest core should work. Defaults to 70.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 10, max = 90))]
    pub target_utilization_percent: Option<u32>,

    /// The lag to stay under: the seconds that the job would need to read its backlog. Defaults to 300.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 10, max = 86_400))]
    pub max_lag_seconds: Option<u32>,

    /// Seconds over which the load is averaged, and so the least time between two rescales. Defaults to 120.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 20, max = 3_600))]
    pub window_seconds: Option<u32>,

    /// Seconds for which fewer workers must suffice before the job shrinks. Defaults to 1800, or 20 times the pause of the last
    /// rescale if that is longer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0, max = 604_800))]
    pub scale_down_delay_seconds: Option<u32>,
}

impl Autoscale {
    /// Up to this many workers, with the default of every other field.
    #[must_use]
    pub fn new(max_replicas: u32) -> Self {
        Self {
            min_replicas: None,
            max_replicas,
            target_utilization_percent: None,
            max_lag_seconds: None,
            window_seconds: None,
            scale_down_delay_seconds: None,
        }
    }
}

/// The autoscaler's decisions.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct AutoscaleStatus {
    /// The chosen number of workers. It takes the place of `spec.replicas`.
    pub replicas: u32,

    /// One word for why the job has this size, such as `WithinTarget`, `Rescaling` or `AtLimit`.
    pub reason: String,

    /// A human-readable explanation. Its figures are updated every few minutes.
    pub message: String,

    /// For how long the last rescale stopped the job, in seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pause_seconds: Option<u32>,

    /// Set while fewer workers would suffice.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scale_down: Option<ScaleDown>,

    /// The last ten rescales that were decided, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub history: Vec<Rescale>,

    /// The generation of the manifest that was last seen. A new one lifts the limits that earlier rescales have set.
    #[serde(default)]
    pub observed_generation: i64,

    /// The value of `spec.replicas` in that generation.
    #[serde(default)]
    pub observed_replicas: u32,
}

/// A scale-down that waits for its delay.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct ScaleDown {
    /// Since when fewer workers would suffice.
    pub since: Time,
    /// The most workers that the job has needed in that time.
    pub replicas: u32,
}

impl ScaleDown {
    /// A delay that began at `since`.
    #[must_use]
    pub fn new(since: Time, replicas: u32) -> Self {
        Self { since, replicas }
    }
}

/// A rescale that the autoscaler decided.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct Rescale {
    /// When it was decided.
    pub at: Time,
    /// The number of workers before it.
    pub from: u32,
    /// The number of workers that it asked for.
    pub to: u32,
    /// One of `Overloaded`, `FallingBehind`, `InputLimited`, `Underused`, `NoGain` and `OutOfBounds`.
    pub reason: String,
    /// The measurements that led to it.
    pub message: String,
    /// What came of it.
    pub result: RescaleResult,
    /// A human-readable explanation of the result.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub result_message: Option<String>,
    /// When the workers began to stop for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started_at: Option<Time>,
    /// Seconds from then until rows flowed again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pause_seconds: Option<u32>,
    /// The most rows per minute that the job could read before it grew. The result is judged against this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub capacity_rows_per_minute: Option<u64>,
    /// The time before which this step is not tried again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry_at: Option<Time>,
}

impl Rescale {
    /// A rescale in progress, without a reason yet.
    #[must_use]
    pub fn new(at: Time, from: u32, to: u32) -> Self {
        Self {
            at,
            from,
            to,
            reason: String::new(),
            message: String::new(),
            result: RescaleResult::InProgress,
            result_message: None,
            started_at: None,
            pause_seconds: None,
            capacity_rows_per_minute: None,
            retry_at: None,
        }
    }
}

/// What came of a rescale.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RescaleResult {
    /// The job has no checkpoint at the new size yet.
    InProgress,
    /// The job runs at the new size.
    Completed,
    /// The added workers raised the job's capacity, or its load is within the target.
    Helped,
    /// The added workers did not raise the job's capacity.
    NoGain,
    /// It could not work, and no worker was stopped for it.
    Refused,
    /// The new workers did not run, so the job returned to its previous size.
    Failed,
    /// The job was changed, suspended or ended first.
    Cancelled,
}
