//! Snapshots: copies of a job's state that outlive it.
//!
//! ```text
//! user, schedule, upgrade, deletion ─▶ StreamingSnapshot ─▶ worker 0 pins a checkpoint ─┬─▶ worker 0 uploads it to S3
//!                                                                                       └─▶ a Job copies it to a volume
//! spec.restoreFrom ─▶ the snapshot's URI, or that of a pod which serves its volume ─▶ the workers' start order
//! ```
//! The operator never reads or writes a snapshot's files.

mod decide;
mod health;
mod helpers;
mod jobs;
mod location;
mod object;
mod pass;
mod render;
mod schedule;
mod watches;

pub(crate) use jobs::{FinalSnapshot, RestoreFacts, SnapshotFacts, Wanted, create, end_restore, facts, serve_restore};
pub(crate) use object::{Pin, Trigger, message_of, phase_of, trigger_of};
pub use pass::reconcile_snapshot;
pub(crate) use schedule::check_schedule;
pub use schedule::reconcile_schedule;
pub use watches::run;
