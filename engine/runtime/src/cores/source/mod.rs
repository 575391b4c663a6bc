//! The source stage: polls a reader, on the core itself or on a thread of its own, computes columns, and generates the watermark.

mod backlog;
mod core_waker;
mod pace;
mod poll_size;
mod reader_thread;
mod saved;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use arrow::array::{Array, AsArray, BooleanArray};
use arrow::compute::{filter_record_batch, max};
use arrow::datatypes::{DataType, SchemaRef, TimeUnit, TimestampMicrosecondType};
use serde_json::Value;

use self::backlog::Backlog;
use self::core_waker::CoreWaker;
pub use self::pace::Pace;
use self::pace::Steps;
use self::poll_size::rows_to_ask;
use self::reader_thread::{IDLE_PAUSE, IoMessage, IoReader, IoTaken, PollOptions, Reports};
use self::saved::Saved;
pub(crate) use self::saved::{check_positions, greatest_event_time, redistribute};
use crate::batch::{DeltaBatch, Weights, rows_bytes};
use crate::checkpoint::{NodeState, SharedPosition};
use crate::connect::reload::ReloadStep;
use crate::connect::{
    CoreInit, EventTime, FUTURE_SPLITS, LinkedSource, Ring, SourceBatch, SourceEvent, SourcePoll, SourceReader, SourceRef,
};
use crate::control::Control;
use crate::error::{Code, Diagnostic, Result};
use crate::exchange::inbox::LaneMark;
use crate::graph::{NodeSpec, SourceSpec};
use crate::ids::{Epoch, SplitId};
use crate::operators::chain::{ChainCx, FusedChain, classify_without_values, refused};
use crate::operators::{EpochMark, Output, PORT_MAIN, RowAccounts, Watermark};
use crate::options::env::Env;
use crate::time::{DriftSlot, SplitWatermarks, TickSchedule, WatermarkSpec};

/// Events of this many polls may wait between a reader's thread and its core.
const POLLS_MAX: usize = 64;
/// The same limit for a source with aligned splits.
const POLLS_OF_ALIGNED_MAX: usize = 2;
/// The first and the longest pause before an idle reader on the core is polled again, µs.
const RETRY_US: (i64, i64) = (500, 10_000);
/// A source or split without rows for this long counts as silent, µs of epoch time.
const SILENT_US: i64 = 5_000_000;
/// How long a source waits for others of its `max_drift` group before it checks again, µs.
const DRIFT_RETRY_US: i64 = 1_000;

enum Input {
    Core(Box<dyn SourceReader>),
    Io(IoReader),
}

/// Why reading has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ending {
    /// The input ended: event time is over.
    Finished,
    /// The job was stopped: event time doesn't advance.
    Stopped,
}

/// What a source of a lockstep group can do next. The group does the least of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SourceStep {
    /// A reader was stopped. What the others have read beyond that point is in no position, and is read again.
    Stop,
    Wait,
    /// Take one message from the reader's thread.
    Take,
}

/// The outcome of a poll.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Polled {
    /// The poll made progress.
    Some,
    /// No progress is possible until another thread acts or time passes.
    Nothing,
}

