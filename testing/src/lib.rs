//! What the tests of several crates share.
#![doc(hidden)]

/// How often a seeded loop runs: `quick` times, or `full` times under `make test-all`, which sets `TIDERACE_ALL_TESTS`.
pub fn rounds<T>(quick: T, full: T) -> T {
    if std::env::var_os("TIDERACE_ALL_TESTS").is_some() { full } else { quick }
}
