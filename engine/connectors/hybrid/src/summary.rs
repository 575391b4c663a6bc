//! What the index finds out about the history, and the boundary that follows from it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use twox_hash::XxHash3_64;

use crate::connect::composite::SwitchPoint;
use crate::error::{Code, Diagnostic, Result};
use crate::options::ON_GAP;
use crate::overlap::{Coverage, RowCounts};
use crate::switch::{Boundary, Rule, Switch};

/// Some rows of one partition.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Span {
    first: i64,
    last: i64,
    rows: u64,
    /// The sum of each row's [`checksum`], which is that of the whole range if every offset is there once.
    checksum: u64,
    watermark_us: Option<i64>,
}

impl Span {
    pub fn of_row(offset: i64, watermark_us: Option<i64>) -> Self {
        Self { first: offset, last: offset, rows: 1, checksum: checksum(offset, offset), watermark_us }
    }

    fn merge(&mut self, other: &Self) {
        self.first = self.first.min(other.first);
        self.last = self.last.max(other.last);
        self.rows += other.rows;
        self.checksum = self.checksum.wrapping_add(other.checksum);
        self.watermark_us = self.watermark_us.max(other.watermark_us);
    }

    fn missing(&self) -> u64 {
        (self.last.abs_diff(self.first) + 1).saturating_sub(self.rows)
    }

    fn has_duplicates(&self) -> bool {
        self.missing() == 0 && self.checksum != checksum(self.first, self.last)
    }
}

/// The checksums of adjacent ranges add up to that of their union.
fn checksum(first: i64, last: i64) -> u64 {
    let hash = |offset: i64| XxHash3_64::oneshot(&offset.to_le_bytes());
    hash(last + 1).wrapping_sub(hash(first))
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Summary {
    /// For a switch by offsets.
    pub partitions: BTreeMap<i32, Span>,
    pub bad_records: u64,
    /// The bad records whose partition is known.
    pub bad_by_partition: BTreeMap<i32, u64>,
    /// For a switch by time: the greatest watermark, [`Boundary::latest_us`] and the [`Coverage`].
    pub watermark_us: Option<i64>,
    pub latest_us: Option<i64>,
    pub earliest_us: Option<i64>,
    pub rows: RowCounts,
}

impl Summary {
    pub fn add(&mut self, partition: i32, span: &Span) {
        self.partitions.entry(partition).and_modify(|all| all.merge(span)).or_insert(*span);
    }

    pub fn merge(&mut self, other: &Self) {
        for (partition, span) in &other.partitions {
            self.add(*partition, span);
        }

        self.bad_records += other.bad_records;
        self.watermark_us = self.watermark_us.max(other.watermark_us);
        self.latest_us = self.latest_us.max(other.latest_us);
        self.earliest_us = self.earliest_us.into_iter().chain(other.earliest_us).min();
        self.rows.merge(&other.rows);

        for (partition, records) in &other.bad_by_partition {
            self.assign(*partition, *records);
        }
    }

    /// Notes the partition of some bad records.
    pub fn assign(&mut self, partition: i32, records: u64) {
        *self.bad_by_partition.entry(partition).or_default() += records;
    }

    /// Call it on the summary of one split. Its unreadable records belong to its only partition, or else to the holes between
    /// its own offsets, if they explain them all.
    pub fn assign_unreadable(&mut self) {
        let unreadable = self.bad_records - self.bad_by_partition.values().sum::<u64>();
        let holes = Vec::from_iter(self.unexplained());
        if let [(partition, _)] = holes[..] {
            self.assign(partition, unreadable);
        } else if holes.iter().map(|(_, offsets)| *offsets).fold(0, u64::saturating_add) <= unreadable {
            for (partition, offsets) in holes {
                self.assign(partition, offsets);
            }
        }
    }

    /// For each partition, how many more offsets it lacks than it has bad records.
    fn unexplained(&self) -> impl Iterator<Item = (i32, u64)> {
        let bad = |partition: i32| self.bad_by_partition.get(&partition).copied().unwrap_or(0);
        self.partitions.iter().map(move |(partition, span)| (*partition, span.missing().saturating_sub(bad(*partition))))
    }

    /// Call it on the summary of the whole history.
    pub fn boundary(&self, switch: &Switch) -> Result<Boundary> {
        if !switch.ignores_gaps {
            self.check_gaps()?;
        }

        let (point, watermark_us) = match switch.rule {
            Rule::Offsets(_) => {
                let end = |partition| switch.ends.as_ref().map_or(i64::MAX, |ends| ends.get(partition).copied().unwrap_or(0));
                let next = self.partitions.iter().map(|(partition, span)| (*partition, end(partition).min(span.last + 1)));
                // The watermark of a job that has read the same rows from the topic.
                (SwitchPoint::Offsets(next.collect()), self.partitions.values().map(|span| span.watermark_us).min().flatten())
            }
            Rule::Time(us) => (SwitchPoint::Time(us), self.watermark_us.min(Some(us - 1))),
        };

        let partitions_us =
            self.partitions.iter().filter_map(|(partition, span)| Some((*partition, span.watermark_us?))).collect();
        let coverage =
            self.earliest_us.map(|earliest_us| Coverage { earliest_us, rows: self.rows.clone(), bad_records: self.bad_records });
        Ok(Boundary { point, coverage, partitions_us, watermark_us: watermark_us.unwrap_or(i64::MIN), latest_us: self.latest_us })
    }

    fn check_gaps(&self) -> Result<()> {
        if let Some((partition, _)) = self.partitions.iter().find(|(_, span)| span.has_duplicates()) {
            let message = format!("the history repeats offsets of partition {partition}, and may lack others");
            return Err(Diagnostic::new(Code::RecordsGone, message).hint(format!(
                "remove the duplicates and start with a new checkpoint directory; if a record may give several rows, set \
                 '{ON_GAP}' = 'ignore'"
            )));
        }

        let Some((partition, 1..)) = self.unexplained().max_by_key(|(_, offsets)| *offsets) else { return Ok(()) };
        let span @ Span { first, last, .. } = self.partitions[&partition];
        let message = format!("the history lacks {} offsets of partition {partition} between {first} and {last}", span.missing());

        Err(Diagnostic::new(Code::RecordsGone, message).hint(format!(
            "if files are missing or were still being published, start with a new checkpoint directory once they are there; if the \
             topic has transactions or is compacted, or these offsets are skipped bad records, set '{ON_GAP}' = 'ignore'"
        )))
    }
}
