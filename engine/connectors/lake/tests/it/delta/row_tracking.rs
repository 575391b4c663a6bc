//! Tables with row tracking and clustering.

use serde_json::{Value, json};

use super::table::{KEYED, Table, assert_fails, result, run};

fn clustered_by(path: &[&str]) -> Table {
    let properties = json!({
        "delta.enableRowTracking": "true", "delta.enableDeletionVectors": "true", "delta.checkpointInterval": "1",
        "delta.rowTracking.materializedRowIdColumnName": "id", "delta.rowTracking.materializedRowCommitVersionColumnName": "made",
    });
    let table = Table::foreign(&["deletionVectors"], &["domainMetadata", "rowTracking", "clustering"], properties, json!({}));
    let configuration = json!({"clusteringColumns": [path]}).to_string();
    table.write_commit(
        1,
        &[json!({"domainMetadata": {"domain": "delta.clustering", "configuration": configuration, "removed": false}})],
    );
    table
}

fn stored_rows(table: &Table, version: u64) -> Value {
    let file = format!("table/{}", table.action(version, "add")["path"].as_str().unwrap());
    let sql =
        table.parquet("(k BIGINT, id BIGINT, made BIGINT)", &file) + "CREATE MATERIALIZED VIEW result AS SELECT * FROM files";
    result(&run(&sql).unwrap())
}

#[test]
fn new_rows_get_new_ids_and_copies_keep_theirs() {
    let mut table = clustered_by(&["k"]);
    table.insert(KEYED, "(0, 'a')").unwrap();
    table.insert("(k BIGINT NOT NULL, v STRING)", "(1, 'a'), (2, 'a'), (3, 'a'), (4, 'a')").unwrap();
    table.insert(KEYED, "(1, 'b')").unwrap();
    assert_eq!([2, 3, 4].map(|version| table.action(version, "add")["baseRowId"].clone()), [0, 1, 5]);
    assert_eq!(table.files("_delta_log", ".checkpoint.parquet").len(), 3);

    table.options = ", 'auto-compaction' = 'true'".to_owned();
    table.insert(KEYED, "(2, 'b')").unwrap();
    assert_eq!(stored_rows(&table, 6), json!([{"k": 3, "id": 3, "made": 3}, {"k": 4, "id": 4, "made": 3}]));
    table.insert(KEYED, "(3, 'b')").unwrap();
    assert_eq!(stored_rows(&table, 8), json!([{"k": 4, "id": 4, "made": 3}]));
    assert_eq!(table.action(8, "domainMetadata")["configuration"], r#"{"rowIdHighWaterMark":10}"#);
}

#[test]
fn clustering_by_a_nested_field_is_refused() {
    assert_fails(clustered_by(&["v", "inner"]).insert(KEYED, "(1, 'a')"), "TR-3300", "nested field");
}
