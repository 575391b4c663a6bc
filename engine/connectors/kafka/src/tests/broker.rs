//! A test broker, and plain clients that know nothing of the connector.

use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::{Duration, Instant};

use rdkafka::admin::{AdminClient, AdminOptions, NewTopic, TopicReplication};
use rdkafka::client::DefaultClientContext;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::KafkaError;
use rdkafka::message::OwnedMessage;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use rdkafka::{ClientConfig, Message, Offset};

use super::fencing::await_coordinators;
use super::{TEST_TIMEOUT, sorted, until};
use crate::client::list;

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../e2e/services/kafka.sh");
pub const ASK: Duration = Duration::from_secs(5);

/// For the tests that leave it running.
pub static SHARED: LazyLock<Broker> = LazyLock::new(Broker::with_coordinators);

pub struct Broker {
    pub home: PathBuf,
    /// The home of node 1; empty on node 1 itself.
    cluster: PathBuf,
    /// Plain; SASL, TLS and the controller have the next three.
    pub port: u16,
    pub admin: AdminClient<DefaultClientContext>,
    /// Removes the broker when its input closes, however this process ends.
    guard: Child,
}

fn config(port: u16) -> ClientConfig {
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", format!("127.0.0.1:{port}")).set("reconnect.backoff.max.ms", "500");
    config
}

fn shell(home: &Path, cluster: &Path, port: u16, script: &str) -> Command {
    let mut command = Command::new("bash");
    let shared_downloads = "export TIDERACE_E2E_DIST=${TIDERACE_E2E_DIST:-${XDG_CACHE_HOME:-$HOME/.cache}/tiderace-e2e/dist}";
    command
        .args(["-c", &format!("{shared_downloads}; {script}"), SCRIPT])
        .env("TIDERACE_E2E_HOME", home)
        .env("TIDERACE_KAFKA_JOIN", cluster)
        .env("TIDERACE_KAFKA_SESSION_MS", "12000")
        .env("TIDERACE_E2E_WAIT", "240");

    command.envs(
        ["", "SASL_", "SSL_", "CTRL_"]
            .iter()
            .zip(port..)
            .map(|(name, port)| (format!("TIDERACE_KAFKA_{name}PORT"), port.to_string())),
    );

    command
}

pub fn done<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(future)
}

pub fn text(bytes: Option<&[u8]>) -> String {
    String::from_utf8_lossy(bytes.unwrap_or(b"NULL")).into_owned()
}

impl Broker {
    pub fn start() -> Self {
        Self::start_in(PathBuf::new())
    }

    /// One that has created its internal topics.
    pub fn with_coordinators() -> Self {
        let broker = Self::start();
        await_coordinators(&broker);
        broker
    }

    /// Node 2 of this one's cluster.
    pub fn second(&self) -> Self {
        Self::start_in(self.home.clone())
    }

    fn start_in(cluster: PathBuf) -> Self {
        // Below the ephemeral port range, and apart from other crates' tests. A broker that starts or is down keeps its ports.
        static NEXT: AtomicU32 = AtomicU32::new(0);

        let next = || 24_000 + 4 * ((std::process::id() * 8 + NEXT.fetch_add(1, Relaxed)) % 1000) as u16;
        let are_free = |first: &u16| (*first..first + 4).all(|port| TcpListener::bind(("127.0.0.1", port)).is_ok());
        let port = std::iter::repeat_with(next).find(are_free).unwrap();
        let home = tempfile::tempdir().unwrap().keep();
        let script = r#"trap '' INT PIPE; "$0" start 2>&1 >/dev/null </dev/null && echo ready && cat; "$0" kill; rm -rf "$TIDERACE_E2E_HOME""#;
        let mut guard = shell(&home, &cluster, port, script)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();

        let mut lines = BufReader::new(guard.stdout.take().unwrap()).lines().map(Result::unwrap);
        let is_ready = lines.any(|line| {
            println!("{line}");
            line == "ready"
        });
        let broker = Self { home, cluster, port, admin: config(port).create().unwrap(), guard };
        assert!(is_ready, "the broker doesn't start; `make services` installs what it needs");

        broker
    }

    /// The output of `kafka.sh` with these arguments.
    pub fn script(&self, arguments: &str) -> String {
        let output = shell(&self.home, &self.cluster, self.port, &format!("\"$0\" {arguments}")).output().unwrap();
        assert!(output.status.success(), "{}", text(Some(&output.stderr)));
        text(Some(&output.stdout))
    }

    /// The file with the first records of the topic's partition 0.
    pub fn first_segment(&self, topic: &str) -> PathBuf {
        self.home.join(format!("kafka/data/{topic}-0/{:020}.log", 0))
    }

    pub fn config(&self) -> ClientConfig {
        config(self.port)
    }

    /// `CREATE TABLE head` on a topic; `upsert-kafka` if it has a primary key, JSON unless `options` name a format.
    pub fn table(&self, head: &str, topic: &str, options: &[&str]) -> String {
        let own = match (head.contains("PRIMARY KEY"), options.iter().any(|option| option.contains("format'"))) {
            (true, _) => "'connector' = 'upsert-kafka', 'key.format' = 'json', 'value.format' = 'json'",
            (false, true) => "'connector' = 'kafka'",
            (false, false) => "'connector' = 'kafka', 'format' = 'json'",
        };

        let options = [&[own], options].concat().join(", ");
        format!(
            "CREATE TABLE {head} WITH ('topic' = '{topic}', 'properties.bootstrap.servers' = '127.0.0.1:{}', {options});\n",
            self.port
        )
    }

