//! Follows a column of a plan down to where its values come from.

use std::sync::Arc;

use datafusion::logical_expr::{Expr, LogicalPlan};

use crate::query::table::{PlannedScan, ViewTable};

pub(super) struct Origin<'a> {
    /// The nodes that pass the values on unchanged, from the top, each with the input that has them.
    pub steps: Vec<(&'a LogicalPlan, usize)>,
    pub node: &'a LogicalPlan,
    pub column: usize,
}

impl<'a> Origin<'a> {
    /// `None` unless `expr` is a column of `node`.
    pub fn of(expr: &Expr, mut node: &'a LogicalPlan) -> Option<Self> {
        let mut column = column_of(expr, node)?;
        let mut steps = Vec::new();
        while let Some((input, below)) = in_input(node, column) {
            steps.push((node, input));
            node = node.inputs()[input];
            column = below;
        }
        Some(Self { steps, node, column })
    }

    /// The scan, and the column of its view.
    pub fn scan(&self) -> Option<(Arc<PlannedScan>, usize)> {
        let LogicalPlan::TableScan(scan) = self.node else { return None };
        Some((ViewTable::of(scan)?.planned?, scan.projection.as_ref().map_or(self.column, |columns| columns[self.column])))
    }
}

fn column_of(expr: &Expr, node: &LogicalPlan) -> Option<usize> {
    match expr {
        Expr::Alias(alias) => column_of(&alias.expr, node),
        Expr::Column(column) => node.schema().maybe_index_of_column(column),
        _ => None,
    }
}

fn in_input(node: &LogicalPlan, column: usize) -> Option<(usize, usize)> {
    use datafusion::logical_expr::JoinType::{RightAnti, RightMark, RightSemi};

    match node {
        LogicalPlan::Filter(_) | LogicalPlan::SubqueryAlias(_) | LogicalPlan::Sort(_) | LogicalPlan::Limit(_) => {
            Some((0, column))
        }
        LogicalPlan::Projection(projection) => Some((0, column_of(projection.expr.get(column)?, &projection.input)?)),
        LogicalPlan::Aggregate(aggregate) => Some((0, column_of(aggregate.group_expr.get(column)?, &aggregate.input)?)),
        LogicalPlan::Join(join) => {
            let left =
                if matches!(join.join_type, RightSemi | RightAnti | RightMark) { 0 } else { join.left.schema().fields().len() };
            let (input, below) = column.checked_sub(left).map_or((0, column), |below| (1, below));
            // The last column of a mark join is its own.
            let name = |plan: &LogicalPlan, at| plan.schema().iter().nth(at).map(datafusion::common::Column::from);
            (name(node.inputs()[input], below) == name(node, column)).then_some((input, below))
        }
        _ => None,
    }
}
