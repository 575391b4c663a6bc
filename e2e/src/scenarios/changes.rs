//! Valid and invalid changes to a running job, by its user and by others.

use anyhow::{Context, Result, ensure};
use serde_json::json;

use crate::install::WEBHOOK_LABEL;
use crate::job::{API_VERSION, Job, condition, endless, manifest, settled, with};
use crate::namespace::Namespace;
use crate::wait::{secs, until};

/// New SQL replaces the worker, and two workers never write at once.
pub async fn changed_sql_replaces_the_worker(ns: Namespace) -> Result<()> {
    let job = Job::apply(&ns, &manifest("changes", &endless(1))).await?;
    job.ready("Running").await?;
    job.row(2).await?;

    let before = job.get().await?;
    let (old_pod, ..) = job.incarnation().await?;
    job.patch(json!({"sql": {"inline": endless(1_000_000)}})).await?;

    let after = job.ready("Running").await?;
    let (new_pod, ..) = job.incarnation().await?;
    ensure!(old_pod != new_pod, "the pod is the same");

    let numbers = job.row(1_000_000).await?;
    ensure!(numbers.iter().all(|n| *n >= 1_000_000), "rows of the old statements: {:?}", numbers.first());
    let epoch = |job: &serde_json::Value| job.pointer("/status/deployed/epoch").and_then(serde_json::Value::as_u64);
    ensure!(epoch(&after) > epoch(&before), "the epoch went from {:?} to {:?}", epoch(&before), epoch(&after));

    // So does a memory increase.
    job.patch(json!({"resources": {"memory": "320Mi"}})).await?;
    job.ready("Running").await?;
    ensure!(job.incarnation().await?.0 != new_pod, "other resources need another pod");

    job.row(1_000_000).await?;
    Ok(())
}

/// Statements that can't be planned change nothing but the status.
pub async fn bad_sql_leaves_the_old_running(ns: Namespace) -> Result<()> {
    let job = Job::apply(&ns, &manifest("careful", &endless(1))).await?;
    job.ready("Running").await?;
    job.row(2).await?;

    let before = job.incarnation().await?;
    job.patch(json!({"sql": {"inline": "INSERT INTO out\n  SELECT nope FROM numbers;"}})).await?;

    let stalled = job.stalled(&["PlanInvalid"], "TR-").await?;
    let plan = settled(&stalled, "PlanValid")?;
    ensure!(plan.status == "False" && plan.message.contains("TR-"), "PlanValid is {plan:?}");

    let running = condition(&stalled, "Running").context("no condition Running")?;
    ensure!(running.status == "True", "the old statements should run on: {running:?}");
    ensure!(job.kstatus().await? == "Failed", "kstatus says {}", job.kstatus().await?);

    ns.event("careful", &["PlanInvalid"], "TR-").await?;
    job.keeps_writing().await?;
    ensure!(job.incarnation().await? == before, "the pod was touched: {:?}, was {before:?}", job.incarnation().await?);

    // Revert to the running SQL: healthy, and still the same pod.
    job.patch(json!({"sql": {"inline": endless(1)}})).await?;
    job.ready("Running").await?;
    ensure!(job.incarnation().await? == before, "going back restarted the pod");

    // Another that can't be planned, then one that can.
    job.patch(json!({"sql": {"inline": "SELEC 1;"}})).await?;
    job.stalled(&["PlanInvalid"], "TR-1000").await?;
    job.patch(json!({"sql": {"inline": endless(5000)}})).await?;
    job.ready("Running").await?;
    job.row(5000).await?;
    Ok(())
}

/// The webhook reports an error and its location at `kubectl apply`.
pub async fn webhook_refuses_bad_sql(ns: Namespace) -> Result<()> {
    let namespaces = kube::Api::<k8s_openapi::api::core::v1::Namespace>::all(ns.client());
    let label = json!({"metadata": {"labels": {WEBHOOK_LABEL: "yes"}}});
    namespaces.patch(ns.name(), &kube::api::PatchParams::default(), &kube::api::Patch::Merge(&label)).await?;
    let bad = manifest("typo", "CREATE TABLE numbers (n BIGINT) WITH (connector = 'datagen');\nSELECT nope FROM numbers;");

    // failurePolicy is Ignore, so invalid jobs are admitted, but only until the webhook's certificate has propagated.
    let refusal = until("the webhook refuses a bad job", secs(120), async || match ns.apply(&bad).await {
        Ok(_) => {
            ns.delete_object(API_VERSION, "StreamingJob", "typo").await?;
            anyhow::bail!("it was admitted")
        }
        Err(error) => Ok(format!("{error:#}")),
    })
    .await?;
    ensure!(refusal.contains("TR-1002"), "the refusal has no code: {refusal}");
    ensure!(refusal.contains("line 2"), "the refusal names no line: {refusal}");

    Job::apply(&ns, &manifest("right", &endless(1))).await?.ready("Running").await?;
    Ok(())
}

