//! Log checkpoints, and what is deleted after the retention.

use std::fs;

use serde_json::json;

use super::peer::peer;
use super::table::{KEYED, PLAIN, Table, assert_fails, pairs};

const OFTEN: &str = ", 'delta.checkpointInterval' = '2'";

/// Makes eight versions in two runs. From the third on, each replaces one data file and one vector; no compaction is due.
fn upsert(table: &Table) {
    for versions in [1..5, 5..9] {
        let writer = table.start_writer(KEYED);
        for version in versions {
            table.commit(&writer, &pairs((0..if version == 1 { 100 } else { version }).map(|k| (k, version))));
        }
        writer.stop().unwrap();
    }
}

#[test]
fn expired_files_are_deleted_and_live_ones_stay() {
    let Some(peer) = peer() else { return };
    let table =
        Table::new(&format!("{OFTEN}, 'delta.deletedFileRetentionDuration' = '0 days', 'delta.logRetentionDuration' = '0 days'"));
    fs::create_dir(&table.path).unwrap();
    fs::write(format!("{}/foreign.pending", table.path), "").unwrap();
    upsert(&table);
    table.assert_rows(peer, PLAIN, &pairs((0..100).map(|k| (k, if k < 8 { 8 } else { 1 }))));

    assert_eq!([".parquet", ".bin", ".pending"].map(|suffix| table.files("", suffix).len()), [2, 1, 1]);
    assert_eq!(table.files("_delta_log", ".json").len(), 3);
    assert_fails(table.read(PLAIN, ", 'versionAsOf' = '2'"), "TR-3302", "version 2");
    assert_fails(table.read(PLAIN, ", mode = 'streaming', 'startingVersion' = '2'"), "TR-3302", "version");
}

#[test]
fn a_compaction_is_no_change_for_foreign_readers() {
    let Some(peer) = peer() else { return };
    let table = Table::new(", 'delta.enableChangeDataFeed' = 'true', 'delta.appendOnly' = 'true'");
    for k in 0..16 {
        table.insert(PLAIN, &format!("({k}, 'a')")).unwrap();
    }
    assert!((1..=17).any(|version| table.action(version, "commitInfo")["operation"] == "OPTIMIZE"));
    table.assert_rows(peer, PLAIN, &pairs((0..16).map(|k| (k, "a"))));
    assert_eq!(peer.call("change_types", json!([table.path])), json!(vec!["insert"; 16]));
}

#[test]
fn history_within_the_retention_stays_readable() {
    let table = Table::new(OFTEN);
    upsert(&table);
    assert_eq!(table.files("_delta_log", ".checkpoint.parquet").len(), 4);
    assert_eq!(table.read(PLAIN, ", 'versionAsOf' = '3'").unwrap(), pairs((0..100).map(|k| (k, if k < 3 { 3 } else { 1 }))));
}

#[test]
fn a_file_expires_by_its_newest_tombstone_and_only_inside_the_table() {
    let properties =
        json!({"tiderace.managed": "true", "delta.checkpointInterval": "1", "delta.deletedFileRetentionDuration": "30 days"});
    let table = Table::foreign(&[], &[], properties, json!({}));
    let remove = |(path, days): (&str, i64)| {
        fs::write(format!("{}/{path}", table.path), "").unwrap();
        let time = chrono::Utc::now().timestamp_millis() - days * 86_400_000;
        json!({"remove": {"path": path, "dataChange": true, "deletionTimestamp": time}})
    };

    table.write_commit(1, &[("old.data", 31), ("twice.data", 31), ("../outside", 31)].map(remove));
    table.write_commit(2, &[("recent.data", 29), ("twice.data", 29)].map(remove));
    table.insert(PLAIN, "(1, 'a')").unwrap();
    assert_eq!(table.files("", ".data"), ["recent.data", "twice.data"]);
    assert!(fs::exists(table.scratch("outside")).unwrap());

    let Some(peer) = peer() else { return };
    assert_eq!(peer.call("tombstones", json!([table.path, 3])), json!(["recent.data", "twice.data"]));
}

#[test]
fn a_commit_does_not_read_earlier_commits_again() {
    let table = Table::new(", 'auto-compaction' = 'false'");
    let writer = table.start_writer(KEYED);
    for version in 1..4 {
        table.commit(&writer, &pairs([(0, version), (version, version)]));
    }

    let content = fs::read(table.commit_file(1)).unwrap();
    fs::write(table.commit_file(1), "unreadable").unwrap();
    table.commit(&writer, &pairs([(1, 4)]));
    writer.finish().unwrap();
    assert_fails(table.read(PLAIN, ""), "TR-3303", "invalid metadata");

    fs::write(table.commit_file(1), content).unwrap();
    assert_eq!(table.read(PLAIN, "").unwrap(), pairs([(0, 3), (1, 4), (2, 2), (3, 3)]));
}

#[test]
fn another_engines_table_loses_files_only_on_request() {
    let mut table = Table::foreign(&[], &[], json!({"delta.checkpointInterval": "1"}), json!({}));
    for (version, retention, left) in [(1, "", 1), (3, ", 'delta.deletedFileRetentionDuration' = '7 days'", 0)] {
        fs::write(format!("{}/old.data", table.path), "").unwrap();
        table.write_commit(version, &[json!({"remove": {"path": "old.data", "dataChange": true, "deletionTimestamp": 1}})]);
        table.options = format!(", 'auto-compaction' = 'true' {retention}");
        table.insert(PLAIN, "(1, 'a')").unwrap();
        assert_eq!(table.files("", ".data").len(), left);
    }
}
