//! `x / (SELECT count(*) FROM b WHERE b.k = a.k)`: the count is 0 until `b` has a row for the key, but a job must not fail because
//! one source is ahead of the other. A row that fails for want of a partner waits until it has one, or until the input ends.

use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::common::{DFSchemaRef, ScalarValue};
use datafusion::logical_expr::utils::disjunction;
use datafusion::logical_expr::{Expr, lit, when};

use super::known_values::through_chain;
use crate::compile::{LogicalStep, compile, logical_output};
use crate::error::Result;
use crate::expr::marks::Mark;
use crate::expr::{column_at, columns};
use crate::operators::join::Alone;
use crate::optimize::subquery::decorrelate::replaced;
use crate::settings::version::PlanRule;
use crate::stream::builder::Builder;
use crate::stream::join::partial_functions::may_fail;
use crate::stream::plan::StreamNode;
use crate::stream::properties::{ChangeKind, Stream, TimeRole};
use crate::stream::rank::Partitioned;
use crate::tree::Walk;

/// The maximum node count of the condition that finds the failing rows. With each step it can double.
const PARTS_MAX: usize = 1000;

/// The same stream, whose steps get the rows that fail because an outer join has padded them only when the input has ended.
pub(crate) fn withhold(builder: &mut Builder<'_>, stream: Stream) -> Result<Stream> {
    if !may_fail_behind_outer_join(builder, &stream) {
        return Ok(stream);
    }

    let condition = waiting_rows(&stream).map_err(|e| builder.refuse(&e))?;
    let Some(waits) = condition.filter(|_| builder.uses(PlanRule::TotalsAwaitInput)) else { return Ok(stream) };

    let roles = vec![TimeRole::None; stream.base.fields().len()];
    let input = Stream {
        port: stream.port,
        ..Stream::behind(stream.node, stream.base.clone(), roles, stream.kind, stream.has_watermark)
    };
    let part = |condition: Expr, note: &str| Stream { notes: vec![note.into()], ..input.clone().filter(&condition) };
    let mut held = Partitioned::new(builder, part(waits.clone(), "rows that fail without a join partner"), &[], &[], &[])?;
    held.sort_in_the_end(builder)?;

    let others = part(!waits, "rows that need not wait for a join partner");
    let all = builder.union(vec![others, held.stream], &stream.base)?;
    Ok(Stream { node: all.node, port: all.port, base: all.base, partitioned_at: None, ..stream })
}

fn may_fail_behind_outer_join(builder: &Builder<'_>, stream: &Stream) -> bool {
    let is_partial = |step: &LogicalStep| match step {
        LogicalStep::Filter(condition) => may_fail(condition),
        LogicalStep::Project(exprs, _) => exprs.iter().any(may_fail),
        LogicalStep::Rename(_) => false,
    };

    let pads =
        |node: &StreamNode| node.op.as_join().is_some_and(|join| join.sides.iter().any(|side| side.alone == Alone::Unmatched));

    stream.kind == ChangeKind::Retract
        && stream.steps.iter().any(is_partial)
        && builder.plan.upstream(stream.node, |node| node.changes == ChangeKind::Retract).any(pads)
}

/// A condition over the stream's input, never NULL, for the rows that fail and have a NULL that makes a step fail.
fn waiting_rows(stream: &Stream) -> datafusion::common::Result<Option<Expr>> {
    let chain = compile(&stream.base, &stream.steps)?;
    let input = stream.base.as_arrow();
    let is_fatal = |at: &usize| {
        let row = [vec![None; *at], vec![ScalarValue::try_from(input.field(*at).data_type()).ok()]].concat();
        input.field(*at).is_nullable() && through_chain(&chain, input, row).is_err()
    };
    let nulls = (0..input.fields().len()).filter(is_fatal).map(|at| column_at(&stream.base, at).is_null());
    let Some(is_padded) = disjunction(nulls) else { return Ok(None) };

    let probe = probe(&stream.base, &stream.steps)?;
    probe.map(|probe| when(is_padded, Mark::TrueIfError.on(probe)).otherwise(lit(false))).transpose()
}

/// A condition over `input` that computes what can fail in `steps`, and is then false.
fn probe(input: &DFSchemaRef, steps: &[LogicalStep]) -> datafusion::common::Result<Option<Expr>> {
    let mut rest = lit(false);
    for (at, step) in steps.iter().enumerate().rev() {
        rest = match step {
            LogicalStep::Filter(condition) => when(condition.clone(), rest).otherwise(lit(false))?,
            LogicalStep::Rename(names) => {
                replaced(vec![rest], &columns(names), &columns(&logical_output(input, &steps[..at])))?.remove(0)
            }
            LogicalStep::Project(exprs, names) => {
                let exprs: Vec<Expr> = exprs.iter().map(|expr| expr.clone().unalias_nested().data).collect();
                let later = replaced(vec![rest], &columns(names), &exprs)?.remove(0);
                exprs.into_iter().filter(may_fail).fold(later, |later, expr| expr.is_null().and(lit(false)).or(later))
            }
        };

        let mut parts = 0;
        rest.apply(|_| {
            parts += 1;
            Ok(TreeNodeRecursion::Continue)
        })?;
        if parts > PARTS_MAX {
            return Ok(None);
        }
    }

    Ok(Some(rest))
}
