//! Unknown features, damaged files and wrong options.

use std::fs;

use serde_json::json;

use super::table::{PLAIN, Table, assert_fails};

#[test]
fn unknown_features_are_refused_by_name() {
    let table = Table::local();
    table.insert(&format!("{PLAIN} PARTITIONED BY (k)"), "(1, 'a')").unwrap();
    let original = table.metadata();

    let cases = [
        ("/format-version", json!(4), "format version 4", false),
        ("/properties", json!({"encryption.key-id": "k"}), "encryption", false),
        ("/schemas/0/fields/1/type", json!("geometry"), "the type 'geometry'", false),
        ("/partition-specs/0/fields/0/transform", json!("zorder"), "the transform 'zorder'", false),
        ("/location", json!("hdfs:///t"), "hdfs://", false),
        ("/format-version", json!(1), "format version 1", true),
        ("/partition-specs/0/fields/0/transform", json!("bucket[0]"), "bucket[0]", true),
        ("/properties", json!({"write.metadata.compression-codec": "gzip"}), "gzip", true),
        ("/location", json!(table.home.path().join("elsewhere")), "moved or copied", true),
    ];

    for (path, value, name, is_readable) in cases {
        table.edit(|metadata| {
            *metadata = original.clone();
            *metadata.pointer_mut(path).unwrap() = value;
        });
        assert_fails(table.insert(PLAIN, "(2, 'b')"), "TR-3300", name);
        assert_eq!(table.read(PLAIN).ok(), is_readable.then(|| vec!["1|a".to_owned()]), "{name}");
    }
}

#[test]
fn the_folder_of_a_catalogs_table_is_not_taken_over() {
    let table = Table::local();
    fs::create_dir_all(format!("{}/metadata", table.name)).unwrap();
    fs::write(format!("{}/metadata/00000-1b2c.metadata.json", table.name), "{}").unwrap();
    assert_fails(table.insert(PLAIN, "(1, 'a')"), "TR-3300", "by its folder");
}

#[test]
fn truncated_metadata_is_an_error_and_not_an_empty_table() {
    let table = Table::local();
    table.insert(PLAIN, "(1, 'a')").unwrap();

    for path in table.files("metadata", ".avro").into_iter().chain([table.metadata_file().into()]) {
        let content = fs::read(&path).unwrap();
        let header_end = content.windows(16).position(|marker| content.ends_with(marker)).unwrap() + 16;
        for length in [0, 100, header_end.min(content.len() - 1), content.len() - 20] {
            fs::write(&path, &content[..length]).unwrap();
            assert_fails(table.read(PLAIN), "TR-3303", path.to_str().unwrap());
        }
        fs::write(&path, content).unwrap();
    }
}

#[test]
fn options_that_would_have_no_effect_are_refused() {
    let local = Table::local();
    let rest = Table::new("").with("catalog-type", "rest");
    let cases = [
        (Table::new(""), "catalog-type"),
        (Table::new("").with("catalog-type", "hive"), "hadoop"),
        (rest.with("uri", "me:hunter2@catalog"), "without a user"),
        (local.with("token", "hunter2"), "token"),
        (local.with("catalog-table", "a/b"), "not a path"),
        (local.with("format-version", 1), "must be 2 or 3"),
        (local.with("location", "elsewhere"), "decides its folder"),
        (local.with("glue.id", 1), "glue.id"),
        (local.with("write.format.default", "orc"), "parquet"),
        (local.with("write.upsert.enabled", true), "primary key"),
        (local.with("branch", "side"), "not supported for sinks"),
        (local.with("monitor-interval", "1 s"), "requires 'streaming'"),
        (local.with("snapshot-id", 1).with("as-of-timestamp", 1), "cannot be combined"),
        (local.with("streaming", true).with("starting-strategy", "INCREMENTAL_FROM_SNAPSHOT_ID"), "start-snapshot-id"),
    ];

    for (table, text) in cases {
        assert_fails(table.insert(PLAIN, "(1, 'a')"), "TR-", text);
    }
}
