//! MySQL's source and sink on three real processes, which are killed while the tables change.

#[path = "../../../../engine/connectors/mysql/tests/it/server.rs"]
pub(crate) mod server;

use std::collections::BTreeMap;

use serde_json::Value;
use tiderace_testing::rounds;

use super::pods::Pods;
use super::{FAST_CHECKPOINTS, holds, lines, until};
use server::Server;

#[test]
fn transfers_stay_whole_and_count_once_after_kills() {
    let Some(server) = Server::start() else { return };
    server.sql(
        "USE shop; CREATE TABLE a (id INT PRIMARY KEY, n BIGINT); CREATE TABLE b LIKE a;
         INSERT INTO a WITH RECURSIVE s(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM s WHERE i < 900) SELECT i, 10 FROM s;
         INSERT INTO b SELECT id, -n FROM a",
    );

    let mut pods = Pods::new(3);
    let [a, b] = ["a", "b"].map(|name| server.table(name, "id INT, n BIGINT", ", 'scan.incremental.snapshot.chunk.size' = '5'"));
    let out = pods.root().join("out");
    let select = "SELECT sum(n), sum(abs(n)) FROM (SELECT n FROM a UNION ALL SELECT n FROM b) u";
    pods.set_job(&format!(
        "{FAST_CHECKPOINTS} {a} {b}
         CREATE TABLE o (balance BIGINT, volume BIGINT) WITH (connector = 'filesystem', path = '{}', format = 'debezium-json');
         INSERT INTO o {select};",
        out.display()
    ));

    let net_rows = || {
        let mut rows = BTreeMap::new();
        for change in lines(&out).iter().map(|line| serde_json::from_str::<Value>(line).unwrap()) {
            for (row, weight) in [(&change["before"], -1), (&change["after"], 1)] {
                *rows.entry(format!("{}|{}", row["balance"], row["volume"])).or_insert(0) += weight;
            }
        }
        rows.retain(|row, count| *count != 0 && row != "null|null");
        rows
    };

    let transfer = |round: usize| {
        let one = format!(
            "BEGIN; UPDATE a SET n = n + 1 WHERE id % 7 = {round}; UPDATE b SET n = n - 1 WHERE id % 7 = {round}; COMMIT;"
        );
        server.sql(&format!("USE shop; {} {select}", one.repeat(20))).concat()
    };

    // The number of changes whose balance is not 0.
    let mut of_snapshot = None;
    pods.start_all();

    for (round, victim) in [0, 2, 0].into_iter().enumerate() {
        transfer(round);
        pods.kill(victim);
        pods.start(victim);
        let expected = BTreeMap::from([(transfer(round + 3), 1)]);
        until("the totals", || holds(net_rows() == expected, pods.log(0)));
        let count = lines(&out)
            .iter()
            .filter(|line| line.matches(r#""balance":"#).count() > line.matches(r#""balance":0,"#).count())
            .count();
        assert_eq!(count, *of_snapshot.get_or_insert(count), "a row shows a part of a transaction");
    }
}

#[test]
fn sinks_equal_the_batch_answer_after_kills() {
    const QUERIES: [&str; 3] = [
        "SELECT id, v FROM t WHERE k > 0",
        "SELECT k AS id, sum(v) AS v FROM t GROUP BY k",
        "SELECT id, 0 AS v FROM t WHERE v = 0 UNION ALL SELECT k, 0 FROM t WHERE v = 1",
    ];

    let Some(server) = Server::start() else { return };
    server.sql(
        "USE shop; CREATE TABLE t (id INT PRIMARY KEY, k INT, v BIGINT); GRANT ALL ON shop.* TO reader;
         CREATE TABLE targets (target VARCHAR(20) COLLATE utf8mb4_0900_bin, id INT, v BIGINT, PRIMARY KEY (target, id))",
    );

    let mut job = format!("{FAST_CHECKPOINTS} {}", server.table("t", "id INT, k INT, v BIGINT", ""));
    let mut answers = Vec::new();
    for (sink, options) in [("once", ""), ("buffered", ", 'sink.buffer-flush.interval' = '50 ms'")] {
        for (at, query) in QUERIES.iter().enumerate() {
            let answer = format!("SELECT '{sink}{at}', id, v FROM ({query}) q");
            job += &format!(
                "CREATE TABLE {sink}{at} (target STRING, id INT, v BIGINT, PRIMARY KEY (target, id) NOT ENFORCED) WITH (connector = 'jdbc',
                   url = 'jdbc:mysql://127.0.0.1:{}/shop', username = 'reader', password = 'secret', 'table-name' = 'targets' {options});
                 INSERT INTO {sink}{at} {answer};",
                server.port
            );
            answers.push(answer);
        }
    }

    // Over so few values that many changes undo each other.
    let mut seed = 1_u64;
    let mut change = || {
        let mut below = |limit: u64| {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (seed >> 33) % limit
        };
        let one = |_| match (below(4), below(16), below(16), below(8), below(2)) {
            (0 | 1, id, _, k, v) => format!("INSERT INTO t VALUES ({id}, {k}, {v}) ON DUPLICATE KEY UPDATE v = {v};"),
            (2, id, _, k, _) => format!("DELETE FROM t WHERE id = {id} OR k = {k};"),
            (_, id, other, ..) => format!("UPDATE IGNORE t SET id = {other} WHERE id = {id};"),
        };
        server.sql(&format!("USE shop; {}", String::from_iter((0..60).map(one))));
    };

    let mut pods = Pods::new(3);
    pods.set_job(&job);
    pods.start_all();

    for (round, victim) in [1, 0, 2, 0, 0, 1].into_iter().take(rounds(3, 6)).enumerate() {
        change();
        // A row that no earlier run has written shows that this one has caught up.
        server.sql(&format!("INSERT INTO shop.t VALUES (100 + {round}, 100 + {round}, 1)"));
        let expected = server.sql(&format!("USE shop; {} ORDER BY 1, 2", answers.join(" UNION ")));
        until("the targets", || holds(server.sql("SELECT * FROM shop.targets ORDER BY 1, 2") == expected, pods.log(0)));

        if round + 1 < rounds(3, 6) {
            change();
            pods.kill(victim);
            change();
            pods.start(victim);
        }
    }
}
