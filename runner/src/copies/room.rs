//! The account of a volume's room. What this worker runs comes first, and copies for others get the rest.
//!
//! ```text
//! free space ─ a margin ─ the next checkpoints of what runs here ─ a takeover's spilled state = room for copies
//! ```
//! A standby never removes a copy by itself. It refuses, and the holder takes it out of the record before it has the copy removed.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use tiderace_base::sync::lock;

use super::replica::STAGING_FOLDER;
use super::space::{Space, folder_bytes};
use super::{Copies, Settings};

/// The largest size of a state counts for this many checkpoints, and at most for twice as many. Checkpoint folders grow and shrink
/// by turns, and are larger for a while after a rescale.
const PEAK_CHECKPOINTS: u64 = 16;
/// A file that only takes space. A start on a full volume removes it, to have room for the records that free more.
const RESERVE_FILE: &str = "reserve";
const RESERVE_BYTES_MAX: u64 = 2 << 20;

#[derive(Debug)]
pub(super) struct Room(Mutex<Account>);

/// The maps are by owner.
#[derive(Debug, Default)]
struct Account {
    /// The size that a state which runs here, or is about to, will soon have, and the generation that has said so.
    expected: BTreeMap<usize, (u64, u64)>,
    /// The largest size of each state in this period of [`PEAK_CHECKPOINTS`], and in the one before.
    peaks: BTreeMap<usize, [u64; 2]>,
    /// How many checkpoints of its own state this process has written.
    checkpoints: u64,
    /// The folder that a takeover spills to, and the size that it will reach.
    spill: Option<(PathBuf, u64)>,
    /// This process has found the volume full, and has written no checkpoint since.
    was_full: bool,
    /// The workers that have had no room for a state which runs here, and when.
    refusals: BTreeMap<usize, BTreeMap<usize, Instant>>,
    /// The size of a volume that has only this worker's files.
    #[cfg(test)]
    capacity_bytes: Option<u64>,
}

impl Room {
    /// Call it before anything is written.
    pub fn open(settings: &Settings) -> Self {
        let is_full = Space::of(&settings.folder).is_some_and(|space| space.is_full_after(0));
        let was_full = is_full && fs::remove_file(settings.folder.join(RESERVE_FILE)).is_ok();
        if was_full {
            tracing::warn!("the volume is full; giving up the copies of other workers' state");
        }
        Self(Mutex::new(Account { was_full, ..Account::default() }))
    }
}

impl Copies {
    /// Whether `bytes` more would fit if every state here had its largest size.
    pub(crate) fn has_room_at_peak(&self, bytes: u64) -> bool {
        self.fits(bytes, &self.largest_sizes())
    }

    /// The largest recent size of a worker's state on this volume.
    pub(crate) fn peak_bytes(&self, owner: usize) -> u64 {
        self.account().peaks.get(&owner).map_or(0, |[now, before]| *now.max(before))
    }

    /// Sets the folder that a takeover spills to, with the size that it will reach.
    pub(crate) fn expect_spill(&self, spill: Option<(PathBuf, u64)>) {
        self.account().spill = spill;
    }

    /// The workers that have had no room for a copy of a state that runs here.
    pub(crate) fn workers_without_room(&self, owner: usize) -> Vec<usize> {
        self.account().refusals.get(&owner).into_iter().flat_map(BTreeMap::keys).copied().collect()
    }

    /// Writes the [reserve](RESERVE_FILE), unless it is there or has no room.
    pub(crate) fn keep_reserve(&self) {
        let file = self.settings.folder.join(RESERVE_FILE);
        let Some(space) = self.space().filter(|_| self.wanted() > 1 && !file.exists()) else { return };

        let bytes = RESERVE_BYTES_MAX.min(space.margin_bytes());
        if self.has_room(bytes) && fs::write(&file, vec![0; bytes as usize]).is_err() {
            let _is_tried_again = fs::remove_file(&file);
        }
    }

    /// Whether `bytes` of copies for others leave what runs here the room that it is about to need.
    pub(super) fn has_room(&self, bytes: u64) -> bool {
        let was_full = self.account().was_full;
        !was_full && self.fits(bytes, &self.expected_sizes())
    }

    /// Whether a copy may reach `bytes` without being given up again soon.
    pub(super) fn has_room_for_copy(&self, owner: usize, bytes: u64) -> bool {
        let mut sizes = self.largest_sizes();
        sizes.insert(owner, bytes);
        let was_full = self.account().was_full;
        !was_full && self.fits(0, &sizes)
    }

