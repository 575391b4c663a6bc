//! Connects the autoscaler to a job's operations: says when it may decide, follows its rescales, and gives up those that fail.
//!
//! The size in `job.spec.replicas` is the autoscaler's, so its rescale is an ordinary change. A new size therefore takes effect
//! in the pass after the one that records it.

use jiff::{SignedDuration, Timestamp};
use tiderace_crds::v1alpha1::{
    AutoscaleStatus, OperationKind, OrderStage, OutcomeKind, Rescale, RescaleResult, Step, StreamingJobStatus,
};

use super::resumed::shortened;
use super::verdict::Verdict;
use super::{Action, Event, Pass, Reason, Target, after, wants_restore};
use crate::controller::autoscale::history::{self, Setback};
use crate::controller::autoscale::{Policy, Why, chosen_size, step};
use crate::controller::render::START_ORDER_VERSION;

/// A rescale is given up after this many failures of its workers.
const FAILURES_MAX: u32 = 3;
/// How long a rescale waits for pods without room, unless the cluster adds nodes.
const ROOM_WAIT: SignedDuration = SignedDuration::from_secs(60);
/// A rescale may take this many times as long as the last one, even if the progress deadline is shorter.
const PAUSES_MAX: i64 = 3;

/// The image of `revision`, if a failed rescale returns to it. The job is down, so it must not wait for the pod of a plan check.
pub(super) fn image_of_return<'a>(status: &'a StreamingJobStatus, revision: &str) -> Option<&'a str> {
    let has_failed = status.autoscale.as_ref()?.history.last()?.result == RescaleResult::Failed;
    let has_run = status.stable_revision.as_deref() == Some(revision) && status.state.revision.as_deref() == Some(revision);
    status.stable_image.as_deref().filter(|_| has_failed && has_run && status.operation.is_some())
}

