//! Notices a node that turns each row into very many, as a join does for a hot key.
//!
//! A mark waits for all rows before it, and full lanes would be minutes of work for such a node. So while there is one, all cores read few
//! rows at once and let one frame wait on a lane. It goes by rows, not by time: a slow machine changes nothing.

use std::sync::atomic::{AtomicUsize, Ordering};

use crate::operators::SLICE_ROWS;

/// How many rows a source reads at once meanwhile.
pub(super) const POLL_ROWS: usize = 128;
/// A batch is multiplied if it gives so many rows for each of its own, ...
const FACTOR: u64 = 128;
/// ... and, to begin with, so many in all.
const ROWS_MIN: u64 = 4 * SLICE_ROWS as u64;
/// It ends after so many batches and marks without that.
const CALM_STEPS: u32 = 64;

/// Of one node on one core. `nodes` counts those of the job that multiply rows.
#[derive(Debug, Default)]
pub(super) struct FanOut {
    batch_rows: u64,
    emitted_before: u64,
    steps_left: u32,
}

impl FanOut {
    /// A batch begins; the node has `emitted` so many rows since the start.
    pub(super) fn begin(&mut self, batch_rows: usize, emitted: u64, nodes: &AtomicUsize) {
        (self.batch_rows, self.emitted_before) = (batch_rows as u64, emitted);
        self.step(false, nodes);
    }

    /// After each slice of the batch.
    pub(super) fn note(&mut self, emitted: u64, nodes: &AtomicUsize) {
        let rows = emitted - self.emitted_before;
        // A large batch would be noticed only when the lanes have filled behind it.
        let is_multiplied = rows > (self.batch_rows * FACTOR).min(4 * ROWS_MIN) && (rows > ROWS_MIN || self.steps_left > 0);
        if is_multiplied && std::mem::replace(&mut self.steps_left, CALM_STEPS) == 0 {
            nodes.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// A batch or a mark has passed.
    pub(super) fn step(&mut self, is_last: bool, nodes: &AtomicUsize) {
        if self.steps_left > 0 {
            self.steps_left = if is_last { 0 } else { self.steps_left - 1 };
            nodes.fetch_sub(usize::from(self.steps_left == 0), Ordering::Relaxed);
        }
    }
}
