//! A scalar function and a table function in Rust.
//!
//! `cargo run --example own_functions`

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tiderace_engine::arrow::array::{ArrayRef, AsArray, BooleanArray, RecordBatch, StringViewBuilder};
use tiderace_engine::embed::to_serde;
use tiderace_engine::{FunctionError, Pipeline, RustFunction, TableRows};

#[derive(Serialize)]
struct Request {
    forwarded_for: &'static str,
}

#[derive(Debug, Deserialize, PartialEq)]
struct Visitor {
    address: String,
    requests: i64,
}

fn is_private(arguments: &RecordBatch) -> Result<ArrayRef, FunctionError> {
    let check = |text: &str| text.parse().map(|address: std::net::Ipv4Addr| address.is_private());
    let values = arguments.column(0).as_string_view().iter().map(|text| text.map(check).transpose());
    Ok(Arc::new(values.collect::<Result<BooleanArray, _>>()?))
}

fn hops(arguments: &RecordBatch) -> Result<TableRows, FunctionError> {
    let mut counts = vec![0; arguments.num_rows()];
    let mut addresses = StringViewBuilder::new();
    for (header, count) in arguments.column(0).as_string_view().iter().zip(&mut counts) {
        for address in header.unwrap_or_default().split_terminator(',') {
            addresses.append_value(address.trim());
            *count += 1;
        }
    }

    Ok(TableRows::new(counts, vec![Arc::new(addresses.finish())]))
}

/// Public so that a test can run it.
pub fn main() -> Result<(), Box<dyn std::error::Error>> {
    let pipeline = Pipeline::builder(
        "SET 'on_error' = 'skip';
         CREATE FUNCTION is_private(address STRING) RETURNS BOOLEAN IMMUTABLE LANGUAGE rust;
         CREATE FUNCTION hops(header STRING) RETURNS TABLE (address STRING) IMMUTABLE LANGUAGE rust;
         CREATE TABLE requests (forwarded_for STRING) WITH ('connector' = 'memory');
         CREATE MATERIALIZED VIEW visitors AS
           SELECT address, count(*) AS requests FROM requests, LATERAL TABLE(hops(forwarded_for))
           WHERE NOT is_private(address) GROUP BY address;",
    )
    .function("is_private", RustFunction::scalar(is_private))
    .function("hops", RustFunction::table(hops))
    .start()?;

    let requests = ["203.0.113.7, 10.0.0.1", "", "unknown, 203.0.113.7"].map(|forwarded_for| Request { forwarded_for });
    pipeline.input("requests")?.push_rows(&requests)?;

    let visitors: Vec<Visitor> = to_serde(&pipeline.rows("visitors")?)?;
    println!("{visitors:?}");
    assert_eq!(visitors, [Visitor { address: "203.0.113.7".to_owned(), requests: 2 }]);

    Ok(())
}
