//! Snapshots: copies of a job's state that outlive it.
//!
//! ```text
//! user, schedule, upgrade, deletion ─▶ StreamingSnapshot ─▶ worker 0 pins a checkpoint ─┬─▶ worker 0 uploads it to S3
//!                                                                                       └─▶ a Job copies it to a volume
//! spec.restoreFrom ─▶ the snapshot's URI, or that of a pod which serves its volume ─▶ the workers' start order
//! ```
//! The operator never reads or writes a snapshot's files.

mod decide;
mod location;
mod pass;
mod schedule;
mod watches;

pub use pass::reconcile_snapshot;
pub use schedule::reconcile_schedule;
pub use watches::run;
