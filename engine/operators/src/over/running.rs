//! `OVER` for rows that arrive sorted.
//!
//! ```text
//! key         → rows ‖ last group ‖ last time ‖ has a timer ‖ its time ‖ next place ‖ start and end of each frame ‖ the last row's order
//! key ‖ place → group ‖ time ‖ row                                                                 numbers: i64, little endian
//! ```

mod expiry;
mod migrate;

use arrow::array::RecordBatch;
use arrow::compute::concat_batches;
use tiderace_storage::{PointTable, Shard, TableId};

use super::OverPlan;
use super::evaluator::{Cursor, Evaluator};
use super::frame::{Frame, FrameUnits, Position, Sequence};
use crate::batch::DeltaBatch;
use crate::error::{Diagnostic, Result};
use crate::expiry::Forget;
use crate::ids::{CoreId, NodeId};
use crate::key::Keys;
use crate::rank::partitions::Partitions;
use crate::rank::slots::{overflow, push_part};
use crate::rank::{Clock, batch_of, damaged, once_each, take_i64, take_rows};
use crate::state::{Due, RowFormat, Rows, Tables, Timers, hash_of_part, stateful};
use crate::{EpochMark, OpCx, Operator, Output, PORT_MAIN, Port, Progress, SLICE_ROWS};

/// The operator of `OVER` ordered by time. Each row is emitted once, when no further row can enter its frames.
///
/// State: for each partition a cursor, a slot for each frame with aggregates, and the rows that are in a sliding frame or
/// pending. A partition whose frames are all spans of time is dropped when they have passed its last row.
pub struct RunningOver {
    plan: OverPlan,
    clock: Clock,
    is_by_arrival: bool,
    format: RowFormat,
    tables: Tables,
    heads: TableId,
    rows: TableId,
    timers: Timers,
    evaluator: Evaluator,
    pinned: Vec<i64>,
    // One batch's scratch.
    partitions: Partitions,
    encoded: Rows,
    work: Work,
    forgotten: Keys,
    head: Head,
    record: Vec<u8>,
}

/// The rows that results are computed from: those of the batch, then those read from state.
#[derive(Default)]
struct Work {
    ordinals: Vec<i64>,
    read: Rows,
    /// The current partition's rows of the batch.
    arrived: Vec<(u32, Position)>,
    key: Vec<u8>,
}

/// The record of a partition.
#[derive(Default)]
struct Head {
    count: i64,
    last: Position,
    timer_us: Option<i64>,
    cursor: Cursor,
    last_order: Vec<u8>,
}

impl Head {
    fn load(&mut self, record: Option<&[u8]>, evaluator: &Evaluator) -> Result<()> {
        evaluator.rewind(&mut self.cursor);
        self.last_order.clear();
        self.count = 0;
        self.last = Position { group: -1, value: i64::MIN.into() };
        self.timer_us = None;

        let Some(mut rest) = record else { return Ok(()) };
        let mut number = || take_i64(&mut rest);
        self.count = number()?;
        self.last = Position { group: number()?, value: number()?.into() };
        self.timer_us = (number()? != 0).then_some(number()?);
        self.cursor.next = number()?;

        for frame in &mut self.cursor.frames {
            *frame = number()?..number()?;
        }
        self.last_order.extend_from_slice(rest);
        Ok(())
    }

    fn write(&self, record: &mut Vec<u8>) {
        let last = self.last;
        let timer = self.timer_us;
        let numbers = [self.count, last.group, last.value as i64, timer.is_some().into(), timer.unwrap_or(0), self.cursor.next];
        record.clear();
        for number in numbers.into_iter().chain(self.cursor.frames.iter().flat_map(|frame| [frame.start, frame.end])) {
            record.extend_from_slice(&number.to_le_bytes());
        }
        record.extend_from_slice(&self.last_order);
    }
}

/// The rows of one partition: `stored` in the table, where still needed, then the new arrivals.
struct Partition<'a> {
    hash: u64,
    key: &'a [u8],
    stored: i64,
    table: &'a mut PointTable,
    work: &'a mut Work,
}

impl Partition<'_> {
    /// Puts the key of a row into `work.key`; returns its hash.
    fn address(&mut self, ordinal: i64) -> u64 {
        self.work.key.clear();
        self.work.key.extend_from_slice(self.key);
        self.work.key.extend_from_slice(&ordinal.to_le_bytes());
        hash_of_part(self.hash, ordinal as u64)
    }

    /// The time that must be complete before no further row can enter a frame of the row at `ordinal`; `i64::MAX` if that depends
    /// on rows, not time.
    fn complete_at(&mut self, frame: &Frame, ordinal: i64, last: Position) -> Result<i64> {
        let end = frame.coordinate(ordinal, self)?.saturating_add(frame.end.unwrap_or(i128::MAX));
        Ok(match frame.units {
            FrameUnits::Rows if end < self.count().into() => i64::MIN,
            FrameUnits::Groups if end < last.group.into() => i64::MIN,
            FrameUnits::Groups if end == i128::from(last.group) => last.value as i64,
            FrameUnits::Range => clamped(end),
            FrameUnits::Rows | FrameUnits::Groups => i64::MAX,
        })
    }
}

