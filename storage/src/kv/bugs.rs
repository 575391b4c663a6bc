//! Defects of concurrent stores, injected to check that the tests detect them. Compiled with the feature `bugs` only.

/// A defect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Bug {
    /// A concurrent store's shards are cut when they are written, not at their sessions' cut.
    ShardsCutLate,
    /// A read-modify-write releases the lock between the read and the write.
    RmwBetweenLocks,
    /// A checkpoint waits for sessions that do nothing.
    WaitsForIdle,
}

/// Whether the defect is switched on: `TIDERACE_BUG` names it.
#[cfg(feature = "bugs")]
pub(super) fn is_on(bug: Bug) -> bool {
    static NAME: std::sync::OnceLock<String> = std::sync::OnceLock::new();
    let name = NAME.get_or_init(|| std::env::var("TIDERACE_BUG").unwrap_or_default());
    !name.is_empty() && *name == format!("{bug:?}")
}

/// Always `false` without the `bugs` feature.
#[cfg(not(feature = "bugs"))]
#[inline(always)]
pub(super) const fn is_on(_: Bug) -> bool {
    false
}
