//! Puts the blocks of a checkpoint into a shard.

use std::collections::BTreeMap;
use std::ops::Range;

use hashbrown::{HashMap, HashSet};

use super::format::{BlockLocation, BlockRecord, SectionKind, manifest_name, read_payload};
use super::image::{Part, vnode_of};
use super::{Checkpoint, CheckpointError, Checkpoints, damaged};
use crate::bugs::{self, Bug};
use crate::device::Device;
use crate::point::KeyBatch;
use crate::shard::{Shard, TableId};

/// How many records ahead buckets are prefetched.
const BUCKETS_AHEAD: usize = 16;
/// How many evicted records are read at once.
const FETCHED_RECORDS: usize = 512;
/// The final size of indexes is estimated from this share of the vnodes.
const SAMPLE_PART: usize = 16;
/// Smaller checkpoints load quickly in any case.
const ESTIMATED_RECORDS_MIN: u64 = 1 << 16;

impl<D: Device> Checkpoints<D> {
    /// Puts the point records of `vnodes` and the entries of ordered tables that `keep_ordered` accepts into a shard, which must
    /// not contain any of them. Reads no other vnode's blocks. A shard with a device stays within its budget. After an error the
    /// shard must be dropped. Returns the number of records restored.
    pub fn restore(
        &mut self,
        checkpoint: &Checkpoint,
        shard: &mut Shard,
        vnodes: Range<u32>,
        keep_ordered: impl FnMut(TableId, &[u8]) -> bool,
    ) -> Result<u64, CheckpointError> {
        let body = &checkpoint.body;
        let before = shard.records();
        let mut restore = Restore::new(body.vnode_count, keep_ordered);
        self.restore_parts(checkpoint, shard, &|vnode| vnodes.contains(&vnode), &mut restore)?;

        let restored = shard.records().saturating_sub(before);
        let found = restored + restore.rejected;

        // It is unknown how many keys the rejected entries of a log add or remove.
        let is_all = vnodes.start == 0 && vnodes.end >= body.vnode_count && !restore.has_rejected_changes;
        if is_all && found != body.records {
            return Err(CheckpointError::Damaged {
                file: manifest_name(body.version),
                because: format!("found {found} records, expected {}", body.records),
            });
        }

        Ok(restored)
    }

    /// Like [`restore`](Self::restore), for any set of vnodes. It doesn't check the number of records.
    pub fn restore_some(
        &mut self,
        checkpoint: &Checkpoint,
        shard: &mut Shard,
        has_vnode: &dyn Fn(u32) -> bool,
        keep_ordered: &mut dyn FnMut(TableId, &[u8]) -> bool,
    ) -> Result<(), CheckpointError> {
        self.restore_parts(checkpoint, shard, has_vnode, &mut Restore::new(checkpoint.vnode_count(), keep_ordered))
    }

    fn restore_parts<F: FnMut(TableId, &[u8]) -> bool>(
        &mut self,
        checkpoint: &Checkpoint,
        shard: &mut Shard,
        has_vnode: &dyn Fn(u32) -> bool,
        restore: &mut Restore<F>,
    ) -> Result<(), CheckpointError> {
        let body = &checkpoint.body;
        let mut parts: BTreeMap<(Part, bool), Vec<BlockLocation>> = BTreeMap::new();
        for location in &body.blocks {
            if !matches!(location.part, Part::Vnode(vnode) if !has_vnode(vnode)) {
                // The log of ordered tables comes after their base.
                parts.entry((location.part, location.is_log)).or_default().push(*location);
            }
        }

        let vnode_parts = parts.keys().filter(|(part, _)| *part != Part::Ordered).count();
        // An estimate may be too high, so there must be memory to spare.
        let is_estimated = shard.records() == 0
            && body.records >= ESTIMATED_RECORDS_MIN
            && !shard.has_device()
            && body.data_bytes() <= shard.budget_bytes() as u64 / 2;
        for (done, locations) in (1..).zip(parts.values()) {
            self.restore_part(locations, shard, restore)?;
            if is_estimated && done == vnode_parts / SAMPLE_PART {
                let factor = (body.records / shard.records().max(1)).min(SAMPLE_PART as u64);
                shard.expect_growth(factor as usize);
            }
        }

        Ok(())
    }

