//! Fills the operator's defaults into a manifest, and keeps track of those that its revisions have.

use serde_json::{Value, json};
use tiderace_crds::v1alpha1::{Defaults, Resources, StreamingJobSpec, StreamingJobStatus};

use super::Settings;
use crate::controller::render::{forbidden_in_template, merge};
use crate::model::Job;

/// Annotation of the pods with the default image that a rollout has brought. The image itself is no part of a revision; this
/// makes a new one all the same, which can be rolled back.
const IMAGE_ANNOTATION: &str = "tiderace.dev/default-image";
/// How many sets of defaults a status has at most.
const RECORDED_MAX: usize = 4;

/// Why the operator can't start with these defaults.
pub(crate) fn invalid_defaults(defaults: &Defaults) -> Option<String> {
    if defaults.image.is_some() {
        return Some("the image is set by --default-image".to_owned());
    }
    if defaults.template.as_ref().is_some_and(|template| !template.is_object()) {
        return Some("template must be a map".to_owned());
    }
    defaults.template.as_ref().and_then(forbidden_in_template)
}

/// The defaults that the next change of a job takes.
pub(super) fn newest(settings: &Settings, image: &str, namespace: &str, status: &StreamingJobStatus) -> Defaults {
    let mut newest = match settings.namespace_defaults.get(namespace) {
        Some(own) => layered(own, &settings.defaults),
        None => settings.defaults.clone(),
    };

    // A job that has the image anyway must keep its revision.
    let lacks_image = status.deployed.as_ref().is_some_and(|deployed| deployed.image != image);
    let was_rolled_out = status.defaults.iter().any(|known| known.image.as_deref() == Some(image));
    newest.image = ((settings.is_on() && lacks_image) || was_rolled_out).then(|| image.to_owned());
    newest
}

/// The recorded defaults, with `newest` first.
pub(super) fn with_newest(recorded: &[Defaults], newest: Defaults) -> Vec<Defaults> {
    let mut all = Vec::from_iter(recorded.iter().filter(|known| **known != newest).cloned());
    if all.len() >= RECORDED_MAX {
        // The last ones are those of the revisions that have run.
        all.remove(0);
    }
    all.insert(0, newest);
    without_implied(all)
}

/// What to record for a job that no longer needs the defaults of earlier revisions.
pub(super) fn in_use(newest: &Defaults, deployed: &Defaults) -> Vec<Defaults> {
    with_newest(std::slice::from_ref(deployed), newest.clone())
}

/// The last defaults are always the empty ones.
fn without_implied(mut all: Vec<Defaults>) -> Vec<Defaults> {
    all.pop_if(|last| *last == Defaults::default());
    all
}

/// The job with `defaults` for the fields that it leaves out.
pub(super) fn fill(manifest: &Job, defaults: &Defaults) -> Job {
    let mut job = manifest.clone();
    let spec = &mut job.spec;
    let filled = layered(&fields_of(spec), defaults);
    spec.resources = filled.resources;
    spec.template = filled.template;
    spec.seccomp = filled.seccomp;
    spec.monitoring = filled.monitoring;
    spec.restart_policy = filled.restart_policy;

    if let Some(image) = defaults.image.as_ref().filter(|_| spec.image.is_none()) {
        let annotated = json!({"metadata": {"annotations": {IMAGE_ANNOTATION: image}}});
        spec.template = Some(merge(spec.template.take().unwrap_or_default(), &annotated));
    }

    job
}

/// The spec of a stored revision without what one of the `recorded` defaults has added, as far as a manifest can leave that out.
pub(crate) fn without_defaults(mut spec: StreamingJobSpec, own: &StreamingJobSpec, recorded: &[Defaults]) -> StreamingJobSpec {
    if let Some(template) = &mut spec.template {
        remove(template, &["metadata", "annotations", IMAGE_ANNOTATION]);
    }
    spec.template.take_if(|template| *template == json!({}));

    let stored = fields_of(&spec);
    let own = fields_of(own);
    let filled = Vec::from_iter(recorded.iter().map(|defaults| layered(&own, defaults)));
    if filled.iter().any(|filled| filled.resources == stored.resources) {
        spec.resources = own.resources;
    }
    if filled.iter().any(|filled| filled.template == stored.template) {
        spec.template = own.template;
    }
    if filled.iter().any(|filled| filled.seccomp == stored.seccomp) {
        spec.seccomp = own.seccomp;
    }

    spec
}

/// Removes a field, and the maps that this leaves empty.
fn remove(value: &mut Value, path: &[&str]) {
    let (Some(map), Some((key, rest))) = (value.as_object_mut(), path.split_first()) else { return };
    let Some(inner) = map.get_mut(*key) else { return };
    let was_empty = *inner == json!({});
    remove(inner, rest);
    if rest.is_empty() || (!was_empty && *inner == json!({})) {
        map.remove(*key);
    }
}

