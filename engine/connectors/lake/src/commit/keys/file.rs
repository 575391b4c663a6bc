//! A file of sorted runs.
//!
//! ```text
//! file   run … | frame of JSON | its offset: u64 | "TRLK" | version: u32
//! run    frame of entries … [ frame of each block's first key and offset | frame of a Bloom filter ]
//! frame  length: u32 | CRC-32C: u32 | content
//! ```

use std::fmt::Display;
use std::fs::File;
use std::io::{BufWriter, Write as _};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;

use parquet::bloom_filter::Sbbf;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tempfile::{NamedTempFile, TempPath};
use tiderace_base::error::{Code, Diagnostic, Result};

use super::entries::Entries;

const MAGIC: [u8; 4] = *b"TRLK";
const VERSION: u32 = 1;
const TRAILER_BYTES: u64 = 16;
const FRAME_HEADER_BYTES: u64 = 8;
/// Entries are read in blocks of about this size.
const BLOCK_BYTES: usize = 16 << 10;
const WRITE_BUFFER_BYTES: usize = 128 << 10;
const FILTER_BITS_PER_KEY: usize = 12;

/// Entries in key order; at least one.
#[derive(Debug, Serialize, Deserialize)]
pub struct Run {
    pub(super) blocks: Range<u64>,
    pub(super) first: Vec<u8>,
    pub(super) last: Vec<u8>,
}

/// How runs will be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// From start to end. A run has only the last entry of each key.
    Merge,
    /// By key. A run has all entries, a directory and a filter.
    Probe,
}

#[derive(Serialize, Deserialize)]
struct Footer<T> {
    header: T,
    runs: Vec<Run>,
}

/// Takes entries in any order, and writes a run whenever its buffer is full. The file is not synced.
#[derive(Debug)]
pub struct KeyFileWriter {
    output: BufWriter<NamedTempFile>,
    offset: u64,
    purpose: Purpose,
    buffer: Entries,
    buffer_bytes: usize,
    runs: Vec<Run>,
}

impl KeyFileWriter {
    pub fn create(folder: &Path, purpose: Purpose, buffer_bytes: usize) -> Result<Self> {
        let output = BufWriter::with_capacity(WRITE_BUFFER_BYTES, NamedTempFile::new_in(folder).map_err(disk_failed)?);
        Ok(Self { output, offset: 0, purpose, buffer: Entries::default(), buffer_bytes, runs: Vec::new() })
    }

    pub fn push(&mut self, key: &[u8], value: u64) -> Result<()> {
        self.buffer.push(key, value);
        if self.buffer.fill(self.buffer_bytes) { self.write_run() } else { Ok(()) }
    }

    pub fn finish(mut self, header: impl Serialize) -> Result<TempPath> {
        self.write_run()?;
        let footer = Footer { header, runs: std::mem::take(&mut self.runs) };
        let offset = self.offset;
        self.write_frame(&serde_json::to_vec(&footer).map_err(Diagnostic::internal)?)?;
        self.write(&[&offset.to_le_bytes(), &MAGIC, &VERSION.to_le_bytes()])?;
        Ok(self.output.into_inner().map_err(disk_failed)?.into_temp_path())
    }

    fn write_run(&mut self) -> Result<()> {
        let entries = std::mem::take(&mut self.buffer);
        if entries.is_empty() {
            return Ok(());
        }

        let mut block = Entries::default();
        let mut directory = Entries::default();
        let mut last = &[][..];
        let mut order = entries.sorted().peekable();

        while let Some(at) = order.next() {
            last = entries.key(at);
            if self.purpose == Purpose::Merge && order.peek().is_some_and(|next| entries.key(*next) == last) {
                continue;
            }
            block.push(last, entries.value(at));
            if block.stored_bytes() >= BLOCK_BYTES || order.peek().is_none() {
                directory.push(block.key(0), self.offset);
                self.write_frame(&block.encode())?;
                block.clear();
            }
        }

        self.runs.push(Run { blocks: directory.value(0)..self.offset, first: directory.key(0).to_vec(), last: last.to_vec() });
        if self.purpose == Purpose::Probe {
            self.write_frame(&directory.encode())?;
            self.write_frame(&filter_of(&entries)?)?;
        }

        Ok(())
    }

    fn write_frame(&mut self, content: &[u8]) -> Result<()> {
        let length = u32::try_from(content.len()).map_err(Diagnostic::internal)?;
        self.write(&[&length.to_le_bytes(), &crc32c::crc32c(content).to_le_bytes(), content])
    }

