//! Finds interval joins among plain ones.

use datafusion::common::NullEquality;
use datafusion::logical_expr::{Expr, Join};

use super::bounds::Bounds;
use super::length;
use super::sides::{Sides, behind, clock_of, is_padded, late_rows, output, position, roles_behind, shown_sides};
use crate::error::Result;
use crate::operators::time_join::{Clock, IntervalPlan};
use crate::settings::version::PlanRule;
use crate::stream::builder::Builder;
use crate::stream::emission::Emission;
use crate::stream::op::StreamOp;
use crate::stream::plan::Retention;
use crate::stream::properties::{ChangeKind, Stream, TimeRole};

/// Plans `join` if its inputs are append-only and it bounds the distance of a time column of each in both directions.
pub(crate) fn plan(builder: &mut Builder<'_>, join: &Join, emission: &Emission) -> Result<Option<Stream>> {
    let streams = crate::stream::join::plan_inputs(builder, join)?;
    if join.null_aware || streams.iter().any(|side| side.kind != ChangeKind::Append) {
        return Ok(None);
    }

    // The sides of INTERSECT and EXCEPT may have the same names.
    let Ok(mut sides) = Sides::new(builder, streams, join.filter.as_ref()) else { return Ok(None) };
    sides.keys = join.on.iter().map(|(left, right)| [left.clone(), right.clone()]).collect();
    sides.nulls_match = join.null_equality == NullEquality::NullEqualsNull;
    if is_window_join(&sides) {
        return Ok(None);
    }

    let explicit = narrowest(&sides, false);
    let implied = narrowest(&sides, true);
    let is_implied =
        implied != explicit && builder.uses_implied_bound(explicit.is_none() && !crate::stream::join::ttl::is_hinted(join));
    let Some(Interval { times, least_us, most_us, clock, slack_us }) = (if is_implied { implied } else { explicit }) else {
        return Ok(None);
    };

    let width = sides.width(0);
    sides
        .residual
        .retain(|part| !Bounds::of(part, &sides.pairs, width).is_some_and(|bounds| bounds.are_exact && bounds.times == times));

    let (left, left_edge) = sides.place(builder, 0, Some(times[0]))?;
    let (right, right_edge) = sides.place(builder, 1, Some(times[1]))?;
    let node = builder.plan.next_id();
    let kind = join.join_type;
    let schema = output(builder, &join.schema, [&left, &right], kind)?;
    let plan = IntervalPlan {
        kind,
        distance_us: least_us..=most_us,
        condition: sides.condition(builder, [&left, &right])?,
        clock,
        slack_us,
        late: if emission.wants_late && clock == Clock::Event { late_rows(builder, node, [&left, &right]) } else { None },
        output: schema.inner().clone(),
        inputs: [left, right],
    };

    let (by, delay) = match clock {
        Clock::Event => ("both watermarks are", format!("holds the watermark back by {}", length(plan.delay_us()))),
        Clock::Processing => ("the clock is", "processing time".to_owned()),
    };

    let [left_kept, right_kept] = [0, 1].map(|side| length(plan.reach_us(side)));
    let info = sides
        .info(kind)
        .time(format!(
            "{} - {} from {} to {} ({delay})",
            sides.name(1, times[1]),
            sides.name(0, times[0]),
            length(least_us),
            length(most_us)
        ))
        .state(
            "rows of both sides",
            Retention::watermark(format!("a left row expires when {by} {left_kept} past it, a right row at {right_kept}")),
        );

    builder.add(StreamOp::IntervalJoin(plan), vec![left_edge, right_edge], schema.inner().clone(), info);
    let roles = shown_sides(kind).iter().flat_map(|side| {
        let mut roles = roles_behind(&sides.streams[*side], Some(times[*side]), is_padded(kind, *side));
        if roles[times[*side]] == TimeRole::Event && is_padded(kind, *side) && builder.uses(PlanRule::NullableTime) {
            roles[times[*side]] = TimeRole::PaddedEvent;
        }
        roles
    });

    let roles = roles.collect();
    Ok(Some(behind(builder, node, schema, roles, sides.shown(kind))))
}

#[derive(PartialEq)]
struct Interval {
    times: [usize; 2],
    least_us: i64,
    most_us: i64,
    clock: Clock,
    slack_us: i64,
}

/// Of the pairs of time columns that are bounded in both directions, the one that needs the least state.
fn narrowest(sides: &Sides, with_implied: bool) -> Option<Interval> {
    let bounds_of = |part: &Expr| {
        let pairs = &sides.pairs;
        let width = sides.width(0);
        Bounds::of(part, pairs, width).or_else(|| Bounds::of_seconds(part, pairs, width).filter(|_| with_implied))
    };

    let clock_of = |role: TimeRole| match role {
        // A window's start is at most its length below the watermark.
        TimeRole::WindowStart(id) if with_implied && !id.is_processing => Some((Clock::Event, id.length_us?)),
        _ => clock_of(role),
    };

    let equalities: Vec<Expr> =
        sides.keys.iter().filter(|_| !sides.nulls_match).map(|[left, right]| left.clone().eq(right.clone())).collect();
    let all: Vec<Bounds> = sides.residual.iter().chain(&equalities).filter_map(bounds_of).collect();
    let intervals = all.iter().filter_map(|&Bounds { times, .. }| {
        let both = all.iter().copied().filter(|bounds| bounds.times == times).reduce(Bounds::and)?;
        let left = clock_of(sides.streams[0].roles[times[0]])?;
        let right = clock_of(sides.streams[1].roles[times[1]])?;
        let interval =
            Interval { times, least_us: both.least_us?, most_us: both.most_us?, clock: left.0, slack_us: left.1.max(right.1) };
        (left.0 == right.0).then_some(interval)
    });
    intervals.min_by_key(|interval| interval.most_us - interval.least_us)
}

fn is_window_join(sides: &Sides) -> bool {
    let is_bound = |(expr, side): (&Expr, &Stream)| {
        let role = position(expr, &side.schema).map(|at| side.roles[at]);
        matches!(role, Some(TimeRole::WindowStart(_) | TimeRole::WindowEnd(_) | TimeRole::WindowTime(_)))
    };
    sides.keys.iter().any(|key| key.iter().zip(&sides.streams).all(is_bound))
}
