//! State several times larger than the memory budget: groups, distinct values and windows spill to a directory, and results are
//! compared with DataFusion as a batch. Without the directory, the same jobs must fail.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use arrow::array::{ArrayRef, Int64Array, RecordBatch};
use tiderace_engine::batch::DeltaBatch;
use tiderace_engine::connect::memory::MemoryInput;
use tiderace_engine::plan::Planner;
use tiderace_engine::runtime::env::{Env, EnvFactory, Wake};
use tiderace_engine::runtime::{CheckpointOptions, IoBackend, Job, JobOptions, JobReport};

use crate::data::{Rng, Table, cut, run_by, run_with};
use crate::slt::batch_rows;

/// Memory of a core: the least that a job with a directory may have.
const BUDGET_BYTES: usize = 4 << 20;

fn table(rows: usize, noise: usize, seed: u64) -> Table {
    let columns = [
        "k BIGINT 0..60000 null=1",
        "s STRING words=50000 null=1",
        "v BIGINT -50..50 null=10",
        "d DOUBLE -40..40 null=5",
        "ts TIMESTAMP step=5ms",
        "watermark ts 1s",
    ]
    .map(str::to_owned);
    Table::parse(&format!("t rows={rows} seed={seed} noise={noise}"), &columns)
}

fn options(cores: usize, directory: Option<&Path>) -> JobOptions {
    JobOptions {
        cores,
        memory_bytes: BUDGET_BYTES * cores,
        state_directory: directory.map(Path::to_owned),
        // Many epochs touch a group, and one epoch many groups.
        interval_ms: 1000,
        ..JobOptions::default()
    }
}

fn pages(report: &JobReport) -> (u64, u64) {
    let io = report.progress.cores.iter().filter_map(|core| core.state_io.as_ref());
    io.fold((0, 0), |(written, read), io| (written + io.pages_written, read + io.pages_read))
}

/// `batch` is the batch equivalent of `sql`, if it differs.
pub fn check(table: Table, sql: &str, batch: Option<&str>, cores: usize, seed: u64) {
    let tables = [table];
    let expected = batch_rows(&tables, batch.unwrap_or(sql)).unwrap();
    let directory = tempfile::tempdir().unwrap();
    let input = vec![cut(&tables[0], &mut Rng::new(seed))];
    let (rows, report) = run_with(&tables, input, sql, seed, options(cores, Some(directory.path()))).unwrap();
    assert_eq!(rows.len(), expected.len(), "{sql}");

    let wrong: Vec<_> = expected.iter().filter(|(row, n)| rows.get(*row) != Some(n)).take(5).collect();
    assert!(wrong.is_empty(), "{sql}: expected, and not there: {wrong:?}");
    let (written, read) = pages(&report);
    assert!(written > 50 && read > 0, "{sql}: {written} pages were written, {read} read");

    let left: Vec<_> = std::fs::read_dir(directory.path()).unwrap().collect();
    assert!(left.is_empty(), "{sql}: {left:?} is left");
}

#[test]
fn without_a_directory_such_state_has_no_place() {
    let tables = [table(60_000, 0, 3)];
    let sql = "SELECT s, count(*), sum(v), max(k), min(d), avg(v) FROM t GROUP BY s";
    let error = run_with(&tables, vec![cut(&tables[0], &mut Rng::new(13))], sql, 13, options(1, None)).unwrap_err();
    assert!(error.contains("TR-2009") && error.contains("--state-dir"), "{sql}: {error}");
}

#[test]
fn groups() {
    let sql = "SELECT k, s, count(*) AS n, sum(v) AS v, min(d) AS low, max(v) AS high, avg(d) AS mean FROM t GROUP BY k, s";
    check(table(100_000, 0, 1), sql, None, 1, 11);
    check(table(120_000, 0, 2), sql, None, 2, 12);
}

#[test]
fn the_changes_of_one_epoch_may_exceed_memory() {
    let tables = [table(60_000, 0, 21)];
    let sql = "SELECT k, s, repeat(s, 10) AS wide, count(*) AS n, sum(v) AS v FROM t GROUP BY k, s";
    let directory = tempfile::tempdir().unwrap();
    let options = JobOptions { interval_ms: 3_600_000, ..options(1, Some(directory.path())) };
    let (rows, _) = run_with(&tables, vec![cut(&tables[0], &mut Rng::new(22))], sql, 22, options).unwrap();
    assert!(rows == batch_rows(&tables, sql).unwrap());
}

