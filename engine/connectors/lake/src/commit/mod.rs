//! Commits the files of all writers to a table, exactly once.
//!
//! ```text
//! descriptors ─▶ last row of each key ─▶ index: its older rows ─▶ conditional commit ─▶ maintenance, compaction
//! ```
//!
//! See `docs/design/lakes.md`.

mod columns;
mod compaction;
mod descriptor;
mod index;
mod keys;
mod lineage;
mod pending;
mod rewrite;
mod target;

use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_connect::connect::JobRun;

use self::columns::Column;
use self::compaction::Compactor;
pub(crate) use self::descriptor::{ChangedKeys, Descriptor};
use self::index::IndexFolder;
use self::pending::Pending;
use self::target::Target;
use crate::table::{Commit, Marker, Outcome, Snapshot, TableRef};
use crate::write::WriteOptions;

const ATTEMPTS_MAX: u32 = 100;
/// A commit that takes longer shows in the job's status.
const SLOW_COMMIT: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(crate) struct CommitOptions {
    /// For rewritten files. Its buffer is all the memory of the committer.
    pub write: WriteOptions,
    pub compacts: bool,
    /// See [`Snapshot::maintain`].
    pub expires: bool,
    /// A folder for the key index alone, which outlasts the run. Without one, each run builds its own index.
    pub cache_folder: Option<PathBuf>,
    pub run: JobRun,
}

#[derive(Debug)]
pub(crate) struct Committer {
    target: Arc<Target>,
    /// As they were when the sink compared them with its declaration.
    columns: Vec<Column>,
    index_folder: IndexFolder,
    expires: bool,
    compactor: Option<Compactor>,
    /// The start of the current call, and its step.
    activity: Mutex<Option<(Instant, &'static str)>>,
}

impl Committer {
    pub fn new(table: TableRef, snapshot: &dyn Snapshot, options: CommitOptions) -> Result<Self> {
        let CommitOptions { write, compacts, expires, cache_folder, run } = options;
        let index_folder = IndexFolder::new(cache_folder, &write.scratch)?;
        let target = Arc::new(Target::new(table, snapshot, write, run));
        let compactor = compacts.then(|| Compactor::new(target.clone()));
        Ok(Self { target, columns: Column::all(snapshot.layout()), index_folder, expires, compactor, activity: Mutex::default() })
    }

    /// Commits descriptors together with the marker. Each is given by its checkpoint and its location, oldest first. Those that
    /// the table's marker has reached are skipped. If it `replaces` the table's rows, all files that it has now are removed.
    pub fn commit(&self, marker: &Marker, descriptors: &[(u64, String)], replaces: bool) -> Result<()> {
        if descriptors.is_empty() && !replaces {
            return Ok(());
        }

        self.report(Some("waiting for a compaction"));
        let turn = self.target.take_turn();
        let result = self.publish(marker, descriptors, replaces).and_then(|()| self.maintain());
        drop(turn);
        self.report(None);

        result.map(|()| {
            if let Some(compactor) = &self.compactor {
                compactor.wake();
            }
        })
    }

    /// What a slow commit is doing. Never blocks.
    pub fn waits_for(&self) -> Option<String> {
        let (start, step) = (*self.activity.lock().unwrap_or_else(PoisonError::into_inner))?;
        (start.elapsed() >= SLOW_COMMIT).then(|| format!("{}: {step}", self.target.table.name()))
    }

    /// The last call. Waits for the compaction that is due, or cancels it if the job was stopped.
    pub fn finish(&self) {
        self.report(Some("waiting for a compaction"));
        if let Some(compactor) = &self.compactor {
            compactor.finish();
        }
        self.report(None);
    }

    fn publish(&self, marker: &Marker, descriptors: &[(u64, String)], replaces: bool) -> Result<()> {
        self.target.check_no_fatal_error()?;
        let mut pending = None;
        let mut reached = None;
        for attempt in 0..ATTEMPTS_MAX {
            self.report(Some(if attempt == 0 {
                "finding replaced rows and committing"
            } else {
                "retrying a conflicting commit"
            }));
            let snapshot = self.target.load()?;

            // A deposed leader may commit some or all of the descriptors at any time, and remove them.
            if std::mem::replace(&mut reached, snapshot.marker(&marker.key)?) != reached {
                pending = None;
            }

            let due: Vec<_> =
                descriptors.iter().filter(|(version, _)| Some(*version) > reached).map(|(_, at)| at.clone()).collect();

            // Once the table has some of the descriptors, its rows were replaced.
            let replaces = replaces && due.len() == descriptors.len();
            if due.is_empty() && !replaces || reached >= Some(marker.version) {
                return Ok(());
            }

            let is_missing = |error: &Diagnostic| matches!(error.code, Code::PreparedFilesGone | Code::PathNotFound);
            match self.attempt(&*snapshot, marker, &due, replaces, &mut pending) {
                Ok(Outcome::Committed) => return Ok(()),
                Ok(Outcome::Unconfirmed) => self.target.back_off(attempt)?,
                Err(error) if is_missing(&error) && self.target.load()?.marker(&marker.key)? != reached => pending = None,
                Err(error) => return Err(error),
            }
        }

        let message =
            format!("cannot commit to {}: {ATTEMPTS_MAX} attempts conflicted or got no answer", self.target.table.name());
        Err(Diagnostic::new(Code::SinkUnavailable, message).hint("let the table's other writers commit less often"))
    }

    fn attempt<'a>(
        &'a self,
        snapshot: &dyn Snapshot,
        marker: &Marker,
        descriptors: &[String],
        replaces: bool,
        pending: &mut Option<Pending<'a>>,
    ) -> Result<Outcome> {
        self.check_no_column_dropped(snapshot)?;
        let pending = match pending {
            Some(pending) => pending,
            None => pending.insert(Pending::fetch(&self.target, self.index_folder.path(), descriptors)?),
        };
        let commit = Commit { marker: Some(marker.clone()), ..pending.plan(snapshot, replaces)? };

        let outcome = snapshot.commit(&commit)?;
        if outcome == Outcome::Committed {
            pending.discard_unused(snapshot, &commit);
        }

        Ok(outcome)
    }

    /// The files would be valid, but the column's values would vanish unnoticed.
    fn check_no_column_dropped(&self, snapshot: &dyn Snapshot) -> Result<()> {
        let Some(name) = columns::dropped(&self.columns, &Column::all(snapshot.layout())) else { return Ok(()) };
        let error = self.target.changed(format!("column `{name}` was dropped"));
        Err(error.hint("remove the column from the job if it declares it, and restart the job"))
    }

    fn maintain(&self) -> Result<()> {
        self.report(Some("maintaining the metadata"));
        if let Err(error) = self.target.load().and_then(|snapshot| snapshot.maintain(self.expires)) {
            self.target.warn("maintain", &error);
        }
        self.target.check_no_fatal_error()
    }

    fn report(&self, step: Option<&'static str>) {
        let mut activity = self.activity.lock().unwrap_or_else(PoisonError::into_inner);
        *activity = step.map(|step| (activity.map_or_else(Instant::now, |(start, _)| start), step));
    }
}
