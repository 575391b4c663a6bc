//! A job on several workers.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::SeqCst};
use std::sync::{Arc, Mutex};

use arrow::array::{ArrayRef, Int64Array, RecordBatch};
use rdkafka::Offset;
use rdkafka::admin::{AdminOptions, NewPartitions};
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::producer::{BaseRecord, Producer};
use rdkafka::topic_partition_list::TopicPartitionListElem;
use tiderace_base::ids::{CoreId, Epoch};
use tiderace_engine::plan::Planner;

use super::broker::{ASK, SHARED, done};
use super::exactly_once::{EARLIEST, ONCE};
use super::group::moves::MovingJob;
use super::group::{Group, Run};
use super::steps::Hook;
use super::*;
use crate::client::list;
use crate::connect::{ChangelogMode, Changes, CoreInit, JobRun, RunCheckpoints, SinkRef};
use crate::error::{Code, Result};
use crate::{internal, lock};

/// Creates the topic NAME-out, and its exactly-once sink `o` whose transactional ids begin with NAME.
fn sink(name: &str, partitions: i32) -> String {
    SHARED.topic(&format!("{name}-out"), partitions);
    SHARED.table("o (n BIGINT)", &format!("{name}-out"), &[ONCE, &format!("'sink.transactional-id-prefix' = '{name}'")])
}

fn until_caught_up(run: &Run) {
    let behind = |job: &tiderace_engine::runtime::Job| job.connectors().into_iter().find(|(_, name, _)| name == "t")?.2.behind;
    run.until(|| run.jobs.iter().all(|job| job.is_open() && behind(job) == Some(0)));
}

#[test]
fn a_crash_of_one_worker_at_each_step_repeats_and_loses_nothing() {
    let broker = &*SHARED;
    let directory = tempfile::tempdir().unwrap();
    let mut count = 0;

    // One worker has no partition to read.
    broker.topic("crashes", 2);
    broker.topic("crashes-sums", 2);

    let sql = broker.table("t (n BIGINT)", "crashes", &[EARLIEST])
        + &sink("crashes", 2)
        + &broker.table("s (k BIGINT, total BIGINT, PRIMARY KEY (k) NOT ENFORCED)", "crashes-sums", &[ONCE])
        + "INSERT INTO o SELECT DISTINCT n FROM t; INSERT INTO s SELECT n % 10, sum(n) FROM t GROUP BY n % 10;";
    let group = Group::new(3, connectors(), Some(directory.path()));
    for (round, step) in ["prepared", "manifest", "part", "sent", "asked", "committed", "noted"].into_iter().enumerate() {
        let run = group.start(&sql);
        until_caught_up(&run);
        let _hook = Hook::new("crashes", round % 3, step, || Err(internal("crash")));
        broker.send_numbers("crashes", 2, count..count + 60);
        count += 60;
        let error = run.failure().unwrap();
        assert!(error.message.contains("crash"), "{step}: {error}");
    }

    let run = group.start(&sql);
    until_caught_up(&run);
    run.stop();
    assert_eq!(broker.values("crashes-out", 2), numbers(0..count));

    let sum = |k| format!("{{\"k\":{k},\"total\":{}}}", (k..count).step_by(10).sum::<i64>());
    assert_eq!(broker.latest("crashes-sums", 2), sorted((0..10).map(sum)));
    let updates = broker.values("crashes-sums", 2);
    assert!(updates.windows(2).all(|pair| pair[0] != pair[1]), "an update is repeated");
}

/// A job that copies to the topics NAME-a and NAME-b, and a reader of their numbers.
fn copying(name: &'static str, folder: &Path) -> (MovingJob, impl Fn(&str) -> Vec<i64> + use<>) {
    let table = |table| {
        SHARED.topic(&format!("{name}-{table}"), 2);
        SHARED.table(&format!("{table} (n BIGINT)"), &format!("{name}-{table}"), &[ONCE, "'format' = 'csv'"])
    };
    let read =
        move |table: &str| SHARED.values(&format!("{name}-{table}"), 2).iter().map(|n| n.trim().parse().unwrap()).collect();
    (MovingJob::copying(folder, connectors(), &["a", "b"].map(table).concat()), read)
}

