//! Plans a client's query over the tables that a server provides. The session has no files, connectors, settings or variables.

mod allowed;
mod array_search;
mod column_names;
mod dialect;
mod expansion;
mod rounding;
mod subquery_order;
mod types;

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::datatypes::DataType;
use datafusion::catalog::{
    CatalogProvider, MemoryCatalogProvider, MemoryCatalogProviderList, MemorySchemaProvider, TableProvider,
};
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DataFusionError, ScalarValue, TableReference};
use datafusion::execution::runtime_env::RuntimeEnv;
use datafusion::execution::{FunctionRegistry, SessionState, TaskContext};
use datafusion::logical_expr::{LogicalPlan, ScalarUDF};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::prelude::SessionContext;
use sqlparser::ast::{Ident, ObjectNamePart, Query, TableFactor};

pub use self::column_names::column_name;
pub use self::dialect::{CLIENT_TEXT, Dialect};
use super::answer::to_diagnostic;
use super::files::interruptible;
use super::state::{bound, optimized, physical, rewrite_functions, runtime, session_state};
use super::{parameters, relations, scopes};
use crate::bind::names::field_names::name_expressions;
use crate::diagnostics::diagnose;
use crate::diagnostics::written_names::as_written;
use crate::error::{Code, Diagnostic, Result, Span};
use crate::normalize::{numbers, rewrite, size};
use crate::optimize::budget::{Budget, plan_size};
use crate::optimize::checked_expressions::uncompiled;
use crate::parse::ast::{Emit, Statement, StatementKind, StreamQuery};
use crate::parse::{names, script};
use crate::settings::version::PlanVersion;
use crate::time::Zone;
use crate::tree::PlanWalk;

/// Resolving names can't be canceled, so a client's query must be far smaller than a job's.
const STEPS_MAX: usize = 500;

/// Finds a table by the parts of its name.
pub type Resolve<'a> = dyn FnMut(&[Ident]) -> Result<Arc<dyn TableProvider>> + 'a;

/// Rewrites a query as it was written, and returns further functions for it.
pub type Adapt<'a> = dyn FnMut(&mut Query) -> Result<Vec<Arc<ScalarUDF>>> + 'a;

/// Plans queries in one time zone. Costly to create.
#[derive(Debug)]
pub struct QueryPlanner {
    state: SessionState,
    zone: Zone,
}

/// A query whose names and types are resolved.
#[derive(Debug, Default)]
pub struct PlannedQuery {
    plan: LogicalPlan,
    parameters: Vec<DataType>,
    postgres_names: Vec<Option<String>>,
}

impl PlannedQuery {
    /// The plan as written, before any optimization.
    #[must_use]
    pub fn plan(&self) -> &LogicalPlan {
        &self.plan
    }

    /// The types of `$1`, `$2`, ….
    #[must_use]
    pub fn parameters(&self) -> &[DataType] {
        &self.parameters
    }

    /// For each column that is an expression without an alias, the name that PostgreSQL gives it.
    #[must_use]
    pub fn postgres_names(&self) -> &[Option<String>] {
        &self.postgres_names
    }
}

impl QueryPlanner {
    /// A planner whose queries run in `environment`, in batches of `batch_rows`.
    pub fn new(environment: Arc<RuntimeEnv>, zone: Zone, batch_rows: usize) -> Result<Self> {
        let mut state = session_state(Some(environment), zone, PlanVersion::NEWEST).map_err(Diagnostic::internal)?;
        // Nothing spills, so sorts needn't reserve memory for it.
        *state.config_mut() = state.config().clone().with_batch_size(batch_rows).with_sort_spill_reservation_bytes(0);

        // It allocates for the whole LIMIT at once.
        state.config_mut().options_mut().optimizer.enable_topk_aggregation = false;
        state.config_mut().options_mut().sql_parser.enable_subquery_sort_elimination = false;
        for function in rounding::functions() {
            state.register_udf(Arc::new(function)).map_err(Diagnostic::internal)?;
        }

        Ok(Self { state, zone })
    }

    /// The zone in which instants are interpreted.
    #[must_use]
    pub fn zone(&self) -> Zone {
        self.zone
    }

