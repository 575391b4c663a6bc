//! The columns of a batch in the forms that states read.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, RecordBatch};
use arrow::compute::cast;
use arrow::datatypes::DataType;

use crate::error::{Code, Diagnostic, Result};
use crate::key::ordinal::{Numbers, View, numbers};

/// The columns of a batch, converted to numbers on demand and cached.
pub(super) struct Columns<'a> {
    rows: &'a RecordBatch,
    plain: Vec<Option<ArrayRef>>,
    numbers: Vec<(usize, View, Numbers)>,
}

impl<'a> Columns<'a> {
    pub(super) fn new(rows: &'a RecordBatch) -> Self {
        Self { rows, plain: vec![None; rows.num_columns()], numbers: Vec::new() }
    }

    /// The column, with any dictionary unpacked.
    pub(super) fn array(&mut self, column: usize) -> Result<ArrayRef> {
        if let Some(array) = &self.plain[column] {
            return Ok(array.clone());
        }

        let array = self.rows.column(column);
        let array = match array.data_type() {
            DataType::Dictionary(_, values) => {
                cast(array, values).map_err(|e| Diagnostic::new(Code::Internal, format!("cannot read a dictionary: {e}")))?
            }
            _ => Arc::clone(array),
        };
        self.plain[column] = Some(array.clone());
        Ok(array)
    }

    pub(super) fn booleans(&mut self, column: usize) -> Result<BooleanArray> {
        let array = self.array(column)?;
        let flags = array.as_boolean_opt().cloned();
        flags.ok_or_else(|| Diagnostic::new(Code::Internal, format!("column {column} is {}, not BOOLEAN", array.data_type())))
    }

    pub(super) fn numbers(&mut self, column: usize, view: View) -> Result<Numbers> {
        if let Some((_, _, numbers)) = self.numbers.iter().find(|(c, v, _)| *c == column && *v == view) {
            return Ok(numbers.clone());
        }
        let made = numbers(&self.array(column)?, view)?;
        self.numbers.push((column, view, made.clone()));
        Ok(made)
    }
}
