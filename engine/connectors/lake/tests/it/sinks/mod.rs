//! The sink, apart from how upserts find their rows.

mod columns;
mod exactly_once;
mod files;
mod recovery;

use std::fs;
use std::time::Duration;

use tiderace_engine::plan::Planner;

use crate::group::Group;
use crate::group::moves::MovingJob;
use crate::support::{FORMATS, Format, Lake, assert_fails, connectors, files_below, run};

/// The table `g` with the numbers `n` from 0.
fn numbers(count: usize) -> String {
    let sequence = format!("'fields.n.kind' = 'sequence', 'fields.n.start' = '0', 'fields.n.end' = '{}'", count - 1);
    format!("CREATE TABLE g (n BIGINT) WITH (connector = 'datagen', 'rows-per-second' = '0', {sequence});")
}

/// The sorted column `n`.
fn read_numbers(lake: &Lake) -> Vec<i64> {
    let mut numbers = Vec::from_iter(lake.read("n BIGINT").iter().map(|row| row.parse::<i64>().unwrap()));
    numbers.sort_unstable();
    numbers
}

fn commits_with_rows(lake: &Lake) -> usize {
    lake.snapshot().commits_after(None, 1000).unwrap().iter().filter(|commit| !commit.added.is_empty()).count()
}

#[test]
fn all_workers_and_statements_share_one_commit() {
    for format in FORMATS {
        for (workers, has_checkpoints) in [(1, false), (3, false), (3, true)] {
            let lake = Lake::new(format);
            let inserts = "INSERT INTO t SELECT n FROM g WHERE n % 2 = 0; INSERT INTO t SELECT n FROM g WHERE n % 2 = 1;";
            let mut group = Group::new(workers, connectors(), has_checkpoints.then_some(&*lake.path("checkpoints")));
            group.cores = 1;
            group.checkpoint_interval_ms = 3_600_000;
            group.start(&format!("{} CREATE TABLE t (n BIGINT) WITH ({}); {inserts}", numbers(13_000), lake.options())).finish();
            assert_eq!(read_numbers(&lake), Vec::from_iter(0..13_000));
            assert_eq!(commits_with_rows(&lake), 1);
            assert_eq!(lake.snapshot().files().unwrap().len(), if has_checkpoints { 6 } else { 2 });
            assert!(files_below(&lake.root(), "_tiderace/").is_empty());
        }
    }
}

#[test]
fn a_job_that_fails_or_has_no_rows_commits_nothing() {
    for lake in FORMATS.map(Lake::new) {
        let tables = format!("{} CREATE TABLE t (n BIGINT NOT NULL) WITH ({});", numbers(20_000), lake.options());
        run(&format!("{tables} INSERT INTO t SELECT n FROM g WHERE n < 0")).unwrap();
        assert_fails(run(&format!("{tables} INSERT INTO t SELECT nullif(n, 19999) FROM g")), "TR-2000", "failed on a row");
        assert_eq!((commits_with_rows(&lake), lake.snapshot().parent()), (0, None));
    }
}

#[test]
fn an_unbounded_job_needs_checkpoints_and_takes_one_a_minute() {
    for lake in FORMATS.map(Lake::new) {
        let tables = format!(
            "CREATE TABLE g (n BIGINT) WITH (connector = 'datagen'); CREATE TABLE t (n BIGINT) WITH ({});",
            lake.options()
        );
        let sql = format!("{tables} INSERT INTO t SELECT n FROM g");
        assert_fails(run(&sql), "TR-4005", "would never commit");
        assert_fails(run(&format!("{tables} INSERT INTO t SELECT count(*) FROM g")), "append-only", "PRIMARY KEY");
        assert!(!lake.root().exists());

        let interval = |sql: &str| Planner::new().connectors(connectors()).plan(sql).unwrap().settings.checkpoint_interval;
        assert_eq!(interval(&sql), Duration::from_secs(60));
        assert_eq!(interval(&format!("SET 'checkpoint.interval' = '10 s'; {sql}")), Duration::from_secs(10));
    }
}

#[test]
fn the_last_row_of_a_key_wins_whichever_core_or_statement_has_read_it() {
    let lake = Lake::new(Format::Delta);
    // Each number writes its own key and the next two.
    let insert = |odd| format!("INSERT INTO o SELECT n + d, n FROM t, UNNEST(ARRAY[0, 1, 2]) AS u(d) WHERE n % 2 = {odd};");
    let table = format!("CREATE TABLE o (k BIGINT PRIMARY KEY NOT ENFORCED, n BIGINT) WITH ({});", lake.options());
    let mut job = MovingJob::new(&lake.path("job"), connectors(), &[table, insert(0), insert(1)].concat());
    job.checkpoint_interval_ms = 3_600_000;

    let run = job.start(2, 1);
    for n in 0..10 {
        fs::write(lake.path("next"), format!("{n}\n")).unwrap();
        fs::rename(lake.path("next"), job.file(n)).unwrap();
        let written = || run.jobs.iter().flat_map(|job| job.progress().nodes).filter(|node| node.name.starts_with('o'));
        run.until(|| written().map(|node| node.rows_in).sum::<u64>() == 3 * (n as u64 + 1));
    }

    run.stop();
    assert_eq!(read_numbers(&lake), Vec::from_iter((0..10).chain([9, 9])));
}
