//! A worker process of `run --workers`. It does what a pod does, but reports to its parent instead of the operator.

use std::io::{self, BufReader};
use std::net::TcpListener;
use std::os::fd::AsFd as _;
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::Receiver;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use rustix::process::Signal;
use tiderace_cluster::{Config, Peers};
use tiderace_engine::connect::Secrets;
use tiderace_engine::error::{Code, Diagnostic, Result};
use tiderace_engine::plan::{Edition, JobPlan, PlanVersion};
use tiderace_engine::runtime::{CheckpointOptions, Job, JobOptions, find_checkpoint};

use super::directory::WorkerDirectory;
use super::messages::{self, Assignment, Counts, End, Order, Report};
use super::results;
use crate::cli::exit::Exit;
use crate::job::connectors::{self, Waits};
use crate::job::group::{self, Backoff, Group, RunEnd};
use crate::job::job_file::JobFile;
use crate::job::planning::{self, Given};
use crate::job::secret_files;
use crate::job::slots::Slots;
use crate::output::events::Events;
use crate::output::progress::Silences;
use crate::run;
use crate::serving::{self, Sampler, Server};

/// The first argument of a worker process. It is not for users, so the command line's parser doesn't know it.
pub(crate) const COMMAND: &str = "run-worker";

const POLL_INTERVAL: Duration = Duration::from_millis(50);
const REPORT_INTERVAL: Duration = Duration::from_millis(100);
/// After this long without rows flowing, the user is told what the job waits for.
const WAIT_NOTICE: Duration = Duration::from_secs(10);
/// A pause of this length means that runs keep failing, which the user is told.
const PAUSE_NOTICE: Duration = Duration::from_secs(1);
const STOP_ORDER: &str = "stop";
/// Jobs on one machine are told apart by their certificates.
const JOB_UID: &str = "local";

/// What the parent has asked for.
#[derive(Default)]
struct Orders {
    stop: AtomicBool,
    exit: AtomicBool,
}

struct Child {
    socket: UnixStream,
    assignment: Assignment,
    orders: Arc<Orders>,
    signals: Option<Receiver<u8>>,
    /// It has received SIGTERM, and ends as a pod does: the others wait for its successor.
    is_terminating: bool,
    /// Set on worker 0 of a job that listens.
    server: Arc<OnceLock<Server>>,
    sampler: Sampler,
    secrets: Secrets,
}

/// Runs one worker until its parent closes the socket.
pub(crate) fn main() -> Exit {
    // Also ends a worker that is paused or stuck. If the parent is gone already, the socket is closed.
    let _socket_remains = rustix::process::set_parent_process_death_signal(Some(Signal::KILL));
    // It was started as /proc/self/exe, and would be listed as `exe`.
    let _cosmetic = rustix::thread::set_name(c"tiderace");
    let mut child = match Child::connect() {
        Ok(child) => child,
        Err(error) => {
            eprintln!("error: `tiderace {COMMAND}` is internal to `tiderace run --workers` and received no job: {error}");
            return Exit::Usage;
        }
    };
    let ended = child.run();
    child.server.get().into_iter().for_each(Server::close);
    match ended {
        Ok(()) => Exit::Success,
        // Only a new process can go on; the parent starts one.
        Err(error) if error.code == Code::RunInterrupted => Exit::Failed,
        Err(error) => {
            child.report(&Report::Failed(error.into()));
            Exit::Failed
        }
    }
}

impl Child {
    fn connect() -> io::Result<Self> {
        // First, so that Ctrl-C, which the terminal sends to all processes, reaches only the parent.
        let signals = run::listen();
        let socket = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
        let mut reader = BufReader::new(socket.try_clone()?);
        let assignment = messages::receive(&mut reader)?;
        let (orders, server) = (Arc::<Orders>::default(), Arc::<OnceLock<Server>>::default());
        let (received, recipient) = (orders.clone(), server.clone());
        std::thread::Builder::new().name("orders".to_owned()).spawn(move || {
            while let Ok(order) = messages::receive(&mut reader) {
                match (order, recipient.get()) {
                    (Order::Stop, _) => received.stop.store(true, Ordering::Relaxed),
                    (Order::Samples(samples), Some(server)) => samples.into_iter().for_each(|sample| server.record(sample)),
                    (Order::Samples(_), None) => {}
                }
            }
            received.exit.store(true, Ordering::Relaxed);
        })?;
        Ok(Self {
            socket,
            assignment,
            orders,
            signals,
            is_terminating: false,
            server,
            sampler: Sampler::default(),
            secrets: Secrets::default(),
        })
    }

    fn report(&self, report: &Report) {
        if messages::send(&self.socket, report).is_err() {
            self.orders.exit.store(true, Ordering::Relaxed);
        }
    }

    fn must_exit(&self) -> bool {
        self.orders.exit.load(Ordering::Relaxed)
    }

