//! The content of a shard at one moment, in blocks by vnode, ready to be written.

use super::format::{SectionKind, SectionWriter, read_payload};
use super::restore::{put_records, runs};
use crate::shard::{Shard, TableId};

/// A block is closed when it is at least this long; one record may make it longer.
const BLOCK_BYTES: usize = 64 << 10;
/// Records taken from a table at once.
const SCAN_ROWS: usize = 1024;

/// The vnode of a hash, out of `count`: equal ranges of the hash space, by its top bits.
#[must_use]
pub fn vnode_of(hash: u64, count: u32) -> u32 {
    ((u128::from(hash) * u128::from(count)) >> 64) as u32
}

/// Which part of the state a block holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Part {
    /// Records of point tables whose keys hash to this vnode.
    Vnode(u32),
    /// Ordered tables. They aren't divided by vnode.
    Ordered,
}

#[derive(Debug)]
pub(super) struct ImageBlock {
    pub(super) part: Part,
    pub(super) payload: Vec<u8>,
}

/// The content of a shard at one moment. It is a copy, so another thread may write it.
#[derive(Debug)]
pub struct Image {
    pub(super) vnode_count: u32,
    pub(super) records: u64,
    pub(super) tables: u64,
    pub(super) blocks: Vec<ImageBlock>,
}

impl Image {
    /// Copies the shard's content, which takes time and memory in proportion; the shard can't be used meanwhile.
    ///
    /// `vnode_count`: 1 to 65 535.
    #[must_use]
    pub fn of(shard: &Shard, vnode_count: u32) -> Self {
        Self::filtered(shard, vnode_count, |_| true, |_, _| true)
    }

    fn filtered(
        shard: &Shard,
        vnode_count: u32,
        has_vnode: impl Fn(u32) -> bool,
        has_ordered: impl Fn(TableId, &[u8]) -> bool,
    ) -> Self {
        assert!((1..=65_535).contains(&vnode_count), "1 to 65535 vnodes");
        let mut image = Self { vnode_count, records: 0, tables: 0, blocks: Vec::new() };
        let mut open: Vec<SectionWriter> = (0..vnode_count).map(|_| SectionWriter::default()).collect();
        let mut found = Vec::new();
        for (id, table) in shard.point_tables() {
            image.tables += 1;
            let mut cursor = Some(0);
            while let Some(at) = cursor {
                found.clear();
                cursor = table.scan(at, SCAN_ROWS, &mut found);

                for record in &found {
                    let hash = table.hash(*record);
                    let vnode = vnode_of(hash, vnode_count);
                    if !has_vnode(vnode) {
                        continue;
                    }

                    let writer = &mut open[vnode as usize];
                    writer.push(id, SectionKind::Point, table.value_width(), hash, table.key(*record), table.value(*record));
                    image.records += 1;
                    if writer.len() >= BLOCK_BYTES {
                        image.blocks.push(ImageBlock { part: Part::Vnode(vnode), payload: writer.finish() });
                    }
                }
            }
        }

        for (vnode, mut writer) in open.into_iter().enumerate() {
            if writer.len() > 0 {
                image.blocks.push(ImageBlock { part: Part::Vnode(vnode as u32), payload: writer.finish() });
            }
        }

        let mut writer = SectionWriter::default();
        for (id, table) in shard.ordered_tables() {
            image.tables += 1;
            table.for_each(|key, value| {
                if has_ordered(id, key) {
                    writer.push(id, SectionKind::Ordered, 0, 0, key, value);
                    image.records += 1;
                }
                if writer.len() >= BLOCK_BYTES {
                    image.blocks.push(ImageBlock { part: Part::Ordered, payload: writer.finish() });
                }
            });
        }

        if writer.len() > 0 {
            image.blocks.push(ImageBlock { part: Part::Ordered, payload: writer.finish() });
        }

        image
    }

    /// Merges the images of several shards, which must have the same vnode count and disjoint vnodes; `None` if `images` is
    /// empty.
    #[must_use]
    pub fn join(images: Vec<Self>) -> Option<Self> {
        let mut images = images.into_iter();
        let mut all = images.next()?;
        for image in images {
            assert_eq!(image.vnode_count, all.vnode_count, "images of the same number of vnodes");
            all.records += image.records;
            all.tables += image.tables;
            all.blocks.extend(image.blocks);
        }

        Some(all)
    }

    /// Copies the point records of some vnodes out of `vnode_count`, and the entries of ordered tables whose keys `has_ordered` accepts.
    /// [`put_into`](Self::put_into) adds them to another shard, [`Shard::remove_vnodes`] removes them from this one.
    #[must_use]
    pub fn of_vnodes(
        shard: &Shard,
        vnode_count: u32,
        vnodes: std::ops::Range<u32>,
        has_ordered: impl Fn(TableId, &[u8]) -> bool,
    ) -> Self {
        Self::filtered(shard, vnode_count, |vnode| vnodes.contains(&vnode), has_ordered)
    }

    /// Puts all its records into a shard, replacing values of the same keys; returns the count.
    pub fn put_into(&self, shard: &mut Shard) -> u64 {
        let mut count = 0;
        for block in &self.blocks {
            let mut records = Vec::new();
            let read = read_payload(&block.payload, |record| records.push(record));
            for run in runs(&records) {
                put_records(shard, run, usize::MAX);
            }
            count += records.len() as u64;
            debug_assert!(read.is_some(), "an image is what its writer made");
        }

        count
    }

    /// The size in memory, which approximates the size on the device.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.blocks.iter().map(|b| b.payload.len()).sum()
    }

    /// How many records it holds.
    #[must_use]
    pub fn records(&self) -> u64 {
        self.records
    }
}
