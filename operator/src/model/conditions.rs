//! Derives a job's conditions from its state.
//!
//! Ready, Running and PlanValid are always present. Reconciling and Stalled are present only while True, and never together:
//! tools keep waiting on Reconciling, which would be misleading for a job that needs intervention.

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};

/// The type of the condition, and the reason of the event, about state that a change dropped.
pub(crate) const STATE_DROPPED: &str = "StateDropped";
/// The type of the condition about automatic snapshots that fail or are overdue.
pub(crate) const SNAPSHOT_FAILING: &str = "SnapshotFailing";
/// The message size limit. The API server accepts 32 KiB, but that is more than anyone reads.
const MESSAGE_BYTES_MAX: usize = 4096;

/// The desired state of a condition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wanted {
    /// Its type.
    pub kind: &'static str,
    /// `True`, `False`, `Unknown`.
    pub status: &'static str,
    /// One word.
    pub reason: &'static str,
    /// A human-readable message.
    pub message: String,
}

/// Updates `old` to `wanted`. A condition keeps its transition time unless its status changes.
#[must_use]
pub fn transition(old: &[Condition], wanted: Vec<Wanted>, generation: i64, now: Timestamp) -> Vec<Condition> {
    wanted
        .into_iter()
        .map(|w| {
            let before = old.iter().find(|c| c.type_ == w.kind && c.status == w.status);
            let mut message = w.message;
            message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX));
            Condition {
                type_: w.kind.to_owned(),
                status: w.status.to_owned(),
                reason: w.reason.to_owned(),
                message,
                observed_generation: Some(generation),
                last_transition_time: before.map_or(Time(now), |c| c.last_transition_time.clone()),
            }
        })
        .collect()
}

/// The condition of that type.
#[must_use]
pub fn find<'a>(conditions: &'a [Condition], kind: &str) -> Option<&'a Condition> {
    conditions.iter().find(|c| c.type_ == kind)
}

/// Whether the condition of that type is True.
#[must_use]
pub fn is_true(conditions: &[Condition], kind: &str) -> bool {
    find(conditions, kind).is_some_and(|c| c.status == "True")
}
