//! The links of a run to the other workers: what cores send, and where arriving frames go.
//!
//! The network thread never waits for a core. It queues rows and marks, which the lanes' credit and the limit on epochs in flight
//! bound, and applies credit and gossip itself.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{self, Sender};
use std::sync::{Arc, OnceLock};

use arrow::error::ArrowError;
use tiderace_protocol::{FRAME_BYTES_MAX, LinkError, Links, Network, Receiver};

use super::participant::interrupted;
use super::wire::{self, EncodedRows, FeedMessage, Gossip, Lane, Message};
use crate::batch::DeltaBatch;
use crate::cluster::alignment::Alignment;
use crate::connect::{PeerMessages, SourceRef};
use crate::control::Control;
use crate::error::{Code, Diagnostic, Result};
use crate::exchange::Credits;
use crate::exchange::inbox::{Frame, LaneMark};
use crate::exchange::scatter::gather;
use crate::graph::{Graph, Route};
use crate::ids::{CoreId, Epoch};
use crate::placement::Placement;

/// Encodes rows with their charge as a frame.
type Encode<'a> = &'a dyn Fn(Lane, &DeltaBatch, usize) -> Result<Vec<u8>, ArrowError>;

/// What a worker has exchanged with its peers in a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct NetworkStats {
    /// Bytes of frames sent, without TLS.
    pub sent_bytes: u64,
    /// Bytes of frames received.
    pub received_bytes: u64,
    /// Rows sent.
    pub sent_rows: u64,
    /// Rows received.
    pub received_rows: u64,
}

/// A worker's side of its links.
#[derive(Debug)]
pub(crate) struct Peers {
    inbound: Arc<Inbound>,
    network: Arc<dyn Network>,
    links: OnceLock<Arc<dyn Links>>,
    sent_bytes: AtomicU64,
    sent_rows: AtomicU64,
}

/// Takes the events of the links.
#[derive(Debug)]
struct Inbound {
    placement: Placement,
    control: Arc<Control>,
    credits: Arc<Credits>,
    alignment: Arc<Alignment>,
    sources: Vec<SourceRef>,
    /// Whether each edge connects cores.
    exchanges: Vec<bool>,
    /// For each local core, its queue and the queue's length.
    queues: Vec<(Sender<(Lane, Arrival)>, AtomicUsize)>,
    peers: Vec<Peer>,
    /// The first peer whose link was lost.
    lost: OnceLock<usize>,
    is_closed: AtomicBool,
    received_bytes: AtomicU64,
    received_rows: AtomicU64,
}

#[derive(Debug, Default)]
struct Peer {
    is_connected: AtomicBool,
    said_goodbye: AtomicBool,
    multiplies: AtomicBool,
}

#[derive(Debug)]
enum Arrival {
    Rows(EncodedRows),
    Mark(LaneMark),
}

/// One core's queue of frames from other workers.
#[derive(Debug)]
pub(crate) struct Arrivals {
    inbound: Arc<Inbound>,
    index: usize,
    queue: mpsc::Receiver<(Lane, Arrival)>,
}

impl Peers {
    /// Links that are not yet connected, and the queue of each local core.
    pub fn new(
        graph: &Graph,
        placement: Placement,
        network: Arc<dyn Network>,
        control: Arc<Control>,
        credits: Arc<Credits>,
        alignment: Arc<Alignment>,
    ) -> (Arc<Self>, Vec<Arrivals>) {
        let (senders, queues): (Vec<_>, Vec<_>) = placement.local().map(|_| mpsc::channel()).unzip();
        let inputs = graph.nodes.iter().flat_map(|node| &node.inputs);
        let inbound = Arc::new(Inbound {
            placement,
            control,
            credits,
            alignment,
            sources: graph.sources().map(|(_, source)| source.clone()).collect(),
            exchanges: inputs.map(|input| !matches!(input.route, Route::Local)).collect(),
            queues: senders.into_iter().map(|sender| (sender, AtomicUsize::new(0))).collect(),
            peers: (0..placement.workers).map(|_| Peer::default()).collect(),
            lost: OnceLock::new(),
            is_closed: AtomicBool::new(false),
            received_bytes: AtomicU64::new(0),
            received_rows: AtomicU64::new(0),
        });

        let arrivals = queues.into_iter().enumerate().map(|(index, queue)| Arrivals { inbound: inbound.clone(), index, queue });
        let arrivals = arrivals.collect();
        (
            Arc::new(Self {
                inbound,
                network,
                links: OnceLock::new(),
                sent_bytes: AtomicU64::default(),
                sent_rows: AtomicU64::default(),
            }),
            arrivals,
        )
    }

