//! The types of version 0.1. Programs build them field by field, so they can never change; they only convert to today's types.
// Tests would inherit the deprecation, and the test harness would warn about each.
#![cfg_attr(not(test), deprecated(since = "0.2.0", note = "use the type of the same name in `v1alpha1` or `admin::v1`"))]
#![allow(deprecated, missing_docs, clippy::useless_conversion, reason = "the replacements have the documentation")]

pub(crate) mod admin;
mod mirror;

use std::collections::BTreeMap;
use std::ops::Deref;

use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use kube_core::CustomResourceExt;
use kube_core::cel::ValidationErrors;
use kube_core::object::{HasSpec, HasStatus};
use kube_core::{ApiResource, ObjectMeta};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;

use self::mirror::{custom_resource, same_json};
use crate::{
    Cores, DesiredState, DisruptionBudgetSettings, Lag, ManifestError, MemorySize, NetworkPolicySettings, ObjectName, Outcome,
    Place, RestartPolicy, Restarts, Retention, Rollback, Rows, Seccomp, Sql, SqlText, UpgradeMode, v1alpha1,
};

custom_resource!(StreamingJob, StreamingJobSpec, StreamingJobStatus);
custom_resource!(StreamingSnapshot, StreamingSnapshotSpec, StreamingSnapshotStatus);

same_json!(v1alpha1: StreamingJob, StreamingJobSpec, Resources, Storage, Upgrade, Deletion, Monitoring);
same_json!(v1alpha1: StreamingJobStatus, Phase, Deployed, Operation, OperationKind, Step, Plan);
same_json!(v1alpha1: StreamingSnapshot, StreamingSnapshotSpec, StreamingSnapshotStatus);

crate::mirror! {
    #[derive(Clone, Debug, PartialEq)]
    struct StreamingJobSpec => v1alpha1::StreamingJobSpec {
        sql: Sql, image: Option<String>, image_pull_secrets: Vec<ObjectName>, state: DesiredState, replicas: u32,
        config: BTreeMap<String, String>, resources: Option<Resources> as each,
        max_parallelism: u32, storage: Option<Storage> as each,
        upgrade: Option<Upgrade> as each, restart_policy: Option<RestartPolicy>, active_deadline_seconds: Option<u32>,
        ttl_seconds_after_finished: Option<u32>, deletion: Option<Deletion> as each,
        network_policy: Option<NetworkPolicySettings>, pod_disruption_budget: Option<DisruptionBudgetSettings>,
        monitoring: Option<Monitoring> as each, seccomp: Option<Seccomp>, template: Option<Value>,
    }
    with {
        pod_ttl_seconds_after_finished: None, service_account: None, restore_from: None, snapshots: None,
        restart_on_secret_change: None, serving: None, peer_port: None, autoscale: None, sql_include: Vec::new(),
        unknown: BTreeMap::new(),
    }
}

crate::mirror! {
    #[derive(Clone, Debug, PartialEq, Default)]
    struct Resources => v1alpha1::Resources { cpu: Option<Cores>, memory: Option<MemorySize>, }
    with { cpu_request: None, ephemeral_storage: None, }
}

crate::mirror! {
    #[derive(Clone, Debug, PartialEq)]
    struct Storage => v1alpha1::Storage { size: MemorySize, storage_class_name: Option<String>, retention: Retention, }
    with { checkpoints: None, copies: None, }
}

/// The released form of `v1alpha1::Upgrade`.
#[derive(Clone, Debug, PartialEq)]
pub struct Upgrade {
    pub mode: UpgradeMode,
    pub progress_deadline_seconds: u32,
    pub rollback: Rollback,
}

impl Default for Upgrade {
    fn default() -> Self {
        v1alpha1::Upgrade::default().into()
    }
}

impl From<Upgrade> for v1alpha1::Upgrade {
    fn from(Upgrade { mode, progress_deadline_seconds, rollback }: Upgrade) -> Self {
        Self { mode: Some(mode), progress_deadline_seconds, rollback, ..Self::default() }
    }
}

impl From<v1alpha1::Upgrade> for Upgrade {
    fn from(new: v1alpha1::Upgrade) -> Self {
        Self {
            mode: new.mode.unwrap_or_default(),
            progress_deadline_seconds: new.progress_deadline_seconds,
            rollback: new.rollback,
        }
    }
}

crate::mirror! {
    #[derive(Clone, Debug, PartialEq)]
    struct Deletion => v1alpha1::Deletion { timeout_seconds: u32, }
}

impl Default for Deletion {
    fn default() -> Self {
        v1alpha1::Deletion::default().into()
    }
}

