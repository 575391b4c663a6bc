//! Checkpoints of one shard in one directory. Each writes a data file, then a manifest, which commits it.
//!
//! ```text
//! data file: create, write, sync ─▶ directory sync ─▶ manifest under a temporary name: write, sync ─▶ rename ─▶ directory sync = committed
//!   ─▶ manifests of old versions: remove, directory sync ─▶ data files that no manifest names any more: remove
//! ```
//! A data file holds a part of the state either whole, or as the changes since the previous checkpoint. In the second case the
//! manifest references the previous checkpoint's blocks, too, in reading order. Ordered tables have a base, whose blocks don't
//! overlap, and a log of later changes: the manifest references the old blocks that are still valid.

pub(crate) mod describe;
mod export;
mod format;
mod image;
mod loaded;
mod restore;
mod sections;
mod writer;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use hashbrown::HashMap;

use crate::device::{Completion, Device, DeviceError, DeviceOp, Done, FileName, ReadOnlyDevice, Token};
use crate::directory_kind::{DirectoryKind, foreign_file};
use crate::framed_file::FrameError;
use crate::raw::SYSTEM_PAGE_BYTES;
use crate::shard::{CaptureKind, TableId};
pub(crate) use describe::Described;
pub use export::{ImportWriter, export_chunk, export_manifest, read_import};
use format::{BlockLocation, ManifestBody, Role, data_name, manifest_name, open_block, role};
pub(crate) use format::{SectionKind, SectionWriter};
pub use image::{Image, Part, vnode_of};
pub use loaded::LoadedShard;
pub use writer::CheckpointWriter;

/// Maximum number of reads in flight at once.
const READS_MAX: usize = 16;
/// Smaller blocks are read through the page cache, which reads ahead.
const ALIGNED_READ_BYTES_MIN: usize = 32 << 10;
/// Longest note.
const NOTE_BYTES_MAX: usize = 16 << 20;
/// Longest manifest that is read.
const MANIFEST_BYTES_MAX: u64 = 1 << 30;

/// A checkpoint error.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CheckpointError {
    /// A file of a checkpoint is broken or missing.
    #[error("{file} is damaged: {because}")]
    Damaged {
        /// The file.
        file: FileName,
        /// What is wrong.
        because: String,
    },
    /// The directory is of another kind.
    #[error("{file}: the directory holds {holds}; use a different directory")]
    Foreign {
        /// A file that identifies the kind.
        file: FileName,
        /// What the directory holds.
        holds: &'static str,
    },
    /// The file was written by a newer version of this software.
    #[error("{file}: {because}; open it with the version that wrote it, or a newer one")]
    Unsupported {
        /// The file.
        file: FileName,
        /// The unknown part.
        because: String,
    },
    /// A new checkpoint must have a higher version than all before.
    #[error("version {version} must be greater than the latest checkpoint's version, {newest}")]
    NotNewer {
        /// The requested version.
        version: u64,
        /// The newest existing version.
        newest: u64,
    },
    /// There is no checkpoint of this version.
    #[error("checkpoint {version} not found")]
    NoSuchVersion {
        /// The requested version.
        version: u64,
    },
    /// The note is too long.
    #[error("a note of {size_bytes} B exceeds the limit of {limit_bytes} B")]
    NoteTooLong {
        /// Its length.
        size_bytes: usize,
        /// The limit.
        limit_bytes: usize,
    },
    /// Writing a checkpoint has failed, so it is unknown what is durable. Open the directory again.
    #[error("checkpointing to this directory has stopped: {because}")]
    Poisoned {
        /// What failed.
        because: String,
    },
    /// The device failed.
    #[error(transparent)]
    Device(#[from] DeviceError),
    /// The device of a shard's pages has failed.
    #[error(transparent)]
    Store(#[from] crate::page_store::StoreError),
    /// See [`Checkpoints::cancel_by`].
    #[error("reading the checkpoint was cancelled")]
    Cancelled,
    /// Another checkpoint is in progress.
    #[error("checkpoint {version} is still being written")]
    InProgress {
        /// The version in progress.
        version: u64,
    },
    /// A shard can't be cut while operations are pending.
    #[error("{count} operations are pending; complete them before taking a checkpoint")]
    OperationsPending {
        /// The number of pending operations.
        count: usize,
    },
    /// The shard was created without a device for checkpoints.
    #[error("the shard does not support checkpoints; create it with Shard::open")]
    NotDurable,
    /// The shard comes from `Shard::open`, so its pages are its checkpoints: use `cut`.
    #[error("a shard from Shard::open checkpoints its own pages; use Shard::cut")]
    HasDevice,
}

impl CheckpointError {
    /// Describes what is wrong with a manifest.
    pub(crate) fn of_file(file: &FileName, error: FrameError) -> Self {
        let file = file.clone();
        match error {
            FrameError::Damaged(because) => Self::Damaged { file, because },
            FrameError::Unsupported(because) => Self::Unsupported { file, because },
        }
    }
}

/// A committed checkpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Checkpoint {
    body: ManifestBody,
}

