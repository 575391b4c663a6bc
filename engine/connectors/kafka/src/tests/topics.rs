//! A job's topics are edited, copied, deleted, enlarged and unknown for a while.

use rdkafka::admin::{AdminOptions, NewPartitions};
use rdkafka::producer::{BaseRecord, Producer};

use super::broker::{Broker, SHARED, done};
use super::exactly_once::{EARLIEST, ONCE};
use super::fencing::{await_coordinators, row};
use super::reading::TOTALS;
use super::*;
use crate::error::Code;

fn delete(broker: &Broker, topic: &str) {
    done(broker.admin.delete_topics(&[topic], &AdminOptions::new())).unwrap();
}

#[test]
fn topics_keep_their_offsets_when_others_are_added_and_when_they_come_back() {
    let (broker, directory) = (&*SHARED, tempfile::tempdir().unwrap());
    ["list-east", "list-west"].iter().for_each(|topic| broker.topic(topic, 2));
    let table = |topics: &str| broker.table("t (n BIGINT)", topics, &[]) + TOTALS;
    let pattern = table("list-.*").replace("'topic' =", "'topic-pattern' =");
    // Each round writes 0 and 1 to the one, and 100 and 101 to the other.
    let rounds = [
        (table("list-east"), "2 1"),
        (table("list-east;list-west"), "8 404"),
        (table("list-west"), "10 605"),
        (pattern, "16 808"),
    ];
    for (cores, (sql, expected)) in [1, 2].into_iter().cycle().zip(rounds) {
        broker.send_numbers("list-east", 2, 0..2);
        broker.send_numbers("list-west", 2, 100..102);
        let pipeline = kept(&sql, directory.path()).cores(cores).start().unwrap();
        until(|| view(&pipeline) == [expected] && status(&pipeline, "t").behind == Some(0));
        pipeline.stop().unwrap();
    }
}

#[test]
fn a_job_resumes_on_a_copy_of_its_topic_and_on_no_other() {
    let (broker, directory, topic) = (&*SHARED, tempfile::tempdir().unwrap(), "mirrored");
    // The second partition stays empty.
    let create = |count: i64, time_ms: i64| {
        broker.topic(topic, 2);
        let producer = broker.producer();
        for n in 0..count {
            let payload = format!("{{\"n\":{n}}}");
            producer.send(BaseRecord::<(), _>::to(topic).partition(0).timestamp(time_ms).payload(&payload)).unwrap();
        }
        producer.flush(TEST_TIMEOUT).unwrap();
    };
    let sql = broker.table("t (n BIGINT)", topic, &[]) + TOTALS;
    let read_until = |expected: &str| {
        let pipeline = kept(&sql, directory.path()).start().unwrap();
        until(|| view(&pipeline) == [expected] && status(&pipeline, "t").behind == Some(0));
        pipeline.stop().unwrap();
    };
    create(5, 1000);
    read_until("5 10");
    for (count, time_ms) in [(4, 1000), (9, 2000)] {
        delete(broker, topic);
        create(count, time_ms);
        let error = run(kept(&sql, directory.path())).unwrap_err();
        assert!(error.code == Code::RecordsGone && error.hint.as_ref().unwrap().contains("count twice"), "{error}");
    }
    delete(broker, topic);
    create(7, 1000);
    read_until("7 21");
}

#[test]
fn a_topic_of_a_pattern_may_be_deleted_after_it_was_read() {
    let (broker, directory) = (&*SHARED, tempfile::tempdir().unwrap());
    ["daily-1", "daily-2"].iter().for_each(|topic| broker.topic(topic, 1));
    broker.send_numbers("daily-1", 1, 0..5);
    let options = ["'scan.missing-topic-timeout' = '0'", "'scan.topic-partition-discovery.interval' = '200 ms'"];
    let table = broker.table("t (n BIGINT)", "daily-.", &options);
    let sql = table.replace("'topic' =", "'topic-pattern' =") + TOTALS;
    let pipeline = kept(&sql, directory.path()).start().unwrap();
    until(|| view(&pipeline) == ["5 10"]);
    done(broker.admin.delete_topics(&["daily-1"], &AdminOptions::new())).unwrap();
    // The listing that finds a new topic also misses the old one.
    broker.topic("daily-3", 1);
    broker.send_numbers("daily-3", 1, 5..6);
    until(|| view(&pipeline) == ["6 15"]);
    pipeline.stop().unwrap();
    drop(pipeline);
    broker.send_numbers("daily-2", 1, 6..7);
    let pipeline = kept(&sql, directory.path()).start().unwrap();
    until(|| view(&pipeline) == ["7 21"]);
}

