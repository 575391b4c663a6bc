//! The flags of `run` that choose a job's stored state, and what it tells about that state.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::Args;
use tiderace_engine::error::{Code, Diagnostic, Diagnostics};
use tiderace_engine::plan::{JobPlan, OperatorVerdict, Planner, PreviousJob, Verdict};
use tiderace_engine::runtime::remote::WorkingDirectory;
use tiderace_engine::runtime::restore::{Prepared, StoredCheckpoint, Target};
use tiderace_engine::runtime::savepoint::{RestoreMode, Savepoint};
use tiderace_runner::{Restore, StatePolicy};

use super::job_file::JobFile;
use super::planning::{self, Given};
use crate::output::console::Console;

/// A preparation that takes longer than this reports its steps.
const QUIET_TIME: Duration = Duration::from_secs(2);

/// What the user tells about an edit.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct ConsentArgs {
    /// Start even if the edit drops state or leaves results incomplete; optionally only for these operators, as `diff` names them
    #[arg(long, value_name = "OPERATORS", num_args = 0.., value_delimiter = ',', require_equals = true)]
    pub allow_dropped_state: Option<Vec<String>>,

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
    fn mode(&self) -> RestoreMode {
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
            _ => return Ok(()),
        };
        Err(Diagnostic::new(Code::InvalidConfig, format!("{flag} needs a checkpoint directory")).hint("add --checkpoint-dir DIR"))
    }
}

/// The job that is to start.
pub(crate) struct Starting<'a> {
    pub console: &'a Console,
    pub file: &'a JobFile,
    pub given: &'a Given,
    pub arguments: &'a RestoreArgs,
}

impl Starting<'_> {
    /// Plans the job for the state in `working`, or in a savepoint.
    pub fn plan(&self, planner: &Planner, working: WorkingDirectory) -> Result<(Restore, JobPlan), Diagnostics> {
        let Self { console, file, given, arguments } = self;
        let savepoint = arguments.restore_from.as_deref().map(|from| Savepoint::open(from, &|text| console.info(text)));
        let previous = |stored: &StoredCheckpoint| {
            arguments.consent.previous.as_deref().map(|path| previous_job(path, given, stored.shape().cores)).transpose()
        };

        let mut policy = StatePolicy::default();
        policy.savepoint = savepoint.transpose()?.map(|savepoint| (savepoint, arguments.mode()));
        policy.previous = Some(&previous);
        policy.allow_dropped_state.clone_from(&arguments.consent.allow_dropped_state);
        Restore::plan((planner, &file.sql), planner.plan(&file.sql), working, policy)
    }

    /// Tells what happens to the state, and prepares it.
    pub fn prepare(&self, restore: &Restore, plan: &JobPlan, target: &Target) -> Result<Prepared, Diagnostic> {
        let Self { console, given, arguments, .. } = self;
        if let Some(stored) = restore.stored() {
            if let Some(from) = &arguments.restore_from {
                console.info(&format!("restoring the savepoint {} of checkpoint {}", from.display(), stored.version()));
            }

            let (from, to) = (stored.shape(), target.shape);
            if (from.workers, from.cores) != (to.workers, to.cores) {
                console.info(&format!("rescaling the state from {from} to {to}"));
            } else if from != to {
                console.info(&format!("changing maxParallelism from {} to {}", from.max_parallelism, to.max_parallelism));
            }

            for change in &restore.changes {
                console.info(change);
            }

            // What a changed table means for its operators is no news.
            let is_told = |one: &&OperatorVerdict| match one.verdict {
                Verdict::Keep => false,
                Verdict::Partial | Verdict::Dropped => true,
                _ => restore.changes.is_empty(),
            };
            for one in restore.verdicts.iter().filter(|one| !one.is_inherited).filter(is_told) {
                console.info(&given.secrets.redact(&format!("edit: {} `{}`: {}", one.verdict, one.name, one.reason)));
            }
        }

        let began = Instant::now();
        let progress = |step: &str| {
            if began.elapsed() >= QUIET_TIME {
                console.info(step);
            }
        };
        restore.prepare(plan, target, &progress).map_err(|error| given.secrets.redact_diagnostic(error))
    }
}

/// Reads the job that `--previous` names. It has the variables, settings and secrets of the command line.
pub(crate) fn previous_job(path: &Path, given: &Given, cores: usize) -> Result<PreviousJob, Diagnostic> {
    let file = JobFile::read(path).map_err(|unusable| {
        let error = planning::first_error(unusable.diagnostics);
        Diagnostic { message: format!("--previous {}: {}", path.display(), error.message), span: None, ..error }
    })?;
    Ok(PreviousJob::new(planning::planner(&file, given, cores), file.sql))
}
