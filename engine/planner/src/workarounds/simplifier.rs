//! DataFusion's simplifier changes the value of some expressions. They are shielded from it by an identity function.
//!
//! | expression | what the simplifier does |
//! |---|---|
//! | a narrowing cast, compared with a constant | drops the cast |
//! | two IN lists on one operand | merges them as if there were no NULL, and no two items were equal |
//! | `x ~ '.*'`; a pattern with a literal backslash | gives false for NULL; makes the backslash an escape of LIKE |
//! | `a # a`, `a & -a`, `-(a & b)` | gives 0 for NULL; takes `-` for the bitwise NOT |
//! | `d * 0`, `d % 1` of a DECIMAL that can't be NULL | gives a 0 of another type; gives 0 for a fraction |
//! | a CASE of conditions | turns it into AND and OR, which don't guard what can fail |
//! | a comparison of constant floats | compares their bits; the operands are [normalized](super::compared_floats) first |
//! | `regexp_like` | turns it into `~`, and goes on as above |
//! | `floor(x) = 3` | turns it into a range, which draws a random `x` twice |
//! | `log(a, a)`, `log(a, 1)`, `power(a, log(a, b))` | gives 1, 0 and `b`, also where the logarithm is undefined |
//!
//! The other functions that rewrite themselves keep their values, except for [`coalesce`](super::repeated_arguments).

use std::collections::HashMap;

use arrow::datatypes::DataType;
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::expr::ScalarFunction;
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{BinaryExpr, Cast, Expr, ExprSchemable, LogicalPlan, Operator, TryCast, Volatility, lit};
use datafusion::optimizer::OptimizerConfig;

use super::compared_floats::{compares_constants, with_normalized_operands};
use crate::expr::fallible::{is_partial, is_widening};
use crate::expr::identity::Identity;
use crate::expr::kept_names::keep_names;
use crate::expr::rule::{Rewritten, Rule};
use crate::expr::{any_expression, literal};
use crate::settings::logical_rules::LogicalRules;
use crate::settings::version::PlanRule;
use crate::tree::{PlanWalk, Walk};

const SHIELD: &str = "shield";

/// Wraps `SimplifyExpressions`.
pub(crate) fn simplify_exactly(rule: &Rule, plan: LogicalPlan, config: &dyn OptimizerConfig) -> Rewritten {
    let may_differ = match &plan {
        LogicalPlan::Values(_) => any_expression(&plan, |cell| cell.exists(|part| Ok(compares_constants(part))).unwrap_or(true)),
        _ => !plan.inputs().is_empty() && any_expression(&plan, may_need_shields),
    };
    if !may_differ {
        return rule.rewrite(plan, config);
    }

    let schema = merge_schema(&plan.inputs());
    let names = NamePreserver::new(&plan);
    let rules = LogicalRules::of(&config.options());
    let hidden = plan.clone().map_exprs(|expr| keep_names(&names, expr, &mut |expr| with_shields(expr, &schema, &rules)))?;
    let plain = rule.rewrite(plan, config);
    if !hidden.transformed {
        return plain;
    }

    let exact = rule.rewrite(hidden.data, config)?.data.map_exprs(without_shields)?.data;
    let exprs = |plan: &LogicalPlan| plan.expressions().into_iter().map(|expr| expr.unalias_nested().data).collect::<Vec<_>>();
    let differs = !plain.as_ref().is_ok_and(|plain| exprs(&plain.data) == exprs(&exact));
    if differs && rules.uses(PlanRule::ExactSimplification) {
        return Ok(Transformed::yes(exact));
    }

    plain
}

