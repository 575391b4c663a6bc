//! The `tiderace` program: the command line, and the process of a Kubernetes worker.
//!
//! ```text
//! arguments ─ command ─▶ job file ─ crds ─▶ SQL, options ─ engine::plan ─▶ graph ─ engine::runtime ─▶ rows on stdout
//!                           │                   │                            │
//!                           └── spans ──────────┴─▶ report (stderr): errors, progress, summary
//! ```
//! Rows and listings go to stdout, everything else to stderr, so that a pipe gets only rows. Arguments, environment and
//! signals are read once and passed down as values.
#![doc(hidden)]
#![forbid(unsafe_code)]

mod cli;
mod diff;
mod inspect;
mod job;
mod job_test;
mod legacy;
mod output;
mod query;
mod reference;
mod resync;
mod run;
mod savepoint;
pub mod serve;
mod serving;
mod top;
mod transfer;
mod verify;
mod workers;

pub use cli::{exit, main_with_arguments, main_with_exit_code};
pub use job::{job_file, machine};
pub use output::{progress, report, result_table, summary, text_table};
pub use reference::{book, error_pages, listing};

/// The arguments of the commands.
pub mod command {
    pub use crate::cli::args::{
        AnswerFormat, CheckArgs, CheckFormat, CompletionArgs, ConnectorArgs, ErrorArgs, InspectArgs, InspectKind, JobArgs,
        ListArgs, ListFormat, LogFormat, ManArgs, PlanFormat, QueryArgs, RepairKind, RowsShown, SchemaArgs, TestArgs, TopArgs,
    };
    #[allow(deprecated, reason = "released paths")]
    pub use crate::legacy::{Cli, Command, ExplainArgs, RunArgs, ServeArgs};
}
