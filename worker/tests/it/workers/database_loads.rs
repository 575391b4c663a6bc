//! A source's initial load: over several connections, and into targets that have rows.

use super::database_tables::{TO_LAKE, await_rows, in_database, start, write_job};
use super::databases::{Server, in_lake};
use crate::commands::{assert_refused, command};
use crate::savepoints::Site;

/// Declares the table `t` of `shop`, which has only the integers `id` and `v`.
pub(super) fn captured(source: &Server, options: &str) -> String {
    let own = match source {
        Server::Mysql(server) => format!("'connector' = 'mysql-cdc', 'port' = '{}', 'username' = 'reader'", server.port),
        Server::Postgres(server) => {
            source.sql("ALTER TABLE t REPLICA IDENTITY FULL");
            format!("'connector' = 'postgres-cdc', 'port' = '{}', 'username' = 'cdc', 'schema-name' = 'public'", server.port)
        }
    };
    format!(
        "CREATE TABLE t (id INT PRIMARY KEY NOT ENFORCED, v INT)
           WITH ({own}, 'hostname' = '127.0.0.1', 'password' = 'secret', 'database-name' = 'shop', 'table-name' = 't' {options});"
    )
}

/// Sums show a row that is read twice, which a keyed copy would hide.
#[test]
fn a_large_table_is_read_over_several_connections() {
    let Some(mysql) = Server::mysql() else { return };
    let sources = [
        (mysql, "SELECT 1 FROM information_schema.innodb_trx WHERE trx_is_read_only"),
        (Server::postgres(), "SELECT 1 FROM pg_locks WHERE relation = 't'::regclass AND mode = 'AccessShareLock'"),
    ];
    for (source, readers) in sources {
        let site = Site::new();
        source.sql("CREATE TABLE t (id INT PRIMARY KEY, v INT); INSERT INTO t VALUES (1, 1)");
        source.sql(&String::from_iter((0..16).map(|bit| format!("INSERT INTO t SELECT id + {}, v FROM t;", 1 << bit))));
        let sums = "count(*) AS n, sum(v * (id % 89)) AS total";
        let write = |chunk_rows: usize| {
            let options = format!(", 'scan.incremental.snapshot.chunk.size' = '{chunk_rows}', 'scan.snapshot.connections' = '3'");
            let sink = "CREATE TABLE ice.copy.sums (id INT PRIMARY KEY NOT ENFORCED, n BIGINT, total BIGINT);";
            let insert = format!("INSERT INTO ice.copy.sums SELECT id % 2, {sums} FROM t GROUP BY id % 2;");
            write_job(&site, &[&captured(&source, &options), sink, &insert].concat());
        };
        let change = |round: usize| {
            source.sql(&format!(
                "UPDATE t SET v = v + 1 WHERE id % 397 = {round}; DELETE FROM t WHERE id % 1009 = {round};
                 UPDATE t SET id = id + {round}00000 WHERE id % 1013 = {round} AND id < 70000"
            ));
        };

        write_job(&site, &(captured(&source, ", 'scan.snapshot.connections' = '17'") + "SELECT * FROM t;"));
        assert_refused(&command(&site, &["check", "job.sql"]), "between 1 and 16");

        // Chunks of one row stand in for a huge table.
        write(1);
        for round in 1..=2 {
            let mut job = start(&site);
            job.until("three more connections", || source.sql(readers).len() == 4);
            change(round);
        }

        write(100);
        let mut job = start(&site);
        (3..6).for_each(change);
        let expected = source.sql(&format!("SELECT id % 2, {sums} FROM t GROUP BY id % 2"));
        await_rows(&mut job, &expected, || in_lake(&site, "ice/copy/sums", "*"));
    }
}

#[test]
fn a_new_copy_deletes_the_rows_that_its_source_has_lost() {
    let Some(mysql) = Server::mysql() else { return };
    let postgres = Server::postgres();
    for (source, target) in [(&mysql, &postgres), (&postgres, &mysql)] {
        let site = Site::new();
        source.sql("CREATE TABLE t (id INT PRIMARY KEY); INSERT INTO t VALUES (1), (2); CREATE TABLE u (id INT PRIMARY KEY)");
        let copies = [("a", TO_LAKE), ("b", "delta.copy WITH ('table-path' = 'delta')"), ("c", "db.copy")];
        write_job(&site, &(target.catalog("db") + &copies.map(|(catalog, to)| source.copy(catalog, to, "ALL TABLES")).concat()));

        for change in ["INSERT INTO u VALUES (5)", "DELETE FROM t WHERE id = 1; INSERT INTO t VALUES (3); DELETE FROM u"] {
            source.sql(change);
            let mut job = start(&site);
            for table in ["t", "u"] {
                let rows = source.sql(&format!("SELECT id FROM {table}"));
                await_rows(&mut job, &rows, || in_lake(&site, &format!("ice/copy/{table}"), "id"));
                await_rows(&mut job, &rows, || in_lake(&site, &format!("delta/{table}"), "id"));
                await_rows(&mut job, &rows, || in_database(target, table, "id"));
            }
            job.stop();
            std::fs::remove_dir_all(site.path("state")).unwrap();
        }
    }
}

