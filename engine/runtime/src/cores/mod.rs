//! Ring 0: the loop of one core, without a lock, a wait or a call that may block.
//!
//! ```text
//! rings ─▶ inboxes ─▶ nodes, the last ones first ─▶ poll sources with downstream capacity ─▶ end epochs that are due ─▶ (sleep)
//! ```
//! Nodes near the sinks run first, one batch at a time, so that work in progress leaves before more is taken in. A node that
//! returns [`Progress::More`] for a mark or a batch gets its next slice in the next turn: rows, marks and sources are processed
//! in between.

pub(crate) mod alignment;
pub mod env;
pub(crate) mod fan_out;
pub(crate) mod netting;
pub(crate) mod sink;
pub(crate) mod source;
pub(crate) mod state;
pub(crate) mod thread;
pub(crate) mod undo;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::Duration;

use arrow::array::{Int64Array, RecordBatch, StringArray};
use tiderace_protocol::Ending;

use self::alignment::Alignment;
use self::env::{Env, EnvFactory};
use self::fan_out::FanOut;
use self::sink::SinkStage;
use self::source::{Polled, Reading, Resume, SourceStage, Step};
use self::state::CoreState;
use crate::batch::DeltaBatch;
use crate::checkpoint::{Catalog, Coordinator, CoreCheckpoints, CoreNote, NodeNote, NodeState, SharedPosition};
use crate::cluster::Placement;
use crate::connect::{CoreInit, Rejected};
use crate::error::{Code, Diagnostic, RefusedRecord, Result};
use crate::exchange::inbox::{Inbox, LaneMark};
use crate::exchange::scatter::VnodeMap;
use crate::exchange::{Exchange, Links, lane_bytes_max};
use crate::graph::{Graph, Role};
use crate::ids::{CoreId, Epoch, NodeId};
use crate::job::control::{Control, at_node};
use crate::job::options::JobOptions;
use crate::job::profile::{Profile, Profiler};
use crate::job::progress::{CoreProgress, CoreSnapshot, NodeKind, NodeProgress, SilentSource};
use crate::operators::{
    OpCx, Operator, Output, PORT_MAIN, PORT_REJECTED, Port, Progress, RowAccounts, RowPolicy, Watermark, rejected_schema,
};
use crate::state::Tables;
use crate::time::TickSchedule;

/// Maximum batches and slices per turn, before rings, sources and the clock are checked again.
const STEPS_MAX: usize = 32;
/// Maximum number of epochs in flight on a core.
const EPOCHS_MAX: u64 = 32;
/// How long a node waits for its state before it runs anyway and blocks on the device; needed if memory is too small for the
/// requested state.
const WAIT_MAX_US: i64 = 200_000;
/// The longest sleep, µs.
const SLEEP_US_MAX: i64 = 100_000;
/// Progress is published at marks, and after this long without one, so that a stalled job shows where it is stuck.
const PUBLISH_US_MAX: i64 = 500_000;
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
    /// When it began to wait for state, µs.
    waits_since_us: Option<i64>,
    /// It has completed the last mark.
    done: bool,
    /// This node or a downstream one buffers data until event time advances.
    waits_for_time: bool,
    fan_out: FanOut,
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

/// Everything a core needs to start.
pub(crate) struct CorePlan {
    /// The dataflow.
    pub graph: Arc<Graph>,
    /// How the job runs.
    pub options: JobOptions,
    /// Which cores are in this process.
    pub placement: Placement,
    /// Which core owns each vnode.
    pub owners: VnodeMap,
    /// Creates a core's clock.
    pub env: EnvFactory,
    /// Sources that wait for each other (`max_drift`).
    pub alignment: Arc<Alignment>,
    /// Shared with the other threads.
    pub control: Arc<Control>,
    /// The job's checkpoints.
    pub checkpoints: Option<Arc<Coordinator>>,
    /// Collects measurements if profiling is enabled.
    pub profile: Option<Arc<Profile>>,
}

/// A core's state, loaded and checked against the plan. Nothing is open yet.
pub(crate) struct LoadedCore {
    state: CoreState,
    checkpoints: Option<CoreCheckpoints>,
    operators: Vec<Option<Box<dyn Operator>>>,
    catalog: Catalog,
    /// In the order of the graph.
    saved: Option<Vec<NodeState>>,
}

