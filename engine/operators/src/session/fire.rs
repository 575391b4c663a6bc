//! Emits and drops sessions that are due.

use std::ops::Bound;
use std::sync::Arc;

use arrow::array::{ArrayRef, TimestampMicrosecondArray};
use tiderace_storage::Shard;

use super::SessionWindows;
use super::list::Session;
use crate::batch::{DeltaBatch, Weights};
use crate::error::Result;
use crate::key::Keys;
use crate::rank::slots::{overflow, push_part};
use crate::rank::{batch_of, take_i64, take_rows};
use crate::state::{Due, Rows, time_bytes};
use crate::window::WINDOW_TIME_BEFORE_END_US;
use crate::{OpCx, Output, PORT_MAIN, Progress, SLICE_BYTES, SLICE_ROWS};

/// The sessions of some keys whose timers have fired. It is empty when a mark is done.
#[derive(Default)]
pub(super) struct Firing {
    pub(super) due: Due,
    /// The lists of the due keys haven't been read yet.
    is_loading: bool,
    sessions: Vec<Fired>,
    /// How many sessions' stored rows have been read, and the key at which reading resumes.
    read: usize,
    resume: Option<Vec<u8>>,
}

#[derive(Clone, Copy)]
struct Fired {
    /// Its key's index among the due keys.
    key: usize,
    /// The session before firing. It is emitted now unless it already was.
    session: Session,
    expires: bool,
    /// It may continue a session whose rows were read before the operator existed. It has no result, and its rows count as late.
    is_incomplete: bool,
}

impl Firing {
    fn slot_keys<'f>(&self, sessions: impl IntoIterator<Item = &'f Fired>) -> Keys {
        let mut keys = Keys::default();
        for fired in sessions {
            push_part(&mut keys, self.due.keys.hashes[fired.key], self.due.keys.key(fired.key), fired.session.number);
        }
        keys
    }
}

impl SessionWindows {
    pub(super) fn fire(&mut self, complete: i64, cx: &mut OpCx<'_>, out: &mut Output) -> Result<Progress> {
        if self.firing.sessions.is_empty() {
            if !self.firing.is_loading {
                let max = self.step_rows(cx.shard).min(SLICE_ROWS / 2);
                if !self.timers.load_due(cx, complete, max) {
                    return Ok(Progress::Waiting);
                }
                self.timers.take_due(cx.shard, complete, max, &mut self.firing.due);
            }

            if self.firing.due.is_empty() {
                return Ok(Progress::Done);
            }

            self.firing.is_loading = !self.load_due(complete, cx)?;
            if self.firing.is_loading {
                return Ok(Progress::Waiting);
            }

            self.take_sessions(complete, cx.shard)?;
        }

        if self.keeps_rows && !self.read_rows(cx, out)? {
            return Ok(Progress::More);
        }

        self.emit_results(cx, out)?;
        self.firing.sessions.clear();
        self.firing.read = 0;

        let may_have_more =
            cx.shard.has_evicted(self.timers.table()) || self.timers.earliest(cx.shard).is_some_and(|time| time <= complete);
        Ok(if may_have_more { Progress::More } else { Progress::Done })
    }

    /// Takes a slice of due sessions from the lists of the due keys. The timers of those that are left are due again.
    fn take_sessions(&mut self, complete: i64, shard: &mut Shard) -> Result<()> {
        let sessions_max = self.step_rows(shard).min(SLICE_ROWS);
        let keys = std::mem::take(&mut self.firing.due.keys);
        for (key, hash) in keys.hashes.iter().enumerate() {
            self.list.load(shard.point(self.lists, 0).get(*hash, keys.key(key)))?;
            self.list.timer_us = None;
            self.list.sessions.retain_mut(|session| {
                if self.plan.due_us(session) > complete || self.firing.sessions.len() >= sessions_max {
                    return true;
                }
                let expires = session.end_us.saturating_add(self.plan.lateness_us) <= complete;
                let is_incomplete =
                    self.starts_after_us.is_some_and(|us| session.start_us <= us.saturating_add(self.plan.gap_us));
                self.firing.sessions.push(Fired { key, session: *session, expires, is_incomplete });
                session.is_emitted = true;
                !expires
            });

            self.store(*hash, keys.key(key), shard);
        }

        self.firing.due.keys = keys;
        Ok(())
    }

