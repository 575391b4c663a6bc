//! Goes through one partition's batches in a fetch response, and leaves out transaction markers and aborted records.

use std::ops::Range;

use bytes::Bytes;

use super::batch::{HEADER_BYTES, Header, RawRecord, Unreadable};
pub use super::compression::Decompressor;

/// The end of the key of a marker that aborts a transaction.
const ABORT: [u8; 2] = [0, 0];

pub struct BatchScan {
    bytes: Bytes,
    /// Where the next batch begins.
    next: usize,
    /// Records below this offset are skipped: a response begins with a whole batch.
    from: i64,
    checks_crcs: bool,
    /// The first offsets and producers of aborted transactions that haven't begun yet, the last first.
    aborted: Vec<(i64, i64)>,
    /// Producers that are inside an aborted transaction.
    aborting: Vec<i64>,
    batch: Header,
    /// See [`Self::offset`].
    offset: i64,
    /// How many records of `batch` are unread, and where they are: in `decompressed` if it has a codec.
    unread: (u32, Range<usize>),
    decompressed: Bytes,
}

impl BatchScan {
    /// `aborted`: the first offset and the producer of each aborted transaction.
    pub fn new(bytes: Bytes, from: i64, mut aborted: Vec<(i64, i64)>, checks_crcs: bool) -> Self {
        aborted.sort_unstable_by(|a, b| b.cmp(a));
        let batch = Header::default();
        Self {
            bytes,
            next: 0,
            from,
            checks_crcs,
            aborted,
            aborting: Vec::new(),
            batch,
            offset: from,
            unread: (0, 0..0),
            decompressed: Bytes::new(),
        }
    }

    /// The first offset of the batch that is being read. If its header is corrupt, the first offset after the previous one.
    pub fn offset(&self) -> i64 {
        self.offset
    }

