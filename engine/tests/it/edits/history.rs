//! New and changed queries that are filled from the rows of a materialized view.

use serde_json::json;
use tiderace_engine::plan::Verdict;

use super::EditedJob;

const ORDERS: &str = "CREATE TABLE orders (id BIGINT, shop STRING, amount BIGINT) WITH (connector = 'memory');
    CREATE MATERIALIZED VIEW all_orders AS SELECT * FROM orders;";

fn order(id: i64) -> serde_json::Value {
    json!({"id": id, "shop": if id % 2 == 0 { "even" } else { "odd" }, "amount": 10 * id})
}

#[test]
fn a_view_fills_the_queries_above_it() {
    for cores in [[1, 1, 1], [2, 3, 1], [3, 2, 2]] {
        let job = EditedJob::new(&[]);
        let run = job.start(ORDERS, cores[0]);
        run.insert("orders", &Vec::from_iter((1..=4).map(order)));
        run.stop();

        let with_totals = |least: i64| {
            format!(
                "{ORDERS} CREATE MATERIALIZED VIEW totals AS SELECT shop, sum(amount) FROM all_orders WHERE amount >= {least} GROUP BY shop;"
            )
        };
        let run = job.start(&with_totals(0), cores[1]);
        assert!(run.verdicts().contains(&Verdict::Rebuild), "{:?}", run.0.verdicts());
        run.insert("orders", &[order(5)]);
        assert_eq!(run.view("totals"), ["even 60", "odd 90"]);
        run.stop();

        let run = job.start(&with_totals(30), cores[2]);
        run.insert("orders", &[order(6)]);
        assert_eq!(run.view("totals"), ["even 100", "odd 80"]);
        assert_eq!(run.view("all_orders").len(), 6);
    }
}

#[test]
fn a_view_that_lacks_earlier_rows_fills_nothing() {
    let mut job = EditedJob::new(&[]);
    let counted = "CREATE MATERIALIZED VIEW n AS SELECT count(*) FROM orders;";
    let run = job.start(&format!("{} {counted}", ORDERS.lines().next().unwrap()), 1);
    run.insert("orders", &[order(1)]);
    run.stop();

    job.allows_dropped_state = true;
    job.start(&format!("{ORDERS} {counted}"), 1).stop();

    job.allows_dropped_state = false;
    let edited = format!("{ORDERS} {counted} CREATE MATERIALIZED VIEW most AS SELECT max(amount) FROM all_orders;");
    let refusal = job.try_start(&edited, 1).map(drop).unwrap_err().to_string();
    assert!(refusal.contains("the aggregation in `most`") && !refusal.contains('#'), "{refusal}");
}
