//! The thread that talks to the server for a source, and reconnects at its last position.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{SyncSender, TrySendError};
use std::time::{Duration, Instant};

use serde_json::Value;
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_connect::connect::SourceBatch;

use super::offset::{LogPlace, Phase, Place};
use super::options::{Settings, Start};
use super::{Shared, log, pgoutput, setup, snapshot};
use crate::connection::{Connection, parsed};
use crate::fault::{Fault, PgResult, Stop, TICK, pause};

/// How long to wait for a slot held by another connection. The server needs `wal_sender_timeout`, a minute, to give up on a
/// process that vanished.
const SLOT_WAIT_MAX: Duration = Duration::from_secs(90);

/// Rows, and the position after them.
pub struct Delivery {
    pub rows: Option<SourceBatch>,
    pub entries: Vec<(u64, Value)>,
    pub phase: Phase,
}

pub struct Capture {
    pub settings: Arc<Settings>,
    /// The slot that is read.
    pub slot: String,
    /// A job without checkpoints can't resume, so its slot ends with its connection.
    is_temporary: bool,
    /// The position after the last delivery.
    place: Option<Place>,
    out: SyncSender<Delivery>,
    shared: Arc<Shared>,
    /// The LSN to which the slot was moved, and when the server last heard from us.
    reported: (u64, Instant),
    stop: Stop,
    has_connected: bool,
    /// Failures since the last delivery.
    failures: u32,
}

impl Capture {
    pub(super) fn new(
        settings: Arc<Settings>,
        place: Option<Place>,
        out: SyncSender<Delivery>,
        shared: Arc<Shared>,
        stop: Stop,
    ) -> Self {
        Self {
            slot: settings.slot.clone(),
            is_temporary: !shared.has_checkpoints.load(Ordering::Acquire)
                && matches!(settings.start, Start::Initial | Start::Latest),
            shared,
            reported: (0, Instant::now()),
            has_connected: false,
            failures: 0,
            settings,
            place,
            out,
            stop,
        }
    }

    /// The body of the thread that measures the slot.
    pub fn watcher(&self) -> impl FnOnce() + Send + use<> {
        let (settings, shared, stop) = (self.settings.clone(), self.shared.clone(), self.stop.clone());
        move || shared.retained.watch(&settings, &stop)
    }

    /// Returns `Ok` at the end of a bounded input.
    pub fn run(mut self) -> Result<()> {
        self.persist().map_err(|fault| fault.diagnose(&self.settings.server, Code::SourceUnavailable))
    }

    fn persist(&mut self) -> PgResult<()> {
        let mut in_use_since = None;
        loop {
            let answer = self.session();
            let since = in_use_since.take().filter(|_| self.failures > 0).unwrap_or_else(Instant::now);
            match answer {
                // A server that never answered is more likely a wrong address than an outage.
                Err(Fault::Away(why)) if self.has_connected && !self.is_temporary => {
                    self.shared.waiting.set(Some(format!("{}: {why}", self.settings.server)));
                }
                Err(fault) if fault.has_state(setup::IN_USE) => {
                    let message = format!("slot '{}' is read by another connection", self.slot);
                    if in_use_since.insert(since).elapsed() > SLOT_WAIT_MAX {
                        let hint = "each source of each job needs a 'slot.name' of its own";
                        return Err(Diagnostic::new(Code::SourceUnavailable, message).hint(hint).into());
                    }
                    self.shared.waiting.set(Some(format!("{}: {message}", self.settings.server)));
                }
                other => return other,
            }
            pause(self.failures, &self.stop)?;
            self.failures += 1;
        }
    }

