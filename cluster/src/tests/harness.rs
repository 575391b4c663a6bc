//! Starts and stops the nodes of a job.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, ExtendedKeyUsagePurpose, IsCa, KeyPair};
use tempfile::TempDir;
use tiderace_protocol::{Command, CorePart, Join, Lease, Part, Phase, Proposal, State, Ticket};

use crate::{Config, Error, Node, Peers, Readiness, Role, TlsConfigs, TlsProvider, WORKER_NAME};

/// Generous, as the machine may be overloaded.
pub const PATIENCE: Duration = Duration::from_secs(180);

#[track_caller]
pub fn wait_for<T>(what: &str, mut probe: impl FnMut() -> Option<T>) -> T {
    let start = Instant::now();
    loop {
        if let Some(found) = probe() {
            return found;
        }
        assert!(start.elapsed() < PATIENCE, "timeout while waiting for {what}");
        std::thread::sleep(Duration::from_millis(5));
    }
}

#[track_caller]
pub fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    wait_for(what, || condition().then_some(()));
}

pub fn block_on<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(future)
}

pub struct Authority(CertifiedIssuer<'static, KeyPair>);

impl Authority {
    pub fn new() -> Self {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        Self(CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap())
    }

    pub fn pem(&self) -> String {
        self.0.pem()
    }

    /// A certificate and its key.
    pub fn issue(&self, name: &str) -> (String, String) {
        let mut params = CertificateParams::new([name.to_owned()]).unwrap();
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let key = KeyPair::generate().unwrap();
        (params.signed_by(&key, &self.0).unwrap().pem(), key.serialize_pem())
    }

    pub fn worker(&self) -> TlsConfigs {
        let (certificate, key) = self.issue(WORKER_NAME);
        TlsConfigs::from_pem(self.pem().as_bytes(), certificate.as_bytes(), key.as_bytes()).unwrap()
    }
}

#[derive(Debug)]
pub struct Reloadable(pub Mutex<TlsConfigs>);

impl TlsProvider for Reloadable {
    fn current(&self) -> TlsConfigs {
        self.0.lock().unwrap().clone()
    }
}

/// Hands every connection of a port to a function.
struct Acceptor {
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Acceptor {
    fn new(listener: TcpListener, handle: impl Fn(TcpStream) + Send + 'static) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        listener.set_nonblocking(true).unwrap();

        let stopped = stop.clone();
        let thread = std::thread::spawn(move || {
            while !stopped.load(Ordering::Relaxed) {
                match listener.accept() {
                    Ok((socket, _)) => handle(socket),
                    Err(_) => std::thread::sleep(Duration::from_millis(10)),
                }
            }
        });
        Self { stop, thread: Some(thread) }
    }
}

impl Drop for Acceptor {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.take().unwrap().join().unwrap();
    }
}

/// Forwards connections with a delay in each direction.
pub struct Proxy {
    address: SocketAddr,
    _acceptor: Acceptor,
}

impl Proxy {
    pub fn new(target: SocketAddr, delay: Duration) -> Self {
        let forward = move |mut from: TcpStream, mut to: TcpStream| {
            let mut buffer = vec![0; 1 << 16];
            while let Ok(bytes @ 1..) = from.read(&mut buffer) {
                std::thread::sleep(delay);
                let _ = to.write_all(&buffer[..bytes]);
            }
            let _ = to.shutdown(Shutdown::Both);
        };

        let listener = listen();
        let address = listener.local_addr().unwrap();
        let acceptor = Acceptor::new(listener, move |client| {
            let server = TcpStream::connect(target).unwrap();
            for (from, to) in [(client.try_clone().unwrap(), server.try_clone().unwrap()), (server, client)] {
                to.set_nodelay(true).unwrap();
                std::thread::spawn(move || forward(from, to));
            }
        });
        Self { address, _acceptor: acceptor }
    }

    pub fn address(&self) -> String {
        self.address.to_string()
    }
}

pub fn listen() -> TcpListener {
    TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap()
}

pub struct Job {
    nodes: Vec<Option<Node>>,
    /// The port of a stopped worker stays bound, so that nothing else can get it.
    closers: Vec<Option<Acceptor>>,
    pub listeners: Vec<TcpListener>,
    pub authority: Authority,
    pub epoch: u64,
    pub snapshot_entries: u64,
    pub link_timeout: Duration,
    failover_timeout: Option<Duration>,
    attempts: u64,
    root: TempDir,
}

impl Job {
    /// A job whose workers haven't started.
    pub fn new(workers: usize) -> Self {
        Self {
            nodes: (0..workers).map(|_| None).collect(),
            closers: (0..workers).map(|_| None).collect(),
            listeners: (0..workers).map(|_| listen()).collect(),
            authority: Authority::new(),
            epoch: 1,
            snapshot_entries: 1024,
            link_timeout: PATIENCE * 2,
            failover_timeout: None,
            attempts: 0,
            root: tempfile::tempdir().unwrap(),
        }
    }

    pub fn started(workers: usize) -> Self {
        let mut job = Self::new(workers);
        job.start_all();
        job
    }

    /// A job whose workers have their own leases. Any that doesn't answer is lost.
    pub fn with_failover(workers: usize) -> Self {
        let mut job = Self { failover_timeout: Some(Duration::from_millis(1)), ..Self::new(workers) };
        job.start_all();
        job.await_holders(&(0..workers as u16).collect::<Vec<_>>());
        job
    }

    /// Renews nodes as a worker does, until all agree that these workers hold the leases.
    #[track_caller]
    pub fn await_holders(&mut self, workers: &[u16]) -> Arc<State> {
        wait_for("the leases to move", || {
            for node in self.nodes.iter_mut().flatten() {
                if let Some(renewed) = node.renew().unwrap() {
                    *node = renewed;
                }
            }
            let is_held = |(lease, worker): (&Option<Lease>, &u16)| {
                lease.is_some_and(|lease| (lease.worker, lease.process) == (*worker, self.node(usize::from(*worker)).process()))
            };
            let states: Vec<_> = workers.iter().map(|worker| self.node(usize::from(*worker)).log().state()).collect();
            states.iter().all(|state| state.leases.iter().zip(workers).all(is_held)).then(|| states[0].clone())
        })
    }

    pub fn directory(&self, worker: usize) -> PathBuf {
        self.root.path().join(worker.to_string())
    }

    pub fn config(&self, worker: usize) -> Config {
        let mut config = Config::new("orders", self.epoch, "1.0", self.directory(worker));
        config.snapshot_entries = self.snapshot_entries;
        config.link_timeout = self.link_timeout;
        config.failover_timeout = self.failover_timeout;
        let addresses = self.listeners.iter().map(|listener| listener.local_addr().unwrap().to_string()).collect();
        let listener = self.listeners[worker].try_clone().unwrap();
        config.peers = Some(Peers::new(worker, addresses, listener, Arc::new(self.authority.worker())));
        config
    }

    pub fn start(&mut self, worker: usize) {
        self.start_with(worker, |_| {});
    }

    pub fn start_with(&mut self, worker: usize, change: impl FnOnce(&mut Config)) {
        let mut config = self.config(worker);
        change(&mut config);
        self.closers[worker] = None;
        self.nodes[worker].insert(Node::start(config).unwrap()).set_readiness(Readiness::AnySeat);
    }

    pub fn start_all(&mut self) {
        for worker in 0..self.nodes.len() {
            self.start(worker);
        }
    }

    /// Stops a worker. Its port closes new connections.
    pub fn stop(&mut self, worker: usize) {
        self.vanish(worker);
        self.closers[worker] = Some(Acceptor::new(self.listeners[worker].try_clone().unwrap(), drop));
    }

    /// Stops a worker. Its port takes new connections and never answers.
    pub fn vanish(&mut self, worker: usize) {
        self.nodes[worker] = None;
    }

    pub fn stop_all(&mut self) {
        for worker in 0..self.nodes.len() {
            self.stop(worker);
        }
    }

    pub fn node(&self, worker: usize) -> &Node {
        self.nodes[worker].as_ref().unwrap()
    }

    /// The workers that run and haven't failed.
    pub fn healthy(&self) -> Vec<usize> {
        (0..self.nodes.len()).filter(|worker| self.nodes[*worker].as_ref().is_some_and(|node| node.failure().is_none())).collect()
    }

    #[track_caller]
    pub fn leader(&self) -> usize {
        wait_for("a leader", || {
            let healthy = self.healthy();
            let leader = healthy.iter().copied().find(|worker| self.node(*worker).status().role == Role::Leader)?;
            healthy.iter().all(|worker| self.node(*worker).status().leader == Some(leader)).then_some(leader)
        })
    }

    #[track_caller]
    pub fn failure(&self, worker: usize) -> Error {
        wait_for("a failure", || self.node(worker).failure())
    }

    /// Why `worker` refuses `peer`.
    pub fn refusal(&self, worker: usize, peer: usize) -> Option<Error> {
        self.node(worker).status().peers.into_iter().find(|status| status.ordinal == peer)?.refusal
    }

    /// Proposes a `Join` with a new ticket.
    pub fn join(&mut self, worker: usize) -> Ticket {
        self.join_with_plan(worker, String::new())
    }

    pub fn join_with_plan(&mut self, worker: usize, plan: String) -> Ticket {
        self.attempts += 1;
        let ticket = Ticket { incarnation: 1, process: 1, attempt: self.attempts };
        self.propose(worker, ticket, Command::Join(Box::new(Join { plan, cores: 1, vnodes: 32, ..Join::default() })));
        ticket
    }

    pub fn propose(&self, worker: usize, ticket: Ticket, command: Command) {
        self.node(worker).log().propose(Proposal { worker: worker as u16, ticket, command });
    }

    /// Waits until all healthy workers have the same state, and it meets the condition.
    #[track_caller]
    pub fn agree(&self, condition: impl Fn(&State) -> bool) -> Arc<State> {
        wait_for("all workers to agree", || {
            let states: Vec<_> = self.healthy().into_iter().map(|worker| self.node(worker).log().state()).collect();
            (states.iter().all(|state| condition(state) && *state == states[0])).then(|| states[0].clone())
        })
    }

    /// Has a worker join, and waits until all healthy workers know it.
    #[track_caller]
    pub fn commit(&mut self, worker: usize) -> Arc<State> {
        let ticket = self.join(worker);
        self.agree(|state| state.members[worker].ticket == Some(ticket))
    }

    /// Starts a new job's run, and completes this many checkpoints.
    pub fn run(&mut self, checkpoints: u64) -> Arc<State> {
        let tickets: Vec<_> = (0..self.nodes.len()).map(|worker| self.join(worker)).collect();
        for (phase, command) in steps(checkpoints) {
            for (worker, ticket) in tickets.iter().enumerate() {
                let log = self.node(worker).log();
                let mut state = log.state();
                while state.phase != phase {
                    let next = log.wait(state.applied, PATIENCE);
                    assert!(next.applied > state.applied, "timeout while waiting for the phase {phase:?}");
                    state = next;
                }
                self.propose(worker, *ticket, command.clone());
            }
        }

        self.agree(|state| state.phase == Phase::Run && state.complete == checkpoints)
    }
}

/// What each worker reports after its `Join`.
pub fn steps(checkpoints: u64) -> Vec<(Phase, Command)> {
    let publish =
        |version| [(Phase::Store, Command::Stored { version }), (Phase::Publish, Command::Published { version, next_cut: 0 })];
    let mut steps = Vec::from(publish(0));
    steps.push((Phase::Restore, Command::Restored { now_us: 1, digests: Vec::new() }));

    for version in 1..=checkpoints {
        let part = Part { cores: vec![CorePart { version, checksum: Some(7) }], ..Part::default() };
        steps.push((Phase::Run, Command::Prepared { version, part, time_us: 1, ending: None, withheld: Vec::new() }));
        steps.extend(publish(version));
    }

    steps
}

pub fn copy_directory(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap().map(Result::unwrap) {
        if entry.path().is_dir() {
            copy_directory(&entry.path(), &to.join(entry.file_name()));
        } else {
            std::fs::copy(entry.path(), to.join(entry.file_name())).unwrap();
        }
    }
}

/// The directories of a worker's Raft logs.
pub fn logs(directory: &Path) -> Vec<PathBuf> {
    std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()).filter(|path| path.is_dir()).collect()
}
