//! Applies changes inside a transaction, in an order that the constraints between rows accept.
//!
//! Only the state after all changes is known to be valid. A statement that fails is undone by the server and halved, and a change
//! that another row blocks waits until the end.

use std::collections::HashSet;
use std::slice;

use tiderace_base::error::{Code, Diagnostic, record};
use tiderace_connect::connect::outbox::Outbox;
use tiderace_connect::connect::refusals::{self, Policy, Refusals, Refused};
use tiderace_connect::connect::{Rejected, is_loss_of_rows};

use super::changes::{Batch, Change, Layout, OTHER_KEY, unknown_format};
use super::sample;
use super::target::{Target, refusal};
use super::url::TableName;
use super::values::has_key;
use crate::client::{Attempt, Connection, Fault};

/// With many more, the server stops using the index.
const DELETES_MAX: usize = 1000;
/// When more changes wait, they are applied without those that follow.
const WAITING_BYTES_MAX: usize = 128 << 20;
/// What a waiting change takes, apart from its text.
const CHANGE_BYTES: usize = 64;
/// A chain of rows that block each other may take a round for each. After so many, it is treated like a cycle.
const CHAIN_ROUNDS: usize = 3;
const DUPLICATE: u64 = 1062;
/// The errors of foreign keys.
const BLOCKED: &[u64] = &[1216, 1217, 1451, 1452];
const NO_PARENT: &[u64] = &[1216, 1452];
/// The errors for a value that its column, a check or a trigger refuses.
const INVALID: &[u64] =
    &[1048, 1062, 1264, 1265, 1267, 1270, 1271, 1292, 1366, 1367, 1406, 1416, 1526, 1644, 3140, 3819, 3854, 3988];
/// The errors for a table's columns, triggers or privileges, and for a table that is gone.
const OF_TABLE: &[u64] = &[1054, 1142, 1143, 1146, 1364, 1442, 1449, 3105];

/// Call it before failing on a statement about a sink's table. A copy goes on without that table if the cause is its own.
pub fn note_fault(refusals: &Refusals, fault: &Fault) {
    match fault {
        Fault::Refused(why) | Fault::Denied(why) if fault.has_number(OF_TABLE) => refusals.refuse_table(why),
        Fault::Job(error) if error.code == Code::DatabaseRefused || is_loss_of_rows(error) => {
            refusals.refuse_table(&error.message)
        }
        _ => {}
    }
}

/// The changes of one sink that have one layout.
struct Table<'a> {
    sink: usize,
    layout: Layout,
    refusals: &'a Refusals,
    statement_bytes_max: usize,
    waiting: Vec<Change<'static>>,
    /// Whether the last change that was blocked refers to a missing row.
    lacks_parent: bool,
    refused: Refused,
    last_keys: Vec<String>,
}

/// What a transaction has done for one sink.
#[derive(Clone, Default)]
pub struct Applied {
    pub refused: Refused,
    /// As literals. They include those of deletes.
    pub last_keys: Vec<String>,
}

