//! The interval join: pairs of equal key whose right time minus left time lies between two bounds.
//!
//! A row is joined with the other side's stored rows, then stored itself, so pairs are emitted immediately. Where it matters
//! whether a row has any partner (outer, semi, anti and mark joins), it has a timer as long as it has none: its first partner
//! cancels the timer, and a timer that fires marks the row as unmatched. So nothing is ever retracted.

mod migration;

use std::ops::RangeInclusive;
use std::sync::Arc;

use arrow::array::{ArrayRef, BooleanArray, UInt32Array};
use arrow::datatypes::SchemaRef;
use datafusion::common::JoinType;

use super::buckets::{Buckets, Partners, RowId, Visits};
use super::input::{Arrival, Side, step_rows, take_single_rows};
use super::{Clock, Condition, JoinInput, LEFT, LateRows, RIGHT, assemble, late, taken};
use crate::batch::{DeltaBatch, values_bytes};
use crate::error::Result;
use crate::ids::NodeId;
use crate::state::{Due, Rows, Tables, Timers, stateful};
use crate::{EpochMark, OpCx, Operator, Output, PORT_MAIN, Port, Progress, SLICE_ROWS, Watermark};

/// The plan of an [`IntervalJoin`]. Both inputs are append-only, and so is the output.
#[derive(Clone, Debug, PartialEq)]
pub struct IntervalPlan {
    /// Left and right, each with a time.
    pub inputs: [JoinInput; 2],
    /// Which rows are emitted.
    pub kind: JoinType,
    /// The right time minus the left time of a pair, µs.
    pub distance_us: RangeInclusive<i64>,
    /// The residual join condition.
    pub condition: Option<Condition>,
    /// Event time or processing time.
    pub clock: Clock,
    /// How far a row may be behind the clock without being late, µs.
    pub slack_us: i64,
    /// The late-row output, if requested.
    pub late: Option<LateRows>,
    /// Both sides' own columns. Semi and anti joins have only one side's, and mark joins one side's plus a BOOLEAN.
    pub output: SchemaRef,
}

impl IntervalPlan {
    /// How far the output watermark lags the inputs', µs: rows of that age may still be emitted.
    #[must_use]
    pub fn delay_us(&self) -> i64 {
        let shown = [LEFT, RIGHT].into_iter().filter(|side| self.emits_pairs() || self.is_watched(*side));
        shown.map(|side| self.reach_us(side)).fold(0, i64::max).saturating_add(self.slack_us)
    }

    /// How much later than a row of a side (0 left, 1 right) its last partner may be, µs.
    #[must_use]
    pub fn reach_us(&self, side: usize) -> i64 {
        *self.partner_times(side, 0).end()
    }

    fn partner_times(&self, side: usize, time_us: i64) -> RangeInclusive<i64> {
        let (least, most) = (*self.distance_us.start(), *self.distance_us.end());
        match side {
            LEFT => time_us.saturating_add(least)..=time_us.saturating_add(most),
            _ => time_us.saturating_sub(most)..=time_us.saturating_sub(least),
        }
    }

    fn emits_pairs(&self) -> bool {
        matches!(self.kind, JoinType::Inner | JoinType::Left | JoinType::Right | JoinType::Full)
    }

    /// Whether a row of a side is emitted by itself when it has, or lacks, a partner.
    fn emits_alone(&self, side: usize, has_partner: bool) -> bool {
        use JoinType as J;
        match (self.kind, side) {
            (J::Left | J::LeftAnti, LEFT) | (J::Right | J::RightAnti, RIGHT) | (J::Full, _) => !has_partner,
            (J::LeftSemi, LEFT) | (J::RightSemi, RIGHT) => has_partner,
            (J::LeftMark, LEFT) | (J::RightMark, RIGHT) => true,
            _ => false,
        }
    }

    fn is_watched(&self, side: usize) -> bool {
        self.emits_alone(side, true) || self.emits_alone(side, false)
    }

    /// The earliest time at which rows are still expected.
    fn earliest(&self, watermark: Watermark, time_us: i64) -> Watermark {
        let is_processing = self.clock == Clock::Processing && watermark != Watermark::MAX;
        if is_processing { Watermark(time_us) } else { watermark }.held_back(self.slack_us)
    }
}

/// The interval join operator.
pub struct IntervalJoin {
    plan: IntervalPlan,
    tables: Tables,
    sides: [Side; 2],
    stored: [Buckets; 2],
    /// Timers of unmatched rows, by row time. The value is the row, if the join emits unmatched rows.
    unmatched: [Timers; 2],
    probe: Option<Probe>,
    encoded: Rows,
    due: Due,
}

/// Rows that are being joined.
struct Probe {
    arrival: Arrival,
    visits: Visits,
    has_partner: Vec<bool>,
}

