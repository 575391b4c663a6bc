//! `SIMILAR TO`.

use datafusion::common::tree_node::Transformed;
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::{Expr, Like};

use crate::functions::{SIMILAR_TO, builtin};

/// SIMILAR TO follows the SQL standard; it is not a regex search.
pub(crate) fn similar_to(like: Like) -> Result<Transformed<Expr>> {
    let mut args = vec![*like.expr, *like.pattern];
    if let Some(escape) = like.escape_char {
        args.push(Expr::Literal(ScalarValue::Utf8View(Some(escape.to_string())), None));
    }
    let is_similar = builtin(SIMILAR_TO)?.call(args);
    Ok(Transformed::yes(if like.negated { Expr::Not(Box::new(is_similar)) } else { is_similar }))
}
