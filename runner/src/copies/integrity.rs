//! Tells whether a file is still as it was written, so that damage never replaces an intact copy.
//!
//! A damaged last record of a log looks like a write that a crash has interrupted. Only the length of the finished writes tells the
//! two apart, so each volume keeps that for each log.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::ops::Range;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use tiderace_runtime::runtime::files::Digest;
use tiderace_runtime::runtime::intact_bytes;
use twox_hash::XxHash3_64;

use super::tree::{Found, Kind};

const LENGTHS_FOLDER: &str = "lengths";
/// How much of a write is searched for the end of its records.
const TAIL_BYTES: u64 = 4096;

/// For each log of a copy, a length up to which it was whole. Any earlier length is true as well, so they are never synced, and
/// errors are ignored.
#[derive(Clone, Debug)]
pub(super) struct LogLengths(PathBuf);

/// A file as it was read.
pub(super) struct Examined {
    pub found: Found,
    pub digest: Digest,
    /// Whether it matches its own checksums, and has all that was written to it. Those of data are not checked.
    pub is_intact: bool,
}

impl LogLengths {
    /// Those of the copy with this folder.
    pub fn of(folder: &Path) -> Self {
        Self(folder.join(LENGTHS_FOLDER))
    }

    /// 0 if it is unknown, or was recorded for another file of that name.
    pub fn get(&self, path: &str, inode: u64) -> u64 {
        let stored = fs::read(self.0.join(name_of(path))).unwrap_or_default();
        let bytes = stored.first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes));
        if stored == encode(bytes, inode) { bytes } else { 0 }
    }

    /// The log must be durable up to `bytes`.
    pub fn set(&self, path: &str, inode: u64, bytes: u64) {
        let open = || File::options().write(true).create(true).truncate(false).open(self.0.join(name_of(path)));
        let file = open().or_else(|_| fs::create_dir_all(&self.0).and_then(|()| open()));
        let _stays_lower = file.and_then(|file| file.write_all_at(&encode(bytes, inode), 0));
    }

    /// Records a write that is finished and durable. Zeros don't count: they pad a record, or erase a torn one.
    pub fn note_write(&self, path: &str, file: &File, range: &Range<u64>) {
        let start = range.start.max(range.end.saturating_sub(TAIL_BYTES));
        let mut tail = vec![0; (range.end - start) as usize];
        if file.read_exact_at(&mut tail, start).is_ok()
            && let Some(last) = tail.iter().rposition(|byte| *byte != 0)
            && let Ok(found) = file.metadata()
        {
            self.set(path, found.ino(), start + last as u64 + 1);
        }
    }

    /// The entries that there are now, for [`Self::remove_others`].
    pub fn entries(&self) -> BTreeSet<OsString> {
        fs::read_dir(&self.0).into_iter().flatten().flatten().map(|entry| entry.file_name()).collect()
    }

    /// Removes those of the `entries` that belong to none of these files, which must have been listed after them.
    pub fn remove_others<'a>(&self, mut entries: BTreeSet<OsString>, paths: impl Iterator<Item = &'a String>) {
        for path in paths.filter(|path| Kind::of(path) == Kind::Log) {
            entries.remove(&name_of(path));
        }
        for entry in entries {
            let _is_tried_again = fs::remove_file(self.0.join(entry));
        }
    }
}

fn name_of(path: &str) -> OsString {
    format!("{:016x}", XxHash3_64::oneshot(path.as_bytes())).into()
}

fn encode(bytes: u64, inode: u64) -> Vec<u8> {
    [bytes, XxHash3_64::oneshot_with_seed(inode, &bytes.to_le_bytes())].map(u64::to_le_bytes).concat()
}

/// Reads the file at `path` below `root`.
pub(super) fn examine(root: &Path, path: &str, lengths: &LogLengths) -> io::Result<Examined> {
    let first = examine_once(&root.join(path), path, lengths)?;
    // The first read may have overlapped with a write in place.
    if first.is_intact { Ok(first) } else { examine_once(&root.join(path), path, lengths) }
}

fn examine_once(location: &Path, path: &str, lengths: &LogLengths) -> io::Result<Examined> {
    let mut file = File::open(location)?;
    let found = Found::of(&file.metadata()?);
    let written_bytes = match Kind::of(path) {
        Kind::Data => return Ok(Examined { found, digest: Digest::of_file(&file, &|_| Ok(()))?, is_intact: true }),
        Kind::Log => lengths.get(path, found.inode),
        Kind::Metadata => 0,
    };

    let mut content = Vec::new();
    file.read_to_end(&mut content)?;
    let digest = Digest::of(&content);
    let is_intact = intact_bytes(location, &content).is_some_and(|bytes| bytes as u64 >= written_bytes);
    Ok(Examined { found, digest, is_intact })
}
