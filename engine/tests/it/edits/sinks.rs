//! Exactly-once output through a sink's outage, and across rescales, edits and savepoints.

use std::path::Path;
use std::sync::atomic::Ordering::SeqCst;

use serde_json::json;
use tiderace_engine::connect::Connectors;
use tiderace_engine::error::Code;
use tiderace_engine::plan::Verdict;
use tiderace_engine::runtime::Job;

use super::{EditedJob, Net};
use crate::recovery::lines;
use crate::worker_connectors::group::moves::MovingJob;

fn copying_to_files(folder: &Path) -> MovingJob {
    let table = |name| {
        let path = folder.join(name);
        format!(
            "CREATE TABLE {name} (n BIGINT) WITH ('connector' = 'filesystem', 'format' = 'json', 'path' = '{}');",
            path.display()
        )
    };
    MovingJob::copying(folder, Connectors::default(), &["a", "b"].map(table).concat())
}

fn numbers(folder: &Path, table: &str) -> Vec<i64> {
    let mut numbers: Vec<_> = lines(&folder.join(table)).iter().map(|row| row["n"].as_i64().unwrap()).collect();
    numbers.sort_unstable();
    numbers
}

#[test]
fn a_job_runs_through_an_outage_and_a_stop_waits_for_its_output() {
    for workers in [1, 2] {
        let folder = tempfile::tempdir().unwrap();
        let mut job = copying_to_files(folder.path());
        let run = job.start(workers, 1);
        job.outage.from_version.store(1, SeqCst);

        for _ in 0..3 {
            job.feed(&run);
        }
        run.jobs[0].stop();
        crate::workers::until("the cores end", || run.jobs.iter().all(Job::is_finished));
        assert!(numbers(folder.path(), "b").is_empty() && !run.jobs.iter().any(Job::is_settled));

        job.outage.from_version.store(0, SeqCst);
        run.finish();
        assert_eq!(["a", "b"].map(|table| numbers(folder.path(), table)), [Vec::from_iter(0..36), Vec::from_iter(0..36)]);
    }
}

#[test]
fn a_full_queue_pauses_the_job_until_the_sink_is_back() {
    let folder = tempfile::tempdir().unwrap();
    let mut job = copying_to_files(folder.path());
    let run = job.start(1, 1);
    job.outage.from_version.store(1, SeqCst);
    job.feed(&run);
    job.outage.piece_bytes.store(1 << 31, SeqCst);

    let waits_for = || run.jobs[0].connectors().into_iter().find(|(_, name, _)| name == "gate")?.2.waits_for;
    run.until(|| waits_for().is_some_and(|what| what.contains("publish queue is full")));
    job.add_files();
    job.outage.from_version.store(0, SeqCst);
    run.until(|| numbers(folder.path(), "b") == Vec::from_iter(0..24) && waits_for().is_none());
    run.stop();
}

#[test]
fn files_are_published_once_across_rescales_with_unpublished_output() {
    let folder = tempfile::tempdir().unwrap();
    copying_to_files(folder.path()).check_rescales_with_unpublished_output(|table| numbers(folder.path(), table));
}

#[test]
fn files_continue_from_a_savepoint_only_while_nothing_later_is_published() {
    let folder = tempfile::tempdir().unwrap();
    copying_to_files(folder.path()).check_continue_and_rewind(|table| numbers(folder.path(), table));
}

#[test]
fn an_edit_that_would_lose_unpublished_output_is_refused_until_it_is_published() {
    let folder = tempfile::tempdir().unwrap();
    let mut job = copying_to_files(folder.path());
    let run = job.start(1, 1);
    job.kill_during_an_outage(run);

    let original = job.sql.clone();
    let moved = original.replace("/b'", "/moved'");
    for edited in [original.replace("INSERT INTO b SELECT n FROM t;", ""), moved.clone()] {
        job.sql = edited;
        // In place, and staged.
        for cores in [1, 2] {
            let refused = job.refusal(1, cores);
            assert!(refused.code == Code::CheckpointMismatch && refused.message.contains("output of sink `b`"), "{refused}");
        }
    }

    job.sql = original;
    job.start(1, 1).stop();
    job.sql = moved;

    let run = job.start(1, 1);
    job.feed(&run);
    run.stop();
    assert_eq!(["b", "moved"].map(|table| numbers(folder.path(), table)), [Vec::from_iter(0..24), Vec::from_iter(24..36)]);
}

