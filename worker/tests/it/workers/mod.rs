//! One job on several real processes, which are killed, paused and stopped. Its output must equal that of one undisturbed process.

mod absent;
#[cfg(feature = "full")]
mod alerts;
pub(crate) mod copies;
#[cfg(feature = "full")]
mod database_loads;
#[cfg(feature = "full")]
mod database_tables;
#[cfg(feature = "full")]
mod databases;
pub(crate) mod failover;
mod hints;
#[cfg(feature = "kafka")]
mod hybrid;
pub(crate) mod in_place;
#[cfg(feature = "kafka")]
mod kafka;
#[cfg(feature = "full")]
mod lake_sources;
#[cfg(feature = "full")]
mod lakes;
mod local;
mod machines;
#[cfg(feature = "mongodb")]
mod mongodb;
#[cfg(feature = "mysql")]
pub(crate) mod mysql;
mod orders;
#[cfg(feature = "full")]
mod outage;
pub(crate) mod pods;
#[cfg(feature = "postgres")]
pub(crate) mod postgres;
#[cfg(all(feature = "kafka", feature = "postgres", feature = "redis"))]
mod redis;
#[cfg(feature = "full")]
mod replays;
#[cfg(feature = "full")]
mod s3_files;
mod serve;
#[cfg(all(feature = "kafka", feature = "postgres", feature = "redis"))]
mod spilled;
#[cfg(feature = "full")]
mod targets;
mod transfer;
#[cfg(feature = "full")]
mod verified_copies;

use std::fmt::Debug;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use crate::tiderace_with;

/// How long anything may take on a busy machine.
pub(crate) const PATIENCE: Duration = Duration::from_secs(180);
const FAST_CHECKPOINTS: &str = "SET 'engine.tick' = '20 ms'; SET 'checkpoint.interval' = '100 ms';\n";

/// Polls until `check` succeeds. Its last error explains a timeout.
#[track_caller]
pub(crate) fn until<T, E: Debug>(what: &str, mut check: impl FnMut() -> Result<T, E>) -> T {
    let deadline = Instant::now() + PATIENCE;
    loop {
        match check() {
            Ok(value) => return value,
            Err(error) => assert!(Instant::now() < deadline, "timeout waiting for {what}: {error:#?}"),
        }
        std::thread::sleep(Duration::from_millis(25));
    }
}

/// For [`until`]: `seen` is shown if the condition never holds.
pub(crate) fn holds<T>(condition: bool, seen: T) -> Result<(), T> {
    if condition { Ok(()) } else { Err(seen) }
}

/// A number below 1000 that no other test of this process has had, so that servers that start together get different ports.
#[cfg(any(feature = "kafka", feature = "postgres"))]
fn next_port_slot() -> u16 {
    static NEXT: std::sync::atomic::AtomicU32 = std::sync::atomic::AtomicU32::new(0);
    ((std::process::id() + NEXT.fetch_add(1, std::sync::atomic::Ordering::Relaxed)) % 1000) as u16
}

pub(crate) fn signal(process: u32, signal: Signal) {
    kill_process(Pid::from_raw(process as i32).unwrap(), signal).unwrap();
}

/// The sorted lines of the published files of a folder.
pub(crate) fn lines(folder: &Path) -> Vec<String> {
    let files = std::fs::read_dir(folder).into_iter().flatten().map(Result::unwrap);
    let published = files.filter(|file| !file.file_name().to_string_lossy().starts_with(['.', '_']));
    let text: String = published.map(|file| std::fs::read_to_string(file.path()).unwrap()).collect();
    let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
    lines.sort_unstable();
    lines
}

/// A job that joins a generator with a watched folder. It never ends by itself, so every fault hits it while it runs; and each
/// row of the output needs state on another worker than the one that read it.
struct JoinJob {
    folder: PathBuf,
    /// How many input files there are.
    files: usize,
}

impl JoinJob {
    /// The generator deals out blocks of 4096, so every worker gets some.
    const IDS: usize = 14_000;
    const ROWS_PER_FILE: usize = Self::IDS / 7;
    const KEYS: usize = 50;

    fn new(folder: &Path) -> Self {
        std::fs::create_dir(folder.join("in")).unwrap();
        Self { folder: folder.to_owned(), files: 0 }
    }

    fn sql(&self) -> String {
        self.sql_with("out", 3000, ", 'source.monitor-interval' = '50 ms'")
    }

    fn sql_with(&self, output: &str, rate: u32, watch: &str) -> String {
        let folder = self.folder.display();
        let ids = Self::IDS;
        let keys = Self::KEYS;

        format!(
            "{FAST_CHECKPOINTS}
             CREATE TABLE t (id BIGINT) WITH (connector = 'datagen', 'rows-per-second' = '{rate}',
               'fields.id.kind' = 'sequence', 'fields.id.start' = '1', 'fields.id.end' = '{ids}');
             CREATE TABLE f (k BIGINT, name STRING) WITH (connector = 'filesystem', path = '{folder}/in', format = 'csv'{watch});
             CREATE TABLE o (id BIGINT, name STRING) WITH (connector = 'filesystem', path = '{folder}/{output}', format = 'csv');
             INSERT INTO o SELECT t.id, f.name FROM t JOIN f ON t.id % {keys} = f.k WHERE t.id % 7 = 0;"
        )
    }

    /// Adds a file that matches every ID once.
    fn feed(&mut self) {
        let text: String = (0..Self::KEYS).map(|key| format!("{key},file {} and key {key}\n", self.files)).collect();
        std::fs::write(self.folder.join("in/.next"), text).unwrap();
        std::fs::rename(self.folder.join("in/.next"), self.folder.join(format!("in/{}.csv", self.files))).unwrap();
        self.files += 1;
    }

    fn output(&self) -> Vec<String> {
        lines(&self.folder.join("out"))
    }

    /// Adds a file, waits until a checkpoint has published some of its rows, and adds another, which is then in flight.
    #[track_caller]
    fn make_progress(&mut self) {
        let name = format!("file {} ", self.files);
        self.feed();
        until("rows of a new file", || holds(self.output().iter().any(|line| line.contains(&name)), &name));
        self.feed();
    }

    #[track_caller]
    fn await_all_rows(&self) {
        until("all rows", || {
            let count = self.output().len();
            holds(count >= self.files * Self::ROWS_PER_FILE, count)
        });
    }

    #[track_caller]
    fn assert_output_of_one_process(&self) {
        let alone = tiderace_with(&["run", "-", "--cores", "1"], &self.sql_with("expected", 0, ""));
        assert_eq!(alone.exit, 0, "{}", alone.notes);
        let found = self.output();
        let expected = lines(&self.folder.join("expected"));
        assert_eq!((found.len(), expected.len()), (self.files * Self::ROWS_PER_FILE, self.files * Self::ROWS_PER_FILE));
        assert_eq!(found.iter().zip(&expected).find(|(found, expected)| found != expected), None);
    }
}
