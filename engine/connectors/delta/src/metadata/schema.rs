//! Converts between Delta's types and Arrow's.

use std::collections::HashMap;
use std::sync::Arc;

use arrow::datatypes::{DataType, Field, Schema};
use delta_kernel::engine::arrow_conversion::{TryFromArrow as _, TryFromKernel as _};
use delta_kernel::schema::{ArrayType, DataType as DeltaType, MapType, MetadataValue, PrimitiveType, StructField, StructType};
use delta_kernel::table_configuration::TableConfiguration;
use delta_kernel::table_features::ColumnMappingMode;
use tiderace_base::types::data_type_name;
use tiderace_lake::table::{FIELD_ID, LENGTH_MAX, PHYSICAL_NAME};

/// Field metadata: Spark's type, if it has a CHAR or a VARCHAR.
pub(super) const SIZED_TYPE: &str = "__CHAR_VARCHAR_TYPE_STRING";

/// The table's columns. One that cannot be read has the type `Null`.
pub(super) fn to_arrow(config: &TableConfiguration) -> Schema {
    let schema = config.logical_schema();
    let mode = config.column_mapping_mode();

    // If mapping by name was enabled later, older files may have field IDs that mean something else.
    let was_always_mapped = schema.fields().all(|field| field.physical_name(mode).starts_with("col-"));
    let mapping = Mapping { mode, has_ids: mode == ColumnMappingMode::Id || was_always_mapped };
    let column = |field: &StructField| {
        // Writers disagree on how binary partition values are encoded.
        let is_ambiguous = field.data_type == DeltaType::BINARY && config.logical_partition_columns().contains(&field.name);
        let readable = mapping.field(field).filter(|_| !is_ambiguous);
        let mut column =
            readable.unwrap_or_else(|| Field::new(&field.name, DataType::Null, true).with_metadata(mapping.metadata(field)));
        column.metadata_mut().extend(varchar_length(field).map(|length| (LENGTH_MAX.to_owned(), length.to_string())));
        column
    };
    Schema::new(schema.fields().map(column).collect::<Vec<_>>())
}

pub(super) fn varchar_length(field: &StructField) -> Option<usize> {
    let MetadataValue::String(name) = field.metadata.get(SIZED_TYPE)? else { return None };
    name.strip_prefix("varchar(")?.strip_suffix(')')?.parse().ok()
}

/// How fields are identified in data files.
struct Mapping {
    mode: ColumnMappingMode,
    has_ids: bool,
}

impl Mapping {
    fn field(&self, field: &StructField) -> Option<Field> {
        Some(Field::new(&field.name, self.data_type(&field.data_type)?, field.nullable).with_metadata(self.metadata(field)))
    }

    fn metadata(&self, field: &StructField) -> HashMap<String, String> {
        if self.mode == ColumnMappingMode::None {
            return HashMap::new();
        }
        let id = field.column_mapping_id().filter(|_| self.has_ids).map(|id| (FIELD_ID.to_owned(), id.to_string()));
        [(PHYSICAL_NAME.to_owned(), field.physical_name(self.mode).to_owned())].into_iter().chain(id).collect()
    }

    fn data_type(&self, data_type: &DeltaType) -> Option<DataType> {
        use PrimitiveType::{IntervalDayTime, IntervalYearMonth, Void};

        let child = |name: &str, data_type, nullable| Some(Arc::new(Field::new(name, self.data_type(data_type)?, nullable)));
        Some(match data_type {
            DeltaType::Variant(_) | DeltaType::Primitive(Void | IntervalDayTime | IntervalYearMonth) => return None,
            DeltaType::Primitive(_) => DataType::try_from_kernel(data_type).ok()?,
            DeltaType::Array(array) => DataType::List(child("element", &array.element_type, array.contains_null)?),
            DeltaType::Struct(row) => DataType::Struct(row.fields().map(|field| self.field(field)).collect::<Option<_>>()?),
            DeltaType::Map(map) => {
                let entry = [child("key", &map.key_type, false)?, child("value", &map.value_type, map.value_contains_null)?];
                DataType::Map(Arc::new(Field::new_struct("key_value", entry, false)), false)
            }
        })
    }
}