/// A source on one core.
pub struct SourceStage {
    source: SourceRef,
    input: Input,
    /// What its lockstep group does in this turn; `None` outside of a group.
    step: Option<SourceStep>,
    chain: Option<FusedChain>,
    watermark_spec: Option<WatermarkSpec>,
    splits: SplitWatermarks,
    drift: Option<DriftSlot>,
    /// Whether the reader must still be told which splits are held.
    holds_changed: bool,
    /// See [`SourceReader::manage_idleness`].
    manages_idleness: bool,
    schedule: TickSchedule,
    /// The number of the next tick. Epochs that end early don't count.
    tick: Epoch,
    /// Whether the current epoch ends now, without advancing time.
    ends_early: bool,
    /// Set for [`Pace::Steps`].
    steps: Option<Steps>,
    /// Whether its only mark is the last one: [`Pace::NoInput`], unless a resumed reader turns out to have input.
    awaits_end: bool,
    /// The current epoch, and the last mark's time and watermark.
    epoch: Epoch,
    time_us: i64,
    watermark: Watermark,
    /// See [`SourceCapabilities::watermark_max_us`](crate::connect::SourceCapabilities::watermark_max_us).
    watermark_max: Watermark,
    /// Whether the last mark was flagged as idle.
    is_idle: bool,
    /// Whether the reader ends epochs instead of the schedule, and the current epoch's end once it is reported.
    keeps_time: bool,
    reported_end_us: Option<i64>,
    /// Whether the reader ran out of input during this epoch.
    starved: bool,
    /// Whether it wasn't polled at some time in this epoch although it may have had rows.
    held_back: bool,
    ending: Option<Ending>,
    backlog: Backlog,
    /// The first epoch lasts until the reader has reported where it starts, so that the first checkpoint has it.
    awaits_position: bool,
    closed: bool,
    /// Counts the first answer of a reader on the core.
    unanswered: Option<Arc<Control>>,
    /// Set if a reader on the core needn't be polled while it is idle.
    waker: Option<CoreWaker>,
    /// How many reports of event time a reader on the core has made.
    time_reports: u64,
    retry_us: i64,
    not_before_us: i64,
    events: Vec<SourceEvent>,
    reports: Reports,
    /// Whether checkpoints keep its event time.
    keeps_watermarks: bool,
    greatest_us: Option<i64>,
    /// See [`SourceCapabilities::marks_unchanged`](crate::connect::SourceCapabilities::marks_unchanged).
    marks_unchanged: bool,
    /// The columns that it emits, if the source [reloads](crate::connect::SourceCapabilities::reloads).
    reload_schema: Option<SchemaRef>,
    /// Whether a source that marks unchanged values has skipped a row, in this run or an earlier one.
    has_skipped: bool,
    rows_in: u64,
    bytes_in: u64,
    is_bounded: bool,
    /// The reader's position after the last rows that were taken; kept if the job has checkpoints.
    position: Option<SharedPosition>,
    changed: Vec<(u64, Value)>,
}

