//! Latency mode. Most tests have a tick of 10 s, so only early epochs can bring their results before the timeout.

use std::collections::BTreeMap;
use std::thread;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use tiderace_engine::connect::RowKind;
use tiderace_engine::embed::to_serde;
use tiderace_engine::{InputBatch, Pipeline, PipelineBuilder, Subscription};

use crate::data::Rng;

const TABLES: &str = "SET 'engine.mode' = 'latency';
    CREATE TABLE t (k BIGINT, v BIGINT, ts TIMESTAMP(6), WATERMARK FOR ts AS ts) WITH ('connector' = 'memory');
    CREATE TABLE u (k BIGINT, v BIGINT, ts TIMESTAMP(6)) WITH ('connector' = 'memory');";
/// With an epoch a tick, a test's results would take several times as long.
const TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Clone, Copy, Serialize)]
struct Row {
    k: i64,
    v: i64,
    ts: i64,
}

#[derive(Debug, PartialEq, Deserialize)]
struct Total {
    k: i64,
    total: i64,
}

fn builder(tick: &str, sql: &str) -> PipelineBuilder {
    Pipeline::builder(&format!("{TABLES} SET 'engine.tick' = '{tick}'; {sql}"))
}

/// The next row that is added to the result.
fn next(results: &mut Subscription, deadline: Instant) -> Total {
    loop {
        assert!(Instant::now() < deadline, "results wait for the tick");
        let changes = results.next().unwrap().unwrap().to_serde::<Total>().unwrap();
        if let Some((_, total)) = changes.into_iter().find(|(kind, _)| matches!(kind, RowKind::Insert | RowKind::UpdateAfter)) {
            return total;
        }
    }
}

#[test]
fn an_aggregate_changes_as_soon_as_the_input_is_idle() {
    let check = |cores: usize, spin: &str| {
        let sql = "SELECT k, sum(v) AS total FROM (SELECT k, v FROM t UNION ALL SELECT k, v FROM u) GROUP BY k";
        let pipeline = builder("10 s", sql).cores(cores).setting("engine.spin", spin).start().unwrap();
        let mut results = pipeline.results().unwrap();
        let deadline = Instant::now() + TIMEOUT;

        let mut totals = [0; 7];
        for v in 1..50 {
            let k = v % 7;
            totals[k as usize] += v;
            pipeline.input(if v % 3 == 0 { "u" } else { "t" }).unwrap().push_rows(&[Row { k, v, ts: 0 }]).unwrap();
            assert_eq!(next(&mut results, deadline), Total { k, total: totals[k as usize] });
        }

        // The other table goes on alone.
        pipeline.input("u").unwrap().close();
        for n in 1..50 {
            pipeline.input("t").unwrap().push_rows(&[Row { k: 9, v: 1, ts: 0 }]).unwrap();
            assert_eq!(next(&mut results, deadline), Total { k: 9, total: n });
        }
        pipeline.finish().unwrap();
    };

    // Side by side, as each finishes with a tick.
    std::thread::scope(|scope| {
        for (cores, spin) in [(1, "0"), (3, "0"), (2, "1 ms")] {
            scope.spawn(move || check(cores, spin));
        }
    });
}

#[test]
fn a_window_closes_as_soon_as_its_watermark_arrives() {
    for cores in [1, 3] {
        let sql = "SELECT k, sum(v) AS total FROM TUMBLE(t, ts, INTERVAL '1' SECOND) GROUP BY window_start, window_end, k";
        let pipeline = builder("10 s", sql).cores(cores).start().unwrap();
        let mut results = pipeline.results().unwrap();
        let t = pipeline.input("t").unwrap();
        let deadline = Instant::now() + TIMEOUT;
        for k in 0..50 {
            t.push_rows(&[Row { k, v: k, ts: k * 1_000_000 }, Row { k, v: 1, ts: k * 1_000_000 + 5 }]).unwrap();
            t.advance_watermark((k + 1) * 1_000_000).unwrap();
            assert_eq!(next(&mut results, deadline), Total { k, total: k + 1 });
        }
        pipeline.stop().unwrap();
    }
}

#[test]
fn early_epochs_neither_move_the_clock_nor_bring_checkpoints_forward() {
    let folder = tempfile::tempdir().unwrap();
    let sql = "SELECT count(*) AS k, max(CAST(date_part('epoch', now()) AS BIGINT)) AS total FROM t GROUP BY v";
    let builder = builder("10 s", sql).cores(2).checkpoints(folder.path()).checkpoint_interval(TIMEOUT * 2);
    let started = Instant::now();
    let pipeline = builder.start().unwrap();
    let mut results = pipeline.results().unwrap();
    let t = pipeline.input("t").unwrap();
    let deadline = Instant::now() + TIMEOUT;

    let mut times = Vec::new();
    for count in 1..200 {
        t.push_rows(&[Row { k: 0, v: 0, ts: 0 }]).unwrap();
        times.push(next(&mut results, deadline));
        assert_eq!(times.last().unwrap().k, count);
    }
    assert!(times[198].total - times[0].total <= started.elapsed().as_secs() as i64 + 11, "a tick and rounding");
    assert_eq!(pipeline.committed::<u64>("t").unwrap(), None);
}

