//! What to do with a job, as a pure function: `decide(job, status, observed, now)`.
//!
//! ```text
//!                    ┌─ no operation ─▶ consider: does what runs differ from what is wanted? ─▶ begin an operation
//! facts ─▶ validate ─┤                                                                               │
//!                    └─ operation ────▶ advance: Draining ▶ Stopping ▶ (BackingOff) ▶ Starting ◀─────┘
//!                                                                        └▶ done: Suspended, Finished, gone
//! ```
//! An operation is written to the status before anything is done for it, and every step is repeated until its effect is seen. So
//! an operator may die at any point: the next one reads the operation and continues it. A new deploy epoch begins only when no
//! pod of another epoch is left, or all have stopped and go on [`in_place`]; it doesn't wait for [`absent`] workers.
//! What a change does to the job's state is in [`consent`], [`order`] and [`resumed`].

mod absent;
mod action;
mod connectors;
mod consent;
mod copies;
mod facts;
mod final_snapshot;
mod finish;
mod in_place;
mod order;
mod placement;
mod replies;
mod rescale;
mod resumed;
mod rollback;
mod rollout;
mod serving;
mod start;
mod state_lost;
mod stop;
mod verdict;
mod volumes;
mod wording;
mod workers;

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use tiderace_crds::FAILURES_MAX;
use tiderace_crds::admin::WorkerState;
use tiderace_crds::admin::v1::StatusReply;
use tiderace_crds::v1alpha1::{
    DesiredState, Lag, Operation, OperationKind, OrderStage, Outcome, OutcomeKind, Restarts, Rows, Step, StreamingJobStatus,
};

pub(crate) use absent::{away, is_among, ordered_absent};
pub use action::{Action, Decision, StateAction};
pub(crate) use consent::losses_text;
pub(crate) use copies::{SINGLE_COPY, UNDER_REPLICATED, keeps_copies};
pub use facts::{Check, ClaimFacts, Observed, PodFacts, SetFacts, Target, Worker};
pub(crate) use final_snapshot::final_snapshot_name;
pub use order::ChangeFacts;
pub(crate) use order::{
    accepted_image, allows_dropping, awaits_snapshot, has_checkpoint, pod_count, start_order, state_owner, upgrade_mode,
    wants_restore,
};
pub(crate) use placement::{FAILOVER_WORKERS_MIN, crowded_node, has_failover};
pub(crate) use replies::{Replies, combine, hosts};
pub(crate) use resumed::SNAPSHOT_FAILED;
use verdict::Verdict;
pub(crate) use verdict::checked_plan;
pub use wording::problems_text;
pub(crate) use workers::{WORKER_MISSING, worker_count};

use crate::controller::render::exceptional_budget;
pub use crate::model::conditions::{find, is_true};
use crate::model::names;
pub use crate::model::{Event, Job, Reason};

/// The poll interval for a running job's worker, in milliseconds.
pub const POLL_MS: u64 = 15_000;
/// The poll interval in the first minute of an epoch, when short jobs finish.
pub const POLL_EARLY_MS: u64 = 1_000;
/// The initial requeue delay for changes that a watch should report anyway, in milliseconds.
const REQUEUE_MS: u64 = 1_000;
/// How long after its start a worker is polled frequently.
pub const EARLY: SignedDuration = SignedDuration::from_secs(60);
/// The cap on that requeue delay: a thousand jobs waiting for nodes must not each query the API server every second.
const REQUEUE_MS_MAX: u64 = 15_000;
/// How long to wait for something that no watch reports, milliseconds.
const RECHECK_MS: u64 = 300;
/// The requeue delay for a job whose changes all arrive through watches, in milliseconds.
const IDLE_MS: u64 = 21_600_000;
/// The poll interval for a missing prerequisite, in milliseconds.
const MISSING_MS: u64 = 5_000;
/// How long a worker may drain when it isn't being deleted, seconds.
const DRAIN_SECONDS: i64 = 60;
/// How long an unreachable worker is retried, in seconds. SIGTERM makes it drain as well.
const UNREACHABLE_SECONDS: i64 = 5;
/// How long after its deadline a deletion waits for pods to terminate, in seconds.
const DELETION_GRACE_SECONDS: i64 = 60;

