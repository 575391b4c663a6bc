//! Records a job's part in a rollout, and ends its turn if the change doesn't work.

use tiderace_crds::v1alpha1::{Rollout, RolloutStage};

use super::{Event, Pass, Reason, find};

impl Pass<'_> {
    fn rollout_in(&self, stage: RolloutStage) -> Option<&Rollout> {
        self.status.rollout.as_ref().filter(|rollout| rollout.stage == stage)
    }

    /// Whether a change of the job is a rollout's, or the way back from one.
    pub(super) fn is_rolling_out(&self) -> bool {
        self.rollout_in(RolloutStage::Running).or(self.rollout_in(RolloutStage::Failed)).is_some()
    }

    /// Whether a rollout waits for the proof of a revision, which no watch reports.
    pub(super) fn holds_up_rollout(&self) -> bool {
        let is_waiting = self.rollout_in(RolloutStage::Waiting).is_some();
        self.rollout_in(RolloutStage::Running).is_some() || (is_waiting && !self.is_stable())
    }

    /// Why the job's workers are replaced, if a rollout does it.
    pub(super) fn rollout_text(&self) -> Option<String> {
        self.rollout_in(RolloutStage::Running).map(|rollout| format!("a rollout of {}", rollout.changes.join(", ")))
    }

    /// Why a rollout has given up on the job.
    pub(super) fn rollout_failure(&self) -> Option<String> {
        self.rollout_in(RolloutStage::Failed)?.message.clone()
    }

    pub(super) fn note_inputs(&mut self) {
        let Some(facts) = &self.observed.change.inputs else { return };
        self.status.defaults.clone_from(&facts.defaults);
        self.status.rollout.clone_from(&facts.rollout);

        let had_turn = self.before.rollout.as_ref().is_some_and(|rollout| rollout.stage == RolloutStage::Running);
        if let Some(text) = self.rollout_text().filter(|_| !had_turn) {
            self.events.push(Event {
                is_warning: false,
                reason: "RolloutStarted",
                message: format!("{text} has reached the job"),
            });
            // A change that is tried again is also checked again.
            self.status.plan.take_if(|plan| !plan.valid);
        }
    }

    /// Ends the turn of a job that is stalled. Its next pass returns it to the inputs that it ran with.
    pub(super) fn end_failed_turn(&mut self) {
        let Some(stalled) = find(&self.status.conditions, "Stalled") else { return };
        let Some(rollout) = self.status.rollout.as_mut().filter(|rollout| rollout.stage == RolloutStage::Running) else { return };
        rollout.stage = if stalled.reason == "StateWouldBeDropped" { RolloutStage::NeedsConsent } else { RolloutStage::Failed };
        rollout.message = Some(stalled.message.clone());
        self.only_polls = false;
        self.requeue(0);
    }

    pub(super) fn rollout_warning(&self) -> Option<Reason> {
        let rollout = self.status.rollout.as_ref()?;
        let changes = rollout.changes.join(", ");
        let why = rollout.message.as_ref()?;
        Some(if rollout.stage == RolloutStage::Failed {
            Reason::new("RolloutFailed", format!("the rollout of {changes} has failed here, and is halted: {why}"))
        } else {
            Reason::new("RolloutNeedsConsent", format!("the rollout of {changes} leaves this job out: {why}"))
        })
    }
}
