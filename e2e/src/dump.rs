//! Diagnostics saved when a scenario fails: objects, events and logs.

use std::fmt::Write as _;
use std::path::PathBuf;

use anyhow::Result;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use kube::api::{Api, ListParams, LogParams};

use crate::cluster::{Cluster, cache};
use crate::install::OPERATOR_NAMESPACE;
use crate::namespace::Namespace;

/// How many lines of a log go into a dump.
const LOG_LINES_MAX: i64 = 2000;

/// Dumps the scenario's namespace and the operator's log to a folder outside the checkout, and returns its path.
pub async fn write(ns: &Namespace) -> Result<PathBuf> {
    let folder = cache()?.join("failures").join(ns.name());
    if folder.exists() {
        std::fs::remove_dir_all(&folder)?;
    }
    std::fs::create_dir_all(&folder)?;

    for kinds in [
        "streamingjobs.tiderace.dev",
        "streamingsnapshots.tiderace.dev",
        "pods",
        "statefulsets,services,configmaps,serviceaccounts,persistentvolumeclaims,poddisruptionbudgets,networkpolicies,controllerrevisions,jobs",
    ] {
        let name = kinds.split([',', '.']).next().unwrap_or(kinds);
        let text =
            text_of(ns.cluster().kubectl(&["-n", ns.name(), "get", kinds, "-o", "yaml", "--show-managed-fields=false"]).await);
        std::fs::write(folder.join(format!("{name}.yaml")), text)?;
    }

    let events = text_of(ns.cluster().kubectl(&["-n", ns.name(), "events"]).await);
    std::fs::write(folder.join("events.txt"), events)?;
    let nodes = text_of(ns.cluster().kubectl(&["get", "nodes,pv", "-o", "wide"]).await);
    std::fs::write(folder.join("nodes.txt"), nodes)?;

    for namespace in [ns.name(), OPERATOR_NAMESPACE] {
        for (name, log) in logs(ns.cluster(), namespace).await {
            std::fs::write(folder.join(format!("{namespace}.{name}.log")), log)?;
        }
    }

    Ok(folder)
}

/// Summarizes the namespace's jobs for the terminal.
pub async fn summary(ns: &Namespace) -> String {
    let mut text = String::new();
    for what in [&["get", "streamingjobs,pods", "-o", "wide"][..], &["events"]] {
        let out = text_of(ns.cluster().kubectl(&[&["-n", ns.name()], what].concat()).await);
        let lines: Vec<_> = out.lines().collect();
        for line in &lines[lines.len().saturating_sub(25)..] {
            let _ = writeln!(text, "    {line}"); // writing to a String cannot fail
        }
    }

    text
}

/// The last logs of all containers of a namespace, those before a restart too.
async fn logs(cluster: &Cluster, namespace: &str) -> Vec<(String, String)> {
    let api = Api::<Pod>::namespaced(cluster.client(), namespace);
    let Ok(pods) = api.list(&ListParams::default()).await else { return Vec::new() };

    let mut found = Vec::new();
    for pod in &pods {
        for previous in [false, true] {
            let parameters = LogParams { previous, tail_lines: Some(LOG_LINES_MAX), timestamps: true, ..LogParams::default() };
            if let Ok(log) = api.logs(&pod.name_any(), &parameters).await {
                found.push((format!("{}{}", pod.name_any(), if previous { ".previous" } else { "" }), log));
            }
        }
    }

    found
}

/// A command's output or error.
fn text_of(outcome: Result<String>) -> String {
    outcome.unwrap_or_else(|error| format!("{error:#}\n"))
}
