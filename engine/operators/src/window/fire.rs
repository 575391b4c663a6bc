//! Firing of windows: at a mark, a list of actions in order of the windows' ends, processed in slices.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Bound;

use arrow::array::{ArrayRef, RecordBatch, UInt32Array};
use arrow::compute::{cast, take};
use tiderace_storage::{PointTable, RecordRef, Shard, TableId};

use super::aggregate::{Layout, Target, WindowAggregate, WindowEmission};
use super::assign::window_columns;
use super::panes::{PaneKind, Panes};
use super::spec::{Window, WindowCursor, WindowKind};
use crate::aggregate::Access;
use crate::aggregate::group::same_rows;
use crate::aggregate::migrate::{Gaps, GroupLocation};
use crate::batch::{DeltaBatch, Weights};
use crate::connect::Rejected;
use crate::error::{Code, Diagnostic, Result};
use crate::format::cells::row_json;
use crate::key::Keys;
use crate::state::loading::{has_spilled, scan_keys};
use crate::touched::Touched;
use crate::types::data_type_name;
use crate::{EpochMark, OpCx, Output, PORT_MAIN, Progress, SLICE_BYTES, SLICE_ROWS};

/// The fixed cost of an action, which bounds a call even with many tiny windows.
const ACTION_ROWS: usize = 32;
/// Merging a row into a window's table costs as much as emitting this many: it is looked up there, and may make the table grow.
const MERGED_ROW_COST: usize = 4;

/// The rest of a mark's work.
#[derive(Debug, Default)]
pub(super) struct Firing {
    in_mark: bool,
    actions: VecDeque<Action>,
    /// Slice-based windows that have yet to close, ordered by end, then start.
    due: BTreeSet<(i64, i64)>,
    rows: Rows,
    after: Vec<After>,
    records: Vec<RecordRef>,
    keys: Keys,
    /// Once state has spilled: the keys that the first action takes next, and its cursor after them.
    scanned: Option<(Keys, Option<u64>)>,
}

#[derive(Debug)]
enum Action {
    /// Emit the groups of a window that the epoch changed, from `at` on.
    Changes { window: Window, table: TableId, touched: Touched, at: usize, dead: Keys, is_last: bool },
    /// Add the groups of one table to those of another, starting at a cursor.
    Merge { from: TableId, into: TableId, cursor: u64, drops: bool },
    /// Emit all groups of a table, starting at a cursor.
    Fire { window: Window, table: TableId, cursor: u64, drops: bool },
    /// Free a table, starting at a cursor.
    Drop { table: TableId, cursor: u64 },
}

/// Actions that must wait until the collected rows are emitted, as these may still refer to their tables.
#[derive(Debug)]
enum After {
    Forget { table: TableId, records: Vec<RecordRef> },
    Remove { table: TableId, dead: Keys },
    Drop { table: TableId },
}

/// Groups to emit: their keys, windows and slots, and their earlier slots where something may have been emitted.
#[derive(Debug, Default)]
struct Rows {
    keys: Keys,
    windows: Vec<Window>,
    before: Vec<u8>,
    after: Vec<u8>,
    gaps: Gaps,
    are_changes: bool,
}

impl Rows {
    /// Keeps the buffers, unless long keys have made them large.
    fn emptied(mut self) -> Self {
        self.keys.clear();
        self.keys.bytes.shrink_to(SLICE_BYTES);
        self.windows.clear();
        self.before.clear();
        self.after.clear();
        Self { gaps: Gaps::default(), ..self }
    }
}

fn push_key(keys: &mut Keys, key: &[u8], hash: u64) {
    if keys.offsets.is_empty() {
        keys.offsets.push(0);
    }
    keys.bytes.extend_from_slice(key);
    keys.offsets.push(keys.bytes.len() as u32);
    keys.hashes.push(hash);
}

fn rows_of(slot: &[u8]) -> i64 {
    i64::from_le_bytes(slot[..8].try_into().expect("a slot begins with its number of rows"))
}

