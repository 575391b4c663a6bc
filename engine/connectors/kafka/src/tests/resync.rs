//! A topic of upserts gets the job's whole result again, and tombstones for its other keys.

use rdkafka::Message;
use rdkafka::admin::{AdminOptions, NewPartitions};

use super::broker::{SHARED, done, text};
use super::exactly_once::{EARLIEST, ONCE};
use super::fencing::{await_coordinators, begun, row, run_of, write};
use super::steps::Hook;
use super::topics::delete;
use super::*;
use crate::connect::{RunCheckpoints, SinkCapabilities, SinkRef};
use crate::error::Code;
use crate::internal;

/// A job that counts each number of the topic NAME-in into NAME, and has seen 0 to 5.
struct Counting {
    name: &'static str,
    sql: String,
    directory: tempfile::TempDir,
}

impl Counting {
    fn new(name: &'static str, partitions: i32, options: &[&str]) -> Self {
        await_coordinators(&SHARED);
        SHARED.topic(&format!("{name}-in"), 1);
        SHARED.topic(name, partitions);

        let prefix = format!("'sink.transactional-id-prefix' = '{name}'");
        let sql = SHARED.table("t (n BIGINT)", &format!("{name}-in"), &[EARLIEST])
            + &SHARED.table("o (k BIGINT, v BIGINT, PRIMARY KEY (k) NOT ENFORCED)", name, &[options, &[&prefix]].concat())
            + "INSERT INTO o SELECT n, count(*) FROM t GROUP BY n;";
        let this = Self { name, sql, directory: tempfile::tempdir().unwrap() };
        this.count(kept(&this.sql, this.directory.path()), partitions, 1);
        this
    }

    fn job(&self, request: usize) -> PipelineBuilder {
        kept(&self.sql, self.directory.path()).setting("resync.o", request.to_string())
    }

    /// Sends the numbers once more, and runs the job until the topic has nothing but these counts.
    fn count(&self, job: PipelineBuilder, partitions: i32, count: i64) {
        let pipeline = job.start().unwrap();
        SHARED.send_numbers(&format!("{}-in", self.name), 1, 0..6);
        until(|| {
            status(&pipeline, "o");
            SHARED.latest(self.name, partitions) == sorted((0..6).map(|k| row(k, count)))
        });
        pipeline.stop().unwrap();
    }
}

fn key(k: i64) -> String {
    format!("{{\"k\":{k}}}")
}

fn tombstones(topic: &str, partitions: i32) -> Vec<String> {
    sorted(SHARED.read(topic, partitions).iter().filter(|record| record.payload().is_none()).map(|record| text(record.key())))
}

#[test]
fn a_damaged_topic_is_repaired_despite_a_crash_at_each_step() {
    let job = Counting::new("repaired", 1, &[]);
    let steps = ["prepared", "manifest", "sent", "asked", "listed", "committed", "noted"];
    for (round, step) in (0..).zip(steps) {
        SHARED.send(job.name, [(0, key(2), row(2, 0)), (0, key(10 + round), row(10 + round, 0))]);
        let hook = Hook::new(job.name, 0, step, || Err(internal("crash")));
        let error = run(job.job(round as usize)).unwrap_err();
        assert!(error.message.contains("crash"), "{step}: {error}");
        drop(hook);
        job.count(job.job(round as usize), 1, round + 2);
    }
    assert_eq!(tombstones(job.name, 1), Vec::from_iter((10..17).map(key)));

    // The next run delivers at least once again, after it has sent what that of a request has left.
    let pipeline = job.job(7).start().unwrap();
    pipeline.checkpoint().unwrap();
    until(|| status(&pipeline, "o").behind == Some(0));
    pipeline.checkpoint().unwrap();
    let hook = Hook::new(job.name, 0, "manifest", || Err(internal("crash")));
    SHARED.send_numbers("repaired-in", 1, 0..6);
    ended(&pipeline).unwrap_err();
    drop((hook, pipeline));
    job.count(job.job(7).checkpoint_interval(TEST_TIMEOUT), 1, 10);
}

#[test]
fn a_topic_that_was_created_again_is_filled() {
    for (name, options) in [("refilled", [].as_slice()), ("refilled-once", &[ONCE])] {
        let job = Counting::new(name, 1, options);
        delete(&SHARED, name);
        SHARED.topic(name, 2);
        assert_eq!(run(kept(&job.sql, job.directory.path())).unwrap_err().code, Code::CommitMismatch);
        job.count(job.job(1), 2, 2);
        job.count(job.job(1), 2, 3);
        assert_eq!(tombstones(name, 2), [""; 0]);
    }
}

