//! Aggregates that are written in terms of others: the JSON aggregates, and percentiles with an array of fractions.

use sqlparser::ast::{
    DuplicateTreatment, Expr, Function, FunctionArg, FunctionArgExpr, FunctionArguments, Ident, NullTreatment, ObjectName, Query,
    Spanned,
};

use super::synonyms::{filled, replace};
use crate::error::Result;
use crate::normalize::clauses::group_window;
use crate::parse::names;

/// Replaces each such call.
pub(crate) fn expand(query: &mut Query) -> Result<()> {
    replace(query, |expr| {
        let Expr::Function(call) = expr else { return Ok(None) };
        let name = names::last(&call.name).to_ascii_lowercase();
        let is_ordered = matches!(&call.args, FunctionArguments::List(list) if !list.clauses.is_empty());
        match name.as_str() {
            "approx_percentile" | "approx_quantile" => rename(call, "approx_percentile_cont"),
            "any_value" if is_ordered => {
                rename(call, "first_value");
                call.null_treatment.get_or_insert(NullTreatment::IgnoreNulls);
            }
            _ => {}
        }

        match name.trim_start_matches("approx_") {
            "percentile" | "percentile_cont" | "percentile_disc" | "quantile" | "quantile_cont" | "quantile_disc" => {
                percentiles(expr)
            }
            _ => json(&name, expr),
        }
    })
}

fn rename(call: &mut Function, name: &str) {
    call.name = ObjectName::from(vec![Ident::with_span(call.name.span(), name)]);
}

fn arguments(call: &Function) -> Option<Vec<&Expr>> {
    let FunctionArguments::List(list) = &call.args else { return None };
    list.args
        .iter()
        .map(|it| if let FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) = it { Some(expr) } else { None })
        .collect()
}

/// An array with a call for each fraction, or NULL if there are no values. The calls share their state.
fn percentiles(expr: &Expr) -> Result<Option<Expr>> {
    let Expr::Function(call) = expr else { return Ok(None) };
    let at = usize::from(call.within_group.is_empty());
    let Some(Expr::Array(fractions)) = arguments(call).and_then(|all| all.get(at).copied()) else { return Ok(None) };

    let with_fraction = |fraction: &Expr| {
        let mut call = call.clone();
        if let FunctionArguments::List(list) = &mut call.args {
            list.args[at] = FunctionArg::Unnamed(FunctionArgExpr::Expr(fraction.clone()));
        }
        Expr::Function(call)
    };

    let Some(first) = fractions.elem.first().map(with_fraction) else { return Ok(None) };
    let all = group_window::call("make_array", expr.span(), fractions.elem.iter().map(with_fraction).collect());
    filled("CASE WHEN $1 IS NOT NULL THEN $2 END", &[&first, &all], expr).map(Some)
}

/// Each row becomes an array or object of its own, and their contents are joined.
fn json(name: &str, expr: &Expr) -> Result<Option<Expr>> {
    const ARRAY: &str = "concat('[', coalesce(array_to_string($1, ','), ''), ']')";
    const OBJECT: &str = "concat('{', coalesce(array_to_string($1, ','), ''), '}')";

    let Expr::Function(call @ Function { args: FunctionArguments::List(list), .. }) = expr else { return Ok(None) };
    let Some(arguments) = arguments(call).filter(|_| call.within_group.is_empty()) else { return Ok(None) };

    let (single, whole) = match (name, arguments.len()) {
        ("json_arrayagg", 1) => ("json_array($1)", ARRAY),
        ("json_arrayagg_null", 1) => ("json_array_null($1)", ARRAY),
        ("json_objectagg", 2) => ("json_object($1, $2)", OBJECT),
        ("json_objectagg_absent", 2) => ("json_object_absent($1, $2)", OBJECT),
        _ => return Ok(None),
    };
    let member = format!("nullif(left(substr({single}, 2), -1), '')");

    // Without an order, a batch query would keep that of its input, which a job doesn't have.
    let order = match list.duplicate_treatment {
        _ if call.over.is_some() || !list.clauses.is_empty() => String::new(),
        Some(DuplicateTreatment::Distinct) => format!("ORDER BY {member}"),
        _ if whole == ARRAY => format!("ORDER BY TRY_CAST({member} AS DOUBLE), {member}"),
        _ => format!("ORDER BY $1, {member}"),
    };

    // Not `string_agg`: DataFusion needs all its calls in a query to have the same order.
    let mut members = filled(&format!("array_agg({member} {order})"), &arguments, expr)?;
    if let Expr::Function(Function { args: FunctionArguments::List(own), filter, over, null_treatment, .. }) = &mut members {
        own.clauses.extend(list.clauses.iter().cloned());
        own.duplicate_treatment = list.duplicate_treatment;
        *null_treatment = call.null_treatment;
        filter.clone_from(&call.filter);
        over.clone_from(&call.over);
    }

    filled(whole, &[&members], expr).map(Some)
}
