//! A job in a process of its own, to be killed: the test program runs itself.

use std::io::Write;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use tiderace_engine::Pipeline;
use tiderace_engine::plan::Planner;
use tiderace_engine::runtime::graph::NodeSpec;
use tiderace_engine::runtime::{CheckpointOptions, JobOptions};

use super::until;
use crate::connect::Connectors;

fn given(name: &str) -> Option<String> {
    std::env::var(format!("TIDERACE_CHILD_{name}")).ok()
}

/// Starts a job as a worker in a cluster does, with a folder for each revision.
pub fn revision(sql: &str, directory: &Path, cores: usize) -> Pipeline {
    revision_with(sql, directory, cores, |_| {})
}

pub fn revision_with(sql: &str, directory: &Path, cores: usize, change: fn(&mut Vec<NodeSpec>)) -> Pipeline {
    let mut plan = Planner::new().cores(cores).connectors(crate::register(Connectors::default())).plan(sql).unwrap();
    change(&mut plan.graph.nodes);

    let definition = plan.definition().to_owned();
    let checkpoints = CheckpointOptions { directory: directory.to_owned(), interval_ms: 50, definition, reopens_finished: false };
    let options = JobOptions { cores, pin: false, interval_ms: 25, spin_us: 0, ..JobOptions::default() };

    Pipeline::run(
        plan,
        JobOptions { checkpoints: Some(checkpoints.for_revision(cores, options.max_parallelism).unwrap()), ..options },
    )
}

pub fn is_step(name: &str) -> bool {
    static STEP: LazyLock<Option<String>> = LazyLock::new(|| given("STEP"));
    STEP.as_deref() == Some(name)
}

/// The thread blocks at the step that the parent has named.
pub fn step(name: &str) {
    static GOES_ON: AtomicBool = AtomicBool::new(false);

    if is_step(name) && !GOES_ON.load(Relaxed) {
        // The folder is gone if another thread was first.
        drop(std::fs::write(given("SIGNAL").unwrap(), name));
        let await_parent = || {
            if !std::io::stdin().read_line(&mut String::new()).is_ok_and(|bytes| bytes > 0) {
                std::process::exit(1);
            }
        };
        await_parent();
        GOES_ON.store(true, Relaxed);
        std::thread::spawn(await_parent);
    }
}

#[test]
#[ignore = "other tests run it"]
fn child() {
    let Some(sql) = given("SQL") else { return };
    let pipeline = revision(&sql, Path::new(&given("DIRECTORY").unwrap()), given("CORES").unwrap().parse().unwrap());
    std::thread::scope(|scope| {
        scope.spawn(|| {
            eprintln!("the child has ended: {:?}", pipeline.wait().err());
            std::process::exit(1)
        });
        step("started");
        until(|| pipeline.job().completed_checkpoints().unwrap().0 > 0);
        step("shown");
    });
}

/// Gets SIGKILL when it is dropped.
pub struct Process(Child);

impl Process {
    /// Runs a job until it reaches `step`.
    pub fn at(step: &str, sql: &str, directory: &Path, cores: usize) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let signal = folder.path().join("signal");
        let mut command = Command::new(std::env::current_exe().unwrap());
        command
            .args(["--exact", "tests::process::child", "--ignored", "--nocapture"])
            .stdin(Stdio::piped())
            .stdout(Stdio::null());
        command.env("TIDERACE_CHILD_STEP", step).env("TIDERACE_CHILD_SQL", sql).env("TIDERACE_CHILD_CORES", cores.to_string());

        let mut process =
            Self(command.env("TIDERACE_CHILD_DIRECTORY", directory).env("TIDERACE_CHILD_SIGNAL", &signal).spawn().unwrap());
        until(|| {
            assert!(process.is_alive(), "it ended before '{step}'");
            signal.exists()
        });
        process
    }

    pub fn resume(&mut self) {
        writeln!(self.0.stdin.as_mut().unwrap()).unwrap();
    }

    pub fn is_alive(&mut self) -> bool {
        self.0.try_wait().unwrap().is_none()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        drop(self.0.kill().and_then(|()| self.0.wait()));
    }
}
