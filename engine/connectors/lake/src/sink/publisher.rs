//! Worker 0's part of a sink: commits the pieces of all workers, and removes those that no checkpoint names.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use tiderace_base::error::{Diagnostic, Result};
use tiderace_connect::connect::exactly_once::Verdict;
use tiderace_connect::connect::{JobRun, RunCheckpoints, SinkCapabilities};

use super::declared::Declared;
use super::names::{Origin, Owner, descriptor_folder, marker_key};
use super::record::{self, TableRecord};
use super::stamps::Stamps;
use crate::commit::Committer;
use crate::store::in_parallel;
use crate::table::{Marker, Snapshot};

const DELETE_THREADS_MAX: usize = 8;

#[derive(Debug)]
pub(super) struct Publisher {
    declared: Arc<Declared>,
    pub committer: Committer,
    stamps: Option<Stamps>,
    /// `None` without checkpoints.
    record: Option<TableRecord>,
    marker_key: String,
    /// The checkpoint that the run resumes from.
    resumed: u64,
    /// The highest marker that this run or an earlier one may have set. A higher one is from another instance of the job.
    marker_max: AtomicU64,
    has_cleanup_failed: AtomicBool,
}

impl Publisher {
    pub fn new(
        declared: Arc<Declared>,
        committer: Committer,
        marker_key: String,
        record: Option<TableRecord>,
        run: &JobRun,
    ) -> Self {
        let resumed = run.checkpoints.as_ref().map_or(0, |checkpoints| checkpoints.version);
        Self {
            stamps: Stamps::of(&declared, run),
            declared,
            committer,
            record,
            marker_key,
            resumed,
            marker_max: AtomicU64::new(resumed),
            has_cleanup_failed: AtomicBool::new(false),
        }
    }

    /// `run` is the number of the current run.
    pub fn commit(&self, run: u64, version: u64, pieces: &[String]) -> Result<()> {
        if pieces.is_empty() {
            return Ok(());
        }

        let snapshot = self.declared.load()?;
        if !owns_all(&self.marker_key, &*snapshot, pieces) {
            return Err(self.declared.replaced());
        }

        let previous = self.marker_max.fetch_max(version, Ordering::Relaxed);
        let found = snapshot.marker(&self.marker_key)?;
        let verdict = record::decide(&self.declared, self.record.as_ref(), &*snapshot, found, [version, previous])?;
        check_versions(pieces, run, previous + 1..=version)?;

        if verdict == Verdict::Apply {
            let marker = Marker { key: self.marker_key.clone(), version };
            self.commit_as(&*snapshot, &marker, pieces, |stamps| stamps.before_commit(&*snapshot, version))?;
        }
        self.record.as_ref().map_or(Ok(()), |record| record.confirm(&self.declared, version))
    }

    /// Commits under the other revision's marker, so that a rollback to it doesn't repeat the rows.
    pub fn commit_earlier(&self, earlier: &RunCheckpoints, pieces: &[String]) -> Result<()> {
        let snapshot = self.declared.load()?;
        let sink = &self.declared.name;
        let marker = Marker { key: marker_key(&earlier.job, sink), version: earlier.version };

        // A revision that has handed its state on has handed its pieces on, too.
        if marker.key == self.marker_key {
            return Ok(());
        }

        if !owns_all(&marker.key, &*snapshot, pieces) {
            tracing::warn!(
                sink,
                "an earlier revision may have unpublished rows for another target; run it again to publish them"
            );
            return Ok(());
        }

        // That revision may have gone on from another volume.
        match record::decide(&self.declared, None, &*snapshot, snapshot.marker(&marker.key)?, [marker.version, u64::MAX])? {
            Verdict::Apply => {
                self.commit_as(&*snapshot, &marker, pieces, |stamps| stamps.before_earlier_commit(&*snapshot, &earlier.job))
            }
            Verdict::Skip => Ok(()),
        }
    }

