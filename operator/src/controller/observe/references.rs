//! The user's objects that a job refers to: whether they exist, and whether its Secrets have changed.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{ConfigMap, PersistentVolumeClaim, Pod, Secret};
use k8s_openapi::api::storage::v1::StorageClass;
use kube::ResourceExt;
use kube::api::Api;
use serde_json::{Value, json};
use tiderace_crds::v1alpha1::StreamingJobSpec;

use crate::controller::context::Context;
use crate::controller::decide::{Job, Reason};
use crate::controller::observe::drift::Relabel;
use crate::model::names;

/// Annotation on a worker's pod with a digest of the Secrets that it started with.
const SECRETS_ANNOTATION: &str = "tiderace.dev/secrets";
/// Annotation on a pod with a digest of its roles and its certificate for clients.
const SERVING_ANNOTATION: &str = "tiderace.dev/serving";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Secret,
    ConfigMap,
    PersistentVolumeClaim,
}

/// An object that a pod template names.
#[derive(Debug, PartialEq, Eq)]
struct Reference<'a> {
    kind: Kind,
    name: &'a str,
    keys: Vec<&'a str>,
    is_optional: bool,
}

/// The fields of a volume, a projection or a variable that name an object.
const SOURCES: [(&str, Kind); 7] = [
    ("secret", Kind::Secret),
    ("secretRef", Kind::Secret),
    ("secretKeyRef", Kind::Secret),
    ("configMap", Kind::ConfigMap),
    ("configMapRef", Kind::ConfigMap),
    ("configMapKeyRef", Kind::ConfigMap),
    ("persistentVolumeClaim", Kind::PersistentVolumeClaim),
];

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn references(template: &Value) -> Vec<Reference<'_>> {
    let pod = &template["spec"];
    let volumes = items(&pod["volumes"]).flat_map(|volume| items(&volume["projected"]["sources"]).chain([volume]));
    let variables = items(&pod["initContainers"]).chain(items(&pod["containers"])).flat_map(|container| {
        items(&container["env"]).map(|variable| &variable["valueFrom"]).chain(items(&container["envFrom"]))
    });

    let mut found = Vec::new();
    for holder in volumes.chain(variables) {
        for (field, kind) in SOURCES {
            let source = &holder[field];
            let Some(name) = ["name", "secretName", "claimName"].iter().find_map(|field| source[field].as_str()) else {
                continue;
            };
            let keys = items(&source["items"]).chain([source]).filter_map(|item| item["key"].as_str()).collect();
            found.push(Reference { kind, name, keys, is_optional: source["optional"] == true });
        }
    }

    found
}

/// The Secrets whose change restarts the job, each with the key that it reads; `None` stands for all keys.
pub(super) fn followed_secrets(spec: &StreamingJobSpec) -> BTreeSet<(&str, Option<&str>)> {
    let mut secrets = BTreeSet::new();
    if spec.restart_on_secret_change != Some(true) {
        return secrets;
    }

    secrets.extend(spec.sql.secret_refs.values().map(|at| (at.name.as_str(), Some(at.key.as_str()))));
    for reference in spec.template.iter().flat_map(references).filter(|reference| reference.kind == Kind::Secret) {
        if reference.keys.is_empty() {
            secrets.insert((reference.name, None));
        }
        secrets.extend(reference.keys.iter().map(|key| (reference.name, Some(*key))));
    }

    secrets
}

/// Whether a pod started with other Secrets than those of `digest`. A new pod is marked with it.
pub(super) fn has_stale_secrets(pod: &Pod, digest: &str, relabels: &mut Vec<Relabel>) -> bool {
    let known = pod.annotations().get(SECRETS_ANNOTATION);
    if known.is_none() {
        relabels.push(Relabel::new("v1", "Pod", &pod.metadata, json!({"annotations": {SECRETS_ANNOTATION: digest}})));
    }
    known.is_some_and(|known| known != digest)
}

/// The kubelet updates a mounted Secret about once a minute, but at once when the pod changes.
pub(super) fn refresh_roles(pod: &Pod, digest: &str) -> Option<Relabel> {
    let is_outdated = pod.metadata.deletion_timestamp.is_none()
        && pod.annotations().get(SERVING_ANNOTATION).is_none_or(|known| known != digest);
    is_outdated.then(|| Relabel::new("v1", "Pod", &pod.metadata, json!({"annotations": {SERVING_ANNOTATION: digest}})))
}

