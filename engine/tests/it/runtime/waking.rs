//! Cores are woken when there is work, and a job reports when it is open.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use arrow::array::{ArrayRef, Int64Array, RecordBatch};
use arrow::datatypes::SchemaRef;

use tiderace_engine::batch::DeltaBatch;
use tiderace_engine::connect::memory::MemoryInput;
use tiderace_engine::connect::{CoreInit, Ring, Source, SourceEvent, SourcePoll, SourceReader, SourceRef};
use tiderace_engine::error::Result;
use tiderace_engine::ids::{CoreId, Epoch};
use tiderace_engine::plan::Planner;
use tiderace_engine::runtime::CheckpointOptions;
use tiderace_engine::runtime::env::{Env, SystemEnv, Wake};
use tiderace_engine::runtime::graph::Role;
use tiderace_engine::runtime::{Job, JobOptions};

/// The real machine, except that an open-ended sleep lasts until the core is woken, so that a lost wake-up can't pass for a
/// pause.
struct Sleepy {
    machine: SystemEnv,
    overslept: Arc<AtomicUsize>,
}

const OVERSLEPT: Duration = Duration::from_secs(60);

impl Env for Sleepy {
    fn now_us(&mut self) -> i64 {
        self.machine.now_us()
    }

    fn choose(&mut self, n: usize) -> usize {
        self.machine.choose(n)
    }

    fn park(&mut self, wake: &Wake, timeout_us: i64, ready: &mut dyn FnMut() -> bool) {
        if timeout_us < 100_000 {
            return self.machine.park(wake, timeout_us, ready);
        }
        let since = Instant::now();
        wake.sleep(OVERSLEPT, ready);
        self.overslept.fetch_add(usize::from(since.elapsed() >= OVERSLEPT), Ordering::Relaxed);
    }
}

#[test]
fn a_core_that_only_has_its_last_checkpoint_to_take_is_woken_for_each_block() {
    // Some hundred blocks of 64 KiB, of which 32 may wait.
    let keys: ArrayRef = Arc::new(Int64Array::from_iter_values(0..250_000));
    let rows = RecordBatch::try_from_iter([("k", keys)]).unwrap();
    let batches = (0..250).map(|i| DeltaBatch::append(rows.slice(i * 1000, 1000))).collect();
    let registered = MemoryInput::new(rows.schema(), batches).unwrap().register("woken-in").unwrap();
    let sql = "CREATE TABLE t (k BIGINT) WITH ('connector' = 'memory', 'name' = 'woken-in');
        CREATE TABLE o (k BIGINT, n BIGINT) WITH ('connector' = 'blackhole');
        INSERT INTO o SELECT k, count(*) FROM t GROUP BY k;";
    let planned = Planner::new().plan(sql).unwrap_or_else(|e| panic!("{e}"));
    let folder = tempfile::tempdir().unwrap();

    let overslept: Arc<AtomicUsize> = Arc::default();
    let machine = SystemEnv::new(0);
    let counts = overslept.clone();
    let env = move |_: CoreId| Box::new(Sleepy { machine: machine.clone(), overslept: counts.clone() }) as Box<dyn Env>;
    let options = JobOptions {
        pin: false,
        interval_ms: 5,
        env: Some(Arc::new(env)),
        checkpoints: Some(CheckpointOptions {
            directory: folder.path().join("checkpoints"),
            interval_ms: 3_600_000,
            definition: sql.to_owned(),
            reopens_finished: false,
        }),
        ..JobOptions::default()
    };

    Job::start(planned.graph, options).wait().unwrap();
    drop(registered);
    assert_eq!(overslept.load(Ordering::Relaxed), 0, "sleeps that nobody ended");
}

/// A source whose readers withhold their first result until released.
#[derive(Debug)]
struct Late {
    source: SourceRef,
    is_let: Arc<AtomicBool>,
}

struct LateReader {
    reader: Box<dyn SourceReader>,
    is_let: Arc<AtomicBool>,
}

impl Source for Late {
    fn schema(&self) -> SchemaRef {
        self.source.schema()
    }

    fn is_bounded(&self) -> bool {
        false
    }

    fn is_append_only(&self) -> bool {
        true
    }

    fn ring(&self) -> Ring {
        Ring::Io
    }

    fn open(&self, init: CoreInit) -> Result<Box<dyn SourceReader>> {
        Ok(Box::new(LateReader { reader: self.source.open(init)?, is_let: self.is_let.clone() }))
    }
}

impl SourceReader for LateReader {
    fn poll(&mut self, rows_max: usize, out: &mut Vec<SourceEvent>) -> Result<SourcePoll> {
        while !self.is_let.load(Ordering::Relaxed) {
            thread::sleep(Duration::from_millis(1));
        }
        self.reader.poll(rows_max, out)
    }
}

#[test]
fn a_job_is_open_when_each_source_has_answered() {
    let sql = "CREATE TABLE t (k BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '10');
        CREATE TABLE o (k BIGINT) WITH ('connector' = 'blackhole');
        INSERT INTO o SELECT k FROM t;";
    let mut graph = Planner::new().plan(sql).unwrap_or_else(|e| panic!("{e}")).graph;
    let is_let: Arc<AtomicBool> = Arc::default();
    for node in &mut graph.nodes {
        if let Role::Source(spec) = &mut node.role {
            spec.source = Arc::new(Late { source: spec.source.clone(), is_let: is_let.clone() });
        }
    }

    let job = Job::start(graph, JobOptions { pin: false, interval_ms: 5, ..JobOptions::default() });
    let until = |done: &dyn Fn() -> bool| {
        let deadline = Instant::now() + OVERSLEPT;
        while !done() {
            assert!(Instant::now() < deadline && !job.is_finished());
            thread::sleep(Duration::from_millis(1));
        }
    };
    until(&|| job.progress().epoch >= Epoch(3));
    assert!(!job.is_open(), "epochs end, and nothing was read");

    is_let.store(true, Ordering::Relaxed);
    until(&|| job.is_open());
    job.stop();
    job.wait().unwrap();
}
