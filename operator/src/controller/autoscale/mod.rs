//! Chooses a job's number of workers. `docs/design/operator.md` gives the reasons.
//!
//! ```text
//! metrics ─▶ reading ─▶ monitor ─▶ load ─▶ sizing ─┬─▶ step, with history ─▶ status.autoscale
//!                       (a window)                 └─▶ advice ─────────────▶ status.advice
//! ```
//! Only `measure` does I/O, and nothing here knows how a rescale is carried out. The chosen size takes the place of
//! `spec.replicas` when the job is read ([`size`]); `decide::rescale` reports what came of it.

mod advice;
pub(crate) mod history;
mod load;
mod measure;
mod monitor;
mod policy;
mod reading;
mod reason;
mod sizing;
pub(crate) mod step;

use tiderace_crds::v1alpha1::{StreamingJobSpec, StreamingJobStatus};

pub(crate) use load::Load;
pub(crate) use monitor::Monitor;
pub(crate) use policy::Policy;
pub(crate) use reading::Reading;
pub(crate) use reason::Why;

use crate::controller::decide::{Job, state_owner, worker_count};
use crate::controller::revisions::is_at_size;

/// What a pass over a job with `spec.autoscale` has observed.
#[derive(Clone, Debug, Default)]
pub(crate) struct Facts {
    /// `None` until a whole window has been measured.
    pub load: Option<Load>,
    /// See [`is_resize`].
    pub is_resize: bool,
    /// `spec.replicas` as the manifest has it.
    pub manifest_replicas: u32,
    /// Whether the cluster adds nodes for pods that do not fit.
    pub has_node_autoscaler: bool,
}

/// The number of workers that a job should have.
pub(crate) fn size(spec: &StreamingJobSpec, status: &StreamingJobStatus) -> u32 {
    if spec.autoscale.is_none() {
        return spec.replicas;
    }

    let policy = Policy::of(spec);
    policy.bound(chosen_size(status).unwrap_or(spec.replicas.max(policy.replicas_for_copies)))
}

/// The size that a job was last given; `None` until it has run.
pub(crate) fn chosen_size(status: &StreamingJobStatus) -> Option<u32> {
    status.stable_revision.as_ref()?;
    let ordered = status.operation.as_ref().and_then(|operation| operation.order.as_ref()).map(|order| order.workers);
    let chosen = status.autoscale.as_ref().map(|autoscale| autoscale.replicas);
    Some(chosen.or(ordered).unwrap_or_else(|| worker_count(&status.workers)))
}

/// Whether the job is autoscaled, and its manifest differs at most in size from the revisions that run and that wrote its state.
pub(crate) fn is_resize(job: &Job, status: &StreamingJobStatus, statements: &str) -> bool {
    let (Some(_), Some(deployed), Some(owner)) = (&job.spec.autoscale, &status.deployed, state_owner(&job.spec, status)) else {
        return false;
    };
    let mut owners = status.history.iter().filter(|entry| entry.revision == owner);
    is_at_size(job, statements, &deployed.revision, worker_count(&status.workers))
        && (owner == deployed.revision || owners.next().is_some_and(|entry| is_at_size(job, statements, owner, entry.replicas)))
}

#[cfg(test)]
mod tests;
