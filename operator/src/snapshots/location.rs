//! Keeps a snapshot's location in an annotation too. Backup tools recreate objects without their status, and such an object must
//! name the same files again instead of becoming a new snapshot.

use kube::ResourceExt;
use serde::{Deserialize, Serialize};
use tiderace_crds::v1alpha1::{SnapshotPhase, StreamingSnapshot, StreamingSnapshotStatus};

use crate::controller::snapshots::object::phase_of;

/// Holds a [`Location`] as JSON.
pub(super) const ANNOTATION: &str = "tiderace.dev/location";

#[derive(Serialize, Deserialize, Debug, PartialEq)]
pub(super) struct Location {
    /// The object that the snapshot was taken for.
    name: String,
    uid: String,
    /// `None` unless the snapshot is complete.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub status: Option<StreamingSnapshotStatus>,
}

/// The annotation. A copy of the object under another name asks for a new snapshot, so there it doesn't count.
pub(super) fn recorded(snapshot: &StreamingSnapshot) -> Option<Location> {
    let location: Location = serde_json::from_str(snapshot.annotations().get(ANNOTATION)?).ok()?;
    (location.name == snapshot.name_any()).then_some(location)
}

/// Whether the snapshot was taken for another object, which may still exist in another namespace or cluster.
pub(super) fn is_recreated(snapshot: &StreamingSnapshot) -> bool {
    recorded(snapshot).is_some_and(|location| Some(&location.uid) != snapshot.metadata.uid.as_ref())
}

/// The annotation that the snapshot should get, if it is missing or outdated.
pub(super) fn update(snapshot: &StreamingSnapshot) -> Option<String> {
    let phase = phase_of(snapshot);
    if phase == SnapshotPhase::Pending || is_recreated(snapshot) {
        return None;
    }

    let mut status = snapshot.status.clone().filter(|_| phase == SnapshotPhase::Complete);
    if let Some(status) = &mut status {
        status.conditions = Vec::new();
        status.holds_pin = false;
        status.observed_generation = None;
    }

    let wanted = Location { name: snapshot.name_any(), uid: snapshot.uid().unwrap_or_default(), status };
    serde_json::to_string(&wanted).ok().filter(|_| recorded(snapshot).as_ref() != Some(&wanted))
}