#[test]
fn a_later_table_replaces_its_target_unless_the_job_writes_that_twice() {
    let Some(server) = Server::mysql() else { return };
    let site = Site::new();
    let create = |table: &str, id: u32| format!("CREATE TABLE {table} (id INT PRIMARY KEY); INSERT INTO {table} VALUES ({id});");
    server.sql(&format!("CREATE DATABASE shard; GRANT SELECT ON shard.* TO reader; {}", create("t", 1)));
    server.sql_in("shard", &create("t", 2));
    server.sql_in("copy", &create("own", 9));

    let shard = server.copy("y", "b.copy", "ALL TABLES").replace("y.shop", "y.shard");
    write_job(&site, &[server.catalog("a"), server.catalog("b"), server.copy("x", "a.copy", "ALL TABLES"), shard].concat());
    let mut job = start(&site);
    await_rows(&mut job, &["1", "2"], || in_database(&server, "t", "id"));
    job.stop();

    server.sql(&(create("own", 3) + &create("shared", 4)));
    server.sql_in("shard", &create("shared", 5));
    let mut job = start(&site);
    await_rows(&mut job, &["3"], || in_database(&server, "own", "id"));
    await_rows(&mut job, &["4", "5"], || in_database(&server, "shared", "id"));
}

#[test]
fn a_new_job_does_not_discard_the_deletes_that_its_target_needs() {
    let server = Server::postgres();
    let site = Site::new();
    server.sql("CREATE TABLE t (id INT PRIMARY KEY, v INT); INSERT INTO t VALUES (1, 10), (2, 20), (3, 30)");
    server.sql_in("copy", "CREATE TABLE t (id INT PRIMARY KEY, v INT)");
    let mirror = "CREATE TABLE db.copy.t (id INT PRIMARY KEY NOT ENFORCED, v INT); INSERT INTO db.copy.t SELECT * FROM t;";
    write_job(&site, &(server.catalog("db") + &captured(&server, "") + mirror));

    // As after version 0.3, the target doesn't know who has written it.
    let start_anew = || {
        drop(std::fs::remove_dir_all(site.path("state")));
        server.sql_in("copy", "DROP TABLE IF EXISTS tiderace_writes");
        start(&site)
    };
    let copy_all = |mut job| {
        await_rows(&mut job, &server.sql("SELECT * FROM t"), || in_database(&server, "t", "*"));
        job.stop()
    };
    copy_all(start_anew());

    server.sql("UPDATE t SET v = 11 WHERE id = 1");
    assert!(copy_all(start_anew()).contains("table public.t already has rows"));

    for removal in ["DELETE FROM t WHERE id = 2", "TRUNCATE t; INSERT INTO t VALUES (4, 40)"] {
        server.sql(removal);
        start_anew().fails_with(&["TR-3271", "would leave them in table public.t", "--set resync=1"]);
        // As Kubernetes would.
        start(&site).fails_with(&["would leave them"]);
        copy_all(site.start("run job.sql --checkpoint-dir state --cores 2 --set resync=1"));
    }

    server.sql("DELETE FROM t; INSERT INTO t VALUES (5, 50)");
    server.sql_in("copy", "TRUNCATE t");
    copy_all(start_anew());
}

/// The statements that mirror the rows of `t` that fit a condition into `t` of a catalog.
fn mirror(catalog: &str, condition: &str) -> String {
    format!(
        "CREATE TABLE {catalog}.copy.t (id INT PRIMARY KEY NOT ENFORCED, v INT);
         INSERT INTO {catalog}.copy.t SELECT * FROM t WHERE {condition};"
    )
}

#[test]
fn a_mirror_that_starts_anew_replaces_only_its_own_rows() {
    let Some(mysql) = Server::mysql() else { return };
    let postgres = Server::postgres();
    for (source, target) in [(&mysql, &postgres), (&postgres, &mysql)] {
        let site = Site::new();
        source.sql("CREATE TABLE t (id INT PRIMARY KEY, v INT); INSERT INTO t VALUES (1, 0), (2, 0), (3, 0), (11, 0)");
        target.sql_in("copy", "CREATE TABLE t (id INT PRIMARY KEY, v INT)");
        let run_anew = |slot: &str, condition: &str, ids: &[&str]| {
            let options = if matches!(source, Server::Postgres(_)) { format!(", 'slot.name' = '{slot}'") } else { String::new() };
            let statements =
                [target.catalog("db"), captured(source, &options), mirror("db", condition), mirror("ice", condition)];
            write_job(&site, &statements.concat());
            drop(std::fs::remove_dir_all(site.path("state")));

            let mut job = start(&site);
            await_rows(&mut job, ids, || in_database(target, "t", "id"));
            await_rows(&mut job, ids, || in_lake(&site, "ice/copy/t", "id"));
            job.stop()
        };

        run_anew("a", "id < 10", &["1", "2", "3"]);
        source.sql("DELETE FROM t WHERE id = 2");
        assert!(run_anew("b", "id < 10", &["1", "3"]).contains("they are replaced"));

        // Once another query has written the targets, neither may delete.
        assert!(run_anew("c", "id > 10", &["1", "3", "11"]).contains("already has rows"));
        source.sql("INSERT INTO t VALUES (4, 0), (12, 0)");
        assert!(run_anew("d", "id < 10", &["1", "3", "4", "11"]).contains("already has rows"));
        assert!(run_anew("e", "id > 10", &["1", "3", "4", "11", "12"]).contains("already has rows"));
    }
}
