//! One worker's part in the runs of a group, for as long as this process holds its lease.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};
use std::thread::{self, Scope, ScopedJoinHandle};
use std::time::Duration;

use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_base::sync::lock;
use tiderace_planner::plan::JobPlan;
use tiderace_runtime::runtime::remote::{StorageProbe, WorkingDirectory};
use tiderace_runtime::runtime::{Job, RunOptions, Worker};

use super::leases::{LeaseId, Leases};
use super::{Group, OutputFolders, WORKERS_MIN, build, maintenance, preload, self_check, standby};
use crate::copies::Claim;
use crate::runner::{self, IDLE_POLL_INTERVAL, Membership};
use crate::{Events, Run, RunEnd, Runner, StopSignal, workers_text};

/// How often, under one lease, a worker may find that another process has written to its volume in the bucket. Its predecessor
/// does so only for a moment; another job on the same prefix would never stop.
const OVERWRITES_MAX: u32 = 3;

/// The file in the working directory that shows whether the volume can be written.
const PROBE_FILE: &str = ".probe";

/// A process in its job's group.
pub struct Member<'a> {
    pub group: &'a Group,
    /// Plans the job anew for a worker. Sources, sinks and views remember their run, so each run has a plan of its own.
    pub plan: &'a (dyn Fn(usize) -> Result<JobPlan> + Sync),
    /// No run starts unless all workers have the same.
    pub plan_hash: &'a str,
    /// Whether a run must not begin without a checkpoint.
    pub expects_checkpoint: bool,
    pub job_uid: Option<String>,
    pub failover: Option<Failover<'a>>,
}

/// What a member with checkpoints in a bucket, or with copies, needs to take over from others, and to come back after they have.
pub struct Failover<'a> {
    /// The local copy of its own checkpoints in the bucket; `None` with [copies](Group::copies).
    pub mirror: Option<&'a WorkingDirectory>,
    /// Its working directory, which takes copies of other workers' checkpoints.
    pub work: &'a Path,
    pub output: &'a OutputFolders,
    /// Is told the progress of its own downloads.
    pub progress: &'a (dyn Fn(&str) + Sync),
    /// The events of a worker that it has taken over, which runs on another thread.
    pub events_of: &'a (dyn Fn(usize) -> Box<dyn Events> + Sync),
    /// The memory that it needs for clients once it has taken over from worker 0.
    pub serving_bytes: usize,
}

impl Member<'_> {
    /// The memory for all state in this process while it holds `leases`.
    pub(super) fn state_bytes(&self, options: &RunOptions, leases: &Leases) -> usize {
        let serving = self.failover.as_ref().filter(|_| self.group.ordinal != 0 && leases.of(0).is_some());
        options.memory_bytes.saturating_sub(serving.map_or(0, |failover| failover.serving_bytes))
    }
}

