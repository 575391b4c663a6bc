//! Embedded pipelines: input, output, and what remains after they end or are killed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::executor::block_on;
use serde::{Deserialize, Serialize};
use tiderace_engine::arrow::array::{ArrayRef, Int32Array, Int64Array, RecordBatch, StringArray, TimestampMillisecondArray};
use tiderace_engine::connect::RowKind;
use tiderace_engine::embed::to_serde;
use tiderace_engine::error::Code;
use tiderace_engine::{Input, InputBatch, Pipeline, Subscription, TryPushError};

use crate::data::Rng;

#[path = "../../examples/after_a_crash.rs"]
mod after_a_crash;
#[path = "../../examples/changes.rs"]
mod changes;
#[path = "../../examples/current_rows.rs"]
mod current_rows;
mod inline;

#[test]
fn the_examples_run() {
    // The examples check their own output.
    changes::main().unwrap();
    current_rows::main().unwrap();
    after_a_crash::main().unwrap();
}

const ORDERS: &str = "CREATE TABLE orders (customer STRING NOT NULL, amount BIGINT) WITH ('connector' = 'memory');";

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Order {
    customer: String,
    amount: Option<i64>,
}

fn order(customer: &str, amount: i64) -> Order {
    Order { customer: customer.to_owned(), amount: Some(amount) }
}

fn start(sql: &str, cores: usize) -> Pipeline {
    Pipeline::builder(&format!("SET 'engine.tick' = '5 ms'; {ORDERS} {sql}"))
        .cores(cores)
        .start()
        .unwrap_or_else(|e| panic!("{e}"))
}

fn lines(changes: Subscription) -> Vec<String> {
    changes.flat_map(|batch| batch.unwrap().to_string().lines().map(str::to_owned).collect::<Vec<_>>()).collect()
}

#[test]
fn rows_go_in_and_changes_come_out() {
    fn is_shared<T: Send + Sync>() {}

    is_shared::<Pipeline>();
    is_shared::<Input>();
    is_shared::<Subscription>();

    for cores in [1, 3] {
        let pipeline = start("SELECT customer, sum(amount) AS total FROM orders GROUP BY customer", cores);
        let mut changes = pipeline.results().unwrap();
        let orders = pipeline.input("ORDERS").unwrap();
        orders.push_rows(&[order("ann", 5), order("bob", 1), order("ann", 7)]).unwrap();
        pipeline.flush().unwrap();

        let mut first = Vec::new();
        while let Some(batch) = changes.try_next() {
            first.extend(batch.unwrap().to_serde::<BTreeMap<String, serde_json::Value>>().unwrap());
        }

        let mut shown: Vec<_> = first.iter().map(|(kind, row)| format!("{} {}", kind.short(), row["total"])).collect();
        shown.sort();
        assert_eq!(shown, ["+I 1", "+I 12"], "what was pushed before flush() is there behind it");

        orders.push_rows(&[order("ann", -2)]).unwrap();
        pipeline.finish().unwrap();
        assert_eq!(lines(changes), ["-U[ann, 12]", "+U[ann, 10]"]);
        assert_eq!(orders.push_rows(&[order("ann", 1)]).unwrap_err().code, Code::InputClosed);
        assert!(pipeline.is_finished());
    }
}

#[test]
fn views_hold_what_was_pushed_before_they_are_asked() {
    let sql = "CREATE MATERIALIZED VIEW totals AS SELECT customer, sum(amount) AS total FROM orders GROUP BY customer";
    let pipeline = start(sql, 2);
    let orders = pipeline.input("orders").unwrap();

    let mut sum = 0;
    for n in 1..20 {
        orders.push_rows(&[order("ann", n), order("bob", 1)]).unwrap();
        sum += n;
        let rows: Vec<BTreeMap<String, serde_json::Value>> = to_serde(&pipeline.rows("totals").unwrap()).unwrap();
        let total = |customer: &str| rows.iter().find(|row| row["customer"] == customer).map(|row| row["total"].clone());
        assert_eq!((rows.len(), total("ann"), total("bob")), (2, Some(sum.into()), Some(n.into())));
    }

    // Also from inside an async runtime, and when the job has ended.
    let first = || block_on(async { pipeline.query("SELECT customer FROM totals ORDER BY total DESC LIMIT 1") }).unwrap();
    assert_eq!(to_serde::<BTreeMap<String, String>>(&first()).unwrap()[0]["customer"], "ann");

    pipeline.stop().unwrap();
    assert_eq!(first().num_rows(), 1);
    assert_eq!(pipeline.rows("none").unwrap_err().code, Code::UnknownView);
    assert_eq!(pipeline.query("SELECT nothing FROM totals").unwrap_err().code, Code::UnknownColumn);
}

