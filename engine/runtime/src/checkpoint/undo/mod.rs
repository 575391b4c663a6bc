//! Corrects a keyed, at-least-once sink after a crash.
//!
//! Rows written after the last checkpoint stay in the target. The replay may not write their keys again, for instance if an insert
//! and its delete now fall into one epoch. So before each write, the writer's thread logs what the keys held before. After a crash,
//! a logged key that the replay doesn't write is reset to its row at the checkpoint, or deleted.
//!
//! That is correct at any time, but it waits for the replay: otherwise valid rows would vanish from the target for a moment.

mod log;
mod stamps;
mod writers;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use arrow::array::{ArrayRef, AsArray, BooleanArray, RecordBatch};
use arrow::compute::interleave_record_batch;
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};

pub(crate) use self::log::{UndoLog, correcting_markers};
pub(crate) use self::stamps::Stamps;
pub(crate) use self::writers::{Inherited, UndoLogs, Writers, has_updates, needs_undo_log};
use crate::batch::rows_bytes;
use crate::connect::{ChangelogMode, Changes, RowKind, SinkWriter};
use crate::error::{Diagnostic, Result};
use crate::ids::Epoch;
use crate::key::{KeyCodec, Keys};
use crate::operators::SLICE_ROWS;

/// The replay counts as over when the sink has had no rows for this long, ...
const QUIET: Duration = Duration::from_secs(2);
/// ... or this long after the start.
const REPLAY_MAX: Duration = Duration::from_secs(60);
/// Corrections beyond this size are written at once.
const PENDING_BYTES_MAX: usize = 32 << 20;

/// See [`crate::checkpoint::intact_bytes`]; for a file in the folder of the undo logs.
pub(crate) fn intact_bytes(name: &str, content: &[u8]) -> Option<usize> {
    if name.starts_with(stamps::PREFIX) {
        stamps::is_intact(content).then_some(content.len())
    } else {
        log::intact_bytes(content)
    }
}

/// What keys held before a write: the sink's columns, and one that is true if the key had no row.
#[derive(Debug)]
pub(crate) struct UndoRows(RecordBatch);

impl UndoRows {
    pub(crate) fn new(rows: &RecordBatch, was_absent: Vec<bool>) -> Result<Self> {
        let flag = Arc::new(Field::new("was_absent", DataType::Boolean, false));
        let schema = Schema::new(rows.schema_ref().fields().iter().cloned().chain([flag]).collect::<Vec<_>>());
        let columns = rows.columns().iter().cloned().chain([Arc::new(BooleanArray::from(was_absent)) as ArrayRef]);
        RecordBatch::try_new(schema.into(), columns.collect()).map(Self).map_err(Diagnostic::internal)
    }

    pub(crate) fn bytes(&self) -> usize {
        rows_bytes(&self.0)
    }
}

/// The undo log of one writer, and the keys that earlier runs may have left wrong.
pub(crate) struct Corrector {
    log: UndoLog,
    schema: SchemaRef,
    /// How a row is written again.
    rewrite: RowKind,
    codec: KeyCodec,
    keys: Keys,
    /// Each key's batch and row in `batches`.
    pending: HashMap<Vec<u8>, (usize, usize)>,
    batches: Vec<RecordBatch>,
    /// The target may lack corrections, so a savepoint must wait.
    is_marked: bool,
    started: Instant,
    last_write: Instant,
}

impl Corrector {
    /// Reads what earlier runs have written since the checkpoint.
    pub(crate) fn open(
        log: UndoLog,
        schema: SchemaRef,
        mode: ChangelogMode,
        key: &[usize],
        writer: &mut dyn SinkWriter,
    ) -> Result<Self> {
        let mut this = Self::read(log, schema, mode, key, writer)?;
        if !this.pending.is_empty() {
            this.log.mark_correcting(true)?;
            this.is_marked = true;
        }
        this.log.replace_earlier_runs(&this.pending_rows()?)?;
        Ok(this)
    }

    /// Corrects all of a log's keys at once, and removes it.
    fn reset(log: UndoLog, schema: SchemaRef, mode: ChangelogMode, key: &[usize], writer: &mut dyn SinkWriter) -> Result<()> {
        let mut this = Self::read(log, schema, mode, key, writer)?;
        this.correct(Epoch(0), writer)?;
        writer.end_epoch(Epoch(0))?;
        writer.prepare()?;
        this.log.remove_all()
    }

