//! The HTTP and ClickHouse sinks on real processes: each row has one idempotency key, and is in the table once.

#[path = "../../../../engine/connectors/clickhouse/tests/it/server.rs"]
pub(super) mod clickhouse;
#[allow(dead_code, reason = "the connector's tests use all of it")]
#[path = "../../../../engine/connectors/http/tests/it/server.rs"]
pub(super) mod http;

use std::io::Write;
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::process::Signal;
use serde_json::{Value, json};
use tiderace_testing::rounds;

use super::failover::{ON_S3, await_all_at_home, await_takeover, lose_with_volume, pods_with_s3};
use super::kafka::Broker;
use super::targets::Run;
use super::{FAST_CHECKPOINTS, holds, until};
use clickhouse::{APPENDS, ClickHouse, UPSERTS};
use http::{Request, Server, reply};

/// A receiver of alerts and a table `alerts`, which can take rows without confirming them.
struct Targets {
    receiver: Server,
    is_confirming: Arc<AtomicBool>,
    clickhouse: ClickHouse,
}

impl Targets {
    fn start() -> Self {
        let is_confirming = Arc::new(AtomicBool::new(true));
        let shared = is_confirming.clone();
        let receiver = Server::start(move |_| reply(if shared.load(Ordering::SeqCst) { 200 } else { 504 }, ""));
        Self { receiver, is_confirming, clickhouse: ClickHouse::start() }
    }

    /// Waits until one target has rows of `feed` that it hasn't confirmed.
    fn leave_in_doubt(&self, is_receiver: bool, feed: impl FnOnce(), log: impl Fn() -> String) {
        self.is_confirming.store(!is_receiver, Ordering::SeqCst);
        self.clickhouse.lose("answer", if is_receiver { "" } else { ".`alerts` (" });
        let count = || if is_receiver { self.receiver.requests().len() } else { self.clickhouse.losses() };
        let before = count();
        feed();
        until("unconfirmed rows", || holds(count() > before, log()));
    }

    fn confirm(&self) {
        self.is_confirming.store(true, Ordering::SeqCst);
        self.clickhouse.lose("answer", "");
    }

    /// Waits until both have each payment once, and nothing else.
    fn await_alerts(&self, table: &str, expected: &[(i64, Option<f64>)], log: impl Fn() -> String) {
        let sorted = |rows: Vec<Value>| {
            let mut rows: Vec<_> = rows.iter().map(|row| (row["payment"].as_i64().unwrap(), row["score"].as_f64())).collect();
            rows.sort_by_key(|(payment, _)| *payment);
            rows
        };

        until("the alerts", || {
            let posted = sorted(self.receiver.distinct().iter().map(Request::json).collect());
            let stored = self.clickhouse.sql(&format!("SELECT * FROM {table} FORMAT JSONEachRow"));
            let stored = sorted(stored.lines().map(|line| serde_json::from_str(line).unwrap()).collect());
            holds(posted == expected && stored == expected, (posted.len(), stored.len(), expected.len(), log()))
        });
    }

    /// A job that copies the payments in a folder to both targets, and counts them in `test.counts`.
    fn copying_job(&self, input: &Path) -> String {
        self.clickhouse.sql(&format!(
            "CREATE TABLE test.alerts (payment Int64) {APPENDS}; CREATE TABLE test.counts (k Int64, n Int64, {UPSERTS} ORDER BY k"
        ));
        std::fs::create_dir(input).unwrap();

        let [alerts, counts] = ["alerts", "counts"].map(|table| self.clickhouse.options(table));
        format!(
            "{FAST_CHECKPOINTS}
             CREATE TABLE t (payment BIGINT) WITH (connector = 'filesystem', path = '{}', format = 'csv', 'source.monitor-interval' = '50 ms');
             CREATE TABLE posted (payment BIGINT) WITH (connector = 'http', url = '{}', format = 'json', 'http.sink.writer.request.mode' = 'single');
             CREATE TABLE stored (payment BIGINT) WITH ({alerts}, 'sink.batch-size' = '10');
             CREATE TABLE counts (k BIGINT PRIMARY KEY NOT ENFORCED, n BIGINT) WITH ({counts});
             INSERT INTO posted SELECT * FROM t;
             INSERT INTO stored SELECT * FROM t;
             INSERT INTO counts SELECT payment % 7, count(*) FROM t GROUP BY payment % 7;",
            input.display(),
            self.receiver.url
        )
    }

