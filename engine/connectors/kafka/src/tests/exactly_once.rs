//! Exactly-once delivery when processes are killed.

use std::path::Path;
use std::time::Duration;

use rdkafka::admin::AdminOptions;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use tiderace_testing::rounds;

use super::broker::{ASK, Broker, SHARED, done};
use super::process::{Process, revision};
use super::sink_suite::{self, Target};
use super::*;
use crate::connect::outbox::Outbox;
use crate::error::Code;

pub const ONCE: &str = "'sink.delivery-guarantee' = 'exactly-once'";
pub const EARLIEST: &str = "'scan.startup.mode' = 'earliest-offset'";

/// Creates the topics NAME and NAME-out, and a job that copies with two statements.
fn copying(broker: &Broker, name: &str, sink: &[&str]) -> String {
    broker.topic(name, 5);
    broker.topic(&format!("{name}-out"), 2);
    broker.table("t (n BIGINT)", name, &[EARLIEST])
        + &broker.table("o (n BIGINT)", &format!("{name}-out"), sink)
        + "INSERT INTO o SELECT n FROM t WHERE n % 3 = 0; INSERT INTO o SELECT n FROM t WHERE n % 3 <> 0;"
}

/// Runs a job until it has read all available input.
pub fn catch_up(sql: &str, directory: &Path, cores: usize) {
    let pipeline = revision(sql, directory, cores);
    until(|| status(&pipeline, "t").behind == Some(0));
    pipeline.job().stop();
    ended(&pipeline).unwrap();
}

fn killed_again_and_again(cores: usize) {
    let broker = &*SHARED;
    let name = format!("killed{cores}");
    let directory = tempfile::tempdir().unwrap();
    let sums = format!("{name}-sums");
    broker.topic(&sums, 2);

    let sql = copying(broker, &name, &[ONCE])
        + &broker.table("s (k BIGINT, total BIGINT, PRIMARY KEY (k) NOT ENFORCED)", &sums, &[ONCE])
        + "INSERT INTO s SELECT n % 10, sum(n) FROM t GROUP BY n % 10;";
    let producer = broker.producer();

    let mut count = 0;
    for round in 0..std::env::var("TIDERACE_KILL_ROUNDS").map_or(rounds(8, 60), |text| text.parse().unwrap()) {
        // Some rounds wait for a checkpoint, so that a slow machine doesn't kill every process before its first.
        let mut process = Process::at(if round % 3 == 0 { "shown" } else { "started" }, &sql, directory.path(), cores);
        for _ in 0..10 + random(300) {
            producer
                .send(BaseRecord::<(), _>::to(&name).partition(random(5) as i32).payload(&format!("{{\"n\":{count}}}")))
                .unwrap();
            count += 1;
            std::thread::sleep(Duration::from_millis(1));
        }

        if round == 1 {
            // However slow the machine, a process is killed after it has written.
            broker.send_numbers(&name, 5, count..count + 10);
            count += 10;
            until(|| producer.client().fetch_watermarks(&sums, 0, ASK).is_ok_and(|(_, end)| end > 0));
        }

        assert!(process.is_alive());
    }

    producer.flush(TEST_TIMEOUT).unwrap();
    assert_ne!(producer.client().fetch_watermarks(&sums, 0, TEST_TIMEOUT).unwrap(), (0, 0), "the killed ones have written");
    catch_up(&sql, directory.path(), cores);
    assert_eq!(broker.values(&format!("{name}-out"), 2), numbers(0..count));

    let sum = |k| format!("{{\"k\":{k},\"total\":{}}}", (k..count).step_by(10).sum::<i64>());
    assert_eq!(broker.latest(&sums, 2), sorted((0..10).map(sum)));
}

#[test]
fn every_row_is_there_once_after_kills_at_1_2_and_7_cores() {
    std::thread::scope(|scope| {
        for cores in [1, 2, 7] {
            scope.spawn(move || killed_again_and_again(cores));
        }
    });
}

