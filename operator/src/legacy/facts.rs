//! The released inputs and outputs of `decide`.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use kube::api::DynamicObject;
use tiderace_crds::admin::{Notice, PlanCheckReply, PlanCheckRequest, StatusReply, StopMode};
use tiderace_crds::{JobSpec, OperationKind, StreamingJobStatus, mirror};

use crate::controller::decide::{self as new, Event, Reason, Target};
use crate::controller::observe::pod_facts;
use crate::controller::{job_status, plan_check};

/// Like `mirror!`, for facts whose `trouble` is now `problem`.
macro_rules! mirror_facts {
    ($name:ident { $($field:ident: $type:ty,)* } $trouble:ty) => {
        #[derive(Clone, Debug, PartialEq, Eq, Default)]
        pub struct $name { $(pub $field: $type,)* pub trouble: Option<$trouble> }

        impl From<$name> for new::$name {
            fn from(old: $name) -> Self {
                Self { $($field: old.$field,)* problem: old.trouble, ..Self::default() }
            }
        }

        impl From<new::$name> for $name {
            fn from(new: new::$name) -> Self {
                Self { $($field: new.$field,)* trouble: new.problem }
            }
        }
    };
}

mirror_facts! {
    PodFacts {
        name: String, uid: String, epoch: u64, is_ready: bool, is_deleting: bool, is_stray: bool, is_running: bool, restarts: i32,
        last_end: Option<String>, is_backing_off: bool, created_at: Option<Timestamp>, restarted_at: Option<String>,
        address: Option<String>,
    } Reason
}

mirror_facts! {
    ClaimFacts {
        name: String, uid: String, is_made_here: bool, class: Option<String>, is_fixed: bool, has_instance_label: bool,
        requested_bytes: u64, capacity_bytes: Option<u64>,
    } String
}

mirror! {
    #[derive(Clone, Debug)]
    struct Job => new::Job {
        name: String, namespace: String, uid: String, labels: BTreeMap<String, String>, generation: i64,
        deleted_at: Option<Timestamp>, is_orphaning: bool, has_finalizer: bool, restart_nonce: Option<String>, spec: JobSpec,
    }
}

mirror! {
    #[derive(Clone, Debug, PartialEq, Eq)]
    struct SetFacts => new::SetFacts {
        uid: String, resource_version: String, replicas: u32, epoch: u64, revision: String, is_changed: bool,
        claim_size: Option<String>, is_deleting: bool, is_held: bool, restarted_at: Option<String>,
    }
}

mirror! {
    #[derive(Clone, Debug)]
    struct Observed => new::Observed {
        target: Target, image: String, set: Option<SetFacts> as each, pods: Vec<PodFacts> as all, check: Check, worker: Worker,
        checkpoints_completed: Option<u64>, claims: Vec<ClaimFacts> as all, revisions: Option<BTreeSet<String>>,
        settings_current: bool, foreign: Option<Reason>, is_orphaned: bool, failure: Option<Reason>, warnings: Vec<Reason>,
        namespace_is_terminating: bool, token: u64,
    }
    with {
        replies: BTreeMap::new(), unsent_rows: BTreeMap::new(), template_workers: None, definitions: BTreeMap::new(),
        fresh_start_nonce: None, is_same_computation: false, change: new::ChangeFacts::default(), serving: None,
        autoscale: Default::default(),
    }
}

mirror! {
    #[derive(Clone, Debug, PartialEq, Eq)]
    enum Action => new::Action {
        AddFinalizer, RemoveFinalizer, ApplySettings, StartCheck, ForgetChecks, StoreRevision,
        ApplySet { revision: String, image: String, epoch: u64, replicas: u32, renderer_version: u32, seen: Option<String> },
        HoldSet { seen: String }, ScaleDown { seen: String }, DeletePods,
        StopWorker { operation_id: String, epoch: u64, mode: StopMode }, GrowClaim { name: String }, OrphanSet { uid: String },
        DeleteClaims, DeleteJob,
    }
}

/// Like `mirror!`, for enums with an empty default and variants of one value.
macro_rules! mirror_values {
    ($name:ident { $($variant:ident($type:ty),)* }) => {
        #[derive(Clone, Debug, PartialEq, Default)]
        pub enum $name { #[default] None, $($variant($type),)* }

        impl From<$name> for new::$name {
            fn from(old: $name) -> Self {
                match old { $name::None => Self::None, $($name::$variant(value) => Self::$variant(value.into()),)* }
            }
        }

        impl From<new::$name> for $name {
            fn from(new: new::$name) -> Self {
                match new { new::$name::None => Self::None, $(new::$name::$variant(value) => Self::$variant(value.into()),)* }
            }
        }
    };
}

mirror_values! { Check { Running(Option<Reason>), Done(PlanCheckReply), Forbidden(String), Broken(String), } }
mirror_values! { Worker { Unreachable(String), Status(StatusReply), } }

#[derive(Clone, Debug)]
pub struct Decision {
    pub status: StreamingJobStatus,
    pub actions: Vec<Action>,
    pub happenings: Vec<Event>,
    pub requeue_ms: u64,
    pub only_polls: bool,
}

impl From<Decision> for new::Decision {
    fn from(old: Decision) -> Self {
        let Decision { status, actions, happenings, requeue_ms, only_polls } = old;
        let actions = actions.into_iter().map(Into::into).collect();
        Self {
            status: status.into(),
            actions,
            state_actions: Vec::new(),
            replaced_pods: Vec::new(),
            events: happenings,
            requeue_ms,
            only_polls,
        }
    }
}

impl PodFacts {
    pub fn last_words(&self) -> String {
        new::PodFacts::from(self.clone()).termination_message()
    }
}

impl ClaimFacts {
    pub fn must_grow_to(&self, bytes: u64) -> bool {
        new::ClaimFacts::from(self.clone()).must_grow_to(bytes)
    }

    pub fn is_asked_too_much(&self, bytes: u64) -> bool {
        new::ClaimFacts::from(self.clone()).is_asked_too_much(bytes)
    }
}

impl Action {
    pub fn name(&self) -> &'static str {
        new::Action::from(self.clone()).name()
    }

    pub fn touches_workers(&self) -> bool {
        new::Action::from(self.clone()).touches_workers()
    }
}

/// Decides for a job with one worker and no record of checkpoints.
pub fn decide(job: &Job, status: &StreamingJobStatus, observed: &Observed, now: Timestamp) -> Decision {
    let mut observed = new::Observed::from(observed.clone());
    // The released reply has no notices, which must not clear the record of a slot.
    if let (new::Worker::Status(reply), Some(slot)) =
        (&mut observed.worker, new::find(&status.conditions, Notice::REPLICATION_SLOT))
    {
        reply.notices.push(Notice { condition: slot.type_.clone(), message: slot.message.clone() });
    }

    let new::Decision { status, actions, events, requeue_ms, only_polls, .. } =
        new::decide(&job.clone().into(), &status.clone().into(), &observed, now);
    let actions = actions.into_iter().map(Into::into).collect();
    Decision { status: status.into(), actions, happenings: events, requeue_ms, only_polls }
}

pub fn starts_workers(kind: OperationKind) -> bool {
    new::starts_workers(kind.into())
}

pub fn worker_facts(pod: &Pod, now: Timestamp) -> PodFacts {
    pod_facts::worker(pod, now).into()
}

pub fn read_status(object: &DynamicObject) -> StreamingJobStatus {
    job_status::read_status(object).into()
}

pub fn plan_request(job: &Job, statements: &str) -> Option<PlanCheckRequest> {
    Some(plan_check::plan_request(&job.clone().into(), statements).into())
}
