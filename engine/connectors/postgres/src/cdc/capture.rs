//! The thread that talks to the server for the sources of a group, and reconnects at its last offsets.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::TrySendError;
use std::time::{Duration, Instant};

use serde_json::Value;
use tiderace_base::error::{Code, Diagnostic};
use tiderace_base::sync::lock;
use tiderace_connect::connect::copy::Tracker;
use tiderace_connect::connect::{JobRun, SourceBatch, TableChange};
use tiderace_connect::connection::capture::Delivery;

use super::batch::BATCH_BYTES_MAX;
use super::feed::Feed;
use super::group::{Group, Outlet, Readers, Session};
use super::merge::{Merge, SENDER_TIMEOUT};
use super::offset::{LogOffset, Offset, Phase, Table};
use super::options::{Start, TAKE_OVER};
use super::publication::{self, CREATED_HERE};
use super::{definition, follow, resume, setup, slot, snapshot, takeover, zombie};
use crate::catalog::{PADDED_TEXT, find};
use crate::connection::{Connection, parsed};
use crate::fault::{Fault, PgResult, Stop, TICK, pause};

/// How long to wait for a slot held by another connection. The server needs [`SENDER_TIMEOUT`] to give up on a process that
/// vanished.
const SLOT_WAIT_MAX: Duration = Duration::from_secs(90);
/// The most deliveries in memory: one that is being read, and one each in the queue, in the runtime's ring and on the core.
const DELIVERIES_IN_FLIGHT: usize = 4;

pub struct Capture {
    pub group: Arc<Group>,
    session: Arc<Session>,
    /// By feed.
    pub lanes: Vec<Lane>,
    /// The lane that is being opened, or whose snapshot is read.
    pub current: usize,
    /// The size of the largest transaction that is delivered whole.
    pub delivery_bytes_max: usize,
    pub stop: Stop,
    has_connected: bool,
    /// Failures since the last delivery.
    failures: u32,
}

/// The capture's state for one feed.
pub struct Lane {
    pub feed: Arc<Feed>,
    run: JobRun,
    /// The slot that is read.
    pub slot: String,
    /// A job without checkpoints can't resume, so its slot ends with its connection.
    pub is_temporary: bool,
    /// This run has decided to create or take over the slot.
    has_claimed: bool,
    /// Open transactions have outgrown their [spool](super::spool) in this run.
    pub has_overflowed: Arc<AtomicBool>,
    /// The offset after the last delivery.
    offset: Option<Offset>,
    /// By member.
    outs: Vec<Outlet>,
}

/// A lane's connections, and where it continues.
pub struct Opened {
    pub sql: Connection,
    pub stream: Connection,
    pub offset: Offset,
}

/// A lane's part of a delivery.
pub struct Update<'a> {
    /// By member; missing members have none.
    pub rows: Vec<Vec<SourceBatch>>,
    pub offset: &'a Offset,
    pub has_new_tables: bool,
}

impl Capture {
    pub fn new(group: Arc<Group>, session: Arc<Session>, readers: Vec<Readers>) -> Self {
        let lanes = group.feeds.iter().zip(readers).map(|(feed, (offset, outs))| {
            let run = feed.run();
            let settings = feed.settings();
            let is_temporary = run.checkpoints.is_none() && matches!(settings.start, Start::Initial | Start::Latest);
            let slot = settings.slot.clone();
            let has_overflowed = Arc::default();
            Lane { feed: feed.clone(), run, slot, is_temporary, has_claimed: false, has_overflowed, offset, outs }
        });

        let lanes: Vec<Lane> = lanes.collect();
        let watched = session.clone();
        let share = lanes[0].run.buffer_bytes / DELIVERIES_IN_FLIGHT;

        Self {
            delivery_bytes_max: share.saturating_mul(group.sources()).max(BATCH_BYTES_MAX),
            stop: Arc::new(move || watched.is_closed.load(Ordering::Relaxed)),
            current: 0,
            has_connected: false,
            failures: 0,
            group,
            session,
            lanes,
        }
    }

    pub fn lane(&self) -> &Lane {
        &self.lanes[self.current]
    }

    /// The body of the thread that measures the slots.
    pub fn watcher(&self) -> impl FnOnce() + Send + use<> {
        let group = self.group.clone();
        let stop = self.stop.clone();
        move || slot::watch(&group.feeds, &stop)
    }

