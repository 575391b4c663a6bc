//! `FETCH FIRST n ROWS ONLY`, the standard's spelling of `LIMIT n`.

use sqlparser::ast::{Expr, LimitClause, Query, Value};

use super::tokens::span_of_node;
use crate::error::{Code, Diagnostic, Result};

/// Rewrites the clause of `query` itself.
pub(super) fn rewrite(query: &mut Query) -> Result<()> {
    let Some(fetch) = query.fetch.take() else { return Ok(()) };
    let place = span_of_node(&*query);
    match query.limit_clause.get_or_insert(LimitClause::LimitOffset { limit: None, offset: None, limit_by: Vec::new() }) {
        _ if fetch.with_ties || fetch.percent => {
            Err(Diagnostic::new(Code::UnsupportedOrder, "FETCH with TIES or PERCENT can't be run")
                .at(place)
                .hint("write QUALIFY rank() OVER (ORDER BY …) <= n, or compare cume_dist()"))
        }
        LimitClause::LimitOffset { limit: limit @ None, .. } => {
            *limit = Some(fetch.quantity.unwrap_or_else(|| Expr::value(Value::Number("1".to_owned(), false))));
            Ok(())
        }
        _ => Err(Diagnostic::new(Code::Syntax, "the query has both LIMIT and FETCH").at(place).hint("leave one of them out")),
    }
}
