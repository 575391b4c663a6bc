//! `sink.schema-evolution`: creates a sink's table, and adds and widens its columns.
//!
//! Each change is one atomic statement that follows from the catalog, so a later start may repeat it.

use std::collections::HashMap;
use std::time::Duration;

use arrow::datatypes::Field;
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_connect::connect::column_type::ColumnType;
use tiderace_connect::connect::column_type::Database::Mysql;
use tiderace_connect::connect::outbox::Outbox;
use tiderace_connect::connect::{FILL_AGAIN, JobRun};
use tiderace_connect::format::columns::sql_type;

use super::session::Session;
use super::sink::Settings;
use super::target::refusal;
use super::types;
use super::url::TableName;
use crate::client::{Attempt, Connection, Fault, Server, identifier, literal};
use crate::column::Column;

const NAME_LETTERS_MAX: usize = 64;
/// The most bytes of a key, and of a column of it that is neither text nor bytes.
const KEY_BYTES_MAX: usize = 3072;
const FIXED_BYTES_MAX: usize = 32;
/// All readers of a table queue behind a statement that waits for its lock. A paused process soon loses its named lock.
const SETTINGS: &str = "SET sql_mode = 'STRICT_ALL_TABLES,NO_AUTO_VALUE_ON_ZERO', sql_quote_show_create = 1, \
    lock_wait_timeout = 1, wait_timeout = 30";
/// The server is silent while it copies a table.
const ALTER_TIMEOUT: Duration = Duration::from_hours(24);
const PAUSE: Duration = Duration::from_secs(2);

/// Creates the table if it is missing. Returns whether it has to be [altered](alter).
pub fn prepare(connection: &mut Connection, settings: &Settings, run: &JobRun) -> Attempt<bool> {
    let Settings { table, schema, .. } = settings;
    let mut names = std::iter::once(&table.table).chain(schema.fields().iter().map(|field| field.name()));
    if let Some(name) = names.find(|name| name.chars().count() > NAME_LETTERS_MAX) {
        let message =
            format!("table {table}: the name '{name}' is longer than the {NAME_LETTERS_MAX} characters that MySQL allows");
        return Err(Diagnostic::new(Code::UnsupportedSchema, message)
            .hint("rename it, or leave the table out of the job")
            .into());
    }

    let stored = Column::of_table(connection, &table.condition())?;
    if !stored.is_empty() {
        return Ok(!changes(settings, run, &stored)?.is_empty());
    }

    if has_written(settings, run)? {
        let message = format!("table {table} was dropped or renamed, so a new one would lack the rows that the job has written");
        let hint = format!("{FILL_AGAIN}; or restore the table");
        return Err(Diagnostic::new(Code::CommitMismatch, message).hint(hint).into());
    }

    let statement = definition(settings)?;
    connection.execute(&statement).map_err(|fault| explained(fault, settings, run, &statement))?;
    Ok(false)
}

/// Whether the run continues output that the table has got. If the target is new to the volume, [`super::ledger`] decides.
pub fn has_written(settings: &Settings, run: &JobRun) -> Result<bool> {
    match run.checkpoints.as_ref().filter(|checkpoints| checkpoints.version > 0 && !run.is_new_target() && !run.is_resync()) {
        Some(_) if settings.delivery.is_exactly_once == Some(false) => Ok(true),
        Some(checkpoints) => Ok(Outbox::open(&checkpoints.folder)?.sent()? > 0),
        None => Ok(false),
    }
}

