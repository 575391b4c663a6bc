//! Moves sessions to other cores or to an edited query, and shows them.

use arrow::array::RecordBatch;
use tiderace_storage::Shard;

use super::{SessionPlan, SessionWindows};
use crate::Operator;
use crate::aggregate::migrate::counted::CountedTable;
use crate::aggregate::migrate::tagged::STARTS_AFTER;
use crate::aggregate::migrate::{Mapping, NewCalls, old_calls, saved_of, set_saved};
use crate::batch::{DeltaBatch, Weights};
use crate::error::Result;
use crate::key::Keys;
use crate::rank::damaged;
use crate::rank::slots::{deal_all_but_slots, push_part};
use crate::state::edit::{Verdict, accepted, downcast_mut, not_convertible, require};
use crate::state::reshape::Reshape;
use crate::state::scan::scan_point;
use crate::state::shown::{named, shown};
use crate::state::{ColumnMap, Fit, InputEdit, Redistribution, Rows, StatePart, StoredState, copy_table, make_room, time_of};

/// What sessions hold of their rows, and how that is rewritten.
enum Contents {
    Slots(Mapping),
    Rows(Reshape),
}

/// How the sessions of one operator become those of another.
pub(super) struct Conversion {
    contents: Contents,
    /// For the emitted rows, if they can be retracted.
    emitted: Option<Reshape>,
    pub(super) fit: Fit,
}

impl SessionWindows {
    fn stored(&self) -> CountedTable<'_> {
        CountedTable { table: self.rows, input: &self.plan.by.input, keys: &self.plan.by.keys }
    }

    pub(super) fn conversion(&self, old: &Self, edit: &InputEdit) -> Verdict<Conversion> {
        let map = edit.inputs.first().ok_or("its input is unknown")?;
        let before = &old.plan;
        let now = &self.plan;
        let timing = |plan: &SessionPlan| (plan.gap_us, plan.clock.delay_us, plan.clock.is_processing, plan.calls.is_some());
        require(timing(before) == timing(now), "it has other sessions")?;
        require(
            (before.emits_open, before.lateness_us) == (now.emits_open, now.lateness_us),
            "its EMIT or ALLOW LATENESS has changed",
        )?;
        require(
            old.keeps_rows || !self.keeps_rows,
            "DISTINCT, lists and sketches need the rows of open sessions, which it has not kept",
        )?;
        map.require_key(&before.by.keys, &now.by.keys)?;

        let calls_before = before.calls.as_deref().unwrap_or_default();
        let calls = now.calls.as_deref().unwrap_or_default();
        let (contents, mut fit) = match old.slots.as_ref().zip(self.slots.as_ref()).filter(|_| !old.keeps_rows) {
            Some((old, new)) => {
                let mapping = Mapping::new(&old.aggregates, calls_before, &new.aggregates, calls, map, NewCalls::AreNull)?;
                let fit = mapping.fit.clone();
                (Contents::Slots(mapping), fit)
            }
            None => {
                let [read_before, read] = [old, self].map(|of| Vec::from_iter(0..of.read_format.schema().fields().len()));
                let reshape = map.reshape(&read_before, &read, true)?;
                let fit = match (&now.calls, reshape.adds_columns()) {
                    (None, _) => reshape.fit(),
                    (Some(_), true) => Fit::Partial("an aggregate reads a column that the rows of open sessions lack".to_owned()),
                    (Some(_), false) => Fit::Convert("its aggregates are computed from the stored rows".to_owned()),
                };
                (Contents::Rows(reshape), fit)
            }
        };

        let mut emitted = None;
        if now.calls.is_some() && (now.emits_open || now.lateness_us > 0) {
            let leading = self.schema.fields().len() - calls.len();
            let results = old_calls(calls_before, calls, map).into_iter().map(|call| Some(leading + call?));
            let sources = (0..leading).map(Some).chain(results).collect();
            // Readers hold these rows with NULL for a new result, so they are retracted like that.
            let reshape = ColumnMap::new(old.schema.clone(), self.schema.clone(), sources).reshape_all(true)?;
            fit = fit.and(reshape.fit());
            emitted = Some(reshape);
        }

        Ok(Conversion { contents, emitted, fit })
    }

    /// Adds the stored rows of `old` to the slots of their sessions, whose lists are in `to`.
    fn aggregate_rows(&mut self, old: &Self, reshape: &Reshape, from: &mut Shard, to: &mut Shard) -> Result<()> {
        let slots = self.slots.as_mut().ok_or_else(not_convertible)?;
        old.stored().scan(from, |_, keys, rows| {
            let mut slot_keys = Keys::default();
            for (at, kept) in rows.iter().enumerate() {
                let hash = keys.hashes[at];
                let key = keys.key(at);
                let time_us = time_of(kept.order);
                self.list.load(to.point(self.lists, 0).get(hash, key))?;
                let session = self.list.sessions[self.list.touching(time_us, time_us)].first().ok_or_else(damaged)?;
                push_part(&mut slot_keys, hash, key, session.number);
            }

            let weights = Weights::from_vec(rows.iter().map(|kept| kept.count as i64).collect());
            let records = slots.records(to, &slot_keys);
            slots.add(to, &records, &DeltaBatch::new(reshape.decode(rows.iter().map(|kept| kept.row))?, weights))?;
            slots.aggregates.release(to);
            make_room(to)
        })
    }
}

