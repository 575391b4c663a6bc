//! How rows and marks get from a node to its readers, on this core and on others.
//!
//! ```text
//!            ┌ Local ───────────────────────────────────────────▶ the reader's inbox on this core
//! node ─ edge┤
//!            └ Hash, Single ─ scatter ─ gather ≥ 4096 rows ──┬──▶ the reader's inbox on this core
//!                                                            ├──▶ SPSC ring ─▶ another core ─▶ its reader's inbox
//!                                                            └──▶ link ─▶ another worker's core ─▶ its reader's inbox
//! ```
//! Rows that wait in an inbox are charged to their lane (edge and sending core), up to a limit: a node runs, and a source is
//! polled, only while all lanes that it writes to are below theirs. The limit is a core's queue budget, divided by its lanes
//! ([`lane_bytes_max`]), or less if rows are slow ([`allowance`]). Marks are never held back and go out on all edges of a node at
//! once. Therefore no two nodes can wait for each other: a full lane waits for the marks of an earlier epoch on another lane of its
//! node, and the earliest epoch in flight has none to wait for.

pub(crate) mod allowance;
pub(crate) mod compact;
pub(crate) mod inbox;
pub(crate) mod ipc;
mod packing;
pub mod scatter;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arrow::compute::concat_batches;
use arrow::error::ArrowError;
use crossbeam_utils::CachePadded;
use rtrb::{Consumer, Producer, RingBuffer};

use self::allowance::{Allowance, WorkTime};
use self::inbox::{Frame, Inbox, LaneMark};
use self::scatter::{Scatter, Scattered, VnodeMap, gather};
use crate::batch::{DeltaBatch, Weights};
use crate::cluster::{Arrivals, Peers};
use crate::control::Control;
use crate::error::{Code, Diagnostic, Result};
use crate::graph::{Graph, Role, Route, SinkSpec};
use crate::ids::CoreId;
use crate::key::{KeyCodec, Keys};
use crate::operators::{Combiner, PORT_MAIN, Port};
use crate::placement::Placement;

/// Capacity of a ring between two cores, in frames. Further frames queue at the sender, within their lanes' limits.
const RING_FRAMES: usize = 1024;
/// A piece of this size is sent at once.
const PIECE_BYTES: usize = 256 << 10;
/// However slow its rows are, one small frame doesn't fill a lane.
const ALLOWANCE_BYTES_MIN: u64 = 2 * DeltaBatch::BYTES_MIN as u64;

/// Share of a core's memory budget for rows queued on its lanes, ...
const LANES_PART: usize = 8;
/// ... less when state needs more, but at least this share.
const LANES_PART_MIN: usize = 32;

/// The byte limit of each lane of a core. Together, the lanes use at most the budget left over by state. An empty lane accepts a
/// frame of any size, which guarantees progress.
pub(crate) fn lane_bytes_max(budget_bytes: usize, state_bytes: usize, lanes: usize) -> usize {
    let left = budget_bytes.saturating_sub(state_bytes);
    left.clamp(budget_bytes / LANES_PART_MIN, budget_bytes / LANES_PART) / lanes.max(1)
}

/// A frame in transit to another core. The edge and the ring determine its destination lane.
#[derive(Debug)]
pub struct Packet {
    edge: u32,
    frame: Frame,
}

/// Bytes taken out of each lane so far, by edge, sender and receiver: written by the receiver, read by the sender. If they
/// are on different workers, each has a copy.
#[derive(Debug)]
pub(crate) struct Credits {
    taken: Vec<CachePadded<AtomicU64>>,
    cores: usize,
}

impl Credits {
    pub(crate) fn new(graph: &Graph, cores: usize) -> Self {
        let edges: usize = graph.nodes.iter().map(|node| node.inputs.len()).sum();
        Self { taken: (0..edges * cores * cores).map(|_| CachePadded::new(AtomicU64::new(0))).collect(), cores }
    }

    pub(crate) fn at(&self, edge: usize, from: usize, to: usize) -> &AtomicU64 {
        &self.taken[(edge * self.cores + from) * self.cores + to]
    }
}

