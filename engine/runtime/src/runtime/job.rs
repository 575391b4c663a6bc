//! A running job: its threads, and how to wait for it, stop it and inspect it.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use super::checkpoint::{Coordinator, Directory};
use super::control::{Control, at_node, panicked, panicked_over_rows};
use super::core::{Core, CorePlan};
use super::env::{Env, OffsetClock, SystemEnv};
use super::exchange::Links;
use super::graph::{Graph, Role};
use super::options::JobOptions;
use super::profile::Profile;
use super::progress::{
    JobProgress, JobReport, NodeKind, NodeProgress, QueueUse, SilentSource, measure_from_sources, silent_sources, without_idle,
};
use super::pulse::Pulse;
use super::state::BUDGET_BYTES_MIN;
use super::wake::Wake;
use crate::connect::{ConnectorStatus, JobRun};
use crate::error::{Code, Diagnostic, RefusedRecord, Result};
use crate::ids::{CoreId, Epoch};
use crate::time::{DriftGroups, TickSchedule};

/// A running job. All methods may be called from any thread. Dropping it aborts what still runs.
#[derive(Debug)]
pub struct Job {
    control: Arc<Control>,
    graph: Arc<Graph>,
    cores: Mutex<Vec<JoinHandle<()>>>,
    running: Arc<AtomicUsize>,
    started: Instant,
    /// The number of cores and sources that must open.
    to_open: usize,
    keeps_checkpoints: bool,
    /// Set when all threads are joined.
    ended: Mutex<Option<Duration>>,
}

/// Stack size of a core's thread; large because expression trees are evaluated recursively. Only touched pages take memory.
const CORE_STACK_BYTES: usize = 64 << 20;

/// A clock that lags the last checkpoint by this much is logged, µs.
const CLOCK_DIFFERENCE_US: i64 = 1_000_000;

impl Job {
    /// Starts the threads of a job. Errors, even immediate ones, are returned by [`Self::wait`].
    #[must_use]
    pub fn start(graph: Graph, options: JobOptions) -> Self {
        Self::launch(graph, options, None)
    }

    /// Like [`Self::start`], for a job that times its nodes and counts their keys, which makes it slower.
    #[must_use]
    pub fn start_profiled(graph: Graph, options: JobOptions) -> (Self, Arc<Profile>) {
        let profile = Arc::<Profile>::default();
        (Self::launch(graph, options, Some(profile.clone())), profile)
    }

    fn launch(graph: Graph, options: JobOptions, profile: Option<Arc<Profile>>) -> Self {
        let cores = options.cores.clamp(1, JobOptions::CORES_MAX);
        let wakes: Arc<[Wake]> = (0..cores).map(|_| Wake::default()).collect();
        let control = Arc::new(Control::new(&options.name, wakes.clone()));
        let sources = graph.nodes.iter().filter(|node| matches!(node.role, Role::Source(_))).count();
        let job = Self {
            control: control.clone(),
            to_open: cores * (1 + sources),
            keeps_checkpoints: options.checkpoints.is_some(),
            graph: Arc::new(graph),
            cores: Mutex::new(Vec::new()),
            running: Arc::new(AtomicUsize::new(0)),
            started: Instant::now(),
            ended: Mutex::new(None),
        };
        match job.spawn(options, wakes, profile) {
            Ok(threads) => *job.cores.lock().unwrap_or_else(PoisonError::into_inner) = threads,
            Err(failure) => control.fail(failure),
        }
        job
    }

