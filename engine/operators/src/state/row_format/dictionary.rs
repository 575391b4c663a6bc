//! Keeps texts that repeat once: rows hold their numbers instead.
//!
//! A text enters the dictionary when it is seen again, and never leaves. So one row may have two encodings, and a dictionary suits
//! only rows that are never looked up by their bytes.
//!
//! ```text
//! ordered record   number (u32 BE)  →  the text as it is in a row
//! ```

use std::cmp::Ordering;

use arrow::array::{ArrayRef, RecordBatch};
use arrow::datatypes::DataType;
use foldhash::HashMap;
use tiderace_storage::{Shard, TableId};

use super::encode::{Column, write_rows};
use super::{RowFormat, decode};
use crate::error::Result;
use crate::key;
use crate::prefetch::{ROWS_AHEAD, prefetch};
use crate::state::scan::{scan_ordered, scan_point};
use crate::state::{Redistribution, Rows, Tables, push_varint, take_varint};

/// No stored value is this long, so lengths from here on stand for numbers.
pub(super) const FIRST_REFERENCE: u64 = 1 << 32;
/// A shorter text saves too little. A longer one would make slices, which are measured before decoding, too large.
const TEXT_BYTES: std::ops::RangeInclusive<usize> = 20..=256;
/// The limit of a dictionary's texts, so that lookups stay in the cache, and as a part of the budget.
const BYTES_MAX: usize = 1 << 20;
const BUDGET_PART: usize = 256;
/// A column is judged after this many rows. The first so many aren't looked at, so that small state has no dictionary.
const TRIAL_ROWS: usize = 4096;
/// A column in which fewer than one text in `REPEATS_PART` repeats isn't looked at for `RESTING_ROWS` rows.
const REPEATS_PART: usize = 8;
const RESTING_ROWS: usize = 64 * TRIAL_ROWS;
/// How many texts are looked up together, so that their cache misses overlap.
const HASHED_ROWS: usize = 64;
/// How many texts of a column are remembered by their hashes.
const SEEN_TEXTS: usize = 1 << 15;

/// The encoded text that a varint from [`FIRST_REFERENCE`] on stands for.
#[inline]
pub(super) fn referenced(texts: &Rows, head: u64) -> Option<&[u8]> {
    let number = head.checked_sub(FIRST_REFERENCE)? as usize;
    (number < texts.len()).then(|| texts.row(number))
}

/// The bytes of an encoded text.
#[inline]
fn body(mut value: &[u8]) -> &[u8] {
    take_varint(&mut value);
    value
}

fn is_text(data_type: &DataType) -> bool {
    matches!(data_type, DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View)
}

/// Whether the texts of a column repeat.
#[derive(Clone, Debug, Default)]
struct Trial {
    column: usize,
    resting_rows: usize,
    rows: usize,
    repeats: usize,
    seen: Vec<u16>,
}

/// Encodes and decodes the rows of one table on one core. Until it is [declared](Self::declare), it does what its format does.
#[derive(Clone, Debug)]
pub(crate) struct Dictionary {
    format: RowFormat,
    table: Option<TableId>,
    /// A copy of the table, so that decoding never reads from the device.
    texts: Rows,
    by_hash: HashMap<u64, u32>,
    trials: Vec<Trial>,
}

impl Dictionary {
    pub(crate) fn new(format: RowFormat) -> Self {
        Self { format, table: None, texts: Rows::default(), by_hash: HashMap::default(), trials: Vec::new() }
    }

    /// Declares its table. Call it after the operator's other declarations, which so keep their IDs.
    pub(crate) fn declare(&mut self, tables: &mut Tables, role: &str) {
        self.table = Some(tables.optional(role, 2));
        let texts = self.format.schema.fields().iter().enumerate().filter(|(_, field)| is_text(field.data_type()));
        self.trials = texts.map(|(column, _)| Trial { column, resting_rows: TRIAL_ROWS, ..Trial::default() }).collect();
    }

    /// From now on rows are encoded with their texts.
    pub(crate) fn freeze(&mut self) {
        self.trials.clear();
    }

