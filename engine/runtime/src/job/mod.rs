//! A running job: its threads, and how to wait for it, stop it and inspect it.

pub(crate) mod driver;
pub(crate) mod pulse;
pub(crate) mod worker;

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::channel;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use tiderace_protocol::{Outcome, StopReason, WORKERS_MAX};

use self::driver::{Driver, Setup};
use self::pulse::Pulse;
use self::worker::Worker;
use crate::checkpoint::{Directory, not_resumable};
use crate::cluster::alignment::Alignment;
use crate::cluster::{Monitor, NetworkStats, Participant, Peers};
use crate::connect::ConnectorStatus;
use crate::control::{Control, IoThread};
use crate::cores::affinity::cpus_for;
use crate::cores::gate::Gate;
use crate::cores::inline::InlineCore;
use crate::cores::thread::CoreThread;
use crate::error::{Code, Diagnostic, RefusedRecord, Result};
use crate::exchange::{Credits, Links};
use crate::feed::ViewFeed;
use crate::graph::{Graph, Role};
use crate::ids::{CoreId, Epoch};
use crate::options::RunOptions;
use crate::placement::Placement;
use crate::progress::checkpoints::CheckpointStats;
use crate::progress::{
    JobProgress, JobReport, NodeKind, NodeProgress, QueueUse, SilentSource, measure_from_sources, silent_sources, without_idle,
};
use crate::spill::BUDGET_BYTES_MIN;

/// A running job, or one worker's share of one run of it. All methods may be called from any thread. Dropping it aborts what
/// still runs.
#[derive(Debug)]
pub struct Job {
    control: Arc<Control>,
    graph: Arc<Graph>,
    participant: Arc<Participant>,
    /// Whether it was started with a worker, so that stops go through the log.
    is_member: bool,
    peers: Option<Arc<Peers>>,
    /// Set if callers run the core.
    inline: Option<Arc<InlineCore>>,
    cores: Mutex<Vec<JoinHandle<()>>>,
    running: Arc<AtomicUsize>,
    started: Instant,
    /// The number of cores and sources that must open, and one for the start of the run.
    to_open: usize,
    keeps_checkpoints: bool,
    /// Set when all threads are joined.
    ended: Mutex<Option<Duration>>,
}

impl Job {
    /// Starts the threads of a job. Errors, even immediate ones, are returned by [`Self::wait`].
    ///
    /// Without a `worker`, it returns when the state is loaded and the sources have begun. With one, it joins the next run and
    /// returns at once: `graph` must be newly planned, for the cores of all workers, and `options` has this worker's cores, memory
    /// and directories. [`Self::wait`] then fails with [`Code::RunInterrupted`] if another worker has ended the run.
    ///
    /// If worker 0 passes a `feed`, all workers send it the changes of its views.
    #[must_use]
    pub fn launch(worker: Option<&Worker>, mut graph: Graph, options: RunOptions, feed: Option<ViewFeed>) -> Self {
        let options = options.tuned();
        let alone = Placement::alone(options.cores.clamp(1, RunOptions::CORES_MAX));
        let placement = worker.map_or(alone, |worker| Placement { worker: worker.index, workers: worker.workers, ..alone });
        if placement.workers > 1 {
            graph.route_for_workers(options.checkpoints.is_some());
        }

        let mut control = Control::new(&options.name, placement);
        control.is_inline = options.tuning.is_inline && placement.cores() == 1;
        let mut job = Self {
            inline: control.is_inline.then(Arc::default),
            control: Arc::new(control),
            participant: Arc::new(worker.map_or_else(Participant::alone, Worker::next_participant)),
            is_member: worker.is_some(),
            peers: None,
            to_open: placement.cores_each * (1 + graph.sources().count()) + 1,
            keeps_checkpoints: options.checkpoints.is_some(),
            graph: Arc::new(graph),
            cores: Mutex::new(Vec::new()),
            running: Arc::new(AtomicUsize::new(0)),
            started: Instant::now(),
            ended: Mutex::new(None),
        };

        if let Some(feed) = feed.filter(|_| placement.worker == 0) {
            job.control.feed.serve(feed, job.keeps_checkpoints);
        }
        if let Err(failure) = job.spawn(worker, placement, options) {
            job.control.fail(failure);
        }

        job
    }

