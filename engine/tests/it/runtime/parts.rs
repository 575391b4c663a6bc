//! Resumable operator calls: a few rows that expand to many neither exhaust memory nor block other work.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use arrow::array::{ArrayRef, ListArray, RecordBatch, StringArray, TimestampMicrosecondArray};
use arrow::datatypes::{Int64Type, SchemaRef};
use tiderace_engine::batch::{DeltaBatch, rows_bytes};
use tiderace_engine::connect::memory::MemoryInput;
use tiderace_engine::connect::{ChangelogMode, Changes, CoreInit, Ring, Sink, SinkWriter};
use tiderace_engine::error::Result;
use tiderace_engine::ids::Epoch;
use tiderace_engine::operators::{EpochMark, OpCx, Operator, Output, PORT_MAIN, Port, Progress, SLICE_BYTES, SLICE_ROWS};
use tiderace_engine::plan::Planner;
use tiderace_engine::runtime::graph::{Graph, Role};
use tiderace_engine::runtime::{Job, JobOptions};

use super::support::{Build, Collect, Endless, Script, ended, eventually, local, options, pairs};

/// A sink's total rows, and the most rows and bytes it received at once.
#[derive(Clone, Debug, Default)]
struct Largest(Arc<Mutex<(usize, usize, usize)>>);

impl Sink for Largest {
    fn accepts(&self, _mode: ChangelogMode) -> bool {
        true
    }
    fn ring(&self) -> Ring {
        Ring::Core
    }
    fn open(&self, _init: CoreInit, _schema: SchemaRef, _mode: ChangelogMode) -> Result<Box<dyn SinkWriter>> {
        Ok(Box::new(self.clone()))
    }
}

impl SinkWriter for Largest {
    fn write(&mut self, _epoch: Epoch, changes: &Changes) -> Result<()> {
        let mut seen = self.0.lock().unwrap();
        let rows = changes.rows.num_rows();
        *seen = (seen.0 + rows, seen.1.max(rows), seen.2.max(rows_bytes(&changes.rows)));
        Ok(())
    }
    fn end_epoch(&mut self, _epoch: Epoch) -> Result<()> {
        Ok(())
    }
    fn finish(&mut self) -> Result<()> {
        Ok(())
    }
}

/// The graph of `sql`, with its only sink replaced by `sink`.
fn with_sink(sql: &str, sink: &Largest) -> Graph {
    let mut graph = Planner::new().plan(sql).unwrap_or_else(|e| panic!("{e}")).graph;
    for node in &mut graph.nodes {
        if let Role::Sink(spec) = &mut node.role {
            spec.sink = Arc::new(sink.clone());
        }
    }
    graph
}

#[test]
fn a_row_that_gives_many_wide_ones_comes_out_in_parts() {
    const TEXT_BYTES: usize = 256 << 10;

    let lists = [vec![Some(1); 3], vec![Some(2); 200], vec![Some(3); 40_000]].map(Some);
    let lists: ArrayRef = Arc::new(ListArray::from_iter_primitive::<Int64Type, _, _>(lists));
    let texts: ArrayRef = Arc::new(StringArray::from(vec!["a".to_owned(), "b".repeat(TEXT_BYTES), "c".to_owned()]));
    let rows = RecordBatch::try_from_iter_with_nullable([("name", texts, true), ("tags", lists, true)]).unwrap();
    let input = MemoryInput::new(rows.schema(), vec![DeltaBatch::append(rows)]).unwrap();
    let registered = input.register("parts-in").unwrap();
    let sink = Largest::default();
    let graph = with_sink(
        "CREATE TABLE t (name STRING, tags ARRAY<BIGINT>) WITH ('connector' = 'memory', 'name' = 'parts-in');
         CREATE TABLE o (name STRING, tag BIGINT) WITH ('connector' = 'blackhole');
         INSERT INTO o SELECT name, tag FROM t CROSS JOIN UNNEST(tags) AS u (tag);",
        &sink,
    );

    let report = ended(&Job::start(graph, JobOptions { pin: false, ..JobOptions::default() })).unwrap();
    drop(registered);

    let (rows, most_rows, most_bytes) = *sink.0.lock().unwrap();
    assert_eq!(rows, 40_203, "{:#?}", report.progress.nodes);
    assert!(most_rows <= SLICE_ROWS && most_bytes <= SLICE_BYTES + TEXT_BYTES, "{most_rows} rows, {most_bytes} bytes at once");
}

