//! A join's current result and stored rows.

use arrow::array::{RecordBatch, UInt32Array};
use tiderace_storage::Shard;

use super::EquiJoin;
use crate::batch::DeltaBatch;
use crate::error::Result;
use crate::ids::{CoreId, Epoch};
use crate::join::delta::Delta;
use crate::join::key_record::KeyRecord;
use crate::join::output::{Parts, UnpairedRows};
use crate::join::plan::{Alone, JoinColumn, JoinKind};
use crate::join::probe::Probe;
use crate::state::scan::{make_room, scan_point};
use crate::state::shown::shown;
use crate::{OpCx, Output, Progress, RowAccounts, RowPolicy, Watermark};

type Emit<'e> = dyn FnMut(DeltaBatch) -> Result<()> + 'e;

impl EquiJoin {
    /// Whether it stores every row that is part of its result.
    pub(super) fn has_result(&self) -> bool {
        let plan = &self.plan;
        let keeps_rows = plan.sides.iter().all(|side| {
            let may_lack_key = plan.null_safe.iter().zip(side.input.fields()).any(|(is_safe, key)| !is_safe && key.is_nullable());
            // Such a row is emitted, and then never needed again.
            let drops_emitted_rows = may_lack_key && side.append_only && side.alone.is_provisional();
            side.ttl_us.is_none() && !drops_emitted_rows
        });
        keeps_rows && plan.window.is_none() && plan.residual.as_ref().is_none_or(|residual| !residual.filter.uses_time())
    }

    pub(super) fn emit_current(&mut self, shard: &mut Shard, emit: &mut Emit<'_>) -> Result<()> {
        match self.plan.kind {
            JoinKind::Intersect { .. } | JoinKind::Except { .. } => return self.emit_set(shard, emit),
            JoinKind::Pairs => self.emit_pairs(shard, emit)?,
            JoinKind::Existence => {}
        }

        let plan = &self.plan;
        for (at, side) in self.sides.iter_mut().enumerate().filter(|(at, _)| plan.sides[*at].alone != Alone::Never) {
            side.scan(at, self.heads, shard, |_, stored| {
                let mut unpaired = UnpairedRows::new(at, plan.sides[at].alone);
                let mut out = Output::default();
                for (row, counts) in (0..).zip(&stored.counts) {
                    unpaired.push(row, row, counts.weight, counts.matches > 0);
                }
                unpaired.emit(plan, &stored.key_columns, &stored.value_columns, &mut out)?;
                out.drain_into(emit)
            })?;
        }

        Ok(())
    }

    fn emit_pairs(&mut self, shard: &mut Shard, emit: &mut Emit<'_>) -> Result<()> {
        let [left, right] = &mut self.sides;
        let plan = &self.plan;
        right.texts.open(shard)?;

        left.scan(0, self.heads, shard, |shard, stored| {
            let weights = stored.weights();
            let mut delta = Delta::default();
            delta.row_keys = stored.keys;
            delta.rows = stored.rows;
            delta.key_columns = stored.key_columns;
            delta.value_columns = stored.value_columns;
            delta.group(&weights, false);

            for group in &mut delta.groups {
                group.read(Some(stored.records.row(group.row as usize)), &mut delta.inline);
            }

            // A pair for which the condition fails was accounted for when it arose, and is no match.
            let rows = &mut RowAccounts { policy: RowPolicy::Skip, ..RowAccounts::default() };
            let core = CoreId(0);
            let epoch = Epoch(0);
            let watermark = Watermark::MIN;

            let mut cx = OpCx { shard, core, epoch, watermark, time_us: 0, may_wait: false, rows };
            let mut probe = Probe::read_only();
            let mut out = Output::default();
            loop {
                let progress = probe.run(plan, &mut delta, right, &mut cx, &mut out)?;
                make_room(cx.shard)?;
                out.drain_into(emit)?;
                if progress == Progress::Done {
                    return Ok(());
                }
            }
        })
    }

    fn emit_set(&self, shard: &mut Shard, emit: &mut Emit<'_>) -> Result<()> {
        scan_point(shard, self.heads, |_, records| {
            let copies = |heads: &[u8]| self.plan.kind.copies(KeyRecord::read(Some(heads)).heads.map(|head| head.weight));
            let counted = records.iter().map(|(_, key, heads)| (key, copies(heads)));
            let (keys, weights): (Vec<&[u8]>, Vec<i64>) = counted.filter(|(_, copies)| *copies > 0).unzip();
            let columns = self.sides[0].codec.decode(keys.into_iter())?;
            let rows = UInt32Array::from_iter_values(0..weights.len() as u32);
            let mut out = Output::default();
            Parts { keys: (&columns, &rows), values: [Some((&[], &rows)), None], marks: &[] }
                .emit(&self.plan, weights, &mut out)?;
            out.drain_into(emit)
        })
    }

    pub(super) fn show_sides(&mut self, shard: &mut Shard, emit: &mut dyn FnMut(&str, RecordBatch) -> Result<()>) -> Result<()> {
        for (at, part) in ["left", "right"].into_iter().enumerate() {
            let names = self.column_names(at);
            self.sides[at].scan(at, self.heads, shard, |_, stored| emit(part, shown(&stored.named(&names)?, &[])?))?;
        }
        Ok(())
    }

    /// The inputs' columns have generated names, so these are their names in the result, if they are part of it.
    fn column_names(&self, side: usize) -> Vec<String> {
        let plan = &self.plan;
        let name = |column: JoinColumn| {
            plan.columns.iter().position(|shown| *shown == column).map(|at| plan.output.field(at).name().clone())
        };
        let key = |at: usize| name(JoinColumn::Key(side, at)).or_else(|| name(JoinColumn::Key(1 - side, at)));
        let keys = (0..plan.null_safe.len()).map(|at| key(at).unwrap_or_else(|| format!("key{}", at + 1)));
        let value = |at: usize| name(JoinColumn::Value(side, at)).unwrap_or_else(|| format!("value{}", at + 1));
        keys.chain((0..plan.sides[side].values).map(value)).collect()
    }
}
