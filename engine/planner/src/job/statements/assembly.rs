//! One graph for all queries of a job.

use std::collections::{BTreeMap, HashMap, HashSet};

use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::logical_expr::LogicalPlan;

use super::{Destination, Output, ScriptPlanner};
use crate::bind::context::Leaf;
use crate::bind::table;
use crate::bind::time::TimeRules;
use crate::bind::views::View;
use crate::compile::jit;
use crate::connect::table_options;
use crate::diagnostics::diagnose;
use crate::diagnostics::trace::Trace;
use crate::error::{Code, Diagnostic, Result, Span};
use crate::job::results::QueryResult;
use crate::operators::materialize::ViewHandle;
use crate::optimize::moved_conditions::MovedConditions;
use crate::optimize::shared_views::{SharedView, SharedViews};
use crate::optimize::ties;
use crate::optimize::usage;
use crate::settings::version::PlanRule;
use crate::settings::version::PlanVersion;
use crate::stream::aggregate::empty_totals;
use crate::stream::builder::Builder;
use crate::stream::emission::Emission;
use crate::stream::io::changelog::TableChecks;
use crate::stream::io::prefilter::Prefilter;
use crate::stream::io::sink::Target;
use crate::stream::io::source::Tables;
use crate::stream::join::order::{JoinOrder, Orderer};
use crate::stream::op::{KnownRowsInput, StreamOp};
use crate::stream::plan::StateBound;
use crate::stream::plan::StreamPlan;
use crate::stream::temporal_filter;
use crate::tree::PlanWalk;

#[derive(Default)]
pub(crate) struct Assembled {
    pub plan: StreamPlan,
    pub graph: crate::runtime::graph::Graph,
    /// The plans of all queries, if views were cut out of them.
    pub with_shared_views: Vec<LogicalPlan>,
    pub views: BTreeMap<String, ViewHandle>,
    pub results: Vec<QueryResult>,
    /// Bare queries so far.
    pub queries: usize,
    pub notes: Vec<Diagnostic>,
    has_untimed_windows: bool,
    pub join_orders: Vec<JoinOrder>,
    pub prefilters: BTreeMap<String, Prefilter>,
    pub checks: BTreeMap<String, TableChecks>,
    /// Whether each plain view is shared.
    pub shared_views: BTreeMap<String, bool>,
    /// Whether each statement keeps all columns.
    pub unpruned: BTreeMap<String, bool>,
    pub moved_conditions: Vec<MovedConditions>,
}

