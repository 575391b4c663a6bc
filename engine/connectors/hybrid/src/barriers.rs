//! The three points at which a table's readers wait for each other. Every worker receives every report, so none is a coordinator.

use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::connect::JobRun;
use crate::error::{Code, Diagnostic, Result};
use crate::lock;
use crate::skipped::{CoreCounts, Skipped};
use crate::summary::Summary;
use crate::switch::{Boundary, Switch};

/// How long a poll waits for a report. Epochs and the live source don't announce their progress.
const WAIT: Duration = Duration::from_millis(10);

/// All but the last are sent at most once in a run: the first by a worker, the others by a core.
#[derive(Serialize, Deserialize)]
pub enum Report {
    /// What the checkpoint has. Other workers' parts of it may have been cut just before they learned the same.
    Restored { boundary: Boundary, has_switched: bool },
    /// Not sent once the boundary is known, as it may then cover only a part of the core's share.
    Indexed(Summary),
    /// The topic continues the history; see [`Continuation::watch`](crate::connect::composite::Continuation::watch).
    Checked { has_unlisted: bool },
    /// The core's share of the history belongs to this epoch or earlier ones.
    Finished { epoch: u64 },
    /// Replaces the core's previous counts.
    Skipped(CoreCounts),
}

#[derive(Default)]
struct State {
    summary: Summary,
    indexed: usize,
    boundary: Option<Arc<Boundary>>,
    checked: usize,
    has_unlisted: bool,
    finished: usize,
    last_epoch: u64,
    has_switched: bool,
    outbox: Vec<(usize, Vec<u8>)>,
}

pub struct Barriers {
    cores: usize,
    peers: Vec<usize>,
    state: Mutex<State>,
    changed: Condvar,
    pub skipped: Mutex<Skipped>,
}

impl Barriers {
    pub fn new(run: &JobRun) -> Self {
        let peers = (0..run.workers()).filter(|worker| *worker != run.worker()).collect();
        Self { cores: run.cores, peers, state: Mutex::default(), changed: Condvar::new(), skipped: Mutex::default() }
    }

    pub fn report(&self, report: Report) {
        self.send(&report);
        self.apply(report);
    }

    fn send(&self, report: &Report) {
        let message = serde_json::json!(report).to_string().into_bytes();
        lock(&self.state).outbox.extend(self.peers.iter().map(|peer| (*peer, message.clone())));
    }

    pub fn take_messages(&self) -> Vec<(usize, Vec<u8>)> {
        let unsent = lock(&self.skipped).take_unsent();
        for counts in unsent {
            self.send(&Report::Skipped(counts));
        }
        std::mem::take(&mut lock(&self.state).outbox)
    }

    pub fn receive(&self, message: &[u8]) -> Result<()> {
        let invalid = |error| Diagnostic::new(Code::BadFrame, format!("cannot parse a message of a hybrid source: {error}"));
        serde_json::from_slice(message).map(|report| self.apply(report)).map_err(invalid)
    }

    fn apply(&self, report: Report) {
        let mut state = lock(&self.state);
        match report {
            Report::Restored { boundary, has_switched } => {
                state.boundary = Some(Arc::new(boundary));
                state.has_switched |= has_switched;
            }
            Report::Indexed(summary) => {
                state.summary.merge(&summary);
                state.indexed += 1;
            }
            Report::Checked { has_unlisted } => {
                state.has_unlisted |= has_unlisted;
                state.checked += 1;
            }
            Report::Finished { epoch } => {
                state.last_epoch = state.last_epoch.max(epoch);
                state.finished += 1;
            }
            Report::Skipped(counts) => lock(&self.skipped).set(counts),
        }

        self.changed.notify_all();
    }

    pub fn pause(&self) {
        drop(self.changed.wait_timeout(lock(&self.state), WAIT));
    }

    /// `None` until it is restored, or all cores have indexed their share.
    pub fn boundary(&self, switch: &Switch) -> Result<Option<Arc<Boundary>>> {
        let mut state = lock(&self.state);
        if state.boundary.is_none() && state.indexed == self.cores {
            state.boundary = Some(Arc::new(state.summary.boundary(switch)?));
        }
        Ok(state.boundary.clone())
    }

    /// Whether the topic may have rows of any age, in partitions that the history lacks. `None` until all cores have checked.
    pub fn has_unlisted(&self) -> Option<bool> {
        let state = lock(&self.state);
        if state.has_switched { Some(true) } else { (state.checked == self.cores).then_some(state.has_unlisted) }
    }

    /// Whether counts of skipped rows have yet to pass between workers. Within one worker, the last core to finish sees them all.
    pub fn awaits_counts(&self) -> bool {
        !self.peers.is_empty() && !lock(&self.skipped).is_final(self.cores)
    }

    /// Whether the whole history precedes `epoch`.
    pub fn may_switch(&self, epoch: u64) -> bool {
        let state = lock(&self.state);
        state.has_switched || state.finished == self.cores && epoch > state.last_epoch
    }
}
