//! One pod of Tiderace, and the command line `tiderace`.
//!
//! ```text
//! arguments ─ command ─▶ job file ─ crds ─▶ SQL, options ─ engine::plan ─▶ graph ─ engine::runtime ─▶ rows on stdout
//!                           │                   │                            │
//!                           └── places ─────────┴─▶ report (stderr): errors, progress, summary
//! ```
//! Rows and listings go to stdout, everything else to stderr, so that a pipe gets only rows. The library has no global state: the
//! binary reads arguments, environment and signals once and passes them down as values.
#![forbid(unsafe_code)]

mod cli;
mod inspect;
mod job;
mod job_test;
mod output;
mod query;
mod reference;
mod run;
pub mod serve;
mod top;
mod workers;

pub use cli::{args as command, exit, main_with_arguments};
pub use job::{job_file, machine};
pub use output::{progress, report, result_table, summary, text_table};
pub use reference::{book, error_pages, listing};
