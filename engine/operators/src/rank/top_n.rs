//! The best rows of each partition.

mod expiry;
mod migration;

use std::sync::Arc;

use arrow::array::{ArrayRef, Int64Array};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use tiderace_storage::{RecordRef, Shard, TableId, key_order};

use super::counted::CountedRows;
use super::gathered::Gathered;
use super::partitions::Partitions;
use super::pending_retractions::PendingRetractions;
use super::ranking::{Counter, Entry, Placement, Ranking};
use super::{Clock, Partitioning, RankFunction, Ranks, Ties, batch_of, take_delta, take_rows};
use crate::batch::{DeltaBatch, Weights};
use crate::error::Result;
use crate::expiry::Forget;
use crate::ids::NodeId;
use crate::state::late_start::LateStart;
use crate::state::loading::{BLOCK_BYTES, Loader, step_rows, step_rows_of};
use crate::state::{Consistency, Dictionary, Due, RowFormat, Rows, Tables, Timers, stateful};
use crate::{EpochMark, OpCx, Operator, Output, PORT_MAIN, Port, Progress, SLICE_BYTES, SLICE_ROWS};

/// The assumed memory of a row that is loaded from the device.
const ROW_BYTES: usize = 1024;

/// A Top-N as the planner sees it.
#[derive(Clone, Debug, PartialEq)]
pub struct TopNPlan {
    /// Partitions and their order.
    pub by: Partitioning,
    /// The requested ranks; the last is from 1 to [`RANKS_MAX`](super::RANKS_MAX).
    pub ranks: Ranks,
    /// The order of rows that tie.
    pub ties: Ties,
    /// No row is ever retracted.
    pub append_only: bool,
    /// A key that is a window's bound: a partition is emitted once, when the window is complete, and then dropped. For
    /// append-only input.
    pub window: Option<Clock>,
    /// How the delete of an unknown row is handled.
    pub consistency: Consistency,
}

impl Ranks {
    /// The columns of the result.
    #[must_use]
    pub fn output_schema(&self, input: &Schema) -> SchemaRef {
        let rank = self.are_shown.then(|| Arc::new(Field::new("__rank", DataType::Int64, false)));
        Arc::new(Schema::new(input.fields().iter().cloned().chain(rank).collect::<Vec<_>>()))
    }
}

/// The operator of Top-N, deduplication and `ORDER BY … LIMIT`. It emits the rows that enter or leave the requested ranks, and,
/// if ranks are shown, those that move.
///
/// State: one record for each partition, with its rows up to the last rank. Over changing input the other rows are kept in order as the
/// *reserve*, from which deleted rows are replaced.
pub struct TopN {
    plan: TopNPlan,
    schema: SchemaRef,
    texts: Dictionary,
    tables: Tables,
    best: TableId,
    reserve: TableId,
    closing: Timers,
    /// Partitions whose windows close, while their records are loaded.
    due: Due,
    late_start: LateStart,
    gathered: Gathered,
    /// Gathered rows that the last step had no room for.
    rest: Option<DeltaBatch>,
    pending_retractions: PendingRetractions,
    work: Work,
    // One batch's scratch.
    partitions: Partitions,
    found: Vec<Option<RecordRef>>,
    /// The rows that may get a rank, partition after partition, and where each partition ends.
    candidates: Vec<u32>,
    ends: Vec<u32>,
    encoded: Rows,
    changes: Changes,
    // One partition's scratch.
    ranking: Ranking,
    reserved: CountedRows,
    sorted: Vec<u32>,
    stored: Vec<Entry>,
    record: Vec<u8>,
}

/// The processing stage of the buffered rows.
#[derive(Default)]
enum Work {
    #[default]
    None,
    /// Their records are being loaded.
    Grouped(DeltaBatch),
    /// The candidates, and the next partition.
    Chosen(DeltaBatch, usize),
}

/// Changes of the result. Rows that have just arrived are taken from their batch, others are decoded.
#[derive(Default)]
struct Changes {
    arrived: Vec<u32>,
    stored: Rows,
    /// The weights of the new rows and of the stored rows.
    weights: [Vec<i64>; 2],
    ranks: [Vec<i64>; 2],
}

