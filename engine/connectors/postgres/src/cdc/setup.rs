//! What a capture needs on the server: tables that log enough, a publication, a slot.

use tiderace_base::error::{Code, Diagnostic};

use super::offset::{Table, lsn_text};
use super::options::{Settings, Start};
use super::slot::CREATED_HERE;
use crate::catalog::{attributes, find};
use crate::connection::{Connection, identifier, list, literal, parsed};
use crate::fault::{Fault, PgResult, Stop, pause};

/// The maximum number of tables that the names of one source may match.
const TABLES_MAX: usize = 1024;
/// A slot that keeps more WAL than this is reported in the log.
const RETAINED_BYTES_WARNED: u64 = 1 << 30;
/// The SQLSTATE of a slot that another connection reads.
pub const IN_USE: &str = "55006";

fn unfit(message: String, hint: impl Into<String>) -> Fault {
    Diagnostic::new(Code::CaptureNotSetUp, message).hint(hint).into()
}

pub const NEW_SNAPSHOT: &str =
    "only a new snapshot gives right results: start the job with a new checkpoint directory, into empty targets";

pub fn gone(message: String) -> Fault {
    Diagnostic::new(Code::ChangesGone, message).hint(NEW_SNAPSHOT).into()
}

/// The tables that the options name.
pub fn tables(connection: &mut Connection, settings: &Settings) -> PgResult<Vec<Table>> {
    let named =
        |column: &str, name: &str| format!("({column} = {} OR {column} ~ {})", literal(name), literal(&format!("^(?:{name})$")));
    let found = connection.rows(&format!(
        "WITH named AS (SELECT c.oid, nspname, relname, relkind FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace \
           WHERE relkind IN ('r', 'p') AND {} AND {}) \
         SELECT * FROM named t WHERE NOT EXISTS \
           (SELECT FROM pg_partition_ancestors(t.oid) a JOIN named ON named.oid = a.relid WHERE a.relid <> t.oid) \
         ORDER BY 2, 3 LIMIT {TABLES_MAX} + 1",
        named("nspname", &settings.schema_name),
        named("relname", &settings.table_name),
    ))?;
    if !(1..=TABLES_MAX).contains(&found.len()) {
        let count = if found.is_empty() { "no table".to_owned() } else { format!("more than {TABLES_MAX} tables") };
        let message = format!("{} has {count} named {}.{}", settings.server, settings.schema_name, settings.table_name);
        return Err(unfit(message, "'schema-name' and 'table-name' are names or regular expressions, and case counts"));
    }
    let mut tables = Vec::new();
    for [oid, schema, name, kind] in found {
        let oid = parsed(&oid)?;
        let all = attributes(connection, oid)?;
        let columns = settings.declared.iter().map(|column| find(&all, column, &name).cloned()).collect::<Result<_, _>>()?;
        let mut key: Vec<_> = all.into_iter().filter(|attribute| attribute.key_place.is_some()).collect();
        key.sort_by_key(|attribute| attribute.key_place);
        let table = Table { oid, schema, name, is_partitioned: kind == "p", columns, key, ranges: Vec::new() };
        check_table(connection, settings, &table)?;
        tables.push(table);
    }
    Ok(tables)
}

fn check_table(connection: &mut Connection, settings: &Settings, table: &Table) -> PgResult<()> {
    let name = table.full_name();
    if table.key.is_empty() && settings.start.has_snapshot() {
        return Err(unfit(
            format!("table {name} has no primary key, or a deferrable one"),
            "the snapshot is read in the order of that key: add one",
        ));
    }
    if let Some(declared) = &settings.upsert_key
        && (declared.len() != table.key.len() || declared.iter().any(|at| table.columns[*at].key_place.is_none()))
    {
        let key = list(table.key.iter().map(|attribute| attribute.name.clone()));
        return Err(unfit(format!("the primary key of {name} is ({key}), and another is declared"), "declare that one"));
    }
    if settings.start == Start::Snapshot {
        return Ok(());
    }
    if let Some(column) = table.columns.iter().chain(&table.key).find(|attribute| attribute.is_generated) {
        let message = format!("column '{}' of {name} is generated, and the log doesn't have it", column.name);
        return Err(unfit(message, "declare it as a computed column: name AS expression"));
    }
    let (oid, enough) = (table.oid, if settings.upsert_key.is_some() { "'f', 'd'" } else { "'f'" });
    let mut lacking = connection.rows(&format!(
        "SELECT oid::regclass FROM pg_class WHERE relreplident NOT IN ({enough}) \
         AND (oid = {oid} OR oid IN (SELECT relid FROM pg_partition_tree({oid}) WHERE isleaf)) LIMIT 1"
    ))?;
    let Some([name]) = lacking.pop() else { return Ok(()) };
    let or =
        if settings.upsert_key.is_some() { "" } else { ", or set 'changelog-mode' = 'upsert', which keeps the rows as state" };
    Err(unfit(format!("table {name} doesn't log its old rows"), format!("run ALTER TABLE {name} REPLICA IDENTITY FULL{or}")))
}

