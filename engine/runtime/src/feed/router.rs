//! One worker's part of the feed: which views are wanted, where their changes go, and each core's credit.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::Sender;
use std::sync::{Arc, OnceLock, Weak};
use std::thread::{self, Thread};

use super::{FeedMark, ViewFeed};
use crate::batch::DeltaBatch;
use crate::cluster::Peers;
use crate::cluster::wire::{self, EncodedRows, FeedMessage};
use crate::error::Result;
use crate::ids::{CoreId, Epoch};
use crate::placement::Placement;

/// Charged for each message besides its rows, which bounds their number.
const MESSAGE_BYTES: usize = 1024;

#[derive(Debug)]
pub(crate) struct Router {
    placement: Placement,
    /// The served views, and whether each is still wanted. Set before rows flow.
    views: OnceLock<Vec<(String, AtomicBool)>>,
    /// Set on worker 0 if it serves views. The cores' credit bounds it.
    queue: OnceLock<Sender<Queued>>,
    peers: OnceLock<Weak<Peers>>,
    /// By local core.
    senders: Vec<SendingCore>,
}

#[derive(Debug, Default)]
struct SendingCore {
    /// Set if the job has a materialized view.
    thread: OnceLock<Thread>,
    in_flight_bytes: AtomicUsize,
    next_checkpoint: AtomicU64,
}

#[derive(Debug)]
pub(super) enum Queued {
    Started { router: Arc<Router>, has_checkpoints: bool },
    Sent(usize, CoreId, Payload),
    Completed { version: u64, is_consistent: bool },
    Ended,
}

/// What a core sends about a view.
#[derive(Debug)]
pub(crate) enum Payload {
    Rows(Epoch, DeltaBatch),
    Encoded(Epoch, EncodedRows),
    Mark(FeedMark),
}

impl Payload {
    pub(super) fn charge(&self) -> usize {
        match self {
            Self::Rows(_, batch) => charge(batch),
            Self::Encoded(_, rows) => rows.charge,
            Self::Mark(_) => MESSAGE_BYTES,
        }
    }
}

fn charge(batch: &DeltaBatch) -> usize {
    MESSAGE_BYTES + batch.charged_bytes()
}

impl Router {
    pub fn new(placement: Placement) -> Self {
        Self {
            placement,
            views: OnceLock::new(),
            queue: OnceLock::new(),
            peers: OnceLock::new(),
            senders: placement.local().map(|_| SendingCore::default()).collect(),
        }
    }

    /// Connects the reader, on worker 0.
    pub fn serve(self: &Arc<Self>, feed: ViewFeed, has_checkpoints: bool) {
        if feed.queue.send(Queued::Started { router: self.clone(), has_checkpoints }).is_ok() {
            self.set_views(feed.views);
            self.queue.get_or_init(|| feed.queue);
        }
    }

    fn set_views(&self, names: Vec<String>) {
        self.views.get_or_init(|| names.into_iter().map(|name| (name, AtomicBool::new(true))).collect());
    }

    fn views(&self) -> &[(String, AtomicBool)] {
        self.views.get().map_or(&[], Vec::as_slice)
    }

    fn job_has_views(&self) -> bool {
        self.senders.iter().any(|core| core.thread.get().is_some())
    }

    /// Called when nodes and links are open. Worker 0 tells the others which views it serves.
    pub fn connect(&self, peers: &Arc<Peers>) {
        self.peers.get_or_init(|| Arc::downgrade(peers));
        if self.placement.worker == 0 && self.job_has_views() {
            peers.broadcast(&wire::served_views(self.views().iter().map(|(name, _)| name.as_str())));
        }
    }

    /// Whether this worker knows which views are served.
    pub fn is_ready(&self) -> bool {
        self.placement.worker == 0 || !self.job_has_views() || self.views.get().is_some()
    }

    /// Takes a frame from another worker; returns whether it fits the job.
    pub fn accept(&self, worker: usize, message: FeedMessage) -> bool {
        match message {
            FeedMessage::Views(names) if worker == 0 => self.set_views(names),
            FeedMessage::Cancel(view) if worker == 0 => self.cancel(view),
            FeedMessage::Credit(core, bytes) if self.placement.local().contains(&core) => self.credit(CoreId(core as u16), bytes),
            FeedMessage::Sent(lane, payload)
                if lane.edge < self.views().len() && self.placement.worker_of(lane.from) == worker =>
            {
                self.enqueue(Queued::Sent(lane.edge, CoreId(lane.from as u16), payload));
            }
            _ => return false,
        }

        true
    }

