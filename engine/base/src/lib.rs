//! What all rooms of the engine share: errors, batches, keys, time.
//!
//! A part of `tiderace-engine`, through which programs use it.

pub mod batch;
pub mod closest;
pub mod error;
pub mod ids;
pub mod key;
pub mod route;
pub mod row;
pub mod time;
pub mod types;
