//! The state of one core: tables with small integer ids and one memory budget. With a device, state may exceed that budget.

mod blocks;
mod cached_reads;
mod capture;
mod checkpoint;
mod compact;
mod hidden;
pub(crate) mod manifest;
mod memory;
mod pending;
mod record_reads;
mod restore;
mod rollback;
mod scan;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use hashbrown::HashMap;

use crate::device::{Device, DeviceOp, Done};
use crate::directory_kind::foreign_file;
use crate::memory::Account;
use crate::ordered::OrderedTable;
use crate::page_store::{PageStore, ReadAhead, StoreCounts, StoreError, StoreHandle, StoreOptions};
use crate::point::{ExpiringTable, PointTable, STAMP_BYTES, TableLayout, TimeToLive};
use crate::pressure::PressureGauge;
use blocks::BlockTraffic;
use capture::RecordCaptures;
pub(crate) use capture::{BLOCK_BYTES, CapturedContent, CapturedPieces};
pub use capture::{CaptureKind, CapturedBlock};
use checkpoint::Durable;
pub use checkpoint::{OpenAt, Recovered};
use compact::Compaction;
use hidden::Freeing;
pub use memory::{BudgetShortfall, NoRoom};
use pending::Pending;
pub use pending::{Answer, Operation, Residency, Submitted, Ticket};
pub(crate) use rollback::Dropped;

/// Identifies a table of a shard. The owner assigns the numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct TableId(pub u64);

/// Limits of a shard.
#[derive(Clone, Debug)]
pub struct ShardOptions {
    /// How many bytes its tables may hold together. Without a device the owner compares [`Shard::used_bytes`] with it; no call
    /// fails because of it.
    pub budget_bytes: usize,
}

/// The state of one core. Not shared and not locked: its owner works through `&mut`.
#[derive(Debug)]
pub struct Shard {
    options: ShardOptions,
    layout: TableLayout,
    point: HashMap<TableId, PointTable>,
    ordered: HashMap<TableId, OrderedTable>,
    used_bytes: Arc<AtomicUsize>,
    store: Option<StoreHandle>,
    keeps_tombstones: bool,
    pending: Pending,
    blocks: BlockTraffic,
    /// The reads of unfinished [`scan_keys`](Self::scan_keys).
    scans: HashMap<TableId, ReadAhead>,
    compaction: Option<Compaction>,
    durable: Option<Durable>,
    captures: RecordCaptures,
    /// Set while point tables may have hidden records.
    freeing: Option<Freeing>,
    /// Dropped tables, whose memory is freed page by page.
    retired: VecDeque<PointTable>,
    pressure: PressureGauge,
    /// The approximate number of tables when the page size was last checked.
    pages_limited_for: usize,
    /// New point tables number their pages from here on, above those of dropped tables.
    first_page_number: u64,
    /// [`make_room`](Self::make_room) has found the users' share of the budget filled by what can't be evicted.
    is_crowded: bool,
}

/// The minimum budget of a shard with a device, in pages.
const PAGES_IN_BUDGET: usize = 32;
/// The minimum budget in smallest-size indexes: one, plus its growth.
const INDEXES_IN_BUDGET: usize = 2;
/// Size of an index bucket.
const BUCKET_BYTES: usize = 64;
/// Smallest page, unless the layout says otherwise: large compared with the 140 bytes that an evicted page takes in memory.
const LEAST_PAGE_BYTES: usize = 4096;
/// A larger dropped table is freed by [`Shard::reclaim`], a smaller one at once: that takes tens of microseconds.
const FREED_AT_ONCE_BYTES: usize = 1 << 20;

impl Shard {
    /// An empty shard in memory.
    #[must_use]
    pub fn new(options: ShardOptions) -> Self {
        Self::with_layout(options, TableLayout::default())
    }

