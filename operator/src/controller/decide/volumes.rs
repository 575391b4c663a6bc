//! Volumes are expanded in the background, so that slow or refusing storage never blocks the job.

use tiderace_crds::v1alpha1::{OperationKind, Step};

use super::verdict::Verdict;
use super::{Action, ClaimFacts, Pass, RECHECK_MS, REQUEUE_MS_MAX, Reason};
use tiderace_crds::quantity;

impl Pass<'_> {
    fn wanted_bytes(&self) -> Option<u64> {
        self.job.spec.storage.as_ref().map(|storage| storage.size.bytes())
    }

    /// Whether a volume of the running job is smaller than the manifest asks for.
    pub(super) fn is_growing(&self) -> bool {
        let runs = self.status.outcome.is_none() && self.status.deployed.as_ref().is_some_and(|deployed| !deployed.suspended);
        runs && self.wants_to_run() && self.has_small_volume()
    }

    fn has_small_volume(&self) -> bool {
        let Some(wanted) = self.wanted_bytes() else { return false };
        self.observed.claims.iter().any(|claim| claim.capacity_bytes.is_some_and(|has| has < wanted))
    }

    /// Sets every claim's request to the manifest's size, in every phase: a full volume may be why the job fails.
    pub(super) fn resize_volumes(&mut self) {
        let Some(wanted) = self.wanted_bytes().filter(|_| self.observed.foreign.is_none()) else { return };
        let is_due = |claim: &&ClaimFacts| {
            !claim.is_fixed && claim.loss.is_none() && (claim.must_grow_to(wanted) || claim.is_asked_too_much(wanted))
        };
        let names: Vec<String> = self.observed.claims.iter().filter(is_due).map(|claim| claim.name.clone()).collect();
        self.actions.extend(names.into_iter().map(|name| Action::GrowClaim { name }));

        if self.is_growing() {
            self.requeue(REQUEUE_MS_MAX);
        }
    }

    /// Why a volume doesn't grow, where that is known.
    pub(super) fn resize_problem(&self) -> Option<Reason> {
        if !self.has_small_volume() {
            return None;
        }

        let refused = self.observed.warnings.iter().find(|warning| warning.reason == "VolumeResizeFailed").cloned();
        let of_claim = |claim: &ClaimFacts| {
            let why = claim.problem.as_ref()?;
            Some(Reason::new("VolumeResizeFailed", format!("cannot resize the volume claim {}: {why}", claim.name)))
        };
        self.observed.claims.iter().find_map(of_claim).or(refused)
    }

    /// Reports the claims whose data only a running pod still holds on to.
    pub(super) fn endangered_volumes(&self) -> impl Iterator<Item = Reason> {
        let holds_state = self.pods().filter(|pod| pod.is_running && !self.has_shared_checkpoints());
        let holds_state = holds_state.filter(|pod| self.standbys(self.ordinal(pod)).is_empty() && !self.is_hosted(pod));
        holds_state.filter_map(|pod| self.claim(self.ordinal(pod))?.loss.clone())
    }

    /// Reports a claim that requests more than the manifest does.
    pub(super) fn larger_volume(&self) -> Option<Reason> {
        let wanted = self.wanted_bytes()?;
        let claim =
            self.observed.claims.iter().find(|claim| claim.requested_bytes > wanted && !claim.is_asked_too_much(wanted))?;
        let message = format!(
            "the volume claim {} requests {} bytes, but storage.size is {wanted}: volumes cannot shrink, so it keeps its size",
            claim.name, claim.requested_bytes
        );
        Some(Reason::new("VolumeLarger", message))
    }

    /// Whether the StatefulSet would create volumes smaller than the manifest asks for.
    pub(super) fn has_small_template(&self) -> bool {
        let has = self.observed.set.as_ref().and_then(|set| set.claim_size.as_deref()).and_then(quantity::bytes);
        matches!((has, self.wanted_bytes()), (Some(has), Some(wanted)) if has < wanted)
    }

    /// Abandons a resize. This is safe: any remaining work is detected again later.
    pub(super) fn abandon_resize(&mut self, verdict: &Verdict) {
        self.status.operation = None;
        self.consider(verdict);
    }

    /// The step RecreatingStatefulSet: the size in a StatefulSet can't change, so it is recreated while its pods keep running.
    pub(super) fn recreate(&mut self, verdict: &Verdict) {
        let Some(deployed) = self.status.deployed.clone() else { return self.done() };
        if self.ended(&deployed) {
            return self.advance(verdict);
        }

        match &self.observed.set {
            _ if !self.wants_to_run() => return self.abandon_resize(verdict),
            Some(set) if set.is_deleting => {}
            Some(set) if self.has_small_template() => self.actions.push(Action::OrphanSet { uid: set.uid.clone() }),
            Some(_) => return self.done(),
            None => self.actions.push(Action::ApplySet {
                revision: deployed.revision,
                image: deployed.image,
                epoch: deployed.epoch,
                replicas: super::pod_count(&self.status),
                renderer_version: deployed.renderer_version,
                seen: None,
            }),
        }

        self.requeue(RECHECK_MS);
    }

    /// Whether volumes are being resized, by an operation or in the background.
    pub(super) fn is_resizing(&self) -> bool {
        let operation = self.status.operation.as_ref();
        operation.map_or_else(|| self.is_growing(), |o| o.kind == OperationKind::ResizeVolumes && o.step != Step::ResizingVolumes)
    }
}