const TOTALS: &str = "CREATE TABLE t (k INT, v INT) WITH ('connector' = 'memory');
    CREATE VIEW g AS SELECT k, sum(v) AS total FROM t GROUP BY k;";

#[test]
fn sinks_that_are_renamed_or_spelled_otherwise_get_no_row_again() {
    let job = EditedJob::new(&[]);
    let sink = |name: &str, path: &str, filter: &str| {
        let options = format!("'connector' = 'filesystem', 'format' = 'changelog-json', 'path' = '{path}'");
        format!("CREATE SINK {name} WITH ({options}) AS SELECT * FROM g WHERE {filter};")
    };
    let root = job.folder().display().to_string();
    let revisions = [
        (["a", "b"], format!("{root}/o")),
        (["c", "b"], format!("{root}/o")),
        (["b", "c"], format!("{root}/o")),
        (["b", "c"], format!("{root}/./o/")),
        (["d", "c"], format!("file://{root}/p/../o")),
    ];

    for (k, ([all, odd], path)) in (0..).zip(&revisions) {
        let sql = format!("{TOTALS} {} {}", sink(all, path, "true"), sink(odd, &format!("{root}/p"), "k % 2 = 1"));
        let run = job.start(&sql, 1 + k % 2);
        assert!(k == 0 || run.verdicts().iter().all(|verdict| *verdict == Verdict::Keep), "{sql}: {:?}", run.0.verdicts());
        run.insert("t", &[json!({"k": k, "v": 1}), json!({"k": 1, "v": 10})]);
        run.stop();
    }

    let rows = |keys: &[i32]| Net::from_iter(keys.iter().map(|k| (format!("k={k} total={}", if *k == 1 { 51 } else { 1 }), 1)));
    assert_eq!((job.output("o"), job.output("p")), (rows(&[0, 1, 2, 3, 4]), rows(&[1, 3])));
}

#[test]
fn a_target_that_the_job_has_left_is_written_again_only_with_consent() {
    let all = format!("{TOTALS} CREATE SINK o WITH (${{o}}) AS SELECT * FROM g;");
    let small = |name: &str| format!("{all} CREATE SINK {name} WITH (${{p}}) AS SELECT * FROM g WHERE total < 100;");
    let mut job = EditedJob::new(&[]);
    let run = job.start(&small("p"), 1);
    run.insert("t", &[json!({"k": 1, "v": 10}), json!({"k": 2, "v": 20})]);
    run.stop();

    for cores in [1, 2] {
        let run = job.start(&all, cores);
        run.insert("t", &[json!({"k": 1, "v": 500})]);
        run.stop();
    }

    for name in ["p", "renamed"] {
        let refusal = job.try_start(&small(name), 1).err().unwrap().0.remove(0);
        assert!(
            refusal.code == Code::CheckpointMismatch && refusal.message.contains("written to its target before"),
            "{refusal}"
        );
    }

    std::fs::remove_dir_all(job.folder().join("p")).unwrap();
    job.allows_dropped_state = true;
    job.start(&small("p"), 1).stop();
    job.allows_dropped_state = false;
    job.start(&small("renamed"), 1).stop();
    assert_eq!(job.output("p"), Net::from([("k=2 total=20".to_owned(), 1)]));
}

#[test]
fn rows_with_nulls_are_retracted_when_a_left_join_becomes_an_inner_one() {
    let sql = |join: &str| {
        format!(
            "CREATE TABLE loans (reader STRING, is_back BOOLEAN) WITH (connector = 'memory');
             CREATE VIEW lent AS SELECT reader, count(*) AS n FROM loans GROUP BY reader;
             CREATE VIEW back AS SELECT reader, count(*) AS n FROM loans WHERE is_back GROUP BY reader;
             CREATE TABLE o (reader STRING, lent BIGINT, back BIGINT) WITH (${{o}});
             INSERT INTO o SELECT lent.reader, lent.n, back.n FROM lent {join} back ON lent.reader = back.reader;"
        )
    };

    let job = EditedJob::new(&[]);
    let run = job.start(&sql("LEFT JOIN"), 1);
    run.insert("loans", &[json!({"reader": "a", "is_back": true}), json!({"reader": "b", "is_back": false})]);
    run.stop();
    assert_eq!(job.output("o").len(), 2);

    job.start(&sql("JOIN"), 1).finish();
    assert_eq!(job.output("o"), Net::from([("back=1 lent=1 reader=a".to_owned(), 1)]));
}
