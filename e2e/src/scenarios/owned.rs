//! Deleted objects that a job owns are recreated at once, without disturbing the worker.

use anyhow::{Context, Result, ensure};
use kube::ResourceExt;
use kube::api::{Api, DeleteParams};
use serde_json::json;

use super::plugin::{has, printed};
use crate::job::{Job, READY, endless, manifest};
use crate::namespace::Namespace;
use crate::wait::{secs, until};

/// Every kind that the operator creates, with its name for the job `owner`. The StatefulSet is tested separately.
const OWNED: [(&str, &str, &str); 8] = [
    ("v1", "Secret", "owner-worker-tls"),
    ("v1", "Secret", "owner-ca"),
    ("v1", "ServiceAccount", "owner"),
    ("v1", "Service", "owner-workers"),
    ("v1", "Service", "owner-api"),
    ("networking.k8s.io/v1", "NetworkPolicy", "owner"),
    ("policy/v1", "PodDisruptionBudget", "owner"),
    ("v1", "ConfigMap", ""),
];

/// Each deleted object is recreated, which takes a watch: the next resync is hours away.
pub async fn deleted_objects_come_back(ns: Namespace) -> Result<()> {
    let job = Job::apply(&ns, &manifest("owner", &endless(1))).await?;
    let ready = job.ready("Running").await?;
    job.row(2).await?;

    let revision = ready.pointer("/status/deployed/revision").and_then(|r| r.as_str()).context("no revision")?.to_owned();
    let before = job.incarnation().await?;

    for (api_version, kind, name) in OWNED {
        let name = if name.is_empty() { revision.as_str() } else { name };
        let api = ns.api(api_version, kind);
        let old = api.get(name).await.with_context(|| format!("the {kind} {name}"))?.uid();
        api.delete(name, &DeleteParams::default()).await?;
        until(format!("the {kind} {name} is there again"), READY, async || {
            let new = api.get(name).await?.uid();
            ensure!(new.is_some() && new != old, "it is the old one");
            Ok(())
        })
        .await?;
    }

    job.ready("Running").await?;
    ensure!(job.incarnation().await? == before, "the worker was restarted");
    job.keeps_writing().await?;

    // Modified rather than deleted: a policy that allows all ingress.
    let wanted = ns.get("networking.k8s.io/v1", "NetworkPolicy", "owner").await?["spec"].clone();
    ns.merge("networking.k8s.io/v1", "NetworkPolicy", "owner", &json!({"spec": {"ingress": [{}]}})).await?;

    until("the NetworkPolicy is as it was", READY, async || {
        let policy = ns.get("networking.k8s.io/v1", "NetworkPolicy", "owner").await?;
        ensure!(policy["spec"] == wanted, "it has {}", policy["spec"]);
        Ok(())
    })
    .await?;

    // Delete the StatefulSet, first with its pods and then orphaning them.
    let sets = Api::<k8s_openapi::api::apps::v1::StatefulSet>::namespaced(ns.client(), ns.name());
    sets.delete("owner", &DeleteParams::default()).await?;

    until("another worker", secs(90), async || {
        ensure!(job.incarnation().await?.0 != before.0, "it is the old one");
        Ok(())
    })
    .await?;

    job.ready("Running").await?;
    job.row(2).await?;
    let around = job.incarnation().await?;
    let old_set = sets.get("owner").await?.uid();

    sets.delete(
        "owner",
        &DeleteParams { propagation_policy: Some(kube::api::PropagationPolicy::Orphan), ..DeleteParams::default() },
    )
    .await?;
    until("the StatefulSet is there again", READY, async || sets.get("owner").await.map(drop).map_err(Into::into)).await?;

    // The pod belongs to the old StatefulSet, is orphaned, and is then adopted by the new one.
    until("the same worker belongs to the new StatefulSet", secs(60), async || {
        let set = sets.get("owner").await?.uid();
        let pod = job.worker().await?;
        ensure!(set != old_set, "the old StatefulSet still exists");
        ensure!(pod.owner_references().iter().any(|owner| Some(&owner.uid) == set.as_ref()), "it isn't adopted yet");
        ensure!(job.incarnation().await? == around, "a StatefulSet that went without its pods took the worker along");
        Ok(())
    })
    .await?;

    job.ready("Running").await?;
    ensure!(job.pods().await?.len() == 1, "{} workers", job.pods().await?.len());
    Ok(())
}

