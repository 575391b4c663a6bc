//! Subqueries as joins: EXISTS, IN, ANY, ALL and scalar ones.
//!
//! DataFusion's rules are not used. They make `IN` false where it is NULL, lose the row that an aggregation has over no input, and don't
//! notice a second row of a scalar subquery.

use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::common::{Column, Result, ScalarValue};
use datafusion::functions_aggregate::expr_fn::{count, first_value, min};
use datafusion::logical_expr::expr::{InSubquery, SetComparison, SetQuantifier};
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::utils::{conjunction, disjunction, split_conjunction_owned};
use datafusion::logical_expr::{
    Distinct, Expr, ExprSchemable, FetchType, Filter, Join, JoinType, LogicalPlan, LogicalPlanBuilder, Operator, binary_expr,
    col, lit, when,
};

use super::decorrelate::{
    self, Flat, Fresh, Outer, columns_of, conditions_of, named_as, outer_columns, reads_only, replaced, unsupported,
};
use super::lateral::{self, is_lateral};
use super::single_value;
use crate::bind::aggregates::planned_aggregate;
use crate::diagnostics::external;
use crate::error::{Code, Diagnostic};
use crate::expr::fallible::{has_partial_subquery, is_partial};
use crate::expr::kept_names::keep_names;
use crate::expr::{any_expression, column_at, is_in, project, subquery_of};
use crate::operators::aggregate::AggregateFunction;
use crate::tree::{PlanWalk, Walk};
use crate::workarounds::empty_subquery;

/// Whether the operand of IN, ANY or ALL contains another subquery.
fn is_in_operand(expr: &Expr) -> bool {
    matches!(expr, Expr::InSubquery(InSubquery { expr, .. }) | Expr::SetComparison(SetComparison { expr, .. }) if is_in(expr))
}

/// Replaces a node's subqueries with joins. Nested subqueries have already been replaced.
pub(crate) fn as_joins(node: LogicalPlan, fresh: &Fresh) -> Result<Transformed<LogicalPlan>> {
    let plan = match node {
        LogicalPlan::Join(mut join) if join.join_type == JoinType::Inner && join.filter.as_ref().is_some_and(is_in) => {
            let condition = join.filter.take().unwrap_or(lit(true));
            filter(Outer::new(as_joins(LogicalPlan::Join(join), fresh)?.data, fresh), condition)?
        }
        LogicalPlan::Join(join) if join.filter.as_ref().is_some_and(is_in) => outer_join(&join, fresh)?,
        LogicalPlan::Join(join) if is_lateral(&join.right) => lateral::as_join(&join, fresh)?,
        node if !any_expression(&node, is_in) => return Ok(Transformed::no(node)),
        LogicalPlan::Filter(node) => filter(Outer::new(Arc::unwrap_or_clone(node.input), fresh), node.predicate)?,
        node @ (LogicalPlan::Projection(_) | LogicalPlan::Aggregate(_) | LogicalPlan::Distinct(_)) => with_values(node, fresh)?,
        node @ (LogicalPlan::Sort(_) | LogicalPlan::Window(_)) => {
            let columns = columns_of(node.schema());
            project(with_values(with_sorted_columns(node)?, fresh)?, columns)?
        }
        _ => {
            let what = "subqueries are not allowed in VALUES, LIMIT or the condition of a time join";
            return Err(unsupported(what, "compute it as a column in FROM first"));
        }
    };
    Ok(Transformed::yes(plan))
}

/// ORDER BY is above SELECT, which has dropped the columns that only the sort's subqueries read.
fn with_sorted_columns(node: LogicalPlan) -> Result<LogicalPlan> {
    let read = outer_columns(&node)?;
    let LogicalPlan::Sort(mut sort) = node else { return Ok(node) };

    if let LogicalPlan::Projection(select) = sort.input.as_ref() {
        let dropped =
            read.into_iter().filter(|column| !select.schema.has_column(column) && select.input.schema().has_column(column));
        let exprs = select.expr.iter().cloned().chain(dropped.map(Expr::Column)).collect();
        sort.input = Arc::new(project(select.input.as_ref().clone(), exprs)?);
    }

    Ok(LogicalPlan::Sort(sort))
}

