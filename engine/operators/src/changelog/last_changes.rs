//! Makes a copy of a changelog right although its producer repeats changes, and keeps nothing between epochs.
//!
//! A sink adds up the changes of an epoch, so it takes `-a +a` for no change. But if that delete is a repeat, the target lacks
//! the row. A repeat ends with the key's newest change, so the order within the partition tells which row the key has.

use arrow::array::{Array, AsArray, BinaryViewArray};
use arrow::datatypes::SchemaRef;
use tiderace_base::record_stamp::{RecordStamp, RowImage};

use super::DELETE_BY_KEY;
use crate::batch::{DeltaBatch, Weights};
use crate::error::{Diagnostic, Result};
use crate::ids::NodeId;
use crate::key::{KeyCodec, Keys};
use crate::state::migrate::EmptyBetweenEpochs;
use crate::state::{Due, RowFormat, Rows, Tables, Timers, stateful};
use crate::{EpochMark, OpCx, Operator, Output, PORT_MAIN, Port, Progress, SLICE_ROWS};

/// How many rows a key has at most. A deferred constraint gives it two, and a repeat of its changes a few more.
const CURRENT_MAX: usize = 4;

/// Input: rows with a stamp in the last column, in the order of their partitions. Output at each mark: for each key and
/// partition, the retraction of the row from before the epoch, and the row that was inserted last and not deleted.
#[derive(Debug)]
pub struct LastChanges {
    tables: Tables,
    /// The [`KeyChanges`] of each key and partition.
    changed: Timers,
    codec: KeyCodec,
    format: RowFormat,
    keys: Keys,
    rows: Rows,
    key: Vec<u8>,
    stored: Vec<u8>,
    due: Due,
}

impl LastChanges {
    /// `output` has the columns without the stamp, and the primary key `key`.
    pub fn new(output: &SchemaRef, key: &[usize], node: NodeId) -> Result<Self> {
        let mut tables = Tables::of(node);
        Ok(Self {
            changed: tables.timers("changed keys", 1),
            tables,
            codec: KeyCodec::new(output, key)?,
            format: RowFormat::new(output)?,
            keys: Keys::default(),
            rows: Rows::default(),
            key: Vec::new(),
            stored: Vec::new(),
            due: Due::default(),
        })
    }
}

impl Operator for LastChanges {
    stateful!();

    fn on_delta(&mut self, _port: Port, mut batch: DeltaBatch, cx: &mut OpCx<'_>, _out: &mut Output) -> Result<()> {
        let stamps = batch.rows.remove_column(batch.rows.num_columns() - 1);
        self.codec.encode(&batch.rows, &mut self.keys)?;
        self.format.encode(&batch.rows, &mut self.rows)?;

        for (at, values) in self.rows.iter().enumerate() {
            let (stamp, image) = stamp_of(stamps.as_binary_view(), at);
            let hash = self.keys.hashes[at];
            self.key.clear();
            self.key.extend(self.keys.key(at));
            self.key.extend(stamp.partition.to_le_bytes());

            let mut changes = match self.changed.get(cx.shard, 0, hash, &self.key) {
                Some(stored) => KeyChanges::decode(stored)?,
                None => KeyChanges { first_record: stamp.value_hash, ..KeyChanges::default() },
            };
            changes.has_several_records |= changes.first_record != stamp.value_hash;
            let row = Row { hash: image.hash, transaction: image.transaction, values };
            if batch.weights.get(at) < 0 {
                changes.delete(row);
            } else {
                changes.insert(row, image.overwrites);
            }

            changes.encode(&mut self.stored);
            self.changed.set(cx.shard, 0, hash, &self.key, &self.stored);
        }

        Ok(())
    }

    fn on_mark(&mut self, _mark: &EpochMark, cx: &mut OpCx<'_>, out: &mut Output) -> Result<Progress> {
        let has_more = self.changed.take_due(cx.shard, 0, SLICE_ROWS / 2, &mut self.due);

        self.rows.clear();
        let mut weights = Vec::with_capacity(2 * self.due.len());
        for stored in self.due.values.iter() {
            for (row, weight) in KeyChanges::decode(stored)?.result().into_iter().flatten() {
                self.rows.push(row.values);
                weights.push(weight);
            }
        }

        if !weights.is_empty() {
            out.emit(PORT_MAIN, DeltaBatch::new(self.format.decode(self.rows.iter())?, Weights::from_vec(weights)));
        }
        Ok(if has_more { Progress::More } else { Progress::Done })
    }
}

impl EmptyBetweenEpochs for LastChanges {}

/// The rows that a test gives a table have neither.
fn stamp_of(stamps: &BinaryViewArray, at: usize) -> (RecordStamp, RowImage) {
    let bytes = if stamps.is_valid(at) { stamps.value(at) } else { &[] };
    (RecordStamp::decode(bytes).unwrap_or_default(), RowImage::after_stamp(bytes).unwrap_or_default())
}

