//! The replication slots of a deleted job. They are dropped along with its checkpoints; only its workers can reach their servers, and
//! worker 0 reads them.

use tiderace_crds::admin::{DropSlotsReply, DropSlotsRequest, Notice};
use tiderace_crds::v1alpha1::{OperationKind, Step, StreamingJobStatus};

use crate::controller::context::Context;
use crate::controller::decide::{Action, Decision, Event, Job, find};
use crate::controller::observe::Observation;

fn is_drained_for_deletion(status: &StreamingJobStatus) -> bool {
    status.operation.as_ref().is_some_and(|operation| operation.kind == OperationKind::Delete && operation.step != Step::Draining)
}

impl Context {
    /// Drops the slots, or reports why they stay, after a deletion's drain and before its pod ends. The deletion continues either
    /// way.
    pub(crate) async fn handle_slots(
        &self,
        job: &Job,
        before: &StreamingJobStatus,
        observation: &Observation,
        decision: &Decision,
    ) {
        let Some(slots) = find(&decision.status.conditions, Notice::REPLICATION_SLOT) else { return };
        // This is decided again until it is done, so the next operator retries if this one dies here.
        let scales_down = decision.actions.iter().any(|action| matches!(action, Action::ScaleDown { .. }));
        let is_due = is_drained_for_deletion(&decision.status) && (scales_down || !is_drained_for_deletion(before));
        if !is_due || !self.leadership.is_held() {
            return;
        }

        let (dropped, kept) = match self.drop_slots(job, observation).await {
            Ok(reply) => (reply.dropped.join("; "), reply.kept.join("; ")),
            Err(why) => (String::new(), why),
        };
        if !dropped.is_empty() {
            self.events().publish(job, &Event { is_warning: false, reason: "SlotDropped", message: dropped }).await;
        }

        if !kept.is_empty() {
            let message = format!(
                "a replication slot was not dropped and retains WAL: {kept}. If no job will resume from it, use `tiderace drop-slots` or \
                 pg_drop_replication_slot: {}",
                slots.message
            );
            self.events().publish(job, &Event { is_warning: true, reason: "SlotKept", message }).await;
        }
    }

    async fn drop_slots(&self, job: &Job, observation: &Observation) -> Result<DropSlotsReply, String> {
        if observation.observed.keeps_volume(job) {
            return Err("the volume with the checkpoints is kept".to_owned());
        }
        if job.spec.has_final_snapshot() {
            return Err("the final snapshot needs it".to_owned());
        }
        if observation.observed.worker.status().is_some_and(|reported| reported.has_shared_checkpoints) {
            return Err("the checkpoints in the bucket are kept".to_owned());
        }

        // A pod that is being deleted may still drain, and the order would cut that short.
        let stays = observation.observed.pods.iter().all(|pod| !pod.is_deleting)
            && observation.observed.set.as_ref().is_none_or(|set| !set.is_deleting);
        let (Some(worker), Some(reported), true) = (&observation.worker, observation.observed.worker.status(), stays) else {
            return Err("no worker is running that could drop it".to_owned());
        };

        let order = DropSlotsRequest { epoch: reported.epoch };
        match self.worker_api().drop_slots(worker, &order).await {
            Ok(reply) if reply == DropSlotsReply::default() => Err("the worker did not report the slot".to_owned()),
            reply => reply.map_err(|error| format!("the worker did not confirm the drop ({error})")),
        }
    }
}