impl SourceStage {
    /// Opens this core's share of `spec`. [`Self::start`] must follow.
    pub fn open(
        node: &NodeSpec,
        spec: &SourceSpec,
        init: CoreInit,
        drift: Option<DriftSlot>,
        control: &Arc<Control>,
        Reading { poll_rows, tick, resume, pace }: Reading<'_>,
    ) -> Result<Self> {
        check_time_column(node, spec)?;

        let drift = drift.filter(|_| pace != Pace::Steps);
        let capabilities = spec.source.capabilities();
        let mut reader = match resume {
            Resume::From(from) => spec.source.planned().reopen(init, &from.position)?,
            Resume::Never | Resume::Start => spec.source.planned().open(init)?,
        };
        if spec.watermark.is_none() {
            reader.ignore_event_time();
        }

        let idle_timeout_us = spec.watermark.as_ref().and_then(|watermark| watermark.idle_timeout_us);
        let idle_timeout = idle_timeout_us.map(|us| Duration::from_micros(us.max(0).unsigned_abs()));
        let manages_idleness = spec.watermark.is_some() && reader.manage_idleness(idle_timeout);
        let position = start_position(&mut *reader, resume);
        let keeps_watermarks = position.is_some() && spec.watermark.is_some();
        let keeps_time = capabilities.ring == Ring::Core && reader.epoch_end_us().is_some();
        let waker = if capabilities.ring == Ring::Core { CoreWaker::offer(&mut *reader, control, init.core) } else { None };

        let input = match capabilities.ring {
            Ring::Core => Input::Core(reader),
            Ring::Io => {
                let polls = PollOptions {
                    is_in_lockstep: capabilities.linked.and_then(LinkedSource::lockstep_group).is_some(),
                    core: init.core,
                    rows: poll_rows,
                    pause_max: tick.clamp(IDLE_PAUSE.0, IDLE_PAUSE.1),
                    keeps_position: position.is_some(),
                    keeps_watermarks,
                    follows_checkpoints: position.is_some() && capabilities.checkpoint_listener.is_some(),
                };

                // Aligned splits must not be decoded far ahead.
                let polls_max = if drift.is_some() { POLLS_OF_ALIGNED_MAX } else { POLLS_MAX };
                Input::Io(IoReader::spawn(node, reader, polls, polls_max, control)?)
            }
        };

        let mut splits = SplitWatermarks::new(idle_timeout_us.filter(|_| !manages_idleness));
        let (watermark, saved) = match resume {
            Resume::From(from) => (from.watermark_us.map_or(Watermark::MIN, Watermark), Saved::read(&from.numbers)),
            Resume::Never | Resume::Start => (Watermark::MIN, Saved::read(&[])),
        };

        // An exhausted reader reports the end of input again.
        if watermark < Watermark::MAX {
            splits.resume(watermark.max(saved.reached));
            splits.resume_splits(saved.splits);
        }

        let steps = (pace == Pace::Steps).then(|| Steps::new(watermark, splits.current().0));
        Ok(Self {
            source: spec.source.clone(),
            input,
            step: None,
            chain: spec.chain.clone(),
            watermark_spec: spec.watermark.clone(),
            splits,
            drift,
            holds_changed: false,
            manages_idleness,
            epoch: Epoch(1),
            time_us: 0,
            schedule: TickSchedule::new(0, 1),
            tick: Epoch(1),
            ends_early: false,
            steps,
            awaits_end: pace == Pace::NoInput,
            watermark,
            watermark_max: capabilities.watermark_max_us.map_or(Watermark::MAX, Watermark),
            keeps_time,
            is_idle: false,
            reported_end_us: None,
            starved: false,
            held_back: false,
            ending: None,
            backlog: Backlog::new(position.is_some() && capabilities.can_drop_read_ahead),
            awaits_position: resume != Resume::Never && capabilities.checkpoint_listener.is_some(),
            closed: false,
            unanswered: (capabilities.ring == Ring::Core).then(|| control.clone()),
            waker,
            time_reports: 0,
            retry_us: 0,
            not_before_us: i64::MIN,
            events: Vec::new(),
            reports: Reports::default(),
            keeps_watermarks,
            greatest_us: saved.greatest_us,
            marks_unchanged: capabilities.marks_unchanged,
            reload_schema: capabilities.reloads.then(|| node.schema.clone()),
            has_skipped: saved.has_skipped,
            rows_in: 0,
            bytes_in: 0,
            is_bounded: capabilities.is_bounded,
            position,
            changed: Vec::new(),
        })
    }

    /// Begins epoch 1.
    pub fn start(&mut self, schedule: TickSchedule) {
        self.time_us = schedule.time_us(Epoch(0));
        self.schedule = schedule;
    }

    /// The reader's position after the last rows that were taken.
    pub fn position(&self) -> SharedPosition {
        self.position.clone().unwrap_or_default()
    }

    /// What a checkpoint keeps besides the position and the last mark.
    pub fn save(&self) -> Vec<u64> {
        let reached = self.reached_in_step().unwrap_or(Watermark::MIN);
        Saved { reached, greatest_us: self.greatest_us, has_skipped: self.has_skipped, splits: self.splits.by_key().collect() }
            .numbers()
    }

    /// Whether all of its input was ingested.
    pub fn has_finished(&self) -> bool {
        self.ending == Some(Ending::Finished)
    }

    /// The current epoch.
    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// The time of the last mark.
    pub fn time_us(&self) -> i64 {
        self.time_us
    }

    /// The watermark of the last mark.
    pub fn watermark(&self) -> Watermark {
        self.watermark
    }

    /// Whether it holds no watermark back, as of the last mark.
    pub fn is_idle(&self) -> bool {
        self.is_idle
    }

    /// Whether the last mark was cut.
    pub fn is_closed(&self) -> bool {
        self.closed
    }

