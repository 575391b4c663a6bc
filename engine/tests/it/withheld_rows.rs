//! Rows of changing results for which an expression fails only for a while.

use std::path::Path;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tiderace_engine::Pipeline;
use tiderace_engine::embed::to_serde;
use tiderace_engine::error::{Code, Diagnostics};

const SALES: &str = "CREATE TABLE sales (shop STRING, profit INT, price INT) WITH (connector = 'memory');
    CREATE VIEW sums AS SELECT shop, sum(profit) AS profit, sum(price) AS price FROM sales GROUP BY shop;
    CREATE MATERIALIZED VIEW margins AS";
const QUERIES: [&str; 4] = [
    "SELECT CAST(100 * profit / price AS INT) AS n FROM sums",
    "SELECT CAST(max(100 * profit / price) AS INT) AS n FROM sums GROUP BY shop",
    "SELECT CAST(a.profit AS INT) AS n FROM sums a JOIN sums b ON a.shop = b.shop AND 100 * a.profit / b.price > 1",
    "SELECT CAST(profit AS INT) AS n FROM sums WHERE 100 / price = 1",
];

fn sell(job: &Pipeline, profit: i64, price: i64) -> Vec<Value> {
    job.input("sales").unwrap().push_rows(&[json!({"shop": "north", "profit": profit, "price": price})]).unwrap();
    to_serde(&job.query("SELECT n FROM margins").unwrap()).unwrap()
}

#[test]
fn a_row_that_fails_until_its_next_change_is_withheld() {
    for (query, cores) in QUERIES.into_iter().zip([1, 2].into_iter().cycle()) {
        let job = Pipeline::builder(&format!("{SALES} {query}")).cores(cores).start().unwrap();
        assert_eq!(sell(&job, -5, 0), [] as [Value; 0], "{query}");
        assert_eq!(sell(&job, 30, 100), [json!({"n": 25})], "{query}");
        job.finish().unwrap();
    }
}

fn start(folder: &Path, query: &str, cores: usize) -> Result<Pipeline, Diagnostics> {
    let builder = Pipeline::builder(&format!("{SALES} {query}")).checkpoints(folder).cores(cores);
    builder.checkpoint_interval(Duration::from_millis(50)).start()
}

/// Runs the job on each number of cores in turn. All shops begin with a row that fails, and all but `left` get a price at the end.
fn finish(query: &str, cores: &[usize], left: usize) -> Result<(), Code> {
    let folder = tempfile::tempdir().unwrap();
    let push = |job: &Pipeline, first: usize, price: i64| {
        let rows = Vec::from_iter((first..12).map(|shop| json!({"shop": shop.to_string(), "profit": 30, "price": price})));
        job.input("sales").unwrap().push_rows(&rows).unwrap();
        job.flush().unwrap();
    };

    let mut job = start(folder.path(), query, cores[0]).unwrap();
    push(&job, 0, 0);

    for cores in &cores[1..] {
        job.stop().unwrap();
        drop(job);
        job = start(folder.path(), query, *cores).unwrap();
    }
    push(&job, left, 100);
    job.finish().map(drop).map_err(|error| error.code)
}

#[test]
fn only_a_row_that_still_fails_at_the_end_ends_the_job_also_after_restarts_and_rescales() {
    for (turn, query) in QUERIES.into_iter().enumerate() {
        let runs = [&[2][..], &[1, 3, 3], &[2, 2], &[3, 2, 1]];
        for cores in runs.into_iter().cycle().skip(turn).take(tiderace_testing::rounds(2, 4)) {
            assert_eq!(finish(query, cores, 0), Ok(()), "{query} on {cores:?}");
            assert_eq!(finish(query, cores, 1), Err(Code::DivisionByZero), "{query} on {cores:?}");
        }
    }
}

#[test]
fn an_edit_that_needs_a_withheld_row_is_refused_unless_it_guards_the_expression() {
    let folder = tempfile::tempdir().unwrap();
    let job = start(folder.path(), QUERIES[0], 1).unwrap();
    sell(&job, -5, 0);
    job.stop().unwrap();
    drop(job);

    let refusal = start(folder.path(), &QUERIES[0].replace("100", "200"), 1).unwrap_err().to_string();
    assert!(refusal.contains("division by zero in a stored row"), "{refusal}");

    let job = start(folder.path(), &QUERIES[0].replace("/ price", "/ nullif(price, 0)"), 1).unwrap();
    assert_eq!(sell(&job, 0, 0), [json!({"n": null})]);
    job.finish().unwrap();
}

#[test]
fn a_withheld_row_is_counted_once_after_an_edit_that_converts_state() {
    let join = QUERIES[2];
    let edits = [
        (join, SALES.to_owned(), join.replace("SELECT", "SELECT /*+ STATE_TTL('a' = '1d', 'b' = '1d') */")),
        (join, SALES.replace("price INT", "price INT, note STRING"), join.to_owned()),
        (
            QUERIES[0],
            SALES.replace("shop, sum(profit) AS profit, sum(price) AS price", "shop, sum(price) AS price, sum(profit) AS profit"),
            QUERIES[0].to_owned(),
        ),
    ];

    for ((before, tables, after), is_left) in edits.iter().flat_map(|edit| [(edit, false), (edit, true)]) {
        let folder = tempfile::tempdir().unwrap();
        let job = start(folder.path(), before, 1).unwrap();
        sell(&job, -5, 0);
        job.stop().unwrap();
        drop(job);
        let job = Pipeline::builder(&format!("{tables} {after}")).checkpoints(folder.path()).cores(1).start().unwrap();
        if !is_left {
            assert_eq!(sell(&job, 30, 100), [json!({"n": 25})], "{after}");
        }
        assert_eq!(job.finish().err().map(|error| error.code), is_left.then_some(Code::DivisionByZero), "{tables} {after}");
    }
}

#[test]
fn a_withheld_row_that_is_retracted_when_it_expires_does_not_end_the_job() {
    for query in &QUERIES[..3] {
        let settings = "SET 'table.exec.state.ttl' = '500 ms'; SET 'table.exec.state.ttl.retract' = 'true';";
        let job = Pipeline::builder(&format!("{settings} {SALES} {query}")).cores(1).start().unwrap();
        let rows = [("north", 0), ("south", 100)].map(|(shop, price)| json!({"shop": shop, "profit": 30, "price": price}));
        job.input("sales").unwrap().push_rows(&rows).unwrap();
        let deadline = Instant::now() + Duration::from_secs(60);

        // Both groups expire at once.
        while job.query("SELECT n FROM margins").unwrap().num_rows() > 0 {
            assert!(Instant::now() < deadline, "the groups did not expire: {query}");
            std::thread::sleep(Duration::from_millis(20));
        }
        job.finish().unwrap();
    }
}

#[test]
fn a_withheld_row_that_a_rebuilt_input_no_longer_has_does_not_end_the_job() {
    let folder = tempfile::tempdir().unwrap();
    let query = |least: i64| {
        format!("SELECT CAST(100 * max(profit) / max(price) AS INT) AS n FROM sums WHERE profit >= {least} GROUP BY shop")
    };
    let job = start(folder.path(), &query(-10), 1).unwrap();
    sell(&job, -5, 0);
    job.stop().unwrap();
    drop(job);

    let job = start(folder.path(), &query(0), 1).unwrap();
    job.finish().unwrap();
}
