//! The sink's protocol, with a crash at each step. The table has no key, so duplicates are visible.

use std::process::Command;
use std::sync::Arc;

use arrow::array::{ArrayRef, Int32Array, RecordBatch};
use arrow::datatypes::{DataType, Field};
use tiderace_engine::connect::{ChangelogMode, Changes, CoreInit, JobRun, RunCheckpoints, SinkRef, WriteHistory};
use tiderace_engine::error::Code;
use tiderace_engine::ids::{CoreId, Epoch};

use crate::proxy::Proxy;
use crate::server::{Server, plan, until};

fn prepare(sink: &SinkRef, n: i32) -> Vec<String> {
    let rows = RecordBatch::try_from_iter([("n", Arc::new(Int32Array::from(vec![n])) as ArrayRef)]).unwrap();
    let mut writer = sink.open(CoreInit { core: CoreId(0), cores: 1 }, rows.schema(), ChangelogMode::Append).unwrap();
    writer.write(Epoch(1), &Changes { rows, kinds: None }).unwrap();
    writer.prepare().unwrap()
}

#[test]
fn a_later_run_ends_the_commit_of_a_paused_one() {
    for flag in [false, true] {
        end_the_commit_of_a_paused_run(flag);
    }
}

/// A commit of updates also locks the table's stamp.
fn end_the_commit_of_a_paused_run(has_updates: bool) {
    let server = Server::start();
    server.sql("CREATE TABLE t (n int)");

    let start = |port: u16, version| {
        let url = format!("url=jdbc:postgresql://127.0.0.1:{port}/tiderace?sslmode=disable");
        let sink =
            plan("jdbc", vec![Field::new("n", DataType::Int32, true)], &url, |spec, table| spec.sink.unwrap()(table).unwrap());
        let folder = server.home.path().join("outbox");
        let checkpoints = RunCheckpoints { job: "j".into(), version, folder, ..RunCheckpoints::default() };
        let history = Arc::new(WriteHistory::new("j", (0, 1), (version > 0).then_some((1, version)), Vec::new()));
        let run = JobRun::default().with_checkpoints(checkpoints).with_write_history(history, has_updates);
        sink.begin(&run).map(|()| sink).unwrap()
    };

    let proxy = Proxy::start(server.port as u16);
    let paused = start(proxy.port, 0);
    let pieces = prepare(&paused, 1);
    std::thread::scope(|scope| {
        proxy.hold("UPDATE public.tiderace_commits SET checkpoint", || drop(scope.spawn(|| paused.commit_version(1, &pieces))));
        let successor = scope.spawn(|| start(server.port as u16, 1).commit_version(1, &pieces));
        until("the successor's commit", || successor.is_finished());
        proxy.release();
    });

    assert_eq!(server.sql("SELECT count(*) FROM t"), "1");
}

#[test]
fn a_crash_at_each_step_leaves_each_row_once() {
    let server = Server::start();
    server.sql("CREATE TABLE t (n int)");

    let at = |job: &str, folder: &str, version| RunCheckpoints {
        job: job.into(),
        version,
        folder: server.home.path().join(folder),
        ..RunCheckpoints::default()
    };

    let start = |checkpoints| {
        let url = format!("url=jdbc:postgresql://127.0.0.1:{}/tiderace", server.port);
        let sink =
            plan("jdbc", vec![Field::new("n", DataType::Int32, true)], &url, |spec, table| spec.sink.unwrap()(table).unwrap());
        sink.begin(&JobRun::default().with_checkpoints(checkpoints)).map(|()| sink)
    };
    let rows = || server.sql("SELECT string_agg(n::text, ' ' ORDER BY n) FROM t");

    // Before the manifest.
    prepare(&start(at("j", "a", 0)).unwrap(), 1);
    let first = start(at("j", "a", 0)).unwrap();
    first.remove_uncommitted().unwrap();

    let pieces = prepare(&first, 1);
    assert!(Command::new("cp").args(["-r", "a", "b"]).current_dir(&server.home).status().unwrap().success());

    // After the manifest; the first process isn't dead, though.
    let second = start(at("j", "a", 1)).unwrap();
    assert_eq!(first.commit_version(1, &pieces).unwrap_err().code, Code::CommitMismatch);
    assert_eq!(rows(), "");

    second.commit_version(1, &pieces).unwrap();
    second.commit_version(1, &pieces).unwrap();

    // After the database's commit, which the outbox doesn't know of.
    let third = start(at("j", "b", 1)).unwrap();
    third.commit_version(1, &pieces).unwrap();
    assert_eq!(rows(), "1");

    // Inside the commit: the session dies once, at the second piece.
    server.sql(
        "CREATE SEQUENCE s; ALTER TABLE t ADD CHECK
           (CASE WHEN n <> 3 THEN true WHEN nextval('s') > 1 THEN true ELSE pg_terminate_backend(pg_backend_pid()) END)",
    );
    third.commit_version(2, &[prepare(&third, 2), prepare(&third, 3)].concat()).unwrap();
    assert_eq!((rows(), server.sql("SELECT last_value FROM s")), ("1 2 3".into(), "2".into()));

    // A start repeats the batch that was being sent, although the database has the next one too.
    let fourth = start(at("j", "b", 2)).unwrap();
    fourth.commit_version(1, &pieces).unwrap();
    assert_eq!((rows(), server.sql("SELECT checkpoint FROM tiderace_commits")), ("1 2 3".into(), "2".into()));

    // A changed job sends what the old one left.
    let pieces = prepare(&fourth, 4);
    start(at("changed", "c", 0)).unwrap().commit_earlier(&at("j", "b", 3), &pieces).unwrap();
    assert_eq!(rows(), "1 2 3 4");

    assert!(start(at("j", "a", 1)).unwrap_err().message.contains("an old copy"));
    server.sql("UPDATE tiderace_commits SET checkpoint = 2");
    assert!(start(at("j", "b", 3)).unwrap_err().message.contains("restored to an earlier state"));

    server.sql("DELETE FROM tiderace_commits");
    assert!(start(at("j", "b", 3)).unwrap_err().message.contains("a different database"));
}

#[test]
fn of_several_workers_only_the_first_publishes_and_a_lower_run_gives_up() {
    let server = Server::start();
    server.sql("CREATE TABLE t (n int)");

    let start = |worker: usize, run| {
        let url = format!("url=jdbc:postgresql://127.0.0.1:{}/tiderace", server.port);
        let sink =
            plan("jdbc", vec![Field::new("n", DataType::Int32, true)], &url, |spec, table| spec.sink.unwrap()(table).unwrap());
        let folder = server.home.path().join(worker.to_string());
        let checkpoints = RunCheckpoints { job: "j".into(), folder, ..RunCheckpoints::default() };
        sink.begin(&JobRun::default().on_worker(worker, 2, 0).with_checkpoints(checkpoints))?;
        sink.begin_checkpoints("j", run).map(|_| sink)
    };

    let old = start(0, 1).unwrap();
    let new = start(0, 2).unwrap();
    let other = start(1, 2).unwrap();
    assert_eq!(old.commit_version(1, &prepare(&old, 1)).unwrap_err().code, Code::CommitMismatch);
    assert!(start(0, 1).unwrap_err().message.contains("run 2 has taken over"));

    other.commit_version(1, &[]).unwrap();
    new.commit_version(1, &prepare(&new, 2)).unwrap();
    assert_eq!(server.sql("TABLE t"), "2");
}
