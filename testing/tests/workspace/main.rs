//! Checks of the build itself.
#![allow(clippy::unwrap_used, reason = "tests")]

mod imports;
mod supported;

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::Value;

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

fn cargo(arguments: &str) -> String {
    let output = Command::new(env!("CARGO")).args(arguments.split(' ')).arg("--locked").current_dir(ROOT).output().unwrap();
    assert!(output.status.success(), "cargo {arguments}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// The third-party crates that `selection` builds, each with its features.
fn dependencies(selection: &str, edges: &str) -> BTreeSet<String> {
    let tree = cargo(&format!("tree {selection} --edges {edges} --prefix none --format {{p}}:{{f}}"));
    let crates = tree.lines().filter(|line| !line.is_empty() && !line.starts_with("tiderace-"));
    crates.map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
}

/// The crates that `make test` selects.
fn default_tier() -> String {
    let output = Command::new(Path::new(ROOT).join(".ci/crates")).env_remove("FEATURES").output().unwrap();
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

/// The crates that the Makefile and its scripts select in their calls of cargo.
fn selections() -> BTreeSet<String> {
    // The last is what `.ci/test-crate` selects at least, for any crate but the worker.
    let mut selections = BTreeSet::from([default_tier(), "-p tiderace-compat".to_owned()]);
    for file in ["Makefile", ".ci/soak"] {
        let text = fs::read_to_string(Path::new(ROOT).join(file)).unwrap();
        let builds = |line: &&str| ["build", "test", "bench", "run"].iter().any(|verb| line.contains(&format!("cargo {verb} ")));
        for line in text.lines().filter(builds) {
            let names = line.split("-p ").skip(1).map(|rest| rest.split([' ', ')']).next().unwrap());
            let mut names: Vec<&str> = names.filter(|name| name.starts_with("tiderace-")).collect();
            // More crates only add features, so what holds for this one and for the workspace holds for all between.
            if names.contains(&"tiderace-compat") {
                names = vec!["tiderace-compat"];
            }
            selections.insert(if names.is_empty() { "--workspace".to_owned() } else { format!("-p {}", names.join(" -p ")) });
        }
    }

    selections
}

#[test]
fn every_make_target_builds_dependencies_with_the_same_features() {
    let selections = selections();
    assert!(selections.contains("-p tiderace-worker") && selections.contains("--workspace"), "{selections:?}");

    // Build scripts and macros have features of their own, so the programs' dependencies are also compared without theirs.
    for edges in ["normal,no-proc-macro", "normal,build"] {
        let all = dependencies("--workspace", &format!("{edges},dev"));
        for selection in &selections {
            if let Some(line) = dependencies(selection, edges).difference(&all).next() {
                let name = line.split_inclusive(':').next().unwrap();
                let others: Vec<_> = all.iter().filter(|other| other.starts_with(name)).collect();
                panic!("`{selection}` builds {line}, and the workspace {others:?}: add what is missing to features/Cargo.toml");
            }
        }
    }
}

#[test]
fn make_test_builds_nothing_that_only_full_needs() {
    let ours = |selection: &str, edges: &str| -> BTreeSet<String> {
        let tree = cargo(&format!("tree {selection} --edges {edges} --prefix none --format {{p}}"));
        let names = tree.lines().filter_map(|line| line.split(' ').next());
        names.filter(|name| name.starts_with("tiderace-")).map(str::to_owned).collect()
    };
    let only_full = &ours("-p tiderace-worker --features full", "normal") - &ours("-p tiderace-worker", "normal");
    assert!(!only_full.is_empty());

    let built = &ours(&default_tier(), "normal,build,dev") & &only_full;
    assert!(built.is_empty(), "`make test` builds {built:?}: exclude them in .ci/crates, and from the other crates' tests");
}

/// Visits the units below `unit`, each with whether only the build uses it.
fn visit(units: &[Value], unit: &Value, is_for_build: bool, seen: &mut BTreeSet<(usize, bool)>) {
    let at = unit.as_u64().unwrap() as usize;
    let is_for_build = is_for_build || matches!(units[at]["target"]["kind"][0].as_str(), Some("proc-macro" | "custom-build"));
    if seen.insert((at, is_for_build)) {
        for dependency in units[at]["dependencies"].as_array().unwrap() {
            visit(units, &dependency["index"], is_for_build, seen);
        }
    }
}

#[test]
fn the_tests_of_one_crate_reuse_what_the_workspace_has_built() {
    let mut command = Command::new(env!("CARGO"));
    command.args("build --workspace --bins --tests --locked -Zunstable-options --unit-graph".split(' ')).current_dir(ROOT);

    let graph: Value = serde_json::from_slice(&command.env("RUSTC_BOOTSTRAP", "1").output().unwrap().stdout).unwrap();
    let units = graph["units"].as_array().unwrap();
    let roots = graph["roots"].as_array().unwrap();
    let below = |roots: &[&Value]| {
        let mut seen = BTreeSet::new();
        for root in roots {
            visit(units, root, false, &mut seen);
        }
        seen
    };

    let unit = |root: &Value| &units[root.as_u64().unwrap() as usize];
    let all = below(&Vec::from_iter(roots));
    let linked = roots.iter().find(|root| unit(root)["target"]["name"] == "linked").unwrap();
    for root in roots {
        let own = below(&[root, linked]);
        if let Some((at, _)) = own.iter().find(|(at, _)| all.contains(&(*at, false)) && !own.contains(&(*at, false))) {
            let missing = &units[*at]["pkg_id"];
            let package = &unit(root)["pkg_id"];
            panic!("the tests of {package} compile {missing} again: add it to the dev-dependencies of features/Cargo.toml");
        }
    }
}

fn has_tests(path: &Path) -> bool {
    if path.is_dir() {
        return fs::read_dir(path).unwrap().any(|entry| has_tests(&entry.unwrap().path()));
    }
    let is_test = |line: &str| ["#[test]", "#[tokio::test"].iter().any(|attribute| line.trim_start().starts_with(attribute));
    path.extension().is_some_and(|extension| extension == "rs") && fs::read_to_string(path).unwrap().lines().any(is_test)
}

/// `test = false` saves linking an empty executable, and would hide a test that is added later.
#[test]
fn exactly_the_libraries_and_programs_with_unit_tests_are_tested() {
    let metadata: Value = serde_json::from_str(&cargo("metadata --no-deps --format-version 1")).unwrap();
    for target in metadata["packages"].as_array().unwrap().iter().flat_map(|package| package["targets"].as_array().unwrap()) {
        let file = Path::new(target["src_path"].as_str().unwrap());
        let source = match target["kind"][0].as_str().unwrap() {
            "lib" => file.parent().unwrap(),
            "bin" => file,
            _ => continue,
        };
        let expected = has_tests(source);
        assert_eq!(target["test"], expected, "{} needs `test = {expected}` in its manifest", source.display());
    }
}
