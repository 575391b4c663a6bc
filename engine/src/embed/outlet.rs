//! The job's side of a [`Subscription`](super::Subscription): a sink that waits for its reader.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use arrow::datatypes::SchemaRef;

use super::changes::ChangeBatch;
use super::input::{RECHECK_INTERVAL, held_bytes};
use super::life::Life;
use super::queue::{Queue, Waiting};
use crate::connect::{ChangelogMode, Changes, CoreInit, DirectWriter, PlannedSink, Ring, SinkCapabilities, SinkWriter};
use crate::error::{Code, Diagnostic, Result};
use crate::ids::Epoch;

/// How long a blocked job waits for a subscriber.
const SUBSCRIBER_TIMEOUT: Duration = Duration::from_secs(10);
/// The buffer limit while the job drains, so that a program can end the job first and read afterwards. It also applies
/// to an inline job, whose reader may be the thread that runs it; there, a full queue holds up the next push instead.
const DRAINED_BYTES_MAX: usize = 1 << 30;

/// The queue of changes between a sink and its subscription.
#[derive(Debug)]
pub(super) struct Outlet {
    pub(super) name: String,
    pub(super) schema: SchemaRef,
    bytes_max: usize,
    pub(super) queue: Queue<ChangeBatch>,
    life: Arc<Life>,
    /// Whether there has been a subscriber.
    is_taken: AtomicBool,
    /// Counts of batches queued, handed to the reader, and acknowledged by it.
    put: AtomicU64,
    given: AtomicU64,
    done: AtomicU64,
    /// The last epoch that each writer has ended; removed with the writer.
    writers: Mutex<BTreeMap<u64, Arc<AtomicU64>>>,
    opened: AtomicU64,
}

impl Outlet {
    pub(super) fn new(name: &str, schema: SchemaRef, bytes_max: usize, life: Arc<Life>) -> Self {
        Self {
            name: name.to_owned(),
            schema,
            bytes_max,
            queue: Queue::default(),
            life,
            is_taken: AtomicBool::new(false),
            put: AtomicU64::new(0),
            given: AtomicU64::new(0),
            done: AtomicU64::new(0),
            writers: Mutex::default(),
            opened: AtomicU64::new(0),
        }
    }

    /// Claims the outlet; returns false if it was already claimed.
    pub(super) fn subscribe(&self) -> bool {
        !self.is_taken.swap(true, Ordering::AcqRel)
    }

    fn writers(&self) -> MutexGuard<'_, BTreeMap<u64, Arc<AtomicU64>>> {
        self.writers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The next changes, if there are any. The caller must notify the queue.
    pub(super) fn take(&self, waiting: &mut Waiting<ChangeBatch>) -> Option<ChangeBatch> {
        let batch = waiting.take()?;
        self.given.fetch_add(1, Ordering::AcqRel);
        Some(batch)
    }

    /// Acknowledges all batches handed out so far; returns whether any was unacknowledged. The caller must notify the queue.
    pub(super) fn acknowledge_delivered(&self) -> bool {
        let given = self.given.load(Ordering::Acquire);
        self.done.swap(given, Ordering::AcqRel) != given
    }

    /// Whether the reader has nothing to take or to acknowledge. Takes no lock, so that polling doesn't hold up the job.
    pub(super) fn is_settled(&self) -> bool {
        self.done.load(Ordering::Acquire) == self.put.load(Ordering::Acquire)
    }

    /// Whether no more changes will arrive.
    pub(super) fn is_ended(&self) -> bool {
        self.life.is_finished() && self.writers().is_empty()
    }

    /// The job's error, if it failed.
    pub(super) fn failure(&self) -> Option<Diagnostic> {
        self.life.failure()
    }

    /// Whether all changes up to and including `epoch` have been queued or read.
    pub(super) fn has_reached(&self, epoch: Epoch) -> bool {
        self.writers().values().all(|ended| ended.load(Ordering::Acquire) >= epoch.0)
    }

    /// Whether its writers may have to wait for the reader.
    pub(super) fn is_full(&self) -> bool {
        !self.queue.look().has_capacity(self.bytes_max)
    }

    /// May return early.
    pub(super) fn wait_while_full(&self) {
        let waiting = self.queue.look();
        if !waiting.has_capacity(self.bytes_max) {
            drop(self.queue.wait(waiting, RECHECK_INTERVAL));
        }
    }

