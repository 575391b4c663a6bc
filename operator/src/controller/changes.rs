//! Reads and writes what a change needs beside the job's own objects: snapshots, and the pods and claims of the previous state.

use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kube::api::Api;
use tiderace_crds::admin::v1::StartOrder;
use tiderace_crds::include;
use tiderace_crds::v1alpha1::{OrderStage, StreamingJobStatus, UpgradeMode};

use crate::controller::context::Context;
use crate::controller::decide::{
    ChangeFacts, ClaimFacts, Job, Observed, SNAPSHOT_FAILED, StateAction, Target, accepted_image, awaits_snapshot,
    final_snapshot_name, state_owner, upgrade_mode, wants_restore,
};
use crate::controller::execute::{ExecuteError, SetVersion, at, gone, only};
use crate::controller::observe::Observation;
use crate::controller::render::Scale;
use crate::controller::snapshots::{self, Pin, Trigger, Wanted};
use crate::model::names;

impl Context {
    /// Reads the facts of a change. A job that is not changing, and has no automatic snapshots, costs no call.
    pub(crate) async fn observe_change(
        &self,
        job: &Job,
        status: &StreamingJobStatus,
        observed: &Observed,
        template_order: Option<StartOrder>,
    ) -> Result<ChangeFacts, kube::Error> {
        let is_deleted = job.deleted_at.is_some();
        let awaited = if is_deleted {
            final_snapshot_name(job, status)
        } else {
            status
                .state
                .order
                .as_ref()
                .filter(|order| order.stage < OrderStage::Releasing)
                .and_then(|order| order.snapshot.clone())
        };

        let is_pin = job.spec.restore_from.as_ref().is_some_and(|from| from.pin().is_some());
        let is_changed =
            matches!(&observed.target, Target::Revision(revision) if accepted_image(job, status, revision).is_none());
        let has_automatic = job.spec.snapshots.as_ref().is_some_and(|snapshots| snapshots.schedule.is_some())
            || upgrade_mode(&job.spec, status, self.default_upgrade_mode) == Some(UpgradeMode::Savepoint);
        let wanted = Wanted {
            restore: !is_deleted && !is_pin && (wants_restore(job, status) || awaits_snapshot(status)),
            health: !is_deleted && has_automatic,
            copies: !is_deleted && is_changed && status.operation.is_none() && status.state.checkpoint_format.is_some(),
            final_snapshot: awaited.as_deref(),
        };

        let snapshots = snapshots::facts(self, job, status, wanted).await?;
        let may_hold_output = self.may_hold_output(job, status, observed).await?;
        Ok(ChangeFacts {
            default_mode: self.default_upgrade_mode,
            snapshots,
            template_order,
            may_hold_output,
            ..ChangeFacts::default()
        })
    }

    /// See [`ChangeFacts::changed_include`]. `manifest` is the manifest's revision, with its statements.
    pub(crate) async fn changed_include(
        &self,
        job: &Job,
        status: &StreamingJobStatus,
        manifest: Option<(&str, &str)>,
    ) -> Result<Option<String>, kube::Error> {
        let Some(((revision, statements), owner)) = manifest.zip(state_owner(&job.spec, status)) else { return Ok(None) };
        if owner == revision || job.spec.sql_include.is_empty() {
            return Ok(None);
        }
        let (parts, _) = include::split(statements);
        let before = match self.read_revision(job, owner).await {
            Ok((_, before)) => before,
            Err(ExecuteError::Kube { error, .. }) => return Err(*error),
            // Any of them may have changed.
            Err(_) => return Ok(parts.first().map(|(name, _)| (*name).to_owned())),
        };

        let (earlier, _) = include::split(&before);
        let changed = parts.into_iter().find(|(name, range)| {
            earlier.iter().any(|(old_name, old_range)| old_name == name && before[old_range.clone()] != statements[range.clone()])
        });
        Ok(changed.map(|(name, _)| name.to_owned()))
    }

