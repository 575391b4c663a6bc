//! Aggregation by window and key: plan, operator, and how rows get into panes. [`super::fire`] handles marks.

use std::ops::Range;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, RecordBatch, TimestampMicrosecondArray, UInt32Array};
use arrow::compute::take_record_batch;
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use foldhash::HashMap;
use tiderace_storage::{KeyBatch, Shard};

use super::assign::{WindowTime, epoch_time_out_of_range, refuse, timestamp_type, timestamps, window_fields};
use super::combine::{WindowCombiner, is_partial};
use super::fire::Firing;
use super::panes::{PaneKind, Panes};
use super::spec::{Refusal, Window, WindowCursor, WindowSpec};
use crate::aggregate::migrate::tagged::{STARTS_AFTER, WHOLE_WINDOWS};
use crate::aggregate::{Access, AggregateCall, Aggregates};
use crate::batch::DeltaBatch;
use crate::error::{Code, Diagnostic, Result};
use crate::group_finder::GroupFinder;
use crate::ids::{CoreId, NodeId};
use crate::key::{KeyCodec, Keys};
use crate::state::loading::step_rows_of;
use crate::state::{Tables, stateful};
use crate::touched::some;
use crate::{Combiner, EpochMark, OpCx, Operator, Output, PORT_LATE, Port, Progress, Watermark};

/// Where a row's windows come from.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum WindowSource {
    /// The operator assigns them itself.
    Assign {
        /// The time to assign by.
        time: WindowTime,
        /// The windows to assign to.
        spec: WindowSpec,
    },
    /// An upstream operator has assigned them: each row has its window.
    Attached {
        /// The column of the window's start, a timestamp in µs.
        window_start: usize,
        /// The column of its exclusive end, of the same type.
        window_end: usize,
        /// The windows use processing time: they close by epoch time, not by the watermark.
        processing: bool,
    },
}

/// What is emitted, and when.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WindowEmission {
    /// A row for each group when its window closes. Append-only, unless `lateness_us` lets late rows correct it.
    OnClose,
    /// At each mark the groups that changed in the epoch: the old row with −1, the new one with +1.
    Changes,
}

/// A windowed aggregation as the planner sees it.
#[derive(Clone, Debug, PartialEq)]
pub struct WindowPlan {
    /// The columns of the rows that are grouped.
    pub input: SchemaRef,
    /// Their windows.
    pub windows: WindowSource,
    /// The group's columns besides the window; may be none (an empty window then has no row, as in Flink).
    pub keys: Vec<usize>,
    /// The aggregates computed for each window and group; may be none.
    pub calls: Vec<AggregateCall>,
    /// No row is ever retracted.
    pub append_only: bool,
    /// When results are emitted.
    pub emission: WindowEmission,
    /// For how long after its end (in event time, µs, not negative) a window still accepts rows.
    pub lateness_us: i64,
    /// Whether late rows go to [`PORT_LATE`]; they are counted in any case.
    pub late_rows: bool,
}

impl WindowPlan {
    fn window_type(&self) -> Result<DataType> {
        match self.windows {
            WindowSource::Assign { time, .. } => time.window_type(&self.input),
            WindowSource::Attached { window_start, window_end, .. } => {
                timestamp_type(&self.input, window_start)?;
                timestamp_type(&self.input, window_end)
            }
        }
    }

    /// The result's columns: the keys, `window_start`, `window_end`, `window_time`, then one column per call.
    pub fn output_schema(&self) -> Result<SchemaRef> {
        let keys = self.keys.iter().map(|c| Arc::new(self.input.field(*c).clone()));
        let windows = window_fields(&self.window_type()?).map(Arc::new);
        let calls = self.calls.iter().map(|c| c.output.clone());
        Ok(Arc::new(Schema::new(keys.chain(windows).chain(calls).collect::<Vec<_>>())))
    }