    fn session(&mut self) -> PgResult<()> {
        let settings = self.settings.clone();
        let mut sql = Connection::open(&settings.server, &self.stop)?;
        self.has_connected = true;
        if settings.start == Start::Snapshot {
            let mut place = match self.place.clone() {
                Some(place) => place,
                None => Place { log: LogPlace::default(), tables: setup::tables(&mut sql, &settings)? },
            };
            return snapshot::read(self, &mut sql, &mut place);
        }
        let mut stream = Connection::open_replication(&settings.server, &self.stop)?;
        let [system, _timeline, _lsn, _database] = stream.rows("IDENTIFY_SYSTEM")?.pop().ok_or_else(Fault::garbled)?;
        let system = parsed(&system)?;
        let mut place = match self.place.clone() {
            Some(place) => place,
            None => self.begin(&mut sql, &mut stream, system)?,
        };
        if place.log.system != system {
            return Err(setup::gone(format!("{} is another cluster than the one that the job has read", settings.server)));
        }
        setup::check_slot(&mut sql, &self.slot, place.log.lsn)?;
        if !self.is_temporary {
            self.shared.retained.measure(&mut sql, &settings)?;
        }
        if place.log.phase == Phase::Snapshot {
            snapshot::read(self, &mut sql, &mut place)?;
        }
        self.reported.0 = 0;
        log::follow(self, &mut sql, &mut stream, place)
    }

    /// The first start of a job.
    fn begin(&mut self, sql: &mut Connection, stream: &mut Connection, system: u64) -> PgResult<Place> {
        let settings = self.settings.clone();
        let tables = setup::tables(sql, &settings)?;
        setup::publish(sql, &settings, &tables)?;
        // Changes written before the publication existed can't be decoded.
        setup::await_writers(sql, &self.stop)?;
        let mut lsn = 0;
        if self.is_temporary {
            let create =
                "SELECT slot_name FROM pg_create_logical_replication_slot('tiderace_' || pg_backend_pid(), 'pgoutput', true)";
            self.slot = stream.value(create)?;
        } else {
            lsn = setup::take_slot(sql, &settings)?;
        }
        if settings.start != Start::Committed {
            lsn = sql.value("SELECT pg_current_wal_flush_lsn() - '0/0'")?;
        }
        let mut phase = Phase::Log;
        if settings.start.has_snapshot() {
            // A commit is in the log before it is visible, much earlier with synchronous standbys. Both the snapshot and the
            // stream would miss it.
            setup::await_writers(sql, &self.stop)?;
            phase = Phase::Snapshot;
        }
        let place = Place { log: LogPlace { system, lsn, begun: None, phase }, tables };
        self.deliver(None, &place, None)?;
        Ok(place)
    }

    /// Hands rows to the reader. While its queue is full, `stream` is kept alive.
    pub fn deliver(&mut self, rows: Option<SourceBatch>, place: &Place, mut stream: Option<&mut Connection>) -> PgResult<()> {
        let phase = place.log.phase;
        let with_tables = phase == Phase::Snapshot || self.place.as_ref().is_none_or(|last| last.log.phase != phase);
        let mut delivery = Delivery { rows, entries: place.entries(with_tables), phase };
        loop {
            delivery = match self.out.try_send(delivery) {
                Ok(()) => break,
                Err(TrySendError::Full(delivery)) => delivery,
                Err(TrySendError::Disconnected(_)) => return Err(Fault::Stopped),
            };
            if let Some(stream) = &mut stream {
                self.report(stream, place.log.lsn, Instant::now(), false)?;
            }
            std::thread::park_timeout(TICK);
        }
        match &mut self.place {
            Some(last) if !with_tables => last.log = place.log,
            last => *last = Some(place.clone()),
        }
        self.failures = 0;
        self.shared.waiting.set(None);
        Ok(())
    }

    /// Tells the server how far the slot may advance, if that has changed or a report is due.
    pub fn report(&mut self, stream: &mut Connection, received: u64, now: Instant, is_asked: bool) -> PgResult<()> {
        let is_time = now - self.reported.1 >= self.settings.heartbeat;
        let safe = if self.is_temporary && is_time { received } else { self.shared.checkpointed.load(Ordering::Acquire) };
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
