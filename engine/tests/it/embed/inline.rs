//! Inline pipelines. Most have the longest tick, and time out before it, so that no result can come from the clock.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use futures::FutureExt;
use serde_json::json;
use tiderace_engine::arrow::array::{ArrayRef, Int64Array, RecordBatch, TimestampSecondArray};
use tiderace_engine::embed::to_serde;
use tiderace_engine::error::Code;
use tiderace_engine::{InputBatch, Pipeline, PipelineBuilder, RustFunction, Subscription, TryPushError};

use crate::data::Rng;

const WINDOWS: &str = "SELECT sum(v) FROM TUMBLE(a, ts, INTERVAL '10' SECOND) GROUP BY window_start, window_end";

fn threaded(sql: &str) -> PipelineBuilder {
    let columns = "k BIGINT, v BIGINT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts";
    let tables = ["a", "b", "c"].map(|name| format!("CREATE TABLE {name} ({columns}) WITH ('connector' = 'memory');"));
    Pipeline::builder(&(tables.concat() + sql)).setting("engine.tick", "1 ms")
}

fn inline(sql: &str) -> PipelineBuilder {
    threaded(sql).inline().setting("engine.tick", "10 s").patience(Duration::from_secs(8))
}

fn start(builder: PipelineBuilder) -> (Pipeline, Subscription) {
    let pipeline = builder.start().unwrap_or_else(|e| panic!("{e}"));
    let changes = pipeline.results().unwrap();
    (pipeline, changes)
}

/// Rows of key, value and second.
fn rows(rows: &[[i64; 3]]) -> RecordBatch {
    let column = |at: usize| rows.iter().map(move |row| row[at]);
    let numbers = |at| Arc::new(Int64Array::from_iter_values(column(at))) as ArrayRef;
    let times = Arc::new(TimestampSecondArray::from_iter_values(column(2)));
    RecordBatch::try_from_iter([("k", numbers(0)), ("v", numbers(1)), ("ts", times)]).unwrap()
}

fn push(pipeline: &Pipeline, table: &str, row: [i64; 3]) {
    pipeline.input(table).unwrap().push(rows(&[row])).unwrap();
}

/// The changes that can be read without waiting.
fn ready(changes: &mut Subscription) -> String {
    std::iter::from_fn(|| changes.try_next()).map(|batch| batch.unwrap().to_string()).collect::<Vec<_>>().join("\n")
}

fn net(changes: &mut Subscription) -> BTreeMap<String, i64> {
    let mut weights = BTreeMap::new();
    for line in ready(changes).lines() {
        *weights.entry(line[2..].to_owned()).or_default() += if line.starts_with('+') { 1 } else { -1 };
    }
    weights.retain(|_, weight| *weight != 0);
    weights
}

#[test]
fn each_push_has_the_results_of_a_flushed_threaded_pipeline() {
    let queries = [
        ("SELECT k, v * 2 FROM a WHERE v > 2", true),
        ("SELECT k, max(v), count(DISTINCT v) FROM a GROUP BY k", true),
        ("SELECT a.k, a.v, b.v FROM a LEFT JOIN b ON a.k = b.k", true),
        ("SELECT a.k, sum(c.v) FROM a, b, c WHERE a.k = b.k AND b.v = c.k GROUP BY a.k", true),
        ("SELECT k, v FROM a ORDER BY v, k LIMIT 3", true),
        (WINDOWS, false),
        ("SELECT k, sum(v) OVER (PARTITION BY k ORDER BY ts) FROM a", false),
        ("SELECT a.v, b.v FROM a LEFT JOIN b ON a.k = b.k AND b.ts BETWEEN a.ts AND a.ts + INTERVAL '5' SECOND", false),
    ];

    for (seed, (sql, retracts)) in queries.into_iter().enumerate() {
        // In the second, ticks fall between and into the pushes.
        let builders = [inline(sql), threaded(sql).inline(), threaded(sql)];
        let mut all = builders.map(|builder| start(if retracts { builder.changelog("a") } else { builder }));
        let tables: Vec<_> = ["a", "b", "c"].into_iter().filter(|table| all[0].0.input(table).is_ok()).collect();

        let mut rng = Rng::new(seed as u64);
        let mut live = Vec::new();
        let mut results = 0;
        for second in 0..40 {
            let table = tables[rng.below(tables.len() as u64) as usize];
            let mut changed = vec![[rng.between(0, 4), rng.between(0, 6), second]];
            if table == "a" && retracts {
                changed.extend((live.len() > 4).then(|| live.swap_remove(rng.below(4) as usize)));
                live.push(changed[0]);
            }

            let batch = InputBatch::new(rows(&changed)).weights([1, -1][..changed.len()].to_vec());
            let [slow, fast, expected] = [0, 1, 2].map(|at| {
                let (pipeline, changes) = &mut all[at];
                pipeline.input(table).unwrap().push(batch.clone()).unwrap();
                if at == 2 {
                    pipeline.flush().unwrap();
                }
                net(changes)
            });
            assert_eq!((&slow, &fast), (&expected, &expected), "{sql}, second {second}");
            results += expected.len();
        }

        assert!(results > 2, "{sql}");
        let [slow, fast, expected] = all.map(|(pipeline, mut changes)| pipeline.finish().map(|_| net(&mut changes)).unwrap());
        assert_eq!((&slow, &fast), (&expected, &expected), "{sql}");
    }
}

