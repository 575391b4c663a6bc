//! An at-least-once sink beside an earlier run of itself.

use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use arrow::array::{ArrayRef, Int64Array, RecordBatch};
use rdkafka::admin::AdminOptions;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::KafkaResult;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use rdkafka::{Message, Offset};
use tiderace_base::ids::{CoreId, Epoch};
use tiderace_engine::plan::Planner;

use super::broker::{Broker, SHARED, done, text};
use super::exactly_once::{EARLIEST, ONCE};
use super::proxy::Proxy;
use super::*;
use crate::connect::{ChangelogMode, Changes, CoreInit, JobRun, RowKind, RunCheckpoints, SinkRef, WriteHistory};
use crate::error::{Code, Result};

const HEAD: &str = "o (k BIGINT, v BIGINT NOT NULL, PRIMARY KEY (k) NOT ENFORCED)";

/// A run of the job `job`, as one of several workers sees it.
pub fn run_of(worker: usize, workers: usize, checkpoint_job: &str, run: u64) -> JobRun {
    JobRun::default().on_worker(worker, workers, workers as i64).with_generation(Some("job"), Some(checkpoint_job), run)
}

/// Waits until the broker has created its internal topics, which a busy machine may not manage before a sink gives up.
pub fn await_coordinators(broker: &Broker) {
    let producer: BaseProducer = broker.config().set("transactional.id", format!("ready-{}", random(u64::MAX))).create().unwrap();
    producer.init_transactions(TEST_TIMEOUT).unwrap();
    let consumer: BaseConsumer = broker.config().set("group.id", "ready").create().unwrap();
    let asked = || crate::client::list([("ready", 0, Offset::Invalid)]).unwrap();
    until(|| consumer.committed_offsets(asked(), TEST_TIMEOUT).is_ok());
}

pub fn begun(broker: &Broker, topic: &str, options: &[&str], run: &JobRun) -> Result<SinkRef> {
    await_coordinators(broker);
    let sql = broker.table(HEAD, topic, options) + "INSERT INTO o VALUES (0, 0);";
    let sink = Planner::new().connectors(connectors()).plan(&sql).unwrap().graph.sinks()[0].1.clone();
    sink.begin(run).map(|()| sink)
}

/// Upserts for some keys; a delete where there is no value.
fn changes(rows: &[(i64, Option<i64>)]) -> Changes {
    let keys = Arc::new(Int64Array::from_iter_values(rows.iter().map(|row| row.0))) as ArrayRef;
    let values = Arc::new(Int64Array::from_iter(rows.iter().map(|row| row.1))) as ArrayRef;
    let kinds = rows.iter().map(|row| if row.1.is_some() { RowKind::UpdateAfter } else { RowKind::Delete });
    Changes { rows: RecordBatch::try_from_iter([("k", keys), ("v", values)]).unwrap(), kinds: Some(kinds.collect()) }
}

/// Writes rows and prepares a checkpoint.
pub fn write(sink: &SinkRef, rows: &[(i64, Option<i64>)]) -> Result<Vec<String>> {
    let changes = changes(rows);
    let mut writer = sink.open(CoreInit { core: CoreId(0), cores: 1 }, changes.rows.schema(), ChangelogMode::Upsert)?;
    writer.write(Epoch(1), &changes)?;
    writer.prepare()
}

pub fn row(k: i64, v: i64) -> String {
    format!("{{\"k\":{k},\"v\":{v}}}")
}

/// The last value of a partition, for readers of both isolation levels.
fn last(topic: &str) -> [String; 2] {
    ["read_committed", "read_uncommitted"].map(|level| text(SHARED.read_as(level, topic, 1).last().and_then(Message::payload)))
}

