//! HTTP and object store clients for storage and connectors; see `docs/design/connectors.md`. Nothing here is process-wide.
#![doc(hidden)]

pub mod http;
pub mod oauth;
pub mod objects;
mod runtime;

pub use runtime::Runtime;
