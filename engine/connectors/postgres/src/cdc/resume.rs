//! Fits a stored offset to a job that was edited or restored from a savepoint.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tiderace_base::error::{Code, Diagnostic};
use twox_hash::XxHash3_64;

use super::baseline::Baseline;
use super::definition::changed;
use super::feed::Feed;
use super::offset::{LogOffset, Offset, Table};
use super::options::{Settings, Start, TAKE_OVER};
use super::setup::{self, not_set_up};
use crate::catalog::{Attribute, attributes, find};
use crate::connection::{Connection, literal};
use crate::fault::{PgResult, Stop};

/// Makes the columns of stored tables those that the job now declares.
pub fn fit_tables(sql: &mut Connection, feed: &Feed, tables: &mut [Table]) -> PgResult<()> {
    tables.iter_mut().try_for_each(|table| fit_table(sql, &feed.members[table.member], table))
}

/// Gives the tables of a copy a new [`Baseline`].
pub fn set_baselines(sql: &mut Connection, feed: &Feed, tables: &mut [Table]) -> PgResult<()> {
    let is_wanted = |table: &Table| feed.members[table.member].follows_changes();
    let oids = Vec::from_iter(tables.iter().filter(|table| is_wanted(table)).map(|table| table.oid));
    let baselines = BTreeMap::from_iter(Baseline::read(sql, &oids)?);
    for table in tables {
        table.baseline = baselines.get(&table.oid).filter(|_| is_wanted(table)).cloned();
    }
    Ok(())
}

fn fit_table(sql: &mut Connection, settings: &Settings, table: &mut Table) -> PgResult<()> {
    if table.key.is_empty() && table.ranges.last().is_some_and(|range| range.through.is_some()) {
        return Err(changed(table, "has no key, and its load was interrupted"));
    }

    let is_as_declared = table.columns.iter().map(|column| &column.name).eq(&settings.declared);
    if !is_as_declared {
        let all = attributes(sql, table.oid)?;
        let mut has_new = false;
        let column = |declared: &String| {
            let now = find(&all, declared, &table.name);
            // The stored one says how its values have been read so far. It may also have been dropped since.
            let stored = match &now {
                Ok(now) => table.columns.iter().find(|stored| stored.name == now.name),
                Err(_) => find(&table.columns, declared, &table.name).ok(),
            };
            has_new |= stored.is_none();
            stored.map_or_else(
                || now.map(|now| Attribute { is_added: settings.copied.is_some(), ..now.clone() }),
                |stored| Ok(stored.clone()),
            )
        };

        table.columns = settings.declared.iter().map(column).collect::<Result<_, _>>()?;
        if has_new && settings.start != Start::Snapshot {
            setup::check_logging(sql, settings, table)?;
        }
    }

    let read = settings.read_names(table);
    // The checksum of upserts covers only their keys.
    if settings.upsert_key.is_none() && table.read.as_ref().is_some_and(|before| *before != read) {
        table.checksum = None;
    }
    table.read = Some(read);
    Ok(())
}

/// Records which slot and tables an offset is of. Fails if it is within a transaction, and counts the changes of other tables.
pub fn bind(offset: &mut Offset, settings: &Settings) -> PgResult<()> {
    let oids: BTreeSet<u32> = offset.all_tables().map(|table| table.oid).collect();
    let counted = XxHash3_64::oneshot(&Vec::from_iter(oids.into_iter().flat_map(u32::to_le_bytes)));
    if offset.log.begun.is_some() && offset.log.counted.is_some_and(|before| before != counted) {
        let message =
            format!("cannot add or remove a table of slot '{}': the checkpoint is within a large transaction", settings.slot);
        let hint = "take the change back until the job has caught up, or read all tables again with `tiderace resync`";
        return Err(Diagnostic::new(Code::CheckpointMismatch, message).hint(hint).into());
    }

    if offset.log.counted.is_some_and(|before| before != counted) {
        // The last commit with changes may be another one for these tables.
        offset.log.last_commit = None;
    }

    offset.log.slot = Some(slot_hash(settings));
    offset.log.counted = Some(counted);
    Ok(())
}

fn slot_hash(settings: &Settings) -> u64 {
    XxHash3_64::oneshot(settings.slot.as_bytes())
}

/// Fails unless the slot has all changes after a savepoint's offset, and a new job may use it.
pub fn check_savepoint(feed: &Feed, log: &LogOffset, is_new_job: bool) -> PgResult<()> {
    let settings = feed.settings();
    let never: Stop = Arc::new(|| false);
    let slot = &settings.slot;
    let mut sql = Connection::open(&settings.server, &never)?;
    let is_same_slot = log.slot.is_none_or(|stored| stored == slot_hash(settings));

    let copy = |from: &str, to: &str| {
        format!(
            "before the original job continues, run SELECT pg_copy_logical_replication_slot({from}, {to}); then set 'slot.name' to \
             the copy, and 'debezium.publication.name' to the original's publication"
        )
    };

    if !is_same_slot && setup::slot(&mut sql, slot)?.is_none() {
        let message = format!("slot '{slot}' does not exist, and a new slot would lack the changes since the savepoint");
        return Err(not_set_up(message, copy("'<original slot>'", &literal(slot))));
    }

    setup::check_slot(&mut sql, slot, log.lsn)?;
    if is_new_job && is_same_slot && !feed.members.iter().any(|member| member.takes_over) {
        let message = format!(
            "slot '{slot}' belongs to the job that wrote the savepoint, which would lose the changes that this job reads"
        );
        let hint =
            format!("{}; or, if that job will never run again, set '{TAKE_OVER}' = 'true'", copy(&literal(slot), "'<new slot>'"));
        return Err(not_set_up(message, hint));
    }

    Ok(())
}
