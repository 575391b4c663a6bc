//! The thread that talks to the server for the sources of a slot, and reconnects at its last offset.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{SyncSender, TrySendError};
use std::time::{Duration, Instant};

use tiderace_base::error::{Code, Diagnostic};
use tiderace_connect::connect::{JobRun, SourceBatch};

use super::batch::BATCH_BYTES_MAX;
use super::feed::{Delivery, Feed, Readers, Session};
use super::offset::{LogOffset, Offset, Phase, Table};
use super::options::{Start, TAKE_OVER};
use super::publication::{self, CREATED_HERE};
use super::{definition, log, pgoutput, setup, snapshot};
use crate::catalog::PADDED_TEXT;
use crate::connection::{Connection, parsed};
use crate::fault::{Fault, PgResult, Stop, TICK, pause};

/// How long to wait for a slot held by another connection. The server needs [`SENDER_TIMEOUT`] to give up on a process that
/// vanished.
const SLOT_WAIT_MAX: Duration = Duration::from_secs(90);
/// The `wal_sender_timeout` of our connection. The server's own may be shorter than a pause under back-pressure.
const SENDER_TIMEOUT: Duration = Duration::from_secs(60);
/// The most deliveries in memory: one that is being read, and one each in the queue, in the runtime's ring and on the core.
const DELIVERIES_IN_FLIGHT: usize = 4;

pub struct Capture {
    pub feed: Arc<Feed>,
    session: Arc<Session>,
    run: JobRun,
    /// The slot that is read.
    pub slot: String,
    /// A job without checkpoints can't resume, so its slot ends with its connection.
    pub is_temporary: bool,
    /// This run has decided to create or take over the slot.
    has_claimed: bool,
    /// The offset after the last delivery.
    offset: Option<Offset>,
    /// The next delivery must store the tables.
    pub has_new_tables: bool,
    /// By member.
    outs: Vec<SyncSender<Delivery>>,
    /// The LSN to which the slot was moved, and when the server last heard from us.
    reported: (u64, Instant),
    stop: Stop,
    has_connected: bool,
    /// Failures since the last delivery.
    failures: u32,
}

impl Capture {
    pub fn new(feed: Arc<Feed>, session: Arc<Session>, (offset, outs): Readers) -> Self {
        let (run, watched) = (feed.run(), session.clone());
        Self {
            slot: feed.settings().slot.clone(),
            is_temporary: run.checkpoints.is_none() && matches!(feed.settings().start, Start::Initial | Start::Latest),
            has_claimed: false,
            has_new_tables: false,
            reported: (0, Instant::now()),
            stop: Arc::new(move || watched.is_closed.load(Ordering::Relaxed)),
            has_connected: false,
            failures: 0,
            feed,
            session,
            run,
            offset,
            outs,
        }
    }

    /// The body of the thread that measures the slot.
    pub fn watcher(&self) -> impl FnOnce() + Send + use<> {
        let (feed, stop) = (self.feed.clone(), self.stop.clone());
        move || feed.retained.watch(feed.settings(), &stop)
    }

    /// The size of the largest transaction that is delivered whole.
    pub fn delivery_bytes_max(&self) -> usize {
        (self.run.buffer_bytes / DELIVERIES_IN_FLIGHT).saturating_mul(self.outs.len()).max(BATCH_BYTES_MAX)
    }

    pub fn run(mut self) {
        self.session.thread.get_or_init(std::thread::current);
        self.warn_of_padding();
        let outcome = self.persist();
        if !matches!(outcome, Err(Fault::Stopped)) {
            let outcome = outcome.map_err(|fault| fault.diagnose(&self.feed.settings().server, Code::SourceUnavailable));
            self.session.outcome.get_or_init(|| outcome);
        }
    }

    fn warn_of_padding(&self) {
        for table in self.offset.iter().flat_map(|offset| &offset.tables) {
            let columns = self.feed.members[table.member].read.iter().map(|at| &table.columns[*at]);
            for column in columns.filter(|column| column.kind.0 == PADDED_TEXT && !column.form.is_padded) {
                tracing::warn!(
                    table = table.full_name(),
                    column = column.name,
                    "char(n) values keep their trailing blanks, because the checkpoint is from an older release; a new snapshot removes them"
                );
            }
        }
    }

