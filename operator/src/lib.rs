//! The controllers of StreamingJobs and StreamingSnapshots.
//!
//! ```text
//! StreamingJob, pods, … ──observe──▶ facts ──decide (pure)──▶ Decision ──execute──▶ status, then children, worker calls
//! ```
//! It links no planner and no engine: a plan is checked by the job's own image. `kubectl tiderace`, the plugin, is here too.
//!
//! A module imports only from those above it or beside it in this table.
//!
//! | module | what it does |
//! |---|---|
//! | `args`, `model` | the command line; a job, its conditions and the names of its objects |
//! | `metrics` | what the operator counts |
//! | `cluster` | access to the Kubernetes API |
//! | `workers` | calls to workers and planners, and their certificates |
//! | `controller` | reconciles jobs |
//! | `snapshots` | reconciles snapshots and their schedules |
//! | `server` | probes and the admission webhook |
//! | `cli`, `plugin` | the two programs |
//! | `legacy` | released types, converted to those of today |
//! | `paths` | public paths |
#![doc(hidden)]
#![forbid(unsafe_code)]

mod args;
mod cli;
mod cluster;
mod controller;
mod legacy;
pub mod metrics;
mod model;
mod paths;
pub mod plugin;
mod server;
mod snapshots;
mod workers;

pub use paths::*;
