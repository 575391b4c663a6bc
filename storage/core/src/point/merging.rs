//! Limits the merging of small pages.
//!
//! Copying the live records of a small page to the tail frees the page's directory entry, if the tail fills up before it is
//! sealed. When memory is full it doesn't: each merged page leaves another small one, without end. So merging uses credit: a
//! freed page earns one, a page started for the copies costs two. Without other writes, the number of pages falls; when the
//! credit is used up, merging pauses until something has changed.

/// Initial and maximum credit. It is restored by writes other than compaction's.
const CREDIT_MAX: i64 = 512;

/// The shard's memory.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MemoryUse {
    pub(crate) used_bytes: usize,
    pub(crate) budget_bytes: usize,
}

/// A step of compaction.
#[derive(Clone, Copy, Debug)]
pub(super) struct Compacted {
    /// Whether the page was chosen because it is small.
    pub(super) is_small: bool,
    /// Records copied.
    pub(super) records: u64,
    /// Pages started for the copies.
    pub(super) pages: u64,
    /// At the end of a page: whether the page was freed.
    pub(super) ended: Option<bool>,
}

#[derive(Debug)]
pub(super) struct Merging {
    credit: i64,
    /// Records written by compaction, and by others when that was last checked.
    own_records: u64,
    others_records: u64,
    /// During a pause: page size and memory use at its beginning.
    rest: Option<(usize, usize)>,
}

impl Default for Merging {
    fn default() -> Self {
        Self { credit: CREDIT_MAX, own_records: 0, others_records: 0, rest: None }
    }
}

impl Merging {
    pub(super) fn note(&mut self, done: Compacted) {
        self.own_records += done.records;
        if done.is_small {
            let gained = done.ended.map_or(0, |is_gone| if is_gone { 1 } else { -1 });
            let begun = i64::try_from(done.pages).unwrap_or(CREDIT_MAX);
            self.credit = (self.credit + gained - 2 * begun).min(CREDIT_MAX);
        }
    }

    /// Whether merging is paused. `records`: all records ever written; `page_bytes`: length of a full page.
    pub(super) fn backs_off(&mut self, records: u64, page_bytes: usize, memory: MemoryUse) -> bool {
        let others_records = records.saturating_sub(self.own_records);
        let has_changed = others_records != self.others_records
            || self.rest.is_some_and(|(before_page_bytes, before_used_bytes)| {
                page_bytes != before_page_bytes || memory.used_bytes + memory.budget_bytes / 16 <= before_used_bytes
            });
        if has_changed {
            self.others_records = others_records;
            self.credit = CREDIT_MAX;
            self.rest = None;
        } else if self.credit <= 0 && self.rest.is_none() {
            self.rest = Some((page_bytes, memory.used_bytes));
        }

        self.rest.is_some()
    }

    /// Whether it paused at the last check.
    pub(super) fn is_backing_off(&self) -> bool {
        self.rest.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MEMORY: MemoryUse = MemoryUse { used_bytes: 1 << 20, budget_bytes: 1 << 20 };

    /// Merges `pages` single-record pages, `fill_one` of which fill a page. Returns the pages left when merging pauses, and the
    /// pages visited.
    fn merge(mut pages: usize, fill_one: usize) -> (usize, usize, Merging, u64) {
        let mut merging = Merging::default();
        let mut records = pages as u64;
        let mut looked_at = 0;
        let mut filled = 0;

        while pages > 1 && !merging.backs_off(records, 4096, MEMORY) {
            let begun = u64::from(filled == 0);
            filled = (filled + 1) % fill_one;
            pages = pages - 1 + begun as usize;
            looked_at += 1;
            records += 1;
            merging.note(Compacted { is_small: true, records: 1, pages: begun, ended: Some(true) });
        }

        (pages, looked_at, merging, records)
    }

    #[test]
    fn pages_of_which_some_fill_one_are_all_merged() {
        for fill_one in 2..9 {
            let (left, ..) = merge(1000, fill_one);
            assert_eq!(left, 1, "{fill_one} fill one");
        }
    }

    #[test]
    fn what_gains_nothing_ends_soon_and_is_tried_again_when_others_have_written_or_memory_was_given_back() {
        let (left, looked_at, mut merging, records) = merge(100, 1);
        assert_eq!((left, looked_at, merging.is_backing_off()), (100, CREDIT_MAX as usize, true));
        assert!((0..1000).all(|_| merging.backs_off(records, 4096, MEMORY)));

        // Compaction's own writes don't end the pause.
        merging.note(Compacted { is_small: false, records: 50, pages: 1, ended: Some(true) });
        assert!(merging.backs_off(records + 50, 4096, MEMORY));
        assert!(!merging.backs_off(records + 51, 4096, MEMORY) && !merging.is_backing_off());

        let (_, _, mut merging, records) = merge(100, 1);
        let freed = |bytes: usize| MemoryUse { used_bytes: MEMORY.used_bytes - bytes, ..MEMORY };
        assert!(merging.backs_off(records, 4096, freed((1 << 16) - 1)));
        assert!(!merging.backs_off(records, 4096, freed(1 << 16)));

        let (_, _, mut merging, records) = merge(100, 1);
        assert!(!merging.backs_off(records, 8192, MEMORY));
    }
}
