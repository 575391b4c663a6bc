//! Which operator each form gets, and the state that EXPLAIN reports for it.

use std::fmt::Write as _;

use tiderace_engine::plan::{ExplainFormat, Planner};
use tiderace_engine::runtime::{Job, JobOptions};

const TABLE: &str = "CREATE TABLE t (k BIGINT, v BIGINT, ts TIMESTAMP(3), p AS PROCTIME(), WATERMARK FOR ts AS ts) WITH ('connector' = 'datagen');";

#[test]
fn each_form_is_explained() {
    let queries = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data/ranks.sql")).unwrap();
    let mut text = String::new();
    for query in queries.lines() {
        let planned = Planner::new().plan(&format!("{TABLE} {query}"));
        writeln!(text, "{query}\n{}", planned.map_or_else(|errors| errors.to_string(), |job| job.explain(ExplainFormat::Text)))
            .unwrap();
    }
    insta::assert_snapshot!(text);
    assert!(!text.contains("__") && !text.contains("TR-"), "{text}");
}

#[test]
fn a_job_knows_when_all_its_limits_are_reached() {
    for (queries, expected) in [
        ("SELECT k + 1 FROM t LIMIT 3 OFFSET 2", true),
        ("SELECT k FROM t LIMIT 4 OFFSET 2", false),
        ("SELECT k FROM t ORDER BY k LIMIT 3", false),
        ("SELECT k FROM t LIMIT 3; SELECT k FROM t", false),
    ] {
        let sql = format!("CREATE VIEW t (k) AS VALUES (1), (2), (3), (4), (5); {queries}");
        let job = Planner::new().collect_results(true).plan(&sql).unwrap();
        let report = Job::start(job.graph.clone(), JobOptions { pin: false, ..JobOptions::default() }).wait().unwrap();
        assert_eq!(job.has_reached_limits(&report.progress), expected, "{queries}");
    }
}
