//! Loads the partitions of a batch, advances them in rounds, and stores them.

use std::collections::VecDeque;

use arrow::array::{AsArray, RecordBatch};
use tiderace_storage::{Shard, TableId};

use super::matcher::Matcher;
use super::partition::{Partition, Status};
use super::rows::{Batch, Header, PartitionRows};
use super::{PatternPlan, Variables};
use crate::batch::DeltaBatch;
use crate::error::{Diagnostic, Result};
use crate::ids::NodeId;
use crate::rank::once_each;
use crate::rank::partitions::Partitions;
use crate::state::{Due, Tables, Timers, stateful};
use crate::{EpochMark, OpCx, Operator, Output, Port, Progress, SLICE_ROWS, Watermark};

/// How many partitions advance together: enough to fill the batches of their tests, and few enough to stay in the CPU's cache.
const ACTIVE_PARTITIONS_MAX: usize = 256;

/// Emits one row for each match, as soon as no preferred match is possible.
///
/// State, for each partition with open attempts: these attempts, the rows since the oldest began, and a timer.
pub struct MatchRecognize {
    pub(super) matcher: Matcher,
    tables: Tables,
    pub(super) heads: TableId,
    pub(super) rows: TableId,
    pub(super) timers: Timers,
    /// For each partition with matches that wait, the time at which the first of them ends.
    pub(super) holds: Timers,
    held_us: Option<i64>,
    /// The keys of the current batch, or of the due timers.
    pub(super) partitions: Partitions,
    batch: Batch,
    /// How many of these keys have been loaded.
    loaded: usize,
    /// Keys in progress, each with its index in `pool`.
    active: VecDeque<(usize, usize)>,
    pool: Vec<Partition>,
    free: Vec<usize>,
    record: Vec<u8>,
}

impl MatchRecognize {
    /// The operator of one core.
    pub fn new(plan: &PatternPlan, node: NodeId) -> Result<Self> {
        let mut tables = Tables::of(node);
        Ok(Self {
            matcher: Matcher::new(plan)?,
            heads: tables.point("partitions", 1, 0),
            rows: tables.point("rows", 1, 0),
            timers: tables.timers("timers", 1),
            holds: tables.timers("waiting matches", 1),
            tables,
            held_us: None,
            partitions: Partitions::new(&crate::rank::Partitioning { order: Vec::new(), ..plan.by.clone() })?,
            batch: Batch::default(),
            loaded: 0,
            active: VecDeque::new(),
            pool: (0..ACTIVE_PARTITIONS_MAX).map(|_| Partition::default()).collect(),
            free: (0..ACTIVE_PARTITIONS_MAX).collect(),
            record: Vec::new(),
        })
    }

    fn is_busy(&self) -> bool {
        !self.active.is_empty() || self.loaded < self.partitions.keys.hashes.len()
    }

    fn begin_batch(&mut self, rows: &RecordBatch) -> Result<()> {
        let plan = &self.matcher.plan;
        let headers = &mut self.batch.headers;
        self.partitions.group(rows)?;
        self.matcher.format.encode(rows, &mut self.batch.values)?;
        headers.clear();
        headers.extend(plan.clock.times(rows)?.iter().map(|time_us| Header { gap: 0, time_us: *time_us, flags: 0 }));

        for (at, variable) in plan.variables.iter().enumerate() {
            let Some(column) = variable.flag else {
                for header in headers.iter_mut() {
                    header.flags |= 1 << at;
                }
                continue;
            };
            let flags = rows.column(column).as_boolean_opt().ok_or_else(|| Diagnostic::internal("a condition is not boolean"))?;
            for (header, flag) in headers.iter_mut().zip(flags) {
                header.flags |= Variables::from(flag == Some(true)) << at;
            }
        }

        Ok(())
    }

    fn begin_keys(&mut self, shard: &mut Shard) {
        self.loaded = 0;
        // Prefetch the records.
        shard.point(self.heads, 0).find(&self.partitions.keys.as_batch(), &mut Vec::new());
    }

    /// Works for one slice. `fired_us` is the time that is complete, if the keys are those of timers.
    fn work(&mut self, fired_us: Option<i64>, cx: &mut OpCx<'_>, out: &mut Output) -> Result<()> {
        self.matcher.work = 0;
        while self.is_busy() && !self.matcher.has_used_slice() {
            // Every round visits all active keys, as the next one replaces the results of their tests.
            for _ in 0..self.active.len() {
                let Some((key, slot)) = self.active.pop_front() else { break };
                self.advance(key, slot, fired_us, cx)?;
            }

            while self.loaded < self.partitions.keys.hashes.len()
                && !self.matcher.has_used_slice()
                && let Some(slot) = self.free.pop()
            {
                let (hash, key) = self.partitions.key(self.loaded);
                let partition = &mut self.pool[slot];
                partition.read(cx.shard.point(self.heads, 0).get(hash, key))?;
                partition.timer_us.take_if(|_| fired_us.is_some());
                self.loaded += 1;
                self.advance(self.loaded - 1, slot, fired_us, cx)?;
            }

            self.matcher.run_tests(cx)?;
        }

        self.matcher.emit(cx.rows, out)
    }

