//! Takes a table in memory back to one of its last two cuts, or removes a part of it, so that a checkpoint need not be loaded whole.

use super::capture::Removals;
use super::pieces::Queue;
use super::{Captured, PageRecord, PointTable, read_page, read_removals};

/// Records that are taken from a table at once.
const SCAN_RECORDS: usize = 1024;

/// What undoes the changes between two cuts.
#[derive(Debug)]
pub(super) struct Undo {
    /// The records that were changed or removed, as they were.
    old: Queue,
    /// The keys of the changed and the new records, as the capture finds them.
    changed: Removals,
}

impl Undo {
    pub(super) fn new(old: Queue) -> Self {
        Self { old, changed: Removals::default() }
    }

    pub(super) fn note(&mut self, captured: Captured<'_>) {
        if let Captured::Records(records) = captured {
            for_each_record(records, |hash, key, _| self.changed.push(hash, key));
        }
    }

    pub(super) fn allocated_bytes(&self) -> usize {
        self.old.allocated_bytes() + self.changed.0.allocated_bytes()
    }
}

impl PointTable {
    /// Starts to keep what [`roll_back`](Self::roll_back) needs, which is only right at a cut, or gives it up.
    pub(crate) fn keep_old_records(&mut self, keeps: bool) {
        if let Some(track) = &mut self.log.track {
            track.keep_old_records(keeps);
        }
        self.log.keep_undo(keeps);
        self.settle();
    }

    /// Frees what undoes the changes before the last cut.
    pub(crate) fn confirm_cut(&mut self) {
        self.take_undo();
        if let Some(track) = self.log.page_track_mut() {
            track.earlier = None;
        }
        self.settle();
    }

    fn take_undo(&mut self) -> Option<Undo> {
        self.log.track.as_mut()?.earlier.take()
    }

    /// Undoes the changes since the last cut, whose capture must have ended, or since the one before, and tracks no more.
    /// Returns false if it can't; the table must then be dropped.
    pub(crate) fn roll_back(&mut self, undoes_cut: bool) -> bool {
        let earlier = self.take_undo().filter(|_| undoes_cut);
        // One more capture finds the changed records, and clears their bits.
        if undoes_cut && earlier.is_none() || self.log.begin_capture_of_records(false) {
            return false;
        }

        while self.log.capture_slice(&mut { usize::MAX }, |_| {}) {}
        let Some(last) = self.take_undo() else { return false };
        self.forget_users();

        for Undo { mut old, changed } in [last].into_iter().chain(earlier) {
            self.remove_listed(changed);
            while old.len_bytes() > 0 {
                for_each_record(old.front(), |hash, key, value| self.restore(hash, key, Some(value)));
                old.free_piece();
            }
        }

        self.settle();
        true
    }

    /// Ends the scans, the expiry and the marking of changes that the table's last owner has begun.
    pub(super) fn forget_users(&mut self) {
        self.log.track = None;
        self.log.touch = 0;
        self.expiry = None;
        self.open_scans.set(0);
        self.end_scan();
    }

    /// Goes on with a [scan](Self::scan), and removes the records whose hash `is_removed` accepts.
    pub(crate) fn remove_by_hash(&mut self, cursor: u64, is_removed: impl Fn(u64) -> bool) -> Option<u64> {
        let mut found = Vec::with_capacity(SCAN_RECORDS);
        let mut removed = Removals::default();
        let next = self.scan(cursor, SCAN_RECORDS, &mut found);

        for record in found.into_iter().filter(|record| is_removed(self.hash(*record))) {
            self.prefetch_bucket(self.hash(record));
            removed.push(self.hash(record), self.key(record));
        }
        self.remove_listed(removed);

        // The scan may have loaded a page.
        self.settle();
        next
    }

    fn remove_listed(&mut self, Removals(mut keys): Removals) {
        while keys.len_bytes() > 0 {
            read_removals(keys.front(), |hash, key| _ = self.remove(hash, key));
            keys.free_piece();
        }
    }
}

pub(super) fn for_each_record(records: &[u8], mut f: impl FnMut(u64, &[u8], &[u8])) {
    let whole = read_page(records, |record| {
        if let PageRecord::Live { hash, key, value } = record {
            f(hash, key, value);
        }
    });
    assert!(whole.is_some(), "records are copied whole");
}
