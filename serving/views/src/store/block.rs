//! A few encoded rows with weights, in the same bytes in memory, in files and on the wire.
//!
//! ```text
//! count: u32 | start of the rows: u32 | end of each row: u32… | weights, unless all are 1: i64… | rows
//! ```

use std::sync::Arc;

const HEADER_BYTES: usize = 8;

/// An encoded row and its weight.
pub(crate) type Entry<'a> = (&'a [u8], i64);

/// Never empty. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Block {
    bytes: Arc<[u8]>,
    count: u32,
    rows_start: u32,
}

impl Block {
    /// `None` if the bytes are no block.
    pub fn parse(bytes: Arc<[u8]>) -> Option<Self> {
        let [count, rows_start, ends @ ..] = bytes.as_chunks::<4>().0 else { return None };
        let count = u32::from_le_bytes(*count);
        let rows_start = u32::from_le_bytes(*rows_start);
        let ends = ends.get(..count as usize)?.iter().map(|end| u32::from_le_bytes(*end) as usize);
        let is_valid = [4, 12].map(|width| HEADER_BYTES + width * count as usize).contains(&(rows_start as usize))
            && rows_start as usize + ends.clone().next_back()? == bytes.len()
            && ends.is_sorted();
        is_valid.then_some(Self { bytes, count, rows_start })
    }

    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub fn len(&self) -> usize {
        self.count as usize
    }

    #[inline]
    pub fn row(&self, at: usize) -> &[u8] {
        let end = |at: usize| u32::from_le_bytes(self.bytes.as_chunks().0[2 + at]) as usize;
        &self.bytes[self.rows_start as usize..][at.checked_sub(1).map_or(0, end)..end(at)]
    }

    #[inline]
    pub fn weight(&self, at: usize) -> i64 {
        let weights = self.bytes[HEADER_BYTES + 4 * self.len()..self.rows_start as usize].as_chunks().0;
        weights.get(at).map_or(1, |weight| i64::from_le_bytes(*weight))
    }

    pub fn entries(&self) -> impl ExactSizeIterator<Item = Entry<'_>> {
        self.entries_from(0)
    }

    pub fn entries_from(&self, first: usize) -> impl ExactSizeIterator<Item = Entry<'_>> {
        let (head, rows) = self.bytes.split_at(self.rows_start as usize);
        let (ends, weights) = head[HEADER_BYTES..].split_at(4 * self.len());
        let end = |at: usize| u32::from_le_bytes(ends.as_chunks().0[at]) as usize;
        let weight = |at: usize| weights.as_chunks().0.get(at).map_or(1, |weight| i64::from_le_bytes(*weight));
        (first..self.len()).map(move |at| (&rows[at.checked_sub(1).map_or(0, end)..end(at)], weight(at)))
    }

    /// The number of rows below `key`.
    pub fn rank(&self, key: &[u8]) -> usize {
        let (mut low, mut high) = (0, self.len());
        while low < high {
            let middle = low.midpoint(high);
            if self.row(middle) < key {
                low = middle + 1;
            } else {
                high = middle;
            }
        }

        low
    }
}

/// Rows that are being collected.
#[derive(Debug, Default)]
pub(crate) struct Entries {
    rows: Vec<u8>,
    ends: Vec<u32>,
    weights: Vec<i64>,
    has_weights: bool,
}

impl Entries {
    #[inline]
    pub fn push(&mut self, (row, weight): Entry<'_>) {
        self.rows.extend_from_slice(row);
        self.ends.push(self.rows.len() as u32);
        self.weights.push(weight);
        self.has_weights |= weight != 1;
    }

    pub fn len(&self) -> usize {
        self.ends.len()
    }

    pub fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }

    /// The size of a block of these rows and one more.
    pub fn bytes_with(&self, (row, weight): Entry<'_>) -> usize {
        HEADER_BYTES + (self.len() + 1) * if self.has_weights || weight != 1 { 12 } else { 4 } + self.rows.len() + row.len()
    }

    pub fn iter(&self) -> impl ExactSizeIterator<Item = Entry<'_>> {
        let end = |at: usize| self.ends[at] as usize;
        (0..self.len()).map(move |at| (&self.rows[at.checked_sub(1).map_or(0, end)..end(at)], self.weights[at]))
    }

    /// Moves the rows into a block, if there are any.
    pub fn seal(&mut self) -> Option<Block> {
        let weights = if std::mem::take(&mut self.has_weights) { &self.weights[..] } else { &[] };
        let count = self.len() as u32;
        let rows_start = (HEADER_BYTES + 4 * self.len() + 8 * weights.len()) as u32;
        let mut bytes = Vec::with_capacity(rows_start as usize + self.rows.len());
        bytes.extend([count, rows_start].into_iter().chain(self.ends.drain(..)).flat_map(u32::to_le_bytes));
        bytes.extend(weights.iter().flat_map(|weight| weight.to_le_bytes()));
        bytes.append(&mut self.rows);
        self.weights.clear();
        (count > 0).then(|| Block { bytes: bytes.into(), count, rows_start })
    }
}
