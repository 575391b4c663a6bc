//! A failover while the targets of all sinks with an outbox are down.

use std::fs::File;
use std::net::{Shutdown, TcpListener, TcpStream};
use std::process::Command;
use std::sync::{Arc, Mutex};

use rustix::process::Signal;
use tiderace_engine::runtime::restore::StoredCheckpoint;

use super::alerts::clickhouse::{ClickHouse, UPSERTS};
use super::copies::{await_copies, pods_with_copies};
use super::failover::{await_all_at_home, await_takeover};
use super::kafka::Broker;
use super::local::Run;
use super::pods::Pods;
use super::redis::Redis;
use super::targets::{changes, compacted, parsed};
use super::{FAST_CHECKPOINTS, holds, mysql, postgres, until};

const QUERY: &str = "SELECT k AS id, sum(v) + count(*) AS v FROM t GROUP BY k";
const SINKS: [&str; 5] = ["postgres", "mysql", "redis", "clickhouse", "kafka"];

/// Relays connections to servers on loopback, unless it is cut.
#[derive(Clone, Default)]
struct Network(Arc<Mutex<Connections>>);

#[derive(Default)]
struct Connections {
    is_cut: bool,
    open: Vec<TcpStream>,
}

impl Network {
    /// The port at which the server is reached through it.
    fn port_for(&self, server_port: u16) -> u16 {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let network = self.clone();
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                network.relay(client, server_port);
            }
        });
        port
    }

    fn relay(&self, client: TcpStream, server_port: u16) {
        let mut connections = self.0.lock().unwrap();
        if connections.is_cut {
            return;
        }
        let Ok(server) = TcpStream::connect(("127.0.0.1", server_port)) else { return };

        for (from, to) in [(&client, &server), (&server, &client)] {
            let mut from = from.try_clone().unwrap();
            let mut to = to.try_clone().unwrap();
            to.set_nodelay(true).unwrap();
            std::thread::spawn(move || {
                let _closed = std::io::copy(&mut from, &mut to);
                let _closed = to.shutdown(Shutdown::Both);
            });
        }
        connections.open.push(client);
    }

    fn set_cut(&self, is_cut: bool) {
        let mut connections = self.0.lock().unwrap();
        connections.is_cut = is_cut;
        for client in connections.open.drain(..) {
            let _closed = client.shutdown(Shutdown::Both);
        }
    }
}

/// A job whose source reaches its server directly, and whose sinks don't.
fn job(network: &Network, [postgres, mysql, redis, kafka]: [u16; 4], clickhouse: &ClickHouse) -> String {
    let clickhouse_port = clickhouse.url.rsplit(':').next().unwrap().parse().unwrap();
    let [to_postgres, to_mysql, to_redis, to_clickhouse, to_kafka] =
        [postgres, mysql, redis, clickhouse_port, kafka].map(|port| network.port_for(port));

    let login = "username = 'tiderace', password = 'tiderace'";
    let jdbc = "connector = 'jdbc', 'table-name' = 'targets'";
    let sinks = [
        ("postgres", format!("{jdbc}, url = 'jdbc:postgresql://127.0.0.1:{to_postgres}/tiderace', {login}")),
        ("mysql", format!("{jdbc}, url = 'jdbc:mysql://127.0.0.1:{to_mysql}/shop', username = 'reader', password = 'secret'")),
        ("redis", format!("connector = 'redis', 'data-type' = 'hash', url = 'redis://127.0.0.1:{to_redis}'")),
        ("clickhouse", clickhouse.options("targets").replace(&clickhouse.url, &format!("http://127.0.0.1:{to_clickhouse}"))),
        (
            "kafka",
            format!(
                "connector = 'upsert-kafka', topic = 'targets', 'properties.bootstrap.servers' = '127.0.0.1:{to_kafka}',
                 'key.format' = 'json', 'value.format' = 'json', 'sink.delivery-guarantee' = 'exactly-once'"
            ),
        ),
    ];

    let mut job = format!(
        "{FAST_CHECKPOINTS} CREATE TABLE t (id INT, k INT, v BIGINT, PRIMARY KEY (id) NOT ENFORCED) WITH (connector = 'postgres-cdc',
           hostname = '127.0.0.1', port = '{postgres}', {login}, 'database-name' = 'tiderace', 'schema-name' = 'public',
           'table-name' = 't', 'slot.name' = 'outage');"
    );
    for (name, options) in &sinks {
        job += &format!(
            "CREATE TABLE {name} (target STRING, id INT, v BIGINT, PRIMARY KEY (target, id) NOT ENFORCED) WITH ({options});
             INSERT INTO {name} SELECT '{name}', id, v FROM ({QUERY});"
        );
    }
    job
}

