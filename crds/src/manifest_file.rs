//! A file of Kubernetes objects with any number of jobs, as `kustomize build` writes it.

use std::collections::HashMap;
use std::fmt;

use crate::manifest::{KIND, Manifest, invalid_whitespace, no_job};
use crate::problem::{ManifestError, Problem, Problems};
use crate::v1alpha1::ConfigMapKey;
use crate::yaml::{Node, Value};

/// Size limit of a file with several jobs.
pub const MANIFEST_FILE_BYTES_MAX: usize = 16 << 20;

/// The parsed objects of a file. Its jobs are validated one by one, so that an error in one hides no other.
#[derive(Debug)]
pub struct ManifestFile<'a> {
    pub(crate) yaml: &'a str,
    jobs: Vec<Node>,
    /// What it has instead, if it has no job.
    no_job: Option<Problem>,
    /// By name.
    config_maps: HashMap<String, Vec<Node>>,
}

/// What tells a job from the others of its file.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct JobName {
    /// `metadata.namespace`.
    pub namespace: Option<String>,
    /// `metadata.name`.
    pub name: String,
}

impl fmt::Display for JobName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.namespace {
            Some(namespace) => write!(f, "{namespace}/{}", self.name),
            None => f.write_str(&self.name),
        }
    }
}

impl<'a> ManifestFile<'a> {
    /// Parses one or more YAML documents.
    pub fn parse(yaml: &'a str) -> Result<Self, ManifestError> {
        if yaml.len() > MANIFEST_FILE_BYTES_MAX {
            let message = format!("the file is larger than the limit of {MANIFEST_FILE_BYTES_MAX} bytes");
            return Err(Problem { message, hint: None, place: None }.into());
        }

        let documents = Node::parse_all(yaml).map_err(|error| {
            let place = Problems::new(yaml).position(error.span.start);
            Problem { message: error.message, hint: invalid_whitespace(yaml, place.line), place: Some(place) }
        })?;

        let (jobs, others): (Vec<&Node>, Vec<&Node>) = documents.iter().flat_map(objects).partition(|object| is_job(object));
        let no_job = jobs.is_empty().then(|| no_job(&documents, &others));

        let mut config_maps = HashMap::<String, Vec<Node>>::new();
        for map in others.into_iter().filter(|object| object.get("kind").and_then(Node::text) == Some("ConfigMap")) {
            config_maps.entry(metadata(map, "name").unwrap_or_default().to_owned()).or_default().push(map.clone());
        }

        Ok(Self { yaml, jobs: jobs.into_iter().cloned().collect(), no_job, config_maps })
    }

    /// Validates its job, and fails if it has none or several.
    pub fn only_job(&self) -> Result<Manifest, ManifestError> {
        let several = self.jobs.get(1).map(|second| Problem {
            message: format!("expected one {KIND}, found {}", self.jobs.len()),
            hint: Some("several can be checked, and compared with another file of manifests".to_owned()),
            place: Some(Problems::new(self.yaml).position(second.span.start)),
        });
        several.or_else(|| self.no_job.clone()).map_or_else(|| self.job(0), |problem| Err(problem.into()))
    }

    /// The names of its jobs, in their order.
    #[must_use]
    pub fn names(&self) -> Vec<JobName> {
        let name = |job| JobName {
            namespace: metadata(job, "namespace").map(str::to_owned),
            name: metadata(job, "name").unwrap_or_default().to_owned(),
        };
        self.jobs.iter().map(name).collect()
    }

    /// Validates the job at an index of [`Self::names`].
    pub fn job(&self, index: usize) -> Result<Manifest, ManifestError> {
        let node = &self.jobs[index];
        let is_same = |other: &Node| ["name", "namespace"].iter().all(|field| metadata(other, field) == metadata(node, field));
        if self.jobs[..index].iter().any(is_same) {
            return Err(Problem {
                message: "an earlier job of the file has the same name and namespace".to_owned(),
                hint: Some("applying the file would replace that job by this one: rename one of them".to_owned()),
                place: Some(Problems::new(self.yaml).position(node.span.start)),
            }
            .into());
        }

        Manifest::of(self, node)
    }

    /// The text of a key of a ConfigMap that `job` can read. An object without a namespace may be applied to any.
    pub(crate) fn text_for(&self, job: &Node, at: &ConfigMapKey) -> Option<String> {
        let namespace = metadata(job, "namespace");
        let maps = self.config_maps.get(&at.name)?;
        let in_same = maps.iter().filter(|map| metadata(map, "namespace") == namespace);
        let in_any = maps.iter().filter(|map| namespace.is_none() || metadata(map, "namespace").is_none());
        in_same.chain(in_any).find_map(|map| map.get("data")?.get(&at.key)?.string()).map(str::to_owned)
    }
}

fn metadata<'a>(object: &'a Node, field: &str) -> Option<&'a str> {
    object.get("metadata")?.get(field)?.text()
}

/// The objects of a document: those of a list, as `kubectl get -o yaml` writes it, or itself.
fn objects(document: &Node) -> Vec<&Node> {
    let is_list = document.get("kind").and_then(Node::text).is_some_and(|kind| kind.ends_with("List"));
    match document.get("items").map(|items| &items.value) {
        Some(Value::List { items, .. }) if is_list => items.iter().collect(),
        _ => vec![document],
    }
}

/// An object of our group with an unknown kind counts, so that its misspelling is reported.
fn is_job(object: &Node) -> bool {
    let text = |key| object.get(key).and_then(Node::text);
    let is_ours = text("apiVersion").is_some_and(|version| version.starts_with("tiderace.dev/"));
    text("kind").is_some_and(|kind| kind.eq_ignore_ascii_case(KIND)) || (is_ours && text("kind") != Some("StreamingSnapshot"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use serde_json::json;

    use super::*;

    #[test]
    fn each_job_reads_the_config_maps_of_its_namespace_and_has_its_own_errors() {
        let job = |namespace: &str, replicas: i32| {
            let sql = json!({"include": [{"name": "team", "key": "a.sql"}], "configMapKeyRef": {"name": "team", "key": "b.sql"}});
            json!({
                "apiVersion": "tiderace.dev/v1alpha1", "kind": KIND, "metadata": {"name": "orders", "namespace": namespace},
                "spec": {"sql": sql, "replicas": replicas},
            })
        };
        let map = |namespace: &str| {
            let data = json!({"a.sql": format!("-- {namespace}"), "b.sql": "SELECT 1"});
            json!({"kind": "ConfigMap", "metadata": {"name": "team", "namespace": namespace}, "data": data})
        };
        let snapshot = json!({"apiVersion": "tiderace.dev/v1alpha1", "kind": "StreamingSnapshot"});
        let objects = [map("shop"), map("ads"), snapshot, job("ads", 1), job("shop", 0), job("other", 1), job("ads", 1)];
        let yaml = objects.map(|object| object.to_string()).join("\n---\n");

        let file = ManifestFile::parse(&yaml).unwrap();
        let names = Vec::from_iter(file.names().iter().map(ToString::to_string));
        assert_eq!(names, ["ads/orders", "shop/orders", "other/orders", "ads/orders"]);

        let first = file.job(0).unwrap();
        assert_eq!((first.included, first.statements), (vec![Some("-- ads".to_owned())], Some("SELECT 1".to_owned())));
        assert!(file.job(1).unwrap_err().problems[0].message.contains("replicas must be 1 or more"));
        assert_eq!(file.job(2).unwrap().included, [None]);
        assert!(file.job(3).unwrap_err().problems[0].message.contains("the same name and namespace"));
    }
}