    fn write(&mut self, parts: &[&[u8]]) -> Result<()> {
        self.offset += parts.iter().map(|part| part.len() as u64).sum::<u64>();
        parts.iter().try_for_each(|part| self.output.write_all(part)).map_err(disk_failed)
    }
}

fn filter_of(entries: &Entries) -> Result<Vec<u8>> {
    let mut filter = Sbbf::new_with_num_of_bytes(entries.len() * FILTER_BITS_PER_KEY / 8);
    let mut stored = Vec::new();
    for at in 0..entries.len() {
        filter.insert(entries.key(at));
    }
    filter.write_bitset(&mut stored).map_err(Diagnostic::internal)?;
    Ok(stored)
}

/// What a [`KeyFileWriter`] has written, as a range of a local file.
#[derive(Debug)]
pub struct KeyFile {
    file: Arc<File>,
    range: Range<u64>,
    /// For messages.
    name: String,
}

impl KeyFile {
    pub fn new(file: Arc<File>, range: Range<u64>, name: String) -> Self {
        Self { file, range, name }
    }

    pub fn open(path: &Path) -> Result<Self> {
        let file = File::open(path).map_err(disk_failed)?;
        let bytes = file.metadata().map_err(disk_failed)?.len();
        Ok(Self::new(Arc::new(file), 0..bytes, path.display().to_string()))
    }

    /// The header, and the runs in the order of their writing.
    pub fn footer<T: DeserializeOwned>(&self) -> Result<(T, Vec<Run>)> {
        let trailer = self.bytes().checked_sub(TRAILER_BYTES).ok_or_else(|| self.corrupt())?;
        if self.read_array(trailer + 8)? != MAGIC {
            return Err(self.corrupt());
        }

        let version = u32::from_le_bytes(self.read_array(trailer + 12)?);
        if version != VERSION {
            return Err(Diagnostic::new(Code::CheckpointMismatch, format!("'{}' has the unknown version {version}", self.name))
                .hint("run the job with the release that wrote the checkpoint"));
        }

        let json = self.frame(&mut u64::from_le_bytes(self.read_array(trailer)?))?;
        let footer: Footer<T> = serde_json::from_slice(&json).map_err(|_| self.corrupt())?;
        Ok((footer.header, footer.runs))
    }

    /// Reads at least one entry, and advances the offset.
    pub(super) fn entries(&self, offset: &mut u64) -> Result<Entries> {
        Entries::decode(&self.frame(offset)?).ok_or_else(|| self.corrupt())
    }

    /// The first key and the offset of each block, and the filter.
    pub(super) fn directory(&self, run: &Run) -> Result<(Entries, Sbbf)> {
        let mut offset = run.blocks.end;
        Ok((self.entries(&mut offset)?, Sbbf::new(&self.frame(&mut offset)?)))
    }

    pub fn corrupt(&self) -> Diagnostic {
        Diagnostic::new(Code::CorruptFile, format!("'{}' is corrupt", self.name)).hint("restore the file from a backup")
    }

    fn bytes(&self) -> u64 {
        self.range.end - self.range.start
    }

    fn frame(&self, offset: &mut u64) -> Result<Vec<u8>> {
        let [a, b, c, d, checksum @ ..] = self.read_array::<{ FRAME_HEADER_BYTES as usize }>(*offset)?;
        let length = u64::from(u32::from_le_bytes([a, b, c, d]));
        let content = self.read(*offset + FRAME_HEADER_BYTES, length)?;

        // A zeroed page would pass for an empty frame.
        if content.is_empty() || crc32c::crc32c(&content).to_le_bytes() != checksum {
            return Err(self.corrupt());
        }

        *offset += FRAME_HEADER_BYTES + length;
        Ok(content)
    }

    fn read_array<const N: usize>(&self, offset: u64) -> Result<[u8; N]> {
        self.read(offset, N as u64)?.try_into().map_err(|_| self.corrupt())
    }

    fn read(&self, offset: u64, length: u64) -> Result<Vec<u8>> {
        if offset.saturating_add(length) > self.bytes() {
            return Err(self.corrupt());
        }
        let mut content = vec![0; length as usize];
        self.file.read_exact_at(&mut content, self.range.start + offset).map_err(disk_failed)?;
        Ok(content)
    }
}

pub fn disk_failed(error: impl Display) -> Diagnostic {
    Diagnostic::new(Code::SinkUnavailable, format!("cannot use a lake sink's local files: {error}"))
        .hint("check the free space and permissions of the checkpoint directory and TMPDIR")
}
