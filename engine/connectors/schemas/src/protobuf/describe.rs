//! The columns that hold the values of a message.

use arrow::datatypes::{DataType, Field, TimeUnit};
use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};
use tiderace_base::types::timestamp_ltz;

use super::FORMAT;
use super::descriptor::{compile, message};
use super::scalar::Scalar;
use crate::describe::{Columns, Walk, map_of, row_of};
use crate::registry::Registered;

/// Without a `class`: of the schema's first message.
pub fn columns_of(schema: &Registered, class: Option<&str>, walk: &mut Walk) -> Columns {
    let file = compile(schema, None)?;
    let chosen = message(&file, class)?;
    if class.is_none() && file.messages().len() > 1 {
        walk.notes
            .push(format!("its columns are those of the message {}; 'message-class-name' selects another", chosen.full_name()));
    }
    Ok((FORMAT.spec.name, fields(&chosen, walk).unwrap_or_default()))
}

/// All may be NULL, as the schema of an older record may lack any of them.
fn fields(message: &MessageDescriptor, walk: &mut Walk) -> Option<Vec<Field>> {
    walk.inside(Some(message.full_name()), |walk| {
        Some(message.fields().filter_map(|field| walk.field(field.name(), true, |walk| data_type(&field, walk))).collect())
    })
}

fn data_type(field: &FieldDescriptor, walk: &mut Walk) -> Option<DataType> {
    match field.kind() {
        _ if field.is_group() => None,
        Kind::Message(entry) if field.is_map() => walk.inside(None, |walk| {
            Some(map_of(single(entry.map_entry_key_field().kind(), walk)?, single(entry.map_entry_value_field().kind(), walk)?))
        }),
        kind if field.is_list() => Some(DataType::new_list(walk.inside(None, |walk| single(kind, walk))?, true)),
        kind => single(kind, walk),
    }
}

fn single(kind: Kind, walk: &mut Walk) -> Option<DataType> {
    match Scalar::new(kind.clone(), &DataType::Utf8View) {
        Some(of_kind) => Some(scalar(&of_kind)),
        None => row_of(fields(kind.as_message()?, walk)?),
    }
}

fn scalar(of_kind: &Scalar) -> DataType {
    match of_kind {
        Scalar::Simple(Kind::Bool) => DataType::Boolean,
        Scalar::Simple(Kind::Int32 | Kind::Sint32 | Kind::Sfixed32) => DataType::Int32,
        Scalar::Simple(Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 | Kind::Uint32 | Kind::Fixed32) => DataType::Int64,
        Scalar::Simple(Kind::Uint64 | Kind::Fixed64) => DataType::Decimal128(20, 0),
        Scalar::Simple(Kind::Float) => DataType::Float32,
        Scalar::Simple(Kind::Double) => DataType::Float64,
        Scalar::Simple(Kind::Bytes) => DataType::BinaryView,
        // Each decimal has its own scale.
        Scalar::Simple(_) | Scalar::Names(_) | Scalar::Decimal => DataType::Utf8View,
        Scalar::Wrapper(inner) => scalar(inner),
        Scalar::Timestamp => timestamp_ltz(),
        Scalar::Date => DataType::Date32,
        Scalar::TimeOfDay => DataType::Time64(TimeUnit::Microsecond),
    }
}