#[test]
fn workers_come_and_go_with_unpublished_output() {
    let folder = tempfile::tempdir().unwrap();
    let (mut job, read) = copying("rescaled", folder.path());
    job.check_rescales_with_unpublished_output(read);
}

#[test]
fn a_changelog_that_is_partitioned_by_core_cannot_be_rescaled() {
    let folder = tempfile::tempdir().unwrap();
    SHARED.topic("by-core", 2);

    let table =
        SHARED.table("o (k BIGINT, total BIGINT)", "by-core", &["'format' = 'debezium-json'", "'sink.partitioner' = 'fixed'"]);
    let sql = format!("{table} INSERT INTO o SELECT n % 3, sum(n) FROM t GROUP BY n % 3;");
    let job = MovingJob::new(folder.path(), connectors(), &sql);
    job.start(1, 1).stop();

    let refusal = job.refusal(1, 2);
    assert!(refusal.message.contains("'sink.partitioner' = 'fixed'"), "{refusal}");
    job.start(1, 1).stop();
}

#[test]
fn a_savepoint_continues_only_while_nothing_later_is_published() {
    let folder = tempfile::tempdir().unwrap();
    let (mut job, read) = copying("continued", folder.path());
    job.check_continue_and_rewind(read);
}

#[test]
fn unpublished_rows_are_not_dropped_by_a_change_of_the_guarantee_or_the_id() {
    let folder = tempfile::tempdir().unwrap();
    let (mut job, read) = copying("regraded", folder.path());
    let run = job.start(1, 1);
    job.kill_during_an_outage(run);

    let original = job.sql.clone();
    for option in
        ["'sink.delivery-guarantee' = 'at-least-once'".to_owned(), format!("{ONCE}, 'sink.transactional-id-prefix' = 'x'")]
    {
        job.sql = original.replace(ONCE, &option);
        assert_eq!(job.refusal(1, 1).code, Code::CheckpointMismatch, "{option}");
    }

    job.sql = original;
    job.start(1, 1).stop();
    assert_eq!(["a", "b"].map(|table| read(table).len()), [24, 24]);
}

#[test]
fn each_partition_has_one_reader_which_reports_its_lag_and_offset() {
    let broker = &*SHARED;
    let directory = tempfile::tempdir().unwrap();
    broker.topic("owners", 3);
    broker.send_numbers("owners", 3, 0..30);

    let options = [EARLIEST, "'properties.group.id' = 'owners'", "'scan.topic-partition-discovery.interval' = '100 ms'"];
    let sql = broker.table("t (n BIGINT)", "owners", &options) + &sink("owners", 1) + "INSERT INTO o SELECT n FROM t;";
    let mut group = Group::new(2, connectors(), Some(directory.path()));
    group.cores = 2;

    let run = group.start(&sql);
    until_caught_up(&run);
    done(broker.admin.create_partitions([&NewPartitions::new("owners", 7)], &AdminOptions::new())).unwrap();
    broker.await_empty("owners", 3..7);
    broker.send_numbers("owners", 7, 30..100);

    let monitor: BaseConsumer = broker.config().set("group.id", "owners").create().unwrap();
    let committed = || {
        let found = monitor.committed_offsets(list((0..7).map(|at| ("owners", at, Offset::Invalid))).unwrap(), ASK).ok()?;
        Some(Vec::from_iter(found.elements().iter().map(TopicPartitionListElem::offset)))
    };
    run.until(|| committed() == Some([20, 20, 20, 10, 10, 10, 10].map(Offset::Offset).to_vec()));
    until_caught_up(&run);

    let names = sorted(run.sources.iter().flat_map(|source| source.assigned_splits()));
    assert_eq!(names, Vec::from_iter((0..7).map(|at| format!("owners/{at}"))));
    run.stop();
    assert_eq!(broker.values("owners-out", 1), numbers(0..100));
}

