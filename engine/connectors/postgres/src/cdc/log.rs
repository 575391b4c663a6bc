//! The changes after the snapshot, and the hand-over: a change is emitted unless the transaction that read its key had seen it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use arrow::datatypes::DataType;
use tiderace_base::error::{Code, Diagnostic};

use super::batch::{BATCH_BYTES_MAX, BATCH_ROWS, Batch};
use super::capture::Capture;
use super::definition::{self, changed};
use super::feed::Feed;
use super::offset::{Offset, Phase, Table, lsn_text};
use super::pgoutput::{Change, Message, Transaction, Tuple};
use super::setup::{self, NEW_SNAPSHOT};
use super::snapshot::ranges_of;
use crate::catalog::Attribute;
use crate::connection::{Connection, Row, identifier};
use crate::fault::{Fault, PgResult};

/// How long changes are gathered into a batch.
const LINGER: Duration = Duration::from_millis(10);
/// How often the catalog is checked for changes that the log omits, such as a dropped table.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// How often the slot is checked.
const SLOT_CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// How the server reports a change from before the publication existed: an error up to version 17, then a warning.
const NO_PUBLICATION: (&str, &str) = ("42704", "55000");

/// Reads until something fails. `sql` is used for queries meanwhile.
pub fn follow(capture: &mut Capture, sql: &mut Connection, stream: &mut Connection, mut offset: Offset) -> PgResult<()> {
    let feed = capture.feed.clone();
    let publication = identifier(&feed.settings().publication);
    stream.send_query(&format!(
        "START_REPLICATION SLOT {} LOGICAL {} (proto_version '1', publication_names '{}')",
        identifier(&capture.slot),
        lsn_text(offset.log.lsn),
        publication.replace('\'', "''"),
    ))?;
    stream.until(b'W')?;
    // Only now is it certain that no other connection can advance the slot.
    setup::check_slot(sql, &capture.slot, offset.log.lsn)?;
    capture.has_new_tables |= definition::check(sql, &feed, &mut offset.tables)?;
    let mut log = Log {
        batches: feed.members.iter().map(Batch::new).collect::<Result<_, _>>()?,
        feed: feed.clone(),
        version: sql.version()?,
        offset,
        layouts: BTreeMap::new(),
        described: None,
        has_new_layouts: false,
        sparse: BTreeMap::new(),
        open: None,
        held: Vec::new(),
    };
    let unpublished = || setup::gone(format!("the slot has changes from a time when publication {publication} did not exist"));
    let [mut delivered, mut checked, mut slot_checked] = [Instant::now(); 3];
    let (mut messages, mut bytes) = (0, 0);
    loop {
        let mut is_asked = false;
        match stream.poll().map_err(|fault| if fault.has_state(NO_PUBLICATION.0) { unpublished() } else { fault })? {
            Some(b'd') => {
                let message = Message::read(stream.body())?;
                is_asked = matches!(message, Message::KeepAlive { wants_answer: true, .. });
                (messages, bytes) = (messages + 1, bytes + stream.body().0.len());
                log.take(message)?;
            }
            Some(b'N') if Fault::of_server(stream.body().0).has_state(NO_PUBLICATION.1) => return Err(unpublished()),
            Some(b'c' | b'C') => return Err(Fault::Unavailable("the server ended replication".into())),
            _ => {}
        }
        let now = Instant::now();
        let is_due = messages >= BATCH_ROWS || bytes >= BATCH_BYTES_MAX || messages > 0 && now - delivered >= LINGER;
        // Before the hand-over ends no offset is consistent, so nothing is gained by keeping a transaction whole.
        let bytes_max = if log.offset.log.phase == Phase::Log { capture.delivery_bytes_max() } else { BATCH_BYTES_MAX };
        if is_due && log.open.is_none() || bytes >= bytes_max {
            log.hand_over(sql)?;
            let rows = log.batches.iter_mut().map(Batch::take).collect::<Result<Vec<_>, _>>()?;
            if std::mem::take(&mut log.has_new_layouts) {
                definition::check(sql, &feed, &mut log.offset.tables)?;
                (capture.has_new_tables, checked) = (true, now);
            } else if rows.iter().any(|batches| !batches.is_empty()) {
                capture.has_new_tables |= definition::check_labels(sql, &feed, &mut log.offset.tables)?;
            }
            capture.deliver(rows, &log.offset, Some(stream))?;
            (messages, bytes, delivered) = (0, 0, Instant::now());
        }
        capture.report(stream, log.offset.log.lsn, now, is_asked)?;
        if now - checked >= CHECK_INTERVAL {
            capture.has_new_tables |= definition::check(sql, &feed, &mut log.offset.tables)?;
            checked = Instant::now();
        }
        if now - slot_checked >= SLOT_CHECK_INTERVAL {
            setup::check_slot(sql, &capture.slot, log.offset.log.lsn)?;
            slot_checked = now;
        }
    }
}

