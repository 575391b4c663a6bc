//! Each table of a copied database is loaded, altered and paused by itself.

use super::databases::{LAKES, Server, has_text, in_lake, sorted};
use super::{holds, until};
use crate::commands::{assert_refused, command};
use crate::savepoints::{Running, Site};

pub(super) const TO_LAKE: &str = "ice.copy";

pub(super) fn write_job(site: &Site, statements: &str) {
    site.write_sql("job", &format!("SET 'checkpoint.interval' = '300 ms'; {LAKES} {statements}"));
}

pub(super) fn start(site: &Site) -> Running {
    site.start("run job.sql --checkpoint-dir state --cores 2")
}

/// Waits until `read` gives these rows.
#[track_caller]
pub(super) fn await_rows(job: &mut Running, rows: &[impl AsRef<str>], read: impl Fn() -> Vec<String>) {
    let expected = sorted(rows.iter().map(|row| row.as_ref().to_owned()).collect());
    until("the rows", || {
        assert!(!job.has_exited(), "{}", job.notes());
        let found = sorted(read());
        holds(found == expected, (found, &expected, job.notes()))
    });
}

/// The rows of a query in the database `copy`, once that has the table.
pub(super) fn in_database(target: &Server, table: &str, values: &str) -> Vec<String> {
    let columns =
        format!("SELECT 1 FROM information_schema.columns WHERE table_schema IN ('copy', 'public') AND table_name = '{table}'");
    if target.sql_in("copy", &columns).is_empty() {
        return vec!["no table".to_owned()];
    }
    target.sql_in("copy", &format!("SELECT {values} FROM {table}"))
}

/// Chunks of one row stand in for a huge table.
fn other_tables_flow_during_a_load(source: &Server, target: &Server, fill: &str) {
    let site = Site::new();
    source.sql(&format!("CREATE TABLE history (id INT PRIMARY KEY, v INT); {fill}; CREATE TABLE orders (id INT PRIMARY KEY)"));
    let write = |chunk_rows: usize| {
        let hint = format!("/*+ OPTIONS('scan.incremental.snapshot.chunk.size' = '{chunk_rows}') */");
        let copy = format!("CREATE DATABASE db.copy AS DATABASE x.shop INCLUDING ALL TABLES {hint};");
        write_job(&site, &[source.catalog("x"), target.catalog("db"), copy].concat());
    };
    write(1);

    let mut job = start(&site);
    for round in 1..=4 {
        // Keys that were read, are being read and are unread change, and move between these.
        source.sql(&format!(
            "UPDATE history SET v = v + {round} WHERE id % 97 = {round} AND id < 30000; DELETE FROM history WHERE id % 1009 = {round};
             UPDATE history SET id = -id WHERE id % 1013 = {round} AND id > 0; INSERT INTO orders VALUES ({round})"
        ));
        await_rows(&mut job, &[round.to_string()], || in_database(target, "orders", "count(*)"));
        assert_eq!(in_database(target, "history", "count(*)"), ["0"]);
        if round == 2 {
            drop(job);
            job = start(&site);
        }
    }

    drop(job);
    write(8096);
    let sums = "count(*), sum(id), sum(v * (id % 89))";
    await_rows(&mut start(&site), &source.sql(&format!("SELECT {sums} FROM history")), || in_database(target, "history", sums));
}

#[test]
fn other_tables_flow_during_a_load_from_mysql() {
    let Some(mysql) = Server::mysql() else { return };
    let fill = "SET cte_max_recursion_depth = 1000000;
        INSERT INTO history WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 200000) SELECT i, 1 FROM n";
    other_tables_flow_during_a_load(&mysql, &Server::postgres(), fill);
}

#[test]
fn other_tables_flow_during_a_load_from_postgres() {
    let Some(mysql) = Server::mysql() else { return };
    other_tables_flow_during_a_load(&Server::postgres(), &mysql, "INSERT INTO history SELECT generate_series(1, 200000), 1");
}