    /// Reads the blocks of one part, from all layers. Those after the first layer are held in memory meanwhile.
    pub(super) fn restore_part<F: FnMut(TableId, &[u8]) -> bool>(
        &mut self,
        locations: &[BlockLocation],
        shard: &mut Shard,
        restore: &mut Restore<F>,
    ) -> Result<(), CheckpointError> {
        let is_first = |location: &&BlockLocation| location.part == Part::Ordered || location.file == locations[0].file;
        let (first, later) = locations.split_at(locations.iter().take_while(is_first).count());

        // A layer that clears a table invalidates its earlier records, so find the clears first.
        let mut payloads = Vec::with_capacity(later.len());
        let mut at = 0_u64;
        let mut cleared = HashMap::new();
        self.read_blocks(later, |location, payload| {
            let read = read_payload(payload, |record| {
                at += 1;
                if record.kind == SectionKind::Cleared {
                    cleared.insert(record.table, at);
                }
            });
            payloads.push((*location, payload.to_vec()));
            read.ok_or_else(|| damaged(location, "has invalid records"))
        })?;

        if later.is_empty() || !bugs::is_on(Bug::ForgetsBase) {
            self.read_blocks(first, |location, payload| {
                restore.apply(shard, location, payload, |table, _| cleared.contains_key(&table)).map(drop)
            })?;
        }
        at = 0;

        for (location, payload) in payloads {
            let is_void = |table, number| cleared.get(&table).is_some_and(|since| at + number < *since);
            at += restore.apply(shard, &location, &payload, is_void)?;
        }

        Ok(())
    }
}

/// Checks and filters blocks on their way into a shard.
pub(super) struct Restore<F> {
    vnode_count: u32,
    /// By table: whether it is ordered, and the width of its values.
    shapes: HashMap<TableId, (bool, usize)>,
    keep_ordered: F,
    /// If set, other tables are skipped.
    pub only: Option<HashSet<TableId>>,
    /// The shard has earlier records of the same keys.
    pub overwrites: bool,
    /// Entries of the base that `keep_ordered` has rejected, and whether it has rejected any of the log.
    rejected: u64,
    has_rejected_changes: bool,
}

impl<F: FnMut(TableId, &[u8]) -> bool> Restore<F> {
    pub(super) fn new(vnode_count: u32, keep_ordered: F) -> Self {
        Self {
            vnode_count,
            shapes: HashMap::new(),
            keep_ordered,
            only: None,
            overwrites: false,
            rejected: 0,
            has_rejected_changes: false,
        }
    }