impl Changes {
    #[inline]
    fn push(&mut self, ranking: &Ranking, entry: &Entry, shown: Placement, sign: i64, ranks: Ranks) {
        let differ = ranks.are_shown && ranks.function == RankFunction::RowNumber;
        let (rows, weight) = if differ { (shown.copies, 1) } else { (shown.copies.min(1), shown.copies as i64) };
        let side = usize::from(entry.arrived.is_none());
        for copy in 0..rows {
            match entry.arrived {
                Some(row) => self.arrived.push(row),
                None => self.stored.push(ranking.row(entry)),
            }
            self.weights[side].push(sign * weight);
            self.ranks[side].push((shown.rank + copy) as i64);
        }
    }

    fn fill_a_slice(&self) -> bool {
        self.stored.len() >= SLICE_ROWS || self.stored.byte_len() >= SLICE_BYTES
    }
}

impl TopN {
    /// The operator of one core. Refuses keys and orders of types that can't be compared.
    pub fn new(plan: &TopNPlan, node: NodeId) -> Result<Self> {
        let mut tables = Tables::of(node);
        let best = tables.point("best rows", 1, 0);
        let reserve = tables.ordered("reserve", 1);
        let closing = tables.timers("closing", 1);

        let mut texts = Dictionary::new(RowFormat::new(&plan.by.input)?);
        if plan.append_only && plan.window.is_none() {
            texts.declare(&mut tables, "texts");
        }

        Ok(Self {
            plan: plan.clone(),
            schema: plan.ranks.output_schema(&plan.by.input),
            texts,
            best,
            reserve,
            closing,
            due: Due::default(),
            late_start: LateStart { window_start: plan.window.map_or((0, 0), |end| (end.column, -end.delay_us)), after_us: None },
            tables,
            gathered: Gathered::default(),
            rest: None,
            pending_retractions: PendingRetractions::default(),
            work: Work::None,
            partitions: Partitions::new(&plan.by)?,
            found: Vec::new(),
            candidates: Vec::new(),
            ends: Vec::new(),
            encoded: Rows::default(),
            changes: Changes::default(),
            ranking: Ranking::new(plan.ranks),
            reserved: CountedRows::default(),
            sorted: Vec::new(),
            stored: Vec::new(),
            record: Vec::new(),
        })
    }

    /// For [`Operator::start_after`]: a row's window begins this many µs before the value of this column. Without it, only windows
    /// that had ended are dropped.
    #[must_use]
    pub fn with_window_start(mut self, window_start: Option<(usize, i64)>) -> Self {
        self.late_start.window_start = window_start.unwrap_or(self.late_start.window_start);
        self
    }

    /// The rows whose window is open, and began with this operator. The others are late.
    fn in_time(&self, window: &Clock, batch: DeltaBatch, cx: &mut OpCx<'_>, out: &mut Output) -> Result<DeltaBatch> {
        let batch = window.in_time(batch, cx, out)?;
        let Some(missed) = self.late_start.missed(&batch.rows)? else { return Ok(batch) };
        let (late, open): (Vec<u32>, Vec<u32>) = (0..missed.len() as u32).partition(|row| missed[*row as usize]);
        window.late(&batch, &late, cx, out)?;
        take_delta(&batch, &open)
    }

    /// Ranks the gathered rows, if there are at least `rows`.
    fn advance(&mut self, rows: usize, cx: &mut OpCx<'_>, out: &mut Output) -> Result<Progress> {
        loop {
            match std::mem::take(&mut self.work) {
                Work::None => {
                    let next = if self.rest.is_some() { self.rest.take() } else { self.gathered.take(rows)? };
                    let Some(mut batch) = next else { return Ok(Progress::Done) };
                    let count =
                        step_rows_of(cx.shard, &batch.rows, if self.plan.window.is_some() { BLOCK_BYTES } else { ROW_BYTES });
                    if count < batch.num_rows() {
                        let front = batch.take_front(count);
                        self.rest = Some(std::mem::replace(&mut batch, front));
                    }
                    self.partitions.group(&batch.rows)?;
                    self.work = Work::Grouped(batch);
                }
                Work::Grouped(batch) => {
                    if !self.load(&batch, cx)? {
                        self.work = Work::Grouped(batch);
                        return Ok(Progress::Waiting);
                    }
                    self.choose(cx.shard)?;
                    let chosen = take_delta(&batch, &self.candidates)?;
                    self.texts.encode(&chosen.rows, cx.shard, &mut self.encoded)?;
                    self.work = Work::Chosen(chosen, 0);
                }
                Work::Chosen(chosen, mut next) => {
                    while next < self.ends.len() && !self.changes.fill_a_slice() {
                        self.update(next, &chosen, cx.shard)?;
                        next += 1;
                    }
                    self.emit(Some(&chosen), out)?;
                    if next < self.ends.len() {
                        self.work = Work::Chosen(chosen, next);
                        return Ok(Progress::More);
                    }

                    if self.rest.is_some() {
                        return Ok(Progress::More);
                    }
                }
            }
        }
    }

