//! The commands of `tiderace-operator`.

pub mod check;
pub mod command;
pub mod run;
