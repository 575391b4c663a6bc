//! Which operator each form gets, and what EXPLAIN says that it keeps.

use std::fmt::Write as _;

use tiderace_engine::plan::{ExplainFormat, PlanOptions, plan};

const TABLE: &str = "CREATE TABLE t (k BIGINT, v BIGINT, ts TIMESTAMP(3), p AS PROCTIME(), WATERMARK FOR ts AS ts) WITH ('connector' = 'datagen');";

#[test]
fn each_form_is_explained() {
    let queries = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data/ranks.sql")).unwrap();
    let mut text = String::new();
    for query in queries.lines() {
        let planned = plan(&format!("{TABLE} {query}"), &PlanOptions::default());
        writeln!(text, "{query}\n{}", planned.map_or_else(|errors| errors.to_string(), |job| job.explain(ExplainFormat::Text)))
            .unwrap();
    }
    insta::assert_snapshot!(text);
    assert!(!text.contains("__") && !text.contains("TR-"), "{text}");
}
