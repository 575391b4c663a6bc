//! Chooses what the workers of a change start from.
//!
//! An order is written with the operation that begins the change. It moves to `status.state` when the old pods are gone, because
//! only then is it known whose checkpoint is the newest. The workers verify it, and [`super::resumed`] records their answer.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use serde_json::json;
use tiderace_crds::admin::v1::{AbsentWorker, RestoreOrder, StartOrder, StateOutcome, StatePolicy};
use tiderace_crds::v1alpha1::{
    HISTORY_MAX, HistoryEntry, Order, OrderStage, OutcomeKind, RestoreFrom, StreamingJobSpec, StreamingJobStatus, UpgradeMode,
};

use super::consent::IN_USE_CODE;
use super::rescale::image_of_return;
use super::verdict::Verdict;
use super::{Job, Pass, Replies, worker_count};
use crate::controller::rollout;
use crate::controller::snapshots::{RestoreFacts, SnapshotFacts};
use crate::model::names;

/// The newest checkpoint format of images that do not report one.
pub(super) const UNREPORTED_FORMAT: u32 = 2;

/// What a change needs to know beyond the job's own objects.
#[derive(Clone, Debug, Default)]
pub struct ChangeFacts {
    /// The operator's mode for jobs that name none.
    pub(crate) default_mode: Option<UpgradeMode>,
    /// The snapshots that the job waits for.
    pub(crate) snapshots: SnapshotFacts,
    /// The order in the StatefulSet's template.
    pub(crate) template_order: Option<StartOrder>,
    /// Whether the volumes that the job no longer needs may hold files that it wrote.
    pub(crate) may_hold_output: bool,
    /// Whether the manifest differs from the deployed revision only in its size.
    pub(crate) is_rescale: bool,
    /// An included key whose text differs from that with which the state was written, as `NAME/KEY`.
    pub(crate) changed_include: Option<String>,
    /// Around a rescale in place, the replies of the pods that are not workers: spares, and those that only hand over their state.
    pub(crate) other_pods: Replies,
    /// The job's defaults, and its part in a rollout.
    pub(crate) inputs: Option<rollout::Facts>,
}

/// The mode that applies. The operator's default leaves out jobs that cannot keep state.
pub(crate) fn upgrade_mode(
    spec: &StreamingJobSpec,
    status: &StreamingJobStatus,
    default: Option<UpgradeMode>,
) -> Option<UpgradeMode> {
    spec.upgrade.as_ref().and_then(|upgrade| upgrade.mode).or(default.filter(|_| can_keep_state(spec, status)))
}

fn can_keep_state(spec: &StreamingJobSpec, status: &StreamingJobStatus) -> bool {
    spec.has_durable_storage() || status.state.revision.is_some()
}

/// Whether the manifest lets `revision` drop state.
pub(crate) fn allows_dropping(spec: &StreamingJobSpec, revision: &str) -> bool {
    spec.upgrade.as_ref().is_some_and(|upgrade| upgrade.allow_dropped_state.as_deref() == Some(revision))
}

/// The revision whose state a change starts from. For a job that was started without an order, that is the deployed one.
pub(crate) fn state_owner<'a>(spec: &StreamingJobSpec, status: &'a StreamingJobStatus) -> Option<&'a str> {
    let unordered = status.deployed.as_ref().filter(|_| status.state.order.is_none() && spec.has_durable_storage());
    status.state.revision.as_deref().or(unordered.map(|deployed| deployed.revision.as_str()))
}

/// Whether the job is known to have a checkpoint that outlives its pods.
pub(crate) fn has_checkpoint(status: &StreamingJobStatus) -> bool {
    status.state.checkpoint_format.is_some() || (status.state.order.is_none() && status.workers.checkpointed.is_some())
}

/// The newest order, unless its workers have committed it.
fn open_order(status: &StreamingJobStatus) -> Option<&Order> {
    let next = status.operation.as_ref().and_then(|operation| operation.order.as_ref());
    next.or(status.state.order.as_ref().filter(|order| order.stage == OrderStage::Ordered))
}

