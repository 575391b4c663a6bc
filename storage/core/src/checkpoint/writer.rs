//! Writing a checkpoint: blocks from a capture, then the manifest.

use std::time::Duration;

use hashbrown::{HashMap, HashSet};

use super::format::{BlockLocation, DataFile, ManifestBody, data_name, first_entry, manifest_name, push_block, temporary_name};
use super::image::{Image, Part};
use super::restore::Restore;
use super::sections::OpenSections;
use super::{BlockKey, Checkpoint, CheckpointError, Checkpoints, FirstEntry, NOTE_BYTES_MAX, damaged};
use crate::bugs::{self, Bug};
use crate::device::{Completion, Device, DeviceError, DeviceOp};
use crate::raw::SYSTEM_PAGE_BYTES;
use crate::shard::{BLOCK_BYTES, CaptureKind, CapturedBlock, CapturedContent, Shard, ShardOptions, TableId};

/// Data is written in pieces of about this size.
const WRITE_BYTES: usize = 1 << 20;
/// Maximum number of writes in flight at once.
const WRITES_MAX: usize = 8;
/// Blocks that are smaller on average make manifests long and restores slow, so they are merged even if all their records are live.
const DENSE_BLOCK_BYTES_MIN: u64 = 2 << 10;
/// The minimum read budget of [`CheckpointWriter::compact`], and its budget as a multiple of the captured bytes.
const COMPACTED_BYTES_MIN: u64 = 32 << 20;
const COMPACTION_FACTOR: u64 = 4;
/// Blocks of ordered tables that are moved together.
const MOVE_BATCH_BLOCKS: usize = 32;

/// A checkpoint that is being written. It takes effect once [`commit`](Self::commit) has succeeded; the file of a dropped writer
/// is removed at the next start.
#[derive(Debug)]
pub struct CheckpointWriter<'c, D: Device> {
    of: &'c mut Checkpoints<D>,
    version: u64,
    vnode_count: u32,
    /// The previous checkpoint's manifest, read at the beginning.
    base: Option<ManifestBody>,
    kinds: HashMap<Part, CaptureKind>,
    /// Ranges of ordered tables whose old blocks of the base stay valid: table, first and last key.
    kept: Vec<(TableId, Vec<u8>, Vec<u8>)>,
    /// Ordered tables whose old blocks all stay valid.
    kept_tables: HashSet<TableId>,
    /// Blocks of the previous checkpoint that stay valid, known once all blocks were pushed.
    retained: Option<Vec<BlockLocation>>,
    open: OpenSections,
    out: DataOut,
}

/// The blocks of one part: a full copy, and later changes to it.
#[derive(Clone, Copy, Debug)]
struct Layers {
    first: u64,
    whole_bytes: u64,
    change_bytes: u64,
}

impl Layers {
    fn of(blocks: &[BlockLocation]) -> HashMap<Part, Self> {
        let mut layers: HashMap<Part, Self> = HashMap::new();
        for block in blocks {
            let layer = layers.entry(block.part).or_insert(Self { first: block.file, whole_bytes: 0, change_bytes: 0 });
            // Blocks of ordered tables that were moved keep their position in the list.
            layer.first = layer.first.min(block.file);
            let bytes = if block.file == layer.first { &mut layer.whole_bytes } else { &mut layer.change_bytes };
            *bytes += u64::from(block.bytes);
        }

        layers
    }

    /// Whether the changes exceed half the size of the full copy. Ordered tables limit their log themselves.
    fn has_large_delta(&self, part: Part) -> bool {
        part != Part::Ordered && self.change_bytes > self.whole_bytes / 2
    }
}

/// Whether `blocks` use only a small share of `data_bytes`.
fn is_sparse(blocks: &[BlockLocation], data_bytes: u64) -> bool {
    let used: u64 = blocks.iter().map(|block| u64::from(block.bytes)).sum();
    data_bytes > 2 * used + WRITE_BYTES as u64
}

/// The data file of a checkpoint that is being written.
#[derive(Debug)]
struct DataOut {
    version: u64,
    blocks: Vec<BlockLocation>,
    /// The first entry of each block of ordered tables.
    first_entries: Vec<(BlockKey, FirstEntry)>,
    is_created: bool,
    written_bytes: u64,
    piece: Vec<u8>,
    on_their_way: usize,
    writes_max: usize,
}

impl<D: Device> Checkpoints<D> {
    /// Begins checkpoint `version`, with the same number of vnodes as earlier ones.
    pub fn begin(&mut self, version: u64, vnode_count: u32) -> Result<CheckpointWriter<'_, D>, CheckpointError> {
        if let Some(because) = &self.poisoned {
            return Err(CheckpointError::Poisoned { because: because.clone() });
        }
        if let Some(newest) = self.versions.last().copied().filter(|newest| *newest >= version) {
            return Err(CheckpointError::NotNewer { version, newest });
        }

