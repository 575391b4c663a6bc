//! Types shared by all engine modules: errors, batches, keys, time.
//!
//! Use this crate through `tiderace-engine`.

pub mod batch;
pub mod closest;
pub mod error;
pub mod ids;
pub mod key;
pub mod route;
pub mod row;
pub mod time;
pub mod types;