fn timer_key<'o>(out: &'o mut Vec<u8>, key: &[u8], id: RowId) -> &'o [u8] {
    out.clear();
    out.extend_from_slice(key);
    out.extend_from_slice(&id.location.to_be_bytes());
    out
}

/// The columns of `side` and those of the other, the left ones first.
fn side_by_side(side: usize, own: &[ArrayRef], other: &[ArrayRef]) -> Vec<ArrayRef> {
    if side == LEFT { [own, other] } else { [other, own] }.concat()
}

impl IntervalJoin {
    /// One core's instance of `node`.
    pub fn new(plan: &IntervalPlan, node: NodeId) -> Result<Self> {
        let mut tables = Tables::of(node);
        let length_us = plan.distance_us.end().saturating_sub(*plan.distance_us.start()).max(1);
        Ok(Self {
            sides: [Side::new(&plan.inputs[LEFT])?, Side::new(&plan.inputs[RIGHT])?],
            stored: ["left rows", "right rows"].map(|role| Buckets::new(tables.point(role, 1, 0), length_us)),
            unmatched: ["unmatched left rows", "unmatched right rows"].map(|role| tables.timers(role, 1)),
            plan: plan.clone(),
            tables,
            probe: None,
            encoded: Rows::default(),
            due: Due::default(),
        })
    }

    fn begin(&mut self, side: usize, batch: DeltaBatch, cx: &mut OpCx<'_>, out: &mut Output) -> Result<Probe> {
        let arrival = self.sides[side].admit(batch, self.plan.earliest(cx.watermark, cx.time_us).0)?;
        if let Some(rows) = &arrival.late {
            late::report(self.plan.late.as_ref(), side, rows, cx, out)?;
        }

        if let Some(rows) = arrival.unmatchable.as_ref().filter(|_| self.plan.emits_alone(side, false)) {
            self.emit_alone(side, self.plan.inputs[side].own(rows), rows.num_rows(), false, out)?;
        }

        let visits = self.stored[1 - side].to_search(&arrival, |time_us| self.plan.partner_times(side, time_us));
        Ok(Probe { has_partner: vec![false; arrival.times.len()], arrival, visits })
    }

    /// Finds and emits a slice of pairs.
    fn search(&mut self, side: usize, probe: &mut Probe, cx: &mut OpCx<'_>, out: &mut Output) -> Result<()> {
        let other = 1 - side;
        let Arrival { batch, keys, times, .. } = &probe.arrival;
        let columns = self.plan.inputs[side].own(&batch.rows);
        let row_bytes = columns.iter().map(|column| values_bytes(column, 0, times.len())).sum::<usize>() / times.len();
        let wanted = |row: u32| self.plan.partner_times(side, times[row as usize]);
        let Partners { mut of, mut ids, rows } = self.stored[other].search(cx.shard, &mut probe.visits, wanted, row_bytes)?;
        if of.is_empty() {
            return Ok(());
        }

        let mut partners = self.sides[other].format.decode_columns(rows)?;
        let mut own = taken(columns, &of.clone().into())?;
        if let Some(condition) = &self.plan.condition {
            let passing = condition.passing(side_by_side(side, &own, &partners), of.len(), cx)?;
            if passing.len() < of.len() {
                (of, ids) = passing.iter().map(|at| (of[*at as usize], ids[*at as usize])).unzip();
                let passing = UInt32Array::from(passing);
                own = taken(&own, &passing)?;
                partners = taken(&partners, &passing)?;
            }
        }

        for row in &of {
            probe.has_partner[*row as usize] = true;
        }

        if self.plan.is_watched(other) {
            let mut key = Vec::new();
            let mut first_matches = Vec::new();
            for (at, (row, id)) in of.iter().zip(ids).enumerate() {
                let key = timer_key(&mut key, keys.key(*row as usize), id);
                if self.unmatched[other].cancel(cx.shard, id.time_us, keys.hashes[*row as usize], key) {
                    first_matches.push(at as u32);
                }
            }
            self.emit_matched(other, &partners, first_matches.into_iter(), out)?;
        }

        if self.plan.emits_pairs() {
            out.emit(PORT_MAIN, DeltaBatch::append(assemble(&self.plan.output, side_by_side(side, &own, &partners), of.len())?));
        }

        Ok(())
    }