    /// An empty shard in memory with this layout of tables.
    #[must_use]
    pub fn with_layout(options: ShardOptions, layout: TableLayout) -> Self {
        assert!((9..=24).contains(&layout.page_bits) && layout.tag_bits <= 24, "{layout:?}");
        assert!(layout.index_bits <= 15 && (layout.index_bits..=20).contains(&layout.segment_bits), "{layout:?}");
        assert!((6..=16).contains(&layout.block_bits) && layout.chunk_blocks >= 4, "{layout:?}");

        let used_bytes = Arc::default();
        Self {
            options,
            layout,
            point: HashMap::new(),
            ordered: HashMap::new(),
            pending: Pending::new(Account::new(Arc::clone(&used_bytes))),
            blocks: BlockTraffic::default(),
            scans: HashMap::new(),
            used_bytes,
            store: None,
            keeps_tombstones: false,
            compaction: None,
            durable: None,
            captures: RecordCaptures::default(),
            freeing: None,
            retired: VecDeque::new(),
            pressure: PressureGauge::default(),
            pages_limited_for: 0,
            first_page_number: 0,
            is_crowded: false,
        }
    }

    /// An empty shard whose tables may exceed its budget: the rest is stored on `device`. Removes the pages of an earlier shard
    /// there; only checkpoints are durable. A directory that holds checkpoints or logs is refused. The budget is at least
    /// [`least_budget_bytes`](Self::least_budget_bytes).
    ///
    /// The owner calls [`maintain`](Self::maintain) each turn. Before it uses a batch of keys it calls [`fetch`](Self::fetch), before a
    /// range of an ordered table [`fetch_range`](Self::fetch_range), until all are [`Resident`](Residency::Resident), with
    /// [`complete_pending`](Self::complete_pending) in between. Using a key that wasn't fetched works, too, but blocks until it is read.
    pub fn with_device(
        options: ShardOptions,
        layout: TableLayout,
        mut device: Box<dyn Device + Send>,
        store: StoreOptions,
    ) -> Result<Self, StoreError> {
        let mut shard = Self::within_budget(options, layout)?;
        if let Done::Files(files) = device.execute(DeviceOp::List)?
            && let Some((file, holds)) = foreign_file(&files, None)
        {
            return Err(StoreError::Foreign { file, holds });
        }

        let account = Account::new(Arc::clone(&shard.used_bytes));
        let batch_bytes = store.batch_bytes.min(shard.options.budget_bytes / 16);
        let store = PageStore::open(device, StoreOptions { batch_bytes, ..store }, account, &BTreeMap::new(), false)?;
        shard.store = Some(StoreHandle::new(store.into_scratch()));
        Ok(shard)
    }

    /// Whether its tables may exceed its budget. References to records are then valid only until [`maintain`](Self::maintain).
    #[must_use]
    pub fn has_device(&self) -> bool {
        self.store.is_some()
    }

    /// Whether any part of a table is only on the device.
    #[must_use]
    pub fn has_evicted(&self, table: TableId) -> bool {
        self.point.get(&table).is_some_and(PointTable::has_evicted_pages)
            || self.ordered.get(&table).is_some_and(|table| table.evicted_blocks() > 0)
    }

    /// The smallest budget for a shard with a device and this layout: some pages, which get smaller with the budget, down to 4
    /// KiB (or less, if the layout says so), and the smallest index. Content needs memory, too: about 13 bytes per key of point
    /// tables, 140 bytes per page and 4 per KiB of it, and 150 bytes and a key for each block of ordered tables. If the budget is too small for that,
    /// calls return [`NoRoom::BudgetTooSmall`].
    #[must_use]
    pub fn least_budget_bytes(layout: &TableLayout) -> usize {
        let pages = PAGES_IN_BUDGET * (1 << layout.page_bits).min(LEAST_PAGE_BYTES);
        pages + INDEXES_IN_BUDGET * (BUCKET_BYTES << layout.index_bits)
    }

