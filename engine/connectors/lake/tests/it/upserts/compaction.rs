//! Compaction keeps files few, and never changes a row.

use std::collections::BTreeMap;

use tiderace_lake::table::{Commit, Marker, Outcome};

use super::intercept::{Interceptor, crash};
use super::{COLUMNS, KEYED, UNKEYED, batch, commit, copy, lakes, lines, write};
use crate::support::{FORMATS, Format, Lake, assert_fails, files_below};

/// Commits eight files of ten keys each. The first loses key 1 to the last.
fn fill(lake: &Lake, options: &str) -> BTreeMap<i32, i64> {
    let job = copy(lake, KEYED, options).start().unwrap();
    let mut expected = BTreeMap::new();
    for file in 0..8 {
        let rows = Vec::from_iter((file * 10..file * 10 + 10).map(|k| (k, 0)).chain((file == 7).then_some((1, 1))));
        commit(&job, &rows);
        expected.extend(rows);
    }
    job.finish().unwrap();
    expected
}

/// Acts when the first compaction has written its files.
fn before_compaction(lake: &Lake, act: impl FnOnce(&Lake) + Send + 'static) -> Interceptor {
    let mut first = Some((lake.clone(), act));
    Interceptor::new(lake, move |snapshot, commit| {
        if let Some((lake, act)) = first.take_if(|_| commit.marker.is_none()) {
            act(&lake);
        }
        snapshot.commit(commit)
    })
}

fn file_count(lake: &Lake) -> usize {
    lake.snapshot().files().unwrap().len()
}

#[test]
fn small_files_are_merged_unless_it_is_turned_off() {
    for (format, (compacts, files)) in FORMATS.into_iter().flat_map(|format| [(format, (true, 1)), (format, (false, 8))]) {
        let lake = Lake::new(format).with("auto-compaction", compacts);
        let expected = fill(&lake, &lake.options());
        assert_eq!((lake.read(COLUMNS), file_count(&lake)), (lines(expected), files));
    }
}

#[test]
fn newer_deletes_are_carried_over() {
    // Rows around an older delete, a whole file, and the last row.
    let updates = || [0, 2, 9, 45, 1].into_iter().chain(20..30).map(|k| (k, 2));
    for lake in lakes() {
        let table = before_compaction(&lake, move |lake| write(lake, KEYED, updates()));
        let mut expected = fill(&lake, &table.options());
        expected.extend(updates());
        assert_eq!(lake.read(COLUMNS), lines(expected));
        if lake.snapshot().layout().has_position_deletes {
            assert_eq!((file_count(&lake), files_below(&lake.root(), "/rewritten-").len()), (2, 1));
        }
    }
}

#[test]
fn another_compaction_wins() {
    for lake in lakes() {
        let table = before_compaction(&lake, |lake| drop(lake.insert(UNKEYED, "VALUES (-1, 0)").unwrap()));
        let mut expected = fill(&lake, &table.options());
        expected.insert(-1, 0);
        assert_eq!((lake.read(COLUMNS), file_count(&lake)), (lines(expected), 1));
    }
}

#[test]
fn row_that_is_restored_meanwhile_stays() {
    for lake in FORMATS.map(Lake::new) {
        let table = before_compaction(&lake, |lake| {
            let snapshot = lake.snapshot();
            let file = snapshot.files().unwrap().into_iter().find(|file| file.deletes.is_some()).unwrap();
            let marker = Some(Marker { key: "rollback".to_owned(), version: 1 });
            let rollback = Commit { marker, deleted: vec![(file, [2].into())], ..Commit::default() };
            assert_eq!(snapshot.commit(&rollback).unwrap(), Outcome::Committed);
        });
        let expected = fill(&lake, &table.options()).into_iter().filter(|(k, _)| *k != 2).chain([(1, 0)]);
        assert_eq!((lake.read(COLUMNS), file_count(&lake)), (lines(expected), 2));
    }
}

#[test]
fn equality_deletes_are_applied_or_keep_their_file() {
    let keys = Lake::new(Format::Iceberg);
    write(&keys, UNKEYED, [(2, 0)]);
    let keys = files_below(&keys.root(), ".parquet").remove(0);
    let lake = Lake::new(Format::Iceberg);
    let table = before_compaction(&lake, move |lake| {
        let first = lake.snapshot().files().unwrap().into_iter().find(|file| file.deletes.is_some()).unwrap();
        std::fs::copy(keys, format!("{}.deletes", first.location)).unwrap();
        write(lake, UNKEYED, [(-1, 0)]);
    });
    let mut expected = fill(&lake, &table.options());
    assert_eq!(file_count(&lake), 3);

    // Two more deletes make the first file due.
    let job = copy(&lake, KEYED, &table.options()).checkpoints(lake.path("second")).start().unwrap();
    commit(&job, &[(3, 1), (4, 1)]);
    job.finish().unwrap();
    expected.extend([(-1, 0), (3, 1), (4, 1)]);
    expected.remove(&2);
    assert_eq!(lake.read(COLUMNS), lines(expected));
}

#[test]
fn failed_sync_stops_the_job() {
    let lake = Lake::new(Format::Iceberg);
    let table =
        Interceptor::new(&lake, |snapshot, commit| if commit.marker.is_some() { snapshot.commit(commit) } else { crash() });
    let job = copy(&lake, UNKEYED, &table.options()).start().unwrap();
    let commit = |k| job.input("s")?.push(batch(&job, &[(k, 0)])).and_then(|()| job.checkpoint());
    (0..1000).try_for_each(commit).unwrap_err();
    assert_fails(job.wait(), "TR-3009", "simulated crash");
}

#[test]
fn lost_answer_deletes_no_file() {
    for lake in lakes() {
        let table = Interceptor::new(&lake, |snapshot, commit| snapshot.commit(commit).map(|_| Outcome::Unconfirmed));
        let expected = fill(&lake, &table.options());
        assert_eq!((lake.read(COLUMNS), file_count(&lake)), (lines(expected), 1));
    }
}
