//! Against a real PostgreSQL, which each test starts for itself by `e2e/services/postgres.sh`.
#![allow(clippy::unwrap_used)]

mod commit;
mod exactly_once;
mod fence;
#[path = "../../../../tests/it/worker_connectors/group.rs"]
mod group;
mod hand_over;
mod login;
mod losses;
mod oracle;
#[path = "../../../../tests/it/worker_connectors/proxy.rs"]
mod proxy;
#[path = "../../../../tests/it/worker_connectors/refusal_suite.rs"]
mod refusal_suite;
mod refused;
mod scenarios;
mod server;
#[path = "../../../../tests/it/worker_connectors/sink_suite.rs"]
mod sink_suite;
mod workers;
