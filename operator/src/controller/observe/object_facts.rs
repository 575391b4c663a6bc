//! Extracts the facts that `decide` needs from StatefulSets and volume claims.

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt;
use kube::api::DynamicObject;
use kube::core::ObjectMeta;
use serde_json::Value;

use crate::controller::decide::{ClaimFacts, Reason, SetFacts};
use crate::model::names;
use crate::model::names::{EPOCH_LABEL, INSTANCE_LABEL, RESTARTED_ANNOTATION, REVISION_ANNOTATION};
use tiderace_crds::quantity;

pub(crate) fn set_facts(set: &DynamicObject) -> SetFacts {
    let spec = &set.data["spec"];
    SetFacts {
        uid: set.uid().unwrap_or_default(),
        resource_version: set.resource_version().unwrap_or_default(),
        replicas: spec["replicas"].as_u64().and_then(|n| u32::try_from(n).ok()).unwrap_or(1),
        epoch: epoch_of(&set.metadata),
        revision: set.annotations().get(REVISION_ANNOTATION).cloned().unwrap_or_default(),
        claim_size: spec
            .pointer("/volumeClaimTemplates/0/spec/resources/requests/storage")
            .and_then(Value::as_str)
            .map(ToOwned::to_owned),
        is_deleting: set.metadata.deletion_timestamp.is_some(),
        is_changed: false,
        is_held: spec.pointer("/template/spec/schedulingGates").and_then(Value::as_array).is_some_and(|gates| !gates.is_empty()),
        restarted_at: spec
            .pointer("/template/metadata/annotations")
            .and_then(|annotations| annotations[RESTARTED_ANNOTATION].as_str())
            .map(ToOwned::to_owned),
    }
}

pub(crate) fn epoch_of(metadata: &ObjectMeta) -> u64 {
    metadata.labels.as_ref().and_then(|labels| labels.get(EPOCH_LABEL)?.parse().ok()).unwrap_or_default()
}

/// Returns `None` if the claim doesn't belong to a worker of a job that has `count`.
pub(crate) fn claim_facts(job: &str, count: u32, claim: &PersistentVolumeClaim) -> Option<ClaimFacts> {
    let ordinal = names::ordinal_of_claim(job, &claim.name_any())?;
    let has_labels = names::claim_labels(job).iter().all(|(key, value)| claim.labels().get(key) == Some(value));

    // A worker takes its volume by name, even one restored from a backup. Higher ordinals come from manual scaling of the
    // StatefulSet.
    let is_made_here = has_labels && (ordinal < count || !is_made_by_others(claim));
    if ordinal >= count && !is_made_here {
        return None;
    }

    let bytes = |q: Option<&k8s_openapi::apimachinery::pkg::api::resource::Quantity>| q.and_then(|q| quantity::bytes(&q.0));
    let requests = claim.spec.as_ref().and_then(|s| s.resources.as_ref()).and_then(|r| r.requests.as_ref());
    let status = claim.status.as_ref();
    let problem = status.and_then(|s| s.conditions.as_ref()).into_iter().flatten().find_map(|c| {
        matches!(c.type_.as_str(), "ControllerResizeError" | "NodeResizeError").then(|| c.message.clone().unwrap_or_default())
    });

    Some(ClaimFacts {
        name: claim.name_any(),
        uid: claim.uid().unwrap_or_default(),
        is_made_here,
        created_at: claim.creation_timestamp().map(|time| time.0),
        class: claim.spec.as_ref().and_then(|spec| spec.storage_class_name.clone()).filter(|class| !class.is_empty()),
        is_fixed: false,
        has_instance_label: is_made_here && claim.labels().contains_key(INSTANCE_LABEL),
        requested_bytes: bytes(requests.and_then(|r| r.get("storage"))).unwrap_or_default(),
        capacity_bytes: bytes(status.and_then(|s| s.capacity.as_ref()).and_then(|c| c.get("storage"))),
        problem,
        loss: loss(claim),
        stranded: None,
    })
}

/// A running pod keeps a deleted claim's volume, so nothing fails until the pod is replaced.
fn loss(claim: &PersistentVolumeClaim) -> Option<Reason> {
    let (reason, what) = if claim.metadata.deletion_timestamp.is_some() {
        ("VolumeDeleted", "is being deleted")
    } else if claim.status.as_ref()?.phase.as_deref() == Some("Lost") {
        ("VolumeLost", "has lost its PersistentVolume")
    } else {
        return None;
    };

    let name = claim.name_any();
    let advice = "take a snapshot while the job still runs (`kubectl tiderace snapshot create`)";
    Some(Reason::new(reason, format!("the volume claim {name} {what}, so its data will be gone when its pod ends: {advice}")))
}

/// Whether, according to the API server, something other than a StatefulSet created a claim. Copies keep their original's labels.
fn is_made_by_others(claim: &PersistentVolumeClaim) -> bool {
    claim.metadata.managed_fields.iter().flatten().any(|entry| {
        let has_modes = entry.fields_v1.as_ref().is_some_and(|fields| fields.0.pointer("/f:spec/f:accessModes").is_some());
        has_modes && entry.manager.as_deref().is_some_and(|manager| !manager.starts_with("kube-controller-manager"))
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use serde_json::json;

    use super::*;

    fn claim(name: &str, labels: &std::collections::BTreeMap<String, String>, manager: &str) -> PersistentVolumeClaim {
        let fields = json!([{"manager": manager, "operation": "Update", "fieldsV1": {"f:spec": {"f:accessModes": {}}}}]);
        let metadata = json!({"name": name, "uid": "u", "labels": labels, "managedFields": fields});
        serde_json::from_value(json!({"metadata": metadata})).unwrap_or_default()
    }

    /// Backups are copies, labels and all; and a volume of the user's own may have the job's label.
    #[test]
    fn volumes_of_others_are_not_the_jobs() {
        let labels = names::labels("orders");
        let controller = "kube-controller-manager";
        let is_made =
            |name, labels, manager| claim_facts("orders", 1, &claim(name, labels, manager)).map(|facts| facts.is_made_here);
        assert_eq!(is_made("work-orders-0", &labels, controller), Some(true));
        assert_eq!(is_made("work-orders-2", &labels, controller), Some(true), "of a StatefulSet that somebody scaled");
        assert_eq!(is_made("work-orders-0", &labels, "velero-server"), Some(true), "brought back by a backup");
        assert_eq!(is_made("work-orders-1", &labels, "kubectl-create"), None, "a copy");
        assert_eq!(is_made("work-orders-0-backup", &labels, controller), None);
        assert_eq!(is_made("results", &labels, controller), None);
        assert_eq!(is_made("work-orders-0", &[].into(), "kubectl-create"), Some(false), "used, and not deleted with the job");
    }
}
