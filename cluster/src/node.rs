//! One worker's membership in its job's Raft group.

use std::fmt;
use std::net::{SocketAddr, TcpListener};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, OnceLock, mpsc};
use std::time::Duration;

use tiderace_protocol::{Log, Network, WORKERS_MAX};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::Notify;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::context::Context;
use crate::error::Failure;
use crate::greeting::{Identity, Process, keep_greeting};
use crate::links::{LinkNetwork, WorkerNetwork};
use crate::log::ReplicatedLog;
use crate::peer::Peer;
use crate::server::Server;
use crate::volume::Volume;
use crate::{Config, Error, Health, Readiness, Role, Status, WarmUp, copies, formation, greeting, lock, raft, random};

/// How long a shutdown waits for pending proposals and queued frames.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
/// How long it waits for the threads, which a disk that hangs could hold forever.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of threads that move rows. Each link uses one at a time.
const LINK_THREADS_MAX: usize = 4;

/// One worker's Raft node and peer port. It runs on threads of its own; dropping it shuts it down.
pub struct Node {
    pub(crate) context: Arc<Context>,
    network: Arc<LinkNetwork>,
    /// For [`Self::renew`]. They keep the port open, so they are `None` without failover, and after a shutdown.
    settings: Mutex<Option<Config>>,
    stop: CancellationToken,
    /// Disconnected when the threads have ended.
    ended: Mutex<Option<mpsc::Receiver<()>>>,
}

impl Node {
    /// Counts this start on the volume, and returns without waiting for peers. May be called inside or outside a tokio runtime.
    ///
    /// # Errors
    /// If the settings are invalid, or the directory cannot be used.
    pub fn start(config: Config) -> Result<Self, Error> {
        check(&config)?;
        let volume = Volume::open(&config.directory)?;
        let settings = config.failover_timeout.map(|_| config.try_clone()).transpose().map_err(cannot_start)?;
        let (context, listener) = new_context(config, &volume)?;
        let stop = CancellationToken::new();
        let (started, start) = mpsc::channel();
        let (running, ended) = mpsc::channel();

        // Runtimes are made and dropped on the new thread, as dropping one inside the caller's would panic.
        let thread = std::thread::Builder::new().name("raft".to_owned()).spawn({
            let context = context.clone();
            let stop = stop.clone();
            move || {
                let _running: mpsc::Sender<()> = running;
                match Threads::new(context, volume, listener) {
                    Ok(threads) => {
                        let _ = started.send(Ok(threads.network.clone()));
                        threads.run(&stop);
                    }
                    Err(error) => drop(started.send(Err(error))),
                }
            }
        });
        thread.map_err(cannot_start)?;

        let network = start.recv().map_err(cannot_start)?.map_err(cannot_start)?;
        Ok(Self { context, network, settings: Mutex::new(settings), stop, ended: Mutex::new(Some(ended)) })
    }

    /// With failover, replaces a node that has failed with [`Error::StateLost`] by one with a new volume ID and no log. No group
    /// names that ID, so it cannot vote twice in a term. `None` if the node needs no replacement, or cannot have one.
    ///
    /// # Errors
    /// If the directory cannot be used.
    pub fn renew(&self) -> Result<Option<Self>, Error> {
        let settings = lock(&self.settings);
        let Some(settings) = settings.as_ref().filter(|_| self.needs_renewal()) else { return Ok(None) };
        self.stop_threads();
        Volume::forget(&settings.directory)?;
        let settings = settings.try_clone().map_err(cannot_start)?;
        let node = Self::start(Config { is_start_committed: self.context.is_start_committed(), ..settings })?;
        node.set_readiness(*lock(&self.context.readiness));
        Ok(Some(node))
    }

    /// Whether [`Self::renew`] would replace it.
    #[must_use]
    pub fn needs_renewal(&self) -> bool {
        self.context.failover_timeout.is_some() && matches!(self.context.failure.get(), Some(Error::StateLost(_)))
    }

    /// Tells the leader which workers this process can run.
    pub fn set_readiness(&self, readiness: Readiness) {
        if std::mem::replace(&mut *lock(&self.context.readiness), readiness) != readiness {
            for peer in self.context.others() {
                peer.greet.notify_one();
            }
            self.context.leases_may_move.notify_one();
        }
    }

