//! Runs scenarios and reports their results. Those that can share the cluster run concurrently, the others one at a time.

use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use futures::future::LocalBoxFuture;
use futures::stream::{self, StreamExt as _};

use crate::cluster::Cluster;
use crate::dump;
use crate::namespace::Namespace;
use crate::wait::secs;

/// The usual time limit of a scenario.
pub(crate) const SCENARIO_MAX: Duration = secs(420);

/// The scenarios that `.ci/run` runs: quick ones that cover a job's life from deployment to deletion. `make test-all` runs all.
pub const CORE: &[&str] = &[
    "three_workers",
    "edit_snapshot_and_restore",
    "example_writes_rows",
    "suspend_and_resume",
    "bounded_job_finishes",
    "changed_sql_replaces_the_worker",
    "bad_sql_leaves_the_old_running",
    "webhook_refuses_bad_sql",
    "killed_worker_comes_back",
    "deleted_objects_come_back",
    "plugin_commands",
    "volume_outlives_the_job",
    "api_server_refuses_what_the_rules_refuse",
    "topics_outboxes_and_slots",
];

/// One test.
#[derive(Clone, Copy)]
pub struct Scenario {
    /// The scenario's name. Its namespace has the same name, prefixed with `e2e-`.
    pub name: &'static str,
    /// Whether it disrupts shared components: the operator, a node, the API server.
    pub alone: bool,
    /// How long it may take.
    pub limit: Duration,
    /// The test body.
    pub run: fn(Namespace) -> LocalBoxFuture<'static, Result<()>>,
}

/// What to run, and how.
pub struct Plan {
    /// Substrings of scenario names; empty selects all.
    pub filters: Vec<String>,
    /// Number of concurrent scenarios.
    pub parallel: usize,
    /// Whether namespaces of failed scenarios stay.
    pub keep: bool,
}

/// A scenario's name, and what went wrong.
struct Outcome {
    name: &'static str,
    error: Option<String>,
    /// The namespace of a scenario that passed, which is being deleted.
    terminating: Option<Namespace>,
}

impl Outcome {
    /// Waits for a stage of the namespace's deletion; the scenario fails if it is not reached.
    async fn wait(&mut self, stage: impl AsyncFnOnce(&Namespace) -> Result<()>) {
        if let Some(ns) = &self.terminating
            && let Err(error) = stage(ns).await
        {
            println!("FAILED  {:<40} cleanup\n    {error:#}", self.name);
            self.error = Some(format!("{error:#}"));
            self.terminating = None;
        }
    }
}

/// The scenarios that the filters choose.
pub fn chosen<'a>(scenarios: &'a [Scenario], filters: &'a [String]) -> impl Iterator<Item = Scenario> + 'a {
    scenarios.iter().copied().filter(move |s| filters.is_empty() || filters.iter().any(|f| s.name.contains(f.as_str())))
}

/// Runs the scenarios; returns an error if any failed.
pub async fn run(cluster: &Cluster, scenarios: &[Scenario], plan: &Plan) -> Result<()> {
    let start = Instant::now();
    let (alone, shared): (Vec<_>, Vec<_>) = chosen(scenarios, &plan.filters).partition(|s| s.alone);
    let mut outcomes: Vec<Outcome> =
        stream::iter(shared).map(|s| run_one(cluster, s, plan.keep)).buffer_unordered(plan.parallel.max(1)).collect().await;
    let mut emptied = 0;
    for scenario in alone {
        for outcome in &mut outcomes[emptied..] {
            outcome.wait(async |ns| ns.until_empty().await).await;
        }
        emptied = outcomes.len();
        outcomes.push(run_one(cluster, scenario, plan.keep).await);
    }

    // A namespace takes several seconds to go even when it is empty, so that is awaited only once.
    for outcome in &mut outcomes {
        outcome.wait(async |ns| ns.delete().await).await;
    }

    let failed: Vec<_> = outcomes.iter().filter(|o| o.error.is_some()).collect();
    println!("\ne2e: {} passed, {} failed, {} s", outcomes.len() - failed.len(), failed.len(), start.elapsed().as_secs());
    for outcome in &failed {
        println!("  FAILED {}: {}", outcome.name, first_line(outcome.error.as_deref().unwrap_or_default()));
    }

    if outcomes.is_empty() {
        return Err(anyhow!("no scenario matches the filters"));
    }

    if failed.is_empty() { Ok(()) } else { Err(anyhow!("{} scenarios failed", failed.len())) }
}

/// Shortens an error for the summary; it was printed in full earlier.
fn first_line(error: &str) -> String {
    const CHARACTERS_MAX: usize = 160;
    error.lines().next().unwrap_or_default().chars().take(CHARACTERS_MAX).collect()
}

async fn run_one(cluster: &Cluster, scenario: Scenario, keep: bool) -> Outcome {
    let start = Instant::now();
    let result = attempt(cluster, scenario, keep).await;
    let error = result.as_ref().err().map(|e| format!("{e:#}"));
    let took = start.elapsed();
    match &error {
        None => println!("ok      {:<40} {:5.1} s", scenario.name, took.as_secs_f64()),
        Some(error) => println!("FAILED  {:<40} {:5.1} s\n    {error}", scenario.name, took.as_secs_f64()),
    }

    Outcome { name: scenario.name, error, terminating: result.ok() }
}

async fn attempt(cluster: &Cluster, scenario: Scenario, keep: bool) -> Result<Namespace> {
    let ns = Namespace::create(cluster, scenario.name).await?;
    // Use a separate task so that a panic fails only this scenario.
    let task = tokio::task::spawn_local((scenario.run)(ns.clone()));
    let abort = task.abort_handle();
    let outcome = match tokio::time::timeout(scenario.limit, task).await {
        Ok(Ok(outcome)) => outcome,
        Ok(Err(error)) => Err(anyhow!("it panicked: {error}")),
        Err(_) => {
            abort.abort();
            Err(anyhow!("it took longer than {:?}", scenario.limit))
        }
    };

    match outcome {
        Ok(()) => ns.begin_delete().await.map(|()| ns),
        Err(error) => {
            println!("--- {}:\n{}", scenario.name, dump::summary(&ns).await);
            match dump::write(&ns).await {
                Ok(folder) => println!("--- {}: more in {}", scenario.name, folder.display()),
                Err(error) => println!("--- {}: the dump failed: {error:#}", scenario.name),
            }
            if !keep {
                // The scenario's own error takes precedence.
                let _ = ns.delete().await;
            }
            Err(error)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenarios::ALL;

    #[test]
    fn every_core_scenario_exists() {
        for name in CORE {
            assert!(ALL.iter().any(|scenario| scenario.name == *name), "CORE names {name}, which is not a scenario");
        }
    }
}
