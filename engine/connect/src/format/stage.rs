//! Holds a few decoded rows, as numbers and as spans of the input, and then appends them column by column.
//!
//! So a record can be given up halfway, a column's type is looked at once for many rows, and a filter runs before texts are copied.

use std::ops::Range;

use super::builders::{INLINE_BYTES, Texts};
use super::columns::{Column, FieldSet, Kind};
use super::filter::Condition;
use super::json::strings::{self, Escapes};
use super::scalar::as_text;
use super::vector::Vector;

/// One for each bit of a mask. Their input is still in the first cache when they are appended.
pub(super) const ROWS_MAX: usize = 64;
/// The cell without a value. A record with this number is left to the general path.
pub(super) const NULL: i64 = i64::MAX;
/// A cell has 30 bits for a text's length.
const INPUT_BYTES_MAX: usize = (1 << 30) - 1;

/// The cells of one column.
pub(super) type Cells = [i64; ROWS_MAX];

/// The cell of a text, which the caller has checked to be UTF-8.
#[inline(always)]
pub(super) fn text_cell(start: usize, length: usize, escapes: Escapes) -> i64 {
    (start as i64) << 32 | (length as i64) << 2 | escapes as i64
}

#[inline(always)]
fn text_of(cell: i64) -> Range<usize> {
    let start = (cell >> 32) as usize;
    start..start + (cell as u32 >> 2) as usize
}

#[inline(always)]
fn has(cell: i64, escapes: Escapes) -> bool {
    cell & 3 == escapes as i64
}

/// Rows on their way into a [`FieldSet`], which has them all when this is dropped. Columns that aren't set are NULL.
pub struct Stage<'a> {
    input: &'a [u8],
    fields: &'a mut FieldSet,
    rows: usize,
}

impl<'a> Stage<'a> {
    /// For records that lie in `input`; `None` if that is too long.
    pub fn new(input: &'a [u8], fields: &'a mut FieldSet) -> Option<Self> {
        fields.cells.resize(fields.columns.len(), [NULL; ROWS_MAX]);
        (input.len() <= INPUT_BYTES_MAX).then_some(Self { input, fields, rows: 0 })
    }

    /// Sets a value that fits its column, as [`Condition::Within`] sees it, as µs, or as the bits of an `f64`. `None` if it can't.
    #[inline]
    pub fn set_number(&mut self, column: usize, value: i64) -> Option<()> {
        (value != NULL && !matches!(self.fields.columns[column].kind, Kind::Text(_)))
            .then(|| self.fields.cells[column][self.rows] = value)
    }

    /// Sets a column to a part of the input; `None` if that isn't UTF-8.
    #[inline]
    pub fn set_text(&mut self, column: usize, text: Range<usize>) -> Option<()> {
        let length = as_text(self.input.get(text.clone())?)?.len();
        self.fields.cells[column][self.rows] = text_cell(text.start, length, Escapes::None);
        Some(())
    }

    /// The cells of the next two rows, at `column * ROWS_MAX + row`. A column of texts takes only a [`text_cell`].
    #[inline(always)]
    pub(super) fn cells(&mut self) -> &mut [i64] {
        self.fields.cells.as_flattened_mut().get_mut(self.rows..).unwrap_or_default()
    }

    /// Ends a record of one or two rows.
    #[inline(always)]
    pub fn end_rows(&mut self, count: usize) {
        self.rows += count;
        if self.rows + 2 > ROWS_MAX {
            self.flush();
        }
    }

    #[inline(never)]
    fn flush(&mut self) {
        match Vector::detect() {
            Some(vector) => vector.enable(
                #[inline(always)]
                || self.append(Some(vector)),
            ),
            None => self.append(None),
        }
    }

    #[inline(always)]
    fn append(&mut self, vector: Option<Vector>) {
        let rows = std::mem::take(&mut self.rows);
        let all = !u64::MAX.unbounded_shl(rows as u32);
        let FieldSet { columns, cells, filter, .. } = &mut *self.fields;
        let passing = filter.as_ref().map_or(all, |filter| passing(&filter.condition, cells, self.input));
        for (at, (column, cells)) in columns.iter_mut().zip(cells).enumerate() {
            let nulls = mask(cells, |cell| cell == NULL) & all;
            if let Kind::Text(texts) = &mut column.kind {
                let is_filtered = filter.as_ref().is_some_and(|filter| filter.texts.contains(&at));
                let first = texts.len();
                texts.append_empty(rows, nulls);
                set_texts(vector, texts, first, cells, all & !nulls & if is_filtered { passing } else { all }, self.input);
            } else {
                append_numbers(column, &cells[..rows], nulls);
            }
            *cells = [NULL; ROWS_MAX];
        }

        self.fields.end_rows(rows);
    }
}

