//! Scalar functions of SQL.
//!
//! Use this crate through `tiderace-engine`.

pub mod functions;

use tiderace_base::{error, time, types};
use tiderace_connect::format;
