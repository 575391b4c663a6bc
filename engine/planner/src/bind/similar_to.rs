//! `SIMILAR TO`.

use arrow::datatypes::DataType;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result, ScalarValue};
use datafusion::logical_expr::{Expr, ExprSchemable, Like};

use crate::functions::{SIMILAR_TO, builtin};

/// SIMILAR TO follows the SQL standard; it is not a regex search.
pub(crate) fn similar_to(like: Like, schema: &DFSchema) -> Result<Transformed<Expr>> {
    // Types have been coerced already, so nothing else would cast the arguments.
    let as_view = |text: Expr| if text.any_column_refs() { text.cast_to(&DataType::Utf8View, schema) } else { Ok(text) };
    let mut args = vec![as_view(*like.expr)?, as_view(*like.pattern)?];
    if let Some(escape) = like.escape_char {
        args.push(Expr::Literal(ScalarValue::Utf8View(Some(escape.to_string())), None));
    }
    let is_similar = builtin(SIMILAR_TO)?.call(args);
    Ok(Transformed::yes(if like.negated { Expr::Not(Box::new(is_similar)) } else { is_similar }))
}
