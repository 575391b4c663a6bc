//! Takes a table in memory back to its last cut, or removes a part of it, so that a checkpoint need not be loaded whole.

use super::capture::Removals;
use super::{Captured, PageRecord, PointTable, read_page, read_removals};

/// Records that are taken from a table at once.
const SCAN_RECORDS: usize = 1024;

impl PointTable {
    /// Starts to keep what [`roll_back`](Self::roll_back) needs, which is only right at a cut, or gives it up.
    pub(crate) fn keep_old_records(&mut self, keeps: bool) {
        self.log.track.iter_mut().for_each(|track| track.keep_old_records(keeps));
        self.settle();
    }

    /// Undoes all changes since the last cut, whose capture must have ended, and tracks no more. Returns false if it can't.
    pub(crate) fn roll_back(&mut self) -> bool {
        let Some(mut old) = self.log.track.as_mut().and_then(|track| track.take_old_records()) else { return false };
        // A capture finds the changed records, and clears their bits.
        self.log.begin_capture_of_records(false);
        let mut changed = Removals::default();
        let mut note = |captured: Captured<'_>| {
            if let Captured::Records(records) = captured {
                for_each_record(records, |hash, key, _| changed.push(hash, key));
            }
        };
        while self.log.capture_slice(&mut { usize::MAX }, &mut note) {}
        (self.log.track, self.log.touch, self.expiry) = (None, 0, None);
        self.open_scans.set(0);
        self.remove_listed(changed);
        while old.len_bytes() > 0 {
            for_each_record(old.front(), |hash, key, value| self.restore(hash, key, Some(value)));
            old.free_piece();
        }
        self.settle();
        true
    }

    /// Removes the records whose hash `is_removed` accepts. Visits all.
    pub(crate) fn remove_by_hash(&mut self, is_removed: impl Fn(u64) -> bool) {
        let (mut found, mut cursor) = (Vec::new(), Some(0));
        while let Some(at) = cursor {
            cursor = self.scan(at, SCAN_RECORDS, &mut found);
            let mut removed = Removals::default();
            for record in found.drain(..).filter(|record| is_removed(self.hash(*record))) {
                self.prefetch_bucket(self.hash(record));
                removed.push(self.hash(record), self.key(record));
            }
            self.remove_listed(removed);
        }
    }

    fn remove_listed(&mut self, Removals(mut keys): Removals) {
        while keys.len_bytes() > 0 {
            read_removals(keys.front(), |hash, key| _ = self.remove(hash, key));
            keys.free_piece();
        }
    }
}

fn for_each_record(records: &[u8], mut f: impl FnMut(u64, &[u8], &[u8])) {
    let whole = read_page(records, |record| {
        if let PageRecord::Live { hash, key, value } = record {
            f(hash, key, value);
        }
    });
    assert!(whole.is_some(), "records are copied whole");
}
