//! What a capture needs on the server: tables that log enough, and a slot that has all changes.

use std::time::{Duration, Instant};

use tiderace_base::error::{Code, Diagnostic};
use tiderace_connect::connection::Waiting;

use super::offset::{LogOffset, Table, Visibility, lsn_text, parse_lsn};
use super::options::{Origin, Settings, Start};
use crate::catalog::{attributes, find, logs_key, named};
use crate::connection::{Connection, list, literal, parsed};
use crate::fault::{Fault, PgResult, Stop, pause};

/// The maximum number of tables that the names of one source may match.
const TABLES_MAX: usize = 1024;
/// A slot that keeps more WAL than this is reported in the log.
const RETAINED_BYTES_WARNED: u64 = 1 << 30;
/// A wait for open transactions is reported after this time.
const WAIT_REPORTED: Duration = Duration::from_secs(2);
/// The SQLSTATE of a slot that another connection reads.
pub const IN_USE: &str = "55006";
pub const INSUFFICIENT_PRIVILEGE: &str = "42501";
/// From this version on, the server refuses updates and deletes of a published table with `REPLICA IDENTITY FULL` unless all its
/// generated columns are published.
pub const NEEDS_GENERATED_COLUMNS: u32 = 180_000;
/// From this version on, the server counts what is read from each slot.
const HAS_SLOT_STATISTICS: u32 = 140_000;
/// From this version on, slots can be synchronized to standbys.
const HAS_FAILOVER_SLOTS: u32 = 170_000;

pub fn not_set_up(message: String, hint: impl Into<String>) -> Fault {
    Diagnostic::new(Code::CaptureNotSetUp, message).hint(hint).into()
}

pub const NEW_SNAPSHOT: &str =
    "take a new snapshot with `tiderace resync`, or start the job with a new checkpoint directory and empty targets";

pub fn gone(message: String) -> Fault {
    Diagnostic::new(Code::ChangesGone, message).hint(NEW_SNAPSHOT).into()
}

/// The OID, schema, name and kind of the tables that the options name.
pub fn matching(connection: &mut Connection, settings: &Settings) -> PgResult<Vec<[String; 4]>> {
    let schemas = named(connection, "nspname", &settings.schema_name, "pg_namespace WHERE true")?;
    let candidates = format!("pg_class c JOIN pg_namespace n ON n.oid = relnamespace WHERE relkind IN ('r', 'p') AND {schemas}");
    let names = named(connection, "relname", &settings.table_name, &candidates)?;

    connection.rows(&format!(
        "WITH named AS (SELECT c.oid, nspname, relname, relkind FROM {candidates} AND {names}) \
         SELECT * FROM named t WHERE NOT EXISTS \
           (SELECT FROM pg_partition_ancestors(t.oid) a JOIN named ON named.oid = a.relid WHERE a.relid <> t.oid) \
         ORDER BY 2, 3 LIMIT {TABLES_MAX} + 1"
    ))
}

/// The tables that the options name.
pub fn tables(connection: &mut Connection, settings: &Settings, member: usize) -> PgResult<Vec<Table>> {
    let found = matching(connection, settings)?;
    if !(1..=TABLES_MAX).contains(&found.len()) {
        let count = if found.is_empty() { "no table".to_owned() } else { format!("more than {TABLES_MAX} tables") };
        let message = format!("{} has {count} named {}.{}", settings.server, settings.schema_name, settings.table_name);
        return Err(not_set_up(message, "'schema-name' and 'table-name' are case-sensitive names or regular expressions"));
    }

    let mut tables = Vec::new();
    for [oid, schema, name, kind] in found {
        let oid = parsed(&oid)?;
        let all = attributes(connection, oid)?;
        let columns = settings.declared.iter().map(|column| find(&all, column, &name).cloned()).collect::<Result<_, _>>()?;
        let mut key: Vec<_> = all.into_iter().filter(|attribute| attribute.key_index.is_some()).collect();
        key.sort_by_key(|attribute| attribute.key_index);

        let mut table = Table {
            member,
            oid,
            schema,
            name,
            is_partitioned: kind == "p",
            columns,
            read: None,
            key,
            ranges: Vec::new(),
            has_unread_keys: false,
            is_paused: false,
            is_stale: false,
            baseline: None,
            definition: None,
            rewrite: None,
            used_partitions: None,
            checksum: (settings.start == Start::Initial && !settings.pauses()).then_some(0),
        };
        table.read = Some(settings.read_names(&table));

        if table.is_partitioned && !settings.start.has_snapshot() {
            let used = format!("SELECT relid::oid FROM pg_partition_tree({oid}) WHERE pg_relation_size(relid) > 0");
            table.used_partitions = Some(connection.rows(&used)?.iter().map(|[oid]| parsed(oid)).collect::<PgResult<_>>()?);
        }
        check_key(connection, settings, &table)?;
        if settings.start != Start::Snapshot {
            check_logging(connection, settings, &table)?;
        }
        tables.push(table);
    }

    Ok(tables)
}