    fn persist(&mut self) -> PgResult<()> {
        let mut in_use_since = None;
        loop {
            let answer = self.session();
            let since = in_use_since.take().filter(|_| self.failures > 0).unwrap_or_else(Instant::now);
            match answer {
                // A server that never answered is more likely a wrong address than an outage.
                Err(Fault::Unavailable(why)) if self.has_connected && !self.is_temporary => {
                    self.feed.waiting.set(Some(format!("{}: {why}", self.feed.settings().server)));
                }
                Err(fault) if fault.has_state(setup::IN_USE) => {
                    let message = format!("slot '{}' is in use by another connection", self.slot);
                    if in_use_since.insert(since).elapsed() > SLOT_WAIT_MAX {
                        let hint =
                            "give each job its own 'slot.name'; tables that share a slot need the same 'hostname' and 'port'";
                        return Err(Diagnostic::new(Code::SourceUnavailable, message).hint(hint).into());
                    }
                    self.feed.waiting.set(Some(format!("{}: {message}", self.feed.settings().server)));
                }
                other => return other,
            }
            pause(self.failures, &self.stop)?;
            self.failures += 1;
        }
    }

    fn session(&mut self) -> PgResult<()> {
        let feed = self.feed.clone();
        let settings = feed.settings();
        let mut sql = Connection::open(&settings.server, &self.stop)?.reporting_to(&feed.waiting);
        self.has_connected = true;
        if settings.start == Start::Snapshot {
            let mut offset = self.offset.clone().unwrap_or(Offset { log: LogOffset::default(), tables: Vec::new() });
            self.find_tables(&mut sql, &mut offset.tables)?;
            return snapshot::read(self, &mut sql, &mut offset);
        }
        let mut stream = Connection::open_replication(&settings.server, &self.stop)?;
        stream.execute(&format!("SET wal_sender_timeout = {}", SENDER_TIMEOUT.as_millis()))?;
        let [system, timeline, _lsn, _database] = stream.rows("IDENTIFY_SYSTEM")?.pop().ok_or_else(Fault::protocol)?;
        let (system, timeline) = (parsed(&system)?, parsed(&timeline)?);
        let mut offset = match self.offset.clone() {
            Some(offset) => offset,
            None => self.begin(&mut sql, &mut stream, LogOffset { system, timeline, ..LogOffset::default() })?,
        };
        if offset.log.system != system {
            return Err(setup::gone(format!("{} is not the database cluster that the job read before", settings.server)));
        }
        setup::check_timeline(&mut stream, &offset.log, timeline)?;
        offset.log.timeline = timeline;
        setup::check_slot(&mut sql, &self.slot, offset.log.lsn)?;
        if !self.is_temporary {
            feed.retained.measure(&mut sql, settings)?;
        }
        if offset.log.phase == Phase::Snapshot {
            snapshot::read(self, &mut sql, &mut offset)?;
        }
        self.reported.0 = 0;
        log::follow(self, &mut sql, &mut stream, offset)
    }

    /// Adds the tables of the sources that have none yet.
    fn find_tables(&self, sql: &mut Connection, tables: &mut Vec<Table>) -> PgResult<()> {
        for (member, settings) in self.feed.members.iter().enumerate() {
            if !tables.iter().any(|table| table.member == member) {
                let found = setup::tables(sql, settings, member)?;
                definition::check_descendants(sql, settings, &found)?;
                tables.extend(found);
            }
        }
        Ok(())
    }

    /// The first start of a job.
    fn begin(&mut self, sql: &mut Connection, stream: &mut Connection, mut log: LogOffset) -> PgResult<Offset> {
        let feed = self.feed.clone();
        let (settings, mut tables) = (feed.settings(), Vec::new());
        self.find_tables(sql, &mut tables)?;
        // Slots have no comment, so the publication's says whose the slot is.
        let comment = format!("{CREATED_HERE}; job {} writes {}", self.run.name, feed.sinks.join(", "));
        if !self.is_temporary {
            self.claim_slot(sql, &comment)?;
        }
        publication::prepare(sql, settings, &tables, &comment, !self.is_temporary)?;
        definition::check(sql, &feed, &mut tables)?;
        // Changes written before the publication existed can't be decoded.
        setup::await_writers(sql, &feed.waiting, &self.stop)?;
        if self.is_temporary {
            let create =
                "SELECT slot_name FROM pg_create_logical_replication_slot('tiderace_' || pg_backend_pid(), 'pgoutput', true)";
            self.slot = stream.value(create)?;
        } else {
            log.lsn = setup::take_slot(sql, settings)?;
        }
        if settings.start != Start::Committed {
            log.lsn = sql.value("SELECT pg_current_wal_flush_lsn() - '0/0'")?;
        }
        log.phase = Phase::Log;
        if settings.start.has_snapshot() {
            // A commit is in the log before it is visible, much earlier with synchronous standbys. Both the snapshot and the
            // stream would miss it.
            setup::await_writers(sql, &feed.waiting, &self.stop)?;
            log.phase = Phase::Snapshot;
        }
        let offset = Offset { log, tables };
        self.deliver(Vec::new(), &offset, None)?;
        Ok(offset)
    }

