//! Pulls a subquery's correlated references up to its root, so that the rest can be joined.
//!
//! An aggregation below such a condition gets more keys: the inner sides of equalities, or else the distinct values of the outer
//! columns (Neumann and Kemper, "Unnesting Arbitrary Queries", BTW 2015). Every column of a subquery gets a unique name.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNodeRecursion};
use datafusion::common::{Column, DFSchema, DataFusionError, NullEquality, Result, ScalarValue};
use datafusion::logical_expr::expr::WindowFunction;
use datafusion::logical_expr::utils::{conjunction, split_conjunction_owned};
use datafusion::logical_expr::{
    Aggregate, Distinct, Expr, ExprSchemable, FetchType, Join, JoinConstraint, JoinType, Limit, LogicalPlan, LogicalPlanBuilder,
    Operator, SkipType, Window, binary_expr, lit, when,
};

use super::lateral::is_lateral;
use crate::bind::windows::window_functions::window_function;
use crate::diagnostics::external;
use crate::error::{Code, Diagnostic};
use crate::expr::fallible::is_partial;
use crate::expr::plans::peel;
use crate::expr::project;
use crate::operators::aggregate::AggregateFunction;
use crate::optimize::distinct_on::distinct_on_as_rank;
use crate::optimize::join_condition::equality;
use crate::settings::logical_rules::LogicalRules;
use crate::settings::version::PlanRule;
use crate::tree::{PlanWalk, Walk};

/// Generates table and column names that are unique within a query.
pub(crate) struct Fresh {
    next: Cell<usize>,
    pub(super) rules: LogicalRules,
    pub(super) is_batch: bool,
}

impl Fresh {
    pub(crate) fn new(rules: LogicalRules) -> Self {
        Self { next: Cell::default(), rules, is_batch: false }
    }

    pub(crate) fn for_batch() -> Self {
        Self { is_batch: true, ..Self::new(LogicalRules::default()) }
    }

    /// Whether to keep an expression that can fail from the rows that no outer row asks for.
    pub(crate) fn guards(&self) -> bool {
        self.rules.uses(PlanRule::GuardedExpressions)
    }

    pub(crate) fn name(&self) -> String {
        format!("__sub{}", self.next.replace(self.next.get() + 1))
    }

    /// `exprs` over `input` as new columns.
    pub(crate) fn project(&self, input: LogicalPlan, exprs: Vec<Expr>) -> Result<(LogicalPlan, Vec<Expr>)> {
        let plan = project(input, self.named(exprs))?;
        let columns = columns_of(plan.schema());
        Ok((plan, columns))
    }

    /// `input` with one more column.
    pub(crate) fn extend(&self, input: LogicalPlan, expr: Expr) -> Result<(LogicalPlan, Expr)> {
        let name = self.name();
        let mut columns = columns_of(input.schema());
        columns.push(expr.alias(&name));
        Ok((project(input, columns)?, Expr::Column(Column::new_unqualified(name))))
    }

    fn named(&self, exprs: Vec<Expr>) -> Vec<Expr> {
        exprs.into_iter().map(|expr| expr.unalias_nested().data.alias(self.name())).collect()
    }

    /// An aggregation and its columns: the keys, then the calls.
    pub(crate) fn aggregate(&self, input: LogicalPlan, keys: Vec<Expr>, calls: Vec<Expr>) -> Result<(LogicalPlan, Vec<Expr>)> {
        let mut input = input;
        let mut columns = Vec::new();
        for key in keys {
            let (extended, column) = self.extend(input, key)?;
            input = extended;
            columns.push(column);
        }

        let plan = LogicalPlan::Aggregate(Aggregate::try_new(Arc::new(input), columns, self.named(calls))?);
        let columns = columns_of(plan.schema());
        Ok((plan, columns))
    }
}

/// A subquery as `SELECT columns FROM rows WHERE conditions`. Only columns and conditions read the outer query.
#[derive(Clone)]
pub(crate) struct Flat {
    /// `None`: one row without columns.
    pub rows: Option<LogicalPlan>,
    pub conditions: Vec<Expr>,
    pub columns: Vec<Expr>,
}

/// A correlated equality: inner expression, operator, outer expression.
type Link = (Expr, Operator, Expr);

fn as_conditions(links: Vec<Link>) -> Vec<Expr> {
    links.into_iter().map(|(inner, op, outer)| binary_expr(inner, op, outer)).collect()
}