#[test]
fn batches_are_taken_by_name_and_refused_with_both_types() {
    let sql = "CREATE TABLE t (id BIGINT NOT NULL, name STRING, at TIMESTAMP(3)) WITH ('connector' = 'memory'); SELECT name, id, at FROM t";
    let pipeline = Pipeline::start(sql).unwrap();
    let changes = pipeline.results().unwrap();
    let t = pipeline.input("t").unwrap();
    let ids: ArrayRef = Arc::new(Int64Array::from(vec![1]));
    let names: ArrayRef = Arc::new(StringArray::from(vec!["a"]));
    let times: ArrayRef = Arc::new(TimestampMillisecondArray::from(vec![1500]));

    let batch = |columns: &[(&str, &ArrayRef)]| {
        RecordBatch::try_from_iter_with_nullable(columns.iter().map(|(name, values)| (*name, (*values).clone(), true))).unwrap()
    };
    t.push(batch(&[("at", &times), ("name", &names), ("id", &ids)])).unwrap();

    let refused = |columns: &[(&str, &ArrayRef)]| {
        let error = t.push(batch(columns)).unwrap_err();
        assert_eq!(error.code, Code::UnsupportedSchema);
        error.to_string()
    };

    let small: ArrayRef = Arc::new(Int32Array::from(vec![1]));
    let none: ArrayRef = Arc::new(Int64Array::from(vec![None]));
    let text = refused(&[("id", &small), ("name", &names), ("at", &times)]);
    assert!(text.contains("column `id` is BIGINT, but the rows have INT"), "{text}");

    let text = refused(&[("id", &ids), ("nam", &names), ("at", &times)]);
    assert!(text.contains("no column `name`") && text.contains("id, nam, at"), "{text}");
    let text = refused(&[("id", &ids), ("name", &names), ("at", &times), ("more", &ids)]);
    assert!(text.contains("have a column `more`"), "{text}");

    let text = refused(&[("id", &none), ("name", &names), ("at", &times)]);
    assert!(text.contains("`id` is NOT NULL, but row 0"), "{text}");
    let text = t.push_rows(&[BTreeMap::from([("id", "x")])]).unwrap_err().to_string();
    assert!(text.contains("table `t`") && text.contains("id BIGINT"), "{text}");

    let text = t.push_rows(&[BTreeMap::from([("id", 1), ("typo", 2)])]).unwrap_err().to_string();
    assert!(text.contains("typo"), "{text}");
    pipeline.finish().unwrap();
    assert_eq!(lines(changes), ["+I[a, 1, 1970-01-01 00:00:01.500]"], "what was refused left nothing");
}

#[test]
fn names_that_are_not_there_are_told_with_those_that_are() {
    let pipeline =
        start("CREATE TABLE out (n BIGINT) WITH ('connector' = 'memory'); INSERT INTO out SELECT amount FROM orders", 1);
    let error = pipeline.input("order").unwrap_err();
    assert!(error.code == Code::UnknownTable && error.to_string().contains("available: orders"), "{error}");

    let error = pipeline.subscribe("result1").unwrap_err();
    assert!(error.code == Code::UnknownTable && error.to_string().contains("available: out"), "{error}");
    assert_eq!(pipeline.results().unwrap_err().code, Code::UnknownTable);

    let _first = pipeline.subscribe("out").unwrap();
    assert_eq!(pipeline.subscribe("out").unwrap_err().code, Code::OutputTaken);
    assert_eq!(pipeline.checkpoint().unwrap_err().code, Code::InvalidConfig);
}

