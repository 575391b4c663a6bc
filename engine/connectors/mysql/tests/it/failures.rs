//! What can't be followed stops the job, and says why.

use std::process::Command;

use crate::job;
use crate::running::{assert_fails, await_failure, await_rows};
use crate::server::Server;

const TABLE: &str = "DROP TABLE IF EXISTS shop.t; CREATE TABLE shop.t (id INT AUTO_INCREMENT PRIMARY KEY, v INT, w INT); INSERT INTO shop.t VALUES (1, 1, 1)";

fn copy(server: &Server, options: &str) -> tiderace_engine::embed::PipelineBuilder {
    job(&server.table("t", "id INT, v BIGINT", options), "SELECT * FROM t")
}

#[test]
fn changes_without_rows_in_the_log_stop_the_job_and_others_do_not() {
    let Some(server) = Server::start() else { return };
    for (change, why) in [
        ("TRUNCATE t", "was truncated"),
        ("DROP TABLE t", "was dropped"),
        ("ALTER TABLE t DROP v, ADD v INT", "has lost its column 'v'"),
        ("SET sql_mode = ''; ALTER TABLE t MODIFY v TINYINT", "without a strict sql_mode"),
        ("SET binlog_row_image = MINIMAL; UPDATE t SET v = 9", "binlog_row_image"),
        ("SET binlog_format = STATEMENT; UPDATE t SET v = 9", "binlog_format"),
        ("XA START 'x'; UPDATE t SET v = 9; XA END 'x'; XA PREPARE 'x'; XA ROLLBACK 'x'", "XA transaction"),
    ] {
        server.sql(TABLE);
        let running = copy(&server, "").start().unwrap();
        await_rows(&running, &["1|1"]);
        server.sql(
            "USE shop; ALTER TABLE t DROP w, ADD x TEXT FIRST, MODIFY v BIGINT, MODIFY id BIGINT AUTO_INCREMENT; CREATE TABLE u AS SELECT * FROM t;
             XA START 'u'; DELETE FROM u; XA END 'u'; XA PREPARE 'u'; XA COMMIT 'u'; DROP TABLE u; FLUSH BINARY LOGS;
             XA START 'o'; UPDATE t SET v = 5000000000; XA END 'o'; XA COMMIT 'o' ONE PHASE",
        );

        await_rows(&running, &["1|5000000000"]);
        server.sql(&format!("USE shop; {change}"));
        await_failure(running, "TR-3273", why);
    }
}

#[test]
fn unsuitable_servers_and_tables_are_refused_and_lost_logs_are_noticed() {
    let Some(server) = Server::start() else { return };
    assert_fails(copy(&server, ""), "TR-3270", "shop.t does not exist");

    for (change, why) in [
        ("SET GLOBAL binlog_row_metadata = MINIMAL", "set binlog_row_metadata = 'FULL'"),
        ("SET GLOBAL binlog_row_metadata = FULL; ALTER TABLE t MODIFY id INT, DROP PRIMARY KEY", "has no primary key"),
        ("ALTER TABLE t ENGINE = MyISAM", "another engine"),
    ] {
        server.sql(&format!("USE shop; {TABLE}; {change}"));
        assert_fails(copy(&server, ""), "TR-3271", why);
    }

    server.sql(&format!("{TABLE}; ALTER TABLE shop.t ADD FOREIGN KEY (w) REFERENCES shop.t (id) ON DELETE CASCADE"));
    if server.sql("SHOW VARIABLES LIKE 'innodb_native_foreign_keys'").is_empty() {
        assert_fails(copy(&server, ""), "TR-3271", "foreign key");
    }

    let folder = tempfile::tempdir().unwrap();
    let resumed = || copy(&server, ", 'scan.allow-cascading-keys' = 'true'").checkpoints(folder.path());
    let running = resumed().start().unwrap();
    await_rows(&running, &["1|1"]);
    running.stop().unwrap();
    drop(running);
    server.script("kill", "");
    server.script("start", "");

    server.sql("UPDATE shop.t SET v = 2");
    server.purge_log();
    assert_fails(resumed(), "TR-3272", "has purged");

    server.reset_log();
    assert_fails(resumed(), "TR-3272", "lacks transactions");
}

#[test]
fn a_restored_server_that_has_reused_its_gtids_stops_the_job() {
    let Some(server) = Server::start() else { return };
    let in_home = |command: &str| {
        assert!(Command::new("sh").args(["-c", command]).current_dir(server.home.path()).status().unwrap().success());
    };
    let resumed = |state: &str| copy(&server, "").checkpoints(server.home.path().join(state));
    server.sql(TABLE);
    server.script("kill", "");
    in_home("cp -a mysql/data backup");
    server.script("start", "");

    // The lost transaction reaches one job by the log, and the other by its snapshot.
    let following = resumed("following").start().unwrap();
    await_rows(&following, &["1|1"]);
    server.sql("UPDATE shop.t SET v = 2");

    let stopped = resumed("stopped").start().unwrap();
    await_rows(&stopped, &["1|2"]);
    stopped.stop().unwrap();
    drop(stopped);
    await_rows(&following, &["1|2"]);

    server.script("kill", "");
    in_home("rm -r mysql/data && mv backup mysql/data");
    server.script("start", "");
    server.sql("UPDATE shop.t SET v = 3; UPDATE shop.t SET w = 3");
    await_failure(following, "TR-3272", "is now another transaction");
    assert_fails(resumed("stopped"), "TR-3272", "is now another transaction");
    await_rows(&resumed("stopped").setting("resync.t", "1").start().unwrap(), &["1|3"]);
}