/// The query that subqueries are joined to.
#[derive(Clone)]
pub(crate) struct Outer<'f> {
    /// Its rows, with the columns that subqueries have added.
    pub plan: LogicalPlan,
    pub fresh: &'f Fresh,
    /// The condition on its rows under which the current subquery's value is needed, as inside a CASE.
    pub guard: Option<Expr>,
    /// The same rows as `plan`, or more, without the columns of the latest subqueries.
    pub base: LogicalPlan,
}

impl<'f> Outer<'f> {
    pub(crate) fn new(plan: LogicalPlan, fresh: &'f Fresh) -> Self {
        Self { base: plan.clone(), plan, fresh, guard: None }
    }

    pub(crate) fn join(&mut self, rows: LogicalPlan, kind: JoinType, conditions: Vec<Expr>) -> Result<()> {
        self.plan = join(std::mem::take(&mut self.plan), rows, kind, conditions)?;
        Ok(())
    }

    pub(crate) fn flatten(&mut self, plan: &LogicalPlan) -> Result<Flat> {
        if correlation(plan, &self.plan)?.is_empty() && !is_single_row(plan) && !is_lateral(plan) {
            return self.independent(plan);
        }

        match plan {
            LogicalPlan::Subquery(subquery) => self.flatten(&subquery.subquery),
            LogicalPlan::SubqueryAlias(alias) => self.flatten(&alias.input),
            LogicalPlan::EmptyRelation(_) => Ok(Flat { rows: None, conditions: Vec::new(), columns: Vec::new() }),
            LogicalPlan::Projection(projection) => {
                let flat = self.flatten(&projection.input)?;
                Ok(Flat { columns: self.bind(&projection.expr, projection.input.schema(), &flat)?, ..flat })
            }
            LogicalPlan::Filter(filter) => {
                let flat = self.flatten_input(&filter.input)?;
                self.filter(flat, std::slice::from_ref(&filter.predicate), filter.input.schema())
            }
            LogicalPlan::Distinct(Distinct::All(input)) => {
                let flat = self.flatten(input)?;
                self.aggregate(flat.columns.clone(), Vec::new(), flat)
            }
            LogicalPlan::Aggregate(aggregate) if !matches!(aggregate.group_expr[..], [Expr::GroupingSet(_)]) => {
                let input = &aggregate.input;
                let schema = aggregate.input.schema();
                let flat =
                    if correlation(input, &self.plan)?.is_empty() { self.independent(input)? } else { self.flatten(input)? };
                self.aggregate(
                    self.bind(&aggregate.group_expr, schema, &flat)?,
                    self.bind(&aggregate.aggr_expr, schema, &flat)?,
                    flat,
                )
            }
            LogicalPlan::Join(inner) if inner.join_type == JoinType::Inner => {
                let left = self.flatten_input(&inner.left)?;
                let right = self.flatten_input(&inner.right)?;
                let rows = match (left.rows, right.rows) {
                    (Some(left), Some(right)) => Some(join(left, right, JoinType::Inner, Vec::new())?),
                    (left, right) => left.or(right),
                };
                let conditions = [left.conditions, right.conditions].concat();
                let columns = [left.columns, right.columns].concat();
                let on = conditions_of(inner);
                self.filter(Flat { rows, conditions, columns }, &on, &inner.schema)
            }
            LogicalPlan::Distinct(Distinct::On(_)) => self.flatten(&distinct_on_as_rank(plan.clone())?),
            LogicalPlan::Limit(_) if matches!(plan.inputs()[0], LogicalPlan::Distinct(Distinct::On(_))) => {
                self.flatten(&distinct_on_as_rank(plan.clone())?)
            }
            LogicalPlan::Window(window) => self.window(window),
            LogicalPlan::Limit(limit) => self.top_n(limit),
            LogicalPlan::Sort(sort) if sort.fetch.is_none() => self.flatten(&sort.input),
            other => self.for_each_value(other),
        }
    }

    fn independent(&self, plan: &LogicalPlan) -> Result<Flat> {
        let (rows, columns) = self.fresh.project(plan.clone(), columns_of(plan.schema()))?;
        Ok(Flat { rows: Some(rows), conditions: Vec::new(), columns })
    }