/// Joins the values of a single-input node's subqueries to its input.
fn with_values(node: LogicalPlan, fresh: &Fresh) -> Result<LogicalPlan> {
    let mut outer = Outer::new(node.inputs()[0].clone(), fresh);
    let names = NamePreserver::new(&node);
    let node = node.map_exprs(|expr| keep_names(&names, expr, &mut |expr| outer.values(expr)))?.data;
    node.map_children(|_| Ok(Transformed::yes(outer.plan.clone())))?.data.recompute_schema()
}

fn filter(mut outer: Outer<'_>, condition: Expr) -> Result<LogicalPlan> {
    let columns = columns_of(outer.plan.schema());

    // Conditions on an outer query stay on top, where they become keys. But if a subquery reads that query, too, its join is
    // computed for each outer value, and the conditions limit its input.
    // So they do for a correlated subquery that can fail.
    let schema = outer.plan.schema().clone();
    let fresh = outer.fresh;
    let needs_guard = |part: &Expr| has_partial_subquery(part, &schema) && fresh.guards();
    let reads_further_out = condition.exists(|part| {
        let read = subquery_of(part).map(outer_columns).transpose()?.unwrap_or_default();
        Ok(read.iter().any(|column| !schema.has_column(column)) || !read.is_empty() && needs_guard(part))
    })?;
    let (mut later, first): (Vec<Expr>, Vec<Expr>) = split_conjunction_owned(condition)
        .into_iter()
        .partition(|part| is_in(part) || (part.contains_outer() && !reads_further_out));
    outer.plan = filtered(outer.plan, first)?;
    outer.base = outer.plan.clone();

    // A subquery that can fail sees only the rows that pass the other conditions.
    later.sort_by_cached_key(needs_guard);

    let mut rest: Vec<Expr> = Vec::new();
    for part in later {
        let earlier = rest.iter().filter(|other| !other.is_volatile() && !other.contains_outer());
        outer.guard = if needs_guard(&part) { conjunction(earlier.cloned()) } else { None };
        let Some(test) = outer.test(&part)? else {
            rest.push(outer.values(part)?.data);
            continue;
        };

        // WHERE treats NULL as false.
        let (kind, unknown) = if test.is_negated { (JoinType::LeftAnti, test.unknown) } else { (JoinType::LeftSemi, None) };
        for flat in std::iter::once(test.found).chain(unknown) {
            match flat.rows {
                Some(rows) => outer.join(rows, kind, flat.conditions)?,
                None => rest.push(negated_if(test.is_negated, outer.has_rows(flat)?)),
            }
        }

        outer.base = outer.plan.clone();
    }

    project(filtered(outer.plan, rest)?, columns)
}

pub(crate) fn filtered(plan: LogicalPlan, conditions: Vec<Expr>) -> Result<LogicalPlan> {
    match conjunction(conditions) {
        Some(condition) => Filter::try_new(condition, Arc::new(plan)).map(LogicalPlan::Filter),
        None => Ok(plan),
    }
}

/// An outer join with subqueries in its condition. Each is computed for the rows of the side that it reads.
fn outer_join(join: &Join, fresh: &Fresh) -> Result<LogicalPlan> {
    let mut sides = [&join.left, &join.right].map(|side| Outer::new(side.as_ref().clone(), fresh));
    let condition = empty_subquery::unwrapped(conjunction(conditions_of(join)).unwrap_or(lit(true)))?;
    let computed = condition.clone().transform_up(|part| {
        let Some(subquery) = subquery_of(&part) else { return Ok(Transformed::no(part)) };
        let mut read = outer_columns(subquery)?;
        read.extend(part.column_refs().into_iter().cloned());
        match sides.each_ref().map(|side| read.iter().any(|column| side.plan.schema().has_column(column))) {
            [_, false] if !is_in_operand(&part) => sides[0].values(part),
            [false, true] if !is_in_operand(&part) && !is_lateral(&join.right) => sides[1].values(part),
            _ => Ok(Transformed::no(part)),
        }
    })?;

    if !is_in(&computed.data) {
        let [left, right] = sides.map(|side| side.plan);
        let joined = decorrelate::join(left, right, join.join_type, vec![computed.data])?;
        return project(as_joins(joined, fresh)?.data, columns_of(&join.schema));
    }

    // A subquery reads both sides, so plan the matches as a lateral subquery of the preserved side.
    let (kept, other) = match join.join_type {
        JoinType::Left => (&join.left, &join.right),
        JoinType::Right => (&join.right, &join.left),
        _ => {
            let what = "a subquery in ON can refer to both sides only in an inner, LEFT or RIGHT join";
            return Err(unsupported(what, "write a LEFT JOIN, and add the other side's unmatched rows with UNION ALL"));
        }
    };

    let condition = condition.transform_up(|part| {
        Ok(match part.try_as_col().and_then(|column| Some((column.clone(), kept.schema().maybe_index_of_column(column)?))) {
            Some((column, at)) => Transformed::yes(Expr::OuterReferenceColumn(kept.schema().field(at).clone(), column)),
            None => Transformed::no(part),
        })
    })?;

    let matches = filter(Outer::new(other.as_ref().clone(), fresh), condition.data)?;
    let mut outer = Outer::new(kept.as_ref().clone(), fresh);
    let columns = outer.lateral(&matches, JoinType::Left, Vec::new())?;
    named_as(outer.plan, replaced(columns_of(&join.schema), &columns_of(other.schema()), &columns)?, join.schema.columns())
}

