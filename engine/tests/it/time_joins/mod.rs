//! Interval, ASOF, temporal and lookup joins. The cases that batch SQL can express are in `tests/slt/time_joins.slt`.

mod database;
mod flink;
mod lookup;
mod model;
mod steps;

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::{ArrayRef, Int64Array, RecordBatch, StringViewArray, TimestampMicrosecondArray};
use tiderace_engine::batch::{DeltaBatch, Weights};
use tiderace_engine::connect::memory::{GivenRows, Timeline};
use tiderace_engine::error::Result;
use tiderace_engine::plan::{JobPlan, Planner};
use tiderace_engine::runtime::graph::Role;
use tiderace_engine::runtime::{Job, JobOptions, JobReport};

use crate::data::net_rows;
use crate::golden::{answered, expected};

/// Rows as text, with their multiplicities.
type Net = BTreeMap<String, i64>;

#[derive(Clone, Copy, Debug)]
struct Row {
    id: i64,
    k: Option<i64>,
    ms: Option<i64>,
}

/// With a column `s` of `width` bytes.
fn batch(rows: &[Row], width: usize) -> RecordBatch {
    let columns: [(_, ArrayRef); 4] = [
        ("id", Arc::new(Int64Array::from_iter_values(rows.iter().map(|row| row.id)))),
        ("k", Arc::new(Int64Array::from_iter(rows.iter().map(|row| row.k)))),
        ("ts", Arc::new(TimestampMicrosecondArray::from_iter(rows.iter().map(|row| row.ms.map(|ms| ms * 1000))))),
        ("s", Arc::new(StringViewArray::from_iter_values(rows.iter().map(|_| "s".repeat(width))))),
    ];
    RecordBatch::try_from_iter_with_nullable(columns.map(|(name, column)| (name, column, true))).unwrap()
}

fn counted(rows: impl IntoIterator<Item = impl Into<String>>) -> Net {
    let mut net = Net::new();
    for row in rows {
        *net.entry(row.into()).or_default() += 1;
    }
    net
}

fn net(rows: DeltaBatch) -> Net {
    let weights = (0..rows.num_rows()).map(|row| rows.weights.get(row)).collect();
    net_rows(std::iter::once((rows.rows, Some(weights))))
}

/// The watermark delay.
const DISORDER_MS: i64 = 10;

/// `a` and `b` are events; `u` has upserts and `c` changes, by the key `k`.
fn tables() -> String {
    let key = ", PRIMARY KEY (k) NOT ENFORCED";
    let tables = [("a", "", "json"), ("b", "", "json"), ("u", key, "json"), ("c", key, "debezium-json")].map(|(name, key, format)| {
        format!(
            "CREATE TABLE {name} (id BIGINT, k BIGINT, ts TIMESTAMP(3), s STRING, WATERMARK FOR ts AS ts - INTERVAL '{DISORDER_MS} milliseconds'{key})
               WITH ('connector' = 'filesystem', 'path' = 'unread', 'source.monitor-interval' = '1 s', 'format' = '{format}');"
        )
    });
    tables.concat()
}

fn planned(sql: &str, cores: usize) -> JobPlan {
    Planner::new().cores(cores).collect_results(true).plan(sql).unwrap_or_else(|e| panic!("{sql}\n{e}"))
}

/// An epoch with rows of a table.
fn give(timeline: &mut Timeline, table: &str, rows: RecordBatch, weights: Vec<i64>) {
    timeline.give(table, GivenRows { rows: DeltaBatch::new(rows, Weights::from_vec(weights)), rejected: Vec::new() });
}

/// Runs a job over `timeline`; one that stays open is stopped after its last step.
fn play(mut job: JobPlan, timeline: &Timeline, options: JobOptions) -> Result<(Net, JobReport)> {
    for node in &mut job.graph.nodes {
        if let Role::Source(spec) = &mut node.role {
            spec.source = timeline.in_place_of(&node.name, &spec.source);
        }
    }

    let running =
        Job::start(job.graph, JobOptions { pin: false, interval_ms: 1, start_us: Some(timeline.start_us()), ..options });
    until(|| running.is_finished() || (timeline.is_through() && running.is_open()));
    running.stop();

    let report = running.wait()?;
    Ok((net(job.results[0].rows()?), report))
}

pub fn until(mut is_so: impl FnMut() -> bool) {
    let start = std::time::Instant::now();
    while !is_so() {
        assert!(start.elapsed().as_secs() < 240, "it never comes");
        std::thread::sleep(std::time::Duration::from_millis(1));
    }
}

fn late_rows(report: &JobReport) -> u64 {
    report.progress.nodes.iter().map(|node| node.late_rows).sum()
}

#[test]
fn nexmark_q7_and_q13_answer_as_flink_does() {
    // The recorded rows of q7 have the price before the bidder.
    let reordered = |(row, count): (String, i64)| {
        let mut columns: Vec<&str> = row.split('\t').collect();
        columns.swap(1, 2);
        (columns.join("\t"), count)
    };

    for cores in [1, 2] {
        assert_eq!(answered("q7", cores), expected("q7").into_iter().map(reordered).collect());
        assert!(answered("q13", cores) == expected("q13"), "q13 at {cores} cores");
    }
}
