//! Following a table, and the changes that stop a job.

use std::time::Duration;

use tiderace_engine::error::Diagnostics;
use tiderace_lake::table::SchemaChange;

use super::*;

fn start(lake: &Lake) -> Result<Pipeline, Diagnostics> {
    with_checkpoints(&sql(lake, COLUMNS, ALL), &lake.path("state")).start()
}

#[track_caller]
fn assert_cannot_resume(lake: &Lake, code: &str, text: &str) {
    assert_fails(start(lake).and_then(|job| Ok(job.wait()?)), code, text);
}

/// Leaves a checkpoint after the table's first ten rows.
fn read_and_stop(lake: &Lake) -> Lake {
    append(lake, 0..10);
    let job = start(&followed(lake)).unwrap();
    await_rows(&job, 0..10);
    job.stop().unwrap();
    followed(lake)
}

#[test]
fn compactions_and_new_columns_pass_but_a_delete_stops_every_run() {
    for lake in empty_tables() {
        let job = start(&followed(&lake)).unwrap();
        append(&lake, 0..120);
        await_rows(&job, 0..120);
        compact(&lake, 0..120);
        assert_eq!(
            lake.snapshot().alter(&[SchemaChange::Add(Field::new("x", DataType::Utf8, true))]).unwrap(),
            Outcome::Committed
        );
        assert_eq!(lake.read("x STRING"), ["NULL"; 120]);

        append(&lake, 120..130);
        await_rows(&job, 0..130);
        job.checkpoint().unwrap();

        let version = delete(&lake, 0, [7]);
        assert_fails(job.wait(), "TR-3301", &format!("commit {version} of"));
        drop(job);
        assert_cannot_resume(&followed(&lake), "TR-3301", "scan.changelog");
    }
}

#[test]
fn each_start_selects_its_commits_once() {
    for lake in empty_tables() {
        append(&lake, 0..10);
        // The times of files lag the clock by a few milliseconds.
        std::thread::sleep(Duration::from_millis(50));

        let between = chrono::Utc::now();
        std::thread::sleep(Duration::from_millis(50));
        let second = append(&lake, 10..20);
        append(&lake, 20..30);

        let strategy = |name: &str| streaming(&lake).with("starting-strategy", format!("INCREMENTAL_FROM_{name}"));
        let mut starts = match lake.format {
            Format::Delta => vec![
                (from_commit(&lake, 0), 0),
                (streaming(&lake).with("startingTimestamp", "2001-01-01"), 0),
                (streaming(&lake).with("startingTimestamp", between.format("%FT%T%.3fZ")), 10),
                (streaming(&lake).with("startingVersion", "latest"), 30),
            ],
            Format::Iceberg => vec![
                (strategy("EARLIEST_SNAPSHOT"), 0),
                (strategy("SNAPSHOT_TIMESTAMP").with("start-snapshot-timestamp", between.timestamp_millis()), 10),
                (strategy("LATEST_SNAPSHOT"), 20),
                (strategy("LATEST_SNAPSHOT_EXCLUSIVE"), 30),
            ],
        };
        starts.push((from_commit(&lake, second), 10));

        for end in [30, 40] {
            for (number, (table, first)) in starts.iter().enumerate() {
                let job = with_checkpoints(&sql(table, COLUMNS, ALL), &lake.path(&format!("state-{number}"))).start().unwrap();
                await_rows(&job, *first..end);
                job.stop().unwrap();
            }
            append(&lake, end..end + 10);
        }
    }
}

#[test]
fn a_changelog_follows_deletes_restores_and_rewrites_across_restarts() {
    for lake in empty_tables() {
        append(&lake, 0..100);
        let version = delete(&lake, 0, 0..5);
        let changelog = followed(&lake).with("scan.changelog", true);
        let job = start(&changelog).unwrap();
        await_rows(&job, 5..100);
        job.checkpoint().unwrap();
        delete(&lake, 0, 0..25);
        await_rows(&job, 25..100);
        job.abort();
        drop(job);
        delete(&lake, 0, 3..30);
        let job = start(&changelog).unwrap();
        await_rows(&job, (0..3).chain(30..100));
        commit(&lake, &Commit { removed: vec![file_from(&lake, 0)], ..adding([numbers(&lake, 40..50, GROUP_ROWS)]) });
        await_rows(&job, 40..100);

        let refused = |lake: &Lake, columns: &str| builder(&sql(&lake.with("scan.changelog", true), columns, ALL)).start();
        assert_fails(refused(&lake, COLUMNS), "InvalidOption", "follows commits");
        assert_fails(refused(&from_commit(&lake, version), COLUMNS), "InvalidOption", "earlier rows");
        assert_fails(refused(&followed(&lake), &format!("{COLUMNS}, WATERMARK FOR ts AS ts")), "Unsupported", "WATERMARK");
    }
}

