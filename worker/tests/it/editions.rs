//! A job resuming from first-edition checkpoints keeps the types of their state; a new job gets the current types.
//!
//! `fixtures/first-edition` was written by a program of that edition: `tiderace run job.sql --cores 1 --checkpoint-dir checkpoints`, which was
//! stopped when it had read `in/a.jsonl`.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// How long it may take on a busy machine.
const PATIENCE: Duration = Duration::from_secs(120);
const FIXTURE: &str = "tests/fixtures/first-edition";

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let path = entry.as_ref().unwrap().path();
        let name = entry.unwrap().file_name();
        if path.is_dir() { copy(&path, &to.join(name)) } else { fs::copy(&path, to.join(name)).map(drop).unwrap() }
    }
}

/// The cores' notes for each checkpoint, by checkpoint number.
fn notes(checkpoints: &Path) -> BTreeMap<u64, String> {
    let files = fs::read_dir(checkpoints).into_iter().flatten().flatten();
    let note = |file: fs::DirEntry| {
        let version = file.file_name().to_str()?.strip_prefix('v')?.strip_suffix("-core-0.json")?.parse().ok()?;
        Some((version, fs::read_to_string(file.path()).ok()?.replace([' ', '\n'], "")))
    };
    files.filter_map(note).collect()
}

/// Runs the job until it has read all files, which make three groups and as many rows of the view. Returns the cells of that
/// view.
fn run(folder: &Path, checkpoints: &str) -> (Vec<String>, String) {
    let directory = folder.join(checkpoints);
    let before = notes(&directory).into_keys().max().unwrap_or(0);
    let query = "SELECT k, rate, n FROM rates ORDER BY k";
    let job = Command::new(env!("CARGO_BIN_EXE_tiderace"))
        .args(["run", "job.sql", "--cores", "1", "--checkpoint-dir", checkpoints, "--query", query])
        .current_dir(folder)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();

    let deadline = Instant::now() + PATIENCE;
    let has_read = || notes(&directory).iter().any(|(version, note)| *version > before && note.contains("\"records\":6"));
    while !has_read() && Instant::now() < deadline {
        std::thread::sleep(Duration::from_millis(5));
    }

    // When stopped, the job takes a last checkpoint and prints its result.
    let stopped = Command::new("kill").args(["-TERM", &job.id().to_string()]).status().unwrap();
    assert!(stopped.success());

    let output = job.wait_with_output().unwrap();
    let rows = String::from_utf8(output.stdout).unwrap();
    let notes = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.success(), "{notes}");

    let cells = rows.lines().skip(2).map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
    (cells, notes)
}

#[test]
fn state_of_the_first_edition_goes_on_in_its_types() {
    let folder = tempfile::tempdir().unwrap();
    copy(&Path::new(env!("CARGO_MANIFEST_DIR")).join(FIXTURE), folder.path());
    let more = "{\"k\":\"spring\",\"clicks\":2,\"views\":3,\"p\":0.5}\n{\"k\":\"autumn\",\"clicks\":1,\"views\":4,\"p\":0.5}\n";
    fs::write(folder.path().join("in/b.jsonl"), more).unwrap();

    for _again in 0..2 {
        let (rows, notes) = run(folder.path(), "checkpoints");
        assert!(notes.contains("resuming from checkpoint") && notes.contains("numeric types"), "{notes}");
        assert_eq!(rows[..3], ["autumn | 0.25000 | 1", "spring | 1.12499 | 3", "summer | 0.66666 | 1"], "{notes}");
    }

    let (rows, notes) = run(folder.path(), "anew");
    assert!(!notes.contains("numeric types"), "{notes}");
    assert_eq!(
        rows[..3],
        ["autumn | 0.2500000000000000 | 1", "spring | 1.1250000000000000 | 3", "summer | 0.6666666666666667 | 1"]
    );
}
