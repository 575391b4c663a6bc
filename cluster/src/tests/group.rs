//! Agreement, elections and restarts.

use std::net::Ipv4Addr;
use std::time::Duration;

use tiderace_protocol::{Cause, Command, Phase, Ticket};

use super::harness::{Job, Proxy, block_on, listen, logs, steps, wait_until};
use crate::log::PENDING_MAX;
use crate::{Config, ENTRY_BYTES_MAX, Error, Node, Role};

#[test]
fn three_workers_agree_on_checkpoints() {
    let mut job = Job::started(3);
    let state = job.run(3);
    assert_eq!(state.checkpoint.as_ref().unwrap().parts.len(), 3);
    job.leader();

    for worker in 0..3 {
        wait_until("the commit index", || job.node(worker).status().commit_index > state.applied);
        wait_until("all peers", || job.node(worker).status().peers.iter().all(|peer| peer.reachable));
        let status = job.node(worker).status();
        assert!(status.in_group && status.term > 0, "{status:?}");
        assert_eq!((status.peers.len(), status.rejected_connections), (2, 0));
    }
}

#[test]
fn one_worker_applies_proposals_in_order_and_starts_anew() {
    let mut job = Job::new(1);
    for incarnation in 1..=2 {
        job.start_with(0, |config| config.peers = None);
        assert_eq!((job.node(0).incarnation(), job.node(0).log().state().applied), (incarnation, 0));
        // Each step counts only after the one before it.
        let ticket = job.join(0);
        for (_, command) in steps(20) {
            job.propose(0, ticket, command);
        }
        assert_eq!(job.agree(|state| state.complete == 20).run, 1);
        assert_eq!((job.leader(), logs(&job.directory(0)).len()), (0, 1));
        job.stop(0);
    }
}

#[test]
fn a_node_starts_and_stops_inside_a_runtime() {
    let directory = tempfile::tempdir().unwrap();
    block_on(async {
        let node = Node::start(Config::new("orders", 1, "1.0", directory.path())).unwrap();
        node.shutdown();
        node.shutdown();
        assert_eq!((node.status().role, node.failure()), (Role::Stopped, None));
    });
}

#[test]
fn proposals_wait_until_every_worker_has_started() {
    let mut job = Job::new(3);
    job.start(0);
    job.start(1);

    let ticket = job.join(1);
    wait_until("the first greeting", || job.node(1).status().peers[0].reachable);

    let status = job.node(1).status();
    assert_eq!((status.in_group, status.role, status.pending_proposals), (false, Role::Joining, 1));
    assert!(status.peers[1].missing_since.is_some());

    job.start(2);
    job.agree(|state| state.members[1].ticket == Some(ticket));
}

#[test]
fn proposals_continue_when_the_leader_goes() {
    let mut job = Job::started(3);
    job.commit(0);
    let leader = job.leader();
    let follower = (leader + 1) % 3;

    // Requests to it hang, so the proposal must be sent again.
    job.vanish(leader);
    let state = job.commit(follower);
    assert_ne!(job.leader(), leader);
    assert!(job.node(follower).status().leader_changes > 0);

    job.start(leader);
    job.agree(|caught_up| caught_up.applied >= state.applied);
    assert_eq!((job.healthy().len(), job.node(leader).incarnation()), (3, 2));
}

#[test]
fn a_restarted_group_replays_its_snapshot_and_log() {
    let mut job = Job::new(3);
    job.snapshot_entries = 16;
    job.start_all();

    let before = job.run(3);
    job.stop_all();
    for worker in 0..3 {
        job.start_with(worker, |config| config.checkpoint = 3);
    }

    let after = job.agree(|state| state.applied >= before.applied);
    assert_eq!((&after.checkpoint, after.phase, job.healthy().len()), (&before.checkpoint, Phase::Run, 3));
}

#[test]
fn a_worker_that_missed_purged_entries_gets_a_snapshot() {
    let mut job = Job::new(3);
    job.snapshot_entries = 8;
    job.start_all();

    let missed_from = job.commit(2).applied;
    job.stop(2);

    let purged = |job: &Job, worker: usize| {
        let mut store = job.node(worker).context.store.get().unwrap().clone();
        block_on(openraft::storage::RaftLogStorage::get_log_state(&mut store))
            .unwrap()
            .last_purged_log_id
            .map_or(0, |id| id.index)
    };

    let last = job.node(job.leader()).status().commit_index.max(missed_from);
    wait_until("a purge", || {
        job.commit(0);
        (0..2).all(|worker| purged(&job, worker) > last + 2)
    });
    job.start(2);
    job.commit(2);

    // The snapshot is durable: it is there before any peer has sent something.
    job.stop(2);
    job.start(2);
    job.commit(2);
    assert_eq!(job.healthy().len(), 3);
}

#[test]
fn nothing_is_committed_without_a_quorum() {
    let mut job = Job::started(3);
    let before = job.commit(0);
    let leader = job.leader();
    let others = [(leader + 1) % 3, (leader + 2) % 3];
    for worker in others {
        job.stop(worker);
    }

    let ticket = job.join(leader);
    wait_until("missing peers", || job.node(leader).status().peers.iter().all(|peer| peer.missing_since.is_some()));

    let state = job.node(leader).log().wait(u64::MAX, Duration::from_millis(500));
    assert_eq!((&state.members, job.node(leader).status().pending_proposals), (&before.members, 1));
    assert_eq!(job.node(leader).status().leader, None);

    job.start(others[0]);
    job.agree(|state| state.members[leader].ticket == Some(ticket));
}

