//! Session windows: rows of a key belong together as long as they are at most a gap apart.
//!
//! ```text
//! rows ─▶ runs of each key ─▶ join the key's sessions (list) ─▶ slots, or kept rows ─▶ the key's timer ─▶ fire
//! ```

mod fire;
mod list;
mod load;
mod migrate;

use std::sync::Arc;

use arrow::datatypes::{FieldRef, Schema, SchemaRef};
use tiderace_storage::{Shard, TableId};

use self::fire::Firing;
use self::list::{Session, SessionList};
use super::aggregate::AggregateCall;
use super::aggregate::migrate::tagged::STARTS_AFTER;
use super::rank::counted::CountedRows;
use super::rank::partitions::Partitions;
use super::rank::slots::{Slots, push_part};
use super::rank::{Clock, Partitioning, batch_of, take_delta};
use super::window::combine::{WindowCombiner, is_partial};
use super::window::{timestamps, window_fields};
use super::{Combiner, EpochMark, OpCx, Operator, Output, PORT_MAIN, Port, Progress, Watermark};
use crate::batch::{DeltaBatch, Weights};
use crate::error::Result;
use crate::ids::{CoreId, NodeId};
use crate::key::Keys;
use crate::state::{RowFormat, Rows, Tables, Timers, stateful, time_bytes};

/// Sessions as the planner sees them. The input is append-only.
#[derive(Clone, Debug, PartialEq)]
pub struct SessionPlan {
    /// The keys; there is no order.
    pub by: Partitioning,
    /// The time column. A session closes when its end is complete.
    pub clock: Clock,
    /// How far apart two rows of a session may be.
    pub gap_us: i64,
    /// The aggregates computed for each session. `None`: its rows are emitted, when it closes.
    pub calls: Option<Vec<AggregateCall>>,
    /// Open sessions are emitted, too, at each mark after they have changed. Needs `calls`.
    pub emits_open: bool,
    /// How long a closed session still accepts rows. Needs `calls`.
    pub lateness_us: i64,
}

impl SessionPlan {
    /// The keys, `window_start`, `window_end`, `window_time`, and the results; without calls, the input's columns and those three.
    #[must_use]
    pub fn output_schema(&self) -> SchemaRef {
        let input = self.by.input.fields();
        let mut fields: Vec<FieldRef> =
            if self.calls.is_some() { self.by.keys.iter().map(|key| input[*key].clone()).collect() } else { input.to_vec() };
        fields.extend(window_fields(input[self.clock.column].data_type()).map(Arc::new));
        fields.extend(self.calls.iter().flatten().map(|call| call.output.clone()));
        Arc::new(Schema::new(fields))
    }

    /// The time that must be complete for a session's next step: to be emitted, or dropped.
    fn due_us(&self, session: &Session) -> i64 {
        match (session.is_emitted, self.emits_open) {
            (true, _) => session.end_us.saturating_add(self.lateness_us),
            (false, true) => i64::MIN,
            (false, false) => session.end_us,
        }
    }
}

/// The operator of `SESSION`. A row is late if it touches no session and its own session would already have expired.
///
/// State: for each key its sessions and one timer. For each session a slot, if slots can be merged; else its rows, which are aggregated
/// when it is emitted. And its emitted row, as long as that may be retracted.
pub struct SessionWindows {
    plan: SessionPlan,
    schema: SchemaRef,
    input_format: RowFormat,
    /// The leading columns of a stored row that results need. Columns for `LATE DATA TO` may follow.
    read_format: RowFormat,
    output_format: RowFormat,
    tables: Tables,
    lists: TableId,
    rows: TableId,
    emitted: TableId,
    timers: Timers,
    slots: Option<Slots>,
    keeps_rows: bool,
    /// Whether senders may aggregate its input first.
    combines: bool,
    firing: Firing,
    /// Rows up to this time were read before an edit added the operator.
    starts_after_us: Option<i64>,
    // Scratch.
    partitions: Partitions,
    list: SessionList,
    counted: CountedRows,
    encoded: Rows,
}

