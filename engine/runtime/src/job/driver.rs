//! Does what the job's state machine asks of this worker: the start of a run, then each checkpoint.
//!
//! ```text
//! Join ─▶ Store: load and check state; write run and manifest; fence sinks
//!      ─▶ Publish: commit or queue what is left of the checkpoint
//!      ─▶ Restore: delete uncommitted output; open nodes; connect
//!      ─▶ Run: cores prepare a checkpoint ─▶ Store ─▶ Publish: queue its output ─▶ Run …
//! ```
//! It has a thread of its own. A second publishes, as a sink may block on its target for a long time, and a third postpones the next
//! cut while this one is blocked in a checkpoint.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::Sender;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use tiderace_protocol::{Command, Join, Phase, Pieces, State, Step};

use crate::checkpoint::{Coordinator, Directory, may_have_dead_letters};
use crate::cluster::alignment::Alignment;
use crate::cluster::{Participant, Peers};
use crate::connect::JobRun;
use crate::control::{Control, at_node, panicked_over_rows};
use crate::cores::CorePlan;
use crate::cores::early_epochs::EpochAgreement;
use crate::cores::gate::Gate;
use crate::defects::Defect;
use crate::error::{Code, Diagnostic, Result};
use crate::exchange::scatter::VnodeMap;
use crate::graph::{Graph, NodeSpec, Role};
use crate::ids::{CoreId, Epoch};
use crate::operators::RowPolicy;
use crate::options::RunOptions;
use crate::options::env::{Env, EnvFactory, OffsetClock, SystemEnv};
use crate::options::tuning::{ClockUse, Tuning};
use crate::placement::Placement;
use crate::time::TickSchedule;

/// How often a waiting driver checks for an abort.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A clock that lags the last checkpoint by this much is logged, µs.
const CLOCK_DIFFERENCE_US: i64 = 1_000_000;
/// How far the clock of another worker may be ahead, µs.
const CLOCK_SKEW_US_MAX: i64 = 300_000_000;

/// How long the worker with that clock waits for the others to refuse the run.
const SKEW_WAIT: Duration = Duration::from_secs(2);
/// How far a checkpoint may be ahead of the clock in a job whose rows depend on it, µs.
const CHECKPOINT_AHEAD_US_MAX: i64 = 3_600_000_000;
/// A worker's part of a checkpoint goes into one log entry if its pieces have at most this many bytes. A join has many parts.
const REPORTED_PART_BYTES_MAX: usize = 4 << 20;
const JOINED_PART_BYTES_MAX: usize = 16 << 10;

/// What a driver works with.
pub(crate) struct Setup {
    pub graph: Arc<Graph>,
    pub options: RunOptions,
    pub placement: Placement,
    pub control: Arc<Control>,
    pub participant: Arc<Participant>,
    pub gate: Arc<Gate>,
    pub peers: Option<Arc<Peers>>,
    pub alignment: Arc<Alignment>,
}

/// The driver of one run.
pub(crate) struct Driver {
    setup: Setup,
    /// Passed to the coordinator when the run begins.
    directory: Option<Directory>,
    coordinator: Option<Arc<Coordinator>>,
    /// The threads that end when the coordinator is closed.
    threads: Vec<JoinHandle<()>>,
    /// The job's clock: the machine's, unless that is behind the last checkpoint.
    env: EnvFactory,
    clock: Box<dyn Env>,
    /// Set when the run begins.
    run: Option<(u64, JobRun)>,
    schedule: Option<TickSchedule>,
    /// The pieces that the join has left out, until the run asks for them or begins.
    withheld: Vec<Pieces>,
    /// The job counts as open once its group's first checkpoint is stored.
    awaits_first_checkpoint: bool,
    /// For a caller that waits until sources and sinks have begun; dropped then.
    begun: Option<Sender<()>>,
}

impl Driver {
    pub fn new(setup: Setup, directory: Option<Directory>, begun: Option<Sender<()>>) -> Self {
        let system = SystemEnv::new(i64::try_from(setup.options.spin_us).unwrap_or(0));
        let env: EnvFactory = setup.options.env.clone().unwrap_or_else(|| Arc::new(move |_| Box::new(system.clone())));
        let clock = env(CoreId(setup.placement.local().start as u16));

        Self {
            setup,
            directory,
            coordinator: None,
            threads: Vec::new(),
            env,
            clock,
            run: None,
            schedule: None,
            withheld: Vec::new(),
            awaits_first_checkpoint: false,
            begun,
        }
    }

