//! An archive and then its topic on three pods, which are killed in each phase.

use std::ops::Range;
use std::path::PathBuf;

use super::kafka::Broker;
use super::pods::Pods;
use super::{FAST_CHECKPOINTS, holds, lines, until};
use crate::tiderace_with;

/// Event `n` happens at second `n`.
const TIME: &str = "ts AS TO_TIMESTAMP_LTZ(n * 1000, 3), WATERMARK FOR ts AS ts";
const ALIGNED: &str = "'scan.watermark.alignment.max-drift' = '1 s'";

struct Events {
    broker: Broker,
    root: PathBuf,
}

fn run(sql: &str) {
    let ran = tiderace_with(&["run", "-", "--cores", "1"], sql);
    assert_eq!(ran.exit, 0, "{}", ran.notes);
}

impl Events {
    fn topic(&self, prefix: &str, name: &str) -> String {
        format!(
            "'{prefix}connector' = 'kafka', '{prefix}topic' = '{name}', '{prefix}format' = 'json',
             '{prefix}properties.bootstrap.servers' = '127.0.0.1:{}'",
            self.broker.port
        )
    }

    fn send(&self, topic: &str, partitioner: &str, numbers: Range<usize>) {
        run(&format!(
            "CREATE TABLE s (n BIGINT) WITH (connector = 'datagen', 'rows-per-second' = '0', 'fields.n.kind' = 'sequence',
               'fields.n.start' = '{}', 'fields.n.end' = '{}');
             CREATE TABLE t (n BIGINT) WITH ({}, 'sink.partitioner' = '{partitioner}');
             INSERT INTO t SELECT n FROM s;",
            numbers.start,
            numbers.end - 1,
            self.topic("", topic)
        ));
    }

    /// Writes a small file for every 25 events.
    fn archive(&self, Range { start, end }: Range<usize>) {
        run(&format!(
            "CREATE TABLE t (n BIGINT, part INT METADATA FROM 'partition', off BIGINT METADATA FROM 'offset')
               WITH ({}, 'scan.startup.mode' = 'earliest-offset', 'scan.bounded.mode' = 'latest-offset');
             CREATE TABLE a (n BIGINT, part INT, off BIGINT, slot BIGINT) PARTITIONED BY (slot)
               WITH (connector = 'filesystem', path = '{}/archive', format = 'parquet', 'sink.open-partitions-max' = '200');
             INSERT INTO a SELECT n, part, off, n / 25 FROM t WHERE n >= {start} AND n < {end};",
            self.topic("", "events"),
            self.root.display()
        ));
    }

    /// Watermark alignment keeps the job from reading far beyond this second.
    fn allow(&self, second: usize) {
        self.send("pace", "fixed", second..second + 2);
    }

    fn sql(&self) -> String {
        let root = self.root.display();
        let live = self.topic("live.", "events");
        let pace = self.topic("", "pace");

        format!(
            "{FAST_CHECKPOINTS}
             CREATE TABLE events (n BIGINT, part INT, off BIGINT, slot BIGINT, {TIME}) PARTITIONED BY (slot) WITH (
               connector = 'hybrid', 'source-identifiers' = 'old,live', 'switch.offset-columns' = 'part,off', {live}, {ALIGNED},
               'old.connector' = 'filesystem', 'old.path' = '{root}/archive', 'old.format' = 'parquet');
             CREATE TABLE pace (n BIGINT, {TIME}) WITH ({pace}, {ALIGNED});
             CREATE TABLE paced (n BIGINT) WITH (connector = 'blackhole');
             CREATE TABLE o (lowest BIGINT, total BIGINT, archived BIGINT) WITH (connector = 'filesystem', path = '{root}/out', format = 'csv');
             INSERT INTO paced SELECT n FROM pace;
             INSERT INTO o SELECT min(n), sum(n), count(slot)
               FROM TABLE(TUMBLE(TABLE events, DESCRIPTOR(ts), INTERVAL '100' SECOND)) GROUP BY window_start, window_end;"
        )
    }

    #[track_caller]
    fn await_windows(&self, pods: &Pods, end: usize) {
        until("closed windows", || holds(lines(&self.root.join("out")).len() >= end / 100, pods.log(0)));
    }
}

#[test]
fn every_event_is_in_its_window_once_after_kills_in_each_phase() {
    let mut pods = Pods::new(3);
    let events = Events { broker: Broker::start(), root: pods.root() };
    events.broker.create_topics(["events", "pace"]);
    events.send("events", "round-robin", 0..4050);
    events.archive(0..3050);
    events.allow(500);
    pods.set_job(&events.sql());
    pods.start_all();
    events.await_windows(&pods, 500);
    pods.await_status(0, |status| status["cluster"]["partitions"]["events"].to_string().contains("reading the history"));

    events.archive(3050..3500);
    for (allowed, closed) in [(1200, 1200), (9000, 2900), (9002, 4000)] {
        events.allow(allowed);
        events.await_windows(&pods, closed);
        let leader = pods.leader();
        pods.kill(leader);
        pods.start(leader);
    }

    events.send("events", "round-robin", 4050..4550);
    events.await_windows(&pods, 4500);
    pods.terminate_all();

    let window = |first: usize| format!("{first},{},{}", (first..first + 100).sum::<usize>(), (first..3050).take(100).count());
    let mut expected = Vec::from_iter((0..4500).step_by(100).map(window));
    expected.sort();
    assert_eq!(lines(&events.root.join("out")), expected);
    assert!(pods.log(0).contains("the history is finished"));
}