#[test]
fn operators_run_on_the_thread_that_pushes() {
    let last = Arc::new(Mutex::new(None));
    let noted = last.clone();
    let note = RustFunction::scalar(move |arguments: &RecordBatch| {
        *noted.lock().unwrap() = Some(thread::current().id());
        Ok(arguments.column(0).clone())
    });
    let sql = "CREATE FUNCTION note(v BIGINT) RETURNS BIGINT IMMUTABLE LANGUAGE rust; SELECT k, note(max(v)) FROM a GROUP BY k";
    let (pipeline, _changes) = start(inline(sql).function("note", note));

    // The job's own thread takes a row if it happens to be running.
    let runs_here = |v: &i64| {
        push(&pipeline, "a", [0, *v, 0]);
        last.lock().unwrap().take() == Some(thread::current().id())
    };
    assert!((0..100).filter(runs_here).count() > 50);
}

#[test]
fn watermarks_idleness_and_the_end_close_windows_at_once() {
    let sql = format!("CREATE VIEW u AS SELECT * FROM a UNION ALL SELECT * FROM b; {}", WINDOWS.replace("(a,", "(u,"));
    let (pipeline, mut changes) = start(inline(&sql));
    let [a, b] = ["a", "b"].map(|table| pipeline.input(table).unwrap());
    a.push(rows(&[[0, 1, 1], [0, 2, 11], [0, 4, 21]])).unwrap();
    assert_eq!(ready(&mut changes), "");

    b.advance_watermark(10_000_000).unwrap();
    assert_eq!(ready(&mut changes), "+I[1]");
    b.idle().unwrap();
    assert_eq!(ready(&mut changes), "+I[2]");

    push(&pipeline, "a", [0, 100, 12]);
    assert_eq!(pipeline.progress().nodes.iter().map(|node| node.late_rows).sum::<u64>(), 1);

    b.close();
    push(&pipeline, "a", [0, 8, 31]);
    assert_eq!(ready(&mut changes), "+I[4]");

    a.close();
    assert_eq!(ready(&mut changes), "+I[8]");
    assert_eq!(a.push(rows(&[[0, 0, 0]])).unwrap_err().code, Code::InputClosed);
    pipeline.wait().unwrap();
}

#[test]
fn the_clock_closes_windows_without_a_call() {
    let sql = "CREATE TABLE t (v BIGINT, seen AS PROCTIME()) WITH ('connector' = 'memory');
        SELECT sum(v) FROM TUMBLE(t, seen, INTERVAL '0.05' SECOND) GROUP BY window_start, window_end";
    let (pipeline, mut changes) = start(threaded(sql).inline());
    pipeline.input("t").unwrap().push_rows(&[json!({"v": 3})]).unwrap();
    assert_eq!(changes.next().unwrap().unwrap().to_string(), "+I[3]");
}

#[test]
fn a_push_returns_the_error_of_its_rows() {
    let (pipeline, _changes) = start(inline("SELECT 6 / v FROM a"));
    for v in [0, 1] {
        assert_eq!(pipeline.input("a").unwrap().push(rows(&[[0, v, 0]])).unwrap_err().code, Code::DivisionByZero);
    }
    assert!(pipeline.refused_record().is_some());
    assert_eq!(pipeline.finish().unwrap_err().code, Code::DivisionByZero);
}

#[test]
fn a_full_subscription_holds_up_the_next_push() {
    let builder = inline("SELECT a.v, b.v FROM a JOIN b ON a.k = b.k").output_bytes(1);
    let (pipeline, mut changes) = start(builder.patience(Duration::from_millis(100)));
    let many = rows(&(0..200).map(|v| [0, v, 0]).collect::<Vec<_>>());
    let [a, b] = ["a", "b"].map(|table| pipeline.input(table).unwrap());
    a.push(many.clone()).unwrap();
    b.push(many.clone()).unwrap();
    assert!(matches!(a.try_push(many.clone()), Err(TryPushError::Full(_))));
    assert!(a.push(many.clone()).unwrap_err().message.contains("`result1` is full"));

    let mut pushing = Box::pin(a.push_async(many.slice(0, 1)));
    assert!(pushing.as_mut().now_or_never().is_none());
    let mut count = || std::iter::from_fn(|| changes.try_next()).map(|batch| batch.unwrap().rows.num_rows()).sum::<usize>();
    assert_eq!(count(), 200 * 200);

    pushing.now_or_never().unwrap().unwrap();
    assert_eq!(count(), 200);
}