    /// Joins a run and follows it until it ends or is aborted.
    pub fn run(mut self) {
        let control = self.setup.control.clone();
        if let Err(failure) = self.follow()
            && !control.is_aborted()
        {
            control.fail(failure);
        }

        if let Some(coordinator) = &self.coordinator {
            coordinator.close();
        }

        // Their panics are caught inside.
        for thread in self.threads {
            _ = thread.join();
        }
    }

    /// The driver joins this thread, as the job may have begun to join its I/O threads before it exists.
    fn spawn(&mut self, name: &str, work: impl FnOnce(&Control) -> Result<()> + Send + 'static) -> Result<()> {
        let control = self.setup.control.clone();
        let run = move || match catch_unwind(AssertUnwindSafe(|| work(&control))) {
            Ok(Err(failure)) if !control.is_aborted() => control.fail(failure),
            Ok(_) => {}
            Err(panic) => {
                let (failure, text) = panicked_over_rows(&*panic);
                control.fail_by(failure, text);
            }
        };

        let spawned = thread::Builder::new().name(format!("{}-{name}", self.setup.options.name)).spawn(run);
        let failed =
            |error| Diagnostic::new(Code::Internal, format!("cannot start the thread `{name}` for checkpoints: {error}"));
        self.threads.push(spawned.map_err(failed)?);
        Ok(())
    }

    fn follow(&mut self) -> Result<()> {
        let participant = self.setup.participant.clone();
        let control = self.setup.control.clone();

        // Alone and without checkpoints, nothing is left to agree on once rows flow.
        let leaves_early = self.begun.is_some() && self.directory.is_none();
        participant.propose(Command::Join(Box::new(self.join()?)));

        if control.is_aborted() {
            // The monitor may have left before this join, which would then start a run without this worker.
            participant.propose(Command::Leave);
        }

        let mut applied = 0;
        let mut reported = None;
        while !control.is_aborted() {
            let state = participant.wait(applied, POLL_INTERVAL);
            applied = state.applied;
            if self.run.as_ref().is_some_and(|(run, _)| *run == state.run) {
                self.catch_up(&state)?;
            }

            if leaves_early && self.schedule.is_some() {
                break;
            }

            if let Some(end) = participant.end(&state) {
                let outcome = end?.clone();
                // A job that had finished before has no run, and its cores still wait.
                self.open_gate(|gate| _ = gate.plan.set(None));
                participant.outcome.get_or_init(|| outcome);
                participant.propose(Command::Leave);
                break;
            }

            let mut pieces = Vec::new();
            if !self.withheld.is_empty() && participant.is_in_run(&state) && state.phase != Phase::Join {
                let awaited: Vec<u64> = state.awaited_parts(participant.worker).collect();
                pieces = std::mem::take(&mut self.withheld).into_iter().filter(|of| awaited.contains(&of.hash)).collect();
            }

            if let Step::Work(phase) = participant.step(&state)
                && reported.replace((phase, state.version())) != Some((phase, state.version()))
                && let Some(mut report) = self.work(phase, &state)?
            {
                if let Command::Prepared { part, .. } = &mut report {
                    pieces = part.reduce(participant.worker as u16, REPORTED_PART_BYTES_MAX);
                }
                participant.propose(report);
            }

            for pieces in pieces {
                participant.propose(Command::Pieces(Box::new(pieces)));
            }
        }

        Ok(())
    }

    fn join(&mut self) -> Result<Join> {
        let Setup { graph, options, placement, participant, .. } = &self.setup;
        let mut join = Join {
            cores: placement.cores_each as u16,
            vnodes: options.max_parallelism,
            now_us: self.clock.now_us(),
            ..participant.join.clone()
        };

        if let (Some(directory), Some(checkpoints)) = (&self.directory, &options.checkpoints) {
            directory.describe(&mut join)?;
            join.reopens_finished = checkpoints.reopens_finished || may_have_dead_letters(graph, join.checkpoint.as_ref());

            let stored = join.checkpoint.iter_mut().chain(join.revisions.iter_mut().map(|(_, checkpoint)| checkpoint));
            let parts = stored.flat_map(|checkpoint| &mut checkpoint.parts).filter(|_| !Defect::JoinsWithAllPieces.is_on());
            self.withheld = parts.flat_map(|part| part.reduce(participant.worker as u16, JOINED_PART_BYTES_MAX)).collect();
        } else {
            join.expects_checkpoint = false;
        }

        Ok(join)
    }

