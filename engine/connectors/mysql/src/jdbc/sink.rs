//! The sink: exactly once through the outbox, with a transaction for each checkpoint; or at least once, as rows come.
//!
//! With several workers it gets all rows on worker 0.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use arrow::datatypes::{Schema, SchemaRef};
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_base::ids::Epoch;
use tiderace_base::sync::lock;
use tiderace_connect::connect::copy::CopyOptions;
use tiderace_connect::connect::earlier_rows::{OwnedTarget, Owner, SoleWriter};
use tiderace_connect::connect::jdbc::{DEAD_LETTER_TABLE, Delivery, SCHEMA_EVOLUTION};
use tiderace_connect::connect::offline::{self, OfflineOutbox, OpenWriter};
use tiderace_connect::connect::outbox::{Outbox, OutboxWriter};
use tiderace_connect::connect::refusals::{self, Policy, Refusals, Refused};
use tiderace_connect::connect::{
    ChangelogMode, Changes, CommitRecovery, ConnectorStatus, CoreInit, JobRun, KnownTarget, PlannedSink, Rejected, RowKind,
    RunCheckpoints, SinkCapabilities, SinkRef, SinkWriter, TableSpec, TwoPhaseCommit,
};

use super::changes::{Batch, Change, Layout};
use super::ledger::{Ledger, Published};
use super::records::{self, CommitRecord};
use super::session::Session;
use super::target::Target;
use super::url::{Address, TableName};
use super::values::{Printer, print_row};
use crate::column::Column;

const COMMIT_TABLE: &str = "sink.commit-table";
/// At least once, a key's old and new spelling share a transaction if their epoch is no larger than this.
const EPOCH_BYTES_MAX: usize = 64 << 20;

#[derive(Debug)]
pub struct Settings {
    /// The table's name in the job.
    pub name: String,
    pub address: Address,
    pub table: TableName,
    pub commit_table: TableName,
    pub schema: SchemaRef,
    pub key: Vec<usize>,
    pub delivery: Delivery,
    pub refusals: Refusals,
    pub evolves_schema: bool,
    /// Set for a table of a copied database.
    pub copy: Option<Arc<CopyOptions>>,
    /// Rows that writers have taken, and the database hasn't confirmed.
    unsent: AtomicU64,
}

impl Settings {
    /// `None` unless the sink commits with them.
    pub fn checkpoints<'a>(&self, run: &'a JobRun) -> Option<&'a RunCheckpoints> {
        run.checkpoints.as_ref().filter(|_| self.delivery.is_exactly_once != Some(false))
    }

    pub fn note_sent(&self, rows: u64, refused: &Refused) {
        // Rows from an earlier process were never counted.
        self.unsent.fetch_sub(rows.min(self.unsent.load(Ordering::Relaxed)), Ordering::Relaxed);
        self.refusals.note(refused);
    }
}

pub fn plan(spec: &TableSpec<'_>) -> Result<SinkRef> {
    let (address, table) = super::locate(spec)?;
    let options = spec.options;
    if options.contains(DEAD_LETTER_TABLE) {
        let error = options.invalid(DEAD_LETTER_TABLE, "is not supported for MySQL");
        return Err(error.hint(format!("remove it; {}", refusals::HINT)));
    }

    let commit_table = match options.text(COMMIT_TABLE) {
        Some(_) => TableName::read(options, COMMIT_TABLE, &table.database)?,
        None => TableName { database: table.database.clone(), table: "tiderace_commits".to_owned() },
    };
    let settings = Settings {
        name: spec.name.to_owned(),
        schema: spec.schema.clone(),
        key: spec.primary_key.clone(),
        delivery: Delivery::read(options)?,
        refusals: Refusals::new(Policy::of(options)),
        evolves_schema: options.bool(SCHEMA_EVOLUTION)?.unwrap_or(false),
        copy: options.copy().cloned(),
        unsent: AtomicU64::new(0),
        address,
        table,
        commit_table,
    };

    let target = format!("MySQL table '{}'", options.required("table-name")?);
    Ok(Arc::new(Sink { settings: Arc::new(settings), target, run: Mutex::default() }))
}

