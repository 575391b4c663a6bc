//! The CustomResourceDefinitions, generated from the types.

use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube_core::CustomResourceExt;
use serde_json::Value;

use crate::v1alpha1::{StreamingJob, StreamingSnapshot};

/// Size limit of a definition: `kubectl apply` stores what it applied in an annotation.
pub const DEFINITION_BYTES_MAX: usize = 256 * 1024;

pub(crate) fn streaming_job() -> CustomResourceDefinition {
    with_known_formats(StreamingJob::crd())
}

fn streaming_snapshot() -> CustomResourceDefinition {
    with_known_formats(StreamingSnapshot::crd())
}

/// An API server knows only the formats of signed integers, and warns about others on every apply.
fn with_known_formats(definition: CustomResourceDefinition) -> CustomResourceDefinition {
    fn visit(value: &mut serde_json::Value) {
        match value {
            serde_json::Value::Object(map) => {
                if map.get("format").is_some_and(|f| f == "uint32" || f == "uint64" || f == "uint16") {
                    map.insert("format".to_owned(), "int64".into());
                }
                for value in map.values_mut() {
                    visit(value);
                }
            }
            serde_json::Value::Array(items) => {
                for item in items.iter_mut() {
                    visit(item);
                }
            }
            _ => {}
        }
    }

    let Ok(mut value) = serde_json::to_value(&definition) else { return definition };
    visit(&mut value);
    serde_json::from_value(value).unwrap_or(definition)
}

/// Every definition that the operator needs.
#[must_use]
pub fn definitions() -> Vec<CustomResourceDefinition> {
    vec![streaming_job(), streaming_snapshot()]
}

/// The fields that this version's definition of the same name has and `installed` lacks: `spec.sql.secrets`. An API server drops them silently.
#[must_use]
pub fn missing_fields(installed: &CustomResourceDefinition) -> Vec<String> {
    fn visit(path: &str, own: &Value, installed: &Value, missing: &mut Vec<String>) {
        for (name, inner) in own["properties"].as_object().into_iter().flatten() {
            let path = if path.is_empty() { name.clone() } else { format!("{path}.{name}") };
            match installed["properties"].get(name) {
                Some(installed) => visit(&path, inner, installed, missing),
                None => missing.push(path),
            }
        }

        for inner in ["items", "additionalProperties"] {
            if let Some(own) = own.get(inner).filter(|own| own.is_object()) {
                visit(path, own, &installed[inner], missing);
            }
        }
    }

    let schema = |definition: &CustomResourceDefinition| {
        let version = definition.spec.versions.first()?;
        serde_json::to_value(version.schema.as_ref()?.open_api_v3_schema.as_ref()?).ok()
    };

    let mut missing = Vec::new();
    if let Some(own) = definitions().iter().find(|own| own.metadata.name == installed.metadata.name) {
        visit("", &schema(own).unwrap_or_default(), &schema(installed).unwrap_or_default(), &mut missing);
    }

    missing
}

/// `crds/yaml/streamingjob.yaml`: its expected contents.
pub fn streaming_job_yaml() -> Result<String, serde_saphyr::SerializeError> {
    yaml(&streaming_job(), "streaming_job")
}

/// `crds/yaml/streamingsnapshot.yaml`: its expected contents.
pub fn streaming_snapshot_yaml() -> Result<String, serde_saphyr::SerializeError> {
    yaml(&streaming_snapshot(), "streaming_snapshot")
}

