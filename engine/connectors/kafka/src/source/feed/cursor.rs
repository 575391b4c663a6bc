//! Where the next fetch of a partition begins, and which broker gets it.

use kafka_protocol::ResponseError;
use kafka_protocol::messages::fetch_response::PartitionData;
use rdkafka::error::RDKafkaErrorCode;
use uuid::Uuid;

use super::chunk::Chunk;
use crate::protocol::batch::Header;
use crate::protocol::scan::BatchScan;

#[derive(Clone, Copy)]
pub struct Rules {
    pub reads_committed: bool,
    pub checks_crcs: bool,
}

/// A new leader may lack records that were already read, and have others at their offsets. So when the epoch of the batches
/// changes, the last offset that was read is fetched again, and must still have its old epoch.
#[derive(Clone, Copy, PartialEq, Eq)]
enum EpochCheck {
    None,
    Pending(i32),
    Passed(i32),
}

pub struct Cursor {
    pub topic: String,
    /// That of its split. If the split has none, it is nil until a lookup has one.
    pub topic_id: Uuid,
    /// Whether the last lookup had that id, so that a fetch may name it.
    pub has_listed_id: bool,
    pub partition: i32,
    next: i64,
    leader: Option<i32>,
    /// The highest that a lookup has reported. Any other leader rejects a fetch with it.
    pub leader_epoch: i32,
    /// The epoch of the last batch that was read.
    batch_epoch: Option<i32>,
    check: EpochCheck,
    reported_end: Option<i64>,
    /// The response that last had records of it.
    pub served: u64,
    pub is_paused: bool,
    /// Its offset is gone. The assigner decides how to go on.
    is_stopped: bool,
    /// Why it has no leader.
    pub failure: Option<ResponseError>,
}

impl Cursor {
    pub fn new(topic: String, topic_id: Uuid, partition: i32, next: i64) -> Self {
        Self {
            topic,
            topic_id,
            has_listed_id: false,
            partition,
            next,
            leader: None,
            leader_epoch: -1,
            batch_epoch: None,
            check: EpochCheck::None,
            reported_end: None,
            served: 0,
            is_paused: false,
            is_stopped: false,
            failure: None,
        }
    }

    pub fn is_active(&self) -> bool {
        !self.is_paused && !self.is_stopped
    }

    pub fn leader(&self) -> Option<i32> {
        self.leader
    }

    /// The offset to request.
    pub fn offset(&self) -> i64 {
        self.next - i64::from(matches!(self.check, EpochCheck::Pending(_)))
    }

    /// Ignores what a broker with stale metadata says.
    pub fn set_leader(&mut self, leader: Option<i32>, epoch: i32) {
        if epoch >= self.leader_epoch || epoch < 0 {
            self.leader = leader;
            self.leader_epoch = epoch;
            self.failure = leader.is_none().then_some(ResponseError::LeaderNotAvailable);
        }
    }

    /// Forgets the leader, so that the next fetch waits for a lookup.
    pub fn fail(&mut self, error: ResponseError) {
        self.leader = None;
        self.failure = Some(error);
    }

    /// Moves past the response to a fetch from [`Self::offset`].
    pub fn accept(&mut self, data: PartitionData, rules: Rules) -> Chunk {
        match (ResponseError::try_from_code(data.error_code), self.check) {
            (None, _) => return self.accept_records(data, rules),
            // The batch to compare with has expired.
            (Some(ResponseError::OffsetOutOfRange), EpochCheck::Pending(epoch)) => self.check = EpochCheck::Passed(epoch),
            (Some(ResponseError::OffsetOutOfRange), _) => return self.stop(RDKafkaErrorCode::OffsetOutOfRange),
            (Some(error @ ResponseError::TopicAuthorizationFailed), _) => {
                self.fail(error);
                // The next end clears the error.
                self.reported_end = None;
                return Chunk { error: Some((RDKafkaErrorCode::TopicAuthorizationFailed, self.next)), ..Chunk::default() };
            }
            (Some(error), _) => self.fail(error),
        }

        Chunk::default()
    }

    fn stop(&mut self, error: RDKafkaErrorCode) -> Chunk {
        self.is_stopped = true;
        Chunk { error: Some((error, self.next)), ..Chunk::default() }
    }

