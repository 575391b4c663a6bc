//! What can't be followed stops the job, and says why.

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
    let file = server.sql("UPDATE shop.t SET v = 2; FLUSH BINARY LOGS; SHOW BINARY LOG STATUS").concat();
    server.sql(&format!("PURGE BINARY LOGS TO '{}'", file.split('|').next().unwrap()));
    assert_fails(resumed(), "TR-3272", "has purged");
    server.sql("RESET BINARY LOGS AND GTIDS");
    assert_fails(resumed(), "TR-3272", "lacks transactions");
}

#[test]
fn logins_and_certificates_are_checked() {
    let Some(server) = Server::start() else { return };
    server.sql(TABLE);
    let file = |name: &str| server.home.path().join("mysql/data").join(name).display().to_string();
    let (plain, mode) = (", 'jdbc.properties.useSSL' = 'false'", ", 'debezium.database.ssl.mode' = 'verify_ca'");
    let works = |options: &str| await_rows(&copy(&server, options).start().unwrap(), &["1|1"]);
    assert_fails(copy(&server, plain), "TR-3270", "TLS is off");
    works(&format!("{plain}, 'jdbc.properties.allowPublicKeyRetrieval' = 'true'"));
    assert_fails(copy(&server, mode), "TR-3270", "not trusted");
    let ca = format!(", 'ssl.ca' = '{}'", file("ca.pem"));
    assert_fails(copy(&server, &ca), "TR-3270", "mismatch");
    server.sql("ALTER USER reader REQUIRE X509");
    assert_fails(copy(&server, ""), "TR-3270", "Access denied");
    works(&format!("{mode} {ca}, 'ssl.certificate' = '{}', 'ssl.key' = '{}'", file("client-cert.pem"), file("client-key.pem")));
    // MySQL 9 lacks this plugin.
    if server.sql("SELECT version()").concat().starts_with('8') {
        server.script("kill", "");
        server.script("start --mysql-native-password=ON", "");
        server.sql("ALTER USER reader IDENTIFIED WITH mysql_native_password BY 'secret' REQUIRE NONE");
        works(plain);
    }
    server.sql("ALTER USER reader IDENTIFIED BY 'other' REQUIRE NONE");
    assert!(!assert_fails(copy(&server, ""), "TR-3270", "Access denied").contains("secret"));
    assert_fails(copy(&server, ", 'debezium.snapshot.mode' = 'never'"), "TR-3003", "Debezium is not used");
}
