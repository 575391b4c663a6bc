//! The sink stage: nets each epoch and passes it to the writer, on the core itself or on a thread of its own.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, channel};

use arrow::array::UInt32Array;
use arrow::compute::take_record_batch;
use arrow::datatypes::SchemaRef;
use rtrb::{Consumer, Producer, RingBuffer};

use crate::batch::{DeltaBatch, Weights, rows_bytes};
use crate::checkpoint::SinkShare;
use crate::checkpoint::undo::{Corrector, UndoLog, UndoRows, needs_undo_log};
use crate::connect::{ChangelogMode, Changes, CoreInit, DirectWriter, Rejected, Ring, SinkWriter};
use crate::control::{Control, IoThread};
use crate::cores::netting::Netting;
use crate::cores::refused::CommitLetters;
use crate::error::record::ended_by;
use crate::error::{Code, Diagnostic, Result};
use crate::exchange::compact;
use crate::graph::{NodeSpec, SinkSpec};
use crate::ids::Epoch;
use crate::operators::{EpochMark, Progress, RowAccounts, RowPolicy};
use crate::wake::{IDLE_TIMEOUT, Wake};

/// Maximum commands queued for a writer's thread.
const COMMANDS_MAX: usize = 64;
/// Bytes of rows that may wait for a writer's thread before its core waits.
const QUEUED_BYTES_MAX: usize = 8 << 20;

enum Command {
    /// With the undo rows and the time of their epoch, and the bytes that it holds.
    Write(Epoch, Changes, Option<(UndoRows, i64)>, usize),
    EndEpoch(EpochMark),
    /// The checkpoint's version, and whether it is the last.
    Prepare(u64, bool),
    Finish,
}

enum Writer {
    Core(Box<dyn SinkWriter>),
    Io(IoWriter),
}

/// A sink on one core.
pub struct SinkStage {
    mode: ChangelogMode,
    /// `None` in append mode, which needs no netting.
    netting: Option<Netting>,
    writer: Writer,
    /// Its share in checkpoints, if the job has any.
    share: Option<SinkShare>,
    /// Its rows become visible with checkpoints, not when the writer ends.
    is_committed: bool,
    /// That, or it has an undo log.
    keeps_rows: bool,
    /// Its writer may reject rows without failing the job.
    is_lenient: bool,
    /// Set if its commits may produce dead letters.
    letters: Option<CommitLetters>,
    written_rows: u64,
    written_bytes: u64,
}

impl SinkStage {
    /// Opens this core's writer of `spec`.
    pub fn open(
        node: &NodeSpec,
        spec: &SinkSpec,
        schema: &SchemaRef,
        init: CoreInit,
        control: &Arc<Control>,
        share: Option<SinkShare>,
    ) -> Result<Self> {
        let mut netting = match spec.mode {
            ChangelogMode::Append => None,
            mode @ (ChangelogMode::Upsert | ChangelogMode::Retract) => Some(Netting::new(schema, mode, &spec.key)?),
        };

        if let Some(netting) = netting.as_mut().filter(|_| share.as_ref().is_some_and(SinkShare::last_change_counts)) {
            netting.keep_last_changes();
        }

        let is_committed = share.as_ref().is_some_and(SinkShare::is_committed);
        let offline = share.as_ref().and_then(SinkShare::offline);
        let needs_undo = needs_undo_log(spec) && !is_committed && offline.is_none();
        let undo_log = netting.as_mut().zip(share.as_ref()).filter(|_| needs_undo).map(|(netting, share)| {
            netting.keep_overwritten();
            share.undo_log()
        });
        let keeps_rows = is_committed || undo_log.is_some();
        let writer = match offline {
            Some(table) => table.open(init, schema.clone(), spec.mode, control)?,
            None => spec.sink.planned().open(init, schema.clone(), spec.mode)?,
        };
        let writer = match spec.sink.capabilities().ring {
            Ring::Core => Writer::Core(writer),
            Ring::Io => Writer::Io(IoWriter::spawn(node, spec, writer, init, control, share.clone(), undo_log)?),
        };
        let is_lenient = spec.sink.capabilities().rejects_rows && node.policy != RowPolicy::Fail;

        Ok(Self {
            mode: spec.mode,
            netting,
            writer,
            letters: share.as_ref().and_then(CommitLetters::of),
            share,
            is_committed,
            keeps_rows,
            is_lenient,
            written_rows: 0,
            written_bytes: 0,
        })
    }