    fn spawn(&mut self, worker: Option<&Worker>, placement: Placement, options: RunOptions) -> Result<()> {
        check(&options, placement)?;
        let peer = worker.filter(|worker| worker.workers > 1);
        if peer.is_some_and(|worker| !worker.shares_process) {
            self.graph.check_workers()?;
        }

        let directory = self.open_checkpoints(&options, placement)?;
        let graph = self.graph.clone();
        let control = self.control.clone();
        let participant = self.participant.clone();
        let credits = Arc::new(Credits::new(&graph, placement.cores()));
        let alignment = Arc::new(Alignment::new(&graph, placement));
        let remote = peer.map(|worker| {
            Peers::new(&graph, placement, worker.network.clone(), control.clone(), credits.clone(), alignment.clone())
        });
        self.peers = remote.as_ref().map(|(peers, _)| peers.clone());

        let gate = Arc::<Gate>::default();
        let mut cpus = cpus_for(&options, placement.worker).into_iter();
        let warm = peer.and_then(|worker| worker.warm.clone());
        let warm = warm.zip(directory.as_ref().map(|directory| directory.path().to_owned()));
        for links in Links::mesh(placement, &credits, &control, remote) {
            let control = control.clone();
            let gate = gate.clone();
            let participant = participant.clone();
            let running = self.running.clone();
            let thread = CoreThread {
                control,
                gate,
                participant,
                running,
                inline: self.inline.clone(),
                cpu: cpus.next(),
                warm: warm.clone(),
            }
            .spawn(&options.name, links)?;
            self.cores.get_mut().unwrap_or_else(PoisonError::into_inner).push(thread);
        }

        let io_thread =
            |node: &str| IoThread { node: node.to_owned(), kind: "coordination", core: CoreId(placement.local().start as u16) };
        if self.is_member {
            let monitor = Monitor { participant: participant.clone(), peers: self.peers.clone() };
            control.clone().spawn_io(io_thread("monitor"), move |control| {
                monitor.run(control);
                Ok(())
            })?;
        }

        // With nobody to wait for, sources and sinks have begun when this returns.
        let (begun, has_begun) = channel();
        let begun = (!self.is_member).then_some(begun);
        let setup = Setup {
            graph,
            options,
            placement,
            control: control.clone(),
            participant,
            gate,
            peers: self.peers.clone(),
            alignment,
        };
        let driver = Driver::new(setup, directory, begun);
        control.spawn_io(io_thread("driver"), move |_| {
            driver.run();
            Ok(())
        })?;
        while has_begun.recv().is_ok() {}
        Ok(())
    }

    /// The directory of the job's checkpoints, if it keeps any.
    fn open_checkpoints(&self, options: &RunOptions, placement: Placement) -> Result<Option<Directory>> {
        let Some(checkpoints) = &options.checkpoints else { return self.graph.check_without_checkpoints().map(|()| None) };
        if let Some((name, _)) = self.graph.sources().find(|(_, source)| source.capabilities().resumable.is_none()) {
            return Err(not_resumable(name));
        }
        Directory::open(checkpoints, placement, options.max_parallelism).map(Some)
    }

    /// Waits until the job has ended: bounded input is exhausted, a stop has drained, or something failed.
    ///
    /// # Errors
    /// The first failure of any core or I/O thread; it names the node.
    pub fn wait(&self) -> Result<JobReport> {
        let mut ended = self.ended.lock().unwrap_or_else(PoisonError::into_inner);
        let threads = std::mem::take(&mut *self.cores.lock().unwrap_or_else(PoisonError::into_inner));
        for thread in threads {
            // Panics are caught inside.
            drop(thread.join());
        }
        self.control.join_io();

        if ended.is_none() {
            self.control.feed.end();
            for (_, source) in self.graph.sources() {
                source.planned().end();
            }
            for (_, sink) in &self.graph.sinks() {
                sink.planned().end();
            }
        }

        ended.get_or_insert_with(|| self.started.elapsed());
        drop(ended);

        match self.control.failure() {
            Some(failure) => Err(failure),
            None => Ok(JobReport { progress: self.progress() }),
        }
    }

