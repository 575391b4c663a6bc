//! The state that a node's tasks share.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use tiderace_protocol::Log;
use tokio::sync::Notify;

use crate::error::Failure;
use crate::greeting::{Identity, Process};
use crate::health::{Health, Report};
use crate::log::ReplicatedLog;
use crate::peer::Peer;
use crate::raft::{Raft, Store, is_quorum};
use crate::volume::Group;
use crate::{CopyStore, Error, Readiness, Status, TlsProvider, WarmUp, lock};

/// What a worker says about its peers is up to a few greetings old.
const FAULT_TIMEOUT_MIN: Duration = Duration::from_secs(3);

pub(crate) struct Context {
    pub identity: Identity,
    pub process: Process,
    pub directory: PathBuf,
    /// The newest checkpoint on the volume when the node started.
    pub checkpoint: u64,
    pub timeout: Duration,
    /// `None` if leases don't move.
    pub failover_timeout: Option<Duration>,
    /// False without failover.
    pub replaces_damaged_log: bool,
    pub fault_timeout: Option<Duration>,
    pub copies: Option<Arc<dyn CopyStore>>,
    /// See [`Config::is_start_committed`](crate::Config::is_start_committed). Also set when a peer says so.
    pub was_start_committed: AtomicBool,
    /// See [`Config::absent`](crate::Config::absent).
    pub absent: BTreeMap<usize, usize>,
    pub readiness: Mutex<Readiness>,
    /// See [`Node::hand_over`](crate::Node::hand_over).
    pub is_leaving: AtomicBool,
    pub health: Mutex<Health>,
    pub warm_up: Mutex<WarmUp>,
    pub snapshot_entries: u64,
    pub election_ms: (u64, u64),
    pub advertise: Option<SocketAddr>,
    pub tls: Option<Arc<dyn TlsProvider>>,
    /// By ordinal, including this worker; empty if it is the only one.
    pub peers: Vec<Peer>,
    /// Notified when a greeting was answered or has failed, and between runs.
    pub greeted: Notify,
    /// Notified when a worker's readiness, a lease or the leader has changed, and between runs.
    pub leases_may_move: Notify,
    /// Set once it is durable.
    pub group: OnceLock<Group>,
    pub store: OnceLock<Store>,
    /// Set once the peers have confirmed the volume.
    pub raft: OnceLock<Raft>,
    pub log: Arc<ReplicatedLog>,
    pub failure: Failure,
    /// The parts about Raft, exclusions and rejections.
    pub status: Mutex<Status>,
}

impl Context {
    pub fn others(&self) -> impl Iterator<Item = &Peer> {
        self.peers.iter().filter(|peer| peer.ordinal != self.identity.ordinal)
    }

    /// Whether this worker and these others include a majority of the voters.
    pub fn is_quorum_with(&self, others: impl Iterator<Item = usize>) -> bool {
        is_quorum(self.identity.workers, others.chain([self.identity.ordinal]))
    }

    /// See [`Node::fault_timeout`](crate::Node::fault_timeout).
    pub fn fault_timeout(&self) -> Duration {
        self.fault_timeout.unwrap_or_else(|| self.failover_timeout.unwrap_or_default().max(FAULT_TIMEOUT_MIN))
    }

    /// Whether the job has failover, and a checkpoint since its start, in this group or an earlier one.
    pub fn is_start_committed(&self) -> bool {
        let is_partial =
            || (0..self.identity.workers).any(|worker| self.was_absent(worker) && !self.absent.contains_key(&worker));
        let was_committed = self.was_start_committed.load(Ordering::Relaxed);
        self.failover_timeout.is_some() && (was_committed || self.log.state().has_checkpointed || is_partial())
    }

    /// Whether the group has formed without a worker.
    pub fn was_absent(&self, worker: usize) -> bool {
        self.group.get().is_some_and(|group| group.volumes.get(worker) == Some(&Group::ABSENT))
    }

    /// What a worker has last said; `None` if it doesn't answer.
    pub fn warm_up_of(&self, worker: usize) -> Option<WarmUp> {
        if worker == self.identity.ordinal {
            return Some(lock(&self.warm_up).clone());
        }
        Some(self.peers.get(worker)?.state().answer.as_ref()?.greeting.warm_up.clone())
    }

    pub fn report(&self) -> Report {
        let is_unreachable = |peer: &&Peer| {
            let state = peer.state();
            state.was_greeted && state.answer.is_none()
        };
        Report {
            health: *lock(&self.health),
            unreachable: self.others().filter(is_unreachable).map(|peer| peer.ordinal).collect(),
        }
    }

    /// Counts a refused connection or request.
    pub fn reject(&self, error: Error) {
        let mut status = lock(&self.status);
        status.rejected_connections += 1;
        // Stray peers retry forever, so the log gets ever fewer of them.
        if status.rejected_connections.is_power_of_two() {
            tracing::warn!(count = status.rejected_connections, "refused a connection to the peer port: {error}");
        }
        status.last_rejection = Some(error);
    }
}
