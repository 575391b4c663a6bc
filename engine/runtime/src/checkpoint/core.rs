//! A core's part in checkpoints: when it cuts, and how the captured state gets to its folder.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, TrySendError, sync_channel};
use std::time::{Duration, Instant};

use tiderace_base::sync::lock;
use tiderace_protocol::{CorePart, Ending};
use tiderace_storage::{
    CaptureKind, CapturedBlock, Checkpoint, CheckpointError, Checkpoints, Device, DeviceError, Part, Shard, TableId,
    open_checkpoint_device, read_checkpoint,
};

use super::directory::{damaged, unusable};
use super::manifest::CoreNote;
use super::warm::LastTables;
use super::{Coordinator, KEPT, NodeState, Share, Start, StartNode, columns};
use crate::checkpoint::core_state::CoreState;
use crate::control::{Control, IoThread};
use crate::error::{Code, Diagnostic, Result};
use crate::graph::Graph;
use crate::ids::{CoreId, Epoch};
use crate::spill::store_failed;

/// Bytes captured at a time, which takes a few microseconds.
const SLICE_BYTES: usize = 64 << 10;
/// The longest that a capture goes on within one turn.
const TURN_MAX: Duration = Duration::from_millis(1);
/// How many blocks of about 64 KiB wait for the thread that writes them.
const BLOCKS_MAX: usize = 32;
/// State up to this size is captured whole when too much of the folder is out of date: a few milliseconds of core time in total.
/// For larger state the writer's thread merges parts from the files.
const WHOLE_BYTES_MAX: usize = 32 << 20;
/// The share of a core's budget for the buffers of its checkpoint writer.
const WRITER_BUFFER_PART: usize = 16;
/// Maximum number of partitions that a core's records are sorted into while being written; each one takes memory.
pub(crate) const VNODES_MAX: u32 = 256;
/// How often an idle writer checks that the files of the last checkpoint are still there.
const SCRUB_INTERVAL: Duration = Duration::from_secs(1);

/// A core's part of the restored checkpoint, other than its tables.
pub(crate) struct Restored {
    /// In the order of the stored plan, or of this run's if there are `origins`.
    pub(crate) nodes: Vec<NodeState>,
    /// For each node of this run, its index in the stored plan; `None` if the catalog must pair them.
    pub(crate) origins: Option<Vec<Option<usize>>>,
    pub(crate) routes_by_prefix: bool,
    /// The time of the checkpoint, if the time since doesn't count towards times to live, µs.
    pub(crate) down_since_us: Option<i64>,
}

/// The state at a cut.
struct Cut {
    note: CoreNote,
    time_us: i64,
    ending: Option<Ending>,
    state_bytes: usize,
}

enum ToWriter {
    Begin(u64, CaptureKind),
    Block(CapturedBlock),
    End(Box<Cut>),
}

/// The checkpoint state of one core.
pub(crate) struct CoreCheckpoints {
    coordinator: Arc<Coordinator>,
    /// The epoch at whose end the core plans to cut next. [Early epochs](crate::cores::early_epochs) aren't counted.
    at: Epoch,
    /// The later epoch that it may reach while the previous checkpoint is late, and its sinks' output when it began to.
    postponed: Option<(Epoch, u64)>,
    /// The previous checkpoint isn't known to be complete. When it is, `at` may move to a later epoch.
    awaits_previous: bool,
    /// The number of that checkpoint.
    version: u64,
    /// The previous version, if the next capture may be incremental on top of it.
    base: Option<u64>,
    /// A file in the folder can't be read, so the next capture is whole and replaces it.
    is_damaged: Arc<AtomicBool>,
    /// Too much of the folder is out of date.
    is_outgrown: Arc<AtomicBool>,
    to_writer: SyncSender<ToWriter>,
    waiting: VecDeque<ToWriter>,
    /// The number of blocks consumed by the writer thread, and its value when the queue was found full.
    taken: Arc<AtomicU64>,
    full_at: Option<u64>,
    /// When the capture last had its turn.
    sliced_at: Instant,
    blocks: Vec<CapturedBlock>,
    /// Sent to the writer once the capture ends.
    cut: Option<Box<Cut>>,
    has_cut: bool,
    has_cut_last: bool,
}

