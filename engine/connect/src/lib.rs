//! Sources, sinks and formats: their traits, and the built-in ones.
//!
//! Use this crate through `tiderace-engine`. A module imports only from those above it or beside it in this table.
//!
//! | module | what it does |
//! |---|---|
//! | `connect`, `traits`, `table`, `format`, `builtin`, `held`, `outbox`, `refusals`, `refused_files`, `s3`, `table_files` | the traits, a table's options, and the formats and connectors that its registry has |
//! | `connection` | what the clients of servers share: waits, retries, sockets and the reader of a capture |
//! | `infer` | reads files and tables to find their columns |
//! | `legacy` | adapts connectors that were written for earlier releases |
#![doc(hidden)]

mod builtin;
pub mod connect;
pub mod connection;
pub mod format;
mod held;
pub mod infer;
mod legacy;
#[doc(hidden)]
pub mod outbox;
#[doc(hidden)]
pub mod refusals;
#[doc(hidden)]
pub mod refused_files;
#[doc(hidden)]
pub mod s3;
mod table;
pub mod table_files;
mod traits;

use tiderace_base::{batch, error, ids, time, types};
