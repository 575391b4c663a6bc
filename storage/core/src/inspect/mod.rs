//! Reads files of logs and checkpoints without changing or locking them: statistics, entries, damage.
//!
//! Reports are plain values that serialize to JSON; field names and meanings are stable.

mod checkpoints;
mod pages;
mod repair;
mod segments;

use serde::Serialize;

use crate::device::DeviceError;

pub use checkpoints::{CheckpointReport, TableReport, checkpoint_note, inspect_checkpoint, inspect_checkpoints};
pub use pages::{PagesManifestReport, PagesReport, PagesSegmentReport, PagesTableReport, inspect_pages};
pub use repair::{SetAsideReport, set_damaged_checkpoints_aside, set_damaged_pages_aside};
#[doc(hidden)]
pub use segments::intact_segment_bytes;
pub use segments::{CommitReport, EntryReport, SegmentReport, SegmentsReport, inspect_log, inspect_wal};

/// A problem found in a file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Problem {
    /// The file.
    pub file: String,
    /// The offset, if the problem has one.
    pub offset: Option<u64>,
    /// The description.
    pub what: String,
}

/// Why there is no report.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum InspectError {
    /// The directory has nothing of the requested kind.
    #[error("no {what} found")]
    Nothing {
        /// What was looked for.
        what: String,
    },
    /// The file was written by a newer version of this software.
    #[error("{file}: {because}; repair it with the version that wrote it, or a newer one")]
    Unsupported {
        /// The file.
        file: String,
        /// The unknown part.
        because: String,
    },
    /// The directory can't be read.
    #[error(transparent)]
    Device(#[from] DeviceError),
}
