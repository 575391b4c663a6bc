//! Integrations that the charts don't install: Prometheus Operator, cert-manager, a seccomp profile on the nodes. Their CRDs are
//! reduced copies (`e2e/definitions`), and this program simulates their controllers where needed.

use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::{Context, Result, ensure};
use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt;
use kube::api::{Api, ListParams};
use serde_json::{Value, json};

use crate::cluster::{Cluster, cache, pod_processes};
use crate::install;
use crate::job::{Job, condition, endless, manifest, with};
use crate::namespace::Namespace;
use crate::wait::{secs, until};

async fn definitions(cluster: &Cluster, verb: &[&str], file: &str) -> Result<()> {
    let path = cluster.root().join("e2e/definitions").join(file).display().to_string();
    cluster.kubectl(&[verb, &["-f", path.as_str()]].concat()).await.map(drop)
}

/// With Prometheus Operator's CRDs installed, the chart's and the jobs' objects are accepted and have the expected content.
pub async fn monitoring_objects(ns: Namespace) -> Result<()> {
    let cluster = ns.cluster().clone();
    let job = Job::apply(&ns, &with(manifest("watched", &endless(1)), "/monitoring", json!({"podMonitor": true}))).await?;

    // Without the CRD the job runs and reports the problem; it isn't silently unmonitored.
    let ready = job.ready("Running").await?;
    ensure!(condition(&ready, "Warning").is_some_and(|c| c.message.contains("PodMonitor")), "it is {}", ready["status"]);
    definitions(&cluster, &["apply", "--server-side"], "monitoring.yaml").await?;

    let outcome = async {
        job.patch(json!({"monitoring": {"podMonitorLabels": {"release": "prometheus"}}})).await?;
        let monitors = ns.api("monitoring.coreos.com/v1", "PodMonitor");
        let monitor = until("the PodMonitor is made", secs(60), async || Ok(monitors.get("watched").await?)).await?;
        ensure!(monitor.labels().get("release").is_some_and(|release| release == "prometheus"), "it has {:?}", monitor.labels());

        let monitor = serde_json::to_value(monitor)?;
        ensure!(monitor.pointer("/spec/podMetricsEndpoints/0/port") == Some(&json!("health")), "it is {monitor}");

        let labels = monitor.pointer("/spec/selector/matchLabels").and_then(Value::as_object).context("no selector")?;
        let pod = job.worker().await?;
        ensure!(
            labels.iter().all(|(key, value)| pod.labels().get(key).map(String::as_str) == value.as_str()),
            "the selector {labels:?} doesn't choose the worker with {:?}",
            pod.labels()
        );

        let port = pod.spec.as_ref().and_then(|s| s.containers.first()).and_then(|c| c.ports.as_ref()).into_iter().flatten();
        ensure!(port.into_iter().any(|p| p.name.as_deref() == Some("health")), "the worker has no port `health`");

        job.patch(json!({"monitoring": {"podMonitor": false}})).await?;
        until("the PodMonitor is gone", secs(60), async || {
            ensure!(monitors.get_opt("watched").await?.is_none(), "it is there");
            Ok(())
        })
        .await?;

        let mut values = install::usual_values();
        values.extend([
            "monitoring.podMonitor.enabled=true",
            "monitoring.prometheusRule.enabled=true",
            "monitoring.dashboards.enabled=true",
        ]);

        install::operator(&cluster, install::TAG, &values).await?;
        let system = ["-n", install::OPERATOR_NAMESPACE];
        let get = async |kind: &str| -> Result<Value> {
            let text = cluster.kubectl(&[&["get", kind, install::OPERATOR, "-o", "json"], &system[..]].concat()).await?;
            Ok(serde_json::from_str(&text)?)
        };
        let monitor = get("podmonitor").await?;
        for pod in install::operator_pods(&cluster).await? {
            let labels = monitor.pointer("/spec/selector/matchLabels").and_then(Value::as_object).context("no selector")?;
            let is_chosen = labels.iter().all(|(key, value)| pod.labels().get(key).map(String::as_str) == value.as_str());
            ensure!(is_chosen, "{} isn't chosen by {labels:?}", pod.name_any());
        }

        let rule = get("prometheusrule").await?;
        let rules: usize = rule
            .pointer("/spec/groups")
            .and_then(Value::as_array)
            .into_iter()
            .flatten()
            .map(|group| group["rules"].as_array().map_or(0, Vec::len))
            .sum();
        ensure!(rules >= 5, "{rules} rules");

        let dashboards =
            cluster.kubectl(&[&["get", "configmap", "-l", "grafana_dashboard=1", "-o", "name"], &system[..]].concat()).await?;
        ensure!(dashboards.lines().count() == 2, "dashboards: {dashboards}");
        anyhow::Ok(())
    }
    .await;

    install::operator(&cluster, install::TAG, &install::usual_values()).await?;
    definitions(&cluster, &["delete", "--ignore-not-found"], "monitoring.yaml").await?;
    outcome
}

