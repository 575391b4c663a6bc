//! `SELECT CAST(s AS INT) … ORDER BY j LIMIT 2`: computes the items that can fail only for the rows that the limit keeps.

use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::common::{Column, Result};
use datafusion::logical_expr::{Expr, Limit, LogicalPlan, Projection, Sort};

use super::subquery::decorrelate::{named_as, replaced};
use crate::expr::fallible::is_partial;
use crate::expr::plans::peel;
use crate::expr::{column_at, free_name, project, references};
use crate::settings::logical_rules::LogicalRules;
use crate::settings::version::PlanRule;
use crate::tree::Walk;

pub(crate) fn postpone(plan: LogicalPlan, rules: &LogicalRules) -> Result<LogicalPlan> {
    let done = plan.transform_up(|node| {
        let LogicalPlan::Limit(limit) = &node else { return Ok(Transformed::no(node)) };
        Ok(postponed(limit, rules)?.map_or(Transformed::no(node), Transformed::yes))
    });
    done.data()
}

fn postponed(limit: &Limit, rules: &LogicalRules) -> Result<Option<LogicalPlan>> {
    if let LogicalPlan::Projection(select) = limit.input.as_ref()
        && !matches!(peel(&select.input, false).1, LogicalPlan::Sort(_))
    {
        let waits =
            select.expr.iter().any(|item| is_partial(item, select.input.schema())) && !select.expr.iter().any(Expr::is_volatile);
        let kept = Arc::new(LogicalPlan::Limit(Limit { input: select.input.clone(), ..limit.clone() }));
        let selected =
            || Projection::try_new_with_schema(select.expr.clone(), kept, select.schema.clone()).map(LogicalPlan::Projection);
        return (waits && rules.uses(PlanRule::GuardedExpressions)).then(selected).transpose();
    }

    // The steps above the sort drop the columns that only it reads.
    let (above, LogicalPlan::Sort(sort)) = peel(&limit.input, false) else { return Ok(None) };
    let LogicalPlan::Projection(select) = sort.input.as_ref() else { return Ok(None) };

    let input = select.input.schema();
    let sorted_by = references(sort.expr.iter().map(|by| &by.expr), &select.schema)?;
    let waits = |(at, item): (usize, &Expr)| !sorted_by.contains(&at) && is_partial(item, input) && !item.is_volatile();
    let waits: Vec<bool> = select.expr.iter().enumerate().map(waits).collect();
    if !waits.contains(&true) || !rules.uses(PlanRule::GuardedExpressions) {
        return Ok(None);
    }

    let items = |wanted: bool| select.expr.iter().zip(&waits).filter(move |(_, waits)| **waits == wanted).map(|(item, _)| item);
    let mut first = items(false).cloned().collect::<Vec<_>>();
    let mut read = Vec::new();
    let mut carried = Vec::new();

    for at in references(items(true), input)? {
        let name = free_name(&select.schema, &format!("__operand{at}"));
        first.push(column_at(input, at).alias(&name));
        read.push(column_at(input, at));
        carried.push(Expr::Column(Column::new_unqualified(name)));
    }

    let sorted = LogicalPlan::Sort(Sort { input: Arc::new(project(select.input.as_ref().clone(), first)?), ..sort.clone() });
    let kept = LogicalPlan::Limit(Limit { input: Arc::new(sorted), ..limit.clone() });

    let mut last = Vec::new();
    for (at, item) in select.expr.iter().enumerate() {
        match waits[at] {
            true => last.extend(replaced(vec![item.clone().unalias_nested().data], &read, &carried)?),
            false => last.push(column_at(&select.schema, at)),
        }
    }

    let selected = named_as(kept, last, select.schema.columns())?;
    above.into_iter().try_fold(selected, |plan, step| step.with_new_exprs(step.expressions(), vec![plan])).map(Some)
}
