//! The position of a reader of files: what it has delivered of each split, as part of a checkpoint.
//!
//! It counts rows and bad records, not bytes: formats differ in where reading may start, and compressed files aren't seekable. So
//! the file that was being read is decoded again from its start, and what was delivered is skipped.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::ffi::OsStr;
use std::hash::Hasher as _;
use std::io::{self, Read as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use twox_hash::XxHash3_64;

use super::Split;
use super::faulty::FaultyFiles;
use super::known::KnownFiles;
use crate::batch::Weights;
use crate::builtin::filesystem::ALLOW_SHORTER;
use crate::builtin::filesystem::compression::Compression;
use crate::builtin::filesystem::failure::unreadable;
use crate::builtin::filesystem::listing::FileInfo;
use crate::connect::{Position, Rejected, SourceBatch, SourceEvent};
use crate::error::{Code, Diagnostic, Result};
use crate::format::Decoded;
use crate::ids::SplitId;
use crate::s3::failure_in;

/// The entry of a bounded table's position with the digest of the splits that its job began with.
pub const LISTING: u64 = u64::MAX - 2;

/// A hash of the start of a file's uncompressed content. It keeps a position from being applied to another file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Head {
    bytes: usize,
    hash: u64,
}

impl Head {
    /// The length of the head that is compared even if a file seems untouched.
    pub const BYTES_MAX: usize = 16 * 1024;

    /// The head of content that starts with `block`.
    pub fn of(block: &[u8]) -> Self {
        let start = &block[..block.len().min(Self::BYTES_MAX)];
        Self { bytes: start.len(), hash: XxHash3_64::oneshot(start) }
    }

    /// Reads up to `bytes` of a file.
    pub fn read(file: &FileInfo, compression: Compression, bytes: usize) -> Result<Self> {
        let mut start = HeadHasher::default();
        let content = file.open().and_then(|file| compression.reader(file, Default::default()));
        match content.and_then(|content| io::copy(&mut content.take(bytes as u64), &mut start)) {
            Err(error) if error.raw_os_error().is_some() => Err(unreadable(&file.path, &error)),
            // Content that cannot be decompressed is shorter, and so doesn't match.
            Err(error) => failure_in(&error).map_or(Ok(start.head()), Err),
            Ok(_) => Ok(start.head()),
        }
    }
}

/// Computes a [`Head`] of any length, block by block.
#[derive(Default)]
pub struct HeadHasher {
    bytes: usize,
    hash: XxHash3_64,
}

impl HeadHasher {
    /// Appends the next block.
    pub fn push(&mut self, block: &[u8]) {
        self.bytes += block.len();
        self.hash.write(block);
    }

    /// The head that consists of all blocks so far.
    pub fn head(&self) -> Head {
        Head { bytes: self.bytes, hash: self.hash.finish() }
    }
}

impl io::Write for HeadHasher {
    fn write(&mut self, block: &[u8]) -> io::Result<usize> {
        self.push(block);
        Ok(block.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// How much of a split was delivered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delivered {
    /// Rows.
    pub rows: u64,
    /// Bad records.
    pub rejected: u64,
}

impl Delivered {
    #[allow(clippy::trivially_copy_pass_by_ref, reason = "as serde calls it")]
    fn is_none(&self) -> bool {
        *self == Self::default()
    }
}

/// The last line of which something was delivered, and how much.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct LastLine {
    number: u64,
    delivered: Delivered,
}

/// What a previous run has delivered of a split, to be skipped.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Skip {
    /// Counts written by 0.1. It rejected records that are now valid rows, so only the sum gives the position.
    old: Delivered,
    /// Counts added by later versions.
    since: Delivered,
    /// Whether 0.1 also rejected lines that are now skipped (Debezium tombstones).
    counts_gaps: bool,
    /// The last line that was skipped.
    line: i64,
    /// If set, all earlier lines are skipped, and `since` counts only within this one.
    last_line: Option<u64>,
    /// Only these records are delivered, and the others skipped.
    is_inverse: bool,
}