/// Early epochs race with ticks and checkpoints on all cores. A core that cut at another epoch would lose or repeat rows.
#[test]
fn killed_jobs_count_each_row_once() {
    let sql = "CREATE MATERIALIZED VIEW totals AS
        SELECT k, sum(v) AS total FROM (SELECT k, v FROM t UNION ALL SELECT k, v FROM u) GROUP BY k";
    for seed in 0..3 {
        let mut random = Rng::new(seed);
        let mut rows = || Vec::from_iter((0..1500).map(|ts| Row { k: random.below(40) as i64, v: random.below(100) as i64, ts }));
        let tables = [("t", rows()), ("u", rows())];
        let mut expected = BTreeMap::new();
        for row in tables.iter().flat_map(|(_, rows)| rows) {
            *expected.entry(row.k).or_insert(0) += row.v;
        }

        let folder = tempfile::tempdir().unwrap();
        for run in 0..6 {
            let builder = builder("2 ms", sql).cores(1 + random.below(4) as usize).patience(TIMEOUT);
            let pipeline = builder.checkpoints(folder.path()).checkpoint_interval(Duration::from_millis(6)).start().unwrap();
            let inputs = tables.each_ref().map(|(name, _)| pipeline.input(name).unwrap());
            let mut pushed = inputs.each_ref().map(|input| input.resumed_from::<usize>().unwrap().unwrap_or(0));
            assert!(run == 0 || pushed != [0, 0], "it resumes");

            let end = (run + 1) * 250;
            let mut has_checkpoint = false;
            while pushed != [end, end] {
                let table = random.below(2) as usize;
                let next = (pushed[table] + 1 + random.below(4) as usize).min(end);
                let batch = inputs[table].batch(&tables[table].1[pushed[table]..next]).unwrap();
                inputs[table].push(InputBatch::new(batch).at(next)).unwrap();
                pushed[table] = next;
                thread::sleep(Duration::from_micros(random.below(400)));
                if next > end - 125 && !std::mem::replace(&mut has_checkpoint, true) {
                    pipeline.checkpoint().unwrap();
                }
            }

            if end == 1500 {
                let totals = to_serde::<Total>(&pipeline.rows("totals").unwrap()).unwrap();
                assert_eq!(totals.iter().map(|row| (row.k, row.total)).collect::<BTreeMap<_, _>>(), expected, "seed {seed}");
            }
        }
    }
}

#[test]
fn rows_keep_their_order_while_the_subscriber_falls_behind_and_catches_up() {
    let pipeline = builder("5 ms", "SELECT k, v AS total FROM t").input_bytes(4096).output_bytes(4096).start().unwrap();
    let results = pipeline.results().unwrap();
    let t = pipeline.input("t").unwrap();
    thread::scope(|scope| {
        scope.spawn(|| {
            for k in 0..3000 {
                t.push_rows(&[Row { k, v: 0, ts: 0 }]).unwrap();
            }
        });

        let rows = results.flat_map(|batch| batch.unwrap().to_serde::<Total>().unwrap());
        for (k, (_, row)) in (0..3000).zip(rows) {
            assert_eq!(row.k, k);
            if k % 300 == 0 {
                thread::sleep(Duration::from_millis(20));
            }
        }
    });
}

/// How often the thread of this name has gone to sleep; `None` if there is none.
#[cfg(target_os = "linux")]
fn sleeps(name: &str) -> Option<u64> {
    let statuses = std::fs::read_dir("/proc/self/task").unwrap().flatten().map(|task| task.path().join("status"));
    let status = statuses.flat_map(std::fs::read_to_string).find(|status| status.starts_with(&format!("Name:\t{name}\n")))?;
    status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:")?.trim().parse().ok())
}

#[cfg(target_os = "linux")]
#[test]
fn rows_pass_a_spinning_core_without_waking_a_thread() {
    const ROWS: u64 = 200;

    let job = builder("10 s", "SELECT k, v AS total FROM t").name("spinning").cores(1).setting("engine.spin", "10 s");
    let pipeline = job.start().unwrap();
    let mut results = pipeline.results().unwrap();
    let t = pipeline.input("t").unwrap();
    let deadline = Instant::now() + TIMEOUT;
    let mut send = |k| {
        t.push_rows(&[Row { k, v: 0, ts: 0 }]).unwrap();
        thread::sleep(Duration::from_millis(1));
        assert_eq!(next(&mut results, deadline).k, k);
    };
    send(0);
    assert_eq!(sleeps("spinning-so0"), None, "the source has a thread");

    let count = || ["spinning-core0", "spinning-si0"].map(|name| sleeps(name).unwrap_or(0));
    let before = count();
    for n in 0..ROWS as i64 {
        send(n);
    }

    let after = count();
    assert!(sleeps("spinning-core0").is_some() && sleeps("spinning-si0").is_some());
    assert!(after[0] - before[0] < ROWS / 2 && after[1] - before[1] < ROWS / 2, "from {before:?} to {after:?}");
}

#[test]
fn single_rows_that_queue_up_are_joined() {
    let pipeline = builder("10 s", "SELECT k, v AS total FROM t").cores(1).start().unwrap();
    let mut results = pipeline.results().unwrap();
    let t = pipeline.input("t").unwrap();
    let deadline = Instant::now() + TIMEOUT;
    let row = t.batch(&[Row { k: 0, v: 0, ts: 0 }]).unwrap();
    loop {
        assert!(Instant::now() < deadline, "each row is a batch");
        for _ in 0..100 {
            t.push(InputBatch::new(row.clone())).unwrap();
        }
        let mut sizes = (0..100).map(|_| results.next().unwrap().unwrap().to_serde::<Total>().unwrap().len());
        if sizes.any(|rows| rows > 1) {
            break;
        }
    }
}
