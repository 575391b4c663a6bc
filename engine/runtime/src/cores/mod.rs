//! Ring 0: the loop of one core, without a lock, a wait or a call that may block.
//!
//! ```text
//! rings ─▶ inboxes ─▶ nodes, the last ones first ─▶ poll sources with downstream capacity ─▶ end epochs that are due ─▶ (sleep)
//! ```
//! Nodes near the sinks run first, one batch at a time, so that work in progress leaves before more is taken in. A node that
//! returns [`Progress::More`] for a mark or a batch gets its next slice in the next turn: rows, marks and sources are processed
//! in between.

pub(crate) mod affinity;
pub(crate) mod backfill;
mod cut;
pub(crate) mod early_epochs;
pub(crate) mod fan_out;
pub(crate) mod gate;
mod import;
mod index_order;
pub(crate) mod inline;
pub(crate) mod netting;
mod open;
mod pause;
mod refused;
mod report;
pub(crate) mod sink;
pub(crate) mod source;
pub(crate) mod steps;
pub(crate) mod thread;
mod timing;
mod work_clock;

use std::cell::OnceCell;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use arrow::array::{Int64Array, RecordBatch, StringArray};

use self::backfill::BackfillReader;
use self::early_epochs::EarlyEpochs;
use self::fan_out::FanOut;
use self::index_order::IndexOrder;
pub(crate) use self::open::{CorePlan, LoadedCore, make_operators};
use self::pause::Pause;
use self::sink::SinkStage;
use self::source::{Polled, SourceStage, SourceStep};
use self::timing::NodeTimes;
use self::work_clock::WorkClock;
use crate::batch::DeltaBatch;
use crate::checkpoint::core_state::CoreState;
use crate::checkpoint::{Catalog, CoreCheckpoints};
use crate::connect::Rejected;
use crate::control::{Control, at_node};
use crate::error::{Code, Diagnostic, Result};
use crate::exchange::inbox::{Inbox, LaneMark};
use crate::exchange::{Exchange, lane_bytes_max};
use crate::ids::{CoreId, Epoch};
use crate::operators::{OpCx, Operator, Output, PORT_MAIN, PORT_REJECTED, Port, Progress, RowAccounts, rejected_schema};
use crate::options::env::Env;
use crate::progress::profile::Profiler;
use crate::progress::{CoreProgress, NodeKind};
use crate::time::TickSchedule;

/// Maximum batches and slices per turn, before rings, sources and the clock are checked again.
const STEPS_MAX: usize = 32;
/// Maximum number of epochs in flight on a core.
const EPOCHS_MAX: u64 = 32;
/// How long a node waits for its state before it runs anyway and blocks on the device; needed if memory is too small for the
/// requested state.
const WAIT_MAX_US: i64 = 200_000;
/// The same while records are being read: on a slow disk, reading their whole pages instead would take far longer.
const READ_WAIT_MAX_US: i64 = 10_000_000;
/// The longest sleep, µs.
const SLEEP_US_MAX: i64 = 100_000;
/// Progress is published at marks, and after this long without one, so that a stalled job shows where it is stuck.
const PUBLISH_US_MAX: i64 = 500_000;
/// In throughput mode, a busy core gathers rows for an idle one for at most this long, µs.
const GATHER_US_MAX: i64 = 1_000;
/// Above this share of the budget, sources get a quarter of their capacity.
const PRESSURE_PERCENT: usize = 80;

enum Stage {
    Source(SourceStage),
    Operator(Box<dyn Operator>),
    Union,
    Sink(SinkStage),
}

impl Stage {
    /// Bytes that a sink buffers for the current epoch; 0 for other nodes.
    fn netted_bytes(&self) -> usize {
        match self {
            Self::Sink(sink) => sink.netted_bytes(),
            Self::Source(_) | Self::Operator(_) | Self::Union => 0,
        }
    }

    fn is_woken(&self) -> bool {
        matches!(self, Self::Operator(operator) if operator.is_woken())
    }