/// Applies `simplify` to one expression, outside the optimizer.
pub(crate) fn exactly(
    expr: Expr,
    schema: &DFSchema,
    rules: &LogicalRules,
    simplify: impl Fn(Expr) -> Result<Expr>,
) -> Result<Expr> {
    let hidden = with_shields(expr.clone(), schema, rules)?;
    let plain = simplify(expr);
    if !hidden.transformed {
        return plain;
    }
    let exact = without_shields(simplify(hidden.data)?)?.data;
    if plain.as_ref().ok() != Some(&exact) && rules.uses(PlanRule::ExactSimplification) { Ok(exact) } else { plain }
}

fn is_regex(op: Operator) -> bool {
    matches!(op, Operator::RegexMatch | Operator::RegexIMatch | Operator::RegexNotMatch | Operator::RegexNotIMatch)
}

fn is_bitwise(op: Operator) -> bool {
    matches!(op, Operator::BitwiseAnd | Operator::BitwiseOr | Operator::BitwiseXor)
}

fn may_need_shields(expr: &Expr) -> bool {
    let step = |part: &Expr| match part {
        Expr::Cast(_) | Expr::TryCast(_) => part.any_column_refs(),
        Expr::InList(_) | Expr::Case(_) | Expr::Not(_) => true,
        Expr::ScalarFunction(call) => matches!(call.name(), "regexp_like" | "floor" | "log" | "power"),
        Expr::BinaryExpr(binary) => {
            matches!(binary.op, Operator::Or | Operator::Multiply | Operator::Modulo)
                || is_regex(binary.op)
                || is_bitwise(binary.op)
        }
        _ => false,
    };
    expr.exists(|part| Ok(step(part) || compares_constants(part))).unwrap_or(true)
}

fn with_shields(expr: Expr, schema: &DFSchema, rules: &LogicalRules) -> Result<Transformed<Expr>> {
    let mut lists = HashMap::new();
    count_lists(&expr, None, &mut lists)?;
    let repeated: Vec<Expr> = lists.into_iter().filter(|(_, count)| *count > 1).map(|(operand, _)| operand.clone()).collect();
    let expr = if repeated.is_empty() { Transformed::no(expr) } else { shield_lists(expr, None, &repeated)? };

    let step = |part| match part {
        _ if compares_constants(&part) => with_normalized_operands(part, schema),
        Expr::ScalarFunction(call) => Ok(shield_call(call, rules)),
        _ => Ok(shield_step(part, schema)),
    };
    expr.transform_data(|expr| expr.transform_up(step))
}

fn shield_step(mut expr: Expr, schema: &DFSchema) -> Transformed<Expr> {
    let wrap = |inner: &mut Expr, volatility| *inner = shield(std::mem::take(inner), volatility);
    match &mut expr {
        Expr::Cast(Cast { expr: inner, field }) | Expr::TryCast(TryCast { expr: inner, field })
            if inner.any_column_refs() && !inner.get_type(schema).is_ok_and(|from| is_widening(&from, field.data_type())) =>
        {
            return Transformed::yes(shield(expr, Volatility::Immutable));
        }
        Expr::BinaryExpr(BinaryExpr { left, op, right })
            if is_regex(*op) && left.any_column_refs() && !is_safe_pattern(right) =>
        {
            wrap(right, Volatility::Volatile);
        }
        // The simplifier never takes two volatile calls for the same value.
        Expr::BinaryExpr(BinaryExpr { left, op, right }) if is_bitwise(*op) && right.any_column_refs() => {
            if left.any_column_refs() {
                wrap(left, Volatility::Volatile);
            }
            wrap(right, Volatility::Volatile);
        }
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::Multiply | Operator::Modulo, right }) => {
            let mut is_changed = false;
            for operand in [left, right] {
                if operand.any_column_refs() && matches!(operand.get_type(schema), Ok(DataType::Decimal128(..))) {
                    **operand = as_nullable(std::mem::take(operand.as_mut()));
                    is_changed = true;
                }
            }
            return Transformed::new_transformed(expr, is_changed);
        }
        Expr::Negative(inner) if matches!(inner.as_ref(), Expr::BinaryExpr(binary) if is_bitwise(binary.op)) => {
            wrap(inner, Volatility::Immutable);
        }
        Expr::Case(case) if case.expr.is_none() => {
            let whens = case.when_then_expr.iter().skip(1).map(|(when, _)| when);
            let values = case.when_then_expr.iter().map(|(_, then)| then).chain(&case.else_expr);
            let conditions = values.filter(|value| matches!(value.get_type(schema), Ok(DataType::Boolean)));
            if !whens.chain(conditions).any(|guarded| is_partial(guarded, schema)) {
                return Transformed::no(expr);
            }
            // `CASE true WHEN …` has the same value, and is left alone.
            case.expr = Some(Box::new(shield(lit(true), Volatility::Volatile)));
        }
        _ => return Transformed::no(expr),
    }

    Transformed::yes(expr)
}