fn fields_of(spec: &StreamingJobSpec) -> Defaults {
    let mut fields = Defaults::default();
    fields.resources.clone_from(&spec.resources);
    fields.template.clone_from(&spec.template);
    fields.seccomp.clone_from(&spec.seccomp);
    fields.monitoring.clone_from(&spec.monitoring);
    fields.restart_policy.clone_from(&spec.restart_policy);
    fields
}

fn layered(over: &Defaults, under: &Defaults) -> Defaults {
    let mut all = Defaults::default();
    all.resources = combined(&over.resources, &under.resources, layered_resources);
    all.template = combined(&over.template, &under.template, layered_template);
    all.seccomp = over.seccomp.as_ref().or(under.seccomp.as_ref()).cloned();
    all.monitoring = over.monitoring.as_ref().or(under.monitoring.as_ref()).cloned();
    all.restart_policy = over.restart_policy.as_ref().or(under.restart_policy.as_ref()).cloned();
    all
}

fn combined<T: Clone>(over: &Option<T>, under: &Option<T>, combine: fn(&T, &T) -> T) -> Option<T> {
    match (over, under) {
        (Some(over), Some(under)) => Some(combine(over, under)),
        (over, under) => over.as_ref().or(under.as_ref()).cloned(),
    }
}

fn layered_resources(over: &Resources, under: &Resources) -> Resources {
    let mut all = over.clone();
    all.cpu = all.cpu.or(under.cpu);
    all.cpu_request = all.cpu_request.or_else(|| under.cpu_request.clone());
    all.memory = all.memory.or_else(|| under.memory.clone());
    all.ephemeral_storage = all.ephemeral_storage.or_else(|| under.ephemeral_storage.clone());
    all
}

fn layered_template(over: &Value, under: &Value) -> Value {
    let mut all = merge(under.clone(), over);
    keep_nulls(over, &mut all);
    all
}

/// A `null` also removes a field of the operator's own template, which comes later.
fn keep_nulls(from: &Value, to: &mut Value) {
    let (Some(from), Some(to)) = (from.as_object(), to.as_object_mut()) else { return };
    for (key, value) in from {
        keep_nulls(value, to.entry(key).or_insert(Value::Null));
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use serde_json::from_value;

    use super::*;

    #[test]
    fn each_field_comes_from_the_job_or_else_its_namespace_or_else_all_jobs() {
        let parse = |json| from_value::<Defaults>(json).unwrap();
        let all = parse(json!({
            "resources": {"cpuRequest": "100m", "memory": "256Mi"},
            "template": {"spec": {"nodeSelector": {"pool": "a", "disk": "ssd"}, "priorityClassName": "low"}},
        }));
        let namespace = parse(json!({"resources": {"memory": "512Mi"}, "template": {"spec": {"nodeSelector": {"pool": "b"}}}}));
        let job = parse(json!({"resources": {"cpu": 2}, "template": {"spec": {"priorityClassName": null}}}));

        let expected = json!({
            "resources": {"cpu": "2", "cpuRequest": "100m", "memory": "512Mi"},
            "template": {"spec": {"nodeSelector": {"pool": "b", "disk": "ssd"}, "priorityClassName": null}},
        });
        assert_eq!(json!(layered(&job, &layered(&namespace, &all))), expected);
    }

    #[test]
    fn defaults_that_no_job_could_have_are_invalid() {
        let why = |json| invalid_defaults(&from_value(json).unwrap());
        assert_eq!(why(json!({"template": {"spec": {"priorityClassName": "low"}}})), None);
        assert!(why(json!({"template": {"spec": {"hostname": "a"}}})).unwrap().contains("spec.hostname"));
        assert!(why(json!({"template": []})).is_some() && why(json!({"image": "a"})).is_some());
    }

    #[test]
    fn new_defaults_never_push_out_those_of_the_oldest_revisions() {
        let numbered = |number: u32| from_value::<Defaults>(json!({"resources": {"cpu": number}})).unwrap();
        let recorded = (1..=9).fold(Vec::new(), |recorded, number| with_newest(&recorded, numbered(number)));
        assert_eq!(recorded, [9, 3, 2, 1].map(numbered));
        assert_eq!(in_use(&Defaults::default(), &Defaults::default()), []);
    }

    #[test]
    fn a_stored_revision_goes_back_into_a_manifest_without_its_defaults() {
        let spec = |more: Value| {
            let mut spec = json!({"sql": {"inline": "SELECT 1"}});
            spec.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
            StreamingJobSpec::from_json(&spec).unwrap()
        };
        let recorded = [from_value(json!({"resources": {"cpuRequest": "100m"}})).unwrap()];
        let template = json!({"metadata": {"annotations": {IMAGE_ANNOTATION: "tiderace:2"}}});
        let stored = spec(json!({"resources": {"cpuRequest": "100m"}, "template": template}));
        assert_eq!(without_defaults(stored, &spec(json!({})), &recorded), spec(json!({})));
    }
}
