//! Postpones the next cut while a checkpoint is late, so that rows keep flowing.
//!
//! All cores of the job must cut at the same epoch, so each postponement goes through the log. The state machine ignores one that
//! comes after the checkpoint is complete, and no core passes an epoch before the log has it.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use tiderace_protocol::{Command, Phase};

use crate::cluster::Participant;
use crate::control::Control;
use crate::ids::Epoch;
use crate::wake::{IDLE_TIMEOUT, Wake};

/// How long the job waits at its cut first. A checkpoint that is only a little late doesn't delay the next.
const GRACE: Duration = Duration::from_millis(500);
/// How far a cut is moved at least beyond the epoch that is due.
const LEAD_MIN: Duration = Duration::from_secs(1);
/// The longest postponement. All input of that time is read again after a crash.
const POSTPONED_MAX: Duration = Duration::from_secs(300);
/// How much more output a worker keeps for the next checkpoint meanwhile, unless that is over a quarter of its free space.
const OUTPUT_BYTES_MAX: u64 = 1 << 30;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// What a worker's cores share with the thread that postpones their cut.
#[derive(Debug, Default)]
pub(crate) struct Postponement {
    /// The checkpoint that a core has last waited for, and the epoch at which it did.
    late: (AtomicU64, AtomicU64),
    /// The epoch to which the cut after a checkpoint has moved, by the parity of that checkpoint: the log may be one ahead of a core.
    cuts: [AtomicU64; 2],
    /// A core's share of [`OUTPUT_BYTES_MAX`].
    core_bytes_max: AtomicU64,
    is_closed: AtomicBool,
    wake: Wake,
}

impl Postponement {
    /// A core waits at the `planned` cut for checkpoint `version`.
    pub(super) fn request(&self, version: u64, planned: Epoch) {
        if self.late.0.load(Ordering::Relaxed) < version {
            self.late.1.fetch_max(planned.0, Ordering::Relaxed);
            self.late.0.fetch_max(version, Ordering::Release);
            self.wake.notify();
        }
    }

    /// The cut after checkpoint `version` is at this epoch or later.
    pub(super) fn cut_after(&self, version: u64) -> Epoch {
        Epoch(self.cuts[version as usize % 2].load(Ordering::Relaxed))
    }

    pub(super) fn limit_output(&self, free_bytes: u64, cores: usize) {
        self.core_bytes_max.store(OUTPUT_BYTES_MAX.min(free_bytes / 4) / cores as u64, Ordering::Relaxed);
    }

    /// How much output a core may keep beyond its planned cut.
    pub(super) fn core_bytes_max(&self) -> u64 {
        self.core_bytes_max.load(Ordering::Relaxed)
    }

    pub(super) fn close(&self) {
        self.is_closed.store(true, Ordering::Release);
        self.wake.notify();
    }

    /// The body of the thread; returns after [`Self::close`]. A checkpoint is due `every` epochs of `tick_ms`.
    pub(crate) fn run(&self, participant: &Participant, control: &Control, every: u64, tick_ms: u64) {
        let is_closed = || self.is_closed.load(Ordering::Acquire);
        let late = || self.late.0.load(Ordering::Acquire);
        let epochs = |time: Duration| (time.as_millis() as u64).div_ceil(tick_ms);
        let lead = epochs(LEAD_MIN).max(every / 2);
        let mut version = 0;
        self.wake.attach();

        while !is_closed() {
            if late() == version {
                self.wake.sleep(IDLE_TIMEOUT, || is_closed() || late() > version);
                continue;
            }

            version = late();
            let planned = self.late.1.load(Ordering::Relaxed);
            let since = Instant::now();

            let mut state = participant.wait(0, Duration::ZERO);
            let mut proposed = 0;
            while state.complete + 1 == version && participant.is_in_run(&state) && !is_closed() {
                if self.cuts[version as usize % 2].fetch_max(state.postponed_cut, Ordering::Relaxed) < state.postponed_cut {
                    control.wake_cores();
                }

                // A checkpoint that waits to be published has filled the publish queue, which must pause the job.
                let is_wanted = (GRACE..POSTPONED_MAX).contains(&since.elapsed()) && state.phase != Phase::Publish;
                let due = planned + epochs(since.elapsed());
                if is_wanted && (proposed..due + lead.div_ceil(2)).contains(&state.postponed_cut) {
                    proposed = due + lead;
                    participant.propose(Command::Postpone { version, epoch: proposed });
                }
                state = participant.wait(state.applied, POLL_INTERVAL);
            }
        }
    }
}
