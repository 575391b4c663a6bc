//! The sink: exactly once through the outbox, with a transaction for each checkpoint; or at least once, from each core as rows come.
//!
//! With several workers an exactly-once sink gets all rows on worker 0, so that a checkpoint stays one transaction.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Instant;

use arrow::datatypes::SchemaRef;
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_base::ids::Epoch;
use tiderace_connect::connect::copy::CopyOptions;
use tiderace_connect::connect::earlier_rows::{OwnedTarget, Owner};
use tiderace_connect::connect::jdbc::{Delivery, SCHEMA_EVOLUTION};
use tiderace_connect::connect::offline::{self, OfflineOutbox, OpenWriter};
use tiderace_connect::connect::outbox::{Outbox, OutboxWriter};
use tiderace_connect::connect::refusals::Refused;
use tiderace_connect::connect::{
    ChangelogMode, Changes, CommitRecovery, ConnectorStatus, CoreInit, JobRun, KnownTarget, PlannedSink, Rejected, RowKind,
    RunCheckpoints, SinkCapabilities, SinkRef, SinkWriter, TableSpec, TwoPhaseCommit,
};
use tiderace_connect::connection::Waiting;

use super::block::{Block, Target};
use super::columns::{Columns, Conversion};
use super::fence::Fence;
use super::group::{Member, TargetChecks};
use super::known_table::KnownTable;
use super::ledger::{self, BEGIN, Ledger, Load, LoadSet, commit_table};
use super::link::Link;
use super::ordered::{self, Stages};
use super::receipts::Receipts;
use super::refusals::Handling;
use super::stamps::{Stamps, has_rows, may_have_rows};
use super::{evolution, sole_writer};
use crate::catalog::full_name;
use crate::connection::Connection;
use crate::fault::{PgResult, Stop};
use crate::server::{Preference, Server};

#[derive(Debug)]
pub struct Settings {
    pub server: Server,
    /// The table's name in the job, and in the database.
    pub name: String,
    pub table: String,
    pub schema: SchemaRef,
    pub key: Vec<usize>,
    evolves_schema: bool,
    /// Set for a table of a copied database.
    pub copy: Option<Arc<CopyOptions>>,
    pub delivery: Delivery,
    commit_table: Option<String>,
    refusals: Handling,
    pub waiting: Waiting,
    /// Rows that writers have taken, and the database hasn't confirmed.
    unsent: AtomicU64,
}

impl Settings {
    fn is_fenced(&self) -> bool {
        self.delivery.keeps_records && !self.key.is_empty()
    }

    /// `None` unless the sink commits with them.
    fn checkpoints<'a>(&self, run: &'a JobRun) -> Option<&'a RunCheckpoints> {
        run.checkpoints.as_ref().filter(|_| self.delivery.is_exactly_once != Some(false))
    }

    /// Fails with TR-3203 if the table has rows that the volume doesn't account for.
    fn check_history(&self, connection: &mut Connection, run: &JobRun, table: &str) -> PgResult<()> {
        let Some(history) = run.write_history().filter(|_| self.is_fenced()) else { return Ok(()) };
        if let Some(RunCheckpoints { job, version, .. }) = self.checkpoints(run) {
            let last = ledger::last_commit(connection, self.commit_table.as_deref(), table, job, &self.name)?;
            // The ledger refuses an old copy, which no option overrides.
            if last.is_some_and(|last| last > *version) {
                return Ok(());
            }
        }

        Stamps::check(connection, table, history, run.has_updates())
    }

    fn review_earlier_rows(&self, connection: &mut Connection, run: &JobRun, table: &str) -> PgResult<()> {
        if run.worker() != 0 {
            return Ok(());
        }
        let keeps_other_rows = run.has_updates() && !run.is_resync();
        let is_filled = keeps_other_rows && !evolution::has_written(self, run)? && has_rows(connection, table)?;
        sole_writer::review(connection, run, &self.name, table, is_filled)
    }

    /// Ends the commit of an earlier run that holds its locks.
    fn evict(&self, connection: &mut Connection, run: &JobRun, table: &str) -> PgResult<()> {
        let Some(checkpoints) = self.checkpoints(run) else { return Ok(()) };
        let table = commit_table(connection, self.commit_table.as_deref(), table)?;
        let number = run.generation().filter(|generation| generation.series != 0).map(|generation| generation.run);
        ledger::evict(connection, &table, &self.name, checkpoints, number)
    }

    fn note_sent(&self, rows: u64, refused: &Refused) {
        // Rows from an earlier process were never counted.
        self.unsent.fetch_sub(rows.min(self.unsent.load(Ordering::Relaxed)), Ordering::Relaxed);
        self.refusals.rule.note(refused);
    }
}

