//! Turns a job's file into options of the engine's planner.

use std::collections::BTreeMap;

use tiderace_engine::connect::{Connectors, Secrets, SourceRef};
use tiderace_engine::error::{Code, Diagnostic, Diagnostics};
use tiderace_engine::plan::{JobPlan, PlanVersion, Planner};
use tiderace_engine::runtime::graph::{Graph, Role};
use tiderace_engine::runtime::{RunOptions, StoredJobs};
use tiderace_protocol::WORKERS_MAX;
pub use tiderace_runner::first_error;

use crate::job_file::JobFile;

/// The number of cores of a job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Demand {
    /// Pinned threads.
    pub cores: usize,
    /// A warning for the user.
    pub note: Option<String>,
}

impl Demand {
    /// `--cores` must be met; the manifest's number is meant for a cluster, and a laptop may have less.
    pub fn decide(file: &JobFile, asked: Option<u16>, available: usize) -> Result<Self, Diagnostic> {
        let most = available.min(RunOptions::CORES_MAX).min(file.max_parallelism as usize).max(1);
        if let Some(asked) = asked.map(usize::from) {
            if asked > most {
                let message = format!("cannot use --cores {asked}: the maximum here is {most}");
                let or_raise = if most == file.max_parallelism as usize { ", or raise spec.maxParallelism" } else { "" };
                return Err(Diagnostic::new(Code::NotEnoughCores, message).hint(format!("use --cores {most} or fewer{or_raise}")));
            }
            return Ok(Self { cores: asked, note: None });
        }

        let wanted = file.cores.map(tiderace_crds::Cores::count);
        let note = wanted
            .filter(|wanted| *wanted > most)
            .map(|wanted| format!("the manifest requests {wanted} cores; using the {most} available"));
        Ok(Self { cores: wanted.unwrap_or(most).min(most), note })
    }

    /// The cores of one of several pods. They are never lowered: all workers must have the same number, and checkpoints depend on it.
    pub fn of_each_worker(file: &JobFile, available: usize) -> Result<usize, Diagnostic> {
        let wanted = file.cores.map_or(1, tiderace_crds::Cores::count);
        if wanted > available {
            let message = format!("each worker needs {wanted} cores, but this one has {available}");
            return Err(
                Diagnostic::new(Code::NotEnoughCores, message).hint("run it on a node with enough CPUs, or raise its CPU limit")
            );
        }
        Ok(wanted)
    }
}

/// What a job's text refers to.
#[derive(Clone)]
pub struct Given {
    pub connectors: Connectors,
    /// Values of `${NAME}`.
    pub variables: BTreeMap<String, String>,
    /// Settings that override the manifest's.
    pub settings: BTreeMap<String, String>,
    /// Values of `SECRET 'name'`.
    pub secrets: Secrets,
}

impl Given {
    /// Without variables and settings, as in a pod.
    pub fn new(connectors: Connectors, secrets: Secrets) -> Self {
        Self { connectors, variables: BTreeMap::new(), settings: BTreeMap::new(), secrets }
    }
}

/// Runs `plan`. If the newest plan version rejects the job but it has a checkpoint of version 1, sets that version in `given` and runs
/// `plan` with it. `stored` lists the checkpoints in the directory that a plan names.
pub fn plan_or_resume(
    file: &JobFile,
    given: &mut Given,
    cores: usize,
    stored: impl FnOnce(&JobPlan) -> Option<StoredJobs>,
    plan: impl Fn(&Given) -> Result<JobPlan, Diagnostics>,
) -> Result<JobPlan, Diagnostics> {
    match plan(given) {
        Err(_) if planner(file, given, cores).has_first_version_checkpoint(&file.sql, stored) => {
            given.settings.insert("plan.version".to_owned(), PlanVersion::FIRST.to_string());
            plan(given)
        }
        planned => planned,
    }
}

/// Plans the job as written.
pub fn plan(file: &JobFile, given: &Given, cores: usize, collect_results: bool) -> Result<JobPlan, Diagnostics> {
    planner(file, given, cores).collect_results(collect_results).plan(&file.sql)
}

/// Plans the job for `workers` workers of `cores` cores each, and checks that it can run on them.
pub fn plan_for_workers(file: &JobFile, given: &Given, workers: usize, cores: usize) -> Result<JobPlan, Diagnostics> {
    if workers == 1 {
        return plan(file, given, cores, false);
    }
    check_size(file, workers, cores)?;
    let plan = plan(file, given, workers * cores, false)?;
    check_workers(&plan).map_err(|error| given.secrets.redact_diagnostic(error))?;
    Ok(plan)
}

/// Like [`plan_for_workers`], but falls back to plan version 1. A job may run with that only if it has a checkpoint of it.
pub fn plan_in_any_version(file: &JobFile, given: &Given, workers: usize, cores: usize) -> Result<JobPlan, Diagnostics> {
    plan_for_workers(file, given, workers, cores).or_else(|errors| {
        let mut earlier = given.clone();
        earlier.settings.insert("plan.version".to_owned(), PlanVersion::FIRST.to_string());
        plan_for_workers(file, &earlier, workers, cores).map_err(|_| errors)
    })
}

