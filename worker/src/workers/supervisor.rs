//! Starts the workers, restarts those that die, and adds up their progress.

use std::collections::{BTreeMap, VecDeque};
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use tiderace_console::Sample;
use tiderace_engine::connect::ConnectorStatus;
use tiderace_engine::error::{Code, Diagnostic, Result};
use tiderace_engine::ids::Epoch;
use tiderace_engine::runtime::graph::{Graph, NodeSpec, Role};
use tiderace_engine::runtime::{CoreProgress, JobProgress, NodeKind, NodeProgress};
use tiderace_node::job::connector_status::ConnectorReport;
use tiderace_node::job::counters;

use super::messages::{Assignment, Counts, End, Order, Report};
use super::process::{Event, Process};
use crate::listen::{ANNOUNCE_AFTER, Listen};

/// How often workers are restarted without a new checkpoint in between, and in all.
const RESTARTS_WITHOUT_CHECKPOINT_MAX: u32 = 10;
const RESTARTS_MAX: u32 = 100;
/// Workers wait when the parent is this many events behind.
const EVENTS_MAX: usize = 256;
/// Workers often have the same note; it is shown once in this time.
const NOTE_INTERVAL: Duration = Duration::from_secs(5);
/// How long a stop waits for the other workers once one has ended without a last checkpoint.
const STRAGGLER_TIMEOUT: Duration = Duration::from_secs(10);

struct Worker {
    /// `None` once it has exited for good.
    process: Option<Process>,
    /// Of its current run.
    counts: Counts,
    /// The sum of its earlier runs.
    earlier: JobProgress,
    end: Option<End>,
    has_views: bool,
}

/// The workers of a job. Those that still run are killed on drop.
pub(super) struct Supervisor {
    assignment: Assignment,
    workers: Vec<Worker>,
    sender: SyncSender<Event>,
    events: Receiver<Event>,
    forwarders: Vec<JoinHandle<()>>,
    /// A worker's progress before its first row.
    blank: JobProgress,
    started: Instant,
    /// How long it took until rows flowed.
    pub startup: Option<Duration>,
    pub is_stopping: bool,
    /// A stop waits until rows flow: before that it takes no checkpoint, and a restore counts only once it has one.
    pub is_restoring: bool,
    /// When a worker first ended without a last checkpoint.
    given_up: Option<Instant>,
    /// A run was interrupted, with or without a restart.
    pub was_interrupted: bool,
    pub restarts: u32,
    restarts_without_checkpoint: u32,
    /// The version of the newest complete checkpoint; 0 if there is none.
    pub checkpoint: u64,
    /// Rows and bytes sent between workers in runs that are over.
    sent: (u64, u64),
    notes: Vec<String>,
    recent_notes: VecDeque<(String, Instant)>,
    /// What the workers have to say at the end.
    pub last_notes: Vec<String>,
    /// The newest of each worker that worker 0 has yet to get.
    samples: BTreeMap<usize, Sample>,
    is_listening: bool,
}

impl Supervisor {
    /// Starts a worker for each address of `assignment`.
    pub fn start(assignment: Assignment, graph: &Graph) -> Result<Self> {
        let (sender, events) = sync_channel(EVENTS_MAX);
        let blank = blank(graph, assignment.cores);
        let worker = |_| Worker { process: None, counts: Counts::default(), earlier: blank.clone(), end: None, has_views: false };
        let mut this = Self {
            workers: assignment.node.addresses.iter().map(worker).collect(),
            assignment,
            sender,
            events,
            forwarders: Vec::new(),
            blank,
            started: Instant::now(),
            startup: None,
            is_stopping: false,
            is_restoring: false,
            given_up: None,
            was_interrupted: false,
            restarts: 0,
            restarts_without_checkpoint: 0,
            checkpoint: 0,
            sent: (0, 0),
            notes: Vec::new(),
            recent_notes: VecDeque::new(),
            last_notes: Vec::new(),
            samples: BTreeMap::new(),
            is_listening: false,
        };

        for ordinal in 0..this.workers.len() {
            this.spawn(ordinal)?;
        }

        Ok(this)
    }

