//! The current time in a select list over rows that may be retracted. See `docs/design/ranks.md`.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result as PlanResult};
use datafusion::logical_expr::{Expr, ExprSchemable, Projection};
use tiderace_base::key::KeyCodec;

use super::builder::Builder;
use super::io::row_keys;
use super::op::StreamOp;
use super::plan::{Edge, NodeInfo, Retention, StreamNode};
use super::properties::{ChangeKind, Stream, TimeRole};
use super::row_identity;
use crate::compile::{LogicalStep, compile};
use crate::error::{Code, Result};
use crate::expr::{clock, column_at, columns, free_name, references};
use crate::functions::builtin;
use crate::operators::chain::{EPOCH_TIME_COLUMN, time_fields};
use crate::runtime::graph::Route;
use crate::tree::Walk;

/// `PROCTIME()` is left out, as windows and joins expect its value to be the present.
fn is_current_time(expr: &Expr) -> bool {
    clock::time_function(expr) == Some(EPOCH_TIME_COLUMN) && !clock::is_proctime(expr)
}

/// Plans a projection of `input`.
pub(crate) fn project(builder: &mut Builder<'_>, mut input: Stream, projection: &Projection) -> Result<Stream> {
    let mut exprs = projection.expr.clone();
    let reads_time = |expr: &Expr| expr.exists(|part| Ok(is_current_time(part))).unwrap_or(false);
    if input.kind == ChangeKind::Retract && exprs.iter().any(reads_time) {
        input = with_times(builder, input, projection)?;
        let replaced = exprs.into_iter().map(|expr| reading_last_column(expr, &input.schema));
        exprs = replaced.collect::<PlanResult<_>>().map_err(|e| builder.refuse(&e))?;
    }
    builder.check_deterministic(&input, exprs.iter())?;
    input.project(&exprs, &projection.schema).map_err(|e| builder.refuse(&e))
}

/// `expr` with the last column of `schema` as the current time.
fn reading_last_column(expr: Expr, schema: &DFSchema) -> PlanResult<Expr> {
    let replaced = expr.transform_up(|part| match is_current_time(&part) {
        true => column_at(schema, schema.fields().len() - 1).cast_to(&part.get_type(schema)?, schema).map(Transformed::yes),
        false => Ok(Transformed::no(part)),
    });
    Ok(replaced?.data)
}

fn selected(schema: &DFSchema, kept: impl Iterator<Item = usize>) -> PlanResult<Arc<DFSchema>> {
    let fields = kept.map(|at| schema.qualified_field(at)).map(|(table, field)| (table.cloned(), field.clone()));
    DFSchema::new_with_metadata(fields.collect(), HashMap::new()).map(Arc::new)
}

/// The columns of `input` that `projection` reads and those of its key, followed by the time of each row.
fn with_times(builder: &mut Builder<'_>, input: Stream, projection: &Projection) -> Result<Stream> {
    let unique =
        input.unique_keys.first().cloned().or_else(|| row_keys::unique_keys(builder, &projection.input).into_iter().next());
    let mut kept = references(projection.expr.iter(), &input.schema).map_err(|e| builder.refuse(&e))?;
    kept.extend(unique.iter().flatten());

    let narrow = selected(&input.schema, kept.iter().copied()).and_then(|schema| input.project(&columns(&schema), &schema));
    let (narrow, _) = row_identity::pass(builder, narrow.map_err(|e| builder.refuse(&e))?)?;
    let placed = builder.materialize(narrow)?;

    // Routing by a unique key keeps its changes in order.
    let key: Vec<usize> = match unique {
        Some(unique) => unique.iter().map(|column| kept.range(..*column).count()).collect(),
        None => (0..kept.len()).filter(|at| KeyCodec::new(placed.base.inner(), &[*at]).is_ok()).collect(),
    };
    let [time, _] = time_fields();
    let time = DFSchema::from_unqualified_fields(vec![time.with_name(free_name(&placed.base, "__time"))].into(), HashMap::new());
    let schema = Arc::new(time.and_then(|time| placed.base.join(&time)).map_err(|e| builder.refuse(&e))?);
    let shown = [&placed.shown[..], &["now()".to_owned()]].concat();
    let info = NodeInfo::default()
        .changes(ChangeKind::Retract)
        .keys(key.iter().map(|at| shown[*at].clone()).collect())
        .shown(&shown)
        .state("the time at which each row appeared", Retention::keys("every row until it is retracted".into()));

    let edge = Edge {
        from: placed.node,
        port: placed.port,
        route: if key.is_empty() { Route::Single } else { Route::Hash(key.clone()) },
    };

    let node = builder.add(StreamOp::RowTimes { key }, vec![edge], schema.inner().clone(), info);
    let roles = [&placed.roles[..], &[TimeRole::None]].concat();
    Ok(Stream {
        unique_keys: placed.unique_keys,
        shown,
        ..Stream::behind(node, schema, roles, ChangeKind::Retract, placed.has_watermark)
    })
}

