//! The wording of conditions, the phase and events.
// The enums of the status are non-exhaustive; this makes a new variant an error here all the same.
#![deny(clippy::wildcard_enum_match_arm)]

use jiff::SignedDuration;
use tiderace_crds::admin::WorkerState;
use tiderace_crds::admin::v1::StartSource;
use tiderace_crds::v1alpha1::{OperationKind, OutcomeKind, Phase, Step};

use super::order::has_checkpoint;
use super::state_lost::STATE_LOST;
use super::verdict::Verdict;
use super::{Event, Pass, Reason, WORKER_MISSING, Worker, starts_workers};
use crate::model::conditions::{Wanted, find, is_true, transition};

/// A worker that has never been ready is reported as needing attention after this many failures.
const START_FAILURES_MAX: u32 = 3;

/// Problems that may resolve without a change to the job, as when a node or a Secret appears. They get a grace period, since
/// tools give up on Stalled.
const TRANSIENT: &[&str] = &[
    "SnapshotNotReady",
    "WorkerUnavailable",
    "InitContainerFailed",
    "PodInitializing",
    "PodUnschedulable",
    "VolumeNotBound",
    "VolumeNotMounted",
    "ImagePullFailed",
    "SecretMissing",
    "ConfigMapMissing",
    "StorageClassMissing",
    "PodRefused",
    "QuotaExceeded",
    "PodNotTerminating",
];

/// Reasons for refusing a manifest whose plan is valid.
const PLANNED_BUT_REFUSED: [&str; 4] = ["RolledBack", "StateWouldBeDropped", "CheckpointUnreadable", "RestoreRefused"];

/// The reason of `Running=False` while the workers are up and no rows can flow.
const STANDING_STILL: &str = "StandingStill";

/// How long a ready worker may be unreachable before this is reported.
const UNREACHABLE: SignedDuration = SignedDuration::from_secs(60);

/// Every reason of the condition Stalled, which are also reasons of events.
pub(super) const STALLED_REASONS: &[&str] = &[
    "InitContainerFailed",
    "PodInitializing",
    "VolumeDeleted",
    "VolumeLost",
    "PlanInvalid",
    "ForbiddenTemplate",
    "RolledBack",
    "PlanCheckFailed",
    "ConfigMapMissing",
    "SecretMissing",
    "StorageClassMissing",
    "NamespaceTerminating",
    "NameConflict",
    "RestartsExhausted",
    "DeadlineExceeded",
    "ProgressDeadlineExceeded",
    "VolumeResizeFailed",
    "ImagePullFailed",
    "PodUnschedulable",
    "ContainerCannotStart",
    "VolumeNotMounted",
    "VolumeNotBound",
    "PodNotTerminating",
    "PodRefused",
    "ApplyFailed",
    "QuotaExceeded",
    "StartFailed",
    "InvalidSpec",
    "StateWouldBeDropped",
    "CheckpointUnreadable",
    "RestoreRefused",
    "SnapshotNotReady",
    "StartRefused",
    "WorkerUnavailable",
    STATE_LOST,
];

