//! `text LIKE ANY (patterns)`, also with ALL, NOT, ILIKE and the operators of regular expressions.

use sqlparser::ast::{BinaryOperator, Expr, FunctionArguments, Spanned, Value};

use super::array_query;
use super::clauses::group_window::plain_call;
use super::functions::synonyms::filled;
use crate::error::Result;
use crate::parse::expressions::calls::{call, string};
use crate::parse::expressions::literals;

struct Search<'e> {
    text: &'e Expr,
    /// As PostgreSQL spells it: `!~~*` for NOT ILIKE.
    operator: String,
    patterns: &'e Expr,
    needs_all: bool,
}

/// Rewrites `expr` itself, not its children.
pub(super) fn rewrite(expr: &mut Expr) -> Result<()> {
    let Some(Search { text, operator, patterns, needs_all }) = search(expr) else { return Ok(()) };
    let patterns = as_array(patterns)?;
    let any = |operator: &str| call("matches_any_pattern", expr.span(), vec![text.clone(), patterns, string(operator)]);

    *expr = if needs_all {
        let opposite = operator.strip_prefix('!').map_or_else(|| format!("!{operator}"), str::to_owned);
        filled("(NOT $1)", &[&any(&opposite)], text)?
    } else {
        any(&operator)
    };
    Ok(())
}

fn search(expr: &Expr) -> Option<Search<'_>> {
    match expr {
        Expr::Like { negated, any, expr: text, pattern, escape_char: None }
        | Expr::ILike { negated, any, expr: text, pattern, escape_char: None } => {
            // The parser takes ALL for a function.
            let patterns = match plain_call(pattern) {
                _ if *any => pattern.as_ref(),
                Some((name, args)) if name.value.eq_ignore_ascii_case("all") && args.len() == 1 => args[0],
                _ => return None,
            };
            let like = if matches!(expr, Expr::Like { .. }) { "~~" } else { "~~*" };
            let operator = if *negated { format!("!{like}") } else { like.to_owned() };
            Some(Search { text, operator, patterns, needs_all: !any })
        }
        Expr::AnyOp { left, compare_op, right, .. } | Expr::AllOp { left, compare_op, right } if is_match(compare_op) => {
            let needs_all = matches!(expr, Expr::AllOp { .. });
            Some(Search { text: left, operator: compare_op.to_string(), patterns: right, needs_all })
        }
        _ => None,
    }
}

fn is_match(operator: &BinaryOperator) -> bool {
    use BinaryOperator as Op;

    matches!(operator, Op::PGLikeMatch | Op::PGILikeMatch | Op::PGNotLikeMatch | Op::PGNotILikeMatch)
        || matches!(operator, Op::PGRegexMatch | Op::PGRegexIMatch | Op::PGRegexNotMatch | Op::PGRegexNotIMatch)
}

/// A literal or a parameter stands for an array, and so do the rows of a query.
fn as_array(patterns: &Expr) -> Result<Expr> {
    let is_parameter = matches!(patterns, Expr::Value(written) if matches!(written.value, Value::Placeholder(_)));
    match patterns {
        Expr::Nested(inner) => as_array(inner),
        Expr::Subquery(query) => {
            let mut array = call("array", patterns.span(), Vec::new());
            if let Expr::Function(function) = &mut array {
                function.args = FunctionArguments::Subquery(query.clone());
            }
            array_query::rewrite(&mut array)?;
            Ok(array)
        }
        _ if is_parameter || literals::string(patterns).is_some() => filled("CAST($1 AS STRING[])", &[patterns], patterns),
        _ => Ok(patterns.clone()),
    }
}
