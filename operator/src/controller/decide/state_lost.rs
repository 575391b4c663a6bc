//! Keeps a job that has had a checkpoint from starting with empty state.
//!
//! The status records the checkpoint, and a ConfigMap passes that on to the workers, which fail with TR-5003 if their volumes
//! lack it. A replaced claim may have been restored from a backup, so the workers judge it. Those of version 0.1 cannot, and
//! for them a replaced claim counts as lost. Workers with copies also judge a deleted claim, as they may have its state.

use tiderace_crds::FRESH_START_ANNOTATION;
use tiderace_crds::admin::v1::StatePolicy;
use tiderace_crds::admin::{StopMode, WorkerState};
use tiderace_crds::v1alpha1::{Checkpointed, Operation, OperationKind, OutcomeKind, Step};

use super::verdict::Verdict;
use super::{Action, Event, MISSING_MS, Pass, PodFacts, REQUEUE_MS, starts_workers};
use crate::controller::render::CHECKPOINT_MARKER_VERSION;
use crate::model::names;

/// The reason of the outcome and of its conditions.
pub(super) const STATE_LOST: &str = "StateLost";
/// The error code of a worker whose volume lacks its checkpoint.
const STATE_LOST_CODE: &str = "TR-5003";
/// The field that its hint names if the job could resume from the remaining copies.
const CONSENT_FIELD: &str = "spec.upgrade.resumeFromCopies";