#[test]
fn a_nullable_column_reads_nothing_again() {
    let Some(mysql) = Server::mysql() else { return };
    for source in [mysql, Server::postgres()] {
        let site = Site::new();
        source.sql("CREATE TABLE t (id INT PRIMARY KEY, v INT); INSERT INTO t VALUES (1, 10), (2, 20)");
        write_job(&site, &source.copy("x", TO_LAKE, "ALL TABLES"));
        let rows = || in_lake(&site, "ice/copy/t", "*");

        let mut job = start(&site);
        await_rows(&mut job, &["1|10", "2|20"], rows);
        source.sql("UPDATE t SET v = 11 WHERE id = 1; ALTER TABLE t ADD a INT; UPDATE t SET a = 5 WHERE id = 2");
        await_rows(&mut job, &["1|11|", "2|20|5"], rows);
        assert!(!job.notes().contains("read again"), "{}", job.notes());
        job.stop();

        source.sql("INSERT INTO t VALUES (3, 30, 6); ALTER TABLE t ADD b INT; UPDATE t SET b = 7 WHERE id = 1");
        let mut job = start(&site);
        await_rows(&mut job, &["1|11||7", "2|20|5|", "3|30|6|"], rows);
        assert!(!job.notes().contains("read again"), "{}", job.notes());

        // The target still has the values of the dropped column.
        source.sql("ALTER TABLE t DROP a; INSERT INTO t VALUES (4, 40, 8)");
        await_rows(&mut job, &["1|11||7", "2|20|5|", "3|30|6|", "4|40||8"], rows);
        source.sql("ALTER TABLE t ADD a INT");
        await_rows(&mut job, &["1|11||7", "2|20||", "3|30||", "4|40||8"], rows);
        job.stop();

        // The log has the values under another name, and the catalog no longer shows the default.
        source.sql("ALTER TABLE t ADD c INT; UPDATE t SET c = 9 WHERE id = 1; ALTER TABLE t RENAME COLUMN c TO d");
        let mut job = start(&site);
        await_rows(&mut job, &["1|9", "2|", "3|", "4|"], || in_lake(&site, "ice/copy/t", "id, d"));
        source.sql("ALTER TABLE t ADD e INT DEFAULT 3; ALTER TABLE t ALTER e DROP DEFAULT");
        await_rows(&mut job, &["3"; 4], || in_lake(&site, "ice/copy/t", "e"));
    }
}

#[test]
fn a_database_gets_a_constant_default_without_a_load() {
    let Some(mysql) = Server::mysql() else { return };
    let postgres = Server::postgres();
    for (source, target, to_text) in [(&mysql, &postgres, "MODIFY n TEXT"), (&postgres, &mysql, "ALTER n TYPE text")] {
        let site = Site::new();
        source.sql("CREATE TABLE t (id INT PRIMARY KEY, v INT); INSERT INTO t VALUES (1, 10), (2, 20)");
        write_job(&site, &(target.catalog("db") + &source.copy("x", "db.copy", "ALL TABLES")));
        let await_table = |job: &mut Running, last_column: &str, values: &str| {
            let exists =
                format!("SELECT 1 FROM information_schema.columns WHERE column_name = '{last_column}' AND table_name = 't'");
            let exists = format!("{exists} AND table_schema IN ('copy', 'public')");
            job.until("the column", || !target.sql_in("copy", &exists).is_empty());
            await_rows(job, &source.sql(&format!("SELECT {values} FROM t")), || in_database(target, "t", values));
        };

        let mut job = start(&site);
        await_table(&mut job, "v", "id, v");
        source.sql("ALTER TABLE t ADD is_new BOOLEAN NOT NULL DEFAULT TRUE; UPDATE t SET is_new = FALSE WHERE id = 2");
        await_table(&mut job, "is_new", "id, CASE WHEN is_new = '1' THEN 1 ELSE 0 END");
        assert!(!job.notes().contains("read again"), "{}", job.notes());
        job.stop();

        // The log has rows without the columns, and the catalog no longer has one of the defaults.
        source.sql(
            "INSERT INTO t VALUES (3, 30, FALSE); UPDATE t SET v = 11 WHERE id = 1;
             ALTER TABLE t ADD n INT DEFAULT -5, ADD price DECIMAL(5, 2) DEFAULT 1.5, ADD state VARCHAR(9) DEFAULT 'new';
             ALTER TABLE t ALTER n SET DEFAULT 6; INSERT INTO t (id, state) VALUES (4, NULL)",
        );
        let mut job = start(&site);
        let values = "id, coalesce(v, 0), n, price, coalesce(state, 'none')";
        await_table(&mut job, "state", values);
        assert!(!job.notes().contains("read again"), "{}", job.notes());

        source.sql(&format!("ALTER TABLE t {to_text}; UPDATE t SET n = 'text' WHERE id = 1"));
        await_table(&mut job, "state", values);
    }
}