    /// Whether a revision with more workers than the job has now could have written files to their volumes.
    async fn may_hold_output(&self, job: &Job, status: &StreamingJobStatus, observed: &Observed) -> Result<bool, kube::Error> {
        let Some(order) = status.state.order.as_ref().filter(|order| order.stage != OrderStage::Done) else { return Ok(false) };
        if observed.claims.len() <= order.workers as usize {
            return Ok(false);
        }

        let larger: Vec<_> = status.history.iter().filter(|entry| entry.replicas > order.workers).collect();
        for entry in &larger {
            match self.read_revision(job, &entry.revision).await {
                Ok((_, statements)) if !statements.to_lowercase().contains("filesystem") => {}
                Err(ExecuteError::Kube { error, .. }) => return Err(*error),
                Ok(_) | Err(_) => return Ok(true),
            }
        }

        // Then an earlier job of this name left them, and nothing is known about it; unless they were made for spare pods since.
        let is_surplus = |claim: &&ClaimFacts| names::ordinal_of_claim(&job.name, &claim.name) >= Some(order.workers);
        let is_new = |claim: &ClaimFacts| status.deployed.as_ref().is_some_and(|deployed| claim.created_at > Some(deployed.at.0));
        Ok(larger.is_empty() && !observed.claims.iter().filter(is_surplus).all(is_new))
    }

    pub(crate) async fn act_on_state(
        &self,
        job: &Job,
        observation: &Observation,
        status: &StreamingJobStatus,
        action: &StateAction,
    ) -> Result<(), ExecuteError> {
        match action {
            StateAction::SnapshotPin { name, revision, image } => {
                let is_replaced = status.state.order.as_ref().is_some_and(|order| {
                    order.restore.is_some() || status.state.dropped.as_ref().is_some_and(|dropped| dropped.order_id == order.id)
                });
                let pin = Pin { name: name.clone(), revision: revision.clone(), image: image.clone(), is_replaced };
                let result = snapshots::create(self, job, name, Trigger::Upgrade, Some(&pin)).await;
                self.warn_on_rejection(job, "snapshot", SNAPSHOT_FAILED, result)
            }
            StateAction::SnapshotFinal { name } => {
                let result = snapshots::create(self, job, name, Trigger::Deletion, None).await;
                self.warn_on_rejection(job, "snapshot", SNAPSHOT_FAILED, result)
            }
            StateAction::ServeRestore => snapshots::serve_restore(self, job).await,
            StateAction::EndRestore => snapshots::end_restore(self, job).await,
            StateAction::Prefetch { pods, request } => {
                self.prefetch(job, observation, pods, request).await;
                Ok(())
            }
            StateAction::RescalePods { pods } => self.rescale_pods(job, observation, status, pods).await,
            StateAction::ScaleSet { seen, replicas } => {
                let Some(deployed) = &status.deployed else { return Ok(()) };
                let claim_size = observation.observed.set.as_ref().and_then(|set| set.claim_size.as_deref());
                let epoch = deployed.epoch;
                let renderer_version = deployed.renderer_version;
                let scale = Scale { epoch, replicas: *replicas, claim_size, renderer_version };
                self.apply_set(
                    job,
                    observation,
                    status,
                    SetVersion { revision: &deployed.revision, image: &deployed.image },
                    scale,
                    Some(seen),
                )
                .await
            }
            StateAction::DeleteClaim { name, uid } => {
                let claims = Api::<PersistentVolumeClaim>::namespaced(self.client.clone(), &job.namespace);
                gone(claims.delete(name, &only(uid)).await.map(drop)).or_else(at(format!("deleting the volume claim {name}")))
            }
            StateAction::ForceDeletePod { name, uid } => {
                let pods = Api::<Pod>::namespaced(self.client.clone(), &job.namespace);
                gone(pods.delete(name, &only(uid).grace_period(0)).await.map(drop))
                    .or_else(at(format!("deleting the pod {name}")))
            }
        }
    }
}