/// The manifest's `restoreFrom`. Its URI is empty if it names a snapshot.
fn requested_restore(job: &Job) -> Option<RestoreOrder> {
    let RestoreFrom { snapshot, namespace, uri, newest_in, job: of, mode, allow_stale_rows, nonce, .. } =
        job.spec.restore_from.as_ref()?;
    let mode = mode.unwrap_or_default();

    // Consent is no part of it, so that withdrawing it later restores nothing.
    let id = |namespace: Option<&String>| match newest_in {
        Some(folder) => names::hash_object(&json!([folder, of, mode, nonce])),
        None => names::hash_object(&json!([snapshot, namespace, uri, mode, nonce])),
    };
    let uri = uri.as_ref().or(newest_in.as_ref()).cloned().unwrap_or_default();
    let mut restore = RestoreOrder::new(id(namespace.as_ref().or(Some(&job.namespace))), uri, mode);
    restore.portable_id = Some(id(namespace.as_ref())).filter(|portable| *portable != restore.id);
    restore.newest_of = newest_in.as_ref().map(|_| of.as_ref().unwrap_or(&job.name).clone());
    restore.allow_stale_rows = *allow_stale_rows == Some(true);
    Some(restore)
}

/// The id of the manifest's `restoreFrom`, unless it has been applied.
fn unapplied_restore(job: &Job, status: &StreamingJobStatus) -> Option<String> {
    requested_restore(job).map(|restore| restore.id).filter(|id| !status.state.restored.contains(id))
}

/// Whether the newest order was given without its snapshot, in case the workers' checkpoint has that restore behind it.
pub(crate) fn awaits_snapshot(status: &StreamingJobStatus) -> bool {
    open_order(status).and_then(|order| order.restore.as_ref()).is_some_and(|restore| restore.uri.is_empty())
}

fn take_over_from(spec: &StreamingJobSpec) -> Option<String> {
    spec.upgrade.as_ref()?.take_over_from.clone()
}

fn resume_from_copies(spec: &StreamingJobSpec) -> Option<u64> {
    spec.upgrade.as_ref()?.resume_from_copies
}

fn ordered_restore(status: &StreamingJobStatus) -> Option<&String> {
    open_order(status)?.restore.as_ref().map(|restore| &restore.id)
}

/// Whether the manifest asks for a restore that is neither applied nor ordered.
pub(crate) fn wants_restore(job: &Job, status: &StreamingJobStatus) -> bool {
    unapplied_restore(job, status).is_some_and(|id| ordered_restore(status) != Some(&id))
}

/// The image of `revision`, if the operator has already decided to run it and so needs no check.
pub(crate) fn accepted_image<'a>(job: &Job, status: &'a StreamingJobStatus, revision: &str) -> Option<&'a str> {
    let operation = status.operation.as_ref().filter(|o| o.order.is_some() && o.target_revision.as_deref() == Some(revision));
    let deployed = status.deployed.as_ref().filter(|deployed| deployed.revision == revision);
    let image = operation.and_then(|operation| operation.image.as_deref()).or(deployed.map(|deployed| deployed.image.as_str()));
    image.or_else(|| image_of_return(status, revision)).filter(|_| !wants_restore(job, status))
}

/// The number of pods: the workers, and those that only hand over their part of the previous state.
pub(crate) fn pod_count(status: &StreamingJobStatus) -> u32 {
    let order = status.state.order.as_ref().filter(|order| order.stage < OrderStage::Releasing);
    worker_count(&status.workers).max(order.map_or(0, |order| order.previous_workers))
}