#[test]
fn errors_in_the_sql_have_their_place_in_the_programs_text() {
    let schema = RecordBatch::try_from_iter([("n", Arc::new(Int64Array::from(vec![1])) as ArrayRef)]).unwrap().schema();
    let sql = "SELECT m FROM numbers";
    let errors = Pipeline::builder(sql).table("numbers", schema).start().unwrap_err();
    let span = errors.0[0].span.unwrap();
    assert_eq!((errors.0[0].code, &sql[span.start..span.end]), (Code::UnknownColumn, "m"));
}

#[test]
fn tables_can_be_made_of_batches() {
    let numbers =
        |values: Vec<i64>| RecordBatch::try_from_iter([("my number", Arc::new(Int64Array::from(values)) as ArrayRef)]).unwrap();
    let pipeline = Pipeline::builder("SELECT sum(`my number`), count(*) FROM numbers")
        .batches("numbers", vec![numbers(vec![1, 2]), numbers(vec![4])])
        .start()
        .unwrap();
    let changes = pipeline.results().unwrap();
    pipeline.wait().unwrap();

    // An epoch may end before the last batch.
    let lines = lines(changes);
    assert!(matches!(lines.last().unwrap().as_str(), "+I[7, 3]" | "+U[7, 3]"), "{lines:?}");
}

#[test]
fn rows_can_be_retracted_where_the_program_said_so() {
    let sql = format!(
        "{ORDERS} CREATE TABLE fixed (n BIGINT) WITH ('connector' = 'memory');
         CREATE MATERIALIZED VIEW best AS SELECT max(amount) AS most, count(*) AS n FROM orders;
         SELECT n FROM fixed"
    );

    let pipeline = Pipeline::builder(&sql).changelog("orders").cores(2).start().unwrap();
    let orders = pipeline.input("orders").unwrap();
    let best = || to_serde::<BTreeMap<String, i64>>(&pipeline.rows("best").unwrap()).unwrap().remove(0);
    orders.push_rows(&[order("a", 5), order("b", 9)]).unwrap();
    assert_eq!((best()["most"], best()["n"]), (9, 2));

    let update = orders.batch(&[order("b", 9), order("b", 2)]).unwrap();
    orders.push(InputBatch::new(update.clone()).weights(vec![-1, 1])).unwrap();
    assert_eq!((best()["most"], best()["n"]), (5, 2));

    for weights in [vec![1], vec![0, 1]] {
        assert_eq!(orders.push(InputBatch::new(update.clone()).weights(weights)).unwrap_err().code, Code::InvalidArgument);
    }

    let fixed = pipeline.input("fixed").unwrap();
    let row = fixed.batch(&[BTreeMap::from([("n", 1)])]).unwrap();
    let error = fixed.push(InputBatch::new(row).weights(vec![-1])).unwrap_err();
    assert!(error.to_string().contains(".changelog(\"fixed\")"), "{error}");
}

/// Nobody reads: everything in between fills up, and `push` would wait.
#[test]
fn a_program_that_is_too_fast_is_held_back_and_loses_nothing() {
    let sql = format!("SET 'engine.tick' = '5 ms'; {ORDERS} SELECT customer, amount FROM orders");
    let pipeline = Pipeline::builder(&sql).input_bytes(1 << 16).output_bytes(1 << 16).start().unwrap();
    let changes = pipeline.results().unwrap();
    let orders = pipeline.input("orders").unwrap();
    let batch = orders.batch(&vec![order("x", 1); 50_000]).unwrap();
    let mut pushed = 0;
    let deadline = Instant::now() + Duration::from_secs(60);

    // The queues between the two hold some tens of megabytes.
    let mut full_since: Option<Instant> = None;
    while full_since.is_none_or(|since| since.elapsed() < Duration::from_millis(300)) {
        assert!(Instant::now() < deadline && pushed < 200, "there is a limit");
        match orders.try_push(batch.clone()) {
            Ok(()) => {
                pushed += 1;
                full_since = None;
            }
            Err(TryPushError::Full(back)) => {
                assert_eq!(back.rows().num_rows(), 50_000);
                full_since.get_or_insert_with(Instant::now);
                thread::yield_now();
            }
            Err(other) => panic!("{other}"),
        }
    }

    let reader = thread::spawn(move || changes.map(|batch| batch.unwrap().rows.num_rows()).sum::<usize>());
    block_on(orders.push_async(batch.clone())).unwrap();
    orders.push(batch).unwrap();
    pipeline.finish().unwrap();
    assert_eq!(reader.join().unwrap(), (pushed + 2) * 50_000);
}

