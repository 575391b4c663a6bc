//! The `tiderace` program: the command line, and the process of a Kubernetes worker.
//!
//! ```text
//! arguments ─ command ─▶ job file ─ crds ─▶ SQL, options ─ engine::plan ─▶ graph ─ engine::runtime ─▶ rows on stdout
//!                           │                   │                            │
//!                           └── spans ──────────┴─▶ report (stderr): errors, progress, summary
//! ```
//! Rows and listings go to stdout, everything else to stderr, so that a pipe gets only rows. Arguments, environment and
//! signals are read once and passed down as values.
//!
//! A module imports only from those above it or beside it in this table.
//!
//! | module | what it does |
//! |---|---|
//! | `args`, `exit`, `signals` | a command's arguments, and how it ends |
//! | `job_file` | reads a manifest or a file of SQL |
//! | `output` | errors, progress, tables and summaries |
//! | `job` | plans a job, checks it and chooses its state |
//! | `serving` | the ports that clients connect to |
//! | `top` | watches the jobs of this machine |
//! | `diff`, `job_test`, `query`, `savepoint` | the commands of those names, and `test` |
//! | `resync` | has a running job reconcile its targets |
//! | `foreground` | what `run` needs with one process and with several |
//! | `workers` | `run --workers`: a supervisor and its processes |
//! | `run` | runs a job in one process |
//! | `serve`, `transfer` | the process of a worker, and the files that it exchanges with others |
//! | `inspect`, `reference`, `verify` | stored state, generated documentation, and the comparison of targets with results |
//! | `cli` | parses the command line, and calls the command |
//! | `legacy` | the command-line types of earlier releases |
#![doc(hidden)]
#![forbid(unsafe_code)]

mod args;
mod cli;
mod diff;
pub mod exit;
mod foreground;
mod inspect;
mod job;
pub mod job_file;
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
mod signals;
mod top;
mod transfer;
mod verify;
mod workers;

pub use cli::{main_with_arguments, main_with_exit_code};
pub use job::machine;
pub use output::{progress, report, result_table, summary, text_table};
pub use reference::{book, error_pages, listing};

/// The arguments of the commands.
pub mod command {
    pub use crate::args::{
        AnswerFormat, CheckArgs, CheckFormat, CompletionArgs, ConnectorArgs, ErrorArgs, InspectArgs, InspectKind, JobArgs,
        ListArgs, ListFormat, LogFormat, ManArgs, PlanFormat, QueryArgs, RepairKind, RowsShown, SchemaArgs, TestArgs, TopArgs,
    };
    #[allow(deprecated, reason = "released paths")]
    pub use crate::legacy::{Cli, Command, ExplainArgs, RunArgs, ServeArgs};
}
