//! Turns one slot's changes into rows. In the hand-over, a change is emitted unless the transaction that read its key had seen it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use smallvec::SmallVec;
use tiderace_base::error::{Code, Diagnostic};
use tiderace_connect::connection::Waiting;

use super::audit::{self, Audit, Recent, Scanned};
use super::baseline::Baseline;
use super::batch::{BATCH_ROWS, Batch};
use super::capture::Update;
use super::chunk::{column, typed};
use super::definition::{self, changed};
use super::feed::Feed;
use super::offset::{Offset, Phase, Table};
use super::options::{Origin, Settings};
use super::pgoutput::{Change, Message, Transaction, Tuple};
use super::replay::Replay;
use super::rewrite::{self, ABSENT};
use super::setup::{self, INSUFFICIENT_PRIVILEGE, NEW_SNAPSHOT};
use super::snapshot::ranges_of;
use crate::connection::{Connection, Row, list};
use crate::fault::{Fault, PgResult, Stop, pause};
use crate::message::Cell;

/// How many transactions are remembered before the log waits until they are visible.
const PASSED_MAX: usize = 1 << 16;

pub struct Log {
    feed: Arc<Feed>,
    /// For queries while the stream is read.
    pub sql: Connection,
    stop: Stop,
    version: u32,
    pub offset: Offset,
    /// The next delivery must store the tables.
    has_new_tables: bool,
    /// By member.
    batches: Vec<Batch>,
    /// By a table's OID, for each source that reads it: its index, and where the source's cells are in its tuples. Changes
    /// from before a table's snapshot may lack them.
    layouts: BTreeMap<u32, Vec<(usize, Option<Vec<usize>>)>>,
    /// The tables that were reported for matching a pattern without being read.
    unread: BTreeSet<String>,
    /// Whether a new layout arrived since the last check.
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
    /// The transactions of the hand-over. The rest of the snapshot must see them, as their changes of unread keys are dropped.
    passed: Vec<u32>,
    /// The index of a table with a rewrite whose effect is not yet known.
    rewritten: Option<usize>,
    audit: Option<Audit>,
    recent: Recent,
    replay: Replay,
}

/// A row of the log, but for its cells.
struct Head {
    table: usize,
    transaction: Transaction,
    weight: i64,
    /// The cells that an update didn't change and the server didn't send.
    unchanged: SmallVec<usize, 4>,
    /// Whether it is an upsert of a key that exists, which leaves the checksum as it is.
    replaces: bool,
}

struct Held {
    head: Head,
    cells: Vec<Option<String>>,
}

fn partial(table: &Table, version: u32, what: &str) -> Fault {
    let name = table.full_name();
    let also = if table.is_partitioned { ", and do the same for each partition" } else { "" };
    let hint = format!("{}{also}; then {NEW_SNAPSHOT}", setup::full_identity_hint(&name, version));
    table.fault(Diagnostic::new(Code::PartialRow, format!("a change of {name} lacks {what}")).hint(hint))
}

/// The cells of the row with this key as a transaction left it; `None` if another has changed it since.
///
/// A copy takes the row as it is now, and gets `None` if it is gone: the log has yet to show what has happened to it since.
fn fetch(
    sql: &mut Connection,
    settings: &Settings,
    table: &Table,
    key: &[&str],
    xid: u32,
    stop: &Stop,
) -> PgResult<Option<Vec<Option<String>>>> {
    setup::await_visible(sql, &[xid], stop)?;
    let version = if settings.is_stateless_copy() { String::new() } else { format!("AND t.xmin = '{xid}'::xid") };
    sql.send_query(&format!(
        "SELECT {} FROM {} t WHERE ({}) = ({}) {version}",
        list(settings.cells(table).map(column)),
        table.alone(),
        list(table.key.iter().map(column)),
        typed(table, key)
    ))?;

    let found = match sql.row().map(|row| row.map(|cells| cells.iter().map(|cell| cell.map(str::to_owned)).collect())) {
        Ok(None) => return Ok(None),
        Err(Fault::Refused { message, .. }) if settings.is_stateless_copy() => {
            return Err(changed(table, &format!("has a long value that cannot be read: {message}")));
        }
        Err(fault) if fault.has_state(INSUFFICIENT_PRIVILEGE) => None,
        other => other?,
    };
    sql.until(b'Z').map(|()| found)
}