    fn kind(&self) -> NodeKind {
        match self {
            Self::Source(_) => NodeKind::Source,
            Self::Operator(_) | Self::Union => NodeKind::Operator,
            Self::Sink(_) => NodeKind::Sink,
        }
    }
}

/// A node on this core.
struct Node {
    name: String,
    stage: Stage,
    accounts: RowAccounts,
    /// The mark that it is processing.
    firing: Option<LaneMark>,
    /// The turn of its last slice.
    sliced: u64,
    /// Rows that it is processing.
    held: Option<Held>,
    /// Rows that it gets before those of its inbox.
    backfill: BackfillReader,
    /// When it began to wait for state, µs.
    waits_since_us: Option<i64>,
    pause: Pause,
    order: IndexOrder,
    /// It has completed the last mark.
    done: bool,
    /// This node or a downstream one buffers data until event time advances.
    waits_for_time: bool,
    fan_out: FanOut,
    times: NodeTimes,
    rows_in: u64,
    rows_out: u64,
    bytes_in: u64,
    /// How much the shard grew during its calls.
    state_bytes: i64,
}

/// The rest of a batch that a node is processing, or whose state is being loaded.
struct Held {
    port: Port,
    rest: DeltaBatch,
    /// Its state is loaded.
    is_prepared: bool,
}

/// The result of a step.
#[derive(PartialEq, Eq)]
enum Stepped {
    Nothing,
    Worked,
}

/// One core of a job.
pub(crate) struct Core {
    id: CoreId,
    control: Arc<Control>,
    env: Box<dyn Env>,
    nodes: Vec<Node>,
    /// The source nodes of each lockstep group.
    lockstep_groups: Vec<Vec<usize>>,
    /// Whether a source is read in [steps].
    has_steps: bool,
    /// Set if epochs end as soon as the input is idle.
    early: Option<EarlyEpochs>,
    /// Whether small pieces for other cores wait while this one has work, and when they were last released.
    gathers_while_busy: bool,
    released_us: i64,
    inboxes: Vec<Inbox>,
    exchange: Exchange,
    state: CoreState,
    catalog: Catalog,
    /// See [`crate::checkpoint::CoreNote::routes_by_prefix`].
    routes_by_prefix: bool,
    profiler: Option<Profiler>,
    checkpoints: Option<CoreCheckpoints>,
    out: Output,
    /// The node that is being called, for the message when it panics.
    current: usize,
    turn: u64,
    /// Bytes that all sinks buffer for the current epoch.
    netted_bytes: usize,
    edge_bytes_max: usize,
    /// The byte limit of each lane in this turn.
    lane_bytes_max: usize,
    work: WorkClock,
    poll_rows: usize,
    tick_us: i64,
    progress: CoreProgress,
    idle_us: i64,
    started_us: i64,
    published_us: i64,
    /// Off in [inline] mode, where reading the clock takes longer than many calls.
    times_nodes: bool,
    /// Whether a mark was completed since progress was last published.
    marks_completed: bool,
}

impl Core {
    /// Notes the CPU that this core was pinned to.
    pub fn pinned(&mut self, cpu: usize) {
        self.progress.cpu = Some(cpu);
    }

    /// The kind and name of the node that was called last.
    pub fn current(&self) -> (&'static str, &str) {
        self.nodes.get(self.current).map_or(("core", ""), |node| (stage_name(&node.stage), &node.name))
    }

    /// Runs until everything is done, or the job is aborted. Publishes its progress in any case.
    pub fn run(&mut self, schedule: TickSchedule) -> Result<()> {
        self.start(schedule);
        let ran = self.run_turns();
        ran.and(self.finish())
    }

    fn start(&mut self, schedule: TickSchedule) {
        for (node, inbox) in self.nodes.iter_mut().zip(&mut self.inboxes) {
            inbox.start_at(schedule.time_us(Epoch(0)));
            if let Stage::Source(source) = &mut node.stage {
                source.start(schedule);
            }
        }

        self.started_us = self.env.now_us();
        self.tick_us = schedule.interval_us();
        self.published_us = self.started_us;
    }