impl Context {
    /// A Secret or StorageClass that the manifest names and that doesn't exist.
    pub(super) async fn missing(&self, job: &Job) -> Result<Option<Reason>, kube::Error> {
        let secrets = Api::<Secret>::namespaced(self.client.clone(), &job.namespace);
        let mut read: BTreeMap<&str, Option<Secret>> = BTreeMap::new();
        for (name, at) in &job.spec.sql.secret_refs {
            if !read.contains_key(at.name.as_str()) {
                read.insert(&at.name, secrets.get_opt(&at.name).await?);
            }

            match read.get(at.name.as_str()).and_then(Option::as_ref) {
                None => {
                    let text = format!(
                        "Secret {} (spec.sql.secretRefs.{name}) not found: create it in namespace {}",
                        at.name, job.namespace
                    );
                    return Ok(Some(Reason::new("SecretMissing", text)));
                }
                Some(secret) if !secret.data.as_ref().is_some_and(|data| data.contains_key(&at.key)) => {
                    let text = format!("Secret {} (spec.sql.secretRefs.{name}) has no key {}", at.name, at.key);
                    return Ok(Some(Reason::new("SecretMissing", text)));
                }
                Some(_) => {}
            }
        }

        let Some(class) = job.spec.storage.as_ref().and_then(|s| s.storage_class_name.as_ref()) else { return Ok(None) };
        self.missing_class(class, "spec.storage.storageClassName").await
    }

    /// Says so if the StorageClass in `field` of the manifest doesn't exist.
    pub(crate) async fn missing_class(&self, class: &str, field: &str) -> Result<Option<Reason>, kube::Error> {
        match Api::<StorageClass>::all(self.client.clone()).get_metadata_opt(class).await {
            Ok(Some(_)) => Ok(None),
            Ok(None) => {
                let text =
                    format!("StorageClass {class} ({field}) not found: `kubectl get storageclass` lists the available ones");
                Ok(Some(Reason::new("StorageClassMissing", text)))
            }
            // A namespace-scoped operator can't read cluster-scoped objects; the pod's events then reveal the problem.
            Err(kube::Error::Api(status)) if status.code == 403 => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// An object that `spec.template` needs and that doesn't exist.
    pub(super) async fn missing_for_template(&self, job: &Job) -> Result<Option<Reason>, kube::Error> {
        let Some(template) = &job.spec.template else { return Ok(None) };
        // A CSI driver may create Secrets only when a pod mounts its volume.
        let has_driver = items(&template["spec"]["volumes"]).any(|volume| volume["csi"].is_object());
        let is_needed = |reference: &Reference<'_>| !(reference.is_optional || (has_driver && reference.kind == Kind::Secret));

        let needed: Vec<_> = references(template).into_iter().filter(is_needed).collect();
        for Reference { kind, name, keys, .. } in needed {
            let what = match self.keys_of(kind, &job.namespace, name).await? {
                None => "not found".to_owned(),
                Some(found) => match keys.iter().find(|key| !found.contains(**key)) {
                    Some(key) => format!("has no key {key}"),
                    None => continue,
                },
            };

            let reason = match kind {
                Kind::Secret => "SecretMissing",
                Kind::ConfigMap => "ConfigMapMissing",
                Kind::PersistentVolumeClaim => "VolumeNotBound",
            };

            let text = format!("{kind:?} {name} (spec.template) {what}; the current worker keeps running until it exists");
            return Ok(Some(Reason::new(reason, text)));
        }

        Ok(None)
    }

    /// The keys of an object, if it exists.
    async fn keys_of(&self, kind: Kind, namespace: &str, name: &str) -> Result<Option<BTreeSet<String>>, kube::Error> {
        let client = self.client.clone();
        Ok(match kind {
            Kind::Secret => {
                let secret = Api::<Secret>::namespaced(client, namespace).get_opt(name).await?;
                secret.map(|secret| secret.data.unwrap_or_default().into_keys().collect())
            }
            Kind::ConfigMap => Api::<ConfigMap>::namespaced(client, namespace).get_opt(name).await?.map(|map| {
                map.data.unwrap_or_default().into_keys().chain(map.binary_data.unwrap_or_default().into_keys()).collect()
            }),
            Kind::PersistentVolumeClaim => {
                Api::<PersistentVolumeClaim>::namespaced(client, namespace).get_metadata_opt(name).await?.map(|_| BTreeSet::new())
            }
        })
    }

    /// A digest of the values that the job reads from Secrets, if it follows any and all that it needs exist.
    pub(super) async fn secrets_digest(&self, job: &Job, spec: &StreamingJobSpec) -> Result<Option<String>, kube::Error> {
        let api = Api::<Secret>::namespaced(self.client.clone(), &job.namespace);
        let mut parts = Vec::new();
        for (name, key) in followed_secrets(spec) {
            let Some(secret) = api.get_opt(name).await? else {
                let is_optional = |reference: Reference<'_>| reference.name == name && reference.is_optional;
                if spec.template.iter().flat_map(references).any(is_optional) {
                    continue;
                }
                return Ok(None);
            };

            let mut data = secret.data.unwrap_or_default();
            data.retain(|found, _| key.is_none_or(|key| key == found));
            // The uid is a salt, so that whoever may read pods can't try passwords against the digest.
            parts.push(json!([secret.metadata.uid, data]));
        }

        Ok((!parts.is_empty()).then(|| names::hash_object(&Value::Array(parts))))
    }
}
