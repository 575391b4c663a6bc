//! A job on one machine, as `tiderace run` starts it.

pub mod programs;
pub mod supervisor;
