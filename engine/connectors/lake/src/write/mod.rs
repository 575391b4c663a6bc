//! Writes rows to the Parquet files of their partitions.
//!
//! ```text
//! rows ─▶ by partition ─┬─▶ encoder, for the first few ──────────────────────┬─▶ local file ─▶ store
//!                       └─▶ backlog: memory, then a spill file ─▶ encoder ───┘
//! ```
//! An encoder has buffers for each column, and an open file. Closing encoders to make room would leave a file for each
//! batch and partition, so further partitions wait in the backlog and are encoded one at a time. So do the first
//! rows of all partitions: a job with hundreds of quiet tables then has few encoders.

mod backlog;
mod file;
mod schema;
mod stats;
mod turns;
mod uploads;

use std::fmt::Display;
use std::path::PathBuf;
use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch, UInt32Array};
use arrow::compute::take_record_batch;
use arrow::row::{RowConverter, SortField};
use hashbrown::HashMap;
use parquet::basic::Compression;
use tiderace_base::batch::rows_bytes;
use tiderace_base::error::{Code, Diagnostic, Result};

use self::backlog::Backlog;
use self::file::Encoder;
use self::schema::FileSchema;
pub(crate) use self::schema::is_unreadable;
use self::uploads::Uploads;
use crate::store::Store;
use crate::table::{Layout, NewFile, Partition};

/// The partitions that are encoded as their rows arrive, if each gets [`ENCODER_BYTES_MIN`] of the buffer.
const ENCODERS_MAX: usize = 8;
const ENCODER_BYTES_MIN: usize = 8 << 20;
/// Fewer rows take less memory than an encoder.
const UNENCODED_BYTES_MAX: u64 = 512 << 10;
const ROW_GROUP_BYTES_MAX: usize = 64 << 20;
/// A smaller buffer would only make tiny row groups.
const BUFFER_BYTES_MIN: usize = 2 << 20;
/// With more partitions than this, all files are closed.
const PARTITIONS_MAX: usize = 10_000;
/// The assumed ratio between the size of rows in memory and in a file.
const COMPRESSION_RATIO: u64 = 2;

/// How data files are written.
#[derive(Clone, Debug)]
pub(crate) struct WriteOptions {
    /// A file is closed at about this size.
    pub file_bytes: u64,
    /// The memory of one writer.
    pub buffer_bytes: usize,
    pub compression: Compression,
    /// An existing folder for spilled rows, and for files on their way to an object store.
    pub scratch: PathBuf,
}

/// Where a row was written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct RowAddress {
    /// An index into the result of [`DataWriter::finish`].
    pub file: u32,
    /// The row's number in that file.
    pub position: u64,
}

/// Writes rows in [`Layout::schema`]. The rows of a partition keep their order. No call may follow an error.
pub(crate) struct DataWriter {
    layout: Arc<Layout>,
    options: WriteOptions,
    name: String,
    schema: FileSchema,
    /// Indexes into `slots`, by the partition's values in Arrow's row format.
    by_values: HashMap<Box<[u8]>, usize>,
    slots: Vec<Slot>,
    /// So many of the first slots have an encoder.
    encoders: usize,
    backlog: Backlog,
    uploads: Uploads,
    next_file: u32,
}

/// A partition and its current file.
struct Slot {
    partition: Partition,
    /// The address of its next row; `None` between files.
    next: Option<RowAddress>,
    encoder: Option<Box<Encoder>>,
    /// The estimated size of the file.
    bytes: u64,
    /// Its rows in the batch that is being written.
    selected: Vec<u32>,
}

impl DataWriter {
    /// Files are called `<name>-<number>.parquet`, so `name` must be unique.
    pub fn new(store: Store, layout: Arc<Layout>, mut options: WriteOptions, name: String) -> Result<Self> {
        options.buffer_bytes = options.buffer_bytes.max(BUFFER_BYTES_MIN);
        Ok(Self {
            schema: FileSchema::of(&layout)?,
            by_values: HashMap::new(),
            slots: Vec::new(),
            encoders: 0,
            backlog: Backlog::new(options.buffer_bytes / 3, options.scratch.clone()),
            uploads: Uploads::new(store, options.scratch.clone()),
            next_file: 0,
            layout,
            options,
            name,
        })
    }

