//! A job whose cores, workers, SQL or directory change between runs, and scenarios that every exactly-once sink must pass.

use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arrow::datatypes::SchemaRef;
use tiderace_engine::connect::{ChangelogMode, Changes, Connectors, CoreInit, JobRun, Ring, Sink, SinkWriter};
use tiderace_engine::error::{Code, Diagnostic, Result};
use tiderace_engine::ids::Epoch;
use tiderace_engine::plan::{Planner, RestoreOptions};
use tiderace_engine::runtime::graph::{Graph, Role};
use tiderace_engine::runtime::restore::{Request, Scratch, Shape, StoredCheckpoint, Target, prepare};
use tiderace_engine::runtime::{CheckpointOptions, Job, JobOptions, Worker};

use super::Run;

/// The state of the sink `gate`, whose target can be taken down.
#[derive(Debug, Default)]
pub struct Outage {
    /// Commits with rows block from this version on; 0: none does.
    pub from_version: AtomicU64,
    /// The size that it claims for each piece.
    pub piece_bytes: AtomicU64,
    /// How many commits block now.
    pub blocked: AtomicUsize,
}

#[derive(Debug)]
struct Gate(Arc<Outage>, OnceLock<JobRun>);

impl Sink for Gate {
    fn target(&self) -> Option<String> {
        Some("gate".to_owned())
    }

    fn accepts(&self, _: ChangelogMode) -> bool {
        true
    }

    fn ring(&self) -> Ring {
        Ring::Core
    }

    fn supports_workers(&self) -> bool {
        true
    }

    fn begin(&self, run: &JobRun) -> Result<()> {
        self.1.get_or_init(|| run.clone());
        Ok(())
    }

    fn begin_checkpoints(&self, _: &str, _: u64) -> Result<bool> {
        Ok(true)
    }

    fn commit_version(&self, version: u64, pieces: &[String]) -> Result<()> {
        let is_down = || !pieces.is_empty() && (1..=version).contains(&self.0.from_version.load(SeqCst));
        if !is_down() {
            return Ok(());
        }

        self.0.blocked.fetch_add(1, SeqCst);
        while is_down() && !self.1.get().is_some_and(JobRun::is_aborted) {
            std::thread::sleep(Duration::from_millis(5));
        }
        self.0.blocked.fetch_sub(1, SeqCst);
        if is_down() { Err(Diagnostic::new(Code::SinkUnavailable, "the gate is closed")) } else { Ok(()) }
    }

    fn piece_bytes(&self, pieces: &[String]) -> u64 {
        pieces.len() as u64 * self.0.piece_bytes.load(SeqCst)
    }

    fn published_version(&self, _: &JobRun) -> Result<Option<u64>> {
        Ok(Some(0))
    }

    fn open(&self, _: CoreInit, _: SchemaRef, _: ChangelogMode) -> Result<Box<dyn SinkWriter>> {
        Ok(Box::new(GateWriter::default()))
    }
}

#[derive(Default)]
struct GateWriter {
    has_rows: bool,
}

impl SinkWriter for GateWriter {
    fn write(&mut self, _: Epoch, changes: &Changes) -> Result<()> {
        self.has_rows |= changes.rows.num_rows() > 0;
        Ok(())
    }

    fn end_epoch(&mut self, _: Epoch) -> Result<()> {
        Ok(())
    }

    fn prepare(&mut self) -> Result<Vec<String>> {
        Ok(std::mem::take(&mut self.has_rows).then(|| "rows".to_owned()).into_iter().collect())
    }

    fn finish(&mut self) -> Result<()> {
        Ok(())
    }
}

fn copy_to(from: &Path, to: &Path) {
    assert!(std::process::Command::new("cp").arg("-r").args([from, to]).status().unwrap().success());
}

/// Reads the numbers `n` of a watched folder as the table `t`.
pub struct MovingJob {
    /// Has the input and the checkpoints.
    folder: PathBuf,
    connectors: Connectors,
    /// The job without its source.
    pub sql: String,
    pub directory: PathBuf,
    pub checkpoint_interval_ms: u64,
    pub outage: Arc<Outage>,
    /// How many numbers were fed.
    pub count: i64,
}

