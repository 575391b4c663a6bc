//! Requests about one worker's state, to one worker or to all. Every wait can be cancelled.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use tiderace_base::error::{Code, Diagnostic};
use tiderace_runtime::runtime::files::{Failure, Receive, Source, read_in_parts};

use super::Copies;
use super::message::{self, CONTENT_BYTES_MAX, Listing, Operation, Reply, Request};

/// How often a wait checks whether it is still needed.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long a round waits for the remaining workers once it has enough answers.
const STRAGGLER_TIMEOUT: Duration = Duration::from_millis(500);
/// The pause before another attempt grows with the wait, as rows may wait for the first ones.
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(5);
const RETRY_PAUSE_MAX: Duration = Duration::from_millis(50);

/// The reason for [`Trouble::Full`], after the worker's name.
pub(super) const NO_ROOM: &str = "its volume has too little room";

/// Reaches the [`Copies`] of other workers.
pub trait Transport: fmt::Debug + Send + Sync {
    /// Returns at once. The answer or an error must follow within a limited time.
    fn send(&self, worker: usize, message: Vec<u8>) -> Receiver<Result<Vec<u8>, String>>;

    /// The number of workers that it reaches, including this one.
    fn workers(&self) -> usize;

    /// Whether a worker is known not to answer.
    fn is_silent(&self, _worker: usize) -> bool {
        false
    }

    /// Whether the workers are running, so that waiting for them may help.
    fn is_live(&self) -> bool {
        true
    }
}

/// Why a step has failed.
#[derive(Debug)]
pub(super) enum Trouble {
    /// Another worker has failed, for this reason.
    Peer(String),
    /// The other worker still runs the owner itself.
    InUse,
    /// The other worker has no room for a copy.
    Full,
    /// A file has changed while it was read.
    Changed,
    /// This file is damaged here.
    Damaged(PathBuf),
    /// Another process has claimed the state.
    Superseded,
    Cancelled,
    Failed(Diagnostic),
}

pub(super) type Outcome<T> = Result<T, Trouble>;

#[derive(Clone, Copy)]
pub(super) struct Link<'a> {
    pub copies: &'a Copies,
    pub transport: &'a dyn Transport,
    pub owner: usize,
    pub generation: u64,
    pub is_cancelled: &'a dyn Fn() -> bool,
}

/// The files of a worker's copy.
pub(super) struct Peer<'a> {
    pub link: Link<'a>,
    pub worker: usize,
}

impl Source for Peer<'_> {
    type Error = Trouble;

    fn read_file(&self, path: &str, bytes: u64, receive: Receive<'_, Trouble>) -> Result<(), Failure<Trouble>> {
        let fetch = |offset| self.link.call(self.worker, Operation::Fetch { path: path.to_owned(), offset }, &[]);
        read_in_parts(bytes, CONTENT_BYTES_MAX as u64, |offset| fetch(offset).map(|(_, content)| content), receive)
    }
}

impl From<Failure<Trouble>> for Trouble {
    fn from(failure: Failure<Trouble>) -> Self {
        match failure {
            Failure::Failed(trouble) => trouble,
            Failure::Flawed(_) => Self::Changed,
            Failure::Unwritable(error) => Self::Peer(error.to_string()),
            Failure::Cancelled => Self::Cancelled,
        }
    }
}

impl Trouble {
    pub fn diagnostic(self, owner: usize) -> Diagnostic {
        let reason = match self {
            Self::Failed(error) => return error,
            Self::Damaged(file) => return damaged(&file),
            Self::Peer(reason) => reason,
            Self::InUse | Self::Superseded => "another process has taken over".to_owned(),
            Self::Full => NO_ROOM.to_owned(),
            Self::Changed => "its files keep changing".to_owned(),
            Self::Cancelled => "it was stopped".to_owned(),
        };

        Diagnostic::new(Code::RunInterrupted, format!("cannot copy the state of worker {owner}: {reason}"))
            .hint("the job resumes from its last checkpoint")
    }
}

fn damaged(file: &Path) -> Diagnostic {
    Diagnostic::new(Code::CheckpointDamaged, format!("{} is damaged", file.display()))
        .hint("start the worker again, which fetches the file if another has a current copy; otherwise restore it from a backup")
}

