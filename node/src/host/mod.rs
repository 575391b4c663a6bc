//! A job inside its pod: its state, how to stop it, and how it ended.

mod clients;
pub(crate) mod cluster_status;
mod notices;
mod reporter;
pub(crate) mod retry;
mod serving;
mod status;
pub(crate) mod tally;
mod threads;
mod throttling;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use tiderace_crds::admin::v1::{PrefetchStatus, RescaleRequest, StartSource, StartedFrom, StatusReply};
use tiderace_crds::admin::{DropSlotsReply, Problem, StopMode, WorkerState};
use tiderace_engine::connect::{Secrets, SinkRef, Slot, SourceRef};
use tiderace_engine::error::{Code, Diagnostic};
use tiderace_engine::operators::{PORT_LATE, PORT_REJECTED};
use tiderace_engine::plan::{TableCheck, TableStatus};
use tiderace_engine::runtime::graph::Graph;
use tiderace_engine::runtime::{Job, NodeKind, QueueUse, SilentSource, WarmState};
use tiderace_engine::sync::lock;
use tiderace_runner::group::{Group, Refusals};
use tiderace_runner::{Stop, StopSignal};
use tokio::sync::watch;

pub(crate) use self::clients::Clients;
use self::notices::Notices;
pub(crate) use self::reporter::{Reporter, TakenOver};
use self::retry::Retry;
pub(crate) use self::status::watermark_us;
use self::tally::{Load, Tally};
use self::threads::Threads;
use self::throttling::Throttling;
pub(crate) use crate::clock::now_ms;
use crate::job::connector_status::{ConnectorReport, gist, with_other_waits};
use crate::job::slots::Slots;
use crate::secrets::Hidden;
use crate::volume::exceptions::Exceptions;
use crate::volume::fence::{Fence, Stale};
use crate::volume::work_directory::WorkLock;

/// How often a job that is being cancelled is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long to wait for a cancelled job to end before dropping its slots.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(8);
/// How long a rescale waits for the threads of the last deploy epoch.
const THREADS_TIMEOUT: Duration = Duration::from_secs(10);

/// The plan of a job.
#[derive(Clone, Debug)]
pub(crate) struct Planned {
    /// SHA-256 of the plan.
    pub plan_hash: String,
    /// Pinned cores.
    pub cores: usize,
    /// The memory budget of the state.
    pub budget_bytes: usize,
    /// Nodes whose late rows go to a sink, and those whose refused rows do.
    pub kept: BTreeSet<(String, Kept)>,
    /// `None` if the job keeps no checkpoints.
    pub checkpoint_interval: Option<Duration>,
}

/// How a job with a start order has started.
#[derive(Clone, Debug)]
pub(crate) struct Started {
    pub from: StartedFrom,
    pub plan_version: u32,
    /// The format of its newest checkpoint at that time.
    pub format: Option<u32>,
    /// Whether its checkpoints are in a bucket.
    pub is_shared: bool,
}

/// Rows that are kept although they were late or refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kept {
    /// `LATE DATA TO`.
    Late,
    /// `dead_letter(…)`.
    Rejected,
}

impl Planned {
    /// Which of these rows are kept in `graph`: those that some node reads.
    pub fn kept(graph: &Graph) -> BTreeSet<(String, Kept)> {
        let inputs = graph.nodes.iter().flat_map(|node| &node.inputs);
        inputs
            .filter_map(|input| {
                let kept = match input.port {
                    PORT_LATE => Kept::Late,
                    PORT_REJECTED => Kept::Rejected,
                    _ => return None,
                };
                Some((graph.nodes.get(input.from.0 as usize)?.name.clone(), kept))
            })
            .collect()
    }
}

/// The progress of a job, for status and metrics.
#[derive(Clone, Debug)]
pub(crate) struct Moment {
    pub state: WorkerState,
    pub planned: Option<Planned>,
    pub tally: Tally,
    pub silent: Vec<SilentSource>,
    pub connectors: Vec<ConnectorReport>,
    pub slots: Vec<(String, Slot)>,
    pub tables: Vec<TableStatus>,
    pub queues: Vec<QueueUse>,
    pub exceptions_total: u64,
}