impl Firing {
    /// Sets `records` to the next groups of a table, and returns the next cursor.
    fn next_groups(&mut self, table: &PointTable, cursor: u64, max: usize) -> Option<u64> {
        self.records.clear();
        let Some((keys, next)) = self.scanned.take() else { return table.scan(cursor, max, &mut self.records) };
        let mut found = Vec::new();
        table.find(&keys.as_batch(), &mut found);
        self.records.extend(found.into_iter().flatten());
        next
    }

    /// Schedules the windows covering a slice that received rows.
    pub(super) fn due_with(&mut self, target: &Target) {
        self.due.extend(target.windows.iter().map(|w| (w.end_us, w.start_us)));
    }

    /// Schedules windows again after a restart, from the existing tables.
    pub(super) fn reopen(&mut self, layout: Layout, panes: &Panes, closed_us: i64, starts_after_us: Option<i64>) {
        let Layout::Slices(spec) = layout else { return };
        let mut cursor = WindowCursor::new(spec);
        for (_, start_us) in panes.panes.keys().chain(panes.prefixes.keys()) {
            // The start of a pane was computed from this specification, so it has windows.
            let windows = cursor.seek(*start_us).unwrap_or(&[]);
            let open = windows.iter().filter(|w| w.end_us > closed_us && Some(w.start_us) > starts_after_us);
            self.due.extend(open.map(|w| (w.end_us, w.start_us)));
        }
    }
}

impl WindowAggregate {
    pub(super) fn fire(&mut self, mark: &EpochMark, cx: &mut OpCx<'_>, out: &mut Output) -> Result<Progress> {
        if !self.firing.in_mark {
            if !self.panes.load(cx) {
                return Ok(Progress::Waiting);
            }

            self.firing.in_mark = true;
            let now_us = self.now(mark.watermark, mark.time_us);
            self.plan_changes(now_us);

            match self.layout {
                Layout::Windows => self.plan_windows(now_us, cx.shard),
                Layout::Slices(spec) => {
                    self.plan_slices(now_us, matches!(spec.kind(), WindowKind::Cumulate { .. }), cx.shard);
                    self.panes.closed(cx.shard, now_us);
                }
            }
        }

        let step_rows = self.aggregates.step_rows(cx.shard).min(SLICE_ROWS);
        let mut budget = step_rows;
        while budget > 0
            && let Some(action) = self.firing.actions.pop_front()
        {
            if !self.load(&action, budget, cx)? {
                self.firing.actions.push_front(action);
                break;
            }
            let (cost, rest) = self.perform(action, budget, cx, out)?;
            budget = budget.saturating_sub(cost + ACTION_ROWS);
            if let Some(rest) = rest {
                self.firing.actions.push_front(rest);
            }
        }

        self.flush(cx, out)?;
        if !self.firing.actions.is_empty() {
            return Ok(if budget == step_rows { Progress::Waiting } else { Progress::More });
        }

        let progress = self.aggregates.release_step(cx);
        self.firing.in_mark = progress != Progress::Done;
        Ok(progress)
    }

    /// Loads what [`perform`](Self::perform) reads; returns `false` while it is on its way from the device.
    fn load(&mut self, action: &Action, rows_max: usize, cx: &mut OpCx<'_>) -> Result<bool> {
        let aggregates = &mut self.aggregates;
        let (table, cursor, rows_max, access, into) = match action {
            _ if !has_spilled(cx.shard) => return Ok(true),
            Action::Changes { table, touched, at, .. } => {
                return touched.load(*at..touched.len().min(*at + rows_max.div_ceil(2)), *table, aggregates, cx);
            }
            Action::Merge { from, into, cursor, .. } => {
                (*from, cursor, rows_max.div_ceil(MERGED_ROW_COST), Access::Merge, Some(*into))
            }
            Action::Fire { table, cursor, drops: false, .. } => (*table, cursor, rows_max, Access::Evaluate(&[]), None),
            Action::Drop { .. } if !aggregates.needs_forget() => return Ok(true),
            Action::Fire { table, cursor, .. } | Action::Drop { table, cursor } => {
                (*table, cursor, rows_max, Access::Remove, None)
            }
        };

        let (keys, next) = self.firing.scanned.get_or_insert_with(|| {
            let mut keys = Keys::default();
            let next = scan_keys(cx.shard, table, aggregates.record_width(), *cursor, rows_max, cx.may_wait, &mut keys);
            (keys, next)
        });

        if keys.hashes.is_empty() && *next == Some(*cursor) {
            self.firing.scanned = None;
            return Ok(false);
        }

        for table in into.into_iter().chain([table]) {
            if !aggregates.load(cx, table, &keys.as_batch(), access)? {
                return Ok(false);
            }
        }

        Ok(true)
    }