    /// The buffer for the current epoch; `None` in append mode.
    pub fn netting(&mut self) -> Option<&mut Netting> {
        self.netting.as_mut()
    }

    /// See [`CommitLetters::delay_end`].
    pub fn delay_end(&self, mark: &mut EpochMark) {
        if let Some(letters) = &self.letters {
            letters.delay_end(mark);
        }
    }

    /// The node has completed the last mark of its input, and goes on for its dead letters.
    pub fn note_input_ended(&mut self) {
        if let Some(letters) = &mut self.letters {
            letters.note_input_ended();
        }
    }

    /// See [`CommitLetters::awaits_commit`].
    pub fn awaits_commit(&self) -> bool {
        self.letters.as_ref().is_some_and(CommitLetters::awaits_commit)
    }

    /// Whether the writer has capacity.
    pub fn has_room(&mut self) -> bool {
        match &mut self.writer {
            Writer::Core(_) => true,
            Writer::Io(io) => io.has_room(),
        }
    }

    /// Whether a full writer has capacity again.
    pub fn has_news(&self) -> bool {
        match &self.writer {
            Writer::Core(_) => false,
            Writer::Io(io) => io.was_full && io.room(),
        }
    }

    /// Accepts rows of `epoch`.
    pub fn on_delta(&mut self, epoch: Epoch, batch: DeltaBatch, accounts: &mut RowAccounts) -> Result<()> {
        self.account(accounts)?;
        let name = &accounts.node;
        if let Some(netting) = &mut self.netting {
            return netting.add(DeltaBatch { rows: compact::for_queue(batch.rows)?, ..batch });
        }

        debug_assert_eq!(self.mode, ChangelogMode::Append);
        let rows = match &batch.weights {
            Weights::Ones(_) => batch.rows,
            Weights::Signed(weights) => {
                if weights.iter().any(|weight| *weight < 0) {
                    return Err(Diagnostic::new(
                        Code::NegativeWeight,
                        format!("sink `{name}` accepts only inserts, but a row was retracted"),
                    ));
                }
                let times = weights.iter().enumerate().flat_map(|(row, n)| std::iter::repeat_n(row as u32, *n as usize));
                let rows = UInt32Array::from_iter_values(times);
                take_record_batch(&batch.rows, &rows).map_err(|e| Diagnostic::new(Code::Internal, e.to_string()))?
            }
        };
        self.write(epoch, Changes { rows, kinds: None }, None)
    }

    /// Ends the epoch of `mark`. Returns `More` if the writer is full or the slice is used up.
    pub fn on_mark(&mut self, mark: &EpochMark, rows: &mut RowAccounts) -> Result<Progress> {
        let is_accounted = self.account(rows)?;
        if let Some(letters) = &self.letters
            && !letters.emit(rows)?
        {
            return Ok(Progress::More);
        }

        if let Some(netting) = &mut self.netting
            && let Some(changes) = netting.drain(rows)?
        {
            let undo = netting.undo_rows()?.map(|undo| (undo, mark.time_us));
            self.write(mark.epoch, changes, undo)?;
            return Ok(Progress::More);
        }

        match &mut self.writer {
            Writer::Core(writer) => {
                writer.watermark(mark.watermark)?;
                writer.end_epoch(mark.epoch)?;
                if mark.last && !self.is_committed {
                    writer.finish()?;
                }
            }
            Writer::Io(io) => {
                // Dead letters belong to the epoch of their rows, or a checkpoint would lose them.
                io.awaits_writes = !is_accounted;
                if io.awaits_writes {
                    return Ok(Progress::More);
                }

                match io.direct().filter(|_| !mark.last) {
                    Some(direct) => direct.end_epoch(mark.epoch),
                    None => io.push(Command::EndEpoch(*mark)),
                }

                // With checkpoints, the last checkpoint finishes the writer.
                if mark.last && self.share.is_none() {
                    io.push(Command::Finish);
                }
            }
        }

        Ok(Progress::Done)
    }

    /// Accounts for the rows that the writer has rejected. Returns whether all submitted rows are accounted for.
    fn account(&self, rows: &mut RowAccounts) -> Result<bool> {
        let (Writer::Io(io), true) = (&self.writer, self.is_lenient) else { return Ok(true) };
        let is_all = io.has_written();
        io.rejected.try_iter().try_for_each(|bad| rows.reject(bad)).map(|()| is_all)
    }

