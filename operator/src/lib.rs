//! The controllers of StreamingJobs and StreamingSnapshots.
//!
//! ```text
//! StreamingJob, pods, … ──observe──▶ facts ──decide (pure)──▶ Decision ──execute──▶ status, then children, worker calls
//! ```
//! It links no planner and no engine: a plan is checked by the job's own image. `kubectl tiderace`, the plugin, is here too.
#![doc(hidden)]
#![forbid(unsafe_code)]

mod cli;
mod cluster;
mod controller;
mod legacy;
mod paths;
pub mod plugin;
mod server;
mod snapshots;
mod workers;

pub use paths::*;