pub fn plan(spec: &TableSpec<'_>) -> Result<SinkRef> {
    let (mut server, table) = super::address(spec)?;
    let options = spec.options;
    if !server.fallbacks.is_empty() {
        server.preference = Preference::Require(false);
    }

    let delivery = Delivery::read(options)?;
    let refusals = Handling::read(options)?;
    let settings = Settings {
        name: spec.name.to_owned(),
        schema: spec.schema.clone(),
        key: spec.primary_key.clone(),
        commit_table: if delivery.is_exactly_once == Some(false) {
            None
        } else {
            options.text("sink.commit-table").map(str::to_owned)
        },
        evolves_schema: options.bool(SCHEMA_EVOLUTION)?.unwrap_or(false),
        copy: options.copy().cloned(),
        waiting: Waiting::default(),
        unsent: AtomicU64::new(0),
        refusals,
        server,
        table,
        delivery,
    };
    Ok(Arc::new(JdbcSink { settings: Arc::new(settings), run: Mutex::default(), member: Mutex::default() }))
}

/// State set up at the start of a run.
struct Run {
    target: Target,
    columns: Columns,
    refusals: Handling,
    /// Whether the table needed [`ordered`] at the start.
    is_ordered: bool,
    /// See [`JobRun::is_new_target`].
    is_new_target: bool,
    /// See [`JobRun::is_resync`].
    is_resync: bool,
    /// `None` if the sink needs none, or the role may not keep them.
    stamps: Option<Stamps>,
    known: Option<Arc<KnownTable>>,
    role: Role,
    link: Link,
}

enum Role {
    AtLeastOnce(Option<Fence>, Option<Arc<Receipts>>),
    /// Worker 0 of several, until it learns the run's number.
    Unclaimed(RunCheckpoints),
    Publisher(Arc<Member>),
    /// Any other worker of an exactly-once sink.
    Idle,
}

struct JdbcSink {
    settings: Arc<Settings>,
    run: Mutex<Option<Run>>,
    /// The publisher, for calls that must not wait for a commit, which holds the lock of `run`.
    member: Mutex<Weak<Member>>,
}

impl std::fmt::Debug for JdbcSink {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.settings.fmt(f)
    }
}

impl JdbcSink {
    fn with_run<T>(&self, work: impl FnOnce(&mut Run) -> Result<T>) -> Result<T> {
        let mut run = self.run.lock().unwrap_or_else(PoisonError::into_inner);
        work(run.as_mut().ok_or_else(|| Diagnostic::new(Code::Internal, "a sink was used before its run began"))?)
    }

    fn claim(
        &self,
        connection: &mut Connection,
        target: &Target,
        checkpoints: &RunCheckpoints,
        run: Option<u64>,
        is_new: bool,
    ) -> PgResult<Ledger> {
        let table = commit_table(connection, self.settings.commit_table.as_deref(), &target.table)?;
        Ledger::claim(connection, &table, &self.settings.name, checkpoints, run, is_new)
    }

