//! Turns the command line and the job's file into options of the engine's planner.

use std::collections::BTreeMap;

use tiderace_engine::connect::Secrets;
use tiderace_engine::error::{Code, Diagnostic, Diagnostics};
use tiderace_engine::plan::{self, Edition, JobPlan, PlanOptions};
use tiderace_engine::runtime::JobOptions;
use tiderace_engine::runtime::graph::{Graph, Role};

use crate::command::JobArgs;
use crate::job_file::JobFile;
use crate::secret_files;

/// The number of cores of a job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Demand {
    /// Pinned threads.
    pub cores: usize,
    /// A warning for the user.
    pub note: Option<String>,
}

impl Demand {
    /// `--cores` must be met; the manifest's number is meant for a cluster, and a laptop may have less.
    pub fn decide(file: &JobFile, asked: Option<u16>, available: usize) -> Result<Self, Diagnostic> {
        let most = available.min(JobOptions::CORES_MAX).min(file.max_parallelism as usize).max(1);
        if let Some(asked) = asked.map(usize::from) {
            if asked > most {
                let message = format!("--cores {asked} was asked for, and there are {most}");
                return Err(Diagnostic::new(Code::NotEnoughCores, message).hint(format!("ask for {most} or fewer")));
            }
            return Ok(Self { cores: asked, note: None });
        }
        let wanted = file.cores.map(tiderace_crds::Cores::count);
        let note = wanted
            .filter(|wanted| *wanted > most)
            .map(|wanted| format!("the manifest asks for {wanted} cores, and there are {most}: the job runs on {most}"));
        Ok(Self { cores: wanted.unwrap_or(most).min(most), note })
    }
}

/// Values that a job's text refers to.
#[derive(Clone, Debug, Default)]
pub(crate) struct Given {
    /// Values of `${NAME}`.
    pub variables: BTreeMap<String, String>,
    /// Settings that override the manifest's.
    pub settings: BTreeMap<String, String>,
    /// Values of `SECRET 'name'`.
    pub secrets: Secrets,
}

impl Given {
    /// The values given on the command line.
    pub fn by(arguments: &JobArgs) -> Result<Self, Diagnostic> {
        let secrets = arguments.secrets.as_deref().map(secret_files::read).transpose()?.unwrap_or_default();
        let variables = arguments.variables.iter().cloned().collect();
        Ok(Self { variables, settings: arguments.settings.iter().cloned().collect(), secrets })
    }

    /// The values for a job that is not run: without a folder of secrets, those that the manifest names are assumed to exist.
    pub fn to_plan(arguments: &JobArgs, file: &JobFile) -> Result<Self, Diagnostic> {
        let mut given = Self::by(arguments)?;
        if arguments.secrets.is_none() {
            given.secrets = Secrets::named(file.secret_names.iter().cloned());
        }
        Ok(given)
    }
}

/// Plans the job as written.
pub(crate) fn plan(file: &JobFile, given: &Given, cores: usize, collect_results: bool) -> Result<JobPlan, Diagnostics> {
    plan_in(Edition::default(), file, given, cores, collect_results)
}

fn plan_in(edition: Edition, file: &JobFile, given: &Given, cores: usize, collect_results: bool) -> Result<JobPlan, Diagnostics> {
    let config = config(file, given);
    let (variables, secrets) = (given.variables.clone(), given.secrets.clone());
    plan::plan_with(
        &crate::connectors::all(),
        edition,
        &file.sql,
        &PlanOptions { variables, secrets, config, cores, collect_results },
    )
}

fn config(file: &JobFile, given: &Given) -> BTreeMap<String, String> {
    let mut config = file.config.clone();
    config.extend(given.settings.iter().map(|(key, value)| (key.clone(), value.clone())));
    config
}

/// The job's definition, with which checkpoints are compared: its statements, and values outside of them that change their meaning.
pub(crate) fn definition(file: &JobFile, given: &Given) -> String {
    plan::definition_with(&crate::connectors::all(), Edition::default(), &file.sql, &given.variables, &config(file, given))
}

/// How a job resumes from checkpoints of an earlier edition.
pub(crate) struct Earlier {
    /// What the checkpoints are compared with.
    pub definition: String,
    /// The plan that created their state; `None` if there is no state to restore.
    pub plan: Option<JobPlan>,
}

/// Looks for checkpoints of an earlier edition; `has` returns whether any exist for a definition.
pub(crate) fn earlier(
    plan: &JobPlan,
    file: &JobFile,
    given: &Given,
    cores: usize,
    has: impl FnOnce(&str) -> bool,
) -> Result<Option<Earlier>, Diagnostics> {
    let definition =
        plan::definition_with(&crate::connectors::all(), Edition::First, &file.sql, &given.variables, &config(file, given));
    if !has(&definition) {
        return Ok(None);
    }
    let plan = if plan.keeps_state() { Some(plan_in(Edition::First, file, given, cores, false)?) } else { None };
    Ok(Some(Earlier { definition, plan }))
}

/// Plans the job to run it. Bare queries are collected for a table at the end when the input ends by itself, and printed as they change
/// otherwise, or when `changes` asks for it.
pub(crate) fn plan_to_run(file: &JobFile, given: &Given, demand: &Demand, changes: bool) -> Result<JobPlan, Diagnostics> {
    let printing = plan(file, given, demand.cores, false)?;
    if changes || !is_bounded(&printing.graph) {
        return Ok(printing);
    }
    plan(file, given, demand.cores, true)
}

fn is_bounded(graph: &Graph) -> bool {
    graph.nodes.iter().all(|node| match &node.role {
        Role::Source(spec) => spec.source.is_bounded(),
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
        assert!(less.cores == 2 && less.note.unwrap().contains("asks for 4 cores, and there are 2"));
        assert_eq!(Demand::decide(&file, Some(9), 8).unwrap_err().code, Code::NotEnoughCores);
    }

    #[test]
    fn no_core_is_without_a_partition() {
        assert_eq!(Demand::decide(&manifest(2, 3), None, 8).unwrap().cores, 2);
        assert_eq!(Demand::decide(&manifest(2, 3), Some(4), 8).unwrap_err().code, Code::NotEnoughCores);
    }
}
