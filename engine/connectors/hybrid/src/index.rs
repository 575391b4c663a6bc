//! The first pass over a core's share of the history, which reads only offsets and event times.

use std::time::SystemTime;

use arrow::array::TimestampMicrosecondArray;
use arrow::compute::min;

use crate::columns::{event_times, watermarks};
use crate::connect::SourceBatch;
use crate::error::{Code, Diagnostic, Result};
use crate::options::OFFSET_COLUMNS;
use crate::summary::{Span, Summary};
use crate::switch::{Offsets, Rule, Switch};
use crate::unread::UnreadTimes;

/// As many as a Kafka source reads.
const PARTITIONS_MAX: usize = 100_000;

#[derive(Default)]
pub struct Index {
    pub summary: Summary,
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
        let (summary, mut unplaced) = (&mut self.summary, Vec::new());
        match &switch.rule {
            Rule::Offsets(columns) => {
                for (row, (place, watermark_us)) in Offsets::of(&batch.rows, columns)?.iter().zip(watermarks).enumerate() {
                    match place {
                        Some((partition, offset)) => summary.add(partition, &Span::of_row(offset, watermark_us)),
                        None => unplaced.push(row),
                    }
                }
            }
            Rule::Time(switch_us) => {
                summary.watermark_us = summary.watermark_us.max(watermarks.max().flatten());
                summary.latest_us = summary.latest_us.max(times.iter().flatten().filter(|us| us < switch_us).max());
                unplaced.extend(times.iter().enumerate().filter_map(|(row, us)| us.is_none().then_some(row)));
            }
        }
        summary.bad_records += (batch.rejected.len() + unplaced.len()) as u64;
        if summary.partitions.len() > PARTITIONS_MAX {
            return Err(Diagnostic::new(Code::InvalidOption, format!("the history has more than {PARTITIONS_MAX} partitions"))
                .hint(format!("check that '{OFFSET_COLUMNS}' names the partition first")));
        }
        Ok(unplaced)
    }
}