    /// Loads the records and timers of the grouped batch; returns `false` while they are on their way.
    fn load(&mut self, batch: &DeltaBatch, cx: &mut OpCx<'_>) -> Result<bool> {
        let has_records = cx.fetch(self.best, 0, &self.partitions.keys.as_batch());
        let (Some(window), Some(mut loader)) = (&self.plan.window, Loader::new(cx)) else { return Ok(has_records) };
        let times = window.times(&batch.rows)?;
        for partition in 0..self.partitions.count() {
            let (hash, key) = self.partitions.key(partition);
            self.closing.load(&mut loader, times[self.partitions.rows(partition)[0] as usize], hash, key);
        }
        Ok(has_records && loader.is_ready())
    }

    /// Finds the candidates. Over append-only input most rows are eliminated by their sort key alone, and are never encoded.
    fn choose(&mut self, shard: &mut Shard) -> Result<()> {
        let table = shard.point(self.best, 0);
        let partitions = &self.partitions;
        self.found.clear();
        table.find(&partitions.keys.as_batch(), &mut self.found);
        self.candidates.clear();
        self.ends.clear();

        let wanted = self.plan.ranks.to as usize;
        for (partition, found) in self.found.iter().enumerate() {
            let threshold = match found {
                Some(record) if self.plan.append_only => Ranking::threshold(table.value(*record))?,
                _ => None,
            };
            let rows = &mut self.sorted;
            rows.clear();
            let reaches = |row: u32, last: &[u8]| key_order::compare(partitions.order(row), last).is_le();
            rows.extend(partitions.rows(partition).iter().filter(|row| threshold.is_none_or(|last| reaches(**row, last))));

            if self.plan.append_only && rows.len() > wanted && self.plan.ranks.function != RankFunction::DenseRank {
                let by_order = |a: &u32, b: &u32| key_order::compare(partitions.order(*a), partitions.order(*b));
                let last = partitions.order(*rows.select_nth_unstable_by(wanted - 1, by_order).1);
                rows.retain(|row| reaches(*row, last));
            }
            self.candidates.extend_from_slice(rows);
            self.ends.push(self.candidates.len() as u32);
        }

        Ok(())
    }

    /// Merges the candidates of a partition into its record.
    fn update(&mut self, partition: usize, chosen: &DeltaBatch, shard: &mut Shard) -> Result<()> {
        let candidates = partition.checked_sub(1).map_or(0, |before| self.ends[before])..self.ends[partition];
        let table = shard.point(self.best, 0);
        table.prefetch(&self.partitions.keys.hashes[partition..]);
        if candidates.is_empty() {
            return Ok(());
        }

        let (hash, key) = self.partitions.key(partition);
        // Records move when others are written, so only their existence is still known.
        let record = if self.found[partition].is_some() { table.get(hash, key) } else { None };
        self.ranking.load(record.unwrap_or_default())?;

        if let (Some(window), None) = (&self.plan.window, self.found[partition]) {
            self.closing.set(shard, window.times(&chosen.rows)?[candidates.start as usize], hash, key, &[]);
        }

        if !self.plan.append_only {
            self.reserved.seek_to(hash, key);
        }

        self.sorted.clear();
        self.sorted.extend(candidates);
        self.merge(&chosen.weights, shard)?;

        let (mut count, mut counter) = self.ranking.rank();
        if !self.plan.append_only {
            count = self.balance(count, &mut counter, shard)?;
        }
        self.ranking.write(count, &counter, &mut self.record)?;

        let (hash, key) = self.partitions.key(partition);
        if self.record.is_empty() {
            shard.point(self.best, 0).remove(hash, key);
        } else {
            shard.point(self.best, 0).put(hash, key, &self.record);
        }

        if self.plan.window.is_none() {
            for entry in self.ranking.entries.iter().filter(|entry| entry.before != entry.now) {
                self.changes.push(&self.ranking, entry, entry.before, -1, self.plan.ranks);
                self.changes.push(&self.ranking, entry, entry.now, 1, self.plan.ranks);
            }
        }

        Ok(())
    }

