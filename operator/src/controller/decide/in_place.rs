//! A change of the number of workers that keeps their pods.
//!
//! ```text
//! spare pods start while rows flow ─▶ Draining ─▶ Starting: each pod is told the next epoch
//! ```
//! Spare pods belong to the running epoch and do nothing, so they need no operation. Whatever goes wrong later leads to the step
//! Stopping, which replaces all pods.

use jiff::SignedDuration;
use tiderace_crds::admin::WorkerState;
use tiderace_crds::admin::v1::{StatePolicy, StatusReply};
use tiderace_crds::v1alpha1::{MemberStatus, Operation, OrderStage, Restarts};

use super::{MISSING_MS, Pass, PodFacts, Reason, SetFacts, StateAction, Target, find, pod_count, wants_restore};
use crate::controller::render::{IN_PLACE_VERSION, RENDERER_VERSION, names};

/// How long after rows began to flow a rescale waits for the end of the change before it. After that it replaces the pods.
const PREVIOUS_CHANGE_WAIT: SignedDuration = SignedDuration::from_secs(60);
/// A pod whose worker still answers from the old epoch after this time is replaced.
const FOLLOW_TIMEOUT: SignedDuration = SignedDuration::from_secs(15);

impl Pass<'_> {
    /// Whether the manifest asks only for another size, and all workers run and can follow.
    fn may_keep_pods(&self) -> bool {
        let (Target::Revision(revision), Some(deployed)) = (&self.observed.target, &self.status.deployed) else { return false };
        let can_follow =
            |ordinal| self.reply(ordinal).is_some_and(|reply| reply.can_rescale && reply.state == WorkerState::Running);
        // The template of a single worker has no peers, so each spare pod would run the whole job.
        self.has_several()
            && self.observed.change.is_rescale
            && deployed.renderer_version == RENDERER_VERSION
            && self.status.operation.is_none()
            && self.status.outcome.is_none()
            && self.policy(revision, false) != StatePolicy::Stateless
            && !wants_restore(self.job, &self.status)
            && !self.is_restart_requested()
            && self.hosts.is_empty()
            && (0..self.count()).all(can_follow)
    }

    /// Whether the change that begins now, with `image`, keeps the pods.
    pub(super) fn keeps_pods(&self, image: &str) -> bool {
        let has_image = self.status.deployed.as_ref().is_some_and(|deployed| deployed.image == image);
        has_image && self.may_keep_pods() && !self.awaits_change()
    }

    fn spare_pod(&self, ordinal: u32) -> Option<&PodFacts> {
        self.observed.pods.iter().find(|pod| self.ordinal(pod) == ordinal && !pod.is_deleting)
    }

    /// What a rescale waits for while rows still flow.
    pub(super) fn rescale_waits_for(&self) -> Option<String> {
        if !self.may_keep_pods() {
            return None;
        }
        if self.awaits_change() {
            let since = find(&self.before.conditions, "Running").map_or(self.now, |running| running.last_transition_time.0);
            let waits = self.now.duration_since(since) <= PREVIOUS_CHANGE_WAIT;
            return waits.then(|| "the rescale waits until the last change has a checkpoint and is cleaned up".to_owned());
        }
        let is_missing = |ordinal: &u32| !self.spare_pod(*ordinal).is_some_and(|pod| pod.is_ready);
        let missing = (self.count()..self.job.spec.replicas).filter(is_missing);
        let missing = Vec::from_iter(missing.map(|ordinal| names::pod(&self.job.name, ordinal)));
        (!missing.is_empty()).then(|| format!("the rescale waits for {} to start", missing.join(", ")))
    }

    /// What keeps a pod from starting that a rescale waits for.
    pub(super) fn spare_pod_problem(&self) -> Option<Reason> {
        self.rescale_waits_for()?;
        let problem = (self.count()..self.job.spec.replicas).find_map(|ordinal| self.spare_pod(ordinal)?.problem.as_ref())?;
        Some(Reason::new(problem.reason, format!("{}; the current workers keep running", problem.message)))
    }

    /// Starts the pods that a rescale adds. Returns whether it has to wait.
    pub(super) fn prepare_rescale(&mut self) -> bool {
        if self.rescale_waits_for().is_none() {
            return false;
        }
        let (replicas, epoch) = (self.job.spec.replicas, self.status.epoch);
        let set = self.observed.set.as_ref().filter(|set| set.epoch == epoch && !set.is_deleting && !set.is_changed);
        if let Some(set) = set.filter(|set| set.replicas != replicas && !self.awaits_change()) {
            self.state_actions.push(StateAction::ScaleSet { seen: set.resource_version.clone(), replicas });
        }
        self.requeue(MISSING_MS);
        true
    }

    /// Whether the StatefulSet has pods that were added for a rescale.
    pub(super) fn has_spare_pods(&self, set: &SetFacts) -> bool {
        let can_wait = self.status.deployed.as_ref().is_some_and(|deployed| deployed.renderer_version >= IN_PLACE_VERSION);
        can_wait && self.has_several() && set.replicas > self.count() && self.order_at(OrderStage::Done).is_some()
    }

    /// Removes the spare pods of a rescale that was taken back, and then their claims, like donors.
    pub(super) fn release_spare_pods(&mut self) {
        if self.job.spec.replicas <= self.count() && self.observed.set.as_ref().is_some_and(|set| self.has_spare_pods(set)) {
            self.set_stage(OrderStage::Releasing);
        }
    }

    /// Whether every worker has confirmed the stop, so that no process will run the old epoch again.
    pub(super) fn have_all_stopped(&self, operation: &Operation) -> bool {
        let has_stopped = |reply: &StatusReply| {
            reply.epoch == operation.from_epoch && reply.state == WorkerState::Stopped && reply.operation_id.is_some()
        };
        (0..self.count()).all(|ordinal| matches!(self.observed.replies.get(&ordinal), Some(Ok(reply)) if has_stopped(reply)))
    }

    /// Keeps the restarts that the pods had before from counting as failures of the new epoch.
    pub(super) fn carry_over_members(&mut self) {
        let count = self.count() as usize;
        let joining = (self.status.workers.members.len()..count).map(|ordinal| {
            let mut member = MemberStatus::default();
            if let Some(pod) = self.spare_pod(ordinal as u32) {
                (member.pod_uid, member.pod_restarts) = (Some(pod.uid.clone()), pod.restarts);
            }
            member
        });
        let joining = Vec::from_iter(joining);
        let members = &mut self.status.workers.members;
        members.extend(joining);
        members.truncate(count);
        members.iter_mut().for_each(|member| member.standbys.clear());
        if let Some(only) = members.pop_if(|_| count == 1) {
            let restarts = self.status.restarts.get_or_insert_with(Restarts::default);
            (restarts.pod_uid, restarts.pod_restarts) = (only.pod_uid, only.pod_restarts);
        }
    }

    /// Tells the pods that have not followed yet. The StatefulSet must have the new epoch first, for any pod that it replaces.
    pub(super) fn rescale_pods(&mut self, operation: &Operation) {
        let (observed, is_late) = (self.observed, self.in_step_for(operation) > FOLLOW_TIMEOUT);
        let mut pods = Vec::new();
        for pod in observed.pods.iter().filter(|pod| !pod.is_deleting && !pod.uid.is_empty()) {
            let ordinal = self.ordinal(pod);
            let reply = observed.replies.get(&ordinal).or(observed.change.donors.get(&ordinal));
            let has_followed = reply.and_then(|reply| reply.as_ref().ok()).map(|reply| reply.epoch == operation.to_epoch);
            match (pod.epoch == operation.to_epoch, has_followed) {
                _ if ordinal >= pod_count(&self.status) => {}
                (true, Some(true)) => {}
                (true, Some(false)) if is_late => self.replaced_pods.push(pod.clone()),
                (true, None) if !pod.is_running => {}
                _ => pods.push(pod.clone()),
            }
        }
        if !pods.is_empty() {
            self.state_actions.push(StateAction::RescalePods { pods });
        }
    }
}