#[test]
fn a_crash_at_each_step_of_a_commit_repeats_and_loses_nothing() {
    let broker = &*SHARED;
    let directory = tempfile::tempdir().unwrap();
    let mut count = 0;
    let sql = copying(broker, "steps", &[ONCE]);
    for step in ["prepared", "manifest", "part", "sent", "asked", "committed", "noted", "shown"] {
        broker.send_numbers("steps", 5, count..count + 50);
        count += 50;
        drop(Process::at(step, &sql, directory.path(), 2));
        catch_up(&sql, directory.path(), 2);
    }

    assert_eq!(broker.values("steps-out", 2), numbers(0..count));
    let java =
        format!("tool consumer.ConsoleConsumer --bootstrap-server 127.0.0.1:{} --topic steps-out --from-beginning", broker.port);
    let read = broker.script(&format!("{java} --isolation-level read_committed --max-messages {count} --timeout-ms 100000"));
    assert_eq!(sorted(read.lines().filter(|line| line.starts_with('{')).map(str::to_owned)), numbers(0..count));
}

#[test]
fn of_two_processes_one_is_fenced_and_an_old_copy_is_refused() {
    let broker = &*SHARED;
    let folder = tempfile::tempdir().unwrap();
    let [first, second] = ["first", "second"].map(|name| folder.path().join(name));
    let sql = copying(broker, "fenced", &[ONCE]);
    broker.send_numbers("fenced", 5, 0..10);
    catch_up(&sql, &first, 1);
    assert!(std::process::Command::new("cp").arg("-r").args([&first, &second]).status().unwrap().success());

    let [old, new] = [&first, &second].map(|directory| {
        let pipeline = revision(&sql, directory, 1);
        until(|| pipeline.job().is_open());
        pipeline
    });

    broker.send_numbers("fenced", 5, 10..20);
    assert_eq!(ended(&old).unwrap_err().code, Code::SinkFenced);

    until(|| broker.values("fenced-out", 2).len() >= 20);
    let error = ended(&revision(&sql, &first, 1)).unwrap_err();
    assert!(error.code == Code::SinkFenced && error.message.contains("old copy"), "{error}");

    // The refused start only cost the running job its producer.
    broker.send_numbers("fenced", 5, 20..30);
    until(|| broker.values("fenced-out", 2).len() >= 30);
    new.stop().unwrap();
    assert_eq!(broker.values("fenced-out", 2), numbers(0..30));
}

#[test]
fn a_changed_job_sends_the_outbox_of_the_old_one_first() {
    let broker = &*SHARED;
    let directory = tempfile::tempdir().unwrap();
    let old = copying(broker, "changed", &[ONCE]);
    broker.topic("changed-new", 1);
    broker.send_numbers("changed", 1, 0..1);
    drop(Process::at("manifest", &old, directory.path(), 1));
    catch_up(&old.replace("changed-out", "changed-new"), directory.path(), 1);
    assert_eq!((broker.values("changed-out", 2), broker.values("changed-new", 1)), (numbers(0..1), numbers(0..1)));

    catch_up(&old, directory.path(), 1);
    assert_eq!(broker.values("changed-out", 2), numbers(0..1), "changed back");
}

#[test]
fn a_commit_that_the_broker_has_forgotten_is_left_to_the_user() {
    let broker = &*SHARED;
    for (step, answer) in [("manifest", "send-again"), ("committed", "was-sent")] {
        let directory = tempfile::tempdir().unwrap();
        let sql = copying(broker, answer, &[ONCE, &format!("'sink.transactional-id-prefix' = '{answer}'")]);
        broker.send_numbers(answer, 1, 0..1);
        drop(Process::at(step, &sql, directory.path(), 1));
        broker.read(&format!("{answer}-out"), 2);

        let job = std::fs::read_dir(directory.path()).unwrap().next().unwrap().unwrap().path().join("job.json");
        let group = format!("{answer}-{}-o", std::fs::read_to_string(job).unwrap().split('"').nth(1).unwrap());
        until(|| done(broker.admin.delete_groups(&[&group], &AdminOptions::new())).unwrap()[0].is_ok());
        assert_eq!(ended(&revision(&sql, directory.path(), 1)).unwrap_err().code, Code::UnknownCommit);

        catch_up(&sql.replace(ONCE, &format!("{ONCE}, 'sink.on-unknown-commit' = '{answer}'")), directory.path(), 1);
        assert_eq!(broker.values(&format!("{answer}-out"), 2), numbers(0..1));
    }
}

