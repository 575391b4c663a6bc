//! Writes the objects that a job owns.

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ManagedFieldsEntry;
use kube::api::{Api, DynamicObject, ListParams, Patch, PatchParams, PostParams};
use serde_json::{Value, json};
use tiderace_crds::v1alpha1::StreamingJobStatus;

use crate::cluster::managed_fields;
use crate::cluster::ownership::{foreign, is_orphan};
use crate::controller::context::Context;
use crate::controller::decide::{Job, start_order};
use crate::controller::execute::{ExecuteError, SetVersion, at, gone, only, uid_of};
use crate::controller::observe::Observation;
use crate::controller::observe::drift::{DISPENSABLE_KINDS, OPTIONAL_KINDS, STATEFUL_SET};
use crate::controller::render::{Scale, Start, TemplateInput, owner_reference};
use crate::model::names;
use crate::model::names::{FIELD_MANAGER, INSTANCE_LABEL, JOB_LABEL};

impl Context {
    pub(crate) async fn apply_settings(
        &self,
        job: &Job,
        observation: &Observation,
        status: &StreamingJobStatus,
    ) -> Result<(), ExecuteError> {
        let input = self.settings_input(job, status);
        self.apply_certificates(&input, observation).await?;

        for object in input.settings_with_marker(&job.spec, status) {
            let kind = object["kind"].as_str().unwrap_or_default();
            if !DISPENSABLE_KINDS.contains(&kind) {
                self.apply(job, &object).await?;
            } else if !self.cache.passes.is_refused(&job.uid, kind) {
                let result = self.apply(job, &object).await;
                self.warn_on_rejection(job, kind, "SettingMissing", result)?;
            }
        }

        self.relabel(job, observation).await?;
        self.unlabel_claims(job, observation).await?;
        if observation.has_orphans {
            self.adopt_orphans(job).await?;
        }

        self.drop_unwanted(job, &input).await?;
        if let (Some(statements), Some(revision)) = (&observation.statements, &observation.revision)
            && status.deployed.as_ref().is_some_and(|deployed| deployed.revision == *revision)
        {
            self.store_revision(job, &TemplateInput { statements, revision, ..input }).await?;
        }

        self.add_second_owner(job).await
    }

    /// Updates existing objects to the job's current labels. This doesn't restart pods.
    async fn relabel(&self, job: &Job, observation: &Observation) -> Result<(), ExecuteError> {
        let params = PatchParams { field_manager: Some(FIELD_MANAGER.to_owned()), ..PatchParams::default() };
        for relabel in &observation.relabels {
            let api = self.api(relabel.api_version, relabel.kind, &job.namespace);
            let result = match api.patch(&relabel.name, &params, &Patch::Merge(&relabel.patch)).await {
                Ok(written) if relabel.kind == STATEFUL_SET => {
                    self.cache.passes.set_fields(&job.uid, STATEFUL_SET, managed_fields::hash(&written.metadata));
                    Ok(())
                }
                other => other.map(drop),
            };
            let what = format!("updating the {}", relabel.about());
            self.warn_on_rejection(job, &relabel.about(), "SettingMissing", gone(result).or_else(at(what)))?;
        }

        Ok(())
    }

    /// Adopts the objects orphaned by an earlier job of the same name; settings were already adopted by being applied. Copies
    /// keep their original's labels and owned objects are deleted with the job, so only objects with operator-generated names are
    /// adopted.
    async fn adopt_orphans(&self, job: &Job) -> Result<(), ExecuteError> {
        let params = PatchParams { field_manager: Some(FIELD_MANAGER.to_owned()), ..PatchParams::default() };
        let secrets = [names::ca_secret(&job.name), names::worker_secret(&job.name)];
        let is_named = |kind: &str, name: &str| match kind {
            "Secret" => secrets.iter().any(|secret| secret == name),
            "ConfigMap" => names::is_revision(&job.name, name),
            _ => name == job.name,
        };

        for (api_version, kind) in [("v1", "Secret"), ("v1", "ConfigMap"), ("apps/v1", "StatefulSet")] {
            let api = self.api(api_version, kind, &job.namespace);
            let list = ListParams::default().labels(&format!("{JOB_LABEL}={}", job.name));
            let found = api.list_metadata(&list).await.or_else(at(format!("listing orphaned {kind}s")))?;
            for orphan in found.items.into_iter().filter(|object| is_orphan(&object.metadata)) {
                let name = orphan.metadata.name.clone().unwrap_or_default();
                if !is_named(kind, &name) {
                    continue;
                }
                let owners = json!([owner_reference(&job.name, &job.uid)]);
                let patch = json!({"metadata": {"uid": uid_of(&orphan.metadata), "ownerReferences": owners}});
                let what = format!("adopting the {kind} {name}");
                gone(api.patch_metadata(&name, &params, &Patch::Merge(&patch)).await.map(drop)).or_else(at(what))?;
            }
        }

        Ok(())
    }