impl Checkpoint {
    /// Its version.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.body.version
    }

    /// The number of vnodes that its records are spread over.
    #[must_use]
    pub fn vnode_count(&self) -> u32 {
        self.body.vnode_count
    }

    /// How many records it holds.
    #[must_use]
    pub fn records(&self) -> u64 {
        self.body.records
    }

    /// The size of the blocks that a restore reads.
    #[must_use]
    pub fn block_bytes(&self) -> u64 {
        self.body.blocks.iter().map(|block| u64::from(block.bytes)).sum()
    }

    /// An estimate of [`Shard::needed_budget_bytes`](crate::Shard::needed_budget_bytes) after a restore.
    #[must_use]
    pub fn needed_budget_bytes(&self) -> usize {
        const INDEX_BYTES_PER_RECORD: usize = 24;
        // How many bytes on the device take one in memory: for a page's directory entry, and for an ordered block's first key.
        const POINT_RATIO: usize = 64;
        const ORDERED_RATIO: usize = 12;
        let ratio = |part| if part == Part::Ordered { ORDERED_RATIO } else { POINT_RATIO };
        let directory = |block: &format::BlockLocation| block.bytes as usize / ratio(block.part);
        self.records() as usize * INDEX_BYTES_PER_RECORD + self.body.blocks.iter().map(directory).sum::<usize>()
    }

    /// The owner's note (source positions, watermarks).
    #[must_use]
    pub fn note(&self) -> &[u8] {
        &self.body.note
    }

    /// The files that it needs, with their lengths: the data files, then the manifest, whose length is given as 0.
    #[must_use]
    pub fn files(&self) -> Vec<(FileName, u64)> {
        self.body.file_lengths()
    }
}

/// Opens checkpoint `version` of a folder for [`Checkpoints::restore`], without locking or changing the folder.
pub fn read_checkpoint(
    folder: &Path,
    version: u64,
) -> Result<(Checkpoints<Box<dyn Device + Send>>, Checkpoint), CheckpointError> {
    let device: Box<dyn Device + Send> = Box::new(ReadOnlyDevice::open(folder)?);
    let mut checkpoints = Checkpoints::list(device, 2)?;
    let checkpoint = checkpoints.load(version)?;
    Ok((checkpoints, checkpoint))
}

/// A block's data file and its offset there.
type BlockKey = (u64, u64);
/// The table and key with which a block of ordered tables begins.
type FirstEntry = (TableId, Box<[u8]>);

/// The checkpoints in a device's directory.
#[derive(Debug)]
pub struct Checkpoints<D> {
    device: D,
    /// Ascending.
    versions: Vec<u64>,
    /// The data files that the manifest of each version references; `None` when it can't be read.
    named: BTreeMap<u64, Option<Vec<u64>>>,
    /// The data files in the directory.
    data_files: BTreeSet<u64>,
    /// Temporary files that an earlier process left.
    temporary: Vec<FileName>,
    /// The newest manifest, once it was read or written.
    newest: Option<ManifestBody>,
    /// Known first entries of blocks of ordered tables, by data file and offset.
    first_entries: HashMap<BlockKey, FirstEntry>,
    keep: usize,
    /// The memory for a writer's buffers.
    buffer_bytes: usize,
    poisoned: Option<String>,
    blocks_read: Arc<AtomicU64>,
    is_cancelled: Arc<AtomicBool>,
}