fn yaml(definition: &CustomResourceDefinition, module: &str) -> Result<String, serde_saphyr::SerializeError> {
    let body = serde_saphyr::to_string(definition)?;
    Ok(format!("# Generated from crds/src/{module}.rs; run `make update` to regenerate it.\n{body}"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn checked_in_yaml_is_up_to_date() {
        for (name, wanted, definition) in [
            ("streamingjob", streaming_job_yaml().unwrap(), streaming_job()),
            ("streamingsnapshot", streaming_snapshot_yaml().unwrap(), streaming_snapshot()),
        ] {
            let path = format!("{}/yaml/{name}.yaml", env!("CARGO_MANIFEST_DIR"));
            if std::env::var_os("UPDATE").is_some() {
                std::fs::write(&path, &wanted).unwrap();
            }
            let found = std::fs::read_to_string(&path).unwrap_or_default();
            assert!(found == wanted, "crds/yaml/{name}.yaml is out of date: run make update");
            assert!(wanted.len() < DEFINITION_BYTES_MAX);
            let back: Value = serde_saphyr::from_str(&wanted).unwrap();
            assert_eq!(back, serde_json::to_value(definition).unwrap(), "the YAML says what the definition says");
        }
    }

    #[test]
    fn every_rule_is_in_the_definition() {
        let text = serde_json::to_string(&definitions()).unwrap();
        for rule in [
            "self.metadata.name.size() <= 45",
            "self.metadata.name.matches(",
            "has(self.inline) != has(self.configMapKeyRef)",
            "int(self.resources.cpu) <= self.maxParallelism",
            "quantity(string(self.cpu)).isInteger()",
            "self >= 1",
            "one.name in self.secretRefs",
            "self.matches('^[A-Za-z_]",
            "!has(self.name) || !has(self.annotations)",
            "self == oldSelf",
            "self.replicas <= self.maxParallelism",
            "self.minReplicas <= self.maxReplicas",
            "!has(self.autoscale) || (has(self.storage)",
            "self.autoscale.maxReplicas * (",
            "has(self.storage) == has(oldSelf.storage)",
            "has(self.storageClassName) == has(oldSelf.storageClassName)",
            "!has(self.copies) || self.copies <= 1",
            "self.initialBackoffSeconds <= self.maxBackoffSeconds",
            "self.all(one, one.name.matches(",
            "self.all(name, name.matches(",
            "has(self.snapshot) != has(self.uri)",
            "!has(self.uri) || !has(self.storageClassName)",
            "self.matches('^[a-z_][a-z0-9_-]*$')",
        ] {
            assert!(text.contains(rule), "{rule}");
        }

        assert_eq!(text.matches("\"rule\":").count(), 25, "a rule without a line here");
    }

    #[test]
    fn fields_missing_from_an_older_definition_are_listed() {
        let mut installed = serde_json::to_value(streaming_job()).unwrap();
        let spec = "/spec/versions/0/schema/openAPIV3Schema/properties/spec/properties";
        let fields = installed.pointer_mut(spec).unwrap().as_object_mut().unwrap();
        fields.remove("serviceAccount");
        fields["sql"]["properties"]["secrets"]["items"]["properties"].as_object_mut().unwrap().remove("key");

        let installed = serde_json::from_value(installed).unwrap();
        assert_eq!(missing_fields(&installed), ["spec.serviceAccount", "spec.sql.secrets.key"]);

        for own in definitions() {
            assert_eq!(missing_fields(&own), Vec::<String>::new());
        }
    }

    /// Two conditions of tools that wait: an object is not ready before its operator has seen it, and no default is written that may change.
    #[test]
    fn defaults_of_the_definition() {
        for definition in definitions() {
            let schema = serde_json::to_value(&definition).unwrap()["spec"]["versions"][0]["schema"]["openAPIV3Schema"].clone();
            assert_eq!(schema["properties"]["status"]["default"], serde_json::json!({"observedGeneration": -1}));
            assert!(schema.pointer("/properties/spec/properties/upgrade/properties/mode/default").is_none());
        }
    }

    #[test]
    fn formats_are_those_that_an_api_server_knows() {
        let text = serde_json::to_string(&definitions()).unwrap();
        assert!(!text.contains("\"format\":\"uint"), "{text}");
    }

    /// The API server refuses rules whose cost it can't bound, and an unbounded text is a way to fill etcd.
    #[test]
    fn every_text_list_and_map_is_bounded() {
        fn visit(path: &str, schema: &Value) {
            let bounded = |key: &str| assert!(schema.get(key).is_some(), "{path} lacks {key}");
            let free_text = schema["type"] == "string" && schema.get("enum").is_none();
            if free_text || schema["x-kubernetes-int-or-string"] == true {
                bounded("maxLength");
            }

            match schema["type"].as_str() {
                Some("array") => bounded("maxItems"),
                Some("object") if schema.get("additionalProperties").is_some() => bounded("maxProperties"),
                Some("integer" | "number") => {
                    bounded("minimum");
                    bounded("maximum");
                }
                _ => {}
            }

            for (name, property) in schema["properties"].as_object().into_iter().flatten() {
                visit(&format!("{path}.{name}"), property);
            }

            for inner in ["items", "additionalProperties"] {
                if let Some(inner) = schema.get(inner).filter(|s| s.is_object()) {
                    visit(&format!("{path}[]"), inner);
                }
            }
        }

        for definition in definitions() {
            let definition = serde_json::to_value(definition).unwrap();
            visit("spec", &definition["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["spec"]);
        }
    }
}
