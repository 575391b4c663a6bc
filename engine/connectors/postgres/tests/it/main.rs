//! Against a real PostgreSQL, which each test starts for itself by `e2e/services/postgres.sh`.
#![allow(clippy::unwrap_used)]

mod commit;
#[path = "../../../../tests/it/worker_connectors/group.rs"]
mod group;
mod hand_over;
mod oracle;
mod scenarios;
mod server;
mod workers;
