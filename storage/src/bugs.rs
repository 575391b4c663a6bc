//! Defects known from other stores, injected to check that the tests detect them. Compiled with the feature `bugs` only.

/// A defect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Bug {
    /// Pages leave memory before they are durable.
    EvictsUndurable,
    /// A removal leaves no trace in the log (R6).
    ForgetsTombstones,
    /// Compaction mistakes live records of pages on the device for dead ones (R3).
    CompactionLosesCold,
    /// A change to a record on the device finds nothing (R2).
    RmwMissesCold,
    /// A checkpoint writes records as they are when they are written, not as they were at the cut (R5).
    CaptureIsLate,
    /// Pending operations on one key complete out of order.
    PendingOutOfOrder,
    /// A segment is removed while a manifest references it.
    RemovesPinnedSegments,
    /// Growth of the index sends entries to the wrong half (R4).
    SplitsWrong,
    /// The checksum of a page isn't compared (R14).
    TrustsPages,
    /// A modified block of an ordered table is written with its old content (R5).
    StaleBlocks,
    /// The manifest is made durable before the data it references.
    ManifestFirst,
    /// Records that change while they are captured aren't saved as they were (R5).
    CaptureSavesNothing,
    /// An incremental checkpoint omits removals.
    ChangesForgetRemovals,
    /// An incremental checkpoint is read without its predecessors (R7).
    ForgetsBase,
    /// A concurrent store's shards are cut when they are written, not at their sessions' cut (R5).
    ShardsCutLate,
    /// A read-modify-write releases the lock between the read and the write (R1).
    RmwBetweenLocks,
    /// A checkpoint waits for sessions that do nothing (R13).
    WaitsForIdle,
    /// A log reports records as durable as soon as they are appended (R8, R10, R11).
    AcknowledgesEarly,
    /// A segment's name isn't made durable (R9).
    ForgetsDirectory,
    /// The checksum of a log's record isn't compared (R14).
    TrustsRecords,
}

/// Whether the defect is switched on: `TIDERACE_BUG` names it.
#[cfg(feature = "bugs")]
pub(crate) fn is_on(bug: Bug) -> bool {
    static NAME: std::sync::OnceLock<String> = std::sync::OnceLock::new();
    let name = NAME.get_or_init(|| std::env::var("TIDERACE_BUG").unwrap_or_default());
    !name.is_empty() && *name == format!("{bug:?}")
}

/// Always `false` without the `bugs` feature.
#[cfg(not(feature = "bugs"))]
#[inline(always)]
pub(crate) const fn is_on(_: Bug) -> bool {
    false
}
