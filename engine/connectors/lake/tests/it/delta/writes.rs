//! deltalake and Polars read what the sink writes.

use serde_json::json;

use super::peer::{Peer, peer};
use super::table::{KEYED, PARTITIONS, PLAIN, TYPES, Table, assert_fails, builder, pairs, run};

/// Writes each part of a sample in a commit of its own, and reads the table back with all readers.
fn write_sample(peer: &Peer, sample: &str, columns: &str, partitions: &str) -> Table {
    let table = Table::new(", 'delta.checkpointInterval' = '2'");
    let declared = table.declare(&format!("{columns} {partitions}"), "");
    for part in 0..peer.call("write_parquet", json!([table.scratch("in"), sample])).as_u64().unwrap() {
        run(&format!("{declared} {} INSERT INTO t SELECT * FROM files", table.parquet(columns, &format!("in/{part}")))).unwrap();
    }
    assert!(!table.files("_delta_log", ".checkpoint.parquet").is_empty());

    run(&format!("{declared} {} INSERT INTO files SELECT * FROM t", table.parquet(columns, "out"))).unwrap();
    peer.call("assert_parquet", json!([table.scratch("out"), sample]));
    peer.call("assert_sample", json!([table.path, sample]));
    table
}

#[test]
fn all_types_are_read_back_and_found_by_filters() {
    let Some(peer) = peer() else { return };
    let table = write_sample(peer, "types", TYPES, "");
    peer.call("assert_filters", json!([table.path, "types"]));
    let stats = table.action(1, "add")["stats"].as_str().unwrap().to_owned();
    assert!(stats.contains("1234567890123456789012345678.0123456789") && stats.contains("12:00:00.124Z"), "{stats}");
}

#[test]
fn partition_values_of_all_types_and_any_text_are_kept() {
    let Some(peer) = peer() else { return };
    write_sample(peer, "partitions", PARTITIONS, "PARTITIONED BY (txt, flag, num, dbl, price, dt, clock, instant)");
    write_sample(peer, "texts", PLAIN, "PARTITIONED BY (v)");
}

#[test]
fn upserts_use_vectors_or_rewrite_files() {
    let Some(peer) = peer() else { return };
    for (option, has_vectors) in [("", true), (", 'delta.enableDeletionVectors' = 'false'", false)] {
        let table = Table::new(&format!(", 'auto-compaction' = 'false', 'delta.checkpointInterval' = '2' {option}"));
        let columns = format!("{KEYED} PARTITIONED BY (v)");
        let writer = table.start_writer(&columns);
        table.commit(&writer, &pairs([(1, "a b"), (2, "a b"), (3, "a b"), (4, "c%"), (5, "c%")]));
        table.commit(&writer, &pairs([(1, "c%"), (4, "a b")]));
        table.commit(&writer, &pairs([(2, "d"), (6, "d"), (6, "e")]));
        writer.finish().unwrap();
        table.assert_rows(peer, PLAIN, &pairs([(1, "c%"), (2, "d"), (3, "a b"), (4, "a b"), (5, "c%"), (6, "e")]));
        assert_eq!(table.files("", ".bin").is_empty(), !has_vectors);
        assert_eq!(table.action(0, "protocol")["minReaderVersion"], if has_vectors { 3 } else { 1 });

        let marker = table.action(3, "txn");
        assert_eq!(peer.call("marker", json!([table.path, marker["appId"]])), marker["version"]);
    }
}

#[test]
fn upserts_find_foreign_rows_with_and_without_statistics() {
    let Some(peer) = peer() else { return };
    let table = Table::new("");
    peer.call("append", json!([table.path, pairs([(1, "a"), (2, "b")]), {"delta.enableDeletionVectors": "true"}]));

    let mut actions = ["add", "protocol", "metaData"].map(|kind| json!({kind: table.action(0, kind)}));
    actions[0]["add"]["stats"].take();
    table.write_commit(0, &actions);
    peer.call("append", json!([table.path, pairs([(3, "c"), (4, "d"), (5, "e")])]));
    table.insert(KEYED, "(1, 'x'), (3, 'y')").unwrap();
    peer.call("compact_and_delete", json!([table.path, "k = 5"]));
    table.assert_rows(peer, PLAIN, &pairs([(1, "x"), (2, "b"), (3, "y"), (4, "d")]));
    assert_eq!(table.files("", ".bin").len(), 1);
}

