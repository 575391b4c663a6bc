//! Sources, sinks and formats: their traits, and the built-in ones.
//!
//! A part of `tiderace-engine`, through which programs use it.

pub mod connect;
pub mod format;
pub mod infer;

use tiderace_base::{batch, error, ids, time, types};