crate::mirror! {
    #[derive(Clone, Debug, PartialEq, Default)]
    struct Monitoring => v1alpha1::Monitoring { pod_monitor: bool, }
    with { pod_monitor_labels: BTreeMap::new(), }
}

crate::mirror! {
    #[derive(Clone, Debug, PartialEq, Default)]
    struct StreamingJobStatus => v1alpha1::StreamingJobStatus {
        observed_generation: Option<i64>, phase: Option<Phase> as each, replicas: i32, ready_replicas: i32,
        selector: Option<String>, epoch: u64, deployed: Option<Deployed> as each, stable_revision: Option<String>,
        stable_image: Option<String>, operation: Option<Operation> as each, plan: Option<Plan> as each, checking: Option<String>,
        outcome: Option<Outcome>, restarts: Option<Restarts>, rows: Option<Rows>, lag: Option<Lag>,
        restart_nonce: Option<String>, conditions: Vec<Condition>,
    }
    with {
        workers: v1alpha1::WorkersStatus::default(), state: v1alpha1::StateStatus::default(), history: Vec::new(), advice: None,
        autoscale: None, serving: None, defaults: Vec::new(), rollout: None,
    }
}

crate::mirror! {
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
    enum Phase => v1alpha1::Phase {
        Pending, Starting, Running, Upgrading, Recovering, Suspending, Suspended, Finished, Failed, Deleting,
    }
}

crate::mirror! {
    #[derive(Clone, Debug, PartialEq)]
    struct Deployed => v1alpha1::Deployed {
        generation: i64, epoch: u64, revision: String, image: String, renderer_version: u32, plan_hash: Option<String>,
        engine_version: Option<String>, at: Time, started_at: Time, suspended: bool, was_ready: bool,
    }
}

crate::mirror! {
    #[derive(Clone, Debug, PartialEq)]
    struct Operation => v1alpha1::Operation {
        id: String, kind: OperationKind, step: Step, target_generation: i64, target_revision: Option<String>,
        image: Option<String>, renderer_version: Option<u32>, from_epoch: u64, to_epoch: u64, started_at: Time, step_at: Time,
        attempts: u32, token: u64, reason: Option<String>, last_error: Option<String>,
    }
    with { order: None, in_place: false, }
}

crate::mirror! {
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
    enum OperationKind => v1alpha1::OperationKind {
        Deploy, Upgrade, Rollback, Restart, Suspend, Resume, Finish, ResizeVolumes, Delete,
    }
}

crate::mirror! {
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
    enum Step => v1alpha1::Step {
        Draining, Stopping, BackingOff, Starting, ResizingVolumes, RecreatingStatefulSet, DeletingVolumes,
    }
}

crate::mirror! {
    #[derive(Clone, Debug, PartialEq)]
    struct Plan => v1alpha1::Plan {
        revision: String, image: String, valid: bool, reason: Option<String>, message: Option<String>,
        plan_hash: Option<String>, engine_version: Option<String>,
    }
    with { checkpoint_format: None, state_of: None, state: None, state_message: None, }
}

crate::mirror! {
    #[derive(Clone, Debug, PartialEq)]
    struct StreamingSnapshotSpec => v1alpha1::StreamingSnapshotSpec { job_ref: ObjectName, }
    with { uri: None, storage_class_name: None, deletion_policy: None, active_deadline_seconds: None, }
}

crate::mirror! {
    #[derive(Clone, Debug, PartialEq, Default)]
    struct StreamingSnapshotStatus => v1alpha1::StreamingSnapshotStatus {
        observed_generation: Option<i64>, conditions: Vec<Condition>,
    }
    with {
        phase: None, source: None, started_at: None, completed_at: None, checkpoint: None, bytes: None, uri: None,
        claim_name: None, copied_by: None, holds_pin: false,
    }
}

/// The released form of `v1alpha1::Manifest`.
#[derive(Clone, Debug)]
pub struct Manifest {
    pub job: StreamingJob,
    pub sql: Option<SqlText>,
    pub sql_place: Place,
}

impl Manifest {
    pub fn parse(yaml: &str) -> Result<Self, ManifestError> {
        v1alpha1::Manifest::parse(yaml).map(|new| Self { job: new.job.into(), sql: new.sql, sql_place: new.sql_position })
    }
}

/// A [`StreamingJobSpec`] with the fields that it could not gain.
#[deprecated(since = "0.2.0", note = "use `v1alpha1::StreamingJobSpec`")]
#[derive(Clone, Debug, PartialEq)]
pub struct JobSpec {
    released: StreamingJobSpec,
    current: v1alpha1::StreamingJobSpec,
}

