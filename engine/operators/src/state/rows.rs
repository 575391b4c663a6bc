//! Encoded rows in one buffer.

/// Concatenated byte strings. Reusing it across batches avoids allocation.
#[derive(Clone, Debug, Default)]
pub struct Rows {
    /// May extend past the last row, so that the encoder needn't zero the space again.
    pub(super) bytes: Vec<u8>,
    pub(super) ends: Vec<usize>,
}

impl PartialEq for Rows {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl Eq for Rows {}

impl Rows {
    /// The number of rows.
    #[inline]
    #[must_use]
    pub fn len(&self) -> usize {
        self.ends.len()
    }

    /// Whether there are no rows.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }

    /// The total size of all rows, in bytes.
    #[inline]
    #[must_use]
    pub fn byte_len(&self) -> usize {
        self.ends.last().copied().unwrap_or(0)
    }

    /// Row `i`. Panics if out of bounds.
    #[inline]
    #[must_use]
    pub fn row(&self, i: usize) -> &[u8] {
        self.span(i, i + 1)
    }

    /// Rows `from..to` as one byte slice.
    #[inline]
    pub(super) fn span(&self, from: usize, to: usize) -> &[u8] {
        let start = |i: usize| if i == 0 { 0 } else { self.ends[i - 1] };
        &self.bytes[start(from)..start(to)]
    }

    /// All rows, in order.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &[u8]> + DoubleEndedIterator + Clone {
        (0..self.len()).map(|i| self.row(i))
    }

    /// Adds a row.
    #[inline]
    pub fn push(&mut self, row: &[u8]) {
        self.bytes.truncate(self.byte_len());
        self.bytes.extend_from_slice(row);
        self.ends.push(self.bytes.len());
    }

    /// Empties it, keeping its memory.
    pub fn clear(&mut self) {
        self.bytes.clear();
        self.ends.clear();
    }
}