impl Restored {
    /// Puts the nodes of a note into the order of this run, if its start says how.
    fn new(coordinator: &Coordinator, core: CoreId, mut note: CoreNote) -> Result<Self> {
        let directory = &coordinator.directory;
        let routes_by_prefix = note.routes_by_prefix;
        let skips_downtime = directory.start().is_some_and(|start| start.skips_downtime);
        let down_since_us = directory.found.as_ref().filter(|_| skips_downtime).map(|found| found.time_us);
        let Some(planned) = directory.start().map(|start| &start.nodes).filter(|nodes| !nodes.is_empty()) else {
            coordinator.note_positions(core, &note);
            let nodes = note.nodes.into_iter().map(NodeState::from).collect();
            return Ok(Self { nodes, origins: None, routes_by_prefix, down_since_us });
        };

        let state = |(at, node): (usize, &StartNode)| {
            let unknown = || damaged(directory.path(), "", &format!("core {core} has no state for `{}`", node.name));
            let stored = node.from.map(|from| note.nodes.get(from).cloned().ok_or_else(unknown)).transpose()?;
            let file = |input: &usize| (*input, Start::backfill_file(directory.path(), core, at, *input));
            Ok(NodeState {
                name: node.name.clone(),
                is_added: stored.is_none(),
                added_after_us: node.after_us,
                backfills: node.backfills.iter().map(file).collect(),
                ..stored.map(NodeState::from).unwrap_or_default()
            })
        };

        let nodes: Vec<NodeState> = planned.iter().enumerate().map(state).collect::<Result<_>>()?;
        note.nodes = nodes.iter().map(|node| node.note(None)).collect();
        coordinator.note_positions(core, &note);

        let origins =
            directory.moves().map_or_else(|| planned.iter().map(|node| node.from).collect(), |moves| moves.origins.clone());
        Ok(Self { nodes, origins: Some(origins), routes_by_prefix, down_since_us })
    }
}

/// Loads the tables in `folder` into `shard`, and completes `note` with what is stored beside them.
pub(crate) fn restore_tables(
    folder: &Path,
    checkpoints: &mut Checkpoints<impl Device>,
    tables: &Checkpoint,
    note: &mut CoreNote,
    shard: &mut Shard,
) -> Result<()> {
    let restored = checkpoints.restore(tables, shard, 0..tables.vnode_count(), |_, _| true);
    complete_note(folder, tables, note, restored.map_err(|e| tables_failed(folder, &e))?)
}

/// Loads the vnodes that a core keeps in a rescale, out of `vnodes`, and returns the others. If they are loaded already, their
/// records are only hidden in the tables that `may_hide` accepts.
fn restore_kept(
    folder: &Path,
    checkpoints: &mut Checkpoints<impl Device>,
    kept: &Share,
    vnodes: u32,
    may_hide: &dyn Fn(TableId) -> bool,
    state: &mut CoreState,
) -> Result<Vec<u32>> {
    let tables = checkpoints.load(kept.version).map_err(|e| tables_failed(folder, &e))?;
    if tables.vnode_count() != vnodes {
        return Err(damaged(folder, "", &format!("its tables have {} vnodes instead of {vnodes}", tables.vnode_count())));
    }

    let has_vnode = |vnode| kept.has_vnode(vnode, vnodes);
    let mut has_record = kept.filter(false);
    let is_warm = restore_warm(folder, checkpoints, &tables, state);
    let shard = &mut state.shard;

    // A pass over ordered tables would hold all that leaves in memory.
    let reads_ordered = !is_warm || shard.has_device();
    if is_warm {
        if reads_ordered {
            shard.drop_ordered();
        }
        let is_dropped = Vec::from_iter((0..vnodes).map(|vnode| !has_vnode(vnode)));
        let hidden = shard.hide_chosen(&is_dropped, may_hide, &mut |table, key| !has_record(table, None, key));
        let records = hidden.map_err(|error| tables_failed(folder, &error.into()))?;
        if records > 0 {
            tracing::info!(core = kept.core, records, "the vnodes that have left will be freed while rows flow");
        }
    }

    if reads_ordered {
        let is_read = |vnode| !is_warm && has_vnode(vnode);
        let restored = checkpoints.restore_some(&tables, shard, &is_read, &mut |table, key| has_record(table, None, key));
        restored.map_err(|e| tables_failed(folder, &e))?;
    }

    shard.failure().map_or(Ok(()), |error| Err(tables_failed(folder, &error.into())))?;
    shard.go_on_from(kept.version);
    Ok((0..vnodes).filter(|vnode| !has_vnode(*vnode)).collect())
}