#[test]
fn keys_keep_their_partitions_and_one_that_is_in_two_is_refused() {
    let job = Counting::new("strays", 1, &[]);
    done(SHARED.admin.create_partitions([&NewPartitions::new(job.name, 2)], &AdminOptions::new())).unwrap();
    SHARED.await_empty(job.name, 1..2);
    SHARED.send(job.name, [(1, key(9), row(9, 0))]);
    job.count(job.job(1), 2, 2);
    assert_eq!(SHARED.read(job.name, 2).iter().filter(|record| record.partition() == 1).count(), 2);

    SHARED.send(job.name, [(1, key(2), row(2, 0))]);
    let error = run(job.job(2)).unwrap_err();
    assert!(error.code == Code::CommitMismatch && error.message.contains("partition 1 has a key"), "{error}");
}

#[test]
fn another_spelling_of_a_key_gets_a_tombstone_only_if_the_key_is_gone() {
    let job = Counting::new("spelled", 1, &[]);
    let spaced = |k| key(k).replace(':', ": ");
    SHARED.send(job.name, [(0, spaced(9), row(9, 0)), (0, "no JSON".to_owned(), row(8, 0))]);
    job.count(job.job(1), 1, 2);
    SHARED.send(job.name, [(0, spaced(2), row(2, 0))]);
    let error = run(job.job(2)).unwrap_err();
    assert!(error.code == Code::CommitMismatch && error.message.contains("in another spelling"), "{error}");
    assert_eq!(tombstones(job.name, 1), ["no JSON".to_owned(), spaced(9)]);
}

#[test]
fn a_sink_without_transactions_is_refused() {
    let job = Counting::new("unfenced", 1, &["'sink.fencing' = 'false'"]);
    let error = run(job.job(1)).unwrap_err();
    assert!(error.message.contains("cannot replace its rows"), "{error}");
}

fn start(topic: &str, folder: &Path, worker: usize, workers: usize, version: u64) -> SinkRef {
    let folder = folder.join(worker.to_string()).join("o");
    let checkpoints = RunCheckpoints { job: topic.to_owned(), version, folder, positions: Vec::new() };
    let run = run_of(worker, workers, topic, version + 1).with_checkpoints(checkpoints).with_resync(true);
    let sink = begun(&SHARED, topic, &[], &run).unwrap();
    assert!(sink.begin_checkpoints(topic, version + 1).unwrap());
    sink
}

fn replacing(pieces: Vec<String>) -> Vec<String> {
    [vec![SinkCapabilities::REPLACE_ROWS.to_owned()], pieces].concat()
}

#[test]
fn a_snapshot_is_held_back_across_a_restart() {
    let topic = "resync-held";
    let folder = tempfile::tempdir().unwrap();
    SHARED.topic(topic, 1);
    SHARED.send(topic, (0..3).map(|k| (0, key(k), row(k, 0))));

    let sink = start(topic, folder.path(), 0, 1, 0);
    sink.remove_uncommitted().unwrap();
    let mut pieces = replacing(write(&sink, &[(0, Some(1)), (1, Some(1)), (1, None)]).unwrap());
    assert!(sink.holds_back(&pieces).unwrap());

    let sink = start(topic, folder.path(), 0, 1, 1);
    assert!(sink.holds_back(&pieces).unwrap());

    sink.remove_uncommitted().unwrap();
    pieces.extend(write(&sink, &[(1, Some(2))]).unwrap());
    sink.commit_version(2, &pieces).unwrap();
    assert_eq!((SHARED.latest(topic, 1), tombstones(topic, 1)), (vec![row(0, 1), row(1, 2)], vec![key(2)]));
}

#[test]
fn workers_wait_for_each_other() {
    let topic = "resync-workers";
    let folder = tempfile::tempdir().unwrap();
    SHARED.topic(topic, 1);
    SHARED.send(topic, (0..4).map(|k| (0, key(k), row(k, 0))));

    let sinks = [0, 1, 2].map(|worker| start(topic, folder.path(), worker, 3, 0));
    for sink in &sinks {
        sink.remove_uncommitted().unwrap();
    }

    let waits_for = |worker: usize, other| until(|| sinks[worker].status().waits_for.is_some_and(|what| what.contains(other)));
    std::thread::scope(|scope| {
        scope.spawn(|| sinks[0].commit_version(1, &replacing(write(&sinks[0], &[(0, Some(1))]).unwrap())).unwrap());
        waits_for(0, "worker 1");
        sinks[1].commit_version(1, &write(&sinks[1], &[(1, Some(1))]).unwrap()).unwrap();
        scope.spawn(|| sinks[1].commit_version(2, &write(&sinks[1], &[(2, Some(1))]).unwrap()).unwrap());
        waits_for(1, "worker 0");
        waits_for(0, "worker 2");
        sinks[2].commit_version(1, &write(&sinks[2], &[]).unwrap()).unwrap();
    });

    assert_eq!((SHARED.latest(topic, 1), tombstones(topic, 1)), ([0, 1, 2].map(|k| row(k, 1)).to_vec(), vec![key(2), key(3)]));
}
