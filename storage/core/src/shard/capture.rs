//! Captures a shard as it was at a cut, in slices while the shard stays writable.
//!
//! ```text
//! begin_capture ─▶ each table: its bit flips, its lists are swapped; ordered tables are snapshots     O(tables)
//!   ─▶ capture_slice … capture_slice ─▶ CapturedBlock ─▶ CheckpointWriter (another thread's work)
//! ```
//! Records of point tables are copied in their page layout; the writer sorts them by vnode.
//!
//! A capture is either full or incremental; an incremental checkpoint consists of the previous one's blocks plus the new ones. A
//! table with too many changes is captured in full even then. How a table finds its changes is described in `point::capture`,
//! `point::page_capture` (with a device) and `ordered::capture`.

use std::collections::VecDeque;
use std::ops::Deref;
use std::sync::{Arc, Mutex, Weak};

use super::rollback::Cut;
use super::{Shard, TableId};
use crate::checkpoint::{CheckpointError, SectionKind, SectionWriter};
use crate::ordered::{CaptureStep, OrderedCapture, OrderedTable};
use crate::page_store::{ReadAhead, StoreError};
use crate::point::{Captured, PointTable};

/// A block is closed when it is about this long; one record may make it longer.
pub(crate) const BLOCK_BYTES: usize = 64 << 10;
/// Skipping a chunk counts as this many bytes of a slice.
const VISIT_COST_BYTES: usize = 64;
/// Blocks whose memory a capture keeps for reuse: as many as may be on their way to the writer.
const POOLED_MAX: usize = 64;

/// A piece of a captured shard, for [`CheckpointWriter::push`](crate::CheckpointWriter::push).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CapturedBlock {
    pub(crate) content: CapturedContent,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum CapturedContent {
    /// Data of a point table.
    Point { table: TableId, value_width: usize, pieces: CapturedPieces },
    /// Sections of ordered tables.
    Ordered(Vec<u8>),
    /// Puts and removals of an ordered table, for [`SectionWriter::push_log`].
    OrderedLog { table: TableId, entries: Vec<u8> },
    /// The blocks of an ordered table's base in the previous checkpoint that begin between these keys stay valid.
    Kept { table: TableId, first: Vec<u8>, last: Vec<u8> },
    /// All blocks of an ordered table in the previous checkpoint stay valid.
    KeptAll { table: TableId },
    /// The shard's device has failed, so the capture is incomplete.
    Failed(StoreError),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum CapturedPieces {
    /// The table was cleared.
    Cleared,
    /// Removed keys, for [`read_removals`](crate::point::read_removals).
    Removed(BlockBytes),
    /// Records, for [`read_page`](crate::point::read_page).
    Records(BlockBytes),
}

/// Buffers of written blocks, reused within a capture: allocating a new one costs more than copying records into it.
#[derive(Debug, Default)]
struct BlockPool(Mutex<Vec<Vec<u8>>>);

impl BlockPool {
    /// Never blocks: if the pool is locked, the caller allocates instead.
    fn take(&self) -> Option<Vec<u8>> {
        self.0.try_lock().ok()?.pop()
    }

    fn recycle_buffer(&self, bytes: Vec<u8>) {
        if let Ok(mut pooled) = self.0.try_lock()
            && pooled.len() < POOLED_MAX
        {
            pooled.push(bytes);
        }
    }
}

/// Bytes of a block. Dropping them returns their memory to the capture, if that still runs.
#[derive(Debug, Default)]
pub(crate) struct BlockBytes {
    bytes: Vec<u8>,
    pool: Weak<BlockPool>,
}

impl Deref for BlockBytes {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for BlockBytes {
    fn drop(&mut self) {
        if self.bytes.capacity() == BLOCK_BYTES
            && let Some(pool) = self.pool.upgrade()
        {
            self.bytes.clear();
            pool.recycle_buffer(std::mem::take(&mut self.bytes));
        }
    }
}

impl Clone for BlockBytes {
    fn clone(&self) -> Self {
        Self { bytes: self.bytes.clone(), pool: Weak::new() }
    }
}

impl PartialEq for BlockBytes {
    fn eq(&self, other: &Self) -> bool {
        self.bytes == other.bytes
    }
}

impl Eq for BlockBytes {}

impl CapturedBlock {
    /// The length in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        match &self.content {
            CapturedContent::Point { pieces: CapturedPieces::Removed(bytes) | CapturedPieces::Records(bytes), .. } => bytes.len(),
            CapturedContent::Ordered(bytes) | CapturedContent::OrderedLog { entries: bytes, .. } => bytes.len(),
            CapturedContent::Point { pieces: CapturedPieces::Cleared, .. }
            | CapturedContent::Kept { .. }
            | CapturedContent::KeptAll { .. }
            | CapturedContent::Failed(_) => 0,
        }
    }
}

