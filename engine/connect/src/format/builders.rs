//! Builders of numbers and texts. Unlike Arrow's they take a group of rows at once, and appending a value touches no bitmap.

use std::ops::Range;

use arrow::array::{PrimitiveArray, StringViewArray, make_view};
use arrow::buffer::{BooleanBuffer, Buffer, NullBuffer};
use arrow::datatypes::ArrowPrimitiveType;

/// The longest text that Arrow keeps in its view.
pub(super) const INLINE_BYTES: usize = 12;
/// Texts are copied in pieces of this size, so that few need a branch on their length.
pub(super) const PIECE_BYTES: usize = 96;
/// The size of a buffer of texts.
const BLOCK_BYTES: usize = 256 * 1024;

/// Takes the items, and leaves room for as many: the next batch is probably as long.
pub(super) fn take_and_reserve<T>(items: &mut Vec<T>) -> Vec<T> {
    std::mem::replace(items, Vec::with_capacity(items.len() + items.len() / 8))
}

/// A set bit for each NULL, up to the last one.
#[derive(Default)]
struct Nulls(Vec<u64>);

impl Nulls {
    /// Marks the rows of `mask`, whose lowest bit is row `first`.
    #[inline]
    fn set(&mut self, first: usize, mask: u64) {
        if mask == 0 {
            return;
        }

        let word = first / 64;
        let bits = u128::from(mask) << (first % 64);
        if self.0.len() < word + 2 {
            self.0.resize(word + 2, 0);
        }
        self.0[word] |= bits as u64;
        self.0[word + 1] |= (bits >> 64) as u64;
    }

    fn finish(&mut self, rows: usize) -> Option<NullBuffer> {
        if self.0.is_empty() {
            return None;
        }
        self.0.resize(rows.div_ceil(64), 0);
        let valid = Vec::from_iter(self.0.drain(..).map(|nulls| (!nulls).to_le()));
        Some(NullBuffer::new(BooleanBuffer::new(Buffer::from_vec(valid), 0, rows)))
    }
}

/// Builds a column of a fixed width.
pub struct Values<T: ArrowPrimitiveType> {
    values: Vec<T::Native>,
    nulls: Nulls,
}

impl<T: ArrowPrimitiveType> Default for Values<T> {
    fn default() -> Self {
        Self { values: Vec::new(), nulls: Nulls::default() }
    }
}

impl<T: ArrowPrimitiveType> Values<T> {
    pub(super) fn len(&self) -> usize {
        self.values.len()
    }

    /// Appends a value.
    #[inline]
    pub fn append_value(&mut self, value: T::Native) {
        self.values.push(value);
    }

    pub(super) fn append_null(&mut self) {
        self.append_all(std::iter::once(T::Native::default()), 1);
    }

    /// Appends up to 64 values. `nulls` has a bit for each that is NULL.
    #[inline(always)]
    pub(super) fn append_all(&mut self, values: impl Iterator<Item = T::Native>, nulls: u64) {
        self.nulls.set(self.values.len(), nulls);
        self.values.extend(values);
    }

    pub(super) fn finish(&mut self) -> PrimitiveArray<T> {
        let nulls = self.nulls.finish(self.values.len());
        PrimitiveArray::new(take_and_reserve(&mut self.values).into(), nulls)
    }
}

/// Builds a column of string views. What is given to it as bytes must be UTF-8.
#[derive(Default)]
pub struct Texts {
    views: Vec<u128>,
    full: Vec<Buffer>,
    block: Vec<u8>,
    nulls: Nulls,
}

impl Texts {
    #[inline]
    pub(super) fn len(&self) -> usize {
        self.views.len()
    }

    /// Appends a text.
    #[inline]
    pub fn append_value(&mut self, text: &str) {
        self.views.push(0);
        self.set(self.views.len() - 1, text.as_bytes(), 0..text.len());
    }

    pub(super) fn append_option(&mut self, text: Option<impl AsRef<str>>) {
        match text {
            Some(text) => self.append_value(text.as_ref()),
            None => self.append_null(),
        }
    }

    pub(super) fn append_null(&mut self) {
        self.append_empty(1, 1);
    }

    /// Appends up to 64 empty texts. `nulls` has a bit for each that is NULL instead.
    #[inline(always)]
    pub(super) fn append_empty(&mut self, count: usize, nulls: u64) {
        self.nulls.set(self.views.len(), nulls);
        self.views.resize(self.views.len() + count, 0);
    }

    /// Sets a row to a part of `input`. That is faster if more bytes follow it.
    #[inline(always)]
    pub(super) fn set(&mut self, row: usize, input: &[u8], text: Range<usize>) {
        let rest = &input[text.start..];
        let length = text.end - text.start;
        if length <= INLINE_BYTES {
            self.views[row] = match rest.first_chunk() {
                Some(bytes) => (u128::from_le_bytes(*bytes) & !(u128::MAX << (8 * length))) << 32 | length as u128,
                None => make_view(&rest[..length], 0, 0),
            };
            return;
        }

        let block = self.block_for(length);
        let start = block.len();
        match rest.first_chunk::<PIECE_BYTES>() {
            Some(piece) if length <= PIECE_BYTES => {
                block.extend_from_slice(piece);
                block.truncate(start + length);
            }
            _ => block.extend_from_slice(&rest[..length]),
        }

        self.set_written(row, start);
    }

    /// The buffer to append a text of at most `length` bytes to. It has room for a piece beyond that.
    #[inline(always)]
    pub(super) fn block_for(&mut self, length: usize) -> &mut Vec<u8> {
        if self.block.capacity() - self.block.len() < length + PIECE_BYTES {
            self.replace_block(BLOCK_BYTES.max(length + PIECE_BYTES));
        }
        &mut self.block
    }

    /// Sets a row to the end of that buffer, from `start` on.
    #[inline(always)]
    pub(super) fn set_written(&mut self, row: usize, start: usize) {
        let text = &self.block[start..];
        if text.len() <= INLINE_BYTES {
            self.views[row] = make_view(text, 0, 0);
            return self.block.truncate(start);
        }
        let length = u32::try_from(text.len()).expect("no source has values of 4 GiB");
        let prefix = u32::from_le_bytes([text[0], text[1], text[2], text[3]]);
        self.views[row] = (start as u128) << 96 | (self.full.len() as u128) << 64 | u128::from(prefix) << 32 | u128::from(length);
    }

    #[cold]
    fn replace_block(&mut self, capacity: usize) {
        let block = std::mem::replace(&mut self.block, Vec::with_capacity(capacity));
        self.full.extend((!block.is_empty()).then(|| Buffer::from_vec(block)));
    }

    #[allow(unsafe_code, reason = "skips a second check of all texts")]
    pub(super) fn finish(&mut self) -> StringViewArray {
        // Small batches of many tables would each hold a whole block.
        if self.full.is_empty() && self.block.len() < BLOCK_BYTES / 8 {
            self.block.shrink_to_fit();
        }
        self.replace_block(0);

        let nulls = self.nulls.finish(self.views.len());
        let views = take_and_reserve(&mut self.views).into();
        let buffers = std::mem::take(&mut self.full);
        // SAFETY: each view is zero, or was made above for a text in these buffers. That is a `str`, or comes from a `Stage`,
        // whose texts are checked.
        unsafe { StringViewArray::new_unchecked(views, buffers, nulls) }
    }
}