fn definition(Settings { table, schema, key, .. }: &Settings) -> Attempt<String> {
    let key_fields = || key.iter().map(|at| schema.field(*at));
    let is_inexact = |field: &&Field| {
        field.data_type().is_floating() || field.data_type().is_numeric() && Mysql.type_of(field) == ColumnType::Text
    };
    if let Some(field) = key_fields().find(is_inexact) {
        let why = format!("can't have a key of type {} in its column '{}'", sql_type(field), field.name());
        return Err(refusal(table, &why, "declare another key, or leave the table out of the job"));
    }

    let unbounded = key_fields().filter(|field| matches!(Mysql.type_of(field), ColumnType::Text | ColumnType::Bytes)).count();
    let bytes = KEY_BYTES_MAX.saturating_sub((key.len() - unbounded) * FIXED_BYTES_MAX) / unbounded.max(1);
    let mut parts = Vec::from_iter(schema.fields().iter().enumerate().map(|(at, field)| {
        let kind = Mysql.type_of(field);
        format!(
            "{} {}",
            identifier(field.name()),
            if key.contains(&at) { types::in_key(&kind, bytes) } else { Mysql.name_of(&kind) }
        )
    }));
    if !key.is_empty() {
        parts.push(format!("PRIMARY KEY ({})", Vec::from_iter(key_fields().map(|field| identifier(field.name()))).join(", ")));
    }

    Ok(format!("CREATE TABLE IF NOT EXISTS {table} ({}) ENGINE = InnoDB ROW_FORMAT = DYNAMIC", parts.join(", ")))
}