    fn is_ordered_to_stop(&self) -> bool {
        self.orders.stop.load(Ordering::Relaxed)
    }

    fn is_asked_to_end(&mut self) -> bool {
        let mut signals = self.signals.iter().flat_map(Receiver::try_iter);
        self.is_terminating |= signals.any(|signal| i32::from(signal) == Signal::TERM.as_raw());
        self.is_terminating || self.is_ordered_to_stop() || self.must_exit()
    }

    fn run(&mut self) -> Result<()> {
        let job = self.assignment.clone();
        let own = WorkerDirectory::of(&job.directory, job.ordinal);
        let file = JobFile::of_sql(&job.name, &job.sql, job.max_parallelism);
        let secrets = job.secrets.as_deref().map(secret_files::read).transpose()?.unwrap_or_default().of_job(&job.sql);
        let given = Given { variables: job.variables.clone(), settings: job.settings.clone(), secrets };
        let events = Events::collect(given.secrets.clone());
        self.secrets = given.secrets.clone();
        self.listen()?;
        let all_cores = job.addresses.len() * job.cores;
        let planner = planning::planner(&file, &given, all_cores)
            .collect_results(job.collects_results)
            .edition(if job.is_first_edition { Edition::First } else { Edition::default() })
            .version(PlanVersion::new(job.plan_version).unwrap_or(PlanVersion::FIRST))
            .inherit(&job.record);
        let new_plan = || {
            let mut plan = planner.plan(&file.sql).map_err(planning::first_error)?;
            results::redirect(&mut plan, &own);
            Ok::<_, Diagnostic>(plan)
        };
        let mut plan = new_plan()?;
        let checkpoints = CheckpointOptions {
            directory: own.checkpoints(),
            interval_ms: u64::try_from(plan.settings.checkpoint_interval.as_millis()).unwrap_or(u64::MAX),
            definition: job.definition.clone(),
            reopens_finished: job.exports_views || job.reopens_finished,
        };
        let found = find_checkpoint(&checkpoints, all_cores, job.max_parallelism)?;
        let group = self.join(&own, found.map_or(0, |found| found.version))?;
        let worker = group.worker(&crate::job::plan_check::plan_hash(&plan, &file), job.expects_checkpoint);
        let options = JobOptions {
            name: job.name.clone(),
            cores: job.cores,
            memory_bytes: job.memory_bytes,
            pin: job.pin,
            state_directory: job.state_directory.clone(),
            io_uring: plan.settings.io_uring,
            checkpoints: Some(checkpoints),
            interval_ms: u64::try_from(plan.settings.tick.as_millis()).unwrap_or(u64::MAX),
            max_parallelism: job.max_parallelism,
            ..JobOptions::default()
        };
        let (mut backoff, mut finished) = (Backoff::default(), None);
        let (end, notes) = loop {
            if self.is_asked_to_end() {
                break (End::Idle, Vec::new());
            }
            plan.views.values().for_each(|view| view.set_keeps_final_rows(job.exports_views));
            let feed =
                self.server.get().zip(job.listen.as_ref()).map(|(server, listen)| server.start_run(&plan, &listen.resources));
            let run = Job::start_serving(Some(&worker), plan.graph.clone(), options.clone(), plan.tuning, feed.transpose()?);
            let (flowed, mut notes) = self.watch(&group, &plan, &run, &events);
            let end = group.end_of(&run, || self.is_asked_to_end());
            if let Some(server) = self.server.get().filter(|_| !matches!(end, RunEnd::Finished)) {
                server.end_run();
            }
            self.report_progress(&group, &plan, &run);
            events.take().into_iter().for_each(|note| self.report(&Report::Note(note)));
            notes.extend(connectors::at_end(&run.connectors()).iter().map(|text| format!("worker {}: {text}", job.ordinal)));
            notes.extend(Slots::of(&plan.graph).taken().iter().map(|(_, slot)| run::slot_note(slot, &given)));
            match end {
                RunEnd::Finished => {
                    finished = job.listen.is_some().then_some(run);
                    break (End::Finished, notes);
                }
                RunEnd::Ordered(_) => break (End::Stopped, notes),
                RunEnd::Stopped { interruption: Some(_) } if !flowed.is_zero() => break (End::Interrupted, notes),
                // Before rows flow, the first worker to stop interrupts the others.
                RunEnd::Stopped { .. } => break (End::Idle, notes),
                // In a local run, the error may quote the refused record.
                RunEnd::Failed(error) => {
                    return Err(run.refused_record().map_or(error.clone(), |record| record.told_with(error)));
                }
                RunEnd::Interrupted(reason) => {
                    if let Some(server) = self.server.get() {
                        server.record_interruption(self.secrets.redact(&reason));
                    }
                    self.report(&Report::NextRun);
                    self.pause(backoff.after(flowed), &reason);
                }
            }
            drop(run);
            plan = new_plan()?;
        };
        if end >= End::Stopped || self.is_ordered_to_stop() {
            let has_views = job.exports_views && end >= End::Stopped && results::export_views(&plan, &own)?;
            self.report(&Report::Ended { end, has_views, notes });
            while !self.must_exit() {
                if let Some(run) = &finished {
                    self.report_sample(&group, run);
                    events.take().into_iter().for_each(|note| self.report(&Report::Note(note)));
                }
                std::thread::sleep(POLL_INTERVAL);
            }
        } else if !self.must_exit() {
            group.leave();
        }
        // The group ends with the parent, so there is nothing for its node to finish.
        std::mem::forget((group, worker));
        Ok(())
    }