    /// An empty shard that will get a device, if the budget is large enough.
    fn within_budget(options: ShardOptions, layout: TableLayout) -> Result<Self, StoreError> {
        let budget_bytes = options.budget_bytes;
        let least_bytes = Self::least_budget_bytes(&layout);
        if budget_bytes < least_bytes {
            return Err(StoreError::BudgetTooSmall { budget_bytes, least_bytes });
        }

        // An index grows by a small part of the budget at a time.
        let grows_by = (budget_bytes / (2 * PAGES_IN_BUDGET * BUCKET_BYTES)).max(1).ilog2() as u8;
        let segment_bits = layout.segment_bits.min(grows_by).max(layout.index_bits);
        Ok(Self::with_layout(options, TableLayout { segment_bits, ..layout }))
    }

    /// The largest page size for this many tables, so that their tail pages take only a part of the budget.
    fn page_limit_bytes(options: &ShardOptions, layout: &TableLayout, tables: usize) -> usize {
        let part = options.budget_bytes / PAGES_IN_BUDGET.max(tables.next_power_of_two());
        let limit = part.max(LEAST_PAGE_BYTES).min(1 << layout.page_bits);
        1 << limit.ilog2()
    }

    /// More tables mean smaller pages; checked when the number of tables has doubled.
    fn limit_pages(&mut self) {
        let tables = self.point.len().next_power_of_two();
        if self.pages_limited_for != tables {
            self.pages_limited_for = tables;
            let limit = Self::page_limit_bytes(&self.options, &self.layout, tables);
            for table in self.point.values_mut() {
                table.limit_pages(limit);
            }
        }
    }

    /// The error that made the shard's device unusable, if any. Results since then may be wrong, as unreadable records seem
    /// absent. Check it before a result is made durable or visible.
    #[must_use]
    pub fn failure(&self) -> Option<StoreError> {
        self.store.as_ref().and_then(|store| store.lock().failed().cloned())
    }

    /// Statistics of its device; all zeros without one.
    #[must_use]
    pub fn store_counts(&self) -> StoreCounts {
        self.store.as_ref().map_or_else(StoreCounts::default, |store| store.lock().counts())
    }

    /// Sets the gauge that makes the shard shrink while the process is short of memory. Takes effect in
    /// [`maintain`](Self::maintain), with a device only.
    pub fn set_pressure_gauge(&mut self, gauge: PressureGauge) {
        self.pressure = gauge;
    }

    #[doc(hidden)]
    pub fn heed(&mut self, gauge: PressureGauge) {
        self.set_pressure_gauge(gauge);
    }

    /// The memory budget.
    #[must_use]
    pub fn budget_bytes(&self) -> usize {
        self.options.budget_bytes
    }

    /// Changes the memory budget. A shard with a device gets below a lower one in its next turns.
    #[inline]
    pub fn set_budget(&mut self, bytes: usize) {
        if std::mem::replace(&mut self.options.budget_bytes, bytes).leading_zeros() != bytes.leading_zeros() {
            self.pages_limited_for = 0;
        }
    }

    /// Starts [`store_counts`](Self::store_counts) at zero.
    pub(crate) fn reset_store_counts(&mut self) {
        if let Some(store) = &self.store {
            *store.lock().counts_mut() = StoreCounts::default();
        }
    }

    /// The memory that all tables hold now, with their indexes. Cheap.
    #[must_use]
    pub fn used_bytes(&self) -> usize {
        self.used_bytes.load(Ordering::Relaxed)
    }

    /// The approximate size of all tables, in memory and on the device.
    #[must_use]
    pub fn state_bytes(&self) -> usize {
        let stored = self.store.as_ref().map_or(0, |store| store.lock().live_bytes());
        self.used_bytes().saturating_add(usize::try_from(stored).unwrap_or(usize::MAX))
    }

    /// Sizes the indexes of point tables for `factor` times their keys.
    pub(crate) fn expect_growth(&mut self, factor: usize) {
        for table in self.point.values_mut() {
            table.expect_keys(table.len() * factor);
        }
    }

    /// The memory that each table holds now, with its index.
    pub fn table_bytes(&self) -> impl Iterator<Item = (TableId, usize)> {
        let point = self.point.iter().map(|(id, table)| (*id, table.used_bytes()));
        point.chain(self.ordered.iter().map(|(id, table)| (*id, table.used_bytes())))
    }

