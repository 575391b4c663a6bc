//! Joins a left row with one right row of its key: ASOF joins, temporal joins and temporal probes.
//!
//! Rows of both sides wait in one queue by time, and are replayed in that order as the watermark passes them:
//! ```text
//! right row ─▶ answers the parked rows of its key ─▶ becomes the key's current version
//! left row  ─▶ backward: joins the current version
//!              forward:  is parked
//!              nearest:  is parked, until the current version is nearer than any that can come
//! ```
//! So older versions need no cleanup, and each result is final.

pub(super) mod joined;
mod migration;

use arrow::array::{Array, AsArray};
use arrow::datatypes::SchemaRef;
use tiderace_storage::{Shard, TableId};

use self::joined::{Joined, output_rows};
use super::input::{Arrival, Side, damaged, step_rows, take_single_rows};
use super::{Clock, Condition, JoinInput, LEFT, LateRows, RIGHT, late};
use crate::batch::DeltaBatch;
use crate::error::Result;
use crate::ids::NodeId;
use crate::key::Keys;
use crate::state::{Consistency, Due, Rows, Tables, Timers, ordered_key, stateful, time_bytes, time_of};
use crate::{EpochMark, OpCx, Operator, Output, PORT_MAIN, Port, Progress, SLICE_ROWS, Watermark};

/// Which right row a left row is joined with. Among rows with equal times, the last to arrive wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// The last at or before its time.
    Backward,
    /// The first at or after it.
    Forward,
    /// The nearer of these two; the earlier if they are equally near.
    Nearest,
}

/// How the right rows are interpreted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Versions {
    /// Events: late ones are dropped.
    Events,
    /// Upserts and tombstones. A late one applies from now on, as its key would stay wrong without it.
    Upserts,
    /// New rows, and retractions of the old ones.
    Changes(Consistency),
}

/// The plan of an [`AsOfJoin`], or of a [`ChangingAsOfJoin`](super::ChangingAsOfJoin).
#[derive(Clone, Debug, PartialEq)]
pub struct AsOfPlan {
    /// Left and right.
    pub inputs: [JoinInput; 2],
    /// Which right row is chosen.
    pub direction: Direction,
    /// How the right rows are interpreted.
    pub versions: Versions,
    /// A left row is joined once per offset, at its time plus the offset in µs. Ascending and not empty.
    pub offsets_us: Vec<i64>,
    /// Whether the output ends with the offset in ms and the resulting time.
    pub shows_offsets: bool,
    /// Whether a left row without a partner is emitted.
    pub is_outer: bool,
    /// The residual condition on the chosen pair.
    pub condition: Option<Condition>,
    /// With processing time, left rows see the versions as of the end of their epoch.
    pub clock: Clock,
    /// How far a row may be behind the watermark without being late, µs.
    pub slack_us: i64,
    /// The late-row output, if requested.
    pub late: Option<LateRows>,
    /// Both sides' own columns, plus those added by `shows_offsets`.
    pub output: SchemaRef,
}

impl AsOfPlan {
    /// How far replay lags the watermark, µs: future rows may look back this far.
    fn lag_us(&self) -> i64 {
        self.slack_us.saturating_sub(self.offsets_us.first().map_or(0, |first| *first.min(&0)))
    }

    /// How far the output watermark lags the inputs', µs. It doesn't cover parked rows.
    #[must_use]
    pub fn delay_us(&self) -> i64 {
        self.lag_us().saturating_add(self.offsets_us.last().copied().unwrap_or(0))
    }
}

// An entry of the queue has the key `key ‖ kind ‖ number`; those of one key and time are replayed in the order of their kinds.
/// A left row that looks forward. Value: the row.
const EARLY_ROW: u8 = 0;
/// A right row. Value: its time and the row; empty if the key is deleted.
const VERSION: u8 = 1;
/// The key's version was retracted, and ends unless another has replaced it.
const RETRACTION: u8 = 2;
/// Any other left row. Value: the row.
const ROW: u8 = 3;
/// No nearer version can arrive for a parked row. Value: that row's time.
const DEADLINE: u8 = 4;
const TAIL_BYTES: usize = 9;

