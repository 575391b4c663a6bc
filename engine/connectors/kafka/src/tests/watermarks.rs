//! Which partitions hold the watermark.

use rdkafka::admin::{AdminOptions, NewPartitions};
use rdkafka::producer::Producer;

use super::broker::{SHARED, done};
use super::offsets::Reading;
use super::reading::{TIMED, WINDOWS};
use super::*;
use crate::connect::SourceEvent;

fn until_read(pipeline: &Pipeline, rows: u64) {
    until(|| pipeline.progress().node("t").unwrap().rows_in >= rows);
    pipeline.flush().unwrap();
}

#[test]
fn records_that_wait_at_the_broker_are_not_late() {
    for cores in [1, 2] {
        let (broker, topic) = (&*SHARED, format!("waiting{cores}"));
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
    let (broker, directory) = (&*SHARED, tempfile::tempdir().unwrap());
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
    reading.until_rows(2).unwrap();
    let _open = broker.begin_transaction("woken", 1, 2..3);
    broker.send_numbers("woken", 1, 3..4);
    let events = reading.until_rows(1).unwrap();
    let is_of_waiting = |event: &SourceEvent| matches!(event, SourceEvent::Rows(batch) if reading.reader.split_name(batch.split).unwrap() == "woken/1");
    assert!(events.iter().any(is_of_waiting), "{events:?}");
}