    /// Rows read so far, and their decoded size. Includes rows that the reader skipped because no query needs them.
    pub fn read(&self) -> (u64, u64) {
        let left_out = match &self.input {
            Input::Core(reader) => reader.rows_left_out(),
            Input::Io(io) => io.shared.rows_left_out.load(Ordering::Relaxed),
        };
        (self.rows_in + left_out, self.bytes_in)
    }

    /// The amount of external input read so far, in the unit of [`crate::connect::KnownInput::bytes_hint`].
    pub fn bytes_read(&self) -> u64 {
        match &self.input {
            Input::Core(reader) => reader.bytes_read(),
            Input::Io(io) => {
                let read = io.shared.bytes_read.load(Ordering::Acquire);
                match io.ring.peek() {
                    // Read-ahead is not progress towards the end of the input.
                    Ok(IoMessage::Events(next)) if self.is_bounded => next.read_before,
                    _ => read,
                }
            }
        }
    }

    /// How many reports of event time were taken from the reader.
    pub fn time_reports(&self) -> u64 {
        match &self.input {
            Input::Core(_) => self.time_reports,
            Input::Io(io) => io.time_reports,
        }
    }

    /// Splits opened and finished so far.
    pub fn split_counts(&self) -> (u64, u64) {
        self.splits.counts()
    }

    /// Whether the source has caught up and received nothing for some time.
    pub fn is_quiet(&self) -> bool {
        self.splits.quiet_us() >= SILENT_US
    }

    /// The split, or source, that holds back the watermark because it has no rows, with its name and for how long in µs. Until a
    /// reader's thread has reported the name it is the split's number.
    pub fn silence(&self) -> Option<(Option<String>, i64)> {
        if self.watermark_spec.is_none() || self.ending.is_some() {
            return None;
        }
        let silent = self.splits.silent(SILENT_US)?;
        let name = silent.split.map(|split| self.split_name(split).unwrap_or_else(|| format!("split {split}")));
        Some((name, silent.for_us))
    }

    /// The split that holds the watermark back.
    pub fn slowest_split(&self) -> Option<SplitId> {
        self.watermark_spec.as_ref().and_then(|_| self.splits.silent(0)?.split)
    }

    /// A reader on its own thread answers only a later call for the same split.
    pub fn split_name(&self, split: SplitId) -> Option<String> {
        match &self.input {
            Input::Core(reader) => reader.split_name(split),
            Input::Io(io) => io.shared.split_name(split),
        }
    }

    /// Records that back-pressure prevented a poll.
    pub fn hold_back(&mut self) {
        self.held_back = true;
        // A retry time in the past would keep the core from sleeping.
        self.not_before_us = i64::MIN;

        // Rows that arrive meanwhile don't count for `has_news`.
        if let Input::Io(io) = &mut self.input {
            io.was_empty = false;
        }

        if let Some(waker) = &mut self.waker {
            waker.is_waiting = false;
        }
    }

    /// When to poll again at the latest, µs since 1970.
    pub fn retry_at_us(&self) -> Option<i64> {
        (self.ending.is_none() && self.not_before_us > i64::MIN).then_some(self.not_before_us)
    }

    /// Whether the reader has got input since the last empty poll.
    pub fn has_news(&self) -> bool {
        match &self.input {
            Input::Core(_) => self.ending.is_none() && self.waker.as_ref().is_some_and(CoreWaker::has_news),
            Input::Io(io) => self.ending.is_none() && io.was_empty && !io.ring.is_empty(),
        }
    }

    /// What it could do next as a member of a lockstep group.
    pub fn next_step(&mut self) -> SourceStep {
        let Input::Io(io) = &mut self.input else { return SourceStep::Wait };
        let next = io.ring.peek();
        io.was_empty = next.is_err();
        match next {
            _ if self.backlog.is_dropped => SourceStep::Stop,
            Ok(IoMessage::End(Ending::Stopped)) => SourceStep::Stop,
            Ok(_) => SourceStep::Take,
            Err(_) => SourceStep::Wait,
        }
    }

