//! S3 and compatible services, for all connectors that keep files there: options, and a blocking client that retries.
//!
//! ```text
//! table options, SET ─▶ Config ─ first request, with the environment ─▶ Client ─▶ list, read ranges, upload
//! ```

mod client;
mod failure;
mod location;
mod options;
mod parallel;
mod read;
mod request;
mod store;
mod upload;

pub(crate) use client::{Client, Object};
pub(crate) use failure::{Kind, failure_in};
pub(crate) use location::Location;
pub use location::is_url;
pub use options::add_setting;
pub(crate) use options::{Config, OPTIONS};
pub(crate) use parallel::in_parallel;
pub(crate) use read::{BLOCK_BYTES, RangeReader};
pub(crate) use request::Access;
pub(crate) use upload::{Upload, upload_all};
