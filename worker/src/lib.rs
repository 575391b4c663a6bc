//! The `tiderace` program: the command line and its tools. The process of a worker is `tiderace-node`.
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
//! | `allocator`, `log` | the memory and the log of a server |
//! | `output` | errors, progress, tables and summaries |
//! | `job` | the connectors of this build, and the job of a command line |
//! | `side_job` | runs parts of a job beside it, for `diff --rows` and `verify` |
//! | `listen` | the ports of `run --listen` |
//! | `top` | watches the jobs of this machine |
//! | `diff`, `job_test`, `query`, `savepoint` | the commands of those names, and `test` |
//! | `resync` | has a running job reconcile its targets |
//! | `foreground` | what `run` needs with one process and with several |
//! | `workers` | `run --workers`: a supervisor and its processes |
//! | `run` | runs a job in one process |
//! | `reader`, `serve` | the servers: a reader of views, and a node |
//! | `archive`, `snapshot_commands` | the commands that the operator and its plugin run in pods |
//! | `inspect`, `reference`, `verify` | stored state, generated documentation, and the comparison of targets with results |
//! | `cli` | parses the command line, and calls the command |
//! | `legacy` | the command-line types of earlier releases |
#![doc(hidden)]
#![forbid(unsafe_code)]

mod allocator;
mod archive;
mod args;
mod cli;
mod diff;
pub mod exit;
mod foreground;
mod inspect;
mod job;
mod job_test;
mod legacy;
mod listen;
mod log;
mod output;
mod query;
mod reader;
mod reference;
mod resync;
mod run;
mod savepoint;
pub mod serve;
mod side_job;
mod signals;
mod snapshot_commands;
mod top;
mod verify;
mod workers;

pub use cli::{main_with_arguments, main_with_exit_code};
pub use output::{progress, report, result_table, summary, text_table};
pub use reference::{book, error_pages, listing};

/// Reads a job: a manifest or bare SQL.
pub mod job_file {
    pub use tiderace_node::job_file::{JOB_BYTES_MAX, JobFile, SourceText, Unusable};
}

/// The cores and memory available to this process.
pub mod machine {
    pub use tiderace_node::job::machine::{cores_available, memory_available_bytes, memory_peak_bytes};
}

/// The arguments of the commands.
pub mod command {
    pub use crate::args::{
        AnswerFormat, CheckArgs, CheckFormat, CompletionArgs, ConnectorArgs, ErrorArgs, InspectArgs, InspectKind, JobArgs,
        ListArgs, ListFormat, LogFormat, ManArgs, PlanFormat, QueryArgs, RepairKind, RowsShown, SchemaArgs, TestArgs, TopArgs,
    };
    #[allow(deprecated, reason = "released paths")]
    pub use crate::legacy::{Cli, Command, ExplainArgs, RunArgs, ServeArgs};
}
