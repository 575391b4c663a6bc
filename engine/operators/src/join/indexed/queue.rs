//! Changes that wait for the end of their epoch. They are kept in the shard, so that they count against its budget and can spill.

use std::ops::Range;

use arrow::datatypes::SchemaRef;
use tiderace_storage::{Shard, TableId};

use crate::OpCx;
use crate::batch::{DeltaBatch, Weights};
use crate::error::Result;
use crate::join::output::batch;
use crate::key::Keys;
use crate::state::{RowFormat, Rows, Tables, hash_of_part, push_varint, take_varint};

/// A block ends with the row that takes it beyond this size.
const BLOCK_BYTES: usize = 2048;
/// How many blocks are taken at once.
const TAKEN_BLOCKS_MAX: usize = 32;
/// The memory that an empty queue keeps for the next epoch.
const IDLE_BYTES_MAX: usize = 64 << 10;

/// Numbered blocks of `varint(length × 2 + is a delete) ‖ varint(copies) ‖ row`. Empty at every checkpoint.
#[derive(Debug)]
pub(super) struct ChangeQueue {
    table: TableId,
    format: RowFormat,
    blocks: Range<u64>,
    rows: Rows,
    block: Vec<u8>,
    names: Keys,
}

impl ChangeQueue {
    pub(super) fn new(tables: &mut Tables, role: &str, schema: &SchemaRef) -> Result<Self> {
        let table = tables.local(role, 1);
        let format = RowFormat::new(schema)?;
        Ok(Self { table, format, blocks: 0..0, rows: Rows::default(), block: Vec::new(), names: Keys::default() })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.blocks.is_empty()
    }

    pub(super) fn push(&mut self, shard: &mut Shard, changes: &DeltaBatch) -> Result<()> {
        self.format.encode(&changes.rows, &mut self.rows)?;
        let table = shard.point(self.table, 0);
        for (at, row) in self.rows.iter().enumerate() {
            let weight = changes.weights.get(at);
            push_varint(&mut self.block, (row.len() as u64) << 1 | u64::from(weight < 0));
            push_varint(&mut self.block, weight.unsigned_abs());
            self.block.extend_from_slice(row);
            if self.block.len() >= BLOCK_BYTES || at + 1 == self.rows.len() {
                table.put(hash_of_part(0, self.blocks.end), &self.blocks.end.to_le_bytes(), &self.block);
                self.blocks.end += 1;
                self.block.clear();
            }
        }

        Ok(())
    }

    /// Removes the oldest changes; `None` while the device reads them.
    pub(super) fn pop(&mut self, cx: &mut OpCx<'_>) -> Result<Option<DeltaBatch>> {
        self.names.clear();
        for block in self.blocks.clone().take(TAKEN_BLOCKS_MAX) {
            self.names.push(&block.to_le_bytes(), hash_of_part(0, block));
        }

        if !cx.fetch(self.table, 0, &self.names.as_batch()) {
            return Ok(None);
        }

        let table = cx.shard.point(self.table, 0);
        let mut weights = Vec::new();
        self.rows.clear();

        for (at, hash) in self.names.hashes.iter().enumerate() {
            let mut rest = table.get(*hash, self.names.key(at)).unwrap_or_default();
            while let Some((first, copies)) = take_varint(&mut rest).zip(take_varint(&mut rest)) {
                self.rows.push(rest.split_off(..(first >> 1) as usize).unwrap_or_default());
                weights.push(if first & 1 == 1 { -copies.cast_signed() } else { copies.cast_signed() });
            }
            table.remove(*hash, self.names.key(at));
            self.blocks.start += 1;
            if self.rows.byte_len() >= TAKEN_BLOCKS_MAX * BLOCK_BYTES {
                break;
            }
        }

        if self.blocks.is_empty() && table.used_bytes() > IDLE_BYTES_MAX {
            table.clear();
        }

        batch(self.format.schema(), self.format.decode_columns(self.rows.iter())?, Weights::from_vec(weights)).map(Some)
    }
}