    fn await_copies(&self, files: i64, log: impl Fn() -> String) {
        self.await_alerts("test.alerts", &Vec::from_iter((0..files * FILE_ROWS).map(|payment| (payment, None))), &log);
        let counts = self.clickhouse.sql("SELECT payment % 7, count() FROM test.alerts GROUP BY 1 ORDER BY 1");
        until("the counts", || holds(self.clickhouse.sql("SELECT k, n FROM test.counts FINAL ORDER BY k") == counts, log()));
    }
}

const FILE_ROWS: i64 = 25;

fn add_file(input: &Path, number: i64) {
    std::fs::write(input.join(".next"), String::from_iter((0..FILE_ROWS).map(|row| format!("{}\n", number * FILE_ROWS + row))))
        .unwrap();
    std::fs::rename(input.join(".next"), input.join(format!("{number}.csv"))).unwrap();
}

#[test]
fn unconfirmed_rows_arrive_once_when_the_publisher_is_lost_or_a_zombie() {
    let Some((_s3, mut pods)) = pods_with_s3(3) else { return };
    let targets = Targets::start();
    let input = pods.root().join("in");
    pods.set_job(&format!("{ON_S3} {}", targets.copying_job(&input)));
    pods.start_all();
    await_all_at_home(&pods);

    for round in 0..4 {
        let is_zombie = round >= 2;
        targets.leave_in_doubt(round % 2 == 0, || add_file(&input, 2 * round), || pods.log(0));
        if is_zombie {
            pods.signal(0, Signal::STOP)
        } else {
            lose_with_volume(&mut pods, 0)
        }
        targets.confirm();

        let host = await_takeover(&pods, 0);
        add_file(&input, 2 * round + 1);
        targets.await_copies(2 * round + 2, || pods.log(host));

        if is_zombie {
            pods.signal(0, Signal::CONT)
        } else {
            pods.start(0)
        }
        await_all_at_home(&pods);
    }

    pods.terminate_all();
    targets.await_copies(8, || pods.log(0));
}

#[test]
fn a_savepoint_repeats_no_rows_and_hides_no_updates() {
    let targets = Targets::start();
    let folder = targets.clickhouse.home.path();
    let input = targets.clickhouse.home.path().join("in");
    let sql = targets.copying_job(&input);
    std::fs::write(folder.join("job.sql"), &sql).unwrap();

    let copy = |file, flags: &str| {
        add_file(&input, file);
        let mut run = Run::start(folder, &format!("run job.sql --cores=1 {flags}"));
        targets.await_copies(file + 1, || run.notes());
        run.end(Signal::TERM);
    };

    let assert_refused = |flags: &str, text: &str| {
        let mut run = Run::start(folder, &format!("run job.sql --restore-from saved {flags}"));
        assert!(!run.wait().success() && run.notes().contains(text), "{}", run.notes());
    };
    copy(0, "--checkpoint-dir a");
    assert!(Run::start(folder, "savepoint a saved").wait().success());
    assert_refused("--checkpoint-dir b", "the HTTP endpoint has no record");

    std::fs::write(
        folder.join("job.sql"),
        sql.replace("'single'", "'single', 'http.sink.header.Idempotency-Key' = '{{payment}}'"),
    )
    .unwrap();

    copy(1, "--checkpoint-dir c --restore-from saved");
    assert_refused("--checkpoint-dir d", "TR-4012");
    assert_refused("--checkpoint-dir e --rewind", "TR-3203");
}

const CARDS: usize = 60;

