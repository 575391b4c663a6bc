//! The reconciliation of jobs: observe, decide, execute.

pub(crate) mod autoscale;
pub mod cache;
pub mod changes;
pub mod context;
pub mod decide;
pub mod execute;
mod invalid_amounts;
pub mod job_status;
pub mod observe;
pub mod plan_check;
pub mod preflight;
pub mod reconcile;
pub mod render;
pub mod revisions;
pub(crate) mod rollout;
mod serving;
pub(crate) mod snapshots;
pub mod validation;
pub mod watches;