impl Skip {
    /// Whether 0.1 began to read the split.
    pub fn has_old_counts(&self) -> bool {
        !self.old.is_none()
    }

    /// Whether anything was delivered.
    pub fn has_records(&self) -> bool {
        self.has_old_counts() || !self.since.is_none() || self.last_line.is_some()
    }

    /// Skips all that was not delivered.
    pub fn inverse(&self) -> Self {
        Self { is_inverse: true, ..*self }
    }

    /// Drops the skipped records from `decoded`, and decrements the counts.
    pub fn apply(&mut self, mut decoded: Decoded) -> Decoded {
        if !self.is_inverse {
            return self.drop_delivered(decoded);
        }

        let Decoded { rows, weights, lines, rejected } = &mut decoded;
        let copy = Decoded { rows: rows.clone(), weights: weights.clone(), lines: lines.clone(), rejected: rejected.clone() };
        let rest = self.drop_delivered(copy);
        let count = rows.num_rows() - rest.rows.num_rows();
        *rows = rows.slice(0, count);
        *weights = weights.slice(0, count);
        lines.truncate(count);
        rejected.truncate(rejected.len() - rest.rejected.len());
        decoded
    }

    fn drop_delivered(&mut self, mut decoded: Decoded) -> Decoded {
        if let Some(last) = self.last_line {
            let (rows, rejected) = count_before(&decoded.lines, &decoded.rejected, last);
            drop_first(&mut decoded, rows, rejected);
            let (rows_max, rejected_max) = count_before(&decoded.lines, &decoded.rejected, last.saturating_add(1));
            let (rows, rejected) = self.pass_since(&decoded);
            drop_first(&mut decoded, rows.min(rows_max), rejected.min(rejected_max));
            return decoded;
        }

        if self.old != Delivered::default() {
            let (rows, rejected) = self.pass_old(&decoded);
            drop_first(&mut decoded, rows, rejected);
        }

        if self.old == Delivered::default() && self.since != Delivered::default() {
            let (rows, rejected) = self.pass_since(&decoded);
            drop_first(&mut decoded, rows, rejected);
        }

        decoded
    }

    /// How many of these rows and bad records were delivered. After a change of options such as `max-record-size`, a bad record may
    /// have become a row or the reverse, so one that precedes all others counts even if its own count is used up.
    fn pass_since(&mut self, decoded: &Decoded) -> (usize, usize) {
        let mut rows = 0;
        let mut rejected = 0;
        let is_retraction = |row: usize| matches!(&decoded.weights, Weights::Signed(weights) if weights[row] < 0);
        while self.since != Delivered::default() {
            let is_row = match (rows < decoded.rows.num_rows(), decoded.rejected.get(rejected)) {
                (false, None) => break,
                (false, Some(_)) => false,
                (true, None) => true,
                (true, Some(bad)) => match decoded.lines.get(rows).zip(bad.position) {
                    // A retraction may have waited while later bad records were delivered.
                    Some((line, at)) if *line != at as i64 => *line < at as i64 && (self.since.rows > 0 || !is_retraction(rows)),
                    Some(_) | None => self.since.rows > 0,
                },
            };

            let Delivered { rows: rows_left, rejected: rejected_left } = &mut self.since;
            let (own, other) = if is_row { (rows_left, rejected_left) } else { (rejected_left, rows_left) };
            if *own == 0 && is_row && is_retraction(rows) {
                break;
            }

            *(if *own > 0 { own } else { other }) -= 1;
            *(if is_row { &mut rows } else { &mut rejected }) += 1;
        }

        (rows, rejected)
    }

