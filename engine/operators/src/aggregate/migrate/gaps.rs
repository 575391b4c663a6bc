//! The rows of a group that an aggregate has missed because an edit added it later.
//!
//! Calls share their counts, so a new sum or extreme may find a count that includes rows it never saw. A group that existed at the
//! edit says so after its slot; all other records end with the slot.
//!
//! ```text
//! record: slot ‖ gap ‖ gap ‖ …        gap: offset of the state u32 ‖ rows missed i64, or −1 if the result is to be NULL
//! ```

use std::borrow::Cow;

use tiderace_storage::{RecordRef, Shard, TableId};

use crate::aggregate::Aggregates;
use crate::aggregate::arithmetic::numeric::array;
use crate::aggregate::evaluate::Evaluation;

const GAP_BYTES: usize = 12;
/// Instead of a number of rows: the result is NULL.
pub(super) const UNKNOWN: i64 = -1;

/// The state's offset and the missed rows of each gap in the bytes after a slot.
pub(super) fn gaps_in(bytes: &[u8]) -> impl Iterator<Item = (usize, i64)> {
    let gaps = bytes.as_chunks::<GAP_BYTES>().0.iter();
    gaps.map(|gap| (u32::from_le_bytes(array(gap, 0)) as usize, i64::from_le_bytes(array(gap, 4))))
}

pub(super) fn push_gap(record: &mut Vec<u8>, at: usize, missed: i64) {
    record.extend_from_slice(&(at as u32).to_le_bytes());
    record.extend_from_slice(&missed.to_le_bytes());
}

/// The gaps of concatenated slots: the slot's index, the state's offset, and the missed rows.
#[derive(Debug, Default)]
pub(crate) struct Gaps(Vec<(usize, usize, i64)>);

impl Gaps {
    /// The gaps for two versions of `count` slots, one after the other.
    pub(crate) fn twice(&self, count: usize) -> Self {
        Self(self.0.iter().flat_map(|(row, at, missed)| [(*row, *at, *missed), (row + count, *at, *missed)]).collect())
    }

    /// The slots as one call must see them.
    pub(in crate::aggregate) fn apply<'s>(&self, evaluation: &Evaluation, slots: &'s [u8], width: usize) -> Cow<'s, [u8]> {
        let mut slots = Cow::Borrowed(slots);
        let (value, count) = evaluation.states();
        for (row, _, missed) in self.0.iter().filter(|(_, at, _)| *at == value && evaluation.can_be_null()) {
            let slot = &mut slots.to_mut()[row * width..][..width];
            match count {
                Some(at) if *missed != UNKNOWN => {
                    let seen = i64::from_le_bytes(array(slot, at)) - missed;
                    slot[at..at + 8].copy_from_slice(&seen.to_le_bytes());
                }
                _ => slot.fill(0),
            }
        }

        slots
    }
}

/// Where a group's record is stored.
#[derive(Clone, Copy)]
pub(crate) struct GroupLocation<'k> {
    pub table: TableId,
    pub hash: u64,
    pub key: &'k [u8],
}

impl Aggregates {
    /// Adds the gaps of groups whose slots are gathered from index `first` on.
    pub(crate) fn gather_gaps(&self, shard: &mut Shard, groups: TableId, records: &[RecordRef], first: usize, out: &mut Gaps) {
        let width = self.record_width();
        let table = shard.point(groups, width);
        for (row, record) in (first..).zip(records) {
            let value = table.value(*record);
            if value.len() > width {
                out.0.extend(gaps_in(&value[width..]).map(|(at, missed)| (row, at, missed)));
            }
        }
    }

    /// After one group was merged into another, gives the second the gaps of the first. The second's record may move.
    pub(crate) fn merge_gaps(&self, shard: &mut Shard, from: GroupLocation<'_>, into: GroupLocation<'_>) {
        let width = self.record_width();
        let Some(source) = shard.point(from.table, width).get(from.hash, from.key).filter(|value| value.len() > width) else {
            return;
        };
        let gaps = source[width..].to_vec();
        let table = shard.point(into.table, width);
        let Some(mut record) = table.get(into.hash, into.key).map(<[u8]>::to_vec) else { return };

        for (at, _) in gaps_in(&gaps) {
            if gaps_in(&record[width..]).all(|(known, _)| known != at) {
                push_gap(&mut record, at, UNKNOWN);
            }
        }
        table.put(into.hash, into.key, &record);
    }
}
