//! The source reads what others write.

use std::fs::File;
use std::time::{Duration, UNIX_EPOCH};

use serde_json::json;

use super::peer::peer;
use super::table::{PARTITIONS, PLAIN, TYPES, Table, assert_fails, builder, pairs, result, run, until};

const STREAMING: &str = ", mode = 'streaming', 'updateCheckIntervalMillis' = '10'";

#[test]
fn all_types_and_partition_values_are_read() {
    let Some(peer) = peer() else { return };
    for (sample, columns, is_partitioned) in
        [("types", TYPES, false), ("partitions", PARTITIONS, true), ("short_texts", PLAIN, true)]
    {
        let table = Table::new("");
        peer.call("write_sample", json!([table.path, sample, is_partitioned]));
        run(&format!("{} {} INSERT INTO files SELECT * FROM t", table.declare(columns, ""), table.parquet(columns, "out")))
            .unwrap();
        peer.call("assert_parquet", json!([table.scratch("out"), sample]));
    }
}

#[test]
fn filters_find_rows_beyond_rounded_statistics() {
    let Some(peer) = peer() else { return };
    let table = Table::new("");
    peer.call("write_sample", json!([table.path, "types", false]));

    for (filter, k) in [
        ("clock = TIMESTAMP '2024-02-29 12:00:00.123456'", 0),
        ("clock = TIMESTAMP '1969-12-31 23:59:59.999001'", 1),
        ("wide = CAST('1234567890123456789012345678.0123456789' AS DECIMAL(38, 10))", 0),
        ("price = -0.07", 1),
        ("single = CAST(0.1 AS FLOAT)", 0),
        ("big = 9007199254740993", 0),
        ("txt = REPEAT('x', 100) || '🌊'", 0),
        ("dt = DATE '1969-12-31'", 1),
        ("num IS NULL", 4),
    ] {
        let job = run(&format!("{} CREATE MATERIALIZED VIEW result AS SELECT k FROM t WHERE {filter}", table.declare(TYPES, "")));
        assert_eq!(result(&job.unwrap()), json!([{"k": k}]), "{filter}");
    }
}

#[test]
fn mapped_columns_inline_vectors_and_sidecars_are_read() {
    let Some(peer) = peer() else { return };
    for mode in ["name", "id"] {
        let table = Table::new("");
        peer.call("write_mapped_v2", json!([table.path, mode]));
        let rows = json!([{"k": 1, "a row": {"x": 10}, "p": "a"}, {"k": 3, "a row": {"x": 30}, "p": "a"}]);
        assert_eq!(table.read("(k BIGINT, `a row` ROW<x BIGINT>, p STRING)", "").unwrap(), rows, "{mode}");
    }
}

#[test]
fn versions_and_times_select_where_to_start() {
    let Some(peer) = peer() else { return };
    let table = Table::new("");
    for version in 0..3 {
        peer.call("append", json!([table.path, pairs([(version as i64, "a")])]));
        File::open(table.commit_file(version))
            .unwrap()
            .set_modified(UNIX_EPOCH + Duration::from_secs(86_400 * (version + 1)))
            .unwrap();
    }

    for option in [", 'versionAsOf' = '1'", ", 'timestampAsOf' = '1970-01-03'", ", 'timestampAsOf' = '1970-01-04T00:00:00+01:00'"]
    {
        assert_eq!(table.read(PLAIN, option).unwrap(), pairs([(0, "a"), (1, "a")]), "{option}");
    }
    assert_fails(table.read(PLAIN, ", 'versionAsOf' = '3'"), "TR-3302", "version 3");
    assert_fails(table.read(PLAIN, ", 'timestampAsOf' = '1970-01-01'"), "TR-3302", "1970-01-01");

    for option in ["'startingVersion' = '1'", "'startingTimestamp' = '1970-01-02 12:00:00'"] {
        let job = builder(&table.view(PLAIN, &format!("{STREAMING}, {option}"))).start().unwrap();
        until(&job, || result(&job) == pairs([(1, "a"), (2, "a")]));
    }
}

#[test]
fn a_changelog_follows_foreign_compactions_and_deletes() {
    let Some(peer) = peer() else { return };
    let table = Table::new("");
    peer.call("append", json!([table.path, pairs([(1, "a"), (2, "b")])]));

    let job = builder(&table.view(PLAIN, &format!("{STREAMING}, 'scan.changelog' = 'true'"))).start().unwrap();
    until(&job, || result(&job) == pairs([(1, "a"), (2, "b")]));
    peer.call("append", json!([table.path, pairs([(3, "c")])]));
    peer.call("compact_and_delete", json!([table.path, "k = 2"]));
    peer.call("append", json!([table.path, pairs([(4, "d")])]));
    until(&job, || result(&job) == pairs([(1, "a"), (3, "c"), (4, "d")]));

    // Old writers record only the path.
    table.write_commit(5, &[json!({"remove": {"path": table.action(3, "add")["path"], "dataChange": true}})]);
    until(&job, || result(&job) == pairs([(4, "d")]));

    let features =
        json!({"minReaderVersion": 3, "minWriterVersion": 7, "readerFeatures": ["future"], "writerFeatures": ["future"]});
    table.write_commit(6, &[json!({"protocol": features})]);
    assert_fails(job.wait().map_err(Into::into), "TR-3300", "future");
}