#[test]
fn a_stream_needs_no_thread_that_waits() {
    let pipeline = start("SELECT amount FROM orders", 2);
    let changes = pipeline.results().unwrap().into_stream();
    let orders = pipeline.input("orders").unwrap();
    let writer = thread::spawn(move || {
        for n in 0..50 {
            block_on(orders.push_async(orders.batch(&[order("a", n)]).unwrap())).unwrap();
        }
        orders.close();
    });

    let sum = block_on(changes.fold(0, |sum, batch| async move {
        let rows: Vec<(RowKind, BTreeMap<String, i64>)> = batch.unwrap().to_serde().unwrap();
        sum + rows.iter().map(|(_, row)| row["amount"]).sum::<i64>()
    }));
    writer.join().unwrap();
    assert_eq!(sum, 49 * 50 / 2);
}

#[test]
fn a_failure_is_told_to_all_who_wait() {
    let pipeline = start("SELECT 10 / amount AS q FROM orders", 1);
    let mut changes = pipeline.results().unwrap();
    let orders = pipeline.input("orders").unwrap();
    orders.push_rows(&[order("a", 0)]).unwrap();
    assert_eq!(changes.next().unwrap().unwrap_err().code, Code::DivisionByZero);
    assert!(changes.next().is_none());
    assert_eq!(pipeline.wait().unwrap_err().code, Code::DivisionByZero);
    assert_eq!(orders.push_rows(&[order("a", 1)]).unwrap_err().code, Code::DivisionByZero);
}

fn threads_of(name: &str) -> usize {
    let tasks = std::fs::read_dir("/proc/self/task").unwrap().flatten();
    tasks.filter(|task| std::fs::read_to_string(task.path().join("comm")).is_ok_and(|comm| comm.starts_with(name))).count()
}

#[test]
fn a_pipeline_that_is_dropped_leaves_no_thread_and_doesnt_wait_for_its_reader() {
    let sql = format!("SET 'engine.tick' = '5 ms'; {ORDERS} SELECT customer FROM orders");
    let pipeline = Pipeline::builder(&sql).name("dropped").cores(2).output_bytes(1).start().unwrap();
    let _unread = pipeline.results().unwrap();
    let orders = pipeline.input("orders").unwrap();
    for _ in 0..20 {
        orders.push_rows(&[order("a", 1)]).unwrap();
    }
    assert!(threads_of("dropped") > 0);

    let since = Instant::now();
    drop(pipeline);
    // A blocked writer would be abandoned after five seconds.
    assert!(since.elapsed() < Duration::from_secs(5), "{:?}", since.elapsed());

    // The system lists a thread for a moment after it was joined.
    while threads_of("dropped") > 0 {
        assert!(since.elapsed() < Duration::from_secs(120), "a thread is left");
        thread::yield_now();
    }
    assert_eq!(orders.push_rows(&[order("a", 1)]).unwrap_err().code, Code::InputClosed);
}

