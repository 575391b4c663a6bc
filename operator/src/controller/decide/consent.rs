//! Holds back a change that would lose state or cannot work, while the old workers keep running.

use jiff::SignedDuration;
use tiderace_crds::admin::v1::{AbsentWorker, OperatorChange, PlanCheckReply, RestoreMode, StateOutcome, StatePolicy};
use tiderace_crds::v1alpha1::{OrderStage, Plan, UpgradeMode};

use super::order::{UNREPORTED_FORMAT, allows_dropping, awaits_snapshot, has_checkpoint, state_owner, wants_restore};
use super::verdict::Verdict;
use super::{Pass, Reason, find, is_among, ordered_absent};
use crate::controller::snapshots::RestoreFacts;
use crate::model::names;

/// How long a change waits for a snapshot that is being copied from the workers.
const COPY_WAIT: SignedDuration = SignedDuration::from_secs(300);
/// How many operators a message names.
const CHANGES_SHOWN_MAX: usize = 5;
/// The error code of a worker that would have to drop state.
const MISMATCH_CODE: &str = "TR-4002";
/// The error code of a worker that has found the checkpoints of another job.
pub(super) const IN_USE_CODE: &str = "TR-4013";

/// The operators that lose state, with the reasons.
pub(crate) fn losses_text(changes: &[OperatorChange]) -> String {
    let lost: Vec<_> =
        changes.iter().filter(|change| matches!(change.verdict.as_str(), "partial" | "dropped" | "refuse")).collect();
    let text = |change: &&OperatorChange| match change.reason.as_str() {
        "" => change.name.clone(),
        reason => format!("{} ({reason})", change.name),
    };

    let mut parts: Vec<String> = lost.iter().take(CHANGES_SHOWN_MAX).map(text).collect();
    if lost.len() > CHANGES_SHOWN_MAX {
        parts.push(format!("{} more", lost.len() - CHANGES_SHOWN_MAX));
    }
    if parts.is_empty() { "the changed job cannot use the checkpoint".to_owned() } else { parts.join(", ") }
}

