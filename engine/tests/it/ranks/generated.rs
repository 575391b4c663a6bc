//! Generated queries against DataFusion as a batch, at random numbers of cores, batch cuts, deletes and kills.
//!
//! `TIDERACE_SEED=n` replays one, `TIDERACE_QUERIES=n` runs more.

use std::time::Duration;

use tiderace_engine::runtime::{CheckpointOptions, Job, JobOptions, JobReport, find_checkpoint};
use tiderace_testing::rounds;

use crate::data::{Rng, Table, cut, run, run_by};
use crate::slt::batch_rows;

/// Few values, so that rows tie, repeat, and lie exactly a gap or a frame apart.
fn table(seed: u64, changes: bool) -> Table {
    let columns = [
        "k BIGINT 0..3 null=10",
        "s STRING words=4 null=10",
        "v BIGINT -6..6 null=15",
        "ts TIMESTAMP step=1ms",
        "watermark ts 30ms",
    ];
    Table::parse(&format!("t rows=160 seed={seed} noise={}", if changes { 120 } else { 0 }), &columns.map(str::to_owned))
}

fn pick<'a>(rng: &mut Rng, from: &[&'a str]) -> &'a str {
    from[rng.below(from.len() as u64) as usize]
}

fn partition(rng: &mut Rng) -> &'static str {
    pick(rng, &["", "PARTITION BY k", "PARTITION BY k", "PARTITION BY s", "PARTITION BY k, s"])
}

fn sorted(rng: &mut Rng, columns: &[&str]) -> String {
    format!("{} {}", pick(rng, columns), pick(rng, &["", "DESC", "NULLS FIRST", "DESC NULLS LAST"]))
}

/// A query, and the same for the batch.
type Queries = (String, String);

fn top_n(rng: &mut Rng) -> Queries {
    let from = pick(rng, &["t", "t", "(SELECT k, s, sum(v) AS v FROM t GROUP BY k, s)"]);
    let order = sorted(rng, &["v", "v", "s", "v + k"]);
    let (first, last) = (rng.between(1, 3), rng.between(1, 8));
    let sql = if rng.below(5) == 0 {
        format!("SELECT k, s, v FROM {from} ORDER BY {order}, k, s, v LIMIT {last} OFFSET {}", first - 1)
    } else {
        let function = pick(rng, &["row_number", "row_number", "rank", "dense_rank"]);
        let ties = if function == "row_number" { ", k, s, v" } else { "" };
        let bound = match rng.below(6) {
            0 => format!("n = {first}"),
            1 => format!("n BETWEEN {first} AND {last}"),
            2 => format!("{last} > n AND v <> 5"),
            3 => format!("n IN ({first}, {last})"),
            _ => format!("n <= {last}"),
        };

        let shown = pick(rng, &["k, s, v", "k, s, v, n", "n, v"]);
        let by = partition(rng);
        format!("SELECT {shown} FROM (SELECT *, {function}() OVER ({by} ORDER BY {order}{ties}) AS n FROM {from}) WHERE {bound}")
    };
    (sql.clone(), sql)
}

fn frame(rng: &mut Rng, units: &str, is_time: bool) -> String {
    let bound = |offset: i64| {
        let length = if is_time && units == "RANGE" {
            format!("INTERVAL '{} milliseconds'", 3 * offset.abs())
        } else {
            offset.abs().to_string()
        };
        match offset {
            0 => "CURRENT ROW".to_owned(),
            ..0 => format!("{length} PRECEDING"),
            _ => format!("{length} FOLLOWING"),
        }
    };

    let end = if rng.below(2) == 0 { 0 } else { rng.between(-2, 3) };
    let start = if rng.below(4) == 0 { "UNBOUNDED PRECEDING".to_owned() } else { bound(end - rng.between(0, 4)) };
    format!("{units} BETWEEN {start} AND {}", if rng.below(12) == 0 { "UNBOUNDED FOLLOWING".to_owned() } else { bound(end) })
}