    /// Sets what the next poll does.
    pub fn set_step(&mut self, step: SourceStep) {
        self.step = Some(step);
    }

    /// Whether its group advances in this turn, so that it must be polled even without room downstream.
    pub fn must_poll(&self) -> bool {
        self.step.is_some_and(|step| step != SourceStep::Wait)
    }

    /// Takes about `rows_max` rows.
    pub fn poll(
        &mut self,
        now_us: i64,
        env: &mut dyn Env,
        rows_max: usize,
        rows: &mut RowAccounts,
        out: &mut Output,
    ) -> Result<Polled> {
        if self.ending.is_some() || self.reported_end_us.is_some() || now_us < self.not_before_us {
            return Ok(Polled::Nothing);
        }

        if self.waits_for_turn() {
            self.hold_back();
            return Ok(Polled::Nothing);
        }

        // Alignment no longer holds a source that stops.
        if let Some(drift) = self.drift.as_ref().filter(|_| !self.backlog.is_stopping()) {
            self.holds_changed |= self.splits.hold_beyond(drift.limit_us());
            if self.holds_changed {
                let held = self.splits.held();
                self.holds_changed = match &mut self.input {
                    Input::Core(reader) => {
                        reader.hold(&held);
                        false
                    }
                    Input::Io(io) => !io.hold(held),
                };
            }

            // Other cores may be waiting for this one to take a split that has woken up.
            let may_wake = self.manages_idleness && matches!(&self.input, Input::Io(io) if !io.ring.is_empty());
            if self.splits.is_held() && !may_wake {
                self.hold_back();
                self.not_before_us = now_us.saturating_add(DRIFT_RETRY_US);
                return Ok(Polled::Nothing);
            }
        }

        self.not_before_us = i64::MIN;
        let mut events = std::mem::take(&mut self.events);
        let polled = self.read_events(now_us, rows_to_ask(rows_max, self.rows_in, self.bytes_in), &mut events)?;
        if polled == Polled::Nothing {
            self.backlog.allowance.note_starved();
        }

        if let (true, Input::Core(reader)) = (self.keeps_time, &self.input) {
            self.reported_end_us = reader.epoch_end_us();
        }

        let has_events = !events.is_empty();
        self.awaits_end &= !has_events;
        for event in events.drain(..) {
            self.take(event, env, rows, out)?;
        }

        self.events = events;
        for (split, key) in self.reports.keys.drain(..) {
            self.splits.identify(split, key);
        }

        if has_events {
            // A reader's first events announce all its splits.
            self.splits.forget_unopened();
        }

        for (split, time) in self.reports.times.drain(..) {
            match time {
                EventTime::Reached(us) if split == FUTURE_SPLITS => self.splits.resume(Watermark(us)),
                EventTime::Reached(us) => self.splits.advance(split, Some(us)),
                EventTime::Idle => self.splits.rest(split),
            }
        }

        if self.ending == Some(Ending::Finished) {
            self.splits.finish_all();
        }

        if let Some(steps) = self.steps.as_mut().filter(|_| polled == Polled::Some) {
            steps.advance(self.splits.current().0, self.ending == Some(Ending::Finished));
        }

        if let Some(drift) = &self.drift {
            let (watermark, idle) = self.splits.current();
            drift.publish((!idle && self.ending.is_none()).then_some(watermark));
        }

        Ok(polled)
    }