    /// Rewrites expressions over `schema`, the output of `flat`, in terms of its rows and the outer query.
    pub(crate) fn bind(&self, exprs: &[Expr], schema: &DFSchema, flat: &Flat) -> Result<Vec<Expr>> {
        let bind = |part| match part {
            Expr::Column(column) => Ok(Transformed::yes(flat.columns[schema.index_of_column(&column)?].clone())),
            Expr::OuterReferenceColumn(_, column) if self.plan.schema().has_column(&column) => {
                Ok(Transformed::yes(Expr::Column(column)))
            }
            // A column of a query further out is a constant here, until that query is joined.
            other => Ok(Transformed::no(other)),
        };

        let guarded = |part: Expr| match self.guard_of_outer(&part, schema) {
            Some(guard) => Ok(Transformed::new(when(guard, part.transform_up(bind)?.data).end()?, true, TreeNodeRecursion::Jump)),
            None => bind(part)
                .map(|done| Transformed { tnr: if done.transformed { TreeNodeRecursion::Jump } else { done.tnr }, ..done }),
        };
        exprs.iter().map(|expr| expr.clone().unalias_nested().data.transform_down(guarded).data()).collect()
    }

    fn filter(&self, mut flat: Flat, conditions: &[Expr], schema: &DFSchema) -> Result<Flat> {
        let conditions: Vec<Expr> = self.bind(conditions, schema, &flat)?.into_iter().flat_map(split_conjunction_owned).collect();
        let is_correlated = |condition: &&Expr| flat.rows.as_ref().is_some_and(|rows| !reads_only(condition, rows));
        let correlated: Vec<Expr> = flat.conditions.iter().chain(conditions.iter().filter(is_correlated)).cloned().collect();
        for condition in conditions {
            if let Some(rows) = &flat.rows
                && let Some(guarded) = self.guarded(&condition, rows, &correlated)?
            {
                flat.conditions.push(guarded);
                continue;
            }
            match flat.rows.take_if(|rows| reads_only(&condition, rows)) {
                Some(rows) => flat.rows = Some(LogicalPlanBuilder::from(rows).filter(condition)?.build()?),
                None => flat.conditions.push(condition),
            }
        }

        Ok(flat)
    }

    /// Converts the conditions to links, or returns `None` if any is not one.
    fn links(&self, conditions: &[Expr], rows: &LogicalPlan) -> Option<Vec<Link>> {
        let links = conditions.iter().map(|condition| {
            let (a, b, is_null_safe) = equality(condition)?;
            let (inner, outer) = [(a, b), (b, a)].into_iter().find(|(a, b)| reads_only(a, rows) && reads_only(b, &self.plan))?;
            Some((inner.clone(), if is_null_safe { Operator::IsNotDistinctFrom } else { Operator::Eq }, outer.clone()))
        });
        links.collect()
    }

    /// Rewrites `input` so that `exprs` depend only on its rows, which are tied to the outer query by equalities.
    fn linked(&self, input: Flat, exprs: Vec<Expr>) -> Result<(LogicalPlan, Vec<Link>, Vec<Expr>)> {
        let rows = input.rows.map_or_else(|| LogicalPlanBuilder::empty(true).build(), Ok)?;
        let needs_guard = || exprs.iter().any(|expr| is_partial(expr, rows.schema())) && self.fresh.guards();
        if let Some(links) = self.links(&input.conditions, &rows).filter(|_| exprs.iter().all(|expr| reads_only(expr, &rows)))
            && (links.is_empty()
                || !needs_guard()
                || self.cannot_copy(&links.iter().map(|link| link.2.clone()).collect::<Vec<_>>())?)
        {
            return Ok((rows, links, exprs));
        }

        let read = exprs.iter().chain(&input.conditions).flat_map(Expr::column_refs);
        let read: BTreeSet<&Column> = read.filter(|column| !rows.schema().has_column(column)).collect();
        let outer: Vec<Expr> = read.into_iter().cloned().map(Expr::Column).collect();
        let (values, inner) = match outer.is_empty() {
            true => (LogicalPlanBuilder::empty(true).build()?, Vec::new()),
            false => self.distinct_values(&outer, self.guard.is_some() || needs_guard())?,
        };
        let exprs = replaced(exprs, &outer, &inner)?;
        let rows = join(values, rows, JoinType::Inner, replaced(input.conditions, &outer, &inner)?)?;

        Ok((
            rows,
            inner.into_iter().zip(outer).map(|(inner, outer)| (inner, Operator::IsNotDistinctFrom, outer)).collect(),
            exprs,
        ))
    }

