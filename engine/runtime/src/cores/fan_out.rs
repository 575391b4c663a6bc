//! Detects nodes with a very high fan-out, such as a join on a hot key.
//!
//! A mark waits for all rows before it, and full lanes would be minutes of work for such a node. So while there is one, all cores
//! read small batches and queue one frame per lane. Detection is based on row counts, so machine speed doesn't affect it.

use std::sync::atomic::{AtomicUsize, Ordering};

use crate::operators::SLICE_ROWS;

/// Rows per source poll while throttled.
pub(crate) const POLL_ROWS: usize = 128;
/// A batch counts as multiplied if it yields this many rows per input row, ...
const FACTOR: u64 = 128;
/// ... and, for throttling to start, this many in total.
const ROWS_MIN: u64 = 4 * SLICE_ROWS as u64;
/// Throttling ends after this many batches and marks without multiplication.
const CALM_STEPS: u32 = 64;

/// Tracks the fan-out of one node on one core. `nodes` counts the job's nodes that multiply rows.
#[derive(Debug, Default)]
pub(crate) struct FanOut {
    batch_rows: u64,
    emitted_before: u64,
    steps_left: u32,
}

impl FanOut {
    /// Starts a batch. `emitted` is the node's total output so far, in rows.
    pub(crate) fn begin(&mut self, batch_rows: usize, emitted: u64, nodes: &AtomicUsize) {
        self.batch_rows = batch_rows as u64;
        self.emitted_before = emitted;
        self.step(false, nodes);
    }

    /// Called after each slice of the batch.
    pub(crate) fn note(&mut self, emitted: u64, nodes: &AtomicUsize) {
        let rows = emitted - self.emitted_before;
        // Cap the threshold, or a large batch would be detected only after the lanes have filled.
        let is_multiplied = rows > (self.batch_rows * FACTOR).min(4 * ROWS_MIN) && (rows > ROWS_MIN || self.steps_left > 0);
        if is_multiplied && std::mem::replace(&mut self.steps_left, CALM_STEPS) == 0 {
            nodes.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// A batch or a mark has passed.
    pub(crate) fn step(&mut self, is_last: bool, nodes: &AtomicUsize) {
        if self.steps_left > 0 {
            self.steps_left = if is_last { 0 } else { self.steps_left - 1 };
            nodes.fetch_sub(usize::from(self.steps_left == 0), Ordering::Relaxed);
        }
    }
}
