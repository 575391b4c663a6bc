//! Notes the conditions that the optimizer moves below a grouping, a rank or an `OVER`, and holds back those that it must not move.
//!
//! Moving such a condition changes no result, but the step then has no state for the keys that fail it. An edit must know that.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use datafusion::common::Result;
use datafusion::common::tree_node::Transformed;
use datafusion::logical_expr::utils::split_conjunction;
use datafusion::logical_expr::{Expr, LogicalPlan};
use datafusion::optimizer::OptimizerConfig;
use tiderace_base::sync::lock;

use super::subquery::predicates::filtered;
use crate::bind::windows::session_call::as_session;
use crate::expr::marks::Mark;
use crate::expr::rule::{Rewritten, Rule, from_fn, wrap};

/// Conditions of one statement, each with the step that it follows. They are digests, as checkpoints store them and a constant may
/// be secret.
pub(crate) type Conditions = BTreeSet<String>;

/// The digest of a condition, given the step that it follows and the number of steps above that.
pub(crate) type Identify = fn(&Expr, &LogicalPlan, usize) -> String;

/// What the optimizer has moved in one statement.
#[derive(Clone, Debug)]
pub(crate) struct MovedConditions {
    /// Identifies the statement across edits.
    pub statement: String,
    pub conditions: Conditions,
    /// The nodes that may have been affected.
    pub nodes: BTreeSet<usize>,
}

/// Follows the optimization of one statement.
pub(crate) struct Tracker {
    identify: Identify,
    held: Conditions,
    moved: Mutex<Conditions>,
    /// How many steps the pushdown has passed on its way from the top of the plan.
    steps: AtomicUsize,
}

impl Tracker {
    /// Leaves the conditions `held` where they are written.
    pub(crate) fn new(held: Conditions, identify: Identify) -> Arc<Self> {
        Arc::new(Self { identify, held, moved: Mutex::default(), steps: AtomicUsize::new(0) })
    }

    pub(crate) fn moved(&self) -> Conditions {
        lock(&self.moved).clone()
    }

    /// Puts itself around the pushdown of filters among `rules`.
    pub(crate) fn watch(self: &Arc<Self>, rules: Vec<Rule>) -> Vec<Rule> {
        let mut watched = Vec::new();
        for rule in rules {
            if rule.name() != "push_down_filter" {
                watched.push(rule);
                continue;
            }

            let tracker = self.clone();
            watched.push(from_fn("reset_step_count", None, move |plan, _| {
                tracker.steps.store(0, Ordering::Relaxed);
                Ok(Transformed::no(plan))
            }));
            let tracker = self.clone();
            watched.push(wrap(rule, move |rule, plan, config| tracker.visit(rule, plan, config)));
        }

        watched
    }

    fn visit(&self, rule: &Rule, plan: LogicalPlan, config: &dyn OptimizerConfig) -> Rewritten {
        let follows_step = matches!(plan, LogicalPlan::Filter(_)) && is_step(below_filters(&plan));
        let done = if follows_step { self.push_down(rule, plan, config)? } else { rule.rewrite(plan, config)? };
        // The optimizer continues with the inputs of the result, so each step is a result once.
        if is_step(&done.data) {
            self.steps.fetch_add(1, Ordering::Relaxed);
        }
        Ok(done)
    }

    fn push_down(&self, rule: &Rule, plan: LogicalPlan, config: &dyn OptimizerConfig) -> Rewritten {
        let step = below_filters(&plan).clone();
        let is_held = |condition: &Expr| {
            !self.held.is_empty() && (is_pinned(condition) || self.held.contains(&self.identify(condition, &step)))
        };
        let (held, free): (Vec<Expr>, Vec<Expr>) = conditions(&plan).into_iter().cloned().partition(is_held);

        let offered = if held.is_empty() { plan } else { filtered(step.clone(), free.clone())? };
        let done = rule.rewrite(offered, config)?;
        let stayed = conditions(&done.data);
        let moved = free.iter().filter(|condition| !stayed.contains(condition));
        lock(&self.moved).extend(moved.map(|condition| self.identify(condition, &step)));

        if held.is_empty() { Ok(done) } else { with_pinned(&done.data, held).map(Transformed::yes) }
    }

    fn identify(&self, condition: &Expr, step: &LogicalPlan) -> String {
        (self.identify)(condition, step, self.steps.load(Ordering::Relaxed))
    }
}

/// Whether a node computes its results from all rows of a key.
fn is_step(plan: &LogicalPlan) -> bool {
    matches!(plan, LogicalPlan::Aggregate(_) | LogicalPlan::Distinct(_) | LogicalPlan::Window(_)) || as_session(plan).is_some()
}

fn is_pinned(condition: &Expr) -> bool {
    Mark::of(condition) == Some(Mark::Pinned)
}

fn below_filters(mut plan: &LogicalPlan) -> &LogicalPlan {
    while let LogicalPlan::Filter(filter) = plan {
        plan = &filter.input;
    }
    plan
}

/// The conditions of the filters at the top of `plan`, the lowest first.
fn conditions(plan: &LogicalPlan) -> Vec<&Expr> {
    let LogicalPlan::Filter(filter) = plan else { return Vec::new() };
    [conditions(&filter.input), split_conjunction(&filter.predicate)].concat()
}

/// Adds `held` to the filter at the top of `plan`.
fn with_pinned(plan: &LogicalPlan, held: Vec<Expr>) -> Result<LogicalPlan> {
    let mut all: Vec<Expr> = conditions(plan).into_iter().cloned().collect();
    for condition in held {
        let pinned = if is_pinned(&condition) { condition } else { Mark::Pinned.on(condition) };
        // A condition that follows from a join arrives again in each pass.
        if !all.contains(&pinned) {
            all.push(pinned);
        }
    }

    filtered(below_filters(plan).clone(), all)
}