/// The reason given for restarting a worker that stopped unasked.
const STOPPED: &str = "the worker stopped unexpectedly";

/// Decides what to do. Pure: the same facts give the same decision.
#[must_use]
pub fn decide(job: &Job, status: &StreamingJobStatus, observed: &Observed, now: Timestamp) -> Decision {
    let mut pass = Pass {
        job,
        observed,
        reported: observed.worker.status(),
        hosts: hosts(&observed.replies),
        now,
        before: status,
        status: status.clone(),
        actions: Vec::new(),
        state_actions: Vec::new(),
        replaced_pods: Vec::new(),
        events: Vec::new(),
        requeue_ms: IDLE_MS,
        only_polls: false,
    };

    // The status may have been lost, or pruned by an outdated CRD.
    pass.status.workers.count = status.workers.count.or(observed.template_workers);
    pass.run();

    let Pass { status, actions, state_actions, replaced_pods, events, requeue_ms, only_polls, .. } = pass;
    Decision { status, actions, state_actions, replaced_pods, events, requeue_ms, only_polls }
}

/// One pass over one job.
struct Pass<'a> {
    job: &'a Job,
    observed: &'a Observed,
    /// The workers' replies, combined.
    reported: Option<&'a StatusReply>,
    /// By the ordinal of a lost worker, the survivor that does its work.
    hosts: BTreeMap<u32, u32>,
    now: Timestamp,
    /// The status as it was read.
    before: &'a StreamingJobStatus,
    status: StreamingJobStatus,
    actions: Vec<Action>,
    state_actions: Vec<StateAction>,
    replaced_pods: Vec<PodFacts>,
    events: Vec<Event>,
    requeue_ms: u64,
    only_polls: bool,
}