/// Finds a table whose changes are not all published.
pub fn unpublished<'t>(connection: &mut Connection, settings: &Settings, tables: &'t [Table]) -> PgResult<Option<&'t Table>> {
    // Row filters came with version 15.
    let published = connection.rows(&format!(
        "SELECT c.oid FROM pg_publication_tables t JOIN pg_publication USING (pubname) JOIN pg_namespace n ON nspname = schemaname \
           JOIN pg_class c ON relnamespace = n.oid AND relname = tablename \
         WHERE pubname = {} AND pubinsert AND pubupdate AND pubdelete AND pubtruncate AND to_jsonb(t) ->> 'rowfilter' IS NULL \
           AND c.oid IN ({})",
        literal(&settings.publication),
        list(tables.iter().map(|table| table.oid.to_string())),
    ))?;
    Ok(tables.iter().find(|table| !published.contains(&[table.oid.to_string()])))
}

/// Finds a column in use whose name now belongs to a different column. The log has only names, and no changes for the new values.
pub fn replaced<'t>(
    connection: &mut Connection,
    settings: &Settings,
    tables: &'t [Table],
) -> PgResult<Option<(&'t Table, String)>> {
    let known = list(tables.iter().flat_map(|table| {
        settings.cells(table).filter_map(move |of| Some(format!("({}, {}, {})", table.oid, literal(&of.name), of.number?)))
    }));
    if known.is_empty() {
        return Ok(None);
    }
    let mut found = connection.rows(&format!(
        "SELECT attrelid, attname FROM pg_attribute JOIN (VALUES {known}) k \
           ON attrelid = column1::oid AND attname = column2::name WHERE attnum <> column3 LIMIT 1"
    ))?;
    Ok(found.pop().and_then(|[oid, name]| Some((tables.iter().find(|table| table.oid.to_string() == oid)?, name))))
}

/// Creates the publication unless it exists.
pub fn publish(connection: &mut Connection, settings: &Settings, tables: &[Table]) -> PgResult<()> {
    let level: String = connection.value("SHOW wal_level")?;
    if level != "logical" {
        let message = format!("{} has wal_level = {level}", settings.server);
        return Err(unfit(message, "run ALTER SYSTEM SET wal_level = logical, and restart the server"));
    }
    let name = identifier(&settings.publication);
    if connection
        .value::<u64>(&format!("SELECT count(*) FROM pg_publication WHERE pubname = {}", literal(&settings.publication)))?
        == 0
    {
        let create = format!(
            "CREATE PUBLICATION {name} FOR TABLE {} WITH (publish_via_partition_root)",
            list(tables.iter().map(Table::alone))
        );
        let missing = || {
            unfit(
                format!("publication {name} is missing, and the job may not create it"),
                format!("let the tables' owner run {create}"),
            )
        };
        if !settings.creates_publication {
            return Err(missing());
        }
        // A publication with another name may serve several slots.
        let comment = if settings.publication == settings.slot { CREATED_HERE } else { "" };
        connection
            .execute(&format!("{create}; COMMENT ON PUBLICATION {name} IS '{comment}'"))
            .map_err(|fault| if fault.has_state("42501") { missing() } else { fault })?;
    }
    let Some(table) = unpublished(connection, settings, tables)? else { return Ok(()) };
    Err(unfit(
        format!("publication {name} doesn't have all changes of {}", table.full_name()),
        "each source needs a 'slot.name' of its own; a publication that you made must have the table without a filter, all four \
         operations and, for partitions, publish_via_partition_root",
    ))
}

