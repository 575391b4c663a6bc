//! The passes over a query, in their order: first over its syntax, then over its logical plan. Jobs and batch queries run the same
//! list, and each pass says to which of them it applies.

use std::sync::Arc;

use arrow::datatypes::SchemaRef;
use datafusion::common::config::ConfigOptions;
use datafusion::common::{Result, TableReference};
use datafusion::execution::SessionState;
use datafusion::logical_expr::planner::ContextProvider;
use datafusion::logical_expr::{LogicalPlan, ScalarUDF};
use datafusion::optimizer::{Optimizer, OptimizerConfig, OptimizerContext};
use futures::FutureExt as _;
use sqlparser::ast::Query;

use super::aggregate_calls::{fix_results, guard_filtered_arguments};
use super::budget::{Budget, budgeted, plan_size};
use super::checked_expressions::{CheckedExpressions, guard_conditions};
use super::moved_conditions::Tracker;
use super::partial_conditions::{guard_join_keys, unmarked};
use super::query_time::fix_current_time;
use super::row_order::order_first_and_last;
use super::subquery::batch::correct_subqueries;
use super::{distinct_on, event_order, partial_keys, rules, select_after_limit, session_rows, subquery, time_join, window_rows};
use crate::bind::context::Session;
use crate::bind::large::stepwise;
use crate::bind::names::{field_names, letter_case, star_names};
use crate::bind::types::text_literals;
use crate::bind::{self, choice, series, views};
use crate::diagnostics::external;
use crate::diagnostics::trace::Trace;
use crate::expr::marks::Mark;
use crate::normalize::clauses::grouping;
use crate::normalize::functions::{aggregate_forms, dot_all, json_paths, postgres_types, synonyms};
use crate::normalize::{any_element, expression_names};
use crate::settings::logical_rules::LogicalRules;
use crate::settings::version::PlanRule;
use crate::time::Zone;
use crate::workarounds::{declared_not_null, empty_subquery, scalar_calls, sort_without_columns, unnest_keys};

/// A named rewrite.
enum RewriteStep {
    /// Of a syntax tree.
    Syntax { name: &'static str, phase: Phase, scope: Scope, run: fn(&mut Query, &Context<'_>) -> Result<()> },
    /// Of a logical plan.
    Pass { name: &'static str, phase: Phase, scope: Scope, run: fn(LogicalPlan, &Context<'_>) -> Result<LogicalPlan> },
}

