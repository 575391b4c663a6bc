//! A partition's read position: one entry of a position in a checkpoint.

use serde::{Deserialize, Serialize};
use twox_hash::XxHash3_64;

use super::compaction::CaughtUp;
use crate::connect::Position;
use crate::error::{Code, Diagnostic, Result};

pub const LAYOUT: u32 = 1;
/// In place of the topic id: the partition was deleted, the job continued, and its offset means nothing. It is read from its start if it comes back.
pub const DELETED: &str = "deleted";
/// In place of the first offset: the partition no longer has the records that were read, although it may have their offsets.
pub const BROKEN: i64 = -1;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct PartitionOffset {
    pub layout: u32,
    pub topic: String,
    pub topic_id: String,
    pub partition: i32,
    /// The next offset to read.
    pub offset: i64,
    /// The offset at which the job began, or [`BROKEN`]. Earlier releases stored none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first: Option<i64>,
    /// The exclusive end offset.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub end: Option<i64>,
    /// No record was seen before `offset`, apart from aborted ones.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_empty: bool,
    /// The last record that was read. A job that resumes reads it again, to notice a log that was rewritten meanwhile.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last: Option<Fingerprint>,
    /// Only for a table with deletes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub caught_up: Option<CaughtUp>,
    /// The leader epoch of the last record that was read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub epoch: Option<i32>,
    /// The brokers no longer list the partition, and the job has gone on without it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_missing: bool,
    /// The highest value of `scan.accept-loss` that a start has used.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub accepted_loss: u64,
    /// The offset from which the job has stamped the records, if it does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stamped_from: Option<i64>,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// Identifies a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fingerprint {
    pub offset: i64,
    /// Of its timestamp and value.
    hash: u64,
}

impl Fingerprint {
    pub fn new(offset: i64, time_ms: i64, value: Option<&[u8]>) -> Self {
        Self { offset, hash: XxHash3_64::oneshot(value.unwrap_or_default()) ^ time_ms as u64 }
    }
}

/// A partition's number in a position.
pub fn number(topic: &str, partition: i32) -> u64 {
    (XxHash3_64::oneshot(topic.as_bytes()) >> 1).wrapping_add(partition as u64)
}

/// The core that reads the partition with this number.
pub fn core_of(number: u64, cores: usize) -> usize {
    (number % cores.max(1) as u64) as usize
}

impl PartitionOffset {
    pub fn number(&self) -> u64 {
        number(&self.topic, self.partition)
    }

    pub fn key(&self) -> (String, i32) {
        (self.topic.clone(), self.partition)
    }

    pub fn name(&self) -> String {
        format!("{}/{}", self.topic, self.partition)
    }

    pub fn ends_at(&self, offset: i64) -> bool {
        self.end.is_some_and(|end| offset >= end)
    }
}

pub fn all(positions: &[Position]) -> Result<Vec<PartitionOffset>> {
    let read = |value| PartitionOffset::deserialize(value).ok().filter(|position| position.layout == LAYOUT);
    let partitions: Option<Vec<PartitionOffset>> = positions.iter().flat_map(Position::values).map(read).collect();
    partitions.ok_or_else(|| {
        Diagnostic::new(Code::CheckpointMismatch, "the checkpoint stores Kafka offsets in a format that this version cannot read")
    })
}
