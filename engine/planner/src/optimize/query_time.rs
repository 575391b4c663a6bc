//! In a batch query, `now()` and related functions return the query's start time.

use std::time::{SystemTime, UNIX_EPOCH};

use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::common::{DFSchema, Result, ScalarValue};
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::{Expr, ExprSchemable, LogicalPlan};

use crate::diagnostics::external;
use crate::error::{Code, Diagnostic};
use crate::expr::clock::time_function;
use crate::expr::kept_names::keep_names;
use crate::tree::{PlanWalk, Walk};

/// Replaces all current-time functions with the same constant.
pub(crate) fn fix_current_time(plan: LogicalPlan) -> Result<LogicalPlan> {
    let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as i64;
    let now = ScalarValue::TimestampMicrosecond(Some(now_ms * 1000), None);
    let constant = |expr: Expr| match &expr {
        _ if time_function(&expr).is_none() => Ok(Transformed::no(expr)),
        Expr::ScalarFunction(call) if call.args.is_empty() => {
            Ok(Transformed::yes(Expr::Literal(now.cast_to(&expr.get_type(&DFSchema::empty())?)?, None)))
        }
        _ => Err(external(Diagnostic::new(Code::Unsupported, "watermarks are only available in jobs").hint("use max(time)"))),
    };

    plan.transform_up_nested(|plan| {
        let names = NamePreserver::new(&plan);
        plan.map_exprs(|expr| keep_names(&names, expr, &mut |expr| expr.transform_up(constant)))
    })
    .data()
}
