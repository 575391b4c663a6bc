//! Restarts, rescales, savepoints and revisions.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use arrow::array::{ArrayRef, Int64Array, RecordBatch};
use serde_json::json;
use tiderace_engine::connect::{ChangelogMode, Changes, CoreInit, JobRun, RunCheckpoints, SinkRef};
use tiderace_engine::error::{Code, Diagnostic};
use tiderace_engine::ids::{CoreId, Epoch};
use tiderace_engine::plan::Planner;

use super::{commits_with_rows, read_numbers};
use crate::group::moves::MovingJob;
use crate::support::{FORMATS, Format, Lake, assert_fails, connectors, files_below, with_checkpoints};

/// Copies numbers to two tables. A kill during an outage leaves the first one ahead of the second.
fn copying(lakes: &[Lake; 2]) -> (MovingJob, impl Fn(&str) -> Vec<i64>) {
    let [a, b] = lakes.each_ref().map(Lake::options);
    let tables = format!("CREATE TABLE a (n BIGINT) WITH ({a}); CREATE TABLE b (n BIGINT) WITH ({b});");
    let job = MovingJob::copying(&lakes[0].path("job"), connectors(), &tables);
    (job, |table: &str| read_numbers(&lakes[usize::from(table == "b")]))
}

fn both_orders() -> [[Lake; 2]; 2] {
    [FORMATS, [Format::Iceberg, Format::Delta]].map(|formats| formats.map(Lake::new))
}

#[test]
fn unpublished_output_survives_rescales() {
    for lakes in &both_orders() {
        let (mut job, read) = copying(lakes);
        job.check_rescales_with_unpublished_output(read);
    }
}

#[test]
fn a_savepoint_continues_until_the_table_has_later_rows() {
    for lakes in &both_orders() {
        let (mut job, read) = copying(lakes);
        job.check_continue_and_rewind(read);
    }
}

#[test]
fn a_keyed_sink_goes_back_only_to_a_state_with_all_its_updates() {
    for lake in FORMATS.map(Lake::new) {
        let sql = format!(
            "CREATE TABLE o (k BIGINT PRIMARY KEY NOT ENFORCED, n BIGINT) WITH ({}/**/);
             INSERT INTO o SELECT n % 10, count(*) FROM t GROUP BY n % 10",
            lake.options()
        );
        let mut job = MovingJob::new(&lake.path("job"), connectors(), &sql);
        job.check_going_back_is_refused(|| read_numbers(&lake).iter().sum(), Code::CommitMismatch);
    }
}

#[test]
fn a_new_revision_publishes_what_the_old_one_has_left_and_a_rollback_does_not_repeat_it() {
    let lakes = FORMATS.map(Lake::new);
    let (mut job, read) = copying(&lakes);
    let revisions = lakes[0].path("revisions");
    fs::create_dir(&revisions).unwrap();
    fs::write(revisions.join(".revisions"), "").unwrap();

    let old = (revisions.join("a".repeat(16)), job.sql.clone());
    job.directory.clone_from(&old.0);

    let run = job.start(1, 2);
    job.kill_during_an_outage(run);
    assert!(read("b").is_empty());

    for revision in [(revisions.join("b".repeat(16)), job.sql.replace("FROM t", "FROM t WHERE n < 0")), old] {
        (job.directory, job.sql) = revision;
        job.start(1, 2).stop();
        for table in &["a", "b"] {
            assert_eq!(read(table), Vec::from_iter(0..job.count));
        }
    }
}

#[test]
fn missing_files_and_a_replaced_table_stop_the_job_until_they_are_back() {
    for lakes in &both_orders() {
        let (mut job, read) = copying(lakes);
        let lake = &lakes[1];
        let run = job.start(1, 1);
        job.kill_during_an_outage(run);
        let file = files_below(&lake.root(), ".parquet").remove(0);
        let aside = lake.path("aside");
        fs::rename(&file, &aside).unwrap();
        assert_fails(Err::<(), _>(job.refusal(1, 1)), "TR-3306", file.file_name().unwrap().to_str().unwrap());
        fs::rename(&aside, &file).unwrap();

        fs::rename(lake.root(), &aside).unwrap();
        assert_eq!(job.refusal(3, 1).code, Code::TableChanged);
        assert!(!lake.root().exists());
        lake.insert("(n BIGINT)", "VALUES (-1)").unwrap();
        assert_eq!(job.refusal(1, 1).code, Code::TableChanged);
        fs::remove_dir_all(lake.root()).unwrap();
        fs::rename(&aside, lake.root()).unwrap();
        job.start(1, 1).stop();
        assert_eq!(read("b"), Vec::from_iter(0..job.count));
    }
}