/// Makes `state` hold the `tables` in `folder` with the help of what the process has loaded. Returns false if they must be read whole.
fn restore_warm(folder: &Path, checkpoints: &mut Checkpoints<impl Device>, tables: &Checkpoint, state: &mut CoreState) -> bool {
    let CoreState { shard, folder: spill, warm, .. } = state;
    warm.as_mut().is_some_and(|warm| warm.restore(folder, checkpoints, tables, shard, spill))
}

fn complete_note(folder: &Path, tables: &Checkpoint, note: &mut CoreNote, records: u64) -> Result<()> {
    if records != note.records {
        return Err(damaged(folder, "", &format!("its tables hold {records} records instead of {}", note.records)));
    }

    let columns = columns::decode(tables.note()).map_err(|e| damaged(folder, "", &e.to_string()))?;
    for (node, columns) in note.nodes.iter_mut().zip(columns) {
        if let Some(entry) = &mut node.catalog {
            entry.columns = columns;
        }
    }

    Ok(())
}

/// A core's folder after its tables were restored. It is unchanged, as the start may still be refused.
pub(crate) struct CoreFolder {
    coordinator: Arc<Coordinator>,
    core: CoreId,
    checkpoints: Checkpoints<Box<dyn Device + Send>>,
    vnodes: u32,
    /// The restored version, or 0.
    version: u64,
    /// Whether the first capture may be incremental on top of it.
    is_base: bool,
    /// The vnodes of that version that were not restored.
    dropped: Vec<u32>,
    last: LastTables,
}

impl CoreFolder {
    /// Opens the core's folder and restores its tables from the last checkpoint.
    pub(crate) fn open(
        coordinator: &Arc<Coordinator>,
        control: &Control,
        graph: &Graph,
        core: CoreId,
        state: &mut CoreState,
    ) -> Result<(Self, Option<Restored>)> {
        let last = state.warm.as_ref().map(|warm| warm.last.clone()).unwrap_or_default();
        let directory = &coordinator.directory;
        let folder = directory.folder(core);
        let failed = |e: CheckpointError| tables_failed(&folder, &e);
        let device = open_checkpoint_device(&folder, true).map_err(|e| unusable(&folder, &e))?;
        let mut checkpoints = Checkpoints::open_unchanged(device, KEPT).map_err(failed)?;
        checkpoints.limit_buffers(state.shard.budget_bytes() / WRITER_BUFFER_PART);
        checkpoints.count_blocks_in(control.blocks_read());

        let found = directory.note(core)?;
        let mut version = found.as_ref().map_or(0, |(version, _)| *version);
        let vnodes = coordinator.max_parallelism.min(VNODES_MAX);
        let mut is_base = false;
        let mut dropped = Vec::new();
        let mut restored = None;

        let kept = directory.moves().and_then(|moves| moves.cores.get(&core.0)?.kept.as_ref());
        if (found.is_none() || directory.staged().is_some() && kept.is_none())
            && let Some(core) = &mut state.warm
        {
            core.clear();
        }

        if let Some((_, mut note)) = found {
            if let Some(moves) = directory.moves() {
                if let Some(kept) = kept {
                    let may_hide = |table| moves.is_done_with_others(graph, core, table);
                    dropped = restore_kept(&folder, &mut checkpoints, kept, vnodes, &may_hide, state)?;
                    version = kept.version;
                    is_base = true;
                }
            } else if let Some(staged) = directory.staged() {
                let folder = staged.join(format!("core-{core}"));
                let (mut staged, tables) = read_checkpoint(&folder, version).map_err(|e| tables_failed(&folder, &e))?;
                staged.count_blocks_in(control.blocks_read());
                restore_tables(&folder, &mut staged, &tables, &mut note, &mut state.shard)?;
            } else {
                let tables = checkpoints.load(version).map_err(failed)?;
                if restore_warm(&folder, &mut checkpoints, &tables, state) {
                    complete_note(&folder, &tables, &mut note, state.shard.records())?;
                } else {
                    restore_tables(&folder, &mut checkpoints, &tables, &mut note, &mut state.shard)?;
                }
                is_base = tables.vnode_count() == vnodes;

                if is_base {
                    state.shard.keep_old_records(state.warm.is_some());
                    state.shard.go_on_from(version);
                    lock(&last)[0] = Some(tables);
                }
            }

            restored = Some(Restored::new(coordinator, core, note)?);
        }

        Ok((Self { coordinator: coordinator.clone(), core, checkpoints, vnodes, version, is_base, dropped, last }, restored))
    }