impl LoadedCore {
    pub fn load(plan: &CorePlan, id: CoreId) -> Result<Self> {
        let mut state = CoreState::open(&plan.options, id)?;
        let (mut checkpoints, mut saved) = (None, None);
        if let Some(coordinator) = &plan.checkpoints {
            let (opened, states) = CoreCheckpoints::open(coordinator, &plan.control, id, &mut state.shard)?;
            (checkpoints, saved) = (Some(opened), states);
        }
        let (operators, catalog) = make_operators(&plan.graph, id)?;
        let saved = saved.map(|saved| catalog.restore(&plan.graph, saved, &mut state.shard)).transpose()?;
        Ok(Self { state, checkpoints, operators, catalog, saved })
    }
}

/// One core of a job.
pub(crate) struct Core {
    id: CoreId,
    control: Arc<Control>,
    env: Box<dyn Env>,
    nodes: Vec<Node>,
    /// The source nodes of each lockstep group.
    lockstep_groups: Vec<Vec<usize>>,
    inboxes: Vec<Inbox>,
    exchange: Exchange,
    state: CoreState,
    catalog: Catalog,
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
    poll_rows: usize,
    progress: CoreProgress,
    idle_us: i64,
    started_us: i64,
    /// Whether a mark was completed since progress was last published.
    marks_completed: bool,
}

impl Core {
    /// Opens this core's instance of every node.
    pub fn open(plan: &CorePlan, loaded: LoadedCore, links: Links) -> Result<Self> {
        let id = links.core();
        let (graph, options) = (&plan.graph, &plan.options);
        let init = CoreInit { core: id, cores: plan.placement.cores() };
        let LoadedCore { mut state, checkpoints, mut operators, catalog, saved } = loaded;
        let states = saved.as_deref();
        let mut nodes = Vec::with_capacity(graph.nodes.len());
        for (at, node) in graph.nodes.iter().enumerate() {
            let saved = states.map(|states| &states[at]);
            let used = state.shard.used_bytes();
            let opened = match &node.role {
                Role::Source(spec) => {
                    let drift = plan.alignment.slot(node, id);
                    let resume = match (&checkpoints, saved) {
                        (None, _) => Resume::Never,
                        (Some(_), None) => Resume::Start,
                        (Some(_), Some(saved)) => Resume::From(saved),
                    };
                    let tick = Duration::from_millis(options.interval_ms);
                    let reading = Reading { poll_rows: options.poll_rows, tick, resume };
                    SourceStage::open(node, spec, init, drift, &plan.control, reading).map(Stage::Source)
                }
                Role::Operator(factory) => operators[at].take().map_or_else(|| factory(id), Ok).and_then(|mut operator| {
                    operator.place(&|hash| plan.owners.owner(hash) == id);
                    if let Some(saved) = saved.filter(|saved| !saved.numbers.is_empty()) {
                        operator.restore(&saved.numbers)?;
                    }
                    operator.open(&mut state.shard)?;
                    Ok(Stage::Operator(operator))
                }),
                Role::Union => Ok(Stage::Union),
                Role::Sink(spec) => {
                    let share = plan.checkpoints.as_ref().and_then(|coordinator| coordinator.share(id, &node.name));
                    SinkStage::open(node, spec, &node.schema, init, &plan.control, share).map(Stage::Sink)
                }
            };
            let stage = opened.map_err(|failure| at_node(failure, role_name(&node.role), &node.name))?;
            nodes.push(Node {
                name: node.name.clone(),
                stage,
                accounts: RowAccounts { policy: node.policy, node: node.name.clone(), ..RowAccounts::default() },
                firing: None,
                sliced: 0,
                held: None,
                waits_since_us: None,
                done: false,
                waits_for_time: false,
                fan_out: FanOut::default(),
                rows_in: 0,
                rows_out: 0,
                bytes_in: 0,
                state_bytes: state.shard.used_bytes() as i64 - used as i64,
            });
        }
        for at in (0..nodes.len()).rev() {
            if matches!(&nodes[at].stage, Stage::Operator(operator) if operator.waits_for_time()) || nodes[at].waits_for_time {
                nodes[at].waits_for_time = true;
                graph.nodes[at].inputs.iter().for_each(|input| nodes[input.from.0 as usize].waits_for_time = true);
            }
        }
        let (mut exchange, mut inboxes) = Exchange::new(graph, links, plan.owners.clone(), options.exchange_rows)?;
        // A profile counts the rows and keys of the query itself.
        for (at, node) in nodes.iter().enumerate().filter(|_| init.cores > 1 && plan.profile.is_none()) {
            if let Stage::Operator(operator) = &node.stage {
                exchange.combine_for(at, || operator.combiner())?;
            }
        }
        for (inbox, saved) in inboxes.iter_mut().zip(states.unwrap_or_default()) {
            if let Some(us) = saved.watermark_us {
                inbox.resume(Watermark(us));
            }
        }
        for (node, bytes) in nodes.iter_mut().zip(state.bytes_by_node(graph.nodes.len())) {
            node.state_bytes = node.state_bytes.max(bytes);
        }
        Ok(Self {
            id,
            control: plan.control.clone(),
            env: (plan.env)(id),
            nodes,
            lockstep_groups: graph.lockstep_groups(),
            inboxes,
            exchange,
            state,
            catalog,
            profiler: plan.profile.clone().map(|shared| Profiler::new(graph.clone(), shared)),
            checkpoints,
            out: Output::default(),
            current: 0,
            netted_bytes: 0,
            turn: 0,
            edge_bytes_max: options.edge_bytes_max,
            lane_bytes_max: options.edge_bytes_max,
            poll_rows: options.poll_rows,
            progress: CoreProgress::default(),
            idle_us: 0,
            started_us: 0,
            marks_completed: false,
        })
    }

