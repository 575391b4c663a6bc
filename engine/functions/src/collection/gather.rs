//! Builds arrays and maps from the positions of their elements, so that no code depends on the elements' type.

use std::ops::Range;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, ListArray, UInt64Array};
use arrow::buffer::{NullBuffer, OffsetBuffer};
use arrow::compute::take;
use arrow::datatypes::DataType;
use datafusion::common::{Result, internal_err};

use crate::call::Call;

/// The positions of a row's elements.
pub(crate) fn elements(offsets: &[i32], row: usize) -> Range<usize> {
    offsets[row] as usize..offsets[row + 1] as usize
}

/// For each row, positions in a column of elements.
#[derive(Default)]
pub(crate) struct Gathered {
    pub positions: Vec<usize>,
    rows: Vec<(Range<usize>, bool)>,
}

impl Gathered {
    /// The positions that were pushed since the last row ended.
    pub(crate) fn current(&mut self) -> &mut [usize] {
        &mut self.positions[self.rows.last().map_or(0, |(range, _)| range.end)..]
    }

    pub(crate) fn end_row(&mut self, is_valid: bool) {
        let count = self.current().len();
        let end = self.positions.len();
        self.rows.push((end - count..end, is_valid));
    }

    /// Each row's positions, and whether it is not NULL.
    pub(crate) fn rows(&self) -> impl Iterator<Item = (&[usize], bool)> {
        self.rows.iter().map(|(range, is_valid)| (&self.positions[range.clone()], *is_valid))
    }

    pub(crate) fn take(&self, values: &dyn Array) -> Result<ArrayRef> {
        Ok(take(values, &UInt64Array::from_iter_values(self.positions.iter().map(|at| *at as u64)), None)?)
    }

    pub(crate) fn offsets(&self) -> OffsetBuffer<i32> {
        OffsetBuffer::from_lengths(self.rows().map(|(positions, _)| positions.len()))
    }

    pub(crate) fn nulls(&self) -> Option<NullBuffer> {
        Some(self.rows().map(|(_, is_valid)| is_valid).collect::<NullBuffer>()).filter(|nulls| nulls.null_count() > 0)
    }

    /// The call's result: arrays of `values`.
    pub(crate) fn arrays(&self, call: &Call<'_>, values: &dyn Array) -> Result<ArrayRef> {
        let DataType::List(field) = call.return_type else { return internal_err!("{} must return an array", call.name) };
        Ok(Arc::new(ListArray::try_new(field.clone(), self.offsets(), self.take(values)?, self.nulls())?))
    }
}
