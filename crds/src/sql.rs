//! Where a job's statements come from, and the secrets that they use.

use std::collections::BTreeMap;

use kube_derive::KubeSchema;
use serde::{Deserialize, Serialize};

/// The limit on a job's secrets, in each of the two forms.
const SECRETS_MAX: u32 = 32;
const INCLUDES_MAX: u32 = 16;

/// The job's statements: inline, or in a ConfigMap.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Default)]
#[serde(rename_all = "camelCase", from = "SqlFields")]
pub struct Sql {
    /// The SQL text.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub inline: Option<String>,

    /// A key of a ConfigMap in the job's namespace.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub config_map_key_ref: Option<ConfigMapKey>,

    /// Maps each secret name in the statements to a key of a Secret in the job's namespace. After parsing, it includes the
    /// entries of the list `secrets`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub secret_refs: BTreeMap<String, SecretKey>,
}

/// The job's statements, and the secrets that they use.
#[derive(KubeSchema, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[x_kube(
    validation = Rule::new("has(self.inline) != has(self.configMapKeyRef)")
        .message("exactly one of inline and configMapKeyRef must be given"),
    validation = Rule::new("!has(self.secrets) || !has(self.secretRefs) || self.secrets.all(one, !(one.name in self.secretRefs) || \
        (self.secretRefs[one.name].name == one.secret && self.secretRefs[one.name].key == one.key))")
        .message("secrets: a name that also appears in secretRefs must have the same Secret and key in both")
)]
struct SqlFields {
    /// The SQL text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 524_288))]
    inline: Option<String>,

    /// The key of a ConfigMap in the job's namespace that holds the SQL text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    config_map_key_ref: Option<ConfigMapKey>,

    /// Keys of ConfigMaps in the job's namespace, whose statements come before the job's own, in this order. A change of one is
    /// an edit of the job. `tiderace run` reads them from files.
    #[serde(default, skip_serializing_if = "Vec::is_empty", deserialize_with = "crate::include::refuse")]
    #[schemars(length(max = INCLUDES_MAX))]
    #[x_kube(validation = Rule::new("self.all(one, one.name.matches('^[a-z0-9][-a-z0-9.]*$') && one.key.matches('^[-._a-zA-Z0-9]+$'))")
        .message("include takes names and keys of ConfigMaps, which consist of letters, digits, '-', '.' and, in a key, '_'"))]
    include: Vec<ConfigMapKey>,

    /// Maps each secret name in the statements (`SECRET 'kafka_pw'`) to a key of a Secret in the job's namespace. The value is
    /// mounted into the workers and copied to no other object.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "secret_refs_schema")]
    #[x_kube(validation = Rule::new("self.all(name, name.matches('^[A-Za-z_][A-Za-z0-9_.-]{0,62}$'))")
        .message("secretRefs: a name must begin with a letter or '_' and consist of at most 63 letters, digits, '_', '-' and '.'"))]
    secret_refs: BTreeMap<String, SecretKey>,

    /// The same as secretRefs, but as a list, for tools such as Kustomize that rewrite Secret names by path.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = SECRETS_MAX))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["name".into()]))]
    secrets: Vec<NamedSecret>,
}

impl From<SqlFields> for Sql {
    fn from(fields: SqlFields) -> Self {
        let mut secret_refs = fields.secret_refs;
        secret_refs.extend(fields.secrets.into_iter().map(|one| (one.name, SecretKey { name: one.secret, key: one.key })));
        Self { inline: fields.inline, config_map_key_ref: fields.config_map_key_ref, secret_refs }
    }
}

/// A secret name in the statements, and the Secret that holds its value.
#[derive(KubeSchema, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct NamedSecret {
    /// The name in the statements: `kafka_pw` for `SECRET 'kafka_pw'`.
    #[schemars(length(min = 1, max = 63))]
    #[x_kube(validation = Rule::new("self.matches('^[A-Za-z_][A-Za-z0-9_.-]{0,62}$')")
        .message("secrets: a name must begin with a letter or '_' and consist of at most 63 letters, digits, '_', '-' and '.'"))]
    name: String,
    /// Name of the Secret.
    #[schemars(length(min = 1, max = 253))]
    secret: String,
    /// The key to select.
    #[schemars(length(min = 1, max = 253))]
    key: String,
}

/// A key of a ConfigMap.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ConfigMapKey {
    /// Name of the ConfigMap.
    #[schemars(length(min = 1, max = 253))]
    pub name: String,
    /// The key to select.
    #[schemars(length(min = 1, max = 253))]
    pub key: String,
}

/// A key of a Secret.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct SecretKey {
    /// Name of the Secret.
    #[schemars(length(min = 1, max = 253))]
    pub name: String,
    /// The key to select.
    #[schemars(length(min = 1, max = 253))]
    pub key: String,
}

fn secret_refs_schema(generator: &mut schemars::SchemaGenerator) -> schemars::Schema {
    schemars::json_schema!({
        "type": "object",
        "maxProperties": SECRETS_MAX,
        "additionalProperties": generator.subschema_for::<SecretKey>(),
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use serde_json::{from_value, json, to_value};

    use super::*;

    #[test]
    fn secrets_of_both_forms_are_read_as_one_map() {
        let read: Sql = from_value(json!({
            "inline": "SELECT 1",
            "secretRefs": {"a": {"name": "s", "key": "k"}},
            "secrets": [{"name": "b", "secret": "t", "key": "l"}],
        }))
        .unwrap();

        let written =
            json!({"inline": "SELECT 1", "secretRefs": {"a": {"name": "s", "key": "k"}, "b": {"name": "t", "key": "l"}}});
        assert_eq!(to_value(&read).unwrap(), written);
        assert_eq!(from_value::<Sql>(written).unwrap(), read);
    }
}
