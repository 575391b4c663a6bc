//! Plans a whole job: takes its statements through all stages.

pub(crate) mod limit_reached;
pub(crate) mod results;
pub(crate) mod statements;

use std::collections::BTreeMap;

use arrow::datatypes::SchemaRef;

use self::results::QueryResult;
use crate::catalog::ColumnSource;
use crate::connect::{Connectors, Secrets};
use crate::error::{Code, Diagnostic, Diagnostics, Result};
use crate::explain::analyze::Analysis;
use crate::explain::{self, ExplainFormat};
use crate::operators::materialize::ViewHandle;
use crate::runtime::graph::Graph;
use crate::runtime::panicked;
use crate::settings::Settings;
use crate::settings::edition::Edition;
use crate::stream::program::Program;

/// The inputs to planning, other than the SQL.
#[derive(Clone, Debug, Default)]
pub struct PlanOptions {
    /// Values for `${name}` in the SQL.
    pub variables: BTreeMap<String, String>,
    /// Values for `SECRET 'name'` in WITH clauses.
    pub secrets: Secrets,
    /// Settings as [`SETTINGS`] lists them; `SET` in the SQL wins.
    pub config: BTreeMap<String, String>,
    /// How many cores the job will have; 0 counts as 1.
    pub cores: usize,
    /// Bare queries collect their rows in [`JobPlan::results`] and do not print them.
    pub collect_results: bool,
}

/// A planned job.
#[derive(Debug)]
pub struct JobPlan {
    /// The dataflow graph. Empty if the job only prints information.
    pub graph: Graph,
    /// Its settings.
    pub settings: Settings,
    /// Its materialized views, by name.
    pub views: BTreeMap<String, ViewHandle>,
    /// The results of bare queries, in order, with [`PlanOptions::collect_results`].
    pub results: Vec<QueryResult>,
    /// The output of SHOW, DESCRIBE and EXPLAIN, in order.
    pub texts: Vec<String>,
    /// Its `EXPLAIN ANALYZE` statements, in order.
    pub analyses: Vec<Analysis>,
    /// Non-fatal diagnostics for the user.
    pub notes: Vec<Diagnostic>,
    /// The tables that it creates, in the order of their statements.
    pub tables: Vec<JobTable>,
    infos: Vec<explain::NodeInfo>,
}

/// A table of a job.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct JobTable {
    /// Its name, as spelled when it was created.
    pub name: String,
    /// Its columns, computed ones with the type of their expression.
    pub schema: SchemaRef,
    /// The source of each column's values.
    pub sources: Vec<ColumnSource>,
    /// The columns of the primary key, as indexes; empty without one.
    pub primary_key: Vec<usize>,
}

impl JobPlan {
    /// Renders the plan.
    #[must_use]
    pub fn explain(&self, format: ExplainFormat) -> String {
        explain::render(&self.graph, &self.infos, format)
    }

    /// Whether any node is stateful, in which case the job can resume from a checkpoint only with unchanged types.
    #[must_use]
    pub fn keeps_state(&self) -> bool {
        self.infos.iter().any(|info| info.state.is_some())
    }

    /// Redacts secrets from all displayed text.
    fn hide(&mut self, secrets: &Secrets) {
        for text in self.texts.iter_mut().chain(self.infos.iter_mut().flat_map(explain::NodeInfo::texts)) {
            *text = secrets.redact(text);
        }
    }
}

/// Plans a job. `Err` has all errors that could be found, each with its span in `sql`.
pub fn plan(sql: &str, options: &PlanOptions) -> Result<JobPlan, Diagnostics> {
    plan_in(Edition::default(), sql, options)
}

/// As [`plan`], for a job that resumes from state written by another edition.
pub fn plan_in(edition: Edition, sql: &str, options: &PlanOptions) -> Result<JobPlan, Diagnostics> {
    plan_with(&Connectors::default(), edition, sql, options)
}

/// As [`plan_in`], with other connectors and formats than the built-in ones.
pub fn plan_with(connectors: &Connectors, edition: Edition, sql: &str, options: &PlanOptions) -> Result<JobPlan, Diagnostics> {
    plan_for(None, connectors, edition, sql, options)
}

/// As [`plan_in`], for a program that feeds and reads tables itself.
#[doc(hidden)]
pub fn plan_for(
    program: Option<&dyn Program>,
    connectors: &Connectors,
    edition: Edition,
    sql: &str,
    options: &PlanOptions,
) -> Result<JobPlan, Diagnostics> {
    let mut plan = on_a_deep_stack(|| statements::plan(sql, options, edition, program, connectors))
        .map_err(|errors| Diagnostics(errors.0.into_iter().map(|one| options.secrets.redact_diagnostic(one)).collect()))?;
    plan.hide(&options.secrets);
    Ok(plan)
}

/// The planner thread's stack size; only the used part takes memory. A long `a OR b OR c …` is a deep tree, and trees are walked
/// by recursion.
const PLANNING_STACK_BYTES: usize = 512 << 20;

/// Runs `work` on a thread with a deep stack. A panic in a library's planner fails the job, not the process.
fn on_a_deep_stack(work: impl FnOnce() -> Result<JobPlan, Diagnostics> + Send) -> Result<JobPlan, Diagnostics> {
    std::thread::scope(|scope| {
        let planning =
            std::thread::Builder::new().name("planning".into()).stack_size(PLANNING_STACK_BYTES).spawn_scoped(scope, work);
        match planning {
            Err(error) => {
                let what = format!("cannot start the planner thread: {error}");
                Err(Diagnostics(vec![Diagnostic::new(Code::Internal, what)]))
            }
            Ok(planning) => planning.join().unwrap_or_else(|panic| Err(Diagnostics(vec![panicked(&*panic)]))),
        }
    })
}
