//! Propagates a job's labels to its objects, since users rely on them for selection, grouping and billing.
//!
//! They are not part of a revision, and change in place: neither a new operator nor a changed label restarts a worker. An
//! annotation lists the propagated labels, so that only those are removed when the job drops them.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value, json};

use crate::model::names::{INHERITED_ANNOTATION, PART_OF, PART_OF_LABEL, VERSION_LABEL};

/// Label domains that Kubernetes and pruning tools use to mark ownership. With such a label, a tool would mistake the job's
/// Service for an obsolete object of its own.
const OWNERS: [&str; 10] = [
    "argoproj.io",
    "cattle.io",
    "configsync.gke.io",
    "fluxcd.io",
    "helm.sh",
    "k14s.io",
    "k8s.io",
    "kubernetes.io",
    "tiderace.dev",
    "x-k8s.io",
];
/// Labels that applications' Services and disruption budgets commonly select on. Workers must not match those selectors.
const SELECTING: [&str; 5] = ["app", "component", "k8s-app", "name", "run"];

/// Whether a label of a job is propagated.
#[must_use]
pub fn is_inherited(name: &str) -> bool {
    let domain = name.split_once('/').map_or("", |(domain, _)| domain);
    let is_of = |owner: &str| domain.strip_suffix(owner).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'));
    name == PART_OF_LABEL || !OWNERS.into_iter().any(is_of)
}

/// The labels that a job propagates.
#[derive(Clone, Copy, Debug, Default)]
pub struct JobLabels<'a> {
    labels: Option<&'a BTreeMap<String, String>>,
    version: Option<&'a str>,
}

impl<'a> JobLabels<'a> {
    /// The labels of a job that runs an image.
    #[must_use]
    pub fn new(labels: &'a BTreeMap<String, String>, image: &'a str) -> Self {
        Self { labels: Some(labels), version: version(image) }
    }

    /// The merge patch that brings the labels in an object's or pod's `metadata` up to date. Labels set by others are kept.
    #[must_use]
    pub fn change(self, metadata: &Value, is_pod: bool) -> Option<Value> {
        let text = |part: &str, name: &str| metadata[part][name].as_str();
        let recorded = text("annotations", INHERITED_ANNOTATION).unwrap_or_default();
        let before: BTreeSet<&str> = recorded.split(',').filter(|name| !name.is_empty()).collect();
        let is_free = |name: &str| {
            let found = text("labels", name);
            before.contains(name) || found.is_none() || (name == PART_OF_LABEL && found == Some(PART_OF))
        };

        let own = self.labels.into_iter().flatten().map(|(name, value)| (name.as_str(), value.as_str()));
        let own = own.filter(|(name, _)| is_inherited(name) && !(is_pod && SELECTING.contains(name)));
        let all = own.chain(self.version.map(|version| (VERSION_LABEL, version)));
        let wanted: BTreeMap<&str, &str> = all.filter(|(name, _)| is_free(name)).collect();
        let new = wanted.iter().filter(|(name, value)| text("labels", name) != Some(**value));

        let mut labels: Map<String, Value> = new.map(|(name, value)| ((*name).to_owned(), json!(value))).collect();
        for name in before.into_iter().filter(|name| !wanted.contains_key(name)) {
            labels.insert(name.to_owned(), if name == PART_OF_LABEL { json!(PART_OF) } else { Value::Null });
        }

        let names = wanted.into_keys().collect::<Vec<_>>().join(",");
        if labels.is_empty() && names == recorded {
            return None;
        }

        let names = if names.is_empty() { Value::Null } else { json!(names) };
        Some(json!({"labels": labels, "annotations": {INHERITED_ANNOTATION: names}}))
    }

    /// Writes the labels into the metadata of a rendered object.
    pub fn put(self, metadata: &mut Value, is_pod: bool) {
        let change = self.change(metadata, is_pod).unwrap_or_default();
        for part in ["labels", "annotations"] {
            for (name, value) in change[part].as_object().into_iter().flatten().filter(|(_, value)| !value.is_null()) {
                metadata[part][name] = value.clone();
            }
        }
    }
}

/// The version from an image's tag, if it is a valid label value.
fn version(image: &str) -> Option<&str> {
    let name = image.split('@').next()?.rsplit('/').next()?;
    let (_, tag) = name.split_once(':')?;
    let is_plain = |c: u8| c.is_ascii_alphanumeric();
    let is_value = tag.len() <= 63 && tag.bytes().all(|c| is_plain(c) || matches!(c, b'-' | b'_' | b'.'));
    let ends_are_plain = tag.bytes().next().is_some_and(is_plain) && tag.bytes().last().is_some_and(is_plain);
    (is_value && ends_are_plain).then_some(tag)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn labels(all: &[(&str, &str)]) -> BTreeMap<String, String> {
        all.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    }

    #[test]
    fn labels_that_say_whose_an_object_is_are_not_passed_on() {
        for name in ["team", "example.com/cost-center", "app.kubernetes.io/part-of", "mykubernetes.io/x"] {
            assert!(is_inherited(name), "{name}");
        }

        for name in [
            "app.kubernetes.io/instance",
            "app.kubernetes.io/managed-by",
            "applyset.kubernetes.io/part-of",
            "argocd.argoproj.io/instance",
            "kustomize.toolkit.fluxcd.io/name",
            "helm.sh/chart",
            "kapp.k14s.io/app",
            "objectset.rio.cattle.io/hash",
            "kueue.x-k8s.io/queue-name",
            "tiderace.dev/job",
        ] {
            assert!(!is_inherited(name), "{name}");
        }
    }

    #[test]
    fn labels_come_change_and_go_and_those_of_others_stay() {
        let mut metadata = json!({"labels": {"app.kubernetes.io/part-of": "tiderace", "color": "red"}});
        let first = labels(&[("team", "a"), ("color", "blue"), ("app", "shop"), ("app.kubernetes.io/part-of", "shop")]);
        JobLabels::new(&first, "tiderace:1.2").put(&mut metadata, true);

        let expected =
            json!({"app.kubernetes.io/part-of": "shop", "app.kubernetes.io/version": "1.2", "color": "red", "team": "a"});
        assert_eq!(metadata["labels"], expected, "no `app` for a pod");
        assert_eq!(JobLabels::new(&first, "tiderace:1.2").change(&metadata, true), None);

        let change = JobLabels::new(&labels(&[("team", "b")]), "tiderace@sha256:0").change(&metadata, true);
        let gone = json!({"app.kubernetes.io/part-of": "tiderace", "app.kubernetes.io/version": null, "team": "b"});
        assert_eq!(change, Some(json!({"labels": gone, "annotations": {"tiderace.dev/inherited-labels": "team"}})));

        let none = JobLabels::default().change(&metadata, true).unwrap_or_default();
        assert_eq!(none["annotations"]["tiderace.dev/inherited-labels"], Value::Null);
        assert_eq!(JobLabels::default().change(&json!({"labels": {"a": "b"}}), false), None);
    }

    #[test]
    fn a_tag_tells_the_version() {
        for (image, expected) in [
            ("ghcr.io/tiderace/tiderace:0.1.0", Some("0.1.0")),
            ("registry:5000/tiderace", None),
            ("registry:5000/tiderace:v2@sha256:00", Some("v2")),
            ("tiderace@sha256:00", None),
            ("tiderace:_odd", None),
        ] {
            assert_eq!(version(image), expected, "{image}");
        }
    }
}