#[derive(Clone, Default)]
struct Run {
    is_exactly_once: bool,
    /// `None` on workers that don't write.
    ledger: Option<Arc<Ledger>>,
}

struct Sink {
    settings: Arc<Settings>,
    target: String,
    run: Mutex<Run>,
}

impl std::fmt::Debug for Sink {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.settings.fmt(f)
    }
}

impl Sink {
    fn ledger(&self) -> Option<Arc<Ledger>> {
        lock(&self.run).ledger.clone()
    }
}

impl PlannedSink for Sink {
    fn accepts(&self, mode: ChangelogMode) -> bool {
        mode == ChangelogMode::Append || mode == ChangelogMode::Upsert && !self.settings.key.is_empty()
    }

    fn declare<'a>(&'a self, capabilities: &mut SinkCapabilities<'a>) {
        capabilities.supports_workers = true;
        capabilities.stores_by_key = true;
        capabilities.updates_columns = true;
        capabilities.needs_one_publisher = true;
        capabilities.is_at_least_once = self.settings.delivery.is_exactly_once == Some(false);
        capabilities.replaces_rows = !capabilities.is_at_least_once
            && (!self.settings.key.is_empty() || self.settings.copy.is_some())
            && !self.settings.delivery.allows_partial_commits;
        capabilities.shared_files = &[KnownTarget::FILE];
        capabilities.two_phase_commit = Some(self);
        capabilities.commit_recovery = Some(self);
        capabilities.owned_target = Some(self);
        capabilities.may_start_offline = true;
        capabilities.forces_partial_commits = self.settings.delivery.allows_partial_commits;
        capabilities.may_be_paused = self.settings.copy.as_ref().is_some_and(|copy| copy.pauses_when_refused());
        capabilities.offline_outbox = (!capabilities.is_at_least_once).then_some(self);
        self.settings.refusals.declare(capabilities);
    }

    fn target(&self) -> Option<String> {
        Some(self.target.clone())
    }

    fn begin(&self, run: &JobRun) -> Result<()> {
        let settings = &self.settings;
        settings.delivery.check(run)?;
        settings.refusals.begin(run);
        settings.unsent.store(0, Ordering::Relaxed);

        let ledger = (run.worker() == 0).then(|| Ledger::claim(settings, run)).transpose()?;
        let mut merging = ledger.iter().flat_map(|ledger| ledger.target.merging_columns());

        // A replay could not tell a later spelling of its key from another key.
        if run.checkpoints.is_some()
            && settings.checkpoints(run).is_none()
            && let Some(Column { name, collation, .. }) = merging.next()
        {
            let message = format!(
                "cannot write {} at least once: the collation {collation} of the key's column '{name}' takes different keys for one",
                settings.table
            );
            return Err(Diagnostic::new(Code::Unsupported, message).hint(
                "remove 'sink.delivery-guarantee' and 'sink.buffer-flush.*', or give the column the collation utf8mb4_0900_bin",
            ));
        }

        for Column { name, collation, .. } in merging.filter(|column| !column.collation.ends_with("_bin")) {
            tracing::warn!(
                sink = settings.name,
                hint = "if the job may have such keys, alter the column to the collation utf8mb4_0900_bin",
                "the collation {collation} of the key's column '{name}' may take different keys, such as 'a' and 'A', for one; the sink then refuses the second"
            );
        }

        if let Some(ledger) = ledger.as_ref().filter(|ledger| ledger.published.is_some()) {
            offline::remember(run, &ledger.target)?;
        }

        *lock(&self.run) = Run { is_exactly_once: settings.checkpoints(run).is_some(), ledger };
        Ok(())
    }

    fn end(&self) {
        *lock(&self.run) = Run::default();
    }

    fn status(&self) -> ConnectorStatus {
        ConnectorStatus {
            behind: Some(self.settings.unsent.load(Ordering::Relaxed)),
            waits_for: self.ledger().and_then(|ledger| ledger.session.monitor.waiting.get()),
            counts: vec![self.settings.refusals.count()],
        }
    }

    /// At least once, rows that block each other must share a transaction, too.
    fn needs_one_writer(&self) -> bool {
        self.ledger().is_some_and(|ledger| ledger.published.is_none() || ledger.target.merging_columns().next().is_some())
    }

    fn open(&self, _init: CoreInit, schema: SchemaRef, _mode: ChangelogMode) -> Result<Box<dyn SinkWriter>> {
        let Some(ledger) = self.ledger() else { return Ok(Box::new(Idle)) };
        let outlet = match &ledger.published {
            Some(published) => Outlet::Outbox(published.outbox.writer()),
            None => Outlet::Server(ledger.clone()),
        };
        Ok(Box::new(Writer::new(&self.settings, &ledger.target, &schema, outlet)))
    }
}

