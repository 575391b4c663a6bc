//! `sink.schema-evolution`: creates a sink's table, and adds and widens its columns.
//!
//! Each change is one transaction that follows from the catalog, so any worker or later start may repeat it.

use arrow::datatypes::Field;
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_connect::connect::column_type::Database::Postgres;
use tiderace_connect::connect::column_type::POSTGRES_KEPT_TYPES;
use tiderace_connect::connect::outbox::Outbox;
use tiderace_connect::connect::{FILL_AGAIN, JobRun};
use tiderace_connect::format::columns::sql_type;

use super::sink::Settings;
use super::types;
use crate::catalog::full_name;
use crate::connection::{Connection, identifier, list, literal};
use crate::fault::{Fault, PgResult, Stop, pause};
use crate::server::names;

/// The server cuts longer names, which could make two of them one.
const NAME_BYTES_MAX: usize = 63;
/// All readers of a table queue behind a statement that waits for its lock.
const LOCK_TIMEOUT: &str = "1 s";
/// The SQLSTATE of a cast that doesn't exist, and the class of those that fail for a value.
const CANNOT_COERCE: &str = "42846";
const DATA_EXCEPTION: &str = "22";

/// The full name of the sink's table, if it exists.
pub fn find(connection: &mut Connection, table: &str) -> PgResult<Option<String>> {
    let exists: bool = connection.value(&format!("SELECT (to_regclass({}) IS NOT NULL)::text", literal(table)))?;
    exists.then(|| full_name(connection, table)).transpose()
}

/// Creates the table if it is missing, and returns its full name.
pub fn create(connection: &mut Connection, settings: &Settings, run: &JobRun) -> PgResult<String> {
    let Settings { table, schema, key, .. } = settings;
    let parts = names(table, '.');
    let mut all = parts.iter().chain(schema.fields().iter().map(|field| field.name()));
    if let Some(name) = all.find(|name| name.len() > NAME_BYTES_MAX) {
        let message = format!("table {table}: the name '{name}' is longer than the {NAME_BYTES_MAX} bytes that PostgreSQL keeps");
        return Err(Diagnostic::new(Code::UnsupportedSchema, message)
            .hint("rename it, or leave the table out of the job")
            .into());
    }

    if let Some(found) = find(connection, table)? {
        return Ok(found);
    }

    if has_written(settings, run)? {
        let message = format!("table {table} was dropped or renamed, so a new one would lack the rows that the job has written");
        let hint = format!("{FILL_AGAIN}; or restore the table");
        return Err(Diagnostic::new(Code::CommitMismatch, message).hint(hint).into());
    }

    let columns = schema.fields().iter().map(|field| format!("{} {}", identifier(field.name()), type_for(settings, field)));
    let key =
        (!key.is_empty()).then(|| format!("PRIMARY KEY ({})", list(key.iter().map(|at| identifier(schema.field(*at).name())))));
    let name = Vec::from_iter(parts.iter().map(|part| identifier(part))).join(".");
    let create = format!("CREATE TABLE IF NOT EXISTS {name} ({})", list(columns.chain(key)));

    // Of two workers that create it at once, one would fail.
    let created = connection.execute(&format!("SELECT pg_advisory_xact_lock(hashtext('tiderace_commits')); {create}"));
    created.map_err(|fault| explained(fault, settings, run, &create))?;
    full_name(connection, table)
}

/// The type of a new column.
fn type_for(settings: &Settings, field: &Field) -> String {
    kept_type(settings, field).map_or_else(|| Postgres.name_of(&Postgres.type_of(field)), str::to_owned)
}

/// See [`CopyOptions::column_types`](tiderace_connect::connect::copy::CopyOptions::column_types).
fn kept_type<'a>(settings: &'a Settings, field: &Field) -> Option<&'a str> {
    settings.copy.as_ref()?.column_types.get(field.name()).filter(|_| field.data_type().is_string()).map(String::as_str)
}

/// Whether the run continues output that the table has got. If the target is new to the volume, [`super::known_table`] decides.
pub fn has_written(settings: &Settings, run: &JobRun) -> Result<bool> {
    match run.checkpoints.as_ref().filter(|checkpoints| checkpoints.version > 0 && !run.is_new_target() && !run.is_resync()) {
        Some(_) if settings.delivery.is_exactly_once == Some(false) => Ok(true),
        Some(checkpoints) => Ok(Outbox::open(&checkpoints.folder)?.sent()? > 0),
        None => Ok(false),
    }
}

/// Whether a column may get any type: the source has converted its own values, and all rows are about to be replaced.
fn may_convert(settings: &Settings, run: &JobRun) -> bool {
    settings.copy.is_some() && run.is_reload()
}

fn cannot_convert(table: &str, why: &str) -> Diagnostic {
    Diagnostic::new(Code::TableMismatch, format!("the rows of table {table} don't fit the source's new types: {why}"))
        .hint("drop or rename that table, and start the job again; it then copies all rows")
}