    fn spawn(&mut self, ordinal: usize) -> Result<()> {
        self.assignment.node.ordinal = ordinal;
        self.assignment.node.expects_checkpoint |= self.checkpoint > 0;
        self.assignment.node.has_run |= self.checkpoint > 0;

        let (process, forwarders) = Process::start(&self.assignment, &self.sender).map_err(|error| {
            Diagnostic::new(Code::Internal, format!("cannot start worker {ordinal}: {error}"))
                .hint("check the limits on processes, open files and memory")
        })?;
        self.workers[ordinal].process = Some(process);
        self.forwarders.retain(|thread| !thread.is_finished());
        self.forwarders.extend(forwarders);
        Ok(())
    }

    /// The process IDs, by ordinal.
    pub fn process_ids(&self) -> Vec<u32> {
        self.workers.iter().filter_map(|worker| worker.process.as_ref().map(Process::id)).collect()
    }

    /// Stops the job at a last checkpoint. Workers that die from now on are not restarted.
    pub fn stop(&mut self) {
        self.is_stopping = true;
        if self.is_restoring {
            return;
        }
        for process in self.workers.iter().filter_map(|worker| worker.process.as_ref()) {
            process.send(&Order::Stop);
        }
    }

    /// Handles events for `time`, or until the job has ended. Returns notes for the user.
    pub fn poll(&mut self, time: Duration) -> Result<Vec<String>> {
        let deadline = Instant::now() + time;
        while self.end().is_none()
            && let Some(left) = deadline.checked_duration_since(Instant::now())
            && let Ok(event) = self.events.recv_timeout(left)
        {
            match event {
                Event::Report(ordinal, report) => self.record(ordinal, report)?,
                Event::Closed(ordinal) => self.replace(ordinal)?,
                Event::OutputFailed(error) => return Err(output_failed(&error)),
            }
        }

        self.abandon_stragglers();
        Ok(std::mem::take(&mut self.notes))
    }

    /// Like [`Self::poll`], for a job that has finished and is still served. Handles at most one event.
    pub fn poll_finished(&mut self, time: Duration) -> Result<Vec<String>> {
        match self.events.recv_timeout(time) {
            Ok(Event::Report(ordinal, report)) => self.record(ordinal, report)?,
            Ok(Event::Closed(ordinal)) => self.workers[ordinal].process = None,
            Ok(Event::OutputFailed(error)) => return Err(output_failed(&error)),
            Err(_) => {}
        }

        if self.workers[0].process.is_none() {
            return Err(Diagnostic::new(Code::RunInterrupted, "worker 0, which served the job's views, has exited")
                .hint("resume the job: the views are restored from its last checkpoint"));
        }

        Ok(std::mem::take(&mut self.notes))
    }

    /// How worker 0 listens and whether the job runs, once it is time to tell the user.
    pub fn listening(&self) -> Option<(&Listen, bool)> {
        let is_running = self.workers[0].counts.is_open || self.end() == Some(End::Finished);
        let is_due = self.is_listening && (is_running || self.started.elapsed() >= ANNOUNCE_AFTER);
        self.assignment.listen.as_ref().filter(|_| is_due).map(|listen| (listen, is_running))
    }

    /// No last checkpoint can follow once a worker has ended without one, so a paused worker must not hold up the stop.
    fn abandon_stragglers(&mut self) {
        let Some(end) = self.workers.iter().filter_map(|worker| worker.end).max().filter(|end| *end < End::Stopped) else {
            return;
        };
        if self.given_up.get_or_insert_with(Instant::now).elapsed() < STRAGGLER_TIMEOUT {
            return;
        }

        for (ordinal, worker) in self.workers.iter_mut().enumerate().filter(|(_, worker)| worker.end.is_none()) {
            self.notes.push(format!("worker {ordinal} does not respond: killing it"));
            worker.end = Some(end);
            worker.process = None;
        }
    }

