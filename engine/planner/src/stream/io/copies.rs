//! Plans a copy of a topic whose producer may repeat changes: a filter and a projection into a table with the same key.
//!
//! Other readers of such a topic keep the last row of each key. A copy keeps only recent rows, and takes each key's last change.

use std::sync::Arc;

use arrow::datatypes::Schema;
use datafusion::logical_expr::LogicalPlan;

use super::upserts;
use crate::bind::context::{Leaf, LeafKind};
use crate::bind::table::PlannedTable;
use crate::error::Result;
use crate::expr::plans::peel;
use crate::expr::unqualified;
use crate::operators::changelog::LastChangesPlan;
use crate::runtime::graph::Route;
use crate::settings::version::PlanRule;
use crate::stream::builder::Builder;
use crate::stream::op::StreamOp;
use crate::stream::plan::{Edge, NodeInfo};
use crate::stream::properties::Stream;
use crate::stream::row_identity::through_steps;

/// The table that a query reads through nothing but projections and filters.
pub(crate) fn table_of(query: &LogicalPlan) -> Option<&str> {
    let LogicalPlan::TableScan(scan) = peel(query, true).1 else { return None };
    scan.source.downcast_ref::<Leaf>().filter(|leaf| leaf.kind == LeafKind::Table).map(|leaf| leaf.name.as_str())
}

/// Whether the source of a table that isn't read as upserts must stamp its rows.
pub(super) fn needs_stamps(builder: &Builder<'_>, name: &str, table: &PlannedTable) -> bool {
    builder.changelogs.copied.contains(name)
        && table.changes_repeat.is_none()
        && upserts::may_repeat(table)
        && builder.uses(PlanRule::RepeatsInCopies)
}

/// The column of `stream`'s node that has the stamps for a copy.
pub(super) fn stamps_of(builder: &Builder<'_>, stream: &Stream) -> Option<usize> {
    builder.changelogs.copy_stamps.get(&stream.node).copied().filter(|_| stream.window.is_none())
}

/// Materializes `stream` and reduces it to the last change of each `key`.
pub(super) fn last_changes(builder: &mut Builder<'_>, stream: Stream, stamps: usize, key: &[usize]) -> Result<Stream> {
    let columns = stream.schema.clone();
    let (stamped, _) = through_steps(builder, stream, vec![stamps]).map_err(|e| builder.refuse(&e))?;
    let stamped = builder.materialize(stamped)?;

    let stream = last_changes_of_stamped(builder, &stamped, key)?;
    Ok(Stream { schema: columns.clone(), base: columns, ..stream })
}

/// The same for a materialized stream whose last column has the stamps.
pub(super) fn last_changes_of_stamped(builder: &mut Builder<'_>, stamped: &Stream, key: &[usize]) -> Result<Stream> {
    let width = stamped.roles.len() - 1;
    let shown = &stamped.shown[..width];
    let schema = Arc::new(Schema::new(&builder.plan[stamped.node].schema.fields()[..width]));
    let columns = unqualified(&schema).map_err(|e| builder.refuse(&e))?;

    let info = NodeInfo::default()
        .changes(stamped.kind)
        .keys(key.iter().map(|at| shown[*at].clone()).collect())
        .shown(shown)
        .detail("takes the last change of each key in a tick, as the producer may repeat changes");
    let edge = Edge { from: stamped.node, port: stamped.port, route: Route::Hash(key.to_vec()) };
    let plan = LastChangesPlan { key: key.to_vec(), consistency: builder.consistency };
    let node = builder.add(StreamOp::LastChanges(plan), vec![edge], schema, info);

    let stream = Stream::behind(node, columns, stamped.roles[..width].to_vec(), stamped.kind, stamped.has_watermark);
    Ok(Stream { unique_keys: vec![key.to_vec()], partitioned_at: Some((node, key.to_vec())), ..stream })
}
