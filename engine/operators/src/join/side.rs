//! The state of one side of a join: its rows, when they expire, and deletes that arrived before their rows.

mod stored;

use arrow::array::RecordBatch;
use tiderace_storage::{PointTable, Shard, TableId};

pub(super) use self::stored::HeadsLayout;
use super::delta::{Delta, Group, Origin};
use super::key_record::{HEADS_BYTES, INLINE_BYTES_MAX, KeyRecord};
use super::plan::JoinPlan;
use crate::batch::Weights;
use crate::error::Result;
use crate::key::{self, KeyCodec, Keys};
use crate::prefetch::{ROWS_AHEAD, prefetch};
use crate::state::row_table::{Counts, Head, Key, LAYOUT_VERSION, Placement, RowTable};
use crate::state::{Consistency, Dictionary, Due, RowFormat, Rows, Tables, Timers};
use crate::{OpCx, SLICE_BYTES};

/// Keeps stored times from saturating, which would lose the arrival time.
const TIMER_OFFSET_US_MAX: i64 = i64::MAX / 2;

#[derive(Debug)]
pub(super) struct Side {
    pub codec: KeyCodec,
    pub format: RowFormat,
    pub texts: Dictionary,
    pub rows: RowTable,
    /// Length of the key (u64 LE) ‖ key ‖ row → weight (i64 LE). Empty between epochs.
    early_deletes: Timers,
    /// A timer for each row: its hash (u64 LE) ‖ key.
    expiry: Timers,
    ttl_us: Option<i64>,
    /// What is added to a row's arrival time to give its stored time: at first the TTL of the job's first run. It doesn't follow
    /// the TTL, so that a later one applies to all rows without rewriting them.
    pub timer_offset_us: i64,
    /// Whether the arrival time is appended to a row's values, so that equal rows expire one by one. A delete couldn't find such
    /// a row.
    stamps_rows: bool,
    is_existence_only: bool,
    inlines: bool,
    /// The entries in the record of the key that is being stored.
    inline: Vec<u8>,
    consistency: Consistency,
    name: Vec<u8>,
    unstamped: Rows,
    due: Due,
}

impl Side {
    pub(super) fn new(plan: &JoinPlan, at: usize, tables: &mut Tables) -> Result<Self> {
        let side = &plan.sides[at];
        let name = ["left", "right"][at];
        let columns: Vec<usize> = (0..plan.null_safe.len() + side.values).collect();
        let (keys, values) = columns.split_at(plan.null_safe.len());
        let format = RowFormat::of_columns(&side.input, values)?;

        Ok(Self {
            codec: KeyCodec::new(&side.input, keys)?,
            texts: Dictionary::new(format.clone()),
            format,
            rows: RowTable::new(tables, &format!("{name} rows"), plan.layout(at)),
            early_deletes: tables.timers(&format!("{name} early deletes"), LAYOUT_VERSION),
            expiry: tables.timers(&format!("{name} expiry"), LAYOUT_VERSION),
            ttl_us: side.ttl_us,
            timer_offset_us: side.ttl_us.map_or(0, |ttl_us| ttl_us.min(TIMER_OFFSET_US_MAX)),
            stamps_rows: side.ttl_us.is_some() && side.append_only && !plan.is_existence_only(at),
            is_existence_only: plan.is_existence_only(at),
            inlines: plan.inlines(at),
            inline: Vec::new(),
            // A missing row may have expired.
            consistency: if side.ttl_us.is_some() { Consistency::Lenient } else { plan.consistency },
            name: Vec::new(),
            unstamped: Rows::default(),
            due: Due::default(),
        })
    }

    pub(super) fn appends(&self) -> bool {
        self.rows.layout().placement == Placement::Appended
    }

    pub(super) fn encode(&mut self, batch: &RecordBatch, cx: &mut OpCx<'_>, delta: &mut Delta) -> Result<()> {
        self.codec.encode(batch, &mut delta.row_keys)?;
        if !self.stamps_rows {
            return self.texts.encode(batch, cx.shard, &mut delta.rows);
        }

        self.format.encode(batch, &mut self.unstamped)?;
        delta.rows.clear();
        for row in self.unstamped.iter() {
            delta.rows.push(concat(&mut self.name, &[row, &cx.time_us.to_le_bytes()]));
        }

        Ok(())
    }

