//! The offsets between which a job has read its partitions.

use std::collections::BTreeMap;

use super::offset::{BROKEN, DELETED, PartitionOffset};
use super::scan::{Bound, Scan};
use super::shared::SharedState;
use crate::connect::Position;
use crate::connect::replay::gone;
use crate::error::Result;
use crate::{ffi, lock};

/// The table with the end of these partitions. Nothing may be lost on the way, whatever the job has accepted.
pub fn ending_at(scan: &Scan, read: &[PartitionOffset]) -> Scan {
    Scan {
        end: Some(Bound::Read(read.iter().map(|partition| (partition.key(), partition.offset)).collect())),
        discovery: None,
        continues_after_loss: false,
        accepted_loss: 0,
        resume_offsets: BTreeMap::new(),
        ..scan.clone()
    }
}

/// The position from which these partitions are read again.
pub fn rewound(scan: &Scan, read: &[PartitionOffset]) -> Result<Position> {
    let mut position = Position::new();
    for partition in read {
        let first = first_offset(scan, partition)?;
        let is_gone = partition.is_missing || partition.topic_id == DELETED;
        if first == BROKEN || is_gone && first < partition.offset {
            return Err(gone(format_args!("the job has gone on after a loss in partition {}", partition.name())));
        }

        let PartitionOffset { layout, topic, topic_id, partition, offset, .. } = partition.clone();
        let stamped_from = scan.has_stamps.then_some(0);
        let end = Some(offset);
        let start =
            PartitionOffset { layout, topic, topic_id, partition, offset: first, end, stamped_from, ..Default::default() };
        position.extend((first < offset).then(|| (start.number(), serde_json::json!(start))));
    }

    Ok(position)
}

/// Earlier releases didn't store it, so the table's options stand in.
fn first_offset(scan: &Scan, partition: &PartitionOffset) -> Result<i64> {
    let of_options = match &scan.start {
        Bound::Earliest => Some(0),
        Bound::Offsets(given) => given.get(&partition.partition).copied(),
        Bound::Latest | Bound::Group | Bound::Time(_) | Bound::Read(_) => None,
    };
    partition.first.or(of_options).ok_or_else(|| {
        gone(format_args!("the job began in a release that did not record its first offset in partition {}", partition.name()))
            .hint("say where it began, with 'scan.startup.mode' = 'earliest-offset' or 'specific-offsets'")
    })
}

/// Fails if the partitions that a replay has just been assigned may lack records before their ends.
pub fn check_assigned(shared: &SharedState) -> Result<()> {
    let assignment = lock(&shared.assignment).clone();
    if let Some(split) = assignment.splits.iter().find(|split| !split.start.ends_at(split.first_high)) {
        return Err(gone(format_args!("partition {} no longer has the last records that the job has read", split.start.name())));
    }

    // Of upserts, only the last of each key counts.
    let Some(client) = assignment.client.filter(|_| !shared.scan.is_read_as_upserts) else { return Ok(()) };
    let is_compacted = |topic: &&String| {
        let settings = ffi::topic_settings(&client, topic, client.lookup_timeout()).unwrap_or_default();
        settings.get("cleanup.policy").is_some_and(|policy| policy.contains("compact"))
    };
    assignment.topics.iter().find(is_compacted).map_or(Ok(()), |topic| Err(gone(format_args!("topic '{topic}' is compacted"))))
}
