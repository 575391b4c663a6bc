//! The inputs of `decide`: plain values, read by `observe` or constructed by tests.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;

use tiderace_crds::admin::v1::{PlanCheckReply, StatusReply};
use tiderace_crds::v1alpha1::{Retention, ServingStatus};

use super::{ChangeFacts, Job, Reason, Replies};
use crate::controller::autoscale;

/// What the manifest wants the workers to run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    /// This revision.
    Revision(String),
    /// The manifest can never run and must change.
    Refused(Reason),
    /// A prerequisite is missing.
    Missing(Reason),
}

/// The job's StatefulSet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SetFacts {
    /// Its uid, for preconditions.
    pub uid: String,
    /// Its resourceVersion, for preconditions.
    pub resource_version: String,
    /// The desired number of pods.
    pub replicas: u32,
    /// The deploy epoch of its template.
    pub epoch: u64,
    /// The revision of its template.
    pub revision: String,
    /// Whether somebody else changed what the operator wrote.
    pub is_changed: bool,
    /// The size that its claims request.
    pub claim_size: Option<String>,
    /// Whether it is being deleted.
    pub is_deleting: bool,
    /// Whether new pods are gated because the job has ended.
    pub is_held: bool,
    /// When `kubectl rollout restart` was last called on it.
    pub restarted_at: Option<String>,
}

/// A worker's pod.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct PodFacts {
    /// Its name.
    pub name: String,
    /// Its uid.
    pub uid: String,
    /// Its deploy epoch.
    pub epoch: u64,
    /// Whether its worker is ready, whatever its other containers do.
    pub is_ready: bool,
    /// Whether it is being deleted.
    pub is_deleting: bool,
    /// Whether it lost its labels, so that no StatefulSet will delete it.
    pub is_stray: bool,
    /// Whether its worker's container runs.
    pub is_running: bool,
    /// The container's restart count.
    pub restarts: i32,
    /// The container's last termination message.
    pub last_end: Option<String>,
    /// Whether the kubelet waits before it starts the container again.
    pub is_backing_off: bool,
    /// What keeps it from running.
    pub problem: Option<Reason>,
    /// When it was created.
    pub created_at: Option<Timestamp>,
    /// The time of `kubectl rollout restart` recorded in its template.
    pub restarted_at: Option<String>,
    /// Its address.
    pub address: Option<String>,
    /// What is wrong with it although its worker can run.
    pub warnings: Vec<Reason>,
    /// Whether a Secret has changed since it started, and the job asks for a restart then.
    pub has_stale_secrets: bool,
    /// Whether the proxy of a service mesh would take its connections to other workers.
    pub has_proxy_before_peers: bool,
    /// The node that it is scheduled on.
    pub node: Option<String>,
    /// Why that node counts as lost for good. Looked up only while a survivor hosts its worker from a copy.
    pub lost_node: Option<String>,
    /// A new node that it could have to itself. Looked up only while the job would stop with the node that it shares.
    pub free_node: Option<String>,
}

impl PodFacts {
    /// Why its container terminated, or a generic message.
    #[must_use]
    pub fn termination_message(&self) -> String {
        self.last_end.clone().unwrap_or_else(|| "its container terminated".to_owned())
    }
}

/// A worker's volume claim.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct ClaimFacts {
    /// Its name.
    pub name: String,
    /// Its uid, for preconditions.
    pub uid: String,
    /// Whether the job's StatefulSet created it. A user-created claim with this name is used but not deleted with the job.
    pub is_made_here: bool,
    /// When it was created.
    pub created_at: Option<Timestamp>,
    /// Its StorageClass.
    pub class: Option<String>,
    /// Whether that class forbids expansion.
    pub is_fixed: bool,
    /// Whether it has the instance label, which makes some GitOps tools prune it.
    pub has_instance_label: bool,
    /// The requested size.
    pub requested_bytes: u64,
    /// The actual capacity; `None` until it is bound.
    pub capacity_bytes: Option<u64>,
    /// Why expansion fails, if the storage reports a reason.
    pub problem: Option<String>,
    /// Why its data will be gone once no pod has it mounted.
    pub loss: Option<Reason>,
    /// Why no pod will mount it again. Looked up only while a survivor hosts its worker from a copy.
    pub stranded: Option<String>,
}