    pub fn write(&mut self, rows: &RecordBatch) -> Result<()> {
        self.write_with(rows, |_, _| {})
    }

    /// Also returns the address of each row.
    pub fn write_tracked(&mut self, rows: &RecordBatch) -> Result<Vec<RowAddress>> {
        let mut addresses = vec![RowAddress::default(); rows.num_rows()];
        self.write_with(rows, |selected, first| {
            for (row, position) in selected.iter().zip(first.position..) {
                addresses[*row as usize] = RowAddress { position, ..first };
            }
        })?;
        Ok(addresses)
    }

    /// Makes all files durable.
    pub fn finish(mut self) -> Result<Vec<NewFile>> {
        if self.encoders == 0 { turns::in_turn(|| self.close_all()) } else { self.close_all() }?;
        self.uploads.finish()
    }

    /// `placed` gets the rows of each partition, and the address of the first.
    fn write_with(&mut self, rows: &RecordBatch, mut placed: impl FnMut(&[u32], RowAddress)) -> Result<()> {
        if rows.num_rows() == 0 {
            return Ok(());
        }

        let used = self.select(rows)?;
        let stored = rows.project(&self.schema.columns).map_err(failed)?;
        let row_bytes = rows_bytes(&stored).div_ceil(stored.num_rows()) as u64;
        let unencoded_bytes = || (self.backlog.bytes() + stored.get_array_memory_size()) as u64;
        if self.encoders == 0 && unencoded_bytes() > UNENCODED_BYTES_MAX.min(self.options.file_bytes) {
            self.start_encoders()?;
        }

        if used.iter().any(|slot| *slot >= self.encoders) {
            self.backlog.push_batch(stored.clone());
        }

        for slot in used {
            let selected = std::mem::take(&mut self.slots[slot].selected);
            let first = self.reserve(slot, selected.len());
            placed(&selected, first);

            if slot < self.encoders {
                self.encode(slot, first.file, &stored, selected)?;
            } else {
                self.backlog.assign(slot, &selected);
                self.slots[slot].bytes += (row_bytes * selected.len() as u64).div_ceil(COMPRESSION_RATIO);
            }

            if self.slots[slot].bytes >= self.options.file_bytes {
                self.close(slot)?;
            }
        }

        self.limit_memory()
    }

    fn start_encoders(&mut self) -> Result<()> {
        self.encoders = (self.options.buffer_bytes / 2 / ENCODER_BYTES_MIN).clamp(1, ENCODERS_MAX);
        for slot in 0..self.encoders.min(self.slots.len()) {
            let Some(next) = self.slots[slot].next else { continue };
            let mut encoder = self.take_encoder(slot, next.file)?;
            self.backlog.drain(slot, |rows| encoder.write(rows))?;
            self.slots[slot].encoder = Some(encoder);
        }

        if self.slots.len() <= self.encoders {
            self.backlog.clear();
        }

        Ok(())
    }

    /// Fills [`Slot::selected`], and returns the slots that have rows.
    fn select(&mut self, rows: &RecordBatch) -> Result<Vec<usize>> {
        let values = self.layout.partitioner.values(rows)?;
        if values.is_empty() {
            let slot = self.slot_of(&[], &values, 0)?;
            self.slots[slot].selected.extend(0..rows.num_rows() as u32);
            return Ok(vec![slot]);
        }

        let fields = values.iter().map(|array| SortField::new(array.data_type().clone())).collect();
        let keys = RowConverter::new(fields).and_then(|converter| converter.convert_columns(&values)).map_err(failed)?;
        let mut used = Vec::new();
        for (row, key) in keys.iter().enumerate() {
            let slot = self.slot_of(key.data(), &values, row)?;
            if self.slots[slot].selected.is_empty() {
                used.push(slot);
            }
            self.slots[slot].selected.push(row as u32);
        }

        Ok(used)
    }