enum Change<'a> {
    Add(&'a Field),
    Widen(&'a Column, ColumnType),
}

/// Fails if no change makes the table fit.
fn changes<'a>(settings: &'a Settings, run: &JobRun, stored: &'a HashMap<String, Column>) -> Result<Vec<Change<'a>>> {
    let Settings { table, schema, key, .. } = settings;
    let is_continued = !run.is_resync() && run.checkpoints.as_ref().is_some_and(|checkpoints| checkpoints.version > 0);
    let mismatch = |message: String, hint: &str| Err(Diagnostic::new(Code::TableMismatch, message).hint(hint.to_owned()));

    let mut changes = Vec::new();
    for (at, field) in schema.fields().iter().enumerate() {
        let name = field.name();
        let declared = Mysql.type_of(field);
        let is_key = key.contains(&at);
        let Some(column) = stored.get(&name.to_lowercase()) else {
            if is_key {
                return mismatch(
                    format!("table {table} has no column '{name}', which is part of the declared primary key"),
                    "declare the table's own key; or drop the table, and fill it again with `tiderace resync`",
                );
            }
            changes.push(Change::Add(field));
            continue;
        };

        let kind = types::stored(column);
        let message = || {
            let stored = &column.full_type;
            let declared = sql_type(field);
            format!("column '{name}' of table {table} has type {stored}, which can't be widened to {declared}")
        };

        match Mysql.widened(&kind, &declared) {
            Some(wider) if wider == kind => {}
            // Unpublished deletes and the record of the greatest key depend on how the server prints a key.
            Some(wider) if is_key && is_continued && fraction_digits(&wider) != fraction_digits(&kind) => {
                return mismatch(message(), "as it is part of the key, that needs `tiderace resync`");
            }
            Some(wider) => changes.push(Change::Widen(column, wider)),
            None if may_convert(settings, run) && !is_key => changes.push(Change::Widen(column, declared)),
            None => {
                let declared = Mysql.name_of(&declared);
                let hint = format!(
                    "declare the type that the column has, or alter the column to {declared}; or drop it, and fill the table \
                     again with `tiderace resync`"
                );
                return mismatch(message(), &hint);
            }
        }
    }

    Ok(changes)
}

/// `None` for a date, which has no time at all.
fn fraction_digits(kind: &ColumnType) -> Option<i32> {
    match kind {
        ColumnType::Decimal(_, digits) => Some(*digits),
        ColumnType::Time(digits) | ColumnType::Timestamp(digits, _) => Some(i32::from(*digits)),
        ColumnType::Date | ColumnType::Boolean => None,
        _ => Some(0),
    }
}

/// Adds and widens columns. While other sessions use the table, it says so and tries again.
pub fn alter(session: &Session, settings: &Settings, run: &JobRun) -> Result<()> {
    let server = Server { heartbeat: ALTER_TIMEOUT, ..settings.address.server.clone() };
    let mut failures = 0;
    loop {
        let paused = match Connection::open(&server, &session.monitor)
            .and_then(|mut connection| try_alter(&mut connection, settings, run))
        {
            Ok(()) => return Ok(()),
            Err(Fault::Unavailable(why)) if failures < settings.delivery.retries_max => {
                tracing::warn!(sink = settings.name, "waiting to alter table {} in {server}: {why}", settings.table);
                session.monitor.pause(PAUSE).map_err(Fault::from)
            }
            Err(fault) => Err(fault),
        };
        paused.map_err(|fault| fault.diagnose_sink(&server))?;
        failures += 1;
    }
}

fn try_alter(connection: &mut Connection, settings: &Settings, run: &JobRun) -> Attempt<()> {
    let table = &settings.table;
    connection.execute(SETTINGS)?;

    // The server goes on with the statement of a process that was killed.
    let [is_alone] =
        connection.row(&format!("SELECT get_lock(left(sha2({}, 256), 48), 1)", literal(&format!("tiderace {table}"))))?;
    if is_alone != "1" {
        return Err(Fault::Unavailable("another run is still altering it".to_owned()));
    }

    let stored = Column::of_table(connection, &table.condition())?;
    let clauses = changes(settings, run, &stored)?.into_iter().map(|change| match change {
        Change::Add(field) => {
            // A long text takes only an expression.
            let expression = |text: &str| format!("({})", literal(text));
            let default = settings.copy.as_ref().and_then(|copy| copy.default_clause(field, expression)).unwrap_or_default();
            Ok(format!("ADD {} {}{default}", identifier(field.name()), Mysql.name_of(&Mysql.type_of(field))))
        }
        Change::Widen(column, kind) => {
            if may_convert(settings, run) {
                remove_default(connection, table, column)?;
            }
            Ok(format!("MODIFY {} {}{}", identifier(&column.name), Mysql.name_of(&kind), attributes(connection, table, column)?))
        }
    });

    let clauses = clauses.collect::<Attempt<Vec<_>>>()?.join(", ");
    if clauses.is_empty() {
        return Ok(());
    }

    let statement = format!("ALTER TABLE {table} {clauses}");
    tracing::info!(sink = settings.name, "{statement}");
    connection.execute(&statement).map_err(|fault| match fault {
        Fault::Refused(why) if may_convert(settings, run) => {
            let message = format!("table {table} cannot get the source's new types: {why}");
            let hint = "drop or rename that table, and start the job again; it then copies all rows";
            Diagnostic::new(Code::TableMismatch, message).hint(hint).into()
        }
        other => explained(other, settings, run, &statement),
    })
}

/// Whether a column may get any type: the source has converted its own values, and all rows are about to be replaced.
fn may_convert(settings: &Settings, run: &JobRun) -> bool {
    settings.copy.is_some() && run.is_reload()
}

/// The default of a column that the sink has added may not fit its new type.
fn remove_default(connection: &mut Connection, table: &TableName, column: &Column) -> Attempt<()> {
    let with_default = connection.rows::<1>(&format!(
        "SELECT 1 FROM information_schema.columns WHERE {} AND column_name = {} AND is_nullable = 'YES' AND column_default IS NOT NULL",
        table.condition(),
        literal(&column.name)
    ))?;
    if with_default.is_empty() {
        return Ok(());
    }
    connection.execute(&format!("ALTER TABLE {table} ALTER {} SET DEFAULT NULL", identifier(&column.name)))
}

/// What follows the type in a column's definition, such as its default. `MODIFY` drops what it doesn't repeat.
fn attributes(connection: &mut Connection, table: &TableName, column: &Column) -> Attempt<String> {
    let [_, definition] = connection.row(&format!("SHOW CREATE TABLE {table}"))?;
    let start = format!("  {} {}", identifier(&column.name), column.full_type.trim_end_matches(" auto_increment"));
    let rest = definition.lines().find_map(|line| line.strip_prefix(&start)).ok_or(Fault::Malformed("table definition"))?;
    Ok(rest.trim_end_matches(',').to_owned())
}

fn explained(fault: Fault, settings: &Settings, run: &JobRun, statement: &str) -> Fault {
    match fault {
        Fault::Denied(_) | Fault::Refused(_) => {
            let error = fault.diagnose_sink(&settings.address.server);
            run.refuse_columns(&error.message);
            error.hint(format!("remove the cause, or have an administrator run {statement}")).into()
        }
        other => other,
    }
}
