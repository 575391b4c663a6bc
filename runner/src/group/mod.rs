//! A worker's membership in its job's Raft group, as a local process or in a pod.

mod absent;
mod certificates;
mod eviction;
mod forecast;
mod leases;
mod maintenance;
mod member;
mod output_folders;
mod preload;
mod self_check;
mod spill;
mod standby;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::sync::mpsc::Receiver;
use std::sync::{Arc, Mutex, PoisonError, RwLock, Weak};
use std::time::{Duration, Instant};

use tiderace_base::error::{Code, Diagnostic};
use tiderace_base::sync::lock;
use tiderace_cluster::{Config, CopyStore as _, Node, PeerStatus, Status, is_quorum};
use tiderace_protocol::{Outcome, Phase, State, StopReason};
use tiderace_runtime::runtime::{Job, WarmState};

pub use self::absent::{Absent, PreparedBucket};
pub use self::certificates::Pem;
pub use self::forecast::Shortage;
use self::leases::Takeovers;
pub use self::member::{Failover, Member};
pub use self::output_folders::OutputFolders;
use self::spill::Spill;
use crate::copies::{Copies, Transport};
use crate::runner::IDLE_POLL_INTERVAL;
use crate::{RunEnd, workers_text};

/// How long an exiting worker keeps Raft up, so that its peers have a quorum until they have seen the end of the run.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(3);
/// The shortest pause between two checks of a condition.
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(2);

/// With fewer workers, the loss of one leaves no majority.
pub const WORKERS_MIN: usize = 3;
/// The time to elect a leader in place of a lost one.
const ELECTION_TIME: Duration = Duration::from_secs(2);
/// The defaults of a job with copies, in which a takeover downloads nothing and so costs little. A worker that answers is still
/// given as long as with a bucket.
pub const COPIES_LINK_TIMEOUT: Duration = Duration::from_secs(3);
pub const COPIES_FAILOVER_TIMEOUT: Duration = Duration::from_secs(2);
pub const FAILOVER_TIMEOUT: Duration = Duration::from_secs(10);

/// Identifies this program. All workers of a job must run the same one.
pub fn build() -> String {
    let version = env!("CARGO_PKG_VERSION");
    let commit = option_env!("TIDERACE_COMMIT").filter(|commit| !commit.is_empty());
    commit.map_or_else(|| version.to_owned(), |commit| format!("{version}+{commit}"))
}

/// This worker's Raft node.
#[derive(Debug)]
pub struct Group {
    node: Arc<CurrentNode>,
    /// Also set while a job that no longer keeps copies has some left.
    copies: Option<Arc<Copies>>,
    /// `None` without failover.
    failover_timeout: Option<Duration>,
    /// Likewise.
    takeovers: Option<Mutex<Takeovers>>,
    /// The current run of this process's own worker.
    own_job: Mutex<Weak<Job>>,
    warm: Arc<WarmState>,
    /// Set when state that is being loaded in advance will not be needed.
    ends_preloads: Arc<AtomicBool>,
    /// Set if a Raft group that this one has replaced had a checkpoint.
    had_checkpoint: AtomicBool,
    /// The checkpoint folders of the lost workers that this process runs.
    volumes: Mutex<BTreeMap<usize, PathBuf>>,
    absent: Absent,
    spill: Mutex<Spill>,
    shortage: Mutex<Option<Shortage>>,
    /// The checkpoint that is loaded of each worker that this one stands by for.
    preloaded: Mutex<BTreeMap<usize, u64>>,
    /// The last entry of the log that a pause has seen, and since when.
    seen: Mutex<(u64, Instant)>,
    pub ordinal: usize,
    pub workers: usize,
}

/// Replaced by [`Group::renew`].
#[derive(Debug)]
struct CurrentNode {
    node: RwLock<Arc<Node>>,
    workers: usize,
}

