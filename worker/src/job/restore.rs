//! Chooses the stored state that `run` starts from, and tells about that state.

use std::path::Path;
use std::time::{Duration, Instant};

use tiderace_engine::error::{Diagnostic, Diagnostics};
use tiderace_engine::plan::{JobPlan, OperatorVerdict, Planner, PreviousJob, Verdict};
use tiderace_engine::runtime::remote::WorkingDirectory;
use tiderace_engine::runtime::restore::{Prepared, StoredCheckpoint, Target};
use tiderace_engine::runtime::savepoint::Savepoint;
use tiderace_node::job::planning::{self, Given};
use tiderace_node::job_file::JobFile;
use tiderace_runner::{Restore, StatePolicy};

use crate::args::restore::RestoreArgs;
use crate::output::console::Console;

/// A preparation that takes longer than this reports its steps.
const QUIET_TIME: Duration = Duration::from_secs(2);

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
        policy.replays = arguments.consent.replay;
        Restore::plan(planner, &file.sql, planner.plan(&file.sql), working, policy)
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
                console.info(&given.secrets.redact(&format!("edit: {} {}: {}", one.verdict, one.subject, one.reason)));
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
