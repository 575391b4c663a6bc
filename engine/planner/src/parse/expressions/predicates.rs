//! Predicates that sqlparser doesn't know: `ISNULL`, and as calls `IS JSON` and `BETWEEN SYMMETRIC`.

use sqlparser::ast::{Expr, UnaryOperator};
use sqlparser::parser::{Parser, ParserError};
use sqlparser::tokenizer::Token;

use super::calls::{call, string};
use super::json::accept;
use crate::parse::keyword::is_word;
use crate::parse::marker::marker;

/// `x BETWEEN SYMMETRIC a AND b` as a function of x, a and b.
pub(crate) const BETWEEN_SYMMETRIC: &str = marker!("BETWEEN SYMMETRIC");
/// The values of `WHEN a, b THEN` as a function.
pub(crate) const WHEN_LIST: &str = marker!("WHEN");

/// Parses such a predicate if one comes after `left`.
pub(in crate::parse) fn after(parser: &mut Parser<'_>, left: &Expr) -> Option<Result<Expr, ParserError>> {
    let span = parser.peek_token_ref().span;
    if accept(parser, "ISNULL") {
        return Some(Ok(Expr::IsNull(Box::new(left.clone()))));
    }

    if let Some(is_negated) =
        [("IS JSON", false), ("IS NOT JSON", true)].into_iter().find_map(|(words, not)| accept(parser, words).then_some(not))
    {
        let kind = ["VALUE", "SCALAR", "ARRAY", "OBJECT"].into_iter().find(|kind| accept(parser, kind)).unwrap_or("VALUE");
        return Some(Ok(negate_if(is_negated, call("is_json_kind", span, vec![left.clone(), string(kind)]))));
    }

    let is_negated = is_word(&parser.peek_token_ref().token, "NOT");
    let [between, kind, next] = [0, 1, 2].map(|at| &parser.peek_nth_token_ref(at + usize::from(is_negated)).token);
    let is_symmetric = is_word(kind, "SYMMETRIC");
    let is_column = is_word(next, "AND") || *next == Token::Period;
    if !is_word(between, "BETWEEN") || is_column || !(is_symmetric || is_word(kind, "ASYMMETRIC")) {
        return None;
    }

    for _ in 0..2 + usize::from(is_negated) {
        parser.advance_token();
    }

    Some(parser.parse_between(left.clone(), is_negated).map(|parsed| match parsed {
        Expr::Between { expr, low, high, .. } if is_symmetric => {
            negate_if(is_negated, call(BETWEEN_SYMMETRIC, span, vec![*expr, *low, *high]))
        }
        plain => plain,
    }))
}

fn negate_if(is_negated: bool, expr: Expr) -> Expr {
    if is_negated { Expr::Nested(Box::new(Expr::UnaryOp { op: UnaryOperator::Not, expr: Box::new(expr) })) } else { expr }
}
