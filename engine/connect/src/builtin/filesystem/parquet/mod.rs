//! Parquet files: a row group is a split. Columns are found by name and converted where nothing is lost; a row that does not fit
//! is rejected on its own.

mod calendar;
mod convert;
mod decode;
mod footer;
mod int96;

use std::sync::Arc;

use ::parquet::arrow::ProjectionMask;
use ::parquet::arrow::arrow_reader::{ArrowReaderOptions, ParquetRecordBatchReader, ParquetRecordBatchReaderBuilder};
use ::parquet::basic::Compression;
use ::parquet::file::metadata::RowGroupMetaData;
use arrow::datatypes::{DataType, Field, Fields, SchemaRef};

pub use self::calendar::LegacyCalendar;
use self::convert::find;
pub use self::convert::fits;
pub use self::decode::decode;
pub use self::int96::load as load_metadata;
use super::failure::{Damage, Failure};
use super::listing::FileInfo;
use crate::error::{Code, Diagnostic};
use crate::format::Decoded;
use crate::format::columns::sql_type;
use crate::format::names::Target;
use crate::s3::ParquetInput;

/// Rows that are read at once.
const BATCH_ROWS: usize = 8192;

/// The compressed bytes of each row group of a file.
pub(crate) fn row_groups(file: &FileInfo) -> Result<Vec<u64>, Failure> {
    let (builder, _) = open(file)?;
    Ok(builder.metadata().row_groups().iter().map(|group| group.compressed_size().max(0) as u64).collect())
}

/// The columns that a file declares.
pub(crate) fn columns(file: &FileInfo) -> Result<SchemaRef, Diagnostic> {
    match open(file) {
        Ok((builder, _)) => Ok(Arc::clone(builder.schema())),
        Err(Failure::Damaged(damage)) => {
            Err(Diagnostic::new(Code::CorruptFile, format!("file '{}': {}", file.path.display(), damage.message)))
        }
        Err(Failure::Other(error)) => Err(error),
    }
}

/// The index of the one field that `name` stands for.
#[must_use]
pub fn find_field(fields: &Fields, name: &str) -> Option<usize> {
    match find(fields.iter().map(|field| field.name().as_str()), name) {
        Target::Column(at) => Some(at),
        Target::Ambiguous | Target::Unneeded | Target::Extra => None,
    }
}

fn open(file: &FileInfo) -> Result<(ParquetRecordBatchReaderBuilder<ParquetInput>, ParquetInput), Failure> {
    let input = match &file.object {
        Some(object) => Ok(ParquetInput::of_object(object)),
        None => std::fs::File::open(&file.path).map(|local| ParquetInput::File(Arc::new(local))),
    };
    let input = input.map_err(|e| {
        Failure::Other(match e.kind() {
            std::io::ErrorKind::NotFound => {
                Diagnostic::new(Code::PathNotFound, format!("file '{}' no longer exists", file.path.display()))
            }
            _ => Diagnostic::new(Code::SourceUnavailable, format!("cannot read file '{}': {e}", file.path.display())),
        })
    })?;

    let metadata = int96::load(&input, ArrowReaderOptions::new()).map_err(|e| undecodable(&input, &e))?;
    Ok((ParquetRecordBatchReaderBuilder::new_with_metadata(input.clone(), metadata), input))
}

/// An error of the decoder means damage, unless it didn't get the bytes.
fn undecodable(input: &ParquetInput, error: &dyn std::fmt::Display) -> Failure {
    input.failure().map_or_else(|| corrupt(error), Failure::Other)
}

fn corrupt(error: &dyn std::fmt::Display) -> Failure {
    Failure::Damaged(Damage { message: format!("invalid Parquet file, the remaining rows are not read: {error}") })
}

/// Reads one row group, or all in order.
pub(crate) struct GroupReader {
    reader: ParquetRecordBatchReader,
    input: ParquetInput,
    calendar: Option<LegacyCalendar>,
    /// For each column of the schema: its index in the reader's batches.
    indexes: Vec<Option<usize>>,
    schema: SchemaRef,
    origin: String,
    /// The number in the file of the next row, from 1.
    row: u64,
    /// The number of the first row after this group, according to the footer.
    end: u64,
}

