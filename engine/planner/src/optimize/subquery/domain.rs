//! Correlated steps through which no condition can be pulled up: set operations, outer and semi joins, VALUES and UNNEST.
//!
//! Such a step is computed for its domain, the distinct values of the outer columns that it reads. Each of its inputs carries
//! these values as extra columns, by which the result is joined back.

use std::sync::Arc;

use datafusion::common::{Column, Result};
use datafusion::logical_expr::{
    Expr, ExprSchemable, Extension, Join, JoinType, LogicalPlan, LogicalPlanBuilder, Operator, Union, Values, binary_expr, when,
};

use super::decorrelate::{Flat, Outer, columns_of, conditions_of, correlation, join, named_as, replaced, unsupported};
use crate::optimize::set_operation::SetOperation;

/// Rows for all values of a domain.
struct Keyed {
    rows: LogicalPlan,
    /// The value that a row belongs to. Empty if the rows are the same for all.
    keys: Vec<Expr>,
    columns: Vec<Expr>,
}

impl Keyed {
    /// Wraps a plan whose first columns are the keys.
    fn new(rows: LogicalPlan, key_count: usize) -> Self {
        let mut keys = columns_of(rows.schema());
        let columns = keys.split_off(key_count);
        Self { rows, keys, columns }
    }
}

impl Outer<'_> {
    pub(crate) fn for_each_value(&self, plan: &LogicalPlan) -> Result<Flat> {
        let names = correlation(plan, &self.plan)?;
        let outer: Vec<Expr> = names.iter().cloned().map(Expr::Column).collect();
        let (values, columns) = self.distinct_values(&outer, self.guard.is_some())?;
        let domain = Domain(Outer::new(named_as(values, columns, names)?, self.fresh));
        let Keyed { rows, keys, columns } = domain.step(plan)?;
        Ok(Flat { rows: Some(rows), conditions: same(&outer, &keys), columns })
    }
}

/// Stands in for the outer query: its columns have the same names.
struct Domain<'f>(Outer<'f>);

impl Domain<'_> {
    fn keys(&self) -> Vec<Expr> {
        columns_of(self.0.plan.schema())
    }

    fn keyed(&self, rows: LogicalPlan, keys: Vec<Expr>, columns: Vec<Expr>) -> Result<Keyed> {
        let key_count = keys.len();
        Ok(Keyed::new(self.0.fresh.project(rows, [keys, columns].concat())?.0, key_count))
    }

    fn input(&self, plan: &LogicalPlan) -> Result<Keyed> {
        let mut outer = self.0.clone();
        let columns = outer.lateral(plan, JoinType::Inner, Vec::new())?;
        self.keyed(outer.plan, self.keys(), columns)
    }

    fn step(&self, plan: &LogicalPlan) -> Result<Keyed> {
        match plan {
            LogicalPlan::Union(union) => self.union(union.inputs.iter().map(|input| self.input(input))),
            LogicalPlan::Values(values) => self.union(values.values.iter().map(|row| self.row(row, values))),
            LogicalPlan::Join(step) => self.join(step),
            LogicalPlan::Unnest(unnest) => {
                let Keyed { rows, keys, columns } = self.input(&unnest.input)?;
                let mut outer = Outer::new(rows, self.0.fresh);
                let columns = outer.unnest(unnest, columns, false)?;
                Ok(Keyed { rows: outer.plan, keys, columns })
            }
            LogicalPlan::Extension(Extension { node }) if SetOperation::of(plan).is_some() => {
                let inputs = node.inputs().into_iter().map(|input| Ok(self.input(input)?.rows)).collect::<Result<_>>()?;
                let node = node.with_exprs_and_inputs(Vec::new(), inputs)?;
                Ok(Keyed::new(LogicalPlan::Extension(Extension { node }), self.keys().len()))
            }
            _ => Err(unsupported(
                "in a subquery, the input of grouping sets, a time window or a time join cannot refer to the outer query",
                "compute that part for all keys in a view, and join the view",
            )),
        }
    }

    fn row(&self, row: &[Expr], values: &Values) -> Result<Keyed> {
        let exprs =
            row.iter().zip(values.schema.fields()).map(|(expr, field)| expr.clone().cast_to(field.data_type(), &values.schema));
        self.input(&self.0.fresh.project(LogicalPlanBuilder::empty(true).build()?, exprs.collect::<Result<_>>()?)?.0)
    }

    fn union(&self, inputs: impl Iterator<Item = Result<Keyed>>) -> Result<Keyed> {
        let mut names = None::<Vec<Column>>;
        let mut branches = Vec::new();
        for input in inputs {
            let rows = input?.rows;
            let columns = columns_of(rows.schema());
            let names = names.get_or_insert_with(|| rows.schema().columns());
            branches.push(Arc::new(named_as(rows, columns, names.clone())?));
        }

        let rows = match branches.as_slice() {
            [only] => only.as_ref().clone(),
            _ => LogicalPlan::Union(Union::try_new_with_loose_types(branches)?),
        };
        Ok(Keyed::new(rows, self.keys().len()))
    }

    fn join(&self, step: &Join) -> Result<Keyed> {
        use JoinType::{Full, LeftAnti, LeftMark, LeftSemi, Right, RightAnti, RightSemi};

        let kind = step.join_type;
        let leads_right = matches!(kind, Right | RightSemi | RightAnti);

        // A side whose unmatched rows are emitted must be replicated for each domain value.
        let side = |plan: &LogicalPlan, leads: bool| match leads || kind == Full || !correlation(plan, &self.0.plan)?.is_empty() {
            true => self.input(plan),
            false => self.keyed(plan.clone(), Vec::new(), columns_of(plan.schema())),
        };
        let left = side(&step.left, !leads_right)?;
        let right = side(&step.right, leads_right)?;
        let mut keys = if leads_right { right.keys.clone() } else { left.keys.clone() };
        let pair = Flat { rows: None, conditions: Vec::new(), columns: [&left.columns[..], &right.columns].concat() };
        let on = self.0.bind(&conditions_of(step), &step.left.schema().join(step.right.schema())?, &pair)?;
        let conditions = [replaced(on, &self.keys(), &keys)?, same(&left.keys, &right.keys)].concat();

        let columns = match kind {
            LeftMark => {
                let mut outer = Outer::new(left.rows, self.0.fresh);
                let mark = outer.has_rows(Flat { rows: Some(right.rows), conditions, columns: Vec::new() })?;
                return self.keyed(outer.plan, keys, [left.columns, vec![mark]].concat());
            }
            LeftSemi | LeftAnti => left.columns,
            RightSemi | RightAnti => right.columns,
            _ => pair.columns,
        };

        if kind == Full {
            keys = keys
                .into_iter()
                .zip(right.keys)
                .map(|(a, b)| when(a.clone().is_null(), b).otherwise(a))
                .collect::<Result<_>>()?;
        }

        self.keyed(join(left.rows, right.rows, kind, conditions)?, keys, columns)
    }
}

fn same(left: &[Expr], right: &[Expr]) -> Vec<Expr> {
    left.iter().zip(right).map(|(a, b)| binary_expr(a.clone(), Operator::IsNotDistinctFrom, b.clone())).collect()
}
