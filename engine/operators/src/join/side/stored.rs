//! Reads and writes all stored rows of a side, outside a running job.

use arrow::array::ArrayRef;
use tiderace_storage::{Shard, TableId};

use super::{Side, concat};
use crate::batch::{DeltaBatch, Weights};
use crate::error::Result;
use crate::join::key_record::{HEADS_BYTES, KeyRecord};
use crate::key::{self, Keys};
use crate::state::reshape::{Reshape, passing};
use crate::state::row_table::{Counts, Head, Key, Placement};
use crate::state::scan::{make_room_if_full, scan_point};
use crate::state::shown::named;
use crate::state::{ColumnMap, Redistribution, Rows};
use crate::{SLICE_BYTES, SLICE_ROWS};

const STAMP_BYTES: usize = 8;
/// The offset of a side that an edit has given a time to live, until it knows the time. Its stored rows have the time 0.
const NOT_STARTED: i64 = i64::MIN;

/// A slice of stored rows. Those of one key are adjacent.
#[derive(Default)]
pub(in crate::join) struct StoredRows {
    pub keys: Keys,
    pub rows: Rows,
    /// `matches` is filled in even if it isn't stored.
    pub counts: Vec<Counts>,
    /// The record of each row's key.
    pub records: Rows,
    pub key_columns: Vec<ArrayRef>,
    pub value_columns: Vec<ArrayRef>,
}

impl StoredRows {
    fn push(&mut self, key: Key<'_>, record: &[u8], row: &[u8], counts: Counts) {
        self.keys.push(key.bytes, key.hash);
        self.rows.push(row);
        self.counts.push(counts);
        self.records.push(record);
    }

    pub(in crate::join) fn weights(&self) -> Weights {
        Weights::from_vec(self.counts.iter().map(|counts| counts.weight).collect())
    }

    /// The rows under these column names.
    pub(in crate::join) fn named(&self, names: &[String]) -> Result<DeltaBatch> {
        let columns = self.key_columns.iter().chain(&self.value_columns).cloned();
        Ok(DeltaBatch::new(named(names.iter().map(String::as_str).zip(columns), self.counts.len())?, self.weights()))
    }
}

/// Where a side finds the heads of its keys.
#[derive(Clone, Copy)]
pub(in crate::join) struct HeadsLayout {
    /// The side's index in a record of heads.
    pub side: usize,
    pub table: TableId,
    /// Whether the join packs rows.
    pub packs: bool,
}

impl Side {
    /// Calls `visit` with all rows of this side, which is side `at`.
    pub(in crate::join) fn scan(
        &mut self,
        at: usize,
        heads: TableId,
        shard: &mut Shard,
        mut visit: impl FnMut(&mut Shard, StoredRows) -> Result<()>,
    ) -> Result<()> {
        self.texts.open(shard)?;
        let Self { rows, codec, texts, .. } = self;
        let mut flush = |shard: &mut Shard, mut slice: StoredRows| {
            slice.key_columns = codec.decode((0..slice.counts.len()).map(|row| slice.keys.key(row)))?;
            slice.value_columns = texts.decode_columns(slice.rows.iter())?;
            visit(shard, slice)
        };

        let layout = rows.layout();
        let mut slice = StoredRows::default();
        scan_point(shard, heads, |shard, records| {
            for (hash, bytes, value) in records.iter() {
                let key = Key { bytes, hash };
                let KeyRecord { heads, inline } = KeyRecord::read(Some(value));
                let own = heads[at];
                let matches = heads[1 - at].weight;
                if layout.placement == Placement::Counted && own.weight > 0 {
                    slice.push(key, value, &[], Counts { weight: own.weight, matches, expiry_us: 0 });
                }

                // The last round is for the rows in the key's record.
                for chunk in 0..=own.chunks {
                    if slice.counts.len() >= SLICE_ROWS || slice.keys.bytes.len() + slice.rows.byte_len() >= SLICE_BYTES {
                        flush(shard, std::mem::take(&mut slice))?;
                    }
                    let table = rows.open(shard);
                    for row in layout.rows(if chunk < own.chunks { rows.read(table, key, chunk) } else { inline[at] }) {
                        let counts = if layout.counts_matches { row.counts } else { Counts { matches, ..row.counts } };
                        slice.push(key, value, row.bytes, counts);
                    }
                    make_room_if_full(shard)?;
                }
            }

            Ok(())
        })?;

        if slice.counts.is_empty() { Ok(()) } else { flush(shard, slice) }
    }

    /// Deals out its rows, with their texts.
    pub(in crate::join) fn deal(&mut self, from: &mut Shard, to: &mut Redistribution<'_>) -> Result<()> {
        let layout = self.rows.layout();
        self.texts.deal(self.rows.id(), from, to, |chunk, translate, out| {
            for row in layout.rows(chunk) {
                translate(row.bytes, &mut self.name)?;
                layout.push(out, &self.name, row.counts);
            }
            Ok(())
        })
    }

