//! One Parquet file while it is written.

use std::fs::File;

use arrow::array::RecordBatch;
use parquet::arrow::arrow_writer::{ArrowWriter, ArrowWriterOptions};
use parquet::basic::Compression;
use parquet::file::properties::WriterProperties;
use tempfile::{NamedTempFile, TempPath};
use tiderace_base::error::Result;

use super::failed;
use super::schema::FileSchema;
use super::stats::StatsCollector;
use crate::table::NewFile;

/// Dropping it removes the file.
pub(super) struct Encoder {
    writer: ArrowWriter<File>,
    local: TempPath,
    location: String,
    partition: String,
    stats: StatsCollector,
}

impl Encoder {
    pub fn new(
        output: NamedTempFile,
        location: String,
        partition: String,
        schema: &FileSchema,
        codec: Compression,
    ) -> Result<Self> {
        let (file, local) = output.into_parts();
        let properties = WriterProperties::builder().set_compression(codec).build();
        // The table has the schema.
        let options = ArrowWriterOptions::new().with_properties(properties).with_skip_arrow_metadata(true);
        let writer = ArrowWriter::try_new_with_options(file, schema.physical.clone(), options).map_err(failed)?;
        Ok(Self { writer, local, location, partition, stats: StatsCollector::new(schema.physical.clone()) })
    }

    /// Appends rows with the [stored columns](FileSchema::columns).
    pub fn write(&mut self, rows: &RecordBatch) -> Result<()> {
        self.stats.add(rows);
        self.writer.write(rows).map_err(failed)
    }

    /// Ends the row group if it has reached this size.
    pub fn limit_row_group(&mut self, bytes_max: usize) -> Result<()> {
        if self.writer.in_progress_size() >= bytes_max { self.writer.flush().map_err(failed) } else { Ok(()) }
    }

    /// The approximate size of the file so far.
    pub fn bytes(&self) -> u64 {
        (self.writer.bytes_written() + self.writer.in_progress_size()) as u64
    }

    /// Completes the local file, which is not durable yet.
    pub fn finish(mut self) -> Result<(TempPath, NewFile)> {
        let footer = self.writer.finish().map_err(failed)?;
        let bytes = self.writer.bytes_written() as u64;
        let rows = footer.file_metadata().num_rows() as u64;
        let stats = self.stats.finish(&footer);
        Ok((self.local, NewFile { location: self.location, bytes, rows, partition: self.partition, stats }))
    }
}
