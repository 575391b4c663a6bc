//! The deterministic simulator: real jobs on a simulated machine, with faults from a seed. See `docs/contributing/testing.md`.
//!
//! ```text
//! simulator [FILTER]                    the tests
//! simulator --replay SEED               prints the trace of one seed
//! simulator --seeds WORD…               lists the first seeds that have these words in their layout or faults
//! simulator --soak SECONDS FIRST_SEED   tries seed after seed; further words select them likewise
//! ```
//! It has a `main` of its own, as only a process with one thread can be forked safely.
#![allow(clippy::unwrap_used, missing_docs, unreachable_pub, reason = "tests")]

mod damage;
mod deployment;
mod local;
mod machine;
mod models;
mod nodes;
mod queries;
mod random;
mod scenario;
mod script;
mod supervisor;
mod trace;
mod workload;

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::process::{Command, ExitCode};
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use tiderace_planner::plan::{ExplainFormat, Planner};
use tiderace_runtime::runtime::defects::Defect;
use tiderace_testing::rounds;

use crate::deployment::{NO_COMPILED_CODE, Platform, connectors};
use crate::queries::{Output, Query};
use crate::random::Random;
use crate::script::{DAMAGE, FIRST_DAMAGING_SEED, FIRST_OUTAGE_SEED, Fault, OUTAGE_SINKS, Script, Trouble};
use crate::trace::{Promise, Report};
use crate::workload::{Target, Workload};

/// How many seeds may be tried to find a defect.
const SEARCHED_SEEDS: usize = 100;
const LISTED_SEEDS: usize = 20;
/// What must have happened with at least one seed, and the scripts to try if the first seeds lack it.
const COVERED: &[(&str, fn(&Script) -> bool)] = &[
    ("Edit on Machines", |s| s.platform == Platform::Machines && s.faults == [Fault::Edit]),
    ("Edit on Pods", |s| s.platform == Platform::Pods && s.faults == [Fault::Edit]),
    ("RescaleInPlace on Pods", |s| matches!(s.faults[..], [Fault::RescaleInPlace(_)]) && s.layout.has_copies()),
    ("Savepoint on Pods", |s| s.platform == Platform::Pods && matches!(s.faults[..], [Fault::Savepoint(_)])),
    ("Snapshot on Pods", |s| s.faults == [Fault::Snapshot]),
    ("absent workers on Machines", |s| s.platform == Platform::Machines && s.faults == [Fault::Absence]),
    ("absent workers on Pods", |s| s.platform == Platform::Pods && s.faults == [Fault::Absence]),
    ("deferred commits", |s| s.platform == Platform::Local && s.faults.contains(&Fault::TargetOutage)),
    ("dropped hosts", |s| s.faults == [Fault::DroppedHost]),
    ("evictions", |s| s.faults == [Fault::Eviction]),
    ("faults inside changes", |s| matches!(s.faults[..], [Fault::RescaleInPlace(_)])),
    ("lost volumes of new workers", |s| s.faults == [Fault::LostNewVolume]),
    ("swapped addresses", |s| s.faults == [Fault::SwappedAddresses]),
    ("broken links", |s| s.faults == [Fault::BrokenLink]),
    ("failed syncs", |s| s.faults == [Fault::FailedSync]),
    ("full disks", |s| s.faults == [Fault::FullDisk]),
    ("groups of two", |s| s.faults == [Fault::LostHost] && s.has_bucket),
    ("kills", |s| s.faults == [Fault::Kill]),
    ("lost answers of the bucket", |s| s.faults == [Fault::FailingBucket]),
    ("lost names", |s| s.faults == [Fault::PowerLoss]),
    ("lost replies", |s| s.faults == [Fault::LostReply]),
    ("lost volumes", |s| s.faults == [Fault::LostVolume]),
    ("one-way cuts", |s| s.faults == [Fault::OneWayCut]),
    ("outages of the bucket", |s| s.faults == [Fault::UnreachableBucket]),
    ("pods with CannotAccept", |s| s.faults == [Fault::HalfAlive(Trouble::CannotAccept)]),
    ("pods with CannotConnect", |s| s.faults == [Fault::HalfAlive(Trouble::CannotConnect)]),
    ("pods with HungDisk", |s| s.faults == [Fault::HalfAlive(Trouble::HungDisk)]),
    ("pods with MissesBucket", |s| s.faults == [Fault::HalfAlive(Trouble::MissesBucket)]),
    ("pods with MissesPeer", |s| s.faults == [Fault::HalfAlive(Trouble::MissesPeer)]),
    ("power losses of one worker", |s| s.faults == [Fault::PowerLoss] && s.layout.processes() > 1),
    ("rebuilding edits", |s| s.platform == Platform::Local && s.faults == [Fault::Edit] && s.workload.has("totals")),
    ("refused starts", |s| s.faults == [Fault::RefusedStart]),
    ("rescales", |s| s.platform == Platform::Local && matches!(s.faults[..], [Fault::Rescale(_)])),
    ("rescales without a worker", |s| {
        let keeps_copies =
            matches!(s.faults[..], [Fault::Rescale(next)] if next.has_copies() && next.workers != s.layout.workers);
        keeps_copies && s.platform == Platform::Pods && s.layout.has_copies() && s.layout.processes() > 2
    }),
    ("restored savepoints", |s| s.platform == Platform::Local && matches!(s.faults[..], [Fault::Savepoint(_)])),
    ("resumed starts", |s| s.platform == Platform::Local && s.faults == [Fault::Kill]),
    ("returns at a checkpoint", |s| s.faults == [Fault::Eviction] && s.layout.has_copies() && s.layout.processes() > 2),
    ("rows behind a late checkpoint", |s| s.faults == [Fault::UnreachableBucket] && s.layout.processes() > 1),
    ("slow requests", |s| s.faults == [Fault::SlowBucket]),
    ("spills", |s| s.platform == Platform::Local && s.workload.has("texts")),
    ("stops", |s| matches!(s.faults[..], [Fault::Savepoint(_)])),
    ("takeovers", |s| s.platform == Platform::Local && s.faults == [Fault::LostHost]),
    ("takeovers from copies", |s| s.faults == [Fault::LostHost] && !s.has_bucket),
    ("tight volumes", |s| s.faults == [Fault::TightVolumes]),
    ("torn files", |s| s.faults == [Fault::PowerLoss]),
    ("vnodes freed later", |s| {
        let grows = matches!(s.faults[..], [Fault::RescaleInPlace(workers)] if workers > s.layout.processes());
        grows && s.layout.processes() > 1 && s.layout.max_parallelism.is_power_of_two()
    }),
    ("waits for a standby", |s| s.faults == [Fault::Eviction] && s.layout.has_copies() && s.layout.processes() > 2),
    ("waits for a target", |s| s.faults == [Fault::TargetOutage]),
    ("wrong clocks", |s| matches!(s.faults[..], [Fault::WrongClock(_)])),
    ("zombies", |s| s.faults == [Fault::Isolation]),
];