    /// How many of these rows and bad records 0.1 delivered. Both are in line order.
    fn pass_old(&mut self, decoded: &Decoded) -> (usize, usize) {
        let mut left = self.old.rows + self.old.rejected;
        let mut rows = 0;
        let mut rejected = 0;
        while left > 0 {
            let row = decoded.lines.get(rows).copied();
            let bad = decoded.rejected.get(rejected).map(|bad| bad.position.map_or(i64::MAX, |line| line as i64));
            let Some(line) = row.into_iter().chain(bad).min() else { break };

            if self.counts_gaps && line != i64::MAX {
                left = left.saturating_sub(u64::try_from(line - self.line - 1).unwrap_or(0));
                self.line = line;
                if left == 0 {
                    break;
                }
            }

            if bad == Some(line) {
                rejected += 1
            } else {
                rows += 1
            }
            left -= 1;
        }

        self.old = Delivered { rows: left, rejected: 0 };
        (rows, rejected)
    }
}

/// How many rows and bad records come from lines before this one.
fn count_before(lines: &[i64], rejected: &[Rejected], line: u64) -> (usize, usize) {
    (lines.partition_point(|of| (*of as u64) < line), rejected.partition_point(|bad| bad.position.is_some_and(|of| of < line)))
}

fn drop_first(decoded: &mut Decoded, rows: usize, rejected: usize) {
    let left = decoded.rows.num_rows() - rows;
    if rows > 0 {
        decoded.rows = decoded.rows.slice(rows, left);
        decoded.lines.drain(..rows.min(decoded.lines.len()));
        decoded.weights = match std::mem::replace(&mut decoded.weights, Weights::Ones(0)) {
            Weights::Ones(_) => Weights::Ones(left),
            Weights::Signed(weights) => Weights::Signed(weights.slice(rows, left)),
        };
    }

    decoded.rejected.drain(..rejected);
}

/// Properties of a table and its format that affect positions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traits {
    /// Files may come later.
    pub is_watched: bool,
    /// The format skips some lines that 0.1 rejected.
    pub has_tombstones: bool,
    /// A record may be two rows, or one bad record, depending on the columns that are read. Counts alone then give no position.
    pub has_updates: bool,
    /// See [`ALLOW_SHORTER`].
    pub allows_shorter_files: bool,
}

/// A serializable path; stored as bytes if it isn't UTF-8.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum StoredPath {
    /// UTF-8.
    Text(String),
    /// Not UTF-8.
    Bytes(Vec<u8>),
}

impl StoredPath {
    /// Wraps a path.
    pub fn of(path: &Path) -> Self {
        match path.to_str() {
            Some(text) => Self::Text(text.to_owned()),
            None => Self::Bytes(path.as_os_str().as_bytes().to_vec()),
        }
    }

    /// The path.
    pub fn path(&self) -> PathBuf {
        match self {
            Self::Text(text) => PathBuf::from(text),
            Self::Bytes(bytes) => PathBuf::from(OsStr::from_bytes(bytes)),
        }
    }
}

/// A split in a position.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct SplitPosition {
    path: StoredPath,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    group: Option<usize>,
    /// The file's length when it was found, or when the run resumed.
    size: u64,
    /// Identifies the file after a rename.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    identity: Option<u64>,
    /// Counts written by 0.1; zero for files started by later versions.
    #[serde(flatten)]
    old: Delivered,
    #[serde(default, skip_serializing_if = "Delivered::is_none")]
    since: Delivered,
    /// Set when the file is opened; absent in positions of earlier versions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    head: Option<Head>,
    /// All text that was decoded, which includes what was delivered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    decoded: Option<Head>,
    /// Only with [`Traits::has_updates`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    last_line: Option<LastLine>,
}

impl SplitPosition {
    fn is_unread(&self) -> bool {
        self.old.is_none() && self.since.is_none()
    }

