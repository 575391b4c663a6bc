//! The stages by which the driver lets the cores of a run start.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Mutex, OnceLock, PoisonError};

use crate::cores::CorePlan;
use crate::time::TickSchedule;

/// The driver opens each stage, and cores count themselves when they have passed it. Both then call `Control::wake_all`.
#[derive(Default)]
pub(crate) struct Gate {
    /// Stage 1: load state, and check it against the plan. `None`: the job has finished before, so cores end at once.
    pub plan: OnceLock<Option<CorePlan>>,
    pub loaded: AtomicUsize,
    /// Stage 2: open sources, operators and sinks.
    pub may_open: AtomicBool,
    pub opened: AtomicUsize,
    /// Stage 3: rows flow.
    pub schedule: OnceLock<TickSchedule>,
    /// Cores that have ended normally.
    pub drained: AtomicUsize,
    /// Digests of what operators read by themselves, by node name.
    digests: Mutex<Vec<(String, u64)>>,
}

impl Gate {
    /// A core has passed stage 2.
    pub fn has_opened(&self, digests: Vec<(String, u64)>) {
        self.digests.lock().unwrap_or_else(PoisonError::into_inner).extend(digests);
        self.opened.fetch_add(1, Ordering::AcqRel);
    }

    pub fn take_digests(&self) -> Vec<(String, u64)> {
        std::mem::take(&mut self.digests.lock().unwrap_or_else(PoisonError::into_inner))
    }
}
