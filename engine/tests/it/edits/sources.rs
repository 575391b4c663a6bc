//! Sources that resume on other cores: each row comes once, none is late, and a quiet split holds nothing back.

use std::fs;
use std::ops::Range;
use std::path::Path;
use std::time::{Duration, Instant};

use arrow::util::display::array_value_to_string;
use serde_json::json;
use tiderace_engine::Pipeline;

const TIMEOUT: Duration = Duration::from_secs(120);

fn start(sql: &str, directory: &Path, cores: usize) -> Pipeline {
    let builder = Pipeline::builder(sql).cores(cores).setting("engine.tick", "10 ms").patience(TIMEOUT);
    builder.checkpoints(directory).checkpoint_interval(Duration::from_millis(500)).start().unwrap()
}

#[track_caller]
fn until(mut holds: impl FnMut() -> bool) {
    let began = Instant::now();
    while !holds() {
        assert!(began.elapsed() < TIMEOUT, "timed out waiting for a condition");
        std::thread::sleep(Duration::from_millis(2));
    }
}

/// The rows of the view `v`, sorted, with blanks between their values.
fn view(pipeline: &Pipeline) -> Vec<String> {
    let rows = pipeline.rows("v").unwrap();
    let text = |row| Vec::from_iter(rows.columns().iter().map(|column| array_value_to_string(column, row).unwrap())).join(" ");
    let mut texts = Vec::from_iter((0..rows.num_rows()).map(text));
    texts.sort();
    texts
}

/// Stops a bounded job as soon as it has read from `t` on 1, 7 and 2 cores, and lets it finish on 3. Its view must be that of one run.
fn assert_same_as_one_run(sql: &str) {
    let whole = tempfile::tempdir().unwrap();
    let rescaled = tempfile::tempdir().unwrap();
    let finished = |directory: &Path| {
        let pipeline = start(sql, directory, 3);
        pipeline.wait().unwrap();
        view(&pipeline)
    };

    for cores in [1, 7, 2] {
        let pipeline = start(sql, rescaled.path(), cores);
        until(|| pipeline.is_finished() || pipeline.progress().node("t").unwrap().rows_in > 0);
        pipeline.stop().unwrap();
    }

    let expected = finished(whole.path());
    assert!(expected.len() > 1);
    assert_eq!(finished(rescaled.path()), expected);
}

fn windows(values: &str) -> String {
    format!(
        "CREATE MATERIALIZED VIEW v AS SELECT window_start, count(*) AS c, {values}
         FROM TUMBLE(t, ts, INTERVAL '1' SECOND) GROUP BY window_start, window_end;"
    )
}

#[test]
fn datagen_gives_the_same_windows() {
    let table = "CREATE TABLE t (n BIGINT, r SMALLINT, ts AS TO_TIMESTAMP_LTZ(n, 3), WATERMARK FOR ts AS ts) WITH (
        'connector' = 'datagen', 'rows-per-second' = '100000',
        'fields.n.kind' = 'sequence', 'fields.n.start' = '0', 'fields.n.end' = '59999');";
    assert_same_as_one_run(&(table.to_owned() + &windows("sum(n) AS s, sum(CAST(r AS BIGINT)) AS r")));
}

#[test]
fn nexmark_gives_the_same_windows() {
    let table = "CREATE TABLE t (
        event_type INT, person ROW<`dateTime` TIMESTAMP(3)>, auction ROW<`dateTime` TIMESTAMP(3)>,
        bid ROW<price BIGINT, `dateTime` TIMESTAMP(3)>,
        ts AS CASE event_type WHEN 0 THEN person.`dateTime` WHEN 1 THEN auction.`dateTime` ELSE bid.`dateTime` END,
        WATERMARK FOR ts AS ts) WITH (
        'connector' = 'nexmark', 'events.num' = '110000', 'first-event.rate' = '100000', 'rate.limited' = 'true');";
    assert_same_as_one_run(&(table.to_owned() + &windows("sum(bid.price) AS s")));
}

/// Writes the numbers, which are also times in milliseconds.
fn write(folder: &Path, name: &str, numbers: impl Iterator<Item = i64>) {
    let hidden = folder.join(".next");
    fs::write(&hidden, numbers.map(|n| format!("{n}\n")).collect::<String>()).unwrap();
    fs::rename(hidden, folder.join(name)).unwrap();
}

