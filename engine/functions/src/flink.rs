//! Expressions that follow PostgreSQL here and behave differently in Flink. `tiderace check` and the guide share this table.

use arrow::datatypes::DataType;
use datafusion::common::{ExprSchema, ScalarValue};
use datafusion::logical_expr::{Expr, ExprSchemable};

/// One difference from Flink.
#[derive(Clone, Copy, Debug)]
pub struct FlinkDifference {
    /// The SQL expression.
    pub call: &'static str,
    /// The result in Tiderace.
    pub here: &'static str,
    /// The result in Flink.
    pub flink: &'static str,
    /// How to get Flink's result.
    pub instead: &'static str,
    /// The SQL word that the note points at.
    #[doc(hidden)]
    pub word: &'static str,
    /// Whether an expression's value may differ.
    #[doc(hidden)]
    pub applies: fn(&Expr, &dyn ExprSchema) -> bool,
}

/// All known differences.
pub const FLINK_DIFFERENCES: &[FlinkDifference] = &[
    FlinkDifference {
        call: "CAST(x AS INT)",
        here: "rounds: 2.7 is 3",
        flink: "truncates: 2",
        instead: "CAST(trunc(x) AS INT)",
        word: "CAST INT",
        applies: |expr, schema| match expr {
            Expr::Cast(cast) => cast.field.data_type().is_integer() && has_fraction(&cast.expr, schema),
            Expr::TryCast(cast) => cast.field.data_type().is_integer() && has_fraction(&cast.expr, schema),
            _ => false,
        },
    },
    FlinkDifference {
        call: "CAST(timestamp AS TIMESTAMP_LTZ)",
        here: "picks the later instant for an ambiguous local time",
        flink: "picks the earlier one",
        instead: "a TIMESTAMP_LTZ column, if the source provides the instant",
        word: "CAST TIMESTAMP",
        applies: |expr, schema| match expr {
            Expr::Cast(cast) => {
                matches!(cast.field.data_type(), DataType::Timestamp(_, Some(_)))
                    && matches!(cast.expr.get_type(schema), Ok(DataType::Timestamp(_, None)))
            }
            _ => false,
        },
    },
    FlinkDifference {
        call: "avg(x) of integers",
        here: "has a fraction: 1 and 2 give 1.5",
        flink: "is an integer: 1",
        instead: "CAST(trunc(avg(x)) AS BIGINT)",
        word: "avg",
        applies: |expr, schema| match expr {
            Expr::AggregateFunction(call) if call.func.name() == "avg" => {
                call.params.args.first().is_some_and(|arg| arg.get_type(schema).is_ok_and(|kind| kind.is_integer()))
            }
            _ => false,
        },
    },
    FlinkDifference {
        call: "concat(a, b)",
        here: "ignores NULLs: concat('a', NULL) is 'a'",
        flink: "is NULL if any argument is NULL",
        instead: "a || b",
        word: "concat",
        applies: |expr, schema| may_be_null(arguments(expr, "concat"), schema),
    },
    FlinkDifference {
        call: "greatest(a, b)",
        here: "ignores NULLs: greatest(1, NULL) is 1",
        flink: "is NULL if any argument is NULL",
        instead: "CASE WHEN a IS NOT NULL AND b IS NOT NULL THEN greatest(a, b) END",
        word: "greatest",
        applies: |expr, schema| may_be_null(arguments(expr, "greatest"), schema),
    },
    FlinkDifference {
        call: "least(a, b)",
        here: "ignores NULLs: least(1, NULL) is 1",
        flink: "is NULL if any argument is NULL",
        instead: "CASE WHEN a IS NOT NULL AND b IS NOT NULL THEN least(a, b) END",
        word: "least",
        applies: |expr, schema| may_be_null(arguments(expr, "least"), schema),
    },
    FlinkDifference {
        call: "regexp_replace(text, pattern, new)",
        here: "replaces the first match, and \\1 is a group",
        flink: "replaces all matches, and takes `new` literally",
        instead: "regexp_replace(text, pattern, new, 'g')",
        word: "regexp_replace",
        applies: |expr, _| arguments(expr, "regexp_replace").len() == 3,
    },
    FlinkDifference {
        call: "log(x)",
        here: "is the logarithm to base 10: log(100) is 2",
        flink: "is the natural logarithm: 4.6",
        instead: "ln(x)",
        word: "log",
        applies: |expr, _| arguments(expr, "log").len() == 1,
    },
    FlinkDifference {
        call: "left(text, n) or right(text, n)",
        here: "drops -n characters when n is negative: left('abc', -1) is 'ab'",
        flink: "returns an empty string",
        instead: "left(text, greatest(n, 0))",
        word: "left",
        applies: |expr, _| [arguments(expr, "left"), arguments(expr, "right")].iter().any(|args| may_be_below(args.get(1), 0)),
    },
    FlinkDifference {
        call: "substring(text, n)",
        here: "treats a negative n as a position before the string: substring('abcdef', -2) is 'abcdef'",
        flink: "counts a negative n from the end: 'ef'",
        instead: "right(text, -n)",
        word: "substring",
        applies: |expr, _| may_be_below(arguments(expr, "substr").get(1), 0),
    },
    FlinkDifference {
        call: "chr(n)",
        here: "takes a Unicode code point: chr(353) is 'š'",
        flink: "takes n modulo 256: 'a'",
        instead: "chr(n % 256)",
        word: "chr",
        applies: |expr, _| arguments(expr, "chr").first().is_some_and(|n| number(n).is_none_or(|n| n > 255)),
    },
    FlinkDifference {
        call: "array_position(array, x)",
        here: "is NULL when x is not in the array",
        flink: "is 0",
        instead: "coalesce(array_position(array, x), 0)",
        word: "array_position",
        applies: |expr, _| !arguments(expr, "array_position").is_empty(),
    },
    FlinkDifference {
        call: "EXTRACT(DOW FROM time)",
        here: "is 0 on a Sunday",
        flink: "is 1",
        instead: "DAYOFWEEK(time)",
        word: "EXTRACT",
        applies: |expr, _| part(expr).is_some_and(|part| part.eq_ignore_ascii_case("dow")),
    },
    FlinkDifference {
        call: "EXTRACT(SECOND FROM time)",
        here: "includes the fraction: 5.678",
        flink: "is an integer: 5",
        instead: "SECOND(time)",
        word: "EXTRACT",
        applies: |expr, _| part(expr).is_some_and(|part| part.eq_ignore_ascii_case("second")),
    },
    FlinkDifference {
        call: "substring(text, 0, n)",
        here: "counts position 0 towards n: substring('abc', 0, 2) is 'a'",
        flink: "starts at position 1: 'ab'",
        instead: "substring(text, 1, n)",
        word: "substring",
        applies: |expr, _| matches!(arguments(expr, "substr"), [_, start, _] if number(start).is_none_or(|start| start == 0)),
    },
    FlinkDifference {
        call: "EXTRACT(MILLISECOND FROM time)",
        here: "includes the seconds: 15678 at 15.678 s",
        flink: "is the fraction: 678",
        instead: "EXTRACT(MILLISECOND FROM time) % 1000",
        word: "EXTRACT",
        applies: |expr, _| part(expr).is_some_and(|part| part.to_ascii_lowercase().starts_with("millisecond")),
    },
    FlinkDifference {
        call: "EXTRACT(EPOCH FROM time)",
        here: "includes the fraction of a second",
        flink: "is an integer",
        instead: "CAST(floor(EXTRACT(EPOCH FROM time)) AS BIGINT)",
        word: "EXTRACT",
        applies: |expr, _| part(expr).is_some_and(|part| part.eq_ignore_ascii_case("epoch")),
    },
    FlinkDifference {
        call: "to_timestamp(text)",
        here: "is an error for invalid text",
        flink: "is NULL",
        instead: "TRY_CAST(text AS TIMESTAMP)",
        word: "to_timestamp",
        applies: |expr, schema| parses_a_column(arguments(expr, "to_timestamp"), schema),
    },
    FlinkDifference {
        call: "to_date(text)",
        here: "is an error for invalid text",
        flink: "is NULL",
        instead: "TRY_CAST(text AS DATE)",
        word: "to_date",
        applies: |expr, schema| parses_a_column(arguments(expr, "to_date"), schema),
    },
    FlinkDifference {
        call: "sha256(x)",
        here: "returns BYTES",
        flink: "returns hexadecimal text",
        instead: "encode(sha256(x), 'hex')",
        word: "sha256",
        applies: |expr, _| !arguments(expr, "sha256").is_empty(),
    },
    FlinkDifference {
        call: "array_contains(array, x)",
        here: "is NULL when x is NULL",
        flink: "is true if the array has a NULL",
        instead: "array_position(array, x) IS NOT NULL",
        word: "array_contains",
        applies: |expr, schema| may_be_null(arguments(expr, "array_has").get(1..).unwrap_or_default(), schema),
    },
    FlinkDifference {
        call: "array_concat(a, b)",
        here: "ignores an array that is NULL",
        flink: "is NULL if any argument is NULL",
        instead: "CASE WHEN a IS NOT NULL AND b IS NOT NULL THEN array_concat(a, b) END",
        word: "array_concat",
        applies: |expr, schema| may_be_null(arguments(expr, "array_concat"), schema),
    },
    FlinkDifference {
        call: "(a, b) OVERLAPS (c, d)",
        here: "is false for periods that only touch",
        flink: "is true",
        instead: "a <= d AND c <= b",
        word: "OVERLAPS",
        applies: |expr, _| !arguments(expr, "periods_overlap").is_empty(),
    },
    FlinkDifference {
        call: "last_value(x) OVER (…)",
        here: "is NULL if the last x is NULL",
        flink: "skips NULLs",
        instead: "last_value(x) IGNORE NULLS OVER (…)",
        word: "last_value",
        applies: |expr, schema| keeps_nulls(expr, "last_value", schema),
    },
    FlinkDifference {
        call: "first_value(x) OVER (…)",
        here: "is NULL if the first x is NULL",
        flink: "skips NULLs",
        instead: "first_value(x) IGNORE NULLS OVER (…)",
        word: "first_value",
        applies: |expr, schema| keeps_nulls(expr, "first_value", schema),
    },
    FlinkDifference {
        call: "first_value(x) of a group",
        here: "follows the watermark column of x's table, if it has one, before the order of arrival",
        flink: "follows the order of arrival",
        instead: "first_value(x ORDER BY time)",
        word: "first_value",
        applies: |expr, _| is_unordered(expr, "first_value"),
    },
    FlinkDifference {
        call: "last_value(x) of a group",
        here: "follows the watermark column of x's table, if it has one, before the order of arrival",
        flink: "follows the order of arrival",
        instead: "last_value(x ORDER BY time)",
        word: "last_value",
        applies: |expr, _| is_unordered(expr, "last_value"),
    },
    FlinkDifference {
        call: "listagg(x) of a group",
        here: "is sorted by value",
        flink: "is in the order of arrival",
        instead: "listagg(x, ',' ORDER BY time)",
        word: "listagg",
        applies: |expr, _| is_unordered(expr, "string_agg"),
    },
    FlinkDifference {
        call: "array_agg(x) of a group",
        here: "is sorted by value",
        flink: "is in the order of arrival",
        instead: "array_agg(x ORDER BY time)",
        word: "array_agg",
        applies: |expr, _| is_unordered(expr, "array_agg"),
    },
    FlinkDifference {
        call: "collect(x)",
        here: "is an array, including NULLs",
        flink: "counts each value that is not NULL",
        instead: "count(x) with GROUP BY x",
        word: "collect",
        applies: |expr, _| matches!(expr, Expr::AggregateFunction(call) if call.func.name() == "array_agg"),
    },
];