    /// The core's coming epochs belong to this checkpoint.
    pub fn set_next_checkpoint(&self, core: CoreId, version: u64) {
        self.sender(core).next_checkpoint.store(version, Ordering::Relaxed);
    }

    pub fn completed(&self, version: u64, is_consistent: bool) {
        self.enqueue(Queued::Completed { version, is_consistent });
    }

    pub fn end(&self) {
        self.enqueue(Queued::Ended);
    }

    pub(super) fn cores(&self) -> usize {
        self.placement.cores()
    }

    pub(super) fn attach(&self, core: CoreId) {
        self.sender(core).thread.get_or_init(thread::current);
    }

    /// The number of a view, if it is wanted.
    pub(super) fn wanted(&self, view: &str) -> Option<usize> {
        self.views().iter().position(|(name, is_wanted)| name == view && is_wanted.load(Ordering::Relaxed))
    }

    pub(super) fn next_checkpoint(&self, core: CoreId) -> u64 {
        self.sender(core).next_checkpoint.load(Ordering::Relaxed)
    }

    pub(super) fn in_flight_bytes(&self, core: CoreId) -> usize {
        self.sender(core).in_flight_bytes.load(Ordering::Relaxed)
    }

    pub(super) fn send_rows(&self, view: usize, core: CoreId, epoch: Epoch, batch: DeltaBatch) -> Result<()> {
        let charge = charge(&batch);
        self.sender(core).in_flight_bytes.fetch_add(charge, Ordering::Relaxed);
        match self.uplink() {
            Some(peers) => peers.send_view_rows(lane(view, core), epoch, &batch, charge)?,
            None => self.enqueue(Queued::Sent(view, core, Payload::Rows(epoch, batch))),
        }
        Ok(())
    }

    pub(super) fn send_mark(&self, view: usize, core: CoreId, mark: FeedMark) {
        self.sender(core).in_flight_bytes.fetch_add(MESSAGE_BYTES, Ordering::Relaxed);
        match self.uplink() {
            Some(peers) => peers.send(0, wire::view_mark(lane(view, core), mark)),
            None => self.enqueue(Queued::Sent(view, core, Payload::Mark(mark))),
        }
    }

    /// The reader has taken bytes of a core.
    pub(super) fn credit(&self, core: CoreId, bytes: usize) {
        let worker = self.placement.worker_of(core.0.into());
        if worker == self.placement.worker {
            let sender = self.sender(core);
            sender.in_flight_bytes.fetch_sub(bytes, Ordering::Relaxed);
            if let Some(thread) = sender.thread.get() {
                thread.unpark();
            }
        } else if let Some(peers) = self.peers() {
            peers.send(worker, wire::view_credit(core.0.into(), bytes));
        }
    }

    pub(super) fn cancel(&self, view: usize) {
        if !self.views().get(view).is_some_and(|(_, is_wanted)| is_wanted.swap(false, Ordering::Relaxed)) {
            return;
        }

        for thread in self.senders.iter().filter_map(|core| core.thread.get()) {
            thread.unpark();
        }

        if let Some(peers) = self.peers().filter(|_| self.placement.worker == 0) {
            peers.broadcast(&wire::cancel_view(view));
        }
    }

    fn enqueue(&self, item: Queued) {
        // A reader that is gone has canceled all views.
        let _gone = self.queue.get().map(|queue| queue.send(item).is_err());
    }

    fn sender(&self, core: CoreId) -> &SendingCore {
        &self.senders[self.placement.index(core)]
    }

    fn peers(&self) -> Option<Arc<Peers>> {
        self.peers.get()?.upgrade()
    }

    /// The links, if the reader is on another worker.
    fn uplink(&self) -> Option<Arc<Peers>> {
        self.peers().filter(|_| self.placement.worker != 0)
    }
}

fn lane(view: usize, core: CoreId) -> wire::Lane {
    wire::Lane { edge: view, from: core.0.into(), to: 0 }
}
