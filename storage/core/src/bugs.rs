//! Defects known from other stores, injected to check that the tests detect them. Compiled with the feature `bugs` only.

/// A defect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Bug {
    /// Pages leave memory before they are durable.
    EvictsUndurable,
    /// A removal leaves no trace in the log.
    ForgetsTombstones,
    /// Compaction mistakes live records of pages on the device for dead ones.
    CompactionLosesCold,
    /// A change to a record on the device finds nothing.
    RmwMissesCold,
    /// A checkpoint writes records as they are when they are written, not as they were at the cut.
    CaptureIsLate,
    /// Pending operations on one key complete out of order.
    PendingOutOfOrder,
    /// A segment is removed while a manifest references it.
    RemovesPinnedSegments,
    /// Growth of the index sends entries to the wrong half.
    SplitsWrong,
    /// The checksum of a page isn't compared.
    TrustsPages,
    /// A modified block of an ordered table is written with its old content.
    StaleBlocks,
    /// The manifest is made durable before the data it references.
    ManifestFirst,
    /// Records that change while they are captured aren't saved as they were.
    CaptureSavesNothing,
    /// An incremental checkpoint omits removals.
    ChangesForgetRemovals,
    /// An incremental checkpoint is read without its predecessors.
    ForgetsBase,
    /// A log reports records as durable as soon as they are appended.
    AcknowledgesEarly,
    /// A segment's name isn't made durable.
    ForgetsDirectory,
    /// The checksum of a log's record isn't compared.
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
