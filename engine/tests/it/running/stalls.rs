//! Jobs that are held up by alignment, slow checkpoints, blocked sinks or pauses, and starts that are refused.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use arrow::array::Array;
use arrow::datatypes::SchemaRef;
use tiderace_engine::connect::{ChangelogMode, Changes, CoreInit, Ring, Sink, SinkWriter};
use tiderace_engine::error::{Code, Diagnostic, Result};
use tiderace_engine::ids::{CoreId, Epoch};
use tiderace_engine::plan::Planner;
use tiderace_engine::runtime::env::{Env, EnvFactory, SystemEnv, Wake};
use tiderace_engine::runtime::graph::{Graph, Role};
use tiderace_engine::runtime::{Job, JobOptions, NodeKind};

use crate::recovery::checkpoints;
use crate::workers::{completed, contents, until};

/// What a test sees of its sinks and clock, and how it steers them.
#[derive(Debug, Default)]
struct Probe {
    /// Writers wait while it is set.
    is_blocked: AtomicBool,
    fails_to_commit: AtomicBool,
    /// Commits no longer wait.
    is_over: AtomicBool,
    /// Added to the clock.
    skipped_us: AtomicI64,
    /// How far each commit moves the clock, once it holds up the next checkpoint and the core waits at the cut after that.
    commit_us: i64,
    clock_readings: AtomicU64,
    parks: AtomicU64,
    /// The memory that each written batch holds.
    batch_bytes: Mutex<Vec<usize>>,
    epoch: AtomicU64,
    /// The last epoch of each checkpoint.
    cuts: Mutex<Vec<u64>>,
    sink_calls: AtomicU64,
}

#[derive(Clone, Debug)]
struct Probed(Arc<Probe>);

impl Sink for Probed {
    fn accepts(&self, _: ChangelogMode) -> bool {
        true
    }
    fn ring(&self) -> Ring {
        Ring::Io
    }
    fn begin_checkpoints(&self, _: &str, _: u64) -> Result<bool> {
        self.0.sink_calls.fetch_add(1, Ordering::SeqCst);
        Ok(true)
    }
    fn commit_version(&self, version: u64, _: &[String]) -> Result<()> {
        self.0.sink_calls.fetch_add(1, Ordering::SeqCst);
        if self.0.commit_us > 0 {
            let is_over = || self.0.is_over.load(Ordering::SeqCst);
            let next_cut = || self.0.cuts.lock().unwrap().get(version as usize).copied();
            let is_reached = || next_cut().is_some_and(|cut| self.0.epoch.load(Ordering::SeqCst) >= cut + 2);
            until("the cut after the next is reached", || is_over() || is_reached());
            let parks = self.0.parks.load(Ordering::SeqCst);
            until("the core waits", || is_over() || self.0.parks.load(Ordering::SeqCst) >= parks + 2);
            self.0.skipped_us.fetch_add(self.0.commit_us, Ordering::SeqCst);
        }

        match self.0.fails_to_commit.load(Ordering::SeqCst) {
            true => Err(Diagnostic::new(Code::SinkPoisoned, "killed")),
            false => Ok(()),
        }
    }
    fn piece_bytes(&self, _: &[String]) -> u64 {
        // A slow commit holds up checkpoints only if the publish queue is full.
        if self.0.commit_us > 0 { 1 << 40 } else { 0 }
    }
    fn open(&self, _: CoreInit, _: SchemaRef, _: ChangelogMode) -> Result<Box<dyn SinkWriter>> {
        Ok(Box::new(self.clone()))
    }
}

impl SinkWriter for Probed {
    fn write(&mut self, _: Epoch, changes: &Changes) -> Result<()> {
        until("the sink is unblocked", || !self.0.is_blocked.load(Ordering::SeqCst));
        self.0.batch_bytes.lock().unwrap().push(changes.rows.columns().iter().map(Array::get_array_memory_size).sum());
        Ok(())
    }
    fn end_epoch(&mut self, epoch: Epoch) -> Result<()> {
        self.0.epoch.store(epoch.0, Ordering::SeqCst);
        Ok(())
    }
    fn prepare(&mut self) -> Result<Vec<String>> {
        self.0.cuts.lock().unwrap().push(self.0.epoch.load(Ordering::SeqCst));
        Ok(vec!["piece".to_owned()])
    }
    fn finish(&mut self) -> Result<()> {
        Ok(())
    }
}