#[test]
fn a_request_of_an_aborted_run_that_arrives_late_replaces_nothing() {
    let broker = &*SHARED;
    await_coordinators(broker);

    for (name, options, total) in [("late", [].as_slice(), 111), ("late-unfenced", &["'sink.fencing' = 'false'"], 11)] {
        let output = format!("{name}-out");
        let directory = tempfile::tempdir().unwrap();
        let proxy = Proxy::start(broker.port);
        for topic in &[name, &output] {
            broker.topic(topic, 1);
        }

        let start = |port: u16| {
            let sink = broker.table(HEAD, &output, options).replace(&format!(":{}'", broker.port), &format!(":{port}'"));
            let sql =
                broker.table("t (n BIGINT)", name, &[EARLIEST]) + &sink + "INSERT INTO o SELECT 0, sum(n) FROM t GROUP BY n > 0;";
            kept(&sql, directory.path()).start().unwrap()
        };

        let old = start(proxy.port);
        broker.send_numbers(name, 1, 1..2);
        until(|| broker.latest(&output, 1) == [row(0, 1)]);
        proxy.hold("\"v\":11}", || broker.send_numbers(name, 1, 10..11));
        old.abort();
        old.wait().unwrap();
        drop(old);

        let new = start(broker.port);
        broker.send_numbers(name, 1, 100..101);
        until(|| broker.latest(&output, 1) == [row(0, 111)]);
        proxy.release();
        new.stop().unwrap();
        assert_eq!(last(&output), [row(0, total), row(0, total)], "{name}");
    }
}

#[test]
fn a_paused_run_never_fences_its_successor_back() {
    // A later run of two workers; a process that starts later; a new revision with fewer workers.
    let cases = [
        (run_of(1, 2, "a", 1), run_of(1, 2, "a", 2), vec![]),
        (run_of(0, 1, "a", 7), run_of(0, 1, "a", 3), vec![]),
        (run_of(2, 3, "a", 7), run_of(0, 2, "b", 1), vec![run_of(0, 3, "a", 7)]),
    ];

    for (at, (old, new, peers)) in cases.iter().enumerate() {
        let topic = format!("paused-{at}");
        SHARED.topic(&topic, 1);
        let start = |run| begun(&SHARED, &topic, &[], run);
        for peer in peers {
            start(peer).unwrap();
        }

        let zombie = start(old).unwrap();
        write(&zombie, &[(0, Some(1))]).unwrap();
        let successor = start(new).unwrap();
        write(&successor, &[(0, Some(3))]).unwrap();
        assert_eq!(write(&zombie, &[(0, Some(2))]).unwrap_err().code, Code::SinkFenced, "{topic}");
        assert_eq!(last(&topic), [row(0, 3), row(0, 3)], "{topic}");

        if at == 0 {
            assert_eq!(start(old).unwrap_err().code, Code::SinkFenced, "it was paused before its start");
        }
        write(&successor, &[(0, Some(4))]).unwrap();
        assert_eq!(SHARED.read_as("read_uncommitted", &topic, 1).len(), 3, "nothing was sent twice");
    }
}

#[test]
fn a_renamed_table_and_an_exactly_once_sink_fence_their_earlier_runs() {
    for (topic, name, options) in [("renamed", "p", [].as_slice()), ("upgraded", "o", &[ONCE])] {
        let folder = tempfile::tempdir().unwrap();
        SHARED.topic(topic, 1);
        let run = |table: &str, number| {
            let folder = folder.path().join(format!("table-{table}"));
            let mut run = run_of(0, 1, "a", number).with_checkpoints(RunCheckpoints { folder, ..RunCheckpoints::default() });
            run.sink_tables = vec![table.to_owned()];
            run
        };

        let zombie = begun(&SHARED, topic, &[], &run("o", 1)).unwrap();
        write(&zombie, &[(0, Some(1))]).unwrap();
        let sql = SHARED.table(&HEAD.replacen('o', name, 1), topic, options) + &format!("INSERT INTO {name} VALUES (0, 0);");
        let successor = Planner::new().connectors(connectors()).plan(&sql).unwrap().graph.sinks()[0].1.clone();
        successor.begin(&run(name, 2)).unwrap();
        assert_eq!(write(&zombie, &[(0, Some(2))]).unwrap_err().code, Code::SinkFenced, "{topic}");
    }
}