impl Runner<'_> {
    /// Runs this process's worker, first with `plan`, and beside it those that it takes over.
    pub fn run_as(&self, member: &Member<'_>, plan: JobPlan, events: &mut dyn Events) -> Result<(RunEnd, Option<Run>)> {
        let group = member.group;
        let failover = member.failover.as_ref();
        group.warm.set_ordinal(group.ordinal);
        group.ends_preloads.store(false, Ordering::Relaxed);

        if let Some(failover) = failover {
            standby::prepare(group, failover);
            group.prepare_spill(failover.work, &self.options);
        }

        let ended = thread::scope(|scope| {
            let [(_checking, end), (_maintaining, maintenance_end), (_loading, loading_end)] = [(); 3].map(|()| mpsc::channel());
            if let Some(copies) = &group.copies {
                spawn(scope, "copies", move || maintenance::run(group, copies, &maintenance_end))?;
            }

            // The job goes on without this worker until it has loaded its state.
            if self.wait_for_repair(group, events)? {
                let loading = spawn(scope, "preload", || preload::load_own(member, &self.options))?;
                while !loading.is_finished() {
                    events.idle();
                    group.ends_preloads.store(self.stop.is_requested(), Ordering::Relaxed);
                    group.pause(IDLE_POLL_INTERVAL, &|| loading.is_finished());
                }
            }

            // The lease of an absent worker may come at once, and whoever gets it looks for the markers of all others.
            if let Some(failover) = failover
                && !group.has_stopped_takeovers()
            {
                failover.output.mark();
            }
            group.announce();

            let probe = |failover: &Failover<'_>| match failover.mirror {
                Some(mirror) => mirror.probe(),
                None => Some(StorageProbe::of_volume(failover.work.join(PROBE_FILE))),
            };
            if let Some(probe) = failover.filter(|_| group.workers >= WORKERS_MIN).and_then(probe) {
                spawn(scope, "self-check", move || self_check::run(group, probe, self.stop, &end))?;
                spawn(scope, "preload", move || preload::run(member, &self.options, &loading_end))?;
            }

            let mut running = BTreeSet::from([group.ordinal]);
            let mut before_run = |leases: &Leases| {
                let Some(failover) = failover else { return Ok(()) };
                if !group.has_stopped_takeovers() {
                    failover.output.mark();
                }
                for ordinal in leases.numbers.keys().copied().filter(|ordinal| running.insert(*ordinal)) {
                    standby::spawn(scope, &self.options, member, failover, ordinal);
                }
                failover.mirror.map_or(Ok(()), |mirror| mirror.catch_up(group.state().has_checkpointed, failover.progress))
            };

            let mut own = LeaseHolder::new(member, group.ordinal, failover.and_then(|failover| failover.mirror), &mut before_run);
            own.unused_plan = Some(plan);
            let ended = self.run(&mut own, events);
            group.stop_takeovers();
            group.ends_preloads.store(true, Ordering::Relaxed);
            ended
        });

        // The process may stay up for a long time, unless it was ordered to stop: a rescale may follow that.
        let kept = matches!(ended, Ok((RunEnd::Ordered(_), _))).then_some(group.ordinal);
        group.warm.trim(kept.as_slice(), &[], 0);
        ended
    }

    /// A worker that takes its lease back before its volume is current would stop the job until it has fetched the rest.
    /// Returns whether another worker does its work.
    fn wait_for_repair(&self, group: &Group, events: &mut dyn Events) -> Result<bool> {
        let Some(copies) = group.copies() else {
            return Ok(false);
        };

        let events = RefCell::new(events);
        let failure = RefCell::new(None);
        let is_cancelled = || {
            events.borrow_mut().idle();
            self.stop.is_requested() || group.renew().map_err(|error| failure.replace(Some(error))).is_err()
        };
        match copies.wait_for_repair(&*group.node, group.takeover_time(), &is_cancelled) {
            Err(error) if error.code == Code::RunInterrupted => failure.take().map_or(Ok(false), Err),
            waited => waited,
        }
    }
}

fn spawn<'s>(scope: &'s Scope<'s, '_>, name: &str, work: impl FnOnce() + Send + 's) -> Result<ScopedJoinHandle<'s, ()>> {
    let spawned = thread::Builder::new().name(name.to_owned()).spawn_scoped(scope, work);
    spawned.map_err(|error| Diagnostic::internal(format!("cannot start the thread `{name}`: {error}")))
}

/// This process as the owner of one worker's vnodes, partitions and output.
pub(super) struct LeaseHolder<'a> {
    member: &'a Member<'a>,
    ordinal: usize,
    mirror: Option<&'a WorkingDirectory>,
    before_run: &'a mut dyn FnMut(&Leases) -> Result<()>,
    unused_plan: Option<JobPlan>,
    /// What the process held when it joined the current run.
    joined_with: Leases,
    /// The identity with which it joins runs, and the lease that it was made for.
    pub identity: Option<(LeaseId, Worker)>,
    /// See [`OVERWRITES_MAX`].
    overwrites: u32,
    /// With copies: its right to the worker's files, and the lease that it was taken under.
    claim: Option<(LeaseId, Claim)>,
    /// A run under this lease could not read those files.
    suspected: Option<LeaseId>,
    /// The current run spills only because of a lost worker.
    spills: bool,
}

impl<'a> LeaseHolder<'a> {
    pub fn new(
        member: &'a Member<'a>,
        ordinal: usize,
        mirror: Option<&'a WorkingDirectory>,
        before_run: &'a mut dyn FnMut(&Leases) -> Result<()>,
    ) -> Self {
        Self {
            member,
            ordinal,
            mirror,
            before_run,
            unused_plan: None,
            joined_with: Leases::default(),
            identity: None,
            overwrites: 0,
            claim: None,
            suspected: None,
            spills: false,
        }
    }

