//! How a source that has lost its position delivers all its current rows again, so that the job can find what has changed.

use std::sync::Arc;

use arrow::array::{ArrayData, ArrayRef, AsArray, Int8Array, RecordBatch, make_array};
use arrow::datatypes::{DataType, Field, Int8Type, SchemaRef};

use crate::error::{Diagnostic, Result};

/// The metadata key of a source's last column, which has each row's [`ReloadStep`] as an `Int8`.
pub const RELOAD_STEP: &str = "tiderace.reload_step";

/// What a row of a source that [reloads](crate::connect::SourceCapabilities::reloads) stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReloadStep {
    /// An insert or a delete, outside a reload.
    Change = 0,
    /// A marker: a reload begins, and replaces an unfinished one. A reader that resumes within a reload must begin it again.
    Begin = 1,
    /// One of the current rows.
    Row = 2,
    /// A marker: all current rows were delivered.
    End = 3,
}

impl ReloadStep {
    /// The step of the first row, and how many consecutive rows have it. `None` without rows.
    #[must_use]
    pub fn leading(rows: &RecordBatch) -> Option<(Self, usize)> {
        let steps = rows.columns().last()?.as_primitive_opt::<Int8Type>()?.values();
        let first = *steps.first()?;
        let step = [Self::Change, Self::Begin, Self::Row, Self::End].into_iter().find(|step| *step as i8 == first)?;
        Some((step, steps.iter().take_while(|step| **step == first).count()))
    }

    /// The last column for this many rows.
    #[must_use]
    pub fn column(self, rows: usize) -> ArrayRef {
        Arc::new(Int8Array::from_value(self as i8, rows))
    }

    /// A batch of one row with this step, whose other values have no meaning.
    pub fn marker(self, schema: &SchemaRef) -> Result<RecordBatch> {
        let (_, fields) = schema.fields().split_last().ok_or_else(|| Diagnostic::internal("a marker needs a column"))?;
        let mut columns = fields.iter().map(|field| placeholder(field).map(make_array)).collect::<Result<Vec<_>>>()?;
        columns.push(self.column(1));
        RecordBatch::try_new(schema.clone(), columns).map_err(Diagnostic::internal)
    }
}

/// One value that `field` allows.
fn placeholder(field: &Field) -> Result<ArrayData> {
    let null = ArrayData::new_null(field.data_type(), 1);
    if field.is_nullable() {
        return Ok(null);
    }

    let mut value = null.into_builder().nulls(None);
    if let DataType::Struct(fields) = field.data_type() {
        value = value.child_data(fields.iter().map(|field| placeholder(field)).collect::<Result<_>>()?);
    }
    value.build().map_err(Diagnostic::internal)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use arrow::datatypes::Schema;

    use super::*;

    #[test]
    fn a_marker_fits_columns_that_cannot_be_null() {
        let text = Field::new("text", DataType::Utf8View, false);
        let fields = vec![
            Field::new_struct("row", vec![text.clone()], false),
            Field::new_list("list", text.clone(), false),
            Field::new_map("map", "entries", text.clone(), text.clone(), false, false),
            text,
            Field::new("step", DataType::Int8, false),
        ];
        let marker = ReloadStep::End.marker(&Arc::new(Schema::new(fields))).unwrap();
        assert_eq!(ReloadStep::leading(&marker), Some((ReloadStep::End, 1)));
    }
}