    fn become_publisher(&self, run: &mut Run, checkpoints: &RunCheckpoints, number: Option<u64>) -> PgResult<()> {
        let mut connection = run.link.take()?;
        if run.is_resync {
            let table = commit_table(&mut connection, self.settings.commit_table.as_deref(), &run.target.table)?;
            ledger::forgive_losses(&mut connection, &table, &self.settings.name, checkpoints)?;
        }

        let ledger = self.claim(&mut connection, &run.target, checkpoints, number, run.is_new_target)?;
        let refusals = run.refusals.clone();
        let checks = TargetChecks { stamps: run.stamps.clone(), known: run.known.clone() };
        let member = Member::join(&mut connection, &self.settings, &run.target, checkpoints, ledger, refusals, checks)?;
        *self.member.lock().unwrap_or_else(PoisonError::into_inner) = Arc::downgrade(&member);
        run.role = Role::Publisher(member);
        run.link.keep(connection);
        Ok(())
    }

    /// Leaves the table to worker 0, which may not have created or altered it yet.
    fn stand_by(&self, run: &JobRun, link: Link) -> PgResult<Run> {
        let mut connection = link.take()?;
        let table = evolution::find(&mut connection, &self.settings.table)?;
        table.as_ref().map_or(Ok(()), |table| self.settings.check_history(&mut connection, run, table))?;
        link.keep(connection);

        let columns = Columns::none(table.unwrap_or_else(|| self.settings.table.clone()));
        Ok(Run {
            target: columns.target(),
            columns,
            refusals: self.settings.refusals.clone(),
            is_ordered: false,
            is_new_target: run.is_new_target(),
            is_resync: run.is_resync(),
            stamps: None,
            known: None,
            role: Role::Idle,
            link,
        })
    }

    fn start(&self, run: &JobRun) -> PgResult<Run> {
        let settings = &self.settings;
        let job = run.without_sinks();
        let stop: Stop = Arc::new(move || job.is_aborted());
        let checkpoints = settings.checkpoints(run);
        let link = Link::new(settings, stop.clone());
        let link = if checkpoints.is_some() { link.shared(run) } else { link };
        let is_writing = checkpoints.is_none() || run.worker() == 0;
        if settings.evolves_schema && !is_writing {
            return self.stand_by(run, link);
        }

        let mut connection = link.take()?;
        let table = match settings.evolves_schema {
            true => evolution::create(&mut connection, settings, run)?,
            false => full_name(&mut connection, &settings.table)?,
        };
        let read_columns = |connection: &mut Connection| Columns::read(connection, &table, &settings.schema, &settings.key);
        let is_altered = settings.evolves_schema && !evolution::changes(&mut connection, settings, run, &table)?.is_empty();
        let columns = (!is_altered).then(|| read_columns(&mut connection)).transpose()?;
        let history = run.write_history().filter(|_| settings.is_fenced());

        // This check only spares a job that is still running. The one after the fence decides.
        settings.check_history(&mut connection, run, &table)?;
        let unfenced = |refusal| run.report_unfenced(refusal, checkpoints.is_some());

        // Before any write, as a transaction of an earlier run may hold locks.
        let fence = match run.generation().filter(|_| settings.is_fenced()) {
            // A sink that has changed to exactly-once delivery still fences its earlier runs.
            Some(generation) if checkpoints.is_none() || Fence::was_claimed(&mut connection, &table, generation)? => {
                Fence::claim(&mut connection, &table, generation, &stop, &unfenced)?
            }
            _ => None,
        };

        if fence.is_some() {
            settings.check_history(&mut connection, run, &table)?;
        }

        let accepted = settings.delivery.accepted_loss.as_deref();
        if is_altered {
            settings.evict(&mut connection, run, &table)?;
            KnownTable::open(&mut connection, &table, run, accepted)?
                .map_or(Ok(()), |known| known.before_rewrite(&mut connection))?;
            evolution::alter(&mut connection, settings, run, &table, &stop)?;
        }

        let columns = columns.map_or_else(|| read_columns(&mut connection), Ok)?;
        let target = columns.target();

        // Detect a missing privilege or unique index now, not when a checkpoint has rows that can't be sent.
        connection.execute("BEGIN")?;
        Handling::default().apply(&mut connection, &Block::new(target.clone()).take())?;
        connection.execute("ROLLBACK")?;

        let refusals = settings.refusals.open(&mut connection)?;
        settings.unsent.store(0, Ordering::Relaxed);

        let is_stamped = checkpoints.is_none() || run.has_updates() && run.worker() == 0;
        if is_stamped && history.is_some() {
            // A commit locks the stamp too.
            settings.evict(&mut connection, run, &table)?;
        }

        let stamps = history
            .filter(|_| is_stamped)
            .map_or(Ok(None), |history| Stamps::open(&mut connection, &target.table, history, &unfenced))?;
        settings.review_earlier_rows(&mut connection, run, &table)?;

        // Only the workers that write keep their record up to date.
        let known =
            if is_writing { KnownTable::open(&mut connection, &target.table, run, accepted)?.map(Arc::new) } else { None };

        let role = match checkpoints {
            None if settings.delivery.keeps_records => {
                Role::AtLeastOnce(fence, Receipts::open(&mut connection, &target.table, run, accepted)?.map(Arc::new))
            }
            None => Role::AtLeastOnce(fence, None),
            Some(checkpoints) if run.worker() == 0 => Role::Unclaimed(checkpoints.clone()),
            Some(_) => Role::Idle,
        };

        let is_ordered = ordered::is_needed(&mut connection, &target)?;
        if checkpoints.is_some() {
            link.keep(connection);
        }

        let mut started = Run {
            target,
            columns,
            refusals,
            is_ordered,
            is_new_target: run.is_new_target(),
            is_resync: run.is_resync(),
            stamps,
            known,
            role,
            link,
        };

        if let Some(checkpoints) = checkpoints.filter(|_| run.workers() == 1) {
            self.become_publisher(&mut started, checkpoints, None)?;
        }

        Ok(started)
    }
}