/// Checks the limits on the number of workers and of their cores.
pub fn check_size(file: &JobFile, workers: usize, cores: usize) -> Result<(), Diagnostic> {
    let all = workers.saturating_mul(cores);
    let problem = if workers > WORKERS_MAX {
        format!("a job can have at most {WORKERS_MAX} workers")
    } else if all > RunOptions::CORES_MAX {
        format!("a job can have at most {} cores", RunOptions::CORES_MAX)
    } else if all > file.max_parallelism as usize {
        format!("each core needs a partition of the state, and maxParallelism is {}", file.max_parallelism)
    } else {
        return Ok(());
    };

    let message = format!("cannot run on {workers} workers × {cores} cores: {problem}");
    Err(Diagnostic::new(Code::InvalidConfig, message).hint("use fewer workers or cores"))
}

/// Refuses what cannot run on several workers.
pub fn check_workers(plan: &JobPlan) -> Result<(), Diagnostic> {
    plan.graph.check_workers()
}

/// The planner for a job on `cores` cores.
pub fn planner(file: &JobFile, given: &Given, cores: usize) -> Planner {
    Planner::new()
        .connectors(given.connectors.clone())
        .variables(given.variables.clone())
        .secrets(given.secrets.clone())
        .config(config(file, given))
        .cores(cores)
}

/// Plans the job with each table's source passed through `replace`, and bare queries collected in memory.
pub fn plan_with_sources(
    file: &JobFile,
    given: &Given,
    cores: usize,
    replace: impl Fn(&str, SourceRef) -> SourceRef + Send + Sync + 'static,
) -> Result<JobPlan, Diagnostics> {
    planner(file, given, cores).collect_results(true).wrap_sources(std::sync::Arc::new(replace)).plan(&file.sql)
}

/// The settings of the manifest and of the command line.
pub fn config(file: &JobFile, given: &Given) -> BTreeMap<String, String> {
    let mut config = file.config.clone();
    config.extend(given.settings.iter().map(|(key, value)| (key.clone(), value.clone())));
    config
}

/// Plans the job to run it. Bare queries are collected for a table at the end when the input ends by itself, and printed as they change
/// otherwise, or when `changes` asks for it.
pub fn plan_to_run(file: &JobFile, given: &Given, demand: &Demand, changes: bool) -> Result<JobPlan, Diagnostics> {
    let printing = plan(file, given, demand.cores, false)?;
    if changes || !is_bounded(&printing.graph) {
        return Ok(printing);
    }
    plan(file, given, demand.cores, true)
}

fn is_bounded(graph: &Graph) -> bool {
    graph.nodes.iter().all(|node| match &node.role {
        Role::Source(spec) => spec.source.capabilities().is_bounded,
        Role::Operator(_) | Role::Union | Role::Sink(_) => true,
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::job_file::SourceText;

    fn manifest(cores: u16, max_parallelism: u32) -> JobFile {
        let text = format!(
            "apiVersion: tiderace.dev/v1alpha1\nkind: StreamingJob\nmetadata: {{name: a}}\nspec:\n  sql: {{inline: SELECT 1}}\n  \
             resources: {{cpu: {cores}}}\n  maxParallelism: {max_parallelism}\n"
        );
        JobFile::from_manifest(SourceText { name: "a.yaml".to_owned(), text }).unwrap()
    }

    #[test]
    fn the_command_line_is_an_order_and_the_manifest_a_wish() {
        let file = manifest(4, 256);
        assert_eq!(Demand::decide(&file, None, 8).unwrap(), Demand { cores: 4, note: None });
        assert_eq!(Demand::decide(&file, Some(2), 8).unwrap().cores, 2);
        let less = Demand::decide(&file, None, 2).unwrap();
        assert!(less.cores == 2 && less.note.unwrap().contains("requests 4 cores; using the 2 available"));
        assert_eq!(Demand::decide(&file, Some(9), 8).unwrap_err().code, Code::NotEnoughCores);
    }

    #[test]
    fn several_workers_get_all_their_cores_or_do_not_run() {
        let file = manifest(4, 12);
        assert_eq!(Demand::of_each_worker(&file, 8), Ok(4));
        assert_eq!(Demand::of_each_worker(&file, 3).unwrap_err().code, Code::NotEnoughCores);
        assert_eq!(check_size(&file, 3, 4), Ok(()));
        assert!(check_size(&file, 4, 4).unwrap_err().message.contains("maxParallelism is 12"));
        assert!(check_size(&manifest(9, 512), 32, 9).unwrap_err().message.contains("at most 256 cores"));
    }

    #[test]
    fn no_core_is_without_a_partition() {
        assert_eq!(Demand::decide(&manifest(2, 3), None, 8).unwrap().cores, 2);
        assert_eq!(Demand::decide(&manifest(2, 3), Some(4), 8).unwrap_err().code, Code::NotEnoughCores);
    }
}