fn files(folder: &Path, options: &str) -> String {
    format!(
        "CREATE TABLE t (n BIGINT, ts AS TO_TIMESTAMP_LTZ(n, 3), WATERMARK FOR ts AS ts) WITH (
         'connector' = 'filesystem', 'path' = '{}', 'format' = 'csv' {options});",
        folder.display()
    )
}

#[test]
fn bounded_files_give_the_same_windows() {
    // One file is read in steps; several cover the same times, so that any of them could be late.
    for count in [1, 5] {
        let folder = tempfile::tempdir().unwrap();
        for file in 0..count {
            write(folder.path(), &format!("{file}.csv"), (0..150_000 / count).map(|n| n * count + file));
        }
        assert_same_as_one_run(&(files(folder.path(), "") + &windows("sum(n) AS s")));
    }
}

#[test]
fn a_watched_folder_and_constant_rows_are_read_once() {
    let folder = tempfile::tempdir().unwrap();
    let directory = tempfile::tempdir().unwrap();
    let sql = files(folder.path(), ", 'source.monitor-interval' = '5 ms'")
        + "CREATE MATERIALIZED VIEW v AS SELECT count(*) AS c, sum(n) AS s
           FROM (SELECT n FROM t UNION ALL SELECT * FROM (VALUES (-1), (1)) c(n));";
    for (round, cores) in (1..).zip([1, 7, 2, 3]) {
        let pipeline = start(&sql, directory.path(), cores);
        let end = 100 * round;
        for first in (end - 100..end).step_by(10) {
            write(folder.path(), &format!("{first}.csv"), first..first + 10);
        }
        let expected = [format!("{} {}", end + 2, end * (end - 1) / 2)];
        until(|| view(&pipeline) == expected);
        pipeline.stop().unwrap();
        assert_eq!(view(&pipeline), expected);
    }
}

#[test]
fn cores_that_get_no_file_of_a_watched_folder_hold_no_window_back() {
    let folder = tempfile::tempdir().unwrap();
    let directory = tempfile::tempdir().unwrap();
    let sql = format!(
        "CREATE TABLE t (n BIGINT, ts AS TO_TIMESTAMP_LTZ(n, 0), WATERMARK FOR ts AS ts)
           WITH ('connector' = 'filesystem', 'path' = '{}', 'format' = 'csv', 'source.monitor-interval' = '5 ms');
         CREATE MATERIALIZED VIEW v AS SELECT count(*) AS c FROM TUMBLE(t, ts, INTERVAL '10' SECOND) GROUP BY window_start, window_end;",
        folder.path().display()
    );

    for (round, cores) in (1..).zip([3, 7, 2]) {
        let pipeline = start(&sql, directory.path(), cores);
        write(folder.path(), &format!("{round}.csv"), 20 * (round - 1)..20 * round);
        until(|| view(&pipeline) == vec!["10"; 2 * round as usize - 1]);
        pipeline.stop().unwrap();
    }
}

#[test]
fn a_quiet_input_that_was_ahead_holds_nothing_back_and_its_position_moves_with_it() {
    let table = |name| {
        format!(
            "CREATE TABLE {name} (n BIGINT, ts AS TO_TIMESTAMP_LTZ(n, 0), WATERMARK FOR ts AS ts) WITH ('connector' = 'memory');"
        )
    };

    let sql = table("ahead")
        + &table("behind")
        + "CREATE VIEW t AS SELECT * FROM ahead UNION ALL SELECT * FROM behind;"
        + &windows("sum(n) AS s");

    let push = |pipeline: &Pipeline, table: &str, seconds: Range<i64>| {
        let input = pipeline.input(table).unwrap();
        let rows = input.batch(&Vec::from_iter(seconds.clone().map(|n| json!({ "n": n })))).unwrap();
        input.push(tiderace_engine::InputBatch::new(rows).at(seconds.end)).unwrap();
    };

    let directory = tempfile::tempdir().unwrap();
    for (round, cores) in (0..).zip([1, 7, 2, 2]) {
        let pipeline = start(&sql, directory.path(), cores);
        if round == 0 {
            push(&pipeline, "ahead", 1000..1001);
        }
        assert_eq!(pipeline.input("behind").unwrap().resumed_from::<i64>().unwrap(), (round > 0).then_some(10 * round));
        push(&pipeline, "behind", 10 * round..10 * round + 10);
        until(|| view(&pipeline).len() as i64 == 10 * round + 9);
        pipeline.checkpoint().unwrap();
        pipeline.stop().unwrap();
    }
}
