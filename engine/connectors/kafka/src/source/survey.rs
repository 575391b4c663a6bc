//! Connects a table's readers with its surveyor's thread and with the other workers.

use std::ops::Range;
use std::sync::{Arc, Condvar, Mutex, PoisonError, Weak};
use std::time::Duration;

use super::handover::{Ends, Handover, PeerMessage, Promises, Survey};
use super::wakeup::Wakeup;
use crate::error::Result;
use crate::lock;

/// A wait for a reader's promise is reported after this time.
const REPORTED_WAIT: Duration = Duration::from_secs(5);

/// What has become of a survey.
pub enum Outcome {
    Pending,
    /// Its unread records hold the watermark from this epoch on.
    Confirmed(u64),
    /// Why it is unknown which partitions have records.
    Failed(String),
}

#[derive(Default)]
struct State {
    handover: Handover,
    /// Each local reader's core and wakeup.
    readers: Vec<(usize, Weak<Wakeup>)>,
    begun: u64,
    /// Of the latest survey.
    failure: Option<String>,
    /// Counts what readers may be waiting for.
    changes: u64,
    /// The table has no watermark, or all its records existed at the start.
    is_disabled: bool,
    is_requested: bool,
    is_closed: bool,
}

#[derive(Default)]
pub struct Surveys {
    state: Mutex<State>,
    requested: Condvar,
    changed: Condvar,
}

impl Surveys {
    pub fn new(cores: usize, local_cores: Range<usize>) -> Self {
        Self { state: Mutex::new(State { handover: Handover::new(cores, local_cores), ..State::default() }), ..Self::default() }
    }

    fn change(&self, change: impl FnOnce(&mut State)) {
        let mut state = lock(&self.state);
        change(&mut state);
        state.changes += 1;
        self.changed.notify_all();
        let asked = state.readers.iter().filter(|(core, _)| state.handover.has_requests(*core));
        for wakeup in asked.filter_map(|(_, wakeup)| wakeup.upgrade()) {
            wakeup.wake();
        }
    }

    /// Wakes a core's reader from now on whenever it is asked for a promise, as other cores' records wait for that.
    pub fn add_reader(&self, core: usize, wakeup: &Arc<Wakeup>) {
        lock(&self.state).readers.push((core, Arc::downgrade(wakeup)));
    }

    pub fn disable(&self) {
        lock(&self.state).is_disabled = true;
    }

    pub fn is_enabled(&self) -> bool {
        !lock(&self.state).is_disabled
    }

    /// Whether the whole table may be idle, so that other tables' records move the watermark past its own.
    pub fn may_be_idle(&self) -> bool {
        let state = lock(&self.state);
        !state.is_disabled && !state.handover.is_never_idle
    }

    /// Returns the sequence number of a survey that begins after this call.
    pub fn request(&self) -> u64 {
        let mut state = lock(&self.state);
        if !std::mem::replace(&mut state.is_requested, true) {
            self.requested.notify_one();
        }
        state.begun + 1
    }

    pub fn latest(&self) -> Arc<Survey> {
        lock(&self.state).handover.latest.clone()
    }

    pub fn outcome(&self, sequence: u64) -> Outcome {
        let state = lock(&self.state);
        if state.is_disabled || state.handover.confirmed >= sequence {
            return Outcome::Confirmed(state.handover.epoch());
        }
        state.failure.clone().map_or(Outcome::Pending, Outcome::Failed)
    }

    /// The offsets that a core's reader is asked to promise. Waits up to `timeout` for a change since the one that it has `seen`.
    pub fn take_requests(&self, core: usize, seen: &mut u64, timeout: Duration) -> Ends {
        let waited = self.changed.wait_timeout_while(lock(&self.state), timeout, |state| state.changes == *seen);
        let mut state = waited.unwrap_or_else(PoisonError::into_inner).0;
        *seen = state.changes;
        state.handover.take_requests(core)
    }

    pub fn promise(&self, promises: &Promises) {
        self.change(|state| state.handover.promise(promises));
    }

    pub fn take_peer_messages(&self) -> Vec<(usize, PeerMessage)> {
        lock(&self.state).handover.take_messages()
    }

    pub fn receive_peer_message(&self, message: &PeerMessage) {
        self.change(|state| state.handover.receive(message));
    }

    pub fn waits_for(&self) -> Option<String> {
        let partition = lock(&self.state).handover.overdue(REPORTED_WAIT)?;
        Some(format!("the reader of partition {partition}, which has unread records"))
    }

    pub fn close(&self) {
        lock(&self.state).is_closed = true;
        self.requested.notify_one();
    }

    /// Waits for a request; `None` when the run has ended.
    pub fn begin(&self) -> Option<u64> {
        let waited = self.requested.wait_while(lock(&self.state), |state| !state.is_requested && !state.is_closed);
        let mut state = waited.unwrap_or_else(PoisonError::into_inner);
        state.is_requested = false;
        state.begun += 1;
        (!state.is_closed).then_some(state.begun)
    }

    pub fn finish(&self, survey: Result<Survey>) {
        self.change(|state| {
            state.failure = survey.map(|survey| state.handover.add_survey(survey)).err().map(|error| error.message)
        });
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::os::fd::AsFd;

    use super::*;
    use crate::protocol::connection;

    #[test]
    fn a_survey_ends_the_wait_of_the_readers_that_must_promise() {
        let surveys = Surveys::new(2, 0..2);
        let wakeups = [(); 2].map(|()| Arc::new(Wakeup::new().unwrap()));
        for (core, wakeup) in wakeups.iter().enumerate() {
            surveys.add_reader(core, wakeup);
        }

        let are_woken = || wakeups.each_ref().map(|one| connection::wait([], Some(one.as_fd()), Duration::ZERO) && one.take());
        surveys.finish(Ok(Survey { sequence: 1, ends: Ends::from([(0, 0), (1, 5)]), topics: Vec::new() }));
        assert_eq!(are_woken(), [false, true]);
        assert_eq!(are_woken(), [false, false]);
    }
}
