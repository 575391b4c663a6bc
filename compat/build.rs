//! Unpacks the programs of a release, so that they are compiled against today's crates.
#![allow(clippy::expect_used, clippy::unwrap_used, reason = "a build script ends at what is wrong")]

use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// A test program: the name of its file here, the crate it came from, and its modules.
const PROGRAMS: &[(&str, &str, &[&str])] = &[
    (
        "engine_programs",
        "engine/tests/it",
        &["data", "larger_than_memory", "late", "memory", "random", "recovery", "runtime/mod", "slt"],
    ),
    ("storage_programs", "storage/tests", &["checkpoint_store", "devices", "directories", "formats", "kv", "log", "scenarios"]),
];

fn main() {
    println!("cargo::rerun-if-changed=1/programs.tar.gz");
    println!("cargo::rerun-if-changed=1/corrected");
    println!("cargo::rerun-if-changed=build.rs");

    let out = PathBuf::from(std::env::var_os("OUT_DIR").expect("cargo sets it"));
    let folder = out.join("programs");
    let _ = fs::remove_dir_all(&folder); // there need be none
    fs::create_dir_all(&folder).unwrap();

    let unpacked = Command::new("tar").arg("-xzf").arg("1/programs.tar.gz").arg("-C").arg(&folder).status();
    assert!(unpacked.is_ok_and(|status| status.success()), "tar can't unpack 1/programs.tar.gz");

    let corrected = fs::read_to_string("1/corrected").unwrap();
    let mut skipped = Vec::new();
    adapt(&folder, &corrected, &mut skipped);
    for (test, _) in skipped_tests(&corrected) {
        assert!(skipped.contains(&test), "1/corrected skips the test {test}, which the release doesn't have");
    }

    for (name, from, modules) in PROGRAMS {
        let mut text = String::new();
        for module in *modules {
            let path = folder.join(from).join(module).with_extension("rs");
            let module = module.split('/').next().unwrap_or(module);
            writeln!(text, "#[path = {path:?}]\nmod {module};").unwrap();
        }
        fs::write(out.join(format!("{name}.rs")), text).unwrap();
    }
}

/// The names of the tests that `corrected` skips, with the reasons.
fn skipped_tests(corrected: &str) -> impl Iterator<Item = (&str, &str)> {
    corrected.lines().filter_map(|line| line.strip_prefix("program ")?.split_once(": "))
}

/// Points the release's paths at the unpacked files and applies `corrected`. Adds the tests that were found and skipped to `skipped`.
fn adapt<'a>(folder: &Path, corrected: &'a str, skipped: &mut Vec<&'a str>) {
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            adapt(&path, corrected, skipped);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let mut text = fs::read_to_string(&path).unwrap();
            let package = path.ancestors().find(|above| above.join("tests").is_dir()).unwrap();
            text = text.replace("env!(\"CARGO_MANIFEST_DIR\")", &format!("{package:?}"));

            for (test, reason) in skipped_tests(corrected) {
                if text.contains(&format!("\nfn {test}(")) {
                    skipped.push(test);
                }
                text = text.replace(&format!("\nfn {test}("), &format!("\n#[ignore = {reason:?}]\nfn {test}("));
            }

            for (old, new) in corrected.lines().filter_map(|line| line.strip_prefix("line ")?.split_once(" => ")) {
                text = text.replace(old, new);
            }
            fs::write(&path, text).unwrap();
        } else if path.extension().is_some_and(|extension| extension == "slt") {
            let text = fs::read_to_string(&path).unwrap();
            let runs = |case: &str| {
                let mut queries = corrected.lines().filter_map(|line| line.strip_prefix("runs "));
                case.starts_with("error ") && queries.any(|query| case.trim_end().ends_with(query))
            };
            fs::write(&path, text.split("\n\n").filter(|case| !runs(case)).collect::<Vec<_>>().join("\n\n")).unwrap();
        }
    }
}