#[test]
fn a_topic_that_is_unknown_for_a_while_is_resumed_at_its_offsets() {
    // Another cluster at the job's address stands for a broker that doesn't know its topics yet.
    let (broker, other, topic) = (&*SHARED, Broker::start(), "forgotten");
    broker.topic(topic, 1);
    broker.send_numbers(topic, 1, 0..5);
    let table = |broker: &Broker, options: &[&str]| broker.table("t (n BIGINT)", topic, options) + TOTALS;
    let directory = tempfile::tempdir().unwrap();
    let pipeline = kept(&table(broker, &[]), directory.path()).start().unwrap();
    until(|| view(&pipeline) == ["5 10"]);
    pipeline.stop().unwrap();

    let patient = kept(&table(&other, &["'scan.missing-topic-timeout' = '1 h'"]), directory.path()).start().unwrap();
    until(|| status(&patient, "t").waits_for.is_some_and(|what| what.contains("do not know partition forgotten/0")));
    patient.stop().unwrap();
    let impatient = "'scan.missing-topic-timeout' = '0'";
    let error = run(kept(&table(&other, &[impatient]), directory.path())).unwrap_err();
    assert!(error.code == Code::RecordsGone && error.message.contains("no longer exists"), "{error}");

    let lenient = [impatient, "'scan.on-data-loss' = 'continue'"];
    let pipeline = kept(&table(&other, &lenient), directory.path()).start().unwrap();
    until(|| pipeline.job().checkpoint_stats().is_some_and(|stats| stats.completed >= 2));
    pipeline.stop().unwrap();
    broker.send_numbers(topic, 1, 5..6);
    let pipeline = kept(&table(broker, &lenient), directory.path()).start().unwrap();
    until(|| view(&pipeline) != ["5 10"] && status(&pipeline, "t").behind == Some(0));
    assert_eq!(view(&pipeline), ["6 15"]);
}

/// Each delivery of updates, with a name for its topics.
const DELIVERIES: [(&str, &str); 3] =
    [("once", ONCE), ("fenced", "'sink.fencing' = 'true'"), ("plain", "'sink.fencing' = 'false'")];

/// Counts each number of the topic `{output}-in`.
fn counting(broker: &Broker, output: &str, options: &[&str]) -> String {
    broker.table("t (n BIGINT)", &format!("{output}-in"), &[EARLIEST])
        + &broker.table("o (k BIGINT, v BIGINT, PRIMARY KEY (k) NOT ENFORCED)", output, options)
        + "INSERT INTO o SELECT n, count(*) FROM t GROUP BY n;"
}

#[test]
fn keys_stay_in_their_partitions_when_a_topic_gains_more() {
    let broker = &*SHARED;
    await_coordinators(broker);
    for (name, option) in DELIVERIES {
        let (output, directory) = (format!("gains-{name}"), tempfile::tempdir().unwrap());
        broker.topic(&format!("{output}-in"), 1);
        broker.topic(&output, 2);
        for (count, partitions) in [(1, 3), (2, 5)] {
            let pipeline = kept(&counting(broker, &output, &[option]), directory.path()).start().unwrap();
            done(broker.admin.create_partitions([&NewPartitions::new(&output, partitions)], &AdminOptions::new())).unwrap();
            broker.send_numbers(&format!("{output}-in"), 1, 0..20);
            until(|| broker.latest(&output, 2) == sorted((0..20).map(|k| row(k, count))));
            pipeline.stop().unwrap();
        }
    }
}

#[test]
fn a_topic_of_updates_that_is_created_again_stops_the_job_until_that_loss_is_accepted() {
    let broker = &*SHARED;
    await_coordinators(broker);
    for (name, option) in DELIVERIES {
        let (output, directory) = (format!("again-{name}"), tempfile::tempdir().unwrap());
        let job = |options: &[&str]| kept(&counting(broker, &output, options), directory.path());
        let write = |options: &[&str], k: i64| {
            let pipeline = job(options).start().unwrap();
            broker.send_numbers(&format!("{output}-in"), 1, k..k + 1);
            until(|| broker.latest(&output, 1).contains(&row(k, 1)));
            pipeline.stop().unwrap();
        };
        let refused_after_deletion = |options: &[&str]| {
            delete(broker, &output);
            broker.topic(&output, 1);
            let error = run(job(options)).unwrap_err();
            assert!(error.code == Code::CommitMismatch && error.message.contains(&output), "{error}");
            error.hint.unwrap().rsplit_once("set ").unwrap().1.to_owned()
        };
        broker.topic(&format!("{output}-in"), 1);
        broker.topic(&output, 1);
        write(&[option], 1);
        let consent = refused_after_deletion(&[option]);
        let accepting = [option, &consent, "'sink.on-unknown-commit' = 'send-again'"];
        write(&accepting, 2);
        assert_ne!(refused_after_deletion(&accepting), consent);
    }
}
