//! Lists tables with their columns, for `tiderace schema`.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use arrow::datatypes::{DataType, Field, Schema};
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_base::types::{timestamp, timestamp_ltz, with_time_digits};
use tiderace_connect::connect::{ListedTable, Options, TableDescription};

use crate::catalog::Variables;
use crate::client::{Attempt, Connection, Server, identifier, literal};
use crate::jdbc::url::{Address, TableName};
use crate::key::Index;
use crate::options::{ALLOW_CASCADES, can_reload, refuses_cascades};
use crate::rows::Form;

/// The most columns of all tables together.
const COLUMNS_MAX: usize = 1_000_000;

/// The table's name, then the column's name, type, full type, precision, scale, character set, nullability and expression.
type Row = [String; 9];

/// What tables are listed for.
#[derive(Clone, Copy, PartialEq)]
enum Purpose {
    Jdbc,
    Capture { refuses_cascades: bool },
}

pub fn list_jdbc(options: &Options) -> Result<Vec<ListedTable>> {
    let Address { server, database, .. } = Address::read(options)?;
    let named = options.contains("table-name").then(|| TableName::read(options, "table-name", &database)).transpose()?;
    let listed = named.as_ref().map_or(&database, |named| &named.database);

    let mut tables = list(&server, listed, named.as_ref().map(|named| named.table.as_str()), Purpose::Jdbc)?;
    for table in &mut tables {
        table.namespace = (*listed != database).then(|| listed.clone());
        let parts = Vec::from_iter(table.namespace.iter().chain([&table.name]).map(|part| quoted(part)));
        table.options = vec![("table-name".to_owned(), parts.join("."))];
    }

    Ok(tables)
}

pub fn list_captured(options: &Options) -> Result<Vec<ListedTable>> {
    let purpose = Purpose::Capture { refuses_cascades: refuses_cascades(options)? };
    let mut tables = list(&Server::read(options)?, options.required("database-name")?, options.text("table-name"), purpose)?;
    for table in &mut tables {
        table.options = vec![("table-name".to_owned(), table.name.clone())];
        if table.description.primary_key.is_empty() && !can_reload(options) {
            table
                .description
                .notes
                .push("a snapshot needs a primary key, or a unique key of NOT NULL columns; add one".to_owned());
        }
    }
    Ok(tables)
}

/// The option `table-name` takes keywords without quotes.
fn quoted(name: &str) -> String {
    if name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_')) { name.to_owned() } else { identifier(name) }
}

fn list(server: &Server, database: &str, table: Option<&str>, purpose: Purpose) -> Result<Vec<ListedTable>> {
    let read = || -> Attempt<_> {
        let mut connection = Connection::open(server, &Arc::default())?;
        // Fails for a database that doesn't exist, which would otherwise look empty.
        connection.execute(&format!("USE {}", identifier(database)))?;
        tables(&mut connection, database, table, purpose)
    };

    match (read().map_err(|fault| fault.diagnose(server))?, table) {
        (none, Some(table)) if none.is_empty() => {
            Err(Diagnostic::new(Code::DatabaseRefused, format!("{server} has no table {database}.{table}"))
                .hint("check the names, and that the user may SELECT from the table"))
        }
        (tables, _) => Ok(tables),
    }
}

