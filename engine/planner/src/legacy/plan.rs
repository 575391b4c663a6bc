//! Released entry points that [`Planner`] replaces. They use plan version 1, as the definitions here name no other.
#![allow(deprecated, reason = "the deprecated items use each other")]

use std::collections::BTreeMap;

use crate::connect::{Connectors, Secrets};
use crate::error::{Diagnostic, Diagnostics};
use crate::explain::analyze::Analysis;
use crate::job::JobPlan;
use crate::job::planner::Planner;
use crate::runtime::JobOptions;
use crate::settings::edition::Edition;
use crate::settings::version::PlanVersion;
use crate::stream::program::Program;

/// The inputs to planning, other than the SQL.
#[derive(Clone, Debug, Default)]
#[deprecated(since = "0.2.0", note = "use `Planner`")]
pub struct PlanOptions {
    /// Values for `${name}` in the SQL.
    pub variables: BTreeMap<String, String>,
    /// Values for `SECRET 'name'` in WITH clauses.
    pub secrets: Secrets,
    /// Settings as [`SETTINGS`](crate::plan::SETTINGS) lists them; `SET` in the SQL wins.
    pub config: BTreeMap<String, String>,
    /// How many cores the job will have; 0 counts as 1.
    pub cores: usize,
    /// Bare queries collect their rows in [`JobPlan::results`] and do not print them.
    pub collect_results: bool,
}

/// Plans a job. `Err` has all errors that could be found, each with its span in `sql`.
#[deprecated(since = "0.2.0", note = "use `Planner`")]
pub fn plan(sql: &str, options: &PlanOptions) -> Result<JobPlan, Diagnostics> {
    plan_in(Edition::default(), sql, options)
}

/// As [`plan()`], for a job that resumes from state written by another edition.
#[deprecated(since = "0.2.0", note = "use `Planner`")]
pub fn plan_in(edition: Edition, sql: &str, options: &PlanOptions) -> Result<JobPlan, Diagnostics> {
    plan_with(&Connectors::default(), edition, sql, options)
}

/// As [`plan_in`], with other connectors and formats than the built-in ones.
#[deprecated(since = "0.2.0", note = "use `Planner`")]
pub fn plan_with(connectors: &Connectors, edition: Edition, sql: &str, options: &PlanOptions) -> Result<JobPlan, Diagnostics> {
    plan_for(None, connectors, edition, sql, options)
}

/// As [`plan_with`], for a program that feeds and reads tables itself.
#[doc(hidden)]
#[deprecated(since = "0.2.0", note = "use `Planner`")]
pub fn plan_for(
    program: Option<&dyn Program>,
    connectors: &Connectors,
    edition: Edition,
    sql: &str,
    options: &PlanOptions,
) -> Result<JobPlan, Diagnostics> {
    let PlanOptions { variables, secrets, config, cores, collect_results } = options.clone();
    let planner =
        Planner::new().variables(variables).secrets(secrets).config(config).cores(cores).collect_results(collect_results);
    let plan =
        planner.connectors(connectors.clone()).edition(edition).version(PlanVersion::FIRST).plan_for(program, sql, false).0?;
    // The plan cannot keep a borrowed program to plan earlier versions later.
    plan.first_accepted(program);
    Ok(plan)
}

/// The text that checkpoints of the first edition are compared with.
#[must_use]
#[deprecated(since = "0.2.0", note = "use `JobPlan::definition`")]
pub fn definition(sql: &str, variables: &BTreeMap<String, String>, config: &BTreeMap<String, String>) -> String {
    definition_in(Edition::First, sql, variables, config)
}

/// Like [`definition`], for a job planned in `edition`. State is not compatible across editions.
#[must_use]
#[deprecated(since = "0.2.0", note = "use `JobPlan::definition`")]
pub fn definition_in(
    edition: Edition,
    sql: &str,
    variables: &BTreeMap<String, String>,
    config: &BTreeMap<String, String>,
) -> String {
    definition_with(&Connectors::default(), edition, sql, variables, config)
}

/// Like [`definition_in`], but omits options that `connectors` declare irrelevant to results, and variables used only in them.
#[must_use]
#[deprecated(since = "0.2.0", note = "use `JobPlan::definition`")]
pub fn definition_with(
    connectors: &Connectors,
    edition: Edition,
    sql: &str,
    variables: &BTreeMap<String, String>,
    config: &BTreeMap<String, String>,
) -> String {
    crate::settings::definition::definition(connectors, edition, None, sql, variables, config)
}

impl Analysis {
    /// Runs the statement until its input ends, or for `explain.duration`; returns its plan with what was measured.
    pub fn run(&self, options: JobOptions) -> Result<String, Diagnostic> {
        self.measure(options.into())
    }
}
