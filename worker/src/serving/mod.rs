//! What clients connect to, for `run --listen` and for `serve`.
//!
//! ```text
//!                  ┌─ SQL port ── tiderace-pgwire ── tiderace-views ◀── the run's materialized views
//! Server, worker 0 ┤              ┌ tiderace-webhook ──▶ the run's sources
//!                  └─ HTTP port ──┴ tiderace-console ◀── samples of all workers
//! ```
//! The ports, the roles and the console last as long as the process; views and SQL connections as long as a run.

mod forward;
pub(crate) mod local;
mod ports;
mod sampler;
mod samples;
mod server;

pub(crate) use self::forward::Upstream;
pub(crate) use self::ports::{Listeners, Ports, sql_server};
pub(crate) use self::sampler::{Sampler, redacted};
pub(crate) use self::samples::sample;
pub(crate) use self::server::{Resources, Server};