    /// Follows what has been agreed since the last step.
    fn catch_up(&mut self, state: &State) -> Result<()> {
        if let (Some(started_us), None) = (state.started_us, self.schedule) {
            self.check_skew(state, started_us)?;
            let interval_us = i64::try_from(self.setup.options.interval_ms.saturating_mul(1_000)).unwrap_or(i64::MAX);
            let schedule = *self.schedule.insert(TickSchedule::new(started_us, interval_us));
            self.open_gate(|gate| _ = gate.schedule.set(schedule));
            if !self.awaits_first_checkpoint {
                self.setup.control.has_opened();
            }
        }

        match &self.coordinator {
            Some(coordinator) if state.complete > coordinator.complete() => coordinator.completed(Epoch(state.next_cut)),
            _ => Ok(()),
        }
    }

    /// The run starts at the latest clock, whose time would expire state and outlast the run. Each clock was read before now, so
    /// a slow worker is never taken for one with a wrong clock.
    fn check_skew(&mut self, state: &State, started_us: i64) -> Result<()> {
        if state.members.len() == 1 || Defect::TrustsEveryClock.is_on() {
            return Ok(());
        }

        let ahead_us = started_us.saturating_sub(self.clock.now_us());
        if ahead_us <= CLOCK_SKEW_US_MAX {
            // The other worker may only have been early. If not, no row may be written with this time.
            if state.latest_clock() == self.setup.participant.worker && state.clock_spread_us() > CLOCK_SKEW_US_MAX {
                tracing::warn!(
                    "the clock of this worker may be up to {} s ahead of another's",
                    state.clock_spread_us() / 1_000_000
                );
                let since = Instant::now();
                self.wait_until(|| since.elapsed() >= SKEW_WAIT)?;
            }
            return Ok(());
        }

        let other = state.latest_clock();
        let own = self.setup.participant.worker;
        let seconds = ahead_us / 1_000_000;
        let message = format!("the clock of worker {other} is {seconds} s ahead of that of worker {own}");
        Err(Diagnostic::new(Code::PeerMismatch, message).hint("set the clocks of their machines right, and start both again"))
    }

    /// Does this worker's part of a phase, and returns its report.
    fn work(&mut self, phase: Phase, state: &State) -> Result<Option<Command>> {
        let version = state.version();
        Ok(Some(match phase {
            Phase::Join => return Ok(None),
            // Without checkpoints, the last core reports its end.
            Phase::Run => return self.coordinator.as_ref().map(|coordinator| coordinator.prepare(version + 1)).transpose(),
            Phase::Store => {
                match &self.coordinator {
                    Some(coordinator) => coordinator.store(state)?,
                    None => self.begin(state)?,
                }
                Command::Stored { version }
            }
            Phase::Publish => {
                if self.schedule.is_some() && std::mem::take(&mut self.awaits_first_checkpoint) {
                    self.setup.control.has_opened();
                }
                match (&self.coordinator, self.schedule) {
                    (Some(coordinator), Some(_)) => coordinator.publish(state)?,
                    (Some(coordinator), None) => coordinator.publish_leftovers(!state.had_finished())?,
                    (None, _) => {}
                }
                Command::Published { version, next_cut: self.earliest_cut() }
            }
            Phase::Restore => {
                let digests = self.restore(state)?;
                let now_us = self.setup.options.start_us.unwrap_or_else(|| self.clock.now_us());
                Command::Restored { now_us: now_us.max(self.found_time_us(state)), digests }
            }
        }))
    }

