//! Watches jobs that run in this process. The tests of MySQL use it, too.

use std::fmt::{Debug, Display};
use std::time::{Duration, Instant};

use arrow::util::display::{ArrayFormatter, FormatOptions};
use tiderace_engine::Pipeline;
use tiderace_engine::embed::PipelineBuilder;

/// How long anything may take on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(120);

pub fn for_tests(builder: PipelineBuilder) -> PipelineBuilder {
    builder.cores(2).patience(TIMEOUT).setting("engine.tick", "20 ms").checkpoint_interval(Duration::from_millis(100))
}

pub fn rows(job: &Pipeline, view: &str) -> Vec<String> {
    let rows = job.rows(view).unwrap();
    let options = FormatOptions::new().with_null("NULL");
    let columns: Vec<_> = rows.columns().iter().map(|column| ArrayFormatter::try_new(column, &options).unwrap()).collect();
    let cells = |row| columns.iter().map(|column| column.value(row).to_string()).collect::<Vec<_>>();
    let mut lines: Vec<_> = (0..rows.num_rows()).map(|row| cells(row).join("|")).collect();
    lines.sort();
    lines
}

#[track_caller]
pub fn until<T: Debug>(mut look: impl FnMut() -> T, holds: impl Fn(&T) -> bool) {
    let since = Instant::now();
    let mut seen = look();
    while !holds(&seen) {
        assert!(since.elapsed() < TIMEOUT, "timeout; last seen: {seen:?}");
        std::thread::sleep(Duration::from_millis(20));
        seen = look();
    }
}

fn running(job: &Pipeline) -> &Pipeline {
    assert!(!job.is_finished(), "{:?}", job.wait().err());
    job
}

#[track_caller]
pub fn await_rows(job: &Pipeline, expected: &[impl AsRef<str>]) {
    let mut expected: Vec<_> = expected.iter().map(AsRef::as_ref).collect();
    expected.sort_unstable();
    until(|| (rows(running(job), "answer"), &expected), |(found, expected)| found == *expected);
}

#[track_caller]
pub fn await_status(job: &Pipeline, text: &str) {
    let waits = || running(job).job().connectors().iter().filter_map(|(.., status)| status.waits_for.clone()).collect::<String>();
    until(waits, |waits| waits.contains(text));
}

pub fn crash(job: Pipeline) {
    job.abort();
    drop(job.wait());
}

#[track_caller]
fn assert_error(error: impl Debug + Display, code: &str, text: &str) -> String {
    let shown = format!("{error} {error:?}");
    assert!(shown.contains(code) && shown.contains(text), "expected {code}: {text}, got {shown}");
    shown
}

#[track_caller]
pub fn await_failure(job: Pipeline, code: &str, text: &str) -> String {
    until(|| job.is_finished(), |is_finished| *is_finished);
    assert_error(job.wait().map(drop).unwrap_err(), code, text)
}

/// Returns all that the error holds.
#[track_caller]
pub fn assert_fails(job: PipelineBuilder, code: &str, text: &str) -> String {
    match job.start() {
        Ok(job) => await_failure(job, code, text),
        Err(error) => assert_error(error, code, text),
    }
}
