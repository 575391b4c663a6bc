//! Reads the workers' metrics for the autoscaler, in full passes and in the polls of an idle job.

use std::net::IpAddr;
use std::time::Duration;

use futures::future::try_join_all;
use tiderace_crds::admin::WorkerState;
use tiderace_crds::v1alpha1::{AutoscaleStatus, StreamingJobStatus};

use super::advice::advise;
use super::{Facts, Policy, Reading, Why, is_resize, step};
use crate::controller::context::Context;
use crate::controller::decide::{Job, worker_count};
use crate::controller::observe::Observation;

impl Context {
    /// The facts for a full pass. A job without `spec.autoscale` costs no call.
    pub(crate) async fn observe_autoscale(
        &self,
        job: &Job,
        status: &StreamingJobStatus,
        observation: &Observation,
        manifest_replicas: u32,
    ) -> Facts {
        let reported = observation.observed.worker.status();
        let is_running = status.operation.is_none()
            && observation.targets.len() == worker_count(&status.workers) as usize
            && reported.is_some_and(|reported| reported.state == WorkerState::Running);
        if !is_running {
            self.monitor.forget(&job.uid);
        }

        self.monitor.watch(&job.uid, status.epoch, Policy::of(&job.spec));
        if job.spec.autoscale.is_none() {
            return Facts::default();
        }

        if is_running && self.monitor.is_due(&job.uid, self.now()) {
            self.take_reading(&job.uid, &observation.targets.iter().map(|target| target.address).collect::<Vec<_>>()).await;
        }

        Facts {
            load: self.monitor.load(&job.uid, self.now()),
            is_resize: observation.statements.as_deref().is_some_and(|statements| is_resize(job, status, statements)),
            manifest_replicas,
            has_node_autoscaler: self.has_node_autoscaler,
        }
    }

    /// Measures an idle job if that is due. Returns whether the autoscaler has news, which only a full pass may act on.
    pub(crate) async fn poll_autoscale(&self, uid: &str, status: &AutoscaleStatus, workers: &[IpAddr]) -> bool {
        if Why::Unsupported.is(&status.reason) || !self.monitor.is_due(uid, self.now()) {
            return false;
        }
        self.take_reading(uid, workers).await;
        self.with_current_figures(uid, status).is_none()
    }

    /// The longest that an autoscaled job may go without a poll or a pass.
    pub(crate) fn reading_interval(&self, uid: &str) -> Duration {
        self.monitor.policy(uid).map_or(Duration::MAX, |policy| policy.interval().unsigned_abs())
    }

    /// Updates the advice, or the figures of the autoscaler, along with the row counts.
    pub(crate) fn update_sizing(&self, uid: &str, reading: Reading, status: &mut StreamingJobStatus) {
        if let Some(autoscale) = &status.autoscale {
            status.autoscale = self.with_current_figures(uid, autoscale).or(status.autoscale.take());
            return;
        }
        self.monitor.record(uid, self.now(), reading);
        if let Some((policy, load)) = self.monitor.policy(uid).zip(self.monitor.load(uid, self.now())) {
            status.advice = Some(advise(&policy, &load));
        }
    }

    /// `None` if more than the figures would change.
    fn with_current_figures(&self, uid: &str, status: &AutoscaleStatus) -> Option<AutoscaleStatus> {
        let policy = self.monitor.policy(uid)?;
        let now = self.now();
        let (next, _) = step::decide(&policy, status, self.monitor.load(uid, now).as_ref(), now);
        step::differs_only_in_figures(status, &next).then_some(next)
    }

    /// A reading that lacks a worker is skipped; the window goes stale if that lasts.
    async fn take_reading(&self, uid: &str, workers: &[IpAddr]) {
        let calls: Vec<_> = workers.iter().map(|at| self.worker_api().metrics(*at)).collect();
        match try_join_all(calls).await.map(|pages| pages.into_iter().collect::<Option<Vec<String>>>()) {
            Ok(Some(pages)) => self.monitor.record(uid, self.now(), Reading::of(&pages)),
            Ok(None) => {}
            Err(error) => tracing::debug!(%error, uid, "cannot read a worker's metrics"),
        }
    }
}
