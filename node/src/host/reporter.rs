//! Turns the runner's events into the pod's status, log and spans.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tiderace_crds::admin::{PeerStatus, StopMode, WorkerState};
use tiderace_engine::error::{Code, Diagnostic, Result};
use tiderace_engine::plan::JobPlan;
use tiderace_engine::runtime::{Job, ViewFeed};
use tiderace_runner::group::Group;
use tiderace_runner::{Events, Run, RunEnd, TableWatch};
use tracing::Span;
use tracing::field::Empty;
use tracing::span::EnteredSpan;

use super::cluster_status::{cluster_status, shortages};
use super::throttling::Throttling;
use super::{Host, lock, now_ms};
use crate::job::connector_status::{self, Waits, gist};
use crate::job::counters::without_state;
use crate::job::ingest;
use crate::job::{machine, pod_memory};
use crate::serving::Resources;
use crate::volume::exceptions::Refused;

/// A job that is open but whose first epoch takes longer counts as running: its tick may be long.
const FIRST_EPOCH_WAIT: Duration = Duration::from_secs(1);
/// How often a run is looked at, and how often after so many polls without a row. This is a third of what an idle job costs.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const QUIET_POLL_INTERVAL: Duration = Duration::from_secs(1);
const QUIET_POLLS: u32 = 50;
/// The minimum interval between log lines about refused rows, per node and cause.
const REFUSED_LOG_INTERVAL: Duration = Duration::from_secs(10);

/// For a lost worker that this process runs.
pub(crate) struct TakenOver {
    host: Arc<Host>,
    ordinal: usize,
    /// With its copy of that worker's webhook logs.
    serving: Resources,
    has_finished: bool,
    tables: Option<TableWatch>,
    waits: Waits,
}

impl TakenOver {
    pub fn new(host: Arc<Host>, ordinal: usize, serving: Resources) -> Self {
        Self { host, ordinal, serving, has_finished: false, tables: None, waits: Waits::default() }
    }
}

impl Events for TakenOver {
    fn starting(&mut self, plan: &JobPlan) -> Result<Option<ViewFeed>> {
        if self.ordinal != 0 {
            return Ok(None);
        }
        self.tables = TableWatch::start(plan)?;
        match self.host.clients().and_then(|clients| clients.take_over(&self.host)).zip(self.host.group()) {
            Some((server, group)) => server.start_leased_run(plan, &self.serving, group).map(Some),
            None => ingest::attach_without_port(plan, self.serving.ingest_folder.as_deref()).map(|()| None),
        }
    }

    fn started(&mut self, run: &Run) {
        if let Some(clients) = self.host.clients() {
            clients.watch(self.ordinal, &run.job);
        }
    }

    fn running(&mut self, run: &Run) -> Option<RunEnd> {
        if let Some(change) = self.tables.as_ref().and_then(TableWatch::change) {
            self.host.note_tables(change);
        }

        let connectors = run.job.connectors();
        self.host.warn(&self.waits.changes(&connectors));
        lock(&self.host.facts).taken_over_connectors.insert(self.ordinal, connectors);
        self.host.end_for_views(self.ordinal, &run.job)
    }

    fn ended(&mut self, run: &Run, end: &mut RunEnd) {
        lock(&self.host.facts).taken_over_connectors.remove(&self.ordinal);
        self.host.wait_if_tables_changed(run, end);
        self.has_finished = matches!(end, RunEnd::Finished);
        if let Some(clients) = self.host.clients() {
            clients.end_run(&self.host, self.ordinal, &run.job, end);
        }
    }
}

impl Drop for TakenOver {
    fn drop(&mut self) {
        if let Some(clients) = self.host.clients().filter(|_| self.ordinal == 0 && !self.has_finished) {
            clients.close(&self.host);
        }
    }
}

/// For the pod's own worker.
pub(crate) struct Reporter<'a> {
    host: &'a Host,
    group: &'a Group,
    replanning: &'a dyn Fn() -> Result<()>,
    starting: &'a dyn Fn(&JobPlan) -> Result<Option<ViewFeed>>,
    run: Reported,
}