impl JobSpec {
    pub fn parse(yaml: &str) -> Result<Self, ManifestError> {
        v1alpha1::Manifest::parse(yaml).map(|manifest| manifest.job.spec.into())
    }

    pub fn pod_ttl_seconds_after_finished(&self) -> u32 {
        self.current.pod_ttl_seconds()
    }

    pub fn service_account_name(&self) -> Option<&str> {
        self.current.service_account_name()
    }

    pub fn service_account_annotations(&self) -> &BTreeMap<String, String> {
        self.current.service_account_annotations()
    }

    pub fn pod_monitor_labels(&self) -> &BTreeMap<String, String> {
        self.current.pod_monitor_labels()
    }
}

impl Deref for JobSpec {
    type Target = StreamingJobSpec;

    fn deref(&self) -> &StreamingJobSpec {
        &self.released
    }
}

impl From<v1alpha1::StreamingJobSpec> for JobSpec {
    fn from(mut current: v1alpha1::StreamingJobSpec) -> Self {
        // The released spec has the account's name only in its template.
        current.template = current.pod_template();
        Self { released: current.clone().into(), current }
    }
}

impl From<JobSpec> for v1alpha1::StreamingJobSpec {
    fn from(spec: JobSpec) -> Self {
        spec.current
    }
}

impl From<StreamingJobSpec> for JobSpec {
    fn from(released: StreamingJobSpec) -> Self {
        v1alpha1::StreamingJobSpec::from(released).into()
    }
}

impl Serialize for JobSpec {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.current.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for JobSpec {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        v1alpha1::StreamingJobSpec::from_json(&Value::deserialize(deserializer)?).map(Self::from).map_err(D::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use kube_core::Resource;
    use serde_json::{from_value, json, to_value};

    use super::*;

    #[test]
    fn a_released_job_reads_and_writes_what_it_did() {
        let time = "2026-01-01T00:00:00Z";
        let operation = json!({
            "id": "a", "type": "Upgrade", "step": "Stopping", "targetGeneration": 2, "fromEpoch": 1, "toEpoch": 2,
            "startedAt": time, "stepAt": time, "attempts": 0, "token": 7,
        });
        let released = json!({
            "apiVersion": "tiderace.dev/v1alpha1", "kind": "StreamingJob", "metadata": {"name": "Orders"},
            "spec": {
                "sql": {"inline": "SELECT 1"}, "state": "Running", "replicas": 1, "maxParallelism": 8,
                "storage": {"size": "1Gi", "retention": "Delete"},
            },
            "status": {"phase": "Upgrading", "replicas": 1, "readyReplicas": 0, "epoch": 2, "operation": operation},
        });

        let mut newer = released.clone();
        newer["spec"]["serviceAccount"] = json!({"name": "reader"});
        newer["status"]["workers"] = json!({"count": 1});

        let job: StreamingJob = from_value(newer).unwrap();
        assert_eq!(to_value(&job).unwrap(), released);
        assert!(job.validate_cel().is_err(), "its name has a capital letter");
        assert_eq!(StreamingJob::url_path(&(), Some("shop")), "/apis/tiderace.dev/v1alpha1/namespaces/shop/streamingjobs");
    }

    #[test]
    fn a_job_spec_has_the_later_fields_and_rejects_unknown_ones() {
        let mut json = json!({"sql": {}, "podTtlSecondsAfterFinished": 5, "serviceAccount": {"name": "reader"}});
        let spec: JobSpec = from_value(json.clone()).unwrap();
        assert_eq!((spec.pod_ttl_seconds_after_finished(), spec.service_account_name()), (5, Some("reader")));
        assert_eq!(spec.template, Some(json!({"spec": {"serviceAccountName": "reader"}})));
        assert_eq!(from_value::<JobSpec>(to_value(&spec).unwrap()).unwrap(), spec);
        json["tomorrow"] = json!(1);
        assert!(from_value::<JobSpec>(json).is_err());
    }

    #[test]
    fn both_status_replies_are_parts_of_the_current_one() {
        let short = json!({
            "job": "a", "epoch": 1, "state": "Running", "cores": 1, "rowsIn": 2, "rowsOut": 3, "rowsDropped": 4, "stateBytes": 5,
            "stateBudgetBytes": 6, "startedMs": 7,
        });
        let mut full = short.clone();
        full["noticesVersion"] = json!(8);
        full["checkpointsCompleted"] = json!(9);

        let reply: admin::FullStatusReply = from_value(full.clone()).unwrap();
        assert_eq!((to_value(&reply).unwrap(), to_value(&reply.status).unwrap()), (full, short));
    }
}
