//! The `$n` parameters of a served query.
//!
//! A parameter is planned as a call of a function that has its type, so that every pass sees a typed expression. Its value
//! replaces the call in the logical plan, and never becomes SQL text.

use std::ops::ControlFlow;

use arrow::datatypes::DataType;
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::common::{DFSchema, Result as PlanResult, ScalarValue, internal_err};
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{
    ColumnarValue, Expr, ExprSchemable, LogicalPlan, ScalarFunctionArgs, ScalarUDFImpl, Signature, Volatility, lit,
};
use datafusion::prelude::SessionContext;
use sqlparser::ast::{self, Query, Value, ValueWithSpan};

use crate::error::{Code, Diagnostic, Result};
use crate::expr::kept_names::keep_names;
use crate::normalize::clauses::group_window;
use crate::parse::walk;
use crate::tree::{PlanWalk, Walk};

const PARAMETERS_MAX: usize = 10_000;

#[derive(Debug, PartialEq, Eq, Hash)]
struct Parameter {
    index: usize,
    name: String,
    data_type: DataType,
    signature: Signature,
}

impl ScalarUDFImpl for Parameter {
    fn name(&self) -> &str {
        &self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> PlanResult<DataType> {
        Ok(self.data_type.clone())
    }

    fn invoke_with_args(&self, _: ScalarFunctionArgs) -> PlanResult<ColumnarValue> {
        internal_err!("parameter {} cannot be used here", self.name)
    }
}

/// The index of the parameter that `expr` stands for: 0 for `$1`.
#[must_use]
pub fn parameter_index(expr: &Expr) -> Option<usize> {
    let Expr::ScalarFunction(call) = expr else { return None };
    call.func.inner().downcast_ref::<Parameter>().map(|parameter| parameter.index)
}

fn index_of(name: &str) -> Option<usize> {
    name.strip_prefix('$')?.parse::<usize>().ok()?.checked_sub(1).filter(|index| *index < PARAMETERS_MAX)
}

/// The highest parameter number in `query`.
pub(super) fn count(query: &Query) -> Result<usize> {
    let mut count = 0;
    let invalid = walk::expressions(query, |expr| {
        if let ast::Expr::Value(ValueWithSpan { value: Value::Placeholder(name), .. }) = expr {
            let Some(index) = index_of(name) else { return ControlFlow::Break(name.clone()) };
            count = count.max(index + 1);
        }
        ControlFlow::Continue(())
    });

    invalid.break_value().map_or(Ok(count), |name| {
        Err(Diagnostic::new(Code::Syntax, format!("invalid parameter {name}")).hint(format!("use $1 to ${PARAMETERS_MAX}")))
    })
}

/// Replaces the parameters that have a type by calls.
pub(super) fn declare(query: &mut Query, types: &[Option<DataType>], context: &SessionContext) {
    let _: ControlFlow<()> = walk::expressions_mut(query, |expr| {
        if let ast::Expr::Value(ValueWithSpan { value: Value::Placeholder(name), span }) = expr
            && let Some(index) = index_of(name)
            && let Some(Some(data_type)) = types.get(index).cloned()
        {
            let name = format!("${}", index + 1);
            *expr = group_window::call(&name, *span, Vec::new());
            context.register_udf(Parameter { index, name, data_type, signature: Signature::nullary(Volatility::Stable) }.into());
        }
        ControlFlow::Continue(())
    });
}

/// Fills in the types that follow from where `plan` uses its undeclared parameters.
pub(super) fn infer(plan: &LogicalPlan, types: &mut [Option<DataType>]) -> PlanResult<()> {
    let mut visit = |expr: &Expr, is_limit: bool| {
        let (operand, data_type) = match expr {
            Expr::Cast(cast) => (&*cast.expr, Some(cast.field.data_type())),
            _ if is_limit => (expr, Some(&DataType::Int64)),
            Expr::Placeholder(placeholder) => (expr, placeholder.field.as_ref().map(|field| field.data_type())),
            _ => (expr, None),
        };

        if let Expr::Placeholder(placeholder) = operand
            && let Some(slot @ None) = index_of(&placeholder.id).and_then(|index| types.get_mut(index))
        {
            *slot = data_type.filter(|data_type| !data_type.is_null()).cloned();
        }

        Ok(TreeNodeRecursion::Continue)
    };
    plan.apply_nested(|node| node.apply_exprs(|expr| expr.apply(|part| visit(part, matches!(node, LogicalPlan::Limit(_))))))?;

    plan.apply_nested(|node| {
        let schema = merge_schema(&node.inputs());
        node.apply_exprs(|expr| {
            expr.apply(|part| {
                infer_alternatives(part, &schema, types);
                Ok(TreeNodeRecursion::Continue)
            })
        })
    })
    .map(drop)
}

/// Gives a parameter the type of the values among which `expr` chooses it. As text, it would be rounded to that type.
fn infer_alternatives(expr: &Expr, schema: &DFSchema, types: &mut [Option<DataType>]) {
    let values: Vec<&Expr> = match expr {
        Expr::ScalarFunction(call) if matches!(call.name(), "coalesce" | "nvl" | "nullif" | "greatest" | "least") => {
            call.args.iter().collect()
        }
        Expr::Case(case) => case.when_then_expr.iter().map(|(_, then)| then).chain(&case.else_expr).map(AsRef::as_ref).collect(),
        _ => return,
    };

    for value in &values {
        if let Expr::Placeholder(placeholder) = value
            && let Some(slot @ None) = index_of(&placeholder.id).and_then(|index| types.get_mut(index))
        {
            *slot = values.iter().filter_map(|other| other.get_type(schema).ok()).find(|kind| !kind.is_null());
        }
    }
}

/// Replaces the calls by `values`.
pub(super) fn bind(plan: LogicalPlan, values: &[ScalarValue]) -> PlanResult<LogicalPlan> {
    let mut replace = |expr: Expr| {
        expr.transform_up(|part| {
            let value = parameter_index(&part).and_then(|index| values.get(index));
            Ok(value.map_or(Transformed::no(part), |value| Transformed::yes(lit(value.clone()))))
        })
    };

    let bound = plan.transform_up_nested(|node| {
        let names = NamePreserver::new(&node);
        node.map_exprs(|expr| keep_names(&names, expr, &mut replace))
    });
    Ok(bound?.data)
}
