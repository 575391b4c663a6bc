//! Encoded rows in one buffer.

/// Strings of bytes, one behind the other. Reused from batch to batch, it allocates nothing.
#[derive(Clone, Debug, Default)]
pub struct Rows {
    /// May go on behind the last row, so that the encoder needn't zero its room anew.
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
    /// How many rows.
    #[inline]
    #[must_use]
    pub fn len(&self) -> usize {
        self.ends.len()
    }

    /// Whether there is none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }

    /// The bytes of all rows together.
    #[inline]
    #[must_use]
    pub fn byte_len(&self) -> usize {
        self.ends.last().copied().unwrap_or(0)
    }

    /// Row `i`. Panics when there are not so many.
    #[inline]
    #[must_use]
    pub fn row(&self, i: usize) -> &[u8] {
        self.span(i, i + 1)
    }

    /// Rows `from..to` as one string.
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
