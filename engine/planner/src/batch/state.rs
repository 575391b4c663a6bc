//! The DataFusion session state that gives batch queries the semantics of a job.

use std::sync::Arc;

use datafusion::common::DataFusionError;
use datafusion::execution::runtime_env::RuntimeEnv;
use datafusion::execution::{FunctionRegistry, SessionState, SessionStateBuilder};
use datafusion::logical_expr::{AggregateUDF, LogicalPlan};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::prelude::{SessionConfig, SessionContext};
use datafusion::sql::parser::Statement as PlannerStatement;
use sqlparser::ast::Statement;

use super::exact_deviation::deviations;
use super::exact_sum::ExactTotal;
use super::{functions, overloads};
use crate::bind::context::{own_planners, read_as_ours};
use crate::bind::unnest;
use crate::diagnostics::trace::Trace;
use crate::error::{Code, Diagnostic, Result};
use crate::optimize::passes::{self, Phase};
use crate::parse::types::TideraceTypes;
use crate::time::Zone;
use crate::workarounds::scalar_calls;

/// A state for one partition, so that rows stay in order. Use [`physical`] to run a plan with it.
pub(crate) fn session_state(environment: Option<Arc<RuntimeEnv>>) -> Result<SessionState, DataFusionError> {
    let mut config = SessionConfig::new().with_target_partitions(1);
    read_as_ours(config.options_mut());
    let mut planners = own_planners().to_vec();
    planners.insert(0, Arc::new(overloads::Overloads));
    let mut builder = SessionStateBuilder::new()
        .with_config(config)
        // Our planners go first, since the first match wins.
        .with_expr_planners(planners)
        .with_relation_planners(vec![Arc::new(unnest::UnnestPlanner)])
        .with_type_planner(Arc::new(TideraceTypes))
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
    state.register_udaf(Arc::new(crate::workarounds::percentile::percentile_cont()))?;
    for deviation in deviations() {
        state.register_udaf(Arc::new(deviation))?;
    }
    Ok(state)
}

/// A runtime on the calling thread.
pub(crate) fn runtime() -> Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_current_thread()
        .build()
        .map_err(|error| Diagnostic::new(Code::Internal, format!("cannot start the query runtime: {error}")))
}

/// The plan of a statement, with types and checks.
pub(crate) fn logical(
    runtime: &tokio::runtime::Runtime,
    context: &SessionContext,
    statement: &Statement,
) -> Result<LogicalPlan, DataFusionError> {
    scalar_calls::check(statement, |name| context.udf(name).is_ok())?;
    let statement = PlannerStatement::Statement(Box::new(statement.clone()));
    runtime.block_on(async { context.state().statement_to_plan(statement).await })
}

/// Takes a plan through the passes, and prepares it to run. Instants are interpreted in `zone`.
pub(crate) async fn physical(
    context: &SessionContext,
    zone: Zone,
    plan: LogicalPlan,
) -> Result<Arc<dyn ExecutionPlan>, DataFusionError> {
    let state = context.state();
    let plan = {
        let passes = passes::Context {
            target: passes::Target::Batch(&state),
            config: state.config_options(),
            zone,
            trace: &Trace::default(),
        };
        passes.run(Phase::Optimization, passes.run(Phase::Analysis, plan)?)?
    };
    state.query_planner().create_physical_plan(&plan, &state).await
}
