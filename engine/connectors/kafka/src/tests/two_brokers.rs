//! One of two brokers is killed: partitions change their leader, or have none while a transaction ends.

use rdkafka::Message;
use rdkafka::producer::{BaseProducer, Producer};
use tempfile::TempDir;
use twox_hash::XxHash3_64;

use super::broker::{ASK, Broker};
use super::exactly_once::{EARLIEST, ONCE, catch_up};
use super::fencing;
use super::process::Process;
use super::readers::{LIBRDKAFKA, NATIVE};
use super::workers::{Pause, begun, prepare};
use super::*;

#[derive(Clone, Copy, Debug, PartialEq)]
enum End {
    Abort,
    Commit,
    CommitAndCrashes,
}

/// KAFKA-20734, for which this test needs Kafka 4.3 or 4.4.0.
fn until_torn(broker: &Broker, id: &str) {
    let skipped = format!("markers for {id}, these partitions are likely deleted");
    until(|| std::fs::read_to_string(broker.home.join("kafka/server.log")).unwrap().contains(&skipped));
}

/// Two workers, paused before their commits to a partition on each node. There the first one's transaction hides the second's.
fn paused_workers(broker: &Broker, folder: &Path) -> [(Pause, std::thread::JoinHandle<()>); 2] {
    broker.topic_on("workers", &[&[1], &[2]]);
    let options = [
        ONCE,
        "'sink.transactional-id-prefix' = 'workers', 'sink.partitioner' = 'round-robin'",
        "'properties.transaction.timeout.ms' = '600000'",
    ];

    let table = broker.table("o (n BIGINT)", "workers", &options);
    [(0, 0..10), (1, 10..20)].map(|(worker, numbers)| {
        let sink = begun(&table, &folder.join(worker.to_string()), worker, 1).unwrap();
        let pieces = prepare(&sink, numbers);
        let pause = Pause::new("workers", worker);
        let thread = std::thread::spawn(move || sink.commit_version(1, &pieces).unwrap());
        pause.wait_until_reached();
        (pause, thread)
    })
}

/// A fenced at-least-once sink, paused in the same way.
fn paused_upserts(broker: &Broker) -> (Pause, std::thread::JoinHandle<()>) {
    broker.topic_on("upserts-o", &[&[1], &[2]]);
    let options = ["'sink.transactional-id-prefix' = 'upserts'", "'properties.transaction.timeout.ms' = '600000'"];
    let sink = fencing::begun(broker, "upserts-o", &options, &fencing::run_of(1, 2, "job", 1)).unwrap();
    let rows = Vec::from_iter((0..10).map(|k| (k, Some(k))));
    let pause = Pause::new("upserts", 1);
    let thread = std::thread::spawn(move || drop(fencing::write(&sink, &rows).unwrap()));
    pause.wait_until_reached();
    (pause, thread)
}

/// A job paused before the commit of records for a partition on each node.
struct Case {
    end: End,
    topic: String,
    id: String,
    sql: String,
    directory: TempDir,
    process: Option<Process>,
}

impl Case {
    fn new(broker: &Broker, end: End, marker_node: u32) -> Self {
        let topic = format!("{end:?}{marker_node}");
        let directory = tempfile::tempdir().unwrap();
        broker.topic_on(&topic, &[&[1], &[2]]);
        broker.topic_on(&format!("{topic}-in"), &[&[1]]);

        let options =
            "'format' = 'json', 'key.format' = 'json', 'key.fields' = 'n', 'properties.transaction.timeout.ms' = '600000'";
        let sql = broker.table("t (a ARRAY<BIGINT>)", &format!("{topic}-in"), &[EARLIEST])
            + &broker.table("o (n BIGINT)", &topic, &[ONCE, options])
            + "INSERT INTO o SELECT n FROM t CROSS JOIN UNNEST(a) AS u (n);";
        catch_up(&sql, directory.path(), 1);

        // The job gets a name that puts its marker on that node: Java's hash of a text is even if the sum of its bytes is.
        let mut names = (0..2).map(|n| (format!("\"{topic}{n}\""), format!("tiderace-{topic}{n}-o")));
        let (name, id) = names.find(|(_, id)| id.bytes().map(u32::from).sum::<u32>() % 2 + 1 == marker_node).unwrap();

        // Manifests have the name too, so the job starts again from an empty folder.
        let folder = std::fs::read_dir(directory.path()).unwrap().next().unwrap().unwrap().path();
        std::fs::remove_dir_all(&folder).and_then(|()| std::fs::create_dir(&folder)).unwrap();
        std::fs::write(folder.join("job.json"), format!("xxh3 {:016x}\n{name}\n", XxHash3_64::oneshot(name.as_bytes()))).unwrap();

        let mut case = Self { end, topic, id, sql, directory, process: None };
        case.send(broker, 0..20);
        case.process = Some(Process::at("sent", &case.sql, case.directory.path(), 1));
        case
    }

