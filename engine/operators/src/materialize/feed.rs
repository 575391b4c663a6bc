//! Sends a core's part of a view to whatever serves it: the restored rows as epoch 0, then each epoch's changes.

use std::fmt::Debug;

use tiderace_storage::Shard;

use crate::batch::DeltaBatch;
use crate::error::Result;
use crate::ids::Epoch;
use crate::row_weights::RowWeights;
use crate::{EpochMark, Progress, SLICE_ROWS};

/// Carries one view's changes from one core, in order. No method blocks; the core is unparked when there is room again.
pub trait FeedLane: Debug + Send {
    /// Whether the view is served. Once rows flow, this only changes from true to false.
    fn is_wanted(&self) -> bool;
    /// Whether more may be sent.
    fn has_room(&mut self) -> bool;
    /// Whether all that was sent has arrived.
    fn is_drained(&mut self) -> bool;
    /// Whether the core has waited long enough to report it.
    fn is_stalled(&self) -> bool;
    /// Sends changes of an epoch.
    fn rows(&mut self, epoch: Epoch, batch: DeltaBatch) -> Result<()>;
    /// Ends an epoch.
    fn mark(&mut self, epoch: Epoch, is_last: bool);
}

#[derive(Debug)]
pub(super) struct Feed {
    pub(super) lane: Box<dyn FeedLane>,
    /// The position in the restored rows; `None` once they are sent.
    cursor: Option<u64>,
    /// The last epoch whose mark was sent.
    marked: Epoch,
}

impl Feed {
    pub(super) fn new(lane: Box<dyn FeedLane>) -> Self {
        Self { lane, cursor: Some(0), marked: Epoch(0) }
    }

    /// Done when changes may be sent. `rows` must not change before that.
    pub(super) fn prepare(&mut self, rows: &mut RowWeights, shard: &mut Shard) -> Result<Progress> {
        if !self.lane.has_room() {
            return Ok(Progress::Waiting);
        }
        let Some(cursor) = self.cursor else { return Ok(Progress::Done) };

        let (batch, next) = rows.scan(shard, cursor, SLICE_ROWS)?;
        self.lane.rows(Epoch(0), batch)?;
        self.cursor = next;
        if next.is_none() {
            self.lane.mark(Epoch(0), false);
        }

        Ok(Progress::More)
    }

    /// Sends the mark, once however often it is called.
    pub(super) fn end_epoch(&mut self, mark: &EpochMark, rows: &mut RowWeights, shard: &mut Shard) -> Result<Progress> {
        if self.marked < mark.epoch {
            let progress = self.prepare(rows, shard)?;
            if progress != Progress::Done {
                return Ok(progress);
            }
            self.lane.mark(mark.epoch, mark.last);
            self.marked = mark.epoch;
        }

        // Links close when the run ends, and would drop what they still carry.
        Ok(if mark.last && !self.lane.is_drained() { Progress::Waiting } else { Progress::Done })
    }
}
