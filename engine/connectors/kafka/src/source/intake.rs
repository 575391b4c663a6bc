//! Sorts what a feed delivers during one poll into the reader's partitions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use bytes::Bytes;
use rdkafka::error::RDKafkaErrorCode;

use super::fetched::{FetchedRecord, POLL_BYTES, Spares};
use super::partition::{Needs, Partition};
use crate::error::Result;

/// What a poll has taken so far.
pub struct Taken {
    /// Records and events.
    pub items: usize,
    pub items_max: usize,
    /// The size of keys and values.
    pub bytes: usize,
}

impl Taken {
    pub fn has_room(&self) -> bool {
        self.items < self.items_max && self.bytes < POLL_BYTES
    }
}

/// Borrows the reader's fields of the same names.
pub struct Intake<'a> {
    pub partitions: &'a mut BTreeMap<u64, Partition>,
    pub touched: &'a mut BTreeSet<u64>,
    pub doubted: &'a mut BTreeSet<u64>,
    pub spares: &'a mut Spares,
    pub needs: &'a mut Needs,
    pub fetch_error: &'a mut Option<(u64, String)>,
    pub waited: Duration,
    pub taken: Taken,
}

impl Intake<'_> {
    /// Has `deliver` pass on consecutive items of one partition; `None` if the reader doesn't have that partition.
    pub fn partition<T>(&mut self, number: u64, deliver: impl FnOnce(&mut Inlet<'_>) -> T) -> Option<T> {
        let partition = self.partitions.get_mut(&number)?;
        self.spares.lend(&mut partition.records);
        self.fetch_error.take_if(|(of, _)| *of == number);

        let buffered_bytes = partition.records.bytes();
        let mut inlet = Inlet { partition, needs: self.needs, taken: &mut self.taken, error: None };
        let result = deliver(&mut inlet);
        if let Some(error) = inlet.error {
            *self.fetch_error = Some((number, format!("partition {}: {error}", partition.split.start.name())));
        }
        self.doubted.extend((!partition.gaps.is_empty()).then_some(number));

        if partition.records.bytes() > buffered_bytes {
            partition.watermarking.is_idle = false;
            partition.watermarking.active_at = self.waited;
            partition.split.needs_probe.store(false, Relaxed);
        }

        partition.last_received = Some(Instant::now());
        self.touched.insert(number);
        Some(result)
    }
}

/// Takes one partition's records and events, in order.
pub struct Inlet<'a> {
    partition: &'a mut Partition,
    needs: &'a mut Needs,
    taken: &'a mut Taken,
    /// An error that the feed can recover from.
    error: Option<RDKafkaErrorCode>,
}

impl Inlet<'_> {
    /// Returns whether the poll has room for more. `buffer`: the one that has the record's value, if it can be shared.
    #[inline(always)]
    pub fn record(&mut self, record: &FetchedRecord<'_>, buffer: Option<&Bytes>) -> bool {
        self.partition.take(record, buffer, self.needs);
        self.taken.items += 1;
        self.taken.bytes += record.key.map_or(0, <[u8]>::len) + record.value.map_or(0, <[u8]>::len);
        self.taken.has_room()
    }

    /// Nothing can be read from `offset` on, for now.
    pub fn end(&mut self, offset: i64) {
        self.taken.items += 1;
        self.partition.reach_end(offset, self.needs);
    }

    pub fn error(&mut self, error: RDKafkaErrorCode, offset: i64) -> Result<()> {
        self.taken.items += 1;
        self.error = self.partition.fail(error, offset)?.or(self.error);
        Ok(())
    }
}
