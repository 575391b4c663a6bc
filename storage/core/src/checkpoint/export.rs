//! Copies some records of a checkpoint to another folder, in chunks that may cross a network. The sender loads none of them.
//!
//! The copy has a block for each block of the checkpoint that it needs, in a data file of the same version. So it follows a later
//! checkpoint by adding only the new blocks.
//!
//! ```text
//! request   a manifest with the blocks that are wanted
//! chunk     0  4  crc32c of the rest     4  …  for each of them: payload bytes 4 · payload
//! ```

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use crc32c::crc32c;
use hashbrown::HashMap;

use super::format::{
    BlockLocation, DataFile, ManifestBody, data_name, filter_payload, length, manifest_name, push_block, take, take_u32,
};
use super::image::Part;
use super::writer::write_manifest;
use super::{Checkpoint, CheckpointError, Checkpoints, LoadedShard, damaged, read_checkpoint};
use crate::device::{Device, DeviceError, DeviceOp, FileDevice, ReadOnlyDevice};
use crate::shard::TableId;

/// A chunk ends with the block that takes what is read for it beyond this size.
const CHUNK_READ_BYTES: u64 = 8 << 20;
const CHUNK_BLOCKS_MAX: usize = 4096;
/// The version of a copy. No data file has a later one.
const VERSION: u64 = u64::MAX;

/// The manifest of a checkpoint in `folder`, for [`ImportWriter::follow`]. Without a `version` it is that of the newest.
pub fn export_manifest(folder: &Path, version: Option<u64>) -> Result<Vec<u8>, CheckpointError> {
    let mut checkpoints = Checkpoints::list(ReadOnlyDevice::open(folder)?, 2)?;
    let version = version.or(checkpoints.versions().last().copied()).unwrap_or(0);
    Ok(ManifestBody { note: Vec::new(), ..checkpoints.load(version)?.body }.encode())
}

/// Answers an [`ImportWriter::request`] with the records that `keep` accepts, given their table, their hash unless that is ordered,
/// and their key.
pub fn export_chunk(
    folder: &Path,
    request: &[u8],
    keep: &mut dyn FnMut(TableId, Option<u64>, &[u8]) -> bool,
) -> Result<Vec<u8>, CheckpointError> {
    let blocks = decode(request)?.blocks;
    if chunk_of(&blocks).len() < blocks.len() {
        return Err(malformed("a request for too many blocks"));
    }

    let mut chunk = vec![0; 4];
    Checkpoints::list(ReadOnlyDevice::open(folder)?, 2)?.read_blocks(&blocks, |block, payload| {
        let start = chunk.len() + 4;
        chunk.resize(start, 0);
        filter_payload(payload, &mut chunk, keep).ok_or_else(|| damaged(block, "has invalid records"))?;
        let payload_bytes = length(chunk.len() - start);
        chunk[start - 4..start].copy_from_slice(&payload_bytes);
        Ok(())
    })?;

    let crc = crc32c(&chunk[4..]);
    chunk[..4].copy_from_slice(&crc.to_le_bytes());
    Ok(chunk)
}

/// As many of `blocks` as one chunk has.
fn chunk_of(blocks: &[BlockLocation]) -> &[BlockLocation] {
    let mut bytes = 0;
    let has_room = |block: &&BlockLocation| {
        let before = bytes;
        bytes += u64::from(block.bytes);
        before < CHUNK_READ_BYTES
    };
    &blocks[..blocks.iter().take(CHUNK_BLOCKS_MAX).take_while(has_room).count()]
}

fn decode(manifest: &[u8]) -> Result<ManifestBody, CheckpointError> {
    ManifestBody::decode(manifest).map_err(|_| malformed("a malformed list of blocks"))
}

fn malformed(what: &str) -> CheckpointError {
    CheckpointError::Damaged { file: manifest_name(VERSION), because: format!("received {what}") }
}

/// A copy that is being written from [exported chunks](export_chunk). All must have been filtered in the same way.
#[derive(Debug)]
pub struct ImportWriter {
    folder: PathBuf,
    /// The checkpoint that it follows, without the blocks that aren't wanted.
    source: ManifestBody,
    /// Those of its blocks that are still to be fetched.
    missing: Vec<BlockLocation>,
    /// Where the copy of each other block is.
    copies: HashMap<BlockLocation, BlockLocation>,
    /// By version: the length of a data file, and how much of it is durable.
    files: BTreeMap<u64, (u64, u64)>,
}

