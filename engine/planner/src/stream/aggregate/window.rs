//! GROUP BY over the bounds of a window.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use arrow::datatypes::{Schema, SchemaRef};
use datafusion::common::{DFSchema, DFSchemaRef, DataFusionError, ScalarValue};
use datafusion::logical_expr::{Expr, ExprSchemable, lit};

use super::{Calls, with_names};
use crate::compile::{self, LogicalStep, compile};
use crate::error::{Code, Diagnostic, Result};
use crate::expr::{self, column_at, plain_column, references};
use crate::operators::PORT_MAIN;
use crate::operators::window::{WINDOW_TIME_BEFORE_END_US, WindowEmission, WindowPlan, WindowSource, WindowTime};
use crate::parse::interval;
use crate::runtime::graph::Route;
use crate::settings::AggregatePhases;
use crate::settings::version::PlanRule;
use crate::stream::builder::{Builder, with_types};
use crate::stream::emission::{Emission, EmissionMode};
use crate::stream::known_rows;
use crate::stream::op::StreamOp;
use crate::stream::plan::Edge;
use crate::stream::plan::NodeInfo;
use crate::stream::plan::Retention;
use crate::stream::properties::{ChangeKind, PendingWindow, Stream, TimeRole, WindowId};
use crate::stream::sql_text::spell;

/// Which window a GROUP BY is over, and what each of its expressions is.
#[derive(Clone, Debug)]
pub(crate) struct GroupWindow {
    pub id: WindowId,
    /// For each group expression: a bound of the window, or `None` for a key.
    pub bounds: Vec<Option<Bound>>,
}

/// A bound of a window.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Bound {
    Start,
    End,
    Time,
}

fn bound_of(input: &Stream, expr: &Expr) -> Option<(WindowId, Bound)> {
    let at = plain_column(expr).and_then(|column| input.schema.maybe_index_of_column(column))?;
    match input.roles[at] {
        TimeRole::WindowStart(id) => Some((id, Bound::Start)),
        TimeRole::WindowEnd(id) => Some((id, Bound::End)),
        TimeRole::WindowTime(id) => Some((id, Bound::Time)),
        TimeRole::None | TimeRole::Event | TimeRole::PaddedEvent | TimeRole::Processing | TimeRole::Window(_) => None,
    }
}

/// The window that `keys` group by, if they do.
pub(crate) fn group_window(builder: &Builder<'_>, input: &Stream, keys: &[Expr]) -> Result<Option<GroupWindow>> {
    let found: Vec<Option<(WindowId, Bound)>> = keys.iter().map(|key| bound_of(input, key)).collect();
    let Some((id, _)) = found.iter().flatten().next().copied() else { return Ok(None) };

    // After a window join, the other side's bounds are keys like any other.
    let bounds: Vec<Option<Bound>> = found.into_iter().map(|f| f.filter(|(other, _)| *other == id).map(|(_, b)| b)).collect();
    let has = |b| bounds.contains(&Some(b));
    if id.is_cumulative && has(Bound::Start) && !has(Bound::End) && !has(Bound::Time) {
        return Err(Diagnostic::new(Code::InvalidWindow, "several CUMULATE windows have the same start")
            .at(builder.statement)
            .hint("group by window_start and window_end"));
    }

    Ok(Some(GroupWindow { id, bounds }))
}

/// The name of the time column that a fused aggregation carries along.
const TIME_SOURCE: &str = "__window_source_time";

