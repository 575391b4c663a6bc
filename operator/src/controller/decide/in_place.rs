//! A change of the number of workers that keeps their pods.
//!
//! ```text
//! while rows flow: spare pods start ─▶ all prefetch their new vnodes ─▶ Draining ─▶ Starting: each pod is told the next epoch
//! ```
//! Spare pods belong to the running epoch and do nothing, so they need no operation. Whatever goes wrong later leads to the step
//! Stopping, which replaces all pods.

use jiff::SignedDuration;
use tiderace_crds::admin::WorkerState;
use tiderace_crds::admin::v1::{AbsentWorker, PrefetchRequest, StatePolicy, StatusReply};
use tiderace_crds::v1alpha1::{MemberStatus, Operation, OrderStage, Restarts};

use super::{
    MISSING_MS, Pass, PodFacts, REQUEUE_MS, Reason, SetFacts, StateAction, Target, find, is_among, pod_count, wants_restore,
};
use crate::controller::render::{IN_PLACE_VERSION, RENDERER_VERSION, can_grow_in_place};
use crate::model::names;

/// How long after rows began to flow a rescale waits for the end of the change before it. After that it replaces the pods.
const PREVIOUS_CHANGE_WAIT: SignedDuration = SignedDuration::from_secs(60);
/// A pod whose worker still answers from the old epoch after this time is replaced.
const FOLLOW_TIMEOUT: SignedDuration = SignedDuration::from_secs(15);
/// The progress of prefetching is shown in such steps, as each changes the status.
const PROGRESS_STEP_MIB: u64 = 64;

