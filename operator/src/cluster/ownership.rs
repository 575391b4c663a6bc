//! Object ownership: owned by the job, orphaned by an earlier job of the same name, or foreign.

use kube::api::DynamicObject;
use kube::core::ObjectMeta;

use crate::model::Reason;
use crate::model::names::{FIELD_MANAGER, JOB_LABEL, MANAGED_BY_LABEL, RENDERED_ANNOTATION, second_owner};

/// Reports a conflict if `object` has another owner.
pub fn foreign(object: &DynamicObject, uid: &str) -> Option<Reason> {
    let kind = object.types.as_ref().map_or("object", |t| t.kind.as_str());
    foreign_metadata(&object.metadata, kind, uid)
}

pub(crate) fn foreign_metadata(metadata: &ObjectMeta, kind: &str, uid: &str) -> Option<Reason> {
    let owners = metadata.owner_references.as_deref().unwrap_or_default();
    if is_owned_by(metadata, uid) || is_orphan(metadata) {
        return None;
    }

    let name = metadata.name.as_deref().unwrap_or_default();
    let text = match owners.iter().find(|o| o.controller == Some(true)) {
        Some(owner) if owner.kind == "StreamingJob" => {
            format!("{kind} {name} still belongs to a deleted job of the same name; waiting for it to be removed")
        }
        Some(owner) => format!("{kind} {name} already exists and belongs to {} {}: rename the job", owner.kind, owner.name),
        None => format!("{kind} {name} already exists and does not belong to this job: delete it, or rename the job"),
    };
    Some(Reason::new("NameConflict", text))
}

/// Whether the object was orphaned by a job's deletion (`--cascade=orphan`). The next job of the same name adopts it.
pub(crate) fn is_orphan(metadata: &ObjectMeta) -> bool {
    let label = |name: &str| metadata.labels.as_ref().and_then(|labels| labels.get(name)).map(String::as_str);
    metadata.owner_references.as_ref().is_none_or(Vec::is_empty)
        && label(MANAGED_BY_LABEL) == Some(FIELD_MANAGER)
        && label(JOB_LABEL).is_some()
        && metadata.annotations.as_ref().is_some_and(|annotations| annotations.contains_key(RENDERED_ANNOTATION))
}

pub(crate) fn is_owned_by(metadata: &ObjectMeta, uid: &str) -> bool {
    metadata.owner_references.iter().flatten().any(|owner| owner.uid == uid || owner.name == second_owner(uid))
}