    /// Merges the candidates in `sorted` with the ranking. Those that sort after it change the reserve, if there is one.
    fn merge(&mut self, weights: &Weights, shard: &mut Shard) -> Result<()> {
        let Self { ranking, stored, partitions, candidates, encoded, texts, .. } = self;
        let ties = self.plan.ties;
        let arrival = |at: u32| candidates[at as usize];
        let order_of = |at: u32| partitions.order(arrival(at));
        let row_of = |at: u32| encoded.row(at as usize);
        let compare = |a: &u32, b: &u32| {
            key_order::compare(order_of(*a), order_of(*b)).then_with(|| match ties {
                Ties::ByRow => texts.compare(row_of(*a), row_of(*b)),
                Ties::Newest => arrival(*b).cmp(&arrival(*a)),
                Ties::Oldest => arrival(*a).cmp(&arrival(*b)),
            })
        };

        self.sorted.sort_unstable_by(compare);
        std::mem::swap(stored, &mut ranking.entries);
        ranking.entries.clear();

        let mut stored = stored.iter().copied().peekable();
        for same in self.sorted.chunk_by(|a, b| compare(a, b).is_eq()) {
            let order = order_of(same[0]);
            let row = row_of(same[0]);
            let weight = same.iter().fold(0_i64, |sum, at| sum.saturating_add(weights.get(*at as usize)));
            if weight == 0 {
                continue;
            }

            while let Some(better) = stored.next_if(|entry| ranking.compare(entry, order, row, ties, texts).is_lt()) {
                ranking.entries.push(better);
            }

            if let Some(mut known) = stored.next_if(|entry| ranking.compare(entry, order, row, ties, texts).is_eq()) {
                known.count = self.pending_retractions.change(row, known.count, weight);
                ranking.entries.push(known);
            } else if ranking.has_reserve && stored.peek().is_none() {
                let table = shard.ordered(self.reserve);
                let count = self.pending_retractions.change(row, self.reserved.count(table, order, row)?, weight);
                self.reserved.set(table, order, row, count);
            } else {
                let mut entry = ranking.entry(order, row, self.pending_retractions.change(row, 0, weight));
                entry.arrived = Some(same[0]);
                ranking.entries.push(entry);
            }
        }

        ranking.entries.extend(stored);
        Ok(())
    }

    /// Moves the entries after the first `count` to the reserve, or fills free ranks from it. Returns the number of ranked
    /// entries.
    fn balance(&mut self, mut count: usize, counter: &mut Counter, shard: &mut Shard) -> Result<usize> {
        let table = shard.ordered(self.reserve);
        let ranking = &mut self.ranking;
        if count < ranking.entries.len() {
            for entry in ranking.entries[count..].iter().filter(|entry| entry.count > 0) {
                self.reserved.set(table, ranking.order(entry), ranking.row(entry), entry.count);
            }
            ranking.has_reserve = true;
            return Ok(count);
        }

        while ranking.has_reserve && ranking.has_room(counter) {
            let Some(first) = table.prefix(self.reserved.prefix()).next() else {
                ranking.has_reserve = false;
                break;
            };

            let first = self.reserved.read(first)?;
            let entry = ranking.entry(first.order, first.row, first.count);
            ranking.entries.push(entry);
            if !ranking.rank_next(count, counter) {
                break;
            }

            self.reserved.set(table, ranking.order(&entry), ranking.row(&entry), 0);
            count += 1;
        }

        Ok(count)
    }

