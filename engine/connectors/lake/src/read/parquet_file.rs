//! Decodes the row groups of a Parquet file into the columns of a schema.

use std::fmt::Display;
use std::ops::Range;

use arrow::array::{ArrayRef, RecordBatch, RecordBatchOptions, UInt32Array, new_null_array};
use arrow::compute::take;
use arrow::datatypes::SchemaRef;
use parquet::arrow::ProjectionMask;
use parquet::arrow::arrow_reader::{
    ArrowReaderMetadata, ArrowReaderOptions, ParquetRecordBatchReader, ParquetRecordBatchReaderBuilder,
};
use parquet::file::metadata::RowGroupMetaData;
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_connect::connect::filesystem::parquet::{LegacyCalendar, load_metadata};

use super::bounds::Bounds;
use super::conform::{conform, find};
use crate::store::{ParquetInput, Store};

const BATCH_ROWS_MAX: u64 = 8192;
/// Batches of wide rows are cut to about this size.
const BATCH_BYTES: u64 = 16 << 20;

/// Where to look for a column.
pub struct Wanted {
    /// Whether the file's own column counts.
    pub is_stored: bool,
    /// One row, for a file that lacks the column. `None`: NULL.
    pub default: Option<ArrayRef>,
}

enum Column {
    /// An index in the file's schema.
    Stored(usize),
    /// One row.
    Constant(ArrayRef),
}

pub struct RowGroup {
    index: usize,
    /// Positions in the file.
    pub rows: Range<u64>,
    /// Counts only the bytes of row groups, since some writers store wrong offsets.
    pub middle_byte: u64,
}

pub struct GroupReader {
    batches: ParquetRecordBatchReader,
    input: ParquetInput,
    rows_left: u64,
}

pub struct ParquetFile {
    store: Store,
    location: String,
    bytes: u64,
    /// Has the footer, and thus all of a small file. Later row groups get new ones, which frees the buffers of earlier ones.
    first_input: Option<ParquetInput>,
    metadata: ArrowReaderMetadata,
    calendar: Option<LegacyCalendar>,
    schema: SchemaRef,
    columns: Vec<Column>,
    /// The stored columns, ascending.
    roots: Vec<usize>,
}

impl ParquetFile {
    /// `wanted` has an item for each column of `schema`.
    pub fn open(
        store: &Store,
        location: &str,
        bytes: u64,
        schema: SchemaRef,
        wanted: impl Iterator<Item = Wanted>,
    ) -> Result<Self> {
        let input = store.parquet(location, bytes)?;
        let options = ArrowReaderOptions::new().with_skip_arrow_metadata(true);
        let metadata = load_metadata(&input, options).map_err(|error| undecodable(location, &input, &error))?;

        let mut columns = Vec::new();
        let mut roots = Vec::new();
        for (field, Wanted { is_stored, default }) in schema.fields().iter().zip(wanted) {
            let root = find(metadata.schema().fields(), field).filter(|_| is_stored);
            let constant = || Column::Constant(default.unwrap_or_else(|| new_null_array(field.data_type(), 1)));
            columns.push(root.map_or_else(constant, Column::Stored));
            roots.extend(root);
        }

        roots.sort_unstable();
        roots.dedup();

        Ok(Self {
            store: store.clone(),
            location: location.to_owned(),
            bytes,
            first_input: Some(input),
            calendar: LegacyCalendar::of(metadata.metadata()),
            metadata,
            schema,
            columns,
            roots,
        })
    }

    pub fn has_all_columns(&self) -> bool {
        self.columns.iter().all(|column| matches!(column, Column::Stored(_)))
    }

    pub fn groups(&self) -> impl Iterator<Item = RowGroup> {
        let mut row = 0u64;
        let mut byte = 0u64;
        self.metadata.metadata().row_groups().iter().enumerate().map(move |(index, group)| {
            let start = row;
            let bytes = group.compressed_size().max(0) as u64;
            row = row.saturating_add(group.num_rows().max(0) as u64);
            byte = byte.saturating_add(bytes);
            RowGroup { index, rows: start..row, middle_byte: (byte - bytes / 2).min(self.bytes.saturating_sub(1)) }
        })
    }

