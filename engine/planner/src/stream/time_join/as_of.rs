//! Plans ASOF joins, probes and temporal joins.

use std::sync::Arc;

use arrow::datatypes::{DataType, TimeUnit};
use datafusion::logical_expr::utils::split_conjunction;
use datafusion::logical_expr::{Expr, LogicalPlan, Operator as BinaryOperator};

use super::bounds::Bounds;
use super::sides::{Sides, behind, clock_of, key_position, late_rows, origin, output, position, roles_behind};
use super::{length, lookup, versioned};
use crate::bind::join_marker::invalid;
use crate::catalog::ColumnSource;
use crate::compile::LogicalStep;
use crate::error::{Code, Diagnostic, Result};
use crate::expr::clock::is_proctime;
use crate::expr::plans;
use crate::ids::NodeId;
use crate::operators::PORT_MAIN;
use crate::operators::time_join::{AsOfPlan, Clock, Direction, Versions};
use crate::optimize::time_join::{Kind, TimeJoin};
use crate::runtime::graph::Route;
use crate::stream::builder::Builder;
use crate::stream::emission::Emission;
use crate::stream::io::{row_keys, upserts};
use crate::stream::join::ttl::hinted_us;
use crate::stream::op::AsOfOp;
use crate::stream::op::KnownRowsInput;
use crate::stream::op::StreamOp;
use crate::stream::phrase::reworded;
use crate::stream::plan::Edge;
use crate::stream::plan::NodeInfo;
use crate::stream::plan::Retention;
use crate::stream::properties::{ChangeKind, Stream, TimeRole};
use crate::stream::rank::top_n;
use crate::stream::row_identity;
use crate::stream::temporal_filter::has_present;

/// How a left row finds its right row.
struct Pick {
    operator: fn(AsOfOp) -> StreamOp,
    /// The time column of each side; `None`: by processing time.
    times: Option<[usize; 2]>,
    direction: Direction,
    offsets_us: Vec<i64>,
    versions: Versions,
    /// The first of the right side's steps that filters versions.
    first_filter: Option<usize>,
    /// For EXPLAIN.
    description: String,
}

/// Plans any [`TimeJoin`].
pub(crate) fn plan(builder: &mut Builder<'_>, join: &TimeJoin, emission: &Emission) -> Result<Stream> {
    if hinted_us(&join.left).or(hinted_us(&join.right)).is_some() {
        let what = "the STATE_TTL hint has no effect on an ASOF, temporal or lookup join";
        return Err(builder.unsupported(Code::Unsupported, what, "remove the hint"));
    }

    let left = builder.build(&join.left, &Emission::default())?;
    let (left, _) = row_identity::pass(builder, left)?;

    // Its results change only with their left rows.
    let reader_ttl_us = builder.identities.reader_ttl_us.take();
    let is_now =
        |time: &Expr| is_proctime(time) || position(time, &left.schema).is_some_and(|at| left.roles[at] == TimeRole::Processing);
    let is_processing = join.kind == Kind::Temporal && join.times.iter().all(is_now);
    let nodes_before = builder.plan.nodes.len();

    let mut join = join.clone();
    let mut versions = None;
    if join.kind == Kind::Temporal && !is_processing {
        if let Some(right) = versioned::inline_streams(builder, &join.right).map_err(|e| builder.refuse(&e))? {
            join.right = Arc::new(right);
        }
        versions = top_n::versions(builder, &join.right)?;
    }

    let join = &join;
    let (right, deduplicated_at) = match versions {
        Some((right, at)) => (right, Some(at)),
        None => (builder.build(&join.right, &Emission::default())?, None),
    };
    builder.identities.reader_ttl_us = reader_ttl_us;

    let mut sides = Sides::new(builder, [left, right], Some(&join.condition))?;
    sides.find_keys();
    if (is_processing || join.kind == Kind::Broadcast)
        && let Some(stream) = lookup::plan(builder, join, &sides, nodes_before)?
    {
        return Ok(stream);
    }

    if join.hint.is_some() {
        let what = "the LOOKUP hint has no effect here: the table is read as a stream of versions, not looked up";
        return Err(builder.unsupported(Code::Unsupported, what, "remove the hint"));
    }

    let pick = match join.kind {
        Kind::Broadcast => {
            let what = "only a bounded, append-only table (such as files or a database) can be broadcast, optionally with filters and computed columns";
            return Err(invalid(what, "remove the BROADCAST hint"));
        }
        Kind::Temporal => version(builder, join, &mut sides, is_processing, deduplicated_at)?,
        Kind::AsOf | Kind::Nearest | Kind::Probe(_) => event(join, &mut sides)?,
    };
    add(builder, join, &sides, pick, emission)
}