    fn read_events(&mut self, now_us: i64, rows_max: usize, events: &mut Vec<SourceEvent>) -> Result<Polled> {
        match &mut self.input {
            Input::Core(reader) => {
                if self.waker.as_mut().is_some_and(|waker| !waker.take()) {
                    self.starved = true;
                    return Ok(Polled::Nothing);
                }

                let polled = reader.poll(rows_max, events)?;
                self.reports.collect(&mut **reader, events, self.keeps_watermarks);
                self.time_reports += self.reports.times.len() as u64;
                self.awaits_position = false;
                if let Some(control) = self.unanswered.take() {
                    control.has_opened();
                }

                if let Some(position) = &mut self.position {
                    reader.position(&mut self.changed);
                    position.move_on(self.changed.drain(..));
                }

                match polled {
                    SourcePoll::More => self.retry_us = 0,
                    SourcePoll::Idle => {
                        self.starved = true;
                        if let Some(waker) = &mut self.waker {
                            waker.is_waiting = true;
                        } else {
                            self.retry_us = (if events.is_empty() { self.retry_us * 2 } else { 0 }).clamp(RETRY_US.0, RETRY_US.1);
                            self.not_before_us = now_us.saturating_add(self.retry_us);
                        }
                        if events.is_empty() {
                            return Ok(Polled::Nothing);
                        }
                    }
                    SourcePoll::Finished => self.ending = Some(Ending::Finished),
                }
            }
            Input::Io(io) => match io.take(self.step, rows_max, events, &mut self.reports, &mut self.position) {
                IoTaken::Some => {
                    self.awaits_position = false;
                    // Only other sources of the group have rows.
                    self.starved |= self.step.is_some() && events.is_empty();
                }
                IoTaken::Step => {
                    if let Some(steps) = &mut self.steps {
                        steps.end();
                    }
                }
                IoTaken::Nothing => {
                    self.starved |= io.shared.idle.load(Ordering::Relaxed);
                    return Ok(Polled::Nothing);
                }
                IoTaken::End(ending) => self.ending = Some(ending),
            },
        }

        Ok(Polled::Some)
    }

    fn take(&mut self, event: SourceEvent, env: &mut dyn Env, rows: &mut RowAccounts, out: &mut Output) -> Result<()> {
        match event {
            SourceEvent::SplitOpened(split) => self.splits.open(split),
            SourceEvent::SplitFinished(split) => self.splits.finish(split),
            SourceEvent::Rows(batch) if self.manages_idleness && batch.rows.num_rows() == 0 && batch.rejected.is_empty() => {
                self.splits.catch_up(batch.split);
            }
            SourceEvent::Rows(SourceBatch { split, rows: batch, weights, rejected }) => {
                if weights.len() != batch.num_rows() {
                    return Err(Diagnostic::new(Code::Internal, "the reader returned different numbers of rows and weights"));
                }

                // A marker has no values to compute columns or a watermark from.
                if let Some(schema) = &self.reload_schema
                    && let Some((step @ (ReloadStep::Begin | ReloadStep::End), _)) = ReloadStep::leading(&batch)
                {
                    out.emit(PORT_MAIN, DeltaBatch::append(step.marker(schema)?));
                    return Ok(());
                }

                self.rows_in += batch.num_rows() as u64 + rejected.len() as u64;
                self.bytes_in += rows_bytes(&batch) as u64;
                for bad in rejected {
                    rows.reject(bad)?;
                }

                let batch = DeltaBatch::new(batch, weights);
                let mut parts = match &self.chain {
                    Some(chain) => chain.apply(batch, &mut ChainCx { time_us: self.time_us, watermark: self.watermark, rows })?,
                    None => vec![batch],
                };

                let mut watermark_us = None;
                if let Some(spec) = &self.watermark_spec {
                    for part in &mut parts {
                        // After a stall the last mark is far behind the clock.
                        let now_us = || if self.keeps_time { self.time_us } else { env.now_us().max(self.time_us) };
                        *part = refuse_future(part.clone(), spec, now_us, rows)?;
                        watermark_us = watermark_us.max(greatest(spec, part)?);
                        if self.keeps_watermarks {
                            let times = part.rows.column(spec.column).as_primitive_opt::<TimestampMicrosecondType>();
                            self.greatest_us = self.greatest_us.max(times.and_then(max));
                        }
                    }
                }

                self.has_skipped |= self.marks_unchanged && !rows.rejected.is_empty();
                if self.has_skipped && self.marks_unchanged && parts.iter().any(lacks_values) {
                    return Err(stale_value());
                }

                self.splits.advance(split, watermark_us);
                for part in parts {
                    out.emit(PORT_MAIN, part);
                }
            }
        }

        Ok(())
    }

