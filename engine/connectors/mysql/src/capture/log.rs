//! Applies the transactions of the log to the tables.

use std::collections::HashMap;
use std::rc::Rc;
use std::time::Duration;

use tiderace_base::error::{Code, Diagnostic};
use tiderace_connect::connect::TableChange;
use tiderace_connect::connect::copy::Tracker;

use super::Capture;
use super::table::{Change, Table};
use crate::binlog::{Event, Events, Layout, LogPosition, RowsEvent, TableMap, request, unpack};
use crate::cascades::{Cause, Watch};
use crate::catalog::{Variables, charsets};
use crate::client::{Attempt, Connection, Fault, START_OVER};
use crate::gtid::{Gtid, GtidSet};
use crate::offset::{Commit, Progress, TableOffset};
use crate::rows::Row;
use crate::statements::{Captured, Statement};

/// Whole transactions are gathered up to this size while more have arrived.
const GATHERED_BYTES_MAX: usize = 512 << 10;
/// How long rows wait for that, and how long a position without rows.
const ROWS_DELAY_MAX: Duration = Duration::from_millis(20);
const POSITION_DELAY_MAX: Duration = Duration::from_millis(500);
/// The least time between two positions without rows, if reads may wait for them.
const POSITION_INTERVAL_MIN: Duration = Duration::from_millis(5);
/// The server gives a table a new id whenever it opens it.
const TABLE_IDS_MAX: usize = 10_000;
const CASCADED: &str = "may have been changed by a foreign key, which the server doesn't log";

/// A pass over the log during the snapshot, up to where a read view was opened.
pub struct CatchUp<'a> {
    /// That of the read view.
    connection: &'a mut Connection,
    visible: GtidSet,
    end: LogPosition,
    /// Set from the first transaction on that the view may not see.
    is_recent: bool,
    recent_bytes: usize,
}

impl<'a> CatchUp<'a> {
    pub fn new(connection: &'a mut Connection, visible: GtidSet, end: LogPosition) -> Self {
        Self { connection, visible, end, is_recent: false, recent_bytes: 0 }
    }

    /// Whether recent changes were dropped for lack of memory.
    pub fn has_overflowed(&self, capture: &Capture) -> bool {
        self.recent_bytes > capture.bytes_max
    }
}

struct Transaction {
    gtid: Gtid,
    /// It has more than one statement, and ends with a commit.
    has_begun: bool,
    /// The id of an XA transaction.
    xid: String,
    /// Whether it has rows that were left to the snapshot.
    has_skipped_rows: bool,
}

/// A table map, and its layout for each table that it concerns.
struct Mapped {
    body: Vec<u8>,
    layouts: Vec<(usize, Result<Layout, String>)>,
    /// For each table that its rows may change through foreign keys.
    watches: Vec<(usize, Watch)>,
}

struct Log<'a, 'b> {
    capture: &'a mut Capture,
    variables: &'a Variables,
    catch_up: Option<&'a mut CatchUp<'b>>,
    charsets: HashMap<usize, String>,
    maps: HashMap<u64, Rc<Mapped>>,
    transaction: Option<Transaction>,
    /// The number of each table's rows in the transaction so far, and the tables that have any.
    counts: Vec<u64>,
    touched: Vec<usize>,
    /// Whether a table may have a part of a transaction.
    has_partial: bool,
    row: Row,
}

