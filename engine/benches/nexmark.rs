//! Nexmark end to end, from the published Flink SQL: events per second and core, CPU per event, peak memory, state, and a digest of the result.
//!
//! `make bench` runs it in release. Each run is a process of its own, so that memory and allocator state don't carry over; runs of a
//! query alternate between its settings, and the best and the spread are printed. All events count (1 person : 3 auctions : 46 bids).
//! The digests of a query must be the same at every core count and in both modes, or it ends with an error.
//! The generator runs in the measured cores. `full`: every column of every event is built; `projected`: what the plan needs.
//!
//! Usage: `cargo bench --bench nexmark -- [q0 q1 …] [--events N] [--cores 1,2] [--rounds N]`

mod measure;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use measure::Figures;
use tiderace_engine::plan::Planner;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Flink 2.3's throughput in million events per second, on one core of the 2-core VM type used to set the goals (docs/design).
const FLINK: &[(&str, f64)] = &[
    ("q0", 1.2),
    ("q1", 1.4),
    ("q2", 1.5),
    ("q3", 1.45),
    ("q4", 0.23),
    ("q5", 0.47),
    ("q7", 0.078),
    ("q8", 0.98),
    ("q9", 0.14),
    ("q11", 0.35),
    ("q12", 0.58),
    ("q13", 0.97),
    ("q14", 0.94),
    ("q15", 0.46),
    ("q16", 0.17),
    ("q17", 0.38),
    ("q18", 0.26),
    ("q19", 0.21),
    ("q20", 0.22),
    ("q21", 0.42),
    ("q22", 0.79),
];

/// Nondeterministic queries: q12 uses processing time, and the others don't define the order of ties.
const UNDETERMINED: &[&str] = &["q6", "q9", "q12", "q18", "q19"];

fn main() {
    let args: Vec<String> = std::env::args().skip(1).filter(|a| a != "--bench").collect();
    if let Some(at) = args.iter().position(|a| a == "--one") {
        run_one(&args[at + 1..]);
        return;
    }

    let value = |name: &str| args.iter().position(|a| a == name).and_then(|at| args.get(at + 1)).cloned();
    let events: Option<u64> = value("--events").and_then(|v| v.parse().ok());
    let cores: Vec<usize> = value("--cores").map_or(vec![1, 2], |v| v.split(',').filter_map(|c| c.parse().ok()).collect());
    let rounds: usize = value("--rounds").and_then(|v| v.parse().ok()).unwrap_or(3);

    println!(
        "{:<5} {:<9} {:>5} {:>11} {:>12} {:>12} {:>9} {:>8} {:>9} {:>10} {:>11}  digest",
        "query",
        "rows",
        "cores",
        "events",
        "M ev/s/core",
        "(least)",
        "ns CPU/ev",
        "x Flink",
        "peak MiB",
        "state B/ev",
        "result rows"
    );

    let mut wrong = false;
    'queries: for query in measure::queries(&args) {
        let query = query.as_str();
        let flink = FLINK.iter().find(|(of, _)| *of == query).map(|(_, rate)| rate);
        let events = events.unwrap_or(match query {
            "q0" | "q1" | "q2" | "q12" | "q14" | "q21" | "q22" => 30_000_000,
            "q6" | "q10" => 2_000_000,
            _ => 10_000_000,
        });

        let mut best: BTreeMap<(usize, bool), Vec<Figures>> = BTreeMap::new();
        for _ in 0..rounds {
            for cores in &cores {
                for full in [true, false] {
                    match measure::child(&[
                        query,
                        &events.to_string(),
                        &cores.to_string(),
                        if full { "full" } else { "projected" },
                    ]) {
                        Ok(figures) => best.entry((*cores, full)).or_default().push(figures),
                        Err(missing) => {
                            wrong |= missing.report(query);
                            continue 'queries;
                        }
                    }
                }
            }
        }

        let mut digests: Vec<&str> = best.values().flatten().map(|f| f.digest.as_str()).collect();
        digests.dedup();
        if digests.len() > 1 && !UNDETERMINED.contains(&query) {
            eprintln!("{query}: not the same rows at all core counts and in both modes: {digests:?}");
            wrong = true;
        }

        for ((cores, full), all) in &best {
            let rate = |f: &Figures| events as f64 / f.seconds / *cores as f64 / 1e6;
            let most = all.iter().map(rate).fold(f64::MIN, f64::max);
            let least = all.iter().map(rate).fold(f64::MAX, f64::min);
            let cpu = all.iter().map(|f| f.cpu_seconds).fold(f64::MAX, f64::min) / events as f64 * 1e9;
            let peak = all.iter().map(|f| f.peak_bytes).max().unwrap_or(0) >> 20;
            let state = all.iter().map(|f| f.state_bytes).max().unwrap_or(0) as f64 / events as f64;
            let same = all.iter().all(|f| f.digest == all[0].digest);
            let digest = match same {
                true => all[0].digest.clone(),
                false if UNDETERMINED.contains(&query) => "(by the clock or by ties: other rows each time)".into(),
                false => "DIFFERS BETWEEN RUNS".into(),
            };

            println!(
                "{query:<5} {:<9} {cores:>5} {events:>11} {most:>12.2} {least:>12.2} {cpu:>9.1} {:>8} {peak:>9} {state:>10.1} {:>11}  {digest}",
                if *full { "full" } else { "projected" },
                flink.map_or_else(|| "-".to_owned(), |flink| format!("{:.1}", most / flink)),
                all[0].rows,
            );
        }
    }

    if wrong {
        std::process::exit(1);
    }
}

/// Runs one query in this process.
fn run_one(args: &[String]) {
    let [query, events, cores, rows] = args else { panic!("--one QUERY EVENTS CORES full|projected") };
    let cores: usize = cores.parse().expect("a number of cores");
    let sql = script(query);

    let folder = measure::folder();
    let mut options = Planner::new().cores(cores);
    for (name, value) in [
        ("TPS", "10000000"),
        ("EVENTS_NUM", events.as_str()),
        ("PERSON_PROPORTION", "1"),
        ("AUCTION_PROPORTION", "3"),
        ("BID_PROPORTION", "46"),
        ("NEXMARK_TABLE", "datagen"),
        ("BOOTSTRAP_SERVERS", ""),
        ("NEXMARK_DIR", folder.path().to_str().expect("a path in UTF-8")),
        ("FLINK_HOME", ""),
    ] {
        options = options.variable(name, value);
    }

    if rows == "full" {
        options = options.setting("source.project", "false");
    }
    measure::run(options.plan(&sql), cores, &format!("nexmark_{query}"));
}

/// The query's script, with its sink configured to compute a digest.
fn script(query: &str) -> String {
    let folder: PathBuf = [env!("CARGO_MANIFEST_DIR"), "..", "examples", "nexmark"].iter().collect();
    let read = |name: &str| std::fs::read_to_string(Path::new(&folder).join(name)).unwrap_or_else(|e| panic!("{name}: {e}"));
    let mut text = String::new();
    for part in ["ddl_gen.sql", "ddl_views.sql"] {
        text.push_str(&read(part));
        text.push('\n');
    }

    text.push_str(
        &read(&format!("{query}.sql")).replace("'connector' = 'blackhole'", "'connector' = 'blackhole', 'digest' = 'true'"),
    );
    text
}
