//! The entry point for planning a job.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{JobPlan, statements};
use crate::connect::{Connectors, Secrets};
use crate::databases::tables::CopiedDatabases;
use crate::diagnostics::trace::Trace;
use crate::error::{Code, Diagnostic, Diagnostics};
use crate::optimize::moved_conditions::Conditions;
use crate::runtime::panicked;
use crate::settings::definition::definition;
use crate::settings::edition::Edition;
use crate::settings::shown::shown_sql;
use crate::settings::version::PlanVersion;
use crate::stream::io::changelog::TableChecks;
use crate::stream::io::prefilter::Prefilter;
use crate::stream::join::order::{JoinStep, Strategies};
use crate::stream::program::{Program, WrapSource};
use crate::user_functions::Provided;
use crate::user_functions::modules::Modules;
use crate::user_functions::rust::RustFunction;

/// The planner thread's stack size; only the used part takes memory. A long `a OR b OR c …` is a deep tree, and trees are walked
/// by recursion.
const PLANNING_STACK_BYTES: usize = 512 << 20;

/// Plans jobs. It holds all inputs other than the SQL: `Planner::new().cores(4).plan(sql)`.
#[derive(Clone, Default)]
#[non_exhaustive]
pub struct Planner {
    pub(crate) variables: BTreeMap<String, String>,
    pub(crate) secrets: Secrets,
    pub(crate) config: BTreeMap<String, String>,
    pub(crate) cores: usize,
    pub(crate) collect_results: bool,
    pub(crate) connectors: Connectors,
    pub(crate) functions: Provided,
    pub(crate) edition: Edition,
    pub(crate) version: Option<PlanVersion>,
    pub(crate) wrap_source: Option<Arc<WrapSource>>,
    pub(crate) inherited: Inherited,
    pub(crate) databases: CopiedDatabases,
    program: Option<Arc<dyn Program + Send>>,
}

/// What a restore has decided about a plan.
#[derive(Clone, Debug, Default)]
pub(crate) struct Inherited {
    /// Whether a grouping with DISTINCT has two phases, by its position among the groupings.
    pub split_distincts: BTreeMap<usize, bool>,
    /// The order of a join's keys, by its position among the joins.
    pub join_keys: BTreeMap<usize, Vec<usize>>,
    /// The joins that a region must have, by its position among the regions.
    pub join_orders: BTreeMap<usize, Vec<JoinStep>>,
    pub join_strategies: Strategies,
    /// The sizes of tables at a job's first start. Only the orders that follow from them are stored.
    pub table_rows: BTreeMap<String, u64>,
    /// Which rows of a changelog are stored, by table.
    pub prefilters: BTreeMap<String, Prefilter>,
    /// See [`JobPlan::allow_nulls`].
    pub padded_columns: BTreeMap<usize, BTreeSet<usize>>,
    pub kept: KeptChoices,
}

/// Choices that a new job would make differently, and that an edited one keeps so that its operators keep their inputs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct KeptChoices {
    /// What is stored of a changelog although no reader may need it any more, by table.
    pub checks: BTreeMap<String, TableChecks>,
    /// Whether a plain view is shared, whatever its number of readers.
    pub shared_views: BTreeMap<String, bool>,
    /// Whether a statement keeps all columns, whichever others sort the same rows.
    pub unpruned: BTreeMap<String, bool>,
    /// The conditions that run where they are written, by statement.
    pub held_conditions: BTreeMap<String, Conditions>,
}

impl KeptChoices {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

impl Planner {
    /// A planner for one core, with the built-in connectors and the newest edition and plan version.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the values for `${name}` in the SQL.
    #[must_use]
    pub fn variables(mut self, variables: BTreeMap<String, String>) -> Self {
        self.variables = variables;
        self
    }

    /// Sets the values for `SECRET 'name'` in WITH clauses.
    #[must_use]
    pub fn secrets(mut self, secrets: Secrets) -> Self {
        self.secrets = secrets;
        self
    }

    /// Sets [settings](crate::plan::SETTINGS); `SET` in the SQL takes precedence.
    #[must_use]
    pub fn config(mut self, config: BTreeMap<String, String>) -> Self {
        self.config = config;
        self
    }

    /// Sets one variable.
    #[must_use]
    pub fn variable(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.variables.insert(name.into(), value.into());
        self
    }

    /// Sets one setting.
    #[must_use]
    pub fn setting(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.config.insert(key.into(), value.into());
        self
    }

    /// Sets the number of cores that the job will run on; 0 counts as 1.
    #[must_use]
    pub fn cores(mut self, cores: usize) -> Self {
        self.cores = cores;
        self
    }

