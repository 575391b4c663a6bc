//! Gives Flink's results to calls that otherwise follow PostgreSQL.

use sqlparser::ast::ExactNumberInfo::None as Unset;
use sqlparser::ast::{
    AccessExpr, BinaryOperator, DataType, DateTimeField, ExactNumberInfo, Expr, Function, FunctionArg, FunctionArgExpr,
    FunctionArgumentClause, FunctionArguments, NullTreatment, Spanned, Subscript, VisitMut,
};

use super::by_type::ByType;
use super::{Call, forms, nulls, refusal};
use crate::error::Result;
use crate::functions::json_options::IGNORE_NULLS;
use crate::functions::{FLINK_UNIT, padded_time};
use crate::normalize::functions::json::as_embedded;
use crate::normalize::functions::synonyms::{filled, replace, text_of};
use crate::parse::expressions::calls::{call, string};
use crate::parse::types::arrow_type;

/// Rewrites each such call. It must run before other passes generate calls, which expect PostgreSQL's meaning.
/// `is_exact` says whether the job's plan version has the rule `flink-results`.
pub(crate) fn apply(node: &mut impl VisitMut, is_exact: &dyn Fn() -> bool) -> Result<()> {
    nulls::apply(node, is_exact);
    replace(node, |expr| {
        change_more_operands(expr, is_exact);
        change_operands(expr);
        match further_replacement(expr)? {
            Some(ours) if is_exact() => Ok(Some(ours)),
            _ => replacement(expr),
        }
    })
}

fn change_more_operands(expr: &mut Expr, is_exact: &dyn Fn() -> bool) {
    let pad = |text: &mut Expr| {
        if text_of(text).is_none_or(|text| padded_time(&text).is_some()) && is_exact() {
            *text = ByType::Padded.of(text);
        }
    };

    let name = Call::of(expr).map(|call| call.name).unwrap_or_default();
    match expr {
        Expr::Cast { data_type, .. }
            if matches!(data_type, DataType::Decimal(Unset) | DataType::Dec(Unset) | DataType::Numeric(Unset)) && is_exact() =>
        {
            *data_type = DataType::Decimal(ExactNumberInfo::PrecisionAndScale(10, 0));
        }
        Expr::Cast { expr: value, data_type, .. } => match arrow_type(data_type) {
            Ok(kind) if kind.is_temporal() && !matches!(data_type, DataType::Interval { .. }) => pad(value),
            Ok(kind) if kind.is_string() && !matches!(data_type, DataType::JSON | DataType::JSONB) && is_exact() => {
                **value = ByType::NestedText.of(value);
            }
            _ => {}
        },
        Expr::Function(Function { args: FunctionArguments::List(list), .. }) => match (name.as_str(), list.args.as_mut_slice()) {
            ("to_timestamp" | "to_date" | "unix_timestamp", [FunctionArg::Unnamed(FunctionArgExpr::Expr(text))])
            | ("date_format", [FunctionArg::Unnamed(FunctionArgExpr::Expr(text)), _])
                if Call::of(text).is_none_or(|inner| inner.name != "now") =>
            {
                pad(text);
            }
            ("timestampdiff", [FunctionArg::Unnamed(FunctionArgExpr::Expr(unit)), _, _]) => {
                let name = text_of(unit).unwrap_or_default().to_ascii_uppercase();
                if matches!(name.trim_end_matches('S'), "MONTH" | "QUARTER" | "YEAR") && is_exact() {
                    *unit = string(&format!("{FLINK_UNIT}{name}"));
                }
            }
            _ => {}
        },
        _ => {}
    }
}

/// The replacement that the rule `flink-results` has for `expr`.
fn further_replacement(expr: &Expr) -> Result<Option<Expr>> {
    match expr {
        Expr::Extract { field: DateTimeField::Nanosecond, .. } => filled("($1 % 1000000000)", &[expr], expr).map(Some),
        Expr::BinaryOp { left, op: BinaryOperator::Plus | BinaryOperator::Minus, right } => {
            let is_multiple = matches!(unnested(right), Expr::BinaryOp { left, op: BinaryOperator::Multiply, right }
                if matches!((unnested(left), unnested(right)), (Expr::Interval(_), count) | (count, Expr::Interval(_)) if !matches!(count, Expr::Value(_))));
            // The planner casts a DATE likewise, and could not tell that this cast is the user's.
            let is_cast = matches!(unnested(left), Expr::Cast { data_type, .. } if *data_type != DataType::Date);
            Ok((is_multiple && !is_cast).then(|| ByType::Moved.of(expr)))
        }
        _ => match Call::of(expr) {
            Some(Call { name, args, has_clauses: false }) if name == "to_timestamp" && args.len() == 2 => {
                let template = format!("CAST(flink_to_timestamp($1, $2) AS TIMESTAMP({}))", digits_of(text_of(args[1])));
                filled(&template, &args, expr).map(Some)
            }
            _ => Ok(None),
        },
    }
}

fn unnested(expr: &Expr) -> &Expr {
    if let Expr::Nested(inner) = expr { unnested(inner) } else { expr }
}