    /// Whether the current epoch must end: immediately once reading or a step has ended, otherwise on schedule.
    pub fn is_due(&self, now_us: i64) -> bool {
        !self.closed && (self.ending.is_some() || self.ends_early || self.reported_end_us.is_some() || now_us >= self.due_us())
    }

    /// Whether it may end an [early epoch](crate::cores::early_epochs) now.
    pub fn can_end_early(&self) -> bool {
        !self.closed && !self.awaits_position
    }

    /// Whether the reader ends epochs instead of the schedule.
    pub fn keeps_time(&self) -> bool {
        self.keeps_time
    }

    /// When the schedule ends the current epoch, µs since 1970; never if the reader ends epochs.
    pub fn due_us(&self) -> i64 {
        if self.keeps_time || self.awaits_position || self.awaits_end { i64::MAX } else { self.schedule.time_us(self.tick) }
    }

    /// Ends the current epoch.
    pub fn cut(&mut self) -> LaneMark {
        // A reader that controls time is polled once per epoch, however long it was held back before.
        let held_back = std::mem::take(&mut self.held_back) && !self.keeps_time;
        let starved = std::mem::take(&mut self.starved) & !held_back;

        let time_us = if self.keeps_time {
            self.not_before_us = i64::MIN;
            self.reported_end_us.take().unwrap_or(self.time_us)
        } else if self.ends_early || self.awaits_end {
            self.time_us
        } else {
            let tick = self.tick;
            self.tick = tick.next();
            self.schedule.time_us(tick)
        };

        self.ends_early = false;
        let (mut watermark, idle) = self.splits.cut(time_us.saturating_sub(self.time_us), starved);
        if let Some(steps) = &self.steps {
            watermark = steps.watermark;
        } else if self.watermark_spec.is_none() {
            watermark = if self.ending == Some(Ending::Finished) { Watermark::MAX } else { Watermark::MIN };
        }

        let watermark = watermark.min(self.watermark_max).max(self.watermark);
        let mark = EpochMark { epoch: self.epoch, time_us, watermark, last: self.ending.is_some() };
        if let Some(drift) = &self.drift {
            drift.publish((!idle && self.ending.is_none()).then_some(mark.watermark));
        }

        self.source.planned().watermark_reached(mark.watermark.0);
        self.closed = mark.last;
        self.epoch = self.epoch.next();
        if let Input::Io(io) = &self.input {
            io.shared.epoch.store(self.epoch.0, Ordering::Release);
        }

        self.time_us = mark.time_us;
        self.watermark = mark.watermark;
        self.is_idle = idle && self.watermark_spec.is_some();
        LaneMark { mark, idle: self.is_idle }
    }
}

/// Whether an upsert takes a value from its key's last row. The last column has the marks.
fn lacks_values(batch: &DeltaBatch) -> bool {
    let marks = batch.rows.columns().last().and_then(|marks| marks.as_binary_view_opt());
    marks.is_some_and(|marks| marks.iter().flatten().flatten().any(|byte| *byte != 0))
}

fn stale_value() -> Diagnostic {
    let message =
        "an update lacks a TOASTed value that it did not change, and 'on_error' has skipped a change that may have set it";
    Diagnostic::new(Code::PartialRow, message).hint(
        "set REPLICA IDENTITY FULL on the table, then take a new snapshot: use `tiderace resync`, or a new checkpoint directory and empty targets",
    )
}

/// The greatest value of the watermark expression; `None` when all are NULL.
fn greatest(spec: &WatermarkSpec, batch: &DeltaBatch) -> Result<Option<i64>> {
    if batch.num_rows() == 0 {
        return Ok(None);
    }

    let values = spec.expr.evaluate(&batch.rows).and_then(|value| value.into_array(batch.num_rows())).map_err(|e| {
        let why = classify_without_values(&e).1;
        Diagnostic::new(Code::RowExpression, format!("cannot compute the watermark: {why}"))
    })?;
    match values.as_primitive_opt::<TimestampMicrosecondType>() {
        Some(values) => Ok(max(values)),
        None => Err(Diagnostic::new(
            Code::Internal,
            format!("expected a watermark of TIMESTAMP in microseconds, found {}", values.data_type()),
        )),
    }
}