    /// Removes the label that would make a GitOps tool treat an ownerless volume claim as its own and prune it.
    async fn unlabel_claims(&self, job: &Job, observation: &Observation) -> Result<(), ExecuteError> {
        let claims = Api::<PersistentVolumeClaim>::namespaced(self.client.clone(), &job.namespace);
        let params = PatchParams { field_manager: Some(FIELD_MANAGER.to_owned()), ..PatchParams::default() };
        for claim in observation.observed.claims.iter().filter(|claim| claim.has_instance_label) {
            let about = label_of(&claim.name);
            let patch = json!({"metadata": {"uid": claim.uid, "labels": {INSTANCE_LABEL: null}}});
            let what = format!("removing a label from the volume claim {}", claim.name);
            let result = claims.patch_metadata(&claim.name, &params, &Patch::Merge(&patch)).await.map(drop);
            self.warn_on_rejection(job, &about, "SettingMissing", gone(result).or_else(at(what)))?;
        }

        Ok(())
    }

    /// Deletes settings that the manifest no longer asks for.
    async fn drop_unwanted(&self, job: &Job, input: &TemplateInput<'_>) -> Result<(), ExecuteError> {
        let wanted = input.settings(&job.spec);
        for (api_version, kind) in OPTIONAL_KINDS {
            if wanted.iter().any(|object| object["kind"] == kind) {
                continue;
            }

            self.cache.passes.set_warning(&job.uid, kind, None);
            let api = self.api(api_version, kind, &job.namespace);
            match api.get_opt(&job.name).await {
                Ok(Some(found)) if foreign(&found, &job.uid).is_none() => {
                    gone(api.delete(&job.name, &only(&uid_of(&found.metadata))).await.map(drop))
                        .or_else(at(format!("deleting the {kind} {}", job.name)))?;
                }
                // Nothing to delete: the object is missing or not ours, or its kind is unknown or forbidden.
                Ok(_) => {}
                Err(kube::Error::Api(status)) if matches!(status.code, 403 | 404) => {}
                Err(error) => return at(format!("reading the {kind} {}", job.name))(error),
            }
        }

        Ok(())
    }

    async fn apply_certificates(&self, input: &TemplateInput<'_>, observation: &Observation) -> Result<(), ExecuteError> {
        let ca = observation.secrets.0.as_ref();
        let worker = observation.secrets.1.as_ref();
        let issued = self.issue_certificates((input.job, input.namespace, input.uid), ca, worker);
        let Some(issued) = issued.map_err(|error| ExecuteError::Refused(error.to_string()))? else { return Ok(()) };

        // The CA first: a worker's certificate must never exist without the key that renews it.
        for (name, data) in [(names::ca_secret(input.job), &issued.authority), (names::worker_secret(input.job), &issued.worker)]
        {
            let object = input.secret(&name, "Opaque", data);
            let api = self.api("v1", "Secret", input.namespace);
            let params = PatchParams::apply(FIELD_MANAGER).force();
            api.patch(&name, &params, &Patch::Apply(&object))
                .await
                .map(drop)
                .or_else(at(format!("writing the Secret {name}")))?;
        }

        Ok(())
    }

    pub(crate) async fn apply_set(
        &self,
        job: &Job,
        observation: &Observation,
        status: &StreamingJobStatus,
        version: SetVersion<'_>,
        scale: Scale<'_>,
        seen: Option<&str>,
    ) -> Result<(), ExecuteError> {
        let SetVersion { revision, image } = version;
        let (spec, statements) = self.stored(job, observation, revision).await?;
        let input = self.render_input(job, &spec, &statements, revision, image);
        self.apply_certificates(&input, observation).await?;
        self.store_revision(job, &input).await?;

        let order = start_order(&spec, status);
        if order.as_ref().is_some_and(|order| order.restore.is_some()) && status.workers.checkpointed.is_none() {
            self.remove_marker(job).await?;
        }

        let previous_revision = status.state.order.as_ref().and_then(|order| order.previous_revision.as_deref());
        let mut set = input.stateful_set_for(scale, Start { order: order.as_ref(), previous_revision });
        if let (Some(_), Some(labels), Some(claim)) =
            (seen, &observation.claim_labels, set.pointer_mut("/spec/volumeClaimTemplates/0/metadata"))
        {
            claim["labels"] = labels.clone();
        }

        // An apply removes the owners that it doesn't name.
        if let Some((_, owners)) = self.both_owners(job).await? {
            set["metadata"]["ownerReferences"] = owners;
        }

        let api = self.api("apps/v1", "StatefulSet", &job.namespace);
        let what = "writing the StatefulSet";
        let written = match seen {
            // An operator that was paused and isn't the leader any more carries an old version, and is refused.
            Some(version) => {
                let is_held = observation.observed.set.as_ref().is_some_and(|set| set.is_held);
                // Lift the gate before the StatefulSet creates a pod: a gated pod would never be scheduled.
                let version = &if is_held { self.hold_set(job, version, false).await? } else { version.to_owned() };
                let version = match managed_fields::as_applied(&observation.set_fields) {
                    Some(entries) => self.take_over(&api, &job.name, version, &entries).await?,
                    None => version.to_owned(),
                };
                set["metadata"]["resourceVersion"] = json!(version);
                let params = PatchParams::apply(FIELD_MANAGER).force();
                api.patch(&job.name, &params, &Patch::Apply(&set)).await.or_else(at(what))?
            }
            None => {
                let set: DynamicObject = serde_json::from_value(set).map_err(|error| ExecuteError::Refused(error.to_string()))?;
                let params = PostParams { field_manager: Some(FIELD_MANAGER.to_owned()), ..PostParams::default() };
                api.create(&params, &set).await.or_else(at(what))?
            }
        };
        self.cache.passes.set_fields(&job.uid, STATEFUL_SET, managed_fields::hash(&written.metadata));
        Ok(())
    }