fn check_key(connection: &mut Connection, settings: &Settings, table: &Table) -> PgResult<()> {
    let name = table.full_name();
    if table.key.is_empty() && !settings.is_keyless_copy() && (settings.start.has_snapshot() || settings.upsert_key.is_some()) {
        let mut deferrable = connection.rows(&format!(
            "SELECT quote_ident(conname), (SELECT string_agg(quote_ident(attname), ', ' ORDER BY place) \
               FROM unnest(conkey) WITH ORDINALITY k(number, place) JOIN pg_attribute ON attrelid = conrelid AND attnum = number) \
             FROM pg_constraint WHERE conrelid = {} AND contype = 'p'",
            table.oid
        ))?;

        return Err(match deferrable.pop() {
            Some([constraint, columns]) => not_set_up(
                format!("the primary key of {name} is deferrable, so it does not identify a row within a transaction"),
                format!("run ALTER TABLE {name} DROP CONSTRAINT {constraint}, ADD PRIMARY KEY ({columns})"),
            ),
            None => not_set_up(
                format!("table {name} has no primary key"),
                "add one, or a unique key of NOT NULL columns; snapshots and upserts need it",
            ),
        });
    }

    if let Some(declared) = &settings.upsert_key
        && (declared.len() != table.key.len() || declared.iter().any(|at| table.columns[*at].key_index.is_none()))
    {
        let key = list(table.key.iter().map(|attribute| attribute.name.clone()));
        let message = format!("the declared primary key differs from that of {name}, which is ({key})");
        return Err(not_set_up(message, "declare the same primary key as in PostgreSQL"));
    }

    Ok(())
}

/// A condition on `pg_class c`: that it is the table or one of its partitions with rows.
pub fn is_part_of(oid: u32) -> String {
    format!("(c.oid = {oid} OR c.oid IN (SELECT relid FROM pg_partition_tree({oid}) WHERE isleaf))")
}

/// Whether this version logs NULL for a column whose constant default was added after the row was written.
fn omits_added_defaults(version: u32) -> bool {
    matches!(version, 150_000..150_006 | 160_000..160_002)
}

/// How to make a table log whole old rows without blocking its updates.
pub fn full_identity_hint(name: &str, version: u32) -> String {
    let caution =
        " (if it has generated columns, all must be STORED, and its publications need publish_generated_columns = stored)";
    format!("run ALTER TABLE {name} REPLICA IDENTITY FULL{}", if version >= NEEDS_GENERATED_COLUMNS { caution } else { "" })
}

pub fn check_logging(connection: &mut Connection, settings: &Settings, table: &Table) -> PgResult<()> {
    let name = table.full_name();
    let version = connection.version()?;
    let is_upsert = settings.upsert_key.is_some();
    if let Some(column) = table.columns.iter().chain(&table.key).find(|attribute| attribute.is_generated) {
        let message = format!("cannot capture generated column '{}' of {name}", column.name);
        return Err(not_set_up(message, "declare it as a computed column: name AS expression"));
    }

    let parts = is_part_of(table.oid);
    let find_column = |connection: &mut Connection, condition: &str| {
        let from = format!("pg_class c JOIN pg_attribute ON attrelid = c.oid AND attnum > 0 AND NOT attisdropped WHERE {parts}");
        connection.rows(&format!("SELECT attname FROM {from} AND {condition} LIMIT 1")).map(|mut found| found.pop())
    };
    if version >= NEEDS_GENERATED_COLUMNS
        && let Some([column]) =
            find_column(connection, &format!("attgenerated = 'v' AND (relreplident = 'f' OR NOT {is_upsert})"))?
    {
        let message = format!(
            "table {name} has the virtual generated column '{column}'; with REPLICA IDENTITY FULL, publishing the table would make \
             all its updates and deletes fail"
        );
        return Err(not_set_up(
            message,
            "make the column STORED, or in a new job use REPLICA IDENTITY DEFAULT with 'changelog-mode' = 'upsert'",
        ));
    }

    let mut lacking = connection.rows(&format!(
        "SELECT oid::regclass FROM pg_class c WHERE relreplident <> 'f' AND NOT ({is_upsert} AND {}) AND {parts} LIMIT 1",
        logs_key()
    ))?;
    if let Some([name]) = lacking.pop() {
        let or = if is_upsert { "" } else { ", or in a new job set 'changelog-mode' = 'upsert', which keeps the rows as state" };
        return Err(not_set_up(format!("table {name} does not log old rows"), full_identity_hint(&name, version) + or));
    }

    let is_read = format!("attname = ANY (ARRAY[{}]::name[])", list(settings.cells(table).map(|column| literal(&column.name))));
    if omits_added_defaults(version)
        && !is_upsert
        && let Some([column]) = find_column(connection, &format!("atthasmissing AND {is_read}"))?
    {
        let message = format!(
            "column '{column}' of {name} was added with a default, which PostgreSQL {}.{} logs as NULL in old rows",
            version / 10_000,
            version % 10_000
        );
        return Err(not_set_up(message, format!("upgrade to PostgreSQL 15.6, 16.2 or later, or run VACUUM FULL {name}")));
    }

    let has_toast = "EXISTS (SELECT WHERE pg_relation_size(nullif(reltoastrelid, 0)) > 0)";
    let has_all_rows = settings.start == Start::Initial && settings.origins.contains(&Origin::Unchanged);
    if is_upsert
        && !has_all_rows
        && !settings.is_stateless_copy()
        && let Some([column]) =
            find_column(connection, &format!("relreplident <> 'f' AND attlen < 0 AND {is_read} AND {has_toast}"))?
    {
        let hint = full_identity_hint(&name, version);
        tracing::warn!(table = name, column, "an update that leaves a TOASTed value unchanged may stop the job; {hint}");
    }

    Ok(())
}

