//! Tests by SQL against a real broker, which they start on this machine (`e2e/services/kafka.sh`).
#![allow(clippy::unwrap_used, reason = "tests")]

mod broker;
mod changes;
mod displaced_rows;
mod exactly_once;
mod fencing;
#[path = "../../../../tests/it/worker_connectors/group.rs"]
mod group;
mod held;
mod hints;
mod hybrid;
mod login;
mod moved_keys;
mod offsets;
mod process;
#[path = "../../../../tests/it/worker_connectors/proxy.rs"]
mod proxy;
mod readers;
mod reading;
mod repeats;
mod rescale;
mod resync;
#[path = "../../../../tests/it/worker_connectors/sink_suite.rs"]
mod sink_suite;
mod statements;
pub mod steps;
mod topics;
mod two_brokers;
mod watermarks;
mod workers;
mod writing;

use std::hash::{BuildHasher, RandomState};
use std::path::Path;
use std::time::{Duration, Instant};

use arrow::util::display::{ArrayFormatter, FormatOptions};
use tiderace_engine::{Pipeline, PipelineBuilder};

use crate::connect::{ConnectorStatus, Connectors};
use crate::error::Diagnostic;

const TEST_TIMEOUT: Duration = Duration::from_secs(300);
const BOUNDED: &str = "'scan.bounded.mode' = 'latest-offset'";

fn connectors() -> Connectors {
    tiderace_schemas::register(crate::register(Connectors::default()))
}

fn job(sql: &str) -> PipelineBuilder {
    Pipeline::builder(sql).connectors(connectors()).setting("engine.tick", "25 ms").patience(TEST_TIMEOUT)
}

/// A job with checkpoints.
fn kept(sql: &str, directory: &Path) -> PipelineBuilder {
    job(sql).checkpoints(directory).checkpoint_interval(Duration::from_millis(100))
}

#[track_caller]
fn until(mut is_so: impl FnMut() -> bool) {
    let since = Instant::now();
    while !is_so() {
        assert!(since.elapsed() < TEST_TIMEOUT, "timed out waiting for a condition");
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// The rows of the view `v`, sorted, with blanks between their values.
fn view(pipeline: &Pipeline) -> Vec<String> {
    let rows = pipeline.rows("v").unwrap();
    let options = FormatOptions::new().with_null("NULL");
    let columns: Vec<_> = rows.columns().iter().map(|column| ArrayFormatter::try_new(column, &options).unwrap()).collect();
    sorted(
        (0..rows.num_rows()).map(|row| columns.iter().map(|column| column.value(row).to_string()).collect::<Vec<_>>().join(" ")),
    )
}

/// The final rows of a query over bounded tables.
fn select(tables: &str, query: &str, cores: usize) -> Vec<String> {
    let pipeline = job(&format!("{tables} CREATE MATERIALIZED VIEW v AS {query};")).cores(cores).start().unwrap();
    ended(&pipeline).unwrap();
    view(&pipeline)
}

fn ended(pipeline: &Pipeline) -> Result<(), Diagnostic> {
    until(|| pipeline.job().is_settled());
    pipeline.wait().map(drop)
}

fn run(job: PipelineBuilder) -> Result<(), Diagnostic> {
    ended(&job.start().map_err(|mut errors| errors.0.remove(0))?)
}

fn status(pipeline: &Pipeline, table: &str) -> ConnectorStatus {
    assert!(!pipeline.is_finished(), "{:?}", pipeline.wait().err());
    pipeline.job().connectors().into_iter().find(|(_, name, _)| name == table).unwrap().2
}

fn sorted(texts: impl IntoIterator<Item = String>) -> Vec<String> {
    let mut texts = Vec::from_iter(texts);
    texts.sort();
    texts
}

/// `{"n":…}` of each number, sorted as texts.
fn numbers(range: std::ops::Range<i64>) -> Vec<String> {
    sorted(range.map(|n| format!("{{\"n\":{n}}}")))
}

fn find(bytes: &[u8], part: &[u8]) -> Option<usize> {
    bytes.windows(part.len()).position(|window| window == part)
}

fn random(below: u64) -> u64 {
    RandomState::new().hash_one(0) % below
}
