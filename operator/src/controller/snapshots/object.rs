//! What a StreamingSnapshot's metadata says, and the names that derive from it.

use jiff::Timestamp;
use kube::ResourceExt;
use kube::api::{Api, DynamicObject, ListParams};
use tiderace_crds::v1alpha1::{SnapshotPhase, StreamingSnapshot};

use crate::controller::context::Context;
use crate::controller::decide::Job;
use crate::model::names::{self, API_VERSION, JOB_LABEL};

pub(crate) const KIND: &str = "StreamingSnapshot";
/// Label of the snapshots that the operator creates, with the [`Trigger`].
pub(crate) const TRIGGER_LABEL: &str = "tiderace.dev/trigger";
/// Annotations with the fields of a [`Pin`].
pub(crate) const PIN_ANNOTATIONS: [&str; 3] = ["tiderace.dev/pin", "tiderace.dev/pin-revision", "tiderace.dev/pin-image"];
/// Present if [`Pin::is_replaced`].
pub(crate) const REPLACED_ANNOTATION: &str = "tiderace.dev/replaced-state";
/// Present if retention has deleted the snapshot, whose data then goes despite `deletionPolicy: Retain`.
pub(crate) const EXPIRED_ANNOTATION: &str = "tiderace.dev/expired";
/// The UID of the job that the operator has created the snapshot for.
pub(crate) const JOB_UID_ANNOTATION: &str = "tiderace.dev/job-uid";
/// Followed by a job's UID, this annotation has the `namespace/name` of a job that is restoring the snapshot.
pub(crate) const RESTORER_PREFIX: &str = "restore.tiderace.dev/";

/// How much of a snapshot's name goes into its ID. With the hash and a suffix it must fit a label value.
const STEM_BYTES_MAX: usize = 45;

/// Why the operator takes a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trigger {
    Schedule,
    Upgrade,
    Deletion,
}

impl Trigger {
    /// The value of [`TRIGGER_LABEL`].
    pub fn word(self) -> &'static str {
        match self {
            Self::Schedule => "Schedule",
            Self::Upgrade => "Upgrade",
            Self::Deletion => "Deletion",
        }
    }
}

/// A checkpoint that the workers pinned when they started.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Pin {
    pub name: String,
    /// The revision that wrote it.
    pub revision: String,
    /// The image that wrote it.
    pub image: String,
    /// Whether the start has dropped that state or restored another, so that no later snapshot has it.
    pub is_replaced: bool,
}

/// `None` for a snapshot that a user asked for.
pub(crate) fn trigger_of(snapshot: &StreamingSnapshot) -> Option<Trigger> {
    let word = snapshot.labels().get(TRIGGER_LABEL)?;
    [Trigger::Schedule, Trigger::Upgrade, Trigger::Deletion].into_iter().find(|trigger| trigger.word() == word)
}

pub(crate) fn pin_of(snapshot: &StreamingSnapshot) -> Option<Pin> {
    let [name, revision, image] = PIN_ANNOTATIONS.map(|key| snapshot.annotations().get(key).cloned());
    Some(Pin {
        name: name?,
        revision: revision?,
        image: image?,
        is_replaced: snapshot.annotations().contains_key(REPLACED_ANNOTATION),
    })
}

/// Whether the snapshot is of the job with this UID, or may yet be. A job of the same name that was created later is another job.
pub(crate) fn is_of(snapshot: &StreamingSnapshot, job_uid: &str) -> bool {
    let source = snapshot.status.as_ref().and_then(|status| status.source.as_ref());
    source.map(|source| &source.job_uid).or(snapshot.annotations().get(JOB_UID_ANNOTATION)).is_none_or(|uid| uid == job_uid)
}

pub(crate) fn created_at(snapshot: &StreamingSnapshot) -> Timestamp {
    snapshot.creation_timestamp().map(|time| time.0).unwrap_or_default()
}

pub(crate) fn phase_of(snapshot: &StreamingSnapshot) -> SnapshotPhase {
    snapshot.status.as_ref().and_then(|status| status.phase).unwrap_or(SnapshotPhase::Pending)
}

pub(crate) fn has_ended(snapshot: &StreamingSnapshot) -> bool {
    matches!(phase_of(snapshot), SnapshotPhase::Complete | SnapshotPhase::Failed)
}

/// The message of the Complete condition.
pub(crate) fn message_of(snapshot: &StreamingSnapshot) -> &str {
    let conditions = snapshot.status.iter().flat_map(|status| &status.conditions);
    conditions.filter(|c| c.type_ == "Complete").map(|c| c.message.as_str()).next().unwrap_or("not started yet")
}

/// Names the snapshot's volume and folder in S3. A later snapshot of the same name gets another ID.
pub(crate) fn id_of(snapshot: &StreamingSnapshot) -> String {
    let name = snapshot.name_any().replace('.', "-");
    let stem = name[..name.floor_char_boundary(STEM_BYTES_MAX)].trim_end_matches('-');
    format!("{stem}-{}", &names::hash_text(&snapshot.uid().unwrap_or_default())[..8])
}

/// What the workers call the snapshot. It is also the name of its pin, which a worker can thus release after a restart.
pub(crate) fn pin_name_of(snapshot: &StreamingSnapshot) -> String {
    pin_of(snapshot).map_or_else(|| id_of(snapshot), |pin| pin.name)
}

pub(crate) fn api(context: &Context, namespace: &str) -> Api<StreamingSnapshot> {
    Api::namespaced(context.client.clone(), namespace)
}

/// The snapshots of a job, except those that a newer version wrote and this one cannot parse.
pub(crate) async fn list(context: &Context, job: &Job) -> Result<Vec<StreamingSnapshot>, kube::Error> {
    let selector = ListParams::default().labels(&format!("{JOB_LABEL}={}", job.name));
    let found = context.api(API_VERSION, KIND, &job.namespace).list(&selector).await?;
    let parsed = found.items.into_iter().filter_map(|object: DynamicObject| object.try_parse::<StreamingSnapshot>().ok());
    Ok(parsed.filter(|snapshot| is_of(snapshot, &job.uid)).collect())
}

#[cfg(test)]
mod tests {
    use tiderace_crds::v1alpha1::StreamingSnapshotSpec;

    use super::*;

    #[test]
    fn an_id_is_a_short_label_that_depends_on_the_uid() {
        let id = |name: &str, uid: &str| {
            let mut snapshot = StreamingSnapshot::new(name, StreamingSnapshotSpec::new("orders"));
            snapshot.metadata.uid = Some(uid.to_owned());
            id_of(&snapshot)
        };
        assert_ne!(id("nightly", "1"), id("nightly", "2"));
        let long = id(&"v1.2".repeat(60), "1");
        assert!(format!("{long}-delete").len() <= 63 && !long.contains('.'), "{long}");
    }
}