impl Link<'_> {
    pub fn ordinal(&self) -> usize {
        self.copies.settings.ordinal
    }

    pub fn check(&self) -> Outcome<()> {
        match self.copies.failure() {
            Some(failure) => Err(Trouble::Failed(failure)),
            None if (self.is_cancelled)() => Err(Trouble::Cancelled),
            None => Ok(()),
        }
    }

    /// Waits a moment before another attempt. `what` completes "waiting for".
    pub fn wait_for(&self, what: String) -> Outcome<()> {
        if !self.transport.is_live() {
            return Err(Trouble::Peer(format!("it needs {what}")));
        }
        let waited = self.copies.set_wait(self.owner, Some(what));
        std::thread::sleep((waited / 4).clamp(RETRY_PAUSE_MIN, RETRY_PAUSE_MAX));
        self.check()
    }

    fn request(&self, operation: Operation) -> Request {
        Request { start: self.copies.settings.start.clone(), owner: self.owner, generation: self.generation, operation }
    }

    /// Fails unless the worker has done it.
    pub fn call(&self, worker: usize, operation: Operation, content: &[u8]) -> Outcome<(Reply, Vec<u8>)> {
        let request = self.request(operation);
        self.check()?;

        let answer =
            if worker == self.ordinal() { self.copies.handle(&request, content) } else { self.send(worker, &request, content)? };
        match answer.0 {
            Reply::Superseded => Err(Trouble::Superseded),
            Reply::InUse => Err(Trouble::InUse),
            Reply::Full => Err(Trouble::Full),
            Reply::Failed(reason) if worker == self.ordinal() => {
                Err(self.copies.failure().map_or(Trouble::Peer(reason), Trouble::Failed))
            }
            Reply::Failed(reason) => Err(Trouble::Peer(reason)),
            _ => Ok(answer),
        }
    }

    fn send(&self, worker: usize, request: &Request, content: &[u8]) -> Outcome<(Reply, Vec<u8>)> {
        let silent = || Trouble::Peer("it does not answer".to_owned());
        let is_silent = || worker >= self.transport.workers() || self.transport.is_silent(worker);
        let pending =
            (!is_silent()).then(|| self.transport.send(worker, message::encode(request, content))).ok_or_else(silent)?;
        loop {
            if let Some(answer) = receive(&pending, POLL_INTERVAL) {
                return answer.map_err(Trouble::Peer);
            }
            self.check()?;
            if is_silent() {
                return Err(silent());
            }
        }
    }

    pub fn list(&self, worker: usize, is_metadata_only: bool) -> Outcome<Listing> {
        match self.call(worker, Operation::List { is_metadata_only }, &[])?.0 {
            Reply::Listing(listing) => Ok(listing),
            _ => Err(Trouble::Peer("unexpected answer".to_owned())),
        }
    }

    /// Asks these workers, this one first, and returns the answers that have arrived when `is_enough` holds or no more can come.
    pub fn round(
        &self,
        workers: impl Iterator<Item = usize>,
        operation: Operation,
        is_enough: impl Fn(&BTreeMap<usize, Reply>) -> bool,
    ) -> Outcome<BTreeMap<usize, Reply>> {
        let request = self.request(operation);
        let (own, others) = workers.partition::<Vec<_>, _>(|worker| *worker == self.ordinal());
        let mut replies = BTreeMap::from_iter(own.into_iter().map(|own| (own, self.copies.handle(&request, &[]).0)));
        let message = message::encode(&request, &[]);

        let mut pending = Vec::from_iter(others.into_iter().map(|worker| (worker, self.transport.send(worker, message.clone()))));
        let mut enough_since = None;
        loop {
            self.check()?;
            if replies.values().any(|reply| matches!(reply, Reply::Superseded)) {
                return Err(Trouble::Superseded);
            }

            let awaited = pending.iter().map(|(worker, _)| *worker).find(|worker| !self.transport.is_silent(*worker));
            let has_waited = |since: Instant| awaited.is_none() || since.elapsed() >= STRAGGLER_TIMEOUT;
            if pending.is_empty() || is_enough(&replies) && has_waited(*enough_since.get_or_insert_with(Instant::now)) {
                return Ok(replies);
            }

            let awaited = awaited.unwrap_or(pending[0].0);
            pending.retain(|(worker, answer)| {
                let Some(answer) = receive(answer, if *worker == awaited { POLL_INTERVAL } else { Duration::ZERO }) else {
                    return true;
                };
                replies.extend(answer.ok().map(|(reply, _)| (*worker, reply)));
                false
            });
        }
    }
}

/// `None` if the answer is still on its way.
fn receive(pending: &Receiver<Result<Vec<u8>, String>>, timeout: Duration) -> Option<Result<(Reply, Vec<u8>), String>> {
    match pending.recv_timeout(timeout) {
        Ok(answer) => Some(answer.and_then(|bytes| message::decode(&bytes).map(|(reply, content)| (reply, content.to_vec())))),
        Err(RecvTimeoutError::Disconnected) => Some(Err("the connection was closed".to_owned())),
        Err(RecvTimeoutError::Timeout) => None,
    }
}