    /// The columns of [`PORT_LATE`]: the input's, then `watermark`, which made the row late, of the windows' type.
    pub fn late_schema(&self) -> Result<SchemaRef> {
        let fields = self.input.fields().iter().cloned();
        let watermark = Arc::new(Field::new("watermark", self.window_type()?, false));
        Ok(Arc::new(Schema::new(fields.chain([watermark]).collect::<Vec<_>>())))
    }

    /// Whether no emitted row is ever retracted.
    #[must_use]
    pub fn emits_append_only(&self) -> bool {
        self.emission == WindowEmission::OnClose && self.lateness_us == 0
    }

    /// Rejects a plan that the operator would reject.
    pub fn check(&self) -> Result<()> {
        WindowAggregate::new(self, NodeId(0), CoreId(0)).map(|_| ())
    }
}

/// The tables of the groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Layout {
    /// One table per window. A row goes to the table of each of its windows.
    Windows,
    /// One table per slice, shared by the windows that cover it and merged when a window closes.
    Slices(WindowSpec),
}

/// The operator of a windowed `GROUP BY`. Input: rows by [`crate::route::Route::Hash`] of the keys, or `Single` without keys; with
/// [`WindowSource::Attached`] the window columns may be part of the hash.
///
/// **Time.** A window closes at the first mark whose watermark (processing time: whose time) is at or above its end; the
/// watermark of the end of input closes all. A row is late for a window when end + lateness is at or below the watermark *of the
/// last mark*. A row that is late for at least one of its windows is counted once (its weight's magnitude) and goes to
/// [`PORT_LATE`] once; windows that are still open accept it.
///
/// **State.** One table per window, or per slice when several windows can share it, dropped as a whole; groups as in
/// [`Aggregates`]. Retracted rows are subtracted; a group without rows has no result. A result that doesn't fit its type leaves
/// the group without a row, under the row policy.
#[derive(Debug)]
pub struct WindowAggregate {
    pub(super) plan: WindowPlan,
    pub(super) schema: SchemaRef,
    late_schema: SchemaRef,
    tables: Tables,
    pub(super) window_type: DataType,
    pub(super) codec: KeyCodec,
    pub(super) aggregates: Aggregates,
    pub(super) layout: Layout,
    /// An edit has dropped the aggregates that ruled out slices. Stored windows can't be cut into slices, so the layout stays.
    keeps_whole_windows: bool,
    pub(super) panes: Panes,
    /// Panes that the epoch touched and whose results were emitted.
    pub(super) dirty: Vec<Window>,
    pub(super) firing: Firing,
    /// Windows that began at or before this time lack rows, as an edit added the operator later.
    pub(super) starts_after_us: Option<i64>,
    keys: Keys,
    /// The batch that is being added.
    routed: Option<Routed>,
    finder: GroupFinder,
    /// Whether senders may aggregate its input first.
    combines: bool,
}

/// Slices are shared if slices per window are fewer than this factor times windows per row.
const SLICES_PER_WINDOW_OF_A_ROW: usize = 4;

impl WindowAggregate {
    /// The operator of one core. Refuses time columns, keys and calls that can't be computed.
    pub fn new(plan: &WindowPlan, node: NodeId, core: CoreId) -> Result<Self> {
        if plan.lateness_us < 0 {
            return Err(Diagnostic::new(Code::InvalidArgument, "the ALLOW LATENESS interval must not be negative"));
        }

        let mut tables = Tables::of(node);
        let directory = tables.shared("windows", 1);
        let aggregates = Aggregates::new(&plan.calls, &plan.input, plan.append_only, &mut tables.only_aggregates(core))?;
        let ids = tables.windows(node, 1, aggregates.record_width());

        let layout = match plan.windows {
            WindowSource::Assign { spec, .. }
                if spec.windows_per_row() > 1
                    && spec.slices_per_window() <= SLICES_PER_WINDOW_OF_A_ROW * spec.windows_per_row()
                    && aggregates.can_merge()
                    && plan.emits_append_only() =>
            {
                Layout::Slices(spec)
            }
            _ => Layout::Windows,
        };

        Ok(Self {
            schema: plan.output_schema()?,
            late_schema: plan.late_schema()?,
            window_type: plan.window_type()?,
            codec: KeyCodec::new(&plan.input, &plan.keys)?,
            aggregates,
            layout,
            keeps_whole_windows: false,
            panes: Panes::new(ids, directory),
            tables,
            dirty: Vec::new(),
            firing: Firing::default(),
            starts_after_us: None,
            keys: Keys::default(),
            routed: None,
            finder: GroupFinder::default(),
            combines: false,
            plan: plan.clone(),
        })
    }

