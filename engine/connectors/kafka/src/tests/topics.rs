//! A job's topics are edited, copied, deleted, enlarged and unknown for a while.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use rdkafka::admin::{AdminOptions, NewPartitions};
use rdkafka::producer::{BaseRecord, Producer};

use super::broker::{Broker, SHARED, done};
use super::exactly_once::{EARLIEST, ONCE};
use super::fencing::{await_coordinators, row};
use super::proxy::Proxy;
use super::reading::TOTALS;
use super::*;
use crate::error::{Code, Diagnostic};

pub fn delete(broker: &Broker, topic: &str) {
    done(broker.admin.delete_topics(&[topic], &AdminOptions::new())).unwrap();
}

#[test]
fn topics_keep_their_offsets_when_others_are_added_and_when_they_come_back() {
    let broker = &*SHARED;
    let directory = tempfile::tempdir().unwrap();
    for topic in &["list-east", "list-west"] {
        broker.topic(topic, 2);
    }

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
    let broker = &*SHARED;
    let directory = tempfile::tempdir().unwrap();
    let topic = "mirrored";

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

    // A copy with two more records at its start.
    delete(broker, topic);
    create(10, 3000);

    let hint = run(kept(&sql, directory.path())).unwrap_err().hint.unwrap();
    let id = hint.split_once("'topic-id:").unwrap().1.split_once(',').unwrap().0;
    let given = |offsets: &str| {
        let option = format!("'scan.resume-offsets' = 'topic-id:{id},partition:0,offset:9{offsets}'");
        kept(&(broker.table("t (n BIGINT)", topic, &[&option]) + TOTALS), directory.path())
    };
    assert!(run(given("")).unwrap_err().message.contains("no offset for partition mirrored/1"));

    for _ in 0..2 {
        let pipeline = given(&format!(";topic-id:{id},partition:1,offset:0")).start().unwrap();
        until(|| view(&pipeline) == ["8 30"] && status(&pipeline, "t").behind == Some(0));
        pipeline.stop().unwrap();
    }
}

/// The option that the hint of a TR-3201 gives.
fn consent(error: &Diagnostic) -> String {
    assert_eq!(error.code, Code::RecordsGone, "{error}");
    error.hint.as_ref().unwrap().rsplit_once("set ").unwrap().1.split_inclusive('\'').take(4).collect()
}

#[test]
fn consent_to_one_loss_does_not_cover_the_next() {
    let broker = &*SHARED;
    let directory = tempfile::tempdir().unwrap();
    let topic = "lost-twice";
    let job = |options: &[&str]| kept(&(broker.table("t (n BIGINT)", topic, options) + TOTALS), directory.path());

    let mut options = vec![EARLIEST.to_owned()];
    for expected in ["4 6", "8 12", "12 18"] {
        broker.topic(topic, 2);
        broker.send_numbers(topic, 2, 0..4);
        if expected != "4 6" {
            let error = run(job(&Vec::from_iter(options.iter().map(String::as_str)))).unwrap_err();
            options = vec![EARLIEST.to_owned(), consent(&error)];
        }
        let pipeline = job(&Vec::from_iter(options.iter().map(String::as_str))).start().unwrap();
        until(|| view(&pipeline) == [expected]);
        pipeline.stop().unwrap();
        delete(broker, topic);
    }
}

#[test]
fn a_log_that_was_truncated_and_has_grown_is_read_from_where_it_differs() {
    let broker = Broker::start();
    let topic = "diverged";
    broker.topic(topic, 1);
    broker.send_numbers(topic, 1, 0..5);

    let segment = broker.first_segment(topic);
    let length = segment.metadata().unwrap().len();
    broker.send_numbers(topic, 1, 5..10);

    let jobs = ["'scan.reader' = 'native'", "'scan.reader' = 'librdkafka'"].map(|reader| (reader, tempfile::tempdir().unwrap()));
    let job = |options: &[&str], directory| kept(&(broker.table("t (n BIGINT)", topic, options) + TOTALS), directory);
    for (reader, directory) in &jobs {
        let pipeline = job(&[EARLIEST, reader], directory.path()).start().unwrap();
        until(|| view(&pipeline) == ["10 45"]);
        pipeline.stop().unwrap();
    }

    // As a replica that was behind and becomes the leader.
    broker.script("kill");
    std::fs::File::options().write(true).open(segment).unwrap().set_len(length).unwrap();
    broker.script("start");
    broker.send_numbers(topic, 1, 100..110);

    for (reader, directory) in &jobs {
        let error = run(job(&[EARLIEST, reader], directory.path())).unwrap_err();
        assert!(error.message.contains("other records from offset 5 on"), "{error}");
        let pipeline = job(&[EARLIEST, reader, &consent(&error)], directory.path()).start().unwrap();
        until(|| view(&pipeline) == ["20 1090"]);
    }
}

