//! Which partitions hold the watermark.

use rdkafka::admin::{AdminOptions, NewPartitions};
use rdkafka::producer::Producer;
use tiderace_base::ids::{CoreId, SplitId};
use tiderace_engine::runtime::Job;

use super::broker::{SHARED, done};
use super::group::Group;
use super::offsets::{Reading, source};
use super::reading::{TIMED, WINDOWS};
use super::*;
use crate::connect::{CoreInit, JobRun, SourceEvent, SourceReader};

fn until_read(pipeline: &Pipeline, rows: u64) {
    until(|| pipeline.progress().node("t").unwrap().rows_in >= rows);
    pipeline.flush().unwrap();
}

#[test]
fn records_that_wait_at_the_broker_are_not_late() {
    for cores in [1, 2] {
        let broker = &*SHARED;
        let topic = format!("waiting{cores}");
        broker.topic(&topic, 2);
        let pipeline = job(&(broker.table(TIMED, &topic, &[]) + WINDOWS)).cores(cores).start().unwrap();
        let transaction = broker.begin_transaction(&topic, 1, (0..10).chain([35]));
        broker.send_numbers(&topic, 1, 0..35);
        until_read(&pipeline, 35);
        transaction.commit_transaction(TEST_TIMEOUT).unwrap();
        until(|| view(&pipeline).len() == 3);
        assert_eq!(view(&pipeline), ["10", "10", "20"]);
    }
}

#[test]
fn records_of_a_partition_that_was_just_added_are_not_late() {
    let broker = &*SHARED;
    broker.topic("added", 1);
    broker.send_numbers("added", 1, 0..1);

    let pipeline = job(&(broker.table(TIMED, "added", &[]) + WINDOWS)).cores(2).start().unwrap();
    until_read(&pipeline, 1);
    done(broker.admin.create_partitions([&NewPartitions::new("added", 2)], &AdminOptions::new())).unwrap();
    broker.await_empty("added", 1..2);
    broker.send("added", (0..10).chain([35]).map(|n| (1, "NULL", format!("{{\"n\":{n}}}"))));
    broker.send_numbers("added", 1, 1..35);
    until(|| view(&pipeline).len() == 3);
    assert_eq!(view(&pipeline), ["10", "10", "20"]);
}

#[test]
fn a_partition_with_only_aborted_records_holds_nothing_even_after_a_restart() {
    let broker = &*SHARED;
    let directory = tempfile::tempdir().unwrap();
    broker.topic("only-aborted", 2);
    broker.begin_transaction("only-aborted", 1, 0..3).abort_transaction(TEST_TIMEOUT).unwrap();

    let sql = broker.table(TIMED, "only-aborted", &[]) + WINDOWS;
    for (numbers, windows) in [(0..15, 1), (15..25, 2)] {
        broker.send_numbers("only-aborted", 1, numbers);
        let pipeline = kept(&sql, directory.path()).start().unwrap();
        until(|| view(&pipeline) == vec!["10"; windows]);
        pipeline.stop().unwrap();
    }
}

#[test]
fn a_partition_that_may_be_idle_is_woken_before_later_records_of_others() {
    let broker = &*SHARED;
    broker.topic("woken", 2);
    broker.send_numbers("woken", 2, 0..2);

    let mut reading = Reading::start("woken", None);
    reading.reader.manage_idleness(Some(Duration::ZERO));

    let mut events = reading.until_rows(2).unwrap();
    until(|| {
        reading.reader.poll(3, &mut events).unwrap();
        events.iter().any(|event| matches!(event, SourceEvent::SplitFinished(SplitId(1))))
    });

    let _open = broker.begin_transaction("woken", 1, 2..3);
    broker.send_numbers("woken", 1, 3..4);

    let events = reading.until_rows(1).unwrap();
    let has_rows = |event: &SourceEvent| matches!(event, SourceEvent::Rows(batch) if batch.rows.num_rows() > 0);
    let woken = events.iter().position(|event| matches!(event, SourceEvent::SplitOpened(SplitId(1))));
    assert!(woken.is_some() && woken < events.iter().position(has_rows), "{events:?}");
}

#[test]
fn records_wait_until_the_other_core_counts_its_partition_and_for_that_epoch() {
    let broker = &*SHARED;
    broker.topic("handover", 2);

    let source = source("handover", "json");
    let mut run = JobRun::default();
    run.cores = 2;
    source.begin(&run).unwrap();

    let mut readers = [0, 1].map(|core| source.open(CoreInit { core: CoreId(core), cores: 2 }).unwrap());
    readers.sort_by_key(|reader| reader.split_name(SplitId(0)).is_none());
    let [ahead, waking] = &mut readers;

    let has_rows = |reader: &mut Box<dyn SourceReader>, taken_polls, epoch| {
        let mut events = Vec::new();
        reader.acknowledge(taken_polls, epoch);
        reader.poll(10, &mut events).unwrap();
        events.iter().any(|event| matches!(event, SourceEvent::Rows(_)))
    };

    let _open = broker.begin_transaction("handover", 1, 0..1);
    broker.send_numbers("handover", 1, 1..2);
    let is_awaited = || source.status().waits_for.is_some_and(|what| what.contains("reader of partition handover/1"));

    // The waking reader opens its partition, but its core takes nothing.
    until(|| {
        assert!(!has_rows(ahead, u64::MAX, 6) && !has_rows(waking, 0, 6));
        is_awaited()
    });
    assert!(!has_rows(waking, u64::MAX, 7) && !is_awaited());
    assert!((0..10).all(|_| !has_rows(ahead, u64::MAX, 6)));

    until(|| has_rows(ahead, u64::MAX, 7));
    source.end();
}