    /// Old and new rows of the changed groups, where old ones may have been emitted.
    fn plan_changes(&mut self, now_us: i64) {
        for window in std::mem::take(&mut self.dirty) {
            let Some(pane) = self.panes.panes.get_mut(&(window.end_us, window.start_us)) else { continue };
            let touched = pane.touched.take();
            let table = pane.table;
            let is_last = pane.keep_until_us <= now_us;
            self.firing.actions.push_back(Action::Changes { window, table, touched, at: 0, dead: Keys::default(), is_last });
        }
    }

    /// Windows with a table of their own.
    fn plan_windows(&mut self, now_us: i64, shard: &mut Shard) {
        let closed: Vec<_> =
            self.panes.panes.range(..=(now_us, i64::MAX)).map(|(k, p)| (*k, p.table, p.fired, p.keep_until_us)).collect();
        for ((end_us, start_us), table, fired, keep_until_us) in closed {
            let window = Window { start_us, end_us };
            let drops = keep_until_us <= now_us;
            let fires = self.plan.emission == WindowEmission::OnClose && !fired;
            if fires {
                self.firing.actions.push_back(Action::Fire { window, table, cursor: 0, drops });
            } else if drops {
                self.firing.actions.push_back(Action::Drop { table, cursor: 0 });
            }

            if drops {
                self.panes.forget(shard, PaneKind::Pane, window);
            } else if fires {
                self.panes.fired(shard, window);
            }
        }
    }

    /// Windows over shared slices. HOP: a merge of the window's slices. CUMULATE: the prefix closed so far, plus the slices
    /// since.
    fn plan_slices(&mut self, now_us: i64, is_cumulate: bool, shard: &mut Shard) {
        let due = &mut self.firing.due;
        let open = if now_us == i64::MAX { BTreeSet::new() } else { due.split_off(&(now_us + 1, i64::MIN)) };

        let closed = std::mem::replace(due, open);
        for (end_us, start_us) in closed {
            let window = Window { start_us, end_us };
            let inside = (Bound::Excluded((start_us, i64::MAX)), Bound::Included((end_us, i64::MAX)));
            let slices: Vec<_> = self
                .panes
                .panes
                .range(inside)
                .filter(|((_, s), _)| *s >= start_us)
                .map(|(k, p)| (*k, p.table, p.keep_until_us))
                .collect();

            if is_cumulate {
                let known = self.panes.prefixes.iter().find(|((_, s), _)| *s == start_us).map(|(_, p)| p.keep_until_us);
                let Some(until_us) = known.or(slices.first().map(|(_, _, until_us)| *until_us)) else { continue };
                let whole = Window { start_us, end_us: until_us };
                let into = self.panes.pane(shard, PaneKind::Prefix, whole, until_us).table;
                for ((slice_end_us, slice_start_us), from, _) in slices {
                    self.panes.forget(shard, PaneKind::Pane, Window { start_us: slice_start_us, end_us: slice_end_us });
                    self.firing.actions.push_back(Action::Merge { from, into, cursor: 0, drops: true });
                }

                let drops = end_us >= until_us;
                self.firing.actions.push_back(Action::Fire { window, table: into, cursor: 0, drops });
                if drops {
                    self.panes.forget(shard, PaneKind::Prefix, whole);
                }
            } else if let [(_, table, _)] = slices.as_slice() {
                self.firing.actions.push_back(Action::Fire { window, table: *table, cursor: 0, drops: false });
            } else if !slices.is_empty() {
                let into = self.panes.table();
                for (_, from, _) in slices {
                    self.firing.actions.push_back(Action::Merge { from, into, cursor: 0, drops: false });
                }
                self.firing.actions.push_back(Action::Fire { window, table: into, cursor: 0, drops: true });
            }
        }

        let done: Vec<_> = self
            .panes
            .panes
            .range(..=(now_us, i64::MAX))
            .filter(|(_, p)| p.keep_until_us <= now_us)
            .map(|(k, p)| (*k, p.table))
            .collect();

        for ((end_us, start_us), table) in done {
            self.panes.forget(shard, PaneKind::Pane, Window { start_us, end_us });
            self.firing.actions.push_back(Action::Drop { table, cursor: 0 });
        }
    }

