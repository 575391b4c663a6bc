//! The rows of partitions that have no encoder.

use std::fs::File;
use std::io::{BufReader, Seek as _, SeekFrom};
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

use arrow::array::RecordBatch;
use arrow::compute::interleave_record_batch;
use arrow::ipc::reader::StreamReader;
use arrow::ipc::writer::StreamWriter;
use tiderace_base::error::Result;

use super::failed;

const MEMORY_BYTES_MAX: usize = 64 << 20;
/// Bounds both the disk space and the work that is left for a checkpoint.
const SPILL_BYTES_MAX: u64 = 512 << 20;
/// Gathering a partition's rows takes time for each batch in memory.
const BATCHES_MAX: usize = 1024;
const CHUNK_ROWS: usize = 8192;

/// Holds batches whole, as a copy for each partition would cost more than its few rows.
pub(super) struct Backlog {
    batches: Vec<RecordBatch>,
    /// By slot.
    queues: Vec<Queue>,
    bytes: usize,
    bytes_max: usize,
    folder: PathBuf,
    spill: Option<File>,
    spilled_bytes: u64,
}

#[derive(Default)]
struct Queue {
    /// The offsets of its older rows in the spill file, each the start of an Arrow stream.
    spilled: Vec<u64>,
    /// Its newer rows: batch and row.
    rows: Vec<(usize, usize)>,
}

impl Backlog {
    pub fn new(bytes_max: usize, folder: PathBuf) -> Self {
        let bytes_max = bytes_max.min(MEMORY_BYTES_MAX);
        Self { batches: Vec::new(), queues: Vec::new(), bytes: 0, bytes_max, folder, spill: None, spilled_bytes: 0 }
    }

    pub fn push_batch(&mut self, rows: RecordBatch) {
        self.bytes += rows.get_array_memory_size();
        self.batches.push(rows);
    }

    /// Queues rows of the last batch for a slot.
    pub fn assign(&mut self, slot: usize, rows: &[u32]) {
        if slot >= self.queues.len() {
            self.queues.resize_with(slot + 1, Queue::default);
        }
        let batch = self.batches.len() - 1;
        let queued = &mut self.queues[slot].rows;
        let capacity = queued.capacity();
        queued.extend(rows.iter().map(|row| (batch, *row as usize)));
        self.bytes += (queued.capacity() - capacity) * size_of::<(usize, usize)>();
    }

    /// The size of the rows in memory.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether all slots must be drained.
    pub fn is_full(&self) -> bool {
        self.spilled_bytes >= SPILL_BYTES_MAX
    }

    /// Spills the rows in memory if they exceed their limit.
    pub fn limit_memory(&mut self) -> Result<()> {
        if self.bytes < self.bytes_max && self.batches.len() < BATCHES_MAX {
            return Ok(());
        }

        let file = self.spill.take().map_or_else(|| tempfile::tempfile_in(&self.folder), Ok).map_err(failed)?;
        let mut encoded = Vec::new();
        for queue in &mut self.queues {
            gather(&self.batches, &std::mem::take(&mut queue.rows), |rows| {
                encoded.clear();
                let mut stream = StreamWriter::try_new(&mut encoded, rows.schema_ref()).map_err(failed)?;
                stream.write(rows).and_then(|()| stream.finish()).map_err(failed)?;
                file.write_all_at(&encoded, self.spilled_bytes).map_err(failed)?;
                queue.spilled.push(self.spilled_bytes);
                self.spilled_bytes += encoded.len() as u64;
                Ok(())
            })?;
        }

        self.batches.clear();
        self.spill = Some(file);
        self.bytes = 0;
        Ok(())
    }

    /// Takes a slot's rows, in order.
    pub fn drain(&mut self, slot: usize, mut write: impl FnMut(&RecordBatch) -> Result<()>) -> Result<()> {
        let queue = self.queues.get_mut(slot).map(std::mem::take).unwrap_or_default();
        if let Some(mut file) = self.spill.as_ref() {
            for offset in queue.spilled {
                file.seek(SeekFrom::Start(offset)).map_err(failed)?;
                let stream = StreamReader::try_new(BufReader::new(file), None).map_err(failed)?;
                for rows in stream {
                    write(&rows.map_err(failed)?)?;
                }
            }
        }

        gather(&self.batches, &queue.rows, write)
    }

    pub fn clear(&mut self) {
        *self = Self::new(self.bytes_max, std::mem::take(&mut self.folder));
    }
}

fn gather(batches: &[RecordBatch], rows: &[(usize, usize)], mut write: impl FnMut(&RecordBatch) -> Result<()>) -> Result<()> {
    let batches = Vec::from_iter(batches);
    rows.chunks(CHUNK_ROWS).try_for_each(|chunk| write(&interleave_record_batch(&batches, chunk).map_err(failed)?))
}