impl Pass<'_> {
    /// Whether the manifest's revision is the running job at a size of the autoscaler's. Nobody has asked for more than that.
    pub(super) fn is_autoscaled(&self) -> bool {
        let has_finished = self.status.outcome.as_ref().is_some_and(|outcome| outcome.kind == OutcomeKind::Finished);
        self.observed.autoscale.is_resize && !has_finished && !wants_restore(self.job, &self.status) && !self.is_restoring()
    }

    /// Whether starting `revision` is such a rescale, and not a rollback to another manifest.
    pub(super) fn is_autoscaled_to(&self, revision: &str) -> bool {
        self.is_autoscaled() && matches!(&self.observed.target, Target::Revision(target) if target == revision)
    }

    /// Brings `status.autoscale` up to date with the manifest, and gives up a rescale that doesn't work. Returns whether that
    /// changed the size, which outdates `verdict`.
    pub(super) fn review_size(&mut self, verdict: &Verdict) -> bool {
        if self.job.spec.autoscale.is_none() {
            self.status.autoscale = None;
            return false;
        }

        let size = self.job.spec.replicas;
        let chosen = chosen_size(&self.status);
        let mut autoscale = self.status.autoscale.take().unwrap_or_default();
        autoscale.replicas = chosen.unwrap_or(size);
        self.status.advice = None;
        self.note_manifest(&mut autoscale, chosen.is_some());

        if autoscale.replicas != size && !matches!(self.observed.target, Target::Refused(_)) {
            self.follow_bounds(&mut autoscale);
        }

        let is_outdated = self.abandon_rescale(&mut autoscale, verdict) && autoscale.replicas != size;
        self.status.autoscale = Some(autoscale);

        if is_outdated {
            self.actions.retain(|action| *action != Action::StartCheck);
            self.status.plan.take_if(|plan| !plan.valid);
            // The conditions stay as they are, so they must not pass for those of a newer manifest.
            self.status.observed_generation = self.before.observed_generation;
            self.requeue(0);
        }

        is_outdated
    }

    fn note_manifest(&mut self, autoscale: &mut AutoscaleStatus, has_run: bool) {
        let replicas = self.observed.autoscale.manifest_replicas;
        if has_run && self.before.autoscale.is_some() && autoscale.observed_replicas != replicas {
            let message = format!(
                "spec.replicas changed to {replicas}, but spec.autoscale decides the size: change its minReplicas or \
                 maxReplicas, or remove it"
            );
            self.events.push(Event { is_warning: true, reason: "ReplicasIgnored", message });
        }

        if autoscale.observed_generation != self.job.generation || !self.observed.autoscale.is_resize {
            history::lift_limits(autoscale);
        }
        autoscale.observed_generation = self.job.generation;
        autoscale.observed_replicas = replicas;
    }

    /// Records the rescale that changed bounds have caused.
    fn follow_bounds(&mut self, autoscale: &mut AutoscaleStatus) {
        let size = self.job.spec.replicas;
        let policy = Policy::of(&self.job.spec);
        let unfinished = history::in_progress(autoscale).filter(|rescale| rescale.pause_seconds.is_none());
        let from = unfinished.map_or(self.count(), |rescale| rescale.from);
        self.events.extend(history::abandon(autoscale, Setback::Cancelled("the bounds changed".to_owned()), size, self.now));
        autoscale.replicas = size;

        if from != size && self.wants_to_run() && self.status.outcome.is_none() {
            let message = format!("minReplicas is {} and maxReplicas is {}", policy.replicas_min, policy.replicas_max);
            self.events.push(history::begin(autoscale, (from, size), Why::OutOfBounds, message, self.now));
        }
    }

    /// Returns whether the rescale in progress was given up.
    fn abandon_rescale(&mut self, autoscale: &mut AutoscaleStatus, verdict: &Verdict) -> bool {
        let Some(rescale) = history::in_progress(autoscale).cloned() else { return false };
        let policy = Policy::of(&self.job.spec);
        let back = policy.bound(rescale.from);
        let setback = match rescale.started_at {
            // The bounds ask for this size, so it waits like any other change.
            _ if back == rescale.to => None,
            None => self.refusal(&rescale, verdict),
            Some(_) => self.failure(&rescale, autoscale.pause_seconds, verdict).map(|why| Setback::Failed(shortened(&why))),
        };

        let (setback, back) = match setback {
            // Another size would start an ended job again.
            _ if self.status.outcome.as_ref().is_some_and(|outcome| outcome.reason != "RestartsExhausted") => {
                (Setback::Cancelled("the job has ended".to_owned()), policy.bound(self.count()))
            }
            _ if !self.wants_to_run() => (Setback::Cancelled("the job is suspended".to_owned()), back),
            Some(setback) => (setback, back),
            None => return false,
        };

        if matches!(setback, Setback::Failed(_)) && self.status.outcome.is_none() {
            // The way back has a restart budget of its own.
            self.forget_failures();
        }
        self.events.extend(history::abandon(autoscale, setback, back, self.now));
        true
    }

    /// Why a rescale for which no worker has been stopped will not begin.
    fn refusal(&self, rescale: &Rescale, verdict: &Verdict) -> Option<Setback> {
        if !self.is_autoscaled() || self.status.outcome.is_some() {
            return Some(Setback::Cancelled("the job changed first".to_owned()));
        }

        let limit = self.progress_limit();
        let is_late = self.now >= after(rescale.at.0, limit.into());
        let has_waited = self.rescale_waits_for().is_some() && self.now.duration_since(rescale.at.0) > ROOM_WAIT;
        match (verdict, self.observed.failure.as_ref().or(self.lack_of_room().filter(|_| has_waited))) {
            (Verdict::Refused(problem), _) => Some(Setback::Impossible(shortened(&problem.message))),
            (Verdict::Missing(problem), _) | (_, Some(problem)) => Some(Setback::Blocked(shortened(&problem.message))),
            (Verdict::Pending(Some(problem)), _) if is_late => Some(Setback::Blocked(shortened(&problem.message))),
            _ => {
                is_late.then(|| Setback::Blocked(format!("it did not begin within upgrade.progressDeadlineSeconds ({limit} s)")))
            }
        }
    }

    /// Why the workers of a rescale will not run.
    fn failure(&self, rescale: &Rescale, last_pause_seconds: Option<u32>, verdict: &Verdict) -> Option<String> {
        if let Verdict::Refused(problem) = verdict
            && problem.reason == "RolledBack"
        {
            return Some(problem.message.clone());
        }

        if self.failures() >= FAILURES_MAX || self.exhausted().is_some() {
            return Some(format!("the workers keep failing: {}", self.cause()));
        }

        let started_at = rescale.started_at.as_ref().filter(|_| rescale.pause_seconds.is_none() && !self.is_at(rescale.to))?;
        let starting = self.status.operation.as_ref().filter(|operation| operation.step == Step::Starting);
        let has_waited = starting.is_some_and(|operation| self.in_step_for(operation) > ROOM_WAIT);
        if let Some(problem) = self.lack_of_room().filter(|_| has_waited) {
            return Some(problem.message.clone());
        }

        let limit = i64::from(self.progress_limit()).max(i64::from(last_pause_seconds.unwrap_or(0)) * PAUSES_MAX);
        (self.now >= after(started_at.0, limit)).then(|| format!("no rows flowed within {limit} s: {}", self.cause()))
    }

    /// Why a pod finds no place that will appear by itself.
    fn lack_of_room(&self) -> Option<&Reason> {
        self.observed.pods.iter().filter_map(|pod| pod.problem.as_ref()).find(|problem| match problem.reason {
            "PodUnschedulable" => !self.observed.autoscale.has_node_autoscaler,
            reason => matches!(reason, "PodRefused" | "QuotaExceeded"),
        })
    }

    /// Whether rows flow on this many workers of the newest epoch.
    fn is_at(&self, size: u32) -> bool {
        self.count() == size && self.is_serving()
    }

    /// Follows the rescale in progress, or lets the autoscaler decide.
    pub(super) fn autoscale(&mut self, verdict: &Verdict) {
        let Some(mut autoscale) = self.status.autoscale.take() else { return };
        self.follow_rescale(&mut autoscale);

        if history::in_progress(&mut autoscale).is_none() {
            if let Some((why, message)) = self.obstacle(verdict) {
                if why == Why::Unsupported && !why.is(&autoscale.reason) {
                    self.events.push(Event { is_warning: true, reason: "ScalingLimited", message: message.to_owned() });
                }
                autoscale.reason = why.name();
                autoscale.message = message.to_owned();
                autoscale.scale_down = None;
            } else {
                let load = self.observed.autoscale.load.as_ref();
                let mut policy = Policy::of(&self.job.spec);
                policy.has_bucket = self.has_shared_checkpoints();
                let (next, events) = step::decide(&policy, &autoscale, load, self.now);
                if next.replicas != autoscale.replicas {
                    self.only_polls = false;
                    self.requeue(0);
                }
                self.events.extend(events);
                autoscale = next;
            }
        }

        self.status.autoscale = Some(autoscale);
    }

    fn follow_rescale(&mut self, autoscale: &mut AutoscaleStatus) {
        let Some(rescale) = history::in_progress(autoscale) else { return };
        if let Some(operation) = &self.status.operation {
            if operation.kind == OperationKind::Upgrade {
                rescale.started_at.get_or_insert_with(|| operation.started_at.clone());
            }
            return;
        }

        if !self.is_at(rescale.to) {
            return;
        }

        // The operator may have been away when rows began to flow.
        let since = self.reported.and_then(|reported| Timestamp::from_millisecond(reported.running_since_ms?).ok());
        let pause = rescale.started_at.as_ref().map_or(0, |began| {
            since.filter(|since| (began.0..self.now).contains(since)).unwrap_or(self.now).duration_since(began.0).as_secs()
        });
        self.events.extend(history::resume(autoscale, u32::try_from(pause).unwrap_or(0)));

        let is_committed = self.status.state.order.as_ref().is_none_or(|order| order.stage != OrderStage::Ordered);
        if let Some(rescale) = history::in_progress(autoscale).filter(|_| is_committed) {
            rescale.result = RescaleResult::Completed;
        }
    }

    /// Why the autoscaler may not decide now.
    fn obstacle(&self, verdict: &Verdict) -> Option<(Why, &'static str)> {
        let wait = |message| Some((Why::Waiting, message));
        let Some(deployed) = self.status.deployed.as_ref().filter(|_| self.wants_to_run()) else {
            return wait(if self.wants_to_run() { "the job has not started" } else { "the job is suspended" });
        };

        let is_sink_limited = step::is_sink_limited(&Policy::of(&self.job.spec), self.observed.autoscale.load.as_ref());
        if self.status.outcome.is_some() {
            wait("the job has ended")
        } else if self.status.operation.is_some() || self.is_growing() {
            wait("the job is being started or changed")
        } else if !self.is_as_wanted(verdict) || self.observed.foreign.is_some() || self.observed.failure.is_some() {
            wait("a change of the job has not been applied: see the condition Ready")
        } else if !self.is_serving() || !self.hosts.is_empty() {
            wait("not all workers are running")
        } else if deployed.renderer_version < START_ORDER_VERSION || self.ignores_orders(&deployed.image) {
            Some((Why::Unsupported, "the job's image cannot keep its state through a rescale: move the job to a newer image"))
        } else if self.status.state.volatile {
            Some((Why::Unsupported, "the job writes no checkpoints, so a rescale would drop its state"))
        } else if self.awaits_change() || !self.is_autoscaled() {
            wait("the last change has no checkpoint yet, or is being cleaned up")
        } else if self.reported.is_none_or(|reported| reported.standing_still.is_some() && !is_sink_limited) {
            wait("no rows flow, or the workers do not respond: see the job's conditions")
        } else {
            None
        }
    }
}