type TestResult = Result<(), String>;

const TESTS: [(&str, fn() -> TestResult); 13] = [
    ("each_query_has_its_operators", each_query_has_its_operators),
    ("jobs_keep_their_promises_under_all_faults", jobs_keep_their_promises_under_all_faults),
    ("a_flipped_bit_in_any_file_loses_no_row", a_flipped_bit_in_any_file_loses_no_row),
    ("a_failover_ends_while_the_targets_are_down", a_failover_ends_while_the_targets_are_down),
    ("a_seed_replays_exactly_in_another_process", a_seed_replays_exactly_in_another_process),
    ("finds_a_refused_start_that_deletes_output", || {
        finds(Defect::PublishesBeforeChecking, Promise::ExactRows, |script| {
            script.workload.has("copies") && script.layout.workers.is_none() && script.faults == [Fault::RefusedStart]
        })
    }),
    ("finds_slow_checkpoints_that_starve_the_job", || {
        finds(Defect::MakesUpCheckpoints, Promise::Throughput, |script| !script.has_bucket && script.layout.workers.is_none())
    }),
    ("finds_a_wrong_clock_that_expires_all_state", || {
        finds(Defect::TrustsEveryClock, Promise::ExactRows, |script| {
            let is_small =
                script.platform == Platform::Local && script.layout.workers == Some(2) && script.layout.cores_each == 1;
            is_small && script.workload.has("expiring") && script.faults == [Fault::WrongClock(3)]
        })
    }),
    ("finds_a_backlog_that_blocks_every_start", || {
        finds(Defect::JoinsWithAllPieces, Promise::CleanFailure, |script| {
            let is_large = matches!(script.faults[..], [Fault::Backlog(bytes)] if bytes > tiderace_cluster::ENTRY_BYTES_MAX);
            is_large
                && script.platform == Platform::Local
                && script.layout.workers == Some(2)
                && script.workload.sinks[0].1 == Target::Ledger
        })
    }),
    ("finds_a_repair_that_fills_the_volumes", || {
        finds(Defect::CopiesWithoutRoom, Promise::CleanFailure, |script| script.faults == [Fault::TightVolumes])
    }),
    ("finds_a_new_worker_that_needs_its_empty_volume", || {
        finds(Defect::NeedsVolumeWithoutState, Promise::CleanFailure, |script| script.faults == [Fault::LostNewVolume])
    }),
    ("finds_hosts_that_trust_their_stored_roster", || {
        finds(Defect::TrustsStoredRoster, Promise::CleanFailure, |script| script.faults == [Fault::SwappedAddresses])
    }),
    ("finds_a_damaged_raft_log_that_keeps_a_worker_out", || {
        finds_among(Defect::KeepsDamagedRaftLog, Promise::CleanFailure, [FIRST_DAMAGING_SEED + 1])
    }),
];

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let number = |text: &str| text.parse::<u64>().unwrap_or_else(|_| panic!("expected a number, got '{text}'"));
    machine::sandbox::fix_hash_seed();

    // No simulation then pays for what the planner and Tokio initialize at first use, or is killed in the middle of that.
    drop(tokio::runtime::Builder::new_current_thread().enable_all().build());
    scenario::create_topics(&mut Random::new(0));
    LazyLock::force(&EXPLAINED);

    let result = match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["--replay", seed] => replay(number(seed)),
        ["--seeds", ref words @ ..] => {
            for seed in seeds_with_words(0, words).take(LISTED_SEEDS) {
                println!("{seed} {}", Script::of(seed).summary());
            }
            Ok(())
        }
        ["--soak", seconds, first, ref words @ ..] => {
            let deadline = Instant::now() + Duration::from_secs(number(seconds));
            explore(seeds_with_words(number(first), words).take_while(|_| Instant::now() < deadline)).map(drop)
        }
        ref arguments => run_tests(arguments),
    };
    result.inspect_err(|failure| eprintln!("error: {failure}")).map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

