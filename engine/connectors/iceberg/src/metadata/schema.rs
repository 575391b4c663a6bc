//! Converts between Iceberg's types and ours. The library's conversions are for another version of Arrow.

use std::collections::HashMap;
use std::sync::Arc;

use arrow::datatypes::TimeUnit::{Microsecond, Nanosecond};
use arrow::datatypes::{DataType, Field, Fields, Schema};
use iceberg::spec::{
    ListType, MapType, MappedField, NameMapping, NestedField, NestedFieldRef, PrimitiveType, StructType, TableMetadata, Type,
};
use serde_json::json;
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_base::types::data_type_name;
use tiderace_lake::table::{FIELD_ID, FORMER_NAMES, HAS_DEFAULT};

use super::properties::NAME_MAPPING;
use crate::error::{corrupt, shorten};

/// The names that fields have in files without IDs, as JSON arrays.
#[derive(Default)]
struct Names(HashMap<i32, String>);

impl Names {
    fn add(&mut self, field: &MappedField) {
        self.0.extend(field.field_id().map(|id| (id, json!(field.names()).to_string())));
        for child in field.fields() {
            self.add(child);
        }
    }

    fn field(&self, field: &NestedField) -> Field {
        let mut metadata = HashMap::from([(FIELD_ID.to_owned(), field.id.to_string())]);
        if !self.0.is_empty() {
            metadata.insert(FORMER_NAMES.to_owned(), self.0.get(&field.id).map_or("[]", String::as_str).to_owned());
        }
        metadata.extend(field.write_default.as_ref().map(|_| (HAS_DEFAULT.to_owned(), String::new())));
        let data_type =
            if has_nested_default(field) { DataType::Null } else { arrow_type(&field.field_type, &|it| self.field(it)) };
        Field::new(&field.name, data_type, !field.required).with_metadata(metadata)
    }
}

pub(super) fn to_arrow(table: &TableMetadata) -> Result<Schema> {
    let mut names = Names::default();
    if let Some(mapping) = table.properties().get(NAME_MAPPING) {
        for field in mapping.parse::<NameMapping>().map_err(corrupt)?.fields() {
            names.add(field);
        }
    }
    Ok(Schema::new(table.current_schema().as_struct().fields().iter().map(|field| names.field(field)).collect::<Fields>()))
}

/// Adds new columns to a name mapping, unless imported files use their names for other columns.
pub(crate) fn extend_mapping(mapping: &str, added: &[NestedFieldRef]) -> Result<String> {
    let old = mapping.parse::<NameMapping>().map_err(corrupt)?;
    let free = added.iter().filter(|field| old.fields().iter().all(|known| !known.names().contains(&field.name)));
    Ok(json!(NameMapping::new(old.fields().iter().cloned().chain(free.map(mapped)).collect())).to_string())
}

fn mapped(field: &NestedFieldRef) -> MappedField {
    let children = match &*field.field_type {
        Type::Struct(row) => row.fields().iter().map(mapped).collect(),
        Type::List(list) => vec![mapped(&list.element_field)],
        Type::Map(map) => vec![mapped(&map.key_field), mapped(&map.value_field)],
        Type::Primitive(_) | Type::Variant(_) => Vec::new(),
    };
    MappedField::new(Some(field.id), vec![field.name.clone()], children)
}

/// Such a column counts as unreadable, because old files would give NULL in place of the default.
fn has_nested_default(field: &NestedField) -> bool {
    let is_within = matches!(&*field.field_type, Type::Struct(row) if row.fields().iter().any(|it| it.initial_default.is_some()));
    is_within || field.field_type.is_nested() && field.initial_default.is_some()
}

pub(crate) fn stored_type(declared: &DataType) -> Result<DataType, String> {
    fn plain(field: &NestedField) -> Field {
        Field::new(&field.name, arrow_type(&field.field_type, &plain), !field.required)
    }
    Ok(arrow_type(&iceberg_type(declared, &mut 0)?, &plain))
}

fn arrow_type(kind: &Type, convert: &dyn Fn(&NestedField) -> Field) -> DataType {
    match kind {
        Type::Primitive(kind) => arrow_primitive(kind).unwrap_or(DataType::Null),
        Type::Struct(row) => DataType::Struct(row.fields().iter().map(|field| convert(field)).collect()),
        Type::List(list) => DataType::List(Arc::new(convert(&list.element_field))),
        Type::Map(map) => {
            let entry = Field::new_struct("key_value", vec![convert(&map.key_field), convert(&map.value_field)], false);
            DataType::Map(Arc::new(entry), false)
        }
        Type::Variant(_) => DataType::Null,
    }
}