#[test]
fn an_option_that_skips_deletes_can_be_added_to_a_job_with_state() {
    for lake in empty_tables() {
        append(&lake, 0..100);
        let job = start(&followed(&lake)).unwrap();
        await_rows(&job, 0..100);
        job.stop().unwrap();
        drop(job);
        delete(&lake, 0, 0..25);
        commit(&lake, &Commit { removed: vec![file_from(&lake, 50)], ..adding([]) });
        append(&lake, 100..110);

        let job = start(&followed(&lake).with("ignoreDeletes", true)).unwrap();
        await_rows(&job, 0..110);
        job.stop().unwrap();
        drop(job);
        commit(&lake, &Commit { removed: vec![file_from(&lake, 100)], ..adding([numbers(&lake, 100..105, GROUP_ROWS)]) });
        append(&lake, 110..120);
        await_rows(&start(&followed(&lake).with("skipChangeCommits", true)).unwrap(), 0..120);
    }
}

#[test]
fn a_recreated_table_or_a_missing_file_stops_the_job_until_it_is_restored() {
    for lake in empty_tables() {
        let source = read_and_stop(&lake);
        std::fs::rename(lake.root(), lake.path("backup")).unwrap();
        assert_cannot_resume(&source, "TR-3301", "no longer exists");
        create(&lake, fields());
        append(&lake, 50..60);
        assert_cannot_resume(&source, "TR-3301", "created again");
        std::fs::remove_dir_all(lake.root()).unwrap();
        std::fs::rename(lake.path("backup"), lake.root()).unwrap();

        append(&lake, 10..200);
        let file = file_from(&lake, 60);
        std::fs::rename(&file.location, lake.path("backup")).unwrap();
        assert_cannot_resume(&source, "TR-3302", "-60.parquet");
        std::fs::rename(lake.path("backup"), &file.location).unwrap();
        await_rows(&start(&source).unwrap(), 0..200);
    }
}

#[test]
fn a_table_that_was_restored_from_a_copy_and_has_grown_again_stops_the_job() {
    for lake in empty_tables() {
        let restore = back_up(&lake);
        let source = read_and_stop(&lake);
        restore();
        for rows in [20..30, 30..40] {
            append(&lake, rows);
        }
        assert_cannot_resume(&source, "TR-330", "");
    }
}

#[test]
fn commits_that_expire_unread_stop_the_job() {
    let lake = Lake::new(Format::Delta);
    create(&lake.with("delta.checkpointInterval", 4), fields());

    let source = read_and_stop(&lake);
    for n in 10..13 {
        append(&lake, n..n + 1);
    }

    lake.snapshot().maintain(false).unwrap();
    for version in 0..3 {
        std::fs::remove_file(lake.root().join(format!("_delta_log/{version:020}.json"))).unwrap();
    }
    assert_eq!(lake.read("n BIGINT"), lines(0..13));
    assert_cannot_resume(&source, "TR-3302", "");
}

#[test]
fn a_widened_column_stops_the_job_unless_it_was_declared_so() {
    let lake = Lake::new(Format::Iceberg);
    lake.insert("(n INT)", "VALUES (1)").unwrap();

    let [narrow, wide] = ["n INT", "n BIGINT"]
        .map(|column| builder(&sql(&followed(&lake).with("on_error", "skip"), column, ALL)).start().unwrap());
    for job in [&narrow, &wide] {
        await_rows(job, [1]);
    }

    lake.with("sink.schema-evolution", true).insert("(n BIGINT)", "VALUES (5000000000)").unwrap();
    assert_fails(narrow.wait(), "TR-3301", "column `n` is now BIGINT");
    await_rows(&wide, [1, 5_000_000_000i64]);
}