/// The parts of the list. DataFusion makes the logical plan after `Names`. A job's views are analyzed once, and optimized as a part
/// of each query that reads them.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phase {
    Functions,
    Names,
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
const PASSES: &[RewriteStep] = {
    use Phase::{Analysis, Functions, Names, Optimization};
    use Scope::{All, Batch, Jobs};
    use RewriteStep::{Pass, Syntax};

    &[
        Syntax { name: "split_group_keys", phase: Functions, scope: All, run: split_group_keys },
        Syntax { name: "name_expressions", phase: Functions, scope: Jobs, run: name_expressions },
        Syntax { name: "apply_semantics", phase: Functions, scope: Jobs, run: apply_semantics },
        Syntax { name: "decode_bytea", phase: Functions, scope: Batch, run: |query, cx| text_literals::decode_bytea(query, &cx.rules()) },
        Syntax { name: "expand_postgres_types", phase: Functions, scope: Batch, run: expand_postgres_types },
        Syntax { name: "match_line_ends", phase: Functions, scope: Batch, run: match_line_ends },
        Syntax { name: "split_json_paths", phase: Functions, scope: Batch, run: split_json_paths },
        Syntax { name: "expand_any", phase: Functions, scope: Batch, run: |query, _| any_element::expand(query, &|| true).map_err(external) },
        Syntax { name: "expand_aggregates", phase: Functions, scope: All, run: |query, _| aggregate_forms::expand(query).map_err(external) },
        Syntax { name: "expand_synonyms", phase: Functions, scope: All, run: expand_synonyms },
        Syntax { name: "find_user_functions", phase: Functions, scope: All, run: find_user_functions },
        Syntax { name: "check_calls", phase: Functions, scope: All, run: |query, cx| scalar_calls::check(query, |name| cx.is_scalar(name)) },
        Syntax { name: "series_as_rows", phase: Functions, scope: All, run: series_as_rows },
        Syntax { name: "name_fields", phase: Functions, scope: All, run: name_fields },
        Syntax { name: "expand_stars", phase: Names, scope: All, run: expand_stars },
        Syntax { name: "offer_aliases", phase: Names, scope: Batch, run: offer_aliases },
        Syntax { name: "resolve_letter_case", phase: Names, scope: All, run: resolve_letter_case },
        Pass { name: "nullable_subqueries", phase: Analysis, scope: All, run: |plan, cx| empty_subquery::declare_nullable(plan, &cx.rules()) },
        Pass { name: "split_deep_expressions", phase: Analysis, scope: Jobs, run: |plan, cx| stepwise::cut(plan, cx.config, cx.zone) },
        Pass { name: "resolve_types", phase: Analysis, scope: All, run: |plan, cx| bind::resolve_types(plan, cx.config, cx.zone) },
        Pass { name: "fix_current_time", phase: Analysis, scope: Batch, run: |plan, _| fix_current_time(plan) },
        Pass { name: "filter_before_partial_keys", phase: Analysis, scope: Batch, run: |plan, cx| partial_keys::filter_first(plan, &cx.rules()) },
        Pass { name: "correct_subqueries", phase: Analysis, scope: Batch, run: |plan, _| correct_subqueries(plan) },
        Pass { name: "check_arithmetic", phase: Analysis, scope: Batch, run: |plan, cx| CheckedExpressions(cx.budget()).analyze(plan) },
        Pass { name: "expand_views", phase: Optimization, scope: Jobs, run: |plan, cx| views::expanded(plan, cx.config, cx.zone) },
        Pass { name: "guard_filtered_arguments", phase: Optimization, scope: All, run: |plan, cx| guard_filtered_arguments(plan, &cx.rules()) },
        Pass { name: "fix_aggregate_results", phase: Optimization, scope: Jobs, run: |plan, _| fix_results(plan) },
        Pass { name: "lift_time_joins", phase: Optimization, scope: Jobs, run: |plan, _| time_join::lift(plan) },
        Pass { name: "order_first_and_last", phase: Optimization, scope: Jobs, run: |plan, cx| order_first_and_last(plan, &cx.rules()) },
        Pass { name: "filter_before_partial_keys", phase: Optimization, scope: Jobs, run: |plan, cx| partial_keys::filter_first(plan, &cx.rules()) },
        Pass { name: "subqueries_to_joins", phase: Optimization, scope: Jobs, run: |plan, cx| subquery::to_joins(plan, cx.rules()) },
        Pass { name: "distinct_on_to_rank", phase: Optimization, scope: Jobs, run: |plan, _| distinct_on::distinct_on_as_rank(plan) },
        Pass { name: "select_after_limit", phase: Optimization, scope: All, run: |plan, cx| select_after_limit::postpone(plan, &cx.rules()) },
        Pass { name: "hide_not_null", phase: Optimization, scope: Jobs, run: |plan, _| declared_not_null::hide(plan) },
        Pass { name: "follow_event_time", phase: Optimization, scope: Batch, run: |plan, cx| event_order::order_first_and_last(plan, &cx.rules()) },
        Pass { name: "sessions_to_rows", phase: Optimization, scope: Batch, run: |plan, _| session_rows::expand(plan) },
        Pass { name: "windows_to_rows", phase: Optimization, scope: Batch, run: |plan, _| window_rows::expand(plan) },
        Pass { name: "apply_rules", phase: Optimization, scope: All, run: apply_rules },
        Pass { name: "avoid_sorts_without_columns", phase: Optimization, scope: Batch, run: |plan, _| sort_without_columns::avoid(plan) },
        Pass { name: "guard_join_keys", phase: Optimization, scope: All, run: |plan, cx| guard_join_keys(plan, &cx.rules()) },
        Pass { name: "unpin_conditions", phase: Optimization, scope: Jobs, run: |plan, _| unmarked(plan, Mark::Pinned) },
        Pass { name: "guard_conditions", phase: Optimization, scope: Batch, run: |plan, _| guard_conditions(plan) },
        Pass { name: "restore_not_null", phase: Optimization, scope: Jobs, run: |plan, _| declared_not_null::restore(plan) },
    ]
};

/// What a plan is for.
#[derive(Clone, Copy)]
pub(crate) enum Target<'a> {
    /// With `keeps_columns`, unused columns aren't pruned, because late rows are emitted in full.
    Job {
        session: &'a Session,
        keeps_columns: bool,
        tracker: Option<&'a Arc<Tracker>>,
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

    /// Only a served query has one.
    fn budget(&self) -> Option<Arc<Budget>> {
        if let Target::Batch(state) = self.target { state.config().get_extension() } else { None }
    }

    fn is_batch(&self) -> bool {
        matches!(self.target, Target::Batch(_))
    }

    fn includes(&self, scope: Scope) -> bool {
        match scope {
            Scope::All => true,
            Scope::Jobs => !self.is_batch(),
            Scope::Batch => self.is_batch(),
        }
    }

    fn is_scalar(&self, name: &str) -> bool {
        self.scalar_function(name).is_some()
    }

    fn scalar_function(&self, name: &str) -> Option<Arc<ScalarUDF>> {
        match self.target {
            Target::Job { session, .. } => session.get_function_meta(name),
            Target::Batch(state) => state.scalar_functions().get(name).cloned(),
        }
    }

    fn schema_of(&self, table: &str) -> Option<SchemaRef> {
        match self.target {
            Target::Job { session, .. } => session.schema_of(table),
            Target::Batch(state) => {
                // The catalog is in memory, so it never waits.
                let tables = state.schema_for_ref(TableReference::bare(table)).ok()?;
                Some(tables.table(table).now_or_never()?.ok()??.schema())
            }
        }
    }

    /// Runs the passes of one phase over a syntax tree.
    pub(crate) fn rewrite(&self, wanted: Phase, query: &mut Query) -> Result<()> {
        for step in PASSES {
            if let RewriteStep::Syntax { name, phase, scope, run } = step
                && *phase == wanted
                && self.includes(*scope)
            {
                run(query, self)?;
                self.trace.step(name, &*query);
            }
        }

        Ok(())
    }

    /// Runs the passes of one phase over a logical plan.
    pub(crate) fn run(&self, wanted: Phase, mut plan: LogicalPlan) -> Result<LogicalPlan> {
        for step in PASSES {
            if let RewriteStep::Pass { name, phase, scope, run } = step
                && *phase == wanted
                && self.includes(*scope)
            {
                if let Some(budget) = self.budget() {
                    budget.check()?;
                    plan_size::check(&plan)?;
                }
                plan = run(plan, self)?;
                self.trace.step(name, plan.display_indent());
            }
        }

        Ok(plan)
    }
}

