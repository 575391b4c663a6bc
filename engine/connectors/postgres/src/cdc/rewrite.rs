//! Finds tables that were rewritten in a way that may have changed their rows, or that lost a partition. The log shows neither.
//!
//! The catalog looks the same after `ALTER … TYPE bigint` with and without `USING v * 100`, so only an
//! [audit](super::audit) of the rows tells them apart.

use std::collections::BTreeMap;

use arrow::datatypes::DataType;
use serde::{Deserialize, Serialize};
use tiderace_base::error::{Code, Diagnostic};

use super::definition::{Definition, Relative, accept, changed, rows_of};
use super::offset::Table;
use super::options::{Origin, Settings, Start};
use super::setup::{self, INSUFFICIENT_PRIVILEGE, NEW_SNAPSHOT};
use crate::catalog::{Attribute, NUMERIC, attributes};
use crate::connection::Connection;
use crate::fault::PgResult;
use crate::message::Cell;

/// How many rows of a rewritten table are searched for one that is older than the rewrite.
const SAMPLE_ROWS: usize = 10_000;
/// In place of an index, for a column that was added after a change. It is NULL there, or has a default.
pub const ABSENT: usize = usize::MAX;

/// A rewrite whose effect is not yet known. Stored in checkpoints.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Rewrite {
    /// What happened, for messages.
    cause: String,
    /// Whether a column that is read was altered.
    is_of_column: bool,
    may_change_keys: bool,
    /// It was committed before this LSN.
    pub before_lsn: u64,
    /// The partitions that have left, if nothing else has happened.
    #[serde(default)]
    removed: Vec<u32>,
    /// See [`Definition::change_id`].
    #[serde(default = "older_id")]
    id: String,
}

fn older_id() -> String {
    "0".to_owned()
}

impl Rewrite {
    pub fn only_removes(&self) -> bool {
        !self.removed.is_empty()
    }

    /// Whether a removed partition has had rows, once the log is read up to [`Self::before_lsn`]. `None` if only an audit can tell.
    pub fn has_removed_rows(&self, table: &Table) -> Option<bool> {
        let used = table.used_partitions.as_ref().filter(|_| self.only_removes())?;
        Some(self.removed.iter().any(|oid| used.contains(oid)))
    }

    /// Fails, unless the user has accepted this change. `verb` says how certain it is that the rows differ.
    pub fn accept(&self, settings: &Settings, table: &Table, verb: &str, obstacle: Option<&str>) -> PgResult<()> {
        let name = table.full_name();
        let obstacle = obstacle.map_or_else(String::new, |obstacle| format!("; {obstacle}"));
        accept(
            settings,
            table,
            &self.id,
            format!("the rows of table {name} {verb} from those that the job has read: {}{obstacle}", self.cause),
        )
    }
}

/// Whether the job reads the same values as before when a column goes from one type to another without a `USING` clause.
/// `declared` is its type in the job; `None` if it is only read as a part of the key.
fn keeps_values(old: (u32, i32), new: (u32, i32), declared: Option<&DataType>) -> bool {
    const INTEGERS: &[u32] = &[20, 21, 23];
    const TEXTS: &[u32] = &[25, 1043];
    const TIMES: &[u32] = &[1083, 1114, 1184];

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

/// The index of each of the job's cells among `columns`, which are names and types. Fails if the job can't read them.
pub fn find_cells(settings: &Settings, table: &Table, columns: &[(&str, (u32, i32))]) -> PgResult<Vec<usize>> {
    let names = Vec::from_iter(columns.iter().map(|(name, _)| *name));
    if settings.cells(table).any(|wanted| wanted.is_added) && table.baseline.as_ref().is_some_and(|of| !of.begins_with(&names)) {
        return Err(changed(table, "has changes from a time when its columns had other names"));
    }

    // An unknown column may be an added one under an earlier name.
    let are_known = table.baseline.as_ref().is_some_and(|baseline| names.iter().all(|name| baseline.has_column(name)));
    let find = |(cell, wanted): (usize, &Attribute)| match columns.iter().position(|(name, _)| *name == wanted.name) {
        Some(at) if keeps_values(wanted.kind, columns[at].1, settings.declared_type(cell)) => Ok(at),
        Some(_) => Err(changed(table, &format!("has a different type in column '{}'", wanted.name))),
        None if wanted.is_added && are_known => Ok(ABSENT),
        None => {
            let message = format!("table {} no longer has or publishes column '{}'", table.full_name(), wanted.name);
            let hint = format!(
                "{NEW_SNAPSHOT}; or, if the column is new, remove it from the job until the job has read the changes from before it was added"
            );
            Err(table.fault(Diagnostic::new(Code::CapturedTableChanged, message).hint(hint)))
        }
    };
    let found: Vec<usize> = settings.cells(table).enumerate().map(find).collect::<PgResult<_>>()?;

    // Columns keep their order, so another one shows names that were swapped, even if they have been swapped back since.
    let mut numbers: Vec<_> = found.iter().zip(settings.cells(table)).filter_map(|(at, of)| Some((*at, of.number?))).collect();
    numbers.sort_unstable();
    if !numbers.is_sorted_by_key(|(_, number)| *number) {
        return Err(changed(table, "has changes from a time when its columns had each other's names"));
    }

    Ok(found)
}

/// Gives a row's [`ABSENT`] cells their columns' defaults. `indexes` is from [`find_cells`].
pub fn fill_absent<'a>(row: &mut [Cell<'a>], settings: &'a Settings, table: &Table, indexes: &[usize]) {
    let Some(copied) = &settings.copied else { return };
    for ((cell, column), at) in row.iter_mut().zip(settings.cells(table)).zip(indexes) {
        if *at == ABSENT {
            *cell = copied.options.defaults.get(&column.name).map(String::as_str);
        }
    }
}