impl PlannedSink for JdbcSink {
    fn target(&self) -> Option<String> {
        Some(format!("table '{}'", self.settings.table))
    }

    fn declare<'a>(&'a self, capabilities: &mut SinkCapabilities<'a>) {
        capabilities.supports_workers = true;
        capabilities.stores_by_key = true;
        capabilities.updates_columns = true;
        capabilities.stores_instants = true;
        capabilities.needs_one_publisher = self.settings.delivery.is_exactly_once != Some(false);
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
        self.settings.refusals.rule.declare(capabilities);
    }

    fn accepts(&self, mode: ChangelogMode) -> bool {
        mode == ChangelogMode::Append || mode == ChangelogMode::Upsert && !self.settings.key.is_empty()
    }

    fn needs_one_writer(&self) -> bool {
        self.with_run(|run| Ok(run.columns.merges_keys())).unwrap_or(false)
    }

    fn begin(&self, run: &JobRun) -> Result<()> {
        self.settings.delivery.check(run)?;
        self.settings.refusals.rule.begin(run);
        let started = self.start(run).map_err(|fault| fault.diagnose(&self.settings.server, Code::SinkUnavailable))?;
        if matches!(started.role, Role::Unclaimed(_)) {
            offline::remember(run, &started.columns)?;
        }

        *self.run.lock().unwrap_or_else(PoisonError::into_inner) = Some(started);
        Ok(())
    }

    fn end(&self) {
        *self.run.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }

    fn status(&self) -> ConnectorStatus {
        let Settings { unsent, refusals, waiting, .. } = &*self.settings;
        let counts = vec![refusals.rule.count()];
        ConnectorStatus { behind: Some(unsent.load(Ordering::Relaxed)), counts, ..waiting.status() }
    }

    fn open(&self, init: CoreInit, schema: SchemaRef, _mode: ChangelogMode) -> Result<Box<dyn SinkWriter>> {
        let writer = self.with_run(|run| {
            let outlet = match &run.role {
                Role::Publisher(member) => Outlet::Outbox(member.ledger.outbox.writer()),
                Role::AtLeastOnce(fence, receipts) => {
                    let link = Link::new(&self.settings, run.link.stop.clone());
                    let fence = fence.clone();
                    let receipts = receipts.clone();
                    let stamps = run.stamps.clone();
                    let known = run.known.clone();
                    Outlet::Server(link, Box::new(Guards { core: init.core.0.into(), fence, receipts, stamps, known }))
                }
                Role::Unclaimed(_) | Role::Idle => Outlet::None,
            };

            let (target, conversions) = match run.role {
                Role::Idle => (run.target.clone(), Vec::new()),
                _ => run.columns.select(&schema)?,
            };
            if init.core.0 == 0 {
                for conversion in &conversions {
                    conversion.warn_of_summer_time();
                }
            }

            Ok(Writer {
                settings: self.settings.clone(),
                refusals: run.refusals.clone(),
                is_ordered: run.is_ordered,
                conversions,
                block: Block::new(target),
                outlet,
                flushed: Instant::now(),
                rejected: Vec::new(),
            })
        })?;
        Ok(Box::new(writer))
    }
}

