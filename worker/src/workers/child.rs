//! A worker process of `run --workers`. It runs a node, and reports to its parent instead of the operator.

use std::fs::File;
use std::io::{self, BufReader};
use std::os::fd::AsFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::UnixStream;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use rustix::process::Signal;
use tiderace_engine::connect::Secrets;
use tiderace_engine::error::{Code, Diagnostic, Result};
use tiderace_engine::plan::{Edition, JobPlan, PlanVersion};
use tiderace_engine::runtime::{Job, Outcome, StopReason, ViewFeed};
use tiderace_node::job::connector_status::{self, Waits};
use tiderace_node::job::ingest;
use tiderace_node::job::planning::{self, Given};
use tiderace_node::job::slots::Slots;
use tiderace_node::job::{plan_check, secret_files};
use tiderace_node::job_file::JobFile;
use tiderace_node::local::{LocalNode, Program, WorkerDirectory};
use tiderace_node::serving::{self, Sampler, Server};
use tiderace_runner::group::Group;
use tiderace_runner::{Run, RunEnd, Stop, StopSignal, job_options};
use tiderace_storage::create_directory;

use super::messages::{self, Assignment, Counts, End, Order, Report};
use super::results;
use crate::exit::Exit;
use crate::job::connectors;
use crate::output::events::Events;
use crate::output::progress::Silences;
use crate::{foreground, signals};

/// The first argument of a worker process. It is not for users, so the command line's parser doesn't know it.
pub(crate) const COMMAND: &str = "run-worker";

const POLL_INTERVAL: Duration = Duration::from_millis(50);
const REPORT_INTERVAL: Duration = Duration::from_millis(100);
/// After this long without rows flowing, the user is told what the job waits for.
const WAIT_NOTICE: Duration = Duration::from_secs(10);
/// A pause of this length means that runs keep failing, which the user is told.
const PAUSE_NOTICE: Duration = Duration::from_secs(1);
const WITNESS_FILE: &str = ".alive";
const STOP_ORDER: &str = "stop";

struct Child {
    socket: UnixStream,
    assignment: Assignment,
    /// The parent aborts a worker by closing the socket.
    stop: Arc<StopSignal>,
    /// Set on worker 0 of a job that listens.
    server: Arc<OnceLock<Server>>,
    /// A file in its folder, kept open to tell whether the folder was removed since.
    witness: OnceLock<File>,
}

/// Runs one worker until its parent closes the socket.
pub(crate) fn main() -> Exit {
    // Also ends a worker that is paused or stuck. If the parent is gone already, the socket is closed.
    let _socket_remains = rustix::process::set_parent_process_death_signal(Some(Signal::KILL));
    // It was started as /proc/self/exe, and would be listed as `exe`.
    let _cosmetic = rustix::thread::set_name(c"tiderace");

    let child = match Child::connect() {
        Ok(child) => Arc::new(child),
        Err(error) => {
            eprintln!("error: `tiderace {COMMAND}` is internal to `tiderace run --workers` and received no job: {error}");
            return Exit::Usage;
        }
    };

    let ended = child.run();
    if let Some(server) = child.server.get() {
        server.close();
    }

    match ended {
        Ok(()) => Exit::Success,
        // Only a new process can go on; the parent starts one.
        Err(error) if error.code == Code::RunInterrupted => Exit::Failed,
        Err(_) if child.has_lost_volume() => Exit::Failed,
        Err(error) => {
            child.report(&Report::Failed(error.into()));
            Exit::Failed
        }
    }
}

