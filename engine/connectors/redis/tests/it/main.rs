//! Against a real Redis, which each test starts for itself by `e2e/services/redis.sh`.
#![allow(clippy::unwrap_used)]

mod commits;
mod connections;
mod exactly_once;
mod job;
mod lookups;
mod options;
mod outages;
#[path = "../../../../tests/it/worker_connectors/proxy.rs"]
mod proxy;
mod resync;
mod server;
#[path = "../../../../tests/it/worker_connectors/sink_suite.rs"]
mod sink_suite;
mod writes;
