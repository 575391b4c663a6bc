//! Scalar functions of SQL.
//!
//! A part of `tiderace-engine`, through which programs use it.

pub mod functions;

use tiderace_base::{error, time, types};
use tiderace_connect::format;
