//! ASOF joins, temporal joins and probes whose left rows can be updated and deleted.
//!
//! An update may have any age, so all versions are kept, and nothing waits for a watermark. Each left row is stored with the
//! version that it was emitted with.
//! ```text
//! right row ─▶ history ─▶ at the mark: the left rows near its time are corrected
//! left row  ─▶ summed  ─▶ at the mark: an insert finds its version, a retraction takes the stored one
//! ```
//! By processing time a key has one version, and left rows are never corrected.

mod history;
mod migration;
mod records;

use std::ops::Bound::{Excluded, Included};

use arrow::array::{Array, AsArray};
use tiderace_storage::{Shard, TableId};

use self::history::History;
use self::records::{Emitted, Key, Name};
use super::as_of::joined::Joined;
use super::input::{Side, step_rows};
use super::{AsOfPlan, Clock, LEFT, RIGHT, Versions};
use crate::batch::DeltaBatch;
use crate::error::Result;
use crate::ids::NodeId;
use crate::key::Keys;
use crate::state::{Consistency, Due, RowFormat, Rows, Tables, Timers, stateful};
use crate::{EpochMark, OpCx, Operator, Output, Port, Progress};

/// Like [`AsOfJoin`](super::AsOfJoin), for a left input with retractions. The output has retractions, too.
pub struct ChangingAsOfJoin {
    plan: AsOfPlan,
    filter: Option<usize>,
    consistency: Consistency,
    sides: [Side; 2],
    /// The left columns that a retraction repeats, and their format.
    compared: Vec<usize>,
    identity: RowFormat,
    tables: Tables,
    history: History,
    /// [`Name`] ─▶ [`Emitted`].
    left: TableId,
    /// The epoch's net changes to `left`, without versions.
    left_changes: Timers,
    /// The time and key of each version that the epoch has changed ─▶ the last left row that was corrected for it, if any.
    version_changes: Timers,
    name: Vec<u8>,
    value: Vec<u8>,
}

impl ChangingAsOfJoin {
    /// One core's instance of `node`. `compared`: the left columns that a retraction repeats. For `filter`, see
    /// [`AsOfJoin::with_filter`](super::AsOfJoin::with_filter).
    pub fn new(
        plan: &AsOfPlan,
        filter: Option<usize>,
        compared: &[usize],
        consistency: Consistency,
        node: NodeId,
    ) -> Result<Self> {
        let mut tables = Tables::of(node);
        Ok(Self {
            plan: plan.clone(),
            filter,
            consistency,
            sides: [Side::new(&plan.inputs[LEFT])?, Side::new(&plan.inputs[RIGHT])?],
            compared: compared.to_vec(),
            identity: RowFormat::of_columns(&plan.inputs[LEFT].schema, compared)?,
            history: History::new(&mut tables, plan.direction),
            left: tables.ordered("left rows", 1),
            left_changes: tables.timers("left changes", 1),
            version_changes: tables.timers("version changes", 1),
            tables,
            name: Vec::new(),
            value: Vec::new(),
        })
    }

    fn stores_whole_rows(&self) -> bool {
        self.compared.len() < self.plan.inputs[LEFT].width
    }

    fn add_left(&mut self, batch: &DeltaBatch, shard: &mut Shard) -> Result<()> {
        let mut keys = Keys::default();
        let mut rows = Rows::default();
        let mut wholes = Rows::default();
        self.sides[LEFT].codec.encode(&batch.rows, &mut keys)?;
        self.identity.encode(&batch.rows, &mut rows)?;

        if self.stores_whole_rows() {
            self.sides[LEFT].format.encode(&batch.rows, &mut wholes)?;
        }

        let input = &self.plan.inputs[LEFT];
        for (at, time_us) in input.times(batch.rows.columns(), batch.num_rows())?.iter().enumerate() {
            let key = Key::of(&keys, at);
            let has_time = input.time.is_none_or(|time| batch.rows.column(time).is_valid(at));
            let whole = if wholes.is_empty() { &[] } else { wholes.row(at) };
            for offset_us in &self.plan.offsets_us {
                key.left_position(&mut self.name, has_time, offset_us.saturating_add(if has_time { *time_us } else { 0 }));
                self.name.extend_from_slice(rows.row(at));
                let before = self.left_changes.get(shard, 0, key.hash, &self.name).map(Emitted::parse).transpose()?;
                let count = before.unwrap_or_default().count.saturating_add(batch.weights.get(at));
                Emitted { count, whole, version: &[] }.write(&mut self.value);
                self.left_changes.set(shard, 0, key.hash, &self.name, &self.value);
            }
        }

        Ok(())
    }

