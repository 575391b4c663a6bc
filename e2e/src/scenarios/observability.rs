//! Dashboards and alert rules of the chart against a real Prometheus that scrapes a real operator and real workers.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, ensure};
use kube::ResourceExt;
use regex::Regex;
use serde_json::{Value, json};

use crate::cluster::{cache, output};
use crate::install;
use crate::job::{Job, endless, http_get, manifest, with};
use crate::namespace::Namespace;
use crate::wait::{secs, until};

const PORT: u16 = 29091;

/// Error metrics that a healthy cluster may lack: a labelled counter appears only after its first increment.
const SHOWN_AFTER_AN_ERROR: [&str; 1] = ["tiderace_operator_reconcile_errors_total"];
/// Metrics of connectors and features that this scenario doesn't use. They must be in the generated reference instead.
const OF_OTHER_JOBS: [&str; 8] = [
    "tiderace_copies",
    "tiderace_copies_wanted",
    "tiderace_connector_behind_records",
    "tiderace_connector_waiting",
    "tiderace_failover_at_risk",
    "tiderace_slot_retained_bytes",
    "tiderace_table_state",
    "tiderace_watermark_held_seconds",
];
/// Metrics that only autoscaled jobs have. The scenario of the autoscaler checks them.
pub(super) const OF_AUTOSCALED_JOBS: [&str; 3] =
    ["tiderace_operator_job_autoscale", "tiderace_operator_job_rescales_total", "tiderace_operator_job_rescale_pause_seconds"];
/// Metrics that only jobs with readers have. The tests of the operator and of readers check them.
const OF_JOBS_WITH_READERS: [&str; 2] = ["tiderace_operator_job_readers", "tiderace_reader_staleness_seconds"];

/// A Prometheus server that stops when the scenario ends.
struct Prometheus {
    server: Child,
}

impl Drop for Prometheus {
    fn drop(&mut self) {
        // The child may already have exited.
        let _ = self.server.kill();
        let _ = self.server.wait();
    }
}

/// A pod to scrape: address and port, and what a PodMonitor would label it with.
struct Target {
    address: String,
    namespace: String,
    pod: String,
}

impl Prometheus {
    fn start(folder: &Path, targets: &[Target], rules: &Path) -> Result<Self> {
        if folder.exists() {
            std::fs::remove_dir_all(folder)?;
        }
        std::fs::create_dir_all(folder)?;

        let mut config = format!(
            "global:\n  scrape_interval: 1s\n  evaluation_interval: 1s\nrule_files:\n  - {}\nscrape_configs:\n  - job_name: pods\n    static_configs:\n",
            rules.display()
        );
        for target in targets {
            writeln!(
                config,
                "      - targets: ['{}']\n        labels: {{namespace: '{}', pod: '{}'}}",
                target.address, target.namespace, target.pod
            )?;
        }

        let file = folder.join("prometheus.yml");
        std::fs::write(&file, config)?;
        output(Command::new("promtool").args(["check", "config"]).arg(&file)).context("promtool refuses the configuration")?;

        let log = std::fs::File::create(folder.join("log"))?;
        let server = Command::new("prometheus")
            .arg(format!("--config.file={}", file.display()))
            .arg(format!("--storage.tsdb.path={}", folder.join("data").display()))
            .arg(format!("--web.listen-address=127.0.0.1:{PORT}"))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log)
            .spawn()
            .context("cannot start prometheus")?;
        Ok(Self { server })
    }
}

async fn ask(path: &str) -> Result<Value> {
    let answer: Value = serde_json::from_str(&http_get("127.0.0.1", PORT, path).await?)?;
    ensure!(answer["status"] == "success", "{path}: {answer}");
    Ok(answer["data"].clone())
}

/// Encodes text for a URL query.
fn encoded(text: &str) -> String {
    text.bytes().fold(String::new(), |mut url, byte| {
        if byte.is_ascii_alphanumeric() {
            url.push(char::from(byte));
        } else {
            let _ = write!(url, "%{byte:02X}"); // writing to a String cannot fail
        }
        url
    })
}