    fn record(&mut self, ordinal: usize, report: Report) -> Result<()> {
        match report {
            Report::Progress(counts) => {
                if counts.checkpoint > self.checkpoint {
                    self.checkpoint = counts.checkpoint;
                    self.restarts_without_checkpoint = 0;
                }

                if counts.is_open {
                    self.startup.get_or_insert(self.started.elapsed());
                }
                self.workers[ordinal].counts = counts;
                if self.counts().all(|counts| counts.is_open) && std::mem::take(&mut self.is_restoring) && self.is_stopping {
                    self.stop();
                }
            }
            Report::NextRun => {
                self.was_interrupted = true;
                self.close_run(ordinal);
            }
            Report::Listening(ports) => {
                // Its successors open the same ones.
                if let Some(listen) = &mut self.assignment.listen {
                    listen.ports = ports;
                }
                self.is_listening = true;
            }
            Report::Sample(sample) => {
                self.samples.insert(ordinal, sample);
                // Worker 0 has just shown that it is alive. One that is paused would block the parent.
                if let Some(process) = self.workers[0].process.as_ref().filter(|_| ordinal == 0) {
                    process.send(&Order::Samples(std::mem::take(&mut self.samples).into_values().collect()));
                }
            }
            Report::Note(text) => {
                self.recent_notes.retain(|(_, at)| at.elapsed() < NOTE_INTERVAL);
                if self.recent_notes.iter().all(|(recent, _)| *recent != text) {
                    self.recent_notes.push_back((text.clone(), Instant::now()));
                    self.notes.push(text);
                }
            }
            Report::Ended { end, has_views, mut notes } => {
                let worker = &mut self.workers[ordinal];
                worker.end = worker.end.max(Some(end));
                worker.has_views |= has_views;
                notes.retain(|note| !self.last_notes.contains(note));
                self.last_notes.extend(notes);
            }
            Report::Failed(failure) => return Err(failure.into()),
            Report::About(worker, report) => self.record(worker, *report)?,
        }

        Ok(())
    }

    fn close_run(&mut self, ordinal: usize) {
        let earlier = counters::without_state(self.progress_of(&self.workers[ordinal]));
        let worker = &mut self.workers[ordinal];
        let counts = std::mem::take(&mut worker.counts);
        worker.earlier = earlier;
        self.sent = (self.sent.0 + counts.sent_rows, self.sent.1 + counts.sent_bytes);
    }

    /// Restarts a worker that has died.
    fn replace(&mut self, ordinal: usize) -> Result<()> {
        let status = self.workers[ordinal].process.take().and_then(|process| process.reap().ok());
        let what = format!("worker {ordinal} {}", status.map_or_else(|| "has ended".to_owned(), exit_text));
        self.close_run(ordinal);
        if self.is_stopping && !self.is_restoring {
            self.workers[ordinal].end.get_or_insert(if self.startup.is_some() { End::Interrupted } else { End::Idle });
            return Ok(());
        }

        // Ctrl-C has reached a new worker before it could ignore it. The parent gets it too.
        if status.and_then(|status| status.signal()) == Some(Signal::INT.as_raw()) {
            return self.spawn(ordinal);
        }

        let limit = if self.restarts_without_checkpoint == RESTARTS_WITHOUT_CHECKPOINT_MAX {
            format!("{RESTARTS_WITHOUT_CHECKPOINT_MAX} restarts without a new checkpoint")
        } else if self.restarts == RESTARTS_MAX {
            format!("{RESTARTS_MAX} restarts")
        } else {
            self.restarts += 1;
            self.restarts_without_checkpoint += 1;
            self.notes.push(format!("{what}: restarting it, and resuming from the last checkpoint"));
            return self.spawn(ordinal);
        };

        Err(Diagnostic::new(Code::RunInterrupted, format!("{what}; giving up after {limit}"))
            .hint("if the system is out of memory, lower --memory or --workers; then resume the job"))
    }

    /// How the job has ended: the worst end of any worker, once all have ended.
    pub fn end(&self) -> Option<End> {
        let end = self.workers.iter().map(|worker| worker.end).min().flatten()?;
        // Between two runs, rows that the first has read are in no checkpoint.
        let has_lost_run = self.startup.is_some() && (self.was_interrupted || self.restarts > 0);
        Some(if end == End::Idle && has_lost_run { End::Interrupted } else { end })
    }

    /// Whether every worker has written its parts of the views.
    pub fn has_views(&self) -> bool {
        self.workers.iter().all(|worker| worker.has_views)
    }

