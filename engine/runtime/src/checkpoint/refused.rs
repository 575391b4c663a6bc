//! Brings the rows that a target has refused in a commit back into the job, as dead letters of a later epoch, exactly once.
//!
//! ```text
//! the sink stores a file ─▶ its commit returns ─▶ a core emits the rows ─▶ checkpoint N notes that ─▶ N is complete
//!                           ready                 taken                    in `TAKEN_FILE`            the file is removed
//! ```
//! A run that resumes from an earlier checkpoint than N emits the rows again, as that checkpoint doesn't have them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, TryLockError};

use tiderace_base::sync::lock;
use tiderace_connect::table_files;
use tiderace_protocol::Checkpoint;

use super::revisions::table_of;
use crate::connect::{Rejected, SinkRef, refused_files};
use crate::error::Result;
use crate::graph::{Graph, Role};
use crate::operators::RowPolicy;

/// For each file, the checkpoint that has its rows.
const TAKEN_FILE: &str = "refused-taken";
/// A note outlasts its file by so many checkpoints, as a standby or a bucket drops the file only with the next.
const NOTED_CHECKPOINTS: u64 = 2;
/// No further file is read while so many rows wait for a core.
const READY_ROWS_MAX: usize = 10_000;

/// The tables whose commits may produce dead letters. One that is itself written with dead letters can't pass on its own.
pub(super) fn tables(graph: &Graph) -> impl Iterator<Item = (&str, &SinkRef)> {
    graph.sinks().into_iter().filter(|(_, sink)| {
        let mut nodes = graph.nodes.iter().filter(|node| matches!(&node.role, Role::Sink(spec) if Arc::ptr_eq(&spec.sink, sink)));
        sink.capabilities().stores_refused_rows && nodes.all(|node| node.policy == RowPolicy::DeadLetter)
    })
}

/// Whether the job must run even if it has finished, as far as a worker with this checkpoint can tell. A last checkpoint has output
/// of these tables only if they got their dead letters afterwards, as when that output was refused.
pub(crate) fn may_have_dead_letters(graph: &Graph, checkpoint: Option<&Checkpoint>) -> bool {
    let has_output = |name: &str, checkpoint: &Checkpoint| {
        let mut output = checkpoint.parts.iter().flat_map(|part| part.output(0));
        output.any(|(_, node, pieces)| table_of(node) == table_of(name) && !pieces.is_empty())
    };
    let last = checkpoint.filter(|checkpoint| checkpoint.finished);
    tables(graph).any(|(name, _)| last.is_none_or(|last| has_output(name, last)))
}

/// The refused rows of one sink table on this worker.
#[derive(Debug)]
pub(crate) struct RefusedRows {
    folder: PathBuf,
    /// Lets cores ask without the lock.
    has_ready: AtomicBool,
    /// The newest checkpoint whose refused rows are all ready or taken.
    settled: AtomicU64,
    /// The newest checkpoint that was published.
    published: AtomicU64,
    files: Mutex<Files>,
}

#[derive(Debug, Default)]
struct Files {
    ready: Vec<(String, Vec<Rejected>)>,
    /// With the checkpoint that follows their epoch.
    taken: BTreeMap<String, u64>,
    /// As `TAKEN_FILE` has them.
    noted: BTreeMap<String, u64>,
}

impl RefusedRows {
    pub(super) fn new(folder: PathBuf) -> Self {
        Self { folder, has_ready: false.into(), settled: 0.into(), published: 0.into(), files: Mutex::default() }
    }

    /// Begins a run that resumes from checkpoint `version`. Later numbers will be used again, so their notes must go.
    pub(super) fn resume(&self, version: u64) -> Result<()> {
        let noted = remove_committed(&self.folder, version)?;
        let committed = noted.iter().filter(|(_, taken)| **taken <= version);
        let taken = BTreeMap::from_iter(committed.map(|(name, _)| (name.clone(), version)));
        if taken != noted {
            table_files::write_checked(&self.folder, TAKEN_FILE, &taken)?;
        }

        *lock(&self.files) = Files { ready: Vec::new(), noted: taken.clone(), taken };
        Ok(())
    }

    /// Takes over what the table has left in a volume that the job no longer runs from, whose last checkpoint is `version`.
    pub(super) fn adopt(&self, volume: &Path, version: u64) -> Result<()> {
        let other = volume.join(self.folder.file_name().unwrap_or_default());
        remove_committed(&other, version)?;
        refused_files::move_all(&other, &self.folder)
    }

