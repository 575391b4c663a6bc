//! The equi-join operator, which drives each delta through its stages.

mod migration;
mod snapshot;

use arrow::array::{Array, UInt32Array};
use arrow::buffer::NullBuffer;
use arrow::compute::take_record_batch;
use tiderace_storage::{Entry, RecordRef, Shard, TableId};

use super::delta::{Delta, Origin};
use super::key_record::{HEADS_BYTES, KeyRecord};
use super::output::{Parts, UnpairedRows};
use super::plan::{Alone, JoinKind, JoinPlan};
use super::probe::Probe;
use super::side::Side;
use super::window::Windows;
use crate::batch::{DeltaBatch, Weights};
use crate::error::{Code, Diagnostic, Result};
use crate::failures::Withheld;
use crate::ids::NodeId;
use crate::key::Keys;
use crate::state::row_table::{Head, LAYOUT_VERSION};
use crate::state::{Tables, stateful};
use crate::{EpochMark, OpCx, Operator, Output, Port, Progress, SLICE_BYTES, SLICE_ROWS};

/// With a device, each row of a delta needs this much of the budget: eviction spares an eighth, and a row may load two chunks.
const ROW_BUDGET_BYTES: usize = 32 << 10;

/// How many rows or keys are taken at once.
pub(super) fn step_rows(cx: &OpCx<'_>) -> usize {
    if cx.shard.has_device() { (cx.shard.budget_bytes() / ROW_BUDGET_BYTES).clamp(16, SLICE_ROWS) } else { SLICE_ROWS }
}

/// How many changes are stored at once. Rows that may be deleted are looked up in one pass and stored in another, so their records
/// should fit the CPU's second-level cache.
pub(super) fn stored_rows_max(appends: bool, cx: &OpCx<'_>) -> usize {
    const CACHED_ROWS: usize = 1024;
    if appends { step_rows(cx) } else { step_rows(cx).min(CACHED_ROWS) }
}

/// The next processing stage of the delta.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Idle,
    Admit,
    Probe,
}

/// Joins two inputs on equal keys. Both are routed by their keys.
#[derive(Debug)]
pub struct EquiJoin {
    plan: JoinPlan,
    tables: Tables,
    heads: TableId,
    /// Set if the keys' records are packed: an empty table, for which versions that would misread them refuse the checkpoint.
    packed: Option<TableId>,
    sides: [Side; 2],
    windows: Option<Windows>,
    stage: Stage,
    delta: Delta,
    probe: Probe,
    names: Keys,
    records: Vec<Option<RecordRef>>,
    entries: Vec<Entry>,
    record: Vec<u8>,
}

impl EquiJoin {
    /// If set, a pair for which the condition fails ends the job only if it hasn't been retracted when the input ends.
    #[must_use]
    pub fn withholding_failures(mut self, withholds: bool) -> Self {
        self.probe.failures.withheld = (withholds && self.windows.is_none()).then(Withheld::default);
        self
    }

    /// The operator of one core. Refuses columns that can't be compared or stored.
    pub fn new(plan: &JoinPlan, node: NodeId) -> Result<Self> {
        let mut tables = Tables::of(node);
        let heads = tables.point("keys", LAYOUT_VERSION, HEADS_BYTES);
        let mut sides = [Side::new(plan, 0, &mut tables)?, Side::new(plan, 1, &mut tables)?];
        let windows = plan.window.clone().map(|window| Windows::new(window, heads, &mut tables));

        // Such a side keeps its rows for ever, as a dictionary keeps its texts.
        for (side, role) in
            sides.iter_mut().zip(["left texts", "right texts"]).filter(|(side, _)| side.appends() && windows.is_none())
        {
            side.texts.declare(&mut tables, role);
        }

        Ok(Self {
            plan: plan.clone(),
            heads,
            packed: (0..2).any(|at| plan.inlines(at)).then(|| tables.optional("packed keys", 1)),
            sides,
            windows,
            tables,
            stage: Stage::Idle,
            delta: Delta::default(),
            probe: Probe::default(),
            names: Keys::default(),
            records: Vec::new(),
            entries: Vec::new(),
            record: Vec::new(),
        })
    }

    /// For [`Operator::start_after`]: a row's window begins this many µs before the value of this column of the key. Without it, only
    /// windows that had ended are dropped.
    #[must_use]
    pub fn with_window_start(mut self, window_start: Option<(usize, i64)>) -> Self {
        if let (Some(windows), Some(window_start)) = (&mut self.windows, window_start) {
            windows.late_start.window_start = window_start;
        }
        self
    }

    fn mark_packed(&self, shard: &mut Shard) {
        if let Some(table) = self.packed {
            shard.point(table, 0);
        }
    }

    /// The sides whose clocks are saved: both if either has a time to live.
    fn saved_sides(&self) -> usize {
        if self.plan.sides.iter().any(|side| side.ttl_us.is_some()) { 2 } else { 0 }
    }

