//! How far a job is with a rollout, as a function of its status. Its turn and its failure are decided elsewhere.

use tiderace_crds::v1alpha1::{DesiredState, OutcomeKind, Rollout, RolloutStage, StreamingJobStatus};

use super::Settings;
use crate::controller::decide::{UNDER_REPLICATED, WORKER_MISSING, allows_dropping, is_true, worker_count};
use crate::model::Job;

/// Whether no change is in progress, and the last one has proven that it runs.
pub(super) fn is_settled(status: &StreamingJobStatus) -> bool {
    let is_stable = status.deployed.as_ref().is_some_and(|deployed| status.stable_revision.as_ref() == Some(&deployed.revision));
    is_stable && status.operation.is_none()
}

fn is_restart_requested(job: &Job, status: &StreamingJobStatus) -> bool {
    job.restart_nonce.is_some() && job.restart_nonce != status.restart_nonce
}

/// Whether the job is so healthy that a failure would be the rollout's.
pub(super) fn is_ready(job: &Job, status: &StreamingJobStatus) -> bool {
    let is = |condition| is_true(&status.conditions, condition);
    let is_as_wanted = status.observed_generation == Some(job.generation) && job.spec.replicas == worker_count(&status.workers);
    let is_whole = is("Ready") && is("Running") && !is(WORKER_MISSING) && !is(UNDER_REPLICATED);
    is_settled(status) && is_as_wanted && is_whole && !is_restart_requested(job, status)
}

/// The job's rollout, if the newest inputs have `changes` from the deployed ones and give `revision`.
pub(super) fn next(
    settings: &Settings,
    job: &Job,
    status: &StreamingJobStatus,
    changes: Vec<String>,
    revision: String,
) -> Option<Rollout> {
    let has_finished = status.outcome.as_ref().is_some_and(|outcome| outcome.kind == OutcomeKind::Finished);
    if has_finished || job.spec.state != DesiredState::Running || job.deleted_at.is_some() {
        return None;
    }

    // The new inputs are deployed, but may still be rolled back.
    let before = status.rollout.as_ref().filter(|_| settings.is_on());
    if changes.is_empty() {
        return before.filter(|before| has_begun(before) && !is_settled(status)).cloned();
    }

    let is_same = before.is_some_and(|before| before.changes == changes);
    let stage = match before.map(|before| before.stage) {
        _ if !settings.is_on() => RolloutStage::Outdated,
        Some(RolloutStage::Running) => RolloutStage::Running,
        Some(RolloutStage::Failed) if is_same && !is_restart_requested(job, status) => return before.cloned(),
        // What could not be rolled back never becomes ready for a turn.
        Some(RolloutStage::Failed) if !is_same && !is_settled(status) => RolloutStage::Running,
        Some(RolloutStage::NeedsConsent)
            if before.is_some_and(|before| before.revision == revision) && !allows_dropping(&job.spec, &revision) =>
        {
            return before.cloned();
        }
        _ if settings.is_paused => RolloutStage::Paused,
        _ => RolloutStage::Waiting,
    };
    Some(Rollout::new(stage, changes, revision))
}

fn has_begun(rollout: &Rollout) -> bool {
    matches!(rollout.stage, RolloutStage::Running | RolloutStage::Failed)
}
