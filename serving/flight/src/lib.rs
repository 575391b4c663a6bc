//! Arrow Flight SQL on the SQL port, and the connector `tiderace`, which reads another job's view through it.
//! See `docs/design/serving.md`.

#![forbid(unsafe_code)]

mod connector;
mod errors;
mod ipc;
mod messages;
mod server;

pub use connector::register;
#[doc(hidden)]
pub use server::accept;
