//! INTERSECT and EXCEPT. DataFusion plans them as semi and anti joins, which ignore how often the right side has a row: wrong with ALL.

use std::fmt;
use std::sync::Arc;

use datafusion::common::{DFSchemaRef, DataFusionError, Result};
use datafusion::logical_expr::{
    Distinct, Expr, ExprSchemable, Extension, Join, JoinType, LogicalPlan, UserDefinedLogicalNodeCore,
};

use super::join_condition::Condition;
use super::subquery::decorrelate::{columns_of, named_as};
use crate::expr::project;

/// INTERSECT or EXCEPT of two inputs whose columns have the same types.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Hash)]
pub(crate) struct SetOperation {
    pub inputs: [LogicalPlan; 2],
    pub is_except: bool,
    pub all: bool,
}

/// The set operation that DataFusion has planned as `join`.
pub(crate) fn instead_of(join: &Join) -> Result<LogicalPlan> {
    let (left, all) = match join.left.as_ref() {
        LogicalPlan::Distinct(Distinct::All(input)) => (input, false),
        _ => (&join.left, true),
    };
    let side = |input: &LogicalPlan, keys: Vec<Expr>| {
        project(input.clone(), keys.into_iter().enumerate().map(|(at, key)| key.unalias().alias(format!("__set{at}"))).collect())
    };
    let [left_keys, right_keys] = Condition::of(join)?.keys;
    let inputs = [side(left, left_keys)?, side(&join.right, right_keys)?];
    let node = SetOperation { inputs, is_except: join.join_type == JoinType::LeftAnti, all };
    let plan = LogicalPlan::Extension(Extension { node: Arc::new(node) });

    // Every result row comes from the left side, so it fits the left side's types.
    let columns = columns_of(plan.schema()).into_iter().zip(join.schema.fields());
    let columns = columns.map(|(column, field)| column.cast_to(field.data_type(), plan.schema())).collect::<Result<_>>()?;
    named_as(plan, columns, join.schema.columns())
}

impl SetOperation {
    pub(crate) fn of(plan: &LogicalPlan) -> Option<&Self> {
        let LogicalPlan::Extension(extension) = plan else { return None };
        extension.node.as_any().downcast_ref()
    }
}

impl UserDefinedLogicalNodeCore for SetOperation {
    fn name(&self) -> &str {
        "SetOperation"
    }

    fn inputs(&self) -> Vec<&LogicalPlan> {
        self.inputs.iter().collect()
    }

    fn schema(&self) -> &DFSchemaRef {
        self.inputs[0].schema()
    }

    fn expressions(&self) -> Vec<Expr> {
        Vec::new()
    }

    fn fmt_for_explain(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.is_except { "Except" } else { "Intersect" })
    }

    fn with_exprs_and_inputs(&self, _exprs: Vec<Expr>, inputs: Vec<LogicalPlan>) -> Result<Self> {
        let inputs = inputs.try_into().map_err(|_| DataFusionError::Internal("a set operation has two inputs".into()))?;
        Ok(Self { inputs, is_except: self.is_except, all: self.all })
    }

    fn necessary_children_exprs(&self, _output_columns: &[usize]) -> Option<Vec<Vec<usize>>> {
        Some(vec![(0..self.schema().fields().len()).collect(); 2])
    }
}