/// The type that a column of this SQL type has in a table.
pub(crate) fn stored_type(declared: &DataType) -> Result<DataType, String> {
    let mapping = Mapping { mode: ColumnMappingMode::None, has_ids: false };
    mapping.data_type(&delta_type(declared)?).ok_or_else(|| no_such_type(declared))
}

pub(crate) fn delta_field(field: &Field) -> Result<StructField, String> {
    Ok(StructField::new(field.name(), delta_type(field.data_type())?, field.is_nullable()))
}

/// The kernel's conversion would narrow unsigned integers, and copy field metadata into the table.
pub(crate) fn delta_type(data_type: &DataType) -> Result<DeltaType, String> {
    Ok(match data_type {
        DataType::UInt8 => DeltaType::SHORT,
        DataType::UInt16 => DeltaType::INTEGER,
        DataType::UInt32 => DeltaType::LONG,
        DataType::UInt64 => delta_type(&DataType::Decimal128(20, 0))?,
        DataType::Timestamp(_, Some(_)) => DeltaType::TIMESTAMP,
        DataType::Timestamp(_, None) => DeltaType::TIMESTAMP_NTZ,
        DataType::List(element) => ArrayType::new(delta_type(element.data_type())?, element.is_nullable()).into(),
        DataType::Struct(fields) => {
            let fields = fields.iter().map(|field| delta_field(field)).collect::<Result<Vec<_>, _>>()?;
            StructType::try_new(fields).map_err(|error| error.to_string())?.into()
        }
        DataType::Map(entry, _) => {
            let DataType::Struct(entry) = entry.data_type() else { return Err(no_such_type(data_type)) };
            let [key, value] = &entry[..] else { return Err(no_such_type(data_type)) };
            MapType::new(delta_type(key.data_type())?, delta_type(value.data_type())?, value.is_nullable()).into()
        }
        _ => DeltaType::try_from_arrow(data_type).map_err(|_| no_such_type(data_type))?,
    })
}

fn no_such_type(data_type: &DataType) -> String {
    format!("Delta Lake has no type for {}", data_type_name(data_type))
}

/// The changes of the feature `typeWidening` that keep statistics and partition values valid.
pub(crate) fn is_widening(from: &DataType, to: &DataType) -> bool {
    use DataType::{Decimal128, Int8, Int16, Int32, Int64};
    match (from, to) {
        (Int8, Int16 | Int32 | Int64) | (Int16, Int32 | Int64) | (Int32, Int64) => true,
        (Decimal128(digits, scale), Decimal128(new_digits, new_scale)) => digits < new_digits && scale == new_scale,
        _ => false,
    }
}

/// A column's name in data files, statistics and partition values.
pub(super) fn physical_name(field: &Field) -> &str {
    field.metadata().get(PHYSICAL_NAME).unwrap_or(field.name())
}

/// The types of all columns, and all types inside them.
pub(super) fn all_types(schema: &StructType) -> Vec<&DeltaType> {
    let mut found = Vec::new();
    let mut pending = Vec::from_iter(schema.fields().map(StructField::data_type));
    while let Some(data_type) = pending.pop() {
        found.push(data_type);
        match data_type {
            DeltaType::Array(array) => pending.push(&array.element_type),
            DeltaType::Map(map) => pending.extend([&map.key_type, &map.value_type]),
            DeltaType::Struct(row) => pending.extend(row.fields().map(StructField::data_type)),
            DeltaType::Primitive(_) | DeltaType::Variant(_) => {}
        }
    }

    found
}

/// The fields at any depth.
pub(crate) fn all_fields(schema: &StructType) -> impl Iterator<Item = &StructField> {
    let rows =
        all_types(schema).into_iter().filter_map(|inner| if let DeltaType::Struct(row) = inner { Some(&**row) } else { None });
    [schema].into_iter().chain(rows).flat_map(StructType::fields)
}