/// A block of a point table that is being filled.
#[derive(Debug, Default)]
struct OpenBlock {
    bytes: Vec<u8>,
    /// Whether it has removed keys, not records.
    is_removed: bool,
    pool: Arc<BlockPool>,
}

impl OpenBlock {
    /// Adds a run, which fits into one block or is a single record.
    #[inline(always)]
    fn add(&mut self, is_removed: bool, run: &[u8], table: TableId, value_width: usize, out: &mut Vec<CapturedBlock>) {
        if self.is_removed != is_removed || self.bytes.capacity() - self.bytes.len() < run.len() {
            self.next(is_removed, run.len(), table, value_width, out);
        }
        self.bytes.extend_from_slice(run);
    }

    #[cold]
    fn next(&mut self, is_removed: bool, run_bytes: usize, table: TableId, value_width: usize, out: &mut Vec<CapturedBlock>) {
        self.close(table, value_width, out);
        self.is_removed = is_removed;
        if self.bytes.capacity() == 0 && run_bytes <= BLOCK_BYTES {
            self.bytes = self.pool.take().unwrap_or_default();
        }
        self.bytes.reserve_exact(run_bytes.max(BLOCK_BYTES));
    }

    fn close(&mut self, table: TableId, value_width: usize, out: &mut Vec<CapturedBlock>) {
        if self.bytes.is_empty() {
            return;
        }

        let mut bytes = std::mem::take(&mut self.bytes);
        if bytes.len() < bytes.capacity() / 2 {
            // Shrunk, as it may wait long to be written.
            bytes.shrink_to_fit();
        }

        let bytes = BlockBytes { bytes, pool: Arc::downgrade(&self.pool) };
        let pieces = if self.is_removed { CapturedPieces::Removed(bytes) } else { CapturedPieces::Records(bytes) };
        out.push(CapturedBlock { content: CapturedContent::Point { table, value_width, pieces } });
    }
}

/// The content of a capture.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CaptureKind {
    /// The whole shard.
    Whole,
    /// The changes since the capture of the requested version.
    Changes,
}

#[derive(Debug)]
pub(super) struct RecordCapture {
    /// Tables to capture; the first is in progress.
    point: VecDeque<TableId>,
    /// Tables that were dropped after the cut, or cleared in a shard with a device.
    dropped: Vec<(TableId, PointTable)>,
    ordered: VecDeque<OrderedCapture>,
    /// Tables whose earlier captures are obsolete: dropped before the cut, or captured whole.
    gone: Vec<TableId>,
    /// The open block of the first point table.
    open: OpenBlock,
    open_ordered: SectionWriter,
    reads: ReadAhead,
}

/// The state of a shard's captures.
#[derive(Debug, Default)]
pub(super) struct RecordCaptures {
    /// The version of the last capture.
    pub(super) version: Option<u64>,
    /// The number of entries that ordered tables had then.
    pub(super) ordered_records: u64,
    /// The cut before it, while the shard can be rolled back that far.
    pub(super) earlier: Option<Cut>,
    /// See [`Shard::keep_old_records`].
    pub(super) keeps_old_records: bool,
    /// The last capture was abandoned.
    is_broken: bool,
    /// Tables dropped since then.
    pub(super) gone: Vec<TableId>,
    pub(super) running: Option<RecordCapture>,
}

impl RecordCaptures {
    /// Whether new tables track their changes.
    pub(super) fn tracks(&self) -> bool {
        self.version.is_some()
    }

    /// Takes over what a table held before it was cleared, if the capture needs that.
    pub(super) fn keep_former(&mut self, id: TableId, table: &mut PointTable) {
        if let (Some(former), Some(running)) = (table.take_former(), &mut self.running) {
            running.dropped.push((id, former));
        }
    }