impl Table<'_> {
    fn add(&mut self, connection: &mut Connection, batch: &Batch) -> Attempt<()> {
        let all = batch.changes();
        if self.layout.key.is_empty() {
            return self.send(connection, &all);
        }

        let mut keys = HashSet::with_capacity(all.len());
        let mut last = Vec::from_iter(all.iter().rev().filter(|change| keys.insert(change.key())).cloned());
        last.reverse();
        for change in &last[last.len().saturating_sub(sample::KEYS_MAX)..] {
            sample::remember(&mut self.last_keys, change.key());
        }
        self.waiting.retain(|change| !keys.contains(change.key()));

        let (deletes, upserts): (Vec<_>, Vec<_>) = last.into_iter().partition(|change| change.is_delete);
        if self.layout.is_referenced {
            // They would cascade to rows that are about to get another parent.
            self.waiting.extend(deletes.iter().map(Change::to_owned));
        } else {
            self.send(connection, &deletes)?;
        }

        self.send(connection, &upserts)
    }

    /// Applies upserts or deletes; those that are blocked wait.
    fn send(&mut self, connection: &mut Connection, changes: &[Change<'_>]) -> Attempt<()> {
        let Some(first) = changes.first() else { return Ok(()) };
        if first.is_delete && changes.len() > DELETES_MAX {
            return changes.chunks(DELETES_MAX).try_for_each(|part| self.send(connection, part));
        }

        let layout = self.layout.clone();
        let bytes_max = self.statement_bytes_max;
        for found in refusals::sift(changes.len(), |rows| try_statement(connection, &layout, &changes[rows], bytes_max)) {
            let (row, fault) = found.inspect_err(|fault| note_fault(self.refusals, fault))?;
            if is_blocked(&layout, &fault) {
                self.lacks_parent = fault.has_number(NO_PARENT);
                self.waiting.push(changes[row].to_owned());
            } else {
                self.refuse(&changes[row], fault)?;
            }
        }

        Ok(())
    }

    /// Refuses the changes that are still blocked, each with its own reason.
    fn refuse_waiting(&mut self, connection: &mut Connection) -> Attempt<()> {
        for change in std::mem::take(&mut self.waiting) {
            if let Some(fault) = try_statement(connection, &self.layout, slice::from_ref(&change), self.statement_bytes_max)? {
                self.refuse(&change, fault)?;
            }
        }
        Ok(())
    }

    /// Tries the waiting upserts or deletes again, in reverse order. Returns whether any has gone.
    fn retry(&mut self, connection: &mut Connection, is_delete: bool) -> Attempt<bool> {
        let before = self.waiting.len();
        let mut changes = Vec::from_iter(self.waiting.extract_if(.., |change| change.is_delete == is_delete));
        changes.reverse();
        for part in changes.chunks(DELETES_MAX) {
            self.send(connection, part)?;
        }
        Ok(self.waiting.len() < before)
    }

    /// Rows that exchange unique values can't be updated in any order. So they are deleted and inserted again, all or none, if that
    /// loses no column.
    fn replace(&mut self, connection: &mut Connection) -> Attempt<bool> {
        if !self.can_replace() {
            return Ok(false);
        }

        let before = self.waiting.clone();
        let refused = self.refused.count();
        connection.execute("SAVEPOINT replacing")?;
        self.remove_blocked(connection)?;
        self.retry(connection, false)?;

        let is_done = self.refused.count() == refused && self.waiting.iter().all(|change| change.is_delete);
        if !is_done {
            self.waiting = before;
            self.refused.truncate(refused);
            connection.execute("ROLLBACK TO replacing")?;
        }

        Ok(is_done)
    }

    /// A row whose new parent is blocked may have to outlast the delete of its old one, which would cascade through it to others.
    fn detach(&mut self, connection: &mut Connection) -> Attempt<bool> {
        if self.lacks_parent && self.layout.is_referenced && self.can_replace() && !self.refusals.policy.is_lenient() {
            self.remove_blocked(connection)?;
        }
        Ok(false)
    }

    /// Rows that refer to a key also match its new spelling, so the delete of the old one must not reach them.
    fn remove_old_spellings(&mut self, connection: &mut Connection) -> Attempt<bool> {
        if !self.layout.is_referenced || !self.layout.merges_keys() || self.waiting.iter().all(|change| change.is_delete) {
            return Ok(false);
        }

        let (deletes, upserts): (Vec<_>, Vec<_>) = self.waiting.iter().cloned().partition(|change| change.is_delete);
        connection.execute("SET foreign_key_checks = 0")?;

        for upserts in upserts.chunks(DELETES_MAX) {
            let is_taken = has_key(self.layout.key_columns(), self.layout.key_columns(), upserts.iter().map(Change::key));
            for deletes in deletes.chunks(DELETES_MAX) {
                connection.execute(&format!("{} AND {is_taken}", self.layout.delete(deletes)))?;
            }
        }

        connection.execute("SET foreign_key_checks = 1").map(|()| false)
    }

    fn can_replace(&self) -> bool {
        self.layout.has_all_columns && !self.layout.key.is_empty() && self.waiting.iter().any(|change| !change.is_delete)
    }

    /// Deletes the old rows of the upserts that wait, without an effect on the rows that refer to them.
    fn remove_blocked(&mut self, connection: &mut Connection) -> Attempt<()> {
        let upserts = self.waiting.iter().filter(|change| !change.is_delete);
        let deletes = Vec::from_iter(upserts.map(|change| Change { is_delete: true, ..change.clone() }));
        connection.execute("SET foreign_key_checks = 0")?;
        self.send(connection, &deletes)?;
        connection.execute("SET foreign_key_checks = 1")
    }

    /// Fails unless the table lets the change go.
    fn refuse(&mut self, change: &Change<'_>, fault: Fault) -> Attempt<()> {
        let why = match &fault {
            _ if fault.has_number(&[OTHER_KEY]) => "the row of another key has its key or a unique value".to_owned(),
            Fault::Refused(why) if without_value(why) == *why => why.clone(),
            Fault::Refused(why) => format!("a value is invalid or taken: {}", record::value(why)),
            _ => "it is larger than max_allowed_packet".to_owned(),
        };

        let origin = self.layout.table.clone();
        let what = if change.is_delete { "the deletion of a row" } else { "a row" };
        let message = format!("MySQL has refused {what} of {origin}: {why}");
        let raw = change.values.to_string();
        let row = Rejected { code: Code::DatabaseRefused, message, origin, position: None, raw };
        if self.refusals.policy.is_lenient() {
            return Ok(self.refused.add(row)?);
        }

        let fault = self.refusal(fault);
        if let Fault::Job(error) = &fault {
            self.refusals.note_cause(&error.message, row);
        }
        Err(fault)
    }

    fn refusal(&self, fault: Fault) -> Fault {
        let mut remedy = "alter the table so that it accepts the row";
        let why = match fault {
            _ if fault.has_number(&[OTHER_KEY]) && self.layout.merges_keys() => {
                remedy = "give the key's columns the collation utf8mb4_0900_bin, or change that index";
                "the row of another key has a key that the collation takes for the same, as 'a' and 'A', or its value in a unique index"
                    .to_owned()
            }
            _ if fault.has_number(&[OTHER_KEY]) => "the row of another key has its value in a unique index".to_owned(),
            Fault::Refused(why) => without_value(&why),
            other => return other,
        };

        let error = Diagnostic::new(Code::DatabaseRefused, format!("table {} has refused a row: {why}", self.layout.table));
        error.hint(format!("{remedy}; {}", refusals::HINT)).into()
    }
}