/// Shared by the threads of one deploy epoch.
#[derive(Debug)]
pub(crate) struct Host {
    pub(crate) stop: StopSignal,
    pub threads: Threads,
    /// The process's, so it outlasts the epoch.
    pub warm: Arc<WarmState>,
    /// Also the process's.
    pub work_lock: Arc<WorkLock>,
    /// Gets the request that ends the epoch; `None` if the pod can't follow one.
    pub(crate) rescale: Option<watch::Sender<Option<RescaleRequest>>>,
    /// Whether that request may come from the admin port. Plain machines agree on it by gossip.
    pub(crate) follows_operator: bool,
    job: String,
    /// The job's uid, where the operator gave one.
    uid: Option<String>,
    epoch: u64,
    termination_log: Option<PathBuf>,
    started_ms: i64,
    began: Instant,
    facts: Mutex<Facts>,
    exceptions: Mutex<Exceptions>,
    /// The totals of the runs that have ended, and the current run. One lock, so that no run is counted twice or not at all.
    runs: Mutex<(Tally, Option<Arc<Job>>)>,
    group: OnceLock<Arc<Group>>,
    /// Set if the job has `spec.serving`.
    clients: OnceLock<Arc<Clients>>,
    state: watch::Sender<WorkerState>,
    /// When the job was last polled.
    polled: Mutex<Instant>,
    /// The job's progress while opening, and when it last changed; `None` at other times.
    opening: Mutex<Option<(u64, Instant)>>,
    /// Secrets, which no message may show.
    hidden: Hidden,
    /// The operator whose orders are accepted.
    fence: Mutex<Fence>,
}

#[derive(Debug, Default)]
struct Facts {
    planned: Option<Planned>,
    error: Option<Problem>,
    /// Those of the current run, by name.
    sources: Vec<(String, SourceRef)>,
    load: Load,
    /// Only a worker that shares its cores has it.
    throttling: Option<Throttling>,
    refusals: Refusals,
    /// The status of a job that ended in an earlier process.
    before: Option<StatusReply>,
    operation_id: Option<String>,
    /// When rows started to flow in the current or last run.
    running_since_ms: Option<i64>,
    notices: Notices,
    /// By sink; it outlasts the job.
    unsent_rows: BTreeMap<String, u64>,
    /// By lost worker that this process runs.
    taken_over_connectors: BTreeMap<usize, Vec<ConnectorReport>>,
    slots: Slots,
    /// Set if the job copies a database.
    table_check: Option<TableCheck>,
    /// Whether the checkpoints, which need the slots, may outlive the working directory.
    keeps_slots: bool,
    started: Option<Started>,
    /// `None` without a start order.
    retry: Option<Retry>,
    /// What the start is waiting for before its first run.
    waiting: Option<String>,
    moving_vnodes: Option<u32>,
    prefetch: Option<PrefetchStatus>,
    is_donor: bool,
    /// Whether another worker has said that the job has finished.
    is_finished_without_run: bool,
}

/// Whether a job in this state has stopped, finished or failed.
pub(crate) fn has_ended(state: WorkerState) -> bool {
    matches!(state, WorkerState::Stopped | WorkerState::Finished | WorkerState::Failed)
}

impl Host {
    /// Creates the host of a deploy epoch.
    pub fn new(job: &str, epoch: u64) -> Self {
        Self {
            stop: StopSignal::default(),
            threads: Threads::default(),
            warm: Arc::default(),
            work_lock: Arc::default(),
            rescale: None,
            follows_operator: false,
            job: job.to_owned(),
            uid: None,
            termination_log: None,
            epoch,
            started_ms: now_ms(),
            began: Instant::now(),
            facts: Mutex::default(),
            exceptions: Mutex::new(Exceptions::new(epoch)),
            runs: Mutex::default(),
            group: OnceLock::new(),
            clients: OnceLock::new(),
            state: watch::Sender::new(WorkerState::Starting),
            polled: Mutex::new(Instant::now()),
            opening: Mutex::default(),
            hidden: Hidden::default(),
            fence: Mutex::default(),
        }
    }

    /// Sets the job's uid.
    pub fn with_uid(self, uid: Option<String>) -> Self {
        Self { uid, ..self }
    }

