//! Plans session windows.
//!
//! Usually a query groups by the session and its keys, and one operator does both. The session is then *pending* up to the aggregation: its
//! three columns are copies of the time. Otherwise one operator gives each row its bounds, and another groups by them.

use datafusion::common::{DFSchema, DFSchemaRef};
use datafusion::logical_expr::{Aggregate, Expr, LogicalPlan};

use super::window::{Bound, GroupWindow, late_columns};
use super::{Calls, group, with_names};
use crate::bind::windows::session_call::{SessionTvf, as_session};
use crate::error::{Code, Diagnostic, Result};
use crate::expr::plans::{follow, peel, reads};
use crate::expr::{column_at, columns, plain_column, references};
use crate::ids::{CoreId, NodeId};
use crate::operators::rank::{Clock, Partitioning};
use crate::operators::session::{SessionPlan, SessionWindows};
use crate::parse::interval::literal;
use crate::parse::window::WINDOW_COLUMNS;
use crate::settings::AggregatePhases;
use crate::stream::builder::Builder;
use crate::stream::emission::Emission;
use crate::stream::op::StreamOp;
use crate::stream::plan::NodeInfo;
use crate::stream::plan::Retention;
use crate::stream::properties::{ChangeKind, Session, Stream, TimeRole, WindowId};
use crate::stream::rank::{Partitioned, narrowed, replay, widened};
use crate::stream::sql_text::spell;
use crate::stream::untimed_windows;

/// A lateness that keeps sessions open under the watermark of any other column.
const FOREVER_US: i64 = 1 << 61;

fn roles(id: WindowId) -> [TimeRole; 3] {
    [TimeRole::WindowStart(id), TimeRole::WindowEnd(id), TimeRole::WindowTime(id)]
}

fn changing(builder: &Builder<'_>) -> Diagnostic {
    builder.unsupported(
        Code::UnsupportedSession,
        "session windows require append-only input, because a deleted row could split a session",
        "compute the sessions over the append-only table, or use TUMBLE, HOP or CUMULATE",
    )
}

fn untimed(builder: &Builder<'_>, time: &str) -> Diagnostic {
    let what = format!("`{time}` is not a time attribute, so its sessions never close");
    builder.unsupported(Code::NoTimeAttribute, &what, "declare WATERMARK FOR it in its CREATE TABLE, or use PROCTIME()")
}

/// The input of a session node, and its window.
fn input(builder: &mut Builder<'_>, node: &SessionTvf, mut session: Session) -> Result<(Stream, WindowId)> {
    let mut input = builder.build(&node.input, &Emission::default())?;
    let time = plain_column(&node.time).and_then(|column| input.schema.maybe_index_of_column(column));
    let is_processing = match time.map(|at| input.roles[at]) {
        _ if input.kind != ChangeKind::Append => return Err(changing(builder)),
        Some(TimeRole::Event | TimeRole::PaddedEvent) => false,
        Some(TimeRole::Processing) => true,
        Some(TimeRole::WindowTime(id)) => id.is_processing,
        _ => {
            // Rows get their bounds only when their session closes.
            let Session::Pending { never_closes, .. } = &mut session else {
                return Err(untimed(builder, &spell(&node.time, input.names())));
            };
            *never_closes = true;
            input = untimed_windows::without_null_times(input, &node.time);
            false
        }
    };

    builder.next_window += 1;
    let number = builder.next_window - 1;
    Ok((input, WindowId { number, is_processing, is_cumulative: false, length_us: None, session: Some(session) }))
}

