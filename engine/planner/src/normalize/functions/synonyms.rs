//! DuckDB functions, rewritten in terms of ours. A job's own function of the same name takes precedence.

use std::ops::ControlFlow;

use sqlparser::ast::{
    AccessExpr, BinaryOperator, Expr, Function, FunctionArg, FunctionArgExpr, FunctionArgumentClause, FunctionArguments,
    OrderByExpr, Query, Spanned, Subscript, Value, VisitMut,
};

use super::{postgres_forms, printf};
use crate::error::{Code, Diagnostic, Result};
use crate::infer::literal;
use crate::normalize;
use crate::normalize::flink::forms;
use crate::parse::{names, shorthand, time_join, tokens, walk};

/// An internal operator that returns its left operand, a boolean as 0 or 1. DataFusion's hook for aggregates has no types.
pub(crate) const AS_NUMBER: &str = "as number";

/// The size limit of an expanded call. An argument used twice doubles the size at each nesting level.
const CALL_BYTES_MAX: usize = 64 << 10;

/// The main names of the functions that batch queries have in addition to the built-in ones.
pub(crate) const NAMES: &str = "approx_count_distinct arg_max arg_min count_if date date_diff dayname epoch epoch_ms first \
    group_concat isodow json_extract_string last last_day list median mode monthname percentile_disc printf quantile quantile_cont \
    quantile_disc regexp_matches strftime string_split strlen strptime time_bucket to_json try_strptime typeof weekday";

/// The expansion of `name` for this number of arguments. The call's FILTER, OVER, DISTINCT and ORDER BY go to its outermost
/// function.
fn aggregate(name: &str, arguments: usize) -> Option<&'static str> {
    Some(match (name, arguments) {
        ("arg_max" | "argmax" | "max_by", 2) => "first_value($1 ORDER BY $2 DESC) FILTER (WHERE $2 IS NOT NULL)",
        ("arg_min" | "argmin" | "min_by", 2) => "first_value($1 ORDER BY $2) FILTER (WHERE $2 IS NOT NULL)",
        ("first", 1) => "first_value($1)",
        ("last", 1) => "last_value($1)",
        ("list" | "mode", 1) | ("quantile" | "quantile_disc" | "percentile_disc", 2) => "array_agg($1)",
        ("count_if" | "countif", 1) => "count(CASE WHEN $1 THEN 1 END)",
        ("string_agg" | "group_concat", 1) => "string_agg(CAST($1 AS STRING), ',')",
        ("group_concat", 2) => "string_agg(CAST($1 AS STRING), $2)",
        // Not `string_agg`: DataFusion needs all its calls in a query to have the same order.
        ("listagg", 2) => "array_agg($1) FILTER (WHERE $1 IS NOT NULL)",
        ("approx_count_distinct", 1) => "approx_distinct($1)",
        _ => return None,
    })
}