fn partial(table: &Table, version: u32, what: &str) -> Fault {
    let name = table.full_name();
    let also = if table.is_partitioned { ", and do the same for each partition" } else { "" };
    let hint = format!("{}{also}; then {NEW_SNAPSHOT}", setup::full_identity_hint(&name, version));
    Diagnostic::new(Code::PartialRow, format!("a change of {name} lacks {what}")).hint(hint).into()
}

/// Whether the job reads the same values as before when a column goes from one type to another. `declared` is its type in the
/// job; `None` if it is only read as a part of the key.
fn keeps_values(old: (u32, i32), new: (u32, i32), declared: Option<&DataType>) -> bool {
    const INTEGERS: &[u32] = &[20, 21, 23];
    const TEXTS: &[u32] = &[25, 1043];
    const TIMES: &[u32] = &[1083, 1114, 1184];
    const NUMERIC: u32 = 1700;
    // A modifier of -1 means no limit. Otherwise that of a numeric has the scale in 11 bits, with a sign.
    let scale = |modifier: i32| (((modifier - 4) & 0x7ff) ^ 0x400) - 0x400;
    match (old, new) {
        _ if old == new => true,
        ((NUMERIC, _), (NUMERIC, -1)) => true,
        ((NUMERIC, old @ 0..), (NUMERIC, new)) => {
            // As text, a value would gain zeros.
            let is_number = declared.is_none_or(|declared| declared.is_numeric() && !declared.is_integer());
            scale(new) == scale(old) || scale(new) > scale(old) && is_number
        }
        _ if old.0 == new.0 && TIMES.contains(&old.0) => new.1 as u32 >= old.1 as u32 || new.1 == 6,
        _ => [INTEGERS, TEXTS].iter().any(|class| class.contains(&old.0) && class.contains(&new.0)),
    }
}