    /// Everything up to here belongs to checkpoint `version`. `last`: neither checkpoints nor rows follow.
    pub fn prepare(&mut self, version: u64, last: bool) -> Result<()> {
        let Some(share) = &self.share else { return Ok(()) };
        if let Some(letters) = &mut self.letters {
            letters.note_cut(version);
        }

        match &mut self.writer {
            Writer::Core(writer) => writer.prepare().map(|pieces| share.deliver(version, pieces)),
            Writer::Io(io) => {
                io.push(Command::Prepare(version, last));
                Ok(())
            }
        }
    }

    fn write(&mut self, epoch: Epoch, changes: Changes, undo: Option<(UndoRows, i64)>) -> Result<()> {
        let bytes = rows_bytes(&changes.rows);
        self.written_rows += changes.rows.num_rows() as u64;
        self.written_bytes += bytes as u64;

        match &mut self.writer {
            Writer::Core(writer) => writer.write(epoch, &changes),
            Writer::Io(io) => {
                if io.direct().is_some_and(|direct| direct.try_write(&changes)) {
                    return Ok(());
                }
                let rows = if io.has_written() { changes.rows } else { compact::for_queue(changes.rows)? };
                let bytes = bytes + undo.as_ref().map_or(0, |(undo, _)| undo.bytes());
                io.push(Command::Write(epoch, Changes { rows, ..changes }, undo, bytes));
                Ok(())
            }
        }
    }

    /// Rows and bytes given to the writer so far.
    pub fn written(&self) -> (u64, u64) {
        (self.written_rows, self.written_bytes)
    }

    /// Those of the bytes that take space until a checkpoint is complete.
    pub fn kept_bytes(&self) -> u64 {
        if self.keeps_rows { self.written_bytes } else { 0 }
    }

    /// Bytes held for netting the current epoch.
    pub fn netted_bytes(&self) -> usize {
        self.netting.as_ref().map_or(0, Netting::held_bytes)
    }

    /// Bytes held for the current epoch and the writer.
    pub fn held_bytes(&self) -> usize {
        self.netted_bytes()
            + match &self.writer {
                Writer::Core(_) => 0,
                Writer::Io(io) => io.shared.queued_bytes.load(Ordering::Relaxed),
            }
    }

    /// Sends queued commands; returns whether all were sent.
    pub fn flush(&mut self) -> bool {
        match &mut self.writer {
            Writer::Core(_) => true,
            Writer::Io(io) => {
                io.flush();
                io.overflow.is_empty()
            }
        }
    }
}

#[derive(Debug, Default)]
struct IoShared {
    wake: Wake,
    queued_bytes: AtomicUsize,
    queued_writes: AtomicUsize,
    closed: AtomicBool,
}

/// The core's end of the ring to a writer's thread.
struct IoWriter {
    ring: Producer<Command>,
    direct: Option<Box<dyn DirectWriter>>,
    /// Commands that didn't fit in the ring: at most those of one call.
    overflow: VecDeque<Command>,
    shared: Arc<IoShared>,
    was_full: bool,
    /// Emptied before each write, so it has at most the rows of a full ring.
    rejected: Receiver<Rejected>,
    /// The writer counts as full until all rows are written.
    awaits_writes: bool,
}