    fn finish(&mut self) -> Result<()> {
        self.control.clone().publish_last(self.id, |snapshot| self.fill(snapshot));
        let busy = self.nodes.iter().map(|node| node.times.busy);
        self.profiler.take().map_or(Ok(()), |profiler| profiler.finish(busy))
    }

    fn run_turns(&mut self) -> Result<()> {
        let mut turn_us = self.env.now_us();
        while !self.control.is_aborted() {
            let idle_before = self.idle_us;
            let began = Instant::now();
            let worked = self.turn(turn_us)?;
            let mut work_before_sleep = None;
            if self.is_loading() {
                self.state.poll_loads(!worked);
            } else if !worked {
                if self.has_ended() {
                    break;
                }
                // A sleep counts as work if a node waits for a lookup.
                let is_idle = self.nodes.iter().all(|node| node.waits_since_us.is_none());
                work_before_sleep = is_idle.then(|| began.elapsed());
                self.sleep();
            }
            self.work.advance(work_before_sleep.unwrap_or_else(|| began.elapsed()), &self.control.work_ns);

            let now_us = self.env.now_us();
            let busy_us = now_us - turn_us - (self.idle_us - idle_before);
            self.progress.longest_turn = self.progress.longest_turn.max(micros(busy_us));
            turn_us = now_us;
        }

        Ok(())
    }

    fn begin_turn(&mut self, now_us: i64) {
        self.turn += 1;
        let each = lane_bytes_max(self.state.shard.budget_bytes(), self.used_bytes(), self.exchange.lane_count());
        let is_any_paused = self.update_pauses(now_us);
        self.lane_bytes_max = if self.multiplies() || is_any_paused { 1 } else { each.clamp(1, self.edge_bytes_max.max(1)) };
    }

    /// Does a bounded amount of each kind of work; returns whether there was any.
    fn turn(&mut self, now_us: i64) -> Result<bool> {
        self.begin_turn(now_us);
        let mut worked = self.exchange.pump(&mut self.inboxes)?;
        let began = self.times_nodes.then(Instant::now);
        let has_run = self.run_nodes()?;
        worked |= has_run;
        if self.work.allows_polls(began.filter(|_| has_run).map(|began| began.elapsed())) {
            worked |= self.poll_sources(now_us)?;
        }

        worked |= self.cut_marks(now_us)?;
        worked |= self.state.turn()?;
        worked |= self.release_pieces(worked, now_us)?;

        // After the nodes have run, or one that has completed an early epoch might seem to have passed the cut.
        worked |= self.learn_of_early_epoch();
        worked |= self.advance_checkpoint()?;
        worked = worked || self.end_idle_epoch(now_us);
        worked |= self.may_free_vnodes() && self.state.shard.free_hidden();

        if self.marks_completed || now_us - self.published_us >= PUBLISH_US_MAX {
            self.publish(now_us);
        }

        Ok(worked)
    }

    fn publish(&mut self, now_us: i64) {
        self.published_us = now_us;
        self.marks_completed = false;
        self.control.clone().publish(self.id, |snapshot| self.fill(snapshot));
    }

    /// Whether something waits for state, which must be polled.
    fn is_loading(&self) -> bool {
        self.nodes.iter().any(|node| node.waits_since_us.is_some() && !node.stage.is_woken())
            || self.state.shard.is_capture_waiting()
            || self.state.shard.is_freeing_waiting() && self.may_free_vnodes()
    }

    fn has_ended(&mut self) -> bool {
        self.is_done() && self.checkpoints.as_ref().is_none_or(CoreCheckpoints::is_over)
    }

    /// Sends gathered rows to readers that have nothing else to do, unless more rows are likely to join them soon.
    fn release_pieces(&mut self, is_busy: bool, now_us: i64) -> Result<bool> {
        self.exchange.send_credit();
        // Lanes that take one frame at a time need small frames.
        if is_busy && self.gathers_while_busy && self.lane_bytes_max > 1 && now_us - self.released_us < GATHER_US_MAX {
            return Ok(false);
        }
        self.released_us = now_us;
        self.exchange.release_idle(&mut self.inboxes)
    }

