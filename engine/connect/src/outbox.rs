//! The outbox of a sink: output waits in files beside the checkpoint until the checkpoint is complete and the target has accepted
//! the output.
//!
//! ```text
//! piece = <id>.out:<records>:<bytes>                      as the manifest names it
//! file  = "TROUT" 0 0 1, blocks
//! block = stored length u32, plain length u32, crc32c of the stored bytes u32, lz4 of (length u32, record)…     little endian
//! sent-<version>                                          an empty file: the target has everything up to this checkpoint
//! ```

use std::collections::HashSet;
use std::fmt::Display;
use std::fs::{self, File};
use std::hash::{BuildHasher, RandomState};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use tiderace_storage::sync_directory;

use crate::connect::SinkCapabilities;
use crate::error::{Code, Diagnostic, Result};

const MAGIC: [u8; 8] = *b"TROUT\0\0\x01";
/// A block ends with the record that makes it this long.
const BLOCK_BYTES: usize = 256 << 10;
/// The longest record.
pub const RECORD_BYTES_MAX: usize = 64 << 20;
const PLAIN_BYTES_MAX: usize = BLOCK_BYTES + 4 + RECORD_BYTES_MAX;
const HEAD_BYTES: usize = 12;
const SUFFIX: &str = ".out";
const SENT: &str = "sent-";

/// A sink's outbox; see the module docs.
#[derive(Clone, Debug)]
pub struct Outbox {
    folder: PathBuf,
}

struct Piece<'a> {
    file: &'a str,
    records: u64,
    bytes: u64,
}

impl<'a> Piece<'a> {
    fn parse(piece: &'a str) -> Option<Self> {
        let mut parts = piece.split(':');
        let file = parts.next().filter(|file| file.ends_with(SUFFIX) && !file.contains('/'))?;
        Some(Self { file, records: parts.next()?.parse().ok()?, bytes: parts.next()?.parse().ok()? })
    }
}

impl Outbox {
    /// Opens the outbox in `folder`, or creates it.
    pub fn open(folder: &Path) -> Result<Self> {
        let outbox = Self { folder: folder.to_owned() };
        let made = fs::create_dir_all(folder).and_then(|()| sync_directory(&folder.join("..")));
        made.map_err(|e| outbox.failed(&e))?;
        Ok(outbox)
    }

    /// A writer; any number may write at once.
    #[must_use]
    pub fn writer(&self) -> OutboxWriter {
        OutboxWriter { outbox: self.clone(), file: None, block: Vec::new(), records: 0, bytes: 0, is_poisoned: false }
    }

    /// How many records the pieces have.
    #[must_use]
    pub fn records(pieces: &[String]) -> u64 {
        pieces.iter().filter_map(|piece| Piece::parse(piece)).map(|piece| piece.records).sum()
    }

    /// The size of the pieces' files.
    #[must_use]
    pub fn bytes(pieces: &[String]) -> u64 {
        pieces.iter().filter_map(|piece| Piece::parse(piece)).map(|piece| piece.bytes).sum()
    }

    /// Fails if the pieces have records, for a sink that can't send them as an edit has changed its options.
    pub fn refuse_unsent(pieces: &[String]) -> Result<()> {
        let rows = Self::records(pieces);
        if rows == 0 {
            return Ok(());
        }
        let message = format!("the checkpoint has {rows} unpublished rows that were written with other sink options");
        Err(Diagnostic::new(Code::CheckpointMismatch, message)
            .hint("resume once with the job's previous SQL and settings, which publishes them; then make the change"))
    }

    /// How many records of the pieces remain in `folder`.
    #[must_use]
    pub fn records_in(folder: &Path, pieces: &[String]) -> u64 {
        let pieces = pieces.iter().filter_map(|piece| Piece::parse(piece));
        pieces.filter(|piece| folder.join(piece.file).exists()).map(|piece| piece.records).sum()
    }

    /// Fails unless the files of the pieces are in `folder`. Pieces that name no such file are ignored.
    #[doc(hidden)]
    pub fn check_present(folder: &Path, pieces: &[String]) -> Result<()> {
        let outbox = Self { folder: folder.to_owned() };
        for piece in pieces.iter().filter_map(|piece| Piece::parse(piece)) {
            if !folder.join(piece.file).try_exists().map_err(|error| outbox.failed(&error))? {
                return Err(outbox.damaged(piece.file, "the file is missing"));
            }
        }
        Ok(())
    }

    /// Fails unless those of the pieces that an [`OutboxWriter`] has prepared can be read from `folder`.
    #[doc(hidden)]
    pub fn check_content(folder: &Path, pieces: &[String]) -> Result<()> {
        let outbox = Self { folder: folder.to_owned() };
        // A piece with more fields is in its sink's own format.
        let own = pieces.iter().filter(|piece| piece.split(':').count() == 3);
        own.filter_map(|piece| Piece::parse(piece)).try_for_each(|piece| outbox.read_piece(&piece, &mut |_| Ok(())))
    }

