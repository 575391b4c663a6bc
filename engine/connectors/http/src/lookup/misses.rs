//! Notices a table whose lookups never find a row, as with a mistyped path.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// So many of a table's first lookups must have no row.
const MISSES_WARNED: u64 = 10;

#[derive(Default)]
pub(super) struct Misses {
    count: AtomicU64,
    has_hit: AtomicBool,
}

impl Misses {
    /// Counts responses. Returns `true` at most once, when a warning is due.
    pub(super) fn add(&self, hits: usize, misses: u64) -> bool {
        if hits > 0 {
            self.has_hit.store(true, Ordering::Relaxed);
        }
        let before = self.count.fetch_add(misses, Ordering::Relaxed);
        before < MISSES_WARNED && before + misses >= MISSES_WARNED && !self.has_hit.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_misses_without_any_hit_warn_and_only_once() {
        let misses = Misses::default();
        assert_eq!([MISSES_WARNED - 1, 2, MISSES_WARNED].map(|count| misses.add(0, count)), [false, true, false]);

        let sparse = Misses::default();
        assert!(!sparse.add(1, 0) && !sparse.add(0, MISSES_WARNED));
    }
}