    /// Removes the checkpoint marker, with which workers would refuse the empty volumes that a restore is to fill.
    async fn remove_marker(&self, job: &Job) -> Result<(), ExecuteError> {
        let maps = self.api("v1", "ConfigMap", &job.namespace);
        let name = names::checkpoint_marker(&job.name);
        let what = format!("deleting the ConfigMap {name}");
        match maps.get_opt(&name).await.or_else(at(&what))?.filter(|map| foreign(map, &job.uid).is_none()) {
            Some(map) => gone(maps.delete(&name, &only(&uid_of(&map.metadata))).await.map(drop)).or_else(at(what)),
            None => Ok(()),
        }
    }

    /// Sets or lifts the scheduling gate for the StatefulSet's future pods; returns its new resourceVersion.
    pub(crate) async fn hold_set(&self, job: &Job, seen: &str, is_held: bool) -> Result<String, ExecuteError> {
        let gates = if is_held { json!([{"name": names::ENDED_GATE}]) } else { Value::Null };
        let patch = json!({"metadata": {"resourceVersion": seen}, "spec": {"template": {"spec": {"schedulingGates": gates}}}});
        let params = PatchParams { field_manager: Some(FIELD_MANAGER.to_owned()), ..PatchParams::default() };
        let sets = self.api("apps/v1", "StatefulSet", &job.namespace);
        let set = sets
            .patch(&job.name, &params, &Patch::Merge(&patch))
            .await
            .or_else(at("setting the StatefulSet's scheduling gate"))?;
        self.cache.passes.set_fields(&job.uid, STATEFUL_SET, managed_fields::hash(&set.metadata));
        Ok(set.metadata.resource_version.unwrap_or_default())
    }

    /// Moves the fields that the operator wrote by other means into its server-side apply entry; only then can an apply remove
    /// fields that the job no longer has. Returns the new resourceVersion.
    async fn take_over(
        &self,
        api: &Api<DynamicObject>,
        name: &str,
        seen: &str,
        entries: &[ManagedFieldsEntry],
    ) -> Result<String, ExecuteError> {
        let path = format!("{}/{name}", api.resource_url());
        let patch = json!([
            {"op": "replace", "path": "/metadata/managedFields", "value": entries},
            {"op": "replace", "path": "/metadata/resourceVersion", "value": seen},
        ]);
        let now = self.json_patch(&path, &patch, "updating the StatefulSet's managed fields").await?;
        Ok(now.metadata.resource_version.unwrap_or_default())
    }

    /// Server-side apply of an object that the job owns; refused if it has another owner.
    pub(crate) async fn apply(&self, job: &Job, object: &Value) -> Result<(), ExecuteError> {
        let text = |pointer: &str| object.pointer(pointer).and_then(Value::as_str).unwrap_or_default();
        let kind = text("/kind");
        let name = text("/metadata/name");
        let api = self.api(text("/apiVersion"), kind, &job.namespace);
        let params = PatchParams::apply(FIELD_MANAGER).force();
        let written = api.patch(name, &params, &Patch::Apply(object)).await.or_else(at(format!("writing the {kind} {name}")))?;
        self.cache.passes.set_fields(&job.uid, &format!("{kind} {name}"), managed_fields::hash(&written.metadata));
        Ok(())
    }
}

/// The key under which a failure to remove a claim's label is remembered.
pub(crate) fn label_of(claim: &str) -> String {
    format!("label of {claim}")
}
