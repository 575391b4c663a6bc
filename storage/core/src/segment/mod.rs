//! Segment files, shared by the write-ahead log and the log.
//!
//! ```text
//! append ──▶ chunk being filled ──commit──▶ one write + fdatasync on its way ──▶ durable
//! ```
//! One write is in flight at a time, and every record stores where its write began. So recovery can tell damage from a torn end:
//! a torn write is followed by nothing but records of the same write. If there is a valid record of a later write, any broken
//! data before it was once durable. Nothing is retried: after a failed write or sync the log rejects further writes, and recovery
//! decides what was durable.

pub(crate) mod format;
mod pump;
pub(crate) mod recovery;
pub(crate) mod repair;
mod writer;

use crate::device::{DeviceError, FileName};
use crate::directory_kind::DirectoryKind;

pub(crate) use pump::Pump;
pub use repair::{Finding, RepairPolicy, RepairReport};
pub(crate) use writer::{Task, Writer};

/// A position in a log: bytes since its beginning, never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Lsn(pub u64);

/// The kind of log that a segment belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SegmentKind {
    Wal,
    Log,
}

impl SegmentKind {
    fn magic(self) -> &'static [u8; 8] {
        match self {
            Self::Wal => b"TRWALSEG",
            Self::Log => b"TRLOGSEG",
        }
    }

    fn directory_kind(self) -> DirectoryKind {
        match self {
            Self::Wal => DirectoryKind::WriteAheadLog,
            Self::Log => DirectoryKind::Log,
        }
    }

    pub(crate) fn name(self, base: u64) -> FileName {
        let prefix = match self {
            Self::Wal => "wal",
            Self::Log => "log",
        };
        FileName::new(&format!("{prefix}-{base:020}.seg")).expect("letters, digits, a dash and a dot")
    }

    /// The base position in a segment's name; `None` for other files.
    pub(crate) fn base(self, name: &FileName) -> Option<u64> {
        let prefix = match self {
            Self::Wal => "wal-",
            Self::Log => "log-",
        };
        let digits = name.as_str().strip_prefix(prefix)?.strip_suffix(".seg")?;
        (digits.len() == 20 && digits.bytes().all(|b| b.is_ascii_digit())).then(|| digits.parse().ok()).flatten()
    }
}

/// Limits of a log.
#[derive(Clone, Debug)]
pub struct LogOptions {
    /// Length of a segment file, 8 KiB to 1 GiB. Segments are filled with zeros when created.
    pub segment_bytes: u64,
    /// Maximum number of bytes that may wait to become durable; more are refused.
    pub pending_bytes_max: usize,
    /// A commit begins automatically when this many bytes are pending.
    pub commit_bytes: usize,
    /// A commit begins automatically this long after the first pending record, if the owner supplies the time.
    pub commit_interval_us: u64,
    /// Distinguishes this log's records from stale bytes. Random, new each time a log is opened.
    pub salt: u64,
}

impl LogOptions {
    /// The default limits.
    #[must_use]
    pub fn new(salt: u64) -> Self {
        Self { segment_bytes: 16 << 20, pending_bytes_max: 8 << 20, commit_bytes: 256 << 10, commit_interval_us: 2000, salt }
    }
}

/// An error of a log.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum LogError {
    /// Too many bytes wait to become durable: commit, then try again.
    #[error("the log buffer is full: {pending_bytes} B are waiting to be flushed, and the limit is {limit_bytes} B")]
    Full {
        /// The bytes pending.
        pending_bytes: usize,
        /// The limit.
        limit_bytes: usize,
    },
    /// A record, or a group of records, is longer than a segment.
    #[error("an append of {size_bytes} B exceeds the limit of {limit_bytes} B")]
    TooLarge {
        /// The size, including headers.
        size_bytes: usize,
        /// The limit.
        limit_bytes: usize,
    },
    /// A write or a sync has failed. The log rejects further writes: open it again.
    #[error("the log has stopped: {because}")]
    Poisoned {
        /// What failed.
        because: String,
    },
    /// Previously durable data is broken or missing. `repair` can salvage the rest.
    #[error("{file} is damaged at offset {offset}: {because}")]
    Damaged {
        /// The segment.
        file: FileName,
        /// The offset in the file.
        offset: u64,
        /// What is wrong.
        because: String,
    },
    /// The file was written by a newer version of this software.
    #[error("{file}: {because}; open it with the version that wrote it, or a newer one")]
    Unsupported {
        /// The segment.
        file: FileName,
        /// The unsupported part.
        because: String,
    },
    /// The directory is of another kind.
    #[error("{file}: the directory holds {holds}; use a different directory")]
    Foreign {
        /// A file that identifies the kind.
        file: FileName,
        /// What the directory holds.
        holds: &'static str,
    },
    /// The timeout was reached.
    #[error("timed out after {waited_ms} ms waiting for position {} to become durable", .lsn.0)]
    Timeout {
        /// The position waited for.
        lsn: Lsn,
        /// The time waited.
        waited_ms: u64,
    },
    /// The position is past the log's end.
    #[error("position {} is past the end of the log ({})", .lsn.0, .end.0)]
    BeyondEnd {
        /// The requested position.
        lsn: Lsn,
        /// The end.
        end: Lsn,
    },
    /// The position was discarded by `truncate_before`.
    #[error("position {} has been truncated; the log begins at {}", .lsn.0, .begin.0)]
    Truncated {
        /// The requested position.
        lsn: Lsn,
        /// The first retained position.
        begin: Lsn,
    },
    /// No record begins at this position.
    #[error("no record begins at position {}", .lsn.0)]
    NoRecord {
        /// The requested position.
        lsn: Lsn,
    },
    /// An iterator's name is too long, or there are too many iterators.
    #[error("iterator {name:?}: {because}")]
    Iterator {
        /// Its name.
        name: String,
        /// What is wrong with it.
        because: String,
    },
    /// The device failed outside of writing.
    #[error(transparent)]
    Device(#[from] DeviceError),
}
