//! Renders a snapshot's volume, and the Jobs that copy, serve and delete snapshots.
//!
//! None of them has the label `tiderace.dev/job`, by which the operator and users find a job's own objects.

use std::collections::BTreeMap;

use kube::ResourceExt;
use serde_json::{Value, json};
use tiderace_crds::admin::{ADMIN_PORT, TLS_DIRECTORY};
use tiderace_crds::v1alpha1::{DeletionPolicy, StreamingJobSpec, StreamingSnapshot};

use super::object::{KIND, id_of, pin_name_of};
use crate::model::names::{self, API_VERSION, FIELD_MANAGER, MANAGED_BY_LABEL, WORKER_CONTAINER};

/// Label with the job's name. The job's NetworkPolicy admits pods that have it.
const COPY_LABEL: &str = "tiderace.dev/snapshot-of";
/// Label with the name of the job that restores a snapshot, on the Job that serves it.
pub(crate) const RESTORE_LABEL: &str = "tiderace.dev/restore-of";
/// The label that Kubernetes gives the pods of a Job.
pub(crate) const POD_OF_LABEL: &str = "batch.kubernetes.io/job-name";

const VOLUME_DIRECTORY: &str = "/snapshot";
/// Below the volume's root, which may hold `lost+found`.
const DATA_DIRECTORY: &str = "/snapshot/data";
/// How often a failed pod is replaced. The delays double from 10 s, so a copy outlasts a restart of the worker.
const COPY_RETRIES: u32 = 4;
const DISPOSAL_RETRIES: u32 = 1;
/// How long the deletion of files in S3 may take, and so how long it can delay that of the object.
const DISPOSAL_SECONDS_MAX: u32 = 600;

pub(crate) fn copy_name(snapshot: &StreamingSnapshot) -> String {
    format!("{}-copy", id_of(snapshot))
}

pub(crate) fn disposal_name(snapshot: &StreamingSnapshot) -> String {
    format!("{}-delete", id_of(snapshot))
}

fn object(api_version: &str, kind: &str, name: &str, owner: Option<Value>, body: Value) -> Value {
    let labels =
        json!({MANAGED_BY_LABEL: FIELD_MANAGER, names::PART_OF_LABEL: names::PART_OF, "app.kubernetes.io/component": "snapshot"});
    let mut object = body;
    object["apiVersion"] = json!(api_version);
    object["kind"] = json!(kind);
    object["metadata"] = json!({"name": name, "labels": labels, "ownerReferences": Vec::from_iter(owner)});
    object
}

/// It doesn't block the owner's deletion, which would need a permission on the owner's finalizers.
fn owner(api_version: &str, kind: &str, name: &str, uid: &str) -> Option<Value> {
    Some(json!({"apiVersion": api_version, "kind": kind, "name": name, "uid": uid, "controller": true}))
}

fn owned_by(snapshot: &StreamingSnapshot) -> Option<Value> {
    owner(API_VERSION, KIND, &snapshot.name_any(), &snapshot.uid().unwrap_or_default())
}

/// A copy of a revision's ConfigMap.
pub(crate) fn config_map(snapshot: &StreamingSnapshot, data: &BTreeMap<String, String>) -> Value {
    object("v1", "ConfigMap", &id_of(snapshot), owned_by(snapshot), json!({"immutable": true, "data": data}))
}

/// The snapshot's volume claim, with a quarter to spare for the file system.
pub(crate) fn claim(snapshot: &StreamingSnapshot, job: &StreamingJobSpec) -> Value {
    let bytes = snapshot.status.as_ref().and_then(|status| status.bytes).unwrap_or(0);
    let size = format!("{}Gi", bytes.saturating_add(bytes / 4).div_ceil(1 << 30).max(1));
    let mut spec =
        json!({"accessModes": ["ReadWriteOnce"], "volumeMode": "Filesystem", "resources": {"requests": {"storage": size}}});

    let classes = [
        snapshot.spec.storage_class_name.as_ref(),
        job.snapshots.as_ref().and_then(|snapshots| snapshots.storage_class_name.as_ref()),
        job.storage.as_ref().and_then(|storage| storage.storage_class_name.as_ref()),
    ];

    if let Some(class) = classes.into_iter().flatten().next() {
        spec["storageClassName"] = json!(class);
    }

    let owner = owned_by(snapshot).filter(|_| snapshot.spec.deletion_policy != Some(DeletionPolicy::Retain));
    let mut claim = object("v1", "PersistentVolumeClaim", &id_of(snapshot), owner, json!({"spec": spec}));
    claim["metadata"]["labels"][COPY_LABEL] = json!(snapshot.spec.job_ref.name);
    claim
}

/// The template of `pod`, with `arguments`.
fn template(pod: &Value, arguments: &[&str]) -> Value {
    let metadata = json!({"labels": pod["metadata"]["labels"], "annotations": pod["metadata"]["annotations"]});
    let mut template = json!({"metadata": metadata, "spec": pod["spec"]});
    template["spec"]["containers"][0]["args"] = json!(arguments);
    template
}