impl Log {
    pub fn new(feed: &Arc<Feed>, mut sql: Connection, offset: Offset, replay: Replay, stop: &Stop) -> PgResult<Self> {
        Ok(Self {
            feed: feed.clone(),
            version: sql.version()?,
            sql,
            stop: stop.clone(),
            offset,
            has_new_tables: false,
            batches: feed.members.iter().map(Batch::new).collect::<Result<_, _>>()?,
            layouts: BTreeMap::new(),
            unread: BTreeSet::new(),
            has_new_layouts: false,
            described: None,
            sparse: BTreeMap::new(),
            open: None,
            held: Vec::new(),
            passed: Vec::new(),
            rewritten: None,
            audit: None,
            recent: Recent::default(),
            replay,
        })
    }

    pub fn take(&mut self, message: &Message<'_>) -> PgResult<()> {
        let at = &mut self.offset.log;
        match *message {
            // Also moves the slot past the changes of other tables and databases.
            Message::KeepAlive { lsn, .. } if self.open.is_none() && at.begun.is_none() => {
                self.replay.pass(lsn)?;
                at.lsn = at.lsn.max(lsn);
            }
            Message::KeepAlive { .. } | Message::Other => {}
            Message::Begin(transaction) => {
                self.open = Some((transaction, 0));
                if self.rewritten.is_some() {
                    self.recent.push(transaction.xid);
                }
                if at.phase != Phase::Log {
                    self.passed.push(transaction.xid);
                }
            }
            Message::Commit { end_lsn } => {
                at.lsn = at.lsn.max(end_lsn);
                at.begun = at.begun.filter(|(commit_lsn, _)| *commit_lsn >= end_lsn);
                if let Some((transaction, 1..)) = self.open.take() {
                    at.last_commit = Some((transaction.commit_lsn, Some(transaction.committed_us)));
                }
            }
            Message::Relation { table, ref columns, ref identity } => {
                self.check_baseline(table)?;
                let needs_old_rows = |root: &u32| {
                    self.offset.tables.iter().any(|of| of.oid == *root && self.feed.members[of.member].upsert_key.is_none())
                };

                let root = self.described.take();
                if let Some(root) = root.filter(needs_old_rows) {
                    self.sparse.remove(&(root, table));
                    if let Some(identity) = identity {
                        tracing::warn!(
                            oid = table,
                            "a partition lacks REPLICA IDENTITY FULL; its first update or delete will stop the job"
                        );
                        self.sparse.insert((root, table), identity.len());
                    }
                }

                let roots = self.offset.tables.iter_mut().filter(|of| Some(of.oid) == root);
                for used in roots.filter_map(|root| root.used_partitions.as_mut()) {
                    self.has_new_tables |= used.insert(table);
                }
                self.describe(table, columns, identity.as_deref().unwrap_or_default())?;
            }
            Message::Truncate(ref oids) => {
                let Transaction { xid, commit_lsn, .. } = self.open.ok_or_else(Fault::protocol)?.0;
                if commit_lsn < at.lsn {
                    return Ok(());
                }
                if let Some(table) =
                    self.offset.tables.iter().find(|table| oids.contains(&table.oid) && table.has_seen(xid) != Some(true))
                {
                    return Err(changed(table, "was truncated, and the log does not list the removed rows"));
                }
            }
            Message::Change(ref change) => self.change(change)?,
        }

        Ok(())
    }