struct ProbedClock(SystemEnv, Arc<Probe>);

impl Env for ProbedClock {
    fn now_us(&mut self) -> i64 {
        self.1.clock_readings.fetch_add(1, Ordering::SeqCst);
        self.0.now_us() + self.1.skipped_us.load(Ordering::SeqCst)
    }
    fn choose(&mut self, n: usize) -> usize {
        self.0.choose(n)
    }
    fn park(&mut self, wake: &Wake, timeout_us: i64, ready: &mut dyn FnMut() -> bool) {
        self.1.parks.fetch_add(1, Ordering::SeqCst);
        self.0.park(wake, timeout_us, ready);
    }
}

/// Plans a job for one core whose sinks and clock belong to `probe`.
fn probed(sql: &str, probe: &Arc<Probe>) -> (Graph, JobOptions) {
    let mut graph = Planner::new().plan(sql).unwrap_or_else(|e| panic!("{e}")).graph;
    let sink = Arc::new(Probed(probe.clone()));
    for node in &mut graph.nodes {
        if let Role::Sink(spec) = &mut node.role {
            spec.sink = sink.clone();
        }
    }

    let system = SystemEnv::new(0);
    let probe = probe.clone();
    let env: EnvFactory = Arc::new(move |_: CoreId| Box::new(ProbedClock(system.clone(), probe.clone())));
    (graph, JobOptions { pin: false, interval_ms: 5, env: Some(env), ..JobOptions::default() })
}

fn generator(name: &str, columns: &str, rows: u64, options: &str) -> String {
    format!(
        "CREATE TABLE {name} (id BIGINT{columns}) WITH (connector = 'datagen', {options},
           'fields.id.kind' = 'sequence', 'fields.id.start' = '1', 'fields.id.end' = '{rows}');"
    )
}

fn copy_ids(rows_per_second: u64) -> String {
    generator("g", "", 1 << 40, &format!("'rows-per-second' = '{rows_per_second}'"))
        + "CREATE TABLE o (id BIGINT) WITH (connector = 'blackhole'); INSERT INTO o SELECT id FROM g;"
}

#[test]
fn each_alignment_group_has_its_own_members() {
    let table = |name| {
        let options = format!(
            "'rows-per-second' = '0', 'scan.watermark.alignment.max-drift' = '10 s', 'scan.watermark.alignment.group' = '{name}'"
        );
        generator(name, ", ts AS TO_TIMESTAMP_LTZ(id, 0), WATERMARK FOR ts AS ts", 50_000, &options)
    };

    let sql = table("a")
        + &table("b")
        + "CREATE TABLE o (id BIGINT) WITH (connector = 'blackhole');
        INSERT INTO o SELECT id FROM a UNION ALL SELECT id FROM b;";
    let (graph, options) = probed(&sql, &Arc::default());
    let job = Job::start(graph, options);
    until("both tables are read", || job.is_finished());
    assert_eq!(job.wait().unwrap().progress.sinks().map(|sink| sink.rows_in).sum::<u64>(), 100_000);
}

#[test]
fn a_slow_checkpoint_postpones_the_next_one() {
    // An interval is 2 epochs, and each commit takes 50.
    let probe = Arc::new(Probe { commit_us: 250_000, ..Probe::default() });
    let folder = tempfile::tempdir().unwrap();
    let (graph, options) = probed(&copy_ids(100), &probe);
    let job = Job::start(graph, JobOptions { checkpoints: Some(checkpoints(folder.path(), "")), ..options });
    until("checkpoints complete", || completed(&job) >= 6);
    probe.is_over.store(true, Ordering::SeqCst);

    let cuts = probe.cuts.lock().unwrap()[1..6].to_vec();
    assert!(cuts.windows(2).all(|pair| pair[1] - pair[0] >= 50), "missed checkpoints are not made up: {cuts:?}");
}

