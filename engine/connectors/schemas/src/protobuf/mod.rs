//! The format `protobuf`: bare messages of a given schema, or with a `url` those of a registry.

mod describe;
mod descriptor;
mod read;
mod scalar;
mod write;

use std::collections::BTreeMap;
use std::sync::Arc;

use prost_reflect::MessageDescriptor;
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_connect::format::FormatSpec;
use tiderace_connect::format::records::{Decoders, Encoders, RecordFormat, RecordTable};

use crate::decoder;
use crate::encoder::{self, Fitted, unfit};
use crate::options::FormatOptions;
use crate::registry::{Language, Proposal, Registered, Registry, Subject};
pub use describe::columns_of;
use descriptor::{DescriptorSource, compile, message};
use read::{AnyMessage, Message, Rules};

pub const PROTOBUF: Language = "PROTOBUF";

pub static FORMAT: RecordFormat = RecordFormat {
    spec: FormatSpec {
        name: "protobuf",
        doc: "Protocol Buffers: plain messages or, if `protobuf.url` is set, messages whose schemas are in a schema registry.",
        options: with_registry!(
            "protobuf",
            OptionSpec::new("protobuf.schema", Text).doc("The text of a `.proto` file."),
            OptionSpec::new("protobuf.schema-file", Text).doc("A `.proto` file, or a descriptor set with its imports."),
            OptionSpec::new("protobuf.message-class-name", Text)
                .doc("The name of the message or of its Java class. Defaults to the first message, or to the one that each record specifies."),
            OptionSpec::new("protobuf.read-default-values", Bool).default("false")
                .doc("Read absent fields as their default values instead of NULL. Always applies to proto3 fields without presence."),
            OptionSpec::new("protobuf.write-null-string-literal", Text)
                .doc("The text written for a NULL string in an array or map. Defaults to the empty string."),
            OptionSpec::new("protobuf.ignore-parse-errors", Bool).default("false").doc("`true` is `'on_error' = 'skip_unreadable'`."),
        ),
        is_append_only: true,
    },
    of_running: of_running!("protobuf"),
    metadata: &[],
    decoders,
    encoders,
};

struct Settings {
    given: Option<DescriptorSource>,
    class: Option<String>,
    has_registry: bool,
}

impl Settings {
    fn read(options: FormatOptions<'_>) -> Result<Self> {
        if options.bool("ignore-parse-errors")? == Some(true) {
            return Err(options
                .invalid("ignore-parse-errors", "must be false, or true for the table's own format")
                .hint("set 'on_error' = 'dead_letter(<table>)' to keep bad records, or 'skip' to drop and count them"));
        }

        let given = options.text("schema").map(|text| DescriptorSource::Text(text.to_owned()));
        let given = given.or_else(|| options.text("schema-file").map(|path| DescriptorSource::File(path.into())));
        let has_registry = options.text("url").is_some();
        if given.is_none() && !has_registry {
            return Err(Diagnostic::new(Code::MissingOption, "format 'protobuf' requires a schema; Java classes are not supported")
                .hint(
                    "set 'protobuf.schema-file' to a .proto file, 'protobuf.schema' to its text, or 'protobuf.url' to a schema registry",
                ));
        }

        Ok(Self { given, class: options.text("message-class-name").map(str::to_owned), has_registry })
    }
}

fn decoders(table: &RecordTable<'_>) -> Result<Decoders> {
    let options = FormatOptions { all: table.options, format: "protobuf" };
    options.pass_over(&["write-null-string-literal"]);

    let Settings { given, class, has_registry } = Settings::read(options)?;
    let rules = Rules { reads_defaults: options.bool("read-default-values")?.unwrap_or(false), is_strict: !has_registry };
    let columns = table.schema.fields().clone();
    let declared = table.declared.fields().clone();
    let Some(given) = given.filter(|_| !has_registry) else {
        return decoder::framed(table, options, PROTOBUF, move |schema| {
            let file = compile(schema, None)?;
            let only = class.as_deref().map(|class| message(&file, Some(class))).transpose()?;
            Ok(Box::new(AnyMessage {
                file,
                only,
                columns: columns.clone(),
                declared: declared.clone(),
                rules,
                known: BTreeMap::new(),
            }))
        });
    };

    let is_here = matches!(given, DescriptorSource::Text(_));
    let decoders = decoder::bare(table, options, move || {
        Ok(Box::new(Message::new(&given.load(class.as_deref())?.0, &columns, &declared, rules).map_err(unfit)?))
    })?;
    if is_here {
        decoders()?;
    }

    Ok(decoders)
}

fn encoders(table: &RecordTable<'_>) -> Result<Encoders> {
    let options = FormatOptions { all: table.options, format: "protobuf" };
    options.pass_over(&["read-default-values"]);

    let Settings { given, class, has_registry } = Settings::read(options)?;
    let columns = table.schema.fields().clone();
    let null_text = options.text("write-null-string-literal").unwrap_or_default().to_owned();
    let writer =
        move |message: &MessageDescriptor| -> Fitted { Ok(Arc::new(write::Writer::new(message, &columns, &null_text)?)) };
    if let Some(given @ DescriptorSource::Text(_)) = &given {
        writer(&given.load(class.as_deref())?.0).map_err(unfit)?;
    }

    if let Some(given) = given.clone().filter(|_| !has_registry) {
        return Ok(encoder::bare(move || writer(&given.load(class.as_deref())?.0).map_err(unfit)));
    }

    let named = class.clone();
    let fit = move |schema: &Registered| {
        let file = compile(schema, None)?;
        let message = message(&file, named.as_deref())?;
        // A record can only name a message of the file itself.
        if message.parent_file() == file {
            writer(&message)
        } else {
            Err(format!("message {} is imported by the schema, not defined in it", message.full_name()))
        }
    };

    Ok(encoder::framed(
        Registry::read(options)?,
        Subject::read(table, options)?,
        move || proposal(given.as_ref(), class.as_deref()),
        fit,
    ))
}

/// No schema is derived from the table: its field numbers would shift with each new column.
fn proposal(given: Option<&DescriptorSource>, class: Option<&str>) -> Result<Proposal> {
    let (record, schema) = match given.map(|given| given.load(class)).transpose()? {
        Some((message, text)) => {
            let alone = text.filter(|text| compile(&Registered::alone(PROTOBUF, text), None).is_ok());
            (
                message.full_name().to_owned(),
                alone.ok_or("a descriptor set or a file with custom imports must be registered in advance"),
            )
        }
        None => (class.unwrap_or_default().to_owned(), Err("neither 'protobuf.schema' nor 'protobuf.schema-file' is set")),
    };
    Ok(Proposal { language: PROTOBUF, record, is_given: schema.is_ok(), schema: schema.map_err(str::to_owned) })
}
