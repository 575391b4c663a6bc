//! Kafka → keyed aggregate → Kafka on three pods, written and read by Kafka's own Java tools.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::iter::repeat_with;
use std::net::TcpListener;
use std::ops::RangeFrom;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::Value;

use super::pods::Pods;
use super::{FAST_CHECKPOINTS, holds, next_port_slot, until};

const KEYS: u64 = 30;
const ORDERS_PER_BATCH: u64 = 600;

pub(super) struct Broker {
    pub home: PathBuf,
    pub port: u16,
    /// Kills the broker when its input closes, however this process ends.
    guard: Child,
    tools: Vec<Child>,
}

/// A script in which `$0` is `kafka.sh`.
pub(super) fn shell(home: &Path, port: u16, script: &str) -> Command {
    let mut command = Command::new("bash");
    let downloads = "export TIDERACE_E2E_DIST=${TIDERACE_E2E_DIST:-${XDG_CACHE_HOME:-$HOME/.cache}/tiderace-e2e/dist}";
    command.args(["-c", &format!("{downloads}; {script}")]).arg(crate::root().join("e2e/services/kafka.sh"));
    command.env("TIDERACE_E2E_HOME", home).env("TIDERACE_E2E_WAIT", "240");
    let names = ["", "SASL_", "SSL_", "CTRL_"].map(|name| format!("TIDERACE_KAFKA_{name}PORT"));
    command.envs(names.into_iter().zip((port..).map(|port| port.to_string())));
    command
}

impl Broker {
    pub fn start() -> Self {
        // Below the ephemeral ports, and above those of the connector's own tests.
        let are_free = |first: &u16| (*first..first + 4).all(|port| TcpListener::bind(("127.0.0.1", port)).is_ok());
        let port = repeat_with(|| 20_000 + 4 * next_port_slot()).find(are_free).unwrap();
        let home = tempfile::tempdir().unwrap().keep();
        let script =
            r#"trap '' INT PIPE; "$0" start >&2 </dev/null && echo ready && cat; "$0" kill; rm -rf "$TIDERACE_E2E_HOME""#;
        let mut guard = shell(&home, port, script).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let is_ready = BufReader::new(guard.stdout.take().unwrap()).lines().any(|line| line.unwrap() == "ready");
        let broker = Self { home, port, guard, tools: Vec::new() };
        assert!(is_ready, "the broker doesn't start; `make services` installs what it needs");

        broker
    }

    pub fn create_topics<const N: usize>(&self, names: [&str; N]) {
        let creating =
            names.map(|name| shell(&self.home, self.port, &format!("\"$0\" topic {name} 6")).stdout(Stdio::null()).spawn());
        for tool in creating {
            assert!(tool.unwrap().wait().unwrap().success());
        }
    }

    /// Starts a tool that runs until the broker is dropped.
    pub fn tool(&mut self, arguments: &str, stdout: Stdio) -> &mut Child {
        let script = format!("\"$0\" tool {arguments} --bootstrap-server 127.0.0.1:{}", self.port);
        let mut command = shell(&self.home, self.port, &script);
        self.tools.push(command.process_group(0).stdin(Stdio::piped()).stdout(stdout).spawn().unwrap());
        self.tools.last_mut().unwrap()
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        for tool in &mut self.tools {
            let _has_exited = kill_process_group(Pid::from_child(tool), Signal::KILL);
            tool.wait().unwrap();
        }
        self.guard.wait().unwrap();
    }
}

/// Count and sum by key, from all committed records. A record that was written twice fails the test.
fn totals(records: &Path) -> BTreeMap<u64, (u64, u64)> {
    let text = std::fs::read_to_string(records).unwrap();
    let mut totals = BTreeMap::new();
    let records = text.split_inclusive('\n').filter(|line| line.starts_with("Partition:") && line.ends_with('\n'));

    // After a restart of the broker, the consumer reads the same offsets again.
    let mut offsets = BTreeSet::new();
    for (_, line) in records.map(|line| line.rsplit_once('\t').unwrap()).filter(|(offset, _)| offsets.insert(*offset)) {
        let row: Value = serde_json::from_str(line).unwrap();
        let [key, count, sum] = ["k", "n", "total"].map(|name| row[name].as_u64().unwrap());
        let before = totals.insert(key, (count, sum));
        assert!(before.is_none_or(|(before, _)| before < count), "{line} after {before:?}");
    }

    totals
}