    fn read(log: UndoLog, schema: SchemaRef, mode: ChangelogMode, key: &[usize], writer: &mut dyn SinkWriter) -> Result<Self> {
        let codec = KeyCodec::new(&schema, key)?;
        let now = Instant::now();
        let rewrite = if mode == ChangelogMode::Upsert { RowKind::UpdateAfter } else { RowKind::Insert };
        let mut this = Self {
            log,
            schema,
            rewrite,
            codec,
            keys: Keys::default(),
            pending: HashMap::default(),
            batches: Vec::new(),
            is_marked: false,
            started: now,
            last_write: now,
        };

        let mut bytes = 0;
        let mut has_written = false;

        // Newest first, so that the oldest row of each key wins.
        for record in this.log.records()?.iter().rev() {
            if bytes > PENDING_BYTES_MAX {
                this.correct(Epoch(0), writer)?;
                bytes = 0;
                has_written = true;
            }
            let rows = this.log.read(record, &this.schema)?;
            this.codec.encode(&rows, &mut this.keys)?;
            this.pending.extend((0..rows.num_rows()).map(|row| (this.keys.key(row).to_vec(), (this.batches.len(), row))));
            bytes += rows_bytes(&rows) + rows.num_rows() * size_of::<(Vec<u8>, usize, usize)>();
            this.batches.push(rows);
        }

        if has_written {
            writer.end_epoch(Epoch(0))?;
            writer.prepare()?;
        }

        Ok(this)
    }

    /// Call before `undo`'s keys are written.
    pub(crate) fn log(&mut self, UndoRows(undo): &UndoRows) -> Result<()> {
        self.last_write = Instant::now();
        self.log.append(undo)?;

        if !self.pending.is_empty() {
            self.codec.encode(undo, &mut self.keys)?;
            for row in 0..undo.num_rows() {
                self.pending.remove(self.keys.key(row));
            }
        }

        Ok(())
    }

    /// The checkpoint that its writes follow.
    pub(crate) fn version(&self) -> u64 {
        self.log.version
    }

    /// Call before the writer ends `epoch`.
    pub(crate) fn end_epoch(&mut self, epoch: Epoch, is_last: bool, writer: &mut dyn SinkWriter) -> Result<()> {
        if is_last || self.last_write.elapsed() >= QUIET || self.started.elapsed() >= REPLAY_MAX {
            self.correct(epoch, writer)?;
        }
        Ok(())
    }

    /// The writer has prepared checkpoint `version`. Pending keys haven't changed, so their rows hold for it too.
    pub(crate) fn prepared(&mut self, version: u64) -> Result<()> {
        if self.pending.is_empty() && std::mem::take(&mut self.is_marked) {
            self.log.mark_correcting(false)?;
        }
        self.log.begin(version)?;
        self.pending_rows()?.iter().try_for_each(|rows| self.log.append(rows))
    }

    /// The pending rows, latest write first: the order in which a target's constraints allow them to be undone.
    fn pending_rows(&self) -> Result<Vec<RecordBatch>> {
        let mut rows: Vec<_> = self.pending.values().copied().collect();
        rows.sort_unstable();
        let batches: Vec<_> = self.batches.iter().collect();
        rows.chunks(SLICE_ROWS).map(|rows| interleave_record_batch(&batches, rows).map_err(Diagnostic::internal)).collect()
    }

    fn correct(&mut self, epoch: Epoch, writer: &mut dyn SinkWriter) -> Result<()> {
        for mut rows in self.pending_rows()? {
            let was_absent = rows.remove_column(rows.num_columns() - 1);
            let kind = |was_absent| if was_absent { RowKind::Delete } else { self.rewrite };
            let kinds = Some(was_absent.as_boolean().values().iter().map(kind).collect());
            writer.write(epoch, &Changes { rows, kinds })?;
            // The target has rejected these rows before, and they were counted then.
            writer.take_rejected();
        }

        self.pending = Default::default();
        self.batches = Default::default();
        Ok(())
    }
}

#[cfg(test)]
mod tests;
