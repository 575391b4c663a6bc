//! The operators of a dataflow, and their state.
//!
//! A part of `tiderace-engine`, through which programs use it.

#[cfg(test)]
mod allocation_watch;
pub mod operators;
pub mod state;

use tiderace_base::{batch, error, ids, key, route, time, types};
use tiderace_connect::{connect, format};
