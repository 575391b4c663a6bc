//! A Top-N's current result, and how it takes over the state of its predecessor.

use arrow::array::RecordBatch;
use tiderace_storage::{Shard, key_order};

use super::TopN;
use crate::batch::{DeltaBatch, Weights};
use crate::error::Result;
use crate::rank::counted::{CountedRow, CountedRows};
use crate::rank::ranking::Ranking;
use crate::rank::{RankFunction, Ranks, Ties, batch_of};
use crate::state::edit::{Verdict, accepted, downcast_mut, require};
use crate::state::redistribution::latest_time;
use crate::state::reshape::Reshape;
use crate::state::scan::{make_room_if_full, scan_point, scan_prefix};
use crate::state::shown::shown;
use crate::state::{Fit, InputEdit, Redistribution, Rows, StatePart, StoredState, copy_table};
use crate::{Operator, Output};

impl TopN {
    fn reshape(&self, old: &Self, edit: &InputEdit) -> Verdict<Reshape> {
        let new = &self.plan;
        let old = &old.plan;
        let map = edit.only_map()?;
        require(new.append_only == old.append_only, "its input has started or stopped retracting rows")?;
        require(Ranks { are_shown: old.ranks.are_shown, ..new.ranks } == old.ranks, "it keeps other ranks")?;
        require(new.ties == old.ties, "it breaks ties in another way")?;

        let is_same_window = match (&old.window, &new.window) {
            (Some(old), Some(new)) => new.continues(old, map),
            (old, new) => old.is_none() && new.is_none(),
        };
        require(is_same_window, "it has another window")?;
        new.by.require_same(&old.by, map)?;
        let reshape = map.reshape_all(new.append_only)?;

        // A delete finds its row by the row's bytes, so tied rows would have to be sorted again, and others would be the best.
        let equal: Vec<usize> = old.by.keys.iter().copied().chain(old.by.order.iter().map(|(column, _)| *column)).collect();
        let may_reorder = new.append_only || new.ranks.function != RankFunction::RowNumber;
        require(may_reorder || reshape.keeps_order(&equal), "its columns decide between rows that tie, and they have changed")?;
        Ok(reshape)
    }

    /// Sets the ranking to these rows, each of which keeps its rank.
    fn load_converted(&mut self, mut rows: Vec<CountedRow<'_>>) -> Result<()> {
        let is_by_row = self.plan.ties == Ties::ByRow;
        if is_by_row && self.plan.ranks.function != RankFunction::RowNumber {
            rows.sort_by(|a, b| key_order::compare(a.order, b.order).then_with(|| self.texts.compare(a.row, b.row)));
        }
        self.ranking.load(&[])?;

        for same in rows.chunk_by(|a, b| is_by_row && self.texts.compare(a.row, b.row).is_eq()) {
            let entry = self.ranking.entry(same[0].order, same[0].row, same.iter().map(|row| row.count).sum());
            self.ranking.entries.push(entry);
        }

        Ok(())
    }

    /// Rewrites the reserve of the partition that both operators have sought.
    fn convert_reserve(&mut self, old: &Self, reshape: &Reshape, from: &mut Shard, to: &mut Shard) -> Result<()> {
        scan_prefix(from, old.reserve, old.reserved.prefix(), |_, records| {
            let stored = records.iter().map(|(_, key, value)| old.reserved.read((key, value))).collect::<Result<Vec<_>>>()?;
            self.partitions.encode(&reshape.rewrite(stored.iter().map(|stored| stored.row), &mut self.encoded)?)?;

            let table = to.ordered(self.reserve);
            for (at, stored) in stored.iter().enumerate() {
                let order = self.partitions.orders.key(at);
                let row = self.encoded.row(at);
                // All copies of a row are in one place.
                let is_worst = self.ranking.entries.last().is_some_and(|worst| self.ranking.row(worst) == row);
                if let Some(worst) = self.ranking.entries.last_mut().filter(|_| is_worst) {
                    worst.count += stored.count;
                } else {
                    let count = self.reserved.count(table, order, row)? + stored.count;
                    self.reserved.set(table, order, row, count);
                }
            }

            make_room_if_full(to)
        })
    }
}

impl StoredState for TopN {
    fn redistribute(&mut self, from: StatePart<'_>, to: &mut Redistribution<'_>) -> Result<()> {
        to.merge_saved(from.saved, latest_time);
        self.texts.deal(self.best, from.shard, to, |record, translate, out| {
            Ranking::rewrite(record, translate, &mut self.record, out)
        })?;
        to.deal_others(from.shard, &self.tables, &[self.best])
    }

    fn fit(&self, old: &dyn Operator, edit: &InputEdit) -> Fit {
        Fit::of(old, |old: &Self| Ok(self.reshape(old, edit)?.fit()))
    }

