//! The changes after the snapshot, and the hand-over: a change is emitted unless the transaction that read its key had seen it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tiderace_base::error::{Code, Diagnostic};

use super::batch::{BATCH_BYTES_MAX, BATCH_ROWS, Batch};
use super::capture::Capture;
use super::offset::{Phase, Place, Table, lsn_text};
use super::options::Settings;
use super::pgoutput::{Change, Message, Transaction, Tuple};
use super::setup::{self, NEW_SNAPSHOT};
use super::snapshot::ranges_of;
use crate::connection::{Connection, Row, identifier};
use crate::fault::{Fault, PgResult};

/// How long changes are gathered into a batch.
const LINGER: Duration = Duration::from_millis(10);
/// How often the catalog is checked for changes that the log omits, such as a dropped table.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// Reads until something fails. `sql` is used for queries meanwhile.
pub fn follow(capture: &mut Capture, sql: &mut Connection, stream: &mut Connection, place: Place) -> PgResult<()> {
    let settings = capture.settings.clone();
    let check = |sql: &mut Connection, slot: &str, place: &Place| {
        setup::check_slot(sql, slot, place.log.lsn)?;
        check_columns(sql, &settings, &place.tables)?;
        let lost = setup::unpublished(sql, &settings, &place.tables)?;
        lost.map_or(Ok(()), |table| Err(changed(table, "was dropped, or taken out of the publication")))
    };
    stream.send_query(&format!(
        "START_REPLICATION SLOT {} LOGICAL {} (proto_version '1', publication_names '{}')",
        identifier(&capture.slot),
        lsn_text(place.log.lsn),
        identifier(&settings.publication).replace('\'', "''"),
    ))?;
    stream.until(b'W')?;
    // Only now is it certain that no other connection can advance the slot.
    check(sql, &capture.slot, &place)?;
    let batch = Batch::new(&settings)?;
    let mut log = Log {
        settings: settings.clone(),
        place,
        batch,
        layouts: BTreeMap::new(),
        described: None,
        has_new_layouts: false,
        sparse: BTreeMap::new(),
        open: None,
        held: Vec::new(),
    };
    let (mut delivered, mut checked) = (Instant::now(), Instant::now());
    let (mut messages, mut bytes) = (0, 0);
    loop {
        let mut is_asked = false;
        match stream.poll()? {
            Some(b'd') => {
                let message = Message::read(stream.body())?;
                is_asked = matches!(message, Message::KeepAlive { wants_answer: true, .. });
                (messages, bytes) = (messages + 1, bytes + stream.body().0.len());
                log.take(message)?;
            }
            Some(b'c' | b'C') => return Err(Fault::Away("it has ended the replication".into())),
            _ => {}
        }
        let now = Instant::now();
        let is_due = messages >= BATCH_ROWS || messages > 0 && now - delivered >= LINGER;
        if is_due && log.open.is_none() || bytes >= BATCH_BYTES_MAX {
            if std::mem::take(&mut log.has_new_layouts) {
                check_columns(sql, &settings, &log.place.tables)?;
            }
            log.hand_over(sql)?;
            capture.deliver(log.batch.take()?, &log.place, Some(stream))?;
            (messages, bytes, delivered) = (0, 0, Instant::now());
        }
        capture.report(stream, log.place.log.lsn, now, is_asked)?;
        if now - checked >= CHECK_INTERVAL {
            check(sql, &capture.slot, &log.place)?;
            checked = now;
        }
    }
}

fn check_columns(sql: &mut Connection, settings: &Settings, tables: &[Table]) -> PgResult<()> {
    let replaced = setup::replaced(sql, settings, tables)?;
    replaced.map_or(Ok(()), |(table, name)| Err(changed(table, &format!("has another column under the name '{name}'"))))
}

fn changed(table: &Table, how: &str) -> Fault {
    Diagnostic::new(Code::CapturedTableChanged, format!("table {} {how}", table.full_name())).hint(NEW_SNAPSHOT).into()
}