/// Understands enough of the arguments of an ordinary test program for `cargo test`.
fn run_tests(arguments: &[&str]) -> TestResult {
    let filters: Vec<_> = arguments.iter().filter(|argument| !argument.starts_with('-')).collect();
    let is_skipped = |name: &str| arguments.iter().any(|argument| argument.strip_prefix("--skip=") == Some(name));
    let is_chosen =
        |name: &str| !is_skipped(name) && (filters.is_empty() || filters.iter().any(|filter| name.contains(**filter)));
    for (name, test) in TESTS.iter().filter(|(name, _)| is_chosen(name) && !arguments.contains(&"--ignored")) {
        if arguments.contains(&"--list") {
            println!("{name}: test");
        } else {
            let began = Instant::now();
            test().map_err(|failure| format!("test {name} failed: {failure}"))?;
            println!("test {name} ... ok <{:.3}s>", began.elapsed().as_secs_f64());
        }
    }

    Ok(())
}

fn simulate(seed: u64, defect: Option<Defect>) -> Report {
    let result = machine::sandbox::run(|| {
        if let Some(defect) = defect {
            defect.enable();
        }
        scenario::run(seed);
    });

    result.map(|bytes| serde_json::from_slice(&bytes).unwrap()).unwrap_or_else(|status| {
        let violations = vec![(Promise::CleanFailure, format!("the simulation ended with {status}"))];
        Report { lines: Vec::new(), schedule: 0, counts: BTreeMap::new(), violations }
    })
}

fn text(report: &Report) -> String {
    let mut text = report.lines.join("\n");
    writeln!(text, "\nschedule {:016x}", report.schedule).unwrap();
    text
}

fn replay(seed: u64) -> TestResult {
    let report = simulate(seed, None);
    print!("{}", text(&report));
    report.violations.first().map_or(Ok(()), |(promise, text)| Err(format!("{promise:?}: {text}")))
}

/// Prints each violation as it is found. Returns how often each kind of fault had an effect.
fn explore(seeds: impl Iterator<Item = u64>) -> Result<BTreeMap<String, u64>, String> {
    let mut counts = BTreeMap::<String, u64>::new();
    let mut tried = 0;
    let mut failed = 0;
    for seed in seeds {
        let report = simulate(seed, None);
        for (promise, text) in &report.violations {
            println!("seed {seed} ({}): {promise:?}: {text}", Script::of(seed).summary());
        }
        for (what, count) in report.counts {
            *counts.entry(what).or_default() += count;
        }
        tried += 1;
        failed += u64::from(!report.violations.is_empty());
    }

    println!("{tried} seeds: {}", counts.iter().map(|(what, count)| format!("{count} {what}")).collect::<Vec<_>>().join(", "));
    match failed {
        0 => Ok(counts),
        _ => Err(format!("{failed} of {tried} seeds failed; see one with `{} --replay SEED`", program())),
    }
}

fn program() -> String {
    std::env::current_exe().unwrap().display().to_string()
}