/// The webhook with certificates from cert-manager, which this program simulates using the chart's Certificate object.
pub async fn webhook_by_cert_manager(ns: Namespace) -> Result<()> {
    let cluster = ns.cluster().clone();
    definitions(&cluster, &["apply", "--server-side"], "cert-manager.yaml").await?;

    let outcome = async {
        cluster.kubectl(&["label", "namespace", ns.name(), &format!("{}=yes", install::WEBHOOK_LABEL)]).await?;
        let play = async {
            let certificate: Value = until("the chart's Certificate", secs(60), async || {
                let text = cluster
                    .kubectl(&["get", "certificate", "tiderace-webhook", "-n", install::OPERATOR_NAMESPACE, "-o", "json"])
                    .await?;
                Ok(serde_json::from_str(&text)?)
            })
            .await?;

            let names: Vec<String> = serde_json::from_value(certificate["spec"]["dnsNames"].clone())?;
            let (authority, chain, key) = issue(&names)?;

            // A Secret's type is immutable; cert-manager keeps the type of an existing Secret, e.g. after a change of mode.
            let name = certificate["spec"]["secretName"].as_str().context("no secretName")?;
            let there =
                cluster.kubectl(&["get", "secret", name, "-n", install::OPERATOR_NAMESPACE, "-o", "jsonpath={.type}"]).await;
            let kind = there.ok().filter(|kind| !kind.is_empty()).unwrap_or_else(|| "kubernetes.io/tls".to_owned());
            let secret = json!({
                "apiVersion": "v1", "kind": "Secret", "type": kind.trim(),
                "metadata": {"name": certificate["spec"]["secretName"], "namespace": install::OPERATOR_NAMESPACE},
                "stringData": {"tls.crt": chain, "tls.key": key, "ca.crt": authority},
            });

            let apply = ["kubectl", "apply", "--server-side", "--force-conflicts", "-f", "-"];
            until("the Secret is written", secs(60), async || cluster.run_with_input(&apply, secret.to_string()).await.map(drop))
                .await?;
            let inject = certificate.pointer("/metadata/namespace").and_then(Value::as_str).unwrap_or_default().to_owned();
            anyhow::Ok((authority, inject))
        };

        let mut values = install::usual_values();
        values.extend([
            "webhook.certificates=cert-manager",
            "webhook.issuerRef.name=ours",
            "webhook.issuerRef.kind=ClusterIssuer",
        ]);

        // Helm waits for pods that wait for the Secret.
        let (installed, played) = futures::join!(install::operator(&cluster, install::TAG, &values), play);
        let (authority, namespace) = played?;
        installed?;

        let hook: Value = serde_json::from_str(
            &cluster.kubectl(&["get", "validatingwebhookconfiguration", "tiderace-webhook", "-o", "json"]).await?,
        )?;
        let from = hook.pointer("/metadata/annotations/cert-manager.io~1inject-ca-from").and_then(Value::as_str);
        ensure!(from == Some(&format!("{namespace}/tiderace-webhook")), "cert-manager would inject from {from:?}");

        // Simulate cert-manager's injector.
        let bundle = k8s_openapi::ByteString(authority.into_bytes());
        let patch = json!([{"op": "add", "path": "/webhooks/0/clientConfig/caBundle", "value": bundle}]).to_string();
        cluster.kubectl(&["patch", "validatingwebhookconfiguration", "tiderace-webhook", "--type=json", "-p", &patch]).await?;

        // The kubelet updates a mounted Secret within a minute or two, and the operator rereads it every minute. Until then the
        // API server admits jobs unchecked (Ignore). An already admitted spec isn't checked again, so each attempt uses a
        // different statement.
        let tries = AtomicU32::new(0);
        until("the webhook refuses bad SQL", secs(240), async || {
            let sql = format!("SELECT no_such_function({});", tries.fetch_add(1, Ordering::Relaxed));
            let answer = ns.apply(&manifest("refused", &sql)).await;
            let text = answer.err().map(|error| format!("{error:#}")).context("it was accepted")?;
            ensure!(text.contains("TR-"), "it was refused, but for: {text}");
            Ok(())
        })
        .await?;

        let job = Job::apply(&ns, &manifest("taken", &endless(1))).await?;
        job.ready("Running").await.map(drop)
    }
    .await;

    install::operator(&cluster, install::TAG, &install::usual_values()).await?;
    definitions(&cluster, &["delete", "--ignore-not-found"], "cert-manager.yaml").await?;
    outcome
}

