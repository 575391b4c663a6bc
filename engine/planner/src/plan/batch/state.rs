//! The DataFusion session state that gives batch queries the semantics of a job.

use std::sync::Arc;

use datafusion::common::DataFusionError;
use datafusion::execution::runtime_env::RuntimeEnv;
use datafusion::execution::{FunctionRegistry, SessionState, SessionStateBuilder};
use datafusion::logical_expr::{AggregateUDF, LogicalPlan};
use datafusion::optimizer::Optimizer;
use datafusion::prelude::{SessionConfig, SessionContext};
use datafusion::sql::parser::Statement as PlannerStatement;
use sqlparser::ast::Statement;

use crate::error::{Code, Diagnostic, Result};
use crate::plan::coercion::analyzer_rules;
use crate::plan::join::batch::BatchJoins;
use crate::plan::session::{own_planners, read_as_ours};
use crate::plan::time_rules::TimeRules;
use crate::plan::unnest_keys;
use crate::plan::view_deviation::deviations;
use crate::plan::view_expressions::CheckedExpressions;
use crate::plan::view_sum::ExactTotal;
use crate::sql::types::TideraceTypes;
use crate::time::Zone;

/// A state for one partition, so that rows stay in order. Instants are interpreted in `zone`.
pub(in crate::plan) fn session_state(zone: Zone, environment: Option<Arc<RuntimeEnv>>) -> Result<SessionState, DataFusionError> {
    let mut config = SessionConfig::new().with_target_partitions(1);
    read_as_ours(config.options_mut());
    let mut planners = own_planners().to_vec();
    planners.insert(0, Arc::new(super::overloads::Overloads));
    let mut builder = SessionStateBuilder::new()
        .with_config(config)
        // Our planners go first, since the first match wins.
        .with_expr_planners(planners)
        .with_relation_planners(vec![Arc::new(crate::plan::unnest::UnnestPlanner)])
        .with_type_planner(Arc::new(TideraceTypes))
        .with_default_features()
        .with_optimizer_rules(unnest_keys::guarded(Optimizer::new().rules))
        .with_analyzer_rules(analyzer_rules())
        .with_analyzer_rule(Arc::new(TimeRules { zone }))
        .with_analyzer_rule(Arc::new(super::present::Present))
        .with_analyzer_rule(Arc::new(BatchJoins))
        .with_analyzer_rule(Arc::new(CheckedExpressions));
    if let Some(environment) = environment {
        builder = builder.with_runtime_env(environment);
    }
    let mut state = builder.build();
    crate::functions::register(&mut state)?;
    for function in super::functions::all() {
        state.register_udf(Arc::new(function))?;
    }
    for total in [ExactTotal::default(), ExactTotal::average()] {
        state.register_udaf(Arc::new(AggregateUDF::new_from_impl(total)))?;
    }
    for deviation in deviations() {
        state.register_udaf(Arc::new(deviation))?;
    }
    Ok(state)
}

/// A runtime on the calling thread.
pub(in crate::plan) fn runtime() -> Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_current_thread()
        .build()
        .map_err(|error| Diagnostic::new(Code::Internal, format!("no thread can be had for a query: {error}")))
}

/// The plan of a statement, with types and checks.
pub(in crate::plan) fn logical(
    runtime: &tokio::runtime::Runtime,
    context: &SessionContext,
    statement: &Statement,
) -> Result<LogicalPlan, DataFusionError> {
    crate::plan::scalar_calls::check(statement, |name| context.udf(name).is_ok())?;
    let statement = PlannerStatement::Statement(Box::new(statement.clone()));
    runtime.block_on(async { context.state().statement_to_plan(statement).await })
}