fn clamped(time: i128) -> i64 {
    time.clamp(i64::MIN.into(), i64::MAX.into()) as i64
}

impl Sequence for Partition<'_> {
    fn count(&self) -> i64 {
        self.stored + self.work.arrived.len() as i64
    }

    fn position(&mut self, ordinal: i64) -> Result<Position> {
        if ordinal >= self.stored {
            return Ok(self.work.arrived[(ordinal - self.stored) as usize].1);
        }
        let hash = self.address(ordinal);
        let mut record = self.table.get(hash, &self.work.key).ok_or_else(damaged)?;
        Ok(Position { group: take_i64(&mut record)?, value: take_i64(&mut record)?.into() })
    }

    fn index(&mut self, ordinal: i64) -> Result<u32> {
        if ordinal >= self.stored {
            return Ok(self.work.arrived[(ordinal - self.stored) as usize].0);
        }
        let hash = self.address(ordinal);
        let row = self.table.get(hash, &self.work.key).and_then(|record| record.get(2 * size_of::<i64>()..));
        self.work.read.push(row.ok_or_else(damaged)?);
        self.work.ordinals.push(ordinal);
        Ok(self.work.ordinals.len() as u32 - 1)
    }
}

impl RunningOver {
    /// The operator of one core, downstream of a [`TimeSort`](crate::rank::TimeSort) with this clock. Without a clock
    /// rows are in arrival order: their time is epoch time, and no two are peers. No call may need all rows.
    pub fn new(plan: &OverPlan, clock: Option<Clock>, node: NodeId, core: CoreId) -> Result<Self> {
        let mut tables = Tables::of(node);
        let evaluator = Evaluator::new(plan, &mut tables, core)?;

        Ok(Self {
            plan: plan.clone(),
            clock: clock.unwrap_or(Clock { column: 0, delay_us: 1, is_processing: true, emits_late: false }),
            is_by_arrival: clock.is_none(),
            format: RowFormat::new(&plan.by.input)?,
            heads: tables.point("partitions", 1, 0),
            rows: tables.point("rows", 1, 0),
            timers: tables.timers("timers", 1),
            tables,
            pinned: evaluator.pinned(),
            evaluator,
            partitions: Partitions::new(&plan.by)?,
            encoded: Rows::default(),
            work: Work::default(),
            forgotten: Keys::default(),
            head: Head::default(),
            record: Vec::new(),
        })
    }

    /// Records the rows of the loaded partition whose frames are complete, and stores what is still needed.
    fn advance(&mut self, hash: u64, key: &[u8], complete: i64, shard: &mut Shard) -> Result<()> {
        let head = &mut self.head;
        let evaluator = &mut self.evaluator;
        let stored = head.count - self.work.arrived.len() as i64;

        // Rows that have waited are emitted in slices.
        let end_max =
            head.cursor.next + (self.work.arrived.len() + (2 * SLICE_ROWS).saturating_sub(evaluator.pending_rows())) as i64;

        let mut rows = Partition { hash, key, stored, table: shard.point(self.rows, 0), work: &mut self.work };
        let mut end = head.cursor.next;
        let mut due_us = None;
        while end < head.count {
            let mut needs = i64::MIN;
            for frame in &evaluator.frames {
                needs = needs.max(rows.complete_at(frame, end, head.last)?);
            }
            if needs > complete || end == end_max {
                due_us = Some(needs);
                break;
            }
            end += 1;
        }

        let kept_from = evaluator.needed_from(&head.cursor);
        evaluator.walk(hash, key, 0, &mut head.cursor, end, &mut rows)?;

        let expiry_us = self.plan.range_back().map(|back| clamped(head.last.value.saturating_add(back)));
        let expires = due_us.is_none() && expiry_us.is_some_and(|expiry| expiry <= complete);
        let needed_from = if expires { head.count } else { evaluator.needed_from(&head.cursor) };
        for ordinal in (kept_from..needed_from.min(stored)).filter(|ordinal| !self.pinned.contains(ordinal)) {
            let hash = rows.address(ordinal);
            rows.table.remove(hash, &rows.work.key);
        }

        for ordinal in (stored..head.count).filter(|ordinal| *ordinal >= needed_from || self.pinned.contains(ordinal)) {
            let (row, position) = rows.work.arrived[(ordinal - stored) as usize];
            self.record.clear();
            self.record.extend_from_slice([position.group, position.value as i64].map(i64::to_le_bytes).as_flattened());
            self.record.extend_from_slice(self.encoded.row(row as usize));
            let hash = rows.address(ordinal);
            rows.table.put(hash, &rows.work.key, &self.record);
        }

        self.work.arrived.clear();

        if expires {
            if let Some(timer_us) = head.timer_us {
                self.timers.cancel(shard, timer_us, hash, key);
            }
            shard.point(self.heads, 0).remove(hash, key);
            push_part(&mut self.forgotten, hash, key, 0);
            return Ok(());
        }

        if let Some(due_us) = due_us.or(expiry_us) {
            head.timer_us = Some(self.timers.bring_forward(shard, head.timer_us, due_us, hash, key));
        }

        head.write(&mut self.record);
        shard.point(self.heads, 0).put(hash, key, &self.record);
        Ok(())
    }