/// The precision of a time that is read with a pattern.
fn digits_of(pattern: Option<String>) -> usize {
    pattern.map_or(0, |pattern| pattern.matches('S').count()).clamp(3, 6)
}

fn change_operands(expr: &mut Expr) {
    let name = Call::of(expr).map(|call| call.name).unwrap_or_default();
    match expr {
        Expr::Cast { expr: value, data_type, .. } => match arrow_type(data_type) {
            Ok(kind) if kind.is_integer() => **value = ByType::Whole.of(value),
            Ok(kind) if kind.is_string() && !matches!(data_type, DataType::JSON | DataType::JSONB) => {
                **value = ByType::Text.of(value)
            }
            _ => {}
        },
        Expr::Like { pattern, escape_char: None, any: false, .. } if text_of(pattern).is_none_or(|it| it.contains('\\')) => {
            **pattern = call("like_escape", pattern.span(), vec![pattern.as_ref().clone(), string("")]);
        }
        Expr::Function(Function { args: FunctionArguments::List(list), over, null_treatment, .. }) => match name.as_str() {
            "first_value" | "last_value" if over.is_some() => {
                let is_given =
                    list.clauses.iter().any(|clause| matches!(clause, FunctionArgumentClause::IgnoreOrRespectNulls(_)));
                *null_treatment = null_treatment.or((!is_given).then_some(NullTreatment::IgnoreNulls));
            }
            "json_array" | "json_array_null" | "json_arrayagg" | "json_arrayagg_null" => {
                for arg in &mut list.args {
                    serialize(arg);
                }
            }
            "json_object" | "json_object_absent" | "json_objectagg" | "json_objectagg_absent" => {
                let members = list.args.as_chunks_mut::<2>().0;
                for [_, value] in members.iter_mut() {
                    serialize(value);
                }
                members.sort_by_key(
                    |[key, _]| if let FunctionArg::Unnamed(FunctionArgExpr::Expr(key)) = key { text_of(key) } else { None },
                );
            }
            _ => {}
        },
        _ => {}
    }
}

/// `json_string` writes times as Flink does.
fn serialize(value: &mut FunctionArg) {
    if let FunctionArg::Unnamed(FunctionArgExpr::Expr(value)) = value {
        *value = as_embedded(call("json_string", value.span(), vec![value.clone()]));
    }
}

fn replacement(expr: &Expr) -> Result<Option<Expr>> {
    match expr {
        Expr::Substring { expr: text, substring_from: Some(start), substring_for: length, .. } => {
            let args = [text, start].into_iter().chain(length).map(|arg| arg.as_ref().clone());
            Ok(Some(call("flink_substring", expr.span(), args.collect())))
        }
        Expr::Overlay { expr: text, overlay_what, overlay_from, overlay_for } => {
            let args = [text, overlay_what, overlay_from].into_iter().chain(overlay_for).map(|arg| arg.as_ref().clone());
            Ok(Some(call("flink_overlay", expr.span(), args.collect())))
        }
        Expr::Extract { field, .. } => extracted(field).map(|template| filled(template, &[expr], expr)).transpose(),
        Expr::BinaryOp { left, op: BinaryOperator::Overlaps, right } => {
            forms::overlaps("flink_periods_overlap", left, right, expr).map(Some)
        }
        Expr::CompoundFieldAccess { access_chain, .. } => {
            let is_computed = |access: &AccessExpr| matches!(access, AccessExpr::Subscript(Subscript::Index { index }) if !matches!(index, Expr::Value(_)));
            Ok(access_chain.iter().any(is_computed).then(|| ByType::Subscripts.of(expr)))
        }
        _ => Call::of(expr).map_or(Ok(None), |call| function(&call, expr)),
    }
}

fn extracted(field: &DateTimeField) -> Option<&'static str> {
    Some(match field {
        DateTimeField::Dow => "($1 + 1)",
        DateTimeField::Second | DateTimeField::Epoch => "CAST(floor($1) AS BIGINT)",
        DateTimeField::Millisecond => "(CAST(floor($1) AS BIGINT) % 1000)",
        DateTimeField::Microsecond => "($1 % 1000000)",
        _ => return None,
    })
}

fn function(Call { name, args, has_clauses }: &Call<'_>, expr: &Expr) -> Result<Option<Expr>> {
    let renamed = |name: &str| call(name, expr.span(), args.iter().copied().cloned().collect());
    Ok(Some(match (name.as_str(), args.as_slice()) {
        ("avg" | "stddev" | "stddev_pop" | "stddev_samp" | "var_pop" | "var_samp" | "variance", [value]) => {
            // The argument is repeated, so the size is checked.
            filled("$1", &[&ByType::IntegerResult.with(expr, value)], expr)?
        }
        ("collect", _) => {
            return Err(refusal("Flink's collect", "there is no MULTISET type", "use array_agg(x), or count(*) with GROUP BY x"));
        }
        _ if *has_clauses => return Ok(None),
        ("replace" | "initcap" | "ascii" | "chr" | "array_append" | "array_prepend" | "array_slice", _) => {
            renamed(&format!("flink_{name}"))
        }
        ("printf", _) => renamed("format_string"),
        ("encode" | "decode", [_, charset]) if text_of(charset).is_none() => renamed(&format!("{name}_text")),
        ("cardinality", [value]) => ByType::Cardinality.of(value),
        ("date_format", [time, pattern]) => {
            call("flink_date_format", expr.span(), vec![ByType::Time.of(time), (*pattern).clone()])
        }
        _ => return template(name, args).map(|template| filled(&template, args, expr)).transpose(),
    }))
}