struct Log {
    feed: Arc<Feed>,
    version: u32,
    offset: Offset,
    /// By member.
    batches: Vec<Batch>,
    /// By a table's OID, for each source that reads it: its index, and where the source's cells are in its tuples.
    layouts: BTreeMap<u32, Vec<(usize, Vec<usize>)>>,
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
        let at = &mut self.offset.log;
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
                let needs_old_rows = |root: &u32| {
                    self.offset.tables.iter().any(|of| of.oid == *root && self.feed.members[of.member].upsert_key.is_none())
                };
                if let Some(root) = self.described.take().filter(needs_old_rows) {
                    self.sparse.remove(&(root, table));
                    if let Some(count) = old_values {
                        tracing::warn!(
                            oid = table,
                            "a partition lacks REPLICA IDENTITY FULL; its first update or delete will stop the job"
                        );
                        self.sparse.insert((root, table), count);
                    }
                }
                self.describe(table, &columns)?;
            }
            Message::Truncate(oids) => {
                let xid = self.open.ok_or_else(Fault::protocol)?.0.xid;
                if let Some(table) =
                    self.offset.tables.iter().find(|table| oids.contains(&table.oid) && table.has_seen(xid) != Some(true))
                {
                    return Err(changed(table, "was truncated, and the log does not list the removed rows"));
                }
            }
            Message::Change(change) => self.change(&change)?,
        }
        Ok(())
    }

    /// Notes the columns of a table's changes from here on.
    fn describe(&mut self, oid: u32, columns: &[(&str, (u32, i32))]) -> PgResult<()> {
        let mut layouts = Vec::new();
        for (index, table) in self.offset.tables.iter_mut().enumerate().filter(|(_, table)| table.oid == oid) {
            let settings = &self.feed.members[table.member];
            let find = |wanted: &Attribute| columns.iter().position(|(name, _)| *name == wanted.name);
            let indexes = settings.cells(table).enumerate().map(|(cell, wanted)| {
                let declared = settings.read.get(cell).map(|at| &settings.declared_types[*at]);
                match find(wanted) {
                    Some(at) if keeps_values(wanted.kind, columns[at].1, declared) => {
                        if wanted.kind != columns[at].1 && declared.is_some() {
                            let message =
                                "a column's type changed; if a USING clause also changed its values, take a new snapshot";
                            tracing::warn!(table = table.full_name(), column = wanted.name, "{message}");
                        }
                        Ok(at)
                    }
                    Some(_) => Err(changed(table, &format!("has a different type in column '{}'", wanted.name))),
                    None => Err(changed(table, &format!("no longer has or publishes column '{}'", wanted.name))),
                }
            });
            layouts.push((index, indexes.collect::<PgResult<_>>()?));
            // A later change of type must keep the digits that were gained.
            for column in table.columns.iter_mut().chain(&mut table.key) {
                column.kind = find(column).map_or(column.kind, |at| columns[at].1);
            }
            (self.has_new_layouts, self.described) = (true, table.is_partitioned.then_some(oid));
        }
        if !layouts.is_empty() {
            self.layouts.insert(oid, layouts);
        }
        Ok(())
    }

    fn change(&mut self, change: &Change<'_>) -> PgResult<()> {
        self.described = None;
        let Some(readers) = self.layouts.get(&change.table).map(Vec::len) else { return Ok(()) };
        let (transaction, count) = self.open.as_mut().ok_or_else(Fault::protocol)?;
        *count += 1;
        let (reached, transaction) = (Some((transaction.commit_lsn, *count)), *transaction);
        if reached <= self.offset.log.begun {
            return Ok(());
        }
        self.offset.log.begun = reached;
        (0..readers).try_for_each(|reader| self.emit(change, reader, transaction))
    }

    /// Adds a change to the batch of one of the sources that read its table.
    fn emit<'a>(&mut self, change: &Change<'a>, reader: usize, transaction: Transaction) -> PgResult<()> {
        let (index, indexes) = &self.layouts[&change.table][reader];
        let table = &self.offset.tables[*index];
        let settings = &self.feed.members[table.member];
        let is_upsert = settings.upsert_key.is_some();
        let is_padded = |old: &Tuple<'a>| {
            let most = self.sparse.range((table.oid, 0)..=(table.oid, u32::MAX)).map(|(_, count)| *count).max();
            most.is_some_and(|most| old.iter().filter(|value| **value != Some(None)).count() <= most)
                && indexes.iter().any(|at| old.get(*at) == Some(&Some(None)))
        };
        if !is_upsert && (change.lacks_old || change.old.as_ref().is_some_and(is_padded)) {
            return Err(partial(table, self.version, "its old row"));
        }
        let cells = |tuple: &Tuple<'a>| -> PgResult<Row<'a>> {
            // A value that wasn't sent is never NULL; NULL here marks the columns that an old key omits.
            let of_old = |at: usize| change.old.as_ref()?.get(at).copied()?.filter(Option::is_some);
            let cell = |at: &usize| {
                let sent = tuple.get(*at).ok_or_else(Fault::protocol)?;
                sent.or_else(|| of_old(*at))
                    .ok_or_else(|| partial(table, self.version, "a TOASTed value that the update did not change"))
            };
            indexes.iter().map(cell).collect()
        };
        let (mut old, new) = (change.old.as_ref().map(cells).transpose()?, change.new.as_ref().map(cells).transpose()?);
        let key = settings.read.len();
        if is_upsert && old.as_ref().zip(new.as_ref()).is_some_and(|(old, new)| old[key..] == new[key..]) {
            old = None;
        }
        for (cells, weight) in [(&old, -1), (&new, 1)] {
            let Some(cells) = cells else { continue };
            if self.offset.log.phase == Phase::Log {
                self.batches[table.member].push(table, cells, weight, transaction.committed_us)?;
            } else {
                let cells = cells.iter().map(|cell| cell.map(str::to_owned)).collect();
                self.held.push(Held { table: *index, transaction, cells, weight });
            }
        }
        Ok(())
    }

    /// Moves the held rows that the snapshot doesn't have into the batch, and ends the hand-over when it is complete.
    fn hand_over(&mut self, sql: &mut Connection) -> PgResult<()> {
        let Phase::HandOver(end) = self.offset.log.phase else { return Ok(()) };
        let (held, tables) = (std::mem::take(&mut self.held), &self.offset.tables);
        let mut seen: Vec<_> = held.iter().map(|row| tables[row.table].has_seen(row.transaction.xid)).collect();
        let mut doubtful: Vec<usize> = (0..held.len()).filter(|at| seen[*at].is_none()).collect();
        doubtful.sort_by_key(|at| held[*at].table);
        for rows in doubtful.chunk_by(|a, b| held[*a].table == held[*b].table).flat_map(|rows| rows.chunks(BATCH_ROWS)) {
            let table = &tables[held[rows[0]].table];
            let key = |at: &usize| {
                held[*at].cells[self.feed.members[table.member].read.len()..].iter().flatten().map(String::as_str).collect()
            };
            let keys: Vec<Vec<&str>> = rows.iter().map(key).collect();
            for (at, range) in rows.iter().zip(ranges_of(sql, table, &keys)?) {
                seen[*at] = Some(range.seen.sees(held[*at].transaction.xid));
            }
        }
        for (row, seen) in held.iter().zip(seen) {
            if !seen.ok_or_else(Fault::protocol)? {
                let cells: Row<'_> = row.cells.iter().map(Option::as_deref).collect();
                let table = &tables[row.table];
                self.batches[table.member].push(table, &cells, row.weight, row.transaction.committed_us)?;
            }
        }
        if self.offset.log.lsn >= end {
            self.offset.log.phase = Phase::Log;
            self.offset.tables.iter_mut().for_each(|table| table.ranges.clear());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_changes_of_type_that_lose_no_digit_keep_values() {
        let numeric = |precision: i32, scale: i32| (1700, (precision << 16 | scale & 0x7ff) + 4);
        let (decimal, text) = (Some(&DataType::Decimal128(12, 4)), Some(&DataType::Utf8View));
        assert!(keeps_values(numeric(8, 2), numeric(12, 4), decimal) && !keeps_values(numeric(8, 2), numeric(12, 4), text));
        assert!(keeps_values(numeric(8, -1), numeric(8, 0), decimal) && !keeps_values(numeric(12, 4), numeric(12, 3), decimal));
        assert!(keeps_values(numeric(8, 2), (1700, -1), text) && !keeps_values((1700, -1), numeric(30, 10), decimal));
        assert!(keeps_values((1114, 3), (1114, -1), text) && !keeps_values((1114, -1), (1114, 3), text));
    }
}