    /// The record that the job failed on, or the text of a panic that may quote rows. The error of [`Self::wait`] leaves them out, as
    /// errors go to logs.
    #[must_use]
    pub fn refused_record(&self) -> Option<RefusedRecord> {
        self.control.refused()
    }

    /// Stops the sources of all workers; all rows that were read reach the sinks, which then finish. With checkpoints, a backlog
    /// that its source can read again is left to the next run. Returns at once; see [`Self::wait`].
    pub fn stop(&self) {
        self.request_stop(StopReason::Shutdown);
    }

    /// Like [`Self::stop`], and tells the other workers not to wait for another run.
    pub fn stop_by_order(&self, id: &str) {
        self.request_stop(StopReason::Order(id.to_owned()));
    }

    fn request_stop(&self, reason: StopReason) {
        if self.is_member {
            self.participant.stop_request.get_or_init(|| reason);
        } else {
            self.control.stop();
        }
    }

    /// Whether a run of [`Self::start_as`] has finished or stopped on all workers. `None` while it runs, and if it has failed or
    /// this worker has left it.
    #[must_use]
    pub fn outcome(&self) -> Option<Outcome> {
        self.participant.outcome.get().cloned()
    }

    /// What this worker is waiting for, such as "workers 1, 2 to join".
    #[must_use]
    pub fn waiting_for(&self) -> Option<String> {
        let peers = self.peers.as_ref()?;
        self.participant.waiting_for().or_else(|| Some(format!("a connection to worker {}", peers.unconnected()?)))
    }

    /// Whether [`Self::wait`] has abandoned a thread in a blocking call. That thread may still write and holds the lock of the
    /// checkpoint directory, so the process must exit instead of starting another run.
    #[must_use]
    pub fn has_stuck_threads(&self) -> bool {
        self.control.has_stuck_threads()
    }

    /// Ends at once, whatever is in progress. [`Self::wait`] returns the first failure, or the counts so far.
    pub fn abort(&self) {
        self.control.abort();
    }

    /// Like [`Self::abort`], but doesn't wait for threads in a blocking call: for a process that is about to end.
    pub fn abandon(self) {
        self.abort();
        self.ended.lock().unwrap_or_else(PoisonError::into_inner).get_or_insert_with(|| self.started.elapsed());
    }

    /// Whether all cores have ended, so that [`Self::wait`] returns soon.
    #[must_use]
    pub fn is_finished(&self) -> bool {
        self.running.load(Ordering::Acquire) == 0
    }

