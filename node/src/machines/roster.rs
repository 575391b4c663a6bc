//! What the workers of a job on plain machines tell each other: who runs where, who is missed, and which start they have agreed on.
//! Two rosters merge to the same in any order.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use tiderace_cluster::is_quorum;
use tiderace_protocol::WORKERS_MAX;

/// An epoch is a multiple of this plus the ordinal of the worker that has proposed it, so that no two starts have the same.
const EPOCH_STEP: u64 = 100;

/// One worker.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Member {
    /// The highest counts. Only the worker itself raises it.
    pub version: u64,
    pub host: String,
    /// The hash of its job and its program.
    pub definition: String,
    /// The workers that it has not reached for a long time.
    pub missed: BTreeSet<usize>,
}

/// A start of the job.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Agreement {
    pub epoch: u64,
    pub definition: String,
    pub workers: usize,
    /// The workers and donors that it doesn't wait for, and that get no vnodes.
    pub absent: BTreeSet<usize>,
    /// The epoch in which its start order was first given.
    pub ordered_in: u64,
    /// The order only moves vnodes, or follows the tables of a copied database.
    pub is_rebalance: bool,
    /// How many workers' volumes may hold the state that the order starts from.
    #[serde(default)]
    pub previous_workers: usize,
}

/// The newest start that has had a checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Checkpointed {
    pub epoch: u64,
    pub workers: usize,
    pub has_failover: bool,
    pub has_finished: bool,
}

/// What one worker was started with.
#[derive(Clone, Debug)]
pub(super) struct Own {
    pub ordinal: usize,
    pub workers: usize,
    pub host: String,
    pub definition: String,
    /// It is to start from a savepoint, which needs all workers.
    pub restores: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Roster {
    /// By ordinal. Those that a rescale has removed stay, as their volumes may be needed.
    pub members: BTreeMap<usize, Member>,
    pub agreement: Option<Agreement>,
    /// Once it is set, no start may begin empty unasked.
    pub checkpointed: Option<Checkpointed>,
}

impl Agreement {
    /// The number of workers, with the donors.
    pub fn pods(&self) -> usize {
        self.workers.max(self.previous_workers)
    }
}

impl Roster {
    pub fn merge(&mut self, other: Self) {
        for (ordinal, member) in other.members.into_iter().filter(|(ordinal, _)| *ordinal < WORKERS_MAX) {
            if self.members.get(&ordinal).is_none_or(|known| *known < member) {
                self.members.insert(ordinal, member);
            }
        }
        self.agreement = self.agreement.take().max(other.agreement);
        self.checkpointed = self.checkpointed.max(other.checkpointed);
    }

    /// Replaces what is known of a worker, unless it is current.
    pub fn announce(&mut self, own: &Own, missed: BTreeSet<usize>) {
        let known = self.members.get(&own.ordinal);
        let version = known.map_or(0, |known| known.version);
        let member = Member { version, host: own.host.clone(), definition: own.definition.clone(), missed };
        if known != Some(&member) {
            self.members.insert(own.ordinal, Member { version: version.saturating_add(1), ..member });
        }
    }

    /// The workers that a restarted one goes on missing. One that its job file adds is new, even if it was lost before its removal.
    pub fn still_missed_by(&self, own: &Own) -> BTreeSet<usize> {
        let added = self.checkpointed.map_or(0, |newest| newest.workers)..own.workers;
        let missed = self.members.get(&own.ordinal).into_iter().flat_map(|member| &member.missed);
        missed.copied().filter(|worker| !added.contains(worker)).collect()
    }

