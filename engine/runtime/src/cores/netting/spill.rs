//! The changes of an epoch that don't fit in memory, partitioned by key in a scratch file.
//!
//! All changes of a key are in one partition, so partitions are netted one after the other. One that is still too large is
//! split again, by other bits of the hash.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use arrow::buffer::Buffer;

use crate::batch::DeltaBatch;
use crate::error::{Code, Diagnostic, Result};
use crate::exchange::ipc;

const PARTITION_BITS: u32 = 5;
pub(super) const PARTITIONS: usize = 1 << PARTITION_BITS;
/// How often rows are split at most. What is too large even then has few keys, and must fit in memory.
const LEVELS_MAX: u32 = 3;

/// One batch in the file.
#[derive(Debug, Clone, Copy)]
pub(super) struct Block {
    offset: u64,
    bytes: usize,
    checksum: u32,
    has_weights: bool,
}

#[derive(Debug)]
struct Partition {
    /// How often its rows have been split.
    level: u32,
    blocks: Vec<Block>,
}

#[derive(Debug)]
pub(super) struct Spill {
    path: PathBuf,
    bytes_max: usize,
    /// Created on first use.
    file: Option<File>,
    length: u64,
    /// How often the rows in memory have been split.
    level: u32,
    /// The blocks of each partition that is being written; empty if none is.
    writing: Vec<Vec<Block>>,
    /// Complete partitions that have yet to be netted.
    pending: Vec<Partition>,
}

impl Spill {
    pub fn new(path: PathBuf, bytes_max: usize) -> Self {
        Self { path, bytes_max, file: None, length: 0, level: 0, writing: Vec::new(), pending: Vec::new() }
    }

    /// Whether rows that take `held_bytes` should be written out.
    pub fn is_needed(&self, held_bytes: usize) -> bool {
        held_bytes > self.bytes_max && self.level < LEVELS_MAX
    }

    /// Whether keys in memory may have more changes in the file.
    pub fn is_writing(&self) -> bool {
        !self.writing.is_empty()
    }

    /// Maps the hash of a key in memory to its partition.
    pub fn partitioner(&self) -> impl Fn(u64) -> usize + use<> {
        let shift = u64::BITS - PARTITION_BITS * (self.level + 1);
        // The hashes on one core share some bits, so mix them.
        move |hash| (hash.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> shift) as usize % PARTITIONS
    }

    pub fn write(&mut self, partition: usize, batch: &DeltaBatch) -> Result<()> {
        let bytes = ipc::encode(batch, Vec::new()).map_err(Diagnostic::internal)?;
        let offset = self.length;
        self.file().and_then(|file| file.write_all_at(&bytes, offset)).map_err(|error| self.failed("write", &error))?;
        self.length += bytes.len() as u64;
        self.writing.resize_with(PARTITIONS, Vec::new);
        let block = Block { offset, bytes: bytes.len(), checksum: crc32c::crc32c(&bytes), has_weights: ipc::has_weights(batch) };
        self.writing[partition].push(block);
        Ok(())
    }

    /// Completes the partitions that are being written, and takes the next to net. `None` ends the epoch, and empties the file.
    pub fn next_partition(&mut self) -> Result<Option<Vec<Block>>> {
        let level = self.level + 1;
        self.pending.extend(self.writing.drain(..).map(|blocks| Partition { level, blocks }));
        if let Some(partition) = self.pending.pop() {
            self.level = partition.level;
            return Ok(Some(partition.blocks));
        }

        self.level = 0;
        if std::mem::take(&mut self.length) > 0 {
            self.file().and_then(|file| file.set_len(0)).map_err(|error| self.failed("truncate", &error))?;
        }

        Ok(None)
    }

    pub fn read(&mut self, block: Block) -> Result<DeltaBatch> {
        let mut bytes = vec![0; block.bytes];
        self.file().and_then(|file| file.read_exact_at(&mut bytes, block.offset)).map_err(|error| self.failed("read", &error))?;
        if crc32c::crc32c(&bytes) != block.checksum {
            let message = format!("checksum mismatch in {} at offset {}", self.path.display(), block.offset);
            return Err(Diagnostic::new(Code::StateCorrupt, message).hint("check the disk and file system, then restart the job"));
        }
        ipc::decode(Buffer::from_vec(bytes), block.has_weights).map_err(Diagnostic::internal)
    }

    fn file(&mut self) -> io::Result<&File> {
        let file = match self.file.take() {
            Some(file) => file,
            None => {
                let file = File::options().read(true).write(true).create(true).truncate(true).open(&self.path)?;
                // Its space is then freed however the process ends.
                fs::remove_file(&self.path)?;
                file
            }
        };
        Ok(self.file.insert(file))
    }

    fn failed(&self, action: &str, error: &io::Error) -> Diagnostic {
        Diagnostic::new(Code::StateUnavailable, format!("cannot {action} {}: {error}", self.path.display()))
            .hint("check the state directory's free space and permissions, then restart the job")
    }
}
