//! Turns the clauses of JSON functions into plain calls.

use sqlparser::ast::{
    AccessExpr, CastKind, DataType, Expr, Function, FunctionArg, FunctionArgExpr, FunctionArgumentClause, FunctionArguments,
    JsonNullClause, ObjectNamePart, Spanned, Subscript, Value,
};

use super::function_forms;
use super::synonyms::{filled, text_of};
use crate::error::{Code, Diagnostic, Result};
use crate::functions::EMBEDDED_JSON;
use crate::functions::json_options::ERROR_ON_ERROR;
use crate::normalize::clauses::group_window::plain_call;
use crate::parse::expressions::calls::{call, string};
use crate::parse::names;
use crate::parse::tokens::span_of;

/// The functions whose result is a VARIANT in Flink.
const PARSERS: &[&str] = &["parse_json", "try_parse_json", "json_subscript"];
/// The other functions whose result is inserted into JSON without quotes.
#[rustfmt::skip]
const CONSTRUCTORS: &[&str] = &[
    "json", "json_object", "json_object_absent", "json_array", "json_array_null", "json_query", "json_query_with",
    "json_objectagg", "json_objectagg_absent", "json_arrayagg", "json_arrayagg_null",
];

fn is_call_of(expr: &Expr, functions: &[&str]) -> bool {
    matches!(expr, Expr::Function(call) if functions.contains(&names::last(&call.name).to_ascii_lowercase().as_str()))
}

/// Whether `expr` is a call that gives JSON as a STRING.
pub(super) fn gives_json(expr: &Expr) -> bool {
    is_call_of(expr, CONSTRUCTORS) || is_call_of(expr, PARSERS) || is_call_of(expr, &["to_json", "json_string"])
}

/// Marks a value as JSON.
pub(in crate::normalize) fn as_embedded(json: Expr) -> Expr {
    call("named_struct", json.span(), vec![string(EMBEDDED_JSON), json])
}

/// Rewrites a call of a JSON function, or subscripts on parsed JSON.
pub(in crate::normalize) fn rewrite(expr: &mut Expr) -> Result<()> {
    match expr {
        Expr::Function(function) => {
            if let Some(data_type) = take_clauses(function)? {
                *expr = returning(expr, &data_type)?;
            }
        }
        Expr::CompoundFieldAccess { root, access_chain } if is_call_of(root, PARSERS) => {
            let span = root.span();
            let subscript = |json, access: &AccessExpr| match access {
                AccessExpr::Subscript(Subscript::Index { index }) => {
                    Some(call("json_subscript", span, vec![json, index.clone()]))
                }
                _ => None,
            };
            if let Some(value) = access_chain.iter().try_fold(root.as_ref().clone(), subscript) {
                *expr = value;
            }
        }
        _ => {}
    }

    Ok(())
}

/// Moves ON NULL into the function's name and prepares its values. Returns the type after RETURNING.
fn take_clauses(function: &mut Function) -> Result<Option<DataType>> {
    let ([ObjectNamePart::Identifier(name)], FunctionArguments::List(list)) =
        (function.name.0.as_mut_slice(), &mut function.args)
    else {
        return Ok(None);
    };

    let lower = name.value.to_ascii_lowercase();
    let is_array = matches!(&*lower, "json_array" | "json_arrayagg");
    let is_object = matches!(&*lower, "json_object" | "json_objectagg");
    let is_other = matches!(&*lower, "json_value" | "json_value_with" | "json_query_with" | "json_string");
    if name.quote_style.is_some() || !(is_array || is_object || is_other) {
        return Ok(None);
    }

    let mut suffix = "";
    let mut returning = None;
    for clause in std::mem::take(&mut list.clauses) {
        match clause {
            FunctionArgumentClause::JsonNullClause(JsonNullClause::AbsentOnNull) if is_object => suffix = "_absent",
            FunctionArgumentClause::JsonNullClause(JsonNullClause::NullOnNull) if is_array => suffix = "_null",
            FunctionArgumentClause::JsonNullClause(_) if !is_other => {}
            FunctionArgumentClause::JsonReturningClause(clause) => returning = Some(clause.data_type),
            FunctionArgumentClause::OrderBy(_) if lower.ends_with("agg") => list.clauses.push(clause),
            other => {
                let error = Diagnostic::new(Code::Unsupported, format!("{}: `{other}` is not supported", name.value));
                return Err(error.at(span_of(name.span)).hint("remove the clause"));
            }
        }
    }

    for (at, arg) in list.args.iter_mut().enumerate() {
        let FunctionArg::Unnamed(FunctionArgExpr::Expr(value)) = arg else { continue };
        let is_value = is_array || is_object && at % 2 == 1 || lower == "json_string";
        if is_value && (is_call_of(value, CONSTRUCTORS) || is_call_of(value, PARSERS)) {
            *value = as_embedded(value.clone());
        } else if lower == "json_value_with" && at > 2 && !is_null(value) {
            // Not a CAST, which has Flink's upper-case booleans under 'sql.functions'.
            *value = filled("('' || $1)", &[value], value)?;
        }
    }

    name.value = lower + suffix;
    Ok(returning)
}

fn is_null(expr: &Expr) -> bool {
    matches!(expr, Expr::Value(value) if value.value == Value::Null)
}

/// Converts a call's text to a type. A value that doesn't convert is handled as ON ERROR says.
fn returning(text: &Expr, data_type: &DataType) -> Result<Expr> {
    let cast = |kind, value: &Expr| -> Result<Expr> {
        let mut cast =
            Expr::Cast { kind, expr: Box::new(value.clone()), data_type: data_type.clone(), array: false, format: None };
        function_forms::rewrite(&mut cast)?;
        Ok(cast)
    };

    let parts = plain_call(text).filter(|(name, _)| name.value.ends_with("_with"));
    let Some((name, [_, _, options, _, on_error])) = parts.as_ref().map(|(name, args)| (name, args.as_slice())) else {
        return cast(CastKind::TryCast, text);
    };

    if name.value == "json_query_with" && matches!(data_type, DataType::Array(_)) {
        cast(CastKind::Cast, &call("json_element_texts", name.span, vec![text.clone()]))
    } else if text_of(options).is_some_and(|options| options.contains(ERROR_ON_ERROR)) {
        cast(CastKind::Cast, text)
    } else if is_null(on_error) {
        cast(CastKind::TryCast, text)
    } else {
        let value = cast(CastKind::TryCast, text)?;
        let default = cast(CastKind::Cast, on_error)?;
        filled("CASE WHEN $1 IS NOT NULL THEN coalesce($2, $3) END", &[text, &value, &default], text)
    }
}