/// The matching rule of an ASOF join or a probe.
fn event(join: &TimeJoin, sides: &mut Sides) -> Result<Pick> {
    if sides.streams[1].kind != ChangeKind::Append {
        let hint = "for a changing table, use JOIN … FOR SYSTEM_TIME AS OF";
        return Err(invalid("the right side of an ASOF join or a probe must be append-only", hint));
    }

    let pick = |operator: fn(AsOfOp) -> StreamOp, times, direction, offsets_us, description| Pick {
        operator,
        times: Some(times),
        direction,
        offsets_us,
        versions: Versions::Events,
        first_filter: None,
        description,
    };

    let named = |left: usize, right: usize| {
        Some([
            position(join.times.get(left)?, &sides.streams[0].schema)?,
            position(join.times.get(right)?, &sides.streams[1].schema)?,
        ])
    };

    let picked = match (&join.kind, sides.residual.as_slice()) {
        (Kind::AsOf, [comparison]) => Bounds::of(comparison, &sides.pairs, sides.width(0)).and_then(|bounds| {
            let (direction, offset_us, which) = match (bounds.least_us, bounds.most_us, bounds.are_exact) {
                (None, Some(most_us), true) => (Direction::Backward, most_us, "last"),
                (Some(least_us), None, true) => (Direction::Forward, least_us, "first"),
                _ => return None,
            };
            let description = format!("the {which} right row with {}", sides.spell(comparison));
            Some(pick(StreamOp::AsOfJoin, bounds.times, direction, vec![offset_us], description))
        }),
        (Kind::Nearest, []) => named(0, 1)
            .or(named(1, 0))
            .map(|times| pick(StreamOp::AsOfJoin, times, Direction::Nearest, vec![0], "the nearest right row".into())),
        (Kind::Probe(offsets_us), []) => named(0, 1).map(|times| {
            let first = length(offsets_us[0]);
            let last = length(offsets_us[offsets_us.len() - 1]);
            let description = format!("the last right row at {} offsets from {first} to {last}", offsets_us.len());
            pick(StreamOp::TemporalProbe, times, Direction::Backward, offsets_us.clone(), description)
        }),
        _ => None,
    };

    sides.residual.clear();
    picked.ok_or_else(|| {
        invalid(
            "an ASOF join or a probe must compare one time column of each side, and all its other conditions must be equalities",
            "filter the candidates in a subquery, and the matches in WHERE",
        )
    })
}

