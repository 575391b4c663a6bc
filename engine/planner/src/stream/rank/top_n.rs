//! Top-N, deduplication and `LIMIT`.

use std::collections::HashMap;

use datafusion::logical_expr::{FetchType, Limit, LogicalPlan, SkipType, Window, lit};

use super::bound::BoundedRank;
use super::{Partitioned, narrowed, partitioned_input, replay};
use crate::error::{Code, Result};
use crate::expr::plans::peel;
use crate::expr::{column_at, plain_column};
use crate::operators::rank::{RANKS_MAX, RankFunction, Ranks, Ties, TopNPlan};
use crate::settings::version::PlanRule;
use crate::stream::builder::Builder;
use crate::stream::emission::Emission;
use crate::stream::expiry::{self, Kept};
use crate::stream::op::StreamOp;
use crate::stream::phrase::reworded;
use crate::stream::plan::NodeInfo;
use crate::stream::plan::Retention;
use crate::stream::properties::{ChangeKind, Stream, TimeRole};
use crate::stream::{row_identity, temporal_filter, window_assign};

/// The Top-Ns of a job, so that each is planned once.
pub(crate) type Planned = HashMap<(Window, Ranks, Emission, bool), Stream>;

const FIRST: Ranks = Ranks { function: RankFunction::RowNumber, from: 1, to: 1, are_shown: false };

/// Plans a filter that bounds a rank, with the projection above it; `None` if the plan is something else.
pub(crate) fn bounded(builder: &mut Builder<'_>, plan: &LogicalPlan, emission: &Emission) -> Result<Option<Stream>> {
    let Some(BoundedRank { window, call, ranks, between, rest, above }) = BoundedRank::of(plan) else { return Ok(None) };
    let key = (window.clone(), ranks, builder.late.written(emission), builder.is_retry);
    let stream = match builder.top_ns.get(&key) {
        // Each statement needs its own path for late rows.
        Some(stream) if !key.2.wants_late && row_identity::is_reusable(builder, stream) => stream.clone(),
        _ => {
            let (stream, wants_late) = partitioned_input(builder, &window.input, &call.params.partition_by, emission)?;
            let mut rows =
                Partitioned::with_window_end(builder, stream, &call.params.partition_by, &call.params.order_by, emission)?;
            rows.wants_late = wants_late;
            let ranked = top_n(builder, rows, ranks, emission)?;
            row_identity::note(builder, &ranked, None);
            ranked
        }
    };
    builder.top_ns.insert(key, stream.clone());

    let rank = if ranks.are_shown { column_at(&stream.schema, stream.roles.len() - 1) } else { lit(ranks.from as i64) };
    let stream = narrowed(builder, stream, vec![rank], &window.schema)?;
    let mut stream = replay(builder, stream, &between)?;
    if let Some(rest) = rest {
        stream = temporal_filter::filter(builder, stream, &rest)?;
    }

    replay(builder, stream, above.as_slice()).map(Some)
}

/// If the plan keeps the last row of each key by event time, returns the input rows, each a version of its key, in the plan's
/// columns. The deduplication itself skips versions that are superseded before it emits them.
/// Also returns how many of the stream's steps come before the deduplication.
pub(crate) fn versions(builder: &mut Builder<'_>, plan: &LogicalPlan) -> Result<Option<(Stream, usize)>> {
    let (steps, _) = peel(plan, true);
    let Some(lowest) = steps.iter().position(|step| matches!(step, LogicalPlan::Filter(_))) else { return Ok(None) };
    let Some(found) = BoundedRank::of(steps[lowest]).filter(|found| found.ranks == FIRST) else { return Ok(None) };
    let [order] = found.call.params.order_by.as_slice() else { return Ok(None) };

    let mut stream = builder.build(&found.window.input, &Emission::default())?;
    let at = |expr| plain_column(expr).and_then(|column| stream.schema.maybe_index_of_column(column));
    let is_latest = !order.asc && at(&order.expr).is_some_and(|time| stream.roles[time] == TimeRole::Event);
    if !is_latest || stream.kind != ChangeKind::Append {
        return Ok(None);
    }

    let Some(key) = found.call.params.partition_by.iter().map(at).collect::<Option<Vec<_>>>() else {
        return Err(builder.unsupported(
            Code::UnsupportedJoin,
            "a versioned view must be partitioned by columns",
            "compute the key before the deduplication",
        ));
    };

    stream.unique_keys = vec![key];
    let steps_before = stream.steps.len();
    let stream = narrowed(builder, stream, vec![lit(1_i64)], &found.window.schema)?;
    let mut stream = replay(builder, stream, &found.between)?;
    if let Some(rest) = &found.rest {
        stream = temporal_filter::filter(builder, stream, rest)?;
    }

    Ok(Some((replay(builder, stream, &steps[lowest + 1..])?, steps_before)))
}