impl OfflineOutbox for Sink {
    fn offline_writers(&self, run: &JobRun) -> Result<Option<OpenWriter>> {
        let Some((checkpoints, target)) = run.checkpoints.as_ref().zip(offline::recall::<Target>(run)?) else { return Ok(None) };
        let outbox = Outbox::open(&checkpoints.folder)?;
        let settings = self.settings.clone();

        Ok(Some(Box::new(move |_, schema, _| {
            Ok(Box::new(Writer::new(&settings, &target, &schema, Outlet::Outbox(outbox.writer()))))
        })))
    }
}

impl TwoPhaseCommit for Sink {
    fn begin_checkpoints(&self, _job: &str, _number: u64) -> Result<bool> {
        Ok(lock(&self.run).is_exactly_once)
    }

    fn commit(&self, version: u64, pieces: &[String]) -> Result<()> {
        match self.ledger().filter(|ledger| ledger.published.is_some()) {
            Some(ledger) => ledger.commit(version, pieces),
            None => Outbox::refuse_unsent(pieces),
        }
    }

    fn remove_uncommitted(&self) -> Result<()> {
        self.ledger().map_or(Ok(()), |ledger| ledger.remove_uncommitted())
    }

    fn piece_bytes(&self, pieces: &[String]) -> u64 {
        Outbox::bytes(pieces)
    }

    fn holds_back(&self, pieces: &[String]) -> Result<bool> {
        self.ledger().map_or(Ok(false), |ledger| ledger.holds_back(pieces))
    }

    fn has_foreign_keys(&self) -> bool {
        self.ledger().is_some_and(|ledger| !ledger.target.parents.is_empty())
    }
}

impl OwnedTarget for Sink {
    fn owner(&self, job: &str) -> Result<Owner> {
        let Settings { address, table, commit_table, .. } = &*self.settings;
        Session::of(&JobRun::default(), &address.server).persist(0, |connection| {
            let has_rows = records::exists(connection, table)?
                && !connection.rows::<1>(&format!("SELECT 1 FROM {table} LIMIT 1"))?.is_empty();
            let record = records::exists(connection, commit_table)?.then(|| CommitRecord::of_writer(commit_table, table));
            let writer = record.map_or(Ok(None), |record| record.peek(connection))?;
            Ok(Owner::of(has_rows, writer.map(SoleWriter::from_numbers), job))
        })
    }
}

impl CommitRecovery for Sink {
    fn published_version(&self, run: &JobRun) -> Result<Option<u64>> {
        let settings = &self.settings;
        let Some(checkpoints) = settings.checkpoints(run) else { return Ok(None) };
        Session::of(run, &settings.address.server).persist(0, |connection| {
            if !records::exists(connection, &settings.commit_table)? {
                return Ok(None);
            }
            Ok(Published::record(settings, &checkpoints.job).peek(connection)?.map(|[checkpoint, _]: [u64; 2]| checkpoint))
        })
    }

    fn commit_earlier(&self, earlier: &RunCheckpoints, pieces: &[String]) -> Result<()> {
        if Outbox::records_in(&earlier.folder, pieces) == 0 || Outbox::open(&earlier.folder)?.sent()? >= earlier.version {
            return Ok(());
        }
        self.ledger().map_or_else(|| Outbox::refuse_unsent(pieces), |ledger| ledger.commit_earlier(earlier, pieces))
    }
}

/// A writer of a worker that gets no rows.
struct Idle;

