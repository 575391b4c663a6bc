//! Shows the progress of a job in one process, and passes on the reasons to stop it.

use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use tiderace_engine::error::Result;
use tiderace_engine::plan::JobPlan;
use tiderace_engine::runtime::ViewFeed;
use tiderace_engine::runtime::restore::StoredCheckpoint;
use tiderace_node::job::connector_status::{self, Waits};
use tiderace_runner::{Restore, Run, RunEnd, Stop, StopSignal};

use super::listening::Listening;
use super::startup::Startup;
use crate::foreground::restart::Restarts;
use crate::foreground::{STOP_REQUESTED, Screen, Totals};
use crate::output::console::Console;
use crate::output::events::Events;
use crate::output::progress::Silences;
use crate::top::{self, Sample, Socket};

/// How often the progress is updated.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The same once no row has moved for [`IDLE_AFTER`]. These polls would be a third of an idle job's CPU.
const IDLE_POLL_INTERVAL: Duration = Duration::from_millis(500);
const IDLE_AFTER: Duration = Duration::from_secs(3);

pub(super) struct Terminal<'a> {
    pub console: &'a Console,
    pub name: &'a str,
    pub totals: Totals,
    pub events: &'a Events,
    pub signals: Option<&'a Receiver<u8>>,
    pub restarts: &'a Restarts,
    pub stop: &'a StopSignal,
}

pub(super) struct Watch<'a, 'l> {
    terminal: Terminal<'a>,
    restore: Option<&'a Restore>,
    listening: Option<&'a mut Listening<'l>>,
    feed: Option<ViewFeed>,
    startup: Startup,
    /// While the job runs: the screen, and the last sample with its time.
    shown: Option<(Screen, Sample, Instant)>,
    socket: Option<Socket>,
    waits: Waits,
    silences: Silences,
    /// The rows of all nodes, and when their number last changed.
    moved: (u64, Instant),
    aborted_by: Option<u8>,
}

impl<'a, 'l> Watch<'a, 'l> {
    pub fn new(
        terminal: Terminal<'a>,
        restore: Option<&'a Restore>,
        listening: Option<&'a mut Listening<'l>>,
        feed: Option<ViewFeed>,
    ) -> Self {
        let startup = Startup::new(restore.and_then(Restore::stored).map(StoredCheckpoint::version));
        let moved = (0, Instant::now());
        Self {
            terminal,
            restore,
            listening,
            feed,
            startup,
            shown: None,
            socket: None,
            waits: Waits::default(),
            silences: Silences::default(),
            moved,
            aborted_by: None,
        }
    }

    /// The signal that has aborted the job while it was draining.
    pub fn aborted_by(self) -> Option<u8> {
        self.aborted_by
    }

    fn drain(&self, why: &str) {
        if let Some((screen, ..)) = &self.shown {
            screen.say(self.terminal.console, why);
        }
        self.terminal.stop.request(Stop::Drain);
    }
}

impl tiderace_runner::Events for Watch<'_, '_> {
    fn starting(&mut self, _plan: &JobPlan) -> Result<Option<ViewFeed>> {
        Ok(self.feed.take())
    }

    fn started(&mut self, Run { job, plan, .. }: &Run) {
        let Terminal { console, name, totals, .. } = &self.terminal;
        let screen = Screen::new(console, &plan.graph, &totals.observe(&job.progress(), &job.connectors()));
        self.shown = Some((screen, Sample::of(name, job), Instant::now()));
        // The job runs even if the socket can't be opened; `tiderace top` then reports the problem with its folder.
        self.socket = Socket::open().ok().map(|socket| socket.with_directory(self.restore.map(Restore::directory)));
        self.moved.1 = Instant::now();
    }

    fn running(&mut self, Run { job, plan, .. }: &Run) -> Option<RunEnd> {
        let Terminal { console, name, totals, events, stop, restarts, .. } = &self.terminal;
        let now = job.progress();
        let connectors = job.connectors();
        let (screen, last, sampled) = self.shown.as_mut()?;

        let mut notes = Vec::from_iter(self.startup.update(job.is_open(), now.elapsed));
        if !stop.is_requested() {
            notes.extend(self.silences.news(&job.silent_sources()));
        }

        for text in notes.iter().chain(&events.take()).chain(&self.waits.changes(&connectors)) {
            screen.say(console, text);
        }

        if let Some(addresses) = self.listening.as_mut().and_then(|listening| listening.poll(job, console.style.format)) {
            screen.print(console, &addresses);
        }

        let sample = || Sample { waiting_for: self.startup.waiting_for().map(str::to_owned), ..Sample::of(name, job) };
        if let Some(socket) = &self.socket {
            socket.answer(sample);
        }

        if sampled.elapsed() >= top::INTERVAL {
            let before = std::mem::replace(last, sample());
            screen.set_bottleneck(last, &before);
            *sampled = Instant::now();
        }

        let rows = now.nodes.iter().map(|node| node.rows_in).sum();
        if rows != self.moved.0 {
            self.moved = (rows, Instant::now());
        }
        screen.show(console, &totals.observe(&now, &connectors), &now);

        match stop.requested() {
            None if self.socket.as_ref().is_some_and(Socket::is_asked_to_stop) => self.drain(STOP_REQUESTED),
            None if plan.has_reached_limits(&now) => stop.request(Stop::Drain),
            None if plan.graph.is_abandoned() => self.drain("stopping: the output pipe was closed"),
            None => {
                let for_views = || restarts.begin(self.listening.as_ref()?.restart_reason(job));
                if let Some(why) = restarts.poll(self.restore).or_else(for_views) {
                    self.drain(&why);
                }
            }
            _ => {}
        }

        None
    }

    fn wait(&mut self, pause: &dyn Fn(Duration)) {
        let Terminal { console, signals, stop, restarts, .. } = self.terminal;
        let time = if stop.is_requested() || self.moved.1.elapsed() < IDLE_AFTER { POLL_INTERVAL } else { IDLE_POLL_INTERVAL };
        match signals.map_or(Err(RecvTimeoutError::Disconnected), |signals| signals.recv_timeout(time)) {
            Ok(_) if restarts.withdraw() || !stop.is_requested() => {
                self.drain("stopping: draining rows to the sinks (press Ctrl-C again to abort)")
            }
            Ok(signal) => {
                self.shown = None;
                self.aborted_by = Some(signal);
                console.info("aborting: some rows may not have reached the sinks");
                stop.request(Stop::Abandon);
            }
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => pause(time),
        }
    }

    fn settled(&mut self, run: &Run) {
        self.shown = None;
        let silent = if self.terminal.stop.requested() == Some(Stop::Drain) {
            std::mem::take(&mut self.silences).at_end()
        } else {
            Vec::new()
        };

        for text in silent.iter().chain(&connector_status::at_end(&run.job.connectors())) {
            self.terminal.console.info(text);
        }
    }

    fn ended(&mut self, _run: &Run, end: &mut RunEnd) {
        let has_drained = matches!(end, RunEnd::Finished | RunEnd::Stopped { interruption: None }) && self.aborted_by.is_none();
        if self.socket.as_ref().is_some_and(Socket::is_asked_to_stop) {
            self.terminal.restarts.withdraw();
        }
        if has_drained && let Some(socket) = &self.socket {
            socket.confirm_stop();
        }
    }
}
