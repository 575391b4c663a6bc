//! Pages of a shard's tables on a device: segment files, filled in batches, each durable as a whole.
//!
//! ```text
//! append(page) ─▶ gathering ─▶ [create segments] ─▶ [write pieces] ─▶ [sync each segment, sync directory] ─▶ durable, may be evicted
//! release(place) ─▶ live bytes of its segment − n ─▶ 0, and no manifest names it: file removed
//! ```
//! Batches are buffered and written in pieces of [`PIECE_BYTES`], so that a caller with little time can write one piece at a time
//! ([`PageStore::step_slice`]). A batch takes one data sync for each segment it touches, unless the pages are scratch. After a
//! failed write the store rejects further writes, as it is unknown what is durable.

mod frame;
mod journal;
mod part;
mod read_ahead;

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use hashbrown::{HashMap, HashSet};

use crate::device::{Completion, Device, DeviceError, DeviceOp, Done, FileName, Token};
use crate::memory::Account;
pub(crate) use frame::{FrameLabel, FrameLocation, frame_bytes, open_frame, segment_name, segment_number};
use frame::{SECTOR_BYTES, push_frame};
pub(crate) use journal::Journal;
pub(crate) use part::{PageChecksums, PartRead, UNIT_BYTES};
pub(crate) use read_ahead::{READ_AHEAD_FRAMES, ReadAhead};

/// How long a caller that needs a page waits for an unresponsive device.
pub(crate) const DEVICE_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of reads in flight.
pub(crate) const READS_MAX: usize = 256;
/// Reads of parts of pages start only below this number in flight: io_uring's queue must keep room for writes.
const PART_READS_MAX: usize = 96;
/// Longest piece of buffered pages, unless one page is longer: the size of io_uring's registered buffers.
const PIECE_BYTES: usize = 128 << 10;
/// The same for scratch pages. Long writes get large folios in the page cache, which are cheaper to fill, search and free.
const SCRATCH_PIECE_BYTES: usize = 1 << 20;
/// Bytes that one slice submits.
const SLICE_BYTES: usize = 64 << 10;

/// How a shard uses its device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoreOptions {
    /// Written into every page's trailer, so that pages of different shards can't be confused.
    pub shard: u32,
    /// A segment file that is this long or longer gets no more pages. At most 1 TiB.
    pub segment_bytes: u64,
    /// Pages are written, and made durable, in batches of about this size.
    pub batch_bytes: usize,
}

impl Default for StoreOptions {
    fn default() -> Self {
        Self { shard: 0, segment_bytes: 64 << 20, batch_bytes: 4 << 20 }
    }
}

