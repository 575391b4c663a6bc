//! `mysql-cdc` on three real processes, which are killed while transactions change two tables.

#[path = "../../../../engine/connectors/mysql/tests/it/server.rs"]
mod server;

use std::collections::BTreeMap;

use serde_json::Value;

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
    let (out, select) =
        (pods.root().join("out"), "SELECT sum(n), sum(abs(n)) FROM (SELECT n FROM a UNION ALL SELECT n FROM b) u");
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