impl ScriptPlanner<'_> {
    /// Builds the stream plan and the graph with the rules of `version`.
    pub(crate) fn assemble_in(
        &self,
        version: PlanVersion,
        outputs: &[Output],
        whole: Span,
    ) -> Result<Assembled, Vec<Diagnostic>> {
        let with_shared = self.with_shared_views(outputs);
        let mut rejected = HashSet::new();
        let mut fewest: Option<Vec<Diagnostic>> = None;
        loop {
            // Sharing changes no result. If any view can only run inlined in its readers, no view is shared.
            let shared = with_shared.as_ref().and_then(|outputs| {
                let done = self.assemble(version, outputs, whole, &mut rejected.clone()).ok()?;
                // Inlined, a view's join may become an interval join, which keeps event time.
                if done.has_untimed_windows
                    && let Ok(inlined) = self.assemble(version, outputs, whole, &mut rejected.clone())
                    && !inlined.has_untimed_windows
                {
                    return Some(inlined);
                }
                Some(Assembled { with_shared_views: outputs.iter().map(|output| output.plan.clone()).collect(), ..done })
            });

            let rejected_before = rejected.len();
            let errors = match shared.map_or_else(|| self.assemble(version, outputs, whole, &mut rejected), Ok) {
                Ok(done) => return Ok(done),
                Err(errors) => fewest.filter(|fewest| fewest.len() <= errors.len()).unwrap_or(errors),
            };

            // Version 1 plans a statement that lacks a window or a bound again, with implied bounds. One error can hide another.
            if version.has(PlanRule::ImpliedBounds) || rejected.len() == rejected_before {
                return Err(errors);
            }

            fewest = Some(errors);
        }
    }

    /// `outputs`, and a stream for each shared view before its first reader; `None` if there is none.
    fn with_shared_views(&self, outputs: &[Output]) -> Option<Vec<Output>> {
        let applies = self.settings.view_sharing.applies_to(outputs.iter().map(|output| &output.plan));
        let stored = &self.options.inherited.kept.shared_views;
        let is_shared = |view: &View, readers: usize| stored.get(&view.name).copied().unwrap_or(applies && readers > 1);
        let zone = self.session.zone();

        // An EMIT clause reaches into the views of its query.
        let shares = |output: &Output| {
            output.zone == zone
                && output.early_fire_us.is_none()
                && Emission::from_clause(&output.emit).is_ok_and(|e| e == Emission::default())
        };

        let mut views =
            SharedViews::choose(&self.views, outputs.iter().filter(|o| shares(o)).map(|o| &o.analyzed), zone, is_shared)?;
        let mut all = Vec::new();
        for output in outputs {
            let mut output = output.clone();
            let mut first = Vec::new();
            if shares(&output) {
                output.analyzed = views.cut_out(output.analyzed.clone(), &mut first).ok()?;
                (output.plan, output.moved) =
                    self.optimize(output.analyzed.clone(), &output.label, false, output.span, &Trace::default()).ok()?;
            }

            for SharedView { name, label, analyzed, span } in first {
                let (plan, moved) = self.optimize(analyzed.clone(), &label, false, span, &Trace::default()).ok()?;
                let destination = Destination::Shared { name, is_materialized: false };
                all.push(Output { plan, analyzed, label, moved, destination, span, ..output.clone() });
            }
            all.push(output);
        }

        Some(all)
    }

    /// For each statement, whether it keeps all columns, so that it breaks a tie as the others do.
    fn unpruned_statements(&self, version: PlanVersion, outputs: &[Output]) -> BTreeMap<String, bool> {
        let conflicts = ties::in_conflict(outputs.iter().map(|output| &output.plan));
        let stored = &self.options.inherited.kept.unpruned;
        let mut unpruned = BTreeMap::new();
        for (at, output) in outputs.iter().enumerate() {
            let is_wanted = stored.get(&output.label).copied().unwrap_or_else(|| conflicts.contains(&at));
            if is_wanted {
                self.rules_met.borrow_mut().insert(PlanRule::ConsistentTies);
            }
            unpruned.insert(output.label.clone(), is_wanted && version.has(PlanRule::ConsistentTies));
        }

        unpruned
    }

    /// `outputs`, where the `unpruned` ones keep all columns.
    fn with_consistent_ties(&self, outputs: &[Output], unpruned: &BTreeMap<String, bool>) -> Result<Vec<Output>> {
        let mut outputs = outputs.to_vec();
        for output in outputs.iter_mut().filter(|output| unpruned[&output.label]) {
            let optimized = self.run_optimizer(output.analyzed.clone(), &output.label, true, output.zone, &Trace::default());
            (output.plan, output.moved) = optimized.map_err(|e| diagnose(&e, output.span))?;
        }
        Ok(outputs)
    }

    /// `outputs` with their inner joins in the order in which they run, and these orders.
    fn with_ordered_joins(
        &self,
        builder: &mut Builder<'_>,
        outputs: &[Output],
    ) -> Result<(Vec<Output>, Vec<JoinOrder>), Vec<Diagnostic>> {
        let inherited = &self.options.inherited;
        let mut orderer = Orderer::new(builder, &inherited.join_orders, &inherited.join_strategies, &inherited.table_rows);
        let mut outputs = outputs.to_vec();
        for output in &mut outputs {
            let (name, is_shared) = match &output.destination {
                Destination::Table { name, .. } | Destination::OwnColumns { name } => (name.as_str(), false),
                Destination::Shared { name, .. } => (name.as_str(), true),
                Destination::Result => ("", false),
            };
            output.plan = orderer.query(&output.plan, name, is_shared).map_err(|error| vec![error.at(output.span)])?;
        }

        let delta_joins = orderer.delta_joins();
        let Orderer { chosen, reasons, .. } = orderer;
        builder.order_reasons = reasons;
        builder.delta_joins.chosen = delta_joins;
        Ok((outputs, chosen))
    }

    /// Marks the statements in `rejected` as retries, and adds to it those that lack a window or a bound.
    fn assemble(
        &self,
        version: PlanVersion,
        outputs: &[Output],
        whole: Span,
        rejected: &mut HashSet<Span>,
    ) -> Result<Assembled, Vec<Diagnostic>> {
        let unpruned = self.unpruned_statements(version, outputs);
        let outputs = &self.with_consistent_ties(outputs, &unpruned).map_err(|error| vec![error])?;
        let retries = with_inputs(outputs, rejected).map_err(|e| vec![diagnose(&e, whole)])?;
        let mut usages = BTreeMap::new();
        for output in outputs {
            usage::collect(&output.plan, &mut usages).map_err(|e| vec![diagnose(&e, output.span)])?;
        }

        if !self.settings.projects_sources {
            for (name, used) in &mut usages {
                if let Some(table) = self.tables.get(name) {
                    used.want_all(table.schema.fields().len());
                }
            }
        }

        let tables = Tables { planned: &self.tables, usages, built: HashMap::new() };
        let mut builder = Builder::new(tables, self.settings.on_error.policy(), self.options.cores.max(1), &self.rules_met);
        builder.version = version;
        builder.wrap_source = self.options.wrap_source.as_deref();
        builder.program = self.program;
        builder.consistency = self.settings.consistency;
        builder.allowed_future_us = self.settings.max_future_us;
        builder.joins = self.settings.joins.for_queries(outputs.iter().map(|output| &output.plan));
        builder.phases = self.settings.phases;

        builder.split_distincts.clone_from(&self.options.inherited.split_distincts);
        builder.join_keys.clone_from(&self.options.inherited.join_keys);
        builder.changelogs.prefilters.stored.clone_from(&self.options.inherited.prefilters);
        builder.changelogs.stored_checks.clone_from(&self.options.inherited.kept.checks);
        builder.lengths = self.settings.lengths;

        let (outputs, join_orders) = self.with_ordered_joins(&mut builder, outputs)?;
        let outputs = outputs.as_slice();
        for output in outputs.iter().filter(|output| output.emit.late_data_to.is_some()) {
            builder.late.want(&output.plan);
        }
        self.survey(&mut builder, outputs);

        let mut done = Assembled { join_orders, unpruned, ..Assembled::default() };
        let mut errors = Vec::new();
        let mut sinks: HashMap<String, Target> = HashMap::new();
        for output in outputs {
            builder.statement = output.span;
            builder.is_retry = retries.contains(&output.span);
            builder.fires_early = output.early_fire_us.is_some();
            builder.times = TimeRules { zone: output.zone };

            if let Err(error) = self.output(&mut builder, output, &mut done, &mut sinks) {
                if matches!(error.code, Code::UnboundedState | Code::SinkKind | Code::EmitNotPossible | Code::NoTimeAttribute) {
                    rejected.insert(output.span);
                }
                let place = error.span.unwrap_or(output.span);
                errors.push(error.at(place));
            }
        }

        if errors.is_empty()
            && let Err(error) = self.side_outputs(&mut builder, &mut sinks, whole)
        {
            errors.push(error);
        }

        if !self.is_set(|key| key.eq_ignore_ascii_case("on_error")) {
            crate::stream::io::posted_rows::skip_failures(&mut builder);
        }

        empty_totals::withhold(&mut builder);
        temporal_filter::bound_downstream(&mut builder.plan);
        crate::stream::row_times::warn_of_ttl(&builder);

        if self.settings.require_bound {
            // Another job's view bounds the rows that are kept of it.
            let is_of_view = |op: &StreamOp| matches!(op, StreamOp::KnownRows { input: KnownRowsInput::Reloaded, .. });
            for node in builder.plan.nodes.iter().filter(|node| node.bound == StateBound::Keys && !is_of_view(&node.op)) {
                rejected.extend(node.text.statement);
                errors.push(
                    Diagnostic::new(
                        Code::UnboundedState,
                        format!("the state of {} is unbounded: {}", node.name, node.text.retention),
                    )
                    .at(node.text.statement.unwrap_or(whole))
                    .hint(format!("{}, or SET 'state.require_bound' = 'false'", how_to_bound(&node.op))),
                );
            }
        }

        self.check_options(&builder, outputs, &sinks, &mut errors);
        if !errors.is_empty() {
            return Err(errors);
        }

        crate::stream::io::decoder_filter::push_down(&mut builder);
        for chain in builder.plan.nodes.iter_mut().filter_map(|node| node.op.chain_mut()) {
            jit::enable(chain, self.compilation);
        }

        done.graph = crate::lower::lower(&builder.plan).map_err(|error| vec![error])?;
        for order in &mut done.join_orders {
            order.paths = builder.delta_joins.paths(&order.last);
        }

        done.has_untimed_windows = !builder.untimed_windows.is_empty();
        done.plan = builder.plan;
        done.prefilters = builder.changelogs.prefilters.chosen;
        done.checks = builder.changelogs.checks;
        done.shared_views = self.views_among(outputs);
        done.notes = builder.notes.into_inner();
        done.notes.dedup();
        Ok(done)
    }

    /// Every option must have been consumed when the plan is built, even for unused tables.
    fn check_options(
        &self,
        builder: &Builder<'_>,
        outputs: &[Output],
        sinks: &HashMap<String, Target>,
        errors: &mut Vec<Diagnostic>,
    ) {
        for (name, planned) in &self.tables {
            if sinks.contains_key(name) || self.is_used(name, outputs, builder) {
                if let Err(unknown) = planned.def.options.finish(&table_options::options_of(&planned.def.options)) {
                    errors.extend(unknown.into_iter().map(|e| table::in_table(e, name, planned.def.span)));
                }
            } else {
                // The table was never planned, but options that are invalid for its kind are still rejected.
                let mut unknown = table_options::unknown_options(&planned.def.options);
                // Prefer the connector's own error for an option.
                unknown.retain(|one| !errors.iter().chain(&self.errors).any(|other| other.span == one.span));
                errors.extend(unknown.into_iter().map(|e| table::in_table(e, name, planned.def.span)));
            }
        }
    }

    /// For each plain view, whether it is one of `outputs`.
    fn views_among(&self, outputs: &[Output]) -> BTreeMap<String, bool> {
        let labels: HashSet<&String> = outputs.iter().map(|output| &output.label).collect();
        self.views.iter().map(|view| (view.name.clone(), labels.contains(&view.name))).collect()
    }

    fn is_used(&self, name: &str, outputs: &[Output], builder: &Builder<'_>) -> bool {
        builder.tables.built.contains_key(name)
            || outputs.iter().any(|o| matches!(&o.destination, Destination::Table { name: n, .. } if n == name))
    }
}