    /// A correlated `OVER` gets additional `PARTITION BY` keys.
    fn window(&mut self, window: &Window) -> Result<Flat> {
        let flat = self.flatten(&window.input)?;
        let calls = self.bind(&window.window_expr, window.input.schema(), &flat)?;
        let mut columns = flat.columns.clone();

        let (rows, links, mut calls) = self.linked(flat, calls)?;
        for call in &mut calls {
            if let Expr::WindowFunction(call) = call {
                call.params.partition_by.extend(links.iter().map(|link| link.0.clone()));
            }
        }

        let width = rows.schema().fields().len();
        let rows = LogicalPlan::Window(Window::try_new(self.fresh.named(calls), Arc::new(rows))?);
        columns.extend(columns_of(rows.schema()).split_off(width));
        Ok(Flat { rows: Some(rows), conditions: as_conditions(links), columns })
    }

    /// A correlated `ORDER BY … LIMIT` becomes a Top-N per key.
    fn top_n(&mut self, limit: &Limit) -> Result<Flat> {
        let (SkipType::Literal(skip), FetchType::Literal(fetch)) = (limit.get_skip_type()?, limit.get_fetch_type()?) else {
            return Err(unsupported(
                "LIMIT and OFFSET in a subquery must be constants",
                "compare row_number() with the value instead",
            ));
        };

        // Projections drop the columns that only ORDER BY reads.
        let (above, input, sort) = match peel(&limit.input, false) {
            (above, LogicalPlan::Sort(sort)) => (above, &sort.input, sort.expr.as_slice()),
            _ => (Vec::new(), &limit.input, [].as_slice()),
        };
        let mut flat = self.flatten(input)?;
        let order = self.bind(&sort.iter().map(|by| by.expr.clone()).collect::<Vec<_>>(), input.schema(), &flat)?;

        for step in above {
            if let LogicalPlan::Projection(projection) = step {
                flat.columns = self.bind(&projection.expr, projection.input.schema(), &flat)?;
            }
        }

        let columns = flat.columns.clone();
        let (rows, links, order) = self.linked(flat, order)?;
        let mut call = WindowFunction::new(Arc::new(window_function("row_number")), Vec::new());
        call.params.partition_by = links.iter().map(|link| link.0.clone()).collect();
        call.params.order_by = sort.iter().zip(order).map(|(by, expr)| by.with_expr(expr)).collect();

        let name = self.fresh.name();
        let ranked = LogicalPlan::Window(Window::try_new(vec![Expr::from(call).alias(&name)], Arc::new(rows))?);
        let rank = Expr::Column(Column::new_unqualified(name));
        let skip = skip as i64;
        let within = rank.clone().lt_eq(lit(fetch.map_or(i64::MAX, |fetch| skip.saturating_add(fetch as i64))));
        let within = if skip > 0 { within.and(rank.gt(lit(skip))) } else { within };

        Ok(Flat {
            rows: Some(LogicalPlanBuilder::from(ranked).filter(within)?.build()?),
            conditions: as_conditions(links),
            columns,
        })
    }

    /// Aggregates the rows that `input` has for each outer row.
    pub(crate) fn aggregate(&mut self, keys: Vec<Expr>, calls: Vec<Expr>, input: Flat) -> Result<Flat> {
        let key_count = keys.len();
        let (rows, links, mut keys) = self.linked(input, [keys, calls].concat())?;
        let calls = keys.split_off(key_count);
        let is_grouped = !keys.is_empty();
        let all_keys = links.iter().map(|link| link.0.clone()).chain(keys).collect();
        let (rows, mut linked) = self.fresh.aggregate(rows, all_keys, calls.clone())?;
        let mut columns = linked.split_off(links.len());

        let conditions: Vec<Expr> =
            links.into_iter().zip(linked).map(|((_, op, outer), key)| binary_expr(outer, op, key)).collect();
        if is_grouped {
            return Ok(Flat { rows: Some(rows), conditions, columns });
        }

        // Without GROUP BY each outer row has exactly one result, even if there is nothing to aggregate.
        if conditions.is_empty() {
            self.join(rows, JoinType::Inner, conditions)?;
        } else {
            self.join(rows, JoinType::Left, conditions)?;
            for (column, _) in columns.iter_mut().zip(&calls).filter(|(_, call)| counts(call)) {
                let zero = ScalarValue::new_zero(&column.get_type(self.plan.schema())?)?;
                *column = when(column.clone().is_null(), lit(zero)).otherwise(column.clone())?;
            }
        }

        Ok(Flat { rows: None, conditions: Vec::new(), columns })
    }
}