    /// Whether sinks are done as well. After the cores have ended, a sink may wait for its target until the job is aborted.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        self.is_finished() && (self.control.is_aborted() || !self.control.has_io())
    }

    /// The connection status of each source and sink that reports one, by name. A lookup table counts as a source.
    #[must_use]
    pub fn connectors(&self) -> Vec<(NodeKind, String, ConnectorStatus)> {
        let sources = self.graph.sources().map(|(name, source)| {
            let mut status = source.planned().status();
            status.behind = status.behind.map(|unread| unread.saturating_add(self.control.read_ahead(name)));
            (NodeKind::Source, name.to_owned(), status)
        });
        let status_of = |name, status| self.control.checkpoints.status_of(name, status);
        let sinks = self.graph.sinks().into_iter().map(|(name, sink)| (name, sink.planned().status()));
        let sinks = sinks.map(|(name, status)| (NodeKind::Sink, name.to_owned(), status_of(name, status)));
        let waiting = |reason| ConnectorStatus { waits_for: Some(reason), ..ConnectorStatus::default() };
        let lookups = self.control.outages().into_iter().map(|(name, reason)| (NodeKind::Source, name, waiting(reason)));
        sources.chain(lookups).chain(sinks).filter(|(.., status)| *status != ConnectorStatus::default()).collect()
    }

    /// The job's progress, as of each core's last mark.
    #[must_use]
    pub fn progress(&self) -> JobProgress {
        if let Some(inline) = &self.inline {
            inline.publish();
        }

        let snapshots = without_idle(self.control.snapshots());
        let mut nodes = Vec::with_capacity(self.graph.nodes.len());
        for (at, node) in self.graph.nodes.iter().enumerate() {
            let kind = match node.role {
                Role::Source(_) => NodeKind::Source,
                Role::Operator(_) | Role::Union => NodeKind::Operator,
                Role::Sink(_) => NodeKind::Sink,
            };

            let unpublished = NodeProgress::new(node.id, &node.name, kind);
            let mut per_core = snapshots.iter().map(|snapshot| snapshot.nodes.get(at).unwrap_or(&unpublished));
            let mut sum = per_core.next().unwrap_or(&unpublished).clone();
            for other in per_core {
                sum.merge(other);
            }
            nodes.push(sum);
        }

        let inputs = |at: usize| self.graph.nodes[at].inputs.iter().map(|input| input.from.0 as usize);
        measure_from_sources(&mut nodes, inputs);

        let ended = self.ended.try_lock().ok().and_then(|ended| *ended);
        JobProgress {
            epoch: nodes.iter().filter(|node| node.kind != NodeKind::Source).map(|node| node.epoch).min().unwrap_or(Epoch(0)),
            nodes,
            cores: snapshots.into_iter().map(|snapshot| snapshot.core).collect(),
            elapsed: ended.unwrap_or_else(|| self.started.elapsed()),
            finished: self.is_finished(),
        }
    }
}

impl Job {
    /// Whether the job is running: each core has loaded its state, and each source has answered once.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.control.opened() >= self.to_open
    }

    /// A number that grows while the job is opening, to show that loading a large state makes progress.
    #[must_use]
    pub fn opening_steps(&self) -> u64 {
        self.control.opened() as u64 + self.control.blocks_read().load(Ordering::Relaxed)
    }

    /// The number of checkpoints completed since the start, and the time of the last one, µs since 1970; `None` without checkpoints.
    #[must_use]
    pub fn completed_checkpoints(&self) -> Option<(u64, Option<i64>)> {
        self.checkpoint_stats().map(|stats| (stats.completed, stats.last_time_us))
    }

    /// The checkpoints since the start; `None` if the job keeps none.
    #[must_use]
    pub fn checkpoint_stats(&self) -> Option<CheckpointStats> {
        self.keeps_checkpoints.then(|| self.control.checkpoints.stats(self.control.is_aborted()))
    }

    /// What holds up checkpoints: a bucket that doesn't answer, or the storage of one that takes long. Rows flow meanwhile, for up
    /// to five minutes.
    #[must_use]
    pub fn checkpoint_waits_for(&self) -> Option<String> {
        self.control.checkpoints.waits_for()
    }

    /// The traffic with other workers since the start.
    #[must_use]
    pub fn network_stats(&self) -> NetworkStats {
        self.peers.as_ref().map(|peers| peers.stats()).unwrap_or_default()
    }

    /// A status handle that doesn't keep the job alive.
    #[doc(hidden)]
    pub fn pulse(&self) -> Pulse {
        Pulse { control: self.control.clone(), inline: self.inline.clone(), running: self.running.clone() }
    }

    /// How many rows a source has ingested, and the epoch at whose end all of them have been processed.
    #[doc(hidden)]
    pub fn taken_in(&self, source: &str) -> (u64, Epoch) {
        let snapshots = self.control.snapshots();
        let of_source = snapshots.iter().flat_map(|snapshot| &snapshot.nodes).filter(|node| node.name == source);
        of_source.fold((0, Epoch(0)), |(rows, epoch), node| {
            let last = if node.ended { node.epoch } else { node.epoch.next() };
            (rows + node.rows_in, epoch.max(last))
        })
    }

    /// The rows that each core's operators and sinks have received, which shows skew.
    #[doc(hidden)]
    pub fn rows_by_core(&self) -> Vec<u64> {
        let rows =
            |nodes: &[NodeProgress]| nodes.iter().filter(|node| node.kind != NodeKind::Source).map(|node| node.rows_in).sum();
        self.control.snapshots().iter().map(|snapshot| rows(&snapshot.nodes)).collect()
    }

    /// How many reports of event time a source has taken on all cores; `None` if it has ended or isn't in the graph.
    #[doc(hidden)]
    pub fn time_reports(&self, source: &str) -> Option<u64> {
        self.graph.nodes.iter().find(|node| node.name == source && matches!(node.role, Role::Source(_)))?;
        let snapshots = self.control.snapshots();
        let sources = snapshots.iter().flat_map(|core| core.time_reports.iter().map(|(at, count)| (&core.nodes[*at], *count)));
        sources.filter(|(node, _)| node.name == source).map(|(node, count)| (!node.ended).then_some(count)).sum()
    }

    /// Whether all nodes downstream of sources have completed an epoch, or have nothing more to do.
    #[doc(hidden)]
    pub fn has_come_to(&self, epoch: Epoch) -> bool {
        let has_come = |node: &NodeProgress| node.kind == NodeKind::Source || node.ended || node.epoch >= epoch;
        self.control.snapshots().iter().all(|core| !core.nodes.is_empty() && core.nodes.iter().all(has_come))
    }

    /// Sources that have had no rows for some seconds while a downstream node waits for event time, so that windows stay open.
    #[must_use]
    pub fn silent_sources(&self) -> Vec<SilentSource> {
        if self.is_finished() { Vec::new() } else { silent_sources(&without_idle(self.control.snapshots())) }
    }

    /// What each node has done on each of this worker's cores.
    #[doc(hidden)]
    pub fn activity(&self) -> Vec<crate::progress::CoreActivity> {
        self.control.snapshots().into_iter().map(|snapshot| snapshot.activity).collect()
    }

    /// For each of this worker's cores, a number that grows at least once a second unless the core is stuck; 0 unless it runs.
    #[doc(hidden)]
    #[must_use]
    pub fn heartbeats(&self) -> Vec<u64> {
        self.control.heartbeats()
    }

    /// The last checkpoints of this run, oldest first.
    #[doc(hidden)]
    pub fn checkpoint_history(&self) -> Vec<crate::progress::checkpoints::CompletedCheckpoint> {
        self.control.checkpoints.history()
    }

    /// The queues of each core's nodes.
    #[must_use]
    pub fn queues(&self) -> Vec<QueueUse> {
        self.control.snapshots().iter().map(|snapshot| snapshot.queue).collect()
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        if self.ended.get_mut().unwrap_or_else(PoisonError::into_inner).is_none() {
            self.abort();
            drop(self.wait());
        }
    }
}