/// A batch's effect on sessions. Sessions are identified by the keys of their slots.
#[derive(Default)]
struct Joined {
    /// The session of each run of rows, and the run of each row that isn't late.
    runs: Keys,
    run_of_row: Vec<Option<u32>>,
    /// Sessions that became part of another, and the run that joined them.
    absorbed: Keys,
    absorbed_by: Vec<usize>,
    /// Sessions whose emitted row is out of date.
    outdated: Keys,
}

impl SessionWindows {
    /// The operator of one core. Refuses calls that can't be computed.
    pub fn new(plan: &SessionPlan, node: NodeId, core: CoreId) -> Result<Self> {
        let mut tables = Tables::of(node);
        let schema = plan.output_schema();
        let slots = plan.calls.as_ref().map(|calls| Slots::new(calls, &plan.by.input, true, &mut tables, "sessions", core));
        let slots = slots.transpose()?;

        let read = plan.calls.as_ref().map_or(plan.by.input.fields().len(), |calls| {
            let columns =
                calls.iter().flat_map(|call| call.args.iter().chain(&call.filter).chain(call.order_by.iter().map(|(at, _)| at)));
            columns.max().map_or(0, |last| last + 1)
        });

        Ok(Self {
            plan: plan.clone(),
            input_format: RowFormat::new(&plan.by.input)?,
            read_format: RowFormat::of_columns(&plan.by.input, &Vec::from_iter(0..read))?,
            output_format: RowFormat::new(&schema)?,
            schema,
            lists: tables.point("sessions", 1, 0),
            rows: tables.ordered("rows", 1),
            emitted: tables.point("emitted rows", 1, 0),
            timers: tables.timers("closing", 1),
            tables,
            keeps_rows: slots.as_ref().is_none_or(|slots| !slots.aggregates.can_merge()),
            slots,
            combines: false,
            firing: Firing::default(),
            starts_after_us: None,
            partitions: Partitions::new(&plan.by)?,
            list: SessionList::default(),
            counted: CountedRows::default(),
            encoded: Rows::default(),
        })
    }

    /// Lets the sending cores aggregate the rows of a batch that are in one session, where the aggregates allow it.
    #[must_use]
    pub fn combining(self, combines: bool) -> Self {
        Self { combines, ..self }
    }

    /// Whether it keeps the rows of open sessions, not only their accumulators.
    #[must_use]
    pub fn keeps_rows(&self) -> bool {
        self.keeps_rows
    }

    /// Writes the list of a key. A timer that is too early stays, and is rescheduled when it fires, so a growing session moves no
    /// timer.
    fn store(&mut self, hash: u64, key: &[u8], shard: &mut Shard) {
        let Some(due_us) = self.list.sessions.iter().map(|session| self.plan.due_us(session)).min() else {
            shard.point(self.lists, 0).remove(hash, key);
            return;
        };
        let timer_us = self.timers.bring_forward(shard, self.list.timer_us, due_us, hash, key);
        shard.point(self.lists, 0).put(hash, key, self.list.record(timer_us));
    }

