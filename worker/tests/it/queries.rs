//! Queries over files: `tiderace query` and `tiderace schema`.

use std::fs;
use std::path::Path;

use crate::{Outcome, tiderace, tiderace_with};

fn folder(files: &[(&str, &[u8])]) -> tempfile::TempDir {
    let folder = tempfile::tempdir().unwrap();
    for (name, bytes) in files {
        let path = folder.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, bytes).unwrap();
    }
    folder
}

/// In `sql`, `@` stands for the folder.
fn ask(folder: &Path, sql: &str, more: &[&str]) -> Outcome {
    let sql = sql.replace('@', folder.to_str().unwrap());
    tiderace(&[&["query", &sql], more].concat())
}

const ORDERS: &[u8] =
    b"id,city,amount,at\n1,Oslo,2.5,2026-01-01 12:00:00\n2,\"Bern, CH\",3,2026-01-01 13:00:00\n3,,4,\n4,\"\",1,\n";

#[test]
fn the_golden_events_are_counted_by_one_line() {
    let out = tiderace(&["query", "SELECT count(*) AS n, count(bidder) AS bids FROM 'engine/tests/data/golden/events.jsonl.gz'"]);
    // The golden q0 gives the number of bids: golden/SUMMARY.txt.
    assert_eq!(
        (out.exit, out.rows.as_str()),
        (0, "     n |  bids\n-------+-------\n 20000 | 18400\n(1 row)\n\n"),
        "{}",
        out.notes
    );
}

#[test]
fn answers_come_as_a_table_csv_json_or_parquet() {
    let dir = folder(&[("orders.csv", ORDERS)]);
    let table = ask(dir.path(), "SELECT id, city, amount FROM '@/orders.csv' WHERE id < 4", &[]);
    let wanted = " id | city     | amount\n----+----------+--------\n  1 | Oslo     |    2.5\n  2 | Bern, CH |    3.0\n  3 | NULL     |    4.0\n(3 rows)\n\n";
    assert_eq!(table.rows, wanted, "{}", table.notes);

    let json = ask(dir.path(), "SELECT id, city FROM '@/orders.csv' LIMIT 2", &["--format", "json"]);
    assert_eq!(json.rows, "{\"id\":1,\"city\":\"Oslo\"}\n{\"id\":2,\"city\":\"Bern, CH\"}\n");

    // NULL and the empty string stay distinct after a round trip through each format.
    let csv = ask(dir.path(), "SELECT * FROM '@/orders.csv'", &["--format", "csv"]);
    assert_eq!(
        csv.rows,
        "id,city,amount,at\n1,Oslo,2.5,2026-01-01 12:00:00\n2,\"Bern, CH\",3.0,2026-01-01 13:00:00\n3,,4.0,\n4,\"\",1.0,\n"
    );

    for name in ["copy.csv", "copy.tsv", "copy.csv.gz", "copy.json", "copy.parquet"] {
        let path = dir.path().join(name);
        let out = ask(dir.path(), "SELECT * FROM '@/orders.csv'", &["-o", path.to_str().unwrap()]);
        assert_eq!((out.exit, out.rows.as_str()), (0, ""), "{}", out.notes);
        assert_eq!(ask(dir.path(), &format!("SELECT * FROM '@/{name}'"), &["--format", "csv"]).rows, csv.rows, "{name}");
        let again = ask(dir.path(), "SELECT 1 AS one", &["-o", path.to_str().unwrap()]);
        assert!(again.exit == 1 && again.notes.contains("already exists"), "{}", again.notes);
        let replaced =
            ask(dir.path(), &format!("SELECT id FROM '@/{name}' LIMIT 1"), &["-o", path.to_str().unwrap(), "--overwrite"]);
        assert_eq!(replaced.exit, 0, "{}", replaced.notes);
        assert_eq!(ask(dir.path(), &format!("SELECT * FROM '@/{name}'"), &["--format", "csv"]).rows, "id\n1\n");
    }

    // No other files are left behind.
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 6);
    assert!(fs::read(dir.path().join("copy.csv.gz")).unwrap().starts_with(&[0x1f, 0x8b]));

    let tabs = dir.path().join("tabs.tsv");
    ask(dir.path(), "SELECT 1 a, 2 b", &["-o", tabs.to_str().unwrap()]);
    assert_eq!(fs::read_to_string(&tabs).unwrap(), "a\tb\n1\t2\n");

    tiderace(&["query", &format!("-o{}", tabs.display()), "--overwrite", "--format", "csv", "SELECT 1 a, 2 b"]);
    assert_eq!(fs::read_to_string(tabs).unwrap(), "a,b\n1,2\n");

    let packed = dir.path().join("a.parquet.gz");
    let out = ask(dir.path(), "SELECT 1", &["-o", packed.to_str().unwrap()]);
    assert!(out.notes.contains("remove `.gz`") && !packed.exists(), "{}", out.notes);
}

