//! LATERAL: a join whose right side reads the left one. UNNEST of a row's own list needs no join, and so no state.

use std::sync::Arc;

use datafusion::common::{Column, NullHandling, Result, UnnestOptions};
use datafusion::logical_expr::utils::conjunction;
use datafusion::logical_expr::{Expr, Join, JoinType, LogicalPlan, Unnest, lit, when};

use super::decorrelate::{Flat, Fresh, Outer, columns_of, conditions_of, named_as, replaced, unsupported};
use super::predicates::filtered;
use crate::expr::plain_column;

pub(crate) fn is_lateral(side: &LogicalPlan) -> bool {
    match side {
        LogicalPlan::SubqueryAlias(alias) => is_lateral(&alias.input),
        other => matches!(other, LogicalPlan::Subquery(_)),
    }
}

pub(crate) fn as_join(join: &Join, fresh: &Fresh) -> Result<LogicalPlan> {
    let mut outer = Outer::new(join.left.as_ref().clone(), fresh);
    let columns = outer.lateral(&join.right, join.join_type, conditions_of(join))?;
    named_as(outer.plan, [columns_of(join.left.schema()), columns].concat(), join.schema.columns())
}

impl Outer<'_> {
    /// Joins `right`, which may read this query. Returns its columns.
    pub(crate) fn lateral(&mut self, right: &LogicalPlan, kind: JoinType, on: Vec<Expr>) -> Result<Vec<Expr>> {
        let pads = kind == JoinType::Left && on.iter().all(|part| *part == lit(true));
        if (pads || kind == JoinType::Inner) && is_unnest(right, pads) {
            let columns = self.elements(right, pads)?;
            self.plan = filtered(std::mem::take(&mut self.plan), replaced(on, &columns_of(right.schema()), &columns)?)?;
            return Ok(columns);
        }

        let Flat { rows, mut conditions, columns } = self.flatten(right)?;
        conditions.extend(replaced(on, &columns_of(right.schema()), &columns)?);

        let mut is_there = None;
        match (kind, rows) {
            (JoinType::Inner, Some(rows)) => self.join(rows, JoinType::Inner, conditions)?,
            (JoinType::Inner, None) => self.plan = filtered(std::mem::take(&mut self.plan), conditions)?,
            (JoinType::Left, Some(rows)) => {
                let (rows, marker) = self.fresh.extend(rows, lit(true))?;
                self.join(rows, JoinType::Left, conditions)?;
                is_there = Some(marker);
            }
            (JoinType::Left, None) => is_there = conjunction(conditions),
            _ => {
                return Err(unsupported(
                    "LATERAL is only supported in inner and LEFT joins",
                    "write LEFT JOIN LATERAL (…) ON true",
                ));
            }
        }

        match is_there {
            Some(is_there) => columns.into_iter().map(|column| when(is_there.clone(), column).end()).collect(),
            None => Ok(columns),
        }
    }

    /// Applies a plan for which [`is_unnest`] holds to this query's rows. Returns its columns.
    fn elements(&mut self, plan: &LogicalPlan, pads: bool) -> Result<Vec<Expr>> {
        match plan {
            LogicalPlan::Subquery(subquery) => self.elements(&subquery.subquery, pads),
            LogicalPlan::SubqueryAlias(alias) => self.elements(&alias.input, pads),
            LogicalPlan::Projection(projection) => {
                let flat = Flat { rows: None, conditions: Vec::new(), columns: self.elements(&projection.input, pads)? };
                self.bind(&projection.expr, projection.input.schema(), &flat)
            }
            LogicalPlan::Unnest(unnest) => {
                let columns = self.elements(&unnest.input, pads)?;
                self.unnest(unnest, columns, pads)
            }
            _ => Ok(Vec::new()),
        }
    }

    /// Applies `unnest`, whose input is `columns` of this query. Returns its columns. `pads`: an empty list gives a row of NULLs.
    pub(crate) fn unnest(&mut self, unnest: &Unnest, mut columns: Vec<Expr>, pads: bool) -> Result<Vec<Expr>> {
        if !unnest.struct_type_columns.is_empty() || unnest.list_type_columns.iter().any(|(_, list)| list.depth > 1) {
            return Err(unsupported(
                "a subquery cannot unnest a ROW or a nested array of the outer query",
                "write one UNNEST in FROM for each array",
            ));
        }

        let mut lists: Vec<Column> = Vec::new();
        for (at, _) in &unnest.list_type_columns {
            (self.plan, columns[*at]) = self.fresh.extend(std::mem::take(&mut self.plan), columns[*at].clone())?;
            lists.extend(columns[*at].try_as_col().cloned());
        }

        let nulls = if pads { NullHandling::PreserveAndExpandEmpty } else { unnest.options.null_handling };
        let input = Arc::new(std::mem::take(&mut self.plan));
        self.plan = LogicalPlan::Unnest(Unnest::try_new(input, lists, UnnestOptions::new().with_null_handling(nulls))?);
        Ok(columns)
    }
}

/// Whether `plan` only unnests values of the outer row. With `pads`, all its columns must also be NULL for NULL elements.
fn is_unnest(plan: &LogicalPlan, pads: bool) -> bool {
    let is_element = |expr: &Expr| match expr.clone().unalias() {
        Expr::ScalarFunction(call) => call.name() == "get_field" && call.args.first().and_then(plain_column).is_some(),
        other => plain_column(&other).is_some(),
    };
    match plan {
        LogicalPlan::Subquery(subquery) => is_unnest(&subquery.subquery, pads),
        LogicalPlan::SubqueryAlias(alias) => is_unnest(&alias.input, pads),
        LogicalPlan::Projection(above) => (!pads || above.expr.iter().all(is_element)) && is_unnest(&above.input, pads),
        LogicalPlan::Unnest(unnest) => {
            let LogicalPlan::Projection(lists) = unnest.input.as_ref() else { return false };
            matches!(lists.input.as_ref(), LogicalPlan::EmptyRelation(empty) if empty.produce_one_row)
                && unnest.input.contains_outer_reference()
                && lists.expr.len() == unnest.list_type_columns.len()
        }
        _ => false,
    }
}
