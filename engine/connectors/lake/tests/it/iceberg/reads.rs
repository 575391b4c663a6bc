//! We read what others write, and write on top of it.

use super::table::{KEYED, PLAIN, Table, assert_fails, rows, until};

#[test]
fn all_types_of_both_format_versions_are_read_and_filtered() {
    skip_without_peer!();
    for version in [1, 2] {
        let table = Table::rest(&peer!(foreign.all_types(version) -> String));
        for condition in ["TRUE", "price < 0 AND d < DATE '1970-01-01'", "s IS NULL OR wide > 2", "`1 odd-name` = 'x'"] {
            table.assert_has_samples(condition);
        }
    }
}

#[test]
fn renamed_columns_imported_files_and_old_specs_are_read_and_updated() {
    skip_without_peer!();
    let table = Table::rest(&peer!(foreign.evolved() -> String));
    let columns = "(k BIGINT PRIMARY KEY NOT ENFORCED, renamed STRING, v STRING)";
    assert_eq!(table.read(columns).unwrap(), ["1|a|None", "2|a|None", "3|imported|None", "4|imported|None", "5|polars|new"]);
    assert_eq!(table.with("tag", "old columns").read(PLAIN).unwrap(), ["1|a", "2|a", "3|imported", "4|imported"]);
    table.insert(columns, "(1, 'b', 'x'), (3, 'b', 'y')").unwrap();
    assert_eq!(table.read(columns).unwrap(), ["1|b|x", "2|a|None", "3|b|y", "4|imported|None", "5|polars|new"]);
    assert_eq!(peer!(rows(table.name, ["k"]) -> Vec<String>), ["1", "2", "3", "4", "5"]);
}

#[test]
fn options_select_snapshots() {
    skip_without_peer!();
    let table = Table::rest("db.history");
    let [(first, first_ms), (second, second_ms), _] = peer!(foreign.history(table.name) -> [(i64, i64); 3]);
    let bounded = [
        (table.with("snapshot-id", second), "1 2"),
        (table.with("as-of-timestamp", second_ms - 1), "1"),
        (table.with("start-snapshot-id", first).with("end-snapshot-id", second), "2"),
        (table.with("start-snapshot-timestamp", second_ms), "2 3"),
        (table.with("tag", "first"), "1"),
        (table.with("branch", "side"), "1 9"),
    ];

    for (table, expected) in bounded {
        assert_eq!(table.read("(k INT)").unwrap().join(" "), expected);
    }

    for (key, value) in [("snapshot-id", 1), ("as-of-timestamp", first_ms - 1), ("branch", 1)] {
        assert_fails(table.with(key, value).read(PLAIN), "TR-3302", "db.history");
    }

    let stream = table.with("streaming", true).with("monitor-interval", "100 ms");
    let from = |start| stream.with("starting-strategy", format!("INCREMENTAL_FROM_{start}"));
    let streams = [
        (from("LATEST_SNAPSHOT"), "3"),
        (from("SNAPSHOT_ID").with("start-snapshot-id", second), "2 3"),
        (stream.with("scan.changelog", true), "1 2 3"),
    ];

    let [.., job] = streams.map(|(table, expected)| {
        let job = table.view("(k INT)", "TRUE").start().unwrap();
        until(&job, || rows(&job).join(" ") == expected);
        job
    });

    peer!(foreign.delete(table.name, "k = 2"));
    until(&job, || rows(&job) == ["1", "3"]);
    peer!(foreign.roll_back(table.name, first));
    assert_fails(job.wait().map_err(Into::into), "TR-3302", "history");
}

#[test]
fn the_java_library_reads_our_manifests_and_we_read_its_deletes() {
    skip_without_peer!();
    let [deletes, vectors] = ["db.deletes", "db.vectors"].map(|name| Table::rest(name).with("auto-compaction", false));
    for table in [&deletes, &vectors] {
        peer!(foreign.two_partitions(table.name));
        table.insert(KEYED, "(1, 'c')").unwrap();
    }
    peer!(foreign.change_with_java());
    assert_eq!(vectors.read("(k INT, filled INT)").unwrap(), ["1|42", "3|42", "6|42", "7|42", "8|42", "9|42"]);
    assert_fails(vectors.insert(PLAIN, "(1, 'a')"), "TR-3305", "`filled` has a default value");
    vectors.insert("(k INT PRIMARY KEY NOT ENFORCED, v STRING, filled INT)", "(3, 'a', 0), (7, 'b', 0)").unwrap();
    assert_eq!(vectors.read("(k INT, filled INT)").unwrap(), ["1|42", "3|0", "6|42", "7|0", "8|42", "9|42"]);

    assert_eq!(deletes.read(PLAIN).unwrap(), ["1|c", "3|a", "5|a", "7|b", "9|b"]);
    assert_eq!(deletes.read("(v STRING)").unwrap(), ["a", "a", "b", "b", "c"]);
    deletes.insert(KEYED, "(5, 'c'), (6, 'a'), (8, 'b')").unwrap();
    assert_eq!(deletes.read(PLAIN).unwrap(), ["1|c", "3|a", "5|c", "6|a", "7|b", "8|b", "9|b"]);
}