    fn convert(&mut self, old: &mut dyn Operator, edit: &InputEdit, from: StatePart<'_>, to: StatePart<'_>) -> Result<()> {
        let old = downcast_mut::<Self>(old)?;
        let reshape = accepted(self.reshape(old, edit))?;
        old.texts.open(from.shard)?;
        self.texts.open(to.shard)?;

        scan_point(from.shard, old.best, |from, records| {
            // All rows of the slice are rewritten together, and then dealt back to their partitions.
            let mut rows = Rows::default();
            let mut counts = Vec::new();
            let mut ends = Vec::with_capacity(records.len());
            for (_, _, record) in records.iter() {
                old.ranking.load(record)?;
                for entry in &old.ranking.entries {
                    old.texts.expand(old.ranking.row(entry), &mut rows)?;
                    counts.push(entry.count);
                }
                ends.push((counts.len(), old.ranking.has_reserve));
            }

            let batch = reshape.rewrite(rows.iter(), &mut self.encoded)?;
            self.partitions.encode(&batch)?;
            self.texts.encode(&batch, to.shard, &mut self.encoded)?;
            let orders = std::mem::take(&mut self.partitions.orders);
            let rows = std::mem::take(&mut self.encoded);

            let mut start = 0;
            for ((hash, key, _), (end, has_reserve)) in records.iter().zip(ends) {
                let ranked = (start..end).map(|at| CountedRow { order: orders.key(at), row: rows.row(at), count: counts[at] });
                self.load_converted(ranked.collect())?;
                start = end;

                if has_reserve {
                    old.reserved.seek_to(hash, key);
                    self.reserved.seek_to(hash, key);
                    self.convert_reserve(old, &reshape, from, to.shard)?;
                }
                self.ranking.has_reserve = has_reserve;

                let (count, counter) = self.ranking.rank();
                self.ranking.write(count, &counter, &mut self.record)?;
                to.shard.point(self.best, 0).put(hash, key, &self.record);
                make_room_if_full(to.shard)?;
            }

            Ok(())
        })?;

        self.late_start.after_us = old.late_start.after_us;
        *to.saved = self.save();
        copy_table(from.shard, old.closing.table(), to.shard, self.closing.table())
    }

    fn has_snapshot(&self) -> bool {
        self.plan.window.is_none()
    }

    fn snapshot(&mut self, shard: &mut Shard, emit: &mut dyn FnMut(DeltaBatch) -> Result<()>) -> Result<()> {
        self.texts.open(shard)?;
        let mut out = Output::default();
        scan_point(shard, self.best, |_, records| {
            for (_, _, record) in records.iter() {
                self.ranking.load(record)?;
                for entry in &self.ranking.entries {
                    self.changes.push(&self.ranking, entry, entry.before, 1, self.plan.ranks);
                }
                if self.changes.fill_a_slice() {
                    self.emit(None, &mut out)?;
                    out.drain_into(emit)?;
                }
            }

            Ok(())
        })?;

        self.emit(None, &mut out)?;
        out.drain_into(emit)
    }

    fn stored_rows(&mut self, shard: &mut Shard, emit: &mut dyn FnMut(&str, RecordBatch) -> Result<()>) -> Result<bool> {
        self.texts.open(shard)?;
        let mut show = |part: &str, rows: &[CountedRow<'_>]| {
            let weights = Weights::from_vec(rows.iter().map(|row| row.count as i64).collect());
            let columns = self.texts.decode_columns(rows.iter().map(|row| row.row))?;
            let batch = DeltaBatch::new(batch_of(&self.plan.by.input, columns, rows.len())?, weights);
            emit(part, shown(&batch, &self.plan.by.keys)?)
        };

        let mut ranking = Ranking::new(self.plan.ranks);
        let mut reserved = CountedRows::default();
        scan_point(shard, self.best, |shard, records| {
            let mut rows = Rows::default();
            let mut counts = Vec::new();
            for (hash, key, record) in records.iter() {
                ranking.load(record)?;
                for entry in &ranking.entries {
                    rows.push(ranking.row(entry));
                    counts.push(entry.count);
                }

                if ranking.has_reserve {
                    reserved.seek_to(hash, key);
                    scan_prefix(shard, self.reserve, reserved.prefix(), |_, records| {
                        let rows = records.iter().map(|(_, key, value)| reserved.read((key, value)));
                        show("reserve", &rows.collect::<Result<Vec<_>>>()?)
                    })?;
                }
            }

            show("rows", &rows.iter().zip(counts).map(|(row, count)| CountedRow { order: &[], row, count }).collect::<Vec<_>>())
        })?;

        Ok(true)
    }
}