fn over(rng: &mut Rng) -> Queries {
    let order = if rng.below(3) > 0 { "ts".to_owned() } else { sorted(rng, &["v", "ts"]) };
    // Functions that tell peers apart get an order in which only equal rows tie.
    let is_total = rng.below(2) == 0;
    let by = format!("{} ORDER BY {order}{}", partition(rng), if is_total { ", s DESC, k, v, ts" } else { "" });
    let calls = (0..rng.between(1, 3)).map(|number| {
        let units = if is_total { "ROWS" } else { pick(rng, &["RANGE", "RANGE", "GROUPS"]) };
        let frame = frame(rng, units, order.starts_with("ts"));
        let (call, frame) = match rng.below(6) {
            0 => (pick(rng, &["rank()", "dense_rank()", "rank()", "dense_rank()", "percent_rank()", "cume_dist()"]), ""),
            1 if is_total => {
                (pick(rng, &["row_number()", "lag(v)", "lag(s, 2, 'none')", "lead(s)", "lead(v, 3, 0)", "ntile(3)"]), "")
            }
            2 if is_total => (pick(rng, &["first_value(s)", "last_value(v)", "nth_value(v, 2)"]), frame.as_str()),
            _ => (
                pick(rng, &["count(*)", "count(s)", "sum(v)", "avg(v)", "min(v)", "max(s)", "sum(CAST(v AS DOUBLE))"]),
                frame.as_str(),
            ),
        };
        format!("{call} OVER ({by} {frame}) AS c{number}")
    });

    let sql = format!("SELECT k, s, v, ts, {} FROM t", calls.collect::<Vec<_>>().join(", "));
    (sql.clone(), sql)
}

/// The rows of `from` with the bounds of their sessions, in batch SQL: a session begins where the row before is more than the gap away.
pub fn sessions(from: &str, key: &str, gap: &str) -> String {
    format!(
        "(SELECT *, min(ts) OVER (PARTITION BY {key}, n) AS window_start, max(ts) OVER (PARTITION BY {key}, n) + {gap} AS window_end
          FROM (SELECT *, sum(begins) OVER (PARTITION BY {key} ORDER BY ts) AS n
            FROM (SELECT *, CASE WHEN ts <= lag(ts) OVER (PARTITION BY {key} ORDER BY ts) + {gap} THEN 0 ELSE 1 END AS begins FROM {from})))"
    )
}

fn session(rng: &mut Rng) -> Queries {
    let key = pick(rng, &["k", "s", "k, s"]);
    let gap = format!("INTERVAL '{} milliseconds'", rng.between(1, 12));
    let calls = pick(rng, &["count(*) AS a", "sum(v) AS a, max(s) AS b", "count(DISTINCT v) AS a, min(ts) AS b", "avg(v) AS a"]);
    let emit = pick(rng, &["", "", "EMIT CHANGES", "ALLOW LATENESS INTERVAL '20 milliseconds'"]);
    let grouped = |keys: &str, filter: &str| {
        format!("SELECT {keys}, window_start, window_end, {calls} FROM $ {filter} GROUP BY {keys}, window_start, window_end")
    };
    let (sql, emit) = match rng.below(7) {
        0 => ("SELECT k, v, ts, window_start, window_end FROM $ WHERE v > 0".to_owned(), ""),
        1 => (grouped(key, "WHERE v > 0"), ""),
        2 => (grouped("v", ""), ""),
        3 | 4 => {
            let bounds = format!("SESSION_START(ts, {gap}) AS ws, SESSION_END(ts, {gap}) AS we");
            let sql = format!("SELECT {key}, {bounds}, {calls} FROM t WHERE v > -4 GROUP BY {key}, SESSION(ts, {gap}) {emit}");
            return (sql, grouped(key, "").replace('$', &sessions("t WHERE v > -4", key, &gap)));
        }
        _ => (grouped(key, ""), emit),
    };

    let call = format!("TABLE(SESSION(TABLE t PARTITION BY {key}, DESCRIPTOR(ts), {gap}))");
    (format!("{} {emit}", sql.replace('$', &call)), sql.replace('$', &sessions("t", key, &gap)))
}

/// The forms with an operator or a path of their own.
fn others(rng: &mut Rng) -> Queries {
    let size = "INTERVAL '20 milliseconds'";
    let sql = pick(
        rng,
        &[
            "SELECT DISTINCT ON (k, v) k, v, ts FROM t ORDER BY k, v, ts",
            "SELECT DISTINCT ON (k, v) k, v, ts FROM t ORDER BY k, v, ts DESC",
            "SELECT k, v FROM t ORDER BY v DESC, k OFFSET 50",
            "SELECT count(*) FROM (SELECT * FROM t LIMIT 100 OFFSET 20)",
            "SELECT k, v, rank() OVER (PARTITION BY window_start, k ORDER BY v) AS n FROM $ QUALIFY n <= 2",
            "SELECT k, v, sum(v) OVER (PARTITION BY window_start, k) FROM $",
            "SELECT k, count(DISTINCT v) OVER (PARTITION BY k ORDER BY ts RANGE INTERVAL '9 milliseconds' PRECEDING) FROM t",
            "SELECT k, count(*) FROM t WHERE ts + v * INTERVAL '4000' DAY > now() GROUP BY k",
        ],
    );

    let batch = sql.replace('$', &format!("(SELECT *, date_bin({size}, ts) AS window_start FROM t)"));
    // The job's clock starts in 1970, the rows are of 2023.
    (sql.replace('$', &format!("TUMBLE(t, ts, {size})")), batch.replace("ts + v * INTERVAL '4000' DAY > now()", "v > -5"))
}