const EVENTS: &str = "SET 'engine.tick' = '5 ms';
    CREATE TABLE a (k STRING, ts TIMESTAMP(3), WATERMARK FOR ts AS ts - INTERVAL '1' SECOND) WITH ('connector' = 'memory');
    CREATE TABLE b (k STRING, ts TIMESTAMP(3), WATERMARK FOR ts AS ts - INTERVAL '1' SECOND) WITH ('connector' = 'memory');
    CREATE STREAM both AS SELECT k, ts FROM a UNION ALL SELECT k, ts FROM b;
    SELECT window_start, count(*) FROM TUMBLE(both, ts, INTERVAL '10' SECOND) GROUP BY window_start, window_end;";

#[derive(Serialize)]
struct Event {
    k: &'static str,
    ts: i64,
}

#[test]
fn the_program_can_say_how_far_event_time_is() {
    for cores in [1, 3] {
        let pipeline = Pipeline::builder(EVENTS).cores(cores).start().unwrap_or_else(|e| panic!("{e}"));
        let mut changes = pipeline.results().unwrap();
        let (a, b) = (pipeline.input("a").unwrap(), pipeline.input("b").unwrap());
        let mut closed = || {
            // A window fires at the mark after the one that brought the watermark.
            pipeline.flush().unwrap();
            pipeline.flush().unwrap();
            std::iter::from_fn(|| changes.try_next()).map(|batch| batch.unwrap().to_string()).collect::<Vec<_>>().join("\n")
        };

        a.push_rows(&[Event { k: "x", ts: 1_000_000 }, Event { k: "x", ts: 12_000_000 }]).unwrap();
        assert_eq!(closed(), "", "b may have rows of the first ten seconds");
        b.idle().unwrap();
        assert_eq!(closed(), "+I[1970-01-01 00:00:00, 1]");

        b.push_rows(&[Event { k: "y", ts: 13_000_000 }]).unwrap();
        assert_eq!(closed(), "");
        a.advance_watermark(20_000_000).unwrap();
        assert_eq!(closed(), "", "b counts again");

        b.advance_watermark(20_000_000).unwrap();
        assert_eq!(closed(), "+I[1970-01-01 00:00:10, 2]");
    }

    let pipeline = start("SELECT amount FROM orders", 1);
    assert_eq!(pipeline.input("orders").unwrap().idle().unwrap_err().code, Code::NoTimeAttribute);
}

const KILLED: &str = "SET 'engine.tick' = '5 ms';
    CREATE TABLE t (k STRING, v BIGINT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts) WITH ('connector' = 'memory');
    CREATE MATERIALIZED VIEW per_key AS SELECT k, count(*) AS n, sum(v) AS s, min(v) AS m FROM t GROUP BY k;
    SELECT window_start, k, count(*) AS n, sum(v) AS s FROM TUMBLE(t, ts, INTERVAL '1' SECOND) GROUP BY window_start, window_end, k;";

#[derive(Clone, Serialize)]
struct Row {
    k: String,
    v: i64,
    ts: i64,
}

