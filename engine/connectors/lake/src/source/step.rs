//! The splits of a snapshot or of one commit. Their numbers and lanes depend on the table alone, so checkpoints can refer to them.

use std::collections::{HashMap, HashSet};
use std::ops::Range;

use datafusion::common::ScalarValue;
use datafusion::logical_expr::Expr;
use tiderace_base::error::{Code, Diagnostic, Result};

use super::options::CHANGELOG;
use super::prune::{Statistics, lower};
use super::scan::{START_OVER, Scan};
use crate::read::{Bounds, EqualityCache, FileReader};
use crate::table::{DataFile, FileRef, LogEntry, SnapshotRef, Version};

/// A split has the row groups whose middle is in this many bytes of a file. Checkpoints depend on it.
const SPLIT_BYTES: u64 = 16 << 20;
/// The splits of larger files are larger. Checkpoints depend on it.
const FILE_SPLITS_MAX: u64 = 64;

/// A snapshot whose schema has the declared columns.
#[derive(Clone)]
pub struct View {
    pub snapshot: SnapshotRef,
    /// The index in its schema of each column to deliver.
    pub columns: Vec<usize>,
}

impl View {
    pub fn may_match(&self, scan: &Scan, file: &DataFile, filter: &Expr) -> bool {
        Statistics { schema: &scan.schema, bounds: &|column| self.bounds(file, column) }.may_match(filter)
    }

    fn bounds(&self, file: &DataFile, column: usize) -> Bounds {
        Bounds::of_file(&*self.snapshot, file, self.columns[column]).unwrap_or_default()
    }
}

/// Rows of one file that enter or leave the table.
#[derive(Clone)]
pub struct Change {
    pub file: FileRef,
    pub is_removal: bool,
    /// The same file on the other side of the commit. Rows that both have are unchanged.
    other: Option<FileRef>,
}

#[derive(Clone)]
pub struct Split {
    pub number: u32,
    pub lane: u64,
    pub change: Change,
    pub bytes: Range<u64>,
    /// No event time in it is lower, µs.
    pub least_us: i64,
}

pub struct ReadStep {
    /// The table's version after it.
    pub version: Option<Version>,
    /// See [`Snapshot::commit_digest`](crate::table::Snapshot::commit_digest).
    pub digest: Option<u64>,
    /// Without those that the filter rules out.
    pub splits: Vec<Split>,
    view: View,
    is_commit: bool,
}

impl ReadStep {
    pub fn of_snapshot(scan: &Scan, view: View, version: Option<Version>, files: &[FileRef]) -> Self {
        Self { version, digest: None, splits: Vec::new(), view, is_commit: false }.with_splits(scan, changes(files, &[], false))
    }

    pub fn of_commit(scan: &Scan, view: View, commit: &LogEntry) -> Result<Self> {
        let mut all = changes(&commit.removed, &commit.added, true);
        if !all.is_empty() && !scan.options.is_changelog {
            let removed: HashSet<&str> = commit.removed.iter().map(|file| file.location.as_str()).collect();
            let adds_rows = commit.added.iter().any(|file| !removed.contains(file.location.as_str()));
            scan.options.skips(adds_rows).map_err(|option| {
                let message = format!("commit {} of {} deletes or updates rows", commit.version, scan.table.name());
                Diagnostic::new(Code::TableChanged, message).hint(format!(
                    "to keep the job's state and go on without such commits, set '{option}' = 'true'; to follow them, set \
                     '{CHANGELOG}' = 'true', {START_OVER}"
                ))
            })?;

            scan.skipped.add(commit.version);
            return Ok(Self { version: Some(commit.version), digest: None, splits: Vec::new(), view, is_commit: true });
        }

        all.extend(changes(&commit.added, &commit.removed, false));
        Ok(Self { version: Some(commit.version), digest: None, splits: Vec::new(), view, is_commit: true }.with_splits(scan, all))
    }

    fn with_splits(mut self, scan: &Scan, changes: Vec<Change>) -> Self {
        // Commits of one file each should not all go to the same core.
        let first_lane = self.version.unwrap_or(0).unsigned_abs() % scan.lanes();
        let mut number = 0;
        for (change, lane) in changes.into_iter().zip(first_lane..) {
            let bounds = |column| self.view.bounds(&change.file, column);
            let is_needed = scan.filter(self.is_commit).is_none_or(|filter| self.view.may_match(scan, &change.file, filter));
            let least_us = match scan.hints.time_column.and_then(|at| lower(&bounds(at), scan.schema.field(at).data_type())) {
                Some(ScalarValue::TimestampMicrosecond(Some(us), _)) => us,
                _ => i64::MIN,
            };
            for (bytes, lane) in byte_ranges(change.file.bytes).zip(lane..) {
                if is_needed {
                    self.splits.push(Split { number, lane: lane % scan.lanes(), change: change.clone(), bytes, least_us });
                }
                number += 1;
            }
        }

        self
    }

    /// Opens a split at a position in its file.
    pub fn open(&self, scan: &Scan, split: &Split, position: u64, cache: &EqualityCache) -> Result<FileReader> {
        let snapshot = &*self.view.snapshot;
        let Change { file, other, .. } = &split.change;
        let deleted =
            |file: &DataFile| file.deletes.as_ref().map_or_else(|| Ok(Default::default()), |_| snapshot.deleted_rows(file));
        let filter = scan.filter(self.is_commit);
        let reader =
            FileReader::open_with(scan.table.store(), snapshot, &snapshot.layout().schema, file, &self.view.columns, cache)?
                .part(split.bytes.clone(), position)
                .pruned(|bounds| filter.is_none_or(|filter| Statistics { schema: &scan.schema, bounds }.may_match(filter)));

        Ok(match other {
            Some(other) => reader.only(deleted(other)? - deleted(file)?),
            None => reader.without(deleted(file)?),
        })
    }
}

/// The rows of `files` that `others` lack, ordered by location. A file with new equality deletes is replaced as a whole.
fn changes(files: &[FileRef], others: &[FileRef], is_removal: bool) -> Vec<Change> {
    let others: HashMap<&str, &FileRef> = others.iter().map(|file| (file.location.as_str(), file)).collect();
    let mut all = Vec::from_iter(files.iter().filter_map(|file| {
        let other = others.get(file.location.as_str()).copied().filter(|other| other.equality_deletes == file.equality_deletes);
        let is_unchanged = other.is_some_and(|other| other.deletes.is_none() || other.deletes == file.deletes);
        (!is_unchanged).then(|| Change { file: file.clone(), is_removal, other: other.cloned() })
    }));
    all.sort_by(|a, b| a.file.location.cmp(&b.file.location));
    all
}

fn byte_ranges(bytes: u64) -> impl Iterator<Item = Range<u64>> {
    let each = SPLIT_BYTES.max(bytes.div_ceil(FILE_SPLITS_MAX));
    let bytes = bytes.max(1);
    (0..bytes).step_by(each as usize).map(move |start| start..bytes.min(start.saturating_add(each)))
}
