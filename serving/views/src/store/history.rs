//! The recent changes of a view, which all of its subscribers share.

use std::collections::VecDeque;
use std::sync::Arc;

use super::run::Run;

/// Charged for each step besides its rows.
const STEP_BYTES: usize = 128;

/// The net changes of one epoch or checkpoint.
#[derive(Clone, Debug)]
pub(crate) struct Step {
    pub time: u64,
    pub changes: Arc<Run>,
    /// Of the view after the changes.
    pub digest: u64,
}

/// Has every change after `start`. Times without changes have no step.
#[derive(Clone, Debug, Default)]
pub(crate) struct History {
    start: u64,
    start_digest: u64,
    steps: VecDeque<Step>,
    bytes: usize,
}

impl History {
    pub fn starting_at(start: u64, start_digest: u64) -> Self {
        Self { start, start_digest, ..Self::default() }
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn push(&mut self, step: Step) {
        if !step.changes.is_empty() {
            self.bytes += STEP_BYTES + step.changes.bytes();
            self.steps.push_back(step);
        }
    }

    pub fn drop_oldest(&mut self) {
        if let Some(step) = self.steps.pop_front() {
            self.bytes -= STEP_BYTES + step.changes.bytes();
            (self.start, self.start_digest) = (step.time, step.digest);
        }
    }

    /// The view's digest at `time`, and the next step if there is one. `None` if changes after `time` were dropped.
    pub fn at(&self, time: u64) -> Option<(u64, Option<&Step>)> {
        let next = self.steps.partition_point(|step| step.time <= time);
        let digest = next.checked_sub(1).map_or(self.start_digest, |last| self.steps[last].digest);
        (time >= self.start).then(|| (digest, self.steps.get(next)))
    }
}
