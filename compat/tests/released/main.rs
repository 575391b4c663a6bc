//! What a release offered, held against today's program.
//!
//! `RECORD=1 cargo test --workspace --test released` at the commit of a release writes what these tests compare with.
#![allow(clippy::unwrap_used, reason = "tests")]

mod answers;
mod items;
mod jobs;
mod offered;
mod queries;
mod stored;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// The folders of the releases that recorded jobs.
fn releases() -> Vec<PathBuf> {
    releases_with("jobs")
}

/// The folders of the releases that recorded `part`. When recording, only the newest.
fn releases_with(part: &str) -> Vec<PathBuf> {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut all: Vec<PathBuf> = fs::read_dir(here)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.file_name().unwrap().to_str().unwrap().parse::<u32>().is_ok() && path.join(part).exists())
        .collect();
    all.sort();
    assert!(!all.is_empty());
    if is_recording() { all.split_off(all.len() - 1) } else { all }
}

fn is_recording() -> bool {
    std::env::var_os("RECORD").is_some()
}

/// What `corrected` says of a release: lines of `kind`, as what and why.
fn corrected(release: &Path, kind: &str) -> Vec<(String, String)> {
    let text = fs::read_to_string(release.join("corrected")).unwrap();
    let lines = text.lines().filter_map(|line| line.strip_prefix(kind)?.strip_prefix(' ')?.split_once(": "));
    lines.map(|(what, why)| (what.to_owned(), why.to_owned())).collect()
}

/// `tiderace` as it was built beside these tests.
fn tiderace(folder: &Path) -> Command {
    let tests = std::env::current_exe().unwrap();
    let program = tests.ancestors().map(|folder| folder.join("tiderace")).find(|program| program.is_file());
    let program =
        program.unwrap_or_else(|| panic!("no folder above {} has `tiderace`: `make compat` builds it", tests.display()));
    let mut command = Command::new(program);
    command.current_dir(folder).stdin(Stdio::null());
    command
}

/// The folders in a folder, by name.
fn folders(of: &Path) -> Vec<PathBuf> {
    let mut all: Vec<PathBuf> =
        fs::read_dir(of).unwrap().map(|entry| entry.unwrap().path()).filter(|path| path.is_dir()).collect();
    all.sort();
    assert!(!all.is_empty(), "{} is empty", of.display());
    all
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy(&entry.path(), &target);
        } else {
            fs::copy(entry.path(), target).unwrap();
        }
    }
}

/// The lines of a text in an order of their own, without blanks at their ends.
fn sorted(text: &str) -> String {
    let mut lines: Vec<&str> = text.lines().map(str::trim_end).filter(|line| !line.is_empty()).collect();
    lines.sort_unstable();
    lines.join("\n") + "\n"
}