/// Applies upserts or deletes with one statement. Returns the fault if it is about some of them.
fn try_statement(
    connection: &mut Connection,
    layout: &Layout,
    changes: &[Change<'_>],
    bytes_max: usize,
) -> Attempt<Option<Fault>> {
    let statement = if changes[0].is_delete { layout.delete(changes) } else { layout.statement(changes) };
    let bytes = statement.len();
    if bytes > bytes_max {
        let message =
            format!("a row for {} needs a statement of {bytes} bytes, which is more than the server accepts", layout.table);
        return Ok(Some(Diagnostic::new(Code::RecordTooLong, message).hint("raise the server's max_allowed_packet").into()));
    }

    match connection.execute(&statement) {
        Err(fault) if is_blocked(layout, &fault) || fault.has_number(INVALID) => Ok(Some(fault)),
        sent => sent.map(|()| None),
    }
}

/// Whether another change may clear the way.
fn is_blocked(layout: &Layout, fault: &Fault) -> bool {
    fault.has_number(BLOCKED) || !layout.key.is_empty() && fault.has_number(&[DUPLICATE, OTHER_KEY])
}

/// Rows don't belong in logs.
fn without_value(message: &str) -> String {
    let is_quoted = ["Duplicate entry '", "value: '", "string '"].iter().any(|before| message.contains(before));
    let Some((before, rest)) = message.split_once('\'').filter(|_| is_quoted) else { return message.to_owned() };
    let end = rest.rfind("' for ").or_else(|| rest.rfind('\'')).unwrap_or(rest.len());
    format!("{before}'…{}", &rest[end..])
}

/// The changes of one transaction. Referenced tables should come first.
pub struct Changes<'a> {
    connection: &'a mut Connection,
    statement_bytes_max: usize,
    tables: Vec<Table<'a>>,
    /// One for each table whose rows are replaced.
    sweeps: Vec<Sweep>,
}