    /// The earliest epoch for the next checkpoint. If the job had to wait for this one, the next skips the epochs that became
    /// due meanwhile, and half an interval more. It doesn't skip to the clock: a job that back-pressure keeps behind the clock
    /// would take ever fewer checkpoints.
    fn earliest_cut(&mut self) -> u64 {
        let Some(coordinator) = &self.coordinator else { return 0 };
        let Some((planned, since_us)) = coordinator.take_held().filter(|_| !Defect::MakesUpCheckpoints.is_on()) else {
            return 0;
        };
        let held_ms = u64::try_from(self.clock.now_us().saturating_sub(since_us) / 1_000).unwrap_or(0);
        planned.0 + held_ms.div_ceil(self.setup.options.interval_ms) + coordinator.every / 2
    }

    /// The first step of a run. Nothing outside this process changes until the checkpoint is known to fit the plan.
    fn begin(&mut self, state: &State) -> Result<()> {
        self.set_clock(self.found_time_us(state))?;
        let Setup { graph, options, placement, control, participant, .. } = &self.setup;
        let mut run = JobRun::new(&options.name, placement.cores(), options.memory_bytes, control.clone())
            .shared_by(graph.io_tables())
            .on_worker(placement.worker, placement.workers, state.joined_us)
            .with_generation(participant.job_uid.as_deref(), self.directory.is_some().then_some(state.job.as_str()), state.run);
        run.prefers_latency = self.setup.options.tuning.prefers_latency;
        run.has_other_revisions = !state.revisions.is_empty();

        let sinks = graph.sinks();
        run.sink_tables = sinks.iter().map(|(name, _)| name.split('#').next().unwrap_or(name).to_owned()).collect();
        run.sink_targets = sinks.iter().map(|(_, sink)| sink.planned().target()).collect();
        self.run = Some((state.run, run.clone()));

        let Some(directory) = self.directory.take() else {
            return sinks.iter().try_for_each(|(name, sink)| sink.planned().begin(&run).map_err(|e| at_node(e, "sink", name)));
        };

        let coordinator =
            Arc::new(Coordinator::new(directory, state, graph, options, control.clone(), participant.standbys.clone())?);
        let publishing = coordinator.clone();
        let postponing = coordinator.clone();
        let participant = participant.clone();
        let tick_ms = options.interval_ms;

        self.coordinator = Some(coordinator.clone());
        self.spawn("publish", move |_| publishing.run_publisher())?;
        self.spawn("postpone", move |control| {
            postponing.postponement.run(&participant, control, postponing.every, tick_ms);
            Ok(())
        })?;
        self.awaits_first_checkpoint = coordinator.cuts_at_once && !state.has_checkpointed;

        if state.had_finished() {
            self.open_gate(|gate| _ = gate.plan.set(None));
        } else if !Defect::PublishesBeforeChecking.is_on() {
            self.load(state)?;
        }

        coordinator.begin(state, &run)?;
        if coordinator.has_offline_sinks() {
            self.spawn("probe", move |_| coordinator.run_probes())?;
        }
        Ok(())
    }

    /// Cores' clocks end epochs, so if the schedule starts in the future, the clocks must too.
    fn set_clock(&mut self, found_us: i64) -> Result<()> {
        let options = &self.setup.options;
        let now_us = self.clock.now_us();
        check_found_time(found_us, options.start_us.unwrap_or(now_us), self.setup.options.tuning.clock_use)?;
        let ahead_us = options.start_us.unwrap_or(now_us).max(found_us).saturating_sub(now_us);
        if found_us.saturating_sub(now_us) >= CLOCK_DIFFERENCE_US {
            let seconds = ahead_us / 1_000_000;
            tracing::warn!(job = %options.name, seconds, "the last checkpoint's time is ahead of this machine's clock; the job's clock resumes from it, and runs at half speed until the two agree");
        }

        if ahead_us > 0 {
            let machine = self.env.clone();
            self.env = Arc::new(move |core| Box::new(OffsetClock::new(machine(core), now_us, ahead_us)));
            self.clock = (self.env)(CoreId(self.setup.placement.local().start as u16));
        }

        Ok(())
    }

    /// The time of the last checkpoint, a lower bound for the job's clock unless the user has reset it. Later checkpoints keep
    /// that time either way, as targets have stored it.
    fn found_time_us(&self, state: &State) -> i64 {
        let Tuning { clock_use, reset_time_s, .. } = self.setup.options.tuning;
        let is_reset = |us: &i64| clock_use != ClockUse::State && reset_time_s == Some(us / 1_000_000);
        state.checkpoint.as_ref().map(|checkpoint| checkpoint.time_us).filter(|us| !is_reset(us)).unwrap_or(i64::MIN)
    }