struct Queue {
    timers: Timers,
    name: Vec<u8>,
}

/// An entry of the queue without its value.
#[derive(Clone, Copy)]
struct Entry<'k> {
    time_us: i64,
    hash: u64,
    key: &'k [u8],
    kind: u8,
    /// A left row's sequence number; else 0, so that a version replaces one of the same time.
    number: u64,
}

impl<'k> Entry<'k> {
    fn of(due: &'k Due, at: usize) -> Result<Self> {
        let (key, &[kind, number @ ..]) = due.keys.key(at).split_last_chunk::<TAIL_BYTES>().ok_or_else(damaged)?;
        Ok(Self { time_us: due.times[at], hash: due.keys.hashes[at], key, kind, number: u64::from_be_bytes(number) })
    }

    fn arrived(arrival: &'k Arrival, row: usize, kind: u8) -> Self {
        Self { time_us: arrival.times[row], hash: arrival.keys.hashes[row], key: arrival.keys.key(row), kind, number: 0 }
    }

    /// The key under which a left row is parked.
    fn parked(self, out: &mut Vec<u8>) -> &[u8] {
        ordered_key(out, self.hash, self.key);
        out.extend_from_slice(&time_bytes(self.time_us));
        out.extend_from_slice(&self.number.to_be_bytes());
        out
    }

    /// For a left row, the last time at which a version is nearer than that of `before_us`.
    fn deadline(self, before_us: i64) -> Self {
        Self { time_us: self.time_us.saturating_add(self.time_us.saturating_sub(before_us) - 1), kind: DEADLINE, ..self }
    }
}

impl Queue {
    fn name(&mut self, entry: Entry<'_>) {
        self.name.clear();
        self.name.extend_from_slice(entry.key);
        self.name.push(entry.kind);
        self.name.extend_from_slice(&entry.number.to_be_bytes());
    }

    fn put(&mut self, shard: &mut Shard, entry: Entry<'_>, value: &[u8]) {
        self.name(entry);
        self.timers.set(shard, entry.time_us, entry.hash, &self.name, value);
    }

    fn remove(&mut self, shard: &mut Shard, entry: Entry<'_>) {
        self.name(entry);
        self.timers.cancel(shard, entry.time_us, entry.hash, &self.name);
    }
}

/// The operator of ASOF joins, temporal joins and temporal probes. The left input is append-only, and so is the output.
pub struct AsOfJoin {
    plan: AsOfPlan,
    /// See [`Self::with_filter`].
    filter: Option<usize>,
    tables: Tables,
    sides: [Side; 2],
    queue: Queue,
    /// Key ─▶ time ‖ row.
    current: TableId,
    /// For a changelog, as it arrives: key ─▶ newest time ‖ the sum of its weights.
    arrived: TableId,
    /// Vnode ‖ key ‖ time ‖ number ─▶ left row.
    parked: TableId,
    /// The number of left rows so far.
    numbered: u64,
    /// Entries that were taken from the queue, and how many of them were replayed. Empty between marks.
    due: Due,
    played: usize,
    encoded: Rows,
    bytes: Vec<u8>,
}

const ARRIVED_BYTES: usize = 16;

impl AsOfJoin {
    /// One core's instance of `node`.
    pub fn new(plan: &AsOfPlan, node: NodeId) -> Result<Self> {
        let mut tables = Tables::of(node);
        Ok(Self {
            sides: [Side::new(&plan.inputs[LEFT])?, Side::new(&plan.inputs[RIGHT])?],
            queue: Queue { timers: tables.timers("rows by time", 1), name: Vec::new() },
            current: tables.point("current versions", 1, 0),
            arrived: tables.point("newest changes", 1, ARRIVED_BYTES),
            parked: tables.ordered("parked rows", 1),
            plan: plan.clone(),
            filter: None,
            tables,
            numbered: 0,
            due: Due::default(),
            played: 0,
            encoded: Rows::default(),
            bytes: Vec::new(),
        })
    }