    /// Makes bare queries collect their rows in [`JobPlan::results`] instead of printing them.
    #[must_use]
    pub fn collect_results(mut self, collect_results: bool) -> Self {
        self.collect_results = collect_results;
        self
    }

    /// Sets the available connectors and formats.
    #[must_use]
    pub fn connectors(mut self, connectors: Connectors) -> Self {
        self.connectors = connectors;
        self
    }

    /// Registers the code for `CREATE FUNCTION … LANGUAGE rust AS 'name'`.
    #[must_use]
    pub fn function(mut self, name: impl Into<String>, function: RustFunction) -> Self {
        self.functions.rust.insert(name.into(), function);
        self
    }

    /// Plans with the types and values of an edition.
    #[must_use]
    pub fn edition(mut self, edition: Edition) -> Self {
        self.edition = edition;
        self
    }

    /// Plans with the rules of a version, unless the job sets `plan.version`.
    #[must_use]
    pub fn version(mut self, version: PlanVersion) -> Self {
        self.version = Some(version);
        self
    }

    /// Passes each table's name and source to a function, and reads the source that it returns instead.
    #[must_use]
    pub fn wrap_sources(mut self, wrap_sources: Arc<WrapSource>) -> Self {
        self.wrap_source = Some(wrap_sources);
        self
    }

    /// Lets an embedding program feed and read tables itself.
    #[doc(hidden)]
    #[must_use]
    pub fn program(mut self, program: Arc<dyn Program + Send>) -> Self {
        self.program = Some(program);
        self
    }

    /// Plans a new job. `Err` has all errors that could be found, each with its span in `sql`.
    pub fn plan(&self, sql: &str) -> Result<JobPlan, Diagnostics> {
        self.plan_for(self.own_program(), sql, false).0
    }

    /// Like [`plan`](Self::plan), and also returns the plan of each query after each pass, as far as planning got.
    pub fn plan_traced(&self, sql: &str) -> (Result<JobPlan, Diagnostics>, String) {
        self.plan_for(self.own_program(), sql, true)
    }

    pub(crate) fn plan_with(&self, sql: &str, inherited: Inherited) -> Result<JobPlan, Diagnostics> {
        Self { inherited, ..self.clone() }.plan(sql)
    }

    pub(super) fn own_program(&self) -> Option<&dyn Program> {
        self.program.as_deref().map(|program| program as &dyn Program)
    }

    pub(crate) fn definition(&self, edition: Edition, version: PlanVersion, sql: &str, modules: &Modules) -> String {
        definition(&self.connectors, edition, Some(version), sql, &self.variables, &self.config_with(modules))
    }

    /// Like a setting, the content of a module is part of the job but not of its SQL.
    pub(super) fn config_with(&self, modules: &Modules) -> BTreeMap<String, String> {
        self.config.clone().into_iter().chain(modules.digests()).collect()
    }

    pub(crate) fn plan_for(
        &self,
        program: Option<&dyn Program>,
        sql: &str,
        is_traced: bool,
    ) -> (Result<JobPlan, Diagnostics>, String) {
        let work = || {
            let trace = if is_traced { Trace::enabled() } else { Trace::default() };
            let mut plan = statements::plan(sql, self, program, &trace);
            if let Ok(plan) = &mut plan {
                plan.allow_nulls(&self.inherited.padded_columns);
                plan.shown_sql = shown_sql(sql);
            }
            (plan, trace.into_text())
        };

        let (result, trace) = on_deep_stack(work).unwrap_or_else(|error| (Err(error.into()), String::new()));
        let redacted =
            |errors: Diagnostics| Diagnostics(errors.0.into_iter().map(|error| self.secrets.redact_diagnostic(error)).collect());
        (result.map_err(redacted), trace)
    }
}

/// Runs `work` on a thread with a deep stack. A panic in a library's planner fails the job, not the process.
pub(super) fn on_deep_stack<T: Send>(work: impl FnOnce() -> T + Send) -> Result<T, Diagnostic> {
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().name("planning".into()).stack_size(PLANNING_STACK_BYTES);
        match thread.spawn_scoped(scope, work) {
            Ok(planning) => planning.join().map_err(|panic| panicked(&*panic)),
            Err(error) => Err(Diagnostic::new(Code::Internal, format!("cannot start the planner thread: {error}"))),
        }
    })
}

impl fmt::Debug for Planner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Planner")
            .field("cores", &self.cores)
            .field("edition", &self.edition)
            .field("version", &self.version)
            .finish_non_exhaustive()
    }
}
