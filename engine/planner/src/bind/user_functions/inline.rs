//! Replaces the calls of user functions, before types are resolved.
//!
//! A call whose arguments are columns and constants becomes the body, which the optimizer then sees. Any other becomes a call of
//! the compiled body. So each argument is computed once, and nested calls do not multiply the size of the plan.

use std::sync::Arc;

use arrow::datatypes::{DataType, Field, FieldRef, Schema};
use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::common::{DFSchema, DataFusionError, Result};
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{Cast, EmptyRelation, Expr, ExprSchemable, LogicalPlan, ScalarUDF, ident};

use super::declared::Declared;
use crate::compile::physical;
use crate::expr::clock::time_function;
use crate::expr::fallible::is_partial;
use crate::expr::kept_names::keep_names;
use crate::expr::short_circuit::short_circuited;
use crate::expr::{any_expression, literal, project, unqualified};
use crate::parse::marker::marker;
use crate::tree::{PlanWalk, Walk};
use crate::user_functions::call::{Implementation, UserCall};

/// Resolves the calls, types and time zones of a plan.
type Analyze<'a> = &'a dyn Fn(LogicalPlan) -> Result<LogicalPlan>;

pub(crate) fn replace_calls(plan: LogicalPlan, analyze: Analyze<'_>) -> Result<LogicalPlan> {
    let has_call = |expr: &Expr| expr.exists(|part| Ok(Declared::called_by(part).is_some())).unwrap_or(true);
    let done = plan.transform_up_nested(|node| {
        if !any_expression(&node, has_call) {
            return Ok(Transformed::no(node));
        }
        let schema = merge_schema(&node.inputs());
        let names = NamePreserver::new(&node);
        node.map_exprs(|expr| keep_names(&names, expr, &mut |expr| replace_in(expr, &schema, analyze)))
    });
    done.data()
}

fn replace_in(expr: Expr, schema: &DFSchema, analyze: Analyze<'_>) -> Result<Transformed<Expr>> {
    let (Expr::ScalarFunction(call), Some(function)) = (&expr, Declared::called_by(&expr)) else {
        return expr.map_children(|child| replace_in(child, schema, analyze));
    };

    // This checks the arguments.
    expr.to_field(schema)?;
    let parameters = function.header.parameters.fields();
    let args: Vec<Expr> = call.args.iter().zip(parameters).map(|(arg, field)| converted(arg.clone(), field, schema)).collect();
    let replaced =
        if can_inline(function, &args)? { substituted(function, &args, |_| true)? } else { compiled(function, args, analyze)? };
    Ok(Transformed::yes(replace_in(replaced, schema, analyze)?.data))
}

/// Casts `value` to a declared type. The type of a number is not final before coercion, so it is always cast.
pub(super) fn converted(value: Expr, to: &FieldRef, schema: &DFSchema) -> Expr {
    let is_final = matches!(to.data_type(), DataType::Boolean | DataType::Timestamp(..) | DataType::Date32 | DataType::Utf8View);
    let is_same = |(_, from): (_, FieldRef)| from.data_type() == to.data_type() && from.metadata() == to.metadata();
    let field = Arc::new(to.as_ref().clone().with_name(""));
    if matches!(&value, Expr::Cast(cast) if cast.field == field) || is_final && value.to_field(schema).is_ok_and(is_same) {
        return value;
    }
    Expr::Cast(Cast { expr: Box::new(value), field })
}

fn can_inline(function: &Declared, args: &[Expr]) -> Result<bool> {
    if matches!(&function.body, Expr::ScalarFunction(call) if UserCall::of(&call.func).is_some()) {
        return Ok(true);
    }
    // The planner would refuse the `1 / 0` that a constant makes of a branch which is never taken.
    let has_branches = || function.body.exists(|part| Ok(matches!(part, Expr::Case(_)) || part.short_circuits()));
    Ok(args.iter().all(is_simple) && !(args.iter().any(is_constant) && has_branches()?))
}

fn is_constant(arg: &Expr) -> bool {
    literal(arg).is_some()
}

fn is_simple(arg: &Expr) -> bool {
    match arg {
        Expr::Column(_) | Expr::OuterReferenceColumn(..) | Expr::Literal(..) => true,
        Expr::Cast(cast) => is_simple(&cast.expr),
        Expr::ScalarFunction(call) => call.name() == "get_field" && call.args.iter().all(is_simple),
        _ => false,
    }
}

/// The body, with the chosen arguments in place of their parameters.
fn substituted(function: &Declared, args: &[Expr], is_chosen: fn(&Expr) -> bool) -> Result<Expr> {
    let done = function.body.clone().transform_up(|part| {
        let at = part.try_as_col().and_then(|column| function.header.parameters.index_of(&column.name).ok());
        Ok(at.map(|at| &args[at]).filter(|arg| is_chosen(arg)).cloned().map_or(Transformed::no(part), Transformed::yes))
    });
    done.data()
}

fn compiled(function: &Declared, mut args: Vec<Expr>, analyze: Analyze<'_>) -> Result<Expr> {
    let header = &function.header;
    // Some built-in functions need a constant, such as a unit or a pattern.
    let body = substituted(function, &args, is_constant)?;
    let input = LogicalPlan::EmptyRelation(EmptyRelation { produce_one_row: false, schema: unqualified(&header.parameters)? });
    let body = analyze(project(input, vec![body.alias(&header.name)])?)?.expressions().pop();
    let body = body.ok_or_else(|| DataFusionError::Internal("a function has lost its body".into()))?.unalias_nested().data;

    // Only the plan knows the current time, so it is passed as a further argument.
    let mut fields = header.parameters.fields().to_vec();
    let body = body.transform_up(|part| {
        if time_function(&part).is_none() {
            return Ok(Transformed::no(part));
        }
        let name = format!("{}{}", marker!("time"), fields.len());
        fields.push(Arc::new(Field::new(&name, part.get_type(&DFSchema::empty())?, true)));
        args.push(part);
        Ok(Transformed::yes(ident(name)))
    });

    let body = body?.data;
    let schema = unqualified(&Schema::new(fields))?;

    let is_volatile = body.is_volatile();
    let is_partial = is_partial(&body, &schema);
    let code = Implementation::Sql { body: physical(&short_circuited(body, &schema, false)?.data, &schema)?, is_partial };
    Ok(ScalarUDF::from(UserCall::new(&header.name, schema.inner().clone(), header.result.clone(), is_volatile, code)).call(args))
}