impl TwoPhaseCommit for JdbcSink {
    fn begin_checkpoints(&self, _job: &str, number: u64) -> Result<bool> {
        self.with_run(|run| {
            if let Role::Unclaimed(checkpoints) = &run.role {
                let claimed = self.become_publisher(run, &checkpoints.clone(), Some(number));
                claimed.map_err(|fault| fault.diagnose(&self.settings.server, Code::SinkUnavailable))?;
            }
            Ok(!matches!(run.role, Role::AtLeastOnce(..)))
        })
    }

    fn commit(&self, version: u64, pieces: &[String]) -> Result<()> {
        self.with_run(|Run { role, link, .. }| {
            let Role::Publisher(member) = role else { return Outbox::refuse_unsent(pieces) };
            // Only a Kafka sink of the same name has pieces that are not files.
            if pieces.chunks(1).any(|piece| Outbox::records(piece) == 0 && !SinkCapabilities::is_replacement(piece)) {
                Outbox::refuse_unsent(pieces)?;
            }

            let Some(mut group) = member.offer(version, pieces)? else { return Ok(()) };
            group.retain(|linked| linked.iter().any(|(_, pieces)| !pieces.is_empty()));
            if group.is_empty() {
                return Ok(());
            }

            let refused = link.persist(|connection| {
                for (member, _) in group.iter().flatten().filter(|(_, pieces)| !pieces.is_empty()) {
                    let checked = member.known.as_ref().map_or(Ok(()), |known| known.before_write(connection));
                    checked.inspect_err(|fault| member.refusals.note_fault(fault))?;
                }

                let mut sets = Vec::new();
                for linked in &group {
                    let is_ordered = match &linked[..] {
                        [(only, _)] => ordered::is_needed(connection, &only.target)?,
                        several => several.iter().all(|(member, _)| member.may_stage),
                    };
                    let loads = linked.iter().filter(|(_, pieces)| !pieces.is_empty());
                    let loads = loads.map(|(member, pieces)| Load {
                        ledger: &member.ledger,
                        target: &member.target,
                        refusals: &member.refusals,
                        pieces,
                        stamp: member.stamps.as_ref().map(|stamps| stamps.of_checkpoint(version)),
                    });
                    sets.push(LoadSet { server: &linked[0].0.settings.server, loads: loads.collect(), is_ordered });
                }

                ledger::commit(connection, version, &sets)
            })?;
            for ((member, pieces), refused) in group.iter().flatten().filter(|(_, pieces)| !pieces.is_empty()).zip(refused) {
                member.settings.note_sent(Outbox::records(pieces), &refused);
            }

            Ok(())
        })
    }

    fn holds_back(&self, pieces: &[String]) -> Result<bool> {
        let member = self.member.lock().unwrap_or_else(PoisonError::into_inner).upgrade();
        member.map_or(Ok(false), |member| member.holds_back(pieces))
    }

    fn has_foreign_keys(&self) -> bool {
        let member = self.member.lock().unwrap_or_else(PoisonError::into_inner).upgrade();
        member.is_some_and(|member| member.has_parents())
    }

    fn piece_bytes(&self, pieces: &[String]) -> u64 {
        Outbox::bytes(pieces)
    }

    fn remove_uncommitted(&self) -> Result<()> {
        self.with_run(|run| if let Role::Publisher(member) = &run.role { member.remove_uncommitted() } else { Ok(()) })
    }
}

