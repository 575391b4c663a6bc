//! A resynchronization repairs a table in one commit.

use std::fs;
use std::sync::mpsc::channel;

use tiderace_lake::table::Outcome;

use super::intercept::{Interceptor, crash};
use super::{COLUMNS, KEYED, commit, job, lakes, lines, write};
use crate::support::{Lake, assert_fails};

/// `crashes`: whether the first attempt ends before or after its commit has reached the table.
fn check_repair(lake: &Lake, crashes: Option<bool>, damage: impl FnOnce()) {
    let totals = |table: &Interceptor| {
        let options = table.options();
        job(lake, &format!("CREATE TABLE t {KEYED} WITH ({options}); INSERT INTO t SELECT k, sum(v) FROM s GROUP BY k;"))
    };
    let plain = Interceptor::new(lake, |snapshot, commit| snapshot.commit(commit));
    let first = totals(&plain).start().unwrap();
    commit(&first, &[(1, 1), (2, 2), (3, 3)]);
    first.stop().unwrap();
    drop(first);
    damage();

    let read = lake.clone();
    let (seen, snapshots) = channel();
    let mut crashes_next = crashes;
    let watched = Interceptor::new(lake, move |snapshot, commit| {
        let arrives = crashes_next.take();
        if arrives != Some(false) {
            assert_eq!(snapshot.commit(commit)?, Outcome::Committed);
            seen.send(read.read(COLUMNS)).unwrap();
        }
        if arrives.is_some() { crash() } else { Ok(Outcome::Committed) }
    });

    let resync = || totals(&watched).setting("resync.t", "1").start();
    if crashes.is_some() {
        assert_fails(resync().unwrap().wait(), "TR-3009", "simulated crash");
    }
    resync().unwrap().stop().unwrap();

    let mut snapshots = Vec::from_iter(snapshots.try_iter());
    snapshots.dedup();
    assert_eq!(snapshots, [lines([(1, 1), (2, 2), (3, 3)])]);

    // The request is followed once, and later changes find their rows.
    write(lake, KEYED, [(8, 8)]);
    let last = resync().unwrap();
    commit(&last, &[(2, 5)]);
    last.stop().unwrap();
    assert_eq!(lake.read(COLUMNS), lines([(1, 1), (2, 7), (3, 3), (8, 8)]));
}

#[test]
fn damaged_table_is_repaired_despite_a_crash() {
    for crashes in [None, Some(false), Some(true)] {
        for lake in lakes() {
            check_repair(&lake, crashes, || write(&lake, KEYED, [(2, 0), (9, 9)]));
        }
    }
}

#[test]
fn deleted_table_is_filled_again_despite_a_crash() {
    for crashes in [None, Some(false), Some(true)] {
        for lake in lakes() {
            check_repair(&lake, crashes, || fs::remove_dir_all(lake.root()).unwrap());
        }
    }
}
