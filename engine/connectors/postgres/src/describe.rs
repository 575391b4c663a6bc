//! Lists tables with their columns, for `tiderace schema`.

use std::sync::Arc;

use arrow::datatypes::{DataType, Field, Schema, TimeUnit};
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_base::types::{TIME_DIGITS_MAX, timestamp, timestamp_ltz, with_time_digits};
use tiderace_connect::connect::{ListedTable, Options, ReadTable, TableChange, TableDescription, TableHistory, jdbc};

use crate::catalog::{Attribute, attributes, key_index, logs_key};
use crate::cdc::{ONLY_OWN_ROWS, Offset, gained_columns, out_of_reach};
use crate::connection::{Connection, identifier, literal, parsed};
use crate::fault::{PgResult, Stop};
use crate::server::Server;

/// The most columns of all tables together.
const COLUMNS_MAX: usize = 1_000_000;
/// The most dimensions that the server allows.
const DIMENSIONS_MAX: usize = 6;
/// The most tables that are named although the user may not read them.
const DENIED_MAX: usize = 100_000;

/// The tables of a whole database, without the server's, those of extensions and our own.
const ALL_TABLES: &str = "relkind IN ('r', 'p') AND NOT relispartition AND nspname !~ '^(pg_|information_schema$)' \
    AND relname NOT IN ('tiderace_commits', 'tiderace_fences', 'tiderace_writes') \
    AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = c.oid AND deptype = 'e')";
const IS_GRANTED: &str = "(has_schema_privilege(n.oid, 'USAGE') AND has_any_column_privilege(c.oid, 'SELECT, INSERT'))";

/// Its fields are the columns of [`query`].
type Row = [String; 17];

/// The key of a table's OID in the metadata of its schema.
const TABLE_ID: &str = "tiderace.table-id";

/// What tables are listed for.
#[derive(Clone, Copy, PartialEq)]
enum Purpose {
    Jdbc,
    Capture { needs_key: bool },
}

pub fn list_jdbc(options: &Options) -> Result<Vec<ListedTable>> {
    if let Some(list) = jdbc::for_mysql(options)?.and_then(|mysql| mysql.lister()) {
        return list(options);
    }
    let condition = options.text("table-name").map(|name| format!("c.oid = {}::regclass", literal(name)));
    let condition = condition.unwrap_or_else(|| format!("{ALL_TABLES} AND {IS_GRANTED}"));
    with_connection(&crate::jdbc::url::server(options)?, |connection| tables(connection, &condition, Purpose::Jdbc))
}

pub fn list_captured(options: &Options) -> Result<Vec<ListedTable>> {
    let server = Server::of_capture(options)?;
    let table = options.text("table-name");
    let purpose = Purpose::Capture { needs_key: options.copy().is_none_or(|copy| !copy.can_reload) };
    let found = with_connection(&server, |connection| {
        let schemas = match options.text("schema-name") {
            Some(name) => crate::catalog::named(connection, "nspname", name, "pg_namespace WHERE true")?,
            None => "true".to_owned(),
        };
        let granted = format!("{schemas} AND {ALL_TABLES} AND {IS_GRANTED}");
        let Some(table) = table else {
            let mut all = tables(connection, &granted, purpose)?;
            if options.copy().is_some() {
                note_unpublished(connection, options, &mut all)?;
            }
            all.extend(denied_tables(connection, &schemas)?);
            return Ok(all);
        };

        // A partition is listed only by its own name.
        let exact = format!("{schemas} AND relkind IN ('r', 'p') AND relname = {}", literal(table));
        match tables(connection, &exact, purpose)? {
            none if none.is_empty() => {
                tables(connection, &format!("{granted} AND relname ~ {}", literal(&format!("^(?:{table})$"))), purpose)
            }
            found => Ok(found),
        }
    })?;

    match table {
        Some(table) if found.is_empty() => {
            Err(Diagnostic::new(Code::DatabaseRefused, format!("{server} has no table named {table}"))
                .hint("'schema-name' and 'table-name' are case-sensitive names or regular expressions"))
        }
        _ => Ok(found),
    }
}

fn note_unpublished(connection: &mut Connection, options: &Options, tables: &mut [ListedTable]) -> PgResult<()> {
    let (publication, oids) = out_of_reach(connection, options)?;
    for table in tables {
        if table.description.schema.metadata().get(TABLE_ID).is_some_and(|oid| oids.contains(oid)) {
            table.description.notes.push(format!(
                "publication {publication} lacks it, and the job may not add it; have its owner run ALTER PUBLICATION {publication} \
                 ADD TABLE"
            ));
        }
    }
    Ok(())
}