    /// The split to read, among those of the file as it is now. A file may have been corrected, but not where it was read.
    fn split_in(&self, splits: &[Split], compression: Compression) -> Result<Split> {
        let file = &splits[0].file;
        let is_same = file.size == self.size && (file.object.is_none() || file.identity == self.identity);
        let split = match self.group {
            // A Parquet file that was damaged, or had one row group, may have several now.
            None => Some(Split { group: None, bytes: file.size, ..splits[0].clone() }),
            // Other row groups may be finished, and a rewritten file divides its rows differently.
            Some(group) => splits.get(group).filter(|_| is_same).map(|split| Split { group: self.group, ..split.clone() }),
        };

        let path = file.path.display();
        let message = match split {
            Some(split) if self.is_unread() || self.has_read_part(file, compression)? => return Ok(split),
            None if file.size != self.size => format!("{}, and some of its row groups may have been read", self.resized(file)),
            Some(_) | None => format!("file '{path}' was replaced or changed after part of it was read"),
        };

        Err(Diagnostic::new(Code::CorruptFile, message).hint(
            "restore the original file under this name; the job then resumes from its checkpoint, and 'on_error' gets it past bad \
             records",
        ))
    }

    fn resized(&self, file: &FileInfo) -> String {
        format!("file '{}' has {} bytes, but had {} at the checkpoint", file.path.display(), file.size, self.size)
    }

    /// Refuses a file that may have lost unread rows.
    fn check_length(&self, file: &FileInfo, traits: Traits, faulty: &FaultyFiles) -> Result<()> {
        if file.size >= self.size {
            return Ok(());
        }

        if traits.allows_shorter_files || faulty.contains(self.fault_key(traits)) {
            tracing::warn!("{}; its unread part is read as it is now", self.resized(file));
            return Ok(());
        }

        Err(Diagnostic::new(Code::CorruptFile, format!("{}, so unread rows may be lost", self.resized(file))).hint(format!(
            "restore the original file under this name; or, if it was shortened on purpose, set '{ALLOW_SHORTER}' = 'true'. Either \
             way the job resumes from its checkpoint"
        )))
    }

    fn key(&self, traits: Traits) -> u64 {
        // Only in a watched folder can two splits have one name.
        let identity = self.identity.filter(|_| traits.is_watched);
        let seed = identity.unwrap_or(0).wrapping_add(self.group.unwrap_or(0) as u64);
        XxHash3_64::oneshot_with_seed(seed, self.path.path().as_os_str().as_bytes())
    }

    /// Includes the size, so that a fault excuses its correction and no later truncation.
    fn fault_key(&self, traits: Traits) -> u64 {
        self.key(traits).wrapping_add(self.size)
    }

    /// Whether a file still starts with what was read. Only one that may have changed is compared in all that was decoded.
    fn has_read_part(&self, file: &FileInfo, compression: Compression) -> Result<bool> {
        let is_untouched = file.size == self.size && file.identity.is_some() && file.identity == self.identity;
        match self.decoded.filter(|_| !is_untouched) {
            None if file.object.is_some() => Ok(is_untouched),
            None if file.size < self.size => Ok(false),
            decoded => decoded.or(self.head).map_or(Ok(true), |head| Ok(Head::read(file, compression, head.bytes)? == head)),
        }
    }

    /// A missing file isn't skipped even if it is unread: its volume may not be mounted, or a cleanup may have been too early.
    fn missing(&self) -> Diagnostic {
        let message = format!("file '{}' no longer exists, but was not fully read at the checkpoint", self.path.path().display());
        Diagnostic::new(Code::PathNotFound, message).hint(if self.is_unread() && self.group.is_none() {
            "put the file back under this name, corrected if need be; the job then resumes from its checkpoint. An empty text file \
             skips it"
        } else {
            "restore the original file under this name; the job then resumes from its checkpoint"
        })
    }
}

/// The positions of all splits that a reader has not yet delivered.
#[derive(Debug, Default)]
pub struct Positions {
    of: BTreeMap<SplitId, SplitPosition>,
    /// The records still to skip in each split.
    again: HashMap<SplitId, Skip>,
    /// Bounded by the number of splits, even if never drained.
    changed: BTreeSet<SplitId>,
    /// See [`LISTING`]; until it is reported.
    pub listing: Option<u64>,
    traits: Traits,
}