    pub fn run(mut self) {
        self.session.thread.get_or_init(std::thread::current);
        for lane in &self.lanes {
            lane.warn_of_padding();
        }

        let outcome = self.persist();
        if !matches!(outcome, Err(Fault::Stopped)) {
            let outcome = outcome.map_err(|fault| fault.diagnose(&self.lane().feed.settings().server, Code::SourceUnavailable));
            self.session.outcome.get_or_init(|| outcome);
        }
    }

    fn persist(&mut self) -> PgResult<()> {
        let mut in_use_since = None;
        loop {
            let answer = self.session();
            let since = in_use_since.take().filter(|_| self.failures > 0).unwrap_or_else(Instant::now);
            let lane = self.lane();
            let waiting = &self.group.waiting;
            match answer {
                // A server that never answered is more likely a wrong address than an outage.
                Err(Fault::Unavailable(why)) if self.has_connected && !lane.is_temporary => {
                    waiting.set(Some(format!("{}: {why}", lane.feed.settings().server)));
                }
                Err(fault) if fault.has_state(setup::IN_USE) => {
                    let message = format!("slot '{}' is in use by another connection", lane.slot);
                    if in_use_since.insert(since).elapsed() > SLOT_WAIT_MAX {
                        let hint =
                            "give each job its own 'slot.name'; tables that share a slot need the same 'hostname' and 'port'";
                        return Err(Diagnostic::new(Code::SourceUnavailable, message).hint(hint).into());
                    }
                    waiting.set(Some(format!("{}: {message}", lane.feed.settings().server)));
                }
                Err(Fault::OfTable(oid, error)) => self.pause_table(oid, *error)?,
                Err(Fault::Altered(oid)) => return self.await_restart(oid),
                other => return other,
            }

            pause(self.failures, &self.stop)?;
            self.failures += 1;
        }
    }

    /// Goes on from the last delivery without a copied table. Fails for any other table.
    fn pause_table(&mut self, oid: u32, error: Diagnostic) -> PgResult<()> {
        let Some(at) = self.lanes.iter().position(|lane| lane.may_pause(oid)) else { return Err(error.into()) };
        let lane = &mut self.lanes[at];
        let Some(mut offset) = lane.offset.clone() else { return Err(error.into()) };

        for table in offset.tables.extract_if(.., |table| table.oid == oid) {
            if let Some(tracker) = &mut lane.outs[table.member].tracker {
                tracker.pause(error.message.clone(), TableChange::Unknown, offset.log.is_between_transactions());
            }
            offset.paused.push(Table { is_paused: true, ..table });
        }

        self.current = at;
        self.deliver_current(Update { rows: Vec::new(), offset: &offset, has_new_tables: true })
    }

    /// Reads no more, so that the next start gets the changes of an altered table with their new columns.
    fn await_restart(&self, oid: u32) -> PgResult<()> {
        let trackers = self.lanes.iter().flat_map(|lane| lane.readers_of(oid).filter_map(|at| lane.outs[at].tracker.as_ref()));
        let Some(what) = trackers.map(Tracker::await_restart).next() else { return Err(Fault::Altered(oid)) };
        self.group.waiting.set(Some(what));
        loop {
            pause(u32::MAX, &self.stop)?;
        }
    }

    /// Opens a connection for the queries of a lane, which becomes the current one.
    fn connect(&mut self, lane: usize) -> PgResult<Connection> {
        self.current = lane;
        let mut sql = Connection::open(&self.lane().feed.settings().server, &self.stop)?.reporting_to(&self.group.waiting);
        self.has_connected = true;
        sql.accept_any_bytes().map(|()| sql)
    }

    fn session(&mut self) -> PgResult<()> {
        let start = self.lane().feed.settings().start;
        if start == Start::Snapshot {
            // Such a group has one lane.
            let mut sql = self.connect(0)?;
            let mut offset = self.lane().offset.clone().unwrap_or_else(|| Offset::new(LogOffset::default(), []));
            resume::fit_tables(&mut sql, &self.lane().feed, &mut offset.tables)?;
            self.lane().find_tables(&mut sql, &mut offset)?;
            return snapshot::read(self, &mut sql, &mut offset);
        }

        let mut opened = Vec::new();
        for at in 0..self.lanes.len() {
            let sql = self.connect(at)?;
            opened.push(self.lanes[at].open(sql, &self.group, &self.stop)?);
        }

        if self.lanes.iter().any(|lane| lane.offset.as_ref().is_none_or(|offset| offset.lacks_members(lane.outs.len()))) {
            if start == Start::Latest {
                // No transaction may fall between the starts of two slots.
                let latest = opened.iter().map(|opened| opened.offset.log.lsn).max().unwrap_or(0);
                let new = opened.iter_mut().zip(&self.lanes).filter(|(_, lane)| lane.offset.is_none());
                for (opened, _) in new {
                    opened.offset.log.lsn = latest;
                }
            }

            let updates =
                opened.iter().map(|opened| Some(Update { rows: Vec::new(), offset: &opened.offset, has_new_tables: true }));
            self.deliver(updates.collect(), None)?;
        }

        for (at, Opened { sql, offset, .. }) in opened.iter_mut().enumerate() {
            if offset.log.phase == Phase::Snapshot {
                self.current = at;
                snapshot::read(self, sql, offset)?;
            }
        }

        follow::follow(self, opened)
    }