    fn add_right(&mut self, batch: DeltaBatch, cx: &mut OpCx<'_>) -> Result<()> {
        let arrival = self.sides[RIGHT].admit(batch, i64::MIN)?;
        let mut rows = Rows::default();
        self.sides[RIGHT].format.encode(&arrival.batch.rows, &mut rows)?;

        let filter = self.filter.map(|at| arrival.batch.rows.column(at).as_boolean());
        for (at, row) in rows.iter().enumerate() {
            let key = Key::of(&arrival.keys, at);
            let time_us = arrival.times[at];
            let weight = arrival.batch.weights.get(at);
            let row = filter.is_none_or(|filter| filter.is_valid(at) && filter.value(at)).then_some(row);
            match self.plan.versions {
                Versions::Changes(_) => self.add_change(key, time_us, row, weight, cx)?,
                Versions::Events | Versions::Upserts => self.set_version(cx.shard, key, time_us, row.filter(|_| weight > 0)),
            }
        }

        Ok(())
    }

    /// Applies an insert or a retraction of the right side. `row` is `None` if it fails the filter.
    fn add_change(&mut self, key: Key<'_>, time_us: i64, row: Option<&[u8]>, weight: i64, cx: &mut OpCx<'_>) -> Result<()> {
        let before = self.history.head(cx.shard, key);
        let mut head = before;
        head.rows = head.rows.saturating_add(if row.is_some() { weight } else { 0 });
        if head.rows < 0 {
            return self.consistency.missing_row(cx.rows, 1);
        }

        if head.rows == 0 && self.plan.clock == Clock::Processing {
            self.history.remove(cx.shard, key);
            return Ok(());
        }

        // Changelog order takes precedence over timestamps.
        head.newest_us = head.newest_us.max(time_us);
        if weight > 0 || head.rows == 0 && time_us > before.newest_us {
            head.hidden_from_us = i64::MAX;
            self.set_version(cx.shard, key, head.newest_us, row.filter(|_| weight > 0));
            if before.hidden_from_us != i64::MAX {
                self.version_changes.set(cx.shard, before.hidden_from_us, key.hash, key.bytes, &[]);
            }
        } else if head.rows == 0 {
            // The delete has no time of its own, so it spares the rows that were joined before it.
            let from = key.position(&mut self.name, head.newest_us);
            let to = key.position(&mut self.value, i64::MAX);
            let last = cx.shard.ordered(self.left).range(Included(from), Included(to)).next_back();
            head.hidden_from_us = last.map_or(head.newest_us, |(name, _)| key.time_in(name) + 1);
        }

        self.history.set_head(cx.shard, key, head);
        Ok(())
    }

    fn set_version(&mut self, shard: &mut Shard, key: Key<'_>, time_us: i64, row: Option<&[u8]>) {
        match self.plan.clock {
            Clock::Processing if row.is_none() => return self.history.remove(shard, key),
            Clock::Processing => {}
            Clock::Event => self.version_changes.set(shard, time_us, key.hash, key.bytes, &[]),
        }
        self.history.put(shard, key, time_us, row);
    }

    /// Applies entry `at` of the epoch's left changes.
    fn join_left(&mut self, due: &Due, at: usize, cx: &mut OpCx<'_>, joined: &mut Joined) -> Result<()> {
        let record = due.keys.key(at);
        let name = Name::parse(record)?;
        let change = Emitted::parse(due.values.row(at))?;
        let key = Key { hash: due.keys.hashes[at], bytes: name.key };
        let before = match cx.shard.ordered(self.left).get(record) {
            Some(stored) => Emitted::parse(stored)?,
            None if name.has_time => Emitted { count: 0, version: self.history.find(cx.shard, key, name.time_us), ..change },
            None => Emitted { count: 0, ..change },
        };

        let sum = before.count.saturating_add(change.count);
        if sum < 0 {
            self.consistency.missing_row(cx.rows, sum.unsigned_abs())?;
        }

        let count = sum.max(0);
        if count == before.count {
            return Ok(());
        }

        before.push(&name, count - before.count, joined);
        Emitted { count, ..before }.write(&mut self.value);

        match count {
            0 => _ = cx.shard.ordered(self.left).remove(record),
            _ => cx.shard.ordered(self.left).put(record, &self.value),
        }

        Ok(())
    }

