//! Files next to a job's checkpoints: other revisions' checkpoints, output that was published and then removed, and system files.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use tiderace_engine::error::{Code, Diagnostic};
use tiderace_engine::plan::Planner;
use tiderace_engine::runtime::{CheckpointOptions, Found, Job, JobOptions, JobReport, REVISIONS_KEPT, find_checkpoint};

const PATIENCE: Duration = Duration::from_secs(60);

/// One job in its revisions, all below one folder.
pub struct Revisions {
    folder: tempfile::TempDir,
}

impl Revisions {
    pub fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        fs::create_dir(folder.path().join("in")).unwrap();
        fs::write(folder.path().join("in/a.csv"), "1\n2\n3\n").unwrap();
        Self { folder }
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Writes the files of folder `from` as they come, with `plus` added, to `out`.
    pub fn sql(&self, from: &str, plus: u32) -> String {
        let path = |name: &str| format!("'connector' = 'filesystem', 'format' = 'csv', 'path' = '{}'", self.path(name).display());
        format!(
            "CREATE TABLE t (n BIGINT) WITH ({}, 'source.monitor-interval' = '1 ms');
             CREATE TABLE o (n BIGINT) WITH ({});
             INSERT INTO o SELECT n + {plus} FROM t;",
            path(from),
            path("out")
        )
    }

    fn options(&self, sql: &str, cores: usize) -> CheckpointOptions {
        let all = CheckpointOptions {
            directory: self.path("checkpoints"),
            interval_ms: 10,
            definition: sql.to_owned(),
            reopens_finished: false,
        };
        all.for_revision(cores, 256).unwrap()
    }

    pub fn start(&self, sql: &str, cores: usize) -> Job {
        let planned = Planner::new().cores(cores).plan(sql).unwrap_or_else(|e| panic!("{e}"));
        let checkpoints = Some(self.options(sql, cores));
        Job::start(planned.graph, JobOptions { cores, checkpoints, pin: false, interval_ms: 5, ..JobOptions::default() })
    }

    fn found(&self, sql: &str, cores: usize) -> Option<Found> {
        find_checkpoint(&self.options(sql, cores), cores, 256).unwrap()
    }

    /// Runs until `rows` rows are in `out` and a checkpoint has been taken, then stops.
    fn run(&self, sql: &str, cores: usize, rows: usize) -> Result<JobReport, Diagnostic> {
        let job = self.start(sql, cores);
        let deadline = Instant::now() + PATIENCE;
        while !job.is_finished() && (self.rows().values().sum::<usize>() < rows || self.found(sql, cores).is_none()) {
            assert!(Instant::now() < deadline, "{:?} instead of {rows} rows", self.rows());
            std::thread::sleep(Duration::from_millis(1));
        }
        job.stop();
        job.wait()
    }

    /// The visible rows with their counts.
    pub fn rows(&self) -> BTreeMap<u64, usize> {
        let mut rows = BTreeMap::new();
        for file in names(&self.path("out")).into_iter().filter(|name| !name.starts_with('.')) {
            let text = fs::read_to_string(self.path("out").join(file)).unwrap();
            for line in text.lines() {
                *rows.entry(line.parse().unwrap()).or_default() += 1;
            }
        }
        rows
    }
}