/// Waits until all transactions that have written so far are seen as finished by all sessions.
pub fn await_writers(connection: &mut Connection, stop: &Stop) -> PgResult<()> {
    let newest: u64 = connection.value("SELECT txid_current()")?;
    for round in 0.. {
        let oldest: u64 = connection.value("SELECT txid_snapshot_xmin(txid_current_snapshot())")?;
        if oldest > newest {
            break;
        }
        if round % 64 == 63 {
            tracing::warn!(xid = oldest, "change data capture waits for an open transaction in PostgreSQL before it begins");
        }
        pause((round / 16).min(3), stop)?;
    }
    Ok(())
}

/// A replication slot as the server shows it.
pub struct Slot {
    /// The slot sends no transaction committed before this LSN.
    pub confirmed: u64,
    pub is_active: bool,
}

pub fn slot(connection: &mut Connection, name: &str) -> PgResult<Option<Slot>> {
    let mut rows = connection.rows(&format!(
        "SELECT coalesce(confirmed_flush_lsn - '0/0', 0), active, wal_status, plugin = 'pgoutput' AND database = current_database(), \
           pg_current_wal_lsn() - restart_lsn FROM pg_replication_slots WHERE slot_name = {}",
        literal(name)
    ))?;
    let Some([confirmed, active, status, fits, retained]) = rows.pop() else { return Ok(None) };
    if fits != "t" {
        return Err(unfit(format!("slot '{name}' is of another database or plugin"), "choose another 'slot.name'"));
    }
    if status == "lost" {
        return Err(gone(format!(
            "the server has removed WAL that slot '{name}' needs (max_slot_wal_keep_size); the slot can only be dropped"
        )));
    }
    if let Some(retained_bytes) = retained.parse::<u64>().ok().filter(|bytes| *bytes > RETAINED_BYTES_WARNED) {
        tracing::warn!(slot = name, retained_bytes, "PostgreSQL keeps much WAL for this job");
    }
    Ok(Some(Slot { confirmed: parsed(&confirmed)?, is_active: active == "t" }))
}

/// Creates the job's persistent slot unless it exists; returns its LSN.
pub fn take_slot(connection: &mut Connection, settings: &Settings) -> PgResult<u64> {
    let name = &settings.slot;
    if connection.value::<String>("SHOW max_slot_wal_keep_size")? == "-1" {
        tracing::warn!(
            slot = name,
            "max_slot_wal_keep_size is not set: while this job doesn't run, PostgreSQL keeps WAL without a limit"
        );
    }
    match slot(connection, name)? {
        Some(Slot { is_active: true, .. }) => {
            Err(Fault::Refused { state: IN_USE.into(), message: format!("slot '{name}' is in use") })
        }
        Some(slot) => Ok(slot.confirmed),
        None if settings.start == Start::Committed => {
            Err(unfit(format!("there is no slot '{name}'"), "'committed-offset' goes on where an existing slot stands"))
        }
        None => connection
            .value(&format!("SELECT lsn - '0/0' FROM pg_create_logical_replication_slot({}, 'pgoutput')", literal(name))),
    }
}

/// Fails unless the slot has all changes from `lsn` on. The server itself would silently start later.
pub fn check_slot(connection: &mut Connection, name: &str, lsn: u64) -> PgResult<()> {
    let needed = lsn_text(lsn);
    match slot(connection, name)? {
        None => Err(gone(format!("slot '{name}' is gone, and with it the changes since {needed}"))),
        Some(slot) if slot.confirmed > lsn => Err(gone(format!(
            "slot '{name}' stands at {}, and the job needs the changes since {needed}: another reader has used the slot, it was \
             created anew, or the checkpoint is an old copy",
            lsn_text(slot.confirmed)
        ))),
        Some(_) if connection.value::<u64>("SELECT pg_current_wal_insert_lsn() - '0/0'")? < lsn => {
            Err(gone(format!("the server's log ends before {needed}, which the job has read: the server was set back")))
        }
        Some(_) => Ok(()),
    }
}
