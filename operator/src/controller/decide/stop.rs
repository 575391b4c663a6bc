//! Steps that take workers down.

use jiff::SignedDuration;
use tiderace_crds::admin::{StopMode, WorkerState};
use tiderace_crds::v1alpha1::{Operation, OperationKind, Retention, Step};

use super::verdict::Verdict;
use super::{
    Action, DELETION_GRACE_SECONDS, DRAIN_SECONDS, Event, Pass, RECHECK_MS, REQUEUE_MS, UNREACHABLE_SECONDS, Worker, after,
    has_checkpoint, starts_workers,
};

/// How often workers that keep their pods are asked at first whether they have stopped, in milliseconds. It adds to their pause.
const IN_PLACE_RECHECK_MS: u64 = 50;
/// For how long they are asked that often.
const QUICK_STOP: SignedDuration = SignedDuration::from_secs(3);

impl Pass<'_> {
    /// The step Draining: the worker flushes the rows it has read to the sinks, within a time limit.
    pub(super) fn drain(&mut self, operation: &Operation, verdict: &Verdict) {
        let limit = SignedDuration::from_secs(DRAIN_SECONDS);
        if self.is_drained(operation, limit) {
            self.report_unsent(self.job.spec.has_durable_storage());
            self.report_incomplete_stop(operation);
            self.step(if operation.in_place && self.have_all_stopped(operation) { Step::Starting } else { Step::Stopping });
            let operation = self.status.operation.clone().unwrap_or_else(|| operation.clone());
            return self.take_step(&operation, verdict);
        }

        let is_early = self.in_step_for(operation) < QUICK_STOP;
        self.requeue(if operation.in_place && is_early { IN_PLACE_RECHECK_MS } else { RECHECK_MS });
    }

    /// How the workers are stopped. A change that is taken back must not write a checkpoint now: the revision before it then
    /// resumes exactly where it stopped.
    pub(super) fn stop_mode(&self, operation: &Operation) -> StopMode {
        let goes_back = operation.order.is_some() && operation.target_revision.as_ref().is_some_and(|to| self.returns_to(to));
        if goes_back && self.is_uncommitted() { StopMode::Cancel } else { StopMode::Drain }
    }

    /// Says so if running workers did not confirm their final checkpoint. The one before it is as valid, so the operation goes on.
    fn report_incomplete_stop(&mut self, operation: &Operation) {
        let runs = self.observed.pods.iter().any(|pod| pod.epoch == operation.from_epoch && pod.is_running && !pod.is_deleting);
        let why = match self.reported.map(|reported| (reported.state, &reported.error)) {
            _ if !runs || !has_checkpoint(&self.status) => return,
            Some((WorkerState::Stopped | WorkerState::Finished, _)) => return,
            // The message may quote a row.
            Some((WorkerState::Failed, Some(error))) => format!("they failed with {}", error.code),
            Some((WorkerState::Failed, None)) => "they failed".to_owned(),
            Some(_) => format!("they did not stop within {DRAIN_SECONDS} s"),
            None => "they do not respond".to_owned(),
        };

        let message = format!(
            "the workers confirmed no final checkpoint, because {why}. The job resumes from its last complete checkpoint, and reads \
             the input since then again"
        );
        self.events.push(Event { is_warning: true, reason: "StopIncomplete", message });
    }

    /// Whether draining is over; if not, orders the worker to stop.
    fn is_drained(&mut self, operation: &Operation, limit: SignedDuration) -> bool {
        let waited = self.in_step_for(operation);
        let can_drain = self.observed.pods.iter().any(|p| p.epoch == operation.from_epoch && p.is_running && !p.is_deleting);
        if !can_drain || waited > limit {
            return true;
        }
        if self.has_several() {
            return self.have_all_drained(operation, waited);
        }

        match &self.observed.worker {
            Worker::Status(reported) if reported.epoch == operation.from_epoch => match reported.state {
                WorkerState::Stopped | WorkerState::Finished | WorkerState::Failed => return true,
                WorkerState::Draining => {}
                WorkerState::Starting | WorkerState::Running => {
                    let operation_id = operation.id.clone();
                    let mode = self.stop_mode(operation);
                    self.actions.push(Action::StopWorker { operation_id, epoch: operation.from_epoch, mode });
                }
            },
            // SIGTERM makes it drain too, within its pod's grace period.
            Worker::Status(_) | Worker::None | Worker::Unreachable(_) => {
                return waited > SignedDuration::from_secs(UNREACHABLE_SECONDS);
            }
        }

        false
    }

    /// The step Stopping: waits until no pod is left, but those of absent workers.
    pub(super) fn stop(&mut self, operation: &Operation, verdict: &Verdict) {
        if let Some(operation) = &mut self.status.operation {
            operation.in_place = false;
        }
        self.scale_down();

        let is_down = self.observed.set.as_ref().is_none_or(|set| set.replicas == 0);
        if !is_down || !self.observed.pods.iter().all(|pod| pod.is_deleting && self.is_absent(self.ordinal(pod))) {
            return self.requeue_with_backoff(REQUEUE_MS);
        }

        if operation.kind == OperationKind::Suspend {
            if let Some(deployed) = &mut self.status.deployed {
                deployed.suspended = true;
            }
            if self.status.outcome.as_ref().is_some_and(|o| o.kind == tiderace_crds::OutcomeKind::Failed) {
                self.status.outcome = None;
            }
            return self.done();
        }

        if !starts_workers(operation.kind) {
            return self.done();
        }

        self.step(Step::BackingOff);
        let operation = self.status.operation.clone().unwrap_or_else(|| operation.clone());
        self.wait_to_start(&operation, verdict);
    }

    pub(super) fn scale_down(&mut self) {
        let is_alone = self.observed.set.is_none() && self.observed.foreign.is_none();
        if self.observed.pods.iter().any(|pod| !pod.is_deleting && (is_alone || pod.is_stray)) {
            // Somebody deleted the StatefulSet and left its pods, or removed their labels.
            self.actions.push(Action::DeletePods);
        }
        if let Some(set) = self.observed.set.as_ref().filter(|set| set.replicas > 0 && !set.is_deleting) {
            self.actions.push(Action::ScaleDown { seen: set.resource_version.clone() });
        }
    }

    /// Handles the job's deletion, in bounded time regardless of its workers.
    pub(super) fn delete(&mut self) {
        let Some(deleted_at) = self.job.deleted_at else { return };
        if self.job.is_orphaning || (self.observed.is_orphaned && self.status.deployed.is_some()) {
            // `--cascade=orphan`: the worker keeps running, and a job of the same name adopts it.
            return self.actions.push(Action::RemoveFinalizer);
        }

        let timeout = self.job.spec.deletion.clone().unwrap_or_default().timeout_seconds;
        if self.status.operation.as_ref().is_none_or(|o| o.kind != OperationKind::Delete) {
            self.begin(OperationKind::Delete, Step::Draining, "the job was deleted");
        }
        let Some(mut operation) = self.status.operation.clone() else { return };

        // If no operator was running at the time of the deletion, the timeout starts when one notices it.
        let deadline = after(deleted_at.max(operation.started_at.0), i64::from(timeout));
        let last = after(self.snapshot_deadline(deadline), DELETION_GRACE_SECONDS);
        self.give_up_sinks(&operation, deadline);

        if operation.step == Step::Draining {
            let is_overdue = self.now >= deadline;
            let is_drained = self.awaits_final_snapshot();
            if !is_overdue
                && !is_drained
                && !self.observed.namespace_is_terminating
                && !self.is_drained(&operation, SignedDuration::from_secs(i64::from(timeout)))
            {
                self.requeue_at(deadline);
                return self.requeue(RECHECK_MS);
            }

            if !self.take_final_snapshot(self.snapshot_deadline(deadline)) {
                return;
            }

            let has_stopped = is_drained && self.reported.is_none_or(|reported| reported.state == WorkerState::Stopped);
            if is_overdue && !has_stopped && self.observed.pods.iter().any(|p| p.is_running) {
                let message =
                    format!("the worker did not drain within deletion.timeoutSeconds ({timeout} s): stopping it anyway");
                self.events.push(Event { is_warning: true, reason: "DrainSkipped", message });
            }
            self.step(Step::Stopping);
            operation.step = Step::Stopping;
        }

        if operation.step == Step::Stopping {
            self.scale_down();
            let is_down = self.observed.set.as_ref().is_none_or(|set| set.replicas == 0 || set.is_deleting);
            if !is_down || !self.observed.pods.is_empty() {
                if self.now < last {
                    self.requeue_at(last);
                    return self.requeue_with_backoff(REQUEUE_MS);
                }
                let message =
                    "some pods have not terminated, possibly on a lost node; they are removed when the node recovers or is deleted".to_owned();
                self.events.push(Event { is_warning: true, reason: "DeletionForced", message });
            }

            self.step(Step::DeletingVolumes);
            operation.step = Step::DeletingVolumes;
        }

        let is_delete = self.job.spec.storage.as_ref().is_some_and(|s| s.retention == Retention::Delete);
        if is_delete && !self.lacks_final_snapshot() && self.observed.claims.iter().any(|claim| claim.is_made_here) {
            // Always delete the claims, however late. Only the wait is bounded, since a pod on a lost node holds on to its claim.
            self.actions.push(Action::DeleteClaims);
            if self.now < last {
                self.requeue_at(last);
                return self.requeue(REQUEUE_MS);
            }
        }

        self.actions.push(Action::RemoveFinalizer);
    }
}