    fn run_nodes(&mut self) -> Result<bool> {
        let mut steps = 0;
        let mut at = self.nodes.len();

        // The rest of a turn visits each node, so an epoch of a large graph must not take many turns.
        while at > 0 && steps < STEPS_MAX.max(self.nodes.len()) {
            at -= 1;
            if self.has_work(at) && self.step(at)? == Stepped::Worked {
                steps += 1;
                at = self.exchange.last_reader(at).unwrap_or(at) + 1;
            }
        }

        Ok(steps > 0)
    }

    fn has_work(&self, at: usize) -> bool {
        let node = &self.nodes[at];
        !self.inboxes[at].is_empty() || node.firing.is_some() || node.held.is_some() || !node.backfill.is_done()
    }

    fn has_room(&mut self, at: usize) -> bool {
        if self.waits_for_index(at) || self.waits_for_commit(at) {
            return false;
        }

        let has_room = match &mut self.nodes[at].stage {
            Stage::Sink(sink) => sink.has_room(),
            Stage::Source(_) | Stage::Operator(_) | Stage::Union => {
                self.exchange.has_room(at, &self.inboxes, self.lane_bytes_max, self.work.time())
            }
        };
        self.nodes[at].times.full.set_running(!has_room);
        has_room
    }

    /// Whether an epoch is before the next cut.
    fn allows(&self, epoch: Epoch) -> bool {
        self.checkpoints.as_ref().is_none_or(|checkpoints| checkpoints.allows(self.tick_of(epoch)))
    }

    /// The number of an epoch without those that [end early](early_epochs), in which checkpoints are planned.
    fn tick_of(&self, epoch: Epoch) -> Epoch {
        self.early.as_ref().map_or(epoch, |early| early.tick_of(epoch))
    }

    /// Processes one batch, or one slice of a mark.
    fn step(&mut self, at: usize) -> Result<Stepped> {
        if !self.allows(self.inboxes[at].epoch()) {
            return Ok(Stepped::Nothing);
        }
        if self.nodes[at].held.is_none() && !self.nodes[at].backfill.is_done() {
            return self.feed_backfill(at);
        }

        let node = &mut self.nodes[at];
        if node.done {
            return Ok(Stepped::Nothing);
        }

        if node.held.is_some() {
            if node.sliced == self.turn || !self.has_room(at) {
                return Ok(Stepped::Nothing);
            }
            let held = self.nodes[at].held.take();
            return held.map_or(Ok(Stepped::Nothing), |held| self.feed_node(at, held));
        }

        let mut stepped = Stepped::Nothing;
        if node.firing.is_none() {
            if self.inboxes[at].take_marks() {
                stepped = Stepped::Worked;
            }
            node.firing = self.inboxes[at].aligned();
        }

        if let Some(mark) = node.firing {
            if node.sliced == self.turn || !self.has_room(at) {
                return Ok(stepped);
            }
            self.fire(at, mark)?;
            return Ok(if self.nodes[at].waits_since_us.is_some() { stepped } else { Stepped::Worked });
        }

        if !self.inboxes[at].has_rows() || self.nodes[at].pause.until_us().is_some() || !self.has_room(at) {
            return Ok(stepped);
        }

        let lanes = self.inboxes[at].lanes();
        let start = if lanes > 1 { self.env.choose(lanes) } else { 0 };
        let Some((lane, port, batch, bytes)) = self.inboxes[at].pop(start) else { return Ok(stepped) };

        self.exchange.took(at, lane, bytes);
        if let Some(profiler) = &mut self.profiler {
            profiler.count_keys(at, port, &batch.rows)?;
        }

        let node = &mut self.nodes[at];
        node.rows_in += batch.num_rows() as u64;
        node.bytes_in += bytes as u64;
        node.fan_out.begin(batch.num_rows(), node.rows_out, &self.control.multiplying);
        self.feed_node(at, Held { port, rest: batch, is_prepared: false })
    }