    /// Starts to connect.
    pub fn connect(&self, run: u64) {
        let links = self.links.get_or_init(|| self.network.connect(run, self.inbound.clone()));
        // The run may have been aborted meanwhile.
        if self.inbound.is_closed.load(Ordering::SeqCst) {
            links.close();
        }
    }

    /// A peer whose link is being connected.
    pub fn unconnected(&self) -> Option<usize> {
        self.links.get()?;
        self.inbound.placement.peers().find(|peer| !self.inbound.peers[*peer].is_connected.load(Ordering::Acquire))
    }

    /// The peer whose lost link has aborted the run.
    pub(super) fn lost(&self) -> Option<usize> {
        self.inbound.lost.get().copied()
    }

    /// Closes the links. `is_over`: the run has ended normally, so that peers must not abort it.
    pub(super) fn close(&self, is_over: bool) {
        self.inbound.is_closed.store(true, Ordering::SeqCst);
        if is_over {
            self.broadcast(&wire::goodbye());
        }
        if let Some(links) = self.links.get() {
            links.close();
        }
    }

    pub fn send(&self, worker: usize, frame: Vec<u8>) {
        self.sent_bytes.fetch_add(frame.len() as u64, Ordering::Relaxed);
        if let Some(links) = self.links.get() {
            links.send(worker, frame);
        }
    }

    pub fn broadcast(&self, frame: &[u8]) {
        for peer in self.inbound.placement.peers() {
            self.send(peer, frame.to_vec());
        }
    }

    /// Sends rows, in several frames if one would be too large. The receiver credits `charge`.
    pub fn send_rows(&self, edge: usize, from: usize, to: usize, batch: &DeltaBatch, charge: usize) -> Result<()> {
        self.send_within(Lane { edge, from, to }, batch, charge, FRAME_BYTES_MAX, &wire::rows)
    }

    /// Like [`Self::send_rows`], for changes of a served view.
    pub fn send_view_rows(&self, lane: Lane, epoch: Epoch, batch: &DeltaBatch, charge: usize) -> Result<()> {
        self.send_within(lane, batch, charge, FRAME_BYTES_MAX, &|lane, batch, charge| wire::view_rows(lane, epoch, batch, charge))
    }

    fn send_within(&self, lane: Lane, batch: &DeltaBatch, charge: usize, bytes_max: usize, encode: Encode<'_>) -> Result<()> {
        let failed = |error| Diagnostic::new(Code::Internal, format!("cannot encode rows for another worker: {error}"));
        let frame = encode(lane, batch, charge).map_err(failed)?;
        let count = batch.num_rows() as u32;
        if frame.len() <= bytes_max {
            self.sent_rows.fetch_add(count.into(), Ordering::Relaxed);
            self.send(self.inbound.placement.worker_of(lane.to), frame);
            return Ok(());
        }

        if count <= 1 {
            let message = format!("a row of {} bytes exceeds the limit of {bytes_max} bytes between workers", frame.len());
            return Err(Diagnostic::new(Code::BadFrame, message)
                .hint("shorten its values before the row is grouped or joined; the changed job may lose its state"));
        }

        drop(frame);
        let rows = (0..count).collect();
        for (start, end, charge) in [(0, count / 2, charge / 2), (count / 2, count, charge - charge / 2)] {
            self.send_within(lane, &gather(batch, &rows, start, end).map_err(failed)?, charge, bytes_max, encode)?;
        }

        Ok(())
    }

