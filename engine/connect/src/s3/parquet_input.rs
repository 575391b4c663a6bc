//! The bytes of a Parquet file, local or on S3. Of an object, only the footer and the selected columns are downloaded.

use std::fs::File;
use std::io::{self, Read};
use std::ops::Range;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use ::parquet::errors::{ParquetError, Result};
use ::parquet::file::metadata::ColumnChunkMetaData;
use ::parquet::file::reader::{ChunkReader, Length};
use bytes::{Buf as _, Bytes};

use super::client::Object;
use super::read::{BLOCK_BYTES, RangeReader};
use crate::error::Diagnostic;

/// The end of an object that is requested first: enough for most footers, and for all of a small file.
const TAIL_BYTES: u64 = 64 << 10;
/// The largest page or footer of an object.
const PAGE_BYTES_MAX: usize = 1 << 30;

#[derive(Clone)]
pub enum ParquetInput {
    File(Arc<File>),
    Object(Arc<Ranges>),
}

/// The parts of an object that are being read. Columns are decoded side by side, so each has a reader of its own.
pub struct Ranges {
    object: Arc<Object>,
    /// The last one that contains an offset serves it.
    readers: Mutex<Vec<(Range<u64>, RangeReader)>>,
    /// The decoder turns errors into text, in which a failed request would look like a damaged file.
    failure: OnceLock<Diagnostic>,
}

impl ParquetInput {
    pub fn of_object(object: &Arc<Object>) -> Self {
        let tail = object.size().saturating_sub(TAIL_BYTES);
        let readers = [0..tail, tail..object.size()].map(|range| (range.clone(), RangeReader::new(object.clone(), range)));
        Self::Object(Arc::new(Ranges { object: object.clone(), readers: Mutex::new(readers.into()), failure: OnceLock::new() }))
    }

    /// Announces the column chunks that will be read. Small neighbours share a request.
    pub fn select<'a>(&self, columns: impl Iterator<Item = &'a ColumnChunkMetaData>) {
        let Self::Object(ranges) = self else { return };
        let tail = self.len().saturating_sub(TAIL_BYTES);
        let mut merged = Vec::<Range<u64>>::new();
        for column in columns {
            let start = column.dictionary_page_offset().unwrap_or(column.data_page_offset());
            let [start, end] = [start, start.saturating_add(column.compressed_size())].map(|at| tail.min(at.max(0) as u64));
            match merged.last_mut() {
                _ if start >= end => {}
                Some(last) if last.end <= start && end - last.start <= BLOCK_BYTES => last.end = end,
                _ => merged.push(start..end),
            }
        }

        for range in merged {
            let mut reader = RangeReader::new(ranges.object.clone(), range.clone());
            reader.prefetch();
            ranges.readers.lock().unwrap_or_else(PoisonError::into_inner).push((range, reader));
        }
    }

    /// The request that has failed, if any.
    pub fn failure(&self) -> Option<Diagnostic> {
        match self {
            Self::File(_) => None,
            Self::Object(ranges) => ranges.failure.get().cloned(),
        }
    }
}

impl Length for ParquetInput {
    fn len(&self) -> u64 {
        match self {
            Self::File(file) => file.len(),
            Self::Object(ranges) => ranges.object.size(),
        }
    }
}

impl ChunkReader for ParquetInput {
    type T = Box<dyn Read>;

    fn get_read(&self, start: u64) -> Result<Self::T> {
        Ok(match self {
            Self::File(file) => Box::new(file.get_read(start)?),
            Self::Object(ranges) => Box::new(Cursor { ranges: ranges.clone(), block: Bytes::new(), next: start }),
        })
    }

    fn get_bytes(&self, start: u64, length: usize) -> Result<Bytes> {
        if let Self::File(file) = self {
            return file.get_bytes(start, length);
        }
        if length as u64 > self.len().saturating_sub(start) {
            return Err(ParquetError::EOF(format!("expected {length} bytes at offset {start}")));
        }

        if length > PAGE_BYTES_MAX {
            return Err(ParquetError::General(format!(
                "a page or footer of {length} bytes exceeds the limit of {PAGE_BYTES_MAX}"
            )));
        }

        let mut bytes = vec![0; length];
        self.get_read(start)?.read_exact(&mut bytes)?;
        Ok(bytes.into())
    }
}

struct Cursor {
    ranges: Arc<Ranges>,
    block: Bytes,
    /// The offset after `block`.
    next: u64,
}

impl Read for Cursor {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.block.is_empty() {
            let mut readers = self.ranges.readers.lock().unwrap_or_else(PoisonError::into_inner);
            let Some((_, reader)) = readers.iter_mut().rfind(|(range, _)| range.contains(&self.next)) else { return Ok(0) };
            let failed = |error| io::Error::other(self.ranges.failure.get_or_init(|| error).clone());
            self.block = reader.bytes_at(self.next).map_err(failed)?;
            self.next += self.block.len() as u64;
        }
        (&mut self.block).reader().read(buffer)
    }
}
