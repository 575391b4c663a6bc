//! Injects bugs known from other stores, one at a time: the tests named for each must fail with it, and pass without.
//!
//! `cargo test -p tiderace-storage --features bugs --test crash_points -- mistakes::` (`make mutants`). `TIDERACE_MISTAKES=all`
//! runs every test of this binary with each bug and reports how many detect it.

use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// Timeout for all named tests together, without a bug.
const BASELINE_TIMEOUT: Duration = Duration::from_secs(900);

/// Each bug (see `core/src/bugs.rs` and `src/kv/bugs.rs`), and the tests that must each detect it.
const NOTICED_BY: &[(&str, &[&str])] = &[
    ("EvictsUndurable", &["larger::a_shard_larger_than_its_memory"]),
    ("ForgetsTombstones", &["shard::checkpoints_of_pages"]),
    ("CompactionLosesCold", &["compaction::", "larger::a_shard_larger_than_its_memory"]),
    ("RmwMissesCold", &["larger::rmw_of_a_key"]),
    ("CaptureIsLate", &["shard::checkpoints_of_pages"]),
    ("PendingOutOfOrder", &["larger::rmw_of_a_key"]),
    ("RemovesPinnedSegments", &["shard::checkpoints_of_pages"]),
    ("SplitsWrong", &["larger::the_index_grows_while"]),
    ("TrustsPages", &["shard::every_damaged_byte"]),
    ("StaleBlocks", &["ordered::ordered_tables_behave", "ordered::an_ordered_table_larger"]),
    ("ManifestFirst", &["shard::checkpoints_of_pages", "captures::checkpoints_of_changes"]),
    (
        "CaptureSavesNothing",
        &[
            "captures::changes_that_are_captured",
            "captures::checkpoints_of_changes",
            "spilled_captures::checkpoints_hold",
            "threads::each_checkpoint_under_load",
        ],
    ),
    (
        "ChangesForgetRemovals",
        &["captures::changes_that_are_captured", "spilled_captures::checkpoints_hold", "spilled_captures::scattered"],
    ),
    ("ForgetsBase", &["captures::changes_that_are_captured"]),
    ("AcknowledgesEarly", &["wal::acknowledged_records", "log::committed_records"]),
    ("ForgetsDirectory", &["wal::acknowledged_records", "log::committed_records"]),
    ("TrustsRecords", &["wal::damage_inside"]),
    ("ShardsCutLate", &["threads::each_checkpoint_under_load"]),
    ("RmwBetweenLocks", &["threads::no_update_of_a_hot_key"]),
    ("WaitsForIdle", &["threads::idle_dropped"]),
];

/// Returns whether the tests failed, and the names of the failed ones.
fn run(bug: &str, filters: &[&str], timeout: Duration) -> (bool, Vec<String>) {
    let mut command = Command::new(std::env::current_exe().unwrap());
    // A workload or two each: a bug that shows at one crash in thousands is left to `make soak`.
    command.env("TIDERACE_BUG", bug).env("TIDERACE_CRASH_ROUNDS", "2").env("RUST_BACKTRACE", "0");
    command.args(filters).args(["--skip", "mistakes::"]);

    let output = tempfile::NamedTempFile::new().unwrap();
    command.stdout(Stdio::from(output.reopen().unwrap())).stderr(Stdio::null());

    let mut child = command.spawn().unwrap();
    let start = Instant::now();
    let failed = loop {
        match child.try_wait().unwrap() {
            Some(status) => break !status.success(),
            None if start.elapsed() > timeout => {
                child.kill().unwrap();
                child.wait().unwrap();
                break true;
            }
            None => std::thread::park_timeout(Duration::from_millis(20)),
        }
    };

    let text = std::fs::read_to_string(output.path()).unwrap();
    assert!(!text.contains("running 0 tests"), "no test is named {filters:?}");
    let names = text.lines().filter_map(|line| line.strip_prefix("test ")?.strip_suffix(" ... FAILED"));
    (failed, names.map(str::to_owned).collect())
}

#[test]
fn each_mistake_is_named_here() {
    let source = concat!(include_str!("../../core/src/bugs.rs"), include_str!("../../src/kv/bugs.rs"));
    let declared: Vec<&str> = source
        .lines()
        .filter_map(|l| l.trim().strip_suffix(',').filter(|w| w.chars().all(|c| c.is_ascii_alphanumeric())))
        .collect();
    let named: Vec<&str> = NOTICED_BY.iter().map(|(bug, _)| *bug).collect();
    assert_eq!(declared, named);
}

#[test]
fn each_mistake_is_noticed_by_the_tests_that_are_for_it() {
    let all = std::env::var("TIDERACE_MISTAKES").is_ok_and(|v| v == "all");
    let filters: Vec<&str> = NOTICED_BY.iter().flat_map(|(_, tests)| tests.iter().copied()).collect();
    let start = Instant::now();
    let (failed, names) = run("", &filters, BASELINE_TIMEOUT);

    // A test that fails because few rounds give too few checks is only reported by name.
    assert!(!failed, "without a mistake these fail: {names:?}");
    // A hang counts as detection, so the timeout must be one that a slow machine doesn't reach without a bug.
    let timeout = start.elapsed() * 2;

    let mut unnoticed = Vec::new();
    for (bug, tests) in NOTICED_BY {
        let mut by = Vec::new();
        for test in *tests {
            let (failed, names) = run(bug, &[test], timeout);
            if failed { by.extend(names) } else { unnoticed.push(format!("{bug} by {test}")) }
        }
        if all {
            by = run(bug, &[], BASELINE_TIMEOUT).1;
        }
        println!("{bug}: noticed by {} tests: {by:?}", by.len());
    }

    assert!(unnoticed.is_empty(), "not noticed: {unnoticed:?}");
}