/// The matching rule of a temporal join. Leaves in `sides.keys` only the key of the versions: the other equalities are checked
/// against the matched version. For a deduplicated view, `deduplicated_at` is the first step that reads its versions.
fn version(
    builder: &mut Builder<'_>,
    join: &TimeJoin,
    sides: &mut Sides,
    is_processing: bool,
    deduplicated_at: Option<usize>,
) -> Result<Pick> {
    let [left, right] = &sides.streams;
    if !is_processing && matches!(builder.plan[right.node].op, StreamOp::RowTimes { .. }) {
        let what = "the right side of FOR SYSTEM_TIME AS OF cannot select the current time of a changing table";
        return Err(builder.unsupported(Code::NonDeterministic, what, "select it after the join"));
    }

    let columns: Vec<Option<usize>> = sides.keys.iter().map(|[_, key]| key_position(key, &right.schema)).collect();
    let joined = || columns.iter().flatten().copied();
    let declared = joined().find_map(|at| origin(&join.right, at)).and_then(|(name, _)| {
        let table = builder.tables.planned.get(name).filter(|table| !table.def.primary_key.is_empty())?;
        let find = |key: &usize| joined().find(|at| origin(&join.right, *at) == Some((name, table.schema.field(*key).name())));
        table.def.primary_key.iter().map(find).collect::<Option<Vec<usize>>>()
    });

    // An operator nets the changes of an epoch, so versions would be missing.
    let has_all_versions = is_processing || right.kind == ChangeKind::Append;
    let derived = right.unique_keys.iter().find(|key| has_all_versions && key.iter().all(|at| columns.contains(&Some(*at))));

    // No filter needs care if a key has only one version, or if the previous one is retracted and its time doesn't matter.
    let versioned_at =
        declared.as_ref().map(|_| 0).or(deduplicated_at).filter(|_| !is_processing || right.kind == ChangeKind::Append);
    let first_filter =
        versioned_at.and_then(|first| (first..right.steps.len()).find(|at| matches!(right.steps[*at], LogicalStep::Filter(_))));

    // A temporal filter drops versions before the join sees them. Only plain comparisons on a table with a key are allowed to.
    let is_or = |part: &Expr| matches!(part, Expr::BinaryExpr(binary) if binary.op == BinaryOperator::Or);
    let is_refused = |part: &Expr| has_present(part) && (deduplicated_at.is_some() || (declared.is_some() && is_or(part)));
    let hides_versions = |step: &LogicalPlan| match step {
        LogicalPlan::Filter(filter) => split_conjunction(&filter.predicate).into_iter().any(is_refused),
        _ => false,
    };
    if plans::peel(&join.right, true).0.into_iter().any(hides_versions) {
        return Err(invalid(
            "the right side of FOR SYSTEM_TIME AS OF cannot be filtered by the current time, because versions would be lost",
            "compare with the left row's time in ON instead",
        ));
    }

    let Some(key) = declared.or_else(|| derived.cloned()) else {
        return Err(invalid(
            "ON must have equalities for the whole primary key of the right side of FOR SYSTEM_TIME AS OF",
            "declare a PRIMARY KEY, or join a view that keeps the last row of each key with ROW_NUMBER; for events, use ASOF JOIN",
        ));
    };

    let mut times = None;
    if !is_processing {
        let Some(asked) = join.times.first().and_then(|time| position(time, &left.schema)) else {
            return Err(invalid(
                "FOR SYSTEM_TIME AS OF requires a time column of the left side",
                "use its event-time column, or PROCTIME()",
            ));
        };
        let valid_from = right.roles.iter().position(|role| matches!(role, TimeRole::Event | TimeRole::PaddedEvent));
        times = Some([asked, valid_from.ok_or_else(|| no_time("the right side of FOR SYSTEM_TIME AS OF has no"))?]);
    }

    let changes = changes_as_read(builder, right.node);
    let versions = match times.and_then(|[_, time]| upserts(builder, join, right, time)) {
        Some(source) => {
            sides.streams[1].node = upserts::unordered(builder, source)?;
            Versions::Upserts
        }
        None if right.kind == ChangeKind::Append => Versions::Upserts,
        None => {
            if !is_processing {
                upserts::require_history(builder, changes);
            }
            sides.streams[1].node = changes;
            Versions::Changes(builder.consistency)
        }
    };

    for ([left, right], column) in std::mem::take(&mut sides.keys).into_iter().zip(columns) {
        if column.is_some_and(|at| key.contains(&at)) {
            sides.keys.push([left, right])
        } else {
            sides.residual.push(left.eq(right))
        }
    }

    let description = if is_processing { "the newest version" } else { "the version at the left row's time" }.to_owned();
    Ok(Pick {
        operator: StreamOp::TemporalJoin,
        times,
        direction: Direction::Backward,
        offsets_us: vec![0],
        versions,
        first_filter,
        description,
    })
}

