//! The leases that this process holds: its own and, with failover, those of lost workers, for which it is the standby.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tiderace_base::error::{Code, Diagnostic};
use tiderace_cluster::{Node, Readiness};
use tiderace_protocol::{Lease, Outcome};

use super::{Group, diagnostic};

/// How long a process takes over from no worker after that has failed.
const DECLINE_TIME: Duration = Duration::from_secs(60);

/// What this process holds at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Leases {
    /// Identifies the Raft node. Leases are numbered anew in each group.
    pub process: u64,
    /// The number of each worker's lease; without failover, the incarnation of the process.
    pub numbers: BTreeMap<usize, u64>,
}

/// Tells a worker's lease from all its others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LeaseId {
    process: u64,
    pub number: u64,
}

impl Leases {
    /// `None` if this process doesn't hold the worker's lease.
    pub fn of(&self, worker: usize) -> Option<LeaseId> {
        self.numbers.get(&worker).map(|number| LeaseId { process: self.process, number: *number })
    }
}

/// Whether this process takes over from lost workers.
#[derive(Debug, Default)]
pub(super) struct Takeovers {
    /// The last failure of a takeover.
    declined: Option<(Diagnostic, Instant)>,
    /// Why this job can have no takeover at all.
    refusal: Option<Diagnostic>,
    is_closed: bool,
}

impl Takeovers {
    fn obstacle(&self) -> Option<Code> {
        self.declined_within(DECLINE_TIME).map(|error| error.code)
    }

    fn declined_within(&self, time: Duration) -> Option<&Diagnostic> {
        self.declined.as_ref().filter(|(_, since)| since.elapsed() < time).map(|(error, _)| error)
    }

    fn is_standby(&self) -> bool {
        !self.is_closed && self.obstacle().is_none()
    }
}

impl Group {
    fn takeovers(&self) -> Option<MutexGuard<'_, Takeovers>> {
        self.takeovers.as_ref().map(Mutex::lock).map(|takeovers| takeovers.unwrap_or_else(PoisonError::into_inner))
    }

    /// Whether leases move between the workers.
    pub fn has_failover(&self) -> bool {
        self.takeovers.is_some()
    }

    /// What this process should run now.
    pub(super) fn leases(&self) -> Leases {
        let node = self.node();
        let process = node.process();
        let Some(is_standby) = self.takeovers().map(|takeovers| takeovers.is_standby()) else {
            return Leases { process, numbers: [(self.ordinal, node.incarnation())].into() };
        };

        let held = |(worker, lease): (usize, &Option<Lease>)| {
            let is_wanted = node.failure().is_none() && (worker == self.ordinal || is_standby);
            lease.filter(|lease| is_wanted && lease.process == process).map(|lease| (worker, lease.number))
        };
        Leases { process, numbers: node.log().state().leases.iter().enumerate().filter_map(held).collect() }
    }

    /// Returns a function that tells whether a worker's present lease is known to hold, so that no other process can have a newer
    /// checkpoint of it.
    #[doc(hidden)]
    pub fn lease_check(&self, worker: usize) -> impl Fn() -> bool + Send + Sync + use<> {
        let lease_in = move |node: &Node| node.log().state().leases.get(worker).copied().flatten();
        let held = lease_in(&self.node());
        let current = Arc::downgrade(&self.node);

        move || {
            let Some(node) = current.upgrade().map(|current| current.get()) else { return false };
            // The others may have left a job that has finished.
            let has_finished = || node.log().state().last_outcome == Some(Outcome::Finished);
            (node.is_up_to_date() || has_finished()) && lease_in(&node) == held
        }
    }

    /// The lost workers that this process runs.
    pub fn taken_over(&self) -> Vec<usize> {
        self.leases().numbers.into_keys().filter(|worker| *worker != self.ordinal).collect()
    }

    /// Tells the leader that this process is ready, and whether it is a standby for others.
    pub(super) fn announce(&self) {
        if let Some(takeovers) = self.takeovers() {
            self.node().set_readiness(if takeovers.is_standby() { Readiness::AnySeat } else { Readiness::OwnSeat });
        }
    }

    /// Gives up the leases of other workers for a while, because of this error.
    pub(super) fn pause_takeovers(&self, error: &Diagnostic) {
        tracing::warn!(
            code = %error.code,
            hint = error.hint.as_deref(),
            retry_seconds = DECLINE_TIME.as_secs(),
            "cannot take over from a lost worker: {}",
            error.message
        );

        if let Some(mut takeovers) = self.takeovers() {
            takeovers.declined = Some((error.clone(), Instant::now()));
        }
        self.announce();
    }

    /// Why this process takes over from no worker at the moment.
    pub(super) fn obstacle(&self) -> Option<Code> {
        self.takeovers()?.obstacle()
    }

    /// The same in words, for the status. It outlasts the pause, so that it doesn't vanish between two attempts.
    pub fn takeover_obstacle(&self) -> Option<String> {
        let takeovers = self.takeovers()?;
        let error = takeovers.refusal.as_ref().or_else(|| takeovers.declined_within(2 * DECLINE_TIME))?;
        let hint = error.hint.as_ref().map(|hint| format!("; {hint}")).unwrap_or_default();
        Some(format!("{}: {}{hint}", error.code, error.message))
    }

    /// Never takes over, because of this error.
    pub fn refuse_takeovers(&self, error: &Diagnostic) {
        tracing::warn!(code = %error.code, hint = error.hint.as_deref(), "this worker cannot take over from another: {}", error.message);
        if let Some(mut takeovers) = self.takeovers() {
            takeovers.refusal = Some(error.clone());
        }
        self.stop_takeovers();
    }

    /// Gives up the leases of other workers for good.
    pub(super) fn stop_takeovers(&self) {
        if let Some(mut takeovers) = self.takeovers() {
            takeovers.is_closed = true;
        }
        self.announce();
    }

    /// Whether [`Self::stop_takeovers`] was called.
    pub(super) fn has_stopped_takeovers(&self) -> bool {
        self.takeovers().is_none_or(|takeovers| takeovers.is_closed)
    }

    /// With failover, replaces a node whose group has been given up. Returns any other failure of the node.
    pub(super) fn renew(&self) -> Result<(), Diagnostic> {
        self.failure_of_copies().map_or(Ok(()), Err)?;
        let node = self.node();
        let Some(failure) = node.failure() else { return Ok(()) };
        self.had_checkpoint.fetch_or(self.state().has_checkpointed, Ordering::Relaxed);

        let renewed = node.renew().and_then(|renewed| renewed.ok_or_else(|| failure.clone()));
        let renewed = Arc::new(renewed.map_err(|error| diagnostic(&error))?);
        tracing::warn!("forming a new Raft group, which resumes from the last checkpoint: {failure}");
        *self.node.node.write().unwrap_or_else(PoisonError::into_inner) = renewed;
        Ok(())
    }
}
