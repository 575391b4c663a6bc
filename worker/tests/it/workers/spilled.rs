//! Failover and rescales of state that is larger than the memory.

use serde_json::json;

use super::copies::await_copies;
use super::failover::{await_takeover, lose_with_volume, order};
use super::in_place::{annotate, logged, rescale, rescale_without};
use super::pods::Pods;
use super::{FAST_CHECKPOINTS, holds, lines, until};

const KEYS: usize = 6000;
const KEY_BYTES: usize = 8000;
/// Each file has every this many keys.
const STEP: usize = 100;

/// Counts by long keys, and shows the counts of those that files add to.
struct Counts {
    pods: Pods,
    files: usize,
}

impl Counts {
    fn start(settings: &str, spares: usize) -> Self {
        let mut pods = Pods::new(3 + spares);
        let root = pods.root().display().to_string();
        std::fs::create_dir(pods.root().join("in")).unwrap();
        pods.spec = json!({"storage": {"size": "1Gi", "copies": 2}});
        pods.donors = spares;
        order(&mut pods, json!({"id": "first", "hasVolume": true}));
        annotate(&mut pods, "");

        pods.set_job(&format!(
            "{FAST_CHECKPOINTS} {settings}
             CREATE TABLE ids (id BIGINT) WITH (connector = 'datagen', 'rows-per-second' = '2000',
               'fields.id.kind' = 'sequence', 'fields.id.start' = '1', 'fields.id.end' = '{KEYS}');
             CREATE TABLE more (id BIGINT) WITH (connector = 'filesystem', path = '{root}/in', format = 'csv',
               'source.monitor-interval' = '50 ms');
             CREATE TABLE counts (id BIGINT, n BIGINT) WITH (connector = 'filesystem', path = '{root}/out', format = 'debezium-json');
             INSERT INTO counts SELECT max(id), count(*) FROM (SELECT id FROM ids UNION ALL SELECT id FROM more)
               GROUP BY repeat('x', {KEY_BYTES}) || CAST(id AS STRING) HAVING count(*) > 1;"
        ));

        pods.start_all();
        Self { pods, files: 0 }
    }

    fn add_file(&mut self) {
        let root = self.pods.root();
        let text = String::from_iter((STEP..=KEYS).step_by(STEP).map(|id| format!("{id}\n")));
        std::fs::write(root.join("in/.next"), text).unwrap();
        std::fs::rename(root.join("in/.next"), root.join(format!("in/{}.csv", self.files))).unwrap();
        self.files += 1;
    }

    /// Waits until each key has counted each file once, and adds another, which is then in flight.
    #[track_caller]
    fn check(&mut self) {
        self.add_file();
        until("the counts of the new file", || {
            let changes = lines(&self.pods.root().join("out"));
            let after = |line: &String| serde_json::from_str::<serde_json::Value>(line).unwrap()["after"]["n"].as_u64();
            let counts = Vec::from_iter(changes.iter().filter_map(after).map(|n| n as usize));
            assert!(counts.iter().all(|n| *n <= self.files + 1), "a row was counted twice");
            holds(counts.iter().filter(|n| **n == self.files + 1).count() == KEYS / STEP, counts.len())
        });

        self.add_file();
    }

    /// Waits until the worker has resumed so many cores, the last of them from a small part of its checkpoint.
    #[track_caller]
    fn await_warm(&self, worker: usize, cores: usize) {
        until("cores to resume from the state that is loaded", || {
            let read = logged(&self.pods, worker, "resuming from state that is already loaded", "read_bytes");
            holds(read.len() >= cores && read.last().is_some_and(|bytes| *bytes < (KEYS * KEY_BYTES / 12) as u64), read)
        });
    }
}

#[test]
fn state_on_disk_stays_loaded_through_a_failover_and_a_rescale() {
    let mut job = Counts::start("SET 'engine.memory' = '16 MiB'; SET 'state.directory' = 'state';", 1);
    job.check();
    await_copies(&job.pods, 0);
    job.check();
    assert!(job.pods.metric(0, r#"tiderace_state_written_bytes_total{core="0"}"#) > 0.0, "the state fits into the memory");
    job.pods.await_metric(2, "tiderace_standby_state_bytes", |bytes| bytes > 0.0);
    job.check();

    lose_with_volume(&mut job.pods, 1);
    assert_eq!(await_takeover(&job.pods, 1), 2);
    job.check();
    job.await_warm(0, 1);
    job.await_warm(2, 2);
    job.pods.start(1);
    job.await_warm(1, 1);
    await_copies(&job.pods, 1);
    job.check();

    let before = logged(&job.pods, 0, "resuming from state that is already loaded", "core").len();
    rescale(&mut job.pods, 4);
    job.check();
    job.await_warm(0, before + 1);
    assert!(!logged(&job.pods, 3, "merging vnodes that are already loaded", "core").is_empty());
}

#[test]
fn survivors_spill_while_the_state_of_a_lost_worker_exceeds_their_memory() {
    // Each worker's state takes about 70 % of that.
    let mut job = Counts::start("SET 'engine.memory' = '22 MiB';", 0);
    let spills = |pods: &Pods, worker| std::fs::read_dir(pods.path(worker, "work/.spill")).is_ok_and(|all| all.count() > 0);
    job.check();
    await_copies(&job.pods, 0);
    job.pods.await_metric(2, r#"tiderace_state_bytes{core="0"}"#, |bytes| bytes > 15e6);
    job.check();

    lose_with_volume(&mut job.pods, 1);
    assert_eq!(await_takeover(&job.pods, 1), 2);
    job.check();
    assert!(spills(&job.pods, 2) && !spills(&job.pods, 0));

    rescale_without(&mut job.pods, 3, &json!([{"ordinal": 1, "hostedBy": 2}]));
    job.check();
    until("worker 0 to spill its share", || holds(spills(&job.pods, 0), ()));
    job.check();
}