impl RunOptions {
    /// Refuses values that are out of range, as a job in one process does at its start.
    pub fn check(&self) -> Result<()> {
        check(self, Placement::alone(self.cores.clamp(1, Self::CORES_MAX)))
    }
}

fn check(options: &RunOptions, placement: Placement) -> Result<()> {
    let limits = [
        ("workers", placement.workers as u64, placement.worker as u64 + 1, WORKERS_MAX as u64),
        ("cores", options.cores as u64, 1, (RunOptions::CORES_MAX / placement.workers.max(1)) as u64),
        ("max_parallelism", u64::from(options.max_parallelism), 1, 1 << 16),
        ("interval_ms", options.interval_ms, 1, 3_600_000),
        ("poll_rows", options.poll_rows as u64, 1, 1 << 24),
    ];

    if let Some((name, value, least, most)) = limits.iter().find(|(_, value, least, most)| value < least || value > most) {
        return Err(Diagnostic::new(Code::InvalidConfig, format!("{name} is {value}, but must be between {least} and {most}")));
    }

    let budget_bytes = options.memory_bytes / options.cores;
    if options.state_directory.is_some() && budget_bytes < BUDGET_BYTES_MIN {
        let message = format!(
            "a state directory requires at least {BUDGET_BYTES_MIN} bytes of memory per core, but each core has {budget_bytes}"
        );
        return Err(Diagnostic::new(Code::InvalidConfig, message).hint("give the job more memory (`--memory`), or fewer cores"));
    }

    Ok(())
}