#[test]
fn a_broker_that_is_away_longer_than_transactions_and_requests_last_costs_no_row() {
    let broker = Broker::with_coordinators();
    let folder = tempfile::tempdir().unwrap();
    let short = "'properties.transaction.timeout.ms' = '4000', 'properties.request.timeout.ms' = '3000'";
    let counter =
        "CREATE TABLE g (n BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '100', 'fields.n.kind' = 'sequence',
        'fields.n.start' = '0', 'fields.n.end' = '99999999');";
    let copy = copying(&broker, "away", &[ONCE, short]);
    broker.topic("plain", 1);
    broker.topic("aborted", 1);

    let start = |topic: &str, options: &[&str]| {
        let sql = format!("{counter} {} INSERT INTO o SELECT n FROM g;", broker.table("o (n BIGINT)", topic, options));
        kept(&sql, &folder.path().join(topic)).start().unwrap()
    };
    let once = start("away", &[ONCE, short]);
    let plain = start("plain", &[]);
    let aborted = start("aborted", &[ONCE]);

    let copier = kept(&copy, &folder.path().join("copy")).start().unwrap();
    until(|| [&once, &plain, &aborted, &copier].iter().all(|pipeline| pipeline.job().is_open()));
    until(|| copier.progress().node("t").unwrap().rows_in > 0);
    broker.script("kill");
    until(|| status(&once, "o").waits_for.is_some());
    until(|| status(&plain, "o").waits_for.is_some());
    until(|| status(&aborted, "o").waits_for.is_some());
    until(|| status(&copier, "t").waits_for.is_some());

    // It tells what isn't sent.
    until(|| status(&aborted, "o").behind > Some(0));
    aborted.abort();
    ended(&aborted).unwrap();
    std::thread::sleep(
        std::env::var("TIDERACE_OUTAGE_SECONDS").map_or(ASK, |seconds| Duration::from_secs(seconds.parse().unwrap())),
    );
    broker.script("start");

    let [count, of_plain] = [once, plain].map(|job| {
        job.job().stop();
        ended(&job).unwrap();
        job.progress().node("g").unwrap().rows_in
    });

    until(|| copier.progress().node("t").unwrap().rows_in >= count || copier.is_finished());
    copier.stop().unwrap();
    assert_eq!(broker.values("away", 5), numbers(0..count as i64));
    assert_eq!(broker.values("away-out", 2), numbers(0..count as i64));

    let mut at_least_once = broker.values("plain", 1);
    at_least_once.dedup();
    assert_eq!(at_least_once, numbers(0..of_plain as i64));
}

#[test]
fn another_producers_transaction_is_waited_for_and_left_alone() {
    let broker = &*SHARED;
    let directory = tempfile::tempdir().unwrap();
    let sql = copying(broker, "shared", &[ONCE, "'sink.partitioner' = 'fixed'"]);
    let other: BaseProducer =
        broker.config().set("transactional.id", "other").set("transaction.timeout.ms", "600000").create().unwrap();
    other.init_transactions(TEST_TIMEOUT).unwrap();
    other.begin_transaction().unwrap();
    other.send(BaseRecord::<(), _>::to("shared-out").partition(0).payload(r#"{"n":0}"#)).unwrap();
    other.flush(TEST_TIMEOUT).unwrap();
    broker.send_numbers("shared", 1, 1..2);

    let pipeline = revision(&sql, directory.path(), 1);
    until(|| status(&pipeline, "o").waits_for.is_some_and(|what| what.contains("shared-out/0 from offset 0")));
    pipeline.abort();
    ended(&pipeline).unwrap();
    drop(pipeline);

    // The next start can't tell that transaction from one of its own: it writes an abort after two records and a commit.
    let reader: BaseConsumer = broker.config().set("isolation.level", "read_uncommitted").create().unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| catch_up(&sql, directory.path(), 1));
        until(|| reader.fetch_watermarks("shared-out", 0, ASK).is_ok_and(|(_, end)| end > 3));
        other.commit_transaction(TEST_TIMEOUT).unwrap();
    });

    assert_eq!(broker.values("shared-out", 2), numbers(0..2));
}

