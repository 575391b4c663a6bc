//! A folder that is watched by a job with checkpoints: each file is read once, whatever happens to it and whenever the job is started again.

use std::fs::{self, File};
use std::ops::Range;
use std::time::{Duration, Instant, SystemTime};

use tiderace_engine::runtime::Job;

use super::checkpoint_folders::{Revisions, once};

/// Rows of the files that are discovered last; there are enough for every core to get some.
const LAST: Range<u64> = 10..40;

/// Waits until every core has read all files of a round.
fn wait_for(job: &Revisions, running: &Job, round: u64) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while !LAST.map(|row| round * 100 + row).all(|row| job.rows().contains_key(&row)) {
        assert!(Instant::now() < deadline && !running.is_finished(), "round {round} is not in {:?}", job.rows());
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Modifies already read files as users and programs might, and adds new files with one row each.
fn change(job: &Revisions, round: u64) {
    if round > 1 {
        let before = |name: &str| job.path("in").join(format!("{}-{name}", round - 1));
        fs::rename(before("a.csv"), before("a.csv.done")).unwrap();
        fs::remove_file(before("b.csv")).unwrap();
        fs::write(before("c.csv"), "99999\n99999\n").unwrap();
    }

    // All files get the same timestamp, far in the past.
    let then = SystemTime::UNIX_EPOCH + Duration::from_secs(1_000_000_000 - round);
    let write = |name: &str, row: u64| {
        let hidden = job.path("in").join(".new");
        fs::write(&hidden, format!("{}\n", round * 100 + row)).unwrap();
        File::options().append(true).open(&hidden).unwrap().set_modified(then).unwrap();
        fs::rename(hidden, job.path("in").join(format!("{round}-{name}"))).unwrap();
    };

    for (name, row) in ["a.csv", "b.csv", "c.csv"].iter().zip(0..) {
        write(name, row);
    }

    for row in LAST {
        write(&format!("z{row}.csv"), row);
    }
}

#[test]
fn each_file_is_read_once_whatever_happens_to_it() {
    for cores in [1, 2] {
        let job = Revisions::new();
        let sql = job.sql("in", 0);
        fs::remove_file(job.path("in/a.csv")).unwrap();

        let mut round = 0;
        for _ in 0..2 {
            let running = job.start(&sql, cores);
            if round > 0 {
                wait_for(&job, &running, round);
            }

            for _ in 0..2 {
                round += 1;
                change(&job, round);
                wait_for(&job, &running, round);
            }
            running.stop();
            running.wait().unwrap();

            // Between two runs, too.
            round += 1;
            change(&job, round);
        }

        let running = job.start(&sql, cores);
        wait_for(&job, &running, round);
        running.stop();
        running.wait().unwrap();
        let rows = (1..=round).flat_map(|round| (0..3).chain(LAST).map(move |row| round * 100 + row));
        assert_eq!(job.rows(), once(rows), "{cores} cores");
    }
}
