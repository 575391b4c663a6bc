//! Whole jobs that read and write MySQL. The server's own answers are the oracle.

use tiderace_engine::Pipeline;
use tiderace_engine::connect::Connectors;
use tiderace_engine::embed::PipelineBuilder;
use tiderace_testing::rounds;

use super::{shop, start};
use crate::running::{assert_fails, await_status, crash, for_tests, rows, until};
use crate::server::Server;

/// A type of MySQL, how it is declared, and values for it.
const TYPES: &[(&str, &str, &[&str])] = &[
    ("TINYINT(1)", "BOOLEAN", &["0", "1"]),
    ("BIT(1)", "BOOLEAN", &["0", "1"]),
    ("BIT(64)", "STRING", &["18446744073709551615", "5"]),
    ("BIT(9)", "INT", &["511"]),
    ("TINYINT", "TINYINT", &["-128"]),
    ("YEAR", "SMALLINT", &["2155", "0"]),
    ("BIGINT", "BIGINT", &["-9223372036854775808", "9223372036854775807"]),
    ("BIGINT UNSIGNED", "DECIMAL(20, 0)", &["18446744073709551615"]),
    ("DECIMAL(38, 10)", "DECIMAL(38, 10)", &["-1000000000000000000000000001.0000000001", "0.5"]),
    ("FLOAT", "FLOAT", &["0.1", "3.4028234e38", "1e-45", "16777217"]),
    ("DOUBLE", "DOUBLE", &["0.1", "1.7976931348623157e308", "5e-324", "1234567890123456.7"]),
    ("DATE", "DATE", &["'1000-01-01'", "'9999-12-31'"]),
    ("TIME(6)", "TIME(6)", &["'23:59:59.000001'"]),
    ("TIME", "STRING", &["'-838:59:59'"]),
    ("DATETIME(6)", "TIMESTAMP(6)", &["'1969-12-31 23:59:59.999999'", "'9999-12-31 23:59:59'"]),
    ("TIMESTAMP(3) NULL", "TIMESTAMP_LTZ(3)", &["'2038-01-18 03:14:07.012'"]),
    ("TIMESTAMP NULL", "TIMESTAMP(3)", &["'2020-01-01 23:00:00'"]),
    ("DATETIME", "TIMESTAMP_LTZ(3)", &["'2020-01-01 23:00:00'"]),
    ("TEXT", "STRING", &[r"'it''s \\ \0 \n \\'' ä😀 '", "''", "'NULL'", "'),('"]),
    ("VARCHAR(9) CHARACTER SET latin1", "STRING", &["'€é '"]),
    ("ENUM('2', '1')", "STRING", &["'1'"]),
    ("SET('a', 'b')", "STRING", &["'a,b'", "''"]),
    ("JSON", "STRING", &[r#"'{"a": [1, 2.5, "\\"é"]}'"#, "'null'"]),
    ("BLOB", "BYTES", &["x'00ff275c'", "''"]),
    ("POINT", "BYTES", &["point(1, 2)"]),
];

fn job(sql: &str) -> PipelineBuilder {
    for_tests(Pipeline::builder(sql).connectors(tiderace_mysql::register(Connectors::default())))
}

/// Each of the further `options` follows a comma.
fn table(server: &Server, name: &str, columns: &str, options: &str) -> String {
    format!(
        "CREATE TABLE {name} ({columns}) WITH (connector = 'jdbc', url = 'jdbc:mysql://127.0.0.1:{}/shop', username = 'writer',
           password = 'secret', 'table-name' = '{name}' {options});",
        server.port
    )
}

fn finished(sql: &str) -> Pipeline {
    let job = job(sql).start().unwrap();
    job.wait().unwrap();
    job
}

#[test]
fn values_of_all_types_survive_a_copy() {
    let Some(server) = start() else { return };
    let columns = |each: &dyn Fn(usize) -> String| Vec::from_iter((0..TYPES.len()).map(each)).join(", ");
    let row = |id: usize| format!("({id}, {})", columns(&|at| TYPES[at].2.get(id).unwrap_or(&"NULL").to_string()));
    shop(
        &server,
        &format!(
            "CREATE TABLE a (id INT PRIMARY KEY, {}); CREATE TABLE b LIKE a; ALTER TABLE b MODIFY id INT AUTO_INCREMENT; INSERT INTO a VALUES {};
             SET GLOBAL sql_mode = 'NO_BACKSLASH_ESCAPES,ANSI_QUOTES'",
            columns(&|at| format!("c{at} {}", TYPES[at].0)),
            Vec::from_iter((0..5).map(row)).join(", ")
        ),
    );

    let declared = format!("{}, id INT, PRIMARY KEY (id) NOT ENFORCED", columns(&|at| format!("C{at} {}", TYPES[at].1)));
    let copy =
        format!("{} {} INSERT INTO b SELECT * FROM a", table(&server, "a", &declared, ""), table(&server, "b", &declared, ""));
    let differing = format!("SELECT id, {} FROM a JOIN b USING (id)", columns(&|at| format!("a.c{at} <=> b.c{at}")));
    let expected = Vec::from_iter((0..5).map(|id| format!("{id}{}", "|1".repeat(TYPES.len()))));

    // The second copy updates each row.
    for parameters in ["", "?serverTimezone=Asia/Shanghai&sslMode=REQUIRED"] {
        finished(&copy.replace("/shop", &format!("/shop{parameters}")));
        assert_eq!(shop(&server, &differing), expected);
    }

    let times = table(&server, "a", "id INT, c15 TIMESTAMP_LTZ(3), c16 TIMESTAMP(3)", "")
        .replace("/shop", "/shop?serverTimezone=Asia/Shanghai");
    let job = finished(&format!("{times} CREATE MATERIALIZED VIEW answer AS SELECT c15, c16 FROM a WHERE id = 0"));
    assert_eq!(rows(&job, "answer"), ["2038-01-18T03:14:07.012Z|2020-01-02T07:00:00"]);
}

#[test]
fn keys_of_all_types_are_deleted_and_looked_up() {
    let Some(server) = start() else { return };
    let declared =
        "a BOOLEAN, b BIGINT, c DECIMAL(9, 2), d DATE, e TIME(3), f TIMESTAMP(3), g TIMESTAMP_LTZ(3), h STRING, i BYTES, v INT";

    shop(
        &server,
        "CREATE TABLE a (a BOOL, b BIGINT, c DECIMAL(9, 2), d DATE, e TIME(3), f DATETIME(3), g TIMESTAMP(3), h CHAR(9) CHARSET latin1,
           i BINARY(2), v INT); CREATE TABLE b LIKE a; ALTER TABLE b ADD PRIMARY KEY (i, h, g, f, e, d, c, b, a);
         ALTER TABLE a ADD id INT AUTO_INCREMENT PRIMARY KEY",
    );

    let insert = |b: &str| {
        let time = "'2020-01-02 03:04:05.678'";
        format!("INSERT INTO a VALUES (1, {b}, 1.5, '2020-01-02', '01:02:03.4', {time}, {time}, 'é''', x'ff', 7, NULL);")
    };
    shop(&server, &(insert("9007199254740992") + &insert("9007199254740993")));

    let b = table(&server, "b", &format!("{declared}, PRIMARY KEY (a, b, c, d, e, f, g, h, i) NOT ENFORCED"), "");
    let copy = job(&format!("{} {b} INSERT INTO b SELECT * FROM a", server.table("a", declared, ""))).start().unwrap();
    until(|| shop(&server, "SELECT count(*) FROM b"), |count| count == &["2"]);

    let on = Vec::from_iter(('a'..='i').map(|name| format!("a.{name} = b.{name}"))).join(" AND ");
    let a = table(&server, "a", &format!("{declared}, pt AS PROCTIME()"), "");
    let join = finished(&format!(
        "{a} {b} CREATE MATERIALIZED VIEW answer AS SELECT b.b FROM a JOIN b FOR SYSTEM_TIME AS OF a.pt ON {on}"
    ));
    assert_eq!(rows(&join, "answer"), ["9007199254740992", "9007199254740993"]);

    shop(&server, "DELETE FROM a WHERE id = 1");
    until(|| shop(&server, "SELECT b FROM b"), |keys| keys == &["9007199254740993"]);
    shop(&server, "ALTER TABLE b MODIFY f DATETIME");
    crash(copy);

    assert_fails(
        job(&format!("{} {b} INSERT INTO b SELECT * FROM a", table(&server, "a", declared, ""))),
        "TR-3270",
        "fractional digits",
    );
}

