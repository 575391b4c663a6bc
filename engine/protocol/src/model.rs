//! A seeded model of the protocol: the real state machine with simulated workers, volumes, input and output.
//!
//! Each worker copies the positions `0..INPUT` to a folder that all share. A seed decides who acts next, how old its view of the
//! log is, how slowly output is published, and which faults happen.
//! `TIDERACE_SEED=n` replays one seed.

mod failover;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

use self::failover::Failover;
use crate::{
    Batch, Cause, Checkpoint, Command, CorePart, Ending, Join, Lease, Outcome, Part, Phase, Proposal, State, Step, StopReason,
    Ticket,
};

/// The length of the input.
const INPUT: u64 = 12;
/// Steps with faults, and steps without, for each worker.
const FAULTY_STEPS: usize = 300;
const QUIET_STEPS: usize = 1500;

type Checked<T = ()> = Result<T, String>;

fn require(holds: bool, violation: &str) -> Checked {
    if holds { Ok(()) } else { Err(violation.to_owned()) }
}

struct Random(u64);

impl Random {
    fn below(&mut self, n: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let z = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        ((z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB) >> 33) as usize % n
    }
}

#[derive(Clone, Default)]
struct Volume {
    incarnation: u64,
    last_run: u64,
    manifest: Option<Checkpoint>,
    is_published: bool,
    /// By version: the run that wrote it, which stands for its checksum, and its position.
    parts: BTreeMap<u64, (u64, u64)>,
    /// In a bucket: how many records it has, and the session that wrote the last.
    records: u64,
    owner: u64,
}

#[derive(Default)]
struct Process {
    /// `None` until it joins.
    ticket: Option<Ticket>,
    attempts: u64,
    /// The index of the state that it has seen last.
    view: usize,
    pending: VecDeque<Proposal>,
    reported: Option<(Phase, u64)>,
    run: Option<u64>,
    position: u64,
    /// Its publish queue: the batch that the sink is committing, and one that it hasn't begun.
    sending: Option<Batch>,
    waiting: Option<Batch>,
    /// How it has ended for good.
    end: Option<End>,
    /// With failover: its lease, its copy of the volume, and how many records that had.
    lease: Option<Lease>,
    session: u64,
    downloaded: u64,
    /// Its view doesn't advance.
    is_cut_off: bool,
}

#[derive(Clone, Copy, PartialEq)]
enum End {
    Finished,
    StateLost,
    /// It has learned that its lease has moved.
    Replaced,
}

struct World {
    random: Random,
    cores: u16,
    /// Workers don't wait at this barrier.
    without: Option<Phase>,
    /// Workers merge the batch that is being committed into the next checkpoint, too.
    merges_sending: bool,
    /// The state after each entry of this epoch's log.
    history: Vec<State>,
    /// Proposals that may arrive once more, or late.
    delayed: Vec<Proposal>,
    volumes: Vec<Volume>,
    processes: Vec<Process>,
    /// The one worker whose volume was emptied or set back.
    harmed: Option<usize>,
    backups: Vec<Volume>,
    hidden: BTreeMap<String, Range<u64>>,
    /// The last batch that the target has from each worker. It recognizes no other, as a Kafka marker doesn't.
    markers: Vec<Option<Batch>>,
    /// A sink makes a step in one of this many turns.
    slowness: usize,
    /// The end of each worker's published output.
    output: Vec<u64>,
    /// The source has dropped its input before this position.
    confirmed: u64,
    /// The position from which each run has resumed.
    resumed: BTreeMap<u64, u64>,
    failover: Option<Failover>,
}

impl World {
    fn new(seed: u64, workers: usize, cores: u16, without: Option<Phase>) -> Self {
        let volumes = vec![Volume::default(); workers];
        let mut world = Self {
            random: Random(seed),
            cores,
            without,
            merges_sending: false,
            history: Vec::new(),
            delayed: Vec::new(),
            backups: volumes.clone(),
            volumes,
            processes: (0..workers).map(|_| Process::default()).collect(),
            harmed: None,
            hidden: BTreeMap::new(),
            markers: vec![None; workers],
            slowness: [2, 10, 60][(seed / 8 % 3) as usize],
            output: vec![0; workers],
            confirmed: 0,
            resumed: BTreeMap::new(),
            failover: None,
        };

        world.new_epoch();
        world
    }

