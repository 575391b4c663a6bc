//! Chooses the path of each scan in an optimized plan: by its filters, then for the sorts and joins above it.

mod joins;
mod origin;
mod sorts;

use std::sync::{Arc, Mutex};

use datafusion::common::Result;
use datafusion::common::tree_node::Transformed;
use datafusion::datasource::provider_as_source;
use datafusion::logical_expr::LogicalPlan;
use tiderace_planner::plan::served::Budget;

use super::path::Path;
use super::table::{PlannedScan, ViewTable, external};
use crate::store::Snapshot;

pub(super) fn paths(plan: LogicalPlan, snapshot: &Snapshot, budget: &Budget) -> Result<LogicalPlan> {
    let plan = by_filters_and_sorts(plan, snapshot, budget)?;
    joins::narrow(&plan, budget)?;
    Ok(plan)
}

fn by_filters_and_sorts(plan: LogicalPlan, snapshot: &Snapshot, budget: &Budget) -> Result<LogicalPlan> {
    let done = plan.transform_up_with_subqueries(|mut node| {
        budget.check()?;
        match &mut node {
            LogicalPlan::TableScan(scan) => {
                if let Some(table) = ViewTable::of(scan) {
                    let path = Path::new(&table.store, snapshot, table.view, &scan.filters, scan.fetch).map_err(external)?;
                    let planned = Some(Arc::new(PlannedScan { path: Mutex::new(path), rows_read: Arc::default() }));
                    scan.source = provider_as_source(Arc::new(ViewTable { planned, ..table }));
                }
            }
            LogicalPlan::Sort(sort) => {
                if let Some(first) = sort.fetch.map_or(Ok(None), |rows| sorts::first_rows(&sort.input, &sort.expr, rows))? {
                    node = first;
                }
            }
            LogicalPlan::Aggregate(aggregate) => {
                let copy = || by_filters_and_sorts(LogicalPlan::clone(&aggregate.input), snapshot, budget);
                if let Some(extremes) = sorts::extremes(aggregate, &copy)? {
                    aggregate.input = extremes;
                }
            }
            _ => {}
        }

        Ok(Transformed::yes(node))
    });
    Ok(done?.data)
}