    /// Lets the sending cores aggregate each batch by key and slice, where the aggregates allow it.
    #[must_use]
    pub fn combining(self, combines: bool) -> Self {
        Self { combines, ..self }
    }

    /// Whether windows share slices (a row is aggregated once, whatever the number of its windows); for EXPLAIN.
    #[must_use]
    pub fn shares_slices(&self) -> bool {
        matches!(self.layout, Layout::Slices(_))
    }

    pub(super) fn is_processing_time(&self) -> bool {
        matches!(
            self.plan.windows,
            WindowSource::Assign { time: WindowTime::Processing, .. } | WindowSource::Attached { processing: true, .. }
        )
    }

    /// The current time in the windows' domain: the watermark or epoch time.
    pub(super) fn now(&self, watermark: Watermark, time_us: i64) -> i64 {
        if self.is_processing_time() && watermark != Watermark::MAX { time_us } else { watermark.0 }
    }

    /// Assigns each row to its panes.
    fn route(&self, batch: &DeltaBatch, cx: &mut OpCx<'_>) -> Result<Routes> {
        let now_us = self.now(cx.watermark, cx.time_us);
        let mut routes = Routes::new(self.layout, now_us, self.plan.lateness_us, self.starts_after_us);
        let rows = batch.num_rows();
        match self.plan.windows {
            WindowSource::Assign { time: WindowTime::Column(column), spec } => {
                let times = timestamps(&batch.rows, if is_partial(&batch.rows) { self.plan.keys.len() } else { column })?;
                let mut cursor = WindowCursor::new(spec);
                let mut next = 0;
                while next < rows as u32 {
                    let row = next;
                    next += 1;
                    if times.is_null(row as usize) {
                        refuse(&batch.rows, row, Refusal::NullTime, cx.rows)?;
                        continue;
                    }

                    let ts_us = times.value(row as usize);
                    if !cursor.holds(ts_us) {
                        if let Err(refusal) = cursor.seek(ts_us) {
                            refuse(&batch.rows, row, refusal, cx.rows)?;
                            continue;
                        }
                        routes.seek_to(cursor.slice(), cursor.windows());
                    }

                    if times.null_count() == 0 {
                        next += times.values()[next as usize..].iter().take_while(|ts_us| cursor.holds(**ts_us)).count() as u32;
                    }
                    routes.push(row..next);
                }
            }
            WindowSource::Assign { time: WindowTime::Processing, spec } => {
                let mut cursor = WindowCursor::new(spec);
                cursor.seek(cx.time_us).map_err(|_| epoch_time_out_of_range(cx.time_us))?;
                routes.seek_to(cursor.slice(), cursor.windows());
                routes.push(0..rows as u32);
            }
            WindowSource::Attached { window_start, window_end, .. } => {
                let starts = timestamps(&batch.rows, window_start)?;
                let ends = timestamps(&batch.rows, window_end)?;
                let mut last = None;
                for row in 0..rows {
                    if starts.is_null(row) || ends.is_null(row) {
                        refuse(&batch.rows, row as u32, Refusal::NullTime, cx.rows)?;
                        continue;
                    }
                    let window = Window { start_us: starts.value(row), end_us: ends.value(row) };
                    if last != Some(window) {
                        routes.seek_to(window, &[window]);
                        last = Some(window);
                    }
                    routes.push(row as u32..row as u32 + 1);
                }
            }
        }

        Ok(routes)
    }