    fn new_epoch(&mut self) {
        for worker in 0..self.volumes.len() {
            self.crash(worker);
        }
        self.history = vec![State::new(self.volumes.len())];
        self.delayed.clear();
        // A run that no volume has recorded has had no effect, and its number is used again.
        let last_run = self.volumes.iter().map(|volume| volume.last_run).max();
        self.resumed.retain(|run, _| Some(*run) <= last_run);
    }

    fn crash(&mut self, worker: usize) {
        self.volumes[worker].incarnation += 1;
        self.delayed.extend(std::mem::take(&mut self.processes[worker]).pending.pop_front());
    }

    fn apply(&mut self, proposal: Proposal) {
        let mut state = self.history[self.history.len() - 1].clone();
        state.apply(proposal);
        self.history.push(state);
    }

    fn propose(&mut self, worker: usize, command: Command) {
        let process = &mut self.processes[worker];
        if let Some(ticket) = process.ticket {
            process.pending.push_back(Proposal { worker: worker as u16, ticket, command });
        }
    }

    fn fault(&mut self, worker: usize) {
        match self.random.below(12) {
            0..=2 => self.crash(worker),
            3 => self.new_epoch(),
            4 => self.propose(worker, Command::Stop(StopReason::Shutdown)),
            5 => {
                self.propose(worker, Command::Abort(Cause::LinkLost(0)));
                self.processes[worker].ticket = None;
            }
            6..=8 if !self.delayed.is_empty() => {
                let proposal = self.delayed[self.random.below(self.delayed.len())].clone();
                self.apply(proposal);
            }
            9 | 10 => self.backups[worker] = self.volumes[worker].clone(),
            11 if self.volumes.len() > 1 && self.harmed.is_none_or(|harmed| harmed == worker) => {
                // The group refuses such a volume, so the operator begins a new epoch.
                self.harmed = Some(worker);
                self.volumes[worker] = if self.random.below(4) == 0 { Volume::default() } else { self.backups[worker].clone() };
                self.new_epoch();
            }
            _ => {}
        }
    }

    /// The worker delivers a proposal, or looks at the log and acts.
    fn act(&mut self, worker: usize) -> Checked {
        if self.random.below(self.slowness) == 0 {
            // The sink's thread may crash between a commit and its record of it.
            let is_noted = self.random.below(2) == 0;
            self.send(worker, is_noted)?;
        }

        let process = &mut self.processes[worker];
        if self.random.below(2) == 0 {
            if let Some(proposal) = process.pending.pop_front() {
                self.delayed.push(proposal.clone());
                self.apply(proposal);
            }
            return Ok(());
        }

        if process.end.is_some() {
            return Ok(());
        }

        let Some(ticket) = process.ticket else {
            self.join(worker);
            return Ok(());
        };

        if !process.is_cut_off {
            process.view = (process.view + self.random.below(self.history.len())).min(self.history.len() - 1);
        }

        let state = self.history[process.view].clone();
        if process.run == Some(state.run) && state.started_us.is_some() && state.complete == state.version() {
            if !self.write_record(worker, false) {
                return Ok(());
            }
            self.confirm(worker);
        }

        let process = &mut self.processes[worker];
        match state.step(worker, &ticket) {
            Step::Wait => {}
            Step::Superseded if process.lease != state.leases[worker] => process.end = Some(End::Replaced),
            Step::Superseded => return Err("a live process was superseded".to_owned()),
            Step::End(Outcome::Finished) => process.end = Some(End::Finished),
            Step::End(Outcome::Stopped(_) | Outcome::Aborted { .. }) => process.ticket = None,
            Step::End(other) => return Err(format!("unexpected outcome {other:?}")),
            Step::Work(phase) if process.reported.replace((phase, state.version())) != Some((phase, state.version())) => {
                self.work(worker, phase, &state)?;
            }
            Step::Work(_) => {}
        }

        Ok(())
    }

    fn join(&mut self, worker: usize) {
        self.download(worker);
        let volume = &self.volumes[worker];
        let process = &mut self.processes[worker];
        process.attempts += 1;

        let incarnation = process.lease.map_or(volume.incarnation, |lease| lease.number);
        process.ticket = Some(Ticket { incarnation, process: 0, attempt: process.attempts });
        process.reported = None;
        process.run = None;
        process.sending = None;
        process.waiting = None;

        let join = Join {
            cores: self.cores,
            vnodes: 256,
            last_run: volume.last_run,
            checkpoint: volume.manifest.clone(),
            ..Join::default()
        };
        self.propose(worker, Command::Join(Box::new(join)));
    }

