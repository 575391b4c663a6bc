//! `EXPLAIN ANALYZE`.

use serde_json::Value;
use tiderace_engine::batch::DeltaBatch;
use tiderace_engine::connect::memory::MemoryInput;

use super::{on, pairs, planned};

#[test]
fn it_tells_rows_state_and_hot_keys_and_writes_nothing() {
    // More keys than are counted; one of them has a quarter of the rows.
    let rows = pairs((0..40_000).map(|v| (if v % 4 == 0 { -7 } else { v }, v)));
    let _name = MemoryInput::new(rows.schema(), vec![DeltaBatch::append(rows)]).unwrap().register("analyzed").unwrap();
    let folder = tempfile::tempdir().unwrap();
    let sql = format!(
        "SET 'explain.duration' = '1 h'; CREATE TABLE analyzed (k BIGINT, v BIGINT) WITH ('connector' = 'memory');
         CREATE TABLE o (k BIGINT) WITH ('connector' = 'filesystem', 'path' = '{}', 'format' = 'json');
         EXPLAIN (ANALYZE, FORMAT JSON) INSERT INTO o SELECT DISTINCT k FROM analyzed",
        folder.path().display()
    );

    let plan = planned(&sql, 2);
    assert!(plan.graph.nodes.is_empty());

    let told: Value = serde_json::from_str(&plan.analyses[0].run(on(2)).unwrap()).unwrap();
    let node = &told["nodes"].as_array().unwrap().iter().find(|node| node["kind"] == "Distinct").unwrap()["measured"];
    assert!(node["rows_in"] == 40_000 && node["rows_out"] == 30_001, "{node}");
    assert!(node["state_bytes"].as_u64() > Some(30_001 * 8) && node["busy_seconds"].as_f64() > Some(0.0), "{node}");

    let [hot] = node["hot_keys"].as_array().unwrap().as_slice() else { panic!("{node}") };
    assert!(hot["key"] == "-7" && (9_990..=10_000).contains(&hot["rows"].as_u64().unwrap()), "{node}");
    assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0);
}

#[test]
fn input_without_an_end_is_read_for_a_while() {
    let sql = "SET 'explain.duration' = '100 ms'; CREATE TABLE t (k INT) WITH ('connector' = 'datagen');
        EXPLAIN ANALYZE SELECT k % 2, count(*) FROM t GROUP BY k % 2";
    let told = planned(sql, 1).analyses[0].run(on(1)).unwrap();
    println!("{told}");
    assert!(told.contains("· rows: ") && told.contains("· busy: "), "{told}");
}
