//! From SQL to a dataflow: parser, catalog, planner.
//!
//! Use this crate through `tiderace-engine`.

#[cfg(test)]
#[path = "../../operators/src/allocation_watch.rs"]
mod allocation_watch;
pub mod catalog;
pub mod plan;
pub mod sql;

use tiderace_base::{batch, error, ids, time};
use tiderace_connect::{connect, infer};
use tiderace_functions::functions;
use tiderace_operators::{operators, state};
use tiderace_runtime::runtime;