    fn emit_late(&self, batch: &DeltaBatch, late: Vec<u32>, cx: &mut OpCx<'_>, out: &mut Output) -> Result<()> {
        cx.rows.late += late.iter().map(|row| batch.weights.get(*row as usize).unsigned_abs()).sum::<u64>();
        if !self.plan.late_rows {
            return Ok(());
        }

        let weights = batch.weights.take(&late);
        let rows = take_record_batch(&batch.rows, &UInt32Array::from(late)).map_err(Diagnostic::internal)?;
        let zone = if let DataType::Timestamp(_, zone) = &self.window_type { zone.clone() } else { None };
        let now_us = self.now(cx.watermark, cx.time_us);
        let watermark: ArrayRef =
            Arc::new(TimestampMicrosecondArray::from_value(now_us, rows.num_rows()).with_timezone_opt(zone));
        let columns = rows.columns().iter().cloned().chain([watermark]).collect();
        let rows = RecordBatch::try_new(self.late_schema.clone(), columns).map_err(Diagnostic::internal)?;
        out.emit(PORT_LATE, DeltaBatch::new(rows, weights));
        Ok(())
    }

    /// Emits the late rows, and orders the others by their panes; `None` if there are none.
    fn sort_into_panes(&mut self, batch: DeltaBatch, cx: &mut OpCx<'_>, out: &mut Output) -> Result<Option<Routed>> {
        if batch.num_rows() == 0 {
            return Ok(None);
        }

        let mut routes = self.route(&batch, cx)?;
        if !routes.late.is_empty() {
            self.emit_late(&batch, std::mem::take(&mut routes.late), cx, out)?;
        }

        if routes.rows.is_empty() {
            return Ok(None);
        }

        let (order, ends) = routes.by_target();
        let batch = if order.iter().copied().eq(0..batch.num_rows() as u32) {
            batch
        } else {
            let weights = batch.weights.take(&order);
            let rows = take_record_batch(&batch.rows, &UInt32Array::from(order)).map_err(Diagnostic::internal)?;
            DeltaBatch::new(rows, weights)
        };

        let mut keys = std::mem::take(&mut self.keys);
        let has_one_key = self.codec.encode_once_if_equal(&batch.rows, &mut keys)?;
        Ok(Some(Routed { batch, keys, has_one_key, targets: routes.targets, ends, added: 0 }))
    }

    /// Adds as many rows as their state can be loaded for.
    fn add_step(&mut self, routed: &mut Routed, cx: &mut OpCx<'_>) -> Result<Progress> {
        let Routed { batch, keys, has_one_key, targets, ends, added } = routed;
        if !self.panes.load(cx) {
            return Ok(Progress::Waiting);
        }

        let step_rows = step_rows_of(cx.shard, &batch.rows, self.aggregates.loaded_bytes());
        let first = *added;

        let end = added.saturating_add(step_rows).min(batch.num_rows());
        while *added < end {
            let at = ends.partition_point(|end| *end <= *added);
            let target = &targets[at];
            let from = *added;
            let to = ends[at].min(end);
            let keys = some(keys, if *has_one_key { 0..1 } else { from..to });
            let part = (to - from < batch.num_rows())
                .then(|| DeltaBatch::new(batch.rows.slice(from, to - from), batch.weights.slice(from, to - from)));
            let rows = part.as_ref().unwrap_or(batch);

            let table = self.panes.pane(cx.shard, PaneKind::Pane, target.span, target.keep_until_us).table;
            let access = if is_partial(&rows.rows) { Access::Merge } else { Access::Add(&rows.rows) };
            if !self.aggregates.load(cx, table, &keys, access)? {
                return Ok(if from == first { Progress::Waiting } else { Progress::More });
            }

            self.accumulate(target, &keys, rows, cx.shard)?;
            if let Layout::Slices(_) = self.layout {
                self.firing.due_with(target);
            }
            *added = to;
        }

        Ok(if end < batch.num_rows() { Progress::More } else { Progress::Done })
    }

