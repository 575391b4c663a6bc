//! Gives the times in a column of VALUES one precision, the highest. DataFusion rejects rows whose precisions differ, as they do in
//! `VALUES (TIMESTAMP '2024-01-01 00:00:00.5'), (NULL)`.

use sqlparser::ast::{CastKind, DataType, Expr, SetExpr, Value, Values};

use crate::parse::types::{arrow_type, field, time_digits};

/// Rewrites the VALUES of `set`, excluding its subqueries.
pub(crate) fn unify_precisions(set: &mut SetExpr) {
    match set {
        SetExpr::Values(values) => {
            let width = values.rows.iter().map(|row| row.content.len()).min().unwrap_or(0);
            for column in 0..width {
                unify(values, column);
            }
        }
        SetExpr::SetOperation { left, right, .. } => {
            unify_precisions(left);
            unify_precisions(right);
        }
        _ => {}
    }
}

fn unify(values: &mut Values, column: usize) {
    let Some(widest) = widest_type(values.rows.iter().map(|row| &row.content[column])) else { return };
    for value in values.rows.iter_mut().map(|row| &mut row.content[column]) {
        if declared_type(value).and_then(digits) != digits(&widest) {
            let expr = Box::new(value.clone());
            *value = Expr::Cast { kind: CastKind::Cast, expr, data_type: widest.clone(), array: false, format: None };
        }
    }
}

/// `None` unless all values but NULLs declare the same kind of time and a precision: a cast of any other might lose digits.
fn widest_type<'a>(values: impl Iterator<Item = &'a Expr>) -> Option<DataType> {
    let values = values.filter(|value| !matches!(value, Expr::Value(literal) if literal.value == Value::Null));
    let types: Vec<_> = values.map(|value| declared_type(value).filter(|one| digits(one).is_some())).collect::<Option<_>>()?;
    let widest = *types.iter().max_by_key(|one| digits(one))?;
    types.iter().all(|one| arrow_type(one).ok() == arrow_type(widest).ok()).then(|| widest.clone())
}

fn declared_type(value: &Expr) -> Option<&DataType> {
    match value {
        Expr::TypedString(literal) => Some(&literal.data_type),
        Expr::Cast { data_type, .. } => Some(data_type),
        Expr::Nested(inner) => declared_type(inner),
        _ => None,
    }
}

fn digits(data_type: &DataType) -> Option<u8> {
    time_digits(&field("", data_type, false).ok()?)
}
