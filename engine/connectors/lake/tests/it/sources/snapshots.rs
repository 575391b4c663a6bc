//! Bounded reads.

use arrow::util::display::array_value_to_string;
use tiderace_engine::plan::batch::{BatchOptions, BatchSession, Reply};

use super::*;

/// The first value of a batch query.
fn query(lake: &Lake, columns: &str, query: &str) -> String {
    let options = BatchOptions { cores: 3, memory_bytes: 256 << 20, home: None, stdin: None, config: Default::default() };
    let mut session = BatchSession::new(options).unwrap().with_connectors(connectors());
    let statements = session.parse(&format!("CREATE TABLE t ({columns}) WITH ({}); {query};", lake.options())).unwrap();
    session.execute(&statements[0], &Arc::default()).unwrap();
    let Reply::Rows(mut answer) = session.execute(&statements[1], &Arc::default()).unwrap() else { panic!("no rows") };
    array_value_to_string(answer.next_batch().unwrap().unwrap().column(0), 0).unwrap()
}

#[test]
fn a_snapshot_has_its_own_rows_without_the_deleted_ones() {
    for lake in empty_tables() {
        assert_eq!(lake.read("n BIGINT"), lines(0..0));
        let first = append(&lake, 0..120);
        delete(&lake, 50, 55..83);
        assert_eq!(lake.read("N INT"), lines((0..55).chain(83..120)));
        assert_eq!(query(&lake, COLUMNS, "SELECT count(*) FROM t"), "92");
        let key = if lake.format == Format::Delta { "versionAsOf" } else { "snapshot-id" };
        assert_eq!(lake.with(key, first).read("n BIGINT"), lines(0..120));
        assert_fails(run(&sql(&lake.with(key, 77), COLUMNS, ALL)), "TR-3302", "77");
    }
}

#[test]
fn filters_skip_row_groups_but_no_matching_row() {
    for lake in empty_tables() {
        append(&lake, 0..200);
        // Reading this file would fail.
        std::fs::remove_file(&file_from(&lake, 150).location).unwrap();

        for (filter, matches, read) in [
            ("n = 49", 1, 10),
            ("n >= 59 AND 70 >= n", 12, 30),
            ("n > 59 AND n < 70", 10, 10),
            ("n IN (0, 1, 2, 3, 149) OR n IS NULL", 5, 20),
            ("n BETWEEN 9 AND 10 AND n <> 9", 1, 20),
            ("n < 150 AND (n = 3 OR n % 50 = 0)", 4, 150),
            ("ts <= TO_TIMESTAMP_LTZ(10000, 3)", 11, 20),
        ] {
            let job = run(&sql(&lake, COLUMNS, &format!("{ALL} WHERE {filter}"))).expect(filter);
            assert_eq!((rows(&job, "v").len(), job.progress().node("t").unwrap().rows_in), (matches, read), "{filter}");
            assert_eq!(query(&lake, COLUMNS, &format!("SELECT count(*) FROM t WHERE {filter}")), matches.to_string());
        }

        let both =
            |other: &str| run(&(sql(&lake, COLUMNS, "SELECT n FROM t WHERE n = 1") + "CREATE MATERIALIZED VIEW w AS " + other));
        assert_eq!(["v", "w"].map(|view| rows(&both("SELECT n FROM t WHERE n = 99").unwrap(), view)), [["1"], ["99"]]);
        assert_fails(both(ALL), "TR-3302", "-150.parquet");
    }
}

#[test]
fn pruning_allows_for_partitions_nulls_nan_and_truncated_times() {
    let columns = "p STRING, d DOUBLE, m DECIMAL(9, 2), ts TIMESTAMP(6)";
    for lake in FORMATS.map(Lake::new) {
        let values = "VALUES ('a', CAST('NaN' AS DOUBLE), -1.50, TIMESTAMP '2020-01-01 00:00:00.700900'), ('a', 1, 2.25, NULL),
            (NULL, 2, NULL, NULL), ('b', 3, 7, TIMESTAMP '2021-01-01 00:00:00')";
        lake.insert(&format!("({columns}) PARTITIONED BY (p)"), values).unwrap();

        let select = |columns: &str, filter: &str| {
            rows(&run(&sql(&lake, columns, &format!("SELECT d FROM t WHERE {filter}"))).unwrap(), "v")
        };
        assert_eq!(select(columns, "d > 100"), ["NaN"]);
        assert_eq!(select(columns, "m < 0"), ["NaN"]);
        assert_eq!(select(columns, "ts > TIMESTAMP '2020-01-01 00:00:00.700800'"), ["3.0", "NaN"]);
        assert_eq!(select(&columns.replace("(6)", "(0)"), "ts = TIMESTAMP '2020-01-01 00:00:00'"), ["NaN"]);

        std::fs::remove_file(&files_below(&lake.root(), "p=a")[0]).unwrap();
        assert_eq!(select(columns, "p IS NULL OR p = 'b'"), ["2.0", "3.0"]);
        assert_eq!(select(columns, "p <> 'a'"), ["3.0"]);
    }
}

#[test]
fn declarations_are_checked_against_the_table() {
    for lake in FORMATS.map(Lake::new) {
        assert_fails(run(&sql(&lake, COLUMNS, ALL)), "PathNotFound", "does not exist");
        create(&lake, fields());
        append(&lake, 120..130);
        assert_fails(run(&sql(&lake, "m INT", "SELECT m FROM t")), "TR-3305", "no column `m`");
        assert_fails(run(&sql(&lake, "n STRING", ALL)), "TR-3305", "is BIGINT");
        assert_fails(run(&sql(&lake, "n TINYINT", ALL)), "FieldRange", "");
        assert_eq!(lake.with("on_error", "skip").read("n TINYINT"), lines(120..128));
    }
}

#[test]
fn a_lookup_join_reloads_new_snapshots() {
    for lake in empty_tables() {
        append(&lake, 0..1);
        let reloaded = lake.with("lookup.cache", "FULL").with("lookup.full-cache.periodic-reload.interval", "100 ms");
        let probes = "CREATE TABLE s (k BIGINT, pt AS PROCTIME())
            WITH (connector = 'datagen', 'rows-per-second' = '200', 'fields.k.min' = '0', 'fields.k.max' = '3');";
        let join = sql(&reloaded, COLUMNS, "SELECT DISTINCT n FROM s JOIN t FOR SYSTEM_TIME AS OF s.pt ON k = n");
        let job = builder(&format!("{probes} {join}")).start().unwrap();
        await_rows(&job, 0..1);
        append(&lake, 1..3);
        await_rows(&job, 0..3);
    }
}
