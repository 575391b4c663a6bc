//! Whole jobs at random core counts, batch cuts and kills. `TIDERACE_SEED=n` replays one query, `TIDERACE_QUERIES=n` runs n
//! queries.

use std::ops::Range;
use std::time::Duration;

use tiderace_engine::plan::PlanVersion;
use tiderace_engine::runtime::{CheckpointOptions, JobOptions, find_checkpoint};
use tiderace_testing::rounds;

use super::model::{query, tables};
use crate::data::{Input, Rng, Table, cut, run_by, run_with};
use crate::slt::batch_rows;

fn seeds(count: u64) -> Range<u64> {
    let number = |name: &str| std::env::var(name).ok().and_then(|value| value.parse::<u64>().ok());
    number("TIDERACE_SEED").map_or(0..number("TIDERACE_QUERIES").unwrap_or(count), |seed| seed..seed + 1)
}

/// The tables that `sql` reads, and their batches.
fn inputs(mut tables: Vec<Table>, sql: &str, rng: &mut Rng) -> (Vec<Table>, Vec<Input>) {
    tables.retain(|table| sql.contains(&table.name));
    let inputs = tables.iter().map(|table| cut(table, rng)).collect();
    (tables, inputs)
}

#[test]
fn queries_end_with_the_rows_of_the_model() {
    let mut failures = Vec::new();
    for seed in seeds(rounds(130, 1500)) {
        let rng = &mut Rng::new(seed * 7919);
        let tables = tables(seed, 18);
        let query = query(rng, &tables, [1, 1, 2, 1, 1, 1, 1, 2, 1, 1, 1, 1, 3][seed as usize % 13]);
        let (tables, inputs) = inputs(tables, &query.sql, rng);
        let options = JobOptions { cores: 1 + rng.below(3) as usize, poll_rows: 4 << rng.below(4), ..JobOptions::default() };
        let run = |sql: &str| run_with(&tables, inputs.clone(), sql, seed, options.clone()).map(|(rows, _)| rows);

        // Jobs that have started under the previous version keep running under it.
        let previous = format!("SET 'plan.version' = '{}'; {}", PlanVersion::NEWEST.number() - 1, query.sql);
        if seed % rounds(8, 1) == 0 && run(&previous) != Ok(query.expected()) {
            failures.push(format!("TIDERACE_SEED={seed} {previous}"));
        }

        let got = run(&query.sql);
        if got != Ok(query.expected()) {
            failures.push(format!("TIDERACE_SEED={seed} {}\n  got      {got:?}\n  expected {:?}", query.sql, query.expected()));
        }
    }

    failures.sort_by_key(String::len);
    assert!(failures.is_empty(), "{} fail; the smallest:\n{}", failures.len(), failures[..failures.len().min(12)].join("\n"));
}

/// Runs a query, and kills it up to four times, each soon after a new checkpoint. Returns how many runs resumed in the middle of
/// the input.
fn killed(tables: Vec<Table>, sql: &str, expected: &std::collections::BTreeMap<String, i64>, seed: u64) -> usize {
    let rng = &mut Rng::new(seed);
    let folder = tempfile::tempdir().unwrap();
    let (tables, inputs) = inputs(tables, sql, rng);
    let directory = folder.path().join("checkpoints");
    let of = CheckpointOptions { directory, interval_ms: 10, definition: sql.to_owned(), reopens_finished: false };
    let cores = 1 + rng.below(3) as usize;
    let mut resumed = 0;

    let options = JobOptions { cores, checkpoints: Some(of.clone()), poll_rows: 8, ..JobOptions::default() };
    let newest = || find_checkpoint(&of, cores, 256).ok().flatten();
    let ran = run_by(&tables, inputs, sql, seed, options, |start| {
        for _ in 0..4 {
            let wanted = newest().map_or(0, |found| found.version) + 1 + rng.below(3);
            let job = start();
            while newest().is_none_or(|found| found.version < wanted) && !job.is_finished() {
                std::thread::sleep(Duration::from_micros(200));
            }
            job.abort();
            job.wait().map_err(|e| e.to_string())?;
            resumed += usize::from(newest().is_some_and(|found| !found.finished));
        }

        start().wait().map_err(|e| e.to_string())
    });
    assert_eq!(ran.as_ref().map(|(rows, _)| rows), Ok(expected), "TIDERACE_SEED={seed} {sql}");

    resumed
}

#[test]
fn killed_queries_go_on_from_checkpoints() {
    let resumed = seeds(rounds(6, 16)).map(|seed| {
        let tables = tables(seed, 40);
        let query = query(&mut Rng::new(seed * 104_729), &tables, 1 + seed % 2);
        let ttl = if seed % 4 == 0 { "SET 'join.state-ttl' = '365 d';" } else { "" };
        killed(tables, &format!("{ttl} {}", query.sql), &query.expected(), seed)
    });
    assert!(resumed.sum::<usize>() > 0, "every job was too fast to be killed");
}

const WINDOW_JOIN: &str =
    "SELECT a.s, b.s AS other FROM TUMBLE(t0, ts, INTERVAL '1' HOUR) a FULL JOIN TUMBLE(t1, ts, INTERVAL '1' HOUR) b
    ON a.k = b.k AND a.window_end = b.window_end";
const WINDOW_JOIN_AS_BATCH: &str = "SELECT a.s, b.s AS other FROM t0 a FULL JOIN t1 b
    ON a.k = b.k AND date_bin(INTERVAL '1 hour', a.ts) = date_bin(INTERVAL '1 hour', b.ts)";

fn timed_tables(rows: usize, noise: usize, step: &str) -> Vec<Table> {
    let columns = [
        format!("k BIGINT 0..{rows}"),
        "s STRING words=50000".into(),
        format!("ts TIMESTAMP step={step}"),
        "watermark ts 1s".into(),
    ];

    [format!("t0 rows={rows} seed=1"), format!("t1 rows={rows} seed=2 noise={noise}")]
        .map(|head| Table::parse(&head, &columns))
        .into()
}

#[test]
fn a_killed_window_join_closes_the_windows_that_were_open() {
    let tables = timed_tables(150, 0, "2min");
    let expected = batch_rows(&tables, WINDOW_JOIN_AS_BATCH).unwrap();
    for seed in 0..3 {
        killed(tables.clone(), WINDOW_JOIN, &expected, seed);
    }
}

#[test]
fn state_may_be_larger_than_memory() {
    let unbounded = "SELECT a.s, b.s AS other FROM t0 a FULL JOIN t1 b ON a.k = b.k AND a.s < b.s";
    for (sql, batch, noise) in [(unbounded, unbounded, 5000), (WINDOW_JOIN, WINDOW_JOIN_AS_BATCH, 0)] {
        let (tables, inputs) = inputs(timed_tables(30_000, noise, "5ms"), sql, &mut Rng::new(1));
        let directory = tempfile::tempdir().unwrap();
        let state_directory = Some(directory.path().to_owned());
        let options = JobOptions { cores: 1, memory_bytes: 4 << 20, state_directory, interval_ms: 1000, ..JobOptions::default() };
        let (rows, report) = run_with(&tables, inputs, sql, 3, options).unwrap();
        assert!(rows == batch_rows(&tables, batch).unwrap(), "{sql}");
        assert!(report.progress.cores[0].state_io.unwrap().pages_read > 0, "{sql}: it all fitted");
    }
}