    fn advance(&mut self, at: usize, slot: usize, fired_us: Option<i64>, cx: &mut OpCx<'_>) -> Result<()> {
        let (hash, key) = self.partitions.key(at);
        let partition = &mut self.pool[slot];
        let mut rows = PartitionRows {
            hash,
            key,
            stored: partition.stored.clone(),
            arrived: if fired_us.is_some() { &[] } else { self.partitions.rows(at) },
            batch: &mut self.batch,
            table: cx.shard.point(self.rows, 0),
        };

        if partition.advance(&mut self.matcher, &mut rows, fired_us.unwrap_or(i64::MIN), cx.rows)? == Status::Done {
            rows.keep_from(partition.needed_from());
            self.store(at, slot, cx.shard);
        } else {
            self.active.push_back((at, slot));
        }

        Ok(())
    }

    fn store(&mut self, at: usize, slot: usize, shard: &mut Shard) {
        let (hash, key) = self.partitions.key(at);
        let partition = &mut self.pool[slot];
        let plan = &self.matcher.plan;
        let pending_us = partition.scan.pending_us();
        if plan.emits_event_time && pending_us != partition.held_us {
            if let Some(held_us) = partition.held_us {
                self.holds.cancel(shard, held_us, hash, key);
            }
            if let Some(pending_us) = pending_us {
                self.holds.set(shard, pending_us, hash, key, &[]);
            }
        }

        if let Some(due_us) = partition.deadline_us(plan.within_us) {
            if plan.within_us.is_some() || pending_us.is_some() {
                partition.timer_us = Some(self.timers.bring_forward(shard, partition.timer_us, due_us, hash, key));
            }
            partition.write(&mut self.record);
            shard.point(self.heads, 0).put(hash, key, &self.record);
        } else if !partition.stored.is_empty() {
            if let Some(timer_us) = partition.timer_us {
                self.timers.cancel(shard, timer_us, hash, key);
            }
            shard.point(self.heads, 0).remove(hash, key);
        }

        partition.shrink();
        self.free.push(slot);
    }
}

impl Operator for MatchRecognize {
    stateful!();

    fn output_watermark(&self, input: Watermark) -> Watermark {
        if input == Watermark::MAX || !self.matcher.plan.emits_event_time {
            return input;
        }
        // The time of a window's row is a little before the watermark that releases it.
        let next_us = input.0.saturating_sub((self.matcher.plan.clock.delay_us - 1).max(0));
        Watermark(next_us.min(self.held_us.unwrap_or(i64::MAX)))
    }

    fn prepare(&mut self, _port: Port, batch: &DeltaBatch, cx: &mut OpCx<'_>) -> Result<bool> {
        self.partitions.encode(&batch.rows)?;
        Ok(cx.fetch(self.heads, 0, &self.partitions.row_keys.as_batch()))
    }

    fn on_delta(&mut self, port: Port, mut batch: DeltaBatch, cx: &mut OpCx<'_>, out: &mut Output) -> Result<()> {
        while self.on_part(port, &mut batch, cx, out)? != Progress::Done {}
        Ok(())
    }

    fn on_part(&mut self, _port: Port, rest: &mut DeltaBatch, cx: &mut OpCx<'_>, out: &mut Output) -> Result<Progress> {
        if !self.is_busy() {
            self.begin_batch(&once_each(self.matcher.plan.clock.with_time(rest.take(), cx)?)?)?;
            self.begin_keys(cx.shard);
        }
        self.work(None, cx, out)?;
        Ok(if self.is_busy() { Progress::More } else { Progress::Done })
    }

    fn on_mark(&mut self, mark: &EpochMark, cx: &mut OpCx<'_>, out: &mut Output) -> Result<Progress> {
        let complete_us = self.matcher.plan.clock.complete_at(mark);
        if !self.is_busy() {
            let mut due = Due::default();
            self.timers.take_due(cx.shard, complete_us, SLICE_ROWS / 4, &mut due);
            if due.is_empty() {
                self.held_us = self.holds.earliest(cx.shard);
                return Ok(Progress::Done);
            }
            self.partitions.keys = due.keys;
            self.begin_keys(cx.shard);
        }

        self.work(Some(complete_us), cx, out)?;
        Ok(Progress::More)
    }
}
