//! Which columns of a table are stored in a record's key and in its value, and in which formats.

use std::sync::Arc;

use arrow::datatypes::{DataType, FieldRef, Schema, SchemaRef};

use crate::connect::{Options, TableSpec};
use crate::error::{Code, Diagnostic, Result};
use crate::format::records::RecordFormat;
use crate::number;
use crate::options::{FIELDS_INCLUDE, Kind};

/// The key or the value.
pub struct RecordPart {
    pub format: RecordFormat,
    /// The prefix of the format's options.
    pub options_prefix: &'static str,
    /// As the table declares them, in the order of the record.
    pub columns: Vec<FieldRef>,
    /// The prefix that column names have in the table but not in the record.
    names_prefix: String,
}

impl RecordPart {
    pub fn column(&self, name: &str) -> Option<&FieldRef> {
        self.columns.iter().find(|column| column.name() == name)
    }

    /// Columns by their names in the record.
    pub fn schema(&self, columns: &[FieldRef]) -> SchemaRef {
        let named = |field: &FieldRef| {
            field.as_ref().clone().with_name(field.name().strip_prefix(&self.names_prefix).unwrap_or(field.name()))
        };
        Arc::new(Schema::new(columns.iter().map(named).collect::<Vec<_>>()))
    }
}

pub struct Layout {
    pub key: Option<RecordPart>,
    pub value: RecordPart,
}

impl Layout {
    /// For EXPLAIN. The text is part of the plan's hash.
    pub fn notes(&self) -> Vec<String> {
        let is_bare = self.key.iter().chain([&self.value]).any(|part| part.format.spec.name == "avro");
        let note = "bare Avro: records name no schema, so it can't evolve; 'avro-confluent' can";
        Vec::from_iter(is_bare.then(|| note.to_owned()))
    }

    pub fn read(table: &TableSpec<'_>, kind: Kind) -> Result<Self> {
        let options = table.options;
        let is_metadata = |field: &FieldRef| table.metadata.iter().any(|(at, _)| table.schema.field(*at).name() == field.name());
        let mut columns: Vec<FieldRef> = table.physical.fields().iter().filter(|field| !is_metadata(field)).cloned().collect();
        let key = key(table, kind, &columns)?;
        let is_apart = options.choice("value.fields-include", FIELDS_INCLUDE)? == Some("EXCEPT_KEY");
        match &key {
            Some(key) if is_apart => columns.retain(|column| key.column(column.name()).is_none()),
            Some(key) if !key.names_prefix.is_empty() => {
                return Err(options.invalid("key.fields-prefix", "requires 'value.fields-include' = 'EXCEPT_KEY'"));
            }
            _ => {}
        }

        let has_short_name = kind == Kind::Plain && options.text("format").is_some();
        if has_short_name && options.text("value.format").is_some() {
            return Err(options.invalid("format", "cannot be combined with its synonym 'value.format'"));
        }

        let options_prefix = if has_short_name { "" } else { "value." };
        let format = number::for_columns(format(options, options_prefix, kind == Kind::Upsert)?, &columns);
        Ok(Self { key, value: RecordPart { format, options_prefix, columns, names_prefix: String::new() } })
    }
}

fn key(table: &TableSpec<'_>, kind: Kind, physical: &[FieldRef]) -> Result<Option<RecordPart>> {
    let options = table.options;
    let names: Vec<&str> = match kind {
        Kind::Upsert if table.primary_key.is_empty() => {
            let error = Diagnostic::new(Code::UnsupportedSchema, "'upsert-kafka' requires a primary key");
            return Err(error.hint("add PRIMARY KEY (…) NOT ENFORCED"));
        }
        Kind::Upsert => table.primary_key.iter().map(|at| table.schema.field(*at).name().as_str()).collect(),
        Kind::Plain if options.text("key.format").or(options.text("key.fields")).is_none() => return Ok(None),
        Kind::Plain => options.required("key.fields")?.split(';').map(str::trim).collect(),
    };

    let names_prefix = options.text("key.fields-prefix").unwrap_or_default().to_owned();
    let mut columns = Vec::new();
    for name in names {
        let Some(column) = physical.iter().find(|column| column.name() == name && !columns.contains(*column)) else {
            let message = format!("key field `{name}` is not a physical column, or is listed twice");
            return Err(Diagnostic::new(Code::InvalidOption, message).at(options.span("key.fields")));
        };
        if !name.starts_with(&names_prefix) {
            return Err(options.invalid("key.fields-prefix", format!("is not a prefix of key column `{name}`")));
        }
        columns.push(column.clone());
    }

    Ok(Some(RecordPart {
        format: number::for_columns(format(options, "key.", true)?, &columns),
        options_prefix: "key.",
        columns,
        names_prefix,
    }))
}

fn format(options: &Options, prefix: &str, needs_rows: bool) -> Result<&'static RecordFormat> {
    let key = format!("{prefix}format");
    let names: Vec<_> = options.connectors().formats().map(|format| format.spec.name).collect();
    let hint = format!("available formats: {}", names.join(", "));

    let name = options.required(&key).map_err(|error| error.hint(&hint))?;
    match options.connectors().format(name) {
        None => {
            Err(Diagnostic::new(Code::UnknownFormat, format!("unknown record format '{name}'")).at(options.span(&key)).hint(hint))
        }
        Some(format) if needs_rows && !format.spec.is_append_only => {
            Err(options.invalid(&key, format!("must be an insert-only format, but '{name}' is a changelog format")))
        }
        Some(format) => Ok(format),
    }
}

/// The type of one header, if a column of this type can hold headers: a MAP, or an ARRAY of ROWs, with a text name and a bytes or
/// text value.
pub fn header_entry(column: &DataType) -> Option<&FieldRef> {
    let (DataType::Map(entry, _) | DataType::List(entry)) = column else { return None };
    let DataType::Struct(fields) = entry.data_type() else { return None };
    let [name, value] = &fields[..] else { return None };
    let takes_bytes = value.data_type().is_string() || matches!(value.data_type(), DataType::Binary | DataType::BinaryView);
    (name.data_type().is_string() && takes_bytes && value.is_nullable()).then_some(entry)
}

/// The error for a metadata column declared with the wrong type.
pub fn wrong_metadata(column: &FieldRef, key: &str) -> Diagnostic {
    let listed = crate::options::KAFKA.metadata.iter().find(|(name, _)| *name == key).map_or("", |(_, sql_type)| sql_type);
    Diagnostic::new(Code::UnsupportedSchema, format!("column `{}` has the wrong type for metadata '{key}'", column.name()))
        .hint(format!("declare it as {listed}"))
}
