//! What the connector does not support is refused by name, and changes nothing.

use serde_json::json;

use super::table::{KEYED, PLAIN, Table, assert_fails, pairs};

#[test]
fn rules_that_the_sink_cannot_enforce_only_prevent_writing() {
    for (feature, properties, column, text) in [
        ("future", json!({}), json!({}), "feature 'future'"),
        ("checkConstraints", json!({"delta.constraints.positive": "k > 0"}), json!({}), "constraint 'positive'"),
        ("appendOnly", json!({"delta.appendOnly": "TRUE"}), json!({}), "delta.appendOnly"),
        ("changeDataFeed", json!({"delta.enableChangeDataFeed": "true"}), json!({}), "delta.enableChangeDataFeed"),
        ("appendOnly", json!({"delta.setTransactionRetentionDuration": "1 day"}), json!({}), "setTransactionRetention"),
        ("generatedColumns", json!({}), json!({"delta.generationExpression": "k"}), "generated column `v`"),
        ("identityColumns", json!({}), json!({"delta.identity.start": 1}), "identity column `v`"),
        ("invariants", json!({}), json!({"delta.invariants": "{}"}), "invariant of column `v`"),
        ("allowColumnDefaults", json!({}), json!({"CURRENT_DEFAULT": "'a'"}), "default value of column `v`"),
        ("invariants", json!({}), json!({"__CHAR_VARCHAR_TYPE_STRING": "char(3)"}), "length limit of column `v`"),
    ] {
        let table = Table::foreign(&[], &[feature], properties, column);
        assert_fails(table.insert(KEYED, "(1, 'a')"), "TR-3300", text);
        assert_eq!(table.read(PLAIN, "").unwrap(), json!([]));
    }
}

#[test]
fn unknown_reader_features_prevent_reading() {
    for feature in ["future", "catalogManaged"] {
        let table =
            Table::foreign(&[feature], &["inCommitTimestamp"], json!({"delta.enableInCommitTimestamps": "true"}), json!({}));
        assert_fails(table.read(PLAIN, ""), "TR-3300", feature);
    }
}

#[test]
fn invalid_declarations_create_no_table() {
    for (columns, options, values, code, text) in [
        (PLAIN, ", 'delta.enableRowTracking' = 'true'", "'a'", "TR-3002", "delta.enableRowTracking"),
        (PLAIN, ", 'delta.logRetentionDuration' = '1 month'", "'a'", "TR-3003", "interval 7 days"),
        (PLAIN, ", 'startingVersion' = '1'", "'a'", "TR-3003", "'mode' = 'streaming'"),
        (PLAIN, ", 'versionAsOf' = '1', 'timestampAsOf' = '2020-01-01'", "'a'", "TR-3003", "cannot be combined"),
        (KEYED, ", 'delta.appendOnly' = 'true'", "'a'", "TR-3300", "delta.appendOnly"),
        ("(k INT, `a b` STRING)", "", "'a'", "TR-3005", "column mapping"),
        ("(k INT, v TIME)", "", "TIME '12:00:00'", "TR-3005", "no type for TIME"),
        ("(k INT, v BYTES) PARTITIONED BY (v)", "", "X'00'", "TR-3005", "column `v`"),
        ("(k INT, v STRING) PARTITIONED BY (k, v)", "", "'a'", "TR-3005", "all its columns"),
    ] {
        let table = Table::new(options);
        assert_fails(table.insert(columns, &format!("(1, {values})")), code, text);
        assert!(table.files("_delta_log", "").is_empty());
    }
}

#[test]
fn an_empty_partition_value_does_not_silently_become_null() {
    let table = Table::new("");
    let columns = format!("{PLAIN} PARTITIONED BY (v)");
    assert_fails(table.insert(&columns, "(1, '')"), "TR-3300", "NULLIF");
    table.insert(&columns, "(1, NULLIF('', ''))").unwrap();
    assert_eq!(table.read(PLAIN, "").unwrap(), json!([{"k": 1}]));

    let skipping = Table::new(", on_error = 'skip'");
    skipping.insert(&columns, "(1, ''), (2, 'b')").unwrap();
    assert_eq!(skipping.read(PLAIN, "").unwrap(), json!([{"k": 2, "v": "b"}]));
}

#[test]
fn a_value_beyond_the_tables_varchar_length_is_a_bad_row() {
    let mut table = Table::foreign(&[], &[], json!({}), json!({"__CHAR_VARCHAR_TYPE_STRING": "varchar(3)"}));
    assert_fails(table.insert(PLAIN, "(1, 'abcd')"), "TR-2010", "VARCHAR(3)");
    table.options = ", on_error = 'skip'".to_owned();
    table.insert(PLAIN, "(1, 'abcd'), (2, 'äöü')").unwrap();
    assert_eq!(table.read(PLAIN, "").unwrap(), pairs([(2, "äöü")]));
}

#[test]
fn options_must_agree_with_an_existing_table() {
    let mut table = Table::new("");
    table.insert(KEYED, "(1, 'a')").unwrap();
    table.options = ", 'delta.deletedFileRetentionDuration' = '7 days'".to_owned();
    table.insert(KEYED, "(1, 'b')").unwrap();
    table.options = ", 'delta.enableDeletionVectors' = 'false'".to_owned();
    assert_fails(table.insert(KEYED, "(1, 'c')"), "TR-3305", "delta.enableDeletionVectors");
}

#[test]
fn a_table_that_was_replaced_at_the_same_version_gets_no_commit() {
    let table = Table::new("");
    let other = Table::new("");
    other.insert(PLAIN, "(7, 'other')").unwrap();

    let writer = table.start_writer(PLAIN);
    table.commit(&writer, &pairs([(1, "a")]));
    writer.checkpoint().unwrap();
    for version in 0..2 {
        std::fs::rename(other.commit_file(version), table.commit_file(version)).unwrap();
    }

    let pushed = writer.input("src").and_then(|input| input.push_rows(&[json!({"k": 2})]));
    assert_fails(writer.finish().and(pushed).map_err(Into::into), "TR-3301", "table");
    assert_eq!(table.files("_delta_log", ".json").len(), 2);
}

#[test]
fn a_log_without_its_start_is_not_read_as_a_smaller_table() {
    let table = Table::new("");
    table.insert(PLAIN, "(1, 'a')").unwrap();
    table.write_commit(2, &["protocol", "metaData"].map(|kind| json!({kind: table.action(0, kind)})));
    for version in [1, 0] {
        std::fs::remove_file(table.commit_file(version)).unwrap();
        assert_fails(table.read(PLAIN, ""), "TR-3302", "version");
    }
}