    /// Sends a mark to all cores of the other workers, in one frame for each worker.
    pub fn send_mark(&self, edge: usize, from: usize, mark: LaneMark) {
        self.broadcast(&wire::mark(Lane { edge, from, to: 0 }, mark));
    }

    /// Tells core `from` how many bytes core `to` has taken from their lane so far.
    pub fn send_credit(&self, edge: usize, from: usize, to: usize, taken_bytes: u64) {
        self.send(self.inbound.placement.worker_of(from), wire::credit(Lane { edge, from, to }, taken_bytes));
    }

    /// Tells the peers about this worker's watermarks, fan-out and work, if they differ from `last`, and sends the
    /// messages of its sources.
    pub(super) fn gossip(&self, last: &mut Option<Gossip>) {
        let Inbound { control, alignment, peers, sources, .. } = &*self.inbound;
        for (index, source) in sources.iter().enumerate() {
            for (worker, message) in source.capabilities().peer_messages.map_or_else(Vec::new, PeerMessages::take_peer_messages) {
                self.send(worker, wire::source(index, &message));
            }
        }

        // Peers are counted in `Control` too, and must not echo each other.
        let remote = peers.iter().filter(|peer| peer.multiplies.load(Ordering::Relaxed)).count();
        let now = Gossip {
            multiplies: control.multiplying.load(Ordering::Relaxed) > remote,
            work_ns: control.work_ns.load(Ordering::Relaxed),
            watermarks: alignment.local_minimums(),
        };
        if last.as_ref() != Some(&now) {
            self.broadcast(&wire::gossip(&now));
            *last = Some(now);
        }
    }

    pub(super) fn aligns_watermarks(&self) -> bool {
        self.inbound.alignment.groups() > 0
    }

    pub fn stats(&self) -> NetworkStats {
        NetworkStats {
            sent_bytes: self.sent_bytes.load(Ordering::Relaxed),
            received_bytes: self.inbound.received_bytes.load(Ordering::Relaxed),
            sent_rows: self.sent_rows.load(Ordering::Relaxed),
            received_rows: self.inbound.received_rows.load(Ordering::Relaxed),
        }
    }
}

impl Inbound {
    fn accept(&self, worker: usize, frame: Vec<u8>) -> Result<(), String> {
        let local = self.placement.local();
        let remote = self.placement.cores_of(worker);
        let is_exchange = |lane: &Lane| self.exchanges.get(lane.edge) == Some(&true);
        match wire::parse(frame)? {
            Message::Rows(lane, rows) if is_exchange(&lane) && remote.contains(&lane.from) && local.contains(&lane.to) => {
                self.enqueue(lane, Arrival::Rows(rows));
            }
            Message::Mark(lane, mark) if is_exchange(&lane) && remote.contains(&lane.from) => {
                for to in local {
                    self.enqueue(Lane { to, ..lane }, Arrival::Mark(mark));
                }
            }
            Message::Credit(lane, taken) if is_exchange(&lane) && local.contains(&lane.from) && remote.contains(&lane.to) => {
                self.credits.at(lane.edge, lane.from, lane.to).store(taken, Ordering::Release);
                self.control.wake_core(CoreId(lane.from as u16));
            }
            Message::Gossip(gossip) if gossip.watermarks.len() == self.alignment.groups() => {
                self.alignment.set_remote(worker, &gossip.watermarks);
                self.control.work_ns.fetch_max(gossip.work_ns, Ordering::Relaxed);
                match (self.peers[worker].multiplies.swap(gossip.multiplies, Ordering::Relaxed), gossip.multiplies) {
                    (false, true) => drop(self.control.multiplying.fetch_add(1, Ordering::Relaxed)),
                    (true, false) => drop(self.control.multiplying.fetch_sub(1, Ordering::Relaxed)),
                    _ => {}
                }
            }
            Message::Source(index, message) if index < self.sources.len() => {
                let source = self.sources[index].capabilities().peer_messages;
                source.map_or(Ok(()), |source| source.receive_peer_message(worker, &message)).map_err(|error| error.message)?;
            }
            Message::Feed(message) => {
                let is_awaited = matches!(message, FeedMessage::Views(_));
                if !self.control.feed.accept(worker, message) {
                    return Err("it names a view or core that this plan lacks".to_owned());
                }
                if is_awaited {
                    self.control.wake_all();
                }
            }
            Message::Goodbye => self.peers[worker].said_goodbye.store(true, Ordering::Relaxed),
            _ => return Err("it names an edge, core or alignment group that this plan lacks".to_owned()),
        }

        Ok(())
    }

