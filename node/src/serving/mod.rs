//! What clients connect to, for `run --listen` and for `serve`.
//!
//! ```text
//!                  ┌─ SQL port ── tiderace-pgwire ── tiderace-views ◀── the run's materialized views
//! Server, worker 0 ┤              ┌ tiderace-webhook ──▶ the run's sources
//!                  └─ HTTP port ──┴ tiderace-console ◀── samples of all workers
//! ```
//! The ports, the roles and the console last as long as the process; views and SQL connections as long as a run.

mod credentials;
mod forward;
mod forwarder;
mod ports;
mod sampler;
mod samples;
mod server;

pub use self::credentials::Credentials;
pub use self::forward::Upstream;
pub use self::forwarder::Forwarder;
pub use self::ports::{Listeners, Ports, sql_server};
pub use self::sampler::{Sampler, redacted};
pub use self::samples::sample;
pub use self::server::{Resources, Server};
