//! State shared by the threads of a job: whether to keep running, the first failure, the progress of each core.

use std::any::Any;
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::task::Waker;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use tiderace_base::sync::lock;

use crate::connect::RunFlags;
use crate::error::{Code, Diagnostic, RefusedRecord, Result};
use crate::feed::Router;
use crate::ids::CoreId;
use crate::placement::Placement;
use crate::progress::CoreSnapshot;
use crate::progress::checkpoints::CheckpointMeter;
use crate::wake::Wake;

/// How long an aborted job waits for I/O threads in a blocking call before it abandons them.
const ABORT_TIMEOUT: Duration = Duration::from_secs(5);

/// The node that an I/O thread works for.
#[derive(Clone, Debug)]
pub struct IoThread {
    /// The node's name.
    pub node: String,
    /// `source` or `sink`.
    pub kind: &'static str,
    /// The core that it works for.
    pub core: CoreId,
}

/// Shared by all threads of a job. Ring 0 touches only the flags until it exits.
#[derive(Debug)]
pub struct Control {
    name: String,
    stopped: AtomicBool,
    aborted: AtomicBool,
    failure: Mutex<Option<Diagnostic>>,
    /// The record that caused the first failure, or that a sink is about to fail on.
    refused: Mutex<Option<RefusedRecord>>,
    placement: Placement,
    /// By local core, like `snapshots`.
    wakes: Vec<Wake>,
    /// An I/O thread was abandoned in a blocking call.
    has_stuck_threads: AtomicBool,
    io_threads: Mutex<Vec<(IoThread, JoinHandle<()>)>>,
    snapshots: Vec<Mutex<CoreSnapshot>>,
    /// By local core: how often it has reported its progress, until it ends; then 0.
    reports: Vec<AtomicU64>,
    /// Cores that have opened, their sources that have answered once, and the driver once the run has started.
    opened: AtomicUsize,
    /// Nodes that multiply their rows, over all local cores, and other workers that have such nodes.
    pub(crate) multiplying: AtomicUsize,
    /// The furthest [clock of work](crate::exchange::allowance::WorkTime) among the cores of all workers, ns.
    pub(crate) work_ns: AtomicU64,
    /// By source: the rows that each of its reader threads has queued.
    read_ahead: Mutex<BTreeMap<String, Vec<Arc<AtomicUsize>>>>,
    /// Checkpoint blocks read so far.
    blocks_read: Arc<AtomicU64>,
    pub(crate) checkpoints: CheckpointMeter,
    pub(crate) feed: Arc<Router>,
    /// Whether callers run the core.
    pub(crate) is_inline: bool,
    /// Called when the last core ends.
    at_end: Mutex<Vec<Waker>>,
}

impl Control {
    /// Creates the state for this worker's cores.
    #[must_use]
    pub(crate) fn new(name: &str, placement: Placement) -> Self {
        Self {
            name: name.to_owned(),
            stopped: AtomicBool::new(false),
            aborted: AtomicBool::new(false),
            failure: Mutex::new(None),
            refused: Mutex::new(None),
            snapshots: placement.local().map(|_| Mutex::new(CoreSnapshot::default())).collect(),
            reports: placement.local().map(|_| AtomicU64::new(0)).collect(),
            placement,
            wakes: placement.local().map(|_| Wake::default()).collect(),
            has_stuck_threads: AtomicBool::new(false),
            io_threads: Mutex::new(Vec::new()),
            opened: AtomicUsize::new(0),
            multiplying: AtomicUsize::new(0),
            work_ns: AtomicU64::new(0),
            read_ahead: Mutex::default(),
            blocks_read: Arc::default(),
            checkpoints: CheckpointMeter::default(),
            feed: Arc::new(Router::new(placement)),
            is_inline: false,
            at_end: Mutex::default(),
        }
    }

    /// Whether sources must stop reading.
    pub fn is_stopped(&self) -> bool {
        self.stopped.load(Ordering::Acquire)
    }

    /// Stops the sources; what they have read drains.
    pub fn stop(&self) {
        self.stopped.store(true, Ordering::Release);
        self.wake_all();
    }

    /// Whether all threads must exit immediately.
    pub fn is_aborted(&self) -> bool {
        self.aborted.load(Ordering::Acquire)
    }

    /// Ends all threads at once, whatever they are working on.
    pub fn abort(&self) {
        self.aborted.store(true, Ordering::Release);
        self.checkpoints.outage.give_up();
        self.wake_all();
    }