fn find_rewritten(
    connection: &mut Connection,
    settings: &Settings,
    table: &Table,
    (old, new): (&Definition, &Definition),
    running_xid: Option<u32>,
) -> PgResult<Option<Rewrite>> {
    let (Some(before), Some(now)) = (old.tree.get(&table.oid), new.tree.get(&table.oid)) else { return Ok(None) };
    let is_altered = |column: &&Attribute| before.columns.get(&column.name) != now.columns.get(&column.name);
    let altered = settings.cells(table).find(is_altered);
    for (oid, relative) in new.tree.iter().filter(|(oid, _)| **oid == table.oid || table.is_partitioned) {
        if old.tree.get(oid).is_none_or(|old| old.file == 0 || old.file == relative.file) {
            continue;
        }

        // The log has the TRUNCATE of a whole table, and the server keeps a table logged if a publication lists it.
        let may_hide_changes = *oid != table.oid || !new.is_listed;
        let is_suspect = altered.is_some()
            || may_hide_changes
                && (table.checksum.is_some() || !is_from_other_column(connection, *oid, &before.columns, &now.columns)?);
        if !is_suspect || has_old_row(connection, table, *oid, relative, running_xid)? {
            continue;
        }

        let cause = match altered {
            Some(column) => {
                let all = attributes(connection, table.oid)?;
                find_cells(settings, table, &all.iter().map(|column| (column.name.as_str(), column.kind)).collect::<Vec<_>>())?;
                format!(
                    "column '{}' was rewritten by ALTER TABLE, and the log does not show what a USING clause does",
                    column.name
                )
            }
            None if *oid == table.oid => "it was rewritten, and may have been unlogged for a time".to_owned(),
            None => format!("partition {} was truncated or rewritten, which the log does not show", relative.name),
        };

        let earlier = table.rewrite.as_ref();
        return Ok(Some(Rewrite {
            cause,
            is_of_column: altered.is_some() || earlier.is_some_and(|earlier| earlier.is_of_column),
            may_change_keys: altered.is_none()
                || table.key.iter().any(|column| is_altered(&column))
                || earlier.is_some_and(|earlier| earlier.may_change_keys),
            before_lsn: setup::reachable_lsn(connection)?,
            removed: Vec::new(),
            id: new.change_id(),
        }));
    }

    Ok(None)
}

/// Compares two definitions of a table. No transaction before `running_xid` was open when `old` was read.
pub fn find(
    connection: &mut Connection,
    settings: &Settings,
    table: &Table,
    (old, new): (&Definition, &Definition),
    running_xid: Option<u32>,
) -> PgResult<Option<Rewrite>> {
    let rewritten = find_rewritten(connection, settings, table, (old, new), running_xid)?;
    let Some((_, Relative { name, .. })) = old.departed(new).next().filter(|_| !settings.ignores_unlogged) else {
        return Ok(rewritten);
    };

    let earlier = rewritten.as_ref().or(table.rewrite.as_ref());
    let mut removed: Vec<u32> = old.departed(new).map(|(oid, _)| *oid).collect();

    // One that has returned may have been written to meanwhile.
    if removed.iter().any(|oid| new.tree.contains_key(oid)) || earlier.is_some_and(|earlier| !earlier.only_removes()) {
        removed.clear();
    } else {
        removed.extend(earlier.iter().flat_map(|earlier| &earlier.removed));
    }

    Ok(Some(Rewrite {
        cause: format!("partition {name}, which was dropped or detached, may have had rows"),
        is_of_column: false,
        may_change_keys: true,
        before_lsn: setup::reachable_lsn(connection)?,
        removed,
        id: new.change_id(),
    }))
}

