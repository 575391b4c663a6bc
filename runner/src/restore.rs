//! Reads the state of a job that has one checkpoint directory, and brings the chosen one into the job's plan and shape.

use std::path::Path;

use tiderace_base::error::{Code, Diagnostic, Diagnostics, Result};
use tiderace_planner::plan::{JobPlan, OperatorVerdict, Planner, PreviousJob, RestoreOptions, ResyncRequest};
use tiderace_runtime::runtime::RunOptions;
use tiderace_runtime::runtime::remote::WorkingDirectory;
use tiderace_runtime::runtime::restore::{self, Migration, Prepared, Request, Scratch, Shape, StoredCheckpoint, Target};
use tiderace_runtime::runtime::savepoint::{RestoreMode, Savepoint};

use crate::choice::{Choice, Source};
use crate::first_error;

type Chosen = Source<(Savepoint, RestoreMode), StoredCheckpoint>;

/// Which state a job starts from. By default that is its newest checkpoint, all of which must fit.
#[derive(Default)]
#[non_exhaustive]
pub struct StatePolicy<'a> {
    pub savepoint: Option<(Savepoint, RestoreMode)>,
    /// Gives the job that has written a checkpoint, in case that doesn't record its SQL.
    pub previous: Option<&'a dyn Fn(&StoredCheckpoint) -> Result<Option<PreviousJob>>>,
    /// As in [`RestoreOptions`].
    pub allow_dropped_state: Option<Vec<String>>,
    /// Likewise.
    pub replays: bool,
}

/// An accepted restore. Keep `working` until the job has ended.
pub struct Restore {
    /// Gives the plan again.
    pub planner: Planner,
    pub migration: Migration,
    pub verdicts: Vec<OperatorVerdict>,
    /// How the tables of copied databases have changed.
    pub changes: Vec<String>,
    pub working: WorkingDirectory,
    /// The requests in the directory when the job was planned.
    resync: Vec<ResyncRequest>,
    sql: String,
    source: Chosen,
}

impl Restore {
    /// Plans the job for the state that `policy` chooses. `fresh` is its plan for a first start. Changes nothing on disk.
    pub fn plan(
        planner: &Planner,
        sql: &str,
        fresh: Result<JobPlan, Diagnostics>,
        working: WorkingDirectory,
        StatePolicy { savepoint, previous, allow_dropped_state, replays }: StatePolicy<'_>,
    ) -> Result<(Self, JobPlan), Diagnostics> {
        let own = StoredCheckpoint::open(working.path())?;
        let source = Choice::in_one_folder(savepoint, own).start(Ok)?;
        if let Source::Savepoint { savepoint: (savepoint, mode), replaced } = &source {
            savepoint.check_restore(replaced.as_ref(), *mode)?;
        }

        let stored = checkpoint_of(&source);
        let mut options = RestoreOptions::default();
        options.previous = previous.zip(stored).map_or(Ok(None), |(previous, stored)| previous(stored))?;
        options.allow_dropped_state = allow_dropped_state;
        options.replays = replays;
        options.is_savepoint = matches!(source, Source::Savepoint { .. });
        options.resync = crate::resync::read(working.path())?;
        options.lists_tables = true;

        let mut planned = planner.plan_restore(sql, fresh, stored, &options)?;
        planned.check(&options)?;

        let verdicts = planned.verdicts.clone();
        let changes = std::mem::take(&mut planned.changes);
        let (plan, migration) = planned.into_parts();
        let planner = planner.clone().edition(plan.edition()).version(plan.version()).inherit(&migration.record);

        Ok((Self { planner, migration, verdicts, changes, working, resync: options.resync, sql: sql.to_owned(), source }, plan))
    }

    /// The local directory of the job's checkpoints.
    pub fn directory(&self) -> &Path {
        self.working.path()
    }

    /// Whether `tiderace resync` has made a request since the job was planned.
    pub fn has_new_requests(&self) -> bool {
        crate::resync::read(self.directory()).is_ok_and(|now| now.iter().any(|request| !self.resync.contains(request)))
    }

    /// The checkpoint that the job starts from.
    pub fn stored(&self) -> Option<&StoredCheckpoint> {
        checkpoint_of(&self.source)
    }

    /// Where the job runs with `options`: in this process, or in each of `workers` processes.
    pub fn target(&self, plan: &JobPlan, options: &RunOptions, workers: Option<usize>) -> Result<Target> {
        options.check()?;
        let count = workers.unwrap_or(1);
        let shape = Shape::new(count, count * options.cores, options.max_parallelism);
        let scratch = Scratch::new(options.memory_bytes.saturating_mul(count), options.state_directory.clone());
        let new = if workers.is_some() { Target::of_workers } else { Target::of_process };
        let mut target = new(self.directory(), shape, plan.definition(), scratch);
        target.new_job = matches!(&self.source, Source::Savepoint { savepoint: (_, mode), .. } if *mode != RestoreMode::Continue);
        Ok(target)
    }

    /// Writes what the job needs to start in `target`.
    pub fn prepare(&self, plan: &JobPlan, target: &Target, progress: &dyn Fn(&str)) -> Result<Prepared> {
        let plan_again = || self.planner.plan(&self.sql).map(|plan| plan.graph).map_err(first_error);
        let mut request = Request::new(self.stored(), &plan.graph, &self.migration, &plan_again);
        request.progress = progress;
        restore::prepare(request, target)
    }
}

fn checkpoint_of(source: &Chosen) -> Option<&StoredCheckpoint> {
    match source {
        Source::Savepoint { savepoint: (savepoint, _), .. } => Some(savepoint.checkpoint()),
        Source::Newest { checkpoint, .. } | Source::Earlier { checkpoint, .. } => Some(checkpoint),
        Source::Empty(_) => None,
    }
}

/// Refuses a job that will run without [`Restore`] or a start order, if only these can do what it asks for.
pub fn check_needs_no_restore(plan: &JobPlan) -> Result<()> {
    let what = match (plan.resync_requests().is_empty(), plan.table_check()) {
        (true, None) => return Ok(()),
        (_, Some(_)) => "CREATE DATABASE … AS DATABASE",
        (false, None) => "the setting 'resync'",
    };
    Err(Diagnostic::new(Code::CheckpointUnsupported, format!("{what} needs checkpoints"))
        .hint("pass --checkpoint-dir, or set 'checkpoint.directory' or spec.storage; `tiderace serve` also needs a start order"))
}
