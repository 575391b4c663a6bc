//! `tiderace verify` with jobs that run, and targets that are damaged by hand.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};

use serde_json::{Value, json};

use crate::commands::{assert_refused, command};
use crate::savepoints::{Running, Site};
use crate::workers::postgres::Server;

const LOGIN: &str = "username = 'tiderace', password = 'tiderace'";

fn captured(server: &Server, name: &str, columns: &str) -> String {
    format!(
        "CREATE TABLE {name} ({columns}, PRIMARY KEY (id) NOT ENFORCED) WITH (connector = 'postgres-cdc', hostname = '127.0.0.1',
           port = '{}', {LOGIN}, 'database-name' = 'tiderace', 'schema-name' = 'public', 'table-name' = '{name}', 'slot.name' = 's');",
        server.port
    )
}

fn target(server: &Server, name: &str, columns: &str) -> String {
    let url = format!("jdbc:postgresql://127.0.0.1:{}/tiderace", server.port);
    format!("CREATE TABLE {name} ({columns}) WITH (connector = 'jdbc', url = '{url}', {LOGIN}, 'table-name' = '{name}');")
}

fn start(site: &Site, server: &Server, statements: &str, is_ready: &str) -> Running {
    site.write_sql("job", statements);
    let mut job = site.start("run job.sql --checkpoint-dir state");
    job.until("the first commit", || server.run("sql", &format!("SELECT {is_ready}")) == "t");
    job
}