impl Pass<'_> {
    /// Whether the manifest asks only for another size, and all workers run and can follow.
    fn may_keep_pods(&self) -> bool {
        let Target::Revision(revision) = &self.observed.target else { return false };
        self.observed.change.is_rescale
            && self.policy(revision, false) != StatePolicy::Stateless
            && !wants_restore(self.job, &self.status)
            && !self.is_restart_requested()
            && self.can_follow(&[])
    }

    /// Whether all workers but the `absent` ones run, and can go on in another epoch.
    pub(super) fn can_follow(&self, absent: &[AbsentWorker]) -> bool {
        // A changed table may have failed the run, and the workers then wait for the next order.
        let is_well =
            |state| state == WorkerState::Running || (state == WorkerState::Starting && self.changed_tables().is_some());
        let can_follow = |ordinal| {
            !self.hosts.contains_key(&ordinal)
                && self.reply(ordinal).is_some_and(|reply| reply.can_rescale && is_well(reply.state))
        };

        self.has_peers_in_template()
            && !self.observed.pods.iter().any(|pod| pod.has_proxy_before_peers)
            && self.status.deployed.as_ref().is_some_and(|deployed| deployed.renderer_version == RENDERER_VERSION)
            && self.status.operation.is_none()
            && self.status.outcome.is_none()
            && (0..self.count()).filter(|ordinal| !is_among(absent, *ordinal)).all(can_follow)
    }

    /// Without them, each spare pod would run the whole job. A pod that was kept may have some although the template has none.
    fn has_peers_in_template(&self) -> bool {
        self.has_several() || can_grow_in_place(&self.job.spec)
    }

    /// Whether the change that begins now, with `image`, keeps the pods.
    pub(super) fn keeps_pods(&self, image: &str) -> bool {
        let has_image = self.status.deployed.as_ref().is_some_and(|deployed| deployed.image == image);
        has_image && self.may_keep_pods() && !self.awaits_change()
    }

    fn pod_of(&self, ordinal: u32) -> Option<&PodFacts> {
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

        let missing = Vec::from_iter(self.missing_spares().map(|ordinal| names::pod(&self.job.name, ordinal)));
        if !missing.is_empty() {
            return Some(format!("the rescale waits for {} to start", missing.join(", ")));
        }

        self.prefetch_waits_for(&self.rescale_request())
    }

    fn missing_spares(&self) -> impl Iterator<Item = u32> {
        (self.count()..self.job.spec.replicas).filter(|ordinal| !self.pod_of(*ordinal).is_some_and(|pod| pod.is_ready))
    }

    fn rescale_request(&self) -> PrefetchRequest {
        PrefetchRequest::new(self.status.epoch, self.job.spec.replicas, Vec::new())
    }

    /// The reply of any pod, of whichever epoch.
    pub(super) fn reply_of_pod(&self, ordinal: u32) -> Option<&StatusReply> {
        self.observed.replies.get(&ordinal).or(self.observed.change.other_pods.get(&ordinal))?.as_ref().ok()
    }

    /// Names the pods that have yet to fetch their vnodes for `request`.
    pub(super) fn prefetch_waits_for(&self, request: &PrefetchRequest) -> Option<String> {
        let status = |ordinal: u32| self.reply_of_pod(ordinal)?.prefetch.as_ref().filter(|status| status.request == *request);
        let is_busy =
            |ordinal: &u32| !is_among(&request.absent, *ordinal) && !status(*ordinal).is_some_and(|status| status.is_done);
        let busy = Vec::from_iter((0..request.workers).filter(is_busy).map(|ordinal| names::pod(&self.job.name, ordinal)));
        let mib = (0..request.workers).filter_map(status).fold(0, |sum: u64, status| sum.saturating_add(status.bytes >> 20));
        let progress = (mib >= PROGRESS_STEP_MIB).then(|| format!(" ({} MiB so far)", mib - mib % PROGRESS_STEP_MIB));
        let text = || format!("the rescale waits for {} to fetch new vnodes{}", busy.join(", "), progress.unwrap_or_default());
        (!busy.is_empty()).then(text)
    }

    /// Repeats `request` to all pods that will own vnodes, as they give it up otherwise.
    pub(super) fn prefetch(&mut self, request: PrefetchRequest) {
        let owners = (0..request.workers).filter(|ordinal| !is_among(&request.absent, *ordinal));
        let pods = owners.filter_map(|ordinal| self.pod_of(ordinal).cloned()).collect();
        self.state_actions.push(StateAction::Prefetch { pods, request });
        self.requeue(REQUEUE_MS);
    }

    /// What keeps a pod from starting that a rescale waits for.
    pub(super) fn spare_pod_problem(&self) -> Option<Reason> {
        self.rescale_waits_for()?;
        let problem = (self.count()..self.job.spec.replicas).find_map(|ordinal| self.pod_of(ordinal)?.problem.as_ref())?;
        Some(Reason::new(problem.reason, format!("{}; the current workers keep running", problem.message)))
    }

    /// Starts the pods that a rescale adds, and has all fetch their new vnodes. Returns whether it has to wait.
    pub(super) fn prepare_rescale(&mut self) -> bool {
        if self.rescale_waits_for().is_none() {
            return false;
        }

        let replicas = self.job.spec.replicas.max(self.count());
        let epoch = self.status.epoch;
        let set = self.observed.set.as_ref().filter(|set| set.epoch == epoch && !set.is_deleting && !set.is_changed);
        if let Some(set) = set.filter(|set| set.replicas != replicas && !self.awaits_change()) {
            self.state_actions.push(StateAction::ScaleSet { seen: set.resource_version.clone(), replicas });
        }

        if !self.awaits_change() && self.missing_spares().next().is_none() {
            self.prefetch(self.rescale_request());
        }
        self.requeue(MISSING_MS);
        true
    }

    /// Whether the StatefulSet has pods that were added for a rescale.
    pub(super) fn has_spare_pods(&self, set: &SetFacts) -> bool {
        let can_wait = self.status.deployed.as_ref().is_some_and(|deployed| deployed.renderer_version >= IN_PLACE_VERSION);
        can_wait && self.has_peers_in_template() && set.replicas > self.count() && self.order_at(OrderStage::Done).is_some()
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
        (0..self.count()).all(|ordinal| self.is_absent(ordinal) || self.reply_of_pod(ordinal).is_some_and(has_stopped))
    }

    /// Keeps the restarts that the pods had before from counting as failures of the new epoch.
    pub(super) fn carry_over_members(&mut self) {
        let count = self.count() as usize;
        let joining = (self.status.workers.members.len()..count).map(|ordinal| {
            let mut member = MemberStatus::default();
            if let Some(pod) = self.pod_of(ordinal as u32) {
                member.pod_uid = Some(pod.uid.clone());
                member.pod_restarts = pod.restarts;
            }
            member
        });

        let joining = Vec::from_iter(joining);
        let members = &mut self.status.workers.members;
        members.extend(joining);
        members.truncate(count);

        for member in members.iter_mut() {
            member.standbys.clear();
        }

        if let Some(only) = members.pop_if(|_| count == 1) {
            let restarts = self.status.restarts.get_or_insert_with(Restarts::default);
            restarts.pod_uid = only.pod_uid;
            restarts.pod_restarts = only.pod_restarts;
        }
    }

    /// Tells the pods that have not followed yet. The StatefulSet must have the new epoch first, for any pod that it replaces.
    pub(super) fn rescale_pods(&mut self, operation: &Operation) {
        let observed = self.observed;
        let is_late = self.in_step_for(operation) > FOLLOW_TIMEOUT;

        let mut pods = Vec::new();
        for pod in observed.pods.iter().filter(|pod| !pod.is_deleting && !pod.uid.is_empty()) {
            let ordinal = self.ordinal(pod);
            let has_followed = self.reply_of_pod(ordinal).map(|reply| reply.epoch == operation.to_epoch);
            match (pod.epoch == operation.to_epoch, has_followed) {
                _ if ordinal >= pod_count(&self.status) || self.is_absent(ordinal) => {}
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