#[test]
fn iceberg_3_gets_a_constant_default_without_a_load() {
    let source = Server::postgres();
    let site = Site::new();
    source.sql("CREATE TABLE t (id INT PRIMARY KEY); INSERT INTO t VALUES (1), (2)");
    write_job(&site, &source.copy("x", "ice.copy WITH ('format-version' = '3')", "ALL TABLES"));
    let rows = || in_lake(&site, "ice/copy/t", "*");

    let mut job = start(&site);
    await_rows(&mut job, &["1", "2"], rows);
    source.sql(
        "INSERT INTO t VALUES (3);
         ALTER TABLE t ADD a bool DEFAULT true, ADD b int8 DEFAULT -5, ADD c numeric(5, 2) DEFAULT 1.5, ADD d text DEFAULT '7';
         UPDATE t SET b = NULL WHERE id = 2",
    );
    await_rows(&mut job, &["1|true|-5|1.50|7", "2|true||1.50|7", "3|true|-5|1.50|7"], rows);
    assert!(!job.notes().contains("read again"), "{}", job.notes());

    let filtered = command(&site, &["query", "SELECT sum(id) AS ids FROM 'ice/copy/t' WHERE b = -5", "--format", "csv"]);
    assert_eq!(filtered.rows, "ids\n4\n");
    source.sql("ALTER TABLE t ALTER b TYPE text; UPDATE t SET b = 'x' WHERE id = 1");
    await_rows(&mut job, &["1|x", "2|", "3|-5"], || in_lake(&site, "ice/copy/t", "id, b"));
}

#[test]
fn an_excluded_column_is_not_copied_under_the_name_of_another() {
    let Some(mysql) = Server::mysql() else { return };
    for source in [mysql, Server::postgres()] {
        let site = Site::new();
        let rename = |table: &str, from: &str, to: &str| format!("ALTER TABLE {table} RENAME COLUMN {from} TO {to};");
        for table in ["dropped", "replaced", "swapped"] {
            source.sql(&format!(
                "CREATE TABLE {table} (id INT PRIMARY KEY, hash TEXT, name TEXT); INSERT INTO {table} VALUES (1, 'q7Xk2', 'ada')"
            ));
        }
        write_job(&site, &source.copy("x", TO_LAKE, r"ALL TABLES EXCLUDING COLUMN '.*\.hash'"));
        let rows = |table: &str| in_lake(&site, &format!("ice/copy/{table}"), "*");

        let mut job = start(&site);
        for table in ["dropped", "replaced", "swapped"] {
            await_rows(&mut job, &["1|ada"], || rows(table));
        }
        job.stop();

        source.sql(&format!("ALTER TABLE replaced DROP name; {}", rename("replaced", "hash", "name")));
        source.sql(&[("hash", "x"), ("name", "hash"), ("x", "name")].map(|(from, to)| rename("swapped", from, to)).concat());
        source.sql("ALTER TABLE dropped DROP hash; INSERT INTO dropped VALUES (2, 'ben')");

        let mut job = start(&site);
        await_rows(&mut job, &["1|ada", "2|ben"], || rows("dropped"));
        let notes = job.stop();
        for table in ["replaced", "swapped"] {
            assert!(notes.contains(&format!("`x.shop.{table}` is paused: it may have given an excluded column")), "{notes}");
            assert_eq!(rows(table), ["1|ada"]);
        }
        assert!(!has_text(&site.path(""), "q7Xk2"));
    }
}

#[test]
fn a_new_column_does_not_get_the_values_of_another_with_its_name() {
    let source = Server::postgres();
    let site = Site::new();
    let changes = [
        ("dropped", "ADD q INT; UPDATE t SET q = 7; ALTER TABLE t DROP q; ALTER TABLE t ADD q INT"),
        ("renamed", "ADD q INT; UPDATE t SET q = 7; ALTER TABLE t RENAME q TO r; ALTER TABLE t ADD q INT"),
        ("replaced", "DROP v; ALTER TABLE t ADD v INT, ADD q INT"),
    ];
    let of_table = |table: &str, sql: &str| source.sql(&sql.replace(" t ", &format!(" {table} ")));
    for (table, _) in changes {
        of_table(table, "CREATE TABLE t (id INT PRIMARY KEY, v INT); INSERT INTO t VALUES (1, 10)");
    }
    write_job(&site, &source.copy("x", TO_LAKE, "ALL TABLES"));

    let await_tables = || {
        let mut job = start(&site);
        for (table, _) in changes {
            await_rows(&mut job, &of_table(table, "SELECT * FROM t ORDER BY id"), || {
                in_lake(&site, &format!("ice/copy/{table}"), "*")
            });
        }
        job.stop();
    };
    await_tables();

    for (table, change) in changes {
        of_table(table, &format!("ALTER TABLE t {change}; INSERT INTO t (id) VALUES (2)"));
    }
    await_tables();
}