impl<D: Device> Checkpoints<D> {
    /// Lists the checkpoints and removes leftovers of unfinished ones. `keep`: how many are kept, at least 2.
    pub fn open(device: D, keep: usize) -> Result<Self, CheckpointError> {
        let mut opened = Self::open_unchanged(device, keep)?;
        opened.remove_unfinished()?;
        Ok(opened)
    }

    /// Like [`open`](Self::open), but changes nothing. Call [`remove_unfinished`](Self::remove_unfinished) before any write.
    pub fn open_unchanged(device: D, keep: usize) -> Result<Self, CheckpointError> {
        let mut opened = Self::list(device, keep)?;
        for version in opened.versions.clone() {
            let named = match opened.load(version) {
                Ok(checkpoint) => Some(checkpoint.body.files.iter().map(|f| f.version).collect()),
                Err(CheckpointError::Damaged { .. } | CheckpointError::Unsupported { .. }) => None,
                Err(e) => return Err(e),
            };
            opened.named.insert(version, named);
        }

        Ok(opened)
    }

    /// Removes the files of checkpoints that an earlier process didn't finish.
    pub fn remove_unfinished(&mut self) -> Result<(), CheckpointError> {
        for file in std::mem::take(&mut self.temporary) {
            self.device.execute(DeviceOp::Remove { file })?;
        }
        Ok(self.remove_unnamed()?)
    }

    /// Lists the directory without changing it.
    fn list(device: D, keep: usize) -> Result<Self, CheckpointError> {
        let mut opened = Self {
            device,
            versions: Vec::new(),
            named: BTreeMap::new(),
            data_files: BTreeSet::new(),
            temporary: Vec::new(),
            newest: None,
            first_entries: HashMap::new(),
            keep: keep.max(2),
            buffer_bytes: usize::MAX,
            poisoned: None,
            blocks_read: Arc::default(),
            is_cancelled: Arc::default(),
        };

        let Done::Files(files) = opened.device.execute(DeviceOp::List)? else { return Ok(opened) };
        if let Some((file, holds)) = foreign_file(&files, Some(DirectoryKind::Checkpoints)) {
            return Err(CheckpointError::Foreign { file, holds });
        }

        for (name, _) in &files {
            match role(name) {
                Some(Role::Manifest(version)) => opened.versions.push(version),
                Some(Role::Data(version)) => drop(opened.data_files.insert(version)),
                Some(Role::Temporary(_)) => opened.temporary.push(name.clone()),
                None => {}
            }
        }

        opened.versions.sort_unstable();
        Ok(opened)
    }

    /// The files of the newest checkpoint that are gone or too short. Lists the directory, but reads no data.
    pub fn missing_files(&mut self) -> Result<Vec<FileName>, CheckpointError> {
        let Some(version) = self.versions.last().copied() else { return Ok(Vec::new()) };
        let Done::Files(present) = self.device.execute(DeviceOp::List)? else { return Ok(Vec::new()) };

        let present: HashMap<FileName, u64> = present.into_iter().collect();
        let needed = match &self.newest {
            Some(body) => body.file_lengths(),
            None if present.contains_key(&manifest_name(version)) => self.load(version)?.files(),
            None => vec![(manifest_name(version), 0)],
        };

        let is_missing = |(file, bytes): &(FileName, u64)| present.get(file).is_none_or(|found| found < bytes);
        Ok(needed.into_iter().filter(is_missing).map(|(file, _)| file).collect())
    }