/// Rewrites the steps after a pending window to carry the time column, as [`TIME_SOURCE`], instead of the window's columns.
/// Returns `None` if a step does more than pass the window's columns through.
fn without_window(window: &PendingWindow, steps: &[LogicalStep]) -> Result<Option<Vec<LogicalStep>>, DataFusionError> {
    let width = window.input.fields().len();
    let mut bounds: BTreeSet<usize> = (width..width + 3).collect();
    let mut schema = window.output.clone();
    let mut done = Vec::new();

    // First: the input's columns, and the time column once more.
    let mut exprs: Vec<Expr> = (0..width).map(|at| column_at(&window.input, at)).collect();
    exprs.push(column_at(&window.input, window.time).alias(TIME_SOURCE));
    done.push(LogicalStep::Project(exprs, with_time(&schema, &bounds, window)?));

    for step in steps {
        match step {
            LogicalStep::Filter(predicate) => {
                if references(std::iter::once(predicate), &schema)?.iter().any(|at| bounds.contains(at)) {
                    return Ok(None);
                }
                done.push(step.clone());
            }
            LogicalStep::Rename(renamed) => {
                schema = renamed.clone();
                done.push(LogicalStep::Rename(with_time(&schema, &bounds, window)?));
            }
            LogicalStep::Project(exprs, projected) => {
                let mut after = BTreeSet::new();
                let mut kept = Vec::new();
                for (at, expr) in exprs.iter().enumerate() {
                    let is_bound = plain_column(expr)
                        .and_then(|c| schema.maybe_index_of_column(c))
                        .is_some_and(|from| bounds.contains(&from));
                    if is_bound {
                        after.insert(at);
                    } else if references(std::iter::once(expr), &schema)?.iter().any(|from| bounds.contains(from)) {
                        return Ok(None);
                    } else {
                        kept.push(expr.clone());
                    }
                }

                kept.push(Expr::Column(datafusion::common::Column::new_unqualified(TIME_SOURCE)));
                schema = projected.clone();
                bounds = after;
                done.push(LogicalStep::Project(kept, with_time(&schema, &bounds, window)?));
            }
        }
    }

    Ok(Some(done))
}

fn with_time(schema: &DFSchemaRef, bounds: &BTreeSet<usize>, window: &PendingWindow) -> Result<DFSchemaRef, DataFusionError> {
    let mut fields: Vec<_> =
        schema.iter().enumerate().filter(|(at, _)| !bounds.contains(at)).map(|(_, (q, f))| (q.cloned(), f.clone())).collect();
    let time = window.input.field(window.time).clone();
    fields.push((None, Arc::new(time.as_ref().clone().with_name(TIME_SOURCE))));
    Ok(Arc::new(DFSchema::new_with_metadata(fields, HashMap::new())?))
}