impl Child {
    fn connect() -> io::Result<Self> {
        // First, so that Ctrl-C, which the terminal sends to all processes, reaches only the parent.
        let signals = signals::listen();
        let socket = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
        let mut reader = BufReader::new(socket.try_clone()?);
        let assignment = messages::receive(&mut reader)?;
        let stop = Arc::<StopSignal>::default();
        let server = Arc::<OnceLock<Server>>::default();
        let received = stop.clone();

        let recipient = server.clone();
        std::thread::Builder::new().name("orders".to_owned()).spawn(move || {
            while let Ok(order) = messages::receive(&mut reader) {
                match (order, recipient.get()) {
                    (Order::Stop, _) => received.request(Stop::Order(STOP_ORDER.to_owned())),
                    (Order::Samples(samples), Some(server)) => {
                        for sample in samples {
                            server.record(sample);
                        }
                    }
                    (Order::Samples(_), None) => {}
                }
            }

            received.request(Stop::Abort);
        })?;

        let terminated = stop.clone();
        std::thread::Builder::new().name("terminate".to_owned()).spawn(move || {
            // It ends as a pod does: the others wait for its successor.
            let terminations = signals.into_iter().flatten().filter(|signal| i32::from(*signal) == Signal::TERM.as_raw());
            for _ in terminations {
                terminated.request(Stop::Drain);
            }
        })?;

        Ok(Self { socket, assignment, stop, server, witness: OnceLock::new() })
    }

    fn report(&self, report: &Report) {
        if messages::send(&self.socket, report).is_err() {
            self.stop.request(Stop::Abort);
        }
    }

    fn must_exit(&self) -> bool {
        self.stop.requested() == Some(Stop::Abort)
    }

    fn is_ordered_to_stop(&self) -> bool {
        matches!(self.stop.requested(), Some(Stop::Order(_)))
    }

    /// Whether its folder was removed while it ran, and a new process can get the state back from the others.
    fn has_lost_volume(&self) -> bool {
        self.witness.get().is_some_and(|file| file.metadata().is_ok_and(|file| file.nlink() == 0))
    }

    fn run(self: &Arc<Self>) -> Result<()> {
        let job = &self.assignment;
        let own = WorkerDirectory::of(&job.node.directory, job.node.ordinal);
        let file = JobFile::of_sql(&job.name, &job.sql, job.max_parallelism);
        let secrets = job.secrets.as_deref().map(secret_files::read).transpose()?.unwrap_or_default().of_job(&job.sql);
        let given =
            Given { connectors: connectors::all(), variables: job.variables.clone(), settings: job.settings.clone(), secrets };
        let events = Events::collect(given.secrets.clone());
        self.listen()?;

        let all_cores = job.node.addresses.len() * job.cores;
        let planner = planning::planner(&file, &given, all_cores)
            .collect_results(job.collects_results)
            .edition(if job.is_first_edition { Edition::First } else { Edition::default() })
            .version(PlanVersion::new(job.plan_version).unwrap_or(PlanVersion::FIRST))
            .inherit(&job.record);

        let new_plan = |ordinal| {
            let mut plan = planner.plan(&file.sql).map_err(planning::first_error)?;
            results::redirect(&mut plan, &WorkerDirectory::of(&job.node.directory, ordinal));
            Ok::<_, Diagnostic>(plan)
        };

        let plan = new_plan(job.node.ordinal)?;
        tiderace_node::job::machine::fit_pages_to(&plan.graph);
        let mut options = job_options(&plan, &job.name, job.cores, job.max_parallelism);
        options.memory_bytes = job.memory_bytes;
        options.pin = job.pin;
        options.state_directory = job.state_directory.clone();

        self.open_witness(&own);
        let node = LocalNode::join(&job.node, &plan, options)?;
        let group = node.group.clone();

        let plan_hash = &plan_check::plan_hash(&plan, &file);
        let reporter_of = |ordinal, events| {
            let child = self.clone();
            let group = group.clone();
            let secrets = given.secrets.clone();
            Reporter { child, ordinal, group, secrets, events, run: Reported::default() }
        };

        let events_of = &|ordinal| {
            self.report(&Report::Note(format!("worker {} takes over from worker {ordinal}", job.node.ordinal)));
            Box::new(reporter_of(ordinal, None)) as Box<dyn tiderace_runner::Events>
        };

        let program = Program { plan: &new_plan, plan_hash, events_of, stop: &self.stop };
        let mut reporter = reporter_of(job.node.ordinal, Some(events));
        let (end, run) = node.run(&program, plan, &mut reporter)?;
        let end = match (end, &run) {
            (RunEnd::Finished, _) => End::Finished,
            (RunEnd::Ordered(_), _) => End::Stopped,
            (RunEnd::Failed(error), _) => return Err(run.iter().fold(error, |error, run| run.with_refused_record(error))),
            (RunEnd::Stopped { interruption: Some(_) }, Some(run)) if run.open_for().is_some() => End::Interrupted,
            // Before rows flow, the first worker to stop interrupts the others.
            (RunEnd::Stopped { .. } | RunEnd::Interrupted(_), _) => End::Idle,
        };

        if end >= End::Stopped || self.is_ordered_to_stop() {
            let mut notes = Vec::new();
            let mut has_views = false;
            if let Some(run) = &run {
                notes.extend(
                    self.is_ordered_to_stop().then(|| std::mem::take(&mut reporter.run.silences).at_end()).into_iter().flatten(),
                );
                notes.extend(
                    connector_status::at_end(&run.job.connectors())
                        .iter()
                        .map(|text| format!("worker {}: {text}", job.node.ordinal)),
                );
                notes.extend(Slots::of(&run.plan.graph).taken().iter().map(|(_, slot)| foreground::slot_note(slot, &given)));
                has_views = job.exports_views && end >= End::Stopped && results::export_views(&run.plan, &own)?;
            }

            let served = run.filter(|_| end == End::Finished && job.listen.is_some());
            self.report(&Report::Ended { end, has_views, notes });
            while !self.must_exit() {
                if let Some(run) = &served {
                    reporter.report_news(&run.job);
                }
                std::thread::sleep(POLL_INTERVAL);
            }
        } else if !self.must_exit() {
            group.leave();
        }

        // The group ends with the parent, so there is nothing for its node to finish.
        std::mem::forget(group);
        Ok(())
    }

