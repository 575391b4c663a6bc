//! Nexmark over recorded events that are replayed from memory: what the queries cost, without the making of events.
//!
//! Flink beside us is measured with a source that replays the same rows (`docs/bench/`), so the two are alike: 20 000 recorded events, their times
//! moved on by 20 s a loop, given to a table with a computed event time and a watermark. Its `blackhole` adds nothing up; ours does with
//! `digest`, which proves the rows, and doesn't with `plain`, which is the rate beside Flink. For joins, ranks and sessions ids move
//! on as times do, or a join's result would grow with the square of the loops. A refused query is reported and skipped.
//!
//! Usage: `cargo bench --bench replayed -- [q0 q1 …] [--loops N] [--cores 1,2] [--rounds N] [--seconds N] [--plain] [--peer PROGRAM] [--scaling]`
//!
//! The source moves the events as it reads them, for as many loops as take `--seconds` (5). With `--loops`, and for `digest`, all
//! loops are made before the clock starts, and their memory is not counted in the peak. Rates are the median of the rounds.
//!
//! `--scaling` compares one job on all cores with as many independent jobs on one core each.
//!
//! The variable `SETTINGS` is put before each query, as in `SETTINGS="SET 'engine.tick' = '10 ms';"`.
//!
//! `PROGRAM QUERY` is run before each query and prints another engine's million events a CPU second, as `benches/flink/rate` does.

#[path = "measure/looping.rs"]
mod looping;
mod measure;

use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::thread;

use arrow::array::RecordBatch;
use arrow::compute::concat_batches;
use looping::{Looping, moved};
use measure::{Figures, Missing};
use tiderace_engine::batch::DeltaBatch;
use tiderace_engine::connect::memory::{MemoryInput, MemoryOutput};
use tiderace_engine::plan::Planner;
use tiderace_engine::runtime::graph::Role;
use tiderace_engine::runtime::{Job, JobOptions};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const SCRIPT: &str = include_str!("replayed.sql");
/// Rows of a batch, as sources of files make them.
const BATCH_ROWS: usize = 4096;
/// The recorded events.
const LOOP_EVENTS: usize = 20_000;
/// How far a loop's times (ms) and ids are from those of the one before it.
const LOOP_STEP: i64 = 20_000;

fn main() {
    let args: Vec<String> = std::env::args().skip(1).filter(|a| a != "--bench").collect();
    if let Some(at) = args.iter().position(|a| a == "--one") {
        run_one(&args[at + 1..]);
        return;
    }

    let value = |name: &str| args.iter().position(|a| a == name).and_then(|at| args.get(at + 1)).cloned();
    let loops: Option<usize> = value("--loops").and_then(|v| v.parse().ok());
    let cores: Vec<usize> = value("--cores").map_or(vec![1, 2], |v| v.split(',').filter_map(|c| c.parse().ok()).collect());
    let rounds: usize = value("--rounds").and_then(|v| v.parse().ok()).unwrap_or(3);
    let seconds = value("--seconds").and_then(|v| v.parse().ok()).unwrap_or(5.0);
    if args.iter().any(|a| a == "--scaling") {
        println!("query   M ev/s  independent   share  seconds  busy % of each core; its million rows");
        let cores = cores.into_iter().max().unwrap_or(2);
        for query in measure::queries(&args) {
            if print_scaling(&query, seconds, cores, rounds).is_err_and(|missing| missing.report(&query)) {
                std::process::exit(1);
            }
        }
        return;
    }

    let sinks: &[&str] = if args.iter().any(|a| a == "--plain") { &["plain"] } else { &["plain", "digest"] };
    println!(
        "query sink    cores      events  M ev/s/core   (least) M ev/CPU s    peer  ratio  peak MiB state B/ev  result rows  digest"
    );

    let mut has_failed = false;
    'queries: for query in measure::queries(&args) {
        let peer = value("--peer").and_then(|program| peer_rate(&program, &query));
        for cores in &cores {
            for sink in sinks {
                let (events, runs) = match run_rounds(&query, *cores, sink, loops, seconds, rounds) {
                    Ok(measured) => measured,
                    Err(missing) => {
                        has_failed |= missing.report(&query);
                        continue 'queries;
                    }
                };

                let rate = |run: &Figures| events as f64 / run.seconds / *cores as f64 / 1e6;
                let usual = median(runs.iter().map(rate));
                let least = runs.iter().map(rate).fold(f64::MAX, f64::min);

                // CPU time comes in steps of 10 ms.
                let by_cpu = median(runs.iter().map(|run| events as f64 / run.cpu_seconds.max(0.01) / 1e6));
                let beside = match peer.filter(|_| *cores == 1 && *sink == "plain") {
                    Some(peer) => format!("{peer:>7.3} {:>6.1}", by_cpu / peer),
                    None => format!("{:>7} {:>6}", "-", "-"),
                };
                let peak = runs.iter().map(|run| run.peak_bytes.saturating_sub(run.start_bytes)).max().unwrap_or(0) >> 20;
                let state = runs.iter().map(|run| run.state_bytes).max().unwrap_or(0) as f64 / events as f64;
                let Some(Figures { rows, digest, .. }) = runs.first() else { continue };

                println!(
                    "{query:<5} {sink:<7} {cores:>5} {events:>11} {usual:>12.2} {least:>9.2} {by_cpu:>10.2} {beside} {peak:>9} {state:>10.1} {rows:>12}  {digest}"
                );
            }
        }
    }

    if has_failed {
        std::process::exit(1);
    }
}