fn names(folder: &Path) -> Vec<String> {
    let entries = fs::read_dir(folder).into_iter().flatten();
    let mut names: Vec<_> = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

/// Each row with a count of one.
pub fn once(rows: impl IntoIterator<Item = u64>) -> BTreeMap<u64, usize> {
    rows.into_iter().map(|row| (row, 1)).collect()
}

#[test]
fn a_changed_job_that_does_not_start_leaves_what_ran_before_able_to_go_on() {
    let job = Revisions::new();
    let (old, new) = (job.sql("in", 0), job.sql("not-there", 0));
    job.run(&old, 1, 3).unwrap();
    assert_eq!(job.run(&new, 1, 3).unwrap_err().code, Code::PathNotFound);
    fs::write(job.path("in/b.csv"), "4\n5\n").unwrap();
    job.run(&old, 1, 5).unwrap();
    assert_eq!(job.rows(), once(1..=5));
    assert_eq!(names(&job.path("checkpoints")).len(), 1, "nobody can go back to what never ran");
}

#[test]
fn who_goes_back_goes_on_from_there_whatever_ran_meanwhile() {
    let job = Revisions::new();
    let (old, new) = (job.sql("in", 0), job.sql("in", 100));
    job.run(&old, 1, 3).unwrap();
    job.run(&new, 1, 6).unwrap();
    fs::write(job.path("in/b.csv"), "4\n").unwrap();
    job.run(&new, 1, 7).unwrap();
    job.run(&old, 1, 8).unwrap();
    assert_eq!(job.rows(), once((1..=4).chain(101..=104)), "each revision has shown each row once");

    // A different core count is a new revision too: it starts from scratch, while reverting resumes.
    job.run(&old, 2, 12).unwrap();
    fs::write(job.path("in/c.csv"), "5\n").unwrap();
    job.run(&old, 1, 13).unwrap();
    assert_eq!(job.rows()[&1], 2);
    assert_eq!(job.rows()[&5], 1);
}

#[test]
fn the_newest_revisions_are_kept_and_nothing_is_left_of_the_others() {
    let job = Revisions::new();
    let revisions: Vec<_> = (0..REVISIONS_KEPT as u32 + 3).map(|change| job.sql("in", change * 100)).collect();
    let mut hidden = Vec::new();
    for (change, sql) in revisions.iter().enumerate() {
        job.run(sql, 1, (change + 1) * 3).unwrap();
        // Simulate what a killed process leaves behind.
        let text = fs::read_to_string(job.options(sql, 1).directory.join("job.json")).unwrap();
        let name: String = serde_json::from_str(text.split_once('\n').unwrap().1).unwrap();
        hidden.push(format!(".part-{name}-1-0-0.csv.inprogress"));
        fs::write(job.path("out").join(&hidden[change]), "").unwrap();
    }

    let kept: Vec<_> = revisions.iter().map(|sql| job.found(sql, 1).is_some()).collect();
    assert_eq!(kept, [false, false, true, true, true]);
    assert_eq!(names(&job.path("checkpoints")).len(), REVISIONS_KEPT + 1);

    let left: Vec<_> = names(&job.path("out")).into_iter().filter(|name| name.starts_with('.')).collect();
    hidden.sort();
    assert_eq!(left, hidden[2..], "unfinished files of revisions that are gone");
}

#[test]
fn files_that_were_taken_away_before_it_was_noted_that_they_were_shown_stop_nobody() {
    let job = Revisions::new();
    let sql = job.sql("in", 0);
    job.run(&sql, 1, 3).unwrap();
    fs::write(job.path("in/b.csv"), "4\n").unwrap();
    job.run(&sql, 1, 4).unwrap();

    // As if it had been killed between the checkpoint that has the last files and the note.
    let directory = job.options(&sql, 1).directory;
    let manifests = names(&directory).into_iter().filter(|name| name.starts_with('v') && !name.contains('-'));
    let newest = manifests.max().unwrap();
    let text = fs::read_to_string(directory.join(&newest)).unwrap();
    let shown = names(&job.path("out")).into_iter().filter(|name| !name.starts_with('.')).max().unwrap();

    let json = text.split_once('\n').unwrap().1;
    let mut manifest: serde_json::Value = serde_json::from_str(json).unwrap();
    let cluster = manifest["pieces"].as_array_mut().unwrap().pop();
    manifest["pieces"] = serde_json::json!([["o", [shown]], cluster]);

    let json = serde_json::to_string(&manifest).unwrap();
    let sum = twox_hash::XxHash3_64::oneshot(json.as_bytes());
    fs::write(directory.join(&newest), format!("xxh3 {sum:016x}\n{json}\n")).unwrap();
    fs::remove_file(directory.join(newest.replace(".json", "-shown.json"))).unwrap();
    fs::remove_dir_all(job.path("out")).unwrap();
    fs::write(job.path("in/c.csv"), "5\n").unwrap();
    job.run(&sql, 1, 1).unwrap();
    assert_eq!(job.rows(), once([5]));
}

#[test]
fn a_fresh_mount_point_is_nobody_elses() {
    let job = Revisions::new();
    let sql = job.sql("in", 0);
    let directory = job.options(&sql, 1).directory;
    fs::create_dir_all(directory.join("lost+found")).unwrap();
    fs::create_dir(directory.join(".snapshot")).unwrap();
    job.run(&sql, 1, 3).unwrap();
    assert!(directory.join("lost+found").is_dir(), "it stays");

    let other = job.sql("in", 1);
    let directory = job.options(&other, 1).directory;
    fs::create_dir_all(&directory).unwrap();
    fs::write(directory.join("letter.txt"), "mine").unwrap();

    let error = job.run(&other, 1, 6).unwrap_err();
    assert!(error.code == Code::CheckpointFailed && error.message.contains("letter.txt"), "{error}");
}