    fn listen(&self) -> Result<()> {
        let job = &self.assignment;
        let Some(mut listen) = job.listen.clone().filter(|_| job.node.ordinal == 0) else { return Ok(()) };
        let server = listen.open(&job.name, job.node.addresses.len())?;
        self.server.get_or_init(|| server);
        self.report(&Report::Listening(listen.ports));
        Ok(())
    }

    fn open_witness(&self, own: &WorkerDirectory) {
        if self.assignment.node.copies == 1 {
            return;
        }

        // A volume that can't be written fails the next step, with a better message.
        let witness = create_directory(own.path()).and_then(|()| File::create(own.path().join(WITNESS_FILE)));
        if let Ok(file) = witness {
            _ = self.witness.set(file);
        }
    }
}

/// Passes the runner's events on to the parent.
struct Reporter {
    child: Arc<Child>,
    /// Of the child, or of a worker that it has taken over.
    ordinal: usize,
    group: Arc<Group>,
    secrets: Secrets,
    /// The log of the process; only for its own worker.
    events: Option<Events>,
    run: Reported,
}

/// What the parent knows of the current run.
#[derive(Default)]
struct Reported {
    at: Option<Instant>,
    sampler: Sampler,
    waits: Waits,
    silences: Silences,
    awaited: Option<String>,
}

impl Reporter {
    fn is_own(&self) -> bool {
        self.ordinal == self.group.ordinal
    }

    fn report(&self, report: Report) {
        self.child.report(&if self.is_own() { report } else { Report::About(self.ordinal, Box::new(report)) });
    }

    /// The process of a worker that was taken over may never learn that the job has ended.
    fn report_end_of_other(&self, run: &Run) {
        let end = match self.group.state().last_outcome {
            Some(Outcome::Finished) => End::Finished,
            Some(Outcome::Stopped(StopReason::Order(_))) => End::Stopped,
            _ => return,
        };

        let job = &self.child.assignment;
        let export = || results::export_views(&run.plan, &WorkerDirectory::of(&job.node.directory, self.ordinal));
        self.report(match job.exports_views.then(export).transpose() {
            Ok(has_views) => Report::Ended { end, has_views: has_views == Some(true), notes: Vec::new() },
            Err(error) => Report::Failed(error.into()),
        });
    }