fn scalar(name: &str, arguments: &[&Expr]) -> Result<Option<String>> {
    let text = |expr: &Expr| {
        text_of(expr)
            .ok_or_else(|| Diagnostic::new(Code::InvalidArgument, format!("{name} expects a string literal, got {expr}")))
    };

    let fixed = match (name, arguments) {
        ("strftime", [_, format]) => return Ok(Some(format!("date_format($1, {})", pattern(&text(format)?)?))),
        ("strptime", [_, format]) => return Ok(Some(format!("to_timestamp($1, {})", pattern(&text(format)?)?))),
        ("try_strptime", [_, format]) => return Ok(Some(format!("try_to_timestamp($1, {})", pattern(&text(format)?)?))),
        ("json_extract_string", [_, path]) if text(path)?.starts_with('$') => JSON_AT_PATH,
        ("json_extract_string", [_, key]) if !text(key)?.starts_with('/') => "json_as_text($1, $2)",
        // Counts boundaries crossed, except that a week is any seven days.
        ("date_diff" | "datediff", [unit, _, _]) => {
            let unit = literal(text(unit)?.to_ascii_lowercase().trim_end_matches('s'));
            let cut = if unit == "'week'" { "'day'" } else { &unit };
            let time = |at| format!("date_trunc({cut}, CAST(${at} AS TIMESTAMP))");
            return Ok(Some(format!("timestampdiff({unit}, {}, {})", time(2), time(3))));
        }
        // Months count from a first of January, all else from a Monday.
        ("time_bucket", [width, _]) if ["mon", "year"].iter().any(|unit| width.to_string().to_lowercase().contains(unit)) => {
            "date_bin($1, CAST($2 AS TIMESTAMP), TIMESTAMP '2000-01-01 00:00:00')"
        }
        ("time_bucket", [_, _]) => "date_bin($1, CAST($2 AS TIMESTAMP), TIMESTAMP '2000-01-03 00:00:00')",
        ("printf", [format, values @ ..]) => return printf::template(&text(format)?, values.len()).map(Some),
        ("to_json", [_]) => "nullif(left(substr(json_array($1), 2), -1), '')",
        ("weekday", [_]) => "(dayofweek($1) - 1)",
        ("isodow", [_]) => "((dayofweek($1) + 5) % 7 + 1)",
        ("strlen", [_]) => "octet_length($1)",
        (time_join::MARKER, [kind, ..]) if text(kind)? == "broadcast" => "true",
        (time_join::MARKER, _) => {
            return Err(Diagnostic::new(Code::Unsupported, "ASOF, temporal and lookup joins are only supported in jobs")
                .hint("write JOIN LATERAL (SELECT … FROM b WHERE b.ts <= a.ts ORDER BY b.ts DESC LIMIT 1) ON true"));
        }
        ("date", [_]) => "CAST($1 AS DATE)",
        ("epoch", [_]) => "EXTRACT(EPOCH FROM $1)",
        // `+ 0` rejects timestamps, for which DuckDB's function converts in the opposite direction.
        ("epoch_ms", [_]) => "to_timestamp_millis($1 + 0)",
        ("dayname", [_]) => "date_format($1, 'EEEE')",
        ("monthname", [_]) => "date_format($1, 'MMMM')",
        ("last_day", [_]) => "CAST(date_trunc('month', CAST($1 AS TIMESTAMP)) + INTERVAL '1' MONTH - INTERVAL '1' DAY AS DATE)",
        ("string_split" | "str_split", [_, _]) => "string_to_array($1, $2)",
        ("regexp_matches", [_, _]) => "regexp_like($1, $2)",
        _ => return Ok(None),
    };
    Ok(Some(fixed.to_owned()))
}

const JSON_AT_PATH: &str = "coalesce(json_value($1, $2), json_query($1, $2))";

/// Replaces each such call in a batch query. `is_defined` takes a function's name in lower case.
pub(crate) fn write_out(query: &mut Query, is_defined: &dyn Fn(&str) -> bool) -> Result<()> {
    replace(query, |expr| {
        if let Some(ours) = postgres_forms::expand(expr, is_defined)? {
            return Ok(Some(ours));
        }
        if let Some(ours) = forms::expand(expr, false)? {
            return Ok(Some(ours));
        }
        normalize(expr);
        written_out(expr)
    })
}

/// Replaces the calls that a job can run. `is_defined` takes a function's name in lower case.
pub(crate) fn write_out_in_job(node: &mut impl VisitMut, is_defined: &dyn Fn(&str) -> bool) -> Result<()> {
    replace(node, |expr| {
        if let Some(ours) = postgres_forms::expand(expr, is_defined)? {
            return Ok(Some(ours));
        }
        if let Some(ours) = forms::expand(expr, true)? {
            return Ok(Some(ours));
        }
        let Expr::Function(call) = expr else { return Ok(None) };
        let name = names::last(&call.name).to_ascii_lowercase();
        if is_defined(&name) { Ok(None) } else { written_out(expr) }
    })
}

pub(crate) fn replace(node: &mut impl VisitMut, replacement: impl Fn(&mut Expr) -> Result<Option<Expr>>) -> Result<()> {
    let flow = walk::expressions_mut(node, |expr| {
        match replacement(expr) {
            Ok(Some(ours)) => *expr = ours,
            Ok(None) => {}
            Err(error) => return ControlFlow::Break(error.at(tokens::span_of_node(expr))),
        }
        ControlFlow::Continue(())
    });
    flow.break_value().map_or(Ok(()), Err)
}