    /// Names a BOOLEAN column of the right input. A version for which it isn't true is a tombstone: it only ends the previous one.
    #[must_use]
    pub fn with_filter(self, filter: Option<usize>) -> Self {
        Self { filter, ..self }
    }

    fn queue_left(&mut self, arrival: &Arrival, shard: &mut Shard) {
        let kind = if self.plan.direction == Direction::Forward { EARLY_ROW } else { ROW };
        for offset_us in &self.plan.offsets_us {
            for (row, bytes) in self.encoded.iter().enumerate() {
                let time_us = match self.plan.clock {
                    Clock::Event => arrival.times[row].saturating_add(*offset_us),
                    Clock::Processing => i64::MAX,
                };
                self.numbered += 1;
                self.queue.put(shard, Entry { time_us, number: self.numbered, ..Entry::arrived(arrival, row, kind) }, bytes);
            }
        }
    }

    /// The newest time of a changelog's key, and how many of its rows pass the filter.
    fn newest_change(&self, entry: Entry<'_>, shard: &mut Shard) -> Option<(i64, i64)> {
        shard.point(self.arrived, ARRIVED_BYTES).get(entry.hash, entry.key).map(|value| (time_of(value), time_of(&value[8..])))
    }

    fn queue_right(&mut self, arrival: &Arrival, cx: &mut OpCx<'_>) -> Result<()> {
        let filter = self.filter.map(|at| arrival.batch.rows.column(at).as_boolean());
        for row in 0..arrival.times.len() {
            let passes = filter.is_none_or(|filter| filter.is_valid(row) && filter.value(row));
            let mut entry = Entry::arrived(arrival, row, VERSION);
            if let Versions::Changes(consistency) = self.plan.versions {
                let weight = arrival.batch.weights.get(row);
                let (newest_us, before) = self.newest_change(entry, cx.shard).unwrap_or((i64::MIN, 0));
                let rows = if passes { before.saturating_add(weight) } else { before };
                if rows < 0 {
                    consistency.missing_row(cx.rows, 1)?;
                    continue;
                }

                // Changelog order takes precedence over timestamps.
                entry.time_us = entry.time_us.max(newest_us);
                let value = [time_bytes(entry.time_us), time_bytes(rows)];
                cx.shard.point(self.arrived, ARRIVED_BYTES).put(entry.hash, entry.key, value.as_flattened());

                if rows == 0 {
                    // A retraction with a later time ends the version at that time. With the version's time it may be half of an
                    // update.
                    if entry.time_us > newest_us {
                        self.queue.put(cx.shard, entry, &[]);
                    }
                    self.queue.put(cx.shard, Entry { kind: RETRACTION, ..entry }, &[]);
                }

                if weight < 0 {
                    continue;
                }
            }

            self.bytes.clear();
            if passes && arrival.batch.weights.get(row) > 0 {
                self.bytes.extend_from_slice(&time_bytes(entry.time_us));
                self.bytes.extend_from_slice(self.encoded.row(row));
            }
            self.queue.put(cx.shard, entry, &self.bytes);
        }

        Ok(())
    }

