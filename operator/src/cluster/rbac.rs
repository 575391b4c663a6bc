//! Every permission the operator needs, in one table; the chart's roles are generated from it.

use serde_json::{Value, json};

/// Where a permission is needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// The operator's own namespace.
    Own,
    /// Every namespace with jobs.
    Jobs,
    /// The whole cluster; these permissions are optional.
    Cluster,
}

/// One line of the table.
#[derive(Clone, Copy, Debug)]
pub struct Right {
    /// Where the permission is needed.
    pub scope: Scope,
    /// API group.
    pub group: &'static str,
    /// Plural, with its subresource.
    pub resource: &'static str,
    /// The required verbs.
    pub verbs: &'static [&'static str],
    /// Why the operator needs it.
    pub why: &'static str,
}

const fn right(
    scope: Scope,
    group: &'static str,
    resource: &'static str,
    verbs: &'static [&'static str],
    why: &'static str,
) -> Right {
    Right { scope, group, resource, verbs, why }
}

/// All permissions of the operator.
pub const RIGHTS: &[Right] = &[
    right(Scope::Own, "coordination.k8s.io", "leases", &["get", "create", "update"], "leader election"),
    right(Scope::Own, "", "secrets", &["get", "create", "patch"], "the webhook's certificate"),
    right(
        Scope::Jobs,
        "tiderace.dev",
        "streamingjobs",
        &["get", "list", "watch", "patch", "delete"],
        "finalizer; ttlSecondsAfterFinished",
    ),
    right(Scope::Jobs, "tiderace.dev", "streamingjobs/status", &["patch"], "status"),
    right(Scope::Jobs, "tiderace.dev", "streamingjobs/finalizers", &["update"], "owner references that block deletion"),
    right(
        Scope::Jobs,
        "tiderace.dev",
        "streamingsnapshots",
        &["get", "list", "watch", "create", "patch", "delete"],
        "automatic snapshots; finalizer; retention",
    ),
    right(Scope::Jobs, "tiderace.dev", "streamingsnapshots/status", &["patch"], "status of snapshots"),
    right(Scope::Jobs, "apps", "statefulsets", &["get", "list", "watch", "create", "patch", "delete"], "workers"),
    right(
        Scope::Jobs,
        "batch",
        "jobs",
        &["get", "list", "watch", "create", "delete"],
        "plan checks; copying, serving and deleting snapshots",
    ),
    right(
        Scope::Jobs,
        "",
        "pods",
        &["get", "list", "watch", "create", "patch", "delete"],
        "workers; their labels; dry runs of their pods",
    ),
    right(Scope::Jobs, "", "configmaps", &["get", "list", "watch", "create", "patch", "delete"], "statements; revisions"),
    right(
        Scope::Jobs,
        "",
        "secrets",
        &["get", "list", "watch", "create", "patch"],
        "certificates; roles for serving; checking that referenced Secrets exist",
    ),
    right(
        Scope::Jobs,
        "",
        "services",
        &["get", "list", "watch", "create", "patch", "delete"],
        "pod DNS names; admin API; serving",
    ),
    right(
        Scope::Jobs,
        "",
        "serviceaccounts",
        &["get", "list", "watch", "create", "patch"],
        "the workers' service account, which has no permissions",
    ),
    right(
        Scope::Jobs,
        "",
        "persistentvolumeclaims",
        &["get", "list", "watch", "create", "patch", "delete"],
        "volumes of workers and of snapshots",
    ),
    right(Scope::Jobs, "", "resourcequotas", &["list"], "room for all workers of a change"),
    right(
        Scope::Jobs,
        "policy",
        "poddisruptionbudgets",
        &["get", "list", "watch", "create", "patch", "delete"],
        "disruption budgets",
    ),
    right(
        Scope::Jobs,
        "networking.k8s.io",
        "networkpolicies",
        &["get", "list", "watch", "create", "patch", "delete"],
        "network policies",
    ),
    right(
        Scope::Jobs,
        "monitoring.coreos.com",
        "podmonitors",
        &["get", "list", "watch", "create", "patch", "delete"],
        "monitoring.podMonitor",
    ),
    right(Scope::Jobs, "events.k8s.io", "events", &["create", "patch"], "events"),
    right(Scope::Jobs, "", "events", &["get", "list", "create", "patch"], "diagnosing pending pods"),
    right(Scope::Cluster, "storage.k8s.io", "storageclasses", &["get"], "checking that a job's StorageClass exists"),
    right(Scope::Cluster, "", "nodes", &["get", "list"], "checking that an updated worker can be scheduled; finding lost nodes"),
    right(Scope::Cluster, "", "persistentvolumes", &["get"], "the node affinity of a job's volume"),
    right(Scope::Cluster, "apiextensions.k8s.io", "customresourcedefinitions", &["get"], "checking that the CRDs are up to date"),
    right(
        Scope::Cluster,
        "admissionregistration.k8s.io",
        "validatingwebhookconfigurations",
        &["get", "patch"],
        "the webhook's CA",
    ),
];

/// The RBAC rules of a Role for `scope`.
#[must_use]
pub fn rules(scope: Scope) -> Vec<Value> {
    RIGHTS
        .iter()
        .filter(|right| right.scope == scope)
        .map(|right| json!({"apiGroups": [right.group], "resources": [right.resource], "verbs": right.verbs}))
        .collect()
}

/// The rules of all scopes: `own`, `jobs`, `cluster`.
#[must_use]
pub fn all() -> Value {
    json!({"own": rules(Scope::Own), "jobs": rules(Scope::Jobs), "cluster": rules(Scope::Cluster)})
}

/// Whether the table allows a verb on a resource (with subresource) in some scope.
#[must_use]
pub fn allows(group: &str, resource: &str, verb: &str) -> bool {
    RIGHTS.iter().any(|right| right.group == group && right.resource == resource && right.verbs.contains(&verb))
}