fn is_unordered(expr: &Expr, function: &str) -> bool {
    matches!(expr, Expr::AggregateFunction(call) if call.func.name() == function && call.params.order_by.is_empty())
}

fn keeps_nulls(expr: &Expr, function: &str, schema: &dyn ExprSchema) -> bool {
    matches!(expr, Expr::WindowFunction(call)
        if call.fun.name() == function && call.params.null_treatment.is_none() && may_be_null(&call.params.args, schema))
}

fn parses_a_column(args: &[Expr], schema: &dyn ExprSchema) -> bool {
    args.first().is_some_and(|text| text.any_column_refs() && text.get_type(schema).is_ok_and(|kind| kind.is_string()))
}

/// The arguments if `expr` is a call of `function`, otherwise empty.
fn arguments<'e>(expr: &'e Expr, function: &str) -> &'e [Expr] {
    match expr {
        Expr::ScalarFunction(call) if call.func.name() == function => &call.args,
        _ => &[],
    }
}

fn may_be_null(args: &[Expr], schema: &dyn ExprSchema) -> bool {
    args.iter().any(|arg| arg.nullable(schema).unwrap_or(true))
}

fn has_fraction(expr: &Expr, schema: &dyn ExprSchema) -> bool {
    match expr.get_type(schema) {
        _ if ["floor", "ceil", "trunc", "round"].iter().any(|name| arguments(expr, name).len() == 1) => false,
        Ok(DataType::Decimal128(_, scale)) => scale > 0,
        Ok(kind) => kind.is_floating(),
        Err(_) => false,
    }
}