/// The longest argument of `greatest` that is repeated.
const REPEATED_BYTES_MAX: usize = 512;

fn template(name: &str, args: &[&Expr]) -> Option<String> {
    let joined = |between: &str| (1..=args.len()).map(|at| format!("${at}")).collect::<Vec<_>>().join(between);
    let unless_null = |value: &str| format!("CASE WHEN {} IS NOT NULL THEN {value} END", joined(" IS NOT NULL AND "));
    let literal = args.get(1).and_then(|second| text_of(second));
    let regex = || format!("java_regex($2, {})", literal.is_some());

    Some(match (name, args.len()) {
        ("log", 1) => "ln($1)".into(),
        ("round", 1) => "round($1, 0)".into(),
        ("sqrt", 1) => "sqrt(CASE WHEN $1 < 0 THEN CAST('NaN' AS DOUBLE) ELSE $1 END)".into(),
        // The other form repeats its arguments, so nested calls would double the plan.
        ("greatest" | "least", 2..) if args.iter().any(|arg| arg.to_string().len() > REPEATED_BYTES_MAX) => {
            format!("array_{}(array_without_nulls(ARRAY[{}]))", if name == "least" { "min" } else { "max" }, joined(", "))
        }
        ("greatest" | "least" | "array_concat" | "array_join", 1..) => unless_null(&format!("{name}({})", joined(", "))),
        ("concat", 1..) => format!("('' || {})", joined(" || ")),
        ("left" | "right", 2) => format!("{name}($1, CASE WHEN $2 < 0 THEN 0 ELSE $2 END)"),
        ("lpad" | "rpad", 3) => format!("{name}($1, CASE WHEN $2 >= 0 THEN $2 END, nullif($3, ''))"),
        ("translate", 3) => "translate($1, coalesce($2, ''), coalesce($3, ''))".into(),
        ("split_index", 3) => "split_index(nullif($1, ''), $2, $3)".into(),
        ("sha224" | "sha256" | "sha384" | "sha512", 1) => format!("sha2($1, {})", &name[3..]),
        ("regexp", 2) if literal.is_some() => format!("(regexp_match_position($1, {}) > 0)", regex()),
        ("regexp", 2) => unless_null(&format!("(regexp_match_position($1, {}) > 0) IS TRUE", regex())),
        ("regexp_count", 2) => format!("CAST(regexp_match_count($1, {}) AS INT)", regex()),
        ("regexp_instr", 2) => format!("CAST(regexp_match_position($1, {}) AS INT)", regex()),
        ("regexp_extract" | "regexp_substr", 2) => format!("regexp_extract($1, {})", regex()),
        ("regexp_extract", 3) => format!("regexp_extract($1, {}, $3)", regex()),
        ("regexp_replace", 3) => format!(r"regexp_replace($1, '(?-s)' || {}, replace($3, '\', '\\'), 'g')", regex()),
        ("to_date", 1) => "try_to_date($1)".into(),
        // Text after the pattern is ignored.
        ("to_date", 2) => "CAST(to_timestamp_ltz(try_unix_timestamp($1, $2, 'UTC'), 0) AT TIME ZONE 'UTC' AS DATE)".into(),
        ("to_timestamp", 1) => "CAST(try_to_timestamp($1) AS TIMESTAMP(3))".into(),
        ("to_timestamp", 2) => {
            let digits = digits_of(literal);
            format!("CAST({} AS TIMESTAMP({digits}))", unless_null("coalesce(try_to_timestamp($1, $2), try_to_timestamp($1))"))
        }
        ("unix_timestamp", 1 | 2) if Call::of(args[0]).is_none_or(|inner| inner.name != "now") => {
            unless_null(&format!("coalesce(try_unix_timestamp({}), {})", joined(", "), i64::MIN))
        }
        ("array_contains", 2) => "CASE WHEN $1 IS NOT NULL THEN array_position($1, $2) IS NOT NULL END".into(),
        ("array_position", 2) => unless_null("coalesce(CAST(array_position($1, $2) AS INT), CAST(0 AS INT))"),
        ("array_intersect", 2) => "array_except($1, array_except($1, $2))".into(),
        ("parse_json" | "try_parse_json", 1) => format!("{name}($1, false)"),
        ("json_exists", 2) => format!("json_exists_with($1, $2, '{IGNORE_NULLS}', 'false', 'false')"),
        ("json_exists_with", 5) => format!("json_exists_with($1, $2, '{},{IGNORE_NULLS}', $4, $5)", text_of(args[2])?),
        _ => return None,
    })
}
