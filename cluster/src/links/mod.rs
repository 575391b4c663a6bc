//! The links that carry rows: one connection for each pair of workers and run. The worker with the lower ordinal dials.

pub(crate) mod frame;
mod link;
mod queue;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use hyper::upgrade::OnUpgrade;
use tiderace_protocol::{Links, Network, Receiver};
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

/// The links of the newest run that wait for a peer to dial.
#[derive(Default)]
struct Expected {
    run: Option<u64>,
    /// By ordinal.
    slots: Vec<Option<oneshot::Sender<OnUpgrade>>>,
}

pub(crate) struct LinkNetwork {
    context: Arc<Context>,
    /// `None` if there are no peers.
    runtime: Option<Handle>,
    expected: watch::Sender<Expected>,
    /// Closes all links.
    closed: CancellationToken,
    /// Each link's task holds a receiver.
    tasks: watch::Sender<()>,
    pub counters: Arc<Counters>,
}

impl LinkNetwork {
    pub fn new(context: Arc<Context>, runtime: Option<Handle>) -> Self {
        let (expected, tasks) = (watch::Sender::default(), watch::Sender::new(()));
        Self { context, runtime, expected, closed: CancellationToken::new(), tasks, counters: Arc::default() }
    }

    /// Returns where to hand a peer's connection for this run, at most once.
    pub async fn claim(&self, run: u64, peer: usize) -> Option<oneshot::Sender<OnUpgrade>> {
        let mut expected = self.expected.subscribe();
        let has_begun = async { expected.wait_for(|expected| expected.run == Some(run)).await.is_ok() };
        tokio::time::timeout(CLAIM_TIMEOUT, has_begun).await.ok()?;
        let mut slot = None;
        self.expected.send_if_modified(|expected| {
            if expected.run == Some(run) {
                slot = expected.slots.get_mut(peer).and_then(Option::take);
            }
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

impl Network for LinkNetwork {
    fn connect(&self, run: u64, receiver: Arc<dyn Receiver>) -> Arc<dyn Links> {
        let closed = self.closed.child_token();
        let mut queues: Vec<_> = self.context.peers.iter().map(|_| None).collect();
        if let Some(runtime) = &self.runtime {
            let _entered = runtime.enter();
            let mut slots: Vec<_> = self.context.peers.iter().map(|_| None).collect();
            for peer in self.context.others().map(|peer| peer.ordinal) {
                let incoming = (peer < self.context.identity.ordinal).then(|| {
                    let (slot, incoming) = oneshot::channel();
                    slots[peer] = Some(slot);
                    incoming
                });
                let queue = queue::new().map(|(sender, receiver)| {
                    queues[peer] = Some(sender);
                    receiver
                });
                let (context, counters, task) = (self.context.clone(), self.counters.clone(), self.tasks.subscribe());
                let link = Link { context, counters, run, peer, receiver: receiver.clone(), closed: closed.clone() };
                runtime.spawn(async move {
                    link.run(incoming, queue).await;
                    drop(task);
                });
            }
            self.expected.send_replace(Expected { run: Some(run), slots });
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
