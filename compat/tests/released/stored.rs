//! Jobs that were killed under a release go on under today's program, and end with the rows that they have when they are never killed.
//!
//! A job's folder has `job.sql`, `killed.tar.gz` (its directories as the kill left them) and `rows`: the answers of its `views`, or of `then.sql`,
//! which reads what it has written. One core's checkpoints and two cores' take turns.

use std::fs;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use crate::{copy, corrected, folders, is_recording, releases, sorted, tiderace};

/// How long a program may take on a busy machine until there are checkpoints.
const PATIENCE: Duration = Duration::from_secs(120);
const EVENTS: &str = "events=60000";

fn cores(job: &Path) -> &'static str {
    if ["groups", "files"].iter().any(|name| job.ends_with(name)) { "2" } else { "1" }
}

fn arguments(job: &Path) -> Vec<String> {
    let words = ["run", "job.sql", "-D", EVENTS, "--cores", cores(job), "--memory", "512Mi", "--checkpoint-dir", "checkpoints"];
    let settings = ["--set", "checkpoint.interval=50 ms", "--set", "engine.tick=10 ms"];
    let views = fs::read_to_string(job.join("views")).unwrap_or_default();
    let queries = views.lines().flat_map(|view| ["--query".to_owned(), format!("SELECT '{view}' AS view, v.* FROM {view} AS v")]);
    words.iter().chain(&settings).map(|word| (*word).to_owned()).chain(queries).collect()
}

/// The job's folder, ready to run.
fn prepare(job: &Path, scratch: &Path) {
    copy(job, scratch);
    if job.ends_with("files") {
        fs::create_dir(scratch.join("in")).unwrap();
        let events = Path::new(env!("CARGO_MANIFEST_DIR")).join("../engine/tests/data/golden/events.jsonl.gz");
        for name in ["a.jsonl.gz", "b.jsonl.gz"] {
            fs::copy(&events, scratch.join("in").join(name)).unwrap();
        }
        fs::write(scratch.join("in/c.jsonl"), "no row\n{\"t\": 1}\n").unwrap();
    }
}

/// Runs the job to its end and gives what it says then, and its messages.
fn finish(job: &Path, scratch: &Path) -> (String, String) {
    let output = tiderace(scratch).args(arguments(job)).output().unwrap();
    let notes = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.success(), "{}: {notes}", job.display());

    let mut rows = String::from_utf8(output.stdout).unwrap();
    if job.join("then.sql").exists() {
        let output = tiderace(scratch).args(["run", "then.sql"]).output().unwrap();
        assert!(output.status.success(), "{}: {}", job.display(), String::from_utf8_lossy(&output.stderr));
        rows = String::from_utf8(output.stdout).unwrap();
    }

    (sorted(&rows), notes)
}

fn manifests(scratch: &Path) -> usize {
    let Ok(entries) = fs::read_dir(scratch.join("checkpoints")) else { return 0 };
    let numbers = entries
        .filter_map(|entry| entry.unwrap().file_name().to_str()?.strip_prefix('v')?.strip_suffix(".json")?.parse::<usize>().ok());
    numbers.max().unwrap_or(0)
}

/// Runs the job, kills it after some checkpoints, and keeps what is there then.
fn record(job: &Path) {
    let whole = tempfile::tempdir().unwrap();
    prepare(job, whole.path());
    fs::write(job.join("rows"), finish(job, whole.path()).0).unwrap();

    let scratch = tempfile::tempdir().unwrap();
    prepare(job, scratch.path());
    let mut child = tiderace(scratch.path()).args(arguments(job)).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    let start = Instant::now();

    let enough = if job.ends_with("files") { 15 } else { 2 };
    while manifests(scratch.path()) < enough {
        assert!(start.elapsed() < PATIENCE && child.try_wait().unwrap().is_none(), "{} ended by itself", job.display());
        std::thread::sleep(Duration::from_millis(1));
    }
    child.kill().unwrap();
    child.wait().unwrap();

    let names: Vec<_> = fs::read_dir(scratch.path())
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .filter(|name| name != "in" && !job.join(name).exists())
        .collect();

    let packed = std::process::Command::new("tar")
        .args(["--sort=name", "--owner=0", "--group=0", "-czf"])
        .arg(job.join("killed.tar.gz"))
        .arg("-C")
        .arg(scratch.path())
        .args(names)
        .status();
    assert!(packed.unwrap().success());
}

#[test]
fn jobs_killed_under_a_release_go_on() {
    for release in releases() {
        let known = corrected(&release, "stored");
        for job in folders(&release.join("stored")) {
            if is_recording() {
                record(&job);
            }

            let scratch = tempfile::tempdir().unwrap();
            prepare(&job, scratch.path());
            let unpacked = std::process::Command::new("tar")
                .arg("-xzf")
                .arg(job.join("killed.tar.gz"))
                .arg("-C")
                .arg(scratch.path())
                .status();
            assert!(unpacked.unwrap().success());

            let (rows, notes) = finish(&job, scratch.path());
            assert!(notes.contains("resuming from checkpoint"), "{}: {notes}", job.display());

            let mut expected = fs::read_to_string(job.join("rows")).unwrap();
            for (change, _) in &known {
                let (then, now) = change.split_once(" => ").unwrap();
                expected = expected.replace(then, now);
            }

            let rows: Vec<&str> = rows.lines().collect();
            let expected: Vec<&str> = expected.lines().collect();
            let missing: Vec<_> = expected.iter().filter(|line| !rows.contains(line)).take(5).collect();
            let extra: Vec<_> = rows.iter().filter(|line| !expected.contains(line)).take(5).collect();
            assert!(missing.is_empty() && extra.is_empty(), "{}\nwanted {missing:#?}\ngot {extra:#?}", job.display());
        }
    }
}