    /// Changes what this process tells the others about planned moves.
    pub fn update_warm_up(&self, update: impl FnOnce(&mut WarmUp)) {
        let mut warm_up = lock(&self.context.warm_up);
        let before = warm_up.clone();
        update(&mut warm_up);

        if *warm_up != before {
            for peer in self.context.others() {
                peer.greet.notify_one();
            }
        }
    }

    /// What a worker has last said about planned moves; `None` if it doesn't answer.
    #[must_use]
    pub fn warm_up_of(&self, worker: usize) -> Option<WarmUp> {
        self.context.warm_up_of(worker)
    }

    /// Tells the leader to give this process's lease to another at once, as it is about to exit.
    pub fn hand_over(&self) {
        self.context.is_leaving.store(true, Ordering::Relaxed);
        self.set_readiness(Readiness::Starting);
    }

    /// Sends a message to the [`CopyStore`](crate::CopyStore) of another worker, and returns at once.
    #[must_use]
    pub fn send_to_copies(&self, worker: usize, message: Vec<u8>) -> mpsc::Receiver<Result<Vec<u8>, String>> {
        match self.network.runtime().filter(|_| worker < self.context.peers.len()) {
            Some(runtime) => copies::send(&self.context, runtime, worker, message),
            None => mpsc::channel().1,
        }
    }

    /// Whether nothing answers at a worker's address.
    #[must_use]
    pub fn is_silent(&self, worker: usize) -> bool {
        self.context.peers.get(worker).is_none_or(|peer| peer.is_silent_for(Duration::ZERO))
    }

    /// Whether a quorum has just confirmed that it knows no later run than this worker does. That is false after a pause or in a
    /// partition, before the others can have gone on without it. Each call asks those again whose answers are getting old.
    #[doc(hidden)]
    #[must_use]
    pub fn is_up_to_date(&self) -> bool {
        let Some(failover_timeout) = self.context.failover_timeout else { return true };
        let age_max = greeting::INTERVAL.min(failover_timeout / 2);
        let run = self.context.log.state().run;

        let mut confirming = Vec::new();
        for peer in self.context.others() {
            let state = peer.state();
            let Some(answer) = &state.answer else { continue };
            let age = state.asked.elapsed();
            if age < age_max && answer.run <= run {
                confirming.push(peer.ordinal);
            }
            if age >= age_max / 2 {
                peer.greet.notify_one();
            }
        }
        self.context.is_quorum_with(confirming.into_iter())
    }

    /// Whether a worker is among [`Config::absent`].
    pub fn is_ordered_absent(&self, worker: usize) -> bool {
        self.context.absent.contains_key(&worker)
    }

    /// Whether the group has formed without a worker.
    pub fn was_absent(&self, worker: usize) -> bool {
        self.context.was_absent(worker)
    }

    /// Follows workers that have moved; `addresses` is as in [`Peers`](crate::Peers).
    pub fn set_addresses(&self, addresses: &[String]) {
        for (peer, address) in self.context.peers.iter().zip(addresses) {
            peer.state().address.clone_from(address);
        }
    }

    /// Tells the leader what this process has found out about itself.
    pub fn set_health(&self, health: Health) {
        *lock(&self.context.health) = health;
    }

    /// How long a worker that answers must have a [`Fault`](crate::Fault) before it loses its lease: the failover timeout, but at
    /// least a few seconds.
    #[must_use]
    pub fn fault_timeout(&self) -> Duration {
        self.context.fault_timeout()
    }

    /// The random number by which [leases](tiderace_protocol::Lease) name this node.
    #[must_use]
    pub fn process(&self) -> u64 {
        self.context.process.nonce
    }

    /// The replicated state. Proposals wait until the group has formed and has a leader.
    #[must_use]
    pub fn log(&self) -> Arc<dyn Log> {
        self.context.log.clone()
    }

    /// The links for rows.
    #[must_use]
    pub fn network(&self) -> Arc<dyn Network> {
        self.network_of(self.context.identity.ordinal)
    }

    /// The links of a worker that this process runs.
    #[must_use]
    pub fn network_of(&self, worker: usize) -> Arc<dyn Network> {
        Arc::new(WorkerNetwork { network: self.network.clone(), worker })
    }