    /// The point table `id`, created on first use. `value_width`: bytes of each value created by `entries`; the same at every
    /// call.
    pub fn point(&mut self, id: TableId, value_width: usize) -> &mut PointTable {
        let tables = self.point.len() + 1;
        let page_limit = || Self::page_limit_bytes(&self.options, &self.layout, tables);
        let layout = &self.layout;
        let used_bytes = &self.used_bytes;
        let store = &self.store;
        let keeps_tombstones = self.keeps_tombstones;
        let tracks = self.captures.tracks();

        self.point.entry(id).or_insert_with(|| {
            let mut table = PointTable::new(value_width, layout, Account::new(Arc::clone(used_bytes)));
            if let Some(store) = store {
                table.attach(store.clone(), id, keeps_tombstones, self.first_page_number);
                table.limit_pages(page_limit());
            }
            if tracks {
                table.track_changes();
            }
            table
        })
    }

    /// The point table `id` with expiring records, created on first use; its user sees values of `value_width` bytes. Each value
    /// takes 8 bytes more. [`submit`](Self::submit) and [`fetch`](Self::fetch) obey the rule, too, if they get
    /// [`expiring_width`](Self::expiring_width) of this width. [`point`](Self::point) would show values with their expiry times,
    /// and expired ones. So always open the table this way, also after a recovery, and never set a time before that of the
    /// checkpoint.
    pub fn expiring(&mut self, id: TableId, value_width: usize, rule: TimeToLive) -> ExpiringTable<'_> {
        let table = self.point(id, Self::expiring_width(value_width));
        table.expire_by(rule);
        ExpiringTable::new(table)
    }

    /// The width of stored values of an expiring table.
    #[must_use]
    pub fn expiring_width(value_width: usize) -> usize {
        value_width + STAMP_BYTES
    }

    /// The ordered table `id`, created on first use.
    pub fn ordered(&mut self, id: TableId) -> &mut OrderedTable {
        let layout = &self.layout;
        let used_bytes = &self.used_bytes;
        let store = &self.store;
        self.ordered.entry(id).or_insert_with(|| {
            let account = Account::new(Arc::clone(used_bytes));
            OrderedTable::with_store(layout, account, store.as_ref().map(|store| (store.clone(), id)))
        })
    }

    /// Removes what [`Image::of_vnodes`](crate::Image::of_vnodes) has copied: the records of these vnodes out of `vnode_count`,
    /// and the entries that `has_ordered` accepts; returns the count. Visits all records.
    pub fn remove_vnodes(
        &mut self,
        vnode_count: u32,
        vnodes: std::ops::Range<u32>,
        has_ordered: impl Fn(TableId, &[u8]) -> bool,
    ) -> u64 {
        let before = self.records();
        let is_removed = |hash| vnodes.contains(&crate::checkpoint::vnode_of(hash, vnode_count));
        for table in self.point.values_mut() {
            let mut cursor = Some(0);
            while let Some(at) = cursor {
                cursor = table.remove_by_hash(at, is_removed);
            }
        }

        self.remove_ordered(&mut |table, key| has_ordered(table, key));
        before - self.records()
    }

    /// Like [`remove_vnodes`](Self::remove_vnodes), for any set of vnodes: `is_removed` has an element for each vnode.
    /// It [makes room](Self::make_room) as it goes.
    pub fn remove_chosen(
        &mut self,
        is_removed: &[bool],
        has_ordered: &mut dyn FnMut(TableId, &[u8]) -> bool,
    ) -> Result<(), StoreError> {
        if is_removed.contains(&true) {
            let vnode_of = |hash| crate::checkpoint::vnode_of(hash, is_removed.len() as u32) as usize;
            for id in Vec::from_iter(self.point.keys().copied()) {
                self.remove_by_hash(id, &|hash| is_removed[vnode_of(hash)])?;
            }
        }
        self.remove_ordered(has_ordered);
        self.failure().map_or(Ok(()), Err)
    }

    fn remove_ordered(&mut self, has_ordered: &mut dyn FnMut(TableId, &[u8]) -> bool) {
        for (id, table) in &mut self.ordered {
            let mut gone = Vec::new();
            table.for_each(|key, _| {
                if has_ordered(*id, key) {
                    gone.push(key.to_vec());
                }
            });
            for key in &gone {
                table.remove(key);
            }
        }
    }

    /// Drops all ordered tables.
    pub fn drop_ordered(&mut self) {
        self.ordered.clear();
    }

    /// The number of records in all tables.
    #[must_use]
    pub fn records(&self) -> u64 {
        let point: u64 = self.point.values().map(|table| table.len() as u64).sum();
        point + self.ordered_records()
    }

    fn ordered_records(&self) -> u64 {
        self.ordered.values().map(|table| table.len() as u64).sum()
    }

    /// The number of records in one table; 0 if there is no such table.
    #[must_use]
    pub fn table_records(&self, id: TableId) -> u64 {
        (self.point.get(&id).map_or(0, PointTable::len) + self.ordered.get(&id).map_or(0, OrderedTable::len)) as u64
    }

    /// All point tables, by id.
    pub(crate) fn point_tables(&self) -> Vec<(TableId, &PointTable)> {
        let mut tables: Vec<_> = self.point.iter().map(|(id, table)| (*id, table)).collect();
        tables.sort_by_key(|(id, _)| *id);
        tables
    }

    /// All ordered tables, by id.
    pub(crate) fn ordered_tables(&self) -> Vec<(TableId, &OrderedTable)> {
        let mut tables: Vec<_> = self.ordered.iter().map(|(id, table)| (*id, table)).collect();
        tables.sort_by_key(|(id, _)| *id);
        tables
    }

    /// Drops a table, if there is one. The memory of a large point table counts as used until [`reclaim`](Self::reclaim) has freed it, so
    /// that no call takes long.
    pub fn drop_table(&mut self, id: TableId) {
        self.first_page_number = self.first_page_number.max(self.point.get(&id).map_or(0, PointTable::next_page_number));
        if self.point.contains_key(&id) && self.keep_for_checkpoint(id) {
            if let Some(table) = self.point.get_mut(&id) {
                table.clear();
            }
        } else if let Some(table) = self.point.remove(&id)
            && let Some(table) = self.drop_for_captures(id, table)
            && table.used_bytes() > FREED_AT_ONCE_BYTES
        {
            self.retired.push_back(table);
        }

        self.ordered.remove(&id);
        self.scans.remove(&id);
    }

    /// Frees up to `pages` pages (of 2 MiB by default) of dropped tables. Returns whether there are more.
    pub fn reclaim(&mut self, pages: usize) -> bool {
        for _ in 0..pages {
            let Some(table) = self.retired.front_mut() else { return false };
            if !table.free_step() {
                self.retired.pop_front();
            }
        }
        !self.retired.is_empty()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn a_large_table_that_is_dropped_is_freed_page_by_page() {
        let mut shard = Shard::new(ShardOptions { budget_bytes: 1 << 30 });
        let table = shard.point(TableId(1), 8);
        for key in 0..300_000_u64 {
            table.put(key.wrapping_mul(0x9e37_79b9_7f4a_7c15), &key.to_be_bytes(), &[1; 8]);
        }

        let held = shard.used_bytes();
        assert!(held > 8 << 20, "{held}");

        shard.drop_table(TableId(1));
        assert_eq!(shard.used_bytes(), held, "nothing is freed at once");
        assert!(shard.point(TableId(1), 8).is_empty(), "a table of the same number is a new one");

        let mut calls = 0;
        let mut before = shard.used_bytes();
        while shard.reclaim(1) {
            calls += 1;
            assert!(before - shard.used_bytes() <= 4 << 20, "at most a page or a segment a call");
            before = shard.used_bytes();
        }
        assert!(calls > 4, "{calls}");
        assert!(shard.used_bytes() < 1 << 16, "{} bytes are left", shard.used_bytes());
    }
}