impl StoredState for SessionWindows {
    fn redistribute(&mut self, from: StatePart<'_>, to: &mut Redistribution<'_>) -> Result<()> {
        STARTS_AFTER.redistribute(from, to, |from, to| {
            deal_all_but_slots(&self.tables, self.slots.iter(), from.shard, to)?;
            if let Some(slots) = &self.slots {
                let saved = saved_of(to);
                let saved = slots.redistribute(from.shard, to, &saved)?;
                set_saved(to, saved);
            }
            Ok(())
        })
    }

    fn fit(&self, old: &dyn Operator, edit: &InputEdit) -> Fit {
        Fit::of(old, |old: &Self| Ok(self.conversion(old, edit)?.fit))
    }

    fn convert(&mut self, old: &mut dyn Operator, edit: &InputEdit, from: StatePart<'_>, to: StatePart<'_>) -> Result<()> {
        let old = downcast_mut::<Self>(old)?;
        let Conversion { contents, emitted, .. } = accepted(self.conversion(old, edit))?;
        copy_table(from.shard, old.lists, to.shard, self.lists)?;
        copy_table(from.shard, old.timers.table(), to.shard, self.timers.table())?;

        match &contents {
            Contents::Rows(reshape) if self.keeps_rows => old.stored().convert(reshape, None, from.shard, to.shard, self.rows)?,
            Contents::Rows(reshape) => self.aggregate_rows(old, reshape, from.shard, to.shard)?,
            Contents::Slots(_) => {}
        }

        let saved = match (&mut self.slots, &old.slots, &contents) {
            (Some(slots), Some(old), Contents::Slots(mapping)) => slots.convert(old, mapping, from.shard, to.shard)?,
            (slots, ..) => slots.iter().flat_map(|slots| slots.aggregates.save()).collect(),
        };
        *to.saved = STARTS_AFTER.join(saved, old.starts_after_us);

        let Some(reshape) = emitted else { return Ok(()) };
        let mut rows = Rows::default();
        scan_point(from.shard, old.emitted, |_, records| {
            reshape.rewrite(records.values.iter(), &mut rows)?;
            let table = to.shard.point(self.emitted, 0);
            for ((hash, key, _), row) in records.iter().zip(rows.iter()) {
                table.put(hash, key, row);
            }
            make_room(to.shard)
        })
    }

    fn stored_rows(&mut self, shard: &mut Shard, emit: &mut dyn FnMut(&str, RecordBatch) -> Result<()>) -> Result<bool> {
        let input = self.plan.by.input.clone();
        let output = self.schema.clone();
        let bounds_at = if self.plan.calls.is_some() { self.plan.by.keys.len() } else { input.fields().len() };
        let fields = self.plan.by.keys.iter().map(|key| &input.fields()[*key]).chain(&output.fields()[bounds_at..]);
        let names: Vec<&str> = fields.map(|field| field.name().as_str()).collect();

        scan_point(shard, self.lists, |shard, lists| {
            let mut keys = Vec::new();
            let mut slot_keys = Keys::default();
            let mut sessions = Vec::new();
            for (hash, key, list) in lists.iter() {
                self.list.load(Some(list))?;
                for session in &self.list.sessions {
                    push_part(&mut slot_keys, hash, key, session.number);
                    keys.push(key);
                    sessions.push(*session);
                }
            }

            let mut columns = self.partitions.key_codec.decode(keys.into_iter())?;
            columns.extend(self.bounds(sessions.iter()));
            if let (Some(slots), false) = (&mut self.slots, self.keeps_rows) {
                let records = slots.records(shard, &slot_keys);
                columns.extend(slots.evaluate(shard, &records)?.columns);
            }

            emit("sessions", named(names.iter().copied().zip(columns), sessions.len())?)
        })?;

        self.stored().decode(shard, &self.read_format, |rows| emit("rows", shown(&rows, &self.plan.by.keys)?)).map(|()| true)
    }
}