impl Positions {
    /// Creates positions for unread splits.
    pub(super) fn new(queue: &VecDeque<(SplitId, Split)>, traits: Traits) -> Self {
        let mut positions = Self { traits, ..Self::default() };
        for (id, split) in queue {
            positions.found(*id, split);
        }
        positions
    }

    /// Adds a newly discovered split.
    pub(super) fn found(&mut self, id: SplitId, split: &Split) {
        let path = StoredPath::of(&split.file.path);
        let group = split.group;
        let size = split.file.size;
        let identity = split.file.identity;
        let old = Delivered::default();
        let since = Delivered::default();
        self.of.insert(id, SplitPosition { path, group, size, identity, old, since, head: None, decoded: None, last_line: None });
        self.changed.insert(id);
    }

    /// The records of a split that a previous run delivered, to be skipped.
    pub fn skip(&mut self, id: SplitId) -> &mut Skip {
        self.again.entry(id).or_default()
    }

    /// Records the start of a split's file. It is reported with the first rows.
    pub fn set_head(&mut self, id: SplitId, head: Head) {
        if let Some(entry) = self.of.get_mut(&id) {
            entry.head = Some(head);
        }
    }

    /// Records the text that a split's decoder has been given. It is reported with the next rows.
    pub fn set_decoded(&mut self, id: SplitId, decoded: Head) {
        if let Some(entry) = self.of.get_mut(&id) {
            entry.decoded = Some(decoded);
        }
    }

    /// How many rows of a split were delivered, in this and earlier runs.
    pub fn rows(&self, id: SplitId) -> u64 {
        self.of.get(&id).map_or(0, |entry| entry.old.rows + entry.since.rows)
    }

    /// Identifies a split in every run and on every core.
    pub fn key(&self, id: SplitId) -> Option<u64> {
        self.of.get(&id).map(|entry| entry.key(self.traits))
    }

    /// Identifies a split, at its file's current size, to [`FaultyFiles`].
    pub fn fault_key(&self, id: SplitId) -> Option<u64> {
        self.of.get(&id).map(|entry| entry.fault_key(self.traits))
    }

    /// Notes the lines of a batch that is about to be delivered; `lines` are those of its rows.
    pub fn note_lines(&mut self, batch: &SourceBatch, lines: &[i64]) {
        let Some(entry) = self.of.get_mut(&batch.split).filter(|_| self.traits.has_updates) else { return };
        let last = lines.last().map(|line| *line as u64).max(batch.rejected.last().and_then(|bad| bad.position));
        let Some(number) = last else { return };

        let (rows, rejected) = count_before(lines, &batch.rejected, number);
        let before = match entry.last_line {
            Some(last) if last.number == number => last.delivered,
            // An earlier release may have delivered part of this line.
            None if rows + rejected == 0 && !entry.is_unread() => return,
            Some(_) | None => Delivered::default(),
        };

        let delivered = Delivered {
            rows: before.rows + (lines.len() - rows) as u64,
            rejected: before.rejected + (batch.rejected.len() - rejected) as u64,
        };
        entry.last_line = Some(LastLine { number, delivered });
    }

    /// Counts the records that a poll delivers.
    pub fn note(&mut self, events: &[SourceEvent]) {
        for event in events {
            match event {
                SourceEvent::Rows(batch) => {
                    if let Some(entry) = self.of.get_mut(&batch.split) {
                        entry.since.rows += batch.rows.num_rows() as u64;
                        entry.since.rejected += batch.rejected.len() as u64;
                        self.changed.insert(batch.split);
                    }
                }
                SourceEvent::SplitFinished(split) => {
                    self.of.remove(split);
                    self.again.remove(split);
                    self.changed.insert(*split);
                }
                SourceEvent::SplitOpened(_) => {}
            }
        }
    }

    /// The changes since the last call.
    pub fn drain_changes(&mut self, changed: &mut Vec<(u64, Value)>) {
        changed.extend(self.listing.take().map(|digest| (LISTING, digest.into())));
        for id in std::mem::take(&mut self.changed) {
            let entry = self.of.get(&id).map_or(Value::Null, |entry| serde_json::to_value(entry).unwrap_or(Value::Null));
            changed.push((u64::from(id.0), entry));
        }
    }