fn split_group_keys(query: &mut Query, cx: &Context<'_>) -> Result<()> {
    grouping::split_keys(query, &|| cx.rules().uses(PlanRule::KeysInParentheses));
    Ok(())
}

fn name_expressions(query: &mut Query, _cx: &Context<'_>) -> Result<()> {
    expression_names::apply(query);
    Ok(())
}

fn split_json_paths(query: &mut Query, cx: &Context<'_>) -> Result<()> {
    json_paths::apply(query, &|| cx.rules().uses(PlanRule::JsonValues)).map_err(external)
}

fn expand_postgres_types(query: &mut Query, cx: &Context<'_>) -> Result<()> {
    postgres_types::expand(query, &|name| cx.is_scalar(name)).map_err(external)
}

fn match_line_ends(query: &mut Query, cx: &Context<'_>) -> Result<()> {
    dot_all::apply(query, false, &|| cx.rules().uses(PlanRule::DotMatchesNewline)).map_err(external)
}

fn apply_semantics(query: &mut Query, cx: &Context<'_>) -> Result<()> {
    if let Target::Job { session, .. } = cx.target { session.apply_semantics(query) } else { Ok(()) }
}

fn expand_synonyms(query: &mut Query, cx: &Context<'_>) -> Result<()> {
    let done = match cx.target {
        Target::Job { session, .. } => synonyms::write_out_in_job(query, &|name| session.has_function(name)),
        Target::Batch(_) => synonyms::write_out(query, &|name| cx.is_scalar(name)),
    };
    done.map_err(external)
}

fn find_user_functions(query: &mut Query, cx: &Context<'_>) -> Result<()> {
    bind::user_functions::syntax::resolve(query, &|name| cx.scalar_function(name)).map_err(external)
}

fn series_as_rows(query: &mut Query, cx: &Context<'_>) -> Result<()> {
    series::as_rows(query, &cx.rules());
    Ok(())
}

fn name_fields(query: &mut Query, _: &Context<'_>) -> Result<()> {
    field_names::name_fields(query);
    Ok(())
}

fn expand_stars(query: &mut Query, cx: &Context<'_>) -> Result<()> {
    star_names::make(query, &|table| cx.schema_of(table), cx.is_batch()).map_err(external)
}

fn offer_aliases(query: &mut Query, _: &Context<'_>) -> Result<()> {
    choice::aliases::offer(query);
    Ok(())
}

fn resolve_letter_case(query: &mut Query, cx: &Context<'_>) -> Result<()> {
    letter_case::resolve(query, &|table| cx.schema_of(table), &cx.rules());
    Ok(())
}

/// Applies optimizer rules until the plan stops changing.
fn apply_rules(plan: LogicalPlan, cx: &Context<'_>) -> Result<LogicalPlan> {
    let of_job = OptimizerContext::new_with_config_options(cx.config.clone()).without_query_execution_start_time();
    let (rules, config): (_, &dyn OptimizerConfig) = match cx.target {
        Target::Job { keeps_columns, .. } => (rules::for_streams(keeps_columns), &of_job),
        Target::Batch(state) => (Optimizer::new().rules, state),
    };

    let mut rules = unnest_keys::guarded(rules::exact(rules));
    if let Target::Job { tracker: Some(tracker), .. } = cx.target {
        rules = tracker.watch(rules);
    }

    if let Some(budget) = cx.budget() {
        rules = rules.into_iter().map(|rule| budgeted(rule, budget.clone())).collect();
    }

    Optimizer::with_rules(rules)
        .optimize(plan, config, |plan, rule| cx.trace.change(&format!("apply_rules: {}", rule.name()), plan.display_indent()))
}
