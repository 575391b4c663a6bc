//! Deletion vectors and row lineage.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::json;

use super::table::{KEYED, PLAIN, Table, assert_fails, commit};

fn values(keys: impl IntoIterator<Item = usize>, value: &str) -> String {
    Vec::from_iter(keys.into_iter().map(|k| format!("({k}, '{value}')"))).join(", ")
}

/// The ID and the sequence number of each key's row.
fn lineage(table: &Table) -> BTreeMap<usize, (i64, i64)> {
    let found = peer!(lineage(table.name) -> BTreeMap<usize, (i64, i64)>);
    assert_eq!(BTreeSet::from_iter(found.values().map(|(id, _)| id)).len(), found.len(), "IDs repeat: {found:?}");
    found
}

#[test]
fn untouched_rows_keep_their_lineage_through_upserts_and_compactions() {
    skip_without_peer!();
    let upgraded = Table::local();
    for keys in [0..40, 0..4] {
        upgraded.insert(KEYED, &values(keys, "old")).unwrap();
    }
    assert_fails(upgraded.with("format-version", 3).insert(KEYED, "(1, 'a')"), "TR-3305", "the table has 2");

    upgraded.edit(|metadata| {
        metadata["format-version"] = json!(3);
        metadata["next-row-id"] = json!(0);
    });

    let new = Table::rest("db.lineage").with("format-version", 3);
    new.insert(KEYED, &values(0..40, "old")).unwrap();

    for table in [upgraded, new] {
        table.insert(KEYED, &values(0..6, "new")).unwrap();
        let before = lineage(&table).split_off(&30);

        // Each round deletes enough of the old files for a compaction.
        for keys in [6..20, 20..30] {
            let job = table.writer(KEYED);
            for k in keys {
                commit(&job, k, "new");
            }
            job.stop().unwrap();
            table.insert(KEYED, "(0, 'new')").unwrap();
            assert_eq!(lineage(&table).split_off(&30), before);
        }

        let expected = BTreeSet::from_iter((0..40).map(|k| format!("{k}|{}", if k < 30 { "new" } else { "old" })));
        table.assert_all_read(PLAIN, &Vec::from_iter(expected.iter().map(String::as_str)));
    }
}

#[test]
fn vectors_share_a_file_and_are_replaced_one_by_one() {
    let table = Table::local().with("format-version", 3).with("auto-compaction", false);
    let columns = format!("{KEYED} PARTITIONED BY (v)");
    for rows in [values(0..10, "a"), values(10..20, "b"), values([0, 10], "c")] {
        table.insert(&columns, &rows).unwrap();
    }
    assert_eq!(table.files("data", ".puffin").len(), 1);
    table.insert(&columns, &values(1..10, "c")).unwrap();
    assert_eq!(table.read("(v STRING)").unwrap().concat(), "b".repeat(9) + &"c".repeat(11));
}

#[test]
fn a_file_is_listed_as_deleted_only_with_its_last_vector() {
    skip_without_peer!();
    let table = Table::local().with("format-version", 3).with("auto-compaction", false);
    let upsert = |rows: &str| {
        table.insert(&format!("{KEYED} PARTITIONED BY (v)"), rows).unwrap();
        peer!(deleted_and_live_vector_files(table.name) -> (Vec<String>, Vec<String>))
    };
    upsert(&format!("{}, {}", values(0..10, "a"), values(10..20, "b")));
    let (_, shared) = upsert(&values([0, 10], "c"));
    assert_eq!(shared.len(), 1);

    let (deleted, live) = upsert(&values(1..10, "c"));
    assert!(!deleted.contains(&shared[0]) && live.contains(&shared[0]), "{deleted:?} {live:?}");

    let (deleted, live) = upsert(&values(11..20, "c"));
    assert!(deleted.contains(&shared[0]) && !live.contains(&shared[0]), "{deleted:?} {live:?}");
    assert_eq!(table.read("(v STRING)").unwrap().concat(), "c".repeat(20));
}
