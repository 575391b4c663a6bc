//! The LOOKUP hint: rows that wait while marks and checkpoints continue.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use arrow::array::{AsArray, RecordBatch};
use arrow::datatypes::{Int64Type, SchemaRef};
use tiderace_engine::connect::lookup::{LookupClient, LookupRef, LookupTable};
use tiderace_engine::connect::{Connector, ConnectorSpec, Connectors, CoreInit, Ring, Source, SourceReader};
use tiderace_engine::error::{Code, Result};
use tiderace_engine::{InputBatch, Pipeline, PipelineBuilder};

use super::{lines, pairs, until};

#[derive(Default)]
struct Key {
    asked: i64,
    /// The number of lookups that find no row.
    misses: i64,
    hangs: bool,
}

/// Each test has keys of its own.
fn key<T>(k: i64, work: impl FnOnce(&mut Key) -> T) -> T {
    static KEYS: Mutex<BTreeMap<i64, Key>> = Mutex::new(BTreeMap::new());
    work(KEYS.lock().unwrap().entry(k).or_default())
}

/// Has a row `(k, -k)` for each key.
#[derive(Debug)]
struct Database;

static SPEC: ConnectorSpec = ConnectorSpec {
    name: "database",
    doc: "",
    options: &[],
    takes_format: false,
    takes_partitions: false,
    source: Some(|_| Ok(Arc::new(Database))),
    sink: None,
    metadata: &[],
};

impl Source for Database {
    fn schema(&self) -> SchemaRef {
        pairs([]).schema()
    }

    fn is_bounded(&self) -> bool {
        false
    }

    fn is_append_only(&self) -> bool {
        false
    }

    fn ring(&self) -> Ring {
        Ring::Io
    }

    fn open(&self, _init: CoreInit) -> Result<Box<dyn SourceReader>> {
        panic!("it is only asked")
    }

    fn lookup(&self, _key: &[usize]) -> Result<Option<LookupRef>> {
        Ok(Some(Arc::new(Self)))
    }
}

impl LookupTable for Database {
    fn connect(&self) -> Result<Box<dyn LookupClient>> {
        Ok(Box::new(Self))
    }
}

impl LookupClient for Database {
    fn find(&mut self, keys: &RecordBatch) -> Result<RecordBatch> {
        let keys = keys.column(0).as_primitive::<Int64Type>().values();
        for k in keys {
            key(*k, |key| key.asked += 1);
        }
        until(|| keys.iter().all(|k| key(*k, |key| !key.hangs)));
        Ok(pairs(keys.iter().filter(|k| key(**k, |key| key.asked > key.misses)).map(|k| (*k, -k))))
    }
}

/// `r` has the joined rows, numbered in order of emission; `w` counts them by windows of ten `v`.
fn builder(hint: &str) -> PipelineBuilder {
    let sql = format!(
        "SET 'engine.tick' = '5 ms'; SET 'checkpoint.interval' = '20 ms';
         CREATE TABLE t (k BIGINT, v BIGINT, ts AS TO_TIMESTAMP_LTZ(v, 0), WATERMARK FOR ts AS ts) WITH ('connector' = 'memory');
         CREATE TABLE d (k BIGINT, v BIGINT) WITH ('connector' = 'database', 'lookup.cache' = 'PARTIAL');
         CREATE STREAM j AS SELECT /*+ LOOKUP('table' = 'd', {hint}) */ t.k, d.v, ts FROM t LEFT JOIN d FOR SYSTEM_TIME AS OF PROCTIME() ON t.k = d.k;
         CREATE MATERIALIZED VIEW r AS SELECT row_number() OVER (ORDER BY PROCTIME()) AS n, k, v FROM j WHERE k < 100;
         CREATE MATERIALIZED VIEW w AS SELECT count(v) AS n FROM TUMBLE(j, ts, INTERVAL '10' SECOND) GROUP BY window_end"
    );

    Pipeline::builder(&sql)
        .connectors(Connectors::default().with_connector(Connector::new(&SPEC)))
        .patience(Duration::from_secs(240))
}

fn retrying(attempts: u32, more: &str) -> PipelineBuilder {
    builder(&format!(
        "'retry-predicate' = 'lookup_miss', 'retry-strategy' = 'fixed_delay', 'fixed-delay' = '5 ms', 'max-attempts' = '{attempts}' {more}"
    ))
}

fn push(job: &Pipeline, rows: impl IntoIterator<Item = (i64, i64)>) {
    job.input("t").unwrap().push(InputBatch::new(pairs(rows)).at(1)).unwrap();
}

fn view(job: &Pipeline, name: &str) -> Vec<String> {
    lines(&job.rows(name).unwrap())
}