/// Whether an aggregate is 0 over no rows. All others are NULL.
fn counts(call: &Expr) -> bool {
    let Expr::AggregateFunction(call) = call else { return false };
    let name = call.func.name();
    name == "regr_count"
        || matches!(AggregateFunction::from_name(name), Some(AggregateFunction::Count | AggregateFunction::ApproxDistinct))
}

/// The columns of outer queries that `plan` reads.
pub(crate) fn outer_columns(plan: &LogicalPlan) -> Result<BTreeSet<Column>> {
    let mut columns = BTreeSet::new();
    plan.apply_nested(|node| {
        node.apply_exprs(|expr| {
            expr.apply(|part| {
                if let Expr::OuterReferenceColumn(_, column) = part {
                    columns.insert(column.clone());
                }
                Ok(TreeNodeRecursion::Continue)
            })
        })
    })?;

    Ok(columns)
}

/// The columns of `outer` that `plan` reads.
pub(crate) fn correlation(plan: &LogicalPlan, outer: &LogicalPlan) -> Result<Vec<Column>> {
    Ok(outer_columns(plan)?.into_iter().filter(|column| outer.schema().has_column(column)).collect())
}

/// Whether a plan operates on one row: that of an aggregation without keys, or of a SELECT without FROM.
pub(super) fn is_single_row(plan: &LogicalPlan) -> bool {
    match plan {
        LogicalPlan::Aggregate(aggregate) => aggregate.group_expr.is_empty(),
        LogicalPlan::EmptyRelation(empty) => empty.produce_one_row && empty.schema.fields().is_empty(),
        LogicalPlan::Projection(_) | LogicalPlan::Filter(_) | LogicalPlan::SubqueryAlias(_) => {
            plan.inputs().into_iter().all(is_single_row)
        }
        _ => false,
    }
}

pub(crate) fn reads_only(expr: &Expr, plan: &LogicalPlan) -> bool {
    expr.column_refs().into_iter().all(|column| plan.schema().has_column(column))
}

/// `exprs` with each column of `old` replaced by its counterpart.
pub(crate) fn replaced(exprs: Vec<Expr>, old: &[Expr], new: &[Expr]) -> Result<Vec<Expr>> {
    let replace = |part: Expr| match old.iter().position(|column| *column == part) {
        Some(at) => Ok(Transformed::yes(new[at].clone())),
        None => Ok(Transformed::no(part)),
    };
    exprs.into_iter().map(|expr| expr.transform_up(replace).data()).collect()
}

pub(crate) fn join(left: LogicalPlan, right: LogicalPlan, kind: JoinType, conditions: Vec<Expr>) -> Result<LogicalPlan> {
    let left = Arc::new(left);
    let right = Arc::new(right);
    let filter = conjunction(conditions);
    Join::try_new(left, right, Vec::new(), filter, kind, JoinConstraint::On, NullEquality::NullEqualsNothing, false)
        .map(LogicalPlan::Join)
}

/// The keys and the filter of a join.
pub(crate) fn conditions_of(join: &Join) -> Vec<Expr> {
    join.on.iter().map(|(a, b)| a.clone().eq(b.clone())).chain(join.filter.clone()).collect()
}

/// `exprs` over `input`, under these names.
pub(crate) fn named_as(input: LogicalPlan, exprs: Vec<Expr>, names: Vec<Column>) -> Result<LogicalPlan> {
    let named = exprs.into_iter().zip(names).map(|(expr, name)| match expr.try_as_col() == Some(&name) {
        true => expr,
        false => expr.alias_qualified(name.relation, name.name),
    });
    project(input, named.collect())
}

pub(crate) fn columns_of(schema: &DFSchema) -> Vec<Expr> {
    schema.columns().into_iter().map(Expr::Column).collect()
}

pub(crate) fn unsupported(what: &str, hint: &str) -> DataFusionError {
    external(Diagnostic::new(Code::UnsupportedJoin, what).hint(hint))
}