#[test]
fn a_job_that_is_behind_the_clock_keeps_taking_checkpoints() {
    let probe = Arc::new(Probe::default());
    let folder = tempfile::tempdir().unwrap();
    let (graph, options) = probed(&copy_ids(100), &probe);

    // A day is 17 million epochs.
    let start_us = Some(SystemEnv::new(0).now_us() - 86_400_000_000);
    let job = Job::start(graph, JobOptions { checkpoints: Some(checkpoints(folder.path(), "")), start_us, ..options });
    until("checkpoints complete", || completed(&job) >= 5);

    let cuts = probe.cuts.lock().unwrap().clone();
    assert!(cuts[4] < 100_000, "{cuts:?}");
}

#[test]
fn rows_that_wait_do_not_hold_the_text_of_filtered_rows() {
    let probe = Arc::new(Probe { is_blocked: AtomicBool::new(true), ..Probe::default() });
    let sql = generator("g", ", text STRING", 60_000, "'rows-per-second' = '0', 'fields.text.length' = '200'")
        + "CREATE TABLE o (text STRING) WITH (connector = 'blackhole'); INSERT INTO o SELECT text FROM g WHERE MOD(id, 500) = 0;";
    let (graph, options) = probed(&sql, &probe);

    // One epoch, so that only rows fill the sink's queue, and then the lane before it.
    let job = Job::start(graph, JobOptions { poll_rows: 500, interval_ms: 3_600_000, ..options });
    until("all rows are read", || job.progress().sources().all(|source| source.ended));
    probe.is_blocked.store(false, Ordering::SeqCst);
    job.wait().unwrap();

    let batches = probe.batch_bytes.lock().unwrap();
    let large = batches.iter().filter(|bytes| **bytes > 10_000).count();

    // A batch at the head of a queue is not copied.
    assert!(batches.len() >= 100 && large <= 4, "{large} of {} batches of one row hold a whole source batch", batches.len());
}

#[test]
fn rows_of_the_present_are_accepted_after_a_pause() {
    // The job's schedule is a minute behind its clock, as after SIGSTOP.
    let columns = ", ts TIMESTAMP_LTZ(3), WATERMARK FOR ts AS ts";
    let sql = "SET 'time.max_future' = '30 s';".to_owned()
        + &generator("g", columns, 100, "'rows-per-second' = '0'")
        + "CREATE TABLE o (ts TIMESTAMP_LTZ(3)) WITH (connector = 'blackhole'); INSERT INTO o SELECT ts FROM g;";
    let (graph, options) = probed(&sql, &Arc::default());
    let start_us = Some(SystemEnv::new(0).now_us() - 60_000_000);
    let report = Job::start(graph, JobOptions { start_us, ..options }).wait().unwrap();
    assert_eq!(report.progress.sinks().map(|sink| sink.rows_in).sum::<u64>(), 100);
}

#[test]
fn a_core_behind_a_blocked_sink_sleeps() {
    let probe = Arc::new(Probe { is_blocked: AtomicBool::new(true), ..Probe::default() });
    let folder = tempfile::tempdir().unwrap();
    let (graph, options) = probed(&copy_ids(20), &probe);
    let job = Job::start(graph, JobOptions { checkpoints: Some(checkpoints(folder.path(), "")), ..options });
    let stands_at = |epochs: &mut Vec<Epoch>| {
        std::thread::park_timeout(Duration::from_millis(100));
        epochs.push(job.progress().epoch);
        job.is_open() && epochs.ends_with(&[epochs[epochs.len() - 1]; 4]) && job.progress().sinks().all(|sink| sink.rows_in > 0)
    };

    let mut epochs = Vec::new();
    until("the job stands", || stands_at(&mut epochs));

    let counts = || (probe.parks.load(Ordering::SeqCst), probe.clock_readings.load(Ordering::SeqCst));
    let (parks, readings) = counts();
    until("the core sleeps or spins", || counts().0 >= parks + 3 || counts().1 > readings + 10_000);
    assert!(counts().0 >= parks + 3, "it turns without sleeping");
    probe.is_blocked.store(false, Ordering::SeqCst);
}

