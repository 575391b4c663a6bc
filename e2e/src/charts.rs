//! Renders the charts into the checked-in `deploy/tiderace.yaml`, which installs everything without Helm, and checks the charts
//! against their sources.

use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};

use crate::cluster::output;
use crate::install::OPERATOR_NAMESPACE;

/// `deploy/tiderace.yaml` in the checkout.
pub const RENDERED: &str = "deploy/tiderace.yaml";

const HEAD: &str = "# Tiderace without Helm: kubectl apply --server-side -f deploy/tiderace.yaml\n\
    # Generated from charts/ with their default values; run `make update` to regenerate it.\n";

/// The expected contents of [`RENDERED`].
pub fn rendered(root: &Path) -> Result<String> {
    let template = |chart: &str, values: &[&str]| {
        let mut command = Command::new(root.join("e2e/cluster/tidecluster"));
        command.args(["helm", "template", "tiderace"]).arg(root.join("charts").join(chart));
        command.args(["-n", OPERATOR_NAMESPACE, "--skip-tests"]).args(values);
        output(&mut command)
    };

    let mut text = format!(
        "{HEAD}apiVersion: v1\nkind: Namespace\nmetadata:\n  name: {OPERATOR_NAMESPACE}\n  labels:\n    pod-security.kubernetes.io/enforce: restricted\n"
    );

    // Helm's ownership labels would make it reject, or adopt, objects that it didn't create.
    let body = template("tiderace-crds", &["--set", "keep=false"])? + &template("tiderace", &[])?;
    for line in body.lines() {
        // Versions of Helm differ in the empty lines between documents.
        if line == "---" {
            text.truncate(text.trim_end().len() + 1);
        }
        if !line.starts_with("# Source: ") && line.trim() != "app.kubernetes.io/managed-by: Helm" {
            text += line.trim_end();
            text.push('\n');
        }
    }

    text.truncate(text.trim_end().len() + 1);
    Ok(text)
}

/// Compares [`RENDERED`] with the charts, or regenerates it.
pub fn check_rendered(root: &Path, update: bool) -> Result<()> {
    let wanted = rendered(root)?;
    let path = root.join(RENDERED);
    if update {
        std::fs::write(&path, &wanted)?;
    }
    let found = std::fs::read_to_string(&path).unwrap_or_default();
    ensure!(found == wanted, "{RENDERED} is out of date: run `make update`");
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use serde_json::Value;

    use super::*;
    use crate::cluster::checkout;

    /// The chart's files are the generated definitions, byte by byte.
    #[test]
    fn definitions_of_the_chart_are_up_to_date() {
        let from = checkout().join("crds/yaml");
        let to = checkout().join("charts/tiderace-crds/files");
        let names = |folder: &Path| {
            let mut names: Vec<_> = std::fs::read_dir(folder).unwrap().map(|e| e.unwrap().file_name()).collect();
            names.sort();
            names
        };

        if std::env::var_os("UPDATE").is_some() {
            for name in names(&to) {
                std::fs::remove_file(to.join(name)).unwrap();
            }
            for name in names(&from) {
                std::fs::copy(from.join(&name), to.join(&name)).unwrap();
            }
        }

        assert_eq!(names(&from), names(&to));
        for name in names(&from) {
            let same = std::fs::read(from.join(&name)).unwrap() == std::fs::read(to.join(&name)).unwrap();
            assert!(same, "charts/tiderace-crds/files/{} is out of date: make update", name.display());
        }
    }

    /// The chart's roles are generated from the operator's permission table.
    #[test]
    fn rights_of_the_chart_are_up_to_date() {
        let path = checkout().join("charts/tiderace/files/rbac.yaml");
        let rights = tiderace_operator::rbac::all();
        let wanted = format!("# Written from `tiderace-operator rbac`.\n{}", serde_saphyr::to_string(&rights).unwrap());
        if std::env::var_os("UPDATE").is_some() {
            std::fs::write(&path, &wanted).unwrap();
        }
        assert!(std::fs::read_to_string(&path).unwrap() == wanted, "charts/tiderace/files/rbac.yaml is out of date: make update");
    }

    /// The version is set in Cargo.toml alone. Image tags follow the charts' `appVersion`.
    #[test]
    fn versions_are_up_to_date() {
        let version = regex::Regex::new(r"(?m)(^version: |^appVersion: |\?ref=v|newTag: )\d+\.\d+\.\d+").unwrap();
        for file in [
            "charts/tiderace/Chart.yaml",
            "charts/tiderace-crds/Chart.yaml",
            "deploy/kustomization.yaml",
            "deploy/kustomize/kustomization.yaml",
            "docs/guide/gitops.md",
        ] {
            let path = checkout().join(file);
            let found = std::fs::read_to_string(&path).unwrap();
            assert!(version.is_match(&found), "{file} names no version");
            let wanted = version.replace_all(&found, concat!("${1}", env!("CARGO_PKG_VERSION")));
            if std::env::var_os("UPDATE").is_some() {
                std::fs::write(&path, &*wanted).unwrap();
            } else {
                assert!(found == wanted, "{file} has another version than Cargo.toml: make update");
            }
        }
    }

    /// The guide shows the health checks of GitOps tools as they are tested.
    #[test]
    fn guide_shows_the_health_checks() {
        let read = |path: &str| std::fs::read_to_string(checkout().join(path)).unwrap();
        let guide = read("docs/guide/gitops.md");
        for path in ["deploy/argocd/streamingjob-health.lua", "deploy/flux/streamingjob-health.yaml"] {
            assert!(guide.contains(&read(path)), "docs/guide/gitops.md doesn't show {path} as it is");
        }
    }

    /// The rendered file has the definitions that the crate generates, and everything else once.
    #[test]
    fn rendered_file_has_the_definitions() {
        let text = std::fs::read_to_string(checkout().join(RENDERED)).unwrap();
        assert!(text.contains(concat!("/tiderace-operator:", env!("CARGO_PKG_VERSION"), "\n")), "another version: make update");

        let objects: Vec<Value> = text
            .split("\n---\n")
            .filter(|d| d.lines().any(|l| l.starts_with("kind:")))
            .map(|d| serde_saphyr::from_str(d).unwrap())
            .collect();

        let mut keys: Vec<_> = objects.iter().map(|o| format!("{} {}", o["kind"], o["metadata"]["name"])).collect();
        keys.sort();

        let count = keys.len();
        keys.dedup();
        assert!(count >= 8 && keys.len() == count, "{keys:?}");

        for entry in std::fs::read_dir(checkout().join("crds/yaml")).unwrap() {
            let definition: Value = serde_saphyr::from_str(&std::fs::read_to_string(entry.unwrap().path()).unwrap()).unwrap();
            let found = objects
                .iter()
                .find(|o| o["kind"] == "CustomResourceDefinition" && o["metadata"]["name"] == definition["metadata"]["name"]);

            // YAML writes 1.0 and Helm 1.
            let plain = |v: &Value| v.to_string().replace(".0,", ",").replace(".0}", "}");
            assert_eq!(
                found.map(|f| plain(&f["spec"])),
                Some(plain(&definition["spec"])),
                "{}: make update",
                definition["metadata"]["name"]
            );
        }
    }
}
