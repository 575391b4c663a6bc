//! The PostgreSQL protocol for the views of a running job.
//!
//! ```text
//! socket ─ wire ─ login ─ session ─┐           ┌─ sql: commands; dialect: rewrites, functions
//!      server-sent events: events ─┼─ reader ──┼─ catalog: pg_catalog, information_schema, SHOW
//!          the console: text_rows ─┘           └─ tiderace-views ─▶ cursor ─▶ values
//! ```
//!
//! It holds no rows and plans no queries of views, which `tiderace-views` does, and it cannot change the job.
//! `docs/design/serving.md` gives the reasons for its design.

#![doc(hidden)]
#![forbid(unsafe_code)]

mod activity;
mod backends;
mod catalog;
mod client;
mod cursor;
mod dialect;
mod error;
mod events;
mod job;
mod lease;
mod limits;
mod listener;
mod login;
mod reader;
mod replicas;
mod server;
mod session;
mod settings;
mod slots;
mod sql;
mod subscribe;
mod text_rows;
mod values;
mod wire;

pub use client::{Batches, Client, Following};
pub use job::JobInfo;
pub use login::Tls;
pub use replicas::REPLICA_PATH;
pub use server::{OtherProtocol, Server};
pub use text_rows::TextRows;
