//! The supported Rust API is what rustdoc shows, and `compat/supported` lists it, so that a new path is a decision.
//!
//! rustdoc would need a second pass over all dependencies. So this reads the sources, and relies on rustfmt's layout.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use serde_json::Value;

use crate::{ROOT, cargo};

/// The `src` folder of each library, by its name in paths.
struct Libraries(BTreeMap<String, PathBuf>);

struct Module {
    /// The `src` folder of its crate.
    root: PathBuf,
    /// Where the files of its modules are.
    folder: PathBuf,
    text: String,
}

impl Module {
    fn of_crate(root: &Path) -> Self {
        Self { root: root.into(), folder: root.into(), text: fs::read_to_string(root.join("lib.rs")).unwrap() }
    }

    fn child(&self, name: &str) -> Option<Self> {
        let folder = self.folder.join(name);
        let files = [folder.with_extension("rs"), folder.join("mod.rs")];
        let text = self.inline_child(name).or_else(|| files.iter().find_map(|file| fs::read_to_string(file).ok()))?;
        Some(Self { root: self.root.clone(), folder, text })
    }

    fn inline_child(&self, name: &str) -> Option<String> {
        let (_, rest) = self.text.split_once(&format!("\npub mod {name} {{\n"))?;
        let lines = rest.lines().take_while(|line| *line != "}");
        Some(Vec::from_iter(lines.map(|line| line.strip_prefix("    ").unwrap_or(line))).join("\n"))
    }

    /// What follows `pub` in each item that is not hidden: its first line, or the whole of a `use`.
    fn documented_items(&self) -> Vec<String> {
        let mut items = Vec::new();
        let mut is_hidden = false;
        let mut lines = self.text.lines();
        while let Some(line) = lines.next() {
            if line.starts_with(['#', '/', ' ', ')']) {
                is_hidden |= line == "#[doc(hidden)]";
                continue;
            }

            if line == "id!(" {
                let definition = lines.find(|line| !line.trim_start().starts_with("///")).unwrap();
                items.push(format!("struct {}", definition.trim()));
            } else if let Some(item) = line.strip_prefix("pub ") {
                let mut item = item.to_owned();
                while item.starts_with("use ") && !item.ends_with(';') {
                    item.push_str(lines.next().unwrap());
                }
                items.extend((!is_hidden).then_some(item));
            }
            is_hidden = false;
        }

        items
    }
}

/// The paths that a `use` names. Its groups are not nested.
fn used_paths(tree: &str) -> Vec<String> {
    let tree = tree.trim_end_matches([';', '}']);
    let (prefix, group) = tree.split_once('{').unwrap_or(("", tree));
    assert!(!group.contains('{'), "write `pub use {tree}` without nested groups");
    group.split(',').map(str::trim).filter(|name| !name.is_empty()).map(|name| format!("{prefix}{name}")).collect()
}

impl Libraries {
    fn of_workspace() -> Self {
        let metadata: Value = serde_json::from_str(&cargo("metadata --no-deps --format-version 1")).unwrap();
        let packages = metadata["packages"].as_array().unwrap();
        let targets = packages.iter().flat_map(|package| package["targets"].as_array().unwrap());
        let libraries = targets.filter(|target| target["kind"][0] == "lib").map(|target| {
            let file = Path::new(target["src_path"].as_str().unwrap());
            (target["name"].as_str().unwrap().to_owned(), file.parent().unwrap().to_owned())
        });
        Self(libraries.collect())
    }

    /// The module that `path` names inside `from`, if it names one of ours.
    fn module(&self, from: &Module, path: &str) -> Option<Module> {
        let mut names = path.split("::");
        let first = match names.next()? {
            "crate" => Module::of_crate(&from.root),
            name => self.0.get(name).map(|root| Module::of_crate(root)).or_else(|| from.child(name))?,
        };
        names.try_fold(first, |module, name| module.child(name))
    }

    fn list(&self, module: &Module, prefix: &str, paths: &mut BTreeSet<String>) {
        for item in module.documented_items() {
            let mut words = item.split(|c: char| !c.is_alphanumeric() && c != '_');
            let keyword = words.next().unwrap();
            let name = words.find(|word| *word != "fn").unwrap();
            match keyword {
                "use" => {
                    for path in used_paths(&item["use ".len()..]) {
                        self.list_used(module, &path, prefix, paths);
                    }
                }
                "mod" => self.list(&module.child(name).unwrap(), &format!("{prefix}::{name}"), paths),
                _ => {
                    paths.insert(format!("{prefix}::{name}"));
                }
            }
        }
    }

    fn list_used(&self, module: &Module, path: &str, prefix: &str, paths: &mut BTreeSet<String>) {
        if let Some(all) = path.strip_suffix("::*") {
            return self.list(&self.module(module, all).unwrap(), prefix, paths);
        }

        let name = path.rsplit([':', ' ']).next().unwrap();
        match self.module(module, path) {
            Some(used) => self.list(&used, &format!("{prefix}::{name}"), paths),
            None => {
                paths.insert(format!("{prefix}::{name}"));
            }
        }
    }
}

#[test]
fn the_documented_paths_are_the_supported_ones() {
    let libraries = Libraries::of_workspace();
    let mut documented = BTreeSet::new();
    for (name, root) in &libraries.0 {
        let module = Module::of_crate(root);
        if !module.text.lines().any(|line| line == "#![doc(hidden)]") {
            libraries.list(&module, name, &mut documented);
        }
    }

    let listed = fs::read_to_string(Path::new(ROOT).join("compat/supported")).unwrap();
    let supported: BTreeSet<String> = listed.lines().filter(|line| !line.starts_with('#')).map(str::to_owned).collect();
    let new = Vec::from_iter(documented.difference(&supported));
    let gone = Vec::from_iter(supported.difference(&documented));
    assert!(new.is_empty(), "mark these #[doc(hidden)], or add them to compat/supported: {new:#?}");
    assert!(gone.is_empty(), "these are in compat/supported, but not documented: {gone:#?}");
}
