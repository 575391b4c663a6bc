//! Scalar functions of SQL. Use this crate through `tiderace-engine`; [`functions`] is its API.
//!
//! There is a folder for each topic. Each file lists its functions in a table, which `registry` collects. Functions take whole
//! columns: text as `Utf8View`, times in µs. Substrings share their input's buffer. An error is about one row, and is a
//! `Diagnostic` inside `DataFusionError::External`.
//!
//! Some functions are only another way to write an expression (`IF`, `MOD`, `FLOOR(ts TO DAY)`, …); the parser rewrites those.
#![doc(hidden)]

mod call;
mod collection;
mod datetime;
mod flink;
pub mod functions;
mod guard;
mod json;
mod number;
mod parameters;
mod placeholder;
#[doc(hidden)]
pub mod postgres;
mod properties;
mod registry;
mod rows;
mod text;

use tiderace_base::{error, time, types};
use tiderace_connect::format;
