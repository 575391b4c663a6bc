//! INTERSECT and EXCEPT. DataFusion plans them as semi and anti joins, which ignore how often the right side has a row: wrong with ALL.

use std::fmt;
use std::sync::Arc;

use datafusion::common::{DFSchemaRef, DataFusionError, Result};
use datafusion::logical_expr::{
    Distinct, Expr, ExprSchemable, Extension, Join, JoinType, LogicalPlan, UserDefinedLogicalNodeCore,
};

use super::condition::Condition;
use super::decorrelate::{columns_of, named_as, project};
use super::input::JoinInput;
use crate::operators::join::{Alone, JoinColumn, JoinKind, JoinPlan};
use crate::plan::build::Builder;
use crate::plan::emission::Emission;
use crate::plan::explain::NodeInfo;
use crate::plan::stream::{StateBound, Stream};

/// INTERSECT or EXCEPT of two inputs whose columns have the same types.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Hash)]
pub(in crate::plan) struct SetOperation {
    inputs: [LogicalPlan; 2],
    is_except: bool,
    all: bool,
}

/// The set operation that DataFusion has planned as `join`.
pub(super) fn instead_of(join: &Join) -> Result<LogicalPlan> {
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
    pub(in crate::plan) fn of(plan: &LogicalPlan) -> Option<&Self> {
        let LogicalPlan::Extension(extension) = plan else { return None };
        extension.node.as_any().downcast_ref()
    }

    pub(in crate::plan) fn plan(&self, builder: &mut Builder<'_>, emission: &Emission) -> crate::error::Result<Stream> {
        let width = self.schema().fields().len();
        let keys = self.inputs.each_ref().map(|input| columns_of(input.schema()));
        let condition = Condition { keys, null_safe: vec![true; width], residual: None };
        let mut place = |side: usize| {
            let stream = builder.build(&self.inputs[side], &Emission::default())?;
            JoinInput::place(builder, stream, side, &condition, false, false)
        };
        let inputs = [place(0)?, place(1)?];
        let all = self.all;
        let (name, kind) =
            if self.is_except { ("Except", JoinKind::Except { all }) } else { ("Intersect", JoinKind::Intersect { all }) };
        let plan = JoinPlan {
            kind,
            sides: inputs.each_ref().map(|input| input.side(Alone::Never, None)),
            null_safe: condition.null_safe,
            residual: None,
            columns: (0..width).map(|at| JoinColumn::Key(0, at)).collect(),
            output: inputs[0].placed.base.inner().clone(),
            window: None,
            retracts_expired: true,
            cross_rows_max: u64::MAX,
            consistency: builder.consistency,
        };
        let info = NodeInfo::new(name)
            .detail(if all { "all" } else { "distinct" })
            .shown(&inputs[0].placed.shown)
            .state("how often each side has a row", StateBound::Keys("one entry for each different row".into()));
        let unique_keys = if all { Vec::new() } else { vec![(0..width).collect()] };
        Ok(Stream { unique_keys, ..super::add(builder, plan, &inputs, info, self.schema(), emission)? })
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
