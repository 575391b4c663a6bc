//! `run` resumes with the plan version of its checkpoint.

use std::process::{Command, Stdio};

const JOB: &str = "
CREATE TABLE a (k INT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts) WITH (connector = 'datagen', 'number-of-rows' = '3');
CREATE TABLE o (k INT) WITH (connector = 'blackhole');
INSERT INTO o SELECT x.k FROM TUMBLE(a, ts, INTERVAL '1' MINUTE) x
JOIN TUMBLE(a, ts, INTERVAL '1' MINUTE) y ON x.k = y.k AND x.window_start = y.window_start;";

#[test]
fn a_job_resumes_with_its_version_and_names_the_withheld_rule() {
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("job.sql"), JOB).unwrap();

    let run = |checkpoints: &str, more: &[&str]| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_tiderace"));
        command.args(["run", "job.sql", "--cores", "1", "--checkpoint-dir", checkpoints]).args(more);
        let output = command.current_dir(folder.path()).stdin(Stdio::null()).output().unwrap();
        (output.status.success(), String::from_utf8(output.stderr).unwrap().contains("implied-bounds"))
    };

    assert_eq!(run("old", &["--set", "plan.version=1"]), (true, true));
    assert_eq!(run("old", &[]), (true, true));
    assert_eq!(run("old", &["--set", "plan.version=2"]), (false, false), "the checkpoint is of another plan");
    assert_eq!(run("new", &[]), (true, false));
}

#[test]
fn a_job_that_version_2_rejects_runs_only_from_a_checkpoint_of_version_1() {
    let folder = tempfile::tempdir().unwrap();
    let sql = "CREATE TABLE a (k INT) WITH (connector = 'datagen', 'number-of-rows' = '3');
               SELECT k, n FROM (SELECT k, count(*) AS n FROM a GROUP BY k) v WHERE random() < 0.5";
    std::fs::write(folder.path().join("job.sql"), sql).unwrap();

    let succeeds = |more: &[&str]| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_tiderace"));
        command.args(["run", "job.sql", "--cores", "1", "--checkpoint-dir", "checkpoints"]).args(more);
        command.current_dir(folder.path()).stdin(Stdio::null()).output().unwrap().status.success()
    };
    assert_eq!([succeeds(&[]), succeeds(&["--set", "plan.version=1"]), succeeds(&[])], [false, true, true]);
}