    /// Whether a position has nothing left to read.
    pub fn are_done(position: &Position) -> bool {
        position.keys().all(|number| !KnownFiles::is_split(*number))
    }

    /// The files that a position has yet to read, with the identities that find them after a rename.
    pub fn files(position: &Position) -> Result<BTreeSet<(PathBuf, Option<u64>)>> {
        let positions = position.iter().filter(|(number, _)| KnownFiles::is_split(**number));
        positions
            .map(|(_, value)| {
                SplitPosition::deserialize(value).map(|entry| (entry.path.path(), entry.identity)).map_err(|_| invalid_position())
            })
            .collect()
    }

    /// Restores a previous run's position: its positions, and the splits to read. `splits`: those that exist now.
    /// `faulty` is `None` before the run begins; shorter files are then left for its readers to judge.
    pub(super) fn resume(
        position: &Position,
        splits: &[Split],
        traits: Traits,
        compression: &dyn Fn(&Path) -> Compression,
        faulty: Option<&FaultyFiles>,
    ) -> Result<(Self, VecDeque<(SplitId, Split)>)> {
        let files = || splits.chunk_by(|a, b| Arc::ptr_eq(&a.file, &b.file));
        let by_name: HashMap<&Path, &[Split]> = files().map(|splits| (splits[0].file.path.as_path(), splits)).collect();
        let by_identity: HashMap<u64, &[Split]> = files().filter_map(|splits| Some((splits[0].file.identity?, splits))).collect();

        let mut positions = Self { traits, ..Self::default() };
        let mut queue = VecDeque::new();
        for (number, value) in position.iter().filter(|(number, _)| KnownFiles::is_split(**number)) {
            let id = u32::try_from(*number).map(SplitId).map_err(|_| invalid_position())?;
            let mut entry = SplitPosition::deserialize(value).map_err(|_| invalid_position())?;

            // The identity comes first: another file may have taken the name.
            let named = by_name.get(entry.path.path().as_path()).copied();
            let same = || by_identity.get(&entry.identity?).copied();
            let found = named.filter(|splits| splits[0].file.identity == entry.identity).or_else(same).or(named);
            let Some(splits) = found else {
                faulty.map_or(Ok(()), |faulty| faulty.add(entry.fault_key(traits)))?;
                return Err(entry.missing());
            };

            let split = entry.split_in(splits, compression(&splits[0].file.path))?;
            faulty.map_or(Ok(()), |faulty| entry.check_length(&split.file, traits, faulty))?;
            entry.size = split.file.size;
            if split.file.object.is_some() {
                entry.identity = split.file.identity;
            }

            let skip = match entry.last_line {
                Some(last) => Skip { since: last.delivered, last_line: Some(last.number), ..Skip::default() },
                None => Skip { old: entry.old, since: entry.since, counts_gaps: traits.has_tombstones, ..Skip::default() },
            };
            positions.again.insert(id, skip);
            positions.of.insert(id, entry);
            queue.push_back((id, split));
        }

        // Partly read splits come first, as in the previous run.
        queue.make_contiguous().sort_by_key(|(id, _)| positions.of.get(id).is_none_or(SplitPosition::is_unread));
        Ok((positions, queue))
    }
}