fn shield_call(mut call: ScalarFunction, rules: &LogicalRules) -> Transformed<Expr> {
    let varies = |expr: &Expr| expr.any_column_refs() || expr.is_volatile();
    // The argument to hide, or else the whole call.
    let hidden = match (call.name(), call.args.as_slice()) {
        ("regexp_like", [text, pattern, ..]) if varies(text) && !is_safe_pattern(pattern) => Some(1),
        ("floor", [value]) if value.is_volatile() => None,
        ("log", [base, _]) if varies(base) => Some(1),
        ("power", [_, Expr::ScalarFunction(inner)]) if inner.name() == "log" && inner.args.iter().any(varies) => Some(1),
        _ => return Transformed::no(Expr::ScalarFunction(call)),
    };

    if !rules.uses(PlanRule::ExactCalls) {
        return Transformed::no(Expr::ScalarFunction(call));
    }
    let Some(at) = hidden else { return Transformed::yes(shield(Expr::ScalarFunction(call), Volatility::Immutable)) };

    call.args[at] = shield(std::mem::take(&mut call.args[at]), Volatility::Volatile);
    Transformed::yes(Expr::ScalarFunction(call))
}

fn is_safe_pattern(pattern: &Expr) -> bool {
    match literal(pattern).map(|value| value.try_as_str().flatten()) {
        Some(Some(text)) => text != ".*" && ![r"\\", r"\x", r"\u", r"\U"].iter().any(|escape| text.contains(escape)),
        Some(None) => true,
        None => pattern.any_column_refs(),
    }
}

fn connective(expr: &Expr) -> Option<Operator> {
    match expr {
        Expr::BinaryExpr(BinaryExpr { op: op @ (Operator::And | Operator::Or), .. }) => Some(*op),
        _ => None,
    }
}

/// The only operand that a condition tests for equality, if that is all it does.
fn tested(expr: &Expr) -> Option<&Expr> {
    match expr {
        Expr::InList(list) => Some(uncast(&list.expr)),
        Expr::Not(inner) => tested(inner),
        Expr::BinaryExpr(BinaryExpr { left, op, right }) => match (op, left.any_column_refs(), right.any_column_refs()) {
            (Operator::And | Operator::Or, true, true) => tested(right).filter(|operand| tested(left) == Some(operand)),
            (Operator::And | Operator::Or, true, false) => tested(left),
            (Operator::And | Operator::Or, false, true) => tested(right),
            (Operator::Eq | Operator::NotEq, true, false) => Some(uncast(left)),
            (Operator::Eq | Operator::NotEq, false, true) => Some(uncast(right)),
            (op, true, false) if is_regex(*op) => Some(uncast(left)),
            _ => None,
        },
        _ => None,
    }
}

/// The simplifier removes casts from operands before it merges their lists.
fn uncast(expr: &Expr) -> &Expr {
    match expr {
        Expr::Cast(Cast { expr, .. }) | Expr::TryCast(TryCast { expr, .. }) => uncast(expr),
        other => other,
    }
}

