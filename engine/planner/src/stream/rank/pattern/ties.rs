//! The order of rows that are equal for `ORDER BY`. It decides which matches exist, so it must not depend on the measures.

use std::collections::BTreeSet;

use arrow::compute::SortOptions;
use datafusion::logical_expr::Expr;

use super::add_columns;
use crate::bind::pattern::PatternMatch;
use crate::error::Result;
use crate::expr::plain_column;
use crate::operators::rank::TimeSort;
use crate::runtime::graph::Route;
use crate::settings::version::PlanRule;
use crate::stream::aggregate::row_order::by_arrival;
use crate::stream::builder::Builder;
use crate::stream::io::positions;
use crate::stream::plan::StreamNode;
use crate::stream::properties::{ChangeKind, Stream, TimeRole};
use crate::stream::rank::Partitioned;

#[derive(Default)]
pub(super) struct Ties {
    /// The columns that decide first.
    columns: Vec<usize>,
    /// Whether arrival decides the rest. Otherwise the other columns do.
    is_by_arrival: bool,
}

impl Ties {
    /// Chooses the order for the input of `pattern`, and adds the columns that it needs.
    pub(super) fn choose(builder: &Builder<'_>, pattern: &PatternMatch, input: Stream) -> Result<(Stream, Self)> {
        let first = pattern.order.first().and_then(|sort| input.schema.maybe_index_of_column(plain_column(&sort.expr)?));
        let is_by_processing_time = first.is_some_and(|at| input.roles[at] == TimeRole::Processing);
        if is_by_processing_time || !builder.uses(PlanRule::TiesByPosition) {
            return Ok((input, Self::default()));
        }

        if has_order_of_source(builder, &input) {
            let (input, columns) = positions::carry(builder, pattern, input)?;
            return Ok((input, Self { columns, is_by_arrival: true }));
        }

        // Rows that are equal in all that the conditions read can change places without changing a match.
        let read = pattern.conditions.iter().flat_map(Expr::column_refs);
        let columns: BTreeSet<usize> = read.filter_map(|column| input.schema.maybe_index_of_column(column)).collect();
        Ok((input, Self { columns: columns.into_iter().collect(), is_by_arrival: false }))
    }

    /// The columns for a sort by time, which breaks the remaining ties by arrival.
    pub(super) fn for_time_sort(&self, rows: &Partitioned) -> Vec<usize> {
        let mut columns = self.columns.clone();
        if !self.is_by_arrival {
            columns.extend((0..rows.by.input.fields().len()).filter(|at| !self.columns.contains(at)));
        }
        columns.retain(|at| can_break_ties(rows, *at));
        columns
    }

    /// Extends the order of `rows` for a final sort, which breaks the remaining ties by the other columns.
    pub(super) fn extend_order(&self, builder: &mut Builder<'_>, rows: &mut Partitioned) -> Result<()> {
        let mut columns = self.columns.clone();
        columns.retain(|at| can_break_ties(rows, *at));
        if self.is_by_arrival {
            let arrival = by_arrival(None).map_err(|e| builder.refuse(&e))?;
            columns.extend(add_columns(builder, rows, &[arrival])?);
        }
        rows.by.order.extend(columns.into_iter().map(|at| (at, SortOptions::default())));
        Ok(())
    }
}

/// Whether rows arrive as one source has read them. An exchange or a union interleaves them differently on each run.
fn has_order_of_source(builder: &Builder<'_>, stream: &Stream) -> bool {
    let keeps_order = |node: &StreamNode| node.inputs.len() <= 1 && node.inputs.iter().all(|edge| edge.route == Route::Local);
    stream.kind == ChangeKind::Append && builder.plan.upstream(stream.node, |_| true).all(keeps_order)
}

fn can_break_ties(rows: &Partitioned, column: usize) -> bool {
    let is_known = rows.by.keys.contains(&column) || rows.by.order.iter().any(|(at, _)| *at == column);
    !is_known && rows.stream.roles[column] != TimeRole::Processing && TimeSort::can_order(rows.by.input.field(column).data_type())
}