#[test]
fn a_lookup_that_hangs_is_passed_by_rows_and_checkpoints_but_not_by_the_watermark() {
    let folder = tempfile::tempdir().unwrap();
    let start = || builder("'output-mode' = 'allow_unordered'").checkpoints(folder.path()).start().unwrap();
    key(1, |key| key.hangs = true);

    let job = start();
    push(&job, [(1, 5)]);
    until(|| key(1, |key| key.asked == 1));
    push(&job, [(2, 6), (3, 50)]);
    until(|| view(&job, "r") == ["1 2 -2", "2 3 -3"]);

    // A checkpoint in which those two rows still wait would cover them too, but not this one.
    push(&job, [(100, 50)]);
    job.checkpoint().unwrap();
    assert!(view(&job, "w").is_empty());

    job.abort();
    drop(job);
    key(1, |key| key.hangs = false);

    let job = start();
    until(|| view(&job, "r") == ["1 2 -2", "2 3 -3", "3 1 -1"]);
    until(|| view(&job, "w") == ["2"]);
}

#[test]
fn a_miss_is_asked_for_again_in_order_or_not() {
    for (base, more, wanted) in [
        (10, "", ["1 10 -10", "2 11 ", "3 12 -12", "4 13 -13"]),
        (20, ", 'async' = 'false', 'capacity' = '1'", ["1 20 -20", "2 21 ", "3 22 -22", "4 23 -23"]),
        (30, ", 'output-mode' = 'allow_unordered'", ["1 30 -30", "2 33 -33", "3 32 -32", "4 31 "]),
    ] {
        key(base + 1, |key| key.misses = 3);
        key(base + 2, |key| key.misses = 1);
        let job = retrying(3, more).start().unwrap();
        push(&job, (base..base + 4).map(|k| (k, 0)));
        job.finish().unwrap();
        assert_eq!(view(&job, "r"), wanted);
        assert_eq!([0, 1, 2, 3].map(|k| key(base + k, |key| key.asked)), [1, 3, 2, 1]);
    }
}

#[test]
fn no_row_is_lost_repeated_or_made_late_by_kills_and_rescales() {
    let cases = [(10_000, "ordered", [3; 5]), (20_000, "allow_unordered", [3; 5]), (30_000, "ordered", [1, 5, 2, 3, 1])];
    for (base, mode, cores) in cases {
        let folder = tempfile::tempdir().unwrap();
        let more = format!(", 'output-mode' = '{mode}', 'shuffle' = 'true'");
        let start = |run: i64| retrying(1_000_000, &more).cores(cores[run as usize]).checkpoints(folder.path()).start().unwrap();
        let keys = |run: i64| base + run * 200..base + (run + 1) * 200;
        for run in 0..4 {
            let job = start(run);
            for k in keys(run).step_by(7) {
                key(k, |key| key.misses = i64::MAX);
            }
            push(&job, keys(run).map(|k| (k, run * 10)));
            job.checkpoint().unwrap();
            for k in keys(run) {
                key(k, |key| key.misses = key.asked + k % 5);
            }
            job.abort();
        }

        let job = start(4);
        job.finish().unwrap();
        assert_eq!(view(&job, "w"), ["200"; 4], "{mode} on {cores:?} cores");
    }
}

#[test]
fn a_table_that_stays_silent_fails_the_job() {
    key(40, |key| key.hangs = true);
    let job = builder("'timeout' = '50 ms'").start().unwrap();
    push(&job, [(40, 0)]);
    assert_eq!(job.finish().unwrap_err().code, Code::SourceUnavailable);
    key(40, |key| key.hangs = false);
}

#[test]
fn a_cache_stays_within_the_memory_of_the_job() {
    for (base, bytes, asked) in [(100_000, 1 << 30, 1), (200_000, 4 << 20, 2)] {
        let job = builder("'async' = 'false'").memory_bytes(bytes).start().unwrap();
        push(&job, (base..base + 12_000).map(|k| (k, 0)));
        job.flush().unwrap();
        push(&job, [(base, 0), (base + 11_999, 0)]);
        job.finish().unwrap();
        assert_eq!([base, base + 11_999].map(|k| key(k, |key| key.asked)), [asked, 1]);
    }
}

#[test]
fn a_row_waits_until_a_file_has_its_key() {
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("1.csv"), "1\n").unwrap();

    let job = Pipeline::start(&format!(
        "CREATE TABLE t (k BIGINT, v BIGINT) WITH ('connector' = 'memory');
         CREATE TABLE f (k BIGINT) WITH ('connector' = 'filesystem', 'path' = '{}', 'format' = 'csv', 'lookup.full-cache.periodic-reload.interval' = '10 ms');
         CREATE MATERIALIZED VIEW r AS SELECT /*+ LOOKUP('table'='x', 'retry-predicate'='lookup_miss', 'retry-strategy'='fixed_delay',
           'fixed-delay'='10ms', 'max-attempts'='100000') */ v FROM t JOIN f FOR SYSTEM_TIME AS OF PROCTIME() x ON t.k = x.k",
        folder.path().display()
    )).unwrap();

    push(&job, [(1, 7), (2, 8), (1, 9)]);
    until(|| view(&job, "r") == ["7"]);
    std::fs::write(folder.path().join("2.csv"), "2\n").unwrap();
    job.finish().unwrap();
    assert_eq!(view(&job, "r"), ["7", "8", "9"]);
}
