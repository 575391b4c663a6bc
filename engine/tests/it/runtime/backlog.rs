//! A backlog of slow rows: little of it is queued, all of it is counted, and it delays neither checkpoints nor a stop.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use arrow::datatypes::SchemaRef;
use serde_json::Value;
use tiderace_engine::batch::DeltaBatch;
use tiderace_engine::connect::{
    ChangelogMode, ConnectorStatus, CoreInit, NoRows, PlannedSource, Position, Resumable, Ring, SourceBatch, SourceCapabilities,
    SourceEvent, SourcePoll, SourceReader,
};
use tiderace_engine::error::Result;
use tiderace_engine::ids::SplitId;
use tiderace_engine::operators::{EpochMark, OpCx, Operator, Output, PORT_MAIN, Port, Progress};
use tiderace_engine::runtime::graph::{Input, Role, Route, SourceSpec};
use tiderace_engine::runtime::{Job, JobOptions};

use super::support::{Build, Collect, Map, ended, eventually, local, options, pair_schema, pairs, to_pairs};
use crate::recovery::checkpoints;
use crate::workers::completed;

const ROWS: u64 = 1 << 40;
/// The time that a slow row takes.
const ROW_TIME: Duration = Duration::from_micros(200);
/// Five seconds of slow rows. Any one queue has room for ten times as many.
const QUEUED_ROWS_MAX: u64 = 25_000;

/// The numbers from 0, which the last core reads as fast as it can.
#[derive(Clone, Debug, Default)]
struct Numbers {
    next: Arc<AtomicU64>,
    is_open: bool,
}

impl Numbers {
    fn read(&self) -> u64 {
        self.next.load(Ordering::SeqCst)
    }
}

impl PlannedSource for Numbers {
    fn schema(&self) -> SchemaRef {
        pair_schema()
    }
    fn declare<'a>(&'a self, capabilities: &mut SourceCapabilities<'a>) {
        capabilities.is_append_only = true;
        capabilities.can_drop_read_ahead = true;
        capabilities.resumable = Some(self);
    }
    fn open(&self, init: CoreInit) -> Result<Box<dyn SourceReader>> {
        Ok(if usize::from(init.core.0) + 1 == init.cores { Box::new(self.clone()) } else { Box::new(NoRows) })
    }
    fn status(&self) -> ConnectorStatus {
        ConnectorStatus { behind: Some(ROWS - self.read()), ..ConnectorStatus::default() }
    }
}

impl Resumable for Numbers {
    fn redistribute(&self, positions: &[Position], _cores: usize, _workers: usize) -> Result<Vec<Position>> {
        Ok(positions.to_vec())
    }
}

impl SourceReader for Numbers {
    fn poll(&mut self, rows_max: usize, out: &mut Vec<SourceEvent>) -> Result<SourcePoll> {
        let split = SplitId(0);
        out.extend((!std::mem::replace(&mut self.is_open, true)).then_some(SourceEvent::SplitOpened(split)));

        let first = self.next.fetch_add(rows_max as u64, Ordering::SeqCst) as i64;
        let numbers = (first..first + rows_max as i64).map(|number| ((number, 0), 1));
        let DeltaBatch { rows, weights } = pairs(&Vec::from_iter(numbers));
        out.push(SourceEvent::Rows(SourceBatch { split, rows, weights, rejected: Vec::new() }));
        Ok(SourcePoll::More)
    }
    fn position(&mut self, changed: &mut Vec<(u64, Value)>) {
        changed.push((0, self.read().into()));
    }
    fn resume(&mut self, position: &Position) -> Result<()> {
        self.next.store(position[&0].as_u64().unwrap(), Ordering::SeqCst);
        Ok(())
    }
}

/// Takes time for each row, and checks that it gets each number once.
#[derive(Clone, Default)]
struct Slow {
    done: Arc<AtomicU64>,
    is_fast: Arc<AtomicBool>,
}

impl Slow {
    fn done(&self) -> u64 {
        self.done.load(Ordering::SeqCst)
    }
}

