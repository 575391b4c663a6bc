//! `ORDER BY` without `LIMIT`, and the order in which a bare query's final rows are shown.

use datafusion::logical_expr::{LogicalPlan, Sort};

use super::bound::BoundedRank;
use super::{Partitioned, input, narrowed, replay};
use crate::error::{Code, Result};
use crate::expr::plans::peel;
use crate::stream::builder::Builder;
use crate::stream::emission::Emission;
use crate::stream::op::StreamOp;
use crate::stream::plan::NodeInfo;
use crate::stream::plan::Retention;
use crate::stream::properties::Stream;

pub(crate) fn sort(builder: &mut Builder<'_>, sort: &Sort, emission: &Emission) -> Result<Stream> {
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
                "without LIMIT, unbounded input can only be sorted by ascending event time, and only if it is append-only",
                "add LIMIT, or start ORDER BY with the watermark column or window_end",
            ))
        }
    })
}

/// The rows of a materialized view. Like those of any table they have no order; ordering is up to the query that reads them.
pub(crate) fn view_rows(builder: &mut Builder<'_>, plan: &LogicalPlan, emission: &Emission) -> Result<Stream> {
    let (above, LogicalPlan::Sort(sort)) = peel(plan, false) else { return builder.build(plan, emission) };
    let stream = sorted(builder, sort, emission, |_, rows| {
        rows.stream.notes.push("not sorted: a view's rows have no order".into());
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
    pub(crate) fn is_bounded(&self, builder: &Builder<'_>) -> bool {
        let mut sources = builder.plan.upstream(self.stream.node, |_| true).filter_map(|node| node.op.source());
        sources.all(|spec| spec.source.capabilities().is_bounded)
    }

    /// Sorts a bounded stream. Downstream, rows arrive in sorted order.
    pub(crate) fn sort_in_the_end(&mut self, builder: &mut Builder<'_>) -> Result<()> {
        let bound = Retention::keys("every current row of its input".into());
        let info = NodeInfo::default().detail("emits when the input has ended").state("the rows in their order", bound);
        let by = self.by.clone();
        let consistency = builder.consistency;

        self.hold(None);
        self.stream = self.extend(builder, info, &self.by.input, None, StreamOp::FinalSort { by, consistency })?;
        self.by.order.clear();
        self.is_routed = true;
        Ok(())
    }
}