/// Plans the aggregation: fused with the window function below when the steps between allow it, else over attached bounds.
pub(crate) fn aggregate(
    builder: &mut Builder<'_>,
    input: Stream,
    keys: &[Expr],
    window: &GroupWindow,
    calls: Calls,
    schema: &DFSchemaRef,
    emission: &Emission,
) -> Result<Stream> {
    let kind = input.kind;
    let has_watermark = input.has_watermark;

    // KnownRows identifies rows by all their columns, and its checkpoints include late-row columns only at a statement's last
    // step.
    let is_checked = kind == ChangeKind::Retract && builder.consistency == crate::state::Consistency::Lenient;
    let emission = &if is_checked { builder.late.written(emission) } else { emission.clone() };
    let plain: Vec<&Expr> = keys.iter().zip(&window.bounds).filter(|(_, b)| b.is_none()).map(|(k, _)| k).collect();
    let exprs: Vec<Expr> = plain.iter().map(|k| (*k).clone()).chain(calls.exprs.iter().cloned()).collect();

    let key_count = plain.len();
    let names: Vec<String> =
        (0..key_count).map(|i| format!("__key{i}")).chain((0..calls.exprs.len()).map(|i| format!("__arg{i}"))).collect();
    let described = calls.shown.clone();
    let key_names: Vec<String> = plain.iter().map(|key| spell(key, input.names())).collect();
    let arg_names: Vec<String> = calls.exprs.iter().map(|arg| spell(arg, input.names())).collect();

    let columns = InputColumns { exprs, names, wants_late: emission.wants_late };
    let Windowed { placed, source, label, time_name } = match fusible_window(builder, &input, window, &columns.exprs)? {
        Some((pending, steps)) => {
            let computed = exprs_computed(&key_names, &arg_names, &plain, &calls.exprs);
            let shown = key_names.iter().chain(&arg_names).cloned().collect();
            assigning_windows(builder, &input, &pending, steps, columns, shown, &computed)?
        }
        None => attached_windows(builder, input, window, columns)?,
    };

    let placed = known_rows::checked(builder, placed)?;
    // Late rows keep the names of the input's columns, which would otherwise appear twice.
    let names: &[String] = if emission.wants_late { &[] } else { &key_names };
    let columns = with_names(placed.base.as_arrow(), names);
    let shows_open = emission.mode.shows_open_windows();
    let plan = WindowPlan {
        input: columns.clone(),
        windows: source,
        keys: (0..key_count).collect(),
        calls: calls.over(&columns, key_count)?,
        append_only: kind == ChangeKind::Append,
        emission: if shows_open { WindowEmission::Changes } else { WindowEmission::OnClose },
        lateness_us: emission.lateness_us,
        late_rows: emission.wants_late,
    };
    plan.check().map_err(|e| e.at(builder.statement))?;

    let changes = if plan.emits_append_only() { ChangeKind::Append } else { ChangeKind::Retract };
    let output = plan.output_schema().map_err(|e| e.at(builder.statement))?;

    // Rows are routed by key. Without keys, core 0 holds all windows.
    let route = if key_count == 0 { Route::Single } else { Route::Hash((0..key_count).collect()) };
    let op = StreamOp::WindowAggregate { plan: plan.clone(), combines: builder.phases != AggregatePhases::One };

    let kept = if emission.lateness_us > 0 {
        let lateness = interval::literal(0, 0, emission.lateness_us);
        format!("a window is forgotten {lateness} after the watermark has passed its end")
    } else {
        "a window is forgotten when the watermark passes its end".into()
    };

    let mode = match emission.mode {
        EmissionMode::Default | EmissionMode::OnWindowClose | EmissionMode::AfterWatermark => "on window close",
        EmissionMode::OnUpdate | EmissionMode::Changes | EmissionMode::Every(_) => "changed open windows at each tick",
    };

    let bounds = ["window_start", "window_end", "window_time"].map(str::to_owned);
    let shown: Vec<String> = key_names.iter().cloned().chain(bounds).chain(described.iter().cloned()).collect();
    let info = NodeInfo::default()
        .changes(changes)
        .detail(label)
        .notes(&if described.is_empty() { Vec::new() } else { vec![described.join(", ")] })
        .detail(format!("emits {mode}"))
        .shown(&shown)
        .keys(key_names)
        .time(format!("{time_name}{}", if window.id.is_processing { " (processing time)" } else { "" }))
        .state("a group's accumulators for each open window", Retention::watermark(kept));

    let edge = Edge { from: placed.node, port: placed.port, route };
    let node = builder.add(op, vec![edge], output.clone(), info);
    if emission.wants_late {
        let schema = plan.late_schema().map_err(|e| e.at(builder.statement))?;
        builder.late_outputs.push((node, schema));
    }

    // keys, start, end, time, results → the aggregate's own order, with all three bounds kept for parent nodes.
    let base = expr::unqualified(&Schema::new(unique_names(&output))).map_err(|e| builder.refuse(&e))?;
    let base = with_types(&base, &output).map_err(|e| builder.refuse(&e))?;
    let mut roles = vec![TimeRole::None; base.fields().len()];
    roles[key_count] = TimeRole::WindowStart(window.id);
    roles[key_count + 1] = TimeRole::WindowEnd(window.id);
    roles[key_count + 2] = TimeRole::WindowTime(window.id);

    let mut stream = Stream::behind(node, base.clone(), roles, changes, has_watermark);
    stream.port = PORT_MAIN;
    stream.shown = shown;

    // The windows of CUMULATE share their start.
    let by_end = window.id.is_cumulative && builder.uses(PlanRule::CumulativeKeys);
    stream.unique_keys = vec![(0..key_count).chain([key_count + usize::from(by_end)]).collect()];

    if key_count > 0 && !by_end && !window.bounds.contains(&Some(Bound::Start)) {
        // The end identifies the window as well as the start does.
        stream.unique_keys.push((0..key_count).chain([key_count + 1]).collect());
    }

    stream.project(&output_order(window, &base, key_count), schema).map_err(|e| builder.refuse(&e))
}