/// The value of an integer literal.
fn number(expr: &Expr) -> Option<i64> {
    match expr {
        Expr::Literal(value, _) => match value.cast_to(&DataType::Int64) {
            Ok(ScalarValue::Int64(value)) => value,
            _ => None,
        },
        Expr::Negative(inner) => number(inner)?.checked_neg(),
        Expr::Cast(cast) => number(&cast.expr),
        _ => None,
    }
}

/// Whether a number may be less than `least`. Only a literal can rule that out.
fn may_be_below(expr: Option<&Expr>, least: i64) -> bool {
    expr.is_some_and(|expr| number(expr).is_none_or(|number| number < least))
}

fn part(expr: &Expr) -> Option<&str> {
    match arguments(expr, "date_part").first()? {
        Expr::Literal(value, _) => value.try_as_str().flatten(),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    /// The guide's list is this table.
    #[test]
    fn the_guide_lists_the_differences_up_to_date() {
        let path = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/flink-differences.md");
        let page = std::fs::read_to_string(&path).unwrap();
        let cell = |text: &str| text.replace('|', "\\|");
        let rows: String = FLINK_DIFFERENCES
            .iter()
            .map(|one| format!("| `{}` | {} | {} | `{}` |\n", cell(one.call), cell(one.here), cell(one.flink), cell(one.instead)))
            .collect();

        let (before, rest) = page.split_once("|---|---|---|---|\n").unwrap();
        let after = rest.find("\n\n").map_or("\n", |end| &rest[end + 1..]);
        let wanted = format!("{before}|---|---|---|---|\n{rows}{after}");
        if std::env::var_os("UPDATE").is_some() {
            std::fs::write(&path, &wanted).unwrap();
        } else {
            assert_eq!(page, wanted, "write it anew with UPDATE=1");
        }
    }
}