    /// Point tables that only the capture still has.
    pub(super) fn dropped_tables(&mut self) -> impl Iterator<Item = &mut PointTable> {
        self.running.iter_mut().flat_map(|running| &mut running.dropped).map(|(_, table)| table)
    }

    /// The running captures of ordered tables.
    pub(super) fn ordered_tables(&mut self) -> impl Iterator<Item = &mut OrderedCapture> {
        self.running.iter_mut().flat_map(|running| &mut running.ordered)
    }
}

impl Shard {
    /// Begins to capture the shard as it is now, as `version`; [`capture_slice`](Self::capture_slice) does the work. The capture
    /// is full, unless the previous one was that of version `base` and there are few changes since. A single table with many
    /// changes doesn't force a full capture, unless it is larger than all others together.
    ///
    /// Pending operations take effect after the cut. A shard from [`open`](Self::open) is cut by [`cut`](Self::cut) instead.
    pub fn begin_capture(&mut self, version: u64, base: Option<u64>) -> Result<CaptureKind, CheckpointError> {
        if self.durable.is_some() {
            return Err(CheckpointError::HasDevice);
        }
        if let Some(error) = self.failure() {
            return Err(error.into());
        }
        if self.captures.running.is_some() {
            return Err(CheckpointError::InProgress { version: self.captures.version.unwrap_or(version) });
        }

        let follows = base.is_some() && self.captures.version == base && !self.captures.is_broken;
        let (overrun, others): (Vec<_>, Vec<_>) = self.point.values().partition(|table| !table.knows_changes());
        let sum = |tables: &[&PointTable]| tables.iter().map(|table| table.used_bytes()).sum::<usize>();
        let ordered_bytes: usize = self.ordered.values().map(OrderedTable::used_bytes).sum();
        let is_whole = !follows || !overrun.is_empty() && sum(&overrun) >= sum(&others) + ordered_bytes;
        let mut point: Vec<_> = self.point.keys().copied().collect();
        point.sort_unstable();
        self.captures.earlier = self.last_cut().filter(|_| !is_whole && self.captures.keeps_old_records);

        let mut gone = std::mem::take(&mut self.captures.gone);
        for (id, table) in &mut self.point {
            if table.begin_capture(is_whole) && !is_whole {
                gone.push(*id);
            }
        }
        gone.sort_unstable();
        gone.dedup();

        let mut ordered: Vec<_> = self.ordered.iter_mut().map(|(id, table)| table.begin_capture(*id, is_whole)).collect();
        ordered.sort_unstable_by_key(OrderedCapture::table);
        self.captures.is_broken = false;
        self.begin_interval(version);

        self.captures.running = Some(RecordCapture {
            point: point.into(),
            dropped: Vec::new(),
            ordered: ordered.into(),
            gone: if is_whole { Vec::new() } else { gone },
            open: OpenBlock::default(),
            open_ordered: SectionWriter::default(),
            reads: ReadAhead::new(self.store.clone(), self.options.budget_bytes),
        });

        Ok(if is_whole { CaptureKind::Whole } else { CaptureKind::Changes })
    }

    /// Declares that the shard was just restored from checkpoint `version`, so that its first capture may be incremental. Not for
    /// a shard from [`open`](Self::open), nor after a capture.
    pub fn go_on_from(&mut self, version: u64) {
        assert!(self.durable.is_none() && !self.captures.tracks(), "a shard that was just restored from a capture");
        for table in self.point.values_mut() {
            table.track_changes();
        }
        self.begin_interval(version);
    }

    fn begin_interval(&mut self, version: u64) {
        self.captures.ordered_records = self.ordered_records();
        self.captures.version = Some(version);
        if self.captures.keeps_old_records {
            for table in self.point.values_mut() {
                table.keep_old_records(true);
            }
        }
    }

    /// Whether a capture is in progress.
    #[must_use]
    pub fn is_capturing(&self) -> bool {
        self.captures.running.is_some()
    }

    /// Whether the last [`capture_slice`](Self::capture_slice) stopped to wait for the device. The owner may then wait in
    /// [`complete_pending`](Self::complete_pending) before the next one.
    #[must_use]
    pub fn is_capture_waiting(&self) -> bool {
        self.captures.running.as_ref().is_some_and(|running| running.reads.is_waiting())
    }