#[test]
fn schema_changes_keep_old_rows_and_raise_the_protocol() {
    let Some(peer) = peer() else { return };
    for mode in ["none", "name", "id"] {
        let options = format!(
            ", 'sink.schema-evolution' = 'true', 'delta.checkpointInterval' = '1', 'delta.columnMapping.mode' = '{mode}'"
        );
        let table = Table::new(&options);
        table.insert("(k BIGINT, v STRING NOT NULL, p INT) PARTITIONED BY (p)", "(1, 'a', 7)").unwrap();
        let columns = "(k BIGINT, v STRING, p INT, n INT, ts TIMESTAMP(6))";
        table.insert(columns, "(2, CAST(NULL AS STRING), 8, 5, CAST(NULL AS TIMESTAMP(6)))").unwrap();
        table.assert_rows(peer, columns, &json!([{"k": 1, "v": "a", "p": 7}, {"k": 2, "p": 8, "n": 5}]));
        assert!(table.action(2, "protocol")["readerFeatures"].to_string().contains("timestampNtz"));
    }
}

#[test]
fn columns_are_widened_only_if_the_table_allows_it() {
    let widen = |table: &Table| {
        table.insert("(k INT, v STRING)", "(1, 'a')").unwrap();
        table.insert(PLAIN, "(5000000000, 'b')")
    };
    assert_fails(widen(&Table::new(", 'sink.schema-evolution' = 'true'")), "TR-3305", "`k` is INT");

    let table = Table::new(", 'sink.schema-evolution' = 'true', 'delta.enableTypeWidening' = 'true'");
    widen(&table).unwrap();
    assert_eq!(table.read(PLAIN, "").unwrap(), pairs([(1, "a"), (5_000_000_000, "b")]));
    assert!(
        table.action(2, "metaData")["schemaString"].as_str().unwrap().contains(r#"[{"fromType":"integer","toType":"long"}]"#)
    );
}

#[test]
fn unused_features_are_kept_and_commit_timestamps_increase() {
    let Some(peer) = peer() else { return };
    let properties = json!({"delta.enableInCommitTimestamps": "true", "delta.checkpointInterval": "1"});
    let table = Table::foreign(&["v2Checkpoint"], &["checkConstraints", "inCommitTimestamp"], properties, json!({}));
    table.insert(PLAIN, "(1, 'a')").unwrap();
    assert_eq!(table.action(1, "commitInfo")["inCommitTimestamp"], 4_000_000_000_001_i64);

    std::fs::remove_file(table.commit_file(0)).unwrap();
    table.assert_rows(peer, PLAIN, &pairs([(1, "a")]));
    assert_eq!(
        peer.call("writer_features", json!([table.path])),
        json!(["checkConstraints", "inCommitTimestamp", "v2Checkpoint"])
    );
}

#[test]
fn the_table_path_may_have_special_characters() {
    let mut table = Table::new(", 'auto-compaction' = 'false', 'delta.checkpointInterval' = '2'");
    table.path += " ä+#?[x]^|\\";
    for values in ["(1, 'a'), (2, 'b')", "(1, 'c')"] {
        table.insert(KEYED, values).unwrap();
    }
    assert_eq!(table.read(PLAIN, "").unwrap(), pairs([(1, "c"), (2, "b")]));
}

#[test]
fn the_example_keeps_one_row_for_each_customer() {
    let Some(peer) = peer() else { return };
    let table = Table::new("");
    for _ in 0..2 {
        let job = builder(include_str!("../../../../../../examples/totals-in-delta.sql")).cores(2).variable("path", &table.path);
        job.start().unwrap().wait().unwrap();
    }
    let row = |id: usize| json!({"customer": id, "region": (["north", "south"][id % 2]), "amount": id % 10 * 10});
    peer.call("assert_rows", json!([table.path, Vec::from_iter((0..100).map(row))]));
}