/// Whether the transaction that last changed a relation also added or altered a column, which would explain its rewrite.
fn is_from_other_column(
    connection: &mut Connection,
    oid: u32,
    before: &BTreeMap<String, u32>,
    now: &BTreeMap<String, u32>,
) -> PgResult<bool> {
    let found = connection.rows::<1>(&format!("SELECT xmin FROM pg_class WHERE oid = {oid}"))?;
    Ok(now.iter().any(|(name, xid)| before.get(name) != Some(xid) && found.contains(&[xid.to_string()])))
}

/// `VACUUM FULL`, `CLUSTER` and `SET TABLESPACE` keep each row's `xmin`. `TRUNCATE` and the rewrites of `ALTER TABLE` keep none.
fn has_old_row(
    connection: &mut Connection,
    table: &Table,
    oid: u32,
    relative: &Relative,
    running_xid: Option<u32>,
) -> PgResult<bool> {
    let Some(xid) = running_xid else { return Ok(false) };
    let rows = rows_of(connection, table, oid, &relative.name)?;

    // The age of a frozen row may have wrapped around.
    let sql = format!(
        "SELECT EXISTS (SELECT FROM (SELECT age(xmin) FROM {rows} LIMIT {SAMPLE_ROWS}) r(age) \
           WHERE age > age('{xid}'::xid) OR age < 0)::text"
    );
    match connection.value(&sql) {
        Err(fault) if fault.has_state(INSUFFICIENT_PRIVILEGE) => connection.until(b'Z').map(|()| false),
        other => other,
    }
}

/// Forgets a table's rewrite if an option says so, and fails if no audit can tell its effect.
pub fn triage(settings: &Settings, table: &mut Table) -> PgResult<()> {
    let Some(rewrite) = &table.rewrite else { return Ok(()) };
    if if rewrite.is_of_column { settings.ignores_rewritten } else { settings.ignores_unlogged } {
        tracing::warn!("ignoring a change of table {}: {}", table.full_name(), rewrite.cause);
        table.rewrite = None;
        table.checksum = None;
        return Ok(());
    }

    let is_upsert = settings.upsert_key.is_some();
    let can_read_again = is_upsert && !rewrite.may_change_keys && settings.start != Start::Snapshot;
    let obstacle = if rewrite.has_removed_rows(table).is_some() {
        return Ok(());
    } else if settings.pauses() {
        "to compare them would hold up the other tables"
    } else if settings.start != Start::Initial && !can_read_again {
        "the job has no snapshot to compare them with"
    } else if table.checksum.is_none() && !can_read_again {
        "the job has no checksum to compare them with, as it began with an older release, ignores some changes, or now reads other columns"
    } else if is_upsert && settings.origins.contains(&Origin::Committed) && !rewrite.only_removes() {
        "reading them again would lose their 'op_ts'"
    } else {
        return Ok(());
    };

    rewrite.accept(settings, table, "may differ", Some(obstacle))?;
    table.rewrite = None;
    table.checksum = None;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_changes_of_type_that_lose_no_digit_keep_values() {
        let numeric = |precision: i32, scale: i32| (1700, (precision << 16 | scale & 0x7ff) + 4);
        let decimal = Some(&DataType::Decimal128(12, 4));
        let text = Some(&DataType::Utf8View);
        assert!(keeps_values(numeric(8, 2), numeric(12, 4), decimal) && !keeps_values(numeric(8, 2), numeric(12, 4), text));
        assert!(keeps_values(numeric(8, -1), numeric(8, 0), decimal) && !keeps_values(numeric(12, 4), numeric(12, 3), decimal));
        assert!(keeps_values(numeric(8, 2), (1700, -1), text) && !keeps_values((1700, -1), numeric(30, 10), decimal));
        assert!(keeps_values((1114, 3), (1114, -1), text) && !keeps_values((1114, -1), (1114, 3), text));
    }
}
