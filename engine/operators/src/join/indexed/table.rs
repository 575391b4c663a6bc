//! The records of an index. Most keys have few rows, which are stored in the key's own record.
//!
//! ```text
//! keys   key → 0 ‖ entry*     the entries of a row table
//!        key → 1 ‖ head       the rows are in the row table
//! ```

use arrow::array::RecordBatch;
use tiderace_storage::{RecordRef, Shard, TableId};

use super::plan::IndexLayout;
use crate::batch::{DeltaBatch, Weights};
use crate::error::Result;
use crate::join::JoinColumn;
use crate::join::delta::{Change, Delta};
use crate::join::output::batch;
use crate::key::{KeyCodec, Keys};
use crate::state::row_table::{Counts, Head, Key, Placement, RowLayout, RowTable, is_same_row};
use crate::state::scan::{make_room_if_full, scan_point};
use crate::state::{RowFormat, Rows, Tables};
use crate::{OpCx, SLICE_BYTES, SLICE_ROWS};

const LAYOUT_VERSION: u16 = 1;
const INLINE: u8 = 0;
const CHUNKED: u8 = 1;
/// A key whose record is larger moves to the row table when it gets another row.
const INLINE_BYTES_MAX: usize = 256;

/// Where the rows of a key are.
pub(super) enum Stored<'r> {
    Inline(&'r [u8]),
    Chunked(Head),
}

impl<'r> Stored<'r> {
    #[inline]
    pub(super) fn read(record: Option<&'r [u8]>) -> Self {
        match record.and_then(<[u8]>::split_first) {
            Some((&CHUNKED, head)) => Self::Chunked(Head::read(head)),
            Some((_, entries)) => Self::Inline(entries),
            None => Self::Inline(&[]),
        }
    }
}

/// An index and its readers each have one, for the same tables.
#[derive(Debug)]
pub(super) struct IndexTable {
    pub layout: IndexLayout,
    pub keys: TableId,
    pub chunks: RowTable,
    pub format: RowFormat,
    codec: KeyCodec,
    record: Vec<u8>,
    names: Keys,
    found: Vec<Option<RecordRef>>,
}

impl IndexTable {
    /// Also returns the declaration of its tables.
    pub(super) fn new(layout: &IndexLayout) -> Result<(Self, Tables)> {
        let mut tables = Tables::of(layout.node);
        let placement = if layout.append_only { Placement::Appended } else { Placement::Hashed };
        let table = Self {
            layout: layout.clone(),
            keys: tables.point("keys", LAYOUT_VERSION, 0),
            chunks: RowTable::new(&mut tables, "rows", RowLayout { placement, counts_matches: false, expires: false }),
            format: RowFormat::of_columns(&layout.schema, &layout.values())?,
            codec: KeyCodec::new(&layout.schema, &layout.key)?,
            record: Vec::new(),
            names: Keys::default(),
            found: Vec::new(),
        };
        Ok((table, tables))
    }

    /// Encodes changes, and groups them by key.
    pub(super) fn encode(&mut self, rows: &RecordBatch, weights: &Weights, delta: &mut Delta) -> Result<()> {
        self.codec.encode(rows, &mut delta.row_keys)?;
        self.format.encode(rows, &mut delta.rows)?;
        // Only a delete cancels another change.
        delta.group(weights, !matches!(weights, Weights::Ones(_)));
        Ok(())
    }

    /// Brings the records that `delta` changes into memory and into the cache; `false` while the device reads them.
    pub(super) fn fetch(&mut self, delta: &Delta, cx: &mut OpCx<'_>) -> bool {
        if !cx.fetch(self.keys, 0, &delta.keys.as_batch()) {
            return false;
        }

        let table = cx.shard.point(self.keys, 0);
        self.found.clear();
        self.names.clear();
        table.find(&delta.keys.as_batch(), &mut self.found);

        let changes_max = if self.layout.append_only { 1 } else { usize::MAX };
        for (at, (group, record)) in delta.groups.iter().zip(&self.found).enumerate() {
            let Stored::Chunked(head) = Stored::read(record.map(|record| table.value(record))) else { continue };
            let key = Key::of(&delta.keys, at);
            for change in delta.changes[group.changes.clone()].iter().take(changes_max) {
                if let Some(chunk) = self.chunks.chunk_for(key, head, delta.rows.row(change.row as usize)) {
                    self.chunks.push_name(key, chunk, &mut self.names);
                }
            }
        }

        if !cx.fetch(self.chunks.id(), 0, &self.names.as_batch()) {
            return false;
        }

        self.found.clear();
        self.chunks.open(cx.shard).find(&self.names.as_batch(), &mut self.found);
        true
    }

