//! The loop over the runs of a job: plan, join the other workers, run; and again if one of them ended the run.

use std::path::PathBuf;
use std::time::Duration;

use tiderace_crds::admin::WorkerState;
use tiderace_crds::admin::v1::StatusReply;
use tiderace_engine::error::{Code, Diagnostic};
use tiderace_engine::plan::JobPlan;
use tiderace_engine::runtime::remote::WorkingDirectory;
use tiderace_engine::runtime::{Job, JobOptions, ViewFeed, Worker};
use tiderace_storage::{PressureOptions, PressureWorker};

use super::guests::Guests;
use super::host::Host;
use super::output_folders::OutputFolders;
use super::peers::Membership;
use super::setup::{Orders, Problems, Setup, one};
use super::start::Start;
use super::work_directory::{WorkDirectory, remove_file};
use super::{end_mark, exceptions, fence, owner};
use crate::cli::args::ServeArgs;
use crate::job::group::{Backoff, Group, RunEnd, Seats, workers_text};
use crate::job::job_file::JobFile;
use crate::job::slots::Slots;
use crate::serving::ingest;

/// How often a worker that waits for its seat looks at the log.
const SEAT_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How often, under one lease, a seat may find that another process has written to its volume in the bucket. Its predecessor
/// does so only for a moment; another job on the same prefix would never stop.
const OVERWRITES_MAX: u32 = 3;

/// Logs the progress of a download.
pub(super) fn say(text: &str) {
    tracing::info!("{text}");
}

/// Runs the job to its end, unless it has ended before. Blocks.
pub(crate) fn run_job(
    host: &Host,
    file: &JobFile,
    arguments: &ServeArgs,
    mut membership: Membership,
    orders: &Orders,
) -> Result<(), Problems> {
    let start = Start::of(file, arguments);
    let work = open_work_directory(host, arguments, &start).map_err(one)?;
    if let Some(status) = end_mark::find(&work, &start) {
        tracing::info!(state = ?status.state, "the job has already ended in this deploy epoch; not running it again");
        host.set_ended_before(status);
        // A worker that has missed the end needs a quorum to learn of it, and snapshots need the checkpoint.
        let set_up = Setup::new(host, file, arguments, &start, &mut membership, orders, true);
        if let Some(problem) = set_up.err().as_ref().and_then(|problems| problems.first()) {
            tracing::warn!(code = problem.code, "cannot open the ended job: {}", problem.message);
        }
        return Ok(());
    }
    if let Err(error) = end_mark::remove(&work) {
        tracing::warn!(%error, "cannot remove an old end marker from the working directory");
    }
    orders.transfer.watch_for_end();
    let (setup, plan) = Setup::new(host, file, arguments, &start, &mut membership, orders, false)?;
    let group = host.group().ok_or_else(|| one(Diagnostic::internal("the worker has not joined its Raft group")))?;
    let seat = Seat::new(group, &setup, group.ordinal, start.uid.clone());
    let output = OutputFolders::new(&plan, &start, group);
    let mut guests = Guests::new(group, &setup, &output, start.uid.clone(), &work);
    if let Err(error) = output.check_paths(&work).and_then(|()| check_webhooks(group, &plan)) {
        group.refuse_guests(&error);
    }
    group.announce();
    std::thread::scope(|scope| {
        let ended = run_own_seat(host, seat, plan, |seats| {
            if !group.has_stopped_hosting() {
                output.mark();
            }
            guests.start(scope, seats);
        });
        group.stop_hosting();
        let Some((state, is_job_over)) = ended? else { return Ok(()) };
        let is_job_over = is_job_over || host.is_finished_without_run();
        if is_job_over {
            output.unmark();
        }
        host.end(state, |status: &StatusReply| {
            if is_job_over && let Err(error) = end_mark::set(&work, &start, status) {
                tracing::error!("cannot write the end marker to {}: {error}; a restart would run the job again", work.display());
            }
        });
        Ok(())
    })
}

/// Acknowledged rows are only on the volume of worker 0, so no other worker may run its seat.
fn check_webhooks(group: &Group, plan: &JobPlan) -> Result<(), Diagnostic> {
    let Some(table) = ingest::tables(plan).pop().filter(|_| group.has_failover() && group.ordinal != 0) else { return Ok(()) };
    Err(Diagnostic::new(Code::IngestUnavailable, format!("the log of webhook table `{table}` is on the volume of worker 0"))
        .hint("only worker 0 takes over from others; if it is lost itself, the job waits for its pod and its volume"))
}

