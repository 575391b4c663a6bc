//! Random changes, crashes, core counts and lost answers beside a second writer, against sums computed here.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::process::{Command, Stdio};

use tiderace_engine::Pipeline;
use tiderace_engine::error::Diagnostics;
use tiderace_engine::key::hash;
use tiderace_lake::table::Outcome;

use super::intercept::{Interceptor, crash};
use super::{COLUMNS, batch, commit, job, lakes, lines};
use crate::support::{Lake, assert_fails, with_checkpoints};

const STEPS: usize = 24;
const KEYS: u64 = 300;

type Step = Vec<(i32, i64)>;

struct Random(u64);

impl Random {
    fn below(&mut self, end: u64) -> u64 {
        self.0 = hash(&self.0.to_le_bytes());
        self.0 % end
    }

    fn steps(&mut self, count: usize, first_key: i32) -> Vec<Step> {
        let mut change = || (first_key + self.below(KEYS) as i32, self.below(5) as i64 - 2);
        (0..count).map(|_| (0..60).map(|_| change()).collect()).collect()
    }
}

/// Keys move between partitions, and leave when their sum is zero.
fn sums(options: &str) -> String {
    format!(
        "CREATE TABLE t (k INT PRIMARY KEY NOT ENFORCED, v BIGINT, p BOOLEAN) PARTITIONED BY (p) WITH ({options});
         INSERT INTO t SELECT k, sum(v), sum(v) > 0 FROM s GROUP BY k HAVING sum(v) <> 0;"
    )
}

fn unreliable(lake: &Lake, mut random: Random) -> Interceptor {
    Interceptor::new(lake, move |snapshot, commit| match random.below(10) {
        0 => Ok(Outcome::Unconfirmed),
        1 => snapshot.commit(commit).map(|_| Outcome::Unconfirmed),
        2 if commit.marker.is_some() => crash(),
        3 if commit.marker.is_some() => snapshot.commit(commit).and_then(|_| crash()),
        _ => snapshot.commit(commit),
    })
}

/// Returns whether all steps are committed.
fn resume(job: &Pipeline, steps: &[Step], random: &mut Random) -> Result<bool, Diagnostics> {
    let input = job.input("s")?;
    for (at, step) in steps.iter().enumerate().skip(input.resumed_from()?.unwrap_or(0)) {
        input.push(batch(job, step).at(at + 1))?;
        match random.below(10) {
            0 => return Ok(false),
            1..=3 => job.checkpoint()?,
            _ => job.flush()?,
        }
    }

    job.stop()?;
    Ok(true)
}

fn write_with_crashes(lake: &Lake, steps: &[Step], mut random: Random) {
    let table = unreliable(lake, Random(!random.0));
    loop {
        let result = job(lake, &sums(&table.options())).cores(1 + random.below(4) as usize).start().and_then(|job| {
            let result = resume(&job, steps, &mut random);
            job.abort();
            let end = job.wait();
            result.map_err(|error| end.err().map_or(error, Diagnostics::from))
        });

        match result {
            Ok(true) => return,
            Ok(false) => {}
            failed => assert_fails(failed, "TR-3009", "simulated crash"),
        }
    }
}

/// `None` on a machine without Python.
fn read_with_polars<'a>(lakes: impl Iterator<Item = &'a Lake>) -> Option<String> {
    const SKIPPED: i32 = 77;
    let mut python = Command::new("../../../e2e/services/lake-tools.sh");
    python.args(["python", "tests/it/upserts/read.py"]).args(lakes.map(Lake::root)).stderr(Stdio::inherit());
    let output = python.env("POLARS_ICEBERG_PLANNER", "pyiceberg").output().unwrap();
    (output.status.code() != Some(SKIPPED)).then(|| String::from_utf8(output.stdout).unwrap())
}

#[test]
fn table_equals_the_sums_after_crashes_beside_a_second_writer() {
    let mut random = Random(RandomState::new().hash_one(0));
    let mut results = Vec::new();
    for lake in lakes() {
        println!("seed {}", random.0);
        let own = random.steps(STEPS, 0);
        let others = random.steps(STEPS / 3, KEYS as i32);
        let other =
            with_checkpoints(&format!("{} {}", super::INPUT, sums(&lake.options())), &lake.path("other")).start().unwrap();
        std::thread::scope(|scope| {
            scope.spawn(|| {
                for step in &others {
                    commit(&other, step);
                }
            });
            write_with_crashes(&lake, &own, Random(random.0));
        });

        other.finish().unwrap();
        let mut expected = BTreeMap::new();
        for (k, v) in own.iter().chain(&others).flatten() {
            *expected.entry(*k).or_insert(0) += v;
        }
        expected.retain(|_, sum| *sum != 0);
        assert_eq!(lake.read(COLUMNS), lines(expected.clone()));
        results.push((lake, lines(expected).join(" ") + "\n"));
    }

    if let Some(found) = read_with_polars(results.iter().map(|(lake, _)| lake)) {
        assert_eq!(found, results.iter().map(|(_, line)| line.as_str()).collect::<String>());
    }
}