    /// Captures about `bytes` more, and appends full blocks to `out`; returns whether there is more. A small record takes about
    /// ten nanoseconds: 16 KiB take five microseconds.
    ///
    /// With a device it takes whole pages, and never blocks. If the device has failed, the capture ends with a block that
    /// [`CheckpointWriter::push`](crate::CheckpointWriter::push) answers with the error.
    pub fn capture_slice(&mut self, bytes: usize, out: &mut Vec<CapturedBlock>) -> bool {
        let Some(mut running) = self.captures.running.take() else { return false };
        running.reads.poll();

        let mut more = self.capture_some(&mut running, &mut bytes.max(1), out);
        if let Some(error) = self.failure() {
            self.captures.is_broken = true;
            running.reads.abandon();
            while more {
                more = self.capture_some(&mut running, &mut { BLOCK_BYTES }, &mut Vec::new());
            }
            out.push(CapturedBlock { content: CapturedContent::Failed(error) });
        }

        if more {
            self.captures.running = Some(running);
        }

        more
    }

    /// Abandons the capture, about `bytes` of it per call; returns whether there is more. The next capture will be a full one.
    pub fn abandon_capture(&mut self, bytes: usize) -> bool {
        self.captures.is_broken = true;
        if let Some(running) = &mut self.captures.running {
            running.reads.abandon();
        }
        self.capture_slice(bytes, &mut Vec::new())
    }

    fn capture_some(&mut self, running: &mut RecordCapture, left: &mut usize, out: &mut Vec<CapturedBlock>) -> bool {
        let of_point =
            |table, value_width, pieces| CapturedBlock { content: CapturedContent::Point { table, value_width, pieces } };
        for id in std::mem::take(&mut running.gone) {
            out.push(of_point(id, 0, CapturedPieces::Cleared));
        }

        while let Some(id) = running.point.front().copied() {
            running.dropped.extend(self.point.get_mut(&id).and_then(PointTable::take_former).map(|former| (id, former)));
            let open = &mut running.open;
            let dropped = running.dropped.iter_mut().find(|(dropped, _)| *dropped == id).map(|(_, table)| table);
            let Some(table) = dropped.or_else(|| self.point.get_mut(&id)) else {
                running.point.pop_front();
                continue;
            };

            let width = table.value_width();
            let more = table.capture_slice(left, &mut running.reads, |captured| match captured {
                // Precedes all other blocks of the table.
                Captured::Cleared => out.push(of_point(id, width, CapturedPieces::Cleared)),
                Captured::Removed(keys) => open.add(true, keys, id, width, out),
                Captured::Records(records) => open.add(false, records, id, width, out),
            });
            if more {
                return true;
            }

            open.close(id, width, out);
            running.point.pop_front();
            if let Some(at) = running.dropped.iter().position(|(dropped, _)| *dropped == id) {
                self.retired.push_back(running.dropped.swap_remove(at).1);
            }

            if *left == 0 {
                return true;
            }
        }

        let writer = &mut running.open_ordered;
        while let Some(capture) = running.ordered.front_mut() {
            let table = capture.table();
            let before = writer.len();
            let step = capture.step(&mut running.reads, |key, value| writer.push(table, SectionKind::Ordered, 0, 0, key, value));
            let mut cost = writer.len() - before;
            let content = match step {
                CaptureStep::Waiting => return true,
                CaptureStep::End => {
                    running.ordered.pop_front();
                    continue;
                }
                CaptureStep::KeptAll => Some(CapturedContent::KeptAll { table }),
                CaptureStep::Kept(first, last) => Some(CapturedContent::Kept { table, first, last }),
                CaptureStep::Changes(entries) => {
                    cost = entries.len();
                    Some(CapturedContent::OrderedLog { table, entries })
                }
                // No block has entries of two chunks: the next checkpoint may keep one and replace the other.
                CaptureStep::Block { ends_chunk } => {
                    let is_full = writer.len() >= BLOCK_BYTES || ends_chunk && writer.len() > 0;
                    is_full.then(|| CapturedContent::Ordered(writer.finish()))
                }
            };

            out.extend(content.map(|content| CapturedBlock { content }));
            *left = left.saturating_sub(cost.max(VISIT_COST_BYTES));
            if *left == 0 {
                return true;
            }
        }

        false
    }