    fn spawn(&self, options: JobOptions, wakes: Arc<[Wake]>, profile: Option<Arc<Profile>>) -> Result<Vec<JoinHandle<()>>> {
        check(&options)?;
        let run = JobRun::new(&options.name, options.cores, options.memory_bytes, self.control.clone())
            .shared_by(self.graph.io_tables());
        let checkpoints = self.open_checkpoints(&options, &run)?;
        let reopens = options.checkpoints.as_ref().is_some_and(|of| of.reopens_finished);
        if !reopens && checkpoints.as_ref().is_some_and(|(coordinator, _)| coordinator.has_finished()) {
            // An earlier run processed and published everything.
            return Ok(Vec::new());
        }
        match &checkpoints {
            Some((coordinator, _)) => coordinator.begin(&self.graph, &run, &self.control)?,
            None => self.begin_without_checkpoints(&run)?,
        }
        let base = SystemEnv::new(i64::try_from(options.spin_us).unwrap_or(0));
        let machine = |core| match &options.env {
            Some(factory) => factory(core),
            None => Box::new(base.clone()) as Box<dyn Env>,
        };
        let now_us = machine(CoreId(0)).now_us();
        let found_us = checkpoints.as_ref().and_then(|(coordinator, _)| coordinator.found_time_us());
        let start_us = options.start_us.unwrap_or(now_us).max(found_us.unwrap_or(i64::MIN));
        // The cores' clocks end epochs, so if the schedule starts in the future, the clocks must too.
        let ahead_us = start_us.saturating_sub(now_us).max(0);
        if found_us.is_some_and(|found_us| found_us.saturating_sub(now_us) >= CLOCK_DIFFERENCE_US) {
            let seconds = ahead_us / 1_000_000;
            tracing::warn!(job = %options.name, seconds, "the last checkpoint is of a later time than this machine's clock shows: the job's time goes on from there, at half speed until the clock has caught up");
        }
        let env = |core| match ahead_us {
            0 => machine(core),
            _ => Box::new(OffsetClock::new(machine(core), now_us, ahead_us)),
        };
        let interval_us = i64::try_from(options.interval_ms.saturating_mul(1_000)).unwrap_or(i64::MAX);
        let cpus = if options.pin { cpus_for(options.cores) } else { None };
        let links = Links::mesh(&self.graph, &wakes);
        let opened = Arc::new(AtomicUsize::new(0));
        let plan = Arc::new(CorePlan {
            graph: self.graph.clone(),
            schedule: TickSchedule::new(start_us, interval_us),
            drift: Arc::new(DriftGroups::new(&drift_members(&self.graph, options.cores))),
            control: self.control.clone(),
            options: options.clone(),
            checkpoints,
            profile,
        });
        let mut threads = Vec::with_capacity(options.cores);
        for links in links {
            let core = links.core();
            let (plan, opened, running) = (plan.clone(), opened.clone(), self.running.clone());
            let (env, cpu) = (env(core), cpus.as_ref().map(|cpus| cpus[core.0 as usize]));
            running.fetch_add(1, Ordering::Relaxed);
            let thread = thread::Builder::new().name(format!("{}-core{core}", options.name)).stack_size(CORE_STACK_BYTES).spawn(
                move || {
                    plan.control.wake(core).attach();
                    run_core(&plan, links, env, cpu, &opened);
                    if running.fetch_sub(1, Ordering::Release) == 1 {
                        plan.control.wake_at_end();
                    }
                },
            );
            match thread {
                Ok(thread) => threads.push(thread),
                Err(e) => {
                    self.running.fetch_sub(1, Ordering::Relaxed);
                    self.control.fail(Diagnostic::new(Code::Internal, format!("no thread can be started for core {core}: {e}")));
                }
            }
        }
        Ok(threads)
    }

    fn begin_without_checkpoints(&self, run: &JobRun) -> Result<()> {
        self.graph.sinks().iter().try_for_each(|(name, sink)| sink.begin(run).map_err(|e| at_node(e, "sink", name)))?;
        self.graph.sources().try_for_each(|(name, source)| source.begin(run).map_err(|e| at_node(e, "source", name)))
    }