    /// Waits until `is_ready`, or there is no longer a reason to wait.
    fn wait_for_reader<'a>(
        &'a self,
        mut waiting: MutexGuard<'a, Waiting<ChangeBatch>>,
        is_ready: impl Fn(&Waiting<ChangeBatch>) -> bool,
    ) -> Result<MutexGuard<'a, Waiting<ChangeBatch>>> {
        let since = Instant::now();
        while !is_ready(&waiting) && !waiting.is_abandoned && !self.life.is_aborted() {
            if !self.is_taken.load(Ordering::Acquire) && since.elapsed() > SUBSCRIBER_TIMEOUT {
                let message = format!("the job is blocked, because nothing reads the changes of `{}`", self.name);
                return Err(Diagnostic::new(Code::SinkUnavailable, message).hint(format!(
                    "call subscribe(\"{}\") after start(), and drop the subscription if you don't want them; or keep the result as a MATERIALIZED VIEW",
                    self.name
                )));
            }
            waiting = self.queue.wait(waiting, RECHECK_INTERVAL);
        }

        Ok(waiting)
    }

    fn has_capacity(&self, waiting: &Waiting<ChangeBatch>) -> bool {
        let is_read_later = self.life.is_inline || self.life.is_draining();
        waiting.has_capacity(if is_read_later { self.bytes_max.max(DRAINED_BYTES_MAX) } else { self.bytes_max })
    }

    fn write(&self, changes: &Changes) -> Result<()> {
        let (batch, bytes) = queued(changes);
        self.put(self.wait_for_reader(self.queue.look(), |waiting| self.has_capacity(waiting))?, batch, bytes);
        Ok(())
    }

    fn try_write(&self, changes: &Changes) -> bool {
        let (batch, bytes) = queued(changes);
        let waiting = if self.life.is_inline { Some(self.queue.look()) } else { self.queue.try_look() };
        let Some(waiting) = waiting.filter(|waiting| self.has_capacity(waiting)) else { return false };
        self.put(waiting, batch, bytes);
        true
    }

    fn put(&self, mut waiting: MutexGuard<'_, Waiting<ChangeBatch>>, batch: ChangeBatch, bytes: usize) {
        if !waiting.is_abandoned && !self.life.is_aborted() {
            waiting.put(batch, bytes);
            self.put.fetch_add(1, Ordering::AcqRel);
            self.queue.tell(waiting);
        }
    }

    /// Waits until the reader has acknowledged everything queued so far: a completed checkpoint must not cover unread changes.
    fn wait_until_read(&self) -> Result<()> {
        let waiting = self.queue.look();
        let put = self.put.load(Ordering::Acquire);
        let is_read = |_: &Waiting<ChangeBatch>| self.done.load(Ordering::Acquire) >= put || self.life.is_draining();
        self.wait_for_reader(waiting, is_read).map(drop)
    }
}

/// Changes as the reader gets them, and their size in the queue.
fn queued(changes: &Changes) -> (ChangeBatch, usize) {
    (ChangeBatch::new(changes.rows.clone(), changes.kinds.clone()), held_bytes(&changes.rows))
}

/// The planned sink.
#[derive(Debug)]
pub(super) struct OutletSink(pub(super) Arc<Outlet>);

impl PlannedSink for OutletSink {
    fn accepts(&self, _mode: ChangelogMode) -> bool {
        true
    }

    fn declare<'a>(&'a self, capabilities: &mut SinkCapabilities<'a>) {
        capabilities.ring = Ring::Io;
    }

    fn open(&self, _init: CoreInit, _schema: SchemaRef, _mode: ChangelogMode) -> Result<Box<dyn SinkWriter>> {
        let id = self.0.opened.fetch_add(1, Ordering::Relaxed);
        let ended = Arc::<AtomicU64>::default();
        self.0.writers().insert(id, ended.clone());
        Ok(Box::new(OutletWriter { id, outlet: self.0.clone(), ended }))
    }
}

struct OutletWriter {
    id: u64,
    outlet: Arc<Outlet>,
    ended: Arc<AtomicU64>,
}

/// Writes for an [`OutletWriter`] while the reader keeps up.
struct DirectOutletWriter {
    outlet: Arc<Outlet>,
    ended: Arc<AtomicU64>,
}

impl DirectWriter for DirectOutletWriter {
    fn try_write(&mut self, changes: &Changes) -> bool {
        changes.rows.num_rows() == 0 || self.outlet.try_write(changes)
    }

    fn end_epoch(&mut self, epoch: Epoch) {
        self.ended.fetch_max(epoch.0, Ordering::Release);
    }
}

impl SinkWriter for OutletWriter {
    fn direct(&mut self) -> Option<Box<dyn DirectWriter>> {
        Some(Box::new(DirectOutletWriter { outlet: self.outlet.clone(), ended: self.ended.clone() }))
    }

    fn write(&mut self, _epoch: Epoch, changes: &Changes) -> Result<()> {
        if changes.rows.num_rows() == 0 { Ok(()) } else { self.outlet.write(changes) }
    }

    fn end_epoch(&mut self, epoch: Epoch) -> Result<()> {
        self.ended.fetch_max(epoch.0, Ordering::Release);
        Ok(())
    }

    fn prepare(&mut self) -> Result<Vec<String>> {
        self.outlet.wait_until_read()?;
        Ok(Vec::new())
    }

    fn finish(&mut self) -> Result<()> {
        Ok(())
    }
}

impl Drop for OutletWriter {
    fn drop(&mut self) {
        self.outlet.writers().remove(&self.id);
        self.outlet.queue.tell(self.outlet.queue.look());
    }
}