impl IoWriter {
    fn spawn(
        node: &NodeSpec,
        spec: &SinkSpec,
        mut writer: Box<dyn SinkWriter>,
        init: CoreInit,
        control: &Arc<Control>,
        share: Option<SinkShare>,
        undo_log: Option<UndoLog>,
    ) -> Result<Self> {
        let schema = node.schema.clone();
        let mode = spec.mode;
        let key = spec.key.clone();

        // Only the thread can keep an undo log.
        let direct = writer.direct().filter(|_| undo_log.is_none());
        let (ring, mut commands) = RingBuffer::new(COMMANDS_MAX);
        let shared = Arc::new(IoShared::default());
        let io = shared.clone();
        let core = init.core;
        let (rejects, rejected) = channel();
        let policy = node.policy;

        control.clone().spawn_io(IoThread { node: node.name.clone(), kind: "sink", core }, move |control| {
            io.wake.attach();
            let mut corrector = undo_log.map(|log| Corrector::open(log, schema, mode, &key, &mut *writer)).transpose()?;
            loop {
                match next_command(&mut commands, &io, control) {
                    Some(Command::Write(epoch, changes, undo, bytes)) => {
                        if let (Some(corrector), Some(share), Some((undo, time_us))) = (&mut corrector, &share, undo) {
                            corrector.log(&undo)?;
                            share.stamps().advance(time_us, corrector.version())?;
                        }
                        writer.write(epoch, &changes)?;
                        drop(changes);

                        for bad in writer.take_rejected() {
                            if policy == RowPolicy::Fail {
                                return Err(ended_by(&bad));
                            }
                            // Fails only when the core is gone, and no checkpoint follows.
                            drop(rejects.send(bad));
                        }

                        io.queued_writes.fetch_sub(1, Ordering::Release);
                        io.queued_bytes.fetch_sub(bytes, Ordering::Relaxed);
                    }
                    Some(Command::EndEpoch(EpochMark { epoch, watermark, last, .. })) => {
                        if let Some(corrector) = &mut corrector {
                            corrector.end_epoch(epoch, last, &mut *writer)?;
                        }
                        writer.watermark(watermark)?;
                        writer.end_epoch(epoch)?;
                    }
                    Some(Command::Prepare(version, last)) => {
                        let Some(share) = &share else { continue };
                        let pieces = writer.prepare()?;
                        if let Some(corrector) = &mut corrector {
                            corrector.prepared(version)?;
                        }

                        if last && !share.is_committed() {
                            writer.finish()?;
                        }
                        share.deliver(version, pieces);
                        if last {
                            return Ok(());
                        }
                    }
                    Some(Command::Finish) => return writer.finish(),
                    None => return Ok(()),
                }

                control.wake_core(core);
            }
        })?;

        Ok(Self { ring, direct, overflow: VecDeque::new(), shared, was_full: false, rejected, awaits_writes: false })
    }

    fn has_written(&self) -> bool {
        self.shared.queued_writes.load(Ordering::Acquire) == 0
    }

    /// The way past the thread, if it would overtake no rows.
    fn direct(&mut self) -> Option<&mut Box<dyn DirectWriter>> {
        self.direct.as_mut().filter(|_| self.shared.queued_writes.load(Ordering::Acquire) == 0)
    }

    fn room(&self) -> bool {
        self.shared.queued_bytes.load(Ordering::Relaxed) < QUEUED_BYTES_MAX
            && self.ring.slots() > self.overflow.len()
            && (!self.awaits_writes || self.has_written())
    }

    fn has_room(&mut self) -> bool {
        self.flush();
        self.was_full = !self.overflow.is_empty() || !self.room();
        !self.was_full
    }

    fn push(&mut self, command: Command) {
        if let Command::Write(.., bytes) = &command {
            self.shared.queued_writes.fetch_add(1, Ordering::Relaxed);
            self.shared.queued_bytes.fetch_add(*bytes, Ordering::Relaxed);
        }
        self.overflow.push_back(command);
        self.flush();
    }

    fn flush(&mut self) {
        let mut any = false;
        while let Some(command) = self.overflow.pop_front() {
            if let Err(rtrb::PushError::Full(command)) = self.ring.push(command) {
                self.overflow.push_front(command);
                break;
            }
            any = true;
        }

        self.was_full |= !self.overflow.is_empty();
        if any {
            self.shared.wake.notify();
        }
    }
}

impl Drop for IoWriter {
    fn drop(&mut self) {
        // Without this a thread that hasn't seen `Finish` would never end.
        self.shared.closed.store(true, Ordering::Release);
        self.shared.wake.notify();
    }
}

/// The next command; `None` when the job was aborted or its core is gone.
fn next_command(commands: &mut Consumer<Command>, io: &IoShared, control: &Control) -> Option<Command> {
    loop {
        if control.is_aborted() {
            return None;
        }
        if let Ok(command) = commands.pop() {
            return Some(command);
        }
        if io.closed.load(Ordering::Acquire) && commands.is_empty() {
            return None;
        }
        io.wake.sleep(IDLE_TIMEOUT, || !commands.is_empty() || io.closed.load(Ordering::Acquire) || control.is_aborted());
    }
}