    /// Processes an action for about `rows_max` rows; returns its cost and any remaining work.
    fn perform(
        &mut self,
        action: Action,
        rows_max: usize,
        cx: &mut OpCx<'_>,
        out: &mut Output,
    ) -> Result<(usize, Option<Action>)> {
        match action {
            Action::Changes { window, table, touched, at, mut dead, is_last } => {
                self.expect_rows(true, cx, out)?;
                let to = touched.len().min(at + rows_max.div_ceil(2));
                let mut records = std::mem::take(&mut self.firing.records);
                touched.records(at..to, cx.shard.point(table, self.aggregates.record_width()), &mut records)?;
                self.collect(window, table, &records, cx)?;
                self.firing.rows.before.extend_from_slice(touched.before(at..to, self.aggregates.slot_width()));

                if !is_last {
                    let groups = cx.shard.point(table, self.aggregates.record_width());
                    for record in &records {
                        if rows_of(groups.value(*record)) == 0 {
                            push_key(&mut dead, groups.key(*record), groups.hash(*record));
                        }
                    }
                }

                self.firing.records = records;
                let cost = 2 * (to - at);

                // With a device the other groups are listed by key, so these can go while they are in memory.
                if !dead.hashes.is_empty() && (to == touched.len() || cx.shard.has_device()) {
                    self.firing.after.push(After::Remove { table, dead: std::mem::take(&mut dead) });
                }
                Ok((cost, (to < touched.len()).then_some(Action::Changes { window, table, touched, at: to, dead, is_last })))
            }
            Action::Merge { from, into, cursor, drops } => {
                if self.aggregates.needs_forget() {
                    // Merging may replace values that collected slots still refer to.
                    self.flush(cx, out)?;
                }

                let next = self.merge(from, into, cursor, rows_max.div_ceil(MERGED_ROW_COST), cx.shard);
                let cost = self.firing.records.len() * MERGED_ROW_COST;
                if drops && self.aggregates.needs_forget() {
                    // The merged groups own copies of these groups' out-of-slot data.
                    self.aggregates.forget(cx.shard, from, &self.firing.records);
                }

                let rest = next.map(|cursor| Action::Merge { from, into, cursor, drops });
                if rest.is_none() && drops {
                    self.panes.drop_table(cx.shard, from);
                }
                Ok((cost, rest))
            }
            Action::Fire { window, table, cursor, drops } => {
                self.expect_rows(false, cx, out)?;
                let next = self.firing.next_groups(cx.shard.point(table, self.aggregates.record_width()), cursor, rows_max);
                let records = std::mem::take(&mut self.firing.records);
                self.collect(window, table, &records, cx)?;
                let cost = records.len();

                if drops && self.aggregates.needs_forget() {
                    self.firing.after.push(After::Forget { table, records });
                } else {
                    self.firing.records = records;
                }

                let rest = next.map(|cursor| Action::Fire { window, table, cursor, drops });
                if rest.is_none() && drops {
                    self.firing.after.push(After::Drop { table });
                }
                Ok((cost, rest))
            }
            Action::Drop { table, cursor } => {
                if !self.aggregates.needs_forget() {
                    self.firing.after.push(After::Drop { table });
                    return Ok((0, None));
                }

                let next = self.firing.next_groups(cx.shard.point(table, self.aggregates.record_width()), cursor, rows_max);
                let records = std::mem::take(&mut self.firing.records);
                let cost = records.len();
                self.firing.after.push(After::Forget { table, records });
                if next.is_none() {
                    self.firing.after.push(After::Drop { table });
                }
                Ok((cost, next.map(|cursor| Action::Drop { table, cursor })))
            }
        }
    }

