//! The format `json-schema`: JSON prefixed with the id of its schema. JSON describes itself, so only sinks query the registry.

use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::{DataType, Field};
use serde_json::{Map, Value, json};
use tiderace_base::error::{Code, Result};
use tiderace_connect::connect::RowKind;
use tiderace_connect::format::columns::{Decode, flaw, is_json};
use tiderace_connect::format::records::{Decoders, Encoders, RecordDecoder, RecordFormat, RecordTable, Records};
use tiderace_connect::format::scalar::TimestampStandard;
use tiderace_connect::format::{Decoded, FormatSpec, JsonOptions, RecordReader, RecordWriter};

use crate::decoder::Tally;
use crate::describe::{Columns, Walk, map_of, row_of};
use crate::encoder::{self, Fitted, RowWriter, unfit};
use crate::framing::Framing;
use crate::options::FormatOptions;
use crate::registry::{Language, Proposal, Registered, Registry, Subject};
use crate::view::entry;

const NAME: &str = "json-schema";
pub const JSON: Language = "JSON";
/// The maximum number of references and alternatives that are followed to see whether a table fits.
const DETOURS_MAX: usize = 10_000;

pub static FORMAT: RecordFormat = RecordFormat {
    spec: FormatSpec {
        name: NAME,
        doc: "JSON whose schemas are in a schema registry; each record carries its schema's id.",
        options: with_registry!("json-schema", OptionSpec::new("json-schema.schema", Text).doc("The schema that a sink writes.")),
        is_append_only: true,
    },
    of_running: of_running!("json-schema"),
    metadata: &[],
    decoders,
    encoders,
};

fn decoders(table: &RecordTable<'_>) -> Result<Decoders> {
    let options = FormatOptions { all: table.options, format: NAME };
    options.pass_over(&[Subject::OPTIONS, &["schema"]].concat());
    if options.text("url").is_some() {
        Registry::read(options)?;
    }

    let schema = table.schema.clone();
    let declared = table.declared.clone();
    let tally = Tally::new(options)?;
    let reader = move || RecordReader::new(&schema, &declared, JsonOptions::default());
    reader()?;
    Ok(Arc::new(move || Ok(Box::new(Decoder { reader: reader()?, tally: tally.clone(), framing: Framing::default() }))))
}

struct Decoder {
    reader: RecordReader,
    tally: Tally,
    framing: Framing,
}

impl Decoder {
    fn read(&mut self, record: &[u8]) -> Decode<()> {
        self.tally.check_size(record)?;
        self.reader.record(
            std::str::from_utf8(self.framing.split(record)?.1)
                .or_else(|_| flaw(Code::BadUtf8, "the record is not valid UTF-8"))?,
        )?;
        self.tally.weights.push(1);
        Ok(())
    }
}

impl RecordDecoder for Decoder {
    fn reads_schema_header(&self) -> bool {
        true
    }

    fn set_schema_header(&mut self, header: Option<&[u8]>) {
        self.framing.set_header(header);
    }

    fn push(&mut self, ordinal: u64, record: &[u8]) {
        let answer = self.read(record);
        self.tally.note(self.reader.fields(), ordinal, record, answer);
    }

    fn finish(&mut self) -> Result<Decoded> {
        self.tally.finish(self.reader.fields())
    }
}

fn encoders(table: &RecordTable<'_>) -> Result<Encoders> {
    let options = FormatOptions { all: table.options, format: NAME };
    // A field that is left out is valid in more schemas than one that is null.
    let json = JsonOptions { timestamps: Some(TimestampStandard::Iso8601), ignore_null_fields: true, ..JsonOptions::default() };
    let writer: Arc<dyn RowWriter> = Arc::new(RecordWriter::new(&table.schema, json)?);
    let row = Field::new_struct("the row", table.schema.fields().clone(), false);
    let given = options.text("schema");
    let own = match given {
        Some(text) => serde_json::from_str(text).map_err(|e| options.invalid("schema", format!("is not valid JSON: {e}")))?,
        None => {
            let mut own = derive(&row);
            own["$schema"] = "http://json-schema.org/draft-07/schema#".into();
            own
        }
    };

    let fit = move |schema: &Registered| -> Fitted {
        let root: Value = serde_json::from_str(&schema.text).map_err(|e| format!("invalid JSON: {e}"))?;
        Fit { root: &root, detours: 0 }.check(&root, &row, 0).map(|()| writer.clone())
    };
    let text = given.map_or_else(|| own.to_string(), str::to_owned);
    fit(&Registered::alone(JSON, &text)).map_err(unfit)?;

    let record = own["title"].as_str().unwrap_or("record").to_owned();
    let proposal = Proposal { language: JSON, record, schema: Ok(text), is_given: given.is_some() };
    Ok(encoder::framed(Registry::read(options)?, Subject::read(table, options)?, move || Ok(proposal.clone()), fit))
}

impl RowWriter for RecordWriter {
    fn write(&self, frame: &[u8], rows: &RecordBatch, _kinds: Option<&[RowKind]>, out: &mut Records) -> Result<()> {
        let cells = self.cells(rows)?;
        let mut text = String::new();
        for row in 0..rows.num_rows() {
            text.clear();
            RecordWriter::write(self, &cells, row, &mut text);
            out.bytes.extend_from_slice(frame);
            out.bytes.extend_from_slice(text.as_bytes());
            out.end(row);
        }

        Ok(())
    }
}

fn json_type(kind: &DataType) -> &'static str {
    match kind {
        DataType::Boolean => "boolean",
        DataType::List(_) => "array",
        _ if kind.is_nested() => "object",
        _ if kind.is_integer() => "integer",
        _ if kind.is_numeric() => "number",
        _ => "string",
    }
}