impl GroupReader {
    /// Opens row group `group` of a file, or all its groups, for the columns of `schema`.
    pub fn open(file: &FileInfo, group: Option<usize>, schema: &SchemaRef) -> Result<Self, Failure> {
        let (builder, input) = open(file)?;
        let origin = file.path.display().to_string();
        let in_file = Arc::clone(builder.schema());
        let mut roots = Vec::new();

        let names = in_file.fields().iter().map(|field| field.name().as_str());
        for field in schema.fields() {
            let name = field.name();
            let root = match find(names.clone(), name) {
                Target::Column(root) => Some(root),
                Target::Ambiguous => {
                    let message = format!("file '{origin}' has several columns that match '{name}' and differ only in case");
                    return Err(Failure::Other(
                        Diagnostic::new(Code::BadRecord, message).hint("spell the table's column exactly like the one to read"),
                    ));
                }
                Target::Unneeded | Target::Extra => None,
            };

            match root.map(|root| in_file.field(root)) {
                Some(found) if !fits(found.data_type(), field) => {
                    return Err(Failure::Other(type_mismatch(&origin, found, field)));
                }
                None if !field.is_nullable() => {
                    return Err(Failure::Other(Diagnostic::new(
                        Code::MissingField,
                        format!("file '{origin}' has no column '{name}', which is declared NOT NULL"),
                    )));
                }
                _ => roots.push(root),
            }
        }

        let mut read: Vec<usize> = roots.iter().flatten().copied().collect();
        read.sort_unstable();
        read.dedup();

        let indexes = roots.iter().map(|root| root.and_then(|root| read.binary_search(&root).ok())).collect();
        let mask = ProjectionMask::roots(builder.parquet_schema(), read);
        let groups = builder.metadata().row_groups();
        let range = group.map_or(0..groups.len(), |group| group..group + 1);
        if range.end > groups.len() {
            return Err(corrupt(&"it has fewer row groups than when it was listed"));
        }

        let first_row = |group: usize| groups[..group].iter().map(|g| g.num_rows().max(0) as u64).fold(1, u64::saturating_add);
        let row = first_row(range.start);
        let end = first_row(range.end);
        if groups[range.clone()].iter().flat_map(RowGroupMetaData::columns).any(|column| column.compression() == Compression::LZO)
        {
            let message = "LZO compression is not supported: rewrite the file with zstd, snappy, gzip, lz4 or Brotli".to_owned();
            return Err(Failure::Damaged(Damage { message }));
        }

        let chunks = groups[range.clone()].iter().flat_map(|group| group.columns().iter().enumerate());
        input.select(chunks.filter(|(leaf, _)| mask.leaf_included(*leaf)).map(|(_, chunk)| chunk));
        let calendar = LegacyCalendar::of(builder.metadata());
        let reader = builder.with_projection(mask).with_row_groups(range.collect()).with_batch_size(BATCH_ROWS).build();

        Ok(Self {
            reader: reader.map_err(|e| undecodable(&input, &e))?,
            input,
            calendar,
            indexes,
            schema: Arc::clone(schema),
            origin,
            row,
            end,
        })
    }

    /// The number in the file of the row that is read next, from 1.
    pub fn row(&self) -> u64 {
        self.row
    }

    /// The next rows; `None` at the end.
    pub fn next(&mut self) -> Result<Option<Decoded>, Failure> {
        let Some(batch) = self.reader.next() else {
            return match self.end.saturating_sub(self.row) {
                0 => Ok(None),
                missing => Err(undecodable(
                    &self.input,
                    &format_args!("a row group lacks {missing} of the rows that the footer declares"),
                )),
            };
        };

        let mut batch = batch.map_err(|e| undecodable(&self.input, &e))?;
        if let Some(calendar) = self.calendar {
            batch = calendar.convert(&batch, &self.origin).map_err(Failure::Other)?;
        }

        let lines = (self.row as i64..).take(batch.num_rows()).collect();
        self.row += batch.num_rows() as u64;
        decode(&batch, &self.indexes, &self.schema, &self.origin, lines).map(Some).map_err(Failure::Other)
    }
}

/// The error for a column type mismatch.
fn type_mismatch(origin: &str, found: &Field, field: &Field) -> Diagnostic {
    let wanted = sql_type(field);
    let given = sql_type(found);
    let name = field.name();
    let message = format!("file '{origin}': column '{name}' is {given}, but the table declares {wanted}");

    use DataType::{Duration, Interval, RunEndEncoded, Union};

    let can_be_declared = !matches!(found.data_type(), Duration(_) | Interval(_) | RunEndEncoded(..) | Union(..));
    Diagnostic::new(Code::FieldType, message).hint(match can_be_declared {
        true => format!("declare the column as {given} and CAST it in the query"),
        false => "this type is not supported: remove the column from the table, or write it as another type".to_owned(),
    })
}

#[cfg(test)]
mod tests;