    fn emit(&mut self, chosen: Option<&DeltaBatch>, out: &mut Output) -> Result<()> {
        let changes = &mut self.changes;
        for side in [1, 0] {
            let weights = std::mem::take(&mut changes.weights[side]);
            let ranks = std::mem::take(&mut changes.ranks[side]);
            let mut columns = match chosen {
                _ if weights.is_empty() => continue,
                Some(chosen) if side == 0 => take_rows(&chosen.rows, &changes.arrived)?.columns().to_vec(),
                _ => self.texts.decode_columns(changes.stored.iter())?,
            };
            columns.extend(self.plan.ranks.are_shown.then(|| Arc::new(Int64Array::from(ranks)) as ArrayRef));
            out.emit(PORT_MAIN, DeltaBatch::new(batch_of(&self.schema, columns, weights.len())?, Weights::from_vec(weights)));
        }

        changes.arrived.clear();
        changes.stored.clear();
        Ok(())
    }

    /// Emits and drops the next partitions whose window is complete.
    fn close(&mut self, complete: i64, cx: &mut OpCx<'_>, out: &mut Output) -> Result<Progress> {
        let mut more = true;
        if self.due.is_empty() {
            let max = step_rows(cx.shard, ROW_BYTES).min(SLICE_ROWS).div_ceil(self.plan.ranks.to as usize);
            if !self.closing.load_due(cx, complete, max) {
                return Ok(Progress::Waiting);
            }
            more = self.closing.take_due(cx.shard, complete, max, &mut self.due);
        }

        if !self.due.is_empty() && !cx.fetch(self.best, 0, &self.due.keys.as_batch()) {
            return Ok(Progress::Waiting);
        }

        let table = cx.shard.point(self.best, 0);
        let due = std::mem::take(&mut self.due);
        for (at, hash) in due.keys.hashes.iter().enumerate() {
            self.ranking.load(table.get(*hash, due.keys.key(at)).unwrap_or_default())?;
            table.remove(*hash, due.keys.key(at));
            for entry in &self.ranking.entries {
                self.changes.push(&self.ranking, entry, entry.before, 1, self.plan.ranks);
            }
        }

        self.emit(None, out)?;
        Ok(if more { Progress::More } else { Progress::Done })
    }
}

impl Operator for TopN {
    stateful!();

    fn forgetting(&mut self) -> Option<&mut dyn Forget> {
        Some(self)
    }

    fn open(&mut self, shard: &mut Shard) -> Result<()> {
        self.texts.open(shard)
    }

    fn waits_for_time(&self) -> bool {
        self.plan.window.is_some_and(|window| !window.is_processing)
    }

    fn on_delta(&mut self, _port: Port, batch: DeltaBatch, cx: &mut OpCx<'_>, out: &mut Output) -> Result<()> {
        let batch = match &self.plan.window {
            Some(window) => self.in_time(window, batch, cx, out)?,
            None => batch,
        };
        self.gathered.push(batch);
        Ok(())
    }

    fn on_part(&mut self, port: Port, rest: &mut DeltaBatch, cx: &mut OpCx<'_>, out: &mut Output) -> Result<Progress> {
        if rest.num_rows() > 0 {
            self.on_delta(port, rest.take(), cx, out)?;
        }
        self.advance(SLICE_ROWS, cx, out)
    }

    fn on_mark(&mut self, mark: &EpochMark, cx: &mut OpCx<'_>, out: &mut Output) -> Result<Progress> {
        let progress = self.advance(0, cx, out)?;
        if progress != Progress::Done {
            return Ok(progress);
        }

        self.pending_retractions.settle(self.plan.consistency, cx.rows)?;
        match self.plan.window {
            Some(window) => self.close(window.complete_at(mark), cx, out),
            None => Ok(Progress::Done),
        }
    }

    fn key_table(&self) -> Option<TableId> {
        self.plan.append_only.then_some(self.best)
    }

    fn save(&self) -> Vec<u64> {
        Vec::from_iter(self.late_start.after_us.map(i64::cast_unsigned))
    }

    fn restore(&mut self, saved: &[u64]) -> Result<()> {
        for after_us in saved {
            self.start_after(after_us.cast_signed());
        }
        Ok(())
    }

    fn start_after(&mut self, event_time_us: i64) {
        self.late_start.after_us = self.waits_for_time().then_some(event_time_us);
    }
}
