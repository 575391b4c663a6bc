//! The controller of StreamingJobs.
//!
//! ```text
//! StreamingJob, pods, … ──observe──▶ facts ──decide (pure)──▶ Decision ──execute──▶ status, then children, worker calls
//! ```
//! It links no planner and no engine: a plan is checked by the job's own image. `kubectl tiderace`, the plugin, is here too.
#![forbid(unsafe_code)]

mod apply;
mod ask_workers;
pub mod certificates;
pub mod check;
pub mod command;
pub mod context;
pub mod controllers;
pub mod count_requests;
pub mod decide;
mod drift;
pub mod election;
pub mod events;
pub mod execute;
pub mod health;
pub mod job_labels;
pub mod job_memory;
mod job_status;
pub mod listener;
pub mod managed_fields;
pub mod metrics;
pub mod names;
pub mod node_affinity;
mod object_facts;
pub mod observe;
pub mod ownership;
pub mod patient_workers;
pub mod places;
mod plan_check;
pub mod plugin;
pub mod pod_facts;
mod preflight;
pub mod rbac;
pub mod reconcile;
pub mod render;
mod revisions;
pub mod run;
pub mod server_time;
mod slots;
pub mod time_limit;
mod validation;
pub mod webhook;
pub mod worker_client;

#[doc(hidden)]
pub use tiderace_crds::quantity;