impl Drop for Stage<'_> {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            self.flush();
        }
    }
}

/// A bit for each cell for which `holds`.
#[inline(always)]
fn mask(cells: &Cells, holds: impl Fn(i64) -> bool) -> u64 {
    let mut mask = 0;
    for (row, cell) in cells.iter().enumerate() {
        mask |= u64::from(holds(*cell)) << row;
    }
    mask
}

/// A bit for each row that may pass.
fn passing(condition: &Condition<usize>, cells: &[Cells], input: &[u8]) -> u64 {
    match condition {
        Condition::All(parts) => parts.iter().fold(u64::MAX, |rows, part| rows & passing(part, cells, input)),
        Condition::Any(parts) => parts.iter().fold(0, |rows, part| rows | passing(part, cells, input)),
        Condition::Within(column, range) => {
            let (least, most) = (*range.start(), (NULL - 1).min(*range.end()));
            mask(&cells[*column], |cell| (least <= cell) & (cell <= most))
        }
        Condition::Equals(column, text) => mask(&cells[*column], |cell| {
            cell != NULL && (!has(cell, Escapes::None) || input.get(text_of(cell)) == Some(text.as_bytes()))
        }),
    }
}

/// Sets the rows of `wanted`, whose lowest bit is row `first`.
#[inline(always)]
fn set_texts(vector: Option<Vector>, texts: &mut Texts, first: usize, cells: &Cells, wanted: u64, input: &[u8]) {
    if wanted == 0 {
        return;
    }

    // A loop for each kind of text, as a branch for each text would be unpredictable.
    let escaped = wanted & !mask(cells, |cell| has(cell, Escapes::None));
    let inline = wanted & !escaped & mask(cells, |cell| cell as u32 >> 2 <= INLINE_BYTES as u32);
    for rows in [inline, wanted & !escaped & !inline] {
        for row in bits(rows) {
            texts.set(first + row, input, text_of(cells[row]));
        }
    }

    let mut scratch = String::new();
    for row in bits(escaped) {
        let text = text_of(cells[row]);
        let block = texts.block_for(text.len());
        let start = block.len();
        match vector {
            Some(vector) if has(cells[row], Escapes::Simple) => strings::unescape_simple(vector, input, text, block),
            _ => strings::unescape(input, text, &mut scratch, block),
        }
        texts.set_written(first + row, start);
    }
}

#[inline(always)]
fn bits(mut mask: u64) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        let lowest = (mask != 0).then_some(mask.trailing_zeros() as usize)?;
        mask &= mask - 1;
        Some(lowest)
    })
}

#[inline(always)]
fn append_numbers(column: &mut Column, cells: &[i64], nulls: u64) {
    // Kernels also compute on the values under NULLs, and must not overflow there.
    let values = cells.iter().map(|cell| if *cell == NULL { 0 } else { *cell });
    match &mut column.kind {
        Kind::I8(to) => to.append_all(values.map(|value| value as i8), nulls),
        Kind::I16(to) => to.append_all(values.map(|value| value as i16), nulls),
        Kind::I32(to) => to.append_all(values.map(|value| value as i32), nulls),
        Kind::Date(to) => to.append_all(values.map(|value| value as i32), nulls),
        Kind::I64(to) => to.append_all(values, nulls),
        Kind::Time(to) => to.append_all(values, nulls),
        Kind::Timestamp(to, _) => to.append_all(values, nulls),
        Kind::Decimal(to, ..) => to.append_all(values.map(i128::from), nulls),
        Kind::F32(to) => to.append_all(values.map(|bits| f64::from_bits(bits as u64) as f32), nulls),
        Kind::F64(to) => to.append_all(values.map(|bits| f64::from_bits(bits as u64)), nulls),
        Kind::Bool(to) => {
            for cell in cells {
                to.append_option((*cell != NULL).then_some(*cell != 0));
            }
        }
        _ => {
            debug_assert_eq!(nulls.count_ones() as usize, cells.len(), "no other type fits a cell");
            for _ in cells {
                column.append_null();
            }
        }
    }
}
