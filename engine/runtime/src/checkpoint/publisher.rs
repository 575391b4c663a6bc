//! Publishes the output of checkpoints in order, on a thread of its own, so that a job runs on while a target is slow or down.
//!
//! ```text
//! checkpoint stored ─▶ waiting ─▶ sending ─▶ published
//!                         └─▶ merged into the next checkpoint, if that is prepared first
//! ```
//! A batch that is being sent keeps its version and pieces in all later manifests: its commit may have succeeded, and the target
//! recognizes it only by these. Output that has not been sent is merged instead, so a target catches up with a single commit.
//!
//! A start puts the batches of its checkpoint back into the queue, for the sinks that can
//! [commit them later](crate::connect::TwoPhaseCommit::defers_commit). A batch with output of an [offline](super::offline) table
//! stays in the queue.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tiderace_protocol::Part;

use super::offline::{Leftover, Offline};
use super::revisions::table_of;
use crate::connect::{PARTIAL_COMMITS, SinkCapabilities, SinkRef, WriteHistory};
use crate::control::{Control, at_node};
use crate::error::{Code, Diagnostic, Result};
use crate::graph::Graph;
use crate::wake::IDLE_TIMEOUT;

/// A worker's unpublished output, beyond which the job waits. It also waits once that exceeds the volume's free space.
const QUEUE_BYTES_MAX: u64 = 1 << 30;
/// Likewise for the number of pieces, as each manifest lists them all.
const QUEUE_PIECES_MAX: usize = 20_000;
/// How often a waiting thread checks for an abort.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Pieces by node name, as a manifest has them.
type NamedPieces = Vec<(String, Vec<String>)>;

/// The distinct sinks of a plan, each with the name of its first node; several statements may write to one.
#[derive(Clone, Debug)]
pub(super) struct Tables(pub Vec<(String, SinkRef)>);

/// The tables whose output waits for a later checkpoint.
pub(super) enum Hold {
    /// A source is within a snapshot or a transaction.
    All,
    /// These tables of a copied database are loading, by their index.
    Only(BTreeSet<usize>),
}

impl Hold {
    fn includes(&self, table: usize) -> bool {
        match self {
            Self::All => true,
            Self::Only(tables) => tables.contains(&table),
        }
    }
}

/// The output that is published under one version.
#[derive(Clone, Debug)]
pub(super) struct Batch {
    pub version: u64,
    /// The time of the newest checkpoint that names it, when it was queued; µs since 1970.
    pub time_us: i64,
    /// Whether all of its checkpoint's output is published once it is committed.
    pub is_whole: bool,
    /// By table; `None` if the table holds its pieces back, has committed them at the start, or is offline.
    tables: Vec<Option<Vec<String>>>,
    /// What offline tables lack, by their index.
    offline: Vec<(usize, Vec<String>)>,
}

impl Batch {
    /// Whether no table has yet to commit it.
    pub fn is_committed(&self) -> bool {
        self.tables.iter().all(Option::is_none) && self.offline.is_empty()
    }

    /// Keeps the pieces of offline tables from being committed.
    pub fn without(mut self, offline: &Offline) -> Self {
        for (at, slot) in self.tables.iter_mut().enumerate() {
            let Some(table) = offline.table(at) else { continue };
            let lacking = slot.take().filter(|pieces| table.lacks(self.version, pieces));
            self.offline.extend(lacking.map(|pieces| (at, pieces)));
        }
        self
    }

    /// Undoes [`Self::without`]. Tables that commit together must all get a version, so those without pieces do too.
    fn release(&mut self, offline: &Offline) {
        if self.offline.is_empty() {
            return;
        }

        for (_, slot) in self.tables.iter_mut().enumerate().filter(|(at, _)| offline.table(*at).is_some()) {
            *slot = Some(Vec::new());
        }
        for (at, pieces) in self.offline.drain(..) {
            self.tables[at] = Some(pieces);
        }
    }

    pub fn into_leftover(self) -> Leftover {
        Leftover { version: self.version, pieces: self.tables.into_iter().map(Option::unwrap_or_default).collect() }
    }
}

