//! The replicated state, and its transitions.
//!
//! ```text
//! Join ─▶ Store ─▶ Publish ─▶ Restore ─▶ Run ─▶ Store ─▶ Publish ─▶ Run ─▶ …
//!  ▲      └─────── start of a run ─────┘       └── each checkpoint ──┘
//!  └── the run finishes, stops or is aborted
//! ```
//! Each phase is a barrier: it ends when all workers have reported.

use std::collections::BTreeMap;

use crate::{Cause, Checkpoint, Command, Ending, Join, Lease, Part, Proposal, StopReason, Ticket, WithheldRows};

crate::replicated! {
    /// What the workers of a job agree on.
    #[non_exhaustive]
    pub struct State {
        /// How many proposals were applied, including ignored ones.
        pub applied: u64,
        /// The current barrier.
        pub phase: Phase,
        /// By ordinal.
        pub members: Vec<Member>,
        /// The job's unique ID; empty before the first run.
        pub job: String,
        /// The number of the current or last run.
        pub run: u64,
        /// The core that owns each vnode. Cores are numbered across the job, worker by worker.
        pub owners: Vec<u16>,
        /// The newest committed checkpoint.
        pub checkpoint: Option<Checkpoint>,
        /// The newest checkpoint of each other revision of the job, by folder name.
        pub revisions: Vec<(String, Checkpoint)>,
        /// The newest checkpoint that all workers have stored, and whose output they have queued or published.
        pub complete: u64,
        /// The earliest epoch for the checkpoint after it.
        pub next_cut: u64,
        /// The earliest epoch for the checkpoint after that one, which is late.
        pub postponed_cut: u64,
        /// The clock of worker 0 when it joined this run, µs since 1970: "now" for connectors.
        pub joined_us: i64,
        /// When the first epoch of this run began, µs since 1970; `None` unless rows flow.
        pub started_us: Option<i64>,
        /// Why this run is stopping.
        pub stop: Option<StopReason>,
        /// How the last run ended.
        pub last_outcome: Option<Outcome>,
        /// Who runs each worker. All are `None` in a job without failover.
        pub leases: Vec<Option<Lease>>,
        /// A run of this group has completed a checkpoint.
        pub has_checkpointed: bool,
        definition: String,
        reopens_finished: bool,
    }

    /// A barrier.
    #[derive(Copy)]
    pub enum Phase {
        /// There is no run.
        Join,
        /// Workers write the manifest to their volumes.
        Store,
        /// Workers queue the checkpoint's output. At the start and the end of a run they wait until it is published.
        Publish,
        /// Workers delete uncommitted output, open their nodes and connect.
        Restore,
        /// Workers prepare the next checkpoint.
        Run,
    }

    /// A worker.
    #[derive(Default)]
    #[non_exhaustive]
    pub struct Member {
        /// Its newest ticket.
        pub ticket: Option<Ticket>,
        /// It has reached the current barrier.
        pub has_reported: bool,
        /// How the run of that ticket ended.
        pub outcome: Option<Outcome>,
        /// It has seen the outcome.
        pub has_left: bool,
        join: Option<Box<Join>>,
        part: Part,
        time_us: i64,
        ending: Option<Ending>,
        digests: Vec<(String, u64)>,
        withheld: Vec<WithheldRows>,
    }

    /// How a run ended, or why it didn't start.
    pub enum Outcome {
        /// All input was read, and all output published.
        Finished,
        /// It was stopped, and all rows that were read are published.
        Stopped(StopReason),
        /// A worker aborted it.
        Aborted {
            /// The worker.
            worker: u16,
            /// Why.
            cause: Cause,
        },
        /// The workers don't belong together; the text says how they differ.
        Mismatch(String),
        /// No volume has a checkpoint, although the job had one.
        StateLost,
        /// The workers see different input.
        InputDiffers {
            /// The node that reads it.
            node: String,
            /// A worker that differs from worker 0.
            worker: u16,
        },
        /// All input was read, but these rows of the result cannot be computed.
        RowsFailed(WithheldRows),
    }
}

