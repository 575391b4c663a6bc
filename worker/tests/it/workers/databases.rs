//! `CREATE DATABASE … AS DATABASE`: the targets must equal the source after random changes of rows and tables, and kills.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;

use serde_json::json;
use tiderace_testing::rounds;

use super::failover::order;
use super::mysql::server::Server as Mysql;
use super::pods::Pods;
use super::postgres::Server as Postgres;
use super::{holds, in_place, until};
use crate::commands::{assert_refused, command};
use crate::savepoints::{Running, Site};

pub(super) const LAKES: &str = "CREATE CATALOG ice WITH ('type' = 'iceberg', 'catalog-type' = 'hadoop', 'warehouse' = 'ice');
    CREATE CATALOG delta WITH ('type' = 'delta-catalog');";

/// Its database `shop` is a source, and `copy` a target.
pub(super) enum Server {
    Mysql(Mysql),
    Postgres(Postgres),
}

impl Server {
    pub fn mysql() -> Option<Self> {
        let server = Mysql::start()?;
        server.sql("CREATE DATABASE copy; GRANT ALL ON copy.* TO reader");
        Some(Self::Mysql(server))
    }

    pub fn postgres() -> Self {
        let server = Postgres::start();
        server.run("sql", "CREATE DATABASE shop; CREATE DATABASE copy; ALTER ROLE cdc SUPERUSER PASSWORD 'secret'");
        Self::Postgres(server)
    }

    pub fn sql_in(&self, database: &str, statements: &str) -> Vec<String> {
        match self {
            Self::Mysql(server) => server.sql(&format!("USE {database}; {statements}")),
            Self::Postgres(server) => {
                server.run("sql", &format!("\\set QUIET on\n\\c {database}\n{statements}")).lines().map(str::to_owned).collect()
            }
        }
    }

    pub fn sql(&self, statements: &str) -> Vec<String> {
        self.sql_in("shop", statements)
    }

    pub fn catalog(&self, name: &str) -> String {
        let (kind, port, user) = match self {
            Self::Mysql(server) => ("mysql", server.port, "reader"),
            Self::Postgres(server) => ("postgresql", server.port, "cdc"),
        };
        format!(
            "CREATE CATALOG {name} WITH ('type' = 'jdbc', 'base-url' = 'jdbc:{kind}://127.0.0.1:{port}', 'default-database' = 'shop',
               'username' = '{user}', 'password' = 'secret');"
        )
    }

    /// Copies `shop` to `target`, which may have options.
    pub fn copy(&self, catalog: &str, target: &str, tables: &str) -> String {
        let slot = if matches!(self, Self::Postgres(_)) { "/*+ OPTIONS('slot.name' = 'copy') */" } else { "" };
        format!("{} CREATE DATABASE {target} AS DATABASE {catalog}.shop INCLUDING {tables} {slot};", self.catalog(catalog))
    }
}

/// The rows of a table in a lake, like those of [`Server::sql`].
pub(super) fn in_lake(site: &Site, folder: &str, values: &str) -> Vec<String> {
    let out = command(site, &["query", &format!("SELECT {values} FROM '{folder}' ORDER BY id"), "--format", "csv"]);
    out.rows.lines().skip(1).map(|line| line.replace(',', "|")).chain((out.exit != 0).then_some(out.notes)).collect()
}

/// Tables that foreign keys change, one without a key, and one for values that targets lack.
const UNUSUAL: &str = "CREATE TABLE parent (id INT PRIMARY KEY, v INT);
    CREATE TABLE child (id INT PRIMARY KEY, p INT, v INT, FOREIGN KEY (p) REFERENCES parent (id) ON DELETE CASCADE ON UPDATE CASCADE);
    CREATE TABLE note (id INT PRIMARY KEY, c INT, FOREIGN KEY (c) REFERENCES child (id) ON DELETE SET NULL);
    CREATE TABLE journal (id INT, v INT);
    CREATE TABLE odd (id INT PRIMARY KEY, day DATE, label VARCHAR(9));";
const UNUSUAL_COLUMNS: [(&str, &[&str]); 5] =
    [("parent", &["v"]), ("child", &["p", "v"]), ("note", &["c"]), ("journal", &["v"]), ("odd", &["day", "label"])];

/// A number that is the same in all systems, also where a value was replaced.
fn comparable(column: &str) -> String {
    match column {
        "day" => "CASE WHEN day = DATE '2027-01-02' THEN 1 ELSE 0 END".to_owned(),
        "label" => "char_length(label)".to_owned(),
        _ => format!("coalesce({column}, -1)"),
    }
}

/// Makes random changes, and knows each table's columns besides its key.
struct Changes {
    seed: u64,
    names: u64,
    tables: BTreeMap<String, Vec<String>>,
}

/// How many kinds of change [`Changes::of_table`] makes.
const KINDS: usize = 8;

