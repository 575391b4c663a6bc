//! A partition's read position: one entry of a position in a checkpoint.

use serde::{Deserialize, Serialize};
use twox_hash::XxHash3_64;

use crate::connect::Position;
use crate::error::{Code, Diagnostic, Result};

pub const LAYOUT: u32 = 1;
/// In place of the topic id: the partition was deleted and the job continued. It is read from its start if it comes back.
pub const DELETED: &str = "deleted";

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PartitionOffset {
    pub layout: u32,
    pub topic: String,
    pub topic_id: String,
    pub partition: i32,
    /// The next offset to read.
    pub offset: i64,
    /// The exclusive end offset.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub end: Option<i64>,
}

/// A partition's number in a position. Modulo the number of cores it is the core that reads it.
pub fn number(topic: &str, partition: i32) -> u64 {
    (XxHash3_64::oneshot(topic.as_bytes()) >> 1).wrapping_add(partition as u64)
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
        Diagnostic::new(Code::CheckpointMismatch, "the checkpoint has offsets in a layout that this version can't read")
    })
}