#[test]
fn a_target_whose_rows_do_not_fit_the_new_type_is_dropped_and_filled_again() {
    let Some(mysql) = Server::mysql() else { return };
    let postgres = Server::postgres();
    for (source, target) in [(&Server::postgres(), &mysql), (&postgres, &postgres)] {
        let site = Site::new();
        source.sql("CREATE TABLE t (id INT PRIMARY KEY, v BIGINT); INSERT INTO t VALUES (1, 86400)");
        write_job(&site, &(target.catalog("db") + &source.copy("x", "db.copy", "ALL TABLES")));

        let mut job = start(&site);
        await_rows(&mut job, &["86400"], || in_database(target, "t", "v"));
        source.sql("ALTER TABLE t ALTER v TYPE date USING to_timestamp(v) AT TIME ZONE 'UTC'");
        job.fails_with(&["TR-3305", "drop or rename"]);

        target.sql_in("copy", "DROP TABLE t");
        await_rows(&mut start(&site), &["1970-01-02"], || in_database(target, "t", "v"));
    }
}

#[test]
fn a_table_that_its_target_refuses_is_paused_alone() {
    let Some(mysql) = Server::mysql() else { return };
    let source = Server::postgres();
    let postgres = Server::postgres();
    for (target, flags) in [(&mysql, "--cores 2"), (&postgres, "--workers 2 --cores 1")] {
        let site = Site::new();
        source.sql(
            "DROP TABLE IF EXISTS pages, times, orders; CREATE TABLE orders (id INT PRIMARY KEY);
             CREATE TABLE pages (id text PRIMARY KEY, v INT); INSERT INTO pages VALUES ('a', 1);
             CREATE TABLE times (id INT PRIMARY KEY, v BIGINT); INSERT INTO times VALUES (1, 86400)",
        );
        write_job(&site, &(target.catalog("db") + &source.copy("x", "db.copy", "ALL TABLES")));
        let start = || site.start(&format!("run job.sql --checkpoint-dir state {flags}"));
        let values = |table: &str| in_database(target, table, "v");
        let add_order = |job: &mut Running, id: u32| {
            source.sql(&format!("INSERT INTO orders VALUES ({id})"));
            await_rows(job, &[id.to_string()], || in_database(target, "orders", "count(*)"));
        };
        let await_pause = |job: &mut Running, table: &str| {
            let warning = format!("`x.shop.{table}` is paused: it was refused by its target");
            until(&warning, || {
                assert!(!job.has_exited(), "{}", job.notes());
                let notes = job.notes();
                holds(notes.contains("TR-3275") && notes.contains(&warning), notes)
            });
        };

        let mut job = start();
        await_rows(&mut job, &["1"], || values("pages"));
        await_rows(&mut job, &["86400"], || values("times"));
        target.sql_in("copy", "ALTER TABLE pages ADD CONSTRAINT is_small CHECK (v < 5)");
        source.sql("INSERT INTO pages VALUES ('b', 2), ('c', 7)");
        await_pause(&mut job, "pages");
        add_order(&mut job, 1);

        source.sql("ALTER TABLE times ALTER v TYPE date USING to_timestamp(v) AT TIME ZONE 'UTC'");
        await_pause(&mut job, "times");
        add_order(&mut job, 2);
        assert_eq!([values("pages"), values("times")], [["1"], ["86400"]]);

        // A request that fails again takes nothing from the target, and a restart doesn't need its table.
        job.stop();
        target.sql_in("copy", "DROP TABLE times");
        site.start("resync state pages").succeeds();
        let mut job = start();
        await_pause(&mut job, "pages");
        add_order(&mut job, 3);
        assert_eq!(values("pages"), ["1"]);

        job.stop();
        source.sql("UPDATE pages SET v = 3 WHERE id = 'c'");
        site.start("resync state pages times").succeeds();
        let mut job = start();
        await_rows(&mut job, &["1", "2", "3"], || values("pages"));
        await_rows(&mut job, &["1970-01-02"], || values("times"));
        add_order(&mut job, 4);
        job.stop();
    }
}

/// Waits until the job has started again without a table, and copies a new row of `orders`.
#[track_caller]
fn await_pause_alone(job: &mut Running, source: &Server, table: &str, orders: impl Fn() -> Vec<String>) {
    let warning = format!("`x.shop.{table}` is paused: it was refused by its target");
    until(&warning, || {
        assert!(!job.has_exited(), "{}", job.notes());
        holds(job.notes().contains(&warning), job.notes())
    });
    source.sql("INSERT INTO orders SELECT max(id) + 1 FROM orders");
    await_rows(job, &source.sql("SELECT id FROM orders"), orders);
}