    /// The start in which a worker may run its job, or else what it waits for. The first worker that isn't absent proposes one when
    /// all others have its job, and, if it `may_rebalance`, when other workers are absent than before.
    pub fn agree(&mut self, own: &Own, may_rebalance: bool) -> Result<Agreement, String> {
        if let Some(unknown) = (0..own.workers.max(own.ordinal)).find(|worker| !self.members.contains_key(worker)) {
            return Err(format!("worker {unknown} to join"));
        }

        let current = self.agreement.clone().filter(|agreement| agreement.definition == own.definition);
        if current.as_ref().is_some_and(|current| own.ordinal >= current.pods()) {
            return Err(format!("a rescale that adds worker {} again; the job no longer needs this host", own.ordinal));
        }

        let is_committed = |order: &Agreement| self.is_committed(order);
        let is_done = |order: &Agreement| order.is_rebalance || is_committed(order);
        let volumes = self.volumes();
        let pods = own.workers.max(volumes);
        let absent_before = current.as_ref().map(|current| BTreeSet::from_iter(current.absent.range(..pods).copied()));

        let has_failover = self.checkpointed.is_some_and(|newest| newest.has_failover);
        let may_leave_out = has_failover && (!own.restores || current.as_ref().is_some_and(is_done));
        let absent = self.absent(own.workers, pods, current.as_ref()).filter(|_| may_leave_out);
        let absent = absent.or_else(|| absent_before.clone()).unwrap_or_default();
        let present = || self.members.range(..own.workers).filter(|(worker, _)| !absent.contains(worker));
        let first = present().next().map_or(0, |(worker, _)| *worker);

        let was_left_out = self.agreement.as_ref().is_some_and(|agreement| agreement.absent.contains(&own.ordinal));
        let awaited = match present().find(|(_, member)| member.definition != own.definition) {
            Some((other, Member { host, .. })) if was_left_out => {
                Some(format!("a restart with the job file and program of worker {other} at {host}, which has gone on without it"))
            }
            Some((other, Member { host, .. })) => {
                let or_else = match (may_leave_out, own.restores) {
                    (true, _) => self.alternative_to(*other, &absent, own.workers, pods),
                    (false, true) => ", as a start order with `restore` needs all workers",
                    (false, false) => "",
                };
                Some(format!("worker {other} at {host} to be started with the same job file and program{or_else}"))
            }
            None => (first != own.ordinal).then(|| format!("worker {first} to start the job")),
        };

        let has_finished =
            |current: &Agreement| self.checkpointed.is_some_and(|newest| newest.has_finished) && is_committed(current);
        let may_rebalance = may_rebalance && !current.as_ref().is_some_and(has_finished);

        // An order that is repeated may turn out to have had a checkpoint, and then moves nothing.
        let is_balanced = |current: &Agreement| {
            absent_before.as_ref() == Some(&absent) && (current.ordered_in == current.epoch || !is_committed(current))
        };
        let epoch = self.next_epoch(own.ordinal);
        let (ordered_in, is_rebalance, previous_workers) = match (current, awaited) {
            (Some(current), awaited) if awaited.is_some() || is_balanced(&current) || !may_rebalance => return Ok(current),
            (Some(current), _) if is_done(&current) => (epoch, true, volumes),
            // What it was to do with the state is still to be done.
            (Some(current), _) => (current.ordered_in, false, current.previous_workers),
            (None, Some(awaited)) => return Err(awaited),
            (None, None) => (epoch, false, volumes),
        };

        let definition = own.definition.clone();
        let workers = own.workers;
        let agreement = Agreement { epoch, definition, workers, absent, ordered_in, is_rebalance, previous_workers };
        Ok(self.agreement.insert(agreement).clone())
    }

    /// Proposes to repeat the start of `epoch` with a new order, unless another has followed it.
    pub fn start_again(&mut self, epoch: u64, ordinal: usize) {
        let next = self.next_epoch(ordinal);
        if let Some(agreement) = self.agreement.as_mut().filter(|agreement| agreement.epoch == epoch) {
            agreement.epoch = next;
            agreement.ordered_in = next;
            agreement.is_rebalance = true;
            agreement.previous_workers = agreement.workers;
            agreement.absent.retain(|worker| *worker < agreement.workers);
        }
    }

    fn next_epoch(&self, proposer: usize) -> u64 {
        let step = self.agreement.as_ref().map_or(0, |agreement| agreement.epoch / EPOCH_STEP) + 1;
        step.saturating_mul(EPOCH_STEP).saturating_add(proposer as u64)
    }

    fn is_committed(&self, order: &Agreement) -> bool {
        self.checkpointed.is_some_and(|newest| newest.epoch >= order.ordered_in)
    }