fn derive(column: &Field) -> Value {
    if is_json(column) {
        return json!({});
    }

    let kind = json_type(column.data_type());
    let mut schema = if column.is_nullable() { json!({ "type": [kind, "null"] }) } else { json!({ "type": kind }) };
    match (column.data_type(), entry(column.data_type())) {
        (DataType::List(item), _) => schema["items"] = derive(item),
        (_, Some((_, value))) => schema["additionalProperties"] = derive(value),
        (DataType::Struct(fields), _) => {
            schema["properties"] = fields.iter().map(|field| (field.name().clone(), derive(field))).collect::<Map<_, _>>().into();
            schema["required"] = fields.iter().filter(|field| !field.is_nullable()).map(|field| field.name().clone()).collect();
            // Adding a field is backward compatible only for a closed object.
            schema["additionalProperties"] = false.into();
        }
        _ => {}
    }

    schema
}

/// The columns that hold the values of a schema.
pub fn columns_of(schema: &Registered, walk: &mut Walk) -> Columns {
    let root: Value = serde_json::from_str(&schema.text).map_err(|e| format!("invalid JSON: {e}"))?;
    match column_type(&root, &root, walk) {
        Some(DataType::Struct(fields)) => Ok((NAME, fields.iter().map(|field| Field::clone(field)).collect())),
        _ => Err("it is not that of an object with properties".to_owned()),
    }
}

/// `None` if the values have no single type.
fn column_type(root: &Value, schema: &Value, walk: &mut Walk) -> Option<DataType> {
    if let Some(path) = schema["$ref"].as_str() {
        return walk.inside(Some(path), |walk| column_type(root, root.pointer(path.strip_prefix('#')?)?, walk));
    }

    if let Some(all) = schema["oneOf"].as_array().or(schema["anyOf"].as_array()) {
        let [only] = Vec::from_iter(all.iter().filter(|one| one["type"] != "null"))[..] else { return None };
        return column_type(root, only, walk);
    }

    let kinds = schema["type"].as_array().map_or(std::slice::from_ref(&schema["type"]), Vec::as_slice);
    let [kind] = Vec::from_iter(kinds.iter().filter(|kind| *kind != "null"))[..] else { return None };

    // STRING takes any value as its JSON text.
    let inner = |schema, walk: &mut Walk| walk.inside(None, |walk| column_type(root, schema, walk)).unwrap_or(DataType::Utf8View);
    match (kind.as_str().unwrap_or("object"), schema["properties"].as_object()) {
        ("boolean", _) => Some(DataType::Boolean),
        ("integer", _) => Some(DataType::Int64),
        ("number", _) => Some(DataType::Float64),
        ("array", _) => Some(DataType::new_list(inner(&schema["items"], walk), true)),
        ("object", Some(properties)) => {
            let field = |(name, property): (&String, _)| {
                let is_required = schema["required"].as_array().is_some_and(|all| all.iter().any(|one| one == name));
                let has_value = Value::get(property, "type").and_then(Value::as_str).is_some_and(|kind| kind != "null");
                walk.field(name, !(is_required && has_value), |walk| Some(inner(property, walk)))
            };
            row_of(properties.iter().filter_map(field).collect())
        }
        ("object", None) if schema["additionalProperties"].is_object() => {
            Some(map_of(DataType::Utf8View, inner(&schema["additionalProperties"], walk)))
        }
        _ => None,
    }
}

/// Compares names, types and what is required; not constraints on values.
struct Fit<'a> {
    root: &'a Value,
    detours: usize,
}

impl Fit<'_> {
    fn check(&mut self, schema: &Value, column: &Field, depth: usize) -> Result<(), String> {
        let kind = json_type(column.data_type());
        let unfit = || format!("the schema does not allow '{}' to be of type {kind}", column.name());
        let root = self.root;
        let alternatives = schema["oneOf"].as_array().or(schema["anyOf"].as_array());
        self.detours += alternatives.map_or(0, Vec::len);
        if depth > crate::input::DEPTH_MAX || self.detours > DETOURS_MAX {
            return Err("the schema is nested too deeply".into());
        }

        if let Some(reference) = schema["$ref"].as_str() {
            let found = reference.strip_prefix('#').and_then(|path| root.pointer(path));
            return self.check(
                found.ok_or_else(|| format!("cannot resolve reference '{reference}'; only local references are supported"))?,
                column,
                depth + 1,
            );
        }

        if let Some(alternatives) = alternatives {
            return alternatives.iter().find_map(|schema| self.check(schema, column, depth + 1).ok()).ok_or_else(unfit);
        }

        let types = schema["type"].as_array().map_or(std::slice::from_ref(&schema["type"]), Vec::as_slice);
        let takes = |wanted: &Value| wanted.is_null() || wanted == kind || wanted == "number" && kind == "integer";
        if *schema == false || !is_json(column) && !types.iter().any(takes) {
            return Err(unfit());
        }

        match (column.data_type(), entry(column.data_type())) {
            (DataType::List(item), _) => self.check(&schema["items"], item, depth + 1),
            (_, Some((_, value))) => self.check(&schema["additionalProperties"], value, depth + 1),
            (DataType::Struct(fields), _) => {
                let mut required = schema["required"].as_array().into_iter().flatten().filter_map(Value::as_str);
                if let Some(name) = required.find(|name| fields.find(name).is_none_or(|(_, field)| field.is_nullable())) {
                    return Err(format!("the schema requires '{name}', which is not a NOT NULL column"));
                }
                let property = |name: &str| schema["properties"].get(name).unwrap_or(&schema["additionalProperties"]);
                fields.iter().try_for_each(|field| self.check(property(field.name()), field, depth + 1))
            }
            _ => Ok(()),
        }
    }
}