/// Also finds the tables that the user may no longer read.
pub fn history(options: &Options, tables: &[ReadTable<'_>]) -> Result<Vec<TableHistory>> {
    with_connection(&Server::of_capture(options)?, |connection| {
        let change = |read: &ReadTable<'_>| {
            let Some(table) = Offset::read(read.position, 0)?.and_then(|offset| offset.all_tables().next().cloned()) else {
                return Ok(TableChange::Unknown.into());
            };

            let oid = table.oid;
            let schema = literal(&table.schema);
            let name = literal(&table.name);
            let found = connection.rows::<0>(&format!(
                "SELECT FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace \
                 WHERE c.oid = {oid} AND nspname = {schema} AND relname = {name} AND NOT relispartition"
            ))?;
            if found.is_empty() {
                return Ok(TableChange::Dropped.into());
            }

            let has_name_of_another = |now: &Attribute| {
                let before = table.columns.iter().find(|before| before.name == now.name);
                before.is_some_and(|before| before.number.is_some() && before.number != now.number)
            };
            let now = attributes(connection, oid)?;
            if now.iter().filter(|now| read.columns.contains(&now.name.as_str())).any(has_name_of_another) {
                return Ok(TableChange::Rewritten.into());
            }

            let extended = |defaults| TableHistory { change: TableChange::Extended, defaults };
            Ok(gained_columns(connection, &table, &read.columns)?.map_or_else(|| TableChange::Kept.into(), extended))
        };
        tables.iter().map(change).collect()
    })
}

pub fn with_connection<T>(server: &Server, work: impl FnOnce(&mut Connection) -> PgResult<T>) -> Result<T> {
    let never: Stop = Arc::new(|| false);
    let done = Connection::open(server, &never).and_then(|mut connection| {
        // A pooler keeps the search path only within a transaction.
        connection.execute(&format!("BEGIN READ ONLY; {}", server.set_search_path()))?;
        work(&mut connection)
    });
    done.map_err(|fault| fault.diagnose(server, Code::SourceUnavailable))
}

/// Domains and arrays are resolved to a base type, which has a name only if it is built in.
fn query(condition: &str) -> String {
    format!(
        "WITH RECURSIVE chosen AS MATERIALIZED ( \
           SELECT c.oid, relnatts, relpersistence, nspname, relname, pg_table_is_visible(c.oid) AS is_visible, \
             relkind = 'r' AND EXISTS (SELECT FROM pg_inherits WHERE inhparent = c.oid) AS has_children, \
             relreplident = 'f' AND (relkind <> 'p' OR \
             NOT EXISTS (SELECT FROM pg_partition_tree(c.oid) JOIN pg_class p ON p.oid = relid WHERE isleaf AND p.relreplident <> 'f') \
           ) AS logs_old_rows, {logs_key} AS logs_key, own.indisprimary, own.numbers \
           FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace LEFT JOIN LATERAL {key} own ON true WHERE {condition}), \
         types(rel, number, kind, modifier, dimensions) AS ( \
           SELECT attrelid, attnum, atttypid, atttypmod, 0 FROM pg_attribute JOIN chosen ON chosen.oid = attrelid \
             WHERE attnum > 0 AND NOT attisdropped \
           UNION ALL SELECT rel, number, CASE typtype WHEN 'd' THEN typbasetype ELSE typelem END, \
             greatest(modifier, typtypmod), dimensions + (typtype <> 'd')::int \
             FROM types JOIN pg_type t ON t.oid = kind WHERE {is_wrapper}) \
         SELECT nspname, relname, is_visible, logs_old_rows, rel, relnatts, relpersistence, has_children, logs_key, indisprimary, \
           attname, \
           CASE WHEN typnamespace = 'pg_catalog'::regnamespace THEN typname END, modifier, \
           CASE WHEN dimensions > 0 THEN greatest(dimensions, attndims) ELSE 0 END, attnotnull, attgenerated, \
           array_position(numbers, attnum) \
         FROM types JOIN pg_type t ON t.oid = kind AND NOT {is_wrapper} JOIN chosen ON chosen.oid = rel \
           JOIN pg_attribute ON attrelid = rel AND attnum = number \
         ORDER BY nspname, relname, attnum LIMIT {COLUMNS_MAX} + 1",
        key = key_index("c.oid"),
        logs_key = logs_key(),
        is_wrapper = "(typtype = 'd' OR typinput = 'array_in'::regproc)"
    )
}

/// `condition` selects from `pg_class c` and `pg_namespace n`.
fn tables(connection: &mut Connection, condition: &str, purpose: Purpose) -> PgResult<Vec<ListedTable>> {
    let rows: Vec<Row> = connection.rows(&query(condition))?;
    if rows.len() > COLUMNS_MAX {
        let error = Diagnostic::new(Code::InvalidArgument, format!("the tables have more than {COLUMNS_MAX} columns"));
        return Err(error.hint("name the table that you need").into());
    }
    rows.chunk_by(|one, next| one[..2] == next[..2]).map(|columns| table(columns, purpose)).collect()
}

/// The tables that the user may not read, without their columns. `schemas` is a condition on `pg_namespace`.
fn denied_tables(connection: &mut Connection, schemas: &str) -> PgResult<Vec<ListedTable>> {
    let rows = connection.rows(&format!(
        "SELECT nspname, relname, pg_table_is_visible(c.oid) FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace \
         WHERE {schemas} AND {ALL_TABLES} AND NOT {IS_GRANTED} ORDER BY nspname, relname LIMIT {DENIED_MAX}"
    ))?;
    let denied = |[schema, name, is_visible]: [String; 3]| {
        let mut table = ListedTable::new(name, TableDescription::new(Arc::new(Schema::empty())));
        table.namespace = (is_visible != "t").then_some(schema);
        table.is_denied = true;
        table
    };
    Ok(rows.into_iter().map(denied).collect())
}

