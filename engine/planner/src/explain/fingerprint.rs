//! The text that plan hashes cover: the JSON that EXPLAIN printed in version 0.1.0.
//!
//! A StreamingJob's status stores the hash, and the workers of a job compare it, so this form is frozen. It deliberately shares no
//! wording with EXPLAIN. `engine/tests/it/planning/fingerprints.rs` has the released digests.

use serde_json::{Value, json};

use super::column_name;
use crate::operators::chain::PLACE_COLUMNS;
use crate::parse::types::sql_name;
use crate::runtime::graph::Route;
use crate::stream::phrase::Phrase;
use crate::stream::plan::{Edge, StateBound, StreamNode, StreamPlan};
use crate::stream::properties::ChangeKind;

pub(crate) fn render(plan: &StreamPlan) -> String {
    let nodes: Vec<Value> = plan.iter().map(|(id, own)| node(plan, id.0, own)).collect();
    format!("{:#}", json!({ "nodes": nodes }))
}

fn node(plan: &StreamPlan, id: u32, node: &StreamNode) -> Value {
    let inputs: Vec<Value> = node.inputs.iter().map(|edge| input(plan, edge)).collect();
    let changelog = match node.changes {
        ChangeKind::Append => "append-only",
        ChangeKind::Retract => "retract",
    };

    let bound = match node.bound {
        StateBound::None => "none".to_owned(),
        StateBound::Watermark | StateBound::Fixed => format!("bounded: {}", node.text.retention.released()),
        StateBound::Keys => format!("unbounded: {}", node.text.retention.released()),
    };

    let details: Vec<&str> = node.text.details.iter().map(Phrase::released).collect();
    let fields = node.schema.fields().iter().enumerate().filter(|(_, field)| !PLACE_COLUMNS.contains(&field.name().as_str()));
    let columns: Vec<Value> = fields
        .map(|(at, field)| json!({ "name": column_name(node, at), "type": sql_name(field), "nullable": field.is_nullable() }))
        .collect();

    json!({
        "id": id,
        "name": node.name,
        "kind": node.op.kind(),
        "inputs": inputs,
        "changelog": changelog,
        "keys": node.text.keys,
        "time": node.text.time,
        "state": node.text.state.as_ref().map(Phrase::released),
        "bounded": node.is_stateful().then_some(node.bound != StateBound::Keys),
        "bound": bound,
        "details": details,
        "columns": columns,
    })
}

fn input(plan: &StreamPlan, edge: &Edge) -> Value {
    let exchange = match &edge.route {
        Route::Local => "local".to_owned(),
        Route::Single => "single core".to_owned(),
        Route::Hash(columns) => {
            let names: Vec<String> = columns.iter().map(|column| column_name(&plan[edge.from], *column)).collect();
            format!("hash({})", names.join(", "))
        }
    };
    json!({ "from": edge.from.0, "port": edge.port, "exchange": exchange })
}