    fn listen(&self) -> Result<()> {
        let job = &self.assignment;
        let Some(mut listen) = job.listen.clone().filter(|_| job.ordinal == 0) else { return Ok(()) };
        let server = listen.open(&job.name, job.addresses.len())?;
        self.server.get_or_init(|| server);
        self.report(&Report::Listening(listen.ports));
        Ok(())
    }

    fn join(&self, own: &WorkerDirectory, checkpoint: u64) -> Result<Group> {
        let job = &self.assignment;
        let mut config = Config::new(JOB_UID, job.epoch, group::build(), own.raft());
        config.checkpoint = checkpoint;
        if job.addresses.len() > 1 {
            let address = &job.addresses[job.ordinal];
            let listener = TcpListener::bind(address).map_err(|error| {
                Diagnostic::new(Code::PortUnavailable, format!("worker {} cannot listen on {address}: {error}", job.ordinal))
                    .hint("another process has taken the port; resume the job, which chooses new ones")
            })?;
            let tls = job.tls.configs().map_err(|error| group::diagnostic(&error))?;
            config.peers = Some(Peers::new(job.ordinal, job.addresses.clone(), listener, Arc::new(tls)));
        }
        Group::start(config)
    }

    /// Polls a run until it has ended. Returns how long rows flowed, and what to tell the user if the job ends here.
    fn watch(&mut self, group: &Group, plan: &JobPlan, job: &Job, events: &Events) -> (Duration, Vec<String>) {
        let (began, mut opened, mut reported) = (Instant::now(), None, Instant::now());
        let (mut waits, mut silences, mut awaited) = (Waits::default(), Silences::default(), None);
        let (mut has_stopped, mut has_ordered) = (false, false);
        while !job.is_settled() {
            let is_ending = self.is_asked_to_end();
            if self.must_exit() || group.has_failed() {
                job.abort();
            } else if self.is_ordered_to_stop() && !std::mem::replace(&mut has_ordered, true) {
                job.stop_by_order(STOP_ORDER);
            } else if self.is_terminating && !std::mem::replace(&mut has_stopped, true) {
                job.stop();
            }
            if reported.elapsed() >= REPORT_INTERVAL {
                reported = Instant::now();
                self.report_progress(group, plan, job);
                let mut notes = waits.changes(&job.connectors());
                notes.extend(events.take());
                if !is_ending {
                    notes.extend(silences.news(&job.silent_sources()));
                }
                if job.is_open() {
                    opened.get_or_insert(reported);
                } else if let Some(now) = group.waiting_for().filter(|_| began.elapsed() > WAIT_NOTICE)
                    && awaited.replace(now.clone()).as_ref() != Some(&now)
                {
                    notes.push(format!("waiting for {now}"));
                }
                notes.into_iter().for_each(|note| self.report(&Report::Note(note)));
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        (opened.map_or(Duration::ZERO, |since| since.elapsed()), if has_ordered { silences.at_end() } else { Vec::new() })
    }

    fn report_sample(&mut self, group: &Group, job: &Job) {
        if self.assignment.listen.is_some() && self.sampler.is_due(job) {
            let sample = serving::sample(self.assignment.ordinal, Some(job), Some(&group.status()));
            self.report(&Report::Sample(serving::redacted(sample, |text| self.secrets.redact(text))));
        }
    }

    fn report_progress(&mut self, group: &Group, plan: &JobPlan, job: &Job) {
        self.report_sample(group, job);
        let progress = job.progress();
        let mut counts = Counts::of(job, &progress);
        counts.checkpoint = group.state().complete;
        counts.is_complete = plan.has_reached_limits(&progress);
        counts.is_abandoned = plan.graph.is_abandoned();
        self.report(&Report::Progress(counts));
    }

    fn pause(&mut self, pause: Duration, reason: &str) {
        if pause >= PAUSE_NOTICE {
            self.report(&Report::Note(format!("the job keeps restarting; last cause: {reason}")));
        }
        let began = Instant::now();
        while began.elapsed() < pause && !self.is_asked_to_end() {
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}