    fn commit_as(
        &self,
        snapshot: &dyn Snapshot,
        marker: &Marker,
        pieces: &[String],
        stamp: impl FnOnce(&Stamps) -> Result<()>,
    ) -> Result<()> {
        self.stamps.as_ref().map_or(Ok(()), stamp)?;
        // Each has its own version: held pieces come again under a later one, even if another revision has committed them.
        let folder = descriptor_folder(snapshot);
        let descriptor = |piece: &String| Some((Origin::of(piece)?.version, format!("{folder}/{piece}")));
        let descriptors = Vec::from_iter(pieces.iter().filter_map(descriptor));
        self.committer.commit(marker, &descriptors, SinkCapabilities::is_replacement(pieces))?;
        self.report_cleanup(self.delete(&Vec::from_iter(descriptors.into_iter().map(|(_, location)| location))));
        Ok(())
    }

    /// Removes what runs before `run` have written after the resumed checkpoint. No checkpoint can ever name those files, so it
    /// is safe even if a later run has replaced this one.
    pub fn remove_abandoned(&self, run: u64) {
        self.report_cleanup(self.abandoned(run).and_then(|files| self.delete(&files)));
    }

    fn abandoned(&self, run: u64) -> Result<Vec<String>> {
        let snapshot = self.declared.load()?;
        let owner = Owner::new(&self.marker_key, &*snapshot);
        let committed = snapshot.marker(&self.marker_key)?;
        let is_abandoned = |origin: Origin| origin.run < run && origin.version > self.resumed.max(committed.unwrap_or(0));
        let mut found = BTreeSet::new();
        let mut search = |folder: &str, is_unused: &dyn Fn(Origin) -> bool| {
            self.declared.table.store().list(folder, &mut |entry| {
                if Origin::of(&entry.location).is_some_and(|origin| origin.owner == owner && is_unused(origin)) {
                    found.insert(entry.location);
                }
                Ok(())
            })
        };
        search(&snapshot.layout().data_folder, &is_abandoned)?;
        search(&descriptor_folder(&*snapshot), &|origin| is_abandoned(origin) || Some(origin.version) <= committed)?;

        // Someone may have removed the marker and restored an old checkpoint.
        if !found.is_empty() && snapshot.files()?.iter().any(|file| found.contains(&file.location)) {
            return Ok(Vec::new());
        }

        Ok(found.into_iter().collect())
    }

    fn delete(&self, locations: &[String]) -> Result<()> {
        in_parallel(locations, DELETE_THREADS_MAX, |location| self.declared.table.store().delete(location)).map(drop)
    }

    /// Leftovers only take space. Some stores forbid all deletes, so a series of failures gets one warning.
    fn report_cleanup(&self, result: Result<()>) {
        if let (false, Err(error)) = (self.has_cleanup_failed.swap(result.is_err(), Ordering::Relaxed), result) {
            tracing::warn!(sink = self.declared.name, code = %error.code, "cannot remove unused files: {}", error.message);
        }
    }
}

/// Writers count checkpoints themselves. A piece with too low a number would be skipped, and one with too high a number deleted.
fn check_versions(pieces: &[String], run: u64, due: RangeInclusive<u64>) -> Result<()> {
    let is_misnumbered = |origin: Origin| origin.run == run && !due.contains(&origin.version);
    match pieces.iter().find(|piece| Origin::of(piece).is_some_and(is_misnumbered)) {
        Some(piece) => Err(Diagnostic::internal(format!("'{piece}' does not belong to checkpoints {due:?}"))),
        None => Ok(()),
    }
}

fn owns_all(marker_key: &str, snapshot: &dyn Snapshot, pieces: &[String]) -> bool {
    let owner = Owner::new(marker_key, snapshot);
    let mut files = pieces.iter().filter(|piece| *piece != SinkCapabilities::REPLACE_ROWS);
    files.all(|piece| !piece.contains('/') && Origin::of(piece).is_some_and(|origin| origin.owner == owner))
}