    pub fn bounds(&self, group: &RowGroup, column: usize) -> Bounds {
        match &self.columns[column] {
            Column::Stored(_) if self.calendar.is_some() && self.schema.field(column).data_type().is_temporal() => {
                Bounds::default()
            }
            Column::Stored(root) => {
                Bounds::of_row_group(&self.metadata, group.index, *root, self.schema.field(column)).unwrap_or_default()
            }
            Column::Constant(value) => Bounds::of_constant(value),
        }
    }

    /// Starts to read a row group at a position in the file.
    pub fn start(&mut self, group: &RowGroup, position: u64) -> Result<GroupReader> {
        let input = self.first_input.take().map_or_else(|| self.store.parquet(&self.location, self.bytes), Ok)?;
        let mask = ProjectionMask::roots(self.metadata.parquet_schema(), self.roots.iter().copied());
        let stored = self.metadata.metadata().row_group(group.index);
        input.select(stored.columns().iter().enumerate().filter(|(leaf, _)| mask.leaf_included(*leaf)).map(|(_, chunk)| chunk));

        let mut builder = ParquetRecordBatchReaderBuilder::new_with_metadata(input.clone(), self.metadata.clone())
            .with_projection(mask)
            .with_row_groups(vec![group.index])
            .with_batch_size(batch_rows(stored));
        if position > group.rows.start {
            builder = builder.with_offset((position - group.rows.start) as usize);
        }

        let batches = builder.build().map_err(|error| undecodable(&self.location, &input, &error))?;
        Ok(GroupReader { batches, input, rows_left: group.rows.end - position })
    }

    /// The next rows of a row group.
    pub fn read(&self, reader: &mut GroupReader) -> Result<Option<RecordBatch>> {
        let failed = |error: &dyn Display| undecodable(&self.location, &reader.input, error);
        match reader.batches.next().transpose().map_err(|error| failed(&error))? {
            None if reader.rows_left == 0 => Ok(None),
            Some(rows) if rows.num_rows() as u64 <= reader.rows_left => {
                reader.rows_left -= rows.num_rows() as u64;
                let converted = self.calendar.map(|calendar| calendar.convert(&rows, &self.location)).transpose()?;
                self.conformed(&converted.unwrap_or(rows)).map(Some)
            }
            _ => Err(failed(&"a row group does not have the number of rows that the footer declares")),
        }
    }

    fn conformed(&self, rows: &RecordBatch) -> Result<RecordBatch> {
        let columns = self.columns.iter().zip(self.schema.fields()).map(|(column, field)| {
            let values = match column {
                Column::Stored(root) => conform(rows.column(self.roots.partition_point(|other| other < root)), field),
                Column::Constant(value) => take(value, &UInt32Array::from_value(0, rows.num_rows()), None),
            };
            values.map_err(|error| self.mismatch(&format_args!("column `{}`: {error}", field.name())))
        });

        let options = RecordBatchOptions::new().with_row_count(Some(rows.num_rows()));
        RecordBatch::try_new_with_options(self.schema.clone(), columns.collect::<Result<_>>()?, &options)
            .map_err(|error| self.mismatch(&error))
    }

    pub fn mismatch(&self, reason: &dyn Display) -> Diagnostic {
        Diagnostic::new(Code::TableCorrupt, format!("'{}' does not match its table's schema: {reason}", self.location))
            .hint("rewrite the file with the program that added it")
    }
}

fn batch_rows(group: &RowGroupMetaData) -> usize {
    let sizes = group.columns().iter().map(|chunk| chunk.unencoded_byte_array_data_bytes().unwrap_or(chunk.uncompressed_size()));
    let row_bytes = sizes.fold(0, i64::saturating_add) / group.num_rows().max(1);
    (BATCH_BYTES / row_bytes.max(1) as u64).clamp(1, BATCH_ROWS_MAX) as usize
}

/// An error of the decoder means damage, unless it didn't get the bytes.
fn undecodable(location: &str, input: &ParquetInput, error: &dyn Display) -> Diagnostic {
    input.failure().unwrap_or_else(|| {
        Diagnostic::new(Code::CorruptFile, format!("cannot decode the Parquet file '{location}': {error}"))
            .hint("restore the file from a backup")
    })
}
