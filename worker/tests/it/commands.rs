//! Runs a command in a test's folder, to its end.

use std::process::Command;

use crate::Outcome;
use crate::savepoints::Site;

pub fn command(site: &Site, arguments: &[&str]) -> Outcome {
    let mut command = Command::new(env!("CARGO_BIN_EXE_tiderace"));
    command.args(["--log", "json"]).args(arguments).current_dir(site.path("")).env_clear();
    let output = command.envs(site.environment.iter().cloned()).env("XDG_CACHE_HOME", site.path("cache")).output().unwrap();
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
    Outcome { exit: output.status.code().unwrap(), rows: text(output.stdout), notes: text(output.stderr) }
}

#[track_caller]
pub fn stdout(site: &Site, arguments: &[&str]) -> String {
    let out = command(site, arguments);
    assert_eq!(out.exit, 0, "{arguments:?}: {}{}", out.rows, out.notes);
    out.rows
}

#[track_caller]
pub fn query(site: &Site, sql: &str) -> String {
    stdout(site, &["query", sql, "--format", "csv"])
}

#[track_caller]
pub fn assert_refused(out: &Outcome, text: &str) {
    assert!(out.exit != 0 && out.notes.contains(text), "expected {text}: {}{}", out.rows, out.notes);
}
