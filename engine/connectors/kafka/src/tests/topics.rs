//! A source's topics are edited, copied, deleted and unknown for a while.

use rdkafka::admin::AdminOptions;
use rdkafka::producer::{BaseRecord, Producer};

use super::broker::{Broker, SHARED, done};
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
    let rounds = [(table("list-east"), "2 1"), (table("list-east;list-west"), "8 404"), (table("list-west"), "10 605"), (pattern, "16 808")];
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