impl ImportWriter {
    /// Begins a copy in a folder that doesn't exist yet.
    #[must_use]
    pub fn new(folder: &Path) -> Self {
        let source =
            ManifestBody { version: 0, vnode_count: 1, records: 0, note: Vec::new(), files: Vec::new(), blocks: Vec::new() };
        Self { folder: folder.to_owned(), source, missing: Vec::new(), copies: HashMap::new(), files: BTreeMap::new() }
    }

    /// Whether `folder` has a copy that was [committed](Self::commit).
    #[must_use]
    pub fn is_complete(folder: &Path) -> bool {
        folder.join(manifest_name(VERSION).as_str()).exists()
    }

    /// Renames its folder.
    pub fn move_to(&mut self, folder: &Path) -> Result<(), CheckpointError> {
        let failed = |error: std::io::Error| DeviceError::Io { what: "move an import".to_owned(), message: error.to_string() };
        std::fs::rename(&self.folder, folder).map_err(failed)?;
        folder.clone_into(&mut self.folder);
        Ok(())
    }

    /// Turns to the checkpoint of an [exported manifest](export_manifest), and removes the files that only earlier ones needed.
    /// `has_vnode` is given a vnode and their number.
    pub fn follow(&mut self, manifest: &[u8], has_vnode: &dyn Fn(u32, u32) -> bool) -> Result<(), CheckpointError> {
        let mut source = decode(manifest)?;
        let count = source.vnode_count;
        source.blocks.retain(|block| !matches!(block.part, Part::Vnode(vnode) if !has_vnode(vnode, count)));

        let copies = HashMap::from_iter(source.blocks.iter().filter_map(|block| Some((*block, *self.copies.get(block)?))));
        self.missing = source.blocks.iter().filter(|block| !copies.contains_key(*block)).copied().collect();
        self.source = source;
        self.copies = copies;

        let mut device = FileDevice::open(&self.folder)?;
        let is_unused = |version: &u64, _: &mut _| self.source.files.iter().all(|file| file.version != *version);
        for (version, _) in Vec::from_iter(self.files.extract_if(.., is_unused)) {
            device.execute(DeviceOp::Remove { file: data_name(version) })?;
        }

        Ok(())
    }

    /// What to ask [`export_chunk`] for next; `None` if nothing is missing.
    #[must_use]
    pub fn request(&self) -> Option<Vec<u8>> {
        let blocks = chunk_of(&self.missing).to_vec();
        let files = self.source.files.clone();
        (!blocks.is_empty()).then(|| ManifestBody { blocks, files, note: Vec::new(), ..self.source }.encode())
    }

    /// Adds the answer to the last [request](Self::request).
    pub fn push(&mut self, chunk: &[u8]) -> Result<(), CheckpointError> {
        let mut pieces = BTreeMap::new();
        let copies = self.split(chunk, &mut pieces).ok_or_else(|| malformed("a malformed chunk"))?;
        let mut device = FileDevice::open(&self.folder)?;
        for (version, data) in pieces {
            if !self.files.contains_key(&version) {
                device.execute(DeviceOp::Create { file: data_name(version) })?;
            }
            let (bytes, _) = self.files.entry(version).or_default();
            let end = *bytes + data.len() as u64;
            device.execute(DeviceOp::Write { file: data_name(version), offset: *bytes, data })?;
            *bytes = end;
        }

        self.copies.extend(self.missing.drain(..copies.len()).zip(copies));
        Ok(())
    }

    /// Appends the blocks of a chunk to what goes to each data file, and returns their places.
    fn split(&self, mut chunk: &[u8], pieces: &mut BTreeMap<u64, Vec<u8>>) -> Option<Vec<BlockLocation>> {
        let bytes = &mut chunk;
        take_u32(bytes).filter(|crc| *crc == crc32c(bytes))?;

        let copy = |block: &BlockLocation| {
            let payload_bytes = take_u32(bytes)? as usize;
            let base = self.files.get(&block.file).map_or(0, |(bytes, _)| *bytes);
            // An empty block is kept too: without its first layer, a vnode's changes would pass for one.
            Some(push_block(pieces.entry(block.file).or_default(), base, block.file, block.part, take(bytes, payload_bytes)?))
        };

        let copies = chunk_of(&self.missing).iter().map(copy).collect();
        if bytes.is_empty() { copies } else { None }
    }

    /// Makes the blocks so far durable.
    pub fn sync(&mut self) -> Result<(), CheckpointError> {
        let mut device = FileDevice::open(&self.folder)?;
        for (version, (bytes, durable)) in self.files.iter_mut().filter(|(_, (bytes, durable))| bytes > durable) {
            device.execute(DeviceOp::Sync { file: data_name(*version) })?;
            *durable = *bytes;
        }
        Ok(device.execute(DeviceOp::SyncDir).map(drop)?)
    }