#[test]
fn a_row_in_thousands_of_windows_comes_out_in_parts() {
    let times: ArrayRef = Arc::new(TimestampMicrosecondArray::from_iter_values((0..40).map(|i| i * 1_000_000)));
    let rows = RecordBatch::try_from_iter_with_nullable([("ts", times, true)]).unwrap();
    let input = MemoryInput::new(rows.schema(), vec![DeltaBatch::append(rows)]).unwrap();
    let registered = input.register("windows-in").unwrap();
    let sink = Largest::default();
    let graph = with_sink(
        "CREATE TABLE t (ts TIMESTAMP(3), WATERMARK FOR ts AS ts) WITH ('connector' = 'memory', 'name' = 'windows-in');
         CREATE TABLE o (ts TIMESTAMP(3), ws TIMESTAMP(3)) WITH ('connector' = 'blackhole');
         INSERT INTO o SELECT ts, window_start FROM TABLE(HOP(TABLE t, DESCRIPTOR(ts), INTERVAL '1' SECOND, INTERVAL '1' HOUR));",
        &sink,
    );
    ended(&Job::start(graph, JobOptions { pin: false, ..JobOptions::default() })).unwrap();
    drop(registered);

    let (rows, most_rows, _) = *sink.0.lock().unwrap();
    assert_eq!(rows, 40 * 3600);
    assert!(most_rows <= SLICE_ROWS, "{most_rows} rows at once");
}

/// Emits a row a thousand times, once per call.
struct Drops {
    left: usize,
    /// The other path's progress at the first call and at the last.
    others: Arc<AtomicUsize>,
    met: Arc<Mutex<(usize, usize)>>,
}

impl Operator for Drops {
    fn on_delta(&mut self, _port: Port, _batch: DeltaBatch, _cx: &mut OpCx<'_>, _out: &mut Output) -> Result<()> {
        Ok(())
    }
    fn on_part(&mut self, _port: Port, rest: &mut DeltaBatch, _cx: &mut OpCx<'_>, out: &mut Output) -> Result<Progress> {
        let others = self.others.load(Ordering::SeqCst);
        let mut met = self.met.lock().unwrap();
        *met = (if self.left == 1_000 { others } else { met.0 }, others);
        out.emit(PORT_MAIN, pairs(&[((1, 1), 1)]));
        self.left -= 1;
        if self.left > 0 {
            return Ok(Progress::More);
        }

        drop(rest.take());
        Ok(Progress::Done)
    }
    fn on_mark(&mut self, _mark: &EpochMark, _cx: &mut OpCx<'_>, _out: &mut Output) -> Result<Progress> {
        assert_eq!(self.left, 0, "the mark comes behind all that the rows before it give");
        Ok(Progress::Done)
    }
}

#[test]
fn a_batch_in_many_parts_does_not_stop_the_core() {
    let mut build = Build::default();
    let source = build.source("in", Script { stays: true, ..Script::new(vec![vec![pairs(&[((1, 1), 1)])]]) }, None);
    let mut other_sink = Collect::new(Ring::Core);
    let met = Arc::new(Mutex::new((0, 0)));
    other_sink.counts_only = true;

    let others = other_sink.rows.clone();
    let writes = met.clone();
    let drops =
        build.operator("drops", vec![local(source)], move |_| Drops { left: 1_000, others: others.clone(), met: writes.clone() });
    let sink = Collect::new(Ring::Core);
    build.sink("out", drops, &sink, ChangelogMode::Append, vec![]);

    let other = build.source("other", Endless::new(Ring::Core), None);
    build.sink("out other", other, &other_sink, ChangelogMode::Append, vec![]);

    let job = Job::start(build.graph, options(1));
    eventually("all parts are through", || sink.rows.load(Ordering::SeqCst) == 1_000 || job.is_finished());
    job.stop();
    ended(&job).unwrap();

    let (first, last) = *met.lock().unwrap();
    assert!(last > first + 10_000, "the other path went on in between: {first} to {last}");
}