#[test]
fn checkpoints_go_on_after_a_failover_and_each_target_catches_up() {
    let Some(mysql) = mysql::server::Server::start() else { return };
    let postgres = postgres::Server::start();
    let mut broker = Broker::start();
    let redis = Redis::start();
    let clickhouse = ClickHouse::start();
    let records = postgres.home.path().join("records");

    postgres.run(
        "sql",
        "CREATE TABLE t (id int PRIMARY KEY, k int, v bigint); ALTER TABLE t REPLICA IDENTITY FULL;
         CREATE TABLE targets (target text, id int, v bigint, PRIMARY KEY (target, id))",
    );
    mysql.sql(
        "USE shop; GRANT ALL ON shop.* TO reader;
         CREATE TABLE targets (target VARCHAR(20) COLLATE utf8mb4_0900_bin, id INT, v BIGINT, PRIMARY KEY (target, id))",
    );
    clickhouse.sql(&format!("CREATE TABLE test.targets (target String, id Int32, v Int64, {UPSERTS} ORDER BY (target, id)"));
    broker.create_topics(["targets"]);

    let consumer = "consumer.ConsoleConsumer --topic targets --from-beginning --isolation-level read_committed \
                    --formatter-property print.key=true --timeout-ms 600000";
    broker.tool(consumer, File::create(&records).unwrap().into());

    let network = Network::default();
    let job = job(&network, [postgres.port, mysql.port, redis.port, broker.port], &clickhouse);

    let mut pods = pods_with_copies(3);
    let await_targets = |log: &dyn Fn() -> String| {
        let answers = SINKS.iter().map(|name| format!("SELECT '{name}', id, v FROM ({QUERY}) q;"));
        let expected = parsed(&postgres.run("sql", &String::from_iter(answers)));
        until("the targets to equal the batch answer", || {
            let mut found = compacted(&records);
            found.extend(parsed(&postgres.run("sql", "TABLE targets")));
            found.extend(parsed(&mysql.sql("SELECT * FROM shop.targets").join("\n")));
            found.extend(parsed(&clickhouse.sql("SELECT target, id, v FROM test.targets FINAL")));
            found.extend(redis.rows("redis"));
            holds(found == expected, (found, log()))
        });
    };

    // The slot moves only when a checkpoint has the changes.
    let mut seed = 1;
    let mut change_and_await_checkpoint = |log: &dyn Fn() -> String| {
        let before = postgres.run("sql", &format!("{} SELECT pg_current_wal_lsn()", changes(&mut seed)));
        postgres.run("sql", &format!("INSERT INTO t VALUES (100 + {seed} % 1000000, 100, 1)"));
        let has_passed = format!("SELECT confirmed_flush_lsn > '{before}' FROM pg_replication_slots");
        until("a checkpoint of new changes", || holds(postgres.run("sql", &has_passed) == "t", log()));
    };

    pods.set_job(&job);
    pods.start_all();
    await_copies(&pods, 0);
    change_and_await_checkpoint(&|| pods.log(0));
    await_targets(&|| pods.log(0));

    network.set_cut(true);
    change_and_await_checkpoint(&|| pods.log(0));
    change_and_await_checkpoint(&|| pods.log(0));

    pods.kill(0);
    let host = await_takeover(&pods, 0);
    change_and_await_checkpoint(&|| pods.log(host));
    pods.await_status(host, |status| status["hasWaitingConnector"] == true);
    assert!(pods.log(host).contains("sink `postgres` is waiting for its target"), "{}", pods.log(host));

    pods.start(0);
    await_all_at_home(&pods);
    change_and_await_checkpoint(&|| pods.log(0));

    network.set_cut(false);
    await_targets(&|| pods.log(0));
    change_and_await_checkpoint(&|| pods.log(0));
    await_targets(&|| pods.log(0));

    // A drain that waited for the targets would time out.
    network.set_cut(true);
    change_and_await_checkpoint(&|| pods.log(0));
    await_copies(&pods, 0);
    pods.signal(1, Signal::TERM);
    assert_eq!(pods.exit(1).0, 0, "{}", pods.log(1));
    await_takeover(&pods, 1);
    change_and_await_checkpoint(&|| pods.log(0));

    // A run that is being stopped has no successor that could publish for it.
    pods.order_stop(0);
    pods.await_status(0, |status| status["cluster"]["phase"] == "Publish" && status["state"] == "Draining");

    network.set_cut(false);
    pods.await_status(0, |status| status["state"] == "Stopped");
    await_targets(&|| pods.log(0));
}