#[test]
fn a_transaction_is_recognized_by_the_time_of_its_first_commit() {
    let Some(server) = Server::start() else { return };
    server.sql(TABLE);

    let tagged = server.has_gtid_tags().then_some("3e11fa47-71ca-11e1-9e33-c80aa9429562:tag");
    for origin in ["3e11fa47-71ca-11e1-9e33-c80aa9429562"].into_iter().chain(tagged) {
        // As a replica applies it, at another time.
        let replay = |original_us: u64| {
            server.reset_log();
            server.sql(&format!("SET gtid_next = '{origin}:1', original_commit_timestamp = {original_us}; BEGIN; COMMIT"))
        };
        let folder = tempfile::tempdir().unwrap();
        let resumed = || copy(&server, "").checkpoints(folder.path());
        replay(1_700_000_000_000_000);
        let first = resumed().start().unwrap();
        await_rows(&first, &server.sql("SELECT id, v FROM shop.t"));
        first.stop().unwrap();
        drop(first);

        replay(1_700_000_000_000_001);
        assert_fails(resumed(), "TR-3272", "is now another transaction");
        replay(1_700_000_000_000_000);
        let expected = server.sql("UPDATE shop.t SET v = v + 1; SELECT id, v FROM shop.t");
        await_rows(&resumed().start().unwrap(), &expected);
    }
}

#[test]
fn a_reorganization_stops_the_job_only_if_it_omits_a_value() {
    let Some(server) = Server::start() else { return };
    server.sql(
        "CREATE TABLE shop.t (id INT PRIMARY KEY, v INT) PARTITION BY LIST (id) (PARTITION a VALUES IN (1, 2));
         INSERT INTO shop.t VALUES (1, 1), (2, 2)",
    );

    let running = copy(&server, "").start().unwrap();
    await_rows(&running, &["1|1", "2|2"]);
    server.sql(
        "USE shop; ALTER TABLE t ADD PARTITION (PARTITION b VALUES IN (3));
         ALTER TABLE t REORGANIZE PARTITION a, b INTO (PARTITION a VALUES IN (1), PARTITION c VALUES IN (2, 3));
         INSERT INTO t VALUES (3, 3)",
    );

    await_rows(&running, &["1|1", "2|2", "3|3"]);
    server.sql("ALTER TABLE shop.t REORGANIZE PARTITION c INTO (PARTITION c VALUES IN (3))");
    await_failure(running, "TR-3273", "its partition 'c' was reorganized");
}

#[test]
fn logins_and_certificates_are_checked() {
    let Some(server) = Server::start() else { return };
    server.sql(TABLE);

    let file = |name: &str| server.home.path().join("mysql/data").join(name).display().to_string();
    let plain = ", 'jdbc.properties.useSSL' = 'false'";
    let mode = ", 'debezium.database.ssl.mode' = 'verify_ca'";
    let works = |options: &str| await_rows(&copy(&server, options).start().unwrap(), &["1|1"]);
    assert_fails(copy(&server, plain), "TR-3270", "TLS is off");

    works(&format!("{plain}, 'jdbc.properties.allowPublicKeyRetrieval' = 'true'"));
    assert_fails(copy(&server, mode), "TR-3270", "not trusted");
    let ca = format!(", 'ssl.ca' = '{}'", file("ca.pem"));
    assert_fails(copy(&server, &ca), "TR-3270", "mismatch");

    server.sql("ALTER USER reader REQUIRE X509");
    assert_fails(copy(&server, ""), "TR-3270", "Access denied");
    works(&format!("{mode} {ca}, 'ssl.certificate' = '{}', 'ssl.key' = '{}'", file("client-cert.pem"), file("client-key.pem")));

    // MySQL 8.4 has this plugin turned off, and 9 lacks it.
    if server.is_version("8.4") {
        server.script("kill", "");
        server.script("start --mysql-native-password=ON", "");
    }
    if server.is_version("8") {
        server.sql("ALTER USER reader IDENTIFIED WITH mysql_native_password BY 'secret' REQUIRE NONE");
        works(plain);
    }

    server.sql("ALTER USER reader IDENTIFIED BY 'other' REQUIRE NONE");
    assert!(!assert_fails(copy(&server, ""), "TR-3270", "Access denied").contains("secret"));
    assert_fails(copy(&server, ", 'debezium.snapshot.mode' = 'never'"), "TR-3003", "Debezium is not used");
}