#[test]
fn sql_may_begin_with_a_comment_or_come_from_stdin() {
    let sql = "-- the answer\nSELECT 6 * 7 AS n;";
    for out in [tiderace(&["query", sql]), tiderace_with(&["query", "-"], &format!("\u{feff}{sql}")), tiderace_with(&[], sql)] {
        assert!(out.exit == 0 && out.rows.contains("42"), "{}", out.notes);
    }
    assert_eq!(tiderace(&["query", "--formt"]).exit, 2);
}

#[test]
fn lists_and_records_are_json_in_a_cell() {
    let dir = folder(&[("a.json", br#"{"id": 1, "user": {"name": "ada", "tags": ["x", null]}, "none": null}"#)]);
    let out = ask(dir.path(), "SELECT \"user\", \"user\".tags FROM '@/a.json'", &["--format", "csv"]);
    assert_eq!(
        out.rows, "user,tags\n\"{\"\"name\"\":\"\"ada\"\",\"\"tags\"\":[\"\"x\"\",null]}\",\"[\"\"x\"\",null]\"\n",
        "{}",
        out.notes
    );
}

#[test]
fn the_standard_input_is_a_file_named_with_a_dash() {
    let out = tiderace_with(&["query", "SELECT sum(a.n) FROM '-' a JOIN '-' b ON a.n = b.n"], "n\n1\n2\n");
    assert!(out.exit == 0 && out.rows.contains("\n      3\n") || out.rows.contains(" 3\n"), "{}{}", out.rows, out.notes);
    let schema = tiderace_with(&["schema", "-", "--name", "n"], "n\n1\n");
    assert!(schema.rows.starts_with("CREATE TABLE n (\n  n BIGINT\n) WITH ("), "{}{}", schema.rows, schema.notes);
}

#[test]
fn a_schema_is_the_start_of_a_job() {
    let dir = folder(&[("dt=2026-01-01/Sales 1.csv", "Datum;Betrag;order\n31.12.2025;1.234,50;7\n".as_bytes())]);
    let file = dir.path().join("dt=2026-01-01/Sales 1.csv");
    let schema = tiderace(&["schema", file.to_str().unwrap()]);
    assert!(
        schema.rows.contains("CREATE VIEW Sales_1 AS") && schema.rows.contains("PARTITIONED BY (dt)"),
        "{}{}",
        schema.rows,
        schema.notes
    );

    let job = format!("{}SELECT dt, Datum, Betrag, \"order\" FROM Sales_1;", schema.rows);
    let out = tiderace_with(&["run", "-"], &job);
    assert!(out.rows.contains(" 2026-01-01 | 2025-12-31 | 1234.5 |     7\n"), "{}{}", out.rows, out.notes);
}

#[test]
fn errors_point_into_the_question() {
    let dir = folder(&[("orders.csv", ORDERS)]);
    for (sql, exit, parts) in [
        ("SELECT idd FROM '@/orders.csv'", 1, ["TR-1002", "<query>:1:8"]),
        ("SELECT * FROM '@/order.csv'", 1, ["TR-3008", "orders.csv'?"]),
        ("SELECT FROM", 1, ["TR-1000", "<query>:1:"]),
        ("SELECT 1; SELECT id / 0 FROM '@/orders.csv'", 1, ["TR-2002", "ivision"]),
    ] {
        let out = ask(dir.path(), sql, &[]);
        let notes = out.notes.split_whitespace().filter(|word| *word != "│").collect::<Vec<_>>().join(" ");
        assert!(out.exit == exit && parts.iter().all(|part| notes.contains(part)), "{sql}: {} {notes}", out.exit);
    }

    let two = ask(dir.path(), "SELECT 1 AS a; SELECT 2 AS b", &["--format", "json"]);
    assert!(two.exit == 1 && two.notes.contains("more than one result"), "{}", two.notes);
}

#[test]
fn texts_stay_texts_and_instants_are_on_the_clock_that_is_asked_for() {
    let dir = folder(&[("a.json", b"{\"text\": \"\\u001b[31mred\\nline\", \"at\": \"2026-07-01T10:00:00Z\"}")]);
    let out = ask(dir.path(), "SELECT text, at FROM '@/a.json'", &["--set", "table.local-time-zone=Europe/Berlin"]);
    assert!(out.rows.contains("\\u{1b}[31mred\\nline | 2026-07-01 12:00:00+02:00"), "{}{}", out.rows, out.notes);
}

#[test]
fn a_query_may_be_nested_more_deeply_than_a_normal_stack_allows() {
    let sql = format!("SELECT {}x{} AS y FROM (VALUES (-7)) t (x)", "abs(".repeat(100), ")".repeat(100));
    let output =
        std::process::Command::new(env!("CARGO_BIN_EXE_tiderace")).args(["query", "--format", "csv", &sql]).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stdout), "y\n7\n", "{}", String::from_utf8_lossy(&output.stderr));
}
