//! Sorts captured records by vnode before they are written.

use super::format::{SectionKind, SectionWriter};
use super::image::{Part, vnode_of};
use crate::point::{PageRecord, read_page, read_removals};
use crate::shard::{BLOCK_BYTES, CapturedBlock, CapturedContent, CapturedPieces, TableId};

/// Maximum number of short blocks of ordered tables that are held back.
const SHORT_BLOCKS_MAX: usize = 16;
/// The least length at which a vnode's block is written.
const BLOCK_BYTES_MIN: usize = 4 << 10;

/// Sections being filled, one block for each vnode that has records.
#[derive(Debug, Default)]
pub(super) struct OpenSections {
    /// The length at which a vnode's block is written.
    block_bytes: usize,
    by_vnode: Vec<SectionWriter>,
    /// Blocks of ordered tables that aren't full; they are written last.
    ordered: Vec<Vec<u8>>,
    /// The open block of an ordered table's log. It has a single table, so that the next checkpoint can keep or drop it.
    log: (Option<TableId>, SectionWriter),
}

impl OpenSections {
    /// Sections that take about `bytes` at most.
    pub(super) fn within(bytes: usize, vnode_count: u32) -> Self {
        Self { block_bytes: (bytes / vnode_count.max(1) as usize).clamp(BLOCK_BYTES_MIN, BLOCK_BYTES), ..Self::default() }
    }

    /// Adds a block's content, and passes full payloads to `full`.
    pub(super) fn add<E>(
        &mut self,
        block: &CapturedBlock,
        vnode_count: u32,
        mut full: impl FnMut(Part, &[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        self.by_vnode.resize_with(vnode_count as usize, SectionWriter::default);
        let (id, width, pieces) = match &block.content {
            // These have no data.
            CapturedContent::Kept { .. } | CapturedContent::KeptAll { .. } | CapturedContent::Failed(_) => return Ok(()),
            CapturedContent::OrderedLog { table, entries } => {
                if self.log.0.replace(*table) != Some(*table) || self.log.1.len() >= BLOCK_BYTES {
                    self.close_log(&mut full)?;
                }
                self.log.1.push_log(*table, entries);
                return Ok(());
            }
            CapturedContent::Ordered(payload) if payload.len() >= BLOCK_BYTES || self.ordered.len() >= SHORT_BLOCKS_MAX => {
                return full(Part::Ordered, payload);
            }
            CapturedContent::Ordered(payload) => {
                self.ordered.push(payload.clone());
                return Ok(());
            }
            CapturedContent::Point { table, value_width, pieces } => (*table, *value_width, pieces),
        };

        let mut result = Ok(());
        let mut push = |kind, hash, key: &[u8], value: &[u8]| {
            let vnode = vnode_of(hash, vnode_count);
            let writer = &mut self.by_vnode[vnode as usize];
            writer.reserve_within(key.len() + value.len(), self.block_bytes);
            writer.push(id, kind, width, hash, key, value);
            if writer.len() >= self.block_bytes {
                if result.is_ok() {
                    result = full(Part::Vnode(vnode), writer.payload());
                }
                writer.clear();
            }
        };

        match pieces {
            CapturedPieces::Cleared => {
                for w in &mut self.by_vnode {
                    w.mark(id, width, SectionKind::Cleared);
                }
            }
            CapturedPieces::Removed(keys) => read_removals(keys, |hash, key| push(SectionKind::Removed, hash, key, &[])),
            CapturedPieces::Records(records) => {
                let whole = read_page(records, |record| match record {
                    PageRecord::Live { hash, key, value } => push(SectionKind::Point, hash, key, value),
                    PageRecord::Removed { .. } => unreachable!("a capture yields no tombstones"),
                });
                // A checkpoint that lacks records must not be written.
                assert!(whole.is_some(), "a capture yields complete records");
            }
        }

        result
    }

    fn close_log<E>(&mut self, full: impl FnOnce(Part, &[u8]) -> Result<(), E>) -> Result<(), E> {
        let writer = &mut self.log.1;
        let result = if writer.len() > 0 { full(Part::Ordered, writer.payload()) } else { Ok(()) };
        writer.clear();
        result
    }

    /// Passes a vnode's records to `full`.
    pub(super) fn close_vnode<E>(&mut self, vnode: u32, full: impl FnOnce(Part, &[u8]) -> Result<(), E>) -> Result<(), E> {
        let mut writer = self.by_vnode.get_mut(vnode as usize).map(std::mem::take).unwrap_or_default();
        if writer.len() > 0 { full(Part::Vnode(vnode), writer.payload()) } else { Ok(()) }
    }

    /// Passes everything that is left to `full`, by vnode.
    pub(super) fn close<E>(&mut self, mut full: impl FnMut(Part, &[u8]) -> Result<(), E>) -> Result<(), E> {
        for (vnode, mut writer) in self.by_vnode.drain(..).enumerate() {
            if writer.len() > 0 {
                full(Part::Vnode(vnode as u32), writer.payload())?;
            }
        }
        self.close_log(&mut full)?;
        self.ordered.drain(..).try_for_each(|payload| full(Part::Ordered, &payload))
    }
}
