//! Tells the leader whether this process can do its work. It checks its storage only while the job waits for somebody, so a job whose
//! checkpoints are on time sends no further requests to its bucket.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use tiderace_base::error::Result;
use tiderace_base::sync::lock;
use tiderace_cluster::{Fault, Health};
use tiderace_protocol::Phase;
use tiderace_runtime::runtime::remote::StorageProbe;

use super::{Group, standby_for};
use crate::StopSignal;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How many checks are made within a failover timeout.
const CHECKS_PER_TIMEOUT: u32 = 4;
/// A core is stuck if one of its turns takes this many failover timeouts.
const TURN_TIMEOUTS_MAX: u32 = 3;

/// Each core's last heartbeat, and since when it has had it.
#[derive(Default)]
struct Heartbeats(Vec<(u64, Instant)>);

impl Heartbeats {
    /// How long the slowest core that runs has been silent.
    fn silence(&mut self, beats: &[u64], now: Instant) -> Duration {
        self.0.resize(beats.len(), (0, now));
        let changed = self.0.iter_mut().zip(beats).filter(|((known, _), beat)| known != *beat || **beat == 0);
        for (known, beat) in changed {
            *known = (*beat, now);
        }
        self.0.iter().map(|(_, since)| now - *since).max().unwrap_or_default()
    }
}

/// A write that is repeated. Each runs on a thread of its own, as it may hang.
struct Check {
    fault: Fault,
    write: fn(&StorageProbe) -> Result<()>,
    running: Option<JoinHandle<Result<()>>>,
    began: Instant,
    is_failing: bool,
}

impl Check {
    fn new(fault: Fault, write: fn(&StorageProbe) -> Result<()>) -> Self {
        Self { fault, write, running: None, began: Instant::now(), is_failing: false }
    }

    fn poll(&mut self, probe: &Arc<StorageProbe>, is_wanted: bool, timeout: Duration) {
        let failure = match self.running.take_if(|thread| thread.is_finished()).map(JoinHandle::join) {
            Some(Ok(Err(error))) => Some(error.message),
            Some(Err(_)) => Some("the check has panicked".to_owned()),
            Some(Ok(Ok(()))) => {
                self.is_failing = false;
                None
            }
            None => (self.running.is_some() && self.began.elapsed() >= timeout).then(|| format!("no answer within {timeout:?}")),
        };

        if let Some(failure) = failure
            && !std::mem::replace(&mut self.is_failing, true)
        {
            tracing::warn!("this worker {}: {failure}", self.fault);
        }

        if (is_wanted || self.is_failing) && self.running.is_none() && self.began.elapsed() >= timeout / CHECKS_PER_TIMEOUT {
            let probe = probe.clone();
            let write = self.write;
            self.running = thread::Builder::new()
                .name("storage-check".to_owned())
                .spawn(move || write(&probe))
                .inspect_err(|error| tracing::warn!(%error, "cannot start a thread to check this worker's storage"))
                .ok();
            self.began = Instant::now();
        }
    }
}

/// Keeps this worker's health current until the sender of `end` is dropped.
pub(super) fn run(group: &Group, probe: StorageProbe, stop: &StopSignal, end: &Receiver<()>) {
    let probe = Arc::new(probe);
    let timeout = group.node().fault_timeout();
    let mut checks =
        [Check::new(Fault::Volume, StorageProbe::write_volume), Check::new(Fault::Bucket, StorageProbe::write_bucket)];
    let mut progressed = Instant::now();
    let mut complete = 0;
    let mut heartbeats = Heartbeats::default();

    while end.recv_timeout(POLL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
        let state = group.state();
        // That barrier waits for a sink's target, possibly for hours.
        let is_publishing = state.phase == Phase::Publish && state.started_us.is_some();
        if std::mem::replace(&mut complete, state.complete) != state.complete || !state.is_waiting() || is_publishing {
            progressed = Instant::now();
        }

        let is_late = progressed.elapsed() >= timeout / CHECKS_PER_TIMEOUT;
        let is_wanted = is_late || standby_for(&state, group.ordinal).is_some();
        for check in &mut checks {
            check.poll(&probe, is_wanted, timeout);
        }

        let job = lock(&group.own_job).upgrade();
        let silence = heartbeats.silence(&job.as_ref().map_or_else(Vec::new, |job| job.heartbeats()), Instant::now());
        let mut health = Health::default();
        health.fault = checks.iter().find(|check| check.is_failing).map(|check| check.fault);
        health.fault = health.fault.or((silence >= timeout * TURN_TIMEOUTS_MAX).then_some(Fault::StuckCore));
        health.waits_for_connector =
            is_late && job.is_some_and(|job| job.connectors().iter().any(|(.., status)| status.waits_for.is_some()));
        group.node().set_health(health);

        if stop.is_requested() {
            group.announce_drain();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_core_that_runs_can_be_silent() {
        let mut heartbeats = Heartbeats::default();
        let start = Instant::now();
        let beats = [[0, 0], [0, 0], [1, 1], [2, 1], [3, 1], [4, 0], [5, 0]];
        let silence =
            |(second, beats): (u64, &[u64; 2])| heartbeats.silence(beats, start + Duration::from_secs(second)).as_secs();
        assert_eq!(Vec::from_iter((0..).zip(&beats).map(silence)), [0, 0, 0, 1, 2, 0, 0]);
    }
}
