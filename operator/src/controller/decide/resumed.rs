//! Records what the workers started from and which state they dropped, and cleans up once a change has a checkpoint.

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use tiderace_crds::admin::WorkerState;
use tiderace_crds::admin::v1::{StartSource, StartedFrom, StatusReply};
use tiderace_crds::v1alpha1::{Deployed, DroppedState, LastCheckpoint, Order, OrderStage, ResumedFrom};

use super::consent::losses_text;
use super::order::{UNREPORTED_FORMAT, allows_dropping, start_order};
use super::{Event, MISSING_MS, Pass, REQUEUE_MS, Reason, StateAction};
use crate::model::conditions::{SNAPSHOT_FAILING, STATE_DROPPED, Wanted};
use crate::model::names;

/// The reason of the warning about a snapshot that the API server rejected.
pub(crate) const SNAPSHOT_FAILED: &str = "SnapshotFailed";
/// How many applied values of `restoreFrom` the status remembers.
const RESTORES_KEPT: usize = 16;
/// The size limit of a worker's text in the status.
const MESSAGE_BYTES_MAX: usize = 1024;

pub(super) fn shortened(text: &str) -> String {
    text[..text.floor_char_boundary(MESSAGE_BYTES_MAX)].to_owned()
}

/// In whole seconds, as the API server stores it.
fn time_of(ms: i64) -> Option<Time> {
    Timestamp::from_second(ms / 1000).ok().map(Time)
}