    fn accept_records(&mut self, data: PartitionData, rules: Rules) -> Chunk {
        let bytes = data.records.unwrap_or_default();
        let from = self.next;

        let first = Header::parse(&bytes);
        if let (Ok(Some(first)), Some(epoch)) = (&first, self.batch_epoch) {
            match self.check {
                _ if first.base_offset < from && first.leader_epoch != epoch => {
                    return self.stop(RDKafkaErrorCode::LogTruncation);
                }
                EpochCheck::Pending(new) => self.check = EpochCheck::Passed(new),
                check if first.leader_epoch == epoch || check == EpochCheck::Passed(first.leader_epoch) => {}
                _ => {
                    self.check = EpochCheck::Pending(first.leader_epoch);
                    return Chunk::default();
                }
            }
        }

        // An unreadable batch ends this loop, and is reported when the scan reaches it.
        let mut rest = &bytes[..];
        while let Ok(Some(batch)) = Header::parse(rest) {
            self.next = self.next.max(batch.last_offset + 1);
            self.batch_epoch = Some(batch.leader_epoch);
            rest = &rest[batch.bytes..];
        }

        let readable = if rules.reads_committed { data.last_stable_offset } else { data.high_watermark };
        let readable = if readable < 0 { data.high_watermark } else { readable };
        let end = Some(self.next).filter(|next| (0..=*next).contains(&readable) && self.reported_end != Some(*next));
        self.reported_end = end.or(self.reported_end);

        let aborted = data.aborted_transactions.into_iter().flatten().filter(|_| rules.reads_committed);
        let aborted = aborted.map(|transaction| (transaction.first_offset, transaction.producer_id.0)).collect();
        let batches = (!matches!(first, Ok(None))).then(|| BatchScan::new(bytes, from, aborted, rules.checks_crcs));
        Chunk { batches, end, error: None }
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;
    use crate::protocol::batch::HEADER_BYTES;

    const RULES: Rules = Rules { reads_committed: true, checks_crcs: false };

    /// A response with one batch, of which compaction has left only the header.
    fn response(offsets: Range<i64>, epoch: i32) -> PartitionData {
        let mut batch = vec![0; HEADER_BYTES];
        batch[..8].copy_from_slice(&offsets.start.to_be_bytes());
        batch[11] = HEADER_BYTES as u8 - 12;
        batch[15] = epoch as u8;
        batch[16] = 2;
        batch[26] = (offsets.end - offsets.start - 1) as u8;
        PartitionData::default().with_records(Some(batch.into())).with_high_watermark(100).with_last_stable_offset(100)
    }

    /// Has read offsets 0 to 9 of epoch 1, and is offered offset 10 of epoch 2.
    fn after_a_leader_change() -> Cursor {
        let mut cursor = Cursor::new("t".to_owned(), Uuid::nil(), 0, 0);
        assert!(cursor.accept(response(0..10, 1), RULES).batches.is_some());
        assert!(cursor.accept(response(10..20, 2), RULES).is_empty());
        assert_eq!(cursor.offset(), 9);
        cursor
    }

    #[test]
    fn a_new_leader_is_followed_if_it_has_the_last_batch_or_that_batch_is_gone() {
        let expired = PartitionData::default().with_error_code(ResponseError::OffsetOutOfRange.code());
        for check in [response(0..10, 1), expired] {
            let mut cursor = after_a_leader_change();
            assert!(cursor.accept(check, RULES).error.is_none());
            assert_eq!(cursor.offset(), 10);
            assert!(cursor.accept(response(10..20, 2), RULES).batches.is_some());
            assert_eq!(cursor.offset(), 20);
        }
    }

    #[test]
    fn a_new_leader_that_has_replaced_read_records_stops_the_partition() {
        let mut cursor = after_a_leader_change();
        let chunk = cursor.accept(response(5..10, 2), RULES);
        assert!(chunk.batches.is_none() && !cursor.is_active());
        assert_eq!(chunk.error, Some((RDKafkaErrorCode::LogTruncation, 10)));
    }

    #[test]
    fn stale_metadata_does_not_bring_back_an_old_leader() {
        let mut cursor = Cursor::new("t".to_owned(), Uuid::nil(), 0, 0);
        cursor.set_leader(Some(2), 5);
        cursor.set_leader(Some(1), 4);
        assert_eq!((cursor.leader(), cursor.leader_epoch), (Some(2), 5));
    }
}