impl Tables {
    pub fn of(graph: &Graph) -> Self {
        Self(graph.sinks().into_iter().map(|(name, sink)| (name.to_owned(), sink.clone())).collect())
    }

    /// Refuses a plan that cannot publish a part's output where it belongs, unless its table is `discarded`. `path` is for messages.
    pub fn check(&self, part: &Part, discarded: &[String], path: &Path) -> Result<()> {
        let is_discarded = |node| discarded.iter().any(|table| table == table_of(node));
        for (_, node, _) in part.output(0).filter(|(_, node, pieces)| !pieces.is_empty() && !is_discarded(node)) {
            let table = table_of(node);
            let stored = part.sinks.iter().flatten().find(|record| record.table == table);
            let obstacle = match (self.index(node), stored) {
                (None, _) => "which this plan lacks".to_owned(),
                (Some(at), Some(stored)) if stored.target != self.0[at].1.target() => {
                    format!("which no longer writes to {}", stored.target.as_deref().unwrap_or("the same target"))
                }
                (Some(_), _) => continue,
            };

            let message = format!("the checkpoint in {} has unpublished output of sink `{table}`, {obstacle}", path.display());
            return Err(Diagnostic::new(Code::CheckpointMismatch, message)
                .hint("resume once with the job's previous SQL and settings, which publishes it; then make the change"));
        }

        Ok(())
    }

    /// Sorts [checked](Self::check) pieces by table, keeping their order.
    pub fn batch(&self, version: u64, time_us: i64, pieces: &[(String, Vec<String>)]) -> Batch {
        let mut tables = vec![Vec::new(); self.0.len()];
        for (at, pieces) in pieces.iter().filter_map(|(node, pieces)| Some((self.index(node)?, pieces))) {
            tables[at].extend_from_slice(pieces);
        }
        Batch { version, time_us, is_whole: true, tables: tables.into_iter().map(Some).collect(), offline: Vec::new() }
    }

    /// Commits a batch. `on_table` is told the index of each table before its commit.
    pub fn commit(&self, batch: &Batch, on_table: impl Fn(usize)) -> Result<()> {
        for (at, ((name, sink), pieces)) in self.0.iter().zip(&batch.tables).enumerate() {
            let (Some(sink), Some(pieces)) = (sink.capabilities().two_phase_commit, pieces) else { continue };
            on_table(at);
            sink.commit(batch.version, pieces).map_err(|failure| at_node(failure, "sink", name))?;
        }
        Ok(())
    }

    /// Commits a batch of an earlier run. If `may_defer`, the pieces of sinks that can commit them later stay in it.
    pub fn commit_leftover(&self, batch: &mut Batch, may_defer: bool) -> Result<()> {
        for ((name, sink), slot) in self.0.iter().zip(&mut batch.tables) {
            let (Some(sink), Some(pieces)) = (sink.capabilities().two_phase_commit, slot.take()) else { continue };
            let named = |failure| at_node(failure, "sink", name);
            if may_defer && !pieces.is_empty() && sink.defers_commit(batch.version, &pieces).map_err(named)? {
                *slot = Some(pieces);
            } else {
                sink.commit(batch.version, &pieces).map_err(named)?;
            }
        }
        Ok(())
    }

    /// A node's name depends on its place in the plan, so the pieces of an unknown node go to the node's table.
    fn index(&self, node: &str) -> Option<usize> {
        let exact = self.0.iter().position(|(name, _)| name == node);
        exact.or_else(|| self.0.iter().position(|(name, _)| table_of(name) == table_of(node)))
    }

    fn pieces<'a>(&'a self, batch: &'a Batch) -> impl Iterator<Item = (&'a String, &'a SinkRef, &'a Vec<String>)> {
        let online = batch.tables.iter().enumerate().filter_map(|(at, pieces)| Some((at, pieces.as_ref()?)));
        let all = online.chain(batch.offline.iter().map(|(at, pieces)| (*at, pieces)));
        all.filter(|(_, pieces)| !pieces.is_empty()).map(|(at, pieces)| (&self.0[at].0, &self.0[at].1, pieces))
    }

    fn named(&self, batch: &Batch) -> NamedPieces {
        self.pieces(batch).map(|(name, _, pieces)| (name.clone(), pieces.clone())).collect()
    }
}