    /// Adds rows with these keys to a pane.
    fn accumulate(&mut self, target: &Target, keys: &KeyBatch<'_>, batch: &DeltaBatch, shard: &mut Shard) -> Result<()> {
        let width = self.aggregates.record_width();
        let pane = self.panes.pane(shard, PaneKind::Pane, target.span, target.keep_until_us);
        let tracked = self.plan.emission == WindowEmission::Changes || pane.fired;
        let table = shard.point(pane.table, width);
        self.finder.find(table, keys, batch.num_rows(), &mut self.aggregates);

        if tracked {
            if pane.touched.len() == 0 {
                self.dirty.push(target.span);
            }
            pane.touched.note(table, self.aggregates.touched(), self.aggregates.slot_width());
        }

        let table = pane.table;
        if is_partial(&batch.rows) {
            let first = self.plan.keys.len() + usize::from(!self.is_processing_time());
            return self.aggregates.apply_partial(shard, table, &batch.rows.columns()[first..]);
        }

        self.aggregates.apply(shard, table, batch)
    }
}

impl Operator for WindowAggregate {
    stateful!();

    fn combiner(&self) -> Result<Option<Box<dyn Combiner>>> {
        let combiner = if self.combines { WindowCombiner::new(&self.plan)? } else { None };
        Ok(combiner.map(|combiner| Box::new(combiner) as _))
    }

    fn epoch_bytes(&self) -> usize {
        let panes = self.dirty.iter().filter_map(|window| self.panes.panes.get(&(window.end_us, window.start_us)));
        panes.map(|pane| pane.touched.bytes()).sum()
    }

    fn waits_for_time(&self) -> bool {
        true
    }

    fn save(&self) -> Vec<u64> {
        STARTS_AFTER.join(WHOLE_WINDOWS.join(self.aggregates.save(), self.keeps_whole_windows.then_some(1)), self.starts_after_us)
    }

    fn restore(&mut self, saved: &[u64]) -> Result<()> {
        let (saved, starts_after_us) = STARTS_AFTER.split(saved);
        let (saved, whole_windows) = WHOLE_WINDOWS.split(saved);
        self.starts_after_us = starts_after_us;
        self.keeps_whole_windows = whole_windows.is_some();
        if self.keeps_whole_windows {
            self.layout = Layout::Windows;
        }
        self.aggregates.restore(saved)
    }

    fn open(&mut self, shard: &mut Shard) -> Result<()> {
        let closed_us = self.panes.open(shard);
        self.firing.reopen(self.layout, &self.panes, closed_us, self.starts_after_us);
        self.aggregates
            .forget_others(shard, self.panes.panes.values().chain(self.panes.prefixes.values()).map(|pane| pane.table));
        Ok(())
    }

    fn on_delta(&mut self, port: Port, mut batch: DeltaBatch, cx: &mut OpCx<'_>, out: &mut Output) -> Result<()> {
        cx.may_wait = false;
        while self.on_part(port, &mut batch, cx, out)? != Progress::Done {}
        Ok(())
    }

    fn on_part(&mut self, _port: Port, rest: &mut DeltaBatch, cx: &mut OpCx<'_>, out: &mut Output) -> Result<Progress> {
        if self.routed.is_none() {
            self.routed = self.sort_into_panes(rest.take(), cx, out)?;
        }

        let Some(mut routed) = self.routed.take() else { return Ok(Progress::Done) };
        let progress = self.add_step(&mut routed, cx)?;
        match progress {
            Progress::Done => self.keys = routed.keys,
            _ => self.routed = Some(routed),
        }

        Ok(progress)
    }

    fn on_mark(&mut self, mark: &EpochMark, cx: &mut OpCx<'_>, out: &mut Output) -> Result<Progress> {
        self.fire(mark, cx, out)
    }

