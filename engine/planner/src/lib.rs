//! From SQL to a dataflow: parser, catalog, planner.
//!
//! Use this crate through `tiderace-engine`.

#[cfg(test)]
#[path = "../../operators/src/allocation_watch.rs"]
mod allocation_watch;
mod batch;
mod bind;
pub mod catalog;
mod compile;
mod diagnostics;
mod explain;
mod expr;
mod job;
mod normalize;
mod optimize;
mod parse;
pub mod plan;
mod settings;
pub mod sql;
mod stream;
mod workarounds;

use tiderace_base::{error, ids, time};
use tiderace_connect::{connect, infer};
use tiderace_functions::functions;
use tiderace_operators::{operators, state};
use tiderace_runtime::runtime;
