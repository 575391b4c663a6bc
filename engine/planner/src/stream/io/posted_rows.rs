//! A row that a client has posted is acknowledged before the queries run, and is replayed after a failure. So if it could fail the
//! job, any client could keep the job down.

use crate::operators::RowPolicy;
use crate::stream::builder::Builder;
use crate::stream::op::StreamOp;
use crate::stream::plan::StreamNode;

/// Has the nodes that read such rows skip and count those that fail, unless their table has an `on_error`.
pub(crate) fn skip_failures(builder: &mut Builder<'_>) {
    let is_posted = |node: &StreamNode| {
        matches!(&node.op, StreamOp::Source(source) if source.connector == "webhook")
            && builder.tables.planned.get(&node.name).is_some_and(|table| table.on_error.is_none())
    };

    let mut reads_them: Vec<bool> = builder.plan.nodes.iter().map(is_posted).collect();
    for (at, node) in builder.plan.nodes.iter_mut().enumerate() {
        if node.inputs.iter().any(|input| reads_them[input.from.0 as usize]) {
            reads_them[at] = true;
            if node.policy == RowPolicy::Fail && !matches!(node.op, StreamOp::Sink(_)) {
                node.policy = RowPolicy::Skip;
            }
        }
    }
}