/// A clock that only advances while its core sleeps.
struct SleepClock(i64);

impl Env for SleepClock {
    fn now_us(&mut self) -> i64 {
        self.0
    }

    fn choose(&mut self, _n: usize) -> usize {
        0
    }

    fn park(&mut self, _wake: &Wake, timeout_us: i64, _ready: &mut dyn FnMut() -> bool) {
        self.0 += timeout_us;
    }
}

#[test]
fn an_aggregate_pauses_its_input_when_it_has_changed_too_many_groups() {
    let batch = |at: i64| {
        let keys: ArrayRef = Arc::new(Int64Array::from_iter_values(at * 1000..(at + 1) * 1000));
        DeltaBatch::append(RecordBatch::try_from_iter([("k", keys)]).unwrap())
    };
    let input = MemoryInput::new(batch(0).rows.schema(), (0..80).map(batch).collect()).unwrap();
    let _name = input.register("paused-in").unwrap();
    let sql = "CREATE TABLE t (k BIGINT) WITH ('connector' = 'memory', 'name' = 'paused-in');
        CREATE TABLE o (k BIGINT, n BIGINT) WITH ('connector' = 'blackhole');
        INSERT INTO o SELECT k, count(*) FROM t GROUP BY k;";
    let directory = tempfile::tempdir().unwrap();

    // Without a pause the core never sleeps, and all rows are in one epoch.
    let env: EnvFactory = Arc::new(|_| Box::new(SleepClock(0)) as _);
    let options = JobOptions { pin: false, start_us: Some(0), env: Some(env), ..options(1, Some(directory.path())) };
    let report = Job::start(Planner::new().plan(sql).unwrap().graph, options).wait().unwrap();
    let sink = report.progress.nodes.last().unwrap();
    assert_eq!(sink.rows_out, 80_000);
    assert!(sink.epoch.0 >= 3, "{} epochs", sink.epoch.0);
}

#[test]
fn groups_that_are_updated_again_and_again() {
    let sql = "SELECT s, count(*) AS n, sum(v) AS v, max(k) AS last, min(d) AS low, avg(v) AS mean FROM t GROUP BY s";
    check(table(60_000, 0, 3), sql, None, 1, 13);
}

#[test]
fn groups_that_are_taken_back() {
    let sql = "SELECT k, s, count(*) AS n, sum(v) AS v, avg(d) AS mean FROM t GROUP BY k, s";
    // The job keeps the input's rows as well as the groups, and the indexes of both must fit in memory.
    check(table(50_000, 16_000, 4), sql, None, 1, 14);
}

#[test]
fn different_rows() {
    check(table(150_000, 0, 5), "SELECT DISTINCT k, s, v FROM t", None, 1, 15);
}

#[test]
fn different_values_of_groups() {
    let sql = "SELECT v, count(DISTINCT k) AS ks, count(DISTINCT s) AS ss, count(*) AS n FROM t GROUP BY v";
    check(table(60_000, 0, 6), sql, None, 1, 16);
}

#[test]
fn groups_over_groups() {
    let sql = "SELECT n, count(*) AS groups, sum(v) AS v FROM (SELECT k, s, count(*) AS n, max(v) AS v FROM t GROUP BY k, s) GROUP BY n";
    check(table(120_000, 0, 7), sql, None, 2, 17);
}

#[test]
fn windows() {
    let sql = "SELECT k, s, count(*) AS n, sum(v) AS v, min(d) AS low FROM TABLE(TUMBLE(TABLE t, DESCRIPTOR(ts), INTERVAL '1' DAY)) GROUP BY k, s, window_start, window_end";
    let batch = "SELECT k, s, count(*) AS n, sum(v) AS v, min(d) AS low FROM t WHERE ts IS NOT NULL GROUP BY k, s, date_bin(INTERVAL '1 day', ts)";
    check(table(120_000, 0, 8), sql, Some(batch), 1, 18);
}