impl Pass<'_> {
    fn run(&mut self) {
        if self.job.deleted_at.is_some() {
            if self.job.has_finalizer {
                self.count_pods();
                self.delete();
                self.set_conditions(&Verdict::Idle);
            }
            return;
        }

        if !self.job.has_finalizer {
            self.actions.push(Action::AddFinalizer);
            self.requeue(0);
            return;
        }

        self.count_pods();
        self.note_inputs();
        self.note_serving();
        self.note_count();
        self.record_progress();
        self.count_failures();
        self.note_copies();
        self.note_state();
        self.note_checkpoint();
        self.ignore_needless_fresh_start();

        let verdict = self.validate();
        if self.review_size(&verdict) {
            return;
        }

        if self.observed.foreign.is_some() {
            // Never write under a name that has another owner, not even for a check.
            self.actions.retain(|action| *action != Action::StartCheck);
            self.requeue(MISSING_MS);
        } else if self.status.operation.is_some() {
            self.advance(&verdict);
        } else {
            self.consider(&verdict);
        }

        self.replace_lost_worker();
        self.move_to_free_node();
        self.replace_absent_pods();
        self.tend_change();
        self.resize_volumes();
        self.update_marker();
        self.autoscale(&verdict);
        self.set_conditions(&verdict);
        self.end_failed_turn();

        if exceptional_budget(&self.status) != exceptional_budget(self.before) {
            // Only a full pass finds the disruption budget outdated, and no watch asks for one.
            self.only_polls = false;
            self.requeue(0);
        }
        self.emit_events();
    }

    // === observed state

    fn count_pods(&mut self) {
        let present: Vec<_> = self.observed.pods.iter().filter(|p| !p.is_deleting).collect();
        self.status.observed_generation = Some(self.job.generation);

        if let Some(set) = self.observed.set.as_ref().filter(|_| self.status.deployed.is_none()) {
            // The status was lost. Epochs are never reused, and the worker of the last one is drained before another starts.
            self.status.epoch = self.status.epoch.max(set.epoch);
        }

        self.status.replicas = i32::try_from(present.len()).unwrap_or(i32::MAX);
        self.status.ready_replicas = i32::try_from(present.iter().filter(|p| p.is_ready).count()).unwrap_or(i32::MAX);
        self.status.selector = Some(names::selector_text(&self.job.name));
    }

    fn record_progress(&mut self) {
        let Worker::Status(reported) = &self.observed.worker else { return };
        // A sum over some of the workers would understate the rows.
        let is_partial = self.has_several()
            && (0..self.count()).any(|ordinal| self.reply(ordinal).is_none() && !self.hosts.contains_key(&ordinal));
        let Some(deployed) = self.status.deployed.as_mut().filter(|d| d.epoch == reported.epoch && !is_partial) else { return };

        if reported.plan_hash.is_some() {
            deployed.plan_hash.clone_from(&reported.plan_hash);
        }
        self.status.rows = Some(Rows { read: reported.rows_in, written: reported.rows_out, dropped: reported.rows_dropped });
        self.status.lag = reported.lag_ms.map(|ms| Lag { seconds: ms / 1000 });
    }

    /// The pods of the newest epoch.
    fn pods(&self) -> impl Iterator<Item = &PodFacts> {
        self.observed.pods.iter().filter(|p| p.epoch == self.status.epoch && !p.is_deleting && self.ordinal(p) < self.count())
    }

    /// The one of them that is worst off, leaving out those whose work a survivor does.
    fn pod(&self) -> Option<&PodFacts> {
        self.pods()
            .filter(|p| !self.is_hosted(p))
            .min_by_key(|p| (p.problem.is_none(), !p.is_backing_off, p.is_running, p.is_ready))
    }

    /// Whether the worker of `epoch` has stopped although no operation stopped it. Older workers do so when their volume holds
    /// the end marker of an earlier job of the same name.
    fn has_stopped(&self, epoch: u64) -> bool {
        let is_up = self.pod().is_some_and(|pod| pod.epoch == epoch && pod.is_running);
        is_up
            && matches!(&self.observed.worker, Worker::Status(reported) if reported.epoch == epoch && reported.state == WorkerState::Stopped)
    }

    /// Counts container restarts and replaced pods since the last pass.
    fn count_failures(&mut self) {
        // Once the job has ended, nothing that happens to its pod counts as a failure.
        if self.status.outcome.is_some() {
            return;
        }
        if self.has_several() {
            return self.count_incidents();
        }
        let Some(pod) = self.pod().cloned() else { return };

        let mut restarts = self.status.restarts.clone().unwrap_or_default();
        let is_same = restarts.pod_uid.as_deref() == Some(pod.uid.as_str());
        if !is_same {
            let is_replacement = restarts.pod_uid.is_some() && self.status.operation.is_none();
            restarts.pod_uid = Some(pod.uid.clone());
            restarts.pod_restarts = 0;
            self.status.restarts = Some(restarts);
            if is_replacement {
                self.record_replacement(format!("pod {} was deleted and replaced", pod.name));
            }
        }

        let mut restarts = self.status.restarts.clone().unwrap_or_default();
        let new = pod.restarts.saturating_sub(restarts.pod_restarts);
        if new > 0 {
            restarts.pod_restarts = pod.restarts;
            self.status.restarts = Some(restarts);
            let reason = pod.termination_message();
            for _ in 0..new.min(100) {
                self.record_failure(&reason);
            }
        }
    }

    fn record_failure(&mut self, reason: &str) {
        let has_run = self.status.deployed.as_ref().is_some_and(|d| self.status.stable_revision.as_ref() == Some(&d.revision));
        if has_run && is_server_away(reason) {
            // A worker that had stayed up would wait for the server, however long that takes.
            return self.record_replacement(format!("the worker cannot reach a server, and is restarted until it can: {reason}"));
        }

        let policy = self.job.spec.restart_policy.clone().unwrap_or_default();
        let restarts = self.status.restarts.get_or_insert_with(Restarts::default);
        restarts.count += 1;
        restarts.last_reason = Some(reason.to_owned());
        restarts.last_time = Some(Time(self.now));
        restarts.window.push(Time(self.now));
        forget_old(restarts, policy.window_seconds, self.now);

        let message = format!(
            "the worker failed ({} of {} in {} s): {reason}",
            restarts.window_count, policy.max_restarts, policy.window_seconds
        );
        self.events.push(Event { is_warning: true, reason: "WorkerLost", message });
    }

    /// Why the restart policy gives up, if it does.
    fn exhausted(&self) -> Option<String> {
        let policy = self.job.spec.restart_policy.clone().unwrap_or_default();
        let restarts = self.status.restarts.as_ref()?;
        (restarts.window_count > policy.max_restarts).then(|| {
            let last = restarts.last_reason.as_deref().unwrap_or("unknown");
            format!(
                "the worker failed {} times within {} s and restartPolicy.maxRestarts is {}; last: {last}",
                restarts.window_count, policy.window_seconds, policy.max_restarts
            )
        })
    }

    // === desired state

    fn wants_to_run(&self) -> bool {
        self.job.spec.state == DesiredState::Running
    }

    /// Decides whether to begin an operation when none is in progress.
    fn consider(&mut self, verdict: &Verdict) {
        let is_up = self.observed.set.as_ref().is_some_and(|set| set.replicas > 0) || !self.observed.pods.is_empty();
        let outcome = self.status.outcome.as_ref().map(|o| (o.kind, o.generation, o.at.0));
        let Some(deployed) = self.status.deployed.clone() else {
            match verdict {
                _ if !self.wants_to_run() => self.keep_settings(verdict),
                Verdict::Valid { .. } => self.begin_start(OperationKind::Deploy, verdict, "created"),
                _ => self.wait_for(verdict),
            }
            return;
        };

        if !self.wants_to_run() {
            let is_finished = outcome.is_some_and(|(kind, ..)| kind == OutcomeKind::Finished);
            if is_finished && is_up {
                // Finish rather than suspend: a suspended job would run again when resumed.
                self.begin(OperationKind::Finish, Step::Stopping, "spec.state is Suspended");
                self.advance(verdict);
            } else if (!deployed.suspended && !is_finished) || is_up {
                self.begin(OperationKind::Suspend, Step::Draining, "spec.state is Suspended");
                self.advance(verdict);
            } else {
                self.keep_settings(verdict);
            }

            return;
        }

        if let Verdict::Valid { revision, .. } = verdict {
            if (*revision != deployed.revision || self.needs_new_order(verdict)) && !self.stays_finished() {
                if self.prepare_rescale() {
                    return self.watch_running(verdict, &deployed);
                }
                return self.begin_start(OperationKind::Upgrade, verdict, &self.change_text());
            }
            if deployed.suspended {
                return self.begin_start(OperationKind::Resume, verdict, "spec.state is Running");
            }
        }

        if deployed.suspended {
            let is_rolled_back = matches!(verdict, Verdict::Refused(problem) if problem.reason == "RolledBack");
            if is_rolled_back && !self.is_rolled_back(&deployed.revision) && self.is_stored(&deployed.revision) {
                return self.begin_deployed(OperationKind::Resume, Step::Stopping, "spec.state is Running", &deployed);
            }
            return self.wait_for(verdict);
        }

        if self.is_state_lost() && self.wants_fresh_start() && !is_up {
            return self.begin_fresh_start(verdict);
        }

        if self.is_restart_requested() && self.held_restart().is_none() {
            self.accept_claims();
            return self.begin_again("a restart was requested", verdict);
        }

        if let Some((kind, generation, at)) = outcome {
            if kind == OutcomeKind::Failed && self.job.generation > generation {
                return self.begin_again("the manifest changed after the job had failed", verdict);
            }
            if is_up && !(kind == OutcomeKind::Finished && self.keeps_output(at)) {
                self.begin(OperationKind::Finish, Step::Stopping, "the job ended");
                return self.advance(verdict);
            }
            self.wait_for(verdict);
            return self.expire(kind, at);
        }

        self.watch_running(verdict, &deployed);
    }

    /// Handles a running job whose manifest is unchanged.
    fn watch_running(&mut self, verdict: &Verdict, deployed: &tiderace_crds::v1alpha1::Deployed) {
        self.wait_for(verdict);
        if self.ended(deployed) {
            return self.advance(verdict);
        }
        if self.regroup(verdict) || self.reconsider_absent() {
            return;
        }

        self.note_proof();
        if let Some(why) = self.failed_upgrade(deployed.started_at.0) {
            self.roll_back(&why);
            return self.advance(verdict);
        }

        let may_restart = self.held_restart().is_none();
        if may_restart && self.is_restart_ordered() {
            return self.begin_again("requested by kubectl rollout restart", verdict);
        }
        if may_restart && self.pods().any(|pod| pod.has_stale_secrets) {
            return self.begin_again("a Secret changed", verdict);
        }

        let failure = match self.pod() {
            _ if self.has_stopped(deployed.epoch) => Some((STOPPED.to_owned(), "the worker stopped")),
            Some(pod) if pod.is_backing_off && !self.has_several() => {
                Some((pod.termination_message(), "the worker keeps failing"))
            }
            _ => None,
        };

        if let Some((cause, why)) = failure
            && self.can_start(&deployed.revision, verdict)
        {
            self.back_off(&cause);
            let epoch = self.status.epoch;
            self.begin(OperationKind::Restart, Step::Stopping, why);
            self.target(&deployed.revision, &deployed.image, deployed.renderer_version, epoch + 1);
            return self.advance(verdict);
        }

        let is_releasing = self.status.state.order.as_ref().is_some_and(|order| order.stage == OrderStage::Releasing);
        let is_right = self.observed.set.as_ref().is_some_and(|set| {
            (set.replicas == pod_count(&self.status) || (is_releasing && set.replicas > self.count()) || self.has_spare_pods(set))
                && set.epoch == deployed.epoch
                && set.revision == deployed.revision
                && !set.is_deleting
                && !set.is_changed
        });

        if !is_right {
            // Somebody changed or deleted the StatefulSet. The epoch stays: unique pod names keep a second worker from starting.
            self.begin(OperationKind::Restart, Step::Starting, "the StatefulSet was modified or deleted");
            self.target(&deployed.revision, &deployed.image, deployed.renderer_version, deployed.epoch);
            return self.advance(verdict);
        }

        if self.follow_tables(deployed, verdict) || self.rebalance(deployed, verdict) {
            return;
        }

        self.release_spare_pods();
        self.replace_failed_pods();
        if !self.is_growing() && self.has_small_template() {
            self.begin(OperationKind::ResizeVolumes, Step::RecreatingStatefulSet, "spec.storage.size increased");
            return self.advance(verdict);
        }

        self.keep_settings(verdict);
        let poll_ms = if !self.is_serving() {
            // A watch reports when the pod is ready. A thousand pods on lost nodes must not be polled every second.
            let since = find(&self.before.conditions, "Running").map_or(self.now, |running| running.last_transition_time.0);
            backoff_ms(self.now.duration_since(since), POLL_EARLY_MS)
        } else if self.now.duration_since(deployed.at.0) < EARLY {
            POLL_EARLY_MS
        } else {
            POLL_MS
        };
        self.requeue(poll_ms);

        // A missing prerequisite or a blocked check may resolve without a watch event.
        let waits = matches!(verdict, Verdict::Pending(_) | Verdict::Missing(_))
            || self.is_growing()
            || self.awaits_proof()
            || self.awaits_checkpoint()
            || self.awaits_change()
            || !self.hosts.is_empty()
            || !ordered_absent(&self.status).is_empty()
            || self.awaits_copies()
            || self.awaits_node()
            || self.awaits_readers()
            || self.holds_up_rollout()
            || (self.has_several() && !self.is_serving())
            || !self.observed.warnings.is_empty();
        self.only_polls = !waits && self.requeue_ms == poll_ms;
    }

    /// Whether the running job has finished or failed; if so, begins the operation that removes its workers.
    fn ended(&mut self, deployed: &tiderace_crds::v1alpha1::Deployed) -> bool {
        if let Worker::Status(reported) = &self.observed.worker
            && reported.epoch == deployed.epoch
            && reported.state == WorkerState::Finished
        {
            let message = format!("all input was processed: {} rows read, {} written", reported.rows_in, reported.rows_out);
            self.end(OutcomeKind::Finished, "Finished", message);
            self.status.operation = None;
            if !self.keeps_output(self.now) {
                self.begin(OperationKind::Finish, Step::Stopping, "the job finished");
            }
            return true;
        }

        if self.end_if_state_is_lost() {
            return true;
        }

        if let Some(message) = self.exhausted() {
            if self.rollback_target().is_some() {
                self.roll_back(&message);
                return true;
            }
            self.end(OutcomeKind::Failed, "RestartsExhausted", message);
            self.begin(OperationKind::Finish, Step::Stopping, "the restart limit was reached");
            return true;
        }

        if let Some(limit) = self.job.spec.active_deadline_seconds {
            let deadline = after(deployed.started_at.0, i64::from(limit));
            if self.now >= deadline {
                let message = format!("the job did not finish within activeDeadlineSeconds ({limit} s)");
                self.end(OutcomeKind::Failed, "DeadlineExceeded", message);
                self.begin(OperationKind::Finish, Step::Draining, "the deadline passed");
                return true;
            }
            self.requeue_at(deadline);
        }

        false
    }

    fn end(&mut self, kind: OutcomeKind, reason: &'static str, message: String) {
        self.status.outcome =
            Some(Outcome { kind, at: Time(self.now), generation: self.job.generation, reason: reason.to_owned(), message });
    }

    fn expire(&mut self, kind: OutcomeKind, at: Timestamp) {
        let Some(ttl) = self.job.spec.ttl_seconds_after_finished.filter(|_| kind == OutcomeKind::Finished) else { return };
        let end = after(at, i64::from(ttl));
        if self.now >= end {
            self.actions.push(Action::DeleteJob);
            self.requeue(REQUEUE_MS);
        } else {
            self.requeue_at(end);
        }
    }

    fn keep_settings(&mut self, verdict: &Verdict) {
        // Without a known target there is nothing to render the settings from.
        let can_render = self.status.deployed.is_some() || verdict.revision().is_some();
        if !self.observed.settings_current && can_render && !self.observed.namespace_is_terminating {
            self.actions.push(Action::ApplySettings);
            self.requeue(REQUEUE_MS);
        }
    }

    fn wait_for(&mut self, verdict: &Verdict) {
        match verdict {
            // The end of the check is reported by a watch; what blocks it may not be.
            Verdict::Pending(_) => self.requeue(MISSING_MS),
            Verdict::Missing(_) => self.requeue(MISSING_MS),
            Verdict::Refused(_) | Verdict::Valid { .. } | Verdict::Idle => {}
        }
    }

    // === operations

    fn is_stored(&self, revision: &str) -> bool {
        self.observed.revisions.as_ref().is_none_or(|stored| stored.contains(revision))
    }

    /// Whether a worker of `revision` can be started later; if not, the running worker is not stopped. Stores the manifest's own
    /// revision first.
    fn can_start(&mut self, revision: &str, verdict: &Verdict) -> bool {
        let is_stored = self.is_stored(revision);
        if !is_stored && verdict.revision() == Some(revision) {
            self.actions.push(Action::StoreRevision);
            self.requeue(0);
        }
        is_stored
    }

    fn begin(&mut self, kind: OperationKind, step: Step, reason: &str) {
        let epoch = self.status.epoch;
        let id = format!("{kind:?}-{epoch}-{}", self.now.as_millisecond()).to_lowercase();
        let mut operation = Operation::new(id, kind, step, Time(self.now));
        operation.target_generation = self.job.generation;
        operation.from_epoch = epoch;
        operation.to_epoch = epoch;
        operation.token = self.observed.token;
        operation.reason = Some(reason.to_owned());
        self.status.operation = Some(operation);
    }

    fn step(&mut self, step: Step) {
        if let Some(operation) = &mut self.status.operation {
            operation.step = step;
            operation.step_at = Time(self.now);
        }
    }

    fn in_step_for(&self, operation: &Operation) -> SignedDuration {
        self.now.duration_since(operation.step_at.0)
    }

    fn advance(&mut self, verdict: &Verdict) {
        let Some(operation) = self.status.operation.clone() else { return };
        if starts_workers(operation.kind) {
            if !self.wants_to_run() {
                self.begin(OperationKind::Suspend, Step::Draining, "spec.state is Suspended");
                return self.advance(verdict);
            }

            if let Verdict::Valid { revision, image } = verdict
                && (operation.target_revision.as_deref() != Some(revision) || self.needs_new_order(verdict))
                && !self.is_rolled_back(revision)
            {
                if self.is_stored(revision) {
                    self.retarget(&operation, revision, image);
                    return self.advance(verdict);
                }
                // Continue the current operation meanwhile: the new revision may never be accepted.
                self.take_step(&operation, verdict);
                self.actions.push(Action::StoreRevision);
                return self.requeue(0);
            }

            if self.reconsider_absent() {
                return;
            }
        }

        self.take_step(&operation, verdict);
    }

    #[deny(clippy::wildcard_enum_match_arm)]
    fn take_step(&mut self, operation: &Operation, verdict: &Verdict) {
        match operation.step {
            Step::Draining => self.drain(operation, verdict),
            Step::Stopping => self.stop(operation, verdict),
            Step::BackingOff => self.wait_to_start(operation, verdict),
            Step::Starting => self.start(operation, verdict),
            Step::ResizingVolumes => self.abandon_resize(verdict),
            Step::RecreatingStatefulSet => self.recreate(verdict),
            Step::DeletingVolumes => self.discard_volumes(operation),
            _ => self.done(),
        }
    }

    fn done(&mut self) {
        self.status.operation = None;
        self.requeue(0);
    }

    // === requeueing

    fn requeue(&mut self, ms: u64) {
        self.requeue_ms = self.requeue_ms.min(ms);
    }

    /// Requeues after at least `least_ms`, backing off as the step takes longer, since a watch reports the awaited change.
    fn requeue_with_backoff(&mut self, least_ms: u64) {
        let waited = self.status.operation.as_ref().map_or(SignedDuration::ZERO, |o| self.now.duration_since(o.step_at.0));
        self.requeue(backoff_ms(waited, least_ms));
    }

    fn requeue_at(&mut self, at: Timestamp) {
        let ms = at.duration_since(self.now).as_millis().max(0);
        self.requeue(u64::try_from(ms).unwrap_or(IDLE_MS) + 1);
    }
}