impl SinkWriter for Idle {
    fn write(&mut self, _epoch: Epoch, _changes: &Changes) -> Result<()> {
        Err(Diagnostic::internal("a sink got rows on a worker that doesn't publish"))
    }

    fn finish(&mut self) -> Result<()> {
        Ok(())
    }
}

enum Outlet {
    Outbox(OutboxWriter),
    /// Changes go to the writer's batch, and from there to the server.
    Server(Arc<Ledger>),
}

struct Writer {
    settings: Arc<Settings>,
    layout: Layout,
    /// For each of the layout's columns, its field.
    columns: Vec<(usize, Column)>,
    outlet: Outlet,
    /// Whether the outbox's piece has the layout.
    has_layout: bool,
    values: String,
    batch: Batch,
    flushed: Instant,
    rejected: Vec<Rejected>,
}

impl Writer {
    fn new(settings: &Arc<Settings>, target: &Target, schema: &Schema, outlet: Outlet) -> Self {
        let (layout, columns) = target.select(schema);
        Self {
            settings: settings.clone(),
            layout,
            columns,
            outlet,
            has_layout: false,
            values: String::new(),
            batch: Batch::default(),
            flushed: Instant::now(),
            rejected: Vec::new(),
        }
    }

    fn is_full(&self) -> bool {
        self.batch.is_full() || self.batch.rows() >= self.settings.delivery.flush_rows
    }

    fn flush(&mut self) -> Result<()> {
        if let Outlet::Server(ledger) = &self.outlet
            && self.batch.rows() > 0
        {
            self.flushed = Instant::now();
            self.rejected.extend(ledger.write(&self.layout, &self.batch)?.into_letters());
            self.batch.clear();
        }
        Ok(())
    }
}

impl SinkWriter for Writer {
    fn write(&mut self, _epoch: Epoch, Changes { rows, kinds }: &Changes) -> Result<()> {
        let key_count = self.layout.key.len();
        let zone = self.settings.address.zone;
        let printers =
            self.columns.iter().enumerate().map(|(place, (at, column))| Printer::of(rows, *at, column, zone, place < key_count));
        let printers = printers.collect::<Result<Vec<_>>>()?;
        let (key, others) = printers.split_at(key_count);
        self.settings.unsent.fetch_add(rows.num_rows() as u64, Ordering::Relaxed);

        for row in 0..rows.num_rows() {
            self.values.clear();
            print_row(key, row, &mut self.values)?;
            let is_delete = kinds.as_ref().is_some_and(|kinds| kinds[row] == RowKind::Delete);
            let key_bytes = self.values.len();

            if !is_delete && !others.is_empty() {
                self.values.extend((key_count > 0).then_some(','));
                print_row(others, row, &mut self.values)?;
            }

            let change = Change { is_delete, key_bytes, values: self.values.as_str().into() };
            match &mut self.outlet {
                Outlet::Outbox(outbox) if self.has_layout => change.store(&[], outbox)?,
                Outlet::Outbox(outbox) => {
                    change.store(&serde_json::to_vec(&self.layout).map_err(Diagnostic::internal)?, outbox)?
                }
                Outlet::Server(_) => self.batch.push(&change),
            }
            self.has_layout = true;
        }

        let is_due = if self.layout.merges_keys() { self.batch.bytes() >= EPOCH_BYTES_MAX } else { self.is_full() };
        if is_due || self.settings.refusals.policy.keeps_rows() { self.flush() } else { Ok(()) }
    }

    fn take_rejected(&mut self) -> Vec<Rejected> {
        std::mem::take(&mut self.rejected)
    }

    fn end_epoch(&mut self, _epoch: Epoch) -> Result<()> {
        if self.is_full() || self.flushed.elapsed() >= self.settings.delivery.flush_interval {
            self.flush()?;
        }
        Ok(())
    }

    fn prepare(&mut self) -> Result<Vec<String>> {
        self.flush()?;
        self.has_layout = false;
        match &mut self.outlet {
            Outlet::Outbox(outbox) => outbox.prepare(),
            Outlet::Server(ledger) => ledger.store_commits().map(|()| Vec::new()),
        }
    }

    fn finish(&mut self) -> Result<()> {
        self.flush()
    }
}
