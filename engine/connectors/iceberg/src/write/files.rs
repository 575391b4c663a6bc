//! Makes the entries of new data files, and writes position delete files.

use std::collections::HashMap;
use std::sync::Arc;

use arrow::array::{Array as _, Int64Array, RecordBatch, StringArray};
use arrow::datatypes::{DataType, Field, Schema};
use bytes::Bytes;
use iceberg::spec::{DataContentType, DataFileBuilder, DataFileFormat, Datum};
use parquet::arrow::ArrowWriter;
use parquet::basic::{Compression, Encoding};
use parquet::file::properties::{EnabledStatistics, WriterProperties};
use roaring::RoaringTreemap;
use tiderace_base::error::{Diagnostic, Result};
use tiderace_lake::table::{ColumnStats, FIELD_ID, NewFile, Value};
use uuid::Uuid;

use super::draft::Draft;
use crate::manifest::{Entry, FILE_PATH_ID, Listed, POSITION_ID};
use crate::metadata::partition::Tuple;
use crate::metadata::value;

const BATCH_ROWS: usize = 4096;

pub(super) fn data_file(draft: &Draft<'_>, new: &NewFile) -> Result<Listed> {
    let metadata = &draft.base.metadata;
    let counts =
        |count: &dyn Fn(&ColumnStats) -> Option<u64>| new.stats.iter().filter_map(|it| it.field_id.zip(count(it))).collect();
    let bound = |stats: &ColumnStats, bound: &Option<Value>| {
        let column = metadata.field(stats.field_id?).filter(|column| metadata.allows_bounds(&column.name))?;
        Some((column.id, Datum::binary(value::to_bytes(bound.as_ref()?, column.field_type.as_primitive_type()?))))
    };

    let mut file = DataFileBuilder::default();
    file.content(DataContentType::Data)
        .file_format(DataFileFormat::Parquet)
        .file_path(metadata.path_of(&new.location))
        .record_count(new.rows)
        .file_size_in_bytes(new.bytes)
        .value_counts(counts(&|_| Some(new.rows)))
        .null_value_counts(counts(&|stats| stats.nulls))
        .nan_value_counts(counts(&|stats| stats.nans))
        .lower_bounds(new.stats.iter().filter_map(|stats| bound(stats, &stats.min)).collect())
        .upper_bounds(new.stats.iter().filter_map(|stats| bound(stats, &stats.max)).collect());

    added(draft, &file, Tuple::from_key(&new.partition)?)
}

pub(super) fn delete_file(draft: &Draft<'_>, data: &Entry, positions: &RoaringTreemap) -> Result<Listed> {
    let metadata = &draft.base.metadata;
    let target = data.file.file_path();
    let location = format!("{}/{}-deletes.parquet", metadata.layout.data_folder, Uuid::new_v4());
    let content = encode_positions(target, positions).map_err(Diagnostic::internal)?;

    // Older readers find the data file by these bounds.
    let bounds = HashMap::from([(FILE_PATH_ID, Datum::binary(target.bytes()))]);
    let mut file = DataFileBuilder::default();
    file.content(DataContentType::PositionDeletes)
        .file_format(DataFileFormat::Parquet)
        .file_path(metadata.path_of(&location))
        .record_count(positions.len())
        .file_size_in_bytes(content.len() as u64)
        .referenced_data_file(Some(target.to_owned()))
        .lower_bounds(bounds.clone())
        .upper_bounds(bounds);

    draft.put(location, &content)?;
    added(draft, &file, data.partition.clone())
}

pub(super) fn added(draft: &Draft<'_>, file: &DataFileBuilder, partition: Tuple) -> Result<Listed> {
    let file = file.build().map_err(Diagnostic::internal)?;
    let sequence_number = draft.sequence_number;
    let entry = Entry {
        snapshot_id: draft.id,
        sequence_number,
        file_sequence_number: Some(sequence_number),
        first_row_id: None,
        partition,
        file,
    };
    Listed::new(entry, &draft.base.metadata)
}

fn encode_positions(target: &str, positions: &RoaringTreemap) -> parquet::errors::Result<Bytes> {
    let field = |name, kind, id: i32| Field::new(name, kind, false).with_metadata([(FIELD_ID.to_owned(), id.to_string())].into());
    let fields = vec![field("file_path", DataType::Utf8, FILE_PATH_ID), field("pos", DataType::Int64, POSITION_ID)];
    let properties = WriterProperties::builder()
        .set_compression(Compression::SNAPPY)
        .set_statistics_enabled(EnabledStatistics::None)
        .set_column_dictionary_enabled("pos".into(), false)
        .set_column_encoding("pos".into(), Encoding::DELTA_BINARY_PACKED);

    let schema = Arc::new(Schema::new(fields));
    let mut writer = ArrowWriter::try_new(Vec::new(), schema.clone(), Some(properties.build()))?;
    let paths = StringArray::from(vec![target; BATCH_ROWS.min(positions.len() as usize)]);

    let mut rest = positions.iter().map(|position| position as i64).peekable();
    while rest.peek().is_some() {
        let batch = Int64Array::from(Vec::from_iter(rest.by_ref().take(paths.len())));
        writer.write(&RecordBatch::try_new(schema.clone(), vec![Arc::new(paths.slice(0, batch.len())), Arc::new(batch)])?)?;
    }

    writer.into_inner().map(Bytes::from)
}