    /// Merges the times of the grouped batch into the lists. A partial row reaches from its time to its time in `lasts`.
    fn join(&mut self, times: &[i64], lasts: &[i64], complete: i64, shard: &mut Shard) -> Result<Joined> {
        let mut joined = Joined { run_of_row: vec![None; times.len()], ..Joined::default() };
        let gap_us = self.plan.gap_us;
        let keys = std::mem::take(&mut self.partitions.keys);

        // Prefetch the lists.
        shard.point(self.lists, 0).find(&keys.as_batch(), &mut Vec::new());

        let mut sorted: Vec<(i64, u32)> = Vec::new();
        for (partition, hash) in keys.hashes.iter().copied().enumerate() {
            let key = keys.key(partition);
            self.list.load(shard.point(self.lists, 0).get(hash, key))?;
            sorted.clear();
            sorted.extend(self.partitions.rows(partition).iter().map(|row| (times[*row as usize], *row)));
            sorted.sort_unstable_by_key(|(time, _)| *time);

            let mut rest = sorted.as_slice();
            while let Some(&(start_us, _)) = rest.first() {
                let mut length = 0;
                let mut end_us = start_us;
                while let Some((_, row)) = rest.get(length).filter(|(time, _)| *time <= end_us) {
                    length += 1;
                    end_us = end_us.max(lasts[*row as usize].saturating_add(gap_us));
                }

                let run;
                (run, rest) = rest.split_at(length);
                let touching = self.list.touching(start_us, end_us);
                if touching.is_empty() && end_us.saturating_add(self.plan.lateness_us) <= complete {
                    continue;
                }

                let number = joined.runs.hashes.len();
                for (at, session) in self.list.sessions[touching.clone()].iter().enumerate() {
                    if session.is_emitted {
                        push_part(&mut joined.outdated, hash, key, session.number);
                    }
                    if at > 0 {
                        push_part(&mut joined.absorbed, hash, key, session.number);
                        joined.absorbed_by.push(number);
                    }
                }

                push_part(&mut joined.runs, hash, key, self.list.join(touching, start_us, end_us));
                for (_, row) in run {
                    joined.run_of_row[*row as usize] = Some(number as u32);
                }
            }

            self.store(hash, key, shard);
        }

        self.partitions.keys = keys;
        Ok(joined)
    }

    fn retract(&mut self, sessions: &Keys, shard: &mut Shard, out: &mut Output) -> Result<()> {
        let table = shard.point(self.emitted, 0);
        self.encoded.clear();

        for (at, hash) in sessions.hashes.iter().enumerate() {
            // A session whose result was rejected has no row.
            if let Some(row) = table.get(*hash, sessions.key(at)) {
                self.encoded.push(row);
                table.remove(*hash, sessions.key(at));
            }
        }

        if !self.encoded.is_empty() {
            let rows = batch_of(&self.schema, self.output_format.decode_columns(self.encoded.iter())?, self.encoded.len())?;
            out.emit(PORT_MAIN, DeltaBatch::new(rows, Weights::Ones(self.encoded.len()).negated()));
        }

        Ok(())
    }

    fn add(&mut self, batch: DeltaBatch, cx: &mut OpCx<'_>, out: &mut Output) -> Result<()> {
        let clock = self.plan.clock;
        let mut batch = clock.with_time(batch, cx)?;
        self.partitions.group(&batch.rows)?;

        let times = clock.times(&batch.rows)?;
        let is_partial = is_partial(&batch.rows);
        let lasts = if is_partial { timestamps(&batch.rows, clock.column + 1)?.values() } else { times };
        let joined = self.join(times, lasts, clock.complete_before(cx), cx.shard)?;
        self.retract(&joined.outdated, cx.shard, out)?;

        if self.keeps_rows {
            self.keep_rows(&batch, &joined, cx.shard)?;
        }

        if joined.run_of_row.contains(&None) {
            let (taken, late): (Vec<u32>, Vec<u32>) =
                (0..batch.num_rows() as u32).partition(|row| joined.run_of_row[*row as usize].is_some());
            clock.late(&batch, &late, cx, out)?;
            batch = take_delta(&batch, &taken)?;
        }

        if let (Some(slots), false) = (&mut self.slots, self.keeps_rows) {
            let runs = slots.records(cx.shard, &joined.runs);
            let records: Vec<_> = joined.run_of_row.iter().flatten().map(|run| runs[*run as usize]).collect();
            if is_partial {
                slots.add_partial(cx.shard, &records, &batch.rows.columns()[clock.column + 2..])?;
            } else {
                slots.add(cx.shard, &records, &batch)?;
            }

            let mut scratch = Vec::new();
            for (absorbed, run) in slots.records(cx.shard, &joined.absorbed).into_iter().zip(&joined.absorbed_by) {
                slots.merge(cx.shard, absorbed, runs[*run], &mut scratch);
            }

            for (at, run) in joined.absorbed_by.iter().enumerate() {
                let absorbed = &joined.absorbed;
                let runs = &joined.runs;
                slots.merge_gaps(cx.shard, absorbed.hashes[at], absorbed.key(at), runs.hashes[*run], runs.key(*run));
            }
            slots.remove(cx.shard, &joined.absorbed);
        }

        Ok(())
    }