/// Plans an aggregation's input. Sessions stay pending if the aggregation can compute them itself.
pub(crate) fn aggregate_input(builder: &mut Builder<'_>, aggregate: &Aggregate, emission: &Emission) -> Result<Stream> {
    let (steps, below) = peel(&aggregate.input, true);
    let Some(node) = as_session(below) else { return builder.build(&aggregate.input, &Emission::default()) };

    let schema = aggregate.input.schema();
    let width = node.input.schema().fields().len();
    let is_among = |key: &Expr, copies: &[usize]| plain_column(key).is_some() && reads(key, schema, copies);
    let (bounds, are_used): (Vec<Vec<usize>>, Vec<bool>) = (width..width + 3).map(|at| follow(at, &steps)).unzip();
    let bounds = bounds.concat();
    let keys: Vec<&Expr> = aggregate.group_expr.iter().filter(|key| !is_among(key, &bounds)).collect();
    let mut fuses = keys.len() < aggregate.group_expr.len()
        && !are_used.contains(&true)
        && !keys.iter().copied().chain(&aggregate.aggr_expr).any(|expr| reads(expr, schema, &bounds));
    if let Some(own) = &node.keys {
        let own = references(own.iter(), node.input.schema()).map_err(|e| builder.refuse(&e))?;
        let own: Vec<Vec<usize>> = own.into_iter().map(|at| follow(at, &steps).0).collect();
        fuses &= !steps.iter().any(|step| matches!(step, LogicalPlan::Filter(_)))
            && keys.iter().all(|key| is_among(key, &own.concat()))
            && own.iter().all(|copies| keys.iter().any(|key| is_among(key, copies)));
    }

    if !fuses {
        return builder.build(&aggregate.input, emission);
    }

    let (input, id) = input(builder, node, Session::Pending { gap_us: node.gap_us, never_closes: false })?;
    let mut stream = narrowed(builder, input, vec![node.time.clone(); 3], &node.schema)?;
    stream.roles = std::iter::repeat_n(TimeRole::None, width).chain(roles(id)).collect();

    let time = stream.shown[width].clone();
    let mut stream = replay(builder, stream, &steps)?;
    if bounds.iter().any(|at| stream.roles[*at] == TimeRole::None) {
        // A temporal filter is in between.
        return Err(changing(builder));
    }

    for at in &bounds {
        stream.shown[*at].clone_from(&time);
    }

    Ok(stream)
}

/// Gives each row the bounds of its session.
pub(crate) fn assign(builder: &mut Builder<'_>, node: &SessionTvf, emission: &Emission) -> Result<Stream> {
    let Some(keys) = &node.keys else {
        return Err(builder.unsupported(
            Code::UnsupportedSession,
            "GROUP BY SESSION does not support grouping sets, a subquery in WHERE, or session bounds inside an aggregate",
            "use FROM SESSION(TABLE t PARTITION BY key, DESCRIPTOR(time), gap)",
        ));
    };

    if emission.mode.shows_open_windows() || builder.fires_early || emission.lateness_us > 0 {
        return Err(builder.unsupported(
            Code::EmitNotPossible,
            "these sessions can only be emitted once, when they close",
            "group by window_start, window_end and exactly the keys of PARTITION BY, and filter before SESSION",
        ));
    }

    let (input, id) = input(builder, node, Session::Assigned)?;
    let mut rows = Partitioned::new(builder, input, keys, &[], std::slice::from_ref(&node.time))?;
    let clock = Clock { column: rows.more[0], delay_us: 1, is_processing: id.is_processing, emits_late: emission.wants_late };
    let plan = SessionPlan { by: rows.by.clone(), clock, gap_us: node.gap_us, calls: None, emits_open: false, lateness_us: 0 };
    let info = info(builder, &plan)?.shown(&WINDOW_COLUMNS.map(str::to_owned));
    rows.hold(None);

    let mut stream = rows.extend(builder, info, &plan.output_schema(), Some(clock), StreamOp::SessionAssign(plan))?;
    stream.roles.splice(rows.stream.roles.len().., roles(id));
    narrowed(builder, stream, Vec::new(), &node.schema)
}