/// The sink's columns of a row, with the hash and transaction of its [`RowImage`].
#[derive(Clone, Copy, Default)]
struct Row<'a> {
    hash: u32,
    transaction: u32,
    values: &'a [u8],
}

impl<'a> Row<'a> {
    fn is_same(&self, other: &Self) -> bool {
        self.hash == other.hash && self.values == other.values
    }

    /// An equal row of a later transaction is a second one, under a deferred constraint.
    fn repeats(&self, earlier: &Self) -> bool {
        self.is_same(earlier) && self.transaction.wrapping_sub(earlier.transaction).cast_signed() <= 0
    }

    fn encode(&self, bytes: &mut Vec<u8>) {
        for number in [self.hash, self.transaction, self.values.len() as u32] {
            bytes.extend(number.to_le_bytes());
        }
        bytes.extend(self.values);
    }

    fn take(bytes: &mut &'a [u8]) -> Option<Self> {
        let hash = take_number(bytes)?;
        let transaction = take_number(bytes)?;
        let length = take_number(bytes)?;
        Some(Self { hash, transaction, values: bytes.split_off(..length as usize)? })
    }
}

fn take_number(bytes: &mut &[u8]) -> Option<u32> {
    bytes.split_off(..4)?.try_into().ok().map(u32::from_le_bytes)
}

/// What one partition has done to a key in this epoch.
#[derive(Default)]
struct KeyChanges<'a> {
    /// The hash of the first record's value.
    first_record: u32,
    has_several_records: bool,
    /// The first deleted row that this epoch has not inserted, or else the last one that it has.
    deleted: Option<Row<'a>>,
    is_deleted_row_older: bool,
    /// The rows that are inserted and not deleted, the latest last.
    current: [Row<'a>; CURRENT_MAX],
    current_count: usize,
}

impl<'a> KeyChanges<'a> {
    fn current(&self) -> &[Row<'a>] {
        &self.current[..self.current_count]
    }

    fn remove(&mut self, at: usize) {
        self.current[at..].rotate_left(1);
        self.current_count -= 1;
    }

    fn insert(&mut self, row: Row<'a>, overwrites: bool) {
        if overwrites {
            self.current_count = 0;
        }
        if let Some(at) = self.current().iter().rposition(|earlier| row.repeats(earlier)) {
            self.remove(at);
        }
        if self.current_count == CURRENT_MAX {
            self.remove(0);
        }

        self.current[self.current_count] = row;
        self.current_count += 1;
    }

    fn delete(&mut self, row: Row<'a>) {
        // The image of a row changes when its table gains a column.
        let same = self.current().iter().rposition(|current| current.is_same(&row));
        let inserted = same.or_else(|| self.current().iter().rposition(|current| current.values == row.values));
        if let Some(at) = inserted {
            self.remove(at);
        }

        if !self.is_deleted_row_older {
            self.deleted = Some(row);
            self.is_deleted_row_older = inserted.is_none();
        }
    }

    /// The changes for the sink, with their weights.
    fn result(&self) -> [Option<(Row<'a>, i64)>; 2] {
        let old = self.deleted.filter(|_| self.is_deleted_row_older);
        match (old, self.current().last().copied()) {
            // Only a single update shows that the target has this row already.
            (Some(old), Some(new)) if old.values == new.values => [None, self.has_several_records.then_some((new, 1))],
            (None, None) => [self.deleted.map(|row| (row, DELETE_BY_KEY)), None],
            (old, new) => [old.map(|row| (row, -1)), new.map(|row| (row, 1))],
        }
    }

    fn encode(&self, bytes: &mut Vec<u8>) {
        bytes.clear();
        bytes.extend(self.first_record.to_le_bytes());
        bytes.extend([self.has_several_records, self.deleted.is_some(), self.is_deleted_row_older].map(u8::from));
        for row in self.deleted.iter().chain(self.current()) {
            row.encode(bytes);
        }
    }

    fn decode(bytes: &'a [u8]) -> Result<Self> {
        Self::try_decode(bytes).ok_or_else(|| Diagnostic::internal("the changes of a key are damaged"))
    }

    fn try_decode(mut bytes: &'a [u8]) -> Option<Self> {
        let first_record = take_number(&mut bytes)?;
        let [has_several_records, has_deleted, is_deleted_row_older] = bytes.split_off(..3)?.first_chunk()?.map(|flag| flag != 0);
        let deleted = if has_deleted { Some(Row::take(&mut bytes)?) } else { None };

        let mut changes = Self { first_record, has_several_records, deleted, is_deleted_row_older, ..Self::default() };
        while !bytes.is_empty() {
            *changes.current.get_mut(changes.current_count)? = Row::take(&mut bytes)?;
            changes.current_count += 1;
        }
        Some(changes)
    }
}
