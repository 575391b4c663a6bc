//! The seats that this process runs: its own and, with failover, those of lost workers, which are its *guests*.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tiderace_cluster::Readiness;
use tiderace_engine::error::{Code, Diagnostic};
use tiderace_engine::runtime::Worker;
use tiderace_protocol::Lease;

use super::{Group, build, diagnostic};

/// How long a process takes no guests after one has failed.
const DECLINE_TIME: Duration = Duration::from_secs(60);

/// What this process holds at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Seats {
    /// Identifies the Raft node. Leases are numbered anew in each group.
    pub process: u64,
    /// The number of each seat's lease; without failover, the incarnation of the process.
    pub leases: BTreeMap<usize, u64>,
}

impl Seats {
    /// Tells one tenure of a seat from all others; `None` if the seat isn't held.
    pub fn tenure(&self, seat: usize) -> Option<(u64, u64)> {
        self.leases.get(&seat).map(|lease| (self.process, *lease))
    }
}

/// Whether this process takes guests.
#[derive(Debug, Default)]
pub(super) struct Hosting {
    /// The last failure that was due to a guest.
    declined: Option<(Diagnostic, Instant)>,
    /// Why this job can have no guests at all.
    refusal: Option<Diagnostic>,
    is_closed: bool,
    /// What the process held when its own seat joined the current run.
    joined_with: Option<Seats>,
}

impl Hosting {
    fn obstacle(&self) -> Option<Code> {
        self.declined_within(DECLINE_TIME).map(|error| error.code)
    }

    fn declined_within(&self, time: Duration) -> Option<&Diagnostic> {
        self.declined.as_ref().filter(|(_, since)| since.elapsed() < time).map(|(error, _)| error)
    }

    fn takes_guests(&self) -> bool {
        !self.is_closed && self.obstacle().is_none()
    }
}

impl Group {
    fn hosting(&self) -> Option<MutexGuard<'_, Hosting>> {
        self.hosting.as_ref().map(Mutex::lock).map(|hosting| hosting.unwrap_or_else(PoisonError::into_inner))
    }

    /// Whether seats move between the workers.
    pub fn has_failover(&self) -> bool {
        self.hosting.is_some()
    }

    /// What this process should run now.
    pub fn seats(&self) -> Seats {
        let node = self.node();
        let process = node.process();
        let Some(takes_guests) = self.hosting().map(|hosting| hosting.takes_guests()) else {
            return Seats { process, leases: [(self.ordinal, node.incarnation())].into() };
        };
        let held = |(seat, lease): (usize, &Option<Lease>)| {
            let is_wanted = node.failure().is_none() && (seat == self.ordinal || takes_guests);
            lease.filter(|lease| is_wanted && lease.process == process).map(|lease| (seat, lease.number))
        };
        Seats { process, leases: node.log().state().leases.iter().enumerate().filter_map(held).collect() }
    }

    /// The lost workers whose seats this process runs.
    pub fn guests(&self) -> Vec<usize> {
        self.seats().leases.into_keys().filter(|seat| *seat != self.ordinal).collect()
    }

    /// The identity with which a seat joins runs under one lease.
    pub fn worker_in(&self, seat: usize, lease: u64, plan_hash: &str) -> Worker {
        let node = self.node();
        Worker::new(seat, self.workers, lease, node.log(), node.network_of(seat)).with_plan(&build(), plan_hash)
    }

    /// Records what the own seat's share of the memory was computed for.
    pub fn set_joined_with(&self, seats: &Seats) {
        if let Some(mut hosting) = self.hosting() {
            hosting.joined_with = Some(seats.clone());
        }
    }

    /// Whether the own seat must leave its run: the node has stopped, or the process holds other seats by now.
    pub fn must_abort(&self) -> bool {
        let joined_with = self.hosting().and_then(|hosting| hosting.joined_with.clone());
        self.has_failed() || joined_with.is_some_and(|seats| seats != self.seats())
    }

    /// Tells the leader that this process can run its seat, and whether it takes guests.
    pub fn announce(&self) {
        if let Some(hosting) = self.hosting() {
            self.node().set_readiness(if hosting.takes_guests() { Readiness::AnySeat } else { Readiness::OwnSeat });
        }
    }

    /// Gives up all guests for a while, because of this error.
    pub fn decline_guests(&self, error: &Diagnostic) {
        tracing::warn!(
            code = %error.code,
            hint = error.hint.as_deref(),
            retry_seconds = DECLINE_TIME.as_secs(),
            "cannot take over from a lost worker: {}",
            error.message
        );
        if let Some(mut hosting) = self.hosting() {
            hosting.declined = Some((error.clone(), Instant::now()));
        }
        self.announce();
    }

    /// Why this process takes no guests at the moment.
    pub(super) fn obstacle(&self) -> Option<Code> {
        self.hosting()?.obstacle()
    }

    /// The same in words, for the status. It outlasts the pause, so that it doesn't vanish between two attempts.
    pub fn takeover_obstacle(&self) -> Option<String> {
        let hosting = self.hosting()?;
        let error = hosting.refusal.as_ref().or_else(|| hosting.declined_within(2 * DECLINE_TIME))?;
        let hint = error.hint.as_ref().map(|hint| format!("; {hint}")).unwrap_or_default();
        Some(format!("{}: {}{hint}", error.code, error.message))
    }

    /// Never takes guests, because of this error.
    pub fn refuse_guests(&self, error: &Diagnostic) {
        tracing::warn!(code = %error.code, hint = error.hint.as_deref(), "this worker cannot take over from another: {}", error.message);
        if let Some(mut hosting) = self.hosting() {
            hosting.refusal = Some(error.clone());
        }
        self.stop_hosting();
    }

    /// Gives up all guests for good.
    pub fn stop_hosting(&self) {
        if let Some(mut hosting) = self.hosting() {
            hosting.is_closed = true;
        }
        self.announce();
    }

    /// Whether [`Self::stop_hosting`] was called.
    pub fn has_stopped_hosting(&self) -> bool {
        self.hosting().is_none_or(|hosting| hosting.is_closed)
    }

    /// With failover, replaces a node whose group has been given up. Returns any other failure of the node.
    pub fn renew(&self) -> Result<(), Diagnostic> {
        let node = self.node();
        let Some(failure) = node.failure() else { return Ok(()) };
        let renewed = node.renew().and_then(|renewed| renewed.ok_or_else(|| failure.clone()));
        let renewed = Arc::new(renewed.map_err(|error| diagnostic(&error))?);
        tracing::warn!("forming a new Raft group, which resumes from the bucket: {failure}");
        *self.node.write().unwrap_or_else(PoisonError::into_inner) = renewed;
        Ok(())
    }
}