/// A changed Secret takes effect only when the worker restarts. Changed SQL in a ConfigMap, also an included one, updates the job.
pub async fn changed_secret_and_statements(ns: Namespace) -> Result<()> {
    let secret = |value: &str| json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "cred"}, "stringData": {"password": value}});
    let statements = |first: u64| json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "statements"}, "data": {"job.sql": endless(first)}});
    ns.apply(&secret("one")).await?;
    ns.apply(&statements(1)).await?;

    let mut manifest = manifest("reads", "");
    manifest["spec"]["sql"] = json!({
        "configMapKeyRef": {"name": "statements", "key": "job.sql"}, "secretRefs": {"pw": {"name": "cred", "key": "password"}},
    });

    let job = Job::apply(&ns, &manifest).await?;
    job.ready("Running").await?;
    job.row(2).await?;

    let before = job.incarnation().await?;
    ns.apply(&secret("two")).await?;
    job.keeps_writing().await?;
    ensure!(job.incarnation().await? == before, "a changed Secret restarted the worker");

    ns.apply(&statements(50_000)).await?;
    until("the changed statements run", secs(90), async || {
        let now = job.incarnation().await?;
        ensure!(now.0 != before.0, "it is the old worker");
        Ok(())
    })
    .await?;

    job.ready("Running").await?;
    job.row(50_000).await?;

    manifest["spec"]["sql"] =
        json!({"include": [{"name": "statements", "key": "job.sql"}], "inline": "CREATE VIEW own AS SELECT 1"});
    Job::apply(&ns, &manifest).await?;
    job.ready("Running").await?;
    ns.apply(&statements(90_000)).await?;
    job.row(90_000).await?;
    job.ready("Running").await?;

    manifest["spec"]["sql"]["inline"] = json!("CREATE VIEW own AS SELECT * FROM numbers");
    // The job has no checkpoints, so any edit drops its state.
    for (command, code) in [("check", 0), ("diff", 3)] {
        has(&printed(&ns, &[command, "-f", "-"], Some(manifest.to_string()), code).await?, &["reads: valid"])?;
    }

    has(
        &printed(&ns, &["rollback", "reads", "--allow-dropped-state"], None, 0).await?,
        &["the old SQL goes into spec.sql.inline"],
    )?;
    job.row(50_000).await?;
    Ok(())
}

/// Foreign objects whose names collide with a job's are reported, and are intact after the job is deleted.
pub async fn objects_of_others_outlive_the_job(ns: Namespace) -> Result<()> {
    let set = json!({
        "apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": "web"},
        "spec": {"replicas": 1, "serviceName": "web", "selector": {"matchLabels": {"a": "web"}}, "template": {
            "metadata": {"labels": {"a": "web"}}, "spec": {"containers": [{"name": "c", "image": crate::install::WORKER_IMAGE}]},
        }},
    });
    ns.apply(&set).await?;
    ns.apply(&json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "kafka-ca"}, "stringData": {"ca.crt": "mine"}}))
        .await?;

    // Every namespace has the ServiceAccount `default`.
    let theirs = [
        ("web", "apps/v1", "StatefulSet", "web"),
        ("kafka", "v1", "Secret", "kafka-ca"),
        ("default", "v1", "ServiceAccount", "default"),
    ];

    for (job, api_version, kind, name) in theirs {
        let before = ns.get(api_version, kind, name).await?;
        let job = Job::apply(&ns, &manifest(job, &endless(1))).await?;
        job.stalled(&["NameConflict"], &format!("{kind} {name}")).await?;
        job.delete().await?;
        job.gone(secs(60)).await?;
        let after = ns.get(api_version, kind, name).await.with_context(|| format!("the {kind} {name} is gone"))?;
        for part in ["data", "spec", "automountServiceAccountToken"] {
            ensure!(after[part] == before[part], "{part} of the {kind} {name} was {} and is {}", before[part], after[part]);
        }
        ensure!(after["metadata"]["uid"] == before["metadata"]["uid"], "the {kind} {name} is another");
    }

    Ok(())
}

/// In the StatefulSet's template, external changes are reverted without a restart, external additions are kept, and fields
/// dropped from the job's template are removed.
pub async fn template_of_the_stateful_set(ns: Namespace) -> Result<()> {
    let plain = manifest("templated", &endless(1));
    let variable = json!({"spec": {"nodeSelector": {"kubernetes.io/os": "linux"}, "containers": [{"name": "worker", "env": [{"name": "FOO", "value": "bar"}]}]}});
    let job = Job::apply(&ns, &crate::job::with(plain.clone(), "/template", variable)).await?;
    job.ready("Running").await?;

    let template = async || -> Result<serde_json::Value> {
        Ok(ns.get("apps/v1", "StatefulSet", "templated").await?["spec"]["template"]["spec"].clone())
    };
    ensure!(template().await?["containers"][0]["env"].to_string().contains("FOO"), "it has no variable FOO");

    ns.apply(&plain).await?;
    until("the template is gone", secs(90), async || {
        let now = template().await?;
        ensure!(now["nodeSelector"].is_null() && !now.to_string().contains("FOO"), "it is {now}");
        Ok(())
    })
    .await?;

    job.ready("Running").await?;
    job.row(2).await?;

    let before = job.incarnation().await?;
    let bent = json!({"spec": {"template": {"spec": {"automountServiceAccountToken": true, "schedulerName": "theirs"}}}});
    ns.merge("apps/v1", "StatefulSet", "templated", &bent).await?;

    until("what was changed is put back", secs(30), async || {
        let now = template().await?;
        ensure!(now["automountServiceAccountToken"] == false && now["schedulerName"] == "theirs", "it is {now}");
        Ok(())
    })
    .await?;

    job.ready("Running").await?;
    ensure!(job.incarnation().await? == before, "the worker was restarted");
    Ok(())
}