/// The clauses of the `ALTER TABLE` that the declared columns need. Fails if there is none for one of them.
pub fn changes(connection: &mut Connection, settings: &Settings, run: &JobRun, table: &str) -> PgResult<Vec<String>> {
    let Settings { schema, key, .. } = settings;
    let may_convert = may_convert(settings, run);
    let stored = connection.rows::<3>(&format!(
        "WITH RECURSIVE types(name, shown, kind, modifier) AS ( \
           SELECT attname, format_type(atttypid, atttypmod), atttypid, atttypmod FROM pg_attribute \
             WHERE attrelid = {}::regclass AND attnum > 0 AND NOT attisdropped \
           UNION ALL SELECT name, shown, typbasetype, typtypmod FROM types JOIN pg_type ON oid = kind WHERE typtype = 'd') \
         SELECT name, shown, format_type(kind, modifier) FROM types WHERE (SELECT typtype FROM pg_type WHERE oid = kind) <> 'd'",
        literal(table)
    ))?;

    let mut clauses = Vec::new();
    for (at, field) in schema.fields().iter().enumerate() {
        let wanted = field.name();
        let declared = Postgres.type_of(field);

        // As in `catalog::find`, unless another declared column has that very name.
        let mut like = stored.iter().filter(|[name, ..]| name.eq_ignore_ascii_case(wanted));
        let only = like.next().filter(|[name, ..]| like.next().is_none() && schema.index_of(name).is_err());
        let Some([name, shown, base]) = stored.iter().find(|[name, ..]| name == wanted).or(only) else {
            if key.contains(&at) {
                let message = format!("table {table} has no column '{wanted}', which is part of the declared primary key");
                let hint = "declare the table's own key; or drop the table, and fill it again with `tiderace resync`";
                return Err(Diagnostic::new(Code::TableMismatch, message).hint(hint).into());
            }
            let default = settings.copy.as_ref().and_then(|copy| copy.default_clause(field, literal)).unwrap_or_default();
            clauses.push(format!("ADD {} {}{default}", identifier(wanted), type_for(settings, field)));
            continue;
        };

        let kind = types::parse(base);
        // `USING` doesn't convert a default.
        let converted =
            || format!("ALTER {0} DROP DEFAULT, ALTER {0} TYPE {1} USING {0}::{1}", identifier(name), type_for(settings, field));
        let has_left_kept_type =
            POSTGRES_KEPT_TYPES.contains(&base.as_str()) && kept_type(settings, field).is_some_and(|kept| kept != base);
        match Postgres.widened(&kind, &declared) {
            _ if may_convert && has_left_kept_type => clauses.push(converted()),
            Some(wider) if wider == kind => {}
            // A domain would lose its constraints.
            Some(wider) if shown == base => clauses.push(format!("ALTER {} TYPE {}", identifier(name), Postgres.name_of(&wider))),
            None if may_convert && shown == base => clauses.push(converted()),
            _ => {
                let message =
                    format!("column '{name}' of table {table} has type {shown}, which can't be widened to {}", sql_type(field));
                let declared = Postgres.name_of(&declared);
                let hint = format!(
                    "declare the type that the column has, or alter the column to {declared}; or drop it, and fill the table \
                     again with `tiderace resync`"
                );
                return Err(Diagnostic::new(Code::TableMismatch, message).hint(hint).into());
            }
        }
    }

    Ok(clauses)
}

/// Applies the [`changes`]. While other sessions use the table, it says so and tries again.
pub fn alter(connection: &mut Connection, settings: &Settings, run: &JobRun, table: &str, stop: &Stop) -> PgResult<()> {
    let lock = format!("BEGIN; SET LOCAL statement_timeout = 0; SET LOCAL lock_timeout = '{LOCK_TIMEOUT}'; LOCK TABLE {table}");
    let mut failures = 0;
    loop {
        let mut statement = format!("ALTER TABLE {table} {}", list(changes(connection, settings, run, table)?));
        let altered = connection.execute(&lock).and_then(|()| {
            // Another worker may have been first.
            let clauses = changes(connection, settings, run, table)?;
            if !clauses.is_empty() {
                statement = format!("ALTER TABLE {table} {}", list(clauses));
                tracing::info!(sink = settings.name, "{statement}");
                connection.execute(&statement)?;
            }
            connection.execute("COMMIT")
        });

        match altered {
            Err(Fault::Unavailable(_)) if u64::from(failures) < settings.delivery.retries_max => connection.until(b'Z')?,
            Err(Fault::Refused { state, message })
                if may_convert(settings, run) && (state == CANNOT_COERCE || state.starts_with(DATA_EXCEPTION)) =>
            {
                settings.waiting.set(None);
                return Err(cannot_convert(table, &message).into());
            }
            other => {
                settings.waiting.set(None);
                return other.map_err(|fault| explained(fault, settings, run, &statement));
            }
        }

        connection.execute("ROLLBACK")?;
        let holders: String = connection.value(&format!(
            "SELECT string_agg(DISTINCT pid::text, ', ') FROM pg_locks WHERE relation = {}::regclass AND granted \
               AND database = (SELECT oid FROM pg_database WHERE datname = current_database())",
            literal(table)
        ))?;

        let blocked = if holders.is_empty() { holders } else { format!(", blocked by process {holders}") };
        settings.waiting.set(Some(format!("a lock to alter table {table} in {}{blocked}", settings.server)));
        pause(failures, stop)?;
        failures += 1;
    }
}

fn explained(fault: Fault, settings: &Settings, run: &JobRun, statement: &str) -> Fault {
    if !matches!(fault, Fault::Refused { .. }) {
        return fault;
    }
    let error = fault.diagnose(&settings.server, Code::SinkUnavailable);
    run.refuse_columns(&error.message);
    error.hint(format!("remove the cause, or have the owner run {statement}")).into()
}