    /// Removes data files that no manifest references. While a manifest can't be read, only files newer than all manifests are
    /// removed.
    fn remove_unnamed(&mut self) -> Result<(), DeviceError> {
        let all_known = self.named.values().all(Option::is_some);
        let named: BTreeSet<u64> = self.named.values().flatten().flatten().copied().collect();
        let newest = self.versions.last().copied();

        let gone: Vec<u64> =
            self.data_files.iter().copied().filter(|file| !named.contains(file) && (all_known || Some(*file) > newest)).collect();
        for file in gone {
            self.device.execute(DeviceOp::Remove { file: data_name(file) })?;
            self.data_files.remove(&file);
        }

        Ok(())
    }

    /// Increments `blocks_read` for each block read from now on, to report progress while loading large state.
    pub fn count_blocks_in(&mut self, blocks_read: Arc<AtomicU64>) {
        self.blocks_read = blocks_read;
    }

    /// Makes reads of blocks fail with [`CheckpointError::Cancelled`] once `is_cancelled` is set.
    pub fn cancel_by(&mut self, is_cancelled: Arc<AtomicBool>) {
        self.is_cancelled = is_cancelled;
    }

    /// Keeps a writer's buffers within about `bytes`, by writing smaller blocks and fewer at once. They take at least 4 KiB for
    /// each vnode and 2 MiB, and without a limit 64 KiB and 9 MiB.
    pub fn limit_buffers(&mut self, bytes: usize) {
        self.buffer_bytes = bytes;
    }

    /// The versions that have a manifest, ascending.
    #[must_use]
    pub fn versions(&self) -> &[u64] {
        &self.versions
    }

    /// Removes checkpoints newer than `version`. For an owner of several directories that wrote a checkpoint here, but didn't
    /// commit it across all of them.
    pub fn forget_newer(&mut self, version: u64) -> Result<(), CheckpointError> {
        if let Some(because) = &self.poisoned {
            return Err(CheckpointError::Poisoned { because: because.clone() });
        }

        let first = self.versions.partition_point(|v| *v <= version);
        if first == self.versions.len() {
            return Ok(());
        }

        // Newest first, so that a crash leaves a previously committed state.
        for version in self.versions[first..].iter().rev() {
            self.device.execute(DeviceOp::Remove { file: manifest_name(*version) })?;
            self.device.execute(DeviceOp::SyncDir)?;
        }

        for version in self.versions.drain(first..) {
            self.named.remove(&version);
        }

        self.newest = None;
        self.remove_unnamed()?;
        Ok(())
    }

    /// The newest checkpoint; `None` when there has never been one. An unreadable one is an error: falling back to an older one
    /// requires an explicit [`load`](Self::load).
    pub fn newest(&mut self) -> Result<Option<Checkpoint>, CheckpointError> {
        self.versions.last().copied().map(|version| self.load(version)).transpose()
    }

    /// The checkpoint of a version.
    pub fn load(&mut self, version: u64) -> Result<Checkpoint, CheckpointError> {
        if !self.versions.contains(&version) {
            return Err(CheckpointError::NoSuchVersion { version });
        }

        let file = manifest_name(version);
        let damaged = |because: String| CheckpointError::Damaged { file: file.clone(), because };
        let read = DeviceOp::Read { file: file.clone(), offset: 0, len: MANIFEST_BYTES_MAX as usize };
        let Done::Data(bytes) = self.device.execute(read)? else { return Err(damaged("read failed".to_owned())) };

        let body = ManifestBody::decode(&bytes).map_err(|e| CheckpointError::of_file(&file, e))?;
        if body.version != version {
            return Err(damaged(format!("the file belongs to version {}", body.version)));
        }

        Ok(Checkpoint { body })
    }

    /// Writes an image and commits it as checkpoint `version`, with the owner's note. When this returns, the checkpoint survives
    /// any crash; when it fails, the version may or may not exist after a restart, and further writes are rejected.
    pub fn commit(&mut self, version: u64, image: &Image, note: &[u8]) -> Result<Checkpoint, CheckpointError> {
        if note.len() > NOTE_BYTES_MAX {
            return Err(CheckpointError::NoteTooLong { size_bytes: note.len(), limit_bytes: NOTE_BYTES_MAX });
        }

        let mut writer = self.begin(version, image.vnode_count)?;
        writer.begin_all(CaptureKind::Whole);
        for block in &image.blocks {
            writer.push_payload(block.part, &block.payload)?;
        }

        writer.commit(image.records, note)
    }