    /// The digests of what operators read by themselves, by node name, once all have read it.
    pub fn input_digests(&self) -> Result<Poll<Vec<(String, u64)>>> {
        let mut digests = Vec::new();
        for node in &self.nodes {
            let Stage::Operator(operator) = &node.stage else { continue };
            match operator.input_digest().map_err(|failure| at_node(failure, "operator", &node.name))? {
                Poll::Ready(digest) => digests.extend(digest.map(|digest| (node.name.clone(), digest))),
                Poll::Pending => return Ok(Poll::Pending),
            }
        }
        Ok(Poll::Ready(digests))
    }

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
        for (node, inbox) in self.nodes.iter_mut().zip(&mut self.inboxes) {
            inbox.start_at(schedule.time_us(Epoch(0)));
            if let Stage::Source(source) = &mut node.stage {
                source.start(schedule);
            }
        }
        self.started_us = self.env.now_us();
        let ran = self.run_turns();
        self.control.clone().publish_last(self.id, |snapshot| self.fill(snapshot));
        ran.and(self.profiler.take().map_or(Ok(()), Profiler::finish))
    }

    fn run_turns(&mut self) -> Result<()> {
        let mut turn_us = self.env.now_us();
        let mut published_us = turn_us;
        while !self.control.is_aborted() {
            self.turn += 1;
            let each = lane_bytes_max(self.state.shard.budget_bytes(), self.used_bytes(), self.exchange.lane_count());
            self.lane_bytes_max = if self.multiplies() { 1 } else { each.clamp(1, self.edge_bytes_max.max(1)) };
            let idle_before = self.idle_us;
            let mut worked = self.exchange.pump(&mut self.inboxes)?;
            worked |= self.run_nodes()?;
            worked |= self.poll_sources(turn_us)?;
            worked |= self.cut_marks(turn_us)?;
            worked |= self.state.turn()?;
            worked |= self.exchange.release_idle(&mut self.inboxes)?;
            worked |= self.advance_checkpoint()?;
            if self.marks_completed || turn_us - published_us >= PUBLISH_US_MAX {
                published_us = turn_us;
                self.marks_completed = false;
                self.control.clone().publish(self.id, |snapshot| self.fill(snapshot));
            }
            if self.nodes.iter().any(|node| node.waits_since_us.is_some() && !node.stage.is_woken()) {
                self.state.poll_loads(!worked);
            } else if !worked {
                if self.is_done() && self.checkpoints.as_ref().is_none_or(CoreCheckpoints::is_over) {
                    break;
                }
                self.sleep();
            }
            let now_us = self.env.now_us();
            let busy_us = now_us - turn_us - (self.idle_us - idle_before);
            self.progress.longest_turn = self.progress.longest_turn.max(micros(busy_us));
            turn_us = now_us;
        }
        Ok(())
    }

    fn run_nodes(&mut self) -> Result<bool> {
        let mut steps = 0;
        let mut at = self.nodes.len();
        while at > 0 && steps < STEPS_MAX {
            at -= 1;
            if self.step(at)? == Stepped::Worked {
                steps += 1;
                at = self.exchange.last_reader(at).unwrap_or(at) + 1;
            }
        }
        Ok(steps > 0)
    }

    fn has_room(&mut self, at: usize) -> bool {
        match &mut self.nodes[at].stage {
            Stage::Sink(sink) => sink.has_room(),
            Stage::Source(_) | Stage::Operator(_) | Stage::Union => {
                self.exchange.has_room(at, &self.inboxes, self.lane_bytes_max)
            }
        }
    }

    /// Cuts when all nodes have completed the epoch of a checkpoint, and continues the capture. Returns whether there is more to
    /// do.
    fn advance_checkpoint(&mut self) -> Result<bool> {
        let Some(mut checkpoints) = self.checkpoints.take() else { return Ok(false) };
        let has_moved = checkpoints.fix_next_cut();
        let worked = self.cut_when_due(&mut checkpoints);
        let more = checkpoints.turn(&mut self.state.shard);
        self.checkpoints = Some(checkpoints);
        Ok(worked? | more | has_moved)
    }

    fn cut_when_due(&mut self, checkpoints: &mut CoreCheckpoints) -> Result<bool> {
        if checkpoints.has_cut_last() {
            return Ok(false);
        }
        let mut nodes = self.nodes.iter().zip(&self.inboxes);
        let has_come = nodes.all(|(node, inbox)| {
            let epoch = match &node.stage {
                Stage::Source(source) => source.epoch(),
                Stage::Operator(_) | Stage::Union | Stage::Sink(_) => inbox.epoch(),
            };
            node.done || !checkpoints.allows(epoch)
        });
        if !has_come {
            return Ok(false);
        }
        if !checkpoints.may_cut() {
            checkpoints.hold(self.env.now_us());
            return Ok(false);
        }
        let is_last = self.nodes.iter().all(|node| node.done);
        if is_last && !self.is_done() {
            return Ok(false);
        }
        let has_finished = || {
            self.nodes.iter().all(|node| match &node.stage {
                Stage::Source(source) => source.has_finished(),
                Stage::Operator(_) | Stage::Union | Stage::Sink(_) => true,
            })
        };
        let ending = is_last.then(|| if has_finished() { Ending::Finished } else { Ending::Stopped });
        let notes = self.nodes.iter().zip(&self.inboxes).enumerate().map(|(at, (node, inbox))| {
            let (watermark, numbers, position) = match &node.stage {
                Stage::Source(source) => (source.watermark(), Vec::new(), source.position()),
                Stage::Operator(operator) => (inbox.watermark(), operator.save(), SharedPosition::default()),
                Stage::Union | Stage::Sink(_) => (inbox.watermark(), Vec::new(), SharedPosition::default()),
            };
            NodeNote { name: node.name.clone(), watermark_us: watermark.0, numbers, position, catalog: self.catalog.entry(at) }
        });
        let note = CoreNote { records: self.state.shard.records(), nodes: notes.collect() };
        let times = self.nodes.iter().zip(&self.inboxes).map(|(node, inbox)| match &node.stage {
            Stage::Source(source) => source.time_us(),
            Stage::Operator(_) | Stage::Union | Stage::Sink(_) => inbox.time_us(),
        });
        let time_us = times.max().unwrap_or(i64::MIN);
        let version = checkpoints.version();
        checkpoints.cut(&mut self.state.shard, note, time_us, ending)?;
        for node in &mut self.nodes {
            if let Stage::Sink(sink) = &mut node.stage {
                sink.prepare(version, is_last).map_err(|failure| at_node(failure, "sink", &node.name))?;
            }
        }
        Ok(true)
    }

    /// Whether an epoch is before the next cut.
    fn allows(&self, epoch: Epoch) -> bool {
        self.checkpoints.as_ref().is_none_or(|checkpoints| checkpoints.allows(epoch))
    }

    /// Processes one batch, or one slice of a mark.
    fn step(&mut self, at: usize) -> Result<Stepped> {
        if !self.allows(self.inboxes[at].epoch()) {
            return Ok(Stepped::Nothing);
        }
        let node = &mut self.nodes[at];
        if node.done || node.firing.is_none() && node.held.is_none() && self.inboxes[at].is_empty() {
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
            self.fire(at, &mark)?;
            return Ok(if self.nodes[at].waits_since_us.is_some() { stepped } else { Stepped::Worked });
        }
        if !self.inboxes[at].has_rows() || !self.has_room(at) {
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
        if matches!(&node.stage, Stage::Operator(operator) if operator.tables().is_some()) {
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
    fn fire(&mut self, at: usize, mark: &LaneMark) -> Result<()> {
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
                self.inboxes[at].complete(mark);
                let mut passed = *mark;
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
        let (node, inbox) = (&mut self.nodes[at], &self.inboxes[at]);
        let used = self.state.shard.used_bytes() + node.stage.netted_bytes();
        let may_wait = node.waits_since_us.is_none_or(|since_us| self.env.now_us() - since_us < WAIT_MAX_US);
        let mut cx = OpCx {
            shard: &mut self.state.shard,
            core: self.id,
            epoch: inbox.epoch(),
            watermark: inbox.watermark(),
            time_us: inbox.time_us(),
            may_wait,
            rows: &mut node.accounts,
        };
        if let Some(profiler) = &mut self.profiler {
            profiler.begin();
        }
        let progress = work(&mut node.stage, &mut cx, &mut self.out)
            .map_err(|failure| at_node(failure, stage_name(&node.stage), &node.name))?;
        let change = (self.state.shard.used_bytes() + node.stage.netted_bytes()) as i64 - used as i64;
        node.state_bytes += change;
        if let Some(profiler) = &mut self.profiler {
            profiler.end(at, node.state_bytes);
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

    fn memory_exceeded(&mut self) -> Diagnostic {
        self.count_state();
        let (used, budget) = (self.used_bytes(), self.state.shard.budget_bytes());
        let most = self.nodes.iter().max_by_key(|node| node.state_bytes);
        let (name, bytes) = most.map_or(("?", 0), |node| (node.name.as_str(), node.state_bytes));
        Diagnostic::new(
            Code::MemoryExceeded,
            format!("operator `{name}` holds {bytes} of the {used} bytes of state on core {}, whose limit is {budget} bytes", self.id),
        )
        .hint(if self.state.shard.has_device() {
            "give the job more memory (`--memory`): the key index (about 13 bytes per key), the current batch and its groups are always in memory"
        } else if self.checkpoints.is_some() {
            "give the job more memory (`--memory`); it then resumes from its last checkpoint"
        } else {
            "give the job more memory (`--memory`) or a directory for what doesn't fit (`--state-dir`), or bound the state by a window or a shorter key"
        })
    }

    /// When state is loaded and evicted between calls, the growth during calls says nothing about a node's memory.
    fn count_state(&mut self) {
        if self.state.shard.has_device() {
            let bytes = self.state.bytes_by_node(self.nodes.len());
            let operators = self.nodes.iter_mut().zip(bytes).filter(|(node, _)| !matches!(node.stage, Stage::Sink(_)));
            operators.for_each(|(node, bytes)| node.state_bytes = bytes);
        }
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
            let mut step = Step::Take;
            for &at in group {
                if let Stage::Source(source) = &mut self.nodes[at].stage {
                    step = step.min(source.next_step());
                }
            }
            let has_room = group.iter().all(|at| self.exchange.has_room(*at, &self.inboxes, lane_bytes_max));
            for &at in group {
                if let Stage::Source(source) = &mut self.nodes[at].stage {
                    source.set_step(if has_room { step } else { Step::Wait });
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
        for at in 0..self.nodes.len() {
            let Node { stage: Stage::Source(source), .. } = &mut self.nodes[at] else { continue };
            if source.is_closed() {
                continue;
            }
            if self.checkpoints.as_ref().is_some_and(|checkpoints| !checkpoints.allows(source.epoch())) {
                source.hold_back();
                continue;
            }
            if stopped {
                source.stop();
            }
            if !source.must_poll() && !self.exchange.has_room(at, &self.inboxes, lane_bytes_max) {
                source.hold_back();
                continue;
            }
            self.current = at;
            let node = &mut self.nodes[at];
            let Stage::Source(source) = &mut node.stage else { continue };
            if let Some(profiler) = &mut self.profiler {
                profiler.begin();
            }
            let polled = source
                .poll(now_us, &mut *self.env, (poll_rows / share).max(1), &mut node.accounts, &mut self.out)
                .map_err(|failure| at_node(failure, "source", &node.name))?;
            if polled == Polled::Some {
                if let Some(profiler) = &mut self.profiler {
                    profiler.end(at, 0);
                }
                worked = true;
                (node.rows_in, node.bytes_in) = source.read();
                self.deliver(at)?;
            }
        }
        Ok(worked)
    }

    /// The epoch up to which marks may be cut here.
    fn epoch_limit(&self) -> u64 {
        let open = self.nodes.iter().zip(&self.inboxes).filter(|(node, _)| !node.done && !matches!(node.stage, Stage::Source(_)));
        let limit = open.map(|(_, inbox)| inbox.epoch().0).min().map_or(u64::MAX, |running| running + EPOCHS_MAX);
        // Allow the mark of the checkpoint's epoch, but no later one before the cut.
        self.checkpoints.as_ref().map_or(limit, |checkpoints| limit.min(checkpoints.at().0 + 1))
    }

    fn cut_marks(&mut self, now_us: i64) -> Result<bool> {
        let mut worked = false;
        for at in 0..self.nodes.len() {
            let Stage::Source(source) = &mut self.nodes[at].stage else { continue };
            if !source.is_due(now_us) {
                continue;
            }
            let limit = self.epoch_limit();
            while let Stage::Source(source) = &mut self.nodes[at].stage
                && source.is_due(now_us)
                && source.epoch().0 < limit
            {
                let mark = source.cut();
                self.nodes[at].done = mark.mark.last;
                self.exchange.mark(at, mark, &mut self.inboxes)?;
                self.marks_completed = true;
                worked = true;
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

    fn sleep(&mut self) {
        let before_us = self.env.now_us();
        let mut until_us = before_us.saturating_add(SLEEP_US_MAX);
        let limit = self.epoch_limit();
        for node in &self.nodes {
            if let Stage::Source(source) = &node.stage
                && !source.is_closed()
            {
                if source.epoch().0 < limit {
                    until_us = until_us.min(source.due_us());
                }
                until_us = until_us.min(source.retry_at_us().unwrap_or(i64::MAX));
            }
        }
        let Self { env, control, exchange, nodes, inboxes, id, checkpoints, .. } = self;
        let stopped = control.is_stopped();
        let mut ready = || {
            control.is_aborted()
                || checkpoints.as_ref().is_some_and(CoreCheckpoints::has_news)
                || control.is_stopped() != stopped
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

    fn fill(&mut self, snapshot: &mut CoreSnapshot) {
        let elapsed_us = self.env.now_us() - self.started_us;
        self.progress.idle = micros(self.idle_us);
        self.progress.busy = micros(elapsed_us - self.idle_us);
        self.progress.state_bytes = self.state.shard.used_bytes() as u64;
        self.progress.budget_bytes = self.state.shard.budget_bytes() as u64;
        self.progress.state_io = self.state.io();
        snapshot.queue.used_bytes = self.inboxes.iter().map(|inbox| inbox.queued_bytes() as u64).sum();
        snapshot.queue.budget_bytes = (self.lane_bytes_max * self.exchange.lane_count()) as u64;
        snapshot.silent.clear();
        snapshot.idle.clear();
        snapshot.time_reports.clear();
        self.count_state();
        snapshot.core.clone_from(&self.progress);
        if snapshot.nodes.is_empty() {
            let names = self.nodes.iter().enumerate();
            snapshot.nodes =
                names.map(|(at, node)| NodeProgress::new(NodeId(at as u32), &node.name, node.stage.kind())).collect();
        }
        for (at, (node, to)) in self.nodes.iter().zip(&mut snapshot.nodes).enumerate() {
            let inbox = &self.inboxes[at];
            (to.rows_in, to.rows_out, to.bytes_in) = (node.rows_in, node.rows_out, node.bytes_in);
            to.late_rows = node.accounts.late;
            if to.rejected != node.accounts.rejected {
                to.rejected.clone_from(&node.accounts.rejected);
                to.last_rejected.clone_from(&node.accounts.last_rejected);
            }
            to.queued_bytes = inbox.queued_bytes() as u64;
            to.outbound_bytes = self.exchange.outbound_bytes(at);
            to.state_bytes = u64::try_from(node.state_bytes).unwrap_or(0);
            let time_us = match &node.stage {
                Stage::Source(source) => {
                    (to.splits_opened, to.splits_finished) = source.split_counts();
                    to.bytes_read = source.bytes_read();
                    (to.epoch, to.watermark, to.ended) = (Epoch(source.epoch().0 - 1), source.watermark(), source.is_closed());
                    source.time_us()
                }
                Stage::Operator(_) | Stage::Union | Stage::Sink(_) => {
                    (to.epoch, to.watermark, to.ended) = (Epoch(inbox.epoch().0 - 1), inbox.watermark(), node.done);
                    inbox.time_us()
                }
            };
            if let Stage::Operator(operator) = &node.stage {
                to.lookups = operator.lookups();
            }
            if let Stage::Sink(sink) = &node.stage {
                (to.rows_out, to.bytes_out) = sink.written();
                to.state_bytes = sink.held_bytes() as u64;
            }
            let known = to.watermark > crate::operators::Watermark::MIN && to.watermark < crate::operators::Watermark::MAX;
            to.lag_us = known.then(|| time_us.saturating_sub(to.watermark.0));
            if let Stage::Source(source) = &node.stage {
                if let Some((split, us)) = source.silence().filter(|_| node.waits_for_time) {
                    snapshot.silent.push(SilentSource::new(&node.name, split, self.id, micros(us), source.watermark()));
                }
                snapshot.time_reports.push((at, source.time_reports()));
                snapshot.idle.extend(source.is_idle().then_some(at));
                // A source with nothing to read has no lag.
                to.lag_us = to.lag_us.map(|us| if source.is_quiet() { 0 } else { us });
            }
        }
    }
}

/// A core's instance of each node that is an operator, and the catalog of their tables.
fn make_operators(graph: &Graph, core: CoreId) -> Result<(Vec<Option<Box<dyn Operator>>>, Catalog)> {
    let (mut operators, mut tables) = (Vec::new(), Vec::new());
    for node in &graph.nodes {
        let named = |failure| at_node(failure, "operator", &node.name);
        let operator = if let Role::Operator(factory) = &node.role { Some(factory(core).map_err(named)?) } else { None };
        let declared = operator.as_deref().and_then(Operator::tables).map(Tables::specs).transpose().map_err(named)?;
        tables.push(declared.unwrap_or_default().to_vec());
        operators.push(operator);
    }
    Ok((operators, Catalog::new(graph, &tables)))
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

fn role_name(role: &Role) -> &'static str {
    match role {
        Role::Source(_) => "source",
        Role::Operator(_) | Role::Union => "operator",
        Role::Sink(_) => "sink",
    }
}

impl Core {
    /// The row that caused this core to fail, if any.
    pub fn refused(&mut self) -> Option<RefusedRecord> {
        let failed =
            self.nodes.iter_mut().find(|node| node.accounts.policy == RowPolicy::Fail && !node.accounts.dead_letters.is_empty());
        failed.and_then(|node| node.accounts.dead_letters.pop()).map(RefusedRecord::new)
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