/// One record for each card, in each minute that has amounts.
fn payments(hour: usize, minutes: &[(usize, Vec<u32>)]) -> String {
    let of_minute = |(minute, amounts): &(usize, Vec<u32>)| {
        let paid = format!("2026-01-01 {hour:02}:{minute:02}:00");
        let record = |card| json!({"id": payment_id(hour, *minute, card), "card": format!("c{card}"), "amount": amounts[card], "paid": paid});
        (0..CARDS).map(|card| format!("{card}\t{}\n", record(card))).collect::<String>()
    };
    minutes.iter().map(of_minute).collect()
}

fn payment_id(hour: usize, minute: usize, card: usize) -> i64 {
    ((hour * 60 + minute) * CARDS + card) as i64
}

fn score(card: usize, amount: f64) -> Option<f64> {
    (!card.is_multiple_of(5)).then_some((amount + card as f64) / 2048.0)
}

#[test]
fn the_fraud_example_gives_each_alert_one_key_and_one_row_under_kills() {
    let targets = Targets::start();
    let mut broker = Broker::start();
    let model = Server::start(|request| {
        let card: usize = request.json()["card"].as_str().unwrap()[1..].parse().unwrap();
        match score(card, request.json()["amount"].as_f64().unwrap()) {
            _ if card.is_multiple_of(7) && request.repeats == 0 => reply(503, ""),
            Some(score) => reply(200, json!({"score": score})),
            None => reply(404, ""),
        }
    });

    let folder = targets.clickhouse.home.path();
    let sql = std::fs::read_to_string(crate::root().join("examples/fraud-alerts.sql")).unwrap();
    targets.clickhouse.sql(&sql[sql.find("CREATE TABLE").unwrap()..sql.find(';').unwrap()].replace("--", ""));
    std::fs::write(folder.join("job.sql"), sql).unwrap();
    broker.create_topics(["payments"]);

    let producer = "ConsoleProducer --topic payments --reader-property parse.key=true --command-property linger.ms=5";
    let mut producer = broker.tool(producer, Stdio::null()).stdin.take().unwrap();
    let command = format!(
        "run job.sql --checkpoint-dir state -D kafka=127.0.0.1:{} -D model={} -D alerts={} -D clickhouse={}",
        broker.port, model.url, targets.receiver.url, targets.clickhouse.url
    );
    let shapes =
        ["--cores=1", "--cores=1 --workers=2", "--cores=1 --workers=3", "--cores=2", "--cores=1 --workers=2", "--cores=2"];
    let mut run = Run::start(folder, &format!("{command} --cores=2"));
    let mut expected = Vec::new();
    let mut seed = 1_u64;

    for (hour, shape) in shapes.iter().take(rounds(2, shapes.len())).enumerate() {
        let mut amount = |_| {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            [1, 2, 3, 4, 4, 50, 600, 900][(seed >> 61) as usize]
        };

        let minutes =
            [0, 1, 2, 3, 4, 5, 6, 7, 8, 20, 21, 22, 23].map(|minute| (minute, Vec::from_iter((0..CARDS).map(&mut amount))));
        for four in minutes.windows(4).filter(|four| four[3].0 - four[0].0 < 10) {
            let (minute, last) = &four[3];
            let cards = (0..CARDS).filter(|card| four[..3].iter().all(|(_, amounts)| amounts[*card] < 5) && last[*card] > 500);
            expected.extend(cards.map(|card| (payment_id(hour, *minute, card), score(card, last[card].into()))));
        }

        // The kill meets unconfirmed alerts and partial matches.
        let mut produce = |minutes: &[_]| producer.write_all(payments(hour, minutes).as_bytes()).unwrap();
        targets.leave_in_doubt(hour % 2 == 0, || produce(&minutes[..6]), || run.notes());
        produce(&minutes[6..]);
        run.end(Signal::KILL);
        targets.confirm();
        run = Run::start(folder, &format!("{command} {shape}"));

        // Moves the watermark of every partition.
        produce(&[(40, vec![50; CARDS])]);
        targets.await_alerts("alerts", &expected, || run.notes());
    }

    run.end(Signal::TERM);
    targets.await_alerts("alerts", &expected, || run.notes());
    assert!(targets.receiver.requests().len() > expected.len() && expected.len() > 20);
}