/// The topics of a job that sums up orders, with their producer and consumer.
pub(super) struct Orders {
    producer: ChildStdin,
    pub broker: Broker,
    records: PathBuf,
    ids: RangeFrom<u64>,
    expected: BTreeMap<u64, (u64, u64)>,
}

impl Orders {
    pub fn new(folder: &Path) -> Self {
        let mut broker = Broker::start();
        let records = folder.join("records");
        broker.create_topics(["orders", "totals"]);

        let consumer = "consumer.ConsoleConsumer --topic totals --from-beginning --isolation-level read_committed --timeout-ms 600000 \
             --formatter-property print.partition=true --formatter-property print.offset=true";
        broker.tool(consumer, File::create(&records).unwrap().into());

        let producer = "ConsoleProducer --topic orders --reader-property parse.key=true --command-property linger.ms=5";
        let producer = broker.tool(producer, Stdio::null()).stdin.take().unwrap();
        Self { producer, broker, records, ids: 0.., expected: BTreeMap::new() }
    }

    pub fn sql(&self) -> String {
        let servers = format!("'properties.bootstrap.servers' = '127.0.0.1:{}'", self.broker.port);
        format!(
            "{FAST_CHECKPOINTS}
             CREATE TABLE orders (id BIGINT, k BIGINT) WITH (connector = 'kafka', topic = 'orders', {servers}, format = 'json',
               'scan.startup.mode' = 'earliest-offset');
             CREATE TABLE totals (k BIGINT, n BIGINT, total BIGINT, PRIMARY KEY (k) NOT ENFORCED) WITH (connector = 'upsert-kafka',
               topic = 'totals', {servers}, 'key.format' = 'json', 'value.format' = 'json', 'sink.delivery-guarantee' = 'exactly-once');
             INSERT INTO totals SELECT k, count(*), sum(id) FROM orders GROUP BY k;"
        )
    }

    pub fn produce(&mut self) {
        for id in self.ids.by_ref().take(ORDERS_PER_BATCH as usize) {
            // Partitioned by ID, so that the rows of a key come from all workers.
            self.producer.write_all(format!("{id}\t{{\"id\": {id}, \"k\": {}}}\n", id % KEYS).as_bytes()).unwrap();
            let (count, sum) = self.expected.entry(id % KEYS).or_default();
            *count += 1;
            *sum += id;
        }
    }

    /// Leaves a worker with rows that it has read, and that may or may not be published.
    #[track_caller]
    pub fn put_in_flight(&mut self, pods: &Pods, worker: usize) {
        let rows_in = || pods.metric(worker, "tiderace_rows_in_total{source=\"orders\"}");
        let before = rows_in();
        self.produce();
        until("rows in flight", || holds(rows_in() > before, before));
        self.produce();
    }

    /// Produces a batch, and waits until all totals are right. A repeated transaction would come before its rows.
    #[track_caller]
    pub fn make_progress(&mut self) {
        self.produce();
        until("the totals", || holds(totals(&self.records) == self.expected, totals(&self.records)));
    }
}

#[test]
fn every_order_is_counted_once_when_the_leader_is_killed() {
    let mut pods = Pods::new(3);
    let mut orders = Orders::new(&pods.root());
    pods.set_job(&orders.sql());
    pods.start_all();

    for _ in 0..2 {
        orders.make_progress();
        pods.await_state("Running");
        let partitions = |worker| pods.status(worker)["cluster"]["partitions"]["orders"].as_array().map_or(0, Vec::len);
        until("all partitions to be assigned", || holds(pods.all().map(partitions).sum::<usize>() == 6, ()));

        let leader = pods.leader();
        orders.put_in_flight(&pods, leader);
        pods.kill(leader);
        orders.produce();
        pods.await_status((leader + 1) % 3, |status| {
            status["cluster"]["leader"].as_u64().is_some_and(|new| new != leader as u64)
        });
        pods.start(leader);
    }

    orders.make_progress();
    orders.make_progress();
    pods.terminate_all();
}