    /// Sets the file to which a failure is written.
    pub fn with_termination_log(self, path: PathBuf) -> Self {
        Self { termination_log: Some(path), ..self }
    }

    /// Shares the secrets that the log redacts.
    pub fn with_hidden(self, hidden: Hidden) -> Self {
        Self { hidden, ..self }
    }

    pub fn with_work_lock(self, work_lock: Arc<WorkLock>) -> Self {
        Self { work_lock, ..self }
    }

    /// Lets a rescale end the epoch, after which `warm` is still there.
    pub fn with_rescales(self, warm: Arc<WarmState>, follows_operator: bool) -> Self {
        Self { warm, follows_operator, rescale: Some(watch::Sender::new(None)), ..self }
    }

    /// The job's uid, if the operator gave one.
    pub fn uid(&self) -> Option<&str> {
        self.uid.as_deref()
    }

    /// Stores the operator's token in the working directory from now on.
    pub fn keep_token_in(&self, folder: &std::path::Path) -> std::io::Result<()> {
        lock(&self.fence).keep_in(folder.to_owned())
    }

    /// Stores exceptions in the working directory from now on, and includes those of earlier processes.
    pub fn keep_exceptions_in(&self, folder: &std::path::Path) {
        lock(&self.exceptions).keep_in(folder, &self.job);
        self.show_earlier_failures();
    }

    /// Whether a token is higher than all before, so that [`Self::record_token`] will write to the disk.
    pub fn is_new_token(&self, token: u64) -> bool {
        lock(&self.fence).is_new(token)
    }

    /// Records the token of a calling operator.
    pub fn record_token(&self, token: u64) -> Result<(), Stale> {
        lock(&self.fence).record(token)
    }

    /// Records the secrets of the next run, and redacts them from all later messages.
    pub fn hide(&self, secrets: Secrets) {
        self.hidden.add(secrets.clone());
        if let Some(retry) = &mut lock(&self.facts).retry {
            retry.secrets = secrets;
        }
    }

    /// Lets the worker begin another run of its own accord.
    pub(crate) fn set_retry(&self, retry: Retry) {
        lock(&self.facts).retry = Some(retry);
    }

    /// Records and logs what the job starts from.
    pub fn set_started(&self, started: Started) {
        let StartedFrom { order_id, message, source, dropped, is_committed, .. } = &started.from;
        if *source == StartSource::EarlierCheckpoint || !dropped.is_empty() && !is_committed {
            tracing::warn!(job = %self.job, order = order_id, code = %Code::CheckpointMismatch, "{message}");
        } else {
            tracing::info!(job = %self.job, order = order_id, "{message}");
        }

        let mut facts = lock(&self.facts);
        facts.started = Some(started);
        facts.notices.version += 1;
    }

    /// What the job has started from, if it has a start order.
    pub fn started_from(&self) -> Option<StartedFrom> {
        lock(&self.facts).started.as_ref().map(|started| started.from.clone())
    }

    /// Records how many vnodes the start gives to other workers.
    pub fn set_moving_vnodes(&self, vnodes: Option<u32>) {
        lock(&self.facts).moving_vnodes = vnodes;
    }

    /// Records how far the pod has come with the vnodes for a rescale.
    pub fn set_prefetch(&self, status: Option<PrefetchStatus>) {
        lock(&self.facts).prefetch = status;
    }

    /// How many vnodes of the job are moving to other workers; `None` once the start has a checkpoint.
    pub fn moving_vnodes(&self) -> Option<u32> {
        let facts = lock(&self.facts);
        facts.moving_vnodes.filter(|_| facts.started.as_ref().is_none_or(|started| !started.from.is_committed))
    }

    fn set_committed(&self) {
        let Facts { started, notices, .. } = &mut *lock(&self.facts);
        if let Some(started) = started.as_mut().filter(|started| !started.from.is_committed) {
            started.from.is_committed = true;
            self.warm.clear_prefetched();
            notices.version += 1;
        }
    }