/// The operand of an expression that is or may become an IN list, unless the connective `above` can only unite it with others.
fn list_operand(expr: &Expr, above: Option<Operator>) -> Option<&Expr> {
    let is_list = match expr {
        Expr::InList(list) => above != Some(if list.negated { Operator::And } else { Operator::Or }),
        Expr::BinaryExpr(binary) if is_regex(binary.op) => true,
        _ => connective(expr).is_some_and(|op| above != Some(op)),
    };
    if is_list { tested(expr) } else { None }
}

/// Counts the lists on each operand. A list that is united with others counts, too, since it may meet another kind of list.
fn count_lists<'e>(expr: &'e Expr, above: Option<Operator>, lists: &mut HashMap<&'e Expr, usize>) -> Result<()> {
    let operand = if matches!(expr, Expr::InList(_)) { tested(expr) } else { list_operand(expr, above) };
    if let Some(operand) = operand {
        *lists.entry(operand).or_default() += 1;
    }
    let op = connective(expr);
    expr.apply_children(|child| count_lists(child, op, lists).map(|()| TreeNodeRecursion::Continue))?;
    Ok(())
}

fn shield_lists(expr: Expr, above: Option<Operator>, repeated: &[Expr]) -> Result<Transformed<Expr>> {
    let is_list = list_operand(&expr, above).is_some_and(|operand| repeated.contains(operand));
    let op = connective(&expr);
    let done = expr.map_children(|child| shield_lists(child, op, repeated))?;
    Ok(if is_list { Transformed::yes(shield(done.data, Volatility::Immutable)) } else { done })
}

fn without_shields(expr: Expr) -> Result<Transformed<Expr>> {
    let is_shield = |expr: &Expr| matches!(expr, Expr::ScalarFunction(call) if Identity::is(SHIELD, &call.func));
    let unwrap = |mut part: Expr| {
        let mut is_changed = false;
        while is_shield(&part)
            && let Expr::ScalarFunction(call) = &mut part
        {
            part = call.args.remove(0);
            is_changed = true;
        }

        if let Expr::Case(case) = &mut part {
            is_changed |= case.expr.take_if(|operand| is_shield(operand) && literal_true(operand)).is_some();
        }
        Ok(Transformed::new_transformed(part, is_changed))
    };
    expr.transform_down(unwrap)
}

fn literal_true(shield: &Expr) -> bool {
    matches!(shield, Expr::ScalarFunction(call) if call.args == [lit(true)])
}

/// An immutable shield around a constant is folded; a volatile one stays.
fn shield(expr: Expr, volatility: Volatility) -> Expr {
    Identity::call(SHIELD, expr, volatility)
}

/// A shield against the rules for values that can't be NULL.
fn as_nullable(expr: Expr) -> Expr {
    Identity::nullable(SHIELD, expr)
}

#[cfg(test)]
mod tests {
    #[test]
    fn datafusion_still_changes_these_values() {
        let rows = r"(VALUES (2.004, 0, 'a\b', 6), (2.000, NULL, NULL, 1)) t(d, n, s, m)";
        for (expr, wrong) in [
            ("CAST(d AS DECIMAL(8, 2)) = 2.00", Some("false;true")),
            ("n NOT IN (1, 2) OR n NOT IN (3, 4)", Some("true;true")),
            ("s ~ '.*'", Some("true;false")),
            (r"s ~ 'a\\b'", Some("false;")),
            ("regexp_like(s, '.*')", Some("true;false")),
            ("n ^ n", Some("0;0")),
            ("coalesce(d, 0.5) % 1 = 0", Some("true;true")),
            ("CASE WHEN m <> 1 THEN 10 / (m - 1) > 1 ELSE false END", None),
        ] {
            let result = crate::workarounds::in_datafusion(&format!("SELECT {expr} FROM {rows}"));
            assert_eq!(result.ok().as_deref(), wrong, "{expr}");
        }
    }
}
