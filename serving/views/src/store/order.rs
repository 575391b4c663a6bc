//! One sort order of a view. A row is encoded whole, with the columns of the key or index first, so that bytes compare as rows do.

use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch, RecordBatchOptions};
use arrow::compute::{SortOptions, cast};
use arrow::datatypes::SchemaRef;
use datafusion::common::ScalarValue;
use tiderace_base::error::{Diagnostic, Result};
use tiderace_base::key::{Keys, RowCodec};

/// The default of ORDER BY.
pub(crate) const ASCENDING: SortOptions = SortOptions { descending: false, nulls_first: false };

#[derive(Debug)]
pub(crate) struct Order {
    /// A permutation of all columns.
    pub columns: Vec<usize>,
    schema: SchemaRef,
    codec: RowCodec,
}

/// Decodes some columns of an order's rows.
#[derive(Debug)]
pub(crate) struct Decoder {
    pub schema: SchemaRef,
    /// Ends with the last column that is needed.
    codec: RowCodec,
    positions: Vec<usize>,
}

impl Order {
    pub fn new(schema: &SchemaRef, leading: &[usize]) -> Result<Self> {
        let mut columns = Vec::new();
        for column in leading.iter().copied().chain(0..schema.fields().len()) {
            if !columns.contains(&column) {
                columns.push(column);
            }
        }
        Ok(Self { codec: codec(schema, &columns)?, columns, schema: schema.clone() })
    }

    pub fn encode(&self, rows: &RecordBatch, keys: &mut Keys) -> Result<()> {
        let columns: Vec<ArrayRef> = self.columns.iter().map(|column| rows.column(*column).clone()).collect();
        self.codec.encode_unhashed(&columns, rows.num_rows(), None, keys)
    }

    pub fn decoder(&self, projection: &[usize]) -> Result<Decoder> {
        let schema = Arc::new(self.schema.project(projection).map_err(Diagnostic::internal)?);
        let positions: Vec<usize> =
            projection.iter().filter_map(|wanted| self.columns.iter().position(|column| column == wanted)).collect();
        let needed = positions.iter().max().map_or(0, |last| last + 1);
        Ok(Decoder { schema, codec: codec(&self.schema, &self.columns[..needed])?, positions })
    }
}

impl Decoder {
    pub fn decode<'a>(&self, rows: impl ExactSizeIterator<Item = &'a [u8]>) -> Result<RecordBatch> {
        let count = rows.len();
        let decoded = self.codec.decode(rows)?;
        conform(&self.schema, self.positions.iter().map(|at| &decoded[*at]), count)
    }
}

/// A batch of exactly this schema.
pub(crate) fn conform<'a>(schema: &SchemaRef, columns: impl Iterator<Item = &'a ArrayRef>, rows: usize) -> Result<RecordBatch> {
    let columns = columns.zip(schema.fields()).map(|(column, field)| {
        if column.data_type() == field.data_type() { Ok(column.clone()) } else { cast(column, field.data_type()) }
    });
    let columns = columns.collect::<Result<_, _>>().map_err(Diagnostic::internal)?;
    let options = RecordBatchOptions::new().with_row_count(Some(rows));
    RecordBatch::try_new_with_options(schema.clone(), columns, &options).map_err(Diagnostic::internal)
}

/// The bytes of a value in a column of its type.
pub(crate) fn encode_value(value: &ScalarValue) -> Option<Vec<u8>> {
    let mut keys = Keys::default();
    let codec = RowCodec::new(vec![(value.data_type(), ASCENDING)]).ok()?;
    codec.encode_unhashed(&[value.to_array().ok()?], 1, None, &mut keys).ok()?;
    Some(keys.key(0).to_vec())
}

fn codec(schema: &SchemaRef, columns: &[usize]) -> Result<RowCodec> {
    RowCodec::new(columns.iter().map(|column| (schema.field(*column).data_type().clone(), ASCENDING)).collect())
}
