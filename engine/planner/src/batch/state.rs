//! The DataFusion session state that gives batch queries the semantics of a job.

use std::sync::Arc;

use datafusion::common::DataFusionError;
use datafusion::execution::runtime_env::RuntimeEnv;
use datafusion::execution::{FunctionRegistry, SessionState, SessionStateBuilder};
use datafusion::logical_expr::{AggregateUDF, LogicalPlan};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::prelude::{SessionConfig, SessionContext};
use datafusion::sql::parser::Statement as PlannerStatement;
use sqlparser::ast::{Query, Statement};

use super::exact_deviation::deviations;
use super::exact_sum::ExactTotal;
use super::{functions, overloads};
use crate::bind::choice::arrays::ArrayUses;
use crate::bind::context::{own_planners, read_as_ours};
use crate::bind::large::deep_syntax;
use crate::bind::names::letter_case;
use crate::bind::windows::window_call::WindowTvfPlanner;
use crate::bind::{text_types, unnest};
use crate::diagnostics::trace::Trace;
use crate::error::{Code, Diagnostic, Result};
use crate::optimize::passes::{self, Phase};
use crate::parse::types::TideraceTypes;
use crate::settings::logical_rules::LogicalRules;
use crate::settings::version::PlanVersion;
use crate::time::Zone;
use crate::workarounds::compared_floats::normalized_plan;
use crate::workarounds::{filter_by_name, projection_below_limit};

/// A state for one partition, so that rows stay in order. Use [`physical`] to run a plan with it.
pub(crate) fn session_state(
    environment: Option<Arc<RuntimeEnv>>,
    zone: Zone,
    version: PlanVersion,
) -> Result<SessionState, DataFusionError> {
    let mut config = SessionConfig::new().with_target_partitions(1);
    read_as_ours(config.options_mut());

    // DataFusion's logical and physical plans disagree on whether `x IS TRUE` can be NULL, which would fail a GROUP BY above it.
    config.options_mut().execution.skip_physical_aggregate_schema_check = true;
    config.options_mut().extensions.insert(LogicalRules::new(version));

    let mut planners = own_planners().to_vec();
    planners.insert(0, Arc::new(overloads::Overloads));

    let mut builder = SessionStateBuilder::new()
        .with_config(config)
        // Our planners go first, since the first match wins.
        .with_expr_planners(planners)
        .with_relation_planners(vec![Arc::new(WindowTvfPlanner { zone }), Arc::new(unnest::UnnestPlanner)])
        .with_type_planner(Arc::new(TideraceTypes))
        .with_physical_optimizer_rules(filter_by_name::without_pushdown(projection_below_limit::rules()))
        .with_default_features();

    if let Some(environment) = environment {
        builder = builder.with_runtime_env(environment);
    }

    let mut state = builder.build();
    crate::functions::register(&mut state)?;
    for function in functions::all() {
        state.register_udf(Arc::new(function))?;
    }

    for total in [ExactTotal::default(), ExactTotal::average()] {
        state.register_udaf(Arc::new(AggregateUDF::new_from_impl(total)))?;
    }

    for function in deviations().chain(crate::bind::statistics::shared()) {
        state.register_udaf(Arc::new(function))?;
    }

    Ok(state)
}

/// A runtime on the calling thread.
pub(crate) fn runtime() -> Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_current_thread()
        .build()
        .map_err(|error| Diagnostic::new(Code::Internal, format!("cannot start the query runtime: {error}")))
}

fn with_passes<T>(state: &SessionState, zone: Zone, run: impl FnOnce(&passes::Context<'_>) -> T) -> T {
    run(&passes::Context { target: passes::Target::Batch(state), config: state.config_options(), zone, trace: &Trace::default() })
}

/// Runs the first passes over a query's syntax. This must be done once, before [`logical`].
pub(crate) fn rewrite_functions(context: &SessionContext, zone: Zone, query: &mut Query) -> Result<(), DataFusionError> {
    let mut arrays = ArrayUses::default();
    arrays.add(query);
    arrays.keep(query);
    with_passes(&context.state(), zone, |passes| passes.rewrite(Phase::Functions, query))
}

/// The plan of a query, with its names resolved and its documents and UUIDs typed.
pub(crate) fn logical(
    runtime: &tokio::runtime::Runtime,
    context: &SessionContext,
    zone: Zone,
    query: Query,
) -> Result<LogicalPlan, DataFusionError> {
    text_types::jobs::apply(bound(runtime, context, zone, query)?)
}

/// The plan of a query, with its names resolved.
pub(crate) fn bound(
    runtime: &tokio::runtime::Runtime,
    context: &SessionContext,
    zone: Zone,
    mut query: Query,
) -> Result<LogicalPlan, DataFusionError> {
    let state = context.state();
    with_passes(&state, zone, |passes| passes.rewrite(Phase::Names, &mut query))?;
    let written = |query: Query| {
        runtime.block_on(state.statement_to_plan(PlannerStatement::Statement(Box::new(Statement::Query(Box::new(query))))))
    };
    deep_syntax::plan(&query, written).map_err(|error| letter_case::located(&query, error))
}

/// Takes a plan through the passes. Instants are interpreted in `zone`.
pub(crate) fn optimized(context: &SessionContext, zone: Zone, plan: LogicalPlan) -> Result<LogicalPlan, DataFusionError> {
    with_passes(&context.state(), zone, |passes| passes.run(Phase::Optimization, passes.run(Phase::Analysis, plan)?))
}

/// Prepares an optimized plan to run.
pub(crate) async fn physical(context: &SessionContext, plan: &LogicalPlan) -> Result<Arc<dyn ExecutionPlan>, DataFusionError> {
    let state = context.state();
    state.query_planner().create_physical_plan(&normalized_plan(plan.clone())?, &state).await
}