/// Waits until all transactions that have written so far are seen as finished by all sessions.
pub fn await_writers(connection: &mut Connection, waiting: &Waiting, stop: &Stop) -> PgResult<()> {
    let newest = connection.value::<u64>("SELECT txid_current()")?;
    let began = Instant::now();
    for round in 0.. {
        let oldest: u64 = connection.value("SELECT txid_snapshot_xmin(txid_current_snapshot())")?;
        if oldest > newest {
            break;
        }

        if began.elapsed() >= WAIT_REPORTED {
            let mut found = connection.rows(&format!(
                "SELECT format(' (process %s, database %s)', pid, datname) FROM pg_stat_activity WHERE backend_xid::text = '{}'",
                oldest as u32
            ))?;
            let [session] = found.pop().unwrap_or_default();
            waiting.set(Some(format!("open transaction {oldest} in PostgreSQL{session} to end before the capture starts")));
        }

        pause((round / 16).min(3), stop)?;
    }

    waiting.set(None);
    Ok(())
}

/// Waits until new snapshots see these transactions of the log. A commit is there before it is visible.
pub fn await_visible(connection: &mut Connection, xids: &[u32], stop: &Stop) -> PgResult<()> {
    loop {
        let seen: Visibility = connection.value("SELECT txid_current_snapshot()")?;
        if xids.iter().all(|xid| seen.sees(*xid)) {
            return Ok(());
        }
        pause(0, stop)?;
    }
}

/// The end of the log. The statement's own commit ensures that a stream reaches it on a quiet server, too.
pub fn reachable_lsn(connection: &mut Connection) -> PgResult<u64> {
    connection.value("SELECT pg_current_wal_insert_lsn() - '0/0' FROM txid_current()")
}

/// A replication slot as the server shows it.
pub struct Slot {
    /// The slot sends no transaction committed before this LSN.
    pub confirmed: u64,
    pub is_active: bool,
}

pub fn slot(connection: &mut Connection, name: &str) -> PgResult<Option<Slot>> {
    let mut rows = connection.rows(&format!(
        "SELECT coalesce(confirmed_flush_lsn - '0/0', 0), active, \
           wal_status = 'lost' OR to_jsonb(s) ->> 'invalidation_reason' IS NOT NULL, plugin = 'pgoutput' AND database = current_database(), \
           pg_current_wal_lsn() - restart_lsn FROM pg_replication_slots s WHERE slot_name = {}",
        literal(name)
    ))?;

    let Some([confirmed, active, is_lost, fits, retained]) = rows.pop() else { return Ok(None) };
    if fits != "t" {
        return Err(not_set_up(format!("slot '{name}' belongs to another database or plugin"), "use a different 'slot.name'"));
    }

    if is_lost == "t" {
        let message =
            format!("the server has invalidated slot '{name}' (see max_slot_wal_keep_size and idle_replication_slot_timeout)");
        let hint = format!("run SELECT pg_drop_replication_slot({}); then {NEW_SNAPSHOT}", literal(name));
        return Err(Diagnostic::new(Code::ChangesGone, message).hint(hint).into());
    }

    if let Some(retained_bytes) = retained.parse::<u64>().ok().filter(|bytes| *bytes > RETAINED_BYTES_WARNED) {
        tracing::warn!(slot = name, retained_bytes, "the replication slot retains more than 1 GiB of WAL");
    }

    Ok(Some(Slot { confirmed: parsed(&confirmed)?, is_active: active == "t" }))
}