#[test]
fn a_change_of_one_target_table_pauses_only_that() {
    let Some(mysql) = Server::mysql() else { return };
    let source = Server::postgres();
    let common = ["ALTER TABLE t0 DROP COLUMN v", "TRUNCATE t1", "DROP TABLE t2"];
    let deferred = "ALTER TABLE t3 ADD UNIQUE (v) DEFERRABLE INITIALLY DEFERRED";
    let foreign = "ALTER TABLE t4 ADD FOREIGN KEY (v) REFERENCES orders DEFERRABLE INITIALLY DEFERRED NOT VALID";
    let required = "ALTER TABLE t3 ADD own INT NOT NULL";

    for (target, own) in [(&source, &[deferred, foreign][..]), (&mysql, &[required])] {
        let site = Site::new();
        let changes = Vec::from_iter(common.iter().chain(own));
        source.sql("SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots");
        source.sql("DROP TABLE IF EXISTS orders, t0, t1, t2, t3, t4; CREATE TABLE orders (id INT PRIMARY KEY); INSERT INTO orders VALUES (1)");
        for at in 0..changes.len() {
            source.sql(&format!("CREATE TABLE t{at} (id INT PRIMARY KEY, v INT); INSERT INTO t{at} VALUES (1, 70)"));
        }
        write_job(&site, &(target.catalog("db") + &source.copy("x", "db.copy", "ALL TABLES")));

        let mut job = start(&site);
        for at in 0..changes.len() {
            await_rows(&mut job, &["70"], || in_database(target, &format!("t{at}"), "v"));
        }
        for (at, change) in changes.into_iter().enumerate() {
            target.sql_in("copy", change);
            source.sql(&format!("INSERT INTO t{at} VALUES (2, 70)"));
            await_pause_alone(&mut job, &source, &format!("t{at}"), || in_database(target, "orders", "id"));
        }

        site.start("resync state t0 t1 t2").succeeds();
        for table in ["t0", "t1", "t2"] {
            until(table, || holds(in_database(target, table, "count(*)") == ["2"], job.notes()));
            await_rows(&mut job, &["1|70", "2|70"], || in_database(target, table, "*"));
        }
        job.stop();
    }
}

#[test]
fn a_start_pauses_one_lost_table_but_stops_if_most_are_lost() {
    let source = Server::postgres();
    let site = Site::new();
    for table in ["a", "b", "orders"] {
        source.sql(&format!("CREATE TABLE {table} (id INT PRIMARY KEY); INSERT INTO {table} VALUES (1)"));
    }
    write_job(&site, &source.copy("x", TO_LAKE, "ALL TABLES"));
    let rows = |table: &str| in_lake(&site, &format!("ice/copy/{table}"), "id");
    let rename = |from: &str, to: &str| std::fs::rename(site.path(from), site.path(to)).unwrap();

    let mut job = start(&site);
    for table in ["a", "b", "orders"] {
        await_rows(&mut job, &["1"], || rows(table));
    }
    job.stop();

    rename("ice", "unmounted");
    start(&site).fails_with(&["was dropped or replaced"]);
    drop(std::fs::remove_dir_all(site.path("ice")));
    rename("unmounted", "ice");

    rename("ice/copy/a", "gone");
    let mut job = start(&site);
    await_pause_alone(&mut job, &source, "a", || rows("orders"));
    assert!(!job.notes().contains("`x.shop.b` is paused"), "{}", job.notes());

    rename("ice/copy/b", "gone too");
    source.sql("INSERT INTO b VALUES (2)");
    await_pause_alone(&mut job, &source, "b", || rows("orders"));
}

#[test]
fn a_key_that_cannot_be_copied_pauses_its_table_until_it_is_corrected() {
    let Some(mysql) = Server::mysql() else { return };
    for (source, bad) in [
        (Server::postgres(), "INSERT INTO t VALUES ('infinity')"),
        (mysql, "SET sql_mode = ''; INSERT INTO t VALUES ('1980-00-00')"),
    ] {
        let site = Site::new();
        source.sql(
            "CREATE TABLE t (id DATE PRIMARY KEY); INSERT INTO t VALUES ('2027-01-01'); CREATE TABLE u (id INT PRIMARY KEY)",
        );
        write_job(&site, &source.copy("x", TO_LAKE, "ALL TABLES"));
        let rows = |table: &str| in_lake(&site, &format!("ice/copy/{table}"), "id");

        let mut job = start(&site);
        await_rows(&mut job, &["2027-01-01"], || rows("t"));
        source.sql(&format!("{bad}; INSERT INTO t VALUES ('2027-01-02'); INSERT INTO u VALUES (1)"));
        await_rows(&mut job, &["1"], || rows("u"));

        // The load that follows meets the same row.
        until("a second pause", || holds(job.notes().matches("pausing `x.shop.t`").count() > 1, job.notes()));
        assert!(job.notes().contains("has a row that can't be copied") && !job.notes().contains("1980"), "{}", job.notes());
        source.sql("INSERT INTO u VALUES (2); DELETE FROM t WHERE id NOT BETWEEN '2000-01-01' AND '2100-01-01'");
        await_rows(&mut job, &["1", "2"], || rows("u"));
        await_rows(&mut job, &["2027-01-01", "2027-01-02"], || rows("t"));
    }
}