#[test]
fn an_idle_partition_holds_the_watermark_for_as_long_as_its_records_wait() {
    let broker = &*SHARED;
    let case = |workers, cores| {
        let topic = format!("asleep-{workers}-{cores}");
        let output = format!("asleep-{workers}-{cores}-out");
        broker.topic(&topic, 2);
        broker.topic(&output, 1);
        broker.send_numbers(&topic, 2, 0..2);

        let sql = broker.table(TIMED, &topic, &["'scan.watermark.idle-timeout' = '100 ms'"])
            + &broker.table("o (n BIGINT)", &output, &[])
            + "INSERT INTO o SELECT count(DISTINCT n) FROM TUMBLE(t, ts, INTERVAL '10' SECOND) GROUP BY window_start, window_end;";
        let mut group = Group::new(workers, connectors(), None);
        group.cores = cores;

        let run = group.start(&sql);
        run.until(|| {
            broker.send_numbers(&topic, 1, 10..11);
            !broker.values(&output, 1).is_empty()
        });
        let transaction = broker.begin_transaction(&topic, 1, (11..20).chain([35]));
        broker.send_numbers(&topic, 1, 20..35);

        let waiting = Some(format!("{topic}/1"));
        run.until(|| run.jobs.iter().flat_map(Job::silent_sources).any(|silent| silent.split == waiting));
        transaction.commit_transaction(TEST_TIMEOUT).unwrap();
        run.until(|| broker.values(&output, 1).len() == 3);
        assert_eq!(broker.values(&output, 1), [r#"{"n":10}"#, r#"{"n":10}"#, r#"{"n":2}"#], "{topic}");
        run.stop();
    };

    std::thread::scope(|scope| {
        for (workers, cores) in [(1, 1), (1, 2), (2, 1)] {
            scope.spawn(move || case(workers, cores));
        }
    });
}

#[test]
fn records_of_a_topic_that_newly_matches_are_not_late() {
    let broker = &*SHARED;
    broker.topic("matches-a", 1);
    broker.send_numbers("matches-a", 1, 0..1);

    let sql = broker.table(TIMED, "matches-.", &[]).replace("'topic'", "'topic-pattern'") + WINDOWS;
    let pipeline = job(&sql).cores(2).start().unwrap();
    until_read(&pipeline, 1);
    broker.topic("matches-b", 1);
    broker.send("matches-b", (0..10).chain([35]).map(|n| (0, "NULL", format!("{{\"n\":{n}}}"))));
    broker.send_numbers("matches-a", 1, 1..35);
    until(|| view(&pipeline).len() == 3);
    assert_eq!(view(&pipeline), ["10", "10", "20"]);
}

#[test]
fn records_that_wait_in_an_empty_table_are_not_late_for_another_tables() {
    let broker = &*SHARED;
    for topic in &["united-t", "united-u"] {
        broker.topic(topic, 1);
    }

    let sql = broker.table(TIMED, "united-t", &[])
        // Another spelling of the same cluster.
        + &broker.table(&TIMED.replacen('t', "u", 1), "united-u", &[]).replace("127.0.0.1:", "PLAINTEXT://127.0.0.1:")
        + "CREATE VIEW united AS SELECT * FROM t UNION ALL SELECT * FROM u;"
        + &WINDOWS.replace("TUMBLE(t", "TUMBLE(united");

    let pipeline = job(&sql).start().unwrap();
    let transaction = broker.begin_transaction("united-u", 0, (0..10).chain([35]));
    broker.send_numbers("united-t", 1, 0..35);
    until_read(&pipeline, 35);
    transaction.commit_transaction(TEST_TIMEOUT).unwrap();
    until(|| view(&pipeline).len() == 3);
    assert_eq!(view(&pipeline), ["10", "10", "20"]);
}

#[test]
fn offsets_before_the_start_hold_the_watermark_only_if_they_are_records() {
    let broker = &*SHARED;
    broker.topic("before", 3);
    broker.begin_transaction("before", 1, 0..3).abort_transaction(TEST_TIMEOUT).unwrap();
    broker.send("before", [(2, "NULL", r#"{"n":0}"#)]);
    broker.send_numbers("before", 1, 0..15);
    broker.read("before", 3);

    let start = "'scan.startup.mode' = 'specific-offsets',
        'scan.startup.specific-offsets' = 'partition:0,offset:0;partition:1,offset:4;partition:2,offset:1'";
    let pipeline = job(&(broker.table(TIMED, "before", &[start]) + WINDOWS)).start().unwrap();
    until(|| pipeline.job().silent_sources().iter().any(|silent| silent.split.as_deref() == Some("before/2")));
    broker.send("before", [5, 15].map(|n| (2, "NULL", format!("{{\"n\":{n}}}"))));
    until(|| view(&pipeline) == ["11"]);
}
