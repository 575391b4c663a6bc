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

mod app;
pub mod book;
pub mod command;
mod connectors;
mod counters;
mod device_probe;
pub mod error_pages;
pub mod exit;
mod group;
mod inspect;
pub mod job_file;
mod job_test;
mod left_out;
pub mod listing;
pub mod machine;
mod plan_check;
mod plan_picture;
mod planning;
mod pod_folders;
pub mod progress;
mod query;
pub mod report;
pub mod result_table;
mod run;
mod secret_files;
pub mod serve;
mod slots;
pub mod summary;
mod termination;
pub mod text_table;
mod top;
mod workers;

pub use app::main_with_arguments;
