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
fn keeps_time(op: &StreamOp, is_in_rows: bool) -> bool {
    match op {
        StreamOp::Source(source) => {
            source.spec.watermark.is_some() && source.spec.chain.as_ref().is_some_and(FusedChain::uses_time)
        }
        StreamOp::WindowAssign { time, .. } => *time == WindowTime::Processing,
        StreamOp::WindowAggregate { plan, .. } => {
            matches!(
                plan.windows,
                WindowSource::Assign { time: WindowTime::Processing, .. } | WindowSource::Attached { processing: true, .. }
            )
        }
        StreamOp::SessionAssign(plan) | StreamOp::SessionAggregate { plan, .. } => plan.clock.is_processing,
        StreamOp::IntervalJoin(plan) => plan.clock == time_join::Clock::Processing,
        StreamOp::TimeSort { clock, .. } | StreamOp::RunningOver { clock: Some(clock), .. } => clock.is_processing,
        StreamOp::TemporalFilter(_) => true,
        StreamOp::RowTimes { .. } | StreamOp::TopN(_) | StreamOp::Deduplicate(_) | StreamOp::ChangingOver { .. } => is_in_rows,
        _ => false,
    }
}