    /// The first window of processing time is incomplete after any start.
    fn start_after(&mut self, event_time_us: i64) {
        if !self.is_processing_time() {
            self.starts_after_us = self.starts_after_us.max(Some(event_time_us));
        }
    }
}

/// A pane that rows of a batch go to.
#[derive(Clone, Debug)]
pub(super) struct Target {
    pub(super) span: Window,
    pub(super) keep_until_us: i64,
    /// For a slice, the open windows that cover it.
    pub(super) windows: Vec<Window>,
}

/// A batch in the order of its panes.
#[derive(Debug)]
struct Routed {
    batch: DeltaBatch,
    keys: Keys,
    has_one_key: bool,
    /// The panes, and where the rows of each end.
    targets: Vec<Target>,
    ends: Vec<usize>,
    /// How many rows are done.
    added: usize,
}

/// Rows of a batch and their panes.
struct Routes {
    layout: Layout,
    now_us: i64,
    lateness_us: i64,
    starts_after_us: Option<i64>,
    targets: Vec<Target>,
    known: HashMap<Window, u32>,
    /// Targets of the current slice, and whether it has a window that is closed.
    current: Vec<u32>,
    is_late: bool,
    rows: Vec<u32>,
    row_targets: Vec<u32>,
    late: Vec<u32>,
}

impl Routes {
    fn new(layout: Layout, now_us: i64, lateness_us: i64, starts_after_us: Option<i64>) -> Self {
        Self {
            layout,
            now_us,
            lateness_us,
            starts_after_us,
            targets: Vec::new(),
            known: HashMap::default(),
            current: Vec::new(),
            is_late: false,
            rows: Vec::new(),
            row_targets: Vec::new(),
            late: Vec::new(),
        }
    }

    /// Sets the slice and windows of the following rows.
    fn seek_to(&mut self, slice: Window, windows: &[Window]) {
        self.current.clear();
        let now_us = self.now_us;
        let lateness_us = self.lateness_us;
        let is_open = |w: &Window| w.end_us.saturating_add(lateness_us) > now_us && Some(w.start_us) > self.starts_after_us;
        let open: Vec<Window> = windows.iter().copied().filter(is_open).collect();
        self.is_late = open.len() < windows.len();

        if let Layout::Slices(_) = self.layout {
            if let Some(keep_until_us) = open.iter().map(|w| w.end_us).max() {
                self.target(slice, keep_until_us, open);
            }
        } else {
            for window in open {
                self.target(window, window.end_us.saturating_add(lateness_us), Vec::new());
            }
        }
    }

    fn target(&mut self, span: Window, keep_until_us: i64, windows: Vec<Window>) {
        let targets = &mut self.targets;
        let target = *self.known.entry(span).or_insert_with(|| {
            targets.push(Target { span, keep_until_us, windows });
            targets.len() as u32 - 1
        });
        self.current.push(target);
    }

    #[inline]
    fn push(&mut self, rows: Range<u32>) {
        for target in &self.current {
            self.rows.extend(rows.clone());
            self.row_targets.resize(self.rows.len(), *target);
        }
        if self.is_late {
            self.late.extend(rows);
        }
    }

    /// The rows in order of their targets, and where those of each target end.
    fn by_target(&self) -> (Vec<u32>, Vec<usize>) {
        if self.row_targets.is_sorted() {
            let ends = (0..self.targets.len() as u32).map(|target| self.row_targets.partition_point(|of_row| *of_row <= target));
            return (self.rows.clone(), ends.collect());
        }

        let mut ends = vec![0_usize; self.targets.len()];
        for target in &self.row_targets {
            ends[*target as usize] += 1;
        }

        let mut begin = 0;
        for end in &mut ends {
            (begin, *end) = (begin + *end, begin);
        }

        let mut order = vec![0; self.rows.len()];
        for (row, target) in self.rows.iter().zip(&self.row_targets) {
            order[ends[*target as usize]] = *row;
            ends[*target as usize] += 1;
        }

        (order, ends)
    }
}