    /// Whether `bytes` more of a state that is about to run here can be written at all. If not, copies for others make room.
    pub(super) fn can_write(&self, owner: usize, generation: u64, bytes: u64) -> bool {
        let is_full = self.space().is_some_and(|space| space.is_full_after(bytes));
        if is_full {
            self.expect(owner, generation, self.size_of(owner) + bytes);
        }
        !is_full
    }

    /// Keeps room for a state that runs here, or is about to, to reach `bytes`.
    pub(super) fn expect(&self, owner: usize, generation: u64, bytes: u64) {
        self.account().expected.insert(owner, (bytes, generation));
    }

    pub(super) fn note_checkpoint(&self, owner: usize) {
        if owner != self.settings.ordinal {
            return;
        }

        let mut account = self.account();
        account.was_full = false;
        account.checkpoints += 1;
        if account.checkpoints.is_multiple_of(PEAK_CHECKPOINTS) {
            for peak in account.peaks.values_mut() {
                *peak = [0, peak[0]];
            }
        }
    }

    pub(super) fn note_size(&self, owner: usize, bytes: u64) {
        let mut account = self.account();
        let [peak, _] = account.peaks.entry(owner).or_default();
        *peak = bytes.max(*peak);
    }

    /// Records that a worker has no room for a state that runs here. Returns whether that is news.
    pub(super) fn note_refusal(&self, owner: usize, worker: usize) -> bool {
        self.account().refusals.entry(owner).or_default().insert(worker, Instant::now()).is_none()
    }

    pub(super) fn has_refused_within(&self, owner: usize, worker: usize, time: Duration) -> bool {
        self.account().refusals.get(&owner).and_then(|workers| workers.get(&worker)).is_some_and(|at| at.elapsed() < time)
    }

    pub(super) fn forget_refusals(&self, owner: usize, is_over: impl Fn(usize) -> bool) {
        self.account().refusals.entry(owner).or_default().retain(|worker, _| !is_over(*worker));
    }

    /// What the files of a state take on this volume, with those that are arriving.
    pub(super) fn size_of(&self, owner: usize) -> u64 {
        let files = self.settings.layout_of(owner).scan().unwrap_or_default();
        let staged_bytes = folder_bytes(&self.settings.folder_of(owner).join(STAGING_FOLDER));
        files.values().map(|file| file.bytes).sum::<u64>() + staged_bytes
    }

    /// Whether `bytes` fit after each state has grown to its size in `sizes`.
    fn fits(&self, bytes: u64, sizes: &BTreeMap<usize, u64>) -> bool {
        let Some(space) = self.space() else { return true };
        let spill = self.account().spill.clone();

        // Most volumes have so much room that no folder needs to be listed.
        let totals = sizes.values().chain(spill.iter().map(|(_, total)| total)).copied();
        if space.has_room_for(totals.fold(bytes, u64::saturating_add)) {
            return true;
        }

        let of_states = sizes.iter().map(|(owner, total)| total.saturating_sub(self.size_of(*owner)));
        let of_spill = spill.map(|(folder, total)| total.saturating_sub(folder_bytes(&folder)));
        let needed_bytes = of_states.chain(of_spill).fold(bytes, u64::saturating_add);

        // Measured again, as files that were removed since would count twice.
        [Some(space), self.space()].into_iter().flatten().any(|space| space.has_room_for(needed_bytes))
    }

    /// A lost worker's state no longer counts once another process has claimed it.
    fn expected_sizes(&self) -> BTreeMap<usize, u64> {
        let mut expected = self.account().expected.clone();
        expected
            .retain(|owner, (_, generation)| *owner == self.settings.ordinal || self.standing(*owner).promised == *generation);
        expected.into_iter().map(|(owner, (bytes, _))| (owner, bytes)).collect()
    }

    fn largest_sizes(&self) -> BTreeMap<usize, u64> {
        let peaks = self.account().peaks.clone();
        let mut sizes = self.expected_sizes();
        for (owner, [now, before]) in peaks.into_iter().filter(|(owner, _)| self.standing(*owner).has_files) {
            let size = sizes.entry(owner).or_default();
            *size = now.max(before).max(*size);
        }
        sizes
    }

    fn space(&self) -> Option<Space> {
        #[cfg(test)]
        if let Some(capacity_bytes) = self.account().capacity_bytes {
            let free_bytes = capacity_bytes.saturating_sub(folder_bytes(&self.settings.layout.root));
            return Some(Space { capacity_bytes, free_bytes });
        }
        Space::of(&self.settings.folder)
    }

    #[cfg(test)]
    pub(super) fn set_capacity(&self, bytes: u64) {
        self.account().capacity_bytes = Some(bytes);
    }

    fn account(&self) -> MutexGuard<'_, Account> {
        lock(&self.room.0)
    }
}
