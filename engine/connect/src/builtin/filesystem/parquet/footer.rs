//! Reads a file's footer, and corrects the known mistakes of old writers.

use ::parquet::errors::Result;
use ::parquet::file::metadata::{ColumnChunkMetaData, FileMetaData, ParquetMetaData, ParquetMetaDataReader, RowGroupMetaData};

use crate::s3::ParquetInput;

/// The file's metadata. Its row count is that of the row groups: the reader takes a total of 0 for an empty file.
pub fn read(file: &ParquetInput) -> Result<ParquetMetaData> {
    let found = ParquetMetaDataReader::new().parse_and_finish(file)?;
    let head = found.file_metadata();
    let groups = found.row_groups();
    let rows = groups.iter().fold(0i64, |rows, group| rows.saturating_add(group.num_rows().max(0)));
    if rows == head.num_rows() && !groups.iter().flat_map(RowGroupMetaData::columns).any(has_false_dictionary) {
        return Ok(found);
    }

    let head = FileMetaData::new(
        head.version(),
        rows,
        head.created_by().map(str::to_owned),
        head.key_value_metadata().cloned(),
        head.schema_descr_ptr(),
        head.column_orders().cloned(),
    );
    Ok(ParquetMetaData::new(head, groups.iter().map(without_false_dictionaries).collect::<Result<_>>()?))
}

/// Some writers store the offset 0 for "no dictionary". No page can start there.
fn has_false_dictionary(column: &ColumnChunkMetaData) -> bool {
    column.dictionary_page_offset() == Some(0)
}

fn without_false_dictionaries(group: &RowGroupMetaData) -> Result<RowGroupMetaData> {
    let columns = group.columns().iter().map(|column| match has_false_dictionary(column) {
        true => column.clone().into_builder().set_dictionary_page_offset(None).build(),
        false => Ok(column.clone()),
    });
    group.clone().into_builder().set_column_metadata(columns.collect::<Result<_>>()?).build()
}
