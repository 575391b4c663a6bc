//! The binary `tiderace-operator`.
#![forbid(unsafe_code)]

use std::process::ExitCode;

fn main() -> ExitCode {
    tiderace_operator::command::main_with_arguments()
}