    /// Reads its table. Call it before rows of this shard are encoded or decoded.
    pub(crate) fn open(&mut self, shard: &mut Shard) -> Result<()> {
        let Some(table) = self.table else { return Ok(()) };
        self.texts.clear();
        self.by_hash.clear();

        scan_ordered(shard, table, |_, records| {
            for (_, name, value) in records.iter() {
                let number = self.texts.len() as u32;
                if name != number.to_be_bytes() {
                    return Err(decode::damaged());
                }
                self.by_hash.insert(key::hash(body(value)), number);
                self.texts.push(value);
            }
            Ok(())
        })
    }

    /// Like [`RowFormat::encode`]. Texts that it adds are stored in `shard`.
    pub(crate) fn encode(&mut self, batch: &RecordBatch, shard: &mut Shard, out: &mut Rows) -> Result<()> {
        let mut columns = self.format.columns.iter().map(|at| Column::new(batch.column(*at))).collect::<Result<Vec<_>>>()?;
        let count = batch.num_rows();
        let mut trials = std::mem::take(&mut self.trials);
        for trial in &mut trials {
            if trial.resting_rows > 0 {
                trial.resting_rows = trial.resting_rows.saturating_sub(count);
            } else {
                columns[trial.column].references = self.references(&columns[trial.column], count, trial, shard);
            }
        }

        self.trials = trials;
        write_rows(&columns, count, out);
        Ok(())
    }

    /// The reference for each row of a column, or 0.
    fn references(&mut self, column: &Column, count: usize, trial: &mut Trial, shard: &mut Shard) -> Vec<u64> {
        trial.seen.resize(SEEN_TEXTS, 0);
        let mut references = vec![0; count];
        let mut hashes = [0; HASHED_ROWS];
        for (row, reference) in references.iter_mut().enumerate() {
            if row % HASHED_ROWS == 0 {
                self.prepare(column, row..count, &mut hashes);
            }

            let text = column.text(row);
            let hash = hashes[row % HASHED_ROWS];
            if TEXT_BYTES.contains(&text.len()) {
                let tag = (hash >> 48) as u16 | 1;
                let was_seen = || std::mem::replace(&mut trial.seen[hash as usize % SEEN_TEXTS], tag) == tag;
                *reference = self.reference(hash, text, was_seen, shard).unwrap_or(0);
            }
            trial.rows += 1;
            trial.repeats += usize::from(*reference != 0);

            if trial.rows == TRIAL_ROWS {
                if trial.repeats < TRIAL_ROWS / REPEATS_PART {
                    *trial = Trial { column: trial.column, resting_rows: RESTING_ROWS, ..Trial::default() };
                    break;
                }
                trial.rows = 0;
                trial.repeats = 0;
            }
        }

        references
    }

    /// Hashes the first texts of `rows`, and brings their entries into the cache.
    fn prepare(&self, column: &Column, rows: std::ops::Range<usize>, hashes: &mut [u64; HASHED_ROWS]) {
        for (row, hash) in rows.clone().zip(hashes.iter_mut()) {
            prefetch(column.text((row + ROWS_AHEAD).min(rows.end - 1)));
            let text = column.text(row);
            *hash = if TEXT_BYTES.contains(&text.len()) { key::hash(text) } else { 0 };
        }
        for number in hashes.iter().take(rows.len()).filter_map(|hash| self.by_hash.get(hash)) {
            prefetch(self.texts.row(*number as usize));
        }
    }

    /// The reference to a text, which is added if it `repeats` and there is room.
    #[inline]
    fn reference(&mut self, hash: u64, text: &[u8], repeats: impl FnOnce() -> bool, shard: &mut Shard) -> Option<u64> {
        if let Some(number) = self.by_hash.get(&hash) {
            return (body(self.texts.row(*number as usize)) == text).then_some(FIRST_REFERENCE + u64::from(*number));
        }
        if self.texts.byte_len() >= BYTES_MAX.min(shard.budget_bytes() / BUDGET_PART) || !repeats() {
            return None;
        }

        let number = self.texts.len() as u32;
        let mut value = Vec::new();
        push_varint(&mut value, text.len() as u64);
        value.extend_from_slice(text);
        shard.ordered(self.table?).put(&number.to_be_bytes(), &value);
        self.by_hash.insert(hash, number);
        self.texts.push(&value);
        Some(FIRST_REFERENCE + u64::from(number))
    }