    /// Records what the start is waiting for before a run, such as the state of another worker. Probes pass meanwhile.
    pub fn set_waiting(&self, what: Option<String>) {
        self.note_opening(0, true);
        let what = what.map(|what| self.redact(&format!("waiting for {what}")));
        let mut facts = lock(&self.facts);
        if facts.waiting.as_deref().map(gist) != what.as_deref().map(gist) {
            if let Some(what) = &what {
                tracing::info!(job = %self.job, "{what}");
            }
            facts.notices.version += u64::from(facts.waiting.is_some() != what.is_some());
            facts.waiting = what;
        }
    }

    /// Records that this pod is not a worker: it serves its volume to the others, or waits for a rescale.
    pub fn set_donor(&self) {
        lock(&self.facts).is_donor = true;
    }

    pub fn is_donor(&self) -> bool {
        lock(&self.facts).is_donor
    }

    /// Why no rows can flow, if that is known.
    pub fn standing_still(&self) -> Option<String> {
        let facts = lock(&self.facts);
        let reason = facts.waiting.as_ref().or(facts.notices.standing_still.as_ref());
        reason.filter(|_| !self.has_ended()).map(|reason| self.redact(reason))
    }

    /// The job's name.
    pub fn job(&self) -> &str {
        &self.job
    }

    /// The deploy epoch of the process.
    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    /// When the process began this epoch, Unix milliseconds.
    pub fn started_ms(&self) -> i64 {
        self.started_ms
    }

    /// Records the plan.
    pub fn set_planned(&self, planned: Planned) {
        lock(&self.facts).planned = Some(planned);
    }

    /// Records this worker's Raft node.
    pub fn set_group(&self, group: Arc<Group>) {
        self.group.get_or_init(|| group);
    }

    /// This worker's Raft node, once it has started.
    pub fn group(&self) -> Option<&Arc<Group>> {
        self.group.get()
    }

    /// Closes the ports for clients, and leaves the Raft group. Blocks.
    pub fn leave(&self) {
        if let Some(clients) = self.clients() {
            clients.close(self);
        }
        if let Some(group) = self.group() {
            group.leave();
        }
    }

    /// Ends all that would get in the way of the next deploy epoch in this process. Blocks.
    pub fn end_epoch(&self) -> Result<(), Diagnostic> {
        self.stop.request(Stop::Abort);
        let stuck = self.threads.end(THREADS_TIMEOUT);
        self.leave();

        let last = self.tally().checkpoints.and_then(|checkpoints| checkpoints.last);
        if last.is_some_and(|last| last.is_rewritten_by_rescale) {
            // The rewrite needs the memory.
            self.warm.clear();
        }

        stuck.map_or(Ok(()), |name| {
            let message = format!("cannot rescale in this process, as its thread `{name}` does not stop");
            Err(Diagnostic::new(Code::RunInterrupted, message).hint("the rescale goes on when this worker is restarted"))
        })
    }

    /// The job's current state.
    pub fn state(&self) -> WorkerState {
        *self.state.borrow()
    }

    /// Whether the job has stopped, finished or failed.
    pub fn has_ended(&self) -> bool {
        has_ended(self.state())
    }

    /// Subscribes to changes of the job's state.
    pub fn follow(&self) -> watch::Receiver<WorkerState> {
        self.state.subscribe()
    }

    /// How long ago the job was last polled; grows if threads are stuck.
    pub fn unattended(&self) -> Duration {
        lock(&self.polled).elapsed()
    }

    /// How long the opening of the job, which loads its state, has made no progress; none if it isn't being opened.
    pub fn opening_stalled_for(&self) -> Option<Duration> {
        // A step of a rescale or a download may take any time.
        let is_waiting = lock(&self.facts).waiting.is_some();
        let opening = lock(&self.opening).filter(|_| self.state() == WorkerState::Starting);
        opening.map(|(_, since)| if is_waiting { Duration::ZERO } else { since.elapsed() })
    }

    fn set_state(&self, state: WorkerState) {
        if self.state.send_replace(state) != state {
            tracing::info!(job = %self.job, epoch = self.epoch, state = ?state, "state");
        }
    }