impl Changes {
    fn below(&mut self, limit: usize) -> usize {
        self.seed = self.seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.seed >> 33) as usize % limit
    }

    fn name(&mut self, prefix: &str) -> String {
        self.names += 1;
        format!("{prefix}{}", self.names)
    }

    fn any_table(&mut self) -> (String, Vec<String>) {
        let at = self.below(self.tables.len());
        self.tables.iter().nth(at).map(|(name, columns)| (name.clone(), columns.clone())).unwrap()
    }

    fn create(&mut self) -> String {
        let table = self.name("t");
        let column = self.name("c");
        self.tables.insert(table.clone(), vec![column.clone()]);
        format!("CREATE TABLE {table} (id INT PRIMARY KEY, {column} INT); INSERT INTO {table} VALUES (1, 1), (2, 2), (3, 3);")
    }

    fn of_rows(&mut self) -> String {
        let mut sql = String::new();
        for _ in 0..30 {
            let (table, columns) = self.any_table();
            let id = self.below(12);
            let value = self.below(100);
            let column = &columns[self.below(columns.len())];
            let delete = format!("DELETE FROM {table} WHERE id = {id};");
            match self.below(3) {
                0 => write!(sql, "{delete} INSERT INTO {table} (id, {column}) VALUES ({id}, {value});"),
                1 => write!(sql, "UPDATE {table} SET {column} = {value} WHERE id % 3 = {};", id % 3),
                _ => write!(sql, "{delete}"),
            }
            .unwrap();
        }

        sql
    }

    /// Changes the tables of [`UNUSUAL`]. Each statement finds its rows, whatever the others have left.
    fn of_unusual_tables(&mut self) -> String {
        let mut sql = String::new();
        for _ in 0..12 {
            self.names += 1;
            let id = 10 + self.names;
            let rest = self.below(4);
            match self.below(9) {
                0..3 => write!(
                    sql,
                    "INSERT INTO parent VALUES ({id}, 0); INSERT INTO child VALUES ({id}, {id}, 0);
                     INSERT INTO note VALUES ({id}, {id});"
                ),
                3 => write!(sql, "DELETE FROM parent WHERE id % 4 = {rest};"),
                4 => write!(sql, "UPDATE parent SET id = id + 1000 * {id} WHERE id % 4 = {rest}; UPDATE child SET v = v + 1;"),
                5 | 6 => write!(sql, "INSERT INTO journal VALUES ({rest}, NULL), ({rest}, NULL), ({rest}, {id});"),
                7 => write!(sql, "UPDATE journal SET v = 1 WHERE id = {rest};"),
                _ => write!(sql, "DELETE FROM journal WHERE id = {rest};"),
            }
            .unwrap();
        }

        sql
    }

    /// Values come and go that are no date or text elsewhere.
    fn of_odd_values(&mut self, server: &Server) -> String {
        let (mut sql, days, labels) = match server {
            Server::Mysql(_) => ("SET sql_mode = '';".to_owned(), ["1980-00-00", "2027-01-02"], [r"a\0b", "a"]),
            Server::Postgres(_) => (String::new(), ["infinity", "2027-01-02"], ["ab", "a"]),
        };
        for _ in 0..4 {
            self.names += 1;
            let id = self.names;
            let [day, other_day] = [(); 2].map(|()| days[self.below(2)]);
            let label = labels[self.below(2)];
            let rest = self.below(3);
            write!(sql, "UPDATE odd SET day = '{other_day}' WHERE id % 3 = {rest}; DELETE FROM odd WHERE id % 7 = {rest};")
                .unwrap();
            write!(sql, "INSERT INTO odd VALUES ({id}, '{day}', '{label}');").unwrap();
        }

        sql
    }

    fn of_table(&mut self, server: &Server, kind: usize) -> String {
        let (table, mut columns) = self.any_table();
        let new = self.name("c");
        let change = match kind % KINDS {
            0 => return self.create(),
            1 if self.tables.len() > 2 => {
                self.tables.remove(&table);
                return format!("DROP TABLE {table};");
            }
            2 if columns.len() > 1 => format!("DROP COLUMN {}", columns.remove(0)),
            3 => format!("RENAME COLUMN {} TO {new}", std::mem::replace(&mut columns[0], new.clone())),
            4 => {
                let (verb, kind) = if matches!(server, Server::Mysql(_)) { ("MODIFY", "") } else { ("ALTER", "TYPE") };
                format!("{verb} {0} {kind} BIGINT; UPDATE {table} SET {0} = 5000000000 WHERE id < 3", columns[0])
            }
            6 => return format!("TRUNCATE {table}; INSERT INTO {table} (id) VALUES (5);"),
            7 => {
                columns.push(new.clone());
                format!("ADD COLUMN {new} INT; UPDATE {table} SET {new} = 8 WHERE id < 6")
            }
            _ => {
                columns.push(new.clone());
                format!("ADD COLUMN {new} INT DEFAULT 7")
            }
        };

        self.tables.insert(table.clone(), columns);
        format!("ALTER TABLE {table} {change};")
    }
}

pub(super) fn sorted(mut rows: Vec<String>) -> Vec<String> {
    rows.sort();
    rows
}

