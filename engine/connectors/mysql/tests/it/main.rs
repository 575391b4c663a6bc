//! Against a real MySQL, which each test starts for itself by `e2e/services/mysql.sh`.
#![allow(clippy::unwrap_used)]

mod changes;
mod describe;
mod failures;
mod jdbc;
mod keys;
mod resync;
#[path = "../../../mongodb/tests/it/running.rs"]
mod running;
mod server;
mod values;
mod versions;

use tiderace_engine::Pipeline;
use tiderace_engine::connect::Connectors;
use tiderace_engine::embed::PipelineBuilder;

/// A job with these tables and the view `answer`.
fn job(tables: &str, select: &str) -> PipelineBuilder {
    let builder = Pipeline::builder(&format!("{tables} CREATE MATERIALIZED VIEW answer AS {select};"));
    running::for_tests(builder.connectors(tiderace_mysql::register(Connectors::default())))
}