/// Reads the log to the end of `catch_up`, or for ever.
pub fn follow(
    capture: &mut Capture,
    mut connection: Connection,
    variables: &Variables,
    catch_up: Option<&mut CatchUp<'_>>,
) -> Attempt<()> {
    let charsets = charsets(&mut connection)?;
    let gtids = capture.log.as_ref().map(|log| log.gtids.clone()).unwrap_or_default();
    request(&mut connection, &capture.settings.server, capture.settings.server_id, &gtids)?;

    let end = catch_up.as_ref().map(|catch_up| catch_up.end);
    let counts = vec![0; capture.tables.len()];
    let mut events = Events::default();
    let has_partial = capture.tables.iter().any(|table| !table.offset.partial.is_empty());
    let is_awaited = capture.tables.iter().any(|table| table.settings.progress.is_awaited());
    let mut log = Log {
        capture,
        variables,
        catch_up,
        charsets,
        maps: HashMap::default(),
        transaction: None,
        counts,
        touched: Vec::new(),
        has_partial,
        row: Row::default(),
    };

    while let Some(packet) = connection.next_row()? {
        log.apply(events.parse(packet)?)?;
        if log.transaction.is_some() {
            continue;
        }
        if end.is_some_and(|end| events.position >= end) {
            return log.deliver();
        }

        let Capture { bytes, delivered_at, .. } = *log.capture;
        let is_due = match bytes {
            0 => delivered_at.elapsed() >= POSITION_DELAY_MAX && log.capture.log != log.capture.delivered,
            _ => bytes >= GATHERED_BYTES_MAX || !connection.has_input() || delivered_at.elapsed() >= ROWS_DELAY_MAX,
        };
        if is_due {
            log.deliver()?;
        } else if is_awaited && !connection.has_input() && log.capture.log != log.capture.delivered {
            // The next event may be a heartbeat, seconds from now.
            std::thread::sleep(POSITION_INTERVAL_MIN.saturating_sub(delivered_at.elapsed()));
            log.deliver()?;
        } else if events.position.1 > 0 && !connection.has_input() {
            log.capture.note_progress();
        }
    }

    Err(Fault::Unavailable("it has stopped sending its log".to_owned()))
}

impl Log<'_, '_> {
    fn apply(&mut self, event: Event<'_>) -> Attempt<()> {
        match event {
            Event::Gtid(..) if self.transaction.is_some() => return Err(Fault::Malformed("end of a transaction")),
            Event::Gtid(gtid, committed_us) => {
                if let Some(log) = &mut self.capture.log {
                    log.last = Some(Commit { gtid: gtid.clone(), committed_us });
                }
                if let Some(catch_up) = &mut self.catch_up {
                    catch_up.is_recent |= !catch_up.visible.contains(&gtid);
                }
                self.transaction = Some(Transaction { gtid, has_begun: false, xid: String::new(), has_skipped_rows: false });
            }
            Event::Query { database, sql, is_strict } => self.apply_query(database, &String::from_utf8_lossy(sql), is_strict)?,
            Event::TableMap(id, body) if self.maps.get(&id).is_none_or(|known| known.body != body) => self.map(id, body)?,
            Event::Rows(rows) => self.apply_rows(&rows)?,
            Event::Commit => self.commit()?,
            Event::Prepare => {
                self.refuse_touched("was changed by an XA transaction, whose rows are logged even if it is rolled back")?;
                // No snapshot sees prepared rows, so the commit of skipped ones must fail.
                let xid = Some(self.transaction()?).filter(|own| !own.has_skipped_rows).map(|own| own.xid.clone());
                if let Some(log) = &mut self.capture.log {
                    log.prepared.extend(xid.clone());
                }
                self.commit()?;
            }
            Event::Compressed(payload) => unpack(payload, &mut |event| self.apply(event))?,
            Event::Incident => return Err(self.unlogged("has failed to log a change")),
            Event::TableMap(..) | Event::Other => {}
        }

        Ok(())
    }

    fn transaction(&mut self) -> Attempt<&mut Transaction> {
        self.transaction.as_mut().ok_or(Fault::Malformed("transaction without a GTID"))
    }

    fn unlogged(&self, why: &str) -> Fault {
        Diagnostic::new(Code::ChangesGone, format!("{} {why}", self.capture.settings.server)).hint(START_OVER).into()
    }

    fn refuse_touched(&mut self, why: &str) -> Attempt<()> {
        self.touched.clone().into_iter().try_for_each(|at| self.refuse(at, TableChange::Rewritten, why))
    }

    /// Pauses a table, or fails. `why` continues its name.
    fn refuse(&mut self, at: usize, change: TableChange, why: &str) -> Attempt<()> {
        // The job waits for this position, though it may have no rows.
        self.capture.bytes += 1;
        self.capture.tables[at].pause_or_fail(change, why, self.counts[at] == 0)
    }

    fn mark_stale(&mut self, at: usize, why: &str) {
        self.capture.bytes += 1;
        self.capture.tables[at].mark_stale(why);
    }

    /// Stops before a statement that alters a copied table, so that the next start reads the rows after it with their new columns.
    fn stop_before(&mut self, statement: &Statement) -> Attempt<()> {
        let gtid = self.transaction()?.gtid.clone();
        if self.capture.planned.as_ref().is_none_or(|planned| planned.contains(&gtid)) {
            return Ok(());
        }

        let is_altered = |table: &Table| {
            let follows_changes = table.settings.copied.as_ref().is_some_and(|table| table.options.follows_changes);
            follows_changes && statement.alters_definition(&table.captured(self.variables))
        };
        let Some(at) = self.capture.tables.iter().position(is_altered) else { return Ok(()) };

        self.transaction = None;
        self.deliver()?;
        self.capture.monitor.waiting.set(self.capture.tables[at].tracker.as_ref().map(Tracker::await_restart));
        loop {
            self.capture.monitor.pause(Duration::from_secs(1))?;
        }
    }