/// Without a `name`: all but views and our own tables.
fn tables(connection: &mut Connection, database: &str, name: Option<&str>, purpose: Purpose) -> Attempt<Vec<ListedTable>> {
    let of_name = name.map(|name| format!("AND table_name = {}", literal(name))).unwrap_or_default();
    let chosen = format!("table_schema = {} {of_name}", literal(database));
    let engines =
        connection.rows(&format!("SELECT table_name, engine, create_time FROM information_schema.tables WHERE {chosen}"))?;
    let engines = HashMap::<_, _>::from_iter(engines.into_iter().map(|[table, engine, defined]| (table, (engine, defined))));

    let is_capture = purpose != Purpose::Jdbc;
    let mut keys = if is_capture { Index::keys(connection, &chosen)? } else { Index::primary_keys(connection, &chosen)? };
    let cascading = match purpose {
        Purpose::Capture { refuses_cascades: true } => with_hidden_cascades(connection, database)?,
        _ => HashSet::new(),
    };

    let mut rows: Vec<Row> = connection.rows(&format!(
        "SELECT table_name, column_name, data_type, column_type, numeric_precision, coalesce(numeric_scale, datetime_precision), \
           character_set_name, is_nullable, left(generation_expression, 1) \
         FROM information_schema.columns WHERE {chosen} ORDER BY ordinal_position LIMIT {}",
        COLUMNS_MAX + 1
    ))?;

    if rows.len() > COLUMNS_MAX {
        let error = Diagnostic::new(Code::InvalidArgument, format!("the tables have more than {COLUMNS_MAX} columns"));
        return Err(error.hint("name the table that you need").into());
    }

    rows.sort_by(|one, other| one[0].cmp(&other[0]));
    let mut tables = Vec::new();
    for columns in rows.chunk_by(|one, next| one[0] == next[0]) {
        let table = &columns[0][0];
        let (engine, defined) = engines.get(table).cloned().unwrap_or_default();
        if name.is_none() && (engine.is_empty() || table == "tiderace_commits") {
            continue;
        }

        let mut description = description(columns, defined, is_capture);
        description.primary_key = keys.remove(table).into_iter().flat_map(|index| index.parts).map(|part| part.column).collect();
        if is_capture && engine != "InnoDB" {
            description.notes.push("only InnoDB tables can be captured".to_owned());
        }
        if cascading.contains(table) {
            description.notes.push(format!(
                "a foreign key with CASCADE or SET NULL changes its rows, which the server doesn't log; if that never takes effect, \
                 set '{ALLOW_CASCADES}' = 'true'"
            ));
        }
        tables.push(ListedTable::new(table.clone(), description));
    }

    Ok(tables)
}

/// The tables whose rows a foreign key changes without a trace in the log.
fn with_hidden_cascades(connection: &mut Connection, database: &str) -> Attempt<HashSet<String>> {
    let mut tables = connection.rows(&format!(
        "SELECT table_name FROM information_schema.referential_constraints WHERE constraint_schema = {} \
         AND (update_rule IN ('CASCADE', 'SET NULL') OR delete_rule IN ('CASCADE', 'SET NULL'))",
        literal(database)
    ))?;
    if !tables.is_empty() && !Variables::read(connection)?.hides_cascades() {
        tables.clear();
    }
    Ok(tables.into_iter().map(|[table]| table).collect())
}

/// `defined` is the time at which the table was created or last altered.
fn description(columns: &[Row], defined: String, is_capture: bool) -> TableDescription {
    let schema = Schema::new(Vec::from_iter(columns.iter().filter_map(field)));
    let mut description =
        TableDescription::new(Arc::new(schema.with_metadata([("tiderace.defined".to_owned(), defined)].into())));
    for column @ [_, name, .., expression] in columns {
        if field(column).is_none() {
            description.unsupported.push(name.clone());
        } else if !is_capture && !expression.is_empty() {
            description.notes.push(format!("column '{name}' is generated; remove it to write the table"));
        }
    }

    description
}

/// The narrowest type that holds every value: `TINYINT(1)` may be 2, and a `TIME` negative or longer than a day.
fn field([_, name, kind, full_type, precision, scale, charset, is_nullable, _]: &Row) -> Option<Field> {
    let precision = precision.parse::<u8>().unwrap_or_default();
    let scale = scale.parse::<u8>().unwrap_or_default();
    let data_type = match (kind.as_str(), full_type.contains("unsigned")) {
        ("tinyint", false) => DataType::Int8,
        ("tinyint" | "year", _) | ("smallint", false) => DataType::Int16,
        ("smallint" | "mediumint", _) | ("int", false) => DataType::Int32,
        ("int", _) | ("bigint", false) => DataType::Int64,
        ("bit", _) if precision == 1 => DataType::Boolean,
        ("bit", _) if precision < 64 => DataType::Int64,
        ("bigint" | "bit", _) => DataType::Decimal128(20, 0),
        ("decimal", _) if precision <= 38 => DataType::Decimal128(precision, scale.cast_signed()),
        ("decimal" | "time" | "json", _) => DataType::Utf8View,
        ("float", _) => DataType::Float32,
        ("double", _) => DataType::Float64,
        ("date", _) => DataType::Date32,
        ("datetime", _) => timestamp(),
        ("timestamp", _) => timestamp_ltz(),
        _ if Form::of_charset(charset)? == Form::Bytes => DataType::BinaryView,
        _ => DataType::Utf8View,
    };

    // `tiderace verify` must know how the server changes a value.
    let field = Field::new(name, data_type, is_nullable == "YES")
        .with_metadata([("tiderace.database-type".to_owned(), kind.clone())].into());
    Some(if matches!(field.data_type(), DataType::Timestamp(..)) { with_time_digits(field, scale) } else { field })
}
