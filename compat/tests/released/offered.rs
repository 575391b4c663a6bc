//! Everything that has a name: options, settings, functions, metrics, flags, routes, manifest fields and chart values. Each is a line of text,
//! and every line that a release recorded must still be produced today.
#![allow(deprecated, reason = "checks released names")]

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use clap::CommandFactory;
use serde_json::{Value, json};
use tiderace_operator::decide::Job;
use tiderace_operator::metrics::Metrics;

use crate::{corrected, is_recording, releases_with};

/// The table rows of a generated page: the heading they stand under, and their cells.
fn tables(page: &str) -> Vec<(String, Vec<String>)> {
    let text = fs::read_to_string(root().join("docs/reference").join(page)).unwrap();
    let mut heading = String::new();
    let mut rows = Vec::new();
    for line in text.lines() {
        if let Some(name) = line.strip_prefix("## ") {
            heading = name.replace('`', "").replace("Format ", "");
        } else if let Some(cells) = line.strip_prefix("| `").or_else(|| line.strip_prefix("| [")) {
            rows.push((heading.clone(), cells.split(" | ").map(|cell| cell.replace('`', "")).collect()));
        }
    }

    assert!(!rows.is_empty(), "{page} has no tables");
    rows
}

fn root() -> &'static Path {
    Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/.."))
}

/// An option's type; one that lists its choices is a line for each.
fn typed(lines: &mut BTreeSet<String>, name: &str, kind: &str) {
    lines.insert(name.to_owned());
    for choice in kind.split(", ") {
        lines.insert(format!("{name} = {choice}"));
    }
}

/// The fields below an OpenAPI schema, with their types and choices.
fn fields(lines: &mut BTreeSet<String>, path: &str, schema: &Value) {
    if let Some(kind) = schema["type"].as_str() {
        lines.insert(format!("{path} {kind}"));
    }

    for choice in schema["enum"].as_array().into_iter().flatten().filter_map(Value::as_str) {
        lines.insert(format!("{path} = {choice}"));
    }

    for (name, schema) in schema["properties"].as_object().into_iter().flatten() {
        fields(lines, &format!("{path}.{name}"), schema);
    }

    if schema["items"].is_object() {
        fields(lines, &format!("{path}[]"), &schema["items"]);
    }
}

fn arguments(lines: &mut BTreeSet<String>, path: &str, command: &clap::Command) {
    for argument in command.get_arguments() {
        let name = argument.get_long().map_or_else(|| argument.get_id().to_string(), |long| format!("--{long}"));
        lines.insert(format!("flag {path} {name}"));
        lines.extend(argument.get_short().map(|short| format!("flag {path} -{short}")));
        lines.extend(argument.get_env().map(|name| format!("variable {path} {}", name.display())));
        lines.extend(argument.get_possible_values().iter().map(|value| format!("flag {path} {name} = {}", value.get_name())));
    }

    for command in command.get_subcommands() {
        arguments(lines, &format!("{path} {}", command.get_name()), command);
    }
}

/// The leaves of a chart's values; an empty one may be anything.
fn values(lines: &mut BTreeSet<String>, path: &str, value: &Value) {
    match value {
        Value::Object(fields) if !fields.is_empty() => {
            for (name, value) in fields {
                values(lines, &format!("{path}.{name}"), value);
            }
        }
        _ => drop(lines.insert(path.to_owned())),
    }
}

fn yaml(path: &str) -> Value {
    serde_saphyr::from_str(&fs::read_to_string(root().join(path)).unwrap()).unwrap()
}