impl<'a> Changes<'a> {
    pub fn new(connection: &'a mut Connection) -> Attempt<Self> {
        Ok(Self { statement_bytes_max: connection.statement_bytes_max()?, connection, tables: Vec::new(), sweeps: Vec::new() })
    }

    /// `sink` numbers the transaction's sinks.
    pub fn add(&mut self, sink: usize, refusals: &'a Refusals, layout: &Layout, batch: &Batch) -> Attempt<()> {
        let at = self.tables.iter().position(|table| table.sink == sink && table.layout == *layout).unwrap_or(self.tables.len());
        if at == self.tables.len() {
            let layout = layout.clone();
            let statement_bytes_max = self.statement_bytes_max;
            self.tables.push(Table {
                sink,
                layout,
                refusals,
                statement_bytes_max,
                waiting: Vec::new(),
                lacks_parent: false,
                refused: Refused::new(refusals.policy),
                last_keys: Vec::new(),
            });
        }

        self.tables[at].add(self.connection, batch)?;
        let waiting = self.tables.iter().flat_map(|table| &table.waiting).map(|change| CHANGE_BYTES + change.values.len());
        if waiting.sum::<usize>() > WAITING_BYTES_MAX { self.settle() } else { Ok(()) }
    }

    pub fn add_pieces(&mut self, sink: usize, refusals: &'a Refusals, outbox: &Outbox, pieces: &[String]) -> Attempt<()> {
        self.read(sink, refusals, outbox, pieces, None)
    }

    /// Deletes the rows whose keys the pieces leave no row for. Call it before they are added.
    pub fn delete_others(&mut self, sink: usize, target: &Target, outbox: &Outbox, pieces: &[String]) -> Attempt<()> {
        let table = &target.name;
        let mut keys = target.key_layout();
        if keys.columns.is_empty() {
            return self.connection.execute(&format!("DELETE FROM {table}"));
        }
        // A first load then needs no temporary table.
        if !target.has_row(self.connection, None)? {
            return Ok(());
        }
        keys.table = TableName { database: table.database.clone(), table: format!("tiderace_keys_{sink}") }.to_string();

        let name = keys.table.clone();
        let columns = keys.columns.join(", ");
        let is_referenced = std::mem::take(&mut keys.is_referenced);

        // Unlike other DDL, this commits nothing.
        let create = format!(
            "CREATE TEMPORARY TABLE {name} (PRIMARY KEY ({columns})) ENGINE = InnoDB SELECT {columns} FROM {table} WHERE FALSE"
        );
        self.connection.execute(&create).map_err(|fault| match fault {
            Fault::Denied(_) => refusal(
                table,
                "can't be resynchronized without a temporary table",
                "grant CREATE TEMPORARY TABLES on its database",
            ),
            other => other,
        })?;

        // The table itself refuses the keys that are skipped here.
        let skipped = Refusals::new(Policy::Skip);
        let mut kept = Changes::new(self.connection)?;
        kept.read(sink, &skipped, outbox, pieces, Some(&keys))?;
        kept.settle()?;

        let is_kept = Vec::from_iter(keys.columns.iter().map(|column| format!("kept.{column} = target.{column}"))).join(" AND ");
        for column in keys.merging_columns() {
            // Rows that refer to a key also match its new spelling.
            self.connection.execute("SET foreign_key_checks = 0")?;
            self.connection.execute(&format!(
                "UPDATE {table} AS target JOIN {name} kept ON {is_kept} SET target.{column} = kept.{column} \
                 WHERE CAST(target.{column} AS BINARY) <> CAST(kept.{column} AS BINARY)"
            ))?;
            self.connection.execute("SET foreign_key_checks = 1")?;
        }

        let delete = format!("DELETE FROM {table} AS target WHERE NOT EXISTS (SELECT 1 FROM {name} kept WHERE {is_kept})");
        let sweep = Sweep { delete, keys_table: name };
        if is_referenced {
            self.sweeps.push(sweep);
            return Ok(());
        }

        run_sweep(self.connection, &sweep)
    }

