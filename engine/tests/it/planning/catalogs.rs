//! Catalogs, qualified names and the OPTIONS hint. Iceberg catalogs are tested with the worker, which has the connector.

use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::util::display::array_value_to_string;
use tiderace_engine::Pipeline;
use tiderace_engine::error::Code;
use tiderace_engine::plan::batch::{BatchOptions, BatchSession, Reply};
use tiderace_engine::plan::{JobPlan, Planner};

/// A table of the numbers from 1 to `end`.
fn numbers(name: &str, end: u32) -> String {
    format!(
        "CREATE TABLE {name} (n BIGINT, ts AS TO_TIMESTAMP_LTZ(n, 3), WATERMARK FOR ts AS ts - INTERVAL '1' HOUR)
         WITH ('connector' = 'datagen', 'fields.n.kind' = 'sequence', 'fields.n.start' = '1', 'fields.n.end' = '{end}');"
    )
}

/// In `sql`, `#3` and `#4` stand for hints that end a table at that number.
fn with_hints(sql: &str) -> String {
    sql.replace("#3", "/*+ OPTIONS('fields.n.end' = '3') */").replace("#4", "/*+options(fields.n.end=4)*/")
}

fn only_value(rows: &RecordBatch) -> String {
    assert_eq!(rows.num_rows(), 1);
    array_value_to_string(rows.column(0), 0).unwrap()
}

/// Checks the one value of `query`, as a job and as a batch query.
fn assert_answer(setup: &str, query: &str, expected: u32) {
    let job = with_hints(&format!("{setup} CREATE MATERIALIZED VIEW default_catalog.default_database.answer AS {query}"));
    let pipeline = Pipeline::builder(&job).cores(2).start().unwrap_or_else(|errors| panic!("{query}: {errors}"));
    pipeline.wait().unwrap();

    let mut answers = vec![only_value(&pipeline.rows("answer").unwrap())];
    let options = BatchOptions { cores: 1, memory_bytes: 1 << 28, home: None, stdin: None, config: Default::default() };
    let mut session = BatchSession::new(options).unwrap();
    for statement in session.parse(&with_hints(&format!("{setup} {query}"))).unwrap() {
        let reply = session.execute(&statement, &Arc::default()).unwrap_or_else(|error| panic!("batch {query}: {error}"));
        if let Reply::Rows(mut answer) = reply {
            answers.extend(std::iter::from_fn(|| answer.next_batch().unwrap()).map(|rows| only_value(&rows)));
        }
    }

    assert_eq!(answers, vec![expected.to_string(); 2], "{query}");
}

/// Plans `sql` after a source `t` and a sink `o`.
fn try_plan(sql: &str) -> Result<JobPlan, tiderace_engine::error::Diagnostics> {
    let sink = "CREATE TABLE o (n BIGINT) WITH ('connector' = 'filesystem', 'path' = 'out', 'format' = 'json');";
    Planner::new().plan(&with_hints(&format!("{} {sink} {sql}", numbers("t", 2))))
}

fn plan(sql: &str) -> JobPlan {
    try_plan(sql).unwrap_or_else(|errors| panic!("{sql}: {errors}"))
}

#[test]
fn names_resolve_in_the_current_database() {
    let setup = [
        &numbers("t", 1),
        "CREATE CATALOG c WITH ('type' = 'generic_in_memory'); CREATE DATABASE c.db; CREATE DATABASE IF NOT EXISTS c.db;",
        "USE CATALOG c;",
        &numbers("t", 2),
        "CREATE VIEW db.v AS SELECT * FROM t; USE db;",
        &numbers("t", 5),
    ]
    .concat();

    for (query, expected) in [
        ("SELECT max(t.n) FROM t", 5),
        ("SELECT max(t.N) FROM C.DB.T", 5),
        ("SELECT max(n) FROM `c`.`default`.`t`", 2),
        ("SELECT max(n) FROM default_catalog.default_database.t", 1),
        ("SELECT max(n) FROM v", 2),
        ("SELECT count(*) FROM t JOIN c.default.t AS u ON t.n = u.n", 2),
        ("SELECT count(*) FROM t WHERE n NOT IN (SELECT n FROM `default`.t)", 3),
        ("WITH t AS (SELECT n + 10 AS n FROM t) SELECT max(n) FROM t", 15),
        ("WITH t AS (SELECT 0 AS n) SELECT max(n) FROM db.t", 5),
        ("SELECT max(N) FROM TABLE(TUMBLE(TABLE db.t, DESCRIPTOR(ts), INTERVAL '1' DAY)) GROUP BY window_start, window_end", 5),
        ("SELECT max(n) FROM TABLE(TUMBLE(TIMECOL => DESCRIPTOR(ts), DATA => TABLE t, SIZE => INTERVAL '1' DAY))", 5),
        ("SELECT max(t.n) FROM c.db.t #3 GROUP BY TUMBLE(ts, INTERVAL '1' DAY)", 3),
    ] {
        assert_answer(&setup, query, expected);
    }
}