impl CurrentNode {
    fn get(&self) -> Arc<Node> {
        self.node.read().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl Transport for CurrentNode {
    fn send(&self, worker: usize, message: Vec<u8>) -> Receiver<Result<Vec<u8>, String>> {
        self.get().send_to_copies(worker, message)
    }

    fn workers(&self) -> usize {
        self.workers
    }

    fn is_silent(&self, worker: usize) -> bool {
        self.get().is_silent(worker)
    }
}

impl Group {
    /// Starts the node, without waiting for its peers. A job that keeps copies must have a failover timeout.
    pub fn start(mut config: Config, copies: Option<Arc<Copies>>) -> Result<Self, Diagnostic> {
        config.copies = copies.clone().filter(|copies| copies.wanted() > 1).map(|copies| copies as _);
        let copies = copies.filter(|copies| copies.is_used());
        let failover_timeout = config.failover_timeout;
        let (ordinal, workers) = config.peers.as_ref().map_or((0, 1), |peers| (peers.ordinal, peers.addresses.len()));
        let takeovers = config.failover_timeout.map(|_| Mutex::default());
        let node = RwLock::new(Arc::new(Node::start(config).map_err(|error| diagnostic(&error))?));

        Ok(Self {
            node: Arc::new(CurrentNode { node, workers }),
            copies,
            failover_timeout,
            takeovers,
            own_job: Mutex::default(),
            warm: Arc::default(),
            ends_preloads: Arc::default(),
            had_checkpoint: AtomicBool::new(false),
            volumes: Mutex::default(),
            absent: Absent::default(),
            spill: Mutex::default(),
            shortage: Mutex::default(),
            preloaded: Mutex::default(),
            seen: Mutex::new((0, Instant::now())),
            ordinal,
            workers,
        })
    }

    /// Has the cores start from the state that an earlier group of this process has left in `warm`.
    #[must_use]
    pub fn with_warm_state(self, warm: Arc<WarmState>) -> Self {
        Self { warm, ..self }
    }

    /// Tells it of the workers that were absent from the start.
    #[must_use]
    pub fn with_absent(self, absent: Absent) -> Self {
        Self { absent, ..self }
    }

    fn node(&self) -> Arc<Node> {
        self.node.get()
    }

    /// `None` unless the job keeps copies.
    pub fn copies(&self) -> Option<&Arc<Copies>> {
        self.copies.as_ref().filter(|copies| copies.wanted() > 1)
    }

    /// The checkpoint folder of a lost worker, while this process runs it.
    pub fn volume_of(&self, worker: usize) -> Option<PathBuf> {
        lock(&self.volumes).get(&worker).cloned()
    }

    fn has_copy_of(&self, worker: usize) -> bool {
        self.copies().is_some_and(|copies| copies.has_copy(worker, self.ordinal))
    }

    /// The memory that the state of workers takes which this process doesn't run.
    pub fn standby_bytes(&self) -> usize {
        let running = self.leases().numbers;
        self.warm.used_bytes(|worker| !running.contains_key(&worker))
    }

    /// For each worker whose state this one keeps loaded as a standby, how many complete checkpoints that state is behind.
    pub fn standby_lag(&self) -> BTreeMap<usize, u64> {
        let complete = self.state().complete;
        lock(&self.preloaded).iter().map(|(worker, version)| (*worker, complete.saturating_sub(*version))).collect()
    }

    /// Why the state of a worker that this process runs has too few copies, if that is for lack of room.
    pub fn lack_of_room(&self, worker: usize) -> Option<String> {
        let copies = self.copies().filter(|copies| copies.standbys(worker).len() + 1 < copies.wanted())?;
        let full = Some(copies.workers_without_room(worker)).filter(|full| !full.is_empty())?;
        Some(format!("there is no room for the state of worker {worker} on {}: enlarge the volumes", workers_text(&full)))
    }

    /// What a user should know of a worker that this process runs: that it was taken over, and what it lacks.
    pub fn warnings(&self, worker: usize) -> Vec<String> {
        let moved = (worker != self.ordinal).then(|| format!("worker {} does the work of worker {worker}", self.ordinal));
        let counts = self.copies().map(|copies| (copies.standbys(worker).len() + 1, copies.wanted()));
        let short = counts.filter(|(count, wanted)| count < wanted);
        moved
            .into_iter()
            .chain(short.map(|(count, wanted)| format!("the state of worker {worker} has {count} of {wanted} copies")))
            .chain(self.lack_of_room(worker))
            .chain(self.shortage().filter(|_| worker == self.ordinal).map(|shortage| shortage.message(worker)))
            .collect()
    }

    fn failure_of_copies(&self) -> Option<Diagnostic> {
        self.copies()?.failure()
    }

    /// How long the others may need to take over from this worker; zero if they can't.
    fn takeover_time(&self) -> Duration {
        self.failover_timeout.map_or(Duration::ZERO, |timeout| takeover_time(self.workers, timeout))
    }

    pub fn status(&self) -> Status {
        let mut status = self.node().status();
        for peer in status.peers.iter_mut().filter(|_| self.has_failover()) {
            // Its state is in the bucket, or on other workers.
            peer.refusal.take_if(|refusal| matches!(refusal, tiderace_cluster::Error::StateLost(_)));
        }
        status
    }

    /// See [`Node::set_addresses`].
    pub fn set_addresses(&self, addresses: &[String]) {
        self.node().set_addresses(addresses);
    }

    pub fn state(&self) -> Arc<State> {
        self.node().log().state()
    }

    /// Waits for `time`, or until `is_due` holds. That is checked at each new entry of the log and then ever less often, as most
    /// things follow an entry closely.
    fn pause(&self, time: Duration, is_due: &dyn Fn() -> bool) {
        let log = self.node().log();
        let began = Instant::now();
        loop {
            let applied = log.state().applied;
            let left = time.saturating_sub(began.elapsed());
            if left.is_zero() || is_due() {
                return;
            }

            let mut seen = lock(&self.seen);
            if seen.0 != applied {
                *seen = (applied, Instant::now());
            }

            let quiet = seen.1.elapsed();
            drop(seen);
            log.wait(applied, left.min(CHECK_INTERVAL_MIN.max(quiet / 2)));
        }
    }

    /// Whether the node has stopped for good. The run must then be aborted; [`Self::end_of`] has the error.
    fn has_failed(&self) -> bool {
        self.node().failure().is_some() || self.failure_of_copies().is_some()
    }

    /// The ID of the order that has stopped the last run on all workers.
    pub fn agreed_order(&self) -> Option<String> {
        let state = self.state();
        match (&state.phase, &state.last_outcome) {
            (Phase::Join, Some(Outcome::Stopped(StopReason::Order(id)))) => Some(id.clone()),
            _ => None,
        }
    }

    /// Whether this worker can only wait for others, so that a lack of progress is not its fault.
    pub fn waits_for_peers(&self) -> bool {
        let status = self.status();
        let state = self.state();
        let has_reported = state.members.get(self.ordinal).is_some_and(|member| member.has_reported);
        let waits_for_copies = self.copies().is_some_and(|copies| copies.waiting_for().is_some());

        self.workers > 1
            && (has_reported
                || waits_for_copies
                || status.leader.is_none()
                || needed(&status, &state).any(|peer| !peer.reachable))
    }

    /// What the job is waiting for, such as `worker 2 to join`.
    pub fn waiting_for(&self) -> Option<String> {
        let status = self.status();
        let state = self.state();
        if let Some((worker, fault)) = status.excluded.iter().find(|(worker, _)| *worker == self.ordinal)
            && let Some(standby) = standby_for(&state, *worker)
        {
            return Some(format!("worker {standby} to hand its work back; the leader has found that worker {worker} {fault}"));
        }

        if let Some(what) = self.copies().and_then(|copies| copies.waiting_for()) {
            return Some(what);
        }
        if let Some((peer, refusal)) = needed(&status, &state).find_map(|peer| Some((peer.ordinal, peer.refusal.as_ref()?))) {
            return Some(format!("worker {peer}, which was refused ({}: {refusal})", diagnostic(refusal).code));
        }

        let missing: Vec<usize> = needed(&status, &state).filter(|peer| !peer.reachable).map(|peer| peer.ordinal).collect();
        if !missing.is_empty() {
            return Some(format!("{} to become reachable", workers_text(&missing)));
        }
        if !status.in_group {
            return Some("the Raft group to form".to_owned());
        }
        if status.leader.is_none() {
            return Some("the election of a Raft leader".to_owned());
        }

        let task = match state.phase {
            Phase::Join => "join",
            Phase::Store => "store the checkpoint",
            Phase::Publish => "publish the checkpoint's output",
            Phase::Restore => "restore state",
            // Between checkpoints, nobody has reported and nobody waits.
            Phase::Run if !state.is_waiting() => return None,
            Phase::Run => "prepare a checkpoint",
        };

        let awaited: Vec<usize> = state.awaited().collect();
        let obstacle = self.obstacle().filter(|_| state.phase == Phase::Join);
        let obstacle = obstacle.map(|code| format!("; worker {} has failed to take over ({code})", self.ordinal));
        (!awaited.is_empty()).then(|| format!("{} to {task}{}", workers_text(&awaited), obstacle.unwrap_or_default()))
    }

    /// Waits for the threads of a run. `is_asked` tells whether this process was asked to stop.
    fn end_of(&self, job: &Job, is_asked: impl FnOnce() -> bool) -> RunEnd {
        let waited = job.wait();
        let node = self.node();
        if let Some(failure) = self.failure_of_copies() {
            return RunEnd::Failed(failure);
        }

        let interruption = match (waited, job.outcome(), node.failure()) {
            (Err(error), ..) if error.code != Code::RunInterrupted => return RunEnd::Failed(error),
            (Ok(_), Some(Outcome::Finished), _) => return RunEnd::Finished,
            (Ok(_), Some(Outcome::Stopped(StopReason::Order(id))), _) => return RunEnd::Ordered(id),
            (.., Some(failure)) if node.needs_renewal() => Some(failure.to_string()),
            (.., Some(failure)) => return RunEnd::Failed(diagnostic(&failure)),
            (Err(error), ..) => Some(error.message),
            (Ok(_), ..) => None,
        };

        if is_asked() {
            return RunEnd::Stopped { interruption };
        }

        let reason =
            interruption.unwrap_or_else(|| "the run has stopped at a checkpoint, as a worker leaves or returns".to_owned());
        if job.has_stuck_threads() {
            // The thread could still write, so the next run needs a new process.
            let message = format!("{reason}, and a source or sink of worker {} does not stop", self.ordinal);
            let hint = "the job resumes from its last checkpoint when this worker is restarted";
            return RunEnd::Failed(Diagnostic::new(Code::RunInterrupted, message).hint(hint));
        }

        RunEnd::Interrupted(reason)
    }

    /// Stops the node once all workers have seen the end of the last run, or after [`LEAVE_TIMEOUT`]. If the job goes on and has
    /// copies, a standby takes over at once, and the node stays until rows flow again, as it may be the leader.
    pub fn leave(&self) {
        let log = self.node().log();
        let deadline = Instant::now() + LEAVE_TIMEOUT;
        let mut state = log.state();
        let run = state.run;
        let is_standby =
            |peer: &PeerStatus| peer.reachable && self.copies().is_some_and(|copies| copies.has_copy(self.ordinal, peer.ordinal));
        let peers = self.status().peers;

        // A minority could begin a run with this worker's vote, but neither finish a checkpoint nor drain.
        let leaves_quorum = is_quorum(self.workers, peers.iter().filter(|peer| peer.reachable).map(|peer| peer.ordinal));
        let hands_over = leaves_quorum && state.allows_takeover() && peers.iter().any(is_standby);
        if hands_over {
            self.node().hand_over();
        }

        let has_moved_on = |state: &State| state.run > run && state.started_us.is_some();
        let is_done =
            |state: &State| if hands_over && self.status().leader.is_some() { has_moved_on(state) } else { state.is_end_known() };
        while !is_done(&state) && !self.has_failed() && Instant::now() < deadline {
            state = log.wait(state.applied, IDLE_POLL_INTERVAL);
        }
        self.node().shutdown();
        self.absent.drop_buckets();
    }
}

/// How long the other workers may need to take over from a lost one; zero if they are too few.
pub fn takeover_time(workers: usize, failover_timeout: Duration) -> Duration {
    if workers >= WORKERS_MIN { failover_timeout + ELECTION_TIME } else { Duration::ZERO }
}

/// The worker whose process has taken over from worker `ordinal`.
pub fn standby_for(state: &State, ordinal: usize) -> Option<usize> {
    state.leases.get(ordinal)?.map(|lease| usize::from(lease.worker)).filter(|worker| *worker != ordinal)
}

/// The other workers, without those that have been taken over.
fn needed<'a>(status: &'a Status, state: &'a State) -> impl Iterator<Item = &'a PeerStatus> {
    status.peers.iter().filter(|peer| standby_for(state, peer.ordinal).is_none())
}

/// Gives an error of the cluster its code and hint.
pub fn diagnostic(error: &tiderace_cluster::Error) -> Diagnostic {
    use tiderace_cluster::Error;

    let (code, hint) = match error {
        Error::PeerMismatch(_) => (Code::PeerMismatch, "start all workers with the same image, job, deploy epoch and --peers"),
        Error::BadFrame(_) => (Code::BadFrame, "check the network between the workers; the job resumes from its last checkpoint"),
        Error::StateLost(_) => {
            (Code::StateLost, "reattach this worker's latest volume; `tiderace error TR-5003` lists the options")
        }
        Error::InvalidConfig(_) => (Code::InvalidConfig, "check --workers, --peers, --ordinal and the worker's certificate"),
        _ => (
            Code::RaftFailed,
            "for a damaged file, restart all workers in a new deploy epoch, which keeps the job's state; otherwise check the \
             volume's free space and permissions. `tiderace error TR-5006` says how",
        ),
    };
    Diagnostic::new(code, error.to_string()).hint(hint)
}

/// Reports each refused peer once.
#[derive(Debug, Default)]
pub struct Refusals(BTreeMap<usize, tiderace_cluster::Error>);

impl Refusals {
    pub fn news(&mut self, status: &Status) -> Vec<Diagnostic> {
        let refused = status.peers.iter().filter_map(|peer| Some((peer.ordinal, peer.refusal.as_ref()?)));
        let news = refused.filter(|(ordinal, error)| self.0.insert(*ordinal, (*error).clone()).as_ref() != Some(error));
        news.map(|(_, error)| diagnostic(error)).collect()
    }
}

#[cfg(test)]
mod tests {
    use tiderace_cluster::Error;

    use super::*;

    #[test]
    fn cluster_errors_have_a_code_and_a_hint() {
        let errors = [Error::PeerMismatch, Error::BadFrame, Error::StateLost, Error::RaftFailed];
        let errors = errors.map(|error| diagnostic(&error("worker 1".to_owned())));
        assert!(errors.iter().all(|error| error.message == "worker 1" && error.hint.is_some()));
        assert_eq!(errors.map(|error| error.code.to_string()), ["TR-5001", "TR-5002", "TR-5003", "TR-5006"]);
    }
}
