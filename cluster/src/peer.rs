//! What a worker knows about another one.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant, SystemTime};

use tokio::sync::{Notify, Semaphore, watch};

use crate::client::Slot;
use crate::greeting::{Answer, Process};
use crate::raft::{Progress, Vote};
use crate::{Error, PeerStatus, lock};

pub(crate) struct Peer {
    pub ordinal: usize,
    /// Its newest known process. Connections to an earlier one are given up, as they may hang until they time out.
    pub process: watch::Sender<Option<Process>>,
    /// Requests a greeting now.
    pub greet: Notify,
    /// One DNS lookup at a time: they block a thread, and cannot be cancelled.
    pub lookup: Arc<Semaphore>,
    pub control: Slot,
    pub idle_for_copies: Mutex<Vec<Slot>>,
    state: Mutex<PeerState>,
}

pub(crate) struct PeerState {
    /// `host:port`.
    pub address: String,
    /// The address that it has sent us.
    pub advertised: Option<SocketAddr>,
    /// Its answer to the last greeting, if that was accepted.
    pub answer: Option<Answer>,
    /// When that greeting was sent. The answer may have waited for as long as this process was paused.
    pub asked: Instant,
    /// Its last answer came from another group of this job and epoch.
    pub is_in_other_group: bool,
    /// Its last answer came from a process that is ready to run, but whose volume is not part of this worker's group.
    pub is_outsider: bool,
    pub was_greeted: bool,
    /// Its last greeting said that it has started Raft.
    pub runs_raft: bool,
    pub last_seen: SystemTime,
    /// When it last answered that it is ready, or else when this node started.
    pub last_ready: Instant,
    /// Its last answer said that it is about to exit.
    pub is_leaving: bool,
    /// Since when nothing answers at its address, or another worker does.
    pub silent_since: Option<Instant>,
    pub last_error: Option<String>,
    pub refusal: Option<Error>,
    /// How far its log is known to have come.
    pub progress: Progress,
    /// How many entries it has acknowledged to this worker as the leader with this vote.
    acknowledged: Option<(Vote, u64)>,
    /// How many entries this worker has told it are committed.
    known_commit: u64,
}

impl Peer {
    pub fn new(ordinal: usize, address: String) -> Self {
        let state = PeerState {
            address,
            advertised: None,
            answer: None,
            asked: Instant::now(),
            is_in_other_group: false,
            is_outsider: false,
            was_greeted: false,
            runs_raft: false,
            last_seen: SystemTime::now(),
            last_ready: Instant::now(),
            is_leaving: false,
            silent_since: None,
            last_error: None,
            refusal: None,
            progress: Progress::default(),
            acknowledged: None,
            known_commit: 0,
        };

        let process = watch::Sender::new(None);
        let lookup = Arc::new(Semaphore::new(1));
        Self {
            ordinal,
            process,
            greet: Notify::new(),
            lookup,
            control: Slot::default(),
            idle_for_copies: Mutex::default(),
            state: Mutex::new(state),
        }
    }

    pub fn state(&self) -> MutexGuard<'_, PeerState> {
        lock(&self.state)
    }

    pub fn is_reachable(&self) -> bool {
        self.state().answer.is_some()
    }

    pub fn is_silent_for(&self, time: Duration) -> bool {
        self.state().silent_since.is_some_and(|since| since.elapsed() >= time)
    }

    /// Records its process, and returns whether that is a new one.
    pub fn set_process(&self, process: Process) -> bool {
        self.process.send_if_modified(|known| known.replace(process) != Some(process))
    }

    /// Records that it has stored `entries` entries of the leader with this vote, and knows `committed` of them as committed.
    pub fn acknowledge(&self, vote: Vote, entries: u64, committed: u64) {
        let mut state = self.state();
        state.progress.raise(Progress { term: vote.leader_id.term, entries });
        state.known_commit = state.known_commit.max(committed);
        if state.acknowledged.is_none_or(|known| known < (vote, entries)) {
            state.acknowledged = Some((vote, entries));
        }
    }

    pub fn acknowledged(&self, vote: Vote) -> u64 {
        self.state().acknowledged.filter(|(known, _)| *known == vote).map_or(0, |(_, entries)| entries)
    }

    pub fn known_commit(&self) -> u64 {
        self.state().known_commit
    }

    pub fn status(&self) -> PeerStatus {
        let state = self.state();
        let reachable = state.answer.is_some();
        PeerStatus {
            ordinal: self.ordinal,
            reachable,
            missing_since: (!reachable).then_some(state.last_seen),
            last_error: state.last_error.clone(),
            refusal: state.refusal.clone(),
        }
    }
}
