//! Plans the job that is verified, and keeps the declarations of its tables.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use arrow::datatypes::SchemaRef;
use tiderace_engine::connect::memory::MemoryOutput;
use tiderace_engine::connect::{Connector, Options, SinkRef, SourceRef, TableSpec};
use tiderace_engine::error::{Code, Diagnostic, Diagnostics, Result};
use tiderace_engine::plan::{JobPlan, Planner, Program, TableCheck};
use tiderace_engine::runtime::remote::is_remote;
use tiderace_engine::runtime::restore::StoredCheckpoint;
use tiderace_engine::runtime::savepoint::{SavepointDestination, SavepointSource};
use tiderace_engine::sync::lock;
use tiderace_node::job::planning;
use tiderace_runner::checkpoint_location;

use super::report::TableReport;
use super::session::{Session, temporary_failed};
use super::tables::{self, Table};
use crate::diff::open_stored;
use crate::output::console::Console;

/// At-least-once sinks write this often, whatever the interval of checkpoints.
const WAIT_MIN: Duration = Duration::from_secs(1);

/// A table as its connector gets it.
#[derive(Clone, Debug)]
pub(super) struct Declaration {
    pub name: String,
    pub options: Options,
    pub schema: SchemaRef,
    pub physical: SchemaRef,
    pub metadata: Vec<(usize, String)>,
    pub primary_key: Vec<usize>,
    pub partitioned_by: Vec<usize>,
}

impl Declaration {
    fn of(table: &TableSpec<'_>) -> Self {
        Self {
            name: table.name.to_owned(),
            options: table.options.clone(),
            schema: table.schema.clone(),
            physical: table.physical.clone(),
            metadata: table.metadata.clone(),
            primary_key: table.primary_key.clone(),
            partitioned_by: table.partitioned_by.clone(),
        }
    }

    pub fn connector(&self) -> Result<&Connector> {
        self.options.connectors().require(self.options.required("connector")?)
    }

    pub fn connector_name(&self) -> &'static str {
        self.connector().map_or("", |connector| connector.spec().name)
    }

    pub fn into_source(self) -> Result<SourceRef> {
        let make = self.connector()?.spec().source.ok_or_else(|| Diagnostic::internal("the connector has no source"))?;
        let Self { name, options, schema, physical, metadata, primary_key, partitioned_by } = self;
        make(&TableSpec { name: &name, schema, physical, metadata, primary_key, partitioned_by, options: &options })
    }
}

/// Takes note of the tables, and leaves them to their connectors.
#[derive(Debug, Default)]
struct Recorder {
    sources: Mutex<Vec<Declaration>>,
    sinks: Mutex<Vec<Declaration>>,
}

impl Program for Recorder {
    fn source(&self, table: &TableSpec<'_>) -> Result<Option<SourceRef>> {
        lock(&self.sources).push(Declaration::of(table));
        Ok(None)
    }

    fn sink(&self, table: &TableSpec<'_>) -> Result<Option<SinkRef>> {
        lock(&self.sinks).push(Declaration::of(table));
        Ok(None)
    }

    fn result(&self, _name: &str, _schema: &SchemaRef) -> SinkRef {
        MemoryOutput::default().sink()
    }
}

/// The job's own plan. Nothing in it is open.
pub(super) struct Planned {
    pub plan: JobPlan,
    sources: Vec<Declaration>,
    sinks: Vec<Declaration>,
}

impl Planned {
    fn new(planner: &Planner, sql: &str) -> Result<Self, Diagnostics> {
        let recorder = Arc::new(Recorder::default());
        let plan = planner.clone().program(recorder.clone()).plan(sql)?;
        let take = |list| std::mem::take(&mut *lock(list));
        Ok(Self { plan, sources: take(&recorder.sources), sinks: take(&recorder.sinks) })
    }

    /// `None` for rows that the SQL itself holds. An `EXPLAIN` may have declared the table with other columns.
    pub fn source(&self, name: &str, source: &SourceRef) -> Option<&Declaration> {
        let schema = source.planned().schema();
        let is_it = |table: &&Declaration| table.name == name && schema.fields().starts_with(table.schema.fields());
        self.sources.iter().rev().find(is_it).or_else(|| self.sources.iter().rev().find(|table| table.name == name))
    }

    pub fn sink(&self, name: &str) -> Option<&Declaration> {
        self.sinks.iter().rev().find(|table| table.name == name)
    }
}

/// A copy of the job's newest checkpoint, which the running job can't remove.
pub(super) struct Pinned {
    pub checkpoint: StoredCheckpoint,
    /// The plan that wrote it.
    pub plan: JobPlan,
    pub folder: tempfile::TempDir,
}

pub(super) struct VerifiedJob<'s> {
    session: &'s Session<'s>,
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
    pub fn open(session: &'s Session<'s>) -> Result<Self, Diagnostics> {
        let sql = &session.file.sql;
        let arguments = session.arguments;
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
        Ok(Self { session, planner, checkpoints: location, tables, skipped, table_check: planned.plan.table_check(), wait })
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

    pub fn pin_checkpoint(&self) -> Result<Pinned, Diagnostics> {
        let console = self.session.console;
        let say = |text: &str| console.info(text);
        let missing = || Diagnostic::new(Code::FileUnreadable, "the job's checkpoints are gone").hint("verify it again");
        let location = self.checkpoints.as_deref().ok_or_else(missing)?;
        let source = SavepointSource::open(location, &say)?;
        let folder = tempfile::tempdir().map_err(temporary_failed)?;
        let copy = folder.path().join("checkpoint");
        SavepointDestination::new(&copy, location, &say)?.write(&source.newest()?.ok_or_else(missing)?)?;

        let checkpoint = StoredCheckpoint::open(&copy)?.ok_or_else(missing)?;
        Ok(Pinned { plan: plan_of(&self.planner, &checkpoint)?, checkpoint, folder })
    }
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

fn plan_of(planner: &Planner, checkpoint: &StoredCheckpoint) -> Result<JobPlan, Diagnostics> {
    // Spans are those of the stored SQL, which isn't shown.
    let plain = |errors: Diagnostics| Diagnostics(errors.0.into_iter().map(|error| Diagnostic { span: None, ..error }).collect());
    planner.plan_stored(checkpoint, None).map(|(plan, _)| plan).map_err(plain)
}
