//! A job's status. It is also the operator's write-ahead record: each step is written to [`StreamingJobStatus::operation`] before
//! it is taken.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use kube_derive::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::admin::v1::StateOutcome;
use crate::autoscale::AutoscaleStatus;
use crate::rollout::{Defaults, Rollout, defaults_schema};
use crate::serving::ServingStatus;
use crate::state_status::{Advice, HistoryEntry, Order, StateStatus};
use crate::workers_status::WorkersStatus;

/// How many failures the status keeps for the restart policy: one more than the largest `maxRestarts`.
pub const FAILURES_MAX: usize = 101;

/// The type of the condition that names the workers whose state has too few copies, and of the notices that say why.
pub const UNDER_REPLICATED: &str = "UnderReplicated";
/// The type of the condition, and of the notices, about workers that lack the memory or the room for the loss of another.
pub const FAILOVER_AT_RISK: &str = "FailoverAtRisk";

/// The observed state of the job.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Default)]
#[serde(rename_all = "camelCase")]
// Tools that wait for a job must not consider it up to date before an operator has seen it.
#[schemars(extend("default" = serde_json::json!({"observedGeneration": -1})))]
#[non_exhaustive]
pub struct StreamingJobStatus {
    /// The generation of the manifest that this status describes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,

    /// A human-readable summary. Tools should use the conditions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub phase: Option<Phase>,

    /// Number of worker pods.
    #[serde(default)]
    pub replicas: i32,

    /// Number of ready worker pods.
    #[serde(default)]
    pub ready_replicas: i32,

    /// Label selector of the worker pods.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub selector: Option<String>,

    /// The highest deploy epoch so far. It never decreases.
    #[serde(default)]
    pub epoch: u64,

    /// The most recently started revision.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deployed: Option<Deployed>,

    /// The last revision that ran successfully. A rollback returns to it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stable_revision: Option<String>,

    /// The image of stableRevision.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stable_image: Option<String>,

    /// The operation in progress. It is recorded before any action is taken.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub operation: Option<Operation>,

    /// The result of the latest plan check.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub plan: Option<Plan>,

    /// The revision whose plan is being checked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checking: Option<String>,

    /// How the deployed job ended, if it has.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outcome: Option<Outcome>,

    /// Worker failures.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restarts: Option<Restarts>,

    /// Row counts of the current epoch, as last reported by the workers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rows: Option<Rows>,

    /// How far the job is behind its input.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lag: Option<Lag>,

    /// The last value of the annotation `tiderace.dev/restart` that was handled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restart_nonce: Option<String>,

    /// The job's workers and their volumes.
    #[serde(default, skip_serializing_if = "WorkersStatus::is_empty")]
    pub workers: WorkersStatus,

    /// The job's state: who wrote it, and what the latest start resumed from.
    #[serde(default, skip_serializing_if = "StateStatus::is_empty")]
    pub state: StateStatus,

    /// The last ten revisions that were deployed, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub history: Vec<HistoryEntry>,

    /// The size that suits the measured load, unless `spec.autoscale` is set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub advice: Option<Advice>,

    /// The autoscaler's decisions, if `spec.autoscale` is set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub autoscale: Option<AutoscaleStatus>,

    /// Where clients connect, if `spec.serving` is set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub serving: Option<ServingStatus>,

    /// The operator's defaults for this job: first those that its next change takes, then those of revisions that are in use.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "defaults_schema")]
    pub defaults: Vec<Defaults>,

    /// A new default image, new defaults or changed includes that the job does not run with yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rollout: Option<Rollout>,

    /// Ready, Running and PlanValid are always present. The others, such as Reconciling and Stalled, are present only while True.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["type".into()]))]
    pub conditions: Vec<Condition>,
}

