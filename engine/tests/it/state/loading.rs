//! State on disk is requested before it is used, so that the core doesn't block on it.

use std::sync::Arc;

use arrow::array::{ArrayRef, Int64Array, RecordBatch};
use tiderace_engine::batch::DeltaBatch;
use tiderace_engine::connect::memory::MemoryInput;
use tiderace_engine::runtime::env::{Env, EnvFactory, Wake};
use tiderace_engine::runtime::{Job, JobOptions};

use super::{lines, on, planned};

/// Advances a little at each reading, so that epochs end, but no wait for a busy disk times out.
struct SlowClock(i64);

impl Env for SlowClock {
    fn now_us(&mut self) -> i64 {
        self.0 += 10;
        self.0
    }

    fn choose(&mut self, _n: usize) -> usize {
        0
    }

    fn park(&mut self, _wake: &Wake, timeout_us: i64, _ready: &mut dyn FnMut() -> bool) {
        self.0 += timeout_us;
    }
}

/// Runs `query` over three rounds of rows, ten seconds apart, each with all `keys` in another order. The result must be that of a
/// run in memory, which other tests compare with DataFusion's.
fn check(keys: i64, query: &str) {
    check_with_tick(keys, 1, query);
}

fn check_with_tick(keys: i64, interval_ms: u64, query: &str) -> Vec<String> {
    let batch = |ids: &[i64]| {
        DeltaBatch::append(RecordBatch::try_from_iter([("id", Arc::new(Int64Array::from(ids.to_vec())) as ArrayRef)]).unwrap())
    };
    let name = format!("loading-{:?}", std::thread::current().id());
    let sql = format!(
        "CREATE TABLE ids (id BIGINT, ts AS TO_TIMESTAMP_LTZ(id * 10000 / {keys}, 3), WATERMARK FOR ts AS ts)
           WITH ('connector' = 'memory', 'name' = '{name}');
         CREATE VIEW keyed AS SELECT id, ts, id * (1 + id / {keys} * 730) % {keys} AS k FROM ids;
         CREATE VIEW t AS SELECT *, repeat(CAST(100000 + k AS STRING), 150) AS wide,
           repeat(CAST(100000 + id AS STRING), 150) AS s FROM keyed;
         {query}"
    );

    let run = |options: JobOptions| {
        let batches = Vec::from_iter(0..3 * keys).chunks(250).map(batch).collect();
        let _name = MemoryInput::new(batch(&[]).rows.schema(), batches).unwrap().register(&name).unwrap();
        let plan = planned(&sql, 1);
        let env: EnvFactory = Arc::new(|_| Box::new(SlowClock(0)) as _);
        let options = JobOptions { start_us: Some(0), env: Some(env), interval_ms, ..options };
        let report = Job::start(plan.graph, options).wait().unwrap();
        (lines(&plan.results[0].rows().unwrap().rows), report.progress.cores[0].state_io)
    };

    let directory = tempfile::tempdir().unwrap();
    let (rows, io) = run(JobOptions { memory_bytes: 4 << 20, state_directory: Some(directory.path().to_owned()), ..on(1) });
    assert!(!rows.is_empty() && rows == run(on(1)).0, "{query}");

    let io = io.unwrap();
    assert!(io.pages_read > 100 && io.pages_waited_for <= io.pages_read / 100, "{query}: {io:?}");
    rows
}

const TUMBLE: &str = "TABLE(TUMBLE(TABLE t, DESCRIPTOR(ts), INTERVAL '20' SECOND))";
const SESSION: &str = "TABLE(SESSION(TABLE t PARTITION BY k, DESCRIPTOR(ts), INTERVAL '15' SECOND))";

#[test]
fn long_values() {
    check(5000, "SELECT k, left(max(s), 6) FROM t GROUP BY k");
}

/// All keys expire at the last mark: no other comes, as the epoch lasts ten seconds.
#[test]
fn long_values_of_expiring_keys() {
    let rows = check_with_tick(
        5000,
        10_000,
        "SET 'table.exec.state.ttl' = '1 s'; SET 'table.exec.state.ttl.retract' = 'true';
        SELECT count(*), max(m) FROM (SELECT k, left(max(s), 6) AS m FROM t GROUP BY k)",
    );
    assert!(rows[0].starts_with('0'), "{rows:?}");
}

#[test]
fn sketches() {
    check(1000, "SELECT k, approx_count_distinct(id) FROM t GROUP BY k");
}

#[test]
fn ends_of_multisets() {
    check(2500, "SELECT k / 5, left(min(s), 6), left(max(s), 6) FROM (SELECT k, max(s) AS s FROM t GROUP BY k) GROUP BY k / 5");
}

#[test]
fn whole_multisets() {
    check(1000, "SELECT k, right(string_agg(s, ',' ORDER BY id), 6) FROM t GROUP BY k");
}

/// Only the blocks around a cursor are requested. New rows fall on both sides of it, so it stays within them wherever an epoch ends.
#[test]
fn percentiles() {
    let median = "percentile_disc(0.5) WITHIN GROUP (ORDER BY left(wide, 6) || s)";
    check(2000, &format!("SELECT k / 5, left({median}, 12) FROM t GROUP BY k / 5"));
}

#[test]
fn distinct_values_without_a_key() {
    check(5000, "SELECT count(DISTINCT wide), sum(id) FROM t");
}

#[test]
fn groups_of_windows() {
    check(5000, &format!("SELECT left(wide, 6), sum(id) FROM {TUMBLE} GROUP BY wide, window_start, window_end"));
}

#[test]
fn distinct_values_of_windows() {
    check(5000, &format!("SELECT k, count(DISTINCT wide), sum(id) FROM {TUMBLE} GROUP BY k, window_start, window_end"));
}

#[test]
fn slices_of_windows() {
    let hop = "TABLE(HOP(TABLE t, DESCRIPTOR(ts), INTERVAL '10' SECOND, INTERVAL '20' SECOND))";
    check(2000, &format!("SELECT left(wide, 6), window_end, left(max(s), 6) FROM {hop} GROUP BY wide, window_start, window_end"));
}

#[test]
fn top_rows_of_windows() {
    let rank = "ROW_NUMBER() OVER (PARTITION BY window_start, window_end, k ORDER BY s DESC)";
    check(2500, &format!("SELECT id FROM (SELECT *, {rank} AS n FROM {TUMBLE}) WHERE n = 1"));
}

#[test]
fn rows_of_window_joins() {
    let condition = "a.k = b.k + 2400 AND a.window_start = b.window_start AND a.window_end = b.window_end";
    check(2500, &format!("SELECT left(a.s, 6), b.id FROM {TUMBLE} a LEFT JOIN {TUMBLE} b ON {condition}"));
}

#[test]
fn slots_of_sessions() {
    check(5000, &format!("SELECT k, left(max(s), 6) FROM {SESSION} GROUP BY k, window_start, window_end"));
}

#[test]
fn rows_of_sessions() {
    check(2000, &format!("SELECT k, sum(id), count(DISTINCT s) FROM {SESSION} GROUP BY k, window_start, window_end"));
}
