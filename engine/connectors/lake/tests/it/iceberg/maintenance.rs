//! Metadata stays small, and cleaning removes nothing that is needed.

use std::fs;
use std::io::Write as _;

use serde_json::json;

use super::table::{KEYED, PLAIN, Table, assert_fails, commit};

const AGE: &str = "history.expire.max-snapshot-age-ms";

#[test]
fn manifests_are_merged_and_old_metadata_files_deleted() {
    skip_without_peer!();
    let table = Table::local().with("auto-compaction", false).with("write.metadata.previous-versions-max", 3);
    let job = table.writer(PLAIN);
    for k in 10..90 {
        commit(&job, k, "a");
    }
    job.finish().unwrap();

    let expected = Vec::from_iter((10..90).map(|k| format!("{k}|a")));
    assert_eq!(peer!(rows(table.name) -> Vec<String>), expected);

    let metadata = table.metadata();
    assert_eq!(table.with("end-snapshot-id", &metadata["current-snapshot-id"]).read(PLAIN).unwrap(), expected);
    assert_eq!(metadata["snapshots"].as_array().unwrap().len(), 80);
    assert!(peer!(manifest_count(table.name) -> usize) <= 16);
    assert_eq!(table.files("metadata", ".json").len(), 4);
}

#[test]
fn expiry_deletes_exactly_the_files_that_no_tag_or_branch_needs() {
    skip_without_peer!();
    let table = Table::rest("db.expiry");
    table.insert(KEYED, "(1, 'tagged'), (2, 'kept')").unwrap();
    peer!(foreign.tag(table.name, "first"));
    table.insert(KEYED, "(1, 'forked')").unwrap();
    peer!(foreign.append_to_branch(table.name));

    // The second run needs the marker, whose snapshot has expired by then.
    for values in [["a", "b", "c"], ["d", "e", "f"]] {
        let job = table.with(AGE, 1).writer(KEYED);
        for v in &values {
            commit(&job, 1, v);
        }
        job.stop().unwrap();
        table.insert(KEYED, "(3, 'other')").unwrap();
    }

    assert!(peer!(check_files_and_count_snapshots(table.name) -> usize) <= 5);
    table.assert_all_read(PLAIN, &["1|f", "2|kept", "3|other"]);
    assert_eq!(table.with("tag", "first").read(PLAIN).unwrap(), ["1|tagged", "2|kept"]);
    assert_eq!(table.with("branch", "side").read(PLAIN).unwrap(), ["1|forked", "2|kept", "9|foreign"]);
}

#[test]
fn expiry_obeys_the_properties_and_the_retention_of_the_branch() {
    let table = Table::local().with(AGE, 1);
    for k in 0..5 {
        table.with("gc.enabled", false).insert(KEYED, &format!("(1, '{k}')")).unwrap();
    }

    let first = table.with("snapshot-id", &table.metadata()["snapshots"][0]["snapshot-id"]);
    assert_eq!(first.read(PLAIN).unwrap(), ["1|0"]);

    table.edit(|metadata| metadata["refs"]["main"]["min-snapshots-to-keep"] = json!(3));
    table.with("gc.enabled", true).insert(KEYED, "(1, 'last')").unwrap();
    assert_eq!(table.metadata()["snapshot-log"].as_array().unwrap().len(), 3);
    assert_eq!(table.files("data", ".parquet").len(), 3);
    assert_fails(first.read(PLAIN), "TR-3302", "snapshot");
}

#[test]
fn a_writer_does_not_reuse_the_name_of_a_deleted_version() {
    let table = Table::local().with("write.metadata.previous-versions-max", 1);
    let job = table.writer(PLAIN);
    commit(&job, 0, "a");
    for k in 1..5 {
        table.insert(PLAIN, &format!("({k}, 'a')")).unwrap();
    }

    fs::write(table.hint(), "1").unwrap();
    commit(&job, 5, "a");
    job.finish().unwrap();
    assert_eq!(table.read("(k INT)").unwrap().join(" "), "0 1 2 3 4 5");
}

#[test]
fn compressed_metadata_is_found_without_a_hint() {
    let table = Table::local();
    table.insert(PLAIN, "(1, 'a')").unwrap();
    let file = fs::File::create(table.metadata_file().replace(".metadata.json", ".gz.metadata.json")).unwrap();
    write!(flate2::write::GzEncoder::new(file, flate2::Compression::fast()), "{}", table.metadata()).unwrap();
    for file in &[table.metadata_file(), table.hint()] {
        fs::remove_file(file).unwrap();
    }
    assert_eq!(table.read(PLAIN).unwrap(), ["1|a"]);
}

#[test]
fn another_engines_table_loses_history_only_on_request() {
    let table = Table::local();
    table.insert(PLAIN, "(0, 'a')").unwrap();
    table.edit(|metadata| metadata["properties"] = json!({AGE: "1"}));

    let snapshots_after = |table: Table| {
        table.insert(PLAIN, "(1, 'a')").unwrap();
        table.metadata()["snapshots"].as_array().unwrap().len()
    };
    assert_eq!([table.clone(), table.with(AGE, 1), table.with("auto-compaction", true)].map(snapshots_after), [2, 3, 4]);
    assert!(snapshots_after(table.with(AGE, 1).with("auto-compaction", true)) <= 2);
}

#[test]
fn a_sink_does_not_read_its_own_deletes_back() {
    let table = Table::local().with("auto-compaction", false);
    table.insert(KEYED, "(1, 'a'), (2, 'a'), (3, 'a'), (4, 'a'), (5, 'a'), (6, 'a')").unwrap();

    let job = table.writer(KEYED);
    for k in 1..=6 {
        for file in &table.files("data", "-deletes.parquet") {
            fs::remove_file(file).unwrap();
        }
        commit(&job, k, "b");
    }

    job.finish().unwrap();
    assert_eq!(table.read("(v STRING)").unwrap(), ["b"; 6]);
}
