//! What Delta Lake and Iceberg share, through SQL, on both formats in local folders. The modules `delta` and `iceberg` test
//! each format against other programs.
#![allow(clippy::unwrap_used)]

mod delta;
#[path = "../../../../tests/it/worker_connectors/group.rs"]
mod group;
mod iceberg;
mod random_events;
#[path = "../../../../tests/it/worker_connectors/sink_suite.rs"]
mod sink_suite;
mod sinks;
mod sources;
mod support;
mod upserts;
