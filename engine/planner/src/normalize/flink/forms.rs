//! Functions, argument lists and patterns that have no other meaning than Flink's or the standard's.

use sqlparser::ast::{BinaryOperator, Expr, Function, FunctionArguments, Spanned};

use super::by_type::ByType;
use super::{Call, refusal};
use crate::error::{Code, Diagnostic, Result};
use crate::functions::{is_charset, needs_backtracking};
use crate::normalize::functions::printf;
use crate::normalize::functions::synonyms::{filled, text_of};
use crate::parse::expressions::calls::{call, string};

/// The replacement for `expr`, if it is such a form.
pub(crate) fn expand(expr: &Expr, is_job: bool) -> Result<Option<Expr>> {
    if let Expr::BinaryOp { left, op, right } = expr {
        return operator(left, op, right, expr);
    }
    let Some(Call { name, args, has_clauses }) = Call::of(expr) else { return Ok(None) };

    if let (Some(operation), [value]) = (name.strip_prefix("bitmap_").and_then(|rest| rest.strip_suffix("_agg")), args.as_slice())
    {
        return bitmap_aggregate(operation, value, expr);
    }

    if has_clauses {
        return Ok(None);
    }

    let renamed = |name: &str, args: &[&Expr]| Ok(Some(call(name, expr.span(), args.iter().copied().cloned().collect())));
    let template = match (name.as_str(), args.as_slice()) {
        ("e", []) => "exp(CAST(1 AS DOUBLE))",
        ("rand_integer", [_]) => "CAST(floor(random() * $1) AS INT)",
        ("elt", [_, _, ..]) => {
            &format!("CASE $1 {} END", (1..args.len()).map(|at| format!("WHEN {at} THEN ${} ", at + 1)).collect::<String>())
        }
        ("grouping_id", [_, ..]) => return renamed("grouping", &args),
        ("object_of", [_, fields @ ..]) => return renamed("named_struct", fields),
        ("printf", [format, values @ ..])
            if is_job && text_of(format).is_none_or(|it| printf::template(&it, values.len()).is_err()) =>
        {
            return renamed("format_string", &args);
        }
        ("instr", [_, _, _] | [_, _, _, _]) => return renamed("instr_from", &args),
        ("locate", [_, _, _]) => "locate_from($1, $2, $3)",
        ("encode" | "decode", [_, charset]) if text_of(charset).is_some_and(|it| is_charset(&it)) => {
            &format!("{name}_text($1, $2)")
        }
        ("array_slice", [_, _]) => "flink_array_slice($1, $2)",
        ("array_prepend" | "array_sort", [_, _, ..]) => return Ok(Some(ByType::ArrayOverload.of(expr))),
        ("regexp" | "regexp_like", [_, pattern]) if backtracks(pattern) => "(regexp_match_position($1, $2) > 0)",
        ("regexp_like", [_, pattern, _]) if backtracks(pattern) => "(regexp_match_position($1, '(?u' || $3 || ')' || $2) > 0)",
        ("regexp_count", [_, pattern]) if backtracks(pattern) => "regexp_match_count($1, $2)",
        ("regexp_instr", [_, pattern]) if backtracks(pattern) => "regexp_match_position($1, $2)",
        _ => return unsupported(&name, args.len(), is_job).map_or(Ok(None), Err),
    };

    filled(template, &args, expr).map(Some)
}

fn unsupported(name: &str, arguments: usize, is_job: bool) -> Option<Diagnostic> {
    Some(match (name, arguments) {
        ("rand", 1) | ("rand_integer", 2) => refusal(
            &format!("{name} with a seed"),
            "the sequence would depend on the order of rows and the number of cores",
            "leave the seed out; for repeatable values, hash a key with xxh3",
        ),
        ("object_update", 3..) => {
            refusal(name, "there are no structured types", "build a new ROW with named_struct('field', value, …)")
        }
        ("group_id", 0) => {
            refusal(name, "repeated grouping sets are not numbered", "tell grouping sets apart with GROUPING(key, …)")
        }
        ("typeof", 1 | 2) if is_job => {
            refusal("typeof in a job", "types are inferred differently than in Flink", "use DESCRIBE on a view")
        }
        _ => return None,
    })
}

fn backtracks(pattern: &Expr) -> bool {
    text_of(pattern).is_some_and(|pattern| needs_backtracking(&pattern))
}

fn operator(left: &Expr, op: &BinaryOperator, right: &Expr, whole: &Expr) -> Result<Option<Expr>> {
    let template = match op {
        BinaryOperator::Overlaps => return overlaps("periods_overlap", left, right, whole).map(Some),
        BinaryOperator::PGRegexMatch => "(regexp_match_position($1, $2) > 0)",
        BinaryOperator::PGRegexNotMatch => "(regexp_match_position($1, $2) = 0)",
        BinaryOperator::PGRegexIMatch => "(regexp_match_position($1, '(?i)' || $2) > 0)",
        BinaryOperator::PGRegexNotIMatch => "(regexp_match_position($1, '(?i)' || $2) = 0)",
        _ => return Ok(None),
    };
    backtracks(right).then(|| filled(template, &[left, right], whole)).transpose()
}

pub(super) fn overlaps(function: &str, left: &Expr, right: &Expr, whole: &Expr) -> Result<Expr> {
    if let (Expr::Tuple(left), Expr::Tuple(right)) = (left, right)
        && let ([a, b], [c, d]) = (left.as_slice(), right.as_slice())
    {
        let b = ByType::PeriodEnd.with(b, a);
        let d = ByType::PeriodEnd.with(d, c);
        return filled(&format!("{function}($1, $2, $3, $4)"), &[a, &b, c, &d], whole);
    }

    Err(Diagnostic::new(Code::InvalidArgument, "OVERLAPS compares two periods")
        .hint("write (start, end) OVERLAPS (start, interval)"))
}

/// Collects the values with an aggregate that supports retraction, and combines them when the result is emitted.
fn bitmap_aggregate(kind: &str, value: &Expr, whole: &Expr) -> Result<Option<Expr>> {
    let Expr::Function(written @ Function { args: FunctionArguments::List(list), .. }) = whole else { return Ok(None) };
    let operation = kind.strip_suffix("_cardinality").unwrap_or(kind);
    let (inner, outer) = match (operation, operation != kind) {
        ("build", true) => ("count", "nullif($1, 0)"),
        ("build", false) => ("array_agg", "CASE WHEN array_max($1) IS NOT NULL THEN bitmap_build($1) END"),
        ("and" | "or" | "xor", true) => ("array_agg", "bitmap_cardinality(bitmap_reduce($1, $2))"),
        ("and" | "or" | "xor", false) => ("array_agg", "bitmap_reduce($1, $2)"),
        _ => return Ok(None),
    };

    let keeps_repeats = operation == "xor" && list.duplicate_treatment != Some(sqlparser::ast::DuplicateTreatment::Distinct);
    let mut values = filled(&format!("{inner}({} $1)", if keeps_repeats { "" } else { "DISTINCT" }), &[value], whole)?;
    if let Expr::Function(Function { filter, over, .. }) = &mut values {
        filter.clone_from(&written.filter);
        over.clone_from(&written.over);
    }

    filled(outer, &[&values, &string(operation)], whole).map(Some)
}
