//! A pipeline resumes with the plan version of its checkpoint.

use std::time::Duration;

use serde::Serialize;
use tiderace_engine::Pipeline;
use tiderace_engine::plan::PlanRule;

const SQL: &str = "
CREATE TABLE a (k BIGINT, ms BIGINT, ts AS TO_TIMESTAMP_LTZ(ms, 3), WATERMARK FOR ts AS ts) WITH (connector = 'memory');
CREATE TABLE b (k BIGINT, ms BIGINT, ts AS TO_TIMESTAMP_LTZ(ms, 3), WATERMARK FOR ts AS ts) WITH (connector = 'memory');
CREATE MATERIALIZED VIEW pairs AS SELECT x.k FROM TUMBLE(a, ts, INTERVAL '1' SECOND) x
JOIN TUMBLE(b, ts, INTERVAL '1' SECOND) y ON x.k = y.k AND x.window_start = y.window_start;";

#[derive(Serialize)]
struct Event {
    k: i64,
    ms: i64,
}

#[test]
fn a_pipeline_keeps_the_state_and_the_results_of_version_1() {
    let directory = tempfile::tempdir().unwrap();
    let builder =
        || Pipeline::builder(SQL).cores(1).checkpoint_interval(Duration::from_millis(200)).checkpoints(directory.path());
    let first = builder().setting("plan.version", "1").start().unwrap();
    first.input("a").unwrap().push_rows(&[Event { k: 1, ms: 0 }, Event { k: 2, ms: 9000 }]).unwrap();
    first.input("b").unwrap().push_rows(&[Event { k: 3, ms: 9000 }]).unwrap();
    first.checkpoint().unwrap();
    first.stop().unwrap();
    drop(first);

    let resumed = builder().start().unwrap();
    assert_eq!(resumed.plan().withheld_rules(), [PlanRule::ImpliedBounds]);
    // Its partner is in the checkpoint, and version 2 would drop it as late.
    resumed.input("b").unwrap().push_rows(&[Event { k: 1, ms: 0 }]).unwrap();
    resumed.flush().unwrap();
    assert_eq!(resumed.rows("pairs").unwrap().num_rows(), 1);

    assert_eq!(Pipeline::start(SQL).unwrap().plan().version().number(), 2);
}

#[test]
fn a_pipeline_that_version_2_rejects_starts_only_from_a_checkpoint_of_version_1() {
    let directory = tempfile::tempdir().unwrap();
    let sql = "CREATE TABLE a (k BIGINT) WITH (connector = 'memory');
               CREATE MATERIALIZED VIEW some_keys AS SELECT k, n FROM (SELECT k, count(*) AS n FROM a GROUP BY k) v WHERE random() < 0.5";
    let builder =
        || Pipeline::builder(sql).cores(1).checkpoint_interval(Duration::from_millis(200)).checkpoints(directory.path());
    assert!(builder().start().is_err());

    let first = builder().setting("plan.version", "1").start().unwrap();
    first.checkpoint().unwrap();
    first.stop().unwrap();
    drop(first);
    assert_eq!(builder().start().unwrap().plan().withheld_rules(), [PlanRule::FiltersInPlace]);
}