#[test]
fn lookups_match_what_a_join_would() {
    let Some(server) = start() else { return };
    shop(
        &server,
        "CREATE TABLE names (name VARCHAR(9) CHARSET latin1, n INT, KEY (name)); CREATE TABLE probes (name TEXT);
         INSERT INTO names VALUES ('a', 1), ('a', 2), ('B', 3), ('é''', 4), ('bad', 1000); SET GLOBAL max_allowed_packet = 16384;
         INSERT INTO probes VALUES ('a'), ('A'), ('b'), ('é'''), ('😀'), ('bad'), (NULL);
         INSERT INTO probes WITH RECURSIVE s(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM s WHERE i < 900) SELECT sha2(i, 256) FROM s",
    );

    for cache in ["NONE", "FULL"] {
        let job = finished(&format!(
            "{} {} CREATE MATERIALIZED VIEW answer AS SELECT p.name, n FROM probes p JOIN names FOR SYSTEM_TIME AS OF p.pt ON p.name = names.name",
            table(&server, "probes", "name STRING, pt AS PROCTIME()", ""),
            table(&server, "names", "name STRING, n TINYINT", &format!(", 'lookup.cache' = '{cache}', on_error = 'skip'"))
        ));
        assert_eq!(rows(&job, "answer"), ["a|1", "a|2", "é'|4"]);
    }
}

