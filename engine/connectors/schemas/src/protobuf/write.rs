//! Encodes columns into Protobuf: in field number order and without zeros, as generated code writes, so equal keys are equal
//! bytes.

use arrow::array::RecordBatch;
use arrow::datatypes::{DataType, Field, Fields};
use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};
use tiderace_base::error::Result;
use tiderace_connect::connect::RowKind;
use tiderace_connect::format::columns::sql_type;
use tiderace_connect::format::records::Records;

use super::descriptor;
use super::scalar::{SIZED, Scalar, sized, write_tag};
use crate::datum::Datum;
use crate::encoder::{RowWriter, Unwritable};
use crate::input::write_long;
use crate::view::{View, specimen};

enum Shape {
    Scalar(Scalar),
    Message(Vec<MessagePart>),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Count {
    Optional,
    /// A zero is left out.
    Implicit,
    Required,
    /// The key or value of a map: a NULL is written as a zero.
    Always,
    Repeated,
    Packed,
    Map,
}

struct MessagePart {
    column: usize,
    name: String,
    number: u32,
    count: Count,
    shape: Shape,
    /// Earlier columns of the same oneof.
    alternatives: Vec<usize>,
}

fn parts(message: &MessageDescriptor, columns: &Fields) -> Result<Vec<MessagePart>, String> {
    let mut parts: Vec<MessagePart> = Vec::new();
    for (at, column) in columns.iter().enumerate() {
        let field = if message.is_map_entry() {
            message.get_field(at as u32 + 1)
        } else {
            descriptor::field(message, column.name(), columns)
        };

        let field = field.filter(|field| parts.iter().all(|part| part.number != field.number()));
        let field = field.ok_or_else(|| format!("{} has no field '{}'", message.full_name(), column.name()))?;
        let (count, value) = match column.data_type() {
            DataType::List(item) if field.is_list() => (if field.is_packed() { Count::Packed } else { Count::Repeated }, item),
            DataType::Map(entries, _) if field.is_map() => (Count::Map, entries),
            _ if field.is_list() || field.is_map() => return Err(unfit(&field, column)),
            _ if message.is_map_entry() => (Count::Always, column),
            _ if field.is_required() => (Count::Required, column),
            _ => (if field.supports_presence() { Count::Optional } else { Count::Implicit }, column),
        };

        let is_alternative = |part: &&MessagePart| {
            field.containing_oneof().is_some_and(|oneof| oneof.fields().any(|of| of.number() == part.number))
        };
        let alternatives = parts.iter().filter(is_alternative).map(|part| part.column).collect();
        parts.push(MessagePart {
            column: at,
            name: column.name().clone(),
            number: field.number(),
            count,
            shape: shape(&field, value)?,
            alternatives,
        });
    }

    if let Some(field) =
        message.fields().find(|field| field.is_required() && parts.iter().all(|part| part.number != field.number()))
    {
        return Err(format!("required field {} has no column", field.full_name()));
    }

    parts.sort_by_key(|part| part.number);
    Ok(parts)
}

fn unfit(field: &FieldDescriptor, column: &Field) -> String {
    format!("field {} cannot hold values of type {}", field.full_name(), sql_type(column))
}

fn shape(field: &FieldDescriptor, column: &Field) -> Result<Shape, String> {
    // SQL has no unsigned types, so ranges are checked value by value.
    let specimen = match specimen(column.data_type()) {
        Datum::Int(_) => Datum::Int(0),
        Datum::Decimal(_, scale) => Datum::Decimal(0, scale),
        Datum::Text(_) => Datum::Text("0"),
        other => other,
    };

    match (Scalar::new(field.kind(), column.data_type()), field.kind(), column.data_type()) {
        (Some(scalar), ..) if scalar.write(specimen, &mut Vec::new()).is_ok() => Ok(Shape::Scalar(scalar)),
        (_, Kind::Message(message), DataType::Struct(columns)) if !field.is_group() => {
            parts(&message, columns).map(Shape::Message)
        }
        _ => Err(unfit(field, column)),
    }
}

pub struct Writer {
    /// The index path of the message in its file, for the registry.
    path: Vec<u8>,
    parts: Vec<MessagePart>,
    /// For a NULL among the strings of an array or map.
    null_text: String,
}

impl Writer {
    pub fn new(message: &MessageDescriptor, columns: &Fields, null_text: &str) -> Result<Self, String> {
        let mut indexes: Vec<i64> = message.path().iter().skip(1).step_by(2).map(|at| i64::from(*at)).collect();
        if indexes == [0] {
            indexes.clear();
        }

        let mut path = Vec::new();
        for number in [indexes.len() as i64].into_iter().chain(indexes) {
            write_long(number, &mut path);
        }

        Ok(Self { path, parts: parts(message, columns)?, null_text: null_text.to_owned() })
    }