    /// How many processes have started on this volume, including this one.
    #[must_use]
    pub fn incarnation(&self) -> u64 {
        self.context.process.incarnation
    }

    /// The current status. Doesn't wait for I/O.
    #[must_use]
    pub fn status(&self) -> Status {
        let context = &self.context;
        let counters = &self.network.counters;
        let mut status = lock(&context.status).clone();
        status.peers = context.others().map(Peer::status).collect();

        // Raft remembers a leader until there is a new one, and without a quorum there never is.
        let present = || status.peers.iter().filter(|peer| peer.last_error.is_none()).map(|peer| peer.ordinal);
        let is_present = |leader: &usize| *leader == context.identity.ordinal || present().any(|ordinal| ordinal == *leader);
        status.leader = status.leader.filter(|leader| is_present(leader) && context.is_quorum_with(present()));

        if context.failure.get().is_some() || self.stop.is_cancelled() {
            status.in_group = false;
            status.leader = None;
            status.role = Role::Stopped;
        }

        status.pending_proposals = context.log.pending();
        status.sent_bytes = counters.sent_bytes.load(Ordering::Relaxed);
        status.sent_frames = counters.sent_frames.load(Ordering::Relaxed);
        status.received_bytes = counters.received_bytes.load(Ordering::Relaxed);
        status.received_frames = counters.received_frames.load(Ordering::Relaxed);
        status
    }

    /// Why this node has stopped for good. Poll it: the log of a failed node just makes no more progress. A peer that is refused
    /// doesn't stop this node; see [`Status::peers`].
    #[must_use]
    pub fn failure(&self) -> Option<Error> {
        self.context.failure.get().cloned()
    }

    /// Gives pending proposals and closing links a moment to finish, then stops all threads and closes the port. Blocks for a
    /// few seconds at most. Idempotent.
    pub fn shutdown(&self) {
        self.stop_threads();
        *lock(&self.settings) = None;
    }

    fn stop_threads(&self) {
        self.stop.cancel();
        let mut ended = lock(&self.ended);
        if let Some(ended) = ended.take() {
            let _ = ended.recv_timeout(SHUTDOWN_TIMEOUT);
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.shutdown();
    }
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node").field("identity", &self.context.identity).finish_non_exhaustive()
    }
}

fn cannot_start(error: impl fmt::Display) -> Error {
    Error::RaftFailed(format!("cannot start Raft: {error}"))
}

fn check(config: &Config) -> Result<(), Error> {
    let invalid = |message: String| Err(Error::InvalidConfig(message));
    if config.link_timeout.is_zero() {
        return invalid("the link timeout must be greater than zero".to_owned());
    }
    let Some(peers) = &config.peers else { return Ok(()) };

    let ordinal = peers.ordinal;
    let workers = peers.addresses.len();
    if workers > WORKERS_MAX {
        return invalid(format!("a job can have at most {WORKERS_MAX} workers, not {workers}"));
    }
    if ordinal >= workers {
        return invalid(format!("the ordinal {ordinal} must be less than the number of workers, {workers}"));
    }

    let is_valid =
        |address: &str| address.rsplit_once(':').is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok());
    match peers.addresses.iter().find(|address| !is_valid(address)) {
        Some(address) => invalid(format!("cannot parse the peer address '{address}': expected host:port")),
        None => Ok(()),
    }
}

