//! The types of the manifest, which both `kubectl apply` and `tiderace run` read, and of the workers' admin API.
//!
//! ```text
//! v1alpha1 (kube-derive, CEL rules) ──▶ CustomResourceDefinition ──▶ yaml/streamingjob.yaml     (checked in and tested)
//!                                             │ OpenAPI schema
//! job.yaml ──▶ YAML tree with spans ──────────┴─▶ checked: fields, types, bounds, CEL rules ──▶ Manifest
//! ```
//! A manifest file is validated against the schema that an API server uses, so a cluster accepts what runs on a laptop. A field
//! that has no effect yet is not in the schema, and so is an error. This crate runs nothing and knows no SQL.
//!
//! Use the types in [`v1alpha1`]. The types of version 0.1, which cannot gain fields, are hidden at the root of the crate; `From`
//! converts between the two.
#![forbid(unsafe_code)]

// The derive macros refer to `::kube`. Depending on `kube` itself would add the operator's client to the worker's build.
extern crate self as kube;
use kube_core as core;
use kube_derive::KubeSchema;

#[doc(hidden)]
pub mod admin;
mod autoscale;
mod definition;
#[doc(hidden)]
pub mod include;
mod legacy;
mod manifest;
mod manifest_file;
mod problem;
#[doc(hidden)]
pub mod quantity;
mod resources;
mod rollout;
mod schema;
mod serving;
mod sql;
mod state_spec;
mod state_status;
mod status;
mod streaming_job;
mod streaming_snapshot;
// Shared by the operator and `tiderace check`; not a supported API.
#[doc(hidden)]
pub mod validation;
mod workers_status;
// Shared with `tiderace test`; not a supported API.
#[doc(hidden)]
pub mod yaml;

/// The resources of `tiderace.dev/v1alpha1`, and all types of their fields.
///
/// Types that will gain fields or variants are `#[non_exhaustive]`: create one with `new` or `default`, then set its fields.
pub mod v1alpha1 {
    pub use crate::autoscale::{Autoscale, AutoscaleStatus, Rescale, RescaleResult, ScaleDown};
    pub use crate::manifest::Manifest;
    pub use crate::resources::{Cores, CpuAmount, MemorySize};
    pub use crate::rollout::{Defaults, Rollout, RolloutStage};
    pub use crate::serving::{ReaderResources, ServingRole, ServingSpec, ServingStatus, ServingTls};
    pub use crate::sql::{ConfigMapKey, SecretKey, Sql};
    pub use crate::state_spec::{RestoreFrom, SnapshotSettings};
    pub use crate::state_status::{
        Advice, DroppedState, HISTORY_MAX, HistoryEntry, LastCheckpoint, Order, OrderStage, ResumedFrom, StateStatus,
    };
    pub use crate::status::{
        Deployed, Lag, Operation, OperationKind, Outcome, OutcomeKind, Phase, Plan, Restarts, Rows, Step, StreamingJobStatus,
    };
    pub use crate::streaming_job::{
        Deletion, DesiredState, DisruptionBudgetSettings, Monitoring, NetworkPolicyMode, NetworkPolicySettings, ObjectName,
        Resources, RestartPolicy, Retention, Rollback, Seccomp, ServiceAccount, Storage, StreamingJob, StreamingJobSpec, Upgrade,
        UpgradeMode,
    };
    pub use crate::streaming_snapshot::{
        DeletionPolicy, SnapshotPhase, SnapshotSource, StreamingSnapshot, StreamingSnapshotSpec, StreamingSnapshotStatus,
    };
    pub use crate::workers_status::{Checkpointed, Discarded, MemberStatus, WorkersStatus};
}

#[doc(hidden)]
pub use definition::{DEFINITION_BYTES_MAX, missing_fields};
pub use definition::{definitions, streaming_job_yaml, streaming_snapshot_yaml};
#[allow(deprecated, reason = "released paths")]
#[doc(hidden)]
pub use legacy::{
    Deletion, Deployed, JobSpec, Manifest, Monitoring, Operation, OperationKind, Phase, Plan, Resources, Step, Storage,
    StreamingJob, StreamingJobSpec, StreamingJobStatus, StreamingSnapshot, StreamingSnapshotSpec, StreamingSnapshotStatus,
    Upgrade,
};
pub use manifest::{MANIFEST_BYTES_MAX, SqlText};
#[doc(hidden)]
pub use manifest_file::{JobName, MANIFEST_FILE_BYTES_MAX, ManifestFile};
pub use problem::{ManifestError, Place, Problem};
#[doc(hidden)]
pub use state_spec::bucket_of;
#[doc(hidden)]
pub use status::{FAILOVER_AT_RISK, FAILURES_MAX, UNDER_REPLICATED};
pub use streaming_job::RESTART_ANNOTATION;
#[doc(hidden)]
pub use v1alpha1::{
    ConfigMapKey, Cores, DesiredState, DisruptionBudgetSettings, Lag, MemorySize, NetworkPolicyMode, NetworkPolicySettings,
    ObjectName, Outcome, OutcomeKind, RestartPolicy, Restarts, Retention, Rollback, Rows, Seccomp, SecretKey, Sql, UpgradeMode,
};
pub use workers_status::FRESH_START_ANNOTATION;
