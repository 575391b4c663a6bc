//! A loaded checkpoint, which becomes another by reading only the blocks in which they differ.
//!
//! Blocks are compared by place and checksum, so the two checkpoints may be in different folders, and need not be related.

use std::collections::BTreeMap;

use hashbrown::{HashMap, HashSet};

use super::format::{BlockLocation, SectionKind, manifest_name, read_payload};
use super::restore::Restore;
use super::{Checkpoint, CheckpointError, Checkpoints, Part, damaged, vnode_of};
use crate::device::Device;
use crate::page_store::DEVICE_TIMEOUT;
use crate::shard::{Dropped, Shard, TableId};

/// A shard that nobody uses, and the checkpoint that it holds.
#[derive(Debug)]
pub struct LoadedShard {
    shard: Shard,
    held: Option<Checkpoint>,
    dropped: Dropped,
    /// It has only some of the records that its checkpoint counts.
    is_import: bool,
    /// A replaced vnode has been found to lack keys that were loaded, so the next ones are emptied first.
    has_lost_keys: bool,
}

/// How a part of the next checkpoint relates to what is loaded.
struct Difference {
    blocks: Vec<BlockLocation>,
    /// How many of them are loaded. Without any, the part is replaced.
    loaded: usize,
}

impl LoadedShard {
    /// It holds nothing. `shard` must be new; it may have a device.
    #[must_use]
    pub fn new(shard: Shard) -> Self {
        Self { shard, held: None, dropped: Dropped::default(), is_import: false, has_lost_keys: false }
    }

    /// Like [`new`](Self::new), for the copy of an [`ImportWriter`](super::ImportWriter).
    #[must_use]
    pub fn for_import(shard: Shard) -> Self {
        Self { is_import: true, ..Self::new(shard) }
    }

    /// Undoes the changes of `shard` since `checkpoint`, which it has written or was restored from. Tables that have not
    /// [kept their old records](Shard::keep_old_records) are read again by [`update`](Self::update); after a later cut that is
    /// [confirmed](Shard::confirm_cut), all are.
    #[must_use]
    pub fn rolled_back(mut shard: Shard, checkpoint: Checkpoint) -> Self {
        match shard.roll_back(checkpoint.version(), checkpoint.records()) {
            Some(dropped) => Self { held: Some(checkpoint), dropped, ..Self::new(shard) },
            None => Self::new(shard),
        }
    }

    /// The memory that it takes.
    #[must_use]
    pub fn used_bytes(&self) -> usize {
        self.shard.used_bytes()
    }

    /// See [`Shard::set_budget`]. The next [`update`](Self::update) ends within it.
    pub fn set_budget(&mut self, bytes: usize) {
        self.shard.set_budget(bytes);
    }

    /// The shard, as [`Checkpoints::restore`] would leave it. Call [`update`](Self::update) first.
    #[must_use]
    pub fn into_shard(mut self) -> Shard {
        self.shard.reset_store_counts();
        self.shard
    }

    /// Makes it hold `next`, one of `checkpoints`. Also returns the size of the blocks that were needed for that.
    pub fn update(self, checkpoints: &mut Checkpoints<impl Device>, next: &Checkpoint) -> Result<(Self, u64), CheckpointError> {
        let Self { mut shard, held, dropped, is_import, mut has_lost_keys } = self;
        let mut held = held.filter(|held| held.vnode_count() == next.vnode_count()).as_ref().map(by_part).unwrap_or_default();
        if dropped.has_ordered {
            held.remove(&Part::Ordered);
        }

        let difference = |(part, blocks): (Part, Vec<BlockLocation>)| {
            let loaded = held.get(&part).filter(|held| blocks.starts_with(held)).map_or(0, Vec::len);
            (part, Difference { blocks, loaded })
        };
        let parts: BTreeMap<Part, Difference> = by_part(next).into_iter().map(difference).collect();
        let is_replaced = |part: &&Part| **part != Part::Ordered && parts.get(*part).is_none_or(|of| of.loaded == 0);
        let replaced = Vec::from_iter(held.keys().filter(is_replaced).copied());

        // Removing a record costs more than loading one.
        let bytes = if 3 * replaced.len() >= held.len() {
            shard.retain_tables(false, |_| false);
            checkpoints.restore_some(next, &mut shard, &|_| true, &mut |_, _| true).map(|()| next.block_bytes())?
        } else {
            let reread = read_tables_again(checkpoints, &mut shard, next, &parts, dropped.point)?;
            // Emptying a vnode takes a pass over the shard. Overwriting it doesn't, and the count shows if keys are left over.
            let (emptied, overwritten) =
                if is_import || has_lost_keys { (&replaced[..], &[][..]) } else { (&[][..], &replaced[..]) };
            remove_outdated(checkpoints, &mut shard, next.vnode_count(), &parts, emptied)?;

            let mut added = add_blocks(checkpoints, &mut shard, next, parts.values())?;
            if !overwritten.is_empty() && shard.records() != next.records() {
                has_lost_keys = true;
                for id in point_ids(&shard) {
                    remove_vnodes(&mut shard, id, next.vnode_count(), &overwritten.iter().copied().collect())?;
                }
                shard.retain_tables(true, |_| true);
                added += add_blocks(checkpoints, &mut shard, next, overwritten.iter().filter_map(|part| parts.get(part)))?;
            }

            reread + added
        };
        shard.make_room()?;

        // Another thread may go on with it.
        shard.finish_io(DEVICE_TIMEOUT)?;
        if shard.records() != next.records() && !is_import {
            let because = format!("found {} records, expected {}", shard.records(), next.records());
            return Err(CheckpointError::Damaged { file: manifest_name(next.version()), because });
        }

        Ok((Self { shard, held: Some(next.clone()), dropped: Dropped::default(), is_import, has_lost_keys }, bytes))
    }
}