        // Changes can only be relative to a manifest that can be read.
        let base = self.newest_body().filter(|body| body.vnode_count == vnode_count);
        let open = OpenSections::within(self.buffer_bytes / 4 * 3, vnode_count);
        let writes_max = (self.buffer_bytes / 4 / WRITE_BYTES).clamp(2, WRITES_MAX);

        Ok(CheckpointWriter {
            of: self,
            version,
            vnode_count,
            base,
            kinds: HashMap::new(),
            kept: Vec::new(),
            kept_tables: HashSet::new(),
            retained: None,
            open,
            out: DataOut {
                version,
                blocks: Vec::new(),
                first_entries: Vec::new(),
                is_created: false,
                written_bytes: 0,
                piece: Vec::new(),
                on_their_way: 0,
                writes_max,
            },
        })
    }

    /// The version that changes may be relative to: the newest checkpoint, if it can be read and has the same vnode count.
    pub fn base(&mut self, vnode_count: u32) -> Option<u64> {
        self.newest_body().filter(|body| body.vnode_count == vnode_count).map(|body| body.version)
    }

    /// Parts that the next checkpoint should write in full: those whose changes exceed half the size of the full copy, and those
    /// that keep an old, mostly unused data file alive.
    pub fn parts_to_rewrite(&mut self) -> HashSet<Part> {
        let Some(body) = self.newest_body() else { return HashSet::new() };
        let is_sparse = is_sparse(&body.blocks, body.data_bytes());
        let oldest = body.files.first().map_or(0, |f| f.version);
        let layers = Layers::of(&body.blocks).into_iter();
        layers.filter(|(part, of)| of.has_large_delta(*part) || is_sparse && of.first == oldest).map(|(part, _)| part).collect()
    }

    /// Reads the first entries of blocks of ordered tables that an earlier process wrote.
    fn learn_first_entries(&mut self, locations: &[BlockLocation]) -> Result<(), CheckpointError> {
        let is_unknown = |location: &&BlockLocation| !self.first_entries.contains_key(&(location.file, location.offset));
        let unknown: Vec<BlockLocation> = locations.iter().filter(is_unknown).copied().collect();
        let mut found = Vec::with_capacity(unknown.len());
        self.read_blocks(&unknown, |location, payload| {
            let (table, key) = first_entry(payload).ok_or_else(|| damaged(location, "has invalid records"))?;
            found.push(((location.file, location.offset), (table, key.into())));
            Ok(())
        })?;

        self.first_entries.extend(found);
        Ok(())
    }

    /// Remembers the first entries of the blocks of ordered tables that the new checkpoint references, and forgets others.
    fn know_first_entries(&mut self, new: Vec<(BlockKey, FirstEntry)>, body: &ManifestBody) {
        self.first_entries.extend(new);
        if !self.first_entries.is_empty() {
            let named: HashSet<(u64, u64)> = body.blocks.iter().map(|block| (block.file, block.offset)).collect();
            self.first_entries.retain(|location, _| named.contains(location));
        }
    }

    fn newest_body(&mut self) -> Option<ManifestBody> {
        if self.newest.is_none() {
            self.newest = self.newest().ok().flatten().map(|c| c.body);
        }
        self.newest.clone()
    }
}