#[test]
fn cores_are_pinned_only_if_they_have_their_cpus_to_themselves() {
    let allowed = std::fs::read_to_string("/proc/thread-self/status").unwrap();
    let mask = allowed.lines().find_map(|line| line.strip_prefix("Cpus_allowed:")).unwrap();
    let cpus: usize = mask.chars().filter_map(|digit| digit.to_digit(16)).map(|digit| digit.count_ones() as usize).sum();
    for cores in [1, cpus.min(JobOptions::CORES_MAX)] {
        let sql = generator("g", "", 10, "'rows-per-second' = '0'") + "SELECT id FROM g WHERE id < 0";
        let graph = Planner::new().cores(cores).plan(&sql).unwrap().graph;
        let report = Job::start(graph, JobOptions { cores, ..JobOptions::default() }).wait().unwrap();
        assert!(report.progress.cores.iter().all(|core| core.cpu.is_some() == (cores == cpus)), "{cores} cores on {cpus} CPUs");
    }
}

#[test]
fn a_refused_start_touches_neither_sinks_nor_checkpoints() {
    let sql = generator("g", "", 1 << 40, "'rows-per-second' = '1000'")
        + "CREATE TABLE o (id BIGINT) WITH (connector = 'blackhole');
           INSERT INTO o SELECT HINT -g.id FROM g JOIN (VALUES (0), (1)) AS z(k) ON g.id % 2 = z.k;
           INSERT INTO o SELECT id FROM g;";
    let probe = Arc::new(Probe::default());
    let folder = tempfile::tempdir().unwrap();
    let start = |hint| {
        let (graph, options) = probed(&sql.replace("HINT", hint), &probe);
        Job::start(graph, JobOptions { checkpoints: Some(checkpoints(folder.path(), "")), ..options })
    };

    // The first checkpoint is committed, but not published.
    probe.fails_to_commit.store(true, Ordering::SeqCst);
    assert_eq!(start("").wait().unwrap_err().code, Code::SinkPoisoned);
    probe.fails_to_commit.store(false, Ordering::SeqCst);

    // The failed run may or may not have begun another checkpoint.
    std::fs::write(folder.path().join(format!("checkpoints/core-0/shard-{:020}.data", 999_999)), "unfinished").unwrap();
    let before = (probe.sink_calls.load(Ordering::SeqCst), contents(folder.path()));
    assert_eq!(start("/*+ BROADCAST(z) */").wait().unwrap_err().code, Code::CheckpointMismatch);
    assert!((probe.sink_calls.load(Ordering::SeqCst), contents(folder.path())) == before);
}

#[test]
fn restored_state_counts_for_its_operator() {
    let sql = generator("g", "", 1 << 40, "'rows-per-second' = '20000'")
        + "CREATE TABLE o (id BIGINT, n BIGINT) WITH (connector = 'blackhole');
           INSERT INTO o SELECT id, count(*) FROM g GROUP BY id;";
    let folder = tempfile::tempdir().unwrap();
    let state_bytes_after = |rows| {
        let (graph, options) = probed(&sql, &Arc::default());
        let job = Job::start(graph, JobOptions { checkpoints: Some(checkpoints(folder.path(), "")), ..options });
        until("rows are read", || job.progress().sources().all(|source| source.rows_out >= rows));
        job.stop();
        let progress = job.wait().unwrap().progress;
        let operators = progress.nodes.iter().filter(|node| node.kind == NodeKind::Operator);
        (operators.map(|node| node.state_bytes).sum::<u64>(), progress.cores[0].state_bytes)
    };
    state_bytes_after(20_000);

    let (of_operators, of_core) = state_bytes_after(1);
    assert!(of_operators > of_core / 2, "operators hold {of_operators} of {of_core} bytes");
}
