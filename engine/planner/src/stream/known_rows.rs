//! `consistency = lenient` for operators that don't keep their input's rows.

use std::sync::Arc;

use arrow::datatypes::SchemaRef;

use super::builder::Builder;
use super::properties::{ChangeKind, Stream};
use crate::error::Result;
use crate::ids::NodeId;
use crate::operators::PORT_MAIN;
use crate::runtime::graph::Route;
use crate::state::Consistency;
use crate::stream::op::KnownRowsInput;
use crate::stream::op::OnRetraction;
use crate::stream::op::RowIdentity;
use crate::stream::op::StreamOp;
use crate::stream::phrase::reworded;
use crate::stream::plan::Edge;
use crate::stream::plan::NodeInfo;
use crate::stream::plan::Retention;
use crate::stream::plan::StreamNode;

/// In a lenient job, drops deletes of rows that were never inserted. `placed` must be materialized.
pub(crate) fn checked(builder: &mut Builder<'_>, placed: Stream) -> Result<Stream> {
    if builder.consistency == Consistency::Strict || !has_foreign_deletes(builder, placed.node) {
        return Ok(placed);
    }
    let schema: SchemaRef = Arc::new(placed.base.as_arrow().clone());

    let columns: Vec<usize> = (0..schema.fields().len()).collect();
    let route = if columns.is_empty() { Route::Single } else { Route::Hash(columns.clone()) };
    let rows = RowIdentity { route: columns.clone(), columns };
    let op = StreamOp::KnownRows { rows, consistency: Consistency::Lenient, horizon: None, input: KnownRowsInput::Changes };
    let info = NodeInfo::default()
        .changes(placed.kind)
        .detail(reworded(
            "counts and drops deletes of unknown rows (consistency = lenient)",
            "counts and drops deletes of rows that never came (consistency = lenient)",
        ))
        .shown(&placed.shown)
        .state("the columns that its reader needs", Retention::keys("every distinct row".into()).formerly("every different row"));
    let edge = Edge { from: placed.node, port: placed.port, route };
    Ok(Stream { node: builder.add(op, vec![edge], schema, info), port: PORT_MAIN, ..placed })
}

/// Whether deletes come from a source to `node` without passing an operator that retracts only rows that it has emitted.
fn has_foreign_deletes(builder: &Builder<'_>, node: NodeId) -> bool {
    let passes_deletes = |node: &StreamNode| match node.op.on_retraction() {
        OnRetraction::Forwards | OnRetraction::ForwardsUnchecked => node.changes == ChangeKind::Retract,
        OnRetraction::Forgets | OnRetraction::Keeps => false,
    };
    let is_complete = |source: &StreamNode| builder.tables.planned.get(&source.name).is_some_and(|table| table.is_complete);
    builder.plan.upstream(node, passes_deletes).any(|node| node.inputs.is_empty() && !is_complete(node))
}