/// One core's connections to all others: rings within the process, and links to other workers.
#[derive(Debug)]
pub(crate) struct Links {
    core: usize,
    /// By core of the job; `None` for this core and those of other workers.
    outbound: Vec<Option<Producer<Packet>>>,
    inbound: Vec<Option<Consumer<Packet>>>,
    placement: Placement,
    remote: Option<(Arc<Peers>, Arrivals)>,
    credits: Arc<Credits>,
    control: Arc<Control>,
}

impl Links {
    /// The links of this worker's cores, in their order.
    pub fn mesh(
        placement: Placement,
        credits: &Arc<Credits>,
        control: &Arc<Control>,
        remote: Option<(Arc<Peers>, Vec<Arrivals>)>,
    ) -> Vec<Self> {
        let cores = placement.cores();
        let local = placement.local();
        let mut remote =
            remote.into_iter().flat_map(|(peers, all)| all.into_iter().map(move |arrivals| (peers.clone(), arrivals)));
        let mut links: Vec<Self> = local
            .clone()
            .map(|core| Self {
                core,
                outbound: (0..cores).map(|_| None).collect(),
                inbound: (0..cores).map(|_| None).collect(),
                placement,
                remote: remote.next(),
                credits: credits.clone(),
                control: control.clone(),
            })
            .collect();

        for from in local.clone() {
            for to in local.clone().filter(|to| *to != from) {
                let (producer, consumer) = RingBuffer::new(RING_FRAMES);
                links[from - local.start].outbound[to] = Some(producer);
                links[to - local.start].inbound[from] = Some(consumer);
            }
        }

        links
    }

    /// This core.
    #[must_use]
    pub fn core(&self) -> CoreId {
        CoreId(self.core as u16)
    }

    fn cores(&self) -> usize {
        self.outbound.len()
    }

    /// The links to other workers, if `core` is on one.
    fn peers_of(&self, core: usize) -> Option<&Peers> {
        self.remote.as_ref().filter(|_| !self.placement.local().contains(&core)).map(|(peers, _)| &**peers)
    }

    fn wake(&self, core: usize) {
        self.control.wake_core(CoreId(core as u16));
    }
}

#[derive(Debug)]
enum EdgeRoute {
    Local,
    Hash { columns: Vec<usize>, codec: Option<KeyCodec> },
    Single,
}

/// Rows gathered for one core until they are worth a frame.
#[derive(Debug, Default)]
struct Gathered {
    pieces: Vec<DeltaBatch>,
    rows: usize,
    bytes: usize,
    /// Bytes sent to that core over this edge so far.
    sent_bytes: u64,
    /// The bytes that may wait for that core, here and in its lane.
    allowance: Allowance,
}

struct Edge {
    port: Port,
    to: usize,
    /// The reader's first lane of this edge: the only one when local, else that of core 0.
    lane: usize,
    route: EdgeRoute,
    /// A sink's rows are no work for its core, so their lanes are bounded only by size.
    is_to_sink: bool,
    /// Reduces rows before they are routed.
    combiner: Option<Box<dyn Combiner>>,
    gathered: Vec<Gathered>,
}

/// The edges of a graph as one core uses them.
pub(crate) struct Exchange {
    links: Links,
    waiting: Vec<VecDeque<Packet>>,
    edges: Vec<Edge>,
    /// Edges by writer.
    outputs: Vec<Vec<usize>>,
    /// For each node, its lanes: the edge, and the core that writes (`None`: this core, over a local edge).
    lanes: Vec<Vec<(usize, Option<usize>)>>,
    map: VnodeMap,
    piece_rows: usize,
    keys: Keys,
    scatter: Scatter,
    /// Lanes to other cores that were full when last checked, with the bytes that had been taken from them then.
    full: Vec<(usize, usize, u64)>,
    /// Lanes from other workers, as edge and sending core, whose credit has yet to be sent.
    owed: Vec<(usize, usize)>,
}

