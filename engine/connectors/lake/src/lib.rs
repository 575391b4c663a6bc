//! What Delta Lake and Iceberg share. A format implements [`table::Table`], which only deals with metadata; all rows pass through
//! this crate.
//!
//! ```text
//! sink ─▶ commit ─▶ write, read ─▶ table ─▶ store
//!          source ─▶ read
//! ```
//!
//! See `docs/design/lakes.md`. The crate is internal to the two connectors, and promises no stable interface.
#![doc(hidden)]

pub mod catalog;
mod commit;
mod read;
pub mod sink;
pub mod source;
pub mod store;
pub mod table;
mod write;
