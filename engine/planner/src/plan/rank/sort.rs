//! `ORDER BY` without `LIMIT`, and the order in which a bare query's final rows are shown.

use arrow::compute::{SortColumn, SortOptions, concat_batches, lexsort_to_indices, take_record_batch};
use datafusion::logical_expr::{LogicalPlan, Sort};

use super::bound::BoundedRank;
use super::{Partitioned, follow, input, narrowed, peel, replay};
use crate::batch::DeltaBatch;
use crate::error::{Code, Diagnostic, Result};
use crate::operators::rank::FinalSort;
use crate::plan::QueryResult;
use crate::plan::build::Builder;
use crate::plan::emission::Emission;
use crate::plan::explain::NodeInfo;
use crate::plan::stream::{ChangeKind, StateBound, Stream, plain_column};
use crate::runtime::graph::Role;

pub(in crate::plan) fn sort(builder: &mut Builder<'_>, sort: &Sort, emission: &Emission) -> Result<Stream> {
    // `FETCH … WITH TIES`: as with LIMIT, the order selects the rows.
    let is_top_n = BoundedRank::of(peel(&sort.input, false).1).is_some_and(|rank| rank.call.params.partition_by.is_empty());
    sorted(builder, sort, emission, |builder, rows| {
        if rows.is_bounded(builder) {
            rows.sort_in_the_end(builder)
        } else if is_top_n {
            Ok(())
        } else {
            Err(builder.unsupported(
                Code::UnsupportedOrder,
                "without LIMIT, input that never ends can only be sorted by ascending event time, and only if its rows never change",
                "add LIMIT, or begin ORDER BY with the column of WATERMARK FOR or with window_end",
            ))
        }
    })
}

/// The rows of a materialized view. Like those of any table they have no order; ordering is up to the query that reads them.
pub(in crate::plan) fn view_rows(builder: &mut Builder<'_>, plan: &LogicalPlan, emission: &Emission) -> Result<Stream> {
    let (above, LogicalPlan::Sort(sort)) = peel(plan, false) else { return builder.build(plan, emission) };
    let stream = sorted(builder, sort, emission, |_, rows| {
        rows.stream.notes.push("not sorted: a view's rows have no order".to_owned());
        Ok(())
    })?;
    replay(builder, stream, &above)
}

/// Sorts by time, or leaves any other order to `otherwise`.
fn sorted(
    builder: &mut Builder<'_>,
    sort: &Sort,
    emission: &Emission,
    otherwise: impl FnOnce(&mut Builder<'_>, &mut Partitioned) -> Result<()>,
) -> Result<Stream> {
    let (stream, wants_late) = input(builder, &sort.input, emission)?;
    let mut rows = Partitioned { wants_late, ..Partitioned::new(builder, stream, &[], &sort.expr, &[])? };
    if let Some(clock) = rows.time_order() {
        rows.sort_by_time(builder, clock)?;
    } else if !rows.is_by_arrival() {
        otherwise(builder, &mut rows)?;
    }
    narrowed(builder, rows.stream, Vec::new(), sort.input.schema())
}

impl Partitioned {
    /// Whether all sources of the stream are bounded.
    pub(super) fn is_bounded(&self, builder: &Builder<'_>) -> bool {
        let goes_on = |at: usize| matches!(&builder.graph.nodes[at].role, Role::Source(spec) if !spec.source.is_bounded());
        !builder.upstream(self.stream.node, |_| true).into_iter().any(goes_on)
    }

    /// Sorts a bounded stream. Downstream, rows arrive in sorted order.
    pub(super) fn sort_in_the_end(&mut self, builder: &mut Builder<'_>) -> Result<()> {
        let bound = StateBound::Keys("every current row of its input".into());
        let info = NodeInfo::new("FinalSort").detail("emits when the input has ended").state("the rows in their order", bound);
        let (by, consistency) = (self.by.clone(), builder.consistency);
        self.hold(None);
        self.stream = self.extend(builder, info, &self.by.input, None, move |node, _| FinalSort::new(&by, consistency, node))?;
        self.by.order.clear();
        self.is_routed = true;
        Ok(())
    }
}

/// How a bare query's final rows are put in the requested order.
#[derive(Clone, Debug)]
pub(in crate::plan) enum ResultOrder {
    AsEmitted,
    /// For a Top-N: the leading sort keys that are in the select list.
    By(Vec<(usize, SortOptions)>),
}

impl ResultOrder {
    pub(in crate::plan) fn of(plan: &LogicalPlan, kind: ChangeKind) -> Option<Self> {
        let (above, top) = peel(plan, false);
        let (below, top) = if let LogicalPlan::Limit(limit) = top { peel(&limit.input, false) } else { (Vec::new(), top) };
        let LogicalPlan::Sort(sort) = top else { return None };
        if kind == ChangeKind::Append {
            return Some(Self::AsEmitted);
        }
        let steps = [below, above].concat();
        let keys = sort.expr.iter().map_while(|by| {
            let at = sort.input.schema().maybe_index_of_column(plain_column(&by.expr)?)?;
            Some((*follow(at, &steps).0.first()?, SortOptions { descending: !by.asc, nulls_first: by.nulls_first }))
        });
        Some(keys.collect::<Vec<_>>()).filter(|keys| !keys.is_empty()).map(Self::By)
    }
}

impl QueryResult {
    /// The final rows in the order of the query's `ORDER BY`. `None` without one, and for a Top-N that doesn't select its first key.
    pub fn ordered_rows(&self) -> Result<Option<DeltaBatch>> {
        let internal = |error: arrow::error::ArrowError| Diagnostic::new(Code::Internal, error.to_string());
        match &self.order {
            None => Ok(None),
            Some(ResultOrder::AsEmitted) => {
                let parts = self.output.changes();
                let schema = parts.first().map_or(&self.schema, |part| part.changes.rows.schema_ref());
                let rows = concat_batches(schema, parts.iter().map(|part| &part.changes.rows)).map_err(internal)?;
                Ok(Some(DeltaBatch::append(rows)))
            }
            Some(ResultOrder::By(keys)) => {
                let net = self.rows()?;
                let keys =
                    keys.iter().map(|(at, options)| SortColumn { values: net.rows.column(*at).clone(), options: Some(*options) });
                let order = lexsort_to_indices(&keys.collect::<Vec<_>>(), None).map_err(internal)?;
                Ok(Some(DeltaBatch::new(
                    take_record_batch(&net.rows, &order).map_err(internal)?,
                    net.weights.take(order.values()),
                )))
            }
        }
    }
}
