//! Threads push measurements, and the program queries the current state with SQL at any time.
//!
//! `cargo run --example current_rows`

use std::thread;

use serde::{Deserialize, Serialize};
use tiderace_engine::Pipeline;
use tiderace_engine::embed::to_serde;

#[derive(Serialize)]
struct Measurement {
    sensor: String,
    celsius: f64,
}

#[derive(Debug, Deserialize, PartialEq)]
struct Warmest {
    sensor: String,
    highest: f64,
    measurements: i64,
}

/// Public so that a test can run it.
pub fn main() -> Result<(), Box<dyn std::error::Error>> {
    let pipeline = Pipeline::builder(
        "CREATE TABLE measurements (sensor STRING, celsius DOUBLE) WITH ('connector' = 'memory');
         CREATE MATERIALIZED VIEW sensors AS
           SELECT sensor, max(celsius) AS highest, count(*) AS measurements FROM measurements GROUP BY sensor;",
    )
    .cores(2)
    .start()?;

    let input = pipeline.input("measurements")?;
    thread::scope(|scope| {
        for site in 0..4 {
            let input = &input;
            scope.spawn(move || {
                let rows: Vec<_> = (0..1000)
                    .map(|n| Measurement { sensor: format!("{site}-{}", n % 10), celsius: f64::from(site * 10 + n % 7) })
                    .collect();
                rows.chunks(100).try_for_each(|rows| input.push_rows(rows))
            });
        }
    });

    // The result reflects everything pushed so far.
    let rows = pipeline.query("SELECT * FROM sensors ORDER BY highest DESC, sensor LIMIT 3")?;
    let warmest: Vec<Warmest> = to_serde(&rows)?;
    for Warmest { sensor, highest, measurements } in &warmest {
        println!("{sensor}: up to {highest} °C in {measurements} measurements");
    }
    assert_eq!(warmest[0], Warmest { sensor: "3-0".to_owned(), highest: 36.0, measurements: 100 });

    Ok(())
}