fn targets_follow_random_changes(source: &Server, target: &Server, seed: u64) {
    let site = Site::new();
    let mut changes = Changes { seed, names: 0, tables: BTreeMap::new() };
    source.sql(&String::from_iter((0..3).map(|_| changes.create())));
    let identity = if matches!(source, Server::Postgres(_)) { "ALTER TABLE journal REPLICA IDENTITY FULL;" } else { "" };
    source.sql(&[UNUSUAL, identity, &changes.of_unusual_tables(), &changes.of_odd_values(source)].concat());

    let copies = [("a", "ice.copy"), ("b", "delta.copy WITH ('table-path' = 'delta')"), ("c", "db.copy")];
    let copies = copies.map(|(catalog, target)| source.copy(catalog, target, "ALL TABLES")).concat();
    site.write_sql("job", &format!("SET 'checkpoint.interval' = '300 ms'; {LAKES} {} {copies}", target.catalog("db")));

    let start = |workers: usize| site.start(&format!("run job.sql --checkpoint-dir state --workers {workers} --cores 1"));
    let await_rows = |job: &mut Running, changes: &Changes| {
        let usual = changes.tables.iter().map(|(table, columns)| (table.as_str(), columns.iter().map(String::as_str).collect()));
        for (table, columns) in UNUSUAL_COLUMNS.map(|(table, columns)| (table, columns.to_vec())).into_iter().chain(usual) {
            let values = String::from_iter(columns.iter().map(|column| comparable(column) + ", ")) + "id";
            let select = format!("SELECT {values} FROM {table}");
            let expected = sorted(source.sql(&select));
            let count = format!(
                "SELECT count(*) FROM information_schema.columns WHERE table_schema IN ('copy', 'public') AND table_name = '{table}'
                 AND column_name IN ('{}')",
                columns.join("', '")
            );

            let in_database = || match target.sql_in("copy", &count) == [columns.len().to_string()] {
                true => target.sql_in("copy", &select),
                false => vec!["columns are missing".to_owned()],
            };

            let in_lake = |folder: &str| in_lake(&site, &format!("{folder}/{table}"), &values);
            for read in [&in_database as &dyn Fn() -> _, &|| in_lake("ice/copy"), &|| in_lake("delta")] {
                until(&select, || {
                    assert!(!job.has_exited(), "{}", job.notes());
                    let found = sorted(read());
                    holds(found == expected, (found, &expected, job.notes()))
                });
            }
        }
    };

    let mut job = start(3);
    await_rows(&mut job, &changes);

    for round in 0..rounds(3, 12) {
        if round % 3 == 1 {
            source.sql("TRUNCATE odd");
        }

        for kind in [2 * round, 2 * round + 5] {
            source.sql(&changes.of_odd_values(source));
            source.sql(
                &[changes.of_rows(), changes.of_table(source, kind), changes.of_unusual_tables(), changes.of_rows()].concat(),
            );
            // The kill comes before the job knows of the change, or while it follows it.
            if changes.below(2) == 0 {
                let restarts = job.notes().matches("resuming").count();
                job.until("a restart", || true);
                until("a restart", || holds(kind % KINDS != 0 || job.notes().matches("resuming").count() > restarts, ()));
                drop(job);
                job = start(2 + changes.below(2));
            }
        }

        await_rows(&mut job, &changes);
    }

    job.stop();
}

#[test]
fn copies_of_mysql_follow_random_changes() {
    let Some(mysql) = Server::mysql() else { return };
    targets_follow_random_changes(&mysql, &Server::postgres(), 1);
}

#[test]
fn copies_of_postgres_follow_random_changes() {
    let Some(mysql) = Server::mysql() else { return };
    targets_follow_random_changes(&Server::postgres(), &mysql, 2);
}

#[test]
fn drops_are_forwarded_only_on_request_and_what_does_not_fit_loses_nothing() {
    let Some(source) = Server::mysql() else { return };
    let site = Site::new();
    let create =
        |name: &str| format!("CREATE TABLE {name} (id INT PRIMARY KEY, v INT); INSERT INTO {name} VALUES (1, 10), (2, 20);");
    source.sql(&(["a", "b", "skipped"].map(create).concat() + "CREATE TABLE unlogged (v INT) ENGINE = MyISAM"));

    let write_job = |settings: &str, tables: &str| {
        let [kept, dropped] = [("x", "ice.kept"), ("y", "ice.dropped WITH ('schema.change.behavior' = 'evolve')")]
            .map(|(catalog, target)| source.copy(catalog, target, tables));
        site.write_sql("job", &format!("SET 'checkpoint.interval' = '300 ms'; {settings} {LAKES} {kept} {dropped}"));
    };

    let start = || site.start("run job.sql --checkpoint-dir state --cores 1");
    let await_rows = |job: &mut Running, table: &str, rows: &[&str]| {
        job.until(table, || in_lake(&site, &format!("ice/{table}"), "id, v") == rows);
    };
    write_job("", "ALL TABLES");
    site.start("run job.sql").fails_with(&["needs checkpoints"]);
    start().fails_with(&["`unlogged`: only InnoDB", "EXCLUDING TABLE"]);

    let tables = "ALL TABLES EXCLUDING TABLE 'skip.*|unlogged'";
    write_job("", tables);

    let mut job = start();
    await_rows(&mut job, "dropped/b", &["1|10", "2|20"]);
    await_rows(&mut job, "kept/b", &["1|10", "2|20"]);
    assert!(!site.path("ice/kept/skipped").exists());

    source.sql("DROP TABLE b; ALTER TABLE a DROP v; INSERT INTO a VALUES (3); CREATE TABLE later (v INT) ENGINE = MyISAM");
    await_rows(&mut job, "dropped/b", &[]);
    await_rows(&mut job, "dropped/a", &["1|", "2|", "3|"]);
    await_rows(&mut job, "kept/a", &["1|10", "2|20", "3|"]);
    await_rows(&mut job, "kept/b", &["1|10", "2|20"]);
    until("the warning", || holds(job.notes().contains("`x.shop.later` is not copied: only InnoDB"), job.notes()));

    source.sql("CREATE TABLE b (id INT PRIMARY KEY, v INT); INSERT INTO b VALUES (5, 50); INSERT INTO a VALUES (4)");
    await_rows(&mut job, "dropped/b", &["5|50"]);
    await_rows(&mut job, "kept/a", &["1|10", "2|20", "3|", "4|"]);
    let notes = job.notes();
    assert!(notes.contains("`x.shop.b` is paused: it was created again") && notes.contains("resync.b"), "{notes}");
    job.stop();
    assert_eq!(in_lake(&site, "ice/kept/b", "id, v"), ["1|10", "2|20"]);

    write_job("SET 'resync.b' = 'once';", tables);
    let mut job = start();
    await_rows(&mut job, "kept/b", &["5|50"]);
    await_rows(&mut job, "dropped/a", &["1|", "2|", "3|", "4|"]);
}