/// Returns how this worker has ended, and whether that holds for the rest of the epoch; `None` after a failure that the host has
/// recorded.
fn run_own_seat(
    host: &Host,
    mut seat: Seat<'_>,
    plan: JobPlan,
    mut before_run: impl FnMut(&Seats),
) -> Result<Option<(WorkerState, bool)>, Problems> {
    let (group, setup) = (seat.group, seat.setup);
    let mirror = setup.mirror.as_ref().filter(|_| group.has_failover());
    let (mut first_plan, mut backoff) = (Some(plan), Backoff::default());
    while let Some(seats) = wait_for_seat(host, group).map_err(one)? {
        before_run(&seats);
        if let Some(mirror) = mirror {
            let say = |text: &str| host.set_waiting(Some(format!("its checkpoints: {text}")));
            mirror.catch_up(group.state().has_checkpointed, &say).map_err(one)?;
            host.set_waiting(None);
        }
        // Sources, sinks and views remember their run, so each run has a plan of its own.
        let plan = first_plan.take().map_or_else(|| setup.before_run(host).and_then(|()| setup.plan()), Ok)?;
        if let Some(keeps_slots) = setup.keeps_slots {
            host.set_slots(Slots::of(&plan.graph), keeps_slots);
        }
        group.set_joined_with(&seats);
        let (options, _pressure) = seat.options(&seats);
        let worker = seat.worker(&seats);
        let feed = host.server().map(|server| server.start_run(&plan, &setup.serving)).transpose().map_err(one)?;
        let start = || join(&worker, &plan, options, feed);
        let (end, flowed) = host.run(group, &plan.graph, start, |job, end| seat.review(job, end, &seats, mirror));
        drop(plan);
        match end {
            RunEnd::Finished => return Ok(Some((WorkerState::Finished, true))),
            RunEnd::Ordered(id) => {
                host.set_operation_id(id);
                return Ok(Some((WorkerState::Stopped, true)));
            }
            RunEnd::Stopped { interruption } => {
                if let Some(reason) = interruption.filter(|_| !host.is_finished_without_run()) {
                    tracing::warn!(reason, "stopped without a final checkpoint: the job will resume from the previous one");
                }
                break;
            }
            RunEnd::Interrupted(reason) => {
                let pause = backoff.after(flowed);
                tracing::warn!(code = %Code::RunInterrupted, reason, pause_ms = pause.as_millis() as u64, "joining the next run");
                host.pause(pause);
            }
            RunEnd::Failed(_) => return Ok(None),
        }
    }
    Ok(Some((WorkerState::Stopped, is_stopped_for_good(host, group))))
}

/// Waits until this process holds its own seat, which without failover it always does. `None` if it is asked to stop first.
fn wait_for_seat(host: &Host, group: &Group) -> Result<Option<Seats>, Diagnostic> {
    let mut awaited = None;
    while !host.is_asked_to_stop() {
        group.renew()?;
        let seats = group.seats();
        if seats.tenure(group.ordinal).is_some() {
            return Ok(Some(seats));
        }
        if let Some(now) = group.waiting_for().filter(|now| awaited.as_ref() != Some(now)) {
            tracing::info!(job = host.job(), "waiting for {now}");
            awaited = Some(now);
        }
        host.pause(SEAT_POLL_INTERVAL);
    }
    Ok(None)
}

/// Has a seat join the next run.
pub(super) fn join(worker: &Worker, plan: &JobPlan, options: JobOptions, feed: Option<ViewFeed>) -> Job {
    plan.views.values().for_each(|view| view.set_keeps_final_rows(false));
    Job::start_serving(Some(worker), plan.graph.clone(), options, plan.tuning, feed)
}

/// One worker's part of the job, as this process runs it: its own, or a guest's.
pub(super) struct Seat<'a> {
    group: &'a Group,
    setup: &'a Setup<'a>,
    pub ordinal: usize,
    job_uid: Option<String>,
    /// Its identity, and the tenure that it was made for.
    identity: Option<((u64, u64), Worker)>,
    /// See [`OVERWRITES_MAX`].
    overwrites: u32,
}