    pub fn topic(&self, name: &str, partitions: i32) {
        self.topic_with(name, partitions, &[]);
    }

    pub fn topic_with(&self, name: &str, partitions: i32, config: &[(&str, &str)]) {
        // Tests write old timestamps.
        let config = [config, &[("retention.ms", "-1")]].concat();
        let topic = NewTopic { config, ..NewTopic::new(name, partitions, TopicReplication::Fixed(1)) };
        done(self.admin.create_topics([&topic], &AdminOptions::new())).unwrap().remove(0).unwrap();
        self.await_empty(name, 0..partitions);
    }

    /// A topic whose partitions have their replicas on these nodes, the leader first.
    pub fn topic_on(&self, name: &str, nodes: &[&[i32]]) {
        let topic = NewTopic::new(name, nodes.len() as i32, TopicReplication::Variable(nodes));
        done(self.admin.create_topics([&topic], &AdminOptions::new())).unwrap().remove(0).unwrap();
        self.await_empty(name, 0..nodes.len() as i32);
    }

    pub fn await_empty(&self, topic: &str, partitions: std::ops::Range<i32>) {
        until(|| {
            let client: BaseProducer = self.config().create().unwrap();
            partitions.clone().all(|at| client.client().fetch_watermarks(topic, at, ASK) == Ok((0, 0)))
        });
    }

    pub fn producer(&self) -> BaseProducer {
        self.config().set("enable.idempotence", "true").create().unwrap()
    }

    /// Writes `{"n":…}` to a partition, and leaves the transaction open.
    pub fn begin_transaction(&self, topic: &str, partition: i32, numbers: impl IntoIterator<Item = i64>) -> BaseProducer {
        let producer: BaseProducer =
            self.config().set("transactional.id", topic).set("transaction.timeout.ms", "600000").create().unwrap();
        producer.init_transactions(TEST_TIMEOUT).unwrap();
        producer.begin_transaction().unwrap();

        for n in numbers {
            producer.send(BaseRecord::<(), _>::to(topic).partition(partition).payload(&format!("{{\"n\":{n}}}"))).unwrap();
        }
        producer.flush(TEST_TIMEOUT).unwrap();
        producer
    }

    /// Writes partition, key and value; the text NULL stands for none.
    pub fn send(&self, topic: &str, records: impl IntoIterator<Item = (i32, impl AsRef<str>, impl AsRef<str>)>) {
        let producer = self.producer();
        for (partition, key, value) in records {
            let [key, payload] = [key.as_ref(), value.as_ref()].map(|text| (text != "NULL").then_some(text));
            producer.send(BaseRecord { key, payload, ..BaseRecord::to(topic).partition(partition) }).unwrap();
        }
        producer.flush(TEST_TIMEOUT).unwrap();
    }

    /// Writes `{"n":…}`, to the partitions in turn.
    pub fn send_numbers(&self, topic: &str, partitions: i64, range: std::ops::Range<i64>) {
        self.send(topic, range.map(|n| ((n % partitions) as i32, "NULL", format!("{{\"n\":{n}}}"))));
    }

    /// All committed records, once no transaction is open.
    pub fn read(&self, topic: &str, partitions: i32) -> Vec<OwnedMessage> {
        self.read_as("read_committed", topic, partitions)
    }

    pub fn read_as(&self, isolation: &str, topic: &str, partitions: i32) -> Vec<OwnedMessage> {
        let consumer = |level| -> BaseConsumer {
            let mut config = self.config();
            config.set("group.id", "reader").set("enable.auto.commit", "false").set("enable.partition.eof", "true");
            config.set("fetch.wait.max.ms", "10").set("isolation.level", level).create().unwrap()
        };

        let all = consumer("read_uncommitted");
        let committed = consumer(isolation);
        until(|| {
            (0..partitions).all(|at| {
                all.fetch_watermarks(topic, at, ASK).is_ok_and(|ends| committed.fetch_watermarks(topic, at, ASK) == Ok(ends))
            })
        });

        committed.assign(&list((0..partitions).map(|at| (topic, at, Offset::Beginning))).unwrap()).unwrap();
        let mut records = Vec::new();
        let mut open = Vec::from_iter(0..partitions);
        let since = Instant::now();
        while !open.is_empty() {
            match committed.poll(ASK) {
                Some(Ok(record)) => records.push(record.detach()),
                Some(Err(KafkaError::PartitionEOF(at))) => open.retain(|other| *other != at),
                _ => assert!(since.elapsed() < TEST_TIMEOUT),
            }
        }

        records
    }

    /// Their values, sorted.
    pub fn values(&self, topic: &str, partitions: i32) -> Vec<String> {
        sorted(self.read(topic, partitions).iter().map(|record| text(record.payload())))
    }

    /// The last value of each key that isn't deleted, sorted.
    pub fn latest(&self, topic: &str, partitions: i32) -> Vec<String> {
        let all = self.read(topic, partitions);
        let by_key: std::collections::HashMap<_, _> = all.iter().map(|record| (record.key(), record.payload())).collect();
        sorted(by_key.into_values().filter(Option::is_some).map(text))
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        drop(self.guard.wait());
    }
}