    fn enqueue(&self, lane: Lane, arrival: Arrival) {
        let core = CoreId(lane.to as u16);
        let (queue, length) = &self.queues[self.placement.index(core)];
        // Fails only if the core has ended.
        if queue.send((lane, arrival)).is_ok() {
            length.fetch_add(1, Ordering::Release);
            self.control.wake_core(core);
        }
    }
}

impl Receiver for Inbound {
    fn connected(&self, worker: usize) {
        self.peers[worker].is_connected.store(true, Ordering::Release);
        self.control.wake_all();
    }

    fn frame(&self, worker: usize, frame: Vec<u8>) {
        self.received_bytes.fetch_add(frame.len() as u64, Ordering::Relaxed);
        // Nothing may follow a frame that was dropped.
        if !self.control.is_aborted()
            && let Err(reason) = self.accept(worker, frame)
        {
            self.control.fail(bad_frame(worker, &reason));
        }
    }

    fn lost(&self, worker: usize, error: LinkError) {
        let is_expected = self.is_closed.load(Ordering::SeqCst) || self.peers[worker].said_goodbye.load(Ordering::Relaxed);
        if is_expected || self.control.is_aborted() {
            return;
        }

        self.control.fail(match error {
            LinkError::BadFrame(reason) => bad_frame(worker, &reason),
            error => {
                self.lost.get_or_init(|| worker);
                interrupted(&format!("lost the connection to worker {worker}: {error}"))
            }
        });
    }
}

impl Arrivals {
    pub fn is_empty(&self) -> bool {
        self.inbound.queues[self.index].1.load(Ordering::Acquire) == 0
    }

    /// The next frame, decoded, with its edge and sending core.
    pub fn pop(&self) -> Result<Option<(usize, usize, Frame)>> {
        if self.is_empty() {
            return Ok(None);
        }
        let Ok((lane, arrival)) = self.queue.try_recv() else { return Ok(None) };
        self.inbound.queues[self.index].1.fetch_sub(1, Ordering::Relaxed);

        let frame = match arrival {
            Arrival::Mark(mark) => Frame::Mark(mark),
            Arrival::Rows(rows) => {
                let charge = rows.charge;
                let batch = rows.decode().map_err(|reason| bad_frame(self.inbound.placement.worker_of(lane.from), &reason))?;
                self.inbound.received_rows.fetch_add(batch.num_rows() as u64, Ordering::Relaxed);
                Frame::Delta(batch, charge)
            }
        };
        Ok(Some((lane.edge, lane.from, frame)))
    }
}

