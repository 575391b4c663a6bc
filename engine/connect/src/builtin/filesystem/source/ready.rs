//! Decoded input that waits to be delivered, so that a poll can end at an exact row.
//!
//! A split is delivered in [steps](crate::connect::SourceReader::ended_step) of [`STEP_ROWS`] rows, counted from its start. Where a
//! step ends therefore depends neither on the size of reads nor on where a job resumed.

use std::collections::VecDeque;

use super::position::Positions;
use crate::connect::{SourceBatch, SourceEvent};
use crate::ids::SplitId;

/// About as many rows as a core reads in a default tick. Changing it changes which rows are late.
pub const STEP_ROWS: u64 = 100_000;
/// A poll that asks for fewer rows is treated as asking for this many.
const POLL_ROWS_MIN: usize = 32;

/// Rows, with the line that each comes from.
pub(super) struct Rows {
    pub batch: SourceBatch,
    pub lines: Vec<i64>,
}

impl Rows {
    /// Removes and returns the rows from index `at` on, with the bad records that follow that row in the file.
    pub fn split_off(&mut self, at: usize) -> Self {
        let SourceBatch { split, rows, weights, rejected } = &mut self.batch;
        let lines = self.lines.split_off(at.min(self.lines.len()));
        let first_line = lines.first().map_or(u64::MAX, |line| *line as u64);
        let before = rejected.iter().take_while(|bad| bad.position.unwrap_or(u64::MAX) <= first_line).count();
        let count = rows.num_rows() - at;
        let rest = SourceBatch {
            split: *split,
            rows: rows.slice(at, count),
            weights: weights.slice(at, count),
            rejected: rejected.split_off(before),
        };

        *rows = rows.slice(0, at);
        *weights = weights.slice(0, at);
        Self { batch: rest, lines }
    }
}

enum Item {
    Rows(Rows),
    Other(SourceEvent),
}

/// What one read has produced, in order.
#[derive(Default)]
pub(super) struct Ready {
    items: VecDeque<Item>,
    /// The last step that ended: its split, and its nominal number of rows from the split's start.
    last_step: Option<(SplitId, u64)>,
}

impl Ready {
    pub fn push(&mut self, event: SourceEvent) {
        self.items.push_back(Item::Other(event));
    }

    pub fn push_rows(&mut self, rows: Rows) {
        self.items.push_back(Item::Rows(rows));
    }

    pub fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    /// The number of rows and bad records.
    pub fn records(&self) -> usize {
        let records = self.items.iter().map(|item| match item {
            Item::Rows(Rows { batch, .. }) | Item::Other(SourceEvent::Rows(batch)) => {
                batch.rows.num_rows() + batch.rejected.len()
            }
            Item::Other(_) => 0,
        });
        records.sum()
    }

    /// The split of each batch that has a bad record.
    pub fn faulty_splits(&self) -> impl Iterator<Item = SplitId> {
        self.items.iter().filter_map(|item| match item {
            Item::Rows(Rows { batch, .. }) | Item::Other(SourceEvent::Rows(batch)) => {
                (!batch.rejected.is_empty()).then_some(batch.split)
            }
            Item::Other(_) => None,
        })
    }

    /// Moves everything up to the end of the next step to `out`, and counts it in `positions`. Stops after about `rows_max` rows,
    /// as one read can have 100 000 narrow ones. Returns whether a step ended.
    pub fn deliver(&mut self, positions: &mut Positions, rows_max: usize, out: &mut Vec<SourceEvent>) -> bool {
        let rows_max = rows_max.max(POLL_ROWS_MIN);
        let mut delivered = 0;
        while let Some(item) = self.items.pop_front() {
            let (event, ends_step) = match item {
                Item::Other(event) => (event, false),
                Item::Rows(_) if delivered >= rows_max => {
                    self.items.push_front(item);
                    return false;
                }
                Item::Rows(mut rows) => {
                    // In halves, as each split copies the line numbers behind it.
                    while rows.batch.rows.num_rows() / 2 > rows_max {
                        let half = whole_updates(&rows.batch, rows.batch.rows.num_rows() / 2);
                        self.items.push_front(Item::Rows(rows.split_off(half)));
                    }

                    let end = self.step_end(&rows.batch, positions.rows(rows.batch.split));
                    if let Some(at) = end.filter(|at| *at < rows.batch.rows.num_rows()) {
                        self.items.push_front(Item::Rows(rows.split_off(at)));
                    }
                    delivered += rows.batch.rows.num_rows();
                    positions.note_lines(&rows.batch, &rows.lines);
                    (SourceEvent::Rows(rows.batch), end.is_some())
                }
            };

            positions.note(std::slice::from_ref(&event));
            out.push(event);
            if ends_step {
                return true;
            }
        }

        false
    }

    /// How many rows of `batch` complete the current step, if it has enough. `delivered` rows of its split precede it.
    fn step_end(&mut self, batch: &SourceBatch, delivered: u64) -> Option<usize> {
        let mut end = (delivered / STEP_ROWS + 1) * STEP_ROWS;
        if self.last_step == Some((batch.split, end)) {
            end += STEP_ROWS;
        }
        let count = usize::try_from(end - delivered).ok().filter(|count| *count <= batch.rows.num_rows())?;
        self.last_step = Some((batch.split, end));
        Some(whole_updates(batch, count))
    }
}

/// `count`, or one less if that many rows end with a retraction, which may be the first half of an update.
fn whole_updates(batch: &SourceBatch, count: usize) -> usize {
    count - usize::from(batch.weights.get(count - 1) < 0)
}