    /// Sets the state if it is one of `from`. Atomic, as orders arrive on other threads.
    fn change_state(&self, from: &[WorkerState], to: WorkerState) {
        if to == WorkerState::Running {
            let mut facts = lock(&self.facts);
            facts.running_since_ms.get_or_insert_with(now_ms);
            facts.notices.outage = None;
            if let Some(retry) = &mut facts.retry {
                retry.has_run = true;
            }
        }

        if self.state.send_if_modified(|state| from.contains(state) && std::mem::replace(state, to) != to) {
            tracing::info!(job = %self.job, epoch = self.epoch, state = ?to, "state");
        }
    }

    /// Records that the job ended in an earlier process of the same epoch.
    pub fn set_ended_before(&self, status: StatusReply) {
        let state = status.state;
        lock(&self.facts).before = Some(status);
        self.set_state(state);
    }

    /// Records that the job failed or couldn't start.
    pub fn fail(&self, problems: &[Problem]) {
        if let Some(first) = problems.first() {
            self.fail_with_details(problems, first.clone());
        }
    }

    /// Like [`Self::fail`]; `detailed` also has the text of the row that the job failed on, for `/v1/exceptions` alone.
    fn fail_with_details(&self, problems: &[Problem], detailed: Problem) {
        let Some(problem) = problems.first() else { return };
        tracing::error!(
            code = problem.code,
            hint = problem.hint,
            line = problem.line,
            column = problem.column,
            "{}",
            problem.message
        );

        lock(&self.exceptions).add(String::new(), detailed, 1, now_ms());
        self.write_exceptions(true);
        lock(&self.facts).error.get_or_insert_with(|| problem.clone());

        // Before the state changes, after which the process may exit at any time.
        if let Some(path) = &self.termination_log {
            crate::termination::write_problems(path, problems);
        }
        self.set_state(WorkerState::Failed);
    }

    /// Accepts an order to stop. Idempotent; returns whether it is the same order as the last one.
    pub fn stop(&self, operation_id: Option<&str>, mode: StopMode) -> bool {
        let mut facts = lock(&self.facts);
        if operation_id.is_some() && facts.operation_id.as_deref() == operation_id {
            return true;
        }

        if let Some(id) = operation_id {
            facts.operation_id = Some(id.to_owned());
        }

        let order = facts.operation_id.clone();
        drop(facts);
        tracing::info!(job = %self.job, operation = operation_id, mode = ?mode, "stop requested");
        self.stop.request(if mode == StopMode::Cancel { Stop::Abort } else { order.map_or(Stop::Drain, Stop::Order) });
        self.note_draining();
        false
    }

    fn note_draining(&self) {
        if self.is_asked_to_stop() && self.running().is_some() {
            self.change_state(&[WorkerState::Starting, WorkerState::Running], WorkerState::Draining);
        }
    }

    /// Whether a signal or an order has asked this worker to stop.
    pub fn is_asked_to_stop(&self) -> bool {
        self.stop.is_requested()
    }

    /// Whether this worker is starting, and has not opened a run.
    pub fn waits_for_run(&self) -> bool {
        self.state() == WorkerState::Starting && !self.running().is_some_and(|job| job.is_open())
    }

    /// Ends every wait, as the job has finished on the other workers.
    pub fn finish_without_run(&self) {
        lock(&self.facts).is_finished_without_run = true;
        self.stop(None, StopMode::Cancel);
    }

    pub fn is_finished_without_run(&self) -> bool {
        lock(&self.facts).is_finished_without_run
    }

    /// Records the order that has stopped the job, which another worker may have received.
    pub fn set_operation_id(&self, id: String) {
        lock(&self.facts).operation_id.get_or_insert(id);
    }

    /// Sets the slots of a checkpointed job, and whether its checkpoints may outlive the working directory.
    pub fn set_slots(&self, slots: Slots, are_kept: bool) {
        let mut facts = lock(&self.facts);
        facts.slots = slots;
        facts.keeps_slots = are_kept;
    }