    /// Starts a delta from input rows.
    fn begin(&mut self, side: usize, mut batch: DeltaBatch, cx: &mut OpCx<'_>, out: &mut Output) -> Result<()> {
        if let Some(windows) = &self.windows {
            batch = windows.in_time(side, batch, cx, out)?;
        }

        let strict = batch.rows.columns().iter().zip(&self.plan.null_safe).filter(|(_, is_null_safe)| !**is_null_safe);
        let nulls = strict.fold(None, |all, (key, _)| NullBuffer::union(all.as_ref(), key.logical_nulls().as_ref()));
        let mut nulls = nulls.filter(|nulls| nulls.null_count() > 0);

        // A row with NULL in its key never matches. It is only kept if it is emitted and may have to be retracted.
        let own = &self.plan.sides[side];
        if let Some(nulls) = nulls.take_if(|_| !own.alone.is_provisional() || (own.append_only && own.ttl_us.is_none())) {
            batch = self.without_null_keys(side, &batch, &nulls, out)?;
        }

        if batch.num_rows() == 0 {
            return Ok(());
        }

        let (keys, values) = batch.rows.columns().split_at(self.plan.null_safe.len());
        self.delta.side = side;
        self.delta.key_columns = keys.to_vec();
        self.delta.value_columns = values.to_vec();
        self.sides[side].encode(&batch.rows, cx, &mut self.delta)?;

        if let Some(nulls) = nulls {
            self.delta.isolate_null_keys(&nulls);
        }
        self.group(Origin::Input, &batch.weights);
        Ok(())
    }

    /// Starts a delta from the next deletes due at a mark, if any.
    fn begin_deletes(&mut self, mark: &EpochMark, cx: &mut OpCx<'_>) -> Result<()> {
        let most = step_rows(cx);
        for (origin, at) in [(Origin::EarlyDeletes, 0), (Origin::EarlyDeletes, 1), (Origin::Expiry, 0), (Origin::Expiry, 1)] {
            let side = &mut self.sides[at];
            let delta = &mut self.delta;
            delta.side = at;

            let weights = match origin {
                Origin::Expiry => side.take_expired(cx.shard, self.heads, mark.time_us, most, delta),
                Origin::EarlyDeletes | Origin::Input => side.take_early_deletes(cx.shard, most, delta),
            };
            if let Some(weights) = weights {
                delta.key_columns = side.codec.decode((0..weights.len()).map(|row| delta.row_keys.key(row)))?;
                delta.value_columns = side.format.decode_columns(delta.rows.iter())?;
                self.group(origin, &weights);
                break;
            }
        }

        Ok(())
    }

    fn group(&mut self, origin: Origin, weights: &Weights) {
        self.delta.origin = origin;
        self.delta.group(weights, !self.sides[self.delta.side].appends());
        self.stage = Stage::Admit;
    }

    /// Emits the rows with NULL in their keys, if the join emits unmatched rows, and returns the others.
    fn without_null_keys(&self, side: usize, batch: &DeltaBatch, nulls: &NullBuffer, out: &mut Output) -> Result<DeltaBatch> {
        let [keyed, others] = partition(batch, |row| nulls.is_valid(row))?;
        let mut unpaired = UnpairedRows::new(side, self.plan.sides[side].alone);
        for row in 0..others.num_rows() {
            unpaired.push(row as u32, row as u32, others.weights.get(row), false);
        }
        let (keys, values) = others.rows.columns().split_at(self.plan.null_safe.len());
        unpaired.emit(&self.plan, keys, values, out)?;
        Ok(keyed)
    }

    /// Processes the delta for about a slice.
    fn advance(&mut self, cx: &mut OpCx<'_>, out: &mut Output) -> Result<Progress> {
        if self.stage == Stage::Admit {
            if !self.look_up(cx) {
                return Ok(Progress::Waiting);
            }
            self.sides[self.delta.side].admit(&mut self.delta, cx)?;
            self.stage = Stage::Probe;
        }

        if self.stage == Stage::Probe {
            if self.delta.origin != Origin::Expiry || self.plan.retracts_expired {
                let other = &mut self.sides[1 - self.delta.side];
                let progress = self.probe.run(&self.plan, &mut self.delta, other, cx, out)?;
                if progress != Progress::Done {
                    return Ok(progress);
                }
                match self.plan.kind {
                    JoinKind::Pairs | JoinKind::Existence => self.emit_unpaired(out)?,
                    JoinKind::Intersect { .. } | JoinKind::Except { .. } => self.emit_keys(out)?,
                }
            }

            self.store(cx);
            self.check_cross_join()?;
            self.stage = Stage::Idle;
        }

        Ok(Progress::Done)
    }

