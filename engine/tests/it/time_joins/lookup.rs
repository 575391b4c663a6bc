//! Lookup joins with files, which are loaded in full.

use std::fs;
use std::path::Path;

use tiderace_engine::connect::memory::Timeline;
use tiderace_engine::error::{Code, Result};
use tiderace_engine::runtime::{CheckpointOptions, Job, JobOptions, JobReport};

use super::{Net, Row, batch, counted, give, net, planned, play, tables, until};

fn names(path: &Path, options: &str) -> String {
    format!("CREATE TABLE d (k INT, name STRING) WITH ('connector' = 'filesystem', 'path' = '{}', {options});", path.display())
}

fn start(sql: &str, checkpoints: Option<CheckpointOptions>) -> (Job, impl Fn() -> Net + use<>) {
    let mut job = planned(sql, 2);
    let result = job.results.pop();
    let options = JobOptions { cores: 2, pin: false, interval_ms: 5, checkpoints, ..JobOptions::default() };
    (Job::start(job.graph, options), move || net(result.as_ref().unwrap().rows().unwrap()))
}

/// Joins the keys 1 to 3.
fn joined(path: &Path, options: &str, more: &str) -> Result<(Net, JobReport)> {
    let sql = format!(
        "{}{} SELECT a.k, name FROM a LEFT JOIN d FOR SYSTEM_TIME AS OF PROCTIME() ON a.k = d.k {more}",
        tables(),
        names(path, options)
    );
    let mut timeline = Timeline::new(0);
    give(&mut timeline, "a", batch(&[1, 2, 3].map(|id| Row { id, k: Some(id), ms: Some(0) }), 0), vec![1; 3]);
    play(planned(&sql, 2), &timeline, JobOptions { cores: 2, ..JobOptions::default() })
}

#[test]
fn files_of_each_format_are_looked_up() {
    for format in ["csv", "json", "parquet"] {
        let folder = tempfile::tempdir().unwrap();
        let options = format!("'format' = '{format}'");
        assert_eq!(joined(folder.path(), &options, "").unwrap().0, counted(["1|NULL", "2|NULL", "3|NULL"]));
        start(&(names(folder.path(), &options) + "INSERT INTO d VALUES (1, 'one'), (3, 'three'), (3, 'drei')"), None)
            .0
            .wait()
            .unwrap();
        assert_eq!(joined(folder.path(), &options, "").unwrap().0, counted(["1|one", "2|NULL", "3|three", "3|drei"]));
    }
}

#[test]
fn the_candidates_of_a_row_may_fill_several_slices() {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, ["1,yes\n", &"1,no\n2,no\n3,no\n".repeat(9000), "3,yes\n"].concat()).unwrap();
    assert_eq!(joined(file.path(), "'format' = 'csv'", "AND name <> 'no'").unwrap().0, counted(["1|yes", "2|NULL", "3|yes"]));
}

#[test]
fn bad_records_follow_the_policy_of_their_table() {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, "1,one\ntwo,2\n").unwrap();
    assert_eq!(joined(file.path(), "'format' = 'csv'", "").unwrap_err().code, Code::FieldType);
    let (rows, report) = joined(file.path(), "'format' = 'csv', 'on_error' = 'skip'", "").unwrap();
    assert_eq!(rows, counted(["1|one", "2|NULL", "3|NULL"]));
    assert_eq!(report.progress.nodes.iter().flat_map(|node| node.rejected.clone()).collect::<Vec<_>>(), [(Code::FieldType, 1)]);
}

#[test]
fn a_table_that_cannot_be_held_ends_the_job() {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, "1,one\n".repeat(100)).unwrap();
    let error = joined(file.path(), "'format' = 'csv', 'lookup.cache.max-size' = '1 KiB'", "").unwrap_err();
    assert!(error.code == Code::LookupTooLarge && error.message.contains("`d`"), "{error}");
    assert_eq!(joined(&file.path().with_extension("gone"), "'format' = 'csv'", "").unwrap_err().code, Code::PathNotFound);
}

const ONES: &str = "CREATE TABLE ones (k INT) WITH ('connector' = 'datagen', 'rows-per-second' = '200', 'fields.k.min' = '1', 'fields.k.max' = '1');";

fn replace(folder: &Path, text: &str) {
    fs::write(folder.join(".new"), text).unwrap();
    fs::rename(folder.join(".new"), folder.join("names.csv")).unwrap();
}

#[test]
fn files_are_read_again_when_they_change() {
    let folder = tempfile::tempdir().unwrap();
    replace(folder.path(), "1,old\n");

    let table = names(folder.path(), "'format' = 'csv', 'lookup.full-cache.periodic-reload.interval' = '10 ms'");
    let (job, rows) =
        start(&format!("{ONES}{table} SELECT name FROM ones LEFT JOIN d FOR SYSTEM_TIME AS OF PROCTIME() ON ones.k = d.k"), None);
    until(|| job.is_finished() || (job.is_open() && rows().contains_key("old")));
    replace(folder.path(), "1,new\n");
    until(|| job.is_finished() || rows().contains_key("new"));
    job.stop();
    job.wait().unwrap();
    assert_eq!(rows().keys().collect::<Vec<_>>(), ["new", "old"]);
}

#[test]
fn rows_that_are_retracted_need_the_same_broadcast_table_after_a_restart() {
    let folder = tempfile::tempdir().unwrap();
    let directory = tempfile::tempdir().unwrap();
    let query = "SELECT /*+ BROADCAST(d) */ name, n FROM (SELECT k, count(*) AS n FROM ones GROUP BY k) g JOIN d ON g.k = d.k";
    let sql = format!("{ONES}{}{query}", names(folder.path(), "'format' = 'csv'"));
    let run = |text: &str| {
        replace(folder.path(), text);
        let of = CheckpointOptions {
            directory: directory.path().join("c"),
            interval_ms: 10,
            definition: sql.clone(),
            reopens_finished: false,
        };

        let (job, _) = start(&sql, Some(of));
        until(|| job.is_finished() || job.progress().sinks().any(|sink| sink.rows_in > 0));
        job.stop();
        job.wait().map(drop).map_err(|error| error.code)
    };
    assert_eq!([run("1,a\n2,b\n"), run("1,c\n2,b\n"), run("2,b\n1,a\n")], [Ok(()), Err(Code::CheckpointMismatch), Ok(())]);
}
