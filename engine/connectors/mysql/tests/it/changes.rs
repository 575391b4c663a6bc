//! Each change counts once. The server's own aggregation is the oracle.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tiderace_engine::embed::PipelineBuilder;
use tiderace_testing::rounds;

use crate::job;
use crate::running::{await_rows, await_status, crash, rows, until};
use crate::server::Server;

/// Shows every change that was lost or repeated, which a copy by key would hide.
const TOTALS: &str = "SELECT k, count(*) AS n, sum(v) AS v FROM (SELECT k, v FROM a UNION ALL SELECT k, v FROM b) u GROUP BY k";

/// The key of `b` has another order in the server than its bytes have.
fn fill(server: &Server, count: usize) {
    server.sql(&format!(
        "USE shop; CREATE TABLE a (id BIGINT PRIMARY KEY, k INT, v INT); SET cte_max_recursion_depth = 1000000;
         CREATE TABLE b (name VARCHAR(9), id INT, k INT, v INT, PRIMARY KEY (name, id));
         INSERT INTO a WITH RECURSIVE s(i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM s WHERE i + 1 < {count}) SELECT i, i % 7, 1 FROM s;
         INSERT INTO b SELECT elt(1 + id % 4, 'a', 'B', 'é', 'Z'), id, k, v FROM a"
    ));
}

fn totals(server: &Server, options: &str) -> PipelineBuilder {
    job(&(server.table("a", "k INT, v INT", options) + &server.table("b", "k INT, v INT", options)), TOTALS)
}

fn expected(server: &Server) -> Vec<String> {
    server.sql(&format!("USE shop; INSERT INTO a SELECT min(id) - 1, -1, 1 FROM a; {TOTALS}"))
}

#[test]
fn totals_are_right_after_crashes_during_the_snapshot_under_writes() {
    let Some(server) = Server::start() else { return };
    fill(&server, 1500);

    // Transactions are then in the log for a while before a snapshot sees them.
    server.sql("SET GLOBAL binlog_group_commit_sync_delay = 20000");
    let folder = tempfile::tempdir().unwrap();
    let is_done = AtomicBool::new(false);
    let start = |cores| totals(&server, ", 'scan.incremental.snapshot.chunk.size' = '5'").checkpoints(folder.path()).cores(cores);

    let transaction = |at: usize| {
        let id = at * 611 % 1500;
        let name = ["A", "b", "E", "z"][at % 4];
        format!(
            "BEGIN; UPDATE a SET v = v + 1 WHERE id % 50 = {id} % 50; UPDATE IGNORE a SET id = (id + 700) % 1600 WHERE id = {id};
             UPDATE b SET name = '{name}', v = v - 1 WHERE id % 50 = {id} % 50; DELETE FROM b WHERE id = {id};
             INSERT INTO b VALUES ('{name}', {id}, 3, {at}); {};",
            if at.is_multiple_of(9) { "ROLLBACK" } else { "COMMIT" }
        )
    };

    std::thread::scope(|scope| {
        scope.spawn(|| {
            for first in (0..2000).step_by(50).take_while(|_| !is_done.load(Ordering::Relaxed)) {
                server.sql(&format!("USE shop; {}", String::from_iter((first..first + 50).map(transaction))));
            }
        });

        let crashes = rounds(8, 30);
        for round in 1..=crashes {
            let running = start(1 + round % 3).start().unwrap();
            let count = |row: &String| row.split('|').nth(1).unwrap().parse::<usize>().unwrap();
            until(
                || rows(&running, "answer").iter().map(count).sum::<usize>(),
                |read| *read >= 2700 * round / crashes || running.is_finished(),
            );
            crash(running);
        }

        is_done.store(true, Ordering::Relaxed);
    });

    await_rows(&start(2).start().unwrap(), &expected(&server));
}