    /// The commit of checkpoint `version` has returned, so no file will be replaced by a repeat.
    pub(super) fn release(&self, version: u64) -> Result<()> {
        let (known, mut rows) = {
            let files = lock(&self.files);
            let known = BTreeSet::from_iter(files.ready.iter().map(|(name, _)| name).chain(files.taken.keys()).cloned());
            (known, files.ready.iter().map(|(_, rows)| rows.len()).sum::<usize>())
        };
        let mut unread = refused_files::list(&self.folder)?.into_iter().filter(|name| !known.contains(name)).peekable();

        while let Some(name) = unread.next_if(|_| rows < READY_ROWS_MAX) {
            let letters = refused_files::read(&self.folder, &name)?;
            rows += letters.len();
            let mut files = lock(&self.files);
            files.ready.push((name, letters));
            self.has_ready.store(true, Ordering::Release);
        }

        if unread.peek().is_none() {
            self.settled.store(version, Ordering::Release);
        }
        self.published.store(version, Ordering::Release);
        Ok(())
    }

    pub(crate) fn is_published(&self, version: u64) -> bool {
        self.published.load(Ordering::Acquire) >= version
    }

    /// Whether [`Self::take`] gets all that remains of the rows that were refused up to checkpoint `version`.
    pub(crate) fn is_settled(&self, version: u64) -> bool {
        self.settled.load(Ordering::Acquire) >= version
    }

    /// The rows that are ready, for an epoch of checkpoint `version`. `None` if another thread has the lock, as a core must not wait.
    pub(crate) fn take(&self, version: u64) -> Option<Vec<Rejected>> {
        if !self.has_ready.load(Ordering::Acquire) {
            return Some(Vec::new());
        }

        let files = &mut *match self.files.try_lock() {
            Ok(files) => files,
            Err(TryLockError::Poisoned(files)) => files.into_inner(),
            Err(TryLockError::WouldBlock) => return None,
        };
        self.has_ready.store(false, Ordering::Release);
        let mut all = Vec::new();
        for (name, rows) in files.ready.drain(..) {
            files.taken.insert(name, version);
            all.extend(rows);
        }
        Some(all)
    }

    /// Notes what was taken, before this worker reports its part of a checkpoint. Returns whether it has written a file.
    pub(super) fn prepare(&self) -> Result<bool> {
        let taken = {
            let files = lock(&self.files);
            if files.taken.iter().all(|(name, version)| files.noted.get(name) == Some(version)) {
                return Ok(false);
            }
            files.taken.clone()
        };

        table_files::write_checked(&self.folder, TAKEN_FILE, &taken)?;
        lock(&self.files).noted = taken;
        Ok(true)
    }

    /// Removes the files whose rows are in checkpoint `version`.
    pub(super) fn complete(&self, version: u64) -> Result<()> {
        let done = {
            let taken = &mut lock(&self.files).taken;
            taken.retain(|_, taken| *taken + NOTED_CHECKPOINTS > version);
            Vec::from_iter(taken.iter().filter(|(_, taken)| **taken == version).map(|(name, _)| name.clone()))
        };
        done.iter().try_for_each(|name| table_files::remove(&self.folder, name))
    }
}

/// Begins a run in which a table has no dead-letter table. Letters of an earlier run then stay, until it has one again.
pub(super) fn keep_undelivered(table: &str, folder: PathBuf, version: u64) -> Result<()> {
    if refused_files::list(&folder)?.is_empty() {
        return Ok(());
    }

    RefusedRows::new(folder.clone()).resume(version)?;
    if !refused_files::list(&folder)?.is_empty() {
        tracing::warn!(
            "rows that the target of {table} has refused wait in {}; they reach a dead-letter table when its 'on_error' names one again",
            folder.display()
        );
    }
    Ok(())
}

