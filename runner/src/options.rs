//! The runtime's options that follow from a job's settings. A host adds its cores, and what its user overrides.

use std::path::{Path, PathBuf};
use std::time::Duration;

use tiderace_planner::plan::{JobPlan, PlanVersion, Planner};
use tiderace_runtime::runtime::{CheckpointOptions, RunOptions};

/// The options of a job without checkpoints. `cores` are those of one process.
pub fn job_options(plan: &JobPlan, name: &str, cores: usize, max_parallelism: u32) -> RunOptions {
    let settings = &plan.settings;
    let defaults = RunOptions::default();
    RunOptions {
        name: name.to_owned(),
        cores,
        max_parallelism,
        memory_bytes: settings.memory_bytes.unwrap_or(defaults.memory_bytes),
        state_directory: settings.state_directory.clone(),
        io_uring: settings.io_uring,
        interval_ms: millis(settings.tick),
        ..defaults
    }
}

pub fn checkpoint_options(plan: &JobPlan, directory: PathBuf, reopens_finished: bool) -> CheckpointOptions {
    let interval_ms = millis(plan.settings.checkpoint_interval).max(1);
    let definition = plan.definition().to_owned();
    CheckpointOptions { directory, interval_ms, definition, reopens_finished }
}

/// Where a job keeps its checkpoints, if anywhere: `chosen` wins over its settings. `fresh` is its plan, if the newest plan
/// version accepts it.
pub fn checkpoint_location(chosen: Option<&Path>, fresh: Option<&JobPlan>, planner: &Planner, sql: &str) -> Option<PathBuf> {
    // A job that only an earlier version accepts may have a checkpoint of that version.
    let earlier = || planner.clone().version(PlanVersion::FIRST).plan(sql).ok()?.settings.checkpoint_directory;
    chosen.map(Path::to_owned).or_else(|| fresh.map_or_else(earlier, |plan| plan.settings.checkpoint_directory.clone()))
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
