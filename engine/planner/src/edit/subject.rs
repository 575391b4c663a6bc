//! Names a node as its user would: by what it does, and for which view or table.

use super::descriptor::Class;
use super::outline::{Entry, Outline};
use crate::stream::op::StreamOp;

impl Outline<'_> {
    /// Such as "the aggregation by shop in `totals`".
    pub(super) fn subject(&self, entry: &Entry) -> String {
        let node = self.node(entry.node);
        let table = entry.descriptor.table.as_deref().unwrap_or_default();
        let (what, before_keys) = match &node.op {
            StreamOp::Source(_) => return format!("table `{table}`"),
            StreamOp::Sink(_) => return format!("sink `{table}`"),
            StreamOp::Materialize(view) => return format!("view `{}`", view.name()),
            op => words(op),
        };

        let keys =
            if node.text.keys.is_empty() { String::new() } else { format!(" {before_keys} {}", node.text.keys.join(", ")) };
        let is_result = |other: &&Entry| {
            let is_end = other.descriptor.class == Class::Sink || matches!(self.node(other.node).op, StreamOp::Materialize(_));
            is_end && self.node(other.node).text.statement == node.text.statement
        };
        let own = self.entries().find(is_result).and_then(|result| result.descriptor.table.as_ref());
        match own.or(entry.outputs.first()) {
            Some(result) => format!("the {what}{keys} in `{result}`"),
            None => format!("the {what}{keys}"),
        }
    }
}

/// What an operator is called, and the word before its keys.
fn words(op: &StreamOp) -> (&'static str, &'static str) {
    use StreamOp as Op;

    match op {
        Op::Values(_) => ("VALUES", "by"),
        Op::GroupAggregate(_) => ("aggregation", "by"),
        Op::Distinct(_) => ("DISTINCT", "of"),
        Op::WindowAggregate { .. } => ("window aggregation", "by"),
        Op::SessionAssign(_) | Op::SessionAggregate { .. } => ("session window", "by"),
        Op::Join(_) | Op::CrossJoin(_) | Op::DeltaJoin(_) => ("join", "on"),
        Op::Index { .. } => ("join's input", "by"),
        Op::WindowJoin(_) => ("window join", "on"),
        Op::IntervalJoin(_) => ("interval join", "on"),
        Op::AsOfJoin(_) | Op::TemporalProbe(_) | Op::TemporalJoin(_) => ("temporal join", "on"),
        Op::LookupJoin(_) | Op::BroadcastJoin(_) => ("lookup join", "on"),
        Op::Intersect(_) => ("INTERSECT", "of"),
        Op::Except(_) => ("EXCEPT", "of"),
        Op::TopN(_) | Op::WindowTopN(_) | Op::FirstRows { .. } => ("Top-N", "by"),
        Op::Deduplicate(_) => ("deduplication", "by"),
        Op::TimeSort { .. } | Op::FinalSort { .. } => ("ORDER BY", "for each"),
        Op::RunningOver { .. } | Op::ChangingOver { .. } => ("OVER window", "by"),
        Op::MatchRecognize(_) => ("MATCH_RECOGNIZE", "by"),
        Op::TemporalFilter(_) => ("condition on the current time", "for"),
        Op::EmitEvery { .. } | Op::EmitAfterWatermark { .. } => ("EMIT clause", "for"),
        Op::UpsertMaterialize { .. } => ("choice of the last row", "by"),
        _ => ("copy of a changelog's rows", "by"),
    }
}