/// What was reported of the current run.
#[derive(Default)]
struct Reported {
    opening: Option<Span>,
    span: Option<EnteredSpan>,
    refused: Vec<(Refused, Instant)>,
    waits: Waits,
    awaited: Option<String>,
    available_bytes: Option<u64>,
    /// The rows that its nodes have taken, and how many polls in a row have found no more.
    rows: u64,
    quiet_polls: u32,
    /// Only worker 0 has one.
    tables: Option<TableWatch>,
}

impl<'a> Reporter<'a> {
    pub fn new(
        host: &'a Host,
        group: &'a Group,
        replanning: &'a dyn Fn() -> Result<()>,
        starting: &'a dyn Fn(&JobPlan) -> Result<Option<ViewFeed>>,
    ) -> Self {
        Self { host, group, replanning, starting, run: Reported::default() }
    }

    fn log_wait(&mut self) {
        if let Some(now) = self.group.waiting_for().filter(|now| self.group.workers > 1 && self.run.awaited.as_ref() != Some(now))
        {
            tracing::info!(job = %self.host.job, "waiting for {now}");
            self.run.awaited = Some(now);
        }
    }

    /// Before rows flow: logs whom this worker waits for, and follows an order that it has missed.
    fn attend_to_peers(&mut self) {
        let Self { host, group, .. } = *self;
        let refused = lock(&host.facts).refusals.news(&group.status());
        for problem in refused.into_iter().map(|error| host.problem(error)) {
            tracing::warn!(code = problem.code, hint = problem.hint, "{}", problem.message);
            lock(&host.exceptions).add(String::new(), problem, 1, now_ms());
        }
        self.log_wait();

        // As with end marks, an order to a job without a uid holds only for the processes that received it.
        if let Some(id) = group.agreed_order().filter(|_| group.workers > 1 && host.uid.is_some()) {
            host.stop(Some(&id), StopMode::Drain);
        }
    }

    /// Logs the end of a run, and closes its span.
    fn log_end(&mut self, job: &Job, end: &RunEnd) {
        let progress = job.progress();
        let reported = std::mem::take(&mut self.run);
        let rows_in = progress.sources().map(|node| node.rows_in).sum::<u64>();
        let rows_out = progress.sinks().map(|node| node.rows_out).sum::<u64>();

        let (what, outcome) = match end {
            RunEnd::Finished => ("job", "Finished"),
            RunEnd::Ordered(_) | RunEnd::Stopped { .. } => ("job", "Stopped"),
            RunEnd::Interrupted(_) => ("run", "Interrupted"),
            RunEnd::Failed(_) => ("job", "Failed"),
        };

        let elapsed_ms = progress.elapsed.as_millis() as u64;
        tracing::info!(job = %self.host.job, rows_in, rows_out, elapsed_ms, "the {what} has ended");

        if let Some(span) = &reported.span {
            span.record("rows_in", rows_in).record("rows_out", rows_out).record("outcome", outcome);
            span.record("operation_id", lock(&self.host.facts).operation_id.as_deref());
        }
    }
}