    /// As one record, so that one checkpoint has them all.
    fn send(&self, broker: &Broker, range: std::ops::Range<i64>) {
        broker.send(&format!("{}-in", self.topic), [(0, "NULL", format!("{{\"a\":{:?}}}", Vec::from_iter(range)))]);
    }

    fn end_transaction(&mut self, broker: &Broker) {
        if self.end == End::Abort {
            let successor: BaseProducer = broker.config().set("transactional.id", &self.id).create().unwrap();
            successor.init_transactions(TEST_TIMEOUT).unwrap();
        } else {
            self.process.as_mut().unwrap().resume();
        }
        until_torn(broker, &self.id);
        self.process.take_if(|_| self.end != End::Commit);
    }

    fn recover(self, broker: &Broker) {
        if self.end == End::CommitAndCrashes {
            for step in &["swept", "sent", "asked"] {
                Process::at(step, &self.sql, self.directory.path(), 1);
            }
        }
        self.send(broker, 20..40);

        match self.process {
            Some(_) => until(|| broker.values(&self.topic, 2).len() >= 40),
            None => catch_up(&self.sql, self.directory.path(), 1),
        }
        assert_eq!(broker.values(&self.topic, 2), numbers(0..40), "{}", self.topic);

        let all = broker.read_as("read_uncommitted", &self.topic, 2);
        assert!(all.len() > 40 && all.iter().all(|record| record.payload().is_some()), "rows were aborted, and nothing else");
    }
}

#[test]
fn a_lost_leader_and_transactions_that_end_on_only_some_partitions_cost_no_row() {
    let first = &Broker::start();
    let directory = tempfile::tempdir().unwrap();
    let second = first.second();
    first.topic_on("__transaction_state", &[&[1], &[1], &[1], &[1]]);
    first.topic_on("__consumer_offsets", &[&[1], &[2], &[1], &[2]]);
    fencing::await_coordinators(first);

    for topic in &["led", "led-once", "led-plain"] {
        first.topic_on(topic, &[&[2, 1], &[1, 2]]);
    }

    let copy = |topic: &str, guarantee, reader| {
        let sink = first.table("o (n BIGINT)", topic, &[guarantee, "'sink.partitioner' = 'round-robin'"]);
        let sql = first.table("t (n BIGINT)", "led", &[EARLIEST, reader]) + &sink + "INSERT INTO o SELECT n FROM t;";
        kept(&sql, &directory.path().join(topic)).start().unwrap()
    };

    let mut cases: Vec<Case> = std::thread::scope(|scope| {
        let of_end = |end| [1, 2].map(|node| scope.spawn(move || Case::new(first, end, node)));
        [End::Abort, End::Commit, End::CommitAndCrashes]
            .map(of_end)
            .into_iter()
            .flatten()
            .map(|case| case.join().unwrap())
            .collect()
    });

    let copies = [copy("led-once", ONCE, NATIVE), copy("led-plain", "'sink.delivery-guarantee' = 'at-least-once'", LIBRDKAFKA)];
    let workers = paused_workers(first, directory.path());
    let upserts = paused_upserts(first);
    first.send_numbers("led", 2, 0..100);
    first.topic_on("leaderless", &[&[1], &[2]]);
    first.send_numbers("leaderless", 2, 0..4);
    until(|| copies.iter().all(|copy| copy.job().is_open()));
    second.script("kill");

    let nodes = || Some(first.admin.inner().fetch_metadata(Some("led"), ASK).ok()?.brokers().len());
    until(|| nodes() == Some(1));
    for (pause, _) in workers.iter().chain([&upserts]) {
        pause.release();
    }

    for id in &["workers-job-o", "workers-job-o-1", "upserts-job-upserts-o-0-1"] {
        until_torn(first, id);
    }

    for case in &mut cases {
        case.end_transaction(first);
    }
    first.send_numbers("led", 2, 100..200);
    until(|| first.values("led-plain", 2).len() >= 200);

    let started = job(&(first.table("t (n BIGINT)", "leaderless", &[EARLIEST]) + super::reading::TOTALS)).start().unwrap();
    until(|| view(&started) == ["2 2"]);
    until(|| status(&started, "t").waits_for.is_some_and(|what| what == "partition leaderless/1 has no leader"));
    second.script("start");
    until(|| view(&started) == ["4 6"]);

    std::thread::scope(|scope| {
        for case in cases {
            scope.spawn(move || case.recover(first));
        }
    });

    for (_, thread) in workers {
        thread.join().unwrap();
    }
    assert_eq!(first.values("workers", 2), numbers(0..20));

    upserts.1.join().unwrap();
    assert_eq!(first.latest("upserts-o", 2), Vec::from_iter((0..10).map(|k| fencing::row(k, k))));

    for (copy, topic) in copies.into_iter().zip(["led-once", "led-plain"]) {
        until(|| copy.progress().node("t").unwrap().rows_in >= 200);
        copy.stop().unwrap();
        assert_eq!(first.values(topic, 2), numbers(0..200), "{topic}");
    }
}