/// Whether a worker failed because a server is away.
fn is_server_away(cause: &str) -> bool {
    // Images of 0.1 and 0.2 write no mark.
    let is_of_connector = cause.contains("TR-3006: ") || cause.contains("TR-3007: ");
    let words = ["connect", "reach", "broker", "timed out", "resolve", "lookup", "answered 5", "answered 429"];
    cause.contains(tiderace_crds::admin::OUTAGE_MARK)
        || is_of_connector && words.iter().any(|word| cause.to_lowercase().contains(word))
}

/// The requeue delay after having waited for `waited`, in milliseconds.
fn backoff_ms(waited: SignedDuration, least_ms: u64) -> u64 {
    u64::try_from(waited.as_millis() / 2).unwrap_or(0).clamp(least_ms, REQUEUE_MS_MAX)
}

/// Whether an operation of that kind ends with a running worker.
#[must_use]
#[deny(clippy::wildcard_enum_match_arm)]
pub fn starts_workers(kind: OperationKind) -> bool {
    match kind {
        OperationKind::Deploy
        | OperationKind::Upgrade
        | OperationKind::Rollback
        | OperationKind::Restart
        | OperationKind::Resume => true,
        OperationKind::Suspend | OperationKind::Finish | OperationKind::ResizeVolumes | OperationKind::Delete => false,
        _ => false,
    }
}

/// Adds `seconds` to `at`, saturating: a manually edited status must not crash the process.
pub fn after(at: Timestamp, seconds: i64) -> Timestamp {
    at.checked_add(SignedDuration::from_secs(seconds)).unwrap_or(Timestamp::MAX)
}

fn forget_old(restarts: &mut Restarts, window_seconds: u32, now: Timestamp) {
    let since = now - SignedDuration::from_secs(i64::from(window_seconds));
    restarts.window.retain(|at| at.0 > since);
    if restarts.window.len() > FAILURES_MAX {
        let excess = restarts.window.len() - FAILURES_MAX;
        restarts.window.drain(..excess);
    }
    restarts.window_count = u32::try_from(restarts.window.len()).unwrap_or(u32::MAX);
}

#[cfg(test)]
mod tests;