/// Completes open slices, lets `sum` and `avg` take booleans, orders `listagg`, and turns WITHIN GROUP into an argument.
fn normalize(expr: &mut Expr) {
    let number = |text: &str| Expr::value(Value::Number(text.to_owned(), false));
    match expr {
        Expr::CompoundFieldAccess { access_chain, .. } => {
            for access in access_chain {
                if let AccessExpr::Subscript(Subscript::Slice { lower_bound, upper_bound, stride: None }) = access {
                    lower_bound.get_or_insert_with(|| number("1"));
                    upper_bound.get_or_insert_with(|| number("-1"));
                }
            }
        }
        Expr::Function(Function { name, args: FunctionArguments::List(list), within_group, over, .. }) => {
            match (names::last(name).to_ascii_lowercase().as_str(), list.args.as_mut_slice(), within_group.as_slice()) {
                ("sum" | "avg", [FunctionArg::Unnamed(FunctionArgExpr::Expr(value))], []) => {
                    let op = BinaryOperator::Custom(AS_NUMBER.to_owned());
                    let right = Box::new(number("0"));
                    *value = Expr::BinaryOp { left: Box::new(value.clone()), op, right };
                }
                ("listagg", [FunctionArg::Unnamed(FunctionArgExpr::Expr(value)), _], []) if over.is_none() => {
                    sort_by_value(&mut list.clauses, value);
                }
                ("mode", [], [key]) | ("percentile_disc", [_], [key]) if key.options.asc != Some(false) => {
                    if list.args.is_empty() && over.is_none() {
                        // The order decides ties of `mode`.
                        sort_by_value(&mut list.clauses, &key.expr);
                    }
                    list.args.insert(0, FunctionArg::Unnamed(FunctionArgExpr::Expr(within_group.remove(0).expr)));
                }
                _ => {}
            }
        }
        _ => {}
    }
}

/// A job sorts by value where no order is given, and among ties.
fn sort_by_value(clauses: &mut Vec<FunctionArgumentClause>, value: &Expr) {
    let key = OrderByExpr { expr: value.clone(), options: Default::default(), with_fill: None };
    match clauses.as_mut_slice() {
        [] => clauses.push(FunctionArgumentClause::OrderBy(vec![key])),
        [FunctionArgumentClause::OrderBy(keys)] if keys.iter().all(|other| other.expr != *value) => keys.push(key),
        _ => {}
    }
}

fn written_out(expr: &Expr) -> Result<Option<Expr>> {
    if let Expr::InList { expr: value, list, negated } = expr
        && let [Expr::Function(Function { name, args: FunctionArguments::List(list), .. })] = list.as_slice()
        && names::last(name) == shorthand::ELEMENTS
        && let [FunctionArg::Unnamed(FunctionArgExpr::Expr(list))] = list.args.as_slice()
    {
        return filled(if *negated { "(NOT array_has($1, $2))" } else { "array_has($1, $2)" }, &[list, value], expr).map(Some);
    }

    let Expr::Function(call @ Function { args: FunctionArguments::List(list), .. }) = expr else { return Ok(None) };
    let plain = list.args.iter().map(|argument| match argument {
        FunctionArg::Unnamed(FunctionArgExpr::Expr(argument)) => Some(argument),
        _ => None,
    });
    let Some(arguments) = plain.collect::<Option<Vec<_>>>() else { return Ok(None) };
    if !call.within_group.is_empty() || call.null_treatment.is_some() {
        return Ok(None);
    }

    let name = names::last(&call.name).to_ascii_lowercase();
    let Some(template) = aggregate(&name, arguments.len()) else {
        if call.over.is_some() || call.filter.is_some() || list.duplicate_treatment.is_some() || !list.clauses.is_empty() {
            return Ok(None);
        }
        return scalar(&name, &arguments)?.map(|template| filled(&template, &arguments, expr)).transpose();
    };

    let mut ours = filled(template, &arguments, expr)?;
    if let Expr::Function(Function { args: FunctionArguments::List(own), filter, over, .. }) = &mut ours {
        if !own.clauses.is_empty() && (call.over.is_some() || !list.clauses.is_empty()) {
            return Err(Diagnostic::new(Code::UnsupportedOver, format!("{name} does not support OVER or ORDER BY"))
                .hint("write first_value(x) OVER (ORDER BY y)"));
        }
        own.clauses.extend(list.clauses.iter().cloned());
        own.duplicate_treatment = list.duplicate_treatment;
        over.clone_from(&call.over);
        let both = |left, right| Box::new(Expr::BinaryOp { left, op: BinaryOperator::And, right });
        *filter = filter.take().into_iter().chain(call.filter.clone()).reduce(both);
    }

    if let ("listagg", [_, separator]) = (name.as_str(), arguments.as_slice()) {
        return filled("array_to_string($1, $2)", &[&ours, separator], expr).map(Some);
    }
    if name == "list" || !template.starts_with("array_agg") {
        return Ok(Some(ours));
    }

    // Each row would hold a copy of its whole frame.
    if call.over.is_some() {
        return Err(Diagnostic::new(Code::UnsupportedOver, format!("{name} does not support OVER"))
            .hint("compute it with GROUP BY, and join the result"));
    }

    let quantile = |fraction: &Expr| filled("__quantile($1, $2)", &[&ours, fraction], expr);
    Ok(Some(match arguments.get(1) {
        None => filled("__mode($1)", &[&ours], expr)?,
        Some(fraction) => quantile(fraction)?,
    }))
}