    fn emit(&mut self, arrived: Option<&RecordBatch>, cx: &mut OpCx<'_>, out: &mut Output) -> Result<()> {
        let ordinals = std::mem::take(&mut self.work.ordinals);
        let input = &self.plan.by.input;
        if self.evaluator.pending_rows() > 0 {
            let read = batch_of(input, self.format.decode_columns(self.work.read.iter())?, self.work.read.len())?;
            self.work.read.clear();
            let rows = concat_batches(input, arrived.into_iter().chain([&read])).map_err(Diagnostic::internal)?;

            let results = self.evaluator.finish(cx.shard, &rows, ordinals)?;
            let mut fitting = Vec::with_capacity(results.failed.len());
            for (row, failed) in results.failed.iter().enumerate() {
                match failed {
                    Some(column) => overflow(results.rows.schema_ref().field(*column), &results.rows, row, cx.rows)?,
                    None => fitting.push(row as u32),
                }
            }

            let rows = if fitting.len() == results.failed.len() { results.rows } else { take_rows(&results.rows, &fitting)? };
            out.emit(PORT_MAIN, DeltaBatch::append(rows));
        }

        self.evaluator.forget(cx.shard, &self.forgotten);
        self.forgotten.clear();
        Ok(())
    }
}

impl Operator for RunningOver {
    stateful!();

    fn forgetting(&mut self) -> Option<&mut dyn Forget> {
        Some(self)
    }

    fn save(&self) -> Vec<u64> {
        self.evaluator.save()
    }

    fn restore(&mut self, saved: &[u64]) -> Result<()> {
        self.evaluator.restore(saved)
    }

    fn open(&mut self, shard: &mut Shard) -> Result<()> {
        self.evaluator.open(shard);
        Ok(())
    }

    fn prepare(&mut self, _port: Port, batch: &DeltaBatch, cx: &mut OpCx<'_>) -> Result<bool> {
        self.partitions.encode(&batch.rows)?;
        Ok(cx.fetch(self.heads, 0, &self.partitions.row_keys.as_batch()))
    }

    fn on_delta(&mut self, _port: Port, batch: DeltaBatch, cx: &mut OpCx<'_>, out: &mut Output) -> Result<()> {
        let rows = once_each(batch)?;
        self.partitions.group(&rows)?;
        self.format.encode(&rows, &mut self.encoded)?;
        self.work.ordinals.resize(rows.num_rows(), 0);
        let times = if self.is_by_arrival { &[] } else { self.clock.times(&rows)? };

        // The input is sorted, so all rows before the last one's time have arrived.
        let complete = times.last().unwrap_or(&cx.time_us).saturating_sub(1);
        let keys = std::mem::take(&mut self.partitions.keys);

        // Prefetch the records.
        cx.shard.point(self.heads, 0).find(&keys.as_batch(), &mut Vec::new());
        for (partition, hash) in keys.hashes.iter().enumerate() {
            let head = &mut self.head;
            head.load(cx.shard.point(self.heads, 0).get(*hash, keys.key(partition)), &self.evaluator)?;
            for row in self.partitions.rows(partition) {
                let order = self.partitions.order(*row);
                if self.is_by_arrival || order != head.last_order {
                    let time = *times.get(*row as usize).unwrap_or(&cx.time_us);
                    head.last = Position { group: head.last.group + 1, value: head.last.value.max(time.into()) };
                    order.clone_into(&mut head.last_order);
                }
                self.work.arrived.push((*row, head.last));
                self.work.ordinals[*row as usize] = head.count;
                head.count += 1;
            }

            self.advance(*hash, keys.key(partition), complete, cx.shard)?;
        }

        self.partitions.keys = keys;
        self.emit(Some(&rows), cx, out)
    }

    fn on_mark(&mut self, mark: &EpochMark, cx: &mut OpCx<'_>, out: &mut Output) -> Result<Progress> {
        let complete = self.clock.complete_at(mark);
        let mut due = Due::default();
        self.timers.take_due(cx.shard, complete, SLICE_ROWS / 8, &mut due);

        for (at, hash) in due.keys.hashes.iter().enumerate() {
            self.head.load(cx.shard.point(self.heads, 0).get(*hash, due.keys.key(at)), &self.evaluator)?;
            self.head.timer_us = None;
            self.advance(*hash, due.keys.key(at), complete, cx.shard)?;
        }
        self.emit(None, cx, out)?;
        Ok(if self.timers.earliest(cx.shard).is_some_and(|time| time <= complete) { Progress::More } else { Progress::Done })
    }

    fn key_table(&self) -> Option<TableId> {
        Some(self.heads)
    }
}