    /// Feeds the next batch of a node's backfill. All of it belongs to the first epoch, and so to one checkpoint.
    fn feed_backfill(&mut self, at: usize) -> Result<Stepped> {
        if !self.has_room(at) {
            return Ok(Stepped::Nothing);
        }
        let node = &mut self.nodes[at];
        let Some((port, rest)) = node.backfill.read()? else { return Ok(Stepped::Worked) };
        node.rows_in += rest.num_rows() as u64;
        node.fan_out.begin(rest.num_rows(), node.rows_out, &self.control.multiplying);
        self.feed_node(at, Held { port, rest, is_prepared: false })
    }

    /// Feeds rows to a node. The rest of the batch is kept until the next turn, and the whole batch until its state is loaded.
    fn feed_node(&mut self, at: usize, mut held: Held) -> Result<Stepped> {
        if !held.is_prepared && self.state.shard.has_device() && matches!(self.nodes[at].stage, Stage::Operator(_)) {
            let prepared = self.call(at, |stage, cx, _| {
                let Stage::Operator(operator) = stage else { return Ok(Progress::Done) };
                Ok(if operator.prepare(held.port, &held.rest, cx)? { Progress::Done } else { Progress::Waiting })
            })?;
            if prepared == Progress::Waiting {
                self.hold(at, held);
                return Ok(Stepped::Nothing);
            }
        }

        held.is_prepared = true;
        let progress = self.call(at, |stage, cx, out| {
            match stage {
                Stage::Operator(operator) => return operator.on_part(held.port, &mut held.rest, cx, out),
                Stage::Union => out.emit(PORT_MAIN, held.rest.take()),
                Stage::Sink(sink) => sink.on_delta(cx.epoch, held.rest.take(), cx.rows)?,
                Stage::Source(_) => {}
            }
            Ok(Progress::Done)
        })?;
        let node = &mut self.nodes[at];

        // A stateless node's output per row is bounded by the row or by the query.
        if matches!(&node.stage, Stage::Operator(it) if it.tables().is_some() || it.looked_up_index().is_some()) {
            node.fan_out.note(node.rows_out, &self.control.multiplying);
        }

        if progress != Progress::Done {
            self.hold(at, held);
        } else if held.rest.num_rows() > 0 {
            let node = &self.nodes[at].name;
            return Err(Diagnostic::new(
                Code::Internal,
                format!("operator `{node}` reported a batch as done, but left rows unprocessed"),
            ));
        }

        Ok(if progress == Progress::Waiting { Stepped::Nothing } else { Stepped::Worked })
    }

    fn hold(&mut self, at: usize, held: Held) {
        let node = &mut self.nodes[at];
        node.held = Some(held);
        node.sliced = self.turn;
    }

    /// Processes one slice of a mark; passes the mark on when the node is done with it.
    fn fire(&mut self, at: usize, mut mark: LaneMark) -> Result<()> {
        let has_input_ended = mark.mark.last;
        if let Stage::Sink(sink) = &self.nodes[at].stage {
            sink.delay_end(&mut mark.mark);
        }

        let progress = self.call(at, |stage, cx, out| match stage {
            Stage::Operator(operator) => operator.on_mark(&mark.mark, cx, out),
            Stage::Sink(sink) => sink.on_mark(&mark.mark, cx.rows),
            Stage::Union | Stage::Source(_) => Ok(Progress::Done),
        })?;

        let node = &mut self.nodes[at];
        match progress {
            Progress::More | Progress::Waiting => node.sliced = self.turn,
            Progress::Done => {
                node.firing = None;
                node.done = mark.mark.last;
                node.fan_out.step(node.done, &self.control.multiplying);
                self.inboxes[at].complete(&mark);
                if let Stage::Sink(sink) = &mut node.stage
                    && has_input_ended
                    && !node.done
                {
                    sink.note_input_ended();
                    node.firing = self.inboxes[at].aligned();
                }

                let mut passed = mark;
                if let Stage::Operator(operator) = &node.stage {
                    passed.mark.watermark = operator.output_watermark(mark.mark.watermark);
                    passed.idle &= !operator.owes_rows();
                }
                self.exchange.mark(at, passed, &mut self.inboxes)?;
                self.marks_completed = true;
            }
        }

        Ok(())
    }