/// Removes the files whose rows are in checkpoint `version` or an earlier one. Returns all notes.
fn remove_committed(folder: &Path, version: u64) -> Result<BTreeMap<String, u64>> {
    let noted: BTreeMap<String, u64> = table_files::read_checked(folder, TAKEN_FILE)?.unwrap_or_default();
    for name in refused_files::list(folder)? {
        if noted.get(&name).is_some_and(|taken| *taken <= version) {
            table_files::remove(folder, &name)?;
        }
    }
    Ok(noted)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::error::Code;

    fn letter(raw: &str) -> Rejected {
        Rejected { code: Code::HttpRefused, message: "no".into(), origin: "there".into(), position: None, raw: raw.into() }
    }

    /// A run that has published the checkpoint that it resumes from.
    fn run(folder: &tempfile::TempDir, version: u64) -> RefusedRows {
        let rows = RefusedRows::new(folder.path().to_owned());
        rows.resume(version).unwrap();
        rows.release(version).unwrap();
        rows
    }

    #[test]
    fn rows_come_again_only_if_their_checkpoint_was_not_committed() {
        let folder = tempfile::tempdir().unwrap();
        refused_files::write(folder.path(), "unit", &[letter("first try")]).unwrap();
        refused_files::write(folder.path(), "unit", &[letter("a\nb")]).unwrap();

        let first = run(&folder, 4);
        assert_eq!(first.take(5).unwrap(), [letter("a\nb")]);
        first.release(4).unwrap();
        assert_eq!(first.take(5).unwrap(), []);
        assert!(first.prepare().unwrap());

        // This run commits another checkpoint 5, without the rows.
        drop(run(&folder, 4));
        let third = run(&folder, 5);
        assert_eq!(third.take(6).unwrap(), [letter("a\nb")]);
        third.prepare().unwrap();

        assert_eq!(run(&folder, 6).take(7).unwrap(), []);
    }

    #[test]
    fn rows_outlast_a_run_without_a_dead_letter_table() {
        let folder = tempfile::tempdir().unwrap();
        refused_files::write(folder.path(), "unit", &[letter("a")]).unwrap();
        let crashed = run(&folder, 4);
        crashed.take(5);
        crashed.prepare().unwrap();

        keep_undelivered("alerts", folder.path().to_owned(), 4).unwrap();
        assert_eq!(run(&folder, 9).take(10).unwrap(), [letter("a")]);
    }

    #[test]
    fn a_core_does_not_wait_for_the_lock() {
        let folder = tempfile::tempdir().unwrap();
        refused_files::write(folder.path(), "unit", &[letter("a")]).unwrap();
        let rows = run(&folder, 1);

        let held = lock(&rows.files);
        assert_eq!(rows.take(2), None);
        drop(held);
        assert_eq!(rows.take(2).unwrap(), [letter("a")]);
    }

    #[test]
    fn a_copy_that_still_has_a_removed_file_does_not_repeat_it() {
        let folder = tempfile::tempdir().unwrap();
        let rows = run(&folder, 0);
        for (version, unit) in [(1, "a"), (2, "b")] {
            refused_files::write(folder.path(), unit, &[letter(unit)]).unwrap();
            rows.complete(version - 1).unwrap();
            rows.release(version - 1).unwrap();
            assert_eq!(rows.take(version).unwrap(), [letter(unit)]);
            rows.prepare().unwrap();
        }

        refused_files::write(folder.path(), "a", &[letter("a")]).unwrap();
        assert_eq!(run(&folder, 1).take(2).unwrap(), [letter("b")]);
    }

    #[test]
    fn another_revision_gets_the_rows_that_no_checkpoint_has() {
        let [old, new] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let [earlier, later] = [&old, &new].map(|volume| RefusedRows::new(volume.path().join("table")));
        for (version, unit) in [(1, "a"), (2, "b")] {
            refused_files::write(&earlier.folder, unit, &[letter(unit)]).unwrap();
            earlier.release(version - 1).unwrap();
            earlier.take(version);
        }
        earlier.prepare().unwrap();

        later.adopt(old.path(), 1).unwrap();
        later.release(0).unwrap();
        assert_eq!(later.take(1).unwrap(), [letter("b")]);
    }

    #[test]
    fn many_rows_are_read_in_parts() {
        let folder = tempfile::tempdir().unwrap();
        for unit in ["a", "b"] {
            refused_files::write(folder.path(), unit, &vec![letter(unit); READY_ROWS_MAX]).unwrap();
        }

        let rows = run(&folder, 1);
        assert!(rows.is_published(1) && !rows.is_settled(1));
        assert_eq!(rows.take(2).unwrap().len(), READY_ROWS_MAX);
        rows.complete(2).unwrap();
        rows.release(2).unwrap();
        assert!(rows.is_settled(2));
        assert_eq!(rows.take(3).unwrap().len(), READY_ROWS_MAX);
    }
}
