//! The formats `avro`, `avro-confluent` and `debezium-avro-confluent`.

mod debezium;
mod derive;
mod describe;
mod flat;
mod read;
mod schema;
mod write;

use std::sync::Arc;

use arrow::datatypes::{DataType, Fields};
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_connect::connect::{OptionSpec, OptionType};
use tiderace_connect::format::records::{Decoders, Encoders, RecordFormat, RecordTable};
use tiderace_connect::format::{FormatSpec, Placeholder};

use crate::decoder::{self, Compiled};
use crate::encoder::{self, Fitted, unfit};
use crate::options::FormatOptions;
use crate::registry::{Language, Proposal, Registered, Registry, Subject};
use debezium::{ChangeReader, ChangeWriter, envelope};
use derive::Mapping;
pub use describe::columns_of;
use read::{Columns, Rows};
use schema::{Type, Types};

pub const AVRO: Language = "AVRO";
const PLACEHOLDER: &str = "debezium-avro-confluent.unavailable-value-placeholder";
const SCHEMA_DOC: &str = "The Avro schema. A sink writes with it; a source applies its defaults and aliases to older records.";

pub static BARE: RecordFormat = RecordFormat {
    spec: FormatSpec {
        name: "avro",
        doc: "Plain Avro without a schema id. All records have the same schema, which cannot evolve.",
        options: &[
            OptionSpec::new("avro.schema", OptionType::Text)
                .doc("The schema of the records. By default it is derived from the table."),
            OptionSpec::new("avro.encoding", OptionType::Choice(&["binary"]))
                .default("binary")
                .doc("Only the binary encoding is supported."),
            OptionSpec::new("avro.timestamp_mapping.legacy", OptionType::Bool)
                .default("true")
                .doc("Map TIMESTAMP to Avro's `timestamp-*` types instead of `local-timestamp-*`."),
        ],
        is_append_only: true,
    },
    of_running: &[],
    metadata: &[],
    decoders: |table| {
        let schema = bare_schema(table)?;
        let columns = columns(table);
        decoder::bare(table, options(table, &BARE), move || reader(&schema, None, &columns, &Shape::Bare).map_err(unfit))
    },
    encoders: |table| {
        let writer = writer(&bare_schema(table)?, table.schema.fields(), &Shape::Bare).map_err(unfit)?;
        Ok(encoder::bare(move || Ok(writer.clone())))
    },
};

pub static CONFLUENT: RecordFormat = RecordFormat {
    spec: FormatSpec {
        name: "avro-confluent",
        doc: "Avro whose schemas are in a schema registry; each record carries its schema's id.",
        options: with_registry!("avro-confluent", OptionSpec::new("avro-confluent.schema", Text).doc(SCHEMA_DOC)),
        is_append_only: true,
    },
    of_running: of_running!("avro-confluent"),
    metadata: &[],
    decoders: |table| framed_decoders(table, options(table, &CONFLUENT), Shape::Rows),
    encoders: |table| framed_encoders(table, options(table, &CONFLUENT), false),
};

pub static DEBEZIUM: RecordFormat = RecordFormat {
    spec: FormatSpec {
        name: "debezium-avro-confluent",
        doc: "Debezium change events, encoded as `avro-confluent`.",
        options: with_registry!(
            "debezium-avro-confluent",
            OptionSpec::new("debezium-avro-confluent.schema", Text).doc(SCHEMA_DOC),
            OptionSpec::new("debezium-avro-confluent.whole-old-rows", Bool)
                .default("false")
                .doc("Treat the old row of a delete as complete, even if it seems to contain only the key."),
            OptionSpec::new(PLACEHOLDER, Text).default(Placeholder::DEFAULT).doc(Placeholder::DOC),
        ),
        is_append_only: false,
    },
    of_running: of_running!("debezium-avro-confluent", "debezium-avro-confluent.whole-old-rows"),
    metadata: &[],
    decoders: |table| {
        let options = options(table, &DEBEZIUM);
        let placeholder = Placeholder::read(table.options, PLACEHOLDER)?;
        framed_decoders(
            table,
            options,
            Shape::Changes { are_whole: options.bool("whole-old-rows")?.unwrap_or(false), placeholder },
        )
    },
    encoders: |table| framed_encoders(table, options(table, &DEBEZIUM), true),
};

enum Shape {
    /// Rows without a registry.
    Bare,
    Rows,
    Changes {
        are_whole: bool,
        placeholder: Placeholder,
    },
}

