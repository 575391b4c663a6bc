//! Decides when a changed job has proven that it runs, and rolls back one that doesn't.

use jiff::{SignedDuration, Timestamp};
use tiderace_crds::admin::v1::StatePolicy;
use tiderace_crds::v1alpha1::{Operation, OperationKind, Plan, Rollback, Step};

use super::{Pass, Reason, Target, find};
use crate::controller::render::RENDERER_VERSION;

/// How long a worker must have been ready to count as proven, absent checkpoints.
const PROVEN: SignedDuration = SignedDuration::from_secs(60);
/// `upgrade.progressDeadlineSeconds` of a manifest without `upgrade`.
const PROGRESS_SECONDS: u32 = 600;

impl Pass<'_> {
    /// The seconds allowed for a start to produce a running worker.
    pub(super) fn progress_limit(&self) -> u32 {
        self.job.spec.upgrade.as_ref().map_or(PROGRESS_SECONDS, |upgrade| upgrade.progress_deadline_seconds)
    }

    pub(super) fn failures(&self) -> u32 {
        self.status.restarts.as_ref().map_or(0, |restarts| restarts.window_count)
    }

    /// Whether the deployed revision has written a checkpoint or, if it writes none, has run for a while.
    fn is_proven(&self) -> bool {
        let is_up = self.is_serving() && self.status.deployed.as_ref().is_some_and(|d| d.epoch == self.status.epoch);
        let running = find(&self.before.conditions, "Running").filter(|running| running.status == "True");
        is_up
            && match self.observed.checkpoints_completed {
                Some(count) => count > 0,
                None => running.is_some_and(|running| self.now.duration_since(running.last_transition_time.0) >= PROVEN),
            }
    }

    pub(super) fn is_stable(&self) -> bool {
        self.status.deployed.as_ref().is_none_or(|deployed| self.status.stable_revision.as_ref() == Some(&deployed.revision))
    }

    /// Whether the proof is still pending; no watch reports it.
    pub(super) fn awaits_proof(&self) -> bool {
        !self.is_stable() && self.rollback_target().is_some()
    }

    fn set_stable(&mut self) {
        if let Some(deployed) = &self.status.deployed {
            self.status.stable_revision = Some(deployed.revision.clone());
            self.status.stable_image = Some(deployed.image.clone());
        }
    }

    /// Makes the running revision the rollback target, once it is proven.
    pub(super) fn note_proof(&mut self) {
        if !self.is_stable() && self.is_proven() {
            self.set_stable();
        }
    }

    /// Makes a revision that is about to be replaced the rollback target if it hasn't failed so far: it is a better one than its
    /// predecessor.
    pub(super) fn note_replacement(&mut self) {
        let is_up = self.is_serving() && self.status.deployed.as_ref().is_some_and(|d| d.was_ready);
        if !self.is_stable() && (self.is_proven() || (is_up && self.failures() == 0)) {
            self.set_stable();
        }
    }

    /// Makes the first ready revision the rollback target, since there is no other.
    pub(super) fn note_first(&mut self) {
        if self.status.stable_revision.is_none() {
            self.set_stable();
        }
    }

    /// The revision to roll back to if the starting or running one fails.
    pub(super) fn rollback_target(&self) -> Option<String> {
        self.wanted_rollback().filter(|stable| self.rollback_obstacle(stable).is_none())
    }

    /// Why the stable revision could not continue from the job's state, if it could not.
    fn rollback_obstacle(&self, stable: &str) -> Option<String> {
        let state = &self.status.state;
        let unreadable = self.status.stable_image.as_ref().and_then(|image| self.unreadable_by(stable, image));
        let has_moved_on = state.revision.as_ref().is_some_and(|owner| owner != stable);
        let has_dropped = has_moved_on && state.dropped.is_some();
        unreadable
            .or_else(|| has_dropped.then(|| "the changed job dropped its state and has written a checkpoint since".to_owned()))
    }

    /// Says why a failing change is not rolled back although the manifest asks for that.
    pub(super) fn unsafe_rollback(&self) -> Option<Reason> {
        let stable = self.wanted_rollback().filter(|_| self.failures() > 0)?;
        let why = self.rollback_obstacle(&stable)?;
        Some(Reason::new("RollbackUnsafe", format!("the job is not rolled back to revision {stable}: {why}")))
    }

    fn wanted_rollback(&self) -> Option<String> {
        let is_automatic = self.job.spec.upgrade.as_ref().is_some_and(|upgrade| upgrade.rollback == Rollback::Automatic);
        let is_asked = is_automatic || self.is_rolling_out();
        let operation = self.status.operation.as_ref();
        let current = operation
            .and_then(|operation| operation.target_revision.clone())
            .or_else(|| self.status.deployed.as_ref().map(|deployed| deployed.revision.clone()));

        self.status
            .stable_revision
            .clone()
            .filter(|stable| is_asked && Some(stable) != current.as_ref() && self.is_stored(stable))
    }

    /// The reason to give up on a change that became ready but has since failed, once its deadline has passed.
    pub(super) fn failed_upgrade(&self, since: Timestamp) -> Option<String> {
        let limit = self.progress_limit();
        let is_late = self.now.duration_since(since).as_secs() > i64::from(limit);
        let has_failed = is_late && self.failures() > 0 && self.rollback_target().is_some();
        let text = || {
            format!("the updated job did not become stable within upgrade.progressDeadlineSeconds ({limit} s): {}", self.cause())
        };
        has_failed.then(text).or_else(|| self.failed_rollout())
    }

    /// The reason to give up on an operation that is still starting a change.
    pub(super) fn failed_start(&self, operation: &Operation) -> Option<String> {
        let limit = self.progress_limit();
        let is_late = |since: Timestamp| self.now.duration_since(since).as_secs() > i64::from(limit);
        let is_over = match operation.kind {
            OperationKind::Upgrade => is_late(operation.started_at.0),
            OperationKind::Restart => self.status.deployed.as_ref().is_some_and(|deployed| is_late(deployed.started_at.0)),
            _ => false,
        };

        let text =
            || format!("the updated job was not ready within upgrade.progressDeadlineSeconds ({limit} s): {}", self.cause());
        (is_over && self.rollback_target().is_some()).then(text).or_else(|| self.failed_rollout())
    }

    /// A rollout that has given up doesn't wait for the deadline.
    fn failed_rollout(&self) -> Option<String> {
        self.rollout_failure().filter(|_| self.rollback_target().is_some())
    }

    /// The worker's failure cause, if one was reported.
    pub(super) fn cause(&self) -> String {
        let pod = self.pod();
        let problem = pod.and_then(|pod| pod.problem.as_ref().map(|problem| problem.message.clone()));
        let failure = self.status.restarts.as_ref().filter(|restarts| restarts.window_count > 0);
        problem
            .or_else(|| failure.and_then(|restarts| restarts.last_reason.clone()))
            .or_else(|| pod.and_then(|pod| pod.last_end.clone()))
            .unwrap_or_else(|| "its worker did not become ready".to_owned())
    }

    /// Whether a revision was given up, and nothing else has been asked for since.
    pub(super) fn is_rolled_back(&self, revision: &str) -> bool {
        let plan = self.status.plan.as_ref().filter(|plan| plan.reason.as_deref() == Some("RolledBack"));
        plan.is_some_and(|plan| plan.revision == revision)
    }

    /// Begins a rollback to the previous revision.
    pub(super) fn roll_back(&mut self, why: &str) {
        let (Some(stable), Some(deployed)) = (self.rollback_target(), self.status.deployed.clone()) else { return };
        let operation = self.status.operation.clone();
        let left = operation
            .as_ref()
            .and_then(|operation| operation.target_revision.clone())
            .unwrap_or_else(|| deployed.revision.clone());
        if self.observed.target == Target::Revision(left.clone()) {
            let mut plan = Plan::new(left, self.observed.image.clone(), false);
            plan.reason = Some("RolledBack".to_owned());
            plan.message = Some(format!("{why}; rolled back to the previous revision"));
            self.status.plan = Some(plan);
        }

        let image = self.status.stable_image.clone().unwrap_or_else(|| deployed.image.clone());
        let from_epoch = operation.map_or(deployed.epoch, |operation| operation.to_epoch);
        self.begin(OperationKind::Rollback, Step::Draining, why);
        if let Some(new) = &mut self.status.operation {
            new.from_epoch = from_epoch;
        }

        let epoch = self.status.epoch + 1;
        self.target(&stable, &image, RENDERER_VERSION, epoch);
        let entry = self.status.history.iter().rev().find(|entry| entry.revision == stable);
        let workers = entry.map_or(self.count(), |entry| entry.replicas);

        // Nobody has agreed to lose state by this change, so the workers fail rather than drop any.
        let policy =
            if self.policy(&stable, false) == StatePolicy::Stateless { StatePolicy::Stateless } else { StatePolicy::Keep };
        self.attach_order(workers, policy, None, self.absent_from(workers));
        self.forget_failures();
    }
}
