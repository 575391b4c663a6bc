//! Types shared by all engine modules: errors, batches, keys, time.
//!
//! Use this crate through `tiderace-engine`.
#![doc(hidden)]

pub mod batch;
pub mod closest;
pub mod error;
pub mod ids;
pub mod key;
pub mod prefetch;
pub mod record_stamp;
pub mod route;
pub mod row;
pub mod sync;
pub mod time;
pub mod types;
