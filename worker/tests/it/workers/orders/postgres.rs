//! A `postgres-cdc` job is edited and rolled back, and starts while its server is down.

use serde_json::json;

use super::super::postgres::Server;
use super::super::{FAST_CHECKPOINTS, holds, until};
use super::{Deployment, assert_says};

const QUERY: &str = "SELECT k, sum(v) FROM t GROUP BY k";

struct Database(Server);

impl Database {
    fn start() -> Self {
        let server = Server::start();
        server.run(
            "sql",
            "CREATE TABLE t (id serial PRIMARY KEY, k int, v bigint); ALTER TABLE t REPLICA IDENTITY FULL;
             CREATE TABLE totals (k int PRIMARY KEY, total bigint)",
        );
        Self(server)
    }

    fn job(&self, query: &str) -> String {
        let port = self.0.port;
        let login = "'username' = 'tiderace', 'password' = 'tiderace'";
        format!(
            "{FAST_CHECKPOINTS}
             CREATE TABLE t (id INT, k INT, v BIGINT) WITH ('connector' = 'postgres-cdc', 'hostname' = '127.0.0.1', 'port' = '{port}',
               {login}, 'database-name' = 'tiderace', 'schema-name' = 'public', 'table-name' = 't', 'slot.name' = 'totals');
             CREATE TABLE totals (k INT, total BIGINT, PRIMARY KEY (k) NOT ENFORCED)
               WITH ('connector' = 'jdbc', 'url' = 'jdbc:postgresql://127.0.0.1:{port}/tiderace', {login}, 'table-name' = 'totals');
             INSERT INTO totals {query};"
        )
    }

    fn write(&self) {
        let changes =
            "INSERT INTO t (k, v) SELECT n % 5, n FROM generate_series(1, 20) n; UPDATE t SET v = v + 1 WHERE id % 3 = 0;
                       DELETE FROM t WHERE id = (SELECT min(id) FROM t)";
        self.0.run("sql", changes);
    }

    /// Changes some rows, and waits until the target has PostgreSQL's own answer.
    #[track_caller]
    fn make_progress(&self) {
        self.write();
        let expected = self.0.run("sql", &format!("{QUERY} ORDER BY k"));
        until("the totals", || {
            let found = self.0.run("sql", "TABLE totals ORDER BY k");
            holds(found == expected, (found, &expected))
        });
    }
}

#[test]
fn a_capture_is_edited_and_rolled_back() {
    let database = Database::start();
    let mut job = Deployment::new();
    let first = database.job(QUERY);
    let filtered = database.job("SELECT k, sum(v) FROM t WHERE k >= 0 GROUP BY k");
    database.write();
    job.change(&first, (1, 1), "KeepOrEmpty");

    let having = database.job(&format!("{QUERY} HAVING sum(v) > 0"));
    for (sql, cores) in [(&having, 1), (&first, 1), (&first, 2)] {
        database.make_progress();
        database.write();
        assert_says(&job.change(sql, (1, cores), "Keep"), "Checkpoint", "resumed");
    }
    database.make_progress();
    assert!(!job.pods.log(0).contains("taking over an existing replication slot"));

    // The totals can't be rebuilt with a filter before them. The refusal leaves the slot alone.
    job.drain();
    assert!(job.refusal(&filtered, json!({"state": "Keep"})).starts_with("TR-4002"));

    database.write();
    assert_says(&job.change(&first, (1, 1), "Keep"), "Checkpoint", "resumed");
    database.make_progress();

    // A job that starts empty advances the slot, so the way back is another snapshot.
    for sql in [&filtered, &first] {
        job.drain();
        let started = job.change(sql, (1, 1), "KeepOrEmpty");
        assert_says(&started, "Empty", "started without the state");
        assert!(started["advice"].as_str().unwrap().contains("keep the rows that were deleted at the source"), "{started}");
        assert!(!started["message"].as_str().unwrap().contains("Rewind"), "a slot cannot go back: {started}");
        database.make_progress();
    }

    // The advice leads to a target without the deleted key.
    job.drain();
    database.0.run("sql", "DELETE FROM t WHERE k = 0; CREATE TABLE fresh (LIKE totals INCLUDING ALL)");

    let moved = first.replace("'table-name' = 'totals'", "'table-name' = 'fresh'");
    assert_says(&job.change(&moved, (1, 1), "Stateless"), "Empty", "started without the state");
    let expected = database.0.run("sql", &format!("{QUERY} ORDER BY k"));
    until("the totals", || holds(database.0.run("sql", "TABLE fresh ORDER BY k") == expected, ()));
}

#[test]
fn a_job_that_has_run_waits_for_its_server_and_a_change_does_not() {
    let database = Database::start();
    let mut job = Deployment::new();
    job.change(&database.job(QUERY), (1, 1), "Keep");
    database.make_progress();
    job.kill();
    database.0.run("stop", "");
    job.pods.start(0);
    let status = job.await_status(0, |status| status["standingStill"].as_str().is_some_and(|why| why.contains("is unavailable")));
    assert_eq!((&status["state"], &status["notices"][0]["condition"]), (&json!("Starting"), &json!("ConnectorWaiting")));
    assert_eq!(["/startupz", "/livez", "/readyz"].map(|probe| job.pods.get(0, probe).0), [200, 200, 503]);
    database.0.run("start", "");
    database.make_progress();
    job.await_status(0, |status| status["state"] == "Running" && status["standingStill"].is_null());

    job.drain();
    database.0.run("stop", "");
    let refusal = job.refusal(&database.job(QUERY), json!({"state": "Keep"}));
    assert!(refusal.starts_with("TR-3006") || refusal.starts_with("TR-3007"), "{refusal}");
}