#[test]
fn targets_equal_the_batch_answer_after_crashes_of_the_job_and_the_server() {
    let Some(server) = start() else { return };
    shop(
        &server,
        "CREATE TABLE a (id INT PRIMARY KEY, k INT, v INT UNIQUE); CREATE TABLE copy LIKE a; CREATE TABLE numbers (n INT);
         CREATE TABLE totals (k INT PRIMARY KEY, v BIGINT, note TEXT DEFAULT ('kept')); CREATE TABLE buffered LIKE totals;
         INSERT INTO a WITH RECURSIVE s(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM s WHERE i < 300) SELECT i, i % 40, i FROM s",
    );

    let totals = "k INT, v BIGINT, PRIMARY KEY (k) NOT ENFORCED";
    let select = "SELECT k, sum(v) FROM a GROUP BY k";
    let sql = [
        server.table("a", "id INT, k INT, v INT", ""),
        table(&server, "copy", "id INT, k INT, v INT, PRIMARY KEY (id) NOT ENFORCED", ""),
        table(&server, "totals", totals, ""),
        table(&server, "buffered", totals, ", 'sink.buffer-flush.interval' = '20 ms'"),
        table(&server, "numbers", "n INT", ""),
        format!(
            "CREATE TABLE g (n INT) WITH (connector = 'datagen', 'rows-per-second' = '2000', 'fields.n.kind' = 'sequence',
               'fields.n.start' = '1', 'fields.n.end' = '5000');
             INSERT INTO numbers SELECT n FROM g; INSERT INTO copy SELECT * FROM a; INSERT INTO totals {select}; INSERT INTO buffered {select};"
        ),
    ];

    let folder = tempfile::tempdir().unwrap();
    let begin = |cores| job(&sql.concat()).checkpoints(folder.path()).cores(cores).start().unwrap();
    let change = |round: usize| {
        let step = |at: usize| {
            let [id, other] = [7, 13].map(|factor| 1 + (round * 31 + at) * factor % 300);
            format!(
                "UPDATE a SET v = v + 1 ORDER BY v DESC; UPDATE a SET k = (k + {at}) % 50 WHERE k = {id} % 50; DELETE FROM a WHERE id = {id};
                 INSERT IGNORE INTO a VALUES ({other}, {at}, -{id});"
            )
        };
        shop(&server, &String::from_iter((0..8).map(step)));
    };

    for round in 0..rounds(3, 12) {
        let running = begin(1 + round % 3);
        change(round);
        running.checkpoint().unwrap();
        change(round + 100);
        crash(running);
    }

    let running = begin(2);
    running.checkpoint().unwrap();
    server.script("kill", "");
    await_status(&running, "MySQL at");
    server.script("start", "");
    change(200);

    let expected = shop(&server, &format!("TABLE a; {select} ORDER BY k; {select} ORDER BY k; SELECT 5000, 5000"));
    let found = "SELECT * FROM copy ORDER BY id; SELECT k, v FROM totals WHERE note = 'kept'; SELECT k, v FROM buffered;
                 SELECT count(*), count(DISTINCT n) FROM numbers";
    until(|| (shop(&server, found), running.is_finished()), |(found, is_finished)| *is_finished || *found == expected);
    running.stop().unwrap();
    assert_eq!(shop(&server, found), expected);
}