    /// The job's checkpoints, when it keeps any, and how many epochs there are from one to the next.
    fn open_checkpoints(&self, options: &JobOptions, run: &JobRun) -> Result<Option<(Arc<Coordinator>, u64)>> {
        let Some(of) = &options.checkpoints else { return Ok(None) };
        let unsupported = |what: String| Err(Diagnostic::new(Code::CheckpointUnsupported, what));
        if options.state_directory.is_some() {
            return unsupported("a job with a state directory can't keep checkpoints yet".to_owned()).map_err(|e: Diagnostic| {
                e.hint("leave out the one or the other; give a job with checkpoints the memory for all of its state")
            });
        }
        let mut sinks = Vec::new();
        for node in &self.graph.nodes {
            match &node.role {
                Role::Source(spec) if !spec.source.is_resumable() => {
                    let message =
                        format!("source `{}` can't go on from where it was, so the job can't keep checkpoints", node.name);
                    return unsupported(message);
                }
                Role::Sink(spec) => sinks.push((node.name.clone(), spec.sink.clone())),
                Role::Source(_) | Role::Operator(_) | Role::Union => {}
            }
        }
        let directory = Directory::open(of, options.cores, options.max_parallelism)?;
        let coordinator = Coordinator::start(of, directory, run, options.max_parallelism, &self.graph, sinks)?;
        let every = of.interval_ms.div_ceil(options.interval_ms).max(1);
        Ok(Some((Arc::new(coordinator), every)))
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
            self.graph.sources().for_each(|(_, source)| source.end());
            self.graph.sinks().iter().for_each(|(_, sink)| sink.end());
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

    /// Stops the sources; all rows that were read reach the sinks, which then finish. Returns at once; see [`Self::wait`].
    pub fn stop(&self) {
        self.control.stop();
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

    /// The connection status of each source and sink that reports one, by name.
    #[must_use]
    pub fn connectors(&self) -> Vec<(NodeKind, String, ConnectorStatus)> {
        let sources = self.graph.sources().map(|(name, source)| (NodeKind::Source, name.to_owned(), source.status()));
        let sinks = self.graph.sinks().into_iter().map(|(name, sink)| (NodeKind::Sink, name.to_owned(), sink.status()));
        sources.chain(sinks).filter(|(.., status)| *status != ConnectorStatus::default()).collect()
    }

    /// The job's progress, as of each core's last mark.
    #[must_use]
    pub fn progress(&self) -> JobProgress {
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
            per_core.for_each(|other| sum.merge(other));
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
        self.keeps_checkpoints.then(|| self.control.completed_checkpoints())
    }

    /// A status handle that doesn't keep the job alive.
    #[doc(hidden)]
    pub fn pulse(&self) -> Pulse {
        Pulse { control: self.control.clone(), running: self.running.clone() }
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

fn check(options: &JobOptions) -> Result<()> {
    let limits = [
        ("cores", options.cores as u64, 1, JobOptions::CORES_MAX as u64),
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
            "memory is {budget_bytes} bytes a core, but with a state directory a core needs {BUDGET_BYTES_MIN} bytes at least"
        );
        return Err(Diagnostic::new(Code::InvalidConfig, message).hint("give the job more memory (`--memory`), or fewer cores"));
    }
    Ok(())
}

/// How many members each `max_drift` group has: its sources on all cores. Sources are numbered over all groups together.
fn drift_members(graph: &Graph, cores: usize) -> BTreeMap<String, usize> {
    let mut groups = BTreeMap::new();
    let mut sources = 0;
    for node in &graph.nodes {
        if let Role::Source(spec) = &node.role
            && let Some((group, _)) = spec.watermark.as_ref().and_then(|watermark| watermark.max_drift.as_ref())
        {
            sources += 1;
            groups.insert(group.clone(), sources * cores);
        }
    }
    groups
}

/// A CPU for each core, out of those that this thread may use; `None` when there are too few. Jobs of one process start at
/// successive offsets.
fn cpus_for(cores: usize) -> Option<Vec<usize>> {
    static GIVEN_OUT: AtomicUsize = AtomicUsize::new(0);
    let cpus = core_affinity::get_core_ids().filter(|cpus| cpus.len() >= cores)?;
    let first = GIVEN_OUT.fetch_add(cores, Ordering::Relaxed);
    Some((0..cores).map(|core| cpus[(first + core) % cpus.len()].id).collect())
}

/// The body of a core's thread.
fn run_core(plan: &CorePlan, links: Links, env: Box<dyn Env>, cpu: Option<usize>, opened: &AtomicUsize) {
    let (id, control) = (links.core(), &plan.control);
    let open = catch_unwind(AssertUnwindSafe(|| Core::open(plan, links, env)));
    let mut core = match open.unwrap_or_else(|panic| Err(panicked(&*panic))) {
        Ok(core) => core,
        Err(failure) => return control.fail(failure),
    };
    // Pin only after starting the I/O threads, which would otherwise inherit the affinity and compete for this CPU.
    if let Some(cpu) = cpu
        && core_affinity::set_for_current(core_affinity::CoreId { id: cpu })
    {
        core.pinned(cpu);
    }
    // Nothing is read or written before every node is open on every core.
    opened.fetch_add(1, Ordering::AcqRel);
    control.has_opened();
    for other in 0..plan.options.cores {
        control.wake_core(CoreId(other as u16));
    }
    while opened.load(Ordering::Acquire) < plan.options.cores {
        if control.is_aborted() {
            return;
        }
        let ready = || opened.load(Ordering::Acquire) == plan.options.cores || control.is_aborted();
        control.wake(id).sleep(Duration::from_millis(100), ready);
    }
    match catch_unwind(AssertUnwindSafe(|| core.run())) {
        Ok(Ok(())) => {}
        Ok(Err(failure)) => control.fail_by(failure, core.refused()),
        Err(panic) => {
            let (kind, node) = core.current();
            let (failure, text) = panicked_over_rows(&*panic);
            control.fail_by(at_node(failure, kind, node), text);
        }
    }
}