    /// Keeps the first failure and ends all threads.
    pub fn fail(&self, failure: Diagnostic) {
        self.fail_by(failure, None);
    }

    /// Like [`fail`](Self::fail), for a failure caused by a record.
    pub fn fail_by(&self, failure: Diagnostic, record: Option<RefusedRecord>) {
        let mut first = lock(&self.failure);
        if first.is_none() {
            let mut refused = lock(&self.refused);
            *refused = record.or_else(|| refused.take().filter(|noted| noted.explains(&failure)));
            *first = Some(failure);
        }
        drop(first);
        self.abort();
    }

    /// The record that caused the first failure, if any.
    pub fn refused(&self) -> Option<RefusedRecord> {
        lock(&self.failure).as_ref().and_then(|_| lock(&self.refused).clone())
    }

    /// The first failure.
    pub fn failure(&self) -> Option<Diagnostic> {
        lock(&self.failure).clone()
    }

    /// A core has opened, or one of its sources has answered for the first time.
    pub fn has_opened(&self) {
        self.opened.fetch_add(1, Ordering::Release);
    }

    /// How many cores and sources have opened.
    pub fn opened(&self) -> usize {
        self.opened.load(Ordering::Acquire)
    }

    /// The counter of checkpoint blocks read.
    pub fn blocks_read(&self) -> Arc<AtomicU64> {
        self.blocks_read.clone()
    }

    /// A new counter of the rows that a reader thread of `source` has queued for its core.
    pub(crate) fn count_read_ahead(&self, source: &str) -> Arc<AtomicUsize> {
        let rows = Arc::<AtomicUsize>::default();
        lock(&self.read_ahead).entry(source.to_owned()).or_default().push(rows.clone());
        rows
    }

    /// The rows that the readers of `source` have read, and its cores have yet to take.
    pub(crate) fn read_ahead(&self, source: &str) -> u64 {
        lock(&self.read_ahead).get(source).into_iter().flatten().map(|rows| rows.load(Ordering::Relaxed) as u64).sum()
    }

    /// Registers a waker to call when the last core ends.
    pub fn call_at_end(&self, waker: Waker) {
        lock(&self.at_end).push(waker);
    }

    /// The last core has ended.
    pub fn wake_at_end(&self) {
        let wakers = std::mem::take(&mut *lock(&self.at_end));
        for waker in wakers {
            waker.wake();
        }
    }

    /// Wakes one core.
    pub fn wake_core(&self, core: CoreId) {
        self.wakes[self.placement.index(core)].notify();
    }

    /// Wakes all cores. Takes no lock.
    pub fn wake_cores(&self) {
        for wake in &self.wakes {
            wake.notify();
        }
    }

    /// Wakes all cores and I/O threads.
    pub fn wake_all(&self) {
        self.wake_cores();
        for (_, thread) in &*lock(&self.io_threads) {
            thread.thread().unpark();
        }
    }

    /// A core's sleep and wake-up handle.
    pub fn wake(&self, core: CoreId) -> &Wake {
        &self.wakes[self.placement.index(core)]
    }

    /// Publishes the progress of a core; skipped while someone is reading, so that the core never waits.
    pub fn publish(&self, core: CoreId, fill: impl FnOnce(&mut CoreSnapshot)) {
        self.reports[self.placement.index(core)].fetch_add(1, Ordering::Relaxed);
        if let Ok(mut snapshot) = self.snapshots[self.placement.index(core)].try_lock() {
            fill(&mut snapshot);
        }
    }

    /// Publishes the final progress of a core.
    pub fn publish_last(&self, core: CoreId, fill: impl FnOnce(&mut CoreSnapshot)) {
        self.reports[self.placement.index(core)].store(0, Ordering::Relaxed);
        fill(&mut lock(&self.snapshots[self.placement.index(core)]));
    }

    /// See [`Job::heartbeats`](crate::runtime::Job::heartbeats).
    pub(crate) fn heartbeats(&self) -> Vec<u64> {
        self.reports.iter().map(|count| count.load(Ordering::Relaxed)).collect()
    }

    /// The progress of all cores.
    pub fn snapshots(&self) -> Vec<CoreSnapshot> {
        self.snapshots.iter().map(|snapshot| lock(snapshot).clone()).collect()
    }

    /// For each lookup table that some core cannot reach, one reason.
    pub(crate) fn outages(&self) -> BTreeMap<String, String> {
        self.snapshots.iter().flat_map(|snapshot| lock(snapshot).outages.clone()).collect()
    }

