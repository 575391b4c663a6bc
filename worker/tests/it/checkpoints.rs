//! Repeated `kill -9`: a job with a checkpoint directory resumes, and its files contain each row exactly once.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// How long the whole test may take on a busy machine.
const PATIENCE: Duration = Duration::from_secs(180);
const ROWS: u64 = 30_000;
const KILLS: u32 = 6;

fn run(folder: &Path, sql: &str) -> std::process::Child {
    let job = folder.join("job.sql");
    std::fs::write(&job, sql).unwrap();

    Command::new(env!("CARGO_BIN_EXE_tiderace"))
        .args(["run", "--cores", "1", "--checkpoint-dir"])
        .arg(folder.join("checkpoints"))
        .arg(&job)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap()
}

/// How many manifests were written so far, by the number of the newest.
fn newest(folder: &Path) -> u64 {
    let Ok(entries) = std::fs::read_dir(folder.join("checkpoints")) else { return 0 };
    let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    names.filter_map(|name| name.strip_prefix('v')?.strip_suffix(".json")?.parse().ok()).max().unwrap_or(0)
}

#[test]
fn the_views_of_a_job_that_has_ended_can_still_be_asked() {
    let folder = tempfile::tempdir().unwrap();
    let directory = folder.path().join("checkpoints").display().to_string();
    let sql = "CREATE TABLE n (a BIGINT) WITH ('connector' = 'datagen', 'number-of-rows' = '100', 'fields.a.kind' = 'sequence',
                 'fields.a.start' = '1', 'fields.a.end' = '100');
               CREATE MATERIALIZED VIEW v AS SELECT a % 2 AS k, sum(a) AS s FROM n GROUP BY a % 2;";
    for run in 0..3 {
        // Changing a comment or the interval doesn't make it a different job.
        let sql = format!("-- run {run}\nSET 'checkpoint.interval' = '{} s';\n{sql}", run + 1);
        let query = ["run", "-", "--cores", "1", "--checkpoint-dir", &directory, "--query", "SELECT k, s FROM v ORDER BY k"];
        let outcome = crate::tiderace_with(&query, &sql);
        assert!(
            outcome.exit == 0 && outcome.rows.contains("2550") && outcome.rows.contains("2500"),
            "{run}: {}{}",
            outcome.rows,
            outcome.notes
        );

        assert_eq!(outcome.notes.contains("has already finished"), run > 0, "{}", outcome.notes);
    }
}

fn visible(folder: &Path) -> BTreeMap<String, u64> {
    let mut lines = BTreeMap::new();
    for entry in std::fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if !path.file_name().unwrap().to_str().unwrap().starts_with('.') {
            for line in std::fs::read_to_string(path).unwrap().lines() {
                *lines.entry(line.to_owned()).or_default() += 1;
            }
        }
    }

    lines
}

#[test]
fn a_killed_job_goes_on_and_shows_each_row_once() {
    // Where checkpoints are slow, the input may end before the last kill. The test then starts over at a lower rate.
    assert!([20_000, 2000, 100].into_iter().any(kill_and_resume));
}