/// Returns a CA, a certificate that it signed for these names, and the certificate's key, as PEM.
fn issue(names: &[String]) -> Result<(String, String, String)> {
    use rcgen::{BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair};

    let key = KeyPair::generate()?;
    let mut params = CertificateParams::new(Vec::new())?;
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);

    let authority = params.self_signed(&key)?.pem();
    let issuer = Issuer::new(params, key);
    let key = KeyPair::generate()?;
    let mut params = CertificateParams::new(names.to_vec())?;
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    Ok((authority, params.signed_by(&key, &issuer)?.pem(), key.serialize_pem()))
}

/// `spec.seccomp`: a profile missing from the node is reported; once it is present, the worker runs under it.
pub async fn seccomp_profile_of_the_node(ns: Namespace) -> Result<()> {
    let cluster = ns.cluster().clone();
    // Use a unique name: other runs may have left the usual profile behind.
    let profile = "profiles/e2e-io-uring.json";
    let wanted = with(manifest("filtered", &endless(1)), "/seccomp", json!({"localhostProfile": profile}));

    let nodes: Vec<String> =
        Api::<Node>::all(ns.client()).list(&ListParams::default()).await?.items.iter().map(ResourceExt::name_any).collect();
    for node in &nodes {
        cluster.on_node(node, &["rm", "-f", &format!("/var/lib/kubelet/seccomp/{profile}")]).await?;
    }

    let job = Job::apply(&ns, &wanted).await?;
    job.stalled(&["ContainerCannotStart"], profile).await?;

    let source = cluster.root().join("deploy/seccomp/tiderace-io-uring.json").display().to_string();
    for node in &nodes {
        cluster.on_node(node, &["install", "-D", "-m", "0644", &source, &format!("/var/lib/kubelet/seccomp/{profile}")]).await?;
    }
    job.ready_within("Running", secs(150)).await?;
    job.row(2).await?;

    let uid = job.worker().await?.uid().context("no uid")?;
    let pid = *pod_processes(&uid, "tiderace")?.first().context("no worker process")?;
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    ensure!(status.lines().any(|line| line.split_whitespace().eq(["Seccomp:", "2"])), "no filter is on the worker: {status}");

    job.delete().await?;
    job.gone(secs(90)).await?;
    for node in &nodes {
        cluster.on_node(node, &["rm", "-f", &format!("/var/lib/kubelet/seccomp/{profile}")]).await?;
    }

    Ok(())
}