fn jobs_keep_their_promises_under_all_faults() -> TestResult {
    let mut counts = explore((0..queries::ALL.len() as u64 * rounds(1, 8)).step_by(rounds(3, 1)))?;
    for (what, suits) in COVERED {
        let mut seeds = seeds_with(*suits);
        while !counts.contains_key(*what) {
            let seed = seeds.next().ok_or_else(|| format!("no seed had any {what}"))?;
            counts.extend(explore(seed..=seed)?);
        }
    }

    Ok(())
}

fn a_flipped_bit_in_any_file_loses_no_row() -> TestResult {
    let counts = explore((FIRST_DAMAGING_SEED..).take(rounds(1, DAMAGE.len())))?;
    let few = ["in checkpoints/N.json", "in volume/checkpoints/N.json"];
    let others = ["job.json", "N.data", "undo/N", "undo/written", "index.json", "record.json", "lengths/", "raft/"];
    for file in few.into_iter().chain(rounds(Vec::new(), others.to_vec())) {
        if !counts.keys().any(|what| what.contains(file)) {
            return Err(format!("no seed had a flip in {file}"));
        }
    }

    Ok(())
}

fn a_failover_ends_while_the_targets_are_down() -> TestResult {
    explore((FIRST_OUTAGE_SEED..).take(rounds(3, 8 * OUTAGE_SINKS.len()))).map(drop)
}

fn a_seed_replays_exactly_in_another_process() -> TestResult {
    for seed in seeds_with(|script| script.faults == [Fault::LostHost]).take(rounds(1, 3)).chain(0..rounds(1, 6)) {
        let output = Command::new(program()).args(["--replay", &seed.to_string()]).output().unwrap();
        let first = text(&simulate(seed, None));
        let second = String::from_utf8(output.stdout).unwrap();
        if first != second {
            let lines = first.lines().zip(second.lines()).find(|(first, second)| first != second);
            return Err(format!("two runs of seed {seed} differ, first in {lines:#?}"));
        }
    }

    Ok(())
}

fn seeds_with_words(first: u64, words: &[&str]) -> impl Iterator<Item = u64> {
    (first..).filter(|seed| words.iter().all(|word| Script::of(*seed).summary().contains(word)))
}

/// The first seeds whose scripts suit a test.
fn seeds_with(suits: fn(&Script) -> bool) -> impl Iterator<Item = u64> {
    (0..).filter(move |seed| suits(&Script::of(*seed))).take(SEARCHED_SEEDS)
}

/// For each query. Planning advances counters that reach file names, so every process does it once, before any simulation.
static EXPLAINED: LazyLock<Vec<Result<String, String>>> = LazyLock::new(|| queries::ALL.iter().map(explain).collect());

/// The EXPLAIN of a query on two cores.
fn explain(query: &Query) -> Result<String, String> {
    let target = if query.output == Output::Keyed { Target::Store } else { Target::Files };
    let planner = Planner::new().connectors(connectors()).setting(NO_COMPILED_CODE.0, NO_COMPILED_CODE.1);
    let plan = planner.cores(2).plan(&Workload::new(vec![(query.name, target)]).sql());
    plan.map(|plan| plan.explain(ExplainFormat::Text)).map_err(|errors| errors.to_string())
}

fn each_query_has_its_operators() -> TestResult {
    let failure = |(query, explained): (&Query, &Result<String, String>)| match explained {
        Ok(plan) if query.operators.iter().all(|kind| plan.contains(kind)) => None,
        Ok(text) | Err(text) => Some(format!("{} needs {:?}:\n{text}\n", query.name, query.operators)),
    };
    let failures = String::from_iter(queries::ALL.iter().zip(&*EXPLAINED).filter_map(failure));
    if failures.is_empty() { Ok(()) } else { Err(failures) }
}

/// Puts a defect back, and looks for a seed that breaks the promise only then. To save time, it skips scripts that can't.
fn finds(defect: Defect, promise: Promise, suits: fn(&Script) -> bool) -> TestResult {
    finds_among(defect, promise, seeds_with(suits))
}

fn finds_among(defect: Defect, promise: Promise, seeds: impl IntoIterator<Item = u64>) -> TestResult {
    if !cfg!(debug_assertions) {
        return Err("defects exist only in builds with debug assertions".to_owned());
    }
    let breaks = |seed, defect| simulate(seed, defect).violations.into_iter().find(|(broken, _)| *broken == promise);
    let found = seeds.into_iter().find_map(|seed| Some((seed, breaks(seed, Some(defect))?)));
    let (seed, (_, text)) = found.ok_or_else(|| format!("no seed breaks {promise:?}"))?;
    println!("with {defect:?}, seed {seed}: {text}");
    breaks(seed, None).map_or(Ok(()), |(_, text)| Err(format!("seed {seed} fails without the defect, too: {text}")))
}