    fn keep_rows(&mut self, batch: &DeltaBatch, joined: &Joined, shard: &mut Shard) -> Result<()> {
        self.input_format.encode(&batch.rows, &mut self.encoded)?;
        let table = shard.ordered(self.rows);
        let times = self.plan.clock.times(&batch.rows)?;
        for partition in 0..self.partitions.count() {
            let (hash, key) = self.partitions.key(partition);
            self.counted.seek_to(hash, key);
            for at in
                self.partitions.rows(partition).iter().map(|row| *row as usize).filter(|at| joined.run_of_row[*at].is_some())
            {
                let order = time_bytes(times[at]);
                let row = self.encoded.row(at);
                let count = self.counted.count(table, &order, row)?.saturating_add_signed(batch.weights.get(at));
                self.counted.set(table, &order, row, count);
            }
        }

        Ok(())
    }
}

impl Operator for SessionWindows {
    stateful!();

    fn combiner(&self) -> Result<Option<Box<dyn Combiner>>> {
        let combiner = if self.combines && !self.keeps_rows { WindowCombiner::for_sessions(&self.plan)? } else { None };
        Ok(combiner.map(|combiner| Box::new(combiner) as _))
    }

    fn save(&self) -> Vec<u64> {
        STARTS_AFTER.join(self.slots.iter().flat_map(|slots| slots.aggregates.save()).collect(), self.starts_after_us)
    }

    fn restore(&mut self, saved: &[u64]) -> Result<()> {
        let (saved, starts_after_us) = STARTS_AFTER.split(saved);
        self.starts_after_us = starts_after_us;
        self.slots.iter_mut().try_for_each(|slots| slots.aggregates.restore(saved))
    }

    fn open(&mut self, shard: &mut Shard) -> Result<()> {
        if let Some(slots) = &mut self.slots {
            slots.open(shard);
        }
        Ok(())
    }

    fn waits_for_time(&self) -> bool {
        !self.plan.clock.is_processing && !self.plan.emits_open
    }

    /// A row at a session's very end still joins it, so the session closes an instant after a window with that end would.
    fn output_watermark(&self, input: Watermark) -> Watermark {
        input.held_back(self.plan.clock.delay_us)
    }

    fn on_delta(&mut self, port: Port, mut batch: DeltaBatch, cx: &mut OpCx<'_>, out: &mut Output) -> Result<()> {
        cx.may_wait = false;
        while self.on_part(port, &mut batch, cx, out)? != Progress::Done {}
        Ok(())
    }

    fn on_part(&mut self, _port: Port, rest: &mut DeltaBatch, cx: &mut OpCx<'_>, out: &mut Output) -> Result<Progress> {
        let step_rows = self.step_rows(cx.shard);
        let front = (step_rows < rest.num_rows()).then(|| rest.rows.slice(0, step_rows));
        if !self.load_for_rows(front.as_ref().unwrap_or(&rest.rows), cx)? {
            return Ok(Progress::Waiting);
        }
        self.add(if front.is_some() { rest.take_front(step_rows) } else { rest.take() }, cx, out)?;
        Ok(if front.is_some() { Progress::More } else { Progress::Done })
    }

    fn on_mark(&mut self, mark: &EpochMark, cx: &mut OpCx<'_>, out: &mut Output) -> Result<Progress> {
        let progress = self.fire(self.plan.clock.complete_at(mark), cx, out)?;
        if let (Some(slots), Progress::Done) = (&mut self.slots, progress) {
            return Ok(slots.aggregates.release_step(cx));
        }
        Ok(progress)
    }

    /// Without a gap the sessions are those of its input, whose rows arrive together.
    fn start_after(&mut self, event_time_us: i64) {
        if !self.plan.clock.is_processing && self.plan.gap_us > 0 {
            self.starts_after_us = self.starts_after_us.max(Some(event_time_us));
        }
    }
}