    /// Sets whether the groups collected next update results that may already have been emitted.
    fn expect_rows(&mut self, are_changes: bool, cx: &mut OpCx<'_>, out: &mut Output) -> Result<()> {
        if self.firing.rows.are_changes != are_changes {
            self.flush(cx, out)?;
            self.firing.rows.are_changes = are_changes;
        }
        Ok(())
    }

    /// Collects groups of a window to be emitted.
    fn collect(&mut self, window: Window, table: TableId, records: &[RecordRef], cx: &mut OpCx<'_>) -> Result<()> {
        self.aggregates.settle(cx.shard, table, records).map_err(|mut problem| {
            problem.message = format!("operator `{}`: {}", cx.rows.node, problem.message);
            problem
        })?;

        let rows = &mut self.firing.rows;
        self.aggregates.gather(cx.shard, table, records, &mut rows.after);
        self.aggregates.gather_gaps(cx.shard, table, records, rows.windows.len(), &mut rows.gaps);

        let groups = cx.shard.point(table, self.aggregates.record_width());
        for record in records {
            push_key(&mut rows.keys, groups.key(*record), groups.hash(*record));
        }
        rows.windows.resize(rows.windows.len() + records.len(), window);
        Ok(())
    }

    fn merge(&mut self, from: TableId, into: TableId, cursor: u64, rows_max: usize, shard: &mut Shard) -> Option<u64> {
        let width = self.aggregates.record_width();
        let source = shard.point(from, width);
        let next = self.firing.next_groups(source, cursor, rows_max);
        let Firing { records, keys, .. } = &mut self.firing;
        keys.bytes.clear();
        keys.offsets.clear();
        keys.hashes.clear();

        let mut with_gaps = Vec::new();
        for (at, record) in records.iter().enumerate() {
            with_gaps.extend((source.value(*record).len() > width).then_some(at));
            push_key(keys, source.key(*record), source.hash(*record));
        }

        if records.is_empty() {
            return next;
        }

        let mut parts = Vec::new();
        let mut sums = Vec::new();
        self.aggregates.gather(shard, from, records, &mut parts);

        let mut entries = Vec::with_capacity(records.len());
        shard.point(into, width).entries(&keys.as_batch(), &mut entries);

        let targets: Vec<RecordRef> = entries.iter().map(|e| e.record).collect();
        self.aggregates.gather(shard, into, &targets, &mut sums);
        self.aggregates.merge_groups(shard, &parts, &mut sums, &keys.hashes);

        let slot_width = self.aggregates.slot_width();
        let target = shard.point(into, width);
        for (record, slot) in targets.iter().zip(sums.chunks_exact(slot_width)) {
            target.value_mut(*record)[..slot_width].copy_from_slice(slot);
        }

        for (hash, key) in with_gaps.into_iter().map(|at| (keys.hashes[at], keys.key(at))) {
            self.aggregates.merge_gaps(shard, GroupLocation { table: from, hash, key }, GroupLocation { table: into, hash, key });
        }

        next
    }

    /// Emits the collected rows, then frees what only they referred to.
    fn flush(&mut self, cx: &mut OpCx<'_>, out: &mut Output) -> Result<()> {
        if !self.firing.rows.windows.is_empty() {
            let rows = std::mem::take(&mut self.firing.rows);
            self.emit_rows(&rows, cx, out)?;
            self.firing.rows = rows.emptied();
        }

        for after in self.firing.after.drain(..) {
            match after {
                After::Forget { table, records } => self.aggregates.forget(cx.shard, table, &records),
                After::Remove { table, dead } => {
                    let width = self.aggregates.record_width();
                    let dead = dead.as_batch();
                    let mut found = Vec::new();
                    cx.shard.point(table, width).find(&dead, &mut found);
                    let records: Vec<RecordRef> = found.into_iter().flatten().collect();
                    self.aggregates.forget(cx.shard, table, &records);
                    cx.shard.point(table, width).remove_all(&dead);
                }
                After::Drop { table } => self.panes.drop_table(cx.shard, table),
            }
        }

        Ok(())
    }