    /// The chunks that admitting and storing `delta` reads.
    pub(super) fn chunks_of(&mut self, delta: &Delta, names: &mut Keys) {
        names.clear();
        let most = if self.appends() { 1 } else { usize::MAX };
        for (at, group) in delta.groups.iter().enumerate() {
            let key = Key::of(&delta.keys, at);
            for change in delta.changes[group.changes.clone()].iter().take(most) {
                if let Some(chunk) = self.rows.chunk_for(key, group.heads[delta.side], delta.rows.row(change.row as usize)) {
                    self.rows.push_name(key, chunk, names);
                }
            }
        }
    }

    /// Looks up each changed row. A delete whose row isn't there waits for the end of the epoch, as rows within an epoch are
    /// unordered.
    pub(super) fn admit(&mut self, delta: &mut Delta, cx: &mut OpCx<'_>) -> Result<()> {
        if self.appends() {
            return Ok(());
        }

        for (at, group) in delta.groups.iter_mut().enumerate() {
            let key = Key::of(&delta.keys, at);
            let mut end = group.changes.start;
            for change_at in group.changes.clone() {
                let mut change = delta.changes[change_at];
                let row = delta.rows.row(change.row as usize);
                change.stored = match group.heads[delta.side] {
                    Head { weight: 0, .. } => Counts::default(),
                    head if self.is_inline(head) => self.rows.layout().find(&delta.inline[group.inline(delta.side)], row),
                    head => self.rows.get(self.rows.open(cx.shard), key, head, row),
                };

                let missing = -(change.stored.weight + change.weight);
                if missing > 0 {
                    change.weight += missing;
                    group.weight += missing;
                    match delta.origin {
                        Origin::Input => self.defer(cx.shard, key, row, missing),
                        Origin::EarlyDeletes | Origin::Expiry => self.consistency.missing_row(cx.rows, missing as u64)?,
                    }
                }

                let before = change.stored.weight;
                let after = change.stored.weight + change.weight;
                change.effect = if self.is_existence_only { after.min(1) - before.min(1) } else { change.weight };

                if change.weight != 0 {
                    delta.changes[end] = change;
                    end += 1;
                }
            }

            group.changes.end = end;
        }

        Ok(())
    }

    fn defer(&mut self, shard: &mut Shard, key: Key<'_>, row: &[u8], count: i64) {
        let name = concat(&mut self.name, &[&(key.bytes.len() as u64).to_le_bytes(), key.bytes, row]);
        let before = self.early_deletes.get(shard, 0, key.hash, name).map_or(0, |value| split_number(value).0 as i64);
        self.early_deletes.set(shard, 0, key.hash, name, &(before - count).to_le_bytes());
    }

    /// Applies the changes to the rows, and to the heads in `delta`.
    pub(super) fn store(&mut self, delta: &mut Delta, cx: &mut OpCx<'_>) {
        if self.appends() {
            let table = self.rows.open(cx.shard);
            let first_written =
                |(at, group): (usize, &Group)| self.rows.hash_of_tail(Key::of(&delta.keys, at), group.heads[delta.side]);
            let hashes: Vec<u64> = delta.groups.iter().enumerate().map(first_written).collect();
            for (at, group) in delta.groups.iter_mut().enumerate().filter(|(_, group)| !group.changes.is_empty()) {
                table.prefetch(&hashes[at..]);
                let rows = group.changes.clone().map(|change_at| {
                    if let Some(coming) = delta.changes.get(change_at + ROWS_AHEAD) {
                        prefetch(delta.rows.row(coming.row as usize));
                    }
                    let new = &delta.changes[change_at];
                    (delta.rows.row(new.row as usize), Counts { weight: new.weight, ..new.stored })
                });
                self.rows.append(table, Key::of(&delta.keys, at), &mut group.heads[delta.side], rows);
            }

            return;
        }

        for (at, group) in delta.groups.iter_mut().enumerate() {
            let key = Key::of(&delta.keys, at);
            concat(&mut self.inline, &[&delta.inline[group.inline(delta.side)]]);

            for change in &delta.changes[group.changes.clone()] {
                let row = delta.rows.row(change.row as usize);
                let mut counts = Counts { weight: change.stored.weight + change.weight, ..change.stored };
                if self.ttl_us.is_some() && (change.weight > 0 || counts.weight == 0) {
                    let name = concat(&mut self.name, &[&key::hash(row).to_le_bytes(), key.bytes]);
                    if change.stored.weight > 0 {
                        self.expiry.cancel(cx.shard, counts.expiry_us, key.hash, name);
                    }
                    if counts.weight > 0 {
                        counts.expiry_us = cx.time_us.saturating_add(self.timer_offset_us);
                        self.expiry.set(cx.shard, counts.expiry_us, key.hash, name, &[]);
                    }
                }

                self.set(cx.shard, key, &mut group.heads[delta.side], row, counts);
            }

            group.set_inline(delta.side, &self.inline, &mut delta.inline);
        }
    }