fn options<'a>(table: &RecordTable<'a>, format: &RecordFormat) -> FormatOptions<'a> {
    FormatOptions { all: table.options, format: format.spec.name }
}

fn columns(table: &RecordTable<'_>) -> Columns {
    Columns { built: table.schema.fields().clone(), declared: table.declared.fields().clone() }
}

fn given(options: FormatOptions<'_>) -> Result<Option<Registered>> {
    let Some(schema) = options.text("schema").map(|text| Registered::alone(AVRO, text)) else { return Ok(None) };
    Types::default().add(&schema).map_err(|why| options.invalid("schema", format!("is not a valid Avro schema: {why}")))?;
    Ok(Some(schema))
}

fn given_or_derived(options: FormatOptions<'_>, columns: &Fields, is_legacy: bool) -> Result<Registered> {
    if let Some(schema) = given(options)? {
        return Ok(schema);
    }
    let mapping = Mapping { is_legacy };
    Ok(Registered::alone(AVRO, mapping.schema(columns).map_err(|why| Diagnostic::new(Code::UnsupportedSchema, why))?))
}

fn bare_schema(table: &RecordTable<'_>) -> Result<Registered> {
    let options = options(table, &BARE);
    options.choice("encoding", &["binary"])?;
    given_or_derived(options, table.declared.fields(), options.bool("timestamp_mapping.legacy")?.unwrap_or(true))
}

fn reader(written: &Registered, wanted: Option<&Registered>, columns: &Columns, shape: &Shape) -> Compiled {
    let mut types = Types::default();
    let writer = types.add(written)?;
    let reader = wanted.map(|wanted| types.add(wanted)).transpose()?;

    Ok(match shape {
        Shape::Rows if types.is_bytes(writer) => {
            Box::new(read::RawBytes { rows: Rows::new(types, writer, reader, columns)?, buffer: Vec::new() })
        }
        Shape::Bare | Shape::Rows => Box::new(Rows::new(types, writer, reader, columns)?),
        Shape::Changes { are_whole, placeholder } => {
            Box::new(ChangeReader::new(types, writer, reader, columns, *are_whole, placeholder)?)
        }
    })
}

fn writer(schema: &Registered, columns: &Fields, shape: &Shape) -> Fitted {
    let mut types = Types::default();
    let root = types.add(schema)?;
    let step = write::WriteStep::root(&types, root, columns)?;
    Ok(match shape {
        Shape::Changes { .. } => Arc::new(ChangeWriter(step)),
        Shape::Rows if types.is_bytes(root) => Arc::new(write::RawBytes),
        Shape::Bare | Shape::Rows => Arc::new(step),
    })
}

fn framed_decoders(table: &RecordTable<'_>, options: FormatOptions<'_>, shape: Shape) -> Result<Decoders> {
    let wanted = given(options)?;
    let columns = columns(table);
    decoder::framed(table, options, AVRO, move |written| reader(written, wanted.as_ref(), &columns, &shape))
}

fn framed_encoders(table: &RecordTable<'_>, options: FormatOptions<'_>, has_changes: bool) -> Result<Encoders> {
    options.pass_over(&["whole-old-rows", "unavailable-value-placeholder"]);
    let columns = if has_changes { envelope(table.schema.fields()) } else { table.schema.fields().clone() };
    let shape = if has_changes { Shape::Changes { are_whole: true, placeholder: Placeholder::default() } } else { Shape::Rows };
    let own = given_or_derived(options, &columns, true)?;
    writer(&own, &columns, &shape).map_err(unfit)?;

    let mut types = Types::default();
    let root = types.add(&own).map_err(unfit)?;
    let record = if let Type::Record { name, .. } = types.essence(root) { name.clone() } else { String::new() };
    let is_given = options.text("schema").is_some();
    if let Some(name) = derive::invalid_name(&DataType::Struct(columns.clone())).filter(|_| !is_given) {
        return Err(Diagnostic::new(Code::UnsupportedSchema, format!("'{name}' is not a valid Avro field name"))
            .hint("rename the column: use only letters, digits and '_', and don't start with a digit"));
    }

    let proposal = Proposal { language: AVRO, record, schema: Ok(own.text), is_given };
    let registry = Registry::read(options)?;
    let subject = Subject::read(table, options)?;
    Ok(encoder::framed(registry, subject, move || Ok(proposal.clone()), move |schema| writer(schema, &columns, &shape)))
}