#[test]
fn postgres_tables_and_columns_are_known_by_identity() {
    let source = Server::postgres();
    let site = Site::new();
    source.sql("CREATE TABLE s_t (id int PRIMARY KEY, v int); INSERT INTO s_t VALUES (1, 10)");
    site.write_sql("job", &format!("{LAKES} {}", source.copy("x", "ice.copy", "ALL TABLES")));

    let mut job = site.start("run job.sql --checkpoint-dir state --cores 1");
    let rows = || in_lake(&site, "ice/copy/s_t", "id, v");
    job.until("the copy", || rows() == ["1|10"]);
    source.sql(
        "BEGIN; ALTER TABLE s_t DROP v; ALTER TABLE s_t ADD v int; CREATE UNLOGGED TABLE u (id int PRIMARY KEY);
         CREATE SCHEMA s; CREATE TABLE s.t (id int PRIMARY KEY); COMMIT",
    );
    job.until("the new column", || rows() == ["1|"]);

    let notes = job.notes();
    assert!(notes.contains("`x.shop.u` is not copied: only logged") && notes.contains("`x.shop.s.t` is not copied"), "{notes}");

    source.sql("BEGIN; DROP TABLE s_t; CREATE TABLE s_t (id int PRIMARY KEY, v int, w int); COMMIT");
    job.fails_with(&["was created again", "resync.s_t"]);
    assert_eq!(rows(), ["1|"]);
}

#[test]
fn a_job_knows_its_slot_when_none_of_its_tables_resumes() {
    let source = Server::postgres();
    let site = Site::new();
    source.sql(
        "CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1), (2);
         CREATE PUBLICATION copy FOR ALL TABLES WITH (publish_via_partition_root)",
    );
    site.write_sql("job", &format!("{LAKES} {}", source.copy("x", "ice.copy", "ALL TABLES")));
    let start = || site.start("run job.sql --checkpoint-dir state --cores 1 --set checkpoint.interval=300ms");
    let rows = |table: &str, values: &str| in_lake(&site, &format!("ice/copy/{table}"), values);

    let mut job = start();
    job.until("the copy", || rows("t", "id") == ["1", "2"]);
    source.sql("INSERT INTO t VALUES (3)");
    job.until("a change", || rows("t", "id") == ["1", "2", "3"]);
    job.stop();

    source.sql(
        "DELETE FROM t WHERE id = 2; ALTER TABLE t ADD v int DEFAULT 7;
         CREATE TABLE a (id int PRIMARY KEY); INSERT INTO a VALUES (4)",
    );
    start().until("both tables", || rows("t", "id, v") == ["1|7", "3|7"] && rows("a", "id") == ["4"]);
}

#[test]
fn the_log_tells_a_migrated_mysql_table_from_a_new_one() {
    let Some(source) = Server::mysql() else { return };
    let site = Site::new();
    // The catalog has the time of a table's definition in whole seconds.
    let at = |second: u32, sql: &str| source.sql(&format!("SET timestamp = {}; {sql}", 1_700_000_000 + second));
    at(0, "CREATE TABLE t (id INT PRIMARY KEY, v INT); INSERT INTO t VALUES (1, 10)");
    site.write_sql("job", &format!("{LAKES} {}", source.copy("x", "ice.copy", "TABLE 't'")));
    let start = || site.start("run job.sql --checkpoint-dir state --cores 1");
    let mut job = start();
    let rows = || in_lake(&site, "ice/copy/t", "id, v");
    job.until("the copy", || rows() == ["1|10"]);
    at(1, "CREATE TABLE _t_gho LIKE t; INSERT INTO _t_gho VALUES (1, 11); RENAME TABLE t TO _t_del, _t_gho TO t");
    job.until("the swapped table", || rows() == ["1|11"]);
    at(2, "ALTER TABLE t DROP v, ADD v INT DEFAULT 12");
    job.until("the new column", || rows() == ["1|12"]);
    job.stop();

    at(3, "TRUNCATE t; ALTER TABLE t ADD w INT");
    let mut job = start();
    job.until("the truncated table", || rows().is_empty());
    job.stop();

    at(4, "DROP TABLE t; CREATE TABLE t (id INT PRIMARY KEY, v INT, x INT); INSERT INTO t VALUES (2, 20, 0)");
    start().fails_with(&["was created again", "resync.t"]);
    assert_eq!(rows(), [""; 0]);
    site.start("resync state t").succeeds();
    start().until("the new table", || rows() == ["2|20"]);
}

