//! Silent sources that hold windows open: the job reports which, and for how long.

use std::sync::Arc;
use std::time::Duration;

use arrow::array::{ArrayRef, Int64Array, RecordBatch, TimestampMicrosecondArray};
use tiderace_engine::batch::DeltaBatch;
use tiderace_engine::connect::memory::MemoryFeed;
use tiderace_engine::operators::Watermark;
use tiderace_engine::plan::Planner;
use tiderace_engine::runtime::env::VirtualEnv;
use tiderace_engine::runtime::{Job, JobOptions};

use crate::runtime::support::{ended, eventually};

fn rows(seconds: &[i64]) -> DeltaBatch {
    let ts: ArrayRef = Arc::new(TimestampMicrosecondArray::from_iter_values(seconds.iter().map(|s| s * 1_000_000)));
    let v: ArrayRef = Arc::new(Int64Array::from_iter_values(seconds.iter().copied()));
    DeltaBatch::append(RecordBatch::try_from_iter_with_nullable([("ts", ts, true), ("v", v, true)]).unwrap())
}

/// A job over two feeds in virtual time, where seconds pass at once.
fn start(name: &str, query: &str) -> (Job, MemoryFeed, MemoryFeed) {
    let feed = || MemoryFeed::new(rows(&[]).rows.schema(), true);
    let (a, b) = (feed(), feed());
    let names = [a.register(&format!("{name}-a")).unwrap(), b.register(&format!("{name}-b")).unwrap()];

    let table = |table: &str| {
        format!(
            "CREATE TABLE {table} (ts TIMESTAMP(3), v BIGINT, WATERMARK FOR ts AS ts)
             WITH ('connector' = 'memory', 'name' = '{name}-{table}');"
        )
    };

    let sql = format!(
        "{}{} CREATE VIEW both_ AS SELECT ts, v FROM a UNION ALL SELECT ts, v FROM b;
         CREATE TABLE o (n BIGINT) WITH ('connector' = 'blackhole'); INSERT INTO o {query};",
        table("a"),
        table("b"),
    );

    let graph = Planner::new().plan(&sql).unwrap_or_else(|e| panic!("{e}")).graph;
    let env = |core| Box::new(VirtualEnv::new(0, 200_000, 1, core)) as Box<_>;
    let options = JobOptions { start_us: Some(0), env: Some(Arc::new(env)), pin: false, ..JobOptions::default() };
    let job = Job::start(graph, options);
    eventually("the feeds are open", || job.progress().epoch.0 > 0);
    drop(names);
    (job, a, b)
}

#[test]
fn the_source_that_windows_wait_for_is_named_until_it_speaks() {
    let (job, a, b) =
        start("silent", "SELECT count(*) FROM TUMBLE(both_, ts, INTERVAL '10' SECOND) GROUP BY window_start, window_end");
    a.push(rows(&[1, 2, 3])).unwrap();
    b.push(rows(&[1, 50])).unwrap();

    // It may have been silent before its rows came, too.
    eventually("a is silent after its rows", || {
        let mut of_a = job.silent_sources().into_iter().filter(|silent| silent.source == "a");
        of_a.any(|silent| silent.watermark == Watermark(3_000_000) && silent.time >= Duration::from_secs(20))
    });

    let progress = job.progress();
    assert_eq!(progress.node("a").unwrap().watermark, Watermark(3_000_000), "it holds the window from 0 to 10 s open");
    assert_eq!(progress.node("a").unwrap().lag_us, Some(0), "it isn't behind: there is nothing to read");

    a.push(rows(&[60])).unwrap();
    eventually("it has spoken", || job.progress().node("a").unwrap().watermark == Watermark(60_000_000));
    a.finish();
    b.finish();
    ended(&job).unwrap();
    assert!(job.silent_sources().is_empty());
}

#[test]
fn nobody_is_named_where_nothing_waits_for_event_time() {
    let (job, a, b) = start("unheard", "SELECT count(*) FROM both_");
    a.push(rows(&[1])).unwrap();
    b.push(rows(&[1])).unwrap();
    eventually("a minute passes", || job.progress().sources().all(|source| source.lag_us == Some(0)));
    assert!(job.silent_sources().is_empty());

    eventually("nobody falls behind sources without rows", || job.progress().nodes.iter().all(|node| node.lag_us == Some(0)));
    a.finish();
    b.finish();
    ended(&job).unwrap();
}