/// An error of a shard's pages on a device.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum StoreError {
    /// A page is corrupt.
    #[error("{file}: the page at offset {offset} is damaged: {because}")]
    Damaged {
        /// The file.
        file: FileName,
        /// Where the page's frame begins.
        offset: u64,
        /// What is wrong.
        because: String,
    },
    /// The shard was written with larger pages than this layout has.
    #[error(
        "{file}: the page at offset {offset} exceeds the configured page size; open the shard with page_bits of \
             {page_bits} or more"
    )]
    PagesTooLong {
        /// The file.
        file: FileName,
        /// Where the page's frame begins.
        offset: u64,
        /// The minimum `page_bits` for this page.
        page_bits: u32,
    },
    /// The device failed.
    #[error(transparent)]
    Device(#[from] DeviceError),
    /// The budget of a shard with a device is too small for the pages it needs at once.
    #[error("a budget of {budget_bytes} B is too small for a shard on disk: at least {least_bytes} B are required")]
    BudgetTooSmall {
        /// The configured budget.
        budget_bytes: usize,
        /// The minimum budget.
        least_bytes: usize,
    },
    /// The directory is of another kind.
    #[error("{file}: the directory holds {holds}; use a different directory")]
    Foreign {
        /// A file that identifies the kind.
        file: FileName,
        /// What the directory holds.
        holds: &'static str,
    },
    /// A waiting operation will never have enough memory.
    #[error(transparent)]
    BudgetShortfall(#[from] crate::shard::BudgetShortfall),
    /// The device hasn't answered for a minute.
    #[error("the device has not responded for {seconds} s")]
    Silent {
        /// The time waited.
        seconds: u64,
    },
}

#[derive(Debug, Default)]
struct Segment {
    /// Its file, once a record was read from it.
    name: Option<FileName>,
    sectors: u32,
    live_sectors: u64,
    /// Manifests that reference pages in it.
    pins: u32,
    /// Reads of it that are in flight.
    reads: u32,
}

/// Pages that become durable together.
#[derive(Debug, Default)]
struct Batch {
    number: u64,
    /// Remaining steps, run in sequence; the operations of a step are submitted together. The first step is in progress and holds
    /// only its unsubmitted operations.
    steps: VecDeque<VecDeque<DeviceOp>>,
    on_their_way: HashSet<Token>,
    bytes: usize,
}

/// Buffered pages of one segment.
#[derive(Debug, Default)]
struct Gathered {
    /// Whether the file must be created.
    is_new: bool,
    /// File offset and bytes of each piece; the pieces are contiguous.
    pieces: Vec<(u64, Vec<u8>)>,
}

impl Batch {
    /// Submits operations of about `left` bytes and subtracts them from `left`; returns whether the step is complete.
    fn advance(&mut self, device: &mut dyn Device, left: &mut usize) -> bool {
        while let Some(step) = self.steps.front_mut() {
            while *left > 0
                && let Some(op) = step.pop_front()
            {
                if let DeviceOp::Write { data, .. } | DeviceOp::WriteSync { data, .. } = &op {
                    *left = left.saturating_sub(data.len());
                }
                self.on_their_way.insert(device.submit(op));
            }

            if !step.is_empty() || !self.on_their_way.is_empty() {
                return false;
            }

            self.steps.pop_front();
        }

        self.on_their_way.is_empty()
    }
}

/// Statistics of a shard's page store since it was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreCounts {
    /// Pages written.
    pub pages_written: u64,
    /// Bytes written, with trailers.
    pub bytes_written: u64,
    /// Batches made durable.
    pub batches: u64,
    /// Reads of a page, or of a part of one.
    pub pages_read: u64,
    /// Pages read while the caller waited.
    pub pages_waited_for: u64,
    /// Segment files removed.
    pub segments_removed: u64,
    /// Pages that compaction has emptied.
    pub pages_compacted: u64,
    /// Compacted pages that had to be read from the device.
    pub pages_compacted_from_device: u64,
    /// Records and tombstones that compaction has copied to newer pages.
    pub records_compacted: u64,
}

/// The place on the device that a page or a block was written to.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StoredFrame {
    pub(crate) location: FrameLocation,
    pub(crate) number: u64,
    /// It is durable once this batch is.
    pub(crate) batch: u64,
}

/// A read in flight.
#[derive(Debug)]
enum Reading {
    Frame(FrameLocation, FrameLabel),
    Part(PartRead),
}

impl Reading {
    fn location(&self) -> &FrameLocation {
        match self {
            Self::Frame(location, _) => location,
            Self::Part(part) => &part.location,
        }
    }

    fn bytes(&self) -> usize {
        match self {
            Self::Frame(location, _) => location.bytes(),
            Self::Part(part) => part.range.len(),
        }
    }

    fn open(&self, bytes: Vec<u8>) -> Result<Vec<u8>, String> {
        match self {
            Self::Frame(location, label) => open_frame(bytes, label, location),
            Self::Part(part) => part.open(bytes),
        }
    }
}

/// Identifies a requested read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct ReadTicket(Token);