    /// Stores rows of the side's predecessor, which had stamped them if `were_stamped`.
    pub(in crate::join) fn put_converted(
        &mut self,
        layout: HeadsLayout,
        map: &ColumnMap,
        reshape: &Reshape,
        stored: &StoredRows,
        were_stamped: bool,
        shard: &mut Shard,
    ) -> Result<()> {
        let HeadsLayout { side: at, table: heads, packs } = layout;
        let count = stored.counts.len();
        let batch = reshape.apply(&[stored.key_columns.as_slice(), &stored.value_columns].concat(), count)?;
        self.texts.encode(&batch, shard, &mut self.unstamped)?;

        let passes = map.filter.as_ref().map(|filter| passing(filter, batch)).transpose()?;
        let kept: Vec<usize> = (0..count).filter(|row| passes.as_ref().is_none_or(|passes| passes[*row])).collect();
        let mut rows = Rows::default();
        let mut copy = Vec::new();
        for same in kept.chunk_by(|a, b| stored.keys.key(*a) == stored.keys.key(*b)) {
            rows.clear();
            for row in same {
                let old_stamp = stored.rows.row(*row).last_chunk().filter(|_| were_stamped);
                let stamp = if self.stamps_rows { old_stamp.unwrap_or(&[0; STAMP_BYTES]).as_slice() } else { &[] };
                rows.push(concat(&mut self.name, &[self.unstamped.row(*row), stamp]));
            }

            let key = Key::of(&stored.keys, same[0]);
            let found = shard.point(heads, HEADS_BYTES).get(key.hash, key.bytes);
            let mut record = KeyRecord::read(found.map(|bytes| concat(&mut copy, &[bytes])));
            let mut head = record.heads[at];
            concat(&mut self.inline, &[record.inline[at]]);

            let counted = rows.iter().zip(same.iter().map(|row| stored.counts[*row]));
            if self.appends() {
                let table = self.rows.open(shard);
                self.rows.append(table, key, &mut head, counted);
            } else {
                for (row, counts) in counted {
                    self.merge(shard, key, &mut head, row, counts);
                }
            }

            let table = shard.point(heads, HEADS_BYTES);
            if packs {
                record.heads[at] = head;
                record.inline[at] = self.inline.as_slice();
                table.put(key.hash, key.bytes, record.pack(&mut self.name));
            } else {
                table.change(key.hash, key.bytes, |value, _| head.write(&mut value[at * Head::BYTES..]));
            }

            make_room_if_full(shard)?;
        }

        Ok(())
    }

    /// Adds a row to a hashed or counted table. Rows that have become equal expire with the newest of them.
    fn merge(&mut self, shard: &mut Shard, key: Key<'_>, head: &mut Head, row: &[u8], mut counts: Counts) {
        let table = self.rows.open(shard);
        let before = if self.is_inline(*head) {
            self.rows.layout().find(&self.inline, row)
        } else {
            self.rows.get(table, key, *head, row)
        };
        counts.weight += before.weight;

        if self.ttl_us.is_some() {
            let name = concat(&mut self.name, &[&key::hash(row).to_le_bytes(), key.bytes]);
            if before.weight > 0 {
                self.expiry.cancel(shard, before.expiry_us, key.hash, name);
                counts.expiry_us = counts.expiry_us.max(before.expiry_us);
            }
            self.expiry.set(shard, counts.expiry_us, key.hash, name, &[]);
        }

        self.set(shard, key, head, row, counts);
    }

    pub(in crate::join) fn stamps_rows(&self) -> bool {
        self.stamps_rows
    }

    /// Continues the clock of the side's predecessor. If that had no time to live, its rows count as arriving when the job starts.
    pub(in crate::join) fn take_over_clock(&mut self, old: &Self) {
        if self.ttl_us.is_some() {
            self.timer_offset_us = if old.ttl_us.is_some() { old.timer_offset_us } else { NOT_STARTED };
        }
    }

    /// Completes [`take_over_clock`](Self::take_over_clock). Call it before the clock is used.
    #[inline]
    pub(in crate::join) fn start_clock(&mut self, now_us: i64) {
        if self.timer_offset_us == NOT_STARTED {
            self.timer_offset_us = now_us.saturating_neg();
        }
    }

    /// Setting the clock back delays the expiry of stored rows, but not that of later ones.
    pub(in crate::join) fn skip_downtime(&mut self, downtime_us: i64) {
        if self.ttl_us.is_some() && self.timer_offset_us != NOT_STARTED {
            self.timer_offset_us = self.timer_offset_us.saturating_sub(downtime_us).max(NOT_STARTED + 1);
        }
    }
}