    /// With a layout of `keys`, only they are written, to its table.
    fn read(
        &mut self,
        sink: usize,
        refusals: &'a Refusals,
        outbox: &Outbox,
        pieces: &[String],
        keys: Option<&Layout>,
    ) -> Attempt<()> {
        let mut layout = None;
        let mut batch = Batch::default();
        let mut fault = None;
        let mut flush = |layout: Option<&Layout>, batch: &mut Batch| match batch.rows() {
            0 => Ok(()),
            _ => self.add(sink, refusals, keys.or(layout).ok_or_else(unknown_format)?, batch).map(|()| batch.clear()),
        };
        let read = outbox.read(pieces, &mut |record| {
            let (new, change) = Change::load(record).ok_or_else(unknown_format)?;
            if batch.is_full() || new.is_some() && new != layout {
                fault = flush(layout.as_ref(), &mut batch).err();
            }
            layout = new.or(layout.take());
            batch.push(&if keys.is_some() { Change { values: change.key().into(), ..change } } else { change });
            if fault.is_none() { Ok(()) } else { Err(Diagnostic::internal("a batch of rows was not written")) }
        });

        fault.map_or(Ok(()), Err)?;
        read?;
        flush(layout.as_ref(), &mut batch)
    }

    /// Applies what waits, and returns the outcome for each of the `sinks`.
    pub fn finish(mut self, sinks: usize) -> Attempt<Vec<Applied>> {
        self.settle()?;
        let mut applied = vec![Applied::default(); sinks];
        for table in self.tables {
            let applied = &mut applied[table.sink];
            // The server might also refuse the key of a skipped row in a query.
            if table.refused.count() == 0 {
                applied.last_keys = table.last_keys;
            }
            // The table's rows know the policy.
            let earlier = std::mem::replace(&mut applied.refused, table.refused);
            applied.refused.append(earlier)?;
        }

        Ok(applied)
    }

    fn settle(&mut self) -> Attempt<()> {
        self.each(Table::remove_old_spellings)?;
        for round in 1.. {
            let has_moved = self.each(|table, connection| table.retry(connection, false))? || {
                self.each(Table::detach)?;
                self.tables.reverse();
                let has_moved = self.each(|table, connection| table.retry(connection, true))?;
                self.tables.reverse();
                has_moved || self.sweep()?
            };

            let is_replaced = (!has_moved || round % CHAIN_ROUNDS == 0) && self.each(Table::replace)?;
            if !has_moved && !is_replaced {
                break;
            }
        }

        // What is left fails again, with the server's reason.
        for sweep in &std::mem::take(&mut self.sweeps) {
            run_sweep(self.connection, sweep)?;
        }

        self.tables.iter_mut().try_for_each(|table| table.refuse_waiting(self.connection))
    }

    /// Returns whether any sweep was not blocked.
    fn sweep(&mut self) -> Attempt<bool> {
        let before = self.sweeps.len();
        for at in (0..before).rev() {
            match run_sweep(self.connection, &self.sweeps[at]) {
                Err(fault) if fault.has_number(BLOCKED) => {}
                done => drop(done.map(|()| self.sweeps.remove(at))?),
            }
        }
        Ok(self.sweeps.len() < before)
    }

    fn each(&mut self, step: impl Fn(&mut Table<'a>, &mut Connection) -> Attempt<bool>) -> Attempt<bool> {
        self.tables.iter_mut().try_fold(false, |any, table| Ok(step(table, self.connection)? || any))
    }
}

/// Deletes the rows whose keys are not in a temporary table.
struct Sweep {
    delete: String,
    keys_table: String,
}

fn run_sweep(connection: &mut Connection, sweep: &Sweep) -> Attempt<()> {
    connection.execute(&sweep.delete)?;
    connection.execute(&format!("DROP TEMPORARY TABLE {}", sweep.keys_table))
}