/// Kills a job soon after each of its next few checkpoints; counts the runs that resumed from one.
fn kill(
    start: &dyn Fn() -> Job,
    of: &CheckpointOptions,
    cores: usize,
    rng: &mut Rng,
    resumed: &mut u64,
) -> Result<JobReport, String> {
    for _ in 0..4 {
        let job = start();
        let checkpoints = 1 + rng.below(2);
        while !job.is_finished() && job.completed_checkpoints().is_none_or(|(made, _)| made < checkpoints) {
            std::thread::sleep(Duration::from_micros(100));
        }
        job.abort();
        job.wait().map_err(|e| e.to_string())?;
        *resumed += u64::from(find_checkpoint(of, cores, 256).unwrap().is_some_and(|found| !found.finished));
    }

    start().wait().map_err(|e| e.to_string())
}

fn check(queries: fn(&mut Rng) -> Queries, count: u64, may_change: bool, killed_every: u64) {
    let number = |name: &str| std::env::var(name).ok().and_then(|v| v.parse::<u64>().ok());
    let only = number("TIDERACE_SEED");
    let count = number("TIDERACE_QUERIES").unwrap_or(count);
    let mut failures = Vec::new();
    let mut resumed = 0;

    for seed in only.map_or(1..=count, |seed| seed..=seed) {
        let mut rng = Rng::new(seed * 15_485_863);
        let tables = [table(seed, may_change && seed.is_multiple_of(3))];
        let (sql, batch) = queries(&mut rng);
        let cores = 1 + rng.below(3) as usize;
        let input = vec![cut(&tables[0], &mut rng)];
        let got = if seed.is_multiple_of(killed_every) {
            let folder = tempfile::tempdir().unwrap();
            let directory = folder.path().join("checkpoints");
            let of = CheckpointOptions { directory, interval_ms: 10, definition: sql.clone(), reopens_finished: false };
            let options = JobOptions { cores, checkpoints: Some(of.clone()), poll_rows: 1, ..JobOptions::default() };
            run_by(&tables, input, &sql, seed, options, |start| kill(start, &of, cores, &mut rng, &mut resumed))
                .map(|(rows, _)| rows)
        } else {
            run(&tables, input, &sql, cores, seed)
        };

        let why = match (got, batch_rows(&tables, &batch)) {
            (Ok(got), Ok(expected)) if got == expected => continue,
            (Ok(got), Ok(expected)) => {
                let missing: Vec<_> = expected.iter().filter(|(row, n)| got.get(*row) != Some(n)).take(3).collect();
                let extra: Vec<_> = got.iter().filter(|(row, n)| expected.get(*row) != Some(n)).take(3).collect();
                format!("expected {missing:?}\n  got      {extra:?}")
            }
            (Err(why), _) | (_, Err(why)) => why,
        };
        failures.push(format!("TIDERACE_SEED={seed} at {cores} cores: {sql}\n  {why}"));
    }

    println!("{count} queries, {resumed} runs went on from a checkpoint");
    assert!(failures.is_empty(), "{} queries fail:\n{}", failures.len(), failures[..failures.len().min(10)].join("\n"));
    assert!(only.is_some() || resumed > 0, "no run went on from a checkpoint");
}

#[test]
fn top_ns_end_with_the_rows_of_the_batch() {
    check(top_n, rounds(30, 120), true, 5);
}

#[test]
fn over_windows_end_with_the_rows_of_the_batch() {
    check(over, rounds(30, 150), true, 5);
}

#[test]
fn sessions_end_with_the_rows_of_the_batch() {
    check(session, rounds(15, 60), false, 3);
}

#[test]
fn other_forms_go_on_from_checkpoints() {
    check(others, rounds(10, 30), true, 1);
}
