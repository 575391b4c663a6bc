//! Tables whose columns an external system stores.

use arrow::datatypes::Field;

use super::kind::Kind;
use super::{Column, FoundTable, parquet};
use crate::connect::{Connector, ListedTable, Options, TableDescription};
use crate::error::{Code, Diagnostic, Result};
use crate::types::time_digits;

/// Asks a connector for the table that `options` name. The result has no options.
#[doc(hidden)]
pub fn describe(name: &str, options: &Options) -> Result<FoundTable> {
    let table = declare(name, ability(options, Connector::describer)?(options)?, &Options::default());
    if table.columns.is_empty() {
        return Err(Diagnostic::new(Code::NoColumns, format!("'{name}' has no column of a supported type")));
    }
    Ok(table)
}

/// Asks a connector for the tables that `options` cover, and that the user may read.
#[doc(hidden)]
pub fn list(options: &Options) -> Result<Vec<ListedTable>> {
    let mut tables = list_with_denied(options)?;
    tables.retain(|table| !table.is_denied);
    Ok(tables)
}

/// Like [`list`], with the names of the other tables where the system tells them.
#[doc(hidden)]
pub fn list_with_denied(options: &Options) -> Result<Vec<ListedTable>> {
    ability(options, Connector::lister)?(options)
}

fn ability<T>(options: &Options, of: fn(&Connector) -> Option<T>) -> Result<T> {
    let connector = options.connectors().require(options.required("connector")?)?;
    of(connector).ok_or_else(|| {
        Diagnostic::new(Code::Unsupported, format!("connector '{}' cannot describe its tables", connector.spec().name))
    })
}

/// The declaration of a table with these options. It may have no columns. Notes call the table `name`.
#[doc(hidden)]
#[must_use]
pub fn declare(name: &str, table: TableDescription, options: &Options) -> FoundTable {
    let TableDescription { schema, mut primary_key, partitioned_by, mut unsupported, mut notes } = table;
    let mut columns = Vec::new();
    for field in schema.fields() {
        match column(field) {
            Some(column) => columns.push(column),
            None => unsupported.push(field.name().clone()),
        }
    }

    if primary_key.iter().any(|name| unsupported.contains(name)) {
        primary_key.clear();
        notes.push("its primary key has a column that was skipped, so none is declared".to_owned());
    }

    let secret = |(key, _): (&str, _)| Some((key.to_owned(), options.secret_name(key)?.to_owned()));
    let plain = options.iter().filter(|(key, _)| options.secret_name(key).is_none());
    let mut plain = Vec::from_iter(plain.map(|(key, value)| (key.to_owned(), value.into_owned())));
    plain.sort_by_key(|(key, _)| key != "connector");

    FoundTable {
        path: name.to_owned(),
        format: None,
        columns,
        primary_key,
        partitioned_by,
        options: plain,
        secrets: options.iter().filter_map(secret).collect(),
        unsupported,
        notes: notes.iter().map(|note| format!("'{name}': {note}")).collect(),
        files: 0,
        files_seen: 0,
        is_partial: false,
        ignores_keys: false,
    }
}

fn column(field: &Field) -> Option<Column> {
    let mut kind = parquet::kind(field)?;
    if let Some(digits) = time_digits(field) {
        kind = Kind::Declared(format!("{kind}({digits})"));
    }
    if !field.is_nullable() {
        kind = Kind::Declared(format!("{kind} NOT NULL"));
    }
    Some(Column { name: field.name().clone(), kind })
}
