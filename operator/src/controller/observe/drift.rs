//! Drift detection: whether a job's objects still match their rendered form and carry the job's current labels.

use std::hash::{DefaultHasher, Hash, Hasher};

use futures::future::try_join_all;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::{Api, DynamicObject};
use kube::core::ObjectMeta;
use serde_json::{Value, json};
use tiderace_crds::v1alpha1::StreamingJobStatus;

use crate::cluster::managed_fields;
use crate::cluster::ownership::foreign_metadata;
use crate::controller::context::Context;
use crate::controller::decide::{Job, Reason};
use crate::controller::observe::both;
use crate::controller::render::job_labels::JobLabels;
use crate::controller::render::{RENDERER_VERSION, Scale, TemplateInput};
use crate::controller::revisions::revision;
use crate::model::names::RENDERED_ANNOTATION;

/// The kinds of optional settings, which are named after the job.
pub(crate) const OPTIONAL_KINDS: [(&str, &str); 3] =
    [("networking.k8s.io/v1", "NetworkPolicy"), ("policy/v1", "PodDisruptionBudget"), ("monitoring.coreos.com/v1", "PodMonitor")];

/// Kinds that a job can run without; a condition reports when they are unavailable.
pub(crate) const DISPENSABLE_KINDS: [&str; 2] = ["PodMonitor", "PodDisruptionBudget"];

/// The key under which the operator's fields of the StatefulSet are remembered.
pub(crate) const STATEFUL_SET: &str = "StatefulSet";

/// An object whose labels are to change in place.
#[derive(Clone, Debug)]
pub(crate) struct Relabel {
    pub api_version: &'static str,
    pub kind: &'static str,
    pub name: String,
    /// A merge patch.
    pub patch: Value,
}

impl Relabel {
    pub(super) fn new(api_version: &'static str, kind: &'static str, metadata: &ObjectMeta, mut change: Value) -> Self {
        change["uid"] = json!(metadata.uid);
        let name = metadata.name.clone().unwrap_or_default();
        Self { api_version, kind, name, patch: json!({"metadata": change}) }
    }

    /// The key under which a rejection of this patch is remembered.
    pub fn about(&self) -> String {
        format!("labels of the {} {}", self.kind, self.name)
    }
}

impl Context {
    /// Whether somebody changed a field of the StatefulSet that the operator wrote. Which fields those are doesn't depend on the
    /// revision, except for optional parts, whose changes are detected from the remembered fields.
    pub(crate) fn is_set_changed(
        &self,
        job: &Job,
        status: &StreamingJobStatus,
        statements: Option<&str>,
        metadata: &ObjectMeta,
    ) -> bool {
        if !self.cache.passes.are_fields_as_before(&job.uid, STATEFUL_SET, managed_fields::hash(metadata)) {
            return true;
        }
        let Some(statements) = statements else { return false };

        let revision = revision(job, status, statements);
        let version = status.deployed.as_ref().map_or(RENDERER_VERSION, |deployed| deployed.renderer_version);
        let image = job.spec.image.as_deref().unwrap_or(&self.options.default_image);
        let input =
            TemplateInput { labels: JobLabels::default(), ..self.render_input(job, &job.spec, statements, &revision, image) };
        let scale = Scale { epoch: 0, replicas: 1, claim_size: None, renderer_version: version };
        managed_fields::is_taken(metadata, &input.stateful_set(scale))
    }