/// The program is killed at random points and resumes from the reported position; the result matches a batch over the whole
/// input.
#[test]
fn killed_programs_replay_exactly_what_is_missing() {
    for (cores, seed) in [(1, 1), (3, 2)] {
        let mut random = Rng::new(seed);
        let rows: Vec<Row> =
            (0..30_000).map(|n| Row { k: format!("k{}", random.below(50)), v: random.below(100) as i64, ts: n * 1000 }).collect();
        let mut per_key = BTreeMap::<String, (i64, i64, i64)>::new();
        let mut per_window = BTreeMap::<(i64, String), (i64, i64)>::new();
        for row in &rows {
            let key = per_key.entry(row.k.clone()).or_insert((0, 0, i64::MAX));
            *key = (key.0 + 1, key.1 + row.v, key.2.min(row.v));
            let window = per_window.entry((row.ts / 1_000_000, row.k.clone())).or_default();
            *window = (window.0 + 1, window.1 + row.v);
        }

        let folder = tempfile::tempdir().unwrap();
        let start = || {
            let builder = Pipeline::builder(KILLED).cores(cores).checkpoint_interval(Duration::from_millis(10));
            builder.checkpoints(folder.path().join("checkpoints")).start().unwrap_or_else(|e| panic!("{e}"))
        };

        let mut windows = BTreeSet::new();
        let mut begun = BTreeSet::new();
        for run in 0.. {
            let pipeline = start();
            let changes = pipeline.results().unwrap();
            let reader = thread::spawn(move || {
                changes.map(Result::unwrap).flat_map(|batch| batch.to_serde::<serde_json::Value>().unwrap()).collect::<Vec<_>>()
            });
            let t = pipeline.input("t").unwrap();
            let mut at: usize = t.resumed_from().unwrap().unwrap_or(0);
            assert!(begun.last().is_none_or(|last| *last <= at), "never back");
            begun.insert(at);

            // Every other run is guaranteed to reach a checkpoint, however early it dies.
            let mut is_due = run % 2 == 0;
            let dies_at = if run < 8 { at + 1 + random.below(5000) as usize } else { rows.len() };
            while at < rows.len().min(dies_at) {
                let end = (at + 1 + random.below(300) as usize).min(rows.len());
                t.push(InputBatch::new(t.batch(&rows[at..end]).unwrap()).at(end)).unwrap();
                at = end;
                if std::mem::take(&mut is_due) || random.below(40) == 0 {
                    pipeline.checkpoint().unwrap();
                    assert_eq!(pipeline.committed::<usize>("t").unwrap(), Some(at));
                }
            }

            let is_last = at == rows.len();
            if is_last {
                pipeline.finish().unwrap();
                let found: Vec<BTreeMap<String, serde_json::Value>> = to_serde(&pipeline.rows("per_key").unwrap()).unwrap();
                let number = |row: &BTreeMap<String, serde_json::Value>, name: &str| row[name].as_i64().unwrap();
                let found: BTreeMap<_, _> = found
                    .iter()
                    .map(|row| (row["k"].as_str().unwrap().to_owned(), (number(row, "n"), number(row, "s"), number(row, "m"))))
                    .collect();
                assert_eq!(found, per_key);
            }

            drop(pipeline);
            for (kind, row) in reader.join().unwrap() {
                assert_eq!(kind, RowKind::Insert);
                windows.insert(row.to_string());
            }

            if is_last {
                break;
            }
        }

        assert!(begun.len() > 3, "it went on from checkpoints: {begun:?}");
        // Each window was emitted at least once, and always with the same numbers.
        assert_eq!(windows.len(), per_window.len());

        let sums: i64 =
            windows.iter().map(|row| serde_json::from_str::<serde_json::Value>(row).unwrap()["s"].as_i64().unwrap()).sum();
        assert_eq!(sums, rows.iter().map(|row| row.v).sum::<i64>());

        // A finished job stays finished.
        let pipeline = start();
        let t = pipeline.input("t").unwrap();
        assert_eq!(t.resumed_from().unwrap(), Some(rows.len()));
        assert_eq!(t.push_rows(&rows[..1]).unwrap_err().code, Code::InputClosed);
        assert_eq!(pipeline.rows("per_key").unwrap().num_rows(), per_key.len());
    }
}

#[test]
fn a_pipeline_that_was_stopped_goes_on_with_its_open_windows() {
    let folder = tempfile::tempdir().unwrap();
    let start = || Pipeline::builder(KILLED).checkpoints(folder.path()).start().unwrap_or_else(|e| panic!("{e}"));
    let row = |ts| Row { k: "k".to_owned(), v: 1, ts };
    let pipeline = start();
    let changes = pipeline.results().unwrap();

    pipeline.input("t").unwrap().push_rows(&[row(0), row(1000)]).unwrap();
    pipeline.stop().unwrap();
    assert!(lines(changes).is_empty());
    drop(pipeline);

    let pipeline = start();
    let changes = pipeline.results().unwrap();
    let t = pipeline.input("t").unwrap();
    assert_eq!(t.resumed_from::<u64>().unwrap(), Some(2), "rows are counted where batches have no position");

    t.push_rows(&[row(2000)]).unwrap();
    pipeline.finish().unwrap();
    assert_eq!(lines(changes), ["+I[1970-01-01 00:00:00, k, 3, 3]"]);
}
