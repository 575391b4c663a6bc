//! How far a plan depends on the job's clock.

use super::op::StreamOp;
use super::plan::StreamPlan;
use crate::operators::chain::FusedChain;
use crate::operators::time_join;
use crate::operators::window::{WindowSource, WindowTime};
use crate::runtime::ClockUse;

pub(crate) fn of(plan: &StreamPlan) -> ClockUse {
    let is_in_rows = plan.iter().any(|(_, node)| match &node.op {
        StreamOp::Source(source) => source.spec.chain.as_ref().is_some_and(FusedChain::uses_time),
        StreamOp::Chain { chain, .. } => chain.uses_time(),
        _ => false,
    });

    match plan.iter().any(|(_, node)| keeps_time(&node.op, is_in_rows)) {
        true => ClockUse::State,
        false if is_in_rows => ClockUse::Rows,
        false => ClockUse::None,
    }
}

/// Whether its state relies on a clock that never goes back. `is_in_rows`: any column may be made of the clock.
pub(crate) fn keeps_time(op: &StreamOp, is_in_rows: bool) -> bool {
    use StreamOp as Op;

    match op {
        Op::Source(source) => source.spec.watermark.is_some() && source.spec.chain.as_ref().is_some_and(FusedChain::uses_time),
        Op::WindowAssign { time, .. } => *time == WindowTime::Processing,
        Op::WindowAggregate { plan, .. } => {
            matches!(
                plan.windows,
                WindowSource::Assign { time: WindowTime::Processing, .. } | WindowSource::Attached { processing: true, .. }
            )
        }
        Op::SessionAssign(plan) | Op::SessionAggregate { plan, .. } => plan.clock.is_processing,
        Op::IntervalJoin(plan) => plan.clock == time_join::Clock::Processing,
        Op::TimeSort { clock, .. } | Op::RunningOver { clock: Some(clock), .. } => clock.is_processing,
        Op::MatchRecognize(plan) => plan.clock.is_processing,
        Op::TemporalFilter(_) => true,
        Op::RowTimes { .. } | Op::TopN(_) | Op::Deduplicate(_) | Op::ChangingOver { .. } => is_in_rows,
        Op::Values(_) | Op::Sink(_) | Op::Materialize(_) | Op::Chain { .. } | Op::Union | Op::Unnest(_) | Op::Untimed => false,
        Op::UpsertOrder(_) | Op::UpsertNormalize { .. } | Op::KnownRows { .. } => false,
        Op::RestoreMetadata { .. } | Op::DeletedKeys(_) | Op::LastChanges(_) | Op::UpsertMaterialize { .. } => false,
        Op::NetChanges | Op::EmitEvery { .. } | Op::EmitAfterWatermark { .. } => false,
        Op::GroupAggregate(_) | Op::Distinct(_) | Op::LocalAggregate(_) => false,
        Op::LocalDistinct { .. } | Op::DistinctCount { .. } => false,
        Op::Join(_) | Op::CrossJoin(_) | Op::WindowJoin(_) | Op::Intersect(_) | Op::Except(_) => false,
        Op::Index { .. } | Op::IndexLookup(_) | Op::DeltaJoin(_) => false,
        Op::AsOfJoin(_) | Op::TemporalProbe(_) | Op::TemporalJoin(_) | Op::LookupJoin(_) | Op::BroadcastJoin(_) => false,
        Op::FinalSort { .. } | Op::FirstRows { .. } | Op::WindowTopN(_) | Op::RunningOver { .. } => false,
    }
}
