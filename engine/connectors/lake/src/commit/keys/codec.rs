//! The bytes of a key.

use arrow::array::ArrayRef;
use arrow::compute::{SortOptions, cast};
use arrow::datatypes::{DECIMAL128_MAX_PRECISION, DataType, Schema};
use tiderace_base::error::{Diagnostic, Result};
use tiderace_base::key::{Keys, RowCodec};

/// Encodes keys as the engine does, in the widest type of each column, so that widening a column changes no key.
#[derive(Debug)]
pub struct KeyEncoder {
    types: Vec<DataType>,
    codec: RowCodec,
    keys: Keys,
}

impl KeyEncoder {
    pub fn new(schema: &Schema, key: &[usize]) -> Result<Self> {
        let types: Vec<_> = key.iter().map(|column| Self::widest(schema.field(*column).data_type())).collect();
        let ascending = SortOptions { descending: false, nulls_first: true };
        let codec = RowCodec::new(types.iter().map(|data_type| (data_type.clone(), ascending)).collect())?;
        Ok(Self { types, codec, keys: Keys::default() })
    }

    pub fn widest(data_type: &DataType) -> DataType {
        match data_type {
            DataType::Int8 | DataType::Int16 | DataType::Int32 => DataType::Int64,
            DataType::Float32 => DataType::Float64,
            DataType::Decimal128(_, scale) => DataType::Decimal128(DECIMAL128_MAX_PRECISION, *scale),
            other => other.clone(),
        }
    }

    pub fn encode(&mut self, columns: &[ArrayRef]) -> Result<impl Iterator<Item = &[u8]>> {
        let rows = columns.first().map_or(0, |column| column.len());
        let widened = columns.iter().zip(&self.types).map(|(column, to)| cast(column, to).map_err(Diagnostic::internal));
        self.codec.encode_unhashed(&widened.collect::<Result<Vec<_>>>()?, rows, None, &mut self.keys)?;
        Ok((0..rows).map(|row| self.keys.key(row)))
    }
}
