//! Which rows of bounded files are late depends only on the files.

use std::fmt::Write as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use crate::tiderace_with;

const STEP_ROWS: usize = 100_000;
const WINDOW_MS: i64 = 1000;

/// Writes a table whose rows are `spacing` ms apart, every seventh of them 30 s behind. Returns its definition, and how many of
/// its rows are on time by the guide's rule.
fn table(folder: &Path, name: &str, rows: i64, spacing: i64) -> (String, usize) {
    let mut times: Vec<i64> = (0..rows).map(|row| row * spacing + if row % 7 == 0 { 0 } else { 30_000 }).collect();
    // The row that decides the second watermark is one of the first, so a resumed job must remember it.
    times[STEP_ROWS + 1] = (2 * STEP_ROWS as i64 + 5000) * spacing + 30_000;

    let mut watermark = i64::MIN;
    let mut on_time = 0;
    let mut text = String::new();

    for step in times.chunks(STEP_ROWS) {
        on_time += step.iter().filter(|ms| (*ms / WINDOW_MS + 1) * WINDOW_MS > watermark).count();
        watermark = watermark.max(*step.iter().max().unwrap());
    }
    assert!(on_time < times.len());

    for ms in &times {
        writeln!(text, "{ms}").unwrap();
    }

    let path = folder.join(format!("{name}.csv"));
    std::fs::write(&path, text).unwrap();

    let sql = format!(
        "CREATE TABLE {name} (ms BIGINT, ts AS TO_TIMESTAMP_LTZ(ms, 3), WATERMARK FOR ts AS ts)
         WITH (connector = 'filesystem', path = '{}', format = 'csv');",
        path.display()
    );
    (sql, on_time)
}

/// A job over two files, and the count that it must give.
fn job(folder: &Path) -> (String, String) {
    let (a, in_a) = table(folder, "a", 230_000, 1);
    let (b, in_b) = table(folder, "b", 210_000, 3);
    let sql = format!(
        "{a}{b} CREATE VIEW ab AS SELECT ts FROM a UNION ALL SELECT ts FROM b;
         CREATE MATERIALIZED VIEW v AS SELECT count(*) AS n FROM TUMBLE(ab, ts, INTERVAL '1' SECOND) GROUP BY window_start;"
    );
    (sql, format!(" {}\n", in_a + in_b))
}

const TOTAL: &str = "--query=SELECT sum(n) FROM v";

#[test]
fn neither_the_tick_nor_the_cores_decide_what_is_late() {
    let folder = tempfile::tempdir().unwrap();
    let (sql, expected) = job(folder.path());
    for arguments in
        [&["--cores=1", "--set=engine.tick=1ms"][..], &["--cores=1", "--set=engine.tick=10s"], &["--set=engine.tick=1ms"]]
    {
        let out = tiderace_with(&[&["run", "-", TOTAL], arguments].concat(), &sql);
        assert!(out.rows.contains(&expected), "{arguments:?}: expected{expected}{}{}", out.rows, out.notes);
    }
}

#[test]
fn neither_do_kills_and_stops() {
    let folder = tempfile::tempdir().unwrap();
    let (sql, expected) = job(folder.path());
    let path = folder.path().join("job.sql");
    let checkpoints = folder.path().join("checkpoints");
    std::fs::write(&path, format!("SET 'engine.tick' = '5 ms'; SET 'checkpoint.interval' = '10 ms'; {sql}")).unwrap();

    let run = || {
        let mut command = Command::new(env!("CARGO_BIN_EXE_tiderace"));
        command.args(["run", "--cores=1", TOTAL, "--checkpoint-dir"]).arg(&checkpoints).arg(&path).stdin(Stdio::null());
        command
    };

    let newest = || {
        let names = std::fs::read_dir(&checkpoints).into_iter().flatten().map(|entry| entry.unwrap().file_name());
        names.filter_map(|name| name.to_str()?.strip_prefix('v')?.strip_suffix(".json")?.parse::<u64>().ok()).max().unwrap_or(0)
    };

    let deadline = Instant::now() + Duration::from_secs(180);
    for signal in [rustix::process::Signal::KILL, rustix::process::Signal::TERM].repeat(4) {
        let before = newest();
        let mut job = run().stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        while job.try_wait().unwrap().is_none() {
            assert!(Instant::now() < deadline, "no checkpoint");
            if newest() > before + 6 {
                rustix::process::kill_process(rustix::process::Pid::from_child(&job), signal).unwrap();
                break;
            }
            std::thread::sleep(Duration::from_millis(1));
        }

        job.wait().unwrap();
    }

    let out = run().output().unwrap();
    assert!(String::from_utf8_lossy(&out.stdout).contains(&expected), "expected{expected}{out:?}");
}
