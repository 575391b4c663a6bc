//! Assembles a source's rows from decoded columns, metadata and the partition values in a file's path.

use std::sync::Arc;

use arrow::array::{
    ArrayRef, Int64Array, RecordBatch, RecordBatchOptions, StringArray, TimestampMicrosecondArray, new_null_array,
};
use arrow::datatypes::DataType;

use super::Shared;
use crate::builtin::filesystem::listing::FileInfo;
use crate::builtin::filesystem::{SPEC, partition};
use crate::error::record::with_values;
use crate::error::{Code, Diagnostic, Result};
use crate::format::{envelope, formats};

/// Where a column of the source comes from.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum ColumnOrigin {
    /// This column of the decoded batch.
    Data(usize),
    /// This one of the fields of an envelope, which follow the data in the decoded batch.
    Envelope(usize),
    /// The part `name=value` of the file's path.
    Partition(String),
    /// `file.path`
    Path,
    /// `file.name`
    Name,
    /// `file.size`
    Size,
    /// `file.modification-time`
    ModificationTime,
    /// `file.line`
    Line,
    /// The raw record, in a format that doesn't provide it.
    Nothing,
}

pub(super) fn metadata_origin(key: &str, data_type: &DataType) -> std::result::Result<ColumnOrigin, String> {
    let is_text = matches!(data_type, DataType::Utf8 | DataType::Utf8View | DataType::LargeUtf8);
    let (origin, fits, expected) = match key {
        "file.path" => (ColumnOrigin::Path, is_text, "STRING"),
        "file.name" => (ColumnOrigin::Name, is_text, "STRING"),
        "file.size" => (ColumnOrigin::Size, *data_type == DataType::Int64, "BIGINT"),
        "file.line" => (ColumnOrigin::Line, *data_type == DataType::Int64, "BIGINT"),
        "file.modification-time" => {
            (ColumnOrigin::ModificationTime, matches!(data_type, DataType::Timestamp(_, Some(_))), "TIMESTAMP_LTZ(3)")
        }
        _ => {
            let offering = formats().iter().filter(|format| envelope::keys_of(format.name).contains(&key));
            let offering = Vec::from_iter(offering.map(|format| format!("'{}'", format.name)));
            if !offering.is_empty() {
                return Err(format!("metadata '{key}' requires 'format' = {}", offering.join(" or ")));
            }
            let keys: Vec<_> = SPEC.metadata.iter().map(|(key, _)| *key).collect();
            return Err(format!("unknown metadata '{key}'; available keys: {}", keys.join(", ")));
        }
    };
    if fits { Ok(origin) } else { Err(format!("metadata '{key}' requires a column of type {expected}")) }
}

impl Shared {
    /// Puts decoded columns and those that are the same for a whole file in the order of the schema.
    pub(super) fn assemble(&self, data: &RecordBatch, lines: &[i64], file: &FileInfo) -> Result<RecordBatch> {
        let rows = data.num_rows();
        let columns = self.schema.fields().iter().zip(&self.origins).map(|(field, origin)| -> Result<ArrayRef> {
            let text = |value: &str| -> ArrayRef { Arc::new(StringArray::from_iter_values(std::iter::repeat_n(value, rows))) };
            let built: ArrayRef = match origin {
                ColumnOrigin::Data(index) => {
                    let column = data.column(*index);
                    if rows > 0 && column.null_count() == rows {
                        self.check_path(field.name(), file)?;
                    }
                    return Ok(Arc::clone(column));
                }
                ColumnOrigin::Envelope(index) => return Ok(Arc::clone(data.column(self.data.fields().len() + index))),
                ColumnOrigin::Path => text(&file.path.display().to_string()),
                ColumnOrigin::Name => text(&file.path.file_name().unwrap_or_default().to_string_lossy()),
                ColumnOrigin::Size => Arc::new(Int64Array::from(vec![file.size as i64; rows])),
                ColumnOrigin::Line => Arc::new(Int64Array::from(lines.to_vec())),
                ColumnOrigin::Nothing => return Ok(new_null_array(field.data_type(), rows)),
                ColumnOrigin::ModificationTime => {
                    Arc::new(TimestampMicrosecondArray::from(vec![file.modified_us; rows]).with_timezone("UTC"))
                }
                ColumnOrigin::Partition(name) => return self.partition_column(field, name, file, rows),
            };

            arrow::compute::cast(&built, field.data_type())
                .map_err(|e| Diagnostic::internal(format!("metadata column '{}': {e}", field.name())))
        });

        let columns = columns.collect::<Result<Vec<_>>>()?;
        RecordBatch::try_new_with_options(
            Arc::clone(&self.schema),
            columns,
            &RecordBatchOptions::new().with_row_count(Some(rows)),
        )
        .map_err(|e| Diagnostic::internal(format!("table '{}': {e}", self.table)))
    }

    /// Refuses NULL for a column whose value is in the file's path, as pandas and Spark write it.
    fn check_path(&self, name: &str, file: &FileInfo) -> Result<()> {
        let is_default = |value: &str| value == partition::DEFAULT_NAME || value == self.default_name;
        if in_path(file, name).is_none_or(is_default) {
            return Ok(());
        }
        let message = format!("file '{}' has no value for column '{name}', which appears in its path", file.path.display());
        Err(Diagnostic::new(Code::MissingField, message).hint(format!("add PARTITIONED BY ({name}) after the table's columns")))
    }

    /// The constant column of a partition's value, which comes from the file's path.
    fn partition_column(&self, field: &arrow::datatypes::FieldRef, name: &str, file: &FileInfo, rows: usize) -> Result<ArrayRef> {
        let path = file.path.display();
        let Some(value) = in_path(file, name) else {
            return Err(Diagnostic::new(Code::MissingField, format!("file '{path}' is not in a folder '{name}=…'"))
                .hint("the table is PARTITIONED BY that column, so its value must appear in the path"));
        };

        let mut column = crate::format::columns::Column::new(field)?;
        let value = partition::unescape(value);
        for _ in 0..rows {
            if value == self.default_name && field.is_nullable() {
                column.append_null();
            } else {
                let rules = crate::format::columns::TextRules { timestamps: None, raw_bytes: true };
                column
                    .append_text(&value, rules)
                    .map_err(|flaw| Diagnostic::new(flaw.code, format!("path '{path}': {}", with_values(&flaw.message))))?;
            }
        }

        column.finish().map_err(|e| Diagnostic::internal(format!("partition column '{name}': {e}")))
    }
}

/// The value of a `name=value` folder in the file's path.
fn in_path<'a>(file: &'a FileInfo, name: &str) -> Option<&'a str> {
    file.path.parent()?.iter().find_map(|part| {
        let (key, value) = part.to_str()?.split_once('=')?;
        (key.eq_ignore_ascii_case(name) || partition::unescape(key).eq_ignore_ascii_case(name)).then_some(value)
    })
}