    fn is_inline(&self, head: Head) -> bool {
        self.inlines && head.chunks == 0
    }

    /// Sets the counters of a row, in `self.inline` or in the key's chunks.
    #[inline]
    fn set(&mut self, shard: &mut Shard, key: Key<'_>, head: &mut Head, row: &[u8], counts: Counts) {
        if !self.is_inline(*head) {
            return self.rows.set(self.rows.open(shard), key, head, row, counts);
        }
        self.rows.layout().set(&mut self.inline, head, row, counts);
        if self.inline.len() > INLINE_BYTES_MAX {
            self.move_to_chunks(self.rows.open(shard), key, head);
        }
    }

    fn move_to_chunks(&mut self, table: &mut PointTable, key: Key<'_>, head: &mut Head) {
        *head = Head::default();
        for stored in self.rows.layout().rows(&self.inline) {
            self.rows.set(table, key, head, stored.bytes, stored.counts);
        }
        self.inline.clear();
    }

    /// Moves up to `max` early deletes into `delta`; returns their weights, if there were any.
    pub(super) fn take_early_deletes(&mut self, shard: &mut Shard, max: usize, delta: &mut Delta) -> Option<Weights> {
        self.early_deletes.take_due(shard, 0, max, &mut self.due);
        delta.row_keys.clear();
        delta.rows.clear();

        for at in 0..self.due.len() {
            let (length, rest) = split_number(self.due.keys.key(at));
            let (key, row) = rest.split_at(length as usize);
            delta.row_keys.push(key, self.due.keys.hashes[at]);
            delta.rows.push(row);
        }

        (!self.due.is_empty())
            .then(|| Weights::Signed(self.due.values.iter().map(|value| split_number(value).0 as i64).collect()))
    }

    /// Puts deletes of up to `max` expired rows into `delta`; returns their weights, if any timer was due.
    pub(super) fn take_expired(
        &mut self,
        shard: &mut Shard,
        heads: TableId,
        now_us: i64,
        max: usize,
        delta: &mut Delta,
    ) -> Option<Weights> {
        /// Take only a few timers at a time, as the size of their rows is unknown.
        const STEP: usize = 32;

        let through_us = now_us.saturating_add(self.timer_offset_us.saturating_sub(self.ttl_us?));
        self.expiry.earliest(shard).filter(|earliest| *earliest <= through_us)?;
        delta.row_keys.clear();
        delta.rows.clear();

        let mut weights = Vec::new();
        let mut more = true;
        while more && weights.len() < max && delta.rows.byte_len() + delta.row_keys.bytes.len() < SLICE_BYTES {
            more = self.expiry.take_due(shard, through_us, STEP, &mut self.due);
            for (at, time_us) in self.due.times.iter().enumerate() {
                let (row_hash, bytes) = split_number(self.due.keys.key(at));
                let key = Key { bytes, hash: self.due.keys.hashes[at] };
                let head = KeyRecord::read(shard.point(heads, HEADS_BYTES).get(key.hash, bytes)).heads[delta.side];
                let table = self.rows.open(shard);

                let bucket = self.rows.bucket(table, key, head, row_hash);
                for row in self.rows.layout().rows(bucket) {
                    if row.counts.expiry_us == *time_us && key::hash(row.bytes) == row_hash {
                        delta.row_keys.push(bytes, key.hash);
                        delta.rows.push(row.bytes);
                        weights.push(-row.counts.weight);
                    }
                }
            }
        }

        Some(Weights::from_vec(weights))
    }
}

fn concat<'b>(buffer: &'b mut Vec<u8>, parts: &[&[u8]]) -> &'b [u8] {
    buffer.clear();
    for part in parts {
        buffer.extend_from_slice(part);
    }
    buffer
}

/// Splits `bytes` into a leading number and the rest.
pub(super) fn split_number(bytes: &[u8]) -> (u64, &[u8]) {
    bytes.split_first_chunk().map_or((0, bytes), |(number, rest)| (u64::from_le_bytes(*number), rest))
}