impl Events for Reporter<'_> {
    fn idle(&mut self) {
        self.log_wait();
        self.host.set_idle();
    }

    fn replanning(&mut self) -> Result<()> {
        (self.replanning)()
    }

    fn starting(&mut self, plan: &JobPlan) -> Result<Option<ViewFeed>> {
        self.host.set_waiting(None);
        self.run.tables = if self.group.ordinal == 0 { TableWatch::start(plan)? } else { None };
        (self.starting)(plan)
    }

    fn started(&mut self, run: &Run) {
        let host = self.host;
        let job = &self.host.job;
        let epoch = self.host.epoch;
        lock(&host.runs).1 = Some(run.job.clone());

        if let Some(clients) = host.clients() {
            clients.watch(self.group.ordinal, &run.job);
        }
        lock(&host.facts).sources = run.plan.graph.sources().map(|(name, source)| (name.to_owned(), source.clone())).collect();
        lock(&host.facts).table_check = run.plan.table_check();
        host.note_draining();

        let span =
            tracing::info_span!("run", %job, epoch, rows_in = Empty, rows_out = Empty, operation_id = Empty, outcome = Empty);
        self.run.span = Some(span.entered());
        self.run.opening = Some(tracing::info_span!("open", %job, epoch));
        self.run.available_bytes = machine::memory_available_bytes();
    }

    fn running(&mut self, run: &Run) -> Option<RunEnd> {
        let host = self.host;
        let job = &run.job;
        let connectors = run.job.connectors();
        host.note_missing_output(&run.plan.graph.sinks());
        host.warn(&self.run.waits.changes(&connectors));

        if let Some(change) = self.run.tables.as_ref().and_then(TableWatch::change) {
            host.note_tables(change);
        }

        if host.state() == WorkerState::Starting {
            host.note_opening(job.opening_steps(), self.group.waits_for_peers());
            self.attend_to_peers();
            if run.open_for().is_some_and(|time| job.progress().epoch.0 >= 1 || time > FIRST_EPOCH_WAIT) {
                self.run.opening = None;
                host.change_state(&[WorkerState::Starting], WorkerState::Running);
            }
        }

        if self.group.copies().is_some() {
            let workers = cluster_status(self.group, 1).workers;
            lock(&host.facts).notices.observe_copies(workers.iter().map(PeerStatus::copies).collect());
        }

        let mut shortages = shortages(self.group);
        shortages.extend(lock(&host.facts).throttling.as_ref().and_then(Throttling::notice));
        lock(&host.facts).notices.shortages = shortages;
        host.observe(job, &mut self.run.refused);

        let progress = job.progress();
        let rows = progress.nodes.iter().map(|node| node.rows_in).sum();
        let is_quiet = host.state() == WorkerState::Running && std::mem::replace(&mut self.run.rows, rows) == rows;
        self.run.quiet_polls = if is_quiet { self.run.quiet_polls.saturating_add(1) } else { 0 };

        let for_secrets = || lock(&host.facts).retry.as_mut()?.end_for_new_secrets(&connectors);
        let for_memory =
            || pod_memory::filled_by_state(&progress.cores, machine::memory_held_bytes()?, self.run.available_bytes?);
        let end = (!host.is_asked_to_stop()).then(for_secrets).flatten();
        let spill_or_fail = |error: Diagnostic| {
            if self.group.start_spilling() { RunEnd::Interrupted(error.message) } else { RunEnd::Failed(error) }
        };
        end.or_else(|| for_memory().map(spill_or_fail)).or_else(|| host.end_for_views(self.group.ordinal, job))
    }

    fn wait(&mut self, pause: &dyn Fn(Duration)) {
        pause(if self.run.quiet_polls < QUIET_POLLS { POLL_INTERVAL } else { QUIET_POLL_INTERVAL });
    }

    fn settled(&mut self, run: &Run) {
        self.host.warn(&connector_status::at_end(&run.job.connectors()));
    }

    fn ended(&mut self, run: &Run, end: &mut RunEnd) {
        let host = self.host;
        let job = &run.job;
        host.wait_if_tables_changed(run, end);

        if let RunEnd::Failed(error) = end
            && !job.has_stuck_threads()
        {
            *end = host.fail_or_wait(error.clone());
        }

        if let Some(clients) = host.clients() {
            clients.end_run(host, self.group.ordinal, job, end);
        }

        host.note_missing_output(&run.plan.graph.sinks());
        host.observe(job, &mut self.run.refused);
        host.write_exceptions(true);

        {
            let mut runs = lock(&host.runs);
            let mut tally = runs.0.clone().plus(job);
            tally.progress = tally.progress.map(without_state);
            tally.interrupted_runs += u64::from(matches!(end, RunEnd::Interrupted(_)));
            *runs = (tally, None);
        }

        {
            let mut facts = lock(&host.facts);
            facts.load = Default::default();
            facts.sources = Default::default();
            facts.table_check = None;
        }

        // Before the job's end is published, after which the process may exit.
        self.log_end(job, end);
        if let RunEnd::Failed(error) = end {
            host.fail_with_details(&[host.problem(error.clone())], host.problem(run.with_refused_record(error.clone())));
        }
    }

    fn rejoining(&mut self, reason: &str, pause: Duration) {
        tracing::warn!(code = %Code::RunInterrupted, reason, pause_ms = pause.as_millis() as u64, "joining the next run");
    }
}

