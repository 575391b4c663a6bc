//! The right side of a temporal join: a versioned table, read through views, streams and filters.

use std::collections::HashMap;
use std::sync::Arc;

use arrow::datatypes::{DataType, Field};
use datafusion::common::{DFSchema, DFSchemaRef, Result as PlanResult};
use datafusion::logical_expr::utils::split_conjunction;
use datafusion::logical_expr::{Expr, LogicalPlan, Projection, ident, when};

use super::sides::Sides;
use crate::bind::context::{Leaf, LeafKind};
use crate::compile::LogicalStep;
use crate::error::Result;
use crate::expr::clock::is_proctime;
use crate::expr::{column_at, plain_column};
use crate::operators::time_join::JoinInput;
use crate::stream::builder::Builder;
use crate::stream::plan::Edge;
use crate::stream::properties::{ChangeKind, Stream, TimeRole};
use crate::tree::Walk;

/// The column that is true for a version that passes all filters.
const PASSES: &str = "__passes";

/// Replaces the stream or materialized view at the bottom of `plan` with its query, as its output lacks the versions that were
/// filtered out or superseded within an epoch. `None` if there is nothing to replace.
pub(crate) fn inline_streams(builder: &Builder<'_>, plan: &LogicalPlan) -> PlanResult<Option<LogicalPlan>> {
    let scan = match plan {
        LogicalPlan::TableScan(scan) => scan,
        LogicalPlan::Projection(_) | LogicalPlan::Filter(_) | LogicalPlan::SubqueryAlias(_) => {
            let input = inline_streams(builder, plan.inputs()[0])?;
            return input.map(|input| plan.with_new_exprs(plan.expressions(), vec![input])).transpose();
        }
        _ => return Ok(None),
    };

    let leaf = scan.source.downcast_ref::<Leaf>().filter(|leaf| leaf.kind == LeafKind::Shared);
    let shared = leaf.and_then(|leaf| builder.shared.get(&leaf.name).zip(builder.shared_plans.get(&leaf.name)));
    let Some((stream, query)) = shared else { return Ok(None) };
    let has_one_version = stream.kind == ChangeKind::Append && !stream.unique_keys.is_empty();

    // A second evaluation would give other values than the stream has.
    let is_volatile = query.exists(|node| Ok(node.expressions().iter().any(|expr| expr.is_volatile() && !is_proctime(expr))))?;
    if has_one_version || is_volatile {
        return Ok(None);
    }

    let query = inline_streams(builder, query)?.unwrap_or_else(|| query.clone());
    let mut columns = Vec::new();
    for (table, field) in scan.projected_schema.iter() {
        let at = stream.schema.as_arrow().index_of(field.name())?;
        columns.push(column_at(query.schema(), at).alias_qualified(table.cloned(), field.name()));
    }

    Ok(Some(LogicalPlan::Projection(Projection::try_new(columns, Arc::new(query))?)))
}

/// Like [`Sides::place`] for the right side, but the filters from step `first_filter` on drop no rows: a version that fails them
/// must still end the previous one. Their result is the column after the side's own.
pub(crate) fn place_filtered(
    builder: &mut Builder<'_>,
    sides: &Sides,
    first_filter: usize,
    time: Option<usize>,
) -> Result<(JoinInput, Edge)> {
    let mut marked = sides.clone();
    filters_to_column(&mut marked.streams[1], first_filter).map_err(|e| builder.refuse(&e))?;
    let (input, edge) = marked.place(builder, 1, time)?;
    Ok((JoinInput { width: sides.width(1), ..input }, edge))
}

fn filters_to_column(stream: &mut Stream, first_filter: usize) -> PlanResult<()> {
    let passes = DFSchema::from_unqualified_fields(vec![Field::new(PASSES, DataType::Boolean, true)].into(), HashMap::new())?;
    let extended = |schema: &DFSchemaRef| schema.join(&passes).map(Arc::new);
    // An expression may rely on the filters before it, as `10 / v` does on `v <> 0`.
    let guarded = |expr: &Expr| when(ident(PASSES), expr.clone().unalias_nested().data).end();

    let mut schema = stream.window.as_ref().map_or(&stream.base, |window| &window.output).clone();
    for (at, step) in std::mem::take(&mut stream.steps).into_iter().enumerate() {
        if let LogicalStep::Project(_, output) | LogicalStep::Rename(output) = &step {
            schema = output.clone();
        }

        match step {
            _ if at < first_filter => stream.steps.push(step),
            LogicalStep::Filter(predicate) => {
                for part in split_conjunction(&predicate) {
                    let result = if stream.steps.len() == first_filter { part.clone() } else { guarded(part)? };
                    let exprs = schema.columns().into_iter().map(Expr::Column).chain([result]);
                    stream.steps.push(LogicalStep::Project(exprs.collect(), extended(&schema)?));
                }
            }
            LogicalStep::Project(mut exprs, _) => {
                for expr in exprs.iter_mut().filter(|expr| plain_column(expr).is_none()) {
                    *expr = guarded(expr)?;
                }
                exprs.push(ident(PASSES));
                stream.steps.push(LogicalStep::Project(exprs, extended(&schema)?));
            }
            LogicalStep::Rename(_) => stream.steps.push(LogicalStep::Rename(extended(&schema)?)),
        }
    }

    stream.schema = extended(&stream.schema)?;
    stream.roles.push(TimeRole::None);
    stream.shown.push("passes".into());
    stream.notes.push("a version that is filtered out ends the previous one".into());
    Ok(())
}