    fn slot_of(&mut self, key: &[u8], values: &[ArrayRef], row: usize) -> Result<usize> {
        if let Some(slot) = self.by_values.get(key) {
            return Ok(*slot);
        }
        let partition = self.layout.partitioner.partition(values, row)?;
        self.by_values.insert(key.into(), self.slots.len());
        self.slots.push(Slot { partition, next: None, encoder: None, bytes: 0, selected: Vec::new() });
        Ok(self.slots.len() - 1)
    }

    /// Takes the next addresses of a slot, and returns the first.
    fn reserve(&mut self, slot: usize, rows: usize) -> RowAddress {
        let first = self.slots[slot].next.unwrap_or_else(|| {
            self.next_file += 1;
            RowAddress { file: self.next_file - 1, position: 0 }
        });
        self.slots[slot].next = Some(RowAddress { position: first.position + rows as u64, ..first });
        first
    }

    fn encode(&mut self, slot: usize, file: u32, rows: &RecordBatch, selected: Vec<u32>) -> Result<()> {
        let mut encoder = self.take_encoder(slot, file)?;
        if selected.len() == rows.num_rows() {
            encoder.write(rows)?;
        } else {
            encoder.write(&take_record_batch(rows, &UInt32Array::from(selected)).map_err(failed)?)?;
        }

        self.slots[slot].bytes = encoder.bytes();
        self.slots[slot].encoder = Some(encoder);
        Ok(())
    }

    fn take_encoder(&mut self, slot: usize, file: u32) -> Result<Box<Encoder>> {
        if let Some(encoder) = self.slots[slot].encoder.take() {
            return Ok(encoder);
        }
        let Partition { key, folder } = &self.slots[slot].partition;
        let slash = if folder.is_empty() { "" } else { "/" };
        let location = format!("{}/{folder}{slash}{}-{file}.parquet", self.layout.data_folder, self.name);
        let output = self.uploads.create(&self.layout.root, &location)?;
        Ok(Box::new(Encoder::new(output, location, key.clone(), &self.schema, self.options.compression)?))
    }

    /// Encoders share half of the buffer. The backlog needs one of its own.
    fn row_group_bytes(&self) -> usize {
        (self.options.buffer_bytes / 2 / self.slots.len().min(self.encoders + 1)).min(ROW_GROUP_BYTES_MAX)
    }

    fn limit_memory(&mut self) -> Result<()> {
        if self.backlog.is_full() || self.slots.len() > PARTITIONS_MAX {
            return self.close_all();
        }

        let bytes_max = self.row_group_bytes();
        let encoders = self.slots.iter_mut().take(self.encoders).filter_map(|slot| slot.encoder.as_mut());
        for encoder in encoders {
            encoder.limit_row_group(bytes_max)?;
        }

        self.backlog.limit_memory()
    }

    fn close(&mut self, slot: usize) -> Result<()> {
        let Some(next) = self.slots[slot].next.take() else { return Ok(()) };
        let mut encoder = self.take_encoder(slot, next.file)?;
        let bytes_max = self.row_group_bytes();
        self.backlog.drain(slot, |rows| encoder.write(rows).and_then(|()| encoder.limit_row_group(bytes_max)))?;
        self.slots[slot].bytes = 0;
        let (local, file) = encoder.finish()?;
        assert_eq!(file.rows, next.position, "every address that was handed out has its row");
        self.uploads.push(next.file, local, file)
    }

    fn close_all(&mut self) -> Result<()> {
        for slot in 0..self.slots.len() {
            self.close(slot)?;
        }
        self.slots.clear();
        self.by_values.clear();
        self.backlog.clear();
        Ok(())
    }
}

/// Leaves out the file's path, as partition values are row data.
fn failed(error: impl Display) -> Diagnostic {
    Diagnostic::new(Code::SinkPoisoned, format!("cannot write a data file: {error}"))
        .hint("check the free space and permissions of the table's folder, the checkpoint directory and TMPDIR")
}
