//! What both Nexmark benchmarks share: one run of one query, in a process of its own.

use std::process::Command;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use tempfile::TempDir;
use tiderace_engine::Pipeline;
use tiderace_engine::connect::blackhole;
use tiderace_engine::error::Diagnostics;
use tiderace_engine::plan::JobPlan;
use tiderace_engine::runtime::JobOptions;

/// The bound on state: joins keep every bid.
const MEMORY_BYTES: usize = 12 << 30;
/// The least time between two checks for the end of the job. It grows to 0.2 % of the time so far, as each takes the job's CPU.
const LOOK: Duration = Duration::from_millis(2);
/// How often at the size of the state, which takes CPU time from the job.
const LOOK_AT_STATE: Duration = Duration::from_millis(50);

/// One run.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Figures {
    pub seconds: f64,
    pub cpu_seconds: f64,
    /// How long each core waited for work.
    pub idle_ms: Vec<u128>,
    /// The rows that each core's operators received.
    pub core_rows: Vec<u64>,
    /// Resident memory before the job, and the most ever.
    pub start_bytes: u64,
    pub peak_bytes: u64,
    /// The most state that was seen at the end of an epoch.
    pub state_bytes: u64,
    pub rows: i64,
    pub digest: String,
}

/// Why a run has no figures.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Missing {
    Refused(String),
    Failed(String),
}

impl Missing {
    /// Prints it in the place of the query's figures; whether it is a failure.
    pub fn report(&self, query: &str) -> bool {
        match self {
            Self::Refused(why) => println!("{query:<5} refused: {}", why.lines().next().unwrap_or_default()),
            Self::Failed(why) => println!("{query:<5} FAILED: {}", why.trim()),
        }
        matches!(self, Self::Failed(_))
    }
}

/// The queries that `args` name; q0 to q22 if they name none.
pub fn queries(args: &[String]) -> Vec<String> {
    let named: Vec<String> = args.iter().filter(|arg| arg.starts_with('q')).cloned().collect();
    if named.is_empty() { (0..=22).map(|number| format!("q{number}")).collect() } else { named }
}

/// Starts this program with `--one` and `args`, and reads what its [`run`] prints.
pub fn child(args: &[&str]) -> Result<Figures, Missing> {
    let program = std::env::current_exe().expect("this program's path");
    let output = Command::new(program).arg("--one").args(args).output().expect("a process");
    let failed = |_| Missing::Failed(format!("{}: {}", output.status, String::from_utf8_lossy(&output.stderr)));
    serde_json::from_slice(&output.stdout).map_err(failed)?
}

/// A folder for the files of q10, with the side table of q13.
pub fn folder() -> TempDir {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let side: String = (0..10_000).map(|key| format!("{key},value-{key}\n")).collect();
    std::fs::write(folder.path().join("side_input.txt"), side).expect("a temporary file");
    folder
}

/// Runs a job that writes to the table `sink`, and prints how it went.
pub fn run(plan: Result<JobPlan, Diagnostics>, cores: usize, sink: &str) {
    let plan = plan.map_err(|errors| Missing::Refused(errors.to_string()));
    println!("{}", serde_json::to_string(&plan.and_then(|plan| measured(plan, cores, sink))).expect("numbers and texts"));
}

fn measured(plan: JobPlan, cores: usize, sink: &str) -> Result<Figures, Missing> {
    let start_bytes = memory_bytes("VmRSS:");
    let cpu = cpu_time();
    let start = Instant::now();
    let interval_ms = plan.settings.tick.as_millis() as u64;
    if plan.settings.checkpoint_directory.is_some() {
        return Err(Missing::Failed("this benchmark takes no checkpoints; use make bench-state".to_owned()));
    }

    let options = JobOptions {
        cores,
        interval_ms,
        memory_bytes: plan.settings.memory_bytes.unwrap_or(MEMORY_BYTES),
        state_directory: plan.settings.state_directory.clone(),
        io_uring: plan.settings.io_uring,
        ..JobOptions::default()
    };

    let pipeline = Pipeline::run(plan, options);
    let job = pipeline.job();
    let mut state_bytes = 0;

    let mut look = || state_bytes = job.progress().cores.iter().map(|core| core.state_bytes).sum::<u64>().max(state_bytes);
    let mut looked = start;
    while !job.is_finished() {
        if looked.elapsed() >= LOOK_AT_STATE {
            look();
            looked = Instant::now();
        }
        std::thread::sleep(LOOK.max(start.elapsed() / 500));
    }

    let report = job.wait().map_err(|error| Missing::Failed(error.to_string()))?;
    let seconds = start.elapsed().as_secs_f64();
    look();

    let (rows, digest) = match blackhole::total(sink) {
        Some(total) => (total.rows, format!("{:032x}", total.digest)),
        None => (report.progress.sinks().map(|sink| sink.rows_out as i64).sum(), "(files)".to_owned()),
    };
    let cpu_seconds = (cpu_time() - cpu).as_secs_f64();
    let idle_ms = report.progress.cores.iter().map(|core| core.idle.as_millis()).collect();
    let core_rows = job.rows_by_core();
    let peak_bytes = memory_bytes("VmHWM:");
    Ok(Figures { seconds, cpu_seconds, idle_ms, core_rows, start_bytes, peak_bytes, state_bytes, rows, digest })
}

/// User and system time of this process so far, in steps of 10 ms.
fn cpu_time() -> Duration {
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
    let fields = stat.rsplit(')').next().unwrap_or_default().split_whitespace();
    let ticks: u64 = fields.skip(11).take(2).filter_map(|f| f.parse::<u64>().ok()).sum();
    Duration::from_millis(ticks * 10)
}

fn memory_bytes(label: &str) -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let kib = status.lines().find_map(|line| line.strip_prefix(label)?.split_whitespace().next()?.parse::<u64>().ok());
    kib.unwrap_or(0) * 1024
}
