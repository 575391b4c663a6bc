//! The actions that `decide` returns. All are idempotent, so they are safe to repeat after a crash.

use tiderace_crds::admin::StopMode;
use tiderace_crds::admin::v1::PrefetchRequest;
use tiderace_crds::v1alpha1::StreamingJobStatus;

use super::{Event, PodFacts};

/// One thing to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Puts the finalizer on the job.
    AddFinalizer,
    /// Removes the finalizer; the operator does nothing more for the job afterwards.
    RemoveFinalizer,
    /// Writes certificates, Services, policies and so on for the current manifest.
    ApplySettings,
    /// Starts a check of the target's plan.
    StartCheck,
    /// Deletes finished checks.
    ForgetChecks,
    /// Writes the ConfigMap of the manifest's revision, so that it can be started even if the manifest changes.
    StoreRevision,
    /// Writes the StatefulSet, and the revision's ConfigMap if it is missing.
    ApplySet {
        /// The revision.
        revision: String,
        /// The image.
        image: String,
        /// The deploy epoch.
        epoch: u64,
        /// The number of pods.
        replicas: u32,
        /// The version of the templates.
        renderer_version: u32,
        /// The observed resourceVersion, as a precondition of the write; `None` if there was no StatefulSet.
        seen: Option<String>,
    },
    /// Keeps the StatefulSet from starting another worker: any new pod is never scheduled.
    HoldSet {
        /// The resourceVersion that was seen.
        seen: String,
    },
    /// Scales the StatefulSet to zero.
    ScaleDown {
        /// The resourceVersion that was seen.
        seen: String,
    },
    /// Deletes the observed pods, which no StatefulSet will delete.
    DeletePods,
    /// Tells the worker to stop.
    StopWorker {
        /// `status.operation.id`.
        operation_id: String,
        /// The target epoch.
        epoch: u64,
        /// How to stop.
        mode: StopMode,
    },
    /// Sets a claim's requested size to that of the manifest.
    GrowClaim {
        /// The claim.
        name: String,
    },
    /// Deletes the StatefulSet and leaves its pods.
    OrphanSet {
        /// The uid of the observed StatefulSet.
        uid: String,
    },
    /// Deletes the job's volume claims.
    DeleteClaims,
    /// Deletes the job itself.
    DeleteJob,
}

impl Action {
    /// Its name, for spans.
    #[must_use]
    pub fn name(&self) -> &'static str {
        match self {
            Self::AddFinalizer => "AddFinalizer",
            Self::RemoveFinalizer => "RemoveFinalizer",
            Self::ApplySettings => "ApplySettings",
            Self::StartCheck => "StartCheck",
            Self::ForgetChecks => "ForgetChecks",
            Self::StoreRevision => "StoreRevision",
            Self::ApplySet { .. } => "ApplySet",
            Self::HoldSet { .. } => "HoldSet",
            Self::ScaleDown { .. } => "ScaleDown",
            Self::DeletePods => "DeletePods",
            Self::StopWorker { .. } => "StopWorker",
            Self::GrowClaim { .. } => "GrowClaim",
            Self::OrphanSet { .. } => "OrphanSet",
            Self::DeleteClaims => "DeleteClaims",
            Self::DeleteJob => "DeleteJob",
        }
    }

    /// Whether it starts, stops or replaces workers, or deletes their volumes. Such an action is only taken with an operation in the status.
    #[must_use]
    pub fn touches_workers(&self) -> bool {
        match self {
            Self::ApplySet { .. }
            | Self::ScaleDown { .. }
            | Self::DeletePods
            | Self::StopWorker { .. }
            | Self::OrphanSet { .. }
            | Self::DeleteClaims => true,
            Self::AddFinalizer
            | Self::RemoveFinalizer
            | Self::ApplySettings
            | Self::StartCheck
            | Self::ForgetChecks
            | Self::StoreRevision
            | Self::HoldSet { .. }
            | Self::GrowClaim { .. }
            | Self::DeleteJob => false,
        }
    }
}

/// One thing to do for the job's state. These never stop a worker, so they need no operation: `status.state.order`, a member's
/// `discarded` or the job's deletion is their write-ahead record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StateAction {
    /// Creates the StreamingSnapshot of the pin with the same name, which holds the state of `revision`.
    SnapshotPin { name: String, revision: String, image: String },
    /// Creates the StreamingSnapshot of a job that is being deleted.
    SnapshotFinal { name: String },
    /// Makes the snapshot in `spec.restoreFrom` readable for the workers.
    ServeRestore,
    /// Removes what `ServeRestore` created. It precedes the status, which records that it is done.
    EndRestore,
    /// Writes the StatefulSet of the running epoch with what is left of its order: without its donors, or with spare pods.
    ScaleSet { seen: String, replicas: u32 },
    /// Has running pods fetch the vnodes that a rescale will give them.
    Prefetch { pods: Vec<PodFacts>, request: PrefetchRequest },
    /// Has pods that are stopped or spare go on in the deployed epoch.
    RescalePods { pods: Vec<PodFacts> },
    /// Deletes the claim of a worker that the job no longer has, or whose volume is lost.
    DeleteClaim { name: String, uid: String },
    /// Removes the pod of a hosted worker from a lost node, which will never confirm its end.
    ForceDeletePod { name: String, uid: String },
}

/// What to do now. The status is written first; if that fails, nothing else is done.
#[derive(Clone, Debug)]
pub struct Decision {
    /// The new status.
    pub status: StreamingJobStatus,
    /// Executed in order.
    pub actions: Vec<Action>,
    /// Executed after the actions.
    pub state_actions: Vec<StateAction>,
    /// Pods to delete after the actions, so that the StatefulSet replaces them.
    pub replaced_pods: Vec<PodFacts>,
    /// Events to publish after the status is written.
    pub events: Vec<Event>,
    /// The requeue delay, in milliseconds.
    pub requeue_ms: u64,
    /// Whether the requeue only has to poll the worker, because watches report everything else.
    pub only_polls: bool,
}
