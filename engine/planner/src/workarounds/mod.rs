//! Workarounds for faults of DataFusion and Arrow, one in each file.
//!
//! Each file has a test that shows the fault in plain DataFusion. When an upgrade makes that test fail, remove the workaround.

pub(crate) mod checked_negative;
pub(crate) mod compared_floats;
pub(crate) mod conditions;
pub(crate) mod constant_overflow;
pub(crate) mod decimal_range;
pub(crate) mod declared_not_null;
pub(crate) mod distinct_pairs;
pub(crate) mod distinct_xor;
pub(crate) mod empty_subquery;
pub(crate) mod filter_by_name;
pub(crate) mod filter_pushdown;
pub(crate) mod long_product;
pub(crate) mod null_safe_keys;
pub(crate) mod nvl_types;
pub(crate) mod percentile;
pub(crate) mod projection_below_limit;
pub(crate) mod repeated_arguments;
pub(crate) mod rewritten_calls;
pub(crate) mod row_casts;
pub(crate) mod scalar_calls;
pub(crate) mod set_operation_counts;
pub(crate) mod simplifier;
pub(crate) mod sort_without_columns;
pub(crate) mod subqueries;
pub(crate) mod unnest_keys;

/// The rows that plain DataFusion returns, separated by `;`, with their values separated by `,`.
#[cfg(test)]
fn in_datafusion(sql: &str) -> datafusion::common::Result<String> {
    use datafusion::prelude::{SessionConfig, SessionContext};

    let config = SessionConfig::new().with_target_partitions(1).set_bool("datafusion.sql_parser.parse_float_as_decimal", true);
    let runtime = tokio::runtime::Builder::new_current_thread().build()?;
    let mut rows = Vec::new();
    for batch in runtime.block_on(async { SessionContext::new_with_config(config).sql(sql).await?.collect().await })? {
        for row in 0..batch.num_rows() {
            let values = batch.columns().iter().map(|column| arrow::util::display::array_value_to_string(column, row));
            rows.push(values.collect::<Result<Vec<_>, _>>()?.join(","));
        }
    }
    Ok(rows.join(";"))
}
