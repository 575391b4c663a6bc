//! Reads and writes a worker's [`CopyRecord`] on a majority of the workers, as in Paxos. It outlasts Raft groups and deploy
//! epochs.
//!
//! A volume without a record may have been emptied, and so have forgotten a promise. It counts again only after a holder that
//! enough others still accept has enrolled it.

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
}

/// What follows from a [`Survey`].
pub(super) enum Finding<'a> {
    /// More workers must answer.
    Unknown,
    /// The state has never had copies.
    New,
    Known(&'a CopyRecord),
    /// Too many volumes are empty to tell which copy is current.
    Forgotten,
}

fn voters(workers: usize) -> usize {
    workers.min(VOTERS_MAX)
}

fn majority(workers: usize) -> usize {
    voters(workers) / 2 + 1
}

impl Survey {
    fn of(link: &Link<'_>, replies: &BTreeMap<usize, Reply>) -> Self {
        let standing = |(worker, reply): (&usize, &Reply)| match reply {
            Reply::Standing(standing) => Some((*worker, standing.clone())),
            _ => None,
        };
        let answers = replies.iter().filter_map(standing).collect();
        Self { answers, asked: link.transport.workers(), workers: link.copies.settings.workers }
    }

    /// `operation` is a read or a promise.
    pub fn take(link: &Link<'_>, operation: Operation) -> Outcome<Self> {
        let is_enough = |replies: &_| !matches!(Self::of(link, replies).finding(), Finding::Unknown);
        link.round(0..link.transport.workers(), operation, is_enough).map(|replies| Self::of(link, &replies))
    }

    pub fn finding(&self) -> Finding<'_> {
        let is_whole = self.answers.len() == self.asked;
        match self.newest() {
            Some(record) if self.has_quorum(record) && (is_whole || record.workers == self.workers) => Finding::Known(record),
            _ if !is_whole => Finding::Unknown,
            None => Finding::New,
            // A holder stores a record itself before others do, and nobody takes over without a copy.
            Some(record) if record.current.iter().eq([&record.holder]) && self.record_of(record.holder) == Some(record) => {
                Finding::Known(record)
            }
            Some(_) => Finding::Forgotten,
        }
    }

    /// Whether the next record must reach all workers, as no majority has vouched for the last, or the workers have changed.
    pub fn needs_all(&self) -> bool {
        self.newest().is_none_or(|record| record.workers != self.workers || !self.has_quorum(record))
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

/// Returns once a majority has stored the record, or with `needs_all` every worker.
pub(super) fn write(link: &Link<'_>, record: &CopyRecord, needs_all: bool) -> Outcome<()> {
    let all = link.transport.workers();
    let voters = voters(record.workers);
    let majority = majority(record.workers);
    let write = |enrolls| Operation::Write { record: record.clone(), enrolls };
    let is_done = |replies: &BTreeMap<usize, Reply>, worker: &usize| matches!(replies.get(worker), Some(Reply::Done));
    let votes = |replies: &_| (0..voters).filter(|voter| is_done(replies, voter)).count();
    let is_stored =
        |replies: &_| if needs_all { (0..all).all(|worker| is_done(replies, &worker)) } else { votes(replies) >= majority };
    loop {
        let mut replies = link.round(0..all, write(needs_all), is_stored)?;
        let blank = Vec::from_iter(replies.iter().filter(|(_, reply)| matches!(reply, Reply::Blank)).map(|(worker, _)| *worker));
        if !blank.is_empty() && voters - votes(&replies) < majority {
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
