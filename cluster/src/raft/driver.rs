//! Starts openraft, feeds it this worker's proposals, and follows its state.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::{LogIdOptionExt, RaftMetrics, ServerState, SnapshotPolicy};
use tiderace_protocol::{Log, Phase};
use tokio::sync::watch;
use tokio::time::sleep;

use super::machine::Machine;
use super::message::{Reply, Request};
use super::rpc::{self, Connector};
use super::{Raft, Store, Types, codec};
use crate::client::Client;
use crate::context::Context;
use crate::{Error, Role, failover, lock};

const HEARTBEAT_MS: u64 = 200;
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Longer than a leader's lease and two elections.
const RESIGNATION: Duration = Duration::from_secs(4);
/// The pause before a proposal is sent again.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// When the entries in the log exceed this size, a snapshot replaces them, however few they are.
const LOG_BYTES_MAX: usize = 32 << 20;

/// Runs Raft until it fails.
pub(crate) async fn run(context: &Arc<Context>, store: Store) -> Result<Infallible, Error> {
    let has_peers = context.identity.workers > 1;
    let config = openraft::Config {
        cluster_name: "tiderace".to_owned(),
        heartbeat_interval: HEARTBEAT_MS,
        election_timeout_min: context.election_ms.0,
        election_timeout_max: context.election_ms.1,
        enable_tick: has_peers,
        enable_pre_vote: Some(true),
        // A leader sends entries before they are on its own disk. If it resumed its term after a crash, it could reuse their IDs.
        enable_leader_restore: Some(false),
        snapshot_policy: SnapshotPolicy::LogsSinceLast(context.snapshot_entries),
        max_in_snapshot_log_to_keep: context.snapshot_entries / 8,
        backoff: Some("100ms".to_owned()),
        ..openraft::Config::default()
    };

    let config = Arc::new(config.validate().map_err(|error| failed(context, error))?);
    let machine = Machine::new(store.clone(), context.log.clone()).map_err(|error| failed(context, error))?;
    let raft = Raft::new(context.identity.ordinal as u64, config, Connector(context.clone()), store.clone(), machine).await;
    let raft = raft.map_err(|error| failed(context, error))?;
    let raft = context.raft.get_or_init(|| raft);
    let (leader, leaders) = watch::channel(None);

    // Not forwarded: only what the leader sees of the workers counts.
    let commit = |proposal| rpc::answer(raft, Request::Propose(codec::encode(&proposal)));
    tokio::select! {
        error = follow(context, raft, &store, &leader) => Err(error),
        never = propose(context, raft, leaders) => match never {},
        never = elect_first_leader(context, raft) => match never {},
        never = failover::assign_leases(context, commit, async || resign(raft).await) => match never {},
    }
}

/// Stays silent until the followers have had the time to elect another leader, and then learns whether they have.
async fn resign(raft: &Raft) {
    tracing::warn!("giving up the lead of the Raft group, as other workers cannot connect to this one");
    raft.runtime_config().heartbeat(false);
    sleep(RESIGNATION).await;
    raft.runtime_config().heartbeat(true);
    sleep(Duration::from_millis(3 * HEARTBEAT_MS)).await;
}