    /// Plans one query. A parameter whose type is neither declared nor implied is text. Blocks, and needs a large stack.
    pub fn plan(
        &self,
        sql: &str,
        declared: &[Option<DataType>],
        adapt: &mut Adapt<'_>,
        client_dialect: Option<Arc<dyn Dialect>>,
        resolve: &mut Resolve<'_>,
    ) -> Result<PlannedQuery> {
        let mut statement = parse(sql)?;
        let written = query_of(&mut statement)?.clone();
        let functions = adapt(query_of(&mut statement)?)?;
        rewrite::statement(&mut statement, true).into_iter().next().map_or(Ok(()), Err)?;

        let mut query = query_of(&mut statement)?.clone();
        let mut context = self.empty_context().map_err(Diagnostic::internal)?;
        if let Some(operators) = client_dialect.clone() {
            context.register_expr_planner(operators).map_err(Diagnostic::internal)?;
        }

        for function in &functions {
            context.register_udf(ScalarUDF::clone(function));
        }

        register_tables(&mut query, &context, resolve)?;
        numbers::write_out_numbers_of(&mut query);
        name_expressions(&mut query);
        dialect::rewrite(&mut query);
        dialect::correct_values(&mut query)?;

        let mut types = declared.to_vec();
        types.resize(parameters::count(&query)?.max(declared.len()), None);

        if types.contains(&None)
            && let Ok(plan) = self.logical(&context, query.clone(), &types, sql)
        {
            parameters::infer(&plan, &mut types).map_err(Diagnostic::internal)?;
        }

        let parameters = types.iter_mut().map(|known| known.get_or_insert(DataType::Utf8View).clone()).collect();
        let plan = self.logical(&context, query, &types, sql)?;
        let plan = match client_dialect {
            Some(dialect) => dialect.finish(plan),
            None => crate::bind::text_types::jobs::with_parameters(plan, |expr| parameters::parameter_index(expr).is_some()),
        };
        let plan = plan.map_err(|error| query_error(&error))?;
        let mut postgres_names = column_names::of(&written, plan.schema().fields().len());
        column_names::restore_repeated(&mut postgres_names, &plan, sql);
        Ok(PlannedQuery { plan, parameters, postgres_names })
    }

    /// The plan with its final types, which coercion may have changed.
    pub fn typed(&self, query: &PlannedQuery) -> Result<LogicalPlan> {
        crate::bind::resolve_types(query.plan.clone(), self.state.config_options(), self.zone)
            .map_err(|error| query_error(&error))
    }

    /// Optimizes a query for the values of its parameters. `finish` then chooses how its tables are read. Blocks, and needs a
    /// large stack.
    pub fn executable(
        &self,
        query: &PlannedQuery,
        values: &[ScalarValue],
        budget: Arc<Budget>,
        finish: &mut dyn FnMut(LogicalPlan) -> Result<LogicalPlan, DataFusionError>,
    ) -> Result<(Arc<dyn ExecutionPlan>, Arc<TaskContext>)> {
        let mut state = self.state.clone();
        state.config_mut().set_extension(budget);

        let plan = parameters::bind(query.plan.clone(), values).and_then(array_search::as_lists);
        let context = SessionContext::new_with_state(state);
        let plan = runtime()?.block_on(async {
            let plan = finish(optimized(&context, self.zone, plan?)?)?;
            interruptible(physical(&context, &plan).await?)
        });
        Ok((plan.map_err(|error| query_error(&error))?, context.task_ctx()))
    }

    /// Clones of a state share its catalog, which would show one client's tables to another.
    fn empty_context(&self) -> Result<SessionContext, DataFusionError> {
        let names = &self.state.config_options().catalog;
        let catalog = MemoryCatalogProvider::new();
        catalog.register_schema(&names.default_schema, Arc::new(MemorySchemaProvider::new()))?;
        let context = SessionContext::new_with_state(self.state.clone());
        context.register_catalog_list(Arc::new(MemoryCatalogProviderList::new()));
        context.register_catalog(&names.default_catalog, Arc::new(catalog));
        Ok(context)
    }