#[test]
fn a_hint_applies_only_where_it_is_written() {
    // FLINK-21627 shared scans with different hints, and FLINK-32447 lost the hints of views.
    let setup = numbers("t", 2) + "CREATE VIEW v AS SELECT n FROM t #4;";
    for (query, expected) in [
        ("SELECT max(t.n) FROM t #3", 3),
        ("SELECT max(n) FROM t", 2),
        ("SELECT max(n) FROM v", 4),
        ("SELECT count(*) FROM (SELECT n FROM t #3 UNION ALL SELECT n FROM T UNION ALL SELECT n FROM v)", 9),
        ("SELECT count(*) FROM t #4 AS a JOIN t #3 b ON a.n = b.n", 3),
        ("SELECT count(*) FROM t, t #3 AS b WHERE t.n + 1 = b.n", 2),
        ("SELECT count(*) FROM t #3 WHERE n NOT IN (SELECT n FROM t)", 1),
        ("SELECT max(n) FROM TABLE(TUMBLE(TABLE t #3, DESCRIPTOR(ts), INTERVAL '1' DAY)) GROUP BY window_start, window_end", 3),
    ] {
        assert_answer(&setup, query, expected);
    }
}

#[test]
fn equal_options_share_a_source() {
    for (sql, expected) in [
        ("SELECT n FROM t #3; SELECT n FROM t #3", &["t"][..]),
        ("SELECT n FROM t /*+ OPTIONS('fields.n.end' = '2') */; SELECT n FROM t", &["t"]),
        ("SELECT n FROM t #3; SELECT n FROM \"T\"; SELECT n FROM t #4", &["t@2", "t", "t@3"]),
        ("INSERT INTO o SELECT n FROM o /*+ OPTIONS('path' = 'in') */", &["o@2"]),
        ("SELECT /*+ STATE_TTL('t' = '1 d') */ n, count(*) FROM t #3 GROUP BY n", &["t"]),
        ("SELECT o.n FROM t JOIN o /*+ OPTIONS('path' = 'in') */ FOR SYSTEM_TIME AS OF PROCTIME() ON t.n = o.n", &["t"]),
        // Jobs without catalogs have always been able to qualify a name freely.
        ("SELECT n FROM some_catalog.some_database.t", &["t"]),
    ] {
        assert_eq!(Vec::from_iter(plan(sql).graph.sources().map(|(name, _)| name)), expected, "{sql}");
    }
}

#[test]
fn the_identity_has_the_hints_that_change_rows() {
    let identity = |sql: &str| plan(sql).identity().to_owned();
    let tuned =
        "INSERT INTO o /*+ OPTIONS('sink.rolling-policy.file-size' = '1 MiB') */ SELECT n FROM t /*+ OPTIONS(on_error = skip) */";
    assert_eq!(identity(tuned), identity("INSERT INTO o SELECT n FROM t"));

    let jobs = [
        ["", "", ""],
        ["", "#3", ""],
        ["", "", "#3"],
        ["", "#4", ""],
        ["", "#3", "#3"],
        ["", "", "/*+ OPTIONS(on_error = skip) */"],
        ["/*+ OPTIONS('path' = 'other') */", "", ""],
    ]
    .map(|[sink, a, b]| plan(&format!("INSERT INTO o {sink} (n) SELECT n FROM t {a} UNION ALL SELECT -n FROM t {b}")));

    for (at, job) in jobs.iter().enumerate() {
        assert!(
            jobs[..at].iter().all(|other| other.identity() != job.identity() && other.definition() != job.definition()),
            "{at}"
        );
    }

    // The unused table `t` must not hide its namesake.
    let namesake = |end| identity(&format!("CREATE DATABASE db; USE db; {} SELECT n FROM t", numbers("t", end)));
    assert_ne!(namesake(3), namesake(4));
}

