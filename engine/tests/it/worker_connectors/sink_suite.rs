//! The cases of the exactly-once rule, by SQL. The tests of each sink include this file, and describe their target.
#![allow(dead_code, reason = "each crate uses a part")]

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use serde_json::json;
use tiderace_engine::Pipeline;
use tiderace_engine::connect::Connectors;
use tiderace_engine::error::{Code, Diagnostic, Result};

const TIMEOUT: Duration = Duration::from_secs(300);

/// The columns of a target that takes updates.
pub const KEYED: &str = "k BIGINT, v BIGINT, PRIMARY KEY (k) NOT ENFORCED";
pub const APPENDED: &str = "k BIGINT, v BIGINT";

/// Where a sink writes. Each case uses names of its own.
pub trait Target {
    /// Whether the sink takes updates. Otherwise its input has one row for each key.
    const TAKES_UPDATES: bool = true;
    const CAN_RESYNC: bool = true;

    fn connectors(&self) -> Connectors;
    /// Creates the target if the sink doesn't, and returns the table's options.
    fn create(&self, name: &str) -> String;
    /// The column `v`, in any order.
    fn values(&self, name: &str) -> Vec<i64>;
    /// Called before the commit that [`Self::lose_commits`] undoes.
    fn back_up(&self, _name: &str) {}
    /// Restores the backup, or empties the target and the sink's record.
    fn lose_commits(&self, name: &str);
}

/// Runs all cases.
pub fn check(target: &impl Target) {
    an_old_copy_is_refused(target);
    a_zombie_writes_nothing(target);
    a_new_target_gets_later_rows(target);
    a_lost_commit_is_refused_until_a_resync(target);
}

pub fn an_old_copy_is_refused(target: &impl Target) {
    let job = SuiteJob::new(target, "old_copy");
    job.add("job", 1).unwrap();
    job.copy("job", "copy");
    job.add("job", 2).unwrap();

    let refusal = job.add("copy", 3).unwrap_err();
    assert_refusal(&refusal, "an old copy");
    job.add("job", 4).unwrap();
    job.assert_values(&[1, 2, 4]);
}

pub fn a_zombie_writes_nothing(target: &impl Target) {
    let job = SuiteJob::new(target, "zombie");
    job.add("job", 1).unwrap();
    job.copy("job", "successor");
    let zombie = job.start("job", None).unwrap();
    wait_until_open(&zombie).unwrap();

    job.add("successor", 2).unwrap();
    let refusal = add_and_stop(&zombie, 3).unwrap_err();
    assert!(matches!(refusal.code, Code::CommitMismatch | Code::SinkFenced), "{refusal}");

    job.add("successor", 4).unwrap();
    job.assert_values(&[1, 2, 4]);
}

pub fn a_new_target_gets_later_rows<T: Target>(target: &T) {
    let mut job = SuiteJob::new(target, "first_target");
    job.add("job", 1).unwrap();

    let columns = if T::TAKES_UPDATES { KEYED } else { APPENDED };
    job.sql += &format!("CREATE TABLE p ({columns}) WITH ({}); INSERT INTO p SELECT k, v FROM t;", target.create("new_target"));
    job.add("job", 2).unwrap();
    job.add("job", 3).unwrap();
    job.assert_values(&[1, 2, 3]);
    assert_eq!(sorted(target.values("new_target")), [2, 3]);
}

pub fn a_lost_commit_is_refused_until_a_resync<T: Target>(target: &T) {
    let job = SuiteJob::new(target, "lost_commit");
    job.add("job", 1).unwrap();
    target.back_up(job.name);
    job.add("job", 2).unwrap();
    target.lose_commits(job.name);

    let refusal = job.add("job", 3).unwrap_err();
    assert_eq!(refusal.code, Code::CommitMismatch, "{refusal}");

    let resync = job.start("job", Some("resync.o")).and_then(|running| add_and_stop(&running, 4));
    if T::CAN_RESYNC {
        resync.unwrap();
        job.add("job", 5).unwrap();
        job.assert_values(&[1, 2, 4, 5]);
    } else {
        assert!(resync.unwrap_err().message.contains("cannot resynchronize"));
    }
}

/// Writes each number that it gets as a row of its own.
struct SuiteJob<'a, T> {
    target: &'a T,
    name: &'static str,
    sql: String,
    folder: tempfile::TempDir,
}

impl<'a, T: Target> SuiteJob<'a, T> {
    fn new(target: &'a T, name: &'static str) -> Self {
        let (columns, query) =
            if T::TAKES_UPDATES { (KEYED, "SELECT k, sum(v) FROM t GROUP BY k") } else { (APPENDED, "SELECT k, v FROM t") };
        let sql = format!(
            "CREATE TABLE t (k BIGINT, v BIGINT) WITH ('connector' = 'memory');
             CREATE TABLE o ({columns}) WITH ({}); INSERT INTO o {query};",
            target.create(name)
        );
        Self { target, name, sql, folder: tempfile::tempdir().unwrap() }
    }

    fn directory(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn copy(&self, from: &str, to: &str) {
        copy_folder(&self.directory(from), &self.directory(to));
    }

    fn start(&self, directory: &str, request: Option<&str>) -> Result<Pipeline> {
        let builder = Pipeline::builder(&self.sql).name(self.name).connectors(self.target.connectors()).cores(1);
        let builder = builder.patience(TIMEOUT).setting("engine.tick", "10 ms").checkpoints(self.directory(directory));
        let builder = request.into_iter().fold(builder, |builder, request| builder.setting(request, "1"));
        builder.start().map_err(|mut errors| errors.0.remove(0))
    }

    /// A run from `directory` that gets one number.
    fn add(&self, directory: &str, number: i64) -> Result<()> {
        add_and_stop(&self.start(directory, None)?, number)
    }

    #[track_caller]
    fn assert_values(&self, expected: &[i64]) {
        assert_eq!(sorted(self.target.values(self.name)), expected, "{}", self.name);
    }
}

fn wait_until_open(job: &Pipeline) -> Result<()> {
    let since = Instant::now();
    while !job.job().is_open() {
        if job.is_finished() {
            return job.wait().map(drop);
        }
        assert!(since.elapsed() < TIMEOUT, "the job has not opened its sinks");
        std::thread::sleep(Duration::from_millis(5));
    }
    Ok(())
}

fn add_and_stop(job: &Pipeline, number: i64) -> Result<()> {
    wait_until_open(job)?;
    let pushed = job.input("t")?.push_rows(&[json!({"k": number, "v": number})]).and_then(|_| job.flush());

    // A job that has failed knows the cause.
    job.stop()?;
    pushed.map(drop)
}

#[track_caller]
fn assert_refusal(refusal: &Diagnostic, text: &str) {
    assert!(matches!(refusal.code, Code::CommitMismatch | Code::SinkFenced) && refusal.message.contains(text), "{refusal}");
}

/// Replaces `to`.
pub fn copy_folder(from: &Path, to: &Path) {
    drop(std::fs::remove_dir_all(to));
    assert!(Command::new("cp").arg("-r").args([from, to]).status().unwrap().success());
}

/// The numbers of a text, which white space separates.
pub fn parse_values(text: &str) -> Vec<i64> {
    text.split_whitespace().map(|value| value.parse().unwrap()).collect()
}

fn sorted(mut values: Vec<i64>) -> Vec<i64> {
    values.sort_unstable();
    values
}