/// The keys and arguments that a window aggregate reads.
struct InputColumns {
    exprs: Vec<Expr>,
    names: Vec<String>,
    /// Whether the columns of late rows follow them.
    wants_late: bool,
}

/// The input of a window aggregate.
struct Windowed {
    placed: Stream,
    source: WindowSource,
    /// The windows and their time column, for EXPLAIN.
    label: String,
    time_name: String,
}

/// The input's window and the steps after it, if the aggregate can assign the windows itself: nothing reads their bounds.
fn fusible_window(
    builder: &Builder<'_>,
    input: &Stream,
    window: &GroupWindow,
    exprs: &[Expr],
) -> Result<Option<(PendingWindow, Vec<LogicalStep>)>> {
    let Some(pending) = input.window.as_ref().filter(|pending| pending.id == window.id) else { return Ok(None) };
    let uses_bounds = references(exprs.iter(), &input.schema)
        .map_err(|e| builder.refuse(&e))?
        .iter()
        .any(|at| matches!(input.roles[*at], TimeRole::WindowStart(_) | TimeRole::WindowEnd(_) | TimeRole::WindowTime(_)));
    if uses_bounds {
        return Ok(None);
    }

    let steps = without_window(pending, &input.steps).map_err(|e| builder.refuse(&e))?;
    Ok(steps.map(|steps| (pending.clone(), steps)))
}

/// Computes `columns` and the time from which the aggregate assigns windows. `shown` and `computed` are for EXPLAIN.
fn assigning_windows(
    builder: &mut Builder<'_>,
    input: &Stream,
    pending: &PendingWindow,
    steps: Vec<LogicalStep>,
    columns: InputColumns,
    mut shown: Vec<String>,
    computed: &[String],
) -> Result<Windowed> {
    let InputColumns { mut exprs, mut names, wants_late } = columns;
    let time = exprs.len();
    names.push(TIME_SOURCE.into());
    exprs.push(Expr::Column(datafusion::common::Column::new_unqualified(TIME_SOURCE)));

    if wants_late {
        late_columns(input, &mut exprs, &mut names);
    }

    let all: Vec<LogicalStep> = pending.before.iter().cloned().chain(steps).collect();
    let last = compile::logical_output(&input.base, &all);
    let exprs: Vec<Expr> = exprs.into_iter().zip(&names).map(|(e, n)| e.unalias_nested().data.alias(n)).collect();
    let fields = exprs
        .iter()
        .map(|e| e.to_field(last.as_ref()).map(|(_, f)| (None, f)))
        .collect::<Result<Vec<_>, _>>()
        .map_err(|e| builder.refuse(&e))?;
    let named = Arc::new(DFSchema::new_with_metadata(fields, HashMap::new()).map_err(|e| builder.refuse(&e))?);

    let mut steps = all;
    steps.push(LogicalStep::Project(exprs, named.clone()));

    let mut chain = compile(&input.base, &steps).map_err(|e| builder.refuse(&e))?;
    if !pending.id.is_processing {
        chain = chain.with_event_time(time);
    }
    let out = chain.output().clone();

    let edge = Edge { from: input.node, port: input.port, route: Route::Local };
    let mut notes: Vec<_> = pending.notes.iter().chain(&input.notes).cloned().collect();
    notes.extend((!computed.is_empty()).then(|| format!("project {}", computed.join(", ")).into()));

    let time_name = pending.shown[pending.time].clone();
    shown.push(time_name.clone());
    let info = NodeInfo::default().notes(&notes).shown(&shown).changes(input.kind);
    let node = builder.add(StreamOp::Chain { chain, is_behind_join: false }, vec![edge], out.clone(), info);

    let source_time = if pending.id.is_processing { WindowTime::Processing } else { WindowTime::Column(time) };
    let base = with_types(&named, &out).map_err(|e| builder.refuse(&e))?;
    let roles = vec![TimeRole::None; names.len()];

    Ok(Windowed {
        placed: Stream::behind(node, base, roles, input.kind, input.has_watermark),
        source: WindowSource::Assign { time: source_time, spec: pending.spec },
        label: pending.spec.to_string(),
        time_name,
    })
}

