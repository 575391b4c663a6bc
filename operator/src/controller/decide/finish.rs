//! A finished job stays finished, and keeps its pod for a while, with its log and files.

use jiff::Timestamp;

use super::{Action, Pass, REQUEUE_MS, after};

impl Pass<'_> {
    /// Whether a changed manifest leaves a finished job as it is. A new image or more memory is no reason to write its rows again.
    pub(super) fn stays_finished(&self) -> bool {
        let is_restart_wanted = self.job.restart_nonce.is_some() && self.job.restart_nonce != self.status.restart_nonce;
        self.observed.is_same_computation && self.status.outcome.is_some() && !is_restart_wanted
    }

    /// Whether the pod of a job that finished `at` stays for now; ensures that no other worker is started in its place.
    pub(super) fn keeps_output(&mut self, at: Timestamp) -> bool {
        let end = after(at, i64::from(self.job.spec.pod_ttl_seconds()));
        // A pod that has never run is a replacement for the one that had the output.
        let has_output = self.pod().is_some_and(|pod| pod.is_running || pod.restarts > 0);
        if self.now >= end || !has_output {
            return false;
        }

        if let Some(set) = self.observed.set.as_ref().filter(|set| !set.is_held && !set.is_deleting) {
            self.actions.push(Action::HoldSet { seen: set.resource_version.clone() });
            self.requeue(REQUEUE_MS);
        }
        self.requeue_at(end);
        true
    }
}