    /// Ends the job and drops its slots; blocks.
    pub fn drop_slots(&self) -> DropSlotsReply {
        let mut reply = DropSlotsReply::default();
        if lock(&self.facts).keeps_slots {
            reply.kept.push("the checkpoints are on a volume from spec.template, which outlives the job".to_owned());
            return reply;
        }

        let began = Instant::now();
        while matches!(self.state(), WorkerState::Starting | WorkerState::Running | WorkerState::Draining) {
            if began.elapsed() > CANCEL_TIMEOUT {
                reply.kept.push("the job did not stop in time".to_owned());
                return reply;
            }
            self.stop(Some("drop-slots"), StopMode::Cancel);
            std::thread::sleep(POLL_INTERVAL);
        }

        let slots = lock(&self.facts).slots.clone();
        for answer in slots.drop_all() {
            match answer {
                Ok(text) => reply.dropped.push(self.redact(&text)),
                Err(error) => reply.kept.push(self.redact(&error.message)),
            }
        }

        reply
    }

    /// How often the notices have changed.
    pub fn notices_version(&self) -> u64 {
        lock(&self.facts).notices.version
    }

    fn note_connectors(&self, job: &Job, rows_in: u64) {
        let connectors = job.connectors();
        let silent = job.silent_sources();
        let elapsed = self.began.elapsed();
        let mut facts = lock(&self.facts);
        let slots = facts.slots.taken();
        let tables = facts.table_check.iter().flat_map(TableCheck::statuses);
        facts.notices.paused_tables = tables.filter_map(|table| table.reason).collect();
        facts.notices.checkpoint_wait = job.checkpoint_waits_for();
        let all = with_other_waits(connectors.clone(), facts.taken_over_connectors.values().flatten());
        facts.notices.observe(elapsed, &silent, &all, &slots);
        facts.notices.observe_rows(elapsed, rows_in);

        let sinks = connectors.into_iter().filter(|(kind, ..)| *kind == NodeKind::Sink);
        facts.unsent_rows = sinks.filter_map(|(_, name, status)| Some((name, status.behind.filter(|rows| *rows > 0)?))).collect();
    }

    fn note_missing_output(&self, sinks: &[(&str, &SinkRef)]) {
        for (name, sink) in sinks.iter().filter_map(|(name, sink)| Some((*name, sink.capabilities().commit_recovery?))) {
            let Some(warning) = sink.take_missing_output() else { continue };
            let problem = self.problem(warning);
            lock(&self.facts).notices.missing_output.insert(name.to_owned(), format!("{}: {}", problem.code, problem.message));
            lock(&self.exceptions).add(name.to_owned(), problem, 1, now_ms());
            self.write_exceptions(true);
        }
    }

    fn running(&self) -> Option<Arc<Job>> {
        lock(&self.runs).1.clone()
    }

    fn problem(&self, error: Diagnostic) -> Problem {
        crate::job::plan_check::problem(&self.hidden.redact_diagnostic(error), None)
    }

    /// Records that the worker is alive, and has no run.
    pub fn set_idle(&self) {
        lock(&self.facts).running_since_ms = None;
        self.note_opening(0, true);
        self.change_state(&[WorkerState::Running], WorkerState::Starting);
        *lock(&self.polled) = Instant::now();
    }

    /// Publishes that the job has finished or stopped. `ended` gets the last status before.
    pub fn end(&self, state: WorkerState, ended: impl FnOnce(&StatusReply)) {
        let state = if self.is_finished_without_run() { WorkerState::Finished } else { state };
        if state == WorkerState::Finished {
            self.set_committed();
        }
        let mut status = self.status();
        status.state = state;
        ended(&status);
        self.set_state(state);
    }

    fn warn(&self, texts: &[String]) {
        for text in texts {
            tracing::warn!(job = %self.job, "{}", self.redact(text));
        }
    }

    fn note_opening(&self, steps: u64, waits_for_peers: bool) {
        let mut opening = lock(&self.opening);
        if waits_for_peers || opening.is_none_or(|(before, _)| before != steps) {
            *opening = Some((steps, Instant::now()));
        }
    }

    fn write_exceptions(&self, at_once: bool) {
        let text = lock(&self.exceptions).take_write(at_once, now_ms(), |text| self.redact(text));
        let Some(text) = text else { return };
        if let Err(error) = text.write() {
            lock(&self.exceptions).not_written();
            tracing::warn!(%error, "cannot persist the error history; it will be lost if this process restarts");
        }
    }

    /// Replaces the values of secrets.
    pub fn redact(&self, text: &str) -> String {
        self.hidden.redact(text)
    }
}
