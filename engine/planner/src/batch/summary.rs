//! The queries behind `DESCRIBE query` and `SUMMARIZE`: a row for each column of another query.

use arrow::datatypes::{Field, Schema};

use crate::infer::{literal, quoted};
use crate::parse::types::sql_name;

/// The name of the input relation in [`figures`].
pub(crate) const INPUT: &str = "summarized";

/// Names and types.
pub(crate) fn columns(schema: &Schema) -> String {
    format!("SELECT {}", names_and_types(schema))
}

/// Names, types and statistics, in one pass over [`INPUT`].
pub(crate) fn figures(schema: &Schema) -> String {
    let figure = |title: &str, kind: &str, applies: fn(&Field) -> bool, aggregate: &str| {
        column(schema, title, |field| {
            let value = if applies(field) { aggregate.replace('$', &quoted(field.name())) } else { "NULL".to_owned() };
            format!("CAST({value} AS {kind})")
        })
    };

    let is_simple = |field: &Field| !field.data_type().is_nested() && !field.data_type().is_binary();
    let is_number = |field: &Field| field.data_type().is_numeric();
    let all = [
        names_and_types(schema),
        figure("count", "BIGINT", |_| true, "count($)"),
        figure("nulls", "BIGINT", |_| true, "count(*) - count($)"),
        figure("approx_distinct", "BIGINT", is_simple, "approx_distinct(CAST($ AS STRING))"),
        figure("min", "STRING", is_simple, "min($)"),
        figure("max", "STRING", is_simple, "max($)"),
        figure("avg", "DOUBLE", is_number, &rounded("avg(CAST($ AS DOUBLE))")),
        figure("stddev", "DOUBLE", is_number, &rounded("stddev_samp(CAST($ AS DOUBLE))")),
    ];
    format!("SELECT {} FROM {INPUT}", all.join(", "))
}

/// Drops the digits of a DOUBLE that only make a summary hard to read. At least four significant ones stay.
fn rounded(x: &str) -> String {
    format!(
        "CASE WHEN abs({x}) BETWEEN 1 AND 1e12 THEN round({x}, 3) WHEN abs({x}) BETWEEN 1e-3 AND 1 THEN round({x}, 6) ELSE {x} END"
    )
}

fn names_and_types(schema: &Schema) -> String {
    let names = column(schema, "column", |field| literal(field.name()));
    format!("{names}, {}", column(schema, "type", |field| literal(&sql_name(field))))
}

fn column(schema: &Schema, title: &str, value: impl Fn(&Field) -> String) -> String {
    let values: Vec<String> = schema.fields().iter().map(|field| value(field)).collect();
    format!("unnest(ARRAY[{}]) AS {}", values.join(", "), quoted(title))
}