    /// How many workers' volumes may hold the job's state now.
    fn volumes(&self) -> usize {
        match &self.agreement {
            Some(agreement) if self.is_committed(agreement) => agreement.workers,
            Some(agreement) => agreement.pods().max(self.checkpointed.map_or(0, |newest| newest.workers)),
            None => self.hosts().len(),
        }
    }

    /// Those of the `pods` that most workers of the last checkpoint miss, and the absent ones that have yet to get the job. `None`
    /// unless the rest are a majority both before and after a change to so many `workers`.
    fn absent(&self, workers: usize, pods: usize, current: Option<&Agreement>) -> Option<BTreeSet<usize>> {
        let before = self.checkpointed?.workers;
        let is_absent = |(worker, member): &(&usize, &Member)| {
            2 * self.members.range(..before).filter(|(_, other)| other.missed.contains(worker)).count() > before
                || current.is_some_and(|current| current.absent.contains(worker) && member.definition != current.definition)
        };

        // Nobody has a copy of a worker that is being added.
        let candidates = self.members.range(..pods).filter(|(worker, _)| !(before..workers).contains(*worker));
        let absent = BTreeSet::from_iter(candidates.filter(is_absent).map(|(worker, _)| *worker));
        [before, workers, pods].into_iter().all(|size| has_majority(size, &absent)).then_some(absent)
    }

    /// Completes the wait for a worker that lacks the changed job, as that worker may be lost.
    fn alternative_to(&self, worker: usize, absent: &BTreeSet<usize>, workers: usize, pods: usize) -> &'static str {
        let before = self.checkpointed.map_or(0, |newest| newest.workers);
        let absent = BTreeSet::from_iter(absent.iter().copied().chain([worker]));
        if (before..workers).contains(&worker) {
            ", as the change adds it"
        } else if [before, workers, pods].into_iter().all(|size| has_majority(size, &absent)) {
            ", or to stay away for `share-delay`"
        } else {
            ", as the others are no majority; if it is lost, take the change back and replace it first"
        }
    }

    /// By ordinal, also of former workers. Two may have the same host, if one of them has moved or is lost.
    pub fn hosts(&self) -> Vec<String> {
        (0..).map_while(|worker| Some(self.members.get(&worker)?.host.clone())).collect()
    }
}

