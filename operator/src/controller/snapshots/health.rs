//! Whether a job's automatic snapshots work.

use jiff::{SignedDuration, Timestamp};
use kube::ResourceExt;
use tiderace_crds::v1alpha1::{DesiredState, SnapshotPhase, StreamingJobStatus, StreamingSnapshot};

use super::cron::last_due;
use super::object::{created_at, has_ended, message_of, phase_of, trigger_of};
use crate::controller::decide::{Job, Reason, SNAPSHOT_FAILED};

/// How long after its due time a scheduled snapshot must have begun.
const DELAY_MAX: SignedDuration = SignedDuration::from_secs(3600);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Health {
    /// When the newest complete snapshot was requested.
    pub last_complete: Option<Timestamp>,
    /// It lasts until a later snapshot is complete.
    pub problem: Option<Reason>,
}

pub(super) fn health(job: &Job, status: &StreamingJobStatus, snapshots: &[StreamingSnapshot], now: Timestamp) -> Health {
    let in_phase = |phase: SnapshotPhase| snapshots.iter().filter(move |snapshot| phase_of(snapshot) == phase);
    let last_complete = in_phase(SnapshotPhase::Complete).map(created_at).max();
    let failures =
        in_phase(SnapshotPhase::Failed).filter(|one| trigger_of(one).is_some() && Some(created_at(one)) > last_complete);
    let failed = failures.max_by_key(|snapshot| created_at(snapshot)).map(|snapshot| {
        Reason::new(SNAPSHOT_FAILED, format!("the snapshot {} failed: {}", snapshot.name_any(), message_of(snapshot)))
    });

    let overdue = || {
        let runs = job.spec.state == DesiredState::Running && status.outcome.is_none();
        let started_at = status.deployed.as_ref().filter(|_| runs)?.started_at.0;
        let due = last_due(job.spec.snapshots.as_ref()?.schedule.as_ref()?, now.checked_sub(DELAY_MAX).ok()?)?;
        (due > started_at && Some(due) > last_complete && snapshots.iter().all(has_ended)).then(|| {
            Reason::new("SnapshotOverdue", format!("no snapshot was taken since one was due at {due}: see the job's events"))
        })
    };
    Health { last_complete, problem: failed.or_else(overdue) }
}
