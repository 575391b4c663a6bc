//! Late rows of both sides of a join as one stream, for `LATE DATA TO`.

use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch, StringViewArray, TimestampMicrosecondArray, new_null_array};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};

use super::assemble;
use crate::batch::DeltaBatch;
use crate::error::Result;
use crate::{OpCx, Output, PORT_LATE};

/// The columns of late rows: `join_side`, `watermark`, then those of both sides. The sides share a column with the same name and
/// type; any other duplicate name gets a numeric suffix.
#[derive(Clone, Debug, PartialEq)]
pub struct LateRows {
    schema: SchemaRef,
    /// For each side, where each of its columns goes.
    column_indexes: [Vec<usize>; 2],
}

impl LateRows {
    const OWN_COLUMNS: usize = 2;

    /// For sides with these own columns, and a watermark of the type `time`.
    #[must_use]
    pub fn new(sides: [&Schema; 2], time: &DataType) -> Self {
        let mut fields = vec![Field::new("join_side", DataType::Utf8View, false), Field::new("watermark", time.clone(), false)];
        let column_indexes = sides.map(|side| {
            let mut column_indexes = Vec::new();
            for field in side.fields() {
                let is_same = |at: usize| fields[at].name() == field.name() && fields[at].data_type() == field.data_type();
                let shared = (Self::OWN_COLUMNS..fields.len()).find(|at| is_same(*at) && !column_indexes.contains(at));
                column_indexes.push(shared.unwrap_or(fields.len()));

                if shared.is_none() {
                    let mut name = field.name().clone();
                    let mut number = 0;
                    while fields.iter().any(|other| *other.name() == name) {
                        number += 1;
                        name = format!("{}_{number}", field.name());
                    }
                    fields.push(field.as_ref().clone().with_name(name).with_nullable(true));
                }
            }

            column_indexes
        });
        Self { schema: Arc::new(Schema::new(fields)), column_indexes }
    }

    /// The columns.
    #[must_use]
    pub fn schema(&self) -> &SchemaRef {
        &self.schema
    }
}

/// Counts late rows of a side, and emits them if requested.
pub(super) fn report(
    wanted: Option<&LateRows>,
    side: usize,
    rows: &RecordBatch,
    cx: &mut OpCx<'_>,
    out: &mut Output,
) -> Result<()> {
    let count = rows.num_rows();
    cx.rows.late += count as u64;
    let Some(LateRows { schema, column_indexes }) = wanted else { return Ok(()) };

    let mut columns: Vec<ArrayRef> = schema.fields().iter().map(|field| new_null_array(field.data_type(), count)).collect();
    columns[0] = Arc::new(StringViewArray::from_iter_values(std::iter::repeat_n(["left", "right"][side], count)));
    columns[1] = Arc::new(
        TimestampMicrosecondArray::from_value(cx.watermark.0, count).with_data_type(schema.field(1).data_type().clone()),
    );

    for (column_index, column) in column_indexes[side].iter().zip(rows.columns()) {
        columns[*column_index] = column.clone();
    }
    out.emit(PORT_LATE, DeltaBatch::append(assemble(schema, columns, count)?));
    Ok(())
}