    /// Reads the heads of the delta's keys; `false` while they, or the chunks that will change, are being loaded from the device.
    fn look_up(&mut self, cx: &mut OpCx<'_>) -> bool {
        let keys = self.delta.keys.as_batch();
        if !cx.fetch(self.heads, HEADS_BYTES, &keys) {
            return false;
        }

        let table = cx.shard.point(self.heads, HEADS_BYTES);
        self.records.clear();
        table.find(&keys, &mut self.records);
        self.delta.inline.clear();

        for (group, record) in self.delta.groups.iter_mut().zip(&self.records) {
            group.read(record.map(|record| table.value(record)), &mut self.delta.inline);
        }

        let side = &mut self.sides[self.delta.side];
        side.chunks_of(&self.delta, &mut self.names);

        let has_timers = self.windows.as_mut().is_none_or(|windows| windows.load(&self.delta, cx));
        if !cx.fetch(side.rows.id(), 0, &self.names.as_batch()) || !has_timers {
            return false;
        }
        if side.appends() {
            return true;
        }

        // Only to bring the chunks into the cache: a batched lookup overlaps its misses, the single ones that follow would not.
        self.records.clear();
        side.rows.open(cx.shard).find(&self.names.as_batch(), &mut self.records);
        true
    }

    /// Emits the delta's own rows that appear in the result without a partner.
    fn emit_unpaired(&self, out: &mut Output) -> Result<()> {
        let delta = &self.delta;
        let alone = self.plan.alone_at_once(delta.side);
        let counts_matches = self.plan.counts_matches(delta.side);
        if alone == Alone::Never {
            return Ok(());
        }

        let mut unpaired = UnpairedRows::new(delta.side, alone);
        for group in &delta.groups {
            for change in &delta.changes[group.changes.clone()] {
                let matches = if counts_matches { change.stored.matches } else { group.heads[1 - delta.side].weight };
                unpaired.push(change.row, change.row, change.weight, matches > 0);
            }
        }

        unpaired.emit(&self.plan, &delta.key_columns, &delta.value_columns, out)
    }

    /// Emits the delta's changes to the result of a set operation.
    fn emit_keys(&self, out: &mut Output) -> Result<()> {
        let mut keys = Vec::new();
        let mut weights = Vec::new();
        for (at, group) in self.delta.groups.iter().enumerate() {
            let before = group.heads.map(|head| head.weight);
            let mut after = before;
            after[self.delta.side] += group.weight;
            let weight = self.plan.kind.copies(after) - self.plan.kind.copies(before);
            if weight != 0 {
                keys.push(self.delta.keys.key(at));
                weights.push(weight);
            }
        }

        // Decode from the canonical keys, so that −0.0 retracts what 0.0 has added.
        let columns = self.sides[0].codec.decode(keys.into_iter())?;
        let rows = UInt32Array::from_iter_values(0..weights.len() as u32);
        Parts { keys: (&columns, &rows), values: [Some((&[], &rows)), None], marks: &[] }.emit(&self.plan, weights, out)
    }

    fn store(&mut self, cx: &mut OpCx<'_>) {
        let delta = &mut self.delta;
        if let Some(windows) = &mut self.windows {
            windows.open(delta, cx.shard);
        }
        self.sides[delta.side].store(delta, cx);

        let table = cx.shard.point(self.heads, HEADS_BYTES);
        if self.packed.is_some() {
            for (at, group) in delta.groups.iter().enumerate() {
                if !group.changes.is_empty() && group.heads != [Head::default(); 2] {
                    let record = KeyRecord { heads: group.heads, inline: [0, 1].map(|side| &delta.inline[group.inline(side)]) };
                    table.put(delta.keys.hashes[at], delta.keys.key(at), record.pack(&mut self.record));
                }
            }
        } else {
            self.entries.clear();
            table.entries(&delta.keys.as_batch(), &mut self.entries);
            for (group, entry) in delta.groups.iter().zip(&self.entries) {
                group.heads[delta.side].write(&mut table.value_mut(entry.record)[delta.side * Head::BYTES..]);
            }
        }

        for (at, _) in delta.groups.iter().enumerate().filter(|(_, group)| group.heads == [Head::default(); 2]) {
            table.remove(delta.keys.hashes[at], delta.keys.key(at));
        }
        delta.key_columns.clear();
        delta.value_columns.clear();
    }

    fn check_cross_join(&self) -> Result<()> {
        let (Some(all), true) = (self.delta.groups.first(), self.plan.null_safe.is_empty()) else { return Ok(()) };
        let most = self.plan.cross_rows_max;
        if self.sides.iter().zip(all.heads).any(|(side, head)| side.rows.layout().entries(head) <= most) {
            return Ok(());
        }
        Err(Diagnostic::new(Code::CrossJoinTooLarge, format!("both sides of a join without a key have more than {most} rows"))
            .hint("raise 'join.cross.max-rows', which keeps the checkpoint; or add an equality between the two sides to the join condition, and start without state"))
    }
}