#[test]
fn a_record_in_the_outbox_that_has_become_too_large_waits_for_the_user() {
    let broker = &*SHARED;
    let directory = tempfile::tempdir().unwrap();
    for topic in &["large", "large-out"] {
        broker.topic(topic, 1);
    }
    broker.send("large", ["x".repeat(5000), "small".to_owned()].map(|value| (0, "NULL", value)));

    let sql = |more: &[&str]| {
        broker.table("t (s STRING)", "large", &[EARLIEST, "'format' = 'raw'"])
            + &broker.table("o (s STRING)", "large-out", &[&[ONCE, "'format' = 'raw'"], more].concat())
            + "INSERT INTO o SELECT s FROM t;"
    };
    drop(Process::at("manifest", &sql(&[]), directory.path(), 1));

    let lower = "'properties.max.request.size' = '2000'";
    assert_eq!(ended(&revision(&sql(&[lower]), directory.path(), 1)).unwrap_err().code, Code::RecordTooLong);

    let pipeline = revision(&sql(&[lower, "'sink.on-too-large' = 'skip'"]), directory.path(), 1);
    broker.send("large", ["y".repeat(5000), "tiny".to_owned()].map(|value| (0, "NULL", value)));
    until(|| broker.values("large-out", 1) == ["small", "tiny"]);
    assert_eq!(status(&pipeline, "o").counts, [("too_large", 2)]);
}

#[test]
fn a_record_in_the_outbox_that_has_become_too_large_follows_on_error() {
    let broker = &*SHARED;
    let directory = tempfile::tempdir().unwrap();
    for topic in &["grown", "grown-out", "grown-letters"] {
        broker.topic(topic, 1);
    }
    broker.send("grown", ["x".repeat(5000), "small".to_owned()].map(|value| (0, "NULL", value)));

    let policy = "'on_error' = 'dead_letter(letters)'";
    let sql = |more: &[&str]| {
        broker.table("t (s STRING)", "grown", &[EARLIEST, "'format' = 'raw'"])
            + &broker.table("letters (raw STRING)", "grown-letters", &["'format' = 'raw'"])
            + &broker.table("o (s STRING)", "grown-out", &[&[ONCE, "'format' = 'raw'", policy], more].concat())
            + "INSERT INTO o SELECT s FROM t;"
    };
    drop(Process::at("manifest", &sql(&[]), directory.path(), 1));

    let _running = revision(&sql(&["'properties.max.request.size' = '2000'"]), directory.path(), 1);
    until(|| broker.values("grown-letters", 1) == ["x".repeat(5000)]);
    assert_eq!(broker.values("grown-out", 1), ["small"]);
}

#[test]
fn no_damage_of_an_outbox_passes() {
    let folder = tempfile::tempdir().unwrap();
    let outbox = Outbox::open(folder.path()).unwrap();
    let written = |records: &[String]| {
        let mut writer = outbox.writer();
        for record in records {
            writer.append(&[record.as_bytes()]).unwrap();
        }
        writer.prepare().unwrap()
    };

    let read = |pieces: &[String]| {
        let mut records = Vec::new();
        let done = outbox.read(pieces, &mut |record| {
            records.push(broker::text(Some(record)));
            Ok(())
        });
        done.map(|()| records).map_err(|error| error.code)
    };
    assert_eq!(read(&written(&numbers(0..50_000))), Ok(numbers(0..50_000)));

    let pieces = written(&numbers(0..9));
    let file = folder.path().join(pieces[0].split(':').next().unwrap());
    let bytes = std::fs::read(&file).unwrap();
    for at in 0..bytes.len() {
        let mut flipped = bytes.clone();
        flipped[at] ^= 0x10;
        for damaged in [&flipped[..], &bytes[..at]] {
            std::fs::write(&file, damaged).unwrap();
            assert_eq!(read(&pieces), Err(Code::CheckpointDamaged), "byte {at}");
        }
    }
}

impl Target for Broker {
    fn connectors(&self) -> Connectors {
        connectors()
    }

    fn create(&self, name: &str) -> String {
        self.topic(name, 1);
        let server = format!("'properties.bootstrap.servers' = '127.0.0.1:{}'", self.port);
        format!("connector = 'upsert-kafka', 'key.format' = 'json', 'value.format' = 'json', topic = '{name}', {server}, {ONCE}")
    }

    fn values(&self, name: &str) -> Vec<i64> {
        let value = |row: &String| serde_json::from_str::<serde_json::Value>(row).unwrap()["v"].as_i64().unwrap();
        self.latest(name, 1).iter().map(value).collect()
    }

    fn lose_commits(&self, name: &str) {
        super::topics::delete(self, name);
        self.topic(name, 1);
    }
}

#[test]
fn the_sink_follows_the_rule() {
    sink_suite::check(&*SHARED);
}
