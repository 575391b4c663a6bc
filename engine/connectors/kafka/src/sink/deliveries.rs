//! Remembers some of the delivered records, to look for them after a change of leader.
//!
//! A new leader that lacks records lacks the last one that its predecessor has acknowledged, and an election interrupts deliveries.
//! So it is enough to remember the last record before each pause.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use twox_hash::XxHash3_64;

use crate::lock;

/// Shorter than any election that can lose records.
const PAUSE: Duration = Duration::from_millis(250);
/// For each partition. Beyond it, each record replaces the last.
pub const RECORDS_MAX: usize = 4096;

/// A record, with hashes of its key and value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delivered {
    pub offset: i64,
    pub key: Option<u64>,
    pub value: Option<u64>,
}

impl Delivered {
    pub fn new(offset: i64, key: Option<&[u8]>, value: Option<&[u8]>) -> Self {
        Self { offset, key: key.map(XxHash3_64::oneshot), value: value.map(XxHash3_64::oneshot) }
    }
}

/// By partition.
#[derive(Default)]
pub struct Deliveries(Mutex<BTreeMap<i32, Vec<(Instant, Delivered)>>>);

impl Deliveries {
    pub fn add(&self, partition: i32, time: Instant, record: Delivered) {
        let mut all = lock(&self.0);
        let records = all.entry(partition).or_default();
        let is_full = records.len() >= RECORDS_MAX;
        records.pop_if(|(last, _)| is_full || time - *last < PAUSE);
        records.push((time, record));
    }

    pub fn take(&self) -> impl Iterator<Item = (i32, Instant, Delivered)> + use<> {
        let all = std::mem::take(&mut *lock(&self.0)).into_iter();
        all.flat_map(|(partition, records)| records.into_iter().map(move |(time, record)| (partition, time, record)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_record_of_a_partition_before_each_pause_is_kept() {
        let deliveries = Deliveries::default();
        let start = Instant::now();
        for (partition, time_ms, offset) in [(0, 0, 1), (0, 200, 2), (0, 400, 3), (1, 600, 9), (0, 800, 4), (0, 801, 5)] {
            deliveries.add(partition, start + Duration::from_millis(time_ms), Delivered::new(offset, None, None));
        }
        assert_eq!(Vec::from_iter(deliveries.take().map(|(at, _, record)| (at, record.offset))), [(0, 3), (0, 5), (1, 9)]);
    }
}