    /// A delivery in which only the current lane advances.
    pub fn deliver_current(&mut self, update: Update<'_>) -> PgResult<()> {
        self.deliver(std::iter::repeat_with(|| None).take(self.current).chain([Some(update)]).collect(), None)
    }

    /// Hands a delivery to every reader; `updates` is by lane. While a queue is full, `merge` is kept alive.
    pub fn deliver(&mut self, updates: Vec<Option<Update<'_>>>, mut merge: Option<&mut Merge>) -> PgResult<()> {
        let mut updates = updates.into_iter();
        let mut failure = Ok(());
        for lane in &mut self.lanes {
            for (member, mut delivery) in lane.advance(updates.next().flatten()).into_iter().enumerate() {
                loop {
                    delivery = match lane.outs[member].queue.try_send(delivery) {
                        Ok(()) => break,
                        Err(TrySendError::Full(delivery)) if !(self.stop)() => delivery,
                        Err(_) => return Err(Fault::Stopped),
                    };
                    // Even if a connection is lost, all readers must get what one has.
                    if let Some(merge) = merge.as_mut().filter(|_| failure.is_ok()) {
                        failure = merge.report(Instant::now());
                    }
                    std::thread::park_timeout(TICK);
                }
            }
        }

        self.failures = 0;
        self.group.waiting.set(None);
        failure
    }
}

fn reads_the_same(a: &Offset, b: &Offset) -> bool {
    a.tables.iter().map(|table| (table.member, &table.read)).eq(b.tables.iter().map(|table| (table.member, &table.read)))
}

impl Lane {
    /// Those of this worker.
    pub fn cores(&self) -> usize {
        self.run.local_cores().len()
    }

    fn warn_of_padding(&self) {
        for table in self.offset.iter().flat_map(|offset| &offset.tables) {
            let settings = &self.feed.members[table.member];
            let columns = settings.read.iter().filter_map(|at| find(&table.columns, &settings.declared[*at], &table.name).ok());
            for column in columns.filter(|column| column.kind.0 == PADDED_TEXT && !column.form.is_padded) {
                tracing::warn!(
                    table = table.full_name(),
                    column = column.name,
                    "char(n) values keep their trailing blanks, because the checkpoint is from an older release; a new snapshot removes them"
                );
            }
        }
    }

    /// The members that read a table, as of the last delivery.
    fn readers_of(&self, oid: u32) -> impl Iterator<Item = usize> {
        self.offset.iter().flat_map(|offset| &offset.tables).filter(move |table| table.oid == oid).map(|table| table.member)
    }

    fn may_pause(&self, oid: u32) -> bool {
        // Only the position of a copied table can say that its snapshot has yet to begin while the others follow the log.
        let lacks_members = self.offset.as_ref().is_none_or(|offset| offset.lacks_members(self.outs.len()));
        let may_deliver = !lacks_members || self.outs.iter().all(|out| out.tracker.is_some());
        may_deliver && self.readers_of(oid).next().is_some() && self.readers_of(oid).all(|at| self.feed.members[at].pauses())
    }

    /// The states of copied tables that have changed, by member.
    fn track(&mut self, offset: &Offset) -> Vec<Option<(u64, Value)>> {
        let mut are_loaded = vec![false; self.outs.len()];
        for table in &offset.tables {
            are_loaded[table.member] = table.is_loaded(offset.log.phase);
            if let Some(tracker) = self.outs[table.member].tracker.as_mut().filter(|_| table.is_stale) {
                tracker.mark_stale("has no key, and rows were updated or deleted");
            }
        }

        let state = |(member, out): (usize, &mut Outlet)| {
            let tracker = out.tracker.as_mut()?;
            tracker.count_replaced(std::mem::take(&mut lock(&self.feed.members[member].replaced)));
            tracker.deliver(are_loaded[member])
        };
        self.outs.iter_mut().enumerate().map(state).collect()
    }