fn partial(table: &Table, what: &str) -> Fault {
    let name = table.full_name();
    let also = if table.is_partitioned { ", and the same for each partition when it is created" } else { "" };
    let hint = format!("run ALTER TABLE {name} REPLICA IDENTITY FULL{also}; then {NEW_SNAPSHOT}");
    Diagnostic::new(Code::PartialRow, format!("a change of {name} lacks {what}")).hint(hint).into()
}

/// Whether values are printed as before when a column goes from one type to the other.
fn is_alike(a: (u32, i32), b: (u32, i32)) -> bool {
    const INTEGERS: &[u32] = &[20, 21, 23];
    const TEXTS: &[u32] = &[25, 1043];
    const NUMERIC: u32 = 1700;
    // The low half of the modifier has the scale.
    let has_same_scale = (a.0, b.0) == (NUMERIC, NUMERIC) && a.1 as u16 == b.1 as u16;
    a == b || has_same_scale || [INTEGERS, TEXTS].iter().any(|class| class.contains(&a.0) && class.contains(&b.0))
}

struct Log {
    settings: Arc<Settings>,
    place: Place,
    batch: Batch,
    /// By a table's OID: its index, and where [`Settings::cells`] are in its tuples.
    layouts: BTreeMap<u32, (usize, Vec<usize>)>,
    /// Whether a new layout arrived since the last delivery.
    has_new_layouts: bool,
    /// A partitioned table that was described just now: the partition of the next change follows.
    described: Option<u32>,
    /// By table and partition, how many values its old rows have, if not all. The server pads them with NULL and reports them as
    /// complete.
    sparse: BTreeMap<(u32, u32), usize>,
    /// The transaction that is being read, and how many of its changes have arrived.
    open: Option<(Transaction, u64)>,
    /// During the hand-over, rows wait here until their batch ends.
    held: Vec<Held>,
}

struct Held {
    table: usize,
    transaction: Transaction,
    cells: Vec<Option<String>>,
    weight: i64,
}

impl Log {
    fn take(&mut self, message: Message<'_>) -> PgResult<()> {
        let at = &mut self.place.log;
        match message {
            // Also moves the slot past the changes of other tables and databases.
            Message::KeepAlive { lsn, .. } if self.open.is_none() && at.begun.is_none() => at.lsn = at.lsn.max(lsn),
            Message::KeepAlive { .. } | Message::Other => {}
            Message::Begin(transaction) => self.open = Some((transaction, 0)),
            Message::Commit { end_lsn } => {
                at.lsn = at.lsn.max(end_lsn);
                at.begun = at.begun.filter(|(commit_lsn, _)| *commit_lsn >= end_lsn);
                self.open = None;
            }
            Message::Relation { table, columns, old_values } => {
                if let Some(root) = self.described.take().filter(|_| self.settings.upsert_key.is_none()) {
                    self.sparse.remove(&(root, table));
                    if let Some(count) = old_values {
                        tracing::warn!(
                            oid = table,
                            "a partition lacks REPLICA IDENTITY FULL: its first update or delete stops the job"
                        );
                        self.sparse.insert((root, table), count);
                    }
                }
                let Some((index, table)) = self.place.tables.iter().enumerate().find(|(_, of)| of.oid == table) else {
                    return Ok(());
                };
                let places =
                    self.settings.cells(table).map(|wanted| match columns.iter().position(|(name, _)| *name == wanted.name) {
                        Some(at) if is_alike(columns[at].1, wanted.kind) => Ok(at),
                        Some(_) => Err(changed(table, &format!("has another type in column '{}'", wanted.name))),
                        None => Err(changed(table, &format!("no longer has or publishes column '{}'", wanted.name))),
                    });
                self.layouts.insert(table.oid, (index, places.collect::<PgResult<_>>()?));
                (self.has_new_layouts, self.described) = (true, table.is_partitioned.then_some(table.oid));
            }
            Message::Truncate(oids) => {
                let xid = self.open.ok_or_else(Fault::garbled)?.0.xid;
                if let Some(table) =
                    self.place.tables.iter().find(|table| oids.contains(&table.oid) && table.has_seen(xid) != Some(true))
                {
                    return Err(changed(table, "was truncated, and the log doesn't say which rows it had"));
                }
            }
            Message::Change(change) => self.change(&change)?,
        }
        Ok(())
    }