impl Exchange {
    /// The edges of `graph`, and an empty inbox for each node. A sink that `needs_one_writer` gets all rows on core 0.
    pub fn new(
        graph: &Graph,
        links: Links,
        map: VnodeMap,
        piece_rows: usize,
        needs_one_writer: impl Fn(&SinkSpec) -> bool,
    ) -> Result<(Self, Vec<Inbox>)> {
        let cores = links.cores();
        let mut edges = Vec::new();
        let mut outputs = vec![Vec::new(); graph.nodes.len()];
        let mut inboxes = Vec::with_capacity(graph.nodes.len());
        let mut node_lanes = Vec::with_capacity(graph.nodes.len());

        for (to, node) in graph.nodes.iter().enumerate() {
            let mut ports = Vec::new();
            let mut lanes = Vec::new();
            for (port, input) in node.inputs.iter().enumerate() {
                let from = input.from.0 as usize;
                if from >= to || node.id.0 as usize != to {
                    return Err(Diagnostic::new(Code::Internal, format!("node `{}` precedes its input in the graph", node.name)));
                }

                let lane = ports.len();
                let route = match &input.route {
                    Route::Local => EdgeRoute::Local,
                    Route::Single => EdgeRoute::Single,
                    // Both routes have a lane from each core.
                    Route::Hash(_) if matches!(&node.role, Role::Sink(spec) if needs_one_writer(spec)) => EdgeRoute::Single,
                    Route::Hash(columns) => {
                        let schema = (input.port == PORT_MAIN).then_some(&graph.nodes[from].schema);
                        let codec = schema.map(|schema| KeyCodec::new(schema, columns)).transpose()?;
                        EdgeRoute::Hash { columns: columns.clone(), codec }
                    }
                };

                match route {
                    EdgeRoute::Local => lanes.push((edges.len(), None)),
                    EdgeRoute::Hash { .. } | EdgeRoute::Single => lanes.extend((0..cores).map(|core| (edges.len(), Some(core)))),
                }
                ports.resize(lanes.len(), port);
                outputs[from].push(edges.len());
                let gathered = (0..cores).map(|_| Gathered::default()).collect();
                let is_to_sink = matches!(node.role, Role::Sink(_));
                edges.push(Edge { port: input.port, to, lane, route, is_to_sink, combiner: None, gathered });
            }

            inboxes.push(Inbox::new(ports));
            node_lanes.push(lanes);
        }

        let exchange = Self {
            waiting: (0..cores).map(|_| VecDeque::new()).collect(),
            map,
            links,
            edges,
            outputs,
            lanes: node_lanes,
            piece_rows,
            keys: Keys::default(),
            scatter: Scatter::default(),
            full: Vec::new(),
            owed: Vec::new(),
        };
        Ok((exchange, inboxes))
    }

    /// Has the rows for `reader` reduced before they go to other cores.
    pub fn combine_for(&mut self, reader: usize, combiner: impl Fn() -> Result<Option<Box<dyn Combiner>>>) -> Result<()> {
        for edge in self.edges.iter_mut().filter(|edge| edge.to == reader && !matches!(edge.route, EdgeRoute::Local)) {
            edge.combiner = combiner()?;
        }
        Ok(())
    }

    /// How many lanes lead into this core's nodes.
    pub fn lane_count(&self) -> usize {
        self.lanes.iter().map(Vec::len).sum()
    }

    /// The highest index of a node on this core that reads `node`.
    pub fn last_reader(&self, node: usize) -> Option<usize> {
        self.outputs[node].iter().map(|edge| self.edges[*edge].to).max()
    }

    /// Whether every lane that `node` writes to holds less than `bytes_max`, and less than its allowance.
    pub fn has_room(&mut self, node: usize, inboxes: &[Inbox], bytes_max: usize, time: WorkTime) -> bool {
        let core = self.links.core;
        for edge in &self.outputs[node] {
            let spec = &mut self.edges[*edge];
            let (reachable, own_lane) = match spec.route {
                EdgeRoute::Local => (core..core + 1, spec.lane),
                EdgeRoute::Single => (0..1, spec.lane + core),
                EdgeRoute::Hash { .. } => (0..self.links.cores(), spec.lane + core),
            };

            for to in reachable {
                let gathered = &mut spec.gathered[to];
                let (taken, queued) = if to == core {
                    let inbox = &inboxes[spec.to];
                    (inbox.taken_bytes(own_lane), inbox.lane_bytes(own_lane) as u64)
                } else {
                    let taken = self.links.credits.at(*edge, core, to).load(Ordering::Acquire);
                    (taken, gathered.sent_bytes.saturating_sub(taken))
                };

                let allowed = gathered.allowance.update(taken, time).max(ALLOWANCE_BYTES_MIN);
                let has_enough_work = !spec.is_to_sink && queued + gathered.bytes as u64 >= allowed;
                if has_enough_work || queued >= bytes_max as u64 {
                    self.full.extend((to != core).then_some((*edge, to, taken)));
                    return false;
                }
            }
        }

        true
    }

