//! The memory budget: pages are sealed, written and evicted so that the shard never exceeds it.
//!
//! ```text
//! budget = what users may fill (13/16) + copies of pages on their way to the device (2/16) + pages on their way from it (1/16)
//! ```

use std::time::{Duration, Instant};

use super::Shard;
use super::blocks::fits;
use crate::ordered::OrderedTable;
use crate::page_store::{StoreError, StoreHandle};
use crate::point::{PointTable, SWEEP_RECORDS_PER_TURN};

/// Not enough memory; the call had no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NoRoom {
    /// Let the device work ([`Shard::complete_pending`], [`Shard::maintain`]) and try again. Without a device only removals free
    /// memory.
    #[error("the shard's memory is full: {bytes_needed} B more are needed")]
    Busy {
        /// How much memory must be freed for the call to be accepted.
        bytes_needed: usize,
    },
    /// Trying again doesn't help unless keys are removed.
    #[error(transparent)]
    BudgetTooSmall(#[from] BudgetShortfall),
}

/// The budget of a shard with a device is filled by data that can't be evicted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "a budget of {budget_bytes} B is too small for the keys of this shard: the hash index ({index_bytes} B) and the \
         page directory ({places_bytes} B) cannot be evicted and {bytes_needed} B more are needed, but only \
         {admitted_bytes} B of the budget are usable; raise the budget to at least {} B, or use more shards or smaller \
         batches",
    self.least_bytes()
)]
pub struct BudgetShortfall {
    /// The shard's budget.
    pub budget_bytes: usize,
    /// The share of the budget available to tables.
    pub admitted_bytes: usize,
    /// Memory used by the indexes of point tables.
    pub index_bytes: usize,
    /// Memory for the directory entries of pages and blocks, resident or not.
    pub places_bytes: usize,
    /// The additional memory that the call needs.
    pub bytes_needed: usize,
}

/// Memory that must be free, and the part of the budget that may be filled.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Room {
    pub(super) bytes: usize,
    pub(super) limit_bytes: usize,
}

impl BudgetShortfall {
    /// A budget in which the call would succeed.
    #[must_use]
    pub fn least_bytes(&self) -> usize {
        (self.index_bytes + self.places_bytes + self.bytes_needed).div_ceil(ADMITTED_PARTS) * BUDGET_PARTS
    }
}

/// With a device, users may fill `ADMITTED_PARTS / BUDGET_PARTS` of the budget.
const ADMITTED_PARTS: usize = 13;
const BUDGET_PARTS: usize = 16;
/// Pages of dropped tables that a turn frees while memory is short.
const RECLAIMED_PAGES: usize = 32;
/// This much is written at once even if less is missing, unless the budget is small.
const LONG_WRITE_BYTES: usize = 2 << 20;
/// Turns in which nothing is freed or written, before [`Shard::make_room`] gives up.
const IDLE_TURNS_MAX: usize = 1000;

impl Shard {
    /// The memory that users may fill. Without a device nothing is kept free.
    pub(super) fn admitted_bytes(&self) -> usize {
        let budget = self.options.budget_bytes;
        if self.store.is_some() { budget / BUDGET_PARTS * ADMITTED_PARTS } else { budget }
    }

    /// Makes room for `bytes` more in memory. After `Ok`, calls that take no more than that stay within the budget. See
    /// [`PointTable::room_for`](crate::PointTable::room_for).
    pub fn reserve(&mut self, bytes: usize) -> Result<(), NoRoom> {
        self.reserve_room(Room { bytes, limit_bytes: self.admitted_bytes() })
    }

    /// The memory that [`make_room`](Self::make_room) allows. An owner that doesn't reserve may have run beyond the users' share,
    /// and its state must load with the same budget.
    fn loading_limit_bytes(&self) -> usize {
        if self.is_crowded { self.removal_limit_bytes() } else { self.admitted_bytes() }
    }

    /// How much the tables may grow before [`make_room`](Self::make_room) is due.
    pub(crate) fn free_bytes(&self) -> usize {
        if self.store.is_some() { self.loading_limit_bytes().saturating_sub(self.used_bytes()) } else { usize::MAX }
    }