/// GROUP BY over bounds of sessions.
pub(crate) fn aggregate(
    builder: &mut Builder<'_>,
    input: Stream,
    keys: &[Expr],
    window: &GroupWindow,
    calls: Calls,
    schema: &DFSchemaRef,
    emission: &Emission,
) -> Result<Stream> {
    let gap_us = if let Some(Session::Pending { gap_us, .. }) = window.id.session { Some(gap_us) } else { None };
    let never_closes = matches!(window.id.session, Some(Session::Pending { never_closes: true, .. }));

    // Assigned bounds are ordinary keys. The group is complete at their end, which is treated as a session of one instant.
    let is_key = |at: &usize| gap_us.is_none() || window.bounds[*at].is_none();
    let time = window.bounds.iter().position(|bound| bound.is_some_and(|bound| gap_us.is_some() || bound != Bound::Start));
    let (Some(time), ChangeKind::Append) = (time, input.kind) else {
        return group::aggregate(builder, input, keys, calls, schema, emission);
    };

    let note = never_closes.then(|| untimed(builder, &spell(&keys[time], input.names())));
    let plain: Vec<usize> = (0..keys.len()).filter(is_key).collect();
    let mut exprs: Vec<Expr> = plain.iter().map(|at| &keys[*at]).chain([&keys[time]]).chain(&calls.exprs).cloned().collect();
    let mut names: Vec<String> = (0..exprs.len()).map(|at| format!("__arg{at}")).collect();

    // Assigned rows are never late.
    let emits_late = emission.wants_late && gap_us.is_some() && !never_closes;
    if emits_late {
        late_columns(&input, &mut exprs, &mut names);
    }

    let placed = builder.columns(input, exprs, &names)?;
    let count = plain.len();
    let has_watermark = placed.has_watermark;
    let placed_columns = columns(&placed.schema);
    let rows = Partitioned::new(builder, placed, &placed_columns[..count], &[], &[])?;
    let own = Clock { column: count, delay_us: 1, is_processing: window.id.is_processing, emits_late };
    let clock = rows.clock(count).filter(|_| gap_us.is_none()).unwrap_or(own);
    let described = calls.shown.clone();

    let plan = SessionPlan {
        by: Partitioning { input: with_names(&rows.by.input, &rows.key_names()), ..rows.by.clone() },
        clock,
        gap_us: gap_us.unwrap_or(0),
        calls: Some(calls.over(&rows.by.input, count + 1)?),
        emits_open: emission.mode.shows_open_windows() || never_closes,
        lateness_us: if never_closes { FOREVER_US } else { emission.lateness_us },
    };

    let changes = if plan.emits_open || plan.lateness_us > 0 { ChangeKind::Retract } else { ChangeKind::Append };
    let shown = [rows.key_names(), WINDOW_COLUMNS.map(str::to_owned).into(), described.clone()].concat();
    let described = (!described.is_empty()).then(|| described.join(", "));
    let info = info(builder, &plan)?.changes(changes).notes(described.as_slice()).shown(&shown);
    let output = plan.output_schema();
    let op = StreamOp::SessionAggregate { plan, combines: builder.phases != AggregatePhases::One };
    let node = rows.node(builder, info, &output, Some(clock), op);
    if let Some(note) = note {
        builder.plan[node].set_retention(Retention::keys("every session".into()));
        untimed_windows::accept(builder, node, note)?;
    }

    let base = widened(builder, &DFSchema::empty(), &output)?;
    let mut stream = Stream {
        shown,
        ..Stream::behind(node, base.clone(), vec![TimeRole::None; output.fields().len()], changes, has_watermark)
    };

    let mut order = Vec::new();
    for (at, bound) in window.bounds.iter().enumerate() {
        let which = bound.map(|bound| bound as usize);
        let column = plain.iter().position(|key| *key == at).unwrap_or(count + which.unwrap_or(0));
        if let (Some(which), ChangeKind::Append) = (which, changes) {
            stream.roles[column] = roles(WindowId { session: Some(Session::Assigned), ..window.id })[which];
        }
        order.push(column_at(&base, column));
    }

    stream.unique_keys = match gap_us {
        Some(_) => [0, 1].map(|bound| (0..count).chain([count + bound]).collect()).into(),
        None => vec![(0..count).collect()],
    };
    order.extend(columns(&base).split_off(count + 3));
    stream.project(&order, schema).map_err(|e| builder.refuse(&e))
}

fn info(builder: &Builder<'_>, plan: &SessionPlan) -> Result<NodeInfo> {
    let keeps_rows = SessionWindows::new(plan, NodeId(0), CoreId(0)).map_err(|e| e.at(builder.statement))?.keeps_rows();
    let bound = match plan.lateness_us {
        0 => "a session is forgotten when the watermark passes its end".to_owned(),
        lateness_us => format!("a session is forgotten {} after the watermark has passed its end", literal(0, 0, lateness_us)),
    };

    Ok(NodeInfo::default()
        .detail(if plan.gap_us == 0 {
            "the sessions of its input".to_owned()
        } else {
            format!("SESSION(gap => {})", literal(0, 0, plan.gap_us))
        })
        .detail(if plan.emits_open { "emits changed open sessions at each tick" } else { "emits on window close" })
        .state(
            if keeps_rows { "the rows of open sessions" } else { "accumulators for each open session" },
            Retention::watermark(bound),
        ))
}
