//! Types shared by all engine modules: errors, batches, keys, time.
//!
//! Use this crate through `tiderace-engine`.

pub mod batch;
pub mod closest;
pub mod error;
pub mod ids;
pub mod key;
#[doc(hidden)]
pub mod prefetch;
#[doc(hidden)]
pub mod record_stamp;
pub mod route;
pub mod row;
#[doc(hidden)]
pub mod sync;
pub mod time;
pub mod types;