    /// The copy. Its number of records is that of the checkpoint that it is from.
    pub fn checkpoint(&self) -> Result<Checkpoint, CheckpointError> {
        let blocks = self.source.blocks.iter().map(|block| self.copies.get(block).copied()).collect::<Option<_>>();
        let blocks = blocks.ok_or_else(|| malformed("too few blocks"))?;
        let files = self.files.iter().map(|(version, (bytes, _))| DataFile { version: *version, bytes: *bytes }).collect();
        Ok(Checkpoint { body: ManifestBody { version: VERSION, files, blocks, note: Vec::new(), ..self.source } })
    }

    /// Brings a shard from [`LoadedShard::for_import`] up to date with the copy.
    pub fn load(&self, loaded: LoadedShard) -> Result<(LoadedShard, u64), CheckpointError> {
        let mut checkpoints = Checkpoints::list(ReadOnlyDevice::open(&self.folder)?, 2)?;
        loaded.update(&mut checkpoints, &self.checkpoint()?)
    }

    /// Completes the copy, durably.
    pub fn commit(mut self) -> Result<(), CheckpointError> {
        self.sync()?;
        Ok(write_manifest(&mut FileDevice::open(&self.folder)?, &self.checkpoint()?.body)?)
    }
}

/// Opens a complete copy for [`Checkpoints::restore_some`].
pub fn read_import(folder: &Path) -> Result<(Checkpoints<Box<dyn Device + Send>>, Checkpoint), CheckpointError> {
    read_checkpoint(folder, VERSION)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::collections::BTreeMap;
    use std::ops::Bound;

    use proptest::prelude::*;

    use super::*;
    use crate::checkpoint::vnode_of;
    use crate::shard::{Shard, ShardOptions};

    const VNODES: u32 = 8;
    const ORDERED: TableId = TableId(9);

    /// The value of each table's keys.
    type Model = BTreeMap<(TableId, u16), Vec<u8>>;

    fn hash(key: u16) -> u64 {
        u64::from(key).wrapping_mul(0x9E37_79B9_7F4A_7C15)
    }

    fn shard() -> Shard {
        Shard::new(ShardOptions { budget_bytes: usize::MAX })
    }

    /// Each round is a checkpoint, after which `written` is called. A change is a table, a key, and the length of its value: 0 removes
    /// it, 1 drops the table.
    fn write(folder: &Path, rounds: &[Vec<(u64, u16, usize)>], written: &mut dyn FnMut(u64)) -> Model {
        let mut checkpoints = Checkpoints::open(FileDevice::open(folder).unwrap(), 2).unwrap();
        let mut shard = shard();
        let mut model = Model::new();
        for (version, changes) in (1..).zip(rounds) {
            for (table, key, bytes) in changes {
                let table = TableId(*table);
                let name = key.to_be_bytes();
                let value = vec![version as u8; *bytes];
                match (bytes, table == ORDERED) {
                    (0, true) => _ = shard.ordered(table).remove(&name),
                    (0, false) => _ = shard.point(table, 0).remove(hash(*key), &name),
                    (1, _) => shard.drop_table(table),
                    (_, true) => shard.ordered(table).put(&name, &value),
                    (_, false) => _ = shard.point(table, 0).put(hash(*key), &name, &value),
                }

                match bytes {
                    0 => _ = model.remove(&(table, *key)),
                    1 => model.retain(|(of, _), _| *of != table),
                    _ => _ = model.insert((table, *key), value),
                }
            }

            let base = checkpoints.base(VNODES);
            let mut blocks = Vec::new();
            let mut writer = checkpoints.begin(version, VNODES).unwrap();
            writer.begin_all(shard.begin_capture(version, base).unwrap());
            while shard.capture_slice(1 << 20, &mut blocks) {}

            for block in &blocks {
                writer.push(block).unwrap();
            }
            writer.commit(shard.records(), &[]).unwrap();
            written(version);
        }

        model
    }

    /// Copies the keys that `is_wanted` accepts of the vnodes in a bit set, and compares them with the model. The copy also follows
    /// the earlier versions in the bit set `followed`. Returns the sizes of the chunks for the last.
    fn check(rounds: &[Vec<(u64, u16, usize)>], vnodes: u8, followed: u8, is_wanted: impl Fn(u16) -> bool) -> Vec<usize> {
        let scratch = tempfile::tempdir().unwrap();
        let [from, early, to] = ["from", "early", "to"].map(|name| scratch.path().join(name));
        let has_vnode = |vnode: u32| vnodes >> vnode & 1 == 1;
        let follow = |writer: &mut ImportWriter| {
            let mut keep = |_, _, key: &[u8]| is_wanted(u16::from_be_bytes(key.try_into().unwrap()));
            writer.follow(&export_manifest(&from, None).unwrap(), &|vnode, _| has_vnode(vnode)).unwrap();
            let mut chunks = Vec::new();
            while let Some(request) = writer.request() {
                let chunk = export_chunk(&from, &request, &mut keep).unwrap();
                writer.push(&chunk).unwrap();
                chunks.push(chunk.len());
            }
            chunks
        };

        let mut writer = ImportWriter::new(&early);
        writer.sync().unwrap();

        let mut loaded = Some(LoadedShard::for_import(Shard::new(ShardOptions { budget_bytes: usize::MAX })));
        let mut model = write(&from, rounds, &mut |version| {
            if followed >> (version - 1) & 1 == 1 && version < rounds.len() as u64 {
                follow(&mut writer);
                loaded = Some(writer.load(loaded.take().unwrap()).unwrap().0);
            }
        });

        writer.move_to(&to).unwrap();
        let chunks = follow(&mut writer);
        assert!(!ImportWriter::is_complete(&to));

        writer.commit().unwrap();
        assert!(ImportWriter::is_complete(&to));

        let (mut copies, copy) = read_import(&to).unwrap();
        let mut read = shard();
        copies.restore_some(&copy, &mut read, &|_| true, &mut |_, _| true).unwrap();

        let (loaded, _) = loaded.unwrap().update(&mut copies, &copy).unwrap();
        model.retain(|(table, key), _| is_wanted(*key) && (*table == ORDERED || has_vnode(vnode_of(hash(*key), VNODES))));

        for mut shard in [read, loaded.into_shard()] {
            assert_eq!(shard.records(), model.len() as u64);
            for ((table, key), value) in model.iter().filter(|((table, _), _)| *table != ORDERED) {
                assert_eq!(shard.point(*table, 0).get(hash(*key), &key.to_be_bytes()), Some(value.as_slice()));
            }
            let ordered = shard.ordered(ORDERED).range(Bound::Unbounded, Bound::Unbounded).map(|(_, value)| value);
            assert!(ordered.eq(model.range((ORDERED, 0)..).map(|(_, value)| value.as_slice())));
        }

        chunks
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(48))]

        #[test]
        fn a_copy_has_the_chosen_records_of_all_layers(
            first in prop::collection::vec((7..10_u64, 0..300_u16, 2..40_usize), 0..400),
            later in prop::collection::vec(prop::collection::vec((7..10_u64, 0..300_u16, 0..12_usize), 0..12), 0..6),
            vnodes: u8,
            followed: u8,
            step in 1..40_u16,
        ) {
            check(&[vec![first], later].concat(), vnodes, followed, |key| key % step == 0);
        }
    }

    #[test]
    fn a_table_stays_dropped_although_nothing_of_the_first_layer_is_copied() {
        let first = Vec::from_iter((1..200).map(|key| (7, key, 8)));
        check(&[first, vec![(8, 0, 8)], vec![(8, 0, 1)]], u8::MAX, 0, |key| key == 0);
    }

    #[test]
    fn a_large_checkpoint_takes_several_chunks_and_a_later_one_only_its_changes() {
        let rows = Vec::from_iter((0..300).map(|key| (8 + u64::from(key % 2), key, 50_000)));
        let rounds = [rows, vec![(8, 2, 0), (9, 3, 0), (8, 4, 9)]];
        let [whole, changes] = [0, 1].map(|followed| check(&rounds, 0b0111_1111, followed, |key| key != 5));
        assert!(whole.len() > 1 && changes.iter().sum::<usize>() < 500_000, "{whole:?} {changes:?}");
    }

    #[test]
    fn a_damaged_chunk_is_refused() {
        let scratch = tempfile::tempdir().unwrap();
        let (from, to) = (scratch.path().join("from"), scratch.path().join("to"));
        write(&from, &[vec![(7, 1, 8), (9, 2, 8)]], &mut |_| {});

        let mut writer = ImportWriter::new(&to);
        writer.follow(&export_manifest(&from, Some(1)).unwrap(), &|_, _| true).unwrap();

        let chunk = export_chunk(&from, &writer.request().unwrap(), &mut |_, _, _| true).unwrap();
        for at in 0..chunk.len() {
            let mut changed = chunk.clone();
            changed[at] ^= 1;
            assert!(writer.push(&changed).is_err() && writer.push(&chunk[..at]).is_err());
        }
        assert!(writer.commit().is_err() && !ImportWriter::is_complete(&to));
    }
}
