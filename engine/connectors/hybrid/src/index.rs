//! The first pass over a core's share of the history, which reads only offsets and event times.

use std::collections::HashMap;
use std::time::SystemTime;

use arrow::array::TimestampMicrosecondArray;
use arrow::compute::min;
use tiderace_base::ids::SplitId;

use crate::connect::SourceBatch;
use crate::connect::row_times::{event_times, watermarks};
use crate::error::{Code, Diagnostic, Result};
use crate::options::OFFSET_COLUMNS;
use crate::summary::{Span, Summary};
use crate::switch::{Offsets, Rule, Switch};
use crate::unread::UnreadTimes;

/// As many as a Kafka source reads.
const PARTITIONS_MAX: usize = 100_000;

#[derive(Default)]
pub struct Index {
    /// Of the finished splits, and of each other one.
    summary: Summary,
    open: HashMap<SplitId, Summary>,
    pub unread: UnreadTimes,
}

impl Index {
    /// Returns the indexes of the rows that lack what the switch needs.
    pub fn add(&mut self, batch: &SourceBatch, switch: &Switch) -> Result<Vec<usize>> {
        let count = batch.rows.num_rows();
        let (times, watermarks) = match &switch.time {
            Some(exprs) => (event_times(exprs, &batch.rows)?, watermarks(exprs, &batch.rows)?),
            None => (TimestampMicrosecondArray::new_null(count), TimestampMicrosecondArray::new_null(count)),
        };
        self.unread.add(batch.split, count, min(&times).unwrap_or(i64::MAX));

        // The job may reject a row from the future, which must then not have moved the watermark.
        let now_us = SystemTime::UNIX_EPOCH.elapsed().map_or(0, |since| since.as_micros() as i64);
        let watermarks = watermarks.iter().zip(&times).map(|(us, time)| us.filter(|_| time.is_some_and(|time| time <= now_us)));
        let summary = self.open.entry(batch.split).or_default();

        let mut unplaced = Vec::new();
        match &switch.rule {
            Rule::Offsets(columns) => {
                let offsets = Offsets::of(&batch.rows, columns)?;
                for (row, (place, watermark_us)) in offsets.iter().zip(watermarks).enumerate() {
                    match place {
                        Some((partition, offset)) => summary.add(partition, &Span::of_row(offset, watermark_us)),
                        None => unplaced.push(row),
                    }
                }
                for partition in unplaced.iter().filter_map(|row| offsets.partition(*row)) {
                    summary.assign(partition, 1);
                }
            }
            Rule::Time(switch_us) => {
                summary.watermark_us = summary.watermark_us.max(watermarks.max().flatten());
                summary.latest_us = summary.latest_us.max(times.iter().flatten().filter(|us| us < switch_us).max());
                summary.earliest_us = summary.earliest_us.into_iter().chain(min(&times)).min();
                summary.rows.add(*switch_us, times.iter().flatten());
                unplaced.extend(times.iter().enumerate().filter_map(|(row, us)| us.is_none().then_some(row)));
            }
        }

        summary.bad_records += (batch.rejected.len() + unplaced.len()) as u64;
        if summary.partitions.len().max(self.summary.partitions.len()) > PARTITIONS_MAX {
            return Err(Diagnostic::new(Code::InvalidOption, format!("the history has more than {PARTITIONS_MAX} partitions"))
                .hint(format!("check that '{OFFSET_COLUMNS}' names the partition first")));
        }

        Ok(unplaced)
    }

    pub fn finish(&mut self, split: SplitId) {
        if let Some(mut summary) = self.open.remove(&split) {
            summary.assign_unreadable();
            self.summary.merge(&summary);
        }
    }

    pub fn take_summary(&mut self) -> Summary {
        for split in Vec::from_iter(self.open.keys().copied()) {
            self.finish(split);
        }
        std::mem::take(&mut self.summary)
    }
}