    /// Puts the records of a block into a shard, and returns their number. `is_void` gets a table and the number of a record in
    /// the block, and says whether the table is cleared later.
    fn apply(
        &mut self,
        shard: &mut Shard,
        location: &BlockLocation,
        payload: &[u8],
        is_void: impl Fn(TableId, u64) -> bool,
    ) -> Result<u64, CheckpointError> {
        let invalid = || damaged(location, "has invalid records");
        let mut records = Vec::with_capacity(payload.len() / 32);
        read_payload(payload, |record| records.push(record)).ok_or_else(invalid)?;

        let mut number = 0;
        let mut kept = Vec::new();
        for mut run in runs(&records) {
            let BlockRecord { table, kind, value_width, .. } = run[0];
            let is_wanted = self.only.as_ref().is_none_or(|only| only.contains(&table));
            let is_skipped = !is_wanted || kind == SectionKind::Cleared || is_void(table, number);
            number += run.len() as u64;

            let is_here = match (location.part, kind) {
                (Part::Ordered, SectionKind::Ordered) => !location.is_log,
                (Part::Ordered, SectionKind::OrderedLog) => location.is_log,
                (Part::Vnode(_), SectionKind::Cleared) => true,
                (Part::Vnode(vnode), SectionKind::Point | SectionKind::Removed) => {
                    run.iter().all(|record| vnode_of(record.hash, self.vnode_count) == vnode)
                }
                _ => false,
            };

            let shape = (kind.is_ordered(), value_width);
            if !is_here || !is_skipped && *self.shapes.entry(table).or_insert(shape) != shape {
                return Err(invalid());
            }
            if is_skipped {
                continue;
            }

            if kind.is_ordered() {
                kept.clear();
                kept.extend(run.iter().filter(|record| (self.keep_ordered)(table, record.key)));
                if location.is_log {
                    self.has_rejected_changes |= kept.len() < run.len();
                } else {
                    self.rejected += (run.len() - kept.len()) as u64;
                }
                run = &kept;
            } else if self.overwrites && shard.has_evicted(table) {
                for part in run.chunks(FETCHED_RECORDS) {
                    fetch_records(shard, part)?;
                    put_all(shard, part)?;
                }
                continue;
            }

            put_all(shard, run)?;
        }

        Ok(number)
    }
}

fn put_all(shard: &mut Shard, mut run: &[BlockRecord<'_>]) -> Result<(), CheckpointError> {
    while !run.is_empty() {
        run = put_records(shard, run, shard.free_bytes());
        shard.make_room()?;
    }
    Ok(())
}

/// Loads the evicted records that a run replaces, as each would otherwise read a whole page.
fn fetch_records(shard: &mut Shard, run: &[BlockRecord<'_>]) -> Result<(), CheckpointError> {
    let mut bytes = Vec::new();
    let mut offsets = vec![0];
    let hashes = Vec::from_iter(run.iter().map(|record| record.hash));
    for record in run {
        bytes.extend_from_slice(record.key);
        offsets.push(bytes.len() as u32);
    }
    Ok(shard.fetch_now(run[0].table, run[0].value_width, &KeyBatch { bytes: &bytes, offsets: &offsets, hashes: &hashes })?)
}

/// Splits records into runs of one table and kind.
pub(super) fn runs<'r, 'p>(records: &'r [BlockRecord<'p>]) -> impl Iterator<Item = &'r [BlockRecord<'p>]> {
    records.chunk_by(|a, b| (a.table, a.kind, a.value_width) == (b.table, b.kind, b.value_width))
}

/// Applies records of one of [`runs`], at least one, until the table has grown by more than `room_bytes`. Returns the rest.
pub(super) fn put_records<'r, 'p>(shard: &mut Shard, run: &'r [BlockRecord<'p>], room_bytes: usize) -> &'r [BlockRecord<'p>] {
    let Some(first) = run.first() else { return run };
    if first.kind.is_ordered() {
        let table = shard.ordered(first.table);
        let limit_bytes = table.used_bytes().saturating_add(room_bytes);
        for (i, record) in run.iter().enumerate() {
            if record.is_removal {
                table.remove(record.key);
            } else {
                table.put(record.key, record.value);
            }
            if table.used_bytes() > limit_bytes {
                return &run[i + 1..];
            }
        }

        return &[];
    }

    let table = shard.point(first.table, first.value_width);
    let limit_bytes = table.used_bytes().saturating_add(room_bytes);
    for (i, record) in run.iter().enumerate() {
        if let Some(ahead) = run.get(i + BUCKETS_AHEAD) {
            table.prefetch_bucket(ahead.hash);
        }
        table.restore(record.hash, record.key, (!record.is_removal).then_some(record.value));
        if table.used_bytes() > limit_bytes {
            return &run[i + 1..];
        }
    }

    &[]
}
