//! What Delta Lake and Iceberg share, through SQL, on both formats in local folders.
#![allow(clippy::unwrap_used)]

#[path = "../../../../tests/it/worker_connectors/group.rs"]
mod group;
mod random_events;
mod sinks;
mod sources;
mod support;
mod upserts;