/// Probes io_uring from the worker's pod under each profile. The profile in `deploy/seccomp` allows it. Without the io_uring
/// syscalls (the default in newer container runtimes), the worker falls back to threads for file I/O.
pub async fn io_uring_by_seccomp_profile(ns: Namespace) -> Result<()> {
    const ALLOWED: &str = "profiles/e2e-with-io-uring.json";
    const REFUSED: &str = "profiles/e2e-without-io-uring.json";

    let cluster = ns.cluster().clone();
    let source = cluster.root().join("deploy/seccomp/tiderace-io-uring.json");
    let mut without: Value = serde_json::from_str(&std::fs::read_to_string(&source)?)?;
    let mut taken = 0;
    for rule in without["syscalls"].as_array_mut().into_iter().flatten() {
        if let Some(names) = rule["names"].as_array_mut() {
            let before = names.len();
            names.retain(|name| !name.as_str().is_some_and(|name| name.starts_with("io_uring_")));
            taken += before - names.len();
        }
    }

    ensure!(taken == 3, "the profile allows {taken} calls of io_uring");
    let other = cache()?.join("without-io-uring.json");
    std::fs::write(&other, without.to_string())?;

    let nodes = Api::<Node>::all(ns.client()).list(&ListParams::default()).await?.items;
    for node in &nodes {
        for (file, profile) in [(&source, ALLOWED), (&other, REFUSED)] {
            let file = file.display().to_string();
            let to = format!("/var/lib/kubelet/seccomp/{profile}");
            cluster.on_node(&node.name_any(), &["install", "-D", "-m", "0644", &file, &to]).await?;
        }
    }

    let of_profile =
        |name: &str, profile: &str| with(manifest(name, &endless(1)), "/seccomp", json!({"localhostProfile": profile}));

    let allowed = Job::apply(&ns, &of_profile("allowed", ALLOWED)).await?;
    let refused = Job::apply(&ns, &of_profile("refused", REFUSED)).await?;
    let usual = Job::apply(&ns, &manifest("usual", &endless(1))).await?;
    for job in [&allowed, &refused, &usual] {
        job.ready("Running").await?;
        job.row(1).await?;
    }

    let report = device(&allowed).await?;
    ensure!(report["backend"] == "io_uring" && report["without"] == json!([]), "under the profile it is {report}");

    let report = device(&refused).await?;
    let because = report["because"].as_str().unwrap_or_default();
    ensure!(report["backend"] == "threads" && because.contains("os error 1"), "without the calls it is {report}");

    // The runtime's own profile: containerd refuses io_uring since 2.0.
    let node = usual.worker().await?.spec.and_then(|s| s.node_name).context("no node")?;
    let node = nodes.iter().find(|n| n.name_any() == node).context("an unknown node")?;
    let runtime =
        node.status.as_ref().and_then(|s| s.node_info.as_ref()).map(|i| i.container_runtime_version.clone()).unwrap_or_default();
    let version = runtime.strip_prefix("containerd://").with_context(|| format!("the runtime is {runtime:?}"))?;
    let major: u32 = version.split('.').next().unwrap_or_default().trim_start_matches('v').parse()?;
    let expected = if major < 2 { "io_uring" } else { "threads" };
    let report = device(&usual).await?;
    ensure!(report["backend"] == expected, "by default under {runtime} it is {report}");

    println!("    RuntimeDefault of {runtime}: {}", report["backend"]);
    for node in &nodes {
        for profile in [ALLOWED, REFUSED] {
            cluster.on_node(&node.name_any(), &["rm", "-f", &format!("/var/lib/kubelet/seccomp/{profile}")]).await?;
        }
    }

    Ok(())
}

/// Runs `tiderace inspect device` on the working directory in a job's pod.
async fn device(job: &Job) -> Result<Value> {
    Ok(serde_json::from_str(&job.exec(&["inspect", "device", tiderace_crds::admin::WORK_DIRECTORY, "--json"]).await?)?)
}
