//! Finds the folder of a job that has no start order. Each definition and number of cores has a folder of its own: a changed job
//! starts without state, and a reverted one resumes from its old checkpoints.

use std::path::Path;

use tiderace_engine::plan::JobPlan;
use tiderace_engine::runtime::StoredJobs;
use tiderace_engine::runtime::restore::Shape;
use tiderace_runner::checkpoint_options;
use tiderace_runner::group::Absent;

use super::empty_start::{JobSize, check_checkpoint_of_run};
use super::{Context, Located, Problems, one};
use crate::job::checkpoints;
use crate::job::planning::{self, Given};

/// `directory` is the job's checkpoint directory, if it has one.
pub(crate) fn locate(job: &Context<'_>, directory: Option<&Path>) -> Result<Located, Problems> {
    let Context { file, config, shape: Shape { workers, cores: all_cores, max_parallelism, .. }, .. } = *job;
    let errors = |errors| job.problems(errors);
    let named = config.work_directory.join(directory.unwrap_or(Path::new(checkpoints::DIRECTORY_DEFAULT)));
    let of_worker = named.join(format!("worker-{}", job.ordinal));
    let base = directory.map(|directory| if workers == 1 || checkpoints::is_private(directory) { &named } else { &of_worker });
    let stored = |_: &JobPlan| StoredJobs::in_revisions(base?, all_cores, max_parallelism).ok().filter(|_| workers == 1);

    let for_workers = |given: &Given| planning::plan_for_workers(file, given, workers, all_cores / workers);
    let mut given = job.given.clone();
    let mut plan = planning::plan_or_resume(file, &mut given, all_cores, stored, for_workers).map_err(errors)?;
    tiderace_runner::check_needs_no_restore(&plan).map_err(one)?;

    let mut planner = planning::planner(file, &given, all_cores);
    let mut checkpoints = None;
    if let Some(base) = base {
        let options = checkpoint_options(&plan, base.clone(), false);
        job.take_over_checkpoints(base).map_err(one)?;
        let stored = StoredJobs::in_revisions(base, all_cores, max_parallelism).map_err(one)?;
        let (earlier, mut location) = planner.locate(&file.sql, &plan, &stored).map_err(errors)?;

        // Several workers must choose the same folder, even if one has no checkpoint yet.
        if workers > 1 && !location.has_checkpoint() {
            location = stored.location(plan.identity(), plan.identity());
        } else if let Some(earlier) = earlier {
            planner = planner.edition(earlier.edition()).version(earlier.version());
            plan = earlier;
        }

        checkpoints = Some(location.claim(options).map_err(one)?);
    }

    let size = JobSize { workers, all_cores, max_parallelism };
    if !checkpoints.as_ref().is_some_and(|own| size.has_checkpoint(own)) {
        check_checkpoint_of_run(&named, false).map_err(one)?;
        // Where checkpoints go depends on the number of workers.
        size.warn_of_unused_checkpoints(&[of_worker, named], plan.definition());
    }

    Ok(Located { planner, plan, checkpoints, mirror: None, follower: None, absent: Absent::default() })
}