#[test]
fn renamed_and_removed_tables_are_fenced_without_checkpoints() {
    SHARED.topic("unkept", 1);
    let start = |tables: &[&str], name: &str| {
        let mut run = JobRun::default().with_generation(Some("uid"), None, 1);
        run.sink_tables = tables.iter().map(ToString::to_string).collect();
        run.sink_targets = vec![Some("topic 'unkept'".to_owned()); tables.len()];
        let sql = SHARED.table(&HEAD.replacen('o', name, 1), "unkept", &[]) + &format!("INSERT INTO {name} VALUES (0, 0);");
        let sink = Planner::new().connectors(connectors()).plan(&sql).unwrap().graph.sinks()[0].1.clone();
        sink.begin(&run).map(|()| sink).unwrap()
    };

    await_coordinators(&SHARED);
    let zombies = ["a", "b"].map(|name| start(&["a", "b"], name));
    for zombie in &zombies {
        write(zombie, &[(0, Some(1))]).unwrap();
    }

    write(&start(&["c"], "c"), &[(0, Some(3))]).unwrap();
    for zombie in &zombies {
        assert_eq!(write(zombie, &[(0, Some(2))]).unwrap_err().code, Code::SinkFenced);
    }
    assert_eq!(last("unkept"), [row(0, 3), row(0, 3)]);
}

#[test]
fn another_prefix_is_fenced_without_checkpoints() {
    SHARED.topic("reprefixed", 1);
    let start = |prefix: &str, uid| {
        let option = format!("'sink.transactional-id-prefix' = '{prefix}'");
        begun(&SHARED, "reprefixed", &[&option], &JobRun::default().with_generation(Some(uid), None, 1)).unwrap()
    };
    let zombie = start("old", "own");
    let unrelated = start("old", "other");
    write(&zombie, &[(0, Some(1))]).unwrap();

    let successor = start("new", "own");
    write(&unrelated, &[(1, Some(1))]).unwrap();
    write(&successor, &[(0, Some(3))]).unwrap();
    assert_eq!(write(&zombie, &[(0, Some(2))]).unwrap_err().code, Code::SinkFenced);
    assert_eq!(last("reprefixed"), [row(0, 3), row(0, 3)]);
}

#[test]
fn a_commit_behind_another_producers_transaction_is_never_trusted_unseen() {
    SHARED.topic("unseen", 1);
    // The sink gives up on a transaction of its own after a quarter of this, and reports a wait only later.
    let short = "'properties.transaction.timeout.ms' = '4000', 'properties.request.timeout.ms' = '3000'";
    let sink = begun(&SHARED, "unseen", &[short], &run_of(0, 1, "a", 1)).unwrap();
    let other = SHARED.begin_transaction("unseen", 0, [1]);
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| write(&sink, &[(0, Some(1))]));
        until(|| sink.status().waits_for.is_some_and(|what| what.contains("open transaction")));
        let has_waited = !writer.is_finished();
        other.abort_transaction(TEST_TIMEOUT).unwrap();
        assert!(has_waited && writer.join().unwrap().is_ok());
    });

    assert_eq!(SHARED.values("unseen", 1), [row(0, 1)]);
}