    /// Joins and stores rows, within one call's budget.
    fn join_and_store(&mut self, side: usize, probe: &mut Probe, cx: &mut OpCx<'_>, out: &mut Output) -> Result<Progress> {
        if !probe.visits.are_done() {
            if !self.stored[1 - side].fetch(&probe.visits, cx) {
                return Ok(Progress::Waiting);
            }
            self.search(side, probe, cx, out)?;
            if !probe.visits.are_done() {
                return Ok(Progress::More);
            }
        }

        let Probe { arrival, has_partner, .. } = &*probe;
        let is_watched = self.plan.is_watched(side);
        let rows = 0..has_partner.len();

        // If no pairs are emitted, a row isn't needed after its first match.
        let keeps_all = self.plan.emits_pairs() || !is_watched;
        let visits = self.stored[side].to_fill(arrival, rows.clone().filter(|row| keeps_all || !has_partner[*row]));
        if !self.stored[side].fetch(&visits, cx) {
            return Ok(Progress::Waiting);
        }

        self.sides[side].format.encode(&arrival.batch.rows, &mut self.encoded)?;
        let mut stored = self.stored[side].insert(cx.shard, &visits, &arrival.times, &self.encoded)?;
        if is_watched {
            stored.retain(|(row, _)| !has_partner[*row]);
            stored.sort_unstable_by_key(|(_, id)| id.time_us);
            let mut key = Vec::new();
            let is_emitted = self.plan.emits_alone(side, false);
            for (row, id) in stored {
                let key = timer_key(&mut key, arrival.keys.key(row), id);
                let value = if is_emitted { self.encoded.row(row) } else { &[] };
                self.unmatched[side].set(cx.shard, id.time_us, arrival.keys.hashes[row], key, value);
            }

            let matched = rows.filter(|row| has_partner[*row]).map(|row| row as u32);
            self.emit_matched(side, self.plan.inputs[side].own(&arrival.batch.rows), matched, out)?;
        }

        Ok(Progress::Done)
    }

    /// Handles the `rows` of a side's `columns` that have found their first partner.
    fn emit_matched(&self, side: usize, columns: &[ArrayRef], rows: impl Iterator<Item = u32>, out: &mut Output) -> Result<()> {
        if !self.plan.emits_alone(side, true) {
            return Ok(());
        }
        let rows = UInt32Array::from_iter_values(rows);
        self.emit_alone(side, &taken(columns, &rows)?, rows.len(), true, out)
    }

    fn emit_alone(&self, side: usize, own: &[ArrayRef], count: usize, has_partner: bool, out: &mut Output) -> Result<()> {
        let mut columns = own.to_vec();
        if self.plan.emits_pairs() {
            columns = side_by_side(side, own, &self.sides[1 - side].nulls(count));
        } else if matches!(self.plan.kind, JoinType::LeftMark | JoinType::RightMark) {
            columns.push(Arc::new(BooleanArray::from(vec![has_partner; count])));
        }
        out.emit(PORT_MAIN, DeltaBatch::append(assemble(&self.plan.output, columns, count)?));
        Ok(())
    }
}

impl Operator for IntervalJoin {
    stateful!();

    fn waits_for_time(&self) -> bool {
        self.plan.clock == Clock::Event
    }

    fn output_watermark(&self, input: Watermark) -> Watermark {
        input.held_back(self.plan.delay_us())
    }

    fn on_delta(&mut self, port: Port, mut batch: DeltaBatch, cx: &mut OpCx<'_>, out: &mut Output) -> Result<()> {
        cx.may_wait = false;
        while self.on_part(port, &mut batch, cx, out)? != Progress::Done {}
        Ok(())
    }

    fn on_part(&mut self, side: Port, rest: &mut DeltaBatch, cx: &mut OpCx<'_>, out: &mut Output) -> Result<Progress> {
        let mut probe = match self.probe.take() {
            Some(probe) => probe,
            None => self.begin(side, take_single_rows(rest, step_rows(cx))?, cx, out)?,
        };

        Ok(match self.join_and_store(side, &mut probe, cx, out)? {
            Progress::Done if rest.num_rows() == 0 => Progress::Done,
            Progress::Done => Progress::More,
            unfinished => {
                self.probe = Some(probe);
                unfinished
            }
        })
    }

    fn on_mark(&mut self, mark: &EpochMark, cx: &mut OpCx<'_>, out: &mut Output) -> Result<Progress> {
        let earliest = self.plan.earliest(mark.watermark, mark.time_us);
        for side in [LEFT, RIGHT] {
            let through_us = earliest.held_back(self.plan.reach_us(side).saturating_add(1)).0;
            let more = self.unmatched[side].take_due(cx.shard, through_us, SLICE_ROWS, &mut self.due);
            if !self.due.is_empty() && self.plan.emits_alone(side, false) {
                let columns = self.sides[side].format.decode_columns(self.due.values.iter())?;
                self.emit_alone(side, &columns, self.due.len(), false, out)?;
            }
            let max = step_rows(cx);
            if more || self.stored[side].sweep(cx.shard, through_us, max)? {
                return Ok(Progress::More);
            }
        }

        Ok(Progress::Done)
    }
}
