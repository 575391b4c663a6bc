//! Runs a dataflow on pinned cores: exchange, epochs, checkpoints.
//!
//! A part of `tiderace-engine`, through which programs use it.

pub mod runtime;

use tiderace_base::{batch, error, ids, key, time};
use tiderace_connect::connect;
use tiderace_operators::{operators, state};