    /// Called when a point table is dropped: keeps what the capture needs, and records the drop for the next one.
    pub(super) fn drop_for_captures(&mut self, id: TableId, mut table: PointTable) -> Option<PointTable> {
        self.captures.keep_former(id, &mut table);
        if self.captures.tracks() {
            self.captures.gone.push(id);
        }

        match &mut self.captures.running {
            // A table that was recreated after the cut isn't part of the capture.
            Some(running) if running.point.contains(&id) && running.dropped.iter().all(|(dropped, _)| *dropped != id) => {
                running.dropped.push((id, table));
                None
            }
            _ => Some(table),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::collections::HashSet;

    use super::*;
    use crate::device::{Device as _, DeviceOp, Done};
    use crate::{Checkpoints, ShardOptions, SimDevice};

    const STILL: TableId = TableId(1);
    const BUSY: TableId = TableId(2);
    const SORTED: TableId = TableId(3);

    fn put(shard: &mut Shard, table: TableId, keys: std::ops::Range<u64>, value: u8) {
        for key in keys {
            shard.point(table, 8).put(key.wrapping_mul(0x9E37_79B9_7F4A_7C15), &key.to_le_bytes(), &[value; 8]);
        }
    }

    /// Captures a shard into a checkpoint, compacting if needed, and returns the bytes captured.
    fn checkpoint(shard: &mut Shard, checkpoints: &mut Checkpoints<SimDevice>, version: u64) -> (CaptureKind, usize) {
        let kind = shard.begin_capture(version, version.checked_sub(1)).unwrap();
        let mut writer = checkpoints.begin(version, 16).unwrap();
        let mut blocks = Vec::new();
        writer.begin_all(kind);
        while shard.capture_slice(1 << 20, &mut blocks) {}

        for block in &blocks {
            writer.push(block).unwrap();
        }

        writer.compact().unwrap();
        writer.commit(shard.records(), b"").unwrap();
        (kind, blocks.iter().map(CapturedBlock::bytes).sum())
    }

    #[test]
    fn a_busy_table_makes_no_other_whole_and_files_stay_in_proportion() {
        let mut shard = Shard::new(ShardOptions { budget_bytes: usize::MAX });
        put(&mut shard, STILL, 0..200_000, 1);
        for key in 0..100_000_u64 {
            shard.ordered(SORTED).put(&key.to_be_bytes(), &[1; 16]);
        }

        let mut checkpoints = Checkpoints::open(SimDevice::new(1), 2).unwrap();
        let (kind, whole_bytes) = checkpoint(&mut shard, &mut checkpoints, 1);
        assert_eq!(kind, CaptureKind::Whole);

        for version in 2..40_u64 {
            // Each round rewrites the whole small table and one entry of the ordered one.
            put(&mut shard, BUSY, 0..20_000, version as u8);
            shard.ordered(SORTED).put(&(version * 7).to_be_bytes(), &[2; 16]);
            let (kind, bytes) = checkpoint(&mut shard, &mut checkpoints, version);
            assert_eq!(kind, CaptureKind::Changes, "version {version}");
            assert!(bytes < whole_bytes / 3, "version {version}: {bytes} of {whole_bytes} bytes");
        }

        let Done::Files(files) = checkpoints.device_mut().execute(DeviceOp::List).unwrap() else { panic!("files") };
        let bytes: u64 = files.iter().map(|(_, bytes)| bytes).sum();
        assert!(bytes < 5 * whole_bytes as u64, "{bytes} bytes of files for {whole_bytes}");

        let newest = checkpoints.newest().unwrap().unwrap();
        let mut restored = Shard::new(ShardOptions { budget_bytes: usize::MAX });
        assert_eq!(checkpoints.restore(&newest, &mut restored, 0..16, |_, _| true).unwrap(), 320_000);
        assert_eq!(restored.ordered(SORTED).get(&273_u64.to_be_bytes()), Some(&[2; 16][..]));

        let key = 19_999_u64;
        let record = restored.point(BUSY, 8).get(key.wrapping_mul(0x9E37_79B9_7F4A_7C15), &key.to_le_bytes()).map(<[u8]>::to_vec);
        assert_eq!(record.as_deref(), Some(&[39; 8][..]));
    }

    #[test]
    fn growing_state_is_written_once_and_changing_state_is_merged() {
        let directory = tempfile::tempdir().unwrap();
        let open = || Checkpoints::open(crate::open_checkpoint_device(directory.path(), true).unwrap(), 2).unwrap();
        let mut shard = Shard::new(ShardOptions { budget_bytes: usize::MAX });
        let mut checkpoints = open();
        let mut is_dense = |shard: &mut Shard, version: u64| {
            // Blocks of both sizes: read directly, and through the page cache.
            checkpoints.limit_buffers(if version.is_multiple_of(2) { 0 } else { usize::MAX });
            let kind = shard.begin_capture(version, version.checked_sub(1)).unwrap();
            let mut writer = checkpoints.begin(version, 16).unwrap();
            let mut blocks = Vec::new();
            writer.begin_all(kind);
            while shard.capture_slice(1 << 20, &mut blocks) {}
            for block in &blocks {
                writer.push(block).unwrap();
            }

            let is_dense = writer.is_dense(shard.state_bytes());
            writer.commit(shard.records(), b"").unwrap();
            is_dense
        };

        let hash = |key: u64| key.wrapping_mul(0x9E37_79B9_7F4A_7C15);
        let write = |shard: &mut Shard, keys: std::ops::Range<u64>, value: u8| {
            for key in keys {
                shard.point(BUSY, 200).put(hash(key), &key.to_le_bytes(), &[value; 200]);
            }
        };

        for version in 1..=4 {
            write(&mut shard, (version - 1) * 20_000..version * 20_000, 1);
            assert!(is_dense(&mut shard, version), "version {version}");
        }
        write(&mut shard, 0..60_000, 2);
        assert!(!is_dense(&mut shard, 5));

        drop(checkpoints);
        let mut restored = Shard::new(ShardOptions { budget_bytes: usize::MAX });
        let mut checkpoints = open();
        let newest = checkpoints.newest().unwrap().unwrap();
        assert_eq!(checkpoints.restore(&newest, &mut restored, 0..16, |_, _| true).unwrap(), 80_000);

        for key in 0..80_000_u64 {
            let value = [if key < 60_000 { 2 } else { 1 }; 200];
            assert_eq!(restored.point(BUSY, 200).get(hash(key), &key.to_le_bytes()), Some(&value[..]));
        }
    }

    #[test]
    fn a_table_that_is_most_of_the_shard_and_changed_all_over_makes_a_whole_capture() {
        let mut shard = Shard::new(ShardOptions { budget_bytes: usize::MAX });
        put(&mut shard, STILL, 0..1_000, 1);
        put(&mut shard, BUSY, 0..100_000, 1);
        let mut checkpoints = Checkpoints::open(SimDevice::new(1), 2).unwrap();
        checkpoint(&mut shard, &mut checkpoints, 1);
        put(&mut shard, BUSY, 0..100_000, 2);
        assert_eq!(checkpoint(&mut shard, &mut checkpoints, 2).0, CaptureKind::Whole);
    }

    #[test]
    fn memory_of_blocks_that_were_written_is_filled_again() {
        let mut shard = Shard::new(ShardOptions { budget_bytes: usize::MAX });
        for key in 0..40_000_u64 {
            shard.point(TableId(1), 8).put(key.wrapping_mul(0x9E37_79B9_7F4A_7C15), &key.to_le_bytes(), &[1; 8]);
        }
        assert_eq!(shard.begin_capture(1, None).unwrap(), CaptureKind::Whole);

        let mut locations = HashSet::new();
        let mut blocks = 0;
        let mut out = Vec::new();
        let mut more = true;

        while more {
            more = shard.capture_slice(4096, &mut out);
            for block in out.drain(..) {
                let CapturedContent::Point { pieces: CapturedPieces::Records(records), .. } = &block.content else {
                    panic!("there are records alone")
                };
                locations.insert(records.as_ptr());
                blocks += 1;
            }
        }

        assert!(blocks >= 40_000 * 32 / BLOCK_BYTES && locations.len() <= 3, "{blocks} blocks in {} places", locations.len());
    }
}
