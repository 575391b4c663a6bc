//! Compares a pod as the cluster admitted it with what its job asks for. Admission policies and templates can change both.

use std::path::Path;

use k8s_openapi::api::core::v1::{Container, Pod};
use kube::ResourceExt;
use tiderace_crds::admin::{EPOCH_VARIABLE, JOB_UID_VARIABLE, WORK_DIRECTORY};
use tiderace_crds::quantity;
use tiderace_crds::v1alpha1::StreamingJobSpec;

use crate::controller::decide::Reason;
use crate::controller::render::{amounts_of, has_shared_checkpoints};
use crate::model::names::{EPOCH_LABEL, JOB_LABEL, WORKER_CONTAINER};

fn worker(pod: &Pod) -> Option<&Container> {
    pod.spec.as_ref()?.containers.iter().find(|container| container.name == WORKER_CONTAINER)
}

/// What admission took from a rendered pod that the operator cannot manage it without.
pub(crate) fn broken_part(rendered: &Pod, admitted: &Pod) -> Option<String> {
    let is_changed = |label: &&str| rendered.labels().get(*label) != admitted.labels().get(*label);
    if let Some(label) = [JOB_LABEL, EPOCH_LABEL, "app.kubernetes.io/name"].into_iter().find(is_changed) {
        return Some(format!("the label {label}"));
    }

    let wanted = worker(rendered)?;
    let Some(found) = worker(admitted) else { return Some(format!("the container {WORKER_CONTAINER}")) };

    // Tools that inject secrets put their own program in front of the arguments.
    if !found.args.as_deref().unwrap_or_default().ends_with(wanted.args.as_deref().unwrap_or_default()) {
        return Some("the worker's arguments".to_owned());
    }

    // The last of several variables with one name counts.
    let value = |container: &Container, name: &str| container.env.as_ref()?.iter().rfind(|v| v.name == name)?.value.clone();
    let name = [EPOCH_VARIABLE, JOB_UID_VARIABLE].into_iter().find(|name| value(wanted, name) != value(found, name))?;
    Some(format!("the variable {name}"))
}

/// Warnings about a worker's pod that was rendered from `spec` and `image`.
pub(super) fn warnings(pod: &Pod, spec: &StreamingJobSpec, image: &str) -> Vec<Reason> {
    let Some(container) = worker(pod) else { return Vec::new() };
    let mut changes = changed_limits(container, spec);
    if let Some(found) = container.image.as_deref().filter(|found| version(found) != version(image)) {
        // A digest in place of the tag tells nothing about the version.
        changes.extend(version(found).map(|_| format!("the image {found} instead of {image}")));
    }

    let changed = (!changes.is_empty()).then(|| {
        let name = pod.name_any();
        let changes = changes.join(" and ");
        Reason::new("PodChanged", format!("pod {name} has {changes}: an admission policy or a person has changed it"))
    });
    changed.into_iter().chain(volatile_checkpoints(pod, container, spec)).collect()
}

fn changed_limits(container: &Container, spec: &StreamingJobSpec) -> Vec<String> {
    let wanted = amounts_of(spec);
    let limits = container.resources.as_ref().and_then(|resources| resources.limits.as_ref());
    let lowered = |name: &str| {
        let found = &limits?.get(name)?.0;
        let wanted = wanted[name].as_str()?;
        let is_lower = quantity::thousandths(found)? < quantity::thousandths(wanted)?;
        is_lower.then(|| format!("a {name} limit of {found} instead of {wanted}"))
    };
    ["cpu", "memory"].into_iter().filter_map(lowered).collect()
}

/// An image's tag, which stays the same when it is pulled from a mirror.
fn version(image: &str) -> Option<&str> {
    let name = image.rsplit('/').next()?.split('@').next()?;
    name.split_once(':').map(|(_, tag)| tag)
}

/// Warns if the job's checkpoints are on a volume that ends with the pod.
fn volatile_checkpoints(pod: &Pod, container: &Container, spec: &StreamingJobSpec) -> Option<Reason> {
    let configured = spec.config.get("checkpoint.directory").map(String::as_str);
    let directory = configured.or(spec.storage.as_ref().map(|_| "checkpoints")).filter(|_| !has_shared_checkpoints(spec))?;
    let directory = Path::new(WORK_DIRECTORY).join(directory);
    let mounts = container.volume_mounts.iter().flatten().filter(|mount| directory.starts_with(&mount.mount_path));
    let mount = mounts.max_by_key(|mount| mount.mount_path.len())?;
    let volume = pod.spec.as_ref()?.volumes.as_ref()?.iter().find(|volume| volume.name == mount.name)?;

    (volume.empty_dir.is_some() || volume.ephemeral.is_some()).then(|| {
        let message = format!(
            "the checkpoints in {} are on the volume {}, which is deleted with pod {}: keep them on the volume of spec.storage, \
             or in S3",
            directory.display(),
            volume.name,
            pod.name_any()
        );
        Reason::new("StateNotDurable", message)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mirror_or_a_digest_is_the_same_version() {
        for image in ["tiderace:1", "mirror.example.com:5000/ghcr/tiderace:1", "ghcr.io/tiderace:1@sha256:abc"] {
            assert_eq!(version(image), Some("1"), "{image}");
        }
        assert_eq!((version("localhost:5000/tiderace"), version("tiderace@sha256:abc")), (None, None));
    }
}