/// `statements`, and those of the streams and shared views that they read, directly or not.
fn with_inputs(outputs: &[Output], statements: &HashSet<Span>) -> datafusion::common::Result<HashSet<Span>> {
    let mut all = HashSet::new();
    let mut read = HashSet::<String>::new();
    for output in outputs.iter().rev() {
        let is_read = matches!(&output.destination, Destination::Shared { name, .. } if read.contains(name));
        if is_read || statements.contains(&output.span) {
            all.insert(output.span);
            output.plan.apply_nested(|node| {
                if let LogicalPlan::TableScan(scan) = node {
                    read.extend(scan.source.downcast_ref::<Leaf>().map(|leaf| leaf.name.clone()));
                }
                Ok(TreeNodeRecursion::Continue)
            })?;
        }
    }

    Ok(all)
}

fn how_to_bound(operator: &StreamOp) -> &'static str {
    match operator {
        StreamOp::Join(_) | StreamOp::CrossJoin(_) | StreamOp::Index { .. } => {
            "join on equal window_end values, or add a time range (b.ts BETWEEN a.ts AND a.ts + INTERVAL …), or set a state TTL"
        }
        StreamOp::GroupAggregate(_) | StreamOp::Distinct(_) | StreamOp::DistinctCount { .. } => {
            "add window_end to GROUP BY, or set a state TTL"
        }
        StreamOp::TopN(_) | StreamOp::Deduplicate(_) | StreamOp::FirstRows { .. } => {
            "add window_end to PARTITION BY, or set a state TTL"
        }
        StreamOp::KnownRows { .. } => {
            "the job keeps a changelog's rows to find deletes of unknown ones: aggregate it by a window, or give it 'scan.changelog.complete' = 'true'"
        }
        StreamOp::MatchRecognize(_) => "add WITHIN to the pattern",
        _ => "bound it with a window, an interval or a state TTL",
    }
}
