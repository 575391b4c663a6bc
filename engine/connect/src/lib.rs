//! Sources, sinks and formats: their traits, and the built-in ones.
//!
//! Use this crate through `tiderace-engine`.

pub mod connect;
pub mod format;
pub mod infer;

use tiderace_base::{batch, error, ids, time, types};