#[test]
fn unsuitable_tables_and_options_are_refused_at_the_start() {
    let Some(server) = start() else { return };
    let sink = |columns: &str, options: &str| {
        format!(
            "{} INSERT INTO t VALUES (1.5)",
            table(&server, "t", &format!("k {columns}, PRIMARY KEY (k) NOT ENFORCED"), options)
        )
    };

    let sql = sink("DECIMAL(9, 1)", "");
    let folder = tempfile::tempdir().unwrap();
    for (change, why) in [
        ("DO 0", "does not exist"),
        ("CREATE TABLE t (other INT) ENGINE = MyISAM", "has no column 'k'"),
        ("ALTER TABLE t ADD k INT", "can't tell keys"),
        ("ALTER TABLE t MODIFY k DECIMAL(9, 1)", "another engine"),
        ("ALTER TABLE t ENGINE = InnoDB, ADD UNIQUE (k, other)", "has no primary key"),
        (
            "ALTER TABLE t ADD UNIQUE (k); DROP TABLE tiderace_commits; CREATE TABLE tiderace_commits (n INT) ENGINE = MyISAM",
            "tiderace_commits` is a view, or has",
        ),
        ("DROP TABLE tiderace_commits; REVOKE CREATE ON shop.* FROM writer", "permission denied to create"),
    ] {
        shop(&server, change);
        assert_fails(job(&sql).checkpoints(folder.path()), "TR-3270", why);
    }

    finished(&sql);
    shop(&server, "REVOKE UPDATE ON shop.* FROM writer");
    assert_fails(job(&sql), "TR-3270", "UPDATE command denied");
    assert!(!assert_fails(job(&sql.replace("secret", "hidden")), "TR-3270", "Access denied").contains("hidden"));

    for (sql, why) in [
        (sink("INT", ", 'sink.dead-letter-table' = 'bad'"), "not supported for MySQL"),
        (sink("INT", ", driver = 'org.postgresql.Driver'"), "driver"),
        (sink("INT", ", 'sink.parallelism' = '2'"), "for the whole job"),
        (sql.replace("/shop", "/shop?useCursorFetch=true"), "useCursorFetch"),
        (sql.replace("/shop", ",other/shop"), "with one host"),
        (sql.replace("/shop", ""), "database.table"),
    ] {
        assert_fails(job(&sql), "TR-3003", why);
    }
}

#[test]
#[ignore = "needs TIDERACE_MYSQL_VERSION=mariadb"]
fn mariadb_is_refused_by_name() {
    let Some(server) = Server::empty() else { return };
    let jdbc = table(&server, "t", "n INT", "");
    let view = "CREATE MATERIALIZED VIEW answer AS SELECT * FROM t";
    assert_fails(job(&format!("{jdbc} INSERT INTO t VALUES (1)")), "TR-3270", "MariaDB");
    assert_fails(job(&format!("{jdbc} {view}")), "TR-3270", "MariaDB");
    assert_fails(job(&format!("{} {view}", server.table("t", "n INT", ""))), "TR-3271", "MariaDB");
}