#[test]
fn a_table_that_cannot_be_read_is_not_taken_for_dropped() {
    let Some(mysql) = Server::mysql() else { return };
    for (source, revoke, grant) in [
        (mysql, "GRANT SELECT ON a TO reader; REVOKE ALL ON shop.* FROM reader", "GRANT SELECT ON b TO reader"),
        (
            Server::postgres(),
            "GRANT SELECT ON a TO cdc; REVOKE pg_read_all_data FROM cdc; ALTER ROLE cdc NOSUPERUSER",
            "ALTER ROLE cdc SUPERUSER",
        ),
    ] {
        let site = Site::new();
        source.sql("CREATE TABLE a (id INT PRIMARY KEY); CREATE TABLE b (id INT PRIMARY KEY); INSERT INTO b VALUES (1)");
        let copy = source.copy("x", "ice.copy WITH ('schema.change.behavior' = 'evolve')", "ALL TABLES");
        site.write_sql("job", &format!("{LAKES} {copy}"));

        let mut job = site.start("run job.sql --checkpoint-dir state --cores 1 --set checkpoint.interval=300ms");
        let rows = || in_lake(&site, "ice/copy/b", "id");
        job.until("the copy", || rows() == ["1"]);
        source.sql(revoke);
        until("the pause", || holds(job.notes().contains("`x.shop.b` is paused: it was not dropped"), job.notes()));
        source.sql("INSERT INTO a VALUES (7)");
        job.until("the other table", || in_lake(&site, "ice/copy/a", "id") == ["7"]);
        assert_eq!(rows(), ["1"]);

        source.sql(&format!("INSERT INTO b VALUES (2); {grant}"));
        job.until("the next row", || rows() == ["1", "2"]);
        source.sql("DROP TABLE b");
        job.until("the drop", || rows().is_empty());
    }
}

#[test]
fn a_table_that_was_never_granted_is_reported() {
    let source = Server::postgres();
    let site = Site::new();
    source.sql(
        "CREATE TABLE a (id int PRIMARY KEY); INSERT INTO a VALUES (1); GRANT SELECT ON a TO cdc;
         CREATE TABLE private (id int PRIMARY KEY); CREATE PUBLICATION copy FOR ALL TABLES WITH (publish_via_partition_root);
         REVOKE pg_read_all_data FROM cdc; ALTER ROLE cdc NOSUPERUSER",
    );
    site.write_sql("job", &format!("{LAKES} {}", source.copy("x", "ice.copy", "ALL TABLES EXCLUDING TABLE 'private'")));
    let verify = || command(&site, &["verify", "job.sql", "--wait", "1ms"]);

    let mut job = site.start("run job.sql --checkpoint-dir state --cores 1");
    job.until("equal tables", || verify().exit == 0);

    source.sql("CREATE TABLE b (id int PRIMARY KEY); INSERT INTO b VALUES (1)");
    let verified = verify();
    assert_eq!(verified.exit, 4);
    assert!(verified.rows.contains("`x.shop.b` is not copied: the user may not read it"), "{}", verified.rows);
    crate::savepoints::until("the warning", || job.notes().contains("some tables of `x.shop` are not copied"));

    source.sql("GRANT SELECT ON b TO cdc");
    job.until("the granted table", || in_lake(&site, "ice/copy/b", "id") == ["1"]);
}