/// EXISTS, IN, ANY or ALL: true if `found` has a row, else NULL if `unknown` has one, else false.
struct Test {
    found: Flat,
    unknown: Option<Flat>,
    is_negated: bool,
}

impl Outer<'_> {
    /// Replaces the subqueries in `expr` with joined columns.
    pub(super) fn values(&mut self, expr: Expr) -> Result<Transformed<Expr>> {
        let branches = empty_subquery::unwrapped(expr)?.transform_down(|part| match self.has_guarded_subquery(&part) {
            true => Ok(Transformed::new(self.branches(part)?, true, TreeNodeRecursion::Jump)),
            false => Ok(Transformed::no(part)),
        })?;
        let done = branches.data.transform_up(|part| {
            if let Expr::ScalarSubquery(subquery) = &part {
                return self.scalar(&subquery.subquery).map(Transformed::yes);
            }
            let Some(test) = self.test(&part)? else { return Ok(Transformed::no(part)) };
            let mut value = self.has_rows(test.found)?;
            if let Some(unknown) = test.unknown {
                value = value.or(self.has_rows(unknown)?.and(lit(ScalarValue::Boolean(None))));
            }
            Ok(Transformed::yes(negated_if(test.is_negated, value)))
        })?;
        Ok(Transformed::new_transformed(done.data, done.transformed || branches.transformed))
    }

    fn scalar(&mut self, subquery: &LogicalPlan) -> Result<Expr> {
        let flat = self.subquery(subquery)?;
        let value = only_column(&flat)?;
        if flat.rows.is_none() {
            return conjunction(flat.conditions).map_or(Ok(value.clone()), |is_there| when(is_there, value).end());
        }

        let only_value = match self.fresh.is_batch {
            false => planned_aggregate(AggregateFunction::Min).call(vec![value]),
            // DataFusion's `min` is faster, but cannot compare maps.
            true if subquery.schema().field(0).data_type().is_nested() => first_value(value, Vec::new()),
            true => min(value),
        };

        let calls = vec![only_value, count(lit(1_i64))];
        let columns = self.aggregate(Vec::new(), calls, flat)?.columns;
        Ok(single_value::call(columns[0].clone(), columns[1].clone()))
    }

    fn test(&mut self, expr: &Expr) -> Result<Option<Test>> {
        let (value, op, subquery, is_negated) = match expr {
            Expr::Not(inner) => return Ok(self.test(inner)?.map(|test| Test { is_negated: !test.is_negated, ..test })),
            Expr::Exists(exists) => {
                let found = self.subquery(as_set(&exists.subquery.subquery, true))?;
                return Ok(Some(Test { found, unknown: None, is_negated: exists.negated }));
            }
            Expr::InSubquery(within) => (&within.expr, Some(Operator::Eq), &within.subquery, within.negated),
            Expr::SetComparison(set) => match set.quantifier {
                SetQuantifier::Any => (&set.expr, Some(set.op), &set.subquery, false),
                SetQuantifier::All => (&set.expr, set.op.negate(), &set.subquery, true),
            },
            _ => return Ok(None),
        };

        let op = op.ok_or_else(|| unsupported("ALL is not supported with this operator", "write NOT EXISTS"))?;
        let mut value = self.values(value.as_ref().clone())?.data;
        if let Some(guard) = self.guard.clone().filter(|_| is_partial(&value, self.plan.schema())) {
            value = when(guard, value).end()?;
        }

        let mut found = self.subquery(as_set(&subquery.subquery, false))?;
        let mut member = only_column(&found)?;
        let mut unknown = found.clone();
        let mut nulls = Vec::new();

        if let Some(rows) = &found.rows
            && let Some(guarded) = self.guarded(&member, rows, &found.conditions)?
        {
            member = guarded;
        }

        if value.nullable(self.plan.schema())? {
            nulls.push(value.clone().is_null());
        }

        if subquery.subquery.schema().field(0).is_nullable() {
            // Compute this as a column, so that the join keeps two distinct rows, not every member.
            match unknown.rows.take_if(|rows| reads_only(&member, rows)) {
                Some(rows) => {
                    let (rows, is_null) = self.fresh.extend(rows, member.clone().is_null())?;
                    unknown.rows = Some(rows);
                    nulls.push(is_null);
                }
                None => nulls.push(member.clone().is_null()),
            }
        }

        found.conditions.push(binary_expr(value, op, member));
        let unknown = disjunction(nulls).map(|any_is_null| {
            unknown.conditions.push(any_is_null);
            unknown
        });
        Ok(Some(Test { found, unknown, is_negated }))
    }

    /// Whether a subquery has a row; never NULL.
    pub(crate) fn has_rows(&mut self, flat: Flat) -> Result<Expr> {
        let Some(rows) = flat.rows else { return Ok(conjunction(flat.conditions).map_or(lit(true), Expr::is_true)) };
        // The mark is named after the table of the right side's columns, so that side needs a column and a single table name.
        let (rows, _) = self.fresh.extend(rows, lit(true))?;
        let before = columns_of(rows.schema());
        let rows = LogicalPlanBuilder::from(rows).alias(self.fresh.name())?.build()?;
        let conditions = replaced(flat.conditions, &before, &columns_of(rows.schema()))?;

        // An outer column may also be called `mark`, so rename that column temporarily.
        let mut names = self.plan.schema().columns();
        let before = columns_of(self.plan.schema());
        let hide = |column: &Expr| if *column == col("mark") { column.clone().alias(self.fresh.name()) } else { column.clone() };
        self.plan = project(self.plan.clone(), before.iter().map(hide).collect())?;
        self.join(rows, JoinType::LeftMark, replaced(conditions, &before, &columns_of(self.plan.schema()))?)?;
        names.push(Column::new_unqualified(self.fresh.name()));
        self.plan = named_as(self.plan.clone(), columns_of(self.plan.schema()), names)?;
        Ok(column_at(self.plan.schema(), before.len()))
    }
}

/// Strips operators that only affect the multiplicity or order of a subquery's rows. With `any_row`, only existence matters.
fn as_set(plan: &LogicalPlan, any_row: bool) -> &LogicalPlan {
    match plan {
        LogicalPlan::Distinct(Distinct::All(input)) => as_set(input, any_row),
        LogicalPlan::Sort(sort) if sort.fetch.is_none() => as_set(&sort.input, any_row),
        LogicalPlan::Projection(projection) if any_row => as_set(&projection.input, any_row),
        LogicalPlan::Limit(limit)
            if any_row && limit.skip.is_none() && matches!(limit.get_fetch_type(), Ok(FetchType::Literal(Some(1..)))) =>
        {
            as_set(&limit.input, any_row)
        }
        other => other,
    }
}

fn only_column(subquery: &Flat) -> Result<Expr> {
    match subquery.columns.as_slice() {
        [one] => Ok(one.clone()),
        all => Err(external(
            Diagnostic::new(Code::ColumnCount, format!("the subquery returns {} columns, expected one", all.len()))
                .hint("select one column, or compare several with EXISTS"),
        )),
    }
}

fn negated_if(is_negated: bool, condition: Expr) -> Expr {
    if is_negated { Expr::Not(Box::new(condition)) } else { condition }
}