impl OfflineOutbox for JdbcSink {
    fn offline_writers(&self, run: &JobRun) -> Result<Option<OpenWriter>> {
        let Some((checkpoints, columns)) = run.checkpoints.as_ref().zip(offline::recall::<Columns>(run)?) else {
            return Ok(None);
        };
        let outbox = Outbox::open(&checkpoints.folder)?;
        let settings = self.settings.clone();

        Ok(Some(Box::new(move |_, schema, _| {
            let (target, conversions) = columns.select(&schema)?;
            Ok(Box::new(Writer {
                settings: settings.clone(),
                refusals: settings.refusals.clone(),
                is_ordered: false,
                conversions,
                block: Block::new(target),
                outlet: Outlet::Outbox(outbox.writer()),
                flushed: Instant::now(),
                rejected: Vec::new(),
            }))
        })))
    }
}

impl OwnedTarget for JdbcSink {
    fn owner(&self, job: &str) -> Result<Owner> {
        let settings = &self.settings;
        let found = Link::new(settings, Arc::new(|| false)).take().and_then(|mut connection| {
            let Some(table) = evolution::find(&mut connection, &settings.table)? else { return Ok(Owner::ThisJob) };
            // A role that may not read the table can't tell that it is empty.
            let may_have_rows = may_have_rows(&mut connection, &table)?;
            Ok(Owner::of(may_have_rows, sole_writer::read(&mut connection, &table)?, job))
        });
        found.map_err(|fault| fault.diagnose(&settings.server, Code::SinkUnavailable))
    }
}

impl CommitRecovery for JdbcSink {
    fn published_version(&self, run: &JobRun) -> Result<Option<u64>> {
        let settings = &self.settings;
        let Some(checkpoints) = settings.checkpoints(run) else { return Ok(None) };

        let job = run.clone();
        let found = Link::new(settings, Arc::new(move || job.is_aborted())).take().and_then(|mut connection| {
            let table = match settings.evolves_schema {
                true => evolution::find(&mut connection, &settings.table)?,
                false => Some(Columns::read(&mut connection, &settings.table, &settings.schema, &settings.key)?.target().table),
            };
            let Some(table) = table else { return Ok(None) };
            ledger::last_commit(&mut connection, settings.commit_table.as_deref(), &table, &checkpoints.job, &settings.name)
        });
        found.map_err(|fault| fault.diagnose(&settings.server, Code::SinkUnavailable))
    }

    fn commit_earlier(&self, earlier: &RunCheckpoints, pieces: &[String]) -> Result<()> {
        if Outbox::records_in(&earlier.folder, pieces) == 0 || Outbox::open(&earlier.folder)?.sent()? >= earlier.version {
            return Ok(());
        }

        let refused = self.with_run(|Run { target, refusals, is_ordered, stamps, link, .. }| {
            let stamp = stamps.as_ref().map(|stamps| stamps.of_revision(&earlier.job)).transpose()?;
            link.persist(|connection| {
                // That revision counts its runs separately.
                let ledger = &self.claim(connection, target, earlier, None, false)?;
                let loads = vec![Load { ledger, target, refusals, pieces, stamp: stamp.clone() }];
                ledger::commit(
                    connection,
                    earlier.version,
                    &[LoadSet { server: &self.settings.server, loads, is_ordered: *is_ordered }],
                )
            })
        })?;
        for refused in &refused {
            self.settings.note_sent(0, refused);
        }
        Ok(())
    }
}

enum Outlet {
    Outbox(OutboxWriter),
    Server(Link, Box<Guards>),
    /// Another worker publishes.
    None,
}

/// What an at-least-once writer checks and records with each transaction.
struct Guards {
    core: i64,
    fence: Option<Fence>,
    receipts: Option<Arc<Receipts>>,
    stamps: Option<Stamps>,
    known: Option<Arc<KnownTable>>,
}

