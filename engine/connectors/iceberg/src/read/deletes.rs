//! Reads position delete files and deletion vectors.

use std::error::Error;
use std::sync::Arc;

use arrow::array::{Array as _, AsArray as _, RecordBatch};
use arrow::compute::partition;
use arrow::datatypes::Int64Type;
use bytes::Bytes;
use iceberg::spec::DataFileFormat;
use parquet::arrow::ProjectionMask;
use parquet::arrow::arrow_reader::{ArrowReaderOptions, ParquetRecordBatchReaderBuilder};
use roaring::RoaringTreemap;
use tiderace_base::error::Result;
use tiderace_lake::table::DataFile;

use crate::error::corrupt_file;
use crate::manifest::{Handle, Listed};
use crate::state::{Positions, Shared};

pub(crate) const VECTOR_MAGIC: [u8; 4] = [0xd1, 0xd3, 0x39, 0x64];

pub(crate) fn positions(shared: &Shared, file: &DataFile) -> Result<RoaringTreemap> {
    let mut all = RoaringTreemap::new();
    if file.deletes.is_none() {
        return Ok(all);
    }

    let handle = Handle::of(file)?;
    for deletes in &handle.position_deletes {
        if let Some(positions) = shared.written_deletes.get(&deletes.entry.name()) {
            all |= positions;
        } else if deletes.entry.file.file_format() == DataFileFormat::Puffin {
            all |= read_vector(shared, deletes)?;
        } else if let Some(positions) = read_file(shared, deletes)?.get(handle.entry.file.file_path()) {
            all |= positions;
        }
    }

    Ok(all)
}

fn read_vector(shared: &Shared, Listed { entry, file }: &Listed) -> Result<RoaringTreemap> {
    let (Some(start @ 0..), Some(length @ 0..)) = (entry.file.content_offset(), entry.file.content_size_in_bytes()) else {
        return Err(corrupt_file(&file.location, "its manifest does not say where the deletion vector is"));
    };
    let blob = shared.store.get_range(&file.location, start as u64..start as u64 + length as u64)?;
    let vector = decode_vector(&blob).filter(|vector| vector.len() == entry.file.record_count());
    vector.ok_or_else(|| corrupt_file(&file.location, "a deletion vector is damaged"))
}

fn decode_vector(blob: &[u8]) -> Option<RoaringTreemap> {
    let (_length, rest) = blob.split_first_chunk::<4>()?;
    let (body, checksum) = rest.split_last_chunk::<4>()?;
    let mut crc = flate2::Crc::new();
    crc.update(body);
    let bitmap = body.strip_prefix(&VECTOR_MAGIC).filter(|_| crc.sum().to_be_bytes() == *checksum)?;
    RoaringTreemap::deserialize_from(bitmap).ok()
}

fn read_file(shared: &Shared, Listed { entry, file }: &Listed) -> Result<Arc<Positions>> {
    let positions = match shared.delete_files.get(&file.location) {
        Some(positions) => positions,
        None => Arc::new(decode_file(shared.store.get(&file.location)?).map_err(|why| corrupt_file(&file.location, why))?),
    };
    if entry.target().is_none() {
        shared.delete_files.put(&file.location, &positions);
    }
    Ok(positions)
}

fn decode_file(content: Bytes) -> Result<Positions, Box<dyn Error>> {
    let options = ArrowReaderOptions::new().with_skip_arrow_metadata(true);
    let reader = ParquetRecordBatchReaderBuilder::try_new_with_options(content, options)?;
    let columns = ProjectionMask::columns(reader.parquet_schema(), ["file_path", "pos"]);
    let mut all = Positions::new();
    for rows in reader.with_projection(columns).build()? {
        add_rows(&mut all, &rows?).ok_or("it is not a position delete file")?;
    }
    Ok(all)
}

fn add_rows(all: &mut Positions, rows: &RecordBatch) -> Option<()> {
    let column = |name| rows.column_by_name(name).filter(|column| column.null_count() == 0);
    let paths = column("file_path")?;
    let positions = column("pos")?.as_primitive_opt::<Int64Type>()?.values();
    for run in partition(std::slice::from_ref(paths)).ok()?.ranges() {
        let path = paths.as_string_opt::<i32>()?.value(run.start);
        all.entry(path.to_owned()).or_default().extend(positions[run].iter().map(|position| *position as u64));
    }
    Some(())
}
