//! Partition values. A partition's key is the JSON of its `partitionValues`, each in our spelling.

use arrow::array::{Array, ArrayRef, RecordBatch, StringArray, new_null_array};
use arrow::compute::{CastOptions, cast_with_options};
use arrow::datatypes::{DataType, SchemaRef};
use delta_kernel::KernelResult;
use delta_kernel::engine::arrow_conversion::scalar::extract_primitive_scalar;
use delta_kernel::partition::serialization::serialize_partition_value;
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_lake::store::without_final_dot;
use tiderace_lake::table::{Partition, Partitioner};

use super::schema::{delta_type, physical_name};
use crate::log::action::TextMap;
use crate::log::path::escape_name;

/// Folder names are cut to fit file systems and S3 keys. Readers take the values from the log.
const NAME_BYTES_MAX: usize = 200;
const FOLDER_BYTES_MAX: usize = 600;
const NULL_FOLDER: &str = "__HIVE_DEFAULT_PARTITION__";

#[derive(Debug)]
pub(crate) struct Partitioning {
    table: String,
    schema: SchemaRef,
    columns: Vec<usize>,
}

impl Partitioning {
    pub fn new(table: String, schema: SchemaRef, columns: Vec<usize>) -> Self {
        Self { table, schema, columns }
    }

    /// The physical names of the partition columns.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.columns.iter().map(|column| physical_name(self.schema.field(*column)))
    }

    /// Whether there are values for exactly the partition columns.
    pub fn fits(&self, values: &TextMap) -> bool {
        values.len() == self.columns.len() && self.names().all(|name| values.contains_key(name))
    }

    /// The key of any writer's values. An invalid value is kept, and reported when its file is read.
    pub fn key(&self, mut values: TextMap) -> String {
        for field in self.columns.iter().map(|column| self.schema.field(*column)) {
            let text = values.entry(physical_name(field).to_owned()).or_default();
            if let Some(Ok(ours)) = parse(text.as_deref(), field.data_type()).map(|value| format(&value, 0)) {
                *text = ours;
            }
        }
        serde_json::json!(values).to_string()
    }

    /// Each partition column's index and value, or why there is none.
    pub fn constants(&self, values: &TextMap) -> Result<Vec<(usize, ArrayRef)>, String> {
        let constant = |column: &usize| {
            let field = self.schema.field(*column);
            let value = parse(values.get(physical_name(field)).and_then(Option::as_deref), field.data_type());
            Ok((*column, value.ok_or_else(|| format!("cannot parse the partition value of column `{}`", field.name()))?))
        };
        self.columns.iter().map(constant).collect()
    }

    fn lossless_text(&self, column: &str, values: &dyn Array, row: usize) -> Result<Option<String>> {
        let (problem, hint) = match format(values, row) {
            Ok(None) if values.is_valid(row) => (
                "an empty string, which readers would take for NULL",
                format!("insert NULLIF(`{column}`, '') or a placeholder instead"),
            ),
            Ok(text) => return Ok(text),
            Err(_) => ("a date that is out of range", "replace such values in the query".to_owned()),
        };

        Err(Diagnostic::new(Code::TableUnsupported, format!("{}: partition column `{column}` cannot hold {problem}", self.table))
            .hint(hint))
    }
}

impl Partitioner for Partitioning {
    fn values(&self, rows: &RecordBatch) -> Result<Vec<ArrayRef>> {
        Ok(self.columns.iter().map(|column| rows.column(*column).clone()).collect())
    }

    fn partition(&self, values: &[ArrayRef], row: usize) -> Result<Partition> {
        let mut texts = TextMap::new();
        let mut folders = Vec::new();
        for (column, value) in self.columns.iter().zip(values) {
            let field = self.schema.field(*column);
            let name = physical_name(field);
            let text = self.lossless_text(field.name(), value, row)?;
            let bytes_max = NAME_BYTES_MAX.min(FOLDER_BYTES_MAX / values.len());
            folders.push(folder_name(name, text.as_deref().unwrap_or(NULL_FOLDER), bytes_max));
            texts.insert(name.to_owned(), text);
        }

        Ok(Partition { key: serde_json::json!(texts).to_string(), folder: folders.join("/") })
    }
}

pub(crate) fn values_of(key: &str) -> Result<TextMap> {
    serde_json::from_str(key).map_err(Diagnostic::internal)
}

fn folder_name(column: &str, value: &str, bytes_max: usize) -> String {
    // Escaping makes up to three bytes of one.
    let part = |text: &str| escape_name(&text[..text.floor_char_boundary(bytes_max / 6)]);
    let whole = format!("{}={}", escape_name(column), escape_name(value));
    let name = if whole.len() <= bytes_max { whole } else { format!("{}={}", part(column), part(value)) };
    without_final_dot(name)
}

fn format(values: &dyn Array, row: usize) -> KernelResult<Option<String>> {
    serialize_partition_value(&extract_primitive_scalar(values, row)?)
}

fn parse(text: Option<&str>, data_type: &DataType) -> Option<ArrayRef> {
    let Some(text) = text.filter(|text| !text.is_empty() && !data_type.is_null()) else {
        return Some(new_null_array(data_type, 1));
    };

    match delta_type(data_type).ok()?.as_primitive_opt()?.parse_scalar(text) {
        Ok(value) => value.to_array(1).ok(),
        // A value from before the column was widened.
        _ => {
            cast_with_options(&StringArray::from(vec![text]), data_type, &CastOptions { safe: false, ..Default::default() }).ok()
        }
    }
}