impl ClaimFacts {
    /// Whether its request still has to be raised to `bytes` and can be: an unbound claim can't change.
    #[must_use]
    pub fn must_grow_to(&self, bytes: u64) -> bool {
        self.capacity_bytes.is_some() && self.requested_bytes < bytes
    }

    /// Whether it requests more than `bytes` and the request can be lowered, which is possible only down to its capacity.
    #[must_use]
    pub fn is_asked_too_much(&self, bytes: u64) -> bool {
        self.requested_bytes > bytes && self.capacity_bytes.is_some_and(|has| has < bytes)
    }
}

/// The state of the target's plan check.
#[derive(Clone, Debug, PartialEq, Default)]
pub enum Check {
    /// No check has been started.
    #[default]
    None,
    /// The check is running; includes what blocks it, if anything.
    Running(Option<Reason>),
    /// The check has finished.
    Done(PlanCheckReply),
    /// The API server would reject the worker's pod: the namespace forbids it.
    Forbidden(String),
    /// The check itself failed and will be retried.
    Broken(String),
}

/// The status reported by the worker of the newest epoch.
#[derive(Clone, Debug, PartialEq, Default)]
pub enum Worker {
    /// There is no worker to query.
    #[default]
    None,
    /// It doesn't answer.
    Unreachable(String),
    /// Its status.
    Status(StatusReply),
}

impl Worker {
    /// The status, if a worker answered.
    pub fn status(&self) -> Option<&StatusReply> {
        if let Self::Status(status) = self { Some(status) } else { None }
    }
}

/// The observed state of a job.
#[derive(Clone, Debug)]
pub struct Observed {
    /// What the manifest asks for.
    pub target: Target,
    /// The image that an upgrade would use: the manifest's, or the operator's default.
    pub image: String,
    /// The StatefulSet.
    pub set: Option<SetFacts>,
    /// Worker pods, of every epoch.
    pub pods: Vec<PodFacts>,
    /// The check of the target's plan by [`Self::image`].
    pub check: Check,
    /// The workers' replies, combined.
    pub worker: Worker,
    /// The reply of each worker.
    pub replies: Replies,
    /// The unsent rows of stopping workers, by sink.
    pub unsent_rows: BTreeMap<String, u64>,
    /// The number of workers that the StatefulSet's template starts, if more than one.
    pub template_workers: Option<u32>,
    /// The definition hashes of the manifest's revision and of the deployed one, by revision.
    pub definitions: BTreeMap<String, String>,
    /// Whether the job has finished, and the manifest has the statements and settings that it ran.
    pub is_same_computation: bool,
    /// The annotation that asks for a fresh start.
    pub fresh_start_nonce: Option<String>,
    /// How many checkpoints its process has completed; `None` if it writes none or doesn't report them.
    pub checkpoints_completed: Option<u64>,
    /// Volume claims.
    pub claims: Vec<ClaimFacts>,
    /// The revisions whose ConfigMaps exist; not fetched while the job is in steady state.
    pub revisions: Option<BTreeSet<String>>,
    /// Whether all settings (Services, policies, …), certificates and the deployed revision's ConfigMap exist and are up to date.
    pub settings_current: bool,
    /// Set if an object that the job needs already exists with another owner.
    pub foreign: Option<Reason>,
    /// Whether the StatefulSet was orphaned by the deletion of its owner.
    pub is_orphaned: bool,
    /// The API server's rejection of the last pass's action, if any. It is retried and reported until it succeeds.
    pub failure: Option<Reason>,
    /// Non-blocking rejections from recent passes.
    pub warnings: Vec<Reason>,
    /// Whether the namespace is terminating, so that the API server rejects new objects in it.
    pub namespace_is_terminating: bool,
    /// What a change of the job has to take into account.
    pub change: ChangeFacts,
    /// What the autoscaler needs to know.
    pub(crate) autoscale: autoscale::Facts,
    /// Where clients connect.
    pub serving: Option<ServingStatus>,
    /// The leader's fencing token.
    pub token: u64,
}

impl Observed {
    /// Whether the worker's volume outlives a deletion of the job.
    pub(crate) fn keeps_volume(&self, job: &Job) -> bool {
        match &job.spec.storage {
            Some(storage) => storage.retention == Retention::Retain || self.claims.iter().any(|claim| !claim.is_made_here),
            // The running worker may stem from an earlier manifest.
            None => self.set.as_ref().is_some_and(|set| set.claim_size.is_some()),
        }
    }
}