fn arrow_primitive(kind: &PrimitiveType) -> Option<DataType> {
    Some(match *kind {
        PrimitiveType::Boolean => DataType::Boolean,
        PrimitiveType::Int => DataType::Int32,
        PrimitiveType::Long => DataType::Int64,
        PrimitiveType::Float => DataType::Float32,
        PrimitiveType::Double => DataType::Float64,
        PrimitiveType::Decimal { precision: digits @ 1..=38, scale } if scale <= digits => {
            DataType::Decimal128(digits as u8, scale as i8)
        }
        PrimitiveType::Decimal { .. } => return None,
        PrimitiveType::Date => DataType::Date32,
        PrimitiveType::Time => DataType::Time64(Microsecond),
        PrimitiveType::Timestamp => DataType::Timestamp(Microsecond, None),
        PrimitiveType::Timestamptz => DataType::Timestamp(Microsecond, Some("UTC".into())),
        PrimitiveType::TimestampNs => DataType::Timestamp(Nanosecond, None),
        PrimitiveType::TimestamptzNs => DataType::Timestamp(Nanosecond, Some("UTC".into())),
        PrimitiveType::String => DataType::Utf8,
        PrimitiveType::Uuid => DataType::FixedSizeBinary(16),
        PrimitiveType::Fixed(bytes) => DataType::FixedSizeBinary(bytes.try_into().ok()?),
        PrimitiveType::Binary => DataType::Binary,
    })
}

/// The field and those within it get the IDs after `last_id`.
pub(crate) fn iceberg_field(name: &str, field: &Field, last_id: &mut i32) -> Result<NestedFieldRef, String> {
    *last_id += 1;
    Ok(Arc::new(NestedField::new(*last_id, name, iceberg_type(field.data_type(), last_id)?, !field.is_nullable())))
}

pub(crate) fn iceberg_fields(fields: &Fields, last_id: &mut i32) -> Result<Vec<NestedFieldRef>, String> {
    fields.iter().map(|field| iceberg_field(field.name(), field, last_id)).collect()
}

pub(crate) fn iceberg_type(data_type: &DataType, last_id: &mut i32) -> Result<Type, String> {
    let missing = || format!("Iceberg has no type for {}", data_type_name(data_type));
    Ok(match data_type {
        DataType::Struct(fields) => Type::Struct(StructType::new(iceberg_fields(fields, last_id)?)),
        DataType::List(element) => Type::List(ListType::new(iceberg_field("element", element, last_id)?)),
        DataType::Map(entry, _) => {
            let DataType::Struct(entry) = entry.data_type() else { return Err(missing()) };
            let [key, value] = &entry[..] else { return Err(missing()) };
            Type::Map(MapType::new(iceberg_field("key", key, last_id)?, iceberg_field("value", value, last_id)?))
        }
        _ => Type::Primitive(iceberg_primitive(data_type).ok_or_else(missing)?),
    })
}

fn iceberg_primitive(data_type: &DataType) -> Option<PrimitiveType> {
    Some(match *data_type {
        DataType::Boolean => PrimitiveType::Boolean,
        DataType::Int8 | DataType::Int16 | DataType::Int32 | DataType::UInt8 | DataType::UInt16 => PrimitiveType::Int,
        DataType::Int64 | DataType::UInt32 => PrimitiveType::Long,
        DataType::UInt64 => PrimitiveType::Decimal { precision: 20, scale: 0 },
        DataType::Float32 => PrimitiveType::Float,
        DataType::Float64 => PrimitiveType::Double,
        DataType::Decimal128(digits, scale) => PrimitiveType::Decimal { precision: digits.into(), scale: scale.try_into().ok()? },
        DataType::Date32 => PrimitiveType::Date,
        DataType::Time32(_) | DataType::Time64(_) => PrimitiveType::Time,
        DataType::Timestamp(_, None) => PrimitiveType::Timestamp,
        DataType::Timestamp(_, Some(_)) => PrimitiveType::Timestamptz,
        DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View => PrimitiveType::String,
        DataType::Binary | DataType::LargeBinary | DataType::BinaryView => PrimitiveType::Binary,
        DataType::FixedSizeBinary(bytes) => PrimitiveType::Fixed(bytes.try_into().ok()?),
        _ => return None,
    })
}

/// The type promotions of format version 2.
pub(crate) fn can_widen(from: &DataType, to: &DataType) -> bool {
    match (from, to) {
        (DataType::Decimal128(digits, scale), DataType::Decimal128(more, same)) => digits < more && scale == same,
        other => matches!(other, (DataType::Int32, DataType::Int64) | (DataType::Float32, DataType::Float64)),
    }
}

pub(crate) fn rejected(error: iceberg::Error) -> Diagnostic {
    Diagnostic::new(Code::TableMismatch, format!("Iceberg does not allow this schema: {}", shorten(error.message())))
        .hint("change the table's declaration")
}
