//! Keeps a job's workers through a foreground deletion, until they have taken its final snapshot.
//!
//! The garbage collector deletes the objects of such a job at once, unless they have another owner. The operator deletes that owner
//! when it lets the job go.

use kube::api::{DeleteParams, ListParams, Patch, PatchParams};
use serde_json::{Value, json};

use super::{ExecuteError, at, gone};
use crate::cluster::managed_fields;
use crate::cluster::ownership::{is_orphan, is_owned_by};
use crate::controller::context::Context;
use crate::controller::decide::Job;
use crate::controller::render::owner_reference;
use crate::model::names::{self, FIELD_MANAGER, JOB_LABEL, MANAGED_BY_LABEL};

/// What running workers need.
const KINDS: [(&str, &str); 6] = [
    ("v1", "ServiceAccount"),
    ("v1", "Service"),
    ("networking.k8s.io/v1", "NetworkPolicy"),
    ("v1", "Secret"),
    ("v1", "ConfigMap"),
    ("apps/v1", "StatefulSet"),
];

impl Context {
    /// Creates the second owner if the job needs one. Returns its UID, and the references to both owners.
    pub(super) async fn both_owners(&self, job: &Job) -> Result<Option<(String, Value)>, ExecuteError> {
        if !job.spec.has_final_snapshot() || job.deleted_at.is_some() {
            return Ok(None);
        }

        let name = names::second_owner(&job.uid);
        let metadata = json!({"name": name, "labels": {MANAGED_BY_LABEL: FIELD_MANAGER}});
        let owner = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": {"job": job.name}});
        let maps = self.api("v1", "ConfigMap", &job.namespace);
        let owner = maps.patch(&name, &PatchParams::apply(FIELD_MANAGER), &Patch::Apply(&owner)).await;
        let uid = owner.or_else(at(format!("writing the ConfigMap {name}")))?.metadata.uid.unwrap_or_default();
        let owners =
            json!([owner_reference(&job.name, &job.uid), {"apiVersion": "v1", "kind": "ConfigMap", "name": name, "uid": uid}]);
        Ok(Some((uid, owners)))
    }

    pub(super) async fn add_second_owner(&self, job: &Job) -> Result<(), ExecuteError> {
        let Some((uid, owners)) = self.both_owners(job).await? else { return Ok(()) };
        let params = PatchParams { field_manager: Some(FIELD_MANAGER.to_owned()), ..PatchParams::default() };
        for (api_version, kind) in KINDS {
            let api = self.api(api_version, kind, &job.namespace);
            let found = api.list_metadata(&ListParams::default().labels(&format!("{JOB_LABEL}={}", job.name))).await;
            for object in found.or_else(at(format!("listing the job's {kind}s")))?.items {
                let name = object.metadata.name.clone().unwrap_or_default();
                if !is_owned_by(&object.metadata, &job.uid)
                    || is_owned_by(&object.metadata, &uid)
                    || name == names::deletion_marker(&job.name)
                {
                    continue;
                }

                let patch = json!({"metadata": {"uid": object.metadata.uid, "ownerReferences": owners}});
                let written = api.patch(&name, &params, &Patch::Merge(&patch)).await.map(|written| {
                    self.cache.passes.set_fields(&job.uid, &format!("{kind} {name}"), managed_fields::hash(&written.metadata));
                    if kind == "StatefulSet" {
                        self.cache.passes.set_fields(&job.uid, kind, managed_fields::hash(&written.metadata));
                    }
                });
                gone(written).or_else(at(format!("adding an owner to the {kind} {name}")))?;
            }
        }

        Ok(())
    }

    /// Whether the job's deletion has orphaned its objects, which the second owner hides.
    pub(crate) async fn has_orphaned_marker(&self, job: &Job) -> Result<bool, kube::Error> {
        if job.deleted_at.is_none() {
            return Ok(false);
        }
        let marker = self.api("v1", "ConfigMap", &job.namespace).get_metadata_opt(&names::deletion_marker(&job.name)).await?;
        Ok(marker.is_some_and(|marker| is_orphan(&marker.metadata)))
    }

    pub(super) async fn delete_second_owner(&self, job: &Job, orphans: bool) -> Result<(), ExecuteError> {
        let name = names::second_owner(&job.uid);
        let maps = self.api("v1", "ConfigMap", &job.namespace);
        let params = if orphans { DeleteParams::orphan() } else { DeleteParams::background() };
        gone(maps.delete(&name, &params).await.map(drop)).or_else(at(format!("deleting the ConfigMap {name}")))
    }
}
