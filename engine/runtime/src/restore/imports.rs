//! Copies the vnodes that change owner from the volume that has them to `.start` on the volume that needs them.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use tiderace_storage::{ImportWriter, LoadedShard, create_directory, export_chunk, export_manifest};

use crate::checkpoint::{EarlyCopy, Moves, Share, Start, WarmState, tables_failed, unusable};
use crate::error::Result;
use crate::ids::CoreId;
use crate::options::RunOptions;

/// Records that a core needs from a stored core.
#[derive(Clone, Debug)]
pub struct Import {
    share: Share,
    folder: PathBuf,
}

/// Records that a core will need from a running core if the job is rescaled.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ExpectedImport(pub(super) Share);

/// Asks a worker for a part of an import.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ChunkRequest {
    share: Share,
    /// `None` asks for the list of all blocks.
    blocks: Option<Vec<u8>>,
}

/// Gets the [answer](ChunkRequest::answer) of the worker that has the records.
pub type Read<'a> = &'a mut dyn FnMut(&ChunkRequest) -> Result<Vec<u8>>;

impl Import {
    /// What the start that was prepared in `volume` still lacks. The job can't start before all are [fetched](Self::fetch).
    pub fn missing(volume: &Path) -> Result<Vec<Self>> {
        let moves = Start::read(volume)?.and_then(|start| start.moves).unwrap_or_default();
        Ok(Self::all(&moves, volume).filter(|import| !ImportWriter::is_complete(&import.folder)).collect())
    }

    pub(super) fn all(moves: &Moves, volume: &Path) -> impl Iterator<Item = Self> {
        moves.imports(volume).map(|(share, folder)| Self { share: share.clone(), folder })
    }

    /// The worker whose volume has the records.
    #[must_use]
    pub fn worker(&self) -> usize {
        self.share.worker
    }

    /// Writes the records durably, and reads only those that `warm` has not [prefetched](ExpectedImport::prefetch). It begins anew
    /// if an earlier call has failed.
    pub fn fetch(&self, warm: &WarmState, read: Read<'_>) -> Result<()> {
        let folder = &self.folder;
        clear(folder)?;

        // The folders may be on different file systems.
        let early = warm.prefetched.take(&self.share).and_then(|mut early| early.writer.move_to(folder).ok().map(|()| early));
        let EarlyCopy { mut writer, loaded } = early.unwrap_or_else(|| EarlyCopy::new(folder));
        let bytes = follow(&mut writer, &self.share, folder, read)?;
        writer.commit().map_err(|error| tables_failed(folder, &error))?;

        if let Some(loaded) = loaded {
            warm.prefetched.keep_loaded(folder, loaded);
        }
        tracing::info!(worker = self.share.worker, core = self.share.core, bytes, "fetched vnodes");
        Ok(())
    }
}

impl ExpectedImport {
    /// Brings the copy in `folder` up to the newest checkpoint, and loads it if all state in `warm` then fits into the memory of `options`.
    /// After an error, the next call goes on with the blocks that have arrived.
    pub fn prefetch(&self, warm: &WarmState, folder: &Path, options: &RunOptions, read: Read<'_>) -> Result<()> {
        let failed = |error| tables_failed(folder, &error);
        let mut copy = warm.prefetched.take(&self.0).map_or_else(|| clear(folder).map(|()| EarlyCopy::new(folder)), Ok)?;
        let followed = follow(&mut copy.writer, &self.0, folder, read);
        if followed.is_ok() {
            // A copy whose sync has failed is not kept.
            copy.writer.sync().map_err(failed)?;
            let tables = copy.writer.checkpoint().map_err(failed)?;
            let loaded = copy.loaded.take().filter(|_| warm.has_room(&tables, options));
            let loaded = warm.preload(loaded, CoreId(self.0.core as u16), &tables, options, LoadedShard::for_import)?;
            let updated = loaded.map(|loaded| loaded.update(|shard| copy.writer.load(shard))).transpose().map_err(failed)?;
            copy.loaded = updated.map(|(loaded, _)| loaded);
        }

        warm.prefetched.keep(&self.0, copy);
        followed.map(drop)
    }
}

impl EarlyCopy {
    fn new(folder: &Path) -> Self {
        Self { writer: ImportWriter::new(folder), loaded: None }
    }
}

impl ChunkRequest {
    /// Whether it asks for records, and not for the list of blocks.
    #[must_use]
    pub fn is_for_blocks(&self) -> bool {
        self.blocks.is_some()
    }

    /// Reads from a worker's checkpoint folder. It needs no plan, so any process that has the files can.
    pub fn answer(&self, volume: &Path) -> Result<Vec<u8>> {
        let share = &self.share;
        let folder = volume.join(format!("core-{}", self.share.core));
        let answer = match &self.blocks {
            Some(blocks) => export_chunk(&folder, blocks, &mut share.filter(true)),
            None => export_manifest(&folder, Some(share.version).filter(|version| *version > 0)),
        };
        answer.map_err(|error| tables_failed(&folder, &error))
    }
}

/// Removes a folder, and creates the one above it.
fn clear(folder: &Path) -> Result<()> {
    let removed = if folder.exists() { std::fs::remove_dir_all(folder) } else { Ok(()) };
    removed.and_then(|()| folder.parent().map_or(Ok(()), create_directory)).map_err(|error| unusable(folder, &error))
}

/// Adds the blocks of `share` that the copy in `folder` lacks, and returns their size.
fn follow(writer: &mut ImportWriter, share: &Share, folder: &Path, read: Read<'_>) -> Result<usize> {
    let failed = |error| tables_failed(folder, &error);
    let mut request = ChunkRequest { share: share.clone(), blocks: None };
    let mut bytes = 0;
    writer.follow(&read(&request)?, &|vnode, count| share.has_vnode(vnode, count)).map_err(failed)?;

    while let Some(blocks) = writer.request() {
        request.blocks = Some(blocks);
        let chunk = read(&request)?;
        bytes += chunk.len();
        writer.push(&chunk).map_err(failed)?;
    }

    Ok(bytes)
}