/// All expressions of a dashboard, with Grafana's variables substituted.
fn dashboard_expressions(dashboard: &Value) -> Vec<(String, String)> {
    let mut found = Vec::new();
    for panel in dashboard["panels"].as_array().into_iter().flatten() {
        let title = panel["title"].as_str().unwrap_or_default();
        for target in panel["targets"].as_array().into_iter().flatten() {
            if let Some(expression) = target["expr"].as_str() {
                let expression = expression.replace("$__rate_interval", "1m").replace("$namespace", ".*").replace("$name", ".*");
                found.push((
                    title.to_owned(),
                    expression.replace("namespace=\".*\"", "namespace=~\".*\"").replace("name=\".*\"", "name=~\".*\""),
                ));
            }
        }
    }

    found
}

/// The exported metrics that an expression references; histograms by their base name.
fn metrics_in(expression: &str) -> Result<BTreeSet<String>> {
    let name = Regex::new("tiderace_[a-z0-9_]+")?;
    Ok(name.find_iter(expression).map(|m| m.as_str().trim_end_matches("_bucket").to_owned()).collect())
}

fn chart_file(root: &Path, name: &str) -> PathBuf {
    root.join("charts/tiderace/files").join(name)
}

/// SQL in which one row fails, with the given error handling.
fn failing_rows(on_error: &str) -> String {
    format!(
        "CREATE TABLE bad (origin STRING, position STRING, code STRING, message STRING, raw STRING) WITH (connector = 'blackhole');\n\
         SET 'on_error' = '{on_error}';\n{}",
        endless(1).replace("SELECT n", "SELECT 10 / (3 - n)")
    )
}

