//! The typed properties of a stream plan, one node per line, for `explain --trace`.

use std::fmt::Write;

use crate::stream::plan::StreamPlan;

pub(crate) fn render(plan: &StreamPlan) -> String {
    let mut out = String::new();
    for (id, node) in plan.iter() {
        let (key, time) = node.op.key_and_time(node.schema.fields().len());
        let inputs: Vec<u32> = node.inputs.iter().map(|input| input.from.0).collect();
        let time = time.map_or("none".to_owned(), |column| column.to_string());
        let kind = node.op.kind();
        let changes = node.changes;
        let bound = node.bound;
        let _ = writeln!(out, "{id}: {kind} inputs={inputs:?} changes={changes:?} key={key:?} time={time} state={bound:?}");
    }

    out
}