/// A summary of the job's lifecycle state.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Phase {
    /// Not started yet: the plan is being checked, or a prerequisite is missing.
    Pending,
    /// The workers are starting.
    Starting,
    /// The job is processing rows.
    Running,
    /// A changed job is replacing the running one.
    Upgrading,
    /// A failed worker is being restarted.
    Recovering,
    /// The job is being suspended.
    Suspending,
    /// The job is suspended and has no pods.
    Suspended,
    /// The job has processed all of its input.
    Finished,
    /// The job cannot run without intervention.
    Failed,
    /// The job is being deleted.
    Deleting,
}

/// The most recently started revision.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct Deployed {
    /// Generation of the manifest that was deployed.
    pub generation: i64,
    /// The deploy epoch.
    pub epoch: u64,
    /// Name of the ConfigMap with the manifest that the workers read.
    pub revision: String,
    /// The image, with the operator's default applied.
    pub image: String,
    /// Version of the operator's templates that rendered the job's objects. It changes only with the job, so upgrading the
    /// operator restarts nothing.
    pub renderer_version: u32,
    /// SHA-256 of the plan, as reported by the worker.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub plan_hash: Option<String>,
    /// Version of the engine, as reported by the worker.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub engine_version: Option<String>,
    /// When this epoch was started.
    pub at: Time,
    /// When this run was started. A change or a resume resets it, a restart after a failure does not. `activeDeadlineSeconds`
    /// counts from here.
    pub started_at: Time,
    /// Whether the job has been suspended since.
    #[serde(default)]
    pub suspended: bool,
    /// Whether the workers have been ready in this epoch.
    #[serde(default)]
    pub was_ready: bool,
}

impl Deployed {
    /// A run of `revision` that starts at `at`. All numbers are zero.
    #[must_use]
    pub fn new(revision: String, image: String, at: Time) -> Self {
        Self {
            generation: 0,
            epoch: 0,
            revision,
            image,
            renderer_version: 0,
            plan_hash: None,
            engine_version: None,
            started_at: at.clone(),
            at,
            suspended: false,
            was_ready: false,
        }
    }
}

/// The operation in progress.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct Operation {
    /// Identifies the operation in requests to workers, which makes them idempotent.
    pub id: String,
    /// The type of the operation.
    #[serde(rename = "type")]
    pub kind: OperationKind,
    /// The current step.
    pub step: Step,
    /// The generation being rolled out.
    pub target_generation: i64,
    /// The revision being rolled out, if the operation starts workers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target_revision: Option<String>,
    /// The image of that revision, with the operator's default applied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
    /// Version of the operator's templates to render with, if the operation starts workers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub renderer_version: Option<u32>,
    /// The epoch being stopped.
    pub from_epoch: u64,
    /// The epoch being started. Equal to `fromEpoch` if there is none.
    pub to_epoch: u64,
    /// When the operation began.
    pub started_at: Time,
    /// When the current step began.
    pub step_at: Time,
    /// Number of failed attempts.
    #[serde(default)]
    pub attempts: u32,
    /// Fencing token of the operator that began the operation: the transition count of its Lease.
    #[serde(default)]
    pub token: u64,
    /// Why the operation was started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The most recent error.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_error: Option<String>,
    /// What the workers will start from, if the operation changes the job. It moves to `status.state` when they start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub order: Option<Order>,
    /// Whether the workers go on in their pods, as only their number changes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub in_place: bool,
}

impl Operation {
    /// An operation that begins with `step` at `at`. It has no target, and all numbers are zero.
    #[must_use]
    pub fn new(id: String, kind: OperationKind, step: Step, at: Time) -> Self {
        Self {
            id,
            kind,
            step,
            target_generation: 0,
            target_revision: None,
            image: None,
            renderer_version: None,
            from_epoch: 0,
            to_epoch: 0,
            started_at: at.clone(),
            step_at: at,
            attempts: 0,
            token: 0,
            reason: None,
            last_error: None,
            order: None,
            in_place: false,
        }
    }
}