    /// Runs `body` on a thread of its own. Its error or panic fails the job and names the node.
    pub fn spawn_io(self: Arc<Self>, io: IoThread, body: impl FnOnce(&Self) -> Result<()> + Send + 'static) -> Result<()> {
        let control = self.clone();
        let whose = io.clone();
        let thread = thread::Builder::new()
            .name(format!("{}-{}{}", self.name, &io.kind[..2], io.core))
            .spawn(move || {
                let done = catch_unwind(AssertUnwindSafe(|| body(&control)));
                let failed = match done {
                    // The abort interrupted a wait.
                    Ok(Err(Diagnostic { code: Code::SourceUnavailable | Code::SinkUnavailable, .. })) if control.is_aborted() => {
                        None
                    }
                    Ok(done) => done.err().map(|failure| (failure, None)),
                    Err(panic) => Some(panicked_over_rows(&*panic)),
                };
                if let Some((failure, record)) = failed {
                    control.fail_by(at_node(failure, whose.kind, &whose.node), record);
                }
                control.wake_core(whose.core);
            })
            .map_err(|e| Diagnostic::new(Code::Internal, format!("cannot start a thread for {} `{}`: {e}", io.kind, io.node)))?;
        lock(&self.io_threads).push((io, thread));
        Ok(())
    }

    /// Whether an I/O thread is still running.
    pub fn has_io(&self) -> bool {
        lock(&self.io_threads).iter().any(|(_, thread)| !thread.is_finished())
    }

    /// Whether [`Self::join_io`] has abandoned a thread.
    pub fn has_stuck_threads(&self) -> bool {
        self.has_stuck_threads.load(Ordering::Relaxed)
    }

    /// Waits for the I/O threads to end. After an abort, one that is stuck in a blocking call is abandoned, with a warning.
    pub fn join_io(&self) {
        let threads = std::mem::take(&mut *lock(&self.io_threads));
        let mut patience: Option<Instant> = None;
        for (io, thread) in threads {
            while !thread.is_finished() {
                if self.is_aborted() {
                    thread.thread().unpark();
                    if Instant::now() > *patience.get_or_insert_with(|| Instant::now() + ABORT_TIMEOUT) {
                        break;
                    }
                }
                thread::park_timeout(Duration::from_millis(2));
            }

            if thread.is_finished() {
                // The body's panics are caught inside.
                drop(thread.join());
            } else {
                self.has_stuck_threads.store(true, Ordering::Relaxed);
                tracing::warn!(job = %self.name, node = %io.node, core = %io.core, "a {} is stuck in a blocking call; its thread was abandoned", io.kind);
            }
        }
    }
}

impl RunFlags for Control {
    fn is_aborted(&self) -> bool {
        self.aborted.load(Ordering::Acquire)
    }

    fn is_stopped(&self) -> bool {
        self.stopped.load(Ordering::Acquire)
    }

    fn end_with(&self, failure: Diagnostic) {
        self.fail(failure);
    }

    fn note_cause(&self, row: RefusedRecord) {
        let first = lock(&self.failure);
        if first.is_none() {
            *lock(&self.refused) = Some(row);
        }
    }
}

/// Converts a panic to a diagnostic.
pub fn panicked(panic: &(dyn Any + Send)) -> Diagnostic {
    a_bug(format!("panicked: {}", text_of(panic)))
}

/// Converts a panic of a thread that processes rows. The message may quote them, so it is kept apart from the error, like a
/// record.
pub fn panicked_over_rows(panic: &(dyn Any + Send)) -> (Diagnostic, Option<RefusedRecord>) {
    const MESSAGE: &str = "panicked while processing rows";
    (a_bug(MESSAGE.to_owned()), Some(RefusedRecord::of_panic(MESSAGE, text_of(panic))))
}

fn text_of(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<String>().map(String::as_str).or_else(|| panic.downcast_ref::<&str>().copied());
    text.unwrap_or("without a message")
}

fn a_bug(message: String) -> Diagnostic {
    Diagnostic::new(Code::Internal, message).hint("this is a bug in Tiderace; please report it, with the job's SQL")
}

/// Adds the node's name to a diagnostic, unless already present.
pub fn at_node(mut failure: Diagnostic, kind: &str, node: &str) -> Diagnostic {
    // The tables of a database share one log, so any of their sources may report on another's table.
    let names_table = failure.code == Code::CapturedTableChanged && failure.message.starts_with("table ");
    if !names_table && !failure.message.contains(&format!("`{node}`")) {
        failure.message = format!("{kind} `{node}`: {}", failure.message);
    }
    failure
}