impl<D: Device> CheckpointWriter<'_, D> {
    /// Declares whether a part's blocks will be a full copy, or changes to the previous checkpoint. Must be called for every part,
    /// also for those without blocks.
    pub fn begin_part(&mut self, part: Part, kind: CaptureKind) {
        assert!(kind == CaptureKind::Whole || self.base.is_some(), "an incremental checkpoint needs a base checkpoint");
        self.kinds.insert(part, kind);
    }

    /// The same for all parts of a shard's capture. Ordered tables record this in their blocks.
    pub fn begin_all(&mut self, kind: CaptureKind) {
        for vnode in 0..self.vnode_count {
            self.begin_part(Part::Vnode(vnode), kind);
        }
        self.begin_part(Part::Ordered, CaptureKind::Whole);
    }

    /// Adds a block; blocks of a shard come in the order of their capture. Records are sorted by vnode, which takes up to 64 KiB
    /// of memory per vnode. May wait for the device.
    pub fn push(&mut self, block: &CapturedBlock) -> Result<(), CheckpointError> {
        match &block.content {
            CapturedContent::Kept { table, first, last } => self.kept.push((*table, first.clone(), last.clone())),
            CapturedContent::KeptAll { table } => drop(self.kept_tables.insert(*table)),
            CapturedContent::Failed(error) => {
                self.of.poisoned = Some(error.to_string());
                return Err(error.clone().into());
            }
            _ => {}
        }

        assert!(self.base.is_some() || !self.keeps_ordered(), "data that is carried over needs a base checkpoint");
        let out = &mut self.out;
        let device = &mut self.of.device;
        let kinds = &self.kinds;
        let result = self.open.add(block, self.vnode_count, |part, payload| out.push(device, kinds, part, payload));
        self.poison(result)
    }

    /// Whether any blocks of ordered tables in the previous checkpoint stay valid.
    fn keeps_ordered(&self) -> bool {
        !self.kept.is_empty() || !self.kept_tables.is_empty()
    }

    /// Whether the checkpoint's files take little more than `state_bytes`, the [size](Shard::state_bytes) of the captured shard.
    /// Its changes then are mostly new records, and [`compact`](Self::compact) would rewrite them for nothing. Call it after the
    /// last block.
    #[must_use]
    pub fn is_dense(&self, state_bytes: usize) -> bool {
        let (base_bytes, base_blocks) = self.base.as_ref().map_or((0, 0), |base| (base.data_bytes(), base.blocks.len()));
        let bytes = base_bytes + self.out.written_bytes;
        let blocks = (base_blocks + self.out.blocks.len()) as u64;
        bytes <= state_bytes as u64 / 4 * 5 && bytes >= blocks * DENSE_BLOCK_BYTES_MIN
    }

    /// Merges parts whose changes exceed half the size of the full copy, and moves live blocks out of data files that are mostly
    /// unused, so that checkpoints stay in proportion to the state. Reads these parts from the files and rewrites them in full,
    /// worst first, and not much more than was captured. Takes memory for one vnode's records.
    ///
    /// Call it after the last block and before [`commit`](Self::commit). When a block can't be read, the old files stay in use;
    /// the next capture should then be a full one.
    pub fn compact(&mut self) -> Result<(), CheckpointError> {
        self.finish_blocks()?;
        let Some(retained) = self.retained.clone().filter(|retained| !retained.is_empty()) else { return Ok(()) };

        let mut left = COMPACTED_BYTES_MIN.max(COMPACTION_FACTOR * self.out.written_bytes);
        let all: Vec<BlockLocation> = retained.iter().chain(&self.out.blocks).copied().collect();
        let files: HashSet<u64> = retained.iter().map(|block| block.file).collect();
        let of_base = self.base.iter().flat_map(|base| &base.files).filter(|file| files.contains(&file.version));
        let data_bytes = of_base.map(|file| file.bytes).sum::<u64>() + self.out.written_bytes;
        let oldest = files.iter().min().copied().filter(|_| is_sparse(&all, data_bytes));
        let mut parts: Vec<(Part, Layers)> = Layers::of(&all)
            .into_iter()
            .filter(|(part, of)| *part != Part::Ordered && (of.has_large_delta(*part) || Some(of.first) == oldest))
            .collect();

        // The ones with most changes first; ties in a fixed order, so that equal calls write equal files.
        parts.sort_unstable_by_key(|(part, of)| (std::cmp::Reverse(1000 * of.change_bytes / of.whole_bytes.max(1)), *part));
        for (part, of) in parts {
            if left == 0 {
                break;
            }
            left = left.saturating_sub(of.whole_bytes + of.change_bytes);
            let locations: Vec<BlockLocation> = all.iter().filter(|block| block.part == part).copied().collect();
            self.merge_blocks(part, &locations)?;
        }

        let moved: Vec<BlockLocation> =
            retained.iter().filter(|b| b.part == Part::Ordered && Some(b.file) == oldest).copied().collect();
        let mut copies = HashMap::new();
        let result = moved.chunks(MOVE_BATCH_BLOCKS).try_for_each(|locations| {
            if left > 0 {
                left = left.saturating_sub(locations.iter().map(|block| u64::from(block.bytes)).sum());
                copies.extend(locations.iter().map(|block| (block.file, block.offset)).zip(self.copy_blocks(locations)?));
            }
            Ok(())
        });

        // A copy takes the position of its original, as the order of the log matters.
        for block in self.retained.iter_mut().flatten() {
            *block = copies.remove(&(block.file, block.offset)).unwrap_or(*block);
        }

        result
    }

    /// Merges these blocks of a vnode and writes the result.
    fn merge_blocks(&mut self, part: Part, locations: &[BlockLocation]) -> Result<(), CheckpointError> {
        self.await_writes()?;
        let mut shard = Shard::new(ShardOptions { budget_bytes: usize::MAX });
        let mut restore = Restore::new(self.vnode_count, |_: TableId, _: &[u8]| true);
        self.of.restore_part(locations, &mut shard, &mut restore)?;

        let image = Image::of(&shard, self.vnode_count);
        drop(shard);
        self.kinds.insert(part, CaptureKind::Whole);
        if let Some(retained) = &mut self.retained {
            retained.retain(|block| block.part != part);
        }
        self.out.blocks.retain(|block| block.part != part);
        image.blocks.iter().try_for_each(|block| self.push_payload(block.part, &block.payload))
    }

    /// Copies blocks of ordered tables into this checkpoint's data file. Returns the copies, which the caller has to list.
    fn copy_blocks(&mut self, locations: &[BlockLocation]) -> Result<Vec<BlockLocation>, CheckpointError> {
        self.await_writes()?;
        let mut payloads = Vec::with_capacity(locations.len());
        self.of.read_blocks(locations, |_, payload| {
            payloads.push(payload.to_vec());
            Ok(())
        })?;

        let first = self.out.blocks.len();
        for payload in &payloads {
            self.push_payload(Part::Ordered, payload)?;
        }

        Ok(self.out.blocks.split_off(first))
    }

    /// Waits for in-flight writes, because a read would consume their completions.
    fn await_writes(&mut self) -> Result<(), CheckpointError> {
        let mut result = Ok(());
        while result.is_ok() && self.out.on_their_way > 0 {
            result = self.out.reap(&mut self.of.device);
        }
        self.poison(result)
    }

    /// Flushes buffered data after the last push, and finds the previous checkpoint's blocks that stay valid.
    fn finish_blocks(&mut self) -> Result<(), CheckpointError> {
        let out = &mut self.out;
        let device = &mut self.of.device;
        let kinds = &self.kinds;
        let result = self.open.close(|part, payload| out.push(device, kinds, part, payload)).and_then(|()| out.flush(device));
        self.poison(result)?;
        self.await_writes()?;
        if self.retained.is_some() {
            return Ok(());
        }

        let of_base = self.base.as_ref().map_or(&[][..], |base| &base.blocks);
        let (ordered, others): (Vec<BlockLocation>, Vec<BlockLocation>) =
            of_base.iter().copied().partition(|block| block.part == Part::Ordered);
        let mut retained = others;
        retained.retain(|block| self.kinds.get(&block.part) == Some(&CaptureKind::Changes));

        if self.keeps_ordered() {
            self.kept.sort_unstable();
            let kept = &self.kept;
            self.of.learn_first_entries(&ordered)?;
            retained.extend(ordered.into_iter().filter(|block| {
                let Some((table, key)) = self.of.first_entries.get(&(block.file, block.offset)) else { return false };
                if self.kept_tables.contains(table) {
                    return true;
                }
                // The last range that begins at or before the block.
                let at = kept.partition_point(|(of, first, _)| (of, &first[..]) <= (table, &key[..]));
                !block.is_log
                    && at.checked_sub(1).map(|at| &kept[at]).is_some_and(|(of, _, last)| of == table && key[..] <= last[..])
            }));
        }

        self.retained = Some(retained);
        Ok(())
    }

    /// Ends a vnode, which frees its memory.
    pub fn end_vnode(&mut self, vnode: u32) -> Result<(), CheckpointError> {
        let out = &mut self.out;
        let device = &mut self.of.device;
        let kinds = &self.kinds;
        let result = self.open.close_vnode(vnode, |part, payload| out.push(device, kinds, part, payload));
        self.poison(result)
    }

    pub(super) fn push_payload(&mut self, part: Part, payload: &[u8]) -> Result<(), CheckpointError> {
        let result = self.out.push(&mut self.of.device, &self.kinds, part, payload);
        self.poison(result)
    }

    /// Writes the manifest. When this returns, the checkpoint survives any crash; when it fails, the version may or may not exist
    /// after a restart, and further writes are rejected. `records`: the checkpoint's record count, including records inherited
    /// from earlier ones.
    pub fn commit(mut self, records: u64, note: &[u8]) -> Result<Checkpoint, CheckpointError> {
        if note.len() > NOTE_BYTES_MAX {
            return Err(CheckpointError::NoteTooLong { size_bytes: note.len(), limit_bytes: NOTE_BYTES_MAX });
        }
        if let Some(because) = &self.of.poisoned {
            return Err(CheckpointError::Poisoned { because: because.clone() });
        }

        let all_begun = (0..self.vnode_count).map(Part::Vnode).chain([Part::Ordered]).all(|part| self.kinds.contains_key(&part));
        assert!(all_begun, "begin_part must be called for every part before commit");
        self.finish_blocks()?;

        let result = self.write_rest(records, note);
        let body = self.poison(result)?;
        Ok(Checkpoint { body })
    }

    fn poison<T>(&mut self, result: Result<T, DeviceError>) -> Result<T, CheckpointError> {
        if let Err(e) = &result {
            self.of.poisoned = Some(e.to_string());
        }
        Ok(result?)
    }

    fn write_rest(&mut self, records: u64, note: &[u8]) -> Result<ManifestBody, DeviceError> {
        let out = &mut self.out;
        let device = &mut self.of.device;
        let version = self.version;
        if out.is_created && !bugs::is_on(Bug::ManifestFirst) {
            device.execute(DeviceOp::Sync { file: data_name(version) })?;
            device.execute(DeviceOp::SyncDir)?;
        }

        let mut blocks = self.retained.take().unwrap_or_default();
        let mut files = Vec::new();
        if let Some(base) = self.base.take() {
            files = base.files;
            let named: HashSet<u64> = blocks.iter().map(|b| b.file).collect();
            files.retain(|file| named.contains(&file.version));
        }

        blocks.append(&mut out.blocks);
        if out.is_created {
            files.push(DataFile { version, bytes: out.written_bytes });
        }

        let body = ManifestBody { version, vnode_count: self.vnode_count, records, note: note.to_vec(), files, blocks };
        write_manifest(device, &body)?;

        let first_entries = std::mem::take(&mut out.first_entries);
        self.of.know_first_entries(first_entries, &body);
        self.of.committed(body.clone())?;
        Ok(body)
    }
}