/// `node`, or the source whose retractions it gives the time of their inserts: a version ends at the time of its delete.
fn changes_as_read(builder: &Builder<'_>, node: NodeId) -> NodeId {
    let is_added = |node: &NodeId| match builder.plan[*node].op {
        StreamOp::KnownRows { input, .. } => input != KnownRowsInput::Reloaded,
        ref op => matches!(op, StreamOp::RestoreMetadata { .. }),
    };
    let input = |node: &NodeId| is_added(node).then(|| builder.plan[*node].inputs[0].from);
    std::iter::successors(Some(node), input).last().unwrap_or(node)
}

/// The source of the upserts that feed `right`, if its tombstones have a time. That time is lost once they become retractions.
fn upserts(builder: &Builder<'_>, join: &TimeJoin, right: &Stream, time: usize) -> Option<NodeId> {
    let (table, name) = origin(&join.right, time)?;
    let column = builder.tables.planned.get(table)?.def.columns.iter().find(|column| column.field.name() == name)?;
    let node = &builder.plan[right.node];
    (matches!(node.op, StreamOp::UpsertNormalize { .. }) && matches!(column.source, ColumnSource::Metadata { .. }))
        .then(|| node.inputs[0].from)
}

fn no_time(subject: &str) -> Diagnostic {
    Diagnostic::new(Code::NoTimeAttribute, format!("{subject} time attribute, so the join cannot tell when a match is final"))
        .hint("declare WATERMARK FOR ts AS ts - INTERVAL '5' SECOND in its CREATE TABLE, and select that column unchanged")
}

/// How far rows may lag the watermark; refuses columns that are not event time.
fn slack_us(builder: &Builder<'_>, sides: &Sides, times: [usize; 2]) -> Result<i64> {
    // Changing left rows don't wait for a watermark, so any timestamp will do.
    let is_enough = |side: usize| {
        let stream = &sides.streams[side];
        let time = times[side];
        let is_timestamp = matches!(stream.schema.field(time).data_type(), DataType::Timestamp(TimeUnit::Microsecond, _));
        sides.streams[0].kind == ChangeKind::Retract && is_timestamp && stream.roles[time] != TimeRole::Processing
    };

    let of = |side: usize| match clock_of(sides.streams[side].roles[times[side]]) {
        _ if is_enough(side) => Ok(0),
        Some((Clock::Event, slack_us)) => Ok(slack_us),
        _ => Err(no_time(&format!("`{}` is not a", sides.name(side, times[side])))),
    };

    let slack_us = of(0)?.max(of(1)?);
    let [left, right] = [0, 1].map(|side| sides.streams[side].schema.field(times[side]).data_type());
    if left != right && !builder.times.zone.is_utc() {
        return Err(invalid("cannot join a TIMESTAMP with a TIMESTAMP_LTZ by time", "declare both with the same type"));
    }

    Ok(slack_us)
}

/// The columns by which the retraction of a left row finds what was emitted for it.
fn compared_columns(builder: &Builder<'_>, join: &TimeJoin, sides: &Sides, is_processing: bool) -> Result<Vec<usize>> {
    let left = &sides.streams[0];
    builder.check_deterministic(left, std::iter::once(&join.condition))?;
    if is_processing && left.unique_keys.is_empty() && row_keys::unique_keys(builder, &join.left).is_empty() {
        return Err(invalid(
            "a temporal join by processing time needs a key of its changing left side, because equal rows may get different versions",
            "declare a PRIMARY KEY and select it from the join (in a CREATE STREAM, if you aggregate the result), or join by event time",
        ));
    }

    Ok(sides.repeated_columns())
}