#[test]
fn a_worker_without_partitions_holds_no_window_back() {
    let broker = &*SHARED;
    let directory = tempfile::tempdir().unwrap();
    broker.topic("idle", 1);
    broker.send_numbers("idle", 1, 0..25);

    let sql = broker.table("t (n BIGINT, ts AS TO_TIMESTAMP_LTZ(n, 0), WATERMARK FOR ts AS ts)", "idle", &[EARLIEST])
        + &sink("idle", 1)
        + "INSERT INTO o SELECT sum(n) FROM TUMBLE(t, ts, INTERVAL '10' SECOND) GROUP BY window_start, window_end;";
    let run = Group::new(3, connectors(), Some(directory.path())).start(&sql);
    run.until(|| broker.values("idle-out", 1) == [r#"{"n":145}"#, r#"{"n":45}"#]);
    run.stop();
}

#[test]
fn starts_and_ends_are_those_of_one_worker() {
    let broker = &*SHARED;
    let producer = SHARED.producer();
    broker.topic("bounds", 2);

    for n in 0..10 {
        let record = BaseRecord::<(), _>::to("bounds").partition(n % 2).timestamp(1000 + i64::from(n));
        producer.send(record.payload(&format!("{{\"n\":{n}}}"))).unwrap();
    }
    producer.flush(TEST_TIMEOUT).unwrap();

    let time = |of, ms| format!("'scan.{of}.mode' = 'timestamp', 'scan.{of}.timestamp-millis' = '{ms}'");
    let offsets =
        "'scan.startup.mode' = 'specific-offsets', 'scan.startup.specific-offsets' = 'partition:0,offset:3;partition:1,offset:2'";

    let cases = [([time("startup", 1003), time("bounded", 1009)], 3..9), ([offsets.to_owned(), BOUNDED.to_owned()], 5..10)];
    for (at, ([start, end], expected)) in cases.into_iter().enumerate() {
        let output = format!("bounds-{at}");
        broker.topic(&output, 1);
        let sql = broker.table("t (n BIGINT)", "bounds", &[&start, &end])
            + &broker.table("o (n BIGINT)", &output, &[])
            + "INSERT INTO o SELECT n FROM t;";
        Group::new(3, connectors(), None).start(&sql).finish();
        assert_eq!(broker.values(&output, 1), numbers(expected));
    }
}

#[test]
fn latest_offset_is_resolved_once_despite_an_early_crash() {
    for workers in [1, 2] {
        let broker = &*SHARED;
        let directory = tempfile::tempdir().unwrap();
        let name = format!("early{workers}");
        broker.topic(&name, 2);
        broker.send_numbers(&name, 2, 0..4);

        let sql = broker.table("t (n BIGINT)", &name, &["'scan.startup.mode' = 'latest-offset'"])
            + &sink(&name, 1)
            + "INSERT INTO o SELECT n FROM t;";
        let mut group = Group::new(workers, connectors(), Some(directory.path()));
        group.checkpoint_interval_ms = 3_600_000;

        let run = group.start(&sql);
        until_caught_up(&run);
        broker.send_numbers(&name, 2, 4..8);
        run.until(|| run.rows_read("t") == 4);
        run.abort(0);

        let run = group.start(&sql);
        until_caught_up(&run);
        run.stop();
        assert_eq!(broker.values(&format!("{name}-out"), 1), numbers(4..8));
    }
}

/// The sink of one of two workers, after the first step of a run's start.
pub fn begun(table: &str, folder: &Path, worker: usize, run: u64) -> Result<SinkRef> {
    let sql = format!("{table} INSERT INTO o VALUES (1);");
    let sink = Planner::new().connectors(connectors()).plan(&sql).unwrap().graph.sinks()[0].1.clone();
    let checkpoints = RunCheckpoints { job: "job".to_owned(), folder: folder.to_owned(), ..RunCheckpoints::default() };
    sink.begin(&JobRun::default().on_worker(worker, 2, 0).with_checkpoints(checkpoints))?;
    sink.begin_checkpoints("job", run).map(|_| sink)
}

/// Ends the start of a run, and prepares these numbers.
pub fn prepare(sink: &SinkRef, numbers: std::ops::Range<i64>) -> Vec<String> {
    sink.remove_uncommitted().unwrap();
    let rows = RecordBatch::try_from_iter([("n", Arc::new(Int64Array::from_iter_values(numbers)) as ArrayRef)]).unwrap();
    let mut writer = sink.open(CoreInit { core: CoreId(0), cores: 2 }, rows.schema(), ChangelogMode::Append).unwrap();
    writer.write(Epoch(1), &Changes { rows, kinds: None }).unwrap();
    writer.prepare().unwrap()
}

/// Holds a worker's transaction open, from its last record until this is released.
pub struct Pause {
    is_reached: Arc<AtomicBool>,
    is_released: Arc<AtomicBool>,
    _hook: Hook,
}

impl Pause {
    pub fn new(name: &str, worker: usize) -> Self {
        let is_reached: Arc<AtomicBool> = Arc::default();
        let is_released: Arc<AtomicBool> = Arc::default();
        let reached = is_reached.clone();
        let released = is_released.clone();
        let _hook = Hook::new(name, worker, "sent", move || {
            reached.store(true, SeqCst);
            until(|| released.load(SeqCst));
            Ok(())
        });
        Self { is_reached, is_released, _hook }
    }

    pub fn wait_until_reached(&self) {
        until(|| self.is_reached.load(SeqCst));
    }

    pub fn release(&self) {
        self.is_released.store(true, SeqCst);
    }

    /// Releases it when worker 0 reaches a step.
    fn release_at(&self, name: &str, step: &'static str) -> Hook {
        let released = self.is_released.clone();
        Hook::new(name, 0, step, move || {
            released.store(true, SeqCst);
            Ok(())
        })
    }
}

#[test]
fn a_lower_run_gives_up_without_aborting_its_successor() {
    let table = sink("zombie", 1);
    let folder = tempfile::tempdir().unwrap();
    let [old, new] = ["old", "new"].map(|name| folder.path().join(name));
    let zombie = begun(&table, &old, 1, 1).unwrap();
    let successor = begun(&table, &new, 1, 2).unwrap();
    let pieces = prepare(&successor, 0..5);
    let pause = Pause::new("zombie", 1);
    std::thread::scope(|scope| {
        scope.spawn(|| successor.commit_version(1, &pieces).unwrap());
        pause.wait_until_reached();
        // One was paused before it fenced its predecessor, the other after that.
        let errors = [begun(&table, &old, 1, 1).err(), zombie.remove_uncommitted().err()];
        pause.release();
        assert_eq!(errors.map(|error| error.map(|error| error.code)), [Some(Code::SinkFenced); 2]);
    });

    assert_eq!(SHARED.values("zombie-out", 1), numbers(0..5));
    assert_eq!(SHARED.read_as("read_uncommitted", "zombie-out", 1).len(), 5, "nothing was aborted");
}

#[test]
fn recovery_waits_for_an_older_transaction_of_another_worker() {
    let table = sink("sibling", 1);
    let folder = tempfile::tempdir().unwrap();
    let start = |worker: usize, run| begun(&table, &folder.path().join(worker.to_string()), worker, run).unwrap();
    let first = start(0, 1);
    let second = start(1, 1);
    let pause = Pause::new("sibling", 1);
    let of_first = prepare(&first, 0..5);

    let of_second = prepare(&second, 5..10);
    std::thread::scope(|scope| {
        scope.spawn(|| second.commit_version(1, &of_second).unwrap());
        pause.wait_until_reached();
        let crash = Hook::new("sibling", 0, "asked", || Err(internal("crash")));
        first.commit_version(1, &of_first).unwrap_err();
        drop((crash, first));
        let _hooks = [pause.release_at("sibling", "hidden"), Hook::new("sibling", 0, "swept", || Err(internal("it has swept")))];
        start(0, 2).commit_version(1, &of_first).unwrap();
    });

    assert_eq!(SHARED.values("sibling-out", 1), numbers(0..10));
}

#[test]
fn a_commit_waits_for_a_newer_transaction_of_another_worker() {
    let table = sink("newer", 1);
    let folder = tempfile::tempdir().unwrap();
    let [first, second] = [0, 1].map(|worker| begun(&table, &folder.path().join(worker.to_string()), worker, 1).unwrap());
    let of_first = prepare(&first, 0..2);
    let of_second = prepare(&second, 2..4);
    let pause = Pause::new("newer", 1);

    let records = AtomicU32::new(0);
    let other = Arc::new(Mutex::new(None));
    let is_reached = pause.is_reached.clone();
    let thread = other.clone();

    // The second worker's transaction begins between the two records of the first.
    let between = Hook::new("newer", 0, "manifest", move || {
        let record = records.fetch_add(1, SeqCst);
        if record == 1 {
            let reader: BaseConsumer = SHARED.config().set("isolation.level", "read_uncommitted").create().unwrap();
            until(|| reader.fetch_watermarks("newer-out", 0, ASK) == Ok((0, 1)));
            let second = second.clone();
            let pieces = of_second.clone();
            *lock(&thread) = Some(std::thread::spawn(move || second.commit_version(1, &pieces)));
            until(|| is_reached.load(SeqCst));
        }
        Ok(())
    });

    let _hooks =
        [between, pause.release_at("newer", "blocked"), Hook::new("newer", 0, "swept", || Err(internal("it has swept")))];
    first.commit_version(1, &of_first).unwrap();
    lock(&other).take().unwrap().join().unwrap().unwrap();
    assert_eq!(SHARED.values("newer-out", 1), numbers(0..4));
}

/// A job that counts numbers by their last digit, and the sum of the topic's counts.
fn counting(topic: &'static str, folder: &std::path::Path, options: &[&str]) -> (MovingJob, impl Fn() -> i64 + use<>) {
    SHARED.topic(topic, 2);
    super::fencing::await_coordinators(&SHARED);
    let options = [options, &["'sink.fencing' = 'true'"]].concat();
    let table = SHARED.table("o (k BIGINT, c BIGINT, PRIMARY KEY (k) NOT ENFORCED)", topic, &options);
    let sql =
        table.replace(", 'sink.fencing' = 'true'", "/**/") + "INSERT INTO o SELECT n % 10, count(*) FROM t GROUP BY n % 10;";
    let count = |row: &String| serde_json::from_str::<serde_json::Value>(row).unwrap()["c"].as_i64().unwrap();
    (MovingJob::new(folder, connectors(), &sql), move || SHARED.latest(topic, 2).iter().map(count).sum())
}

#[test]
fn a_keyed_at_least_once_sink_refuses_an_older_copy() {
    let folder = tempfile::tempdir().unwrap();
    let (mut job, total) = counting("older-copy", folder.path(), &[]);
    job.check_older_copies_are_refused(total);
}

#[test]
fn a_keyed_exactly_once_sink_goes_back_only_to_a_state_with_all_its_updates() {
    let folder = tempfile::tempdir().unwrap();
    let (mut job, total) = counting("set-back", folder.path(), &[ONCE]);
    job.check_going_back_is_refused(total, Code::SinkFenced);
}