/// Commits a checkpoint whose data files are durable.
pub(super) fn write_manifest(device: &mut impl Device, body: &ManifestBody) -> Result<(), DeviceError> {
    let manifest = manifest_name(body.version);
    let temporary = temporary_name(body.version);
    device.execute(DeviceOp::Create { file: temporary.clone() })?;
    device.execute(DeviceOp::WriteSync { file: temporary.clone(), offset: 0, data: body.encode() })?;
    device.execute(DeviceOp::Rename { from: temporary, to: manifest })?;
    device.execute(DeviceOp::SyncDir).map(drop)
}

impl DataOut {
    /// Adds a block, and starts a write when enough is buffered.
    fn push(
        &mut self,
        device: &mut impl Device,
        kinds: &HashMap<Part, CaptureKind>,
        part: Part,
        payload: &[u8],
    ) -> Result<(), DeviceError> {
        assert!(kinds.contains_key(&part), "begin_part must be called first");
        let location = push_block(&mut self.piece, self.written_bytes, self.version, part, payload);
        if part == Part::Ordered
            && let Some((table, key)) = first_entry(payload)
        {
            self.first_entries.push(((location.file, location.offset), (table, key.into())));
        }

        self.blocks.push(location);
        if self.piece.len() < WRITE_BYTES {
            return Ok(());
        }

        // Writes that end at a page boundary can bypass the page cache.
        let beyond = (self.written_bytes + self.piece.len() as u64) % SYSTEM_PAGE_BYTES as u64;

        // Growing by doubling would copy each piece once more, and take twice its memory.
        let mut next = Vec::with_capacity(WRITE_BYTES + 2 * BLOCK_BYTES);
        next.extend(self.piece.drain(self.piece.len() - beyond as usize..));

        let flushed = self.flush(device);
        self.piece = next;
        flushed
    }

    /// Starts writing the buffered data.
    fn flush(&mut self, device: &mut impl Device) -> Result<(), DeviceError> {
        let data = std::mem::take(&mut self.piece);
        if data.is_empty() {
            return Ok(());
        }

        let file = data_name(self.version);
        if !self.is_created {
            device.execute(DeviceOp::Create { file: file.clone() })?;
            self.is_created = true;
        }

        let len = data.len() as u64;
        device.submit(DeviceOp::Write { file, offset: self.written_bytes, data });
        self.written_bytes += len;
        self.on_their_way += 1;

        while self.on_their_way >= self.writes_max {
            self.reap(device)?;
        }

        Ok(())
    }

    /// Waits for writes.
    fn reap(&mut self, device: &mut impl Device) -> Result<(), DeviceError> {
        let mut done: Vec<Completion> = Vec::new();
        while done.is_empty() {
            device.wait(Duration::from_millis(100));
            device.poll(&mut done);
        }
        self.on_their_way -= done.len();
        done.into_iter().try_for_each(|c| c.result.map(|_| ()))
    }
}
