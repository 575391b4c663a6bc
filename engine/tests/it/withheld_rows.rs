//! Rows of changing results for which an expression fails only for a while.

use std::time::Duration;

use serde_json::{Value, json};
use tiderace_engine::Pipeline;
use tiderace_engine::embed::to_serde;
use tiderace_engine::error::Code;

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

#[test]
fn a_row_that_still_fails_at_the_end_ends_the_job_also_after_a_restart() {
    for (query, restarts) in QUERIES.into_iter().map(|query| (query, false)).chain([(QUERIES[0], true)]) {
        let folder = tempfile::tempdir().unwrap();
        let start = || {
            let builder = Pipeline::builder(&format!("{SALES} {query}")).checkpoints(folder.path());
            builder.checkpoint_interval(Duration::from_millis(50)).start().unwrap()
        };
        let mut job = start();
        sell(&job, -5, 0);
        if restarts {
            job.stop().unwrap();
            drop(job);
            job = start();
        }
        assert_eq!(job.finish().unwrap_err().code, Code::DivisionByZero, "{query}");
    }
}
