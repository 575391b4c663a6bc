//! One checkpoint directory under changing cores, workers and SQL, with `kill -9` between the runs.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use serde_json::Value;

const TIMEOUT: Duration = Duration::from_secs(180);
const FILE_ROWS: u64 = 200;
const KEYS: u64 = 17;

/// A job that copies and sums the numbers in a watched folder.
struct Job {
    folder: tempfile::TempDir,
    files: u64,
}

/// A run that is killed when it is dropped.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

impl Job {
    fn new() -> Self {
        let job = Self { folder: tempfile::tempdir().unwrap(), files: 0 };
        fs::create_dir(job.path("in")).unwrap();
        job
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn command(&self, sums: &str, flags: &str) -> Command {
        let sql = format!(
            "SET 'engine.tick' = '10 ms'; SET 'checkpoint.interval' = '100 ms';
             CREATE TABLE t (n BIGINT) WITH ('connector' = 'filesystem', 'path' = 'in', 'format' = 'csv', 'source.monitor-interval' = '20 ms');
             CREATE SINK copies WITH ('connector' = 'filesystem', 'path' = 'copies', 'format' = 'json') AS SELECT n FROM t;
             CREATE SINK sums WITH ('connector' = 'filesystem', 'path' = 'sums', 'format' = 'changelog-json') AS {sums};"
        );
        fs::write(self.path("job.sql"), sql).unwrap();

        let mut command = Command::new(env!("CARGO_BIN_EXE_tiderace"));
        command.current_dir(self.folder.path()).args(["run", "job.sql", "--checkpoint-dir", "ck"]).args(flags.split(' '));
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(fs::File::create(self.path("log")).unwrap());
        command
    }

    fn log(&self) -> String {
        fs::read_to_string(self.path("log")).unwrap()
    }

    fn add_files(&mut self, count: u64) {
        for file in self.files..self.files + count {
            let text: String = (file * FILE_ROWS..(file + 1) * FILE_ROWS).map(|n| format!("{n}\n")).collect();
            fs::write(self.path("next"), text).unwrap();
            fs::rename(self.path("next"), self.path(&format!("in/{file}.csv"))).unwrap();
        }
        self.files += count;
    }

    /// The published lines of a sink.
    fn lines(&self, sink: &str) -> Vec<Value> {
        let entries = fs::read_dir(self.path(sink)).into_iter().flatten().map(|entry| entry.unwrap());
        let visible = entries.filter(|entry| !entry.file_name().to_str().unwrap().starts_with('.'));
        let text: String = visible.map(|entry| fs::read_to_string(entry.path()).unwrap()).collect();
        text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    /// Whether each number was copied once, and the sums are those of all numbers.
    fn is_right(&self) -> bool {
        let mut copies: Vec<u64> = self.lines("copies").iter().map(|row| row["n"].as_u64().unwrap()).collect();
        copies.sort_unstable();

        let mut net = BTreeMap::<(u64, u64), i64>::new();
        for change in self.lines("sums") {
            let row = (change["data"]["k"].as_u64().unwrap(), change["data"]["total"].as_u64().unwrap());
            *net.entry(row).or_default() += if change["op"] == "+I" || change["op"] == "+U" { 1 } else { -1 };
        }
        net.retain(|_, weight| *weight != 0);

        let all = 0..self.files * FILE_ROWS;
        let expected = (0..KEYS).map(|k| ((k, all.clone().filter(|n| n % KEYS == k).sum()), 1));
        copies.into_iter().eq(all.clone()) && net == expected.collect()
    }

    /// Starts the job, and returns as soon as `holds`.
    fn run_until(&self, sums: &str, flags: &str, holds: impl Fn() -> bool) -> Running {
        let mut run = Running(self.command(sums, flags).spawn().unwrap());
        let began = Instant::now();
        while !holds() {
            assert!(run.0.try_wait().unwrap().is_none() && began.elapsed() < TIMEOUT, "{flags}: {}", self.log());
            std::thread::sleep(Duration::from_millis(10));
        }
        run
    }

    /// Runs until the output is right for new input, and is killed while it reads more. Returns its log.
    fn run_and_kill(&mut self, sums: &str, flags: &str) -> String {
        self.add_files(3);
        let run = self.run_until(sums, flags, || self.is_right());
        self.add_files(2);
        std::thread::sleep(Duration::from_millis(self.files * 7 % 150));
        drop(run);

        // Workers end with their parent, but not at the same moment. Until then they may remove a former worker's volume.
        for lock in files(&self.path("ck")).keys().filter(|path| path.ends_with(".lock")).flat_map(fs::File::open) {
            lock.lock().unwrap();
        }

        self.log()
    }
}

/// All files below a folder, with their content.
fn files(folder: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path());
    let content = |path: PathBuf| match fs::read(&path) {
        Ok(bytes) => BTreeMap::from([(path, bytes)]),
        Err(_) => files(&path),
    };
    entries.flat_map(content).collect()
}

const SUMS: &str = "SELECT n % 17 AS k, sum(n) AS total FROM t GROUP BY n % 17";

#[test]
fn state_moves_between_one_process_and_any_number_of_workers() {
    let mut job = Job::new();
    job.run_and_kill(SUMS, "--cores 1");
    let log = job.run_and_kill(SUMS, "--workers 3 --cores 1");
    assert!(log.contains("rescaling the state from 1 core to 3 workers × 1 core"), "{log}");

    job.run_and_kill(SUMS, "--workers 2 --cores 1 --state-dir state");
    job.run_and_kill(SUMS, "--workers 3 --cores 1");
    job.run_and_kill(SUMS, "--cores 1 --state-dir state");
    job.run_and_kill(SUMS, "--cores 1");

    // The state of workers that are gone is removed, unless a kill comes first.
    job.add_files(1);
    drop(job.run_until(SUMS, "--cores 1", || job.is_right() && !job.path("ck/worker-0/checkpoints").exists()));
}

#[test]
fn a_kill_while_a_former_workers_state_is_removed_leaves_a_job_that_resumes() {
    let mut job = Job::new();
    job.run_and_kill(SUMS, "--workers 2 --cores 1");
    let volume = job.path("ck/worker-1/checkpoints");

    // These make the removal long enough for the kill to interrupt it.
    let fillers: Vec<PathBuf> = (0..20_000).map(|file| volume.join(format!(".filler-{file}"))).collect();
    for file in &fillers {
        fs::write(file, "").unwrap();
    }

    job.add_files(1);
    drop(job.run_until(SUMS, "--cores 1", || fillers.iter().step_by(200).any(|file| !file.exists())));
    assert!(!volume.exists(), "a volume is either whole or gone");

    job.run_and_kill(SUMS, "--cores 1");
    assert!(!job.path("ck/worker-1/.removed-checkpoints").exists(), "the next start completes the removal");
    job.run_and_kill(SUMS, "--workers 2 --cores 1");
}

#[test]
fn an_edit_keeps_the_state_or_changes_nothing() {
    let mut job = Job::new();
    job.run_and_kill(SUMS, "--cores 1");

    let before = files(job.folder.path());
    let refused = job.command("SELECT n % 5 AS k, sum(n) AS total FROM t GROUP BY n % 5", "--cores 1").status().unwrap();
    assert!(refused.code() == Some(1) && job.log().contains("TR-4002"), "{}", job.log());

    let is_output = |(path, _): &(PathBuf, Vec<u8>)| !path.ends_with("log") && !path.ends_with("job.sql");
    assert!(files(job.folder.path()).into_iter().filter(is_output).eq(before.into_iter().filter(is_output)));
    job.run_and_kill("select x.n % 17 k, SUM(x.n) total from t as x group by 1", "--cores 1");

    let log =
        job.run_and_kill("SELECT n % 17 AS k, sum(n) AS total FROM t WHERE n >= 0 GROUP BY n % 17", "--workers 2 --cores 1");
    assert!(log.contains("edit: forward"), "{log}");
}

#[test]
fn a_refused_start_without_copies_keeps_those_that_the_job_has() {
    let mut job = Job::new();
    let flags = "--workers 3 --cores 1 --copies 2";
    job.run_and_kill(SUMS, flags);

    for flags in ["--cores 1", "--workers 3 --cores 1"] {
        let refused = job.command("SELECT n % 5 AS k, sum(n) AS total FROM t GROUP BY n % 5", flags).status().unwrap();
        assert!(refused.code() == Some(1) && job.log().contains("TR-4002"), "{}", job.log());
    }
    fs::remove_dir_all(job.path("ck/worker-1")).unwrap();
    job.run_and_kill(SUMS, flags);
}

#[test]
fn a_rescale_keeps_the_copies_until_it_has_a_checkpoint() {
    let mut job = Job::new();
    let flags = |workers| format!("--workers {workers} --cores 1 --copies 2");
    job.run_and_kill(SUMS, &flags(3));

    for (workers, lost) in [(2, "ck/worker-2"), (3, "ck/worker-1")] {
        // No worker can open this sink, so the rescale has no checkpoint.
        fs::rename(job.path("sums"), job.path("aside")).unwrap();
        fs::write(job.path("sums"), "").unwrap();
        assert!(!job.command(SUMS, &flags(workers)).status().unwrap().success());
        let record: Value = serde_json::from_slice(&fs::read(job.path("ck/workers.json")).unwrap()).unwrap();
        assert_eq!(record["shape"]["workers"], workers, "it was refused: {}", job.log());
        fs::remove_file(job.path("sums")).unwrap();
        fs::rename(job.path("aside"), job.path("sums")).unwrap();
        fs::remove_dir_all(job.path(lost)).unwrap();
        job.run_and_kill(SUMS, &flags(workers));
    }
}

#[test]
fn a_file_that_is_removed_under_a_running_job_is_replaced() {
    let mut job = Job::new();
    job.run_and_kill(SUMS, "--cores 1");

    let run = Running(job.command(SUMS, "--cores 1").spawn().unwrap());
    let began = Instant::now();
    let until = |holds: &dyn Fn() -> bool| {
        while !holds() {
            assert!(began.elapsed() < TIMEOUT, "{}", job.log());
            std::thread::sleep(Duration::from_millis(5));
        }
    };

    let newest = || {
        let names = fs::read_dir(job.path("ck")).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
        names.filter_map(|name| name.strip_prefix('v')?.strip_suffix(".json")?.parse::<u64>().ok()).max().unwrap_or(0)
    };
    let after_three_checkpoints = || {
        let first = newest();
        until(&|| newest() >= first + 3);
    };
    until(&|| job.is_right());
    after_three_checkpoints();

    for (path, _) in files(&job.path("ck/core-0")).iter().filter(|(path, bytes)| is_data(path) && !bytes.is_empty()) {
        drop(fs::remove_file(path));
    }

    after_three_checkpoints();
    drop(run);
    job.run_and_kill(SUMS, "--cores 1");
}

fn is_data(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "data")
}

#[test]
fn the_plan_check_for_pods_accepts_checkpoints_on_s3() {
    let outcome = crate::tiderace_with(&["check", "-", "--format", "json"], "SET 'checkpoint.directory' = 's3://b/p'; SELECT 1");
    assert!(outcome.exit == 0 && outcome.rows.contains(r#""hasCheckpoints":true"#), "{}", outcome.rows);
}
