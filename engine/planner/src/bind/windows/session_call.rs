//! `SESSION` in a logical plan. Unlike other windows, a row's bounds depend on the other rows, so few filters may be pushed below
//! it.

use std::cmp::Ordering;
use std::collections::HashSet;
use std::fmt;
use std::sync::Arc;

use datafusion::common::{Column, DFSchema, DFSchemaRef, DataFusionError, Result};
use datafusion::logical_expr::planner::RelationPlannerContext;
use datafusion::logical_expr::{Aggregate, Expr, ExprSchemable, Extension, LogicalPlan, UserDefinedLogicalNodeCore};

use crate::diagnostics::external;
use crate::error::{Code, Diagnostic};
use crate::expr::plans::peel;
use crate::expr::references;
use crate::operators::window::window_fields;
use crate::parse::types::{TIME_DIGITS_MAX, time_digits, with_time_digits};
use crate::parse::window::{KEYS_OF_GROUP_BY, WINDOW_COLUMNS, WindowCall};

/// The input's columns, then `window_start`, `window_end`, `window_time`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct SessionTvf {
    pub input: LogicalPlan,
    /// A column of `input`.
    pub time: Expr,
    /// The columns of `PARTITION BY`. `None` for `GROUP BY SESSION(…)`, which partitions by the other group keys, and only sees
    /// rows that pass WHERE.
    pub keys: Option<Vec<Expr>>,
    pub gap_us: i64,
    pub schema: DFSchemaRef,
}

/// The plan as a session node, if it is one.
pub(crate) fn as_session(plan: &LogicalPlan) -> Option<&SessionTvf> {
    let LogicalPlan::Extension(extension) = plan else { return None };
    extension.node.as_any().downcast_ref()
}

impl SessionTvf {
    pub(crate) fn plan(
        input: LogicalPlan,
        time: Column,
        gap_us: i64,
        call: &WindowCall,
        context: &mut dyn RelationPlannerContext,
    ) -> Result<LogicalPlan> {
        let column = |key: &sqlparser::ast::Expr| match context.sql_to_expr(key.clone(), input.schema())? {
            column @ Expr::Column(_) => Ok(column),
            _ => {
                let refusal =
                    Diagnostic::new(Code::InvalidWindow, format!("SESSION can only be partitioned by columns, not by `{key}`"));
                Err(external(refusal.at(call.span).hint("compute it in a view or subquery")))
            }
        };

        let keys = match call.partition_keys.as_slice() {
            [sqlparser::ast::Expr::Identifier(only)] if only.value == KEYS_OF_GROUP_BY => None,
            keys => Some(keys.iter().map(column).collect::<Result<_>>()?),
        };
        Ok(LogicalPlan::Extension(Extension { node: Arc::new(Self::new(input, Expr::Column(time), keys, gap_us)?) }))
    }

    fn new(input: LogicalPlan, time: Expr, keys: Option<Vec<Expr>>, gap_us: i64) -> Result<Self> {
        let (_, field) = time.to_field(input.schema().as_ref())?;
        let digits = time_digits(&field).filter(|_| gap_us % 1000 == 0).map_or(TIME_DIGITS_MAX, |digits| digits.max(3));
        let mut fields: Vec<_> = input.schema().iter().map(|(qualifier, field)| (qualifier.cloned(), field.clone())).collect();
        fields.extend(window_fields(field.data_type()).map(|bound| (None, Arc::new(with_time_digits(bound, digits)))));
        Ok(Self { input, time, keys, gap_us, schema: Arc::new(DFSchema::new_with_metadata(fields, Default::default())?) })
    }
}

impl PartialOrd for SessionTvf {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        (self == other).then_some(Ordering::Equal)
    }
}

impl UserDefinedLogicalNodeCore for SessionTvf {
    fn name(&self) -> &str {
        "Session"
    }

    fn inputs(&self) -> Vec<&LogicalPlan> {
        vec![&self.input]
    }

    fn schema(&self) -> &DFSchemaRef {
        &self.schema
    }

    fn expressions(&self) -> Vec<Expr> {
        std::iter::once(&self.time).chain(self.keys.iter().flatten()).cloned().collect()
    }

    fn prevent_predicate_push_down_columns(&self) -> HashSet<String> {
        let Some(keys) = &self.keys else { return WINDOW_COLUMNS.map(str::to_owned).into() };
        let others = self.schema.columns().into_iter().filter(|column| !keys.iter().any(|key| key.try_as_col() == Some(column)));
        others.map(|column| column.name).collect()
    }

    fn fmt_for_explain(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Session: {} µs {}", self.gap_us, self.time)
    }

    fn with_exprs_and_inputs(&self, exprs: Vec<Expr>, inputs: Vec<LogicalPlan>) -> Result<Self> {
        let mut exprs = exprs.into_iter();
        let (Some(time), Some(input)) = (exprs.next(), inputs.into_iter().next()) else {
            return Err(DataFusionError::Internal("a session has one time and one input".into()));
        };
        Self::new(input, time, self.keys.is_some().then(|| exprs.collect()), self.gap_us)
    }

    fn necessary_children_exprs(&self, output_columns: &[usize]) -> Option<Vec<Vec<usize>>> {
        let mut needed = references(self.expressions().iter(), self.input.schema()).ok()?;
        needed.extend(output_columns.iter().filter(|at| **at < self.input.schema().fields().len()));
        Some(vec![needed.into_iter().collect()])
    }
}

/// Whether an aggregation reads sessions. A condition on their bounds must stay above it.
pub(crate) fn is_below(aggregate: &Aggregate) -> bool {
    as_session(peel(&aggregate.input, true).1).is_some()
}