/// Returns the lines of stdout.
#[track_caller]
fn verify(site: &Site, arguments: &str, exit: i32) -> Vec<Value> {
    let out = command(site, &Vec::from_iter(["verify", "job.sql"].into_iter().chain(arguments.split_whitespace())));
    assert_eq!(out.exit, exit, "{}{}", out.rows, out.notes);
    out.rows.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// For each table: its name and status, and the missing, extra and differing keys.
fn summary(lines: &[Value]) -> Vec<String> {
    let tables = lines.iter().filter(|line| line["event"] == "table");
    let text = |line: &Value| ["table", "status", "missing", "extra", "differing"].map(|key| line[key].to_string()).join(" ");
    tables.map(|line| text(line).replace('"', "")).collect()
}

#[test]
fn damage_is_found_within_little_memory_and_repaired() {
    let server = Server::start();
    let site = Site::new();
    server.run(
        "sql",
        "CREATE TABLE orders (id int PRIMARY KEY, name text); ALTER TABLE orders REPLICA IDENTITY FULL;
         INSERT INTO orders SELECT n, 'name ' || n % 3 FROM generate_series(1, 34000) n;
         CREATE TABLE copy (LIKE orders INCLUDING ALL); CREATE TABLE totals (name text PRIMARY KEY, n bigint)",
    );

    let statements = [
        captured(&server, "orders", "id INT, name STRING"),
        target(&server, "copy", "id INT, name STRING, PRIMARY KEY (id) NOT ENFORCED"),
        target(&server, "totals", "name STRING, n BIGINT, PRIMARY KEY (name) NOT ENFORCED"),
        "CREATE TABLE nowhere (id INT) WITH (connector = 'blackhole'); INSERT INTO nowhere SELECT id FROM orders;
         INSERT INTO copy SELECT * FROM orders; INSERT INTO totals SELECT name, count(*) FROM orders GROUP BY name;"
            .to_owned(),
    ];

    let _job = start(&site, &server, &statements.concat(), "count(*) = 3 FROM totals");
    assert_refused(&command(&site, &["verify", "job.sql", "nowhere"]), "connector 'blackhole' cannot be read by key");
    assert_refused(&command(&site, &["verify", "job.sql", "orders"]), "it writes: copy, nowhere, totals");

    server
        .run("sql", "DELETE FROM copy WHERE id = 5; INSERT INTO copy VALUES (0, 'x'); UPDATE copy SET name = NULL WHERE id = 7");

    // The hashes of 32,768 rows fit into this memory.
    let lines = verify(&site, "--memory 8Mi --repair --checkpoint-dir state --wait 100ms", 0);
    assert_eq!(summary(&lines), ["copy different 1 1 1", "totals equal 0 0 0", "nowhere skipped 0 0 0", "copy equal 0 0 0"]);
    assert_eq!((&lines[3]["rows"], &lines[4]["rows"]), (&json!(34000), &json!(3)));

    let keys = Vec::from_iter(lines[..3].iter().map(|line| json!([line["kind"], line["key"]["id"], line["columns"]])));
    let differing = json!(["differing", "7", {"name": {"expected": "name 1", "found": null}}]);
    assert_eq!(keys, [json!(["missing", "5", {}]), json!(["extra", "0", {}]), differing]);
    assert_eq!(server.run("sql", "SELECT count(*) FROM orders FULL JOIN copy USING (id, name)"), "34000");
}

#[test]
fn values_are_compared_as_the_target_stores_them() {
    let server = Server::start();
    let site = Site::new();
    server.run(
        "sql",
        r#"CREATE TABLE fine (id numeric(6, 2) PRIMARY KEY, at timestamp, x float8, y float8, c text, u text, j text, i text);
           ALTER TABLE fine REPLICA IDENTITY FULL;
           INSERT INTO fine VALUES
             (1.25, '2026-01-01 10:00:00.5', 0.1234567890123, 'NaN', 'a ', upper(gen_random_uuid()::text), '{"b":1e2, "a":[]}', '60 min'),
             (-1.25, '1999-01-01 10:00:00.5', 'NaN', '-0', NULL, NULL, NULL, NULL);
           CREATE TABLE coarse (id numeric(6, 1) PRIMARY KEY, at timestamp(0), x float4, y float8, c char(5), u uuid, j jsonb, i interval)"#,
    );

    let columns = "id DECIMAL(6, 2), at TIMESTAMP(6), x DOUBLE, y DOUBLE, c STRING, u STRING, j STRING, i STRING";
    let coarse = target(&server, "coarse", &format!("{columns}, PRIMARY KEY (id) NOT ENFORCED"));
    let statements = format!("{} {coarse} INSERT INTO coarse SELECT * FROM fine;", captured(&server, "fine", columns));
    let _job = start(&site, &server, &statements, "count(*) = 2 FROM coarse");
    let lines = verify(&site, "--wait 10ms", 0);
    assert_eq!(lines[0]["notes"], json!(["column `i` is not compared, as the target may change its values"]));

    server.run(
        "sql",
        r#"UPDATE coarse SET at = at + '1 s', x = 0.12345, c = 'b', u = gen_random_uuid(), j = '{"a": []}' WHERE id > 0"#,
    );

    let lines = verify(&site, "--wait 10ms", 1);
    let mut columns = Vec::from_iter(lines[0]["columns"].as_object().unwrap().keys());
    columns.sort();
    assert_eq!(columns, ["at", "c", "j", "u", "x"]);
}

#[test]
fn later_rounds_keep_the_suspects_that_a_source_cannot_be_asked_for() {
    let server = Server::start();
    let site = Site::new();
    server.run(
        "sql",
        "CREATE TABLE t (id int PRIMARY KEY, at timestamp); ALTER TABLE t REPLICA IDENTITY FULL;
         INSERT INTO t SELECT n, TIMESTAMP '2026-01-01 00:00:00.25' + n * INTERVAL '1 s' FROM generate_series(1, 9) n;
         CREATE TABLE one (id int PRIMARY KEY); CREATE TABLE two (LIKE one INCLUDING ALL);
         CREATE TABLE shifted (LIKE one INCLUDING ALL); CREATE TABLE seconds (at timestamp(0) PRIMARY KEY)",
    );

    let statements = [
        captured(&server, "t", "id INT, at TIMESTAMP(0)"),
        ["one", "two", "shifted"].map(|name| target(&server, name, "id INT, PRIMARY KEY (id) NOT ENFORCED")).concat(),
        target(&server, "seconds", "at TIMESTAMP(0), PRIMARY KEY (at) NOT ENFORCED"),
        "INSERT INTO one SELECT id FROM t; INSERT INTO two SELECT id FROM t; INSERT INTO shifted SELECT id + 100 FROM t;
         INSERT INTO seconds SELECT at FROM t;"
            .to_owned(),
    ];
    let _job = start(&site, &server, &statements.concat(), "count(*) = 9 * 9 * 9 * 9 FROM one, two, shifted, seconds");
    server.run(
        "sql",
        "DELETE FROM one WHERE id = 1; DELETE FROM two WHERE id = 2; DELETE FROM shifted WHERE id = 103;
         DELETE FROM seconds WHERE at = '2026-01-01 00:00:04'",
    );

    // A truncated key, a computed one, and tables that need different rows of one source.
    for tables in ["seconds", "shifted", "one two", "one shifted"] {
        let expected = Vec::from_iter(tables.split(' ').map(|table| format!("{table} different 1 0 0")));
        assert_eq!(summary(&verify(&site, &format!("{tables} --wait 1ms"), 1)), expected);
    }
}

#[cfg(feature = "full")]
#[test]
fn a_copied_database_is_compared_with_its_source() {
    let server = Server::start();
    let site = Site::new();
    server.run(
        "sql",
        "CREATE TABLE a (id int PRIMARY KEY, n numeric); INSERT INTO a VALUES (1, 1), (2, 2); CREATE TABLE b (LIKE a INCLUDING ALL);
         INSERT INTO b TABLE a; ALTER TABLE a REPLICA IDENTITY FULL",
    );

    let statements = format!(
        "CREATE CATALOG ice WITH ('type' = 'iceberg', 'catalog-type' = 'hadoop', 'warehouse' = 'ice');
         CREATE CATALOG pg WITH ('type' = 'jdbc', 'base-url' = 'jdbc:postgresql://127.0.0.1:{}', 'default-database' = 'tiderace', {LOGIN});
         CREATE DATABASE ice.copy AS DATABASE pg.tiderace INCLUDING ALL TABLES /*+ OPTIONS('slot.name' = 's', 'schema-name' = 'public') */;",
        server.port
    );
    site.write_sql("job", &statements);

    let mut job = site.start("run job.sql --checkpoint-dir state");
    job.until("equal tables", || command(&site, &["verify", "job.sql", "--wait", "1ms"]).exit == 0);
    job.stop();

    let flags = "--checkpoint-dir state --wait 1ms";
    server.run(
        "sql",
        "CREATE UNLOGGED TABLE c (id int PRIMARY KEY); CREATE TABLE d (id int PRIMARY KEY);
         ALTER TABLE a ALTER id TYPE bigint, ADD more int, ADD twice int GENERATED ALWAYS AS (id * 2) STORED",
    );

    let omissions = Value::from_iter(verify(&site, flags, 4).iter().map(|line| line["omissions"].clone()));
    let of_a = [
        "column `twice` is not copied: the job cannot read it",
        "column `id` is now BIGINT, but the job reads it as INT",
        "column `more` is not copied: the job has not taken it up",
    ];

    let of_c = ["table `pg.tiderace.c` is not copied: only logged tables can be captured"];
    assert_eq!(omissions, json!([of_a, [], of_c, ["table `pg.tiderace.d` is not copied: the job has not taken it up"]]));
    assert_eq!(summary(&verify(&site, &format!("b {flags}"), 0)), ["ice.copy.b equal 0 0 0"]);

    server.run("sql", "DELETE FROM b WHERE id = 1; UPDATE b SET n = 2.0; INSERT INTO b VALUES (3); DROP TABLE c, d");
    assert_eq!(summary(&verify(&site, flags, 1)), ["ice.copy.a inconclusive 0 0 0", "ice.copy.b different 1 1 1"]);
    assert_refused(
        &command(&site, &Vec::from_iter(format!("verify job.sql b --repair {flags}").split(' '))),
        "at its next start",
    );
}

#[test]
fn neither_rejected_rows_nor_a_stopped_job_pass() {
    let server = Server::start();
    let site = Site::new();
    server.run(
        "sql",
        "CREATE TABLE t (id int PRIMARY KEY, n bigint); ALTER TABLE t REPLICA IDENTITY FULL; CREATE TABLE enough ();
         INSERT INTO t VALUES (1, 0), (2, 5000000000); CREATE TABLE copy (LIKE t INCLUDING ALL)",
    );

    let tables =
        captured(&server, "t", "id INT, n INT") + &target(&server, "copy", "id INT, n INT, PRIMARY KEY (id) NOT ENFORCED");
    let statements = format!("SET 'on_error' = 'skip'; {tables} INSERT INTO copy SELECT * FROM t;");
    let job = start(&site, &server, &statements, "count(*) = 1 FROM copy");
    let lines = verify(&site, "--wait 1ms", 4);
    assert_eq!((summary(&lines).concat().as_str(), &lines[0]["rejected"]), ("copy inconclusive 0 0 0", &json!(1)));

    job.stop();
    server.run("sql", "DELETE FROM t WHERE id = 2; UPDATE t SET n = 1");

    let load = server.spawn(
        "sql",
        "DO $$ BEGIN WHILE NOT EXISTS (TABLE enough) LOOP UPDATE t SET n = n + 1; COMMIT; PERFORM pg_sleep(0.005); END LOOP; END $$",
    );
    crate::savepoints::until("the load", || server.run("sql", "SELECT n > 1 FROM t") == "t");

    let lines = verify(&site, "--wait 10ms", 1);
    server.run("sql", "INSERT INTO enough DEFAULT VALUES");
    assert!(load.wait_with_output().unwrap().status.success());
    assert_eq!((summary(&lines).concat().as_str(), &lines[0]["key"]["id"]), ("copy different 0 0 1", &json!("1")));
}

#[test]
fn output_that_is_not_committed_yet_is_waited_for() {
    let server = Server::start();
    let site = Site::new();
    server.run(
        "sql",
        "CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1); CREATE TABLE copy (LIKE t INCLUDING ALL);
         ALTER TABLE t REPLICA IDENTITY FULL; CREATE TABLE enough ()",
    );

    let tables = captured(&server, "t", "id INT") + &target(&server, "copy", "id INT, PRIMARY KEY (id) NOT ENFORCED");
    let _job = start(&site, &server, &(tables + "INSERT INTO copy SELECT * FROM t;"), "count(*) = 1 FROM copy");
    let lock = server.spawn(
        "sql",
        "DO $$ BEGIN LOCK copy IN SHARE MODE; WHILE NOT EXISTS (TABLE enough) LOOP PERFORM pg_sleep(0.02); END LOOP; END $$",
    );
    let await_lock = |which: &str| {
        let query = format!("SELECT count(*) FROM pg_locks WHERE relation = 'copy'::regclass AND {which}");
        crate::savepoints::until(which, || server.run("sql", &query) != "0");
    };
    await_lock("mode = 'ShareLock' AND granted");
    server.run("sql", "INSERT INTO t VALUES (2)");
    await_lock("NOT granted");

    let mut verifying = site.start("verify job.sql --checkpoint-dir state --wait 1ms");
    crate::savepoints::until("its wait", || verifying.has_exited() || verifying.notes().contains("to commit what it has read"));
    server.run("sql", "INSERT INTO enough DEFAULT VALUES");
    assert!(lock.wait_with_output().unwrap().status.success());
    verifying.succeeds();
}

#[test]
fn under_load_only_real_damage_is_reported() {
    let server = Server::start();
    let site = Site::new();
    server.run(
        "sql",
        "CREATE TABLE busy (id int PRIMARY KEY, n bigint); ALTER TABLE busy REPLICA IDENTITY FULL; CREATE TABLE enough ();
         INSERT INTO busy SELECT n, 0 FROM generate_series(0, 999) n; CREATE TABLE copy (LIKE busy INCLUDING ALL)",
    );

    let columns = "id INT, n BIGINT, PRIMARY KEY (id) NOT ENFORCED";
    let mut statements = captured(&server, "busy", "id INT, n BIGINT") + &target(&server, "copy", columns);
    statements += "INSERT INTO copy SELECT * FROM busy;";

    if cfg!(feature = "full") {
        statements += &format!(
            "CREATE TABLE lake ({columns}) WITH (connector = 'iceberg', 'catalog-type' = 'hadoop', warehouse = '{}');
             INSERT INTO lake SELECT * FROM busy;",
            site.path("warehouse").display()
        );
    }

    let _job = start(&site, &server, &statements, "count(*) = 1000 FROM copy");
    // Counters, keys that flip between two values, and keys that come and go.
    let load = server.spawn(
        "sql",
        "DO $$ DECLARE i int := 0; BEGIN WHILE NOT EXISTS (TABLE enough) LOOP i := i + 1;
           UPDATE busy SET n = n + 1 WHERE id IN (0, i % 300); UPDATE busy SET n = 1 - n WHERE id = 300 + i % 20;
           INSERT INTO busy VALUES (1000 + i, 0); DELETE FROM busy WHERE id = 950 + i AND id >= 1000;
           COMMIT; PERFORM pg_sleep(0.005);
         END LOOP; END $$",
    );
    crate::savepoints::until("the load", || server.run("sql", "SELECT count(*) > 1000 FROM copy") == "t");
    server.run("sql", "UPDATE copy SET n = -1 WHERE id = 900");

    let lines = verify(&site, "--checkpoint-dir state --wait 500ms", 1);
    server.run("sql", "INSERT INTO enough DEFAULT VALUES");
    assert!(load.wait_with_output().unwrap().status.success());

    // By chance, each busy key may match in some round.
    let lake = if lines[lines.len() - 1]["changing"] == 0 { "lake equal 0 0 0" } else { "lake inconclusive 0 0 0" };
    assert_eq!(summary(&lines), ["copy different 0 0 1", lake][..1 + usize::from(cfg!(feature = "full"))]);
    assert!(lines[0]["key"]["id"] == "900" && lines[1]["changing"] != 0, "{lines:?}");
}

#[test]
fn a_result_that_cannot_be_recomputed_comes_from_the_checkpoint_and_has_metrics() {
    let server = Server::start();
    let mut site = Site::new();
    server.run("sql", "CREATE TABLE counts (k bigint PRIMARY KEY, n bigint); CREATE TABLE copies (LIKE counts INCLUDING ALL)");

    let tables = ["counts", "copies"].map(|name| target(&server, name, "k BIGINT, n BIGINT, PRIMARY KEY (k) NOT ENFORCED"));
    let inserts =
        "INSERT INTO counts SELECT id % 10, count(*) + 1 FROM ids GROUP BY id % 10; INSERT INTO copies SELECT id, 1 FROM ids;";
    site.feed();

    let _job = start(&site, &server, &(tables.concat() + inserts), "sum(n) = 110 FROM counts");
    fs::remove_file(site.path("in/0.csv")).unwrap();
    assert_refused(&command(&site, &["verify", "job.sql"]), "there is no checkpoint to take the result from");

    let lines = verify(&site, "--checkpoint-dir state", 0);
    assert_eq!(summary(&lines), ["counts equal 0 0 0", "copies skipped 0 0 0"]);
    assert!(lines[1]["reason"].as_str().unwrap().contains("no state lists the rows of `ids`; name the table"), "{lines:?}");
    assert_refused(&command(&site, &["verify", "job.sql", "copies", "--checkpoint-dir", "state"]), "TR-4016");

    let port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
    let flags = format!("--every 100ms --wait 10ms --listen-address 127.0.0.1 --metrics-port {port}");
    let mut schedule = site.start(&format!("verify job.sql --checkpoint-dir state {flags}"));

    let scrape = || {
        let mut socket = TcpStream::connect(("127.0.0.1", port))?;
        let mut page = String::new();
        socket.write_all(b"GET /metrics HTTP/1.0\r\n\r\n")?;
        socket.read_to_string(&mut page).map(|_| page)
    };

    let has = |line: &str| scrape().is_ok_and(|page| page.contains(line));
    schedule.until("a first result", || has("tiderace_verify_rows{table=\"counts\"} 10\n"));
    server.run("sql", "DELETE FROM counts WHERE k < 2");
    schedule.until("the damage", || has("tiderace_verify_differences{kind=\"missing\",table=\"counts\"} 2\n"));

    let guide = fs::read_to_string(crate::root().join("docs/guide/verify.md")).unwrap();
    for name in scrape().unwrap().lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next()) {
        assert!(guide.contains(&format!("`{name}`")), "the guide lacks {name}");
    }
    assert_eq!(summary(&verify(&site, "counts --checkpoint-dir state --repair --wait 300ms", 0))[1], "counts equal 0 0 0");
}