    /// A process waits for its own lease, which without failover it always holds, but not for that of another worker.
    fn await_lease(&mut self, stop: &StopSignal, events: &mut dyn Events) -> Result<Option<LeaseId>> {
        let group = self.member.group;
        let is_own = self.ordinal == self.member.group.ordinal;
        while !stop.is_requested() {
            if is_own {
                group.renew()?;
            }
            self.joined_with = group.leases();

            let lease = self.joined_with.of(self.ordinal);
            self.claim.take_if(|(known, claim)| Some(*known) != lease || claim.is_superseded());
            if lease.is_some() || !is_own {
                return Ok(lease);
            }

            events.idle();
            group.pause(IDLE_POLL_INTERVAL, &|| group.leases() != self.joined_with);
        }

        Ok(None)
    }

    /// A process that wakes up may meet its successor at a server before it hears from the other workers that it has one.
    fn await_lost_lease(&self, error: &Diagnostic, stop: &StopSignal) {
        let group = self.member.group;
        let ordinal = self.ordinal;
        let is_open = || group.leases().of(ordinal) == self.joined_with.of(ordinal) && !stop.is_requested();

        // Counted, as the clock goes on while a process is paused.
        let polls = group.takeover_time().as_millis() / IDLE_POLL_INTERVAL.as_millis();
        if matches!(error.code, Code::SinkFenced | Code::CommitMismatch | Code::ChangesGone) && polls > 0 && is_open() {
            tracing::info!("waiting to hear whether another process runs worker {ordinal}: {}", error.message);
            for _ in (0..polls).take_while(|_| is_open()) {
                thread::sleep(IDLE_POLL_INTERVAL);
            }
        }
    }

    /// With copies, waits until this process has the worker's files. Returns false if its leases have changed first.
    fn claim_files(&mut self, lease: LeaseId, stop: &StopSignal, events: &mut dyn Events) -> Result<bool> {
        let group = self.member.group;
        let events = RefCell::new(events);
        let Some(copies) = group.copies().filter(|_| self.claim.is_none()) else { return Ok(true) };

        let is_cancelled = || {
            events.borrow_mut().idle();
            stop.is_requested() || self.must_abort()
        };
        match Claim::take(copies, group.node.clone(), self.ordinal, self.suspected == Some(lease), &is_cancelled) {
            Ok(claim) => self.claim = Some((lease, claim)),
            Err(error) if error.code == Code::RunInterrupted => {}
            Err(error) => return Err(error),
        }

        Ok(self.claim.is_some())
    }

    /// If a run has failed because of a lost worker's state, gives the next one more memory, has it spill, or at last gives that
    /// worker up. Returns whether it has done any of those.
    fn handle_lack_of_memory(&self, error: &Diagnostic) -> bool {
        let group = self.member.group;
        let is_exceeded = error.code == Code::MemoryExceeded;
        // A share may also be below the minimum for a state directory.
        let is_share_small = is_exceeded || error.code == Code::InvalidConfig;
        let runs_several = self.joined_with.numbers.len() > 1;

        if runs_several && is_share_small && group.absent.raise_share(self.ordinal) {
            return true;
        }
        if is_exceeded && !self.spills && group.start_spilling() {
            return true;
        }

        let declines = runs_several && (is_share_small || self.spills && error.code == Code::StateUnavailable);
        if declines {
            group.pause_takeovers(error);
        }
        declines
    }
}