/// The blocks of each part, in the order in which they are applied.
fn by_part(checkpoint: &Checkpoint) -> BTreeMap<Part, Vec<BlockLocation>> {
    let mut parts = BTreeMap::<Part, Vec<BlockLocation>>::new();
    let blocks = &checkpoint.body.blocks;
    for block in blocks.iter().filter(|block| !block.is_log).chain(blocks.iter().filter(|block| block.is_log)) {
        parts.entry(block.part).or_default().push(*block);
    }
    parts
}

fn size_of_blocks(blocks: &[BlockLocation]) -> u64 {
    blocks.iter().map(|block| u64::from(block.bytes)).sum()
}

/// The vnodes whose loaded blocks stay valid.
fn kept(parts: &BTreeMap<Part, Difference>) -> impl Iterator<Item = (&Part, &Difference)> {
    parts.iter().filter(|(part, of)| **part != Part::Ordered && of.loaded > 0)
}

/// A block has records of several tables, so all are read.
fn read_tables_again(
    checkpoints: &mut Checkpoints<impl Device>,
    shard: &mut Shard,
    next: &Checkpoint,
    parts: &BTreeMap<Part, Difference>,
    tables: HashSet<TableId>,
) -> Result<u64, CheckpointError> {
    if tables.is_empty() {
        return Ok(0);
    }
    shard.retain_tables(true, |id| !tables.contains(&id));
    let mut restore = Restore::new(next.vnode_count(), |_: TableId, _: &[u8]| true);
    restore.only = Some(tables);
    let loaded = kept(parts).map(|(_, of)| &of.blocks[..of.loaded]);
    loaded.map(|blocks| checkpoints.restore_part(blocks, shard, &mut restore).map(|()| size_of_blocks(blocks))).sum()
}

/// Removes the records of the `replaced` vnodes, and of tables that a new block clears.
fn remove_outdated(
    checkpoints: &mut Checkpoints<impl Device>,
    shard: &mut Shard,
    vnode_count: u32,
    parts: &BTreeMap<Part, Difference>,
    replaced: &[Part],
) -> Result<(), CheckpointError> {
    let mut cleared = HashMap::<TableId, HashSet<Part>>::new();
    let added = Vec::from_iter(kept(parts).flat_map(|(_, of)| &of.blocks[of.loaded..]).copied());
    checkpoints.read_blocks(&added, |location, payload| {
        let read = read_payload(payload, |record| {
            if record.kind == SectionKind::Cleared {
                cleared.entry(record.table).or_default().insert(location.part);
            }
        });
        read.ok_or_else(|| damaged(location, "has invalid records"))
    })?;

    let kept_count = kept(parts).count();
    let keeps_ordered = parts.get(&Part::Ordered).is_some_and(|of| of.loaded > 0);
    shard.retain_tables(keeps_ordered, |id| cleared.get(&id).map_or(0, HashSet::len) < kept_count);

    for id in point_ids(shard) {
        let mut outdated = cleared.remove(&id).unwrap_or_default();
        outdated.extend(replaced);
        remove_vnodes(shard, id, vnode_count, &outdated)?;
    }
    shard.retain_tables(true, |_| true);
    Ok(())
}

fn point_ids(shard: &Shard) -> Vec<TableId> {
    shard.point_tables().into_iter().map(|(id, _)| id).collect()
}

fn remove_vnodes(shard: &mut Shard, table: TableId, vnode_count: u32, vnodes: &HashSet<Part>) -> Result<(), CheckpointError> {
    if !vnodes.is_empty() {
        let is_removed = Vec::from_iter((0..vnode_count).map(|vnode| vnodes.contains(&Part::Vnode(vnode))));
        shard.remove_by_hash(table, &|hash| is_removed[vnode_of(hash, vnode_count) as usize])?;
    }
    Ok(())
}

fn add_blocks<'a>(
    checkpoints: &mut Checkpoints<impl Device>,
    shard: &mut Shard,
    next: &Checkpoint,
    parts: impl Iterator<Item = &'a Difference>,
) -> Result<u64, CheckpointError> {
    let mut restore = Restore::new(next.vnode_count(), |_: TableId, _: &[u8]| true);
    let mut bytes = 0;
    restore.overwrites = true;
    for blocks in parts.map(|of| &of.blocks[of.loaded..]) {
        checkpoints.restore_part(blocks, shard, &mut restore)?;
        bytes += size_of_blocks(blocks);
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests;