/// One worker's publish queue.
#[derive(Debug)]
pub(super) struct Publisher {
    pub tables: Tables,
    control: Arc<Control>,
    queue: Mutex<Queue>,
    changed: Condvar,
    /// The index of the table that commits.
    current: AtomicUsize,
}

#[derive(Debug, Default)]
struct Queue {
    sending: Option<Arc<Batch>>,
    /// Only while another is being sent.
    waiting: Option<Arc<Batch>>,
    /// What tables hold back until their sources are consistent. It doesn't count towards the limits: waiting wouldn't release it.
    held: NamedPieces,
    is_closed: bool,
}

impl Queue {
    /// The batch that can be committed now.
    fn next(&self) -> Option<&Arc<Batch>> {
        self.sending.as_ref().filter(|batch| batch.offline.is_empty())
    }
}

impl Publisher {
    pub fn new(tables: Tables, control: Arc<Control>) -> Self {
        Self { tables, control, queue: Mutex::default(), changed: Condvar::new(), current: AtomicUsize::new(0) }
    }

    /// Takes out of a batch what its tables hold back.
    pub fn hold_back(&self, batch: &mut Batch, hold: &Hold) -> Result<()> {
        // An offline table can't be asked, and loses nothing by waiting.
        for (at, pieces) in batch.offline.extract_if(.., |(at, _)| hold.includes(*at)) {
            batch.is_whole = false;
            self.queue().held.push((self.tables.0[at].0.clone(), pieces));
        }

        for (at, ((name, sink), slot)) in self.tables.0.iter().zip(&mut batch.tables).enumerate() {
            let Some(sink) = sink.capabilities().two_phase_commit.filter(|_| hold.includes(at)) else { continue };
            if sink.holds_back(slot.as_deref().unwrap_or_default()).map_err(|failure| at_node(failure, "sink", name))? {
                batch.is_whole = false;
                // Tables that commit together must all get the version.
                let pieces = if matches!(hold, Hold::All) { slot.take() } else { slot.as_mut().map(std::mem::take) };
                self.queue().held.extend(pieces.filter(|pieces| !pieces.is_empty()).map(|pieces| (name.clone(), pieces)));
            } else if slot.as_deref().is_some_and(SinkCapabilities::is_replacement) {
                let message = format!("cannot resynchronize sink `{name}`: it would commit before the snapshot is complete");
                return Err(Diagnostic::new(Code::Unsupported, message)
                    .hint(format!("remove '{PARTIAL_COMMITS}' from it, and from the sinks that it commits with")));
            }
        }

        Ok(())
    }

    /// Makes the next commit of a sink delete the rows that it doesn't write.
    pub fn replace_rows(&self, node: &str) {
        self.queue().held.push((node.to_owned(), vec![SinkCapabilities::REPLACE_ROWS.to_owned()]));
    }

    /// Queues the batch of the newest checkpoint. A start first queues the one that this checkpoint names as being sent.
    pub fn push(&self, batch: Batch) {
        let queue = &mut *self.queue();
        for (_, sink, pieces) in self.tables.pieces(&batch).filter(|_| queue.sending.is_some()) {
            if let Some(sink) = sink.capabilities().two_phase_commit {
                sink.note_waiting(pieces);
            }
        }

        debug_assert!(queue.waiting.is_none(), "the checkpoint has taken what was waiting");
        let slot = if queue.sending.is_none() { &mut queue.sending } else { &mut queue.waiting };
        *slot = Some(Arc::new(batch));
        self.changed.notify_all();
    }

    /// Adds the queue to the part of the next checkpoint, which takes over all that isn't being sent.
    pub fn carry_into(&self, part: &mut Part) {
        let mut queue = self.queue();
        let mut pieces = std::mem::take(&mut queue.held);
        pieces.extend(queue.waiting.take().iter().flat_map(|batch| self.tables.named(batch)));
        pieces.append(&mut part.pieces);
        part.pieces = pieces;
        let stored = |batch: &Batch| tiderace_protocol::Batch { version: batch.version, pieces: self.tables.named(batch) };
        part.sending = queue.sending.as_deref().map(stored).filter(|batch| !batch.pieces.is_empty());
    }