impl Pass<'_> {
    /// Why the job is stalled, if waiting won't help.
    fn stalled(&self, verdict: &Verdict) -> Option<Reason> {
        if let Some(foreign) = &self.observed.foreign {
            return Some(foreign.clone());
        }
        if let Some(pod) = self.observed.pods.iter().find(|p| p.is_deleting && p.problem.is_some() && !self.is_hosted(p)) {
            return pod.problem.clone();
        }
        if let Some(failure) = &self.observed.failure {
            return Some(failure.clone());
        }
        if self.job.deleted_at.is_some() {
            return None;
        }

        match verdict {
            Verdict::Refused(problem) | Verdict::Missing(problem) | Verdict::Pending(Some(problem)) => {
                return Some(problem.clone());
            }
            Verdict::Valid { .. } | Verdict::Pending(None) | Verdict::Idle => {}
        }

        if let Some(outcome) = self.status.outcome.as_ref().filter(|o| o.kind == OutcomeKind::Failed && self.wants_to_run()) {
            let reason = ["DeadlineExceeded", STATE_LOST].into_iter().find(|reason| *reason == outcome.reason);
            let reason = reason.unwrap_or("RestartsExhausted");
            return Some(Reason::new(reason, outcome.message.clone()));
        }

        if let Some(problem) = self.change_problem().or_else(|| self.spare_pod_problem()) {
            return Some(problem);
        }

        if self.status.outcome.is_none()
            && let Some(problem) = self.pod().and_then(|pod| pod.problem.clone())
        {
            return Some(problem);
        }

        if let Some(problem) = self.resize_problem().filter(|_| self.is_growing()) {
            return Some(problem);
        }

        if let Some(operation) = &self.status.operation {
            let failures = self.status.restarts.as_ref().filter(|restarts| restarts.window_count > 0);
            let last = failures.and_then(|restarts| restarts.last_reason.clone());
            let is_new = matches!(operation.kind, OperationKind::Deploy | OperationKind::Upgrade | OperationKind::Resume);
            if let (true, Some(last)) = (is_new && failures.is_some_and(|f| f.window_count >= START_FAILURES_MAX), &last) {
                let message = format!("the worker has failed on every start; still retrying: {last}");
                return Some(Reason::new("StartFailed", message));
            }

            let age = self.now.duration_since(operation.started_at.0).as_secs();
            if age > i64::from(self.progress_limit()) {
                let what = self.standing_still().or_else(|| operation.last_error.clone()).or(last);
                let what = what.unwrap_or_else(|| "the worker did not become ready".to_owned());
                let message = format!("{:?} is still in step {:?} after {age} s: {what}", operation.kind, operation.step);
                return Some(Reason::new("ProgressDeadlineExceeded", message));
            }
        }

        None
    }

    /// Whether a possibly transient problem is still within its grace period.
    fn is_in_grace_period(&self, problem: &Reason) -> bool {
        let before = find(&self.before.conditions, "Stalled").filter(|stalled| stalled.status == "True");
        if !TRANSIENT.contains(&problem.reason)
            || self.job.deleted_at.is_some()
            || before.is_some_and(|stalled| TRANSIENT.contains(&stalled.reason.as_str()))
        {
            return false;
        }

        let reconciling = find(&self.before.conditions, "Reconciling").map(|reconciling| reconciling.last_transition_time.0);
        let since = self.status.operation.as_ref().map(|operation| operation.started_at.0).or(reconciling).unwrap_or(self.now);
        self.now.duration_since(since).as_secs() <= i64::from(self.progress_limit())
    }

    /// Writes the conditions and the phase.
    pub(super) fn set_conditions(&mut self, verdict: &Verdict) {
        let problem = self.stalled(verdict);
        let (waiting, stalled) = problem.into_iter().partition::<Vec<_>, _>(|problem| self.is_in_grace_period(problem));
        let waiting = waiting.into_iter().next();
        let stalled = stalled.into_iter().next();
        let is_pod_ready = self.status.deployed.is_some() && self.is_serving();
        let phase = self.phase(verdict, stalled.is_some(), is_pod_ready);
        let mut wanted = Vec::with_capacity(6);
        wanted.push(self.ready(phase, verdict, stalled.as_ref().or(waiting.as_ref()), is_pod_ready));

        if let Some(problem) = &stalled {
            wanted.push(Wanted { kind: "Stalled", status: "True", reason: problem.reason, message: problem.message.clone() });
        } else if let Some(problem) = &waiting {
            wanted.push(Wanted { kind: "Reconciling", status: "True", reason: problem.reason, message: problem.message.clone() });
        } else if let Some((reason, message)) = self.reconciling(verdict) {
            wanted.push(Wanted { kind: "Reconciling", status: "True", reason, message });
        }

        wanted.push(self.running(phase, is_pod_ready));
        wanted.push(self.plan_valid(verdict));

        let warnings = self.warnings();
        if let Some(first) = warnings.first() {
            let message = warnings.iter().map(|warning| warning.message.as_str()).collect::<Vec<_>>().join("; ");
            wanted.push(Wanted { kind: "Warning", status: "True", reason: first.reason, message });
        }

        wanted.extend(self.report_workers());
        wanted.extend(self.report_copies());
        wanted.extend(self.state_conditions());
        let too_few_workers = self.too_few_workers();
        wanted.extend(self.notices().filter(|notice| too_few_workers.as_ref().is_none_or(|other| other.kind != notice.kind)));
        wanted.extend(too_few_workers);
        self.status.phase = Some(phase);
        self.status.conditions = transition(&self.before.conditions, wanted, self.job.generation, self.now);
    }

    /// Problems that don't block the job.
    pub(super) fn warnings(&self) -> Vec<Reason> {
        if self.job.deleted_at.is_some() {
            return Vec::new();
        }

        let mut warnings = self.observed.warnings.clone();
        warnings.retain(|warning| warning.reason != "VolumeResizeFailed");
        warnings.extend(self.reported_warnings());
        warnings.extend(self.endangered_volumes());
        warnings.extend(self.pods().flat_map(|pod| pod.warnings.clone()));
        warnings.extend(self.resize_problem());
        warnings.extend(self.larger_volume());

        warnings.extend(self.state_warnings());
        warnings.extend(self.unreachable_worker());
        warnings.extend(self.held_restart());
        warnings.extend(self.shared_node());
        warnings.extend(self.shared_cores());
        warnings.extend(self.rollout_warning());
        warnings
    }

    /// Warns of an unreachable worker: the operator can neither see the job end nor order a drain.
    fn unreachable_worker(&self) -> Option<Reason> {
        let Worker::Unreachable(why) = &self.observed.worker else { return None };
        let running = find(&self.before.conditions, "Running").filter(|running| running.status == "True")?;
        let is_long = self.now.duration_since(running.last_transition_time.0) > UNREACHABLE;
        (is_long && self.pod().is_some_and(|pod| pod.is_ready)).then(|| {
            Reason::new("WorkerUnreachable", format!("the worker is ready, but the operator cannot get its status: {why}"))
        })
    }

    pub(super) fn phase(&self, verdict: &Verdict, is_stalled: bool, is_pod_ready: bool) -> Phase {
        if self.job.deleted_at.is_some() {
            return Phase::Deleting;
        }

        if let Some(operation) = &self.status.operation {
            match operation.kind {
                OperationKind::Deploy | OperationKind::Resume => return Phase::Starting,
                OperationKind::Upgrade | OperationKind::Rollback => return Phase::Upgrading,
                OperationKind::Restart => return Phase::Recovering,
                OperationKind::Suspend => return Phase::Suspending,
                OperationKind::Delete => return Phase::Deleting,
                OperationKind::Finish | OperationKind::ResizeVolumes => {}
                _ => {}
            }
        }

        match (&self.status.outcome, &self.status.deployed) {
            (Some(outcome), _) if outcome.kind == OutcomeKind::Finished => Phase::Finished,
            (_, _) if !self.wants_to_run() => Phase::Suspended,
            (Some(_), _) => Phase::Failed,
            (None, None) if is_stalled && matches!(verdict, Verdict::Refused(_)) => Phase::Failed,
            (None, None) => Phase::Pending,
            (None, Some(deployed)) if deployed.suspended => Phase::Pending,
            (None, Some(_)) if is_pod_ready => Phase::Running,
            (None, Some(_)) => Phase::Recovering,
        }
    }

    fn ready(&self, phase: Phase, verdict: &Verdict, stalled: Option<&Reason>, is_pod_ready: bool) -> Wanted {
        let (status, reason, message) = match stalled {
            Some(problem) => ("False", problem.reason, problem.message.clone()),
            None => match phase {
                Phase::Deleting => ("False", "Deleting", "the job is being deleted".to_owned()),
                Phase::Suspended if self.status.operation.is_none() => ("True", "Suspended", "the job is suspended".to_owned()),
                Phase::Suspended => ("False", "Stopping", self.operation_text()),
                Phase::Finished if self.status.operation.is_none() && self.reconciling(verdict).is_none() => {
                    ("True", "Finished", self.status.outcome.as_ref().map(|o| o.message.clone()).unwrap_or_default())
                }
                Phase::Finished => ("False", "Finishing", "the job has finished; its workers are being removed".to_owned()),
                Phase::Running if self.is_resizing() => {
                    ("False", "ResizingVolumes", "the job is running; its volumes are being resized".to_owned())
                }
                Phase::Running if is_pod_ready && self.status.operation.is_none() && self.is_as_wanted(verdict) => {
                    ("True", "Running", self.standing_still().unwrap_or_else(|| "the job is running".to_owned()))
                }
                Phase::Running => ("False", "Upgrading", "the latest spec has not been applied yet".to_owned()),
                Phase::Upgrading => ("False", "Upgrading", self.operation_text()),
                Phase::Recovering => ("False", "Recovering", self.recovery_text()),
                Phase::Suspending => ("False", "Stopping", self.operation_text()),
                Phase::Starting => ("False", "Starting", self.start_text()),
                Phase::Pending => ("False", "Starting", "the plan is being checked".to_owned()),
                Phase::Failed => ("False", "Failed", self.status.outcome.as_ref().map(|o| o.message.clone()).unwrap_or_default()),
                _ => ("False", "Starting", self.operation_text()),
            },
        };
        Wanted { kind: "Ready", status, reason, message }
    }

    /// Whether the running job matches the manifest.
    pub(super) fn is_as_wanted(&self, verdict: &Verdict) -> bool {
        let is_deployed = self.status.deployed.as_ref().map(|d| d.revision.as_str()) == verdict.revision();
        verdict.revision().is_some() && ((is_deployed && !self.needs_new_order(verdict)) || self.stays_finished())
    }

    fn reconciling(&self, verdict: &Verdict) -> Option<(&'static str, String)> {
        if let Some(operation) = &self.status.operation {
            let reason = match (operation.kind, operation.step) {
                (OperationKind::Delete, _) => "Deleting",
                (OperationKind::Rollback, _) => "RollingBack",
                (OperationKind::ResizeVolumes, _) => "ResizingVolumes",
                (_, Step::Draining | Step::Stopping | Step::DeletingVolumes) => "Stopping",
                (_, Step::BackingOff) => "BackingOff",
                (_, Step::Starting | Step::ResizingVolumes | Step::RecreatingStatefulSet) => "Deploying",
                _ => "Deploying",
            };
            return Some((reason, self.operation_text()));
        }

        if matches!(verdict, Verdict::Pending(_)) {
            return Some(("Validating", "the plan is being checked".to_owned()));
        }
        if self.is_growing() {
            return Some(("ResizingVolumes", "resizing the volumes".to_owned()));
        }

        let is_due = self.wants_to_run() && verdict.revision().is_some() && self.job.deleted_at.is_none();
        let message = || self.change_waits_for().unwrap_or_else(|| "preparing to apply the latest spec".to_owned());
        (is_due && !self.is_as_wanted(verdict)).then(|| ("Deploying", message()))
    }

    fn operation_text(&self) -> String {
        let Some(operation) = &self.status.operation else { return "in progress".to_owned() };
        let why = operation.reason.as_deref().map(|r| format!(" ({r})")).unwrap_or_default();

        let text = match operation.step {
            Step::Draining if self.awaits_final_snapshot() => "the final snapshot is being taken",
            Step::Draining if self.has_several() => "the workers are taking a final checkpoint",
            Step::Stopping if self.has_several() => "the workers' pods are terminating",
            Step::Draining => "the worker is draining",
            Step::Stopping => "the worker's pod is terminating",
            Step::BackingOff => "waiting before the next start",
            Step::Starting if self.has_several() => &self.waiting_text(),
            Step::Starting => "a worker is being started",
            Step::ResizingVolumes => "resizing the volumes",
            Step::RecreatingStatefulSet => "recreating the StatefulSet without restarting its pods",
            Step::DeletingVolumes => "deleting the volumes",
            _ => "in progress",
        };

        let is_new = starts_workers(operation.kind) && operation.kind != OperationKind::Restart;
        let restarts = self.status.restarts.as_ref().filter(|restarts| is_new && restarts.window_count > 0);
        let last = restarts.and_then(|restarts| restarts.last_reason.as_ref());
        let last = last.map(|why| format!("; last failure: {why}")).unwrap_or_default();
        format!("{:?}{why}: {text}{last}", operation.kind)
    }

    fn start_text(&self) -> String {
        if let Some(why) = self.standing_still() {
            return format!("{}; {why}", self.operation_text());
        }

        match (&self.observed.worker, self.pod()) {
            (Worker::Unreachable(why), Some(pod)) if pod.is_running => {
                format!("{}; it is not responding yet: {why}", self.operation_text())
            }
            (Worker::Status(reported), Some(pod)) if reported.state == WorkerState::Running && !pod.is_ready => {
                format!("{}; it runs, but its readiness probe has not succeeded", self.operation_text())
            }
            _ => self.operation_text(),
        }
    }

    fn recovery_text(&self) -> String {
        let last = self.status.restarts.as_ref().and_then(|r| r.last_reason.clone());
        let last = last.map(|why| format!("; last failure: {why}")).unwrap_or_default();
        if let Some(until) = self.status.restarts.as_ref().and_then(|r| r.backoff_until.clone()).filter(|at| at.0 > self.now) {
            return format!("the next start is at {:.0}{last}", until.0);
        }

        match &self.status.operation {
            None if self.has_several() => format!("{}{last}", self.waiting_text()),
            Some(_) if self.has_several() => self.operation_text(),
            _ => self.standing_still().unwrap_or_else(|| format!("restarting the worker{last}")),
        }
    }

    /// Why no rows flow although the workers are up. The last answer holds while none can be reached.
    fn standing_still(&self) -> Option<String> {
        if matches!(self.observed.worker, Worker::Unreachable(_)) {
            let before = find(&self.before.conditions, "Running").filter(|running| running.reason == STANDING_STILL);
            return before.map(|running| running.message.clone());
        }
        Some(format!("no rows flow: {}", self.reported?.standing_still.as_deref()?))
    }

    /// Says so if the job's last failure cost its state.
    fn state_reset(&self) -> Option<String> {
        let deployed = self.status.deployed.as_ref()?;
        let reported = self.reported?;
        let at = self.status.restarts.as_ref()?.last_time.as_ref().filter(|at| at.0 > deployed.started_at.0)?;
        if self.has_several() && has_checkpoint(&self.status) {
            // The workers that outlived the failure still report their first start.
            return None;
        }

        let has_checkpoints = reported.checkpoints_completed.is_some();
        let is_empty = reported.started_from.as_ref().map_or(!has_checkpoints, |from| from.source == StartSource::Empty);
        let why = match (self.job.spec.storage.is_some() || reported.has_shared_checkpoints, has_checkpoints) {
            (false, _) => "it has no spec.storage",
            (true, false) => "it takes no checkpoints",
            (true, true) => "it had no checkpoint yet",
        };
        is_empty.then(|| format!("the job was restarted at {:.0} with empty state, because {why}", at.0))
    }

    fn running(&self, phase: Phase, is_pod_ready: bool) -> Wanted {
        let is_current = self.pod().map(|p| p.epoch) == self.status.deployed.as_ref().map(|d| d.epoch);
        let (status, reason, message) = if is_pod_ready && is_current && phase != Phase::Finished {
            match (self.standing_still(), self.state_reset()) {
                (Some(why), _) => ("False", STANDING_STILL, why),
                (None, Some(reset)) => ("True", "ProcessingData", format!("rows flow; {reset}")),
                (None, None) => ("True", "ProcessingData", "the job is running".to_owned()),
            }
        } else {
            let (reason, text) = match phase {
                Phase::Suspended | Phase::Suspending => ("Suspended", "the job is suspended"),
                Phase::Finished => ("Finished", "the job has finished"),
                Phase::Failed => ("Failed", "the job has failed"),
                Phase::Deleting => ("NoWorkers", "the job is being deleted"),
                Phase::Pending | Phase::Starting | Phase::Running | Phase::Upgrading | Phase::Recovering => {
                    ("NoWorkers", if self.has_several() { "not all workers are running" } else { "no worker is ready" })
                }
                _ => ("NoWorkers", "no worker is ready"),
            };
            ("False", reason, text.to_owned())
        };
        Wanted { kind: "Running", status, reason, message }
    }

    fn plan_valid(&self, verdict: &Verdict) -> Wanted {
        let (status, reason, message) = match verdict {
            Verdict::Valid { .. } => ("True", "Planned", "the plan is valid".to_owned()),
            Verdict::Refused(problem) if PLANNED_BUT_REFUSED.contains(&problem.reason) => {
                ("True", "Planned", "the plan is valid".to_owned())
            }
            Verdict::Refused(problem) => ("False", problem.reason, problem.message.clone()),
            Verdict::Missing(problem) => ("Unknown", problem.reason, problem.message.clone()),
            Verdict::Pending(Some(problem)) => ("Unknown", problem.reason, problem.message.clone()),
            Verdict::Pending(None) => ("Unknown", "Validating", "the plan is being checked".to_owned()),
            Verdict::Idle => match find(&self.before.conditions, "PlanValid").filter(|_| self.job.deleted_at.is_some()) {
                Some(before) if before.status == "True" => ("True", "Planned", before.message.clone()),
                _ => ("Unknown", "NotChecked", "the plan is not checked while the job is not running".to_owned()),
            },
        };
        Wanted { kind: "PlanValid", status, reason, message }
    }

    /// Emits events for the changes since the last status.
    pub(super) fn emit_events(&mut self) {
        let (old, new) = (&self.before.conditions, &self.status.conditions);
        let mut events = Vec::new();
        if let Some(stalled) = find(new, "Stalled")
            && find(old, "Stalled").is_none_or(|c| c.reason != stalled.reason || c.message != stalled.message)
        {
            // Reasons come from a fixed list; the event carries the condition's message.
            let reason = STALLED_REASONS.iter().find(|r| **r == stalled.reason).copied().unwrap_or("Stalled");
            events.push(Event { is_warning: true, reason, message: stalled.message.clone() });
        }

        if let Some(waits) = find(new, "Reconciling")
            && let Some(reason) = TRANSIENT.iter().find(|reason| **reason == waits.reason)
            && find(old, "Reconciling").is_none_or(|c| c.reason != waits.reason)
        {
            events.push(Event { is_warning: true, reason, message: waits.message.clone() });
        }

        if let Some(warning) = find(new, "Warning")
            && find(old, "Warning").is_none_or(|c| c.message != warning.message)
            && let Some(first) = self.warnings().first()
        {
            events.push(Event { is_warning: true, reason: first.reason, message: warning.message.clone() });
        }

        if let Some(running) = find(new, "Running")
            && find(old, "Running").is_none_or(|c| c.message != running.message)
        {
            if running.reason == STANDING_STILL {
                events.push(Event { is_warning: true, reason: STANDING_STILL, message: running.message.clone() });
            } else if let Some(message) = self.state_reset().filter(|_| running.status == "True") {
                events.push(Event { is_warning: true, reason: "StateReset", message });
            }
        }

        if let Some(missing) = find(new, WORKER_MISSING).filter(|_| !is_true(old, WORKER_MISSING)) {
            events.push(Event { is_warning: true, reason: WORKER_MISSING, message: missing.message.clone() });
        }

        let hosted = |conditions| find(conditions, WORKER_MISSING).filter(|missing| missing.reason == "HostedBySurvivor");
        if let Some(missing) = hosted(new).filter(|_| hosted(old).is_none()) {
            events.push(Event { is_warning: false, reason: "HostedBySurvivor", message: missing.message.clone() });
        }

        let resizes = |conditions| find(conditions, "Reconciling").is_some_and(|c| c.reason == "ResizingVolumes");
        if resizes(new) && !resizes(old) {
            let message = "spec.storage.size increased".to_owned();
            events.push(Event { is_warning: false, reason: "ResizingVolumes", message });
        } else if resizes(old) && is_true(new, "Ready") {
            let message = "the volumes have been resized".to_owned();
            events.push(Event { is_warning: false, reason: "VolumeResized", message });
        }

        let operation = self.status.operation.as_ref().filter(|operation| operation.kind != OperationKind::ResizeVolumes);
        let is_new = operation.map(|o| &o.id) != self.before.operation.as_ref().map(|o| &o.id);
        if let Some(operation) = operation.filter(|_| is_new) {
            let reason = match operation.kind {
                OperationKind::Deploy => "Deploying",
                OperationKind::Upgrade if self.is_autoscaled() => "Rescaling",
                OperationKind::Upgrade => "SpecChanged",
                OperationKind::Rollback => "RollbackStarted",
                OperationKind::Restart => "Restarting",
                OperationKind::Suspend | OperationKind::Finish | OperationKind::Delete => "Stopping",
                OperationKind::Resume => "Resumed",
                OperationKind::ResizeVolumes => "ResizingVolumes",
                _ => "Reconciling",
            };

            let target = operation.target_revision.as_deref().filter(|_| starts_workers(operation.kind));
            let what = target.map(|r| format!("revision {r}, epoch {}", operation.to_epoch)).unwrap_or_default();
            let why = operation.reason.clone().unwrap_or_default();
            let message = if what.is_empty() { why } else { format!("{why}: {what}") };
            events.push(Event { is_warning: operation.kind == OperationKind::Rollback, reason, message });
        }

        if is_true(new, "Ready")
            && (!is_true(old, "Ready") || find(old, "Ready").map(|c| &c.reason) != find(new, "Ready").map(|c| &c.reason))
        {
            let ready = find(new, "Ready");
            let reason = match ready.map(|c| c.reason.as_str()) {
                Some("Suspended") => "Suspended",
                Some("Finished") => "Finished",
                _ => "Running",
            };
            events.push(Event { is_warning: false, reason, message: ready.map(|c| c.message.clone()).unwrap_or_default() });
        }

        self.events.extend(events);
    }
}

/// Formats the first few problems of a plan, one per line.
#[must_use]
pub fn problems_text(problems: &[tiderace_crds::admin::Problem]) -> String {
    const SHOWN_MAX: usize = 5;

    let mut lines: Vec<String> = problems.iter().take(SHOWN_MAX).map(problem_text).collect();
    if problems.len() > SHOWN_MAX {
        lines.push(format!("and {} more", problems.len() - SHOWN_MAX));
    }

    if lines.is_empty() {
        lines.push("the plan was rejected without a reason".to_owned());
    }

    lines.join("\n")
}

pub(super) fn problem_text(problem: &tiderace_crds::admin::Problem) -> String {
    let position = match (problem.line, problem.column) {
        (Some(line), Some(column)) => format!(" (line {line}, column {column})"),
        (Some(line), None) => format!(" (line {line})"),
        _ => String::new(),
    };
    let hint = problem.hint.as_deref().map(|hint| format!("; {hint}")).unwrap_or_default();
    format!("{}{position}: {}{hint}", problem.code, problem.message)
}