    /// Calls `each` with the records of the pieces, in order.
    pub fn read(&self, pieces: &[String], each: &mut dyn FnMut(&[u8]) -> Result<()>) -> Result<()> {
        pieces.iter().try_for_each(|name| match Piece::parse(name) {
            Some(piece) => self.read_piece(&piece, each),
            None if name == SinkCapabilities::REPLACE_ROWS => Ok(()),
            None => Err(self.damaged(name, "invalid outbox file name")),
        })
    }

    fn read_piece(&self, piece: &Piece<'_>, each: &mut dyn FnMut(&[u8]) -> Result<()>) -> Result<()> {
        let damaged = |because| self.damaged(piece.file, because);
        let failed = |error: io::Error| match error.kind() {
            io::ErrorKind::NotFound => damaged("the file is missing"),
            io::ErrorKind::UnexpectedEof => damaged("the file is truncated"),
            _ => self.failed(&error),
        };

        let mut file = File::open(self.folder.join(piece.file)).map_err(failed)?;
        let mut magic = [0; MAGIC.len()];
        file.read_exact(&mut magic).map_err(failed)?;
        if magic != MAGIC {
            return Err(damaged("unsupported outbox format"));
        }

        let mut at = MAGIC.len() as u64;
        let mut records = 0;
        let mut stored = Vec::new();
        let mut plain = Vec::new();

        while at < piece.bytes {
            let mut head = [[0; 4]; 3];
            file.read_exact(head.as_flattened_mut()).map_err(failed)?;
            let [stored_bytes, plain_bytes, checksum] = head.map(u32::from_le_bytes);
            at += HEAD_BYTES as u64 + u64::from(stored_bytes);
            if at > piece.bytes || plain_bytes as usize > PLAIN_BYTES_MAX || stored_bytes as usize > 2 * PLAIN_BYTES_MAX {
                return Err(damaged("a block exceeds the maximum size"));
            }

            stored.resize(stored_bytes as usize, 0);
            plain.resize(plain_bytes as usize, 0);
            file.read_exact(&mut stored).map_err(failed)?;
            if crc32c::crc32c(&stored) != checksum
                || lz4_flex::block::decompress_into(&stored, &mut plain).ok() != Some(plain.len())
            {
                return Err(damaged("block checksum mismatch"));
            }

            let mut rest = plain.as_slice();
            while let Some((length, behind)) = rest.split_first_chunk() {
                let parts = behind.split_at_checked(u32::from_le_bytes(*length) as usize);
                let (record, behind) = parts.ok_or_else(|| damaged("a record is longer than its block"))?;
                each(record)?;
                rest = behind;
                records += 1;
            }
        }

        if records == piece.records { Ok(()) } else { Err(damaged("records are missing")) }
    }

    /// The newest version of [`Self::note_sent`]; 0: none.
    pub fn sent(&self) -> Result<u64> {
        Ok(self.names()?.iter().filter_map(|name| sent_version(name)).max().unwrap_or(0))
    }

    /// Durably records that the target has the pieces of checkpoint `version`, and removes them.
    pub fn note_sent(&self, version: u64, pieces: &[String]) -> Result<()> {
        let noted = File::create(self.folder.join(format!("{SENT}{version}"))).and_then(|_| sync_directory(&self.folder));
        noted.map_err(|e| self.failed(&e))?;
        let files = files_of(pieces);
        self.remove(|name| files.contains(name) || sent_version(name).is_some_and(|older| older < version))
    }

    /// Removes all pieces. Call at startup, once the checkpoint's pieces are sent and no writer is open.
    pub fn clear(&self) -> Result<()> {
        self.clear_except(&[])
    }

    /// Like [`Self::clear`], but keeps pieces that are [held back](crate::connect::TwoPhaseCommit::holds_back).
    pub fn clear_except(&self, pieces: &[String]) -> Result<()> {
        let kept = files_of(pieces);
        self.remove(|name| name.ends_with(SUFFIX) && !kept.contains(name))
    }

    fn remove(&self, goes: impl Fn(&str) -> bool) -> Result<()> {
        let names = self.names()?;
        names
            .iter()
            .filter(|name| goes(name))
            .try_for_each(|name| fs::remove_file(self.folder.join(name)).map_err(|e| self.failed(&e)))
    }

    fn names(&self) -> Result<Vec<String>> {
        let name = |entry: io::Result<fs::DirEntry>| entry.map(|entry| entry.file_name().to_string_lossy().into_owned());
        fs::read_dir(&self.folder).and_then(|entries| entries.map(name).collect()).map_err(|e| self.failed(&e))
    }

    fn failed(&self, because: &dyn Display) -> Diagnostic {
        Diagnostic::new(Code::CheckpointFailed, format!("outbox {}: {because}", self.folder.display()))
            .hint("the outbox holds output until the target has it: add disk space, or lower 'checkpoint.interval'")
    }