    /// Like [`RowFormat::decode_columns`].
    pub(crate) fn decode_columns<'r>(&self, rows: impl IntoIterator<Item = &'r [u8]>) -> Result<Vec<ArrayRef>> {
        decode::columns(self.format.schema.fields(), &mut Vec::from_iter(rows), &self.texts)
    }

    /// The values of a row as its format encodes them, and whether each is from the dictionary.
    fn values<'r>(&'r self, mut row: &'r [u8]) -> impl Iterator<Item = Result<(&'r [u8], bool)>> {
        self.format.schema.fields().iter().enumerate().map(move |(column, field)| {
            let value = self.format.take_value(column, &mut row)?;
            match take_varint(&mut { value }).filter(|head| *head >= FIRST_REFERENCE && is_text(field.data_type())) {
                Some(head) => Ok((referenced(&self.texts, head).ok_or_else(decode::damaged)?, true)),
                None => Ok((value, false)),
            }
        })
    }

    /// Orders two rows as their bytes would without a dictionary. Damage is reported when a row is decoded.
    #[inline]
    pub(crate) fn compare(&self, a: &[u8], b: &[u8]) -> Ordering {
        if self.texts.is_empty() {
            return a.cmp(b);
        }
        let [a, b] = [a, b].map(|row| self.values(row).map_while(Result::ok).map(|(value, _)| value));
        a.cmp(b)
    }

    /// Adds a row to `out` with its texts in place.
    pub(crate) fn expand(&self, row: &[u8], out: &mut Rows) -> Result<()> {
        out.bytes.truncate(out.byte_len());
        for value in self.values(row) {
            out.bytes.extend_from_slice(value?.0);
        }
        out.ends.push(out.bytes.len());
        Ok(())
    }

    /// Deals out the point table with its rows. Each core has its own numbers, so `rewrite` must copy a record to the empty buffer,
    /// with each row translated by the function that it gets.
    pub(crate) fn deal(
        &mut self,
        table: TableId,
        from: &mut Shard,
        to: &mut Redistribution<'_>,
        mut rewrite: impl FnMut(&[u8], &mut Translate<'_>, &mut Vec<u8>) -> Result<()>,
    ) -> Result<()> {
        self.open(from)?;
        if self.texts.is_empty() {
            return to.deal_point(from, table);
        }

        let mut targets = vec![Self { table: self.table, ..Self::new(self.format.clone()) }; to.parts.len()];
        for (target, part) in targets.iter_mut().zip(&mut to.parts) {
            target.open(part.shard)?;
        }

        let mut rewritten = Vec::new();
        scan_point(from, table, |_, records| {
            for (hash, key, record) in records.iter() {
                let core = to.owner(hash);
                let target = &mut targets[core];
                let shard = &mut *to.parts[core].shard;
                rewritten.clear();
                rewrite(record, &mut |row, out| self.translate(row, target, shard, out), &mut rewritten)?;
                shard.point(table, 0).put(hash, key, &rewritten);
            }
            to.make_room()
        })
    }

    fn translate(&self, row: &[u8], target: &mut Self, shard: &mut Shard, out: &mut Vec<u8>) -> Result<()> {
        out.clear();
        for value in self.values(row) {
            let (value, is_shared) = value?;
            match is_shared.then(|| target.reference(key::hash(body(value)), body(value), || true, shard)).flatten() {
                Some(reference) => push_varint(out, reference),
                None => out.extend_from_slice(value),
            }
        }

        Ok(())
    }
}

/// Sets the buffer to a row as another core encodes it.
type Translate<'t> = dyn FnMut(&[u8], &mut Vec<u8>) -> Result<()> + 't;
