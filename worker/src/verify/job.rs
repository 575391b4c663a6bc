//! Plans the job that is verified, and finds its checkpoints.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tiderace_engine::error::{Code, Diagnostic, Diagnostics, Result};
use tiderace_engine::plan::{JobPlan, Planner, TableCheck};
use tiderace_engine::runtime::remote::is_remote;
use tiderace_engine::runtime::restore::StoredCheckpoint;
use tiderace_engine::runtime::savepoint::{SavepointDestination, SavepointSource};
use tiderace_node::job::planning;
use tiderace_runner::checkpoint_location;

use super::VerifyArgs;
use super::report::TableReport;
use super::tables::{self, Table};
use crate::job::stored::{Stored, open_stored, plan_of};
use crate::output::console::Console;
use crate::side_job::planned::Planned;
use crate::side_job::session::{Session, temporary_failed};

/// At-least-once sinks write this often, whatever the interval of checkpoints.
const WAIT_MIN: Duration = Duration::from_secs(1);

/// A copy of the job's newest checkpoint, which the running job can't remove.
pub(super) struct Pinned {
    pub checkpoint: StoredCheckpoint,
    /// The plan that wrote it.
    pub plan: JobPlan,
    pub folder: tempfile::TempDir,
}

pub(super) struct VerifiedJob<'s> {
    session: &'s Session<'s>,
    pub arguments: &'s VerifyArgs,
    planner: Planner,
    /// Set if there is a checkpoint.
    checkpoints: Option<PathBuf>,
    pub tables: Vec<Table>,
    pub skipped: Vec<TableReport>,
    /// Set if the job copies a database.
    pub table_check: Option<TableCheck>,
    /// The time between two rounds.
    pub wait: Duration,
}

impl<'s> VerifiedJob<'s> {
    pub fn open(session: &'s Session<'s>, arguments: &'s VerifyArgs) -> Result<Self, Diagnostics> {
        let sql = &session.file.sql;
        let mut planner = planning::planner(session.file, &session.given, session.cores);
        let fresh = planner.plan(sql).ok();
        let location = checkpoint_location(arguments.checkpoint_dir.as_deref(), fresh.as_ref(), &planner, sql);

        // The job's own setting may name a folder of another machine.
        let location = location.filter(|path| arguments.checkpoint_dir.is_some() || is_remote(path) || has_checkpoint(path));
        let stored = location.as_deref().map(|location| stored_job(session.console, &planner, location)).transpose()?;
        let (stored, record) = stored.unzip();

        // A job that resumes may keep the types and the rules that it began with.
        let is_older = |stored: &&JobPlan| {
            !stored.withheld_rules().is_empty() || fresh.as_ref().is_none_or(|fresh| fresh.edition() != stored.edition())
        };
        if let Some(stored) = stored.as_ref().filter(is_older) {
            planner = planner.edition(stored.edition()).version(stored.version());
        }

        // A copied database may have tables and columns that the job has not noticed yet.
        planner = match record {
            Some(record) => planner.stored_tables(&record),
            None if fresh.is_some_and(|fresh| fresh.table_check().is_some()) => planner.current_tables(sql)?,
            None => planner,
        };

        let planned = Planned::new(&planner, sql)?;
        let (tables, skipped) = tables::choose(&planned, stored.as_ref(), &arguments.tables)?;
        let wait = arguments.wait.unwrap_or(planned.plan.settings.checkpoint_interval.max(WAIT_MIN));
        Ok(Self {
            session,
            arguments,
            planner,
            checkpoints: location,
            tables,
            skipped,
            table_check: planned.plan.table_check(),
            wait,
        })
    }

    /// A plan whose sources and operators have not run yet.
    pub fn plan(&self) -> Result<Planned, Diagnostics> {
        Planned::new(&self.planner, &self.session.file.sql)
    }

    /// The checkpoint directory, if it is on this machine.
    pub fn local_checkpoints(&self) -> Option<&Path> {
        self.checkpoints.as_deref().filter(|location| !is_remote(location))
    }

    /// Whether its local checkpoint directory is known to be unused.
    pub fn is_stopped(&self) -> bool {
        self.local_checkpoints().is_some_and(|folder| SavepointSource::open(folder, &|_| {}).is_ok_and(|job| !job.is_running()))
    }

    /// The output that the job has prepared and not committed yet, as far as a local checkpoint tells. `None` if that can't be read
    /// just now.
    pub fn uncommitted(&self) -> Option<BTreeSet<(String, String)>> {
        let Some(folder) = self.local_checkpoints().filter(|_| !self.is_stopped()) else { return Some(BTreeSet::new()) };
        let stored = StoredCheckpoint::open(folder).ok()??;
        let parts = stored.checkpoint().parts.iter().enumerate().filter(|(worker, _)| !stored.is_published(*worker));
        let output = parts.flat_map(|(_, part)| part.output(stored.version()));
        Some(output.flat_map(|(_, sink, pieces)| pieces.iter().map(move |piece| (sink.to_owned(), piece.clone()))).collect())
    }

    /// The newest checkpoint, and the plan that wrote it.
    pub fn stored(&self) -> Result<(Stored, JobPlan), Diagnostics> {
        let stored = Stored::open(self.session.console, self.checkpoints.as_deref().ok_or_else(missing)?)?;
        let plan = plan_of(&self.planner, &stored.checkpoint)?;
        Ok((stored, plan))
    }

    pub fn pin_checkpoint(&self) -> Result<Pinned, Diagnostics> {
        let console = self.session.console;
        let say = |text: &str| console.info(text);
        let location = self.checkpoints.as_deref().ok_or_else(missing)?;
        let source = SavepointSource::open(location, &say)?;
        let folder = tempfile::tempdir().map_err(temporary_failed)?;
        let copy = folder.path().join("checkpoint");
        SavepointDestination::new(&copy, location, &say)?.write(&source.newest()?.ok_or_else(missing)?)?;

        let checkpoint = StoredCheckpoint::open(&copy)?.ok_or_else(missing)?;
        Ok(Pinned { plan: plan_of(&self.planner, &checkpoint)?, checkpoint, folder })
    }
}

fn missing() -> Diagnostic {
    Diagnostic::new(Code::FileUnreadable, "the job's checkpoints are gone").hint("verify it again")
}

fn has_checkpoint(directory: &Path) -> bool {
    directory.is_dir() && !matches!(StoredCheckpoint::open(directory), Ok(None))
}

/// The plan and the record of the newest checkpoint.
fn stored_job(console: &Console, planner: &Planner, location: &Path) -> Result<(JobPlan, String), Diagnostics> {
    let read = |stored: &StoredCheckpoint| Ok((plan_of(planner, stored)?, stored.record().unwrap_or_default().to_owned()));
    if is_remote(location) || !has_checkpoint(location) {
        return read(&open_stored(console, location)?.1);
    }
    // Unlike a plain read, this is repeated while the running job replaces its files.
    let pinned = SavepointSource::open(location, &|text| console.info(text))?.newest()?;
    read(pinned.ok_or_else(|| Diagnostic::internal("the checkpoint is gone"))?.checkpoint())
}
