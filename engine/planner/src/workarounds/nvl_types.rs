//! DataFusion's `nvl` and `ifnull` know few types, and make a DOUBLE of a DECIMAL and a STRING of a time. Its `nvl2` converts the
//! result to the type of the argument that it only tests.

use datafusion::common::DFSchema;
use datafusion::functions::core::expr_fn::coalesce;
use datafusion::logical_expr::{Expr, ExprSchemable, when};

/// The same call with the type of its values, if `expr` is one that has another type.
pub(crate) fn retyped(expr: &Expr, schema: &DFSchema) -> Option<Expr> {
    let Expr::ScalarFunction(call) = expr else { return None };
    let (values, exact) = match (call.name(), &call.args[..]) {
        ("nvl", values) => (values, coalesce(values.to_vec())),
        ("nvl2", [tested, values @ ..]) => {
            (values, when(tested.clone().is_not_null(), values.first()?.clone()).otherwise(values.last()?.clone()).ok()?)
        }
        _ => return None,
    };

    let given = expr.get_type(schema).ok()?;
    let wanted = coalesce(values.to_vec()).get_type(schema).ok()?;
    (given != wanted && !wanted.is_null() && !(given.is_string() && wanted.is_string())).then_some(exact)
}

#[cfg(test)]
mod tests {
    #[test]
    fn datafusion_still_changes_the_types() {
        let sql = "SELECT arrow_typeof(nvl(1.5, 0.5)), arrow_typeof(nvl2('a', 1, 2))";
        assert_eq!(crate::workarounds::in_datafusion(sql).expect("it runs"), "Float64,Utf8");
    }
}
