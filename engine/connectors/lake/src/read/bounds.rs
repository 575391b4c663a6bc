//! What statistics say about a column of a file or a row group.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, BooleanArray, Date32Array, Decimal128Array, Int64Array, StringArray};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Field};
use parquet::arrow::arrow_reader::ArrowReaderMetadata;
use parquet::arrow::arrow_reader::statistics::StatisticsConverter;
use parquet::basic::Type as PhysicalType;

use super::conform::{conform, field_id, physical_name};
use crate::table::{DataFile, Snapshot, Value};

/// The default says nothing.
#[derive(Default)]
pub struct Bounds {
    /// One row in the table's type, which may be NULL for "unknown". It need not occur.
    pub min: Option<ArrayRef>,
    pub max: Option<ArrayRef>,
    pub has_no_nulls: bool,
    pub has_only_nulls: bool,
}

impl Bounds {
    /// From the table's metadata alone. `column` is an index in the snapshot's schema.
    pub fn of_file(snapshot: &dyn Snapshot, file: &DataFile, column: usize) -> Option<Self> {
        let layout = snapshot.layout();
        if layout.unstored_columns.contains(&column) {
            // An error comes again when the file is read.
            return snapshot
                .constants(file)
                .ok()?
                .iter()
                .find(|(at, _)| *at == column)
                .map(|(_, value)| Self::of_constant(value));
        }

        let field = layout.schema.field(column);
        let id = field_id(field);
        let name = physical_name(field);
        let stats =
            file.stats.iter().find(|stats| if stats.field_id.is_some() { stats.field_id == id } else { stats.name == name })?;
        let [min, max] = [&stats.min, &stats.max].map(|value| as_array(value.as_ref()?, field.data_type()));

        Some(Self {
            min,
            max,
            has_no_nulls: stats.nulls == Some(0),
            has_only_nulls: stats.nulls.is_some() && stats.nulls == file.rows,
        })
    }

    pub(super) fn of_constant(value: &ArrayRef) -> Self {
        Self {
            min: Some(value.clone()),
            max: Some(value.clone()),
            has_no_nulls: value.is_valid(0),
            has_only_nulls: value.is_null(0),
        }
    }

    /// `root` is the index of the table's `field` in the file.
    pub(super) fn of_row_group(file: &ArrowReaderMetadata, group: usize, root: usize, field: &Field) -> Option<Self> {
        let stored = file.schema().field(root);
        let converter = StatisticsConverter::try_new(stored.name(), file.schema(), file.parquet_schema()).ok()?;
        let group = file.metadata().row_group(group);
        let stats = group.column(converter.parquet_column_index()?).statistics()?;
        let is_ordered = match stats.physical_type() {
            PhysicalType::INT96 => false,
            PhysicalType::INT32 | PhysicalType::INT64 if !stored.data_type().is_unsigned_integer() => true,
            // Old writers compared everything as signed.
            _ => !stats.is_min_max_deprecated(),
        };

        let [min, max] = [converter.row_group_mins([group]), converter.row_group_maxes([group])]
            .map(|value| conform(&value.ok().filter(|_| is_ordered)?, field).ok());
        let nulls = stats.null_count_opt();
        Some(Self { min, max, has_no_nulls: nulls == Some(0), has_only_nulls: nulls == Some(group.num_rows() as u64) })
    }
}

fn as_array(value: &Value, kind: &DataType) -> Option<ArrayRef> {
    Some(match (value, kind) {
        (Value::Bool(value), DataType::Boolean) => Arc::new(BooleanArray::from(vec![*value])),
        (Value::Int(day), DataType::Date32) => Arc::new(Date32Array::from(vec![i32::try_from(*day).ok()?])),
        (Value::Int(value), _) if kind.is_integer() || kind.is_temporal() => cast(&Int64Array::from(vec![*value]), kind).ok()?,
        (Value::Decimal(value), DataType::Decimal128(..)) => {
            Arc::new(Decimal128Array::from(vec![*value]).with_data_type(kind.clone()))
        }
        (Value::Text(value), DataType::Utf8) => Arc::new(StringArray::from(vec![value.as_str()])),
        _ => return None,
    })
}