#[test]
fn a_table_that_has_lost_commits_stops_the_job_until_that_loss_is_accepted() {
    for lake in FORMATS.map(Lake::new) {
        let backup = lake.path("backup");
        let copy = |from: &Path, to: &Path| {
            fs::remove_dir_all(to).ok();
            assert!(Command::new("cp").arg("-r").args([from, to]).status().unwrap().success());
        };

        let append = |lake: &Lake, n: i64| -> Result<(), Diagnostic> {
            let sql = format!(
                "CREATE TABLE t (n BIGINT) WITH ('connector' = 'memory'); CREATE TABLE o (n BIGINT) WITH ({});
                 INSERT INTO o SELECT n FROM t",
                lake.options()
            );
            let job = with_checkpoints(&sql, &lake.path("job")).start().map_err(|mut errors| errors.0.remove(0))?;
            let input = job.input("t").unwrap();
            input.push(input.batch(&[json!({"n": n})]).unwrap()).unwrap();
            job.flush().unwrap();
            job.stop().map(drop)
        };

        append(&lake, 1).unwrap();
        copy(&lake.root(), &backup);
        append(&lake, 2).unwrap();
        copy(&backup, &lake.root());
        let refusal = append(&lake, 3).unwrap_err();
        assert!(refusal.code == Code::CommitMismatch && refusal.message.contains("has lost rows"), "{refusal}");

        let accepting = lake.with("sink.accept-loss", refusal.hint.unwrap().rsplit('\'').nth(1).unwrap());
        append(&accepting, 3).unwrap();
        assert_eq!(read_numbers(&lake), [1, 3]);
        copy(&backup, &lake.root());
        assert_eq!(append(&accepting, 4).unwrap_err().code, Code::CommitMismatch);
    }
}

/// A keyed sink that the test calls in place of the runtime, so that runs can overlap.
fn begin(lake: &Lake, job: &str, run: u64, version: u64) -> SinkRef {
    let sql = format!("CREATE TABLE t (n BIGINT PRIMARY KEY NOT ENFORCED) WITH ({}); INSERT INTO t VALUES (1)", lake.options());
    let sink = Planner::new().connectors(connectors()).plan(&sql).unwrap().graph.sinks()[0].1.clone();
    let folder = lake.path(&format!("{job}-{run}"));
    sink.begin(&JobRun::default().with_checkpoints(RunCheckpoints { job: job.to_owned(), version, folder, positions: vec![] }))
        .unwrap();
    assert!(sink.begin_checkpoints(job, run).unwrap());
    sink
}

/// A piece for each number, in consecutive checkpoints.
fn prepare<const N: usize>(sink: &SinkRef, numbers: [i64; N]) -> [String; N] {
    let rows = |n| RecordBatch::try_from_iter([("n", Arc::new(Int64Array::from(vec![n])) as ArrayRef)]).unwrap();
    let mut writer = sink.open(CoreInit { core: CoreId(0), cores: 1 }, rows(0_i64).schema(), ChangelogMode::Upsert).unwrap();
    numbers.map(|n| {
        writer.write(Epoch(1), &Changes { rows: rows(n), kinds: None }).unwrap();
        writer.prepare().unwrap().remove(0)
    })
}

#[test]
fn only_files_that_no_checkpoint_can_name_are_removed() {
    for lake in FORMATS.map(Lake::new) {
        let first = begin(&lake, "job", 1, 0);
        let neighbour = begin(&lake, "other", 1, 0);
        let [committed, held, abandoned] = prepare(&first, [1, 2, -3]);
        let foreign = prepare(&neighbour, [10, 11, 12]);
        first.commit_version(1, &[committed]).unwrap();

        let replaced = begin(&lake, "job", 2, 2);
        let current = begin(&lake, "job", 3, 2);
        assert!(current.holds_back(std::slice::from_ref(&held)).unwrap());

        let [new] = prepare(&current, [3]);
        assert_eq!(files_below(&lake.root(), &abandoned).len(), 2);
        replaced.remove_uncommitted().unwrap();
        assert!(files_below(&lake.root(), &abandoned).is_empty());

        current.commit_version(3, &[held, new]).unwrap();
        neighbour.commit_version(3, &foreign).unwrap();
        assert_fails(replaced.commit_version(3, &prepare(&replaced, [-4])), "TR-3274", "a second process");

        // A writer that is opened late counts from the wrong checkpoint.
        assert_eq!(current.commit_version(4, &prepare(&current, [-5])).unwrap_err().code, Code::Internal);
        assert_eq!((read_numbers(&lake), commits_with_rows(&lake)), (vec![1, 2, 3, 10, 11, 12], 3));
    }
}