    /// Replays an entry. Returns `false` if `joined` is full and the entry must be replayed again.
    fn replay(&mut self, entry: Entry<'_>, value: &[u8], shard: &mut Shard, joined: &mut Joined) -> bool {
        let Entry { hash, key, time_us, .. } = entry;
        match entry.kind {
            VERSION => {
                if self.plan.direction != Direction::Backward && !self.answer_parked(entry, value, shard, joined) {
                    return false;
                }

                let current = shard.point(self.current, 0);
                if self.plan.direction == Direction::Forward
                    || current.get(hash, key).is_some_and(|newer| time_of(newer) > time_us)
                {
                    return true;
                }

                if value.is_empty() {
                    current.remove(hash, key);
                } else {
                    current.put(hash, key, value);
                }
            }
            RETRACTION => {
                if self.newest_change(entry, shard) == Some((time_us, 0)) {
                    shard.point(self.arrived, ARRIVED_BYTES).remove(hash, key);
                    shard.point(self.current, 0).remove(hash, key);
                }
            }
            DEADLINE => {
                let row = Entry { time_us: time_of(value), ..entry };
                let parked = shard.ordered(self.parked);
                let parked_key = row.parked(&mut self.bytes);
                if let Some(left) = parked.get(parked_key) {
                    self.encoded.clear();
                    self.encoded.push(left);
                    parked.remove(parked_key);
                    joined.push(self.encoded.row(0), row.time_us, shard.point(self.current, 0).get(hash, key));
                }
            }
            _ => {
                let version = shard.point(self.current, 0).get(hash, key);
                let before_us = version.map(time_of);
                if self.plan.direction == Direction::Backward || before_us == Some(time_us) {
                    joined.push(value, time_us, version);
                    return true;
                }
                shard.ordered(self.parked).put(entry.parked(&mut self.bytes), value);
                if let Some(before_us) = before_us {
                    self.queue.put(shard, entry.deadline(before_us), &time_bytes(time_us));
                }
            }
        }

        true
    }

    /// Joins the parked rows of a new version's key with it, or with the one before if that is as near. Returns whether none is
    /// left.
    fn answer_parked(&mut self, version: Entry<'_>, value: &[u8], shard: &mut Shard, joined: &mut Joined) -> bool {
        while !joined.is_full() {
            ordered_key(&mut self.bytes, version.hash, version.key);
            let parked = shard.ordered(self.parked);
            let Some((parked_key, left)) = parked.prefix(&self.bytes).next() else { return true };

            let number = u64::from_be_bytes(*parked_key.last_chunk().expect("a parked row has a number"));
            let row = Entry { time_us: time_of(&parked_key[self.bytes.len()..]), number, ..version };
            self.encoded.clear();
            self.encoded.push(left);
            parked.remove(row.parked(&mut self.bytes));

            let before = shard.point(self.current, 0).get(version.hash, version.key);
            let deadline = before.map(|before| row.deadline(time_of(before)));
            let is_nearer = deadline.is_none_or(|deadline| version.time_us <= deadline.time_us);
            joined.push(self.encoded.row(0), row.time_us, if is_nearer { Some(value) } else { before });
            if let Some(deadline) = deadline {
                self.queue.remove(shard, deadline);
            }
        }

        false
    }

    /// Releases parked rows without a partner at the end of the input. Returns whether none is left.
    fn release_parked(&mut self, shard: &mut Shard, joined: &mut Joined) -> bool {
        let parked = shard.ordered(self.parked);
        while !joined.is_full() {
            let Some((parked_key, left)) = parked.prefix(&[]).next() else { return true };
            joined.push(left, time_of(&parked_key[parked_key.len() - 16..]), None);
            parked_key.clone_into(&mut self.bytes);
            parked.remove(&self.bytes);
        }
        false
    }

    /// Replays the rest of `due`, within one call's budget.
    fn replay_due(&mut self, due: &Due, cx: &mut OpCx<'_>, joined: &mut Joined) -> Result<Progress> {
        let entries = (self.played..due.len()).map(|at| Entry::of(due, at)).collect::<Result<Vec<_>>>()?;
        let mut keys = Keys::default();
        for entry in &entries {
            keys.push(entry.key, entry.hash);
        }

        if !cx.fetch(self.current, 0, &keys.as_batch()) {
            return Ok(Progress::Waiting);
        }

        // Prefetch the versions in one batch.
        cx.shard.point(self.current, 0).find(&keys.as_batch(), &mut Vec::new());
        for entry in entries {
            if joined.is_full() || !self.replay(entry, due.values.row(self.played), cx.shard, joined) {
                break;
            }
            self.played += 1;
        }

        Ok(Progress::More)
    }
}