/// Waits until this worker's proposals are committed and, if it leads, until the reachable followers know what is committed.
pub(crate) async fn drain(context: &Context) {
    let Some(raft) = context.raft.get() else { return };
    loop {
        let metrics = raft.metrics().borrow_watched().clone();
        let is_behind = |peer: &crate::peer::Peer| peer.is_reachable() && peer.known_commit() < metrics.last_applied.next_index();
        if context.log.pending() == 0 && !(metrics.state == ServerState::Leader && context.others().any(is_behind)) {
            return;
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn failed(context: &Context, error: impl std::fmt::Display) -> Error {
    Error::RaftFailed(format!("Raft has stopped (its log is in {}): {error}", context.directory.display()))
}

/// Spares a new group the election timeout: its first worker asks for votes as soon as a quorum can give them.
async fn elect_first_leader(context: &Context, raft: &Raft) -> Infallible {
    for peer in context.others() {
        peer.greet.notify_one();
    }

    let is_first = (0..context.identity.ordinal).all(|worker| context.was_absent(worker));
    while is_first && raft.metrics().borrow_watched().current_term == 0 {
        let running = context.others().filter(|peer| peer.state().runs_raft).map(|peer| peer.ordinal);
        if context.is_quorum_with(running) {
            // `follow` reports a fatal error.
            let _ = raft.trigger().elect(context.identity.workers > 1).await;
            break;
        }
        sleep(POLL_INTERVAL).await;
    }

    std::future::pending().await
}

/// Keeps the status current and the log small. Returns when Raft has stopped.
async fn follow(context: &Context, raft: &Raft, store: &Store, leader: &watch::Sender<Option<(u64, usize)>>) -> Error {
    let mut receiver = raft.metrics();
    let mut last_leader = None;
    let mut last_positions = None;
    loop {
        let metrics = receiver.borrow_watched().clone();
        if let Err(fatal) = &metrics.running_state {
            return failed(context, fatal);
        }

        let current = metrics.current_leader.map(|id| (metrics.current_term, id as usize));
        leader.send_if_modified(|known| std::mem::replace(known, current) != current);
        let is_new = current.is_some() && current != last_leader;
        update_status(context, &metrics, is_new && last_leader.is_some());

        if let (true, Some((term, worker))) = (is_new, current) {
            last_leader = current;
            context.leases_may_move.notify_one();
            if context.identity.workers > 1 {
                tracing::info!(term, "worker {worker} is the Raft leader");
            }
        }

        // A worker that has returned gets its lease, or its new group, before the next run begins.
        if context.log.state().phase == Phase::Join {
            context.leases_may_move.notify_one();
            context.greeted.notify_one();
        }

        let positions = Some((metrics.last_applied, metrics.snapshot));
        if std::mem::replace(&mut last_positions, positions) != positions && store.entry_bytes() > LOG_BYTES_MAX {
            if let Some(snapshot) = metrics.snapshot.filter(|_| metrics.snapshot > metrics.purged) {
                let _ = raft.trigger().purge_log(snapshot.index).await;
            }
            if metrics.last_applied > metrics.snapshot {
                let _ = raft.trigger().snapshot().await;
            }
        }

        if receiver.changed().await.is_err() {
            let fatal = raft.is_initialized().await.err();
            return failed(context, fatal.map_or_else(|| "its task has ended".to_owned(), |fatal| fatal.to_string()));
        }
    }
}

fn update_status(context: &Context, metrics: &RaftMetrics<Types>, leader_changed: bool) {
    let mut status = lock(&context.status);
    status.in_group = true;
    status.leader = metrics.current_leader.map(|id| id as usize);
    status.term = metrics.current_term;
    status.commit_index = metrics.local_committed.index().unwrap_or(0);
    status.leader_changes += u64::from(leader_changed);

    status.role = match metrics.state {
        ServerState::Learner => Role::Learner,
        ServerState::Follower => Role::Follower,
        ServerState::Candidate => Role::Candidate,
        ServerState::Leader => Role::Leader,
        ServerState::Shutdown => Role::Stopped,
    };
}

/// Commits this worker's proposals one at a time, which keeps their order.
async fn propose(context: &Arc<Context>, raft: &Raft, mut leaders: watch::Receiver<Option<(u64, usize)>>) -> Infallible {
    let mut connection: Option<(usize, Client)> = None;
    loop {
        let (number, proposal) = context.log.next().await;
        let leader = *leaders.borrow_and_update();
        let attempt = async {
            let request = Request::Propose(proposal);
            let reply = match leader {
                None => return std::future::pending().await,
                Some((_, leader)) if leader == context.identity.ordinal => rpc::answer(raft, request).await,
                Some((_, leader)) => {
                    connection.take_if(|(target, _)| *target != leader);
                    let (_, connection) = connection.get_or_insert_with(|| (leader, Client::new(context.clone(), leader)));
                    rpc::call(connection, &request).await.ok()
                }
            };

            match reply {
                Some(Reply::Propose(true)) => context.log.committed(number),
                _ => sleep(RETRY_INTERVAL).await,
            }
        };

        // A paused or isolated leader never answers.
        tokio::select! {
            biased;
            () = attempt => {}
            _ = leaders.changed() => {}
        }
    }
}
