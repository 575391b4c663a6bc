//! A source that can't go on is read again, and its copy reconciled.

use tiderace_engine::embed::PipelineBuilder;

use crate::job;
use crate::running::{assert_fails, await_failure, await_rows, crash, until};
use crate::server::Server;

/// Copies `t`, and has its totals as the answer.
fn copy(server: &Server, request: Option<(&str, &str)>) -> PipelineBuilder {
    let columns = "id INT PRIMARY KEY NOT ENFORCED, v INT";
    let tables = format!(
        "{} CREATE TABLE copy ({columns}) WITH (connector = 'jdbc', url = 'jdbc:mysql://127.0.0.1:{}/shop', username = 'writer',
           password = 'secret', 'table-name' = 'copy'); INSERT INTO copy SELECT * FROM t;",
        server.table("t", columns, ""),
        server.port
    );

    let job = job(&tables, "SELECT count(*) AS n, sum(v) AS v FROM t").checkpoints(server.home.path().join("state"));
    request.into_iter().fold(job, |job, (key, value)| job.setting(key, value))
}

#[test]
fn a_truncated_table_and_a_purged_log_are_followed_by_a_new_snapshot() {
    let Some(server) = Server::start() else { return };
    server.sql(
        "USE shop; CREATE USER writer IDENTIFIED BY 'secret'; GRANT ALL ON shop.* TO writer;
         CREATE TABLE t (id INT PRIMARY KEY, v INT); CREATE TABLE copy LIKE t; INSERT INTO t VALUES (1, 1), (2, 2), (3, 3)",
    );

    let await_copy = |running: &tiderace_engine::Pipeline| {
        await_rows(running, &server.sql("SELECT count(*), sum(v) FROM shop.t"));
        let expected = server.sql("TABLE shop.t ORDER BY id");
        until(|| server.sql("TABLE shop.copy ORDER BY id"), |rows| *rows == expected);
    };

    let running = copy(&server, None).start().unwrap();
    await_copy(&running);
    server.sql("TRUNCATE shop.t; INSERT INTO shop.t VALUES (2, 20), (4, 4)");
    await_failure(running, "TR-3273", "was truncated");

    let truncated = || copy(&server, Some(("resync.t", "1")));
    crash(truncated().start().unwrap());

    let running = truncated().start().unwrap();
    await_copy(&running);
    server.sql("INSERT INTO shop.t VALUES (5, 5)");
    await_copy(&running);
    running.stop().unwrap();
    drop(running);

    // The server purges no file that a connection still reads.
    server.script("kill", "");
    server.script("start", "");

    server.sql("DELETE FROM shop.t WHERE id = 4");
    server.purge_log();
    assert_fails(truncated(), "TR-3272", "has purged");

    let running = copy(&server, Some(("resync", "1"))).start().unwrap();
    await_copy(&running);
    server.sql("UPDATE shop.t SET v = v + 1");
    await_copy(&running);
}
