//! Per-row information: the kind of change, or the reason for a rejection.

use crate::error::Code;

/// A record or row that can't be used: what `on_error = dead_letter(…)` keeps, `skip` counts and `fail` reports.
#[derive(Clone, Debug, PartialEq)]
pub struct Rejected {
    /// What is wrong.
    pub code: Code,
    /// One sentence.
    pub message: String,
    /// The file, topic or operator it comes from.
    pub origin: String,
    /// The line (from 1), offset or ordinal in `origin`.
    pub position: Option<u64>,
    /// The record as valid UTF-8, at most [`Rejected::RAW_BYTES_MAX`] bytes.
    pub raw: String,
}

impl Rejected {
    /// The longest excerpt of a bad record that is kept.
    pub const RAW_BYTES_MAX: usize = 16 * 1024;
    /// The prefix of an `origin` whose positions are offsets, not lines.
    pub const PARTITION: &str = "partition ";
}

/// The kind of a change outside of the engine, where there are no weights. Flink's `RowKind`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum RowKind {
    /// `+I`
    Insert,
    /// `-U`: the old image of a row that changes; directly followed by its `UpdateAfter`.
    UpdateBefore,
    /// `+U`
    UpdateAfter,
    /// `-D`
    Delete,
}

impl RowKind {
    /// `+I`, `-U`, `+U` or `-D`.
    #[must_use]
    pub fn short(self) -> &'static str {
        match self {
            Self::Insert => "+I",
            Self::UpdateBefore => "-U",
            Self::UpdateAfter => "+U",
            Self::Delete => "-D",
        }
    }
}