#[test]
fn a_topic_of_a_pattern_may_be_deleted_after_it_was_read() {
    let broker = &*SHARED;
    let directory = tempfile::tempdir().unwrap();
    for topic in &["daily-1", "daily-2"] {
        broker.topic(topic, 1);
    }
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
    let broker = &*SHARED;
    let other = Broker::start();
    let topic = "forgotten";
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
        let output = format!("gains-{name}");
        let directory = tempfile::tempdir().unwrap();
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
        let output = format!("again-{name}");
        let directory = tempfile::tempdir().unwrap();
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

#[test]
fn a_topic_of_updates_that_was_truncated_and_written_over_stops_the_job_and_a_new_leader_alone_does_not() {
    let broker = &Broker::with_coordinators();
    let cases = Vec::from_iter(DELIVERIES.into_iter().flat_map(|delivery| [(delivery, false), (delivery, true)]));
    let jobs = Vec::from_iter(cases.into_iter().map(|((name, option), is_lost)| {
        let output = format!("over-{name}-{is_lost}");
        let directory = tempfile::tempdir().unwrap();
        for topic in [&format!("{output}-in"), &output] {
            broker.topic(topic, 1);
        }

        // At least once, the topic is then not checked between the write and the truncation.
        let interval = if name == "once" { Duration::from_millis(100) } else { TEST_TIMEOUT };
        let pipeline =
            kept(&counting(broker, &output, &[option]), directory.path()).checkpoint_interval(interval).start().unwrap();
        broker.send_numbers(&format!("{output}-in"), 1, 0..3);
        (output, directory, option, is_lost, pipeline)
    }));

    for (output, ..) in &jobs {
        until(|| broker.latest(output, 1).len() == 3);
    }

    broker.script("kill");
    for (output, ..) in jobs.iter().filter(|job| job.3) {
        std::fs::write(broker.first_segment(output), "").unwrap();
    }
    broker.script("start");
    await_coordinators(broker);

    for (output, directory, option, is_lost, pipeline) in jobs {
        broker.send(&output, (0..20).map(|_| (0, "{\"k\":9}", "NULL")));
        drop((pipeline.stop(), pipeline));
        let job = |more: &[&str]| kept(&counting(broker, &output, &[&[option], more].concat()), directory.path());
        let consent = is_lost.then(|| {
            let error = run(job(&[])).unwrap_err();
            assert!(error.code == Code::CommitMismatch && error.message.contains("was truncated"), "{output}: {error}");
            error.hint.unwrap().rsplit_once("set ").unwrap().1.to_owned()
        });

        let pipeline = job(consent.as_deref().as_slice()).start().unwrap();
        broker.send_numbers(&format!("{output}-in"), 1, 0..1);
        until(|| !pipeline.is_finished() && broker.latest(&output, 1).contains(&row(0, 2)));
    }
}

/// A job that counts numbers, and reaches the broker through a proxy that can hide its topics.
struct World<'b> {
    broker: &'b Broker,
    option: &'static str,
    /// The input and the output.
    topics: [String; 2],
    partitions: [usize; 2],
    sink: String,
    directory: tempfile::TempDir,
    proxy: Proxy,
    /// For each topic, how many more answers call it unknown.
    to_hide: Arc<[AtomicUsize; 2]>,
}

impl<'b> World<'b> {
    fn new(broker: &'b Broker, name: &str, option: &'static str) -> Self {
        let topics = [format!("world-{name}-in"), format!("world-{name}")];
        let to_hide = Arc::<[AtomicUsize; 2]>::default();
        for topic in &topics {
            broker.topic(topic, 1);
        }

        // In metadata, an error code precedes a topic's name.
        let known = topics.clone().map(|topic| [&[0, 0, topic.len() as u8 + 1], topic.as_bytes()].concat());
        let counts = to_hide.clone();
        let proxy = Proxy::changing(broker.port, move |response| {
            for (known, count) in known.iter().zip(&*counts) {
                if let Some(at) = find(response, b"127.0.0.1").and(find(response, known))
                    && count.try_update(Relaxed, Relaxed, |count| count.checked_sub(1)).is_ok()
                {
                    response[at + 1] = UNKNOWN_TOPIC;
                }
            }
        });

        let sink = "o".to_owned();
        let directory = tempfile::tempdir().unwrap();
        Self { broker, option, topics, partitions: [1, 1], sink, directory, proxy, to_hide }
    }