impl Pass<'_> {
    /// Adds to `plan` what its check says about the job's state.
    pub(super) fn note_diff(&self, plan: &mut Plan, reply: &PlanCheckReply) {
        // A reply without a version did not come from the image that will run.
        plan.checkpoint_format = plan.engine_version.as_ref().map(|_| reply.checkpoint_format.unwrap_or(UNREPORTED_FORMAT));
        plan.state_of = state_owner(&self.job.spec, &self.status).map(ToOwned::to_owned);

        if let Some(diff) = &reply.state {
            plan.state = Some(diff.outcome);
            plan.state_message = (diff.outcome != StateOutcome::Kept).then(|| losses_text(&diff.operators));
        }

        if reply.has_checkpoints == Some(false) && has_checkpoint(&self.status) {
            plan.state = Some(StateOutcome::Refused);
            plan.state_message = Some("the changed job cannot write checkpoints".to_owned());
        }
    }

    /// The verdict on a revision whose plan is valid.
    pub(super) fn judge_state(&self, revision: String, image: String) -> Verdict {
        if !self.wants_to_run() {
            return Verdict::Valid { revision, image };
        }
        if let Some(why) = self.unreadable_by(&revision, &image) {
            return Verdict::Refused(Reason::new("CheckpointUnreadable", format!("{why}: use a newer image")));
        }

        if wants_restore(self.job, &self.status) {
            if let Some(verdict) = self.judge_restore(&image) {
                return verdict;
            }
        } else if self.needs_consent()
            && !self.is_restoring()
            && !allows_dropping(&self.job.spec, &revision)
            && let Some(what) = self.foreseen_loss(&revision, &image)
        {
            let include = self.observed.change.changed_include.as_ref();
            let of_include = include.map(|name| format!(" of the included {name}")).unwrap_or_default();
            let message = format!(
                "the change{of_include} is not applied, because it would drop state: {what}. Revert it, or set \
                 spec.upgrade.allowDroppedState to {revision}"
            );
            return Verdict::Refused(Reason::new("StateWouldBeDropped", message));
        }

        self.unavailable_worker().map_or(Verdict::Valid { revision, image }, Verdict::Missing)
    }

    /// Whether a change that would drop state waits for `allowDroppedState`.
    fn needs_consent(&self) -> bool {
        match self.mode() {
            Some(UpgradeMode::Savepoint | UpgradeMode::LastState) => true,
            Some(UpgradeMode::Stateless) => self.is_autoscaled(),
            None => self.is_autoscaled() || self.is_rolling_out(),
        }
    }

    /// Why no change can begin while survivors do the work of lost workers.
    pub(super) fn unavailable_worker(&self) -> Option<Reason> {
        self.wait_for_workers("change", &self.absent_from_change())
    }

    /// Why a restart that is due has to wait. Like a change, it would stop a job that runs, and could not start it again.
    pub(super) fn held_restart(&self) -> Option<Reason> {
        let is_due = self.is_restart_requested() || self.is_restart_ordered() || self.pods().any(|pod| pod.has_stale_secrets);
        let runs = self.status.operation.is_none() && self.status.outcome.is_none();
        self.wait_for_workers("restart", ordered_absent(&self.status)).filter(|_| is_due && runs)
    }

    /// The start goes on without the `absent` workers.
    fn wait_for_workers(&self, what: &str, absent: &[AbsentWorker]) -> Option<Reason> {
        let awaited = Vec::from_iter(self.missing_workers().filter(|ordinal| !is_among(absent, *ordinal)));
        let stuck = awaited.iter().find(|ordinal| self.is_stuck(**ordinal));
        let message = match stuck.map(|ordinal| names::pod(&self.job.name, *ordinal)) {
            Some(pod) => format!(
                "the {what} waits for the pod {pod}, whose node is unreachable or drained: recover, uncordon or delete the node"
            ),
            // A start makes up for only one volume that is empty or outdated.
            None if self.keeps_copies() && self.hosts.len() > 1 && !awaited.is_empty() => {
                format!("the {what} waits until at most one worker is missing; the condition WorkerMissing names them")
            }
            None => return None,
        };
        Some(Reason::new("WorkerUnavailable", message))
    }

    /// Why `image` could not read the checkpoint that the running workers will leave, if it could not.
    pub(super) fn unreadable_by(&self, revision: &str, image: &str) -> Option<String> {
        let will_write =
            self.reported.is_some_and(|reported| reported.started_from.is_some() && reported.checkpoints_completed.is_some())
                && self.job.spec.has_durable_storage()
                && !self.returns_to(revision);
        let written = self.status.deployed.as_ref().and_then(|deployed| self.format_read_by(&deployed.image));
        let format = self.status.state.checkpoint_format.max(written.filter(|_| will_write))?;
        let reads = self.format_read_by(image).filter(|reads| *reads < format)?;
        Some(format!("the job's checkpoint has format {format}, and the image {image} reads only formats up to {reads}"))
    }

    /// Whether `revision` wrote the newest checkpoint, and the deployed change has none of its own yet.
    pub(super) fn returns_to(&self, revision: &str) -> bool {
        let state = &self.status.state;
        state.revision.as_deref() == Some(revision)
            && state.order.as_ref().is_some_and(|order| order.stage == OrderStage::Ordered)
    }

    fn judge_restore(&self, image: &str) -> Option<Verdict> {
        let refuse = |why: String| Some(Verdict::Refused(Reason::new("RestoreRefused", why)));
        let from = self.job.spec.restore_from.as_ref()?;
        if self.ignores_orders(image) {
            return refuse(format!("the image {image} does not support spec.restoreFrom: use a newer image"));
        }

        let has_ended = self.status.outcome.is_some() || self.status.deployed.as_ref().is_none_or(|deployed| deployed.suspended);
        // The workers would refuse both other modes too, but only after the running ones were stopped.
        if from.mode != Some(RestoreMode::Rewind) && has_checkpoint(&self.status) && !has_ended {
            return refuse(
                "the job is running, so spec.restoreFrom would take it back and repeat output: to allow that, set \
                 spec.restoreFrom.mode to Rewind"
                    .to_owned(),
            );
        }

        let wait = |why: String| Some(Verdict::Missing(Reason::new("SnapshotNotReady", why)));
        match &self.observed.change.snapshots.restore {
            Some(RestoreFacts::Ready { .. }) => None,
            None if from.pin().is_some() => None,
            None => wait("the source of spec.restoreFrom has not been looked up yet".to_owned()),
            Some(_) if self.may_have_restored() => None,
            Some(RestoreFacts::Waiting(why)) => wait(why.clone()),
            Some(RestoreFacts::Refused(why)) => refuse(why.clone()),
        }
    }

    /// Whether a deleted job of this name may have applied `spec.restoreFrom` already. Only its checkpoints can tell.
    fn may_have_restored(&self) -> bool {
        let may_have_checkpoints = !self.observed.claims.is_empty() || self.job.spec.config.contains_key("checkpoint.directory");
        (self.status.deployed.is_none() && may_have_checkpoints) || awaits_snapshot(&self.status)
    }

    /// The workers' last failure since the job was changed or restarted, if it has this error code.
    pub(super) fn failure_with(&self, code: &str) -> Option<&String> {
        let restarts = self.status.restarts.as_ref().filter(|restarts| restarts.window_count > 0)?;
        restarts.last_reason.as_ref().filter(|last| last.contains(code))
    }

    /// The state that a start of `revision` would lose, as far as that is known beforehand.
    pub(super) fn foreseen_loss(&self, revision: &str, image: &str) -> Option<String> {
        let runs = self.status.outcome.is_none() && self.status.deployed.as_ref().is_some_and(|deployed| !deployed.suspended);
        if self.status.state.volatile && runs {
            return Some("the running job keeps no checkpoints".to_owned());
        }

        state_owner(&self.job.spec, &self.status).filter(|owner| *owner != revision)?;
        if self.ignores_orders(image) {
            let record = self.status.workers.checkpointed.as_ref()?;
            let is_changed = self.observed.definitions.get(revision).is_some_and(|definition| *definition != record.definition);
            return is_changed
                .then(|| format!("the image {image} resumes only if the statements, settings and cores are the same"));
        }

        self.status.plan.as_ref().filter(|plan| plan.revision == revision)?.state_message.clone()
    }

    /// What a change that could begin is waiting for.
    pub(super) fn change_waits_for(&self) -> Option<String> {
        // The return to an earlier size needs no check, and so has not been held back yet.
        if let Some(problem) = self.unavailable_worker() {
            return Some(problem.message);
        }
        if let Some(what) = self.rescale_waits_for() {
            return Some(what);
        }

        let since = find(&self.before.conditions, "Reconciling").map_or(self.now, |since| since.last_transition_time.0);
        let waits = self.observed.change.snapshots.is_copying && self.is_serving() && self.now.duration_since(since) <= COPY_WAIT;
        waits.then(|| format!("the change waits up to {} s for a snapshot that is being copied", COPY_WAIT.as_secs()))
    }

    /// What keeps the deployed change from starting, apart from its workers' own pods.
    pub(super) fn change_problem(&self) -> Option<Reason> {
        if let Some(last) = self.failure_with(IN_USE_CODE).filter(|_| !self.is_serving()) {
            return Some(Reason::new("StartRefused", format!("the workers do not start: {last}")));
        }

        let order = self.status.state.order.as_ref().filter(|order| order.stage == OrderStage::Ordered && !self.is_serving())?;
        let is_replaced = self.status.operation.as_ref().is_some_and(|operation| operation.order.is_some());
        let deployed = self.status.deployed.as_ref().filter(|deployed| !is_replaced && !deployed.suspended)?;
        let donors = self.observed.pods.iter().filter(|pod| pod.epoch == self.status.epoch && !pod.is_deleting);
        let is_awaited = |ordinal: u32| ordinal >= self.count() && !is_among(&order.absent, ordinal);
        if let Some(problem) = donors.filter(|pod| is_awaited(self.ordinal(pod))).find_map(|pod| pod.problem.as_ref()) {
            let message = format!("{}; it must run once more to hand over its state", problem.message);
            return Some(Reason::new(problem.reason, message));
        }

        if let Some(RestoreFacts::Waiting(why) | RestoreFacts::Refused(why)) = &self.observed.change.snapshots.restore
            && awaits_snapshot(&self.status)
        {
            let message = format!("{why}; the workers wait for it, unless their checkpoint shows that it was restored before");
            return Some(Reason::new("SnapshotNotReady", message));
        }

        let last = self.failure_with(MISMATCH_CODE).filter(|_| order.policy == StatePolicy::Keep)?;
        let message = format!(
            "the workers do not start, because they would have to drop state. Revert the change, or set \
             spec.upgrade.allowDroppedState to {}: {last}",
            deployed.revision
        );
        Some(Reason::new("StartRefused", message))
    }
}