    /// Removes the captures that a previous run did not commit, and starts the thread that writes new ones.
    pub(crate) fn start(self, control: &Arc<Control>) -> Result<CoreCheckpoints> {
        let Self { coordinator, core, mut checkpoints, vnodes, version, is_base, dropped, last } = self;
        let removed = checkpoints.remove_unfinished().and_then(|()| checkpoints.forget_newer(version));
        removed.map_err(|e| tables_failed(&coordinator.directory.folder(core), &e))?;

        let (to_writer, blocks) = sync_channel(BLOCKS_MAX);
        let is_damaged = Arc::new(AtomicBool::new(false));
        let taken = Arc::new(AtomicU64::new(0));
        let captured = Captured { blocks, taken: taken.clone(), core };
        let is_outgrown = Arc::new(AtomicBool::new(false));
        let writer = Writer {
            checkpoints,
            coordinator: coordinator.clone(),
            vnodes,
            captured,
            is_damaged: is_damaged.clone(),
            is_outgrown: is_outgrown.clone(),
            dropped,
            last,
        };

        let thread = IoThread { node: format!("core {core}"), kind: "checkpoints", core };
        control.clone().spawn_io(thread, move |control| writer.run(control))?;

        Ok(CoreCheckpoints {
            at: Epoch(if coordinator.cuts_at_once { 1 } else { coordinator.every }),
            postponed: None,
            awaits_previous: false,
            version: coordinator.complete() + 1,
            base: is_base.then_some(version),
            coordinator,
            is_damaged,
            is_outgrown,
            to_writer,
            waiting: VecDeque::new(),
            taken,
            full_at: None,
            sliced_at: Instant::now(),
            blocks: Vec::new(),
            cut: None,
            has_cut: false,
            has_cut_last: false,
        })
    }
}

impl CoreCheckpoints {
    /// Whether rows and marks of an epoch may be processed: not if it is after the next cut.
    pub(crate) fn allows(&self, epoch: Epoch) -> bool {
        epoch <= self.postponed.map_or(self.at, |(until, _)| until)
    }

    /// Whether the core may cut, as the previous checkpoint is complete.
    pub(crate) fn may_cut(&self) -> bool {
        !self.is_capturing() && !self.awaits_previous
    }

    /// Whether a part of the last cut has yet to reach the writer.
    pub(crate) fn is_capturing(&self) -> bool {
        self.cut.is_some() || !self.waiting.is_empty()
    }

