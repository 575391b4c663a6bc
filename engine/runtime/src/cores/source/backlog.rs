//! Keeps a source's backlog from delaying marks and stops: it bounds what is read ahead, and drops that if a stop takes long.

use super::poll_size::RowLimits;
use super::{Ending, Input, SourceStage};
use crate::exchange::allowance::{Allowance, WorkTime};

/// For how long a stop takes rows that the next run could read instead, µs.
const DRAIN_US_MAX: i64 = 1_000_000;

#[derive(Debug)]
pub(super) struct Backlog {
    /// In rows.
    pub allowance: Allowance,
    /// What was read ahead is in no position, and the next run reads it again.
    can_drop: bool,
    /// When the stop began, µs.
    stopped_us: Option<i64>,
    pub is_dropped: bool,
}

impl Backlog {
    pub fn new(can_drop: bool) -> Self {
        Self { allowance: Allowance::default(), can_drop, stopped_us: None, is_dropped: false }
    }

    pub fn is_stopping(&self) -> bool {
        self.stopped_us.is_some()
    }
}

impl SourceStage {
    /// Fits its polls and its read-ahead to the time that its rows take. Returns the most rows that the next poll should take.
    pub fn fit_polls(&mut self, time: WorkTime, rows_min: usize) -> usize {
        let (rows, _) = self.read();
        let limits = RowLimits::of(&mut self.backlog.allowance, rows, time, rows_min);
        if let Input::Io(io) = &self.input {
            io.shared.set_limits(limits);
        }
        limits.poll
    }

    /// Called in each turn once the job stops. Rows that the reader has passed on are still processed, unless they can be dropped.
    pub fn stop(&mut self, now_us: i64) {
        let since_us = *self.backlog.stopped_us.get_or_insert(now_us);
        self.backlog.is_dropped = self.backlog.can_drop && now_us - since_us >= DRAIN_US_MAX;

        // The sources of a lockstep group stop together, with their next step.
        if matches!(self.input, Input::Core(_)) || self.backlog.is_dropped && self.step.is_none() {
            self.ending.get_or_insert(Ending::Stopped);
        }
    }
}