fn new_context(config: Config, volume: &Volume) -> Result<(Arc<Context>, Option<TcpListener>), Error> {
    let peers = config.peers.filter(|peers| peers.addresses.len() > 1);
    let (workers, ordinal) = peers.as_ref().map_or((1, 0), |peers| (peers.addresses.len(), peers.ordinal));
    let identity = Identity { job: config.job_uid, epoch: config.epoch, build: config.build, workers, ordinal };
    let port = peers.as_ref().map(|peers| peers.listener.local_addr()).transpose().map_err(cannot_start)?.map(|own| own.port());
    let addresses = peers.iter().flat_map(|peers| &peers.addresses);
    let failure = Failure::default();

    let context = Context {
        process: Process { volume: volume.id(), incarnation: volume.incarnation(), nonce: random()? },
        directory: config.directory,
        checkpoint: config.checkpoint,
        timeout: config.link_timeout,
        failover_timeout: config.failover_timeout,
        replaces_damaged_log: config.replaces_damaged_log && config.failover_timeout.is_some(),
        fault_timeout: config.fault_timeout,
        copies: config.copies,
        is_leaving: false.into(),
        was_start_committed: config.is_start_committed.into(),
        absent: config.absent,
        readiness: Mutex::default(),
        health: Mutex::default(),
        warm_up: Mutex::default(),
        snapshot_entries: config.snapshot_entries,
        election_ms: config.election_ms,
        advertise: peers.as_ref().and_then(|peers| peers.advertise).zip(port).map(SocketAddr::from),
        tls: peers.as_ref().map(|peers| peers.tls.clone()),
        peers: addresses.enumerate().map(|(ordinal, address)| Peer::new(ordinal, address.clone())).collect(),
        greeted: Notify::new(),
        leases_may_move: Notify::new(),
        group: volume.group(&identity).map(OnceLock::from).unwrap_or_default(),
        store: OnceLock::new(),
        raft: OnceLock::new(),
        log: Arc::new(ReplicatedLog::new(workers, failure.clone())),
        failure,
        status: Mutex::default(),
        identity,
    };

    if let Some(own) = context.peers.get(ordinal) {
        // Two workers in this process are linked through its own port.
        own.state().advertised = context.advertise;
    }

    Ok((Arc::new(context), peers.map(|peers| peers.listener)))
}

/// What the Raft thread owns.
struct Threads {
    context: Arc<Context>,
    network: Arc<LinkNetwork>,
    volume: Arc<Mutex<Volume>>,
    raft: Runtime,
    links: Option<Runtime>,
}

impl Threads {
    fn new(context: Arc<Context>, volume: Volume, listener: Option<TcpListener>) -> std::io::Result<Self> {
        // One thread, also for safety: on several, openraft has been seen to send a later leader's commit index with a
        // request of an earlier one.
        let raft = Builder::new_current_thread().thread_name("raft-io").enable_all().build()?;
        let threads = LINK_THREADS_MAX.min(context.identity.workers - 1);
        let links =
            (threads > 0).then(|| Builder::new_multi_thread().worker_threads(threads).thread_name("links").enable_all().build());
        let links = links.transpose()?;
        let network = Arc::new(LinkNetwork::new(context.clone(), links.as_ref().map(|links| links.handle().clone())));
        if let Some((listener, tls)) = listener.zip(context.tls.clone()) {
            let _entered = raft.enter();
            listener.set_nonblocking(true)?;
            let listener = tokio::net::TcpListener::from_std(listener)?;
            raft.spawn(Server::new(context.clone(), network.clone(), tls).run(listener));
            for peer in context.others() {
                raft.spawn(keep_greeting(context.clone(), peer.ordinal));
            }
        }

        Ok(Self { context, network, volume: Arc::new(Mutex::new(volume)), raft, links })
    }

    fn run(self, stop: &CancellationToken) {
        if catch_unwind(AssertUnwindSafe(|| self.raft.block_on(self.serve(stop)))).is_err() {
            self.context.failure.set(Error::RaftFailed("the Raft thread has panicked".to_owned()));
        }

        // A DNS lookup cannot be cancelled, and isn't worth waiting for.
        self.raft.shutdown_background();
        if let Some(links) = self.links {
            links.shutdown_timeout(DRAIN_TIMEOUT);
        }

        // Waits for a log that is being opened.
        let _volume = lock(&self.volume);
        if let Some(store) = self.context.store.get() {
            store.close();
        }
    }

    async fn serve(&self, stop: &CancellationToken) {
        let context = &self.context;
        let drained = async {
            stop.cancelled().await;
            let _ = timeout(DRAIN_TIMEOUT, async { tokio::join!(raft::drain(context), self.network.close()) }).await;
        };
        tokio::select! {
            Err(error) = formation::run(context, self.volume.clone()) => context.failure.set(error),
            () = context.failure.wait() => {}
            () = drained => return,
        }

        if let Some(raft) = context.raft.get() {
            let _ = timeout(DRAIN_TIMEOUT, raft.shutdown()).await;
        }

        // Greetings go on, so that the peers can report a lost volume too.
        for peer in context.others() {
            peer.greet.notify_one();
        }
        stop.cancelled().await;
    }
}