/// The error for an unrecognised position.
pub fn invalid_position() -> Diagnostic {
    Diagnostic::new(Code::CheckpointMismatch, "the checkpoint has no valid position for this filesystem source")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn a_path_comes_back_whatever_its_bytes() {
        for bytes in [b"/a/b.json".as_slice(), b"/a/\xff\xfe.json", b"/a/\xc3\xa4"] {
            let path = PathBuf::from(OsStr::from_bytes(bytes));
            let json = serde_json::to_value(StoredPath::of(&path)).unwrap();
            assert_eq!(serde_json::from_value::<StoredPath>(json).unwrap().path(), path);
        }
    }

    /// Rows and bad records on these lines.
    fn decoded(rows: &[i64], rejected: &[u64]) -> Decoded {
        let column: arrow::array::ArrayRef = std::sync::Arc::new(rows.iter().copied().collect::<arrow::array::Int64Array>());
        let bad = |line: &u64| Rejected {
            code: Code::BadRecord,
            message: String::new(),
            origin: String::new(),
            position: Some(*line),
            raw: String::new(),
        };

        Decoded {
            rows: arrow::array::RecordBatch::try_from_iter([("n", column)]).unwrap(),
            weights: Weights::Ones(rows.len()),
            lines: rows.to_vec(),
            rejected: rejected.iter().map(bad).collect(),
        }
    }

    fn left(decoded: Decoded) -> (Vec<i64>, usize) {
        assert_eq!((decoded.rows.num_rows(), decoded.weights.len()), (decoded.lines.len(), decoded.lines.len()));
        (decoded.lines, decoded.rejected.len())
    }

    #[test]
    fn what_was_delivered_is_left_out_over_batches() {
        let mut known = Skip { since: Delivered { rows: 7, rejected: 2 }, ..Skip::default() };
        assert_eq!(left(known.apply(decoded(&[1, 2, 3, 5, 7], &[4, 6]))), (vec![], 0));
        assert_eq!(left(known.apply(decoded(&[8, 9, 11, 12], &[10]))), (vec![11, 12], 1));
        assert_eq!(left(known.apply(decoded(&[13, 14], &[15]))), (vec![13, 14], 1));
    }

    #[test]
    fn a_position_holds_when_options_change_which_records_are_bad() {
        // Lines 1 to 4 were delivered.
        let past = Skip { since: Delivered { rows: 3, rejected: 1 }, ..Skip::default() };
        assert_eq!(left({ past }.apply(decoded(&[1, 2, 3, 4, 5], &[6]))), (vec![5], 1));
        assert_eq!(left({ past }.apply(decoded(&[1, 4, 5], &[2, 3, 6]))), (vec![5], 1));
        assert_eq!(left({ past }.apply(decoded(&[1, 1, 1, 1], &[1, 1]))), (vec![1], 1), "an array on one line");
        let mut waiting = decoded(&[1, 2, 3, 4, 6], &[5]);
        waiting.weights = Weights::Signed(vec![1, 1, 1, -1, 1].into());
        assert_eq!(left({ past }.apply(waiting)), (vec![4, 6], 0), "the retraction was not delivered");
    }

    #[test]
    fn a_position_of_an_older_version_is_found_though_it_refused_other_records() {
        // 0.1 was past line 6 and had refused 2 and 5; then 6 more rows came under this version.
        let old = Skip { old: Delivered { rows: 4, rejected: 2 }, ..Skip::default() };
        for (rows, rejected) in
            [(vec![1, 3, 4, 6, 7, 8], vec![2, 5]), (vec![1, 2, 3, 4, 5, 6, 7, 8], vec![]), (vec![1, 2, 3, 4, 6, 7, 8], vec![5])]
        {
            assert_eq!(left({ old }.apply(decoded(&rows, &rejected))), (vec![7, 8], 0));
            let mut in_parts = old;
            assert_eq!(left(in_parts.apply(decoded(&rows[..2], &[]))).0, [0i64; 0]);
            let since = Delivered { rows: 1, rejected: 0 };
            assert_eq!(left(Skip { since, ..old }.apply(decoded(&rows, &rejected))), (vec![8], 0));
        }

        // Line 2 was refused, and is no record now.
        let mut tombstones = Skip { old: Delivered { rows: 3, rejected: 1 }, counts_gaps: true, ..Skip::default() };
        assert_eq!(left(tombstones.apply(decoded(&[1, 3], &[]))), (vec![], 0));
        assert_eq!(left(tombstones.apply(decoded(&[4, 5, 7], &[]))), (vec![5, 7], 0));
    }
}
