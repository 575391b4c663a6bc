//! Estimates the memory that an operator needs for a batch of its input, where DataFusion allocates it without a reservation.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, RecordBatch};
use arrow::compute::partition;
use datafusion::common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::{WindowFrame, WindowFrameBound, WindowFrameUnits};
use datafusion::physical_expr::expressions::{Column, InListExpr, Literal};
use datafusion::physical_expr::window::{PlainAggregateWindowExpr, SlidingAggregateWindowExpr};
use datafusion::physical_plan::scalar_subquery::ScalarSubqueryExec;
use datafusion::physical_plan::unnest::UnnestExec;
use datafusion::physical_plan::windows::{BoundedWindowAggExec, WindowAggExec};
use datafusion::physical_plan::{ExecutionPlan, PhysicalExpr, WindowExpr};
use tiderace_base::batch::values_bytes;

use crate::store::scan::BATCH_ROWS;

/// Charged for each result of a window function, which DataFusion first builds as a scalar.
const SCALAR_BYTES: usize = 64;

/// What a batch, and each of its columns, takes beside its values. DataFusion keeps a join's batches without charging for that.
const BATCH_BYTES: usize = 256;

/// How an operator uses one of its inputs.
#[derive(Clone, Debug)]
pub(super) enum Demand {
    /// Its expressions may copy these columns, and repeat constants for each row.
    Copies { columns: Vec<usize>, constant_bytes: usize },
    /// One row may fill a whole batch. A join keeps the batches of its first input.
    Repeats { keeps_batches: bool },
    /// The other columns are repeated for each element of these.
    Unnests(Vec<usize>),
    /// It keeps all rows and their results.
    Windows(Vec<Window>),
}

impl Demand {
    pub fn of(operator: &dyn ExecutionPlan, input: usize) -> Result<Self> {
        let bounded = || operator.downcast_ref().map(BoundedWindowAggExec::window_expr);
        if let Some(calls) = operator.downcast_ref().map(WindowAggExec::window_expr).or_else(bounded) {
            return Ok(Self::Windows(calls.iter().map(Window::new).collect()));
        }
        if let Some(unnest) = operator.downcast_ref::<UnnestExec>() {
            return Ok(Self::Unnests(unnest.list_column_indices().iter().map(|list| list.index_in_input_schema).collect()));
        }
        if operator.name().contains("Join") || operator.is::<ScalarSubqueryExec>() && input > 0 {
            return Ok(Self::Repeats { keeps_batches: input == 0 });
        }

        let mut columns = Vec::new();
        let mut constant_bytes = 0;
        let mut visit = |part: &Arc<dyn PhysicalExpr>| {
            columns.extend(part.downcast_ref().map(Column::index));
            if let Some(constant) = part.downcast_ref::<Literal>() {
                constant_bytes += column_bytes(&constant.value().to_array()?);
            }
            // A list is searched, not repeated.
            Ok(if part.is::<InListExpr>() { TreeNodeRecursion::Jump } else { TreeNodeRecursion::Continue })
        };
        operator.apply_expressions(&mut |expr| expr.apply(&mut visit))?;
        Ok(Self::Copies { columns, constant_bytes })
    }

    /// Whether the memory stays in use after the batch.
    pub fn accumulates(&self) -> bool {
        matches!(self, Self::Windows(_))
    }

    /// What stays in use for `batch` itself.
    pub fn kept_bytes(&self, batch: &RecordBatch) -> usize {
        if matches!(self, Self::Repeats { keeps_batches: true }) { BATCH_BYTES * (1 + batch.num_columns()) } else { 0 }
    }

    pub fn bytes(&mut self, batch: &RecordBatch) -> Result<usize> {
        let sizes: Vec<usize> = batch.columns().iter().map(column_bytes).collect();
        let added = match self {
            Self::Copies { columns, constant_bytes } => {
                columns.iter().filter_map(|column| sizes.get(*column)).sum::<usize>() + *constant_bytes * batch.num_rows()
            }
            Self::Repeats { .. } => batch.columns().iter().map(repeated_bytes).sum::<usize>() * BATCH_ROWS,
            Self::Unnests(lists) => {
                let others = batch.columns().iter().enumerate().filter(|(at, _)| !lists.contains(at));
                let longest = lists.iter().map(|list| most_elements(batch.column(*list))).max().unwrap_or(0);
                // A step unnests one long list, or a batch of short ones.
                let rows = (longest * batch.num_rows()).min(longest.max(BATCH_ROWS));
                others.map(|(_, column)| repeated_bytes(column)).sum::<usize>() * rows
            }
            Self::Windows(calls) => calls.iter_mut().map(|call| call.result_bytes(batch)).sum::<Result<_>>()?,
        };
        Ok(sizes.iter().sum::<usize>() + added)
    }
}

