//! The state is just the rows, so the result can be computed at any time, and the calls can change freely.

use arrow::array::RecordBatch;
use tiderace_storage::Shard;

use super::ChangingOver;
use crate::aggregate::migrate::counted::CountedTable;
use crate::aggregate::migrate::require_same_overflows;
use crate::aggregate::migrate::tagged::STARTS_AFTER;
use crate::batch::DeltaBatch;
use crate::error::Result;
use crate::ids::{CoreId, Epoch};
use crate::over::frame::FrameUnits;
use crate::over::{OverCall, OverFunction};
use crate::state::edit::{Verdict, accepted, downcast_mut, require};
use crate::state::reshape::Reshape;
use crate::state::shown::shown;
use crate::state::{Fit, InputEdit, Redistribution, StatePart, StoredState, copy_table};
use crate::{OpCx, Operator, Output, RowAccounts, RowPolicy, Watermark};

/// Whether a call gives all peers the same result, whatever their order.
fn ignores_ties(call: &OverCall) -> bool {
    call.frame.units != FrameUnits::Rows
        && match &call.function {
            OverFunction::Ntile(_) | OverFunction::Value { .. } => false,
            OverFunction::Aggregate(call) => call.order_by.is_empty(),
            _ => true,
        }
}

impl ChangingOver {
    fn stored(&self) -> CountedTable<'_> {
        CountedTable { table: self.rows, input: &self.plan.by.input, keys: &self.plan.by.keys }
    }

    /// How many of its rows have a result.
    fn count_results(&mut self, shard: &mut Shard) -> Result<usize> {
        let mut count = 0;
        StoredState::snapshot(self, shard, &mut |batch| {
            count += batch.num_rows();
            Ok(())
        })?;
        Ok(count)
    }

    pub(super) fn conversion(&self, old: &Self, edit: &InputEdit) -> Verdict<(Reshape, Fit)> {
        let map = edit.inputs.first().ok_or("its input is unknown")?;
        let before = &old.plan;
        let now = &self.plan;
        let timing = |of: &Self| of.window.map(|window| (window.delay_us, window.is_processing));
        require(timing(old) == timing(self), "it has another window")?;
        now.require_partitions(before, map)?;
        let reshape = map.reshape_all(map.is_append_only)?;

        // Peers are ordered by their bytes, and the emitted results depend on that order.
        let equal: Vec<usize> = before.by.keys.iter().copied().chain(before.by.order.iter().map(|(column, _)| *column)).collect();
        require(
            self.window.is_some() || reshape.keeps_order(&equal) || now.calls.iter().all(ignores_ties),
            "rows that tie in its order would change places",
        )?;

        let fit = reshape.fit().and(now.fit_of_calls(before));
        Ok((reshape, fit))
    }
}

impl StoredState for ChangingOver {
    fn redistribute(&mut self, from: StatePart<'_>, to: &mut Redistribution<'_>) -> Result<()> {
        STARTS_AFTER.redistribute(from, to, |from, to| self.evaluator.redistribute(&self.tables, from.shard, to))
    }

    fn fit(&self, old: &dyn Operator, edit: &InputEdit) -> Fit {
        Fit::of(old, |old: &Self| Ok(self.conversion(old, edit)?.1))
    }

    fn convert(&mut self, old: &mut dyn Operator, edit: &InputEdit, from: StatePart<'_>, to: StatePart<'_>) -> Result<()> {
        let old = downcast_mut::<Self>(old)?;
        let (reshape, _) = accepted(self.conversion(old, edit))?;
        copy_table(from.shard, old.closing.table(), to.shard, self.closing.table())?;
        old.stored().convert(&reshape, None, from.shard, to.shard, self.rows)?;

        if self.window.is_none() {
            self.evaluator.open(to.shard);
            require_same_overflows(old.count_results(from.shard)? == self.count_results(to.shard)?)?;
        }
        *to.saved = STARTS_AFTER.join(self.evaluator.save(), old.late_start.after_us);
        Ok(())
    }

    /// Over windows it forgets what it has emitted.
    fn has_snapshot(&self) -> bool {
        self.window.is_none()
    }

    fn snapshot(&mut self, shard: &mut Shard, emit: &mut dyn FnMut(DeltaBatch) -> Result<()>) -> Result<()> {
        let mut flush = |this: &mut Self, shard: &mut Shard| {
            // Rows that overflow were never emitted.
            let rows = &mut RowAccounts { policy: RowPolicy::Skip, ..RowAccounts::default() };
            let mut out = Output::default();
            let mut cx =
                OpCx { shard, core: CoreId(0), epoch: Epoch(0), watermark: Watermark::MIN, time_us: 0, may_wait: false, rows };
            this.emit(&mut cx, &mut out)?;
            out.batches.into_iter().try_for_each(|(_, batch)| emit(batch))
        };

        let by = self.plan.by.clone();
        let mut partition = None::<Vec<u8>>;
        CountedTable { table: self.rows, input: &by.input, keys: &by.keys }.scan(shard, |shard, keys, rows| {
            for (at, kept) in rows.iter().enumerate() {
                if partition.as_deref() != Some(keys.key(at)) {
                    if self.stretches.fill_a_slice() {
                        flush(self, shard)?;
                    }
                    self.stretches.begin(keys.hashes[at]);
                    keys.key(at).clone_into(partition.get_or_insert_default());
                }
                self.stretches.push(kept.order, kept.row, [0, kept.count])?;
            }

            Ok(())
        })?;

        flush(self, shard)
    }

    fn stored_rows(&mut self, shard: &mut Shard, emit: &mut dyn FnMut(&str, RecordBatch) -> Result<()>) -> Result<bool> {
        self.stored().decode(shard, &self.format, |rows| emit("rows", shown(&rows, &self.plan.by.keys)?)).map(|()| true)
    }
}