/// Returns false if the job read all of its input before the last kill.
fn kill_and_resume(rows_per_second: u32) -> bool {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    let deadline = Instant::now() + PATIENCE;

    let sql = format!(
        "SET 'engine.tick' = '10 ms'; SET 'checkpoint.interval' = '50 ms';
         CREATE TABLE numbers (n BIGINT) WITH ('connector' = 'datagen', 'number-of-rows' = '{ROWS}', 'rows-per-second' = '{rows_per_second}',
           'fields.n.kind' = 'sequence', 'fields.n.start' = '0', 'fields.n.end' = '{}');
         CREATE TABLE out (n BIGINT) WITH ('connector' = 'filesystem', 'path' = '{}', 'format' = 'csv');
         CREATE TABLE sums (k BIGINT, n BIGINT, s BIGINT) WITH ('connector' = 'filesystem', 'path' = '{}', 'format' = 'changelog-json');
         INSERT INTO out SELECT n FROM numbers;
         INSERT INTO sums SELECT n % 10, count(*), sum(n) FROM numbers GROUP BY n % 10;",
        ROWS - 1,
        folder.join("out").display(),
        folder.join("sums").display(),
    );

    for kill in 0..KILLS {
        let before = newest(folder);
        let mut job = run(folder, &sql);

        // Kill the job at a varying delay after it has committed something.
        while newest(folder) <= before + 1 {
            assert!(Instant::now() < deadline, "kill {kill}: no checkpoint");
            if let Some(status) = job.try_wait().unwrap() {
                assert!(status.success(), "kill {kill}: {:?}", job.wait_with_output());
                return false;
            }
            std::thread::sleep(Duration::from_millis(1));
        }

        std::thread::sleep(Duration::from_millis(u64::from(kill) * 13));
        job.kill().unwrap();
        job.wait().unwrap();
    }

    let end = run(folder, &sql).wait_with_output().unwrap();
    let notes = String::from_utf8(end.stderr).unwrap();
    assert!(end.status.success(), "{notes}");

    if notes.contains("has already finished") {
        return false;
    }

    assert!(notes.contains("resuming from checkpoint"), "{notes}");
    let out = visible(&folder.join("out"));
    assert!(out.values().all(|n| *n == 1), "rows that are there twice");
    assert!(out.len() as u64 == ROWS && (0..ROWS).all(|n| out.contains_key(&n.to_string())), "{} rows", out.len());

    let mut sums = BTreeMap::<(u64, u64, u64), i64>::new();
    for (line, times) in visible(&folder.join("sums")) {
        let change: serde_json::Value = serde_json::from_str(&line).unwrap();
        let number = |field: &str| change["data"][field].as_u64().unwrap();
        let weight = if change["op"] == "+I" || change["op"] == "+U" { 1 } else { -1 };
        *sums.entry((number("k"), number("n"), number("s"))).or_default() += weight * times as i64;
    }

    sums.retain(|_, n| *n != 0);
    let expected: BTreeMap<_, _> = (0..10).map(|k| ((k, ROWS / 10, (0..ROWS).filter(|n| n % 10 == k).sum::<u64>()), 1)).collect();
    assert_eq!(sums, expected);

    // A further run has nothing to do.
    let again = run(folder, &sql).wait_with_output().unwrap();
    let notes = String::from_utf8(again.stderr).unwrap();
    assert!(again.status.success() && notes.contains("has already finished"), "{notes}");
    assert_eq!(visible(&folder.join("out")), out);

    true
}

#[test]
fn a_skipped_record_does_not_excuse_a_shortened_file() {
    const LINES: usize = 500_000;

    let folder = tempfile::tempdir().unwrap();
    let input = folder.path().join("in.csv");
    let directory = folder.path().join("checkpoints").display().to_string();

    // The cut is far behind the zero, so that no checkpoint covers it with the text that the reader has decoded.
    let rows = "1\n".repeat(LINES);
    let write = |last: &str| std::fs::write(&input, format!("bad\n{rows}0\n{rows}{last}")).unwrap();

    let sql = |options: &str| {
        format!(
            "SET 'engine.tick' = '1 ms'; SET 'checkpoint.interval' = '10 ms';
             CREATE TABLE t (n BIGINT) WITH (connector = 'filesystem', path = '{}', format = 'csv', on_error = 'skip'{options});
             CREATE TABLE strict (n BIGINT) WITH (connector = 'datagen', 'number-of-rows' = '0');
             CREATE MATERIALIZED VIEW v AS SELECT sum(1 / n) AS total FROM (SELECT n FROM t UNION ALL SELECT n FROM strict);",
            input.display()
        )
    };

    let start = |options: &str| {
        let arguments = ["run", "-", "--cores", "1", "--checkpoint-dir", &directory];
        crate::tiderace_with(&arguments, &sql(options))
    };

    // The first checkpoints may precede the reader's first rows.
    let knows_the_file = || {
        let note = format!("{directory}/v{:020}-core-0.json", newest(folder.path()));
        std::fs::read_to_string(note).is_ok_and(|note| note.contains("in.csv"))
    };

    // Because of `strict`, the division stops the job at the zero, so each of its checkpoints has unread rows.
    write("1\n");
    let deadline = Instant::now() + PATIENCE;
    while !knows_the_file() {
        let stopped = start("");
        assert!(stopped.exit == 3 && stopped.notes.contains("TR-2002") && Instant::now() < deadline, "{}", stopped.notes);
    }
    write("");

    let refused = start("");
    assert!(refused.exit != 0 && refused.notes.contains("unread rows may be lost"), "{}", refused.notes);

    let resumed = start(", 'source.allow-shorter-files' = 'true'");
    assert!(resumed.exit == 3 && resumed.notes.contains("TR-2002"), "{}", resumed.notes);
    assert!(resumed.notes.contains("its unread part is read as it is now"), "{}", resumed.notes);
}
