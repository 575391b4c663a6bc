//! Runs jobs in this process, with the connectors of `crate::register`.

use std::fmt::{Debug, Display};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use arrow::array::{ArrayRef, Int32Array, RecordBatch};
use serde_json::json;
use tiderace_engine::Pipeline;
use tiderace_engine::connect::outbox::Outbox;
use tiderace_engine::connect::{ChangelogMode, Changes, Connectors, CoreInit, JobRun, Options, RunCheckpoints, TableSpec};
use tiderace_engine::embed::PipelineBuilder;
use tiderace_engine::error::Diagnostics;
use tiderace_engine::ids::{CoreId, Epoch};

/// How long anything may take on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(120);

pub const INPUT: &str = "CREATE TABLE t (k INT, v BIGINT) WITH (connector = 'memory');";

pub fn builder(sql: &str) -> PipelineBuilder {
    Pipeline::builder(sql)
        .connectors(crate::register(Connectors::default()))
        .cores(2)
        .patience(TIMEOUT)
        .setting("engine.tick", "20 ms")
}

pub fn run(sql: &str) -> Result<Pipeline, Diagnostics> {
    let job = builder(sql).start()?;
    job.wait()?;
    Ok(job)
}

pub fn resume(sql: &str, folder: &Path) -> Result<Pipeline, Diagnostics> {
    builder(sql).checkpoints(folder.join("state")).checkpoint_interval(Duration::from_millis(50)).start()
}

/// Resumes a job, adds rows to [`INPUT`], and stops it.
pub fn resume_with(sql: &str, folder: &Path, rows: &[(i32, i64)]) -> Result<(), Diagnostics> {
    let job = resume(sql, folder)?;
    add(&job, rows.iter().copied());
    job.flush().and_then(|()| job.stop()).or_else(|_| job.wait())?;
    Ok(())
}

pub fn add(job: &Pipeline, rows: impl IntoIterator<Item = (i32, i64)>) {
    let rows: Vec<_> = rows.into_iter().map(|(k, v)| json!({"k": k, "v": v})).collect();
    let pushed = job.input("t").and_then(|input| input.push_rows(&rows));
    assert!(pushed.is_ok() || job.wait().is_err(), "{pushed:?}");
}

/// Ends a job without a checkpoint.
pub fn crash(job: Pipeline) {
    job.abort();
    drop(job.wait());
}

/// Prepares a row with the column `k`, and has the next revision of the job commit it twice. Another connector's rows must stay.
pub fn hand_over_a_row(connector: &str, options: &[(&str, &str)]) {
    let folder = tempfile::tempdir().unwrap();
    let connectors = crate::register(Connectors::default());
    let rows = RecordBatch::try_from_iter([("k", Arc::new(Int32Array::from(vec![7])) as ArrayRef)]).unwrap();
    let schema = rows.schema();
    let options = &Options::new(options.iter().map(|(key, value)| ((*key).into(), (*value).into(), None)));
    let table = TableSpec {
        name: "o",
        physical: schema.clone(),
        schema,
        metadata: vec![],
        primary_key: vec![],
        partitioned_by: vec![],
        options,
    };

    let revision =
        |job: &str, version| RunCheckpoints { job: job.into(), version, folder: folder.path().join(job), positions: vec![] };
    let [old, new] = ["old", "new"].map(|job| {
        let sink = connectors.connector(connector).unwrap().spec().sink.unwrap()(&table).unwrap();
        sink.begin(&JobRun::default().with_checkpoints(revision(job, 0))).unwrap();
        sink
    });

    let mut writer = old.open(CoreInit { core: CoreId(0), cores: 1 }, rows.schema(), ChangelogMode::Append).unwrap();
    writer.write(Epoch(1), &Changes { rows, kinds: None }).unwrap();
    let mut other = Outbox::open(&folder.path().join("old")).unwrap().writer();
    other.append(&[b"SET k 7\n"]).unwrap();

    let own = writer.prepare().unwrap();
    let foreign = other.prepare().unwrap();
    for (version, pieces, left) in [(1, &own, 0), (1, &own, 0), (2, &foreign, 1)] {
        new.capabilities().commit_recovery.unwrap().commit_earlier(&revision("old", version), pieces).unwrap();
        assert_eq!(Outbox::records_in(&folder.path().join("old"), pieces), left);
    }
}

#[track_caller]
pub fn until(job: &Pipeline, mut holds: impl FnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !holds() {
        assert!(!job.is_finished(), "{:?}", job.wait().err());
        assert!(Instant::now() < deadline, "{:?}", job.job().connectors());
        std::thread::sleep(Duration::from_millis(10));
    }
}

#[track_caller]
pub fn await_status(job: &Pipeline, text: &str) {
    until(job, || format!("{:?}", job.job().connectors()).contains(text));
}

/// Returns all that the error holds.
#[track_caller]
pub fn assert_fails<T, E: Debug + Display>(result: Result<T, E>, code: &str, text: &str) -> String {
    let shown = result.map_or_else(|error| format!("{error} {error:?}"), |_| "no error".to_owned());
    assert!(shown.contains(code) && shown.contains(text), "expected {code}: {text}, got {shown}");
    shown
}
