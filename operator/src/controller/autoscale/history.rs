//! `status.autoscale.history`: records rescales and their results, and derives the limits that they set.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use tiderace_crds::v1alpha1::{AutoscaleStatus, Rescale, RescaleResult};

use super::Why;
use crate::controller::decide::{Event, after};

/// How many rescales the status keeps.
pub(super) const RESCALES_MAX: usize = 10;
/// The wait after a rescale was refused for lack of room or of a prerequisite. Trying again stops no worker.
const REFUSED_SECONDS: i64 = 600;
/// The wait after a rescale that cost a pause for nothing. It doubles with each recent one.
const BACKOFF_SECONDS: i64 = 3600;
const DOUBLINGS_MAX: usize = 4;
/// For how long a result counts as recent.
pub(super) const MEMORY: SignedDuration = SignedDuration::from_hours(24);

/// Why a rescale is given up.
#[derive(Clone, Debug)]
pub(crate) enum Setback {
    /// It cannot begin now.
    Blocked(String),
    /// The job cannot run at that size.
    Impossible(String),
    Failed(String),
    Cancelled(String),
}

pub(crate) fn in_progress(status: &mut AutoscaleStatus) -> Option<&mut Rescale> {
    status.history.last_mut().filter(|rescale| rescale.result == RescaleResult::InProgress)
}

/// Chooses the size `to`.
pub(crate) fn begin(status: &mut AutoscaleStatus, (from, to): (u32, u32), why: Why, message: String, now: Timestamp) -> Event {
    let text = format!("rescaling from {from} to {to} workers: {message}");
    let mut rescale = Rescale::new(Time(now), from, to);
    rescale.reason = why.name();
    rescale.message = message;
    status.history.push(rescale);
    status.history.drain(..status.history.len().saturating_sub(RESCALES_MAX));

    status.replicas = to;
    status.scale_down = None;
    status.reason = Why::Rescaling.name();
    status.message = text.clone();
    Event { is_warning: false, reason: if to > from { "ScalingUp" } else { "ScalingDown" }, message: text }
}

/// Records that rows flow at the new size, after this pause.
pub(crate) fn resume(status: &mut AutoscaleStatus, pause_seconds: u32) -> Option<Event> {
    let rescale = in_progress(status).filter(|rescale| rescale.pause_seconds.is_none())?;
    rescale.pause_seconds = Some(pause_seconds);
    let message = format!("rescaled from {} to {} workers with a pause of {pause_seconds} s", rescale.from, rescale.to);
    status.pause_seconds = Some(pause_seconds);
    Some(Event { is_warning: false, reason: "Rescaled", message })
}

/// Gives up the rescale in progress, and chooses the size `back`.
pub(crate) fn abandon(status: &mut AutoscaleStatus, setback: Setback, back: u32, now: Timestamp) -> Option<Event> {
    let (result, reason, verb, wait, why) = match setback {
        Setback::Blocked(why) => (RescaleResult::Refused, "RescaleRefused", "was refused", Some(REFUSED_SECONDS), why),
        Setback::Impossible(why) => (RescaleResult::Refused, "RescaleRefused", "was refused", Some(MEMORY.as_secs()), why),
        Setback::Failed(why) => {
            (RescaleResult::Failed, "RescaleFailed", "failed", Some(backoff_seconds(status, RescaleResult::Failed, now)), why)
        }
        Setback::Cancelled(why) => (RescaleResult::Cancelled, "RescaleCancelled", "was cancelled", None, why),
    };

    let rescale = in_progress(status)?;
    let message = format!("the rescale from {} to {} workers {verb}: {why}", rescale.from, rescale.to);
    rescale.result = result;
    rescale.result_message = Some(why);
    rescale.retry_at = wait.map(|seconds| Time(after(now, seconds)));
    status.replicas = back;
    status.reason = Why::Waiting.name();
    status.message = message.clone();
    Some(Event { is_warning: wait.is_some(), reason, message })
}

/// How long to wait after another rescale with this result.
pub(super) fn backoff_seconds(status: &AutoscaleStatus, result: RescaleResult, now: Timestamp) -> i64 {
    let same = status.history.iter().filter(|rescale| rescale.result == result).filter_map(|rescale| rescale.retry_at.as_ref());
    let is_recent = same.clone().any(|at| now.duration_since(at.0) < MEMORY);
    let doublings = if is_recent { same.count().min(DOUBLINGS_MAX) } else { 0 };
    BACKOFF_SECONDS << doublings
}

/// Forgets what was learned about a job that has changed since.
pub(crate) fn lift_limits(status: &mut AutoscaleStatus) {
    for rescale in &mut status.history {
        rescale.retry_at = None;
        rescale.capacity_rows_per_minute = None;
    }
}

/// The furthest size that earlier results allow on the way from `current` to `wanted`, and the rescale that sets that limit.
pub(super) fn limit(status: &AutoscaleStatus, current: u32, wanted: u32, now: Timestamp) -> Option<(u32, &Rescale)> {
    let grows = wanted > current;
    let in_force = status.history.iter().filter(|rescale| rescale.retry_at.as_ref().is_some_and(|at| at.0 > now));
    let limits = in_force.filter(|rescale| (rescale.to > rescale.from) == grows).map(|rescale| {
        // There may be room for some of the workers.
        let size =
            if grows && rescale.result == RescaleResult::Refused { rescale.from.midpoint(rescale.to) } else { rescale.from };
        (size.clamp(current.min(wanted), current.max(wanted)), rescale)
    });
    limits.rev().filter(|(size, _)| *size != wanted).min_by_key(|(size, _)| size.abs_diff(current))
}