#[test]
fn dead_letters_and_late_rows_find_their_tables_in_a_database() {
    let job = plan(
        "CREATE DATABASE db; USE db; SET 'on_error' = 'dead_letter(bad)';
         CREATE TABLE bad (raw STRING) WITH ('connector' = 'print'); CREATE TABLE tardy (n BIGINT) WITH ('connector' = 'print');
         SELECT sum(1 / n) FROM default_database.t GROUP BY TUMBLE(ts, INTERVAL '1' DAY) LATE DATA TO tardy",
    );
    let sinks = Vec::from_iter(job.graph.sinks().into_iter().map(|(name, _)| name));
    assert!(sinks.contains(&"default_catalog.db.bad") && sinks.contains(&"default_catalog.db.tardy"), "{sinks:?}");
}

#[test]
fn mistakes_are_refused_by_name() {
    for (sql, code, text) in [
        ("CREATE CATALOG c WITH ('type' = 'paimon')", Code::Unsupported, "'paimon'"),
        ("CREATE CATALOG c", Code::MissingOption, "'type'"),
        ("CREATE CATALOG c WITH ('type' = 'generic_in_memory', 'uri' = 'x')", Code::UnknownOption, "'uri'"),
        ("CREATE CATALOG c WITH ('type' = 'delta-catalog', 'catalog-type' = 'hive')", Code::InvalidOption, "'hive'"),
        (
            "CREATE CATALOG c WITH ('type' = 'delta-catalog'); USE CATALOG c; SELECT * FROM t",
            Code::UnknownTable,
            "tiderace schema",
        ),
        ("CREATE CATALOG c WITH ('type' = 'iceberg')", Code::UnknownConnector, "feature `full`"),
        ("CREATE TABLE m (n INT) WITH ('connector' = 'mongodb-cdc')", Code::UnknownConnector, "feature `full`"),
        ("CREATE SINK d WITH ('connector' = 'delta') AS SELECT n FROM t", Code::UnknownConnector, "feature `full`"),
        ("USE CATALOG c", Code::UnknownTable, "catalog `c`"),
        ("CREATE TABLE db.u (n INT)", Code::UnknownTable, "database `db`"),
        ("CREATE DATABASE db; CREATE DATABASE DB", Code::DuplicateName, "`DB`"),
        ("CREATE DATABASE db; SELECT * FROM db.t", Code::UnknownTable, "`default_catalog.db.t`"),
        ("CREATE DATABASE db; WITH t AS (SELECT 1) SELECT * FROM default_database.t", Code::AmbiguousName, "WITH"),
        ("DROP DATABASE db", Code::Unsupported, "DROP DATABASE"),
        ("SELECT n FROM t AS u #3", Code::UnknownHint, "directly follow"),
        ("SELECT n FROM t #3 #4", Code::UnknownHint, "directly follow"),
        ("SELECT #3 n FROM t", Code::UnknownHint, "directly follow"),
        ("SELECT ts, n #3 FROM t", Code::UnknownHint, "directly follow"),
        ("WITH t AS (SELECT 1) SELECT * FROM t #3", Code::UnknownHint, "not a declared table"),
        ("CREATE VIEW v AS SELECT n FROM t; SELECT * FROM v #3", Code::UnknownHint, "not a declared table"),
        ("SELECT n FROM t /*+ OPTIONS('a') */", Code::Syntax, "keys with values"),
        ("SELECT n FROM t /*+ OPTIONS('rows-per-secnd' = '1') */", Code::UnknownOption, "'rows-per-second'"),
        ("SELECT n FROM t /*+ OPTIONS('connector' = 'nexmark') */", Code::InvalidOption, "'connector'"),
        ("SELECT n FROM o /*+ OPTIONS('path' = SECRET 'p') */", Code::UnknownSecret, "'p'"),
        ("INSERT INTO o VALUES (1); INSERT INTO o /*+ OPTIONS(path = b) */ VALUES (2)", Code::Unsupported, "different options"),
        (
            "SET on_error = 'dead_letter(o)'; INSERT INTO o /*+ OPTIONS(path = b) */ VALUES (2)",
            Code::Unsupported,
            "different options",
        ),
    ] {
        let error = try_plan(sql).err().unwrap_or_else(|| panic!("accepted: {sql}")).0.remove(0);
        let shown = format!("{} {}", error.message, error.hint.unwrap_or_default());
        assert!(error.code == code && error.span.is_some() && shown.contains(text), "{sql}: {:?} {shown}", error.code);
    }
}