    /// Corrects the left rows near entry `at` of the changed versions. If `visits` run out, the rest is queued again.
    fn correct_left(&mut self, due: &Due, at: usize, visits: &mut usize, shard: &mut Shard, joined: &mut Joined) -> Result<()> {
        let key = Key::of(&due.keys, at);
        let last = due.values.row(at);
        let times = self.history.reach(shard, key, due.times[at]);
        let mut end = Vec::new();
        let mut stored = Vec::new();
        key.position(&mut end, times.end().saturating_add(1));

        match last {
            [] => _ = key.position(&mut self.name, *times.start()),
            _ => last.clone_into(&mut self.name),
        }

        while *visits > 0 && !joined.is_full() {
            let mut rest = shard.ordered(self.left).range(Excluded(&self.name[..]), Excluded(&end[..]));
            let Some((record, value)) = rest.next() else { return Ok(()) };
            *visits -= 1;
            record.clone_into(&mut self.name);
            value.clone_into(&mut stored);

            let name = Name::parse(&self.name)?;
            let before = Emitted::parse(&stored)?;
            let after = Emitted { version: self.history.find(shard, key, name.time_us), ..before };
            if after.version != before.version {
                before.push(&name, -before.count, joined);
                after.push(&name, after.count, joined);
                after.write(&mut self.value);
                shard.ordered(self.left).put(&self.name, &self.value);
            }
        }

        self.version_changes.set(shard, due.times[at], key.hash, key.bytes, &self.name);
        Ok(())
    }
}

/// How many changes are taken from a queue at once. Few, as those that don't fit into a call are put back.
const CHANGES_PER_STEP: usize = 32;

impl Operator for ChangingAsOfJoin {
    stateful!();

    fn on_delta(&mut self, port: Port, mut batch: DeltaBatch, cx: &mut OpCx<'_>, out: &mut Output) -> Result<()> {
        while self.on_part(port, &mut batch, cx, out)? != Progress::Done {}
        Ok(())
    }

    fn on_part(&mut self, side: Port, rest: &mut DeltaBatch, cx: &mut OpCx<'_>, _out: &mut Output) -> Result<Progress> {
        let copies = if side == LEFT { self.plan.offsets_us.len() } else { 1 };
        let batch = rest.take_front(step_rows(cx).div_ceil(copies).min(rest.num_rows()));
        match side {
            LEFT => self.add_left(&batch, cx.shard)?,
            _ => self.add_right(batch, cx)?,
        }
        Ok(if rest.num_rows() == 0 { Progress::Done } else { Progress::More })
    }

    fn on_mark(&mut self, _mark: &EpochMark, cx: &mut OpCx<'_>, out: &mut Output) -> Result<Progress> {
        let mut due = Due::default();
        let mut joined = Joined::default();
        let mut visits = step_rows(cx);
        let mut progress = Progress::More;

        while progress == Progress::More && visits > 0 && !joined.is_full() {
            // Left changes come first, so that no deleted row is paired with a new version.
            if !self.left_changes.is_empty(cx.shard) {
                self.left_changes.take_due(cx.shard, 0, CHANGES_PER_STEP, &mut due);
                for at in 0..due.len() {
                    self.join_left(&due, at, cx, &mut joined)?;
                }
            } else if !self.version_changes.is_empty(cx.shard) {
                self.version_changes.take_due(cx.shard, i64::MAX, CHANGES_PER_STEP, &mut due);
                for at in 0..due.len() {
                    self.correct_left(&due, at, &mut visits, cx.shard, &mut joined)?;
                }
            } else {
                progress = Progress::Done;
            }

            visits = visits.saturating_sub(CHANGES_PER_STEP);
        }

        joined.emit(&self.plan, &self.sides, cx, out)?;
        Ok(progress)
    }
}
