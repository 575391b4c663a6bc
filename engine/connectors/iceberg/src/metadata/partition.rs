//! Assigns rows to partitions.

use arrow::array::{ArrayRef, AsArray as _, RecordBatch};
use arrow::compute::{is_null, nullif};
use arrow::temporal_conversions::timestamp_s_to_datetime;
use arrow::util::display::array_value_to_string;
use iceberg::spec::{PartitionField, PartitionSpec, PartitionSpecRef, Schema, SchemaRef, StructType, Transform, Type};
use serde::{Deserialize, Serialize};
use tiderace_base::error::{Diagnostic, Result};
use tiderace_lake::store::without_final_dot;
use tiderace_lake::table::{Partition, Partitioner, Value};

use super::{transform, value};
use crate::error::corrupt;

/// The longest name or value in a folder's name.
const LABEL_CHARS_MAX: usize = 40;

/// A file's partition. It stays the same when a column is widened.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Tuple {
    pub spec: i32,
    pub values: Vec<Option<Value>>,
}

impl Tuple {
    /// Prepared commits store this form.
    pub fn key(&self) -> Result<String> {
        serde_json::to_string(self).map_err(Diagnostic::internal)
    }

    pub fn from_key(key: &str) -> Result<Self> {
        serde_json::from_str(key).map_err(Diagnostic::internal)
    }

    /// The value of a column in all rows, if the spec partitions by the column itself.
    pub fn identity(&self, spec: &PartitionSpec, column_id: i32) -> Option<&Option<Value>> {
        self.values.get(spec.fields().iter().position(|it| it.source_id == column_id && it.transform == Transform::Identity)?)
    }
}

#[derive(Debug)]
pub(super) struct SpecPartitioner {
    pub spec: PartitionSpecRef,
    pub schema: SchemaRef,
}

impl Partitioner for SpecPartitioner {
    fn values(&self, rows: &RecordBatch) -> Result<Vec<ArrayRef>> {
        let values = |field: &PartitionField| {
            let source = find(self.schema.as_struct(), rows.columns(), field.source_id)
                .ok_or_else(|| corrupt(format!("the partition field `{}` has no column", field.name)))?;
            transform::apply(field.transform, &source).map_err(Diagnostic::internal)
        };
        self.spec.fields().iter().map(values).collect()
    }

    fn partition(&self, values: &[ArrayRef], row: usize) -> Result<Partition> {
        let mut tuple = Tuple { spec: self.spec.spec_id(), values: Vec::new() };
        let mut folders = Vec::new();
        for (field, column) in self.spec.fields().iter().zip(values) {
            let value = value::from_array(&column.slice(row, 1)).map_err(Diagnostic::internal)?;
            let shown = match (field.transform, &value) {
                (_, None) => Some("null".to_owned()),
                (Transform::Year, Some(Value::Int(year))) => Some((1970 + year).to_string()),
                (Transform::Month, Some(Value::Int(month))) => {
                    Some(format!("{}-{:02}", 1970 + month.div_euclid(12), month.rem_euclid(12) + 1))
                }
                (Transform::Hour, Some(Value::Int(hour))) => {
                    timestamp_s_to_datetime(hour * 3600).map(|it| it.format("%F-%H").to_string())
                }
                _ => array_value_to_string(column, row).ok(),
            };
            folders.push(without_final_dot(format!("{}={}", label(&field.name), label(&shown.unwrap_or_default()))));
            tuple.values.push(value);
        }

        Ok(Partition { key: tuple.key()?, folder: folders.join("/") })
    }
}

/// The partition fields as in SQL.
pub(crate) fn describe(spec: &PartitionSpec, schema: &Schema) -> Vec<String> {
    let describe = |field: &PartitionField| {
        let column = schema.name_by_field_id(field.source_id).unwrap_or(&field.name);
        Some(match field.transform {
            Transform::Void => return None,
            Transform::Identity => column.to_owned(),
            Transform::Bucket(count) => format!("bucket({count}, {column})"),
            Transform::Truncate(width) => format!("truncate({width}, {column})"),
            other => format!("{other}({column})"),
        })
    };
    spec.fields().iter().filter_map(describe).collect()
}

/// A field at any depth, which is NULL where a row around it is.
fn find(row: &StructType, columns: &[ArrayRef], id: i32) -> Option<ArrayRef> {
    row.fields().iter().zip(columns).find_map(|(field, column)| match &*field.field_type {
        Type::Struct(inner) => nullif(&find(inner, column.as_struct_opt()?.columns(), id)?, &is_null(column).ok()?).ok(),
        _ => (field.id == id).then(|| column.clone()),
    })
}

/// Only people read folder names, so they do without escapes, on which engines disagree.
fn label(text: &str) -> String {
    text.chars().take(LABEL_CHARS_MAX).map(|c| if c.is_ascii_alphanumeric() || "-.".contains(c) { c } else { '_' }).collect()
}