    /// Whether a statement may have changed a table whose changes foreign keys pass on to this one, or those keys.
    fn changes_parent(&self, statement: &Statement, table: &Table) -> bool {
        let offset = &TableOffset::default();
        let ignores_case = self.variables.ignores_case();
        table.offset.causes.iter().any(|Cause { database, table, .. }| {
            statement.check(&Captured { database, table, ignores_case, allows_cascades: false, offset }).is_err()
        })
    }

    /// Whether the snapshot has nothing of a table yet, and will see the current transaction.
    fn is_left_to_snapshot(&self, at: usize) -> bool {
        self.catch_up.as_ref().is_some_and(|catch_up| !catch_up.is_recent)
            && self.capture.tables[at].offset.progress == Progress::NotStarted
    }

    fn apply_query(&mut self, database: &[u8], sql: &str, is_strict: bool) -> Attempt<()> {
        let transaction = self.transaction()?;
        let xid = sql.strip_prefix("XA START ");
        if sql == "BEGIN" || xid.is_some() || !transaction.has_begun && sql.ends_with(" START TRANSACTION") {
            transaction.has_begun = true;
            transaction.xid = xid.unwrap_or_default().to_owned();
            return Ok(());
        }

        let is_last = !transaction.has_begun || sql == "COMMIT" || sql == "ROLLBACK";
        let mut forget = |xid: &str| self.capture.log.as_mut().is_some_and(|log| log.prepared.remove(xid));
        if let Some(xid) = sql.strip_prefix("XA ROLLBACK ") {
            forget(xid);
        } else if sql.strip_prefix("XA COMMIT ").is_some_and(|xid| !forget(xid)) {
            return Err(self.unlogged("has committed an XA transaction whose changes the job has not read"));
        } else if sql.starts_with("ROLLBACK") {
            self.refuse_touched(
                "has rows in the log that may have been rolled back, beside changes of a table without transactions",
            )?;
        }

        let statement = Statement::new(sql, &String::from_utf8_lossy(database), is_strict);
        self.stop_before(&statement)?;
        for at in 0..self.counts.len() {
            if self.changes_parent(&statement, &self.capture.tables[at]) {
                self.mark_stale(at, CASCADED);
            }
            if self.is_left_to_snapshot(at) {
                continue;
            }

            let table = &mut self.capture.tables[at];
            match statement.check(&table.captured(self.variables)) {
                Ok(altered) if altered.is_empty() => {}
                Ok(altered) => table.offset_mut().alter(altered),
                Err((change, why)) => self.refuse(at, change, &why)?,
            }
        }

        if is_last { self.commit() } else { Ok(()) }
    }

    fn map(&mut self, id: u64, body: &[u8]) -> Attempt<()> {
        let map = TableMap::parse(body).ok_or(Fault::Malformed("table map"))?;
        let [database, name] = [map.database, map.table].map(String::from_utf8_lossy);
        let tables =
            self.capture.tables.iter().enumerate().filter(|(_, table)| table.captured(self.variables).is_named(&database, &name));
        let layouts = tables.map(|(at, table)| {
            let layout = Layout::new(&map, &Vec::from_iter(table.description.names()), &table.offset.added, &self.charsets);
            let layout = layout.map(|layout| layout.with_defaults(table.settings.defaults()));
            (at, layout.and_then(|layout| layout.with_numbers(&map, &table.description.numbered)))
        });
        let watches = self.capture.tables.iter().enumerate().filter_map(|(at, table)| {
            let is_of_map = |cause: &&Cause| {
                let parent = Captured { database: &cause.database, table: &cause.table, ..table.captured(self.variables) };
                parent.is_named(&database, &name)
            };
            Some((at, Watch::new(&map, &Vec::from_iter(table.offset.causes.iter().filter(is_of_map)), &self.charsets)?))
        });

        let mapped = Mapped { body: body.to_vec(), layouts: layouts.collect(), watches: watches.collect() };
        self.maps.insert(id, Rc::new(mapped));
        Ok(())
    }

