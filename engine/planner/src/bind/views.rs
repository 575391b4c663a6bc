//! Plain views: each is planned once, however many queries and other views read it.
//!
//! A query that reads a view is planned and analyzed over the view's columns, as over a table's ([`View`] is what the planner
//! finds under the name). Views are expanded only in queries that run: each view's own plan replaces its name ([`expanded`]), and
//! the whole is optimized. Planning nested views thus takes linear rather than quadratic time.

use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use arrow::datatypes::SchemaRef;
use datafusion::common::Result;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::logical_expr::{LogicalPlan, SubqueryAlias, TableSource};

use super::large::stepwise::analyze;
use super::types::long_numbers::{self, IsLong};
use crate::diagnostics::external;
use crate::error::Span;
use crate::normalize::size::{STEPS_MAX, too_large};
use crate::settings::logical_rules::LogicalRules;
use crate::settings::version::PlanRule;
use crate::time::Zone;
use crate::tree::{PlanWalk, Walk};

/// A view as other queries read it.
#[derive(Debug)]
pub(crate) struct View {
    pub name: String,
    /// The plan as written, over the columns of its inputs. Time rules are applied by the session that reads the view.
    plan: LogicalPlan,
    /// With types and times resolved for the zone in which it was created.
    analyzed: LogicalPlan,
    pub zone: Zone,
    schema: SchemaRef,
    /// The statement that created it.
    pub span: Span,
    /// The expanded plan and its step count, cached per zone.
    expanded: Mutex<Vec<(Zone, Arc<LogicalPlan>, usize)>>,
    is_proven: AtomicBool,
    pub long_columns: Vec<IsLong>,
}

impl TableSource for View {
    fn schema(&self) -> SchemaRef {
        self.schema.clone()
    }
}

impl View {
    /// A view of `plan`, which is `analyzed` for `zone`; `schema` has its columns.
    pub(crate) fn new(name: String, plan: LogicalPlan, analyzed: LogicalPlan, zone: Zone, schema: SchemaRef, span: Span) -> Self {
        let long_columns = long_numbers::of_view(&analyzed);
        let expanded = Mutex::default();
        let is_proven = AtomicBool::new(false);
        Self { name, plan, analyzed, zone, schema, span, expanded, is_proven, long_columns }
    }

    /// The plan as written.
    pub(crate) fn plan(&self) -> &LogicalPlan {
        &self.plan
    }

    /// The plan as analyzed for the view's own zone.
    pub(crate) fn analyzed(&self) -> &LogicalPlan {
        &self.analyzed
    }

    /// Whether a plan that contains the view has been validated.
    pub(crate) fn is_proven(&self) -> bool {
        self.is_proven.load(Ordering::Relaxed)
    }

    /// Marks this view and all views that it reads as valid.
    pub(crate) fn prove(&self) {
        if !self.is_proven.swap(true, Ordering::Relaxed) {
            prove(&self.plan);
        }
    }

    /// The expanded plan for a session in `zone`, and its step count.
    pub(crate) fn expanded(&self, config: &Arc<ConfigOptions>, zone: Zone) -> Result<(Arc<LogicalPlan>, usize)> {
        let known = self.expanded.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, plan, steps)) = known.iter().find(|(of, ..)| *of == zone) {
            return Ok((plan.clone(), *steps));
        }

        drop(known);
        let analyzed = if zone == self.zone { self.analyzed.clone() } else { analyze(self.plan.clone(), config, zone)? };
        let (plan, steps) = expand(analyzed, config, zone)?;
        let plan = Arc::new(plan);
        self.expanded.lock().unwrap_or_else(PoisonError::into_inner).push((zone, plan.clone(), steps));
        Ok((plan, steps))
    }
}

/// The views that a plan reads directly.
pub(crate) fn read_by(plan: &LogicalPlan, mut each: impl FnMut(&View)) {
    let _always_walks = plan.apply_nested(|node| {
        if let LogicalPlan::TableScan(scan) = node
            && let Some(view) = scan.source.downcast_ref::<View>()
        {
            each(view);
        }
        Ok(TreeNodeRecursion::Continue)
    });
}

/// Marks all views that a plan reads as valid.
pub(crate) fn prove(plan: &LogicalPlan) {
    read_by(plan, View::prove);
}

/// Calls `each` on the unvalidated views that a plan reads, dependencies first, until it returns `Some`.
pub(crate) fn first_unproven<T>(plan: &LogicalPlan, each: &mut impl FnMut(&View) -> Option<T>) -> Option<T> {
    fn search<T>(plan: &LogicalPlan, seen: &mut HashSet<*const View>, each: &mut impl FnMut(&View) -> Option<T>) -> Option<T> {
        let mut found = None;
        read_by(plan, |view| {
            if found.is_none() && !view.is_proven() && seen.insert(std::ptr::from_ref(view)) {
                found = search(&view.plan, seen, each).or_else(|| each(view));
            }
        });
        found
    }

    search(plan, &mut HashSet::new(), each)
}

/// Replaces each view reference in an analyzed plan with the view's plan.
pub(crate) fn expanded(plan: LogicalPlan, config: &Arc<ConfigOptions>, zone: Zone) -> Result<LogicalPlan> {
    let (plan, _) = expand(plan, config, zone)?;
    Ok(without_order(plan, false, false, &LogicalRules::of(config))?.data)
}

/// Removes the `ORDER BY` that ends a view, unless a `LIMIT` above it depends on the order.
fn without_order(plan: LogicalPlan, ends_view: bool, is_limited: bool, rules: &LogicalRules) -> Result<Transformed<LogicalPlan>> {
    let (ends_view, is_limited) = match &plan {
        LogicalPlan::Sort(sort) if ends_view && !is_limited && sort.fetch.is_none() && rules.uses(PlanRule::UnorderedViews) => {
            return Ok(Transformed::yes(without_order(sort.input.as_ref().clone(), true, false, rules)?.data));
        }
        LogicalPlan::SubqueryAlias(_) => (true, is_limited),
        LogicalPlan::Projection(_) | LogicalPlan::Filter(_) => (ends_view, is_limited),
        other => (false, matches!(other, LogicalPlan::Limit(_))),
    };
    plan.map_children(|input| without_order(input, ends_view, is_limited, rules))
}

fn expand(plan: LogicalPlan, config: &Arc<ConfigOptions>, zone: Zone) -> Result<(LogicalPlan, usize)> {
    let mut steps = 0usize;
    let done = plan.transform_up_nested(|node| {
        steps += 1;
        let LogicalPlan::TableScan(scan) = &node else { return Ok(Transformed::no(node)) };
        let Some(view) = scan.source.downcast_ref::<View>() else { return Ok(Transformed::no(node)) };
        let (inner, more) = view.expanded(config, zone)?;
        steps = steps.saturating_add(more);
        if steps > STEPS_MAX {
            return Err(external(too_large()));
        }
        Ok(Transformed::yes(LogicalPlan::SubqueryAlias(SubqueryAlias::try_new(inner, scan.table_name.clone())?)))
    })?;

    if steps > STEPS_MAX {
        return Err(external(too_large()));
    }

    Ok((done.data, steps))
}
