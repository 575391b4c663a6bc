//! One graph for all queries of a job.

use std::collections::{BTreeMap, HashMap, HashSet};

use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::logical_expr::LogicalPlan;

use super::{Destination, Output, Planner};
use crate::bind::context::Leaf;
use crate::bind::table;
use crate::bind::time::TimeRules;
use crate::connect::table_options;
use crate::diagnostics::diagnose;
use crate::error::{Code, Diagnostic, Result, Span};
use crate::explain::NodeInfo;
use crate::job::results::QueryResult;
use crate::operators::materialize::ViewHandle;
use crate::optimize::shared_views::{SharedView, SharedViews};
use crate::optimize::usage;
use crate::stream::builder::Builder;
use crate::stream::emission::Emission;
use crate::stream::io::sink::Target;
use crate::stream::io::source::Tables;
use crate::stream::properties::StateBound;
use crate::stream::temporal_filter;

#[derive(Default)]
pub(crate) struct Assembled {
    pub graph: crate::runtime::graph::Graph,
    pub infos: Vec<NodeInfo>,
    pub views: BTreeMap<String, ViewHandle>,
    pub results: Vec<QueryResult>,
    /// Bare queries so far.
    pub queries: usize,
}

impl Planner<'_> {
    /// Builds the graph. A statement that is refused for lack of a window or a bound is planned again with derived bounds.
    pub(crate) fn assemble_shared(&self, outputs: &[Output], whole: Span) -> Result<Assembled, Vec<Diagnostic>> {
        let with_shared = self.with_shared_views(outputs);
        let mut refused = HashSet::new();
        let mut fewest: Option<Vec<Diagnostic>> = None;
        // One refusal can hide another, such as that of a refused stream's reader.
        loop {
            // If any view can only run inlined in its readers, no view is shared.
            let shared = with_shared.as_ref().and_then(|outputs| self.assemble(outputs, whole, &mut refused.clone()).ok());
            let refused_before = refused.len();
            let errors = match shared.map_or_else(|| self.assemble(outputs, whole, &mut refused), Ok) {
                Ok(done) => return Ok(done),
                Err(errors) => fewest.filter(|fewest| fewest.len() <= errors.len()).unwrap_or(errors),
            };
            if refused.len() == refused_before {
                return Err(errors);
            }
            fewest = Some(errors);
        }
    }

    /// `outputs`, and a stream for each shared view before its first reader; `None` if there is none.
    fn with_shared_views(&self, outputs: &[Output]) -> Option<Vec<Output>> {
        if !self.settings.view_sharing.applies_to(outputs.iter().map(|output| &output.plan)) {
            return None;
        }
        let zone = self.session.zone();
        // An EMIT clause reaches into the views of its query.
        let shares =
            |output: &Output| output.zone == zone && Emission::from_clause(&output.emit).is_ok_and(|e| e == Emission::default());
        let mut views = SharedViews::choose(&self.views, outputs.iter().filter(|o| shares(o)).map(|o| &o.analyzed), zone)?;
        let mut all = Vec::new();
        for output in outputs {
            let (mut output, mut first) = (output.clone(), Vec::new());
            if shares(&output) {
                output.plan = self.optimize(views.cut_out(output.analyzed.clone(), &mut first).ok()?, false, output.span).ok()?;
            }
            for SharedView { name, analyzed, span } in first {
                let plan = self.optimize(analyzed.clone(), false, span).ok()?;
                let destination = Destination::Shared { name, is_materialized: false };
                all.push(Output { plan, analyzed, destination, span, ..output.clone() });
            }
            all.push(output);
        }
        Some(all)
    }

    /// Derives bounds for the statements in `refused`, and adds to it those that lack a window or a bound.
    fn assemble(&self, outputs: &[Output], whole: Span, refused: &mut HashSet<Span>) -> Result<Assembled, Vec<Diagnostic>> {
        let deriving = with_inputs(outputs, refused).map_err(|e| vec![diagnose(&e, whole)])?;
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
        let mut builder = Builder::new(tables, self.settings.on_error.policy(), self.options.cores.max(1));
        builder.program = self.program;
        builder.consistency = self.settings.consistency;
        builder.allowed_future_us = self.settings.max_future_us;
        builder.joins = self.settings.joins.for_queries(outputs.iter().map(|output| &output.plan));
        builder.phases = self.settings.phases;
        builder.lengths = self.settings.lengths;
        outputs.iter().filter(|output| output.emit.late_data_to.is_some()).for_each(|output| builder.late.want(&output.plan));
        let mut done = Assembled::default();
        let mut errors = Vec::new();
        let mut sinks: HashMap<String, Target> = HashMap::new();
        for output in outputs {
            builder.statement = output.span;
            builder.derives_bounds = deriving.contains(&output.span);
            builder.times = TimeRules { zone: output.zone };
            if let Err(error) = self.output(&mut builder, output, &mut done, &mut sinks) {
                if matches!(error.code, Code::UnboundedState | Code::SinkKind | Code::EmitNotPossible | Code::NoTimeAttribute) {
                    refused.insert(output.span);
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
        temporal_filter::bound_downstream(&mut builder);
        if self.settings.require_bound {
            for info in &builder.infos {
                if let StateBound::Keys(how) = &info.bound {
                    refused.extend(info.statement);
                    errors.push(
                        Diagnostic::new(Code::UnboundedState, format!("the state of {} is unbounded: {how}", info.name))
                            .at(info.statement.unwrap_or(whole))
                            .hint(format!("{}, or SET 'state.require_bound' = 'false'", how_to_bound(info.kind))),
                    );
                }
            }
        }
        // Every option must have been consumed by now, even for unused tables.
        for (name, planned) in &self.tables {
            if self.is_used(name, outputs, &builder) || sinks.contains_key(name) {
                if let Err(unknown) = planned.def.options.finish(&table_options::options_of(&planned.def.options)) {
                    errors.extend(unknown.into_iter().map(|e| table::in_table(e, name, planned.def.span)));
                }
            } else {
                // The table was never planned, but options that are invalid for its kind are still rejected.
                let mut unknown = table_options::unknown_options(&planned.def.options);
                // Prefer the connector's own error for an option.
                unknown.retain(|one| !errors.iter().chain(&self.errors).any(|told| told.span == one.span));
                errors.extend(unknown.into_iter().map(|e| table::in_table(e, name, planned.def.span)));
            }
        }
        if !errors.is_empty() {
            return Err(errors);
        }
        done.graph = builder.graph;
        done.infos = builder.infos;
        Ok(done)
    }

    fn is_used(&self, name: &str, outputs: &[Output], builder: &Builder<'_>) -> bool {
        builder.tables.built.contains_key(name)
            || outputs.iter().any(|o| matches!(&o.destination, Destination::Table { name: n, .. } if n == name))
    }
}

/// `statements`, and those of the streams and shared views that they read, directly or not.
fn with_inputs(outputs: &[Output], statements: &HashSet<Span>) -> datafusion::common::Result<HashSet<Span>> {
    let (mut all, mut read) = (HashSet::new(), HashSet::<String>::new());
    for output in outputs.iter().rev() {
        let is_read = matches!(&output.destination, Destination::Shared { name, .. } if read.contains(name));
        if is_read || statements.contains(&output.span) {
            all.insert(output.span);
            output.plan.apply_with_subqueries(|node| {
                if let LogicalPlan::TableScan(scan) = node {
                    read.extend(scan.source.downcast_ref::<Leaf>().map(|leaf| leaf.name.clone()));
                }
                Ok(TreeNodeRecursion::Continue)
            })?;
        }
    }
    Ok(all)
}

fn how_to_bound(operator: &str) -> &'static str {
    match operator {
        "Join" | "CrossJoin" => {
            "join on the window_end of both sides or on b.ts BETWEEN a.ts AND a.ts + INTERVAL …, set a state TTL"
        }
        "GroupAggregate" | "Distinct" | "DistinctCount" => "add window_end to GROUP BY, set a state TTL",
        "TopN" | "Deduplicate" | "FirstRows" => "add window_end to PARTITION BY, set a state TTL",
        _ => "bound it with a window, an interval or a state TTL",
    }
}