/// Writes the numbers from 1 to the table `numbers`, which it creates.
fn numbers_job(network: &Network, postgres: &postgres::Server) -> String {
    postgres.run("sql", "CREATE TABLE numbers (n bigint)");
    format!(
        "{FAST_CHECKPOINTS} CREATE TABLE t (n BIGINT) WITH (connector = 'datagen', 'rows-per-second' = '100',
           'fields.n.kind' = 'sequence', 'fields.n.start' = '1', 'fields.n.end' = '1000000');
         CREATE TABLE numbers (n BIGINT) WITH (connector = 'jdbc', url = 'jdbc:postgresql://127.0.0.1:{}/tiderace',
           username = 'tiderace', password = 'tiderace', 'table-name' = 'numbers');
         INSERT INTO numbers SELECT n FROM t;",
        network.port_for(postgres.port)
    )
}

#[test]
fn a_local_worker_that_has_lost_its_folder_joins_without_the_target() {
    let postgres = postgres::Server::start();
    let network = Network::default();
    let folder = tempfile::tempdir().unwrap();
    let rows = || postgres.run("sql", "SELECT count(*) FROM numbers").parse::<u64>().unwrap();
    let version = |worker: usize| {
        let stored = StoredCheckpoint::open(&folder.path().join(format!("kept/worker-{worker}/checkpoints")));
        stored.ok().flatten().map_or(0, |stored| stored.version())
    };

    let flags = ["--workers=3", "--copies=2", "--checkpoint-dir=kept"];
    let mut run = Run::start(folder.path(), &numbers_job(&network, &postgres), &flags);
    until("rows and copies", || holds(rows() > 0 && version(0) > 1, run.read("stderr")));

    network.set_cut(true);
    run.kill_first_worker();
    until("the folder to go", || std::fs::remove_dir_all(folder.path().join("kept/worker-0")));
    let lost = version(1);
    until("worker 0 to run again", || {
        assert!(!run.has_exited(), "{}", run.read("stderr"));
        holds(version(0) > lost + 2 && run.is_at_home(), run.read("stderr"))
    });

    let before = rows();
    network.set_cut(false);
    until("the output to follow", || holds(rows() > before, run.read("stderr")));
    assert_eq!(postgres.run("sql", "SELECT count(*) - count(DISTINCT n) FROM numbers"), "0");
}

#[test]
fn checkpoints_without_the_target_do_not_hide_an_old_copy_of_the_volumes() {
    let postgres = postgres::Server::start();
    let network = Network::default();
    let number = |query: &str| postgres.run("sql", query).parse::<u64>().unwrap_or(0);
    let committed = || number("SELECT checkpoint FROM tiderace_commits");

    let mut pods = pods_with_copies(3);
    pods.set_job(&numbers_job(&network, &postgres));

    let run_and_kill = |pods: &mut Pods| {
        pods.start_all();
        await_copies(pods, 0);
        let before = committed();
        until("more commits", || holds(committed() > before + 3, pods.log(0)));
        for worker in pods.all() {
            pods.kill(worker);
        }
    };

    run_and_kill(&mut pods);
    let volumes = Vec::from_iter(pods.all().map(|worker| (pods.path(worker, "work"), pods.path(worker, "backup"))));
    for (volume, backup) in &volumes {
        assert!(Command::new("cp").arg("-a").arg(volume).arg(backup).status().unwrap().success());
    }

    run_and_kill(&mut pods);
    for (volume, backup) in &volumes {
        std::fs::remove_dir_all(volume).unwrap();
        std::fs::rename(backup, volume).unwrap();
    }

    network.set_cut(true);
    pods.start_all();
    let newest = committed();
    let rows = number("SELECT count(*) FROM numbers");
    pods.await_status(0, |status| status["lastCheckpointVersion"].as_u64() > Some(newest));

    network.set_cut(false);
    pods.exit(0);
    assert!(pods.log(0).contains("its checkpoint directory is an old copy"), "{}", pods.log(0));
    assert_eq!(number("SELECT count(*) FROM numbers"), rows);
}