/// What a worker has to do next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step<'a> {
    /// Wait for its own proposal to be applied, or for the other workers.
    Wait,
    /// Do the work of this phase, and report it.
    Work(Phase),
    /// Its run is over.
    End(&'a Outcome),
    /// The log knows a later process of this worker: its lease has moved, or its volume was set back or is in use twice.
    Superseded,
}

/// Gives each core a contiguous range of vnodes.
#[must_use]
pub fn even_owners(vnodes: u32, cores: usize) -> Vec<u16> {
    (0..u64::from(vnodes)).map(|vnode| (vnode * cores as u64 / u64::from(vnodes)) as u16).collect()
}

impl State {
    /// The state of a new group.
    #[must_use]
    pub fn new(workers: usize) -> Self {
        Self {
            applied: 0,
            phase: Phase::Join,
            members: vec![Member::default(); workers],
            job: String::new(),
            run: 0,
            owners: Vec::new(),
            checkpoint: None,
            revisions: Vec::new(),
            complete: 0,
            next_cut: 0,
            postponed_cut: 0,
            joined_us: 0,
            started_us: None,
            stop: None,
            last_outcome: None,
            leases: vec![None; workers],
            has_checkpointed: false,
            definition: String::new(),
            reopens_finished: false,
        }
    }

    /// The version of the newest committed checkpoint; 0 if there is none.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.checkpoint.as_ref().map_or(0, |checkpoint| checkpoint.version)
    }

    /// Whether an earlier run has read all input, so that only its output may be left to publish.
    #[must_use]
    pub fn had_finished(&self) -> bool {
        !self.reopens_finished && self.checkpoint.as_ref().is_some_and(|checkpoint| checkpoint.finished)
    }

    /// The workers that haven't reached the current barrier.
    pub fn awaited(&self) -> impl Iterator<Item = usize> {
        self.members.iter().enumerate().filter(|(_, member)| !member.has_reported).map(|(worker, _)| worker)
    }

    /// Whether the job waits for a worker: it has no run, or is in the middle of a start or a checkpoint.
    #[must_use]
    pub fn is_waiting(&self) -> bool {
        self.phase != Phase::Run || self.waiting_count() > 0
    }

    /// How many workers wait at the current barrier. Those whose cores have ended report each checkpoint before it is due, and
    /// don't count.
    #[must_use]
    pub fn waiting_count(&self) -> usize {
        self.members.iter().filter(|member| member.has_reported && (self.phase != Phase::Run || member.ending.is_none())).count()
    }

    /// Whether all workers have seen the end of the last run, so that the log is no longer needed to tell them.
    #[must_use]
    pub fn is_end_known(&self) -> bool {
        self.members.iter().all(|member| member.outcome.is_none() || member.has_left)
    }

    /// Whether the newest checkpoint is the run's last, as the cores of all workers have ended.
    #[must_use]
    pub fn is_ending(&self) -> bool {
        self.ended().is_some()
    }

    /// What the holder of a ticket has to do next.
    #[must_use]
    pub fn step(&self, worker: usize, ticket: &Ticket) -> Step<'_> {
        let Some(member) = self.members.get(worker) else { return Step::Superseded };
        match (&member.ticket, &member.outcome) {
            _ if ticket.incarnation < self.lease_number(worker) => Step::Superseded,
            (None, _) => Step::Wait,
            (Some(known), _) if ticket.follows(known) => Step::Wait,
            (Some(known), _) if known != ticket => Step::Superseded,
            (_, Some(outcome)) => Step::End(outcome),
            _ if member.has_reported || self.stored_parts().any(|part| part.awaited().is_some()) => Step::Wait,
            _ => Step::Work(self.phase),
        }
    }

    /// The hashes of the [reduced](Part::reduce) parts that the start of this run awaits from `worker`.
    pub fn awaited_parts(&self, worker: usize) -> impl Iterator<Item = u64> {
        self.stored_parts().filter_map(Part::awaited).filter(move |of| usize::from(of.sender) == worker).map(|of| of.hash)
    }

    fn stored_parts(&self) -> impl Iterator<Item = &Part> {
        self.checkpoint.iter().chain(self.revisions.iter().map(|(_, checkpoint)| checkpoint)).flat_map(|of| &of.parts)
    }

    /// The worker that has last reported the latest time.
    #[must_use]
    pub fn latest_clock(&self) -> usize {
        (0..self.members.len()).max_by_key(|at| self.members[*at].time_us).unwrap_or(0)
    }

    /// How far apart the times are that the workers have last reported, µs.
    #[must_use]
    pub fn clock_spread_us(&self) -> i64 {
        let times = || self.members.iter().map(|member| member.time_us);
        times().max().zip(times().min()).map_or(0, |(latest, earliest)| latest.saturating_sub(earliest))
    }

    /// Applies a proposal. One that is outdated or repeated changes nothing but [`Self::applied`].
    pub fn apply(&mut self, Proposal { worker, ticket, command }: Proposal) {
        self.applied += 1;
        let at = usize::from(worker);
        let phase = self.phase;
        let version = self.version();
        let Some(member) = self.members.get_mut(at) else { return };
        if let Command::Assign(lease) = command {
            return self.assign(worker, lease);
        }

        if let Command::Join(join) = command {
            let is_holder = self.leases[at].is_none_or(|lease| lease.number == ticket.incarnation);
            if is_holder && member.ticket.is_none_or(|known| ticket.follows(&known)) {
                self.join(worker, ticket, join);
            }
            return;
        }

        if member.ticket != Some(ticket) {
            return;
        }

        if member.outcome.is_some() {
            member.has_left |= command == Command::Leave;
            return;
        }

        match (phase, command) {
            (Phase::Store, Command::Stored { version: stored }) if stored == version => {}
            (Phase::Publish, Command::Published { version: published, next_cut }) if published == version => {
                self.next_cut = self.next_cut.max(next_cut);
            }
            (Phase::Restore, Command::Restored { now_us, digests }) => {
                member.time_us = now_us;
                member.digests = digests;
            }
            (Phase::Run, Command::Prepared { version: prepared, part, time_us, ending, withheld }) if prepared == version + 1 => {
                member.part = part;
                member.time_us = time_us;
                member.ending = ending;
                member.withheld = withheld;
            }
            (Phase::Run, Command::Pieces(pieces)) if member.part.awaited().is_some() => member.part.fill(&pieces),
            (Phase::Store, Command::Pieces(pieces)) => {
                let stored = self.checkpoint.iter_mut().chain(self.revisions.iter_mut().map(|(_, checkpoint)| checkpoint));
                for part in stored.flat_map(|checkpoint| &mut checkpoint.parts) {
                    part.fill(&pieces);
                }
                return;
            }
            (Phase::Run | Phase::Store, Command::Postpone { version: late, epoch }) if late == self.complete + 1 => {
                self.postponed_cut = self.postponed_cut.max(epoch);
                return;
            }
            (Phase::Run, Command::Drained(ending)) => member.ending = Some(ending),
            (Phase::Store | Phase::Publish | Phase::Restore | Phase::Run, Command::Stop(reason)) => {
                // An order outranks a shutdown: nobody should wait for the next run.
                if !matches!(self.stop, Some(StopReason::Order(_))) {
                    self.stop = Some(reason);
                }
                return;
            }
            (_, Command::Abort(cause)) => return self.abort(worker, cause),
            (_, Command::Leave) => {
                self.abort(worker, Cause::Left);
                self.members[at].has_left = true;
                return;
            }
            _ => return,
        }

        self.members[at].has_reported = self.members[at].part.awaited().is_none();
        if self.awaited().next().is_none() {
            self.advance();
        }
    }

    fn assign(&mut self, worker: u16, lease: Lease) {
        let at = usize::from(worker);
        if lease.number != self.lease_number(at) + 1 {
            return;
        }

        if self.phase != Phase::Join {
            let has_moved = self.leases[at].is_some_and(|before| before.worker != lease.worker);
            self.end(Outcome::Aborted { worker, cause: if has_moved { Cause::Moved(lease.worker) } else { Cause::Restarted } });
        }
        self.members[at] = Member::default();
        self.leases[at] = Some(lease);
    }

    fn join(&mut self, worker: u16, ticket: Ticket, join: Box<Join>) {
        if self.phase != Phase::Join {
            self.end(Outcome::Aborted { worker, cause: Cause::Restarted });
        }

        let member = &mut self.members[usize::from(worker)];
        *member = Member { ticket: Some(ticket), ..Member::default() };

        // The other workers of a finished job don't join again.
        if self.last_outcome == Some(Outcome::Finished) {
            member.outcome = Some(Outcome::Finished);
            return;
        }

        member.join = Some(join);
        member.has_reported = true;
        if self.awaited().next().is_none() {
            self.advance();
        }
    }

    /// Ends the run, or withdraws a worker that waits for one.
    fn abort(&mut self, worker: u16, cause: Cause) {
        let outcome = Outcome::Aborted { worker, cause };
        if self.phase == Phase::Join {
            let member = &mut self.members[usize::from(worker)];
            *member = Member { ticket: member.ticket, outcome: Some(outcome), ..Member::default() };
        } else {
            self.end(outcome);
        }
    }

    fn end(&mut self, outcome: Outcome) {
        for member in &mut self.members {
            *member = Member { ticket: member.ticket, outcome: Some(outcome.clone()), ..Member::default() };
        }

        // What was not yet complete comes again with the next joins.
        let is_whole = |checkpoint: &Checkpoint| checkpoint.parts.iter().all(|part| part.awaited().is_none());
        self.checkpoint.take_if(|checkpoint| !is_whole(checkpoint));
        self.revisions.retain(|(_, checkpoint)| is_whole(checkpoint));
        self.phase = Phase::Join;
        self.started_us = None;
        self.stop = None;
        self.last_outcome = Some(outcome);
    }

    /// Passes the current barrier.
    fn advance(&mut self) {
        let next = match self.phase {
            Phase::Join => self.begin_run(),
            Phase::Store => Ok(Phase::Publish),
            Phase::Publish => self.complete_checkpoint(),
            Phase::Restore => self.start_rows(),
            Phase::Run => self.commit(),
        };

        match next {
            Ok(phase) => {
                self.phase = phase;
                for member in &mut self.members {
                    member.has_reported = false;
                }
            }
            Err(outcome) => self.end(outcome),
        }
    }

    fn begin_run(&mut self) -> Result<Phase, Outcome> {
        let joins: Vec<Join> = self.members.iter_mut().filter_map(|member| member.join.take()).map(|join| *join).collect();
        let first = &joins[0];
        check_alike(&joins)?;

        let checkpoints = || joins.iter().filter_map(|join| join.checkpoint.as_ref()).chain(&self.checkpoint);
        let newest = checkpoints().max_by_key(|checkpoint| (checkpoint.run, checkpoint.version)).cloned();
        let cores = joins.len() * usize::from(first.cores);
        match &newest {
            Some(newest) => {
                if checkpoints().any(|checkpoint| checkpoint.job != newest.job) {
                    return Err(Outcome::Mismatch("the workers' volumes hold checkpoints of different jobs".to_owned()));
                }

                let fits = newest.parts.len() == joins.len()
                    && newest.parts.iter().all(|part| part.cores.len() == usize::from(first.cores))
                    && newest.owners.len() == first.vnodes as usize
                    && newest.owners.iter().all(|owner| usize::from(*owner) < cores);
                if !fits {
                    return Err(Outcome::Mismatch(
                        "the checkpoint has a different number of workers, cores or vnodes".to_owned(),
                    ));
                }

                self.owners.clone_from(&newest.owners);
                self.job.clone_from(&newest.job);
            }
            None if joins.iter().any(|join| join.expects_checkpoint) => return Err(Outcome::StateLost),
            None => {
                if self.owners.len() != first.vnodes as usize || self.owners.iter().any(|owner| usize::from(*owner) >= cores) {
                    self.owners = even_owners(first.vnodes, cores);
                }
                self.job.clone_from(&first.job);
            }
        }

        let runs = joins.iter().map(|join| join.last_run).chain(newest.iter().map(|checkpoint| checkpoint.run));
        self.run = runs.fold(self.run, u64::max) + 1;
        self.checkpoint = newest;
        self.revisions = newest_by_revision(&joins);
        self.definition.clone_from(&first.definition);

        self.joined_us = first.now_us;
        // A worker that has restarted since this start's first checkpoint knows that the end is the start's own.
        self.reopens_finished = joins.iter().all(|join| join.reopens_finished);
        self.next_cut = 0;
        self.postponed_cut = 0;
        Ok(Phase::Store)
    }

    fn complete_checkpoint(&mut self) -> Result<Phase, Outcome> {
        self.complete = self.version();
        self.next_cut = self.next_cut.max(self.postponed_cut);
        if self.started_us.is_none() {
            return Ok(Phase::Restore);
        }
        self.has_checkpointed = true;
        self.ended().map_or(Ok(Phase::Run), Err)
    }

    fn start_rows(&mut self) -> Result<Phase, Outcome> {
        if self.had_finished() {
            return Err(Outcome::Finished);
        }

        let expected = &self.members[0].digests;
        for (worker, member) in (0..).zip(&self.members) {
            let mut all = expected.iter().chain(&member.digests);
            if let Some((node, _)) = all.find(|digest| !expected.contains(digest) || !member.digests.contains(digest)) {
                return Err(Outcome::InputDiffers { node: node.clone(), worker });
            }
        }

        self.started_us = self.members.iter().map(|member| member.time_us).max();
        Ok(Phase::Run)
    }

    fn commit(&mut self) -> Result<Phase, Outcome> {
        let ended = self.ended();
        if self.members.iter().all(|member| member.part.cores.is_empty()) {
            // A job without checkpoints has drained.
            return ended.map_or(Ok(Phase::Run), Err);
        }

        if ended == Some(Outcome::Finished)
            && let Some(rows) = self.withheld()
        {
            return Err(Outcome::RowsFailed(rows));
        }

        let times = self.members.iter().map(|member| member.time_us);
        let time_us = times.chain(self.checkpoint.iter().map(|checkpoint| checkpoint.time_us)).max().unwrap_or(i64::MIN);
        self.checkpoint = Some(Checkpoint {
            job: self.job.clone(),
            definition: self.definition.clone(),
            run: self.run,
            version: self.version() + 1,
            time_us,
            finished: ended == Some(Outcome::Finished),
            owners: self.owners.clone(),
            parts: Part::gather(self.members.iter_mut().map(|member| std::mem::take(&mut member.part)).collect()),
        });

        Ok(Phase::Store)
    }

    /// The first node's rows that no worker has retracted.
    fn withheld(&self) -> Option<WithheldRows> {
        let mut sums = BTreeMap::new();
        for rows in self.members.iter().flat_map(|member| &member.withheld) {
            let sum = sums.entry(&rows.node).or_insert_with(|| WithheldRows { count: 0, ..rows.clone() });
            sum.count = sum.count.saturating_add(rows.count);
        }
        sums.into_values().find(|rows| rows.count > 0)
    }

    /// The outcome, once the cores of all workers have ended.
    fn ended(&self) -> Option<Outcome> {
        let endings: Vec<Ending> = self.members.iter().map(|member| member.ending).collect::<Option<_>>()?;
        Some(if endings.iter().all(|ending| *ending == Ending::Finished) {
            Outcome::Finished
        } else {
            Outcome::Stopped(self.stop.clone().unwrap_or(StopReason::Shutdown))
        })
    }
}