    /// Passes records, and the buffer that they lie in, to `take` until it returns false; returns whether all have been read.
    #[inline]
    pub fn read(
        &mut self,
        decompressor: &mut Decompressor,
        mut take: impl FnMut(&Header, &RawRecord<'_>, &Bytes) -> Result<bool, Unreadable>,
    ) -> Result<bool, Unreadable> {
        loop {
            let mut count = self.unread.0;
            let mut rest = self.records();
            let mut has_room = true;
            let buffer = self.buffer();
            while count > 0 && has_room {
                let record = self.batch.record(&mut rest).ok_or(Unreadable::Corrupt)?;
                count -= 1;
                has_room = record.offset < self.from || take(&self.batch, &record, buffer)?;
            }

            let end = self.unread.1.end;
            self.unread = (count, end - rest.len()..end);
            if !has_room {
                return Ok(false);
            }
            if !self.next_batch(decompressor)? {
                return Ok(true);
            }
        }
    }

    fn buffer(&self) -> &Bytes {
        if self.batch.codec() == 0 { &self.bytes } else { &self.decompressed }
    }

    fn records(&self) -> &[u8] {
        &self.buffer()[self.unread.1.clone()]
    }

    fn next_batch(&mut self, decompressor: &mut Decompressor) -> Result<bool, Unreadable> {
        if self.next > 0 {
            self.offset = self.batch.last_offset + 1;
        }

        let Some(batch) = Header::parse(&self.bytes[self.next..])? else { return Ok(false) };
        let (start, end) = (self.next, self.next + batch.bytes);
        self.batch = batch;
        self.offset = batch.base_offset;
        self.next = end;
        self.unread = (0, 0..0);
        if self.checks_crcs && !batch.is_intact(&self.bytes[start..end]) {
            return Err(Unreadable::Corrupt);
        }

        while let Some((_, producer)) = self.aborted.pop_if(|(first, _)| *first <= batch.last_offset) {
            self.aborting.push(producer);
        }

        let is_aborted = batch.is_transactional() && self.aborting.contains(&batch.producer_id);
        if batch.records == 0 || is_aborted && !batch.is_control() {
            return Ok(true);
        }

        let mut records = start + HEADER_BYTES..end;
        if batch.codec() != 0 {
            let mut decompressed = Vec::with_capacity(self.decompressed.len().max(2 * records.len()));
            decompressor.decompress(batch.codec(), &self.bytes[records], &mut decompressed)?;
            self.decompressed = decompressed.into();
            records = 0..self.decompressed.len();
        }

        self.unread = (if batch.is_control() { 0 } else { batch.records }, records);
        if batch.is_control() {
            let marker = batch.record(&mut self.records()).ok_or(Unreadable::Corrupt)?;
            if marker.key.and_then(|key| key.get(2..4)) == Some(&ABORT) {
                self.aborting.retain(|producer| *producer != batch.producer_id);
            }
        }

        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use kafka_protocol::protocol::StrBytes;
    use kafka_protocol::records::{Compression, Record, RecordBatchEncoder, RecordEncodeOptions, TimestampType};
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    /// The records of one producer, or the marker that commits or aborts them.
    #[derive(Clone, Debug)]
    enum ProducerStep {
        Write(Vec<Option<Vec<u8>>>),
        End { commits: bool },
    }

    /// A log as the `kafka-protocol` crate encodes it, its aborted transactions, and its committed offsets and values.
    #[derive(Default)]
    struct Log {
        bytes: Vec<u8>,
        aborted: Vec<(i64, i64)>,
        committed: Vec<(i64, Option<Vec<u8>>)>,
    }

    /// Producer 0 uses no transactions.
    fn log(steps: Vec<(i64, ProducerStep)>) -> Log {
        let mut log = Log::default();
        let mut open = [const { Vec::new() }; 3];
        let mut offset = 0;
        for (producer, step) in steps.into_iter().chain([1, 2].map(|producer| (producer, ProducerStep::End { commits: true }))) {
            let mut record = |control, key: Option<Vec<u8>>, value: Option<Vec<u8>>| {
                // Gaps, as compaction leaves them.
                offset += 2;
                Record {
                    transactional: producer > 0,
                    control,
                    delete_horizon: false,
                    partition_leader_epoch: 0,
                    producer_id: producer,
                    producer_epoch: 0,
                    timestamp_type: TimestampType::Creation,
                    offset,
                    sequence: offset as i32,
                    timestamp: offset * 1000,
                    key: key.map(Bytes::from),
                    value: value.map(Bytes::from),
                    headers: [(StrBytes::from_static_str("h"), None)].into(),
                }
            };

            let pending: &mut Vec<(i64, Option<Vec<u8>>)> = &mut open[producer as usize];
            let records = match step {
                ProducerStep::Write(values) => {
                    let records = Vec::from_iter(values.iter().map(|value| record(false, None, value.clone())));
                    let visible = if producer == 0 { &mut log.committed } else { pending };
                    visible.extend(records.iter().map(|record| record.offset).zip(values));
                    records
                }
                ProducerStep::End { commits } => {
                    log.aborted.extend(pending.first().filter(|_| !commits).map(|(first, _)| (*first, producer)));
                    log.committed.extend(pending.drain(..).filter(|_| commits));
                    vec![record(true, Some(vec![0, 0, 0, commits.into()]), None)]
                }
            };

            let options = RecordEncodeOptions { version: 2, compression: Compression::None };
            RecordBatchEncoder::encode(&mut log.bytes, &records, &options).unwrap();
        }

        log.committed.sort();
        log
    }

    fn logs() -> impl Strategy<Value = Vec<(i64, ProducerStep)>> {
        let values = prop::collection::vec(prop::option::of(prop::collection::vec(any::<u8>(), 0..200)), 1..5);
        let step =
            prop_oneof![values.prop_map(ProducerStep::Write), any::<bool>().prop_map(|commits| ProducerStep::End { commits })];
        prop::collection::vec((0..3i64, step), 0..20)
    }

    /// Reads with a stop after every `step` records.
    fn read(mut scan: BatchScan, step: usize) -> Result<Vec<(i64, Option<Vec<u8>>)>, Unreadable> {
        let mut found = Vec::new();
        let mut take = |_: &Header, record: &RawRecord<'_>, _: &Bytes| {
            record.frame_headers(&mut Vec::new()).ok_or(Unreadable::Corrupt)?;
            found.push((record.offset, record.value.map(<[u8]>::to_vec)));
            Ok(found.len() % step != 0)
        };
        while !scan.read(&mut Decompressor::default(), &mut take)? {}
        Ok(found)
    }

    #[test]
    fn a_corrupt_header_is_not_blamed_on_the_previous_batch() {
        // Their offsets are 2 and 4, and 6.
        let Log { bytes, .. } = log(vec![(0, ProducerStep::Write(vec![None, None])), (0, ProducerStep::Write(vec![None]))]);
        let second = Header::parse(&bytes).unwrap().unwrap().bytes;
        for (start, offset) in [(0, 2), (second, 5)] {
            let mut bytes = bytes.clone();
            // The sign of the length.
            bytes[start + 8] = 0x80;
            let mut scan = BatchScan::new(bytes.into(), 2, Vec::new(), true);
            assert_eq!(scan.read(&mut Decompressor::default(), |_, _, _| Ok(true)), Err(Unreadable::Corrupt));
            assert_eq!(scan.offset(), offset);
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 500, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]
        #[test]
        fn exactly_the_committed_records_are_read(steps in logs(), from in 0..20i64, step in 1..6usize, cut in 0..2000usize) {
            let Log { bytes, aborted, mut committed } = log(steps);
            committed.retain(|(offset, _)| *offset >= from);
            let scan = |length| BatchScan::new(Bytes::copy_from_slice(&bytes[..length]), from, aborted.clone(), true);
            prop_assert_eq!(&read(scan(bytes.len()), step).unwrap(), &committed);
            prop_assert!(committed.starts_with(&read(scan(cut.min(bytes.len())), step).unwrap()));
        }

        #[test]
        fn damaged_batches_never_panic_or_yield_a_wrong_value(steps in logs(), at in any::<prop::sample::Index>(), flip in 1..=255u8) {
            let Log { mut bytes, committed, .. } = log(steps.into_iter().map(|(_, step)| (0, step)).collect());
            *at.get_mut(&mut bytes) ^= flip;
            let scan = |checks_crcs| BatchScan::new(bytes.clone().into(), i64::MIN, Vec::new(), checks_crcs);
            drop(read(scan(false), 1));
            // The checksum doesn't cover the base offset.
            let found = read(scan(true), 1).unwrap_or_default();
            prop_assert!(found.len() <= committed.len() && found.iter().zip(&committed).all(|(a, b)| a.1 == b.1));
        }
    }
}
