//! Views that keep state and are read several times run once, as streams do.
//!
//! Equal subplans become one node anyway (`Builder::build`). But the optimizer specializes each
//! copy of a view to its reader's columns and filters, and then the copies are not equal. So such a view is extracted before its
//! readers are optimized.

use std::collections::HashMap;
use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::tree_node::Transformed;
use datafusion::logical_expr::TableSource;
use datafusion::logical_expr::{LogicalPlan, SubqueryAlias, TableScan};

use crate::bind::context::{Leaf, LeafKind};
use crate::bind::views::{View, read_by};
use crate::bind::windows::window_call::WindowTvf;
use crate::error::Span;
use crate::settings::ViewSharing;
use crate::time::Zone;
use crate::tree::{PlanWalk, Walk};

impl ViewSharing {
    /// Whether views are shared in a job with these optimized plans.
    pub(crate) fn applies_to<'p>(self, mut plans: impl Iterator<Item = &'p LogicalPlan>) -> bool {
        let counts = |node: &LogicalPlan| match node {
            LogicalPlan::Extension(extension) => Ok(!extension.node.as_any().is::<WindowTvf>()),
            _ => Ok(matches!(node, LogicalPlan::Join(_) | LogicalPlan::Window(_) | LogicalPlan::Limit(_) | LogicalPlan::Sort(_))),
        };
        self == Self::Always || self == Self::Auto && plans.any(|plan| plan.exists(counts).unwrap_or(false))
    }
}

/// A view that runs as a stream of its own.
pub(crate) struct SharedView {
    /// The name of the stream.
    pub name: String,
    /// The name of the view, which stays the same across edits.
    pub label: String,
    pub analyzed: LogicalPlan,
    pub span: Span,
}

/// Cuts shared views out of the analyzed plans of a job.
pub(crate) struct SharedViews {
    zone: Zone,
    leaves: HashMap<*const View, Arc<Leaf>>,
    /// Each view's plan without the shared views below it.
    plans: HashMap<*const View, Arc<LogicalPlan>>,
}

impl SharedViews {
    /// Chooses among `views`, which are in the order of their statements, for `readers` in `zone`; `None` if none is shared.
    /// `is_shared` is asked about those that can be, with their number of readers.
    pub(crate) fn choose<'p>(
        views: &[Arc<View>],
        readers: impl Iterator<Item = &'p LogicalPlan>,
        zone: Zone,
        is_shared: impl Fn(&View, usize) -> bool,
    ) -> Option<Self> {
        fn count(reads: &mut HashMap<*const View, usize>, plan: &LogicalPlan, times: usize) {
            read_by(plan, |view| {
                let sum = reads.entry(std::ptr::from_ref(view)).or_default();
                *sum = sum.saturating_add(times);
            });
        }

        let mut reads = HashMap::new();
        let mut leaves = HashMap::new();
        for plan in readers {
            count(&mut reads, plan, 1);
        }

        for (number, view) in views.iter().enumerate().rev().filter(|(_, view)| view.zone == zone) {
            let mut times = reads.get(&Arc::as_ptr(view)).copied().unwrap_or(0);
            if times > 0 && is_shared(view, times) && stands_alone(view.analyzed()) {
                let leaf = Leaf {
                    name: format!("__view{number}"),
                    kind: LeafKind::Shared,
                    schema: view.schema(),
                    long_columns: view.long_columns.clone(),
                    event_time: None,
                };
                leaves.insert(Arc::as_ptr(view), Arc::new(leaf));
                times = 1;
            }

            count(&mut reads, view.analyzed(), times);
        }

        (!leaves.is_empty()).then(|| Self { zone, leaves, plans: HashMap::new() })
    }

    /// Replaces the shared views in `analyzed` with streams. Appends views read for the first time to `first`, innermost first.
    pub(crate) fn cut_out(&mut self, analyzed: LogicalPlan, first: &mut Vec<SharedView>) -> Result<LogicalPlan> {
        let done = analyzed.transform_up_nested(|node| {
            let LogicalPlan::TableScan(scan) = &node else { return Ok(Transformed::no(node)) };
            let Some(view) = scan.source.downcast_ref::<View>().filter(|view| view.zone == self.zone) else {
                return Ok(Transformed::no(node));
            };

            let id = std::ptr::from_ref(view);
            let leaf = self.leaves.get(&id).cloned();
            let inner = match self.plans.get(&id) {
                Some(plan) => plan.clone(),
                None => {
                    let mut plan = self.cut_out(view.analyzed().clone(), first)?;
                    if let Some(leaf) = leaf {
                        first.push(SharedView {
                            name: leaf.name.clone(),
                            label: view.name.clone(),
                            analyzed: plan,
                            span: view.span,
                        });
                        plan = LogicalPlan::TableScan(TableScan { source: leaf, ..scan.clone() });
                    }

                    self.plans.entry(id).or_insert(Arc::new(plan)).clone()
                }
            };
            Ok(Transformed::yes(LogicalPlan::SubqueryAlias(SubqueryAlias::try_new(inner, scan.table_name.clone())?)))
        })?;
        Ok(done.data)
    }
}

/// Whether a view ends in an aggregation or a join with a condition. Other operators may depend on their readers: `ROW_NUMBER`
/// for its bound, a cross join for its keys.
fn stands_alone(plan: &LogicalPlan) -> bool {
    match plan {
        LogicalPlan::Aggregate(_) => true,
        LogicalPlan::Join(join) => !join.on.is_empty() || join.filter.is_some(),
        LogicalPlan::Projection(_) | LogicalPlan::Filter(_) | LogicalPlan::SubqueryAlias(_) => {
            plan.inputs().into_iter().all(stands_alone)
        }
        _ => false,
    }
}
