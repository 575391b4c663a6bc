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

use super::exact_deviation::deviations;
use super::exact_sum::ExactTotal;
use super::{functions, overloads};
use crate::bind::coercion::analyzer_rules;
use crate::bind::context::{own_planners, read_as_ours};
use crate::bind::time::TimeRules;
use crate::bind::unnest;
use crate::error::{Code, Diagnostic, Result};
use crate::optimize::checked_expressions::CheckedExpressions;
use crate::optimize::query_time;
use crate::optimize::subquery::batch::BatchJoins;
use crate::parse::types::TideraceTypes;
use crate::time::Zone;
use crate::workarounds::{scalar_calls, unnest_keys};

/// A state for one partition, so that rows stay in order. Instants are interpreted in `zone`.
pub(crate) fn session_state(zone: Zone, environment: Option<Arc<RuntimeEnv>>) -> Result<SessionState, DataFusionError> {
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
        .with_default_features()
        .with_optimizer_rules(unnest_keys::guarded(Optimizer::new().rules))
        .with_analyzer_rules(analyzer_rules())
        .with_analyzer_rule(Arc::new(TimeRules { zone }))
        .with_analyzer_rule(Arc::new(query_time::Present))
        .with_analyzer_rule(Arc::new(BatchJoins))
        .with_analyzer_rule(Arc::new(CheckedExpressions));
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