    /// Calls a node with its context, delivers what it emits, and updates its counters.
    fn call(
        &mut self,
        at: usize,
        work: impl FnOnce(&mut Stage, &mut OpCx<'_>, &mut Output) -> Result<Progress>,
    ) -> Result<Progress> {
        self.current = at;
        let node = &mut self.nodes[at];
        let inbox = &self.inboxes[at];
        let used = self.state.shard.used_bytes() + node.stage.netted_bytes();
        let wait_max_us = if self.state.shard.is_reading() { READ_WAIT_MAX_US } else { WAIT_MAX_US };
        let may_wait = node.waits_since_us.is_none_or(|since_us| self.env.now_us() - since_us < wait_max_us);
        let mut cx = OpCx {
            shard: &mut self.state.shard,
            core: self.id,
            epoch: inbox.epoch(),
            watermark: inbox.watermark(),
            time_us: inbox.time_us(),
            may_wait,
            rows: &mut node.accounts,
        };

        let began = self.times_nodes.then(Instant::now);
        let progress = work(&mut node.stage, &mut cx, &mut self.out)
            .map_err(|failure| at_node(failure, stage_name(&node.stage), &node.name))?;
        let change = (self.state.shard.used_bytes() + node.stage.netted_bytes()) as i64 - used as i64;
        node.state_bytes += change;
        node.times.busy += began.map_or(Duration::ZERO, |began| began.elapsed());
        node.times.waiting.set_running(progress == Progress::Waiting);

        if let Some(profiler) = &mut self.profiler {
            profiler.note_state(at, node.state_bytes);
        }

        if matches!(node.stage, Stage::Sink(_)) {
            self.netted_bytes = self.netted_bytes.saturating_add_signed(change as isize);
        }

        node.waits_since_us = match progress {
            Progress::Waiting => Some(node.waits_since_us.unwrap_or_else(|| self.env.now_us())),
            Progress::Done | Progress::More => None,
        };
        if !self.state.settle(self.netted_bytes)? {
            return Err(self.memory_exceeded());
        }

        self.deliver(at)?;
        Ok(progress)
    }

    fn deliver(&mut self, at: usize) -> Result<()> {
        let mut batches = std::mem::take(&mut self.out.batches);
        for (port, batch) in batches.drain(..) {
            if port == PORT_MAIN {
                self.nodes[at].rows_out += batch.num_rows() as u64;
            }
            self.send(at, port, batch)?;
        }

        self.out.batches = batches;
        if !self.nodes[at].accounts.dead_letters.is_empty() {
            let letters = std::mem::take(&mut self.nodes[at].accounts.dead_letters);
            self.send(at, PORT_REJECTED, rejected_batch(&letters)?)?;
        }

        Ok(())
    }

    fn send(&mut self, at: usize, port: Port, batch: DeltaBatch) -> Result<()> {
        debug_assert!((0..batch.num_rows()).all(|row| batch.weights.get(row) != 0), "no zero weight leaves a node");
        self.exchange.send(at, port, batch, &mut self.inboxes).map_err(|failure| {
            let node = &self.nodes[at];
            at_node(failure, stage_name(&node.stage), &node.name)
        })
    }

    /// Memory that counts against the budget: state, and the sinks' buffers for the current epoch.
    fn used_bytes(&self) -> usize {
        self.state.shard.used_bytes() + self.netted_bytes
    }

    fn multiplies(&self) -> bool {
        self.control.multiplying.load(Ordering::Relaxed) > 0
    }

    fn is_under_pressure(&self) -> bool {
        self.used_bytes() / 100 * 100 > self.state.shard.budget_bytes() / 100 * PRESSURE_PERCENT
    }

    /// Has the sources of each lockstep group take one message each, or none. Their marks are due together, so they cut between
    /// the same messages.
    fn agree_on_steps(&mut self, lane_bytes_max: usize) {
        for group in &self.lockstep_groups {
            let mut step = SourceStep::Take;
            for &at in group {
                if let Stage::Source(source) = &mut self.nodes[at].stage {
                    step = step.min(source.next_step());
                }
            }

            let has_room = group.iter().all(|at| self.exchange.has_room(*at, &self.inboxes, lane_bytes_max, self.work.time()));
            for &at in group {
                if let Stage::Source(source) = &mut self.nodes[at].stage {
                    source.set_step(if has_room { step } else { SourceStep::Wait });
                    if !has_room {
                        source.hold_back();
                    }
                }
            }
        }
    }

    fn poll_sources(&mut self, now_us: i64) -> Result<bool> {
        let mut worked = false;
        let stopped = self.control.is_stopped();
        let share = if self.is_under_pressure() { 4 } else { 1 };
        let poll_rows = if self.multiplies() { self.poll_rows.min(fan_out::POLL_ROWS) } else { self.poll_rows };
        let lane_bytes_max = (self.lane_bytes_max / share).max(1);
        self.agree_on_steps(lane_bytes_max);
        self.choose_file();

        for at in 0..self.nodes.len() {
            let is_allowed = matches!(&self.nodes[at].stage, Stage::Source(source) if self.allows(source.epoch()));
            let Node { stage: Stage::Source(source), times, .. } = &mut self.nodes[at] else { continue };

            if source.is_closed() {
                times.full.set_running(false);
                continue;
            }

            if !is_allowed {
                times.full.set_running(true);
                source.hold_back();
                continue;
            }

            if stopped {
                source.stop(now_us);
            }

            let is_full = !source.must_poll() && !self.exchange.has_room(at, &self.inboxes, lane_bytes_max, self.work.time());
            times.full.set_running(is_full);
            if is_full {
                source.hold_back();
                continue;
            }

            self.current = at;
            let node = &mut self.nodes[at];
            let Stage::Source(source) = &mut node.stage else { continue };

            let rows_max = source.fit_polls(self.work.time(), self.work.poll_rows_min()).min(poll_rows / share).max(1);
            let began = self.times_nodes.then(Instant::now);
            let polled = source
                .poll(now_us, &mut *self.env, rows_max, &mut node.accounts, &mut self.out)
                .map_err(|failure| at_node(failure, "source", &node.name))?;
            if polled == Polled::Some {
                node.times.busy += began.map_or(Duration::ZERO, |began| began.elapsed());
                worked = true;
                if let Some(early) = &mut self.early {
                    early.note_input();
                }
                (node.rows_in, node.bytes_in) = source.read();
                self.deliver(at)?;
            }
        }

        Ok(worked)
    }

    /// Whether a source may end `epoch`: it is before the next cut, and not too far ahead of the other nodes. `slowest` keeps
    /// their earliest epoch for the next source.
    fn may_end(&self, epoch: Epoch, slowest: &OnceCell<Option<u64>>) -> bool {
        let others =
            self.nodes.iter().zip(&self.inboxes).filter(|(node, _)| !node.done && !matches!(node.stage, Stage::Source(_)));
        self.allows(epoch)
            && slowest
                .get_or_init(|| others.map(|(_, inbox)| inbox.epoch().0).min())
                .is_none_or(|slowest| epoch.0 < slowest + EPOCHS_MAX)
    }

    /// The epoch that the node must end now, if it is a source.
    fn due_epoch(&self, at: usize, now_us: i64, slowest: &OnceCell<Option<u64>>) -> Option<Epoch> {
        let Stage::Source(source) = &self.nodes[at].stage else { return None };
        let is_early = source.can_end_early() && self.early.as_ref().is_some_and(|early| early.is_early(source.epoch()));
        ((is_early || source.is_due(now_us)) && self.may_end(source.epoch(), slowest)).then(|| source.epoch())
    }

    fn cut_marks(&mut self, now_us: i64) -> Result<bool> {
        self.end_step();
        let mut worked = false;

        // In rounds, so that an early epoch that one source finds is also ended by the sources before it.
        let mut has_cut = true;
        while std::mem::take(&mut has_cut) {
            let slowest = OnceCell::new();
            for at in 0..self.nodes.len() {
                let Some(epoch) = self.due_epoch(at, now_us, &slowest) else { continue };
                if !self.end_with_source(at) {
                    continue;
                }

                let is_early = self.early.as_mut().is_some_and(|early| early.claim(epoch));
                let Stage::Source(source) = &mut self.nodes[at].stage else { continue };
                if is_early {
                    source.end_epoch_early();
                }

                let mark = source.cut();
                self.nodes[at].done = mark.mark.last;
                self.exchange.mark(at, mark, &mut self.inboxes)?;
                self.marks_completed = true;
                worked = true;
                has_cut = true;
            }
        }

        Ok(worked)
    }

    fn is_done(&mut self) -> bool {
        self.nodes.iter().all(|node| node.done)
            && self.exchange.is_flushed()
            && self.nodes.iter_mut().all(|node| match &mut node.stage {
                Stage::Sink(sink) => sink.flush(),
                Stage::Source(_) | Stage::Operator(_) | Stage::Union => true,
            })
    }

    /// When an idle core must run again, µs.
    fn due_us(&self, now_us: i64) -> i64 {
        let mut until_us = now_us.saturating_add(SLEEP_US_MAX).min(self.early.as_ref().map_or(i64::MAX, EarlyEpochs::due_us));
        let slowest = OnceCell::new();
        for node in &self.nodes {
            until_us = until_us.min(node.pause.until_us().unwrap_or(i64::MAX));
            if let Stage::Source(source) = &node.stage
                && !source.is_closed()
            {
                if source.due_us() < until_us && self.may_end(source.epoch(), &slowest) {
                    until_us = source.due_us();
                }
                until_us = until_us.min(source.retry_at_us().unwrap_or(i64::MAX));
            }
        }

        until_us
    }

    fn sleep(&mut self) {
        let before_us = self.env.now_us();
        let until_us = self.due_us(before_us);
        let Self { env, control, exchange, nodes, inboxes, id, checkpoints, early, .. } = self;
        let stopped = control.is_stopped();
        let mut ready = || {
            control.is_aborted()
                || checkpoints.as_ref().is_some_and(CoreCheckpoints::has_news)
                || control.is_stopped() != stopped
                || early.as_ref().is_some_and(EarlyEpochs::has_news)
                || exchange.has_news(inboxes)
                || nodes.iter().any(|node| match &node.stage {
                    Stage::Source(source) => source.has_news(),
                    Stage::Sink(sink) => sink.has_news(),
                    Stage::Operator(_) | Stage::Union => false,
                })
        };

        if until_us > before_us {
            env.park(control.wake(*id), until_us - before_us, &mut ready);
        }
        self.idle_us += self.env.now_us() - before_us;
    }
}

fn micros(us: i64) -> Duration {
    Duration::from_micros(u64::try_from(us).unwrap_or(0))
}

fn stage_name(stage: &Stage) -> &'static str {
    match stage {
        Stage::Source(_) => "source",
        Stage::Operator(_) | Stage::Union => "operator",
        Stage::Sink(_) => "sink",
    }
}

/// Rejected rows as rows of [`rejected_schema`].
fn rejected_batch(letters: &[Rejected]) -> Result<DeltaBatch> {
    let position = |bad: &Rejected| bad.position.map(|at| i64::try_from(at).unwrap_or(i64::MAX));
    let rows = RecordBatch::try_new(
        rejected_schema(),
        vec![
            Arc::new(letters.iter().map(|bad| Some(bad.origin.as_str())).collect::<StringArray>()),
            Arc::new(letters.iter().map(position).collect::<Int64Array>()),
            Arc::new(letters.iter().map(|bad| Some(bad.code.to_string())).collect::<StringArray>()),
            Arc::new(letters.iter().map(|bad| Some(bad.message.as_str())).collect::<StringArray>()),
            Arc::new(letters.iter().map(|bad| Some(bad.raw.as_str())).collect::<StringArray>()),
        ],
    );

    rows.map(DeltaBatch::append)
        .map_err(|e| Diagnostic::new(Code::Internal, format!("cannot build a batch of rejected rows: {e}")))
}