/// The order for pods that are created now. It keeps only what is still to be done, so that a pod which later finds an empty
/// volume fails instead of restoring again.
pub(crate) fn start_order(spec: &StreamingJobSpec, status: &StreamingJobStatus) -> Option<StartOrder> {
    let order = status.state.order.as_ref()?;
    let mut start = StartOrder::new(&order.id, order.policy);
    start.has_volume = spec.storage.is_some();
    start.owner = order.owner.clone();
    start.applied_restores = order.applied_restores.clone();

    if order.stage < OrderStage::Releasing {
        start.pin.clone_from(&order.snapshot);
        start.previous_workers = order.previous_workers;
    }

    if order.stage == OrderStage::Ordered {
        start.restore.clone_from(&order.restore);
        start.take_over_from.clone_from(&order.take_over_from);
        start.resume_from_copies = order.resume_from_copies;
        start.expects_state = order.expects_state;
        let pods = order.workers.max(order.previous_workers);
        start.absent = order.absent.iter().filter(|worker| worker.ordinal < pods).copied().collect();
    } else {
        start.expects_state = has_checkpoint(status);
    }

    Some(start)
}

impl Pass<'_> {
    pub(super) fn mode(&self) -> Option<UpgradeMode> {
        let ChangeFacts { default_mode, changed_include, .. } = &self.observed.change;
        // Others can edit an included ConfigMap, so only the job's own manifest may let that drop its state.
        let is_protected = changed_include.is_some() && matches!(default_mode, None | Some(UpgradeMode::Stateless));
        let spec = &self.job.spec;
        let mode = upgrade_mode(spec, &self.status, if is_protected { Some(UpgradeMode::LastState) } else { *default_mode });

        // The mode is about the job's own edits. A rollout keeps all state that can be kept.
        let must_keep = self.is_rolling_out() && can_keep_state(spec, &self.status) && mode != Some(UpgradeMode::Savepoint);
        if must_keep { Some(UpgradeMode::LastState) } else { mode }
    }

    pub(super) fn policy(&self, revision: &str, restores: bool) -> StatePolicy {
        let has_finished = self.status.outcome.as_ref().is_some_and(|outcome| outcome.kind == OutcomeKind::Finished);
        // The mode is about the user's changes. The autoscaler's always keep the state.
        let mode = if self.is_autoscaled_to(revision) { Some(UpgradeMode::LastState) } else { self.mode() };
        match mode {
            Some(UpgradeMode::Stateless) if !restores => StatePolicy::Stateless,
            _ if allows_dropping(&self.job.spec, revision) => StatePolicy::AllowDropped,
            // Its checkpoint is at the end of the input, so the changed job would read nothing.
            None if has_finished && !restores => StatePolicy::Stateless,
            None if !restores => StatePolicy::KeepOrEmpty,
            None | Some(_) => StatePolicy::Keep,
        }
    }

    /// Whether the manifest changes what the workers start from, although their revision may be the same.
    pub(super) fn needs_new_order(&self, verdict: &Verdict) -> bool {
        let Some(revision) = verdict.revision() else { return false };
        let restore = unapplied_restore(self.job, &self.status);
        let is_strict = open_order(&self.status).is_some_and(|order| {
            // No mode lets the operator drop state of its own accord.
            order.policy == StatePolicy::Keep && (!order.is_rebalance || allows_dropping(&self.job.spec, revision))
        });

        restore.as_ref() != ordered_restore(&self.status)
            || (is_strict && !self.is_serving() && self.policy(revision, restore.is_some()) != StatePolicy::Keep)
            || (!self.is_serving() && self.unblocks_start())
    }

    /// Whether the workers' order lacks a snapshot or a consent that is there now.
    fn unblocks_start(&self) -> bool {
        let ordered = open_order(&self.status).and_then(|order| order.restore.as_ref());
        let has_snapshot = matches!(self.observed.change.snapshots.restore, Some(RestoreFacts::Ready { .. }));
        let newest = open_order(&self.status).or(self.status.state.order.as_ref());

        (has_snapshot && awaits_snapshot(&self.status))
            || ordered
                .zip(requested_restore(self.job))
                .is_some_and(|(ordered, wanted)| ordered.allow_stale_rows != wanted.allow_stale_rows)
            || (self.failure_with(IN_USE_CODE).is_some()
                && newest.is_some_and(|order| order.take_over_from != take_over_from(&self.job.spec)))
            || (self.is_state_lost() && newest.and_then(|order| order.resume_from_copies) != resume_from_copies(&self.job.spec))
    }

    /// Whether the newest order restores from the manifest's `restoreFrom`, and has not been committed.
    pub(super) fn is_restoring(&self) -> bool {
        unapplied_restore(self.job, &self.status).is_some_and(|id| ordered_restore(&self.status) == Some(&id))
    }

    /// Gives the operation the order for the manifest's revision. Call it before the job's outcome is cleared.
    pub(super) fn order_manifest(&mut self, revision: &str, previous: Option<Order>) {
        let mut restore = requested_restore(self.job).filter(|restore| !self.status.state.restored.contains(&restore.id));
        if let Some(restore) = &mut restore {
            let previous = previous.and_then(|order| order.restore).filter(|previous| previous.id == restore.id);
            match (&self.observed.change.snapshots.restore, previous) {
                (Some(RestoreFacts::Ready { uri }), _) => restore.uri.clone_from(uri),
                // It was ordered before, so its snapshot was not looked up again.
                (_, Some(previous)) => restore.uri = previous.uri,
                (_, None) => {}
            }
        }

        let policy = self.policy(revision, restore.is_some());
        self.attach_order(self.job.spec.replicas, policy, restore, self.absent_from(self.job.spec.replicas));
    }

    /// The order that a new one would replace.
    pub(super) fn replaced_order(&self) -> Option<Order> {
        open_order(&self.status).cloned()
    }

    pub(super) fn attach_order(
        &mut self,
        workers: u32,
        policy: StatePolicy,
        restore: Option<RestoreOrder>,
        absent: Vec<AbsentWorker>,
    ) {
        let Some(operation) = &mut self.status.operation else { return };
        let mut order = Order::default();

        // Volumes may outlive the job, and epochs begin again with the next job of its name.
        let hash = names::hash_text(&format!("{} {}", self.job.uid, operation.id));
        order.id = format!("{}-{}", operation.to_epoch, &hash[..8]);
        order.workers = workers;
        order.policy = policy;
        order.restore = restore;
        order.absent = absent;
        order.owner = Some(format!("{}/{}", self.job.namespace, self.job.name));
        order.take_over_from = take_over_from(&self.job.spec);
        order.resume_from_copies = resume_from_copies(&self.job.spec);

        let applied = requested_restore(self.job).filter(|restore| self.status.state.restored.contains(&restore.id));
        order.applied_restores = applied.iter().flat_map(RestoreOrder::ids).cloned().collect();
        operation.order = Some(order);
    }

    /// The newest checkpoint format that `image` reads, if that is known.
    pub(super) fn format_read_by(&self, image: &str) -> Option<u32> {
        let checked = self.status.plan.as_ref().filter(|plan| plan.image == image).and_then(|plan| plan.checkpoint_format);
        checked.or_else(|| {
            self.status.history.iter().rev().filter(|entry| entry.image == image).find_map(|entry| entry.checkpoint_format)
        })
    }

    /// Whether `image` is known to ignore orders.
    pub(super) fn ignores_orders(&self, image: &str) -> bool {
        self.format_read_by(image).is_some_and(|format| format <= UNREPORTED_FORMAT)
    }

    /// Makes the operation's order that of the job. Call it when no old pod is left, before `status.deployed` is replaced.
    pub(super) fn place_order(&mut self, revision: &str, image: &str) {
        let Some(mut order) = self.status.operation.as_mut().and_then(|operation| operation.order.take()) else {
            if self.status.deployed.as_ref().is_none_or(|deployed| deployed.revision != revision) {
                self.status.state.order = None;
            }
            return self.report_volatile_loss();
        };

        let in_place = self.status.operation.as_ref().is_some_and(|operation| operation.in_place);
        self.adopt_state();
        self.report_foreseen_loss(&order, revision, image);

        let plan = self.status.plan.as_ref().filter(|plan| plan.revision == revision);
        let starts_empty =
            order.policy != StatePolicy::Keep && plan.is_some_and(|plan| plan.state == Some(StateOutcome::Refused));
        let state = &self.status.state;
        let obeys = !self.ignores_orders(image);
        let has_state = state.checkpoint_format.is_some();
        order.previous_revision.clone_from(&state.revision);

        // With a bucket, no pod is started only to hand over its state.
        order.previous_workers = state.volumes.filter(|_| obeys && (!state.shared || in_place)).unwrap_or(0);
        order.expects_state = has_state && order.restore.is_none() && !starts_empty;

        // A change that is taken back before its first checkpoint has no state of its own to save.
        let is_taken_back = self.returns_to(revision) && order.restore.is_none();

        // A snapshot for each of the autoscaler's steps would expire those from before real upgrades.
        let is_autoscaled = self.is_autoscaled_to(revision) && order.restore.is_none();
        if state.revision.is_some()
            && obeys
            && !is_taken_back
            && !is_autoscaled
            && !order.is_rebalance
            && self.mode() == Some(UpgradeMode::Savepoint)
        {
            order.snapshot = Some(names::snapshot(&self.job.name, "upgrade", &order.id));
        }

        if order.restore.is_some() {
            // The volumes need not hold anything now.
            self.status.workers.checkpointed = None;
        }

        let mut entry = HistoryEntry::default();
        entry.revision = revision.to_owned();
        entry.image = image.to_owned();
        entry.replicas = order.workers;
        entry.at = Some(Time(self.now));
        entry.generation = self.job.generation;
        entry.checkpoint_format = self.format_read_by(image);
        entry.autoscaled = is_autoscaled;

        if is_autoscaled && self.status.deployed.as_ref().is_some_and(|old| allows_dropping(&self.job.spec, &old.revision)) {
            // The consent names the revision of the old size, and would no longer hide the condition.
            self.status.state.dropped = None;
        }

        if !order.is_rebalance {
            self.add_to_history(entry);
        }

        self.status.workers.count = Some(order.workers);
        self.status.state.order = Some(order);
        self.status.advice = None;
    }

    /// Records what a job that never had an order has on its volumes.
    fn adopt_state(&mut self) {
        if self.status.state.order.is_some() {
            return;
        }

        let Some(deployed) = self.status.deployed.clone() else {
            // An earlier job of this name may have left them.
            let kept = (0..).take_while(|ordinal| self.claim(*ordinal).is_some()).last();
            self.status.state.volumes = kept.map(|ordinal| ordinal + 1);
            return;
        };

        let count = self.count();
        let is_checkpointed =
            self.status.workers.checkpointed.as_ref().is_some_and(|record| record.revision == deployed.revision);
        let state = &mut self.status.state;
        if self.job.spec.has_durable_storage() {
            state.revision = Some(deployed.revision.clone());
            state.volumes = Some(count);
            state.checkpoint_format = state.checkpoint_format.or(is_checkpointed.then_some(UNREPORTED_FORMAT));
        }

        let mut entry = HistoryEntry::default();
        entry.checkpoint_format = Some(state.checkpoint_format.unwrap_or(UNREPORTED_FORMAT));
        entry.revision = deployed.revision;
        entry.image = deployed.image;
        entry.replicas = count;
        entry.at = Some(deployed.started_at);
        entry.generation = deployed.generation;
        entry.was_ready = deployed.was_ready;
        self.add_to_history(entry);
    }

    fn add_to_history(&mut self, entry: HistoryEntry) {
        let status = &mut self.status;
        status.history.push(entry);

        if status.history.len() > HISTORY_MAX {
            // A rollback needs the newest entry of the stable revision.
            let stable = status.history.iter().rposition(|entry| Some(&entry.revision) == status.stable_revision.as_ref());
            // Earlier sizes of the same manifest go first, so that rescales don't push out the revisions to go back to.
            let resized = (0..HISTORY_MAX - 1).find(|at| status.history[at + 1].autoscaled && Some(*at) != stable);
            let at = resized.unwrap_or(usize::from(stable == Some(0)));
            let removed = status.history.remove(at);
            status.history[at].autoscaled &= removed.autoscaled;
        }
    }
}
