//! Leases that move, and groups that form anew.

use std::fs;
use std::net::TcpListener;
use std::time::Duration;

use tiderace_protocol::{Cause, Outcome};

use super::harness::{Job, logs, wait_for, wait_until};
use super::peers::group_id;

#[test]
fn the_lease_of_a_lost_leader_moves_and_returns_within_the_group() {
    let mut job = Job::with_failover(3);
    job.run(1);
    let lost = job.leader();
    let group = group_id(&job, 0);
    let heir = if lost == 2 { 1 } else { 2 };
    let mut holders = [0, 1, 2];
    holders[lost] = heir;
    job.stop(lost);
    let state = job.await_holders(&holders);
    assert_eq!(state.last_outcome, Some(Outcome::Aborted { worker: lost as u16, cause: Cause::Moved(heir) }));

    // Its volume lacks a complete checkpoint, which the bucket has.
    job.start(lost);
    let state = job.await_holders(&[0, 1, 2]);
    assert_eq!((state.leases[lost].unwrap().number, state.complete, group_id(&job, lost)), (3, 1, group));
}

#[test]
fn a_shutdown_frees_the_port_although_the_node_is_kept() {
    let mut job = Job::with_failover(3);
    let address = job.listeners.remove(0).local_addr().unwrap();
    assert!(TcpListener::bind(address).is_err());

    job.node(0).shutdown();
    TcpListener::bind(address).unwrap();
}

#[test]
fn emptied_volumes_get_a_new_group_once_all_workers_answer() {
    let mut job = Job::with_failover(5);
    job.run(1);
    let group = group_id(&job, 2);
    for worker in [0, 1] {
        job.stop(worker);
        fs::remove_dir_all(job.directory(worker)).unwrap();
    }
    wait_until("both leases to move", || job.node(2).log().state().leases.iter().flatten().all(|lease| lease.worker > 1));
    job.start(0);
    for worker in 2..5 {
        wait_for("a refusal", || job.refusal(worker, 0));
    }
    let ticket = job.join(2);
    wait_until("a commit", || job.node(3).log().state().members[2].ticket == Some(ticket));
    assert!(job.healthy() == [0, 2, 3, 4] && job.node(0).context.raft.get().is_none());

    job.start(1);
    let state = job.await_holders(&[0, 1, 2, 3, 4]);
    assert!(state.run == 0 && group_id(&job, 2) != group);
    assert_eq!(logs(&job.directory(2)).len(), 1);
}

#[test]
fn a_new_group_takes_over_before_its_first_checkpoint_whoever_leads_it() {
    let mut job = Job::with_failover(3);
    job.run(1);
    job.stop(0);
    fs::remove_dir_all(job.directory(0)).unwrap();
    job.start(0);
    assert!(!job.await_holders(&[0, 1, 2]).has_checkpointed);
    assert!((0..3).all(|worker| job.node(worker).context.is_start_committed()));

    job.stop(2);
    job.await_holders(&[0, 1, 1]);
}

#[test]
fn two_workers_of_three_form_a_group_although_one_has_lost_its_log() {
    let mut job = Job::with_failover(3);
    job.run(1);
    job.stop(2);
    job.await_holders(&[0, 1, 1]);
    let first = group_id(&job, 0);
    job.stop(1);
    fs::remove_dir_all(job.directory(1)).unwrap();
    job.start(1);
    job.await_holders(&[0, 1, 1]);
    let second = group_id(&job, 0);

    // Its log is that of the first group.
    job.start(2);
    job.await_holders(&[0, 1, 2]);
    assert!(first != second && ![first, second].contains(&group_id(&job, 2)));
}

#[test]
fn a_majority_of_emptied_volumes_and_a_missing_log_get_a_new_group() {
    let mut job = Job::with_failover(3);
    for worker in [0, 1] {
        job.stop(worker);
        fs::remove_dir_all(job.directory(worker)).unwrap();
    }
    for worker in [0, 1] {
        job.start(worker);
    }
    job.await_holders(&[0, 1, 2]);

    let group = group_id(&job, 0);
    job.stop(2);
    fs::remove_dir_all(&logs(&job.directory(2))[0]).unwrap();
    job.start(2);
    job.await_holders(&[0, 1, 2]);
    assert_ne!(group_id(&job, 0), group);
}

#[test]
fn a_worker_with_a_damaged_log_or_record_returns_as_a_new_volume() {
    let mut job = Job::with_failover(3);
    let mut files = fs::read_dir(&logs(&job.directory(2))[0]).unwrap().map(|entry| entry.unwrap().path());
    let segment = files.find(|path| path.extension().is_some_and(|ending| ending == "seg")).unwrap();
    for file in [segment, job.directory(2).join("volume.json")] {
        let group = group_id(&job, 0);
        job.stop(2);
        fs::write(file, "damaged").unwrap();
        job.start(2);
        job.await_holders(&[0, 1, 2]);
        assert_ne!(group_id(&job, 0), group);
    }
}

#[test]
fn a_worker_is_up_to_date_only_while_a_quorum_answers() {
    let mut job = Job::new(3);
    for worker in 0..3 {
        job.start_with(worker, |config| config.failover_timeout = Some(Duration::from_secs(60)));
    }
    job.await_holders(&[0, 1, 2]);
    wait_until("a confirmation", || job.node(0).is_up_to_date());

    // Like a paused process, it has not noticed that the others are silent.
    job.vanish(1);
    job.vanish(2);
    wait_until("the confirmation to expire", || !job.node(0).is_up_to_date());
}
