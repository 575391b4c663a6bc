//! The passes over a logical plan, in their order. Jobs and batch queries run the same list.

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::config::ConfigOptions;
use datafusion::execution::SessionState;
use datafusion::logical_expr::LogicalPlan;
use datafusion::optimizer::{AnalyzerRule, Optimizer, OptimizerConfig, OptimizerContext};

use super::aggregate_calls::{guard_filtered_arguments, order_by_event_time};
use super::checked_expressions::CheckedExpressions;
use super::query_time::Present;
use super::subquery::batch::BatchJoins;
use super::{distinct_on, rules, subquery, time_join};
use crate::bind::large::stepwise;
use crate::bind::{self, views};
use crate::diagnostics::trace::Trace;
use crate::settings::logical_rules::LogicalRules;
use crate::time::Zone;
use crate::workarounds::{declared_not_null, unnest_keys};

/// A named rewrite of a logical plan.
struct Pass {
    name: &'static str,
    phase: Phase,
    scope: Scope,
    run: fn(LogicalPlan, &Context<'_>) -> Result<LogicalPlan>,
}

/// A job's views are analyzed once, and optimized as a part of each query that reads them.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phase {
    Analysis,
    Optimization,
}

#[derive(Clone, Copy)]
enum Scope {
    All,
    Jobs,
    Batch,
}

#[rustfmt::skip]
const PASSES: &[Pass] = {
    use Phase::{Analysis, Optimization};
    use Scope::{All, Batch, Jobs};
    &[
        Pass { name: "split_deep_expressions", phase: Analysis, scope: Jobs, run: |plan, cx| stepwise::cut(plan, cx.config, cx.zone) },
        Pass { name: "resolve_types", phase: Analysis, scope: All, run: |plan, cx| bind::resolve_types(plan, cx.config, cx.zone) },
        Pass { name: "fix_current_time", phase: Analysis, scope: Batch, run: |plan, cx| Present.analyze(plan, cx.config) },
        Pass { name: "correct_subqueries", phase: Analysis, scope: Batch, run: |plan, cx| BatchJoins.analyze(plan, cx.config) },
        Pass { name: "check_arithmetic", phase: Analysis, scope: Batch, run: |plan, cx| CheckedExpressions.analyze(plan, cx.config) },
        Pass { name: "expand_views", phase: Optimization, scope: Jobs, run: |plan, cx| views::expanded(plan, cx.config, cx.zone) },
        Pass { name: "order_by_event_time", phase: Optimization, scope: Jobs, run: |plan, cx| order_by_event_time(plan, &cx.rules()) },
        Pass { name: "guard_filtered_arguments", phase: Optimization, scope: All, run: |plan, cx| guard_filtered_arguments(plan, &cx.rules()) },
        Pass { name: "lift_time_joins", phase: Optimization, scope: Jobs, run: |plan, _| time_join::lift(plan) },
        Pass { name: "subqueries_to_joins", phase: Optimization, scope: Jobs, run: |plan, cx| subquery::to_joins(plan, cx.rules()) },
        Pass { name: "distinct_on_to_rank", phase: Optimization, scope: Jobs, run: |plan, _| distinct_on::distinct_on_as_rank(plan) },
        Pass { name: "hide_not_null", phase: Optimization, scope: Jobs, run: |plan, _| declared_not_null::hide(plan) },
        Pass { name: "apply_rules", phase: Optimization, scope: All, run: apply_rules },
        Pass { name: "restore_not_null", phase: Optimization, scope: Jobs, run: |plan, _| declared_not_null::restore(plan) },
    ]
};

/// What a plan is for.
#[derive(Clone, Copy)]
pub(crate) enum Target<'a> {
    /// With `keeps_columns`, unused columns aren't pruned, because late rows are emitted in full.
    Job {
        keeps_columns: bool,
    },
    Batch(&'a SessionState),
}

/// The inputs of the passes, other than the plan.
pub(crate) struct Context<'a> {
    pub target: Target<'a>,
    pub config: &'a Arc<ConfigOptions>,
    pub zone: Zone,
    pub trace: &'a Trace,
}

impl Context<'_> {
    fn rules(&self) -> LogicalRules {
        LogicalRules::of(self.config)
    }

    /// Runs the passes of one phase.
    pub(crate) fn run(&self, phase: Phase, mut plan: LogicalPlan) -> Result<LogicalPlan> {
        let applies = |pass: &&Pass| match (pass.scope, self.target) {
            (Scope::All, _) | (Scope::Jobs, Target::Job { .. }) | (Scope::Batch, Target::Batch(_)) => pass.phase == phase,
            (Scope::Jobs, Target::Batch(_)) | (Scope::Batch, Target::Job { .. }) => false,
        };
        for pass in PASSES.iter().filter(applies) {
            plan = (pass.run)(plan, self)?;
            self.trace.step(pass.name, plan.display_indent());
        }
        Ok(plan)
    }
}

/// Applies optimizer rules until the plan stops changing.
fn apply_rules(plan: LogicalPlan, cx: &Context<'_>) -> Result<LogicalPlan> {
    let of_job = OptimizerContext::new_with_config_options(cx.config.clone()).without_query_execution_start_time();
    let (rules, config): (_, &dyn OptimizerConfig) = match cx.target {
        Target::Job { keeps_columns } => (rules::for_streams(keeps_columns), &of_job),
        Target::Batch(state) => (Optimizer::new().rules, state),
    };
    Optimizer::with_rules(unnest_keys::guarded(rules::exact(rules)))
        .optimize(plan, config, |plan, rule| cx.trace.change(&format!("apply_rules: {}", rule.name()), plan.display_indent()))
}