#[test]
fn threads_push_and_read_views_side_by_side() {
    let pipeline = inline("CREATE MATERIALIZED VIEW n AS SELECT k, count(*) AS n FROM a GROUP BY k").start().unwrap();
    let feed = |k: i64| {
        for n in [100, 200, 300] {
            for _ in 0..100 {
                push(&pipeline, "a", [k, 0, 0]);
            }
            let counts: Vec<serde_json::Value> = to_serde(&pipeline.rows("n").unwrap()).unwrap();
            assert!(counts.contains(&json!({"k": k, "n": n})), "{counts:?}");
        }
    };

    thread::scope(|scope| {
        for k in 0..3 {
            scope.spawn(move || feed(k));
        }
    });

    assert_eq!(pipeline.query("SELECT k FROM n WHERE n = 300").unwrap().num_rows(), 3);
}

#[test]
fn checkpoints_resume_in_either_mode() {
    let folder = tempfile::tempdir().unwrap();
    let sql = "SELECT max(v), count(*) FROM a GROUP BY k";

    let mut durable = 0;
    for is_inline in [true, true, false, true] {
        let builder = threaded(sql).checkpoints(folder.path()).checkpoint_interval(Duration::from_millis(10));
        let (pipeline, mut changes) = start(if is_inline { builder.inline() } else { builder });
        let from: i64 = pipeline.input("a").unwrap().resumed_from().unwrap().unwrap_or(0);
        assert!(from >= durable);

        durable = from + if is_inline { 300 } else { 3 };
        for n in from + 1..durable + 10 {
            push(&pipeline, "a", [0, n, 0]);
            if !is_inline {
                pipeline.flush().unwrap();
            }
            assert!(ready(&mut changes).ends_with(&format!("[{n}, {n}]")), "row {n}");
            if n == durable {
                pipeline.checkpoint().unwrap();
            }
        }
    }
}

#[test]
fn a_stop_keeps_open_windows_and_closed_inputs() {
    let folder = tempfile::tempdir().unwrap();
    let builder = inline(&format!("{WINDOWS}; SELECT v FROM b")).checkpoints(folder.path());
    let (pipeline, mut changes) = start(builder.clone());
    pipeline.input("b").unwrap().close();
    push(&pipeline, "a", [0, 5, 1]);
    pipeline.stop().unwrap();
    assert_eq!(ready(&mut changes), "");

    drop(pipeline);
    let (pipeline, mut changes) = start(builder.clone());
    push(&pipeline, "a", [0, 1, 11]);
    assert_eq!(ready(&mut changes), "+I[5]");

    pipeline.finish().unwrap();
    drop(pipeline);
    start(builder).0.wait().unwrap();
}

#[test]
fn lookups_and_sinks_have_their_threads() {
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("names"), "1,one\n").unwrap();

    let file = |name| {
        let options = format!("'connector' = 'filesystem', 'format' = 'csv', 'path' = '{}'", folder.path().join(name).display());
        format!("CREATE TABLE {name} (k BIGINT, name STRING) WITH ({options});")
    };
    let query = "SELECT a.v, n.name FROM a JOIN names FOR SYSTEM_TIME AS OF PROCTIME() AS n ON a.k = n.k";
    let (pipeline, mut changes) =
        start(inline(&format!("{} {} {query}; INSERT INTO copies {query}", file("names"), file("copies"))));
    for v in 0..200 {
        push(&pipeline, "a", [1, v, 0]);
        assert_eq!(ready(&mut changes), format!("+I[{v}, one]"));
    }
    pipeline.finish().unwrap();

    let written = std::fs::read_dir(folder.path().join("copies")).unwrap().next().unwrap().unwrap().path();
    assert_eq!(std::fs::read_to_string(written).unwrap().lines().count(), 200);
}

#[test]
fn what_one_caller_cannot_run_is_refused() {
    let folder = tempfile::tempdir().unwrap();
    for (builder, reason) in [
        (inline(WINDOWS).cores(2).checkpoints(folder.path()), "have 2 cores"),
        (inline(WINDOWS).pin(true), "be pinned"),
        (inline(WINDOWS).setting("state.directory", folder.path().to_string_lossy()), "have a 'state.directory'"),
        (inline("CREATE TABLE g (v INT) WITH ('connector' = 'datagen'); SELECT v FROM g"), "read `g`"),
    ] {
        let error = builder.start().unwrap_err().to_string();
        assert!(error.contains(&format!("an inline pipeline cannot {reason}")), "{error}");
    }
}
