//! Types, and tables that differ from their declaration.

use crate::support::{FORMATS, Format, Lake, assert_fails, rows, run};

#[test]
fn every_type_is_read_back() {
    let values = [
        ("BOOLEAN", "true"),
        ("INT", "-2147483647"),
        ("BIGINT", "9223372036854775807"),
        ("FLOAT", "1.5"),
        ("DOUBLE", "'NaN'"),
        ("DECIMAL(38, 9)", "'-12345678901234567890123456789.123456789'"),
        ("STRING", "'more than twelve bytes, é'"),
        ("BYTES", "x'00ff'"),
        ("DATE", "'0001-01-01'"),
        ("TIMESTAMP(6)", "'1969-12-31 23:59:59.999999'"),
        ("TIMESTAMP_LTZ(6)", "'2026-10-25 00:30:00.000001'"),
        ("ARRAY<STRING>", "ARRAY['a', NULL]"),
        ("MAP<STRING, ARRAY<INT>>", "MAP['a', ARRAY[1, 2]]"),
        ("ROW<a INT, b ROW<c STRING, d TIMESTAMP(6)>>", "ROW(1, ROW('x', TIMESTAMP '2026-01-01 00:00:00'))"),
    ];

    let list = |item: &dyn Fn(usize, &str, &str) -> String| {
        Vec::from_iter(values.iter().enumerate().map(|(at, (kind, value))| item(at, kind, value))).join(", ")
    };
    let columns = list(&|at, kind, _| format!("c{at} {kind}"));
    let selected = list(&|at, kind, value| format!("CASE WHEN n > 1 THEN CAST({value} AS {kind}) END AS c{at}"));

    // Enough partitions for some rows to wait in the backlog.
    let source = super::numbers(12);
    let query = format!("SELECT n, {selected} FROM g");
    for lake in FORMATS.map(Lake::new) {
        let table = format!("CREATE TABLE t (n BIGINT, {columns}) PARTITIONED BY (n) WITH ({});", lake.options());
        let job = run(&format!("{source} {table} INSERT INTO t {query}; CREATE MATERIALIZED VIEW v AS {query}")).unwrap();
        assert_eq!(lake.read(&format!("n BIGINT, {columns}")), rows(&job, "v"));
    }
}

#[test]
fn columns_are_matched_by_name_and_widened() {
    for lake in FORMATS.map(Lake::new) {
        let columns = "k BIGINT, d DECIMAL(12, 3), r ROW<a BIGINT, b STRING>, other STRING";
        lake.insert(&format!("({columns}, PRIMARY KEY (k) NOT ENFORCED)"), "SELECT 1, 0.5, ROW(1, 'x'), 'old'").unwrap();
        let narrow = "(r ROW<b STRING>, `D` DECIMAL(4, 1), k SMALLINT PRIMARY KEY NOT ENFORCED)";
        lake.insert(narrow, "SELECT ROW('y'), -2.5, 1").unwrap();
        assert_eq!(lake.read(columns), ["1|-2.500|{a: NULL, b: y}|NULL"]);
    }
}

#[test]
fn a_local_time_keeps_its_instant() {
    for lake in FORMATS.map(Lake::new) {
        lake.insert("(ts TIMESTAMP_LTZ(3))", "SELECT TO_TIMESTAMP_LTZ(0, 3)").unwrap();
        let insert = |ms: i64| {
            let tables = format!("{} CREATE TABLE t (ts TIMESTAMP(3)) WITH ({});", super::numbers(1), lake.options());
            run(&format!(
                "SET 'table.local-time-zone' = 'Europe/Berlin'; {tables} INSERT INTO t SELECT TO_TIMESTAMP_LTZ(n + {ms}, 3) FROM g"
            ))
        };
        insert(1000).unwrap();

        // Half an hour before clocks were set back in 2023.
        assert_fails(insert(1_698_539_400_000), "TR-3005", "occurs twice");
        assert_eq!(lake.read("ts TIMESTAMP_LTZ(3)"), ["1970-01-01T00:00:00Z", "1970-01-01T00:00:01Z"]);
    }
}

#[test]
fn differences_are_refused_or_evolved() {
    for lake in FORMATS.map(Lake::new) {
        let evolving = lake.with("sink.schema-evolution", true);
        lake.insert("(a INT NOT NULL, p STRING) PARTITIONED BY (p)", "VALUES (1, 'x')").unwrap();
        for (lake, definition, row, difference) in [
            (&lake, "(a INT, p STRING)", "2, 'x'", "`a` is NOT NULL, but declared nullable"),
            (&lake, "(p STRING)", "'x'", "`a` is NOT NULL, but not declared"),
            (&lake, "(a BIGINT NOT NULL, b INT)", "2, 2", "declared as BIGINT; it has no column `b`"),
            (&evolving, "(a STRING, b INT)", "'2', 2", "but declared as"),
            (&evolving, "(a INT, b INT) PARTITIONED BY (a)", "2, 2", "partitioned by (p), not by (a)"),
            (&evolving, "(a INT, b INT PRIMARY KEY NOT ENFORCED)", "2, 2", "no column `b`"),
        ] {
            assert_fails(lake.insert(definition, &format!("VALUES ({row})")), "TR-3305", difference);
        }

        assert_eq!(lake.snapshot().layout().schema.fields().len(), 2);
        evolving.insert("(b INT NOT NULL, p STRING)", "VALUES (2, 'y')").unwrap();
        assert_eq!(lake.read("a INT, p STRING, b INT"), ["1|x|NULL", "NULL|y|2"]);
    }
}

#[test]
fn an_iceberg_key_can_be_widened_but_not_replaced() {
    let lake = Lake::new(Format::Iceberg).with("sink.schema-evolution", true);
    lake.insert("(k INT PRIMARY KEY NOT ENFORCED, v INT)", "VALUES (1, 1), (2, 1)").unwrap();
    lake.insert("(k BIGINT PRIMARY KEY NOT ENFORCED, v INT)", "VALUES (1, 2), (5000000000, 2)").unwrap();
    assert_eq!(lake.read("k BIGINT, v INT"), ["1|2", "2|1", "5000000000|2"]);

    assert_fails(
        lake.insert("(k BIGINT NOT NULL, v INT PRIMARY KEY NOT ENFORCED)", "VALUES (1, 2)"),
        "TR-3305",
        "its key is (k)",
    );
}
