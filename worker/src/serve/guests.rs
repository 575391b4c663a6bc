//! Runs the seats of lost workers beside this worker's own, each on a thread and from a copy of its volume in the bucket.
//!
//! A guest never ends its host's process. If it fails, the host gives it up, and the job waits as it would without failover.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::{self, Scope};
use std::time::{Duration, Instant};

use tiderace_engine::error::{Code, Diagnostic};
use tiderace_engine::runtime::remote::{WorkingDirectory, location_of};
use tiderace_engine::runtime::restore::worker_volume;

use super::output_folders::OutputFolders;
use super::runs::{Seat, join, say};
use super::setup::Setup;
use crate::job::group::{Backoff, Group, RunEnd, Seats};

/// Where the volumes of guests are, relative to the working directory.
const DIRECTORY: &str = ".guests";
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The threads of the guests. They end after [`Group::stop_hosting`].
pub(super) struct Guests<'a> {
    common: Common<'a>,
    /// The seats that have a thread.
    started: BTreeSet<usize>,
}

#[derive(Clone)]
struct Common<'a> {
    group: &'a Group,
    setup: &'a Setup<'a>,
    output: &'a OutputFolders,
    job_uid: Option<String>,
    directory: PathBuf,
}

impl<'a> Guests<'a> {
    pub fn new(group: &'a Group, setup: &'a Setup<'a>, output: &'a OutputFolders, job_uid: Option<String>, work: &Path) -> Self {
        let directory = work.join(DIRECTORY);
        // What a killed process has left only takes space.
        let _absent = std::fs::remove_dir_all(&directory);
        Self { common: Common { group, setup, output, job_uid, directory }, started: BTreeSet::new() }
    }

    /// Gives each guest among `seats` a thread, unless it has one.
    pub fn start<'scope>(&mut self, scope: &'scope Scope<'scope, '_>, seats: &Seats)
    where
        'a: 'scope,
    {
        let group = self.common.group;
        for seat in seats.leases.keys().copied().filter(|seat| *seat != group.ordinal) {
            if !self.started.insert(seat) {
                continue;
            }
            let (common, thread) = (self.common.clone(), thread::Builder::new().name(format!("guest-{seat}")));
            if let Err(error) = thread.stack_size(super::STACK_BYTES).spawn_scoped(scope, move || common.attend(seat)) {
                tracing::warn!(%error, "cannot start a thread for worker {seat}; this process takes over from no worker");
                group.stop_hosting();
            }
        }
    }
}

impl Common<'_> {
    /// Runs a seat whenever this process holds it.
    fn attend(&self, ordinal: usize) {
        let mut seat = Seat::new(self.group, self.setup, ordinal, self.job_uid.clone());
        while !self.group.has_stopped_hosting() {
            self.group.announce();
            if self.group.seats().tenure(ordinal).is_some()
                && let Err(error) = self.host(&mut seat)
            {
                self.group.decline_guests(&error);
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Runs a seat until it moves on.
    fn host(&self, seat: &mut Seat<'_>) -> Result<(), Diagnostic> {
        let Some(own) = &self.setup.mirror else { return Err(Diagnostic::internal("a job without a bucket has a guest")) };
        self.output.check_markers()?;
        let (location, ordinal) = (location_of(own.path()), seat.ordinal);
        tracing::warn!("worker {ordinal} is lost: taking over from it, with its state from {}", location.display());
        let mirror = WorkingDirectory::of_worker(&location, &self.directory, self.group.workers, ordinal, &say)?;
        let ran = self.run(seat, &mirror);
        tracing::info!("no longer running worker {ordinal}");
        if let Err(error) = mirror.remove() {
            tracing::warn!("cannot remove the copy of worker {ordinal}'s state: {}", error.message);
        }
        ran
    }

    fn run(&self, seat: &mut Seat<'_>, mirror: &WorkingDirectory) -> Result<(), Diagnostic> {
        let (group, mut backoff) = (self.group, Backoff::default());
        loop {
            let seats = group.seats();
            if seats.tenure(seat.ordinal).is_none() {
                return Ok(());
            }
            mirror.catch_up(true, &say)?;
            let plan = self.setup.plan().map_err(|problems| {
                let reason = problems.first().map_or("", |problem| problem.message.as_str());
                Diagnostic::new(Code::Internal, format!("cannot plan the job again: {reason}"))
            })?;
            let (mut options, _pressure) = seat.options(&seats);
            if let Some(checkpoints) = &mut options.checkpoints {
                checkpoints.directory = worker_volume(mirror.path(), seat.ordinal);
            }
            let job = Arc::new(join(&seat.worker(&seats), &plan, options, None));
            if let Some(clients) = &self.setup.clients {
                clients.watch(seat.ordinal, &job);
            }
            let mut opened = None;
            while !job.is_settled() {
                if group.seats() != seats {
                    job.abort();
                }
                opened = opened.or_else(|| job.is_open().then(Instant::now));
                thread::sleep(POLL_INTERVAL);
            }
            let end = seat.review(&job, group.end_of(&job, || false), &seats, Some(mirror));
            // A stuck thread could still write to the folder that the next guest would use.
            if job.has_stuck_threads() || matches!(end, RunEnd::Finished | RunEnd::Ordered(_)) {
                group.stop_hosting();
            }
            if let RunEnd::Failed(error) = end {
                return Err(error);
            }
            drop((job, plan));
            thread::sleep(backoff.after(opened.map_or(Duration::ZERO, |since| since.elapsed())));
        }
    }
}