#[test]
fn a_request_for_a_table_that_stays_paused_does_not_empty_its_target() {
    let source = Server::postgres();
    let site = Site::new();
    source.sql("CREATE TABLE t (id INT PRIMARY KEY, v INT); INSERT INTO t VALUES (1, 1); CREATE TABLE u (id INT PRIMARY KEY)");
    write_job(&site, &source.copy("x", TO_LAKE, "ALL TABLES"));
    let rows = |table: &str| in_lake(&site, &format!("ice/copy/{table}"), "id");

    let mut job = start(&site);
    await_rows(&mut job, &["1"], || rows("t"));
    source.sql(r#"ALTER TABLE t ADD "V" INT; INSERT INTO u VALUES (1)"#);
    until("the pause", || holds(job.notes().contains("`x.shop.t` is paused"), job.notes()));
    await_rows(&mut job, &["1"], || rows("u"));
    job.stop();

    site.start("resync state t u").succeeds();
    source.sql("INSERT INTO u VALUES (2)");
    let mut job = start(&site);
    await_rows(&mut job, &["1", "2"], || rows("u"));
    job.stop();
    assert_eq!(rows("t"), ["1"]);
}

#[test]
fn a_view_that_blocks_a_wider_type_pauses_only_its_table() {
    let server = Server::postgres();
    let site = Site::new();
    server.sql("CREATE TABLE t (id INT PRIMARY KEY, v INT); INSERT INTO t VALUES (1, 1); CREATE TABLE u (id INT PRIMARY KEY)");
    write_job(&site, &(server.catalog("db") + &server.copy("x", "db.copy", "ALL TABLES")));

    let mut job = start(&site);
    await_rows(&mut job, &["1"], || in_database(&server, "t", "v"));
    server.sql_in("copy", "CREATE VIEW report AS SELECT v FROM t");
    server.sql("ALTER TABLE t ALTER v TYPE bigint; UPDATE t SET v = 5000000000; INSERT INTO u VALUES (7)");
    await_rows(&mut job, &["7"], || in_database(&server, "u", "id"));
    until("the pause", || holds(job.notes().contains("`x.shop.t` is paused: it was refused by its target"), job.notes()));

    server.sql_in("copy", "DROP VIEW report");
    site.start("resync state t").succeeds();
    await_rows(&mut job, &["5000000000"], || in_database(&server, "t", "v"));
}

#[test]
fn a_column_gets_any_type_with_its_new_rows() {
    let Some(source) = Server::mysql() else { return };
    let target = Server::postgres();
    let site = Site::new();
    source.sql("CREATE TABLE t (id INT UNSIGNED PRIMARY KEY, v INT); INSERT INTO t VALUES (1, 10), (4294967295, 20)");
    let copies = [("a", TO_LAKE), ("b", "delta.copy WITH ('table-path' = 'delta')"), ("c", "db.copy")];
    write_job(&site, &(target.catalog("db") + &copies.map(|(catalog, to)| source.copy(catalog, to, "ALL TABLES")).concat()));

    let mut job = site.start("run job.sql --checkpoint-dir state --workers 2 --cores 1");
    for change in [
        "DO 0",
        "ALTER TABLE t MODIFY id BIGINT UNSIGNED, MODIFY v VARCHAR(9); INSERT INTO t VALUES (18446744073709551615, 'last')",
        "DELETE FROM t WHERE id = 1; UPDATE t SET v = 'new'",
    ] {
        source.sql(change);
        let rows = source.sql("SELECT id, v FROM t");
        await_rows(&mut job, &rows, || in_lake(&site, "ice/copy/t", "id, v"));
        await_rows(&mut job, &rows, || in_lake(&site, "delta/t", "id, v"));
        await_rows(&mut job, &rows, || in_database(&target, "t", "id, v"));
    }
}

#[test]
fn postgres_keeps_its_types_and_the_job_no_rows() {
    let server = Server::postgres();
    let site = Site::new();
    server.sql(
        r#"CREATE TABLE t (id uuid PRIMARY KEY, n numeric, doc jsonb, long text, v text); ALTER TABLE t ALTER long SET STORAGE EXTERNAL;
           INSERT INTO t SELECT gen_random_uuid(), 1.50 * n, '{"a": 1}', repeat(n::text, 9000), 'q7Xk2' FROM generate_series(1, 4) n"#,
    );
    write_job(&site, &(server.catalog("db") + &server.copy("x", "db.copy", "ALL TABLES")));

    let mut job = start(&site);
    let values = "id, pg_typeof(id), n, pg_typeof(n), doc, pg_typeof(doc), md5(long), v";
    for change in [
        "SELECT",
        // The log omits the long values, and the job finds some of their rows changed or gone.
        "BEGIN; UPDATE t SET doc = '[]'; UPDATE t SET id = gen_random_uuid() WHERE n < 4; DELETE FROM t WHERE n = 3;
         UPDATE t SET long = repeat('x', 9000) WHERE n = 6; COMMIT",
        "ALTER TABLE t ALTER n TYPE text; UPDATE t SET n = 'no number'",
    ] {
        server.sql(change);
        await_rows(&mut job, &server.sql(&format!("SELECT {values} FROM t")), || in_database(&server, "t", values));
    }

    job.stop();
    let state = command(&site, &["inspect", "state", "state"]);
    assert!(state.rows.contains("No operator has state."), "{}", state.rows);
    assert!(!has_text(&site.path("state"), "q7Xk2"));
}

#[test]
fn a_value_that_the_target_lacks_keeps_its_row() {
    let Some(mysql) = Server::mysql() else { return };
    let postgres = Server::postgres();
    mysql.sql(
        "SET sql_mode = ''; CREATE TABLE a (id INT PRIMARY KEY, d DATE, s TEXT); INSERT INTO a VALUES (1, '1980-00-00', 'x')",
    );
    postgres.sql("CREATE TABLE a (id int PRIMARY KEY, d date, s float8); INSERT INTO a VALUES (1, 'infinity', 2)");

    for (source, target, insert, rows) in [
        (&mysql, &postgres, r"INSERT INTO a VALUES (2, '2027-01-02', 'a\0b')", ["1|none|x", "2|2027-01-02|a\u{FFFD}b"]),
        (&postgres, &mysql, "INSERT INTO a VALUES (2, '2027-01-02', 'NaN')", ["1|none|2", "2|2027-01-02|none"]),
    ] {
        let site = Site::new();
        write_job(&site, &(target.catalog("db") + &source.copy("x", "db.copy", "ALL TABLES")));
        let values = "id, coalesce(CAST(d AS CHAR(10)), 'none'), rtrim(coalesce(CAST(s AS CHAR(9)), 'none'))";

        let mut job = start(&site);
        await_rows(&mut job, &rows[..1], || in_database(target, "a", values));
        source.sql(insert);
        await_rows(&mut job, &rows, || in_database(target, "a", values));
        assert!(job.notes().contains("column `d` of `x.shop.a` has a value that the target can't hold"), "{}", job.notes());
    }
}

#[test]
fn a_table_that_the_job_may_not_publish_waits_for_its_owner() {
    let source = Server::postgres();
    let site = Site::new();
    source.sql(
        "CREATE TABLE a (id int PRIMARY KEY); INSERT INTO a VALUES (1); ALTER ROLE cdc NOSUPERUSER;
         GRANT SELECT ON a TO cdc; ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO cdc;
         CREATE PUBLICATION copy FOR TABLE a WITH (publish_via_partition_root)",
    );
    write_job(&site, &source.copy("x", TO_LAKE, "ALL TABLES"));

    let mut job = start(&site);
    await_rows(&mut job, &["1"], || in_lake(&site, "ice/copy/a", "id"));
    source.sql("CREATE TABLE b (id int PRIMARY KEY); INSERT INTO b VALUES (5); CREATE TABLE keyless (id int)");
    let warnings = [r#"`x.shop.b` is not copied: publication "copy" lacks it"#, "`x.shop.keyless` is not copied: it has no key"];
    until("the warnings", || holds(warnings.iter().all(|warning| job.notes().contains(warning)), job.notes()));

    source.sql("INSERT INTO a VALUES (2); ALTER PUBLICATION copy ADD TABLE b");
    await_rows(&mut job, &["1", "2"], || in_lake(&site, "ice/copy/a", "id"));
    await_rows(&mut job, &["5"], || in_lake(&site, "ice/copy/b", "id"));
}

#[test]
fn only_changes_that_a_foreign_key_passes_on_cost_a_load() {
    let Some(source) = Server::mysql() else { return };
    let site = Site::new();
    source.sql(
        "CREATE TABLE users (id INT PRIMARY KEY, v INT); INSERT INTO users VALUES (1, 0), (2, 0), (3, 0);
         CREATE TABLE posts (id INT PRIMARY KEY, author INT, CONSTRAINT by_user FOREIGN KEY (author) REFERENCES users (id) ON DELETE CASCADE);
         CREATE TABLE likes (id INT PRIMARY KEY, author INT, FOREIGN KEY (author) REFERENCES users (id) ON UPDATE CASCADE);
         INSERT INTO posts VALUES (10, 1), (20, 2); INSERT INTO likes VALUES (30, 3)",
    );
    write_job(&site, &source.copy("x", TO_LAKE, "ALL TABLES EXCLUDING TABLE 'users'"));
    let posts = || in_lake(&site, "ice/copy/posts", "id");

    let mut job = start(&site);
    await_rows(&mut job, &["10", "20"], posts);
    source.sql("UPDATE users SET v = 1; DELETE FROM users WHERE id = 1");
    await_rows(&mut job, &["20"], posts);
    assert!(!job.notes().contains("`x.shop.likes` may have been changed"), "{}", job.notes());
    job.stop();

    // The catalog no longer has the key when the job reads its effect.
    source.sql("DELETE FROM users WHERE id = 2; ALTER TABLE posts DROP FOREIGN KEY by_user; UPDATE users SET id = 4");
    let mut job = start(&site);
    await_rows(&mut job, &[""; 0], posts);
    await_rows(&mut job, &["30|4"], || in_lake(&site, "ice/copy/likes", "id, author"));
}

#[test]
fn a_byte_that_is_not_utf8_stops_nothing() {
    let source = Server::postgres();
    let site = Site::new();
    source.sql_in("copy", "DROP DATABASE shop; CREATE DATABASE shop ENCODING 'SQL_ASCII' LOCALE 'C' TEMPLATE template0");
    source.sql(r"CREATE TABLE t (id int PRIMARY KEY, s text); INSERT INTO t VALUES (1, E'caf\xe9'), (2, 'tea')");
    write_job(&site, &source.copy("x", TO_LAKE, "ALL TABLES"));

    let mut job = start(&site);
    await_rows(&mut job, &["1|", "2|tea"], || in_lake(&site, "ice/copy/t", "*"));
    source.sql(r"INSERT INTO t VALUES (3, E'\xff'), (4, E'caf\xc3\xa9')");
    await_rows(&mut job, &["1|", "2|tea", "3|", "4|café"], || in_lake(&site, "ice/copy/t", "*"));
}

#[test]
fn check_names_all_tables_that_cannot_be_copied() {
    let source = Server::postgres();
    let site = Site::new();
    source.sql(
        "CREATE TABLE a (id INT PRIMARY KEY); CREATE TABLE b (id INT PRIMARY KEY); CREATE TABLE keyless (v INT);
         CREATE UNLOGGED TABLE scratch (id INT PRIMARY KEY)",
    );
    let check = || command(&site, &["check", "job.sql", "--connect"]);

    write_job(&site, &source.copy("x", TO_LAKE, "ALL TABLES"));
    assert_eq!(command(&site, &["check", "job.sql"]).exit, 0);
    let refused = check();
    assert_refused(&refused, "`keyless`: ");
    assert_refused(&refused, "`scratch`: ");

    write_job(&site, &source.copy("x", TO_LAKE, "ALL TABLES EXCLUDING TABLE 'keyless|scratch'"));
    let accepted = check();
    assert!(accepted.exit == 0 && accepted.notes.contains("2 sources, 2 sinks"), "{}", accepted.notes);
    assert_eq!(source.sql("SELECT (SELECT count(*) FROM pg_publication) + (SELECT count(*) FROM pg_replication_slots)"), ["0"]);
    assert!(!site.path("ice").exists());
}

#[test]
fn check_names_the_tables_that_mysql_cannot_create() {
    let Some(target) = Server::mysql() else { return };
    let source = Server::postgres();
    let site = Site::new();
    source.sql(
        r#"CREATE TABLE blank (id INT PRIMARY KEY, "v " INT); CREATE TABLE emoji (id INT PRIMARY KEY, U&"\+01F30A" INT);
           CREATE TABLE inexact (id float8 PRIMARY KEY); CREATE TABLE accented (id INT PRIMARY KEY, "é v" float8)"#,
    );
    write_job(&site, &(target.catalog("db") + &source.copy("x", "db.copy", "ALL TABLES")));

    let refused = command(&site, &["check", "job.sql", "--connect"]);
    for reason in ["`blank`: its name or", "`emoji`: its name or", "`inexact`: its primary key has a floating-point column"] {
        assert_refused(&refused, reason);
    }
    assert!(!refused.notes.contains("accented"), "{}", refused.notes);
}