    fn change<'a>(&mut self, change: &Change<'a>) -> PgResult<()> {
        self.described = None;
        let Some((index, places)) = self.layouts.get(&change.table) else { return Ok(()) };
        let (transaction, count) = self.open.as_mut().ok_or_else(Fault::garbled)?;
        *count += 1;
        let reached = Some((transaction.commit_lsn, *count));
        if reached <= self.place.log.begun {
            return Ok(());
        }
        self.place.log.begun = reached;
        let (table, is_upsert) = (&self.place.tables[*index], self.settings.upsert_key.is_some());
        let is_padded = |old: &Tuple<'a>| {
            let most = self.sparse.range((table.oid, 0)..=(table.oid, u32::MAX)).map(|(_, count)| *count).max();
            most.is_some_and(|most| old.iter().filter(|value| **value != Some(None)).count() <= most)
                && places.iter().any(|at| old.get(*at) == Some(&Some(None)))
        };
        if !is_upsert && (change.lacks_old || change.old.as_ref().is_some_and(is_padded)) {
            return Err(partial(table, "its old row"));
        }
        let cells = |tuple: &Tuple<'a>| -> PgResult<Row<'a>> {
            // A value that wasn't sent is never NULL; NULL here marks the columns that an old key omits.
            let of_old = |at: usize| change.old.as_ref()?.get(at).copied()?.filter(Option::is_some);
            let cell = |at: &usize| {
                let sent = tuple.get(*at).ok_or_else(Fault::garbled)?;
                sent.or_else(|| of_old(*at)).ok_or_else(|| partial(table, "a long value that the update didn't change"))
            };
            places.iter().map(cell).collect()
        };
        let (mut old, new) = (change.old.as_ref().map(cells).transpose()?, change.new.as_ref().map(cells).transpose()?);
        let key = self.settings.read.len();
        if is_upsert && old.as_ref().zip(new.as_ref()).is_some_and(|(old, new)| old[key..] == new[key..]) {
            old = None;
        }
        for (cells, weight) in [(&old, -1), (&new, 1)] {
            let Some(cells) = cells else { continue };
            if self.place.log.phase == Phase::Log {
                self.batch.push(table, cells, weight, transaction.committed_us);
            } else {
                let cells = cells.iter().map(|cell| cell.map(str::to_owned)).collect();
                self.held.push(Held { table: *index, transaction: *transaction, cells, weight });
            }
        }
        Ok(())
    }

    /// Moves the held rows that the snapshot doesn't have into the batch, and ends the hand-over when it is complete.
    fn hand_over(&mut self, sql: &mut Connection) -> PgResult<()> {
        let Phase::HandOver(end) = self.place.log.phase else { return Ok(()) };
        let (held, tables) = (std::mem::take(&mut self.held), &self.place.tables);
        let mut seen: Vec<_> = held.iter().map(|row| tables[row.table].has_seen(row.transaction.xid)).collect();
        let mut doubtful: Vec<usize> = (0..held.len()).filter(|at| seen[*at].is_none()).collect();
        doubtful.sort_by_key(|at| held[*at].table);
        for rows in doubtful.chunk_by(|a, b| held[*a].table == held[*b].table).flat_map(|rows| rows.chunks(BATCH_ROWS)) {
            let key = |at: &usize| held[*at].cells[self.settings.read.len()..].iter().flatten().map(String::as_str).collect();
            let keys: Vec<Vec<&str>> = rows.iter().map(key).collect();
            for (at, range) in rows.iter().zip(ranges_of(sql, &tables[held[rows[0]].table], &keys)?) {
                seen[*at] = Some(range.seen.sees(held[*at].transaction.xid));
            }
        }
        for (row, seen) in held.iter().zip(seen) {
            if !seen.ok_or_else(Fault::garbled)? {
                let cells: Row<'_> = row.cells.iter().map(Option::as_deref).collect();
                self.batch.push(&tables[row.table], &cells, row.weight, row.transaction.committed_us);
            }
        }
        if self.place.log.lsn >= end {
            self.place.log.phase = Phase::Log;
            self.place.tables.iter_mut().for_each(|table| table.ranges.clear());
        }
        Ok(())
    }
}