    /// Removes old manifests after a commit, and the data files that only they reference.
    fn committed(&mut self, body: ManifestBody) -> Result<(), DeviceError> {
        let files: Vec<u64> = body.files.iter().map(|f| f.version).collect();
        self.data_files.extend(files.iter().copied().filter(|file| *file == body.version));
        self.versions.push(body.version);
        self.named.insert(body.version, Some(files));
        self.newest = Some(body);

        let gone = self.versions.len().saturating_sub(self.keep);
        if gone == 0 {
            return Ok(());
        }

        for version in &self.versions[..gone] {
            self.device.execute(DeviceOp::Remove { file: manifest_name(*version) })?;
        }

        self.device.execute(DeviceOp::SyncDir)?;
        for version in self.versions.drain(..gone) {
            self.named.remove(&version);
        }

        self.remove_unnamed()
    }

    /// Calls `f` with each block's payload, in order, reading ahead.
    fn read_blocks(
        &mut self,
        locations: &[BlockLocation],
        mut f: impl FnMut(&BlockLocation, &[u8]) -> Result<(), CheckpointError>,
    ) -> Result<(), CheckpointError> {
        let mut asked: HashMap<Token, usize> = HashMap::new();
        let mut arrived: BTreeMap<usize, Vec<u8>> = BTreeMap::new();
        let mut next_asked = 0;
        let mut next = 0;
        let mut result = Ok(());

        while next < locations.len() || !asked.is_empty() {
            while result.is_ok() && next_asked < locations.len() && next_asked < next + READS_MAX {
                let location = &locations[next_asked];
                let (before, len) = read_span(location);
                let op = DeviceOp::Read { file: data_name(location.file), offset: location.offset - before as u64, len };
                asked.insert(self.device.submit(op), next_asked);
                next_asked += 1;
            }

            let mut done: Vec<Completion> = Vec::new();
            self.device.poll(&mut done);
            if done.is_empty() && !arrived.contains_key(&next) {
                self.device.wait(Duration::from_millis(100));
            }

            for Completion { token, result: read } in done {
                let Some(at) = asked.remove(&token) else { continue };
                match read {
                    Ok(Done::Data(bytes)) => drop(arrived.insert(at, bytes)),
                    Ok(_) => result = result.and(Err(damaged(&locations[at], "cannot be read"))),
                    Err(e) => result = result.and(Err(e.into())),
                }
            }

            while result.is_ok()
                && let Some(bytes) = arrived.remove(&next)
            {
                let location = &locations[next];
                let (before, _) = read_span(location);
                let block = bytes.get(before..before + location.bytes as usize);
                result = match block.and_then(|block| open_block(block, location)) {
                    Some(_) if self.is_cancelled.load(Ordering::Relaxed) => Err(CheckpointError::Cancelled),
                    Some(payload) => f(location, payload),
                    None => Err(damaged(location, "has a checksum mismatch")),
                };
                next += 1;
                self.blocks_read.fetch_add(1, Ordering::Relaxed);
            }

            if result.is_err() && asked.is_empty() {
                break;
            }
        }

        result
    }

    /// The device.
    pub fn into_device(self) -> D {
        self.device
    }

    /// The device.
    pub fn device_mut(&mut self) -> &mut D {
        &mut self.device
    }
}

/// What is read for a block: how many bytes before it, and how many in all. A large one is read in whole pages, as direct I/O needs.
fn read_span(location: &BlockLocation) -> (usize, usize) {
    let before = (location.offset % SYSTEM_PAGE_BYTES as u64) as usize;
    let bytes = location.bytes as usize;
    if bytes < ALIGNED_READ_BYTES_MIN { (0, bytes) } else { (before, (before + bytes).next_multiple_of(SYSTEM_PAGE_BYTES)) }
}

fn damaged(location: &BlockLocation, what: &str) -> CheckpointError {
    CheckpointError::Damaged {
        file: data_name(location.file),
        because: format!("the block at offset {} {what}", location.offset),
    }
}