    fn emit_rows(&mut self, rows: &Rows, cx: &mut OpCx<'_>, out: &mut Output) -> Result<()> {
        let count = rows.windows.len();
        let width = self.aggregates.slot_width();

        // All old slots, then all new ones.
        let slots = if rows.are_changes { [rows.before.as_slice(), &rows.after].concat() } else { Vec::new() };
        let slots = if rows.are_changes { &slots } else { &rows.after };
        let new = if rows.are_changes { count } else { 0 };
        let gaps = if rows.are_changes { &rows.gaps.twice(count) } else { &rows.gaps };
        let evaluated = self.aggregates.evaluate_with(cx.shard, slots, gaps)?;
        let key_batch = rows.keys.as_batch();
        let keys = self.codec.decode((0..count).map(|i| key_batch.key(i)))?;

        let mut failed = vec![false; new + count];
        for failure in &evaluated.failures {
            failed[failure.row] = true;
            if failure.row >= new {
                let row = failure.row - new;
                cx.rows.reject(self.overflow(failure.call, &keys, rows.windows[row], row, &cx.rows.node))?;
            }
        }

        let has_rows = |i: usize| rows_of(&slots[i * width..]) > 0 && !failed[i];
        let mut indices = Vec::with_capacity(new + count);
        let mut weights = Vec::new();
        if rows.are_changes {
            let same = same_rows(&evaluated, count)?;
            for i in 0..count {
                let had = has_rows(i);
                let has = has_rows(count + i);
                if had && has && same(i) {
                    continue;
                }

                for (is, index, weight) in [(had, i, -1), (has, count + i, 1)] {
                    if is {
                        indices.push(index as u32);
                        weights.push(weight);
                    }
                }
            }
        } else {
            indices.extend((0..count).filter(|i| has_rows(*i)).map(|i| i as u32));
        }

        if indices.is_empty() {
            return Ok(());
        }

        let weights = if rows.are_changes { Weights::from_vec(weights) } else { Weights::Ones(indices.len()) };
        let all = !rows.are_changes && indices.len() == count;
        let windows =
            if all { &rows.windows } else { &Vec::from_iter(indices.iter().map(|i| rows.windows[*i as usize % count])) };
        let of_key = (!all).then(|| UInt32Array::from_iter_values(indices.iter().map(|i| i % count as u32)));
        let of_result = (!all).then(|| UInt32Array::from(indices));
        let pick = |column: &ArrayRef, which: &Option<UInt32Array>| {
            which.as_ref().map_or_else(|| Ok(column.clone()), |which| take(column, which, None))
        };
        let keys = keys.iter().map(|column| pick(column, &of_key));

        let windows = window_columns(&self.window_type, windows).into_iter().map(Ok);
        let results = evaluated.columns.iter().map(|column| pick(column, &of_result));
        let columns: Result<Vec<ArrayRef>, _> = keys
            .chain(windows)
            .chain(results)
            .zip(self.schema.fields())
            .map(|(column, field)| {
                let column = column?;
                if column.data_type() == field.data_type() { Ok(column) } else { cast(&column, field.data_type()) }
            })
            .collect();

        let batch =
            RecordBatch::try_new(self.schema.clone(), columns.map_err(Diagnostic::internal)?).map_err(Diagnostic::internal)?;
        out.emit(PORT_MAIN, DeltaBatch::new(batch, weights));
        Ok(())
    }

    /// Describes a result that overflows its type.
    fn overflow(&self, call: usize, keys: &[ArrayRef], window: Window, row: usize, node: &str) -> Rejected {
        let result = self.schema.field(keys.len() + 3 + call);
        let [start, end, _] = window_columns(&self.window_type, &[window]);
        let group: Vec<ArrayRef> = keys.iter().map(|key| key.slice(row, 1)).chain([start, end]).collect();
        let raw = row_json(self.schema.fields().iter().map(AsRef::as_ref).zip(&group), 0, Rejected::RAW_BYTES_MAX);
        let message = format!("`{}` is out of range for {}", result.name(), data_type_name(result.data_type()));
        Rejected { code: Code::Overflow, message, origin: node.to_owned(), position: None, raw }
    }
}
