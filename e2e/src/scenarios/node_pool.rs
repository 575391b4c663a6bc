//! An upgrade of a node pool, which replaces every node under a job with copies.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::chaos::{node_of, operators_off, until_schedulable};
use super::failover::{handed_back, pod, start, taken_over, until_copied};
use super::load::Load;
use super::state::{check, prepare, totals};
use super::workers::delete;
use crate::cluster::Cluster;
use crate::job::{Job, with};
use crate::namespace::Namespace;

const PODS: [&str; 3] = ["totals-0", "totals-1", "totals-2"];

/// Each node is drained and deleted before its successor comes. The workers end up apart again, so the job outlives one more loss.
pub async fn every_node_is_replaced_and_one_more_is_lost(ns: Namespace) -> Result<()> {
    let cluster = ns.cluster();
    let names = cluster.kubectl(&["get", "nodes", "-o", "jsonpath={.items[*].metadata.name}"]).await?;
    let nodes = Vec::from_iter(names.split_whitespace().map(str::to_owned));
    let outcome = replace_all(&ns, &nodes).await;

    for node in &nodes {
        bring_back(cluster, node).await?;
    }
    outcome
}

async fn replace_all(ns: &Namespace, nodes: &[String]) -> Result<()> {
    let cluster = ns.cluster();
    let servers = prepare(ns).await?;
    let (_, spares) = nodes.split_at_checked(PODS.len()).context("the cluster has too few nodes")?;
    for node in spares {
        cluster.kubectl(&["cordon", node]).await?;
    }

    let load = Load::start()?;
    let on_any_node = with(totals("", None), "/template/spec/affinity", json!({}));
    let job = start(ns, with(on_any_node, "/storage/copies", json!(2))).await?;
    until_apart(&job).await?;

    let mut successor = spares.first().context("the cluster has no spare node")?.clone();
    for name in PODS {
        let node = node_of(&pod(&job, name).await?)?;
        cluster.kubectl(&["drain", &node, "--ignore-daemonsets", "--delete-emptydir-data", "--timeout=180s"]).await?;
        cluster.run(&["node", "kill", &node]).await?;
        cluster.kubectl(&["delete", "node", &node]).await?;
        taken_over(&job, name).await?;

        bring_back(cluster, &successor).await?;
        handed_back(&job).await?;
        until_apart(&job).await?;
        successor = node;
    }

    let node = node_of(&pod(&job, PODS[0]).await?)?;
    operators_off(cluster, &node).await?;
    cluster.run(&["node", "kill", &node]).await?;
    check(load, &servers).await?;

    bring_back(cluster, &node).await?;
    handed_back(&job).await?;
    delete(&job).await
}

/// Waits for the copies, and fails unless each worker has a node of its own.
async fn until_apart(job: &Job) -> Result<()> {
    until_copied(job, PODS[1]).await?;
    let nodes = job.pods().await?.iter().map(node_of).collect::<Result<BTreeSet<_>>>()?;
    ensure!(nodes.len() == PODS.len(), "the workers are on {nodes:?}");
    Ok(())
}

/// A deleted node registers again when it starts.
async fn bring_back(cluster: &Cluster, node: &str) -> Result<()> {
    let is_known = !cluster.kubectl(&["get", "node", node, "--ignore-not-found", "-o", "name"]).await?.trim().is_empty();
    if is_known {
        cluster.kubectl(&["uncordon", node]).await?;
    }
    cluster.run(&["node", "start", node]).await?;
    until_schedulable(cluster, node).await
}