/// Text that several rows share counts for each of them.
fn column_bytes(column: &ArrayRef) -> usize {
    values_bytes(column, 0, column.len())
}

fn widest_value(column: &ArrayRef) -> usize {
    let measured = || (0..column.len()).map(|row| values_bytes(column, row, 1)).max();
    column.data_type().primitive_width().or_else(measured).unwrap_or(0)
}

/// The most that one more copy of a value takes. Copies of a string view share its text.
fn repeated_bytes(column: &ArrayRef) -> usize {
    if column.as_string_view_opt().is_some() { size_of::<u128>() } else { widest_value(column) }
}

fn most_elements(column: &ArrayRef) -> usize {
    match column.as_list_opt::<i32>() {
        Some(lists) if lists.values().as_list_opt::<i32>().is_none() => lists.offsets().lengths().max().unwrap_or(0),
        _ => widest_value(column),
    }
}

/// A call of a window function, and the partition that it has reached.
#[derive(Clone, Debug)]
pub(super) struct Window {
    call: Arc<dyn WindowExpr>,
    /// How many values one result can hold.
    values_max: usize,
    partition_rows: usize,
    partition_width: usize,
}

impl Window {
    fn new(call: &Arc<dyn WindowExpr>) -> Self {
        let sliding = || call.as_any().downcast_ref().map(SlidingAggregateWindowExpr::get_aggregate_expr);
        let aggregate = call.as_any().downcast_ref().map(PlainAggregateWindowExpr::get_aggregate_expr).or_else(sliding);
        let collects = aggregate.is_some_and(|aggregate| {
            let field = aggregate.field();
            let name = aggregate.fun().name();
            (field.data_type().is_nested() || field.data_type().is_string()) && !matches!(name, "min" | "max")
        });

        let values_max = if collects { frame_rows(call.get_window_frame()).unwrap_or(usize::MAX) } else { 1 };
        Self { call: call.clone(), values_max, partition_rows: 0, partition_width: 0 }
    }

    fn partition_bytes(&self) -> usize {
        self.partition_rows * (SCALAR_BYTES + self.partition_width * self.partition_rows.min(self.values_max))
    }

    /// How much the results grow by this batch, whose first row is taken to continue the last partition.
    fn result_bytes(&mut self, batch: &RecordBatch) -> Result<usize> {
        let rows = batch.num_rows();
        let width = self.call.evaluate_args(batch)?.iter().map(widest_value).sum();
        let keys =
            self.call.partition_by().iter().map(|key| key.evaluate(batch)?.into_array(rows)).collect::<Result<Vec<_>>>()?;

        let lengths =
            partition(&keys).map_or_else(|_| vec![rows], |all| all.ranges().iter().map(ExactSizeIterator::len).collect());
        let mut added = 0;
        for (index, length) in lengths.into_iter().enumerate() {
            if index > 0 {
                self.partition_rows = 0;
                self.partition_width = 0;
            }
            let before = self.partition_bytes();
            self.partition_rows += length;
            self.partition_width = self.partition_width.max(width);
            added += self.partition_bytes() - before;
        }

        Ok(added)
    }
}

fn frame_rows(frame: &WindowFrame) -> Option<usize> {
    use WindowFrameBound::{CurrentRow, Following, Preceding};
    let distance = |bound: &WindowFrameBound| match bound {
        CurrentRow => Some(0),
        Preceding(ScalarValue::UInt64(rows)) | Following(ScalarValue::UInt64(rows)) => u32::try_from((*rows)?).ok(),
        _ => None,
    };
    let rows = distance(&frame.start_bound)? as usize + distance(&frame.end_bound)? as usize + 1;
    (frame.units == WindowFrameUnits::Rows).then_some(rows)
}