fn bad_frame(worker: usize, reason: &str) -> Diagnostic {
    Diagnostic::new(Code::BadFrame, format!("invalid frame from worker {worker}: {reason}"))
        .hint("the job resumes from its last checkpoint; if this repeats, check that all workers run the same image")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use arrow::array::{ArrayRef, RecordBatch, StringArray};
    use arrow::compute::concat_batches;
    use arrow::datatypes::Schema;

    use super::super::loopback::Loopback;
    use super::*;
    use crate::graph::{Input, NodeSpec, Role};
    use crate::ids::NodeId;
    use crate::operators::{PORT_MAIN, RowPolicy};

    /// Two connected workers of one core, with an exchange as edge 0 and a local edge 1.
    fn pair() -> Vec<(Arc<Peers>, Arrivals)> {
        let inputs = [Route::Single, Route::Local].map(|route| Input { from: NodeId(0), port: PORT_MAIN, route }).to_vec();
        let name = "union".to_owned();
        let schema = Arc::new(Schema::empty());
        let graph =
            Graph { nodes: vec![NodeSpec { id: NodeId(0), name, role: Role::Union, inputs, policy: RowPolicy::Fail, schema }] };
        let worker = |(worker, network)| {
            let placement = Placement { worker, workers: 2, cores_each: 1 };
            let control = Arc::new(Control::new("test", placement));
            let credits = Arc::new(Credits::new(&graph, 2));
            let alignment = Arc::new(Alignment::new(&graph, placement));
            let (peers, mut arrivals) = Peers::new(&graph, placement, network, control, credits, alignment);
            peers.connect(1);
            (peers, arrivals.remove(0))
        };
        Loopback::mesh(2).into_iter().enumerate().map(worker).collect()
    }

    #[test]
    fn a_large_batch_is_split_and_a_large_row_refused() {
        let workers = pair();
        let texts: ArrayRef = Arc::new(StringArray::from_iter_values((0..50).map(|row| format!("{row:01000}"))));
        let batch = DeltaBatch::append(RecordBatch::try_from_iter([("text", texts)]).unwrap());
        let lane = Lane { edge: 0, from: 0, to: 1 };
        workers[0].0.send_within(lane, &batch, 50_001, 8000, &wire::rows).unwrap();

        let mut parts = Vec::new();
        let mut charged = 0;
        while let Some((0, 0, Frame::Delta(part, charge))) = workers[1].1.pop().unwrap() {
            parts.push(part.rows);
            charged += charge;
        }

        assert_eq!((parts.len(), charged), (8, 50_001));
        assert_eq!(concat_batches(&batch.rows.schema(), &parts).unwrap(), batch.rows);
        assert_eq!(workers[0].0.send_within(lane, &batch, 0, 1000, &wire::rows).unwrap_err().code, Code::BadFrame);
    }

    #[test]
    fn frames_outside_the_plan_fail_the_run() {
        for (edge, from, to) in [(1, 1, 0), (2, 1, 0), (0, 0, 0), (0, 1, 2)] {
            let workers = pair();
            workers[0].0.send(1, wire::credit(Lane { edge, from, to }, 1));
            assert_eq!(workers[1].0.inbound.control.failure().unwrap().code, Code::BadFrame);
        }
    }

    #[test]
    fn a_link_that_ends_without_goodbye_interrupts_the_run() {
        for (is_over, expected) in [(true, None), (false, Some(Code::RunInterrupted))] {
            let workers = pair();
            workers[0].0.close(is_over);
            assert_eq!(workers[1].0.inbound.control.failure().map(|failure| failure.code), expected);
        }
    }

    #[test]
    fn the_work_of_one_worker_moves_the_clock_of_all() {
        let workers = pair();
        let clocks = [0, 1].map(|at| &workers[at].0.inbound.control.work_ns);
        clocks[0].store(7, Ordering::Relaxed);
        clocks[1].store(3, Ordering::Relaxed);
        for (peers, _) in workers.iter().rev() {
            peers.gossip(&mut None);
        }
        assert_eq!(clocks.map(|clock| clock.load(Ordering::Relaxed)), [7, 7]);
    }

    #[test]
    fn fan_out_throttles_peers_until_it_ends() {
        let workers = pair();
        let mut last = [None, None];
        let counters = [0, 1].map(|at| &workers[at].0.inbound.control.multiplying);
        for nodes in [2, 0] {
            counters[0].store(nodes, Ordering::Relaxed);
            for ((peers, _), last) in workers.iter().zip(&mut last) {
                peers.gossip(last);
            }
            assert_eq!(counters.map(|counter| counter.load(Ordering::Relaxed)), [nodes, nodes.min(1)]);
        }
    }
}