    fn damaged(&self, file: &str, because: &str) -> Diagnostic {
        let message = format!("cannot read outbox file {}: {because}", self.folder.join(file).display());
        Diagnostic::new(Code::CheckpointDamaged, message)
            .hint("restore the file from a backup: it holds the only copy of its rows")
    }
}

fn files_of(pieces: &[String]) -> HashSet<&str> {
    pieces.iter().filter_map(|piece| Piece::parse(piece)).map(|piece| piece.file).collect()
}

fn sent_version(name: &str) -> Option<u64> {
    name.strip_prefix(SENT)?.parse().ok()
}

/// Writes one piece after the other.
#[derive(Debug)]
pub struct OutboxWriter {
    outbox: Outbox,
    file: Option<(String, File)>,
    block: Vec<u8>,
    records: u64,
    bytes: u64,
    /// A write or fsync has failed, so the file's content is unknown.
    is_poisoned: bool,
}

impl OutboxWriter {
    /// Appends one record, the concatenation of `parts`.
    pub fn append(&mut self, parts: &[&[u8]]) -> Result<()> {
        let length: usize = parts.iter().map(|part| part.len()).sum();
        if length > RECORD_BYTES_MAX {
            let message = format!("a record of {length} bytes exceeds the outbox limit of {RECORD_BYTES_MAX} bytes");
            return Err(Diagnostic::new(Code::RecordTooLong, message));
        }

        self.block.extend_from_slice(&(length as u32).to_le_bytes());
        for part in parts {
            self.block.extend_from_slice(part);
        }
        self.records += 1;
        if self.block.len() >= BLOCK_BYTES { self.guarded(Self::write_block) } else { Ok(()) }
    }

    /// Makes all records durable, and returns their piece; none if there were none.
    pub fn prepare(&mut self) -> Result<Vec<String>> {
        self.guarded(|this| {
            this.write_block()?;
            let Some((name, file)) = this.file.take() else { return Ok(Vec::new()) };
            file.sync_all()?;
            sync_directory(&this.outbox.folder)?;
            // Writes to a file that was removed succeed. Until a checkpoint names it, its rows can be computed again.
            if !this.outbox.folder.join(&name).metadata().is_ok_and(|found| found.len() == this.bytes) {
                return Err(io::Error::other(format!("{name} was removed or changed while it was written")));
            }
            Ok(vec![format!("{name}:{}:{}", std::mem::take(&mut this.records), this.bytes)])
        })
    }

    fn guarded<T>(&mut self, work: impl FnOnce(&mut Self) -> io::Result<T>) -> Result<T> {
        let done = if self.is_poisoned { Err(io::Error::other("an earlier write failed")) } else { work(self) };
        self.is_poisoned = done.is_err();
        done.map_err(|e| self.outbox.failed(&e))
    }

    fn write_block(&mut self) -> io::Result<()> {
        if self.block.is_empty() {
            return Ok(());
        }

        let (name, mut file) = match self.file.take() {
            Some(open) => open,
            None => {
                // Random, so that two copies of a directory never create the same piece.
                let name = format!("{:016x}{SUFFIX}", RandomState::new().hash_one(0));
                let mut file = File::create_new(self.outbox.folder.join(&name))?;
                file.write_all(&MAGIC)?;
                self.bytes = MAGIC.len() as u64;
                (name, file)
            }
        };

        let stored = lz4_flex::block::compress(&self.block);
        let head = [stored.len() as u32, self.block.len() as u32, crc32c::crc32c(&stored)].map(u32::to_le_bytes);
        file.write_all(head.as_flattened())?;
        file.write_all(&stored)?;
        self.bytes += (HEAD_BYTES + stored.len()) as u64;
        self.block.clear();
        self.file = Some((name, file));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn a_piece_that_is_removed_or_damaged_before_its_checkpoint_is_noticed() {
        let folder = tempfile::tempdir().unwrap();
        let outbox = Outbox::open(folder.path()).unwrap();
        let mut writer = outbox.writer();
        writer.append(&[b"a row"]).unwrap();
        let pieces = [writer.prepare().unwrap(), vec![SinkCapabilities::REPLACE_ROWS.to_owned()]].concat();
        Outbox::check_content(folder.path(), &pieces).unwrap();

        let file = folder.path().join(&outbox.names().unwrap()[0]);
        let mut content = fs::read(&file).unwrap();
        *content.last_mut().unwrap() ^= 1;
        fs::write(&file, content).unwrap();
        Outbox::check_present(folder.path(), &pieces).unwrap();
        assert_eq!(Outbox::check_content(folder.path(), &pieces).unwrap_err().code, Code::CheckpointDamaged);

        writer.append(&[&vec![1; BLOCK_BYTES]]).unwrap();
        outbox.clear().unwrap();
        assert_eq!(Outbox::check_present(folder.path(), &pieces).unwrap_err().code, Code::CheckpointDamaged);
        assert_eq!(writer.prepare().unwrap_err().code, Code::CheckpointFailed);
    }
}