const EVOLVES: &str = ", 'sink.schema-evolution' = 'true'";

#[test]
fn a_created_table_holds_all_values_and_keeps_keys_apart() {
    let Some(server) = start() else { return };
    let columns = "k STRING, b BYTES, n BIGINT, a BOOLEAN, c TINYINT, d DECIMAL(38, 35), e FLOAT, f DATE, g TIME(2), \
                   h TIMESTAMP_LTZ(6), `i``j` STRING, PRIMARY KEY (k, b, n) NOT ENFORCED";
    let fraction = "1.00000000000000000000000000000000001";
    finished(&format!(
        "{} INSERT INTO made SELECT k, x'00ff', 1, true, CAST(-128 AS TINYINT), CAST('{fraction}' AS DECIMAL(38, 35)), CAST(0.5 AS FLOAT),
           DATE '0001-01-01', TIME '23:59:59.99', TO_TIMESTAMP_LTZ(4102444800123, 3), repeat('😀', 70000)
         FROM (VALUES ('a'), ('A'), ('a ')) AS t(k)",
        table(&server, "made", columns, EVOLVES)
    ));

    assert_eq!(
        shop(
            &server,
            "SELECT count(*), hex(b), a, c, d, e, f, g, h, length(`i``j`) l FROM made GROUP BY b, a, c, d, e, f, g, h, l"
        ),
        [format!("3|00FF|1|-128|{fraction}|0.5|0001-01-01|23:59:59.99|2100-01-01 00:00:00.123000|280000")]
    );

    let name = "n".repeat(65);
    let long = table(&server, &name, "id INT", EVOLVES);
    assert_fails(job(&format!("{long} INSERT INTO {name} VALUES (1)")), "TR-3005", "64 characters");
}

#[test]
fn columns_are_added_and_widened_and_a_dropped_table_is_noticed() {
    let Some(server) = start() else { return };
    shop(
        &server,
        "GRANT ALTER, CREATE TEMPORARY TABLES ON shop.* TO writer; CREATE TABLE a (id INT PRIMARY KEY); INSERT INTO a VALUES (100000);
         CREATE TABLE b (id SMALLINT AUTO_INCREMENT PRIMARY KEY, n DECIMAL(5, 2) NOT NULL DEFAULT 1 COMMENT 'é''\\n,', j JSON, v INT UNSIGNED)",
    );

    let folder = tempfile::tempdir().unwrap();
    let copy = |settings: &str, v: &str| {
        let columns = format!("ID INT, n DECIMAL(9, 1), j STRING, fresh DATE, v {v}, PRIMARY KEY (ID) NOT ENFORCED");
        let a = server.table("a", "id INT", "");
        let b = table(&server, "b", &columns, EVOLVES);
        job(&format!("{settings} {a} {b} INSERT INTO b (ID, n) SELECT id, 12345678.9 FROM a")).checkpoints(folder.path())
    };

    let definition = || {
        let fields = "column_type, is_nullable, column_default, extra, hex(column_comment)";
        let query = format!(
            "SELECT concat_ws(' ', {fields}) FROM information_schema.columns WHERE table_name = 'b' ORDER BY ordinal_position"
        );
        Vec::from_iter(shop(&server, &query).iter().map(|line| line.trim().to_owned())).join("; ")
    };

    let before = definition();
    assert_fails(copy("", "STRING"), "TR-3305", "has type int unsigned, which can't be widened to STRING");
    assert_eq!(definition(), before);

    let fill = |settings| {
        let running = copy(settings, "BIGINT").start().unwrap();
        running.checkpoint().unwrap();
        until(|| shop(&server, "SELECT id, n = 12345678.9 FROM b"), |rows| rows == &["100000|1"]);
        running.stop().unwrap();
    };
    fill("");
    assert_eq!(definition(), "int NO auto_increment; decimal(10,2) NO 1.00  C3A9270A2C; json YES; int unsigned YES; date YES");

    shop(&server, "DROP TABLE b");
    assert_fails(copy("", "BIGINT"), "TR-3274", "dropped");
    fill("SET 'resync.b' = '1';");
}
