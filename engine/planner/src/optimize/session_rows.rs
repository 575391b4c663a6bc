//! SESSION in a batch query: window functions give each row the bounds of its session, which are those of a job.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, TimestampMicrosecondArray};
use arrow::datatypes::{Field, FieldRef, TimestampMicrosecondType};
use datafusion::common::tree_node::Transformed;
use datafusion::common::utils::take_function_args;
use datafusion::common::{DataFusionError, Result};
use datafusion::logical_expr::expr::WindowFunction;
use datafusion::logical_expr::function::{PartitionEvaluatorArgs, WindowUDFFieldArgs};
use datafusion::logical_expr::{
    Aggregate, Expr, LogicalPlan, PartitionEvaluator, Signature, Volatility, Window, WindowUDF, WindowUDFImpl,
};

use super::subquery::decorrelate::named_as;
use super::window_rows::{Bound, as_field, refused};
use crate::bind::windows::session_call::{SessionTvf, as_session};
use crate::diagnostics::external;
use crate::error::{Code, Diagnostic};
use crate::expr::plans::{follow, peel, reads};
use crate::expr::{column_at, columns, free_name, plain_column};
use crate::operators::window::Refusal;
use crate::parse::window::WINDOW_COLUMNS;
use crate::tree::PlanWalk;

/// Replaces each session node with plain steps.
pub(crate) fn expand(plan: LogicalPlan) -> Result<LogicalPlan> {
    let done = plan.transform_down_nested(|node| {
        if let LogicalPlan::Aggregate(aggregate) = &node
            && let (steps, below) = peel(&aggregate.input, true)
            && let Some(session) = as_session(below).filter(|session| session.keys.is_none())
        {
            let mut grouped = aggregate.clone();
            grouped.input = Arc::new(by_group_keys(aggregate, &steps, session)?);
            return Ok(Transformed::yes(LogicalPlan::Aggregate(grouped)));
        }

        let Some(session) = as_session(&node) else { return Ok(Transformed::no(node)) };
        let keys = session.keys.clone().ok_or_else(unsupported)?;
        let width = session.input.schema().fields().len();
        with_bounds(with_times(session)?, keys, &[0, 1, 2].map(|bound| vec![width + bound]), session).map(Transformed::yes)
    })?;
    Ok(done.data)
}

/// The columns of the session node, with the row's time in place of each bound.
fn with_times(session: &SessionTvf) -> Result<LogicalPlan> {
    let exprs = [columns(session.input.schema()), vec![session.time.clone(); Bound::ALL.len()]].concat();
    named_as(session.input.clone(), exprs, session.schema.columns())
}

/// The input of `GROUP BY SESSION(…)`: the rows that pass `steps` form sessions by the other keys.
fn by_group_keys(aggregate: &Aggregate, steps: &[&LogicalPlan], session: &SessionTvf) -> Result<LogicalPlan> {
    let schema = aggregate.input.schema();
    let width = session.input.schema().fields().len();
    let followed = [0, 1, 2].map(|bound| follow(width + bound, steps));
    let is_computed_with = followed.iter().any(|(_, is_used)| *is_used);

    let places = followed.map(|(copies, _)| copies);
    let reads_bound = |expr: &Expr| places.iter().any(|copies| reads(expr, schema, copies));
    let keys = aggregate.group_expr.iter().filter(|key| plain_column(key).is_none() || !reads_bound(key));
    let keys: Vec<Expr> = keys.map(|key| key.clone().unalias_nested().data).collect();
    if is_computed_with || keys.iter().any(|key| reads_bound(key) || matches!(key, Expr::GroupingSet(_))) {
        return Err(unsupported());
    }

    let rows = steps.iter().try_fold(with_times(session)?, |plan, step| step.with_new_exprs(step.expressions(), vec![plan]))?;
    with_bounds(rows, keys, &places, session)
}

/// Replaces the times in the columns `places` of `rows` with the start, the end and the time of the row's session.
fn with_bounds(rows: LogicalPlan, keys: Vec<Expr>, places: &[Vec<usize>; 3], session: &SessionTvf) -> Result<LogicalPlan> {
    let schema = rows.schema().clone();
    let Some(time) = places.iter().flatten().next().map(|at| column_at(&schema, *at)) else { return Ok(rows) };

    let call = |bound: Bound| {
        let function = SessionBound { bound, gap_us: session.gap_us, signature: Signature::any(1, Volatility::Immutable) };
        let mut call = WindowFunction::new(Arc::new(WindowUDF::from(function)), vec![time.clone()]);
        call.params.partition_by.clone_from(&keys);
        call.params.order_by = vec![time.clone().sort(true, true)];
        Expr::from(call).alias(free_name(&schema, &format!("__{}", WINDOW_COLUMNS[bound as usize])))
    };

    let rows = LogicalPlan::Window(Window::try_new(Bound::ALL.map(call).into(), Arc::new(rows))?);
    let mut exprs = columns(&schema);
    let width = schema.fields().len();
    for (bound, copies) in places.iter().enumerate() {
        let field = session.schema.field(session.input.schema().fields().len() + bound);
        for at in copies {
            exprs[*at] = as_field(column_at(rows.schema(), width + bound), field);
        }
    }

    named_as(rows, exprs, schema.columns())
}

fn unsupported() -> DataFusionError {
    let error =
        Diagnostic::new(Code::UnsupportedSession, "GROUP BY SESSION does not support grouping sets, or a subquery in WHERE");
    external(error.hint("use FROM SESSION(TABLE t PARTITION BY key, DESCRIPTOR(time), gap)"))
}

/// One bound of each row's session, over the sorted times of a key.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct SessionBound {
    bound: Bound,
    gap_us: i64,
    signature: Signature,
}

impl WindowUDFImpl for SessionBound {
    fn name(&self) -> &str {
        WINDOW_COLUMNS[self.bound as usize]
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn field(&self, args: WindowUDFFieldArgs<'_>) -> Result<FieldRef> {
        let [time] = take_function_args(self.name(), args.input_fields())?;
        Ok(Arc::new(Field::new(args.name(), time.data_type().clone(), false)))
    }

    fn partition_evaluator(&self, _args: PartitionEvaluatorArgs<'_>) -> Result<Box<dyn PartitionEvaluator>> {
        Ok(Box::new(self.clone()))
    }
}

impl PartitionEvaluator for SessionBound {
    fn evaluate_all(&mut self, values: &[ArrayRef], rows: usize) -> Result<ArrayRef> {
        let times = values.first().and_then(|times| times.as_primitive_opt::<TimestampMicrosecondType>());
        let times = times.ok_or_else(|| DataFusionError::Internal("the time of a session is not in microseconds".into()))?;
        if times.null_count() > 0 {
            return Err(refused(Refusal::NullTime));
        }

        let mut bounds = Vec::with_capacity(rows);
        for session in times.values().chunk_by(|a, b| *b <= a.saturating_add(self.gap_us)) {
            let end_us = session[session.len() - 1].checked_add(self.gap_us).ok_or_else(|| refused(Refusal::OutOfRange))?;
            bounds.extend(std::iter::repeat_n(self.bound.of(session[0], end_us), session.len()));
        }

        Ok(Arc::new(TimestampMicrosecondArray::from(bounds).with_data_type(times.data_type().clone())))
    }
}
