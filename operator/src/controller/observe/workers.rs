//! Asks a job's workers for their status.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use futures::future::join_all;
use tiderace_crds::admin::WorkerState;
use tiderace_crds::admin::v1::StatusReply;
use tiderace_crds::v1alpha1::StreamingJobStatus;

use crate::cluster::permits::Permits;
use crate::controller::context::Context;
use crate::controller::decide::{Job, PodFacts, Replies, Worker};
use crate::model::names;
use crate::workers::certificates;
use crate::workers::certificates::Contents;
use crate::workers::client::Target;

/// The running workers of a job, by ordinal.
#[derive(Default)]
pub(crate) struct Queried {
    /// How to call them, whether or not they answered.
    pub targets: BTreeMap<u32, Target>,
    pub replies: Replies,
}

impl Queried {
    /// The job's status, given the combination of the replies.
    pub fn summary(&self, combined: Option<&StatusReply>) -> Worker {
        match (combined, self.replies.values().find_map(|reply| reply.as_ref().err())) {
            (Some(combined), _) => Worker::Status(combined.clone()),
            (None, Some(error)) => Worker::Unreachable(error.clone()),
            (None, None) => Worker::None,
        }
    }
}

fn address(pod: &PodFacts) -> Option<IpAddr> {
    pod.address.as_deref()?.parse().ok()
}

impl Context {
    /// How to call a pod's worker; `None` if it has no address, or the job no certificates.
    pub(crate) fn target_of(&self, job: &Job, pod: &PodFacts, ca: Option<&Contents>) -> Option<Target> {
        let identity = Arc::new(certificates::client_identity(ca?)?.for_job(&job.uid));
        let server_name = names::server_name(&job.name, &job.namespace);
        Some(Target { address: address(pod)?, server_name, identity, token: self.leadership.token() })
    }

    /// Calls the first `count` workers concurrently.
    pub(crate) async fn query_workers(
        &self,
        job: &Job,
        status: &StreamingJobStatus,
        pods: &[PodFacts],
        count: u32,
        ca: Option<&Contents>,
    ) -> Queried {
        let mut queried = Queried::default();
        for ordinal in 0..count {
            let own = pods.iter().filter(|pod| pod.is_running && names::ordinal(&job.name, &pod.name) == Some(ordinal));
            let pod = own.max_by_key(|pod| (pod.epoch == status.epoch, !pod.is_deleting));
            match pod.filter(|pod| address(pod).is_some()).map(|pod| self.target_of(job, pod, ca)) {
                Some(Some(target)) => drop(queried.targets.insert(ordinal, target)),
                Some(None) => drop(queried.replies.insert(ordinal, Err("the job's certificates are missing".to_owned()))),
                None => {}
            }
        }

        let calls: Vec<_> = queried.targets.values().map(|target| self.worker_api().status(target)).collect();
        let replies = Permits::leave(join_all(calls)).await.into_iter().map(|reply| reply.map_err(|error| error.to_string()));
        queried.replies.extend(queried.targets.keys().copied().zip(replies));
        queried
    }

    /// The unsent rows of stopping workers, by sink.
    pub(crate) async fn unsent_rows(
        &self,
        job: &Job,
        pods: &[PodFacts],
        reported: Option<&StatusReply>,
    ) -> BTreeMap<String, u64> {
        if let Some(reported) = reported {
            return if reported.state == WorkerState::Running { BTreeMap::new() } else { reported.unsent_rows.clone() };
        }

        // Foreground deletion removes the certificates first.
        let ending = pods.iter().filter(|pod| job.deleted_at.is_some() && pod.is_running && pod.is_deleting);
        let calls: Vec<_> = ending.filter_map(address).map(|address| self.worker_api().unsent_rows(address)).collect();
        let mut sums = BTreeMap::<String, u64>::new();
        for (sink, rows) in join_all(calls).await.into_iter().flatten().flatten() {
            let sum = sums.entry(sink).or_default();
            *sum = sum.saturating_add(rows);
        }

        sums
    }
}
