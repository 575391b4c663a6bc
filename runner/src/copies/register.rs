//! Reads and writes a worker's [`CopyRecord`] on a majority of the workers, as in Paxos. It outlasts Raft groups and deploy
//! epochs.
//!
//! A volume without a record may have been emptied, and so have forgotten a promise. It counts again only after a holder that
//! enough others still accept has enrolled it.
//!
//! The first record for another number of workers needs a majority of the old ones and a majority of the new.

use std::collections::BTreeMap;

use tiderace_cluster::VOTERS_MAX;
use tiderace_protocol::WORKERS_MAX;

use super::link::{Link, Outcome};
use super::message::{CopyRecord, Operation, Reply, Standing};

/// What the workers that have answered know of a worker's state.
pub(super) struct Survey {
    pub answers: BTreeMap<usize, Standing>,
    /// How many were asked.
    asked: usize,
    /// How many the job has now.
    workers: usize,
    /// All have answered but those that are known to be silent.
    has_all_present: bool,
    /// The answers are all that is worth waiting for.
    is_whole: bool,
}

/// What follows from a [`Survey`].
pub(super) enum Finding<'a> {
    /// More workers must answer.
    Unknown,
    /// The state has never had copies.
    New,
    Known(&'a CopyRecord),
    /// Too many volumes are empty to tell which copy is current. This is the newest record on the others.
    Forgotten(&'a CopyRecord),
}

fn voters(workers: usize) -> usize {
    workers.min(VOTERS_MAX)
}

fn majority(workers: usize) -> usize {
    voters(workers) / 2 + 1
}

impl Survey {
    fn of(link: &Link<'_>, replies: &BTreeMap<usize, Reply>, is_optional: bool) -> Self {
        let standing = |(worker, reply): (&usize, &Reply)| match reply {
            Reply::Standing(standing) => Some((*worker, standing.clone())),
            _ => None,
        };
        let answers: BTreeMap<usize, Standing> = replies.iter().filter_map(standing).collect();
        let asked = link.transport.workers();
        let has_all_present = (0..asked).all(|worker| answers.contains_key(&worker) || link.transport.is_silent(worker));
        let is_whole = answers.len() == asked || is_optional && has_all_present;
        Self { answers, asked, workers: link.copies.settings.workers, has_all_present, is_whole }
    }

    /// `operation` is a read or a promise.
    pub fn take(link: &Link<'_>, operation: Operation) -> Outcome<Self> {
        Self::take_for(link, operation, false)
    }

    /// If the state `is_optional`, no silent worker is waited for, although it might know of a copy.
    pub fn take_for(link: &Link<'_>, operation: Operation, is_optional: bool) -> Outcome<Self> {
        let of = |replies: &BTreeMap<usize, Reply>| Self::of(link, replies, is_optional);
        let is_enough = |replies: &BTreeMap<usize, Reply>| !matches!(of(replies).finding(), Finding::Unknown);
        link.round(0..link.transport.workers(), operation, is_enough).map(|replies| of(&replies))
    }

    pub fn finding(&self) -> Finding<'_> {
        match self.newest() {
            Some(record) if self.has_quorum(record) && (self.has_all_present || record.workers == self.workers) => {
                Finding::Known(record)
            }
            _ if !self.is_whole => Finding::Unknown,
            None => Finding::New,
            // A holder stores a record itself before others do, and nobody takes over without a copy.
            Some(record) if record.current.iter().eq([&record.holder]) && self.record_of(record.holder) == Some(record) => {
                Finding::Known(record)
            }
            Some(record) => Finding::Forgotten(record),
        }
    }

    /// Stores the first record of a claim.
    pub fn write(&self, link: &Link<'_>, record: &CopyRecord) -> Outcome<()> {
        let previous_workers = match self.newest() {
            Some(last) if self.has_quorum(last) => Some(last.workers).filter(|workers| *workers != record.workers),
            Some(_) | None => Some(record.workers),
        };
        store(link, record, previous_workers)
    }

    /// Whether a worker has a whole copy, or may have one because it has not answered.
    pub fn may_have_copy(&self, worker: usize) -> bool {
        self.lacks(worker) || self.answers.get(&worker).is_some_and(|standing| standing.position.is_some())
    }

    /// Whether enough workers have answered to store a record.
    pub fn can_write(&self) -> bool {
        self.answers.range(..voters(self.workers)).count() >= majority(self.workers)
    }

    /// A generation above all known ones, that no other worker would choose.
    pub fn next_generation(&self, ordinal: usize) -> u64 {
        let newest = self.answers.values().map(|standing| standing.promised).max().unwrap_or(0);
        (newest / WORKERS_MAX as u64 + 1) * WORKERS_MAX as u64 + ordinal as u64
    }

    /// Whether a worker exists, but has not answered.
    pub fn lacks(&self, worker: usize) -> bool {
        worker < self.asked && !self.answers.contains_key(&worker)
    }

    pub fn silent(&self) -> Vec<usize> {
        (0..self.asked).filter(|worker| self.lacks(*worker)).collect()
    }

    fn newest(&self) -> Option<&CopyRecord> {
        self.answers
            .values()
            .filter_map(|standing| standing.record.as_ref())
            .max_by_key(|record| (record.generation, record.revision))
    }

    fn record_of(&self, worker: usize) -> Option<&CopyRecord> {
        self.answers.get(&worker)?.record.as_ref()
    }

    /// Whether every majority includes a worker that has answered with a record.
    fn has_quorum(&self, record: &CopyRecord) -> bool {
        let others = (0..voters(record.workers).min(self.asked)).filter(|voter| self.record_of(*voter).is_none());
        others.count() < majority(record.workers)
    }
}

