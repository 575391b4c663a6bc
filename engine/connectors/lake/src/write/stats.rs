//! A file's column statistics, from those of its row groups.

use arrow::array::{Array, AsArray as _, RecordBatch};
use arrow::datatypes::{DataType, Float32Type, Float64Type, SchemaRef};
use parquet::file::metadata::{ColumnChunkMetaData, ParquetMetaData};
use parquet::file::statistics::{Statistics, ValueStatistics};

use crate::table::{ColumnStats, FIELD_ID, Value};

pub(super) struct StatsCollector {
    schema: SchemaRef,
    /// By column. Parquet's footer doesn't have them.
    nans: Vec<u64>,
}

impl StatsCollector {
    pub fn new(schema: SchemaRef) -> Self {
        Self { nans: vec![0; schema.fields().len()], schema }
    }

    pub fn add(&mut self, rows: &RecordBatch) {
        for (nans, column) in self.nans.iter_mut().zip(rows.columns()) {
            *nans += count_nans(column) as u64;
        }
    }

    pub fn finish(&self, footer: &ParquetMetaData) -> Vec<ColumnStats> {
        let leaves = footer.file_metadata().schema_descr();
        let of_leaf = |leaf: usize| {
            let column = leaves.get_column_root_idx(leaf);
            let field = Some(self.schema.field(column)).filter(|field| !field.data_type().is_nested())?;
            let chunks = || footer.row_groups().iter().map(|group| group.column(leaf));
            let (min, max) = file_bounds(chunks(), field.data_type()).unzip();
            Some(ColumnStats {
                field_id: field.metadata().get(FIELD_ID).and_then(|id| id.parse().ok()),
                name: field.name().clone(),
                nulls: chunks().map(nulls).sum(),
                nans: field.data_type().is_floating().then_some(self.nans[column]),
                min,
                max,
            })
        };
        (0..leaves.num_columns()).filter_map(of_leaf).collect()
    }
}

fn count_nans(column: &dyn Array) -> usize {
    match column.data_type() {
        DataType::Float32 => column.as_primitive::<Float32Type>().iter().flatten().filter(|value| value.is_nan()).count(),
        DataType::Float64 => column.as_primitive::<Float64Type>().iter().flatten().filter(|value| value.is_nan()).count(),
        _ => 0,
    }
}

fn nulls(chunk: &ColumnChunkMetaData) -> Option<u64> {
    chunk.statistics()?.null_count_opt()
}

/// `None` unless every chunk with values has bounds.
fn file_bounds<'a>(chunks: impl Iterator<Item = &'a ColumnChunkMetaData>, data_type: &DataType) -> Option<(Value, Value)> {
    let filled = chunks.filter(|chunk| nulls(chunk) != Some(chunk.num_values() as u64));
    let (mins, maxes): (Vec<_>, Vec<_>) = filled.map(|chunk| bounds(chunk.statistics()?, data_type)).collect::<Option<_>>()?;
    mins.into_iter().min_by(Value::compare).zip(maxes.into_iter().max_by(Value::compare))
}

/// The Parquet writer has shortened long strings, and rounded their upper bounds up.
fn bounds(statistics: &Statistics, data_type: &DataType) -> Option<(Value, Value)> {
    fn both<T>(of: &ValueStatistics<T>, value: impl Fn(&T) -> Option<Value>) -> Option<(Value, Value)> {
        value(of.min_opt()?).zip(value(of.max_opt()?))
    }

    let is_decimal = matches!(data_type, DataType::Decimal128(..));
    let integer = |value: i64| Some(if is_decimal { Value::Decimal(value.into()) } else { Value::Int(value) });
    let float = |value: f64| (!value.is_nan()).then_some(Value::Float(value.to_bits()));

    let bytes = |value: &[u8]| match data_type {
        DataType::Utf8 => str::from_utf8(value).ok().map(|text| Value::Text(text.to_owned())),
        DataType::Decimal128(..) => {
            let (first, rest) = value.split_first()?;
            Some(Value::Decimal(rest.iter().fold(i128::from(*first as i8), |high, byte| high << 8 | i128::from(*byte))))
        }
        _ => Some(Value::Bytes(value.to_vec())),
    };

    match statistics {
        Statistics::Boolean(of) => both(of, |value| Some(Value::Bool(*value))),
        Statistics::Int32(of) => both(of, |value| integer((*value).into())),
        Statistics::Int64(of) => both(of, |value| integer(*value)),
        Statistics::Float(of) => both(of, |value| float((*value).into())),
        Statistics::Double(of) => both(of, |value| float(*value)),
        Statistics::ByteArray(of) => both(of, |value| bytes(value.data())),
        Statistics::FixedLenByteArray(of) => both(of, |value| bytes(value.data())),
        Statistics::Int96(_) => None,
    }
}