    fn work(&mut self, worker: usize, phase: Phase, state: &State) -> Checked {
        let version = state.version();
        let hurries = self.without == Some(phase);
        if !self.write_record(worker, self.processes[worker].run.is_none()) {
            return Ok(());
        }

        let report = match phase {
            Phase::Join => return Err("no work is due between runs".to_owned()),
            Phase::Store => {
                if !self.store(worker, state)? {
                    require(self.harmed == Some(worker), "an intact volume lacks its part")?;
                    self.processes[worker].end = Some(End::StateLost);
                    return Ok(());
                }
                if hurries {
                    self.publish(worker)?;
                }
                Command::Stored { version }
            }
            Phase::Publish if state.started_us.is_some() => {
                let pieces = state.checkpoint.iter().flat_map(|checkpoint| checkpoint.parts[worker].pieces.clone()).collect();
                let process = &mut self.processes[worker];
                let slot = if process.sending.is_none() { &mut process.sending } else { &mut process.waiting };
                *slot = Some(Batch { version, pieces });
                while state.is_ending() && self.processes[worker].sending.is_some() {
                    self.send(worker, true)?;
                }
                Command::Published { version, next_cut: 0 }
            }
            Phase::Publish => {
                self.publish(worker)?;
                if hurries {
                    self.hidden.clear();
                }
                Command::Published { version, next_cut: 0 }
            }
            Phase::Restore => {
                self.hidden.clear();
                self.volumes[worker].parts.retain(|part, _| *part <= version);
                if hurries {
                    self.prepare(worker, state);
                }
                Command::Restored { now_us: 0, digests: Vec::new() }
            }
            Phase::Run => {
                let prepared = self.prepare(worker, state);
                if hurries {
                    // The first report stands for all.
                    for other in (0..self.volumes.len()).filter(|other| *other != worker) {
                        self.propose(other, self.report(other, state).0);
                    }
                }
                prepared
            }
        };

        self.propose(worker, report);
        Ok(())
    }

    /// Returns whether the volume has the worker's part.
    fn store(&mut self, worker: usize, state: &State) -> Checked<bool> {
        let cores = self.volumes.len() * usize::from(self.cores);
        let volume = &mut self.volumes[worker];
        let process = &mut self.processes[worker];
        let is_start = process.run.replace(state.run).is_none();
        let own = (is_start && self.without == Some(Phase::Join)).then(|| volume.manifest.clone());
        let checkpoint = own.unwrap_or_else(|| state.checkpoint.clone());
        process.position = match checkpoint.as_ref().map(|checkpoint| checkpoint.parts[worker].cores[0]) {
            None => 0,
            Some(core) => match volume.parts.get(&core.version).filter(|(run, _)| Some(*run) == core.checksum) {
                Some((_, position)) => *position,
                None => return Ok(false),
            },
        };

        if is_start {
            require(state.run > volume.last_run, "a run number is used again")?;
            require(process.position >= self.confirmed, "input is gone that the run needs")?;
            require(
                *self.resumed.entry(state.run).or_insert(process.position) == process.position,
                "workers resume differently",
            )?;
            let owners: BTreeSet<_> = state.owners.iter().map(|owner| usize::from(*owner)).collect();
            require(state.owners.len() == 256 && owners.into_iter().eq(0..cores), "a vnode or a core is unassigned")?;
        }

        let key = |checkpoint: &Option<Checkpoint>| checkpoint.as_ref().map(|checkpoint| (checkpoint.run, checkpoint.version));
        volume.is_published &= key(&volume.manifest) == key(&checkpoint);
        volume.last_run = state.run;
        volume.manifest = checkpoint;
        Ok(true)
    }

    /// Publishes all that the volume's manifest names.
    fn publish(&mut self, worker: usize) -> Checked {
        let volume = &self.volumes[worker];
        let Some(mut manifest) = volume.manifest.clone().filter(|_| !volume.is_published) else { return Ok(()) };
        let Part { sending, pieces, .. } = manifest.parts.swap_remove(worker);
        for batch in sending.into_iter().chain([Batch { version: manifest.version, pieces }]) {
            self.commit(worker, batch)?;
        }
        self.volumes[worker].is_published = true;
        Ok(())
    }

