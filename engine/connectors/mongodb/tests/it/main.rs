//! Against a real MongoDB, which each test starts for itself by `e2e/services/mongodb.sh`.
#![allow(clippy::unwrap_used)]

mod changes;
mod connections;
mod failures;
mod job;
mod options;
mod running;
mod server;
mod values;