fn has_majority(size: usize, absent: &BTreeSet<usize>) -> bool {
    2 * absent.range(..size).count() < size && is_quorum(size, (0..size).filter(|worker| !absent.contains(worker)))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    /// A worker that is down.
    const DOWN: &str = "";

    fn own(ordinal: usize, workers: usize, definition: &str) -> Own {
        Own { ordinal, workers, host: format!("host-{ordinal}"), definition: definition.to_owned(), restores: false }
    }

    /// Each worker that is up talks to the one before it, and misses those that are down. Returns what each may do afterwards.
    fn start(rosters: &mut [Roster], definitions: &[&str]) -> Vec<Result<u64, String>> {
        let (up, down): (Vec<_>, Vec<_>) = (0..definitions.len()).partition(|at| definitions[*at] != DOWN);
        let own = |at: usize| own(at, definitions.len(), definitions[at]);
        for at in &up {
            rosters[*at].announce(&own(*at), down.iter().copied().collect());
        }

        let mut results = Vec::new();
        for _ in 0..2 * up.len() {
            for pair in up.windows(2) {
                rosters[pair[0]].merge(rosters[pair[1]].clone());
                rosters[pair[1]].merge(rosters[pair[0]].clone());
            }
            results = up.iter().map(|at| rosters[*at].agree(&own(*at), true).map(|agreement| agreement.epoch)).collect();
        }

        results
    }

    fn checkpoint(roster: &mut Roster, has_failover: bool) {
        let Agreement { epoch, workers, .. } = *roster.agreement.as_ref().unwrap();
        roster.checkpointed = Some(Checkpointed { epoch, workers, has_failover, has_finished: false });
    }

    /// Three workers whose job `a` has a checkpoint.
    fn running(has_failover: bool) -> Vec<Roster> {
        let mut rosters = vec![Roster::default(); 3];
        assert_eq!(start(&mut rosters, &["a"; 3]), vec![Ok(100); 3]);
        checkpoint(&mut rosters[1], has_failover);
        rosters
    }

    /// The absent workers, the epoch of the order, and whether that only moves vnodes.
    fn order(roster: &Roster) -> (Vec<usize>, u64, bool) {
        let agreement = roster.agreement.clone().unwrap();
        (Vec::from_iter(agreement.absent), agreement.ordered_in, agreement.is_rebalance)
    }

    #[test]
    fn a_change_gets_a_new_epoch_once_all_workers_have_it() {
        let mut rosters = running(false);
        let waits = Err("worker 2 at host-2 to be started with the same job file and program".to_owned());
        assert_eq!(start(&mut rosters, &["b", "b", "a"]), [waits.clone(), waits.clone(), Ok(100)]);
        assert_eq!(start(&mut rosters, &["b", "b", DOWN]), [waits.clone(), waits]);
        assert_eq!(start(&mut rosters, &["a"; 3]), vec![Ok(100); 3]);
        assert_eq!(start(&mut rosters, &["b"; 3]), vec![Ok(200); 3]);
        assert_eq!(start(&mut rosters, &["a"; 3]), vec![Ok(300); 3], "a reverted job must not meet its earlier start");

        rosters[0] = Roster::default();
        assert_eq!(start(&mut rosters, &["a"; 3]), vec![Ok(300); 3]);
    }

    #[test]
    fn with_failover_a_majority_shares_vnodes_and_edits_until_the_other_is_back_with_the_edit() {
        let mut rosters = running(true);
        assert_eq!(start(&mut rosters, &[DOWN, "a", "a"]), vec![Ok(201); 2]);
        assert_eq!(order(&rosters[2]), (vec![0], 201, true));
        assert_eq!(start(&mut rosters, &[DOWN, "b", "b"]), vec![Ok(301); 2]);
        assert_eq!(order(&rosters[2]), (vec![0], 301, false));

        checkpoint(&mut rosters[1], true);
        let returned = start(&mut rosters, &["a", "b", "b"]);
        assert!(
            matches!(&returned[..], [Err(what), Ok(301), Ok(301)] if what.contains("a restart with the job file")),
            "{returned:?}"
        );
        assert_eq!(start(&mut rosters, &["b"; 3]), vec![Ok(400); 3]);
        assert_eq!(order(&rosters[2]), (vec![], 400, true));
    }

    #[test]
    fn an_order_without_a_checkpoint_is_repeated_without_the_worker_that_it_waits_for() {
        let mut rosters = running(true);
        assert_eq!(start(&mut rosters, &["b"; 3]), vec![Ok(200); 3]);
        assert_eq!(start(&mut rosters, &["b", "b", DOWN]), vec![Ok(300); 2]);
        assert_eq!(order(&rosters[1]), (vec![2], 200, false));

        checkpoint(&mut rosters[1], true);
        assert_eq!(start(&mut rosters, &["b", "b", DOWN]), vec![Ok(400); 2]);
        assert_eq!(order(&rosters[1]), (vec![2], 400, true));

        // Nobody has heard of a checkpoint of that, but it may have one.
        assert_eq!(start(&mut rosters, &["b"; 3]), vec![Ok(500); 3]);
        assert_eq!(order(&rosters[1]), (vec![], 500, true));
    }

    #[test]
    fn a_minority_and_a_restore_wait_for_the_missing() {
        assert!(start(&mut running(true), &[DOWN, "b", DOWN])[0].is_err());

        let mut roster = running(true).remove(1);
        for at in [0, 1] {
            roster.announce(&own(at, 3, "b"), [2].into());
        }
        assert!(roster.agree(&Own { restores: true, ..own(0, 3, "b") }, true).is_err());
        assert!(roster.agree(&own(0, 3, "b"), true).is_ok());
    }

    #[test]
    fn a_change_says_whether_it_can_go_on_without_a_silent_host() {
        let wait_with = |workers: usize| {
            let mut roster = running(true).remove(1);
            for at in [0, 2] {
                roster.announce(&own(at, workers, "b"), BTreeSet::new());
            }
            roster.agree(&own(0, workers, "b"), true).unwrap_err()
        };

        assert!(wait_with(3).ends_with("or to stay away for `share-delay`"));
        assert!(wait_with(2).ends_with("no majority; if it is lost, take the change back and replace it first"));
    }

    #[test]
    fn a_finished_job_is_not_started_again_for_a_host_that_is_switched_off() {
        let mut rosters = running(true);
        rosters[1].checkpointed.as_mut().unwrap().has_finished = true;
        assert_eq!(start(&mut rosters, &["a", "a", DOWN]), vec![Ok(100); 2]);
    }

    #[test]
    fn workers_that_ask_for_another_start_at_once_get_one() {
        let mut rosters = running(true);
        for at in [0, 2] {
            rosters[at].start_again(100, at);
        }
        assert_eq!(start(&mut rosters, &["a"; 3]), vec![Ok(202); 3]);
        rosters[1].start_again(100, 1);
        assert_eq!(order(&rosters[1]), (vec![], 202, true));
    }

    #[test]
    fn one_broken_link_makes_nobody_absent() {
        let mut roster = running(true).remove(1);
        roster.announce(&own(0, 3, "a"), [1].into());
        roster.announce(&own(1, 3, "a"), [0].into());
        assert!((0..3).all(|at| roster.agree(&own(at, 3, "a"), true).unwrap().epoch == 100));
    }

    #[test]
    fn a_majority_adds_a_host_without_a_lost_one() {
        let mut rosters = running(true);
        rosters.push(Roster::default());
        assert_eq!(start(&mut rosters, &["b", "b", DOWN, "b"]), vec![Ok(200); 3]);
        assert_eq!(order(&rosters[3]), (vec![2], 200, false));
        assert_eq!(rosters[3].agreement.as_ref().unwrap().previous_workers, 3);
    }

    #[test]
    fn a_majority_removes_a_lost_host_and_then_forgets_its_volume() {
        let mut roster = running(true).remove(1);
        let agree = |roster: &mut Roster, workers: usize, definition: &str, missed: &[usize]| {
            for at in 0..2 {
                roster.announce(&own(at, workers, definition), missed.iter().copied().collect());
            }
            let agreement = roster.agree(&own(0, workers, definition), true).unwrap();
            (agreement.epoch, agreement.previous_workers, Vec::from_iter(agreement.absent))
        };

        // It is lost during the rescale.
        assert_eq!(agree(&mut roster, 2, "b", &[]), (200, 3, vec![]));
        assert_eq!(agree(&mut roster, 2, "b", &[2]), (300, 3, vec![2]));

        checkpoint(&mut roster, true);
        assert_eq!(agree(&mut roster, 2, "b", &[2]), (400, 2, vec![]));
        assert!(roster.agree(&own(2, 2, "b"), true).is_err_and(|what| what.contains("no longer needs this host")));

        // One of two is no majority.
        checkpoint(&mut roster, true);
        assert_eq!(agree(&mut roster, 1, "c", &[1, 2]), (500, 2, vec![]));
    }

    #[test]
    fn a_lost_host_that_was_removed_is_not_missed_once_it_is_added_again() {
        let mut rosters = running(true);
        assert_eq!(start(&mut rosters, &["a", "a", DOWN]), vec![Ok(200); 2]);
        let roster = &mut rosters[0];
        assert_eq!(roster.still_missed_by(&own(0, 3, "a")), [2].into());

        for at in 0..2 {
            roster.announce(&own(at, 2, "b"), [2].into());
        }
        roster.agree(&own(0, 2, "b"), true).unwrap();
        checkpoint(roster, true);
        assert_eq!(roster.still_missed_by(&own(0, 3, "c")), BTreeSet::new());
    }

    #[test]
    fn a_host_that_is_switched_off_after_its_removal_moves_nothing() {
        let mut rosters = running(true);
        assert_eq!(start(&mut rosters, &["b"; 2]), vec![Ok(200); 2]);
        let roster = &mut rosters[0];
        checkpoint(roster, true);
        for at in 0..2 {
            roster.announce(&own(at, 2, "b"), [2].into());
        }
        assert_eq!(roster.agree(&own(0, 2, "b"), true).unwrap().epoch, 200);
    }
}