#[test]
fn a_producer_that_the_broker_has_ended_connects_again_and_loses_nothing() {
    SHARED.topic("ended", 2);
    let sink = begun(&SHARED, "ended", &[], &run_of(0, 1, "a", 1)).unwrap();
    write(&sink, &[(0, Some(1)), (1, Some(1))]).unwrap();

    // To the sink this looks like a transaction's timeout.
    let other: BaseProducer = SHARED.config().set("transactional.id", "tiderace-job-ended-0-0").create().unwrap();
    other.init_transactions(TEST_TIMEOUT).unwrap();
    write(&sink, &[(0, None), (1, Some(2)), (2, Some(2))]).unwrap();
    assert_eq!(SHARED.latest("ended", 2), [row(1, 2), row(2, 2)]);
    assert!(other.begin_transaction().and_then(|()| send_one(&other)).is_err(), "the id was the sink's");
    assert_eq!(sink.status().behind, Some(0));
}

fn send_one(producer: &BaseProducer) -> KafkaResult<()> {
    producer.send(BaseRecord::<(), _>::to("ended").payload("x")).map_err(|(error, _)| error)?;
    producer.commit_transaction(TEST_TIMEOUT)
}

#[test]
fn brokers_that_refuse_transactions_still_get_the_records() {
    SHARED.topic("refused", 1);
    let sink = begun(&SHARED, "refused", &["'properties.transaction.timeout.ms' = '3600000'"], &run_of(0, 1, "a", 1)).unwrap();
    for v in 1..3 {
        write(&sink, &[(0, Some(v))]).unwrap();
    }
    let offsets = Vec::from_iter(SHARED.read("refused", 1).iter().map(Message::offset));
    assert_eq!(offsets, [0, 1], "no transaction has left a marker");
}

#[test]
fn several_workers_start_only_with_a_fence_or_with_consent() {
    SHARED.topic("unfenced-workers", 1);
    let refused = "'properties.transaction.timeout.ms' = '3600000'";
    let consent = "'sink.fencing' = 'false'";
    let start = |options: &[&str]| begun(&SHARED, "unfenced-workers", options, &run_of(0, 2, "a", 1));
    let refusal = start(&[refused]).unwrap_err();
    assert!(refusal.code == Code::SinkNotFenced && refusal.hint.as_ref().unwrap().contains(consent), "{refusal}");
    write(&start(&[refused, consent]).unwrap(), &[(0, Some(1))]).unwrap();
    assert_eq!(SHARED.values("unfenced-workers", 1), [row(0, 1)]);
}

#[test]
fn an_older_copy_is_refused_after_the_stamps_have_expired() {
    let topic = "expired-stamps";
    let volume = tempfile::tempdir().unwrap();
    SHARED.topic(topic, 1);

    let now_ms = || SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as i64;
    let run = |table: &str, checkpoint_ms: i64| -> Result<()> {
        let history = Arc::new(WriteHistory::new("a", (0, 1), Some((checkpoint_ms * 1000, 1)), Vec::new()));
        let checkpoints = RunCheckpoints { folder: volume.path().join(table), version: 1, ..RunCheckpoints::default() };
        let run = run_of(0, 1, "a", 1).with_checkpoints(checkpoints).with_write_history(history, true);
        write(&begun(&SHARED, topic, &[], &run)?, &[(0, Some(1))])?;
        let group = format!("tiderace-a-{topic}-written-0");
        until(|| done(SHARED.admin.delete_groups(&[&group], &AdminOptions::new())).unwrap()[0].is_ok());
        Ok(())
    };

    // The newest state resumes, however long the job was stopped.
    for _ in 0..2 {
        run("own", now_ms()).unwrap();
    }

    let producer = SHARED.producer();
    let later_ms = now_ms() + 50 * 60 * 1000;
    producer.send(BaseRecord::to(topic).key("k").payload("v").timestamp(later_ms)).unwrap();
    producer.flush(TEST_TIMEOUT).unwrap();

    let refusal = run("own", now_ms()).unwrap_err();
    assert!(refusal.code == Code::SinkFenced && refusal.message.contains("newer than the job's checkpoint"), "{refusal}");
    run("own", later_ms).unwrap();

    // A job of a release that kept no stamps may share the topic with other writers.
    run("released", now_ms()).unwrap();
}
