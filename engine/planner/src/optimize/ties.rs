//! Finds queries that would break the same tie differently.
//!
//! Rows that tie in `ROW_NUMBER` or `LIMIT` are ordered by their other columns. Each reader of a view has its own copy of that
//! step, and pruning leaves each copy different columns.

use std::collections::{BTreeSet, HashMap};

use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::logical_expr::{Expr, LogicalPlan, SortExpr, WindowFrameUnits};

use crate::expr::plans::peel;
use crate::tree::Walk;

/// PARTITION BY and ORDER BY.
type Order<'p> = (&'p [Expr], &'p [SortExpr]);

/// The indexes of the plans that must keep all columns.
pub(crate) fn in_conflict<'p>(plans: impl Iterator<Item = &'p LogicalPlan>) -> BTreeSet<usize> {
    let mut readers: HashMap<Order<'p>, Vec<(usize, Vec<&'p String>)>> = HashMap::new();
    for (index, plan) in plans.enumerate() {
        let _nothing_fails = plan.apply(|node| {
            for (order, input) in tie_breakers(node) {
                readers
                    .entry(order)
                    .or_default()
                    .push((index, input.schema().fields().iter().map(|field| field.name()).collect()));
            }
            Ok(TreeNodeRecursion::Continue)
        });
    }

    let differing = readers.into_values().filter(|all| all.iter().any(|(_, columns)| *columns != all[0].1));
    differing.flatten().map(|(index, _)| index).collect()
}

/// The orders of a node whose ties affect its result, each with the input that it sorts.
fn tie_breakers(node: &LogicalPlan) -> Vec<(Order<'_>, &LogicalPlan)> {
    match node {
        LogicalPlan::Limit(limit) => match peel(&limit.input, false).1 {
            LogicalPlan::Sort(sort) => vec![((&[], &sort.expr), &sort.input)],
            _ => Vec::new(),
        },
        LogicalPlan::Window(window) => {
            window.window_expr.iter().filter_map(order_of).map(|by| (by, window.input.as_ref())).collect()
        }
        _ => Vec::new(),
    }
}

fn order_of(call: &Expr) -> Option<Order<'_>> {
    match call {
        Expr::Alias(alias) => order_of(&alias.expr),
        Expr::WindowFunction(call) if !call.params.order_by.is_empty() => {
            let names_a_row =
                ["row_number", "ntile", "lag", "lead", "first_value", "last_value", "nth_value"].contains(&call.fun.name());
            (names_a_row || call.params.window_frame.units == WindowFrameUnits::Rows)
                .then_some((&call.params.partition_by, &call.params.order_by))
        }
        _ => None,
    }
}
