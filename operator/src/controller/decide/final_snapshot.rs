//! The snapshot of a job that is being deleted. It is taken between the drain and the end of the pods.

use jiff::Timestamp;
use tiderace_crds::v1alpha1::{OperationKind, StreamingJobStatus};

use super::order::has_checkpoint;
use super::{Event, Job, Pass, REQUEUE_MS, StateAction, after};
use crate::controller::snapshots::FinalSnapshot;
use crate::model::names;

/// How long after its drain timeout a deletion waits for the snapshot, in seconds.
const SNAPSHOT_SECONDS: i64 = 900;

/// The name of the job's final snapshot, if its deletion needs one.
pub(crate) fn final_snapshot_name(job: &Job, status: &StreamingJobStatus) -> Option<String> {
    let is_needed = job.deleted_at.is_some() && job.spec.has_final_snapshot() && has_checkpoint(status);
    is_needed.then(|| names::snapshot(&job.name, "final", &job.uid))
}

impl Pass<'_> {
    /// When a deletion whose drain ends at `deadline` stops waiting for its workers.
    pub(super) fn snapshot_deadline(&self, deadline: Timestamp) -> Timestamp {
        if final_snapshot_name(self.job, &self.status).is_some() { after(deadline, SNAPSHOT_SECONDS) } else { deadline }
    }

    /// Whether the final snapshot exists, and so the drain is over.
    pub(super) fn awaits_final_snapshot(&self) -> bool {
        self.status.operation.as_ref().is_some_and(|operation| operation.kind == OperationKind::Delete)
            && self.observed.change.snapshots.final_snapshot.is_some()
    }

    /// Whether the volumes hold state that the manifest wanted a snapshot of, and that has none.
    pub(super) fn lacks_final_snapshot(&self) -> bool {
        final_snapshot_name(self.job, &self.status).is_some()
            && self.observed.change.snapshots.final_snapshot != Some(FinalSnapshot::Complete)
    }

    /// Takes the final snapshot; returns whether the deletion may continue.
    pub(super) fn take_final_snapshot(&mut self, until: Timestamp) -> bool {
        let Some(name) = final_snapshot_name(self.job, &self.status) else { return true };
        let has_worker = self.observed.pods.iter().any(|pod| pod.is_running && !pod.is_deleting);
        let why = match &self.observed.change.snapshots.final_snapshot {
            Some(FinalSnapshot::Complete) => return true,
            Some(FinalSnapshot::Failed(why)) => why.clone(),
            _ if !has_worker => "no worker is running".to_owned(),
            _ if self.observed.namespace_is_terminating => "the namespace is being deleted".to_owned(),
            _ if self.now >= until => format!("it was not complete within {SNAPSHOT_SECONDS} s"),
            None if self.is_snapshot_rejected() => "the API server rejected the StreamingSnapshot".to_owned(),
            found @ (None | Some(FinalSnapshot::Pending)) => {
                self.state_actions.extend(found.is_none().then_some(StateAction::SnapshotFinal { name }));
                self.requeue_with_backoff(REQUEUE_MS);
                return false;
            }
        };

        let message = format!("the final snapshot {name} was not taken, so the job's volumes are kept: {why}");
        self.events.push(Event { is_warning: true, reason: "FinalSnapshotSkipped", message });
        true
    }
}
