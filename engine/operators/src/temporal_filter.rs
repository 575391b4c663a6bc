//! A filter that compares a column with the current time: rows enter or leave as time passes.

mod migration;

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Int64Array, TimestampMicrosecondArray, new_null_array};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Int64Type, Schema, SchemaRef};
use datafusion::physical_plan::PhysicalExpr;
use tiderace_storage::Shard;

use super::chain::time_fields;
use super::rank::{batch_of, take_delta, take_i64};
use super::{EpochMark, OpCx, Operator, Output, PORT_MAIN, Port, Progress, SLICE_ROWS};
use crate::batch::{DeltaBatch, Weights};
use crate::chain::present_us;
use crate::error::{Code, Diagnostic, Result};
use crate::ids::NodeId;
use crate::key::{KeyCodec, Keys};
use crate::state::{Due, RowFormat, Rows, Tables, Timers, stateful};

/// `column > present`, `>=`, `<` or `<=`.
#[derive(Clone, Debug)]
pub struct TemporalFilterPlan {
    /// The columns of the rows.
    pub input: SchemaRef,
    /// A timestamp, date or integer. Rows are routed by its hash.
    pub column: usize,
    /// An expression of the column's type over [`time_fields`] that grows with epoch time.
    pub present: Arc<dyn PhysicalExpr>,
    /// Whether rows leave (`>`, `>=`) rather than enter when `present` passes them.
    pub expires: bool,
    /// Whether a value equal to `present` counts as passed (`>`, `<=`).
    pub passes_equal: bool,
}

// Not derived: the derived code doesn't compile for `Arc<dyn Trait>`.
impl PartialEq for TemporalFilterPlan {
    fn eq(&self, other: &Self) -> bool {
        let Self { input, column, present, expires, passes_equal } = self;
        (input, *column, *expires, *passes_equal) == (&other.input, other.column, other.expires, other.passes_equal)
            && present.as_ref() == other.present.as_ref()
    }
}

/// The operator of a temporal filter. State: each row that the current time hasn't passed, as a timer `row → weight`.
pub struct TemporalFilter {
    plan: TemporalFilterPlan,
    codec: KeyCodec,
    format: RowFormat,
    tables: Tables,
    waiting: Timers,
    /// The greatest value that the current time has passed. It never decreases, though a zone's local time can.
    passed: Option<i64>,
    keys: Keys,
    encoded: Rows,
    due: Due,
}

impl TemporalFilter {
    /// The operator of one core.
    pub fn new(plan: &TemporalFilterPlan, node: NodeId) -> Result<Self> {
        let mut tables = Tables::of(node);
        Ok(Self {
            plan: plan.clone(),
            codec: KeyCodec::new(&plan.input, &[plan.column])?,
            format: RowFormat::new(&plan.input)?,
            waiting: tables.timers("rows", 1),
            tables,
            passed: None,
            keys: Keys::default(),
            encoded: Rows::default(),
            due: Due::default(),
        })
    }

    fn advance_to(&mut self, time_us: i64, node: &str) -> Result<i64> {
        let fields = time_fields();
        let kind = fields[0].data_type();
        let now: ArrayRef = Arc::new(TimestampMicrosecondArray::from(vec![present_us(time_us)]).with_data_type(kind.clone()));
        let row = batch_of(&Arc::new(Schema::new(fields.to_vec())), vec![now, new_null_array(kind, 1)], 1)?;
        let value = self.plan.present.evaluate(&row).and_then(|value| value.into_array(1));
        let value = value.ok().filter(|value| value.is_valid(0)).ok_or_else(|| {
            Diagnostic::new(
                Code::RowExpression,
                format!("operator `{node}`: the filter's now() expression is NULL or out of range"),
            )
            .hint("check what the condition adds to now()")
        })?;

        let passed = numbers(&value)?.value(0).saturating_sub(i64::from(!self.plan.passes_equal));
        Ok(*self.passed.insert(passed.max(self.passed.unwrap_or(i64::MIN))))
    }

    /// Stores rows that the current time hasn't passed.
    fn hold(&mut self, kept: &DeltaBatch, shard: &mut Shard) -> Result<()> {
        let values = numbers(kept.rows.column(self.plan.column))?;
        self.codec.encode(&kept.rows, &mut self.keys)?;
        self.format.encode(&kept.rows, &mut self.encoded)?;

        for (at, row) in self.encoded.iter().enumerate() {
            let value = values.value(at);
            let hash = self.keys.hashes[at];
            let before = self.waiting.get(shard, value, hash, row).map_or(Ok(0), |mut weight| take_i64(&mut weight))?;
            match before.saturating_add(kept.weights.get(at)) {
                0 => _ = self.waiting.cancel(shard, value, hash, row),
                weight => self.waiting.set(shard, value, hash, row, &weight.to_le_bytes()),
            }
        }

        Ok(())
    }
}

fn numbers(column: &ArrayRef) -> Result<Int64Array> {
    Ok(cast(column, &DataType::Int64).map_err(Diagnostic::internal)?.as_primitive::<Int64Type>().clone())
}

impl Operator for TemporalFilter {
    stateful!();

    fn save(&self) -> Vec<u64> {
        self.passed.iter().map(|passed| *passed as u64).collect()
    }

    fn restore(&mut self, saved: &[u64]) -> Result<()> {
        self.passed = saved.first().map(|passed| *passed as i64);
        Ok(())
    }

    fn on_delta(&mut self, _port: Port, batch: DeltaBatch, cx: &mut OpCx<'_>, out: &mut Output) -> Result<()> {
        let passed = match self.passed {
            Some(passed) => passed,
            None => self.advance_to(cx.time_us, &cx.rows.node)?,
        };

        let values = numbers(batch.rows.column(self.plan.column))?;
        let known = (0..values.len() as u32).filter(|row| values.is_valid(*row as usize));
        let (behind, ahead): (Vec<u32>, Vec<u32>) = known.partition(|row| values.value(*row as usize) <= passed);
        let kept = take_delta(&batch, &ahead)?;
        self.hold(&kept, cx.shard)?;
        out.emit(PORT_MAIN, if self.plan.expires { kept } else { take_delta(&batch, &behind)? });
        Ok(())
    }

    fn on_mark(&mut self, mark: &EpochMark, cx: &mut OpCx<'_>, out: &mut Output) -> Result<Progress> {
        let passed = self.advance_to(mark.time_us, &cx.rows.node)?;
        let more = self.waiting.take_due(cx.shard, passed, SLICE_ROWS, &mut self.due);

        if !self.due.is_empty() {
            let columns = self.format.decode_columns((0..self.due.len()).map(|at| self.due.keys.key(at)))?;
            let sign = if self.plan.expires { -1 } else { 1 };
            let weights = self.due.values.iter().map(|mut weight| Ok(sign * take_i64(&mut weight)?)).collect::<Result<_>>()?;
            out.emit(
                PORT_MAIN,
                DeltaBatch::new(batch_of(&self.plan.input, columns, self.due.len())?, Weights::from_vec(weights)),
            );
        }

        Ok(if more { Progress::More } else { Progress::Done })
    }
}
