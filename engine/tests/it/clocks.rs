//! Jobs that resume after a start on a clock that was far ahead.

use std::path::Path;
use std::time::{Duration, Instant, UNIX_EPOCH};

use tiderace_engine::error::{Code, Diagnostic};
use tiderace_engine::plan::Planner;
use tiderace_engine::runtime::{Job, JobOptions};

use crate::recovery::{checkpoints, lines};

const YEAR: Duration = Duration::from_secs(365 * 86_400);

/// Runs for two checkpoints, on a clock that is `ahead`.
fn run(folder: &Path, query: &str, setting: &str, ahead: Duration) -> Result<(), Diagnostic> {
    let sql = format!(
        "CREATE TABLE t (n INT, p AS PROCTIME()) WITH (connector = 'datagen', 'rows-per-second' = '1000');
         CREATE TABLE o (years BIGINT) WITH (connector = 'filesystem', path = '{}/o', format = 'json');
         INSERT INTO o {query};",
        folder.display()
    );

    let plan = Planner::new().plan(&format!("{setting} {sql}")).unwrap();
    let start_us = (!ahead.is_zero()).then(|| (UNIX_EPOCH.elapsed().unwrap() + ahead).as_micros() as i64);
    let options = JobOptions {
        checkpoints: Some(checkpoints(folder, &sql)),
        pin: false,
        interval_ms: 5,
        start_us,
        ..JobOptions::default()
    };

    let job = Job::start_tuned(None, plan.graph, options, plan.tuning);
    let since = Instant::now();
    while !job.is_settled() && job.completed_checkpoints().is_none_or(|(count, _)| count < 4) {
        assert!(since.elapsed() < Duration::from_secs(120), "no checkpoints");
        std::thread::sleep(Duration::from_millis(5));
    }
    job.stop();
    job.wait().map(drop)
}

#[test]
fn a_time_from_a_wrong_clock_is_refused_until_it_is_reset() {
    let folder = tempfile::tempdir().unwrap();
    let now_s = UNIX_EPOCH.elapsed().unwrap().as_secs();
    let query = format!("SELECT CAST(round((extract(epoch FROM p) - {now_s}) / {}) AS BIGINT) FROM t", YEAR.as_secs());
    let count = |years: i64| lines(&folder.path().join("o")).iter().filter(|row| row["years"] == years).count();
    run(folder.path(), &query, "", YEAR).unwrap();

    let wrong = count(1);
    let error = run(folder.path(), &query, "", Duration::ZERO).unwrap_err();
    assert_eq!(error.code, Code::CheckpointInFuture, "{error}");

    let setting = format!("SET {};", error.hint.unwrap().split_once(", set ").unwrap().1);
    for _ in 0..2 {
        let before = count(0);
        run(folder.path(), &query, &setting, Duration::ZERO).unwrap();
        assert!(count(0) > before && count(1) == wrong && wrong > 0);
    }
    run(folder.path(), &query, &setting, 2 * YEAR).unwrap();
    assert_eq!(run(folder.path(), &query, &setting, Duration::ZERO).unwrap_err().code, Code::CheckpointInFuture);
}

#[test]
fn windows_on_the_clock_cannot_be_reset_and_a_job_without_the_clock_needs_no_reset() {
    let windows =
        "SELECT count(*) FROM TABLE(TUMBLE(TABLE t, DESCRIPTOR(p), INTERVAL '1' SECOND)) GROUP BY window_start, window_end";
    for (query, hint) in [(windows, Some(true)), ("SELECT n FROM t", None)] {
        let folder = tempfile::tempdir().unwrap();
        run(folder.path(), query, "", YEAR).unwrap();
        let error = run(folder.path(), query, "", Duration::ZERO).err();
        assert_eq!(error.map(|error| error.hint.unwrap().ends_with("an earlier savepoint")), hint, "{query}");
    }
}