fn add(builder: &mut Builder<'_>, join: &TimeJoin, sides: &Sides, pick: Pick, emission: &Emission) -> Result<Stream> {
    let Pick { operator, times, direction, offsets_us, versions, first_filter, description } = pick;
    let slack_us = times.map_or(Ok(0), |times| slack_us(builder, sides, times))?;
    let changes = sides.streams[0].kind;
    let retractions = match changes {
        ChangeKind::Append => None,
        ChangeKind::Retract => Some((compared_columns(builder, join, sides, times.is_none())?, builder.consistency)),
    };

    let (left, left_edge) = sides.place(builder, 0, times.map(|[left, _]| left))?;
    let right_time = times.map(|[_, right]| right);
    let (right, mut right_edge) = match first_filter {
        Some(first) => versioned::place_filtered(builder, sides, first, right_time)?,
        None => sides.place(builder, 1, right_time)?,
    };
    let filter = first_filter.map(|_| right.width);

    if times.is_none() {
        let info = NodeInfo::default()
            .changes(sides.streams[1].kind)
            .detail(reworded("its watermark is ignored", "nobody waits for its watermark"));

        let edge = Edge { route: Route::Local, ..right_edge };
        right_edge.from = builder.add(StreamOp::Untimed, vec![edge], right.schema.clone(), info);
        right_edge.port = PORT_MAIN;
    }

    let node = builder.plan.next_id();
    let kind = join.join_type();
    let schema = output(builder, &sides.planned(builder, join)?, [&left, &right], kind)?;
    let plan = AsOfPlan {
        direction,
        versions,
        offsets_us,
        shows_offsets: matches!(join.kind, Kind::Probe(_)),
        is_outer: join.is_outer,
        condition: sides.condition(builder, [&left, &right])?,
        clock: if times.is_some() { Clock::Event } else { Clock::Processing },
        slack_us,
        late: if emission.wants_late && retractions.is_none() { late_rows(builder, node, [&left, &right]) } else { None },
        output: schema.inner().clone(),
        inputs: [left, right],
    };

    let bound = match direction {
        Direction::Backward if sides.keys.is_empty() => Retention::watermark("one right row stays".into()),
        Direction::Backward => Retention::keys("the newest right row of each key stays".into()),
        Direction::Forward => Retention::keys("a left row stays until its key has a later right row".into()),
        Direction::Nearest => Retention::keys("the newest right row of each key stays, and left rows whose key has none".into()),
    };

    let info = sides.info(kind).detail(description).changes(changes);
    let (info, roles) = match times {
        // A correction can have any age, so no time column remains.
        Some([left, right]) if retractions.is_some() => (
            info.time(format!("{}, {}", sides.name(0, left), sides.name(1, right)))
                .state("each left row with its match, and all versions", Retention::keys("every right row stays".into())),
            Vec::new(),
        ),
        None if retractions.is_some() => {
            (info.time("processing time").state("each left row with its match", bound), sides.streams[0].roles.clone())
        }
        Some([left, right]) => {
            let mut time = format!("{}, {}", sides.name(0, left), sides.name(1, right));
            if plan.delay_us() > 0 && direction == Direction::Backward {
                time += &format!(" (holds the watermark back by {})", length(plan.delay_us()));
            }
            // No watermark can wait for a row that looks ahead without a limit.
            let roles = roles_behind(&sides.streams[0], (direction == Direction::Backward).then_some(left), false);
            (info.time(time).state("rows of both sides until both watermarks have passed them", bound), roles)
        }
        None => (
            info.time("processing time").state(reworded("rows of the current epoch", "rows of the running epoch"), bound),
            sides.streams[0].roles.clone(),
        ),
    };

    builder.add(operator(AsOfOp { plan, filter, retractions }), vec![left_edge, right_edge], schema.inner().clone(), info);
    let mut joined = behind(builder, node, schema, roles, sides.shown(kind));
    if changes == ChangeKind::Retract && !matches!(join.kind, Kind::Probe(_)) {
        joined.unique_keys.clone_from(&sides.streams[0].unique_keys);
    }

    sides.without_identity(builder, join, joined)
}
