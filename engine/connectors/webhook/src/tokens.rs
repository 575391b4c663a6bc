//! Tells the server which epoch has which requests, so that a read can wait for a write.

use std::collections::VecDeque;
use std::sync::Arc;

/// Takes an origin, a sequence number and an epoch: the origin's earlier requests are in that epoch or an earlier one.
pub(crate) type Listener = Arc<dyn Fn(u64, u64, u64) + Send + Sync>;

/// `origin` stands for a table's log, or without a log for its run.
pub(crate) fn token(origin: u64, sequence: u64) -> String {
    format!("{origin:016x}.{sequence}")
}

#[derive(Default)]
pub(crate) struct Deliveries {
    listener: Option<(Listener, u64)>,
    polls: u64,
    /// The polls that the core has not taken yet, each with the request after it.
    untaken: VecDeque<(u64, u64)>,
}

impl Deliveries {
    /// The job's state has the requests before `first`.
    pub fn new(listener: Listener, origin: u64, first: u64) -> Self {
        Self { listener: Some((listener, origin)), polls: 0, untaken: [(0, first)].into() }
    }

    pub fn are_pending(&self) -> bool {
        !self.untaken.is_empty()
    }

    pub fn polled(&mut self, next: Option<u64>) {
        self.polls += 1;
        self.untaken.extend(next.filter(|_| self.listener.is_some()).map(|next| (self.polls, next)));
    }

    pub fn acknowledge(&mut self, polls: u64, epoch: u64) {
        let last = std::iter::from_fn(|| self.untaken.pop_front_if(|(poll, _)| *poll <= polls)).last();
        if let (Some((listener, origin)), Some((_, next))) = (&self.listener, last) {
            listener(*origin, next, epoch);
        }
    }
}