fn table(columns: &[Row], purpose: Purpose) -> PgResult<ListedTable> {
    let is_capture = purpose != Purpose::Jdbc;
    let mut fields = Vec::new();
    let mut key = Vec::new();
    let mut generated = Vec::new();
    for [.., name, kind, modifier, dimensions, not_null, is_generated, place] in columns {
        key.extend(place.parse::<usize>().ok().map(|place| (place, name.clone())));
        generated.extend((!is_generated.is_empty()).then(|| name.clone()));
        if is_generated.is_empty() || !is_capture {
            fields.push(field(name, kind, parsed(modifier)?, parsed(dimensions)?).with_nullable(not_null != "t"));
        }
    }

    key.sort();
    let [schema, name, is_visible, logs_old_rows, oid, columns_ever, persistence, has_children, logs_key, is_primary, ..] =
        &columns[0];
    let identity = [(TABLE_ID, oid), ("tiderace.columns-ever", columns_ever)];
    let columns = Schema::new(fields).with_metadata(identity.map(|(key, value)| (key.to_owned(), value.clone())).into());
    let mut table = ListedTable::new(name.clone(), TableDescription::new(Arc::new(columns)));
    table.namespace = (is_visible != "t").then(|| schema.clone());

    let description = &mut table.description;
    if is_capture || is_primary == "t" {
        description.primary_key = key.into_iter().map(|(_, name)| name).collect();
    }

    if is_capture {
        description.unsupported = generated;
        table.options = vec![("schema-name".to_owned(), schema.clone()), ("table-name".to_owned(), name.clone())];
        // Each child is listed as a table of its own.
        table.options.extend((has_children == "t").then(|| (ONLY_OWN_ROWS.to_owned(), "true".to_owned())));

        if description.primary_key.is_empty() && purpose == (Purpose::Capture { needs_key: true }) {
            description.notes.push(
                "a snapshot needs a primary key that is not deferrable, or a unique key of NOT NULL columns; add one".to_owned(),
            );
        } else if persistence != "p" {
            description.notes.push("only logged tables can be captured".to_owned());
        } else if description.primary_key.is_empty() && logs_old_rows != "t" {
            let remedy = "run ALTER TABLE … REPLICA IDENTITY FULL, or add a primary key that is not deferrable";
            description
                .notes
                .push(format!("it has no key, so its updates and deletes would fail once it is published; {remedy}"));
        } else if [is_primary, logs_old_rows, logs_key].iter().all(|flag| *flag != "t") {
            let remedy = "run ALTER TABLE … REPLICA IDENTITY FULL, or USING INDEX with its unique key";
            description.notes.push(format!("it has no primary key, so the server doesn't log which rows change; {remedy}"));
        } else if logs_old_rows != "t" {
            table.options.push(("changelog-mode".to_owned(), "upsert".to_owned()));
        }
    } else {
        description
            .notes
            .extend(generated.iter().map(|name| format!("column '{name}' is generated; remove it to write the table")));
        let parts = Vec::from_iter(table.namespace.iter().chain([name]).map(|part| quoted(part)));
        table.options = vec![("table-name".to_owned(), parts.join("."))];
    }

    Ok(table)
}

/// The server takes keywords in a `regclass` without quotes.
fn quoted(name: &str) -> String {
    if name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_')) { name.to_owned() } else { identifier(name) }
}

/// STRING holds the values of any type as their text.
fn field(name: &str, kind: &str, modifier: i32, dimensions: usize) -> Field {
    let mut data_type = match kind {
        "bool" => DataType::Boolean,
        "int2" => DataType::Int16,
        "int4" => DataType::Int32,
        "int8" | "oid" => DataType::Int64,
        "float4" => DataType::Float32,
        "float8" => DataType::Float64,
        // A negative scale has the high bits of its 11 set.
        "numeric" => match ((modifier - 4) >> 16, (modifier - 4) & 0x7FF) {
            (precision @ 1..=38, scale) if scale <= precision => DataType::Decimal128(precision as u8, scale as i8),
            _ => DataType::Utf8View,
        },
        "bytea" => DataType::BinaryView,
        "date" => DataType::Date32,
        "time" => DataType::Time64(TimeUnit::Microsecond),
        "timestamp" => timestamp(),
        "timestamptz" => timestamp_ltz(),
        _ => DataType::Utf8View,
    };

    for _ in 0..dimensions.min(DIMENSIONS_MAX) {
        data_type = DataType::new_list(data_type, true);
    }
    let has_digits = matches!(data_type, DataType::Time64(_) | DataType::Timestamp(..));

    // `tiderace verify` must know how the server changes a text.
    let field = Field::new(name, data_type, true).with_metadata([("tiderace.database-type".to_owned(), kind.to_owned())].into());
    if has_digits { with_time_digits(field, u8::try_from(modifier).unwrap_or(TIME_DIGITS_MAX)) } else { field }
}
