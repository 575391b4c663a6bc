//! Runs jobs in this process.

use std::fmt::{Debug, Display};
use std::path::Path;
use std::time::Duration;

use arrow::util::display::{ArrayFormatter, FormatOptions};
use serde_json::json;
use tiderace_engine::Pipeline;
use tiderace_engine::connect::Connectors;
use tiderace_engine::embed::PipelineBuilder;
use tiderace_engine::error::Diagnostics;

use crate::server::{TIMEOUT, until};

pub fn builder(sql: &str) -> PipelineBuilder {
    let builder = Pipeline::builder(sql).connectors(tiderace_redis::register(Connectors::default()));
    builder.cores(2).patience(TIMEOUT).setting("engine.tick", "20 ms")
}

pub fn with_checkpoints(sql: &str, folder: &Path) -> PipelineBuilder {
    builder(sql).checkpoints(folder.join("state")).checkpoint_interval(Duration::from_millis(50))
}

pub fn run(sql: &str) -> Result<Pipeline, Diagnostics> {
    let job = builder(sql).start()?;
    job.wait()?;
    Ok(job)
}

/// The sorted rows of the view `joined`.
pub fn rows(job: &Pipeline) -> Vec<String> {
    let rows = job.rows("joined").unwrap();
    let options = FormatOptions::new().with_null("NULL");
    let columns: Vec<_> = rows.columns().iter().map(|column| ArrayFormatter::try_new(column, &options).unwrap()).collect();
    let line = |row| columns.iter().map(|column| column.value(row).to_string()).collect::<Vec<_>>().join("|");
    let mut lines: Vec<_> = (0..rows.num_rows()).map(line).collect();
    lines.sort();
    lines
}

/// Looks up the IDs from 1 to `last` as `s` in the table `r`.
pub fn look_up(table: &str, last: usize, select: &str, condition: &str) -> Result<Vec<String>, Diagnostics> {
    let job = run(&format!(
        "CREATE TABLE r {table};
         CREATE TABLE s (id INT, pt AS PROCTIME()) WITH (connector = 'datagen', 'rows-per-second' = '0',
           'fields.id.kind' = 'sequence', 'fields.id.start' = '1', 'fields.id.end' = '{last}');
         CREATE MATERIALIZED VIEW joined AS SELECT {select} FROM s JOIN r FOR SYSTEM_TIME AS OF s.pt ON {condition};"
    ))?;
    Ok(rows(&job))
}

pub const INPUT: &str = "CREATE TABLE t (k INT, v BIGINT, pt AS PROCTIME()) WITH (connector = 'memory');";

/// A job that stores each nonzero sum of what is [added](add).
pub fn totals(options: &str) -> String {
    format!(
        "{INPUT} CREATE TABLE totals (k INT PRIMARY KEY NOT ENFORCED, v BIGINT) WITH (format = 'raw', 'key-prefix' = 't:', {options});
         INSERT INTO totals SELECT k, sum(v) FROM t GROUP BY k HAVING sum(v) <> 0;"
    )
}

pub fn add(job: &Pipeline, k: i32, v: i64) {
    job.input("t").unwrap().push_rows(&[json!({"k": k, "v": v})]).unwrap();
}

/// Like [`until`], but shows the error of a job that fails.
#[track_caller]
pub fn while_running(job: &Pipeline, mut holds: impl FnMut() -> bool) {
    until("the job", || {
        assert!(!job.is_finished(), "{:?}", job.wait().err());
        holds()
    });
}

#[track_caller]
pub fn await_status(job: &Pipeline, text: &str) {
    while_running(job, || job.job().connectors().iter().any(|(.., status)| format!("{:?}", status.waits_for).contains(text)));
}

/// Returns all that the error holds.
#[track_caller]
pub fn assert_fails<T, E: Debug + Display>(result: Result<T, E>, code: &str, text: &str) -> String {
    let Err(error) = result else { panic!("expected {code}: {text}") };
    let shown = format!("{error} {error:?}");
    assert!(shown.contains(code) && shown.contains(text), "expected {code}: {text}, got {shown}");
    shown
}
