//! Which rows a core of a generator produces. Rows are numbered, and core c of k takes the blocks c, c + k, … of them.
//!
//! Cores advance independently, so a rescale finds gaps. It picks the first block from which nothing was read, and deals the blocks
//! from there on to the new cores. What an old core has left before that block moves to one new core, which reads it first.

use std::ops::Range;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::connect::{CoreInit, Position};
use crate::error::{Code, Diagnostic, Result};

/// The only entry of a position.
const ENTRY: u64 = 0;

/// The rest of a block, and further blocks at equal distances.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Stride {
    next: u64,
    block_end: u64,
    /// The rows between two of its blocks.
    gap: u64,
    /// No block begins at or after this row.
    end: u64,
}

#[derive(Serialize, Deserialize)]
struct Stored {
    next: u64,
    block_end: u64,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    inherited: Vec<Stride>,
    /// After a rescale, the first unread row of all cores.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    paced_from: Option<u64>,
}

/// One core's unread rows, which it takes in ascending order.
#[derive(Debug)]
pub struct Blocks {
    block_rows: u64,
    own: Stride,
    /// From cores of earlier runs; all before `own`. The one with the lowest `next` is last.
    inherited: Vec<Stride>,
    /// The row from which a limited rate counts.
    pub paced_from: u64,
}

impl Blocks {
    /// All rows of a core.
    pub fn new(block_rows: u64, init: CoreInit) -> Self {
        let next = u64::from(init.core.0) * block_rows;
        let gap = (init.cores as u64 - 1) * block_rows;
        let own = Stride { next, block_end: next + block_rows, gap, end: u64::MAX };
        Self { block_rows, own, inherited: Vec::new(), paced_from: 0 }
    }

    /// The first unread row.
    pub fn next(&self) -> u64 {
        self.inherited.last().unwrap_or(&self.own).next
    }

    /// Takes at most `rows_max` consecutive rows below `end`.
    pub fn take(&mut self, rows_max: u64, end: u64) -> Range<u64> {
        let stride = self.inherited.last_mut().unwrap_or(&mut self.own);
        let rows = stride.next..stride.block_end.min(end).min(stride.next.saturating_add(rows_max)).max(stride.next);
        stride.next = rows.end;

        if stride.next == stride.block_end {
            stride.next += stride.gap;
            stride.block_end = stride.next + self.block_rows;
            self.order_inherited();
        }

        rows
    }

    fn order_inherited(&mut self) {
        self.inherited.retain(|stride| stride.next < stride.end);
        self.inherited.sort_unstable_by_key(|stride| std::cmp::Reverse(stride.next));
    }

    /// The entry of its position.
    pub fn entry(&self) -> (u64, Value) {
        let Stride { next, block_end, .. } = self.own;
        (ENTRY, json!(Stored { next, block_end, inherited: self.inherited.clone(), paced_from: None }))
    }

    pub fn resume(&mut self, position: &Position) -> Result<()> {
        let stored = read(position, self.block_rows)?;
        self.own.next = stored.next;
        self.own.block_end = stored.block_end;
        self.inherited = stored.inherited;
        self.order_inherited();
        self.paced_from = stored.paced_from.unwrap_or(self.next());
        Ok(())
    }
}

fn read(position: &Position, block_rows: u64) -> Result<Stored> {
    let is_block = |next: u64, end: u64| next < end && end - next <= block_rows && end.is_multiple_of(block_rows);
    let is_valid = |stored: &Stored| {
        is_block(stored.next, stored.block_end) && stored.inherited.iter().all(|stride| is_block(stride.next, stride.block_end))
    };
    let stored = position.get(&ENTRY).and_then(|entry| Stored::deserialize(entry).ok()).filter(is_valid);
    stored.ok_or_else(|| Diagnostic::new(Code::CheckpointMismatch, "the checkpoint has no valid position for this generator"))
}

/// See [`Resumable::redistribute`](crate::connect::Resumable::redistribute).
pub fn redistribute(positions: &[Position], block_rows: u64, cores: usize) -> Result<Vec<Position>> {
    let old = positions.iter().map(|position| read(position, block_rows)).collect::<Result<Vec<_>>>()?;
    let gap = (old.len() as u64).saturating_sub(1) * block_rows;

    // Where the last block that a core has begun ends. After a rescale that is at least where the inherited strides end.
    let begun = |of: &Stored| if of.next + block_rows == of.block_end { of.next.saturating_sub(gap) } else { of.block_end };
    let end = old.iter().map(begun).max().unwrap_or(0);

    let mut left = Vec::new();
    for Stored { next, block_end, inherited, .. } in old {
        left.extend(inherited);
        left.extend((next < end).then_some(Stride { next, block_end, gap, end }));
    }

    let paced_from = Some(left.iter().map(|stride| stride.next).fold(end, u64::min));
    let position = |core: usize| {
        let next = end + core as u64 * block_rows;
        let inherited = left.iter().skip(core).step_by(cores).copied().collect();
        Position::from([(ENTRY, json!(Stored { next, block_end: next + block_rows, inherited, paced_from }))])
    };
    Ok((0..cores).map(position).collect())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use proptest::prelude::*;

    use super::*;
    use crate::ids::CoreId;

    const BLOCK_ROWS: u64 = 4;
    const ROWS: u64 = 600;

    fn blocks(core: usize, cores: usize) -> Blocks {
        Blocks::new(BLOCK_ROWS, CoreInit { core: CoreId(core as u16), cores })
    }

    proptest! {
        /// Each run says how many rows each of its cores reads.
        #[test]
        fn each_row_is_read_once_and_in_order_over_any_rescales(
            runs in prop::collection::vec(prop::collection::vec(prop_oneof![Just(0u64), 0..40u64], 1..8), 1..6),
            last_cores in 1..8usize,
        ) {
            let mut positions = Vec::new();
            let mut all = Vec::new();
            for counts in runs.into_iter().chain([vec![ROWS; last_cores]]) {
                let cores = counts.len();
                let resumed = (!positions.is_empty()).then(|| redistribute(&positions, BLOCK_ROWS, cores).unwrap());
                positions.clear();

                for (core, count) in counts.into_iter().enumerate() {
                    let mut blocks = blocks(core, cores);
                    let mut rows = Vec::new();
                    if let Some(resumed) = &resumed {
                        blocks.resume(&resumed[core]).unwrap();
                    }

                    while (rows.len() as u64) < count && blocks.next() < ROWS {
                        rows.extend(blocks.take(3.min(count - rows.len() as u64), ROWS));
                    }
                    prop_assert!(rows.is_sorted());

                    all.extend(rows);
                    positions.push(Position::from([blocks.entry()]));
                }
            }

            all.sort_unstable();
            prop_assert_eq!(all, Vec::from_iter(0..ROWS));
        }
    }

    #[test]
    fn released_positions_are_dealt_out_and_idle_rescales_add_nothing() {
        let released = [json!({ "next": 9, "block_end": 12, "finished": false }), json!({ "next": 4, "block_end": 8 })];
        let mut positions = released.map(|entry| Position::from([(ENTRY, entry)])).to_vec();
        for cores in [7, 3, 5, 1] {
            positions = redistribute(&positions, BLOCK_ROWS, cores).unwrap();
        }

        let mut only = blocks(0, 1);
        only.resume(&positions[0]).unwrap();
        assert_eq!((only.inherited.len(), only.paced_from), (2, 4));
        assert_eq!([(); 3].map(|()| only.take(100, ROWS)), [4..8, 9..12, 12..16]);
        assert!(redistribute(&positions, BLOCK_ROWS + 1, 2).is_err());
    }
}
