//! Declared transforms, and manifests that a filter skips.

use std::fs;

use super::table::{Table, assert_fails, builder, rows, run};

const TIMED: &str = "(k INT, ts TIMESTAMP(6), d DATE)";
const ROW: &str = "(1, TIMESTAMP '2026-03-01 10:00:00', DATE '2026-03-01')";

fn transforms(table: &Table) -> String {
    let fields = table.metadata()["partition-specs"][0]["fields"].as_array().cloned().unwrap();
    Vec::from_iter(fields.iter().map(|field| format!("{}:{}", field["name"], field["transform"]))).join(" ").replace('"', "")
}

#[test]
fn declared_transforms_create_the_table_and_must_match_it_later() {
    skip_without_peer!();
    let local = Table::local();
    for table in [&local, &Table::rest("db.declared")] {
        table.insert_samples("PARTITIONED BY (id, DAYS(TS), hour(tz), year(d), bucket(16, big), truncate(`1 odd-name`, 2))");
        peer!(check_partitions(table.name));
        assert_fails(table.insert("(d DATE) PARTITIONED BY (month(d))", "(DATE '2026-01-01')"), "TR-3305", "not by (month(d))");
    }

    assert_eq!(
        transforms(&local),
        "id:identity ts_day:day tz_hour:hour d_year:year big_bucket:bucket[16] 1 odd-name_trunc:truncate[2]"
    );
}

#[test]
fn invalid_transforms_create_no_table() {
    for (fields, code, text) in [
        ("week(ts)", "TR-3003", "bucket(N, c)"),
        ("bucket(0, k)", "TR-3003", "bucket(N, c)"),
        ("hour(d)", "TR-3005", "its type is date"),
        ("day(other)", "TR-3005", "no such physical column"),
        ("day(ts), month(ts)", "TR-3005", "month of `ts`"),
    ] {
        let table = Table::local();
        assert_fails(table.insert(&format!("{TIMED} PARTITIONED BY ({fields})"), ROW), code, text);
        assert!(!fs::exists(&table.name).unwrap());
    }

    let files = builder(&format!("CREATE TABLE t {TIMED} PARTITIONED BY (day(ts)) WITH (connector = 'filesystem')"));
    assert_fails(run(files), "TR-3005", "only Iceberg");
}

#[test]
fn like_copies_transforms_as_partitions() {
    for (clause, expected) in [("", "ts_day:day"), ("(EXCLUDING PARTITIONS)", "")] {
        let table = Table::local().with("catalog-table", "t");
        let copy = format!("CREATE TABLE c LIKE t {clause}; INSERT INTO c VALUES {ROW}");
        run(table.job(&format!("{TIMED} PARTITIONED BY (day(ts))"), &copy)).unwrap();
        assert_eq!(transforms(&table), expected);
    }
}

#[test]
fn a_query_needs_only_the_manifests_of_its_period() {
    let times = ["1967-12-31 23:59:59.999999", "2024-01-01 00:00:00", "2024-12-31 23:59:59.999999", "2025-01-01 00:00:00"];
    for field in ["hour(ts)", "day(ts)", "month(ts)", "year(ts)", "month(d)", "d"] {
        let table = Table::local();
        let column = if field.contains("ts") { "ts" } else { "d" };
        let literals = times.map(|time| [format!("TIMESTAMP '{time}'"), format!("DATE '{}'", &time[..10])]);
        let mut earlier = Vec::new();
        for (k, values) in literals.iter().map(|both| both.join(", ")).chain(["NULL, NULL".to_owned()]).enumerate() {
            table.insert(&format!("{TIMED} PARTITIONED BY ({field})"), &format!("({k}, {values})")).unwrap();
            earlier.push(table.files("metadata", "-m0.avro"));
        }

        let keys = |test: &str| {
            run(table.view(TIMED, &format!("{column} {test}")))
                .map(|job| String::from_iter(rows(&job).iter().map(|row| &row[..1])))
        };
        let literal = |k: usize| &literals[k][usize::from(column == "d")];
        for k in 0..3 {
            assert_eq!(keys(&format!("= {}", literal(k))).unwrap(), k.to_string(), "{field}");
        }

        for file in &earlier[2] {
            fs::remove_file(file).unwrap();
        }
        assert_eq!(keys(&format!(">= {} OR {column} IS NULL", literal(3))).unwrap(), "34", "{field}");
        assert_fails(keys(&format!(">= {}", literal(2))), "TR-", "m0.avro");
    }
}
