//! What happens between a checkpoint and its commit.

use std::fs;
use std::sync::mpsc::channel;

use tiderace_engine::Pipeline;
use tiderace_engine::embed::PipelineBuilder;
use tiderace_engine::error::Diagnostics;
use tiderace_lake::table::{Commit, Marker, Outcome};

use super::intercept::{Interceptor, crash};
use super::{COLUMNS, KEYED, UNKEYED, batch, copy, lakes, lines, push, write};
use crate::support::{FORMATS, Format, Lake, TIMEOUT, assert_fails, files_below, while_running};

fn run(job: PipelineBuilder, rows: &[(i32, i64)]) -> Result<(), Diagnostics> {
    let job = job.start()?;
    if !rows.is_empty() {
        push(&job, rows);
    }
    job.stop()?;
    Ok(())
}

/// Waits for the rows' checkpoint, but not for their commit.
fn prepare(job: &Pipeline, position: i64, rows: &[(i32, i64)]) {
    job.input("s").unwrap().push(batch(job, rows).at(position)).unwrap();
    while_running(job, || job.committed("s").unwrap() == Some(position));
}

#[test]
fn lost_answer_or_request_appends_once() {
    for (format, arrives) in FORMATS.into_iter().flat_map(|format| [(format, true), (format, false)]) {
        let lake = Lake::new(format);
        let table = Interceptor::once(&lake, move |_, snapshot, commit| {
            assert!(!arrives || snapshot.commit(commit)? == Outcome::Committed);
            Ok(Outcome::Unconfirmed)
        });
        run(copy(&lake, UNKEYED, &table.options()), &[(1, 1)]).unwrap();
        assert_eq!(lake.read(COLUMNS), ["1|1"]);
        let commits = lake.snapshot().commits_after(None, 10).unwrap();
        assert_eq!(commits.iter().flat_map(|commit| &commit.added).count(), 1);
    }
}

#[test]
fn rows_are_found_again_after_a_conflict() {
    for (lake, compacts) in [false, true].into_iter().flat_map(|compacts| lakes().map(move |lake| (lake, compacts))) {
        write(&lake, KEYED, (1..=5).map(|k| (k, 0)));
        let table = Interceptor::once(&lake, move |lake, snapshot, commit| {
            lake.with("auto-compaction", compacts).insert(KEYED, "VALUES (1, 1), (2, 1), (6, 1)").unwrap();
            snapshot.commit(commit)
        });
        run(copy(&lake, KEYED, &table.options()), &[(2, 2), (4, 2), (6, 2)]).unwrap();
        assert_eq!(lake.read(COLUMNS), ["1|1", "2|2", "3|0", "4|2", "5|0", "6|2"]);
    }
}

#[test]
fn several_checkpoints_commit_in_order_after_a_rescale() {
    for lake in lakes() {
        let (release, released) = channel();
        let table = Interceptor::once(&lake, move |_, _, _| released.recv_timeout(TIMEOUT).map(|()| crash()).unwrap());
        let job = copy(&lake, KEYED, &table.options()).cores(3).start().unwrap();
        for v in 0..4 {
            prepare(&job, v, &Vec::from_iter((v as i32 * 5..25).map(|k| (k, v))));
        }
        release.send(()).unwrap();
        assert_fails(job.wait(), "TR-3009", "simulated crash");

        drop(job);
        run(copy(&lake, KEYED, &table.options()).cores(2), &Vec::from_iter((20..25).map(|k| (k, 4)))).unwrap();
        assert_eq!(lake.read(COLUMNS), lines((0..25).map(|k| (k, i64::from(k / 5)))));
    }
}

#[test]
fn deposed_leader_commits_the_first_of_two_checkpoints() {
    let lake = Lake::new(Format::Iceberg);
    let (release, released) = channel::<()>();
    let (split, was_split) = channel();
    let table = Interceptor::new(&lake, move |snapshot, commit| {
        released.recv_timeout(TIMEOUT).unwrap_err();
        if let [first, _, ..] = &commit.added[..] {
            let version = first.0.location.rsplit('-').nth(2).unwrap().parse().unwrap();
            let marker = commit.marker.clone().map(|marker| Marker { version, ..marker });
            split.send(snapshot.commit(&Commit { marker, added: vec![first.clone()], ..Commit::default() })?).unwrap();
        }
        snapshot.commit(commit)
    });

    let job = copy(&lake, UNKEYED, &table.options()).start().unwrap();
    for v in 0..5 {
        prepare(&job, v, &[(0, v)]);
    }

    drop(release);
    job.finish().unwrap();
    assert_eq!(was_split.try_recv(), Ok(Outcome::Committed));
    assert_eq!(lake.read(COLUMNS), lines((0..5).map(|v| (0, v))));
}

#[test]
fn missing_or_damaged_prepared_files_stop_the_job_until_they_are_restored() {
    for lake in FORMATS.map(Lake::new) {
        let table = Interceptor::once(&lake, |_, _, _| crash());
        let job = || copy(&lake, KEYED, &table.options());
        assert_fails(run(job(), &[(1, 1)]), "TR-3009", "simulated crash");

        for (text, code) in [(".parquet", "TR-3306"), ("_tiderace/part-", "TR-3306"), ("_tiderace/part-", "TR-3107")] {
            let path = files_below(&lake.root(), text).remove(0);
            let content = fs::read(&path).unwrap();
            if code == "TR-3306" { fs::remove_file(&path) } else { fs::write(&path, &content[1..]) }.unwrap();
            assert_fails(run(job(), &[]), code, path.file_name().unwrap().to_str().unwrap());
            fs::write(&path, content).unwrap();
        }

        run(job(), &[]).unwrap();
        assert_eq!(lake.read(COLUMNS), ["1|1"]);
    }
}

#[test]
fn recreated_table_gets_no_rows() {
    for lake in FORMATS.map(Lake::new) {
        let table = Interceptor::once(&lake, |lake, _, _| {
            fs::remove_dir_all(lake.root()).unwrap();
            write(lake, KEYED, [(2, 2)]);
            Ok(Outcome::Unconfirmed)
        });
        assert_fails(run(copy(&lake, KEYED, &table.options()), &[(1, 1)]), "TR-3301", "created");
        assert_eq!(lake.read(COLUMNS), ["2|2"]);
    }
}

#[test]
fn changed_column_stops_the_commit() {
    let changes = [
        (r#"\"long\""#, r#"\"string\""#, "column `v` has changed from BIGINT"),
        (r#"\"nullable\":true"#, r#"\"nullable\":false"#, "column `v` has become NOT NULL"),
        (r#"\"v\""#, r#"\"w\""#, "column `v` was dropped"),
        (r#""partitionColumns":[]"#, r#""partitionColumns":["v"]"#, "partitioning by column `v`"),
    ];

    for (from, to, message) in changes {
        let lake = Lake::new(Format::Delta);
        let table = Interceptor::once(&lake, move |lake, snapshot, commit| {
            let entry = |version: i64| lake.root().join(format!("_delta_log/{version:020}.json"));
            let created = fs::read_to_string(entry(0)).unwrap();
            let metadata = created.lines().find(|line| line.contains("metaData")).unwrap();
            fs::write(entry(snapshot.version().unwrap() + 1), metadata.replace(from, to)).unwrap();
            snapshot.commit(commit)
        });
        assert_fails(run(copy(&lake, KEYED, &table.options()), &[(1, 1)]), "TR-3301", message);
        assert!(lake.snapshot().files().unwrap().is_empty());
    }
}
