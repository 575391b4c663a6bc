//! When the cluster rejects or lacks a resource or has no capacity, a job keeps running and reports the cause.

use anyhow::{Context, Result, ensure};
use k8s_openapi::api::storage::v1::StorageClass;
use kube::ResourceExt;
use kube::api::{Api, DeleteParams, Patch, PatchParams};
use serde_json::json;

use crate::install;
use crate::job::{Job, condition, endless, http_get, manifest, with};
use crate::namespace::{MANAGER, Namespace};
use crate::wait::{secs, until};

/// Without the PodMonitor CRD, new jobs still start and running ones can be changed.
pub async fn missing_kind_stops_nothing(ns: Namespace) -> Result<()> {
    let fresh = Job::apply(&ns, &with(manifest("fresh", &endless(1)), "/monitoring", json!({"podMonitor": true}))).await?;
    let old = Job::apply(&ns, &manifest("old", &endless(1))).await?;
    old.ready("Running").await?;
    old.patch(json!({"monitoring": {"podMonitor": true}})).await?;
    old.patch(json!({"sql": {"inline": endless(1000)}})).await?;
    old.row(1000).await?;

    for job in [&fresh, &old] {
        let ready = job.ready("Running").await?;
        let warning = condition(&ready, "Warning").context("no warning about the PodMonitor")?;
        ensure!(warning.message.contains("PodMonitor"), "Warning is {warning:?}");
    }

    Ok(())
}

/// A size that the storage class can't provide is reported and can be reverted; the job is reconciled throughout.
pub async fn volume_that_cannot_grow(ns: Namespace) -> Result<()> {
    let classes = Api::<StorageClass>::all(ns.client());
    let class = json!({
        "apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": {"name": ns.name()},
        "provisioner": "tidecluster/local", "volumeBindingMode": "WaitForFirstConsumer",
    });
    classes.patch(ns.name(), &PatchParams::apply(MANAGER).force(), &Patch::Apply(&class)).await?;

    let outcome = async {
        let storage = |size: &str| json!({"storage": {"size": size, "storageClassName": ns.name()}});
        let wanted = with(manifest("fixed", &endless(1)), "/storage", storage("1Gi")["storage"].clone());
        let job = Job::apply(&ns, &wanted).await?;
        job.ready("Running").await?;
        job.patch(storage("2Gi")).await?;

        job.until("says that its volume doesn't grow", secs(60), |job| {
            let told =
                ["Warning", "Stalled"].iter().filter_map(|kind| condition(job, kind)).any(|c| c.message.contains("resize"));
            ensure!(told, "no condition says so");
            Ok(())
        })
        .await?;

        let before = job.incarnation().await?;
        ns.delete_object("apps/v1", "StatefulSet", "fixed").await?;
        until("another worker", secs(60), async || {
            ensure!(job.incarnation().await?.0 != before.0, "it is the old one");
            Ok(())
        })
        .await?;

        job.row(2).await?;
        job.patch(storage("1Gi")).await.context("the size can't be taken back")?;
        let ready = job.ready("Running").await?;
        ensure!(condition(&ready, "Warning").is_none(), "it still warns: {}", ready["status"]["conditions"]);
        Ok(())
    }
    .await;

    classes.delete(ns.name(), &DeleteParams::default()).await?;
    outcome
}

/// The plan check fits in a namespace whose limits only just allow the worker.
pub async fn check_fits_where_the_worker_does(ns: Namespace) -> Result<()> {
    let limits = json!({
        "apiVersion": "v1", "kind": "LimitRange", "metadata": {"name": "small"},
        "spec": {"limits": [{"type": "Container", "max": {"cpu": "1", "memory": "256Mi"}, "maxLimitRequestRatio": {"cpu": "4", "memory": "2"}}]},
    });
    ns.apply(&limits).await?;
    let job = Job::apply(&ns, &manifest("small", &endless(1))).await?;
    job.ready("Running").await?;
    job.row(1).await.map(drop)
}

/// Cloud roles: through annotations on the ServiceAccount that the operator creates, or through the user's own account.
pub async fn accounts_of_jobs(ns: Namespace) -> Result<()> {
    ns.apply(&json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "reader"}})).await?;
    let account = |name: &str, account| with(manifest(name, &endless(1)), "/serviceAccount", account);
    let annotated = Job::apply(&ns, &account("annotated", json!({"annotations": {"cloud.example/role": "reader"}}))).await?;
    let own = Job::apply(&ns, &account("own", json!({"name": "reader"}))).await?;
    annotated.ready("Running").await?;
    own.ready("Running").await?;

    let made = ns.get("v1", "ServiceAccount", "annotated").await?;
    ensure!(made["metadata"]["annotations"]["cloud.example/role"] == "reader", "the account is {made}");
    let runs_as = own.worker().await?.spec.and_then(|spec| spec.service_account_name);
    ensure!(runs_as.as_deref() == Some("reader"), "it runs as {runs_as:?}");

    own.delete().await?;
    own.gone(secs(60)).await?;
    ns.get("v1", "ServiceAccount", "reader").await.context("the user's account went with the job").map(drop)
}

/// The operator's metrics cover only existing jobs, so no alert fires for a deleted one.
pub async fn metrics_of_a_deleted_job_are_removed(ns: Namespace) -> Result<()> {
    let job = Job::apply(&ns, &manifest("gone", &endless(1))).await?;
    job.ready("Running").await?;
    job.delete().await?;
    job.gone(secs(60)).await?;

    let namespace = format!("job_namespace=\"{}\"", ns.name());
    until("no metric mentions the job", secs(30), async || {
        for pod in install::operator_pods(ns.cluster()).await? {
            let name = pod.name_any();
            let address = pod.status.and_then(|status| status.pod_ip).context("the operator has no address")?;
            let metrics = http_get(&address, tiderace_crds::admin::HEALTH_PORT, "/metrics").await?;
            let left = metrics.lines().filter(|line| line.contains(&namespace)).count();
            ensure!(left == 0, "{left} series of {name}");
        }
        Ok(())
    })
    .await
}