/// The number of events of a run, and the figures of each.
fn run_rounds(
    query: &str,
    cores: usize,
    sink: &str,
    loops: Option<usize>,
    seconds: f64,
    rounds: usize,
) -> Result<(usize, Vec<Figures>), Missing> {
    let (loops, mode, copies) = match loops {
        None if sink == "plain" => (loops_in(query, seconds)?, "looping", cores),
        _ => (loops.unwrap_or(if query == "q10" { 100 } else { 500 }), sink, 1),
    };
    let runs = (0..rounds.max(1)).map(|_| measure::child(&[query, &loops.to_string(), &cores.to_string(), mode]));
    Ok((loops * copies * LOOP_EVENTS, runs.collect::<Result<_, _>>()?))
}

/// How many loops take one core about so many seconds.
fn loops_in(query: &str, seconds: f64) -> Result<usize, Missing> {
    let trial_loops = if query == "q10" { 50.0 } else { 250.0 };
    let trial = measure::child(&[query, &trial_loops.to_string(), "1", "looping"])?;
    Ok((trial_loops * seconds / trial.seconds).ceil() as usize)
}

fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values = Vec::from_iter(values);
    values.sort_by(f64::total_cmp);
    values[(values.len() - 1) / 2]
}

/// Prints the rate of one job on `cores` as a share of what that many independent jobs reach: the median over pairs of runs.
fn print_scaling(query: &str, seconds: f64, cores: usize, rounds: usize) -> Result<(), Missing> {
    let loops = loops_in(query, seconds)?;
    let run = |cores: usize| measure::child(&[query, &loops.to_string(), &cores.to_string(), "looping"]);
    let rate = |run: &Figures| (loops * LOOP_EVENTS) as f64 / run.seconds / 1e6;
    let mut pairs = Vec::new();

    // The runs alternate, so that a change in the machine's speed affects both.
    for _ in 0..rounds.max(1) {
        let independent: f64 = thread::scope(|scope| {
            let jobs: Vec<_> = (0..cores).map(|_| scope.spawn(|| run(1))).collect();
            jobs.into_iter().map(|job| job.join().expect("no panic").map(|run| rate(&run))).sum::<Result<_, _>>()
        })?;
        let joint = run(cores)?;
        pairs.push((rate(&joint) * cores as f64 / independent, independent, joint));
    }

    pairs.sort_by(|a, b| a.0.total_cmp(&b.0));
    let (share, independent, joint) = &pairs[(pairs.len() - 1) / 2];
    let busy: Vec<String> = joint.idle_ms.iter().map(|ms| format!("{:.0}", 100.0 - *ms as f64 / 10.0 / joint.seconds)).collect();
    let rows: Vec<String> = joint.core_rows.iter().map(|rows| format!("{:.1}", *rows as f64 / 1e6)).collect();
    println!(
        "{query:<6} {:>7.2} {independent:>12.2} {share:>7.2} {:>8.1}  {}; {}",
        share * independent,
        joint.seconds,
        busy.join(" "),
        rows.join(" ")
    );

    Ok(())
}

