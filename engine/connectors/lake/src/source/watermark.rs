//! A core's watermark: a split without rows holds it at the table's [`Progress`], and below the unread history.

use std::collections::VecDeque;

use arrow::array::RecordBatch;
use chrono::Utc;
use tiderace_base::error::Result;
use tiderace_base::ids::SplitId;
use tiderace_connect::connect::row_times::{event_times, watermarks};
use tiderace_connect::connect::{EventTime, ScanHints, SourceEvent};

use super::progress::Progress;

/// Above the IDs of all splits with rows.
pub const FLOOR: SplitId = SplitId(1 << 31);

#[derive(Default)]
pub struct Floor {
    /// The polls that reached a step, until the core has taken them. The reader's ring limits their number.
    arrivals: VecDeque<(u64, u64)>,
    epoch: u64,
    watermark_us: Option<i64>,
    is_reported: bool,
}

impl Floor {
    /// Opens the split anew, which ends its idleness before the following rows can move the watermark.
    pub fn open(&mut self, out: &mut Vec<SourceEvent>) {
        out.extend([SourceEvent::SplitFinished(FLOOR), SourceEvent::SplitOpened(FLOOR)]);
        self.is_reported = false;
    }

    /// Records that all rows before `step` are in `poll` or earlier ones.
    pub fn arrive(&mut self, poll: u64, step: u64) {
        self.arrivals.push_back((poll, step));
    }

    pub fn acknowledge(&mut self, progress: &mut Progress, core: usize, polls: u64, epoch: u64) {
        self.epoch = epoch;
        while let Some((_, step)) = self.arrivals.front().copied().filter(|(poll, _)| *poll <= polls) {
            progress.arrive(core, step, epoch);
            self.arrivals.pop_front();
        }
    }

    /// Reports only changes, since a report restarts the idle timeout.
    pub fn report(&mut self, progress: &Progress, least_unread_us: i64) -> Option<(SplitId, EventTime)> {
        let watermark_us = Some(progress.watermark_us(self.epoch).min(least_unread_us.saturating_sub(1)));
        if self.is_reported && watermark_us <= self.watermark_us {
            return None;
        }
        self.watermark_us = self.watermark_us.max(watermark_us);
        self.is_reported = true;
        self.watermark_us.map(|us| (FLOOR, EventTime::Reached(us)))
    }
}

/// The greatest watermark of the rows that the job won't reject as being from the future.
pub fn greatest_us(hints: &ScanHints, rows: &RecordBatch) -> Result<Option<i64>> {
    let Some(exprs) = &hints.time else { return Ok(None) };
    let limit_us = hints.max_future_us.map_or(i64::MAX, |us| Utc::now().timestamp_micros().saturating_add(us));
    let times = event_times(exprs, rows)?;
    let watermarks = watermarks(exprs, rows)?;
    Ok(watermarks.iter().zip(&times).filter(|(_, time)| time.is_some_and(|us| us <= limit_us)).filter_map(|(us, _)| us).max())
}