    fn job(&self, more: &[&str]) -> PipelineBuilder {
        let sql = counting(self.broker, &self.topics[1], &[&[self.option], more].concat())
            .replace(&format!(":{}'", self.broker.port), &format!(":{}'", self.proxy.port))
            .replace(" o ", &format!(" {} ", self.sink));
        kept(&sql, self.directory.path())
    }

    /// One run, after which the output has `count` for each key. The events are more partitions of either topic, a crash, a new
    /// name for the sink, and some answers in which the broker doesn't know the topics.
    fn round(&mut self, count: i64, event: usize, cores: usize) {
        for count in self.to_hide.iter() {
            count.store(if event == 4 { 3 } else { 0 }, Relaxed);
        }

        let pipeline = self.job(&[]).cores(cores).start().unwrap();
        if let Some(partitions) = self.partitions.get_mut(event) {
            *partitions += 1;
            let more = NewPartitions::new(&self.topics[event], *partitions);
            done(self.broker.admin.create_partitions([&more], &AdminOptions::new())).unwrap();
        }

        self.broker.send_numbers(&self.topics[0], self.partitions[0] as i64, 0..8);
        until(|| {
            assert!(!pipeline.is_finished(), "{}, round {count}: {:?}", self.topics[1], pipeline.wait().err());
            self.broker.latest(&self.topics[1], 1) == sorted((0..8).map(|k| row(k, count)))
        });
        assert!(self.to_hide.iter().all(|count| count.load(Relaxed) == 0), "{} was not hidden", self.topics[1]);

        if event == 2 {
            pipeline.abort();
            drop(pipeline.wait());
        } else {
            pipeline.stop().unwrap();
            self.sink.extend((event == 3).then_some('x'));
        }
    }
}

const UNKNOWN_TOPIC: u8 = 3;

/// After each event the topic has the batch answer. A topic that was created again or has gone back comes last, and stops the job.
#[test]
fn random_events_around_topics_give_the_right_rows_or_an_error() {
    let broker = &Broker::with_coordinators();
    let mut seed = 1_u64;
    let mut worlds = Vec::new();
    let mut below = |limit: u64| {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        ((seed >> 33) % limit) as usize
    };
    for (turn, (name, option)) in DELIVERIES.into_iter().enumerate() {
        let losses = (0..4).cycle().skip(turn).take(tiderace_testing::rounds(2, 4));
        for (lost, has_gone_back) in losses.map(|loss| (loss % 2, loss == 1 || loss == 2)) {
            let mut world = World::new(broker, &format!("{name}-{lost}-{has_gone_back}"), option);
            let last = tiderace_testing::rounds(3, 8);
            for count in 1..last {
                world.round(count, below(5), 1 + below(2));
            }
            world.round(last, 3 + lost, 1);
            worlds.push((world, lost, has_gone_back));
        }
    }

    broker.script("kill");
    for (world, lost, _) in worlds.iter().filter(|(_, _, has_gone_back)| *has_gone_back) {
        std::fs::write(broker.first_segment(&world.topics[*lost]), "").unwrap();
    }
    broker.script("start");
    await_coordinators(broker);

    for (world, lost, has_gone_back) in worlds {
        if !has_gone_back {
            delete(broker, &world.topics[lost]);
            broker.topic(&world.topics[lost], world.partitions[lost] as i32);
        }

        let error = run(world.job(&[])).unwrap_err();
        assert_eq!(error.code, [Code::RecordsGone, Code::CommitMismatch][lost], "{}: {error}", world.topics[1]);

        if lost == 1 && has_gone_back {
            let pipeline = world.job(&[error.hint.unwrap().rsplit_once("set ").unwrap().1]).start().unwrap();
            broker.send_numbers(&world.topics[0], 1, 8..9);
            until(|| !pipeline.is_finished() && broker.latest(&world.topics[1], 1).contains(&row(8, 1)));
        }
    }
}