/// What cannot run is rejected rather than ignored: several workers or stateful upgrades without volumes.
pub async fn unsupported_specs_are_refused(ns: Namespace) -> Result<()> {
    for (name, pointer, value, word) in
        [("wide", "/replicas", json!(2), "replicas"), ("stateful", "/upgrade/mode", json!("Savepoint"), "Savepoint")]
    {
        match ns.apply(&with(manifest(name, &endless(1)), pointer, value)).await {
            // The schema or a rule may refuse it already.
            Err(error) => ensure!(format!("{error:#}").contains(word), "{name}: {error:#}"),
            Ok(_) => {
                let job = Job::named(&ns, name);
                let stalled = job.stalled(&["PlanInvalid"], word).await?;
                let plan = condition(&stalled, "PlanValid").context("no condition PlanValid")?;
                ensure!(plan.status == "False", "{name}: PlanValid is {plan:?}");
                ensure!(job.pods().await?.is_empty(), "{name} has pods");
                ns.event(name, &["PlanInvalid"], word).await?;
            }
        }
    }

    Ok(())
}

/// Other field managers conflict only if their values differ. Changes to a child object are reverted.
pub async fn other_managers(ns: Namespace) -> Result<()> {
    let wanted = manifest("shared", &endless(1));
    let job = Job::apply(&ns, &wanted).await?;
    job.ready("Running").await?;

    let before = job.incarnation().await?;
    ns.apply_as("gitops", false, &wanted).await.context("the same manifest by another manager")?;

    let other = with(wanted.clone(), "/resources/memory", json!("512Mi"));
    let error = ns.apply_as("gitops", false, &other).await.err().context("a conflicting manifest was accepted")?;
    ensure!(format!("{error:#}").contains("conflict"), "{error:#}");

    let back = job.ready("Running").await?;
    ensure!(job.incarnation().await? == before, "a second manager with the same values restarted the pod");

    // The operator never writes fields that users own.
    let managers = back.pointer("/metadata/managedFields").cloned().unwrap_or_default();
    for entry in managers.as_array().into_iter().flatten() {
        let manager = entry["manager"].as_str().unwrap_or_default();
        if manager.starts_with("tiderace-operator") {
            ensure!(entry.pointer("/fieldsV1/f:spec").is_none(), "{manager} owns fields of the spec: {entry}");
        }
    }

    // A modified child object is restored.
    let sets = ns.list("apps/v1", "StatefulSet", "tiderace.dev/job=shared").await?;
    let name = sets
        .first()
        .and_then(|s| s.pointer("/metadata/name"))
        .and_then(serde_json::Value::as_str)
        .context("no StatefulSet")?
        .to_owned();
    ns.merge("apps/v1", "StatefulSet", &name, &json!({"spec": {"replicas": 3}})).await?;

    until("the StatefulSet has one replica again", secs(60), async || {
        let set = ns.get("apps/v1", "StatefulSet", &name).await?;
        ensure!(set.pointer("/spec/replicas") == Some(&json!(1)), "it has {}", set["spec"]["replicas"]);
        Ok(())
    })
    .await?;

    let services = ns.list("v1", "Service", "tiderace.dev/job=shared").await?;
    ensure!(!services.is_empty(), "the job has no Service");

    for service in &services {
        let name = service.pointer("/metadata/name").and_then(serde_json::Value::as_str).context("no name")?;
        let uid = service.pointer("/metadata/uid").cloned();
        ns.delete_object("v1", "Service", name).await?;
        until(format!("the Service {name} is there again"), secs(60), async || {
            let service = ns.get("v1", "Service", name).await?;
            ensure!(service.pointer("/metadata/uid").cloned() != uid, "the old one is still there");
            Ok(())
        })
        .await?;
    }

    job.ready("Running").await?;
    job.keeps_writing().await
}
