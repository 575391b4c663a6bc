//! The cases of the rule for refused rows, by SQL. The tests of each sink include this file, and describe their target.

use std::path::Path;
use std::time::{Duration, Instant};

use serde_json::Value;
use tiderace_engine::Pipeline;
use tiderace_engine::connect::Connectors;
use tiderace_engine::embed::PipelineBuilder;

const TIMEOUT: Duration = Duration::from_secs(300);
const INTERVAL: Duration = Duration::from_millis(100);
const ROWS: i64 = 60;
const DEAD_LETTER: &str = "on_error = 'dead_letter(letters)',";

/// A target with the columns `k` and `v`, which refuses multiples of 7 in `v`, and then mentions `no_sevens`.
pub trait Refusing {
    /// Whether the sink can find a refused row of a batch without writing the others.
    const CAN_SEARCH: bool = true;

    fn connectors(&self) -> Connectors;
    /// Creates it, and returns the table's options.
    fn create(&self, name: &str) -> String;
    /// The column `v`, in any order.
    fn values(&self, name: &str) -> Vec<i64>;
}

/// Runs all cases.
pub fn check(target: &impl Refusing) {
    a_stopped_job_goes_on_when_its_table_gets_a_policy(target);
    each_refused_row_is_one_dead_letter_despite_crashes(target);

    for (name, options, letters) in [("direct_letters", DEAD_LETTER, true), ("direct_skip", "on_error = 'skip',", false)] {
        let job = SuiteJob::new(target, name, 1_000_000);
        job.builder(options).start().unwrap().wait().unwrap();
        job.assert_outcome(letters);
    }
}

/// With the long interval, the refused rows are in the checkpoint that finishes the job.
fn a_stopped_job_goes_on_when_its_table_gets_a_policy<T: Refusing>(target: &T) {
    for (name, interval) in [("stopped", INTERVAL), ("finished", Duration::from_secs(60))] {
        let job = SuiteJob::new(target, name, 60);
        let failed = job.resume("", interval);
        let error = failed.wait().unwrap_err();
        assert!(error.message.contains("no_sevens"), "{error}");
        assert!(error.hint.as_ref().is_some_and(|hint| hint.contains("'on_error' = 'dead_letter(<table>)'")), "{error}");

        if T::CAN_SEARCH {
            let row = failed.refused_record().unwrap();
            let key = first_number(row.text());
            assert_eq!((key - 1000) % 7, 0, "{}", row.text());
            let shown = row.told_with(error).message;
            assert!(shown.contains("no_sevens") && shown.ends_with(row.text()), "{shown}");
        }
        drop(failed);

        for _ in 0..2 {
            job.resume(DEAD_LETTER, interval).wait().unwrap();
            job.assert_outcome(true);
        }
    }
}

fn each_refused_row_is_one_dead_letter_despite_crashes(target: &impl Refusing) {
    let job = SuiteJob::new(target, "crashes", 30);
    for rows in [5, 15, 25, 35] {
        let running = job.resume(DEAD_LETTER, INTERVAL);
        let since = Instant::now();
        while target.values(job.name).len() < rows && !running.is_finished() {
            assert!(since.elapsed() < TIMEOUT, "the target has no {rows} rows");
            std::thread::sleep(Duration::from_millis(5));
        }
        running.abort();
        drop(running.wait());
    }

    job.resume(DEAD_LETTER, INTERVAL).wait().unwrap();
    job.assert_outcome(true);
}

/// Writes the numbers from 1 to [`ROWS`].
struct SuiteJob<'a, T> {
    target: &'a T,
    name: &'static str,
    options: String,
    rows_per_second: u32,
    folder: tempfile::TempDir,
}

impl<'a, T: Refusing> SuiteJob<'a, T> {
    fn new(target: &'a T, name: &'static str, rows_per_second: u32) -> Self {
        Self { target, name, options: target.create(name), rows_per_second, folder: tempfile::tempdir().unwrap() }
    }

    fn builder(&self, policy: &str) -> PipelineBuilder {
        let sql = format!(
            "CREATE TABLE t (k BIGINT) WITH (connector = 'datagen', 'rows-per-second' = '{}',
               'fields.k.kind' = 'sequence', 'fields.k.start' = '1', 'fields.k.end' = '{ROWS}');
             CREATE TABLE letters (message STRING, raw STRING) WITH (connector = 'filesystem', format = 'json', path = '{}');
             CREATE TABLE o (k BIGINT, v BIGINT) WITH ({policy} {});
             INSERT INTO o SELECT k + 1000, k FROM t;",
            self.rows_per_second,
            self.folder.path().join("letters").display(),
            self.options
        );
        let builder = Pipeline::builder(&sql).name(self.name).connectors(self.target.connectors());
        builder.cores(2).patience(TIMEOUT).setting("engine.tick", "10 ms")
    }

    fn resume(&self, policy: &str, interval: Duration) -> Pipeline {
        let builder = self.builder(policy).checkpoints(self.folder.path().join("state"));
        builder.checkpoint_interval(interval).start().unwrap()
    }

    #[track_caller]
    fn assert_outcome(&self, has_letters: bool) {
        let (refused, accepted): (Vec<_>, Vec<_>) = (1..=ROWS).partition(|number| number % 7 == 0);
        let mut values = self.target.values(self.name);
        values.sort_unstable();
        assert_eq!(values, accepted, "{}", self.name);

        let mut keys = Vec::from_iter(letters(&self.folder.path().join("letters")).iter().map(key_of));
        keys.sort_unstable();
        assert_eq!(keys, Vec::from_iter(refused.iter().filter(|_| has_letters).map(|number| number + 1000)), "{}", self.name);
    }
}

pub fn letters(folder: &Path) -> Vec<Value> {
    let files = folder.read_dir().into_iter().flatten().map(Result::unwrap);
    let published = files.filter(|file| !file.file_name().to_string_lossy().starts_with(['.', '_']));
    let text = String::from_iter(published.map(|file| std::fs::read_to_string(file.path()).unwrap()));
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

fn key_of(letter: &Value) -> i64 {
    assert!(letter["message"].as_str().unwrap().contains("no_sevens"), "{letter}");
    first_number(letter["raw"].as_str().unwrap())
}

fn first_number(row: &str) -> i64 {
    row.split(|c: char| !c.is_ascii_digit()).find_map(|digits| digits.parse().ok()).unwrap()
}