    /// Where transactions wait for their commit; `None` if they must wait on the server.
    pub fn spool_folder(&self) -> Option<&Path> {
        let folder = self.run.checkpoints.as_ref().map(|checkpoints| checkpoints.folder.as_path());
        folder.filter(|folder| !folder.as_os_str().is_empty() && !self.has_overflowed.load(Ordering::Relaxed))
    }

    /// Moves the offset; returns each member's delivery.
    fn advance(&mut self, update: Option<Update<'_>>) -> Vec<Delivery> {
        let members = 0..self.outs.len();
        let Some(Update { rows, offset, has_new_tables }) = update else {
            let is_snapshot_complete = self.offset.as_ref().is_some_and(|offset| offset.log.phase == Phase::Log);
            return members.map(|_| Delivery { rows: Vec::new(), entries: Vec::new(), is_snapshot_complete }).collect();
        };

        let phase = offset.log.phase;
        let mut rows = rows.into_iter();

        // Only the sources whose tables differ store them, as a snapshot changes one of perhaps hundreds.
        let mut with_tables = vec![false; members.len()];
        match &mut self.offset {
            Some(last) if last.log.phase == phase && reads_the_same(last, offset) => {
                last.log = offset.log;
                for (last, table) in last.tables.iter_mut().zip(&offset.tables) {
                    last.checksum = table.checksum;
                    if has_new_tables && last != table {
                        *last = table.clone();
                        with_tables[table.member] = true;
                    }
                }
            }
            last => {
                *last = Some(offset.clone());
                with_tables.fill(true);
            }
        }

        let is_snapshot_complete = phase == Phase::Log;
        let delivery = |(mut entries, state): (Vec<_>, Option<_>)| {
            entries.extend(state);
            Delivery { rows: rows.next().unwrap_or_default(), entries, is_snapshot_complete }
        };
        offset.entries(&with_tables).zip(self.track(offset)).map(delivery).collect()
    }

    /// Opens the replication connection, and checks that the server has all changes that the lane needs.
    fn open(&mut self, mut sql: Connection, group: &Group, stop: &Stop) -> PgResult<Opened> {
        let feed = self.feed.clone();
        let server = &feed.settings().server;

        // During a switchover, the address may lead to a standby that lacks the slot.
        if sql.value("SELECT pg_is_in_recovery()::text")? {
            return Err(Fault::Unavailable("it is a standby, and changes can only be captured on the primary".to_owned()));
        }

        let mut stream = Connection::open_replication(server, stop).map_err(|fault| {
            if !fault.has_state(setup::INSUFFICIENT_PRIVILEGE) {
                return fault;
            }
            let hint = "give the role REPLICATION with ALTER ROLE (Amazon RDS: GRANT rds_replication)";
            fault.diagnose(server, Code::SourceUnavailable).hint(hint).into()
        })?;
        stream.execute(&format!("SET wal_sender_timeout = {}", SENDER_TIMEOUT.as_millis()))?;
        stream.accept_any_bytes()?;

        let [system, timeline, _lsn, _database] = stream.rows("IDENTIFY_SYSTEM")?.pop().ok_or_else(Fault::protocol)?;
        let system = parsed(&system)?;
        let timeline = parsed(&timeline)?;
        let mut offset = match self.offset.clone() {
            Some(offset) => offset,
            None => self.begin(&mut sql, &mut stream, LogOffset { system, timeline, ..LogOffset::default() }, group, stop)?,
        };
        if offset.log.system != system {
            return Err(setup::gone(format!("{server} is not the database cluster that the job read before")));
        }

        setup::check_timeline(&mut stream, &offset.log, timeline)?;
        offset.log.timeline = timeline;
        setup::check_slot(&mut sql, &self.slot, offset.log.lsn)?;
        zombie::evict(&mut stream, &self.slot, &self.run)?;
        resume::fit_tables(&mut sql, &feed, &mut offset.tables)?;

        if offset.lacks_members(feed.members.len()) {
            offset.reopen_snapshot();
            self.find_tables(&mut sql, &mut offset)?;
            publication::prepare(&mut sql, feed.settings(), &offset.tables, &self.comment(group), true)?;
            definition::check(&mut sql, &feed, &mut offset)?;
            // The snapshot must see all that was written before the tables were published.
            setup::await_writers(&mut sql, &group.waiting, stop)?;
        } else if offset.tables.iter().any(|table| table.has_unread_keys) {
            // Its rest must see all that an earlier connection has read of the log.
            setup::await_writers(&mut sql, &group.waiting, stop)?;
        }

        resume::set_baselines(&mut sql, &feed, &mut offset.tables)?;
        resume::bind(&mut offset, feed.settings())?;
        if !self.is_temporary {
            feed.retained.measure(&mut sql, feed.settings())?;
        }

        Ok(Opened { sql, stream, offset })
    }