impl Operator for AsOfJoin {
    stateful!();

    fn save(&self) -> Vec<u64> {
        vec![self.numbered]
    }

    fn restore(&mut self, saved: &[u64]) -> Result<()> {
        self.numbered = *saved.first().ok_or_else(damaged)?;
        Ok(())
    }

    fn waits_for_time(&self) -> bool {
        self.plan.clock == Clock::Event
    }

    fn output_watermark(&self, input: Watermark) -> Watermark {
        input.held_back(self.plan.delay_us())
    }

    fn on_delta(&mut self, port: Port, mut batch: DeltaBatch, cx: &mut OpCx<'_>, out: &mut Output) -> Result<()> {
        while self.on_part(port, &mut batch, cx, out)? != Progress::Done {}
        Ok(())
    }

    fn on_part(&mut self, side: Port, rest: &mut DeltaBatch, cx: &mut OpCx<'_>, out: &mut Output) -> Result<Progress> {
        let is_event = side == LEFT || self.plan.versions == Versions::Events;
        let batch = match is_event {
            true => take_single_rows(rest, SLICE_ROWS.div_ceil(if side == LEFT { self.plan.offsets_us.len() } else { 1 }))?,
            false => rest.take_front(step_rows(cx).min(rest.num_rows())),
        };
        let earliest = if is_event && self.plan.clock == Clock::Event { cx.watermark } else { Watermark::MIN };

        let arrival = self.sides[side].admit(batch, earliest.held_back(self.plan.slack_us).0)?;
        if let Some(rows) = &arrival.late {
            late::report(self.plan.late.as_ref(), side, rows, cx, out)?;
        }

        if let Some(rows) = arrival.unmatchable.as_ref().filter(|_| side == LEFT && self.plan.is_outer) {
            let left = &self.plan.inputs[LEFT];
            let count = rows.num_rows();
            let columns = [left.own(rows), &self.sides[RIGHT].nulls(count)].concat();
            let times = left.times(rows.columns(), count)?;
            for offset_us in &self.plan.offsets_us {
                let asked = times.iter().map(|time| time.saturating_add(*offset_us)).collect();
                out.emit(PORT_MAIN, DeltaBatch::append(output_rows(&self.plan, columns.clone(), asked)?));
            }
        }

        self.sides[side].format.encode(&arrival.batch.rows, &mut self.encoded)?;
        match side {
            LEFT => self.queue_left(&arrival, cx.shard),
            _ => self.queue_right(&arrival, cx)?,
        }

        Ok(if rest.num_rows() == 0 { Progress::Done } else { Progress::More })
    }

    fn on_mark(&mut self, mark: &EpochMark, cx: &mut OpCx<'_>, out: &mut Output) -> Result<Progress> {
        let through = match self.plan.clock {
            Clock::Event => mark.watermark.held_back(self.plan.lag_us().saturating_add(1)),
            Clock::Processing => Watermark::MAX,
        };
        let mut due = std::mem::take(&mut self.due);
        let mut joined = Joined::default();

        if self.played == due.len() {
            let max = step_rows(cx);
            self.queue.timers.take_due(cx.shard, through.0, max, &mut due);
            self.played = 0;
        }

        let progress = if !due.is_empty() {
            self.replay_due(&due, cx, &mut joined)?
        } else if through != Watermark::MAX || self.release_parked(cx.shard, &mut joined) {
            Progress::Done
        } else {
            Progress::More
        };

        self.due = due;
        joined.emit(&self.plan, &self.sides, cx, out)?;
        Ok(progress)
    }
}