fn mount(template: &mut Value, volume: Value, mount: Value) {
    for (list, item) in [("/spec/volumes", volume), ("/spec/containers/0/volumeMounts", mount)] {
        if let Some(items) = template.pointer_mut(list).and_then(Value::as_array_mut).filter(|items| !items.contains(&item)) {
            items.push(item);
        }
    }
}

/// Mounts a snapshot's volume, and the Secret that is named like the pod's Job.
fn mount_data(template: &mut Value, name: &str, claim: &str, is_read_only: bool) {
    let secret = json!({"name": "tls", "secret": {"secretName": name, "defaultMode": 0o440}});
    mount(template, secret, json!({"name": "tls", "mountPath": TLS_DIRECTORY, "readOnly": true}));
    let volume = json!({"name": "snapshot", "persistentVolumeClaim": {"claimName": claim}});
    mount(template, volume, json!({"name": "snapshot", "mountPath": VOLUME_DIRECTORY, "readOnly": is_read_only}));
}

/// The Job that pulls the pin from worker 0 into the snapshot's volume.
pub(crate) fn copy_job(snapshot: &StreamingSnapshot, pod: &Value) -> Value {
    let id = id_of(snapshot);
    let name = copy_name(snapshot);
    let job = &snapshot.spec.job_ref.name;
    let namespace = snapshot.namespace().unwrap_or_default();
    let from = format!("https://{}.{}.{namespace}.svc:{ADMIN_PORT}", names::first_pod(job), names::headless_service(job));
    let mut template =
        template(pod, &["snapshot-copy", "--from", &from, "--name", &pin_name_of(snapshot), "--to", DATA_DIRECTORY]);
    template["metadata"]["labels"][COPY_LABEL] = json!(job);
    mount_data(&mut template, &name, &id, false);
    object("batch/v1", "Job", &name, owned_by(snapshot), json!({"spec": {"backoffLimit": COPY_RETRIES, "template": template}}))
}

/// The Job that deletes a snapshot from S3. It gets what the job's `template` gives the worker, as credentials are among that.
pub(crate) fn disposal_job(snapshot: &StreamingSnapshot, uri: &str, pod: &Value, job: &StreamingJobSpec) -> Value {
    let mut template = template(pod, &["snapshot-delete", uri]);
    let user = job.pod_template().unwrap_or_default();
    let items = |list: &Value| list.as_array().cloned().unwrap_or_default();
    let worker = items(&user["spec"]["containers"]).into_iter().find(|c| c["name"] == WORKER_CONTAINER).unwrap_or_default();
    for field in ["env", "envFrom"] {
        template["spec"]["containers"][0][field] = json!(items(&worker[field]));
    }

    for wanted in items(&worker["volumeMounts"]) {
        let is_config = |volume: &Value| ["secret", "configMap", "projected"].iter().any(|kind| volume.get(kind).is_some());
        if let Some(volume) = items(&user["spec"]["volumes"]).into_iter().find(|v| v["name"] == wanted["name"] && is_config(v)) {
            mount(&mut template, volume, wanted);
        }
    }

    let spec = json!({"backoffLimit": DISPOSAL_RETRIES, "activeDeadlineSeconds": DISPOSAL_SECONDS_MAX, "template": template});
    object("batch/v1", "Job", &disposal_name(snapshot), owned_by(snapshot), json!({"spec": spec}))
}

/// The Job that serves a snapshot's volume to the workers of `job`, until it is deleted.
pub(crate) fn server_job(name: &str, job: &str, job_uid: &str, claim: &str, pod: &Value) -> Value {
    let mut template = template(pod, &["snapshot-serve", DATA_DIRECTORY]);
    mount_data(&mut template, name, claim, true);
    template["spec"]["restartPolicy"] = json!("OnFailure");
    template["spec"]["containers"][0]["readinessProbe"] = json!({"tcpSocket": {"port": ADMIN_PORT}, "periodSeconds": 1});
    let owner = owner(API_VERSION, "StreamingJob", job, job_uid);
    let mut server = object("batch/v1", "Job", name, owner, json!({"spec": {"template": template}}));
    server["metadata"]["labels"][RESTORE_LABEL] = json!(job);
    server
}

/// The Service and the NetworkPolicy of a serving Job, which owns them.
pub(crate) fn server_network(name: &str, uid: &str, job: &str) -> [Value; 2] {
    let pods = json!({POD_OF_LABEL: name});
    let ports = json!([{"port": ADMIN_PORT, "protocol": "TCP"}]);
    let service = json!({"spec": {"clusterIP": "None", "selector": pods, "ports": ports}});
    let rule = json!({"from": [{"podSelector": {"matchLabels": names::selector(job)}}], "ports": ports});
    let policy = json!({"spec": {"podSelector": {"matchLabels": pods}, "policyTypes": ["Ingress"], "ingress": [rule]}});
    let owner = owner("batch/v1", "Job", name, uid);
    [object("v1", "Service", name, owner.clone(), service), object("networking.k8s.io/v1", "NetworkPolicy", name, owner, policy)]
}

/// The certificate of a Job, which owns it.
pub(crate) fn secret(name: &str, uid: &str, data: &BTreeMap<&str, String>) -> Value {
    object("v1", "Secret", name, owner("batch/v1", "Job", name, uid), json!({"type": "Opaque", "stringData": data}))
}