    /// Commits the first batch of the worker's queue.
    fn send(&mut self, worker: usize, is_noted: bool) -> Checked {
        let Some(batch) = self.processes[worker].sending.clone() else { return Ok(()) };
        // The target is not fenced here: what a zombie still has to send was committed, and is recognized.
        if is_noted && self.write_record(worker, false) {
            let volume = &mut self.volumes[worker];
            let process = &mut self.processes[worker];
            volume.is_published |= volume.manifest.as_ref().is_some_and(|manifest| manifest.version == batch.version);
            process.sending = process.waiting.take();
        }

        self.commit(worker, batch)
    }

    fn commit(&mut self, worker: usize, batch: Batch) -> Checked {
        if let Some(known) = self.markers[worker].as_ref().filter(|known| known.version >= batch.version) {
            return require(known.version > batch.version || *known == batch, "a version is published with other pieces");
        }

        for piece in batch.pieces.iter().flat_map(|(_, pieces)| pieces) {
            let rows = self.hidden.remove(piece).ok_or("a piece that a checkpoint names was deleted or published")?;
            require(std::mem::replace(&mut self.output[worker], rows.end) == rows.start, "output is repeated or lost")?;
        }
        self.markers[worker] = Some(batch);
        Ok(())
    }

    /// What follows a complete checkpoint.
    fn confirm(&mut self, worker: usize) {
        let volume = &mut self.volumes[worker];
        let version = volume.manifest.as_ref().map_or(0, |manifest| manifest.version);
        volume.parts.retain(|part, _| *part >= version);
        self.confirmed = self.confirmed.max(self.processes[worker].position);
    }

    /// A worker's report of the next checkpoint, its piece and the piece's rows. Aligned marks give all workers the same cut.
    fn report(&self, worker: usize, state: &State) -> (Command, String, Range<u64>) {
        let run = state.run;
        let version = state.version() + 1;
        let start = self.processes[worker].position;
        let end = (start + 1 + (run + version) % 2).min(INPUT);
        let piece = format!("{worker}-{run}-{version}");
        let cores = vec![CorePart { version, checksum: Some(run) }; self.cores.into()];
        let part = Part { cores, pieces: vec![("out".to_owned(), vec![piece.clone()])], ..Part::default() };
        let ending = if end == INPUT { Some(Ending::Finished) } else { state.stop.as_ref().map(|_| Ending::Stopped) };

        // A stop reaches all cores at the same cut.
        let ending = ending.filter(|ending| *ending == Ending::Finished || self.stops_at(state));
        (Command::Prepared { version, part, time_us: 0, ending, withheld: Vec::new() }, piece, start..end)
    }

    /// Whether the stop was known when the previous checkpoint completed.
    fn stops_at(&self, state: &State) -> bool {
        let is_same = |other: &&State| (other.run, other.phase, other.version()) == (state.run, Phase::Run, state.version());
        self.history.iter().find(is_same).is_some_and(|first| first.stop.is_some())
    }

    fn prepare(&mut self, worker: usize, state: &State) -> Command {
        let (mut report, piece, rows) = self.report(worker, state);
        if let Command::Prepared { part, .. } = &mut report {
            let process = &mut self.processes[worker];
            let merged = process.sending.take_if(|_| self.merges_sending).into_iter().chain(process.waiting.take());
            part.pieces.splice(..0, merged.flat_map(|batch| batch.pieces));
            part.sending.clone_from(&process.sending);
        }

        let part = (state.run, rows.end);
        if self.volumes[worker].parts.insert(state.version() + 1, part) != Some(part) {
            self.hidden.insert(piece, rows);
        }

        report
    }

    fn run(mut self) -> Checked<End> {
        let workers = self.volumes.len();
        let calm = workers * (2 + self.random.below(30));
        for step in 0..(FAULTY_STEPS + QUIET_STEPS) * workers {
            let worker = self.random.below(workers);
            if step < FAULTY_STEPS * workers && self.random.below(calm) == 0 {
                self.fault(worker);
            } else {
                self.act(worker)?;
            }

            if self.processes.iter().all(|process| process.end == Some(End::Finished)) {
                return require(self.output.iter().all(|end| *end == INPUT), "output is missing").map(|()| End::Finished);
            }
            if self.processes.iter().any(|process| process.end == Some(End::StateLost)) {
                return Ok(End::StateLost);
            }
        }

        Err("the job does not finish".to_owned())
    }
}

