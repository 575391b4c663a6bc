//! Lookup joins with a table that is queried by key, through a mock connector.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use arrow::array::{Array, AsArray, Int32Array, Int64Array, RecordBatch};
use arrow::datatypes::{Int32Type, SchemaRef};
use tiderace_engine::connect::lookup::{KEYS_MAX, LookupClient, LookupRef, LookupTable};
use tiderace_engine::connect::memory::Timeline;
use tiderace_engine::connect::{
    Connector, ConnectorSpec, Connectors, CoreInit, OptionSpec, OptionType, Ring, Source, SourceReader,
};
use tiderace_engine::error::{Code, Diagnostic, Result};
use tiderace_engine::plan::{JobPlan, Planner};
use tiderace_engine::runtime::JobOptions;

use super::{Net, Row, batch, counted, give, play, tables};

/// Has a row `(k, n)` for each `k` above 0; `n` counts its answers. The first `failures` lookups fail.
#[derive(Clone, Debug)]
struct Database {
    schema: SchemaRef,
    failures: Arc<AtomicU64>,
    answers: Arc<AtomicI64>,
}

static SPEC: ConnectorSpec = ConnectorSpec {
    name: "database",
    doc: "",
    options: &[OptionSpec::new("failures", OptionType::Integer).doc("")],
    takes_format: false,
    takes_partitions: false,
    source: Some(|table| {
        let failures = Arc::new(AtomicU64::new(table.options.integer("failures")?.unwrap_or(0)));
        Ok(Arc::new(Database { schema: table.schema.clone(), failures, answers: Arc::default() }))
    }),
    sink: None,
    metadata: &[("timestamp", "TIMESTAMP(3)")],
};

