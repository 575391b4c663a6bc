//! Steps that bring workers up.

use jiff::SignedDuration;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use tiderace_crds::admin::WorkerState;
use tiderace_crds::v1alpha1::{Deployed, Operation, OperationKind, Restarts, Step};

use super::verdict::Verdict;
use super::{Action, Event, MISSING_MS, Pass, PodFacts, RECHECK_MS, REQUEUE_MS, STOPPED, Worker, after, find, pod_count};
use crate::controller::render::RENDERER_VERSION;
use crate::model::names;

/// How long a change waits for settings that were applied successfully but still differ.
const SETTINGS_TIMEOUT: SignedDuration = SignedDuration::from_secs(60);

impl Pass<'_> {
    /// Begins an operation that starts the target of `verdict`.
    pub(super) fn begin_start(&mut self, kind: OperationKind, verdict: &Verdict, why: &str) {
        let Verdict::Valid { revision, image } = verdict else { return };
        if !self.can_start(revision, verdict) {
            return;
        }

        let is_up = !self.observed.pods.is_empty() || self.observed.set.as_ref().is_some_and(|set| set.replicas > 0);
        // Another controller may revert a setting after every write; don't wait forever.
        let reconciling = find(&self.before.conditions, "Reconciling").filter(|condition| condition.reason == "Deploying");
        let is_disputed = self.observed.failure.is_none()
            && reconciling.is_some_and(|since| self.now.duration_since(since.last_transition_time.0) > SETTINGS_TIMEOUT);
        if is_up && !self.observed.settings_current && !is_disputed {
            // No worker is stopped before everything the next one needs is written.
            self.actions.push(Action::ApplySettings);
            return self.requeue(REQUEUE_MS);
        }

        if self.change_waits_for().is_some() {
            return self.requeue(REQUEUE_MS);
        }

        self.note_replacement();
        let replaced = self.replaced_order();
        let in_place = self.keeps_pods(image);
        self.begin(kind, if is_up { Step::Draining } else { Step::Stopping }, why);

        if let Some(operation) = &mut self.status.operation {
            operation.in_place = in_place;
        }

        // A resumed job keeps its template version; a changed one gets the newest.
        let version = match (&self.status.deployed, kind) {
            (Some(deployed), OperationKind::Resume) => deployed.renderer_version,
            _ => RENDERER_VERSION,
        };
        let epoch = self.status.epoch.max(self.epochs_before()) + 1;
        self.target(revision, image, version, epoch);

        if kind != OperationKind::Resume {
            self.order_manifest(revision, replaced);
        }
        self.forget_failures();
        self.advance(verdict);
    }

    /// Why the deployed job is replaced.
    pub(super) fn change_text(&self) -> String {
        match (self.count(), self.job.spec.replicas) {
            _ if super::wants_restore(self.job, &self.status) => "spec.restoreFrom changed".to_owned(),
            (count, wanted) if count != wanted => format!("the job is rescaled from {count} to {wanted} workers"),
            _ => self.rollout_text().unwrap_or_else(|| "the manifest changed".to_owned()),
        }
    }

    /// An upper bound on the epochs of earlier jobs with this name. Workers of 0.1.0 identify the end marker and counters on a
    /// volume by name and epoch only, so a fresh epoch keeps them from finding another job's.
    fn epochs_before(&self) -> u64 {
        let is_first_on_kept_volume = self.status.epoch == 0 && !self.observed.claims.is_empty();
        if !is_first_on_kept_volume || self.job.spec.image.is_none() {
            return 0;
        }
        u64::try_from(self.now.as_second() - names::COUNTED_SINCE).unwrap_or(0)
    }

    /// Begins restarting the deployed revision in a new epoch, and resets its failure count.
    pub(super) fn begin_again(&mut self, why: &str, verdict: &Verdict) {
        let is_up = self.is_serving();
        if is_up && matches!(verdict, Verdict::Missing(problem) if problem.reason != "ConfigMapMissing") {
            // The running revision couldn't be started again, so don't stop it.
            return self.wait_for(verdict);
        }

        let Some(deployed) = self.status.deployed.clone().filter(|deployed| self.can_start(&deployed.revision, verdict)) else {
            return self.requeue(MISSING_MS);
        };

        if let Some(deployed) = &mut self.status.deployed {
            // This is a new run, so its deadline restarts.
            deployed.was_ready = false;
        }
        self.begin_deployed(OperationKind::Restart, Step::Draining, why, &deployed);
    }

    /// Begins an operation that starts the deployed revision in a new epoch, whatever the manifest asks for.
    pub(super) fn begin_deployed(&mut self, kind: OperationKind, step: Step, why: &str, deployed: &Deployed) {
        self.begin(kind, step, why);
        let epoch = self.status.epoch + 1;
        self.target(&deployed.revision, &deployed.image, deployed.renderer_version, epoch);
        self.forget_failures();
        self.advance(&Verdict::Idle);
    }

    /// Whether the restart annotation has a new value.
    pub(super) fn is_restart_requested(&self) -> bool {
        self.job.restart_nonce.is_some() && self.job.restart_nonce != self.status.restart_nonce
    }

    /// Whether `kubectl rollout restart` was called since the pod was created. Our StatefulSet never replaces pods by itself.
    pub(super) fn is_restart_ordered(&self) -> bool {
        let order = self.observed.set.as_ref().and_then(|set| set.restarted_at.as_ref());
        order.is_some() && self.pods().any(|pod| pod.restarted_at.as_ref() != order)
    }

    /// Resets the restart budget, after a new manifest or a manual request.
    pub(super) fn forget_failures(&mut self) {
        self.status.outcome = None;
        self.status.restart_nonce.clone_from(&self.job.restart_nonce);
        if let Some(restarts) = &mut self.status.restarts {
            restarts.window.clear();
            restarts.window_count = 0;
            restarts.backoff_until = None;
        }
    }

    /// Sets the operation's target. Epochs are never reused: from here on the status records the highest one.
    pub(super) fn target(&mut self, revision: &str, image: &str, renderer_version: u32, epoch: u64) {
        if let Some(operation) = &mut self.status.operation {
            operation.target_revision = Some(revision.to_owned());
            operation.image = Some(image.to_owned());
            operation.renderer_version = Some(renderer_version);
            operation.to_epoch = epoch;
            operation.id = format!("{:?}-{epoch}-{}", operation.kind, self.now.as_millisecond()).to_lowercase();
        }
        self.status.epoch = self.status.epoch.max(epoch);
    }

    /// Handles a manifest that changed again while its last change was being rolled out.
    pub(super) fn retarget(&mut self, operation: &Operation, revision: &str, image: &str) {
        let has_begun = operation.step == Step::Starting;
        let why = if self.is_autoscaled() { "the size changed again" } else { "the manifest changed again" };
        let kind = if self.status.deployed.is_some() { OperationKind::Upgrade } else { OperationKind::Deploy };
        let replaced = self.replaced_order();
        self.begin(kind, if has_begun { Step::Draining } else { operation.step }, why);

        if let Some(new) = &mut self.status.operation {
            new.from_epoch = if has_begun { operation.to_epoch } else { operation.from_epoch };
        }

        let is_deployed = self.status.deployed.as_ref().is_some_and(|deployed| deployed.epoch == operation.to_epoch);
        let epoch = if has_begun || is_deployed { self.status.epoch + 1 } else { operation.to_epoch };
        self.target(revision, image, RENDERER_VERSION, epoch);
        self.order_manifest(revision, replaced);
        self.forget_failures();
    }

    /// The step Starting: objects are written, and a worker comes up.
    pub(super) fn start(&mut self, operation: &Operation, verdict: &Verdict) {
        let (Some(revision), Some(image)) = (operation.target_revision.clone(), operation.image.clone()) else {
            return self.done();
        };

        // An absent worker can't run its epoch without a majority.
        let has_stopped =
            |pod: &PodFacts| (operation.in_place && pod.epoch == operation.from_epoch) || self.is_absent(self.ordinal(pod));
        if self.observed.pods.iter().any(|pod| pod.epoch != operation.to_epoch && !has_stopped(pod)) {
            // Two epochs must never run at once: remove the remains of the other one first.
            self.step(Step::Stopping);
            return self.requeue(0);
        }

        self.deploy(operation, &revision, &image);
        if self.end_if_state_is_lost() {
            return self.advance(verdict);
        }
        if self.regroup(verdict) {
            return;
        }
        if self.observed.namespace_is_terminating {
            return self.requeue(MISSING_MS);
        }

        if !self.observed.settings_current {
            self.actions.push(Action::ApplySettings);
        }

        let set = self.observed.set.as_ref();
        let is_right = set.is_some_and(|set| {
            set.epoch == operation.to_epoch
                && set.revision == revision
                && set.replicas == pod_count(&self.status)
                && !set.is_deleting
                && !set.is_changed
        });

        if operation.in_place && set.is_none_or(|set| !set.is_deleting) {
            self.rescale_pods(operation);
        }

        if !is_right {
            if set.is_none_or(|set| !set.is_deleting) {
                self.actions.push(Action::ApplySet {
                    revision,
                    image,
                    epoch: operation.to_epoch,
                    replicas: pod_count(&self.status),
                    renderer_version: operation.renderer_version.unwrap_or(RENDERER_VERSION),
                    seen: set.map(|set| set.resource_version.clone()),
                });
            }

            return self.requeue_with_backoff(REQUEUE_MS);
        }

        if self.has_stopped(operation.to_epoch) {
            return self.try_again(STOPPED, verdict);
        }

        let pod = self.pod().cloned();
        let has_finished = matches!(&self.observed.worker, Worker::Status(reported) if reported.epoch == operation.to_epoch && reported.state == WorkerState::Finished);

        // A pod that has stayed may still be ready from the old epoch.
        let runs = !operation.in_place || self.reply(0).is_some_and(|reply| reply.state == WorkerState::Running);
        if has_finished || self.changed_tables().is_some() || self.is_serving() && (runs || self.has_several()) {
            return self.started(operation);
        }

        self.await_start(operation, pod.as_ref(), verdict);
    }

    /// Records what is being started, once.
    fn deploy(&mut self, operation: &Operation, revision: &str, image: &str) {
        if self.status.deployed.as_ref().is_some_and(|d| d.epoch == operation.to_epoch && !d.suspended) {
            return;
        }

        self.place_order(revision, image);
        let old = self.status.deployed.as_ref();
        let is_within_deadline = |old: &Deployed| {
            let limit = self.job.spec.active_deadline_seconds.filter(|_| !old.suspended);
            limit.is_some_and(|limit| operation.started_at.0 < after(old.started_at.0, limit.into()))
        };
        let started_at = match (old, operation.kind) {
            (Some(old), _) if operation.attempts > 0 => old.started_at.clone(),
            (Some(old), OperationKind::Restart) if old.was_ready => old.started_at.clone(),
            // Otherwise a job that keeps rescaling would never reach its deadline.
            (Some(old), OperationKind::Upgrade) if is_within_deadline(old) && self.is_autoscaled_to(revision) => {
                old.started_at.clone()
            }
            _ => Time(self.now),
        };

        let plan = self.status.plan.as_ref().filter(|plan| plan.revision == revision && plan.valid);
        let kept = old.filter(|old| old.revision == revision);
        let mut deployed = Deployed::new(revision.to_owned(), image.to_owned(), Time(self.now));
        deployed.generation = operation.target_generation;
        deployed.epoch = operation.to_epoch;
        deployed.renderer_version = operation.renderer_version.unwrap_or(RENDERER_VERSION);
        deployed.plan_hash = plan.and_then(|p| p.plan_hash.clone()).or_else(|| kept?.plan_hash.clone());
        deployed.engine_version = plan.and_then(|p| p.engine_version.clone()).or_else(|| kept?.engine_version.clone());
        deployed.started_at = started_at;
        self.status.deployed = Some(deployed);
        self.note_count();

        if operation.in_place {
            self.carry_over_members();
        } else {
            self.status.workers.members.clear();
        }
        self.status.rows = None;
        self.status.lag = None;
    }

    fn started(&mut self, operation: &Operation) {
        if let Some(deployed) = &mut self.status.deployed {
            deployed.was_ready = true;
        }

        if let Some(entry) = self.status.history.last_mut() {
            entry.was_ready = true;
        }

        self.note_first();
        if let Some(restarts) = &mut self.status.restarts {
            restarts.backoff_until = None;
        }

        if operation.kind == OperationKind::Rollback {
            let message = "the previous revision is running again".to_owned();
            self.events.push(Event { is_warning: false, reason: "RollbackCompleted", message });
        }
        self.done();
    }

    /// Handles a worker that isn't up yet, whether it is failing, stuck or just slow.
    fn await_start(&mut self, operation: &Operation, pod: Option<&PodFacts>, verdict: &Verdict) {
        if let Some(deployed) = self.status.deployed.clone()
            && self.ended(&deployed)
        {
            return self.advance(verdict);
        }

        if let Some(why) = self.failed_start(operation) {
            self.roll_back(&why);
            return self.advance(verdict);
        }

        if let Some(pod) = pod.filter(|p| p.is_backing_off && !self.has_several()) {
            return self.try_again(&pod.termination_message(), verdict);
        }

        self.replace_failed_pods();
        if self.rollback_target().is_some() {
            self.requeue_at(after(operation.started_at.0, i64::from(self.progress_limit()) + 1));
        }
        self.requeue_with_backoff(if pod.is_some_and(|p| p.is_running) { RECHECK_MS } else { REQUEUE_MS });
    }

    /// Retries a failed start with a new epoch.
    fn try_again(&mut self, cause: &str, verdict: &Verdict) {
        self.back_off(cause);
        if let Some(deployed) = self.status.deployed.clone()
            && self.ended(&deployed)
        {
            return self.advance(verdict);
        }

        let epoch = self.status.epoch + 1;
        if let Some(operation) = &mut self.status.operation {
            operation.from_epoch = operation.to_epoch;
            operation.to_epoch = epoch;
            operation.attempts += 1;
            operation.last_error = Some(cause.to_owned());
        }

        self.status.epoch = epoch;
        self.step(Step::Stopping);
        self.advance(verdict);
    }

    /// Delays the next start after a failure that the operator itself restarts from.
    pub(super) fn back_off(&mut self, cause: &str) {
        self.record_failure(cause);
        self.delay_start();
    }

    /// Sets the time of the next start by the restart policy, and returns it.
    pub(super) fn delay_start(&mut self) -> Time {
        let policy = self.job.spec.restart_policy.clone().unwrap_or_default();
        let restarts = self.status.restarts.get_or_insert_with(Restarts::default);

        // The kubelet made the first restart at once; each one after that waits twice as long.
        let doublings = restarts.window_count.saturating_sub(2).min(20);
        let seconds = (u64::from(policy.initial_backoff_seconds) << doublings).min(u64::from(policy.max_backoff_seconds));
        let seconds = i64::try_from(seconds).unwrap_or(3600);
        restarts.backoff_until = Some(Time(after(self.now, seconds)));

        // Exclude the backoff from the window; otherwise failures would expire before reaching the limit, and the policy would
        // never give up.
        for at in &mut restarts.window {
            at.0 = after(at.0, seconds);
        }

        Time(after(self.now, seconds))
    }

    /// The step BackingOff.
    pub(super) fn wait_to_start(&mut self, operation: &Operation, verdict: &Verdict) {
        if let Some(why) = self.failed_start(operation) {
            self.roll_back(&why);
            return self.advance(verdict);
        }

        match self.status.restarts.as_ref().and_then(|r| r.backoff_until.clone()).filter(|until| until.0 > self.now) {
            Some(until) => self.requeue_at(until.0),
            None => {
                self.step(Step::Starting);
                let operation = self.status.operation.clone().unwrap_or_else(|| operation.clone());
                self.start(&operation, verdict);
            }
        }
    }
}