impl Operator for EquiJoin {
    stateful!();

    fn save(&self) -> Vec<u64> {
        let offsets_us = self.sides.iter().take(self.saved_sides()).map(|side| side.timer_offset_us);
        let times = offsets_us.chain(self.windows.as_ref().and_then(|windows| windows.late_start.after_us));
        times.map(i64::cast_unsigned).chain(self.probe.failures.withheld.iter().flat_map(Withheld::save)).collect()
    }

    fn withheld_rows(&self) -> Option<(i64, Code)> {
        self.probe.failures.withheld.as_ref()?.rows()
    }

    fn restore(&mut self, saved: &[u64]) -> Result<()> {
        // Older checkpoints have no numbers; their rows are taken to have been stored with the present TTL.
        let sides = self.saved_sides();
        for (side, offset_us) in self.sides.iter_mut().take(sides).zip(saved) {
            side.timer_offset_us = offset_us.cast_signed();
        }

        if let Some(withheld) = &mut self.probe.failures.withheld {
            *withheld = Withheld::restored(saved.get(sides..).unwrap_or_default());
        } else if let Some(after_us) = saved.get(sides) {
            self.start_after(after_us.cast_signed());
        }

        Ok(())
    }

    fn open(&mut self, shard: &mut Shard) -> Result<()> {
        self.mark_packed(shard);
        self.sides.iter_mut().try_for_each(|side| side.texts.open(shard))
    }

    fn waits_for_time(&self) -> bool {
        self.windows.is_some() && self.plan.sides.iter().any(|side| side.alone.is_provisional())
    }

    fn on_delta(&mut self, port: Port, mut batch: DeltaBatch, cx: &mut OpCx<'_>, out: &mut Output) -> Result<()> {
        cx.may_wait = false;
        while self.on_part(port, &mut batch, cx, out)? != Progress::Done {}
        Ok(())
    }

    fn on_part(&mut self, port: Port, rest: &mut DeltaBatch, cx: &mut OpCx<'_>, out: &mut Output) -> Result<Progress> {
        for side in &mut self.sides {
            side.start_clock(cx.time_us);
        }

        if self.stage == Stage::Idle {
            let batch = rest.take_front(front_rows(rest, stored_rows_max(self.sides[port].appends(), cx)));
            self.begin(port, batch, cx, out)?;
        }

        Ok(match self.advance(cx, out)? {
            Progress::Done if rest.num_rows() > 0 => Progress::More,
            progress => progress,
        })
    }

    fn on_mark(&mut self, mark: &EpochMark, cx: &mut OpCx<'_>, out: &mut Output) -> Result<Progress> {
        for side in &mut self.sides {
            side.start_clock(cx.time_us);
        }

        if self.stage == Stage::Idle {
            self.begin_deletes(mark, cx)?;
        }

        if self.stage != Stage::Idle {
            return Ok(if self.advance(cx, out)? == Progress::Waiting { Progress::Waiting } else { Progress::More });
        }
        if self.probe.failures.settle(mark, cx.rows)? == Progress::More {
            return Ok(Progress::More);
        }

        match &mut self.windows {
            Some(windows) => windows.close(&self.plan, &mut self.sides, mark, cx, out),
            None => Ok(Progress::Done),
        }
    }

    fn skip_downtime(&mut self, downtime_us: i64) {
        for side in &mut self.sides {
            side.skip_downtime(downtime_us);
        }
    }

    fn start_after(&mut self, event_time_us: i64) {
        if let Some(windows) = &mut self.windows {
            windows.start_after(event_time_us);
        }
    }
}

/// How many rows are taken from the front of a batch: `most`, or fewer if they are long. Views of one string may be gigabytes
/// when encoded.
pub(super) fn front_rows(batch: &DeltaBatch, most: usize) -> usize {
    let count = batch.num_rows().min(most);
    let bytes: usize = batch.rows.columns().iter().map(|column| crate::batch::values_bytes(column, 0, count)).sum();
    count.div_ceil(bytes.div_ceil(2 * SLICE_BYTES).max(1))
}

/// The rows for which `is_first` holds, and the others.
pub(super) fn partition(batch: &DeltaBatch, is_first: impl Fn(usize) -> bool) -> Result<[DeltaBatch; 2]> {
    let (first, second) = (0..batch.num_rows() as u32).partition(|row| is_first(*row as usize));
    let take = |rows: Vec<u32>| -> Result<DeltaBatch> {
        let weights = batch.weights.take(&rows);
        Ok(DeltaBatch::new(take_record_batch(&batch.rows, &UInt32Array::from(rows)).map_err(Diagnostic::internal)?, weights))
    };
    Ok([take(first)?, take(second)?])
}