    /// Calls [`maintain`](Self::maintain), and blocks until the budget has room for more. For loading state outside of an owner's
    /// turns. Does nothing without a device.
    pub fn make_room(&mut self) -> Result<(), StoreError> {
        let Some(store) = self.store.clone() else { return Ok(()) };
        let budget_bytes = self.options.budget_bytes;
        let mut least_bytes = usize::MAX;
        let mut since = Instant::now();
        let mut idle_turns = 0;
        loop {
            self.maintain()?;
            if !self.is_crowded && self.used_bytes() > self.admitted_bytes() {
                self.is_crowded = idle_turns >= IDLE_TURNS_MAX / 2 || self.shortfall(budget_bytes / BUDGET_PARTS).is_some();
            }

            let limit_bytes = self.loading_limit_bytes();
            match self.reserve_room(Room { bytes: 0, limit_bytes }) {
                Ok(()) => return Ok(()),
                Err(NoRoom::BudgetTooSmall(shortfall)) => return Err(shortfall.into()),
                Err(NoRoom::Busy { .. }) => {}
            }

            let used_bytes = self.used_bytes();
            if used_bytes < least_bytes {
                least_bytes = used_bytes;
                since = Instant::now();
                idle_turns = 0;
            }

            if idle_turns > 0 && used_bytes > self.removal_limit_bytes() {
                self.write_beyond_budget();
            }

            let mut store = store.lock();
            if store.is_busy() {
                store.check_device_timeout(since)?;
                store.wait(Duration::from_millis(1));
            } else if idle_turns < IDLE_TURNS_MAX {
                idle_turns += 1;
            } else {
                // Whatever is left can't be evicted.
                let index_bytes = self.point.values().map(|table| table.fixed_bytes().0).sum();
                let admitted_bytes = limit_bytes;
                let places_bytes = used_bytes.saturating_sub(index_bytes);
                return Err(BudgetShortfall { budget_bytes, admitted_bytes, index_bytes, places_bytes, bytes_needed: 0 }.into());
            }
        }
    }

    /// Unreserved calls may stop just short of the budget, where no page has room for its copy.
    fn write_beyond_budget(&mut self) {
        let budget_bytes = self.options.budget_bytes;
        self.options.budget_bytes += budget_bytes / BUDGET_PARTS;
        self.write_out(1, 0);
        self.options.budget_bytes = budget_bytes;
    }

    pub(super) fn reserve_room(&mut self, Room { bytes, limit_bytes }: Room) -> Result<(), NoRoom> {
        let wanted = |shard: &Self| (shard.used_bytes() + bytes).saturating_sub(limit_bytes);
        if wanted(self) > 0 && self.store.is_some() {
            self.relieve(wanted(self), 0);
        }

        match wanted(self) {
            0 => Ok(()),
            bytes_needed => {
                Err(self.shortfall_of(limit_bytes, bytes).map_or(NoRoom::Busy { bytes_needed }, NoRoom::BudgetTooSmall))
            }
        }
    }

    /// The limit for removals. It includes the memory for copies, so that a shard whose index fills the rest can still remove keys. Two
    /// pages take at most a sixteenth of the budget.
    pub(super) fn removal_limit_bytes(&self) -> usize {
        if self.store.is_some() {
            self.options.budget_bytes / BUDGET_PARTS * (BUDGET_PARTS - 1)
        } else {
            self.options.budget_bytes
        }
    }

    /// The error if `bytes` more can never fit while all keys stay; `None` if they may, or without a device.
    #[must_use]
    pub fn shortfall(&self, bytes: usize) -> Option<BudgetShortfall> {
        self.shortfall_of(self.admitted_bytes(), bytes)
    }

    /// Like `shortfall`, with an explicit limit.
    pub(super) fn shortfall_of(&self, admitted_bytes: usize, bytes: usize) -> Option<BudgetShortfall> {
        self.store.as_ref()?;
        let (index_bytes, mut places_bytes) = self.fixed_bytes();
        if self.is_checkpointing() || self.is_capturing() {
            // Dead pages of a checkpoint are dropped when it is written.
            places_bytes = 0;
        }

        (index_bytes + places_bytes + bytes > admitted_bytes).then_some(BudgetShortfall {
            budget_bytes: self.options.budget_bytes,
            admitted_bytes,
            index_bytes,
            places_bytes,
            bytes_needed: bytes,
        })
    }

    /// The memory of the indexes, and that of the directories of pages and blocks.
    fn fixed_bytes(&self) -> (usize, usize) {
        let ordered = (0, self.ordered.values().map(OrderedTable::places_bytes).sum());
        self.point.values().map(PointTable::fixed_bytes).fold(ordered, |sum, table| (sum.0 + table.0, sum.1 + table.1))
    }

