//! Volumes that were emptied, restored from an older copy, or damaged.

use std::fs;

use super::harness::{Job, copy_directory, logs, wait_for, wait_until};
use crate::{Error, Node};

/// Checks that `worker` fails, its peers say why, and they go on without it.
#[track_caller]
fn assert_state_lost(job: &mut Job, worker: usize, reason: &str) {
    let failure = job.failure(worker);
    assert!(matches!(&failure, Error::StateLost(text) if text.contains(reason)), "{failure:?}");
    assert!(!job.node(worker).status().in_group);

    let healthy = job.healthy();
    assert_eq!(healthy.len(), 2);

    for peer in healthy {
        assert!(matches!(wait_for("a refusal", || job.refusal(peer, worker)), Error::StateLost(_)));
        job.commit(peer);
    }
}

#[test]
fn an_emptied_volume_stays_out_until_the_next_epoch() {
    let mut job = Job::started(3);
    job.commit(0);
    job.stop(1);
    fs::remove_dir_all(job.directory(1)).unwrap();
    job.start(1);
    assert_state_lost(&mut job, 1, "was emptied or replaced");
    assert!(job.node(1).context.raft.get().is_none());

    let old_logs = logs(&job.directory(0));
    job.stop_all();
    job.epoch += 1;
    job.start_all();
    let state = job.commit(1);
    assert_eq!((state.members[0].ticket, job.healthy().len()), (None, 3));
    let new_logs = logs(&job.directory(0));
    assert!(new_logs.len() == 1 && new_logs != old_logs);
}

/// Returns a job whose worker 2 is stopped, and has lost entries that it acknowledged.
fn with_older_copy() -> Job {
    let mut job = Job::started(3);
    job.commit(0);
    job.stop(2);

    let copy = tempfile::tempdir().unwrap();
    copy_directory(&job.directory(2), copy.path());
    job.start(2);
    job.commit(2);

    let progress = job.node(2).context.store.get().unwrap().progress();
    wait_until("the peers to know", || (0..2).all(|peer| !job.node(peer).context.peers[2].state().progress.is_behind(progress)));
    job.stop(2);
    fs::remove_dir_all(job.directory(2)).unwrap();
    copy_directory(copy.path(), &job.directory(2));
    job
}

#[test]
fn a_volume_without_acknowledged_entries_stays_out() {
    let mut job = with_older_copy();
    job.start(2);
    assert_state_lost(&mut job, 2, "is outdated: its Raft log has");
    assert!(job.node(2).context.raft.get().is_none());
}

#[test]
fn the_leader_survives_an_outdated_follower_that_was_not_noticed() {
    let mut job = with_older_copy();
    // A late answer of the stopped worker would tell its progress again.
    wait_until("the peers to miss it", || (0..2).all(|peer| !job.node(peer).context.peers[2].is_reachable()));

    let known = |job: &Job, peer: usize| std::mem::take(&mut job.node(peer).context.peers[2].state().progress);
    let progress = [known(&job, 0), known(&job, 1)];
    job.start(2);
    wait_until("its Raft", || job.node(2).status().leader.is_some());

    // It has answered a request of the leader with a conflict.
    let ticket = job.join(0);
    wait_until("a commit", || (0..2).all(|peer| job.node(peer).log().state().members[0].ticket == Some(ticket)));
    assert_eq!(job.healthy(), [0, 1, 2]);

    for (peer, mut progress) in progress.into_iter().enumerate() {
        // A new leader may have filled its log meanwhile.
        progress.entries += 1000;
        job.node(peer).context.peers[2].state().progress = progress;
    }
    assert_state_lost(&mut job, 2, "is outdated");
}

#[test]
fn a_volume_without_a_complete_checkpoint_stays_out() {
    let mut job = Job::started(3);
    job.run(2);
    job.stop(2);
    job.start_with(2, |config| config.checkpoint = 1);
    assert_state_lost(&mut job, 2, "reports that checkpoint 2 is complete, but this volume's newest is 1");
    job.stop(2);
    job.start_with(2, |config| config.checkpoint = 2);
    job.commit(2);
}

#[test]
fn a_volume_without_its_log_stays_out() {
    let mut job = Job::started(3);
    job.commit(0);
    job.stop(0);
    fs::remove_dir_all(&logs(&job.directory(0))[0]).unwrap();
    job.start(0);
    assert_state_lost(&mut job, 0, "is missing");
}

#[test]
fn a_volume_of_another_group_stays_out() {
    let mut other = Job::started(3);
    other.commit(0);
    other.stop_all();

    let mut job = Job::started(3);
    job.commit(0);
    job.stop(2);
    fs::remove_dir_all(job.directory(2)).unwrap();
    copy_directory(&other.directory(2), &job.directory(2));
    job.start(2);
    assert!(matches!(job.failure(2), Error::StateLost(text) if text.contains("a different Raft group")));

    wait_for("a refusal", || job.refusal(0, 2));
    job.commit(0);
}

#[test]
fn a_damaged_log_is_reported() {
    let mut job = Job::started(2);
    job.commit(0);
    job.stop(1);
    for entry in fs::read_dir(&logs(&job.directory(1))[0]).unwrap() {
        fs::write(entry.unwrap().path(), "damaged").unwrap();
    }
    job.start(1);
    assert!(matches!(job.failure(1), Error::RaftFailed(text) if text.contains("is damaged")));
}

#[test]
fn without_failover_a_damaged_record_is_named_and_the_next_epoch_replaces_it() {
    let mut job = Job::started(2);
    job.commit(0);
    job.stop(1);
    fs::write(job.directory(1).join("volume.json"), "damaged").unwrap();
    for _ in 0..2 {
        job.start(1);
        assert!(matches!(job.failure(1), Error::RaftFailed(text) if text.ends_with("volume.json is damaged")));
        job.stop(1);
    }

    job.stop(0);
    job.epoch += 1;
    job.start_all();
    job.commit(1);
    assert!(!job.directory(1).join("volume.json.damaged").exists());
}

#[test]
fn a_directory_is_used_by_one_node() {
    let job = Job::started(1);
    assert!(matches!(Node::start(job.config(0)), Err(Error::RaftFailed(text)) if text.contains("another worker is using it")));
}