    fn logical(&self, context: &SessionContext, mut query: Query, types: &[Option<DataType>], sql: &str) -> Result<LogicalPlan> {
        let failed = |error| as_written(diagnose(&error, Span { start: 0, end: sql.len() }), || sql.to_owned());
        let runtime = runtime()?;
        parameters::declare(&mut query, types, context);
        rewrite_functions(context, self.zone, &mut query).map_err(failed)?;
        dialect::search_interruptibly(&mut query);
        expansion::check(&query, context)?;

        let schema_of =
            |query: Box<Query>| Some(bound(&runtime, context, self.zone, *query).ok()?.inputs().first()?.schema().clone());
        scopes::rewrite(&mut query, &schema_of, &|name| context.udaf(name).is_ok());

        let plan = bound(&runtime, context, self.zone, query).map_err(failed)?;
        plan_size::check(&plan).map_err(failed)?;

        // `SELECT … INTO` and `WITH … INSERT` parse as queries.
        let reads_only = datafusion::prelude::SQLOptions::new().with_allow_ddl(false).with_allow_dml(false);
        reads_only.with_allow_statements(false).verify_plan(&plan).map_err(|_| not_a_query())?;
        allowed::check(&plan)?;

        let plan = subquery_order::keep(plan).and_then(self::types::apply).map_err(failed)?;
        let plan = crate::bind::types::json_columns::in_place_of_unions(plan, || true).map_err(failed)?;
        match context.udf(CLIENT_TEXT) {
            Ok(client_text) => dialect::with_client_text(plan, &client_text).map_err(failed),
            Err(_) => Ok(plan),
        }
    }
}

/// One node of an optimized plan, with its expressions as they were written.
#[must_use]
pub fn describe_node(node: &LogicalPlan) -> String {
    let written = node.clone().map_exprs(|expr| uncompiled(&expr).map(Transformed::yes));
    written.as_ref().map_or(node, |written| &written.data).display().to_string()
}

/// Translates an error of a running query.
#[must_use]
pub fn query_error(error: &DataFusionError) -> Diagnostic {
    if let DataFusionError::ResourcesExhausted(_) = error.find_root() {
        return Diagnostic::new(Code::ClientLimit, "the query needs more memory than is available for queries")
            .hint("sort, group or join fewer rows, compute smaller values, or give serving more memory");
    }
    to_diagnostic(error, 0)
}

fn not_a_query() -> Diagnostic {
    Diagnostic::new(Code::ReadOnly, "only a single query is allowed here").hint("to change the job, edit its SQL")
}

fn parse(sql: &str) -> Result<Statement> {
    // A client has no variables, so `${name}` stands for itself.
    let names = sql.split("${").skip(1).filter_map(|rest| Some(rest.split_once('}')?.0));
    let unchanged: BTreeMap<_, _> = names.map(|name| (name.to_owned(), format!("${{{name}}}"))).collect();
    let script = script::parse_up_to(sql, &unchanged, script::SHALLOW_MAX, true, |_, _| Vec::new()).into_result();
    let script = script.map_err(|errors| errors.0.into_iter().next().unwrap_or_else(not_a_query))?;
    let [statement] = <[_; 1]>::try_from(script.statements).map_err(|_| not_a_query())?;
    Ok(statement)
}

fn query_of(statement: &mut Statement) -> Result<&mut Query> {
    let StatementKind::Query(StreamQuery { query, emit, .. }) = &mut statement.kind else { return Err(not_a_query()) };
    if *emit != Emit::default() {
        return Err(Diagnostic::new(Code::EmitMisplaced, "EMIT is not supported here").hint("use SUBSCRIBE to follow a view"));
    }

    if size::steps(&**query, &mut |_| Ok(0))? > STEPS_MAX {
        return Err(Diagnostic::new(Code::QueryTooLarge, format!("the query has more than {STEPS_MAX} steps"))
            .hint("split it, or move a part of it into a materialized view"));
    }

    Ok(query)
}

/// Registers each relation under an internal name, as two schemas may have tables of the same name.
fn register_tables(query: &mut Query, context: &SessionContext, resolve: &mut Resolve<'_>) -> Result<()> {
    let mut count = 0;
    relations::window_inputs_as_subqueries(query);

    relations::change(query, |factor| {
        let TableFactor::Table { name, alias, args: None, .. } = factor else { return Ok(()) };
        let parts: Vec<Ident> = name.0.iter().filter_map(ObjectNamePart::as_ident).cloned().collect();
        let table = resolve(&parts).map_err(|error| error.at(names::span(name)))?;
        let last = names::last(name);
        count += 1;
        let key = format!("{last}#{count}");
        context.register_table(TableReference::bare(key.as_str()), table).map_err(Diagnostic::internal)?;
        *factor = relations::aliased(&key, alias.take().unwrap_or_else(|| relations::alias(&last)));
        Ok(())
    })
}