/// `[ORDER BY …] LIMIT n OFFSET m`.
pub(crate) fn limit(builder: &mut Builder<'_>, limit: &Limit, emission: &Emission) -> Result<Stream> {
    let (Ok(SkipType::Literal(skip)), Ok(FetchType::Literal(fetch))) = (limit.get_skip_type(), limit.get_fetch_type()) else {
        let what = "LIMIT and OFFSET must be non-negative constants";
        return Err(builder.unsupported(Code::InvalidArgument, what, "for example, LIMIT 10 OFFSET 20"));
    };

    if (skip, fetch) == (0, None) {
        return builder.build(&limit.input, emission);
    }

    let ranks = Ranks { from: skip as u64 + 1, to: fetch.map_or(u64::MAX, |fetch| skip as u64 + fetch as u64), ..FIRST };
    let (above, below, order) = match peel(&limit.input, false) {
        (above, LogicalPlan::Sort(sort)) => (above, &sort.input, sort.expr.as_slice()),
        _ => (Vec::new(), &limit.input, [].as_slice()),
    };
    let (stream, _) = partitioned_input(builder, below, &[], emission)?;

    let mut rows = Partitioned::new(builder, stream, &[], order, &[])?;
    if ranks.to > RANKS_MAX && !rows.is_by_arrival() && rows.is_bounded(builder) {
        rows.sort_in_the_end(builder)?;
    }

    if ranks.to > RANKS_MAX && !rows.is_by_arrival() {
        let what = format!(
            "over unbounded input that is sorted or changing, LIMIT is required and LIMIT plus OFFSET must be at most {RANKS_MAX}"
        );
        return Err(builder.unsupported(
            Code::UnsupportedOrder,
            &what,
            "select fewer rows, or create a materialized view and sort when you query it",
        ));
    }

    let stream = top_n(builder, rows, ranks, emission)?;
    let stream = narrowed(builder, stream, Vec::new(), below.schema())?;
    replay(builder, stream, &above)
}

