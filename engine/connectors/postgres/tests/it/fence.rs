//! An at-least-once sink beside an earlier run of itself.

use std::sync::Arc;

use arrow::array::{ArrayRef, Int32Array, RecordBatch};
use tiderace_engine::connect::{ChangelogMode, Changes, CoreInit, JobRun, RowKind, RunCheckpoints, SinkRef};
use tiderace_engine::error::{Code, Result};
use tiderace_engine::ids::{CoreId, Epoch};
use tiderace_engine::plan::Planner;

use crate::proxy::Proxy;
use crate::server::{Server, connectors};

const OWNER: &str = "'username' = 'tiderace', 'password' = 'tiderace'";

/// The sink of one of two workers.
fn begun(port: u16, options: &str, worker: usize, run: u64) -> Result<SinkRef> {
    let sink = planned(port, options);
    sink.begin(&run_of(worker, run)).map(|()| sink)
}

fn run_of(worker: usize, run: u64) -> JobRun {
    JobRun::default().on_worker(worker, 2, 0).with_generation(None, Some("job"), run)
}

fn planned(port: u16, options: &str) -> SinkRef {
    let sql = format!(
        "CREATE TABLE t (id INT, v INT, PRIMARY KEY (id) NOT ENFORCED) WITH ('connector' = 'jdbc', 'table-name' = 't',
           'url' = 'jdbc:postgresql://127.0.0.1:{port}/tiderace?sslmode=disable', 'sink.max-retries' = '0', {options});
         INSERT INTO t VALUES (0, 0);"
    );
    Planner::new().connectors(connectors()).plan(&sql).unwrap().graph.sinks()[0].1.clone()
}

fn write(sink: &SinkRef, kind: RowKind, v: i32) -> Result<()> {
    let column = |value| Arc::new(Int32Array::from(vec![value])) as ArrayRef;
    let rows = RecordBatch::try_from_iter([("id", column(1)), ("v", column(v))]).unwrap();
    let mut writer = sink.open(CoreInit { core: CoreId(0), cores: 2 }, rows.schema(), ChangelogMode::Upsert)?;
    writer.write(Epoch(1), &Changes { rows, kinds: Some(vec![kind]) })?;
    writer.finish()
}

#[test]
fn a_paused_run_cannot_write_or_start_after_its_successor() {
    let server = Server::start();
    server.sql("CREATE TABLE t (id int PRIMARY KEY, v int)");

    let start = |worker, run| begun(server.port as u16, OWNER, worker, run);
    let old = start(1, 1).unwrap();
    write(&old, RowKind::Insert, 1).unwrap();

    let new = [start(0, 2).unwrap(), start(1, 2).unwrap()];
    write(&new[1], RowKind::UpdateAfter, 3).unwrap();
    assert_eq!(write(&old, RowKind::UpdateAfter, 2).unwrap_err().code, Code::SinkFenced);
    assert_eq!(start(1, 1).unwrap_err().code, Code::SinkFenced);
    assert_eq!(server.sql("SELECT v FROM t"), "3");
    write(&new[0], RowKind::UpdateAfter, 4).unwrap();

    // As the hint advises after a restore.
    server.sql("DELETE FROM tiderace_fences");
    write(&start(1, 1).unwrap(), RowKind::UpdateAfter, 5).unwrap();
}

#[test]
fn an_exactly_once_sink_fences_the_runs_that_wrote_at_least_once() {
    let server = Server::start();
    server.sql("CREATE TABLE t (id int PRIMARY KEY, v int)");
    let old = begun(server.port as u16, OWNER, 0, 1).unwrap();
    let checkpoints = RunCheckpoints { folder: server.home.path().join("outbox"), ..RunCheckpoints::default() };
    planned(server.port as u16, OWNER).begin(&run_of(0, 2).with_checkpoints(checkpoints)).unwrap();
    assert_eq!(write(&old, RowKind::Insert, 1).unwrap_err().code, Code::SinkFenced);
}

#[test]
fn a_delayed_commit_brings_no_deleted_row_back_even_without_the_table() {
    let server = Server::start();
    server.sql(
        "CREATE TABLE t (id int PRIMARY KEY, v int); REVOKE CREATE ON SCHEMA public FROM public;
         CREATE ROLE writer LOGIN PASSWORD 'writer'; GRANT ALL ON t TO writer",
    );

    let writer = "'username' = 'writer', 'password' = 'writer'";
    let unfenced = format!("{OWNER}, 'sink.fencing' = 'false'");

    // The role may not create the table; then it may not use the one that the owner has created.
    for (round, (options, rows)) in (0..).zip([(writer, "0"), (OWNER, "0"), (writer, "0"), (unfenced.as_str(), "1")]) {
        let proxy = Proxy::start(server.port as u16);
        let alone = |port, run| {
            let sink = planned(port, options);
            sink.begin(&JobRun::default().with_generation(None, Some("job"), run)).map(|()| sink).unwrap()
        };
        let old = alone(proxy.port, 2 * round + 1);
        std::thread::scope(|scope| {
            proxy.hold("COMMIT\0", || drop(scope.spawn(|| write(&old, RowKind::Insert, 1))));
            write(&alone(server.port as u16, 2 * round + 2), RowKind::Delete, 1).unwrap();
            proxy.release();
        });

        assert_eq!(server.sql("SELECT count(*) FROM t"), rows, "{options}");
    }
}

#[test]
fn several_workers_start_only_with_a_fence_or_with_consent() {
    let server = Server::start();
    server.sql(
        "CREATE TABLE t (id int PRIMARY KEY, v int); REVOKE CREATE ON SCHEMA public FROM public;
         CREATE ROLE writer LOGIN PASSWORD 'writer'; GRANT ALL ON t TO writer",
    );

    let port = server.port as u16;
    let writer = "'username' = 'writer', 'password' = 'writer'";
    let refusal = begun(port, writer, 0, 1).unwrap_err();
    assert_eq!(refusal.code, Code::SinkNotFenced);

    let hint = refusal.hint.unwrap();
    let create = hint.strip_prefix("run ").unwrap().split_once(", and grant").unwrap().0;
    let consent = hint.rsplit_once("with ").unwrap().1;
    write(&begun(port, &format!("{writer}, {consent}"), 0, 1).unwrap(), RowKind::Insert, 1).unwrap();
    server.sql(&format!("{create}; GRANT SELECT, INSERT, UPDATE ON tiderace_fences TO writer"));
    write(&begun(port, writer, 0, 2).unwrap(), RowKind::UpdateAfter, 2).unwrap();
    assert_eq!(server.sql("SELECT v FROM t"), "2");
}
