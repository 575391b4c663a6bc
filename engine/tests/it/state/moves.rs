//! A rescale copies only the vnodes that change cores, and builds on the files of the others.

use std::collections::BTreeMap;
use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use tiderace_engine::runtime::restore::worker_volume;

use crate::edits::{EditedJob, Net, Run};

const KEYS: i64 = 6000;
/// Keeps point records, ordered ones and timers, and has a sum without a key.
const SQL: &str = "
    CREATE TABLE t (k BIGINT, v BIGINT, s STRING) WITH ('connector' = 'memory');
    CREATE SINK o WITH (${o}) AS SELECT /*+ STATE_TTL('t' = '1 d') */ k, min(v) AS least, count(DISTINCT s) AS texts FROM t GROUP BY k;
    CREATE SINK p WITH (${p}) AS SELECT max(v) AS most FROM t;";

fn row(k: i64, v: i64) -> Value {
    json!({"k": k, "v": v, "s": format!("{:060}", k + v / 10 % 2)})
}

/// A job, and the values that each key has in it.
struct Checked {
    job: EditedJob,
    values: BTreeMap<i64, Vec<i64>>,
}

impl Checked {
    fn new() -> Self {
        Self { job: EditedJob::new(&["t"]), values: BTreeMap::new() }
    }

    /// Gives each of `keys` the value `v`. Every third then loses its least one, which only its stored values can replace.
    fn change(&mut self, run: &Run, keys: Range<i64>, v: i64) {
        let mut changes = Vec::new();
        for k in keys {
            let values = self.values.entry(k).or_default();
            values.push(v + k % 5);
            changes.push((row(k, v + k % 5), 1));
            if k % 3 == 0 && values.len() > 1 {
                changes.push((row(k, values.remove(0)), -1));
            }
        }

        for changes in changes.chunks(1000) {
            run.change("t", changes);
        }
    }

    fn run(&mut self, cores: usize, keys: Range<i64>, v: i64) {
        let run = self.job.start(SQL, cores);
        self.change(&run, keys, v);
        run.stop();
    }

    #[track_caller]
    fn assert_right(&self) {
        let group = |(k, values): (&i64, &Vec<i64>)| {
            let texts = [0, 1].into_iter().filter(|parity| values.iter().any(|v| v / 10 % 2 == *parity)).count();
            (format!("k={k} least={} texts={texts}", values[0]), 1)
        };
        assert!(self.job.output("o") == Net::from_iter(self.values.iter().map(group)));
        let most = self.values.values().flatten().max().unwrap();
        assert_eq!(self.job.output("p"), Net::from([(format!("most={most}"), 1)]));
    }

    fn folder(&self) -> PathBuf {
        self.job.folder().join("checkpoints")
    }

    /// The bytes that a start on `cores` prepares.
    fn prepared_bytes(&self, cores: usize) -> u64 {
        let _crashes = self.job.start(SQL, cores);
        data_bytes(&self.folder().join(".start"))
    }
}

fn data_bytes(path: &Path) -> u64 {
    match fs::read_dir(path) {
        Ok(entries) => entries.map(|entry| data_bytes(&entry.unwrap().path())).sum(),
        Err(_) if path.extension().is_some_and(|extension| extension == "data") => path.metadata().unwrap().len(),
        Err(_) => 0,
    }
}

#[test]
fn only_the_share_that_changes_cores_is_copied() {
    let mut checked = Checked::new();
    checked.run(3, 0..KEYS, 10);
    let whole = data_bytes(&checked.folder());
    for (cores, percent) in [(4, 25), (2, 33), (6, 50)] {
        let copied = 100 * checked.prepared_bytes(cores) / whole;
        assert!(copied.abs_diff(percent) <= 4, "{copied} % for {cores} cores");
    }

    checked.run(4, 0..30, 20);
    let newest = fs::read_dir(checked.folder().join("core-0")).unwrap().map(|entry| entry.unwrap().path());
    let newest = newest.filter(|path| data_bytes(path) > 0).max().unwrap();
    // It has the ordered tables of the core's quarter, which a first checkpoint always writes.
    assert!(data_bytes(&newest) < whole / 6, "core 0 has written {} of {whole} B again", data_bytes(&newest));
    checked.run(4, 0..KEYS, 30);
    checked.assert_right();
}

#[test]
fn vnodes_that_leave_and_return_bring_only_their_newer_records() {
    for max_parallelism in [100, 16, 1024].into_iter().take(tiderace_testing::rounds(1, 3)) {
        let mut checked = Checked::new();
        checked.job.max_parallelism = max_parallelism;
        for (round, cores) in (1..).zip([2, 2, 5, 2, 1, 3]) {
            // A crash before the first checkpoint of another shape must leave no trace.
            drop(checked.job.start(SQL, cores + 1));
            checked.run(cores, round * 40..600, round * 10);
        }
        checked.assert_right();
    }
}

#[test]
fn a_start_removes_the_imports_of_workers_that_never_ran() {
    let mut checked = Checked::new();
    checked.run(1, 0..30, 10);
    let import = worker_volume(&checked.folder(), 2).join(".start/import-2-0");
    fs::create_dir_all(&import).unwrap();
    checked.run(1, 0..30, 20);
    assert!(!import.exists());
    checked.assert_right();
}

#[test]
fn another_number_of_vnodes_keeps_all_records() {
    let mut checked = Checked::new();
    for (round, (max_parallelism, cores)) in (1..).zip([(64, 2), (100, 2), (512, 3), (8, 1)]) {
        checked.job.max_parallelism = max_parallelism;
        checked.run(cores, 0..500, round * 10);
    }
    checked.assert_right();
}

/// An earlier release may have left a key's records in other vnodes, and says nothing of them in its record of the job.
#[test]
fn the_state_of_an_earlier_release_is_rewritten_once() {
    let mut checked = Checked::new();
    checked.run(3, 0..KEYS, 10);

    for path in fs::read_dir(checked.folder()).unwrap().map(|entry| entry.unwrap().path()) {
        if path.file_name().unwrap().to_string_lossy().starts_with("plan-") {
            let mut record: Value = serde_json::from_str(fs::read_to_string(&path).unwrap().split_once('\n').unwrap().1).unwrap();
            record.as_object_mut().unwrap().remove("has_movable_vnodes").unwrap();
            let text = record.to_string();
            fs::write(path, format!("xxh3 {:016x}\n{text}\n", twox_hash::XxHash3_64::oneshot(text.as_bytes()))).unwrap();
        }
    }

    let whole = data_bytes(&checked.folder());
    checked.run(3, 0..30, 20);
    assert!(checked.prepared_bytes(4) > whole / 10 * 9);

    checked.run(4, 0..30, 30);
    assert!(checked.prepared_bytes(5) < whole / 3);
    checked.run(5, 0..KEYS, 40);
    checked.assert_right();
}
