//! The links that carry rows: one connection for each pair of workers and run. The worker with the lower ordinal dials.

pub(crate) mod frame;
mod link;
mod queue;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use hyper::upgrade::OnUpgrade;
use tiderace_protocol::{Links, Log, Network, Receiver};
use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};
use tokio_util::sync::CancellationToken;

use crate::context::Context;
use link::Link;

/// How long a peer's request for a link waits for this worker to reach the same run. Then the peer asks again.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub sent_bytes: AtomicU64,
    pub sent_frames: AtomicU64,
    pub received_bytes: AtomicU64,
    pub received_frames: AtomicU64,
}

/// The links of a worker's newest run that wait for a peer to dial.
struct Expected {
    run: u64,
    /// By peer.
    slots: BTreeMap<usize, oneshot::Sender<OnUpgrade>>,
}

pub(crate) struct LinkNetwork {
    context: Arc<Context>,
    /// `None` if there are no peers.
    runtime: Option<Handle>,
    /// By worker.
    expected: watch::Sender<BTreeMap<usize, Expected>>,
    /// Closes all links.
    closed: CancellationToken,
    /// Each link's task holds a receiver.
    tasks: watch::Sender<()>,
    pub counters: Arc<Counters>,
}

impl LinkNetwork {
    pub fn new(context: Arc<Context>, runtime: Option<Handle>) -> Self {
        let expected = watch::Sender::default();
        let tasks = watch::Sender::new(());
        Self { context, runtime, expected, closed: CancellationToken::new(), tasks, counters: Arc::default() }
    }

    pub fn runtime(&self) -> Option<&Handle> {
        self.runtime.as_ref()
    }

    /// Returns where to hand the connection of the worker `source` to the worker `target` for this run, at most once.
    pub async fn claim(&self, run: u64, source: usize, target: usize) -> Option<oneshot::Sender<OnUpgrade>> {
        let mut workers = self.expected.subscribe();
        let is_in_run = |workers: &BTreeMap<usize, Expected>| workers.get(&target).is_some_and(|expected| expected.run == run);
        tokio::time::timeout(CLAIM_TIMEOUT, async { workers.wait_for(is_in_run).await.is_ok() }).await.ok()?;

        let mut slot = None;
        self.expected.send_if_modified(|workers| {
            slot = workers
                .get_mut(&target)
                .filter(|expected| expected.run == run)
                .and_then(|expected| expected.slots.remove(&source));
            false
        });

        slot
    }

    /// Closes all links, and waits until they have sent what is queued.
    pub async fn close(&self) {
        self.closed.cancel();
        self.tasks.closed().await;
    }
}

/// The network as one worker uses it.
#[derive(Debug)]
pub(crate) struct WorkerNetwork {
    pub network: Arc<LinkNetwork>,
    pub worker: usize,
}

impl Network for WorkerNetwork {
    fn connect(&self, run: u64, receiver: Arc<dyn Receiver>) -> Arc<dyn Links> {
        let network = &self.network;
        let own = self.worker;
        let closed = network.closed.child_token();

        let mut queues: Vec<_> = network.context.peers.iter().map(|_| None).collect();
        if let Some(runtime) = &network.runtime {
            let _entered = runtime.enter();
            // A new lease ends the run, so these are the run's unless it is over.
            let state = network.context.log.state();

            let mut slots = BTreeMap::new();
            for peer in (0..network.context.peers.len()).filter(|peer| *peer != own) {
                let incoming = (peer < own).then(|| {
                    let (slot, incoming) = oneshot::channel();
                    slots.insert(peer, slot);
                    incoming
                });

                let queue = queue::new().map(|(sender, receiver)| {
                    queues[peer] = Some(sender);
                    receiver
                });
                let host = state.leases[peer].map_or(peer, |lease| usize::from(lease.worker));
                let context = network.context.clone();
                let counters = network.counters.clone();
                let task = network.tasks.subscribe();
                let link = Link { context, counters, run, own, peer, host, receiver: receiver.clone(), closed: closed.clone() };
                runtime.spawn(async move {
                    link.run(incoming, queue).await;
                    drop(task);
                });
            }

            network.expected.send_modify(|workers| drop(workers.insert(own, Expected { run, slots })));
        }

        Arc::new(RunLinks { queues, is_closed: AtomicBool::new(false), closed })
    }
}

impl fmt::Debug for LinkNetwork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LinkNetwork").finish_non_exhaustive()
    }
}

#[derive(Debug)]
struct RunLinks {
    /// By ordinal.
    queues: Vec<Option<queue::Sender>>,
    /// For cores: reading the token takes a lock.
    is_closed: AtomicBool,
    closed: CancellationToken,
}

impl Links for RunLinks {
    fn send(&self, worker: usize, frame: Vec<u8>) {
        if let Some(Some(queue)) = self.queues.get(worker)
            && !self.is_closed.load(Ordering::Relaxed)
        {
            queue.send(frame);
        }
    }

    fn close(&self) {
        self.is_closed.store(true, Ordering::Relaxed);
        self.closed.cancel();
    }
}

impl Drop for RunLinks {
    fn drop(&mut self) {
        self.close();
    }
}