impl MovingJob {
    pub fn new(folder: &Path, connectors: Connectors, sql: &str) -> Self {
        fs::create_dir_all(folder.join("in")).unwrap();
        let directory = folder.join("checkpoints");
        let folder = folder.to_owned();
        let sql = sql.to_owned();
        Self { folder, connectors, sql, directory, checkpoint_interval_ms: 50, outage: Arc::default(), count: 0 }
    }

    /// Copies `t` to the `tables` named `a` and `b`. During an outage `a` is committed before the gate blocks, and `b` isn't.
    pub fn copying(folder: &Path, connectors: Connectors, tables: &str) -> Self {
        let inserts = ["a", "gate", "b"].map(|table| format!("INSERT INTO {table} SELECT n FROM t;")).concat();
        Self::new(
            folder,
            connectors,
            &format!("{tables} CREATE TABLE gate (n BIGINT) WITH ('connector' = 'blackhole'); {inserts}"),
        )
    }

    /// Resumes from the job's own directory.
    #[track_caller]
    pub fn start(&self, workers: usize, cores: usize) -> Run {
        let run = self.restore(&self.directory, false, (workers, cores)).unwrap();
        run.until(|| run.jobs.iter().all(Job::is_open));
        run
    }

    /// Starts workers with some cores each from the checkpoint in a directory, as `tiderace run` does.
    pub fn restore(&self, from: &Path, new_job: bool, (workers, cores): (usize, usize)) -> Result<Run> {
        let sql = format!(
            "CREATE TABLE t (n BIGINT) WITH ('connector' = 'filesystem', 'format' = 'csv', 'path' = '{}/in',
               'source.monitor-interval' = '20 ms'); {}",
            self.folder.display(),
            self.sql
        );

        let planner = Planner::new().cores(workers * cores).connectors(self.connectors.clone());
        let stored = StoredCheckpoint::open(from)?;
        let planned = planner.plan_restore(&sql, planner.plan(&sql), stored.as_ref(), &RestoreOptions::default());
        let (plan, migration) = planned.unwrap().into_parts();
        let graph = || Ok(self.with_gate(planner.plan(&sql).unwrap().graph));
        let shape = Shape::new(workers, workers * cores, 256);
        let scratch = Scratch::new(1 << 30, None);

        let of_shape = if workers == 1 { Target::of_process } else { Target::of_workers };
        let mut target = of_shape(&self.directory, shape, plan.definition(), scratch);
        target.new_job = new_job;
        prepare(Request::new(stored.as_ref(), &plan.graph, &migration, &graph), &target)?;

        let start = |(worker, volume): (Worker, &PathBuf)| {
            let checkpoints = Some(CheckpointOptions {
                directory: volume.clone(),
                interval_ms: self.checkpoint_interval_ms,
                definition: target.definition.clone(),
                reopens_finished: false,
            });
            let options = JobOptions { cores, pin: false, interval_ms: 25, checkpoints, ..JobOptions::default() };
            Ok(Job::start_as(&worker, graph()?, options))
        };