    /// Follows the next cut while it is postponed, and fixes it once the previous checkpoint is complete: all cores then choose
    /// the same epoch, which none has passed. `output_bytes` counts what sinks keep until a checkpoint. Returns whether it has moved.
    pub(crate) fn move_next_cut(&mut self, output_bytes: impl FnOnce() -> u64) -> bool {
        if self.can_fix_next_cut() {
            self.at = self.at.max(self.coordinator.next_cut());
            self.postponed = None;
            self.awaits_previous = false;
            return true;
        }

        let postponement = &self.coordinator.postponement;
        let until = postponement.cut_after(self.version - 1);
        if !self.awaits_previous || until <= self.at {
            return false;
        }

        let bytes = output_bytes();
        let first_bytes = self.postponed.map_or(bytes, |(_, first_bytes)| first_bytes);
        let postponed = Some((if bytes - first_bytes < postponement.core_bytes_max() { until } else { self.at }, first_bytes));
        std::mem::replace(&mut self.postponed, postponed) != postponed
    }

    /// All nodes have reached the planned cut, but the core may not cut yet.
    pub(crate) fn hold(&self, now_us: i64) {
        if self.awaits_previous {
            self.coordinator.hold(self.at, now_us);
            self.coordinator.postponement.request(self.version - 1, self.at);
        }
    }

    fn can_fix_next_cut(&self) -> bool {
        self.awaits_previous && self.coordinator.complete() + 1 >= self.version
    }

    /// Call it before the last cut, for each node that withholds rows.
    pub(crate) fn note_withheld(&self, rows: tiderace_protocol::WithheldRows) {
        self.coordinator.note_withheld(rows);
    }

    /// Whether the last cut was made.
    pub(crate) fn has_cut_last(&self) -> bool {
        self.has_cut_last
    }

    /// Whether the last cut was handed to the writers, so that the core is done.
    pub(crate) fn is_over(&self) -> bool {
        self.has_cut_last && !self.is_capturing()
    }

    /// Whether the core has time to free the vnodes that a rescale has taken. Output waits for the first capture, and a stop for
    /// the last.
    pub(crate) fn may_free_vnodes(&self) -> bool {
        self.has_cut && !self.has_cut_last && !self.is_capturing()
    }

    /// The version of the next checkpoint.
    pub(crate) fn version(&self) -> u64 {
        self.version
    }

    /// Cuts: the shard's present state and `note` are this core's part of the next checkpoint. `ending` is set if it is
    /// the core's last one.
    pub(crate) fn cut(&mut self, shard: &mut Shard, mut note: CoreNote, time_us: i64, ending: Option<Ending>) -> Result<()> {
        for node in &mut note.nodes {
            node.catalog = node.catalog.take().map(|entry| entry.stored(shard));
        }
        self.sliced_at = Instant::now();

        let state_bytes = shard.state_bytes();
        let is_large = state_bytes > WHOLE_BYTES_MAX;
        let wants_whole = self.is_damaged.load(Ordering::Relaxed) || !is_large && self.is_outgrown.load(Ordering::Relaxed);
        let base = self.base.filter(|_| !wants_whole);
        let kind = shard.begin_capture(self.version, base).map_err(|e| tables_failed(self.coordinator.directory.path(), &e))?;
        self.waiting.push_back(ToWriter::Begin(self.version, kind));

        self.cut = Some(Box::new(Cut { note, time_us, ending, state_bytes }));
        self.has_cut = true;
        self.has_cut_last = ending.is_some();
        self.base = Some(self.version);
        self.version += 1;
        self.at = Epoch(self.at.0 + self.coordinator.every);
        self.awaits_previous = true;
        Ok(())
    }

    /// Advances the capture once per turn, at the writer's pace. Returns whether more work is ready.
    pub(crate) fn turn(&mut self, shard: &mut Shard) -> bool {
        if !self.awaits_previous {
            shard.confirm_cut();
        }

        if !self.is_capturing() {
            return false;
        }

        // A long turn changes much state. With one slice for each, the capture would still be running at the next cut.
        let now = Instant::now();
        let until = now + ((now - self.sliced_at) / 4).min(TURN_MAX);
        loop {
            let more = self.slice(shard);
            self.sliced_at = Instant::now();
            if !more || self.cut.is_none() || !self.waiting.is_empty() || self.sliced_at >= until {
                return more;
            }
        }
    }