impl Membership for LeaseHolder<'_> {
    fn start(&mut self, runner: &Runner<'_>, events: &mut dyn Events) -> Result<Option<Run>> {
        let lease = loop {
            let Some(lease) = self.await_lease(runner.stop, events)? else { return Ok(None) };
            (self.before_run)(&self.joined_with)?;
            if self.claim_files(lease, runner.stop, events)? {
                break lease;
            }
        };

        let member = self.member;
        let ordinal = self.ordinal;
        let plan = self.unused_plan.take().map_or_else(|| events.replanning().and_then(|()| (member.plan)(ordinal)), Ok)?;
        for view in plan.views.values() {
            view.set_keeps_final_rows(false);
        }

        if self.identity.take_if(|(known, _)| *known != lease).is_some() {
            self.overwrites = 0;
        }

        let (_, worker) = self.identity.get_or_insert_with(|| {
            let node = member.group.node();
            let worker = Worker::new(ordinal, member.group.workers, lease.number, node.log(), node.network_of(ordinal));
            let worker = worker.with_plan(&build(), member.plan_hash).with_job_uid(member.job_uid.clone());
            (lease, worker.expecting_checkpoint(member.expects_checkpoint).with_warm_state(member.group.warm.clone()))
        });
        let worker = &worker.clone().with_standbys(self.claim.as_ref().map(|(_, claim)| claim.standbys()));

        let mut options = runner.options.clone();
        options.has_run |= member.group.had_checkpoint.load(Ordering::Relaxed);

        // The workers in this process share its memory and its CPUs.
        let workers = self.joined_with.numbers.keys().copied();
        options.pin &= workers.len() == 1;
        let budget_bytes = member.state_bytes(&options, &self.joined_with);
        options.memory_bytes = member.group.absent.share(budget_bytes, ordinal, workers);

        let spill = member.group.spill_directory(&self.joined_with, budget_bytes);
        self.spills = spill.is_some();
        options.state_directory = options.state_directory.or(spill);
        if let Some(((_, claim), checkpoints)) = self.claim.as_ref().zip(options.checkpoints.as_ref()) {
            claim.set_checkpoints(&checkpoints.directory);
        }

        let run =
            (!runner.stop.is_requested()).then(|| runner::start(Arc::new(plan), options, Some(worker), events)).transpose()?;
        if let Some(run) = run.as_ref().filter(|_| ordinal == member.group.ordinal) {
            *lock(&member.group.own_job) = Arc::downgrade(&run.job);
        }

        Ok(run)
    }

    fn can_leave_output(&self) -> bool {
        self.member.group.can_leave_output()
    }

    fn must_abort(&self) -> bool {
        self.member.group.has_failed() || self.member.group.leases() != self.joined_with
    }

    fn pause(&self, time: Duration, is_due: &dyn Fn() -> bool) {
        self.member.group.pause(time, is_due);
    }

    /// A failure that failover has caused counts as an interruption.
    fn end_of(&mut self, job: &Job, stop: &StopSignal) -> RunEnd {
        let group = self.member.group;
        let ordinal = self.ordinal;
        let before = &self.joined_with;
        let end = group.end_of(job, || stop.is_requested());
        if !group.has_failover() {
            return end;
        }

        if let RunEnd::Failed(error) = &end {
            self.await_lost_lease(error, stop);
        }

        let now = group.leases();
        let is_held = now.of(ordinal) == before.of(ordinal);
        if job.has_stuck_threads() {
            // No other worker may copy from files that can still change, or into them.
            std::mem::forget(self.claim.take());

            // The process must end, but what the run has made of a lost lease, such as an outdated volume, is not the cause.
            let error = Diagnostic::new(
                Code::RunInterrupted,
                format!("this process no longer runs worker {ordinal}, and has a thread that does not stop"),
            );
            return match end {
                RunEnd::Failed(_) if !is_held => {
                    RunEnd::Failed(error.hint("check its disk; it gets its work back when it is restarted"))
                }
                end => end,
            };
        }

        let is_behind = |mirror: &WorkingDirectory| mirror.is_behind(&standby::log).unwrap_or(false);
        RunEnd::Interrupted(match end {
            // The next run reports a failure of the node, unless it can be renewed.
            RunEnd::Failed(_) if !is_held => format!("this process no longer runs worker {ordinal}"),
            RunEnd::Failed(error) if self.handle_lack_of_memory(&error) => {
                "the state of several workers does not fit into the memory of one".to_owned()
            }
            RunEnd::Failed(error)
                if matches!(error.code, Code::CheckpointDamaged | Code::StateLost | Code::IngestLogFailed)
                    && group.copies().is_some_and(|copies| !copies.standbys(ordinal).is_empty())
                    && self.suspected != before.of(ordinal) =>
            {
                self.suspected = before.of(ordinal);
                self.claim = None;
                format!("fetching the state of worker {ordinal} from another copy: {}", error.message)
            }
            RunEnd::Failed(error) if self.overwrites < OVERWRITES_MAX && self.mirror.is_some_and(is_behind) => {
                self.overwrites += 1;
                format!("another process has run worker {ordinal} meanwhile: {}", error.message)
            }
            RunEnd::Interrupted(_) if is_held && now != *before => {
                format!("this process now runs {}", workers_text(&Vec::from_iter(now.numbers.into_keys())))
            }
            end => return end,
        })
    }
}
