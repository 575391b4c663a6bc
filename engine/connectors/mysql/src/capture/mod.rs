//! The thread that reads the tables of one server. After an outage it resumes from its last delivery, as a new run would.

mod log;
mod read_ahead;
mod restore;
mod snapshot;
mod table;
mod view;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_connect::connection::{Monitor, TICK, backoff};

use crate::cascades::ForeignKeys;
use crate::catalog::{Variables, executed_and_purged};
use crate::client::{Attempt, Connection, Fault, START_OVER};
use crate::gtid::GtidSet;
use crate::lag::Lag;
use crate::offset::LogOffset;
use crate::options::{Settings, Start};
pub use table::Table;

/// How long a server may lack transactions that the job has read, before the job says so.
const REPORT_AFTER: Duration = Duration::from_secs(5);
/// How long a server that takes writes may lack transactions that the job has read. A commit may wait 10 s for a replica.
const MISSING_TIME_MAX: Duration = Duration::from_secs(30);
/// How often in a row the server may refuse to send its log from one position.
const LOG_REFUSALS_MAX: u32 = 5;
const RECOVERY_TIME: Duration = Duration::from_secs(60);
/// A transaction of this size stays in one epoch, however small the job's memory is.
const DELIVERY_BYTES_MIN: usize = 1 << 20;

pub struct Capture {
    /// Those of the first table.
    pub settings: Arc<Settings>,
    monitor: Arc<Monitor>,
    lag: Arc<Lag>,
    tables: Vec<Table>,
    /// `None` before the first connection, and for a snapshot alone.
    log: Option<LogOffset>,
    delivered: Option<LogOffset>,
    delivered_at: Instant,
    /// The size of the rows that were read since then, and at which they are delivered even within a transaction.
    bytes: usize,
    bytes_max: usize,
    /// Those of this worker.
    cores: usize,
    has_connected: bool,
    /// What the server had at the run's first connection, which the job's plan accounts for.
    planned: Option<GtidSet>,
    /// Failed attempts since the server last sent data.
    failures: u32,
}

impl Capture {
    /// Takes at least one table, each with its stored offset in the log.
    pub fn new(
        mut tables: Vec<(Table, Option<LogOffset>)>,
        bytes_max: usize,
        cores: usize,
        monitor: Arc<Monitor>,
        lag: Arc<Lag>,
    ) -> Result<Self> {
        let settings = tables[0].0.settings.clone();
        let mut log = tables.iter().find_map(|(_, log)| log.clone());
        if let Some((table, _)) = tables.iter().find(|(_, own)| own.is_some() && *own != log) {
            let message = format!("table `{}` was read apart from the others of {}", table.settings.name, settings.server);
            let hint = "give it the connection options that it had before, which differed from theirs";
            return Err(Diagnostic::new(Code::CheckpointMismatch, message).hint(hint));
        }

        if let Some(log) = log.as_mut().filter(|_| tables.iter().any(|(_, own)| own.is_none())) {
            // They may have changed the new table.
            log.prepared.clear();
        }

        Ok(Self {
            settings,
            monitor,
            lag,
            planned: None,
            tables: tables.drain(..).map(|(table, _)| table).collect(),
            has_connected: log.is_some(),
            delivered: log.clone(),
            log,
            delivered_at: Instant::now(),
            bytes: 0,
            bytes_max: bytes_max.max(DELIVERY_BYTES_MIN),
            cores,
            failures: 0,
        })
    }

    /// Returns when a snapshot alone is complete.
    pub fn run(&mut self) -> Result<()> {
        self.read_with_retries().map_err(|fault| fault.diagnose(&self.settings.server))
    }

    fn read_with_retries(&mut self) -> Attempt<()> {
        if self.settings.start == Start::Latest && self.log.is_some() {
            // The readers wait for their position, and need not wait for the server.
            self.deliver()?;
        }

        let mut refusals = 0;
        let mut refused_at = None;
        loop {
            let began = Instant::now();
            let outcome = self.read();

            // The server has recovered if the job has got further, or has long been waiting for changes.
            if refused_at != self.delivered || self.failures == 0 && began.elapsed() >= RECOVERY_TIME {
                refusals = 0;
            }

            match outcome {
                Err(_) if self.monitor.is_cancelled() => return Err(Fault::Cancelled),
                // A server that has never answered is more likely a mistake than an outage.
                Err(Fault::Unavailable(why)) if self.has_connected => self.retry(&why)?,
                Err(Fault::LogUnreadable(why)) if refusals < LOG_REFUSALS_MAX => {
                    refusals += 1;
                    refused_at.clone_from(&self.delivered);
                    self.retry(&why)?;
                }
                outcome => return outcome,
            }
        }
    }

    fn retry(&mut self, why: &str) -> Attempt<()> {
        self.monitor.waiting.set(Some(format!("{}, which is unavailable: {why}", self.settings.server)));
        self.monitor.pause(backoff(self.failures.into()))?;
        self.log = self.delivered.clone();
        self.bytes = 0;
        self.failures = self.failures.saturating_add(1);
        self.tables.iter_mut().try_for_each(Table::roll_back)
    }

