//! Imports point one way. The table at the top of a crate's `lib.rs` has its modules, the lowest first.

use std::fs;
use std::path::{Path, PathBuf};

use crate::ROOT;

const CRATES: [&str; 6] = ["engine/connect", "engine/planner", "engine/runtime", "node", "operator", "worker"];

fn files(path: &Path) -> Vec<PathBuf> {
    if path.is_dir() {
        path.read_dir().unwrap().flat_map(|entry| files(&entry.unwrap().path())).collect()
    } else {
        vec![path.into()]
    }
}

/// The modules of each row. Those of one row may import each other.
fn levels(lib: &str) -> Vec<Vec<&str>> {
    let first_cells = lib.lines().filter(|line| line.starts_with("//! | `")).filter_map(|line| line.split('|').nth(1));
    first_cells.map(|cell| cell.split('`').skip(1).step_by(2).collect()).collect()
}

/// A file's code without its comments and tests.
fn code_of(file: &Path) -> String {
    let text = fs::read_to_string(file).unwrap();
    let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
    Vec::from_iter(code.lines().filter(|line| !line.trim_start().starts_with("//"))).join("\n")
}

/// The first name of each path after `crate::`.
fn imported(code: &str) -> Vec<&str> {
    let is_separator = |c: char| !c.is_alphanumeric() && c != '_';
    let mut names = Vec::new();
    for (at, prefix) in code.match_indices("crate::") {
        let path = &code[at + prefix.len()..];
        match path.strip_prefix('{') {
            Some(group) => names.extend(group.split(';').next().unwrap().split(is_separator)),
            None => names.extend(path.split(is_separator).next()),
        }
    }
    names
}

#[test]
fn modules_import_only_from_their_own_row_and_those_above() {
    let mut faults = Vec::new();
    for name in CRATES {
        let root = Path::new(ROOT).join(name).join("src");
        let lib = fs::read_to_string(root.join("lib.rs")).unwrap();
        let levels = levels(&lib);
        let level_of = |module: &str| levels.iter().position(|row| row.contains(&module));

        for file in files(&root) {
            let relative = file.strip_prefix(&root).unwrap();
            let module = Path::new(relative.iter().next().unwrap()).file_stem().unwrap().to_str().unwrap();
            let is_test = relative.iter().any(|part| part == "tests.rs" || part == "tests");
            if is_test || ["lib", "main", "bin"].contains(&module) || file.extension().is_none_or(|extension| extension != "rs") {
                continue;
            }

            let own = level_of(module).unwrap_or_else(|| panic!("`{module}` is not in the table of {name}/src/lib.rs"));
            let code = code_of(&file);
            // The path by which this file would reach the crate's root without naming it.
            let root_path = "super::".repeat(relative.iter().count() - usize::from(file.ends_with("mod.rs")));
            if code.contains(&root_path) {
                faults.push(format!("{name}: {} must name other modules by `crate::`", relative.display()));
            }
            for later in imported(&code).into_iter().filter(|other| level_of(other) > Some(own)) {
                faults.push(format!("{name}: {} imports `{later}`", relative.display()));
            }
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}
