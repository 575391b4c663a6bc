//! Jobs that use each option, setting and flag that a release had: they run, and give the same rows.
//!
//! A job's folder is copied and run there: `job.sql` or `job.yaml` with `arguments`, then `then.sql`, which reads what the job has written.
//! `rows` is what both print. `check.sql` is only planned: it has no end.

use std::fs;
use std::path::Path;

use crate::{copy, folders, is_recording, releases, sorted, tiderace};

fn run(folder: &Path, command: &str, job: &str, arguments: &str) -> String {
    // The shell knows what quotes mean.
    let words = std::process::Command::new("sh").args(["-c", &format!("printf '%s\\n' {arguments}")]).output().unwrap();
    let words = String::from_utf8(words.stdout).unwrap();
    let output = tiderace(folder).args([command, job]).args(words.lines().filter(|word| !word.is_empty())).output().unwrap();
    let notes = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{}/{job}: {notes}", folder.display());
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn jobs_of_a_release_give_the_same_rows() {
    for release in releases() {
        for job in folders(&release.join("jobs")) {
            let name = job.file_name().unwrap().to_str().unwrap().to_owned();
            let scratch = tempfile::tempdir().unwrap();
            copy(&job, scratch.path());

            let read = |file: &str| fs::read_to_string(job.join(file)).unwrap_or_default();
            let text = if job.join("job.yaml").exists() { "job.yaml" } else { "job.sql" };
            let mut rows = run(scratch.path(), "run", text, &read("arguments"));
            if job.join("then.sql").exists() {
                rows += &run(scratch.path(), "run", "then.sql", "");
            }

            if job.join("check.sql").exists() {
                run(scratch.path(), "check", "check.sql", "");
            }

            let rows = sorted(&rows);
            if is_recording() {
                fs::write(job.join("rows"), rows).unwrap();
            } else {
                assert_eq!(rows, read("rows"), "{name}: rows of {}", release.display());
            }
        }
    }
}

#[test]
fn every_option_and_setting_of_a_release_stands_in_a_job() {
    for release in releases() {
        let mut text = String::new();
        for job in folders(&release.join("jobs")) {
            for entry in fs::read_dir(job).unwrap() {
                text += &fs::read_to_string(entry.unwrap().path()).unwrap_or_default(); // folders have no text
            }
        }

        let offered = fs::read_to_string(release.join("offered")).unwrap();
        let missing: Vec<&str> = offered
            .lines()
            .filter(|line| line.starts_with("option ") || line.starts_with("setting "))
            .filter(|line| {
                let name = line.split(' ').nth(if line.starts_with("option") { 2 } else { 1 }).unwrap();
                // The memory connector has rows from a program alone.
                !line.starts_with("option memory ") && !text.contains(name.rsplit(".*.").next().unwrap())
            })
            .collect();
        assert!(missing.is_empty(), "no job of {} has {missing:#?}", release.display());
    }
}
