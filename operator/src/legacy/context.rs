//! Released methods of [`Context`] and its parts.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::http::HeaderMap;
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ManagedFieldsEntry;
use kube::Client;
use kube::api::DynamicObject;
use serde_json::Value;
use tiderace_crds::{StreamingJobSpec, StreamingJobStatus, mirror, v1alpha1};

use super::{Check, Decision, Job, Observed, TemplateInput};
use crate::cluster::election::Leadership;
use crate::cluster::events::EventRecorder;
use crate::cluster::server_time::ServerTime;
use crate::controller::cache::{self, JobKey, StatementsVersion};
use crate::controller::context::{Context, Options};
use crate::controller::decide::{self, Event, Reason};
use crate::controller::execute::ExecuteError;
use crate::controller::job_status::read_status;
use crate::controller::observe::Observation;
use crate::controller::render::job_labels::JobLabels;
use crate::metrics::Metrics;
use crate::workers::certificates::Contents;
use crate::workers::client::Target;
use crate::workers::legacy::Workers;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HealthPoll {
    pub worker: IpAddr,
    pub early_until: Timestamp,
    pub statements: Option<StatementsVersion>,
    pub deadline: Option<Timestamp>,
}

mirror! {
    #[derive(Clone, Debug)]
    struct Shown => cache::StoredStatus { uid: String, version: Option<String>, status: StreamingJobStatus, }
}

/// Declares [`Scene`], which keeps the observation that it was made from for the fields that it lacks.
macro_rules! scene {
    ($($field:ident: $type:ty,)*) => {
        pub struct Scene { pub observed: Observed, $(pub $field: $type,)* source: Observation }

        impl From<Observation> for Scene {
            fn from(source: Observation) -> Self {
                Self { observed: source.observed.clone().into(), $($field: source.$field.clone(),)* source }
            }
        }

        impl From<&Scene> for Observation {
            fn from(scene: &Scene) -> Self {
                Self { observed: scene.observed.clone().into(), $($field: scene.$field.clone(),)* ..scene.source.clone() }
            }
        }
    };
}

scene! {
    statements: Option<String>, statements_version: Option<StatementsVersion>, worker: Option<Target>,
    secrets: (Option<Contents>, Option<Contents>), set_fields: Vec<ManagedFieldsEntry>, has_orphans: bool,
    revision: Option<String>, claim_labels: Option<Value>,
}

impl std::fmt::Debug for Scene {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        Observation::from(self).fmt(f)
    }
}

/// Methods that call one of the cache.
macro_rules! cache_methods {
    ($(fn $name:ident($($argument:ident: $type:ty),*) $(-> $result:ty)? = $($path:ident).+;)*) => {$(
        pub fn $name(&self, $($argument: $type),*) $(-> $result)? {
            self.cache.$($path).+($($argument),*)
        }
    )*};
}

impl Context {
    cache_methods! {
        fn begin_pass(key: &JobKey, uid: &str) -> u64 = begin_pass;
        fn expect_pass(key: &JobKey, uid: &str) = watches.expect_pass;
        fn forget_changes(key: &JobKey) = watches.remove;
        fn mark_urgent(key: JobKey) = watches.mark_urgent;
        fn is_urgent(key: &JobKey) -> bool = watches.is_urgent;
        fn follow_config_map(key: &JobKey, config_map: Option<&str>) = watches.follow_config_maps;
        fn mark_config_map_changed(namespace: &str, name: &str, version: Option<&str>) -> Vec<JobKey> = watches.mark_config_map_changed;
        fn changes(key: &JobKey) -> u64 = watches.changes;
        fn setting_changes(key: &JobKey) -> u64 = watches.setting_changes;
        fn are_settings_seen(key: &JobKey, fingerprint: u64) -> bool = watches.are_settings_seen;
        fn mark_moved(key: &JobKey) = watches.mark_active;
        fn rested_for(key: &JobKey) -> Duration = watches.inactive_for;
        fn may_write_progress(key: &JobKey) -> bool = watches.may_write_progress;
        fn mark_progress_written(key: &JobKey) = watches.mark_progress_written;
        fn forget(uid: &str) = passes.remove;
        fn has_remembered_check(uid: &str) -> bool = passes.has_check;
        fn may_check_again(uid: &str) -> bool = passes.may_check_again;
        fn forget_checks(uid: &str) = passes.clear_check;
        fn failure(uid: &str) -> Option<Reason> = passes.failure;
        fn remember_failure(uid: &str, failure: Option<Reason>) = passes.set_failure;
        fn warnings(uid: &str) -> Vec<Reason> = passes.warnings;
        fn is_refused(uid: &str, about: &str) -> bool = passes.is_refused;
        fn try_again(uid: &str) = passes.try_again;
        fn remember_warning(uid: &str, about: &str, trouble: Option<Reason>) = passes.set_warning;
        fn namespace_is_terminating(uid: &str) -> bool = passes.namespace_is_terminating;
        fn remember_terminating(uid: &str) = passes.set_terminating;
        fn are_fields_as_before(uid: &str, setting: &str, fields: u64) -> bool = passes.are_fields_as_before;
        fn remember_fields(uid: &str, setting: &str, fields: u64) = passes.set_fields;
        fn count_error(uid: &str) -> u32 = passes.count_error;
        fn errors(uid: &str) -> u32 = passes.errors;
        fn clear_errors(uid: &str) = passes.clear_errors;
    }