    /// Commits batches until the queue is closed, and calls `published` after each.
    pub fn run(&self, history: &WriteHistory, published: impl Fn(&Batch) -> Result<()>) -> Result<()> {
        loop {
            // The driver closes the queue after an abort.
            let next = self.wait_until(IDLE_TIMEOUT, |queue| queue.is_closed || queue.next().is_some())?.next().cloned();
            let Some(batch) = next else { return Ok(()) };
            history.begin_publishing(batch.time_us);
            self.tables.commit(&batch, |table| self.current.store(table, Ordering::Relaxed))?;
            published(&batch)?;
            let mut queue = self.queue();
            queue.sending = queue.waiting.take();
            self.changed.notify_all();
        }
    }

    pub fn close(&self) {
        self.queue().is_closed = true;
        self.changed.notify_all();
    }

    /// Lets the queued output of the offline tables be committed.
    pub fn release(&self, offline: &Offline) {
        let queue = &mut *self.queue();
        for batch in queue.sending.iter_mut().chain(&mut queue.waiting) {
            Arc::make_mut(batch).release(offline);
        }
        self.changed.notify_all();
    }

    /// Waits for `time`, or less if the queue is closed; returns whether it is.
    pub fn closes_within(&self, time: Duration) -> bool {
        let waited = self.changed.wait_timeout_while(self.queue(), time, |queue| !queue.is_closed);
        waited.unwrap_or_else(PoisonError::into_inner).0.is_closed
    }

    pub fn wait_until_empty(&self) -> Result<()> {
        self.wait_until(POLL_INTERVAL, |queue| queue.sending.is_none()).map(drop)
    }

    /// Waits while the queue is full. A single batch never fills it. `volume` is where the outboxes are.
    pub fn wait_for_room(&self, volume: &Path) -> Result<()> {
        let batches = {
            let queue = self.queue();
            queue.sending.clone().zip(queue.waiting.clone())
        };
        let Some((sending, waiting)) = batches else { return Ok(()) };

        let mut bytes = 0;
        let mut count = 0;
        for (_, sink, pieces) in self.tables.pieces(&sending).chain(self.tables.pieces(&waiting)) {
            bytes += sink.capabilities().two_phase_commit.map_or(0, |sink| sink.piece_bytes(pieces));
            count += pieces.len();
        }

        if bytes <= QUEUE_BYTES_MAX.min(free_bytes(volume)) && count <= QUEUE_PIECES_MAX {
            return Ok(());
        }
        let current = sending.offline.first().map_or_else(|| self.current.load(Ordering::Relaxed), |(at, _)| *at);
        let Some((sink, _)) = self.tables.0.get(current) else { return Ok(()) };

        let what = format!(
            "the commit of checkpoint {}; the job is paused, as its publish queue is full ({bytes} bytes in {count} files)",
            sending.version
        );
        tracing::warn!("sink `{sink}` is waiting for {what}");
        self.control.checkpoints.set_full_queue(Some((sink.clone(), what)));

        let waited = self.wait_until(POLL_INTERVAL, |queue| queue.waiting.is_none()).map(drop);
        self.control.checkpoints.set_full_queue(None);
        waited
    }

    fn wait_until(&self, poll: Duration, holds: impl Fn(&Queue) -> bool) -> Result<MutexGuard<'_, Queue>> {
        let mut queue = self.queue();
        while !self.control.is_aborted() {
            if holds(&queue) {
                return Ok(queue);
            }
            queue = self.changed.wait_timeout(queue, poll).unwrap_or_else(PoisonError::into_inner).0;
        }
        Err(aborted())
    }

    fn queue(&self) -> MutexGuard<'_, Queue> {
        // Each change is complete before the lock is released.
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(super) fn free_bytes(volume: &Path) -> u64 {
    rustix::fs::statvfs(volume).map_or(u64::MAX, |stats| stats.f_bavail.saturating_mul(stats.f_frsize))
}

/// Ends a wait. It is not reported, as the job has been aborted already.
pub(super) fn aborted() -> Diagnostic {
    Diagnostic::new(Code::RunInterrupted, "the run was aborted during a checkpoint")
}
