//! Types and engines.

use crate::job::{INPUT, add, assert_fails, builder, run};
use crate::server::{APPENDS, ClickHouse, UPSERTS};

const ID: &str = "'61f0c404-5cb3-11e7-907b-a6006ad3dba0'";

/// Our type, ClickHouse's, a value that fits, how ClickHouse shows it, and values that it would change.
const TYPES: &[(&str, &str, &str, &str, &[&str])] = &[
    ("BOOLEAN", "Bool", "true", "true", &["NULL"]),
    ("INT", "UInt8", "255", "255", &["300", "-1"]),
    ("BIGINT", "Nullable(Int16)", "NULL", r"\N", &["32768", "-32769"]),
    ("BIGINT", "UInt256", "9223372036854775807", "9223372036854775807", &["-1"]),
    ("FLOAT", "Float64", "1.5", "1.5", &[]),
    ("DECIMAL(20, 2)", "Decimal(9, 3)", "'-999999.99'", "-999999.99", &["1000000"]),
    ("STRING", "LowCardinality(String)", "'longer than twelve bytes: é'", "longer than twelve bytes: é", &["NULL"]),
    ("BYTES", "FixedString(2)", "'ab'", "ab", &["'a'", "'abc'"]),
    ("STRING", r"Enum8('a' = 1, 'b\', (' = 2)", "'b'', ('", r"b\', (", &["'1'"]),
    ("STRING", "Nullable(Enum8('a' = 1))", "NULL", r"\N", &["''"]),
    ("STRING", "UUID", ID, "61f0c404-5cb3-11e7-907b-a6006ad3dba0", &["'61F0C404-5CB3-11E7-907B-A6006AD3DBA0'"]),
    ("DECIMAL(20, 0)", "UInt64", "'18446744073709551615'", "18446744073709551615", &["'18446744073709551616'", "-1"]),
    ("STRING", "IPv4", "'10.0.0.1'", "10.0.0.1", &["'::1'", "NULL"]),
    ("STRING", "IPv6", "'2001:db8::1:2:34'", "2001:db8::1:2:34", &["'sixteen letters.'"]),
    ("STRING", "Nullable(IPv6)", "'10.0.0.1'", "::ffff:10.0.0.1", &[]),
    ("STRING", "JSON", r#"'{"a": {"b": 1}}'"#, r#"{"a":{"b":1}}"#, &["'[1]'", "'{'", "NULL"]),
    ("DATE", "Date", "'2149-06-06'", "2149-06-06", &["'2149-06-07'", "'1969-12-31'"]),
    ("DATE", "Date32", "'1900-01-01'", "1900-01-01", &["'1899-12-31'", "'2300-01-01'"]),
    (
        "TIMESTAMP(3)",
        "DateTime('UTC')",
        "'2106-02-07 06:28:15'",
        "2106-02-07 06:28:15",
        &["'2106-02-07 06:28:16'", "'2026-01-01 00:00:00.5'"],
    ),
    (
        "TIMESTAMP_LTZ(6)",
        "DateTime64(3, 'Asia/Tokyo')",
        "'1969-12-31 23:59:59.999'",
        "1970-01-01 08:59:59.999",
        &["'2026-01-01 00:00:00.0001'"],
    ),
    ("ARRAY<INT>", "Array(Nullable(UInt8))", "ARRAY[1, NULL]", "[1,NULL]", &["ARRAY[1, 256]", "NULL"]),
    ("MAP<STRING, INT>", "Map(String, UInt8)", "MAP['a', 1]", "{'a':1}", &["MAP['a', 256]"]),
    ("ROW<a INT, b STRING>", "Tuple(a UInt8, b Enum8('x' = 1))", "ROW(1, 'x')", "(1,'x')", &["ROW(1, 'y')", "NULL"]),
];

#[test]
fn a_value_arrives_unchanged_or_is_rejected() {
    let server = ClickHouse::start();
    let mut ours = String::new();
    let mut theirs = String::new();
    let mut values = String::new();
    let mut last = 1;

    // Keys 0 and 1 fit. Each other key has one value that doesn't.
    for (at, (our_type, their_type, fit, _, unfit)) in TYPES.iter().enumerate() {
        ours += &format!(", `c {at}` {our_type}");
        theirs += &format!("`c {at}` {their_type}, ");
        values += &format!(", CASE k WHEN 0 THEN CAST({fit} AS {our_type})");
        for value in *unfit {
            last += 1;
            values += &format!(" WHEN {last} THEN CAST({value} AS {our_type})");
        }
        values += &format!(" ELSE CAST({fit} AS {our_type}) END");
    }

    server.sql(&format!("CREATE TABLE test.`o'\\`` (k Int32, {theirs} other UInt8 DEFAULT 7, {UPSERTS} ORDER BY k"));
    let sql = format!(
        "{INPUT} CREATE TABLE o (k INT PRIMARY KEY NOT ENFORCED {ours}) WITH ({}, on_error = 'skip');
         INSERT INTO o SELECT k {values} FROM t GROUP BY k HAVING sum(v) > 0;",
        server.options("o''`")
    );

    let job = builder(&sql).start().unwrap();
    add(&job, (0..=last).map(|k| (k, 1)));
    job.flush().unwrap();
    add(&job, (1..=last).map(|k| (k, -1)));
    job.finish().unwrap();

    let shown: Vec<_> = TYPES.iter().map(|case| case.3).collect();
    assert_eq!(server.sql("SELECT * EXCEPT (version, deleted) FROM test.`o'\\`` FINAL"), format!("0|{}|7", shown.join("|")));

    // A new job's versions are higher than those of the deletes.
    let job = builder(&sql).start().unwrap();
    add(&job, (0..=last).map(|k| (k, 1)));
    job.finish().unwrap();
    assert_eq!(server.sql("SELECT k FROM test.`o'\\`` FINAL ORDER BY k"), "0\n1");
}

#[test]
fn tables_that_would_give_wrong_rows_are_refused() {
    let server = ClickHouse::start();
    let insert = |columns: &str, options: &str| {
        run(&format!(
            "CREATE TABLE o (k INT, {columns}) WITH ({options} {}); INSERT INTO o VALUES (1, NULL)",
            server.options("o")
        ))
    };
    assert_fails(insert("v INT", ""), "TR-3270", "does not exist");
    assert_fails(insert("v TIME", ""), "TR-3005", "cannot be written to ClickHouse");
    assert!(!assert_fails(insert("v INT", "password = 'hunter2',"), "TR-3270", "Authentication failed").contains("hunter2"));

    let keyed = "v INT, PRIMARY KEY (k) NOT ENFORCED";
    for (columns, definition, text) in [
        ("v INT", "v Int32) ENGINE = MergeTree ORDER BY k", "no deduplication window"),
        ("v INT", "v Int32) ENGINE = Memory", "engine Memory"),
        ("v INT", "v Int32) ENGINE = Null", "fills no MergeTree table"),
        ("v ARRAY<STRING>", &format!("v Array(IPv6)) {APPENDS}"), "type Array(IPv6)"),
        ("v INT", &format!("V Int32) {APPENDS}"), "no column 'v'"),
        ("v INT", &format!("v Int32 MATERIALIZED k) {APPENDS}"), "computes its column"),
        ("v DOUBLE", &format!("v Float32) {APPENDS}"), "type Float32"),
        ("v DECIMAL(5, 3)", &format!("v Decimal(9, 2)) {APPENDS}"), "type Decimal(9, 2)"),
        ("v TIMESTAMP", &format!("v DateTime('Asia/Tokyo')) {APPENDS}"), "TIMESTAMP_LTZ"),
        ("v ROW<a INT>", &format!("v Tuple(b Int32)) {APPENDS}"), "type Tuple"),
        (keyed, "v UInt64) ENGINE = ReplacingMergeTree(v) ORDER BY k", "cannot take upserts"),
        (keyed, &format!("v Int32, {UPSERTS} ORDER BY (k, v)"), "is ordered by"),
        (keyed, &format!("v Int32, {UPSERTS} ORDER BY k % 2"), "is ordered by"),
        (keyed, &format!("v Int32, {UPSERTS} PARTITION BY v % 2 ORDER BY (k)"), "partitioned by 'v'"),
        (keyed, &format!("v Int32, {UPSERTS} ORDER BY k TTL toDate(v) + 7"), "bring deleted rows back"),
        (
            "v INT",
            "v Int32, t DateTime DEFAULT now(), d Date MATERIALIZED t) ENGINE = MergeTree PARTITION BY d ORDER BY k",
            "default now()",
        ),
        ("version INT, PRIMARY KEY (k) NOT ENFORCED", &format!("{UPSERTS} ORDER BY k"), "to replace rows"),
    ] {
        server.sql(&format!("CREATE OR REPLACE TABLE test.o (k Int32, {definition}"));
        assert_fails(insert(columns, ""), "TR-3270", text);
    }

    server.sql(&format!("CREATE OR REPLACE TABLE test.o (k Int32, v String) {APPENDS}"));
    assert_fails(insert("v STRING", "username = 'tiderace', password = 'tiderace',"), "TR-3106", "column 'v'");

    server.sql(&format!(
        "CREATE OR REPLACE TABLE test.o (k Int32, v Nullable(Int32), t Date, {UPSERTS} ORDER BY k TTL t + 7 WHERE deleted = 0"
    ));
    insert(keyed, "").unwrap();

    server.sql(&format!(
        "CREATE OR REPLACE TABLE test.o (k Int32, v Nullable(Int32)) {APPENDS}; CREATE TABLE test.sums (k Int32) ENGINE = MergeTree ORDER BY k;
         CREATE MATERIALIZED VIEW test.first TO test.sums AS SELECT k FROM test.o"
    ));
    assert_fails(insert("v INT", ""), "TR-3270", "`sums` gets the sink's rows");

    server.sql("ALTER TABLE test.sums MODIFY SETTING non_replicated_deduplication_window = 100");
    insert("v INT", "").unwrap();
    server.sql("CREATE MATERIALIZED VIEW test.second ENGINE = MergeTree ORDER BY k AS SELECT k FROM test.sums");
    assert_fails(insert("v INT", ""), "TR-3270", ".inner_id.");
}