    /// Sends rows of `node` to all readers of `port`; copies nothing where all rows stay together.
    pub fn send(&mut self, node: usize, port: Port, batch: DeltaBatch, inboxes: &mut [Inbox]) -> Result<()> {
        let mut readers = self.outputs[node]
            .iter()
            .copied()
            .filter(|edge| self.edges[*edge].port == port)
            .collect::<smallvec::SmallVec<_, 4>>();

        let last = readers.pop();
        for edge in readers {
            self.send_over(edge, batch.clone(), inboxes)?;
        }

        match last {
            Some(edge) => self.send_over(edge, batch, inboxes),
            None => Ok(()),
        }
    }

    fn send_over(&mut self, edge: usize, batch: DeltaBatch, inboxes: &mut [Inbox]) -> Result<()> {
        let spec = &mut self.edges[edge];
        let cores = self.links.cores();
        let combined = spec.combiner.as_mut().map(|combiner| combiner.combine(&batch)).transpose()?;
        let batch = combined.flatten().unwrap_or(batch);
        match &mut spec.route {
            EdgeRoute::Local => {
                let batch = compact_if(inboxes[spec.to].lane_bytes(spec.lane) > 0, batch)?;
                let bytes = batch.charged_bytes();
                inboxes[spec.to].push(spec.lane, Frame::Delta(batch, bytes));
                Ok(())
            }
            EdgeRoute::Single => self.gather_for(edge, 0, batch, inboxes),
            EdgeRoute::Hash { .. } if cores == 1 => self.gather_for(edge, 0, batch, inboxes),
            EdgeRoute::Hash { columns, codec } => {
                let codec = match codec {
                    Some(codec) => codec,
                    None => codec.insert(KeyCodec::new(&batch.rows.schema(), columns)?),
                };
                codec.encode_once_if_equal(&batch.rows, &mut self.keys)?;

                match self.scatter.group(&self.keys.hashes, &self.map) {
                    Scattered::Whole(to) => self.gather_for(edge, to, batch, inboxes),
                    Scattered::Parts(rows, starts) => {
                        for to in 0..cores {
                            if starts[to] < starts[to + 1] {
                                let part = gather(&batch, &rows, starts[to], starts[to + 1]).map_err(|e| kernel_failed(&e))?;
                                self.gather_for(edge, to, part, inboxes)?;
                            }
                        }
                        self.scatter.reclaim(rows);
                        Ok(())
                    }
                }
            }
        }
    }

    /// Gathers rows for core `to` until there are enough.
    fn gather_for(&mut self, edge: usize, to: usize, piece: DeltaBatch, inboxes: &mut [Inbox]) -> Result<()> {
        let must_wait = self.edges[edge].gathered[to].rows > 0 || !self.is_lane_empty(edge, to, inboxes);
        let piece = compact_if(must_wait, piece)?;
        let bytes = piece.charged_bytes();
        let large = piece.num_rows() >= self.piece_rows || bytes >= PIECE_BYTES;

        // A large piece goes as it is, without a copy. Combined rows can't share a batch with others.
        let differs = |other: &DeltaBatch| other.rows.schema_ref().metadata() != piece.rows.schema_ref().metadata();
        if large || self.edges[edge].gathered[to].pieces.first().is_some_and(differs) {
            self.release(edge, to, inboxes)?;
        }

        let gathered = &mut self.edges[edge].gathered[to];
        gathered.rows += piece.num_rows();
        gathered.bytes += bytes;
        gathered.pieces.push(piece);
        if gathered.rows >= self.piece_rows || gathered.bytes >= PIECE_BYTES { self.release(edge, to, inboxes) } else { Ok(()) }
    }