    /// Adds the tables of the sources that have none yet.
    fn find_tables(&self, sql: &mut Connection, offset: &mut Offset) -> PgResult<()> {
        for (member, settings) in self.feed.members.iter().enumerate() {
            if !offset.all_tables().any(|table| table.member == member) {
                let found = setup::tables(sql, settings, member)?;
                definition::check_descendants(sql, settings, &found)?;
                offset.tables.extend(found);
            }
        }
        Ok(())
    }

    /// Slots have no comment, so the publication's says whose the slot is.
    fn comment(&self, group: &Group) -> String {
        format!("{CREATED_HERE}; job {} writes {}", self.run.name, group.sinks.join(", "))
    }

    /// The first start of a job.
    fn begin(
        &mut self,
        sql: &mut Connection,
        stream: &mut Connection,
        log: LogOffset,
        group: &Group,
        stop: &Stop,
    ) -> PgResult<Offset> {
        let feed = self.feed.clone();
        let settings = feed.settings();
        let mut offset = Offset::new(log, []);
        self.find_tables(sql, &mut offset)?;

        let comment = self.comment(group);
        if !self.is_temporary {
            self.claim_slot(sql, &comment, &offset.tables)?;
        }
        publication::prepare(sql, settings, &offset.tables, &comment, !self.is_temporary)?;
        definition::check(sql, &feed, &mut offset)?;

        // Changes written before the publication existed can't be decoded.
        setup::await_writers(sql, &group.waiting, stop)?;
        if self.is_temporary {
            let create =
                "SELECT slot_name FROM pg_create_logical_replication_slot('tiderace_' || pg_backend_pid(), 'pgoutput', true)";
            self.slot = stream.value(create)?;
        } else {
            offset.log.lsn = setup::take_slot(sql, settings)?;
        }

        if settings.start != Start::Committed {
            offset.log.lsn = sql.value("SELECT pg_current_wal_flush_lsn() - '0/0'")?;
        }
        offset.log.phase = Phase::Log;

        if settings.start.has_snapshot() {
            // A commit is in the log before it is visible, much earlier with synchronous standbys. Both the snapshot and the
            // stream would miss it.
            setup::await_writers(sql, &group.waiting, stop)?;
            offset.log.phase = Phase::Snapshot;
        }

        Ok(offset)
    }

    /// Fails if a first start would discard changes that another consumer hasn't read.
    fn claim_slot(&mut self, sql: &mut Connection, comment: &str, tables: &[Table]) -> PgResult<()> {
        let settings = self.feed.settings();
        let slot = &self.slot;
        let existing = setup::slot(sql, slot)?;
        if settings.start == Start::Committed {
            return existing.map(drop).ok_or_else(|| setup::no_slot(slot));
        }

        // Covers a crash between the slot's creation and the first checkpoint, and an edit after which no table resumes.
        let marker = format!("slot-{slot}");
        let checkpoints = self.run.checkpoints.as_ref().filter(|checkpoints| !checkpoints.folder.as_os_str().is_empty());
        if let Some(existing) = existing
            && !self.has_claimed
            && !checkpoints.is_some_and(|checkpoints| checkpoints.any_table_has(&marker))
        {
            let is_own = match publication::comment(sql, settings)? {
                Some(found) if self.run.has_other_revisions || found == comment || found == CREATED_HERE => true,
                Some(found) if found.starts_with(CREATED_HERE) => false,
                // An administrator has made it for the job.
                _ => setup::is_unread(sql, slot)?,
            };

            let takes_over = self.feed.members.iter().any(|member| member.takes_over);
            if !is_own && !takes_over {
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

            if settings.start.has_snapshot() && !takes_over {
                takeover::check(sql, settings, tables, &self.run)?;
            }
            tracing::warn!(slot, "taking over an existing replication slot; its unread changes are discarded");
        }

        self.has_claimed = true;
        if let Some(checkpoints) = checkpoints {
            let marker = checkpoints.folder.join(marker);
            let written = std::fs::create_dir_all(&checkpoints.folder).and_then(|()| std::fs::write(&marker, ""));
            written.map_err(|e| Diagnostic::new(Code::CheckpointFailed, format!("cannot write {}: {e}", marker.display())))?;
        }

        Ok(())
    }
}