impl<'a> Seat<'a> {
    pub fn new(group: &'a Group, setup: &'a Setup<'a>, ordinal: usize, job_uid: Option<String>) -> Self {
        Self { group, setup, ordinal, job_uid, identity: None, overwrites: 0 }
    }

    /// Its identity in the next run. `seats` includes it.
    pub fn worker(&mut self, seats: &Seats) -> Worker {
        let tenure = seats.tenure(self.ordinal).unwrap_or_default();
        if self.identity.take_if(|(known, _)| *known != tenure).is_some() {
            self.overwrites = 0;
        }
        let (_, worker) = self.identity.get_or_insert_with(|| {
            let worker = self.group.worker_in(self.ordinal, tenure.1, &self.setup.plan_hash);
            (tenure, worker.expecting_checkpoint(self.setup.expects_checkpoint).with_job_uid(self.job_uid.clone()))
        });
        worker.clone()
    }

    /// The options of its next run, in which `seats` share the memory and the CPUs. Keep the second value until the run has ended.
    pub fn options(&self, seats: &Seats) -> (JobOptions, Option<PressureWorker>) {
        let mut options = self.setup.options.clone();
        options.memory_bytes /= seats.leases.len().max(1);
        options.pin &= seats.leases.len() == 1;
        // Only state with a directory can give memory back.
        let pressure = options.state_directory.is_some().then(|| PressureWorker::start(PressureOptions::default()));
        if let Some(pressure) = &pressure {
            options.pressure = pressure.gauge();
        }
        (options, pressure)
    }

    /// Turns a failure that failover has caused into an interruption. The run was joined with `seats`.
    pub fn review(&mut self, job: &Job, end: RunEnd, seats: &Seats, mirror: Option<&WorkingDirectory>) -> RunEnd {
        let Some(mirror) = mirror.filter(|_| !job.has_stuck_threads()) else { return end };
        let now = self.group.seats();
        let is_held = now.tenure(self.ordinal) == seats.tenure(self.ordinal);
        match end {
            // The next run reports a failure of the node, unless it can be renewed.
            RunEnd::Failed(_) if !is_held => RunEnd::Interrupted(format!("this process no longer runs worker {}", self.ordinal)),
            // Its share of the memory is too small for its state, or below the minimum for a state directory.
            RunEnd::Failed(error)
                if matches!(error.code, Code::MemoryExceeded | Code::InvalidConfig) && seats.leases.len() > 1 =>
            {
                self.group.decline_guests(&error);
                RunEnd::Interrupted("the state of several workers does not fit into the memory of one".to_owned())
            }
            RunEnd::Failed(error) if self.overwrites < OVERWRITES_MAX && mirror.is_behind(&say).unwrap_or(false) => {
                self.overwrites += 1;
                RunEnd::Interrupted(format!("another process has run worker {} meanwhile: {}", self.ordinal, error.message))
            }
            RunEnd::Interrupted(_) if is_held && now != *seats => {
                let ordinals: Vec<usize> = now.leases.into_keys().collect();
                RunEnd::Interrupted(format!("this process now runs {}", workers_text(&ordinals)))
            }
            end => end,
        }
    }
}

/// Whether a worker that has stopped by itself must not run the job again. A signal ends only the pod; and with several workers,
/// an order that the others may not know of ends only this one's part.
fn is_stopped_for_good(host: &Host, group: &Group) -> bool {
    host.status().operation_id.is_some() && (group.workers == 1 || group.agreed_order().is_some())
}

/// Locks the working directory, and reads what earlier processes of the job left there.
fn open_work_directory(host: &Host, arguments: &ServeArgs, start: &Start) -> Result<PathBuf, Diagnostic> {
    let work = WorkDirectory::open(&arguments.work_directory)?;
    let path = work.path().to_owned();
    // The lock is held as long as the process lives: the next one must not start while sinks or Raft may still write.
    std::mem::forget(work);
    if let Some(uid) = &start.uid {
        let forget = || [fence::FILE, exceptions::FILE].iter().try_for_each(|name| remove_file(&path, name));
        if let Err(error) = owner::take_over(&path, owner::WORK_OWNER_FILE, uid, forget) {
            tracing::warn!(%error, "cannot record the owner of the working directory");
        }
    }
    if let Err(error) = host.keep_token_in(&path) {
        tracing::warn!(%error, "cannot persist the operator's fencing token");
    }
    host.keep_exceptions_in(&path);
    Ok(path)
}