#[test]
fn workers_after_the_fifth_are_learners() {
    let mut job = Job::started(7);
    job.run(1);
    for worker in 0..7 {
        assert_eq!(job.node(worker).status().role == Role::Learner, worker >= 5);
    }

    // Three of seven are a quorum of the voters.
    for worker in [0, 1, 5, 6] {
        job.stop(worker);
    }

    job.commit(4);
    job.start_with(6, |config| config.checkpoint = 1);
    job.commit(6);
}

#[test]
fn a_worker_with_a_new_address_tells_its_peers() {
    let mut job = Job::started(2);
    job.commit(0);
    job.vanish(1);
    // The old address hangs for longer than the test waits.
    let _old = std::mem::replace(&mut job.listeners[1], listen());
    job.start_with(1, |config| config.peers.as_mut().unwrap().advertise = Some(Ipv4Addr::LOCALHOST.into()));
    job.commit(0);
    wait_until("the peer", || job.node(0).status().peers[0].reachable);
}

#[test]
fn host_names_are_resolved() {
    let mut job = Job::new(2);
    for worker in 0..2 {
        job.start_with(worker, |config| {
            for address in &mut config.peers.as_mut().unwrap().addresses {
                *address = address.replace("127.0.0.1", "localhost");
            }
        });
    }

    job.commit(1);
}

#[test]
fn the_largest_entry_replicates_and_a_larger_one_fails_the_node() {
    let mut job = Job::new(2);
    // On a busy machine the entry takes longer than the usual timeout, and each election would have it sent again.
    for worker in 0..2 {
        job.start_with(worker, |config| config.election_ms = (20_000, 30_000));
    }
    job.commit(0);

    let follower = 1 - job.leader();
    let ticket = job.join_with_plan(follower, "p".repeat(ENTRY_BYTES_MAX - 1024));
    wait_until("the entry", || (0..2).all(|at| job.node(at).log().state().members[follower].ticket == Some(ticket)));
    job.join_with_plan(1, "p".repeat(ENTRY_BYTES_MAX));
    assert!(matches!(job.failure(1), Error::RaftFailed(text) if text.contains("the limit is 16777216")));
    assert_eq!(job.healthy(), [0]);
}

#[test]
fn few_large_entries_are_purged_too() {
    let mut job = Job::started(1);
    for _ in 0..3 {
        job.join_with_plan(0, "p".repeat(12 << 20));
    }
    job.commit(0);
    wait_until("a purge", || job.node(0).context.store.get().unwrap().entry_bytes() <= 24 << 20);
}

#[test]
fn followers_that_answer_after_the_heartbeat_interval_still_commit() {
    let mut job = Job::new(2);
    let proxies = [0, 1].map(|worker| Proxy::new(job.listeners[worker].local_addr().unwrap(), Duration::from_millis(110)));
    for worker in 0..2 {
        job.start_with(worker, |config| config.peers.as_mut().unwrap().addresses = proxies.iter().map(Proxy::address).collect());
    }
    job.commit(0);

    // Outlasts the lease that the replies to those entries gave the leader.
    std::thread::sleep(Duration::from_millis(1500));
    job.commit(1);
    job.stop_all();
}

#[test]
fn the_queue_of_proposals_is_bounded() {
    let mut job = Job::new(2);
    job.start(0);

    for _ in 0..2 * PENDING_MAX {
        let ticket = job.join(0);
        job.propose(0, ticket, Command::Leave);
    }
    assert!(job.node(0).status().pending_proposals <= 20);
    assert_eq!(job.node(0).failure(), None);

    for _ in 0..PENDING_MAX {
        job.propose(0, Ticket::default(), Command::Leave);
    }
    assert!(matches!(job.failure(0), Error::RaftFailed(_)));
    assert_eq!(job.node(0).status().pending_proposals, PENDING_MAX);
}

#[test]
fn invalid_settings_are_refused() {
    let job = Job::new(2);
    let changes: [fn(&mut Config); 4] = [
        |config| config.link_timeout = Duration::ZERO,
        |config| config.peers.as_mut().unwrap().ordinal = 2,
        |config| config.peers.as_mut().unwrap().addresses[1] = "localhost".to_owned(),
        |config| {
            let addresses = &mut config.peers.as_mut().unwrap().addresses;
            addresses.resize(33, addresses[0].clone());
        },
    ];

    for change in changes {
        let mut config = job.config(0);
        change(&mut config);
        assert!(matches!(Node::start(config), Err(Error::InvalidConfig(_))));
    }
}

#[test]
fn no_proposal_is_lost_while_workers_restart() {
    let mut job = Job::new(3);
    job.snapshot_entries = 8;
    job.start_all();
    job.commit(0);

    for (restarted, proposer) in [(0, 1), (1, 2), (2, 1), (0, 2)] {
        // An `Abort` counts only after its `Join`.
        let ticket = job.join(proposer);
        job.stop(restarted);
        job.propose(proposer, ticket, Command::Abort(Cause::Left));
        job.start(restarted);
        job.agree(|state| state.members[proposer].ticket == Some(ticket) && state.members[proposer].outcome.is_some());
    }

    assert_eq!(job.healthy().len(), 3);
}