    /// Has the cores load their state.
    fn load(&self, state: &State) -> Result<()> {
        let Setup { graph, options, placement, control, gate, alignment, .. } = &self.setup;
        let plan = CorePlan {
            graph: graph.clone(),
            options: options.clone(),
            early_epochs: Arc::new(EpochAgreement::new(placement.cores_each)),
            placement: *placement,
            owners: VnodeMap::new(state.owners.clone(), placement.cores()),
            env: self.env.clone(),
            alignment: alignment.clone(),
            control: control.clone(),
            checkpoints: self.coordinator.clone(),
        };
        self.open_gate(|gate| _ = gate.plan.set(Some(plan)));
        self.wait_until(|| gate.loaded.load(Ordering::Acquire) == placement.cores_each)
    }

    /// Opens all nodes and links; returns the digests of their input.
    fn restore(&mut self, state: &State) -> Result<Vec<(String, u64)>> {
        if let Some(coordinator) = &self.coordinator {
            coordinator.remove_uncommitted()?;
        }

        let Some((number, run)) = self.run.as_ref().filter(|_| !state.had_finished()) else { return Ok(Vec::new()) };
        let Setup { graph, placement, gate, peers, .. } = &self.setup;
        if let Some(peers) = peers {
            peers.connect(*number);
        }

        for NodeSpec { name, role, policy, .. } in &graph.nodes {
            let Role::Source(spec) = role else { continue };
            let run = self.coordinator.as_ref().map_or_else(|| run.clone(), |coordinator| coordinator.run_of_source(run, name));
            let run = run.with_skipped_records(*policy != RowPolicy::Fail);
            spec.source.planned().begin(&run).map_err(|failure| at_node(failure, "source", name))?;
        }

        self.begun = None;
        if self.coordinator.is_none() || Defect::PublishesBeforeChecking.is_on() {
            self.load(state)?;
        }
        self.open_gate(|gate| gate.may_open.store(true, Ordering::Release));
        self.wait_until(|| gate.opened.load(Ordering::Acquire) == placement.cores_each)?;

        let Some(peers) = peers else { return Ok(Vec::new()) };
        self.wait_until(|| peers.unconnected().is_none())?;
        self.setup.control.feed.connect(peers);
        self.wait_until(|| self.setup.control.feed.is_ready())?;

        let mut digests = gate.take_digests();
        let known = graph.sources().filter_map(|(name, source)| Some((name, source.capabilities().known_input?)));
        digests.extend(known.filter_map(|(name, input)| Some((name.to_owned(), input.input_digest()?))));
        digests.sort();
        digests.dedup();
        Ok(digests)
    }

    fn open_gate(&self, open: impl FnOnce(&Gate)) {
        open(&self.setup.gate);
        self.setup.control.wake_all();
    }

    /// Waits for the cores or the links, which unpark this thread.
    fn wait_until(&self, is_done: impl Fn() -> bool) -> Result<()> {
        while !self.setup.control.is_aborted() {
            if is_done() {
                return Ok(());
            }
            std::thread::park_timeout(POLL_INTERVAL);
        }
        Err(Diagnostic::new(Code::RunInterrupted, "the run was aborted during startup"))
    }
}

fn check_found_time(found_us: i64, now_us: i64, clock_use: ClockUse) -> Result<()> {
    let ahead_us = found_us.saturating_sub(now_us);
    let remedy = match clock_use {
        _ if ahead_us <= CHECKPOINT_AHEAD_US_MAX => return Ok(()),
        ClockUse::None => return Ok(()),
        ClockUse::Rows => format!("set 'checkpoint.reset-time' = '{}'", found_us / 1_000_000),
        ClockUse::State => "its state depends on that time: start it from an earlier savepoint".to_owned(),
    };

    let message = format!("the last checkpoint's time is {} h ahead of this machine's clock", ahead_us / 3_600_000_000);
    let hint = format!("check this machine's clock; if the job has run on a wrong one, {remedy}");
    Err(Diagnostic::new(Code::CheckpointInFuture, message).hint(hint))
}