    fn slice(&mut self, shard: &mut Shard) -> bool {
        let before = self.waiting.len();
        if self.waiting.is_empty() && self.cut.is_some() {
            let more = shard.capture_slice(SLICE_BYTES, &mut self.blocks);
            self.waiting.extend(self.blocks.drain(..).map(ToWriter::Block));
            if !more {
                self.waiting.extend(self.cut.take().map(ToWriter::End));
            }
            if self.waiting.is_empty() {
                return !shard.is_capture_waiting();
            }
        }

        self.full_at = None;
        while let Some(next) = self.waiting.pop_front() {
            // Load before sending, so that capacity freed in between is noticed.
            let taken = self.taken.load(Ordering::Acquire);
            match self.to_writer.try_send(next) {
                Ok(()) => {}
                Err(TrySendError::Full(next)) => {
                    self.full_at = Some(taken);
                    self.waiting.push_front(next);
                    break;
                }
                // The writer has failed, and the job with it.
                Err(TrySendError::Disconnected(_)) => {
                    self.waiting.clear();
                    self.cut = None;
                }
            }
        }

        self.waiting.len() != before || self.waiting.is_empty()
    }

    /// Whether the previous checkpoint has completed, or the writer's queue was full and now has capacity.
    pub(crate) fn has_news(&self) -> bool {
        self.can_fix_next_cut() || self.full_at.is_some_and(|taken| taken != self.taken.load(Ordering::Acquire))
    }
}

/// The thread that writes a core's checkpoints.
struct Writer {
    checkpoints: Checkpoints<Box<dyn Device + Send>>,
    coordinator: Arc<Coordinator>,
    vnodes: u32,
    captured: Captured,
    is_damaged: Arc<AtomicBool>,
    is_outgrown: Arc<AtomicBool>,
    /// The vnodes whose earlier blocks the next checkpoint must not build on.
    dropped: Vec<u32>,
    last: LastTables,
}

/// Captured state on its way to the writer's thread.
struct Captured {
    blocks: Receiver<ToWriter>,
    taken: Arc<AtomicU64>,
    core: CoreId,
}

impl Captured {
    /// The next command; `None` when the job was aborted or the core has ended. Receiving it may free capacity that the core is
    /// waiting for.
    fn next(&self, control: &Control) -> Option<ToWriter> {
        self.next_before(control, None).ok()
    }

    fn next_before(&self, control: &Control, deadline: Option<Instant>) -> Result<ToWriter, RecvTimeoutError> {
        let next = loop {
            // After an abort, the core ends and closes the channel.
            match self.blocks.recv_timeout(SCRUB_INTERVAL) {
                Err(RecvTimeoutError::Timeout) if control.is_aborted() => return Err(RecvTimeoutError::Disconnected),
                Err(RecvTimeoutError::Timeout) if deadline.is_none_or(|deadline| Instant::now() < deadline) => {}
                received => break received?,
            }
        };

        self.taken.fetch_add(1, Ordering::Release);
        control.wake_core(self.core);
        Ok(next)
    }
}

impl Writer {
    /// Waits for the next capture, and checks the files of the last one meanwhile.
    fn next_checkpoint(&mut self, control: &Control, folder: &Path) -> Option<ToWriter> {
        loop {
            match self.captured.next_before(control, Some(Instant::now() + SCRUB_INTERVAL)) {
                Ok(next) => return Some(next),
                Err(RecvTimeoutError::Disconnected) => return None,
                Err(RecvTimeoutError::Timeout) => drop(self.scrub(folder)),
            }
        }
    }

