//! Functions that an embedding program provides.

use std::fmt;
use std::sync::Arc;

use arrow::array::{ArrayRef, ListArray, RecordBatch, StructArray};
use arrow::buffer::OffsetBuffer;
use arrow::compute::{CastOptions, cast_with_options};
use arrow::datatypes::{DataType, Fields};

use crate::error::record::value;
use crate::parse::types::data_type_name;

/// Why a [`RustFunction`] has failed.
pub type FunctionError = Box<dyn std::error::Error + Send + Sync>;

type Closure<T> = Arc<dyn Fn(&RecordBatch) -> Result<T, FunctionError> + Send + Sync>;

/// The code of a function that the SQL declares with `CREATE FUNCTION … LANGUAGE rust`.
///
/// It gets a batch with a column for each parameter; a STRING is a `StringViewArray`. It runs on the job's cores, so it must not
/// block. After an error or a panic it is called again with parts of the batch, to find the rows that `on_error` applies to.
#[derive(Clone)]
pub struct RustFunction(Kind);

#[derive(Clone)]
enum Kind {
    Scalar(Closure<ArrayRef>),
    Table(Closure<TableRows>),
}

/// What a table function returns for a batch.
#[derive(Clone, Debug)]
pub struct TableRows {
    counts: Vec<usize>,
    columns: Vec<ArrayRef>,
}

impl RustFunction {
    /// A function that returns one value for each row.
    pub fn scalar(function: impl Fn(&RecordBatch) -> Result<ArrayRef, FunctionError> + Send + Sync + 'static) -> Self {
        Self(Kind::Scalar(Arc::new(function)))
    }

    /// A function that returns any number of rows for each row: `RETURNS TABLE (…)`.
    pub fn table(function: impl Fn(&RecordBatch) -> Result<TableRows, FunctionError> + Send + Sync + 'static) -> Self {
        Self(Kind::Table(Arc::new(function)))
    }

    pub(crate) fn is_table(&self) -> bool {
        matches!(self.0, Kind::Table(_))
    }

    /// Returns a `result` for each row. `columns` are those of a table function.
    pub(super) fn call(&self, batch: &RecordBatch, result: &DataType, columns: &Fields) -> Result<ArrayRef, String> {
        match &self.0 {
            Kind::Scalar(function) => checked(&function(batch).map_err(value)?, result, batch.num_rows()),
            Kind::Table(function) => function(batch).map_err(value)?.to_lists(columns, batch.num_rows()),
        }
    }
}

impl fmt::Debug for RustFunction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RustFunction").finish_non_exhaustive()
    }
}

impl TableRows {
    /// `columns` hold the rows for the first input row, then those for the second, and so on. `counts` says how many each has.
    #[must_use]
    pub fn new(counts: Vec<usize>, columns: Vec<ArrayRef>) -> Self {
        Self { counts, columns }
    }

    fn to_lists(&self, fields: &Fields, rows: usize) -> Result<ArrayRef, String> {
        check_count(self.counts.len(), rows, "counts")?;
        check_count(self.columns.len(), fields.len(), "columns")?;

        let total = self.counts.iter().copied().fold(0, usize::saturating_add);
        let columns = self.columns.iter().zip(fields).map(|(column, field)| checked(column, field.data_type(), total));
        let elements: ArrayRef = match columns.collect::<Result<Vec<_>, _>>()?.as_slice() {
            [only] => only.clone(),
            all => Arc::new(StructArray::try_new(fields.clone(), all.to_vec(), None).map_err(value)?),
        };
        let offsets = OffsetBuffer::from_lengths(self.counts.iter().copied());
        Ok(Arc::new(ListArray::try_new(super::table_row(fields), offsets, elements, None).map_err(value)?))
    }
}

fn check_count(found: usize, expected: usize, what: &str) -> Result<(), String> {
    if found == expected { Ok(()) } else { Err(format!("it returned {found} {what} instead of {expected}")) }
}

/// Accepts any Arrow layout of the declared SQL type.
fn checked(values: &ArrayRef, declared: &DataType, rows: usize) -> Result<ArrayRef, String> {
    check_count(values.len(), rows, "values")?;
    if !values.data_type().equals_datatype(declared) {
        let found = data_type_name(values.data_type());
        let declared = data_type_name(declared);
        if found != declared {
            return Err(format!("it returned {found} instead of {declared}"));
        }
    }

    cast_with_options(values, declared, &CastOptions { safe: false, ..CastOptions::default() }).map_err(value)
}