/// The type of an operation.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum OperationKind {
    /// Starts the job for the first time.
    Deploy,
    /// Replaces the running job with a changed one.
    Upgrade,
    /// Returns to the previous revision because the changed one did not become ready.
    Rollback,
    /// Restarts the same revision, after a failure, after its objects were deleted, or on request.
    Restart,
    /// Stops the job and keeps its objects.
    Suspend,
    /// Starts a suspended job.
    Resume,
    /// Removes the workers of a job that has finished or failed.
    Finish,
    /// Expands the volumes.
    ResizeVolumes,
    /// Deletes the job.
    Delete,
}

/// The current step of an operation.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Step {
    /// The workers are flushing rows to the sinks.
    Draining,
    /// The pods are terminating.
    Stopping,
    /// Waiting before the next attempt.
    BackingOff,
    /// Objects are being written and the workers are starting.
    Starting,
    /// The volumes are being expanded.
    ResizingVolumes,
    /// The StatefulSet is being recreated with the new volume size. Its pods keep running.
    RecreatingStatefulSet,
    /// The volumes are being deleted, if that was requested.
    DeletingVolumes,
}

/// The result of a plan check.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct Plan {
    /// The revision that was checked.
    pub revision: String,
    /// The image that checked it.
    pub image: String,
    /// Whether the revision can run.
    pub valid: bool,
    /// Why it cannot run: `PlanInvalid`, or `RolledBack` if the plan was valid but the job did not become ready.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The first errors, each with its code, position and message.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// SHA-256 of the plan.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub plan_hash: Option<String>,
    /// Version of the engine that checked the plan.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub engine_version: Option<String>,
    /// The newest checkpoint format that the image reads, if that is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checkpoint_format: Option<u32>,
    /// The revision whose state the plan was compared with.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state_of: Option<String>,
    /// What the change does to that state. Absent if the image cannot tell.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<StateOutcome>,
    /// Which state is not kept, and why.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state_message: Option<String>,
}

impl Plan {
    /// The result of checking `revision` with `image`, without details.
    #[must_use]
    pub fn new(revision: String, image: String, valid: bool) -> Self {
        Self {
            revision,
            image,
            valid,
            reason: None,
            message: None,
            plan_hash: None,
            engine_version: None,
            checkpoint_format: None,
            state_of: None,
            state: None,
            state_message: None,
        }
    }
}

/// How a job ended.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct Outcome {
    /// Whether the job finished or failed.
    pub kind: OutcomeKind,
    /// When the job ended.
    pub at: Time,
    /// Generation of the manifest that ended.
    pub generation: i64,
    /// One of `Finished`, `RestartsExhausted`, `DeadlineExceeded` and `StateLost`.
    pub reason: String,
    /// A human-readable explanation.
    pub message: String,
}

/// How a job ended.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum OutcomeKind {
    /// The job has processed all of its input.
    Finished,
    /// The job failed and is not restarted.
    Failed,
}

/// Worker failures.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Default)]
#[serde(rename_all = "camelCase")]
pub struct Restarts {
    /// Number of failures since the job was created.
    #[serde(default)]
    pub count: u64,
    /// Number of failures that count against the restart policy: those within its window and since the last change to the job.
    #[serde(default)]
    pub window_count: u32,
    /// The times of those failures, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub window: Vec<Time>,
    /// Cause of the last failure: the worker's termination message, or what happened to its pod.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_reason: Option<String>,
    /// Time of the last failure.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_time: Option<Time>,
    /// Earliest time of the next start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backoff_until: Option<Time>,
    /// UID of the pod whose container restarts are included in `count`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod_uid: Option<String>,
    /// Number of that pod's container restarts that are included in `count`.
    #[serde(default)]
    pub pod_restarts: i32,
}

/// Row counts of the current epoch.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq, Default)]
#[serde(rename_all = "camelCase")]
pub struct Rows {
    /// Rows read from sources.
    pub read: u64,
    /// Rows written to sinks.
    pub written: u64,
    /// Rows dropped for any reason.
    pub dropped: u64,
}

/// How far a job is behind its input.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct Lag {
    /// Seconds between the latest event time that was read and the current time.
    pub seconds: i64,
}