/// Whether a node forgets rows that it has emitted, without retracting them.
fn abandons_rows(node: &StreamNode) -> bool {
    let retracts = node.expiry.as_ref().is_some_and(|it| it.retracts) || node.op.as_join().is_some_and(|it| it.retracts_expired);
    let is_window = matches!(node.op, StreamOp::WindowAggregate { .. } | StreamOp::SessionAggregate { .. });
    node.has_ttl() && !retracts || is_window && node.changes == ChangeKind::Retract
}

/// Makes the node of `rows` stateless if it would keep times for ever that nobody compares. Call it for the rows of a sink that
/// reads nothing of a retraction but the columns `key`.
pub(crate) fn drop_state(builder: &mut Builder<'_>, rows: &Stream, key: &[usize]) -> PlanResult<()> {
    let leaks = matches!(builder.plan[rows.node].op, StreamOp::RowTimes { .. })
        && builder.plan.upstream(rows.node, |_| true).any(abandons_rows);
    if !leaks || rows.window.is_some() || builder.is_shared(rows.node) || !is_only_value(rows, key)? {
        return Ok(());
    }

    let input = selected(&rows.base, 0..rows.base.fields().len() - 1)?;
    let exprs = columns(&input).into_iter().chain([builtin("now")?.call(Vec::new())]).collect();
    let op =
        StreamOp::Chain { chain: compile(&input, &[LogicalStep::Project(exprs, rows.base.clone())])?, is_behind_join: false };
    let NodeInfo { bound, text, .. } = NodeInfo::default().detail("adds the current time");
    let node = &mut builder.plan[rows.node];
    node.name = format!("{}#{}", op.name_prefix(), rows.node);
    node.bound = bound;

    node.inputs[0].route = Route::Local;
    node.text.details = text.details;
    node.text.keys = text.keys;
    node.text.state = text.state;
    node.text.retention = text.retention;
    node.op = op;
    Ok(())
}

/// Whether neither a filter of `rows` nor their columns `key` depend on the last column of their node.
fn is_only_value(rows: &Stream, key: &[usize]) -> PlanResult<bool> {
    let mut schema = &rows.base;
    let mut timed = BTreeSet::from([rows.base.fields().len() - 1]);
    for step in &rows.steps {
        let is_timed = |expr: &Expr| references(std::iter::once(expr), schema).map(|read| !read.is_disjoint(&timed));
        match step {
            LogicalStep::Filter(predicate) if is_timed(predicate)? => return Ok(false),
            LogicalStep::Filter(_) => {}
            LogicalStep::Rename(output) => schema = output,
            LogicalStep::Project(exprs, output) => {
                let flags = exprs.iter().map(is_timed).collect::<PlanResult<Vec<bool>>>()?;
                schema = output;
                timed = (0..flags.len()).filter(|at| flags[*at]).collect();
            }
        }
    }

    Ok(key.iter().all(|at| !timed.contains(at)))
}

/// Warns where a window or a time to live suggests that the state is bounded, but the times of expired results are kept.
pub(crate) fn warn_of_ttl(builder: &Builder<'_>) {
    for (id, node) in builder.plan.iter().filter(|(_, node)| matches!(node.op, StreamOp::RowTimes { .. })) {
        if builder.plan.upstream(id, |_| true).any(abandons_rows) {
            let what = "to retract the current time, the job keeps each result row, even after its window has closed or its key has expired";
            let hint = "no rows are kept if the INSERT itself selects the time, and writes an upsert table with the query's key";
            builder.notes.borrow_mut().push(builder.unsupported(Code::UnboundedState, what, hint).at(node.text.statement));
        }
    }
}