/// The number that the peer prints last. A query that it can't run is reported.
fn peer_rate(program: &str, query: &str) -> Option<f64> {
    let output = Command::new(program).arg(query).output().unwrap_or_else(|error| panic!("{program}: {error}"));
    let last_line = |text: &[u8]| String::from_utf8_lossy(text).trim().lines().last().unwrap_or_default().to_owned();
    let rate = last_line(&output.stdout).parse().ok().filter(|_| output.status.success());
    if rate.is_none() {
        println!("{query:<5} the peer has no rate: {}", last_line(&output.stderr));
    }
    rate
}

/// One query in this process.
fn run_one(args: &[String]) {
    let [query, loops, cores, sink] = args else { panic!("--one QUERY LOOPS CORES plain|digest|looping") };
    let loops: i64 = loops.parse().expect("a number of loops");
    let cores: usize = cores.parse().expect("a number of cores");
    let (head, sql) = section(query);
    let [_, tables, moving] = head[..] else { panic!("--- QUERY TABLES COLUMNS") };

    let tables = section(tables).1;
    let recorded = recorded(tables);
    let moving: Vec<String> = moving.split(',').map(str::to_owned).collect();

    let is_looping = sink == "looping";
    let mut splits = vec![Vec::new(); cores];
    for round in 0..if is_looping { cores as i64 } else { loops } {
        let by = if is_looping { 0 } else { round * LOOP_STEP };
        splits[round as usize % cores].extend(recorded.iter().map(|batch| DeltaBatch::append(moved(batch, &moving, by))));
    }

    let input = MemoryInput::with_splits(recorded[0].schema(), splits).expect("batches of one schema");
    let _registration = input.register("events").expect("a free name");
    let folder = measure::folder();
    let variables = [
        ("source".to_owned(), "'connector' = 'memory', 'name' = 'events'".to_owned()),
        ("sink".to_owned(), format!("'connector' = 'blackhole', 'digest' = '{}'", sink == "digest")),
        ("folder".to_owned(), folder.path().display().to_string()),
    ];

    let options = Planner::new().cores(cores).variables(variables.into());
    let settings = std::env::var("SETTINGS").unwrap_or_default();
    let mut plan = options.plan(&format!("{settings}\n{tables}\n{sql}"));
    for node in
        plan.iter_mut().flat_map(|plan| &mut plan.graph.nodes).filter(|node| is_looping && node.name.starts_with("events"))
    {
        if let Role::Source(spec) = &mut node.role {
            spec.source = Arc::new(Looping { source: spec.source.clone(), loops, moving: moving.clone(), step: LOOP_STEP });
        }
    }

    measure::run(plan, cores, "sink");
}

/// The words of a section's first line, and its text.
fn section(name: &str) -> (Vec<&'static str>, &'static str) {
    let sections = SCRIPT.split("\n--- ").filter_map(|section| section.split_once('\n'));
    let found = sections.map(|(head, text)| (head.split(' ').collect::<Vec<_>>(), text)).find(|(head, _)| head[0] == name);
    found.unwrap_or_else(|| panic!("replayed.sql has no section {name}"))
}

/// The recorded events, by the columns of the table.
fn recorded(tables: &str) -> Vec<RecordBatch> {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data/golden/events.jsonl.gz");
    let output = MemoryOutput::new(1 << 20);
    let _registration = output.register("recorded").expect("a free name");
    let (columns, _) = tables.split_once('(').and_then(|(_, rest)| rest.split_once(",\n  ts AS")).expect("the events' table");
    let job = Planner::new()
        .plan(&format!(
            "CREATE TABLE file ({columns}) WITH ('connector' = 'filesystem', 'path' = '{}', 'format' = 'json');
             CREATE TABLE recorded ({columns}) WITH ('connector' = 'memory', 'name' = 'recorded');
             INSERT INTO recorded SELECT * FROM file;",
            file.display()
        ))
        .unwrap_or_else(|errors| panic!("{errors}"));
    Job::start(job.graph, JobOptions { cores: 1, pin: false, ..JobOptions::default() }).wait().expect("the recorded events");

    let batches: Vec<RecordBatch> = output.take().into_iter().map(|part| part.changes.rows).collect();
    let all = concat_batches(&batches[0].schema(), &batches).expect("batches of one schema");
    assert_eq!(all.num_rows(), LOOP_EVENTS);

    (0..all.num_rows()).step_by(BATCH_ROWS).map(|from| all.slice(from, BATCH_ROWS.min(all.num_rows() - from))).collect()
}