    pub fn new(
        client: Client,
        options: Options,
        workers: Arc<dyn Workers>,
        metrics: Metrics,
        leadership: Leadership,
        identity: &str,
    ) -> Self {
        Self::with_api(client, options, Arc::new(workers), metrics, leadership, identity)
    }

    pub fn set_settings_seen(&self, key: &JobKey, fingerprint: u64, changes: u64) {
        self.cache.watches.set_settings_seen(key, fingerprint, changes, self.options.whole_pass_interval);
    }

    pub fn set_idle(&self, key: &JobKey, changes: u64, poll: HealthPoll) {
        let HealthPoll { worker, early_until, statements, deadline } = poll;
        let poll = cache::HealthPoll { workers: vec![worker], notices_version: 0, early_until, statements, deadline };
        self.cache.watches.set_idle(key, changes, poll, self.options.whole_pass_interval);
    }

    pub fn idle(&self, key: &JobKey) -> Option<HealthPoll> {
        let cache::HealthPoll { workers, early_until, statements, deadline, .. } = self.cache.watches.idle(key)?;
        Some(HealthPoll { worker: *workers.first()?, early_until, statements, deadline })
    }

    pub fn set_quiet(&self, key: &JobKey, changes: u64, poll: HealthPoll) {
        self.set_idle(key, changes, poll);
    }

    pub fn quiet(&self, key: &JobKey) -> Option<HealthPoll> {
        self.idle(key)
    }

    pub fn set_shown(&self, key: &JobKey, shown: Option<Shown>) {
        self.cache.watches.set_stored_status(key, shown.map(Into::into));
    }

    pub fn due_progress(&self, key: &JobKey) -> Option<Shown> {
        self.cache.watches.due_progress(key).map(Into::into)
    }

    pub fn remembered_check(&self, uid: &str, key: &str) -> Option<Check> {
        self.cache.passes.cached_check(uid, key).map(Into::into)
    }

    pub fn remember_check(&self, uid: &str, key: &str, check: Check) {
        self.cache.passes.set_check(uid, key, check.into());
    }

    /// Reads the job's state from the cluster, as if its status had no `workers`.
    pub async fn observe(&self, job: &Job, status: &StreamingJobStatus) -> Result<Scene, kube::Error> {
        let status = status.clone().into();
        let resolved = self.resolve(&job.clone().into(), &status).await?;
        self.observe_job(resolved, None, &status, None).await.map(Into::into)
    }

    /// Writes the status, keeping the parts that the released type lacks, and then acts.
    pub async fn execute(
        &self,
        job: &Job,
        object: &DynamicObject,
        before: &StreamingJobStatus,
        scene: &Scene,
        decision: &Decision,
    ) -> Result<(), ExecuteError> {
        let mut before = v1alpha1::StreamingJobStatus::from(before.clone());
        let mut decision = decide::Decision::from(decision.clone());
        let stored = read_status(object);
        for status in [&mut before, &mut decision.status] {
            status.workers = stored.workers.clone();
            status.state = stored.state.clone();
            status.history = stored.history.clone();
            status.advice = stored.advice.clone();
            status.autoscale.clone_from(&stored.autoscale);
        }

        if before.deployed.as_ref().map(|d| &d.revision) != decision.status.deployed.as_ref().map(|d| &d.revision) {
            // The released decision has no order, and that of the previous revision does not apply.
            decision.status.state.order = None;
        }

        self.execute_decision(&job.clone().into(), object, &before, &scene.into(), &decision).await
    }

    pub fn template_input<'a>(
        &'a self,
        job: &'a Job,
        spec: &'a StreamingJobSpec,
        statements: &'a str,
        revision: &'a str,
        image: &'a str,
    ) -> TemplateInput<'a> {
        TemplateInput {
            job: &job.name,
            namespace: &job.namespace,
            uid: &job.uid,
            labels: JobLabels::new(&job.labels, image),
            spec,
            statements,
            revision,
            image,
            image_pull_policy: self.options.image_pull_policy.as_deref(),
            operator_namespace: &self.options.operator_namespace,
            otlp_endpoint: self.options.worker_otlp_endpoint.as_deref(),
            image_pull_secrets: &self.options.image_pull_secrets,
            pod_monitor_labels: &self.options.pod_monitor_labels,
        }
    }

    pub fn plan<'a>(
        &'a self,
        job: &'a Job,
        spec: &'a StreamingJobSpec,
        statements: &'a str,
        revision: &'a str,
        image: &'a str,
    ) -> TemplateInput<'a> {
        self.template_input(job, spec, statements, revision, image)
    }
}

impl EventRecorder {
    pub async fn record(&self, job: &Job, event: &Event) {
        self.publish(&job.clone().into(), event).await;
    }

    pub async fn tell(&self, job: &Job, event: &Event) {
        self.record(job, event).await;
    }
}

impl Metrics {
    pub fn show(&self, job: &Job, status: &StreamingJobStatus) {
        self.update_job(&job.clone().into(), &status.clone().into());
    }
}

impl ExecuteError {
    pub fn trouble(&self) -> Option<Reason> {
        self.rejection()
    }
}

impl ServerTime {
    pub fn hear(&self, headers: &HeaderMap, now: Timestamp) {
        self.update(headers, now);
    }
}