/// Computes `columns` and the bounds of the window that each row has already.
fn attached_windows(builder: &mut Builder<'_>, input: Stream, window: &GroupWindow, columns: InputColumns) -> Result<Windowed> {
    let InputColumns { mut exprs, mut names, wants_late } = columns;
    let Some(bounds) = attached_bounds(&input, window.id) else {
        return Err(Diagnostic::new(Code::InvalidWindow, "cannot derive the end of this window from window_start")
            .at(builder.statement)
            .hint("windows measured in days vary in length; add window_end to GROUP BY"));
    };

    exprs.extend(bounds);
    let bounds_at = names.len();
    names.push("__window_start".into());
    names.push("__window_end".into());

    if wants_late {
        late_columns(&input, &mut exprs, &mut names);
    }

    Ok(Windowed {
        placed: builder.columns(input, exprs, &names)?,
        source: WindowSource::Attached {
            window_start: bounds_at,
            window_end: bounds_at + 1,
            processing: window.id.is_processing,
        },
        label: "the window of its input".to_owned(),
        time_name: "window_end".to_owned(),
    })
}

/// The operator's columns in the order of the GROUP BY, followed by the results.
fn output_order(window: &GroupWindow, base: &DFSchemaRef, key_count: usize) -> Vec<Expr> {
    let mut next_key = 0;
    let mut order: Vec<Expr> = window
        .bounds
        .iter()
        .map(|bound| {
            let at = match bound {
                None => {
                    next_key += 1;
                    next_key - 1
                }
                Some(Bound::Start) => key_count,
                Some(Bound::End) => key_count + 1,
                Some(Bound::Time) => key_count + 2,
            };
            column_at(base, at)
        })
        .collect();
    order.extend((key_count + 3..base.fields().len()).map(|at| column_at(base, at)));
    order
}

/// The start and end of each row's window. A bound missing from `input` is derived from the others.
fn attached_bounds(input: &Stream, id: WindowId) -> Option<[Expr; 2]> {
    let column = |role| input.roles.iter().rposition(|own| *own == role).map(|at| column_at(&input.schema, at));
    let span = |us: i64| Some(lit(ScalarValue::new_interval_mdn(0, 0, us.checked_mul(1000)?)));
    let start = column(TimeRole::WindowStart(id));
    let end = column(TimeRole::WindowEnd(id))
        .or_else(|| Some(column(TimeRole::WindowTime(id))? + span(WINDOW_TIME_BEFORE_END_US)?))
        .or_else(|| Some(start.clone()? + span(id.length_us?)?))?;
    // The end alone identifies a window, and nothing reads a start that the input lacks.
    Some([start.or_else(|| Some(end.clone() - span(id.length_us.unwrap_or(1))?))?, end])
}

/// The keys and arguments that are not plain columns, as the chain computes them.
fn exprs_computed(key_names: &[String], arg_names: &[String], keys: &[&Expr], args: &[Expr]) -> Vec<String> {
    let exprs = keys.iter().copied().chain(args);
    exprs
        .zip(key_names.iter().chain(arg_names))
        .filter(|(e, _)| plain_column(e).is_none())
        .map(|(_, name)| name.clone())
        .collect()
}

/// Late rows are shown with the columns that the query's input has, under their own names.
pub(crate) fn late_columns(input: &Stream, exprs: &mut Vec<Expr>, names: &mut Vec<String>) {
    for (at, field) in input.schema.fields().iter().enumerate() {
        let is_bound = matches!(input.roles[at], TimeRole::WindowStart(_) | TimeRole::WindowEnd(_) | TimeRole::WindowTime(_));
        if !is_bound && !names.contains(field.name()) {
            exprs.push(column_at(&input.schema, at));
            names.push(field.name().clone());
        }
    }
}

/// Fields with unique names, for a schema that is only accessed by position.
fn unique_names(schema: &SchemaRef) -> Vec<arrow::datatypes::Field> {
    schema.fields().iter().enumerate().map(|(at, f)| f.as_ref().clone().with_name(format!("__w{at}"))).collect()
}