    /// Sends the console's sample, and the connectors' log.
    fn report_news(&mut self, job: &Job) {
        if self.child.assignment.listen.is_some() && self.run.sampler.is_due(job) {
            let mut sample = serving::sample(self.ordinal, Some(job), self.is_own().then(|| self.group.status()).as_ref());
            sample.warnings.extend(self.group.warnings(self.ordinal));
            self.report(Report::Sample(serving::redacted(sample, |text| self.secrets.redact(text))));
        }
        for note in self.events.iter().flat_map(Events::take) {
            self.child.report(&Report::Note(note));
        }
    }

    fn report_progress(&mut self, Run { job, plan, .. }: &Run) {
        self.report_news(job);
        let progress = job.progress();
        let mut counts = Counts::of(job, &progress);
        counts.checkpoint = self.group.state().complete;
        counts.warnings.extend(self.group.warnings(self.ordinal));
        counts.is_complete = plan.has_reached_limits(&progress);
        counts.is_abandoned = plan.graph.is_abandoned();
        counts.wants_restart = plan.requested_restart().is_some();
        self.report(Report::Progress(counts));
    }
}

impl tiderace_runner::Events for Reporter {
    fn starting(&mut self, plan: &JobPlan) -> Result<Option<ViewFeed>> {
        let Child { assignment: job, server, .. } = &*self.child;
        self.run = Reported { at: Some(Instant::now()), ..Reported::default() };
        for view in plan.views.values() {
            view.set_keeps_final_rows(job.exports_views);
        }

        if !self.is_own() {
            let listen = job.listen.as_ref().filter(|_| self.ordinal == 0);
            if let Some(listen) = &listen {
                ingest::attach_without_port(plan, listen.resources.ingest_folder.as_deref())?;
            }
            return Ok(None);
        }

        server
            .get()
            .zip(job.listen.as_ref())
            .map(|(server, listen)| server.start_leased_run(plan, &listen.resources, &self.group))
            .transpose()
    }

    fn running(&mut self, run: &Run) -> Option<RunEnd> {
        *self.run.at.as_mut().filter(|at| at.elapsed() >= REPORT_INTERVAL)? = Instant::now();
        self.report_progress(run);
        let mut notes = self.run.waits.changes(&run.job.connectors());
        if !self.child.stop.is_requested() {
            notes.extend(self.run.silences.news(&run.job.silent_sources()));
        }
        if !run.job.is_open()
            && let Some(now) = self.group.waiting_for().filter(|_| run.job.progress().elapsed > WAIT_NOTICE)
            && self.run.awaited.replace(now.clone()).as_ref() != Some(&now)
        {
            notes.push(format!("waiting for {now}"));
        }
        for note in notes {
            self.child.report(&Report::Note(note));
        }

        let server = self.child.server.get().filter(|_| self.is_own() && !self.child.stop.is_requested())?;
        server.restart_reason(&run.job).map(|reason| RunEnd::Interrupted(reason.to_owned()))
    }

    fn ended(&mut self, run: &Run, end: &mut RunEnd) {
        if let Some(server) = self.child.server.get()
            && self.is_own()
            && !matches!(end, RunEnd::Finished)
        {
            server.end_run();
        }

        self.report_progress(run);
        if !self.is_own() {
            self.report_end_of_other(run);
        }
    }

    fn rejoining(&mut self, reason: &str, pause: Duration) {
        if let Some(server) = self.child.server.get() {
            server.record_interruption(self.secrets.redact(reason));
        }
        self.report(Report::NextRun);
        if pause >= PAUSE_NOTICE {
            self.child.report(&Report::Note(format!("the job keeps restarting; last cause: {reason}")));
        }
    }
}