#[test]
fn inherited_tables_odd_names_and_infinite_values_are_copied() {
    let source = Server::postgres();
    let site = Site::new();
    source.sql(
        r#"CREATE TABLE parent (id int PRIMARY KEY, "valid to" date, a int, b int);
           CREATE TABLE "a.child" (PRIMARY KEY (id)) INHERITS (parent);
           INSERT INTO parent VALUES (1, 'infinity', 1, 2); INSERT INTO "a.child" VALUES (2, '2027-01-02', 3, 4)"#,
    );

    let target = "delta.copy WITH ('table-path' = 'delta', 'columns.as-text' = 'parent.valid.*')";
    site.write_sql("job", &format!("{LAKES} {}", source.copy("x", target, "ALL TABLES")));

    let mut job = site.start("run job.sql --checkpoint-dir state --cores 1");
    let rows = || ["parent", "a+2E+child"].map(|table| in_lake(&site, &format!("delta/{table}"), r#""valid to", a, b"#));
    job.until("the copy", || rows() == [["infinity|1|2"], ["2027-01-02|3|4"]]);
    source.sql("UPDATE parent SET a = a + 10");
    job.until("the update", || rows() == [["infinity|11|2"], ["2027-01-02|13|4"]]);
    source.sql(
        "BEGIN; ALTER TABLE parent RENAME a TO c; ALTER TABLE parent RENAME b TO a; ALTER TABLE parent RENAME c TO b; COMMIT",
    );
    job.until("the swapped names", || rows() == [["infinity|2|11"], ["2027-01-02|4|13"]]);
}

/// Whether any file in a folder has this text. Compression leaves a short value as it is.
pub(super) fn has_text(folder: &Path, text: &str) -> bool {
    folder.read_dir().unwrap().flatten().any(|entry| match entry.path() {
        folder if folder.is_dir() => has_text(&folder, text),
        file => std::fs::read(file).is_ok_and(|bytes| bytes.windows(text.len()).any(|part| part == text.as_bytes())),
    })
}

#[test]
fn excluded_columns_stay_out_through_renames() {
    let Some(mysql) = Server::mysql() else { return };
    for source in [mysql, Server::postgres()] {
        let site = Site::new();
        source.sql("CREATE TABLE users (id INT PRIMARY KEY, hash TEXT, name TEXT, age INT); INSERT INTO users VALUES (1, 'q7Xk2', 'z4Wm9', 30)");
        let write_job = |columns: &str| {
            let copy = source.copy("x", "ice.copy", &format!("ALL TABLES {columns}"));
            site.write_sql("job", &format!("SET 'checkpoint.interval' = '300 ms'; {LAKES} {copy}"));
        };
        let start = || site.start("run job.sql --checkpoint-dir state --cores 1");
        let rows = |table: &str| in_lake(&site, &format!("ice/copy/{table}"), "*");

        write_job("EXCLUDING COLUMN 'users.id'");
        start().fails_with(&["`users`: its primary key has an excluded column"]);

        write_job(r"EXCLUDING COLUMN 'users\.hash' EXCLUDING COLUMN 'hsah'");
        let mut job = start();
        job.until("the copy", || rows("users") == ["1|z4Wm9|30"]);
        assert!(job.notes().contains("EXCLUDING COLUMN 'hsah' matches no"), "{}", job.notes());
        let verified = command(&site, &["verify", "job.sql", "--checkpoint-dir", "state"]);
        assert_eq!(verified.exit, 0, "{}{}", verified.rows, verified.notes);

        source.sql("ALTER TABLE users RENAME COLUMN hash TO digest; INSERT INTO users VALUES (2, 'q7Xk2', 'b', 40)");
        until("the warning", || holds(job.notes().contains("`digest` of `x.shop.users` is not copied"), job.notes()));
        job.until("the new row", || rows("users") == ["1|z4Wm9|30", "2|b|40"]);

        source.sql("ALTER TABLE users RENAME TO people");
        job.until("the renamed table", || rows("people") == ["1|z4Wm9|30", "2|b|40"]);
        assert!(!job.notes().contains("q7Xk2"));
        job.stop();
        assert!(has_text(&site.path(""), "z4Wm9") && !has_text(&site.path(""), "q7Xk2"));

        write_job("EXCLUDING COLUMN 'people.age'");
        start().until("the other column", || in_lake(&site, "ice/copy/people", "digest, age") == ["q7Xk2|", "q7Xk2|"]);
    }
}

#[test]
fn a_unique_key_serves_as_the_key() {
    let Some(mysql) = Server::mysql() else { return };
    let identities = "ALTER TABLE a REPLICA IDENTITY FULL; ALTER TABLE b REPLICA IDENTITY USING INDEX b_id_key";
    for (source, set_up) in [(mysql, "DO 0"), (Server::postgres(), identities)] {
        let site = Site::new();
        let for_each = |sql: &str| source.sql(&String::from_iter(["a", "b"].map(|table| sql.replace('@', table))));
        for_each("CREATE TABLE @ (v INT UNIQUE, id INT NOT NULL UNIQUE); INSERT INTO @ VALUES (NULL, 1), (NULL, 2), (30, 3);");
        site.write_sql("job", &format!("{LAKES} {}", source.copy("x", "ice.copy", "ALL TABLES")));
        let start = || site.start("run job.sql --checkpoint-dir state --cores 1 --set checkpoint.interval=300ms");
        if matches!(source, Server::Postgres(_)) {
            // To publish them would make their updates fail.
            start().fails_with(&["`a`: it has no primary key", "`b`: it has no primary key", "REPLICA IDENTITY FULL"]);
        }
        source.sql(set_up);

        let mut job = start();
        let rows = || ["a", "b"].map(|table| in_lake(&site, &format!("ice/copy/{table}"), "id, v"));
        job.until("the copy", || rows() == [["1|", "2|", "3|30"]; 2]);
        for_each("UPDATE @ SET id = 4 WHERE id = 1; DELETE FROM @ WHERE id = 2; UPDATE @ SET v = 31 WHERE id = 3;");
        job.until("the changes", || rows() == [["3|31", "4|"]; 2]);
    }
}

#[test]
fn unusual_new_tables_and_migrations_stop_no_other_table() {
    let Some(source) = Server::mysql() else { return };
    let target = Server::postgres();
    let site = Site::new();
    source.sql("CREATE TABLE t (id INT PRIMARY KEY); INSERT INTO t VALUES (1)");
    site.write_sql("job", &format!("{} {}", target.catalog("db"), source.copy("x", "db.copy", "ALL TABLES")));

    let mut job = site.start("run job.sql --checkpoint-dir state --cores 1 --set checkpoint.interval=300ms");
    let tables = || {
        target
            .sql_in("copy", "SELECT tablename FROM pg_tables WHERE schemaname = 'public' AND tablename !~ '^tiderace' ORDER BY 1")
    };
    job.until("the copy", || tables() == ["t"]);

    let long = "x".repeat(64);
    source.sql(&format!(
        "CREATE TABLE child (id INT PRIMARY KEY, FOREIGN KEY (id) REFERENCES t (id) ON DELETE CASCADE);
         CREATE TABLE {long} LIKE t; CREATE TABLE _t_gho LIKE t; CREATE TABLE u (role ENUM('a', 'b') PRIMARY KEY);
         INSERT INTO t VALUES (2)"
    ));
    job.until("the new table", || tables().contains(&"u".to_owned()));
    job.until("the next row", || target.sql_in("copy", "SELECT count(*) FROM t") == ["2"]);

    let notes = job.notes();
    assert!(notes.contains(&format!("{long}` is not copied: its name")), "{notes}");
    assert_eq!(tables(), ["child", "t", "u"]);
}

/// With more than eight sources, a delivery of the snapshot has several chunks, and the last one fewer.
#[test]
fn the_snapshots_of_many_tables_are_whole() {
    let source = Server::postgres();
    let site = Site::new();
    let sizes = Vec::from_iter((0..17).map(|at| if at == 5 { 9000 } else { at + 1 }));
    let create =
        |rows| format!("CREATE TABLE t{rows} (id int PRIMARY KEY); INSERT INTO t{rows} SELECT generate_series(1, {rows});");
    source.sql(&String::from_iter(sizes.iter().map(create)));
    site.write_sql("job", &format!("{LAKES} {}", source.copy("x", "ice.copy", "ALL TABLES")));

    let mut job = site.start("run job.sql --checkpoint-dir state --cores 1");
    for rows in sizes {
        job.until("the copy", || in_lake(&site, &format!("ice/copy/t{rows}"), "id").len() == rows);
    }
}

#[test]
fn mistakes_are_found_without_a_server() {
    let site = Site::new();
    let login = "'hostname' = '127.0.0.1', 'username' = 'u'";
    let check = |statement: &str| {
        let catalogs =
            format!("CREATE CATALOG my WITH ('type' = 'mysql', {login}); CREATE CATALOG pg WITH ('type' = 'postgres', {login});");
        site.write_sql("job", &format!("{LAKES} {catalogs} CREATE DATABASE {statement};"));
        command(&site, &["check", "job.sql"])
    };

    let valid = check(
        "IF NOT EXISTS ice.a AS DATABASE pg.b INCLUDING TABLE 'c.*' EXCLUDING TABLE 'cd' /*+ OPTIONS('slot.name' = 's') */",
    );
    assert_eq!(valid.exit, 0, "{}", valid.notes);

    for (statement, message) in [
        ("ice.a AS DATABASE pg.b INCLUDING ALL TABLES /*+ OPTIONS('slot.name' = 'S') */", "lowercase letters"),
        ("ice.a AS DATABASE my.b INCLUDING ALL TABLES /*+ OPTIONS('prot' = '1') */", "did you mean 'port'"),
        ("ice.a AS DATABASE my.b INCLUDING ALL TABLES /*+ OPTIONS('table-name' = 't') */", "is set for each table"),
        ("ice.a AS DATABASE my.b /*+ OPTIONS('port' = '1') */ INCLUDING ALL TABLES", "OPTIONS hint"),
        ("ice.a WITH ('schema.change.behavior' = 'ignore') AS DATABASE my.b INCLUDING ALL TABLES", "lenient"),
        ("ice.a AS DATABASE my.b INCLUDING TABLE 'a)|(b'", "not a regular expression"),
        ("ice.a AS DATABASE my.b INCLUDING ALL TABLES EXCLUDING COLUMN 't.('", "not a regular expression"),
        ("ice.a AS DATABASE my.b INCLUDING ALL TABLES EXCLUDING 't.c'", "TABLE or COLUMN"),
        ("ice.a AS DATABASE ice.b INCLUDING ALL TABLES", "not a MySQL or PostgreSQL database"),
        ("pg.a AS DATABASE my.b INCLUDING ALL TABLES", "cannot copy a database into `pg.a`"),
        ("delta.a AS DATABASE my.b INCLUDING ALL TABLES", "'table-path' is missing"),
    ] {
        assert_refused(&check(statement), message);
    }
}

#[test]
fn a_damaged_copy_is_found_and_repaired_while_the_example_runs() {
    let Some(server) = Mysql::start() else { return };
    let site = Site::new();
    server.sql(
        "USE shop; CREATE TABLE a (id INT PRIMARY KEY, v INT); CREATE TABLE b LIKE a; INSERT INTO a VALUES (1, 10), (2, 20)",
    );
    std::fs::create_dir(site.path("secrets")).unwrap();
    std::fs::write(site.path("secrets/password"), "secret").unwrap();
    std::fs::copy(crate::root().join("examples/mysql-to-iceberg.sql"), site.path("job.sql")).unwrap();

    let flags = format!(
        "job.sql --checkpoint-dir state --secrets secrets -D host=127.0.0.1 -D port={} --set checkpoint.interval=200ms",
        server.port
    );
    let verify = |more: &str| command(&site, &Vec::from_iter(format!("verify {flags} {more}").split_whitespace()));
    let mut job = site.start(&format!("run {flags} --cores 1"));
    job.until("the copy", || in_lake(&site, "warehouse/shop/a", "id, v") == ["1|10", "2|20"]);
    assert_eq!(verify("").exit, 0);

    // The log doesn't have these changes.
    server.sql("USE shop; SET sql_log_bin = 0; DELETE FROM a WHERE id = 1; UPDATE a SET v = 0; INSERT INTO b VALUES (3, 30)");
    let found = verify("");
    assert_eq!((found.exit, found.rows.matches(r#""event":"difference""#).count()), (1, 3), "{}{}", found.rows, found.notes);

    let repaired = verify("--repair");
    assert_eq!(repaired.exit, 0, "{}{}", repaired.rows, repaired.notes);
    assert_eq!(["a", "b"].map(|table| in_lake(&site, &format!("warehouse/shop/{table}"), "id, v")), [["2|0"], ["3|30"]]);
    job.stop();
}

#[test]
fn a_copy_of_a_release_goes_on_from_its_position() {
    let Some(server) = Mysql::empty() else { return };
    let site = Site::new();
    crate::released::unpack(4, "database", &site.path(""));
    server.sql(&std::fs::read_to_string(site.path("server.sql")).unwrap());
    // A new snapshot would show this change, which the log doesn't have.
    server.sql("SET sql_log_bin = 0; UPDATE shop.a SET n = 0 WHERE id = 2");
    server.sql("USE shop; DELETE FROM a WHERE id = 1; INSERT INTO a VALUES (4, 40); UPDATE b SET name = 'uno'");

    let mut job = site.start(&format!("run job.sql -D port={} --cores 1 --checkpoint-dir checkpoints", server.port));
    job.until("the changes of a", || in_lake(&site, "lake/a", "id, n") == ["2|20", "3|30", "4|40"]);
    job.until("the change of b", || in_lake(&site, "lake/b", "id, name") == ["1|uno"]);
    job.stop();
}

#[test]
fn pods_ask_for_a_new_order_when_tables_change() {
    let Some(source) = Server::mysql() else { return };
    let site = Site::new();
    source.sql("CREATE TABLE a (id INT PRIMARY KEY, v INT); INSERT INTO a VALUES (1, 10), (2, 20)");
    source.sql("SET sql_mode = ''; CREATE TABLE odd (id INT PRIMARY KEY, day DATE); INSERT INTO odd VALUES (1, '1980-00-00')");

    let mut pods = Pods::new(3);
    order(&mut pods, json!({"id": "first", "hasVolume": true}));

    let lakes = LAKES.replace("= 'ice')", &format!("= '{}')", site.path("ice").display()));
    pods.set_job(&format!("SET 'checkpoint.interval' = '200 ms'; {lakes} {}", source.copy("x", "ice.copy", "ALL TABLES")));
    in_place::annotate(&mut pods, "");
    pods.start_all();

    let changes: [(&str, &str, &str, &[&str]); 3] = [
        ("CREATE TABLE b (id INT PRIMARY KEY); INSERT INTO b VALUES (1)", "b", "id", &["1"]),
        ("ALTER TABLE a ADD w INT DEFAULT 7", "a", "id, w", &["1|7", "2|7"]),
        ("ALTER TABLE a RENAME COLUMN v TO u; UPDATE a SET u = 11 WHERE id = 1", "a", "id, u", &["1|11", "2|20"]),
    ];

    for (round, (change, table, values, rows)) in changes.into_iter().enumerate() {
        for worker in pods.all() {
            pods.await_status(worker, in_place::is_committed);
        }
        source.sql(change);

        if round == 1 {
            pods.kill(0);
            pods.start(0);
        }
        pods.await_status(0, |status| status["notices"].to_string().contains("TablesChanged"));
        in_place::order_again(&mut pods);
        until(change, || holds(in_lake(&site, &format!("ice/copy/{table}"), values) == rows, pods.log(0)));
        assert!(!pods.status(0)["notices"].to_string().contains("TablesChanged"));
    }

    // The source asks for the first order, as no listing need show a TRUNCATE. The second pauses a table.
    for change in ["TRUNCATE a", "ALTER TABLE b ENGINE = MyISAM"] {
        for worker in pods.all() {
            pods.await_status(worker, in_place::is_committed);
        }
        source.sql(change);
        pods.await_status(0, |status| status["notices"].to_string().contains("TablesChanged"));
        in_place::order_again(&mut pods);
        until(change, || holds(in_lake(&site, "ice/copy/a", "id").is_empty(), pods.log(0)));
    }

    pods.await_status(0, |status| status["notices"].to_string().contains("`x.shop.b` is paused: it cannot be copied"));
    for series in [r#"{state="following",table="x.shop.a"}"#, r#"{state="paused",table="x.shop.b"}"#] {
        pods.await_metric(0, &format!("tiderace_table_state{series}"), |value| value == 1.0);
    }
    pods.await_metric(0, r#"tiderace_table_replaced_values{table="x.shop.odd"}"#, |values| values == 1.0);

    // The source reads nothing until the next order.
    source.sql("ALTER TABLE a ADD z INT; INSERT INTO a (id) VALUES (3); INSERT INTO a (id) VALUES (4)");
    pods.await_metric(0, r#"tiderace_connector_behind_records{kind="source",node="x.shop.a"}"#, |behind| behind >= 2.0);
}