    /// Fails if a first start would discard changes that another consumer hasn't read.
    fn claim_slot(&mut self, sql: &mut Connection, comment: &str) -> PgResult<()> {
        let (settings, slot) = (self.feed.settings(), &self.slot);
        let existing = setup::slot(sql, slot)?;
        if settings.start == Start::Committed {
            return existing.map(drop).ok_or_else(|| setup::no_slot(slot));
        }
        // Covers a crash between the slot's creation and the first checkpoint.
        let folder = self.run.checkpoints.as_ref().map(|checkpoints| &checkpoints.folder);
        let marker: Option<PathBuf> =
            folder.filter(|folder| **folder != PathBuf::new()).map(|folder| folder.join(format!("slot-{slot}")));
        if let Some(existing) = existing
            && !self.has_claimed
            && !marker.as_ref().is_some_and(|marker| marker.exists())
        {
            let is_own = publication::comment(sql, settings)?
                .is_some_and(|found| self.run.has_other_revisions || found == comment || found == CREATED_HERE);
            if !is_own && !self.feed.members.iter().any(|member| member.takes_over) {
                let message = format!("replication slot '{slot}' already exists and may belong to another consumer");
                let hint = format!(
                    "use a different 'slot.name'; or, if nothing else needs the slot, set '{TAKE_OVER}' = 'true' to discard its unread \
                     changes, or 'scan.startup.mode' = 'committed-offset' to read them"
                );
                return Err(setup::not_set_up(message, hint));
            }
            if existing.is_active {
                return Err(setup::in_use(slot));
            }
            tracing::warn!(slot, "taking over an existing replication slot; its unread changes are discarded");
        }
        self.has_claimed = true;
        if let Some(marker) = marker {
            let written = marker.parent().map_or(Ok(()), std::fs::create_dir_all).and_then(|()| std::fs::write(&marker, ""));
            written.map_err(|e| Diagnostic::new(Code::CheckpointFailed, format!("cannot write {}: {e}", marker.display())))?;
        }
        Ok(())
    }

    /// Hands rows to the readers, by member; missing members have none. While a queue is full, `stream` is kept alive.
    pub fn deliver(&mut self, rows: Vec<Vec<SourceBatch>>, offset: &Offset, mut stream: Option<&mut Connection>) -> PgResult<()> {
        let phase = offset.log.phase;
        let with_tables =
            self.has_new_tables || phase == Phase::Snapshot || self.offset.as_ref().is_none_or(|last| last.log.phase != phase);
        let (mut rows, mut failure) = (rows.into_iter(), Ok(()));
        for member in 0..self.outs.len() {
            let mut delivery =
                Delivery { rows: rows.next().unwrap_or_default(), entries: offset.entries(member, with_tables), phase };
            loop {
                delivery = match self.outs[member].try_send(delivery) {
                    Ok(()) => break,
                    Err(TrySendError::Full(delivery)) if !(self.stop)() => delivery,
                    Err(_) => return Err(Fault::Stopped),
                };
                // Even if the connection is lost, all readers must get what one has.
                if let Some(stream) = stream.as_mut().filter(|_| failure.is_ok()) {
                    failure = self.report(stream, offset.log.lsn, Instant::now(), false);
                }
                std::thread::park_timeout(TICK);
            }
        }
        match &mut self.offset {
            Some(last) if !with_tables => last.log = offset.log,
            last => *last = Some(offset.clone()),
        }
        (self.failures, self.has_new_tables) = (0, false);
        self.feed.waiting.set(None);
        failure
    }

    /// Tells the server how far the slot may advance, if that has changed or a report is due.
    pub fn report(&mut self, stream: &mut Connection, received: u64, now: Instant, is_asked: bool) -> PgResult<()> {
        let is_time = now - self.reported.1 >= self.feed.settings().heartbeat.min(SENDER_TIMEOUT / 2);
        let safe = if self.is_temporary && is_time { received } else { self.feed.checkpointed.load(Ordering::Acquire) };
        let is_news = safe > self.reported.0;
        if is_news || is_time || is_asked {
            // Without a flush position, a server that is shutting down uses the received position, and doesn't wait for our
            // checkpoint.
            stream.send_data(&pgoutput::status(received, if is_news { safe } else { 0 }, is_time))?;
            self.reported = (safe.max(self.reported.0), now);
        }
        Ok(())
    }
}