/// Whether the server's statistics show that nobody has read a change from the slot.
pub fn is_unread(connection: &mut Connection, name: &str) -> PgResult<bool> {
    let unread = format!(
        "SELECT FROM pg_stat_replication_slots WHERE slot_name = {} AND total_txns = 0 AND stats_reset IS NULL",
        literal(name)
    );
    Ok(connection.version()? >= HAS_SLOT_STATISTICS && !connection.rows::<0>(&unread)?.is_empty())
}

/// Creates the job's persistent slot unless it exists; returns its LSN.
pub fn take_slot(connection: &mut Connection, settings: &Settings) -> PgResult<u64> {
    let name = &settings.slot;
    if connection.value::<String>("SHOW max_slot_wal_keep_size")? == "-1" {
        tracing::warn!(
            slot = name,
            "max_slot_wal_keep_size is not set, so PostgreSQL retains WAL without limit while this job is stopped"
        );
    }

    match slot(connection, name)? {
        Some(Slot { is_active: true, .. }) => Err(in_use(name)),
        Some(slot) => Ok(slot.confirmed),
        None if settings.start == Start::Committed => Err(no_slot(name)),
        None => {
            let failover =
                if settings.has_failover && connection.version()? >= HAS_FAILOVER_SLOTS { ", failover => true" } else { "" };
            connection.value(&format!(
                "SELECT lsn - '0/0' FROM pg_create_logical_replication_slot({}, 'pgoutput'{failover})",
                literal(name)
            ))
        }
    }
}

pub fn in_use(slot: &str) -> Fault {
    Fault::Refused { state: IN_USE.into(), message: format!("slot '{slot}' is in use") }
}

pub fn no_slot(slot: &str) -> Fault {
    not_set_up(format!("slot '{slot}' does not exist"), "'committed-offset' resumes from an existing slot")
}

/// Fails unless the slot has all changes from `lsn` on. The server itself would silently start later.
pub fn check_slot(connection: &mut Connection, name: &str, lsn: u64) -> PgResult<()> {
    let needed = lsn_text(lsn);
    match slot(connection, name)? {
        None => Err(gone(format!("slot '{name}' no longer exists, so the changes since {needed} are lost"))),
        Some(slot) if slot.confirmed > lsn => Err(gone(format!(
            "slot '{name}' is at {}, but the job needs the changes since {needed}, and a slot cannot go back: another reader has \
             used the slot, the slot was recreated, or the job has run since this checkpoint or savepoint",
            lsn_text(slot.confirmed)
        ))),
        Some(_) if connection.value::<u64>("SELECT pg_current_wal_insert_lsn() - '0/0'")? < lsn => Err(gone(format!(
            "the job has read up to {needed}, but the server's log ends earlier: the server was restored or failed over"
        ))),
        Some(_) => Ok(()),
    }
}

/// Fails unless all that the job has read is in the history of the server's timeline. After a failover, LSNs past the fork name
/// other transactions.
pub fn check_timeline(stream: &mut Connection, read: &LogOffset, current: u32) -> PgResult<()> {
    if read.timeline == 0 || read.timeline == current {
        return Ok(());
    }

    let mut history = String::new();
    if current > read.timeline {
        [_, history] = stream.rows(&format!("TIMELINE_HISTORY {current}"))?.pop().ok_or_else(Fault::protocol)?;
    }

    let fork = history.lines().find_map(|line| {
        let mut fields = line.split_whitespace();
        fields.next().filter(|timeline| timeline.parse() == Ok(read.timeline)).and(fields.next()).and_then(parse_lsn)
    });
    let how = match fork {
        Some(fork) if fork >= read.horizon() => return Ok(()),
        Some(fork) => format!("forked from it at {}", lsn_text(fork)),
        None => "does not descend from it".to_owned(),
    };

    Err(gone(format!(
        "the job has read timeline {} up to {}, but the server's timeline {current} {how}: a failover or restore lost transactions",
        read.timeline,
        lsn_text(read.horizon())
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_early_releases_of_15_and_16_omit_added_defaults() {
        let versions = [140_010, 150_005, 150_006, 160_001, 160_002, 170_000];
        assert_eq!(versions.map(omits_added_defaults), [false, true, false, true, false, false]);
    }
}
