//! Reads a table's Parquet files in the table's current columns.

mod bounds;
mod conform;
mod equality;
mod parquet_file;

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use arrow::array::{BooleanArray, BooleanBufferBuilder, RecordBatch, UInt64Array};
use arrow::compute::filter_record_batch;
use arrow::datatypes::Schema;
use roaring::RoaringTreemap;
use tiderace_base::error::{Diagnostic, Result};

pub use self::bounds::Bounds;
pub use self::conform::{field_id, physical_name};
pub use self::equality::EqualityCache;
use self::equality::EqualityFilter;
use self::parquet_file::{GroupReader, ParquetFile, RowGroup, Wanted};
use crate::store::Store;
use crate::table::{DataFile, Snapshot};

/// Rows of one file; there may be none.
pub struct FileRows {
    pub rows: RecordBatch,
    /// The position of each row in the file, ascending.
    pub positions: UInt64Array,
}

/// Reads some columns of a data file, in the types of [`Layout::schema`](crate::table::Layout::schema).
pub struct FileReader {
    file: ParquetFile,
    /// How many columns the caller wants. Those for equality deletes follow them.
    width: usize,
    groups: VecDeque<RowGroup>,
    current: Option<GroupReader>,
    /// The positions to skip; with `keeps_listed`, the only ones to read.
    listed: RoaringTreemap,
    keeps_listed: bool,
    equality: EqualityFilter,
    position: u64,
}

impl FileReader {
    /// A reader that applies no deletes. `columns` are indexes in the snapshot's schema.
    pub fn open(store: &Store, snapshot: &dyn Snapshot, file: &DataFile, columns: &[usize]) -> Result<Self> {
        Self::open_in(store, snapshot, &snapshot.layout().schema, file, columns)
    }

    fn open_in(store: &Store, snapshot: &dyn Snapshot, schema: &Schema, file: &DataFile, columns: &[usize]) -> Result<Self> {
        let layout = snapshot.layout();
        let constants = snapshot.constants(file)?;
        let wanted = columns.iter().map(|column| Wanted {
            is_stored: !layout.unstored_columns.contains(column),
            default: constants.iter().find(|(at, _)| at == column).map(|(_, value)| value.clone()),
        });
        let schema = schema.project(columns).map_err(Diagnostic::internal)?;
        let file = ParquetFile::open(store, &file.location, file.bytes, Arc::new(schema), wanted)?;

        Ok(Self {
            groups: file.groups().collect(),
            file,
            width: columns.len(),
            current: None,
            listed: RoaringTreemap::new(),
            keeps_listed: false,
            equality: EqualityFilter::default(),
            position: 0,
        })
    }

    /// A reader that applies the file's equality deletes. `schema` is the snapshot's, perhaps followed by hidden columns.
    pub fn open_with(
        store: &Store,
        snapshot: &dyn Snapshot,
        schema: &Schema,
        file: &DataFile,
        columns: &[usize],
        cache: &EqualityCache,
    ) -> Result<Self> {
        let mut all = columns.to_vec();
        let equality = EqualityFilter::load(store, schema, file, &mut all, cache)?;
        Ok(Self { width: columns.len(), equality, ..Self::open_in(store, snapshot, schema, file, &all)? })
    }

    /// Skips the rows at these positions.
    pub fn without(self, positions: RoaringTreemap) -> Self {
        Self { listed: positions, keeps_listed: false, ..self }
    }

    /// Reads only the rows at these positions.
    pub fn only(mut self, positions: RoaringTreemap) -> Self {
        self.groups.retain(|group| within(&positions, group.rows.clone()).next().is_some());
        Self { listed: positions, keeps_listed: true, ..self }
    }

    /// Reads only the row groups whose middle is in `bytes`, and only from `position` on.
    pub fn part(mut self, bytes: Range<u64>, position: u64) -> Self {
        self.groups.retain(|group| bytes.contains(&group.middle_byte) && group.rows.end > position);
        Self { position, ..self }
    }

    /// Skips the row groups that fail a test, which can ask for the bounds of each column that is read.
    pub fn pruned(mut self, may_match: impl Fn(&dyn Fn(usize) -> Bounds) -> bool) -> Self {
        self.groups.retain(|group| may_match(&|column| self.file.bounds(group, column)));
        self
    }

    /// All rows before this position are read or skipped.
    pub fn next_position(&self) -> u64 {
        self.position
    }

    fn read(&mut self) -> Result<Option<FileRows>> {
        loop {
            if let Some(reader) = &mut self.current
                && let Some(rows) = self.file.read(reader)?
            {
                let start = self.position;
                self.position += rows.num_rows() as u64;
                return self.select(&rows, start..self.position).map(Some);
            }
            let Some(group) = self.groups.pop_front() else { return Ok(None) };
            self.position = self.position.max(group.rows.start);
            self.current = Some(self.file.start(&group, self.position)?);
        }
    }

    fn select(&self, rows: &RecordBatch, positions: Range<u64>) -> Result<FileRows> {
        let mut kept = BooleanBufferBuilder::new(rows.num_rows());
        kept.append_n(rows.num_rows(), !self.keeps_listed);
        for position in within(&self.listed, positions.clone()) {
            kept.set_bit((position - positions.start) as usize, self.keeps_listed);
        }
        self.equality.apply(rows, &mut kept)?;

        let kept = BooleanArray::new(kept.finish(), None);
        let rows = rows.project(&Vec::from_iter(0..self.width)).and_then(|rows| filter_record_batch(&rows, &kept));
        let positions = UInt64Array::from_iter_values(kept.values().set_indices().map(|row| positions.start + row as u64));
        Ok(FileRows { rows: rows.map_err(Diagnostic::internal)?, positions })
    }
}

impl Iterator for FileReader {
    type Item = Result<FileRows>;

    fn next(&mut self) -> Option<Self::Item> {
        self.read().transpose()
    }
}

fn within(positions: &RoaringTreemap, range: Range<u64>) -> impl Iterator<Item = u64> {
    let mut all = positions.iter();
    all.advance_to(range.start);
    all.take_while(move |position| *position < range.end)
}