    /// Whether every setting exists as rendered, and any ownership conflict.
    pub(crate) async fn settings_are_current(
        &self,
        job: &Job,
        status: &StreamingJobStatus,
        statements: Option<&str>,
        relabels: &mut Vec<Relabel>,
    ) -> Result<(bool, Option<Reason>), kube::Error> {
        let revision = statements.map(|statements| revision(job, status, statements));
        let input = self.settings_input(job, status);
        let wanted = input.settings_with_marker(&job.spec, status);

        // Read again only when a watch has reported a change: a starting job has one pass per second.
        let key = (job.namespace.clone(), job.name.clone());
        let mut hasher = DefaultHasher::new();
        (&job.uid, &revision, status.deployed.as_ref().map(|deployed| &deployed.revision)).hash(&mut hasher);

        for object in &wanted {
            object.to_string().hash(&mut hasher);
        }

        let fingerprint = hasher.finish();
        if self.cache.watches.are_settings_seen(&key, fingerprint) {
            return Ok((true, None));
        }

        let changes = self.cache.watches.setting_changes(&key);
        let mut conflict = None;
        let mut is_complete = true;

        let mut reads = Vec::new();
        for object in &wanted {
            let text = |pointer: &str| object.pointer(pointer).and_then(Value::as_str).unwrap_or_default().to_owned();
            let api = self.api(&text("/apiVersion"), &text("/kind"), &job.namespace);
            let name = text("/metadata/name");
            reads.push(async move {
                match api.get_metadata_opt(&name).await {
                    // The kind is not in the cluster (PodMonitor); the write will report that.
                    Err(kube::Error::Api(status)) if status.code == 404 => Ok(None),
                    other => other,
                }
            });
        }

        let found = try_join_all(reads).await?;
        let mut current = true;
        for (object, found) in wanted.iter().zip(found) {
            let kind = object["kind"].as_str().unwrap_or_default();
            let Some(found) = found else {
                current &= self.cache.passes.is_refused(&job.uid, kind);
                is_complete = false;
                continue;
            };

            if let Some(problem) = foreign_metadata(&found.metadata, kind, &job.uid) {
                if DISPENSABLE_KINDS.contains(&kind) {
                    self.cache.passes.set_warning(&job.uid, kind, Some(problem));
                } else {
                    // Report all conflicts at once, since the user has to delete them all.
                    conflict = both(conflict, Some(problem));
                }
                is_complete = false;
                continue;
            }

            let setting = format!("{kind} {}", object["metadata"]["name"].as_str().unwrap_or_default());
            current &= self.cache.passes.are_fields_as_before(&job.uid, &setting, managed_fields::hash(&found.metadata));
            current &= !managed_fields::is_taken(&found.metadata, object);

            let hash = found.metadata.annotations.as_ref().and_then(|a| a.get(RENDERED_ANNOTATION));
            current &=
                hash.map(String::as_str) == object.pointer("/metadata/annotations").and_then(|a| a[RENDERED_ANNOTATION].as_str());
        }

        if conflict.is_some() {
            return Ok((false, conflict));
        }

        // Look for settings that the manifest no longer asks for.
        for (api_version, kind) in OPTIONAL_KINDS {
            if !current || wanted.iter().any(|object| object["kind"] == kind) {
                continue;
            }
            match self.api(api_version, kind, &job.namespace).get_metadata_opt(&job.name).await {
                Ok(Some(found)) => current &= foreign_metadata(&found.metadata, kind, &job.uid).is_some(),
                Ok(None) => {}
                // The kind is unknown to this cluster or forbidden to this operator.
                Err(kube::Error::Api(status)) if matches!(status.code, 403 | 404) => {}
                Err(error) => return Err(error),
            }
        }

        if let Some(revision) = revision.filter(|revision| status.deployed.as_ref().is_some_and(|d| d.revision == *revision)) {
            let maps = Api::<ConfigMap>::namespaced(self.client.clone(), &job.namespace);
            match maps.get_metadata_opt(&revision).await? {
                Some(map) => relabels.extend(relabel("v1", "ConfigMap", &map.metadata, input.labels)),
                // Somebody deleted it: it can be recreated only from the manifest it came from.
                None => current = false,
            }
        }

        if current && is_complete && relabels.is_empty() {
            self.cache.watches.set_settings_seen(&key, fingerprint, changes, self.options.whole_pass_interval);
        }

        Ok((current, None))
    }
}

/// The patch for an object that lacks the job's labels.
pub(crate) fn relabel(
    api_version: &'static str,
    kind: &'static str,
    metadata: &ObjectMeta,
    labels: JobLabels<'_>,
) -> Option<Relabel> {
    let change = labels.change(&labelled(metadata), kind == "Pod")?;
    Some(Relabel::new(api_version, kind, metadata, change))
}

fn labelled(metadata: &ObjectMeta) -> Value {
    json!({"labels": metadata.labels, "annotations": metadata.annotations})
}

/// The label patch for a StatefulSet and its template; existing pods are unaffected.
pub(crate) fn relabel_set(set: &DynamicObject, labels: JobLabels<'_>) -> Option<Relabel> {
    let own = labels.change(&labelled(&set.metadata), false);
    let of_pods = labels.change(&set.data["spec"]["template"]["metadata"], true);
    if own.is_none() && of_pods.is_none() {
        return None;
    }

    let mut relabel = Relabel::new("apps/v1", "StatefulSet", &set.metadata, own.unwrap_or_else(|| json!({})));
    relabel.patch["metadata"]["resourceVersion"] = json!(set.metadata.resource_version);
    if let Some(change) = of_pods {
        relabel.patch["spec"] = json!({"template": {"metadata": change}});
    }

    Some(relabel)
}
