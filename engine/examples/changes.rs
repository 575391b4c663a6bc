//! Pushes structs as rows and reads the changes of a continuously updated result.
//!
//! `cargo run --example changes`

use serde::{Deserialize, Serialize};
use tiderace_engine::Pipeline;

#[derive(Serialize)]
struct Order {
    customer: &'static str,
    amount: i64,
}

#[derive(Deserialize)]
struct Customer {
    total: i64,
}

/// Public so that a test can run it.
pub fn main() -> Result<(), Box<dyn std::error::Error>> {
    let pipeline = Pipeline::start(
        "CREATE TABLE orders (customer STRING, amount BIGINT) WITH ('connector' = 'memory');
         SELECT customer, count(*) AS orders, sum(amount) AS total FROM orders GROUP BY customer;",
    )?;
    let orders = pipeline.input("orders")?;

    let mut changes = pipeline.results()?;
    let mut total = 0;
    for day in [
        vec![Order { customer: "ann", amount: 5 }, Order { customer: "bob", amount: 3 }],
        vec![Order { customer: "ann", amount: 7 }],
    ] {
        orders.push_rows(&day)?;
        // After the flush, all resulting changes are in the subscription.
        pipeline.flush()?;

        while let Some(batch) = changes.try_next() {
            let batch = batch?;
            println!("{batch}");
            for (at, (_, customer)) in batch.to_serde::<Customer>()?.iter().enumerate() {
                total += batch.weight(at) * customer.total;
            }
        }

        println!("--- the day is over, and all customers together have {total}");
    }

    pipeline.finish()?;
    assert_eq!(total, 15);
    Ok(())
}