/// Every rule parses, every expression evaluates, every referenced metric exists, and the right alert becomes active.
pub async fn dashboards_and_alerts_match_the_metrics(ns: Namespace) -> Result<()> {
    let root = ns.cluster().root().to_path_buf();
    let rules = chart_file(&root, "alerts.yaml");
    output(Command::new("promtool").args(["check", "rules"]).arg(&rules)).context("promtool refuses the rules")?;

    let checkpoints = json!({"checkpoint.directory": "checkpoints", "checkpoint.interval": "1 s"});
    let job = Job::apply(&ns, &with(manifest("watched", &endless(1)), "/config", checkpoints)).await?;

    // This one has a sink, a window and late rows' counters as well.
    let example = ns.cluster().root().join("examples/kubernetes/bids-by-channel.yaml").display().to_string();
    ns.cluster().kubectl(&["-n", ns.name(), "apply", "-f", &example]).await?;
    let bids = Job::named(&ns, "bids-by-channel");

    // Rows that fail are kept aside by one job and dropped by the other.
    let aside = Job::apply(&ns, &manifest("aside", &failing_rows("dead_letter(bad)"))).await?;
    let skips = Job::apply(&ns, &manifest("skips", &failing_rows("skip"))).await?;
    let broken = Job::apply(&ns, &manifest("broken", "SELECT nope;")).await?;
    job.ready("Running").await?;
    bids.ready("Running").await?;

    for job in [&aside, &skips] {
        job.ready("Running").await?;
        job.row(0).await?;
    }
    broken.stalled(&["PlanInvalid"], "TR-").await?;

    let mut targets = Vec::new();
    let mut pods = install::operator_pods(ns.cluster()).await?;
    for job in [&job, &bids, &aside, &skips] {
        pods.push(job.worker().await?);
    }

    for pod in pods {
        let ip = pod.status.as_ref().and_then(|s| s.pod_ip.clone()).context("a pod has no address")?;
        targets.push(Target {
            address: format!("{ip}:{}", tiderace_crds::admin::HEALTH_PORT),
            namespace: pod.namespace().unwrap_or_default(),
            pod: pod.name_any(),
        });
    }

    let _server = Prometheus::start(&cache()?.join("prometheus"), &targets, &rules)?;
    until("Prometheus has scraped every pod", secs(60), async || {
        let up = ask(&format!("/api/v1/query?query={}", encoded("count(up == 1)"))).await?;
        let count = up.pointer("/result/0/value/1").and_then(Value::as_str).unwrap_or("0").to_owned();
        ensure!(count == targets.len().to_string(), "{count} of {}", targets.len());
        Ok(())
    })
    .await?;

    let names = ask("/api/v1/metadata").await?;
    let mut expressions = Vec::new();
    for file in ["dashboards/fleet.json", "dashboards/job.json"] {
        let dashboard: Value = serde_json::from_str(&std::fs::read_to_string(chart_file(&root, file))?)?;
        let found = dashboard_expressions(&dashboard);
        ensure!(found.len() >= 10, "{file} has only {} expressions", found.len());
        expressions.extend(found);
    }

    let alerts: Value = serde_saphyr::from_str(&std::fs::read_to_string(&rules)?)?;
    for rule in alerts["groups"].as_array().into_iter().flatten().flat_map(|g| g["rules"].as_array().into_iter().flatten()) {
        expressions.push((rule["alert"].to_string(), rule["expr"].as_str().unwrap_or_default().to_owned()));
    }

    let reference = std::fs::read_to_string(root.join("docs/reference/metrics.md"))?;
    let mut missing = Vec::new();
    for (what, expression) in &expressions {
        ask(&format!("/api/v1/query?query={}", encoded(expression))).await.with_context(|| format!("{what}: {expression}"))?;
        for metric in metrics_in(expression)? {
            let is_documented = OF_OTHER_JOBS.contains(&metric.as_str()) && reference.contains(&format!("`{metric}`"));
            let mut optional = SHOWN_AFTER_AN_ERROR.iter().chain(&OF_AUTOSCALED_JOBS).chain(&OF_JOBS_WITH_READERS);
            let may_lack = optional.any(|name| *name == metric);
            if names.get(&metric).is_none() && !may_lack && !is_documented {
                missing.push(format!("{metric} ({what})"));
            }
        }
    }

    ensure!(missing.is_empty(), "nobody exports {missing:?}");

    // A pending alert is enough: `promtool test rules` covers how long it takes to fire.
    until("the alert TideraceJobStalled is active for the broken job, and no other fires", secs(150), async || {
        let alerts = ask("/api/v1/alerts").await?;
        let active: Vec<_> = alerts["alerts"]
            .as_array()
            .into_iter()
            .flatten()
            .filter(|a| a["labels"]["job_namespace"] == json!(ns.name()))
            .filter(|a| a["state"] == "firing" || a["labels"]["alertname"] == "TideraceJobStalled")
            .map(|a| (a["labels"]["alertname"].clone(), a["labels"]["job_name"].clone()))
            .collect();
        ensure!(active == [(json!("TideraceJobStalled"), json!("broken"))], "the active alerts are {active:?}");
        Ok(())
    })
    .await
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn metrics_are_found_in_expressions() {
        let names =
            metrics_in("histogram_quantile(0.9, sum by (le) (rate(tiderace_a_seconds_bucket[1m]))) / tiderace_b").unwrap();
        assert_eq!(names.into_iter().collect::<Vec<_>>(), ["tiderace_a_seconds", "tiderace_b"]);
    }

    #[test]
    fn texts_are_encoded_for_urls() {
        assert_eq!(encoded("a{b=\"c\"}"), "a%7Bb%3D%22c%22%7D");
    }

    #[test]
    fn dashboards_and_rules_of_the_chart_have_expressions() {
        let root = crate::cluster::checkout();
        for file in ["dashboards/fleet.json", "dashboards/job.json"] {
            let text = std::fs::read_to_string(chart_file(&root, file)).unwrap();
            let expressions = dashboard_expressions(&serde_json::from_str(&text).unwrap());
            assert!(expressions.len() >= 10, "{file}");
            for (_, expression) in expressions {
                assert!(!expression.contains('$') && !metrics_in(&expression).unwrap().is_empty(), "{file}: {expression}");
            }
        }
    }
}