impl Pass<'_> {
    pub(super) fn is_state_lost(&self) -> bool {
        self.status.outcome.as_ref().is_some_and(|outcome| outcome.reason == STATE_LOST)
    }

    /// The record of a checkpoint that the deployed revision must resume from.
    pub(super) fn expected_checkpoint(&self) -> Option<&Checkpointed> {
        let revision = &self.status.deployed.as_ref()?.revision;
        let record = self.status.workers.checkpointed.as_ref()?;
        (record.revision == *revision || self.observed.definitions.get(revision) == Some(&record.definition)).then_some(record)
    }

    /// Whether the job's first checkpoint is still to be recorded; no watch reports it.
    pub(super) fn awaits_checkpoint(&self) -> bool {
        let is_recorded =
            self.expected_checkpoint().is_some_and(|record| !record.claim_uids.is_empty() || self.has_shared_checkpoints());
        self.job.spec.storage.is_some() && self.observed.checkpoints_completed.is_some() && !is_recorded
    }

    /// Records that the deployed revision has a checkpoint, and which claims hold it.
    pub(super) fn note_checkpoint(&mut self) {
        let Some(deployed) = self.status.deployed.as_ref().filter(|_| !self.is_state_lost() && !self.is_uncommitted()) else {
            return;
        };

        let replies = || self.observed.replies.values().flatten().filter(|reply| reply.epoch == deployed.epoch);
        let has_checkpoint = replies().any(|reply| {
            let complete = reply.cluster.as_ref().and_then(|cluster| cluster.last_complete_checkpoint);
            complete.max(reply.checkpoints_completed).is_some_and(|number| number > 0)
        });
        let volumes = if self.has_shared_checkpoints() { 0 } else { self.count() };
        let uids: Option<Vec<String>> = (0..volumes).map(|ordinal| Some(self.claim(ordinal)?.uid.clone())).collect();
        let Some(uids) = uids.filter(|_| has_checkpoint) else { return };
        let known = self.expected_checkpoint();

        // Other claims are accepted only once rows flow on workers that would have refused empty ones.
        let is_accepted = |known: &Checkpointed| {
            known.claim_uids == uids || ((known.verified_by_workers || known.claim_uids.is_empty()) && self.is_serving())
        };
        let definition = known.map(|known| &known.definition).or_else(|| self.observed.definitions.get(&deployed.revision));
        let Some(definition) = definition.filter(|_| known.is_none_or(is_accepted)) else { return };

        let mut record = Checkpointed::default();
        record.revision.clone_from(&deployed.revision);
        record.definition.clone_from(definition);
        record.verified_by_workers =
            deployed.renderer_version >= CHECKPOINT_MARKER_VERSION && replies().any(|reply| reply.cluster.is_some());
        record.claim_uids = uids;
        self.status.workers.checkpointed = Some(record);
    }

    /// What a worker said about its lost state, if it failed for that reason.
    fn reported_loss(&self, pod: &PodFacts) -> Option<String> {
        let status = self.reply(self.ordinal(pod));
        if let Some(error) = status.and_then(|status| status.error.as_ref()).filter(|error| error.code == STATE_LOST_CODE) {
            let consent = error.hint.as_ref().filter(|hint| hint.contains(CONSENT_FIELD)).map(|hint| format!(" ({hint})"));
            return Some(format!("{}: {}{}", error.code, error.message, consent.unwrap_or_default()));
        }
        let last = pod.last_end.as_deref().filter(|_| !pod.is_running)?;
        let cause = last[last.find("TR-")?..].lines().next()?;
        cause.starts_with(STATE_LOST_CODE).then(|| cause.to_owned())
    }

    /// Which claims have lost the job's checkpoint, and how that is known.
    fn loss(&self) -> Option<(Vec<u32>, String)> {
        let record = self.expected_checkpoint();
        let uids = record.map_or(&[][..], |record| &record.claim_uids);
        let changed: Vec<u32> =
            (0..).zip(uids).filter(|(n, uid)| self.claim(*n).is_none_or(|claim| claim.uid != **uid)).map(|(n, _)| n).collect();
        let deleted = changed.iter().filter(|ordinal| self.claim(**ordinal).is_none()).count();
        if deleted > 0 && (!self.keeps_copies() || deleted == uids.len()) {
            return Some((changed, "deleted".to_owned()));
        }
        if !changed.is_empty() && record.is_some_and(|record| !record.verified_by_workers) {
            return Some((changed, "replaced, and workers of this version cannot tell whether the new one is empty".to_owned()));
        }

        if self.replaced_claim().is_some() {
            // Its worker refuses the old Raft group even if the claim was restored. The next epoch tells.
            return None;
        }

        let reports: Vec<_> = self
            .pods()
            .filter(|pod| !self.is_hosted(pod))
            .filter_map(|pod| Some((self.ordinal(pod), self.reported_loss(pod)?)))
            .collect();

        let how = format!("emptied, replaced or restored to an older state ({})", reports.first()?.1);
        Some((if changed.is_empty() { reports.iter().map(|(ordinal, _)| *ordinal).collect() } else { changed }, how))
    }

    /// Ends the job if its checkpoint is lost; returns whether it did. No restart would bring the checkpoint back.
    pub(super) fn end_if_state_is_lost(&mut self) -> bool {
        let Some((ordinals, how)) = self.loss() else { return false };
        let name = &self.job.name;
        let claims: Vec<String> = ordinals.iter().map(|ordinal| names::claim(name, *ordinal)).collect();
        let (what, it) = if self.has_shared_checkpoints() {
            ("checkpoint.directory".to_owned(), "directory")
        } else {
            (format!("volume claim {}", claims.join(", ")), "volume")
        };

        let copies = if self.keeps_copies() && !how.contains(CONSENT_FIELD) { ", and no copy is left" } else { "" };
        let message = format!(
            "the job is stopped because its checkpoint is lost: the {what} was {how}{copies}. Restore the {it} and run \
             `kubectl tiderace restart {name}`, or name a snapshot in spec.restoreFrom. Or start with empty state: `kubectl tiderace restart {name} --fresh` (the \
             annotation {FRESH_START_ANNOTATION}) deletes all volumes of the job; input is then read again, so output repeats"
        );
        self.end(OutcomeKind::Failed, STATE_LOST, message);
        self.begin(OperationKind::Finish, Step::Stopping, "the checkpoint is lost");

        // A worker of version 0.1 has started empty, and SIGTERM would make it publish what it has read again.
        if self.reported.is_some_and(|reported| reported.state == WorkerState::Running) {
            let epoch = self.status.epoch;
            self.actions.push(Action::StopWorker { operation_id: format!("state-lost-{epoch}"), epoch, mode: StopMode::Cancel });
        }

        true
    }

    /// Takes a restart after `StateLost` as the user's word that the claims were restored. Workers that can verify it still do.
    pub(super) fn accept_claims(&mut self) {
        let is_complete = (0..self.count()).all(|ordinal| self.claim(ordinal).is_some());
        if self.is_state_lost()
            && is_complete
            && let Some(record) = self.status.workers.checkpointed.as_mut().filter(|record| !record.verified_by_workers)
        {
            record.claim_uids.clear();
        }
    }

    pub(super) fn wants_fresh_start(&self) -> bool {
        self.observed.fresh_start_nonce.is_some() && self.observed.fresh_start_nonce != self.status.workers.fresh_start_nonce
    }

    /// Ignores a fresh start of a job that has its state, so that a forgotten annotation never deletes volumes later.
    pub(super) fn ignore_needless_fresh_start(&mut self) {
        if self.wants_fresh_start() && !self.is_state_lost() {
            self.status.workers.fresh_start_nonce.clone_from(&self.observed.fresh_start_nonce);
            let message = format!("the annotation {FRESH_START_ANNOTATION} is ignored: it applies only to a job in {STATE_LOST}");
            self.events.push(Event { is_warning: true, reason: "FreshStartIgnored", message });
        }
    }

    /// Begins deleting the job's volumes, and starting it with empty state.
    pub(super) fn begin_fresh_start(&mut self, verdict: &Verdict) {
        let Some(deployed) = self.status.deployed.clone().filter(|deployed| self.can_start(&deployed.revision, verdict)) else {
            return self.requeue(MISSING_MS);
        };

        self.status.workers.fresh_start_nonce.clone_from(&self.observed.fresh_start_nonce);
        self.status.workers.checkpointed = None;

        let message = "the job's volumes are deleted and it starts with empty state, so output repeats";
        self.events.push(Event { is_warning: true, reason: "FreshStart", message: message.to_owned() });
        self.begin(OperationKind::Restart, Step::DeletingVolumes, "a fresh start was requested, so output repeats");
        if let Some(deployed) = &mut self.status.deployed {
            deployed.was_ready = false;
        }
        self.target(&deployed.revision, &deployed.image, deployed.renderer_version, self.status.epoch + 1);

        let lost = std::mem::take(&mut self.status.state);
        if lost.order.is_some() {
            self.attach_order(self.count(), StatePolicy::AllowDropped, None, Vec::new());
        }

        self.status.state.order = lost.order;
        self.status.state.restored = lost.restored;
        self.forget_failures();
        self.advance(verdict);
    }

    /// The step DeletingVolumes of a fresh start.
    pub(super) fn discard_volumes(&mut self, operation: &Operation) {
        if !starts_workers(operation.kind) {
            return self.done();
        }

        let is_requested = self.status.workers.fresh_start_nonce.is_some() && self.status.workers.checkpointed.is_none();
        if is_requested && self.observed.claims.iter().any(|claim| claim.is_made_here) {
            self.scale_down();
            self.actions.push(Action::DeleteClaims);
            return self.requeue_with_backoff(REQUEUE_MS);
        }

        self.step(Step::Stopping);
        self.requeue(0);
    }

    /// Writes the workers' marker before anything else, if the record of the checkpoint has changed in this pass.
    pub(super) fn update_marker(&mut self) {
        let marked = |record: &Option<Checkpointed>| record.as_ref().map(|record| record.definition.clone());
        let has_changed = marked(&self.status.workers.checkpointed) != marked(&self.before.workers.checkpointed);
        if has_changed && self.observed.foreign.is_none() && !self.observed.namespace_is_terminating {
            self.actions.retain(|action| *action != Action::ApplySettings);
            self.actions.insert(0, Action::ApplySettings);
        }
    }
}