    fn apply_rows(&mut self, event: &RowsEvent<'_>) -> Attempt<()> {
        self.transaction()?;
        let mapped = self.maps.get(&event.table_id).ok_or(Fault::Malformed("table id"))?.clone();
        for (at, watch) in &mapped.watches {
            if !self.is_left_to_snapshot(*at) && watch.finds_cause(event) {
                self.mark_stale(*at, CASCADED);
            }
        }

        for (at, layout) in &mapped.layouts {
            let is_left_to_snapshot = self.is_left_to_snapshot(*at);
            let table = &mut self.capture.tables[*at];
            let is_keyless = table.settings.is_keyless_copy();
            match layout {
                _ if table.is_paused() => {}
                _ if is_left_to_snapshot || is_keyless && !table.offset.is_complete() => {
                    table.has_recent_rows |= !is_left_to_snapshot;
                    self.transaction()?.has_skipped_rows = true;
                }
                _ if is_keyless && event.weights != [1] => self.mark_stale(*at, "has no key, and rows were updated or deleted"),
                _ if !event.is_full => {
                    let why = "was changed by a session whose binlog_row_image or binlog_row_value_options omit values";
                    self.refuse(*at, TableChange::Rewritten, why)?;
                }
                Ok(layout) => self.read_rows(*at, layout, event)?,
                Err(why) => self.refuse(*at, TableChange::Rewritten, why)?,
            }
        }

        if self.capture.bytes >= self.capture.bytes_max { self.deliver() } else { Ok(()) }
    }

    fn read_rows(&mut self, at: usize, layout: &Layout, event: &RowsEvent<'_>) -> Attempt<()> {
        let table = &mut self.capture.tables[at];
        let count = &mut self.counts[at];
        let row = &mut self.row;
        let partial = Some(&table.offset.partial).filter(|partial| !partial.is_empty()).zip(self.transaction.as_ref());
        let skipped = partial.and_then(|(partial, transaction)| partial.get(&transaction.gtid.to_string()).copied()).unwrap_or(0);
        self.touched.extend((*count == 0).then_some(at));

        let mut input = event.rows;
        let mut weights = event.weights.iter().copied().cycle();
        while let Some(weight) = weights.next().filter(|_| !input.0.is_empty()) {
            layout.read(&mut input, row).ok_or(Fault::Malformed("row"))?;
            *count += 1;
            if *count <= skipped {
                continue;
            }

            self.capture.bytes += row.size();
            match self.catch_up.as_mut().filter(|_| !table.offset.is_complete()) {
                None => table.batches.push(row, &layout.forms, weight, event.time_us)?,
                Some(catch_up) => {
                    catch_up.recent_bytes += if catch_up.is_recent { row.size() } else { 0 };
                    let is_recent = catch_up.is_recent && catch_up.recent_bytes <= self.capture.bytes_max;
                    let key = table.description.order.key_of(row);
                    let forms = layout.forms.clone();
                    table.undecided.push(Change { key, row: row.clone(), forms, weight, time_us: event.time_us, is_recent });
                }
            }
        }

        Ok(())
    }

    fn commit(&mut self) -> Attempt<()> {
        let gtid = self.transaction()?.gtid.clone();
        for at in self.touched.drain(..) {
            self.counts[at] = 0;
        }

        if std::mem::take(&mut self.has_partial) {
            for table in self.capture.tables.iter_mut().filter(|table| !table.offset.partial.is_empty()) {
                table.offset_mut().partial.remove(&gtid.to_string());
                self.has_partial |= !table.offset.partial.is_empty();
                // Sinks wait for this position, though it may have no rows.
                self.capture.bytes += 1;
            }
        }

        if let Some(log) = &mut self.capture.log {
            log.gtids.insert(&gtid);
        }

        if self.maps.len() > TABLE_IDS_MAX {
            self.maps.clear();
        }
        self.transaction = None;
        Ok(())
    }

    fn deliver(&mut self) -> Attempt<()> {
        if let Some(transaction) = &self.transaction {
            self.has_partial = true;
            for at in &self.touched {
                let count = self.capture.tables[*at].offset_mut().partial.entry(transaction.gtid.to_string()).or_default();
                *count = self.counts[*at].max(*count);
            }
        }

        if let Some(catch_up) = &mut self.catch_up {
            for table in &mut self.capture.tables {
                table.decide(catch_up.connection)?;
            }
        }

        self.capture.deliver()
    }
}
