//! Against a server on loopback that records its requests.
#![allow(clippy::unwrap_used)]

mod job;
mod logins;
mod lookups;
mod options;
#[path = "../../../../tests/it/worker_connectors/refusal_suite.rs"]
mod refusal_suite;
mod refused;
mod server;
mod sinks;

use tiderace_http::register;