/// Chooses the operator.
fn top_n(builder: &mut Builder<'_>, mut rows: Partitioned, ranks: Ranks, emission: &Emission) -> Result<Stream> {
    if ranks.from > ranks.to {
        return Ok(rows.stream.filter(&lit(false)));
    }

    let append_only = rows.stream.kind == ChangeKind::Append;
    let window = rows.window(emission);
    let is_numbered = ranks.function == RankFunction::RowNumber;
    let deduplicates = ranks == FIRST && !rows.by.keys.is_empty();

    let time = match rows.by.order[..] {
        [(column, options)] if append_only && matches!(rows.stream.roles[column], TimeRole::Event | TimeRole::Processing) => {
            Some(options)
        }
        // All rows of a window have the same `window_time`, so arrival decides.
        [(column, options)]
            if append_only
                && window.is_some()
                && matches!(rows.stream.roles[column], TimeRole::WindowTime(_))
                && builder.uses(PlanRule::ConsistentTies) =>
        {
            Some(options)
        }
        _ => None,
    };

    let waits = deduplicates && time.is_some() && window.is_none() && !emission.mode.shows_open_windows();
    let sorted_by = rows.time_order().filter(|_| waits);
    let output = ranks.output_schema(&rows.by.input);
    let counts = sorted_by.is_some() || is_numbered && window.is_none() && rows.is_by_arrival();

    let mut stream = if counts {
        if let Some(clock) = sorted_by {
            rows.sort_by_time(builder, clock)?;
        }
        let by = rows.by.clone();
        let info = info(ranks).state(reworded("a row count", "how many rows have come"), rows.bound("one number"));

        rows.extend(builder, info, &output, None, StreamOp::FirstRows { by, ranks })?
    } else {
        let ties = match time.filter(|_| is_numbered) {
            Some(options) if options.descending => Ties::Newest,
            Some(_) => Ties::Oldest,
            None => Ties::ByRow,
        };

        let bound = match window {
            Some(_) => Retention::watermark("a window is forgotten when the watermark passes its end".into()),
            None if !append_only => Retention::keys("every current row of its input".into()),
            None if !is_numbered => Retention::keys(format!("all rows up to rank {}{}", ranks.to, rows.for_each())),
            None if ranks.to == 1 => rows.bound("one row"),
            None => rows.bound(&format!("{} rows", ranks.to)),
        };

        let kept = if append_only { "the best rows" } else { "the best rows, and the others to replace them" };
        let op = match window {
            // Checkpoints identify state by the operator's name, and the same query has other state without the implied window.
            Some(_) if rows.has_implied_window => StreamOp::WindowTopN,
            _ if deduplicates => StreamOp::Deduplicate,
            _ => StreamOp::TopN,
        };

        let info = info(ranks).state(kept, bound);
        let info = if window.is_some() { info.detail("emits on window close") } else { info.changes(ChangeKind::Retract) };
        let plan = TopNPlan { by: rows.by.clone(), ranks, ties, append_only, window, consistency: builder.consistency };
        let start = window.and_then(|_| window_assign::start_of(&rows.stream.roles, rows.by.keys.iter().copied()));

        // The last row by event time is emitted when it arrives, so its time remains event time, as in a changelog.
        rows.hold(window.or_else(|| (deduplicates && ties == Ties::Newest).then(|| rows.clock(rows.by.order[0].0))?));
        let ranked = rows.extend(builder, info, &output, window, op(plan))?;
        builder.plan[ranked.node].window_start = start;
        ranked
    };

    if window.is_none() {
        let kept = match (append_only, is_numbered) {
            (false, _) => Kept::Changing,
            (true, false) => Kept::Growing,
            (true, true) if counts && deduplicates => Kept::Seen,
            (true, true) => Kept::Fixed,
        };
        expiry::apply(builder, &rows.by.keys, kept)?;
    }

    // An expired key can be emitted again, in addition to its final row.
    let repeats_keys = counts && expiry::ttl_us(builder, &rows.by.keys).is_some();
    if is_numbered && !repeats_keys && (ranks.are_shown || ranks.from == ranks.to && !rows.by.keys.is_empty()) {
        let rank = ranks.are_shown.then_some(rows.by.input.fields().len());
        stream.unique_keys.insert(0, rows.by.keys.iter().copied().chain(rank).collect());
    }

    Ok(stream)
}

fn info(ranks: Ranks) -> NodeInfo {
    let function = match ranks.function {
        RankFunction::RowNumber => "row_number()",
        RankFunction::Rank => "rank()",
        RankFunction::DenseRank => "dense_rank()",
    };

    let detail = match (ranks.from, ranks.to) {
        (from, u64::MAX) => format!("{function} >= {from}"),
        (from, to) if from == to => format!("{function} = {to}"),
        (1, to) => format!("{function} <= {to}"),
        (from, to) => format!("{function} BETWEEN {from} AND {to}"),
    };
    NodeInfo::default().detail(detail).shown(ranks.are_shown.then(|| function.to_owned()).as_slice())
}
