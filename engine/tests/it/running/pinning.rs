//! Where the kernel runs a core, and where it takes its memory from.

use std::fs;
use std::path::{Path, PathBuf};

use tiderace_engine::Pipeline;

use crate::runtime::support::eventually;

const SQL: &str = "CREATE TABLE t (n BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '10');
    CREATE MATERIALIZED VIEW v AS SELECT count(*) AS c FROM t;";

/// The affinity mask and the memory policy of the thread with this folder in `/proc`.
fn placement(thread: &Path) -> (String, Option<String>) {
    let status = fs::read_to_string(thread.join("status")).unwrap();
    let cpus = status.lines().find_map(|line| line.strip_prefix("Cpus_allowed_list:")).unwrap();
    let maps = fs::read_to_string(thread.join("numa_maps")).unwrap_or_default();
    (cpus.trim().to_owned(), maps.split_whitespace().nth(1).map(str::to_owned))
}

/// The CPU that a job of one core reports, and the placement of that core.
fn run(name: &str, setting: &str, may_pin: bool) -> (Option<usize>, (String, Option<String>)) {
    let pipeline = Pipeline::builder(&format!("{setting} {SQL}")).name(name).cores(1).pin(may_pin).start().unwrap();
    eventually("rows have flowed", || pipeline.progress().epoch.0 > 1);
    let is_core = |thread: &PathBuf| fs::read_to_string(thread.join("comm")).is_ok_and(|comm| comm == format!("{name}-core0\n"));
    let core = fs::read_dir("/proc/self/task").unwrap().map(|entry| entry.unwrap().path()).find(is_core).unwrap();
    let found = (pipeline.progress().cores[0].cpu, placement(&core));
    pipeline.stop().unwrap();
    found
}

#[test]
fn a_core_is_pinned_among_more_cpus_and_bound_to_its_node_only_on_request() {
    let own = placement(Path::new("/proc/thread-self"));
    let always = "SET 'engine.pin' = 'always';";
    if own.0.contains([',', '-']) {
        assert_eq!(run("pin-auto", "", true), (None, own.clone()));
    }
    assert_eq!(run("pin-off", always, false), (None, own.clone()));

    let (cpu, (cpus, policy)) = run("pin-on", always, true);
    assert_eq!(cpu.map(|cpu| cpu.to_string()), Some(cpus.clone()));
    // A container's seccomp filter may refuse memory policies.
    let is_unfiltered = fs::read_to_string("/proc/self/status").unwrap().contains("Seccomp:\t0");
    if is_unfiltered && own.1.as_deref() == Some("default") {
        let node = policy.as_deref().and_then(|policy| policy.strip_prefix("prefer:")).unwrap_or_else(|| panic!("{policy:?}"));
        assert!(Path::new(&format!("/sys/devices/system/node/node{node}/cpu{cpus}")).exists());
    }
}