    /// With a device: the budget in which eviction can just reach its target, as only what can't be evicted is left.
    #[must_use]
    pub fn needed_budget_bytes(&self) -> usize {
        let (index_bytes, places_bytes) = self.fixed_bytes();
        (index_bytes + places_bytes) / ADMITTED_PARTS * BUDGET_PARTS / 3 * 4
    }

    /// Per-turn maintenance: keeps memory below the budget, writes pages, processes the device's completions. Never blocks.
    /// Invalidates references to records.
    ///
    /// Errors come from the device; see [`failure`](Self::failure).
    pub fn maintain(&mut self) -> Result<(), StoreError> {
        for (id, table) in &mut self.point {
            self.captures.keep_former(*id, table);
            table.begin_turn();
            table.sweep(SWEEP_RECORDS_PER_TURN);
        }

        let Some(store) = self.store.clone() else { return Ok(()) };
        // A scan may have been finished or abandoned through its table.
        self.scans.retain(|id, _| self.point.get(id).is_some_and(PointTable::is_scanned));
        self.limit_pages();
        self.take_block_reads();

        let target = self.pressure.reduced(self.admitted_bytes() / 4 * 3);
        if self.used_bytes() > target {
            self.reclaim(RECLAIMED_PAGES);
        }

        let pressure = self.used_bytes().saturating_sub(target);
        store.lock().step(pressure > 0)?;
        if pressure > 0 {
            self.relieve(pressure, self.pressure.reduced(self.options.budget_bytes / 8));
        }

        self.compact_turn(&store);
        self.relocate_blocks(&store);
        store.lock().step(pressure > 0)
    }

    /// Evicts durable pages and writes others, until `wanted` bytes are free or being written; `kept_mutable` bytes of the newest records
    /// aren't sealed for it.
    fn relieve(&mut self, wanted: usize, kept_mutable: usize) {
        let before = self.store_counts().bytes_written;
        let mut freed = self.evict(wanted);
        if freed < wanted {
            // Twice the missing bytes, so that the next call needn't wait. Short writes cost more per byte.
            let least = (self.options.budget_bytes / 64).min(LONG_WRITE_BYTES);
            self.write_out(least.max(2 * (wanted - freed)), kept_mutable);
            // A write that completed at once may be evicted at once.
            if let Some(store) = self.store.clone() {
                // The error stays in the page store.
                let _ = store.lock().step(true);
            }
            freed += self.evict_more(wanted - freed);
        }

        self.pressure.note_turn(self.store_counts().bytes_written - before, freed as u64);
    }

    /// Evicts durable pages and blocks of up to `wanted` bytes; returns how many were freed.
    pub(super) fn evict(&mut self, wanted: usize) -> usize {
        self.evict_aging(wanted, true)
    }

    /// Like `evict`, but without aging, for repeated calls within a turn.
    pub(super) fn evict_more(&mut self, wanted: usize) -> usize {
        self.evict_aging(wanted, false)
    }

    /// The point tables, and those that were dropped or cleared but that a capture still needs.
    fn paged_tables(&mut self) -> impl Iterator<Item = &mut PointTable> {
        self.point.values_mut().chain(self.captures.dropped_tables())
    }

    fn evict_aging(&mut self, wanted: usize, ages: bool) -> usize {
        let mut freed = 0;
        for table in self.paged_tables() {
            if freed >= wanted {
                break;
            }
            if table.awaits_eviction() {
                freed += table.evict(wanted - freed);
            }
        }

        if freed < wanted {
            freed += self.evict_blocks(wanted - freed, ages);
        }

        freed
    }

    /// Seals and writes pages and blocks until the page store has `wanted` bytes to write, or is full.
    pub(super) fn write_out(&mut self, wanted: usize, kept_mutable: usize) {
        let Some(store) = self.store.clone() else { return };
        // The larger kind first.
        let mutable: usize = self.point.values().map(PointTable::mutable_bytes).sum();
        if self.ordered_bytes() > mutable {
            self.write_blocks(&store, wanted);
            self.write_pages(&store, wanted, kept_mutable);
        } else {
            self.write_pages(&store, wanted, kept_mutable);
            self.write_blocks(&store, wanted);
        }
    }