impl Guards {
    fn begin(&self, connection: &mut Connection) -> PgResult<()> {
        self.known.as_ref().map_or(Ok(()), |known| known.before_write(connection))?;
        self.stamps.as_ref().map_or(Ok(()), |stamps| stamps.store(connection))?;
        match &self.fence {
            Some(fence) => fence.begin(connection)?,
            None => connection.execute(BEGIN)?,
        }
        self.receipts.as_ref().map_or(Ok(()), |receipts| receipts.check(connection))
    }

    fn commit(&self, connection: &mut Connection) -> PgResult<()> {
        match &self.receipts {
            Some(receipts) => receipts.commit(connection, self.core),
            None => connection.execute("COMMIT"),
        }
    }
}

struct Writer {
    settings: Arc<Settings>,
    refusals: Handling,
    is_ordered: bool,
    conversions: Vec<Conversion>,
    block: Block,
    outlet: Outlet,
    flushed: Instant,
    rejected: Vec<Rejected>,
}

impl Writer {
    fn flush(&mut self) -> Result<()> {
        if self.block.rows == 0 {
            return Ok(());
        }

        let rows = self.block.rows;
        let bytes = self.block.take();
        self.flushed = Instant::now();

        match &mut self.outlet {
            // An empty record for each further row: the outbox's record count is reported as the number of unsent rows.
            Outlet::Outbox(outbox) => outbox.append(&[&bytes]).and_then(|()| (1..rows).try_for_each(|_| outbox.append(&[]))),
            Outlet::Server(link, guards) => {
                let refused = link.persist(|connection| {
                    guards.begin(connection)?;
                    let refused = if self.is_ordered {
                        let mut stages = Stages::default();
                        stages.add(connection, 0, &self.refusals, &bytes)?;
                        stages.apply(connection)?.pop().map(|(_, refused)| refused).unwrap_or_default()
                    } else {
                        self.refusals.apply(connection, &bytes)?
                    };
                    guards.commit(connection).map(|()| refused)
                })?;
                self.settings.note_sent(rows, &refused);
                self.rejected.extend(refused.into_letters());
                Ok(())
            }
            Outlet::None => {
                Err(Diagnostic::new(Code::Internal, "an exactly-once sink got rows on a worker that doesn't publish"))
            }
        }
    }
}

impl SinkWriter for Writer {
    fn write(&mut self, _epoch: Epoch, Changes { rows, kinds }: &Changes) -> Result<()> {
        let columns = rows.schema_ref().fields().iter().zip(rows.columns());
        let columns = columns
            .zip(&self.conversions)
            .map(|((field, array), conversion)| conversion.printer(field, array))
            .collect::<Result<Vec<_>>>()?;
        self.settings.unsent.fetch_add(rows.num_rows() as u64, Ordering::Relaxed);

        for row in 0..rows.num_rows() {
            self.block.push(&columns, row, kinds.as_ref().is_some_and(|kinds| kinds[row] == RowKind::Delete));
            if self.block.is_full() {
                self.flush()?;
            }
        }

        match &self.outlet {
            Outlet::Server(link, ..) if self.block.rows >= link.settings.delivery.flush_rows => self.flush(),
            Outlet::Server(..) if self.refusals.rule.policy.keeps_rows() => self.flush(),
            _ => Ok(()),
        }
    }

    fn take_rejected(&mut self) -> Vec<Rejected> {
        std::mem::take(&mut self.rejected)
    }

    fn end_epoch(&mut self, _epoch: Epoch) -> Result<()> {
        match &self.outlet {
            Outlet::Server(link, ..) if self.flushed.elapsed() >= link.settings.delivery.flush_interval => self.flush(),
            _ => Ok(()),
        }
    }

    fn prepare(&mut self) -> Result<Vec<String>> {
        self.flush()?;
        match &mut self.outlet {
            Outlet::Outbox(outbox) => outbox.prepare(),
            Outlet::Server(_, guards) => {
                guards.receipts.as_ref().map_or(Ok(()), |receipts| receipts.store()).map(|()| Vec::new())
            }
            Outlet::None => Ok(Vec::new()),
        }
    }

    fn finish(&mut self) -> Result<()> {
        self.flush()
    }
}
