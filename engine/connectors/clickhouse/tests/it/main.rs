//! Against ClickHouse's engine, which each test starts for itself by `e2e/services/clickhouse.sh`.
#![allow(clippy::unwrap_used)]

mod commits;
mod exactly_once;
#[path = "../../../http/tests/it/job.rs"]
mod job;
#[path = "../../../../tests/it/worker_connectors/refusal_suite.rs"]
mod refusal_suite;
mod refused;
mod replicas;
mod server;
#[path = "../../../../tests/it/worker_connectors/sink_suite.rs"]
mod sink_suite;
mod tables;

use tiderace_clickhouse::register;

fn root() -> std::path::PathBuf {
    concat!(env!("CARGO_MANIFEST_DIR"), "/../../..").into()
}