    fn write_pages(&mut self, store: &StoreHandle, wanted: usize, kept_mutable: usize) {
        loop {
            let unwritten = store.lock().unwritten_bytes();
            if unwritten >= wanted {
                return;
            }

            // The first table with an unwritten sealed page, else the one with the most mutable bytes.
            let waiting = self.paged_tables().enumerate().find_map(|(at, t)| t.next_unwritten().map(|bytes| (at, bytes)));
            let Some((at, bytes)) = waiting else {
                // The newest records stay mutable; otherwise fetched ones would be evicted before they are used.
                let mutable: usize = self.paged_tables().map(|t| t.mutable_bytes()).sum();
                if mutable <= kept_mutable {
                    return;
                }

                // Tails with free space are sealed only if there is nothing else to write: many small pages would take more
                // memory for their directory entries than they free.
                let busy = unwritten > 0 || self.paged_tables().any(|t| t.awaits_eviction());
                let of = |t: &PointTable| {
                    if busy { t.filled_mutable_bytes() } else { t.filled_mutable_bytes().max(t.mutable_bytes() / 2) }
                };
                let most = self.paged_tables().max_by_key(|t| of(t)).filter(|t| of(t) > 0);
                if most.and_then(PointTable::seal_oldest).is_none() {
                    return;
                }

                continue;
            };

            // The copy for the device counts against the budget, too.
            if !fits(self.options.budget_bytes, self.used_bytes(), unwritten, bytes) {
                return;
            }

            if let Some(table) = self.paged_tables().nth(at) {
                table.write_next();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;
    use crate::{CheckpointError, Checkpoints, Completion, Device, DeviceOp, Image, ShardOptions, SimDevice, StoreOptions};
    use crate::{TableId, TableLayout, Token};

    /// Samples the shard's memory whenever the device is used.
    #[derive(Debug)]
    struct Sampling {
        device: SimDevice,
        used_bytes: Arc<std::sync::OnceLock<Arc<AtomicUsize>>>,
        peak_bytes: Arc<AtomicUsize>,
    }

    impl Device for Sampling {
        fn submit(&mut self, op: DeviceOp) -> Token {
            self.device.submit(op)
        }

        fn poll(&mut self, done: &mut Vec<Completion>) {
            self.peak_bytes.fetch_max(self.used_bytes.get().map_or(0, |used| used.load(Ordering::Relaxed)), Ordering::Relaxed);
            self.device.poll(done);
        }

        fn wait(&mut self, _timeout: Duration) {}
    }

    #[test]
    fn a_restore_stays_within_the_budget_or_says_that_it_cannot() {
        let mut source = Shard::new(ShardOptions { budget_bytes: usize::MAX });
        for key in 0..30_000_u64 {
            source.point(TableId(1), 8).put(key.wrapping_mul(0x9E37_79B9_7F4A_7C15), &key.to_le_bytes(), &[1; 100]);
            source.ordered(TableId(2)).put(&key.to_be_bytes(), &[2; 50]);
        }

        let mut checkpoints = Checkpoints::open(SimDevice::new(1), 2).unwrap();
        let checkpoint = checkpoints.commit(1, &Image::of(&source, 2), b"").unwrap();

        // Returns whether the state takes more than the users' share; `None` if it doesn't fit.
        let mut restore = |budget_bytes: usize| {
            let used_bytes = Arc::new(std::sync::OnceLock::new());
            let peak_bytes = Arc::new(AtomicUsize::new(0));
            let device =
                Box::new(Sampling { device: SimDevice::new(2), used_bytes: used_bytes.clone(), peak_bytes: peak_bytes.clone() });
            let options = ShardOptions { budget_bytes };
            let mut shard = Shard::with_device(options, TableLayout::for_device(), device, StoreOptions::default()).unwrap();
            used_bytes.set(shard.used_bytes.clone()).unwrap();

            let is_crowded = match checkpoints.restore(&checkpoint, &mut shard, 0..2, |_, _| true) {
                Ok(records) => {
                    assert!(records == 60_000 && shard.state_bytes() > 5 << 20);
                    Some(shard.used_bytes() > shard.admitted_bytes())
                }
                Err(CheckpointError::Store(StoreError::BudgetShortfall(_))) => None,
                Err(error) => panic!("{error}"),
            };

            // A restore that fails may have tried `write_beyond_budget` first.
            let limit_bytes = budget_bytes + if is_crowded.is_none() { budget_bytes / BUDGET_PARTS } else { 0 };
            let peak_bytes = peak_bytes.load(Ordering::Relaxed);
            assert!((budget_bytes / 2..=limit_bytes).contains(&peak_bytes), "{peak_bytes} of {budget_bytes}");
            is_crowded
        };

        assert_eq!((restore(256 << 10), restore(2 << 20)), (None, Some(false)));
        assert_eq!((9..64).find_map(|steps| restore(steps * (32 << 10))), Some(true), "the least budget is used in full");
    }
}
