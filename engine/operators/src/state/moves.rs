//! Gives tables other IDs within their shard, as when an edit or a rescale changes an operator's position in the plan.

use std::collections::BTreeMap;

use tiderace_storage::{Shard, TableId};

use super::scan::{has_table, make_room, scan_ordered, scan_point};
use crate::error::Result;

/// IDs from here up belong to no node. A table is parked there to break a cycle of moves.
const SPARE_IDS: u64 = 1 << 62;

/// Moves the first table of each pair to the second ID. No two may get the same one.
pub fn move_tables(shard: &mut Shard, moves: Vec<(TableId, TableId)>) -> Result<()> {
    steps(moves).into_iter().try_for_each(|(from, to)| move_table(shard, from, to))
}

/// Orders the moves so that each one's target has been vacated. Only one table of each cycle moves twice.
fn steps(moves: Vec<(TableId, TableId)>) -> Vec<(TableId, TableId)> {
    let mut targets = BTreeMap::from_iter(moves.into_iter().filter(|(from, to)| from != to));
    let mut steps = Vec::with_capacity(targets.len());
    while let Some((first, mut target)) = targets.pop_first() {
        // Each of these waits for the next.
        let mut chain = vec![(first, target)];
        while let Some(next) = targets.remove(&target) {
            chain.push((target, next));
            target = next;
        }

        if target == first {
            let spare = TableId(SPARE_IDS + first.0);
            steps.push((first, spare));
            chain[0].0 = spare;
        }
        steps.extend(chain.into_iter().rev());
    }

    steps
}

/// Copies a table and drops it, so that the next checkpoint sees both as changes. That doubles its memory for a while.
fn move_table(shard: &mut Shard, from: TableId, to: TableId) -> Result<()> {
    copy_point_records(shard, from, to)?;
    scan_ordered(shard, from, |shard, records| {
        for (_, key, value) in records.iter() {
            shard.ordered(from).remove(key);
            shard.ordered(to).put(key, value);
        }
        Ok(())
    })?;

    shard.drop_table(from);
    while shard.reclaim(1) {}
    Ok(())
}

fn copy_point_records(shard: &mut Shard, from: TableId, to: TableId) -> Result<()> {
    if !has_table(shard, from) || shard.point(from, 0).is_empty() {
        return Ok(());
    }

    let width = shard.point(from, 0).value_width();
    let len = shard.point(from, 0).len();
    let before = shard.point(to, width).len_by_prefix();
    scan_point(shard, from, |shard, records| {
        shard.point(to, width).put_distinct(&records.keys.as_batch(), records.values.iter(), before.as_ref());
        while shard.point(to, width).grow_towards(len) {
            make_room(shard)?;
        }
        Ok(())
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use tiderace_storage::ShardOptions;

    use super::*;

    const KEYS: u64 = 3000;

    fn pairs(moves: &[(u64, u64)]) -> Vec<(TableId, TableId)> {
        moves.iter().map(|(from, to)| (TableId(*from), TableId(*to))).collect()
    }

    fn hash(key: u64) -> u64 {
        key.wrapping_mul(0x9E37_79B9_7F4A_7C15)
    }

    #[test]
    fn a_table_is_copied_once_unless_it_breaks_a_cycle() {
        assert_eq!(steps(pairs(&[(1, 2), (2, 3), (5, 5)])), pairs(&[(2, 3), (1, 2)]));
        assert_eq!(steps(pairs(&[(3, 2), (2, 1)])), pairs(&[(2, 1), (3, 2)]));
        assert_eq!(steps(pairs(&[(1, 2), (2, 3), (3, 1)])), pairs(&[(1, SPARE_IDS + 1), (3, 1), (2, 3), (SPARE_IDS + 1, 2)]));
    }

    #[test]
    fn chains_and_cycles_of_moves_keep_all_point_and_ordered_records() {
        let moves = [(1, 2), (2, 3), (3, 1), (4, 5), (5, 4), (6, 7), (7, 8), (10, 9), (11, 10), (12, 12)];
        let mut shard = Shard::new(ShardOptions { budget_bytes: usize::MAX });
        for (from, _) in moves {
            for key in 0..KEYS {
                shard.point(TableId(from), 8).put(hash(key), &key.to_be_bytes(), &from.to_be_bytes());
                shard.ordered(TableId(from)).put(&key.to_be_bytes(), &from.to_be_bytes());
            }
        }

        move_tables(&mut shard, pairs(&moves)).unwrap();

        assert_eq!(shard.records(), 2 * KEYS * moves.len() as u64);
        for (from, to) in moves {
            let expected = Some(&from.to_be_bytes()[..]);
            for key in 0..KEYS {
                assert_eq!(shard.point(TableId(to), 8).get(hash(key), &key.to_be_bytes()), expected);
                assert_eq!(shard.ordered(TableId(to)).get(&key.to_be_bytes()), expected);
            }
        }
    }
}