    /// Fails if a copied table has been altered since the capture connected.
    fn check_baseline(&mut self, oid: u32) -> PgResult<()> {
        let mut tables = self.offset.tables.iter().filter(|table| table.oid == oid);
        let Some(baseline) = tables.find_map(|table| table.baseline.as_ref()) else { return Ok(()) };
        setup::await_visible(&mut self.sql, self.open.map(|(transaction, _)| transaction.xid).as_slice(), &self.stop)?;
        let is_altered = Baseline::read(&mut self.sql, &[oid])?.iter().any(|(_, now)| !now.has_columns_of(baseline));
        if is_altered { Err(Fault::Altered(oid)) } else { Ok(()) }
    }

    /// Waits until a new snapshot sees all transactions of the hand-over.
    pub fn await_passed(&mut self) -> PgResult<()> {
        setup::await_visible(&mut self.sql, &std::mem::take(&mut self.passed), &self.stop)
    }

    /// Notes the columns of a table's changes from here on. `identity` names those of its old keys, if it logs any.
    fn describe(&mut self, oid: u32, columns: &[(&str, (u32, i32))], identity: &[&str]) -> PgResult<()> {
        let mut layouts = Vec::new();
        for (index, table) in self.offset.tables.iter_mut().enumerate().filter(|(_, table)| table.oid == oid) {
            let settings = &self.feed.members[table.member];
            // The catalog doesn't show a key that was changed and changed back.
            let is_key = identity.len() == table.key.len() && table.key.iter().all(|key| identity.contains(&key.name.as_str()));
            let cells = rewrite::find_cells(settings, table, columns).and_then(|cells| {
                let has_other_key = settings.upsert_key.is_some() && !identity.is_empty() && !is_key;
                if has_other_key { Err(changed(table, definition::OTHER_KEY)) } else { Ok(cells) }
            });
            if cells.is_err() && self.open.is_some_and(|(transaction, _)| table.has_seen(transaction.xid) == Some(true)) {
                layouts.push((index, None));
                continue;
            }

            layouts.push((index, Some(cells?)));
            // A later change of type must keep the digits that were gained.
            for column in table.columns.iter_mut().chain(&mut table.key) {
                column.kind = columns.iter().find(|(name, _)| *name == column.name).map_or(column.kind, |(_, kind)| *kind);
            }
            self.has_new_layouts = true;
            self.has_new_tables = true;
            self.described = table.is_partitioned.then_some(oid);
        }

        if !layouts.is_empty() || self.offset.paused.iter().any(|table| table.oid == oid) {
            self.layouts.insert(oid, layouts);
        }

        Ok(())
    }

    fn change(&mut self, change: &Change<'_>) -> PgResult<()> {
        self.described = None;
        let Some(readers) = self.layouts.get(&change.table).map(Vec::len) else { return Ok(()) };
        let (transaction, count) = self.open.as_mut().ok_or_else(Fault::protocol)?;
        *count += 1;

        let reached = Some((transaction.commit_lsn, *count));
        let transaction = *transaction;
        if self.replay.repeats(&transaction)? || reached <= self.offset.log.begun {
            return Ok(());
        }

        self.offset.log.begun = reached;
        (0..readers).try_for_each(|reader| self.emit(change, reader, transaction))
    }

