//! `consistency = lenient` for operators that don't keep their input's rows.

use std::collections::HashSet;
use std::sync::Arc;

use arrow::datatypes::SchemaRef;

use super::builder::Builder;
use super::properties::{ChangeKind, StateBound, Stream};
use crate::error::Result;
use crate::explain::NodeInfo;
use crate::ids::NodeId;
use crate::operators::known_rows::KnownRows;
use crate::operators::{Operator, PORT_MAIN};
use crate::runtime::graph::{Input, OperatorFactory, Route};
use crate::state::Consistency;

/// Stateful nodes that may forward a delete without having seen its row.
const PASS_DELETES: &[&str] = &["EmitEvery", "EmitAfterWatermark", "BroadcastJoin"];

/// In a lenient job, drops deletes of rows that were never inserted. `placed` must be materialized.
pub(crate) fn checked(builder: &mut Builder<'_>, placed: Stream) -> Result<Stream> {
    if builder.consistency == Consistency::Strict || !has_foreign_deletes(builder, placed.node) {
        return Ok(placed);
    }
    let schema: SchemaRef = Arc::new(placed.base.as_arrow().clone());
    let (node, columns) = (NodeId(builder.graph.nodes.len() as u32), schema.clone());
    KnownRows::new(&schema, node).map_err(|e| e.at(builder.statement))?;
    let factory: OperatorFactory = Arc::new(move |_| Ok(Box::new(KnownRows::new(&columns, node)?) as Box<dyn Operator>));
    let route = if schema.fields().is_empty() { Route::Single } else { Route::Hash((0..schema.fields().len()).collect()) };
    let info = NodeInfo::new("KnownRows")
        .kind(placed.kind)
        .detail("counts and drops deletes of rows that never came (consistency = lenient)")
        .shown(&placed.shown)
        .state("the columns that its reader needs", StateBound::Keys("every different row".into()));
    let edge = Input { from: placed.node, port: placed.port, route };
    Ok(Stream { node: builder.operator("KnownRows", factory, vec![edge], schema, info), port: PORT_MAIN, ..placed })
}

/// Whether deletes come from a source to `node` without passing an operator that retracts only rows that it has emitted.
fn has_foreign_deletes(builder: &Builder<'_>, node: NodeId) -> bool {
    let (mut open, mut seen) = (vec![node], HashSet::new());
    while let Some(node) = open.pop() {
        let (info, inputs) = (&builder.infos[node.0 as usize], &builder.graph.nodes[node.0 as usize].inputs);
        let passes_deletes = info.state.is_none() || PASS_DELETES.contains(&info.kind);
        if info.changes == ChangeKind::Retract && passes_deletes && seen.insert(node) {
            if inputs.is_empty() {
                return true;
            }
            open.extend(inputs.iter().map(|input| input.from));
        }
    }
    false
}