/// `template` with `arguments` for `$1`, `$2`, …, with the span of `call`.
pub(crate) fn filled(template: &str, arguments: &[&Expr], call: &Expr) -> Result<Expr> {
    if call.to_string().len() > CALL_BYTES_MAX {
        return Err(Diagnostic::new(Code::QueryTooLarge, format!("this call expands to more than {CALL_BYTES_MAX} bytes"))
            .hint("compute its arguments in a subquery"));
    }

    let mut ours = normalize::expression_at(template, call.span())?;
    let _: ControlFlow<()> = walk::expressions_mut(&mut ours, |part| {
        if let Expr::Value(value) = part
            && let Value::Placeholder(name) = &value.value
            && let Ok(number) = name[1..].parse::<usize>()
        {
            *part = arguments[number - 1].clone();
        }
        ControlFlow::Continue(())
    });

    Ok(ours)
}

pub(in crate::normalize) fn text_of(expr: &Expr) -> Option<String> {
    match expr {
        Expr::Value(value) => value.value.clone().into_string(),
        _ => None,
    }
}

/// A format of C's `strftime` as a pattern of `date_format`, in quotes.
fn pattern(format: &str) -> Result<String> {
    let mut pattern = String::new();
    let mut rest = format;
    while !rest.is_empty() {
        let (text, after) = rest.split_at(rest.find('%').unwrap_or(rest.len()));
        let quoted = |part: &str| if part.chars().all(|ch| " -/:.,".contains(ch)) { part.to_owned() } else { literal(part) };
        pattern += &text.split('\'').map(quoted).collect::<Vec<_>>().join("''");
        if after.is_empty() {
            break;
        }

        let Some((field, ours)) = FIELDS.iter().find(|(field, _)| after.starts_with(field)) else {
            let known: Vec<&str> = FIELDS.iter().map(|(field, _)| *field).collect();
            let field: String = after.chars().take(2).collect();
            return Err(Diagnostic::new(Code::InvalidArgument, format!("unknown specifier {field} in the time format"))
                .hint(format!("supported specifiers: {}", known.join(" "))));
        };

        pattern += ours;
        rest = &after[field.len()..];
    }

    Ok(literal(&pattern))
}

#[rustfmt::skip]
const FIELDS: &[(&str, &str)] = &[
    ("%Y", "yyyy"), ("%y", "yy"), ("%m", "MM"), ("%-m", "M"), ("%b", "MMM"), ("%B", "MMMM"), ("%d", "dd"), ("%-d", "d"),
    ("%a", "EEE"), ("%A", "EEEE"), ("%j", "DDD"), ("%H", "HH"), ("%-H", "H"), ("%I", "hh"), ("%-I", "h"), ("%p", "a"),
    ("%M", "mm"), ("%S", "ss"), ("%g", "SSS"), ("%f", "SSSSSS"), ("%F", "yyyy-MM-dd"), ("%T", "HH:mm:ss"),
];