#[derive(Debug)]
pub(crate) struct PageStore {
    device: Box<dyn Device + Send>,
    options: StoreOptions,
    /// Pages needn't survive a crash, so they count as durable once they are written.
    is_scratch: bool,
    segments: BTreeMap<u32, Segment>,
    next_segment: u32,
    /// The segment that is being filled.
    tail: Option<u32>,
    /// The next batch, by segment.
    gathered: BTreeMap<u32, Gathered>,
    gathered_bytes: usize,
    /// The number of the batch being filled.
    batch_number: u64,
    writing: Option<Batch>,
    /// Steps of a manifest, independent of pages.
    side: Option<Batch>,
    durable_batch: u64,
    reads: HashMap<Token, Reading>,
    reading_bytes: usize,
    /// Reads in flight that nobody waits for any more.
    forgotten: HashSet<Token>,
    arrived: HashMap<Token, Result<Vec<u8>, StoreError>>,
    removals: HashSet<Token>,
    failed: Option<StoreError>,
    counts: StoreCounts,
    account: Account,
    arrived_bytes: usize,
}

/// The page store of a shard's tables. Locked only to use the device.
#[derive(Clone, Debug)]
pub(crate) struct StoreHandle(Arc<Mutex<PageStore>>);

impl StoreHandle {
    pub(crate) fn new(store: PageStore) -> Self {
        Self(Arc::new(Mutex::new(store)))
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, PageStore> {
        // A panic elsewhere leaves a consistent store: only completions change its state.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl PageStore {
    /// Opens a device for pages. Removes old segments that `keep` doesn't list, unless `keep_unnamed`.
    pub(crate) fn open(
        mut device: Box<dyn Device + Send>,
        options: StoreOptions,
        account: Account,
        keep: &BTreeMap<u32, u32>,
        keep_unnamed: bool,
    ) -> Result<Self, StoreError> {
        let mut next_segment = keep.keys().next_back().map_or(0, |last| last + 1);
        if let Done::Files(files) = device.execute(DeviceOp::List)? {
            for (file, _) in files {
                let Some(number) = segment_number(&file) else { continue };
                next_segment = next_segment.max(number.saturating_add(1));
                if !keep_unnamed && !keep.contains_key(&number) {
                    device.execute(DeviceOp::Remove { file })?;
                }
            }
        }

        let segments =
            keep.iter().map(|(number, sectors)| (*number, Segment { sectors: *sectors, ..Segment::default() })).collect();

        Ok(Self {
            device,
            options,
            is_scratch: false,
            segments,
            next_segment,
            tail: None,
            gathered: BTreeMap::new(),
            gathered_bytes: 0,
            batch_number: 1,
            writing: None,
            side: None,
            durable_batch: 0,
            reads: HashMap::new(),
            reading_bytes: 0,
            forgotten: HashSet::new(),
            arrived: HashMap::new(),
            removals: HashSet::new(),
            failed: None,
            counts: StoreCounts::default(),
            account,
            arrived_bytes: 0,
        })
    }

    /// Turns syncs off. A write that the disk loses later is noticed by its checksum.
    pub(crate) fn into_scratch(self) -> Self {
        Self { is_scratch: true, ..self }
    }

    pub(crate) fn options(&self) -> &StoreOptions {
        &self.options
    }

    pub(crate) fn counts(&self) -> StoreCounts {
        self.counts
    }

    /// The statistics, to count compaction.
    pub(crate) fn counts_mut(&mut self) -> &mut StoreCounts {
        &mut self.counts
    }

    /// The error that made the store unusable, if any.
    pub(crate) fn failed(&self) -> Option<&StoreError> {
        self.failed.as_ref()
    }

    pub(crate) fn fail(&mut self, error: StoreError) {
        self.failed.get_or_insert(error);
    }

    fn settle(&mut self) {
        let writing = self.writing.as_ref().map_or(0, |b| b.bytes);
        self.account.settle(self.gathered_bytes + writing + self.reading_bytes + self.arrived_bytes);
    }

    /// The memory of the whole shard.
    pub(crate) fn shard_bytes(&self) -> usize {
        self.account.shard_used_bytes()
    }

    /// Bytes on the device that are in use.
    pub(crate) fn live_bytes(&self) -> u64 {
        self.segments.values().map(|segment| segment.live_sectors * SECTOR_BYTES as u64).sum()
    }

    /// Bytes that are buffered or being written.
    pub(crate) fn unwritten_bytes(&self) -> usize {
        self.gathered_bytes + self.writing.as_ref().map_or(0, |b| b.bytes)
    }

    // === writing pages

    /// Adds a page to the current batch; returns its location and the batch number.
    pub(crate) fn append(&mut self, table: crate::shard::TableId, page_number: u64, page: &[u8]) -> (FrameLocation, u64) {
        let sectors_max = (self.options.segment_bytes / SECTOR_BYTES as u64).min(u64::from(u32::MAX / 2)) as u32;
        let tail = match self.tail {
            Some(tail) if self.segments.get(&tail).is_some_and(|s| s.sectors < sectors_max) => tail,
            _ => {
                let tail = self.next_segment;
                self.next_segment += 1;
                self.segments.insert(tail, Segment::default());
                self.gathered.insert(tail, Gathered { is_new: true, ..Gathered::default() });
                self.tail = Some(tail);
                tail
            }
        };

        let segment = self.segments.entry(tail).or_default();
        let sector = segment.sectors;
        let needed = frame_bytes(page.len());
        let piece_bytes =
            if self.is_scratch { (self.options.batch_bytes / 4).clamp(PIECE_BYTES, SCRATCH_PIECE_BYTES) } else { PIECE_BYTES };
        let pieces = &mut self.gathered.entry(tail).or_default().pieces;
        if pieces.last().is_none_or(|(_, bytes)| bytes.len() + needed > piece_bytes) {
            // Reserved at its final length, so that it isn't copied while it grows.
            let is_alone = 2 * needed > piece_bytes;
            let room = if is_alone { needed } else { piece_bytes.min(self.options.batch_bytes).max(needed) };
            pieces.push((u64::from(sector) * SECTOR_BYTES as u64, Vec::with_capacity(room)));
        }

        let Some((_, bytes)) = pieces.last_mut() else { unreachable!("there is one: the last that was pushed") };
        let before = bytes.len();
        let label = FrameLabel { shard: self.options.shard, table, page: page_number };
        let location = push_frame(bytes, &label, page, tail, sector);
        let added = bytes.len() - before;

        segment.sectors += location.sectors;
        segment.live_sectors += u64::from(location.sectors);
        self.gathered_bytes += added;
        self.counts.pages_written += 1;
        self.counts.bytes_written += added as u64;
        self.settle();
        (location, self.batch_number)
    }

    /// All batches up to this number are durable.
    pub(crate) fn durable_batch(&self) -> u64 {
        self.durable_batch
    }

    /// Releases a page that the tables no longer need.
    pub(crate) fn release(&mut self, location: &FrameLocation) {
        if let Some(segment) = self.segments.get_mut(&location.segment) {
            segment.live_sectors = segment.live_sectors.saturating_sub(u64::from(location.sectors));
        }
    }

    /// Counts a page that recovery has found as live.
    pub(crate) fn adopt(&mut self, location: &FrameLocation) {
        let segment = self.segments.entry(location.segment).or_default();
        segment.live_sectors += u64::from(location.sectors);
        segment.sectors = segment.sectors.max(location.sector + location.sectors);
    }

    /// Pins segments that a manifest references.
    pub(crate) fn pin(&mut self, segments: &[u32]) {
        for number in segments {
            self.segments.entry(*number).or_default().pins += 1;
        }
    }

    /// Unpins the segments of a manifest that was durably removed.
    pub(crate) fn unpin(&mut self, segments: &[u32]) {
        for number in segments {
            if let Some(segment) = self.segments.get_mut(number) {
                segment.pins = segment.pins.saturating_sub(1);
            }
        }
    }

    /// Starts writing the buffered batch, if no other is being written and it is full (or `all`).
    fn begin_batch(&mut self, all: bool) {
        if self.writing.is_some() || self.gathered.is_empty() || !(all || self.gathered_bytes >= self.options.batch_bytes) {
            return;
        }

        let mut creates = VecDeque::new();
        let mut writes = VecDeque::new();
        let mut syncs = VecDeque::new();
        for (number, Gathered { is_new, mut pieces }) in std::mem::take(&mut self.gathered) {
            let file = segment_name(number);
            if is_new {
                creates.push_back(DeviceOp::Create { file: file.clone() });
            }

            if !self.is_scratch
                && pieces.len() == 1
                && let Some((offset, data)) = pieces.pop()
            {
                writes.push_back(DeviceOp::WriteSync { file, offset, data });
            } else if !pieces.is_empty() {
                writes.extend(pieces.into_iter().map(|(offset, data)| DeviceOp::Write { file: file.clone(), offset, data }));
                syncs.extend((!self.is_scratch).then_some(DeviceOp::Sync { file }));
            }
        }

        if !creates.is_empty() && !self.is_scratch {
            if syncs.is_empty() { &mut writes } else { &mut syncs }.push_back(DeviceOp::SyncDir);
        }

        let steps = [creates, writes, syncs].into_iter().filter(|s| !s.is_empty()).collect();
        self.writing = Some(Batch {
            number: self.batch_number,
            steps,
            on_their_way: HashSet::new(),
            bytes: std::mem::take(&mut self.gathered_bytes),
        });

        self.batch_number += 1;
    }

    /// Continues writing the current batch.
    fn advance_batch(&mut self, left: &mut usize) {
        if let Some(batch) = &mut self.writing
            && batch.advance(&mut *self.device, left)
        {
            self.durable_batch = batch.number;
            self.counts.batches += 1;
            self.writing = None;
        }
    }

    /// Begins the steps of a manifest, to be done one after the other.
    pub(crate) fn begin_manifest_write(&mut self, steps: Vec<Vec<DeviceOp>>) {
        debug_assert!(self.side.is_none());
        let steps = steps.into_iter().filter(|s| !s.is_empty()).map(VecDeque::from).collect();
        self.side = Some(Batch { steps, ..Batch::default() });
        self.advance_manifest_write();
    }

    /// Whether the manifest's steps are complete and durable.
    pub(crate) fn is_manifest_write_done(&self) -> bool {
        self.side.is_none() && self.failed.is_none()
    }

    /// Continues the manifest's steps.
    fn advance_manifest_write(&mut self) {
        let mut left = usize::MAX;
        if let Some(side) = &mut self.side
            && side.advance(&mut *self.device, &mut left)
        {
            self.side = None;
        }
    }

    /// The number of the newest non-empty batch.
    pub(crate) fn last_batch(&self) -> u64 {
        if self.gathered.is_empty() { self.batch_number - 1 } else { self.batch_number }
    }

    /// Records the failure of a page with a valid checksum but invalid content.
    pub(crate) fn fail_page(&mut self, location: &FrameLocation, because: &str) {
        self.fail(damaged(location, because.to_owned()));
    }

    /// Processes completions and submits more; never blocks. `all`: also starts a batch that isn't full.
    pub(crate) fn step(&mut self, all: bool) -> Result<(), StoreError> {
        self.step_bounded(all, if all { usize::MAX } else { SLICE_BYTES }).map(|_| ())
    }

    /// Like [`step`](Self::step) with `all`, but submits one piece of a batch at most; returns whether it submitted any.
    pub(crate) fn step_slice(&mut self) -> Result<bool, StoreError> {
        self.step_bounded(true, SLICE_BYTES)
    }

    fn step_bounded(&mut self, all: bool, limit_bytes: usize) -> Result<bool, StoreError> {
        let mut left = limit_bytes;
        let mut done = Vec::new();
        self.device.poll(&mut done);

        for Completion { token, result } in done {
            if let Some(reading) = self.reads.remove(&token) {
                let location = *reading.location();
                self.reading_bytes -= reading.bytes();
                if let Some(segment) = self.segments.get_mut(&location.segment) {
                    segment.reads = segment.reads.saturating_sub(1);
                }

                if self.forgotten.remove(&token) {
                    continue;
                }

                let page = match result {
                    Ok(Done::Data(bytes)) => reading.open(bytes).map_err(|because| damaged(&location, because)),
                    Ok(_) => Err(damaged(&location, "read failed".to_owned())),
                    Err(e) => Err(e.into()),
                };
                self.arrived_bytes += page.as_ref().map_or(0, Vec::len);
                self.arrived.insert(token, page);
            } else if self.removals.remove(&token) {
                // A leftover segment only costs space, and is removed at the next start.
                self.counts.segments_removed += u64::from(result.is_ok());
            } else if let Some(batch) = &mut self.writing
                && batch.on_their_way.remove(&token)
                && let Err(e) = result
            {
                self.failed.get_or_insert(e.into());
            } else if let Some(side) = &mut self.side
                && side.on_their_way.remove(&token)
                && let Err(e) = result
            {
                self.failed.get_or_insert(e.into());
            }
        }

        if self.failed.is_none() {
            self.advance_batch(&mut left);
            self.advance_manifest_write();
            if self.writing.is_none() {
                self.begin_batch(all);
                self.advance_batch(&mut left);
            }
            self.remove_dead();
        }

        self.settle();
        self.failed.clone().map_or(Ok(left < limit_bytes), Err)
    }

    fn remove_dead(&mut self) {
        let dead = |number: &u32, s: &Segment| s.live_sectors == 0 && s.pins == 0 && s.reads == 0 && self.tail != Some(*number);
        let writes = self.writing.is_some();
        let gone: Vec<u32> = self
            .segments
            .iter()
            .filter(|(number, segment)| dead(number, segment) && !writes && !self.gathered.contains_key(*number))
            .map(|(number, _)| *number)
            .collect();

        for number in gone {
            self.segments.remove(&number);
            self.removals.insert(self.device.submit(DeviceOp::Remove { file: segment_name(number) }));
        }
    }

    /// Segments of which less than half is live, if their total waste is significant; ascending.
    pub(crate) fn wasteful_segments(&self) -> Vec<u32> {
        let of_use = self.segments.iter().filter(|(number, s)| s.live_sectors > 0 && self.tail != Some(**number));
        let slack = (4 * self.options.segment_bytes) / SECTOR_BYTES as u64;
        let mut all = 0;
        let mut live = 0;
        let mut wasteful = Vec::new();
        for (number, segment) in of_use {
            all += u64::from(segment.sectors);
            live += segment.live_sectors;
            if 2 * segment.live_sectors < u64::from(segment.sectors) {
                wasteful.push(*number);
            }
        }

        if all > 2 * live + slack { wasteful } else { Vec::new() }
    }

    /// Blocks until the device has completed something, or for this long.
    pub(crate) fn wait(&mut self, timeout: Duration) {
        self.device.wait(timeout);
    }

    /// Whether anything is in flight.
    pub(crate) fn is_busy(&self) -> bool {
        self.writing.is_some() || self.side.is_some() || !self.reads.is_empty() || !self.removals.is_empty()
    }

    /// Fails the store if the caller has been waiting for the device for too long.
    pub(crate) fn check_device_timeout(&mut self, since: Instant) -> Result<(), StoreError> {
        if since.elapsed() > DEVICE_TIMEOUT {
            let error = StoreError::Silent { seconds: DEVICE_TIMEOUT.as_secs() };
            self.fail(error.clone());
            return Err(error);
        }
        Ok(())
    }

    // === reading pages

    /// Begins to read a page; `None` when too many reads are in flight.
    pub(crate) fn start_read(&mut self, table: crate::shard::TableId, page: u64, location: FrameLocation) -> Option<ReadTicket> {
        if self.reads.len() >= READS_MAX {
            return None;
        }
        Some(self.submit_read(table, page, location))
    }

    fn submit_read(&mut self, table: crate::shard::TableId, page: u64, location: FrameLocation) -> ReadTicket {
        let file = segment_name(location.segment);
        let token = self.device.submit(DeviceOp::Read { file, offset: location.offset(), len: location.bytes() });
        self.note_read(token, Reading::Frame(location, FrameLabel { shard: self.options.shard, table, page }));
        self.settle();
        ReadTicket(token)
    }

    fn note_read(&mut self, token: Token, reading: Reading) {
        if let Some(segment) = self.segments.get_mut(&reading.location().segment) {
            segment.reads += 1;
        }
        self.reading_bytes += reading.bytes();
        self.reads.insert(token, reading);
        self.counts.pages_read += 1;
    }

    /// Reads a part of a page into `bytes`, if that needs no waiting. Errors are left to the ordinary read that follows.
    pub(crate) fn read_cached(&mut self, part: &PartRead, bytes: &mut Vec<u8>) -> bool {
        let Some(segment) = self.segments.get_mut(&part.location.segment) else { return false };
        let file = segment.name.get_or_insert_with(|| segment_name(part.location.segment));
        bytes.resize(part.range.len(), 0);
        let is_read =
            self.device.read_cached(file, part.location.offset() + part.range.start as u64, bytes) && part.is_intact(bytes);
        self.counts.pages_read += u64::from(is_read);
        is_read
    }

    /// How many parts of pages may be requested now.
    pub(crate) fn free_part_reads(&self) -> usize {
        PART_READS_MAX.saturating_sub(self.reads.len())
    }

    /// Begins to read parts of pages, in one submission; returns a ticket for each.
    pub(crate) fn start_part_reads(&mut self, parts: Vec<PartRead>) -> Vec<ReadTicket> {
        let mut ops = Vec::with_capacity(parts.len());
        for of_segment in parts.chunk_by(|a, b| a.location.segment == b.location.segment) {
            let file = segment_name(of_segment[0].location.segment);
            ops.extend(of_segment.iter().map(|part| {
                let offset = part.location.offset() + part.range.start as u64;
                DeviceOp::Read { file: file.clone(), offset, len: part.range.len() }
            }));
        }

        let tokens = self.device.submit_all(ops);
        for (token, part) in tokens.iter().zip(parts) {
            self.note_read(*token, Reading::Part(part));
        }
        self.settle();
        tokens.into_iter().map(ReadTicket).collect()
    }

    /// Drops the result of a read, now or when it arrives.
    pub(crate) fn forget_read(&mut self, ticket: ReadTicket) {
        if self.take_read(ticket).is_none() && self.reads.contains_key(&ticket.0) {
            self.forgotten.insert(ticket.0);
        }
    }

    /// The page of a read, once it has arrived.
    pub(crate) fn take_read(&mut self, ticket: ReadTicket) -> Option<Result<Vec<u8>, StoreError>> {
        let page = self.arrived.remove(&ticket.0)?;
        self.arrived_bytes -= page.as_ref().map_or(0, Vec::len);
        self.settle();
        Some(page)
    }

    /// Reads a page and waits for it.
    pub(crate) fn read_now(
        &mut self,
        table: crate::shard::TableId,
        page: u64,
        location: FrameLocation,
    ) -> Result<Vec<u8>, StoreError> {
        if let Some(error) = &self.failed {
            return Err(error.clone());
        }

        let ticket = self.submit_read(table, page, location);
        self.counts.pages_waited_for += 1;

        let since = Instant::now();
        loop {
            // A failed write elsewhere doesn't prevent reading this page.
            let _ = self.step(false);
            if let Some(page) = self.take_read(ticket) {
                return page;
            }
            self.check_device_timeout(since)?;
            self.device.wait(Duration::from_millis(10));
        }
    }
}

fn damaged(location: &FrameLocation, because: String) -> StoreError {
    StoreError::Damaged { file: segment_name(location.segment), offset: location.offset(), because }
}
