//! Jobs whose workers keep copies of each other's state: what the status says about them, and the replacement of a worker whose
//! node or volume is lost.

pub(crate) use tiderace_crds::UNDER_REPLICATED;
use tiderace_crds::admin::{ClusterStatus, WorkerState};
use tiderace_crds::v1alpha1::{Discarded, WorkersStatus};

use super::{Event, Pass, PodFacts, REQUEUE_MS, StateAction};
use crate::model::conditions::{Wanted, find};
use crate::model::names;

/// The reason of [`UNDER_REPLICATED`] while the loss of one more volume would lose state.
pub(crate) const SINGLE_COPY: &str = "SingleCopy";
/// Its reason otherwise.
const FEWER_COPIES: &str = "FewerCopies";

/// Whether the job's state outlives the loss of a volume.
pub(crate) fn keeps_copies(status: &WorkersStatus) -> bool {
    status.copies.is_some_and(|copies| copies > 1)
}

impl Pass<'_> {
    pub(super) fn keeps_copies(&self) -> bool {
        keeps_copies(&self.status.workers)
    }

    /// The view of a worker through which rows flow, preferably the leader's.
    fn running_view(&self) -> Option<&ClusterStatus> {
        let at_work = (0..self.count()).filter(|ordinal| !self.hosts.contains_key(ordinal)).filter_map(|n| self.reply(n));
        let views = at_work.filter(|reply| reply.state == WorkerState::Running).filter_map(|reply| reply.cluster.as_ref());
        views.min_by_key(|view| view.leader != Some(view.ordinal))
    }

    /// Records the copies that the running workers report. The number outlasts their epoch, as the copies do.
    pub(super) fn note_copies(&mut self) {
        let Some(view) = self.running_view().cloned() else { return };
        self.status.workers.copies = Some(view.copies).filter(|copies| *copies > 1);
        for peer in view.workers {
            if let Some(member) = self.status.workers.members.get_mut(peer.ordinal as usize) {
                member.standbys = peer.standbys;
            }
        }
    }

    /// The workers that had a copy of this one's state when rows last flowed.
    pub(super) fn standbys(&self, ordinal: u32) -> &[u32] {
        self.status.workers.members.get(ordinal as usize).map_or(&[], |member| &member.standbys)
    }

    /// Whether copies are missing or still to be made. No watch reports their repair.
    pub(super) fn awaits_copies(&self) -> bool {
        self.running_view().is_some_and(|view| view.fewest_copies().is_some_and(|fewest| fewest < view.copies))
    }

    /// The condition about missing copies, and the event when it begins or ends.
    pub(super) fn report_copies(&mut self) -> Option<Wanted> {
        let runs = self.status.outcome.is_none() && self.status.deployed.as_ref().is_some_and(|deployed| !deployed.suspended);
        // A start makes its copies with its first checkpoint.
        if !runs || !self.keeps_copies() || self.status.operation.is_some() || self.is_uncommitted() {
            return None;
        }

        let before = find(&self.before.conditions, UNDER_REPLICATED);
        let wanted = |is_single, message| Wanted {
            kind: UNDER_REPLICATED,
            status: "True",
            reason: if is_single { SINGLE_COPY } else { FEWER_COPIES },
            message,
        };

        let Some(view) = self.running_view() else {
            return before.map(|before| wanted(before.reason == SINGLE_COPY, before.message.clone()));
        };

        let short = view.workers.iter().filter(|peer| peer.copies() < view.copies);
        let short: Vec<String> = short.map(|peer| format!("worker {} has {}", peer.ordinal, peer.copies())).collect();
        if short.is_empty() {
            let message = format!("each worker's state has {} copies again", view.copies);
            self.events.extend(before.map(|_| Event { is_warning: false, reason: "CopiesRestored", message }));
            return None;
        }

        let mut message = format!("each worker's state should have {} copies, but that of {}", view.copies, short.join(", "));
        let notices = self.reported.iter().flat_map(|reported| &reported.notices);
        for cause in notices.filter(|notice| notice.condition == UNDER_REPLICATED) {
            message = format!("{message}; {}", cause.message);
        }

        let condition = wanted(view.fewest_copies() <= Some(1), message.clone());
        if before.is_none() {
            self.events.push(Event { is_warning: true, reason: UNDER_REPLICATED, message });
        }

        Some(condition)
    }

    /// What a user can do for a missing worker that nobody takes over from, as the end of a sentence.
    ///
    /// Its volume also holds copies for others, so nothing is advised unless the workers that are left have all state.
    pub(super) fn replacement_hint(&self, ordinal: u32) -> String {
        let present_standby = |ordinal: u32| self.standbys(ordinal).iter().find(|standby| self.reply(**standby).is_some());
        let missing = Vec::from_iter((0..self.count()).filter(|ordinal| self.reply(*ordinal).is_none()));
        let has_all_state = missing.iter().all(|ordinal| present_standby(*ordinal).is_some());
        let Some(standby) = present_standby(ordinal).filter(|_| has_all_state && !self.is_serving()) else {
            return String::new();
        };

        let claim = names::claim(&self.job.name, ordinal);
        let consent = if missing.len() * 2 > self.count() as usize {
            ". If most volumes are replaced, the job stops and names the value of spec.upgrade.resumeFromCopies that resumes it"
        } else {
            ""
        };
        format!(
            " (worker {standby} has a copy of its state: if its volume is lost, delete the claim {claim} and the pod{consent})"
        )
    }

    fn any_pod(&self, ordinal: u32) -> Option<&PodFacts> {
        self.observed.pods.iter().find(|pod| self.ordinal(pod) == ordinal && !pod.uid.is_empty())
    }

    /// What keeps a worker from ever starting again, and the event's text about it.
    fn lost_parts(&self, ordinal: u32) -> Option<(Discarded, String)> {
        let pod = self.any_pod(ordinal)?;
        if pod.lost_node.is_some() && !pod.is_deleting {
            // Its tolerations say that it should wait for its node.
            return None;
        }

        let claim = self.claim(ordinal).filter(|claim| claim.is_made_here);
        let stranded = claim.and_then(|claim| Some((claim, claim.stranded.as_ref()?)));
        let mut discarded = Discarded::default();
        discarded.pod_uid.clone_from(&pod.uid);
        discarded.claim_uid = stranded.map(|(claim, _)| claim.uid.clone());

        let text = match stranded {
            Some((claim, why)) => format!(
                "the volume claim {} and the pod {} are replaced, because {why}. The worker fetches its state from the others",
                claim.name, pod.name
            ),
            None => format!("the pod {} is replaced, because {}", pod.name, pod.lost_node.as_ref()?),
        };
        Some((discarded, text))
    }

    /// Replaces the pod of a worker whose node is lost, and its claim if no other node can attach that volume.
    ///
    /// This happens only while rows flow without that worker: then every state is on a volume that works, and a process that has
    /// outlived its pod has no lease. The next worker's turn comes when this one has taken its work back.
    pub(super) fn replace_lost_worker(&mut self) {
        let is_steady = self.status.operation.is_none() && self.status.outcome.is_none() && self.observed.foreign.is_none();
        if !self.keeps_copies() || !is_steady || !self.is_serving() || self.observed.namespace_is_terminating {
            return;
        }

        for (ordinal, member) in (0..).zip(&mut self.status.workers.members) {
            member.discarded.take_if(|_| !self.hosts.contains_key(&ordinal));
        }

        let members = &self.status.workers.members;
        let begun = (0..).zip(members).find_map(|(ordinal, member)| Some((ordinal, member.discarded.clone()?)));
        let hosted = self.hosts.keys().copied().filter(|ordinal| (*ordinal as usize) < members.len());
        let mut candidates = hosted.filter(|ordinal| begun.as_ref().is_none_or(|(begun, _)| begun == ordinal));
        let found = candidates.find_map(|ordinal| Some((ordinal, self.lost_parts(ordinal)?)));

        let is_known = |new: &Discarded| {
            begun
                .as_ref()
                .is_some_and(|(_, old)| old.pod_uid == new.pod_uid && (new.claim_uid.is_none() || old.claim_uid == new.claim_uid))
        };

        let (ordinal, discarded) = match (found.filter(|(_, (new, _))| !is_known(new)), begun) {
            (Some((ordinal, (discarded, message))), _) => {
                self.events.push(Event { is_warning: true, reason: "WorkerReplaced", message });
                self.status.workers.members[ordinal as usize].discarded = Some(discarded.clone());
                (ordinal, discarded)
            }
            (None, Some(begun)) => begun,
            (None, None) => return,
        };

        // The claim goes first, or the next pod would be tied to the same volume.
        if let Some(claim) = self.claim(ordinal).filter(|claim| Some(&claim.uid) == discarded.claim_uid.as_ref()) {
            self.state_actions.push(StateAction::DeleteClaim { name: claim.name.clone(), uid: claim.uid.clone() });
        }

        if let Some(pod) = self.any_pod(ordinal).filter(|pod| pod.uid == discarded.pod_uid).cloned() {
            if pod.lost_node.is_some() {
                self.state_actions.push(StateAction::ForceDeletePod { name: pod.name, uid: pod.uid });
            } else {
                self.replaced_pods.push(pod);
            }
            self.requeue(REQUEUE_MS);
        }
    }
}