    fn message(&self, parts: &[MessagePart], columns: &[View], row: usize, out: &mut Vec<u8>) -> Result<(), Unwritable> {
        parts.iter().try_for_each(|part| self.field(part, columns, row, out).map_err(|e| e.within(&part.name)))
    }

    fn field(&self, part: &MessagePart, columns: &[View], row: usize, out: &mut Vec<u8>) -> Result<(), Unwritable> {
        let view = &columns[part.column];
        let wire = if let Shape::Scalar(scalar) = &part.shape { scalar.wire() } else { SIZED };
        match (part.count, &part.shape) {
            (Count::Required, _) if view.is_null(row) => Err("the value is NULL, but the field is required".into()),
            (count, _) if count != Count::Always && view.is_null(row) => Ok(()),
            _ if part.alternatives.iter().any(|other| !columns[*other].is_null(row)) => {
                Err("another field of the same oneof is also set".into())
            }
            (Count::Packed, shape) if !view.items(row).is_empty() => {
                write_tag(part.number, SIZED, out);
                sized(out, |out| view.items(row).try_for_each(|item| self.value(shape, &view.children[0], item, out)))
            }
            (Count::Packed | Count::Repeated, shape) => view.items(row).try_for_each(|item| {
                write_tag(part.number, wire, out);
                self.value(shape, &view.children[0], item, out)
            }),
            (Count::Map, Shape::Message(entry)) => view.items(row).try_for_each(|item| {
                write_tag(part.number, SIZED, out);
                sized(out, |out| self.message(entry, &view.children, item, out))
            }),
            (count, shape) => {
                let start = out.len();
                write_tag(part.number, wire, out);
                let value = out.len();
                self.value(shape, view, row, out)?;
                if count == Count::Implicit && out[value..].iter().all(|byte| *byte == 0) {
                    out.truncate(start);
                }
                Ok(())
            }
        }
    }

    fn value(&self, shape: &Shape, view: &View, row: usize, out: &mut Vec<u8>) -> Result<(), Unwritable> {
        match (shape, view.is_null(row)) {
            (Shape::Scalar(scalar), false) => scalar.write(view.get(row), out)?,
            (Shape::Message(parts), false) => sized(out, |out| self.message(parts, &view.children, row, out))?,
            (Shape::Scalar(scalar @ Scalar::Simple(Kind::String)), true) => scalar.write(Datum::Text(&self.null_text), out)?,
            (Shape::Scalar(scalar), true) => scalar.write_zero(out),
            (Shape::Message(_), true) => out.push(0),
        }
        Ok(())
    }
}

impl RowWriter for Writer {
    fn write(&self, frame: &[u8], rows: &RecordBatch, _kinds: Option<&[RowKind]>, out: &mut Records) -> Result<()> {
        let view = View::of_rows(rows)?;
        let frame = if frame.is_empty() { Vec::new() } else { [frame, &self.path].concat() };
        for row in 0..rows.num_rows() {
            out.bytes.extend_from_slice(&frame);
            self.message(&self.parts, &view.children, row, &mut out.bytes)?;
            out.end(row);
        }
        Ok(())
    }
}
