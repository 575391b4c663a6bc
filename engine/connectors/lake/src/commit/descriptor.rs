//! What a writer hands to the committer: one file that lists its data files and changed keys.

use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;

use arrow::array::ArrayRef;
use serde::{Deserialize, Serialize};
use tiderace_base::error::{Diagnostic, Result};

use super::columns::Column;
use super::keys::{KeyEncoder, KeyFile, KeyFileWriter, Purpose, Run, disk_failed};
use super::target::{REQUESTS_MAX, Target};
use crate::store::{Store, in_parallel};
use crate::table::{Layout, NewFile, Snapshot};
use crate::write::RowAddress;

/// A key's value is its file's number above so many bits of its position, or [`DELETED`].
const POSITION_BITS: u32 = 40;
const DELETED: u64 = u64::MAX;
const DOWNLOAD_BYTES_MAX: u64 = 2 << 20;

/// The last row of each key that a writer has changed. Spills to disk.
#[derive(Debug)]
pub(crate) struct ChangedKeys {
    key: Vec<usize>,
    encoder: KeyEncoder,
    file: KeyFileWriter,
}

impl ChangedKeys {
    /// `key` has indexes into [`Layout::schema`].
    pub fn new(layout: &Layout, key: &[usize], buffer_bytes: usize, scratch: &Path) -> Result<Self> {
        let file = KeyFileWriter::create(scratch, Purpose::Merge, buffer_bytes)?;
        Ok(Self { key: key.to_vec(), encoder: KeyEncoder::new(&layout.schema, key)?, file })
    }

    /// Records each key's new row, or `None` for its delete. Every written row must be recorded; later ones win.
    pub fn record(&mut self, key_columns: &[ArrayRef], rows: impl IntoIterator<Item = Option<RowAddress>>) -> Result<()> {
        for (key, row) in self.encoder.encode(key_columns)?.zip(rows) {
            self.file.push(key, row.map_or(DELETED, |row| u64::from(row.file) << POSITION_BITS | row.position))?;
        }
        Ok(())
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Header {
    pub table_id: String,
    pub columns: Vec<Column>,
    /// Empty for appends.
    pub key: Vec<Column>,
    pub files: Vec<NewFile>,
}

/// One writer's output for one checkpoint.
#[derive(Debug)]
pub(crate) struct Descriptor {
    header: Header,
    keys: Option<KeyFileWriter>,
}

impl Descriptor {
    /// The files have the layout of `snapshot`.
    pub fn new(snapshot: &dyn Snapshot, files: Vec<NewFile>, keys: Option<ChangedKeys>) -> Self {
        let columns = Column::all(snapshot.layout());
        let key = keys.iter().flat_map(|keys| &keys.key).map(|at| columns[*at].clone()).collect();
        Self {
            header: Header { table_id: snapshot.table_id().to_owned(), columns, key, files },
            keys: keys.map(|keys| keys.file),
        }
    }

    /// Makes it durable.
    pub fn store(self, store: &Store, location: &str, scratch: &Path) -> Result<()> {
        if self.header.files.len() as u64 >= DELETED >> POSITION_BITS {
            return Err(Diagnostic::internal("a writer has too many files for one checkpoint"));
        }
        let file = self.keys.map_or_else(|| KeyFileWriter::create(scratch, Purpose::Merge, 0), Ok)?;
        store.upload(&file.finish(self.header)?, location)
    }
}

/// The committer's local copy of a descriptor.
pub(super) struct Fetched {
    pub header: Header,
    pub keys: KeyFile,
    pub runs: Vec<Run>,
}

impl Fetched {
    /// The copies share a temporary file, as there may be more of them than a process can open.
    pub fn all(target: &Target, locations: &[String]) -> Result<Vec<Self>> {
        let copy = Arc::new(tempfile::tempfile_in(&target.write.scratch).map_err(disk_failed)?);
        let mut places = Vec::new();
        let mut end = 0;
        for (location, bytes) in locations.iter().zip(target.sizes_of_prepared(locations)?) {
            places.push((location, end..end + bytes));
            end += bytes;
        }
        in_parallel(&places, REQUESTS_MAX, |(location, range)| Self::fetch(target.store(), location, &copy, range.clone()))
    }

    fn fetch(store: &Store, location: &str, copy: &Arc<File>, range: Range<u64>) -> Result<Self> {
        let bytes = range.end - range.start;
        for start in (0..bytes).step_by(DOWNLOAD_BYTES_MAX as usize) {
            let content = store.get_range(location, start..bytes.min(start + DOWNLOAD_BYTES_MAX))?;
            copy.write_all_at(&content, range.start + start).map_err(disk_failed)?;
        }
        let keys = KeyFile::new(copy.clone(), range, location.to_owned());
        let (header, runs) = keys.footer()?;
        Ok(Self { header, keys, runs })
    }

    /// The row that a key's value stands for; `None` for a delete.
    pub fn row(&self, value: u64) -> Result<Option<RowAddress>> {
        if value == DELETED {
            return Ok(None);
        }
        let row = RowAddress { file: (value >> POSITION_BITS) as u32, position: value & ((1 << POSITION_BITS) - 1) };
        match self.header.files.get(row.file as usize) {
            Some(file) if row.position < file.rows => Ok(Some(row)),
            _ => Err(self.keys.corrupt()),
        }
    }
}
