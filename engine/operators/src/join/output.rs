//! Builds the result's columns from those of both sides.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, BooleanArray, RecordBatch, RecordBatchOptions, UInt32Array, new_null_array};
use arrow::compute::{cast, take};
use arrow::datatypes::SchemaRef;

use super::plan::{Alone, JoinColumn, JoinPlan};
use crate::batch::{DeltaBatch, Weights};
use crate::error::{Diagnostic, Result};
use crate::{Output, PORT_MAIN};

/// Columns, and which of their rows are wanted.
pub(super) type SelectedRows<'a> = (&'a [ArrayRef], &'a UInt32Array);

/// The inputs from which result rows are built.
pub(super) struct Parts<'a> {
    pub keys: SelectedRows<'a>,
    pub values: [Option<SelectedRows<'a>>; 2],
    pub marks: &'a [bool],
}

impl Parts<'_> {
    pub(super) fn columns(&self, wanted: &[JoinColumn], schema: &SchemaRef) -> Result<Vec<ArrayRef>> {
        let mut columns: Vec<ArrayRef> = Vec::with_capacity(schema.fields().len());
        for (column, field) in wanted.iter().zip(schema.fields()) {
            let (from, at) = match *column {
                JoinColumn::Key(side, at) => (self.values[side].and(Some(self.keys)), at),
                JoinColumn::Value(side, at) => (self.values[side], at),
                JoinColumn::Mark => {
                    columns.push(Arc::new(BooleanArray::from(self.marks.to_vec())));
                    continue;
                }
            };

            let kind = field.data_type();
            let array = match from {
                Some((arrays, rows)) if is_whole(rows, arrays[at].len()) => arrays[at].clone(),
                Some((arrays, rows)) => take(&arrays[at], rows, None).map_err(Diagnostic::internal)?,
                None => new_null_array(kind, self.keys.1.len()),
            };

            // The sides may hold equal keys in different string layouts.
            columns.push(if array.data_type() == kind { array } else { cast(&array, kind).map_err(Diagnostic::internal)? });
        }

        Ok(columns)
    }

    pub(super) fn emit(&self, plan: &JoinPlan, weights: Vec<i64>, out: &mut Output) -> Result<()> {
        if !weights.is_empty() {
            let columns = self.columns(&plan.columns, &plan.output)?;
            out.emit(PORT_MAIN, batch(&plan.output, columns, Weights::from_vec(weights))?);
        }
        Ok(())
    }
}

/// Whether `rows` selects each of `count` rows in its place, as when each has one partner.
fn is_whole(rows: &UInt32Array, count: usize) -> bool {
    rows.len() == count && rows.values().iter().zip(0..).all(|(row, place)| *row == place)
}

pub(super) fn batch(schema: &SchemaRef, columns: Vec<ArrayRef>, weights: Weights) -> Result<DeltaBatch> {
    let options = RecordBatchOptions::new().with_row_count(Some(weights.len()));
    Ok(DeltaBatch::new(
        RecordBatch::try_new_with_options(schema.clone(), columns, &options).map_err(Diagnostic::internal)?,
        weights,
    ))
}

/// Rows of one side that are emitted without a partner.
pub(super) struct UnpairedRows {
    side: usize,
    alone: Alone,
    key_rows: Vec<u32>,
    value_rows: Vec<u32>,
    weights: Vec<i64>,
    marks: Vec<bool>,
}

impl UnpairedRows {
    pub(super) fn new(side: usize, alone: Alone) -> Self {
        Self { side, alone, key_rows: Vec::new(), value_rows: Vec::new(), weights: Vec::new(), marks: Vec::new() }
    }

    /// Adds a row, if the join emits it in this match state.
    #[inline]
    pub(super) fn push(&mut self, key_row: u32, value_row: u32, weight: i64, is_matched: bool) {
        if self.alone.shows(is_matched) {
            self.key_rows.push(key_row);
            self.value_rows.push(value_row);
            self.weights.push(weight);
            self.marks.push(is_matched);
        }
    }

    pub(super) fn emit(self, plan: &JoinPlan, keys: &[ArrayRef], values: &[ArrayRef], out: &mut Output) -> Result<()> {
        if self.weights.is_empty() {
            return Ok(());
        }
        let key_rows = UInt32Array::from(self.key_rows);
        let value_rows = UInt32Array::from(self.value_rows);
        let mut parts = Parts { keys: (keys, &key_rows), values: [None; 2], marks: &self.marks };
        parts.values[self.side] = Some((values, &value_rows));
        parts.emit(plan, self.weights, out)
    }
}