    /// Reads a slice of the sessions' stored rows into their slots, or emits it; returns whether that was the last.
    fn read_rows(&mut self, cx: &mut OpCx<'_>, out: &mut Output) -> Result<bool> {
        let shard = &mut *cx.shard;
        let table = shard.ordered(self.rows);
        let firing = &mut self.firing;
        let mut owners = Vec::new();
        let mut weights = Vec::new();
        let mut expired = Rows::default();

        let mut rows = 0;
        let mut bytes = 0;
        let mut first = Vec::new();
        self.encoded.clear();

        'sessions: while let Some(fired) = firing.sessions.get(firing.read) {
            self.counted.seek_to(firing.due.keys.hashes[fired.key], firing.due.keys.key(fired.key));
            let resume = firing.resume.take();
            self.counted.key(&time_bytes(fired.session.start_us), &[]).clone_into(&mut first);

            // Bounded, so that the block after the session isn't read.
            let end = match fired.session.end_us.checked_add(1) {
                Some(after_us) => Bound::Excluded(self.counted.key(&time_bytes(after_us), &[])),
                None => Bound::Unbounded,
            };

            let entries = table.range(Bound::Included(resume.as_deref().unwrap_or(&first)), end);
            for entry in entries.take_while(|(key, _)| key.starts_with(self.counted.prefix())) {
                let kept = self.counted.read(entry)?;
                if rows >= SLICE_ROWS || bytes >= SLICE_BYTES {
                    firing.resume = Some(entry.0.to_vec());
                    break 'sessions;
                }

                rows += 1;
                bytes += entry.0.len();
                if fired.is_incomplete {
                    cx.rows.late += if fired.expires { kept.count } else { 0 };
                } else if !fired.session.is_emitted {
                    self.encoded.push(kept.row);
                    weights.push(kept.count as i64);
                    owners.push(*fired);
                }

                if fired.expires {
                    expired.push(entry.0);
                }
            }

            firing.read += 1;
        }

        for at in 0..expired.len() {
            table.remove(expired.row(at));
        }

        let mut columns = self.read_format.decode_columns(self.encoded.iter())?;
        let weights = Weights::from_vec(weights);
        if let Some(slots) = &mut self.slots {
            let records = slots.records(shard, &self.firing.slot_keys(&owners));
            slots.add(shard, &records, &DeltaBatch::new(batch_of(self.read_format.schema(), columns, owners.len())?, weights))?;
        } else {
            columns.extend(self.bounds(owners.iter().map(|fired| &fired.session)));
            out.emit(PORT_MAIN, DeltaBatch::new(batch_of(&self.schema, columns, owners.len())?, weights));
        }

        Ok(self.firing.read == self.firing.sessions.len())
    }

    pub(super) fn bounds<'s>(&self, sessions: impl Iterator<Item = &'s Session> + Clone) -> [ArrayRef; 3] {
        let kind = self.plan.by.input.field(self.plan.clock.column).data_type();
        let column = |bound: fn(&Session) -> i64| -> ArrayRef {
            let times = TimestampMicrosecondArray::from_iter_values(sessions.clone().map(bound));
            Arc::new(times.with_data_type(kind.clone()))
        };
        [column(|s| s.start_us), column(|s| s.end_us), column(|s| s.end_us.saturating_sub(WINDOW_TIME_BEFORE_END_US))]
    }

    fn emit_results(&mut self, cx: &mut OpCx<'_>, out: &mut Output) -> Result<()> {
        let firing = &self.firing;
        let (old, new): (Vec<Fired>, Vec<Fired>) = firing.sessions.iter().partition(|fired| fired.session.is_emitted);
        let Some(slots) = &mut self.slots else { return Ok(()) };

        let keys = firing.slot_keys(&new);
        let records = slots.records(cx.shard, &keys);
        let evaluated = slots.evaluate(cx.shard, &records)?;

        if self.starts_after_us.is_some() && !self.keeps_rows {
            let dropped = firing.slot_keys(firing.sessions.iter().filter(|fired| fired.is_incomplete && fired.expires));
            for record in slots.records(cx.shard, &dropped) {
                cx.rows.late += take_i64(&mut slots.table(cx.shard).value(record))?.unsigned_abs();
            }
        }

        slots.remove(cx.shard, &firing.slot_keys(firing.sessions.iter().filter(|fired| fired.expires || self.keeps_rows)));

        let mut columns = self.partitions.key_codec.decode(new.iter().map(|fired| firing.due.keys.key(fired.key)))?;
        columns.extend(self.bounds(new.iter().map(|fired| &fired.session)));
        let results_at = columns.len();
        columns.extend(evaluated.columns);

        let rows = batch_of(&self.schema, columns, new.len())?;
        let mut fits: Vec<bool> = new.iter().map(|fired| !fired.is_incomplete).collect();
        for failure in &evaluated.failures {
            if std::mem::take(&mut fits[failure.row]) {
                overflow(self.schema.field(results_at + failure.call), &rows, failure.row, cx.rows)?;
            }
        }

        let table = cx.shard.point(self.emitted, 0);
        let final_rows = firing.slot_keys(&old);
        for (at, hash) in final_rows.hashes.iter().enumerate() {
            table.remove(*hash, final_rows.key(at));
        }

        if new.iter().any(|fired| !fired.expires) {
            self.output_format.encode(&rows, &mut self.encoded)?;
            for at in (0..new.len()).filter(|at| fits[*at] && !new[*at].expires) {
                table.put(keys.hashes[at], keys.key(at), self.encoded.row(at));
            }
        }

        let fitting: Vec<u32> = (0..new.len() as u32).filter(|at| fits[*at as usize]).collect();
        out.emit(PORT_MAIN, DeltaBatch::append(take_rows(&rows, &fitting)?));
        Ok(())
    }
}
