//! A statement that is added or removed leaves the state of the others alone.

use serde_json::{Value, json};
use tiderace_engine::plan::{OperatorVerdict, Planner, PreviousJob, Verdict};

use super::EditedJob;

const COLUMNS: &str = "id INT, k INT, v INT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts - INTERVAL '1' HOUR";
const SUM: &str = "SELECT k, sum(v) AS total FROM c GROUP BY k";
const WINDOWS: &str = "SELECT k, sum(v) AS total FROM TUMBLE(c, ts, INTERVAL '5' SECOND) GROUP BY k, window_end";
const JOIN: &str = "SELECT c.id, t.v FROM c JOIN t ON c.k = t.k";
const VIEWS: &str = "CREATE VIEW g AS SELECT k, sum(v) AS total, count(*) AS n FROM t GROUP BY k;
    CREATE VIEW j AS SELECT a.id, a.k, a.v, b.id AS other FROM t a JOIN t b ON a.k = b.k;";

fn tables(is_keyed: bool) -> String {
    let key = if is_keyed { ", PRIMARY KEY (id) NOT ENFORCED" } else { "" };
    format!(
        "CREATE TABLE c ({COLUMNS} {key}) WITH ('connector' = 'memory');
         CREATE TABLE t ({COLUMNS}) WITH ('connector' = 'memory'); {VIEWS}"
    )
}

fn row(id: i64) -> Value {
    json!({"id": id, "k": id % 4, "v": id * id % 7, "ts": format!("2026-01-01T00:00:{id:02}")})
}

/// The rows of `query` after three runs, each beside other statements. Those may lose state, but `query` must not need to.
fn rows_beside(tables: &str, query: &str, others: [&str; 3]) -> super::Net {
    let mut job = EditedJob::new(&["c"]);
    job.allows_dropped_state = true;

    for (phase, others) in (0..).zip(others) {
        let views = others.split(';').filter(|other| !other.is_empty()).enumerate();
        let views: String = views.map(|(at, other)| format!("CREATE MATERIALIZED VIEW m{at} AS {other};")).collect();
        let run = job.start(&format!("{tables} CREATE SINK o WITH (${{o}}) AS {query}; {views}"), 1);
        let sink = run.0.verdicts().iter().find(|one| one.id == "sink.o").unwrap();
        assert!(phase == 0 || sink.verdict == Verdict::Keep, "{query} beside {others}: {:#?}", run.0.verdicts());

        let rows = Vec::from_iter((phase * 10..phase * 10 + 10).map(row));
        run.insert("t", &rows);
        run.insert("c", &rows);
        run.change("c", &[(row(phase * 3), -1)]);
        if phase == 2 {
            run.finish();
        } else {
            run.stop();
        }
    }

    job.output("o")
}

fn is_unaffected(is_keyed: bool, query: &str, others: [&str; 3]) {
    let tables = tables(is_keyed);
    let alone = EditedJob::new(&["c"]);
    let run = alone.start(&format!("{tables} CREATE SINK o WITH (${{o}}) AS {query}"), 1);
    let rows = Vec::from_iter((0..30).map(row));
    run.insert("t", &rows);
    run.insert("c", &rows);
    run.change("c", &[0, 3, 6].map(|id| (row(id), -1)));
    run.finish();

    let expected = alone.output("o");
    assert!(!expected.is_empty(), "{query}");
    assert_eq!(rows_beside(&tables, query, others), expected, "{query} beside {others:?}");
}

#[test]
fn the_readers_of_a_changelog_outlive_the_one_that_needed_its_rows() {
    for (is_keyed, query, removed) in [
        (true, JOIN, SUM),
        (true, "SELECT id, k FROM c", WINDOWS),
        (true, WINDOWS, SUM),
        (false, "SELECT k, count(*) AS n FROM c GROUP BY k", SUM),
    ] {
        is_unaffected(is_keyed, query, [removed, "", ""]);
    }
}

#[test]
fn a_reader_of_a_view_is_not_affected_by_the_others() {
    let pairs = "SELECT id, other FROM j WHERE v > 1";
    let second = "SELECT k, v FROM j";
    let filtered = "SELECT k, n FROM g WHERE k < 2";
    let with_join = format!("{filtered}; SELECT a.id FROM t a JOIN t b ON a.v = b.v");

    for (query, others) in [
        (pairs, ["", second, second]),
        (pairs, [second, "", ""]),
        ("SELECT k, total FROM g WHERE k > 0", [filtered, &with_join, &with_join]),
        ("SELECT k, total FROM g WHERE k > 0", [&with_join, filtered, ""]),
    ] {
        is_unaffected(true, query, others);
    }
}

#[test]
fn a_rank_keeps_its_columns_whichever_statements_have_the_same_order() {
    let top = |table: &str, column: &str| {
        format!("SELECT k, {column} FROM {table} QUALIFY ROW_NUMBER() OVER (PARTITION BY k ORDER BY id DESC) <= 2")
    };
    is_unaffected(true, &top("c", "id"), [&top("c", "v"), "", ""]);
    is_unaffected(true, &top("t", "id"), ["", &top("t", "v"), &top("t", "v")]);
}

#[test]
fn a_changelog_keeps_the_metadata_of_its_rows_when_its_reader_is_removed() {
    let copy = "CREATE TABLE c (id INT, v INT, line BIGINT METADATA FROM 'file.line', PRIMARY KEY (id) NOT ENFORCED)
        WITH ('connector' = 'filesystem', 'path' = 'c', 'format' = 'changelog-json');
        CREATE MATERIALIZED VIEW m AS SELECT id, v FROM c;";
    let previous = PreviousJob::new(Planner::new(), format!("{copy} CREATE MATERIALIZED VIEW n AS SELECT id, line FROM c"));
    let verdicts: Vec<OperatorVerdict> = Planner::new().diff(copy, &previous).unwrap().verdicts;
    let kept = verdicts.iter().filter(|one| one.verdict != Verdict::Dropped);
    assert_eq!(Vec::from_iter(kept.map(|one| one.verdict)), [Verdict::Keep; 3], "{verdicts:#?}");
}