impl Pass<'_> {
    pub(super) fn order_at(&self, stage: OrderStage) -> Option<&Order> {
        self.status.state.order.as_ref().filter(|order| order.stage == stage)
    }

    pub(super) fn set_stage(&mut self, stage: OrderStage) {
        if let Some(order) = &mut self.status.state.order {
            order.stage = stage;
        }
    }

    /// Whether the deployed change is still to be committed or cleaned up; no watch reports that.
    pub(super) fn awaits_change(&self) -> bool {
        self.status.state.order.as_ref().is_some_and(|order| order.stage != OrderStage::Done)
    }

    /// Whether the workers follow an order that has no checkpoint yet.
    pub(super) fn is_uncommitted(&self) -> bool {
        self.order_at(OrderStage::Ordered).is_some() && self.reported.is_some_and(|reported| reported.started_from.is_some())
    }

    /// Records what the deployed workers report about their state.
    pub(super) fn note_state(&mut self) {
        let Some(deployed) = self.status.deployed.clone() else { return };
        self.note_volumes(&deployed);
        let Some(reported) = self.reported.filter(|reported| reported.epoch == deployed.epoch) else { return };

        let is_durable = self.job.spec.storage.is_some() || reported.has_shared_checkpoints;
        if reported.state == WorkerState::Running {
            self.status.state.volatile = !is_durable || self.observed.checkpoints_completed.is_none();
        } else if reported.state == WorkerState::Finished {
            self.status.state.volatile = false;
        }

        let order = self.status.state.order.clone();
        let from = reported.started_from.as_ref().filter(|from| order.as_ref().is_some_and(|order| order.id == from.order_id));
        if let (Some(order), Some(from)) = (&order, from) {
            self.note_start(reported, from);
            self.note_dropped(order, from);
        }

        if let Some(order) = order.filter(|order| order.stage == OrderStage::Ordered) {
            // An older image ignores the order, and writes checkpoints of its own.
            let has_begun = reported.started_from.is_none()
                && order.restore.is_none()
                && matches!(reported.state, WorkerState::Running | WorkerState::Finished)
                && self.observed.checkpoints_completed != Some(0);
            if has_begun || from.is_some_and(|from| from.is_committed) {
                self.commit(&order, &deployed, reported, is_durable);
            } else if order.restore.is_some() {
                // What it reports is the savepoint, which is not on the volumes yet.
                return;
            }
        }

        let state = &mut self.status.state;
        if is_durable {
            state.checkpoint_format = reported.checkpoint_format.or(state.checkpoint_format);
        }

        if let Some(ms) = reported.last_checkpoint_ms {
            let mut last = LastCheckpoint::default();
            last.version = reported.last_checkpoint_version;
            last.time = time_of(ms);
            last.bytes = reported.last_checkpoint_bytes;
            state.last_checkpoint = Some(last);
        }
    }

    /// Once all workers of a change have run, they may have committed it unseen. Until then they cannot have, and going back must
    /// not wait for pods that never found a node.
    fn note_volumes(&mut self, deployed: &Deployed) {
        let Some(workers) = self.order_at(OrderStage::Ordered).map(|order| order.workers) else { return };
        let pods = self.observed.pods.iter().filter(|pod| pod.epoch == deployed.epoch && self.ordinal(pod) < workers);
        let have_run =
            pods.filter(|pod| pod.is_running || pod.restarts > 0 || pod.last_end.is_some()).count() >= workers as usize;
        if have_run && self.job.spec.storage.is_some() {
            self.status.state.volumes = self.status.state.volumes.max(Some(workers));
        }
    }

    fn note_start(&mut self, reported: &StatusReply, from: &StartedFrom) {
        let mut resumed = ResumedFrom::default();
        resumed.source = from.source;
        resumed.checkpoint = from.checkpoint;
        resumed.uri = from.uri.as_deref().map(shortened);
        resumed.message = shortened(&from.message);
        resumed.epoch = reported.epoch;
        resumed.at = time_of(reported.started_ms);

        // Several workers start at different times, and any of them may be the one that answered.
        let is_known = self.status.state.resumed_from.as_ref().is_some_and(|known| {
            let is_same_process = known.at == resumed.at || self.has_several();
            is_same_process && known.epoch == resumed.epoch && known.checkpoint >= resumed.checkpoint
        });
        if is_known {
            return;
        }

        let message = format!("{} (epoch {})", resumed.message, resumed.epoch);
        if let Some(entry) = self.status.history.last_mut() {
            entry.resumed_from.get_or_insert_with(|| resumed.message.clone());
        }
        self.events.push(Event { is_warning: from.source == StartSource::EarlierCheckpoint, reason: "Started", message });
        self.status.state.resumed_from = Some(resumed);
    }

    fn note_dropped(&mut self, order: &Order, from: &StartedFrom) {
        let had_state = from.pin.is_some() || order.expects_state || order.previous_revision.is_some();
        let what = match from.source {
            StartSource::EarlierCheckpoint => "the job resumed from an earlier checkpoint, so output repeats".to_owned(),
            StartSource::Empty if had_state || !from.dropped.is_empty() => {
                let why = if from.changes.is_empty() { String::new() } else { format!(": {}", losses_text(&from.changes)) };
                format!("the job started with empty state{why}")
            }
            _ if !from.dropped.is_empty() => format!("the change dropped the state of {}", from.dropped.join(", ")),
            _ => return,
        };

        let way_back = match (&from.advice, &from.pin, &order.previous_revision) {
            (Some(advice), ..) => shortened(advice),
            (None, Some(pin), previous) => {
                let source = if order.snapshot.is_some() { format!("snapshot: {pin}") } else { format!("uri: \"pin:{pin}\"") };
                let manifest =
                    previous.as_ref().map_or_else(|| "the previous manifest".to_owned(), |name| format!("revision {name}"));
                format!("To get it back, apply {manifest} again with spec.restoreFrom: {{{source}, mode: Rewind}}")
            }
            (None, None, _) => "Only a snapshot can bring it back".to_owned(),
        };
        self.record_dropped(order, format!("{}. {way_back}", shortened(&what)), from.pin.clone());
    }

    fn record_dropped(&mut self, order: &Order, message: String, pin: Option<String>) {
        // What was foreseen stays until the workers have a way back to offer.
        let known = self.status.state.dropped.as_ref().filter(|dropped| dropped.order_id == order.id);
        if known.is_some_and(|known| known.pin.is_some() || pin.is_none()) {
            return;
        }

        self.events.push(Event { is_warning: true, reason: STATE_DROPPED, message: message.clone() });
        let mut dropped = DroppedState::default();
        dropped.order_id = order.id.clone();
        dropped.message = message;
        dropped.pin = pin;
        self.status.state.dropped = Some(dropped);
    }

    /// Reports a loss that the new workers will not: they cannot know of it, or are too old to report it.
    pub(super) fn report_foreseen_loss(&mut self, order: &Order, revision: &str, image: &str) {
        let is_unreported = self.status.state.volatile || self.ignores_orders(image);
        if is_unreported
            && self.job.spec.has_durable_storage()
            && let Some(why) = self.foreseen_loss(revision, image)
        {
            let message = if self.status.state.volatile {
                format!("the job starts with empty state, because {why}")
            } else {
                format!(
                    "the job may start with empty state, because {why}. Applying the previous manifest again resumes from its checkpoint"
                )
            };
            self.status.state.volatile = false;
            self.record_dropped(order, message, None);
        }

        self.report_volatile_loss();
    }

    /// Says that a worker without lasting checkpoints has been replaced.
    pub(super) fn report_volatile_loss(&mut self) {
        if std::mem::take(&mut self.status.state.volatile) {
            let message = "the job keeps no checkpoints that outlive its worker, so it starts again with empty state".to_owned();
            self.events.push(Event { is_warning: true, reason: "StartedEmpty", message });
        }
    }

    /// Records that the state now belongs to the deployed revision.
    fn commit(&mut self, order: &Order, deployed: &Deployed, reported: &StatusReply, is_durable: bool) {
        self.set_stage(OrderStage::Committed);
        if reported.started_from.is_some() && self.expected_checkpoint().is_none() {
            // It names claims that are about to be deleted.
            self.status.workers.checkpointed = None;
        }

        let state = &mut self.status.state;
        if is_durable && (self.observed.checkpoints_completed.is_some() || reported.checkpoint_format.is_some()) {
            state.revision = Some(deployed.revision.clone());
            state.volumes = Some(order.workers);
            state.plan_version = reported.plan_version;
            state.shared = reported.has_shared_checkpoints;
            state.checkpoint_format = reported.checkpoint_format.or(reported.started_from.is_none().then_some(UNREPORTED_FORMAT));
        } else if reported.state == WorkerState::Running {
            state.revision = None;
            state.volumes = None;
            state.plan_version = None;
            state.shared = false;
            state.checkpoint_format = None;
            state.last_checkpoint = None;
        }

        state.dropped.take_if(|dropped| dropped.order_id != order.id);
        state.restored.extend(order.restore.as_ref().map(|restore| restore.id.clone()));
        state.restored.drain(..state.restored.len().saturating_sub(RESTORES_KEPT));
    }

    /// Does what the deployed change needs beside its workers: its snapshots, and the removal of what the old state needed.
    pub(super) fn tend_change(&mut self) {
        if self.observed.foreign.is_some() || self.observed.namespace_is_terminating {
            return;
        }

        if self.is_restoring()
            && self.wants_to_run()
            && self.job.spec.restore_from.as_ref().is_some_and(|from| from.snapshot.is_some())
        {
            self.state_actions.push(StateAction::ServeRestore);
        }

        let is_saved = self.save_previous_state();
        if self.status.operation.is_some() {
            return;
        }

        if is_saved && self.order_at(OrderStage::Committed).is_some() {
            self.set_stage(OrderStage::Releasing);
        }

        if self.order_at(OrderStage::Releasing).is_some() {
            self.release();
        }
        self.forget_lost_donors();
    }

    /// Creates the snapshot of the state that the workers pinned; returns whether nothing is left to do for it.
    fn save_previous_state(&mut self) -> bool {
        let Some(order) = self.status.state.order.as_ref().filter(|order| order.stage < OrderStage::Releasing) else {
            return true;
        };
        let Some(name) = order.snapshot.clone() else { return true };
        if self.observed.change.snapshots.final_snapshot.is_some() || self.is_snapshot_rejected() {
            return true;
        }
        let Some(reported) = self.reported.filter(|reported| reported.epoch == self.status.epoch) else { return false };
        if !reported.started_from.as_ref().is_some_and(|from| from.order_id == order.id && from.pin.is_some()) {
            return matches!(reported.state, WorkerState::Running | WorkerState::Finished);
        }

        let revision = order.previous_revision.clone().unwrap_or_default();
        let entry = self.status.history.iter().rev().skip(1).find(|entry| entry.revision == revision);
        let image = entry.map(|entry| entry.image.clone()).unwrap_or_default();
        self.state_actions.push(StateAction::SnapshotPin { name, revision, image });
        self.requeue(REQUEUE_MS);
        false
    }

    pub(super) fn is_snapshot_rejected(&self) -> bool {
        self.observed.warnings.iter().any(|warning| warning.reason == SNAPSHOT_FAILED)
    }

    /// The stage Releasing: the donors' pods go, then their claims.
    fn release(&mut self) {
        let Some(deployed) = self.status.deployed.clone() else { return };
        let observed = self.observed;
        let count = self.count();
        let wanted = start_order(&self.job.spec, &self.status);
        let is_outdated = observed.change.template_order.is_some() && observed.change.template_order != wanted;
        let is_up = self.status.outcome.is_none() && !deployed.suspended;
        let set =
            observed.set.as_ref().filter(|set| is_up && set.epoch == deployed.epoch && set.replicas > 0 && !set.is_deleting);
        if let Some(set) = set.filter(|set| set.replicas > count || is_outdated) {
            self.state_actions.push(StateAction::ScaleSet { seen: set.resource_version.clone(), replicas: count });
            return self.requeue(REQUEUE_MS);
        }

        // Only workers that follow orders have taken the others' state over.
        let has_moved =
            self.status.state.revision.as_ref() == Some(&deployed.revision) && self.status.state.plan_version.is_some();
        let ordinal = |name: &str| names::ordinal_of_claim(&self.job.name, name).filter(|ordinal| *ordinal >= count);
        let claims = observed.claims.iter().filter(|claim| has_moved && claim.is_made_here);
        let mut surplus: Vec<_> = claims.filter_map(|claim| Some((ordinal(&claim.name)?, claim))).collect();
        let kept: Vec<_> =
            surplus.extract_if(.., |_| observed.change.may_hold_output).map(|(_, claim)| claim.name.as_str()).collect();

        for (ordinal, claim) in &surplus {
            if !observed.pods.iter().any(|pod| self.ordinal(pod) == *ordinal) {
                self.state_actions.push(StateAction::DeleteClaim { name: claim.name.clone(), uid: claim.uid.clone() });
            }
        }

        if surplus.is_empty() {
            // This or an abandoned change may have had a pod that served a snapshot.
            self.state_actions.extend(self.job.spec.has_durable_storage().then_some(StateAction::EndRestore));
            self.set_stage(OrderStage::Done);
            if !kept.is_empty() {
                let message = format!(
                    "the job no longer needs these volume claims, but they may hold its output files: {}",
                    kept.join(", ")
                );
                self.events.push(Event { is_warning: false, reason: "VolumesKept", message });
            }
        } else {
            self.requeue(MISSING_MS);
        }
    }

    /// Conditions about the job's state. Consent to the loss clears StateDropped.
    pub(super) fn state_conditions(&self) -> Vec<Wanted> {
        let is_allowed =
            self.status.deployed.as_ref().is_some_and(|deployed| allows_dropping(&self.job.spec, &deployed.revision));
        let dropped = self.status.state.dropped.iter().filter(|_| !is_allowed);
        let failing = self.observed.change.snapshots.health.problem.clone();

        dropped
            .map(|dropped| Wanted {
                kind: STATE_DROPPED,
                status: "True",
                reason: "SpecChanged",
                message: dropped.message.clone(),
            })
            .chain(failing.map(|Reason { reason, message }| Wanted { kind: SNAPSHOT_FAILING, status: "True", reason, message }))
            .collect()
    }

    /// Problems with the job's state that do not block it.
    pub(super) fn state_warnings(&self) -> Vec<Reason> {
        let is_ignored = self.is_restoring()
            && self.status.operation.is_none()
            && self.reported.is_some_and(|reported| reported.state == WorkerState::Running && reported.started_from.is_none());
        let ignored =
            is_ignored.then(|| Reason::new("RestoreRefused", "the job's image ignores spec.restoreFrom: use a newer image"));
        ignored.into_iter().chain(self.unsafe_rollback()).collect()
    }
}