    /// Sends the rows gathered for core `to`.
    fn release(&mut self, edge: usize, to: usize, inboxes: &mut [Inbox]) -> Result<()> {
        let spec = &mut self.edges[edge];
        let gathered = &mut spec.gathered[to];
        let Some(batch) = join(&mut gathered.pieces).map_err(|e| kernel_failed(&e))? else { return Ok(()) };
        gathered.rows = 0;
        gathered.bytes = 0;

        let bytes = batch.charged_bytes();
        if to == self.links.core {
            inboxes[spec.to].push(spec.lane + to, Frame::Delta(batch, bytes));
            return Ok(());
        }

        gathered.sent_bytes += bytes as u64;
        if let Some(peers) = self.links.peers_of(to) {
            return peers.send_rows(edge, self.links.core, to, &batch, bytes);
        }

        self.push(to, Packet { edge: edge as u32, frame: Frame::Delta(batch, bytes) });
        Ok(())
    }

    fn push(&mut self, to: usize, packet: Packet) {
        self.waiting[to].push_back(packet);
        self.push_waiting(to);
    }

    fn push_waiting(&mut self, to: usize) -> bool {
        let Some(ring) = &mut self.links.outbound[to] else { return false };
        let mut any = false;
        while let Some(packet) = self.waiting[to].pop_front() {
            if let Err(rtrb::PushError::Full(packet)) = ring.push(packet) {
                self.waiting[to].push_front(packet);
                break;
            }
            any = true;
        }

        if any {
            self.links.wake(to);
        }

        any
    }

    /// Ends the epoch on all outputs of `node`, after all its rows.
    pub fn mark(&mut self, node: usize, mark: LaneMark, inboxes: &mut [Inbox]) -> Result<()> {
        for at in 0..self.outputs[node].len() {
            let edge = self.outputs[node][at];
            if matches!(self.edges[edge].route, EdgeRoute::Local) {
                let spec = &self.edges[edge];
                inboxes[spec.to].push(spec.lane, Frame::Mark(mark));
                continue;
            }

            for to in 0..self.links.cores() {
                self.release(edge, to, inboxes)?;
                if to == self.links.core {
                    let spec = &self.edges[edge];
                    inboxes[spec.to].push(spec.lane + to, Frame::Mark(mark));
                } else if self.links.peers_of(to).is_none() {
                    self.push(to, Packet { edge: edge as u32, frame: Frame::Mark(mark) });
                }
            }

            if let Some((peers, _)) = &self.links.remote {
                peers.send_mark(edge, self.links.core, mark);
            }
        }

        Ok(())
    }

    /// Moves frames from the rings and links to the inboxes, and waiting frames to the rings; returns whether anything moved.
    pub fn pump(&mut self, inboxes: &mut [Inbox]) -> Result<bool> {
        self.full.clear();
        let mut any = false;
        if let Some((_, arrivals)) = &self.links.remote {
            while let Some((edge, from, frame)) = arrivals.pop()? {
                let spec = &self.edges[edge];
                inboxes[spec.to].push(spec.lane + from, frame);
                any = true;
            }
        }

        for from in self.links.placement.local() {
            any |= !self.waiting[from].is_empty() && self.push_waiting(from);
            let Some(ring) = &mut self.links.inbound[from] else { continue };
            let mut popped = false;
            while let Ok(Packet { edge, frame }) = ring.pop() {
                let spec = &self.edges[edge as usize];
                inboxes[spec.to].push(spec.lane + from, frame);
                popped = true;
            }

            if popped {
                // The sender may be waiting for space in the ring.
                self.links.wake(from);
                any = true;
            }
        }

        Ok(any)
    }

    /// Tells other workers how much was taken from their lanes.
    pub fn send_credit(&mut self) {
        if let Some((peers, _)) = &self.links.remote {
            for (edge, from) in self.owed.drain(..) {
                let taken = self.links.credits.at(edge, from, self.links.core).load(Ordering::Relaxed);
                peers.send_credit(edge, from, self.links.core, taken);
            }
        }
    }

    /// Sends gathered rows to readers that have nothing else to do; returns whether there were any.
    pub fn release_idle(&mut self, inboxes: &mut [Inbox]) -> Result<bool> {
        let mut any = false;
        for edge in 0..self.edges.len() {
            for to in 0..self.links.cores() {
                if self.is_awaited(edge, to, inboxes) {
                    self.release(edge, to, inboxes)?;
                    any = true;
                }
            }
        }

        Ok(any)
    }

    /// Whether rows are gathered for a reader that has nothing else to do.
    fn is_awaited(&self, edge: usize, to: usize, inboxes: &[Inbox]) -> bool {
        self.edges[edge].gathered[to].rows > 0 && self.is_lane_empty(edge, to, inboxes)
    }

