//! PostgreSQL's functions and argument lists that are written in terms of ours.

use sqlparser::ast::{Expr, Function, FunctionArg, FunctionArgExpr, FunctionArguments, Spanned, Value};

use super::synonyms::{filled, text_of};
use crate::error::{Code, Diagnostic, Result};
use crate::functions::AT_TIME_ZONE;
use crate::normalize::flink::by_type::ByType;
use crate::parse::expressions::calls::call;
use crate::parse::names;

/// The parameters of `make_interval`.
const INTERVAL_FIELDS: [&str; 7] = ["years", "months", "weeks", "days", "hours", "mins", "secs"];

/// The replacement for `expr`, if it is such a form. `is_defined` tells whether the user has a function of a lower-case name.
pub(super) fn expand(expr: &Expr, is_defined: &dyn Fn(&str) -> bool) -> Result<Option<Expr>> {
    if let Expr::Substring { substring_from: Some(from), substring_for: None, shorthand: false, .. } = expr {
        let is_number = matches!(from.as_ref(), Expr::Value(written) if matches!(written.value, Value::Number(..)));
        return Ok((!is_number).then(|| ByType::PatternSubstring.of(expr)));
    }

    let Some((name, arguments)) = without_clauses(expr) else { return Ok(None) };
    if name == "make_interval" && !is_defined(&name) {
        return Ok(Some(call("interval_of_fields", expr.span(), interval_fields(arguments)?)));
    }

    let Some(values) = arguments.iter().map(positional).collect::<Option<Vec<_>>>() else { return Ok(None) };
    match (name.as_str(), values.as_slice()) {
        ("age", [_]) => filled("age(current_date, $1)", &values, expr).map(Some),
        ("statement_timestamp" | "transaction_timestamp", []) if !is_defined(&name) => {
            Ok(Some(call("now", expr.span(), Vec::new())))
        }
        ("make_time", &[hours, minutes, seconds]) if let Some(whole) = without_zero_fraction(seconds) => {
            filled(&format!("make_time($1, $2, {whole})"), &[hours, minutes], expr).map(Some)
        }
        ("timezone", &[zone, time]) if !is_defined(&name) => {
            let time = if text_of(time).is_some() { filled("CAST($1 AS TIMESTAMP_LTZ)", &[time], time)? } else { time.clone() };
            Ok(Some(call(AT_TIME_ZONE, expr.span(), vec![time, zone.clone()])))
        }
        ("coalesce" | "greatest" | "least", _)
            if values.iter().any(|value| text_of(value).is_some_and(|text| !text.is_empty())) =>
        {
            Ok(Some(ByType::Alternatives.of(expr)))
        }
        _ => Ok(None),
    }
}

/// The digits before the point of a literal such as `30.0`.
fn without_zero_fraction(number: &Expr) -> Option<&str> {
    let Expr::Value(written) = number else { return None };
    let Value::Number(digits, _) = &written.value else { return None };
    digits.trim_end_matches('0').strip_suffix('.').filter(|whole| !whole.is_empty())
}

/// The name in lower case and the arguments of a call without OVER, FILTER, DISTINCT or the like.
fn without_clauses(expr: &Expr) -> Option<(String, &[FunctionArg])> {
    let Expr::Function(Function {
        name,
        args: FunctionArguments::List(list),
        over: None,
        filter: None,
        null_treatment: None,
        within_group,
        ..
    }) = expr
    else {
        return None;
    };

    let is_plain = name.0.len() == 1 && within_group.is_empty() && list.duplicate_treatment.is_none() && list.clauses.is_empty();
    is_plain.then(|| (names::last(name).to_ascii_lowercase(), list.args.as_slice()))
}

fn positional(argument: &FunctionArg) -> Option<&Expr> {
    if let FunctionArg::Unnamed(FunctionArgExpr::Expr(value)) = argument { Some(value) } else { None }
}

/// All arguments of `make_interval` in their order, with 0 for those that are left out.
fn interval_fields(arguments: &[FunctionArg]) -> Result<Vec<Expr>> {
    let position_of = |name: &str| INTERVAL_FIELDS.iter().position(|field| field.eq_ignore_ascii_case(name));
    let mut fields: [Option<Expr>; INTERVAL_FIELDS.len()] = Default::default();
    let mut has_names = false;
    for (index, argument) in arguments.iter().enumerate() {
        let (position, value) = match argument {
            FunctionArg::Unnamed(value) => ((!has_names).then_some(index), value),
            FunctionArg::Named { name, arg, .. } | FunctionArg::ExprNamed { name: Expr::Identifier(name), arg, .. } => {
                has_names = true;
                (position_of(&name.value), arg)
            }
            FunctionArg::ExprNamed { arg, .. } => (None, arg),
        };

        let (Some(field @ None), FunctionArgExpr::Expr(value)) = (position.and_then(|at| fields.get_mut(at)), value) else {
            return Err(Diagnostic::new(Code::InvalidArgument, format!("make_interval: unexpected argument `{argument}`"))
                .hint(format!("give each of {} at most once, and those with a name last", INTERVAL_FIELDS.join(", "))));
        };

        // A parameter or a literal would be taken for text.
        let is_open = matches!(value, Expr::Value(written) if !matches!(written.value, Value::Number(..) | Value::Boolean(_)));
        let template = if position == position_of("secs") { "CAST($1 AS DOUBLE)" } else { "CAST($1 AS INT)" };
        *field = Some(if is_open { filled(template, &[value], value)? } else { value.clone() });
    }

    let zero = || Expr::value(Value::Number("0".to_owned(), false));
    Ok(fields.into_iter().map(|field| field.unwrap_or_else(zero)).collect())
}