/// Stores a holder's next record, and returns once a majority has it.
pub(super) fn write(link: &Link<'_>, record: &CopyRecord) -> Outcome<()> {
    store(link, record, None)
}

/// `previous_workers` is set if the workers have changed, or no majority has vouched for the last record. This one must then also
/// reach a majority of those, and every worker that is not silent.
fn store(link: &Link<'_>, record: &CopyRecord, previous_workers: Option<usize>) -> Outcome<()> {
    let all = link.transport.workers();
    let write = |enrolls| Operation::Write { record: record.clone(), enrolls };
    let is_done = |replies: &BTreeMap<usize, Reply>, worker: &usize| matches!(replies.get(worker), Some(Reply::Done));
    let lacking = |replies: &BTreeMap<usize, Reply>, workers: usize| {
        (0..voters(workers).min(all)).filter(|voter| !is_done(replies, voter)).count()
    };
    let has_majority =
        |replies: &BTreeMap<usize, Reply>, workers| lacking(replies, workers) + majority(workers) <= voters(workers);
    let has_all_present =
        |replies: &BTreeMap<usize, Reply>| (0..all).all(|worker| is_done(replies, &worker) || link.transport.is_silent(worker));
    let is_stored = |replies: &BTreeMap<usize, Reply>| {
        has_majority(replies, record.workers)
            && previous_workers.is_none_or(|workers| has_majority(replies, workers) && has_all_present(replies))
    };

    loop {
        let mut replies = link.round(0..all, write(previous_workers.is_some()), is_stored)?;
        let blank = Vec::from_iter(replies.iter().filter(|(_, reply)| matches!(reply, Reply::Blank)).map(|(worker, _)| *worker));
        if !blank.is_empty() && lacking(&replies, record.workers) < majority(record.workers) {
            let is_needed = !is_stored(&replies);
            replies.extend(link.round(blank.into_iter(), write(true), |_| !is_needed)?);
        }

        if is_stored(&replies) {
            link.copies.set_wait(link.owner, None);
            return Ok(());
        }

        let missing = Vec::from_iter((0..all).filter(|worker| !is_done(&replies, worker)));
        link.wait_for(format!("{} to record who has the state of worker {}", crate::workers_text(&missing), link.owner))?;
    }
}
