//! A data or delete file in a manifest.

use std::collections::HashMap;
use std::sync::Arc;

use iceberg::spec::{self, DataContentType, Datum, NestedField, PartitionSpec, PrimitiveLiteral};
use tiderace_base::error::{Diagnostic, Result};
use tiderace_lake::table::{ColumnStats, DataFile, FileRef};

use crate::metadata::partition::Tuple;
use crate::metadata::{Metadata, location_of, value};

/// The field IDs in position delete files.
pub(crate) const FILE_PATH_ID: i32 = 2_147_483_546;
pub(crate) const POSITION_ID: i32 = 2_147_483_545;

#[derive(Clone)]
pub(crate) struct Entry {
    /// The snapshot that added the file.
    pub snapshot_id: i64,
    pub sequence_number: i64,
    pub file_sequence_number: Option<i64>,
    /// Its own, or the one that it inherits from its manifest.
    pub first_row_id: Option<i64>,
    pub partition: Tuple,
    /// All its bounds are binary, and its partition is not used.
    pub file: spec::DataFile,
}

impl Entry {
    pub fn is_data(&self) -> bool {
        self.file.content_type() == DataContentType::Data
    }

    /// Deletion vectors share files, so the path alone doesn't identify an entry.
    pub fn key(&self) -> (&str, i64) {
        (self.file.file_path(), self.file.content_offset().unwrap_or(0))
    }

    /// [`Self::key`] as text.
    pub fn name(&self) -> String {
        let (path, offset) = self.key();
        format!("{path}@{offset}")
    }

    /// The lower and the upper bound of a field.
    pub fn bounds(&self, id: i32) -> [Option<&[u8]>; 2] {
        [self.file.lower_bounds(), self.file.upper_bounds()].map(|bounds| bounds.get(&id).and_then(bytes_of))
    }

    /// The path of the only data file in which these position deletes apply.
    pub fn target(&self) -> Option<String> {
        self.file.referenced_data_file().or_else(|| {
            let [lower, upper] = self.bounds(FILE_PATH_ID);
            String::from_utf8(lower.filter(|_| lower == upper)?.into()).ok()
        })
    }

    fn stats(&self, column: &NestedField, spec: &PartitionSpec) -> Option<ColumnStats> {
        let kind = column.field_type.as_primitive_type()?;
        let constant = || self.partition.identity(spec, column.id)?.clone();
        let bounds = self.bounds(column.id).map(|bytes| bytes.and_then(|bytes| value::from_bytes(bytes, kind)).or_else(constant));

        // Old writers let a NaN spoil both bounds.
        let [min, max] = if bounds.iter().flatten().any(value::is_nan) { [None, None] } else { bounds };
        let count = |counts: &HashMap<i32, u64>| counts.get(&column.id).copied();
        let nulls = count(self.file.null_value_counts());
        let nans = count(self.file.nan_value_counts());
        let is_known = nulls.is_some() || min.is_some() || max.is_some();
        is_known.then(|| ColumnStats { field_id: Some(column.id), name: column.name.clone(), nulls, nans, min, max })
    }
}

pub(super) fn bytes_of(bound: &Datum) -> Option<&[u8]> {
    if let PrimitiveLiteral::Binary(bytes) = bound.literal() { Some(bytes) } else { None }
}

/// An entry with its description for the lake, which is made once.
#[derive(Clone)]
pub(crate) struct Listed {
    pub entry: Arc<Entry>,
    /// Without deletes.
    pub file: FileRef,
}

impl Listed {
    pub fn new(entry: Entry, metadata: &Metadata) -> Result<Self> {
        let spec = metadata.spec(entry.partition.spec)?;
        let entry = Arc::new(entry);
        let columns = metadata.table.current_schema().as_struct().fields();
        let file = DataFile {
            location: location_of(entry.file.file_path())?,
            bytes: entry.file.file_size_in_bytes(),
            rows: Some(entry.file.record_count()),
            partition: entry.partition.key()?,
            stats: columns.iter().filter_map(|column| entry.stats(column, spec)).collect(),
            deletes: None,
            equality_deletes: Vec::new(),
            entry: Arc::new(Handle { entry: entry.clone(), position_deletes: Vec::new() }),
        };
        Ok(Self { entry, file: Arc::new(file) })
    }
}

/// What [`DataFile::entry`] holds.
pub(crate) struct Handle {
    pub entry: Arc<Entry>,
    pub position_deletes: Vec<Listed>,
}

impl Handle {
    pub fn of(file: &DataFile) -> Result<&Self> {
        file.entry.downcast_ref().ok_or_else(|| Diagnostic::internal(format!("'{}' is not from a manifest", file.location)))
    }
}