        let jobs = Worker::in_process(workers).into_iter().zip(&target.volumes).map(start).collect::<Result<_>>()?;
        Ok(Run { jobs, sources: Vec::new() })
    }

    /// The error of a start that must be refused.
    #[track_caller]
    pub fn refusal(&self, workers: usize, cores: usize) -> Diagnostic {
        self.restore(&self.directory, false, (workers, cores)).map_or_else(Some, |run| run.failure()).unwrap()
    }

    fn with_gate(&self, mut graph: Graph) -> Graph {
        for node in graph.nodes.iter_mut().filter(|node| node.name == "gate") {
            if let Role::Sink(spec) = &mut node.role {
                spec.sink = Arc::new(Gate(self.outage.clone(), OnceLock::new()));
            }
        }
        graph
    }

    /// Adds a file for each of some more numbers, so that every core gets rows.
    pub fn add_files(&mut self) -> Range<i64> {
        let numbers = self.count..self.count + 12;
        for n in numbers.clone() {
            fs::write(self.folder.join("next"), format!("{n}\n")).unwrap();
            fs::rename(self.folder.join("next"), self.file(n)).unwrap();
        }
        self.count = numbers.end;
        numbers
    }

    pub fn file(&self, n: i64) -> PathBuf {
        self.folder.join(format!("in/{n}.csv"))
    }

    /// Adds numbers, and waits until a complete checkpoint has them. The run must have read all earlier ones.
    #[track_caller]
    pub fn feed(&mut self, run: &Run) {
        let expected = run.rows_read("t") + self.add_files().count() as u64;
        run.until(|| run.rows_read("t") == expected);
        let completed = || run.jobs.iter().map(|job| job.checkpoint_stats().unwrap().completed);
        let wanted = completed().max().unwrap() + 2;
        run.until(|| completed().all(|count| count >= wanted));
    }

    /// Aborts a run whose checkpoint has a batch that is being sent, and output that waits behind it.
    #[track_caller]
    pub fn kill_during_an_outage(&mut self, run: Run) {
        self.outage.from_version.store(1, SeqCst);
        self.feed(&run);
        run.until(|| self.outage.blocked.load(SeqCst) > 0);
        self.feed(&run);
        run.abort(0);

        let stored = StoredCheckpoint::open(&self.directory).unwrap().unwrap();
        let parts = &stored.checkpoint().parts;
        assert!(parts.iter().any(|part| part.sending.is_some()) && parts.iter().any(|part| !part.pieces.is_empty()));
        self.outage.from_version.store(0, SeqCst);
    }

    /// Takes checkpoints through outages, and changes its shape after each kill. `read` returns the numbers of a table.
    pub fn check_rescales_with_unpublished_output(&mut self, read: impl Fn(&str) -> Vec<i64>) {
        for (workers, cores) in [(1, 1), (3, 1), (1, 2), (1, 3), (3, 1), (2, 1), (3, 1)] {
            let run = self.start(workers, cores);
            self.kill_during_an_outage(run);
        }

        // This start commits both batches of `a`, and is killed before the second is marked as published.
        let version = StoredCheckpoint::open(&self.directory).unwrap().unwrap().version();
        self.outage.from_version.store(version, SeqCst);

        let run = self.restore(&self.directory, false, (3, 1)).unwrap();
        run.until(|| self.outage.blocked.load(SeqCst) > 0);
        run.abort(0);
        self.outage.from_version.store(0, SeqCst);

        let run = self.start(1, 1);
        self.feed(&run);
        run.stop();
        self.assert_rows(&read, Vec::from_iter(0..self.count));
    }

    /// A copy of a stopped job's directory continues until the job has published more, and can be rewound to afterwards.
    pub fn check_continue_and_rewind(&mut self, read: impl Fn(&str) -> Vec<i64>) {
        let savepoint = self.folder.join("savepoint");
        let run = self.start(2, 1);
        self.feed(&run);
        run.stop();
        copy_to(&self.directory, &savepoint);
        // Later runs and checkpoints don't matter, as long as they have no output.
        for _ in 0..2 {
            self.start(2, 1).stop();
        }
        let saved = self.count;
        self.directory = self.folder.join("continued");
        let run = self.restore(&savepoint, false, (3, 1)).unwrap();
        self.feed(&run);
        run.stop();
        self.assert_rows(&read, Vec::from_iter(0..self.count));

        let refused = self.restore(&savepoint, false, (1, 1)).err().unwrap();
        assert!(refused.code == Code::OutputRepeats && refused.hint.is_some_and(|hint| hint.contains("--rewind")));
        let run = self.restore(&savepoint, true, (1, 1)).unwrap();
        run.until(|| run.rows_read("t") == (self.count - saved) as u64);
        run.stop();
        self.assert_rows(&read, (0..self.count).chain(saved..self.count).collect());
    }

    /// For a job that counts the numbers by their last digit in the keyed, at-least-once table `o`, whose options end in `/**/`.
    /// `total` adds up the target's counts.
    pub fn check_older_copies_are_refused(&mut self, total: impl Fn() -> i64) {
        let own = self.directory.clone();
        let copy = self.folder.join("copy");
        let run = self.start(1, 1);
        self.feed(&run);
        run.stop();
        copy_to(&own, &copy);

        let refusal = |job: &mut Self, name: &str, new_job: bool| {
            job.directory = job.folder.join(name);
            let refusal = job.restore(&copy, new_job, (1, 1)).unwrap().failure().unwrap();
            assert!(refusal.code == Code::SinkFenced && refusal.message.contains("could leave wrong rows"), "{name}: {refusal}");
            refusal.hint.unwrap()
        };

        // A crash is no older copy, although the target has rows from after the checkpoint.
        self.checkpoint_interval_ms = 3_600_000;
        for (workers, cores) in [(2, 1), (2, 1), (1, 2)] {
            let run = self.start(workers, cores);
            self.add_files();
            run.until(|| total() == self.count);
            run.abort(0);
        }

        refusal(self, "continued", false);
        refusal(self, "rewound", true);
        let hint = refusal(self, "copy", false);

        // The refusals have cost the job nothing.
        self.directory = own;
        let run = self.start(1, 1);
        self.add_files();
        run.until(|| total() == self.count);
        run.stop();

        let fenced = self.sql.clone();
        let advised = "'sink.fencing' = 'false'";
        assert!(hint.contains(advised), "{hint}");
        self.directory = copy;

        for sql in [fenced.replace("/**/", &format!(", {advised}")), fenced] {
            self.sql = sql;
            let run = self.start(1, 1);
            self.add_files();
            run.until(|| total() == self.count);
            run.stop();
        }
    }

    /// Like [`Self::check_older_copies_are_refused`], for an exactly-once table. It refuses an old copy with `old_copy`.
    pub fn check_going_back_is_refused(&mut self, total: impl Fn() -> i64, old_copy: Code) {
        let revisions = self.folder.join("revisions");
        let savepoint = self.folder.join("savepoint");
        fs::create_dir(&revisions).unwrap();
        fs::write(revisions.join(".revisions"), "").unwrap();

        let [first, second] = ["a", "b"].map(|digit| revisions.join(digit.repeat(16)));
        let advance = |job: &mut Self, run: Run| {
            job.add_files();
            run.until(|| total() == job.count);
            run.stop();
        };

        let refusal = |job: &Self, from: &Path, new_job: bool| job.restore(from, new_job, (1, 1)).unwrap().failure().unwrap();
        let assert_outdated = |refusal: Diagnostic| {
            assert!(refusal.code == Code::SinkFenced && refusal.message.contains("could leave wrong rows"), "{refusal}");
        };
        self.directory.clone_from(&first);

        let run = self.start(1, 1);
        advance(self, run);
        copy_to(&first, &savepoint);

        // Nothing was written since, so a rewind is right. A second one isn't, not even in a new directory.
        let run = self.restore(&savepoint, true, (1, 1)).unwrap();
        advance(self, run);
        self.directory = self.folder.join("rewound");
        assert_outdated(refusal(self, &savepoint, true));

        let copy = self.folder.join("copy");
        copy_to(&first, &copy);
        self.directory.clone_from(&first);

        let run = self.start(1, 1);
        advance(self, run);
        self.directory = copy;

        let refused = refusal(self, &self.directory, false);
        assert!(refused.code == old_copy && refused.message.contains("old copy"), "{refused}");

        // A revision that starts empty is rolled back, before and after it has written rows.
        let sql = self.sql.clone();
        self.directory = second;
        self.sql = sql.replace("GROUP BY", "WHERE n < 0 GROUP BY");
        self.start(1, 1).stop();
        self.directory = first.clone();
        self.sql = sql.clone();

        let run = self.start(1, 1);
        advance(self, run);
        self.directory = revisions.join("c".repeat(16));

        let run = self.start(1, 1);
        advance(self, run);
        self.directory = first;
        assert_outdated(refusal(self, &self.directory, false));

        for sql in [sql.replace("/**/", ", 'sink.fencing' = 'false'"), sql] {
            self.sql = sql;
            let run = self.start(1, 1);
            advance(self, run);
        }
    }

    #[track_caller]
    fn assert_rows(&self, read: &dyn Fn(&str) -> Vec<i64>, mut expected: Vec<i64>) {
        expected.sort_unstable();
        for table in ["a", "b"] {
            let mut rows = read(table);
            rows.sort_unstable();
            assert_eq!(rows, expected, "table {table}");
        }
    }
}