    /// Whether core `to` has taken all rows that were sent to it over an edge.
    fn is_lane_empty(&self, edge: usize, to: usize, inboxes: &[Inbox]) -> bool {
        let spec = &self.edges[edge];
        if to == self.links.core {
            inboxes[spec.to].lane_bytes(spec.lane + to) == 0
        } else {
            spec.gathered[to].sent_bytes == self.links.credits.at(edge, self.links.core, to).load(Ordering::Acquire)
        }
    }

    /// Credits the sender for rows taken from a lane of `node`.
    pub fn took(&mut self, node: usize, lane: usize, bytes: usize) {
        if let (edge, Some(from)) = self.lanes[node][lane]
            && from != self.links.core
        {
            // Only this core writes this counter.
            let taken = self.links.credits.at(edge, from, self.links.core);
            taken.store(taken.load(Ordering::Relaxed) + bytes as u64, Ordering::Release);
            if self.links.peers_of(from).is_none() {
                self.links.wake(from);
            } else if !self.owed.contains(&(edge, from)) {
                self.owed.push((edge, from));
            }
        }
    }

    /// Whether another core sent something, freed space in its ring, took rows from a full lane, or ran out of work.
    pub fn has_news(&self, inboxes: &[Inbox]) -> bool {
        let credits = &self.links.credits;
        self.links.inbound.iter().flatten().any(|ring| !ring.is_empty())
            || self.links.remote.as_ref().is_some_and(|(_, arrivals)| !arrivals.is_empty())
            || self.full.iter().any(|(edge, to, taken)| credits.at(*edge, self.links.core, *to).load(Ordering::Acquire) != *taken)
            || self
                .links
                .outbound
                .iter()
                .zip(&self.waiting)
                .any(|(ring, waiting)| !waiting.is_empty() && ring.as_ref().is_some_and(|ring| !ring.is_full()))
            || (0..self.edges.len()).any(|edge| (0..self.links.cores()).any(|to| self.is_awaited(edge, to, inboxes)))
    }

    /// Whether everything has left this core.
    pub fn is_flushed(&self) -> bool {
        self.waiting.iter().all(VecDeque::is_empty)
    }

    /// Bytes of `node`'s rows on their way to other cores, gathered pieces included.
    pub fn outbound_bytes(&self, node: usize) -> u64 {
        let edges = self.outputs[node].iter().map(|edge| (*edge, &self.edges[*edge]));
        let pending = |edge: usize, to: usize, gathered: &Gathered| {
            let taken = self.links.credits.at(edge, self.links.core, to).load(Ordering::Relaxed);
            gathered.sent_bytes.saturating_sub(taken) + gathered.bytes as u64
        };
        edges
            .flat_map(|(edge, spec)| spec.gathered.iter().enumerate().map(move |(to, gathered)| pending(edge, to, gathered)))
            .sum()
    }
}

/// A batch that has to wait must not hold much more than it is charged for.
fn compact_if(must_wait: bool, batch: DeltaBatch) -> Result<DeltaBatch> {
    Ok(if must_wait { DeltaBatch { rows: compact::for_queue(batch.rows)?, ..batch } } else { batch })
}

/// All pieces as one batch; `None` when there is none.
fn join(pieces: &mut Vec<DeltaBatch>) -> Result<Option<DeltaBatch>, ArrowError> {
    if pieces.len() <= 1 {
        return Ok(pieces.pop());
    }

    let rows = concat_batches(&pieces[0].rows.schema(), pieces.iter().map(|piece| &piece.rows))?;
    let weights = if pieces.iter().all(|piece| matches!(piece.weights, Weights::Ones(_))) {
        Weights::Ones(rows.num_rows())
    } else {
        let mut all = Vec::with_capacity(rows.num_rows());
        for piece in pieces.iter() {
            match &piece.weights {
                Weights::Ones(n) => all.resize(all.len() + n, 1),
                Weights::Signed(weights) => all.extend_from_slice(weights),
            }
        }
        Weights::Signed(all.into())
    };

    pieces.clear();
    Ok(Some(DeltaBatch::new(rows, weights)))
}

fn kernel_failed(error: &ArrowError) -> Diagnostic {
    Diagnostic::new(Code::Internal, format!("cannot move rows between cores: {error}"))
}
