//! What all parts of the operator know of a job: its manifest, its conditions and events, and the names of its objects.

pub mod conditions;
pub mod names;

use std::collections::BTreeMap;

use jiff::Timestamp;
use tiderace_crds::v1alpha1::StreamingJobSpec;

/// The job as its manifest declares it.
#[derive(Clone, Debug)]
pub struct Job {
    /// `metadata.name`.
    pub name: String,
    /// `metadata.namespace`.
    pub namespace: String,
    /// `metadata.uid`.
    pub uid: String,
    /// `metadata.labels`.
    pub labels: BTreeMap<String, String>,
    /// `metadata.generation`.
    pub generation: i64,
    /// `metadata.deletionTimestamp`.
    pub deleted_at: Option<Timestamp>,
    /// Whether its deletion orphans the objects it owns.
    pub is_orphaning: bool,
    /// Whether the operator's finalizer is on it.
    pub has_finalizer: bool,
    /// The annotation that asks for a restart.
    pub restart_nonce: Option<String>,
    /// The spec. With `autoscale`, its `replicas` is the size that the autoscaler has chosen.
    pub spec: StreamingJobSpec,
}

/// Reason and message of a condition: why things aren't as they should be.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reason {
    /// Reason of conditions and events.
    pub reason: &'static str,
    /// A sentence that names the object.
    pub message: String,
}

impl Reason {
    /// Creates a reason with its message.
    pub fn new(reason: &'static str, message: impl Into<String>) -> Self {
        Self { reason, message: message.into() }
    }
}

/// A Kubernetes Event of the job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// Whether the Event's type is Warning.
    pub is_warning: bool,
    /// One word.
    pub reason: &'static str,
    /// A sentence.
    pub message: String,
}
