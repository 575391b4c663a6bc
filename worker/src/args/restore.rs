//! The flags that choose a job's stored state.

use std::path::PathBuf;

use clap::Args;
use tiderace_engine::error::{Code, Diagnostic};
use tiderace_engine::runtime::savepoint::RestoreMode;

/// What the user tells about an edit.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct ConsentArgs {
    /// Start even if the edit drops state or leaves results incomplete; optionally only for these operators, as `diff` names them
    #[arg(long, value_name = "OPERATORS", num_args = 0.., value_delimiter = ',', require_equals = true)]
    pub allow_dropped_state: Option<Vec<String>>,

    /// Fill what the edit leaves without its earlier rows, by reading the sources' history again before the start
    #[arg(long)]
    pub replay: bool,

    /// The job before the edit, if its checkpoint is from a release that did not record the SQL
    #[arg(long, value_name = "JOB")]
    pub previous: Option<PathBuf>,
}

/// Where a job's state comes from.
#[derive(Args, Clone, Debug, Default)]
#[command(next_help_heading = "Edits and savepoints")]
pub(crate) struct RestoreArgs {
    #[command(flatten)]
    pub consent: ConsentArgs,

    /// Start from a savepoint, in a folder or at s3://bucket/prefix. The job must have published nothing since
    #[arg(long, value_name = "SAVEPOINT")]
    pub restore_from: Option<PathBuf>,

    /// With --restore-from: go back to the savepoint, and write the output since then again
    #[arg(long, requires = "restore_from", conflicts_with = "fork")]
    pub rewind: bool,

    /// With --restore-from: run beside the original job, with another checkpoint directory and other sinks
    #[arg(long, requires = "restore_from")]
    pub fork: bool,
}

impl RestoreArgs {
    pub fn mode(&self) -> RestoreMode {
        match (self.rewind, self.fork) {
            (true, _) => RestoreMode::Rewind,
            (_, true) => RestoreMode::Fork,
            _ => RestoreMode::Continue,
        }
    }

    /// Refuses flags that would have no effect on a job without a checkpoint directory.
    pub fn check_unused(&self) -> Result<(), Diagnostic> {
        let flag = match (&self.restore_from, &self.consent.previous) {
            (Some(_), _) => "--restore-from",
            (_, Some(_)) => "--previous",
            _ if self.consent.replay => "--replay",
            _ => return Ok(()),
        };
        Err(Diagnostic::new(Code::InvalidConfig, format!("{flag} needs a checkpoint directory")).hint("add --checkpoint-dir DIR"))
    }
}