    /// Applies the changes of one group. A delete's `effect` becomes the part of its weight for which there were rows.
    pub(super) fn apply(&mut self, shard: &mut Shard, delta: &mut Delta, group: usize) {
        let key = Key::of(&delta.keys, group);
        let rows = &delta.rows;
        let changes = &mut delta.changes[delta.groups[group].changes.clone()];
        if changes.is_empty() {
            return;
        }

        self.record.clear();
        self.record.extend_from_slice(shard.point(self.keys, 0).get(key.hash, key.bytes).unwrap_or(&[INLINE]));

        let mut done = 0;
        while self.record[0] == INLINE && done < changes.len() && self.change_inline(rows, &mut changes[done]) {
            done += 1;
        }

        if done < changes.len() {
            self.change_chunks(shard, key, rows, &mut changes[done..]);
        }

        let table = shard.point(self.keys, 0);
        if self.record.len() > 1 {
            table.put(key.hash, key.bytes, &self.record);
        } else {
            table.remove(key.hash, key.bytes);
        }
    }

    /// Returns `false` if the record has no room for a new row.
    #[inline]
    fn change_inline(&mut self, rows: &Rows, change: &mut Change) -> bool {
        let layout = self.chunks.layout();
        let row = rows.row(change.row as usize);
        let mut entry = 1..1;
        let mut before = 0;
        for stored in layout.rows(&self.record[1..]) {
            entry = entry.end..stored.end + 1;
            if is_same_row(stored.bytes, row) {
                before = stored.counts.weight;
                break;
            }
        }

        if before > 0 {
            self.record.drain(entry);
        } else if change.weight > 0 && self.record.len() > INLINE_BYTES_MAX {
            return false;
        }

        change.effect = change.weight.max(-before);
        if before + change.effect > 0 {
            layout.push(&mut self.record, row, copies(before + change.effect));
        }

        true
    }

    fn change_chunks(&mut self, shard: &mut Shard, key: Key<'_>, rows: &Rows, changes: &mut [Change]) {
        let table = self.chunks.open(shard);
        let (mut head, entries) = match Stored::read(Some(&self.record)) {
            Stored::Inline(entries) => (Head::default(), entries),
            Stored::Chunked(head) => (head, [].as_slice()),
        };
        let moved = self.chunks.layout().rows(entries).map(|stored| (stored.bytes, stored.counts));
        if self.layout.append_only {
            let added = changes.iter().map(|change| (rows.row(change.row as usize), copies(change.weight)));
            self.chunks.append(table, key, &mut head, moved.chain(added));
        } else {
            for (row, counts) in moved {
                self.chunks.set(table, key, &mut head, row, counts);
            }
            for change in changes {
                let row = rows.row(change.row as usize);
                let before = self.chunks.get(table, key, head, row).weight;
                change.effect = change.weight.max(-before);
                self.chunks.set(table, key, &mut head, row, copies(before + change.effect));
            }
        }

        self.record.clear();
        if head.weight > 0 {
            self.record.resize(1 + Head::BYTES, CHUNKED);
            head.write(&mut self.record[1..]);
        }
    }

    /// Calls `visit` with all rows, a slice at a time. For use outside a running job.
    pub(super) fn scan(&mut self, shard: &mut Shard, visit: &mut dyn FnMut(&mut Shard, DeltaBatch) -> Result<()>) -> Result<()> {
        let layout = self.chunks.layout();
        let mut slice = Slice::default();
        scan_point(shard, self.keys, |shard, records| {
            for (hash, bytes, record) in records.iter() {
                let key = Key { bytes, hash };
                let stored = Stored::read(Some(record));
                for chunk in 0..if let Stored::Chunked(head) = stored { head.chunks } else { 1 } {
                    let table = self.chunks.open(shard);
                    let entries =
                        if let Stored::Inline(entries) = stored { entries } else { self.chunks.read(table, key, chunk) };
                    for row in layout.rows(entries) {
                        slice.keys.push(bytes);
                        slice.values.push(row.bytes);
                        slice.weights.push(row.counts.weight);
                    }
                    make_room_if_full(shard)?;
                    if slice.weights.len() >= SLICE_ROWS || slice.keys.byte_len() + slice.values.byte_len() >= SLICE_BYTES {
                        visit(shard, self.decode(std::mem::take(&mut slice))?)?;
                    }
                }
            }

            Ok(())
        })?;

        if slice.weights.is_empty() { Ok(()) } else { visit(shard, self.decode(slice)?) }
    }

    fn decode(&self, slice: Slice) -> Result<DeltaBatch> {
        let keys = self.codec.decode(slice.keys.iter())?;
        let values = self.format.decode_columns(slice.values.iter())?;
        let columns = (0..keys.len() + values.len()).filter_map(|column| match self.layout.column(column) {
            JoinColumn::Key(_, at) => Some(keys[at].clone()),
            JoinColumn::Value(_, at) => Some(values[at].clone()),
            JoinColumn::Mark => None,
        });
        batch(&self.layout.schema, columns.collect(), Weights::from_vec(slice.weights))
    }
}

#[derive(Default)]
struct Slice {
    keys: Rows,
    values: Rows,
    weights: Vec<i64>,
}

fn copies(weight: i64) -> Counts {
    Counts { weight, ..Counts::default() }
}