impl Source for Database {
    fn schema(&self) -> SchemaRef {
        self.schema.clone()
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

    fn lookup(&self, key: &[usize]) -> Result<Option<LookupRef>> {
        assert_eq!(key, [0]);
        Ok(Some(Arc::new(self.clone())))
    }
}

impl LookupTable for Database {
    fn connect(&self) -> Result<Box<dyn LookupClient>> {
        Ok(Box::new(self.clone()))
    }
}

impl LookupClient for Database {
    fn find(&mut self, keys: &RecordBatch) -> Result<RecordBatch> {
        assert!((1..=KEYS_MAX).contains(&keys.num_rows()) && keys.column(0).null_count() == 0);

        // Longer than the shortest age of a cache.
        std::thread::sleep(std::time::Duration::from_millis(2));
        if self.failures.load(Ordering::SeqCst) > 0 {
            self.failures.fetch_sub(1, Ordering::SeqCst);
            return Err(Diagnostic::new(Code::SourceUnavailable, "it is away"));
        }

        let found =
            Int32Array::from_iter_values(keys.column(0).as_primitive::<Int32Type>().iter().flatten().rev().filter(|k| *k > 0));
        let answer = Int64Array::from_value(self.answers.fetch_add(1, Ordering::SeqCst) + 1, found.len());
        Ok(RecordBatch::try_new(self.schema.clone(), vec![Arc::new(found), Arc::new(answer)]).unwrap())
    }
}

fn planned(connector: Connector, sql: &str) -> JobPlan {
    let options = Planner::new().collect_results(true);
    options
        .clone()
        .connectors(Connectors::default().with_connector(connector))
        .plan(&(tables() + sql))
        .unwrap_or_else(|e| panic!("{e}"))
}

/// Joins epochs of keys, each epoch with its weight. Returns the rows, hits and misses.
fn joined(options: &str, columns: &str, epochs: &[(i64, &[i64])]) -> Result<(Net, u64, u64)> {
    let table = if epochs.iter().any(|(weight, _)| *weight < 0) { "c" } else { "a" };
    let sql = format!(
        "CREATE TABLE d (k INT, n BIGINT) WITH ('connector' = 'database' {options});
         SELECT {columns} FROM {table} x LEFT JOIN d FOR SYSTEM_TIME AS OF PROCTIME() ON x.k = d.k"
    );

    let mut timeline = Timeline::new(0);
    for (weight, keys) in epochs {
        let rows: Vec<Row> = keys.iter().map(|k| Row { id: 0, k: Some(*k), ms: Some(0) }).collect();
        give(&mut timeline, table, batch(&rows, 0), vec![*weight; rows.len()]);
    }

    let (rows, report) = play(planned(Connector::new(&SPEC), &sql), &timeline, JobOptions::default())?;
    let counts = report.progress.nodes.iter().find_map(|node| node.lookups).unwrap();
    Ok((rows, counts.hits, counts.misses))
}

#[test]
fn a_cache_keeps_answers_within_its_limits() {
    let epochs: &[(i64, &[i64])] = &[(1, &[1, 1, 2, 0]), (1, &[1, 2, 0])];
    assert_eq!(joined("", "x.k, n", epochs).unwrap(), (counted(["1|1", "1|1", "2|1", "0|NULL", "1|2", "2|2", "0|NULL"]), 1, 6));
    let cached = |more: &str| joined(&format!(", 'lookup.cache' = 'PARTIAL' {more}"), "x.k, n", epochs).unwrap();
    assert_eq!(cached(""), (counted(["1|1", "1|1", "2|1", "0|NULL", "1|1", "2|1", "0|NULL"]), 4, 3));

    for (key, value, misses) in [
        ("partial-cache.cache-missing-key", "false", 4),
        ("partial-cache.max-rows", "1", 5),
        ("partial-cache.expire-after-write", "1 h", 3),
        ("partial-cache.expire-after-write", "1 ms", 6),
        ("partial-cache.expire-after-access", "1 ms", 6),
        ("cache.ttl", "1 ms", 6),
        ("cache.max-size", "300", 5),
    ] {
        assert_eq!(cached(&format!(", 'lookup.{key}' = '{value}'")).2, misses, "{key} = {value}");
    }

    let on_disk = |size: &str, more: &str| {
        cached(&format!(", 'lookup.partial-cache.max-rows' = '1', 'lookup.partial-cache.disk-size' = '{size}' {more}"))
    };
    assert_eq!(on_disk("1 MiB", ""), cached(""));
    assert_eq!(on_disk("1 MiB", ", 'lookup.partial-cache.expire-after-write' = '1 ms'").2, 6);
    assert!(on_disk("16", "").2 > 3, "the circle is too small for all");
}

#[test]
fn more_keys_than_may_wait_and_one_that_the_column_cannot_hold() {
    let keys: Vec<i64> = (1..=30_000).chain([(1 << 32) + 1]).collect();
    let (rows, _, misses) = joined("", "count(*), count(n), sum(d.k)", &[(1, &keys)]).unwrap();
    assert_eq!((rows, misses), (counted(["30001|30000|450015000"]), 30_000));
}

#[test]
fn a_table_that_is_away_is_waited_for_and_never_gives_null() {
    let run = |retries| joined(&format!(", 'failures' = '2', 'lookup.max-retries' = '{retries}'"), "n", &[(1, &[7])]);
    assert_eq!(run(2).unwrap().0, counted(["1"]));
    let error = run(1).unwrap_err();
    assert!(error.code == Code::SourceUnavailable && error.message.contains("`d`"), "{error}");
}

#[test]
fn a_retraction_gets_the_answer_that_its_row_got() {
    let epochs: &[(i64, &[i64])] = &[(1, &[0, 1, 2, 2]), (-1, &[0, 1, 2]), (1, &[1])];
    assert_eq!(joined("", "x.k, n", epochs).unwrap().0, counted(["1|3", "2|1"]));
    assert_eq!(joined("", "x.k, n", &[(-1, &[1])]).unwrap_err().code, Code::NegativeWeight);
}

#[test]
fn a_tombstone_ends_a_version_at_its_own_time() {
    let sql = "CREATE TABLE d (k BIGINT PRIMARY KEY NOT ENFORCED, id BIGINT, ts TIMESTAMP(3) METADATA FROM 'timestamp', WATERMARK FOR ts AS ts)
                 WITH ('connector' = 'database');
               SELECT a.id, d.id FROM a LEFT JOIN d FOR SYSTEM_TIME AS OF a.ts ON a.k = d.k";
    let rows = |times: [i64; 3]| batch(&times.map(|ms| Row { id: ms, k: Some(1), ms: Some(ms) }), 0);
    let timeline = || {
        let mut timeline = Timeline::new(0);
        give(&mut timeline, "d", rows([10, 20, 30]), vec![1, 1, -1]);
        give(&mut timeline, "a", rows([19, 29, 30]), vec![1; 3]);
        timeline
    };
    let job = planned(Connector::new(&SPEC).upserts_if(|_| true), sql);
    assert_eq!(play(job, &timeline(), JobOptions::default()).unwrap().0, counted(["19|10", "29|20", "30|NULL"]));

    let filtered = "CREATE VIEW f AS SELECT * FROM d WHERE id <> 10; SELECT a.id, f.id FROM a LEFT JOIN f";
    let sql = sql.replace("SELECT a.id, d.id FROM a LEFT JOIN d", filtered).replace("d.k", "f.k");
    let job = planned(Connector::new(&SPEC).upserts_if(|_| true), &sql);
    assert_eq!(play(job, &timeline(), JobOptions::default()).unwrap().0, counted(["19|NULL", "29|20", "30|NULL"]));
}