impl Operator for Slow {
    fn on_delta(&mut self, _port: Port, batch: DeltaBatch, _cx: &mut OpCx<'_>, out: &mut Output) -> Result<()> {
        assert_eq!(to_pairs(&batch.rows)[0].0 as u64, self.done());
        if !self.is_fast.load(Ordering::SeqCst) {
            std::thread::sleep(ROW_TIME * batch.num_rows() as u32);
        }
        self.done.fetch_add(batch.num_rows() as u64, Ordering::SeqCst);
        out.emit(PORT_MAIN, batch);
        Ok(())
    }
    fn on_mark(&mut self, _mark: &EpochMark, _cx: &mut OpCx<'_>, _out: &mut Output) -> Result<Progress> {
        Ok(Progress::Done)
    }
}

/// Starts a job in which a fast operator on the reading core passes all rows to `slow` on core 0.
fn start(numbers: &Numbers, slow: &Slow, options: JobOptions) -> Job {
    let mut build = Build::default();
    let spec = SourceSpec { source: Arc::new(numbers.clone()), chain: None, watermark: None };
    let source = build.node("in", Role::Source(spec), Vec::new(), pair_schema());
    let fast = build.operator("fast", vec![local(source)], |_| Map(Some));

    let slow = slow.clone();
    let slow = build.operator("slow", vec![Input { from: fast, port: PORT_MAIN, route: Route::Single }], move |_| slow.clone());
    let sink = Collect { counts_only: true, ..Collect::new(Ring::Core) };
    build.sink("out", slow, &sink, ChangelogMode::Append, vec![]);
    Job::start(build.graph, options)
}

#[test]
fn without_checkpoints_few_slow_rows_are_read_ahead_and_a_stop_processes_all_of_them() {
    for cores in [1, 2] {
        let numbers = Numbers::default();
        let slow = Slow::default();
        let job = start(&numbers, &slow, options(cores));
        eventually("rows are processed", || slow.done() > 3_000);
        assert!(numbers.read() < slow.done() + QUEUED_ROWS_MAX, "{cores} cores have read {} rows", numbers.read());

        job.stop();
        ended(&job).unwrap();
        assert_eq!(slow.done(), numbers.read());
    }
}

#[test]
fn checkpoints_complete_between_slow_rows() {
    let folder = tempfile::tempdir().unwrap();
    let slow = Slow::default();
    let job = start(&Numbers::default(), &slow, JobOptions { checkpoints: Some(checkpoints(folder.path(), "")), ..options(1) });
    eventually("checkpoints complete", || completed(&job) >= 3 || slow.done() > 2 * QUEUED_ROWS_MAX);
    assert!(completed(&job) >= 3, "{} checkpoints in {} rows", completed(&job), slow.done());
}

#[test]
fn a_stop_leaves_rows_that_have_turned_slow_to_the_next_run_and_they_count_as_backlog() {
    let folder = tempfile::tempdir().unwrap();
    let numbers = Numbers::default();
    let slow = Slow::default();

    // Small lanes, so that rows wait only in the reader's queue.
    let checkpoints = Some(checkpoints(folder.path(), ""));
    let options = JobOptions { checkpoints, edge_bytes_max: 1, poll_rows: 1024, ..options(1) };
    slow.is_fast.store(true, Ordering::SeqCst);
    let job = start(&numbers, &slow, options.clone());
    eventually("the job is fast", || slow.done() > 500_000);

    slow.is_fast.store(false, Ordering::SeqCst);
    eventually("the reader is far ahead", || numbers.read() > slow.done() + 15_000);
    job.stop();
    ended(&job).unwrap();

    let done = slow.done();
    assert!(done < numbers.read());
    assert_eq!(job.connectors()[0].2.behind, Some(ROWS - done));

    slow.is_fast.store(true, Ordering::SeqCst);
    let job = start(&Numbers::default(), &slow, options);
    eventually("the next run goes on", || slow.done() > done || job.is_finished());
    job.stop();
    ended(&job).unwrap();
}