#[test]
fn a_transaction_that_exceeds_the_memory_resumes_in_its_middle() {
    let Some(server) = Server::start() else { return };
    fill(&server, 60_000);

    let folder = tempfile::tempdir().unwrap();
    let start = || {
        totals(&server, "")
            .setting("engine.memory", "16 MiB")
            .checkpoint_interval(Duration::from_millis(20))
            .checkpoints(folder.path())
    };

    let mut running = start().start().unwrap();
    await_rows(&running, &expected(&server));
    server.sql("USE shop; BEGIN; UPDATE a SET v = v + 1; UPDATE b SET k = k + 1; UPDATE a SET v = 2 * v; COMMIT");

    let wanted = expected(&server);
    for _ in 0..3 {
        let before = rows(&running, "answer");
        until(|| rows(&running, "answer"), |now| *now != before || now.iter().all(|row| wanted.contains(row)));
        crash(running);
        running = start().start().unwrap();
    }

    await_rows(&running, &wanted);
}

#[test]
fn a_job_outlasts_a_restart_and_goes_on_from_a_promoted_replica() {
    let Some((source, replica)) = Server::start().zip(Server::empty()) else { return };
    fill(&source, 100);
    let folder = tempfile::tempdir().unwrap();
    let running = totals(&source, "").checkpoints(folder.path()).start().unwrap();
    let tag = if source.has_gtid_tags() { ":nightly" } else { "" };
    source.sql(&format!("SET gtid_next = 'AUTOMATIC{tag}'; UPDATE shop.a SET v = 5"));
    await_rows(&running, &expected(&source));
    source.script("kill", "");
    await_status(&running, "which is unavailable");
    source.script("start", "");
    await_rows(&running, &expected(&source));
    running.stop().unwrap();
    drop(running);

    source.sql("UPDATE shop.b SET v = 7");
    replica.sql("SET GLOBAL read_only = ON");
    replica.sql(&format!(
        "CHANGE REPLICATION SOURCE TO SOURCE_HOST = '127.0.0.1', SOURCE_PORT = {}, SOURCE_USER = 'root', SOURCE_AUTO_POSITION = 1,
           SOURCE_SSL = 1; START REPLICA; DO wait_for_executed_gtid_set('{}', 100); STOP REPLICA; SET GLOBAL read_only = OFF;
         DELETE FROM shop.a WHERE id > 50",
        source.port,
        source.sql("SELECT @@gtid_executed").concat()
    ));
    await_rows(&totals(&replica, "").checkpoints(folder.path()).start().unwrap(), &expected(&replica));
}

#[test]
fn each_startup_mode_reads_its_part() {
    let Some(server) = Server::start() else { return };
    server.sql("USE shop; CREATE TABLE t (id INT PRIMARY KEY, v INT); INSERT INTO t VALUES (1, 1), (2, 2)");
    let gtids = server.sql("SELECT @@gtid_executed").concat();
    server.sql("USE shop; UPDATE t SET v = 3 WHERE id = 2");

    let start = |mode: &str| {
        let table = server.table("t", "id INT PRIMARY KEY NOT ENFORCED, v INT", &format!(", 'scan.startup.mode' = {mode}"));
        job(&table, "SELECT * FROM t")
    };
    let snapshot = start("'snapshot'").start().unwrap();
    snapshot.wait().unwrap();
    assert_eq!(rows(&snapshot, "answer"), ["1|1", "2|3"]);

    await_rows(&start("'earliest-offset'").start().unwrap(), &["1|1", "2|3"]);
    await_rows(
        &start(&format!("'specific-offset', 'scan.startup.specific-offset.gtid-set' = '{gtids}'")).start().unwrap(),
        &["2|3"],
    );

    let latest = start("'latest-offset'").start().unwrap();
    until(|| (server.sql("UPDATE shop.t SET v = 7 + (v = 7) WHERE id = 1"), rows(&latest, "answer")).1, |rows| rows.len() == 1);
    server.sql("DELETE FROM shop.t WHERE id = 2; UPDATE shop.t SET id = 4, v = 4");
    await_rows(&latest, &["4|4"]);
}