    fn connect(&mut self) -> Attempt<(Connection, Variables)> {
        let mut connection = Connection::open(&self.settings.server, &self.monitor)?;
        let variables = Variables::read(&mut connection)?;
        if self.settings.start != Start::Snapshot {
            variables.check_log(&self.settings.server)?;
        }
        self.has_connected = true;
        Ok((connection, variables))
    }

    /// Another connection to the server that has these variables.
    fn connect_again(&mut self, variables: &Variables) -> Attempt<Connection> {
        let (connection, own) = self.connect()?;
        if own.get("server_uuid") != variables.get("server_uuid") {
            return Err(Fault::Unavailable("two connections have reached different servers".to_owned()));
        }
        Ok(connection)
    }

    fn read(&mut self) -> Attempt<()> {
        let (mut connection, variables) = self.connect()?;
        if self.settings.start == Start::Snapshot {
            return snapshot::read(self, &mut connection, &variables);
        }

        let executed = self.await_position(&mut connection, &variables)?;
        self.planned.get_or_insert(executed);
        restore::check(self, &variables)?;
        if variables.hides_cascades() {
            self.read_causes(&mut connection)?;
        }
        if self.settings.start.has_snapshot() {
            snapshot::read(self, &mut connection, &variables)?;
        }

        for table in &mut self.tables {
            if table.needs_snapshot() {
                table.complete();
            }
            table.describe(&mut connection, &variables)?;
        }

        crate::binlog::end_of_log(&mut connection, self.tables.iter().map(|table| &*table.settings))?;
        if self.log != self.delivered || self.tables.iter().any(Table::has_moved) {
            self.deliver()?;
        }

        log::follow(self, connection, &variables, None)
    }

    fn read_causes(&mut self, connection: &mut Connection) -> Attempt<()> {
        let mut keys = ForeignKeys::default();
        for table in self.tables.iter_mut().filter(|table| table.settings.watches_cascades()) {
            let causes = keys.causes(connection, &table.settings.database, &table.settings.table)?;
            table.offset_mut().causes.extend(causes);
        }
        Ok(())
    }

    /// Waits until every new snapshot sees all that the job has read, and returns what such a snapshot sees at least.
    fn await_position(&mut self, connection: &mut Connection, variables: &Variables) -> Attempt<GtidSet> {
        let server = &self.settings.server;
        let since = Instant::now();
        loop {
            let (executed, purged) = executed_and_purged(connection)?;
            let first = || match &self.settings.start {
                Start::Earliest => purged.clone(),
                Start::After(gtids) => gtids.clone(),
                _ => executed.clone(),
            };

            let read = &self.log.get_or_insert_with(|| LogOffset { gtids: first(), prepared: BTreeSet::new(), last: None }).gtids;
            let mut partial =
                self.tables.iter().flat_map(|table| table.offset.partial.keys()).filter_map(|gtid| GtidSet::parse(gtid));
            let gone = |why: &str, hint: &str| -> Fault {
                Diagnostic::new(Code::ChangesGone, format!("{server} {why}")).hint(format!("{hint}; {START_OVER}")).into()
            };
            if executed.includes(read) && partial.all(|gtid| executed.includes(&gtid)) {
                if read.includes(&purged) {
                    return Ok(executed);
                }
                let hint = "read from a server that still has them, and raise binlog_expire_logs_seconds";
                return Err(gone("has purged transactions that the job has not read", hint));
            }

            if variables.get("read_only") != "ON" && (!executed.shares_origin_with(read) || since.elapsed() > MISSING_TIME_MAX) {
                let why =
                    "lacks transactions that the job has read: it is another server, or has lost them in a failover or restore";
                return Err(gone(why, "check 'hostname' and 'port'"));
            }

            if since.elapsed() > REPORT_AFTER {
                // Looks again whether it is still a replica.
                if variables.get("read_only") == "ON" {
                    return Err(Fault::Unavailable("it is a replica that lacks transactions which the job has read".to_owned()));
                }
                self.monitor.waiting.set(Some(format!("{server} to commit transactions that the job has read")));
                self.failures = self.failures.max(1);
            }

            self.monitor.pause(TICK)?;
        }
    }

    /// Hands every reader its rows and position. Blocks under back-pressure.
    fn deliver(&mut self) -> Attempt<()> {
        let entry = self.log.as_ref().map(LogOffset::entry);
        for table in &mut self.tables {
            table.deliver(entry.clone())?;
        }

        if let Some(log) = &self.log {
            self.lag.note_delivered(&log.gtids);
        }
        self.delivered = self.log.clone();
        self.delivered_at = Instant::now();
        self.bytes = 0;
        self.note_progress();
        Ok(())
    }

    fn note_progress(&mut self) {
        if std::mem::take(&mut self.failures) > 0 {
            self.monitor.waiting.set(None);
        }
    }
}