fn simulate(seed: u64, without: Option<Phase>) -> Checked<End> {
    World::new(seed, 1 + seed as usize % 4, 1 + (seed / 4 % 2) as u16, without).run()
}

#[test]
fn output_is_exactly_once_whatever_fails() {
    let only = std::env::var("TIDERACE_SEED").ok().and_then(|seed| seed.parse().ok());
    let hundreds = tiderace_testing::rounds(6, 30);
    let seeds = only.map_or(0..hundreds as u64 * 100, |seed| seed..seed + 1);
    let ends: Vec<End> =
        seeds.map(|seed| simulate(seed, None).unwrap_or_else(|why| panic!("TIDERACE_SEED={seed}: {why}"))).collect();
    let finished = ends.iter().filter(|end| **end == End::Finished).count();
    assert!(
        only.is_some() || (hundreds * 50..hundreds * 295 / 3).contains(&finished),
        "{finished} finished, the others lost a volume"
    );
}

#[test]
fn each_barrier_is_needed() {
    for phase in [Phase::Join, Phase::Store, Phase::Publish, Phase::Restore, Phase::Run] {
        let is_wrong = |seed| simulate(seed, Some(phase)).is_err_and(|why| why != "the job does not finish");
        assert!((0..20_000).any(is_wrong), "nothing goes wrong without the barrier after {phase:?}");
    }
}

#[test]
fn a_batch_whose_commit_has_begun_must_keep_its_version() {
    let is_wrong = |seed| World { merges_sending: true, ..World::new(seed, 1, 1, None) }.run().is_err();
    assert!((0..1000).any(is_wrong));
}

#[test]
fn the_largest_job_finishes() {
    let ends =
        (0..4).map(|seed| World::new(seed, crate::WORKERS_MAX, 8, None).run().unwrap_or_else(|why| panic!("{seed}: {why}")));
    assert!(ends.collect::<Vec<_>>().contains(&End::Finished));
}

/// The outcome for worker 0 after two workers have joined.
fn refusal(first: Join, second: Join) -> Option<Outcome> {
    let mut state = State::new(2);
    for (worker, join) in [(0, first), (1, second)] {
        state.apply(Proposal { worker, ticket: Ticket::default(), command: Command::Join(Box::new(join)) });
    }
    state.members.remove(0).outcome
}

#[test]
fn workers_that_do_not_belong_together_start_no_run() {
    let join = || Join { cores: 1, vnodes: 2, ..Join::default() };
    let holding = |job: &str| {
        let parts = vec![Part { cores: vec![CorePart { version: 1, checksum: None }], ..Part::default() }; 2];
        let job = job.to_owned();
        let definition = String::new();
        let checkpoint =
            Checkpoint { job, definition, run: 1, version: 1, time_us: 0, finished: false, owners: vec![0, 1], parts };
        Join { checkpoint: Some(checkpoint), ..join() }
    };
    assert_eq!(refusal(holding("a"), join()), None);
    assert_eq!(refusal(join(), Join { expects_checkpoint: true, ..join() }), Some(Outcome::StateLost));

    for (first, second, expected) in [
        (join(), Join { build: "other".to_owned(), ..join() }, "worker 1 has build other"),
        (join(), Join { plan: "other".to_owned(), ..join() }, "worker 1 has plan other"),
        (join(), Join { cores: 2, ..join() }, "worker 1 has core count 2"),
        (holding("a"), holding("b"), "different jobs"),
        (Join { cores: 2, ..holding("a") }, Join { cores: 2, ..join() }, "a different number"),
    ] {
        let outcome = refusal(first, second);
        assert!(matches!(&outcome, Some(Outcome::Mismatch(text)) if text.contains(expected)), "{outcome:?}");
    }
}

#[test]
fn a_volume_that_repeats_an_incarnation_is_superseded() {
    let mut state = State::new(2);
    let first = Ticket { incarnation: 3, process: 1, attempt: 1 };
    let second = Ticket { process: 2, attempt: 5, ..first };
    for ticket in [first, second] {
        state.apply(Proposal { worker: 0, ticket, command: Command::Join(Box::default()) });
    }
    assert_eq!((state.step(0, &first), state.step(0, &second)), (Step::Wait, Step::Superseded));
}
