//! The public modules. They are independent of the folders, and list the deprecated items at their released paths.
#![allow(deprecated, reason = "released paths")]

#[doc(hidden)]
pub use tiderace_crds::quantity;

pub use crate::cli::check;
pub use crate::cluster::{count_requests, election, managed_fields, node_affinity, rbac, server_time, time_limit};
pub use crate::controller::render::job_labels;
pub use crate::server::{health, listener, webhook};
pub use crate::workers::certificates;

/// The command line of `tiderace-operator`.
pub mod command {
    pub use crate::args::*;
    pub use crate::cli::main_with_arguments;
}

/// State shared by all reconciliations.
pub mod context {
    pub use crate::controller::cache::{JobKey, StatementsVersion};
    pub use crate::controller::context::*;
    pub use crate::legacy::{Glance, HealthPoll, JobMemory, Shown};
}

/// The watches that trigger reconciliations.
pub mod controllers {
    pub use crate::controller::watches::jobs;
    pub use crate::snapshots::run as snapshots;
}

/// Conditions, events and timing of decisions.
pub mod decide {
    pub use crate::controller::decide::{
        EARLY, Event, POLL_EARLY_MS, POLL_MS, Reason, Target, after, find, is_true, problems_text,
    };
    pub use crate::legacy::{
        Action, Check, ClaimFacts, Decision, Happening, Job, Observed, PodFacts, SetFacts, Trouble, Worker, decide,
        starts_workers,
    };
}

/// Kubernetes Events of jobs.
pub mod events {
    pub use crate::cluster::events::EventRecorder;
    pub use crate::legacy::Teller;
}

/// Errors of executing a decision.
pub mod execute {
    pub use crate::controller::execute::ExecuteError;
    pub use crate::legacy::{Texts, plan_request};
}

/// Deprecated: the cache is internal.
pub mod job_memory {
    pub use crate::controller::cache::{JobKey, StatementsVersion};
    pub use crate::legacy::{HealthPoll, JobMemory, Shown};
}

/// Names and labels of a job's objects.
pub mod names {
    pub use crate::legacy::{authority_secret, equal_revisions, revision, worker_spec};
    pub use crate::model::names::*;
}

/// Deprecated: observations are internal.
pub mod observe {
    pub use crate::cluster::ownership::foreign;
    pub use crate::legacy::Scene;
}

/// Who owns an object.
pub mod ownership {
    pub use crate::cluster::managed_fields::{as_applied, hash, is_taken};
    pub use crate::cluster::ownership::foreign;
}

/// Deprecated: a context applies the backoff itself.
pub mod patient_workers {
    pub use crate::legacy::PatientWorkers;
}

/// Deprecated: a context limits its passes itself.
pub mod places {
    pub use crate::legacy::Places;
}

/// What a pod's status says.
pub mod pod_facts {
    pub use crate::controller::observe::pod_facts::{end_of, problem as trouble, problem_from_events as trouble_of_events};
    pub use crate::legacy::worker_facts as worker;
}

/// One pass over one object.
pub mod reconcile {
    pub use crate::controller::reconcile::{ReconcileError, after_error, look_after, reconcile_job};
    pub use crate::legacy::read_status;
    pub use crate::snapshots::{reconcile_schedule, reconcile_snapshot};
}

/// Limits and checks of the objects that a job owns.
pub mod render {
    pub use crate::controller::render::{
        CONFIG_MAP_BYTES_MAX, CheckSize, RENDERER_VERSION, RenderError, Scale, beyond_restricted,
    };
    pub use crate::legacy::{Plan, TemplateInput, is_wanted};
}

/// `tiderace-operator run`.
pub mod run {
    pub use crate::cli::run::{lead, run};
    pub use crate::controller::watches::jobs;
}

/// Calls to workers and planners.
pub mod worker_client {
    pub use crate::legacy::Workers;
    pub use crate::workers::client::*;
}