/// Refuses workers that would not compute the same thing.
fn check_alike(joins: &[Join]) -> Result<(), Outcome> {
    let traits = |join: &Join| {
        [
            ("build", join.build.clone()),
            ("core count", join.cores.to_string()),
            ("maxParallelism", join.vnodes.to_string()),
            ("job definition", join.definition.clone()),
            ("plan", join.plan.clone()),
        ]
    };

    let expected = traits(&joins[0]);
    for (worker, join) in joins.iter().enumerate() {
        if let Some(((name, found), (_, expected))) =
            traits(join).iter().zip(&expected).find(|(found, expected)| found != expected)
        {
            return Err(Outcome::Mismatch(format!("worker {worker} has {name} {found}, but worker 0 has {expected}")));
        }
    }

    Ok(())
}

fn newest_by_revision(joins: &[Join]) -> Vec<(String, Checkpoint)> {
    let mut newest = BTreeMap::<&String, &Checkpoint>::new();
    for (name, checkpoint) in joins.iter().flat_map(|join| &join.revisions) {
        let known = newest.entry(name).or_insert(checkpoint);
        if checkpoint.is_newer_than(known) {
            *known = checkpoint;
        }
    }
    newest.into_iter().map(|(name, checkpoint)| (name.clone(), checkpoint.clone())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::CorePart;

    fn report(state: &mut State, command: impl Fn(usize) -> Command) {
        for at in 0..2 {
            state.apply(Proposal { worker: at as u16, ticket: Ticket::default(), command: command(at) });
        }
    }

    /// The state after two workers have prepared their first checkpoint, and withhold these numbers of rows.
    fn prepared(ending: Option<Ending>, counts: [i64; 2]) -> State {
        let mut state = State::new(2);
        report(&mut state, |_| Command::Join(Box::new(Join { cores: 1, vnodes: 2, ..Join::default() })));
        report(&mut state, |_| Command::Stored { version: 0 });
        report(&mut state, |_| Command::Published { version: 0, next_cut: 0 });
        report(&mut state, |_| Command::Restored { now_us: 0, digests: Vec::new() });

        report(&mut state, |at| Command::Prepared {
            version: 1,
            part: Part { cores: vec![CorePart { version: 1, checksum: None }], ..Part::default() },
            time_us: 0,
            ending,
            withheld: vec![WithheldRows { node: "ratio".to_owned(), count: counts[at], code: 2002 }],
        });

        state
    }

    #[test]
    fn a_cut_is_postponed_only_until_the_checkpoint_before_it_is_complete() {
        let mut state = prepared(None, [0, 0]);
        report(&mut state, |at| Command::Postpone { version: 1, epoch: [30, 25][at] });
        assert_eq!((state.postponed_cut, state.next_cut, state.awaited().count()), (30, 0, 2));
        report(&mut state, |_| Command::Stored { version: 1 });
        report(&mut state, |_| Command::Published { version: 1, next_cut: 20 });
        report(&mut state, |_| Command::Postpone { version: 1, epoch: 40 });
        assert_eq!((state.complete, state.next_cut, state.postponed_cut), (1, 30, 30));
    }

    #[test]
    fn a_worker_whose_cores_have_ended_does_not_wait_for_the_next_checkpoint() {
        let mut state = prepared(None, [0, 0]);
        report(&mut state, |_| Command::Stored { version: 1 });
        report(&mut state, |_| Command::Published { version: 1, next_cut: 0 });
        for (ending, is_waiting) in [(Some(Ending::Finished), false), (None, true)] {
            let command = Command::Prepared { version: 2, part: Part::default(), time_us: 0, ending, withheld: Vec::new() };
            state.apply(Proposal { worker: 0, ticket: Ticket::default(), command });
            assert_eq!(state.is_waiting(), is_waiting);
        }
    }

    #[test]
    fn a_finished_job_is_reopened_only_if_every_worker_would_do_so() {
        for (reopens, had_finished) in [([true, true], false), ([true, false], true), ([false, true], true)] {
            let checkpoint = prepared(Some(Ending::Finished), [0, 0]).checkpoint;
            let join = Join { cores: 1, vnodes: 2, checkpoint, ..Join::default() };
            let mut state = State::new(2);
            report(&mut state, |at| Command::Join(Box::new(Join { reopens_finished: reopens[at], ..join.clone() })));
            assert_eq!((state.phase, state.had_finished()), (Phase::Store, had_finished), "{reopens:?}");
        }
    }

    #[test]
    fn the_last_checkpoint_is_committed_only_if_every_withheld_row_was_retracted_by_some_worker() {
        assert_eq!(prepared(Some(Ending::Finished), [3, -3]).version(), 1);
        let failed = prepared(Some(Ending::Finished), [3, -2]);
        assert_eq!(failed.version(), 0);
        assert!(matches!(failed.last_outcome, Some(Outcome::RowsFailed(WithheldRows { count: 1, .. }))));
    }
}