/// Runs `sql` with checkpoints and a state directory, aborts it three times, and compares its rows with those of a run in memory.
fn check_with_aborts(table: Table, sql: &str, seed: u64) {
    let tables = [table];
    let folder = tempfile::tempdir().unwrap();
    let input = || vec![cut(&tables[0], &mut Rng::new(seed))];
    let (expected, _) = run_with(&tables, input(), sql, seed, JobOptions { memory_bytes: 1 << 30, ..options(1, None) }).unwrap();
    let directory = folder.path().join("checkpoints");
    let checkpoints = CheckpointOptions { directory, interval_ms: 10_000, definition: sql.to_owned(), reopens_finished: true };
    let options = JobOptions { checkpoints: Some(checkpoints), ..options(1, Some(&folder.path().join("state"))) };

    let (rows, report) = run_by(&tables, input(), sql, seed, options, |start| {
        for _ in 0..3 {
            let job = start();
            let wait_until = |is_reached: &dyn Fn() -> bool| {
                while !is_reached() && !job.is_finished() {
                    std::thread::sleep(Duration::from_millis(1));
                }
            };

            let completed = || job.completed_checkpoints().map_or(0, |(count, _)| count);
            wait_until(&|| job.progress().sources().any(|source| source.rows_out > tables[0].rows.num_rows() as u64 / 5));
            let before = completed();
            wait_until(&|| completed() > before + 1);
            job.abort();
            job.wait().map_err(|e| e.to_string())?;
        }

        start().wait().map_err(|e| e.to_string())?;
        // However early the others have ended, this run restores the whole state.
        start().wait().map_err(|e| e.to_string())
    })
    .unwrap();
    assert!(rows == expected, "{sql}: {} rows, expected {}", rows.len(), expected.len());

    let written = report.progress.cores[0].state_io.unwrap().bytes_written;
    assert!(written > 2 * BUDGET_BYTES as u64, "{sql}: the restore spilled only {written} B");
}

#[test]
fn checkpoints_hold_groups_that_are_on_disk() {
    let sql = "SELECT k, repeat(s, 24) AS wide, count(*) AS n, sum(v) AS v, avg(d) AS mean FROM t GROUP BY k, repeat(s, 24)";
    check_with_aborts(table(18_000, 3000, 23), sql, 24);
}

#[test]
fn checkpoints_hold_ordered_state_that_is_on_disk() {
    let sql = "SELECT v, count(*) AS n, max(repeat(s, 12)) AS high FROM t GROUP BY v";
    check_with_aborts(table(45_000, 4000, 25), sql, 27);
}

#[test]
fn it_is_reached_by_threads_where_io_uring_is_switched_off() {
    let tables = [table(60_000, 0, 9)];
    let directory = tempfile::tempdir().unwrap();
    let sql = "SELECT k, s, count(*) AS n FROM t GROUP BY k, s";
    let expected = batch_rows(&tables, sql).unwrap();
    for io_uring in [false, true] {
        let input = vec![cut(&tables[0], &mut Rng::new(19))];
        let options = JobOptions { io_uring, ..options(1, Some(directory.path())) };
        let (rows, report) = run_with(&tables, input, sql, 19, options).unwrap();
        assert!(rows == expected, "with io_uring {io_uring}");
        let backend = report.progress.cores[0].state_io.map(|io| io.backend);
        // Where the kernel refuses io_uring, the thread backend is expected.
        let may_be = if io_uring { &[IoBackend::IoUring, IoBackend::Threads][..] } else { &[IoBackend::Threads] };
        assert!(may_be.iter().any(|may| Some(*may) == backend), "{backend:?}");
    }
}

#[test]
fn a_directory_that_is_in_use_or_somebody_elses_is_refused() {
    let tables = [table(10, 0, 10)];
    let sql = "SELECT k, count(*) AS n FROM t GROUP BY k";
    let directory = tempfile::tempdir().unwrap();
    let folder = directory.path().join("core-0");
    std::fs::create_dir(&folder).unwrap();
    std::fs::write(folder.join("thesis.txt"), "years of work").unwrap();

    let run = || run_with(&tables, vec![cut(&tables[0], &mut Rng::new(20))], sql, 20, options(1, Some(directory.path())));
    let error = run().unwrap_err();
    assert!(error.contains("TR-4001") && error.contains("unrelated files"), "{error}");
    assert!(folder.join("thesis.txt").exists());

    std::fs::remove_dir_all(&folder).unwrap();
    let device = tiderace_storage::FileDevice::open(&folder).unwrap();
    let error = run().unwrap_err();
    assert!(error.contains("TR-4001") && error.contains("core-0"), "{error}");

    drop(device);
    run().unwrap();

    // A crash while the folder is removed may leave pages without the lock file.
    std::fs::create_dir_all(&folder).unwrap();
    std::fs::write(folder.join("pages-0.seg"), "left over").unwrap();
    run().unwrap();
}