impl Host {
    /// Whether the job needs another start order, as the tables of a copied database have changed.
    pub fn has_changed_tables(&self) -> bool {
        lock(&self.facts).notices.changed_tables.is_some()
    }

    fn note_tables(&self, change: String) {
        if !self.has_changed_tables() {
            tracing::info!("the job must be planned again: {change}");
            lock(&self.facts).notices.observe_tables(change);
        }
    }

    /// Turns a failure into a wait for the next order. An order without a checkpoint lists the tables itself when it is repeated.
    fn wait_if_tables_changed(&self, run: &Run, end: &mut RunEnd) {
        let RunEnd::Failed(failure) = &*end else { return };
        if run.job.has_stuck_threads() {
            return;
        }

        if run.job.checkpoint_stats().is_some_and(|checkpoints| checkpoints.completed > 0) {
            self.set_committed();
        }

        let is_committed = lock(&self.facts).started.as_ref().is_some_and(|started| started.from.is_committed);
        let Some(change) = is_committed.then(|| TableWatch::check(&run.plan, failure)).flatten() else { return };
        self.note_tables(change.clone());
        *end = if self.is_asked_to_stop() { RunEnd::Stopped { interruption: Some(change) } } else { RunEnd::Interrupted(change) };
    }

    /// Turns the failure of a run that never began into a wait, if that may help.
    fn fail_or_wait(&self, error: Diagnostic) -> RunEnd {
        let mut facts = lock(&self.facts);
        if facts.running_since_ms.is_some() || !facts.retry.as_ref().is_some_and(|retry| retry.waits_after(&error)) {
            return RunEnd::Failed(error);
        }

        let reason = format!("waiting to start: {}", self.redact(&error.message));
        if self.is_asked_to_stop() {
            return RunEnd::Stopped { interruption: Some(reason) };
        }

        if facts.notices.outage.as_deref().map(gist) != Some(gist(&reason)) {
            facts.notices.outage = Some(reason.clone());
            drop(facts);
            lock(&self.exceptions).add(String::new(), self.problem(error), 1, now_ms());
        }

        RunEnd::Interrupted(reason)
    }

    fn observe(&self, job: &Job, logged: &mut Vec<(Refused, Instant)>) {
        *lock(&self.polled) = Instant::now();
        let tally = self.tally();
        if tally.checkpoints.is_some_and(|checkpoints| checkpoints.completed > 0) {
            self.set_committed();
        }

        let Some(progress) = &tally.progress else { return };
        self.note_connectors(job, progress.sources().map(|node| node.rows_in).sum());
        lock(&self.facts).load.observe(progress);
        if let Some(throttling) = &mut lock(&self.facts).throttling {
            throttling.observe(&progress.cores);
        }

        let news = lock(&self.exceptions).observe(progress, now_ms());
        logged.retain(|(_, at)| at.elapsed() < REFUSED_LOG_INTERVAL);

        for one in news {
            if !logged.iter().any(|(before, _)| before.node == one.node && before.code == one.code) {
                tracing::warn!(node = one.node, code = %one.code, rows = one.rows, "rows rejected: {}", one.code.title());
                logged.push((one, Instant::now()));
            }
        }

        self.write_exceptions(false);
    }
}
