//! How clients query a running job, send it rows and watch it.

use std::fmt;

use kube_derive::KubeSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::resources::MemorySize;
use crate::sql::SecretKey;

/// Who may connect to the job, and what they may do.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Default)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[non_exhaustive]
pub struct ServingSpec {
    /// Memory of worker 0 for served views and queries, taken from its state's budget. Defaults to a quarter of that budget. A
    /// change restarts the workers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory: Option<MemorySize>,

    /// The number of readers: pods that copy the views, and answer through restarts of the job. Defaults to 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(max = 32))]
    pub replicas: Option<u32>,

    /// The size of each reader. Defaults to that of a worker.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resources: Option<ReaderResources>,

    /// The server's certificate. By default the operator issues one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls: Option<ServingTls>,

    /// Who can reach the ports, as in `from` of a NetworkPolicy. Defaults to all pods of the job's namespace.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "peers_schema")]
    pub allow_from: Vec<Value>,

    /// The logins. Changes take effect without a restart.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["name".into()]))]
    pub roles: Vec<ServingRole>,
}

/// The requests and limits of a reader.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Default)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[non_exhaustive]
pub struct ReaderResources {
    /// Whole cores.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 64))]
    pub cpu: Option<u32>,

    /// Half of it is for views and queries. Further rows go to the node's disk.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory: Option<MemorySize>,
}

/// A certificate of your own.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq, Default)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[non_exhaustive]
pub struct ServingTls {
    /// Name of a Secret with the keys `tls.crt` and `tls.key`.
    #[schemars(length(min = 1, max = 253))]
    pub secret_name: String,
}

/// A login and its permissions.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[non_exhaustive]
pub struct ServingRole {
    /// The user name.
    #[schemars(length(min = 1, max = 63))]
    #[x_kube(validation = Rule::new("self.matches('^[a-z_][a-z0-9_-]*$')")
        .message("a role's name must consist of a-z, 0-9, '_' and '-', and begin with a letter or '_'"))]
    pub name: String,

    /// The key of a Secret in the job's namespace that holds the password.
    pub password_secret_ref: SecretKey,

    /// The materialized views that it may read; `*` stands for all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "names_schema")]
    pub select: Vec<String>,

    /// The webhook tables that it may send rows to; `*` stands for all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "names_schema")]
    pub insert: Vec<String>,

    /// Whether it may open the console, and see the job's plan, progress and errors. Defaults to false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub monitor: bool,
}

impl ServingRole {
    /// A role without permissions.
    #[must_use]
    pub fn new(name: String, password_secret_ref: SecretKey) -> Self {
        Self { name, password_secret_ref, select: Vec::new(), insert: Vec::new(), monitor: false }
    }
}

/// Where clients connect.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq, Default)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct ServingStatus {
    /// DNS name of the Service.
    pub host: String,
    /// Port of the PostgreSQL protocol.
    pub sql_port: u16,
    /// Port of the webhook tables and the console.
    pub https_port: u16,
    /// The ConfigMap whose key `ca.crt` verifies the server, if the operator issues its certificate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca_config_map: Option<String>,
    /// The pod that the Service selects while it does the work of worker 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub standby_pod: Option<String>,
    /// DNS name of the readers' Service.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reader_host: Option<String>,
    /// The number of readers that answer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ready_readers: Option<u32>,
}

/// A role with its password: an item of the list in [`ROLES_FILE`](crate::admin::ROLES_FILE).
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct RoleEntry {
    /// The user name.
    pub name: String,
    /// In plain text.
    pub password: String,
    /// The views that it may read.
    #[serde(default)]
    pub select: Vec<String>,
    /// The tables that it may send rows to.
    #[serde(default)]
    pub insert: Vec<String>,
    /// Whether it may watch the job.
    #[serde(default)]
    pub monitor: bool,
}

impl RoleEntry {
    /// The role of readers. No role of a manifest can have this name.
    pub const READER: &str = "tiderace.reader";

    /// The entry with which readers copy all views.
    #[must_use]
    pub fn of_readers(password: String) -> Self {
        Self { name: Self::READER.to_owned(), password, select: vec!["*".to_owned()], insert: Vec::new(), monitor: false }
    }

    /// The entry for a role of the manifest.
    #[must_use]
    pub fn new(role: &ServingRole, password: &str) -> Self {
        let ServingRole { name, select, insert, monitor, .. } = role.clone();
        Self { name, password: password.to_owned(), select, insert, monitor }
    }
}

impl fmt::Debug for RoleEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RoleEntry").field("name", &self.name).finish_non_exhaustive()
    }
}

fn peers_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
    schemars::json_schema!({
        "type": "array", "maxItems": 32, "items": {"type": "object", "x-kubernetes-preserve-unknown-fields": true},
    })
}

fn names_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
    schemars::json_schema!({"type": "array", "maxItems": 64, "items": {"type": "string", "minLength": 1, "maxLength": 128}})
}
