//! DataFusion takes a scalar subquery of a NOT NULL column for NOT NULL, although it is NULL without a row. It then drops `coalesce`
//! and `IS NULL`. [`declare_nullable`] wraps such a subquery in an identity function that can be NULL.

use datafusion::common::Result;
use datafusion::common::tree_node::Transformed;
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::{Expr, LogicalPlan};

use crate::expr::identity::Identity;
use crate::expr::kept_names::keep_names;
use crate::expr::{any_expression, is_in};
use crate::settings::logical_rules::LogicalRules;
use crate::settings::version::PlanRule;
use crate::tree::{PlanWalk, Walk};

const NAME: &str = "or_null";

/// Must run before types are resolved, which updates the schemas.
pub(crate) fn declare_nullable(plan: LogicalPlan, rules: &LogicalRules) -> Result<LogicalPlan> {
    let wrap = |part: Expr| {
        let is_affected = matches!(&part, Expr::ScalarSubquery(query)
            if query.subquery.schema().fields().iter().any(|field| !field.is_nullable()) && !always_has_row(&query.subquery));
        Ok(match is_affected && rules.uses(PlanRule::NullableSubqueries) {
            true => Transformed::yes(Identity::nullable(NAME, part)),
            false => Transformed::no(part),
        })
    };

    let done = plan.transform_up_nested(|node| {
        if !any_expression(&node, is_in) {
            return Ok(Transformed::no(node));
        }
        let names = NamePreserver::new(&node);
        node.map_exprs(|expr| keep_names(&names, expr, &mut |expr| expr.transform_up(wrap)))
    })?;
    Ok(done.data)
}

/// Removes the wrappers. A subquery that becomes a join no longer needs one.
pub(crate) fn unwrapped(expr: Expr) -> Result<Expr> {
    let done = expr.transform_up(|part| match part {
        Expr::ScalarFunction(mut call) if Identity::is(NAME, &call.func) => Ok(Transformed::yes(call.args.remove(0))),
        other => Ok(Transformed::no(other)),
    })?;
    Ok(done.data)
}

fn always_has_row(plan: &LogicalPlan) -> bool {
    match plan {
        LogicalPlan::Aggregate(aggregate) => aggregate.group_expr.is_empty(),
        LogicalPlan::EmptyRelation(empty) => empty.produce_one_row,
        LogicalPlan::Projection(_) | LogicalPlan::SubqueryAlias(_) => plan.inputs().into_iter().all(always_has_row),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn datafusion_still_takes_it_for_not_null() {
        let sql = "SELECT (SELECT 1 FROM (VALUES (1)) t(x) WHERE x = 2) IS NULL";
        assert_eq!(crate::workarounds::in_datafusion(sql).expect("it runs"), "false");
    }
}