/// The operator's metrics as Prometheus would scrape them. Each is set first, since a metric without a series isn't listed.
fn operator_metrics(lines: &mut BTreeSet<String>) {
    let metrics = Metrics::new();
    metrics.end("StreamingJob", 1.0, Some("Conflict"));
    metrics.set_crd_missing("podmonitors", true);
    metrics.count_request("GET", "pods", 200);
    metrics.count_verdict("allowed");
    metrics.connections("health").set(1);
    metrics.count_dropped_connection("health");

    let job = Job {
        name: "orders".into(),
        namespace: "shop".into(),
        uid: "1".into(),
        labels: Default::default(),
        generation: 1,
        deleted_at: None,
        is_orphaning: false,
        has_finalizer: true,
        restart_nonce: None,
        spec: serde_json::from_value(json!({"sql": {"inline": "SELECT 1"}})).unwrap(),
    };

    // A step's duration is recorded when the next one begins.
    for step in ["Stopping", "Starting"] {
        let time = "2026-01-01T00:00:00Z";
        let operation = json!({
            "id": "1", "type": "Restart", "step": step, "targetGeneration": 1, "fromEpoch": 1, "toEpoch": 2,
            "startedAt": time, "stepAt": time,
        });
        let status = json!({"phase": "Running", "lag": {"seconds": 1}, "operation": operation});
        metrics.show(&job, &serde_json::from_value(status).unwrap());
    }

    for line in metrics.text().unwrap().lines() {
        if let Some(name_and_type) = line.strip_prefix("# TYPE ") {
            lines.insert(format!("metric {name_and_type}"));
        } else if let Some((name, labels)) = line.split_once('{').filter(|_| !line.starts_with('#')) {
            lines.extend(labels.split(',').map(|label| format!("label {name} {}", label.split('=').next().unwrap())));
        }
    }
}

/// What today's checkout offers.
fn offered() -> BTreeSet<String> {
    let mut lines = BTreeSet::new();
    for (of, row) in tables("connectors.md") {
        if row.len() < 3 {
            lines.insert(format!("metadata {of} {} {}", row[0], row[1].trim_end_matches(" |")));
        } else {
            typed(&mut lines, &format!("option {} {}", of.to_lowercase().replace(' ', "-"), row[0]), &row[1]);
        }
    }

    for (_, row) in tables("settings.md") {
        typed(&mut lines, &format!("setting {}", row[0]), &row[1]);
    }

    for (_, row) in tables("functions.md") {
        let names = row[0].split('(').take(1).chain(row[1].split(", ").filter(|name| !name.is_empty()));
        lines.extend(names.map(|name| format!("function {name}")));
    }

    for (_, row) in tables("metrics.md") {
        lines.extend(row[2].split(", ").map(|label| format!("metric {} {} {label}", row[0], row[1])));
    }

    for (_, row) in tables("errors.md") {
        lines.insert(format!("error {}", row[0].split(']').next().unwrap()));
    }

    arguments(&mut lines, "tiderace", &tiderace_worker::command::Cli::command());
    arguments(&mut lines, "tiderace-operator", &tiderace_operator::command::Cli::command());
    arguments(&mut lines, "kubectl-tiderace", &tiderace_operator::plugin::Cli::command());
    operator_metrics(&mut lines);

    let api: Value = serde_json::from_str(&fs::read_to_string(root().join("docs/reference/admin-api.json")).unwrap()).unwrap();
    for (path, methods) in api["paths"].as_object().unwrap() {
        lines.extend(methods.as_object().unwrap().keys().map(|method| format!("route {method} {path}")));
    }

    for (name, schema) in api["components"]["schemas"].as_object().unwrap() {
        fields(&mut lines, &format!("answer {name}"), schema);
    }

    for entry in fs::read_dir(root().join("crds/yaml")).unwrap() {
        let path = entry.unwrap().path();
        let definition = yaml(path.strip_prefix(root()).unwrap().to_str().unwrap());
        let kind = definition["spec"]["names"]["kind"].as_str().unwrap();
        for version in definition["spec"]["versions"].as_array().unwrap() {
            let path = format!("manifest {kind}/{}", version["name"].as_str().unwrap());
            fields(&mut lines, &path, &version["schema"]["openAPIV3Schema"]);
        }
    }

    for chart in ["tiderace", "tiderace-crds"] {
        if root().join("charts").join(chart).join("values.yaml").exists() {
            values(&mut lines, &format!("value {chart}"), &yaml(&format!("charts/{chart}/values.yaml")));
        }
    }

    lines
}

#[test]
fn all_that_a_release_offered_is_there() {
    let today = offered();
    for release in releases_with("offered") {
        let file = release.join("offered");
        if is_recording() {
            fs::write(&file, today.iter().map(|line| format!("{line}\n")).collect::<String>()).unwrap();
        }
        let known = corrected(&release, "offered");
        let then = fs::read_to_string(&file).unwrap();
        let gone: Vec<&str> =
            then.lines().filter(|line| !today.contains(*line) && !known.iter().any(|(what, _)| what == line)).collect();
        assert!(gone.is_empty(), "{} offered, and today's checkout doesn't: {gone:#?}", release.display());
    }
}