/// Refuses rows whose event time is too far ahead of the clock: one of them would close all windows.
fn refuse_future(
    batch: DeltaBatch,
    spec: &WatermarkSpec,
    now_us: impl FnOnce() -> i64,
    rows: &mut RowAccounts,
) -> Result<DeltaBatch> {
    let Some(max_future_us) = spec.max_future_us else { return Ok(batch) };
    let limit_us = now_us().saturating_add(max_future_us);
    let Some(times) = batch.rows.column(spec.column).as_primitive_opt::<TimestampMicrosecondType>() else {
        return Err(Diagnostic::new(Code::Internal, "the time column is not a TIMESTAMP in microseconds"));
    };
    if max(times).is_none_or(|latest| latest <= limit_us) {
        return Ok(batch);
    }

    let fits: Vec<bool> = (0..times.len()).map(|row| times.is_null(row) || times.value(row) <= limit_us).collect();
    for row in (0..fits.len()).filter(|row| !fits[*row]) {
        let message = format!("the event time is more than {} s ahead of the job's time", max_future_us / 1_000_000);
        rows.reject(refused(&batch.rows, row, &rows.node, Code::FutureEventTime, message))?;
    }

    let weights = match &batch.weights {
        Weights::Ones(_) => Weights::Ones(fits.iter().filter(|fits| **fits).count()),
        Weights::Signed(weights) => {
            Weights::Signed(weights.iter().zip(&fits).filter(|(_, fits)| **fits).map(|(weight, _)| *weight).collect())
        }
    };

    let rows = filter_record_batch(&batch.rows, &BooleanArray::from(fits))
        .map_err(|e| Diagnostic::new(Code::Internal, e.to_string()))?;
    Ok(DeltaBatch::new(rows, weights))
}

fn check_time_column(node: &NodeSpec, spec: &SourceSpec) -> Result<()> {
    let Some(watermark) = &spec.watermark else { return Ok(()) };
    let column = node.schema.fields().get(watermark.column).map(|field| field.data_type());
    if !matches!(column, Some(DataType::Timestamp(TimeUnit::Microsecond, _))) {
        let found = column.map_or_else(|| "no column".to_owned(), ToString::to_string);
        return Err(Diagnostic::new(
            Code::Internal,
            format!("expected a time column of TIMESTAMP in microseconds, found {found}"),
        ));
    }

    Ok(())
}

/// Where a reader that was just opened stands; `None` in a job without checkpoints.
fn start_position(reader: &mut dyn SourceReader, resume: Resume<'_>) -> Option<SharedPosition> {
    let mut start = match resume {
        Resume::Never => return None,
        Resume::Start => SharedPosition::default(),
        Resume::From(from) => SharedPosition::from(from.position.clone()),
    };

    let mut changed = Vec::new();
    reader.position(&mut changed);
    start.move_on(changed.into_iter());
    Some(start)
}

/// How a source is read.
#[derive(Clone, Copy, Debug)]
pub struct Reading<'a> {
    /// Rows requested per poll.
    pub poll_rows: usize,
    /// The length of an epoch, which an idle reader's pause doesn't exceed.
    pub tick: Duration,
    /// Where it begins.
    pub resume: Resume<'a>,
    /// What moves its watermark.
    pub pace: Pace,
}

/// Where a source begins to read.
#[derive(Clone, Copy, Debug)]
pub enum Resume<'a> {
    /// At the start; positions aren't needed.
    Never,
    /// At the start.
    Start,
    /// At a previous run's position.
    From(&'a NodeState),
}

impl PartialEq for Resume<'_> {
    fn eq(&self, other: &Self) -> bool {
        std::mem::discriminant(self) == std::mem::discriminant(other)
    }
}
