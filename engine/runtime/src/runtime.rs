//! Runs a [`graph::Graph`] as a [`Job`], in this process alone or as one [`Worker`] of several.

#[doc(hidden)]
pub use tiderace_connect::connect::{gtid, log_progress};
pub use tiderace_protocol as protocol;
pub use tiderace_protocol::{Outcome, StopReason};

pub use crate::checkpoint::{CheckpointLocation, StoredJob, StoredJobs};
pub use crate::checkpoint::{CheckpointOptions, Found, REVISIONS_KEPT, find_checkpoint, remove_finished};
#[doc(hidden)]
pub use crate::checkpoint::{WarmState, intact_bytes, positions};
pub use crate::cluster::NetworkStats;
#[doc(hidden)]
pub use crate::cluster::standbys::{CopyScope, Standbys};
#[doc(hidden)]
pub use crate::control::panicked;
#[doc(hidden)]
pub use crate::cores::inline::InlineStep;
#[doc(hidden)]
pub use crate::defects;
pub use crate::exchange::scatter;
#[doc(hidden)]
pub use crate::feed::{FeedEvent, FeedMark, FeedReader, ViewFeed};
#[doc(inline)]
pub use crate::graph;
pub use crate::job::Job;
#[doc(hidden)]
pub use crate::job::pulse::Pulse;
pub use crate::job::worker::Worker;
#[allow(deprecated, reason = "released names")]
pub use crate::legacy::*;
pub use crate::options::RunOptions;
pub use crate::options::env;
pub use crate::options::tuning::{ClockUse, Tuning};
pub use crate::progress::checkpoints::CheckpointStats;
#[doc(hidden)]
pub use crate::progress::checkpoints::CompletedCheckpoint;
pub use crate::progress::profile::{HotKey, NodeProfile, Profile};
#[doc(hidden)]
pub use crate::progress::{CoreActivity, NodeActivity};
pub use crate::progress::{
    CoreProgress, IoBackend, JobProgress, JobReport, NodeKind, NodeProgress, QueueUse, SilentSource, StateIo,
};
#[doc(inline)]
pub use crate::restore;

/// Sets of files, and the one way to fetch them.
#[doc(hidden)]
pub mod files {
    pub use crate::checkpoint::files::*;
}

/// Checkpoints on S3-compatible object stores.
pub mod remote {
    pub use crate::checkpoint::remote::*;
}

/// Savepoints: self-contained copies of a published checkpoint.
pub mod savepoint {
    pub use crate::checkpoint::savepoint::*;
}