    /// The newest counts of each worker.
    pub fn counts(&self) -> impl Iterator<Item = &Counts> {
        self.workers.iter().map(|worker| &worker.counts)
    }

    /// Rows and bytes that workers have sent each other.
    pub fn sent(&self) -> (u64, u64) {
        self.counts().fold(self.sent, |(rows, bytes), counts| (rows + counts.sent_rows, bytes + counts.sent_bytes))
    }

    fn progress_of(&self, worker: &Worker) -> JobProgress {
        let mut progress = worker.counts.progress(self.blank.clone());
        counters::carry(&mut progress, &worker.earlier);
        progress
    }

    /// The progress of all workers, over all runs.
    pub fn progress(&self) -> JobProgress {
        let merge = |mut all: JobProgress, one: JobProgress| {
            for (all, one) in all.nodes.iter_mut().zip(&one.nodes) {
                all.merge(one);
            }
            all.cores.extend(one.cores);
            all
        };

        let all = self.workers.iter().map(|worker| self.progress_of(worker)).reduce(merge);
        JobProgress { elapsed: self.started.elapsed(), ..all.unwrap_or_else(|| self.blank.clone()) }
    }

    /// The backlog of each source that knows it.
    pub fn backlogs(&self) -> Vec<ConnectorReport> {
        let backlog = |node: &NodeProgress| {
            let behind = self.counts().filter_map(|counts| counts.behind.get(&node.name).copied()).reduce(|a, b| a + b);
            (NodeKind::Source, node.name.clone(), ConnectorStatus { behind, ..ConnectorStatus::default() })
        };
        self.blank.sources().map(backlog).collect()
    }

    /// Asks all workers to exit, and kills those that haven't after `timeout`.
    pub fn dismiss(&mut self, timeout: Duration) -> Result<()> {
        for process in self.workers.iter().filter_map(|worker| worker.process.as_ref()) {
            process.dismiss();
        }

        let deadline = Instant::now() + timeout;
        let mut result = Ok(());
        while self.workers.iter().any(|worker| worker.process.is_some())
            && let Some(left) = deadline.checked_duration_since(Instant::now())
            && let Ok(event) = self.events.recv_timeout(left)
        {
            match event {
                Event::Report(ordinal, Report::Progress(counts)) => self.workers[ordinal].counts = counts,
                Event::Report(ordinal, Report::NextRun) => self.close_run(ordinal),
                Event::Report(..) => {}
                Event::Closed(ordinal) => self.workers[ordinal].process = None,
                Event::OutputFailed(error) => result = Err(output_failed(&error)),
            }
        }

        for worker in &mut self.workers {
            worker.process = None;
        }

        result
    }

    /// Whether all that the dismissed workers have printed is written.
    pub fn is_flushed(&self) -> Result<bool> {
        let is_flushed = self.forwarders.iter().all(JoinHandle::is_finished);
        let failure = self.events.try_iter().find_map(|event| match event {
            Event::OutputFailed(error) => Some(output_failed(&error)),
            Event::Report(..) | Event::Closed(_) => None,
        });
        failure.map_or(Ok(is_flushed), Err)
    }
}

fn output_failed(error: &std::io::Error) -> Diagnostic {
    Diagnostic::new(Code::SinkUnavailable, format!("cannot print the job's rows: {error}"))
}

fn exit_text(status: ExitStatus) -> String {
    match (status.code(), status.signal()) {
        (Some(code), _) => format!("exited with code {code}"),
        (None, signal) => format!("was killed by signal {}", signal.unwrap_or_default()),
    }
}

fn blank(graph: &Graph, cores: usize) -> JobProgress {
    let node = |node: &NodeSpec| {
        let kind = match node.role {
            Role::Source(_) => NodeKind::Source,
            Role::Operator(_) | Role::Union => NodeKind::Operator,
            Role::Sink(_) => NodeKind::Sink,
        };
        NodeProgress::new(node.id, &node.name, kind)
    };

    let nodes = graph.nodes.iter().map(node).collect();
    let cores = vec![CoreProgress::default(); cores];
    JobProgress { nodes, cores, epoch: Epoch(0), elapsed: Duration::ZERO, finished: false }
}