    /// Adds a change to the batch of one of the sources that read its table.
    fn emit<'a>(&mut self, change: &Change<'a>, reader: usize, transaction: Transaction) -> PgResult<()> {
        let (index, indexes) = &self.layouts[&change.table][reader];
        let table = &self.offset.tables[*index];
        let index = *index;
        if table.has_seen(transaction.xid) == Some(true) {
            return Ok(());
        }

        let indexes =
            indexes.as_ref().ok_or_else(|| changed(table, "has changes without the columns or the key that the job reads"))?;
        let settings = &self.feed.members[table.member];
        let is_upsert = settings.upsert_key.is_some();
        let is_insert = change.old.is_none() && !change.lacks_old;
        if settings.is_keyless_copy() && !is_insert {
            self.offset.tables[index].is_stale = true;
            return Ok(());
        }

        let is_padded = |old: &Tuple<'a>| {
            let most = self.sparse.range((table.oid, 0)..=(table.oid, u32::MAX)).map(|(_, count)| *count).max();
            most.is_some_and(|most| old.iter().filter(|value| **value != Some(None)).count() <= most)
                && indexes.iter().any(|at| old.get(*at) == Some(&Some(None)))
        };

        if !is_upsert && (change.lacks_old || change.old.as_ref().is_some_and(is_padded)) {
            return Err(partial(table, self.version, "its old row"));
        }

        // Adds a tuple's cells to `row`, and returns those that are unknown.
        let select = |tuple: &Option<Tuple<'a>>, row: &mut SmallVec<_, _>| -> PgResult<SmallVec<usize, 4>> {
            let mut unknown = SmallVec::new();
            let Some(tuple) = tuple.as_deref() else { return Ok(unknown) };

            // A value that wasn't sent is never NULL; NULL here marks the columns that an old key omits.
            let of_old = |at: usize| change.old.as_ref()?.get(at).copied()?.filter(Option::is_some);
            for at in indexes {
                let sent = if *at == ABSENT { &Some(None) } else { tuple.get(*at).ok_or_else(Fault::protocol)? };
                let value = sent.or_else(|| of_old(*at));
                if value.is_none() {
                    unknown.push(row.len());
                }
                row.push(value.flatten());
            }

            Ok(unknown)
        };

        // A change from before a column was added borrows its default from here.
        let with_defaults = (settings.copied.is_some() && indexes.contains(&ABSENT)).then(|| Arc::clone(settings));
        let mut old = Row::new();
        let mut new = Row::new();
        let key = settings.read.len();
        let unknown = select(&change.old, &mut old)?;
        let unchanged = select(&change.new, &mut new)?;
        if let Some(settings) = &with_defaults {
            rewrite::fill_absent(&mut old, settings, table, indexes);
            rewrite::fill_absent(&mut new, settings, table, indexes);
        }

        let retracts = change.old.is_some() && !(is_upsert && change.new.is_some() && old[key..] == new[key..]);

        let replaces = !is_insert && !retracts;
        let lacks_value = || partial(table, self.version, "a TOASTed value that the update did not change");
        if retracts && !unknown.is_empty() || unchanged.iter().any(|at| !is_upsert || *at >= key) {
            return Err(lacks_value());
        }

        // The job's state has the missing values only under the old key.
        let mut fetched = None;
        let mut has_new = change.new.is_some();
        let is_in_state = || replaces && settings.origins.contains(&Origin::Unchanged);
        if !unchanged.is_empty() && !is_in_state() {
            let key: Vec<&str> = new[key..].iter().flatten().copied().collect();
            fetched = fetch(&mut self.sql, settings, table, &key, transaction.xid, &self.stop)?;
            has_new = fetched.is_some();
            if !has_new && !settings.is_stateless_copy() {
                return Err(lacks_value());
            }
        }

        if retracts {
            self.add(Head { table: index, transaction, weight: -1, unchanged: SmallVec::new(), replaces: false }, &old)?;
        }

        match fetched {
            Some(fetched) => {
                let cell = |at: usize| if unchanged.contains(&at) { fetched[at].as_deref() } else { new[at] };
                let row: Row<'_> = (0..new.len()).map(cell).collect();
                self.add(Head { table: index, transaction, weight: 1, unchanged: SmallVec::new(), replaces }, &row)
            }
            None if has_new => self.add(Head { table: index, transaction, weight: 1, unchanged, replaces }, &new),
            None => {
                // The delete of a row that is gone will take away what was never added.
                self.offset.tables[index].checksum.take_if(|_| change.new.is_some());
                Ok(())
            }
        }
    }

    fn add(&mut self, head: Head, cells: &[Cell<'_>]) -> PgResult<()> {
        if self.offset.log.phase == Phase::Log {
            return self.push(&head, cells);
        }
        self.held.push(Held { head, cells: cells.iter().map(|cell| cell.map(str::to_owned)).collect() });
        Ok(())
    }

    fn push(&mut self, head: &Head, cells: &[Cell<'_>]) -> PgResult<()> {
        let table = &mut self.offset.tables[head.table];
        if let Some(checksum) = table.checksum.filter(|_| !head.replaces) {
            let change = audit::hash(&self.feed.members[table.member], table, cells).wrapping_mul(head.weight.cast_unsigned());
            table.checksum = Some(checksum.wrapping_add(change));
            if let Some(audit) = &mut self.audit {
                audit.follow(head.table, head.transaction.xid, change);
            }
        }

        let update = head.replaces.then_some(&head.unchanged[..]);
        self.batches[table.member].push(table, cells, update, head.weight, head.transaction.committed_us)
    }

    /// Moves the held rows that the snapshot doesn't have into the batch, and ends the hand-over when it is complete.
    pub fn hand_over(&mut self) -> PgResult<()> {
        if self.offset.log.phase == Phase::Log {
            return Ok(());
        }

        let held = std::mem::take(&mut self.held);
        let tables = &self.offset.tables;
        let mut seen: Vec<_> = held.iter().map(|row| tables[row.head.table].has_seen(row.head.transaction.xid)).collect();
        let mut doubtful: Vec<usize> = (0..held.len()).filter(|at| seen[*at].is_none()).collect();
        let table_of = |at: &usize| held[*at].head.table;
        doubtful.sort_by_key(table_of);

        for rows in doubtful.chunk_by(|a, b| table_of(a) == table_of(b)).flat_map(|rows| rows.chunks(BATCH_ROWS)) {
            let table = &tables[table_of(&rows[0])];
            let key = |at: &usize| {
                held[*at].cells[self.feed.members[table.member].read.len()..].iter().flatten().map(String::as_str).collect()
            };
            let keys: Vec<Vec<&str>> = rows.iter().map(key).collect();
            for (at, range) in rows.iter().zip(ranges_of(&mut self.sql, table, &keys)?) {
                seen[*at] = Some(range.is_none_or(|range| range.seen.sees(held[*at].head.transaction.xid)));
            }
        }

        for (row, seen) in held.iter().zip(seen) {
            if !seen.ok_or_else(Fault::protocol)? {
                self.push(&row.head, &row.cells.iter().map(Option::as_deref).collect::<Row<'_>>())?;
            }
        }

        if matches!(self.offset.log.phase, Phase::HandOver(end) if self.offset.log.lsn >= end) {
            self.offset.end_hand_over();
        }

        if self.passed.len() > PASSED_MAX { self.await_passed() } else { Ok(()) }
    }

    pub fn check_catalog(&mut self) -> PgResult<()> {
        self.has_new_tables |= definition::check(&mut self.sql, &self.feed, &mut self.offset)?;
        self.has_new_layouts = false;
        self.find_rewritten();
        Ok(())
    }

    /// Warns once of each table that has come to match a source's pattern.
    pub fn report_unread_tables(&mut self) -> PgResult<()> {
        for (member, settings) in self.feed.members.iter().enumerate() {
            if [&settings.schema_name, &settings.table_name]
                .iter()
                .all(|name| name.chars().all(|c| c.is_alphanumeric() || c == '_'))
            {
                continue;
            }

            let is_read =
                |oid: &str| self.offset.tables.iter().any(|table| table.member == member && table.oid.to_string() == oid);
            for [oid, schema, name, _] in setup::matching(&mut self.sql, settings)? {
                if !is_read(&oid) && self.unread.insert(oid) {
                    let source = &settings.name;
                    tracing::warn!(
                        code = %Code::CapturedTableChanged,
                        "table {schema}.{name} now matches source `{source}`, but is not read; start it with `tiderace resync JOB {source}`"
                    );
                }
            }
        }

        Ok(())
    }

    /// The checks that must precede a delivery: the log prints a renamed label without notice.
    pub fn check_new_rows(&mut self) -> PgResult<()> {
        let has_rows = self.batches.iter().any(|batch| !batch.is_empty());
        if self.has_new_layouts || has_rows && definition::have_types_changed(&mut self.sql, &self.feed, &self.offset.tables)? {
            self.check_catalog()?;
        }
        Ok(())
    }

    /// Takes the rows that were read since the last call.
    pub fn update(&mut self, is_torn: bool) -> PgResult<Update<'_>> {
        self.offset.log.is_torn = is_torn;
        let rows = self.batches.iter_mut().map(Batch::take).collect::<Result<_, _>>()?;
        Ok(Update { rows, offset: &self.offset, has_new_tables: std::mem::take(&mut self.has_new_tables) })
    }

    fn find_rewritten(&mut self) {
        let tables = &self.offset.tables;
        // A later rewrite of the same table needs a later scan.
        self.audit
            .take_if(|audit| tables[audit.table_index].rewrite.as_ref().is_none_or(|of| of.before_lsn != audit.rewrite_lsn));
        self.rewritten = tables.iter().position(|table| table.rewrite.is_some());
        if self.rewritten.is_none() {
            self.recent = Recent::default();
        }
    }

    /// Whether rows should wait for the result of an audit.
    pub fn is_in_doubt(&self) -> bool {
        self.rewritten.is_some() && self.offset.log.phase == Phase::Log
    }

    pub fn is_scanning(&self) -> bool {
        self.audit.as_ref().is_some_and(Audit::is_scanning)
    }

    /// Begins or concludes an audit, if the log has come far enough.
    pub fn advance_audit(&mut self, waiting: &Waiting) -> PgResult<()> {
        let Some(next) = self.rewritten.filter(|_| self.is_in_doubt() && self.open.is_none()) else { return Ok(()) };
        let index = self.audit.as_ref().map_or(next, |audit| audit.table_index);
        let lsn = self.offset.log.lsn;
        let table = &mut self.offset.tables[index];
        let Some(rewrite) = &table.rewrite else { return Ok(()) };

        let settings = &self.feed.members[table.member];
        match &self.audit {
            // Rows from before the rewrite must not replace those of the scan.
            None if lsn >= rewrite.before_lsn => match rewrite.has_removed_rows(table) {
                Some(true) => rewrite.accept(settings, table, "may differ", None)?,
                Some(false) => {}
                None => {
                    self.audit = Some(Audit::begin(settings, table, index, rewrite.before_lsn, waiting, &self.stop)?);
                    return Ok(());
                }
            },
            Some(audit) if lsn >= audit.end_lsn => {
                if let Some(checksum) = table.checksum.filter(|_| audit.difference != 0) {
                    rewrite.accept(settings, table, "differ", None)?;
                    // The next audit must find only later changes.
                    table.checksum = Some(checksum.wrapping_add(audit.difference));
                }
            }
            _ => return Ok(()),
        }

        table.rewrite = None;
        self.has_new_tables = true;
        self.find_rewritten();
        Ok(())
    }

    /// Continues the audit's scan; returns how many bytes it added to the batch.
    pub fn scan(&mut self) -> PgResult<Option<usize>> {
        let Some(audit) = &mut self.audit else { return Ok(None) };
        let table = &self.offset.tables[audit.table_index];
        match audit.scan(&self.feed.members[table.member], table, &self.recent, &mut self.batches[table.member])? {
            Scanned::Bytes(bytes) => return Ok(Some(bytes)),
            Scanned::Nothing => {}
            Scanned::End => audit.end_lsn = setup::reachable_lsn(&mut self.sql)?,
            Scanned::Stale => {
                self.audit = None;
                pause(3, &self.stop)?;
            }
        }

        Ok(None)
    }
}