    /// Returns a file that the newest capture needs but lacks, and has the next capture replace it.
    fn scrub(&mut self, folder: &Path) -> Option<String> {
        // A device that fails here fails the next write, too.
        let file = self.checkpoints.missing_files().ok()?.first()?.to_string();
        if !self.is_damaged.swap(true, Ordering::Relaxed) {
            tracing::warn!(folder = %folder.display(), file, "a file of the checkpoint is missing or truncated; the next checkpoint will replace it");
        }
        Some(file)
    }

    fn run(mut self, control: &Control) -> Result<()> {
        let core = self.captured.core;
        let folder = self.coordinator.directory.folder(core);
        let failed = |e: CheckpointError| tables_failed(&folder, &e);
        while let Some(first) = self.next_checkpoint(control, &folder) {
            let ToWriter::Begin(version, kind) = first else {
                return Err(Diagnostic::new(Code::Internal, "received a block outside a checkpoint"));
            };

            control.checkpoints.add(0);
            let mut writer = self.checkpoints.begin(version, self.vnodes).map_err(failed)?;
            writer.begin_all(kind);
            for vnode in self.dropped.drain(..) {
                writer.begin_part(Part::Vnode(vnode), CaptureKind::Whole);
            }

            let cut = loop {
                match self.captured.next(control) {
                    Some(ToWriter::Block(block)) => writer.push(&block).map_err(failed)?,
                    Some(ToWriter::End(cut)) => break cut,
                    Some(ToWriter::Begin(..)) => {
                        return Err(Diagnostic::new(Code::Internal, "a checkpoint began before the previous one ended"));
                    }
                    None => return Ok(()),
                }
            };

            // A stop waits for the last checkpoint, so merging is left to the next run.
            let is_merged = cut.ending.is_none() && cut.state_bytes > WHOLE_BYTES_MAX && !writer.is_dense(cut.state_bytes);
            let compacted = if is_merged { writer.compact() } else { Ok(()) };
            let is_damaged = match compacted {
                Ok(()) => false,
                Err(error @ CheckpointError::Damaged { .. }) => {
                    tracing::warn!(folder = %folder.display(), %error, "the next checkpoint will replace the unreadable data");
                    true
                }
                Err(error) => return Err(failed(error)),
            };

            let columns = columns::of_note(&cut.note).map_err(|e| unusable(&folder, &e))?;
            let tables = writer.commit(cut.note.records, &columns).map_err(failed)?;
            control.checkpoints.set_state(core, tables.block_bytes(), self.coordinator.directory.has_movable_vnodes());

            let before = lock(&self.last)[0].take();
            *lock(&self.last) = [Some(tables), before];
            self.is_damaged.store(is_damaged, Ordering::Relaxed);

            // No later capture would replace the file, and the last committed checkpoint may not need it.
            if let Some(file) = self.scrub(&folder).filter(|_| cut.ending.is_some()) {
                return Err(damaged(&folder, &file, "the file was removed while the job ran"));
            }

            self.is_outgrown.store(!self.checkpoints.parts_to_rewrite().is_empty(), Ordering::Relaxed);
            let checksum = Some(self.coordinator.directory.write_note(version, core, &cut.note)?);
            let data = std::fs::metadata(folder.join(format!("shard-{version:020}.data")));
            control.checkpoints.add(data.map_or(0, |file| file.len()));
            self.coordinator.note_positions(core, &cut.note);
            self.coordinator.written(core, CorePart { version, checksum }, cut.time_us, cut.ending);
            if cut.ending.is_some() {
                return Ok(());
            }
        }

        Ok(())
    }
}

pub(crate) fn tables_failed(folder: &Path, error: &CheckpointError) -> Diagnostic {
    match error {
        CheckpointError::NoSuchVersion { version } => damaged(folder, &format!("manifest-{version:020}"), "the file is missing"),
        CheckpointError::Damaged { .. } | CheckpointError::Device(DeviceError::NotFound { .. }) => {
            damaged(folder, "", error.to_string().as_str())
        }
        CheckpointError::Store(error) => store_failed("the state directory", error),
        _ => unusable(folder, error),
    }
}
